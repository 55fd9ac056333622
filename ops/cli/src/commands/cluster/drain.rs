//! `strandline cluster drain`, `cordon` and `uncordon`.

use super::remove::keep;
use crate::commands::watch::{
    POLL_INTERVAL, STANDSTILL, Steps, Watch, count, describe_wait, losing_replicas, parse_node, show_plan,
    warn_of_hidden,
};
use crate::exit::{Exit, Failure};
use crate::output::Output;
use serde_json::json;
use std::collections::BTreeSet;
use strandline_client::{Admin, PartitionDescription, ReplicaMove, TopicDescription, TopicPartition};

/// Most partitions that a message names.
const NAMED: usize = 5;

/// Move leadership and then all replicas away from a node, which stays in the cluster
///
/// Use it before work on a machine that takes long. For a restart no drain is needed: a node that stops hands
/// its leadership over. Interrupting the command stops only the display; `--undo` ends the drain.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline cluster drain 3 --dry-run
    strandline cluster drain 3
    strandline cluster drain 3 --leaders-only
    strandline cluster drain 3 --undo")]
pub struct DrainArgs {
    /// Id of the node
    #[arg(value_parser = parse_node)]
    node: u64,
    /// Move only the leadership; the node keeps its replicas and continues copying
    #[arg(long)]
    leaders_only: bool,
    /// End the drain: the node may lead and take replicas again, and reassignments away from it are cancelled
    #[arg(long, conflicts_with_all = ["leaders_only", "dry_run", "no_wait"])]
    undo: bool,
    /// Only show what would be moved
    #[arg(long)]
    dry_run: bool,
    /// Return as soon as the drain has begun
    #[arg(long)]
    no_wait: bool,
}

/// Give a node no new replicas; it keeps those that it has
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline cluster cordon 3
    strandline cluster uncordon 3")]
pub struct CordonArgs {
    /// Id of the node
    #[arg(value_parser = parse_node)]
    node: u64,
    /// Only check that the node exists
    #[arg(long)]
    dry_run: bool,
}

/// Let a cordoned node take new replicas again
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n    strandline cluster uncordon 3")]
pub struct UncordonArgs {
    /// Id of the node
    #[arg(value_parser = parse_node)]
    node: u64,
    /// Only check that the node exists
    #[arg(long)]
    dry_run: bool,
}

pub async fn run(args: &DrainArgs, admin: &Admin, out: Output, watch: &Watch) -> Result<(), Failure> {
    let node = args.node;
    if args.undo {
        return keep(node, admin, out).await;
    }
    if args.dry_run {
        watch.changes_nothing();
        return plan(args, admin, out).await;
    }
    admin.drain(node, args.leaders_only, false).await?;
    watch.goes_on(format!(
        "the drain continues in the cluster; run the same command again to watch it, or `strandline cluster drain \
         {node} --undo` to end it"
    ));
    if args.no_wait {
        return out.show(&json!({ "node": node, "draining": true }), || {
            format!("node {node} is being drained; `strandline cluster moves` shows the progress")
        });
    }
    follow(args, admin, out).await?;
    if out.json {
        return Ok(());
    }
    out.line(&match args.leaders_only {
        true => format!(
            "node {node} leads no partition, and gets none until `strandline cluster drain {node} --undo`"
        ),
        false => format!(
            "node {node} has no replicas and leads no partition. Stop it, or remove it for good with `strandline cluster \
             remove-node {node}`; `strandline cluster drain {node} --undo` lets it take replicas again"
        ),
    })
}

/// Shows what a drain would do, and what it could not do.
async fn plan(args: &DrainArgs, admin: &Admin, out: Output) -> Result<(), Failure> {
    let node = args.node;
    let moves = admin.drain(node, args.leaders_only, true).await?;
    let (topics, status) = futures::try_join!(admin.list_topics(), admin.cluster_status())?;
    let led = status.leaders.iter().find(|count| count.broker_id == node).map_or(0, |c| c.leads as usize);
    if args.leaders_only {
        let alone = led_alone(&topics, node);
        let mut summary = format!("would hand over {}", count(led.saturating_sub(alone.len()), "leader"));
        if !alone.is_empty() {
            summary += &format!("\n{}", keeps_leading(node, &alone));
        }
        summary += &warn_of_hidden(&status, &topics, node);
        return show_plan(out, &moves, &summary);
    }
    let leaders = count(led, "leader");
    let replicas = count(moves.len(), "replica");
    let mut summary = format!("would hand over {leaders} and move {replicas}");
    let losing = losing_replicas(admin, &moves).await?;
    if losing > 0 {
        summary += &format!(
            "\nThe drain would be refused: {} would have fewer replicas, because no other node can take those of node \
             {node}. Add a node first, or hand over only the leadership with --leaders-only",
            count(losing, "partition")
        );
    }
    summary += &warn_of_stuck(&topics, &moves, node);
    summary += &warn_of_hidden(&status, &topics, node);
    show_plan(out, &moves, &summary)
}

/// A warning about replicas that a plan leaves on a node that is to give all of them away.
pub fn warn_of_stuck(topics: &[TopicDescription], moves: &[ReplicaMove], node: u64) -> String {
    let moved: BTreeSet<&TopicPartition> = moves.iter().map(|change| &change.partition).collect();
    let stays = |(tp, now): &(TopicPartition, &PartitionDescription)| {
        let target = if now.reassignment.is_empty() { &now.replicas } else { &now.reassignment };
        now.leader.is_some() && target.contains(&node) && !moved.contains(tp)
    };
    let mut warning = String::new();
    let stuck = partitions(topics).filter(stays).count();
    if stuck > 0 {
        warning += &format!(
            "\n{} could not move: no other node is up that could take them, or no disk has room. Start or add a node, or \
             free space",
            count(stuck, "replica")
        );
    }
    let leaderless =
        partitions(topics).filter(|(_, now)| now.leader.is_none() && now.replicas.contains(&node));
    let leaderless: Vec<TopicPartition> = leaderless.map(|(partition, _)| partition).collect();
    if !leaderless.is_empty() {
        warning += &format!(
            "\n{} could not be copied without a leader: {}. Start the nodes that have the records, or accept their loss \
             with {}",
            count(leaderless.len(), "partition"),
            names(&leaderless),
            unclean_elections(&leaderless)
        );
    }
    warning
}

/// The commands that show what an unclean election of these partitions would give up, one for each topic.
pub fn unclean_elections(partitions: &[TopicPartition]) -> String {
    let topics: BTreeSet<&str> = partitions.iter().map(|partition| &*partition.topic).collect();
    let commands =
        topics.iter().take(NAMED).map(|topic| format!("`strandline topic elect-leader {topic} --unclean`"));
    commands.collect::<Vec<_>>().join(" and ")
}

/// All partitions of these topics.
pub fn partitions(
    topics: &[TopicDescription],
) -> impl Iterator<Item = (TopicPartition, &PartitionDescription)> {
    topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|p| (TopicPartition::new(topic.name.clone(), p.partition), p))
    })
}

/// Partitions that the node leads and that have no other replica.
fn led_alone(topics: &[TopicDescription], node: u64) -> Vec<TopicPartition> {
    partitions(topics)
        .filter(|(_, now)| now.replicas == [node] && now.leader == Some(node))
        .map(|(partition, _)| partition)
        .collect()
}

fn keeps_leading(node: u64, alone: &[TopicPartition]) -> String {
    let partitions = count(alone.len(), "partition");
    format!("node {node} keeps the leadership of {partitions} without another replica: {}", names(alone))
}

/// Names the first of these partitions, and the number of the others.
pub fn names(partitions: &[TopicPartition]) -> String {
    let named: Vec<String> = partitions.iter().take(NAMED).map(ToString::to_string).collect();
    match partitions.len().saturating_sub(NAMED) {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

/// Shows the progress of a drain to its end.
async fn follow(args: &DrainArgs, admin: &Admin, out: Output) -> Result<(), Failure> {
    let node = args.node;
    let mut steps = Steps::new(out);
    let mut last = None;
    let mut unchanged = 0;
    let mut wait = None;
    loop {
        let progress = admin.drain_progress(node).await?;
        let done = progress.leads == 0 && (args.leaders_only || progress.replicas_left == 0);
        let state = Some((progress.leads, progress.replicas_left));
        unchanged = if last == state { unchanged + 1 } else { 0 };
        if out.json && last != state {
            out.json_line(&json!({
                "node": node, "leads": progress.leads, "replicas_left": progress.replicas_left,
                "stuck": progress.stuck, "orphaned": progress.orphaned, "done": done,
            }))?;
        }
        last = state;
        if done {
            steps.end();
            return Ok(());
        }
        if unchanged == 0 {
            wait = None;
        } else if unchanged % STANDSTILL == 0 {
            if let Some(failure) = useless_to_wait(args, admin).await? {
                steps.end();
                return Err(failure);
            }
            wait = admin.waits(Some(node)).await?.first().map(describe_wait);
        }
        let mut step = format!("{} to hand over", count(progress.leads as usize, "leader"));
        if !args.leaders_only {
            step += &format!(", {} to move", count(progress.replicas_left as usize, "replica"));
        }
        if let Some(wait) = &wait {
            step += &format!("; {wait}");
        }
        steps.show(&step, "");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The reason why a drain that makes no progress will not end.
async fn useless_to_wait(args: &DrainArgs, admin: &Admin) -> Result<Option<Failure>, Failure> {
    let node = args.node;
    let status = admin.cluster_status().await?;
    if !status.confirmed {
        return Ok(None); // A node that is cut off may not know of the drain.
    }
    let mut is_drained = status.brokers.iter().any(|broker| broker.id == node && broker.draining);
    if !is_drained && args.leaders_only {
        is_drained = admin.describe_nodes().await?.iter().any(|known| known.id == node && known.standby);
    }
    if !is_drained {
        let message =
            format!("the drain of node {node} was ended by another command; the node stays in service");
        return Ok(Some(Failure::new(Exit::Failure, message)));
    }
    if !args.leaders_only {
        return Ok(None);
    }
    let topics = admin.list_topics().await?;
    let alone = led_alone(&topics, node);
    let led = partitions(&topics).filter(|(_, now)| now.leader == Some(node)).count();
    Ok((led > 0 && alone.len() == led).then(|| {
        Failure::new(Exit::Failure, keeps_leading(node, &alone)).hint(format_args!(
            "add a replica with `strandline topic alter {} --replication 2`, or move the only one with `strandline \
             cluster drain {node}`",
            alone[0].topic
        ))
    }))
}

pub async fn cordon(args: &CordonArgs, admin: &Admin, out: Output) -> Result<(), Failure> {
    set_cordoned(args.node, true, args.dry_run, admin, out).await
}

pub async fn uncordon(args: &UncordonArgs, admin: &Admin, out: Output) -> Result<(), Failure> {
    set_cordoned(args.node, false, args.dry_run, admin, out).await
}

async fn set_cordoned(
    node: u64,
    cordoned: bool,
    dry_run: bool,
    admin: &Admin,
    out: Output,
) -> Result<(), Failure> {
    if dry_run {
        let nodes = admin.describe_nodes().await?;
        if !nodes.iter().any(|known| known.id == node) {
            return Err(Failure::new(Exit::NotFound, format_args!("there is no node {node}"))
                .hint("`strandline cluster status` shows the nodes that exist"));
        }
    } else if cordoned {
        admin.cordon(node).await?;
    } else {
        admin.uncordon(node).await?;
    }
    let document = json!({ "node": node, "cordoned": cordoned, "dry_run": dry_run });
    out.show(&document, || match (dry_run, cordoned) {
        (true, true) => format!("would cordon node {node}"),
        (true, false) => format!("would uncordon node {node}"),
        (false, true) => {
            format!("node {node} gets no new replicas until `strandline cluster uncordon {node}`")
        }
        (false, false) => format!("node {node} may take new replicas again"),
    })
}
