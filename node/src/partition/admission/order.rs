//! Keeps the batches of an idempotent producer in order while one of them has to be sent again.

use crate::error::ServeError;
use std::collections::BTreeMap;
use strandline_record::{BatchHeader, ProducerEpoch, ProducerId, ProducerStamp};
use strandline_storage::AppendError;

/// Most producers whose postponed batch a leader remembers.
const POSTPONED_MAX: usize = 1024;

/// Idempotent producers that must send a batch again because it could not be judged.
///
/// The log accepts any sequence from a producer that it does not know. If the postponed batch was the producer's
/// first, the next one would be appended ahead of it.
///
/// Only a batch that the log would take next is postponed. A late copy of one that the log has must not be: its
/// producer may have the answer already, and would never send it again.
#[derive(Debug, Default)]
pub(in crate::partition) struct Postponed(BTreeMap<ProducerId, (ProducerEpoch, i32)>);

impl Postponed {
    /// Refuses a batch that follows a postponed one. The postponed batch itself passes, and is forgotten.
    pub fn check_order(&mut self, batch: &[u8]) -> Result<(), ServeError> {
        if self.0.is_empty() {
            return Ok(());
        }
        match producer_of(batch) {
            Some(stamp) => self.admit(stamp, false),
            None => Ok(()),
        }
    }

    /// Notes that a producer has to send this batch again. Fails if an earlier one is postponed already.
    pub fn postpone(&mut self, stamp: ProducerStamp) -> Result<(), ServeError> {
        self.admit(stamp, true)
    }

    /// Refuses a batch that follows a postponed one. Otherwise notes whether this one is postponed.
    fn admit(&mut self, stamp: ProducerStamp, is_postponed: bool) -> Result<(), ServeError> {
        match self.0.get(&stamp.id).copied() {
            Some((epoch, _)) if stamp.epoch < epoch => return Ok(()),
            Some((epoch, first)) if stamp.epoch == epoch && stamp.base_sequence > first => {
                let producer = stamp.id.get();
                let found = stamp.base_sequence;
                let gap = AppendError::OutOfOrderSequence { producer, expected: first, found };
                return Err(ServeError::OutOfOrderSequence(gap.to_string()));
            }
            _ => self.0.remove(&stamp.id),
        };
        if is_postponed {
            if self.0.len() >= POSTPONED_MAX {
                // Producer ids rise, so this is the oldest producer.
                self.0.pop_first();
            }
            self.0.insert(stamp.id, (stamp.epoch, stamp.base_sequence));
        }
        Ok(())
    }
}

/// Returns the producer of a batch, if that is idempotent.
pub(in crate::partition) fn producer_of(batch: &[u8]) -> Option<ProducerStamp> {
    BatchHeader::parse(batch).ok()?.producer()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stamp(id: i64, epoch: i16, base_sequence: i32) -> ProducerStamp {
        ProducerStamp { id: ProducerId(id), epoch: ProducerEpoch(epoch), base_sequence }
    }

    #[test]
    fn later_batches_are_refused_until_the_postponed_one_is_judged_or_the_epoch_changes() {
        let mut postponed = Postponed::default();
        for (batch, is_postponed, admitted) in [
            (stamp(1, 0, 0), true, true),
            (stamp(1, 0, 5), false, false),
            (stamp(1, 0, 9), true, false),
            (stamp(2, 0, 5), false, true),
            (stamp(1, 0, 0), false, true),
            (stamp(1, 0, 5), true, true),
            (stamp(1, 0, 9), false, false),
            (stamp(1, 1, 0), false, true),
            (stamp(1, 1, 9), false, true),
        ] {
            assert_eq!(postponed.admit(batch, is_postponed).is_ok(), admitted, "{batch:?}");
        }
        assert!(postponed.0.is_empty());
    }

    #[test]
    fn the_number_of_remembered_producers_is_bounded() {
        let mut postponed = Postponed::default();
        (0..2 * POSTPONED_MAX as i64).for_each(|id| postponed.admit(stamp(id, 0, 0), true).unwrap());
        assert_eq!(postponed.0.len(), POSTPONED_MAX);
    }
}
