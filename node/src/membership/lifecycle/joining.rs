//! Joining an existing cluster.

use super::{ASK_AGAIN, ASK_AGAIN_MAX, RaftGate};
use crate::context::Context;
use crate::error::RunError;
use crate::net::peers;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use strandline_wire::peer::JoinRequest;

const JOIN_DEADLINE: Duration = Duration::from_secs(30);
/// Time within which a new member must receive the metadata. A leader sends it at once.
const METADATA_DEADLINE: Duration = Duration::from_secs(3);

/// File in the data directory of a joining node, with the nodes that it asked, one per line. It is written
/// before the node accepts anything from Raft, and removed once the directory is bound to the cluster.
const JOINING: &str = "joining";
const JOINING_BYTES_MAX: u64 = 64 << 10;

/// Returns the nodes that an earlier start asked for admission, if it never finished joining.
pub fn joining(context: &Context) -> Result<Vec<String>, RunError> {
    let path = context.config.data_dir.join(JOINING);
    match context.env.disk().read_file(&path, JOINING_BYTES_MAX) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).lines().map(str::to_owned).collect()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(RunError::Storage(error.to_string())),
    }
}

fn note_joining(context: &Context, members: &[String]) -> Result<(), RunError> {
    let path = context.config.data_dir.join(JOINING);
    let written = context.env.disk().write_file_atomically(&path, members.join("\n").as_bytes());
    written.map_err(|error| RunError::Storage(error.to_string()))
}

/// Removes the file after the directory was bound to its cluster, which replaces it.
pub fn forget_joining(context: &Context) {
    let path = context.config.data_dir.join(JOINING);
    match context.env.disk().remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(%error, "cannot remove a file that is no longer needed");
        }
        _ => {}
    }
}

/// Joins a cluster: first asks whether this node would be admitted, then for admission, and follows referrals
/// to the leader.
pub async fn join(context: &Arc<Context>, gate: &RaftGate, members: &[String]) -> Result<(), RunError> {
    let mut asked = 0;
    let mut target = members[0].clone();
    let deadline = tokio::time::Instant::now() + JOIN_DEADLINE;
    let mut request = JoinRequest {
        broker_id: context.id.0,
        directory: context.store.directory_id().to_string(),
        cluster_id: context.config.cluster_id.map(|id| id.to_string()).unwrap_or_default(),
        peer_endpoint: context.advertised_peer(),
        check_only: true,
        ..JoinRequest::default()
    };
    let mut last = String::new();
    let mut reported = BTreeSet::new();
    let mut was_let_in = false;
    let mut pause = ASK_AGAIN;
    while tokio::time::Instant::now() < deadline {
        let call = async {
            Ok::<_, tonic::Status>(
                context.peers.any_client(&target)?.join(request.clone()).await?.into_inner(),
            )
        };
        match tokio::time::timeout(Duration::from_secs(10), call).await {
            Ok(Ok(reply)) if reply.accepted && request.check_only => {
                // From now on the id belongs to this directory. The leader may add the node as a learner and
                // contact it; so may a former leader that takes it for the previous owner of the id.
                note_joining(context, members)?;
                context.raft.set_join_barrier(reply.term, reply.committed);
                gate.open();
                request.check_only = false;
                continue;
            }
            Ok(Ok(reply)) if reply.accepted => {
                if receives_metadata(context).await {
                    tracing::info!(cluster = %reply.cluster_id, "joined the cluster");
                    return Ok(());
                }
                // The node may have been removed again, together with the previous owner of its id.
                was_let_in = true;
            }
            Ok(Ok(reply)) if !reply.leader_endpoint.is_empty() && reply.leader_endpoint != target => {
                target = reply.leader_endpoint;
                last = reply.message;
            }
            Ok(Ok(reply)) if !reply.retriable => return Err(RunError::JoinRefused(reply.message)),
            // The response may come from a former leader that is cut off from the nodes that know the next one.
            Ok(Ok(reply)) => {
                last = reply.message;
                // The leader's name may have led to another node, which then refers to that same name.
                context.peers.reconnect(&target);
                (asked, target) = next_member(members, asked);
            }
            Ok(Err(status)) => {
                last = peers::explain(&status);
                if reported.insert(target.clone()) {
                    tracing::warn!("cannot join the cluster at {target} yet: {last}");
                }
                (asked, target) = next_member(members, asked);
            }
            Err(_) => {
                last = "no response".to_owned();
                (asked, target) = next_member(members, asked);
            }
        }
        // Also before following a referral: around an election, two nodes may refer to each other.
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(ASK_AGAIN_MAX);
    }
    match was_let_in {
        // The cluster has no leader at the moment.
        true => Ok(()),
        false => Err(RunError::JoinRefused(format!("{target} did not let this node in: {last}"))),
    }
}

fn next_member(members: &[String], asked: usize) -> (usize, String) {
    (asked + 1, members[(asked + 1) % members.len()].clone())
}

/// Waits briefly for the metadata that every member receives.
async fn receives_metadata(context: &Arc<Context>) -> bool {
    let mut images = context.raft.images();
    let heard = async {
        while context.image().cluster_id.is_none() {
            let _ = images.changed().await;
        }
    };
    let stopped = context.stopping.cancelled();
    tokio::select! {
        biased;
        () = heard => true,
        () = stopped => true,
        () = tokio::time::sleep(METADATA_DEADLINE) => false,
    }
}
