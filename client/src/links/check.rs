//! The result of trying a link before it is started.

use std::time::Duration;
use strandline_wire::v1;

/// The size of a move and its obstacles. Returned by [`Links::check`](super::Links::check).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LinkCheck {
    /// Reason why no node can ask the other cluster. Only `nodes` and `findings` are known then.
    pub unreachable: Option<String>,
    /// Id of the other cluster.
    pub cluster_id: String,
    /// Release of its brokers, as far as their requests show it.
    pub version: String,
    /// Number of its brokers.
    pub brokers: u32,
    /// Topics that would be copied.
    pub topics: Vec<CheckedTopic>,
    /// Number of groups whose offsets would be copied.
    pub groups: u32,
    /// Number of access rules that would be copied.
    pub access_rules: u32,
    /// Number of quotas that would be copied.
    pub quotas: u32,
    /// Size of one replica of all topics.
    pub bytes: u64,
    /// Estimated time of the first pass.
    pub duration: Option<Duration>,
    /// The nodes here that have responded.
    pub nodes: Vec<CheckedNode>,
    /// Obstacles first, then remarks.
    pub findings: Vec<LinkFinding>,
}

/// A topic of the other cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CheckedTopic {
    /// Name of the topic.
    pub name: String,
    /// Number of partitions.
    pub partitions: u32,
    /// Replicas of each partition there.
    pub replicas: u32,
    /// Size of one replica.
    pub bytes: u64,
    /// Offsets between the starts and the ends of the logs.
    pub records: u64,
}

/// A node of this cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CheckedNode {
    /// Id of the node.
    pub node_id: u64,
    /// Free space on its disk, if known.
    pub free_bytes: Option<u64>,
    /// Its share of the copies.
    pub needed_bytes: u64,
    /// Brokers there that it cannot use, each with the reason.
    pub unreachable: Vec<String>,
}

/// An obstacle or a remark.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LinkFinding {
    /// Whether something is lacking for a complete move.
    pub blocks: bool,
    /// Stable name of the kind of finding.
    pub kind: String,
    /// The finding.
    pub message: String,
    /// The action that helps; may be empty.
    pub remedy: String,
}

impl LinkCheck {
    /// Whether the other cluster responds and nothing is lacking.
    pub fn passes(&self) -> bool {
        self.unreachable.is_none() && !self.findings.iter().any(|finding| finding.blocks)
    }

    pub(super) fn parse(wire: v1::LinkCheck) -> Self {
        let topic = |v1::LinkCheckTopic { name, partitions, replicas, bytes, records }| CheckedTopic {
            name,
            partitions,
            replicas,
            bytes,
            records,
        };
        let node = |v1::LinkCheckNode { node_id, free_bytes, needed_bytes, unreachable }| CheckedNode {
            node_id,
            free_bytes,
            needed_bytes,
            unreachable,
        };
        let finding =
            |v1::LinkFinding { blocks, kind, message, remedy }| LinkFinding { blocks, kind, message, remedy };
        LinkCheck {
            unreachable: super::non_empty(wire.unreachable),
            cluster_id: wire.cluster_id,
            version: wire.version,
            brokers: wire.brokers,
            topics: wire.topics.into_iter().map(topic).collect(),
            groups: wire.groups,
            access_rules: wire.access_rules,
            quotas: wire.quotas,
            bytes: wire.bytes,
            duration: wire.duration_ms.map(Duration::from_millis),
            nodes: wire.nodes.into_iter().map(node).collect(),
            findings: wire.findings.into_iter().map(finding).collect(),
        }
    }
}
