//! Keeps the batches of an idempotent producer in order while the log has none of them.
//!
//! A log takes any sequence from a producer that it does not know, because it may have lost the earlier batches: by
//! expiry, retention, an unclean election, or with a deleted topic of the same name. It cannot tell that from a batch
//! that has overtaken an earlier one. The earlier one was then refused by this leader, or went to another.
//!
//! **A batch is the first of its producer in the log only if the leader has refused no earlier one.** While an earlier
//! one may be on its way to another leader, a batch whose sequence is not 0 is refused once. The producer repeats its
//! oldest batch first, which settles the question.
//!
//! That refusal is kept to the time after a change of the leader, when clients get errors anyway: KafkaJS can lose or
//! double records whenever it repeats a request of which only a part has failed.

use crate::error::ServeError;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use strandline_record::{ProducerId, ProducerStamp};
use strandline_storage::AppendError;

/// Most producers whose refused batch a leader remembers.
const PRODUCERS_MAX: usize = 10_000;

/// Time after the start of a leadership for which a batch may still wait at another node. It is the default delivery
/// timeout of Java's producer.
const HANDOVER_MS: u64 = 120_000;

/// The batches that one leadership has refused, of producers that the log does not know. A later leadership begins anew,
/// because another leader may append those batches.
#[derive(Debug)]
pub(super) struct FirstBatches {
    /// The sequence of each producer's earliest refused batch, by [`series_of`].
    earliest: BTreeMap<u64, i32>,
    began_ms: u64,
    predecessor: Predecessor,
}

/// The time before a leadership.
#[derive(Clone, Copy, Debug)]
pub(super) enum Predecessor {
    /// This replica has followed or led, so any producer may have sent a batch to the earlier leader.
    Leadership,
    /// This replica was just created or opened. Older producers may have been forgotten with a deleted topic or by the
    /// restart, and are not doubted. `next_id` is the first producer id that the cluster had not given out.
    Opening { next_id: i64 },
}

impl FirstBatches {
    /// Begins the record of a leadership.
    pub fn new(began_ms: u64, predecessor: Predecessor) -> Self {
        FirstBatches { earliest: BTreeMap::new(), began_ms, predecessor }
    }

    /// Checks that a batch may be the first of its producer in the log. `next_id` is the first producer id that the
    /// cluster has not given out.
    pub fn check(&self, stamp: ProducerStamp, next_id: i64, now_ms: u64) -> Result<(), ServeError> {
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
            _ if self.may_have_written_elsewhere(stamp.id, next_id, now_ms) => {
                Err(ServeError::SequenceUnconfirmed { producer, sequence: found })
            }
            _ => Ok(()),
        }
    }

    fn may_have_written_elsewhere(&self, producer: ProducerId, next_id: i64, now_ms: u64) -> bool {
        if now_ms.saturating_sub(self.began_ms) >= HANDOVER_MS {
            return false;
        }
        match self.predecessor {
            Predecessor::Leadership => true,
            Predecessor::Opening { next_id: first_new_id } => {
                (first_new_id..next_id).contains(&producer.get())
            }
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
        let Err(error) = batches.check(stamp, 0, 0) else {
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
            let mut batches = FirstBatches::new(0, Predecessor::Leadership);
            for (sequence, response) in transcript {
                assert_eq!(offer(&mut batches, stamp(1, 0, *sequence)), *response, "{transcript:?}");
            }
            assert!(batches.earliest.is_empty());
        }
    }

    #[test]
    fn a_forgotten_producer_is_doubted_only_after_a_change_of_the_leader() {
        let changed = FirstBatches::new(0, Predecessor::Leadership);
        assert!(changed.check(stamp(1, 0, 5), 2000, HANDOVER_MS - 1).is_err());
        assert!(changed.check(stamp(1, 0, 5), 2000, HANDOVER_MS).is_ok());

        let opened = FirstBatches::new(0, Predecessor::Opening { next_id: 1000 });
        let doubted = [999, 1000, 1999, 2000].map(|id| opened.check(stamp(id, 0, 5), 2000, 0).is_err());
        assert_eq!(doubted, [false, true, true, false]);
    }

    #[test]
    fn a_refused_batch_holds_back_only_its_own_producer_and_epoch() {
        let mut batches = FirstBatches::new(0, Predecessor::Leadership);
        batches.refused(stamp(1, 0, 0));
        assert_eq!(offer(&mut batches, stamp(1, 0, 1)), OutOfOrder);
        assert_eq!(offer(&mut batches, stamp(2, 0, 1)), Retry);
        assert_eq!(offer(&mut batches, stamp(1, 1, 1)), Retry);
        assert_eq!(offer(&mut batches, stamp(1, 1, 0)), Appended);
    }

    #[test]
    fn more_producers_than_are_remembered_all_get_through() {
        let mut batches = FirstBatches::new(0, Predecessor::Leadership);
        let mut waiting: Vec<i64> = (0..2 * PRODUCERS_MAX as i64).collect();
        for _ in 0..10 {
            waiting.retain(|id| offer(&mut batches, stamp(*id, 0, 5)) != Appended);
            assert!(batches.earliest.len() <= PRODUCERS_MAX);
        }
        assert_eq!(waiting.len(), 0);
    }
}
