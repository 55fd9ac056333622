//! The checkpoint file and its copy.
//!
//! Layout (`checkpoint`, `checkpoint.copy`), little-endian: magic "SLCHECK1"; CRC-32C of the rest (4
//! bytes); postcard of [`Manifest`]; postcard of a map from each compacted log to the offset up to which it
//! was compacted (absent in files written before there was compaction); postcard of
//! [`Manifest::timestamps_count_from_ms`] and then of [`Additions`] (both absent in older files). The copy exists because
//! recovery is impossible without this file. Either file is enough; the file with the higher sequence is used.
//!
//! If a log has transactions, the magic is "SLCHECK2", and postcard of a map from each such log to its first
//! transactional offset follows. A release that would drop the map refuses that version.
//!
//! Last comes postcard of a map from logs to their [`Damage`], after the map of transactions even if that is empty. Older
//! releases ignore it, and find the damage again.

use crate::damage::Damage;
use crate::disk::{Disk, RetryingReads, is_transient};
use crate::file_numbers;
use crate::journal::format::COUNTED_MAX;
use crate::log::LogRecord;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use strandline_record::{Offset, TopicPartition, crc32c};

pub const FILES: [&str; 2] = ["checkpoint", "checkpoint.copy"];
const MAGIC: &[u8; 8] = b"SLCHECK1";
const MAGIC_WITH_TRANSACTIONS: &[u8; 8] = b"SLCHECK2";
/// The newest version that this release reads and writes: the last digit of the magic.
pub const VERSION: u32 = 2;
/// Size limit for reading. It is far above the needs of any disk, so that every written checkpoint can be read.
const BYTES_MAX: u64 = 1 << 36;

/// Content of a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// Number of this checkpoint.
    pub sequence: u64,
    /// Number of times the store was opened. Each open uses higher journal generations than all earlier opens.
    pub incarnation: u32,
    pub generation: u64,
    pub first_group: u64,
    pub next_seq: u64,
    /// The store was closed after this checkpoint, so the journal holds nothing newer.
    pub clean: bool,
    /// First file number of new logs.
    pub next_number: u64,
    /// Directories of deleted logs, which are removed after this checkpoint.
    pub removing: Vec<TopicPartition>,
    pub logs: Vec<LogRecord>,
    /// Retention uses the records' timestamps in segments begun at this time or later, ms since the Unix
    /// epoch. In older segments it uses the times of the appends, as was promised when they were written. `None`:
    /// the checkpoint was written by a version that knew only the times of appends.
    #[serde(skip)]
    pub timestamps_count_from_ms: Option<i64>,
    /// `logs/` and `journal/` have identity files (see [`crate::volumes`]).
    #[serde(skip)]
    pub marked: bool,
}

/// The last part of version 1. Older releases neither read nor keep it.
#[derive(Default, Serialize, Deserialize)]
struct Additions {
    /// See [`Manifest::marked`].
    marked: bool,
    /// Logs that are marked as damaged, but have lost no records at their end.
    ending_whole: BTreeSet<TopicPartition>,
}

impl Manifest {
    pub fn encode(&self) -> io::Result<Vec<u8>> {
        let mut compacted = BTreeMap::new();
        let mut additions = Additions { marked: self.marked, ending_whole: BTreeSet::new() };
        let mut transactional = BTreeMap::new();
        let mut damage = BTreeMap::new();
        for log in &self.logs {
            if log.compacted_to > Offset::ZERO {
                compacted.insert(log.tp, log.compacted_to);
            }
            if log.damaged.is_some() && log.ends_whole {
                additions.ending_whole.insert(log.tp);
            }
            if let Some(from) = log.transactions_from {
                transactional.insert(log.tp, from);
            }
            if log.damage != Damage::default() {
                damage.insert(log.tp, &log.damage);
            }
        }
        let mut body = postcard::to_vec(&(self, &compacted)).map_err(io::Error::other)?;
        if let Some(from_ms) = self.timestamps_count_from_ms {
            let later_parts = (from_ms, &additions, &transactional, &damage);
            postcard::to_extend(&later_parts, &mut body).map_err(io::Error::other)?;
        }
        let magic = if transactional.is_empty() { MAGIC } else { MAGIC_WITH_TRANSACTIONS };
        Ok([magic.as_slice(), &crc32c(&body).to_le_bytes(), &body].concat())
    }

    pub fn decode(bytes: &[u8]) -> Result<Manifest, String> {
        let body = bytes.strip_prefix(MAGIC).or_else(|| bytes.strip_prefix(MAGIC_WITH_TRANSACTIONS));
        let body = body.ok_or("not a checkpoint of this version")?;
        let (crc, body) = body.split_first_chunk::<4>().ok_or("the file is truncated")?;
        if crc32c(body) != u32::from_le_bytes(*crc) {
            return Err("the checksum does not match".to_owned());
        }
        let (mut manifest, mut rest): (Manifest, &[u8]) =
            postcard::take_from_bytes(body).map_err(|error| format!("{error:?}"))?;
        let compacted: BTreeMap<TopicPartition, Offset> = take_part(&mut rest)?.unwrap_or_default();
        manifest.timestamps_count_from_ms = take_part(&mut rest)?;
        let additions: Additions = take_part(&mut rest)?.unwrap_or_default();
        let transactional: BTreeMap<TopicPartition, Offset> = take_part(&mut rest)?.unwrap_or_default();
        let mut damage: Option<BTreeMap<TopicPartition, Damage>> = take_part(&mut rest)?;
        manifest.marked = additions.marked;
        for log in &mut manifest.logs {
            log.compacted_to = compacted.get(&log.tp).copied().unwrap_or_default();
            log.ends_whole = additions.ending_whole.contains(&log.tp);
            log.transactions_from = transactional.get(&log.tp).copied();
            log.damage = match &mut damage {
                Some(damage) => damage.remove(&log.tp).unwrap_or_default(),
                // An older release does not say which tombstones it has removed.
                None => Damage { purged_to: log.end, ..Damage::default() },
            };
        }
        let counted = [manifest.sequence, manifest.generation, manifest.first_group, manifest.next_seq];
        let applied = manifest.logs.iter().map(|log| log.applied_seq);
        if counted.into_iter().chain(applied).any(|count| count > COUNTED_MAX) {
            return Err("one of its counters is impossibly high".to_owned());
        }
        for log in &mut manifest.logs {
            log.next_number = checked_file_number(log.next_number)?;
        }
        manifest.next_number = checked_file_number(manifest.next_number)?;
        match manifest.logs.iter().find(|log| !log.is_sound()) {
            Some(log) => Err(format!("the record of log {} is inconsistent", log.tp)),
            None => Ok(manifest),
        }
    }
}

/// Decodes the next part of a checkpoint and advances `rest`. `None`: the file is of an older release, and ends before it.
fn take_part<T: DeserializeOwned>(rest: &mut &[u8]) -> Result<Option<T>, String> {
    let bytes = *rest;
    if bytes.is_empty() {
        return Ok(None);
    }
    let (part, after) = postcard::take_from_bytes(bytes).map_err(|error| format!("{error:?}"))?;
    *rest = after;
    Ok(Some(part))
}

fn checked_file_number(number: u64) -> Result<u64, &'static str> {
    file_numbers::read_next(number).ok_or("one of its file numbers is impossible")
}

/// Returns the version in the magic of a checkpoint that a newer release has written. A damaged file is not
/// newer.
fn newer_version(bytes: &[u8]) -> Option<u32> {
    let (magic, rest) = bytes.split_first_chunk::<8>()?;
    let (crc, body) = rest.split_first_chunk::<4>()?;
    let version = char::from(magic[7]).to_digit(10)?;
    let newer = magic[..7] == MAGIC[..7] && version > VERSION;
    if newer && crc32c(body) == u32::from_le_bytes(*crc) { Some(version) } else { None }
}

/// Result of reading the checkpoint file and its copy.
#[derive(Debug, Default)]
pub struct CheckpointFiles {
    pub newest: Option<Manifest>,
    /// Files that exist but are unreadable: name and reason.
    pub unreadable: Vec<(&'static str, String)>,
    /// A file that a newer release has written, and its version.
    pub newer: Option<(&'static str, u32)>,
}

pub fn read(disk: &dyn Disk, reads: &RetryingReads, root: &Path) -> io::Result<CheckpointFiles> {
    let mut found = CheckpointFiles::default();
    for name in FILES {
        let decoded = match reads.repeat(|| disk.read_file(&root.join(name), BYTES_MAX)) {
            Ok(bytes) => {
                if let Some(version) = newer_version(&bytes) {
                    found.newer = Some((name, version));
                }
                Manifest::decode(&bytes)
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            // The other one may be readable.
            Err(error) if error.kind() == io::ErrorKind::InvalidData || is_transient(&error) => {
                Err(error.to_string())
            }
            Err(error) => return Err(error),
        };
        match decoded {
            Ok(manifest) => {
                if found.newest.as_ref().is_none_or(|newest| newest.sequence < manifest.sequence) {
                    found.newest = Some(manifest);
                }
            }
            Err(reason) => found.unreadable.push((name, reason)),
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimDisk;
    use crate::log::testing::{open_store, partition};
    use strandline_record::LogConfig;

    #[test]
    fn checkpoints_of_versions_that_knew_only_append_times_are_read() {
        let manifest = Manifest {
            sequence: 1,
            incarnation: 1,
            generation: 1,
            first_group: 1,
            next_seq: 1,
            clean: true,
            next_number: 1,
            removing: Vec::new(),
            logs: Vec::new(),
            timestamps_count_from_ms: None,
            marked: false,
        };
        for timestamps_count_from_ms in [None, Some(0), Some(1_700_000_000_000)] {
            let manifest = Manifest { timestamps_count_from_ms, ..manifest.clone() };
            assert_eq!(Manifest::decode(&manifest.encode().unwrap()), Ok(manifest));
        }
    }

    #[test]
    fn a_checkpoint_with_an_impossible_entry_number_of_a_log_is_refused() {
        let disk = SimDisk::new(1);
        let (store, host, _) = open_store(&disk);
        store.open_log(partition(0), &LogConfig::default()).unwrap();
        host.run_all().unwrap();
        store.close_clean(None).unwrap();
        let found = read(&disk, &RetryingReads::new(&disk), Path::new("/data")).unwrap();
        let mut manifest = found.newest.unwrap();

        manifest.logs[0].applied_seq = u64::MAX - 1;

        let decoded = Manifest::decode(&manifest.encode().unwrap());
        assert_eq!(decoded, Err("one of its counters is impossibly high".to_owned()));
    }
}
