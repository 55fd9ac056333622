//! Idempotent producers of a log (KIP-98, KIP-360): the epoch and the last five batches of each. Derived from
//! the batches as they are appended, on followers too; stored with the segments' indexes (see
//! [`crate::index`]) and truncated with the log.
//!
//! The checks are those of Kafka 4. An older epoch is fenced. A newer epoch must begin at sequence 0. Within
//! an epoch a batch continues where the last one ended (0 follows `i32::MAX`). A batch with the same first
//! and last sequence as one of the last five is a duplicate. An unknown producer (its batches were removed,
//! or it expired) may begin at any sequence. The log cannot tell whether such a batch has overtaken an earlier one, so a
//! leader asks for a [`ProducerLookup`] first.
//!
//! A producer is forgotten when it has written nothing for `producer.id.expiration.ms`, or to make room for
//! another. One that wrote within [`RETRY_MS`] is never forgotten to make room: it may still send its last
//! batch again, which would then be written twice. While all [`PRODUCERS_MAX`] producers are that recent, new
//! ones are refused. Idle time is measured with [`crate::Store::set_uptime`], so a change of the wall clock
//! expires no producer.
//!
//! An owner gets another slot only if it leaves as many free as its recent producers hold, or [`RESERVED_SLOTS`]. So
//! the owner with the most producers is refused first, and owners with few are still admitted.
//!
//! A producer whose transaction is open, or whose last marker is not below the high watermark, counts as having just
//! written. A marker raises its producer's epoch but never lowers it. It has no sequence, so a producer of which only
//! markers are known may continue their epoch at any sequence, like an unknown one.

use crate::error::AppendError;
use crate::producer_owners::{ProducerOwner, ProducerOwners};
use crate::time::{TIME_UNKNOWN, age_ms};
use crate::transactions::Transactions;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use strandline_record::{
    BatchHeader, Offset, ProducerEpoch, ProducerId, ProducerStamp, TimestampType, TransactionNumber,
    sequence_plus,
};

/// Batches remembered for each producer: as many as it may have in flight.
const WINDOW: usize = 5;
/// Producers remembered for each log; beyond that the one idle for longest is forgotten.
const PRODUCERS_MAX: usize = 50_000;
/// Slots that an owner with at least as many recent producers must leave to the others.
const RESERVED_SLOTS: usize = PRODUCERS_MAX / 10;
/// Producers remembered for a log with transactions, whose markers cannot be refused. Beyond that only an open
/// transaction protects a producer.
const PRODUCERS_WITH_MARKERS_MAX: usize = 2 * PRODUCERS_MAX;
/// Producers that are looked at to make room for one more.
const EVICTION_TRIES: usize = 4;
/// Time during which a producer may repeat a batch. Longer than clients try to deliver one
/// (`delivery.timeout.ms`: 2 minutes in Java, 5 in librdkafka).
pub(crate) const RETRY_MS: i64 = 10 * 60_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct RecentBatch {
    first_sequence: i32,
    last_sequence: i32,
    base_offset: i64,
    last_offset: i64,
    /// With `LogAppendTime`. Unknown for a batch that was remembered in a stored index.
    #[serde(skip)]
    append_time_ms: Option<i64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Producer {
    epoch: i16,
    /// At most [`WINDOW`], oldest first. Empty after a control batch in a new epoch.
    batches: VecDeque<RecentBatch>,
    /// Wall-clock time of the last batch. Shown to operators, and used to order producers by idle time after
    /// a restart.
    last_seen_ms: i64,
    /// Uptime of the process at the last batch, or when the state was read from disk.
    #[serde(skip)]
    active_ms: i64,
    /// Key in [`Producers::by_use`].
    #[serde(skip)]
    used: u64,
    /// While `batches` is empty: the end of its last batch in an earlier epoch. Unknown in a stored index.
    #[serde(skip)]
    earlier_end: Option<i64>,
}

/// Producer state as shown to operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KnownProducer {
    pub id: ProducerId,
    pub epoch: ProducerEpoch,
    /// Sequence of its last batch that had one, if that batch is remembered.
    pub last_sequence: Option<i32>,
    /// Time of its last batch, ms since the Unix epoch; -1 while it is unknown.
    pub last_seen_ms: i64,
    /// First offset of its open transaction.
    pub first_open_offset: Option<Offset>,
    /// Number in its last marker.
    pub last_number: Option<TransactionNumber>,
}

/// A log's knowledge of the producer of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerLookup {
    /// Whether the log would take the batch at any sequence, because it has no batch to compare it with.
    pub takes_any_sequence: bool,
    /// Whether the producer is counted for an owner.
    pub has_owner: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Producers {
    known: BTreeMap<i64, Producer>,
    /// Producer ids in the order of their last batches, longest idle first.
    #[serde(skip)]
    by_use: BTreeMap<u64, i64>,
    #[serde(skip)]
    uses: u64,
    /// The owners of producers from `owned_from` on.
    #[serde(skip)]
    owners: ProducerOwners,
    /// Key in `by_use` below which all producers have been idle for [`RETRY_MS`].
    #[serde(skip)]
    owned_from: u64,
    #[serde(skip)]
    uptime_ms: i64,
    /// Producers that were forgotten to make room, and are not in the store's count yet.
    #[serde(skip)]
    evicted: u64,
    /// Batches below this offset may be missing from this state, because they are damaged or were given up.
    #[serde(skip)]
    gaps_below: Offset,
    /// Stored separately in an index, and only if the log has transactions.
    #[serde(skip)]
    pub transactions: Transactions,
}

impl Producer {
    fn new(stamp: &ProducerStamp) -> Self {
        Producer {
            epoch: stamp.epoch.get(),
            batches: VecDeque::new(),
            last_seen_ms: 0,
            active_ms: 0,
            used: 0,
            earlier_end: None,
        }
    }

    fn append(&mut self, header: &BatchHeader, stamp: &ProducerStamp, wall_ms: i64) {
        let is_late_marker = header.is_control() && stamp.epoch.get() < self.epoch;
        if stamp.epoch.get() != self.epoch && !is_late_marker {
            self.epoch = stamp.epoch.get();
            self.batches.clear();
        }
        self.last_seen_ms = wall_ms;
        if let Some(last_sequence) = header.last_sequence() {
            if self.batches.len() == WINDOW {
                self.batches.pop_front();
            }
            self.batches.push_back(RecentBatch {
                first_sequence: stamp.base_sequence,
                last_sequence,
                base_offset: header.base_offset().get(),
                last_offset: header.last_offset().get(),
                append_time_ms: (header.timestamp_type() == TimestampType::LogAppendTime)
                    .then(|| header.max_timestamp()),
            });
        }
    }

    fn check(&self, id: i64, stamp: &ProducerStamp, last_sequence: i32) -> Result<(), AppendError> {
        let epoch = stamp.epoch.get();
        let first = stamp.base_sequence;
        if epoch < self.epoch {
            return Err(AppendError::ProducerFenced {
                current: ProducerEpoch(self.epoch),
                found: ProducerEpoch(epoch),
            });
        }
        let expected = if epoch > self.epoch {
            0
        } else {
            let same = |b: &&RecentBatch| b.first_sequence == first && b.last_sequence == last_sequence;
            if let Some(known) = self.batches.iter().find(same) {
                return Err(AppendError::Duplicate {
                    base_offset: Offset(known.base_offset),
                    last_offset: Offset(known.last_offset),
                    log_append_time: known.append_time_ms,
                });
            }
            match self.batches.back() {
                Some(last) => sequence_plus(last.last_sequence, 1),
                None => 0,
            }
        };
        if first != expected {
            return Err(AppendError::OutOfOrderSequence { producer: id, expected, found: first });
        }
        Ok(())
    }
}

impl Producers {
    /// Lets producers skip the sequences that they may have used in unknown batches below `end`.
    pub fn allow_gaps_below(&mut self, end: Offset) {
        self.gaps_below = self.gaps_below.max(end);
    }

    /// The offset from which a producer may have written unknown batches. Its last marker is only the last resort, because
    /// that may have ended a transaction whose batches are all unknown.
    fn known_to(&self, id: ProducerId, producer: &Producer) -> i64 {
        let last_batch = producer.batches.back().map(|last| last.last_offset.saturating_add(1));
        let last_marker = || self.transactions.of(id).last_ended.map(|(_, offset)| offset.get());
        last_batch.or(producer.earlier_end).or_else(last_marker).unwrap_or(0)
    }

    /// Whether unknown batches from `known_to` on can hold the sequences from `expected` up to `found`.
    fn may_skip(&self, known_to: i64, expected: i32, found: i32) -> bool {
        i64::from(found.wrapping_sub(expected) & i32::MAX) <= self.gaps_below.get().saturating_sub(known_to)
    }

    /// Sets the process's uptime, which idle times are measured against.
    pub fn set_uptime(&mut self, uptime_ms: i64) {
        self.uptime_ms = uptime_ms;
    }

    /// Restores the order of producers that were read from disk. Their idle times are taken relative to the
    /// newest of them rather than to the wall clock, which may have been changed since. Each gets the full
    /// time to expire again.
    pub fn resume(&mut self, uptime_ms: i64) {
        self.uptime_ms = uptime_ms;
        let mut order: Vec<(i64, u64, i64)> =
            self.known.iter().map(|(id, p)| (p.last_seen_ms, p.used, *id)).collect();
        order.sort_unstable();
        let newest_ms = order.last().map_or(0, |(seen_ms, ..)| *seen_ms);
        self.by_use.clear();
        for (used, (seen_ms, _, id)) in (1..).zip(order) {
            let producer = self.known.get_mut(&id).expect("it was just listed");
            producer.active_ms = uptime_ms - age_ms(newest_ms, seen_ms).min(RETRY_MS);
            producer.used = used;
            self.by_use.insert(used, id);
            self.uses = used;
        }
    }

    /// Returns the offset of the first batch from `start` on that its producer may still repeat.
    pub fn first_repeatable(&self, start: Offset) -> Option<Offset> {
        let recent = self.known.values().filter(|producer| self.uptime_ms - producer.active_ms < RETRY_MS);
        let offsets = recent.flat_map(|producer| &producer.batches).map(|batch| Offset(batch.base_offset));
        offsets.filter(|offset| *offset >= start).min()
    }

    /// Looks up the producer of a batch.
    pub fn look_up(&self, stamp: ProducerStamp) -> ProducerLookup {
        let id = stamp.id.get();
        let known = self.known.get(&id);
        ProducerLookup {
            takes_any_sequence: known.is_none_or(|producer| self.has_only_markers(producer, stamp)),
            has_owner: self.owners.is_owned(id),
        }
    }

    /// Whether a known producer has markers in the epoch of a batch, and no batch with a sequence.
    fn has_only_markers(&self, producer: &Producer, stamp: ProducerStamp) -> bool {
        stamp.epoch.get() == producer.epoch
            && producer.batches.is_empty()
            && self.transactions.has_only_markers(stamp.id)
    }

    /// Checks that `count` more producers fit without forgetting one that may still repeat its last batch.
    fn check_room(&self, count: usize) -> Result<(), AppendError> {
        let free = PRODUCERS_MAX.saturating_sub(self.known.len());
        if count <= free {
            return Ok(());
        }
        let last_to_forget = self.by_use.values().nth(count - free - 1);
        if last_to_forget.is_none_or(|id| self.may_repeat(*id)) {
            return Err(AppendError::TooManyProducers { max: PRODUCERS_MAX });
        }
        Ok(())
    }

    /// Whether a producer wrote within [`RETRY_MS`].
    fn may_repeat(&self, id: i64) -> bool {
        self.known.get(&id).is_some_and(|producer| self.uptime_ms - producer.active_ms < RETRY_MS)
    }

    /// Checks that a producer is known, or that its owner may add it.
    pub fn check_room_for(&mut self, id: ProducerId, owner: &ProducerOwner) -> Result<(), AppendError> {
        if self.known.contains_key(&id.get()) {
            return Ok(());
        }
        self.release_idle();
        let left_free = self.owners.count(owner).min(RESERVED_SLOTS);
        self.check_room(left_free + 1)
    }

    /// Removes idle producers from their owners' counts, since any new producer can take their slots.
    fn release_idle(&mut self) {
        for (used, id) in self.by_use.range(self.owned_from..) {
            if self.may_repeat(*id) {
                return;
            }
            self.owners.release(*id);
            self.owned_from = used + 1;
        }
    }

    /// Counts a producer for its owner, unless it is unknown or idle.
    pub fn set_owner(&mut self, id: ProducerId, owner: ProducerOwner) {
        if self.may_repeat(id.get()) {
            self.owners.assign(id.get(), owner);
        }
    }

    /// Returns the owner with the most recent producers.
    pub fn largest_owner(&self) -> Option<&ProducerOwner> {
        self.owners.largest()
    }

    /// Checks that these producer batches, which already have their offsets, may be appended in this order.
    pub fn check(&self, headers: &[BatchHeader]) -> Result<(), AppendError> {
        // State of the producers after the earlier batches of this append.
        let mut staged: BTreeMap<i64, Producer> = BTreeMap::new();
        for (at, header) in headers.iter().enumerate() {
            let (Some(stamp), Some(last_sequence)) = (header.producer(), header.last_sequence()) else {
                continue;
            };
            let id = stamp.id.get();
            let known = staged.get(&id).or_else(|| self.known.get(&id));
            if known.is_none() {
                self.check_room(1)?;
            }
            if let Some(producer) = known {
                match producer.check(id, &stamp, last_sequence) {
                    // A duplicate of a batch in this same append is not in the log, so it must not be
                    // acknowledged.
                    Err(AppendError::Duplicate { base_offset, .. })
                        if base_offset >= headers[0].base_offset() =>
                    {
                        return Err(AppendError::Invalid("the append has the same batch twice".to_owned()));
                    }
                    Err(AppendError::OutOfOrderSequence { .. }) if self.has_only_markers(producer, stamp) => {
                    }
                    Err(AppendError::OutOfOrderSequence { expected, found, .. })
                        if self.may_skip(self.known_to(stamp.id, producer), expected, found) => {}
                    checked => checked?,
                }
                self.transactions.check(header, stamp.id, stamp.epoch.get() > producer.epoch)?;
            }
            if at + 1 < headers.len() {
                let unknown = || Producer::new(&stamp);
                let producer =
                    staged.entry(id).or_insert_with(|| self.known.get(&id).cloned().unwrap_or_else(unknown));
                producer.append(header, &stamp, 0);
            }
        }
        Ok(())
    }

    /// Records a batch that was appended, without checks: the leader has done them.
    pub fn append(&mut self, header: &BatchHeader, wall_ms: i64) {
        let Some(stamp) = header.producer() else { return };
        let id = stamp.id.get();
        if self.known.len() >= PRODUCERS_MAX && !self.known.contains_key(&id) {
            self.make_room(header.is_control() || !self.transactions.is_empty());
        }
        let known_to =
            header.is_control().then(|| Some(self.known_to(stamp.id, self.known.get(&id)?))).flatten();
        let producer = self.touch(id, || Producer::new(&stamp));
        producer.append(header, &stamp, wall_ms);
        producer.earlier_end = known_to.filter(|_| producer.batches.is_empty());
    }

    /// Makes a producer the one that wrote last; `unknown` creates it if need be.
    fn touch(&mut self, id: i64, unknown: impl FnOnce() -> Producer) -> &mut Producer {
        self.uses += 1;
        let producer = self.known.entry(id).or_insert_with(unknown);
        self.by_use.remove(&producer.used);
        self.by_use.insert(self.uses, id);
        (producer.used, producer.active_ms) = (self.uses, self.uptime_ms);
        producer
    }

    /// The producer idle for longest, and its idle time.
    fn idlest(&self) -> Option<(i64, i64)> {
        let (_, id) = self.by_use.first_key_value()?;
        Some((*id, self.uptime_ms - self.known.get(id)?.active_ms))
    }

    /// Forgets the producers idle for longest. With transactions, [`Producers::check_room`] has not made sure that they
    /// are idle enough, so the table grows rather than forget one that may repeat its last batch.
    fn make_room(&mut self, with_transactions: bool) {
        for _ in 0..EVICTION_TRIES {
            let Some((id, idle_ms)) = self.idlest().filter(|_| self.known.len() >= PRODUCERS_MAX) else {
                return;
            };
            let may_grow = with_transactions && self.known.len() < PRODUCERS_WITH_MARKERS_MAX;
            if may_grow && idle_ms < RETRY_MS {
                return;
            }
            self.forget_unless_needed(id, may_grow);
            self.evicted += u64::from(!self.known.contains_key(&id));
        }
    }

    /// Adds the producers that were forgotten to make room since the last call to `total`.
    pub fn count_evicted(&mut self, total: &AtomicU64) {
        if self.evicted > 0 {
            total.fetch_add(std::mem::take(&mut self.evicted), Ordering::Relaxed);
        }
    }

    /// Forgets a known producer, or renews it if its transaction is open or, with `keep_undecided`, its marker may be
    /// above the high watermark.
    fn forget_unless_needed(&mut self, id: i64, keep_undecided: bool) {
        let transactions = &mut self.transactions;
        let producer = ProducerId(id);
        if transactions.of(producer).open.is_some()
            || keep_undecided && transactions.has_undecided_marker(producer)
        {
            self.touch(id, || unreachable!("the producer is known"));
        } else if let Some(forgotten) = self.known.remove(&id) {
            self.by_use.remove(&forgotten.used);
            self.owners.release(id);
            transactions.forget(producer);
        }
    }

    /// Returns the epoch of a producer, if it is known.
    pub fn epoch_of(&self, id: ProducerId) -> Option<ProducerEpoch> {
        self.known.get(&id.get()).map(|producer| ProducerEpoch(producer.epoch))
    }

    /// Returns the offset after the last batch of a producer, if that batch is remembered.
    pub fn end_of(&self, id: ProducerId) -> Option<Offset> {
        let last = self.known.get(&id.get())?.batches.back()?;
        Some(Offset(last.last_offset).plus(1))
    }

    /// Base offsets of the remembered batches and markers.
    pub fn remembered(&self) -> impl Iterator<Item = Offset> {
        let batches = self.known.values().flat_map(|producer| &producer.batches);
        batches.map(|batch| Offset(batch.base_offset)).chain(self.transactions.last_markers())
    }

    /// Forgets producers that have written nothing for `idle_ms`.
    pub fn expire(&mut self, idle_ms: i64) {
        for _ in 0..self.known.len() {
            let Some((id, _)) = self.idlest().filter(|(_, idle_for_ms)| *idle_for_ms >= idle_ms) else {
                return;
            };
            self.forget_unless_needed(id, true);
        }
    }

    /// Sets the times of producers that are in the future, or unknown, to the present.
    pub fn date_from_future(&mut self, wall_ms: i64) {
        for producer in self.known.values_mut() {
            producer.last_seen_ms = producer.last_seen_ms.min(wall_ms);
        }
    }

    /// Returns at most `max` producers, ordered by id.
    pub fn list(&self, max: usize) -> Vec<KnownProducer> {
        let known = self.known.iter().take(max);
        known
            .map(|(id, producer)| KnownProducer {
                id: ProducerId(*id),
                epoch: ProducerEpoch(producer.epoch),
                last_sequence: producer.batches.back().map(|batch| batch.last_sequence),
                last_seen_ms: Some(producer.last_seen_ms)
                    .filter(|at_ms| *at_ms != TIME_UNKNOWN)
                    .unwrap_or(-1),
                first_open_offset: self.transactions.of(ProducerId(*id)).open,
                last_number: self.transactions.of(ProducerId(*id)).last_ended.map(|(number, _)| number),
            })
            .collect()
    }

    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.known.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::testing::batch_of;

    fn header(id: i64, epoch: i16, sequence: i32, count: i32, base_offset: i64) -> BatchHeader {
        let mut bytes = batch_of(id, epoch, sequence, count, b"x");
        strandline_record::write_base_offset(&mut bytes, Offset(base_offset));
        BatchHeader::parse(&bytes).unwrap()
    }

    fn offer(producers: &mut Producers, header: BatchHeader) -> Result<(), AppendError> {
        producers.check(&[header])?;
        producers.append(&header, 0);
        Ok(())
    }

    #[test]
    fn a_producer_continues_where_it_ended_and_a_gap_is_refused() {
        let mut producers = Producers::default();
        offer(&mut producers, header(1, 0, 0, 3, 0)).unwrap();
        offer(&mut producers, header(1, 0, 3, 2, 3)).unwrap();
        let gap = offer(&mut producers, header(1, 0, 6, 1, 5));
        assert!(matches!(gap, Err(AppendError::OutOfOrderSequence { expected: 5, found: 6, .. })), "{gap:?}");
    }

    #[test]
    fn the_last_five_batches_are_recognised_and_older_ones_are_out_of_order() {
        let mut producers = Producers::default();
        for n in 0..6 {
            offer(&mut producers, header(1, 0, n, 1, 100 + i64::from(n))).unwrap();
        }
        let again = offer(&mut producers, header(1, 0, 1, 1, 106));
        assert!(matches!(again, Err(AppendError::Duplicate { base_offset: Offset(101), .. })), "{again:?}");
        let older = offer(&mut producers, header(1, 0, 0, 1, 106));
        assert!(matches!(older, Err(AppendError::OutOfOrderSequence { .. })), "{older:?}");
    }

    #[test]
    fn sequences_wrap_to_zero() {
        let mut producers = Producers::default();
        offer(&mut producers, header(1, 0, i32::MAX - 1, 2, 0)).unwrap();
        offer(&mut producers, header(1, 0, 0, 1, 2)).unwrap();
        let mut producers = Producers::default();
        offer(&mut producers, header(1, 0, i32::MAX, 3, 0)).unwrap();
        offer(&mut producers, header(1, 0, 2, 1, 3)).unwrap();
    }

    #[test]
    fn a_new_epoch_begins_at_sequence_zero_and_fences_the_old_one() {
        let mut producers = Producers::default();
        offer(&mut producers, header(1, 0, 7, 1, 0)).unwrap();
        let gap = offer(&mut producers, header(1, 1, 8, 1, 1));
        assert!(matches!(gap, Err(AppendError::OutOfOrderSequence { expected: 0, .. })), "{gap:?}");
        offer(&mut producers, header(1, 1, 0, 1, 1)).unwrap();
        let old = offer(&mut producers, header(1, 0, 8, 1, 2));
        assert!(matches!(old, Err(AppendError::ProducerFenced { .. })), "{old:?}");
    }

    #[test]
    fn batches_of_one_append_are_checked_in_sequence() {
        let producers = Producers::default();
        producers.check(&[header(1, 0, 4, 2, 0), header(2, 0, 0, 1, 2), header(1, 0, 6, 1, 3)]).unwrap();
        let gap = producers.check(&[header(1, 0, 4, 2, 0), header(1, 0, 7, 1, 2)]);
        assert!(matches!(gap, Err(AppendError::OutOfOrderSequence { .. })), "{gap:?}");
        let twice = producers.check(&[header(1, 0, 4, 2, 0), header(1, 0, 4, 2, 2)]);
        assert!(matches!(twice, Err(AppendError::Invalid(_))), "{twice:?}");
    }

    #[test]
    fn an_idle_producer_is_forgotten_and_may_begin_at_any_sequence() {
        let mut producers = Producers::default();
        producers.set_uptime(1_000);
        producers.append(&header(1, 0, 0, 1, 0), 0);
        producers.set_uptime(2_000);
        producers.append(&header(2, 0, 0, 1, 1), 0);
        producers.expire(1_000);
        assert_eq!(producers.len(), 1);
        offer(&mut producers, header(1, 0, 9, 1, 2)).unwrap();
    }

    /// Serializes the state and reads it back, as a restarted process does with its index file.
    fn restarted(producers: &Producers, uptime_ms: i64) -> Producers {
        let mut read: Producers = postcard::from_bytes(&postcard::to_vec(producers).unwrap()).unwrap();
        read.resume(uptime_ms);
        read
    }

    #[test]
    fn a_wall_clock_jump_forgets_no_producer_that_may_retry() {
        const YEAR_MS: i64 = 365 * 86_400_000;
        let mut producers = Producers::default();
        // The clock was a year behind for the first batch, and a year ahead for the second.
        producers.append(&header(1, 0, 0, 1, 0), 10 * YEAR_MS);
        producers.append(&header(2, 0, 0, 1, 1), 12 * YEAR_MS);
        producers.append(&header(3, 0, 0, 1, 2), 11 * YEAR_MS);
        producers.set_uptime(60_000);
        producers.expire(86_400_000);
        let mut producers = restarted(&producers, 5);
        producers.set_uptime(60_000);
        producers.expire(86_400_000);
        for id in 1..=3 {
            let again = offer(&mut producers, header(id, 0, 0, 1, 9));
            assert!(matches!(again, Err(AppendError::Duplicate { .. })), "{again:?}");
        }
        producers.set_uptime(86_400_005);
        producers.expire(86_400_000);
        assert_eq!(producers.len(), 0);
    }

    #[test]
    fn new_producer_ids_never_evict_a_producer_that_may_retry() {
        let mut producers = Producers::default();
        producers.set_uptime(1_000);
        offer(&mut producers, header(0, 0, 0, 1, 0)).unwrap();
        producers.set_uptime(2_000);
        for id in 1..PRODUCERS_MAX as i64 {
            offer(&mut producers, header(id, 0, 0, 1, id)).unwrap();
        }
        let new = header(1 << 40, 0, 0, 1, 1 << 40);
        let refused = offer(&mut producers, new);
        assert!(matches!(refused, Err(AppendError::TooManyProducers { .. })), "{refused:?}");
        let again = offer(&mut producers, header(0, 0, 0, 1, 1 << 40));
        assert!(matches!(again, Err(AppendError::Duplicate { .. })), "{again:?}");
        offer(&mut producers, header(7, 0, 1, 1, 1 << 40)).unwrap();
        // They are still refused after a restart.
        let mut producers = restarted(&producers, 10);
        assert!(offer(&mut producers, new).is_err());
        // Later the producer idle for longest is forgotten.
        producers.set_uptime(10 + RETRY_MS);
        offer(&mut producers, new).unwrap();
        assert_eq!((producers.len(), producers.by_use.len()), (PRODUCERS_MAX, PRODUCERS_MAX));
        assert!(!producers.known.contains_key(&0) && producers.known.contains_key(&7));
        let total = AtomicU64::new(0);
        (0..2).for_each(|_| producers.count_evicted(&total));
        assert_eq!(total.into_inner(), 1);
    }

    fn user(name: &str) -> ProducerOwner {
        ProducerOwner { user: name.into(), ..ProducerOwner::default() }
    }

    /// Adds new producers of a user as a leader does, until one is refused or there are `max`. Returns their number.
    fn add_producers(producers: &mut Producers, name: &str, max: usize) -> usize {
        let owner = user(name);
        for added in 0..max {
            let id = ProducerId(producers.uses as i64);
            if producers.check_room_for(id, &owner).is_err() {
                return added;
            }
            offer(producers, header(id.get(), 0, 0, 1, id.get())).unwrap();
            producers.set_owner(id, owner.clone());
        }
        max
    }

    #[test]
    fn the_owner_with_the_most_producers_is_refused_first() {
        let mut producers = Producers::default();
        assert_eq!(add_producers(&mut producers, "careless", usize::MAX), 45_000);
        assert_eq!(add_producers(&mut producers, "careful", 1_000), 1_000);
        assert_eq!(add_producers(&mut producers, "careless", usize::MAX), 0);
        producers.check_room_for(ProducerId(7), &user("careless")).expect("a known producer goes on");
        assert_eq!(add_producers(&mut producers, "also careless", usize::MAX), 2_000);
        assert_eq!(add_producers(&mut producers, "careful", 100), 100);
        assert_eq!(producers.largest_owner(), Some(&user("careless")));

        // A new leader knows no owners, and still keeps half of the free slots.
        let mut producers = restarted(&producers, 10);
        producers.uses = PRODUCERS_MAX as u64;
        assert_eq!(add_producers(&mut producers, "careless", usize::MAX), 950);
        assert_eq!(add_producers(&mut producers, "careful", 100), 100);
    }

    #[test]
    fn idle_producers_do_not_count_for_their_owner() {
        let mut producers = Producers::default();
        assert_eq!(add_producers(&mut producers, "steady", 20_000), 20_000);
        producers.set_uptime(RETRY_MS);
        assert_eq!(add_producers(&mut producers, "careless", usize::MAX), 45_000);
        assert_eq!(add_producers(&mut producers, "steady", 100), 100);
        producers.set_uptime(2 * RETRY_MS);
        producers.expire(RETRY_MS);
        assert_eq!(producers.owners, ProducerOwners::default());
    }
}
