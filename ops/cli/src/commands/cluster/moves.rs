//! `strandline cluster moves` and `strandline cluster rebalance`.

use super::names;
use crate::commands::watch::{
    Goal, Watch, bytes_left, count, counted_nodes, describe_wait, finish, is_balancing, moves_document,
    show_plan,
};
use crate::exit::Failure;
use crate::output::{Output, human_bytes};
use crate::table::{list as ids, table};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use strandline_client::{
    Admin, Balancing, DiskHealth, MoveProgress, NodeState, ReplicaMove, TopicPartition, Wait,
};

/// Show which replicas are being copied to which nodes, and why
///
/// The rule of a move is `manual` if a person has chosen the nodes, `restore` for a lost or missing replica, and `drain`
/// for a node that leaves. Balancing moves replicas for `racks`, a `disk` that is close to full, `leaders`, and `load`.
///
/// Below the moves, it says what work on replicas waits for, and what ends each wait.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline cluster moves
    strandline cluster moves --json | jq 'map(.bytes_left) | add'

`strandline cluster rebalance --cancel` and `strandline topic reassign TOPIC --cancel` stop reassignments.
`strandline cluster rebalance --pause` stops automatic balancing.")]
pub struct MovesArgs {}

/// Spread replicas and leadership over the nodes by load, disk space and rack
///
/// A node that has joined gets its share. Only reassignments that are worth the copying are made, a few at a time, and
/// no replica is given up before the new one is in sync.
///
/// With auto.balance.enable, the cluster makes the same moves by itself, except that it leaves partitions alone that were
/// placed by hand. This command moves those too.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline cluster rebalance --dry-run
    strandline cluster rebalance
    strandline cluster rebalance --cancel
    strandline cluster rebalance --pause")]
pub struct RebalanceArgs {
    /// Only show the reassignments
    #[arg(long)]
    dry_run: bool,
    /// Stop all reassignments that were ordered; the partitions keep the replicas that they had
    #[arg(long, conflicts_with_all = ["dry_run", "no_wait"])]
    cancel: bool,
    /// Return as soon as the reassignments are ordered
    #[arg(long)]
    no_wait: bool,
    /// Pause automatic balancing, and cancel its unfinished copies; lost replicas are still restored
    #[arg(long, conflicts_with_all = ["dry_run", "no_wait", "cancel"])]
    pause: bool,
    /// End --pause
    #[arg(long, conflicts_with_all = ["dry_run", "no_wait", "cancel", "pause"])]
    resume: bool,
}

pub async fn list(admin: &Admin, out: Output) -> Result<(), Failure> {
    let asked = async { Ok(futures::try_join!(admin.moves(), admin.waits(None), admin.balancing())?) };
    let ((moves, waits, balancing), nodes) = futures::try_join!(asked, counted_nodes(admin))?;
    let mut wait_of = WaitsByPartition::new();
    for wait in &waits {
        wait_of.extend(wait.partitions.iter().map(|partition| (partition, wait)));
    }
    let documents: Vec<Value> = moves.iter().map(|progress| document(progress, &wait_of)).collect();
    out.show(&documents, || {
        let mut lines = vec![page(&moves, &wait_of)];
        lines.extend(waits.iter().map(describe_wait));
        if balancing != Balancing::On {
            lines.push(describe(balancing).to_owned());
        } else if nodes.iter().any(|node| node.fenced) {
            lines.push("automatic balancing waits while a node is down and not replaced".to_owned());
        }
        lines.join("\n")
    })
}

type WaitsByPartition<'a> = BTreeMap<&'a TopicPartition, &'a Wait>;

/// The state of automatic balancing in words, with the command that turns it on.
fn describe(balancing: Balancing) -> &'static str {
    match balancing {
        Balancing::On => "automatic balancing is on",
        Balancing::Paused => "automatic balancing is paused until `strandline cluster rebalance --resume`",
        Balancing::Upgrading => "automatic balancing begins after `strandline cluster upgrade`",
        _ => {
            "automatic balancing is off; `strandline cluster settings set auto.balance.enable=true` turns it on"
        }
    }
}

fn document(progress: &MoveProgress, waits: &WaitsByPartition) -> Value {
    let mut document = moves_document(std::slice::from_ref(&progress.change)).remove(0);
    document["copying"] = json!(progress.copying);
    document["bytes_left"] = json!(progress.bytes_left);
    document["rule"] = json!(progress.rule);
    let wait = waits.get(&progress.change.partition);
    document["waits_for"] = json!(wait.map(|wait| &wait.reason));
    document["advice"] = json!(wait.map(|wait| &wait.advice));
    document
}

fn page(moves: &[MoveProgress], waits: &WaitsByPartition) -> String {
    if moves.is_empty() {
        return "no replicas are being moved".to_owned();
    }
    let human = |bytes: Option<u64>| bytes.map_or_else(|| "-".to_owned(), |b| human_bytes(b as f64));
    let rows = moves.iter().map(|progress| {
        let is_copying = progress.copying && !waits.contains_key(&progress.change.partition);
        [
            progress.change.partition.topic.to_string(),
            progress.change.partition.partition.to_string(),
            ids(&progress.change.from),
            ids(&progress.change.to),
            if is_copying { "copying" } else { "waiting" }.to_owned(),
            human(progress.bytes_left),
            if progress.rule.is_empty() { "-".to_owned() } else { progress.rule.clone() },
        ]
    });
    format!(
        "{}\n\n{}, {} left to copy",
        table(["topic", "partition", "replicas", "new replicas", "state", "left", "rule"], rows),
        count(moves.len(), "move"),
        match bytes_left(moves) {
            Some(bytes) => human_bytes(bytes as f64),
            None => "an unknown number of bytes".to_owned(),
        }
    )
}

pub async fn rebalance(
    args: &RebalanceArgs,
    admin: &Admin,
    out: Output,
    watch: &Watch,
) -> Result<(), Failure> {
    if args.pause || args.resume {
        if args.pause {
            admin.pause_balancing().await?;
        } else {
            admin.resume_balancing().await?;
        }
        let balancing = admin.balancing().await?;
        let name = format!("{balancing:?}").to_lowercase();
        return out.show(&json!({ "balancing": name }), || describe(balancing).to_owned());
    }
    if args.cancel {
        let cancelled = admin.cancel_moves(None).await?;
        return show_cancelled(cancelled as usize, None, admin, out).await;
    }
    if args.dry_run {
        watch.changes_nothing();
    }
    let mut moves = admin.rebalance(args.dry_run).await?;
    add_running_moves(&mut moves, admin.moves().await?);
    if args.dry_run {
        let summary = match moves.len() {
            0 => result_of_balancing(admin, 0).await,
            some => format!("would make {}", count(some, "move")),
        };
        return show_plan(out, &moves, &summary);
    }
    watch.goes_on(
        "the reassignments continue in the cluster; `strandline cluster moves` shows them, `strandline \
         cluster rebalance --cancel` stops them",
    );
    finish(out, admin, &moves, Goal::These, args.no_wait, result_of_balancing(admin, moves.len())).await
}

/// Adds the moves that automatic balancing has begun. A plan counts on them, but does not list them.
fn add_running_moves(planned: &mut Vec<ReplicaMove>, running: Vec<MoveProgress>) {
    let listed: BTreeSet<_> = planned.iter().map(|change| change.partition.clone()).collect();
    for progress in running {
        if is_balancing(&progress) && !listed.contains(&progress.change.partition) {
            planned.push(progress.change);
        }
    }
}

/// Says what so many moves have achieved, and which trouble they have left.
async fn result_of_balancing(admin: &Admin, moves: usize) -> String {
    let made = match moves {
        0 => "; no reassignment is worth the copying".to_owned(),
        some => format!(" after {}", count(some, "move")),
    };
    let verdict = match admin.verdict().await {
        Ok(verdict) => verdict,
        Err(error) => {
            return format!("balancing has ended{made}\nThe state of the cluster is unknown: {error}");
        }
    };
    let unwritable: BTreeSet<&TopicPartition> =
        verdict.leaderless.iter().chain(&verdict.refuse_writes).collect();
    let unwritable: Vec<TopicPartition> = unwritable.into_iter().cloned().collect();
    // A plan leaves the partitions of such nodes where they are.
    let down = verdict.status.brokers.iter().filter(|broker| broker.fenced && !broker.draining);
    let down = down.map(|broker| broker.id).filter(|id| verdict.state(*id) != Some(NodeState::Replaced));
    let down: Vec<u64> = down.collect();
    let mut result = if !unwritable.is_empty() {
        format!(
            "balancing has ended{made}\nWrites still fail in {}: {}. `strandline cluster doctor` says why",
            count(unwritable.len(), "partition"),
            names(&unwritable)
        )
    } else if !down.is_empty() {
        format!(
            "node {} is down, so only the partitions without a replica there are balanced{made}",
            ids(&down)
        )
    } else {
        format!("the load is balanced{made}")
    };
    let is_full = |health| matches!(health, DiskHealth::NearlyFull | DiskHealth::Full);
    let full =
        verdict.nodes.iter().filter(|node| node.report.as_ref().is_some_and(|it| is_full(it.disk.health)));
    let full: Vec<u64> = full.map(|node| node.id).collect();
    if moves == 0 && !full.is_empty() {
        result += &format!(
            "\nThe disk of node {} needs space all the same; `strandline cluster doctor` says how to make room",
            ids(full)
        );
    }
    result
}

/// Reports the number of cancelled moves of a topic, or of all topics. If there was none to cancel, it says how to end
/// the moves that continue: those that the cluster makes automatically.
pub async fn show_cancelled(
    cancelled: usize,
    topic: Option<&str>,
    admin: &Admin,
    out: Output,
) -> Result<(), Failure> {
    let mut text = format!("{} cancelled", count(cancelled, "move"));
    if cancelled == 0 && !out.json {
        let concerns =
            |progress: &&MoveProgress| topic.is_none_or(|topic| topic == &*progress.change.partition.topic);
        let others = admin.moves().await?.iter().filter(concerns).count();
        if others > 0 {
            text += &format!(
                "; {} of the cluster itself continue{}. `strandline cluster drain NODE --undo` ends a drain, `strandline \
                 topic alter TOPIC --replication N` sets the number of replicas, `strandline cluster rebalance --pause` \
                 stops balancing",
                count(others, "move"),
                if others == 1 { "s" } else { "" }
            );
        }
    }
    out.show(&json!({ "cancelled": cancelled }), || text)
}
