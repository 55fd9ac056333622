//! Reasons for which a command about a transaction is rejected.

use super::EndReason;
use serde::{Deserialize, Serialize};
use strandline_record::TransactionOutcome;

/// Reason why a command about a transaction had no effect. The first three concern the caller's identity, which is
/// checked before anything else.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum TransactionRejection {
    /// The id is unknown, has expired, or has another producer id (Kafka's INVALID_PRODUCER_ID_MAPPING).
    #[error(
        "the transactional id has expired or belongs to another producer id; initialize the producer again"
    )]
    UnknownProducer,
    /// The epoch is not the present one (PRODUCER_FENCED). If a repeated commit gets this response, the first one may
    /// have succeeded.
    #[error("a newer producer has the same transactional id; close this one")]
    Fenced,
    /// The cluster aborted the caller's transaction and raised the epoch. The caller gets the new identity from an
    /// implicit abort, or from `BeginProducer` with its old one.
    #[error("the cluster aborted the transaction (reason: {}); abort it and begin another one", .0.name())]
    Aborted(EndReason),
    /// The transaction ended with this outcome, and the caller asked for the other one (INVALID_TXN_STATE).
    #[error("the transaction has already been {}", match .0 {
        TransactionOutcome::Committed => "committed",
        TransactionOutcome::Aborted => "aborted",
    })]
    OtherOutcome(TransactionOutcome),
    /// The command needs an open transaction, or another one than is open (INVALID_TXN_STATE).
    #[error("the transaction is not open")]
    NotOpen,
    /// A partition still waits for the marker of a transaction with the same identity. The command succeeds once
    /// [`Transactions::awaits_marker`](super::Transactions::awaits_marker) is false in an image from `index` on
    /// (CONCURRENT_TRANSACTIONS if that takes too long).
    #[error("the markers of the previous transaction are not written yet; retry")]
    MarkersPending { index: u64 },
    /// The id changed at this Raft index, after `seen`: the request may be a late copy. The front closes the
    /// connection, so that only a live client repeats it.
    #[error("the producer has made another request since this connection's last one; connect again")]
    LateRequest { changed: u64 },
    /// Open and closing transactions use all of the [`TransactionLimit`](super::TransactionLimit).
    #[error(
        "unfinished transactions have reached their memory limit (transaction.max.bytes); retry when some have ended"
    )]
    Full,
}
