//! *Stranded* batches: intact batches that their node cannot use, because of the known limitations of
//! `storage/src/recovery` and `damage`. They do not count as good copies, which matters only if no other replica has
//! them.
//!
//! * Behind a destroyed header, nothing proves where the next batch of that segment begins.
//! * A log may end at an append that is neither in the journal nor in its segment.
//! * A log may end at a damaged header of which the journal has only a reference, unless the batches before and after it
//!   have the same epoch.
//! * After a power loss, a damaged end of the journal looks like a torn write, whatever the segments have kept.
//! * A power loss may bring back a deleted segment. Unless a repair or compaction wrote it, it counts only if recovery
//!   keeps it.
//!
//! A batch counts again once its node has the batch behind which it was stranded, for example after a repair.

use super::scan::{self, StoredBatch};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use strandline_storage::disk::SimDisk;

/// The destroyed batch behind which others are stranded.
#[derive(Clone, Copy, Debug)]
struct BlockingBatch {
    batch: StoredBatch,
    /// For an entry of the journal: the life of the node whose end must be recovered from first.
    life: Option<u64>,
}

/// The stranded batches of one node.
#[derive(Debug, Default)]
pub(super) struct StrandedBatches {
    batches: BTreeMap<StoredBatch, BlockingBatch>,
    /// Batches with more than one wrong bit in their header, each with its file.
    headless: BTreeMap<StoredBatch, PathBuf>,
    life: u64,
    /// Batches that faults have taken from the journal since the last recovery.
    unjournaled: BTreeSet<StoredBatch>,
    /// The machine has lost power since the last recovery.
    pub has_lost_power: bool,
    /// Deleted segments, written by appends, that a power loss has brought back since the last recovery.
    pub undeleted: BTreeSet<PathBuf>,
}

impl StrandedBatches {
    pub fn contains(&self, batch: &StoredBatch, path: &Path) -> bool {
        self.batches.contains_key(batch) || self.undeleted.contains(path)
    }

    pub fn note_life(&mut self, life: u64) {
        if std::mem::replace(&mut self.life, life) != life {
            self.unjournaled.clear();
            self.undeleted.clear();
            self.has_lost_power = false;
        }
    }

    /// Releases the batches whose blocking batch is in a segment of `disk` again.
    pub fn release(&mut self, disk: &SimDisk) {
        if self.batches.is_empty() {
            return;
        }
        let logs: BTreeSet<_> = self.batches.keys().map(|batch| batch.log).collect();
        let found = scan::in_segments(disk, |log| logs.contains(&log));
        let stored: BTreeSet<StoredBatch> = found.into_iter().map(|(batch, ..)| batch).collect();
        self.batches
            .retain(|_, obstacle| obstacle.life == Some(self.life) || !stored.contains(&obstacle.batch));
    }

    /// Strands batches, and returns those that were not stranded yet.
    fn strand(&mut self, batches: Vec<(StoredBatch, BlockingBatch)>) -> Vec<StoredBatch> {
        let mut new = Vec::new();
        for (batch, obstacle) in batches {
            if self.batches.insert(batch, obstacle).is_none() {
                new.push(batch);
            }
        }
        new
    }

    /// Looks at the header of a destroyed batch at position `at`.
    pub fn compare_header(
        &mut self,
        batch: StoredBatch,
        path: &Path,
        at: usize,
        before: &SimDisk,
        now: &SimDisk,
    ) {
        if scan::wrong_header_bits(before, now, path, at).is_none_or(|bits| bits > 1) {
            self.headless.insert(batch, path.to_owned());
        }
    }

    /// Strands the batches that follow a `lost` one without a header in its file, and returns the new ones.
    pub fn behind_lost_headers(&mut self, disk: &SimDisk, lost: &BTreeSet<StoredBatch>) -> Vec<StoredBatch> {
        let is_back = |batch: &StoredBatch, path: &Path| {
            scan::batches(batch.log, &disk.peek(path).unwrap_or_default()).iter().any(|(it, _)| it == batch)
        };
        let headless =
            self.headless.iter().filter(|(batch, path)| lost.contains(batch) && !is_back(batch, path));
        let first_of_file: BTreeMap<_, _> = headless.rev().map(|(batch, path)| (path, batch)).collect();
        let behind = first_of_file.into_iter().flat_map(|(path, first)| {
            let found = scan::batches(first.log, &disk.peek(path).unwrap_or_default());
            found
                .into_iter()
                .map(|(batch, _)| batch)
                .filter(|it| it.base > first.base && it.epoch >= first.epoch)
                .map(|batch| (batch, BlockingBatch { batch: *first, life: None }))
        });
        let behind = behind.collect();
        self.strand(behind)
    }

    /// Strands the batches from the entry on at which the replay of their log ends, and returns the new ones.
    pub fn behind_lost_entries(
        &mut self,
        unjournaled: BTreeSet<StoredBatch>,
        journal: &BTreeSet<StoredBatch>,
        segments: &BTreeSet<StoredBatch>,
    ) -> Vec<StoredBatch> {
        self.unjournaled.extend(unjournaled);
        let is_last =
            |batch: &StoredBatch| journal.range(batch..).next().is_none_or(|it| it.log != batch.log);
        let ends =
            self.unjournaled.iter().filter(|it| !segments.contains(it) || self.has_lost_power && is_last(it));
        let ends: BTreeMap<_, _> = ends.rev().map(|batch| (batch.log, *batch)).collect();
        let behind = journal.union(segments).filter_map(|batch| {
            let end = ends.get(&batch.log).filter(|end| batch.base >= end.base)?;
            Some((*batch, BlockingBatch { batch: *end, life: Some(self.life) }))
        });
        let behind = behind.collect();
        self.strand(behind)
    }
}

/// Whether a batch lacks a neighbour of its own epoch on either side.
pub(super) fn is_at_epoch_boundary(batch: &StoredBatch, all: &BTreeSet<StoredBatch>) -> bool {
    let previous = all.range(..batch).next_back();
    let next = all.range(batch..).nth(1);
    let is_alike = |other: &StoredBatch| (other.log, other.epoch) == (batch.log, batch.epoch);
    !(previous.is_some_and(is_alike) && next.is_some_and(is_alike))
}
