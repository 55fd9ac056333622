//! Finds racks that are down, racks that the cluster cannot do without, and nodes that lack a rack. Pure.

use super::Finding;
use super::examine::{add, count, nodes, some};
use super::facts::Facts;
use super::kinds::{NODE_DOWN, RACK_DOWN, RACK_MISSING, RACK_NEEDED, TOO_FEW_RACKS};
use crate::verdict::{Evidence, set_rack};
use std::collections::BTreeMap;

/// Number of racks from which the voters and three replicas can be spread so that none is needed.
const ENOUGH_RACKS: usize = 3;

/// Runs after the nodes were examined.
pub(super) fn examine(facts: &Facts, evidence: &Evidence<'_>, findings: &mut Vec<Finding>) {
    down(evidence, findings);
    needed(facts, evidence, findings);
    missing(evidence, findings);
}

fn missing(evidence: &Evidence<'_>, findings: &mut Vec<Finding>) {
    let lacking = evidence.cluster.nodes_lacking_rack();
    if lacking.is_empty() {
        return;
    }
    let what = format!(
        "broker.rack is not set on {}, unlike on the other nodes. Such a node may be in any rack, so the cluster cannot \
         know what the loss of a rack would stop",
        nodes(&lacking)
    );
    let cure = set_rack(&lacking);
    add(findings, &RACK_MISSING, lacking, what, cure);
}

fn down(evidence: &Evidence<'_>, findings: &mut Vec<Finding>) {
    for (rack, members) in evidence.cluster.racks() {
        let are_down = members
            .iter()
            .all(|id| findings.iter().any(|finding| *finding.kind == NODE_DOWN && finding.nodes == [*id]));
        if members.len() > 1 && are_down {
            let what = format!("all nodes of rack {rack} are down: {}", nodes(members));
            let cure =
                "Check the power and the network of this rack or zone, and stop no other node meanwhile";
            add(findings, &RACK_DOWN, members.clone(), what, cure);
        }
    }
}

/// Judges the assignments as if all nodes ran. The other findings cover what is missing now.
fn needed(facts: &Facts, evidence: &Evidence<'_>, findings: &mut Vec<Finding>) {
    let cluster = &evidence.cluster;
    let mut stopped: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for topic in &facts.survey.topics {
        for description in &topic.partitions {
            let minimum = evidence.partition(topic, description).minimum;
            let is_moving = !description.reassignment.is_empty();
            let target = if is_moving { &description.reassignment } else { &description.replicas };
            for rack in cluster.racks_needed(target, minimum) {
                stopped.entry(rack).or_default().push(format!("{}-{}", topic.name, description.partition));
            }
        }
    }
    let by_voters = cluster.racks_needed_by_voters();
    let voters = &facts.survey.status.voters;
    let lacking = cluster.nodes_lacking_rack();
    for (rack, members) in cluster.racks() {
        let mut effects = Vec::new();
        let mut cures = Vec::new();
        // The other cures cannot work while these last.
        if !lacking.is_empty() {
            cures.push(set_rack(&lacking));
        }
        let closed = facts.survey.shortfalls.iter().filter(|shortfall| shortfall.is_of_closed_nodes());
        cures.extend(closed.map(|shortfall| shortfall.cure.clone()));
        if by_voters.contains(rack) {
            let held = voters.iter().filter(|id| cluster.may_be_in(**id, rack)).count();
            effects.push(format!("the whole cluster, because it has {held} of the {} voters", voters.len()));
            cures.push(
                "The controller spreads the voters when all nodes run this release and are in service"
                    .to_owned(),
            );
        }
        if let Some(partitions) = stopped.get(rack) {
            effects.push(format!(
                "the writes to {}, with too few replicas in other racks: {}",
                count(partitions.len(), "partition"),
                some(partitions)
            ));
            cures.push(
                "`strandline cluster rebalance` spreads the replicas over the racks, also those that were assigned by \
                 hand. `strandline topic reassign` moves those of one partition".to_owned(),
            );
        }
        if effects.is_empty() {
            continue;
        }
        let presumed = if lacking.is_empty() {
            String::new()
        } else {
            format!(", which may include {},", nodes(&lacking))
        };
        let what = format!("the loss of rack {rack}{presumed} would stop {}", effects.join("; and "));
        if cluster.racks().len() < ENOUGH_RACKS {
            let cure = "Add a node in a third rack: no majority can be spread over two racks";
            add(findings, &TOO_FEW_RACKS, members.clone(), what, cure);
        } else {
            add(findings, &RACK_NEEDED, members.clone(), what, cures.join(". "));
        }
    }
}
