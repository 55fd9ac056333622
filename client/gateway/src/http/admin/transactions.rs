//! `GET /v1/transactions`: the open transactions, and the groups that wait for them.

use crate::app::AppState;
use crate::http::access;
use crate::http::extract::ReadRequest;
use crate::http::problem::Problem;
use axum::Json;
use axum::extract::State;
use futures::future::join_all;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use strandline_client::{
    AclResource, Admin, ErrorCode, Isolation, OffsetSpec, TopicPartition, TransactionDescription,
};
use utoipa::ToSchema;

/// Transactions that are described, the oldest first.
const MAX_TRANSACTIONS: usize = 100;
/// Groups that are named for one partition.
const MAX_GROUPS: usize = 100;
/// Time for the leaders to report their ends. A transaction may stay open because one of them is missing.
const ENDS_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Serialize, ToSchema)]
pub(super) struct OpenTransactions {
    /// Open transactions whose ids the caller may describe.
    total: usize,
    /// The oldest 100.
    transactions: Vec<OpenTransaction>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct OpenTransaction {
    transactional_id: String,
    /// `Ongoing`, or `PrepareCommit` or `PrepareAbort` while partitions wait for their markers.
    state: String,
    /// Milliseconds since its start; null once its outcome is decided.
    #[schema(required = true)]
    open_ms: Option<i64>,
    /// Age at which the cluster aborts it.
    timeout_ms: u64,
    partitions: Vec<TransactionPartition>,
    /// Groups with offsets in the transaction. Their consumers cannot start those partitions until it ends.
    pending_groups: Vec<String>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct TransactionPartition {
    topic: String,
    partition: i32,
    /// Last stable offset, at which readers of committed records wait; null if a leader does not respond.
    #[schema(required = true)]
    stable_end: Option<i64>,
    #[schema(required = true)]
    high_watermark: Option<i64>,
    /// Groups with a committed offset in the partition, at most 100.
    groups: Vec<String>,
}

/// List open transactions, and the groups that they hold up
#[utoipa::path(
    get,
    path = "/v1/transactions",
    operation_id = "list_open_transactions",
    tag = "cluster",
    responses((status = 200, description = "Open transactions, the oldest first", body = OpenTransactions))
)]
pub(super) async fn list(
    State(app): State<AppState>,
    _request: ReadRequest,
) -> Result<Json<OpenTransactions>, Problem> {
    let admin = app.client().admin();
    let mut listed = admin.list_transactions().await?;
    listed.retain(is_open);
    let mut listed =
        access::visible(AclResource::TransactionalId, listed, |one| one.transactional_id.clone()).await?;
    listed.sort_by_key(|one| one.start_time_ms);
    let asked = &listed[..listed.len().min(MAX_TRANSACTIONS)];
    let requests: Vec<_> =
        asked.iter().map(|one| admin.describe_transaction(&one.transactional_id)).collect();
    let mut open = Vec::new();
    for response in join_all(requests).await {
        match response {
            Ok(one) => open.extend(Some(one).filter(is_open)),
            Err(error) if error.code() == Some(ErrorCode::UnknownProducerId) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let total = listed.len() - asked.len() + open.len();
    let partitions: BTreeSet<TopicPartition> = open.iter().flat_map(|one| one.partitions.clone()).collect();
    if open.is_empty() {
        return Ok(Json(OpenTransactions { total, transactions: Vec::new() }));
    }
    let stable_ends = ends(&admin, Isolation::Committed, &partitions).await;
    let high_watermarks = ends(&admin, Isolation::Uncommitted, &partitions).await;
    let readers = app
        .live
        .query(|cluster| cluster.traffic.readers_of(&partitions, MAX_GROUPS))
        .await
        .unwrap_or_default();
    let wall_ms = app.own_client.now_ms();
    let partition = |tp: &TopicPartition| TransactionPartition {
        topic: tp.topic.to_string(),
        partition: tp.partition,
        stable_end: stable_ends.get(tp).copied(),
        high_watermark: high_watermarks.get(tp).copied(),
        groups: readers.get(tp).cloned().unwrap_or_default(),
    };
    let transactions = open.into_iter().map(|one| OpenTransaction {
        open_ms: one.start_time_ms.map(|start| wall_ms.saturating_sub(start).max(0)),
        timeout_ms: u64::try_from(one.timeout.as_millis()).unwrap_or(u64::MAX),
        partitions: one.partitions.iter().map(partition).collect(),
        pending_groups: BTreeSet::from_iter(one.offsets.into_iter().map(|pending| pending.group))
            .into_iter()
            .collect(),
        transactional_id: one.transactional_id,
        state: one.state,
    });
    Ok(Json(OpenTransactions { total, transactions: transactions.collect() }))
}

fn is_open(transaction: &TransactionDescription) -> bool {
    matches!(transaction.state.as_str(), "Ongoing" | "PrepareCommit" | "PrepareAbort")
}

/// The ends of partitions for readers with this isolation; none if a leader does not respond.
async fn ends(
    admin: &Admin,
    isolation: Isolation,
    partitions: &BTreeSet<TopicPartition>,
) -> BTreeMap<TopicPartition, i64> {
    let wanted: Vec<_> = partitions.iter().map(|tp| (tp.clone(), OffsetSpec::Latest)).collect();
    let found =
        tokio::time::timeout(ENDS_TIMEOUT, admin.with_isolation(isolation).list_offsets(wanted)).await;
    let found = found.ok().and_then(Result::ok).unwrap_or_default();
    found.into_iter().filter_map(|(tp, listed)| Some((tp, listed.offset?))).collect()
}
