//! I19: once faults stop, the cluster recovers: every partition has a leader and a full ISR, and its replicas
//! become identical. Source: hazards.md, and the rule that faults within the tolerance only cost time.
//!
//! Not a [`super::Invariant`], because it does not hold after every step. The run polls [`converged`] after
//! healing and [`identical`] once nobody writes, until a time limit, and then reports what is still missing.
//! The run itself checks that acknowledgements resume, clients end and everything can be read back.
//!
//! Time in which a partition waits for the operator to accept a lost disk or lost records does not count. If its ISR is
//! empty, one replica was on a lost disk, and the ELR has only one other member, `crash.election.wait.ms` does not
//! count either. A node that is marked as slow after relapses has its longer calm time in addition, but only for its
//! own return to the ISRs, and only for as many relapses as injected faults have hit it.
//!
//! The cluster may begin to move a replica just before a run ends. So the checks of the final logs demand all records
//! only from the ISR. Any other replica must be right up to its own end.

use super::{Check, Violation};
use crate::history::Tp;
use crate::observe::{ImageView, NodeView, PartitionView, Role};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Name in reported violations.
pub const NAME: &str = "I19-liveness";

/// Time after the last fault within which every partition must have a leader. Time spent waiting for the
/// operator to accept the loss of lost or damaged copies does not count.
pub const LEADERS_WITHIN: Duration = Duration::from_secs(10);

/// Checks that all nodes run, are registered and unfenced, and that one of them leads Raft; and that every
/// partition has the leader named by the newest image, with all replicas healthy, in the ISR and in their
/// agreed role. Can hold under load.
///
/// # Errors
/// Describes the first deviation.
pub fn converged(views: &BTreeMap<u64, NodeView>, nodes: usize) -> Result<(), String> {
    converged_except(views, nodes, &BTreeSet::new())
}

/// Like [`converged`], but the nodes in `kept_out` may be missing from ISRs.
///
/// # Errors
/// Describes the first deviation.
pub fn converged_except(
    views: &BTreeMap<u64, NodeView>,
    nodes: usize,
    kept_out: &BTreeSet<u64>,
) -> Result<(), String> {
    let newest = views.values().max_by_key(|view| view.image.index).ok_or("no node runs")?;
    if views.len() != nodes {
        return Err(format!("{} of {nodes} nodes run", views.len()));
    }
    let leads = views.values().filter(|view| view.raft.leader && view.raft.term >= newest.raft.term).count();
    if leads != 1 {
        return Err(format!("{leads} nodes lead Raft"));
    }
    let leader = views.values().find(|view| view.raft.leader && view.raft.term >= newest.raft.term);
    if let Some(raft) = leader.map(|view| view.raft)
        && (raft.changing || !are_voters_right(views, raft.voters))
    {
        return Err(format!("the voters of Raft are not settled: {raft:?}"));
    }
    for view in views.values() {
        let broker = newest.image.brokers.get(&view.node);
        match broker {
            Some(broker) if !broker.fenced && view.broker_epoch == Some(broker.epoch) => {}
            _ => return Err(format!("node {} is not registered, or fenced: {broker:?}", view.node)),
        }
    }
    for (tp, agreed) in &newest.image.partitions {
        settled(views, tp, agreed, kept_out)?;
    }
    Ok(())
}

/// Checks that every partition has as many replicas as it should have, or one on every node that may hold
/// one. `is_possible` tells whether a client has asked for that number.
///
/// # Errors
/// Describes the first deviation.
pub fn restored(agreed: &ImageView, is_possible: impl Fn(&Tp, usize) -> bool) -> Result<(), String> {
    for (tp, partition) in &agreed.partitions {
        let has = partition.replicas.len();
        let wanted = *agreed.intended.get(tp).unwrap_or(&has);
        if !is_possible(tp, wanted) {
            return Err(format!("{tp} should have {wanted} replicas, which nobody has asked for"));
        }
        let is_free = |id: &&u64| !partition.replicas.contains(id) && !agreed.closed.contains(id);
        let free = agreed.brokers.keys().filter(is_free).count();
        if has > wanted || has < wanted && free > 0 {
            return Err(format!("{tp} has {has} replicas of {wanted}, and {free} nodes could take one"));
        }
    }
    Ok(())
}

/// Partitions whose agreed leader does not lead yet; `None` while no node runs.
pub fn leaderless(views: &BTreeMap<u64, NodeView>) -> Option<BTreeSet<Tp>> {
    let newest = views.values().max_by_key(|view| view.image.index)?;
    let is_led = |tp: &Tp, agreed: &PartitionView| {
        let replica = agreed.leader.and_then(|leader| views.get(&leader)?.replicas.get(tp));
        replica.is_some_and(|replica| replica.role == Role::Leader { epoch: agreed.leader_epoch })
    };
    let without = newest.image.partitions.iter().filter(|(tp, agreed)| !is_led(tp, agreed));
    Some(without.map(|(tp, _)| tp.clone()).collect())
}

/// Measures how long each partition has no leader after the last fault, without the time in which it waits
/// for the operator.
#[derive(Debug)]
pub struct LeaderWaits {
    last_us: u64,
    /// For each leaderless partition, when it last had a leader or was waiting for the operator.
    since_us: BTreeMap<Tp, u64>,
    longest: Option<(u64, Tp)>,
}

impl LeaderWaits {
    pub fn since(healed_us: u64) -> Self {
        LeaderWaits { last_us: healed_us, since_us: BTreeMap::new(), longest: None }
    }

    pub fn observe(&mut self, now_us: u64, leaderless: &BTreeSet<Tp>, await_operator: &BTreeSet<Tp>) {
        self.since_us.retain(|tp, _| leaderless.contains(tp));
        for tp in leaderless {
            let since = self.since_us.entry(tp.clone()).or_insert(self.last_us);
            if await_operator.contains(tp) {
                *since = now_us;
            }
            let waits = now_us - *since;
            if self.longest.as_ref().is_none_or(|(longest, _)| *longest < waits) {
                self.longest = Some((waits, tp.clone()));
            }
        }
        self.last_us = now_us;
    }

    /// # Errors
    /// A partition had no leader for longer than [`LEADERS_WITHIN`].
    pub fn check(&self) -> Check {
        match &self.longest {
            Some((us, tp)) if Duration::from_micros(*us) > LEADERS_WITHIN => {
                let what = format!("it took {:.1} s until {tp} had a leader", *us as f64 / 1e6);
                Err(Violation { invariant: NAME, what })
            }
            _ => Ok(()),
        }
    }
}

/// Whether the bit set has three voters from three nodes on, and five from five nodes on. If only a set of three voters
/// tolerates the loss of any rack, it must be such a set. A node without a rack shares none.
fn are_voters_right(views: &BTreeMap<u64, NodeView>, voters: u64) -> bool {
    let racks = super::i57_safe_stop::racks(views);
    let rackless = views.values().filter(|view| view.setup.rack.is_none()).count();
    let spread_max = rackless + racks.values().map(|nodes| nodes.len().min(2)).sum::<usize>();
    let count = voters.count_ones() as usize;
    match views.len() {
        0..=2 => count == views.len(),
        3 | 4 => count == 3,
        _ if racks.len() + rackless >= 3 && spread_max < 5 => {
            let is_voter = |node: &&u64| voters & (1u64 << **node) != 0;
            count == 3 && racks.values().all(|nodes| nodes.iter().filter(is_voter).count() <= 1)
        }
        _ => count == 5,
    }
}

/// Checks that all nodes have the newest image, that every log ends where its leader's does and is completely
/// visible, and that all groups have an assignment. Once nobody writes, this stays so.
///
/// # Errors
/// Describes the first deviation.
pub fn identical(views: &BTreeMap<u64, NodeView>) -> Result<(), String> {
    let newest = views.values().max_by_key(|view| view.image.index).ok_or("no node runs")?;
    if let Some(view) = views.values().find(|view| view.image.index != newest.image.index) {
        return Err(format!("node {} is at index {} of {}", view.node, view.image.index, newest.image.index));
    }
    for (tp, agreed) in &newest.image.partitions {
        let replica = |node: &u64| Some((*node, views.get(node)?.replicas.get(tp)?));
        let ends = |node: &u64| replica(node).map(|(_, r)| (r.log_end, r.flushed_end, r.high_watermark));
        let wanted = agreed.leader.as_ref().and_then(replica).map(|(_, r)| r.log_end);
        let wanted = wanted.map(|end| (end, end, end));
        if let Some(node) = agreed.replicas.iter().find(|node| ends(node).is_none() || ends(node) != wanted) {
            return Err(format!("{tp} on node {node}: {:?} instead of {wanted:?}", ends(node)));
        }
    }
    match newest.image.groups.iter().find(|(_, group)| !group.assigned) {
        Some((name, group)) => Err(format!("group {name}: generation {} is not assigned", group.generation)),
        None => Ok(()),
    }
}

fn settled(
    views: &BTreeMap<u64, NodeView>,
    tp: &Tp,
    agreed: &PartitionView,
    kept_out: &BTreeSet<u64>,
) -> Result<(), String> {
    let Some(leader) = agreed.leader else { return Err(format!("{tp} has no leader")) };
    let excused = agreed.replicas.iter().filter(|id| kept_out.contains(id) && !agreed.isr.contains(id));
    if agreed.isr.len() + excused.count() != agreed.replicas.len() {
        return Err(format!("{tp}: ISR {:?} of {:?}", agreed.isr, agreed.replicas));
    }
    for node in &agreed.replicas {
        let Some(replica) = views.get(node).and_then(|view| view.replicas.get(tp)) else {
            return Err(format!("{tp} is not on node {node}"));
        };
        let wanted = match *node == leader {
            true => Role::Leader { epoch: agreed.leader_epoch },
            false => Role::Follower { leader, epoch: agreed.leader_epoch },
        };
        if replica.role != wanted {
            return Err(format!("{tp} on node {node}: {:?} instead of {wanted:?}", replica.role));
        }
        if replica.reports_damage() {
            return Err(format!("{tp} on node {node} is damaged"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::ledger::LedgerKeeper;
    use super::super::testkit::{TestBench, tp};
    use super::*;
    use std::sync::Arc;

    fn bench() -> TestBench {
        let mut bench = TestBench::new(|ledger| Box::new(LedgerKeeper(ledger)));
        bench.commit_to(3);
        bench.nodes.get_mut(&2).unwrap().raft.leader = true;
        bench
    }

    #[test]
    fn a_whole_cluster_has_converged() {
        converged(&bench().nodes, 3).unwrap();
    }

    #[test]
    fn a_node_that_is_kept_out_is_only_excused_from_the_isr() {
        let mut bench = bench();
        bench.agree(|agreed| agreed.isr = [1, 2].into());
        converged_except(&bench.nodes, 3, &[3].into()).unwrap();
        assert!(converged_except(&bench.nodes, 3, &[2].into()).unwrap_err().contains("ISR"));
        bench.replica(3).role = Role::Idle;
        assert!(converged_except(&bench.nodes, 3, &[3].into()).unwrap_err().contains("Idle"));
    }

    #[test]
    fn the_first_missing_condition_is_named() {
        type Change = fn(&mut TestBench);
        let changes: [(Change, &str); 11] = [
            (|bench| bench.nodes.get_mut(&2).unwrap().raft.changing = true, "the voters of Raft"),
            (|bench| bench.nodes.get_mut(&2).unwrap().raft.voters = 0b110, "the voters of Raft"),
            (|bench| drop(bench.nodes.remove(&3)), "2 of 3 nodes run"),
            (|bench| bench.nodes.clear(), "no node runs"),
            (|bench| bench.nodes.get_mut(&2).unwrap().raft.leader = false, "0 nodes lead Raft"),
            (|bench| bench.nodes.get_mut(&1).unwrap().broker_epoch = None, "node 1 is not registered"),
            (|bench| bench.agree(|agreed| agreed.leader = None), "t-0 has no leader"),
            (|bench| bench.agree(|agreed| agreed.isr = [1, 2].into()), "t-0: ISR {1, 2}"),
            (|bench| bench.replica(2).role = Role::Idle, "t-0 on node 2: Idle instead of"),
            (|bench| bench.replica(2).damaged = true, "t-0 on node 2 is damaged"),
            (
                |bench| {
                    drop(
                        std::sync::Arc::make_mut(&mut bench.nodes.get_mut(&3).unwrap().replicas)
                            .remove(&tp()),
                    )
                },
                "t-0 is not on node 3",
            ),
        ];
        for (change, says) in changes {
            let mut bench = bench();
            change(&mut bench);
            let missing = converged(&bench.nodes, 3).unwrap_err();
            assert!(missing.contains(says), "{missing} does not say {says:?}");
        }
    }

    #[test]
    fn a_partition_has_the_intended_replicas_or_one_on_every_node_that_may_hold_it() {
        let mut image = bench().image;
        let any = |_: &Tp, _| true;
        image.intended.insert(tp(), 3);
        restored(&image, any).unwrap();
        assert!(restored(&image, |_, count| count == 2).unwrap_err().contains("nobody has asked"));
        image.intended.insert(tp(), 2);
        assert!(restored(&image, any).unwrap_err().contains("3 replicas of 2"));
        image.intended.insert(tp(), 4);
        restored(&image, any).unwrap();
        image.brokers.insert(4, crate::observe::BrokerView { epoch: 1, fenced: false });
        assert!(restored(&image, any).unwrap_err().contains("1 nodes could take one"));
        image.closed.insert(4);
        restored(&image, any).unwrap();
    }

    #[test]
    fn a_partition_has_a_leader_once_the_leader_knows_it() {
        assert_eq!(leaderless(&bench().nodes), Some(BTreeSet::new()));
        assert_eq!(leaderless(&BTreeMap::new()), None);
        let changes: [fn(&mut TestBench); 2] = [
            |bench| bench.agree(|agreed| agreed.leader = None),
            |bench| bench.agree(|agreed| agreed.leader_epoch += 1),
        ];
        for change in changes {
            let mut bench = bench();
            change(&mut bench);
            assert_eq!(leaderless(&bench.nodes), Some([tp()].into()));
        }
    }

    #[test]
    fn a_partition_that_waits_for_the_operator_excuses_no_other() {
        let one = Tp::new("t", 0);
        let other = Tp::new("t", 1);
        let none = BTreeSet::new();
        let only = [one.clone()].into();
        let both = [one, other].into();
        let second = 1_000_000;
        let mut waits = LeaderWaits::since(5 * second);
        for now in [6, 15, 16] {
            waits.observe(now * second, &both, &only);
            assert_eq!(waits.check().is_ok(), now <= 15, "{now}");
        }
        let mut waits = LeaderWaits::since(5 * second);
        waits.observe(60 * second, &only, &only);
        waits.observe(70 * second, &only, &none);
        // The partition had a leader in between, so the wait starts anew.
        waits.observe(71 * second, &none, &none);
        waits.observe(79 * second, &only, &none);
        waits.check().unwrap();
        waits.observe(82 * second, &only, &none);
        assert!(waits.check().unwrap_err().what.contains("11.0 s until t-0"));
    }

    #[test]
    fn different_replicas_have_not_converged() {
        identical(&bench().nodes).unwrap();
        type Change = fn(&mut TestBench);
        let changes: [(Change, &str); 4] = [
            (|bench| bench.nodes.get_mut(&1).unwrap().image = Arc::default(), "node 1 is at index 0 of 10"),
            (|bench| bench.ends(&[(3, 2)]), "t-0 on node 3: Some((2, 2, 3)) instead of Some((3, 3, 3))"),
            (|bench| bench.replica(2).high_watermark = 2, "t-0 on node 2: Some((3, 3, 2))"),
            (
                |bench| {
                    bench.put_group("g", 1, &[("m", b"")]);
                    bench.image.groups.get_mut("g").unwrap().assigned = false;
                    bench.publish();
                },
                "group g: generation 1",
            ),
        ];
        for (change, says) in changes {
            let mut bench = bench();
            change(&mut bench);
            let missing = identical(&bench.nodes).unwrap_err();
            assert!(missing.contains(says), "{missing} does not say {says:?}");
        }
    }

    #[test]
    fn five_nodes_may_have_three_voters_only_to_bear_the_loss_of_a_rack() {
        let template = bench().nodes[&1].clone();
        // One letter for the rack of each node, or a dash for none.
        for (racks, voters, is_right) in [
            ("aaabc", 0b11_0010, true),
            ("aaabc", 0b01_0110, false),
            ("aaabc", 0b11_1110, false),
            ("aabbc", 0b10_1010, false),
            ("abc--", 0b00_1110, false),
            ("abc--", 0b11_1110, true),
        ] {
            let mut views = BTreeMap::new();
            for (node, rack) in (1..).zip(racks.chars()) {
                let mut view = NodeView { node, ..template.clone() };
                view.setup.rack = (rack != '-').then(|| Arc::from(rack.to_string()));
                views.insert(node, view);
            }
            assert_eq!(are_voters_right(&views, voters), is_right, "{racks}, {voters:b}");
        }
    }
}
