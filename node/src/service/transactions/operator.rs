//! The requests of operators about transactions: listing, describing and aborting them (KIP-664).

use super::MARKER_WAIT;
use crate::access::Resource;
use crate::error::ServeError;
use crate::service::{Caller, Service};
use std::collections::BTreeSet;
use std::sync::Arc;
use strandline_metadata::AclOperation::{Alter, Describe};
use strandline_metadata::transactions::{
    EndReason, OpenTransaction, ProducerIdentity, TransactionRejection, TransactionalProducer,
};
use strandline_metadata::{Command, Image, Rejection};
use strandline_record::{Offset, PartitionId, ProducerId, TopicPartition, TransactionOutcome};
use tokio::time::Instant;

/// The state of a transactional id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionState {
    /// The present producer has begun no transaction.
    Empty,
    Open,
    /// The last transaction has its outcome, and markers are not confirmed yet.
    Closing(TransactionOutcome),
    Closed(TransactionOutcome),
}

impl TransactionState {
    /// Kafka's name of the state, which both protocols use.
    pub fn name(self) -> &'static str {
        match self {
            TransactionState::Empty => "Empty",
            TransactionState::Open => "Ongoing",
            TransactionState::Closing(TransactionOutcome::Committed) => "PrepareCommit",
            TransactionState::Closing(TransactionOutcome::Aborted) => "PrepareAbort",
            TransactionState::Closed(TransactionOutcome::Committed) => "CompleteCommit",
            TransactionState::Closed(TransactionOutcome::Aborted) => "CompleteAbort",
        }
    }
}

/// A transactional id in a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionSummary {
    pub id: Arc<str>,
    pub state: TransactionState,
    pub identity: ProducerIdentity,
    pub timeout_ms: u32,
    /// Start of the open transaction, ms since the Unix epoch.
    pub started_at_ms: Option<i64>,
    /// Cause of the last transaction's end.
    pub end_reason: Option<EndReason>,
}

/// A transactional id, with those of its topics and groups that the client may describe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionDescription {
    pub summary: TransactionSummary,
    /// Topic and number of the open transaction's partitions, or else of those that wait for a marker.
    pub partitions: BTreeSet<(Arc<str>, PartitionId)>,
    /// Group, topic, partition and offset of each pending offset.
    pub offsets: Vec<(Arc<str>, Arc<str>, PartitionId, Offset)>,
}

fn summary(image: &Image, id: &Arc<str>, producer: &TransactionalProducer) -> TransactionSummary {
    let state = match producer.last {
        _ if producer.open.is_some() => TransactionState::Open,
        Some(last) if image.transactions.is_closing(id) => TransactionState::Closing(last.outcome),
        Some(last) if last.index > producer.begun => TransactionState::Closed(last.outcome),
        _ => TransactionState::Empty,
    };
    TransactionSummary {
        id: id.clone(),
        state,
        identity: producer.identity,
        timeout_ms: producer.timeout_ms,
        started_at_ms: producer.open.as_ref().map(|open| open.started_at_ms),
        end_reason: producer.last.map(|last| last.reason),
    }
}

impl Caller {
    /// Returns the cluster's transactional ids that the client may describe, in their order.
    pub async fn list_transactions(&self) -> Result<Vec<TransactionSummary>, ServeError> {
        let image = self.service.newest_image().await?;
        let visible =
            image.transactions.iter().filter(|(id, _)| self.sees(Describe, Resource::TransactionalId(id)));
        Ok(visible.map(|(id, producer)| summary(&image, id, producer)).collect())
    }

    /// Describes the open transactions that have offsets of a group, as far as the client may describe them.
    pub async fn group_transactions(&self, group: &str) -> Result<Vec<TransactionDescription>, ServeError> {
        self.may(Describe, Resource::Group(group))?;
        let image = self.service.newest_image().await?;
        let ids: BTreeSet<_> = image.transactions.pending_offsets(&group.into()).map(|(_, id)| id).collect();
        let visible = ids.into_iter().filter(|id| self.sees(Describe, Resource::TransactionalId(id)));
        visible.map(|id| self.describe_transaction(&image, id)).collect()
    }

    /// Returns the image in which to describe these ids. A client without permissions causes no round of Raft.
    pub async fn image_to_describe(&self, ids: &[&str]) -> Result<Arc<Image>, ServeError> {
        if ids.iter().any(|id| self.sees(Describe, Resource::TransactionalId(id))) {
            return self.service.newest_image().await;
        }
        Ok(self.context().image())
    }

    /// Describes a transactional id as it is in `image`, which is that of [`Caller::image_to_describe`].
    pub fn describe_transaction(
        &self,
        image: &Image,
        id: &str,
    ) -> Result<TransactionDescription, ServeError> {
        self.may(Describe, Resource::TransactionalId(id))?;
        let producer = known(image, id)?;
        let id = &Arc::from(id);
        let name = |tp: TopicPartition| Some((self.visible_name(image, tp)?.clone(), tp.partition));
        let partitions = match &producer.open {
            Some(open) => open.partitions.iter().copied().filter_map(name).collect(),
            None => image.transactions.closing_of_id(id).filter_map(|(tp, _)| name(tp)).collect(),
        };
        let offsets =
            producer.open.iter().flat_map(|open| &open.offsets).filter_map(|((group, tp), pending)| {
                let (topic, partition) = name(*tp).filter(|_| self.sees(Describe, Resource::Group(group)))?;
                Some((group.clone(), topic, partition, pending.offset.offset))
            });
        Ok(TransactionDescription {
            summary: summary(image, id, producer),
            partitions,
            offsets: offsets.collect(),
        })
    }

    /// Aborts the open transaction of an id. Returns `false` if none was open, or if it ended first.
    pub async fn abort_transaction(&self, id: &str) -> Result<bool, ServeError> {
        self.may_for(Alter, Resource::Cluster, &format!("abort the transaction of {id}"))?;
        let image = self.service.newest_image().await?;
        let producer = known(&image, id)?;
        match &producer.open {
            Some(open) => self.service.abort_open(&id.into(), producer.identity.id, open).await,
            None => Ok(false),
        }
    }

    /// Checks the permission to abort a producer's transactions, which an operator has found in partitions.
    pub fn begin_partition_abort(
        &self,
        identity: ProducerIdentity,
    ) -> Result<PartitionAbort<'_>, ServeError> {
        let change = format!("abort the transaction of producer {}", identity.id.0);
        self.may_for(Alter, Resource::Cluster, &change)?;
        Ok(PartitionAbort { service: &self.service, identity })
    }
}

fn known<'i>(image: &'i Image, id: &str) -> Result<&'i TransactionalProducer, ServeError> {
    image.transactions.get(id).ok_or_else(|| ServeError::UnknownTransactionalId(id.to_owned()))
}

/// An abort of a producer's transactions by partition, for which the client has the permission.
pub struct PartitionAbort<'a> {
    service: &'a Service,
    identity: ProducerIdentity,
}

impl PartitionAbort<'_> {
    /// Aborts the transaction that is open in a partition on this node. One that the metadata knows is aborted in all
    /// of its partitions, so that it stays atomic.
    pub async fn abort(&self, tp: TopicPartition) -> Result<(), ServeError> {
        let PartitionAbort { service, identity } = *self;
        let partition = service.broker.partition_or_error(tp)?;
        let image = service.newest_image().await?;
        let rejected = |rejection: TransactionRejection| Err(ServeError::Rejected(rejection.into()));
        let committed = TransactionRejection::OtherOutcome(TransactionOutcome::Committed);
        if let Some((id, producer)) = image.transactions.by_producer(identity.id)
            && let Some(open) = producer.open_in(producer.identity, tp)
        {
            if producer.identity != identity {
                return rejected(TransactionRejection::Fenced);
            }
            let was_open = service.abort_open(id, identity.id, open).await?;
            return if was_open { Ok(()) } else { rejected(TransactionRejection::NotOpen) };
        }
        let decided =
            image.transactions.closing_of_producer(tp, identity.id).last().map(|closing| closing.outcome);
        match decided {
            Some(TransactionOutcome::Committed) => rejected(committed),
            Some(TransactionOutcome::Aborted) => Ok(()),
            None => partition.abort_locally(identity.id, identity.epoch).await,
        }
    }
}

impl Service {
    /// Aborts exactly this transaction. Returns `false` if it has ended meanwhile.
    async fn abort_open(
        &self,
        id: &Arc<str>,
        producer: ProducerId,
        open: &OpenTransaction,
    ) -> Result<bool, ServeError> {
        let number = open.number;
        let reason = EndReason::Operator;
        let abort = Command::AbortTransaction { id: id.clone(), producer, number, reason };
        let reply = match self.propose_for_transaction(abort).await {
            Err(ServeError::Rejected(Rejection::Transaction(TransactionRejection::NotOpen))) => {
                return Ok(false);
            }
            aborted => aborted?,
        };
        // The operator looks at the partitions next. The abort holds even if their markers take longer.
        let is_closed = |image: &Image| !image.transactions.is_closing(id);
        let _ = self.await_markers(reply.index, Instant::now() + MARKER_WAIT, is_closed).await;
        Ok(true)
    }
}
