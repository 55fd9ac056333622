//! Lookups of the offsets at which partitions start: the group's commits, or an offset in the log.

use crate::client::Client;
use crate::commits::FetchedCommits;
use crate::consumer::progress::AutoOffsetReset;
use crate::error::Result;
use crate::inner::Inner;
use crate::resolve::TopicRequirements;
use crate::types::{OffsetAndMetadata, OffsetSpec, TopicId, TopicPartition, millis};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Largest expected difference between the clocks of producers and brokers.
const CLOCK_DIFFERENCE: Duration = Duration::from_secs(60);

/// The starting positions that a group has for partitions.
pub(super) struct CommittedPositions {
    /// Topic ids by name.
    pub(super) topics: BTreeMap<Arc<str>, TopicId>,
    pub(super) offsets: BTreeMap<TopicPartition, OffsetAndMetadata>,
    /// Partitions that were added after the group began, with a time before their first record.
    pub(super) added: BTreeMap<TopicPartition, i64>,
    /// Partitions with offsets in an open transaction. Its outcome decides where they start.
    pub(super) unstable: BTreeSet<TopicPartition>,
}

/// Looks up the offsets that the group has committed. The topic ids are read first. If a topic is created
/// again in the meantime, the next fetch notices that its id has changed, and the partition starts anew.
pub(super) async fn committed(
    inner: &Inner,
    group: &str,
    wanted: &[(TopicPartition, u64)],
    reset: AutoOffsetReset,
) -> Result<CommittedPositions> {
    let names = wanted.iter().map(|(tp, _)| tp.topic.clone()).collect();
    let mut topics = inner.current_ids(names).await?;
    for (tp, _) in wanted {
        if !topics.contains_key(&tp.topic) {
            topics.insert(tp.topic.clone(), inner.resolve(&tp.topic, TopicRequirements::CURRENT).await?.id);
        }
    }
    let partitions: Vec<_> = wanted.iter().map(|(tp, _)| tp.clone()).collect();
    let FetchedCommits { offsets, unstable } = inner.fetch_commits(group, &partitions, true).await?;
    let offsets: BTreeMap<_, _> = offsets.into_iter().map(|(tp, commit)| (tp, commit.position)).collect();
    let is_missing = |tp: &TopicPartition| !offsets.contains_key(tp) && !unstable.contains(tp);
    let missing: Vec<_> = partitions.into_iter().filter(is_missing).collect();
    let added = match reset {
        AutoOffsetReset::Latest if !missing.is_empty() => added_since(inner, group, &missing).await?,
        _ => BTreeMap::new(),
    };
    Ok(CommittedPositions { topics, offsets, added, unstable })
}

/// Returns those of `missing` that were added to their topic after the group began to read it, with a time
/// before their first record. `Latest` was chosen before they existed, so their records are new to the group.
///
/// Partitions are only ever added after the others, so this looks for commits below. A partition below another
/// one with a commit existed already, and the group has left it out. One after all commits may have existed, too:
/// the time keeps the consumer from reading such a partition from the start of its log. It is that of the oldest
/// commit, because other members may have committed again since the partition was added.
async fn added_since(
    inner: &Inner,
    group: &str,
    missing: &[TopicPartition],
) -> Result<BTreeMap<TopicPartition, i64>> {
    let topics: BTreeSet<&Arc<str>> = missing.iter().map(|tp| &tp.topic).collect();
    let all = |topic: &Arc<str>| {
        let topic = topic.clone();
        (0..inner.partitions_of(&topic)).map(move |partition| TopicPartition::new(topic.clone(), partition))
    };
    let all: Vec<_> = topics.into_iter().flat_map(all).collect();
    // By topic: the last partition with a commit, and the time of the oldest commit.
    let mut known: BTreeMap<Arc<str>, (i32, i64)> = BTreeMap::new();
    for (tp, commit) in inner.fetch_commits(group, &all, false).await?.offsets {
        let (partition, time) = known.entry(tp.topic).or_insert((tp.partition, commit.commit_time_ms));
        *partition = tp.partition.max(*partition);
        *time = commit.commit_time_ms.min(*time);
    }
    let since = |tp: &TopicPartition| {
        let (last, time) = known.get(&tp.topic).filter(|(_, time)| *time > 0)?;
        let before = time.saturating_sub(i64::from(millis(CLOCK_DIFFERENCE)));
        (tp.partition > *last).then(|| (tp.clone(), before.max(0)))
    };
    Ok(missing.iter().filter_map(since).collect())
}

/// Returns the offset that `spec` refers to, and the id of the topic in which it was looked up.
pub(super) async fn look_up(
    client: &Client,
    tp: &TopicPartition,
    spec: OffsetSpec,
) -> Result<(TopicId, i64)> {
    loop {
        let topic = client.inner.topic(&tp.topic, false).await?.id;
        let offset = client.offset_or_end(tp, spec).await?;
        // The lookup follows the name, and may have found that the cached topic was replaced.
        if client.known_topic(&tp.topic).is_some_and(|known| known.id == topic) {
            return Ok((topic, offset));
        }
    }
}
