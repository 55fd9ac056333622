//! Binary format of the journal.
//!
//! A journal file is a sequence of *groups*. Each is written by one write and made durable by one sync before
//! the next one begins. A group begins at a multiple of 4096 ([`BLOCK`]), so that no page with acknowledged
//! bytes is ever written again, and so that groups can be found after an unreadable one. Little-endian:
//!
//! ```text
//! group      0   4  magic "SLJG"
//!            4   4  CRC-32C of bytes 8 to the end of the table
//!            8   4  version: 1; 2 if an entry refers to bytes in a segment; 3 if a file number is beyond
//!                   the first range (see [`crate::file_numbers`])
//!           12   4  entries n, 1 ..= ENTRIES_MAX
//!           16   8  generation: one use of one file; higher than that of every earlier use of any file
//!           24   8  number of the group, without gaps over all files
//!           32   8  bytes of the payloads
//!           40  16  directory id
//!           56   8  zero
//!           64 64n  table
//!                   payloads, back to back, in the order of the table
//!                   zeros up to a multiple of 4096
//! entry      0   1  kind
//!            1   3  highest bits of c
//!            4   4  partition
//!            8  16  topic id
//!           24   8  sequence number of the entry, over all logs
//!           32   8  sequence number of the same log's previous entry, 0: none
//!           40   8  a   append, reference: base offset; truncate, repair: end; reset, start, create: start;
//!                       damage: from
//!           48   4  b   append: end offset - base offset; reference: position in the file
//!           52   4  c   lowest bits; append, reference: number of the file that it went to; truncate, repair, reset,
//!                       start, create: number of the log's next file
//!           56   4  payload bytes (appended batches); reference: bytes in the file
//!           60   4  CRC-32C of these bytes
//! ```
//!
//! Table and payloads have separate checksums: when a payload is damaged, the table still says which log it
//! belongs to.
//!
//! A *reference* stands for an append whose bytes were synced in their segment before the group was written.
//! They are not repeated here.
//!
//! Every later version must keep the positions of magic, version, generation and directory id, so that a
//! program that does not know the version can tell that it must not continue.

use super::checksum;
pub use crate::disk::BLOCK;
use crate::disk::BlockBuffer;
use crate::file_numbers;
use bytes::Bytes;
use std::ops::Range;
use strandline_record::{Offset, PartitionId, TopicId, TopicPartition, crc32c};
use uuid::Uuid;

pub const GROUP_HEADER_BYTES: usize = 64;
pub const ENTRY_BYTES: usize = 64;
/// Largest number of entries in one group.
pub const ENTRIES_MAX: usize = 4096;
/// Upper bound for counters read from disk. No node ever counts this far, and higher values could overflow.
pub const COUNTED_MAX: u64 = 1 << 62;
const MAGIC: &[u8; 4] = b"SLJG";
/// Newest version that this program reads and writes.
pub const VERSION: u32 = 3;
/// Version of groups without references, which earlier releases read too.
const WITHOUT_REFERENCES: u32 = 1;
/// Version of groups with references and only low file numbers.
const WITH_REFERENCES: u32 = 2;
/// Kind of an entry that refers to bytes in a segment.
const REFERENCE: u8 = 9;

/// Operation on a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// `position`: where the batches begin in file `number`.
    Append {
        base: Offset,
        end: Offset,
        number: u64,
        position: u32,
        bytes: Bytes,
    },
    /// As read from a group: an append whose bytes are in their segment.
    Reference(Reference),
    Truncate {
        end: Offset,
        next_number: u64,
    },
    Reset {
        start: Offset,
        next_number: u64,
    },
    AdvanceStart {
        start: Offset,
        next_number: u64,
    },
    Create {
        start: Offset,
        next_number: u64,
    },
    Delete,
    Damage {
        from: Offset,
    },
    Repair {
        end: Offset,
        next_number: u64,
    },
}

impl Op {
    /// The number of the segment file that an append was written to, and its bytes there.
    pub fn written(&self) -> Option<(u64, Range<u64>)> {
        let Op::Append { number, position, bytes, .. } = self else { return None };
        let start = u64::from(*position);
        Some((*number, start..start + bytes.len() as u64))
    }
}

/// Batches that were synced in their segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reference {
    pub base: Offset,
    /// Number of the segment's file.
    pub number: u64,
    pub position: u32,
    pub bytes: u32,
    pub crc: u32,
}

/// Where the bytes of an append are made durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitTarget {
    /// In the group itself.
    Journal,
    /// In their segment; the group refers to them.
    Segments,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub seq: u64,
    /// Sequence number of the same log's previous entry; 0 if there is none.
    pub prev: u64,
    pub tp: TopicPartition,
    pub op: Op,
}

/// An entry as read from the table, without its payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableEntry {
    pub entry: Entry,
    pub payload_bytes: usize,
    pub payload_crc: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupHeader {
    pub entries: usize,
    pub generation: u64,
    pub number: u64,
    pub payload_bytes: u64,
    crc: u32,
}

impl GroupHeader {
    pub fn table_bytes(&self) -> usize {
        self.entries * ENTRY_BYTES
    }

    /// Size of the group in the file, padding included.
    pub fn size(&self) -> u64 {
        padded((GROUP_HEADER_BYTES + self.table_bytes()) as u64 + self.payload_bytes)
    }
}

pub fn padded(bytes: u64) -> u64 {
    bytes.next_multiple_of(BLOCK as u64)
}

/// The bytes that an entry adds to its group.
fn payload(op: &Op, target: CommitTarget) -> &[u8] {
    match (op, target) {
        (Op::Append { bytes, .. }, CommitTarget::Journal) => bytes,
        _ => &[],
    }
}

/// Size of an entry in its group, in bytes.
pub fn entry_size(op: &Op, target: CommitTarget) -> usize {
    ENTRY_BYTES + payload(op, target).len()
}

/// Size of a group of these entries, padding included.
pub fn group_size<'a>(entries: impl Iterator<Item = (&'a Entry, CommitTarget)>) -> u64 {
    let bytes: usize = entries.map(|(entry, target)| entry_size(&entry.op, target)).sum();
    padded((GROUP_HEADER_BYTES + bytes) as u64)
}

/// Writes a whole group into `buffer` and returns it.
pub fn encode_group<'a, 'b>(
    buffer: &'b mut BlockBuffer,
    directory: Uuid,
    generation: u64,
    number: u64,
    entries: impl ExactSizeIterator<Item = (&'a Entry, CommitTarget)> + Clone,
) -> &'b [u8] {
    let count = entries.len();
    assert!((1..=ENTRIES_MAX).contains(&count), "a group has a bounded number of entries");
    let group = buffer.bytes(group_size(entries.clone()) as usize);
    let (head, mut rest) = group.split_at_mut(GROUP_HEADER_BYTES + count * ENTRY_BYTES);
    let (header, table) = head.split_at_mut(GROUP_HEADER_BYTES);
    let mut payload_bytes = 0;
    let mut version = WITHOUT_REFERENCES;
    for ((entry, target), slot) in entries.zip(table.as_chunks_mut::<ENTRY_BYTES>().0) {
        if file_number(&entry.op) >= file_numbers::COMPACTED {
            version = VERSION;
        }
        if let (Op::Append { bytes, .. }, CommitTarget::Segments) = (&entry.op, target) {
            slot.copy_from_slice(&encode_entry(entry, target, bytes.len(), checksum::of_batches(bytes)));
            version = version.max(WITH_REFERENCES);
            continue;
        }
        let payload = payload(&entry.op, target);
        let (copy, behind) = rest.split_at_mut(payload.len());
        copy.copy_from_slice(payload);
        slot.copy_from_slice(&encode_entry(entry, target, payload.len(), checksum::of_batches(copy)));
        payload_bytes += payload.len() as u64;
        rest = behind;
    }
    rest.fill(0);
    header.fill(0);
    header[0..4].copy_from_slice(MAGIC);
    header[8..12].copy_from_slice(&version.to_le_bytes());
    header[12..16].copy_from_slice(&(count as u32).to_le_bytes());
    header[16..24].copy_from_slice(&generation.to_le_bytes());
    header[24..32].copy_from_slice(&number.to_le_bytes());
    header[32..40].copy_from_slice(&payload_bytes.to_le_bytes());
    header[40..56].copy_from_slice(directory.as_bytes());
    let crc = crc32c(&head[8..]);
    head[4..8].copy_from_slice(&crc.to_le_bytes());
    group
}

/// The file number that an operation names; 0 if it names none.
fn file_number(op: &Op) -> u64 {
    match op {
        Op::Append { number, .. } | Op::Reference(Reference { number, .. }) => *number,
        Op::Truncate { next_number, .. }
        | Op::Reset { next_number, .. }
        | Op::AdvanceStart { next_number, .. }
        | Op::Create { next_number, .. }
        | Op::Repair { next_number, .. } => *next_number,
        Op::Delete | Op::Damage { .. } => 0,
    }
}

fn encode_entry(
    entry: &Entry,
    target: CommitTarget,
    payload_bytes: usize,
    payload_crc: u32,
) -> [u8; ENTRY_BYTES] {
    let (kind, a, b): (u8, Offset, u32) = match &entry.op {
        Op::Append { base, position, .. } if target == CommitTarget::Segments => {
            (REFERENCE, *base, *position)
        }
        Op::Reference(_) => unreachable!("references are only read"),
        Op::Append { base, end, .. } => {
            let offsets = u32::try_from(end.get() - base.get()).expect("an append is in one segment");
            (1, *base, offsets)
        }
        Op::Truncate { end, .. } => (2, *end, 0),
        Op::Reset { start, .. } => (3, *start, 0),
        Op::AdvanceStart { start, .. } => (4, *start, 0),
        Op::Create { start, .. } => (5, *start, 0),
        Op::Delete => (6, Offset::ZERO, 0),
        Op::Damage { from } => (7, *from, 0),
        Op::Repair { end, .. } => (8, *end, 0),
    };
    let payload_bytes = u32::try_from(payload_bytes).expect("appends are bounded");
    let mut out = [0; ENTRY_BYTES];
    let number = file_number(&entry.op).to_le_bytes();
    out[0] = kind;
    out[1..4].copy_from_slice(&number[4..7]);
    out[4..8].copy_from_slice(&entry.tp.partition.get().to_le_bytes());
    out[8..24].copy_from_slice(entry.tp.topic.0.as_bytes());
    out[24..32].copy_from_slice(&entry.seq.to_le_bytes());
    out[32..40].copy_from_slice(&entry.prev.to_le_bytes());
    out[40..48].copy_from_slice(&a.get().to_le_bytes());
    out[48..52].copy_from_slice(&b.to_le_bytes());
    out[52..56].copy_from_slice(&number[..4]);
    out[56..60].copy_from_slice(&payload_bytes.to_le_bytes());
    out[60..64].copy_from_slice(&payload_crc.to_le_bytes());
    out
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes[at..at + N].try_into().expect("N bytes were sliced")
}

/// Parses a plausible group header. [`decode_table`] checks its checksum.
pub fn parse_header(bytes: &[u8; GROUP_HEADER_BYTES], directory: Uuid) -> Option<GroupHeader> {
    let entries = u32::from_le_bytes(field(bytes, 12)) as usize;
    let payload_bytes = u64::from_le_bytes(field(bytes, 32));
    let plausible = bytes.starts_with(MAGIC)
        && (WITHOUT_REFERENCES..=VERSION).contains(&u32::from_le_bytes(field(bytes, 8)))
        && (1..=ENTRIES_MAX).contains(&entries)
        && payload_bytes < 1 << 40
        && u64::from_le_bytes(field(bytes, 24)) <= COUNTED_MAX
        && bytes[40..56] == *directory.as_bytes();
    if !plausible {
        return None;
    }
    Some(GroupHeader {
        entries,
        generation: u64::from_le_bytes(field(bytes, 16)),
        number: u64::from_le_bytes(field(bytes, 24)),
        payload_bytes,
        crc: u32::from_le_bytes(field(bytes, 4)),
    })
}

/// Returns version and generation of a group of this directory that has a newer format version.
pub fn newer_version(bytes: &[u8; GROUP_HEADER_BYTES], directory: Uuid) -> Option<(u32, u64)> {
    let version = u32::from_le_bytes(field(bytes, 8));
    let generation = u64::from_le_bytes(field(bytes, 16));
    let is_newer = bytes.starts_with(MAGIC) && version > VERSION && bytes[40..56] == *directory.as_bytes();
    if is_newer { Some((version, generation)) } else { None }
}

/// Returns the header with each version that this program knows.
pub fn with_known_versions(
    bytes: &[u8; GROUP_HEADER_BYTES],
) -> impl Iterator<Item = [u8; GROUP_HEADER_BYTES]> + use<> {
    let original = *bytes;
    (WITHOUT_REFERENCES..=VERSION).map(move |version| {
        let mut header = original;
        header[8..12].copy_from_slice(&version.to_le_bytes());
        header
    })
}

/// Decodes the table after a header; `None` if it is damaged. `head` holds header and table.
pub fn decode_table(header: &GroupHeader, head: &[u8]) -> Option<Vec<TableEntry>> {
    if crc32c(&head[8..]) != header.crc {
        return None;
    }
    let (table, _) = head[GROUP_HEADER_BYTES..].as_chunks::<ENTRY_BYTES>();
    let entries = table.iter().map(decode_entry).collect::<Option<Vec<TableEntry>>>()?;
    let payload_bytes: u64 = entries.iter().map(|entry| entry.payload_bytes as u64).sum();
    if payload_bytes == header.payload_bytes { Some(entries) } else { None }
}

fn decode_entry(bytes: &[u8; ENTRY_BYTES]) -> Option<TableEntry> {
    let a = Offset(i64::from_le_bytes(field(bytes, 40)));
    let b = u32::from_le_bytes(field(bytes, 48));
    let mut number = [0; 8];
    number[..4].copy_from_slice(&bytes[52..56]);
    number[4..7].copy_from_slice(&bytes[1..4]);
    let next_number = file_numbers::read_next(u64::from_le_bytes(number))?;
    let mut payload_bytes = u32::from_le_bytes(field(bytes, 56)) as usize;
    let payload_crc = u32::from_le_bytes(field(bytes, 60));
    let seq = u64::from_le_bytes(field(bytes, 24));
    if a.get() < 0 || seq > COUNTED_MAX {
        return None;
    }
    let op = match bytes[0] {
        1 => {
            let end = Offset(a.get().checked_add(i64::from(b))?);
            Op::Append { base: a, end, number: next_number, position: 0, bytes: Bytes::new() }
        }
        REFERENCE => {
            // The length and the checksum describe bytes in the segment.
            let bytes = payload_bytes as u32;
            payload_bytes = 0;
            Op::Reference(Reference { base: a, number: next_number, position: b, bytes, crc: payload_crc })
        }
        2 => Op::Truncate { end: a, next_number },
        3 => Op::Reset { start: a, next_number },
        4 => Op::AdvanceStart { start: a, next_number },
        5 => Op::Create { start: a, next_number },
        6 => Op::Delete,
        7 => Op::Damage { from: a },
        8 => Op::Repair { end: a, next_number },
        _ => return None,
    };
    let sound = match &op {
        Op::Append { base, end, .. } => base < end && payload_bytes > 0,
        Op::Reference(reference) => reference.bytes > 0,
        _ => payload_bytes == 0,
    };
    if !sound {
        return None;
    }
    let tp = TopicPartition {
        topic: TopicId(Uuid::from_bytes(field(bytes, 8))),
        partition: PartitionId(i32::from_le_bytes(field(bytes, 4))),
    };
    let prev = u64::from_le_bytes(field(bytes, 32));
    Some(TableEntry { entry: Entry { seq, prev, tp, op }, payload_bytes, payload_crc })
}
