//! I59: the cluster does not report itself healthy while it has had a defect for some seconds. Source: hazards 76 to 78
//! in hazards.md.
//!
//! It holds under all faults, because a cluster that cannot tell must not say "healthy" either.
//!
//! * A drained node may be down, and a partition that is moving may have replicas that lack records.
//! * A replaced node may be down, if it really has no replica and no vote.
//! * Damage counts once its replica has found it. I54 checks that it does.

use super::i57_safe_stop::is_replaced;
use super::i58_true_findings::lacks_kafka;
use super::{Check, Invariant, Observation, named};
use crate::history::{Event, EventKind, Tp};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

named!("I59-true-verdict");

/// Time in which the verdict must show a defect.
const NOTICED_WITHIN: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Defect {
    Down(u64),
    NoKafkaListener(u64),
    NoLeader(Tp),
    OutOfSync(Tp),
    Damaged(Tp, u64),
}

impl fmt::Display for Defect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Defect::Down(node) => write!(f, "node {node} is down"),
            Defect::NoKafkaListener(node) => write!(f, "node {node} leads without a Kafka listener"),
            Defect::NoLeader(tp) => write!(f, "{tp} has no leader"),
            Defect::OutOfSync(tp) => write!(f, "{tp} has a replica out of sync"),
            Defect::Damaged(tp, node) => write!(f, "{tp} lacks records on node {node}"),
        }
    }
}

#[derive(Debug, Default)]
pub struct TrueVerdict {
    /// The present defects, each with the time at which it began.
    defects: BTreeMap<Defect, u64>,
}

impl Invariant for TrueVerdict {
    fn name(&self) -> &'static str {
        NAME
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Check {
        let before = std::mem::take(&mut self.defects);
        for defect in defects(seen) {
            let since_us = before.get(&defect).copied().unwrap_or(seen.now_us);
            self.defects.insert(defect, since_us);
        }
        Ok(())
    }

    fn event(&mut self, event: &Event) -> Check {
        let EventKind::Verdict { asked_us, problem: None } = &event.kind else { return Ok(()) };
        for (defect, since_us) in &self.defects {
            let lasted = Duration::from_micros(asked_us.saturating_sub(*since_us));
            if lasted > NOTICED_WITHIN {
                return violated(format!("the cluster calls itself healthy, but for {lasted:.1?} {defect}"));
            }
        }
        Ok(())
    }
}

fn defects(seen: &Observation<'_>) -> Vec<Defect> {
    let mut defects = Vec::new();
    let Some(newest) = seen.nodes.values().max_by_key(|view| view.image.index) else { return defects };
    let image = &newest.image;
    for id in image.brokers.keys().filter(|id| !image.draining.contains(id) && !image.standby.contains(id)) {
        if !seen.nodes.contains_key(id) && !is_replaced(newest, *id) {
            defects.push(Defect::Down(*id));
        } else if lacks_kafka(seen.nodes, *id) && image.partitions.values().any(|it| it.leader == Some(*id)) {
            defects.push(Defect::NoKafkaListener(*id));
        }
    }
    for (tp, partition) in &image.partitions {
        if partition.leader.is_none() {
            defects.push(Defect::NoLeader(tp.clone()));
        } else if partition.moving_to.is_none() && partition.isr.len() < partition.replicas.len() {
            defects.push(Defect::OutOfSync(tp.clone()));
        }
    }
    for view in seen.nodes.values() {
        for (tp, _) in view.replicas.iter().filter(|(_, replica)| replica.reports_damage()) {
            if image.partitions.get(tp).is_some_and(|partition| partition.isr.contains(&view.node)) {
                defects.push(Defect::Damaged(tp.clone(), view.node));
            }
        }
    }
    defects
}

#[cfg(test)]
mod tests {
    use super::super::testkit::{TestBench, assert_violation};
    use super::*;

    fn bench() -> TestBench {
        TestBench::new(|_| Box::new(TrueVerdict::default()))
    }

    /// Lets the present state last for some seconds, and then gives a verdict.
    fn verdict_after(bench: &mut TestBench, seconds: u64, problem: Option<&str>) -> Check {
        bench.step()?;
        bench.now_us += seconds * 1_000_000;
        bench.record(EventKind::Verdict { asked_us: bench.now_us, problem: problem.map(str::to_owned) })
    }

    #[test]
    fn each_lasting_defect_refutes_a_healthy_verdict() {
        type Change = fn(&mut TestBench);
        let changes: [(Change, &str); 5] = [
            (|bench| drop(bench.nodes.remove(&3)), "node 3 is down"),
            (|bench| bench.nodes.get_mut(&2).unwrap().setup.serves_kafka = true, "node 1 leads without"),
            (|bench| bench.agree(|agreed| agreed.leader = None), "t-0 has no leader"),
            (|bench| bench.agree(|agreed| agreed.isr = [1, 2].into()), "t-0 has a replica out of sync"),
            (|bench| bench.replica(2).damaged_ranges.push(0..5), "t-0 lacks records on node 2"),
        ];
        for (change, says) in changes {
            let mut bench = bench();
            verdict_after(&mut bench, 60, None).unwrap();
            change(&mut bench);
            verdict_after(&mut bench, 4, None).unwrap();
            verdict_after(&mut bench, 4, Some("not healthy")).unwrap();
            assert_violation(verdict_after(&mut bench, 0, None), says);
        }
    }

    #[test]
    fn a_defect_that_comes_back_counts_anew() {
        let mut bench = bench();
        for is_damaged in [true, false, true] {
            bench.replica(2).damaged = is_damaged;
            verdict_after(&mut bench, 4, None).unwrap();
        }
    }

    #[test]
    fn a_replaced_node_may_be_down_only_if_it_holds_nothing() {
        let mut bench = bench();
        let broker = bench.image.brokers[&3].clone();
        bench.image.brokers.insert(4, broker);
        bench.image.replaced.extend([3, 4]);
        bench.publish();
        verdict_after(&mut bench, 60, None).unwrap();
        bench.nodes.remove(&3);
        assert_violation(verdict_after(&mut bench, 60, None), "node 3 is down");
    }

    #[test]
    fn a_drained_node_may_be_down() {
        let mut bench = bench();
        bench.image.draining.insert(3);
        bench.publish();
        bench.nodes.remove(&3);
        verdict_after(&mut bench, 60, None).unwrap();
    }
}
