//! `strandline topic reassign` and `strandline topic alter --replication`.

use super::{Target, parse_target};
use crate::commands::cluster::show_cancelled;
use crate::commands::preview::fewer_replicas_risk;
use crate::commands::watch::{Goal, Watch, count, finish, not_visible, parse_node, show_plan};
use crate::exit::{Exit, Failure};
use crate::output::Output;
use std::collections::BTreeSet;
use std::future::ready;
use strandline_client::{Admin, PartitionDescription, ReplicaMove, TopicPartition};

/// Move a topic, or one of its partitions, to the nodes that you name
///
/// Name a node for each replica: with fewer nodes, fewer replicas remain.
/// No replica is given up before the new ones are in sync. The first node is the preferred leader; for a whole
/// topic, the partitions take turns with the nodes. Interrupting the command stops only the display.
#[derive(Debug, clap::Args)]
#[command(
    group = clap::ArgGroup::new("what").args(["to", "cancel"]).required(true),
    after_help = "\
Examples:
    strandline topic reassign orders --to 1,2,4 --dry-run
    strandline topic reassign orders --to 1,2,4
    strandline topic reassign orders:3 --to 4,1,2
    strandline topic reassign orders --cancel"
)]
pub struct ReassignArgs {
    /// Topic, or one partition of it
    #[arg(value_name = "TOPIC[:PARTITION]", value_parser = parse_target)]
    target: Target,
    /// Ids of the nodes that should have the replicas
    #[arg(long, value_name = "NODE,…", value_delimiter = ',', value_parser = parse_node)]
    to: Vec<u64>,
    /// Stop the reassignments that were ordered; the partitions keep the replicas that they had
    #[arg(long, conflicts_with_all = ["dry_run", "no_wait"])]
    cancel: bool,
    /// Only show the reassignments
    #[arg(long)]
    dry_run: bool,
    /// Return as soon as the reassignments are ordered
    #[arg(long)]
    no_wait: bool,
}

pub async fn run(args: &ReassignArgs, admin: &Admin, out: Output, watch: &Watch) -> Result<(), Failure> {
    watch.changes_nothing();
    let partitions = args.target.partitions(admin).await?;
    if args.cancel {
        watch.may_change();
        let cancelled = match args.target.partition {
            None => admin.cancel_moves(Some(&args.target.topic)).await? as usize,
            Some(_) => {
                let moving = partitions.iter().filter(|(_, now)| !now.reassignment.is_empty());
                let mut cancelled = 0;
                for (partition, _) in moving {
                    admin.cancel_reassignment(partition).await?;
                    watch.goes_on(
                        "some reassignments have been cancelled; `strandline cluster moves` shows those that continue",
                    );
                    cancelled += 1;
                }
                cancelled
            }
        };
        return show_cancelled(cancelled, Some(&args.target.topic), admin, out).await;
    }
    check_nodes(&args.to, admin).await?;
    let moves = planned(partitions.clone(), &args.to, args.target.partition.is_none());
    warn_of_fewer_replicas(&moves, out);
    let summary = match moves.len() {
        0 => "nothing to do: the replicas are on these nodes already".to_owned(),
        some => format!("would change {}", count(some, "partition")),
    };
    if args.dry_run {
        return show_plan(out, &moves, &summary);
    }
    watch.may_change();
    // Partitions that are in place get an order too. It pins them, so that balancing does not move them away.
    let moving: BTreeSet<&TopicPartition> = moves.iter().map(|change| &change.partition).collect();
    for (partition, now) in partitions.iter().filter(|(partition, _)| !moving.contains(partition)) {
        admin.reassign(partition, now.replicas.clone()).await?;
    }
    if moves.is_empty() {
        return show_plan(out, &moves, &summary);
    }
    for change in &moves {
        admin.reassign(&change.partition, change.to.clone()).await?;
        watch.goes_on(format!(
            "the reassignments continue in the cluster; `strandline cluster moves` shows them, \
             `strandline topic reassign {} --cancel` stops them",
            args.target.topic
        ));
    }
    let done = format!("moved {}", count(moves.len(), "partition"));
    finish(out, admin, &moves, Goal::These, args.no_wait, ready(done)).await
}

/// The moves that put the partitions on these nodes. With `in_turns`, the partitions take turns with the nodes.
fn planned(
    partitions: Vec<(TopicPartition, PartitionDescription)>,
    nodes: &[u64],
    in_turns: bool,
) -> Vec<ReplicaMove> {
    let planned = partitions.into_iter().map(|(partition, now)| {
        let turn = if in_turns { partition.partition as usize } else { 0 };
        let mut to = nodes.to_vec();
        to.rotate_left(turn % nodes.len());
        // An earlier move that has not ended would take the replicas elsewhere.
        let is_there = now.replicas == to && now.reassignment.is_empty();
        (!is_there).then(|| ReplicaMove::new(partition, now.replicas, to))
    });
    planned.flatten().collect()
}

/// Warns of moves that leave fewer copies: `--to 2` reads like "move it to node 2", and gives up the other replicas.
fn warn_of_fewer_replicas(moves: &[ReplicaMove], out: Output) {
    let lowering: Vec<&ReplicaMove> =
        moves.iter().filter(|change| change.to.len() < change.from.len()).collect();
    let Some(first) = lowering.first() else { return };
    out.remark(&format!(
        "warning: this lowers the replicas of {} from {} to {}. {}",
        count(lowering.len(), "partition"),
        first.from.len(),
        first.to.len(),
        fewer_replicas_risk(first.to.len())
    ));
}

/// Refuses nodes that do not exist or are named twice before anything is moved.
async fn check_nodes(nodes: &[u64], admin: &Admin) -> Result<(), Failure> {
    let mut seen = BTreeSet::new();
    if let Some(twice) = nodes.iter().find(|id| !seen.insert(**id)) {
        return Err(Failure::usage(format_args!("--to names node {twice} twice")));
    }
    let known: BTreeSet<u64> = admin.cluster_status().await?.brokers.iter().map(|broker| broker.id).collect();
    match nodes.iter().find(|id| !known.contains(id)) {
        Some(unknown) => Err(Failure::new(Exit::NotFound, format_args!("there is no node {unknown}"))
            .hint("`strandline cluster status` shows the nodes that exist")),
        None => Ok(()),
    }
}

pub async fn set_replication(
    topic: &str,
    replicas: u32,
    [dry_run, no_wait]: [bool; 2],
    admin: &Admin,
    out: Output,
    watch: &Watch,
) -> Result<(), Failure> {
    if dry_run {
        watch.changes_nothing();
    }
    let mut moves = admin.set_replication(topic, replicas, dry_run).await?;
    warn_of_fewer_replicas(&moves, out);
    let number = replicas as usize;
    if dry_run {
        let short = moves.iter().filter(|change| change.to.len() < number).count();
        let without_move = without_move(topic, number, &moves, admin).await?;
        let waiting = short + without_move.map_or(0, |waiting| waiting.len());
        let mut summary = match moves.len() {
            0 if waiting == 0 => {
                format!("topic {topic} has {} a partition already", count(number, "replica"))
            }
            some => format!("would change {}", count(some, "partition")),
        };
        if waiting > 0 {
            summary += &format!(
                "\n{} would have fewer than {} until another node can take replicas",
                count(waiting, "partition"),
                count(number, "replica")
            );
        }
        return show_plan(out, &moves, &summary);
    }
    watch.goes_on(format!(
        "the cluster continues to create the replicas; `strandline cluster moves` shows them, `strandline topic alter \
         {topic} --replication N` sets another number"
    ));
    if !no_wait {
        let waiting = without_move(topic, number, &moves, admin).await?;
        moves.extend(waiting.ok_or_else(|| not_visible(&format!("topic {topic}")))?);
    }
    let done = format!("each partition of {topic} has {}", count(number, "replica"));
    finish(out, admin, &moves, Goal::Number(number), no_wait, ready(done)).await
}

/// The partitions that have another number of replicas, and none of these moves. The cluster moves them once a
/// node can take a replica. `None` if the user may not see the topic.
async fn without_move(
    topic: &str,
    number: usize,
    moves: &[ReplicaMove],
    admin: &Admin,
) -> Result<Option<Vec<ReplicaMove>>, Failure> {
    let topics = admin.list_confirmed_topics().await?;
    let Some(topic) = topics.into_iter().find(|known| &*known.name == topic) else { return Ok(None) };
    let waits = |partition: &PartitionDescription| {
        let is_moved = moves.iter().any(|change| change.partition.partition == partition.partition);
        partition.replicas.len() != number && !is_moved
    };
    let waiting = topic.partitions.into_iter().filter(waits).map(|partition| {
        let tp = TopicPartition::new(topic.name.clone(), partition.partition);
        ReplicaMove::new(tp, partition.replicas.clone(), partition.replicas)
    });
    Ok(Some(waiting.collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_that_is_to_move_away_is_moved_back() {
        let partition = |reassignment: &[u64]| PartitionDescription {
            partition: 0,
            leader: Some(1),
            leader_epoch: 1,
            partition_epoch: 1,
            replicas: vec![1, 2, 3],
            isr: vec![1, 2, 3],
            elr: Vec::new(),
            reassignment: reassignment.to_vec(),
        };
        let moves = |reassignment: &[u64], to: &[u64]| {
            let partitions = vec![(TopicPartition::new("t", 0), partition(reassignment))];
            planned(partitions, to, true).len()
        };
        assert_eq!(moves(&[], &[1, 2, 3]), 0);
        assert_eq!(moves(&[4, 5, 6], &[1, 2, 3]), 1, "the queued move is replaced");
        assert_eq!(moves(&[], &[4, 2, 3]), 1);
    }
}
