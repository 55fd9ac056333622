//! I10: at most one leader per (partition, epoch); epochs strictly increase; no ISR contains a fenced broker.
//! Source: hazards 4 and 5 in hazards.md, KIP-497, and the table of commands in replication.md. A leadership
//! that has ended is not resumed in its epoch ("Roles" in replication.md).
//!
//! Checks the role of every replica, and each new agreed state: the leader is in the ISR; ISR and ELR are
//! disjoint and consist of replicas; nobody in an ISR is fenced; a new leader comes with a higher leader
//! epoch, and every change with a higher partition epoch.
//!
//! Roles are what nodes themselves report, and a node takes a role only after it has seen its appointment.
//! Agreed states are totally ordered by their index. Epochs start anew only if a topic is deleted and its name
//! is used again, and the ledger leaves those partitions out.

use super::ledger::SharedLedger;
use super::{Check, Invariant, Observation, named};
use crate::history::Tp;
use crate::observe::{ImageView, PartitionView, Role};
use std::collections::BTreeMap;
use std::sync::Arc;

named!("I10-leadership");

/// Leader of one epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LeaderTerm {
    node: u64,
    life: u64,
    over: bool,
}

pub struct Leadership {
    ledger: SharedLedger,
    terms: BTreeMap<(Tp, i32), LeaderTerm>,
    /// Elected leader of each epoch that appeared in a metadata image.
    appointed: BTreeMap<(Tp, i32), Option<u64>>,
    agreed: BTreeMap<Tp, Arc<PartitionView>>,
    /// Epoch that each node currently leads.
    leading: BTreeMap<(Tp, u64), i32>,
}

impl Leadership {
    pub fn new(ledger: SharedLedger) -> Self {
        Leadership {
            ledger,
            terms: BTreeMap::new(),
            appointed: BTreeMap::new(),
            agreed: BTreeMap::new(),
            leading: BTreeMap::new(),
        }
    }

    fn appoint(&mut self, tp: &Tp, agreed: &Arc<PartitionView>) -> Check {
        let before = self.agreed.insert(tp.clone(), agreed.clone());
        self.appointed.insert((tp.clone(), agreed.leader_epoch), agreed.leader);
        let Some(before) = before.filter(|before| before != agreed) else { return Ok(()) };
        let broken = match () {
            () if agreed.partition_epoch <= before.partition_epoch => "the partition epoch does not rise",
            () if agreed.leader_epoch < before.leader_epoch => "the leader epoch falls",
            () if agreed.leader_epoch == before.leader_epoch && agreed.leader != before.leader => {
                "the leader changes within its epoch"
            }
            () => return Ok(()),
        };
        violated(format!("{tp}: {broken}: from {before:?} to {agreed:?}"))
    }

    fn lead(&mut self, tp: &Tp, node: u64, life: u64, epoch: i32) -> Check {
        if let Some(Some(leader)) = self.appointed.get(&(tp.clone(), epoch))
            && *leader != node
        {
            return violated(format!(
                "{tp}: node {node} leads epoch {epoch}, for which {leader} was elected"
            ));
        }
        let term = LeaderTerm { node, life, over: false };
        let known = *self.terms.entry((tp.clone(), epoch)).or_insert(term);
        if known == term {
            return Ok(());
        }
        violated(format!(
            "{tp}: node {node} in its life {life} leads epoch {epoch}, which was led by {known:?}"
        ))
    }

    fn stop_leading(&mut self, tp: &Tp, node: u64) {
        if let Some(epoch) = self.leading.remove(&(tp.clone(), node))
            && let Some(term) = self.terms.get_mut(&(tp.clone(), epoch))
            && term.node == node
        {
            term.over = true;
        }
    }
}

fn check_image(image: &ImageView) -> Check {
    for (tp, agreed) in &image.partitions {
        let PartitionView { replicas, leader, isr, elr, .. } = &**agreed;
        let fenced = |node: &&u64| image.brokers.get(node).is_none_or(|broker| broker.fenced);
        let broken = if let Some(node) = isr.iter().find(fenced) {
            format!("{node} is fenced and in the ISR")
        } else if let Some(node) = isr.intersection(elr).next() {
            format!("{node} is in the ISR and in the ELR")
        } else if let Some(node) = isr.union(elr).find(|node| !replicas.contains(node)) {
            format!("{node} is no replica")
        } else if leader.is_some_and(|leader| !isr.contains(&leader)) {
            "the leader is not in the ISR".to_owned()
        } else {
            continue;
        };
        return violated(format!("{tp} at index {}: {broken}: {agreed:?}", image.index));
    }
    Ok(())
}

impl Invariant for Leadership {
    fn name(&self) -> &'static str {
        NAME
    }

    fn observe(&mut self, _: &Observation<'_>) -> Check {
        let shared = self.ledger.clone();
        let ledger = shared.borrow();
        if ledger.newer {
            check_image(&ledger.newest)?;
        }
        for tp in &ledger.touched {
            let partition = &ledger.partitions[tp];
            if let Some(agreed) = &partition.agreed {
                self.appoint(tp, agreed)?;
            }
            for (node, seen) in &partition.replicas {
                match seen.view.role {
                    Role::Leader { epoch } if seen.live => {
                        if self.leading.get(&(tp.clone(), *node)).is_some_and(|leading| *leading != epoch) {
                            self.stop_leading(tp, *node);
                        }
                        self.lead(tp, *node, seen.life, epoch)?;
                        self.leading.insert((tp.clone(), *node), epoch);
                    }
                    _ => self.stop_leading(tp, *node),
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

    fn bench() -> TestBench {
        TestBench::new(|ledger| Box::new(Leadership::new(ledger)))
    }

    #[test]
    fn one_leader_per_epoch_is_allowed() {
        let mut bench = bench();
        bench.elect(2, 2);
        bench.step().unwrap();
        bench.elect(1, 3);
        bench.step().unwrap();
        // Node 1 has not learned of its successor yet.
        bench.elect(3, 4);
        bench.lead(1, 3);
        bench.step().unwrap();
    }

    #[test]
    fn two_leaders_of_one_epoch_are_a_violation() {
        let mut bench = bench();
        bench.agree(|agreed| (agreed.leader, agreed.leader_epoch) = (None, 7));
        bench.step().unwrap();
        bench.lead(2, 1);
        assert_violation(bench.step(), "for which 1 was elected");
        let mut bench = bench_without_appointment();
        bench.lead(2, 3);
        bench.step().unwrap();
        bench.lead(3, 3);
        assert_violation(bench.step(), "was led by LeaderTerm { node: 2");
    }

    fn bench_without_appointment() -> TestBench {
        let mut bench = bench();
        bench.agree(|agreed| (agreed.leader, agreed.leader_epoch) = (None, 2));
        bench.step().unwrap();
        bench
    }

    #[test]
    fn leading_the_same_epoch_after_a_restart_is_a_violation() {
        for restarts in [false, true] {
            let mut bench = bench();
            match restarts {
                true => bench.start(1, 2),
                false => bench.replica(1).role = Role::Idle,
            }
            bench.step().unwrap();
            bench.lead(1, 1);
            assert_violation(bench.step(), "leads epoch 1, which was led by");
        }
    }

    #[test]
    fn impossible_agreed_states_are_violations() {
        type Change = fn(&mut PartitionView);
        let changes: [(Change, &str); 6] = [
            (|agreed| agreed.leader = Some(2), "the leader changes within its epoch"),
            (|agreed| (agreed.leader_epoch, agreed.leader) = (0, Some(2)), "the leader epoch falls"),
            (
                |agreed| (agreed.isr, agreed.partition_epoch) = ([1].into(), 0),
                "the partition epoch does not rise",
            ),
            (|agreed| agreed.isr = [2].into(), "the leader is not in the ISR"),
            (|agreed| agreed.elr = [2].into(), "2 is in the ISR and in the ELR"),
            (|agreed| agreed.replicas = vec![1, 2], "3 is no replica"),
        ];
        for (change, says) in changes {
            let mut bench = bench();
            bench.agree(change);
            assert_violation(bench.step(), says);
        }
        let mut bench = bench();
        bench.image.brokers.get_mut(&2).unwrap().fenced = true;
        bench.publish();
        assert_violation(bench.step(), "2 is fenced and in the ISR");
    }
}
