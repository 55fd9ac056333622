//! The markers of one leadership, and the time at which it must look for further markers.

use strandline_core::partition::transactions::{Confirmation, Markers};
use strandline_metadata::transactions::{ClosingTransaction, Transactions};
use strandline_record::{Offset, TopicPartition};

/// Interval between sweeps, after the one at the start of a leadership.
const SWEEP_INTERVAL_MS: u64 = 60_000;

/// The transactions that a leader looks at when it writes markers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pass {
    /// Those with an outcome in the image.
    Outcomes,
    /// Also those that are open in the log, because the image may not know them.
    Sweep,
}

/// The transactions of one leadership.
#[derive(Debug, Default)]
pub(in crate::partition) struct LeaderTransactions {
    markers: Markers,
    /// Whether the image may have outcomes whose markers are not in `markers`.
    lacks_markers: bool,
    next_sweep_ms: u64,
    /// The marker that retention and compaction were last told to keep.
    kept: Option<Offset>,
}

impl LeaderTransactions {
    /// The time in ms from which a tick has markers to write or a sweep to make; `None` if it has neither.
    pub fn due_ms(&self, log_has_transactions: bool) -> Option<u64> {
        if self.lacks_markers { Some(0) } else { log_has_transactions.then_some(self.next_sweep_ms) }
    }

    /// Moves the markers that the high watermark has passed to `confirm`.
    pub fn take_confirmations(&mut self, high_watermark: Offset, confirm: &mut Vec<Confirmation>) {
        while let Some(confirmation) = self.markers.next_confirmation(high_watermark) {
            confirm.push(confirmation);
        }
    }

    /// The marker that retention and compaction must keep.
    pub fn kept_marker(&self) -> Option<Offset> {
        self.kept
    }

    /// Moves [`Self::kept_marker`] to the oldest one that the metadata waits for. Returns whether it has changed.
    pub(super) fn keep_oldest_marker(&mut self) -> bool {
        let before = std::mem::replace(&mut self.kept, self.markers.oldest());
        before != self.kept
    }

    /// Notes that the image may have new outcomes.
    pub(super) fn expect_outcomes(&mut self) {
        self.lacks_markers = true;
    }

    /// Returns the pass that is due. It stays due until [`Self::finish_pass`].
    pub(super) fn due_pass(&self, log_has_transactions: bool, now_ms: u64) -> Option<Pass> {
        if log_has_transactions && now_ms >= self.next_sweep_ms {
            return Some(Pass::Sweep);
        }
        self.lacks_markers.then_some(Pass::Outcomes)
    }

    pub(super) fn finish_pass(&mut self, pass: Pass, now_ms: u64) {
        self.lacks_markers = false;
        if pass == Pass::Sweep {
            self.next_sweep_ms = now_ms + SWEEP_INTERVAL_MS;
        }
    }

    /// Whether this leadership has written or found the transaction's marker.
    pub(super) fn has_marker(&self, closing: &ClosingTransaction) -> bool {
        self.markers.has(closing)
    }

    /// Notes that the log has the transaction's marker at or before `offset`.
    pub(super) fn add_marker(&mut self, tp: TopicPartition, closing: &ClosingTransaction, offset: Offset) {
        self.markers.add(tp, closing, offset);
    }

    /// Forgets the markers whose confirmation is agreed.
    pub(super) fn forget_confirmed(&mut self, agreed: &Transactions, tp: TopicPartition) {
        self.markers.forget_confirmed(agreed, tp);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_with_transactions_is_swept_at_once_and_then_at_intervals() {
        let mut transactions = LeaderTransactions::default();
        assert_eq!(transactions.due_pass(false, 10), None);
        assert_eq!(transactions.due_ms(false), None);
        assert_eq!(transactions.due_pass(true, 10), Some(Pass::Sweep));

        transactions.finish_pass(Pass::Sweep, 10);
        let next_ms = 10 + SWEEP_INTERVAL_MS;
        assert_eq!(transactions.due_ms(true), Some(next_ms));
        assert_eq!(transactions.due_pass(true, next_ms - 1), None);
        assert_eq!(transactions.due_pass(true, next_ms), Some(Pass::Sweep));
    }

    #[test]
    fn outcomes_stay_due_until_a_pass_succeeds_and_do_not_delay_the_sweep() {
        let mut transactions = LeaderTransactions::default();
        transactions.finish_pass(Pass::Sweep, 0);
        transactions.expect_outcomes();
        assert_eq!(transactions.due_ms(false), Some(0));
        assert_eq!(transactions.due_pass(true, 1), Some(Pass::Outcomes));
        assert_eq!(transactions.due_pass(true, 2), Some(Pass::Outcomes));

        transactions.finish_pass(Pass::Outcomes, 2);
        assert_eq!(transactions.due_pass(true, 3), None);
        assert_eq!(transactions.due_ms(true), Some(SWEEP_INTERVAL_MS));
    }

    #[test]
    fn the_log_keeps_a_marker_until_its_confirmation_is_agreed() {
        use strandline_metadata::transactions::ProducerIdentity;
        use strandline_record::{
            PartitionId, ProducerEpoch, ProducerId, TopicId, TransactionNumber, TransactionOutcome,
        };

        let tp = TopicPartition { topic: TopicId(uuid::Uuid::nil()), partition: PartitionId(0) };
        let closing = ClosingTransaction {
            transactional_id: "payments".into(),
            identity: ProducerIdentity { id: ProducerId(1), epoch: ProducerEpoch(0) },
            marker_epoch: ProducerEpoch(1),
            number: TransactionNumber(1),
            outcome: TransactionOutcome::Committed,
        };
        let mut transactions = LeaderTransactions::default();
        transactions.add_marker(tp, &closing, Offset(7));
        assert!(transactions.has_marker(&closing));
        assert!(transactions.keep_oldest_marker());

        let mut confirm = Vec::new();
        transactions.take_confirmations(Offset(7), &mut confirm);
        assert!(confirm.is_empty());
        transactions.take_confirmations(Offset(8), &mut confirm);
        assert_eq!(confirm.len(), 1);
        assert!(!transactions.keep_oldest_marker());
        assert_eq!(transactions.kept_marker(), Some(Offset(7)));

        transactions.forget_confirmed(&Transactions::default(), tp);
        assert!(transactions.keep_oldest_marker());
        assert_eq!(transactions.kept_marker(), None);
    }
}
