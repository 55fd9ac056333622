//! The rules for even loads that a cluster at rest must keep, judged from the metadata and the true sizes of the logs.
//!
//! A rule binds only where it can be kept. So each finding comes with its proof: a node that could take the replica, or a
//! replica that could take the leadership.
//!
//! | Rule | It is broken if |
//! |---|---|
//! | `disks` | a disk is more than 90 % full, and its rack has room for some of its replicas |
//! | `topic-leaders` | a node leads two partitions of a topic more than another, which is in its rack or could take one over |
//! | `leaders` | a node leads 10 % more than another, which could take a partition over without making its topic uneven |
//! | `bytes` | a node is more than 15 % from the mean of its peers, and followers could close half of the gap between two peers |
//! | `replica-counts` | a node is more than 15 % from the mean of its peers, and very small followers could close the gap |
//! | `one-move` | a replica comes to a node and leaves it, or the reverse, for one event |
//! | `no-copies` | a restart, a new controller or a short outage causes a copy |
//!
//! Unlike those of the judge, these rules have exceptions:
//! * They are not checked during a mass failure, and do not ask for a move of a pinned partition.
//! * `topic-leaders`, `bytes` and `replica-counts` do not ask for a copy that would break `one-move`.
//! * A partition does not count for the leaders while its preferred leader has given it up for a full disk.
//! * A zone that fails for hours returns whether or not the cluster is at rest, so the rules are checked after its
//!   return.
//! * A partition that has begun to move may move again if a topic is deleted, if the controller changes, if a person
//!   gives an order, if a full disk takes records again, or if a node returns that was away when the copy began. The
//!   report counts these second moves too.
//! * The first new controller after a change of nodes or topics may copy replicas. It has fresh sizes, and does not
//!   know which replicas have just moved.

use super::report::{Size, Spread};
use crate::cluster::{Cluster, Traffic, partition_name, target_replicas};
use crate::findings::{Finding, Findings, Rule};
use crate::outcomes::{ROOMY_PERCENT, minimum};
use std::collections::{BTreeMap, BTreeSet};
use strandline_metadata::{Image, Partition};
use strandline_record::{BrokerId, TopicPartition};

/// A disk is close to full above this share.
const FULL_PERCENT: u64 = 90;
/// Loads are even within this distance from the mean of their peers.
pub(super) const TOLERANCE_PERCENT: u64 = 15;
/// A node may lead this much more than another that could take one of its partitions, and two partitions at least.
const LEADERS_TOLERANCE_PERCENT: u64 = 10;
/// Smaller differences between two nodes are not worth a copy: in bytes as a share of the disk, and in replicas.
const NOTABLE_DISK_PERCENT: u64 = 2;
const NOTABLE_REPLICAS: u64 = 4;
/// A copy is due if two nodes differ by its size and this share of an average node. The manual allows a margin of 10 %, and
/// each of the two nodes may have changed by 5 % since the last plan.
const WORTHWHILE_PERCENT: u64 = 20;

/// One node, and what it holds.
#[derive(Clone, Copy, Debug)]
pub(super) struct NodeLoad {
    pub id: BrokerId,
    pub rack: Option<usize>,
    pub disk_bytes: u64,
    pub is_up: bool,
    /// It is up, is not drained, and its disk takes records.
    pub is_fit: bool,
    may_lead: bool,
    /// Bytes of complete logs.
    pub bytes: u64,
    replicas: u64,
    pub leaders: u64,
    /// Those of them that it does not lead in the place of a node with a full disk.
    own_leaders: u64,
}

impl NodeLoad {
    fn has_room_for(&self, bytes: u64) -> bool {
        self.is_fit && self.bytes + bytes <= self.disk_bytes / 100 * ROOMY_PERCENT
    }
}

/// One partition.
struct Row<'a> {
    tp: TopicPartition,
    partition: &'a Partition,
    bytes: u64,
    holders: &'a [BrokerId],
    /// The leader, or the one that it will have when it is back; `None` if the preferred one has a full disk, and gets the partition back when it has room.
    own_leader: Option<BrokerId>,
    /// Whether balancing must leave it alone, because a person has placed it or because it has no leader.
    is_fixed: bool,
    /// Whether the latest copies were of this partition too, so that a further one would break the rule `one-move`.
    has_moved: bool,
}

/// The state of all nodes and partitions at one moment.
pub(super) struct ClusterSnapshot<'a> {
    pub cluster: &'a Cluster,
    pub nodes: Vec<NodeLoad>,
    /// Position in `nodes` for each id.
    positions: Vec<usize>,
    /// Ordered by topic.
    rows: Vec<Row<'a>>,
}

impl<'a> ClusterSnapshot<'a> {
    /// Counts a cluster. `moved` are the partitions of the latest event that has caused copies.
    pub fn take(cluster: &'a Cluster, moved: &BTreeSet<TopicPartition>) -> Self {
        let mut nodes = Vec::new();
        let mut positions = Vec::new();
        for (&id, node) in &cluster.nodes {
            positions.resize(id.0 as usize, usize::MAX);
            positions.push(nodes.len());
            let is_fit = node.is_fit() && !cluster.is_drained(id) && !cluster.disks.is_full(id);
            nodes.push(NodeLoad {
                id,
                rack: node.rack,
                disk_bytes: node.disk_bytes,
                is_up: node.is_up(),
                is_fit,
                may_lead: is_fit && node.has_healthy_disk() && !cluster.image().standby.contains(&id),
                bytes: 0,
                replicas: 0,
                leaders: 0,
                own_leaders: 0,
            });
        }
        let mut rows = Vec::with_capacity(cluster.image().partitions.size());
        for ((&tp, partition), (_, logs)) in cluster.image().partitions.iter().zip(cluster.disks.logs.iter())
        {
            let mut replicas = target_replicas(partition).iter().map(|id| &nodes[positions[id.0 as usize]]);
            let preferred = replicas.find(|node| node.is_fit && !cluster.image().standby.contains(&node.id));
            let own_leader =
                preferred.filter(|node| node.may_lead).map(|node| partition.leader.unwrap_or(node.id));
            if let Some(id) = own_leader {
                nodes[positions[id.0 as usize]].own_leaders += 1;
            }
            for id in &logs.holders {
                let node = &mut nodes[positions[id.0 as usize]];
                node.bytes += logs.bytes;
                node.replicas += 1;
                node.leaders += u64::from(partition.leader == Some(*id));
            }
            let is_fixed = cluster.orders.pinned.contains(&tp) || partition.leader.is_none();
            let has_moved = moved.contains(&tp);
            rows.push(Row {
                tp,
                partition,
                bytes: logs.bytes,
                holders: &logs.holders,
                own_leader,
                is_fixed,
                has_moved,
            });
        }
        ClusterSnapshot { cluster, nodes, positions, rows }
    }

    /// Position of a node in `nodes`; `None` if it has been removed.
    pub fn position(&self, id: BrokerId) -> Option<usize> {
        self.positions.get(id.0 as usize).copied().filter(|position| *position != usize::MAX)
    }

    fn node(&self, id: BrokerId) -> &NodeLoad {
        &self.nodes[self.positions[id.0 as usize]]
    }

    /// The range of a figure over the fit nodes.
    pub fn spread(&self, figure: fn(&NodeLoad) -> u64) -> Spread {
        let figures = self.nodes.iter().filter(|node| node.is_fit).map(figure);
        Spread { lowest: figures.clone().min().unwrap_or(0), highest: figures.max().unwrap_or(0) }
    }

    /// The groups of nodes whose loads are comparable: fit nodes of one rack, with disks of one size.
    pub fn peers(&self) -> Vec<Vec<&NodeLoad>> {
        let mut groups = BTreeMap::<(Option<usize>, u64), Vec<&NodeLoad>>::new();
        for node in self.nodes.iter().filter(|node| node.is_fit) {
            groups.entry((node.rack, node.disk_bytes)).or_default().push(node);
        }
        groups.into_values().collect()
    }

    pub fn broken_rules(&self) -> Vec<Finding> {
        let mut findings = Findings::default();
        for topic in self.rows.chunk_by(|a, b| a.tp.topic == b.tp.topic) {
            self.check_leaders(topic, &mut findings);
        }
        self.check_disks(&mut findings);
        for peers in self.peers() {
            self.check_bytes(&peers, &mut findings);
            self.check_counts(&peers, &mut findings);
        }
        findings.into_list()
    }

    fn name(&self, row: &Row<'_>) -> String {
        let ids: Vec<u64> = row.partition.replicas.iter().map(|id| id.0).collect();
        format!("{} ({}, on {ids:?})", partition_name(self.cluster.image(), row.tp), Size(row.bytes))
    }

    /// The nodes that could get another replica of a partition.
    fn takers(&self, row: &Row<'_>) -> impl Iterator<Item = &NodeLoad> {
        self.nodes.iter().filter(|node| node.has_room_for(row.bytes) && !row.holders.contains(&node.id))
    }

    fn check_disks(&self, findings: &mut Findings) {
        for full in self.nodes.iter().filter(|node| node.bytes > node.disk_bytes / 100 * FULL_PERCENT) {
            let held = self.rows.iter().filter(|row| row.holders.contains(&full.id) && !row.is_fixed);
            let movable = held.filter(|row| self.takers(row).any(|node| node.rack == full.rack));
            let movable_bytes: u64 = movable.map(|row| row.bytes).sum();
            if movable_bytes > full.disk_bytes / 100 * NOTABLE_DISK_PERCENT {
                findings.add(Rule::Disks, || {
                    let percent = full.bytes * 100 / full.disk_bytes;
                    format!(
                        "node {} is {percent} % full, and {} could move within its rack",
                        full.id,
                        Size(movable_bytes)
                    )
                });
            }
        }
    }

    fn check_leaders(&self, topic: &[Row<'_>], findings: &mut Findings) {
        let mut leaders = vec![0_u64; self.positions.len()];
        for id in topic.iter().filter_map(|row| row.own_leader) {
            leaders[id.0 as usize] += 1;
        }
        // In each rack, the node that leads least of this topic among those that could get any of its partitions.
        let largest_bytes = topic.iter().map(|row| row.bytes).max().unwrap_or(0);
        let mut idlest = BTreeMap::<Option<usize>, BrokerId>::new();
        for node in self.nodes.iter().filter(|node| node.has_room_for(largest_bytes)) {
            let known = idlest.entry(node.rack).or_insert(node.id);
            if leaders[node.id.0 as usize] < leaders[known.0 as usize] {
                *known = node.id;
            }
        }
        for row in topic.iter().filter(|row| !row.is_fixed) {
            let Some(leader) = row.own_leader.map(|id| self.node(id)) else { continue };
            let led = leaders[leader.id.0 as usize];
            let taker = idlest.get(&leader.rack).filter(|_| !row.has_moved);
            for other in row.holders.iter().chain(taker).map(|id| self.node(*id)) {
                let other_led = leaders[other.id.0 as usize];
                if !other.may_lead || led <= other_led {
                    continue;
                }
                if led > other_led + 1 {
                    findings.add(Rule::TopicLeaders, || {
                        let name = self.name(row);
                        format!(
                            "node {} leads {led} of the topic of {name}, and node {} {other_led}",
                            leader.id, other.id
                        )
                    });
                    break;
                }
                let tolerated =
                    other.own_leaders + (other.own_leaders * LEADERS_TOLERANCE_PERCENT / 100).max(2);
                if leader.own_leaders > tolerated && row.holders.contains(&other.id) {
                    findings.add(Rule::Leaders, || {
                        format!(
                            "node {} leads {} partitions, and node {} with {} could lead {}",
                            leader.id,
                            leader.own_leaders,
                            other.id,
                            other.own_leaders,
                            self.name(row)
                        )
                    });
                    break;
                }
            }
        }
    }

    fn check_bytes(&self, peers: &[&NodeLoad], findings: &mut Findings) {
        let Some([lowest, highest]) = uneven_pair(peers, |node| node.bytes) else { return };
        let gap = highest.bytes - lowest.bytes;
        let fit = self.nodes.iter().filter(|node| node.is_fit);
        let usual_bytes = fit.clone().map(|node| node.bytes).sum::<u64>() / fit.count() as u64;
        // The numbers of replicas should be even too. Each that the fuller node would lack counts as half of its bytes.
        let lacking = (lowest.replicas + 1).saturating_sub(highest.replicas);
        let lacking_bytes = lacking * highest.bytes / highest.replicas.max(1) / 2;
        let bytes_max =
            gap.saturating_sub(usual_bytes / 100 * WORTHWHILE_PERCENT + lacking_bytes).min(gap / 2);
        let movable: u64 = self.movable(highest, lowest, bytes_max).map(|row| row.bytes).sum();
        if gap > lowest.disk_bytes / 100 * NOTABLE_DISK_PERCENT && movable >= gap / 4 {
            findings.add(Rule::Bytes, || {
                format!(
                    "node {} holds {} in {} replicas, and node {} of its rack {} in {}",
                    highest.id,
                    Size(highest.bytes),
                    highest.replicas,
                    lowest.id,
                    Size(lowest.bytes),
                    lowest.replicas
                )
            });
        }
    }

    fn check_counts(&self, peers: &[&NodeLoad], findings: &mut Findings) {
        let Some([lowest, highest]) = uneven_pair(peers, |node| node.replicas) else { return };
        let gap = highest.replicas - lowest.replicas;
        // Only logs so small that all of them together leave the bytes as even as they are.
        let bytes_max = lowest.bytes.min(highest.bytes) / 100 / gap;
        let movable = self.movable(highest, lowest, bytes_max).count() as u64;
        if gap >= NOTABLE_REPLICAS && movable >= gap / 2 {
            findings.add(Rule::ReplicaCounts, || {
                format!(
                    "node {} holds {} replicas, and node {} of its rack {}",
                    highest.id, highest.replicas, lowest.id, lowest.replicas
                )
            });
        }
    }

    /// The followers of at most this size that could move between two nodes of a rack.
    fn movable(&self, from: &NodeLoad, to: &NodeLoad, bytes_max: u64) -> impl Iterator<Item = &Row<'a>> {
        let from = *from;
        let to = *to;
        self.rows.iter().filter(move |row| {
            let is_follower = row.holders.contains(&from.id) && row.partition.leader != Some(from.id);
            is_follower
                && !row.is_fixed
                && !row.has_moved
                && row.bytes <= bytes_max
                && to.has_room_for(row.bytes)
                && !row.holders.contains(&to.id)
        })
    }
}

/// Returns the nodes with the lowest and the highest load, if one of them is too far from the mean.
fn uneven_pair<'a>(peers: &[&'a NodeLoad], load: fn(&NodeLoad) -> u64) -> Option<[&'a NodeLoad; 2]> {
    let lowest = *peers.iter().min_by_key(|node| load(node))?;
    let highest = *peers.iter().max_by_key(|node| load(node))?;
    let even = even_range(peers, load);
    (load(lowest) < even.lowest || load(highest) > even.highest).then_some([lowest, highest])
}

/// The loads that count as even among these peers, of which there must be one.
pub(super) fn even_range(peers: &[&NodeLoad], load: fn(&NodeLoad) -> u64) -> Spread {
    let total: u64 = peers.iter().map(|node| load(node)).sum();
    let shares = 100 * peers.len() as u64;
    Spread {
        lowest: total * (100 - TOLERANCE_PERCENT) / shares,
        highest: (total * (100 + TOLERANCE_PERCENT)).div_ceil(shares),
    }
}

/// Most replicas of a partition that one rack may hold, so that its loss leaves `min.insync.replicas`.
pub(super) fn rack_limit(image: &Image, tp: TopicPartition) -> usize {
    image.intended_replicas(tp) - minimum(image, tp)
}

/// Finds replicas that have moved twice for one cause.
pub(super) fn second_moves(traffic: &Traffic, image: &Image) -> Option<Finding> {
    let mut findings = Findings::default();
    for (tp, id) in traffic.moved_twice.iter().filter(|(tp, _)| !traffic.excused.contains(tp)) {
        findings.add(Rule::OneMove, || {
            format!("{} has both come to node {id} and left it", partition_name(image, *tp))
        });
    }
    findings.into_list().pop()
}

/// Finds copies that a passing event has caused. Those after a node's return do not count if they `may_be_late`
/// consequences of an earlier event.
pub(super) fn needless_copies(traffic: &Traffic, may_be_late: bool) -> Option<Finding> {
    let copies = if may_be_late { traffic.copies_during_absence } else { traffic.copies };
    (copies > 0).then(|| Finding::new(Rule::NoCopies, format!("{copies} copies have begun")))
}
