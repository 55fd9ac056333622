//! The SDK's service for transactions. It always uses the flow of `transaction.version` 2 (KIP-890).

use super::login::split;
use super::response::{Respond, RpcResult};
use super::{check_listed, convert, groups};
use crate::error::ServeError;
use crate::service::transactions::{
    OffsetOwner, TransactionDescription, TransactionSender, TransactionSummary,
};
use crate::service::{Caller, Service};
use std::sync::Arc;
use strandline_metadata::transactions::{ProducerIdentity, TransactionFlow, TransactionReply};
use strandline_record::{ProducerEpoch, ProducerId, TransactionOutcome};
use strandline_wire::v1::transactions_server::Transactions;
use strandline_wire::v1::{self, *};
use tonic::Request;

pub struct TransactionsFront {
    pub service: Arc<Service>,
}

impl Respond for TransactionsFront {
    fn error(&self, error: &ServeError) -> v1::Error {
        convert::redirect(&self.service, error)
    }
}

impl TransactionsFront {
    fn continued(&self, reply: Result<TransactionReply, ServeError>) -> RpcResult<ProducerResponse> {
        self.respond(reply.map(|reply| ProducerResponse {
            error: None,
            identity: Some(wire_identity(reply.identity)),
            metadata_leader: self.service.context().raft.leader().map(|(id, _)| id),
        }))
    }
}

impl Transactions for TransactionsFront {
    async fn begin_producer(&self, request: Request<BeginProducerRequest>) -> RpcResult<ProducerResponse> {
        let (caller, request) = split(request);
        let begun = async {
            let current = request.current.map(identity).transpose()?;
            caller
                .begin_producer(&request.transactional_id, request.transaction_timeout_ms.into(), current)
                .await
        };
        self.continued(begun.await)
    }

    async fn add_transaction_offsets(
        &self,
        request: Request<AddTransactionOffsetsRequest>,
    ) -> RpcResult<AdminResponse> {
        let (caller, request) = split(request);
        self.done(add_offsets(&caller, request).await)
    }

    async fn end_transaction(&self, request: Request<EndTransactionRequest>) -> RpcResult<ProducerResponse> {
        let (caller, request) = split(request);
        let outcome =
            if request.commit { TransactionOutcome::Committed } else { TransactionOutcome::Aborted };
        let ended = async {
            caller.end_transaction(sender(&request.transactional_id, request.identity)?, outcome).await
        };
        self.continued(ended.await)
    }

    async fn list_transactions(
        &self,
        request: Request<ListTransactionsRequest>,
    ) -> RpcResult<TransactionsResponse> {
        let (caller, request) = split(request);
        self.respond(list(&caller, request).await)
    }

    async fn describe_transaction(
        &self,
        request: Request<DescribeTransactionRequest>,
    ) -> RpcResult<TransactionsResponse> {
        let (caller, request) = split(request);
        self.respond(describe(&caller, &request.transactional_id).await)
    }

    async fn abort_transaction(
        &self,
        request: Request<AbortTransactionRequest>,
    ) -> RpcResult<AbortTransactionResponse> {
        let (caller, request) = split(request);
        let aborted = caller.abort_transaction(&request.transactional_id).await;
        self.respond(aborted.map(|was_open| AbortTransactionResponse { error: None, was_open }))
    }
}

async fn add_offsets(caller: &Caller, request: AddTransactionOffsetsRequest) -> Result<(), ServeError> {
    let sender = sender(&request.transactional_id, request.identity)?;
    let commit = request.commit.unwrap_or_default();
    let change = caller.begin_commit(&commit.group)?;
    check_listed(commit.partitions.len(), "partitions")?;
    let mut offsets = Vec::with_capacity(commit.partitions.len());
    for wanted in &commit.partitions {
        offsets.push(groups::offset_to_commit(&change, wanted)?);
    }
    let instance = groups::instance(&commit.instance_id);
    let owner = OffsetOwner { member: &commit.member_id, instance, generation: commit.generation };
    caller.add_transaction_offsets(sender, &change, owner, offsets).await.map(drop)
}

async fn describe(caller: &Caller, id: &str) -> Result<TransactionsResponse, ServeError> {
    let image = caller.image_to_describe(&[id]).await?;
    let found = caller.describe_transaction(&image, id)?;
    Ok(TransactionsResponse { error: None, transactions: vec![described(&found)] })
}

async fn list(caller: &Caller, request: ListTransactionsRequest) -> Result<TransactionsResponse, ServeError> {
    let transactions = match &request.group {
        Some(group) => caller.group_transactions(group).await?.iter().map(described).collect(),
        None => {
            let all = caller.list_transactions().await?;
            all.iter().filter(|one| !request.only_open || one.started_at_ms.is_some()).map(info).collect()
        }
    };
    Ok(TransactionsResponse { error: None, transactions })
}

fn described(found: &TransactionDescription) -> TransactionInfo {
    let partitions = found
        .partitions
        .iter()
        .map(|(topic, partition)| TransactionPartition { topic: topic.to_string(), partition: partition.0 });
    let offsets = found.offsets.iter().map(|(group, topic, partition, offset)| PendingOffset {
        group: group.to_string(),
        topic: topic.to_string(),
        partition: partition.0,
        offset: offset.0,
    });
    TransactionInfo { partitions: partitions.collect(), offsets: offsets.collect(), ..info(&found.summary) }
}

fn info(summary: &TransactionSummary) -> TransactionInfo {
    TransactionInfo {
        transactional_id: summary.id.to_string(),
        state: summary.state.name().to_owned(),
        identity: Some(wire_identity(summary.identity)),
        timeout_ms: summary.timeout_ms,
        start_time_ms: summary.started_at_ms,
        end_reason: summary.end_reason.map_or("", |reason| reason.name()).to_owned(),
        ..Default::default()
    }
}

fn sender(id: &str, wire: Option<v1::ProducerIdentity>) -> Result<TransactionSender<'_>, ServeError> {
    let wire =
        wire.ok_or_else(|| ServeError::InvalidRequest("the request names no producer id".to_owned()))?;
    Ok(TransactionSender { id, identity: identity(wire)?, flow: TransactionFlow::Implicit, seen: 0 })
}

fn identity(
    v1::ProducerIdentity { producer_id, producer_epoch }: v1::ProducerIdentity,
) -> Result<ProducerIdentity, ServeError> {
    match i16::try_from(producer_epoch) {
        Ok(epoch) if producer_id >= 0 && epoch >= 0 => {
            Ok(ProducerIdentity { id: ProducerId(producer_id), epoch: ProducerEpoch(epoch) })
        }
        _ => Err(ServeError::InvalidRequest(format!(
            "invalid producer id {producer_id} or epoch {producer_epoch}"
        ))),
    }
}

fn wire_identity(identity: ProducerIdentity) -> v1::ProducerIdentity {
    v1::ProducerIdentity { producer_id: identity.id.0, producer_epoch: identity.epoch.0.into() }
}
