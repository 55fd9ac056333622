//! I11: after an unclean restart a replica leads or joins an ISR only once it has caught up. Source: hazards
//! 6, 7 and 8 in hazards.md, KIP-841, KIP-903 and KIP-966.
//!
//! Checks every replica when the agreed state adds it to the ISR or makes it the leader. It must have flushed
//! what clients were told (I8 continues from there). To join, it must also have flushed what the leader's log
//! contained when the epoch began.
//!
//! An incomplete replica may lead only if the topic allows it (hazard 3): an unclean election in a topic that
//! has never allowed one and acknowledges only flushed records is a violation, whatever its consequences.
//! An operator who orders one allows it; accepting the loss of a partition allows only the election of a new replica in
//! that partition, and no other. Damage may force one, if it destroys a last copy or hits all members of ISR and ELR.
//! The ledger then keeps every record with a good copy.
//!
//! A joining replica is checked only while it runs under the registration in the agreed state, so it cannot
//! have lost anything since its end was counted. The start of the leader's epoch is the smaller of its log
//! ends just before and just after it was first seen to lead.

use super::ledger::{ReplicaState, SharedLedger};
use super::{Check, Invariant, Observation, named};
use crate::history::commands::Command;
use crate::history::{Event, EventKind, Tp};
use crate::observe::{PartitionView, Role};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

named!("I11-unclean-exclusion");

pub struct UncleanReturn {
    ledger: SharedLedger,
    agreed: BTreeMap<Tp, Arc<PartitionView>>,
    /// Topics that have allowed unclean elections at some time.
    allowing: BTreeSet<Arc<str>>,
    /// Partitions of which an operator has given up all records.
    given_up: BTreeSet<Tp>,
    /// Life and log end of each replica at the last observation.
    ends: BTreeMap<(Tp, u64), (u64, i64)>,
    /// Newest epoch seen to be led, with a lower bound of its start offset.
    starts: BTreeMap<Tp, (i32, i64)>,
}

impl UncleanReturn {
    pub fn new(ledger: SharedLedger) -> Self {
        UncleanReturn {
            ledger,
            agreed: BTreeMap::new(),
            allowing: BTreeSet::new(),
            given_up: BTreeSet::new(),
            ends: BTreeMap::new(),
            starts: BTreeMap::new(),
        }
    }

    /// Records the start offsets of epochs.
    fn follow(&mut self, tp: &Tp, node: u64, seen: &ReplicaState) {
        let now = (seen.life, seen.view.log_end);
        let before = self.ends.insert((tp.clone(), node), now).filter(|before| before.0 == now.0);
        if let Role::Leader { epoch } = seen.view.role
            && self.starts.get(tp).is_none_or(|start| start.0 < epoch)
        {
            let start = before.map_or(0, |before| before.1.min(now.1));
            self.starts.insert(tp.clone(), (epoch, start));
        }
    }
}

impl Invariant for UncleanReturn {
    fn name(&self) -> &'static str {
        NAME
    }

    fn event(&mut self, event: &Event) -> Check {
        let EventKind::Command { invocation, .. } = &event.kind else { return Ok(()) };
        if let Command::ElectUnclean { tp } = &invocation.command {
            self.allowing.insert(tp.topic.clone());
        }
        if let Command::ElectEmpty { tp } = &invocation.command {
            self.given_up.insert(tp.clone());
        }
        Ok(())
    }

    fn observe(&mut self, _: &Observation<'_>) -> Check {
        let shared = self.ledger.clone();
        let ledger = shared.borrow();
        if ledger.newer {
            self.allowing.extend(ledger.newest.unclean_topics.iter().cloned());
        }
        for tp in &ledger.touched {
            let partition = &ledger.partitions[tp];
            for (node, seen) in partition.live() {
                self.follow(tp, node, seen);
            }
            let Some(agreed) = &partition.agreed else { continue };
            let before = self.agreed.insert(tp.clone(), agreed.clone());
            let unclean_before = before.as_ref().map_or(0, |before| before.unclean_epoch);
            let mut members = before.iter().flat_map(|before| before.isr.iter().chain(&before.elr));
            let is_forced = !partition.lost.is_empty()
                || !partition.bad_disks.is_empty() && members.all(|node| partition.bad_disks.contains(node));
            let is_new_replica = agreed
                .leader
                .is_some_and(|leader| before.iter().all(|before| !before.replicas.contains(&leader)));
            let is_accepted = is_new_replica && self.given_up.contains(tp);
            let may_lose =
                is_accepted || self.allowing.contains(&tp.topic) || ledger.is_flushed_late(tp) || is_forced;
            if agreed.unclean_epoch > unclean_before && !may_lose {
                return violated(format!(
                    "{tp}: an unclean election, and its topic has never allowed one; before {before:?}, now \
                     {agreed:?}"
                ));
            }
            let Some(before) = before.filter(|before| before != agreed && !partition.unclean.unsettled)
            else {
                continue;
            };
            for node in &agreed.isr {
                let joins = !before.isr.contains(node);
                let elected = agreed.leader == Some(*node) && before.leader != Some(*node);
                let registered = ledger.newest.brokers.get(node).map(|broker| broker.epoch);
                let judged = |seen: &&ReplicaState| {
                    seen.live
                        && !seen.view.damaged
                        && seen.broker_epoch.is_some()
                        && seen.broker_epoch == registered
                };
                let Some(seen) = partition.replicas.get(node).filter(judged).filter(|_| joins || elected)
                else {
                    continue;
                };
                let end = seen.held;
                let what = if elected { "is elected" } else { "joins the ISR" };
                if end < partition.proven {
                    return violated(format!(
                        "{tp}: node {node} {what} with flushed end {end}, but {}; before {before:?}, now \
                         {agreed:?}",
                        partition.proof
                    ));
                }
                let start = self.starts.get(tp).filter(|start| start.0 == agreed.leader_epoch);
                if let Some((epoch, start)) = start
                    && !elected
                    && before.leader_epoch == *epoch
                    && end < *start
                {
                    return violated(format!(
                        "{tp}: node {node} {what} with flushed end {end}, below {start}, where epoch \
                         {epoch} began; before {before:?}, now {agreed:?}"
                    ));
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testkit::{TestBench, assert_violation};
    use super::*;

    /// Node 3 has left the ISR; 5 records are acknowledged.
    fn bench() -> TestBench {
        let mut bench = TestBench::new(|ledger| Box::new(UncleanReturn::new(ledger)));
        bench.agree(|agreed| agreed.isr = [1, 2].into());
        bench.send(1).unwrap();
        bench.ends(&[(1, 5), (2, 5), (3, 2)]);
        bench.step().unwrap();
        bench.acked(1, 4).unwrap();
        bench
    }

    #[test]
    fn replicas_that_caught_up_may_join_the_isr_and_lead() {
        let mut bench = bench();
        bench.ends(&[(3, 5)]);
        bench.agree(|agreed| agreed.isr = [1, 2, 3].into());
        bench.step().unwrap();
        bench.elect(3, 2);
        bench.step().unwrap();
    }

    #[test]
    fn replicas_that_are_behind_must_not_join_the_isr_or_lead() {
        let mut bench = bench();
        bench.agree(|agreed| agreed.isr = [1, 2, 3].into());
        assert_violation(bench.step(), "node 3 joins the ISR with flushed end 2, but Attempt(1)");
        let mut bench = self::bench();
        bench.agree(|agreed| agreed.isr = [1, 2, 3].into());
        bench.elect(3, 2);
        assert_violation(bench.step(), "node 3 is elected with flushed end 2");
    }

    #[test]
    fn an_unclean_election_needs_permission() {
        let lost = |bench: &mut TestBench| {
            bench.elect(3, 2);
            bench.agree(|agreed| (agreed.isr, agreed.unclean_epoch) = ([3].into(), 2));
        };
        let mut bench = bench();
        lost(&mut bench);
        assert_violation(bench.step(), "has never allowed one");
        let mut bench = self::bench();
        bench.image.unclean_topics = ["t".into()].into();
        lost(&mut bench);
        bench.step().unwrap();
    }

    #[test]
    fn an_accepted_loss_permits_only_a_new_replica_in_that_partition() {
        let accepted = super::super::testkit::tp();
        let other = Tp::new(accepted.topic.clone(), 1);
        for (tp, leader, is_permitted) in [(&accepted, 4, true), (&accepted, 3, false), (&other, 4, false)] {
            let mut bench = bench();
            let invocation = Command::ElectEmpty { tp: tp.clone() }.into();
            bench
                .record(EventKind::Command { session: crate::history::Session(1), call: 9, invocation })
                .unwrap();
            bench.agree(|agreed| {
                agreed.replicas = vec![leader];
                agreed.leader = Some(leader);
                agreed.isr = [leader].into();
                agreed.leader_epoch = 2;
                agreed.unclean_epoch = 2;
            });
            assert_eq!(bench.step().is_ok(), is_permitted, "{tp}, node {leader}");
        }
    }

    #[test]
    fn joining_below_the_start_of_the_epoch_is_a_violation() {
        let mut bench = bench();
        bench.ends(&[(1, 9), (2, 9), (3, 7)]);
        bench.step().unwrap();
        bench.elect(2, 2);
        bench.step().unwrap();
        bench.agree(|agreed| agreed.isr = [1, 2, 3].into());
        assert_violation(bench.step(), "below 9, where epoch 2 began");
    }
}
