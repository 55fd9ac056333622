//! A lower bound for the bytes that an event made it necessary to copy.
//!
//! The bound holds for every way to a placement that keeps the rules as well as the one that was reached. It is the
//! largest of three sums, because one copy may serve all three purposes:
//!
//! * **Replicas and racks.** A partition keeps its old replicas on fit nodes, up to the limit for each rack. Each further
//!   replica is a copy.
//! * **Nodes with too little.** Each copy arrives at one node, so it fills the deficit of one node at most.
//! * **Nodes with too much.** Their surplus must be copied elsewhere, in addition to the replicas that were lost.
//!
//! Too little and too much are measured against the tolerance around the mean of a node's peers, or against the loads
//! that were reached if those are further apart. The bound splits partitions at will, and ignores that a node needs
//! replicas of a topic to lead some of it. So no controller can always reach it.
//!
//! It takes the bytes of each rack from the placement that was reached, and never exceeds the bytes that were copied,
//! which the walk asserts.

use super::rules::{ClusterSnapshot, NodeLoad, even_range, rack_limit};
use crate::cluster::Traffic;
use std::collections::BTreeMap;
use strandline_record::BrokerId;

pub(super) fn least_bytes(snapshot: &ClusterSnapshot<'_>, traffic: &Traffic) -> u64 {
    // The bytes of each node if nothing had been copied.
    let mut before: BTreeMap<BrokerId, u64> =
        snapshot.nodes.iter().map(|node| (node.id, node.bytes)).collect();
    let mut forced_bytes = 0;
    let mut lost_bytes = 0;
    let mut dropped_bytes = 0;
    for (tp, old_holders) in &traffic.holders_before {
        let Some(logs) = snapshot.cluster.disks.logs.get(*tp) else { continue };
        let old = fit_among(snapshot, old_holders);
        let new = fit_among(snapshot, &logs.holders);
        for node in &new {
            *before.entry(node.id).or_default() -= logs.bytes;
        }
        for node in &old {
            *before.entry(node.id).or_default() += logs.bytes;
        }
        let limit = per_rack(&new).into_values().fold(rack_limit(snapshot.cluster.image(), *tp), usize::max);
        let keepable: usize = per_rack(&old).into_values().map(|count| count.min(limit)).sum();
        forced_bytes += new.len().saturating_sub(keepable) as u64 * logs.bytes;
        lost_bytes += new.len().saturating_sub(old.len()) as u64 * logs.bytes;
        // A partition that had a replica too many frees its space without a copy.
        dropped_bytes += old.len().saturating_sub(new.len()) as u64 * logs.bytes;
    }
    let mut deficit_bytes = 0;
    let mut surplus_bytes = 0;
    for peers in snapshot.peers() {
        let even = even_range(&peers, |node| node.bytes);
        let lowest = peers.iter().map(|node| node.bytes).fold(even.lowest, u64::min);
        let highest = peers.iter().map(|node| node.bytes).fold(even.highest, u64::max);
        for node in peers {
            deficit_bytes += lowest.saturating_sub(before[&node.id]);
            surplus_bytes += before[&node.id].saturating_sub(highest);
        }
    }
    forced_bytes.max(deficit_bytes).max(lost_bytes + surplus_bytes.saturating_sub(dropped_bytes))
}

fn fit_among<'a>(snapshot: &'a ClusterSnapshot<'_>, ids: &[BrokerId]) -> Vec<&'a NodeLoad> {
    let known = ids.iter().filter_map(|id| snapshot.position(*id));
    known.map(|position| &snapshot.nodes[position]).filter(|node| node.is_fit).collect()
}

fn per_rack(nodes: &[&NodeLoad]) -> BTreeMap<Option<usize>, usize> {
    let mut counts = BTreeMap::new();
    for node in nodes {
        *counts.entry(node.rack).or_default() += 1;
    }
    counts
}
