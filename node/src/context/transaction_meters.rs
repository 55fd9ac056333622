//! Counters of transactions.

use std::sync::atomic::AtomicU64;
use std::time::Duration;
use strandline_metadata::transactions::{EndReason, TransactionReply};
use strandline_metrics::{Counter, Histogram, LATENCY};
use strandline_record::TransactionOutcome::{self, Aborted, Committed};

/// The ways in which a transaction can end.
const ENDS: [(TransactionOutcome, EndReason); 5] = [
    (Committed, EndReason::Client),
    (Aborted, EndReason::Client),
    (Aborted, EndReason::Timeout),
    (Aborted, EndReason::Fence),
    (Aborted, EndReason::Operator),
];

/// A node's counters of transactions.
#[derive(Debug)]
pub struct TransactionMeters {
    ended: [Counter; ENDS.len()],
    /// Time from proposing the end of a transaction to the response.
    pub end_took: Histogram,
    /// Markers that this node has written as a leader.
    pub markers: Counter,
    /// Markers among these that the metadata did not request.
    pub swept: Counter,
    /// Age of the oldest open transaction at the last check of time-outs.
    pub oldest_ms: AtomicU64,
    /// Longest time for which a transaction was past its time-out at that check.
    pub overdue_ms: AtomicU64,
}

impl Default for TransactionMeters {
    fn default() -> Self {
        TransactionMeters {
            ended: Default::default(),
            end_took: Histogram::new(LATENCY),
            markers: Counter::new(),
            swept: Counter::new(),
            oldest_ms: AtomicU64::new(0),
            overdue_ms: AtomicU64::new(0),
        }
    }
}

impl TransactionMeters {
    /// Counts the transaction that a command of this node has ended, if it has ended one.
    pub fn count(&self, reply: &TransactionReply, took: Duration) {
        let Some(ended) = reply.ended else { return };
        if let Some(at) = ENDS.iter().position(|end| *end == (ended.outcome, ended.reason)) {
            self.ended[at].inc();
        }
        self.end_took.record(took);
    }

    /// The numbers of ended transactions, by outcome and reason.
    pub fn ended(&self) -> impl Iterator<Item = (TransactionOutcome, EndReason, u64)> {
        ENDS.iter().zip(&self.ended).map(|(&(outcome, reason), count)| (outcome, reason, count.get()))
    }
}
