//! Forming a new cluster: all listed nodes must respond, and have the same list.

use super::{ASK_AGAIN, ASK_AGAIN_MAX, PROBE_DEADLINE};
use crate::context::Context;
use crate::error::RunError;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use strandline_record::BrokerId;
use strandline_wire::peer::ProbeReply;

/// Time after which the log names the nodes that are still missing.
const SILENT_FOR: Duration = Duration::from_secs(2);
const PROBE_DEADLINE_MAX: Duration = Duration::from_secs(8);
/// Key of the problem while nodes are missing.
const PROBLEM: &str = "majority:forming";

/// State of the listed nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FormationState {
    /// None of them belongs to a cluster yet.
    New,
    /// This node is a member of the cluster that they have formed.
    Formed,
    /// They have formed a cluster in which this node's id is free.
    Elsewhere { cluster: String },
}

/// Waits until every other listed node has responded.
pub async fn wait_for_responses(
    context: &Arc<Context>,
    members: &BTreeMap<u64, String>,
) -> Result<FormationState, RunError> {
    let directory = context.store.directory_id().to_string();
    let forming = context.config.form_cluster.as_ref().map(ToString::to_string).unwrap_or_default();
    let mut missing: BTreeSet<u64> = members.keys().copied().filter(|id| *id != context.id.0).collect();
    let mut listed = FormationState::New;
    let mut pause = ASK_AGAIN;
    let started = tokio::time::Instant::now();
    while !missing.is_empty() {
        // The network may be slow.
        let deadline = (started.elapsed() / 2).clamp(PROBE_DEADLINE, PROBE_DEADLINE_MAX);
        let asked = missing.iter().map(|id| {
            let addr = &members[id];
            let probe = context.peers.probe_as_new(addr, context.id.0, &directory, deadline);
            async move { (*id, addr, probe.await) }
        });
        let mut silent = Vec::new();
        for (id, addr, reply) in futures::future::join_all(asked).await {
            match reply {
                Ok(reply) => {
                    match check_reply(&reply, id, addr, &directory, &forming, context.id)? {
                        FormationState::New => {}
                        found @ FormationState::Elsewhere { .. } => {
                            context.problems.clear(PROBLEM);
                            return Ok(found);
                        }
                        FormationState::Formed => listed = FormationState::Formed,
                    }
                    missing.remove(&id);
                }
                Err(error) => silent.push(format!("node {id} at {addr} ({error})")),
            }
        }
        if missing.is_empty() || context.stopping.is_cancelled() {
            break;
        }
        if started.elapsed() > SILENT_FOR {
            let text = format!(
                "the cluster is not formed yet; waiting for {}. Start these nodes, or correct their \
                 addresses in form.cluster on every node",
                silent.join(", ")
            );
            context.problems.set(PROBLEM, text);
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(ASK_AGAIN_MAX);
    }
    context.problems.clear(PROBLEM);
    Ok(listed)
}

fn check_reply(
    reply: &ProbeReply,
    id: u64,
    addr: &str,
    directory: &str,
    forming: &str,
    me: BrokerId,
) -> Result<FormationState, RunError> {
    if reply.broker_id != id {
        return Err(RunError::Config(format!(
            "form.cluster says that node {id} is at {addr}, but node {} responds there",
            reply.broker_id
        )));
    }
    if !reply.asker_directory.is_empty() && reply.asker_directory != directory {
        return Err(RunError::WipedNode { id: me, cluster: reply.cluster_id.clone() });
    }
    if reply.has_state && !reply.asker_is_member && !reply.cluster_id.is_empty() {
        return Ok(FormationState::Elsewhere { cluster: reply.cluster_id.clone() });
    }
    // Two different lists would form two clusters.
    if !reply.has_state && !reply.forming.is_empty() && reply.forming != forming {
        return Err(RunError::Config(format!(
            "form.cluster must be the same on each node: it is {forming} here, and {} on node {id} at {addr}",
            reply.forming
        )));
    }
    Ok(if reply.has_state { FormationState::Formed } else { FormationState::New })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_tells_a_new_cluster_from_one_that_exists() {
        let check = |reply: &ProbeReply| check_reply(reply, 1, "a:1", "mine", "1=a:1,2=b:1", BrokerId(2));
        let new = ProbeReply { broker_id: 1, forming: "1=a:1,2=b:1".into(), ..ProbeReply::default() };
        assert_eq!(check(&new).unwrap(), FormationState::New);
        let formed = ProbeReply { has_state: true, cluster_id: "c".into(), ..new.clone() };
        assert_eq!(check(&formed).unwrap(), FormationState::Elsewhere { cluster: "c".into() });
        let member = ProbeReply { asker_is_member: true, ..formed.clone() };
        assert_eq!(check(&member).unwrap(), FormationState::Formed);
        let wiped = ProbeReply { asker_directory: "lost".into(), ..member.clone() };
        assert!(matches!(check(&wiped), Err(RunError::WipedNode { .. })));
        for wrong in
            [ProbeReply { broker_id: 3, ..new.clone() }, ProbeReply { forming: "1=a:1".into(), ..new }]
        {
            assert!(matches!(check(&wrong), Err(RunError::Config(_))), "{wrong:?}");
        }
    }
}
