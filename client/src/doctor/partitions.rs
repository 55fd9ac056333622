//! Finds what is wrong with partitions. Pure.

use super::Finding;
use super::examine::{add, count, is_up, nodes, reports, size, some};
use super::facts::Facts;
use super::kinds::*;
use super::lag::{self, Progress};
use crate::admin::nodes::{DiskHealth, NodeReport};
use crate::admin::replicas::MoveProgress;
use crate::metadata::{Broker, PartitionDescription};
use crate::verdict::{Evidence, MIN_INSYNC_REPLICAS, NodeFault, configured_minimum};
use std::collections::{BTreeMap, BTreeSet};

/// Number of replicas on a node, of partitions that this user may describe.
pub(super) fn held_by(facts: &Facts, id: u64) -> usize {
    let partitions = facts.survey.topics.iter().flat_map(|topic| &topic.partitions);
    partitions.filter(|partition| partition.replicas.contains(&id)).count() + facts.survey.hidden_partitions()
}

/// Says how a topic gets more replicas than its configured minimum.
fn gain_spare(facts: &Facts, topic: &str, replicas: usize, configured: usize) -> String {
    let alter = format!("strandline topic alter {topic}");
    if replicas > 2 {
        return format!("Lower the minimum: `{alter} --config {MIN_INSYNC_REPLICAS}={}`", replicas - 1);
    }
    let nodes = facts.survey.counted_brokers().filter(|broker| !broker.draining).count();
    let node = if nodes > 2 { "" } else { "a node, then " };
    let mut cure = format!("Add {node}a replica: `{alter} --replication 3`");
    if configured > 2 {
        cure += &format!(", and lower the minimum: `{alter} --config {MIN_INSYNC_REPLICAS}=2`");
    }
    cure
}

pub(super) fn examine(facts: &Facts, evidence: &Evidence<'_>, findings: &mut Vec<Finding>) {
    let cluster = &evidence.cluster;
    let mut leaderless = vec![];
    let mut unserved: BTreeMap<(u64, NodeFault), Vec<String>> = BTreeMap::new();
    let mut unwritable: BTreeSet<u64> = BTreeSet::new();
    let mut refusing = vec![];
    let mut at_minimum = vec![];
    let mut under = vec![];
    let mut could_lead = BTreeSet::new();
    let mut missing: BTreeSet<u64> = BTreeSet::new();
    let mut single = Vec::new();
    let mut without_spare = Vec::new();
    let mut too_few = Vec::new();
    let mut most_intended = 0;
    let mut spare_cure = None;
    for topic in &facts.survey.topics {
        let mut largest = 0;
        // The fewest replicas of a partition that needs all of them.
        let mut fewest_needed = None;
        for partition in &topic.partitions {
            let name = format!("{}-{}", topic.name, partition.partition);
            let known = evidence.partition(topic, partition);
            let health = cluster.partition(&known);
            largest = largest.max(known.intended);
            if known.minimum >= known.intended.max(2) {
                fewest_needed = Some(known.intended.min(fewest_needed.unwrap_or(usize::MAX)));
            }
            if let Some(leader_and_fault) = partition.leader.zip(health.unserved) {
                unserved.entry(leader_and_fault).or_default().push(name.clone());
            }
            if health.refuses_writes || health.is_at_minimum {
                unwritable.extend(partition.replicas.iter().filter(|id| !cluster.is_writable(&known, **id)));
            }
            if partition.leader.is_none() {
                // A member that runs has crashed, and waits for another replica to compare logs with.
                let awaited = match partition.elr.iter().all(|id| is_up(facts, *id)) {
                    true => &partition.replicas,
                    false => &partition.elr,
                };
                could_lead.extend(awaited.iter().filter(|id| !is_up(facts, **id)));
                leaderless.push(name.clone());
            } else if health.refuses_writes {
                refusing.push(format!("{name} has {} of {}", health.writable, known.minimum));
                too_few.push(partition);
            } else if health.is_at_minimum {
                at_minimum.push(name.clone());
            }
            if health.is_under_replicated {
                missing.extend(partition.replicas.iter().filter(|id| !cluster.is_whole(&known, **id)));
                under.push(format!("{name} has {} of {}", health.whole, known.intended));
            }
        }
        most_intended = most_intended.max(largest);
        if largest == 1 {
            single.push(topic.name.to_string());
        }
        if let Some(replicas) = fewest_needed {
            without_spare.push(topic.name.to_string());
            spare_cure
                .get_or_insert_with(|| gain_spare(facts, &topic.name, replicas, configured_minimum(topic)));
        }
    }
    hidden(facts, leaderless.len(), under.len(), findings);
    not_served(facts, &unserved, findings);
    let missing: Vec<u64> = missing.into_iter().collect();
    let unwritable: Vec<u64> = unwritable.into_iter().collect();
    if !leaderless.is_empty() {
        let able: Vec<u64> = could_lead.into_iter().collect();
        add(
            findings,
            &NO_LEADER,
            able.clone(),
            format!(
                "{} cannot be read or written, because no running replica is known to have all records: {}",
                count(leaderless.len(), "partition"),
                some(&leaderless)
            ),
            format!(
                "Start {}. If that is impossible, `strandline topic elect-leader TOPIC --unclean` shows which records \
                 would be lost, and how to give them up",
                match able.is_empty() {
                    true => "the nodes that hold the replicas".to_owned(),
                    false => nodes(&able),
                }
            ),
        );
    }
    if !refusing.is_empty() {
        add(
            findings,
            &REFUSES_WRITES,
            unwritable.clone(),
            format!(
                "{} cannot take writes with acks=all, with a full leader or fewer replicas in sync than \
                 min.insync.replicas: {}",
                count(refusing.len(), "partition"),
                some(&refusing)
            ),
            allow_writes(facts, &too_few, &unwritable, most_intended),
        );
    }
    if !at_minimum.is_empty() {
        add(
            findings,
            &AT_MINIMUM,
            unwritable.clone(),
            format!(
                "{} will refuse writes if another replica fails: {}",
                count(at_minimum.len(), "partition"),
                some(&at_minimum)
            ),
            match unwritable.is_empty() {
                true => format!("Stop no other node yet. {}", restore(facts, &[], most_intended)),
                false => format!("Get {} in sync again before you stop another node", nodes(&unwritable)),
            },
        );
    }
    if !under.is_empty() {
        let what = format!(
            "replicas are out of sync or lack records in {}: {}",
            count(under.len(), "partition"),
            some(&under)
        );
        add(findings, &UNDER_REPLICATED, missing.clone(), what, restore(facts, &missing, most_intended));
    }
    if let Some(cure) = spare_cure {
        let what = format!(
            "{} will refuse writes with acks=all as soon as a node stops, even for a restart, because \
             min.insync.replicas needs all replicas: {}",
            count(without_spare.len(), "topic"),
            some(&without_spare)
        );
        add(findings, &NO_SPARE_REPLICA, Vec::new(), what, cure);
    }
    if !single.is_empty() && facts.survey.counted_brokers().count() > 1 {
        add(
            findings,
            &ONE_REPLICA,
            Vec::new(),
            format!("the loss of one disk loses {}: {}", count(single.len(), "topic"), some(&single)),
            "`strandline topic alter TOPIC --replication 3` adds replicas",
        );
    }
}

/// Reports the partitions whose leader does not serve them. A missing listener and damaged records have findings of their
/// own, which say whom they affect.
fn not_served(
    facts: &Facts,
    unserved: &BTreeMap<(u64, NodeFault), Vec<String>>,
    findings: &mut Vec<Finding>,
) {
    for ((id, fault), partitions) in unserved {
        let cure = match fault {
            NodeFault::NoKafkaListener | NodeFault::RecordsMissing => continue,
            NodeFault::LogUnusable => format!("The log of node {id} names the error. The node keeps trying"),
            _ if !facts.survey.status.confirmed => {
                "Restore the majority, and stop no node meanwhile".to_owned()
            }
            _ => {
                format!("If no other replica takes over within seconds, stop node {id} or repair its network")
            }
        };
        let what = format!(
            "node {id} {fault}, but leads {}: {}",
            count(partitions.len(), "partition"),
            some(partitions)
        );
        add(findings, &NOT_SERVED, vec![*id], what, cure);
    }
}

/// Findings about partitions that the survey lacks, from the counts of all partitions. `leaderless` and `under`
/// are the numbers of those that the other findings name.
fn hidden(facts: &Facts, leaderless: usize, under: usize, findings: &mut Vec<Finding>) {
    let hidden = facts.survey.hidden_partitions();
    let [leaderless, under] =
        [(facts.survey.status.leaderless, leaderless), (facts.survey.status.under_replicated, under)]
            .map(|(all, named)| (all as usize).saturating_sub(named).min(hidden));
    let kinds = [
        (leaderless, &NO_LEADER, "cannot be read or written, because no replica with all records runs"),
        (under, &UNDER_REPLICATED, "have fewer replicas in sync than they should have"),
    ];
    for (number, kind, what) in kinds.into_iter().filter(|(number, ..)| *number > 0) {
        let what = format!("{} that could not be examined {what}", count(number, "partition"));
        let cure = "Repeat this as a user who may describe all topics (`strandline acl add --user NAME --topic '*' \
                    --allow describe`): it then names the partitions and what to do";
        add(findings, kind, Vec::new(), what, cure);
    }
}

/// Those of these nodes whose disks take no records.
fn broken_disks(facts: &Facts, among: &[u64]) -> Vec<u64> {
    let cannot_write = |(id, report): (u64, &NodeReport)| {
        let is_broken = matches!(report.disk.health, DiskHealth::Full | DiskHealth::Stalled);
        (is_broken && among.contains(&id)).then_some(id)
    };
    reports(facts).filter_map(cannot_write).collect()
}

/// Cure for missing replicas.
fn restore(facts: &Facts, missing: &[u64], most_intended: usize) -> String {
    let broken = broken_disks(facts, missing);
    if !broken.is_empty() {
        return format!("The disk of {} takes no records: see there", nodes(&broken));
    }
    let is_slow = |id: &u64| facts.survey.nodes.iter().any(|node| node.id == *id && node.slow.is_some());
    if !missing.is_empty() && missing.iter().all(is_slow) {
        return format!("The replicas of {} return when it is no longer slow: see there", nodes(missing));
    }
    // Other moves wait for something that the cures below name.
    let copying: Vec<&MoveProgress> = facts.moves.iter().filter(|progress| progress.copying).collect();
    if !copying.is_empty() {
        let left: Option<u64> = copying.iter().map(|progress| progress.bytes_left).sum();
        let left = left.map(|bytes| format!(", {} left", size(bytes))).unwrap_or_default();
        return format!(
            "The cluster is copying replicas ({}{left}): wait. `strandline cluster moves` shows the progress",
            count(copying.len(), "move")
        );
    }
    let down: Vec<u64> = missing.iter().copied().filter(|id| !is_up(facts, *id)).collect();
    if !down.is_empty() {
        let ids: Vec<String> = down.iter().map(u64::to_string).collect();
        return format!(
            "Start {}. If {} lost, run `strandline cluster replace-node {}`. Other nodes take over only replicas for \
             which their disks have room",
            nodes(&down),
            if down.len() == 1 { "it is" } else { "they are" },
            ids.join(" ")
        );
    }
    if let Some(shortfall) = facts.survey.shortfalls.iter().find(|shortfall| shortfall.is_of_closed_nodes())
        && missing.is_empty()
    {
        return shortfall.cure.clone();
    }
    let cordoned = |id: u64| facts.survey.nodes.iter().any(|node| node.id == id && node.cordoned);
    let takes = |broker: &&Broker| !broker.fenced && !broker.draining && !cordoned(broker.id);
    let able = facts.survey.status.brokers.iter().filter(takes).count();
    match able < most_intended {
        true => format!(
            "Only {} can hold replicas, and {most_intended} are needed: add a node, or end the cordon or drain of one",
            count(able, "node")
        ),
        false if missing.is_empty() => {
            "If no copy begins within seconds, no healthy disk has room for the missing \
                                        replicas: free space, or add a node"
                .to_owned()
        }
        false => missing.iter().map(|id| progress(facts, *id)).collect::<Vec<_>>().join(". "),
    }
}

/// Says how the replicas of a running node get on.
fn progress(facts: &Facts, id: u64) -> String {
    const CHECK: &str = "check its disk, and its network to the leaders";
    let report = reports(facts).find_map(|(node, report)| (node == id).then_some(report));
    let seconds = lag::INTERVAL.as_secs();
    match (report, facts.progress.get(&id)) {
        (Some(report), _) if report.is_cut_off => format!("Node {id} is cut off: see there"),
        (Some(report), _) if !report.unopened.is_empty() => {
            format!("Node {id} cannot open the logs of {}; its log names the error", some(&report.unopened))
        }
        (_, Some(Progress::CatchingUp { records_left })) => {
            format!("Node {id} is catching up, with {records_left} records left: wait")
        }
        (_, Some(Progress::Trailing)) => format!(
            "Node {id} is less than {seconds} s behind its leaders, but has not rejoined. If this lasts, {CHECK}"
        ),
        (_, Some(Progress::Behind { records })) => format!(
            "Node {id} is {records} records behind, and has not come closer within {seconds} s. If this lasts, {CHECK}"
        ),
        (Some(report), None) if report.damaged_ranges.iter().any(|range| !range.is_lost) => {
            format!("Node {id} is repairing damaged records: see there")
        }
        (_, None) => format!("Node {id} runs, but is not in sync. If this lasts, {CHECK}"),
    }
}

/// Cure for partitions with too few in-sync replicas.
fn allow_writes(
    facts: &Facts,
    partitions: &[&PartitionDescription],
    missing: &[u64],
    most_intended: usize,
) -> String {
    let is_up = |id: &u64| is_up(facts, *id);
    // They hold every record that was acknowledged, and may lead as long as the minimum is not lowered.
    let eligible: BTreeSet<u64> = partitions.iter().flat_map(|p| &p.elr).copied().filter(is_up).collect();
    let eligible: Vec<u64> = eligible.into_iter().collect();
    if !broken_disks(facts, missing).is_empty() {
        return restore(facts, missing, most_intended);
    }
    if !eligible.is_empty() {
        let leaders: BTreeSet<u64> = partitions.iter().filter_map(|partition| partition.leader).collect();
        let eligible = nodes(&eligible);
        let leaders = nodes(&Vec::from_iter(leaders));
        return format!(
            "All records are also on {eligible}: check the network from there to {leaders}. If {leaders} cannot be reached, \
             stop it, and others lead. Do not lower min.insync.replicas, or only {leaders} could lead"
        );
    }
    let down: Vec<u64> = missing.iter().copied().filter(|id| !is_up(id)).collect();
    if down.is_empty() {
        return restore(facts, missing, most_intended);
    }
    format!(
        "Start {}. Until then, `strandline topic alter TOPIC --config min.insync.replicas=1` allows writes that the loss of \
         one disk can take away",
        nodes(&down)
    )
}
