//! Holds back the removal of tombstones during the first pass over compacted topics.
//!
//! If the pass copies an old value, and remote compaction removes the key's deletion before the pass reaches it, the
//! key stays alive locally. That needs a pass that is longer than `delete.retention.ms`. `--hold-deletes` raises that
//! setting on the remote cluster until the copy has caught up. The partition's leader marks a copy that is too far
//! behind (`pull::stale`).
//!
//! `--hold-deletes` leaves a copy alone that is already older than the remote `delete.retention.ms`.

use super::describe::{self, DescribedTopics, TOPIC};
use super::{Failure, Round};
use crate::context::Context;
use crate::controller::log_ends::ask_sizes;
use crate::env::metadata::PROPOSE_DEADLINE;
use crate::link::Links;
use crate::link::remote::{Isolation, LATEST, Remote, RemoteError, Target};
use kafka_protocol::error::ResponseError::UnknownTopicOrPartition;
use kafka_protocol::messages::{
    AlterConfigsRequest, IncrementalAlterConfigsRequest, alter_configs_request as whole,
    incremental_alter_configs_request as incremental,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_core::link::catalog::settings::{DELETE_RETENTION_MS, RemoteSettings};
use strandline_kafka::requests::text;
use strandline_metadata::links::{Link, LinkNote};
use strandline_metadata::{Command, Image, Topic};
use strandline_record::{BrokerId, PartitionId, TopicId, TopicPartition};
use tokio::time::Instant;

/// The remote `delete.retention.ms` during a pass: a year.
const HELD_MS: u64 = 365 * 86_400_000;
/// Operations of IncrementalAlterConfigs.
const SET: i8 = 0;
const DELETE: i8 = 1;

/// The passes that this node has watched while it leads.
pub type Passes = BTreeMap<TopicId, Pass>;

pub enum Pass {
    /// The copy has not reached `ends`, the remote ends at the time `since`.
    Running {
        since: Instant,
        ends: Vec<i64>,
    },
    Complete,
}

/// Returns the topics whose deletions are held remotely, each with its own value from before.
pub(super) fn held(image: &Image, link: &Link) -> BTreeMap<Arc<str>, Option<Arc<str>>> {
    let held = image.links.notes_of(&link.name).filter_map(|note| match note {
        LinkNote::HeldDeletes { topic, before } => Some((topic.clone(), before.clone())),
        _ => None,
    });
    held.collect()
}

/// Updates the passes, and holds and releases deletions.
pub(super) async fn watch(
    round: &Round<'_>,
    described: &DescribedTopics,
    passes: &mut Passes,
) -> Result<(), Failure> {
    let compacted = round.topics().filter(|_| round.link.hold_deletes).filter_map(|(topic, _)| {
        let settings = &described.get(&*topic.name)?.as_ref().ok()?.settings;
        settings.is_compacted().then_some((&**topic, settings))
    });
    let compacted: Vec<_> = compacted.collect();
    passes.retain(|id, _| round.image.links.pulls(*id));
    let topics: Vec<&Topic> = compacted.iter().map(|(topic, ..)| *topic).collect();
    begin_passes(round, &topics, passes).await;
    complete_passes(round, &topics, passes).await;

    let held = held(&round.image, &round.link);
    let mut outcome = Ok(());
    for (topic, settings) in compacted {
        let Some(Pass::Running { .. }) = passes.get(&topic.id) else { continue };
        let retention_ms = settings.delete_retention_ms().unwrap_or(u64::MAX);
        // A later hold brings no deletion back, and would hide from the leaders that some may be gone.
        let age_ms = round.context.clock.wall_ms().abs_diff(topic.created_at_ms);
        let is_in_time = u128::from(age_ms) <= super::THOROUGH_INTERVAL.as_millis().max(retention_ms.into());
        if is_in_time && retention_ms < HELD_MS {
            outcome = outcome.and(hold(round, topic, settings, held.contains_key(&topic.name)).await);
        }
    }
    for (name, before) in held {
        let topic = round.image.topic_by_name(&name);
        let linked = topic.and_then(|topic| round.image.links.topic(topic.id));
        let pulls = linked.is_some_and(|linked| linked.state.pulls() && !linked.is_stopped());
        let is_complete = topic.is_some_and(|topic| matches!(passes.get(&topic.id), Some(Pass::Complete)));
        if !round.link.hold_deletes || !pulls || is_complete {
            outcome = outcome.and(release(round.context, &round.remote, &round.link, name, before).await);
        }
    }
    outcome
}

/// Notes the remote ends of the topics that have no pass yet.
async fn begin_passes(round: &Round<'_>, topics: &[&Topic], passes: &mut Passes) {
    let new: Vec<&Topic> = topics.iter().copied().filter(|topic| !passes.contains_key(&topic.id)).collect();
    let partitions = new.iter().flat_map(|topic| (0..topic.partitions).map(|index| (&*topic.name, index)));
    let partitions: Vec<_> = partitions.collect();
    let mut listed = round.remote.list_offsets(&partitions, LATEST, Isolation::Committed).await.into_iter();
    for topic in new {
        let ends: Vec<_> = listed.by_ref().take(topic.partitions as usize).collect();
        if let Ok(ends) = ends.into_iter().map(|end| end.map(|end| end.offset)).collect() {
            passes.insert(topic.id, Pass::Running { since: Instant::now(), ends });
        }
    }
}

/// Asks the local leaders how far they are. A long pass is followed by another, because the copy is behind by its
/// length.
async fn complete_passes(round: &Round<'_>, topics: &[&Topic], passes: &mut Passes) {
    let mut by_leader: BTreeMap<BrokerId, Vec<TopicPartition>> = BTreeMap::new();
    let partition = |topic: TopicId, index: usize| {
        let tp = TopicPartition { topic, partition: PartitionId(index as i32) };
        Some((tp, round.image.partition(tp)?.leader?))
    };
    for topic in topics {
        let Some(Pass::Running { ends, .. }) = passes.get(&topic.id) else { continue };
        for (tp, leader) in (0..ends.len()).filter_map(|index| partition(topic.id, index)) {
            by_leader.entry(leader).or_default().push(tp);
        }
    }
    let sizes = ask_sizes(round.context, &round.image, &by_leader).await;
    for topic in topics {
        let Some(Pass::Running { ends, since }) = passes.get(&topic.id) else { continue };
        let has_reached = |(index, end): (usize, &i64)| {
            let size = partition(topic.id, index).and_then(|key| sizes.get(&key));
            size.is_some_and(|size| size.high_watermark.0 >= *end)
        };
        if ends.iter().enumerate().all(has_reached) {
            match since.elapsed() < 3 * super::THOROUGH_INTERVAL {
                true => passes.insert(topic.id, Pass::Complete),
                false => passes.remove(&topic.id),
            };
        }
    }
}

async fn hold(
    round: &Round<'_>,
    topic: &Topic,
    settings: &RemoteSettings,
    is_noted: bool,
) -> Result<(), Failure> {
    if !is_noted {
        let before = settings.own_value(DELETE_RETENTION_MS).map(Arc::from);
        let add = vec![LinkNote::HeldDeletes { topic: topic.name.clone(), before }];
        round
            .propose(Command::AlterLinkNotes { link: round.link.name.clone(), add, remove: Vec::new() })
            .await?;
    }
    Ok(alter(&round.remote, &topic.name, settings, Some(&HELD_MS.to_string())).await?)
}

/// Gives all remote topics their own `delete.retention.ms` back, as far as that succeeds.
pub(super) async fn release_all(links: &Links, link: &Link) {
    let held = held(&links.context.image(), link);
    for (name, before) in held {
        if let Err(failure) = release(&links.context, &links.remotes.get(link), link, name, before).await {
            return tracing::debug!(link = %link.name, %failure, "deletions are still held on the other cluster");
        }
    }
}

async fn release(
    context: &Context,
    remote: &Remote,
    link: &Link,
    topic: Arc<str>,
    before: Option<Arc<str>>,
) -> Result<(), Failure> {
    match describe::topics(context, remote, &[&topic]).await?.remove(&*topic) {
        None | Some(Err(RemoteError::Code(UnknownTopicOrPartition))) => {}
        Some(described) => {
            let settings = described?.settings;
            // A value that an operator has set meanwhile stays.
            if settings.delete_retention_ms() == Some(HELD_MS) {
                alter(remote, &topic, &settings, before.as_deref()).await?;
            }
        }
    }
    let remove = vec![LinkNote::HeldDeletes { topic, before }];
    let command = Command::AlterLinkNotes { link: link.name.clone(), add: Vec::new(), remove };
    context.metadata.propose(command, PROPOSE_DEADLINE).await?;
    Ok(())
}

/// Sets or removes a remote topic's `delete.retention.ms`.
async fn alter(
    remote: &Remote,
    topic: &str,
    settings: &RemoteSettings,
    value: Option<&str>,
) -> Result<(), RemoteError> {
    let config = incremental::AlterableConfig::default()
        .with_name(text(DELETE_RETENTION_MS))
        .with_config_operation(if value.is_some() { SET } else { DELETE })
        .with_value(value.map(text));
    let resource = incremental::AlterConfigsResource::default().with_resource_type(TOPIC);
    let resource = resource.with_resource_name(text(topic)).with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    match remote.call(Target::Any, 0..=1, &request).await {
        Err(RemoteError::Unsupported(_)) => {}
        response => return response?.responses.iter().try_for_each(|one| RemoteError::check(one.error_code)),
    }
    // Before Kafka 2.3, a request replaces all settings of the topic.
    let others = settings.own.iter().filter(|key| *key != DELETE_RETENTION_MS);
    let configs = others.map(|key| (key.as_str(), settings.get(key))).chain([(DELETE_RETENTION_MS, value)]);
    let configs = configs.filter_map(|(key, value)| {
        Some(whole::AlterableConfig::default().with_name(text(key)).with_value(Some(text(value?))))
    });
    let resource = whole::AlterConfigsResource::default().with_resource_type(TOPIC);
    let resource = resource.with_resource_name(text(topic)).with_configs(configs.collect());
    let request = AlterConfigsRequest::default().with_resources(vec![resource]);
    let response = remote.call(Target::Any, 0..=2, &request).await?;
    response.responses.iter().try_for_each(|one| RemoteError::check(one.error_code))
}
