//! Records on their way into batches. `send` encodes a record directly into the open batch of its partition,
//! under one short lock. The sender takes out batches that are full, have lingered long enough or are
//! flushed. While a partition has no room in its window, the batch that is due stays open for further
//! records: small batches that queue up behind slow acknowledgements would never be caught up with. Pure,
//! except for the `Instant`s that callers pass in.
//!
//! Invariants
//! - Records leave a partition in the order in which they arrived.
//! - A batch is due from `batch_bytes` on, or from `batch_bytes_max` while much is unacknowledged: then records wait
//!   anyway, and fewer, larger batches cost less.
//! - A batch is closed before it would exceed `batch_bytes_max` or the topic's `max.message.bytes`. Only a single
//!   larger record exceeds them, alone in its batch, so that no other record is refused with it.
//! - `lingering` holds every open batch, ordered by deadline (all batches linger equally long).

use super::delivery::{BatchDelivery, DeliveryHandle};
use super::partitioner::StickyPartitioner;
use crate::metadata::TopicDescription;
use crate::record_ref::RecordRef;
use rand::rngs::StdRng;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use strandline_record::{BatchBuilder, Compression, HEADER_BYTES, partition_for_key};
use tokio::time::Instant;

/// A shorter wait before a record is appended does not count against its delivery timeout.
const NEGLIGIBLE_WAIT: Duration = Duration::from_millis(100);

/// Index of a partition in this producer's table of partitions.
pub(crate) type Slot = usize;

/// A batch of records for one partition that is not encoded completely yet.
#[derive(Debug)]
pub(crate) struct PendingBatch {
    /// Sequence number of the batch in this producer.
    pub(crate) number: u64,
    pub(crate) builder: BatchBuilder,
    pub(crate) delivery: Arc<BatchDelivery>,
    pub(crate) begun: Instant,
    /// Start of its delivery timeout. It is before `begun` if a record has waited for memory or for its topic.
    pub(crate) since: Instant,
    /// Bytes of `buffer_bytes` that its records occupy.
    pub(crate) weight: usize,
}

impl PendingBatch {
    /// Whether the call for a record began more than `max_open` before or after those of this batch. The records of a
    /// batch expire together, so their calls must have begun at about the same time.
    fn began_apart_from(
        &self,
        waiting_since: Option<Instant>,
        max_open: Duration,
        now: impl Fn() -> Instant,
    ) -> bool {
        let since = match waiting_since {
            Some(since) => since,
            None if self.since < self.begun => now(),
            // No record has waited.
            None => return false,
        };
        since.max(self.since) - since.min(self.since) > max_open
    }
}

#[derive(Debug)]
struct Partition {
    topic: Arc<str>,
    partition: i32,
    open: Option<PendingBatch>,
    /// The open batch leaves as soon as the sender has room for it.
    open_is_due: bool,
    closed: VecDeque<PendingBatch>,
    queued_bytes: usize,
    /// Size of the last batch, which is the initial buffer size of the next one.
    last_bytes: usize,
}

#[derive(Debug)]
struct Topic {
    /// Indexed by partition number. Never shrinks, because batches for a partition that no longer exists
    /// still have to be settled.
    slots: Vec<Slot>,
    /// Current number of partitions. It shrinks if the topic was deleted and created again, and is 0 after a
    /// deletion.
    partitions: usize,
    /// Partitions with a leader, ascending; all partitions if none has one.
    available: Vec<i32>,
    sticky: StickyPartitioner,
    /// The topic's maximum batch size.
    max_message_bytes: usize,
}

impl Topic {
    /// Returns the slot of a partition, if the topic has that partition now.
    fn slot(&self, partition: i32) -> Option<Slot> {
        let number = usize::try_from(partition).ok()?;
        if number < self.partitions { Some(self.slots[number]) } else { None }
    }

    /// Picks the partition for a record that has neither a key nor a partition.
    fn pick_sticky(
        &mut self,
        partitions: &[Partition],
        is_idle: bool,
        weight: usize,
        due_bytes: usize,
        rng: &mut StdRng,
    ) -> i32 {
        let queued_bytes = |partition: i32| partitions[self.slots[partition as usize]].queued_bytes;
        self.sticky.take_turns(is_idle, &self.available, queued_bytes);
        self.sticky.pick(weight, due_bytes, &self.available, queued_bytes, rng)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Limits {
    /// Size from which a batch does not linger.
    pub(crate) batch_bytes: usize,
    /// Size up to which a batch may grow; at least `batch_bytes`.
    pub(crate) batch_bytes_max: usize,
    /// Bytes of unsettled records from which batches linger until they have `batch_bytes_max`.
    pub(crate) busy_bytes: usize,
    pub(crate) linger: Duration,
    /// Age at which a batch takes no further records although it cannot leave. They expire together with its
    /// first record.
    pub(crate) max_open: Duration,
    pub(crate) compression: Compression,
    pub(crate) compression_level: Option<i32>,
}

/// Result of [`Accumulator::append`].
pub(crate) enum AppendResult {
    Done {
        handle: DeliveryHandle,
        /// Whether to wake the sender, because there is a due batch or a deadline that it does not know of.
        wake: bool,
    },
    /// The caller has to look up the topic and call [`Accumulator::put_topic`].
    UnknownTopic,
    /// The same for a partition, which may have been added since.
    NoSuchPartition,
}

#[derive(Debug)]
pub(crate) struct Accumulator {
    limits: Limits,
    topics: BTreeMap<Arc<str>, Topic>,
    partitions: Vec<Partition>,
    /// Slots with batches that are closed or due.
    ready: BTreeSet<Slot>,
    lingering: VecDeque<(Instant, Slot, u64)>,
    next_number: u64,
    /// Numbers of the batches that were started and are not settled.
    unsettled: BTreeSet<u64>,
    /// Numbers of the batches that need no acknowledgement and may not have reached their broker yet.
    in_transit: BTreeSet<u64>,
    /// Bytes that the records of unsettled batches occupy.
    unsettled_bytes: usize,
    /// Batches with lower numbers are sent without lingering.
    flush_below: u64,
    rng: StdRng,
}

impl Accumulator {
    pub(crate) fn new(limits: Limits, rng: StdRng) -> Self {
        Accumulator {
            limits,
            topics: BTreeMap::new(),
            partitions: Vec::new(),
            ready: BTreeSet::new(),
            lingering: VecDeque::new(),
            next_number: 0,
            unsettled: BTreeSet::new(),
            in_transit: BTreeSet::new(),
            unsettled_bytes: 0,
            flush_below: 0,
            rng,
        }
    }

    /// Stores the current partitions, leaders and maximum batch size of a topic.
    pub(crate) fn put_topic(&mut self, description: &TopicDescription, max_message_bytes: usize) {
        let topic = self.topics.entry(description.name.clone()).or_insert_with(|| Topic {
            slots: Vec::new(),
            partitions: 0,
            available: Vec::new(),
            sticky: StickyPartitioner::new(),
            max_message_bytes,
        });
        topic.max_message_bytes = max_message_bytes;
        for partition in topic.slots.len()..description.partitions.len() {
            topic.slots.push(self.partitions.len());
            self.partitions.push(Partition {
                topic: description.name.clone(),
                partition: partition as i32,
                open: None,
                open_is_due: false,
                closed: VecDeque::new(),
                queued_bytes: 0,
                last_bytes: 0,
            });
        }
        topic.partitions = description.partitions.len();
        let led = description.partitions.iter().filter(|p| p.leader.is_some()).map(|p| p.partition);
        topic.available = led.collect();
        if topic.available.is_empty() {
            topic.available = (0..description.partitions.len() as i32).collect();
        }
    }

    /// Notes that a topic was deleted, so that the next record for it looks it up again.
    pub(crate) fn forget_topic(&mut self, name: &str) {
        if let Some(topic) = self.topics.get_mut(name) {
            topic.partitions = 0;
        }
    }

    pub(crate) fn topics(&self) -> impl Iterator<Item = &Arc<str>> {
        self.topics.keys()
    }

    pub(crate) fn slots(&self) -> usize {
        self.partitions.len()
    }

    /// Returns the topic and the partition number of a slot.
    pub(crate) fn name(&self, slot: Slot) -> (Arc<str>, i32) {
        (self.partitions[slot].topic.clone(), self.partitions[slot].partition)
    }

    /// Encodes a record into its batch. Calls `now` only to start a batch, or if records had to wait.
    pub(crate) fn append(
        &mut self,
        record: &RecordRef<'_>,
        timestamp_ms: i64,
        waiting_since: Option<Instant>,
        now: impl Fn() -> Instant,
    ) -> AppendResult {
        self.append_with_room(record, timestamp_ms, waiting_since, 0, now)
    }

    /// Whether the topic has been put, and has not been deleted since.
    pub(crate) fn knows(&self, topic: &str) -> bool {
        self.topics.get(topic).is_some_and(|topic| topic.partitions > 0)
    }

    /// Whether the partitions of these records are known, and one batch could hold all of them.
    pub(crate) fn fits_together(&self, records: &[RecordRef<'_>]) -> bool {
        let bytes = HEADER_BYTES + records.iter().map(RecordRef::weight).sum::<usize>();
        records.iter().all(|record| {
            let Some(topic) = self.topics.get(record.topic) else { return false };
            let has_partition = topic.slot(record.partition.unwrap_or(0)).is_some();
            has_partition && bytes <= self.limits.batch_bytes_max.min(topic.max_message_bytes)
        })
    }

    /// Encodes records so that those of one partition are in one batch. Returns their handles, and whether to wake the
    /// sender.
    ///
    /// # Panics
    /// Unless the records [fit together](Self::fits_together).
    pub(crate) fn append_together(
        &mut self,
        records: &[RecordRef<'_>],
        wall_ms: i64,
        now: Instant,
    ) -> (Vec<DeliveryHandle>, bool) {
        // No record is larger than its weight, so a batch with room for all that follow is not closed before them.
        let mut following: usize = records.iter().map(RecordRef::weight).sum();
        let mut handles = Vec::with_capacity(records.len());
        let mut wakes = false;
        for record in records {
            following -= record.weight();
            let timestamp_ms = record.timestamp_ms.unwrap_or(wall_ms);
            let appended = self.append_with_room(record, timestamp_ms, None, following, || now);
            let AppendResult::Done { handle, wake } = appended else {
                unreachable!("the partitions of records that fit together are known");
            };
            handles.push(handle);
            wakes |= wake;
        }
        (handles, wakes)
    }

    /// Encodes a record into a batch that has room for `following` more bytes, or into a new one.
    fn append_with_room(
        &mut self,
        record: &RecordRef<'_>,
        timestamp_ms: i64,
        waiting_since: Option<Instant>,
        following: usize,
        now: impl Fn() -> Instant,
    ) -> AppendResult {
        let Some(topic) = self.topics.get_mut(record.topic).filter(|topic| topic.partitions > 0) else {
            return AppendResult::UnknownTopic;
        };
        let weight = record.weight();
        let max_bytes = self.limits.batch_bytes_max.min(topic.max_message_bytes);
        let is_busy = self.unsettled_bytes >= self.limits.busy_bytes;
        let due_bytes = if is_busy { max_bytes } else { self.limits.batch_bytes.min(max_bytes) };
        let partition = match (record.partition, record.key) {
            (Some(partition), _) => partition,
            (None, Some(key)) => partition_for_key(key, topic.partitions as i32).get(),
            (None, None) => {
                let is_idle = self.unsettled_bytes == 0;
                topic.pick_sticky(&self.partitions, is_idle, weight, due_bytes, &mut self.rng)
            }
        };
        let Some(slot) = topic.slot(partition) else {
            return AppendResult::NoSuchPartition;
        };
        let max_open = self.limits.max_open;
        let waiting_since = waiting_since.filter(|since| now() - *since > NEGLIGIBLE_WAIT.min(max_open));

        let mut wake = false;
        if let Some(open) = &self.partitions[slot].open {
            let size = open.builder.size_if_appended(timestamp_ms, record.key, record.value, record.headers);
            let is_apart = open.began_apart_from(waiting_since, max_open, &now);
            if size + following > max_bytes || is_apart {
                self.partitions[slot].close();
                wake = self.ready.insert(slot);
            }
        }
        if self.partitions[slot].open.is_none() {
            // The sender sleeps until the first deadline, so it must be woken if there was none.
            wake |= self.lingering.is_empty() || self.limits.linger.is_zero();
            self.open_batch(slot, weight, now());
        }

        let target = &mut self.partitions[slot];
        let open = target.open.as_mut().expect("opened above");
        let index = open.builder.append(timestamp_ms, record.key, record.value, record.headers);
        // A record that has waited for long does not linger as well.
        let is_late = waiting_since.is_some_and(|since| now() - since > max_open);
        if let Some(since) = waiting_since {
            open.since = open.since.min(since);
        }
        open.weight += weight;
        target.queued_bytes += weight;
        self.unsettled_bytes += weight;
        let handle = DeliveryHandle::new(open.delivery.clone(), index as u32, timestamp_ms);

        let size = open.builder.estimated_bytes();
        let is_due = size >= due_bytes || is_late;
        if size >= max_bytes {
            target.close();
        } else if is_due {
            target.open_is_due = true;
        }
        if is_due {
            wake |= self.ready.insert(slot);
        }
        AppendResult::Done { handle, wake }
    }

    /// Opens a batch in a partition that has none, for a first record of `weight` bytes.
    fn open_batch(&mut self, slot: Slot, weight: usize, now: Instant) {
        let number = self.next_number;
        self.next_number += 1;
        self.unsettled.insert(number);
        self.lingering.push_back((now + self.limits.linger, slot, number));
        let target = &mut self.partitions[slot];
        let capacity = target.last_bytes.max(weight + 64);
        target.open = Some(PendingBatch {
            number,
            builder: BatchBuilder::with_capacity(self.limits.compression, capacity)
                .compression_level(self.limits.compression_level)
                .compress_only_if_smaller(),
            delivery: BatchDelivery::new(target.topic.clone(), target.partition),
            begun: now,
            since: now,
            weight: 0,
        });
    }

    /// Makes the batches due whose deadline has passed, or all open batches with `all`.
    pub(crate) fn close_due(&mut self, now: Instant, all: bool) {
        while let Some(&(deadline, slot, number)) = self.lingering.front() {
            let target = &mut self.partitions[slot];
            // The batch may have been closed already because it was full.
            let open = target.open.as_ref().is_some_and(|open| open.number == number);
            if open {
                if !all && deadline > now && number >= self.flush_below {
                    break;
                }
                target.open_is_due = true;
                self.ready.insert(slot);
            }
            self.lingering.pop_front();
        }
        for &slot in &self.ready {
            let target = &mut self.partitions[slot];
            let is_old = |open: &PendingBatch| now.duration_since(open.begun) >= self.limits.max_open;
            if target.open_is_due && target.open.as_ref().is_some_and(is_old) {
                target.close();
            }
        }
    }

    /// Returns the next time at which [`close_due`](Self::close_due) has something to close.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.lingering.front().map(|(deadline, _, _)| *deadline)
    }

    /// Returns the slots with batches that may be taken, ascending.
    pub(crate) fn ready(&self) -> Vec<Slot> {
        self.ready.iter().copied().collect()
    }

    /// Takes the oldest batch of a slot that is closed or due.
    pub(crate) fn take(&mut self, slot: Slot) -> Option<PendingBatch> {
        let target = &mut self.partitions[slot];
        if target.closed.is_empty() && target.open_is_due {
            target.close();
        }
        let taken = target.closed.pop_front()?;
        target.queued_bytes -= taken.weight;
        if target.closed.is_empty() && !target.open_is_due {
            self.ready.remove(&slot);
        }
        Some(taken)
    }

    /// Takes the oldest batch of a slot that is closed or due, if it was started before `limit`.
    pub(crate) fn take_begun_before(&mut self, slot: Slot, limit: Instant) -> Option<PendingBatch> {
        let target = &self.partitions[slot];
        let due = target.open.as_ref().filter(|_| target.open_is_due);
        if target.closed.front().or(due).is_some_and(|batch| batch.since < limit) {
            self.take(slot)
        } else {
            None
        }
    }

    /// Lets all batches started so far leave without lingering. Returns the number below which all batches
    /// must be settled for the flush to be complete.
    pub(crate) fn flush(&mut self) -> u64 {
        self.flush_below = self.next_number;
        self.next_number
    }

    /// Forgets a batch, whose records occupied `weight` bytes.
    pub(crate) fn settled(&mut self, number: u64, weight: usize) {
        assert!(self.unsettled.remove(&number), "a batch is settled once");
        self.unsettled_bytes -= weight;
    }

    /// Notes that a batch is settled before its broker has it. A flush waits until it has [`arrived`](Self::arrived).
    pub(crate) fn departed(&mut self, number: u64) {
        self.in_transit.insert(number);
    }

    /// Notes that the request with such a batch got its response, or was lost.
    pub(crate) fn arrived(&mut self, number: u64) {
        self.in_transit.remove(&number);
    }

    /// Whether all batches with numbers below `number` are settled.
    pub(crate) fn is_settled_below(&self, number: u64) -> bool {
        self.unsettled.first().into_iter().chain(self.in_transit.first()).all(|first| *first >= number)
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.unsettled.is_empty() && self.in_transit.is_empty()
    }

    /// Takes all batches out, when the producer ends.
    pub(crate) fn drain(&mut self) -> Vec<PendingBatch> {
        self.ready.clear();
        self.lingering.clear();
        self.partitions.iter_mut().flat_map(|p| p.closed.drain(..).chain(p.open.take())).collect()
    }
}

impl Partition {
    fn close(&mut self) {
        let open = self.open.take().expect("the caller saw it");
        self.open_is_due = false;
        self.last_bytes = open.builder.estimated_bytes();
        self.closed.push_back(open);
    }
}

#[cfg(test)]
mod tests;
