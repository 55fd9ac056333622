//! I8, second half: a replica that dies in the ISR comes back with every record acknowledged until then.
//! [`super::i08_candidates`] believes the flushed end that a replica reports; this compares it with what the
//! disk has after a power loss. Source: hazards 8, 11, 35 and 37 in hazards.md, the guarantee of `flush=ack`.
//!
//! Compares the log end of each replica in a new life, until it is in the ISR again, with `proven` of
//! [`super::ledger`] at its death. It may come back with other records, which it then truncates.
//!
//! A member of the ISR has on its disk everything below the true high watermark, and nobody truncates that.
//! Not checked: flush modes other than `ack`, disks that were wiped or have flipped bits or bad sectors, ends that an
//! unclean election has made doubtful, and replicas that were removed or missed such an election in the meantime.

use super::ledger::SharedLedger;
use super::{Check, Invariant, Observation, named};
use crate::history::Tp;
use std::collections::BTreeMap;

named!("I8-candidate-completeness");

pub struct Survivors {
    ledger: SharedLedger,
    /// Expected log of each replica that died in the ISR.
    expected: BTreeMap<(Tp, u64), ExpectedLog>,
    /// Number of times each node's disk was wiped.
    wipes: BTreeMap<u64, u64>,
}

struct ExpectedLog {
    life: u64,
    /// Epoch of the last unclean election before its death.
    history: i32,
    end: i64,
    proof: String,
}

impl Survivors {
    pub fn new(ledger: SharedLedger) -> Self {
        Survivors { ledger, expected: BTreeMap::new(), wipes: BTreeMap::new() }
    }
}

impl Invariant for Survivors {
    fn name(&self) -> &'static str {
        NAME
    }

    fn observe(&mut self, observed: &Observation<'_>) -> Check {
        let ledger = self.ledger.borrow();
        for (node, view) in observed.nodes {
            if self.wipes.insert(*node, view.wipes).is_some_and(|known| known != view.wipes) || view.rotten {
                self.expected.retain(|(_, dead), _| dead != node);
            }
        }
        for tp in &ledger.touched {
            let partition = &ledger.partitions[tp];
            let Some(agreed) = &partition.agreed else { continue };
            if !partition.settings.is_some_and(|settings| settings.flush_ack) {
                continue;
            }
            for (node, seen) in &partition.replicas {
                let key = (tp.clone(), *node);
                // A follower of an unclean leader may have to begin its log again.
                if self.expected.get(&key).is_some_and(|expected| expected.history != partition.unclean.epoch)
                {
                    self.expected.remove(&key);
                }
                if !agreed.replicas.contains(node) {
                    self.expected.remove(&key);
                } else if !seen.live {
                    if agreed.isr.contains(node) && !seen.view.damaged {
                        let expected = || ExpectedLog {
                            life: seen.life,
                            history: partition.unclean.epoch,
                            end: partition.proven,
                            proof: partition.proof.clone(),
                        };
                        self.expected.entry(key).or_insert_with(expected);
                    }
                } else if let Some(expected) =
                    self.expected.get(&key).filter(|expected| expected.life != seen.life)
                {
                    if seen.view.log_end < expected.end
                        && !seen.view.damaged
                        && !partition.is_doubtful(expected.end)
                    {
                        return violated(format!(
                            "{tp}: node {node} was in the ISR when it died, and came back with offsets up \
                             to {} only, though {}",
                            seen.view.log_end, expected.proof
                        ));
                    }
                    if agreed.isr.contains(node) && seen.broker_epoch.is_some() {
                        self.expected.remove(&key);
                    }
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

    /// Three records are acknowledged, then node 2 dies.
    fn bench() -> TestBench {
        let mut bench = TestBench::new(|ledger| Box::new(Survivors::new(ledger)));
        bench.send(1).unwrap();
        bench.commit_to(3);
        bench.step().unwrap();
        bench.acked(1, 2).unwrap();
        bench.nodes.remove(&2);
        bench.step().unwrap();
        bench
    }

    #[test]
    fn a_restarted_replica_with_all_records_is_allowed() {
        let mut bench = bench();
        bench.start(2, 2);
        bench.replica(2).log_end = 3;
        bench.step().unwrap();
    }

    #[test]
    fn a_restarted_replica_without_some_records_is_a_violation() {
        let mut bench = bench();
        bench.start(2, 2);
        bench.replica(2).log_end = 2;
        assert_violation(bench.step(), "came back with offsets up to 2 only");
    }

    #[test]
    fn a_restarted_replica_may_have_other_records_and_truncate_them() {
        let mut bench = bench();
        bench.agree(|agreed| agreed.isr = [1, 3].into());
        bench.start(2, 2);
        bench.replica(2).log_end = 4;
        bench.step().unwrap();
        bench.replica(2).log_end = 1;
        assert_violation(bench.step(), "came back with offsets up to 1 only");
    }

    #[test]
    fn wiped_and_damaged_disks_are_not_checked() {
        for rotten in [true, false] {
            let mut bench = bench();
            bench.start(2, 2);
            let view = bench.nodes.get_mut(&2).unwrap();
            (view.rotten, view.wipes) = (rotten, u64::from(!rotten));
            bench.step().unwrap();
        }
    }

    #[test]
    fn replicas_outside_the_isr_are_not_checked() {
        let mut bench = bench();
        bench.agree(|agreed| agreed.replicas = vec![1, 3]);
        bench.step().unwrap();
        bench.agree(|agreed| agreed.replicas = vec![1, 3, 2]);
        bench.start(2, 2);
        bench.step().unwrap();
    }

    #[test]
    fn records_that_were_acknowledged_after_an_unclean_election_must_survive() {
        let mut bench = TestBench::new(|ledger| Box::new(Survivors::new(ledger)));
        bench.elect_uncleanly(2, 5);
        bench.send(1).unwrap();
        bench.commit_to(8);
        bench.acked(1, 7).unwrap();
        bench.nodes.remove(&2);
        bench.step().unwrap();
        bench.start(2, 2);
        bench.replica(2).log_end = 7;
        assert_violation(bench.step(), "came back with offsets up to 7 only");
    }
}
