//! Progress in a partition, and the values that [`super::positions`] exchanges with the fetcher and the
//! application's side.

use super::open_records::{PartitionRecords, RecordId};
use crate::isolation::AbortedTransactions;
use crate::types::{ConsumerRecord, OffsetAndMetadata, OffsetSpec, TopicId, TopicPartition};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, AtomicI64, Ordering};

/// Start in a partition without a valid position, because no offset was committed or the offset is no longer
/// in the log. [`take_lost_progress`](super::ConsumerHandle::take_lost_progress) returns the offsets that `Earliest` or
/// `Latest` skips after records were deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum AutoOffsetReset {
    /// Start at the first record in the log.
    Earliest,
    /// Start at the end: read only records that are written from now on. Partitions that are added after the
    /// group began are read from their start. If the group was stopped at that time, reading begins at the first
    /// record whose timestamp is not more than a minute before the group's oldest commit in the topic.
    #[default]
    Latest,
    /// Report an error and wait for a seek.
    Error,
}

impl AutoOffsetReset {
    pub(super) fn spec(self) -> Option<OffsetSpec> {
        match self {
            AutoOffsetReset::Earliest => Some(OffsetSpec::Earliest),
            AutoOffsetReset::Latest => Some(OffsetSpec::Latest),
            AutoOffsetReset::Error => None,
        }
    }
}

/// The offsets that change with each record, kept outside of the lock. The application's side writes them
/// while it hands out records; otherwise they are written under the lock.
#[derive(Debug)]
pub(crate) struct Progress {
    /// The first position; -1 while it is looked up.
    start: i64,
    position: AtomicI64,
    /// Leader epoch of the record before `position`; -1 if unknown.
    position_epoch: AtomicI32,
    /// Only grows, because the application's calls and the background tasks may raise it at the same time. Unused if
    /// records are acknowledged one by one.
    consumed: AtomicI64,
    /// Leader epoch for commits of `consumed`. Epochs grow with offsets, so it is never older than that of
    /// the record before `consumed`. A newer epoch does no harm. With an older one the leader would report a
    /// truncation that did not happen (KIP-320).
    consumed_epoch: AtomicI32,
    /// The offset that the group has committed as far as this consumer knows; -1 if unknown.
    committed: AtomicI64,
    /// Value of [`PartitionRecords::moves`] while this is the partition's current progress.
    moves: u64,
    /// Whether records count as processed when they are acknowledged one by one.
    acknowledged_singly: bool,
    records: Arc<Mutex<PartitionRecords>>,
}

/// The outcome of [`Progress::hand_out_record`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HandOutResult {
    Done,
    /// The record is handed out, and exceeds [`UNACKNOWLEDGED_MAX`](super::open_records::UNACKNOWLEDGED_MAX).
    TooMany,
    /// Another task has just moved the position. The record must not be handed out.
    Overtaken,
}

/// The records of a partition that the group would read again if the consumer gave it up now.
#[derive(Clone, Debug)]
pub(crate) struct UncommittedRecords {
    /// From the group's offset to the position.
    pub(crate) offsets: Range<i64>,
    /// The offset for an automatic commit.
    pub(crate) processed: i64,
    /// The offset that `commit_async` has last accepted; -1 for none.
    pub(crate) requested: i64,
    /// See [`PartitionRecords::left_behind`].
    pub(crate) left_behind: Option<i64>,
    /// See [`PartitionRecords::abandoned`].
    pub(crate) abandoned: Option<i64>,
}

impl Progress {
    /// Returns the first progress of an assignment, which has no position yet.
    pub(super) fn assigned(records: Arc<Mutex<PartitionRecords>>, acknowledged_singly: bool) -> Arc<Self> {
        records.lock().assign();
        Progress::starting_at(records, acknowledged_singly, -1, -1)
    }

    /// Returns a progress that starts at `offset`, or at an earlier open record.
    fn starting_at(
        records: Arc<Mutex<PartitionRecords>>,
        acknowledged_singly: bool,
        offset: i64,
        epoch: i32,
    ) -> Arc<Self> {
        let mut locked = records.lock();
        locked.note_move();
        let moves = locked.moves();
        let start = locked.first().map_or(offset, |first| first.min(offset));
        drop(locked);
        Arc::new(Progress {
            start,
            position: AtomicI64::new(offset),
            position_epoch: AtomicI32::new(epoch),
            consumed: AtomicI64::new(offset),
            consumed_epoch: AtomicI32::new(epoch),
            committed: AtomicI64::new(-1),
            moves,
            acknowledged_singly,
            records,
        })
    }

    /// Returns the progress for reading on at `offset`.
    pub(super) fn moved_to(&self, offset: i64, epoch: i32) -> Arc<Self> {
        let mut records = self.records();
        if offset >= 0 {
            records.stored.get_or_insert(offset);
        }
        records.requested = records.requested.min(Some(offset));
        drop(records);
        Progress::starting_at(self.records.clone(), self.acknowledged_singly, offset, epoch)
    }

    /// Returns a copy in which only the processed or committed records count as handed out.
    pub(super) fn at_consumed(&self) -> Arc<Self> {
        let (position, epoch) = self.handed_out();
        let committed = self.committed().min(position);
        let (offset, epoch) =
            if committed > self.consumed().0 { (committed, epoch) } else { self.consumed() };
        let copy = Progress::starting_at(self.records.clone(), self.acknowledged_singly, self.start, epoch);
        copy.hand_out(offset, epoch);
        copy.consume();
        copy.committed_to(self.committed());
        copy
    }

    /// Locks the partition's open records.
    pub(super) fn records(&self) -> MutexGuard<'_, PartitionRecords> {
        self.records.lock()
    }

    /// Like [`records`](Self::records), if the partition has been assigned ever since this progress began.
    pub(super) fn records_if_assigned(&self) -> Option<MutexGuard<'_, PartitionRecords>> {
        Some(self.records()).filter(|records| records.is_assigned_since(self.moves))
    }

    pub(crate) fn position(&self) -> i64 {
        self.position.load(Ordering::Acquire)
    }

    pub(super) fn start(&self) -> i64 {
        self.start
    }

    /// Whether offsets were handed out that the group has not committed.
    pub(super) fn is_ahead(&self) -> bool {
        self.position() > self.start.max(self.committed())
    }

    /// Returns `position` and the leader epoch of the record before it.
    pub(super) fn handed_out(&self) -> (i64, i32) {
        (self.position(), self.position_epoch.load(Ordering::Relaxed))
    }

    /// Returns the offset before which all records are processed, and a leader epoch for its commit.
    pub(super) fn consumed(&self) -> (i64, i32) {
        if self.acknowledged_singly {
            // The lock keeps a record from being handed out between the two reads.
            let records = self.records();
            let (position, epoch) = self.handed_out();
            return (records.first().map_or(position, |first| first.min(position)), epoch);
        }
        (self.consumed.load(Ordering::Acquire), self.consumed_epoch.load(Ordering::Relaxed))
    }

    pub(crate) fn hand_out(&self, next: i64, epoch: i32) {
        self.position_epoch.store(epoch, Ordering::Relaxed);
        self.position.store(next, Ordering::Release);
    }

    #[inline]
    pub(crate) fn hand_out_record(&self, record: &ConsumerRecord) -> HandOutResult {
        if self.acknowledged_singly {
            return self.open_record(RecordId::of(record));
        }
        self.hand_out(record.offset + 1, record.leader_epoch);
        HandOutResult::Done
    }

    fn open_record(&self, id: RecordId) -> HandOutResult {
        let mut records = self.records();
        if records.moves() != self.moves {
            return HandOutResult::Overtaken;
        }
        let has_room = records.hand_out(self.position(), id);
        self.hand_out(id.offset + 1, id.leader_epoch);
        if has_room { HandOutResult::Done } else { HandOutResult::TooMany }
    }

    /// Moves the position over offsets that have no record to hand out.
    pub(crate) fn pass_to(&self, next: i64, epoch: i32) {
        let mut records = self.records();
        if records.moves() == self.moves {
            records.forget_earlier(self.position()..next);
        }
        self.hand_out(next, epoch);
    }

    /// Marks the records before `next` as processed, as far as they were handed out.
    pub(super) fn consume_to(&self, next: i64, epoch: i32) {
        let next = next.min(self.position());
        // This runs for each record, and the epoch rarely changes.
        if self.consumed_epoch.load(Ordering::Relaxed) < epoch {
            self.consumed_epoch.fetch_max(epoch, Ordering::Relaxed);
        }
        self.consumed.fetch_max(next, Ordering::Release);
    }

    /// Marks everything that was handed out as processed, unless records are acknowledged one by one.
    pub(crate) fn consume(&self) {
        if !self.acknowledged_singly {
            let (next, epoch) = self.handed_out();
            self.consume_to(next, epoch);
        }
    }

    /// Notes that `offset` is now the group's offset.
    pub(super) fn stored_at(&self, offset: i64) {
        self.committed_to(offset);
        if let Some(mut records) = self.records_if_assigned() {
            records.stored = Some(offset);
        }
    }

    pub(super) fn uncommitted(&self) -> UncommittedRecords {
        let processed = self.consumed().0;
        let records = self.records();
        let position = self.position();
        let stored = records.stored.unwrap_or(0);
        UncommittedRecords {
            offsets: stored..position.max(stored),
            processed,
            requested: records.requested.unwrap_or(-1),
            left_behind: records.left_behind(position),
            abandoned: records.abandoned(position),
        }
    }

    /// Notes that the group has committed `offset`. Automatic commits only go past it.
    pub(super) fn committed_to(&self, offset: i64) {
        self.committed.fetch_max(offset, Ordering::Relaxed);
    }

    pub(super) fn committed(&self) -> i64 {
        self.committed.load(Ordering::Relaxed)
    }
}

/// An offset to commit.
#[derive(Clone, Debug)]
pub(crate) struct Commit {
    pub(crate) position: OffsetAndMetadata,
    /// Id of the topic that was read. `None` for a partition that is not assigned: the topic that has the
    /// name.
    pub(crate) topic: Option<TopicId>,
    /// Place for the outcome; `None` for a partition that is not assigned.
    pub(super) progress: Option<Arc<Progress>>,
}

pub(crate) type Commits = BTreeMap<TopicPartition, Commit>;

impl Commit {
    /// Notes that the group has the offset.
    pub(super) fn acknowledged(&self) {
        if let Some(progress) = &self.progress {
            progress.stored_at(self.position.offset);
        }
    }

    /// Notes that the application counts on this commit, without waiting for it.
    pub(super) fn requested(&self) {
        if let Some(mut records) = self.records() {
            records.requested = Some(self.position.offset);
        }
    }

    /// Notes that the application has chosen this offset, also if it has requested a later one before.
    pub(super) fn chosen(&self) {
        if let Some(mut records) = self.records() {
            records.requested = records.requested.min(Some(self.position.offset));
        }
    }

    /// Whether the partition has been assigned ever since this commit was made.
    pub(super) fn is_owned(&self) -> bool {
        self.records().is_some()
    }

    fn records(&self) -> Option<MutexGuard<'_, PartitionRecords>> {
        self.progress.as_ref()?.records_if_assigned()
    }

    /// Notes that the group may have the offset: an automatic commit may repeat it, but not go back.
    pub(super) fn in_doubt(&self) {
        if let Some(progress) = &self.progress {
            progress.committed_to(self.position.offset - 1);
        }
    }
}

/// Fetched bytes that wait to be handed out: one or more whole batches.
#[derive(Clone, Debug)]
pub(crate) struct Chunk {
    pub(crate) bytes: Bytes,
    /// Offset after its last record.
    pub(crate) end: i64,
    /// Leader epoch of its last batch.
    pub(crate) epoch: i32,
    pub(crate) aborted: AbortedTransactions,
}

/// A fetch that is due.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PlannedFetch {
    pub(crate) partition: TopicPartition,
    /// Id of the topic that the position belongs to, if known.
    pub(crate) topic: Option<TopicId>,
    pub(crate) incarnation: u64,
    pub(crate) offset: i64,
    pub(crate) last_fetched_epoch: i32,
    pub(crate) hot: bool,
}

/// The response to a fetch for one partition, without an error.
#[derive(Clone, Debug, Default)]
pub(crate) struct FetchedPartition {
    pub(crate) batches: Bytes,
    pub(crate) aborted: AbortedTransactions,
    /// The stable end, for a consumer of committed records.
    pub(crate) high_watermark: i64,
    pub(crate) log_start: i64,
    /// Epoch and end offset at which the leader's log diverges from what the consumer read (KIP-320).
    pub(crate) diverging: Option<(i32, i64)>,
}

/// The consumer's progress in a partition. The number of records behind is `high_watermark - position`, if
/// none were removed and there are no transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lag {
    /// Next offset to be handed out.
    pub position: i64,
    /// Offset up to which the partition could be read at the last fetch: the stable end or the high watermark, by
    /// the consumer's [isolation](super::ConsumerBuilder::isolation).
    pub high_watermark: i64,
    /// First offset in the log at the last fetch.
    pub log_start_offset: i64,
}

#[cfg(test)]
mod tests;
