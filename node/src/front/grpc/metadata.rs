//! Metadata and cluster status, from this node's image.

use super::MAX_LISTED;
use super::convert::{self, topic_id_bytes};
use super::response::Reply;
use crate::config::ListenerProtocol;
use crate::service::{Caller, Service, TopicRef};
use std::collections::{BTreeMap, BTreeSet};
use strandline_metadata::{AclOperation, Broker, Image, Partition, Topic, TopicConfigs, configs};
use strandline_record::{BrokerId, PartitionId, TopicPartition};
use strandline_wire::v1;

/// Describes a broker with the addresses for the clients of one listener.
fn broker_info(service: &Service, image: &Image, broker: &Broker) -> v1::BrokerInfo {
    let address = |protocol| {
        let address = service.addresses.beside(&service.listener, protocol, image, broker);
        address.as_deref().unwrap_or_default().to_owned()
    };
    v1::BrokerInfo {
        id: broker.id.0,
        grpc: address(ListenerProtocol::Grpc),
        peer: broker.endpoints.peer.to_string(),
        kafka: address(ListenerProtocol::Kafka),
        http: address(ListenerProtocol::Http),
        rack: broker.rack.as_deref().unwrap_or_default().to_owned(),
        fenced: broker.fenced,
        draining: broker.draining,
        epoch: broker.epoch.0,
    }
}

/// Describes a topic. `defaults` are those of this node.
fn topic_info(image: &Image, topic: &Topic, defaults: &TopicConfigs) -> v1::TopicInfo {
    let partitions = (0..topic.partitions)
        .filter_map(|number| {
            let tp = TopicPartition { topic: topic.id, partition: PartitionId(number) };
            Some(partition_info(number, image.partition(tp)?))
        })
        .collect();
    // The cluster's default replaces a minimum that the topic has inherited from a node's configuration.
    let is_in_force =
        |key: &str| key != configs::MIN_INSYNC_REPLICAS || image.followed_minimum(topic).is_none();
    let configs = topic.configs.iter().filter(|(key, _)| is_in_force(key));
    v1::TopicInfo {
        error: None,
        name: topic.name.to_string(),
        topic_id: topic_id_bytes(topic.id),
        partitions,
        configs: configs.map(|(k, v)| (k.to_string(), v.to_string())).collect(),
        max_message_bytes: max_message_bytes(topic, defaults),
        is_copy: image.links.pulls(topic.id),
    }
}

/// Returns the maximum batch size in force on this node.
fn max_message_bytes(topic: &Topic, defaults: &TopicConfigs) -> u32 {
    let key = configs::MAX_MESSAGE_BYTES;
    let source = if topic.configs.contains_key(key) { &topic.configs } else { defaults };
    let declared = configs::effective(source, key).unwrap_or_default();
    configs::in_effect(key, declared).parse().unwrap_or(0)
}

fn partition_info(number: i32, partition: &Partition) -> v1::PartitionInfo {
    let ids = |set: &mut dyn Iterator<Item = &BrokerId>| set.map(|b| b.0).collect::<Vec<_>>();
    v1::PartitionInfo {
        partition: number,
        leader: partition.leader.map(|b| b.0),
        leader_epoch: partition.leader_epoch.0,
        partition_epoch: partition.partition_epoch.0,
        replicas: ids(&mut partition.replicas.iter()),
        isr: ids(&mut partition.isr.iter()),
        elr: ids(&mut partition.elr.iter()),
        reassignment: ids(&mut partition.reassignment.iter().flatten()),
    }
}

/// Returns each name once, in the order of the request. Otherwise a short request could ask for a large topic
/// many times.
pub fn distinct(names: &[String]) -> impl Iterator<Item = &String> {
    let mut seen = BTreeSet::new();
    names.iter().filter(move |name| seen.insert(*name))
}

/// Describes the existing topics that the client may describe.
pub fn metadata(caller: &Caller, request: &v1::MetadataRequest) -> v1::MetadataResponse {
    let context = caller.context();
    let image = &context.image();
    let defaults = &context.topic_defaults(image);
    let named = |name: &String| match caller.topic(image, AclOperation::Describe, TopicRef::Name(name)) {
        Ok(topic) => topic_info(image, topic, defaults),
        Err(error) => v1::TopicInfo { name: name.clone(), ..Reply::failed(convert::error(context, &error)) },
    };
    let topics = match request.all_topics {
        true => {
            caller.visible_topics(image).take(MAX_LISTED).map(|t| topic_info(image, t, defaults)).collect()
        }
        false => distinct(&request.topics).map(named).collect(),
    };
    v1::MetadataResponse {
        cluster_id: image.cluster_id.map(|id| id.to_string()).unwrap_or_default(),
        metadata_index: image.index,
        controller_id: context.raft.leader().map(|(id, _)| id),
        brokers: image
            .brokers
            .iter()
            .map(|(_, broker)| broker_info(&caller.service, image, broker))
            .collect(),
        topics,
        // A request for confirmed metadata gets here only after a majority has confirmed it.
        unconfirmed: !request.confirmed && context.contacts.may_miss_metadata(),
        metadata_version: image.metadata_version.0,
    }
}

pub fn cluster_status(service: &Service, image: &Image) -> v1::ClusterStatusResponse {
    let context = service.context();
    let mut leads: BTreeMap<BrokerId, (u32, u32)> = image.brokers.keys().map(|id| (*id, (0, 0))).collect();
    let mut under_replicated = 0;
    let mut leaderless = 0;
    for (tp, partition) in image.partitions.iter() {
        under_replicated += u32::from(image.is_under_replicated(*tp));
        leaderless += u32::from(partition.leader.is_none());
        if let Some(leader) = partition.leader {
            leads.entry(leader).or_default().0 += 1;
        }
        for replica in &partition.replicas {
            leads.entry(*replica).or_default().1 += 1;
        }
    }
    let metrics = context.raft.metrics();
    v1::ClusterStatusResponse {
        error: None,
        unconfirmed: false,
        cluster_id: image.cluster_id.map(|id| id.to_string()).unwrap_or_default(),
        raft_leader: metrics.leader,
        raft_term: metrics.term,
        raft_last_index: metrics.last_index.unwrap_or(0),
        raft_applied_index: metrics.applied.unwrap_or(0),
        voters: context.raft.voters().into_keys().collect(),
        learners: context.raft.learners().into_keys().collect(),
        brokers: image.brokers.iter().map(|(_, broker)| broker_info(service, image, broker)).collect(),
        topics: image.topics.size() as u32,
        partitions: image.partitions.size() as u32,
        under_replicated,
        leaderless,
        node_id: context.id.0,
        version: context.env.version(),
        leaders: leads
            .into_iter()
            .map(|(id, (leads, replicas))| v1::LeaderCount { broker_id: id.0, leads, replicas })
            .collect(),
    }
}
