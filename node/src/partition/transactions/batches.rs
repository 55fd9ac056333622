//! The check of a transactional batch, under the partition's lock.

use super::{Enlistment, TransactionFlow};
use crate::error::ServeError;
use crate::partition::produce::FirstCopy;
use crate::partition::{DeferredActions, Partition, State};
use strandline_core::partition::transactions::check_batch;
use strandline_metadata::transactions::ProducerIdentity;
use strandline_record::ProducerStamp;
use strandline_storage::AppendError;

impl Partition {
    /// Checks that the log may take a transactional batch next, and writes the markers that must precede it.
    pub(in crate::partition) fn admit_to_transaction(
        &self,
        state: &mut State,
        stamp: ProducerStamp,
        enlistment: Option<&Enlistment>,
        deferred: &mut DeferredActions,
    ) -> Result<(), ServeError> {
        let Some(enlistment) = enlistment else {
            let why = "the batch is transactional, but its request names no transactional id";
            return Err(ServeError::NotInTransaction(why.to_owned()));
        };
        if self.has_dedup_key() {
            return Err(ServeError::TransactionWithDedup);
        }
        let image = self.image_of_leadership(state)?;
        let logged = self.end_earlier_transactions(state, &image, stamp.id, deferred)?;
        let takes_any_sequence =
            || logged.is_none_or(|logged| logged.open.is_none() && self.log.has_only_markers_of(stamp.id));
        let identity = ProducerIdentity { id: stamp.id, epoch: stamp.epoch };
        if let Err(rejection) = check_batch(&image.transactions, self.tp, (&enlistment.id, identity), logged)
        {
            let error = enlistment.refusal(self.tp, identity, rejection);
            // The log does not know the producer's sequence, so the next batch could overtake this one.
            if takes_any_sequence() && matches!(error, ServeError::TransactionUnverified(_)) {
                self.leading(state, None)?.postponed.postpone(stamp)?;
            }
            return Err(error);
        }
        // Each of these transactions has its own epoch, and the log forgets no producer with an open one.
        if enlistment.flow == TransactionFlow::Implicit && stamp.base_sequence != 0 && takes_any_sequence() {
            let producer = stamp.id.get();
            let found = stamp.base_sequence;
            return Err(self.append_error(AppendError::OutOfOrderSequence { producer, expected: 0, found }));
        }
        Ok(())
    }

    /// Returns the first copy of a refused batch that repeats one of a transaction which its producer has
    /// ended. A producer whose epoch has ended gets the refusal instead, and so learns of that.
    pub(in crate::partition) fn repetition(
        &self,
        batch: &[u8],
        enlistment: Option<&Enlistment>,
        refusal: &ServeError,
    ) -> Option<FirstCopy> {
        enlistment.filter(|_| matches!(refusal, ServeError::NotInTransaction(_)))?;
        FirstCopy::find(&self.log, batch)
    }
}
