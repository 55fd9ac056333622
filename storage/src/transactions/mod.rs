//! Transactions of one log (KIP-98): the open ones, the last marker of each producer, and the aborted ones of the
//! newest segment. Pure. Derived from the batches as they are appended, on followers too; stored with the producers in
//! the segments' indexes (see [`crate::index`]) and truncated with the log.
//!
//! A producer's first transactional batch opens a transaction, and its next marker ends it. A transaction is *decided*
//! once that marker is below the high watermark; until then another leader may not have it. The *last stable offset* is
//! the first offset of the oldest transaction that is not decided, or else the high watermark.
//!
//! ```text
//!   a1  b1  a2  commit(a)  c1  abort(b)  c2 │ commit(c)        last stable offset: c1
//!                                     high watermark
//! ```
//!
//! A segment is closed at 65 536 aborted transactions, so that its list stays at about 2 MiB. A lost index is rebuilt
//! from the index before it, with the checksums of all batches verified, because one wrong bit could hide a marker.
//! The index of a compacted segment is rebuilt from the log's first transaction: an earlier index may show a
//! transaction as open whose marker was removed.
//!
//! A producer is forgotten only after its marker is replicated, because the marker's number keeps late batches out.
//! Retention and compaction stop at the last stable offset, and on the leader at the oldest unconfirmed marker, which
//! the next leader must find. DeleteRecords stops only at the high watermark, since an operator asked for it; the last
//! stable offset then rises to the log start. A log without a transactional batch reports its last stable offset
//! without a lock. If a log's transactions cannot be read, readers of committed records get nothing from it, and
//! retention waits.

mod aborted;
#[cfg(test)]
mod tests;

pub(crate) use aborted::{AbortedIndex, SegmentTransactions, SkippedRange};

use crate::damage::DamagedRange;
use crate::error::AppendError;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use strandline_record::{
    AbortedTransaction, BatchHeader, Marker, Offset, ProducerId, TransactionNumber, TransactionOutcome,
};

/// Ended transactions that are tracked one by one until they are decided. Beyond that the oldest two count as one,
/// which only delays the last stable offset.
const UNDECIDED_MAX: usize = 4096;

/// The transactions of one producer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProducerProgress {
    /// First offset of the open transaction.
    pub open: Option<Offset>,
    /// Number and offset of the last marker.
    pub last_ended: Option<(TransactionNumber, Offset)>,
    /// Whether a batch of records was seen, and not only markers.
    has_written: bool,
}

/// A transaction whose marker is not known to be below the high watermark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct UndecidedTransaction {
    first_offset: Offset,
    marker_offset: Offset,
}

/// The transactions of a log at one offset.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transactions {
    /// A subset of the producers in [`crate::producers::Producers`].
    producers: BTreeMap<ProducerId, ProducerProgress>,
    /// The open transactions by their first offsets.
    open: BTreeMap<Offset, ProducerId>,
    /// Both offsets increase. A transaction is left out if another began earlier and ended later.
    undecided: VecDeque<UndecidedTransaction>,
    /// The transactions aborted in the newest segment.
    aborted: AbortedIndex,
    /// An offset that the high watermark has reached.
    #[serde(skip)]
    decided_to: Offset,
}

impl Transactions {
    /// Whether this is the state of a log that never had a transaction.
    pub fn is_empty(&self) -> bool {
        self.producers.is_empty() && self.undecided.is_empty() && self.aborted.is_empty()
    }

    pub fn of(&self, producer: ProducerId) -> ProducerProgress {
        self.producers.get(&producer).copied().unwrap_or_default()
    }

    /// Whether a producer has markers here, but no batch of records was seen.
    pub fn has_only_markers(&self, producer: ProducerId) -> bool {
        self.producers.get(&producer).is_some_and(|progress| !progress.has_written)
    }

    /// Checks that a producer's batch does not get mixed into its open transaction. `new_epoch`: the batch has a higher
    /// epoch than the producer had.
    pub fn check(
        &self,
        header: &BatchHeader,
        producer: ProducerId,
        new_epoch: bool,
    ) -> Result<(), AppendError> {
        match self.of(producer).open {
            Some(first_offset) if new_epoch || !header.is_transactional() => {
                Err(AppendError::TransactionOpen { producer, first_offset })
            }
            _ => Ok(()),
        }
    }

    /// Records a batch that was appended, without checks: the leader has done them. `batch` is read only if it is a
    /// control batch.
    pub fn append(&mut self, header: &BatchHeader, batch: &[u8]) {
        let Some(stamp) = header.producer().filter(|_| header.is_transactional()) else { return };
        let offset = header.base_offset();
        if !header.is_control() {
            let progress = self.producers.entry(stamp.id).or_default();
            progress.has_written = true;
            if progress.open.is_none() {
                progress.open = Some(offset);
                self.open.insert(offset, stamp.id);
            }
        } else if let Some(marker) = Marker::from_batch(batch) {
            self.end(&marker, offset);
        }
    }

    fn end(&mut self, marker: &Marker, marker_offset: Offset) {
        let progress = self.producers.entry(marker.producer).or_default();
        progress.last_ended = Some((marker.number, marker_offset));
        let Some(first_offset) = progress.open.take() else { return };
        self.open.remove(&first_offset);
        if marker.outcome == TransactionOutcome::Aborted {
            let aborted = AbortedTransaction { producer: marker.producer, first_offset, marker_offset };
            self.aborted.push(aborted, self.oldest_open().unwrap_or(marker_offset.plus(1)));
        }
        if marker_offset < self.decided_to {
            return;
        }
        while self.undecided.back().is_some_and(|last| last.first_offset >= first_offset) {
            self.undecided.pop_back();
        }
        self.undecided.push_back(UndecidedTransaction { first_offset, marker_offset });
        if self.undecided.len() > UNDECIDED_MAX
            && let Some(oldest) = self.undecided.pop_front()
        {
            self.undecided[0].first_offset = oldest.first_offset;
        }
    }

    /// Adds a damaged range that follows the batches so far to `skipped`.
    pub(crate) fn skip(&self, range: &DamagedRange, skipped: &mut Vec<SkippedRange>) {
        let open_from = self.oldest_open().filter(|_| range.may_hold_marker);
        match skipped.last_mut().filter(|last| last.offsets.end == range.from.offset) {
            Some(last) => {
                (last.offsets.end, last.open_from) = (range.to.offset, last.open_from.or(open_from))
            }
            None => skipped.push(SkippedRange { offsets: range.offsets(), open_from }),
        }
    }

    /// Notes that the high watermark has reached `offset`.
    pub fn decide_to(&mut self, offset: Offset) {
        self.decided_to = offset;
        while self.undecided.front().is_some_and(|oldest| oldest.marker_offset < offset) {
            self.undecided.pop_front();
        }
    }

    /// Returns the last stable offset for a high watermark.
    pub fn last_stable_offset(&self, high_watermark: Offset) -> Offset {
        let decided = self.undecided.partition_point(|ended| ended.marker_offset < high_watermark);
        let ended = self.undecided.get(decided).map(|ended| ended.first_offset);
        ended.into_iter().chain(self.oldest_open()).fold(high_watermark, Offset::min)
    }

    fn oldest_open(&self) -> Option<Offset> {
        self.open.keys().next().copied()
    }

    /// First offset and producer of each open transaction, oldest first.
    pub fn open(&self) -> impl Iterator<Item = (Offset, ProducerId)> {
        self.open.iter().map(|(first_offset, producer)| (*first_offset, *producer))
    }

    /// Whether the last marker of a producer may still be at or above the high watermark.
    pub fn has_undecided_marker(&self, producer: ProducerId) -> bool {
        self.of(producer).last_ended.is_some_and(|(_, offset)| offset >= self.decided_to)
    }

    /// The producers for which [`Transactions::has_undecided_marker`] holds.
    pub fn with_undecided_marker(&self) -> impl Iterator<Item = ProducerId> {
        self.producers.keys().copied().filter(|producer| self.has_undecided_marker(*producer))
    }

    /// Offsets of the producers' last markers.
    pub fn last_markers(&self) -> impl Iterator<Item = Offset> {
        self.producers.values().filter_map(|progress| Some(progress.last_ended?.1))
    }

    /// Forgets a producer, which must have no open transaction.
    pub fn forget(&mut self, producer: ProducerId) {
        let forgotten = self.producers.remove(&producer);
        assert!(forgotten.is_none_or(|progress| progress.open.is_none()), "an open transaction is kept");
    }

    /// The transactions aborted in the newest segment.
    pub fn aborted(&self) -> &AbortedIndex {
        &self.aborted
    }

    /// Empties the list of aborted transactions, for another segment.
    pub fn clear_aborted(&mut self) {
        self.aborted = AbortedIndex::default();
    }

    /// Returns what readers need of the newest segment, which ends at `end`.
    pub fn of_segment(&self, end: Offset, skipped: Vec<SkippedRange>) -> SegmentTransactions {
        SegmentTransactions {
            aborted: self.aborted.clone(),
            end,
            ended_to: self.oldest_open().unwrap_or(end),
            skipped,
        }
    }
}
