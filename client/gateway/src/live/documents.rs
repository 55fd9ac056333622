//! Documents of the live stream. Member names are short, because every viewer gets them every second.
//!
//! Times are milliseconds since 1970, rates are per second, latencies are in milliseconds.

use super::events::Event;
use serde::Serialize;
use std::collections::VecDeque;
use utoipa::ToSchema;

/// The messages of the stream, for the OpenAPI document.
#[derive(utoipa::OpenApi)]
#[openapi(components(schemas(Snapshot, Change, Tick)))]
pub(crate) struct Messages;

/// Rounds a rate to one decimal place for display.
pub(super) fn rounded(rate: f64) -> f64 {
    (rate * 10.0).round() / 10.0
}

/// The complete state, for new viewers.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = LiveSnapshot)]
pub(super) struct Snapshot<'a> {
    pub(super) cluster: Cluster,
    #[schema(value_type = Vec<Event>)]
    pub(super) events: &'a VecDeque<Event>,
    /// Missing during the first second.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Tick>, nullable = false)]
    pub(super) tick: Option<&'a Tick>,
    /// Points of the last five minutes, oldest first.
    #[schema(value_type = Vec<Point>)]
    pub(super) history: &'a VecDeque<Point>,
}

/// Sent when the cluster changes: its new summary, and the events that caused the change.
#[derive(Serialize, ToSchema)]
#[schema(as = LiveChange)]
pub(super) struct Change<'a> {
    pub(super) cluster: Cluster,
    #[schema(value_type = Vec<Event>)]
    pub(super) events: &'a [Event],
}

/// Summary of the cluster. It does not list the partitions, whose number is unbounded.
#[derive(Clone, Debug, PartialEq, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = LiveCluster)]
pub(super) struct Cluster {
    pub(super) cluster_id: String,
    /// Increases with every change of the topics, after which pages that were fetched separately are stale.
    pub(super) version: u64,
    #[schema(required = true)]
    pub(super) controller: Option<u64>,
    pub(super) nodes: Vec<Node>,
    pub(super) topics: usize,
    pub(super) partitions: usize,
    pub(super) under_replicated: usize,
    pub(super) leaderless: usize,
    /// Whether any node answers this gateway.
    pub(super) reachable: bool,
    /// Reasons why the cluster is not healthy, as in `strandline cluster status`. Missing until they are known.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(super) reasons: Option<Vec<String>>,
    /// Reasons for which the cluster falls short on purpose. Missing if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub(super) shortfalls: Vec<Shortfall>,
    /// Findings, most urgent first and each followed by its effects, as in `strandline cluster doctor`. Missing until it is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(super) findings: Option<Vec<Finding>>,
    /// Number of findings that are left out of the list.
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) more_findings: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(super) moves: Option<Moves>,
}

fn is_zero(number: &usize) -> bool {
    *number == 0
}

/// A finding of the doctor.
#[derive(Clone, Debug, PartialEq, Serialize, ToSchema)]
pub(super) struct Finding {
    /// `critical`, `warning` or `notice`.
    pub(super) urgency: String,
    pub(super) kind: &'static str,
    pub(super) title: &'static str,
    pub(super) what: String,
    pub(super) cure: String,
    /// Whether this is an effect of the nearest earlier finding that is none.
    pub(super) effect: bool,
}

/// A reason for which the cluster deliberately keeps fewer, or less safely placed, replicas or voters than it could.
#[derive(Clone, Debug, PartialEq, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Shortfall {
    /// `records-away`, `mass-failure`, `suspended`, `drained`, `cordoned`, `pinned`, `not-balancing` or `racks-unknown`.
    reason: String,
    /// The nodes that are the reason.
    nodes: Vec<u64>,
    /// Number of partitions that fall short.
    partition_count: usize,
    concerns_voters: bool,
    /// The shortfall in words, and the way to end it.
    what: String,
    cure: String,
}

impl From<&strandline_client::Shortfall> for Shortfall {
    fn from(shortfall: &strandline_client::Shortfall) -> Shortfall {
        Shortfall {
            reason: shortfall.reason.clone(),
            nodes: shortfall.nodes.clone(),
            partition_count: shortfall.partition_count,
            concerns_voters: shortfall.concerns_voters,
            what: shortfall.what.clone(),
            cure: shortfall.cure.clone(),
        }
    }
}

/// Moves of replicas under way.
#[derive(Clone, Debug, PartialEq, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct Moves {
    pub(super) count: usize,
    /// Bytes that are still to be copied, if known for all of them.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(super) bytes_left: Option<u64>,
    /// The first ones.
    pub(super) listed: Vec<Move>,
}

#[derive(Clone, Debug, PartialEq, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct Move {
    pub(super) topic: String,
    pub(super) partition: i32,
    pub(super) from: Vec<u64>,
    pub(super) to: Vec<u64>,
    /// Whether it copies, or waits for other moves.
    pub(super) copying: bool,
    /// Why it moves: `manual`, `restore`, `drain`, `racks`, `disk`, `leaders` or `load`.
    pub(super) rule: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(super) bytes_left: Option<u64>,
}

/// The disk with a node's data directory.
#[derive(Clone, Debug, PartialEq, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct NodeDisk {
    pub(super) path: String,
    /// In words: `healthy`, `nearly full`, `full`, `slow` or `stalled`.
    pub(super) health: String,
    pub(super) free_bytes: u64,
    /// 0 if unknown.
    pub(super) total_bytes: u64,
    /// Reason, with the configuration key that decides; empty if the disk is healthy.
    pub(super) reason: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = ClusterNode)]
pub(super) struct Node {
    pub(super) id: u64,
    pub(super) grpc: String,
    pub(super) http: String,
    pub(super) kafka: String,
    pub(super) rack: String,
    /// State according to the cluster: `serving`, `fenced` (down, or not caught up) or `draining`.
    pub(super) state: &'static str,
    /// `up`, `nearly-full`, `full`, `away`, `awaited`, `lost` or `replaced`; missing until it is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(super) node_state: Option<&'static str>,
    /// Whether the node answers this gateway. If not, since when, and the error.
    pub(super) answers: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(super) silent_since: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(super) error: Option<String>,
    pub(super) leads: usize,
    pub(super) replicas: usize,
    /// Whether the node gets no new replicas.
    pub(super) cordoned: bool,
    /// Whether the node leads nothing until its drain ends.
    pub(super) standby: bool,
    /// The reason why the node is marked as slow.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(super) slow: Option<String>,
    /// Reason why the node does not serve all its clients, such as `cut-off`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(super) fault: Option<&'static str>,
    /// The effects of losing the node now, in words; missing until it is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(super) loss_would_stop: Option<Vec<String>>,
    /// Version of the program and name of the machine; missing until the node has reported them.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(super) version: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(super) host: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(super) disk: Option<NodeDisk>,
}

/// Figures of one second.
#[derive(Clone, Debug, PartialEq, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct Tick {
    #[serde(flatten)]
    pub(super) point: Point,
    /// The partitions with the longest queues, longest first.
    pub(super) deepest: Vec<Queue>,
    /// The groups with the largest lag, largest first.
    pub(super) groups: Vec<GroupSummary>,
    pub(super) group_count: usize,
    /// Number of groups whose offsets were not fetched yet. Lag and depth do not include them.
    pub(super) groups_pending: usize,
    /// Whether there are more groups than are monitored.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) groups_left_out: bool,
}

/// One point of the charts. Missing values are unknown, or have no data.
#[derive(Clone, Debug, Default, PartialEq, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct Point {
    pub(super) t: i64,
    /// Records written to the cluster per second.
    #[serde(rename = "in")]
    pub(super) events_in: f64,
    /// Records processed per second by groups and by this gateway's ingest pipeline.
    #[serde(rename = "out")]
    pub(super) events_out: f64,
    /// Bytes of record batches that the nodes receive from producers per second; null if no node reports them.
    #[schema(required = true)]
    pub(super) bytes_in: Option<f64>,
    /// Bytes of record batches that the nodes send to consumers per second; null if no node reports them.
    #[schema(required = true)]
    pub(super) bytes_out: Option<f64>,
    /// Figures of this gateway, per second: requests, errors (5xx), refusals (429), records written and read.
    pub(super) requests: f64,
    pub(super) errors: f64,
    pub(super) refused: f64,
    pub(super) http_in: f64,
    pub(super) http_out: f64,
    /// Latency of produce requests at all nodes, in any protocol: 50th, 95th and 99th percentile.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(super) writes: Option<[f64; 3]>,
    /// The same for Kafka's protocol alone.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(super) kafka: Option<[f64; 3]>,
    /// The same for gRPC, which the SDK and the gateways use.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(super) grpc: Option<[f64; 3]>,
    /// Latency of writes through this gateway: 50th, 95th and 99th percentile.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(super) produce: Option<[f64; 3]>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(super) ingest: Option<[f64; 3]>,
    /// Sum over all partitions of the distance from the high watermark to the slowest reader.
    pub(super) depth: i64,
    /// Sum of the lag of all groups.
    pub(super) lag: i64,
}

#[derive(Clone, Debug, PartialEq, Serialize, ToSchema)]
#[schema(as = PartitionDepth)]
pub(super) struct Queue {
    pub(super) topic: String,
    pub(super) partition: i32,
    pub(super) depth: i64,
    /// Reader with the largest lag.
    pub(super) slowest: String,
}

/// A consumer group, or the event store of this gateway, with its lag.
#[derive(Clone, Debug, PartialEq, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct GroupSummary {
    pub(crate) group: String,
    /// As in `GET /v1/groups`, or `View` for the event store of this gateway, which keeps its offsets itself.
    pub(crate) state: String,
    /// Number of records after the committed offsets that still exist, in all its partitions.
    pub(crate) lag: i64,
    /// Upper bound of the deleted records after the committed offsets. It includes markers of transactions.
    pub(crate) missed: i64,
    /// Number of partitions with a committed offset.
    pub(crate) partitions: usize,
    /// Records per second between its latest commits.
    pub(crate) rate: f64,
    /// Whether the offsets were not fetched yet. If so, `lag`, `partitions` and `rate` are unknown and read 0.
    pub(crate) pending: bool,
}

/// A topic in a list.
#[derive(Clone, Debug, PartialEq, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TopicSummary {
    pub(crate) name: String,
    pub(crate) partitions: usize,
    pub(crate) replication_factor: usize,
    pub(crate) under_replicated: usize,
    pub(crate) leaderless: usize,
    /// Sum of the high watermarks.
    pub(crate) end: i64,
    /// Offsets between the start and the end of all partitions; null if a leader has not reported.
    #[schema(required = true)]
    pub(crate) records: Option<i64>,
    /// Size of one replica of each partition.
    #[schema(required = true)]
    pub(crate) bytes: Option<u64>,
    /// Size of all replicas on the nodes that respond.
    #[schema(required = true)]
    pub(crate) disk_bytes: Option<u64>,
    /// Records written per second, over the last five seconds.
    pub(crate) rate: f64,
    /// Bytes received from producers per second; null if no node reports them.
    #[schema(required = true)]
    pub(crate) bytes_in: Option<f64>,
    /// Bytes sent to consumers per second; null if no node reports them.
    #[schema(required = true)]
    pub(crate) bytes_out: Option<f64>,
    /// Sum of the queues of its partitions; missing if the topic has no reader.
    #[schema(required = true)]
    pub(crate) depth: Option<i64>,
}

/// The traffic of a topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TopicRates {
    /// Records written per second.
    pub(crate) rate: f64,
    /// Bytes received from producers per second; null if no node reports them.
    #[schema(required = true)]
    pub(crate) bytes_in: Option<f64>,
    /// Bytes sent to consumers per second; null if no node reports them.
    #[schema(required = true)]
    pub(crate) bytes_out: Option<f64>,
}

/// One point of a topic's charts.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct TopicPoint {
    /// Milliseconds since 1970.
    pub(crate) t: i64,
    #[serde(flatten)]
    pub(crate) rates: TopicRates,
}

/// The rate and the lag of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, ToSchema)]
pub(crate) struct GroupProgress {
    /// Records per second between its latest commits.
    pub(crate) rate: f64,
    /// Number of records after the committed offsets that still exist.
    pub(crate) lag: i64,
}

/// One point of a group's charts.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct GroupPoint {
    /// Milliseconds since 1970.
    pub(crate) t: i64,
    #[serde(flatten)]
    pub(crate) progress: GroupProgress,
}

/// A partition in a list.
#[derive(Clone, Debug, PartialEq, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PartitionRow {
    pub(crate) topic: String,
    pub(crate) partition: i32,
    #[schema(required = true)]
    pub(crate) leader: Option<u64>,
    pub(crate) leader_epoch: i32,
    pub(crate) replicas: Vec<u64>,
    pub(crate) isr: Vec<u64>,
    #[schema(required = true)]
    pub(crate) high_watermark: Option<i64>,
    /// Distance from the high watermark to the slowest reader; missing if the partition has no reader.
    #[schema(required = true)]
    pub(crate) depth: Option<i64>,
    #[schema(required = true)]
    pub(crate) slowest: Option<String>,
}
