//! `strandline cluster transfer-leadership`.

use crate::cli::Global;
use crate::commands::watch::parse_node;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use serde_json::json;
use std::time::Duration;
use strandline_client::{Admin, Broker};
use tokio::time::Instant;

/// Interval between checks for the new leader.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Time limit for one node's response while the new leader is looked for.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Move the metadata leadership, and with it the controller, to another voter
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline cluster transfer-leadership
    strandline cluster transfer-leadership --to 2")]
pub struct TransferArgs {
    /// Id of the new leader; any other voter if not given
    #[arg(long, value_name = "NODE", value_parser = parse_node)]
    to: Option<u64>,
}

pub async fn run(args: &TransferArgs, admin: &Admin, global: &Global, out: Output) -> Result<(), Failure> {
    // One time limit covers the transfer and the wait for the new leader.
    let deadline = Instant::now() + global.timeout;
    admin.transfer_leadership(args.to).await.map_err(|error| match Failure::from(error) {
        failure if failure.exit == Exit::Refused => {
            failure.hint("only voters can lead; `strandline cluster status` shows them")
        }
        failure => failure,
    })?;
    let leader = tokio::time::timeout_at(deadline, new_leader(admin)).await.map_err(|_| {
        let message = "leadership was handed over, but no new leader was observed";
        Failure::new(Exit::OutcomeUnknown, message).hint("`strandline cluster status` shows the leader")
    })?;
    if let Some(to) = args.to.filter(|to| *to != leader) {
        let message = format!("node {to} has not taken over; node {leader} is the metadata leader");
        return Err(Failure::new(Exit::Failure, message).hint(format_args!(
            "`strandline cluster doctor` says whether node {to} runs and can be reached"
        )));
    }
    out.show(&json!({ "raft_leader": leader }), || format!("node {leader} is the metadata leader"))
}

/// Waits until a node reports itself as the leader, and returns its id. After a transfer the old leader no
/// longer does so, while other nodes may still name it.
async fn new_leader(admin: &Admin) -> u64 {
    loop {
        if let Ok(status) = admin.cluster_status().await
            && let Some(leader) = status.raft_leader
            && let Some(broker) = status.brokers.iter().find(|broker| broker.id == leader)
            && reports_itself_as_leader(broker, admin).await
        {
            return leader;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn reports_itself_as_leader(broker: &Broker, admin: &Admin) -> bool {
    let view = admin.node_view(&broker.grpc, false, RESPONSE_TIMEOUT).await;
    view.is_ok_and(|view| view.controller == Some(broker.id))
}
