//! Brokers, topics and leaders of the other cluster, and the cache of them.

use super::{GROUP_KEY, Remote, RemoteError, TRANSACTION_KEY, Target};
use crate::requests::topic_name;
use futures::future::BoxFuture;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{BrokerId, MetadataRequest, MetadataResponse};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::time::Instant;
use uuid::Uuid;

/// Before version 4, asking for a topic may create it.
pub(super) const VERSIONS: RangeInclusive<i16> = 4..=12;
/// Shortest interval between two requests for the leaders of a topic.
const REFRESH_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum brokers of a cluster.
const BROKERS_MAX: usize = 1024;
/// Maximum topics, and maximum coordinators, in the cache. It begins again when it is full.
const CACHED_MAX: usize = 100_000;
/// Longest host name (RFC 1035).
const HOST_BYTES_MAX: usize = 255;

/// One broker's view of its cluster. It may lag behind that of other brokers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    pub cluster_id: String,
    /// The broker that takes requests for the controller.
    pub controller: Option<i32>,
    /// `host:port` of the running brokers, by id.
    pub brokers: BTreeMap<i32, String>,
    /// The topics that exist and that the user may describe.
    pub topics: BTreeMap<String, Topic>,
    /// The topics that came with an error, such as UNKNOWN_TOPIC_OR_PARTITION or TOPIC_AUTHORIZATION_FAILED.
    pub failed: BTreeMap<String, ResponseError>,
}

/// A topic of the other cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topic {
    /// `None` before Kafka 2.8.
    pub id: Option<Uuid>,
    /// Whether the brokers keep their own state in it, as in `__consumer_offsets`.
    pub is_internal: bool,
    /// By index; never empty.
    pub partitions: Vec<Partition>,
}

/// A partition of the other cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Partition {
    pub leader: Option<i32>,
    /// `None` before Kafka 2.1.
    pub leader_epoch: Option<i32>,
    pub replicas: Vec<i32>,
    pub in_sync: Vec<i32>,
}

impl From<MetadataResponse> for Metadata {
    fn from(response: MetadataResponse) -> Metadata {
        let brokers = response.brokers.iter().take(BROKERS_MAX);
        let brokers: BTreeMap<_, _> =
            brokers.filter_map(|one| Some((one.node_id.0, address_of(&one.host, one.port)?))).collect();
        let mut metadata = Metadata {
            cluster_id: response.cluster_id.as_deref().unwrap_or_default().to_owned(),
            controller: Some(response.controller_id.0).filter(|id| brokers.contains_key(id)),
            brokers,
            ..Metadata::default()
        };
        for topic in response.topics {
            let Some(name) = topic.name.as_ref().map(|name| name.as_str().to_owned()) else { continue };
            match topic_of(topic) {
                Ok(topic) => drop(metadata.topics.insert(name, topic)),
                Err(error) => drop(metadata.failed.insert(name, error)),
            }
        }
        metadata
    }
}

fn topic_of(mut topic: MetadataResponseTopic) -> Result<Topic, ResponseError> {
    if let Some(error) = ResponseError::try_from_code(topic.error_code) {
        return Err(error);
    }
    topic.partitions.sort_by_key(|partition| partition.partition_index);
    // Under ZooKeeper, a broker learns of the partitions of a new topic in several steps.
    let is_whole =
        topic.partitions.iter().zip(0..).all(|(partition, index)| partition.partition_index == index);
    if topic.partitions.is_empty() || !is_whole {
        return Err(ResponseError::LeaderNotAvailable);
    }
    let ids = |brokers: &[BrokerId]| brokers.iter().map(|id| id.0).collect();
    let partitions = topic.partitions.iter().map(|partition| Partition {
        leader: Some(partition.leader_id.0).filter(|id| *id >= 0),
        leader_epoch: Some(partition.leader_epoch).filter(|epoch| *epoch >= 0),
        replicas: ids(&partition.replica_nodes),
        in_sync: ids(&partition.isr_nodes),
    });
    let id = Some(topic.topic_id).filter(|id| !id.is_nil());
    Ok(Topic { id, is_internal: topic.is_internal, partitions: partitions.collect() })
}

/// Joins host and port. Returns `None` unless they can be an address.
pub(super) fn address_of(host: &str, port: i32) -> Option<String> {
    let host = host.trim_matches(['[', ']']);
    let port = u16::try_from(port).ok()?;
    let is_host = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:%".contains(&byte);
    if host.is_empty() || host.len() > HOST_BYTES_MAX || !host.bytes().all(is_host) {
        return None;
    }
    Some(if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
}

pub(super) fn metadata_request(topics: Option<&[&str]>) -> MetadataRequest {
    let topic = |name: &&str| MetadataRequestTopic::default().with_name(Some(topic_name(name)));
    let topics = topics.map(|names| names.iter().map(topic).collect());
    MetadataRequest::default().with_topics(topics).with_allow_auto_topic_creation(false)
}

impl Remote {
    /// Asks any broker for the brokers and the named topics, or all topics with `None`. Creates no topic.
    ///
    /// # Errors
    /// See [`RemoteError`].
    #[inline(never)]
    pub fn metadata<'a>(
        &'a self,
        topics: Option<&'a [&'a str]>,
    ) -> BoxFuture<'a, Result<Metadata, RemoteError>> {
        Box::pin(async move {
            let metadata = Metadata::from(self.ask_any(VERSIONS, &metadata_request(topics)).await?);
            if metadata.brokers.is_empty() {
                // A broker that has just started knows neither brokers nor topics.
                self.forget(Target::Any);
                return Err(RemoteError::no_broker());
            }
            self.cache.lock().learn(&metadata);
            Ok(metadata)
        })
    }

    /// Asks one broker for its view, for example to confirm that a topic is gone.
    ///
    /// # Errors
    /// See [`RemoteError`].
    #[inline(never)]
    pub fn metadata_from<'a>(
        &'a self,
        broker: i32,
        topics: Option<&'a [&'a str]>,
    ) -> BoxFuture<'a, Result<Metadata, RemoteError>> {
        Box::pin(async move {
            Ok(self.call(Target::Broker(broker), VERSIONS, &metadata_request(topics)).await?.into())
        })
    }

    /// Returns the leader of a partition, from the cache if possible.
    ///
    /// # Errors
    /// [`RemoteError::Code`] if the partition is unknown or has no leader.
    pub async fn leader(&self, topic: &str, partition: i32) -> Result<i32, RemoteError> {
        let cached = self.cache.lock().leader(topic, partition);
        if let Some(Ok(leader)) = cached {
            return Ok(leader);
        }
        self.refresh(&[(topic, partition)]).await?;
        let found = self.cache.lock().leader(topic, partition);
        found.unwrap_or(Err(ResponseError::LeaderNotAvailable)).map_err(RemoteError::Code)
    }

    /// Fetches the metadata of those partitions whose leader is not in the cache, in one request.
    pub(super) async fn refresh(&self, partitions: &[(&str, i32)]) -> Result<(), RemoteError> {
        let queued = Instant::now();
        // Topics that another caller has asked for meanwhile are not asked for again.
        let missing = || self.cache.lock().missing(partitions, queued);
        let Some(last) = missing().into_values().max() else { return Ok(()) };
        if let Some(last) = last.filter(|last| last.elapsed() < REFRESH_INTERVAL) {
            tokio::time::sleep_until(last + REFRESH_INTERVAL).await;
        }
        let _turn = self.refreshing.lock().await;
        // Callers that waited for a failing request share its error, instead of each waiting for its own.
        let failure = self.cache.lock().refresh_failure.clone();
        if let Some((_, error)) = failure.filter(|(at, _)| *at > queued) {
            return Err(error);
        }
        let topics: Vec<&str> = missing().into_keys().collect();
        if topics.is_empty() {
            return Ok(());
        }
        let refreshed = self.metadata(Some(&topics)).await.map(drop);
        self.cache.lock().refresh_failure = refreshed.clone().err().map(|error| (Instant::now(), error));
        refreshed
    }
}

/// The cache of addresses, leaders and coordinators.
#[derive(Default)]
pub(super) struct MetadataCache {
    brokers: BTreeMap<i32, String>,
    /// Brokers whose address failed and may have changed.
    doubtful: BTreeSet<i32>,
    pub(super) controller: Option<i32>,
    topics: BTreeMap<String, Leaders>,
    coordinators: BTreeMap<(i8, String), i32>,
    /// Position of the broker that [`Target::Any`] means, among the candidates.
    pub(super) turn: usize,
    refresh_failure: Option<(Instant, RemoteError)>,
}

struct Leaders {
    by_index: Result<Vec<Option<i32>>, ResponseError>,
    asked: Instant,
}

impl MetadataCache {
    fn learn(&mut self, metadata: &Metadata) {
        self.brokers.clone_from(&metadata.brokers);
        self.doubtful.clear();
        self.controller = metadata.controller;
        if self.topics.len() > CACHED_MAX {
            self.topics.clear();
        }
        let asked = Instant::now();
        for (name, topic) in &metadata.topics {
            let by_index = Ok(topic.partitions.iter().map(|partition| partition.leader).collect());
            self.topics.insert(name.clone(), Leaders { by_index, asked });
        }
        for (name, error) in &metadata.failed {
            self.topics.insert(name.clone(), Leaders { by_index: Err(*error), asked });
        }
    }

    pub(super) fn leader(&self, topic: &str, partition: i32) -> Option<Result<i32, ResponseError>> {
        let leaders = self.topics.get(topic)?.by_index.as_ref().map_err(|error| *error);
        Some(leaders.and_then(|leaders| {
            let leader = usize::try_from(partition).ok().and_then(|index| leaders.get(index));
            leader.ok_or(ResponseError::UnknownTopicOrPartition)?.ok_or(ResponseError::LeaderNotAvailable)
        }))
    }

    /// Returns the topics that lack a wanted leader and were not asked for after `since`, with the time at which they
    /// last were.
    fn missing<'a>(
        &self,
        partitions: &[(&'a str, i32)],
        since: Instant,
    ) -> BTreeMap<&'a str, Option<Instant>> {
        let missing =
            partitions.iter().filter(|(topic, index)| !matches!(self.leader(topic, *index), Some(Ok(_))));
        let asked = missing.map(|(topic, _)| (*topic, self.topics.get(*topic).map(|leaders| leaders.asked)));
        asked.filter(|(_, asked)| asked.is_none_or(|asked| asked <= since)).collect()
    }

    pub(super) fn address(&self, broker: i32) -> Option<String> {
        self.brokers.get(&broker).filter(|_| !self.doubtful.contains(&broker)).cloned()
    }

    pub(super) fn coordinator(&self, kind: i8, key: &str) -> Option<i32> {
        self.coordinators.get(&(kind, key.to_owned())).copied()
    }

    pub(super) fn set_coordinator(&mut self, kind: i8, key: &str, broker: i32, address: String) {
        if self.coordinators.len() >= CACHED_MAX {
            self.coordinators.clear();
        }
        self.coordinators.insert((kind, key.to_owned()), broker);
        if self.brokers.len() < BROKERS_MAX {
            self.brokers.insert(broker, address);
            self.doubtful.remove(&broker);
        }
    }

    /// Returns the addresses for [`Target::Any`], and the position of the one to try first.
    pub(super) fn candidates(&self, bootstrap: &[String]) -> (Vec<String>, usize) {
        let others = self.brokers.values().filter(|address| !bootstrap.contains(address));
        let addresses: Vec<String> = bootstrap.iter().chain(others).cloned().collect();
        let first = self.turn % addresses.len().max(1);
        (addresses, first)
    }

    pub(super) fn forget(&mut self, target: Target<'_>) {
        match target {
            Target::Any => self.turn += 1,
            Target::Broker(id) => self.doubtful.extend(self.brokers.contains_key(&id).then_some(id)),
            Target::Controller => self.controller = None,
            Target::Group(group) => drop(self.coordinators.remove(&(GROUP_KEY, group.to_owned()))),
            Target::Transaction(id) => drop(self.coordinators.remove(&(TRANSACTION_KEY, id.to_owned()))),
            Target::Leader(topic, partition) => {
                // A broker that is cut off from its cluster would name the old leader for ever.
                self.turn += 1;
                let leaders = self.topics.get_mut(topic).and_then(|topic| topic.by_index.as_mut().ok());
                if let Some(leader) = leaders.and_then(|all| all.get_mut(usize::try_from(partition).ok()?)) {
                    *leader = None;
                }
            }
        }
    }
}
