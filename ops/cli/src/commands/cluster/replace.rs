//! `strandline cluster replace-node`.

use super::drain::{names, partitions, unclean_elections};
use super::remove::{keep, remove, removed};
use crate::commands::watch::{
    POLL_INTERVAL, Steps, Watch, count, parse_node, show_plan, warn_of_hidden, warn_of_losses,
};
use crate::exit::{Exit, Failure};
use crate::output::Output;
use serde_json::json;
use std::collections::BTreeSet;
use strandline_client::{Admin, Broker, ClusterStatus, TopicDescription, TopicPartition};

/// Replace a node with another one, or in place after it has lost its disk
///
/// A node whose disk is gone comes back under its own id: run this command, then start the node with the
/// configuration that it has and an empty data directory. It gets the replicas that were not restored on other nodes
/// meanwhile; `strandline cluster rebalance` gives it more. If several nodes have lost their disks, name all of them:
/// partitions may have too few replicas in sync to give up one after the other.
///
/// The command changes nothing while a partition of the node has no running replica. If its records are lost, accept that
/// first with `strandline topic elect-leader TOPIC --unclean`.
///
/// With `--with`, another node takes the replicas over, and the old one is removed. The command waits for the
/// new node if it has not joined yet. The old node need not run.
///
/// Interrupting the command stops only the display; `--cancel` ends the replacement.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline cluster replace-node 3                   node 3 has a new, empty disk
    strandline cluster replace-node 2 3                 both have lost their disks
    strandline cluster replace-node 3 --with 4          node 4 takes over from node 3
    strandline cluster replace-node 3 --with 4 --dry-run
    strandline cluster replace-node 3 --cancel")]
pub struct ReplaceArgs {
    /// Id of the node that is replaced; several only without --with
    #[arg(value_name = "NODE", value_parser = parse_node, required = true)]
    nodes: Vec<u64>,
    /// Id of the new node; without it, the same node comes back with an empty disk
    #[arg(long, value_name = "NODE", value_parser = parse_node)]
    with: Option<u64>,
    /// Only show the reassignments
    #[arg(long)]
    dry_run: bool,
    /// Stop a replacement that has not ended; the node keeps the replicas that it still has
    #[arg(long, conflicts_with_all = ["dry_run", "with"])]
    cancel: bool,
}

pub async fn run(args: &ReplaceArgs, admin: &Admin, out: Output, watch: &Watch) -> Result<(), Failure> {
    if args.cancel {
        for node in &args.nodes {
            keep(*node, admin, out).await?;
        }
        return Ok(());
    }
    let [node] = args.nodes[..] else { return several(args, admin, out, watch).await };
    watch.changes_nothing();
    let successor = args.with.filter(|with| *with != node);
    let status = admin.cluster_status().await?;
    if find(&status, node).is_none() {
        return Err(unknown(node));
    }
    if let Some(new) = successor
        && find(&status, new).is_none_or(|new| new.fenced)
    {
        if args.dry_run {
            let replicas =
                status.leaders.iter().find(|count| count.broker_id == node).map_or(0, |c| c.replicas);
            let summary = format!(
                "would wait until node {new} has joined, move {} to it, and remove node {node}",
                count(replicas as usize, "replica")
            );
            return show_plan(out, &[], &summary);
        }
        wait_for_node(new, admin, out, &how_to_join(new, &status)).await?;
    }
    if !args.dry_run {
        watch.may_change();
    }
    let moves = admin.replace_node(node, successor, args.dry_run).await?;
    if args.dry_run {
        let topics = admin.list_topics().await?;
        let mut summary = match successor {
            Some(_) => {
                let losses = warn_of_losses(admin, &moves).await?;
                format!("would make {}, then remove node {node}{losses}", count(moves.len(), "move"))
            }
            None => format!(
                "would take node {node} out of {}; it copies them again once it is started with an empty disk{}",
                count(moves.len(), "partition"),
                warn_of_waiting(&topics, &args.nodes),
            ),
        };
        summary += &warn_of_refusal(admin, &topics, &args.nodes).await?;
        summary += &warn_of_hidden(&status, &topics, node);
        return show_plan(out, &moves, &summary);
    }
    remove(node, admin, out, watch).await?;
    if out.json {
        return Ok(());
    }
    out.line(&match successor {
        Some(_) => removed(node),
        None => may_come_back(node),
    })
}

/// Returns why the cluster refuses to replace these nodes, if they have partitions without any running replica.
async fn refusal(
    admin: &Admin,
    topics: &[TopicDescription],
    nodes: &[u64],
) -> Result<Option<String>, Failure> {
    let status = admin.cluster_status().await?;
    let mut lost = Vec::new();
    for (partition, now) in partitions(topics) {
        let is_running = now.replicas.iter().any(|id| find(&status, *id).is_some_and(|node| !node.fenced));
        if !is_running && now.replicas.iter().any(|id| nodes.contains(id)) {
            lost.push(partition);
        }
    }
    if lost.is_empty() {
        return Ok(None);
    }
    Ok(Some(format!(
        "no replica of {} is running. If a node can start with the data, do that. Otherwise give up all records of these \
         partitions with {}, and then repeat this command",
        names(&lost),
        unclean_elections(&lost)
    )))
}

/// The end of a plan's summary with its [`refusal`]; otherwise empty.
async fn warn_of_refusal(
    admin: &Admin,
    topics: &[TopicDescription],
    nodes: &[u64],
) -> Result<String, Failure> {
    let why = refusal(admin, topics, nodes).await?;
    Ok(why.map_or_else(String::new, |why| format!("\nThe replacement would be refused: {why}")))
}

/// A warning about partitions that cannot give up the replicas on the `lost` nodes yet; otherwise empty. A replica that is
/// eligible to lead stays while too few are in sync and others may still come back.
fn warn_of_waiting(topics: &[TopicDescription], lost: &[u64]) -> String {
    let mut waiting = Vec::new();
    let mut awaited = BTreeSet::new();
    for topic in topics {
        for now in topic.partitions.iter().filter(|now| now.elr.iter().any(|id| lost.contains(id))) {
            let absent = || now.replicas.iter().filter(|id| !lost.contains(id) && !now.isr.contains(id));
            if absent().next().is_some() {
                waiting.push(TopicPartition::new(topic.name.clone(), now.partition));
                awaited.extend(absent().copied());
            }
        }
    }
    if waiting.is_empty() {
        return String::new();
    }
    let all: Vec<String> = lost.iter().chain(&awaited).map(ToString::to_string).collect();
    format!(
        "\n{} would wait for node {}, because too few replicas are in sync: {}. If that data is lost too, run `strandline \
         cluster replace-node {}`",
        count(waiting.len(), "partition"),
        crate::table::list(&awaited),
        names(&waiting),
        all.join(" ")
    )
}

fn may_come_back(node: u64) -> String {
    format!(
        "node {node} may come back with an empty data directory: start it now, with the configuration that it has, as a \
         service or in its container. It gets the replicas that are missing; `strandline cluster status \
         --wait` returns when they are copied, and `strandline cluster rebalance` gives it more"
    )
}

/// Replaces nodes that have all lost their disks. Their replicas are given up together.
async fn several(args: &ReplaceArgs, admin: &Admin, out: Output, watch: &Watch) -> Result<(), Failure> {
    if args.with.is_some() {
        return Err(Failure::usage("--with replaces one node at a time"));
    }
    watch.changes_nothing();
    let status = admin.cluster_status().await?;
    if let Some(node) = args.nodes.iter().find(|node| find(&status, **node).is_none()) {
        return Err(unknown(*node));
    }
    let moves = admin.replace_lost_nodes(&args.nodes, true).await?;
    let topics = admin.list_confirmed_topics().await?;
    if args.dry_run {
        let nodes: Vec<String> = args.nodes.iter().map(ToString::to_string).collect();
        let waiting = warn_of_waiting(&topics, &args.nodes);
        let refused = warn_of_refusal(admin, &topics, &args.nodes).await?;
        let summary = format!("would give up all replicas on nodes {}{waiting}{refused}", nodes.join(", "));
        return show_plan(out, &moves, &summary);
    }
    // The cluster gets one node at a time, and could refuse the second after it has begun with the first.
    if let Some(why) = refusal(admin, &topics, &args.nodes).await? {
        return Err(Failure::new(Exit::Refused, format_args!("nothing was changed: {why}")));
    }
    watch.may_change();
    admin.replace_lost_nodes(&args.nodes, false).await?;
    for node in &args.nodes {
        remove(*node, admin, out, watch).await?;
        if !out.json {
            out.line(&may_come_back(*node))?;
        }
    }
    Ok(())
}

fn find(status: &ClusterStatus, node: u64) -> Option<&Broker> {
    status.brokers.iter().find(|broker| broker.id == node)
}

fn unknown(node: u64) -> Failure {
    Failure::new(Exit::NotFound, format_args!("node {node} is not in the cluster")).hint(format_args!(
        "if it has just been removed in order to come back with an empty disk, only start it: it joins and gets its \
         replicas. `strandline cluster status` shows the nodes that exist"
    ))
}

fn how_to_join(node: u64, status: &ClusterStatus) -> String {
    if find(status, node).is_some() {
        return format!(
            "waiting for node {node}, which is down; start it with its data, or if its disk is lost, run `strandline cluster \
             replace-node {node}` first"
        );
    }
    let peers: Vec<&str> =
        status.brokers.iter().filter(|broker| !broker.fenced).map(|broker| broker.peer.as_str()).collect();
    format!(
        "waiting for node {node}; start it with an empty data directory, node.id = {node} and join = \"{}\"",
        peers.join(",")
    )
}

/// Waits until the node serves.
async fn wait_for_node(node: u64, admin: &Admin, out: Output, how: &str) -> Result<(), Failure> {
    let mut steps = Steps::new(out);
    if out.json {
        out.json_line(&json!({ "node": node, "step": "waiting for the node to join", "done": false }))?;
    }
    loop {
        let status = admin.cluster_status().await?;
        if find(&status, node).is_some_and(|broker| !broker.fenced) {
            steps.end();
            return Ok(());
        }
        steps.show(how, "");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
