//! Detection that the cluster has removed this node, or has another process in its place, possibly while it
//! was down, frozen or cut off. Raft no longer contacts such a process, so a node without a session asks the
//! nodes that it knew.
//!
//! Invariant: a response counts only if it comes from a view of the same cluster that is as new as the
//! question and at least as new as everything that this node has seen. So a node that is cut off, or that has
//! just joined, does not take itself for removed because it asked a node that lags behind.
//!
//! A removed node exits with code 7. A node that is cut off keeps asking, with growing pauses. Raft's leader proposes
//! nothing for a node outside its membership, so a supervisor that restarts the node cannot register it again. A
//! joining node becomes a learner before it registers, and is not affected.
//!
//! `remove-node` returns when the node has left Raft's membership. If the removed node itself is asked, it responds
//! when it is unregistered, since it cannot see the rest.

use crate::context::Context;
use crate::error::{ConflictKind, ProcessLocation, RunError};
use crate::membership::lifecycle;
use crate::membership::session::Session;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use strandline_metadata::Image;
use strandline_wire::peer::ProbeReply;
use uuid::Uuid;

/// Interval between checks. A node without a session for this long starts to ask.
const LOOK: Duration = Duration::from_secs(1);
/// Longest pause between two rounds of questions.
const ASK_AGAIN_MAX: Duration = Duration::from_secs(10);
const PROBE_DEADLINE: Duration = Duration::from_secs(2);

/// Completes when this process must end, because the cluster has removed its node or has another process in
/// its place.
pub async fn wait_until_dismissed(context: &Arc<Context>, session: &Session) -> RunError {
    tokio::select! {
        biased;
        conflict = lifecycle::wait_until_replaced(context) => RunError::IdentityConflict(Box::new(conflict)),
        told = wait_until_told(context, session) => told,
        lost = lifecycle::report_loss(context) => lost,
        (own, recovered) = context.raft.refused_recovery() => RunError::WrongDirectory(format!(
            "the cluster was recovered from metadata up to {recovered} (term/index), but the copy in {} has \
             {own}. It may have records that the other nodes lack, so this node does not follow and ends. To \
             use its copy, stop all nodes and run `strandline cluster recover` here. To give it up, run \
             `strandline cluster replace-node {}` and start this node with an empty data directory",
            context.config.data_dir.display(),
            context.id
        )),
        (leader, entry) = context.raft.contradicted() => RunError::WrongDirectory(format!(
            "the metadata leader, node {leader}, lacks a committed change that this node has ({entry}, term/index): \
             another node was started from a snapshot or an older copy of its data directory. {} may have \
             acknowledged records that the other nodes lack, so this node does not follow and ends. To use its copy, \
             stop all nodes, run `strandline cluster recover` here, and replace the others. To give it up, run \
             `strandline cluster replace-node {}` and start this node with an empty data directory",
            context.config.data_dir.display(),
            context.id
        )),
    }
}

async fn wait_until_told(context: &Arc<Context>, session: &Session) -> RunError {
    let mut pause = LOOK;
    loop {
        tokio::time::sleep(pause).await;
        if session.is_open() {
            pause = LOOK;
            continue;
        }
        match ask(context).await {
            Some(ExitReason::Removed(cluster)) => {
                // Leaves time to respond to a client that asked this very node to remove itself.
                tokio::time::sleep(LOOK).await;
                let data_dir = context.config.data_dir.display().to_string();
                return RunError::Removed { id: context.id, cluster, data_dir };
            }
            Some(ExitReason::Replaced(other, Some(run))) if context.broker_epoch().is_none() => {
                if let Err(error) = lifecycle::succeed(context, &other, run).await {
                    return error;
                }
            }
            Some(ExitReason::Replaced(other, _)) => {
                return RunError::IdentityConflict(Box::new(context.conflict(ConflictKind::TookOver, other)));
            }
            Some(ExitReason::Outdated(error)) => return error,
            None => pause = (pause * 2).min(ASK_AGAIN_MAX),
        }
    }
}

/// Whether the cluster has removed this node, from Raft too, according to the nodes that respond.
pub async fn is_forgotten(context: &Arc<Context>) -> bool {
    matches!(ask(context).await, Some(ExitReason::Removed(_)))
}

/// Reason for which a process must end.
enum ExitReason {
    /// The cluster has removed the node.
    Removed(Uuid),
    /// Another process has registered as this node, with this run.
    Replaced(ProcessLocation, Option<Uuid>),
    /// The data directory is older than the node, and cannot catch up.
    Outdated(RunError),
}

/// A node's knowledge about itself.
struct NodeIdentity {
    directory: String,
    cluster: String,
    address: String,
    /// Epoch of its registration; 0 if there is none.
    epoch: u64,
    /// It has seen the metadata at least up to this index.
    index: u64,
}

async fn ask(context: &Arc<Context>) -> Option<ExitReason> {
    let cluster = context.store.cluster_id()?;
    let image = context.image();
    let epoch = context.broker_epoch().map_or(0, |epoch| epoch.0);
    let own = NodeIdentity {
        directory: context.store.directory_id().to_string(),
        cluster: cluster.to_string(),
        address: context.advertised_peer(),
        epoch,
        index: context.raft.metrics().last_index.unwrap_or(0).max(image.index).max(epoch),
    };
    let asked = known_addresses(context, &image);
    let asked = asked.iter().map(|addr| context.peers.probe_confirmed(addr, context.id.0, PROBE_DEADLINE));
    let replies = futures::future::join_all(asked).await;
    if replies.iter().flatten().any(|reply| says_removed(reply, &own)) {
        return Some(ExitReason::Removed(cluster));
    }
    let is_own = |run: Uuid| context.identity.is_own(run);
    let Some(replaced) = replies.iter().flatten().find(|reply| says_replaced(reply, &own, is_own)) else {
        return lifecycle::note_older_copy(context, replies.iter().flatten()).err().map(ExitReason::Outdated);
    };
    let other =
        ProcessLocation { host: replaced.asker_host.clone(), address: replaced.asker_endpoint.clone() };
    Some(ExitReason::Replaced(other, replaced.asker_run.parse().ok()))
}

/// Addresses at which another node may respond. After a restart the image may be old or empty, and the Raft membership
/// and the configuration may be outdated; the responses themselves show whether they are new enough.
pub fn known_addresses(context: &Context, image: &Image) -> BTreeSet<String> {
    let brokers = image.brokers.values().map(|broker| (broker.id.0, broker.endpoints.peer.to_string()));
    let members = context.raft.voters().into_iter().chain(context.raft.learners());
    let formed = context.config.form_cluster.iter().flat_map(|nodes| nodes.0.iter());
    let formed = formed.map(|(id, addr)| (id.0, addr.to_string()));
    let joined = context.config.join.iter().map(|addr| (0, addr.to_string()));
    let all = brokers.chain(members).chain(context.raft.learnt_addresses()).chain(formed).chain(joined);
    all.filter(|(id, _)| *id != context.id.0).map(|(_, addr)| addr).collect()
}

/// Whether the response comes from a view of the same cluster that is new enough.
fn is_valid(reply: &ProbeReply, own: &NodeIdentity) -> bool {
    reply.cluster_id == own.cluster && reply.metadata_index >= own.index
}

fn says_removed(reply: &ProbeReply, own: &NodeIdentity) -> bool {
    let forgotten = match reply.asker_directory.is_empty() {
        true => !reply.asker_is_member,
        // The node id now belongs to another directory.
        false => reply.asker_directory != own.directory,
    };
    is_valid(reply, own) && forgotten
}

fn says_replaced(reply: &ProbeReply, own: &NodeIdentity, is_own: impl Fn(Uuid) -> bool) -> bool {
    let by_other = match reply.asker_run.parse() {
        Ok(run) => !is_own(run),
        // Metadata version 2 knows only the address.
        Err(_) => own.epoch != 0 && reply.asker_epoch > own.epoch && reply.asker_endpoint != own.address,
    };
    let same_node = reply.asker_directory == own.directory && !reply.asker_endpoint.is_empty();
    is_valid(reply, own) && same_node && reply.asker_served && by_other
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own() -> NodeIdentity {
        NodeIdentity {
            directory: "mine".into(),
            cluster: "c".into(),
            address: "a:1".into(),
            epoch: 90,
            index: 100,
        }
    }

    #[test]
    fn only_metadata_that_is_new_enough_proves_a_removal() {
        let own = own();
        let gone = ProbeReply { cluster_id: "c".into(), metadata_index: 100, ..Default::default() };
        assert!(says_removed(&gone, &own));
        assert!(says_removed(&ProbeReply { metadata_index: 900, ..gone.clone() }, &own));
        let replaced = ProbeReply { asker_directory: "other".into(), asker_is_member: true, ..gone.clone() };
        assert!(says_removed(&replaced, &own), "another directory has its id");
        for not in [
            ProbeReply { metadata_index: 99, ..gone.clone() },
            ProbeReply { cluster_id: "d".into(), ..gone.clone() },
            ProbeReply { cluster_id: String::new(), ..gone.clone() },
            ProbeReply { asker_directory: "mine".into(), ..gone.clone() },
            ProbeReply { asker_is_member: true, ..gone.clone() },
            ProbeReply { metadata_index: 99, ..replaced },
        ] {
            assert!(!says_removed(&not, &own), "{not:?}");
        }
    }

    #[test]
    fn a_process_that_wakes_up_learns_that_another_one_serves_in_its_place() {
        let own = own();
        let mine = Uuid::from_u128(1);
        let replaced = |reply: &ProbeReply| says_replaced(reply, &own, |run| run == mine);
        let taken = ProbeReply {
            cluster_id: "c".into(),
            metadata_index: 100,
            asker_directory: "mine".into(),
            asker_endpoint: "b:1".into(),
            asker_run: Uuid::from_u128(2).to_string(),
            asker_epoch: 95,
            asker_served: true,
            ..Default::default()
        };
        assert!(replaced(&taken) && !says_removed(&taken, &own));
        let version_2 = ProbeReply { asker_run: String::new(), ..taken.clone() };
        assert!(replaced(&version_2));
        for not in [
            ProbeReply { metadata_index: 99, ..taken.clone() },
            ProbeReply { asker_served: false, ..taken.clone() },
            ProbeReply { asker_run: mine.to_string(), ..taken },
            ProbeReply { asker_endpoint: "a:1".into(), ..version_2.clone() },
            ProbeReply { asker_epoch: 90, ..version_2 },
        ] {
            assert!(!replaced(&not), "{not:?}");
        }
    }
}
