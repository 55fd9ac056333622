//! I8: every live member of ISR ∪ ELR has a flushed end at or above the true high watermark, so every replica
//! that may be elected cleanly has all acknowledged records. Source: hazards 3, 6, 7, 8 and 14 in hazards.md,
//! KIP-903 and KIP-966.
//!
//! Compares the replicas of nodes that run under their agreed registration with what clients were told
//! (`proven` of [`super::ledger`]) and with the high watermark of the agreed leader.
//!
//! Every later ISR and ELR must have the records that a client was told of. The agreed state is the newest
//! one seen on any node, and a member is removed there before it may lack records. A damaged replica is
//! checked only once its report is agreed, when it is in neither set, and the same applies to a node that has
//! not registered again. The leader's high watermark counts only if its epoch is the agreed one, because only
//! then does its maximal ISR contain the agreed ISR. After an unclean election nothing is checked until the
//! election has settled.
//!
//! A member of the ELR whose disk was damaged, or replaced by an older copy, may be short. It must not be elected then,
//! which shows as soon as it is in the ISR. An older copy excuses a replica only until it first leaves the ELR, and never a
//! node that was removed from the cluster.

use super::ledger::{PartitionLedger, ReplicaState, SharedLedger};
use super::{Check, Invariant, Observation, named};
use crate::history::Tp;
use crate::observe::Role;
use std::collections::{BTreeMap, BTreeSet};

named!("I8-candidate-completeness");

pub struct Candidates {
    ledger: SharedLedger,
    /// Number of times that each node's disk was replaced.
    wipes: BTreeMap<u64, u64>,
    /// The replicas that may be candidates because of records on a disk that was replaced since.
    replaced: BTreeSet<(Tp, u64)>,
}

impl Candidates {
    pub fn new(ledger: SharedLedger) -> Self {
        Candidates { ledger, wipes: BTreeMap::new(), replaced: BTreeSet::new() }
    }

    fn observe_replaced_disks(&mut self, observed: &Observation<'_>) {
        let ledger = self.ledger.borrow();
        let agreed = &ledger.newest;
        for (node, view) in observed.nodes {
            if self.wipes.insert(*node, view.wipes).unwrap_or(0) != view.wipes {
                self.replaced.extend(agreed.partitions.keys().map(|tp| (tp.clone(), *node)));
            }
        }
        self.replaced.retain(|(tp, node)| {
            let Some(broker) = agreed.brokers.get(node) else { return false };
            let is_registered =
                observed.nodes.get(node).is_some_and(|view| view.broker_epoch == Some(broker.epoch));
            !is_registered || agreed.partitions.get(tp).is_some_and(|partition| partition.elr.contains(node))
        });
    }
}

/// High watermark of the agreed leader, if it runs and already leads.
fn leaders_high_watermark(partition: &PartitionLedger) -> Option<(u64, i64)> {
    let agreed = partition.agreed.as_ref()?;
    let leader = agreed.leader?;
    let seen = partition.replicas.get(&leader).filter(|seen| seen.live)?;
    (seen.view.role == Role::Leader { epoch: agreed.leader_epoch })
        .then_some((leader, seen.view.high_watermark))
}

impl Invariant for Candidates {
    fn name(&self) -> &'static str {
        NAME
    }

    fn observe(&mut self, observed: &Observation<'_>) -> Check {
        self.observe_replaced_disks(observed);
        let ledger = self.ledger.borrow();
        let current = |node: u64, seen: &ReplicaState| {
            let registered = ledger.newest.brokers.get(&node).map(|broker| broker.epoch);
            seen.live && !seen.view.damaged && seen.broker_epoch.is_some() && seen.broker_epoch == registered
        };
        for tp in &ledger.touched {
            let partition = &ledger.partitions[tp];
            let Some(agreed) = partition.agreed.as_ref().filter(|_| !partition.unclean.unsettled) else {
                continue;
            };
            let shown = leaders_high_watermark(partition);
            let elr = agreed.elr.difference(&partition.bad_disks);
            let elr = elr.filter(|node| !self.replaced.contains(&(tp.clone(), **node)));
            for node in agreed.isr.iter().chain(elr) {
                let Some(seen) = partition.replicas.get(node).filter(|seen| current(*node, seen)) else {
                    continue;
                };
                let end = seen.held;
                if end < partition.proven {
                    return violated(format!(
                        "{tp}: node {node} could be elected, but has flushed only up to {end}, and {}; \
                         agreed: {agreed:?}",
                        partition.proof
                    ));
                }
                if let Some((leader, high_watermark)) = shown
                    && agreed.isr.contains(node)
                    && end < high_watermark
                {
                    return violated(format!(
                        "{tp}: node {node} is in the ISR, but has flushed only up to {end}, and the high \
                         watermark on the leader, node {leader}, is {high_watermark}; agreed: {agreed:?}"
                    ));
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testkit::{TestBench, assert_violation, settings, tp};
    use super::*;
    use crate::history::TopicSettings;

    fn bench() -> TestBench {
        let mut bench = TestBench::new(|ledger| Box::new(Candidates::new(ledger)));
        bench.send(1).unwrap();
        bench.commit_to(3);
        bench.acked(1, 2).unwrap();
        bench
    }

    #[test]
    fn only_eligible_replicas_need_all_acknowledged_records() {
        let mut bench = bench();
        bench.agree(|agreed| (agreed.isr, agreed.elr) = ([1].into(), [2].into()));
        bench.ends(&[(3, 1)]);
        bench.step().unwrap();
    }

    #[test]
    fn a_candidate_without_an_acknowledged_record_is_a_violation() {
        for elr in [false, true] {
            let mut bench = bench();
            (1..=3).for_each(|node| bench.replica(node).high_watermark = 0);
            bench.ends(&[(2, 2)]);
            if elr {
                bench.agree(|agreed| (agreed.isr, agreed.elr) = ([1].into(), [2].into()));
            }
            assert_violation(
                bench.step(),
                "node 2 could be elected, but has flushed only up to 2, and Attempt(1)",
            );
        }
    }

    #[test]
    fn an_isr_member_behind_the_high_watermark_is_a_violation() {
        let mut bench = bench();
        bench.ends(&[(1, 5), (2, 5), (3, 4)]);
        bench.replica(1).high_watermark = 5;
        assert_violation(bench.step(), "node 3 is in the ISR, but has flushed only up to 4");
        bench.agree(|agreed| agreed.isr = [1, 2].into());
        bench.step().unwrap();
    }

    #[test]
    fn unsynced_records_count_for_topics_that_do_not_wait_for_the_disk() {
        for flush_ack in [false, true] {
            let settings = TopicSettings { flush_ack, ..settings() };
            let mut bench = TestBench::of(settings, |ledger| Box::new(Candidates::new(ledger)));
            bench.commit_to(5);
            bench.replica(3).flushed_end = 0;
            assert_eq!(bench.step().is_ok(), !flush_ack);
        }
    }

    #[test]
    fn damaged_and_unregistered_replicas_are_not_checked() {
        let mut bench = bench();
        bench.ends(&[(2, 0)]);
        bench.replica(2).damaged = true;
        bench.step().unwrap();
        bench.start(3, 2);
        bench.nodes.get_mut(&3).unwrap().broker_epoch = None;
        bench.step().unwrap();
        bench.nodes.get_mut(&3).unwrap().broker_epoch = Some(1);
        assert_violation(bench.step(), "node 3");
    }

    #[test]
    fn a_short_replica_on_a_damaged_disk_may_lead_only_if_no_good_copy_exists() {
        for (lost, unclean_epoch) in [(0..0, 0), (1..2, 0), (1..3, 0), (0..0, 2), (1..2, 2), (1..3, 2)] {
            let mut bench = bench();
            bench.rot(2);
            bench.lose(lost.clone());
            bench.ends(&[(2, 1)]);
            bench.replica(2).high_watermark = 0;
            bench.agree(|agreed| (agreed.isr, agreed.elr) = ([1].into(), [2].into()));
            bench.step().unwrap();
            bench.elect(2, 2);
            bench.agree(|agreed| {
                (agreed.isr, agreed.elr, agreed.unclean_epoch) = ([2].into(), [].into(), unclean_epoch)
            });
            assert_eq!(bench.step().is_ok(), lost == (1..3), "{lost:?}, {unclean_epoch}");
        }
    }

    #[test]
    fn an_unclean_election_voids_acknowledgements() {
        let mut bench = bench();
        bench.elect(2, 2);
        bench.agree(|agreed| (agreed.isr, agreed.unclean_epoch) = ([2].into(), 2));
        bench.ends(&[(2, 0)]);
        bench.replica(2).high_watermark = 0;
        bench.step().unwrap();
        assert_eq!(bench.ledger.borrow().partition(&tp()).unwrap().proven, 0);
    }

    #[test]
    fn an_older_copy_excuses_a_candidate_only_until_it_leaves_the_elr() {
        let mut bench = bench();
        bench.start(2, 2);
        bench.nodes.get_mut(&2).unwrap().wipes = 1;
        bench.agree(|agreed| (agreed.isr, agreed.elr) = ([1].into(), [2].into()));
        bench.step().unwrap();
        bench.agree(|agreed| agreed.elr.clear());
        bench.step().unwrap();
        bench.agree(|agreed| agreed.elr = [2].into());
        assert_violation(bench.step(), "node 2 could be elected");
    }
}
