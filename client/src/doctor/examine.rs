//! Finds problems of nodes. Pure.

use super::Finding;
use super::facts::Facts;
use super::kinds::*;
use super::{damage, listeners, partitions, racks, sign_on};
use crate::admin::nodes::{DiskHealth, NodeReport, NodeState, NodeStatus};
use crate::metadata::Broker;
use crate::verdict::{Evidence, NodeFault, node_facts};
use std::collections::{BTreeMap, BTreeSet};

/// Number of partitions, topics or keys that a finding names.
const NAMED: usize = 5;
/// Difference at which a clock is reported.
const CLOCK_MS: i64 = 5_000;
/// Time before the end of a certificate at which it is reported.
const EXPIRES_SOON_MS: i64 = 14 * 86_400_000;
/// Percentage of the limit of open files at which it is reported.
const FILES_PERCENT: u64 = 80;
/// The topic that exists while a restore of the ingest topics is unfinished.
const RESTORE_MARKER: &str = "ingest.restoring";

pub(super) fn all(facts: &Facts) -> Vec<Finding> {
    let mut findings = Vec::new();
    let evidence = Evidence::new(&facts.survey);
    quorum(facts, &evidence, &mut findings);
    partitions::examine(facts, &evidence, &mut findings);
    damage::examine(facts, &mut findings);
    for broker in &facts.survey.status.brokers {
        let status = facts.survey.nodes.iter().find(|status| status.id == broker.id);
        node(facts, broker, status, &mut findings);
        if let Some(report) = status.and_then(|status| status.report.as_ref()) {
            of_report(facts, broker.id, report, &mut findings);
        }
    }
    racks::examine(facts, &evidence, &mut findings);
    listeners::examine(&facts.survey, &mut findings);
    sign_on::examine(facts, &mut findings);
    mass_failure(facts, &mut findings);
    suspension(facts, &mut findings);
    clocks(facts, &mut findings);
    differences(facts, &mut findings);
    unfinished_restore(facts, &mut findings);
    findings
}

fn unfinished_restore(facts: &Facts, findings: &mut Vec<Finding>) {
    if facts.survey.topics.iter().any(|topic| &*topic.name == RESTORE_MARKER) {
        add(
            findings,
            &RESTORE_UNFINISHED,
            Vec::new(),
            format!(
                "a restore or a mirror has not completed the ingest topics, as the topic {RESTORE_MARKER} shows: \
                 gateways refuse events and queries"
            ),
            format!(
                "If no restore is running, restore the rest, or accept the topics as they are with \
                 `strandline topic delete {RESTORE_MARKER}`"
            ),
        );
    }
}

pub(super) fn add(
    findings: &mut Vec<Finding>,
    kind: &'static FindingKind,
    nodes: Vec<u64>,
    what: String,
    cure: impl Into<String>,
) {
    findings.push(Finding { kind, what, cure: cure.into(), nodes, effect_of: None });
}

/// Formats `node 3`, or `nodes 1, 2 and 3`.
pub(crate) fn nodes(ids: &[u64]) -> String {
    match ids {
        [] => "no node".to_owned(),
        [one] => format!("node {one}"),
        [some @ .., last] => {
            let some: Vec<String> = some.iter().map(u64::to_string).collect();
            format!("nodes {} and {last}", some.join(", "))
        }
    }
}

pub(crate) fn count(number: usize, thing: &str) -> String {
    format!("{number} {thing}{}", if number == 1 { "" } else { "s" })
}

/// Names the first items, and says how many more there are.
pub(crate) fn some<T: ToString>(items: &[T]) -> String {
    let named = items.iter().take(NAMED).map(ToString::to_string).collect::<Vec<_>>().join(", ");
    match items.len().saturating_sub(NAMED) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

fn capital(text: &str) -> String {
    let mut letters = text.chars();
    let first = letters.next().map(|letter| letter.to_uppercase().to_string()).unwrap_or_default();
    first + letters.as_str()
}

/// Formats bytes with a decimal unit.
pub(super) fn size(bytes: u64) -> String {
    let units = [(1_000_000_000_000, "TB"), (1_000_000_000, "GB"), (1_000_000, "MB")];
    match units.iter().find(|(unit, _)| bytes >= *unit) {
        Some((unit, name)) => format!("{:.1} {name}", bytes as f64 / *unit as f64),
        None => format!("{} kB", bytes / 1000),
    }
}

/// Whether a node runs and can be reached, as far as is known.
pub(super) fn is_up(facts: &Facts, id: u64) -> bool {
    let Some(broker) = facts.survey.status.brokers.iter().find(|broker| broker.id == id) else {
        return false;
    };
    !broker.fenced && node_facts(&facts.survey, broker).fault() != Some(NodeFault::Silent)
}

fn quorum(facts: &Facts, evidence: &Evidence<'_>, findings: &mut Vec<Finding>) {
    let status = &facts.survey.status;
    let down: Vec<u64> = status.voters.iter().copied().filter(|id| !is_up(facts, *id)).collect();
    let majority = status.voters.len() / 2 + 1;
    if !status.confirmed {
        let missing = match down.len() {
            0 => String::new(),
            _ => format!(" ({} may be down)", nodes(&down)),
        };
        add(
            findings,
            &NO_MAJORITY,
            down,
            format!(
                "node {} does not reach a majority of the voters ({}){missing}: no failed leader is replaced, and nothing \
                 can be changed",
                status.node_id,
                nodes(&status.voters)
            ),
            format!(
                "Start nodes until {majority} of the {} voters run, or repair the network between them. If their disks are \
                 lost for good, see `strandline cluster recover --help`",
                status.voters.len()
            ),
        );
    } else if status.voters.len() > 1 && evidence.cluster.spare_voters() == 0 {
        let failed: Vec<u64> =
            status.voters.iter().copied().filter(|id| !evidence.cluster.works(*id)).collect();
        let cure = match down.is_empty() {
            true if !failed.is_empty() => {
                format!("Get {} working again before you stop another node", nodes(&failed))
            }
            true => {
                "Add a node (`strandline serve --join`): three voters tolerate the loss of one".to_owned()
            }
            false => {
                // Without another node that could vote, only a replacement restores the spare voter.
                let can_vote = status.learners.iter().any(|id| is_up(facts, *id));
                let command = if can_vote { "remove-node" } else { "replace-node" };
                format!(
                    "Start {}. If it is lost for good, run `strandline cluster {command} {}`",
                    nodes(&down),
                    down[0]
                )
            }
        };
        add(
            findings,
            &NO_SPARE_VOTER,
            failed.clone(),
            format!(
                "{} of {} voters run, and {majority} are needed: if another one stops, no failed leader is replaced and \
                 nothing can be changed",
                status.voters.len() - failed.len(),
                status.voters.len()
            ),
            cure,
        );
    }
}

/// Whether another node has refused this one because it came back without its data directory.
fn is_wiped(facts: &Facts, id: u64) -> bool {
    facts.survey.nodes.iter().flat_map(|node| &node.report).any(|report| report.wiped_nodes.contains(&id))
}

fn node(facts: &Facts, broker: &Broker, status: Option<&NodeStatus>, findings: &mut Vec<Finding>) {
    let id = broker.id;
    let holds = partitions::held_by(facts, id);
    let report = status.and_then(|status| status.report.as_ref());
    let silent = status.filter(|status| status.report.is_none()).map(|status| status.unreachable.as_str());
    let reason = silent.filter(|why| !why.is_empty()).map(|why| format!(": {why}")).unwrap_or_default();
    let standby = status.is_some_and(|status| status.standby);
    // A node that has nothing left to do may be stopped for maintenance.
    let is_idle = holds == 0 && broker.draining || standby && !broker.draining;
    match (broker.fenced, report) {
        _ if facts.survey.is_in_state(id, NodeState::Replaced) => replaced(facts, broker, findings),
        (true, None) if is_idle => {}
        (true, _) if is_wiped(facts, id) => add(
            findings,
            &NODE_DOWN,
            vec![id],
            format!(
                "node {id} ({}) was started with an empty data directory, and the cluster has refused it",
                broker.peer
            ),
            format!(
                "If its volume is only not mounted, mount it and start the node again. If its data is lost, run \
                 `strandline cluster replace-node {id}` and start the node again; it then copies its data from the others"
            ),
        ),
        (true, None) => add(
            findings,
            &NODE_DOWN,
            vec![id],
            format!("node {id} ({}) does not run or cannot be reached{reason}", broker.peer),
            format!(
                "Start its service or its container. If it stops again, the last line of its log says why. \
                 If its disk or machine is lost, run `strandline cluster replace-node {id}`"
            ),
        ),
        (true, Some(report)) => add(
            findings,
            &NODE_STARTING,
            vec![id],
            format!(
                "node {id} has run for {} s, but has not caught up with the metadata or does not reach the controller",
                report.uptime_ms / 1000
            ),
            "Wait a moment after a start. If this lasts, its log names the node that it cannot reach",
        ),
        (false, None) if silent.is_some() => add(
            findings,
            &NO_REPORT,
            vec![id],
            format!("node {id} is in service, but gives no report{reason}"),
            "Upgrade the node if it runs an older release. Otherwise check the network to its peer address",
        ),
        _ => {}
    }
    if report.is_some_and(|report| report.is_cut_off) {
        add(
            findings,
            &NODE_CUT_OFF,
            vec![id],
            format!(
                "node {id} reaches no majority of the voters, or misses their decisions, so it refuses writes"
            ),
            format!(
                "Check the network and the name resolution from node {id} to the peer addresses of the others. Its log \
                 names the nodes that it misses"
            ),
        );
    }
    if let Some(why) = status.and_then(|status| status.slow.as_ref()) {
        add(
            findings,
            &NODE_SLOW,
            vec![id],
            format!(
                "node {id} is slow: {why}. Where enough other replicas are in sync, writes are acknowledged without its copy"
            ),
            "Check the disk, network and processors of its machine, and stop no other node meanwhile. It returns \
             automatically once it has kept up for a while",
        );
    }
    let cordoned = status.is_some_and(|status| status.cordoned);
    let (state, end) = match (broker.draining, standby, cordoned) {
        (true, _, _) => {
            ("being drained: it leads nothing and gives its replicas away", format!("drain {id} --undo"))
        }
        (_, true, _) => ("drained of its leaders: it only follows", format!("drain {id} --undo")),
        (_, _, true) => ("cordoned: it gets no new replicas", format!("uncordon {id}")),
        _ => return,
    };
    let cure = format!("`strandline cluster {end}` puts it back into service");
    let stopped = if broker.fenced && report.is_none() { ", and does not run" } else { "" };
    add(findings, &OUT_OF_SERVICE, vec![id], format!("node {id} is {state}{stopped}"), cure);
}

fn replaced(facts: &Facts, broker: &Broker, findings: &mut Vec<Finding>) {
    let id = broker.id;
    let what = format!(
        "node {id} ({}) is down, and the cluster does not need it: it has no replica and no vote",
        broker.peer
    );
    let cure = if is_wiped(facts, id) {
        format!(
            "It was started with an empty data directory, and the cluster has refused it. To let it join, run \
             `strandline cluster replace-node {id}` and start it again"
        )
    } else {
        format!(
            "Start it, and it returns. If it is gone for good, `strandline cluster remove-node {id}` removes it"
        )
    };
    add(findings, &NODE_REPLACED, vec![id], what, cure);
}

fn of_report(facts: &Facts, id: u64, report: &NodeReport, findings: &mut Vec<Finding>) {
    let wall_ms = facts.wall_ms;
    let disk = &report.disk;
    let kind = match disk.health {
        DiskHealth::Stalled => Some((
            &DISK_STALLED,
            "Check the disk and the kernel's log (`dmesg`). If it is broken, \
             replace it and run `strandline cluster replace-node {id}`",
        )),
        DiskHealth::Full => Some((
            &DISK_FULL,
            "Make room: shorten the retention of large topics (`strandline topic \
             alter TOPIC --config retention.ms=…`), enlarge the disk, or move replicas away (`strandline cluster drain \
             {id}`). The node accepts records again automatically. `strandline topic list --sizes` shows the largest topics",
        )),
        DiskHealth::NearlyFull => Some((
            &DISK_NEARLY_FULL,
            "Make room before it is full: shorten the retention of \
             large topics (`strandline topic alter TOPIC --config retention.ms=…`), enlarge the disk, or spread the \
             replicas (`strandline cluster rebalance`). `strandline topic list --sizes` shows the largest topics",
        )),
        DiskHealth::Slow => Some((
            &DISK_SLOW,
            "Find what else uses this disk (`iostat -x 1`), and check its health \
             (`smartctl -a`)",
        )),
        _ => None,
    };
    if let Some((kind, cure)) = kind {
        let space = format!("{} has {} free of {}", disk.path, size(disk.free_bytes), size(disk.total_bytes));
        // The node's own words end with what to do, if it has any.
        let (what, cure) = match disk.reason.rsplit_once("; ") {
            Some((what, cure)) => (what.to_owned(), capital(cure)),
            None => (space, cure.replace("{id}", &id.to_string())),
        };
        if disk.health == DiskHealth::Full && partitions::held_by(facts, id) == 0 {
            // No client fails, and moves or a shorter retention would free nothing.
            let cure = format!("Free space, or remove the node with `strandline cluster remove-node {id}`");
            add(
                findings,
                &DISK_NEARLY_FULL,
                vec![id],
                format!("on node {id}, which has no replica, {what}"),
                cure,
            );
        } else {
            add(findings, kind, vec![id], format!("on node {id}, {what}"), cure);
        }
    }
    if disk.orphaned_bytes > 0 {
        add(
            findings,
            &ORPHANED,
            vec![id],
            format!(
                "node {id} keeps {} of records that belong to no replica, in the directory orphaned of {}",
                size(disk.orphaned_bytes.max(1000)),
                disk.path
            ),
            "Move that directory to other storage if you need the space. It may have the only copy of records that an \
             election, a recovery or an accepted loss gave up, and of topics that were deleted while the node was down",
        );
    }
    for problem in &report.problems {
        let cure = format!("If that does not help, read the log of node {id}");
        add(findings, &NODE_PROBLEM, vec![id], format!("node {id}: {problem}"), cure);
    }
    if let Some(max) = report.open_files_max
        && report.open_files * 100 >= max * FILES_PERCENT
    {
        add(
            findings,
            &OPEN_FILES,
            vec![id],
            format!(
                "node {id} has {} of at most {max} files and connections open; at the limit it refuses connections and \
                 cannot write new segments",
                report.open_files
            ),
            "Raise the limit: LimitNOFILE=524288 in the systemd unit, or `ulimit -n`; then restart the node",
        );
    }
    for certificate in &report.certificates {
        let left_ms = certificate.expires_at_ms - wall_ms;
        if left_ms > EXPIRES_SOON_MS {
            continue;
        }
        let days = left_ms.unsigned_abs() / 86_400_000;
        let (kind, when) = match left_ms > 0 {
            true => (&CERTIFICATE_EXPIRES, format!("expires in {}", count(days as usize, "day"))),
            false => (&CERTIFICATE_EXPIRED, format!("expired {} ago", count(days as usize, "day"))),
        };
        add(
            findings,
            kind,
            vec![id],
            format!(
                "the certificate {} of node {id} for {} {when}; clients refuse it then",
                certificate.subject, certificate.listener
            ),
            "Issue a new one (`strandline cert --help`) and replace the file",
        );
    }
}

pub(super) fn reports(facts: &Facts) -> impl Iterator<Item = (u64, &NodeReport)> {
    facts.survey.nodes.iter().filter_map(|node| Some((node.id, node.report.as_ref()?)))
}

fn mass_failure(facts: &Facts, findings: &mut Vec<Finding>) {
    let survey = &facts.survey;
    let awaited = survey.counted_brokers().map(|broker| broker.id);
    let awaited: Vec<u64> = awaited.filter(|id| survey.is_in_state(*id, NodeState::Awaited)).collect();
    if awaited.is_empty() {
        return;
    }
    let what = format!(
        "{} of {} nodes are away together, so the cluster does not replace {}: the cause is probably a network or a \
         power supply, and copying would overload the other nodes",
        survey.counted_brokers().filter(|broker| broker.fenced).count(),
        survey.counted_brokers().count(),
        nodes(&awaited)
    );
    let cure = end_mass_failure(&awaited);
    add(findings, &HALF_AWAY, awaited, what, cure);
}

/// Returns the cure for nodes that are not replaced because half of the nodes are away.
pub(crate) fn end_mass_failure(awaited: &[u64]) -> String {
    let ids: Vec<String> = awaited.iter().map(u64::to_string).collect();
    format!(
        "Start {}, or repair the network or the power. If the machines are lost, add nodes until more than half of all \
         nodes run, or run `strandline cluster replace-node {}`",
        nodes(awaited),
        ids.join(" ")
    )
}

fn suspension(facts: &Facts, findings: &mut Vec<Finding>) {
    let suspended = facts.survey.nodes.iter().filter(|node| node.replacement_suspended).map(|node| node.id);
    let ids: Vec<u64> = suspended.filter(|id| !facts.survey.is_in_state(*id, NodeState::Replaced)).collect();
    if !ids.is_empty() {
        let what = format!("the replicas of {} are not replaced, however long a node is down", nodes(&ids));
        let cure = "When the planned work is done, run `strandline cluster resume-replacement`";
        add(findings, &REPLACEMENT_SUSPENDED, ids, what, cure);
    }
}

fn clocks(facts: &Facts, findings: &mut Vec<Finding>) {
    let mut times: Vec<i64> = reports(facts).map(|(_, report)| report.wall_clock_ms).collect();
    times.sort_unstable();
    let Some(median) = times.get(times.len().saturating_sub(1) / 2).copied() else { return };
    for (id, report) in reports(facts) {
        let ahead_ms = report.wall_clock_ms - median;
        if ahead_ms.abs() > CLOCK_MS {
            let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
            add(
                findings,
                &CLOCK,
                vec![id],
                format!(
                    "the clock of node {id} is {} s {direction} those of the other nodes; its records get wrong \
                     timestamps, and beyond 60 s it deletes no records by age",
                    ahead_ms.abs() / 1000
                ),
                "Start the time synchronisation of that machine (`timedatectl set-ntp true`)",
            );
        }
    }
}

fn differences(facts: &Facts, findings: &mut Vec<Finding>) {
    let open: Vec<u64> =
        reports(facts).filter(|(_, report)| report.open_to_strangers).map(|(id, _)| id).collect();
    if !open.is_empty() {
        add(
            findings,
            &OPEN_TO_STRANGERS,
            open.clone(),
            format!(
                "{} can be reached from other machines without authentication: anyone who reaches the ports can read, change and \
                 delete everything",
                nodes(&open)
            ),
            "Require authentication and TLS (the manual's page operate/security), or let only known machines through the \
             firewall",
        );
    }
    let mut versions: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    let mut keys: BTreeSet<&str> = BTreeSet::new();
    for (id, report) in reports(facts) {
        versions.entry(&report.version).or_default().push(id);
        // Older nodes mark no keys. Their values are compared for the keys that any other node marks.
        keys.extend(report.same_everywhere.iter().map(String::as_str));
    }
    if versions.len() > 1 {
        let by_version: Vec<String> =
            versions.iter().map(|(version, ids)| format!("{version} on {}", nodes(ids))).collect();
        add(
            findings,
            &VERSIONS_DIFFER,
            Vec::new(),
            format!("the nodes run different programs: {}", by_version.join("; ")),
            "Install the newest one on all nodes, one node after another",
        );
    } else if let Some(versions) = facts.versions.filter(|versions| versions.used < versions.possible) {
        add(
            findings,
            &UPGRADE,
            Vec::new(),
            format!(
                "the cluster uses metadata version {}, although all nodes support {}: new features are off",
                versions.used, versions.possible
            ),
            "When you are sure not to return to the previous release, run `strandline cluster upgrade`",
        );
    }
    let differing: Vec<String> = keys.into_iter().filter_map(|key| difference(facts, key)).collect();
    if !differing.is_empty() {
        add(
            findings,
            &CONFIG_DIFFERS,
            Vec::new(),
            format!("these keys should be the same on all nodes: {}", some(&differing)),
            "Correct the configuration files, and restart these nodes one after another",
        );
    }
}

/// Describes the values of a key if the nodes do not agree.
fn difference(facts: &Facts, key: &str) -> Option<String> {
    let mut values: BTreeMap<Option<&str>, Vec<u64>> = BTreeMap::new();
    for (id, report) in reports(facts) {
        values.entry(report.config.get(key).map(String::as_str)).or_default().push(id);
    }
    let described: Vec<String> = values
        .iter()
        .map(|(value, ids)| format!("{} on {}", value.unwrap_or("the default"), nodes(ids)))
        .collect();
    (values.len() > 1).then(|| format!("{key} ({})", described.join(", ")))
}
