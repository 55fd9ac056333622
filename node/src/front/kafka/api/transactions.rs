//! The requests of a transactional producer: InitProducerId, AddPartitionsToTxn, AddOffsetsToTxn, TxnOffsetCommit and
//! EndTxn. The version of a request says whether it follows `transaction.version` 2 (KIP-890).
//!
//! The less obvious choices follow from the clients' behaviour:
//! * A node without a majority returns COORDINATOR_NOT_AVAILABLE. After COORDINATOR_LOAD_IN_PROGRESS a client stays at
//!   that node, and librdkafka gives a transaction up after REQUEST_TIMED_OUT for AddPartitionsToTxn.
//! * InitProducerId waits for old markers before it proposes, too. A repetition after CONCURRENT_TRANSACTIONS then uses
//!   up no epoch.
//! * AddOffsetsToTxn opens the transaction, so that an older client can abort after a refused TxnOffsetCommit. It
//!   proposes nothing if its connection has just opened it, which saves the usual transaction an agreement.
//! * TxnOffsetCommit is checked only when it is applied, because generations and member epochs are agreed before a
//!   member learns them.
//! * An older client's TxnOffsetCommit counts only at the group's coordinator, on the producer's newest connection
//!   there. It travels beside the connection that EndTxn uses, so `seen` cannot tell that it is late.
//! * A stale member epoch is ILLEGAL_GENERATION, and a fenced producer's TxnOffsetCommit gets INVALID_PRODUCER_EPOCH.
//!   Java ends at codes that it does not expect there, and librdkafka does not end at PRODUCER_FENCED there.
//! * Producer id 0 with epoch 0 in InitProducerId means "none", and no transactional id gets producer id 0. Every new
//!   producer of @platformatic/kafka names them; as a previous identity they would let it continue its predecessor's
//!   transaction.

use super::commits::{OffsetInRequest, check_offset};
use super::{Code, NONE};
use crate::access::Resource;
use crate::env::metadata::PROPOSE_DEADLINE;
use crate::error::ServeError;
use crate::front::kafka::call::{Call, Refusal};
use crate::front::kafka::codes::{code, producer_id_code, transaction_code};
use crate::front::kafka::late_requests::Committer;
use crate::service::TopicRef;
use crate::service::transactions::{OffsetOwner, TransactionSender};
use kafka_protocol::error::ResponseError::{
    InvalidGroupId, InvalidRequest, OperationNotAttempted, UnknownTopicOrPartition,
};
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnTopicResult,
};
use kafka_protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use kafka_protocol::messages::{
    self, AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse, ApiKey, EndTxnRequest, EndTxnResponse, InitProducerIdRequest,
    InitProducerIdResponse, TxnOffsetCommitRequest, TxnOffsetCommitResponse,
};
use std::collections::BTreeSet;
use strandline_metadata::AclOperation::{Read, Write};
use strandline_metadata::machine::check_group_id;
use strandline_metadata::transactions::{
    ProducerIdentity, TransactionFlow, TransactionRejection, TransactionReply,
};
use strandline_metadata::{Image, Rejection};
use strandline_record::{PartitionId, ProducerEpoch, ProducerId, TopicPartition, TransactionOutcome};

/// From this version on, EndTxn and TxnOffsetCommit follow `transaction.version` 2.
const IMPLICIT_FLOW: i16 = 5;

pub fn identity(id: messages::ProducerId, epoch: i16) -> ProducerIdentity {
    ProducerIdentity { id: ProducerId(id.0), epoch: ProducerEpoch(epoch) }
}

fn sender<'a>(call: &Call, id: &'a str, identity: ProducerIdentity) -> TransactionSender<'a> {
    // AddPartitionsToTxn and AddOffsetsToTxn are served in lower versions only.
    let flow =
        if call.version >= IMPLICIT_FLOW { TransactionFlow::Implicit } else { TransactionFlow::Explicit };
    let taken_over = call.connection.seen_by_takeover(id, call.context().id, &call.front.takeovers);
    TransactionSender { id, identity, flow, seen: call.connection.seen(id).max(taken_over) }
}

/// Checks the permission to use `id`, and sends its producer away if this node is slow or cut off. Any node serves any
/// id, so the client would otherwise look for another coordinator only after a timeout.
fn check_served_here(call: &Call, id: &str) -> Result<(), ServeError> {
    call.may_transact(id)?;
    let image = call.context().image();
    let own = call.context().id;
    let is_sick = image.is_slow(own) || call.context().contacts.left_behind().is_some();
    if is_sick && let Some(other) = call.service.groups.coordinator_in(&image, id).filter(|node| *node != own)
    {
        return Err(ServeError::NotCoordinator(Some(other)));
    }
    Ok(())
}

/// Notes on the connection how its request about `id` ended, and returns the producer's identity or the error code.
/// A request that may be a late copy ends the connection instead.
async fn conclude(
    call: &Call,
    key: ApiKey,
    id: &str,
    result: Result<TransactionReply, ServeError>,
) -> Result<Result<ProducerIdentity, Code>, Refusal> {
    match result {
        Ok(reply) => {
            let is_open = matches!(key, ApiKey::AddPartitionsToTxn | ApiKey::AddOffsetsToTxn);
            call.connection.changed(id, reply.index, is_open);
            Ok(Ok(reply.identity))
        }
        Err(ServeError::Rejected(Rejection::Transaction(TransactionRejection::LateRequest { changed }))) => {
            // The next connection must begin at this index or later, or it would be closed too.
            let _ = call.context().metadata.image_at(changed, PROPOSE_DEADLINE).await;
            Err(Refusal::Late)
        }
        Err(error) => {
            call.connection.failed(id);
            Ok(Err(transaction_code(&error, key, call.version)))
        }
    }
}

/// Returns an identity for an idempotent or a transactional producer, or the one after its present one (KIP-360).
pub async fn init_producer_id(
    call: &Call,
    request: &InitProducerIdRequest,
) -> Result<InitProducerIdResponse, Refusal> {
    let (producer, epoch) = match (request.producer_id, request.producer_epoch) {
        // Each new producer of @platformatic/kafka names this identity. Two that shared its successor would have their
        // batches taken for each other's repetitions.
        (messages::ProducerId(0), 0) => (messages::ProducerId(-1), -1),
        named => named,
    };
    let response = match &request.transactional_id {
        _ if (producer.0 < 0) != (epoch < 0) => Err(InvalidRequest.code()),
        None => {
            call.init_producer_id(producer.0, epoch.into()).await.map_err(|error| producer_id_code(&error))
        }
        Some(id) => {
            let current = (epoch >= 0).then(|| identity(producer, epoch));
            let begun = call.begin_producer(id, request.transaction_timeout_ms.into(), current).await;
            conclude(call, ApiKey::InitProducerId, id, begun).await?.map(|next| (next.id.0, next.epoch.0))
        }
    };
    let (id, epoch) = response.unwrap_or((-1, -1));
    Ok(InitProducerIdResponse::default()
        .with_error_code(response.err().unwrap_or(NONE))
        .with_producer_id(messages::ProducerId(id))
        .with_producer_epoch(epoch))
}

/// Finds each partition of the request, in its order.
fn find_partitions(
    call: &Call,
    image: &Image,
    topics: &[AddPartitionsToTxnTopic],
) -> Vec<Result<TopicPartition, Code>> {
    let mut found = Vec::new();
    for topic in topics {
        let known = call.topic(image, Write, TopicRef::Name(&topic.name)).map_err(|error| code(&error));
        found.extend(topic.partitions.iter().map(|number| {
            let tp = TopicPartition { topic: known?.id, partition: PartitionId(*number) };
            image.partition(tp).map(|_| tp).ok_or(UnknownTopicOrPartition.code())
        }));
    }
    found
}

pub async fn add_partitions(
    call: &Call,
    request: AddPartitionsToTxnRequest,
) -> Result<AddPartitionsToTxnResponse, Refusal> {
    let id: &str = &request.v3_and_below_transactional_id;
    let topics = request.v3_and_below_topics;
    let mut found = Vec::new();
    let added = async {
        check_served_here(call, id)?;
        found = find_partitions(call, &call.context().image(), &topics);
        // This node may not know a new topic yet, and librdkafka gives its transaction up after the error.
        if found.contains(&Err(UnknownTopicOrPartition.code())) {
            found.clear();
            found = find_partitions(call, &*call.service.newest_image().await?, &topics);
        }
        let partitions: Result<BTreeSet<_>, _> = found.iter().copied().collect();
        let Ok(partitions) = partitions else { return Ok(None) };
        let identity = identity(request.v3_and_below_producer_id, request.v3_and_below_producer_epoch);
        call.add_to_transaction(sender(call, id, identity), &partitions).await.map(Some)
    };
    let rest = match added.await.transpose() {
        Some(added) => conclude(call, ApiKey::AddPartitionsToTxn, id, added).await?.err().unwrap_or(NONE),
        None => OperationNotAttempted.code(),
    };
    let mut refusals = found.into_iter().map(Result::err);
    let results = topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|number| {
            AddPartitionsToTxnPartitionResult::default()
                .with_partition_index(*number)
                .with_partition_error_code(refusals.next().flatten().unwrap_or(rest))
        });
        AddPartitionsToTxnTopicResult::default()
            .with_results_by_partition(partitions.collect())
            .with_name(topic.name)
    });
    Ok(AddPartitionsToTxnResponse::default().with_results_by_topic_v3_and_below(results.collect()))
}

/// Opens the transaction, which TxnOffsetCommit of an older client must not do: it may be late.
pub async fn add_offsets(
    call: &Call,
    request: &AddOffsetsToTxnRequest,
) -> Result<AddOffsetsToTxnResponse, Refusal> {
    let respond = |code| Ok(AddOffsetsToTxnResponse::default().with_error_code(code));
    let id: &str = &request.transactional_id;
    let group: &str = &request.group_id;
    if let Err(error) = check_served_here(call, id).and_then(|()| call.may(Read, Resource::Group(group))) {
        return respond(code(&error));
    }
    if check_group_id(group).is_err() {
        return respond(InvalidGroupId.code());
    }
    let sender = sender(call, id, identity(request.producer_id, request.producer_epoch));
    // Usually this connection has just added partitions, and a command would change nothing.
    let is_unchanged = |image: &Image| {
        image
            .transactions
            .held_by(id, sender.identity)
            .is_ok_and(|producer| producer.changed <= call.connection.seen(id))
    };
    if call.connection.has_opened(id) && is_unchanged(&call.context().image()) {
        return respond(NONE);
    }
    let opened = call.add_to_transaction(sender, &BTreeSet::new()).await;
    respond(conclude(call, ApiKey::AddOffsetsToTxn, id, opened).await?.err().unwrap_or(NONE))
}

pub async fn commit_offsets(call: &Call, request: &TxnOffsetCommitRequest) -> TxnOffsetCommitResponse {
    let id: &str = &request.transactional_id;
    let group: &str = &request.group_id;
    let change = call.may_transact(id).and_then(|()| call.begin_commit(group)).map_err(|error| code(&error));
    let mut offsets = Vec::new();
    let mut refusals = Vec::new();
    for topic in &request.topics {
        let allowed = change.as_ref().map_err(|code| *code).and_then(|change| {
            Ok((change, change.topic(TopicRef::Name(&topic.name)).map_err(|error| code(&error))?))
        });
        for partition in &topic.partitions {
            let offset = OffsetInRequest {
                partition: partition.partition_index,
                offset: partition.committed_offset,
                leader_epoch: partition.committed_leader_epoch,
                metadata: partition.committed_metadata.as_deref(),
            };
            refusals.push(check_offset(allowed, offset).map(|offset| offsets.push(offset)).err());
        }
    }
    let added = match &change {
        Ok(change) if !offsets.is_empty() => {
            let sender = sender(call, id, identity(request.producer_id, request.producer_epoch));
            let member = &*request.member_id;
            let instance = request.group_instance_id.as_deref();
            let owner = OffsetOwner { member, instance, generation: request.generation_id_or_member_epoch };
            match check_on_time(call, sender, group) {
                Ok(()) => call.add_transaction_offsets(sender, change, owner, offsets).await.map(drop),
                late => late,
            }
        }
        // Each partition has its error already.
        _ => Ok(()),
    };
    let rest =
        added.err().map_or(NONE, |error| transaction_code(&error, ApiKey::TxnOffsetCommit, call.version));
    let mut refusals = refusals.into_iter();
    let topics = request.topics.iter().filter(|topic| !topic.partitions.is_empty()).map(|topic| {
        let partitions = topic.partitions.iter().map(|partition| {
            TxnOffsetCommitResponsePartition::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(refusals.next().flatten().unwrap_or(rest))
        });
        TxnOffsetCommitResponseTopic::default()
            .with_name(topic.name.clone())
            .with_partitions(partitions.collect())
    });
    TxnOffsetCommitResponse::default().with_topics(topics.collect())
}

/// Refuses offsets that their producer has given up: it has moved on to another coordinator of the group, or to
/// another connection. The identity is part of the key, so that a fenced producer cannot make its successor late.
fn check_on_time(call: &Call, sender: TransactionSender<'_>, group: &str) -> Result<(), ServeError> {
    // The epoch tells the transactions of version 2 apart.
    if sender.flow == TransactionFlow::Implicit {
        return Ok(());
    }
    let coordinator = call.service.groups.coordinator(group);
    let committer = Committer::Producer(sender.id, sender.identity);
    if coordinator != Some(call.context().id)
        || call.front.late_commits.is_late(group, committer, call.connection.number)
    {
        return Err(ServeError::NotCoordinator(coordinator));
    }
    Ok(())
}

pub async fn end(call: &Call, request: &EndTxnRequest) -> Result<EndTxnResponse, Refusal> {
    let id: &str = &request.transactional_id;
    let outcome = if request.committed { TransactionOutcome::Committed } else { TransactionOutcome::Aborted };
    let sender = sender(call, id, identity(request.producer_id, request.producer_epoch));
    let ended = match check_served_here(call, id) {
        Ok(()) => call.end_transaction(sender, outcome).await,
        Err(error) => Err(error),
    };
    let response = EndTxnResponse::default();
    Ok(match conclude(call, ApiKey::EndTxn, id, ended).await? {
        Ok(next) if sender.flow == TransactionFlow::Implicit => {
            response.with_producer_id(messages::ProducerId(next.id.0)).with_producer_epoch(next.epoch.0)
        }
        Ok(_) => response,
        Err(code) => response.with_error_code(code),
    })
}
