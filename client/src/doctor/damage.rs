//! Finds damaged and lost records in the reports of the nodes. Pure.

use super::Finding;
use super::examine::{add, nodes, reports, some};
use super::facts::Facts;
use super::kinds::{RECORDS_DAMAGED, RECORDS_LOST};
use std::collections::{BTreeMap, BTreeSet};
use strandline_wire::shell;

pub(super) fn examine(facts: &Facts, findings: &mut Vec<Finding>) {
    let mut lost: BTreeMap<_, (BTreeSet<_>, BTreeSet<_>)> = BTreeMap::new();
    for (id, report) in reports(facts) {
        let mut damaged = Vec::new();
        for range in &report.damaged_ranges {
            let first = range.offsets.start;
            let last = range.offsets.end.saturating_sub(1);
            if range.is_lost {
                let (ids, offsets) = lost.entry((&range.partition, range.in_bucket)).or_default();
                ids.insert(id);
                offsets.insert((first, last));
            } else {
                damaged.push(format!("offsets {first} to {last} of {} ({})", range.partition, range.detail));
            }
        }
        if !damaged.is_empty() {
            let cure = format!(
                "The repair needs no command. If it waits for a node, start that node with its data, which may be the \
                 only good copy. Check the disk of node {id}"
            );
            let what = format!("node {id} is repairing {}", some(&damaged));
            add(findings, &RECORDS_DAMAGED, vec![id], what, cure);
        }
    }
    for ((tp, in_bucket), (ids, offsets)) in lost {
        let ids = Vec::from_iter(ids);
        let offsets: Vec<String> = offsets.iter().map(|(first, last)| format!("{first} to {last}")).collect();
        let (place, waiting, more) = match in_bucket {
            true => (
                "missing or damaged in the bucket".to_owned(),
                "",
                "If you have a copy of their objects, put it back instead",
            ),
            false => (
                format!("damaged on {}", nodes(&ids)),
                " and new replicas",
                "The damaged files are kept in the directory orphaned",
            ),
        };
        let what = format!(
            "offsets {} of topic {}, partition {} are {place}, and the cluster has no good copy. Readers{waiting} \
             wait there; all other records are served",
            some(&offsets),
            tp.topic,
            tp.partition
        );
        let cure = format!(
            "`strandline topic accept-loss --yes {}` gives up these records, so that readers pass them. {more}",
            shell::operand(&format!("{}:{}", tp.topic, tp.partition))
        );
        add(findings, &RECORDS_LOST, ids, what, cure);
    }
}
