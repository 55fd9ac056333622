//! Metadata, DescribeCluster, DescribeTopicPartitions, served from this node's image.

use super::repeats::once;
use super::{
    Code, NO_OPERATIONS, NONE, Node, cluster_operations, controller_of, live_nodes, node_of, operations,
    text, topic_name, wire_id, wire_ids,
};
use crate::access::Resource;
use crate::error::ServeError;
use crate::front::kafka::call::Call;
use crate::front::kafka::codes::code;
use crate::service::TopicRef;
use kafka_protocol::error::ResponseError::{
    InvalidRequest, InvalidTopicException, LeaderNotAvailable, ListenerNotFound, TopicAuthorizationFailed,
    UnknownTopicId, UnknownTopicOrPartition, UnsupportedEndpointType,
};
use kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use kafka_protocol::messages::describe_topic_partitions_response::{
    Cursor, DescribeTopicPartitionsResponsePartition as DescribedPartition,
    DescribeTopicPartitionsResponseTopic as DescribedTopic,
};
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{
    BrokerId as WireBroker, DescribeClusterRequest, DescribeClusterResponse, DescribeTopicPartitionsRequest,
    DescribeTopicPartitionsResponse, MetadataRequest, MetadataResponse,
};
use std::collections::{BTreeMap, BTreeSet};
use strandline_core::contact::CutOff;
use strandline_metadata::AclOperation::Describe;
use strandline_metadata::configs::UNKNOWN_KEY;
use strandline_metadata::machine::check_topic_name;
use strandline_metadata::{Image, Partition, Rejection, Topic};
use strandline_record::{BrokerId, PartitionId, TopicId, TopicPartition};
use uuid::Uuid;

/// Maximum partitions in a response to DescribeTopicPartitions (Kafka's `max.request.partition.size.limit`).
const MAX_DESCRIBED: usize = 2_000;

pub async fn metadata(call: &Call, request: MetadataRequest) -> MetadataResponse {
    let asked = request.include_topic_authorized_operations;
    let on_cluster = cluster_operations(call, request.include_cluster_authorized_operations);
    // Version 0 has no null, so an empty list stands for all topics.
    let wanted = request.topics.filter(|topics| call.version > 0 || !topics.is_empty());
    let wanted =
        wanted.map(|all| once(all, |it| (it.topic_id, it.name.clone().filter(|_| it.topic_id.is_nil()))));
    let mut denied = BTreeSet::new();
    if let Some(topics) = &wanted
        && request.allow_auto_topic_creation
    {
        let names = topics.iter().filter(|topic| topic.topic_id.is_nil()).filter_map(|t| t.name.as_deref());
        let names: Vec<String> = names.map(|name| name.to_string()).collect();
        denied = call.auto_create(&names).await;
    }
    call.context().await_failovers().await;
    let image = call.context().image();
    let known = Brokers::of(call, &image);
    let topics: Vec<MetadataResponseTopic> = match wanted {
        None => {
            call.visible_topics(&image).map(|topic| described(call, &image, &known, topic, asked)).collect()
        }
        Some(wanted) => wanted
            .into_iter()
            .map(|topic| {
                let name = topic.name.as_deref().map(ToString::to_string).unwrap_or_default();
                match call.topic(&image, Describe, topic_ref(&name, topic.topic_id)) {
                    Ok(found) => described(call, &image, &known, found, asked),
                    // Only clients that may create the topic learn whether it exists.
                    Err(error) if !matches!(error, ServeError::Denied { .. }) && !denied.contains(&name) => {
                        MetadataResponseTopic::default()
                            .with_error_code(missing(&name, !topic.topic_id.is_nil()))
                            .with_name(topic.name)
                            .with_topic_id(topic.topic_id)
                            .with_topic_authorized_operations(operations(call, asked, Resource::Topic(&name)))
                    }
                    _ => MetadataResponseTopic::default()
                        .with_error_code(TopicAuthorizationFailed.code())
                        .with_name(topic.name)
                        .with_topic_id(topic.topic_id)
                        .with_topic_authorized_operations(if asked { 0 } else { NO_OPERATIONS }),
                }
            })
            .collect(),
    };
    // Clients ask only the listed brokers for metadata, so a node that is cut off stays out unless they need it.
    let own = wire_id(call.context().id);
    let is_left_behind = known.left_behind.is_some();
    let is_hidden =
        is_left_behind && !topics.iter().flat_map(|topic| &topic.partitions).any(|p| p.leader_id == own);
    let listed = || live_nodes(call, &image).filter(|node| !(is_hidden && node.id == own));
    let controller = match controller_of(call, &image) {
        id if is_hidden && id == own => listed().next().map_or(WireBroker(-1), |node| node.id),
        id => id,
    };
    let mut awaited = super::share::members::awaited_brokers(call, &image);
    for node in recently_failed(call, &image, &topics) {
        if awaited.iter().all(|listed| listed.id != node.id) {
            awaited.push(node);
        }
    }
    let brokers = listed().chain(awaited).map(|Node { id, host, port, rack }| {
        MetadataResponseBroker::default().with_node_id(id).with_host(host).with_port(port).with_rack(rack)
    });
    MetadataResponse::default()
        .with_brokers(brokers.collect())
        .with_cluster_id(image.cluster_id.map(|id| text(&id.to_string())))
        .with_controller_id(controller)
        .with_topics(topics)
        .with_cluster_authorized_operations(on_cluster)
}

/// The nodes that have just died, and from which this client may have to move partitions of these topics. The response still
/// lists them, for the reason in `context::failovers`.
fn recently_failed(call: &Call, image: &Image, topics: &[MetadataResponseTopic]) -> Vec<Node> {
    let mut nodes = Vec::new();
    for id in call.context().failovers.recent() {
        let Some(broker) = image.broker(id).filter(|broker| broker.fenced) else { continue };
        let was_connected =
            image.fenced_at.get(&id).is_some_and(|index| call.connection.accepted_at < *index);
        let mut partitions = topics.iter().flat_map(|topic| &topic.partitions);
        if was_connected && partitions.any(|partition| partition.replica_nodes.contains(&wire_id(id))) {
            nodes.extend(node_of(call, image, broker));
        }
    }
    nodes
}

/// Reads a topic's name or, in newer versions, its id.
pub fn topic_ref(name: &str, id: Uuid) -> TopicRef<'_> {
    if id.is_nil() { TopicRef::Name(name) } else { TopicRef::Id(TopicId(id)) }
}

/// Error code of a topic that does not exist.
fn missing(name: &str, by_id: bool) -> Code {
    if by_id {
        UnknownTopicId.code()
    } else if check_topic_name(name).is_err() {
        InvalidTopicException.code()
    } else {
        UnknownTopicOrPartition.code()
    }
}

fn partitions<'a>(image: &'a Image, topic: &Topic, from: i32) -> impl Iterator<Item = (i32, &'a Partition)> {
    let at = |number| TopicPartition { topic: topic.id, partition: PartitionId(number) };
    let all = image.partitions.range(at(from)..at(topic.partitions.max(from)));
    all.map(|(tp, partition)| (tp.partition.0, &**partition))
}

/// State of the brokers, computed once per response, which may contain thousands of partitions.
struct Brokers {
    /// By id: whether the broker is alive, and whether Kafka clients can reach it.
    known: BTreeMap<BrokerId, (bool, bool)>,
    left_behind: Option<CutOff>,
}

impl Brokers {
    fn of(call: &Call, image: &Image) -> Self {
        let known = image
            .brokers
            .iter()
            .map(|(id, broker)| (*id, (!broker.fenced, node_of(call, image, broker).is_some())));
        Brokers { known: known.collect(), left_behind: call.context().contacts.left_behind() }
    }

    /// Returns the leader, or the error code if there is none to name. `listener_not_found` says whether the
    /// client knows that code.
    fn leader_of(&self, partition: &Partition, listener_not_found: bool) -> (Code, WireBroker) {
        let nobody = WireBroker(-1);
        // A client that is told of no leader would keep asking this node. The likely successor knows better.
        let replaced = self
            .left_behind
            .as_ref()
            .filter(|cut_off| partition.leader.is_some_and(|id| cut_off.includes(id)));
        let leader = replaced.and_then(|cut_off| cut_off.successor(partition)).or(partition.leader);
        match leader.and_then(|leader| Some((leader, self.known.get(&leader)?.1))) {
            None => (LeaderNotAvailable.code(), nobody),
            Some((leader, true)) => (NONE, wire_id(leader)),
            Some(_) if listener_not_found => (ListenerNotFound.code(), nobody),
            Some(_) => (LeaderNotAvailable.code(), nobody),
        }
    }

    fn offline(&self, partition: &Partition) -> Vec<WireBroker> {
        let is_offline = |id: &&BrokerId| self.known.get(id).is_none_or(|(alive, _)| !alive);
        wire_ids(partition.replicas.iter().filter(is_offline))
    }
}

fn described(
    call: &Call,
    image: &Image,
    brokers: &Brokers,
    topic: &Topic,
    asked: bool,
) -> MetadataResponseTopic {
    let partitions = partitions(image, topic, 0).map(|(number, partition)| {
        let (code, leader) = brokers.leader_of(partition, call.version >= 6);
        MetadataResponsePartition::default()
            .with_error_code(code)
            .with_partition_index(number)
            .with_leader_id(leader)
            .with_leader_epoch(if call.version >= 7 { partition.leader_epoch.0 } else { -1 })
            .with_replica_nodes(wire_ids(&partition.replicas))
            .with_isr_nodes(wire_ids(&partition.isr))
            .with_offline_replicas(brokers.offline(partition))
    });
    MetadataResponseTopic::default()
        .with_name(Some(topic_name(&topic.name)))
        .with_topic_id(topic.id.0)
        .with_partitions(partitions.collect())
        .with_topic_authorized_operations(operations(call, asked, Resource::Topic(&topic.name)))
}

pub fn describe_cluster(call: &Call, request: &DescribeClusterRequest) -> DescribeClusterResponse {
    const BROKERS: i8 = 1;
    let image = call.context().image();
    let response = DescribeClusterResponse::default()
        .with_endpoint_type(request.endpoint_type)
        .with_cluster_authorized_operations(cluster_operations(
            call,
            request.include_cluster_authorized_operations,
        ));
    if call.version >= 1 && request.endpoint_type != BROKERS {
        return response
            .with_error_code(UnsupportedEndpointType.code())
            .with_error_message(Some(text("only brokers are listening here")));
    }
    let fenced_too = request.include_fenced_brokers;
    let brokers = image.brokers.values().filter(|broker| fenced_too || !broker.fenced).filter_map(|broker| {
        let Node { id, host, port, rack } = node_of(call, &image, broker)?;
        let fenced = call.version >= 2 && broker.fenced;
        Some(
            DescribeClusterBroker::default()
                .with_broker_id(id)
                .with_host(host)
                .with_port(port)
                .with_rack(rack)
                .with_is_fenced(fenced),
        )
    });
    response
        .with_cluster_id(text(&image.cluster_id.map(|id| id.to_string()).unwrap_or_default()))
        .with_controller_id(controller_of(call, &image))
        .with_brokers(brokers.collect())
}

/// Describes topics in the order of their names, one page at a time (KIP-966).
pub fn describe_topic_partitions(
    call: &Call,
    request: &DescribeTopicPartitionsRequest,
) -> DescribeTopicPartitionsResponse {
    let image = call.context().image();
    let known = Brokers::of(call, &image);
    let named: BTreeSet<String> = match request.topics.is_empty() {
        true => call.visible_topics(&image).map(|topic| topic.name.to_string()).collect(),
        false => request.topics.iter().map(|topic| topic.name.to_string()).collect(),
    };
    let from =
        request.cursor.as_ref().map(|cursor| (cursor.topic_name.to_string(), cursor.partition_index.max(0)));
    let mut room = usize::try_from(request.response_partition_limit).unwrap_or(0).clamp(1, MAX_DESCRIBED);
    let mut response = DescribeTopicPartitionsResponse::default();
    for name in named.iter().filter(|name| from.as_ref().is_none_or(|(first, _)| *name >= first)) {
        let next = |partition: i32| {
            Some(Cursor::default().with_topic_name(topic_name(name)).with_partition_index(partition))
        };
        if room == 0 {
            response.next_cursor = next(0);
            break;
        }
        if call.may(Describe, Resource::Topic(name)).is_err() {
            response.topics.push(
                DescribedTopic::default()
                    .with_error_code(TopicAuthorizationFailed.code())
                    .with_name(Some(topic_name(name)))
                    .with_topic_authorized_operations(0),
            );
            continue;
        }
        let Some(topic) = image.topic_by_name(name) else {
            response.topics.push(
                DescribedTopic::default()
                    .with_error_code(missing(name, false))
                    .with_name(Some(topic_name(name)))
                    .with_topic_authorized_operations(operations(call, true, Resource::Topic(name))),
            );
            continue;
        };
        let first = from.as_ref().filter(|(first, _)| first == name).map_or(0, |(_, partition)| *partition);
        let page: Vec<DescribedPartition> = partitions(&image, topic, first)
            .take(room)
            .map(|(number, partition)| {
                let tp = TopicPartition { topic: topic.id, partition: PartitionId(number) };
                let former = image.former_members.get(&tp).map(wire_ids);
                described_partition(&known, number, partition)
                    .with_last_known_elr(Some(former.unwrap_or_default()))
            })
            .collect();
        room -= page.len();
        let end = first.saturating_add(page.len() as i32);
        response.topics.push(
            DescribedTopic::default()
                .with_name(Some(topic_name(name)))
                .with_topic_id(topic.id.0)
                .with_partitions(page)
                .with_topic_authorized_operations(operations(call, true, Resource::Topic(name))),
        );
        if end < topic.partitions {
            response.next_cursor = next(end);
            break;
        }
    }
    response
}

fn described_partition(brokers: &Brokers, number: i32, partition: &Partition) -> DescribedPartition {
    let (code, leader) = brokers.leader_of(partition, true);
    DescribedPartition::default()
        .with_error_code(code)
        .with_partition_index(number)
        .with_leader_id(leader)
        .with_leader_epoch(partition.leader_epoch.0)
        .with_replica_nodes(wire_ids(&partition.replicas))
        .with_isr_nodes(wire_ids(&partition.isr))
        .with_eligible_leader_replicas(Some(wire_ids(&partition.elr)))
        .with_offline_replicas(brokers.offline(partition))
}

/// Error code and message of a failed request about a topic.
pub fn refused(error: &ServeError) -> (Code, Option<kafka_protocol::protocol::StrBytes>) {
    let message = match error {
        // In Kafka's words, for which scripts search.
        ServeError::Rejected(Rejection::TopicExists(name)) => format!("Topic '{name}' already exists."),
        ServeError::Rejected(Rejection::InvalidConfig { key, reason }) if reason.starts_with(UNKNOWN_KEY) => {
            format!("Unknown topic config name: {key}{}", &reason[UNKNOWN_KEY.len()..])
        }
        error => error.to_string(),
    };
    (code(error), Some(text(&message)))
}

/// Error code and message of a request that names something twice.
pub fn twice(what: &str) -> (Code, Option<kafka_protocol::protocol::StrBytes>) {
    (InvalidRequest.code(), Some(text(&format!("{what} is named twice"))))
}
