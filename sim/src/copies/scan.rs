//! Finds the intact batches on a disk, in segments and in the journal, without the broker's code.
//!
//! [`crate::invariants::batch`] shows the layout of a batch. Journal groups begin at multiples of 4096, little-endian:
//!
//! ```text
//!  group  0 "SLJG" │ 4 CRC-32C from byte 8 to the table's end │ 12 entries u32 │ 16 generation u64 │ 64 table │ payloads
//!  entry  0 kind, 1 for an append │ 4 partition i32 │ 8 topic id │ 56 payload bytes u32 │ 60 their CRC-32C
//! ```
//!
//! An entry of kind 9 is a *reference*: it has no payload, and stands for bytes that were synced in their segment. Their
//! position is at 48, and the number of their file at 52, with its highest bits at 1.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};
use strandline_storage::disk::SimDisk;

const BATCH_HEADER: usize = 61;
const BLOCK: usize = 4096;
/// Size of a group's header, and of each entry.
const ROW: usize = 64;
/// Kinds of entries.
const APPEND: u8 = 1;
const REFERENCE: u8 = 9;
/// Numbers of the segments that appends write (`storage/src/file_numbers.rs`).
const APPENDED_NUMBERS: [Range<u64>; 2] = [0..50_000_000, 100_000_000..1 << 55];

/// Topic id and partition.
pub type LogId = (u128, i32);

/// A batch whose checksum is right.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StoredBatch {
    pub log: LogId,
    pub base: i64,
    pub end: i64,
    pub epoch: i32,
    pub checksum: u32,
    pub is_empty: bool,
    /// The producer, if it is part of a transaction.
    pub transaction_of: Option<i64>,
    pub is_marker: bool,
    /// A marker that stands for an accepted loss. Its timestamp is 1.
    pub is_substitute: bool,
}

/// The log of which this file is a segment.
pub fn log_of(path: &Path) -> Option<LogId> {
    let (directory, _) = path.to_str()?.strip_prefix("/data/logs/")?.strip_suffix(".log")?.split_once('/')?;
    let (topic, partition) = directory.split_once('-')?;
    Some((u128::from_str_radix(topic, 16).ok()?, partition.parse().ok()?))
}

/// Whether appends wrote this segment, `<base>-<number>.log`, and not a repair or compaction.
pub(super) fn is_appended(path: &Path) -> bool {
    number_of(path).is_some_and(|number| APPENDED_NUMBERS.iter().any(|range| range.contains(&number)))
}

fn number_of(segment: &Path) -> Option<u64> {
    segment.to_str()?.strip_suffix(".log")?.rsplit_once('-')?.1.parse().ok()
}

/// The batches in the segments of the `wanted` logs, each with its file and position.
pub fn in_segments(
    disk: &SimDisk,
    wanted: impl Fn(LogId) -> bool,
) -> Vec<(StoredBatch, PathBuf, Range<usize>)> {
    let mut found = Vec::new();
    for (path, _) in disk.files() {
        if let Some(log) = log_of(&path).filter(|log| wanted(*log)) {
            let all = batches(log, &disk.peek(&path).unwrap_or_default());
            found.extend(all.into_iter().map(|(batch, bytes)| (batch, path.clone(), bytes)));
        }
    }
    found
}

/// The number of bits that have changed in the header of the batch at position `at`. `None`: the file ends before.
pub(super) fn wrong_header_bits(before: &SimDisk, now: &SimDisk, segment: &Path, at: usize) -> Option<u32> {
    let header = |disk: &SimDisk| disk.peek(segment)?.get(at..at + BATCH_HEADER).map(<[u8]>::to_vec);
    let old = header(before)?;
    let new = header(now)?;
    Some(old.iter().zip(new).map(|(old, new)| (old ^ new).count_ones()).sum())
}

/// The position and generation of each group in a journal file.
pub fn groups(journal: &[u8]) -> Vec<(usize, u64)> {
    let heads = journal.chunks(BLOCK).enumerate().filter(|(_, block)| block.starts_with(b"SLJG"));
    heads
        .filter_map(|(n, block)| Some((n * BLOCK, u64::from_le_bytes(*block.get(16..)?.first_chunk()?))))
        .collect()
}

/// The batches of the journal's intact appends. Without the table of its group, nothing tells the log of a payload.
pub fn in_journal(disk: &SimDisk) -> BTreeSet<StoredBatch> {
    let mut found = BTreeSet::new();
    visit_groups(disk, |table, payloads| {
        let mut at = 0;
        for entry in table.chunks(ROW).filter(|entry| entry[0] == APPEND) {
            let place = at..at + number_at(entry, 56) as usize;
            at = place.end;
            if let Some(payload) = payloads.get(place).filter(|it| crc32c(it) == number_at(entry, 60)) {
                found.extend(batches(log_of_entry(entry), payload).into_iter().map(|(batch, _)| batch));
            }
        }
    });
    found
}

/// The parts of segments to which the journal refers: their ends, by log, file number and position.
pub(super) struct JournalReferences(BTreeMap<(LogId, u64, usize), usize>);

impl JournalReferences {
    pub fn of(disk: &SimDisk) -> JournalReferences {
        let mut ends = BTreeMap::new();
        visit_groups(disk, |table, _| {
            for entry in table.chunks(ROW).filter(|entry| entry[0] == REFERENCE) {
                let number = u64::from(number_at(entry, 0) >> 8) << 32 | u64::from(number_at(entry, 52));
                let start = number_at(entry, 48) as usize;
                ends.insert((log_of_entry(entry), number, start), start + number_at(entry, 56) as usize);
            }
        });
        JournalReferences(ends)
    }

    /// Whether an entry refers to the byte `at` of this segment.
    pub fn cover(&self, segment: &Path, at: usize) -> bool {
        let Some((log, number)) = log_of(segment).zip(number_of(segment)) else { return false };
        self.0.range((log, number, 0)..=(log, number, at)).next_back().is_some_and(|(_, end)| at < *end)
    }
}

/// Calls `visit` with the table of each group whose head is intact, and with the bytes after it.
fn visit_groups(disk: &SimDisk, mut visit: impl FnMut(&[u8], &[u8])) {
    for (path, _) in disk.files().iter().filter(|(path, _)| path.starts_with("/data/journal")) {
        let bytes = disk.peek(path).unwrap_or_default();
        for at in (0..bytes.len()).step_by(BLOCK) {
            if let Some(head) = intact_head(&bytes[at..]) {
                visit(&head[ROW..], &bytes[at + head.len()..]);
            }
        }
    }
}

/// The header and the table of the group that begins with these bytes.
fn intact_head(bytes: &[u8]) -> Option<&[u8]> {
    let header = bytes.get(..ROW).filter(|header| header.starts_with(b"SLJG"))?;
    let size = ROW + ROW * number_at(header, 12) as usize;
    bytes.get(..size).filter(|head| crc32c(&head[8..]) == number_at(header, 4))
}

fn log_of_entry(entry: &[u8]) -> LogId {
    (u128::from_be_bytes(field(entry, 8)), number_at(entry, 4) as i32)
}

fn number_at(row: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(field(row, at))
}

/// Finds the batches in these bytes, also behind damage.
pub fn batches(log: LogId, bytes: &[u8]) -> Vec<(StoredBatch, Range<usize>)> {
    let mut found = Vec::new();
    let mut at = 0;
    while at + BATCH_HEADER <= bytes.len() {
        match batch(log, &bytes[at..]) {
            Some((batch, size)) => {
                found.push((batch, at..at + size));
                at += size;
            }
            None => at += 1,
        }
    }
    found
}

fn batch(log: LogId, bytes: &[u8]) -> Option<(StoredBatch, usize)> {
    if bytes[16] != 2 {
        return None;
    }
    let number = |at| u32::from_be_bytes(field(bytes, at));
    let size = 12 + number(8) as usize;
    let checksum = number(17);
    bytes.get(21..size).filter(|checked| size >= BATCH_HEADER && crc32c(checked) == checksum)?;
    let base = i64::from_be_bytes(field(bytes, 0));
    let end = base.checked_add(i64::from(number(23)) + 1)?;
    let is_transactional = bytes[22] & 0x10 != 0;
    let is_marker = bytes[22] & 0x20 != 0;
    let batch = StoredBatch {
        log,
        base,
        end,
        epoch: number(12) as i32,
        checksum,
        is_empty: number(57) == 0,
        transaction_of: is_transactional.then(|| i64::from_be_bytes(field(bytes, 43))),
        is_marker,
        is_substitute: is_marker && i64::from_be_bytes(field(bytes, 35)) == 1,
    };
    Some((batch, size))
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    *bytes[at..].first_chunk().expect("the length was checked")
}

fn crc32c(bytes: &[u8]) -> u32 {
    crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, bytes) as u32
}
