//! I9: the leader's maximal ISR contains the controller's ISR. Source: hazard 5 in hazards.md, KIP-497.
//!
//! Compares every running leader of the newest agreed epoch with the ISR agreed there.
//!
//! Within one leader epoch the agreed ISR grows only through the leader's own proposals, which it counts as
//! pending before it sends them; everybody else only removes members. Leaders of older epochs are not
//! checked.

use super::ledger::SharedLedger;
use super::{Check, Invariant, Observation, named};
use crate::observe::Role;

named!("I9-superset");

pub struct Superset {
    ledger: SharedLedger,
}

impl Superset {
    pub fn new(ledger: SharedLedger) -> Self {
        Superset { ledger }
    }
}

impl Invariant for Superset {
    fn name(&self) -> &'static str {
        NAME
    }

    fn observe(&mut self, _: &Observation<'_>) -> Check {
        let ledger = self.ledger.borrow();
        for tp in &ledger.touched {
            let partition = &ledger.partitions[tp];
            let Some(agreed) = &partition.agreed else { continue };
            for (node, seen) in partition.live() {
                if agreed.leader != Some(node)
                    || seen.view.role != (Role::Leader { epoch: agreed.leader_epoch })
                {
                    continue;
                }
                if let Some(missing) =
                    agreed.isr.iter().find(|member| !seen.view.maximal_isr.contains(member))
                {
                    return violated(format!(
                        "{tp}: node {node} leads epoch {} with the maximal ISR {:?}, but {missing} is in \
                         the agreed ISR {:?} (partition epoch {})",
                        agreed.leader_epoch, seen.view.maximal_isr, agreed.isr, agreed.partition_epoch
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

    fn bench() -> TestBench {
        TestBench::new(|ledger| Box::new(Superset::new(ledger)))
    }

    #[test]
    fn a_larger_maximal_isr_and_a_deposed_leader_are_allowed() {
        let mut bench = bench();
        bench.agree(|agreed| agreed.isr = [1, 2].into());
        bench.step().unwrap();
        bench.replica(1).maximal_isr = vec![1];
        bench.agree(|agreed| (agreed.leader, agreed.leader_epoch) = (Some(2), 2));
        bench.step().unwrap();
    }

    #[test]
    fn a_maximal_isr_without_an_agreed_member_is_a_violation() {
        let mut bench = bench();
        bench.replica(1).maximal_isr = vec![1, 2];
        assert_violation(bench.step(), "3 is in the agreed ISR {1, 2, 3}");
    }
}
