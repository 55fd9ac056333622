//! Reports of the nodes and findings of the doctor, in the form of the live documents. Pure.

use super::documents::{Finding, Move, Moves, Node, NodeDisk};
use strandline_client::{Diagnosis, NodeFault, NodeState, StopCheck};

/// Maximum number of findings and of moves in a document.
const MAX_FINDINGS: usize = 20;
const MAX_MOVES: usize = 20;

/// Adds a node's report about itself. An operator acts on the check of a stop, so only a current diagnosis gives it.
pub(super) fn complete(node: &mut Node, diagnosis: &Diagnosis, is_current: bool) {
    let Some(status) = diagnosis.nodes.iter().find(|status| status.id == node.id) else { return };
    (node.cordoned, node.standby) = (status.cordoned, status.standby);
    node.slow.clone_from(&status.slow);
    node.node_state = diagnosis.verdict.state(node.id).map(NodeState::name);
    node.fault = diagnosis.verdict.fault(node.id).map(NodeFault::name);
    if is_current {
        node.loss_would_stop = diagnosis.verdict.node_losses.get(&node.id).map(StopCheck::reasons);
    }
    let Some(report) = &status.report else { return };
    node.version = Some(report.version.clone());
    node.host = Some(report.host.clone()).filter(|host| !host.is_empty());
    node.disk = Some(NodeDisk {
        path: report.disk.path.clone(),
        health: report.disk.health.to_string(),
        free_bytes: coarse(report.disk.free_bytes),
        total_bytes: report.disk.total_bytes,
        reason: report.disk.reason.clone(),
    });
}

/// Rounds down to two digits, so that a node that writes does not change the document all the time.
fn coarse(bytes: u64) -> u64 {
    let unit = 10_u64.pow(bytes.checked_ilog10().unwrap_or(0).saturating_sub(1));
    bytes / unit * unit
}

/// The first findings, and the number of further ones.
pub(super) fn findings(diagnosis: &Diagnosis) -> (Vec<Finding>, usize) {
    let mut listed = Vec::new();
    for group in diagnosis.by_cause() {
        listed.push(finding(group.cause, false));
        listed.extend(group.effects.iter().map(|effect| finding(effect, true)));
    }
    listed.truncate(MAX_FINDINGS);
    (listed, diagnosis.findings.len().saturating_sub(MAX_FINDINGS))
}

fn finding(finding: &strandline_client::Finding, effect: bool) -> Finding {
    Finding {
        urgency: finding.kind.urgency.to_string(),
        kind: finding.kind.name,
        title: finding.kind.title,
        what: finding.what.clone(),
        cure: finding.cure.clone(),
        effect,
    }
}

pub(super) fn moves(diagnosis: &Diagnosis) -> Moves {
    let listed = diagnosis.moves.iter().take(MAX_MOVES).map(|progress| Move {
        topic: progress.change.partition.topic.to_string(),
        partition: progress.change.partition.partition,
        from: progress.change.from.clone(),
        to: progress.change.to.clone(),
        copying: progress.copying,
        rule: progress.rule.clone(),
        bytes_left: progress.bytes_left,
    });
    Moves {
        count: diagnosis.moves.len(),
        bytes_left: diagnosis.moves.iter().map(|progress| progress.bytes_left).sum(),
        listed: listed.collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_space_is_rounded_to_two_digits() {
        let sizes = [0, 7, 99, 1_234, 98_765_432_100];
        assert_eq!(sizes.map(coarse), [0, 7, 99, 1_200, 98_000_000_000]);
    }
}
