//! Tells the operator why a node that has lost metadata does not get it back. Raft does the repair.

use crate::context::Context;
use crate::error::RunError;
use crate::membership::removal;
use std::time::Duration;
use strandline_raft::LossStatus;
use strandline_wire::shell;
use tokio::time::Instant;

const PROBLEM: &str = "identity:metadata";
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time within which a repair normally ends.
const REPORT_AFTER: Duration = Duration::from_secs(3);
/// Time for other members to contact a node that knows none. It may have lost the membership too.
const ALONE_AFTER: Duration = Duration::from_secs(10);

/// Completes if this node has lost metadata and there is no other node that could have it.
pub async fn report_loss(context: &Context) -> RunError {
    let path = context.config.data_dir.display().to_string();
    let recover = format!("`strandline cluster recover {}`", shell::option("--data-dir", &path));
    let lost = format!("the metadata in {path}/raft is damaged, missing or outdated");
    let mut progressed = Instant::now();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let text = match context.raft.loss() {
            None | Some(LossStatus::InProgress) => {
                progressed = Instant::now();
                context.problems.clear(PROBLEM);
                continue;
            }
            Some(_) if progressed.elapsed() < REPORT_AFTER => continue,
            Some(LossStatus::WaitsFor(voters)) => format!(
                "{lost}, so this node waits for node {}. Start these nodes, with this release or a newer one. If their \
                 data is lost for good, see `strandline cluster recover --help`",
                voters.iter().map(u64::to_string).collect::<Vec<_>>().join(", ")
            ),
            Some(LossStatus::NoCopy) if removal::known_addresses(context, &context.image()).is_empty() => {
                if progressed.elapsed() < ALONE_AFTER {
                    continue;
                }
                return RunError::Raft(format!(
                    "{lost}, and this node knows no other that has a copy. Its records are untouched; keep the data \
                     directory. If the cluster has other nodes, start them first. Otherwise {recover} shows what is \
                     readable, and continues from that with --yes"
                ));
            }
            Some(LossStatus::NoCopy) => format!(
                "{lost}, and no node that responds has a complete copy. Keep the data directories, and start all nodes. \
                 If they all run, stop them: {recover} shows what is readable, and continues from that with --yes"
            ),
        };
        context.problems.set(PROBLEM, text);
    }
}
