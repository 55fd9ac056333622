//! Tracks which batches still have a good copy, by reading the bytes on the disks.
//!
//! The disk is compared before and after each fault that destroys data. A batch is *lost* if the fault took it from
//! that node and no other replica has it. So only faults excuse a loss: a broker that deletes the last good copy itself
//! still violates an invariant. A batch stops being lost when it turns up in a segment again, for example from a node's
//! memory.
//!
//! Only its marker says whether a batch of a transaction was committed, so it is lost with that marker.
//!
//! The journal's copy counts only where recovery will read it: after a crash, for batches that were not synced in their
//! segment. `stranded.rs` lists the cases in which a node cannot use an intact batch.

pub mod scan;
mod stranded;
#[cfg(test)]
mod tests;

use crate::history::Tp;
use crate::observe::ImageView;
use scan::{JournalReferences, LogId, StoredBatch};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use stranded::{StrandedBatches, is_at_epoch_boundary};
use strandline_storage::disk::SimDisk;

/// The offsets of each partition whose last good copy a fault has destroyed.
pub type LostOffsets = BTreeMap<Tp, BTreeSet<i64>>;

#[derive(Debug, Default)]
pub struct Copies {
    disks: BTreeMap<u64, SimDisk>,
    /// The newest metadata that any node has shown.
    agreed: Arc<ImageView>,
    /// For each node, the batches that faults have taken from it at some time.
    destroyed: BTreeMap<u64, BTreeSet<StoredBatch>>,
    /// Batches with a changed base offset or leader epoch, which their checksum does not cover.
    forged: BTreeSet<StoredBatch>,
    lost: BTreeSet<StoredBatch>,
    /// For each marker that was lost at some time, the batches of its transaction.
    ended_by: BTreeMap<StoredBatch, Vec<StoredBatch>>,
    stranded: BTreeMap<u64, StrandedBatches>,
}

impl Copies {
    pub fn add_disk(&mut self, node: u64, disk: SimDisk) {
        self.disks.insert(node, disk);
    }

    pub fn observe(&mut self, image: &Arc<ImageView>) {
        if image.index > self.agreed.index {
            self.agreed = image.clone();
        }
    }

    /// Records a power loss. `before`: the node's files just before it.
    pub fn note_power_loss(&mut self, node: u64, before: &[(PathBuf, u64)]) {
        let stranded = self.stranded.entry(node).or_default();
        stranded.has_lost_power = true;
        let files = self.disks.get(&node).into_iter().flat_map(SimDisk::files).map(|(path, _)| path);
        let undeleted = files.filter(|path| before.iter().all(|(had, _)| had != path));
        stranded.undeleted.extend(undeleted.filter(|path| scan::is_appended(path)));
    }

    /// Records that a node runs, and so has recovered its logs in this life.
    pub fn note_life(&mut self, node: u64, life: u64) {
        self.stranded.entry(node).or_default().note_life(life);
    }

    /// Whether any disk has been damaged.
    pub fn has_damage(&self) -> bool {
        !self.destroyed.is_empty()
    }

    /// Records a fault that has changed a node's disk. `has_crashed`: its next start replays the journal.
    pub fn compare(&mut self, node: u64, before: &SimDisk, has_crashed: bool) {
        let Some(disk) = self.disks.get(&node) else { return };
        for (id, stranded) in &mut self.stranded {
            if let Some(own) = self.disks.get(id) {
                stranded.release(if *id == node { before } else { own });
            }
        }
        let had = scan::in_segments(before, |_| true);
        let has = scan::in_segments(disk, |_| true);
        let places: BTreeMap<_, _> = has.iter().map(|(batch, path, at)| ((path, at.start), batch)).collect();
        let journal = scan::in_journal(disk);
        let mut gone = BTreeSet::new();
        let mut synced = BTreeMap::new();
        let stranded = self.stranded.entry(node).or_default();
        for (batch, path, at) in &had {
            match places.get(&(path, at.start)) {
                Some(now) if *now == batch => continue,
                _ if self.forged.contains(batch) => continue,
                Some(now) if now.checksum == batch.checksum => self.forged.extend([**now]),
                _ => {}
            }
            let synced =
                *synced.entry(path).or_insert_with(|| before.read_durable(path).map_or(0, |all| all.len()));
            if !(has_crashed && at.end > synced && journal.contains(batch)) {
                gone.insert(*batch);
                stranded.compare_header(*batch, path, at.start, before, disk);
            }
        }
        let in_segments: BTreeSet<StoredBatch> = has.iter().map(|(batch, ..)| *batch).collect();
        let mut unjournaled = &scan::in_journal(before) - &journal;
        gone.extend(unjournaled.difference(&in_segments));
        let had_batches: BTreeSet<StoredBatch> = had.iter().map(|(batch, ..)| *batch).collect();
        let had_references = JournalReferences::of(before);
        let references = JournalReferences::of(disk);
        let mut with_entry = journal;
        for (batch, path, at) in had.iter().filter(|(_, path, at)| had_references.cover(path, at.start)) {
            let ends_replay = has_crashed
                && !in_segments.contains(batch)
                && is_at_epoch_boundary(batch, &had_batches)
                && scan::wrong_header_bits(before, disk, path, at.start) != Some(0);
            if references.cover(path, at.start) && !ends_replay {
                with_entry.insert(*batch);
            } else {
                unjournaled.insert(*batch);
            }
        }
        gone.extend(stranded.behind_lost_entries(unjournaled, &with_entry, &in_segments));
        self.destroyed.entry(node).or_default().extend(&gone);
        for other in self.disks.keys().filter(|other| **other != node) {
            let mut logs: BTreeSet<LogId> = gone.iter().map(|batch| batch.log).collect();
            logs.retain(|log| self.replicas(*log).contains(other));
            if !logs.is_empty() {
                let mut held = scan::in_journal(&self.disks[other]);
                held.retain(|batch| logs.contains(&batch.log) && !self.was_destroyed(*other, batch));
                held.extend(logs.iter().flat_map(|log| self.usable(*other, *log)));
                gone.retain(|batch| !held.contains(batch));
            }
        }
        self.lost.extend(gone);
        self.review();
    }

    /// Forgets the lost batches whose offsets a replica has in a segment. Returns whether anything has changed.
    pub fn review(&mut self) -> bool {
        let before = self.lost.clone();
        for (node, stranded) in &mut self.stranded {
            if let Some(disk) = self.disks.get(node) {
                stranded.release(disk);
                self.lost.extend(stranded.behind_lost_headers(disk, &before));
            }
        }
        let new = self.lost.iter().filter(|it| it.is_marker && !self.ended_by.contains_key(it));
        let new: Vec<_> = new.map(|marker| (*marker, self.transaction_of(marker))).collect();
        self.ended_by.extend(new);
        for log in self.lost.iter().map(|batch| batch.log).collect::<BTreeSet<_>>() {
            let is_compacted = self.agreed.topics.values().any(|topic| topic.id == log.0 && topic.compacted);
            let mut stored: Vec<_> = self.replicas(log).iter().flat_map(|id| self.usable(*id, log)).collect();
            // In other topics, an empty batch is the filler of an accepted loss.
            stored.retain(|batch| (is_compacted || !batch.is_empty) && !batch.is_substitute);
            self.lost.retain(|lost| {
                let replaces =
                    |it: &StoredBatch| it.epoch >= lost.epoch && (it.base..it.end).contains(&lost.base);
                lost.log != log || !stored.iter().any(replaces)
            });
        }
        self.lost != before
    }

    pub fn lost(&self) -> LostOffsets {
        let mut offsets = LostOffsets::new();
        let unmarked = self.lost.iter().filter_map(|marker| self.ended_by.get(marker)).flatten();
        for batch in self.lost.iter().chain(unmarked) {
            if let Some(tp) = self.name(batch.log) {
                offsets.entry(tp).or_default().extend(batch.base..batch.end);
            }
        }
        offsets
    }

    /// The parts of `offsets` that none of these nodes has in an intact batch of a segment.
    pub fn missing(&self, nodes: &[u64], tp: &Tp, offsets: Range<i64>) -> Vec<Range<i64>> {
        let Some(topic) = self.agreed.topics.get(&tp.topic) else { return Vec::new() };
        let stored: BTreeSet<_> =
            nodes.iter().flat_map(|id| self.stored(*id, (topic.id, tp.partition))).collect();
        let mut missing = Vec::new();
        let mut next = offsets.start;
        for batch in stored {
            missing.push(next..batch.base.min(offsets.end));
            next = next.max(batch.end);
        }
        missing.push(next..offsets.end);
        missing.retain(|range| !range.is_empty());
        missing
    }

    /// Whether all other replicas of the log would have each batch that `node` loses if its disk becomes `after`.
    pub fn are_others_whole(&self, node: u64, log: LogId, after: &SimDisk) -> bool {
        let Some(tp) = self.name(log) else { return true };
        let mut gone = self.stored(node, log);
        for (batch, ..) in scan::in_segments(after, |it| it == log) {
            gone.remove(&batch);
        }
        let Some((first, last)) = gone.first().zip(gone.last()) else { return true };
        let mut others = self.replicas(log).into_iter().filter(|other| *other != node);
        others.all(|other| self.missing(&[other], &tp, first.base..last.end).is_empty())
    }

    /// Whether faults have taken any batch of this partition from the node.
    pub fn has_lost_batches(&self, node: u64, tp: &Tp) -> bool {
        let mut destroyed = self.destroyed.get(&node).into_iter().flatten();
        self.agreed
            .topics
            .get(&tp.topic)
            .is_none_or(|topic| destroyed.any(|it| it.log == (topic.id, tp.partition)))
    }

    pub fn replicas(&self, log: LogId) -> Vec<u64> {
        let agreed = self.name(log).and_then(|tp| self.agreed.partitions.get(&tp));
        agreed.map(|agreed| agreed.replicas.clone()).unwrap_or_default()
    }

    pub fn name(&self, (id, partition): LogId) -> Option<Tp> {
        let (topic, _) = self.agreed.topics.iter().find(|(_, topic)| topic.id == id)?;
        Some(Tp { topic: topic.clone(), partition })
    }

    /// The batches of the marker's producer since its previous marker.
    fn transaction_of(&self, marker: &StoredBatch) -> Vec<StoredBatch> {
        let stored = self.replicas(marker.log).into_iter().flat_map(|id| self.stored(id, marker.log));
        let mut own: BTreeSet<_> = stored.chain(self.lost.iter().copied()).collect();
        own.retain(|it| (it.log, it.transaction_of) == (marker.log, marker.transaction_of));
        own.into_iter().rev().filter(|it| it.base < marker.base).take_while(|it| !it.is_marker).collect()
    }

    fn was_destroyed(&self, node: u64, batch: &StoredBatch) -> bool {
        self.destroyed.get(&node).is_some_and(|destroyed| destroyed.contains(batch))
    }

    fn usable(&self, node: u64, log: LogId) -> BTreeSet<StoredBatch> {
        let stranded = self.stranded.get(&node);
        self.stored_if(node, log, |batch, path| stranded.is_none_or(|it| !it.contains(batch, path)))
    }

    fn stored(&self, node: u64, log: LogId) -> BTreeSet<StoredBatch> {
        self.stored_if(node, log, |_, _| true)
    }

    fn stored_if(
        &self,
        node: u64,
        log: LogId,
        counts: impl Fn(&StoredBatch, &Path) -> bool,
    ) -> BTreeSet<StoredBatch> {
        let found =
            self.disks.get(&node).into_iter().flat_map(|disk| scan::in_segments(disk, |it| it == log));
        found
            .filter(|(batch, path, _)| !self.forged.contains(batch) && counts(batch, path))
            .map(|(batch, ..)| batch)
            .collect()
    }
}
