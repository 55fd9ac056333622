//! `strandline cluster can-stop`.

use super::names;
use crate::commands::watch::{count, parse_node};
use crate::exit::{Exit, Failure};
use crate::output::Output;
use serde_json::json;
use strandline_client::{Admin, StopCheck, TopicPartition};

/// Say whether a node can be stopped now without interrupting anything
///
/// Names the partitions that would refuse writes or lose their leader. For a rolling restart, ask before each node.
/// The response reserves nothing, so only one script may stop nodes at a time.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline cluster can-stop 3
    until strandline cluster can-stop 3; do sleep 5; done; ssh node3 sudo systemctl restart strandline

Exit codes:
    0  nothing would be interrupted
    3  there is no such node
    4  no node responded, or no majority confirms the state
    6  the user may not describe the cluster and all topics
    8  something would be interrupted: wait, or accept it")]
pub struct CanStopArgs {
    /// Id of the node
    #[arg(value_parser = parse_node)]
    node: u64,
    /// Accept that partitions without another replica have no leader while the node is down
    #[arg(long)]
    ignore_single: bool,
}

pub async fn run(args: &CanStopArgs, admin: &Admin, out: Output) -> Result<(), Failure> {
    let node = args.node;
    let mut found = admin.can_stop(node).await?;
    if args.ignore_single {
        found.only_replica.clear();
    }
    let list = |partitions: &[TopicPartition]| -> Vec<String> {
        partitions.iter().map(ToString::to_string).collect()
    };
    let document = json!({
        "node": node, "can_stop": found.is_harmless(), "lose_leader": list(&found.lose_leader),
        "refuse_writes": list(&found.refuse_writes), "only_replica": list(&found.only_replica),
        "loses_majority": found.loses_majority,
    });
    let mut reasons = reasons(&found);
    if !found.refuse_writes.is_empty() {
        // This only explains the verdict, so a failure changes nothing.
        for other in admin.describe_nodes().await.unwrap_or_default() {
            if let Some(why) = other.slow.filter(|_| other.id != node) {
                reasons.push(format!(
                    "node {} is slow ({why}): writes would resume once it is in sync, at its speed",
                    other.id
                ));
            }
        }
    }
    out.show(&document, || match reasons.is_empty() {
        true => format!("node {node} can be stopped"),
        false => reasons.join("\n"),
    })?;
    match reasons.is_empty() {
        true => Ok(()),
        false => Err(Failure::new(
            Exit::Warning,
            format_args!("the stop of node {node} would interrupt something"),
        )
        .hint("`strandline cluster doctor` says what is missing; try again when it is back")),
    }
}

fn reasons(found: &StopCheck) -> Vec<String> {
    let lists = [
        (&found.lose_leader, "would have no leader, because no other replica is in sync"),
        (
            &found.refuse_writes,
            "would refuse writes with acks=all, because too few replicas would be in sync",
        ),
        (
            &found.only_replica,
            "would have no leader, because there is no other replica (--ignore-single accepts that)",
        ),
    ];
    let named = lists.into_iter().filter(|(partitions, _)| !partitions.is_empty());
    let named = named.map(|(partitions, why)| {
        format!("{} {why}: {}", count(partitions.len(), "partition"), names(partitions))
    });
    let majority = found.loses_majority.then(|| {
        "the metadata would have no majority: no failed leader would be replaced, and nothing could be changed".to_owned()
    });
    named.chain(majority).collect()
}
