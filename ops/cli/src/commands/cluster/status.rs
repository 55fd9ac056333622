//! `strandline cluster status`.

use crate::cli::parse_time;
use crate::commands::watch::{POLL_INTERVAL, Steps, bytes_left};
use crate::exit::{Exit, Failure};
use crate::output::{Output, grouped, human_bytes};
use crate::table::{facts, list, or_dash, table};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_client::{
    Admin, Broker, ClusterStatus, DiskHealth, DiskReport, ListenerReport, MoveProgress, NodeFault, NodeState,
    NodeStatus, Shortfall, StopCheck, Unserved, Verdict,
};
use tokio::time::Instant;

/// Time for the list of moves. Without it the status is still shown.
const MOVES_TIMEOUT: Duration = Duration::from_secs(3);
/// Least time for one verdict while waiting. A node that hangs delays it by seconds.
const VERDICT_TIME: Duration = Duration::from_secs(5);
/// Number of partitions that the text names for a shortfall.
const NAMED_PARTITIONS: usize = 5;

/// Show the nodes, the metadata leader and the health of the partitions
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline cluster status
    strandline cluster status --json | jq .under_replicated
    strandline cluster status --wait                    until the cluster is healthy, for at most 5 minutes
    strandline cluster status --wait=30s

The cluster is healthy if every node works, every client is served, no partition is under-replicated, and `cluster
doctor` has no critical finding. A partition is under-replicated if fewer replicas are in sync and have all records
than it should have. A node that has been replaced does not count. Every voter must have registered as a node, so
--wait also waits for a new cluster, and may begin before its nodes start.

If the cluster deliberately keeps fewer or less safely placed replicas than it could, as for a cordon, the status names
that shortfall and the command that ends it.

Faults of a node (`fault` with --json):
    down               it is out of service, and does not respond; other nodes have its work
    starting           it responds, but is not in service yet
    silent             it is in service and not marked as slow, but gives no report within 1.5 s
    cut-off            it reaches no majority of the voters
    disk-stalled       an operation of its disk has not returned
    no-kafka-listener  it has no Kafka listener, but another node has one
    log-unusable       it cannot open the log of a partition that it leads
    records-missing    it leads a partition in which it has damaged offsets

A node that is silent, cut off or stalled serves neither the partitions that it leads nor its groups. A \
missing Kafka listener makes the cluster unhealthy only if the node leads or coordinates, and some node has \
had a Kafka request since its start.

The status also names the nodes and racks that cannot stop now, if you may describe every topic. With \
--json, `loss_would_stop` has the reasons.

Exits with 0 whenever a node responds, even if the cluster is not healthy: check the output. With --wait, exits
with 1 if the cluster is not healthy in time.")]
pub struct StatusArgs {
    /// Wait until the cluster is healthy [default: 5m]
    #[arg(
        long,
        value_name = "TIME",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "5m",
        value_parser = parse_time
    )]
    wait: Option<Duration>,
}

impl StatusArgs {
    pub fn waits(&self) -> bool {
        self.wait.is_some()
    }
}

/// The verdict in the form in which it is shown, and the moves under way.
#[derive(Debug, Default)]
struct Details {
    nodes: Vec<NodeStatus>,
    moves: Vec<MoveProgress>,
    /// Reasons why the cluster is not healthy.
    reasons: Vec<String>,
    faults: BTreeMap<u64, NodeFault>,
    states: BTreeMap<u64, NodeState>,
    shortfalls: Vec<Shortfall>,
    unserved: Vec<Unserved>,
    node_losses: BTreeMap<u64, StopCheck>,
    rack_losses: BTreeMap<String, StopCheck>,
}

impl Details {
    fn of(verdict: Verdict, moves: Vec<MoveProgress>) -> Details {
        let ids = verdict.status.brokers.iter().map(|broker| broker.id);
        Details {
            moves,
            reasons: verdict.reasons(),
            faults: ids.clone().filter_map(|id| Some((id, verdict.fault(id)?))).collect(),
            states: ids.filter_map(|id| Some((id, verdict.state(id)?))).collect(),
            shortfalls: verdict.shortfalls,
            nodes: verdict.nodes,
            unserved: verdict.unserved,
            node_losses: verdict.node_losses,
            rack_losses: verdict.rack_losses,
        }
    }

    fn node(&self, id: u64) -> Option<&NodeStatus> {
        self.nodes.iter().find(|node| node.id == id)
    }

    fn listeners(&self, id: u64) -> &[ListenerReport] {
        self.node(id).and_then(|node| node.report.as_ref()).map_or(&[], |report| &report.listeners)
    }

    fn disk(&self, id: u64) -> Option<&DiskReport> {
        self.node(id)?.report.as_ref().map(|report| &report.disk)
    }
}

pub async fn run(args: &StatusArgs, admin: &Admin, out: Output) -> Result<(), Failure> {
    // Nodes of an older release do not list their moves.
    let moves = async { tokio::time::timeout(MOVES_TIMEOUT, admin.moves()).await.ok()?.ok() };
    let (verdict, moves) = match args.wait {
        Some(limit) => (wait(limit, admin, out).await?, moves.await),
        None => {
            let (verdict, moves) = futures::join!(admin.verdict(), moves);
            (verdict?, moves)
        }
    };
    let status = ClusterStatus {
        under_replicated: verdict.under_replicated_count() as u32,
        leaderless: verdict.leaderless_count() as u32,
        ..verdict.status.clone()
    };
    let details = Details::of(verdict, moves.unwrap_or_default());
    out.show(&document(&status, &details), || page(&status, &details))?;
    match args.wait {
        Some(limit) if !details.reasons.is_empty() => Err(not_healthy(limit, &details.reasons.join(", "))),
        _ => Ok(()),
    }
}

/// Returns the first verdict that is healthy, or the last one within `limit`.
///
/// # Errors
/// No node responds, so there is no status to show.
async fn wait(limit: Duration, admin: &Admin, out: Output) -> Result<Verdict, Failure> {
    let deadline = Instant::now() + limit;
    let mut steps = Steps::new(out);
    let mut last = None;
    loop {
        // While nodes restart, the one that is asked may be the one that is down.
        let left = deadline.saturating_duration_since(Instant::now()).max(VERDICT_TIME);
        let response = tokio::time::timeout(left, admin.verdict()).await;
        let is_late = Instant::now() >= deadline;
        let wrong = match response {
            Ok(Ok(verdict)) if verdict.is_healthy() => {
                steps.end();
                return Ok(verdict);
            }
            Ok(Ok(verdict)) => last.insert(verdict).reasons().join(", "),
            Ok(Err(error)) if error.is_retriable() => error.to_string(),
            Ok(Err(error)) => return Err(error.into()),
            Err(_) => "no node responds".to_owned(),
        };
        if is_late {
            steps.end();
            return last.ok_or_else(|| not_healthy(limit, &wrong));
        }
        steps.show(&format!("waiting: {wrong}"), "");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn not_healthy(limit: Duration, why: &str) -> Failure {
    let seconds = limit.as_secs_f64();
    Failure::new(Exit::Failure, format_args!("the cluster is not healthy after {seconds} s: {why}"))
        .hint("`strandline cluster doctor` says what to do")
}

/// The state of a node in words.
fn state(broker: &Broker, details: &Details) -> String {
    let recorded = details.states.get(&broker.id);
    if recorded == Some(&NodeState::Replaced) {
        return "replaced".to_owned();
    }
    let mut words = vec![match (broker.fenced, broker.draining) {
        (true, _) => "down",
        (false, true) => "draining",
        (false, false) => "up",
    }];
    if recorded == Some(&NodeState::Awaited) {
        words.push("awaited");
    }
    match details.faults.get(&broker.id) {
        Some(NodeFault::Silent) => words.push("not responding"),
        Some(NodeFault::CutOff) => words.push("cut off"),
        _ => {}
    }
    if details.node(broker.id).is_some_and(|node| node.standby && !broker.draining) {
        words.push("leads nothing");
    }
    if details.node(broker.id).is_some_and(|node| node.slow.is_some()) {
        words.push("slow");
    }
    if details.node(broker.id).is_some_and(|node| node.cordoned) {
        words.push("cordoned");
    }
    if details.node(broker.id).is_some_and(|node| node.replacement_suspended) {
        words.push("replacement suspended");
    }
    words.extend(details.disk(broker.id).and_then(|disk| match disk.health {
        DiskHealth::NearlyFull => Some("disk nearly full"),
        DiskHealth::Full => Some("disk full"),
        DiskHealth::Slow => Some("disk slow"),
        DiskHealth::Stalled => Some("disk stalled"),
        _ => None,
    }));
    words.join(", ")
}

fn document(status: &ClusterStatus, details: &Details) -> Value {
    let count = |id: u64| status.leaders.iter().find(|count| count.broker_id == id);
    let disk = |id: u64| {
        details.disk(id).map(|disk| {
            json!({
                "path": disk.path, "health": disk.health.to_string(), "free_bytes": disk.free_bytes,
                "total_bytes": disk.total_bytes, "reason": disk.reason,
            })
        })
    };
    let brokers: Vec<Value> = status
        .brokers
        .iter()
        .map(|broker| {
            let node = details.node(broker.id);
            let listeners = details.listeners(broker.id).iter().map(|listener| {
                json!({
                    "name": listener.name, "protocol": listener.protocol, "bound": listener.bound,
                    "advertised": listener.advertised, "security_protocol": listener.security_protocol,
                })
            });
            json!({
                "id": broker.id, "grpc": broker.grpc, "peer": broker.peer, "rack": broker.rack,
                "kafka": broker.kafka, "http": broker.http,
                "fenced": broker.fenced, "draining": broker.draining, "epoch": broker.epoch,
                "leads": count(broker.id).map_or(0, |c| c.leads),
                "replicas": count(broker.id).map_or(0, |c| c.replicas),
                "state": state(broker, details), "cordoned": node.map(|node| node.cordoned),
                "standby": node.map(|node| node.standby), "slow": node.and_then(|node| node.slow.as_ref()),
                "replacement_suspended": node.map(|node| node.replacement_suspended),
                "node_state": details.states.get(&broker.id).map(|state| state.name()),
                "fault": details.faults.get(&broker.id).map(|fault| fault.name()),
                "loss_would_stop": details.node_losses.get(&broker.id).map(StopCheck::reasons),
                "disk": disk(broker.id), "listeners": listeners.collect::<Vec<_>>(),
            })
        })
        .collect();
    let unserved = details.unserved.iter().map(|unserved| {
        let partitions: Vec<String> = unserved.partitions.iter().map(ToString::to_string).collect();
        json!({
            "node": unserved.node, "cause": unserved.cause.name(), "partitions": partitions, "groups": unserved.groups,
        })
    });
    let shortfalls = details.shortfalls.iter().map(|shortfall| {
        let partitions: Vec<String> = shortfall.partitions.iter().map(ToString::to_string).collect();
        json!({
            "reason": shortfall.reason, "nodes": shortfall.nodes, "partitions": partitions,
            "partition_count": shortfall.partition_count, "concerns_voters": shortfall.concerns_voters,
            "what": shortfall.what, "cure": shortfall.cure,
        })
    });
    let racks = details.rack_losses.iter();
    let racks = racks.map(|(name, check)| json!({ "name": name, "loss_would_stop": check.reasons() }));
    json!({
        "cluster_id": status.cluster_id, "answered_by": status.node_id, "version": status.version,
        "raft": {
            "leader": status.raft_leader, "term": status.raft_term, "last_index": status.raft_last_index,
            "applied_index": status.raft_applied_index, "voters": status.voters, "learners": status.learners,
        },
        "confirmed": status.confirmed, "topics": status.topics, "partitions": status.partitions,
        "under_replicated": status.under_replicated, "leaderless": status.leaderless,
        "brokers": brokers,
        "healthy": details.reasons.is_empty(), "reasons": details.reasons,
        "unserved": unserved.collect::<Vec<_>>(), "racks": racks.collect::<Vec<_>>(),
        "shortfalls": shortfalls.collect::<Vec<_>>(),
        "moves": details.moves.len(),
        "move_bytes_left": bytes_left(&details.moves),
    })
}

fn page(status: &ClusterStatus, details: &Details) -> String {
    let moves = match (details.moves.len(), bytes_left(&details.moves)) {
        (0, _) => "-".to_owned(),
        (some, Some(bytes)) => format!("{}, {} left", grouped(some as u64), human_bytes(bytes as f64)),
        (some, None) => grouped(some as u64),
    };
    let health = if details.reasons.is_empty() {
        "healthy".to_owned()
    } else {
        format!("NOT HEALTHY: {}", details.reasons.join(", "))
    };
    let summary = facts([
        ("cluster", status.cluster_id.clone()),
        ("health", health),
        ("response from", format!("node {} (version {})", status.node_id, status.version)),
        ("metadata leader", or_dash(status.raft_leader)),
        ("voters", list(&status.voters)),
        ("learners", list(&status.learners)),
        (
            "raft",
            format!(
                "term {}, applied {} of {}",
                status.raft_term, status.raft_applied_index, status.raft_last_index
            ),
        ),
        ("topics", grouped(status.topics.into())),
        ("partitions", grouped(status.partitions.into())),
        ("under-replicated", grouped(status.under_replicated.into())),
        ("without leader", grouped(status.leaderless.into())),
        ("reassignments", moves),
        ("cannot stop now", needed(details)),
    ]);
    let rows = status.brokers.iter().map(|broker| {
        let count = status.leaders.iter().find(|count| count.broker_id == broker.id);
        [
            broker.id.to_string(),
            state(broker, details),
            count.map_or(0, |c| c.leads).to_string(),
            count.map_or(0, |c| c.replicas).to_string(),
            broker.grpc.clone(),
            broker.peer.clone(),
            or_dash(Some(&broker.rack).filter(|rack| !rack.is_empty())),
            or_dash(Some(&broker.kafka).filter(|address| !address.is_empty())),
        ]
    });
    let warning = match status.confirmed {
        true => String::new(),
        false => format!(
            "\nNOT CONFIRMED: node {} does not reach a metadata leader with a majority of the voters. This is the last state\n\
             that it knows. Until a majority is up and connected, nothing can be changed and no failed leader is replaced.\n",
            status.node_id
        ),
    };
    format!(
        "{summary}{warning}\n{}{}{}",
        table(["node", "state", "leads", "replicas", "grpc", "peer", "rack", "kafka"], rows),
        listeners(status, details),
        slow_nodes(status, details) + &disks(status, details) + &shortfalls(details)
    )
}

/// Names the nodes and racks whose loss would stop something. A cluster always needs its only rack.
fn needed(details: &Details) -> String {
    if details.node_losses.is_empty() {
        return "unknown".to_owned();
    }
    let mut names = Vec::new();
    for (id, check) in &details.node_losses {
        if !check.is_harmless() {
            names.push(format!("node {id}"));
        }
    }
    for (rack, check) in &details.rack_losses {
        if !check.is_harmless() && details.rack_losses.len() > 1 {
            names.push(format!("rack {rack}"));
        }
    }
    if names.is_empty() { "-".to_owned() } else { names.join(", ") }
}

/// The table of listeners, if a node has a named one.
fn listeners(status: &ClusterStatus, details: &Details) -> String {
    let all =
        || status.brokers.iter().flat_map(|node| details.listeners(node.id).iter().map(|one| (node.id, one)));
    if all().all(|(_, listener)| listener.name.eq_ignore_ascii_case(&listener.protocol)) {
        return String::new();
    }
    let rows = all().map(|(id, listener)| {
        let ListenerReport { name, protocol, security_protocol, bound, advertised, .. } = listener.clone();
        [id.to_string(), name, protocol, security_protocol, bound, advertised]
    });
    format!("\n\n{}", table(["node", "listener", "protocol", "security", "bound", "advertised"], rows))
}

/// A paragraph for each reason for which the cluster falls short on purpose, with its cure.
fn shortfalls(details: &Details) -> String {
    let mut text = String::new();
    for shortfall in &details.shortfalls {
        text += &format!("\n\nshortfall ({}): {}", shortfall.reason, shortfall.what);
        let named: Vec<String> =
            shortfall.partitions.iter().take(NAMED_PARTITIONS).map(ToString::to_string).collect();
        if !named.is_empty() {
            text += &format!("\n  {}", named.join(", "));
            if shortfall.partition_count > named.len() {
                text += &format!(" and {} more", shortfall.partition_count - named.len());
            }
        }
        text += &format!("\n  → {}", shortfall.cure);
    }
    text
}

/// One line for each slow node, with the reason.
fn slow_nodes(status: &ClusterStatus, details: &Details) -> String {
    let line = |broker: &Broker| {
        let why = details.node(broker.id)?.slow.as_ref()?;
        Some(format!("\nnode {} is slow: {why}; writes may be acknowledged without its copy", broker.id))
    };
    status.brokers.iter().filter_map(line).collect()
}

/// One line for each disk with a problem, with what the operator needs to know.
fn disks(status: &ClusterStatus, details: &Details) -> String {
    let line = |broker: &Broker| {
        let disk = details.disk(broker.id).filter(|disk| disk.health != DiskHealth::Healthy)?;
        // The node's own words have the path and the values.
        let reason = match disk.reason.is_empty() {
            false => disk.reason.clone(),
            true => format!(
                "disk {}: {}, {} free of {}",
                disk.health,
                disk.path,
                human_bytes(disk.free_bytes as f64),
                human_bytes(disk.total_bytes as f64)
            ),
        };
        Some(format!("\nnode {}: {reason}", broker.id))
    };
    let lines: String = status.brokers.iter().filter_map(line).collect();
    if lines.is_empty() { lines } else { format!("\n{lines}") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_client::LeaderCount;

    fn status() -> ClusterStatus {
        let broker = |id: u64, fenced| Broker {
            id,
            grpc: format!("h:{id}"),
            peer: format!("p:{id}"),
            kafka: String::new(),
            http: String::new(),
            rack: String::new(),
            fenced,
            draining: false,
            epoch: 7,
        };
        ClusterStatus {
            cluster_id: "c-1".into(),
            node_id: 2,
            version: "0.1.0".into(),
            raft_leader: Some(1),
            raft_term: 3,
            raft_last_index: 20,
            raft_applied_index: 19,
            voters: vec![1, 2],
            learners: vec![],
            brokers: vec![broker(1, false), broker(2, true)],
            topics: 1,
            partitions: 12,
            under_replicated: 12,
            leaderless: 0,
            confirmed: true,
            leaders: vec![LeaderCount { broker_id: 1, leads: 12, replicas: 12 }],
        }
    }

    #[test]
    fn the_status_lists_each_node_with_its_leaders_and_replicas() {
        let status = status();
        let details = Details { reasons: vec!["node 2 is down".to_owned()], ..Details::default() };
        let text = page(&status, &details);
        assert!(text.contains("metadata leader   1\n") && text.contains("learners          -\n"), "{text}");
        assert!(text.contains("health            NOT HEALTHY: node 2 is down\n"), "{text}");
        let rows: Vec<Vec<&str>> =
            text.lines().rev().take(2).map(|l| l.split_whitespace().collect()).collect();
        assert_eq!(rows[0], ["2", "down", "0", "0", "h:2", "p:2", "-", "-"]);
        assert_eq!(rows[1], ["1", "up", "12", "12", "h:1", "p:1", "-", "-"]);
        let document = document(&status, &details);
        assert_eq!(document["brokers"][0]["leads"], 12);
        assert_eq!(document["raft"]["leader"], 1);
        assert_eq!((&document["healthy"], &document["moves"]), (&json!(false), &json!(0)));
    }
}
