//! Progress in a partition, and the values that [`super::positions`] exchanges with the fetcher and the
//! application's side.

use crate::isolation::AbortedTransactions;
use crate::types::{ConsumerRecord, OffsetAndMetadata, OffsetSpec, TopicId, TopicPartition};
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicI32, AtomicI64, Ordering};
use std::sync::{Arc, Weak};

/// Start in a partition without a valid position, because no offset was committed or the offset is no longer
/// in the log.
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
    /// Only grows, because the application's calls and the background tasks may raise it at the same time.
    consumed: AtomicI64,
    /// Leader epoch for commits of `consumed`. Epochs grow with offsets, so it is never older than that of
    /// the record before `consumed`. A newer epoch does no harm. With an older one the leader would report a
    /// truncation that did not happen (KIP-320).
    consumed_epoch: AtomicI32,
    /// The offset that the group has committed as far as this consumer knows; -1 if unknown.
    committed: AtomicI64,
    /// Value of [`UnacknowledgedRecords::moves`] while this is the partition's current progress.
    moves: u64,
    assignment: Arc<AssignmentState>,
}

/// The part of a partition's progress that lasts as long as its assignment. A seek replaces the [`Progress`], and
/// keeps this.
#[derive(Debug)]
struct AssignmentState {
    /// The group's last known commit or, without one, the first position; -1 while that is looked up.
    stored: AtomicI64,
    /// The offset that `commit_async` has last accepted; -1 for none.
    requested: AtomicI64,
    /// `None` unless records are acknowledged one by one.
    unacknowledged: Option<Mutex<UnacknowledgedRecords>>,
}

/// The records that were handed out and not acknowledged. `consumed` never passes one of them.
#[derive(Debug, Default)]
struct UnacknowledgedRecords {
    /// Number of times that the position was moved.
    moves: u64,
    /// Offset after the last record that was unacknowledged at the last move. No later record can be left behind.
    end_at_move: i64,
    offsets: BTreeMap<i64, PendingRecord>,
}

/// A record that waits for its acknowledgement.
#[derive(Debug, Default)]
struct PendingRecord {
    /// Value of [`UnacknowledgedRecords::moves`] when the record was last handed out.
    moves: u64,
    /// The record's own copy of its topic's name, which lives as long as the application has the record or a clone.
    /// Nothing else tells a record that a seek was meant to skip from one that another worker is processing. `None`
    /// after a seek to the record, with which the application gives it back.
    topic: Option<Weak<str>>,
}

impl PendingRecord {
    fn is_in_progress(&self) -> bool {
        self.topic.as_ref().is_some_and(|topic| topic.strong_count() > 0)
    }
}

impl UnacknowledgedRecords {
    fn first(&self) -> Option<i64> {
        self.offsets.first_key_value().map(|(offset, _)| *offset)
    }
}

/// Maximum number of unacknowledged records of one partition. Beyond it the stream reports an error, as the
/// application seems to forget to acknowledge them.
pub(crate) const UNACKNOWLEDGED_MAX: usize = 100_000;

/// The outcome of [`Progress::hand_out_record`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HandOutResult {
    Done,
    /// The record is handed out, and exceeds [`UNACKNOWLEDGED_MAX`].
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
    /// See [`Progress::left_behind`].
    pub(crate) left_behind: Option<i64>,
    /// The first such record that is not in progress.
    pub(crate) abandoned: Option<i64>,
}

impl Progress {
    /// Returns the first progress of an assignment.
    pub(super) fn new(offset: i64, epoch: i32, acknowledged_singly: bool) -> Arc<Self> {
        let assignment = AssignmentState {
            stored: AtomicI64::new(offset),
            requested: AtomicI64::new(-1),
            unacknowledged: acknowledged_singly.then(Mutex::default),
        };
        Progress::within(Arc::new(assignment), 0, offset, epoch)
    }

    fn within(assignment: Arc<AssignmentState>, moves: u64, offset: i64, epoch: i32) -> Arc<Self> {
        Arc::new(Progress {
            start: offset,
            position: AtomicI64::new(offset),
            position_epoch: AtomicI32::new(epoch),
            consumed: AtomicI64::new(offset),
            consumed_epoch: AtomicI32::new(epoch),
            committed: AtomicI64::new(-1),
            moves,
            assignment,
        })
    }

    /// Returns the progress that replaces this one. It starts at `offset`, or at an earlier unacknowledged record.
    fn successor(&self, offset: i64, epoch: i32) -> Arc<Self> {
        let assignment = self.assignment.clone();
        let Some(unacknowledged) = &self.assignment.unacknowledged else {
            return Progress::within(assignment, 0, offset, epoch);
        };
        let mut unacknowledged = unacknowledged.lock();
        unacknowledged.moves += 1;
        unacknowledged.end_at_move = unacknowledged.offsets.last_key_value().map_or(0, |(last, _)| last + 1);
        let start = unacknowledged.first().map_or(offset, |first| first.min(offset));
        Progress::within(assignment, unacknowledged.moves, start, epoch)
    }

    /// Returns the progress for reading on at `offset`.
    pub(super) fn moved_to(&self, offset: i64, epoch: i32) -> Arc<Self> {
        if self.assignment.stored.load(Ordering::Relaxed) < 0 {
            self.assignment.stored.store(offset, Ordering::Relaxed);
        }
        self.assignment.requested.fetch_min(offset, Ordering::Relaxed);
        if let Some(unacknowledged) = &self.assignment.unacknowledged
            && let Some(pending) = unacknowledged.lock().offsets.get_mut(&offset)
        {
            pending.topic = None;
        }
        let moved = self.successor(offset, epoch);
        moved.hand_out(offset, epoch);
        moved
    }

    /// Returns a copy in which only the processed or committed records count as handed out.
    pub(super) fn at_consumed(&self) -> Arc<Self> {
        let (position, epoch) = self.handed_out();
        let committed = self.committed().min(position);
        let (offset, epoch) =
            if committed > self.consumed().0 { (committed, epoch) } else { self.consumed() };
        let copy = self.successor(self.start, epoch);
        copy.hand_out(offset, epoch);
        copy.consume();
        copy.committed_to(self.committed());
        copy
    }

    /// Whether both belong to the same assignment of a partition.
    pub(super) fn shares_tenure(&self, other: &Progress) -> bool {
        Arc::ptr_eq(&self.assignment, &other.assignment)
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

    /// Returns `consumed` and the leader epoch of the record before it.
    pub(super) fn consumed(&self) -> (i64, i32) {
        (self.consumed.load(Ordering::Acquire), self.consumed_epoch.load(Ordering::Relaxed))
    }

    pub(crate) fn hand_out(&self, next: i64, epoch: i32) {
        self.position_epoch.store(epoch, Ordering::Relaxed);
        self.position.store(next, Ordering::Release);
    }

    pub(crate) fn hand_out_record(&self, record: &mut ConsumerRecord) -> HandOutResult {
        let offset = record.offset;
        let epoch = record.leader_epoch;
        let Some(unacknowledged) = &self.assignment.unacknowledged else {
            self.hand_out(offset + 1, epoch);
            return HandOutResult::Done;
        };
        let mut unacknowledged = unacknowledged.lock();
        if unacknowledged.moves != self.moves {
            return HandOutResult::Overtaken;
        }
        let pending = unacknowledged.offsets.entry(offset).or_default();
        // A worker may still have an earlier delivery of the record.
        let earlier = pending.topic.as_ref().and_then(Weak::upgrade);
        record.topic = earlier.unwrap_or_else(|| Arc::from(&*record.topic));
        *pending = PendingRecord { moves: self.moves, topic: Some(Arc::downgrade(&record.topic)) };
        self.hand_out(offset + 1, epoch);
        if unacknowledged.offsets.len() > UNACKNOWLEDGED_MAX {
            HandOutResult::TooMany
        } else {
            HandOutResult::Done
        }
    }

    pub(super) fn acknowledge(&self, offset: i64) {
        if let Some(unacknowledged) = &self.assignment.unacknowledged {
            unacknowledged.lock().offsets.remove(&offset);
            self.consume();
        }
    }

    /// Stops waiting for the acknowledgements of these records.
    pub(super) fn forget_unacknowledged(&self, offsets: Range<i64>) {
        let Some(unacknowledged) = &self.assignment.unacknowledged else { return };
        let mut unacknowledged = unacknowledged.lock();
        while let Some((&offset, _)) = unacknowledged.offsets.range(offsets.clone()).next() {
            unacknowledged.offsets.remove(&offset);
        }
    }

    /// Returns the first unacknowledged record that the position was moved past, so that it is not handed out again.
    /// Only records that match `of` count.
    fn left_behind(&self, of: fn(&PendingRecord) -> bool) -> Option<i64> {
        let unacknowledged = self.assignment.unacknowledged.as_ref()?.lock();
        let mut before = unacknowledged.offsets.range(..self.position().min(unacknowledged.end_at_move));
        before.find(|(_, pending)| pending.moves != self.moves && of(pending)).map(|(offset, _)| *offset)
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

    /// Marks everything that was handed out as processed, up to the first unacknowledged record.
    pub(crate) fn consume(&self) {
        let unacknowledged = self.assignment.unacknowledged.as_ref().map(Mutex::lock);
        let (next, epoch) = self.handed_out();
        let first = unacknowledged.and_then(|unacknowledged| unacknowledged.first());
        self.consume_to(first.unwrap_or(next), epoch);
    }

    /// Notes that `offset` is now the group's offset.
    pub(super) fn stored_at(&self, offset: i64) {
        self.committed_to(offset);
        self.assignment.stored.store(offset, Ordering::Relaxed);
    }

    pub(super) fn uncommitted(&self) -> UncommittedRecords {
        let stored = self.assignment.stored.load(Ordering::Relaxed).max(0);
        UncommittedRecords {
            offsets: stored..self.position().max(stored),
            processed: self.consumed().0,
            requested: self.assignment.requested.load(Ordering::Relaxed),
            left_behind: self.left_behind(|_| true),
            abandoned: self.left_behind(|pending| !pending.is_in_progress()),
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
        if let Some(progress) = &self.progress {
            progress.assignment.requested.store(self.position.offset, Ordering::Relaxed);
        }
    }

    /// Notes that the application has chosen this offset, also if it has requested a later one before.
    pub(super) fn chosen(&self) {
        if let Some(progress) = &self.progress {
            progress.assignment.requested.fetch_min(self.position.offset, Ordering::Relaxed);
        }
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
