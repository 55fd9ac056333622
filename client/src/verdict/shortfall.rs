//! The reasons for which a cluster falls short on purpose, in words. Pure.

use crate::doctor::{count, end_mass_failure, nodes};
use crate::types::TopicPartition;
use strandline_wire::v1;

/// A reason for which the cluster deliberately keeps fewer, or less safely placed, replicas or voters than it could. A
/// shortfall alone does not make the cluster unhealthy.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Shortfall {
    /// Stable name for scripts: `records-away`, `mass-failure`, `suspended`, `drained`, `cordoned`, `pinned`,
    /// `not-balancing` or `racks-unknown`. A newer release may name others.
    pub reason: String,
    /// Ids of the nodes that are the reason.
    pub nodes: Vec<u64>,
    /// The partitions that fall short and that the user may describe; at most 1000.
    pub partitions: Vec<TopicPartition>,
    /// Number of all partitions that fall short.
    pub partition_count: usize,
    /// Whether the voters fall short.
    pub concerns_voters: bool,
    /// The shortfall in words. It names no topic.
    pub what: String,
    /// The way to end it.
    pub cure: String,
}

impl Shortfall {
    pub(crate) fn parse(wire: v1::Shortfall) -> Shortfall {
        let (what, cure) = explain(&wire);
        let partitions = wire.partitions.into_iter();
        Shortfall {
            reason: wire.reason,
            nodes: wire.nodes,
            partitions: partitions.map(|named| TopicPartition::new(named.topic, named.partition)).collect(),
            partition_count: wire.partition_count as usize,
            concerns_voters: wire.concerns_voters,
            what,
            cure,
        }
    }

    /// Whether a person keeps replicas away from nodes that would improve the placement.
    pub(crate) fn is_of_closed_nodes(&self) -> bool {
        matches!(self.reason.as_str(), "drained" | "cordoned")
    }
}

/// Returns the description and the cure.
fn explain(shortfall: &v1::Shortfall) -> (String, String) {
    let ids = &shortfall.nodes;
    let named = nodes(ids);
    let are = if ids.len() == 1 { "is" } else { "are" };
    let have = if ids.len() == 1 { "has" } else { "have" };
    let subject = subject(shortfall);
    match shortfall.reason.as_str() {
        "records-away" => (
            format!(
                "no leader is elected for {subject}, because only {named} may have all records, and {are} down"
            ),
            format!(
                "Start {named}. If that is impossible, `strandline topic elect-leader TOPIC --unclean` shows which \
                 records would be lost, and how to give them up"
            ),
        ),
        "mass-failure" => (
            format!("{named} {are} not replaced in {subject}, because half of the nodes are away together"),
            end_mass_failure(ids),
        ),
        "suspended" => (
            format!("{named} {are} not replaced in {subject}, because the replacement is suspended"),
            "When the planned work is done, run `strandline cluster resume-replacement`".to_owned(),
        ),
        "drained" => (
            format!("{subject} would be safer with {named}, which {are} drained"),
            format!("Add a node, or run {}", for_each(ids, "drain", " --undo")),
        ),
        "cordoned" => (
            format!("{subject} would be safer with {named}, which {are} cordoned"),
            format!("Add a node, or run {}", for_each(ids, "uncordon", "")),
        ),
        "pinned" => (
            format!(
                "{subject} could be spread more safely over the racks, but a person has chosen the nodes"
            ),
            "`strandline cluster rebalance` spreads the replicas".to_owned(),
        ),
        "not-balancing" => (
            format!(
                "{subject} could be spread more safely over the racks, but automatic balancing is off, is paused or \
                 waits for an upgrade"
            ),
            "`strandline cluster rebalance` spreads the replicas".to_owned(),
        ),
        "racks-unknown" => (
            format!("the effect of a rack's loss on {subject} is unknown, because {named} {have} no rack"),
            set_rack(ids),
        ),
        other => (
            format!("the placement of {subject} falls short for the reason {other}"),
            "Use the release of the nodes for an explanation".to_owned(),
        ),
    }
}

/// Returns the cure for nodes without a rack.
pub(crate) fn set_rack(ids: &[u64]) -> String {
    format!("Set broker.rack on {}, and restart one node after another", nodes(ids))
}

/// Formats `3 partitions and the voters`.
fn subject(shortfall: &v1::Shortfall) -> String {
    let partitions = count(shortfall.partition_count as usize, "partition");
    match (shortfall.partition_count, shortfall.concerns_voters) {
        (0, true) => "the voters".to_owned(),
        (_, true) => format!("{partitions} and the voters"),
        (_, false) => partitions,
    }
}

/// Formats a command of `strandline cluster` for each node.
fn for_each(ids: &[u64], command: &str, flags: &str) -> String {
    let commands: Vec<String> =
        ids.iter().map(|id| format!("`strandline cluster {command} {id}{flags}`")).collect();
    commands.join(" and ")
}
