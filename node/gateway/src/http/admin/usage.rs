//! The contents and the readers of a topic, which show what a deletion or a shorter retention would lose.
//!
//! A damaged topic must be deletable too, so a figure that is not known in time is null and no error.

use crate::app::{App, AppState, check_topic_name};
use crate::http::access;
use crate::http::extract::{PathParams, QueryParams, ReadRequest};
use crate::http::problem::Problem;
use crate::http::queues::status;
use axum::Json;
use axum::extract::State;
use futures::stream::{self, StreamExt};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_client::{
    AclOperation, AclResource, Admin, GroupListing, Isolation, OffsetSpec, TierDescription, TopicDescription,
    TopicPartition,
};
use tokio::time::{Instant, timeout, timeout_at};
use utoipa::{IntoParams, ToSchema};

/// Time for the offsets, and then for the size and the groups.
const WITHIN: Duration = Duration::from_secs(4);
/// Groups whose offsets are looked at.
const MAX_GROUPS: usize = 2_000;
/// Groups that are asked about at the same time.
const CONCURRENCY: usize = 16;

type Offsets = BTreeMap<TopicPartition, i64>;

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
    records: Option<i64>,
    /// The part of `records` that `before` selects.
    records_before: Option<i64>,
    /// Size of one replica of each partition. Needs the right to describe the cluster.
    bytes: Option<u64>,
    /// Present with `bytes` if the topic is tiered.
    #[serde(skip_serializing_if = "Option::is_none")]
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

#[derive(Serialize, ToSchema)]
struct TopicReader {
    group: String,
    /// `Queue` for a share group.
    state: String,
    /// Records behind its committed offsets, or the unfinished ones of a queue; null if unknown.
    lag: Option<i64>,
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
    let admin = app.client.admin().with_isolation(Isolation::Uncommitted);
    let topic = admin.describe_topic(&name).await?;
    let sees_cluster = access::sees_cluster(AclOperation::Describe).await?;
    let before = async { offsets(&admin, &topic, OffsetSpec::Timestamp(params.before?)).await };
    let (starts, ends, before) = tokio::join!(
        offsets(&admin, &topic, OffsetSpec::Earliest),
        offsets(&admin, &topic, OffsetSpec::Latest),
        before
    );
    let size = async { if sees_cluster { size(&admin, &topic).await } else { None } };
    let readers = readers(&app, &name, starts.as_ref().zip(ends.as_ref()));
    let (size, readers, (queues, has_all_queues)) = tokio::join!(size, readers, queues(&app, &name));
    let (mut groups, complete) = readers?;
    groups.extend(queues);
    groups.sort_by(|a, b| a.group.cmp(&b.group));
    let from_start = |to: &Option<Offsets>| Some(distance(starts.as_ref()?, to.as_ref()?));
    Ok(Json(TopicUsage {
        partitions: topic.partitions.len(),
        records: from_start(&ends),
        records_before: from_start(&before),
        bytes: size.as_ref().map(|(bytes, _)| *bytes),
        tier: size.and_then(|(_, tier)| tier),
        groups,
        // Whether groups were hidden from the caller is not for it to know.
        groups_complete: complete && has_all_queues && sees_cluster,
        topic: name,
    }))
}

async fn offsets(admin: &Admin, topic: &TopicDescription, spec: OffsetSpec) -> Option<Offsets> {
    timeout(WITHIN, admin.reset_targets(&partitions(topic), spec)).await.ok()?.ok()
}

/// All partitions of a topic.
pub(super) fn partitions(topic: &TopicDescription) -> Vec<TopicPartition> {
    topic.partitions.iter().map(|p| TopicPartition::new(topic.name.clone(), p.partition)).collect()
}

fn distance(from: &Offsets, to: &Offsets) -> i64 {
    from.iter().filter_map(|(tp, from)| Some(to.get(tp)?.saturating_sub(*from).max(0))).sum()
}

async fn size(admin: &Admin, topic: &TopicDescription) -> Option<(u64, Option<TierUsage>)> {
    let brokers = timeout(WITHIN, admin.cluster_status()).await.ok()?.ok()?.brokers;
    if topic.is_tiered() {
        let tiers = admin.describe_tiers(&brokers, std::slice::from_ref(topic), WITHIN).await;
        let sum = |count: fn(&TierDescription) -> u64| tiers.values().map(count).sum::<u64>();
        let usage = TierUsage {
            remote_bytes: sum(|tier| tier.remote_bytes),
            backlog_bytes: sum(|tier| tier.backlog_bytes),
            remote_only_records: sum(TierDescription::remote_only_records),
        };
        return (tiers.len() == topic.partitions.len()).then(|| (sum(|tier| tier.local_bytes), Some(usage)));
    }
    let sizes = admin.log_sizes(&brokers, std::slice::from_ref(topic), WITHIN).await;
    (sizes.len() == topic.partitions.len()).then(|| (sizes.values().sum(), None))
}

/// The share groups that read a topic, and whether these are all.
async fn queues(app: &App, topic: &str) -> (Vec<TopicReader>, bool) {
    let Ok(Ok(found)) = timeout(WITHIN, status::find(app, &|name, _| name == topic)).await else {
        return (Vec::new(), false);
    };
    let is_complete = found.queues.len() == found.total;
    let readers = found.queues.into_iter().map(|queue| {
        let lag = queue.status.and_then(|status| status.lag.try_into().ok());
        TopicReader { group: queue.group, state: "Queue".to_owned(), lag }
    });
    (readers.collect(), is_complete)
}

/// The consumer groups that read a topic, and whether all groups have answered. `log` has its starts and
/// ends.
async fn readers(
    app: &App,
    topic: &str,
    log: Option<(&Offsets, &Offsets)>,
) -> Result<(Vec<TopicReader>, bool), Problem> {
    let (admin, deadline) = (app.client.admin(), Instant::now() + WITHIN);
    let Ok(Ok(groups)) = timeout_at(deadline, admin.list_groups()).await else {
        return Ok((Vec::new(), false));
    };
    let mut groups = access::visible(AclResource::Group, groups, |group| group.group.clone()).await?;
    let mut unanswered = groups.len();
    groups.truncate(MAX_GROUPS);
    let asked: Vec<_> = groups.into_iter().map(|group| reader(&admin, group, topic, log)).collect();
    let mut answers = stream::iter(asked).buffer_unordered(CONCURRENCY);
    let mut found = Vec::new();
    while let Ok(Some(answer)) = timeout_at(deadline, answers.next()).await {
        if let Ok(reader) = answer {
            unanswered -= 1;
            found.extend(reader);
        }
    }
    Ok((found, unanswered == 0))
}

async fn reader(
    admin: &Admin,
    listed: GroupListing,
    topic: &str,
    log: Option<(&Offsets, &Offsets)>,
) -> Result<Option<TopicReader>, strandline_client::Error> {
    let mut committed = admin.group_offsets(&listed.group).await?;
    committed.retain(|tp, _| *tp.topic == *topic);
    let mut reads = !committed.is_empty();
    if !reads && listed.state != "Empty" {
        let members = admin.describe_group(&listed.group).await?.members;
        reads = members.iter().flat_map(|member| &member.partitions).any(|tp| *tp.topic == *topic);
    }
    let lag = log.filter(|_| !committed.is_empty()).map(|(starts, ends)| {
        let next = committed.iter().map(|(tp, at)| {
            (tp.clone(), at.position.offset.max(starts.get(tp).copied().unwrap_or_default()))
        });
        distance(&next.collect(), ends)
    });
    Ok(reads.then_some(TopicReader { group: listed.group, state: listed.state, lag }))
}
