//! Keeps the batches of an idempotent producer in order while the log has none of them.
//!
//! A log takes any sequence from a producer that it does not know, because it may have lost the earlier batches: by
//! expiry, retention, an unclean election, or with a deleted topic of the same name. It cannot tell that from a batch
//! that has overtaken an earlier one. The earlier one was then refused by this leader, or went to another.
//!
//! **A batch is the first of its producer in the log only if the leader has refused no earlier one.** If an earlier one
//! may have gone to another leader, the batch is *doubted*: it is refused once unless its sequence is 0. The producer
//! repeats its oldest batch first, which settles the question.
//!
//! A batch is doubted if its producer is too new to have been forgotten, or is Java's, which does not wait for a former
//! leader. No other is, because KafkaJS can lose or double records when it repeats a request of which a part has failed.

use crate::error::ServeError;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;
use strandline_record::{LeaderEpoch, ProducerId, ProducerStamp};
use strandline_storage::AppendError;

/// Most producers whose refused batch a leader remembers.
const PRODUCERS_MAX: usize = 10_000;

/// The batches that a replica has refused as the leader, of producers that the log does not know.
#[derive(Debug)]
pub(super) struct FirstBatches {
    /// The sequence of each producer's earliest refused batch, by [`series_of`].
    earliest: BTreeMap<u64, i32>,
    /// The epoch in which the replica last led.
    epoch: LeaderEpoch,
    /// The next producer id when the replica was opened. Older producers may have been forgotten with a deleted topic,
    /// or by the restart.
    opened_at_id: i64,
}

impl FirstBatches {
    /// Creates the record of a replica that is opened when the cluster's next producer id is `next_id`.
    pub fn new(next_id: i64) -> Self {
        FirstBatches { earliest: BTreeMap::new(), epoch: LeaderEpoch(0), opened_at_id: next_id }
    }

    /// Begins a leadership. Forgets all refusals if another leader may have appended those batches meanwhile.
    pub fn lead(&mut self, epoch: LeaderEpoch) {
        if epoch.0 > self.epoch.0.saturating_add(1) {
            self.earliest.clear();
        }
        self.epoch = epoch;
    }

    /// Whether the log would still know a producer that had written to it. `new_ids` are those of the last minutes.
    pub fn cannot_be_forgotten(&self, producer: ProducerId, new_ids: Range<i64>) -> bool {
        new_ids.contains(&producer.get()) && producer.get() >= self.opened_at_id
    }

    /// Checks that a batch may be the first of its producer in the log.
    pub fn check(&self, stamp: ProducerStamp, is_doubted: bool) -> Result<(), ServeError> {
        let producer = stamp.id.get();
        let found = stamp.base_sequence;
        if found == 0 {
            return Ok(());
        }
        match self.earliest.get(&series_of(stamp)).copied() {
            Some(earliest) if found == earliest => Ok(()),
            Some(earliest) if follows(found, earliest) => {
                let gap = AppendError::OutOfOrderSequence { producer, expected: earliest, found };
                Err(ServeError::OutOfOrderSequence(gap.to_string()))
            }
            _ if is_doubted => Err(ServeError::SequenceUnconfirmed { producer, sequence: found }),
            _ => Ok(()),
        }
    }

    /// Notes that a batch was not appended, by [`FirstBatches::check`] or for any other reason.
    pub fn refused(&mut self, stamp: ProducerStamp) {
        let series = series_of(stamp);
        if self.earliest.len() >= PRODUCERS_MAX && !self.earliest.contains_key(&series) {
            self.forget_neighbour_of(series);
        }
        let earliest = self.earliest.entry(series).or_insert(stamp.base_sequence);
        if follows(*earliest, stamp.base_sequence) {
            *earliest = stamp.base_sequence;
        }
    }

    /// Notes that the log has a batch of the producer, and keeps its order from now on.
    pub fn appended(&mut self, stamp: ProducerStamp) {
        self.earliest.remove(&series_of(stamp));
    }

    /// Forgets an arbitrary producer. If the oldest went, too many producers that retry in turn would all lose their
    /// entries before they return.
    fn forget_neighbour_of(&mut self, series: u64) {
        let next = self.earliest.range(series..).next().or(self.earliest.first_key_value());
        if let Some((&neighbour, _)) = next {
            self.earliest.remove(&neighbour);
        }
    }
}

/// Returns a hash of producer id and epoch. Each epoch numbers its batches anew.
fn series_of(stamp: ProducerStamp) -> u64 {
    let mut hasher = DefaultHasher::new();
    (stamp.id.get(), stamp.epoch.get()).hash(&mut hasher);
    hasher.finish()
}

/// Whether `sequence` comes after `other`, where 0 comes after `i32::MAX`.
fn follows(sequence: i32, other: i32) -> bool {
    let distance = sequence.wrapping_sub(other) & i32::MAX;
    (1..=i32::MAX / 2).contains(&distance)
}

#[cfg(test)]
mod tests {
    use super::*;
    use Response::{Appended, OutOfOrder, Retry};
    use strandline_record::ProducerEpoch;

    #[derive(Debug, PartialEq, Eq)]
    enum Response {
        Appended,
        Retry,
        OutOfOrder,
    }

    fn stamp(id: i64, epoch: i16, base_sequence: i32) -> ProducerStamp {
        ProducerStamp { id: ProducerId(id), epoch: ProducerEpoch(epoch), base_sequence }
    }

    fn offer(batches: &mut FirstBatches, stamp: ProducerStamp) -> Response {
        let Err(error) = batches.check(stamp, true) else {
            batches.appended(stamp);
            return Appended;
        };
        batches.refused(stamp);
        if matches!(error, ServeError::OutOfOrderSequence(_)) { OutOfOrder } else { Retry }
    }

    #[test]
    fn only_the_earliest_batch_is_taken_when_it_comes_again() {
        for transcript in [
            &[(0, Appended)][..],
            &[(1, Retry), (0, Appended)],
            &[(5, Retry), (6, OutOfOrder), (6, OutOfOrder), (5, Appended)],
            &[(6, Retry), (5, Retry), (6, OutOfOrder), (5, Appended)],
            &[(3, Retry), (i32::MAX, Retry), (3, OutOfOrder), (i32::MAX, Appended)],
        ] {
            let mut batches = FirstBatches::new(0);
            for (sequence, response) in transcript {
                assert_eq!(offer(&mut batches, stamp(1, 0, *sequence)), *response, "{transcript:?}");
            }
            assert!(batches.earliest.is_empty());
        }
    }

    #[test]
    fn a_producer_may_be_forgotten_if_it_is_older_than_the_replica_or_not_new() {
        let batches = FirstBatches::new(10);
        let is_safe = |id, new_ids| batches.cannot_be_forgotten(ProducerId(id), new_ids);
        assert_eq!([9, 10, 19, 20].map(|id| is_safe(id, 5..20)), [false, true, true, false]);
        assert!(!is_safe(12, 15..20));
        assert!(batches.check(stamp(9, 0, 5), false).is_ok());
    }

    #[test]
    fn a_refusal_counts_until_another_replica_may_have_led() {
        let mut batches = FirstBatches::new(0);
        batches.refused(stamp(1, 0, 0));
        batches.lead(LeaderEpoch(1));
        assert!(batches.check(stamp(1, 0, 1), false).is_err());
        batches.lead(LeaderEpoch(3));
        assert!(batches.check(stamp(1, 0, 1), false).is_ok());
    }

    #[test]
    fn a_refused_batch_holds_back_only_its_own_producer_and_epoch() {
        let mut batches = FirstBatches::new(0);
        batches.refused(stamp(1, 0, 0));
        assert_eq!(offer(&mut batches, stamp(1, 0, 1)), OutOfOrder);
        assert_eq!(offer(&mut batches, stamp(2, 0, 1)), Retry);
        assert_eq!(offer(&mut batches, stamp(1, 1, 1)), Retry);
        assert_eq!(offer(&mut batches, stamp(1, 1, 0)), Appended);
    }

    #[test]
    fn more_producers_than_are_remembered_all_get_through() {
        let mut batches = FirstBatches::new(0);
        let mut waiting: Vec<i64> = (0..2 * PRODUCERS_MAX as i64).collect();
        for _ in 0..10 {
            waiting.retain(|id| offer(&mut batches, stamp(*id, 0, 5)) != Appended);
            assert!(batches.earliest.len() <= PRODUCERS_MAX);
        }
        assert_eq!(waiting.len(), 0);
    }
}
