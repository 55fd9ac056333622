//! Format of the Raft log.
//!
//! ```text
//!   segment  = header checkpoint-frame zeros to 512 │ frame frame … [zeros]    file `<number, 20 digits>.raftlog`
//!   header   magic "STRNDRFT" 8 │ version u32 │ number u64 │ salt u64 │ crc32c u32 of what is before it
//!   frame    magic u32 │ payload bytes u32 │ lsn u64 │ crc32c u32 of (salt, bytes, lsn, payload) │ payload
//!   payload  record record …
//!   record   bytes u32 │ crc32c u32 │ postcard of `Record`
//! ```
//! All numbers are little endian. A frame is one group commit: it is written at once, and synced before the
//! next one is written. So a bad frame followed by a good one had been durable and is damaged, while a bad
//! frame at the end may be a write torn by a power loss. LSNs count frames without gaps, across segments. The
//! salt prevents stored command bytes from being taken for a frame. The first frame of each segment is a
//! `Checkpoint`, so that the segments before it can be removed.

use crate::types::{Entry, LogId, Vote};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io;
pub use strandline_record::crc32c_of_parts as crc32c;

pub const SEGMENT_MAGIC: &[u8; 8] = b"STRNDRFT";
pub const VERSION: u32 = 1;
pub const SEGMENT_HEADER_BYTES: usize = 32;
/// Size of the header and the first frame, which are synced before anything is written after them.
pub const FIRST_BLOCK_BYTES: usize = 512;
const FRAME_MAGIC: u32 = 0x5246_4C53;
pub const FRAME_HEADER_BYTES: usize = 20;
pub const RECORD_HEADER_BYTES: usize = 8;
/// Largest frame that is written or accepted.
pub const MAX_FRAME_BYTES: usize = 64 << 20;

/// A record of the log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Record {
    /// State from the segments before this one, except for their entries.
    Checkpoint {
        vote: Option<Vote>,
        purged: Option<LogId>,
        committed: Option<LogId>,
    },
    Vote(Vote),
    Entry(Entry),
    /// Removes the entries after this one, or all entries if `None`.
    TruncateAfter(Option<LogId>),
    /// Removes the entries up to this one, inclusive, because a snapshot contains them.
    Purge(LogId),
    Committed(Option<LogId>),
}

/// Header of a segment file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentHeader {
    pub number: u64,
    pub salt: u64,
}

impl SegmentHeader {
    pub fn encode(&self) -> [u8; SEGMENT_HEADER_BYTES] {
        let mut bytes = [0; SEGMENT_HEADER_BYTES];
        bytes[..8].copy_from_slice(SEGMENT_MAGIC);
        bytes[8..12].copy_from_slice(&VERSION.to_le_bytes());
        bytes[12..20].copy_from_slice(&self.number.to_le_bytes());
        bytes[20..28].copy_from_slice(&self.salt.to_le_bytes());
        let checksum = crc32c(&[&bytes[..28]]);
        bytes[28..].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }

    /// Decodes a header. Returns `None` if the bytes are no valid header, and the version as an error if it
    /// is unknown.
    pub fn decode(bytes: &[u8]) -> Result<Option<Self>, u32> {
        let Some(bytes) = bytes.get(..SEGMENT_HEADER_BYTES) else { return Ok(None) };
        if &bytes[..8] != SEGMENT_MAGIC || u32_at(bytes, 28) != crc32c(&[&bytes[..28]]) {
            return Ok(None);
        }
        match u32_at(bytes, 8) {
            VERSION => Ok(Some(SegmentHeader { number: u64_at(bytes, 12), salt: u64_at(bytes, 20) })),
            other => Err(other),
        }
    }

    /// Corrects and decodes a header that has one wrong bit.
    pub fn correct(bytes: &mut [u8]) -> Option<Self> {
        let decode = |bytes: &[u8]| Self::decode(bytes).ok().flatten();
        try_flips(bytes, 0..SEGMENT_HEADER_BYTES * 8, |bytes| decode(bytes).is_some());
        decode(bytes)
    }
}

/// Derives a segment's salt from that of its writer, or the other way round.
pub fn segment_salt(salt: u64, number: u64) -> u64 {
    salt ^ number.wrapping_mul(0x9E37_79B9_7F4A_7C15)
}

/// Encodes the header and the first frame of a segment.
pub fn encode_first_block(header: SegmentHeader, lsn: u64, checkpoint: &Record) -> Vec<u8> {
    let checkpoint = encode_record(checkpoint);
    let frame_header = encode_frame_header(header.salt, lsn, &[&checkpoint]);
    let mut block = [&header.encode()[..], &frame_header[..], &checkpoint[..]].concat();
    assert!(block.len() <= FIRST_BLOCK_BYTES, "the checkpoint has {} bytes", checkpoint.len());
    block.resize(FIRST_BLOCK_BYTES, 0);
    block
}

/// Corrects one wrong bit in the header of a segment, and one in its first frame.
pub fn correct_first_block(block: &mut [u8]) {
    if let Ok(header) = SegmentHeader::decode(block)
        && let Some(header) = header.or_else(|| SegmentHeader::correct(block))
        && decode_frame(header.salt, &block[SEGMENT_HEADER_BYTES..]).is_none()
    {
        correct_frame(header.salt, &mut block[SEGMENT_HEADER_BYTES..]);
    }
}

/// Encodes a record, preceded by its length and checksum.
pub fn encode_record(record: &Record) -> Vec<u8> {
    seal(record)
}

/// Encodes any value like a record.
pub fn seal<T: Serialize>(record: &T) -> Vec<u8> {
    // Most records fit, so the buffer seldom grows.
    let mut bytes = Vec::<u8>::with_capacity(256);
    bytes.extend_from_slice(&[0; RECORD_HEADER_BYTES]);
    postcard::to_extend(record, &mut bytes).expect("a record has no value that postcard cannot encode");
    let length = u32::try_from(bytes.len() - RECORD_HEADER_BYTES).expect("commands are bounded");
    let checksum = crc32c(&[&bytes[RECORD_HEADER_BYTES..]]);
    bytes[..4].copy_from_slice(&length.to_le_bytes());
    bytes[4..8].copy_from_slice(&checksum.to_le_bytes());
    bytes
}

/// Decodes the record at the start of `bytes`, and returns it with its length in bytes.
pub fn decode_record(bytes: &[u8]) -> io::Result<(Record, usize)> {
    decode_sealed(bytes)
}

/// Decodes the result of [`seal`]. `None` if it is damaged.
pub fn unseal<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    decode_sealed(bytes).ok().map(|(value, _)| value)
}

fn decode_sealed<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<(T, usize)> {
    let bad = |what: &str| io::Error::new(io::ErrorKind::InvalidData, format!("raft log record: {what}"));
    let header = bytes.get(..RECORD_HEADER_BYTES).ok_or_else(|| bad("cut off"))?;
    let end = RECORD_HEADER_BYTES + u32_at(header, 0) as usize;
    let body = bytes.get(RECORD_HEADER_BYTES..end).ok_or_else(|| bad("cut off"))?;
    if u32_at(header, 4) != crc32c(&[body]) {
        return Err(bad("checksum mismatch"));
    }
    let record = postcard::from_bytes(body).map_err(|e| bad(&format!("{e:?}")))?;
    Ok((record, end))
}

pub fn encode_frame_header(salt: u64, lsn: u64, payload: &[&[u8]]) -> [u8; FRAME_HEADER_BYTES] {
    let length = payload.iter().map(|p| p.len()).sum::<usize>();
    assert!(length <= MAX_FRAME_BYTES, "the frame has {length} bytes");
    let mut bytes = [0; FRAME_HEADER_BYTES];
    bytes[..4].copy_from_slice(&FRAME_MAGIC.to_le_bytes());
    bytes[4..8].copy_from_slice(&(length as u32).to_le_bytes());
    bytes[8..16].copy_from_slice(&lsn.to_le_bytes());
    let covered = bytes;
    let mut parts: Vec<&[u8]> = Vec::with_capacity(payload.len() + 2);
    let salt = salt.to_le_bytes();
    parts.push(&salt);
    parts.push(&covered[4..16]);
    parts.extend_from_slice(payload);
    bytes[16..].copy_from_slice(&crc32c(&parts).to_le_bytes());
    bytes
}

/// Returns LSN and payload of the frame at the start of `bytes` if it is complete and correct.
pub fn decode_frame(salt: u64, bytes: &[u8]) -> Option<(u64, &[u8])> {
    let header = bytes.get(..FRAME_HEADER_BYTES)?;
    let length = u32_at(header, 4) as usize;
    if u32_at(header, 0) != FRAME_MAGIC || length > MAX_FRAME_BYTES {
        return None;
    }
    let payload = bytes.get(FRAME_HEADER_BYTES..FRAME_HEADER_BYTES + length)?;
    let checksum = crc32c(&[&salt.to_le_bytes(), &header[4..16], payload]);
    (checksum == u32_at(header, 16)).then(|| (u64_at(header, 8), payload))
}

/// Corrects the frame at the start of `bytes` if it has one wrong bit. Larger damage may look like that, so the
/// checksums of its records must confirm the result.
pub fn correct_frame(salt: u64, bytes: &mut [u8]) -> bool {
    let bits = wrong_payload_bit(salt, bytes).into_iter().chain(0..FRAME_HEADER_BYTES * 8);
    try_flips(bytes, bits, |bytes| decode_frame(salt, bytes).is_some())
}

/// Finds the bit of a frame's payload that explains its wrong checksum. A CRC is linear: a flip changes it by a value
/// that depends only on the bit's distance from the end.
fn wrong_payload_bit(salt: u64, bytes: &[u8]) -> Option<usize> {
    const POLYNOMIAL: u32 = 0x82F6_3B78;
    let header = bytes.get(..FRAME_HEADER_BYTES)?;
    let end = FRAME_HEADER_BYTES + u32_at(header, 4) as usize;
    let payload = bytes.get(FRAME_HEADER_BYTES..end)?;
    let difference = crc32c(&[&salt.to_le_bytes(), &header[4..16], payload]) ^ u32_at(header, 16);
    let mut change = 1_u32;
    (FRAME_HEADER_BYTES * 8..end * 8).rev().find(|_| {
        change = (change >> 1) ^ ((change & 1) * POLYNOMIAL);
        change == difference
    })
}

/// Flips the first of `bits` that makes the bytes right. Returns whether there is one.
fn try_flips(bytes: &mut [u8], bits: impl Iterator<Item = usize>, is_right: impl Fn(&[u8]) -> bool) -> bool {
    let end = bytes.len() * 8;
    for bit in bits.filter(|bit| *bit < end) {
        bytes[bit / 8] ^= 1 << (bit % 8);
        if is_right(bytes) {
            return true;
        }
        bytes[bit / 8] ^= 1 << (bit % 8);
    }
    false
}

/// Finds a correct frame with at least this LSN, at any position in `bytes`.
pub fn find_frame(salt: u64, bytes: &[u8], min_lsn: u64) -> Option<usize> {
    let magic = FRAME_MAGIC.to_le_bytes();
    (0..bytes.len().saturating_sub(FRAME_HEADER_BYTES - 1)).find(|&at| {
        bytes[at..at + 4] == magic && decode_frame(salt, &bytes[at..]).is_some_and(|(lsn, _)| lsn >= min_lsn)
    })
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}
