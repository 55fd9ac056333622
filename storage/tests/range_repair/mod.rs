//! Damages logs, and repairs them from one another as a node does.

use crate::common::files;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::io::IoSlice;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use strandline_record::{BatchIter, Offset, SharedBatchIter};
use strandline_storage::disk::{Disk, OpenMode, SimDisk};
use strandline_storage::{PartitionLog, ReadError, RepairError};

pub const ALL: Range<Offset> = Offset(0)..Offset(i64::MAX);

pub fn ranges(log: &PartitionLog) -> Vec<(i64, i64)> {
    log.damaged_ranges().iter().map(|range| (range.start.get(), range.end.get())).collect()
}

/// Reads the batches that are not damaged, by their base offsets.
pub fn readable(log: &Arc<PartitionLog>) -> BTreeMap<i64, Bytes> {
    let mut from = log.log_start();
    let end = log.log_end();
    let mut batches = BTreeMap::new();
    while from < end {
        let next = match log.read(from, 1000, true, end) {
            Ok(read) => {
                let all = SharedBatchIter::new(read.bytes).map(Result::unwrap);
                batches.extend(all.map(|(header, batch)| (header.base_offset().get(), batch)));
                read.next_offset
            }
            Err(ReadError::DamagedRange { to, .. }) => to,
            Err(error) => panic!("reading at {from}: {error}"),
        };
        assert!(next > from, "reading gets on at {from}");
        from = next;
    }
    batches
}

pub fn find_damage(log: &Arc<PartitionLog>) -> Vec<(i64, i64)> {
    readable(log);
    ranges(log)
}

pub fn segments(disk: &SimDisk) -> Vec<(PathBuf, u64)> {
    files(disk, ".log").into_iter().filter(|(path, _)| path.starts_with("/data/logs")).collect()
}

/// Returns file and positions of the batch that holds `offset`. The headers before it must be intact.
pub fn position_of(disk: &SimDisk, offset: i64) -> (PathBuf, Range<u64>) {
    for (path, len) in segments(disk) {
        let bytes = disk.read_file(&path, len).unwrap();
        let mut position = 0;
        for (header, batch) in BatchIter::new(&bytes).flatten() {
            let end = position + batch.len() as u64;
            if (header.base_offset()..header.next_offset()).contains(&Offset(offset)) {
                return (path, position..end);
            }
            position = end;
        }
    }
    panic!("no file has offset {offset}")
}

/// Flips the last bit of the batch that holds `offset`.
pub fn flip(disk: &SimDisk, offset: i64) {
    let (path, bytes) = position_of(disk, offset);
    disk.flip_bit(&path, bytes.end - 1, 0).unwrap();
}

pub fn zero(disk: &SimDisk, path: &Path, bytes: Range<u64>) {
    let file = disk.open(path, OpenMode::ReadWrite).unwrap();
    file.write_all_at(&[IoSlice::new(&vec![0; (bytes.end - bytes.start) as usize])], bytes.start).unwrap();
    file.sync_data().unwrap();
}

pub fn remove_all(disk: &SimDisk, suffix: &str) {
    files(disk, suffix).iter().for_each(|(path, _)| disk.remove_file(path).unwrap());
}

#[derive(Debug, Default)]
pub struct RepairStats {
    pub offsets: u64,
    pub fetches: usize,
}

/// Repairs all known ranges of `log` as far as `source` can, with one batch or two for each fetch.
pub fn repair_from_source(
    log: &Arc<PartitionLog>,
    source: &Arc<PartitionLog>,
    accepts_loss: bool,
) -> Result<RepairStats, RepairError> {
    let mut from = Offset(0);
    let mut stats = RepairStats::default();
    while let Some(mut repair) = log.begin_repair(from, accepts_loss)? {
        while let Some(wanted) = repair.wanted() {
            stats.fetches += 1;
            repair.source_compacted_to(source.compacted_to());
            match source.read_for_repair(wanted.start, 200) {
                Ok(batches) if batches.is_empty() => repair.skip_to(ALL.end),
                Ok(batches) => repair.push(&batches, source.purged_to())?,
                Err(ReadError::DamagedRange { to, .. }) => repair.skip_to(to),
                Err(error) => panic!("the source fails at {wanted:?}: {error}"),
            }
        }
        from = repair.end();
        stats.offsets += repair.finish()?;
    }
    Ok(stats)
}
