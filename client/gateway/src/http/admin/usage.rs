//! The contents and the readers of a topic, which show what a deletion or a shorter retention would lose.
//!
//! A damaged topic must be deletable too, so a figure that is not known in time is null and no error.

use crate::app::{AppState, check_topic_name};
use crate::http::access;
use crate::http::extract::{PathParams, QueryParams, ReadRequest};
use crate::http::problem::Problem;
use axum::Json;
use axum::extract::State;
use serde::{Deserialize, Serialize};
use strandline_client::{OffsetSpec, TierDescription};
use strandline_operations::preview::usage::{LogOffsets, TopicReader, distance, offsets, readers, sizes};
use utoipa::{IntoParams, ToSchema};

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct UsageParams {
    /// Also count the records before the first one with this timestamp or a later one, in milliseconds since 1970.
    #[param(minimum = 0)]
    before: Option<i64>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct TopicUsage {
    topic: String,
    partitions: usize,
    /// Offsets between the start and the end of all partitions. Compaction may have removed some of their records.
    #[schema(required = true)]
    records: Option<i64>,
    /// The part of `records` that `before` selects.
    #[schema(required = true)]
    records_before: Option<i64>,
    /// Size of one replica of each partition. Needs the right to describe the cluster.
    #[schema(required = true)]
    bytes: Option<u64>,
    /// Present with `bytes` if the topic is tiered.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    tier: Option<TierUsage>,
    /// Groups with an offset in the topic or a member that reads it, as far as the caller may see them.
    groups: Vec<TopicReader>,
    /// False if there may be other such groups.
    groups_complete: bool,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct TierUsage {
    /// Size in the bucket. Some of these records are on the disks too.
    remote_bytes: u64,
    /// Size of the records that are not uploaded yet.
    backlog_bytes: u64,
    /// The part of `records` that only the bucket has.
    remote_only_records: u64,
}

/// Show the records, bytes and readers of a topic
///
/// A value is null if a leader does not respond.
#[utoipa::path(
    get,
    path = "/v1/topics/{topic}/usage",
    operation_id = "show_topic_usage",
    tag = "topics",
    params(("topic" = String, Path, description = "Name of the topic"), UsageParams),
    responses((status = 200, description = "Records, bytes and groups", body = TopicUsage))
)]
pub(super) async fn show(
    State(app): State<AppState>,
    PathParams(name): PathParams<String>,
    QueryParams(params): QueryParams<UsageParams>,
    _request: ReadRequest,
) -> Result<Json<TopicUsage>, Problem> {
    check_topic_name(&name)?;
    if params.before.is_some_and(|before| before < 0) {
        return Err(Problem::invalid("before must not be negative"));
    }
    let admin = app.client().admin();
    let topic = admin.describe_topic(&name).await?;
    let before = async { offsets(&admin, &topic, OffsetSpec::Timestamp(params.before?)).await };
    let (log, before) = tokio::join!(LogOffsets::of(&admin, &topic), before);
    let (sizes, (groups, groups_complete)) = tokio::join!(
        sizes(&admin, access::PREVIEW_CHECKS, &topic),
        readers(&admin, access::PREVIEW_CHECKS, &name, log.as_ref(), None)
    );
    let sum = |count: fn(&TierDescription) -> u64| {
        sizes.iter().flat_map(|all| all.values()).map(count).sum::<u64>()
    };
    Ok(Json(TopicUsage {
        partitions: topic.partitions.len(),
        records: log.as_ref().map(LogOffsets::records),
        records_before: log.as_ref().zip(before).map(|(log, before)| distance(&log.starts, &before)),
        bytes: sizes.is_some().then(|| sum(|tier| tier.local_bytes)),
        tier: (sizes.is_some() && topic.is_tiered()).then(|| TierUsage {
            remote_bytes: sum(|tier| tier.remote_bytes),
            backlog_bytes: sum(|tier| tier.backlog_bytes),
            remote_only_records: sum(TierDescription::remote_only_records),
        }),
        groups,
        groups_complete,
        topic: name.clone(),
    }))
}
