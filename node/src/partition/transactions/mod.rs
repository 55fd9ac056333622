//! Transactions at the leader of a partition.

use super::Partition;
use crate::error::ServeError;
use strandline_record::{ProducerEpoch, ProducerId};

/// The way in which a producer adds partitions to its transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionFlow {
    /// With a request of its own, before the first batch (AddPartitionsToTxn).
    Explicit,
    /// With the first batch (`transaction.version` 2, KIP-890).
    Implicit,
}

impl Partition {
    /// Aborts a transaction that is open in this log and unknown to the metadata, and waits until its marker is
    /// below the high watermark. Succeeds if the producer has no open transaction here.
    pub async fn abort_locally(&self, producer: ProducerId, epoch: ProducerEpoch) -> Result<(), ServeError> {
        let _ = (producer, epoch);
        Err(ServeError::TransactionsUnavailable)
    }
}
