//! The agreed state of transactions.
//!
//! ```text
//!   BeginProducer ──► nothing open ── AddToTransaction, AddTransactionOffsets ──► open
//!                          ▲                                                       │ EndTransaction
//!                          │                                                       │ AbortTransaction
//!                          └──────────────────────── ended ◄───────────────────────┘ BeginProducer
//!                                                      │ one entry for each partition
//!                                                   closing ── MarkersWritten ──► gone
//! ```
//! The transactions of an id are numbered from 1 on. A producer id belongs to one transactional id for good, and an
//! id that has expired gets a new producer id, so producer id and number identify a transaction.
//!
//! The number is counted modulo 2³² and stored in the marker, so a log itself says which transactions it has ended. The
//! last epoch is 32 766: the command that would raise it allots a new producer id instead, and the markers get 32 767.
//!
//! | | Explicit flow: older Kafka clients | Implicit flow: `transaction.version` 2 (KIP-890), the SDK |
//! |---|---|---|
//! | A partition is added by | the producer, with AddPartitionsToTxn | the leader that gets the first batch |
//! | Offsets | need an open transaction; AddOffsetsToTxn opens one | open one |
//! | An end | keeps the epoch | raises it, also if nothing is open |
//! | The next transaction adds the same partition | when the last one's marker there is confirmed | at once |
//!
//! The explicit flow must wait because its batches look alike in consecutive transactions. A leader with a stale image
//! would append a batch of the next transaction to the last one, unless its log has that one's marker.
//!
//! After a timeout, the producer's identity (id and epoch) becomes the previous one. It cannot commit, but gets the new
//! identity from an implicit abort or from `BeginProducer`. After another producer has taken the id, there is no
//! previous identity.
//!
//! An internal compacted topic, as in Kafka, would need loading after a failover, coordinator epochs, requests for
//! markers, and a second protocol that ties offsets to the outcome. With only an outcome for each producer, and not its
//! partitions, there would be no timeouts, no description, and no bound on what must be remembered. With a second Raft
//! group for transactions and offsets, the checks of group members would span two logs; that remains the way to take
//! this load off the first group.

mod invariants;
mod rejection;
mod table;

pub use rejection::TransactionRejection;
pub(crate) use table::IdleId;
pub use table::Transactions;

use crate::image::{CommitOrigin, CommittedOffset};
use rpds::{RedBlackTreeMapSync as Map, RedBlackTreeSetSync as Set};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use strandline_record::{ProducerEpoch, ProducerId, TopicPartition, TransactionNumber, TransactionOutcome};

/// Longest transactional id, in bytes.
pub const MAX_TRANSACTIONAL_ID_BYTES: usize = 1024;
/// Most memory that transactions may use on every node ([`Transactions::bytes`]), unless
/// [`TransactionLimit`] has another value.
pub const MAX_TRANSACTION_BYTES: u64 = 128 << 20;
/// Highest epoch that a producer gets. The one above it is left for the markers of its last transaction.
pub const MAX_PRODUCER_EPOCH: ProducerEpoch = ProducerEpoch(i16::MAX - 1);

/// Producer id and epoch, as a producer names them in its requests and batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ProducerIdentity {
    pub id: ProducerId,
    pub epoch: ProducerEpoch,
}

/// The protocol that a producer follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransactionFlow {
    /// Before KIP-890: the producer adds partitions and groups itself, and keeps its epoch.
    Explicit,
    /// `transaction.version` 2: writing adds the partition, and every end raises the epoch.
    Implicit,
}

/// The state of one transactional id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionalProducer {
    pub identity: ProducerIdentity,
    /// The identity before this one, if its holder may have missed the change and may ask for the present one. `None`
    /// after another producer has taken the id.
    pub previous: Option<ProducerIdentity>,
    pub timeout_ms: u32,
    /// The transaction that ended last.
    pub last: Option<EndedTransaction>,
    pub open: Option<OpenTransaction>,
    /// Raft index of the last `BeginProducer` that changed the identity.
    pub begun: u64,
    /// Raft index of the last `BeginProducer`, `EndTransaction` or explicit `AddToTransaction`.
    pub changed: u64,
    #[serde(skip)]
    pub extras: ProducerExtras,
}

/// The fields that an id has from metadata version 8 on. Snapshots and the state store keep them beside the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProducerExtras {
    /// A hash of the user who last took the id; 0 if it is not known.
    pub owner: u64,
    /// Time for which the open transaction has been open at least.
    pub age_ms: u64,
}

/// The limit of [`Transactions::bytes`], and the idle ids that were dropped to keep it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionLimit {
    pub max_bytes: u64,
    /// The number of dropped ids.
    pub dropped: u64,
    /// The first of the ids that were dropped last.
    pub example: Option<Arc<str>>,
}

impl Default for TransactionLimit {
    fn default() -> Self {
        TransactionLimit { max_bytes: MAX_TRANSACTION_BYTES, dropped: 0, example: None }
    }
}

/// A transaction without an outcome. Its batches carry the identity of its [`TransactionalProducer`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenTransaction {
    pub number: TransactionNumber,
    /// The flow of the command that opened it.
    pub flow: TransactionFlow,
    /// The proposer's wall clock at the start, for display only.
    pub started_at_ms: i64,
    pub partitions: Set<TopicPartition>,
    /// By group and partition.
    pub offsets: Map<(Arc<str>, TopicPartition), PendingOffset>,
}

/// An offset that becomes the group's committed one if its transaction commits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingOffset {
    /// Its own `origin` is not set, because it would not be encoded.
    pub offset: CommittedOffset,
    pub origin: CommitOrigin,
}

/// A transaction with its outcome, which is final.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedTransaction {
    /// The identity in its batches.
    pub identity: ProducerIdentity,
    pub number: TransactionNumber,
    pub outcome: TransactionOutcome,
    pub reason: EndReason,
    /// Whether the identity ended with it. If not, later transactions may have the same one.
    pub raised_epoch: bool,
    /// Raft index of the end.
    pub index: u64,
}

/// The cause of a transaction's end. Only `Client` can commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum EndReason {
    Client,
    Timeout,
    /// A producer began with the same transactional id, or the cluster was recovered from a copy of its metadata.
    Fence,
    Operator,
    /// One of its partitions had an unclean election. From metadata version 8 on.
    Election,
}

/// An ended transaction whose marker in one partition is not confirmed yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClosingTransaction {
    pub transactional_id: Arc<str>,
    /// The identity in its batches.
    pub identity: ProducerIdentity,
    /// The epoch of the batches, or the next one if the end raised it.
    pub marker_epoch: ProducerEpoch,
    pub number: TransactionNumber,
    pub outcome: TransactionOutcome,
}

/// A leader's confirmation that a marker is below the high watermark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WrittenMarker {
    pub tp: TopicPartition,
    /// [`ClosingTransaction::identity`].
    pub identity: ProducerIdentity,
    /// [`ClosingTransaction::number`], as a plain number because those have no total order.
    pub number: u32,
}

/// The response to an accepted command about one transactional id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionReply {
    /// The identity with which the producer continues.
    pub identity: ProducerIdentity,
    /// Raft index of the command. An image with this index shows its effect, and a connection passes it as `seen` in
    /// its next command.
    pub index: u64,
    /// The transaction that this very command ended; `None` for a repetition.
    pub ended: Option<EndedTransaction>,
}

/// Keys of the changes in [`Transactions`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TransactionsDelta {
    /// Ids whose [`TransactionalProducer`] changed or was removed.
    pub ids: BTreeSet<Arc<str>>,
    /// Partitions whose [`Transactions::closing`] gained or lost an entry.
    pub closing: BTreeSet<TopicPartition>,
}

impl TransactionsDelta {
    pub fn is_empty(&self) -> bool {
        self.ids.is_empty() && self.closing.is_empty()
    }

    pub(crate) fn merge(&mut self, other: TransactionsDelta) {
        self.ids.extend(other.ids);
        self.closing.extend(other.closing);
    }
}

impl TransactionalProducer {
    /// Checks that a request comes from the present holder of the id, as the commands do.
    pub fn check_identity(&self, identity: ProducerIdentity) -> Result<(), TransactionRejection> {
        if identity == self.identity {
            return Ok(());
        }
        let is_previous = self.previous == Some(identity);
        Err(match self.last {
            Some(last) if is_previous && last.identity == identity && last.reason != EndReason::Client => {
                TransactionRejection::Aborted(last.reason)
            }
            _ if is_previous || identity.id == self.identity.id => TransactionRejection::Fenced,
            _ => TransactionRejection::UnknownProducer,
        })
    }

    /// The open transaction, if it has this identity and includes this partition.
    pub fn open_in(&self, identity: ProducerIdentity, tp: TopicPartition) -> Option<&OpenTransaction> {
        self.open.as_ref().filter(|open| self.identity == identity && open.partitions.contains(&tp))
    }

    /// The number of the open transaction, or else of the next one.
    pub(crate) fn next_number(&self) -> TransactionNumber {
        self.last.map_or(TransactionNumber(1), |last| last.number.next())
    }

    /// Raft index from which the id counts as idle if nothing is open.
    pub(crate) fn used(&self) -> u64 {
        self.last.map_or(0, |last| last.index).max(self.changed)
    }
}

impl ClosingTransaction {
    /// The confirmation of this transaction's marker in `tp`.
    pub fn written(&self, tp: TopicPartition) -> WrittenMarker {
        WrittenMarker { tp, identity: self.identity, number: self.number.0 }
    }
}

impl EndReason {
    /// The name in metrics and messages.
    pub fn name(self) -> &'static str {
        match self {
            EndReason::Client => "client",
            EndReason::Timeout => "timeout",
            EndReason::Fence => "fence",
            EndReason::Operator => "operator",
            EndReason::Election => "election",
        }
    }
}

/// A transactional id is any text of 1 to [`MAX_TRANSACTIONAL_ID_BYTES`] bytes.
pub fn check_transactional_id(id: &str) -> Result<(), String> {
    match id.len() {
        0 => Err("the transactional id is empty".to_owned()),
        1..=MAX_TRANSACTIONAL_ID_BYTES => Ok(()),
        _ => Err(format!("a transactional id has at most {MAX_TRANSACTIONAL_ID_BYTES} bytes")),
    }
}
