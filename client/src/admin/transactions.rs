//! Transactional ids and their transactions.

use super::Admin;
use crate::call::{CallFuture, CallResponse, Effect, impl_call_response};
use crate::connection::{Channel, MAX_MESSAGE_BYTES};
use crate::error::{Error, Result};
use crate::types::TopicPartition;
use std::time::Duration;
use strandline_wire::v1;
use strandline_wire::v1::transactions_client::TransactionsClient;

impl_call_response!(TransactionsResponse, AbortTransactionResponse);

/// A transactional id with its open or last transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransactionDescription {
    /// The transactional id.
    pub transactional_id: String,
    /// Kafka's name of the state. `Empty`: there was no transaction yet. `Ongoing`: one is open. `PrepareCommit`,
    /// `PrepareAbort`: its outcome is final, and partitions still wait for their markers. `CompleteCommit`,
    /// `CompleteAbort`: it has ended everywhere.
    pub state: String,
    /// Producer id that belongs to the transactional id now.
    pub producer_id: i64,
    /// Current epoch of the producer id.
    pub producer_epoch: i32,
    /// Time after which the cluster aborts an open transaction.
    pub timeout: Duration,
    /// Start of the open transaction in milliseconds since the Unix epoch; `None` if none is open.
    pub start_time_ms: Option<i64>,
    /// Cause of the last transaction's end: `client`, `timeout`, `fence`, `operator` or `election`.
    pub end_reason: Option<String>,
    /// Partitions of the open transaction, or those that wait for a marker. Empty in a list.
    pub partitions: Vec<TopicPartition>,
    /// Offsets that become valid if the open transaction is committed. Empty in a list.
    pub offsets: Vec<PendingOffset>,
}

/// An offset of a group in an open transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PendingOffset {
    /// The group.
    pub group: String,
    /// The partition that the group reads.
    pub partition: TopicPartition,
    /// Next offset to read.
    pub offset: i64,
}

impl Admin {
    /// Returns the transactional ids that the user may describe, ordered by id.
    ///
    /// # Errors
    /// `REJECTED` if the nodes are of a release without transactions.
    pub async fn list_transactions(&self) -> Result<Vec<TransactionDescription>> {
        self.matching_transactions(v1::ListTransactionsRequest::default()).await
    }

    /// Describes the open transactions that have pending offsets of a group, if the user may describe their ids. A
    /// consumer of the group starts none of these partitions until the transaction ends.
    ///
    /// # Errors
    /// `REJECTED` if the nodes are of a release without transactions.
    pub async fn group_transactions(&self, group: &str) -> Result<Vec<TransactionDescription>> {
        let request = v1::ListTransactionsRequest { only_open: true, group: Some(group.to_owned()) };
        let mut all = self.matching_transactions(request).await?;
        all.retain(|one| one.offsets.iter().any(|pending| pending.group == group));
        Ok(all)
    }

    pub(crate) async fn matching_transactions(
        &self,
        request: v1::ListTransactionsRequest,
    ) -> Result<Vec<TransactionDescription>> {
        let listed = self.call_transactions("list transactions".to_owned(), Effect::ReadOnly, |channel| {
            service(channel).list_transactions(request.clone())
        });
        let mut all: Vec<_> = listed.await?.transactions.into_iter().map(parse).collect();
        all.sort_by(|a, b| a.transactional_id.cmp(&b.transactional_id));
        Ok(all)
    }

    /// Returns a transactional id with the partitions and offsets of its transaction.
    ///
    /// # Errors
    /// `UNKNOWN_PRODUCER_ID` if the cluster does not know the id.
    pub async fn describe_transaction(&self, transactional_id: &str) -> Result<TransactionDescription> {
        let what = format!("describe transactional id {transactional_id}");
        let described = self.call_transactions(what, Effect::ReadOnly, |channel| {
            service(channel).describe_transaction(v1::DescribeTransactionRequest {
                transactional_id: transactional_id.to_owned(),
            })
        });
        let found = described.await?.transactions.pop().map(parse);
        found.ok_or_else(|| Error::protocol("the broker's response has no transaction"))
    }

    /// Aborts the open transaction of an id, so that consumers get past it. Returns whether one was open. The
    /// commit of its producer fails.
    ///
    /// # Errors
    /// `UNKNOWN_PRODUCER_ID` if the cluster does not know the id.
    pub async fn abort_transaction(&self, transactional_id: &str) -> Result<bool> {
        let what = format!("abort the transaction of {transactional_id}");
        // A repetition could abort the producer's next transaction.
        let aborted = self.call_transactions(what, Effect::NotIdempotent, |channel| {
            service(channel).abort_transaction(v1::AbortTransactionRequest {
                transactional_id: transactional_id.to_owned(),
            })
        });
        Ok(aborted.await?.was_open)
    }

    async fn call_transactions<T: CallResponse>(
        &self,
        what: String,
        effect: Effect,
        call: impl Fn(Channel) -> CallFuture<T> + Sync,
    ) -> Result<T> {
        self.client
            .inner
            .call_service(what, effect, call)
            .await
            .map_err(|error| error.lacking("transactions"))
    }
}

pub(crate) fn service(channel: Channel) -> TransactionsClient<Channel> {
    TransactionsClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES)
}

fn parse(info: v1::TransactionInfo) -> TransactionDescription {
    let identity = info.identity.unwrap_or_default();
    let offset = |pending: v1::PendingOffset| PendingOffset {
        group: pending.group,
        partition: TopicPartition::new(pending.topic, pending.partition),
        offset: pending.offset,
    };
    TransactionDescription {
        transactional_id: info.transactional_id,
        state: info.state,
        producer_id: identity.producer_id,
        producer_epoch: identity.producer_epoch,
        timeout: Duration::from_millis(info.timeout_ms.into()),
        start_time_ms: info.start_time_ms,
        end_reason: Some(info.end_reason).filter(|reason| !reason.is_empty()),
        partitions: info.partitions.into_iter().map(|p| TopicPartition::new(p.topic, p.partition)).collect(),
        offsets: info.offsets.into_iter().map(offset).collect(),
    }
}
