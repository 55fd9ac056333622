//! Failures of records whose handles were dropped. They are logged, and `close` returns them.

use super::Batch;
use crate::error::Error;
use crate::producer::shared::SharedState;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Minimum time between two messages.
const PERIOD: Duration = Duration::from_secs(1);

/// The failures since the last message.
#[derive(Default)]
pub(super) struct UnseenFailures {
    records: u64,
    /// How many of them may be in the log nevertheless.
    unknown: u64,
    first: Option<Error>,
    /// Earliest time of the next message.
    next: Option<Instant>,
}

impl UnseenFailures {
    /// Counts the records of a failed batch that no longer have a handle.
    pub(super) fn count(&mut self, batch: &Batch, error: &Error, shared: &SharedState) {
        // The batch has one reference, and each handle has another.
        let handles = Arc::strong_count(&batch.delivery) - 1;
        let unseen = u64::from(batch.records).saturating_sub(handles as u64);
        if unseen > 0 {
            shared.count_unseen(unseen, error);
            self.records += unseen;
            self.unknown += if error.may_have_happened() { unseen } else { 0 };
            self.first.get_or_insert_with(|| error.clone());
        }
    }

    /// Returns when there is something to log.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.next.filter(|_| self.records > 0)
    }

    /// Logs the failures, at most once in each [`PERIOD`].
    pub(super) fn log(&mut self, now: Instant) {
        if self.records > 0 && self.next.is_none_or(|next| next <= now) {
            self.log_at_once();
            self.next = Some(now + PERIOD);
        }
    }

    pub(super) fn log_at_once(&mut self) {
        let Some(error) = self.first.take() else { return };
        let records = std::mem::take(&mut self.records);
        let unknown = std::mem::take(&mut self.unknown);
        tracing::warn!(
            records,
            unknown,
            %error,
            "records were not acknowledged, and the program has dropped their delivery handles"
        );
    }
}
