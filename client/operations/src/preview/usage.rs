//! Measures a topic: its offsets, its size and its readers.

use super::CallerChecks;
use futures::future::BoxFuture;
use futures::stream::{self, StreamExt};
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_client::{
    AclResource, Admin, Broker, Error, GroupListing, Isolation, OffsetSpec, TierDescription,
    TopicDescription, TopicPartition,
};
use tokio::time::{Instant, timeout, timeout_at};
use utoipa::ToSchema;

/// Timeout for each figure.
pub(super) const FIGURE_TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum number of groups whose offsets are fetched.
const MAX_GROUPS: usize = 2_000;
/// Number of groups that are queried at the same time.
const CONCURRENCY: usize = 16;

/// An offset for each partition.
pub type Offsets = BTreeMap<TopicPartition, i64>;

/// A group that reads a topic.
#[derive(Debug, Serialize, ToSchema)]
pub struct TopicReader {
    /// Name of the group.
    pub group: String,
    /// `Queue` for a share group.
    pub state: String,
    /// Records behind its committed offsets, or the unfinished ones of a queue; null if unknown.
    #[schema(required = true)]
    pub lag: Option<i64>,
    /// In a preview, the part of `lag` that would be deleted; for a queue, an upper limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub lost: Option<i64>,
}

/// The first and the end offsets of the same partitions.
#[derive(Debug)]
pub struct LogOffsets {
    /// The log start offsets.
    pub starts: Offsets,
    /// The high watermarks.
    pub ends: Offsets,
}

impl LogOffsets {
    /// Looks up all partitions of a topic. Returns `None` if that fails or takes too long.
    pub async fn of(admin: &Admin, topic: &TopicDescription) -> Option<LogOffsets> {
        let (starts, ends) = tokio::join!(
            offsets(admin, topic, OffsetSpec::Earliest),
            offsets(admin, topic, OffsetSpec::Latest)
        );
        Some(LogOffsets { starts: starts?, ends: ends? })
    }

    /// Looks up `to` between the starts and the ends, so that it lies between them in a log that grows.
    pub(super) fn around<'a>(
        admin: &'a Admin,
        partitions: &'a [TopicPartition],
        to: OffsetSpec,
    ) -> BoxFuture<'a, Result<(LogOffsets, Offsets), Error>> {
        Box::pin(async move {
            let starts = admin.reset_targets(partitions, OffsetSpec::Earliest).await?;
            let targets = admin.reset_targets(partitions, to).await?;
            let ends = admin
                .with_isolation(Isolation::Uncommitted)
                .reset_targets(partitions, OffsetSpec::Latest)
                .await?;
            Ok((LogOffsets { starts, ends }, targets))
        })
    }

    /// Counts the offsets between the starts and the ends.
    pub fn records(&self) -> i64 {
        distance(&self.starts, &self.ends)
    }

    /// Counts the records of a partition from `next` up to its offset in `to`.
    fn unread(&self, tp: &TopicPartition, next: i64, to: &Offsets) -> i64 {
        self.starts
            .get(tp)
            .zip(to.get(tp))
            .map_or(0, |(start, to)| to.saturating_sub(next.max(*start)).max(0))
    }
}

/// Looks up an offset in each partition of a topic. Returns `None` if that fails or takes too long.
pub async fn offsets(admin: &Admin, topic: &TopicDescription, spec: OffsetSpec) -> Option<Offsets> {
    let admin = admin.with_isolation(Isolation::Uncommitted);
    timeout(FIGURE_TIMEOUT, admin.reset_targets(&partitions(topic), spec)).await.ok()?.ok()
}

/// All partitions of a topic.
pub fn partitions(topic: &TopicDescription) -> Vec<TopicPartition> {
    topic.partitions.iter().map(|p| TopicPartition::new(topic.name.clone(), p.partition)).collect()
}

/// Counts the offsets between two positions, over all partitions.
pub fn distance(from: &Offsets, to: &Offsets) -> i64 {
    from.iter().filter_map(|(tp, from)| Some(to.get(tp)?.saturating_sub(*from).max(0))).sum()
}

/// The nodes of the cluster, if a node lets the caller describe it. That permission also shows all groups.
async fn brokers(admin: &Admin, checks: CallerChecks) -> Option<Vec<Broker>> {
    // Older nodes ignore the caller of a gateway, and each refused call would add a line to the audit log.
    if !checks.may_describe_cluster(admin).await {
        return None;
    }
    Some(timeout(FIGURE_TIMEOUT, admin.cluster_status()).await.ok()?.ok()?.brokers)
}

/// The size of each partition. Without tiering, only `local_bytes` is set.
pub async fn sizes(
    admin: &Admin,
    checks: CallerChecks,
    topic: &TopicDescription,
) -> Option<BTreeMap<TopicPartition, TierDescription>> {
    let brokers = brokers(admin, checks).await?;
    let topics = std::slice::from_ref(topic);
    let mut sizes = BTreeMap::<_, TierDescription>::new();
    if topic.is_tiered() {
        sizes = admin.describe_tiers(&brokers, topics, FIGURE_TIMEOUT).await;
    } else {
        for (tp, bytes) in admin.log_sizes(&brokers, topics, FIGURE_TIMEOUT).await {
            sizes.entry(tp).or_default().local_bytes = bytes;
        }
    }
    (sizes.len() == topic.partitions.len()).then_some(sizes)
}

/// The groups that read a topic, and whether these are all. The records below `cuts` are to be deleted.
pub fn readers<'a>(
    admin: &'a Admin,
    checks: CallerChecks,
    topic: &'a str,
    log: Option<&'a LogOffsets>,
    cuts: Option<&'a Offsets>,
) -> BoxFuture<'a, (Vec<TopicReader>, bool)> {
    Box::pin(async move {
        let (groups, queues) = tokio::join!(
            consumers(admin, checks, topic, log, cuts),
            timeout(FIGURE_TIMEOUT, queues(admin, checks, topic, log.zip(cuts)))
        );
        let (mut groups, has_all) = groups.unwrap_or_default();
        let queues = queues.ok().flatten();
        // The caller must not learn whether groups were hidden from it.
        let is_complete = has_all && queues.is_some() && brokers(admin, checks).await.is_some();
        groups.extend(queues.unwrap_or_default());
        groups.sort_by(|a, b| a.group.cmp(&b.group));
        (groups, is_complete)
    })
}

async fn queues(
    admin: &Admin,
    checks: CallerChecks,
    topic: &str,
    cuts: Option<(&LogOffsets, &Offsets)>,
) -> Option<Vec<TopicReader>> {
    let mut listed = admin.list_queues().await.ok()?;
    listed.retain(|queue| queue.topics.iter().any(|name| name == topic));
    let names: Vec<String> = listed.into_iter().map(|queue| queue.group).collect();
    let names = checks.keep_visible(admin, AclResource::Group, names, String::clone).await?;
    let described = admin.describe_queues(&names).await.ok()?;
    let readers = names.into_iter().zip(described).map(|(group, described)| {
        let sums = described.ok().and_then(|queue| {
            let mut own = queue.partitions.iter().filter(|one| *one.partition.topic == *topic);
            own.try_fold((0_i64, 0_i64), |(lag, lost), one| {
                let open = i64::try_from(one.status.as_ref()?.lag).ok()?;
                let below = cuts.map_or(0, |(log, cuts)| log.unread(&one.partition, one.start_offset, cuts));
                Some((lag.saturating_add(open), lost.saturating_add(below.min(open))))
            })
        });
        let (lag, lost) = sums.unzip();
        TopicReader { group, state: "Queue".to_owned(), lag, lost: cuts.and(lost) }
    });
    Some(readers.collect())
}

/// The consumer groups that read a topic, and whether all groups have responded.
async fn consumers(
    admin: &Admin,
    checks: CallerChecks,
    topic: &str,
    log: Option<&LogOffsets>,
    cuts: Option<&Offsets>,
) -> Option<(Vec<TopicReader>, bool)> {
    let deadline = Instant::now() + FIGURE_TIMEOUT;
    let groups = timeout_at(deadline, admin.list_groups()).await.ok()?.ok()?;
    let mut groups =
        checks.keep_visible(admin, AclResource::Group, groups, |group| group.group.clone()).await?;
    let mut pending = groups.len();
    groups.truncate(MAX_GROUPS);
    let asked: Vec<_> = groups.into_iter().map(|group| consumer(admin, group, topic, log, cuts)).collect();
    let mut responses = stream::iter(asked).buffer_unordered(CONCURRENCY);
    let mut found = Vec::new();
    while let Ok(Some(response)) = timeout_at(deadline, responses.next()).await {
        if let Ok(reader) = response {
            pending -= 1;
            found.extend(reader);
        }
    }
    Some((found, pending == 0))
}

async fn consumer(
    admin: &Admin,
    listed: GroupListing,
    topic: &str,
    log: Option<&LogOffsets>,
    cuts: Option<&Offsets>,
) -> Result<Option<TopicReader>, Error> {
    let mut committed = admin.group_offsets(&listed.group).await?;
    committed.retain(|tp, _| *tp.topic == *topic);
    let mut reads = !committed.is_empty();
    if !reads && listed.state != "Empty" {
        let members = admin.describe_group(&listed.group).await?.members;
        reads = members.iter().flat_map(|member| &member.partitions).any(|tp| *tp.topic == *topic);
    }
    let log = log.filter(|_| !committed.is_empty());
    let unread = |log: &LogOffsets, to: &Offsets| -> i64 {
        committed.iter().map(|(tp, at)| log.unread(tp, at.position.offset, to)).sum()
    };
    let lag = log.map(|log| unread(log, &log.ends));
    let lost = log.zip(cuts).map(|(log, cuts)| unread(log, cuts));
    Ok(reads.then_some(TopicReader { group: listed.group, state: listed.state, lag, lost }))
}
