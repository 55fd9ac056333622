//! The checkpoint file and its copy.
//!
//! Layout (`checkpoint`, `checkpoint.copy`), little-endian: magic "SLCHECK1"; CRC-32C of the rest (4
//! bytes); postcard of [`Manifest`]; postcard of a map from each compacted log to the offset up to which it
//! was compacted (absent in files written before there was compaction); postcard of
//! [`Manifest::timestamps_count_from_ms`] and then of [`Additions`] (both absent in older files). The copy exists because everything rests
//! on this file. The one with the higher sequence is used; either one is enough.
//!
//! If a log has transactions, the magic is "SLCHECK2", and postcard of a map from each such log to its first
//! transactional offset follows. A release that would drop the map refuses that version.
//!
//! Last comes postcard of a map from logs to their [`Damage`], after the map of transactions even if that is empty. Older
//! releases ignore it, and find the damage again.

use crate::damage::Damage;
use crate::disk::{Disk, PatientReads, may_pass};
use crate::log::LogRecord;
use crate::numbers;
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
/// Far above what the segments of any disk need. A file that is written must also be read.
const BYTES_MAX: u64 = 1 << 36;
/// Upper bound for counters read from disk. No node ever counts this far, and higher values could overflow.
const COUNTED_MAX: u64 = 1 << 62;

/// Content of a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// Number of this checkpoint.
    pub sequence: u64,
    /// Number of times the store was opened. Journal generations of one open are higher than those of the one
    /// before.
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
    /// epoch. In older ones it uses the times of the appends, as was promised when they were written. `None`:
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
    /// Logs that are marked as damaged, but whose end is the one that they had.
    ending_whole: BTreeSet<TopicPartition>,
}

impl Manifest {
    pub fn encode(&self) -> io::Result<Vec<u8>> {
        let compacted: BTreeMap<TopicPartition, Offset> = self
            .logs
            .iter()
            .filter(|log| log.compacted_to > Offset::ZERO)
            .map(|log| (log.tp, log.compacted_to))
            .collect();
        let ending_whole = self.logs.iter().filter(|log| log.damaged.is_some() && log.ends_whole);
        let additions =
            Additions { marked: self.marked, ending_whole: ending_whole.map(|log| log.tp).collect() };
        let transactional: BTreeMap<TopicPartition, Offset> =
            self.logs.iter().filter_map(|log| Some((log.tp, log.transactions_from?))).collect();
        let damaged = self.logs.iter().filter(|log| log.damage != Damage::default());
        let damage: BTreeMap<TopicPartition, &Damage> = damaged.map(|log| (log.tp, &log.damage)).collect();
        let magic = if transactional.is_empty() { MAGIC } else { MAGIC_WITH_TRANSACTIONS };
        let body = postcard::to_stdvec(self)
            .and_then(|body| postcard::to_extend(&compacted, body))
            .and_then(|body| match &self.timestamps_count_from_ms {
                Some(from_ms) => postcard::to_extend(&(from_ms, &additions, &transactional, &damage), body),
                None => Ok(body),
            })
            .map_err(io::Error::other)?;
        Ok([magic.as_slice(), &crc32c(&body).to_le_bytes(), &body].concat())
    }

    pub fn decode(bytes: &[u8]) -> Result<Manifest, String> {
        let body = bytes.strip_prefix(MAGIC).or_else(|| bytes.strip_prefix(MAGIC_WITH_TRANSACTIONS));
        let body = body.ok_or("not a checkpoint of this version")?;
        let (crc, body) = body.split_first_chunk::<4>().ok_or("the file is truncated")?;
        if crc32c(body) != u32::from_le_bytes(*crc) {
            return Err("the checksum does not match".to_owned());
        }
        let (mut manifest, rest): (Manifest, &[u8]) =
            postcard::take_from_bytes(body).map_err(|error| error.to_string())?;
        let mut damage: Option<BTreeMap<TopicPartition, Damage>> = None;
        if !rest.is_empty() {
            let (compacted, rest): (BTreeMap<TopicPartition, Offset>, &[u8]) =
                postcard::take_from_bytes(rest).map_err(|error| error.to_string())?;
            for log in &mut manifest.logs {
                log.compacted_to = compacted.get(&log.tp).copied().unwrap_or_default();
            }
            if !rest.is_empty() {
                let (from_ms, rest) = postcard::take_from_bytes(rest).map_err(|error| error.to_string())?;
                manifest.timestamps_count_from_ms = Some(from_ms);
                if !rest.is_empty() {
                    let (additions, rest): (Additions, &[u8]) =
                        postcard::take_from_bytes(rest).map_err(|error| error.to_string())?;
                    let (transactional, rest): (BTreeMap<TopicPartition, Offset>, &[u8]) = match rest {
                        [] => (BTreeMap::new(), rest),
                        rest => postcard::take_from_bytes(rest).map_err(|error| error.to_string())?,
                    };
                    if !rest.is_empty() {
                        damage = Some(postcard::from_bytes(rest).map_err(|error| error.to_string())?);
                    }
                    manifest.marked = additions.marked;
                    for log in &mut manifest.logs {
                        log.ends_whole = additions.ending_whole.contains(&log.tp);
                        log.transactions_from = transactional.get(&log.tp).copied();
                    }
                }
            }
        }
        for log in &mut manifest.logs {
            log.damage = match &mut damage {
                Some(damage) => damage.remove(&log.tp).unwrap_or_default(),
                // An older release does not say which tombstones it has removed.
                None => Damage { purged_to: log.end, ..Damage::default() },
            };
        }
        let counted = [manifest.sequence, manifest.generation, manifest.first_group, manifest.next_seq];
        if counted.iter().any(|count| *count > COUNTED_MAX) {
            return Err("one of its counters is impossibly high".to_owned());
        }
        for number in
            manifest.logs.iter_mut().map(|log| &mut log.next_number).chain([&mut manifest.next_number])
        {
            *number = numbers::read_next(*number).ok_or("one of its file numbers is impossible")?;
        }
        match manifest.logs.iter().find(|log| !log.is_sound()) {
            Some(log) => Err(format!("the record of log {} is inconsistent", log.tp)),
            None => Ok(manifest),
        }
    }
}

/// Returns the version in the magic of a checkpoint that a newer release has written. A damaged file is not
/// newer.
fn newer_version(bytes: &[u8]) -> Option<u32> {
    let (magic, rest) = bytes.split_first_chunk::<8>()?;
    let (crc, body) = rest.split_first_chunk::<4>()?;
    let version = char::from(magic[7]).to_digit(10)?;
    let newer = magic[..7] == MAGIC[..7] && version > VERSION;
    (newer && crc32c(body) == u32::from_le_bytes(*crc)).then_some(version)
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

pub fn read(disk: &dyn Disk, reads: &PatientReads, root: &Path) -> io::Result<CheckpointFiles> {
    let mut found = CheckpointFiles::default();
    for name in FILES {
        let decoded = match reads.repeat(|| disk.read_file(&root.join(name), BYTES_MAX)) {
            Ok(bytes) => {
                found.newer = newer_version(&bytes).map(|version| (name, version)).or(found.newer);
                Manifest::decode(&bytes)
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            // The other one may be readable.
            Err(error) if error.kind() == io::ErrorKind::InvalidData || may_pass(&error) => {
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
}
