//! Marks the findings that are effects of others, so that one cause is shown once. Pure.

use super::facts::Facts;
use super::kinds::*;
use super::{Finding, FindingCause};

/// Kinds that explain why their nodes do not do their part, the deepest cause first.
static CAUSES: [&FindingKind; 9] = [
    &RACK_DOWN,
    &NODE_DOWN,
    &DISK_STALLED,
    &NODE_CUT_OFF,
    &NODE_STARTING,
    &NODE_SLOW,
    &NO_REPORT,
    &DISK_FULL,
    &RECORDS_DAMAGED,
];

/// Kinds that pass when the nodes that they name work again.
static EFFECTS: [&FindingKind; 14] = [
    &NO_LEADER,
    &NOT_SERVED,
    &REFUSES_WRITES,
    &NODE_DOWN,
    &NODE_CUT_OFF,
    &NODE_STARTING,
    &NODE_SLOW,
    &NO_SPARE_VOTER,
    &AT_MINIMUM,
    &UNDER_REPLICATED,
    &DISK_SLOW,
    &NO_REPORT,
    &CLIENTS_HELD_BACK,
    &CLIENTS_SLOWED,
];

/// Sets [`Finding::effect_of`]. The findings are in the order in which they are shown.
pub(super) fn link(facts: &Facts, findings: &mut [Finding]) {
    for at in 0..findings.len() {
        if !EFFECTS.contains(&findings[at].kind) {
            continue;
        }
        if let Some(cause) = cause_of(facts, findings, &findings[at]).filter(|cause| *cause != at) {
            let cause = &findings[cause];
            findings[at].effect_of = Some(FindingCause { kind: cause.kind, nodes: cause.nodes.clone() });
        }
    }
}

/// Returns the position of the finding that explains `effect`. Of several, it is the last one, so that the reader has
/// met them all.
fn cause_of(facts: &Facts, findings: &[Finding], effect: &Finding) -> Option<usize> {
    if *effect.kind == DISK_SLOW {
        return findings
            .iter()
            .position(|finding| *finding.kind == NODE_SLOW && finding.nodes == effect.nodes);
    }
    // Without a majority no node is fenced and no leader replaced, so the other signs follow from that.
    if let Some(at) = findings.iter().position(|finding| *finding.kind == NO_MAJORITY)
        && *effect.kind != NODE_DOWN
    {
        return Some(at);
    }
    let mut last = None;
    for id in &effect.nodes {
        match deepest_cause(findings, *id) {
            Some(at) => last = last.max(Some(at)),
            None if receives_replicas(facts, *id) => {}
            None => return None,
        }
    }
    last
}

fn deepest_cause(findings: &[Finding], node: u64) -> Option<usize> {
    CAUSES.iter().find_map(|kind| {
        findings.iter().position(|finding| finding.kind == *kind && finding.nodes.contains(&node))
    })
}

/// Whether a node lacks records only because it takes the place of another.
fn receives_replicas(facts: &Facts, node: u64) -> bool {
    let mut changes = facts.moves.iter().map(|progress| &progress.change);
    changes.any(|change| change.to.contains(&node) && !change.from.contains(&node))
}
