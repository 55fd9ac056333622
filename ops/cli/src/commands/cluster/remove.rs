//! `strandline cluster remove-node`.

use super::drain::warn_of_stuck;
use crate::commands::watch::{Steps, Watch, count, parse_node, show_plan, warn_of_losses};
use crate::exit::{Exit, Failure};
use crate::output::Output;
use futures::StreamExt;
use serde_json::json;
use strandline_client::Admin;

/// Move all replicas off a node, then remove it from the cluster
///
/// Shows the progress until all replicas have moved. Interrupting the command stops only the display; the
/// removal continues, and `--cancel` stops it. A removed node that still runs ends on its own with
/// exit code 7.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline cluster remove-node 3
    strandline cluster remove-node 3 --dry-run
    strandline cluster remove-node 3 --cancel")]
pub struct RemoveArgs {
    /// Id of the node
    #[arg(value_parser = parse_node)]
    node: u64,
    /// Only show the reassignments that the removal takes
    #[arg(long)]
    dry_run: bool,
    /// Stop a removal that has not ended; the node keeps the replicas that it still has
    #[arg(long, conflicts_with = "dry_run")]
    cancel: bool,
}

pub async fn run(args: &RemoveArgs, admin: &Admin, out: Output, watch: &Watch) -> Result<(), Failure> {
    let node = args.node;
    if args.cancel {
        return keep(node, admin, out).await;
    }
    if args.dry_run {
        watch.changes_nothing();
        let moves = admin.drain(node, false, true).await?;
        let replicas = count(moves.len(), "replica");
        let losses = warn_of_losses(admin, &moves).await?;
        let stuck = warn_of_stuck(&admin.list_topics().await?, &moves, node);
        let summary = match stuck.is_empty() {
            true => format!("would move {replicas}, then remove node {node}{losses}"),
            false => format!("could move {replicas}, and not remove node {node} then{losses}{stuck}"),
        };
        return show_plan(out, &moves, &summary);
    }
    // The removal itself explains why it is not possible.
    let moves = admin.drain(node, false, true).await.unwrap_or_default();
    let losses = warn_of_losses(admin, &moves).await.unwrap_or_default();
    if !losses.is_empty() {
        out.remark(&format!("warning: without node {node}, {}", losses.trim_start()));
    }
    remove(node, admin, out, watch).await?;
    if out.json { Ok(()) } else { out.line(&removed(node)) }
}

/// Stops the removal, the replacement or the draining of a node.
pub async fn keep(node: u64, admin: &Admin, out: Output) -> Result<(), Failure> {
    admin.undrain(node).await?;
    out.show(&json!({ "node": node, "draining": false }), || {
        format!("node {node} stays in the cluster, and the reassignments away from it are cancelled")
    })
}

/// Shows the progress of the removal until the node is gone.
pub async fn remove(node: u64, admin: &Admin, out: Output, watch: &Watch) -> Result<(), Failure> {
    let mut progress = admin.remove_node(node).await?;
    watch.goes_on(format!(
        "the removal continues in the cluster; run the same command again to watch it, or `strandline cluster \
         remove-node {node} --cancel` to stop it"
    ));
    let mut steps = Steps::new(out);
    let mut last_shown = None;
    while let Some(step) = progress.next().await {
        let step = step?;
        // Steps arrive several times a second. Only changes are worth a line.
        let now = (step.step.clone(), step.replicas_left, step.done);
        let is_new = last_shown.as_ref() != Some(&now);
        last_shown = Some(now);
        if out.json && is_new {
            out.json_line(&json!({
                "node": node, "step": step.step, "replicas_left": step.replicas_left, "done": step.done,
            }))?;
        }
        if step.done {
            steps.end();
            return Ok(());
        }
        steps.show(&format!("{} ({} left)", step.step, count(step.replicas_left as usize, "replica")), "");
    }
    steps.end();
    Err(Failure::new(
        Exit::OutcomeUnknown,
        format_args!("the connection was lost before node {node} was removed"),
    )
    .hint("the removal continues in the cluster; run the same command again to watch it"))
}

pub fn removed(node: u64) -> String {
    format!(
        "node {node} is removed; its process ends on its own within seconds (exit code {}), and its data directory can \
         be deleted. To use the machine again, start a node with --join and an empty data directory.",
        Exit::Removed as u8
    )
}
