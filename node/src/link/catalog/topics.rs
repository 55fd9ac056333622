//! Creates, grows, marks and deletes topics.

use super::describe;
use super::{Failure, Round, some_of};
use crate::config::NodeConfig;
use crate::controller::settings::Settings;
use crate::error::ServeError;
use crate::link::remote::{self, Metadata};
use futures::future::join_all;
use kafka_protocol::error::ResponseError;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use strandline_core::controller::placement;
use strandline_core::link::catalog::settings::RemoteSettings;
use strandline_core::link::catalog::{
    self as decide, LinkedTopicStep, NewTopicStep, RemoteLinkState, RemoteTopic,
};
use strandline_core::link::push::created_locally;
use strandline_metadata::links::{LinkKind, LinkState, LinkTopicChange, LinkedTopic};
use strandline_metadata::machine::MAX_REPLICAS;
use strandline_metadata::{Command, Topic};
use strandline_record::{BrokerId, TopicId};
use tokio::time::Instant;

/// Most partitions that one command creates. Later rounds add the others.
const PARTITIONS_PER_COMMAND: usize = 10_000;
/// Most brokers that are asked to confirm that a topic is gone.
const WITNESSES_MAX: usize = 5;
/// Time for which a topic must be missing remotely before it is deleted locally.
const DELETE_AFTER: Duration = Duration::from_secs(10);

/// The copies that are about to be deleted, each with the time since which every round has confirmed that.
pub type MissingTopics = BTreeMap<TopicId, Instant>;

fn view(topic: &remote::Topic) -> RemoteTopic {
    RemoteTopic { id: topic.id, partitions: topic.partitions.len() }
}

/// The number of replicas for the copy of a topic. A partition that is being moved has more for the time being.
/// Azure Event Hubs names no replicas, so its topics get `default.replication.factor`.
pub fn replicas_of(topic: &remote::Topic, config: &NodeConfig) -> usize {
    let counts = topic.partitions.iter().map(|partition| partition.replicas.len());
    let fewest = counts.filter(|count| *count > 0).min();
    fewest.unwrap_or(config.default_replication_factor as usize).min(MAX_REPLICAS as usize)
}

impl Round<'_> {
    /// The topics of the link.
    pub(super) fn topics(&self) -> impl Iterator<Item = (&Arc<Topic>, &Arc<LinkedTopic>)> {
        let linked = self.image.links.topics_of(&self.link.name);
        linked.filter_map(|(id, linked)| Some((self.image.topics.get(&id)?, linked)))
    }

    pub(super) async fn set_topic(&self, topic: TopicId, next: LinkedTopic) -> Result<(), ServeError> {
        let link = self.link.name.clone();
        let changes = vec![LinkTopicChange::new(topic, Some(next))];
        self.propose(Command::SetLinkTopics { link, changes, seen: self.image.index }).await
    }

    fn place(
        &self,
        id: Option<TopicId>,
        count: usize,
        remote_topic: &remote::Topic,
    ) -> Result<Vec<Vec<BrokerId>>, Failure> {
        // The newest image has the topics that this round has created, so that they spread over the nodes.
        let image = self.context.image();
        let count = count.min(PARTITIONS_PER_COMMAND);
        let config = Settings::of(&image, self.context.id).over(&self.context.config);
        let placed = placement::place(
            &image,
            id,
            count,
            replicas_of(remote_topic, &config),
            self.context.random_u64(),
        );
        placed.map_err(|error| ServeError::ClusterNotReady(error.to_string()).into())
    }
}

/// Lets the linked topics follow the remote ones. One that fails does not hold up the others.
pub(super) async fn follow(
    round: &Round<'_>,
    remote_metadata: &Metadata,
    missing: &mut MissingTopics,
) -> Result<(), Failure> {
    let link = &*round.link;
    let watched = round.topics().filter(|(topic, linked)| decide::is_watched(&round.image, topic, linked));
    let watched: Vec<_> =
        watched.filter(|(topic, _)| !remote_metadata.failed.contains_key(&*topic.name)).collect();
    let seen = |topic: &Topic| remote_metadata.topics.get(&*topic.name).map(view);
    let doubtful =
        watched.iter().filter(|(topic, linked)| decide::needs_confirmation(link, topic, linked, seen(topic)));
    let doubtful: Vec<&str> = doubtful.map(|(topic, _)| &*topic.name).collect();
    let witnesses = ask_witnesses(round, remote_metadata, &doubtful).await;

    let before = std::mem::take(missing);
    let mut outcome = Ok(());
    for (topic, linked) in watched {
        let seen = seen(topic);
        let Some(step) = decide::follow(link, topic, linked, seen) else { continue };
        let agrees = |witness: &Metadata| match witness.topics.get(&*topic.name) {
            Some(other) => Some(view(other)) == seen,
            None => {
                seen.is_none()
                    && witness.failed.get(&*topic.name) == Some(&ResponseError::UnknownTopicOrPartition)
            }
        };
        let is_confirmed = !witnesses.is_empty() && witnesses.iter().all(agrees);
        if decide::needs_confirmation(link, topic, linked, seen) && !is_confirmed {
            continue;
        }
        if step == LinkedTopicStep::Delete {
            let since = before.get(&topic.id).copied().unwrap_or_else(Instant::now);
            missing.insert(topic.id, since);
            if since.elapsed() < DELETE_AFTER {
                continue;
            }
        }
        outcome = outcome.and(take_step(round, topic, linked, step, remote_metadata).await);
    }
    outcome
}

/// Asks several brokers for topics by name. Unlike a list of all topics, that tells a missing topic from one that the
/// link's user may not see. Returns nothing unless most of them respond: one that is cut off may never have heard of a
/// topic.
pub(super) async fn ask_witnesses(
    round: &Round<'_>,
    remote_metadata: &Metadata,
    names: &[&str],
) -> Vec<Metadata> {
    if names.is_empty() {
        return Vec::new();
    }
    let mut calls = Vec::new();
    for broker in remote_metadata.brokers.keys().take(WITNESSES_MAX) {
        calls.push(round.remote.metadata_from(*broker, Some(names)));
    }
    let asked = calls.len();
    let responses: Vec<Metadata> =
        join_all(calls).await.into_iter().flatten().filter(|response| !response.brokers.is_empty()).collect();
    if responses.len() * 2 > asked { responses } else { Vec::new() }
}

async fn take_step(
    round: &Round<'_>,
    topic: &Topic,
    linked: &LinkedTopic,
    step: LinkedTopicStep,
    remote_metadata: &Metadata,
) -> Result<(), Failure> {
    let link = &round.link.name;
    let name = &topic.name;
    match step {
        LinkedTopicStep::Grow(total) => {
            let Some(remote_topic) = remote_metadata.topics.get(&**name) else { return Ok(()) };
            let assignments = round.place(Some(topic.id), total - topic.partitions as usize, remote_topic)?;
            let expected = topic.partitions;
            round.propose(Command::AddLinkedPartitions { topic: topic.id, expected, assignments }).await?;
        }
        LinkedTopicStep::Mark(mark) => {
            round.set_topic(topic.id, LinkedTopic { mark: mark.clone(), ..linked.clone() }).await?;
            match mark {
                Some(mark) => tracing::warn!(%link, topic = %name, "copying has stopped: {mark}"),
                None => tracing::info!(%link, topic = %name, "the topic is back on the other cluster"),
            }
        }
        LinkedTopicStep::LearnId(id) => {
            round.set_topic(topic.id, LinkedTopic { remote_id: Some(id), ..linked.clone() }).await?;
        }
        LinkedTopicStep::Delete => {
            let topics = BTreeSet::from([topic.id]);
            round.propose(Command::DeleteLinkedTopics { topics, seen: round.image.index }).await?;
            tracing::warn!(%link, topic = %name, "deleted the topic, because it was deleted on the other cluster");
        }
    }
    Ok(())
}

/// Brings the selected remote topics into the link.
pub(super) async fn join(round: &Round<'_>, remote_metadata: &Metadata) -> Result<(), Failure> {
    let image = &*round.image;
    let link = &*round.link;
    let is_linked = |name: &str| {
        let linked = image.topic_by_name(name).and_then(|topic| image.links.topic(topic.id));
        linked.is_some_and(|linked| linked.link == link.name)
    };
    let new = remote_metadata
        .topics
        .iter()
        .filter(|(name, topic)| !topic.is_internal && decide::selects(link, name));
    let (deleted, new): (Vec<_>, Vec<_>) = new
        .filter(|(name, _)| !is_linked(name))
        .partition(|(name, topic)| image.links.is_deleted_here(&link.name, name, topic.id));
    let new: Vec<&str> = new.into_iter().map(|(name, _)| name.as_str()).collect();
    let needs_way_back =
        |name: &String| link.kind == LinkKind::Kafka && link.way_back && image.topic_by_name(name).is_some();
    let replaced: Vec<String> =
        deleted.into_iter().map(|(name, _)| name.clone()).filter(needs_way_back).collect();
    let mut conflicts = Vec::new();
    let mut denied = Vec::new();
    let mut outcome = Ok(());
    for (name, described) in describe::topics(round.context, &round.remote, &new).await? {
        let Some(topic) = remote_metadata.topics.get(&name) else { continue };
        let described = match described {
            Ok(described) => described,
            Err(error) if error.is_denied() => {
                denied.push(name);
                continue;
            }
            // The link must not count as listed without this topic.
            Err(error) => {
                outcome = outcome.and(Err(error.into()));
                continue;
            }
        };
        let place = match (link.kind, described.place) {
            (LinkKind::Kafka, _) => None,
            (LinkKind::Strandline, Some(place)) => Some(place),
            (LinkKind::Strandline, None) => {
                return Err(Failure::Lasting(
                    "the other cluster is not a Strandline cluster that has links".to_owned(),
                ));
            }
        };
        let joined = match decide::join(&name, image.topic_by_name(&name).is_some(), place) {
            NewTopicStep::Create => create(round, &name, topic, &described.settings).await,
            // Reverse replication has created the remote topic.
            NewTopicStep::Conflict if created_locally(image, link).any(|topic| *topic.name == *name) => {
                continue;
            }
            NewTopicStep::Conflict => {
                conflicts.push(name);
                continue;
            }
            NewTopicStep::Ignore => continue,
        };
        match joined {
            // Each further proposal would wait for its deadline.
            Err(failure @ Failure::Here(ServeError::ClusterNotReady(_) | ServeError::ProposalUnknown(_))) => {
                return Err(failure);
            }
            joined => outcome = outcome.and(joined),
        }
    }
    let lasting = |names: &[String], why: &str| match names {
        [] => Ok(()),
        _ => Err(Failure::Lasting(format!("topics are not copied ({}): {why}", some_of(names)))),
    };
    outcome
        .and(lasting(&denied, "the link's user lacks DescribeConfigs on them; grant it there"))
        .and(lasting(&replaced, "they were deleted and created again here; delete the old ones there"))
        .and(lasting(&conflicts, "topics of these names exist here; delete those, or exclude the names"))
}

async fn create(
    round: &Round<'_>,
    name: &str,
    remote_topic: &remote::Topic,
    settings: &RemoteSettings,
) -> Result<(), Failure> {
    let context = round.context;
    let assignments = round.place(None, remote_topic.partitions.len(), remote_topic)?;
    let defaults = context.topic_defaults(&round.image);
    let wanted = settings.for_new_copy(&defaults, context.can_tier(&round.image)).configs;
    let config = Settings::of(&round.image, context.id).for_new_topics(&context.config);
    let mut configs = config.agreed_topic_defaults(assignments.first().map_or(1, Vec::len) as u32);
    configs.retain(|key, _| !wanted.contains_key(key));
    let inherited: BTreeSet<_> = configs.keys().cloned().collect();
    configs.extend(wanted);
    let id = TopicId(context.fresh_uuid());
    let wall_ms = context.env.wall_clock_ms();
    // The last value of a key counts whatever its age.
    let since_ms = round.link.since_ms.filter(|_| !settings.is_compacted());
    let linked = Box::new(LinkedTopic {
        since_ms,
        ..LinkedTopic::new(&round.link, remote_topic.id, LinkState::Copying, wall_ms)
    });
    let seen = round.image.index;
    round
        .propose(Command::CreateLinkedTopic {
            id,
            name: name.into(),
            assignments,
            configs,
            now_ms: wall_ms,
            linked,
            seen,
        })
        .await?;
    if !inherited.is_empty() {
        round.propose(Command::InheritConfigs { topic: id, keys: inherited }).await?;
    }
    tracing::info!(link = %round.link.name, topic = name, partitions = remote_topic.partitions.len(), "created a copy");
    Ok(())
}

/// Reports topics that are open in both of two Strandline clusters, so that neither copies them.
pub(super) async fn check_one_origin(round: &Round<'_>, remote_metadata: &Metadata) -> Result<(), Failure> {
    if round.link.kind != LinkKind::Strandline {
        return Ok(());
    }
    let open = round.topics().filter(|(_, linked)| linked.state == LinkState::Open);
    let open: Vec<&str> = open
        .map(|(topic, _)| &*topic.name)
        .filter(|name| remote_metadata.topics.contains_key(*name))
        .collect();
    let described = describe::topics(round.context, &round.remote, &open).await?;
    // A switch may have closed a local topic since the round began.
    let image = round.context.image();
    let is_open =
        |name: &str| image.topic_by_name(name).and_then(|t| image.links.state(t.id)) == Some(LinkState::Open);
    let twice = described
        .iter()
        .filter(|(_, one)| one.as_ref().is_ok_and(|one| one.place == Some(RemoteLinkState::Open)));
    let twice: Vec<&String> = twice.map(|(name, _)| name).filter(|name| is_open(name)).collect();
    if twice.is_empty() {
        return Ok(());
    }
    Err(Failure::Lasting(format!(
        "topics are open on both clusters and are not copied ({}); after a promotion run `strandline mirror rejoin`, \
         otherwise delete them on one side",
        some_of(&twice)
    )))
}
