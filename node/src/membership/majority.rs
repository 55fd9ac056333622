//! Detection of a lost Raft majority. Without a majority nothing can be committed and no node can help
//! itself, so the operator is told which nodes are missing.

use crate::context::Context;
use crate::membership::session::Session;
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const PROBE_DEADLINE: Duration = Duration::from_millis(500);
/// Pause between two rounds of probes during shutdown.
const ASK_AGAIN: Duration = Duration::from_millis(100);
/// Time within which elections are over. A node without a session for longer looks for the reason.
const PATIENCE: Duration = Duration::from_secs(3);
/// Key of the problem while the majority is missing.
const PROBLEM: &str = "majority";

/// Result of probing every voter.
struct ProbeResults {
    voters: usize,
    /// Voters that did not respond, with address and error.
    silent: BTreeMap<u64, String>,
}

impl ProbeResults {
    /// Also true before the log has been read: the voters are unknown then.
    fn is_majority(&self) -> bool {
        self.voters == 0 || (self.voters - self.silent.len()) * 2 > self.voters
    }
}

async fn probe_voters(context: &Context) -> ProbeResults {
    let voters = context.raft.voters();
    let learnt: BTreeMap<u64, String> = context.raft.learnt_addresses().into_iter().collect();
    let others = voters.iter().filter(|(id, _)| **id != context.id.0);
    let asked = others.map(|(id, address)| {
        let other_address = learnt.get(id).filter(|other| *other != address);
        async move {
            let failure = probe(context, *id, address).await?;
            match other_address {
                Some(other) => {
                    let second = probe(context, *id, other).await?;
                    Some((*id, format!("node {id} at {address} ({failure}) or {other} ({second})")))
                }
                None => Some((*id, format!("node {id} at {address} ({failure})"))),
            }
        }
    });
    ProbeResults { silent: join_all(asked).await.into_iter().flatten().collect(), voters: voters.len() }
}

/// Returns the reason why node `id` does not respond at `address`, or `None` if it does.
async fn probe(context: &Context, id: u64, address: &str) -> Option<String> {
    match context.peers.probe(address, context.id.0, PROBE_DEADLINE).await {
        Ok(reply) if reply.broker_id == id => None,
        Ok(reply) => Some(format!("node {} responds there", reply.broker_id)),
        Err(error) => Some(error.to_string()),
    }
}

/// Completes when two rounds in a row found no majority.
pub async fn lost(context: &Context) {
    let mut was_lost = false;
    loop {
        let is_lost = !probe_voters(context).await.is_majority();
        if is_lost && was_lost {
            return;
        }
        was_lost = is_lost;
        tokio::time::sleep(ASK_AGAIN).await;
    }
}

/// Reports which nodes are missing for a majority, while they are.
pub async fn report(context: Arc<Context>, session: Arc<Session>) {
    loop {
        tokio::select! {
            biased;
            () = context.stopping.cancelled() => return,
            () = tokio::time::sleep(PATIENCE) => {}
        }
        if session.is_open() {
            context.problems.clear(PROBLEM);
            continue;
        }
        find_moved_nodes(&context).await;
        let probes = probe_voters(&context).await;
        // A probe needs a new connection, and fails on a slow network on which pings still return.
        let is_slow = context.raft.is_in_contact() && context.contacts.measured.lock().has_majority;
        if probes.is_majority() || is_slow {
            context.problems.clear(PROBLEM);
            continue;
        }
        context.problems.set(PROBLEM, describe(&probes));
    }
}

fn describe(probes: &ProbeResults) -> String {
    let missing: Vec<&str> = probes.silent.values().map(String::as_str).collect();
    format!(
        "cannot reach a majority of the {} voters, so the cluster has no leader: no response from {}. Start \
         these nodes. If their addresses have changed, restart this node with --join and a new address of \
         any other node. If their data is lost for good, see `strandline cluster recover --help`",
        probes.voters,
        missing.join(", ")
    )
}

/// Looks for members at the addresses of `--join`, in case all of them have moved.
async fn find_moved_nodes(context: &Context) {
    let members = context.raft.membership().addresses;
    let known: BTreeSet<&String> = members.values().collect();
    let cluster = context.store.cluster_id().map(|id| id.to_string()).unwrap_or_default();
    for address in
        context.config.join.iter().map(ToString::to_string).filter(|address| !known.contains(address))
    {
        let Ok(reply) = context.peers.probe(&address, context.id.0, PROBE_DEADLINE).await else { continue };
        let is_member = reply.cluster_id == cluster && members.contains_key(&reply.broker_id);
        if is_member
            && reply.broker_id != context.id.0
            && context.raft.learn_address(reply.broker_id, &address)
        {
            tracing::info!("found node {} at {address}, which --join names", reply.broker_id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_the_voters_is_not_a_majority() {
        let probes = |voters, silent| ProbeResults {
            voters,
            silent: (0..silent).map(|id| (id, String::new())).collect(),
        };
        for (voters, silent, expected) in
            [(0, 0, true), (1, 0, true), (2, 1, false), (3, 1, true), (3, 2, false), (4, 2, false)]
        {
            assert_eq!(probes(voters, silent).is_majority(), expected, "{silent} of {voters} are silent");
        }
    }

    #[test]
    fn the_report_names_each_missing_node_with_address_and_error() {
        let silent = [(1, "a:1 (no process listens there)"), (2, "b:1 (no response within 500 ms)")];
        let silent = silent.map(|(id, what)| (id, format!("node {id} at {what}"))).into();
        let text = describe(&ProbeResults { voters: 3, silent });
        for part in ["3 voters", "node 1 at a:1 (no process", "node 2 at b:1 (no response", "--join"] {
            assert!(text.contains(part), "{part} in {text}");
        }
    }
}
