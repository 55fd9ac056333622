//! The consumer's list of open results: the records that wait for their acknowledgement, and the offsets that were
//! skipped and not reported yet. It lasts as long as the consumer, because workers keep their records through seeks and
//! rebalances.
//!
//! A record enters when it is handed out, and leaves when it is acknowledged. An acknowledgement counts for the record,
//! whichever delivery it belongs to. Otherwise a record leaves only once no commit of this consumer can lose it:
//!
//! - The partition returns, and the group has committed past the record in the meantime.
//! - The partition returns, and the listener chooses a start after the record, in place of the group's offset.
//! - The log no longer has the record, because of retention, compaction, a truncation or the deletion of its topic.
//!
//! Without `acknowledge_records`, the next call for records acknowledges all earlier ones, so the two offsets of a
//! [`Progress`](super::progress::Progress) take the place of single entries.

use super::losses::LostProgress;
use crate::types::{ConsumerRecord, TopicId, TopicPartition};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

/// Maximum number of unacknowledged records of one partition. Beyond it the stream reports an error, as the
/// application seems to forget to acknowledge them.
pub(crate) const UNACKNOWLEDGED_MAX: usize = 100_000;
/// Maximum number of skipped ranges of one partition. Further skips extend the last range.
const SKIPS_MAX: usize = 16;

/// The open results of all partitions. A partition has an entry while it is assigned or has open results.
#[derive(Debug, Default)]
pub(super) struct OpenRecords {
    /// Nested, so that a lookup needs no [`TopicPartition`].
    topics: BTreeMap<Arc<str>, BTreeMap<i32, Arc<Mutex<PartitionRecords>>>>,
}

impl OpenRecords {
    /// Returns the entry of a partition, which is created if there is none.
    pub(super) fn entry(&mut self, tp: &TopicPartition) -> Arc<Mutex<PartitionRecords>> {
        self.topics.entry(tp.topic.clone()).or_default().entry(tp.partition).or_default().clone()
    }

    /// Changes the entry of a partition if there is one, and removes it once it is unused.
    #[inline]
    pub(super) fn update(&mut self, topic: &str, partition: i32, change: impl FnOnce(&mut PartitionRecords)) {
        let Some(partitions) = self.topics.get_mut(topic) else { return };
        let Some(records) = partitions.get(&partition) else { return };
        let mut records = records.lock();
        change(&mut records);
        if records.is_unused() {
            drop(records);
            partitions.remove(&partition);
            if partitions.is_empty() {
                self.topics.remove(topic);
            }
        }
    }

    /// Takes the skipped offsets of all partitions.
    pub(super) fn take_skipped(&mut self) -> Vec<LostProgress> {
        let mut skipped = Vec::new();
        for partitions in self.topics.values_mut() {
            partitions.retain(|_, records| {
                let mut records = records.lock();
                skipped.append(&mut records.skipped);
                !records.is_unused()
            });
        }
        self.topics.retain(|_, partitions| !partitions.is_empty());
        skipped
    }
}

/// Tells a record from one that had its offset before a truncation, or in a deleted topic of the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RecordId {
    pub(super) offset: i64,
    pub(super) leader_epoch: i32,
    pub(super) timestamp_ms: i64,
}

impl RecordId {
    pub(super) fn of(record: &ConsumerRecord) -> Self {
        RecordId {
            offset: record.offset,
            leader_epoch: record.leader_epoch,
            timestamp_ms: record.timestamp_ms,
        }
    }
}

/// An open record that was handed out before the position last moved.
#[derive(Debug)]
struct EarlierRecord {
    id: RecordId,
    /// Whether the application has asked for it again, with a seek to its offset.
    is_given_back: bool,
}

/// The open results of one partition.
#[derive(Debug, Default)]
pub(super) struct PartitionRecords {
    /// The open records that were handed out since the last move, in the order of their offsets.
    recent: VecDeque<RecordId>,
    /// All other open records, by offset.
    earlier: BTreeMap<i64, EarlierRecord>,
    /// Records that were open when their offsets went to other records. Their acknowledgements are ignored.
    replaced: BTreeSet<RecordId>,
    skipped: Vec<LostProgress>,
    /// The topic that the records were read from.
    topic: Option<TopicId>,
    /// Number of times that the position was moved or given up. A reader from before a move hands out nothing more.
    moves: u64,
    /// Value of `moves` when the partition was assigned; `None` while it is not assigned.
    assigned_at: Option<u64>,
    /// The group's last known commit or, without one, the first position; `None` while that is looked up.
    pub(super) stored: Option<i64>,
    /// The offset that `commit_async` has last accepted.
    pub(super) requested: Option<i64>,
}

impl PartitionRecords {
    /// Adds a record that the reader has found at or after `position`. Returns `false` if it is one too many.
    #[inline]
    pub(super) fn hand_out(&mut self, position: i64, id: RecordId) -> bool {
        self.recent.push_back(id);
        if self.earlier.is_empty() && self.replaced.is_empty() {
            return self.recent.len() <= UNACKNOWLEDGED_MAX;
        }
        let was_open = self.supersede(position, id);
        was_open || self.recent.len() + self.earlier.len() <= UNACKNOWLEDGED_MAX
    }

    /// Removes the earlier entries from `position` up to this record. Returns whether one had its offset.
    fn supersede(&mut self, position: i64, id: RecordId) -> bool {
        self.forget_earlier(position..id.offset);
        let earlier = self.earlier.remove(&id.offset);
        if let Some(earlier) = earlier.as_ref().filter(|earlier| earlier.id != id) {
            self.note_replaced(earlier.id);
        }
        self.replaced.remove(&id);
        earlier.is_some()
    }

    #[inline]
    pub(super) fn acknowledge(&mut self, id: RecordId) {
        if self.replaced.is_empty() || !self.replaced.remove(&id) {
            self.acknowledge_offset(id.offset);
        }
    }

    #[inline]
    pub(super) fn acknowledge_offset(&mut self, offset: i64) {
        if self.recent.front().is_some_and(|first| first.offset == offset) {
            self.recent.pop_front();
        } else if let Ok(index) = self.recent.binary_search_by_key(&offset, |id| id.offset) {
            self.recent.remove(index);
        } else {
            self.earlier.remove(&offset);
        }
    }

    /// Removes the records before an offset that the application or the group has committed.
    pub(super) fn acknowledge_before(&mut self, offset: i64) {
        let count = self.recent.partition_point(|id| id.offset < offset);
        self.recent.drain(..count);
        self.forget_earlier(0..offset);
    }

    /// Removes records that are not handed out again, because the log no longer has these offsets.
    pub(super) fn forget_earlier(&mut self, offsets: Range<i64>) {
        while let Some(offset) = self.first_earlier_from(offsets.start).filter(|offset| *offset < offsets.end)
        {
            self.earlier.remove(&offset);
        }
    }

    /// Removes the records from `offset` on, whose offsets go to other records.
    pub(super) fn truncate(&mut self, offset: i64) {
        let kept = self.recent.partition_point(|id| id.offset < offset);
        let recent = self.recent.split_off(kept);
        let earlier = self.earlier.split_off(&offset);
        for id in recent.into_iter().chain(earlier.into_values().map(|earlier| earlier.id)) {
            self.note_replaced(id);
        }
    }

    fn note_replaced(&mut self, id: RecordId) {
        if self.replaced.len() >= UNACKNOWLEDGED_MAX {
            self.replaced.pop_first();
        }
        self.replaced.insert(id);
    }

    /// Notes the topic that has the partition's name. The records of any other topic are gone.
    pub(super) fn read_from(&mut self, topic: TopicId) {
        if self.topic.replace(topic).is_some_and(|read| read != topic) {
            self.truncate(0);
        }
    }

    /// Notes that the position moves.
    pub(super) fn note_move(&mut self) {
        self.moves += 1;
        self.age_recent();
    }

    fn age_recent(&mut self) {
        for id in std::mem::take(&mut self.recent) {
            self.earlier.insert(id.offset, EarlierRecord { id, is_given_back: false });
        }
    }

    /// Notes that the application seeks to `offset`, so that no worker will acknowledge the record there.
    pub(super) fn give_back(&mut self, offset: i64) {
        self.age_recent();
        if let Some(earlier) = self.earlier.get_mut(&offset) {
            earlier.is_given_back = true;
        }
    }

    /// Notes that the partition is assigned, and that nothing is known about the group's offset.
    pub(super) fn assign(&mut self) {
        self.note_move();
        self.assigned_at = Some(self.moves);
        self.stored = None;
        self.requested = None;
    }

    pub(super) fn unassign(&mut self) {
        self.note_move();
        self.assigned_at = None;
    }

    pub(super) fn moves(&self) -> u64 {
        self.moves
    }

    /// Whether the partition has been assigned ever since [`moves`](Self::moves) had this value.
    pub(super) fn is_assigned_since(&self, moves: u64) -> bool {
        self.assigned_at.is_some_and(|assigned_at| assigned_at <= moves)
    }

    /// Adds offsets that the reset policy has skipped.
    pub(super) fn skip(&mut self, skip: LostProgress) {
        let is_full = self.skipped.len() >= SKIPS_MAX;
        match self.skipped.last_mut() {
            Some(last) if is_full || last.offsets.end == skip.offsets.start => {
                last.offsets.start = last.offsets.start.min(skip.offsets.start);
                last.offsets.end = last.offsets.end.max(skip.offsets.end);
            }
            _ => self.skipped.push(skip),
        }
    }

    /// Returns the offset of the first open record, which no commit may pass.
    pub(super) fn first(&self) -> Option<i64> {
        let recent = self.recent.front().map(|id| id.offset);
        recent.into_iter().chain(self.first_earlier_from(0)).min()
    }

    /// Returns the first open record from `offset` on that was not handed out since the last move.
    pub(super) fn first_earlier_from(&self, offset: i64) -> Option<i64> {
        self.earlier.range(offset..).next().map(|(offset, _)| *offset)
    }

    /// Returns the first open record that the position was moved past, so that it is not handed out again.
    pub(super) fn left_behind(&self, position: i64) -> Option<i64> {
        self.first_earlier_from(0).filter(|offset| *offset < position)
    }

    /// Like [`left_behind`](Self::left_behind), for a record that was given back.
    pub(super) fn abandoned(&self, position: i64) -> Option<i64> {
        let mut behind = self.earlier.range(..position);
        behind.find(|(_, earlier)| earlier.is_given_back).map(|(offset, _)| *offset)
    }

    fn is_unused(&self) -> bool {
        self.assigned_at.is_none()
            && self.first().is_none()
            && self.replaced.is_empty()
            && self.skipped.is_empty()
    }
}

#[cfg(test)]
mod tests;
