//! I58: a minute after the last fault, each finding of the doctor is true, and none is missing. Source: hazards 74 to 78
//! in hazards.md.
//!
//! Not a [`super::Invariant`]: the harness repeats the diagnosis until it passes or the time is over.
//!
//! A kind of finding that this file does not know counts as false, so a new one needs a rule here if a recovered
//! cluster can have it. Findings about the clients' behaviour and the operator's settings are not judged.
//!
//! Any problem that a node reports after damage or beside a wrong clock is accepted. So is the report of refused
//! producers in a run with producer churn.

use super::i57_safe_stop::{Outage, is_replaced, minimum, outages, racks};
use super::{Check, named};
use crate::observe::{ImageView, NodeView};
use std::collections::{BTreeMap, BTreeSet};

named!("I58-true-findings");

const NOT_JUDGED: &[&str] = &[
    "clients-held-back",
    "clients-slowed",
    "configuration-differs",
    "dead-jobs",
    "dead-letters-wait",
    "group-missed-records",
    "group-without-members",
    "jobs-held-back",
    "keys-in-several-partitions",
    "keys-in-unexpected-partitions",
    "open-to-strangers",
    "queue-blocked",
    "queue-without-a-topic",
    "replacement-suspended",
];
const RACK_RISKS: &[&str] = &["rack-is-a-single-point-of-failure", "too-few-racks"];
/// The doctor reports a difference of 5 s, but reads the clocks at different moments.
const CLOCKS_DIFFER_MS: i64 = 4_000;

/// A finding of the doctor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub kind: &'static str,
    pub nodes: Vec<u64>,
    pub what: String,
}

/// The state of a machine that is not part of its node's view.
#[derive(Clone, Copy, Debug, Default)]
pub struct MachineState {
    pub wall_ms: i64,
    pub has_orphaned_files: bool,
    /// At least half of its disk is in use.
    pub is_filling: bool,
    /// The metadata marks the node as slow. I19 limits how long it may stay.
    pub is_marked_slow: bool,
}

/// The true state of a cluster, as the simulation knows it.
#[derive(Debug)]
pub struct GroundTruth<'a> {
    pub views: &'a BTreeMap<u64, NodeView>,
    pub machines: BTreeMap<u64, MachineState>,
    /// This run has the client that creates producers until they are refused.
    pub has_producer_churn: bool,
}

impl GroundTruth<'_> {
    /// Checks the findings about a cluster that has recovered.
    ///
    /// # Errors
    /// Names the first false finding.
    pub fn check_none_is_false(&self, findings: &[Finding]) -> Check {
        let Some(image) = self.image() else { return Ok(()) };
        match findings.iter().find(|finding| !self.confirms(image, finding)) {
            Some(Finding { kind, what, .. }) => violated(format!("the finding {kind} is false: {what}")),
            None => Ok(()),
        }
    }

    /// Checks the findings about any cluster that has a majority.
    ///
    /// # Errors
    /// Names the first problem without a finding.
    pub fn check_none_is_missing(&self, findings: &[Finding]) -> Check {
        let Some(image) = self.image() else { return Ok(()) };
        let names =
            |kinds: &[&str], id| findings.iter().any(|it| kinds.contains(&it.kind) && it.nodes.contains(id));
        let mut is_complete = true;
        for id in image.brokers.keys().filter(|id| !self.views.contains_key(id)) {
            if self.is_replaced(*id) {
                if !names(&["node-replaced"], id) || names(&["node-down", "rack-down"], id) {
                    return violated(format!("the findings do not say that node {id} is replaced"));
                }
                continue;
            }
            is_complete = false;
            if !names(&["node-down", "rack-down"], id) {
                return violated(format!("no finding says that node {id} is down"));
            }
        }
        for id in image.brokers.keys().filter(|id| lacks_kafka(self.views, **id)) {
            if !names(&["listener-missing"], id) {
                return violated(format!("no finding says that node {id} has no Kafka listener"));
            }
        }
        for id in image.brokers.keys().filter(|id| self.lacks_rack(**id)) {
            if !names(&["rack-missing"], id) {
                return violated(format!("no finding says that node {id} has no rack"));
            }
        }
        if is_complete
            && !findings.iter().any(|finding| RACK_RISKS.contains(&finding.kind))
            && let Some(risk) = rack_risks(self.views).first()
        {
            return violated(format!("no finding says that without {}, {}", risk.rack, risk.outage));
        }
        Ok(())
    }

    fn image(&self) -> Option<&ImageView> {
        self.views.values().max_by_key(|view| view.image.index).map(|view| &*view.image)
    }

    fn is_replaced(&self, id: u64) -> bool {
        self.views.values().max_by_key(|view| view.image.index).is_some_and(|newest| is_replaced(newest, id))
    }

    /// Whether this node runs without a rack, although another one has one.
    fn lacks_rack(&self, id: u64) -> bool {
        self.views.get(&id).is_some_and(|view| view.setup.rack.is_none()) && !racks(self.views).is_empty()
    }

    fn confirms(&self, image: &ImageView, finding: &Finding) -> bool {
        let all_nodes = |is: &dyn Fn(&u64) -> bool| !finding.nodes.is_empty() && finding.nodes.iter().all(is);
        let all_machines =
            |is: fn(&MachineState) -> bool| all_nodes(&|id| self.machines.get(id).is_some_and(is));
        let mut intended = image.intended.iter();
        match finding.kind {
            "clock-wrong" => self.do_clocks_differ(),
            "disk-full" | "disk-nearly-full" => all_machines(|machine| machine.is_filling),
            "listener-missing" => all_nodes(&|id| lacks_kafka(self.views, *id)),
            "no-spare-voter" => image.brokers.len() - (&image.draining | &image.replaced).len() < 3,
            "node-replaced" => all_nodes(&|id| self.is_replaced(*id) && !self.views.contains_key(id)),
            // A node lists a wrong clock, and for an hour the records that damage may have cost. It also lists the
            // producers that it has lately refused.
            "node-reports-a-problem" => {
                let names_churn = self.has_producer_churn && finding.what.contains("producers were refused");
                names_churn || self.do_clocks_differ() || self.views.values().any(|view| view.rotten)
            }
            "node-slow" => all_machines(|machine| machine.is_marked_slow),
            "node-taken-out-of-service" => {
                all_nodes(&|id| image.closed.contains(id) || image.standby.contains(id))
            }
            "orphaned-files" => all_machines(|machine| machine.has_orphaned_files),
            "partitions-at-minimum" | "partitions-under-replicated" => {
                intended.any(|(tp, wanted)| image.partitions[tp].isr.len() < *wanted)
            }
            "rack-missing" => all_nodes(&|id| self.lacks_rack(*id)),
            "topics-with-one-replica" => intended.any(|(_, wanted)| *wanted == 1),
            "topics-without-spare-replica" => {
                intended.any(|(tp, wanted)| minimum(image, tp) >= (*wanted).max(2))
            }
            "upgrade-not-finished" => self.views.values().all(|view| image.version < view.release),
            kind if RACK_RISKS.contains(&kind) => !rack_risks(self.views).is_empty(),
            kind => NOT_JUDGED.contains(&kind),
        }
    }

    fn do_clocks_differ(&self) -> bool {
        let times_ms = || self.machines.values().map(|machine| machine.wall_ms);
        times_ms().max().unwrap_or(0) - times_ms().min().unwrap_or(0) > CLOCKS_DIFFER_MS
    }
}

/// Whether this node runs without a Kafka listener, although another one has one.
pub fn lacks_kafka(views: &BTreeMap<u64, NodeView>, id: u64) -> bool {
    views.get(&id).is_some_and(|view| !view.setup.serves_kafka)
        && views.values().any(|view| view.setup.serves_kafka)
}

/// An outage that the loss of a rack would cause, but not the loss of a single node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RackRisk {
    pub rack: String,
    pub outage: Outage,
}

/// The risks of a cluster with several racks. A node without a rack may be in any of them.
pub fn rack_risks(views: &BTreeMap<u64, NodeView>) -> Vec<RackRisk> {
    let racks = racks(views);
    let mut risks = Vec::new();
    if racks.len() < 2 {
        return risks;
    }
    let of_nodes = Vec::from_iter(views.keys().flat_map(|id| outages(views, &BTreeSet::from([*id]))));
    for (rack, mut nodes) in racks {
        nodes.extend(views.values().filter(|view| view.setup.rack.is_none()).map(|view| view.node));
        for outage in outages(views, &nodes).into_iter().filter(|outage| !of_nodes.contains(outage)) {
            risks.push(RackRisk { rack: rack.to_string(), outage });
        }
    }
    risks
}

#[cfg(test)]
mod tests {
    use super::super::ledger::LedgerKeeper;
    use super::super::testkit::{TestBench, assert_violation};
    use super::*;

    fn bench() -> TestBench {
        TestBench::new(|ledger| Box::new(LedgerKeeper(ledger)))
    }

    fn ground_truth(bench: &TestBench) -> GroundTruth<'_> {
        GroundTruth {
            views: &bench.nodes,
            machines: (1..=3).map(|id| (id, MachineState::default())).collect(),
            has_producer_churn: false,
        }
    }

    fn finding(kind: &'static str, node: u64) -> [Finding; 1] {
        [Finding { kind, nodes: vec![node], what: String::new() }]
    }

    fn put_into_racks(bench: &mut TestBench, racks: [&str; 3]) {
        for (view, rack) in bench.nodes.values_mut().zip(racks) {
            view.setup.rack = Some(rack.into());
        }
    }

    #[test]
    fn a_whole_cluster_confirms_no_finding_that_is_judged() {
        let mut bench = bench();
        bench.nodes.values_mut().for_each(|view| view.release = 0);
        put_into_racks(&mut bench, ["a", "b", "c"]);
        ground_truth(&bench).check_none_is_missing(&[]).unwrap();
        for kind in strandline_client::FINDING_KINDS {
            let check = ground_truth(&bench).check_none_is_false(&finding(kind.name, 1));
            assert_eq!(check.is_ok(), NOT_JUDGED.contains(&kind.name), "{}", kind.name);
        }
    }

    #[test]
    fn the_listed_kinds_exist() {
        for name in NOT_JUDGED.iter().chain(RACK_RISKS) {
            assert!(strandline_client::FINDING_KINDS.iter().any(|kind| kind.name == *name), "{name}");
        }
    }

    #[test]
    fn a_finding_must_name_the_right_machine() {
        let bench = bench();
        let mut ground_truth = ground_truth(&bench);
        ground_truth.machines.insert(2, MachineState { has_orphaned_files: true, ..MachineState::default() });
        ground_truth.check_none_is_false(&finding("orphaned-files", 2)).unwrap();
        assert_violation(ground_truth.check_none_is_false(&finding("orphaned-files", 1)), "is false");
    }

    #[test]
    fn a_rack_with_the_majority_needs_a_finding() {
        let mut bench = bench();
        put_into_racks(&mut bench, ["a", "a", "b"]);
        assert_violation(ground_truth(&bench).check_none_is_missing(&[]), "without a, no majority");
        let findings = finding("too-few-racks", 1);
        ground_truth(&bench).check_none_is_missing(&findings).unwrap();
        ground_truth(&bench).check_none_is_false(&findings).unwrap();
    }

    #[test]
    fn a_node_without_a_rack_needs_a_finding_if_others_have_one() {
        let mut bench = bench();
        put_into_racks(&mut bench, ["a", "a", "a"]);
        bench.nodes.get_mut(&3).unwrap().setup.rack = None;
        assert_violation(ground_truth(&bench).check_none_is_missing(&[]), "node 3 has no rack");
        let findings = finding("rack-missing", 3);
        ground_truth(&bench).check_none_is_missing(&findings).unwrap();
        ground_truth(&bench).check_none_is_false(&findings).unwrap();
    }

    #[test]
    fn a_replaced_node_is_not_called_down() {
        let mut bench = bench();
        let broker = bench.image.brokers[&3].clone();
        bench.image.brokers.insert(4, broker);
        bench.image.replaced.insert(4);
        bench.publish();
        assert_violation(
            ground_truth(&bench).check_none_is_missing(&finding("node-down", 4)),
            "node 4 is replaced",
        );
        let findings = finding("node-replaced", 4);
        ground_truth(&bench).check_none_is_missing(&findings).unwrap();
        ground_truth(&bench).check_none_is_false(&findings).unwrap();
    }

    #[test]
    fn a_dead_node_and_a_missing_listener_need_findings() {
        let mut bench = bench();
        bench.nodes.remove(&3);
        assert_violation(
            ground_truth(&bench).check_none_is_missing(&finding("node-down", 2)),
            "node 3 is down",
        );
        let down = finding("node-down", 3);
        ground_truth(&bench).check_none_is_missing(&down).unwrap();
        bench.nodes.get_mut(&1).unwrap().setup.serves_kafka = true;
        assert_violation(ground_truth(&bench).check_none_is_missing(&down), "node 2 has no Kafka listener");
    }
}
