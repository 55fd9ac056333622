//! The requests of `kafka-transactions` (KIP-664): ListTransactions, DescribeTransactions and WriteTxnMarkers.

use super::repeats::once;
use super::transactions::identity;
use super::{Code, NONE, partition_of, text, topic_name};
use crate::error::ServeError;
use crate::front::kafka::call::Call;
use crate::front::kafka::codes::{code, transaction_code};
use crate::service::transactions::{TransactionDescription, TransactionSummary};
use kafka_protocol::error::ResponseError::{InvalidRequest, RequestTimedOut};
use kafka_protocol::messages::describe_transactions_response::{self, TopicData};
use kafka_protocol::messages::write_txn_markers_request::WritableTxnMarker;
use kafka_protocol::messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use kafka_protocol::messages::{
    ApiKey, DescribeTransactionsRequest, DescribeTransactionsResponse, ListTransactionsRequest,
    ListTransactionsResponse, ProducerId, TransactionalId, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
    list_transactions_response,
};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use strandline_core::group::GroupError;
use strandline_core::group::consumer::compile_pattern;
use strandline_limits::RepeatLimit;
use tokio::time::Instant;

/// The states of a transaction in Kafka. The last two never occur here.
const STATES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "Dead",
    "PrepareEpochFence",
];
/// Longest regular expression for transactional ids.
const MAX_PATTERN_BYTES: usize = 4 << 10;
/// Time for all partitions of one WriteTxnMarkers.
const ABORT_DEADLINE: Duration = Duration::from_secs(25);

/// Kafka refuses no client here: it omits the transactional ids that the client may not describe.
pub async fn list(call: &Call, request: &ListTransactionsRequest) -> ListTransactionsResponse {
    let unknown = request.state_filters.iter().filter(|state| !STATES.contains(&state.as_str()));
    let response = ListTransactionsResponse::default().with_unknown_state_filters(unknown.cloned().collect());
    let listed = |found: TransactionSummary| {
        list_transactions_response::TransactionState::default()
            .with_transactional_id(TransactionalId(text(&found.id)))
            .with_producer_id(ProducerId(found.identity.id.0))
            .with_transaction_state(text(found.state.name()))
    };
    match matching(call, request).await {
        Ok(found) => response.with_transaction_states(found.into_iter().map(listed).collect()),
        Err(error) => {
            response.with_error_code(transaction_code(&error, ApiKey::ListTransactions, call.version))
        }
    }
}

/// The ids that pass the request's filters. Tools ask every broker, so each one lists those that it coordinates.
async fn matching(
    call: &Call,
    request: &ListTransactionsRequest,
) -> Result<Vec<TransactionSummary>, ServeError> {
    let pattern = match request.transactional_id_pattern.as_deref() {
        None | Some("") => Ok(None),
        Some(pattern) if pattern.len() <= MAX_PATTERN_BYTES => compile_pattern(pattern).map(Some),
        Some(_) => Err(GroupError::InvalidRegularExpression(format!("it exceeds {MAX_PATTERN_BYTES} bytes"))),
    };
    let pattern = pattern.map_err(ServeError::Group)?;
    let states: BTreeSet<&str> = request.state_filters.iter().map(|state| state.as_str()).collect();
    let producers: BTreeSet<i64> = request.producer_id_filters.iter().map(|id| id.0).collect();
    let all = call.list_transactions().await?;
    let context = call.context();
    let mut found = Vec::new();
    let image = context.image();
    let wall_ms = context.clock.wall_ms();
    let is_old = |started_ms: i64| wall_ms.saturating_sub(started_ms) > request.duration_filter;
    for one in all {
        if image.coordinator(&one.id) == Some(context.id)
            && (states.is_empty() || states.contains(one.state.name()))
            && (producers.is_empty() || producers.contains(&one.identity.id.0))
            && (request.duration_filter < 0 || one.started_at_ms.is_some_and(is_old))
            && pattern.as_ref().is_none_or(|pattern| pattern.is_match(&one.id))
        {
            found.push(one);
        }
        // A large expression takes long for each id.
        if pattern.is_some() {
            tokio::task::yield_now().await;
        }
    }
    Ok(found)
}

pub async fn describe(call: &Call, request: DescribeTransactionsRequest) -> DescribeTransactionsResponse {
    let ids: Vec<&str> = request.transactional_ids.iter().map(|id| id.as_str()).collect();
    let image = call.image_to_describe(&ids).await;
    let states = once(request.transactional_ids, Clone::clone).into_iter().map(|id| {
        let state = match image.clone().and_then(|image| call.describe_transaction(&image, &id)) {
            Ok(description) => described(&description),
            Err(error) => describe_transactions_response::TransactionState::default()
                .with_error_code(transaction_code(&error, ApiKey::DescribeTransactions, call.version)),
        };
        state.with_transactional_id(id)
    });
    DescribeTransactionsResponse::default().with_transaction_states(states.collect())
}

fn described(description: &TransactionDescription) -> describe_transactions_response::TransactionState {
    let mut by_topic: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for (topic, partition) in &description.partitions {
        by_topic.entry(topic).or_default().push(partition.0);
    }
    let topics = by_topic.into_iter().map(|(name, partitions)| {
        TopicData::default().with_topic(topic_name(name)).with_partitions(partitions)
    });
    let summary = &description.summary;
    describe_transactions_response::TransactionState::default()
        .with_transaction_state(text(summary.state.name()))
        .with_transaction_timeout_ms(i32::try_from(summary.timeout_ms).unwrap_or(i32::MAX))
        .with_transaction_start_time_ms(summary.started_at_ms.unwrap_or(-1))
        .with_producer_id(ProducerId(summary.identity.id.0))
        .with_producer_epoch(summary.identity.epoch.0)
        .with_topics(topics.collect())
}

/// Serves `kafka-transactions abort`. Nodes send no markers to each other.
pub async fn write_markers(call: &Call, request: WriteTxnMarkersRequest) -> WriteTxnMarkersResponse {
    let deadline = Instant::now() + ABORT_DEADLINE;
    let mut named = RepeatLimit::default();
    let mut markers = Vec::with_capacity(request.markers.len());
    for marker in request
        .markers
        .into_iter()
        .filter(|it| it.topics.iter().any(|topic| !topic.partition_indexes.is_empty()))
    {
        markers.push(abort(call, marker, deadline, &mut named).await);
    }
    WriteTxnMarkersResponse::default().with_markers(markers)
}

async fn abort(
    call: &Call,
    marker: WritableTxnMarker,
    deadline: Instant,
    named: &mut RepeatLimit<strandline_record::TopicPartition>,
) -> WritableTxnMarkerResult {
    let abort = match call.begin_partition_abort(identity(marker.producer_id, marker.producer_epoch)) {
        // Only the producer knows whether its transaction is complete.
        Ok(_) if marker.transaction_result => Err(InvalidRequest.code()),
        abort => abort.map_err(|error| code(&error)),
    };
    let image = call.context().image();
    let mut topics = Vec::with_capacity(marker.topics.len());
    for topic in marker.topics {
        let mut partitions = Vec::with_capacity(topic.partition_indexes.len());
        for number in topic.partition_indexes {
            let aborted: Result<(), Code> = match (&abort, partition_of(&image, &topic.name, number)) {
                (Err(code), _) => Err(*code),
                (_, Err(error)) => Err(code(&error)),
                _ if Instant::now() >= deadline => Err(RequestTimedOut.code()),
                (_, Ok(tp)) if named.count(tp).is_err() => Err(InvalidRequest.code()),
                (Ok(abort), Ok(tp)) => abort.abort(tp).await.map_err(|error| code(&error)),
            };
            let result = WritableTxnMarkerPartitionResult::default().with_partition_index(number);
            partitions.push(result.with_error_code(aborted.err().unwrap_or(NONE)));
        }
        topics
            .push(WritableTxnMarkerTopicResult::default().with_name(topic.name).with_partitions(partitions));
    }
    WritableTxnMarkerResult::default().with_producer_id(marker.producer_id).with_topics(topics)
}
