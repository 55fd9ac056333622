//! Transactions as the node uses them: markers, the state of producers, and the last stable offset.
//! [`crate::transactions`] has the terms, and [`super::aborted`] the reads.
//!
//! The state is loaded with that of the producers. A call that finds it missing, after a start or a truncation, reads
//! the newest index and the batches after it; [`PartitionLog::prepare_append`] does that ahead of time.

use super::append::{AppendOutcome, rejected};
use super::{LogState, PartitionLog};
use crate::error::{AppendError, ReadError};
use crate::producers::Producers;
use crate::transactions::SkippedRange;
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use strandline_record::{
    BatchHeader, HEADER_BYTES, LeaderEpoch, Marker, Offset, ProducerEpoch, ProducerId, TransactionNumber,
    write_base_offset, write_leader_epoch,
};

/// The transactions of one producer in one log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerTransaction {
    /// The highest epoch of its batches and markers. While a transaction is open, that of its batches.
    pub epoch: ProducerEpoch,
    /// First offset of its open transaction; may be below the log start.
    pub open: Option<Offset>,
    /// Number and offset of its last marker. A replica that began to copy the log after that marker does not know it.
    pub last_ended: Option<(TransactionNumber, Offset)>,
}

/// A transaction that has batches in a log, but no marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenTransaction {
    pub producer: ProducerId,
    /// The epoch of its batches.
    pub epoch: ProducerEpoch,
    /// Offset of its first record; may be below the log start.
    pub first_offset: Offset,
    /// Number and offset of the producer's last marker, which ended an earlier transaction.
    pub last_ended: Option<(TransactionNumber, Offset)>,
}

/// The offsets that building the state of transactions depends on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TransactionBounds {
    /// Offset of the first transactional batch or marker; `None` if the log never had one.
    pub first: Option<Offset>,
    /// The highest offset that the high watermark has reached in this process, at most the log end.
    pub decided_to: Offset,
}

impl TransactionBounds {
    /// Whether a batch below `end` may be transactional.
    pub fn begin_below(&self, end: Offset) -> bool {
        self.first.is_some_and(|first| first < end)
    }
}

impl PartitionLog {
    /// Whether the log ever had a transactional batch or a marker. Takes no lock.
    pub fn has_transactions(&self) -> bool {
        self.transactional.load(Ordering::Acquire)
    }

    /// Makes [`has_transactions`](Self::has_transactions) agree with the batches. Returns whether it has changed.
    pub(crate) fn publish_transactions(&self, state: &LogState) -> bool {
        state.transactions.first.is_some() && !self.transactional.swap(true, Ordering::AcqRel)
    }

    /// Appends a marker as the leader of `epoch`. It ends the producer's open transaction, if there is one, and raises
    /// the producer's epoch to the marker's; it never lowers it. The caller decides whether the marker is due: the log
    /// compares no numbers.
    ///
    /// A marker may use the reserve of a full disk, because an open transaction keeps retention from making room.
    ///
    /// # Panics
    /// If `epoch` is older than that of the last batch. A leader's epoch is never older than its log's.
    pub fn append_marker(
        self: &Arc<Self>,
        marker: &Marker,
        epoch: LeaderEpoch,
        wall_ms: i64,
    ) -> Result<AppendOutcome, AppendError> {
        if marker.producer.get() < 0 || marker.epoch.get() < 0 {
            return Err(AppendError::Invalid("a marker needs a producer id and an epoch".to_owned()));
        }
        let mut bytes = marker.to_batch(wall_ms).to_vec();
        match self.shared.admit(bytes.len()) {
            Ok(()) | Err(AppendError::StorageFull) => {}
            Err(error) => return Err(error),
        }
        write_leader_epoch(&mut bytes, epoch);
        let mut state = self.lock();
        state.usable()?;
        assert!(state.epochs.last().is_none_or(|last| last <= epoch), "a leader's epoch follows the log's");
        let offset = state.end;
        write_base_offset(&mut bytes, offset);
        let header = BatchHeader::parse(&bytes).map_err(rejected)?;
        self.write_batches(&mut state, &Bytes::from(bytes), &[header], self.shared.time(wall_ms), &[], true)?;
        drop(state);
        self.after_append();
        Ok(AppendOutcome {
            base_offset: offset,
            last_offset: offset,
            log_append_time: None,
            written: true,
            repeats: Vec::new(),
        })
    }

    /// Returns the transactions of a producer; `None` if the log has never seen it or has forgotten it. A producer is
    /// not forgotten while its transaction is open or its last marker is at or above the high watermark.
    ///
    /// Fails with [`ReadError::DamagedRange`] if its transaction seems open, but may have ended in a damaged range.
    pub fn producer_transaction(
        self: &Arc<Self>,
        id: ProducerId,
    ) -> Result<Option<ProducerTransaction>, ReadError> {
        self.find_producer_transaction(&mut self.lock(), id)
    }

    /// Like [`producer_transaction`](Self::producer_transaction), for a caller that concludes that a marker is missing.
    ///
    /// Also fails with [`ReadError::DamagedRange`] if a damaged range may hide a later transaction of the producer.
    pub fn latest_producer_transaction(
        self: &Arc<Self>,
        id: ProducerId,
    ) -> Result<Option<ProducerTransaction>, ReadError> {
        let mut state = self.lock();
        let found = self.find_producer_transaction(&mut state, id)?;
        if found.is_some_and(|found| found.open.is_some()) {
            return Ok(found);
        }
        let last_marker = found.and_then(|found| found.last_ended).map(|(_, offset)| offset);
        let mut ranges = state.ranges_hiding_transactions();
        match ranges.find(|range| last_marker.is_none_or(|marker| marker < range.start)) {
            Some(range) => Err(ReadError::DamagedRange { from: range.start, to: range.end }),
            None => Ok(found),
        }
    }

    fn find_producer_transaction(
        self: &Arc<Self>,
        state: &mut LogState,
        id: ProducerId,
    ) -> Result<Option<ProducerTransaction>, ReadError> {
        let found = self.with_producers(state, |producers| {
            let progress = producers.transactions.of(id);
            let epoch = producers.epoch_of(id)?;
            Some(ProducerTransaction { epoch, open: progress.open, last_ended: progress.last_ended })
        })?;
        found.and_then(|found| found.open).map_or(Ok(()), |first| state.check_open(first))?;
        Ok(found)
    }

    /// Whether the log knows a producer only by its markers. It then accepts any sequence in their epoch.
    pub fn has_only_markers_of(self: &Arc<Self>, id: ProducerId) -> bool {
        let found =
            self.with_producers(&mut self.lock(), |producers| producers.transactions.has_only_markers(id));
        matches!(found, Ok(true))
    }

    /// Returns [`AppendError::Duplicate`] if `batch` repeats one that the log remembers. It appends nothing, so it also
    /// serves for a batch whose transaction has ended.
    pub fn duplicate_of(self: &Arc<Self>, batch: &[u8]) -> Option<AppendError> {
        let mut header = *batch.first_chunk::<HEADER_BYTES>()?;
        let mut state = self.lock();
        write_base_offset(&mut header, state.end);
        let header = BatchHeader::parse(&header).ok()?;
        let refusal = self.with_producers(&mut state, |producers| producers.check(&[header])).ok()?.err();
        refusal.filter(|refusal| matches!(refusal, AppendError::Duplicate { .. }))
    }

    /// Returns the open transactions, oldest first, without those that may have ended in a damaged range. Takes no
    /// lock for a log without transactions.
    pub fn open_transactions(self: &Arc<Self>) -> Result<Vec<OpenTransaction>, ReadError> {
        if !self.has_transactions() {
            return Ok(Vec::new());
        }
        let mut state = self.lock();
        let mut open: Vec<OpenTransaction> = self.with_producers(&mut state, |producers| {
            let describe = |(first_offset, producer)| {
                let last_ended = producers.transactions.of(producer).last_ended;
                Some(OpenTransaction {
                    producer,
                    epoch: producers.epoch_of(producer)?,
                    first_offset,
                    last_ended,
                })
            };
            producers.transactions.open().filter_map(describe).collect()
        })?;
        open.retain(|open| state.check_open(open.first_offset).is_ok());
        Ok(open)
    }

    /// Returns the last stable offset, up to which readers of committed records may read: the first offset of the
    /// oldest transaction that is open or whose marker is not below `high_watermark`. It is at most the high watermark,
    /// and no transaction holds it below the log start. Takes no lock for a log without transactions.
    ///
    /// While the state of a log with transactions cannot be read, it is the log start. Do not give that to a consumer
    /// as its starting offset: use [`exact_last_stable_offset`](Self::exact_last_stable_offset).
    pub fn last_stable_offset(self: &Arc<Self>, high_watermark: Offset) -> Offset {
        self.try_last_stable_offset(high_watermark).unwrap_or_else(|_| self.log_start().min(high_watermark))
    }

    /// Like [`last_stable_offset`](Self::last_stable_offset), but fails if the log has transactions and cannot be read.
    pub fn try_last_stable_offset(self: &Arc<Self>, high_watermark: Offset) -> Result<Offset, ReadError> {
        if !self.has_transactions() {
            return Ok(high_watermark);
        }
        let mut state = self.lock();
        self.with_producers(&mut state, |_| ())?;
        Ok(state.last_stable_offset(high_watermark))
    }

    /// Like [`try_last_stable_offset`](Self::try_last_stable_offset), but fails while a damaged range may hide an open
    /// transaction. The last stable offset then stays before that range, and may have been higher.
    pub fn exact_last_stable_offset(self: &Arc<Self>, high_watermark: Offset) -> Result<Offset, ReadError> {
        if !self.has_transactions() {
            return Ok(high_watermark);
        }
        let mut state = self.lock();
        self.with_producers(&mut state, |_| ())?;
        match state.range_hiding_transaction().filter(|range| range.start < high_watermark) {
            Some(range) => Err(ReadError::DamagedRange { from: range.start.max(state.start), to: range.end }),
            None => Ok(state.last_stable_offset(high_watermark)),
        }
    }

    /// Like [`last_stable_offset`](Self::last_stable_offset), but never waits for the disk. `None`: the state is not in
    /// memory.
    pub fn cached_last_stable_offset(&self, high_watermark: Offset) -> Option<Offset> {
        if !self.has_transactions() {
            return Some(high_watermark);
        }
        let state = self.lock();
        state.append_state.is_some().then(|| state.last_stable_offset(high_watermark))
    }

    /// Keeps retention and compaction below the oldest marker that this leader has not yet confirmed to the cluster, so
    /// that every replica that may lead next has it. `None`: all are confirmed, or this node does not lead.
    pub fn set_unconfirmed_marker(&self, oldest: Option<Offset>) {
        self.lock().unconfirmed_marker = oldest;
    }

    /// Loads the state of a log with transactions without holding its lock. A failure is noted in the log, and
    /// [`LogState::removal_bound`] then allows nothing.
    pub(crate) fn restore_transactions(self: &Arc<Self>) {
        if self.has_transactions() {
            let _ = self.load_unlocked();
        }
    }

    /// Calls `read` with the producers, which are loaded first if need be.
    pub(super) fn with_producers<T>(
        self: &Arc<Self>,
        state: &mut LogState,
        read: impl FnOnce(&Producers) -> T,
    ) -> Result<T, ReadError> {
        state.check_readable(state.start)?;
        let found = state.load(&self.shared, self.tp).map(|append_state| read(&append_state.producers));
        found.map_err(|fault| self.read_error(state, fault))
    }
}

impl LogState {
    /// Checks that the transaction that seems open from `first` on has not ended in a damaged range.
    fn check_open(&self, first: Offset) -> Result<(), ReadError> {
        self.append_state
            .iter()
            .try_for_each(|append_state| SkippedRange::check(&append_state.skipped, &(first..first.plus(1))))
    }

    /// The damaged ranges around which the state was built, and which may hold batches of transactions.
    fn ranges_hiding_transactions(&self) -> impl Iterator<Item = &Range<Offset>> {
        let skipped = self.append_state.iter().flat_map(|append_state| &append_state.skipped);
        let ranges = skipped.map(|range| &range.offsets);
        ranges.filter(|range| range.end > self.start && self.transactions.begin_below(range.end))
    }

    /// The first damaged range in which an open transaction may begin.
    fn range_hiding_transaction(&self) -> Option<&Range<Offset>> {
        self.ranges_hiding_transactions().next()
    }

    /// The last stable offset, or the start of a damaged range that may hide an earlier one.
    pub(crate) fn last_stable_offset(&self, high_watermark: Offset) -> Offset {
        let known = self.known_last_stable_offset(high_watermark);
        self.range_hiding_transaction().map_or(known, |range| known.min(range.start.max(self.start)))
    }

    /// The last stable offset of the known transactions; the log start while their state is not loaded.
    fn known_last_stable_offset(&self, high_watermark: Offset) -> Offset {
        let stable = match &self.append_state {
            _ if self.transactions.first.is_none() => high_watermark,
            Some(append_state) => append_state.producers.transactions.last_stable_offset(high_watermark),
            None => self.start,
        };
        stable.max(self.start).min(high_watermark)
    }

    /// The offset below which retention and compaction may remove batches.
    pub(crate) fn removal_bound(&self) -> Offset {
        let stable = self.known_last_stable_offset(self.retention_bound);
        let stable = self.uncopied.map_or(stable, |first| first.min(stable));
        self.unconfirmed_marker.map_or(stable, |marker| marker.min(stable))
    }
}
