//! The background task of a transactional producer: the first batch that fails ends the whole transaction.

use super::Sender;
use crate::error::Error;
use tokio::time::Instant;

impl Sender {
    /// Adopts the identity of the open transaction. Called after batches were taken, because their transaction
    /// cannot end before they are settled. Before that, the identity may still be that of the one before.
    pub(super) fn adopt_transaction(&mut self) {
        if let Some(state) = &self.options.transaction {
            self.identity.adopt(state.current.lock().identity);
        }
    }

    /// Fails the transaction if a batch has failed or a sequence has a gap, and discards all batches of a failed
    /// transaction. Called before results are reported, so that a commit that waits for them finds the failure.
    pub(super) fn discard_failed_transaction(&mut self) {
        let Some(state) = self.options.transaction.clone() else { return };
        // Held to the end, so that no batch of the next transaction is discarded.
        let mut current = state.current.lock();
        if current.failure.is_none() {
            current.failure = self.first_failure();
        }
        let Some(cause) = &current.failure else { return };
        let error = Error::aborted(&state.transactional_id, cause);
        for &slot in &self.active {
            let queue = &mut self.queues[slot];
            (queue.retry_at, queue.last_error) = (None, None);
            self.ended.extend(queue.window.abandon().map(|batch| (batch, Err(error.clone()))));
        }
        self.fail_unsent(&error, Instant::now());
    }

    fn first_failure(&self) -> Option<Error> {
        let failed = self.ended.iter().find_map(|(_, result)| result.as_ref().err());
        failed.cloned().or_else(|| {
            let mut queues = self.active.iter().map(|slot| &self.queues[*slot]);
            let queue = queues.find(|queue| queue.window.awaits_recovery().is_some())?;
            let error = queue
                .last_error
                .clone()
                .unwrap_or_else(|| Error::connection("the topic was deleted and created again"));
            Some(error.context(format_args!("produce to {}-{}", queue.topic, queue.partition)))
        })
    }
}
