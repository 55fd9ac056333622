//! `strandline cluster can-stop`.

use crate::commands::watch::parse_node;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use serde_json::json;
use strandline_client::{Admin, TopicPartition};

/// Say whether a node or a rack can be stopped now without interrupting anything
///
/// Names the partitions that would refuse writes, lose their leader or have too few whole copies. It also refuses while
/// another node has a full disk, an expired certificate or a wrong advertised address. For a rolling restart, ask before
/// each node. The response reserves nothing, so only one script may stop nodes at a time.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline cluster can-stop 3
    strandline cluster can-stop --rack eu-west-1a
    until strandline cluster can-stop 3; do sleep 5; done; ssh node3 sudo systemctl restart strandline

Other nodes count only if they have reported and work. With --json, the reasons are:
    loses_majority  no majority of the voters would work
    only_replica    these partitions would have no replica
    lose_leader     no replica would be in sync
    refuse_writes   fewer replicas than min.insync.replicas would take records
    too_few_whole   fewer replicas than min.insync.replicas would have all records
    other_faults    a full disk, an expired certificate or a wrong address would remain elsewhere

A node that has one of the other faults itself may stop despite them, because the cure may need its restart.

Exit codes:
    0  nothing would be interrupted
    3  there is no such node or rack
    4  no node responded, or no majority confirms the state
    6  the user may not describe the cluster and all topics
    8  something would be interrupted: wait, or accept it")]
pub struct CanStopArgs {
    /// Id of the node
    #[arg(value_parser = parse_node, required_unless_present = "rack")]
    node: Option<u64>,
    /// Ask about all nodes with this broker.rack together, and those without a rack
    #[arg(long, value_name = "RACK", conflicts_with = "node")]
    rack: Option<String>,
    /// Accept that partitions without another replica have no leader while the node is down
    #[arg(long)]
    ignore_single: bool,
}

pub async fn run(args: &CanStopArgs, admin: &Admin, out: Output) -> Result<(), Failure> {
    let rack = args.rack.as_deref().unwrap_or_default();
    let subject = args.node.map_or_else(|| format!("rack {rack}"), |node| format!("node {node}"));
    let mut found = match args.node {
        Some(node) => admin.can_stop(node).await?,
        None => admin.can_stop_rack(rack).await?,
    };
    if args.ignore_single {
        found.only_replica.clear();
    }
    let list = |partitions: &[TopicPartition]| -> Vec<String> {
        partitions.iter().map(ToString::to_string).collect()
    };
    let document = json!({
        "node": args.node, "rack": args.rack, "can_stop": found.is_harmless(), "lose_leader": list(&found.lose_leader),
        "refuse_writes": list(&found.refuse_writes), "only_replica": list(&found.only_replica),
        "too_few_whole": list(&found.too_few_whole), "loses_majority": found.loses_majority,
        "other_faults": found.other_faults,
    });
    let mut reasons = found.reasons();
    if !found.only_replica.is_empty() {
        reasons.push(
            "--ignore-single accepts that partitions without another replica have no leader".to_owned(),
        );
    }
    if !found.refuse_writes.is_empty() {
        // This only explains the verdict, so a failure changes nothing.
        for other in admin.describe_nodes().await.unwrap_or_default() {
            if let Some(why) = other.slow.filter(|_| Some(other.id) != args.node) {
                reasons.push(format!(
                    "node {} is slow ({why}): writes would resume once it is in sync, at its speed",
                    other.id
                ));
            }
        }
    }
    if args.rack.is_some() && !reasons.is_empty() {
        let status = admin.cluster_status().await;
        let brokers = status.iter().flat_map(|status| &status.brokers);
        for broker in brokers.filter(|broker| broker.rack.is_empty() && !broker.fenced) {
            reasons.push(format!(
                "node {} counts as a member of the rack, because it does not set broker.rack",
                broker.id
            ));
        }
    }
    if reasons.is_empty() {
        out.show(&document, || format!("{subject} can be stopped"))?;
        return Ok(());
    }
    out.show(&document, || reasons.join("\n"))?;
    Err(Failure::new(Exit::Warning, format_args!("the stop of {subject} would interrupt something"))
        .hint("`strandline cluster doctor` says what is missing; try again when it is back"))
}
