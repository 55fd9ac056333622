//! Keeps the batches of an idempotent producer in order while the log has none of them.
//!
//! A log takes any sequence from a producer that it does not know, because it may have lost the earlier batches: by
//! expiry, retention, an unclean election, or with a deleted topic of the same name. It cannot tell that from a batch
//! that has overtaken an earlier one. The producer can, because it repeats its oldest batch first. So a leader asks it:
//!
//! **The first batch in the log has sequence 0, or has come twice and is the earliest that this leader has seen.**
//!
//! | The batch | Response |
//! |---|---|
//! | has sequence 0, or is the earliest and comes again | it goes to the log |
//! | is the earliest, and comes for the first time | a retriable error |
//! | follows an earlier one that was refused for any reason | out of order, as if the log knew the producer |
//!
//! The rule needs no knowledge of the log's history or of producer ids. A leader that forgets a refusal only asks for
//! one more retry. A bound on the ids that a log may have lost would be less safe: where it is wrong, a producer's oldest
//! batch is out of order, and librdkafka treats that as a fatal error.

use crate::error::ServeError;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use strandline_record::ProducerStamp;
use strandline_storage::AppendError;

/// Most producers whose refused batch a leader remembers.
const PRODUCERS_MAX: usize = 10_000;

/// The sequence of the earliest refused batch of each producer that the log does not know, by [`series_of`]. It lasts
/// for one leadership, because another leader may append those batches.
#[derive(Debug, Default)]
pub(super) struct FirstBatches(BTreeMap<u64, i32>);

impl FirstBatches {
    /// Checks that a batch may be the first of its producer in the log.
    pub fn check(&self, stamp: ProducerStamp) -> Result<(), ServeError> {
        let producer = stamp.id.get();
        let found = stamp.base_sequence;
        if found == 0 {
            return Ok(());
        }
        match self.0.get(&series_of(stamp)).copied() {
            Some(earliest) if found == earliest => Ok(()),
            Some(earliest) if follows(found, earliest) => {
                let gap = AppendError::OutOfOrderSequence { producer, expected: earliest, found };
                Err(ServeError::OutOfOrderSequence(gap.to_string()))
            }
            _ => Err(ServeError::SequenceUnconfirmed { producer, sequence: found }),
        }
    }

    /// Notes that a batch was not appended, by [`FirstBatches::check`] or for any other reason.
    pub fn refused(&mut self, stamp: ProducerStamp) {
        let series = series_of(stamp);
        if self.0.len() >= PRODUCERS_MAX && !self.0.contains_key(&series) {
            self.forget_neighbour_of(series);
        }
        let earliest = self.0.entry(series).or_insert(stamp.base_sequence);
        if follows(*earliest, stamp.base_sequence) {
            *earliest = stamp.base_sequence;
        }
    }

    /// Notes that the log has a batch of the producer, and keeps its order from now on.
    pub fn appended(&mut self, stamp: ProducerStamp) {
        self.0.remove(&series_of(stamp));
    }

    /// Forgets an arbitrary producer. If the oldest went, too many producers that retry in turn would all lose their
    /// entries before they return.
    fn forget_neighbour_of(&mut self, series: u64) {
        let next = self.0.range(series..).next().or(self.0.first_key_value());
        if let Some((&neighbour, _)) = next {
            self.0.remove(&neighbour);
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
    use strandline_record::{ProducerEpoch, ProducerId};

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
        let Err(error) = batches.check(stamp) else {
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
            let mut batches = FirstBatches::default();
            for (sequence, response) in transcript {
                assert_eq!(offer(&mut batches, stamp(1, 0, *sequence)), *response, "{transcript:?}");
            }
            assert!(batches.0.is_empty());
        }
    }

    #[test]
    fn a_refused_batch_holds_back_only_its_own_producer_and_epoch() {
        let mut batches = FirstBatches::default();
        batches.refused(stamp(1, 0, 0));
        assert_eq!(offer(&mut batches, stamp(1, 0, 1)), OutOfOrder);
        assert_eq!(offer(&mut batches, stamp(2, 0, 1)), Retry);
        assert_eq!(offer(&mut batches, stamp(1, 1, 1)), Retry);
        assert_eq!(offer(&mut batches, stamp(1, 1, 0)), Appended);
    }

    #[test]
    fn more_producers_than_are_remembered_all_get_through() {
        let mut batches = FirstBatches::default();
        let mut waiting: Vec<i64> = (0..2 * PRODUCERS_MAX as i64).collect();
        for _ in 0..10 {
            waiting.retain(|id| offer(&mut batches, stamp(*id, 0, 5)) != Appended);
            assert!(batches.0.len() <= PRODUCERS_MAX);
        }
        assert_eq!(waiting.len(), 0);
    }
}
