//! The check of a transactional batch, under the partition's lock.

use super::{Enlistment, TransactionFlow, TransactionWriter};
use crate::error::ServeError;
use crate::partition::produce::FirstCopy;
use std::sync::Arc;
use strandline_core::partition::transactions::{LoggedProducer, check_batch};
use strandline_metadata::transactions::ProducerIdentity;
use strandline_record::{ProducerId, ProducerStamp};
use strandline_storage::{AppendError, PartitionLog};

impl TransactionWriter<'_> {
    /// Checks that the log may take a transactional batch next, and writes the markers that must precede it.
    pub fn admit_to_transaction(
        &mut self,
        stamp: ProducerStamp,
        enlistment: Option<&Enlistment>,
    ) -> Result<(), ServeError> {
        let partition = self.partition;
        let Some(enlistment) = enlistment else {
            let why = "the batch is transactional, but its request names no transactional id";
            return Err(ServeError::NotInTransaction(why.to_owned()));
        };
        if partition.has_dedup_key() {
            return Err(ServeError::TransactionWithDedup);
        }
        let image = self.image()?;
        let logged = self.end_earlier_transactions(&image, stamp.id)?;
        let identity = ProducerIdentity { id: stamp.id, epoch: stamp.epoch };
        let checked = check_batch(&image.transactions, partition.tp, (&enlistment.id, identity), logged);
        if let Err(rejection) = checked {
            return Err(enlistment.refusal(partition.tp, identity, rejection));
        }
        // Each of these transactions has its own epoch, and the log forgets no producer with an open one.
        let must_begin_at_zero = enlistment.flow == TransactionFlow::Implicit;
        if must_begin_at_zero && stamp.base_sequence != 0 && self.takes_any_sequence(stamp.id, logged) {
            let producer = stamp.id.get();
            let found = stamp.base_sequence;
            return Err(partition.append_error(AppendError::OutOfOrderSequence {
                producer,
                expected: 0,
                found,
            }));
        }
        Ok(())
    }

    /// Whether the log has no batch of the producer with which it could compare a sequence.
    fn takes_any_sequence(&self, producer: ProducerId, logged: Option<LoggedProducer>) -> bool {
        let Some(logged) = logged else { return true };
        logged.open.is_none() && self.partition.log.has_only_markers_of(producer)
    }
}

/// Returns the first copy of a refused batch that repeats one of a transaction which its producer has ended. A producer
/// whose epoch has ended gets the refusal instead, and so learns of that.
pub(in crate::partition) fn repetition(
    log: &Arc<PartitionLog>,
    batch: &[u8],
    enlistment: Option<&Enlistment>,
    refusal: &ServeError,
) -> Option<FirstCopy> {
    let has_ended = enlistment.is_some() && matches!(refusal, ServeError::NotInTransaction(_));
    if has_ended { FirstCopy::find(log, batch) } else { None }
}
