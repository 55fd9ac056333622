//! The consumer's position in each of its partitions, and the batches fetched ahead. Pure: fetch results and
//! the application's calls go in; records to hand out, fetches to make and errors to report come out.
//!
//! Each partition has three offsets, which never change their order:
//!
//! ```text
//!   consumed ≤ position ≤ fetch_offset
//!   processed   next to     next to
//!   (commit)    hand out    fetch
//! ```
//!
//! Invariants
//! - `consumed` reaches `position` only when the application asks for more records. Only then do the records
//!   that it was given count as processed.
//! - A position moves forward with the records handed out. It goes back only by `seek`, or after an error
//!   that was reported (truncation, out of range); never silently (hazard 9).
//! - `consumed` never passes a record that waits for its acknowledgement, whatever the seeks and rebalances.
//! - Each assignment and each seek begins a new incarnation. A response to a fetch or lookup of an older one
//!   is dropped.
//! - A position belongs to one topic, identified by its id. If a topic is deleted and created again, its
//!   partitions start anew, because the old offsets mean nothing in the new topic.

mod commits;
mod fetches;
mod sessions;
mod streams;
mod transactions;

pub(super) use sessions::LastPositions;

use super::losses::LostProgress;
use super::open_records::{OpenRecords, RecordId};
use super::progress::{AutoOffsetReset, Chunk, Commit, Lag, Progress};
use crate::error::{Error, ErrorKind};
use crate::types::{ConsumerRecord, OffsetAndMetadata, OffsetSpec, TopicId, TopicPartition};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use tokio::time::Instant;

#[derive(Debug)]
enum ReadState {
    /// The group's committed offset has to be looked up.
    NeedsCommittedOffset,
    /// The offset for this specification has to be looked up.
    NeedsLookup(OffsetSpec),
    Reading,
    /// An error was reported. Nothing happens before a seek.
    Stopped,
    /// The topic does not exist, which was reported. Reading starts when there is a topic of this name again.
    TopicMissing,
}

#[derive(Debug)]
struct Slot {
    incarnation: u64,
    state: ReadState,
    /// Id of the topic that was looked up or read; `None` before the first response.
    topic: Option<TopicId>,
    /// Whether reading starts at the group's committed offset.
    in_group: bool,
    /// Whether the topic was created after this partition was assigned, so that all its records are new to
    /// the consumer.
    is_new: bool,
    /// Whether the application has sought an offset that is not known yet.
    is_seeking: bool,
    /// A seek, with its leader epoch, that waits for the group's offset. That offset decides which records of an earlier
    /// assignment are still open.
    deferred_seek: Option<(OffsetSpec, i32)>,
    /// The reason why the reset policy skips records, while the new position is looked up.
    skip_cause: Option<Error>,
    /// The specification for which the position was looked up, until the first records have been fetched.
    looked_up_for: Option<OffsetSpec>,
    /// Id of the stream that hands out its records instead of the consumer.
    stream: Option<u64>,
    /// Whether a lookup or a fetch is in progress.
    busy: bool,
    progress: Arc<Progress>,
    fetch_offset: i64,
    fetch_epoch: i32,
    /// The last [`EPOCHS`] leader epochs that were fetched, each with its first fetched offset.
    epochs: VecDeque<(i32, i64)>,
    chunks: VecDeque<Chunk>,
    paused: bool,
    /// Whether the last fetch returned records.
    hot: bool,
    /// Bytes fetched for the partition, on a scale that all partitions share. The lowest is requested first.
    served: u64,
    retry_at: Option<Instant>,
    failures: u32,
    /// The reported error that keeps the partition from being read.
    error: Option<Error>,
    high_watermark: i64,
    log_start: i64,
}

/// Number of leader epochs whose first offset a partition remembers. If more epochs than this are after the
/// point where two histories diverge, the truncation error names an end offset that is too high, never one
/// that is too low.
const EPOCHS: usize = 16;

impl Slot {
    /// Whether the partition has a position, and no error keeps it from being read.
    fn is_readable(&self) -> bool {
        matches!(self.state, ReadState::Reading) && self.error.is_none()
    }

    fn note_epoch(&mut self, epoch: i32, offset: i64) {
        if self.epochs.back().is_none_or(|(last, _)| *last != epoch) {
            self.epochs.push_back((epoch, offset));
            if self.epochs.len() > EPOCHS {
                self.epochs.pop_front();
            }
        }
    }

    /// Returns the end of the records that the consumer and the leader have in common. In the leader's log,
    /// `epoch` is the last epoch not after the consumer's, and ends at `end`. The common part ends no later
    /// than where the consumer first saw a later epoch (KIP-320, KIP-595).
    fn shared_end(&self, epoch: i32, end: i64) -> i64 {
        let later = self.epochs.iter().find(|(seen, _)| *seen > epoch).map(|(_, from)| *from);
        later.map_or(end, |from| from.min(end)).min(self.progress.position())
    }

    /// Returns the leader epoch of the record before `offset`, or a newer one.
    fn epoch_before(&self, offset: i64) -> i32 {
        let seen = self.epochs.iter().rev().find(|(_, from)| *from < offset);
        seen.map_or_else(|| self.progress.handed_out().1, |(epoch, _)| *epoch)
    }

    fn commit(&self, position: OffsetAndMetadata) -> Commit {
        Commit { position, topic: self.topic, progress: Some(self.progress.clone()) }
    }

    fn buffered(&self) -> usize {
        self.chunks.iter().map(|chunk| chunk.bytes.len()).sum()
    }
}

#[derive(Debug)]
pub(crate) struct Positions {
    reset: AutoOffsetReset,
    /// Whether records count as processed when they are acknowledged one by one.
    acknowledged_singly: bool,
    open: OpenRecords,
    slots: BTreeMap<TopicPartition, Slot>,
    /// Partitions with chunks and without a stream, in the order in which they are served.
    ready: VecDeque<TopicPartition>,
    errors: VecDeque<Error>,
    next_incarnation: u64,
    buffered: usize,
    /// Size of all chunks so far.
    pub(super) bytes_fetched: u64,
    /// The highest [`Slot::served`].
    served_max: u64,
    /// Size of the largest chunk so far.
    chunk_bytes_max: u64,
    /// See [`has_released_uncommitted`](Self::has_released_uncommitted).
    released_uncommitted: bool,
}

impl Positions {
    pub(crate) fn new(reset: AutoOffsetReset) -> Self {
        Positions {
            reset,
            acknowledged_singly: false,
            open: OpenRecords::default(),
            slots: BTreeMap::new(),
            ready: VecDeque::new(),
            errors: VecDeque::new(),
            next_incarnation: 0,
            buffered: 0,
            bytes_fetched: 0,
            served_max: 0,
            chunk_bytes_max: 0,
            released_uncommitted: false,
        }
    }

    pub(crate) fn acknowledged_singly(mut self, singly: bool) -> Self {
        self.acknowledged_singly = singly;
        self
    }

    fn incarnation(&mut self) -> u64 {
        self.next_incarnation += 1;
        self.next_incarnation
    }

    // ---- assignment ----

    /// Starts to read partitions: at the group's offsets if `committed`, else where the reset policy says.
    pub(crate) fn assign(&mut self, partitions: impl IntoIterator<Item = TopicPartition>, committed: bool) {
        for tp in partitions {
            if self.slots.contains_key(&tp) {
                continue;
            }
            let incarnation = self.incarnation();
            self.slots.insert(
                tp.clone(),
                Slot {
                    incarnation,
                    state: ReadState::NeedsCommittedOffset,
                    topic: None,
                    in_group: committed,
                    is_new: false,
                    is_seeking: false,
                    deferred_seek: None,
                    skip_cause: None,
                    looked_up_for: None,
                    stream: None,
                    busy: false,
                    progress: Progress::assigned(self.open.entry(&tp), self.acknowledged_singly),
                    fetch_offset: -1,
                    fetch_epoch: -1,
                    epochs: VecDeque::new(),
                    chunks: VecDeque::new(),
                    paused: false,
                    hot: false,
                    served: 0,
                    retry_at: None,
                    failures: 0,
                    error: None,
                    high_watermark: -1,
                    log_start: -1,
                },
            );
            if !committed {
                // Without a group there is no commit to hold back.
                self.slots[&tp].progress.records().acknowledge_before(i64::MAX);
                self.no_offset(&tp);
            }
        }
    }

    /// Notes that these topics were created after the subscription, so that all their records are new.
    pub(crate) fn mark_new(&mut self, topics: &BTreeSet<String>) {
        self.slots.iter_mut().for_each(|(tp, slot)| slot.is_new |= topics.contains(&*tp.topic));
    }

    pub(crate) fn unassign<'a>(&mut self, partitions: impl IntoIterator<Item = &'a TopicPartition>) {
        for tp in partitions {
            self.drop_chunks(tp);
            self.released_uncommitted |= self.slots.remove(tp).is_some_and(|slot| slot.progress.is_ahead());
            self.open.update(&tp.topic, tp.partition, |records| records.unassign());
        }
    }

    /// Starts to read the new topic after the old one was deleted and created again: at the group's offset,
    /// or where the reset policy says.
    pub(crate) fn restart_on_new_topic(&mut self, tp: &TopicPartition, incarnation: u64) {
        if self.current(tp, incarnation).is_none() {
            return;
        }
        tracing::warn!(partition = %tp, "the topic was deleted and created again; reading the new one");
        self.fetch_from(tp, -1, -1);
        let slot = self.slots.get_mut(tp).expect("found above");
        slot.progress = Progress::assigned(self.open.entry(tp), self.acknowledged_singly);
        slot.progress.records().truncate(0);
        (slot.state, slot.topic, slot.is_new) = (ReadState::NeedsCommittedOffset, None, true);
        (slot.high_watermark, slot.log_start, slot.hot) = (-1, -1, false);
        slot.epochs.clear();
        if !slot.in_group {
            self.no_offset(tp);
        }
    }

    /// Handles the return of a missing topic. Reading continues if it is the topic that was read before, and
    /// starts anew otherwise.
    pub(crate) fn topic_found(&mut self, tp: &TopicPartition, incarnation: u64, topic: TopicId) {
        match self.current(tp, incarnation) {
            Some(slot) if slot.topic == Some(topic) && slot.progress.position() >= 0 => {
                self.resume_at_position(tp)
            }
            Some(_) => self.restart_on_new_topic(tp, incarnation),
            None => {}
        }
    }

    /// Returns the partitions whose topic did not exist at the last refresh.
    pub(crate) fn without_topic(&self) -> Vec<(TopicPartition, u64)> {
        let gone = self.slots.iter().filter(|(_, slot)| matches!(slot.state, ReadState::TopicMissing));
        gone.map(|(tp, slot)| (tp.clone(), slot.incarnation)).collect()
    }

    /// Returns the partitions of a topic that are being read.
    pub(crate) fn reading(&self, topic: &str) -> Vec<(TopicPartition, u64)> {
        let reading = |(tp, slot): &(&TopicPartition, &Slot)| {
            *tp.topic == *topic && matches!(slot.state, ReadState::Reading) && !slot.paused
        };
        self.slots.iter().filter(reading).map(|(tp, slot)| (tp.clone(), slot.incarnation)).collect()
    }

    pub(crate) fn reset_policy(&self) -> AutoOffsetReset {
        self.reset
    }

    pub(crate) fn assignment(&self) -> Vec<TopicPartition> {
        self.slots.keys().cloned().collect()
    }

    // ---- the application's calls ----

    /// Moves to an offset, or to one that has to be looked up first. Returns false if the partition is not
    /// assigned.
    pub(crate) fn seek(&mut self, tp: &TopicPartition, to: OffsetSpec) -> bool {
        let Some(slot) = self.slots.get_mut(tp) else { return false };
        if matches!(slot.state, ReadState::Stopped | ReadState::TopicMissing) {
            // The seek refers to the topic that has the name now, whichever it is.
            slot.topic = None;
        }
        self.seek_with_epoch(tp, to, -1);
        true
    }

    /// Moves to an offset, with the leader epoch of the record before it, so that the leader can detect a
    /// truncation. Returns false if the partition is not assigned.
    pub(crate) fn resume(&mut self, tp: &TopicPartition, offset: i64, epoch: i32) -> bool {
        if !self.slots.contains_key(tp) {
            return false;
        }
        self.seek_with_epoch(tp, OffsetSpec::Offset(offset), epoch);
        true
    }

    /// Closes the records of earlier assignments that are before the start of a new one. An application that stores its
    /// own offsets has the same authority over them as the group's offset has.
    pub(crate) fn note_chosen_start(&mut self, tp: &TopicPartition, start: OffsetSpec) {
        let end = match start {
            OffsetSpec::Earliest => 0,
            OffsetSpec::Offset(offset) => offset,
            _ => i64::MAX,
        };
        self.open.update(&tp.topic, tp.partition, |records| records.acknowledge_before(end));
    }

    fn seek_with_epoch(&mut self, tp: &TopicPartition, to: OffsetSpec, epoch: i32) {
        let slot = self.slots.get_mut(tp).expect("the caller checked");
        slot.is_seeking = true;
        if let OffsetSpec::Offset(offset) = to {
            slot.progress.records().give_back(offset);
        }
        let has_open_records = slot.progress.records().first().is_some();
        if has_open_records && matches!(slot.state, ReadState::NeedsCommittedOffset) {
            slot.deferred_seek = Some((to, epoch));
        } else {
            self.move_to(tp, to, epoch);
        }
    }

    fn move_to(&mut self, tp: &TopicPartition, to: OffsetSpec, epoch: i32) {
        match to {
            OffsetSpec::Offset(offset) => self.start_at(tp, offset, epoch),
            spec => self.unresolve(tp, spec),
        }
    }

    /// Carries out the seek that has waited for the group's offset. Returns `false` if there is none.
    fn finish_deferred_seek(&mut self, tp: &TopicPartition) -> bool {
        let slot = self.slots.get_mut(tp).expect("the caller checked");
        let Some((to, epoch)) = slot.deferred_seek.take() else { return false };
        self.move_to(tp, to, epoch);
        true
    }

    /// Moves the position to `offset` for the reset policy, and notes the offsets in between as skipped.
    fn skip_to(&mut self, tp: &TopicPartition, offset: i64, cause: Error) {
        let skipped_from = self.slots[tp].progress.clone();
        self.start_at(tp, offset, -1);
        let offsets = skipped_from.position()..offset;
        if !offsets.is_empty() {
            skipped_from.records().skip(LostProgress { partition: tp.clone(), offsets, cause });
        }
    }

    /// Returns the open record from `offset` on at which reading continues, because `Latest` would leave it behind.
    fn open_record_before_reset(&self, tp: &TopicPartition, offset: i64) -> Option<i64> {
        let first = self.slots[tp].progress.records().first_earlier_from(offset);
        first.filter(|_| self.reset == AutoOffsetReset::Latest)
    }

    /// Moves the position to `offset`.
    fn start_at(&mut self, tp: &TopicPartition, offset: i64, epoch: i32) {
        self.fetch_from(tp, offset, epoch);
        let slot = self.slots.get_mut(tp).expect("the caller checked");
        slot.progress = slot.progress.moved_to(offset, epoch);
        slot.looked_up_for = None;
    }

    /// Moves the position to `offset`, which `spec` refers to at the moment.
    fn start_for(&mut self, tp: &TopicPartition, spec: OffsetSpec, offset: i64) {
        self.start_at(tp, offset, -1);
        self.slots.get_mut(tp).expect("the caller checked").looked_up_for = Some(spec);
    }

    /// Drops the buffered chunks and fetches from `offset`.
    fn fetch_from(&mut self, tp: &TopicPartition, offset: i64, epoch: i32) {
        self.drop_chunks(tp);
        let incarnation = self.incarnation();
        let slot = self.slots.get_mut(tp).expect("the caller checked");
        slot.incarnation = incarnation;
        slot.state = ReadState::Reading;
        slot.busy = false;
        slot.retry_at = None;
        slot.failures = 0;
        slot.error = None;
        slot.is_seeking = false;
        slot.deferred_seek = None;
        (slot.fetch_offset, slot.fetch_epoch) = (offset, epoch);
        slot.epochs.retain(|(_, from)| *from < offset);
    }

    fn unresolve(&mut self, tp: &TopicPartition, spec: OffsetSpec) {
        self.drop_chunks(tp);
        let incarnation = self.incarnation();
        let slot = self.slots.get_mut(tp).expect("the caller checked");
        slot.incarnation = incarnation;
        slot.state = ReadState::NeedsLookup(spec);
        slot.deferred_seek = None;
        slot.skip_cause = None;
        slot.error = None;
        slot.busy = false;
        slot.retry_at = None;
    }

    pub(crate) fn set_paused(&mut self, tp: &TopicPartition, paused: bool) -> bool {
        let Some(slot) = self.slots.get_mut(tp) else { return false };
        let was = std::mem::replace(&mut slot.paused, paused);
        if paused && !was && matches!(slot.state, ReadState::Reading) {
            // Chunks of a paused partition would use up the buffer, and other partitions could not be
            // fetched. They are fetched again later.
            self.resume_at_position(tp);
        }
        true
    }

    /// Drops the buffered chunks and fetches them again.
    fn resume_at_position(&mut self, tp: &TopicPartition) {
        let (offset, epoch) = self.slots[tp].progress.handed_out();
        self.fetch_from(tp, offset, epoch);
    }

    pub(crate) fn paused(&self) -> Vec<TopicPartition> {
        self.slots.iter().filter(|(_, slot)| slot.paused).map(|(tp, _)| tp.clone()).collect()
    }

    /// Returns the next offset to hand out, or `None` if it is not known yet or the partition is not
    /// assigned.
    pub(crate) fn position(&self, tp: &TopicPartition) -> Option<i64> {
        let slot = self.slots.get(tp)?;
        if let Some((OffsetSpec::Offset(offset), _)) = slot.deferred_seek {
            return slot.error.is_none().then_some(offset);
        }
        slot.is_readable().then(|| slot.progress.position())
    }

    pub(crate) fn lag(&self, tp: &TopicPartition) -> Option<Lag> {
        let slot = self.slots.get(tp)?;
        (slot.is_readable() && slot.high_watermark >= 0).then(|| Lag {
            position: slot.progress.position(),
            high_watermark: slot.high_watermark,
            log_start_offset: slot.log_start,
        })
    }

    /// Marks a record as processed, also if its partition is not assigned at the moment.
    pub(crate) fn acknowledge(&mut self, record: &ConsumerRecord) {
        self.open
            .update(&record.topic, record.partition, |records| records.acknowledge(RecordId::of(record)));
    }

    /// Like [`acknowledge`](Self::acknowledge), for the record at this offset.
    pub(crate) fn acknowledge_offset(&mut self, tp: &TopicPartition, offset: i64) {
        self.open.update(&tp.topic, tp.partition, |records| records.acknowledge_offset(offset));
    }

    /// Marks the records before `next` as processed, as far as they were handed out. This acknowledges them.
    pub(crate) fn consume_to(&mut self, tp: &TopicPartition, next: &OffsetAndMetadata) {
        self.open.update(&tp.topic, tp.partition, |records| records.acknowledge_before(next.offset));
        if let Some(slot) = self.slots.get(tp) {
            let epoch = next.leader_epoch.unwrap_or_else(|| slot.epoch_before(next.offset));
            slot.progress.consume_to(next.offset, epoch);
        }
    }

    /// Takes the offsets that the reset policy has skipped.
    pub(crate) fn take_skipped(&mut self) -> Vec<LostProgress> {
        self.open.take_skipped()
    }

    // ---- handing out ----

    pub(crate) fn take_error(&mut self) -> Option<Error> {
        self.errors.pop_front()
    }

    pub(crate) fn has_errors(&self) -> bool {
        !self.errors.is_empty()
    }

    pub(crate) fn push_error(&mut self, error: Error) {
        self.errors.push_back(error);
    }

    /// Takes the next chunk to hand out. Partitions take turns.
    pub(crate) fn take_chunk(&mut self) -> Option<(TopicPartition, u64, Arc<Progress>, Chunk)> {
        let tp = self.ready.pop_front()?;
        let slot = self.slots.get_mut(&tp).expect("ready partitions are assigned");
        let chunk = slot.chunks.pop_front().expect("ready partitions have chunks");
        if !slot.chunks.is_empty() {
            self.ready.push_back(tp.clone());
        }
        Some((tp, slot.incarnation, slot.progress.clone(), chunk))
    }

    /// Frees the memory of a chunk that was handed out or dropped.
    pub(crate) fn release(&mut self, bytes: usize) {
        self.buffered -= bytes;
    }

    /// Whether records of this incarnation may be handed out.
    pub(crate) fn may_hand_out(&self, tp: &TopicPartition, incarnation: u64) -> bool {
        self.slots.get(tp).is_some_and(|slot| slot.incarnation == incarnation && !slot.paused)
    }

    /// Fetches again from the current position, after a delay, because a batch was damaged.
    pub(crate) fn refetch(&mut self, tp: &TopicPartition, incarnation: u64, retry_at: Instant) {
        if !self.may_hand_out(tp, incarnation) {
            return;
        }
        self.resume_at_position(tp);
        self.slots.get_mut(tp).expect("it was there").retry_at = Some(retry_at);
    }

    // ---- lookups ----

    /// Takes the partitions whose committed offset has to be looked up. They count as busy from now on.
    pub(crate) fn take_committed_lookups(&mut self, now: Instant) -> Vec<(TopicPartition, u64)> {
        let due = |slot: &Slot| {
            matches!(slot.state, ReadState::NeedsCommittedOffset)
                && !slot.busy
                && slot.retry_at.is_none_or(|at| at <= now)
        };
        let wanted = self.slots.iter_mut().filter(|(_, slot)| due(slot));
        wanted
            .map(|(tp, slot)| {
                slot.busy = true;
                (tp.clone(), slot.incarnation)
            })
            .collect()
    }

    /// Takes up to `max` partitions whose offset has to be looked up. They count as busy from now on.
    pub(crate) fn take_lookups(
        &mut self,
        now: Instant,
        max: usize,
    ) -> Vec<(TopicPartition, u64, OffsetSpec)> {
        let due = |slot: &Slot| !slot.busy && slot.retry_at.is_none_or(|at| at <= now);
        let mut wanted = Vec::new();
        for (tp, slot) in self.slots.iter_mut().filter(|(_, slot)| due(slot)) {
            if let ReadState::NeedsLookup(spec) = slot.state
                && wanted.len() < max
            {
                slot.busy = true;
                wanted.push((tp.clone(), slot.incarnation, spec));
            }
        }
        wanted
    }

    fn current(&mut self, tp: &TopicPartition, incarnation: u64) -> Option<&mut Slot> {
        self.slots.get_mut(tp).filter(|slot| slot.incarnation == incarnation)
    }

    /// Notes the id of the topic that a response is about. If it has changed, only a seek keeps its meaning.
    pub(crate) fn read_from(&mut self, tp: &TopicPartition, incarnation: u64, topic: TopicId) {
        let Some(slot) = self.current(tp, incarnation) else { return };
        slot.progress.records().read_from(topic);
        if slot.topic.replace(topic).is_some_and(|read| read != topic) && !slot.is_seeking {
            self.restart_on_new_topic(tp, incarnation);
        }
    }

    /// Handles the group's committed offset, or `None` if it has none.
    pub(crate) fn committed(
        &mut self,
        tp: &TopicPartition,
        incarnation: u64,
        offset: Option<&OffsetAndMetadata>,
    ) {
        let Some(slot) = self.current(tp, incarnation) else { return };
        if let Some(offset) = offset {
            // Holding commits back for these records would move the group back.
            slot.progress.records().acknowledge_before(offset.offset);
        }
        if self.finish_deferred_seek(tp) {
            return;
        }
        match offset {
            Some(offset) => {
                self.start_at(tp, offset.offset, offset.leader_epoch.unwrap_or(-1));
                self.slots[tp].progress.stored_at(offset.offset);
            }
            None if self.return_to_start(tp) => {}
            None => self.no_offset(tp),
        }
    }

    /// Handles a partition that was added after the group began, and later than `since_ms`.
    pub(crate) fn added_since(&mut self, tp: &TopicPartition, incarnation: u64, since_ms: i64) {
        if self.current(tp, incarnation).is_some()
            && !self.finish_deferred_seek(tp)
            && !self.return_to_start(tp)
        {
            tracing::info!(partition = %tp, "partition added while the group was absent; reading its first records");
            self.unresolve(tp, OffsetSpec::Timestamp(since_ms));
        }
    }

    fn no_offset(&mut self, tp: &TopicPartition) {
        match self.reset.spec() {
            // `Latest` was chosen before the topic existed, and meant its first record.
            Some(_) if self.slots[tp].is_new => self.unresolve(tp, OffsetSpec::Earliest),
            Some(spec) => self.unresolve(tp, spec),
            None => {
                let message =
                    format!("the group has no committed offset for {tp}; seek, or set auto_offset_reset");
                self.stop(tp, Error::new(ErrorKind::NoOffset(tp.clone()), message));
            }
        }
    }

    pub(crate) fn looked_up(&mut self, tp: &TopicPartition, incarnation: u64, offset: i64) {
        let Some(slot) = self.current(tp, incarnation) else { return };
        let ReadState::NeedsLookup(spec) = slot.state else { return };
        if spec == OffsetSpec::Earliest {
            // Open records that were to be read again may have been deleted.
            slot.progress.records().forget_earlier(slot.progress.position()..offset);
        }
        match slot.skip_cause.take() {
            Some(cause) => self.skip_to(tp, offset, cause),
            None => self.start_for(tp, spec, offset),
        }
    }

    /// Handles a failed lookup or fetch, which is retried at `retry_at`.
    pub(crate) fn failed(&mut self, tp: &TopicPartition, incarnation: u64, retry_at: Instant) {
        if let Some(slot) = self.current(tp, incarnation) {
            slot.busy = false;
            slot.failures = slot.failures.saturating_add(1);
            slot.retry_at = Some(retry_at);
        }
    }

    /// Stops a partition for a missing permission, until an attempt from `retry_at` on succeeds. Only the first refusal
    /// in a row is reported.
    pub(crate) fn denied(&mut self, tp: &TopicPartition, incarnation: u64, retry_at: Instant, error: Error) {
        let Some(slot) = self.current(tp, incarnation) else { return };
        let is_reported = slot.error.is_some();
        if matches!(slot.state, ReadState::Reading) {
            self.resume_at_position(tp);
        }
        if !is_reported {
            self.errors.push_back(error.clone());
        }
        let slot = self.slots.get_mut(tp).expect("found above");
        slot.error = Some(error);
        slot.busy = false;
        slot.retry_at = Some(retry_at);
    }

    /// Returns the partitions that an error keeps from being read.
    pub(crate) fn stopped(&self) -> BTreeMap<TopicPartition, Error> {
        self.slots.iter().filter_map(|(tp, slot)| Some((tp.clone(), slot.error.clone()?))).collect()
    }

    /// Returns the number of consecutive failures.
    pub(crate) fn failures(&self, tp: &TopicPartition) -> u32 {
        self.slots.get(tp).map_or(0, |slot| slot.failures)
    }

    /// Handles a lookup or fetch without a response. It may be retried at once.
    pub(crate) fn cancelled(&mut self, tp: &TopicPartition, incarnation: u64) {
        if let Some(slot) = self.current(tp, incarnation) {
            slot.busy = false;
        }
    }

    /// Reports an error and waits for a seek.
    pub(crate) fn stop(&mut self, tp: &TopicPartition, error: Error) {
        self.halt(tp, ReadState::Stopped);
        self.slots.get_mut(tp).expect("the caller checked").error = Some(error.clone());
        self.errors.push_back(error);
    }

    fn halt(&mut self, tp: &TopicPartition, state: ReadState) {
        self.drop_chunks(tp);
        let incarnation = self.incarnation();
        let slot = self.slots.get_mut(tp).expect("the caller checked");
        slot.incarnation = incarnation;
        slot.state = state;
        slot.error = None;
        slot.busy = false;
    }

    pub(crate) fn stop_current(&mut self, tp: &TopicPartition, incarnation: u64, error: Error) {
        if self.current(tp, incarnation).is_some() {
            self.stop(tp, error);
        }
    }

    /// Waits for a seek or for a new topic of this name, after the topic was found missing.
    pub(crate) fn stop_without_topic(&mut self, tp: &TopicPartition, incarnation: u64, error: Option<Error>) {
        if self.current(tp, incarnation).is_some() {
            self.halt(tp, ReadState::TopicMissing);
            self.errors.extend(error);
        }
    }

    fn drop_chunks(&mut self, tp: &TopicPartition) {
        if let Some(slot) = self.slots.get_mut(tp) {
            self.buffered -= slot.chunks.drain(..).map(|chunk| chunk.bytes.len()).sum::<usize>();
            self.ready.retain(|ready| ready != tp);
        }
    }
}

#[cfg(test)]
mod tests;
