//! Handlers of the requests, one file per group of requests. Each takes a decoded request and returns the
//! response to encode.

pub mod acls;
pub mod admin;
pub mod cluster;
pub mod commits;
pub mod config_changes;
pub mod configs;
pub mod consumer_group;
pub mod fetch;
pub mod fetch_response;
pub mod groups;
pub mod links;
pub mod offsets;
pub mod produce;
pub mod quorum;
pub mod quotas;
mod repeats;
pub mod replicas;
pub mod scram;
pub mod share;
pub mod transaction_admin;
pub mod transactions;

use crate::access::Resource;
use crate::config::Listener;
use crate::error::ServeError;
use crate::front::kafka::call::Call;
use kafka_protocol::messages::{self, TopicName};
use kafka_protocol::protocol::StrBytes;
use strandline_metadata::{AclOperation, Broker, Image, Rejection, Topic};
use strandline_record::{BrokerId, LeaderEpoch, PartitionId, TopicId, TopicPartition};
use uuid::Uuid;

/// An error code on the wire.
pub type Code = i16;

/// No error.
pub const NONE: Code = 0;
/// Response to a client that did not ask for its authorized operations.
pub const NO_OPERATIONS: i32 = i32::MIN;

/// Types of resources, with the operations that Kafka defines for each: one bit per operation, numbered as in
/// `AclOperation`.
#[derive(Clone, Copy, Debug)]
#[repr(i32)]
pub enum Operations {
    /// Read, write, create, delete, alter, describe, describe and alter configurations.
    Topic = 0b1101_1111_1000,
    /// Create, alter, describe, cluster action, describe and alter configurations, idempotent write.
    Cluster = 0b1_1111_1010_0000,
    /// Read, delete, describe, describe and alter configurations.
    Group = 0b1101_0100_1000,
}

/// Returns what the client may do with a resource, if it asked for that (KIP-430).
pub fn operations(call: &Call, asked: bool, resource: Resource<'_>) -> i32 {
    if !asked {
        return NO_OPERATIONS;
    }
    let defined = match resource {
        Resource::Topic(_) => Operations::Topic,
        Resource::Group(_) => Operations::Group,
        Resource::Cluster | Resource::TransactionalId(_) | Resource::User(_) | Resource::Subject(_) => {
            Operations::Cluster
        }
    };
    call.context().access.operations(call.permissions.identity(), resource).bits() & defined as i32
}

/// The authorized operations on the cluster, which only a client that may describe it learns.
pub fn cluster_operations(call: &Call, asked: bool) -> i32 {
    match asked && !call.sees(AclOperation::Describe, Resource::Cluster) {
        true => 0,
        false => operations(call, asked, Resource::Cluster),
    }
}

pub fn text(string: &str) -> StrBytes {
    StrBytes::from_string(string.to_owned())
}

pub fn topic_name(name: &str) -> TopicName {
    TopicName(text(name))
}

/// Converts a broker id. Kafka has 32 bits for it, which is checked when the node starts.
pub fn wire_id(id: BrokerId) -> messages::BrokerId {
    messages::BrokerId(i32::try_from(id.0).unwrap_or(-1))
}

pub fn wire_ids<'a>(ids: impl IntoIterator<Item = &'a BrokerId>) -> Vec<messages::BrokerId> {
    ids.into_iter().map(|id| wire_id(*id)).collect()
}

pub fn broker_ids(ids: &[messages::BrokerId]) -> Result<Vec<BrokerId>, ServeError> {
    let known = |id: &messages::BrokerId| u64::try_from(id.0).map(BrokerId);
    ids.iter()
        .map(known)
        .collect::<Result<_, _>>()
        .map_err(|_| ServeError::Rejected(Rejection::InvalidReplicas("a broker id is negative".to_owned())))
}

/// Converts a leader epoch; `-1` means "unknown".
pub fn epoch_of(wire: i32) -> Option<LeaderEpoch> {
    (wire >= 0).then_some(LeaderEpoch(wire))
}

/// A broker with its address for Kafka clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    pub id: messages::BrokerId,
    pub host: StrBytes,
    pub port: i32,
    pub rack: Option<StrBytes>,
}

/// Returns `None` for a broker without the listener through which the call came.
pub fn node_of(call: &Call, image: &Image, broker: &Broker) -> Option<Node> {
    let address = call.service.address_of(image, broker)?;
    let (host, port) = address.rsplit_once(':')?;
    Some(Node {
        id: wire_id(broker.id),
        // An IPv6 address has brackets only if a port follows.
        host: text(host.trim_start_matches('[').trim_end_matches(']')),
        port: port.parse().ok()?,
        rack: broker.rack.as_deref().map(text),
    })
}

/// The name of a listener for Kafka's tools. That of `listen.kafka` is its security protocol, as is usual in Kafka.
pub fn listener_name(listener: &Listener) -> &str {
    if listener.is_named() { &listener.name } else { listener.security_protocol().name() }
}

/// Brokers that accept requests now.
pub fn live_nodes(call: &Call, image: &Image) -> impl Iterator<Item = Node> {
    image.brokers.values().filter(|broker| !broker.fenced).filter_map(|broker| node_of(call, image, broker))
}

/// The broker named as the controller: the metadata leader if clients can reach it, otherwise any broker.
/// Every broker accepts the requests that Kafka sends to its controller.
pub fn controller_of(call: &Call, image: &Image) -> messages::BrokerId {
    let leader = call.context().raft.leader().map(|(id, _)| id);
    let reachable = |id: &u64| {
        image
            .broker(BrokerId(*id))
            .is_some_and(|broker| !broker.fenced && node_of(call, image, broker).is_some())
    };
    match leader.filter(reachable) {
        Some(id) => wire_id(BrokerId(id)),
        None => live_nodes(call, image).next().map_or(messages::BrokerId(-1), |node| node.id),
    }
}

/// Finds a topic by name or, in newer versions, by id.
pub fn topic_of<'a>(image: &'a Image, name: &str, id: Uuid) -> Option<&'a Topic> {
    match id.is_nil() {
        true => image.topic_by_name(name),
        false => image.topics.get(&TopicId(id)),
    }
    .map(|topic| &**topic)
}

/// Returns a partition if it exists.
pub fn partition_of(image: &Image, topic: &str, number: i32) -> Result<TopicPartition, ServeError> {
    let topic = image.topic_by_name(topic).ok_or(ServeError::UnknownPartition)?;
    let tp = TopicPartition { topic: topic.id, partition: PartitionId(number) };
    image.partition(tp).map(|_| tp).ok_or(ServeError::UnknownPartition)
}
