//! The delivery times of a segment's records, in `<base>-<number>.due`: chunks back to back, which are
//! written while the segment grows and never synced on their own. Layout of a chunk, little-endian:
//!
//! ```text
//!   0   8  magic "SLDELAY1"
//!   8   8  CRC-32C of the rest of the header
//!  16   8  offset of the first record that the chunk covers
//!  24   8  offset after the last one
//!  32   8  leader epoch of the last one
//!  40   8  latest time of the entries
//!  48   8  entries n
//!  56   8  CRC-32C of the entries
//!  64 16n  delivery time in ms (8), offset (8)
//! ```
//!
//! The header has its own checksum, so that a search can skip a chunk without reading the entries.

use crate::disk::DiskFile;
use crate::log::DECOMPRESSED_MAX;
use std::ops::Range;
use strandline_record::{LeaderEpoch, Offset, crc32c};

const MAGIC: &[u8; 8] = b"SLDELAY1";
const HEADER: usize = 64;
const ENTRY: usize = 16;
/// A chunk ends with a whole batch, and an entry is at most half as large as its record.
const ENTRIES_MAX: usize = DECOMPRESSED_MAX / ENTRY;

/// The intact header of a chunk.
pub struct Chunk {
    pub offsets: Range<Offset>,
    pub epoch: LeaderEpoch,
    pub latest_ms: i64,
    /// Positions of the entries in the file. The next chunk follows them.
    pub entries: Range<u64>,
    checksum: i64,
}

pub fn encode(offsets: Range<Offset>, epoch: LeaderEpoch, entries: &[(i64, Offset)]) -> Vec<u8> {
    let mut body = Vec::with_capacity(entries.len() * ENTRY);
    for (time_ms, offset) in entries {
        body.extend_from_slice(&time_ms.to_le_bytes());
        body.extend_from_slice(&offset.get().to_le_bytes());
    }
    let latest_ms = entries.iter().map(|(time_ms, _)| *time_ms).max().unwrap_or(i64::MIN);
    let from = offsets.start.get();
    let to = offsets.end.get();
    let count = entries.len() as i64;
    let fields = [from, to, epoch.0.into(), latest_ms, count, checksum(&body)].map(i64::to_le_bytes).concat();
    [MAGIC.as_slice(), &checksum(&fields).to_le_bytes(), &fields, &body].concat()
}

impl Chunk {
    /// Reads the header at `position`; `None` if it is missing, damaged or unreadable.
    pub fn read(file: &dyn DiskFile, position: u64) -> Option<Chunk> {
        let mut head = [0; HEADER];
        let is_whole = file.read_at(&mut head, position).ok()? == HEADER;
        if !is_whole || !head.starts_with(MAGIC) || number(&head, 8) != checksum(&head[16..]) {
            return None;
        }
        let count = usize::try_from(number(&head, 48)).ok().filter(|count| *count <= ENTRIES_MAX)?;
        Some(Chunk {
            offsets: Offset(number(&head, 16))..Offset(number(&head, 24)),
            epoch: LeaderEpoch(number(&head, 32).try_into().ok()?),
            latest_ms: number(&head, 40),
            entries: position + HEADER as u64..position + (HEADER + count * ENTRY) as u64,
            checksum: number(&head, 56),
        })
    }

    /// Reads the entries; `None` if they are cut, damaged or unreadable.
    pub fn read_entries(&self, file: &dyn DiskFile) -> Option<Vec<(i64, Offset)>> {
        let Range { start, end } = self.entries;
        let bytes = file.read_vec_at((end - start) as usize, start).ok()?;
        let (entries, _) = bytes.as_chunks::<ENTRY>();
        let entries = entries.iter().map(|entry| (number(entry, 0), Offset(number(entry, 8))));
        (checksum(&bytes) == self.checksum).then(|| entries.collect())
    }
}

fn checksum(bytes: &[u8]) -> i64 {
    crc32c(bytes).into()
}

fn number(bytes: &[u8], at: usize) -> i64 {
    i64::from_le_bytes(bytes[at..at + 8].try_into().expect("8 bytes were sliced"))
}
