//! The judge of a cluster at rest. It looks only at outcomes, and uses no rule of the controller.
//!
//! No placement may have more writable partitions, or survive more losses of one node or one rack, in replicas or in
//! voters. The [`search`] finds the best one. The cluster may fall short only where its status names a reason, and that
//! reason is true. Each accepted order must have ended, and each node that is down and not needed must count for nothing.
//!
//! | Reason | The judge checks that | It then allows |
//! |---|---|---|
//! | `records-away` | no member of the ISR or the ELR runs | no leader |
//! | `mass-failure` | half of the nodes have failed together | anything |
//! | `drained` | the placement is the best one without the drained nodes | nothing else |
//! | `pinned` | a person has placed the partition | a worse spread over racks |
//! | `racks-unknown` | most running nodes have no rack, or half of the nodes have failed | a worse spread over racks |
//!
//! `drained` may be missing if the replica would fail on a free node or not fit there, which the status cannot know.

mod search;

use crate::cluster::{Cluster, partition_name, target_replicas};
use crate::findings::{Finding, Findings, Rule};
use search::{Placement, Search, Survival};
use std::collections::{BTreeMap, BTreeSet};
use strandline_core::controller::shortfall::{Reason, Shortfall, shortfalls};
use strandline_metadata::configs::MIN_INSYNC_REPLICAS;
use strandline_metadata::{BrokerState, Image, Partition};
use strandline_record::{BrokerId, TopicPartition};

/// A node can certainly take a replica if its disk stays within this share.
pub(crate) const ROOMY_PERCENT: u64 = 75;

/// The judge's memory of one cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct Judge {
    /// The nodes that were down already when the cluster last rested without a mass failure, each with the index of the
    /// metadata at its stop.
    long_down: BTreeMap<BrokerId, u64>,
}

impl Judge {
    /// Returns the rules that a cluster at rest breaks.
    pub fn examine(&mut self, cluster: &Cluster) -> Vec<Finding> {
        if !cluster.has_majority() {
            return vec![Finding::new(
                Rule::Voters,
                format!("no majority of {} is up", voters_text(cluster)),
            )];
        }
        let mut examination = Examination::new(cluster, self.is_mass_failure(cluster));
        examination.judge_voters();
        for (&tp, partition) in cluster.image().partitions.iter() {
            examination.judge_replicas(tp, partition);
            examination.judge_orders(tp, partition);
        }
        examination.judge_absent_nodes();
        if !self.is_mass_failure(cluster) {
            self.long_down = down_nodes(cluster).map(|id| (id, cluster.nodes[&id].stopped_at)).collect();
        }
        examination.findings.into_list()
    }

    /// Whether half of the nodes have failed together.
    pub fn is_mass_failure(&self, cluster: &Cluster) -> bool {
        let failed = down_nodes(cluster)
            .filter(|id| self.long_down.get(id) != Some(&cluster.nodes[id].stopped_at))
            .count();
        failed >= cluster.nodes.values().filter(|node| node.is_up()).count()
    }
}

fn down_nodes(cluster: &Cluster) -> impl Iterator<Item = BrokerId> {
    cluster.nodes.iter().filter(|(_, node)| !node.is_up()).map(|(id, _)| *id)
}

/// One examination.
struct Examination<'a> {
    cluster: &'a Cluster,
    search: Search,
    /// The nodes that are up, and whose disks take records.
    working: Placement,
    is_mass_failure: bool,
    /// Whether most running nodes have no rack, so that the others cannot hold everything.
    are_racks_unknown: bool,
    /// The status, by reason.
    status: BTreeMap<Reason, Shortfall>,
    findings: Findings,
}

impl<'a> Examination<'a> {
    fn new(cluster: &'a Cluster, is_mass_failure: bool) -> Self {
        let image = cluster.image();
        let running: Vec<_> =
            cluster.nodes.values().filter(|node| node.is_up()).map(|node| node.rack).collect();
        let without_rack = running.iter().filter(|rack| rack.is_none()).count();
        let status = shortfalls(image, &cluster.membership().voters, image.balancing(None), &BTreeSet::new());
        Examination {
            cluster,
            are_racks_unknown: without_rack * 2 > running.len(),
            search: Search::new(Placement::of(running).racks()),
            working: placement(cluster, cluster.nodes.keys().copied().filter(|id| cluster.works(*id))),
            is_mass_failure,
            status: status.into_iter().map(|shortfall| (shortfall.reason, shortfall)).collect(),
            findings: Findings::default(),
        }
    }

    fn is_named(&self, reason: Reason, tp: TopicPartition) -> bool {
        self.status.get(&reason).is_some_and(|shortfall| shortfall.partitions.binary_search(&tp).is_ok())
    }

    fn are_voters_named(&self, reason: Reason) -> bool {
        self.status.get(&reason).is_some_and(|shortfall| shortfall.concerns_voters)
    }

    fn judge_voters(&mut self) {
        let cluster = self.cluster;
        if self.is_mass_failure && self.are_voters_named(Reason::MassFailure) {
            return;
        }
        let voters = &cluster.membership().voters;
        let running = voters.iter().copied().filter(|id| cluster.nodes.get(id).is_some_and(|it| it.is_up()));
        let running = placement(cluster, running);
        let is_any_down = running.size() < voters.len();
        let reached = self.search.tolerance(running, voters.len());
        let mut candidates: Vec<BrokerId> = cluster.nodes.keys().copied().collect();
        candidates.retain(|id| cluster.nodes[id].is_up());
        let undrained = candidates.iter().filter(|id| !cluster.is_drained(**id)).count();
        if self.are_voters_named(Reason::Drained) {
            candidates.retain(|id| !cluster.is_drained(*id));
        }
        let Some(best) = self.search.best_voters(&placement(cluster, candidates)) else { return };
        if reached < best {
            self.findings
                .add(Rule::Voters, || format!("{} {reached}; others would {best}", voters_text(cluster)));
        } else if is_any_down && undrained >= 3 {
            self.findings
                .add(Rule::Replaced, || format!("{} need no node that is down", voters_text(cluster)));
        }
    }

    fn judge_replicas(&mut self, tp: TopicPartition, partition: &Partition) {
        let cluster = self.cluster;
        let image = cluster.image();
        if partition.leader.is_none() {
            let mut candidates = partition.isr.iter().chain(&partition.elr);
            let are_away = !candidates.any(|id| cluster.nodes[id].is_up());
            // After a crash, a member waits for another replica to compare logs with, but not for hours.
            if !are_away || !self.is_named(Reason::RecordsAway, tp) {
                self.findings.add(Rule::Writable, || format!("{} has no leader", describe(cluster, tp)));
            }
            return;
        }
        if self.is_mass_failure && self.is_named(Reason::MassFailure, tp)
            || has_only_broken_leader(cluster, tp, partition)
        {
            return;
        }
        let intended = image.intended_replicas(tp);
        let minimum = minimum(image, tp);
        let working = placement(cluster, partition.isr.iter().copied().filter(|id| works(cluster, tp, *id)));
        let reached = self.search.survival(working, minimum);
        let has_working_leader = partition.leader.is_some_and(|leader| works(cluster, tp, leader));
        // Most partitions are as good as the nodes allow, whatever the room on their disks.
        if has_working_leader && reached >= self.search.best_replicas(&self.working, intended, minimum) {
            return;
        }
        let best = self.best_for(tp, partition);
        if best.members >= minimum && (reached.members < minimum || !has_working_leader) {
            self.findings.add(Rule::Writable, || format!("{} refuses writes", describe(cluster, tp)));
        } else if reached.members < best.members {
            self.findings
                .add(Rule::Replicas, || format!("{} has {reached}; {best} exist", describe(cluster, tp)));
        } else if reached < best && !self.may_keep_racks(tp) {
            self.findings
                .add(Rule::Racks, || format!("{} has {reached}; {best} exist", describe(cluster, tp)));
        }
    }

    /// The best placement of one partition, on its own nodes and on those that have room for it.
    fn best_for(&mut self, tp: TopicPartition, partition: &Partition) -> Survival {
        let cluster = self.cluster;
        let mut candidates: Vec<BrokerId> = cluster.nodes.keys().copied().collect();
        candidates.retain(|id| works(cluster, tp, *id));
        candidates.retain(|id| partition.replicas.contains(id) || has_room(cluster, tp, *id));
        // The status cannot know that a replica would fail on a free node or not fit there, and so blames no drain then.
        let mut free =
            cluster.nodes.keys().filter(|id| !partition.replicas.contains(id) && !cluster.is_drained(**id));
        let has_false_hope =
            free.any(|id| cluster.works(*id) && !(works(cluster, tp, *id) && has_room(cluster, tp, *id)));
        if self.is_named(Reason::Drained, tp) || has_false_hope {
            candidates.retain(|id| !cluster.is_drained(*id));
            if candidates.iter().all(|id| cluster.image().standby.contains(id)) {
                candidates.clear();
            }
        }
        let image = cluster.image();
        self.search.best_replicas(
            &placement(cluster, candidates),
            image.intended_replicas(tp),
            minimum(image, tp),
        )
    }

    /// Whether the status has a true reason why a partition is not spread over the racks as well as it could be.
    fn may_keep_racks(&self, tp: TopicPartition) -> bool {
        let is_pinned = self.cluster.orders.pinned.contains(&tp) && self.is_named(Reason::Pinned, tp);
        let may_be_unknown = self.are_racks_unknown || self.is_mass_failure;
        is_pinned || may_be_unknown && self.is_named(Reason::RacksUnknown, tp)
    }

    fn judge_orders(&mut self, tp: TopicPartition, partition: &Partition) {
        let cluster = self.cluster;
        let image = cluster.image();
        let Some(leader) = partition.leader else { return };
        if let Some(chosen) = cluster.orders.leaders.get(&tp)
            && *chosen != leader
            && cluster.nodes[chosen].has_healthy_disk()
        {
            self.findings
                .add(Rule::Orders, || format!("{} is not led by node {chosen}", describe(cluster, tp)));
        }
        let may_lead = |id: &BrokerId| works(cluster, tp, *id) && !image.refuses_leadership(*id);
        if image.refuses_leadership(leader) && partition.isr.iter().any(may_lead) {
            self.findings.add(Rule::Orders, || format!("{} is led by a drained node", describe(cluster, tp)));
        }
        if self.is_mass_failure && self.is_named(Reason::MassFailure, tp) {
            return;
        }
        let target = target_replicas(partition);
        let is_moving = partition.reassignment.is_some() || image.new_replicas.contains_key(&tp);
        let working = target.iter().filter(|id| works(cluster, tp, **id)).count();
        // A replica that works may wait for one that runs and does not, because the partition is safer with it.
        let drops_one = partition.isr.iter().any(|id| !target.contains(id));
        let mut awaited = target
            .iter()
            .filter(|id| !cluster.disks.has_log(tp, **id) || drops_one && cluster.nodes[*id].is_up());
        let can_end = awaited.all(|id| works(cluster, tp, *id));
        if is_moving && can_end && working >= minimum(image, tp).min(target.len()) {
            self.findings
                .add(Rule::Orders, || format!("{} has not finished its move", describe(cluster, tp)));
        }
        let is_held_up = target.iter().any(|id| cluster.is_drained(*id));
        if is_held_up || target.len() > image.intended_replicas(tp) {
            let mut free =
                cluster.nodes.keys().filter(|id| !target.contains(id) && !cluster.is_drained(**id));
            if !is_held_up || free.any(|id| works(cluster, tp, *id) && has_room(cluster, tp, *id)) {
                self.findings
                    .add(Rule::Orders, || format!("{} keeps a replica too many", describe(cluster, tp)));
            }
        }
    }

    fn judge_absent_nodes(&mut self) {
        let cluster = self.cluster;
        // The replicas of a partition without a leader cannot change.
        let leaderless = cluster.image().partitions.values().filter(|partition| partition.leader.is_none());
        let mut needed: BTreeSet<BrokerId> = leaderless.flat_map(|it| &it.replicas).copied().collect();
        needed.extend(&cluster.membership().voters);
        for id in down_nodes(cluster) {
            let is_needed = !cluster.disks.is_empty(id) || needed.contains(&id);
            let is_replaced = cluster.image().broker_state(id) == BrokerState::Replaced;
            if is_needed == is_replaced {
                let state = cluster.image().broker_state(id).name();
                let holds = if is_needed { "a replica or a vote" } else { "nothing" };
                self.findings
                    .add(Rule::Replaced, || format!("node {id} holds {holds}, and counts as {state}"));
            }
        }
    }
}

fn placement(cluster: &Cluster, ids: impl IntoIterator<Item = BrokerId>) -> Placement {
    Placement::of(ids.into_iter().map(|id| cluster.nodes[&id].rack))
}

fn works(cluster: &Cluster, tp: TopicPartition, id: BrokerId) -> bool {
    cluster.works(id) && cluster.disks.can_write(tp, id)
}

/// Whether the leader cannot open its log, and a person has drained every other replica in sync. Nothing can be copied then,
/// and the status reports the node as `log-unusable`.
fn has_only_broken_leader(cluster: &Cluster, tp: TopicPartition, partition: &Partition) -> bool {
    let is_broken = |id: BrokerId| cluster.works(id) && !works(cluster, tp, id);
    let may_lead = |id: &BrokerId| works(cluster, tp, *id) && !cluster.image().refuses_leadership(*id);
    partition.leader.is_some_and(is_broken) && !partition.isr.iter().any(may_lead)
}

fn has_room(cluster: &Cluster, tp: TopicPartition, id: BrokerId) -> bool {
    let bytes = cluster.disks.logs.get(tp).map_or(0, |logs| logs.bytes);
    cluster.disks.used_bytes(id) + bytes <= cluster.nodes[&id].disk_bytes / 100 * ROOMY_PERCENT
}

/// The topic's `min.insync.replicas`.
pub(crate) fn minimum(image: &Image, tp: TopicPartition) -> usize {
    let minimum = image.topics.get(&tp.topic).and_then(|topic| topic.configs.get(MIN_INSYNC_REPLICAS));
    minimum.and_then(|text| text.parse().ok()).expect("each topic sets its minimum")
}

fn describe(cluster: &Cluster, tp: TopicPartition) -> String {
    let partition = cluster.image().partition(tp).expect("the partition exists");
    let mut text =
        format!("{} (on {}", partition_name(cluster.image(), tp), nodes_text(cluster, &partition.replicas));
    if let Some(target) = &partition.reassignment {
        text += &format!(", moving to {}", nodes_text(cluster, target));
    }
    let isr: Vec<u64> = partition.isr.iter().map(|id| id.0).collect();
    format!("{text}, in sync {isr:?})")
}

fn voters_text(cluster: &Cluster) -> String {
    format!("the voters {}", nodes_text(cluster, &cluster.membership().voters))
}

/// Formats nodes like `[1 zone-1, 2 down]`.
fn nodes_text<'a>(cluster: &Cluster, ids: impl IntoIterator<Item = &'a BrokerId>) -> String {
    let mut texts = Vec::new();
    for id in ids {
        texts.push(match cluster.nodes.get(id).filter(|node| node.is_up()) {
            None => format!("{id} down"),
            Some(_) if cluster.disks.is_full(*id) => format!("{id} full"),
            Some(_) if cluster.is_drained(*id) => format!("{id} drained"),
            Some(node) if node.rack.is_some() => format!("{id} {}", crate::cluster::rack_name(node.rack)),
            Some(_) => id.to_string(),
        });
    }
    format!("[{}]", texts.join(", "))
}
