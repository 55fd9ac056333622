//! Nodes: their reports about themselves, and taking them out of service.

use super::Admin;
use super::damage::DamagedRange;
use super::replicas::ReplicaMove;
use crate::call::Effect;
use crate::error::Result;
use crate::types::TopicPartition;
use crate::verdict::Shortfall;
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::fmt;
use strandline_wire::v1;

/// Health of a node's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum DiskHealth {
    /// It has space and responds in time.
    Healthy,
    /// Other nodes should lead. The node still accepts records for partitions that it alone can lead.
    NearlyFull,
    /// The node refuses new records.
    Full,
    /// Syncs take much longer than on the other nodes.
    Slow,
    /// An operation has not returned for too long, and the node gives up its leadership.
    Stalled,
    /// A newer node reported a state that this version does not know.
    Unknown,
}

impl fmt::Display for DiskHealth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            DiskHealth::Healthy => "healthy",
            DiskHealth::NearlyFull => "nearly full",
            DiskHealth::Full => "full",
            DiskHealth::Slow => "slow",
            DiskHealth::Stalled => "stalled",
            DiskHealth::Unknown => "unknown",
        })
    }
}

/// A node's disk, as the node reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DiskReport {
    /// Data directory.
    pub path: String,
    /// Whether the disk can serve.
    pub health: DiskHealth,
    /// Size of the file system.
    pub total_bytes: u64,
    /// Free space.
    pub free_bytes: u64,
    /// The problem, with the configuration key that decides; empty if the disk is healthy.
    pub reason: String,
    /// Duration of a sync in microseconds, 99th percentile of the last minute; `None` if there was none.
    pub flush_p99_micros: Option<u64>,
    /// Size of the files that the node has set aside in its directory `orphaned`.
    pub orphaned_bytes: u64,
}

/// The size and the traffic of a topic on one node, as in the node's metrics `strandline_topic_…`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicFigures {
    /// Size of the topic's replicas on the node's disk.
    pub size_bytes: u64,
    /// Bytes from producers since the node's start.
    pub produced_bytes: u64,
    /// Bytes sent to consumers since the node's start.
    pub fetched_bytes: u64,
}

/// A certificate that a node serves with.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CertificateReport {
    /// Listener: `grpc`, `kafka`, `http`, `peer`, or the name of another listener in lower case.
    pub listener: String,
    /// Subject of the certificate.
    pub subject: String,
    /// End of its validity in milliseconds since the Unix epoch.
    pub expires_at_ms: i64,
}

/// A node's listener for clients.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListenerReport {
    /// Name in upper case. The listeners of the `listen.` keys are `GRPC`, `KAFKA` and `HTTP`.
    pub name: String,
    /// `grpc`, `kafka` or `http`.
    pub protocol: String,
    /// `PLAINTEXT`, `SSL`, `SASL_PLAINTEXT` or `SASL_SSL`: whether it uses TLS, and whether clients must log in.
    pub security_protocol: String,
    /// Address that the node has bound, as `host:port`.
    pub bound: String,
    /// Address that its clients connect to, as `host:port`.
    pub advertised: String,
}

/// A node's report about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeReport {
    /// Version of the program.
    pub version: String,
    /// Newest metadata version that the program supports.
    pub metadata_version_max: u32,
    /// Name of the machine.
    pub host: String,
    /// Milliseconds since the start of the process.
    pub uptime_ms: u64,
    /// The disk with the data directory.
    pub disk: DiskReport,
    /// Wall-clock time in milliseconds since the Unix epoch.
    pub wall_clock_ms: i64,
    /// Number of open file descriptors.
    pub open_files: u64,
    /// Limit of that number; `None` if unknown.
    pub open_files_max: Option<u64>,
    /// Configuration values that differ from the defaults, without secrets.
    pub config: BTreeMap<String, String>,
    /// Configuration keys that need the same value on all nodes. Empty if this node, or the one that passed
    /// the report on, runs a release before 0.2.
    pub same_everywhere: Vec<String>,
    /// Certificates of its listeners.
    pub certificates: Vec<CertificateReport>,
    /// Lasting problems in words, the most urgent first.
    pub problems: Vec<String>,
    /// Whether it serves other machines without authentication.
    pub open_to_strangers: bool,
    /// Its listeners for clients. Empty if this node, or the one that passed the report on, runs a release without named
    /// listeners.
    pub listeners: Vec<ListenerReport>,
    /// Offsets that its replicas cannot read; at most 1000 ranges. Empty if this node, or the one that passed the
    /// report on, does not support metadata version 12.
    pub damaged_ranges: Vec<DamagedRange>,
    /// Number of Kafka's produce requests since the start, by their duration in microseconds, which is rounded up by
    /// at most 6.25 %. Empty if this node, or the one that passed the report on, runs a release without it.
    pub kafka_produce_micros: BTreeMap<u64, u64>,
    /// The same for gRPC, which the SDK and the HTTP gateways use.
    pub grpc_produce_micros: BTreeMap<u64, u64>,
    /// Ids of the nodes that are down, and that this node has seen start with an empty data directory. The cluster refuses
    /// them until they are [replaced](Admin::replace_node). Empty if this node, or the one that passed the report on, runs
    /// a release without it.
    pub wiped_nodes: Vec<u64>,
    /// Whether the node believes that it is cut off from the cluster, and refuses writes. This and the following fields
    /// are `false` or empty if this node, or the one that passed the report on, runs a release without them.
    pub is_cut_off: bool,
    /// Whether the node has had a Kafka request since its start.
    pub has_served_kafka: bool,
    /// Partitions whose log the node cannot open; at most 1000.
    pub unopened: Vec<TopicPartition>,
}

impl NodeReport {
    pub(crate) fn parse(report: v1::NodeReport) -> Self {
        let disk = report.disk.unwrap_or_default();
        let certificate = |certificate: v1::CertificateReport| CertificateReport {
            listener: certificate.listener,
            subject: certificate.subject,
            expires_at_ms: certificate.expires_at_ms,
        };
        let listener = |listener: v1::ListenerReport| ListenerReport {
            name: listener.name,
            protocol: listener.protocol,
            security_protocol: listener.security_protocol,
            bound: listener.bound,
            advertised: listener.advertised,
        };
        NodeReport {
            version: report.version,
            metadata_version_max: report.metadata_version_max,
            host: report.host,
            uptime_ms: report.uptime_ms,
            disk: DiskReport {
                health: match v1::DiskHealth::try_from(disk.health) {
                    Ok(v1::DiskHealth::DiskHealthy) => DiskHealth::Healthy,
                    Ok(v1::DiskHealth::DiskNearlyFull) => DiskHealth::NearlyFull,
                    Ok(v1::DiskHealth::DiskFull) => DiskHealth::Full,
                    Ok(v1::DiskHealth::DiskSlow) => DiskHealth::Slow,
                    Ok(v1::DiskHealth::DiskStalled) => DiskHealth::Stalled,
                    Err(_) => DiskHealth::Unknown,
                },
                path: disk.path,
                total_bytes: disk.total_bytes,
                free_bytes: disk.free_bytes,
                reason: disk.reason,
                flush_p99_micros: Some(disk.flush_p99_micros).filter(|micros| *micros > 0),
                orphaned_bytes: disk.orphaned_bytes,
            },
            wall_clock_ms: report.wall_clock_ms,
            open_files: report.open_files,
            open_files_max: Some(report.open_files_max).filter(|max| *max > 0),
            config: report.config,
            same_everywhere: report.same_everywhere,
            certificates: report.certificates.into_iter().map(certificate).collect(),
            problems: report.problems,
            open_to_strangers: report.open_to_strangers,
            listeners: report.listeners.into_iter().map(listener).collect(),
            damaged_ranges: report.damaged_ranges.into_iter().map(DamagedRange::parse).collect(),
            is_cut_off: report.cut_off,
            has_served_kafka: report.served_kafka || !report.kafka_produce_micros.is_empty(),
            unopened: report
                .unopened
                .into_iter()
                .map(|log| TopicPartition::new(log.topic, log.partition))
                .collect(),
            kafka_produce_micros: report.kafka_produce_micros,
            grpc_produce_micros: report.grpc_produce_micros,
            wiped_nodes: report.wiped_nodes,
        }
    }
}

/// The state by which the cluster counts a node for voters, placement and health.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum NodeState {
    /// It is in service, and its disk has room.
    Up,
    /// It is in service, but its disk has no room for further replicas.
    NearlyFull,
    /// It is in service, but its disk takes no records.
    Full,
    /// It is out of service, and keeps its replicas and its vote, because it probably only restarts.
    Away,
    /// It has been away for `replica.replace.after.ms`, and is not replaced, because half of the nodes are away together.
    Awaited,
    /// It has been away for `replica.replace.after.ms`, and other nodes take its replicas and its vote where they can.
    Lost,
    /// It is away, has neither a replica nor a vote, and counts for nothing. It can still return.
    Replaced,
}

impl NodeState {
    /// Returns the stable name for scripts, such as `nearly-full`.
    pub fn name(self) -> &'static str {
        match self {
            NodeState::Up => "up",
            NodeState::NearlyFull => "nearly-full",
            NodeState::Full => "full",
            NodeState::Away => "away",
            NodeState::Awaited => "awaited",
            NodeState::Lost => "lost",
            NodeState::Replaced => "replaced",
        }
    }

    fn parse(name: &str) -> Option<NodeState> {
        use NodeState::*;
        [Up, NearlyFull, Full, Away, Awaited, Lost, Replaced].into_iter().find(|state| state.name() == name)
    }
}

/// A registered node and its report. Returned by [`Admin::describe_nodes`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeStatus {
    /// Node id.
    pub id: u64,
    /// The node's state; `None` if the node that responded runs a release without states, or names one that this version
    /// does not know. Before metadata version 15, a node is only `Up` or `Away`.
    pub state: Option<NodeState>,
    /// Whether the node is cordoned: it keeps its replicas and gets no new ones.
    pub cordoned: bool,
    /// Whether the node leads no partition until its [drain](Admin::drain) ends.
    pub standby: bool,
    /// Whether the node [keeps its replicas](Admin::suspend_replacement) however long it is down.
    pub replacement_suspended: bool,
    /// The reason why the cluster has marked the node as slow. Other nodes do its work until it has recovered.
    pub slow: Option<String>,
    /// Whether the node lacks a listener that at least half of the nodes have. Other nodes then lead and coordinate in
    /// its place.
    pub lacks_listener: bool,
    /// The node's report; `None` if it could not be asked.
    pub report: Option<NodeReport>,
    /// Reason why there is no report; otherwise empty.
    pub unreachable: String,
}

impl NodeStatus {
    fn parse_all(responses: Vec<v1::NodeAnswer>) -> Vec<NodeStatus> {
        let mut nodes: Vec<NodeStatus> = responses.into_iter().map(NodeStatus::parse).collect();
        nodes.sort_by_key(|node| node.id);
        nodes
    }

    fn parse(node: v1::NodeAnswer) -> NodeStatus {
        NodeStatus {
            id: node.node_id,
            state: NodeState::parse(&node.state),
            cordoned: node.cordoned,
            standby: node.standby,
            replacement_suspended: node.replacement_suspended,
            lacks_listener: node.lacks_listener,
            slow: Some(node.slow).filter(|why| !why.is_empty()),
            report: node.report.map(NodeReport::parse),
            unreachable: node.unreachable,
        }
    }
}

/// The current value of one of a node's metrics. Returned by [`Admin::node_figures`].
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Figure {
    /// The value, in the unit that ends the name of the metric.
    pub value: f64,
    /// Help text of the metric.
    pub help: String,
}

/// Replicas and leadership that a drained node still holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DrainProgress {
    /// Number of partitions that it leads.
    pub leads: u32,
    /// Number of replicas that it has.
    pub replicas_left: u32,
    /// Number of these replicas that no other node can take now.
    pub stuck: u32,
    /// Number of partitions without a leader that wait for this node.
    pub orphaned: u32,
}

impl Admin {
    /// Returns the report of every registered node, ordered by id. A node that does not respond within about a
    /// second is listed without one, and so is a node that has been [replaced](NodeState::Replaced).
    ///
    /// # Errors
    /// `REJECTED` if all nodes run a release without this call.
    pub async fn describe_nodes(&self) -> Result<Vec<NodeStatus>> {
        self.describe_nodes_at(None).await
    }

    /// Like [`describe_nodes`](Self::describe_nodes). The node at `first` is asked before the others.
    pub(crate) fn describe_nodes_at<'a>(
        &'a self,
        first: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Vec<NodeStatus>>> {
        Box::pin(async move { Ok(NodeStatus::parse_all(self.ask_nodes(first, false).await?)) })
    }

    /// Like [`describe_nodes`](Self::describe_nodes), with the shortfalls of the cluster.
    pub(crate) async fn nodes_and_shortfalls(&self) -> Result<(Vec<NodeStatus>, Vec<Shortfall>)> {
        let request = v1::DescribeNodesRequest { figures: false, shortfalls: true };
        let response = self.request_reports(None, request).await?;
        let shortfalls = response.shortfalls.into_iter().map(Shortfall::parse).collect();
        Ok((NodeStatus::parse_all(response.nodes), shortfalls))
    }

    /// Returns the counters and gauges without labels of every registered node, by node id and metric name.
    /// A node has none if it does not respond, or if it or the node that is asked runs a release before 0.2.
    ///
    /// # Errors
    /// `REJECTED` if all nodes run a release without [`describe_nodes`](Self::describe_nodes).
    pub async fn node_figures(&self) -> Result<BTreeMap<u64, BTreeMap<String, Figure>>> {
        let figure = |(name, v1::Figure { value, help })| (name, Figure { value, help });
        let of_node = |node: v1::NodeAnswer| {
            (node.node_id, node.report.unwrap_or_default().figures.into_iter().map(figure).collect())
        };
        Ok(self.ask_nodes(None, true).await?.into_iter().map(of_node).collect())
    }

    /// Returns the size and the traffic of all topics, by node id and topic name. A node that does not respond is
    /// left out. A node has no topics if it or the node that is asked runs an older release.
    ///
    /// # Errors
    /// Those of [`node_figures`](Self::node_figures).
    pub async fn topic_figures(&self) -> Result<BTreeMap<u64, BTreeMap<String, TopicFigures>>> {
        let mut nodes = BTreeMap::new();
        for node in self.ask_nodes(None, true).await? {
            let Some(report) = node.report else { continue };
            let mut topics = BTreeMap::new();
            for (name, v1::TopicFigures { size_bytes, produced_bytes, fetched_bytes }) in report.topics {
                topics.insert(name, TopicFigures { size_bytes, produced_bytes, fetched_bytes });
            }
            nodes.insert(node.node_id, topics);
        }
        Ok(nodes)
    }

    /// Returns the replicas that are not in sync, by the leader that has reported them.
    pub(crate) async fn lagging_replicas(&self) -> Result<BTreeMap<u64, Vec<v1::LaggingReplica>>> {
        let nodes = self.ask_nodes(None, true).await?.into_iter();
        Ok(nodes.filter_map(|node| Some((node.node_id, node.report?.lagging))).collect())
    }

    async fn ask_nodes(&self, first: Option<&str>, figures: bool) -> Result<Vec<v1::NodeAnswer>> {
        let request = v1::DescribeNodesRequest { figures, shortfalls: false };
        Ok(self.request_reports(first, request).await?.nodes)
    }

    async fn request_reports(
        &self,
        first: Option<&str>,
        request: v1::DescribeNodesRequest,
    ) -> Result<v1::DescribeNodesResponse> {
        let what = "describe nodes".to_owned();
        self.operate_at(first, what, Effect::ReadOnly, |mut wire| wire.describe_nodes(request)).await
    }

    /// Keeps new replicas away from a node. It keeps those that it has.
    ///
    /// # Errors
    /// `NODE_NOT_FOUND`; `REJECTED` before the cluster uses metadata version 3 ([`Admin::upgrade`]).
    pub async fn cordon(&self, node: u64) -> Result<()> {
        self.set_cordoned(node, true).await
    }

    /// Ends [`cordon`](Self::cordon).
    pub async fn uncordon(&self, node: u64) -> Result<()> {
        self.set_cordoned(node, false).await
    }

    async fn set_cordoned(&self, node_id: u64, cordoned: bool) -> Result<()> {
        let what = format!("{} node {node_id}", if cordoned { "cordon" } else { "uncordon" });
        self.operate(what, Effect::Idempotent, |mut wire| {
            wire.cordon(v1::CordonRequest { node_id, cordoned })
        })
        .await
        .map(drop)
    }

    /// Moves the leadership away from a node, and unless `leaders_only` its replicas as well. The node stays
    /// in the cluster until [`remove_node`](Self::remove_node). Returns the moves of replicas; with `dry_run`
    /// nothing else happens. [`drain_progress`](Self::drain_progress) shows what is left.
    ///
    /// # Errors
    /// `NODE_NOT_FOUND`; `REJECTED` if no other node could take over.
    pub async fn drain(&self, node: u64, leaders_only: bool, dry_run: bool) -> Result<Vec<ReplicaMove>> {
        self.ask_drain(v1::DrainRequest { node_id: node, leaders_only, undo: false, dry_run }).await
    }

    /// Ends [`drain`](Self::drain), and a [replacement](Self::replace_node) that has not removed the node yet.
    /// The moves away from the node are cancelled. A [slow](NodeStatus::slow) node returns at once.
    pub async fn undrain(&self, node: u64) -> Result<()> {
        let request = v1::DrainRequest { node_id: node, undo: true, ..Default::default() };
        self.ask_drain(request).await.map(drop)
    }

    async fn ask_drain(&self, request: v1::DrainRequest) -> Result<Vec<ReplicaMove>> {
        let response = self
            .operate(format!("drain node {}", request.node_id), Effect::Idempotent, |mut wire| {
                wire.drain(request)
            })
            .await?;
        Ok(response.moves.into_iter().map(ReplicaMove::parse).collect())
    }

    /// Returns what a drained node still holds.
    pub async fn drain_progress(&self, node: u64) -> Result<DrainProgress> {
        let response = self
            .operate(format!("progress of node {node}"), Effect::ReadOnly, |mut wire| {
                wire.drain_progress(v1::DrainProgressRequest { node_id: node })
            })
            .await?;
        Ok(DrainProgress {
            leads: response.leads,
            replicas_left: response.replicas_left,
            stuck: response.stuck,
            orphaned: response.orphaned,
        })
    }

    /// Frees a node for its removal: node `with` takes its replicas over. If `with` is `None`, the node has
    /// lost its data and will come back under the same id; its replicas are restored then. Returns the moves;
    /// with `dry_run` nothing else happens. Call [`remove_node`](Self::remove_node) next, which waits for the
    /// moves, and then start the new node if it has the same id.
    ///
    /// # Errors
    /// `NODE_NOT_FOUND`; `REJECTED` if `with` cannot take replicas, or if it is `None` and the node runs.
    pub async fn replace_node(
        &self,
        node: u64,
        with: Option<u64>,
        dry_run: bool,
    ) -> Result<Vec<ReplicaMove>> {
        let response = self
            .operate(format!("replace node {node}"), Effect::Idempotent, |mut wire| {
                let with = with.unwrap_or(0);
                let request = v1::ReplaceNodeRequest { node_id: node, with, dry_run };
                wire.replace_node(request)
            })
            .await?;
        Ok(response.moves.into_iter().map(ReplicaMove::parse).collect())
    }

    /// Like [`replace_node`](Self::replace_node), for several nodes that have lost their data and will come back under
    /// their ids. The replicas that are left may be too few to give the nodes up one after the other.
    ///
    /// # Errors
    /// `NODE_NOT_FOUND`; `REJECTED` if one of the nodes runs.
    pub async fn replace_lost_nodes(&self, nodes: &[u64], dry_run: bool) -> Result<Vec<ReplicaMove>> {
        let mut moves = Vec::new();
        for node in nodes {
            moves.extend(self.replace_node(*node, None, dry_run).await?);
        }
        Ok(moves)
    }
}
