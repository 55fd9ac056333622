//! Finds the intact batches on a disk, in segments and in the journal, without the broker's code.
//!
//! [`crate::invariants::batch`] shows the layout of a batch. Journal groups begin at multiples of 4096, little-endian:
//!
//! ```text
//!  group  0 "SLJG" │ 4 CRC-32C from byte 8 to the table's end │ 12 entries u32 │ 16 generation u64 │ 64 table │ payloads
//!  entry  0 kind, 1 for an append │ 4 partition i32 │ 8 topic id │ 56 payload bytes u32 │ 60 their CRC-32C
//! ```

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};
use strandline_storage::disk::SimDisk;

pub(super) const BATCH_HEADER: usize = 61;
const BLOCK: usize = 4096;
/// Size of a group's header, and of each entry.
const ROW: usize = 64;
/// Numbers of the segments that appends write (`storage/src/numbers.rs`).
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
    let number = || path.to_str()?.strip_suffix(".log")?.rsplit_once('-')?.1.parse::<u64>().ok();
    number().is_some_and(|number| APPENDED_NUMBERS.iter().any(|range| range.contains(&number)))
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
    for (path, _) in disk.files().iter().filter(|(path, _)| path.starts_with("/data/journal")) {
        let bytes = disk.peek(path).unwrap_or_default();
        for at in (0..bytes.len()).step_by(BLOCK) {
            found.extend(group(&bytes[at..]).unwrap_or_default());
        }
    }
    found
}

fn group(bytes: &[u8]) -> Option<Vec<StoredBatch>> {
    let number = |bytes: &[u8], at| u32::from_le_bytes(field(bytes, at));
    let header = bytes.get(..ROW).filter(|header| header.starts_with(b"SLJG"))?;
    let mut at = ROW + ROW * number(header, 12) as usize;
    let head = bytes.get(..at).filter(|head| crc32c(&head[8..]) == number(header, 4))?;
    let mut found = Vec::new();
    for entry in head[ROW..].chunks(ROW).filter(|entry| entry[0] == 1) {
        let payload = at..at + number(entry, 56) as usize;
        at = payload.end;
        if let Some(payload) = bytes.get(payload).filter(|payload| crc32c(payload) == number(entry, 60)) {
            let log = (u128::from_be_bytes(field(entry, 8)), number(entry, 4) as i32);
            found.extend(batches(log, payload).into_iter().map(|(batch, _)| batch));
        }
    }
    Some(found)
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
