//! The client's view of the cluster: brokers, topics and leaders. Pure: responses go in, routes come out.
//!
//! Invariants (hazard 26): a response older than the newest one (by `metadata_index`) changes nothing. The
//! leader epoch known for a partition of a topic id never decreases. The leader named in a NOT_LEADER response
//! is used like a response if its epoch is newer.

use crate::error::{Error, ErrorCode, LeaderHint, Result};
use crate::types::{TopicId, id_from};
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_wire::v1;
use tokio::time::Instant;

/// A broker of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broker {
    /// Node id.
    pub id: u64,
    /// gRPC address for clients of this crate, as `host:port`.
    pub grpc: String,
    /// Address for other nodes.
    pub peer: String,
    /// Address for Kafka clients; empty if the broker has none.
    pub kafka: String,
    /// Address of the HTTP gateway; empty if the broker has none.
    pub http: String,
    /// Failure domain (`broker.rack`); empty if none is configured.
    pub rack: String,
    /// Whether the broker is out of service: it is down, or has not caught up since its start.
    pub fenced: bool,
    /// Whether the broker is being removed from the cluster.
    pub draining: bool,
    /// Number of the broker's registration. It changes at each start.
    pub epoch: u64,
}

impl From<&v1::BrokerInfo> for Broker {
    fn from(b: &v1::BrokerInfo) -> Self {
        Broker {
            id: b.id,
            grpc: b.grpc.clone(),
            peer: b.peer.clone(),
            kafka: b.kafka.clone(),
            http: b.http.clone(),
            rack: b.rack.clone(),
            fenced: b.fenced,
            draining: b.draining,
            epoch: b.epoch,
        }
    }
}

/// A topic and its partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicDescription {
    /// Topic name.
    pub name: Arc<str>,
    /// Unique id. A topic that is deleted and created again gets a new one.
    pub id: TopicId,
    /// Partitions, ordered by number from 0.
    pub partitions: Vec<PartitionDescription>,
    /// Configuration that was set explicitly. [`Admin::topic_configs`](crate::Admin::topic_configs) includes
    /// the defaults.
    pub configs: BTreeMap<String, String>,
}

/// A partition and its replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionDescription {
    /// Partition number, from 0.
    pub partition: i32,
    /// Node id of the leader, if there is one.
    pub leader: Option<u64>,
    /// Leader epoch. It grows by 1 at each election.
    pub leader_epoch: i32,
    /// Partition epoch. It grows by 1 at each change of the partition's metadata.
    pub partition_epoch: i32,
    /// Node ids of the assigned replicas. The first is the preferred leader.
    pub replicas: Vec<u64>,
    /// Node ids of the in-sync replicas.
    pub isr: Vec<u64>,
    /// Node ids of the eligible leader replicas (KIP-966), which may lead if no in-sync replica can.
    pub elr: Vec<u64>,
    /// Node ids that the partition is being moved to; empty if it is not being moved.
    pub reassignment: Vec<u64>,
}

impl TopicDescription {
    pub(crate) fn parse(topic: &v1::TopicInfo) -> Result<TopicDescription> {
        if let Some(error) = Error::from_wire(topic.error.as_ref()) {
            return Err(error.context(format_args!("topic {}", topic.name)));
        }
        let id = id_from(&topic.topic_id).ok_or_else(|| {
            Error::protocol(format!("a broker described topic {} with an invalid topic id", topic.name))
        })?;
        let mut partitions: Vec<_> = topic
            .partitions
            .iter()
            .map(|p| PartitionDescription {
                partition: p.partition,
                leader: p.leader,
                leader_epoch: p.leader_epoch,
                partition_epoch: p.partition_epoch,
                replicas: p.replicas.clone(),
                isr: p.isr.clone(),
                elr: p.elr.clone(),
                reassignment: p.reassignment.clone(),
            })
            .collect();
        partitions.sort_by_key(|p| p.partition);
        if partitions.is_empty() || partitions.iter().enumerate().any(|(i, p)| p.partition != i as i32) {
            return Err(Error::protocol(format!(
                "a broker described topic {} with missing partitions",
                topic.name
            )));
        }
        let configs = topic.configs.iter().map(|(k, v)| (k.clone(), v.clone())).collect();
        Ok(TopicDescription { name: topic.name.as_str().into(), id, partitions, configs })
    }
}

/// Configuration key of a topic's maximum batch size, and its default value.
const MAX_MESSAGE_BYTES: (&str, usize) = ("max.message.bytes", (1 << 20) + 12);

/// Returns the maximum size of a batch of this topic.
fn max_message_bytes(topic: &v1::TopicInfo) -> usize {
    let (key, default) = MAX_MESSAGE_BYTES;
    match topic.max_message_bytes {
        // Older brokers do not report the value in force, which may come from their own configuration.
        0 => topic.configs.get(key).and_then(|value| value.parse().ok()).unwrap_or(default),
        bytes => bytes as usize,
    }
}

/// The broker to which requests for a partition go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Route {
    pub(crate) broker: u64,
    pub(crate) leader_epoch: i32,
}

/// The metadata cache.
#[derive(Clone, Debug, Default)]
pub(crate) struct Metadata {
    cluster_id: String,
    index: u64,
    brokers: BTreeMap<u64, Broker>,
    /// gRPC addresses of the brokers that have one.
    addresses: BTreeMap<u64, Arc<str>>,
    topics: BTreeMap<Arc<str>, Arc<TopicDescription>>,
    names: BTreeMap<TopicId, Arc<str>>,
    /// Maximum batch sizes. They are not part of [`TopicDescription`], because programs build that type.
    max_message_bytes: BTreeMap<TopicId, usize>,
    /// Time of the last response about each topic.
    described_at: BTreeMap<Arc<str>, Instant>,
}

impl Metadata {
    /// Applies a response, and returns whether it was new enough. Topics that it reports as unknown are
    /// removed.
    pub(crate) fn update(&mut self, response: &v1::MetadataResponse) -> Result<bool> {
        if !self.cluster_id.is_empty()
            && !response.cluster_id.is_empty()
            && self.cluster_id != response.cluster_id
        {
            return Err(Error::protocol(format!(
                "a broker of cluster {} responded, but this client belongs to cluster {}; check the bootstrap addresses",
                response.cluster_id, self.cluster_id
            )));
        }
        if response.metadata_index < self.index {
            return Ok(false);
        }
        self.cluster_id.clone_from(&response.cluster_id);
        self.index = response.metadata_index;
        self.brokers = response.brokers.iter().map(|b| (b.id, Broker::from(b))).collect();
        let reachable = response.brokers.iter().filter(|b| !b.grpc.is_empty());
        self.addresses = reachable.map(|b| (b.id, Arc::from(b.grpc.as_str()))).collect();
        for info in &response.topics {
            match TopicDescription::parse(info) {
                Ok(topic) => {
                    self.max_message_bytes.insert(topic.id, max_message_bytes(info));
                    self.put(topic);
                }
                Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
                    self.forget(info.name.as_str());
                }
                // The known description stays. The caller that asked for the topic gets the error itself.
                Err(_) => {}
            }
        }
        Ok(true)
    }

    fn put(&mut self, mut topic: TopicDescription) {
        if let Some(old) = self.topics.get(&topic.name) {
            if old.id == topic.id {
                for (known, new) in old.partitions.iter().zip(&mut topic.partitions) {
                    if known.leader_epoch > new.leader_epoch {
                        // A refusal named the leader of a later election than this response knows of.
                        (new.leader, new.leader_epoch) = (known.leader, known.leader_epoch);
                    }
                }
            } else {
                self.names.remove(&old.id);
                self.max_message_bytes.remove(&old.id);
            }
        }
        self.names.insert(topic.id, topic.name.clone());
        self.topics.insert(topic.name.clone(), Arc::new(topic));
    }

    /// Notes the time of a response that was applied.
    pub(crate) fn note_time(&mut self, response: &v1::MetadataResponse, now: Instant) {
        for info in response.topics.iter().filter(|info| !info.partitions.is_empty()) {
            if let Some(topic) = self.topics.get(info.name.as_str()) {
                self.described_at.insert(topic.name.clone(), now);
            }
        }
    }

    /// Returns when a broker last described a topic, unless the description has expired.
    pub(crate) fn described_at(&self, name: &str) -> Option<Instant> {
        self.described_at.get(name).copied()
    }

    /// Makes the next lookup of a topic ask a broker.
    pub(crate) fn expire(&mut self, name: &str) {
        self.described_at.remove(name);
    }

    fn forget(&mut self, name: &str) {
        self.expire(name);
        if let Some(topic) = self.topics.remove(name) {
            self.names.remove(&topic.id);
            self.max_message_bytes.remove(&topic.id);
        }
    }

    /// Applies the leader that a refusal names, if its epoch is newer. Returns whether the route changed. A
    /// late refusal may be about a deleted topic, whose epochs say nothing about a new one of the same name.
    pub(crate) fn hint(&mut self, topic: TopicId, partition: i32, hint: &LeaderHint) -> bool {
        let Some(epoch) = hint.epoch else { return false };
        let Some(name) = self.names.get(&topic) else { return false };
        let Some(description) = self.topics.get_mut(name) else { return false };
        let Some(known) = description.partitions.get(partition as usize) else { return false };
        let is_newer = known.leader_epoch < epoch || (known.leader_epoch == epoch && known.leader.is_none());
        if !is_newer {
            return false;
        }
        if !self.addresses.contains_key(&hint.id) {
            // The broker's address is unknown, so it cannot be asked.
            return false;
        }
        let known = &mut Arc::make_mut(description).partitions[partition as usize];
        known.leader = Some(hint.id);
        known.leader_epoch = epoch;
        true
    }

    pub(crate) fn topic(&self, name: &str) -> Option<Arc<TopicDescription>> {
        self.topics.get(name).cloned()
    }

    /// Returns the maximum size of a batch of a topic.
    pub(crate) fn max_message_bytes(&self, topic: TopicId) -> usize {
        self.max_message_bytes.get(&topic).copied().unwrap_or(MAX_MESSAGE_BYTES.1)
    }

    pub(crate) fn topic_by_id(&self, id: TopicId) -> Option<Arc<TopicDescription>> {
        self.names.get(&id).and_then(|name| self.topics.get(name)).cloned()
    }

    pub(crate) fn route(&self, topic: &str, partition: i32) -> Option<Route> {
        let p = self.topics.get(topic)?.partitions.get(usize::try_from(partition).ok()?)?;
        let broker = p.leader?;
        self.addresses.contains_key(&broker).then_some(Route { broker, leader_epoch: p.leader_epoch })
    }

    /// Whether a broker leads any known partition.
    pub(crate) fn is_leader(&self, id: u64) -> bool {
        self.topics.values().flat_map(|topic| &topic.partitions).any(|p| p.leader == Some(id))
    }

    pub(crate) fn address(&self, id: u64) -> Option<Arc<str>> {
        self.addresses.get(&id).cloned()
    }

    /// Returns the broker that advertises an address. Returns `None` if there is none, as for a load balancer among the
    /// bootstrap addresses, or if several in service share the address.
    pub(crate) fn broker_at(&self, address: &str) -> Option<u64> {
        let advertisers = self.brokers.values().filter(|broker| broker.grpc == address);
        // A new broker may have the address of a fenced one.
        let has_unfenced = advertisers.clone().any(|broker| !broker.fenced);
        let mut candidates = advertisers.filter(|broker| !(broker.fenced && has_unfenced));
        let first = candidates.next()?;
        candidates.next().is_none().then_some(first.id)
    }

    pub(crate) fn brokers(&self) -> impl Iterator<Item = &Broker> {
        self.brokers.values()
    }

    pub(crate) fn topic_names(&self) -> Vec<String> {
        self.topics.keys().map(|name| name.to_string()).collect()
    }

    pub(crate) fn cluster_id(&self) -> &str {
        &self.cluster_id
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorKind;

    fn broker(id: u64) -> v1::BrokerInfo {
        v1::BrokerInfo { id, grpc: format!("node-{id}:7070"), ..Default::default() }
    }

    fn metadata_response(index: u64, id: u8, leader: Option<u64>, epoch: i32) -> v1::MetadataResponse {
        v1::MetadataResponse {
            cluster_id: "c".into(),
            metadata_index: index,
            brokers: vec![broker(1), broker(2), broker(3)],
            topics: vec![v1::TopicInfo {
                name: "t".into(),
                topic_id: vec![id; 16].into(),
                partitions: vec![v1::PartitionInfo { leader, leader_epoch: epoch, ..Default::default() }],
                ..Default::default()
            }],
            ..Default::default()
        }
    }

    #[test]
    fn an_address_means_a_broker_only_if_no_other_one_in_service_shares_it() {
        let at =
            |id, grpc: &str, fenced| v1::BrokerInfo { id, grpc: grpc.into(), fenced, ..Default::default() };
        let brokers = vec![
            at(1, "alone:1", true),
            at(2, "reused:1", true),
            at(3, "reused:1", false),
            at(4, "shared:1", false),
            at(5, "shared:1", false),
        ];
        let mut metadata = Metadata::default();
        metadata.update(&v1::MetadataResponse { brokers, ..Default::default() }).unwrap();
        let found =
            ["alone:1", "reused:1", "shared:1", "balancer:1"].map(|address| metadata.broker_at(address));
        assert_eq!(found, [Some(1), Some(3), None, None]);
    }

    fn id(id: u8) -> TopicId {
        id_from(&[id; 16]).unwrap()
    }

    fn hint(id: u64, epoch: i32) -> LeaderHint {
        LeaderHint { id, epoch: Some(epoch), endpoint: None }
    }

    #[test]
    fn a_response_older_than_one_seen_changes_nothing() {
        let mut metadata = Metadata::default();
        assert!(metadata.update(&metadata_response(10, 1, Some(1), 4)).unwrap());
        assert!(!metadata.update(&metadata_response(9, 1, Some(2), 5)).unwrap());
        assert_eq!(metadata.route("t", 0), Some(Route { broker: 1, leader_epoch: 4 }));
    }

    #[test]
    fn a_leader_hint_with_a_newer_epoch_applies_until_the_metadata_is_newer() {
        let mut metadata = Metadata::default();
        metadata.update(&metadata_response(10, 1, Some(1), 4)).unwrap();
        assert!(!metadata.hint(id(1), 0, &hint(2, 4)), "the same epoch says nothing new");
        assert!(!metadata.hint(id(1), 0, &hint(2, 3)));
        assert!(!metadata.hint(id(1), 0, &hint(9, 5)), "an unknown broker cannot be asked");
        assert!(metadata.hint(id(1), 0, &hint(2, 5)));
        assert_eq!(metadata.route("t", 0), Some(Route { broker: 2, leader_epoch: 5 }));
        metadata.update(&metadata_response(11, 1, Some(1), 4)).unwrap();
        assert_eq!(metadata.route("t", 0), Some(Route { broker: 2, leader_epoch: 5 }));
        metadata.update(&metadata_response(12, 1, Some(3), 6)).unwrap();
        assert_eq!(metadata.route("t", 0), Some(Route { broker: 3, leader_epoch: 6 }));
    }

    #[test]
    fn a_topic_created_again_under_its_name_starts_over_with_its_epochs() {
        let mut metadata = Metadata::default();
        metadata.update(&metadata_response(10, 1, Some(1), 4)).unwrap();
        metadata.update(&metadata_response(11, 2, Some(2), 0)).unwrap();
        assert_eq!(metadata.route("t", 0), Some(Route { broker: 2, leader_epoch: 0 }));
        assert!(metadata.topic_by_id(id(1)).is_none() && metadata.topic_by_id(id(2)).is_some());
        assert!(!metadata.hint(id(1), 0, &hint(3, 5)), "a late refusal is about the deleted topic");
        assert_eq!(metadata.route("t", 0), Some(Route { broker: 2, leader_epoch: 0 }));
    }

    #[test]
    fn a_topic_reported_as_unknown_is_forgotten() {
        let mut metadata = Metadata::default();
        metadata.update(&metadata_response(10, 1, Some(1), 4)).unwrap();
        let mut gone = metadata_response(11, 1, None, 0);
        gone.topics[0].error =
            Some(v1::Error { code: v1::ErrorCode::UnknownTopicOrPartition as i32, ..Default::default() });
        metadata.update(&gone).unwrap();
        assert!(metadata.topic("t").is_none());
    }

    #[test]
    fn a_topic_without_partitions_is_an_error() {
        let mut described = metadata_response(10, 1, Some(1), 4);
        described.topics[0].partitions.clear();
        let mut metadata = Metadata::default();
        metadata.update(&described).unwrap();
        assert!(metadata.topic("t").is_none());
        assert_eq!(TopicDescription::parse(&described.topics[0]).unwrap_err().kind(), &ErrorKind::Protocol);
    }

    #[test]
    fn the_batch_size_in_force_comes_from_the_broker_or_else_from_the_topic() {
        let mut described = metadata_response(10, 1, Some(1), 4);
        let mut limit = |bytes, configured: Option<&str>| {
            let topic = &mut described.topics[0];
            topic.max_message_bytes = bytes;
            topic.configs =
                configured.map(|value| ("max.message.bytes".into(), value.into())).into_iter().collect();
            let mut metadata = Metadata::default();
            metadata.update(&described).unwrap();
            metadata.max_message_bytes(id(1))
        };
        assert_eq!(limit(65536, None), 65536);
        assert_eq!(limit(0, Some("300")), 300);
        assert_eq!(limit(0, None), (1 << 20) + 12);
    }

    #[test]
    fn another_clusters_response_is_an_error() {
        let mut metadata = Metadata::default();
        metadata.update(&metadata_response(10, 1, Some(1), 4)).unwrap();
        let mut other = metadata_response(11, 1, Some(1), 4);
        other.cluster_id = "other".into();
        assert!(metadata.update(&other).is_err());
    }
}
