//! Questions that a restarted node asks before it takes part in Raft: does another process run as this node,
//! has another copy of this data directory been in use, and do the nodes of `--join` belong to this cluster?
//!
//! Until it has the responses, the node neither votes nor campaigns: a copied directory lacks the votes that the other
//! copy has given. The questions go to all known nodes at once, so that they cost a restart a few milliseconds. If a
//! voter is silent, a majority is enough after a fraction of a second. A process that did not respond here, because it
//! was frozen or cut off, finds itself replaced later (`registration`).
//!
//! An older copy of the directory continues as the node if no other process does. Raft then treats it as a member that
//! has lost entries and votes.

use super::{ASK_AGAIN_MAX, PROBE_DEADLINE};
use crate::context::Context;
use crate::error::{ConflictKind, ProcessLocation, RunError};
use crate::membership::removal;
use crate::net::peers::ProbeError;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use strandline_metadata::version::OLD_DIRECTORY_START_SINCE;
use strandline_raft::recovered_times;
use strandline_wire::peer::{Introduction, ProbeReply};
use tokio::time::Instant;
use uuid::Uuid;

/// Time for the responses of a majority before the node takes part in Raft. It does not register without them.
pub const PATIENCE: Duration = Duration::from_millis(250);
/// Time for the responses of the nodes of `--join`, if this node alone is its cluster.
const PATIENCE_ALONE: Duration = Duration::from_secs(1);
/// The same if this node was recovered: another one may have been, too, and nobody asks again later.
const PATIENCE_RECOVERED: Duration = Duration::from_secs(5);
/// Time, in addition to the session timeout, within which the controller notices that a process is gone.
const NOTICED_AFTER: Duration = Duration::from_secs(2);

/// Key of the problem while this node has the metadata from before a recovery.
pub const RECOVERED: &str = "identity:recovered";

/// Makes sure that this process may act as its node, as far as the others respond within `patience`.
///
/// # Errors
/// Another process or another copy of the data directory takes precedence, or `--join` names another cluster.
pub async fn claim(context: &Arc<Context>, patience: Duration) -> Result<(), RunError> {
    let Some(own_cluster) = context.store.cluster_id().map(|id| id.to_string()) else {
        return Ok(()); // It has never registered, so nobody can have taken its place.
    };
    let own = context.clone();
    let read_runs = context.reads.run(move || own.identity.read_runs(&*own.env.disk(), &own.config.data_dir));
    let (read, (responses, enough)) = tokio::join!(read_runs, ask(context, &own_cluster, patience));
    read.ok_or(RunError::Stopped)?.map_err(|error| RunError::Storage(error.to_string()))?;
    context.identity.unconfirmed.store(!enough, Ordering::Release);
    let (ours, foreign): (Vec<&PeerResponse>, Vec<&PeerResponse>) =
        responses.iter().partition(|response| response.reply.cluster_id == own_cluster);
    if ours.is_empty()
        && let Some(other) =
            foreign.iter().find(|response| response.is_joined && !response.reply.cluster_id.is_empty())
    {
        return Err(RunError::WrongDirectory(format!(
            "the data directory {} belongs to cluster {own_cluster}, but --join names a node of cluster {} \
             ({}). To join that cluster, start with an empty data directory; to continue this one, start \
             without --join",
            context.config.data_dir.display(),
            other.reply.cluster_id,
            other.address
        )));
    }
    learn_addresses(context, &ours);
    follow_recovery(context, &ours).await;
    check_only_recovery(context, &ours).await?;
    let image = context.image();
    let directory = context.store.directory_id().to_string();
    let newest = ours
        .iter()
        .map(|response| &response.reply)
        .filter(|reply| reply.asker_directory == directory && reply.metadata_index >= image.index)
        .max_by_key(|reply| reply.metadata_index);
    match newest.map_or(ClaimStatus::Free, |newest| judge(context, newest)) {
        ClaimStatus::Free => {}
        ClaimStatus::Older(other, run) => succeed(context, &other, run).await?,
        ClaimStatus::Ask(other) => wait_until_gone(context, &other).await?,
    }
    note_older_copy(context, ours.iter().map(|response| &response.reply))?;
    if context.raft.loss().is_some() {
        for response in &ours {
            context.raft.learn_address(response.reply.broker_id, &response.address);
        }
    }
    Ok(())
}

/// Lets this process take the place of `run`, which has served as this node and is not listed in the data directory.
///
/// # Errors
/// That process still runs, or its machine may have the only copy of some records.
pub async fn succeed(context: &Arc<Context>, other: &ProcessLocation, run: Uuid) -> Result<(), RunError> {
    wait_until_gone(context, other).await?;
    if context.identity.has_all_runs() {
        context.identity.is_older_copy.store(true, Ordering::Release);
        if is_elsewhere(other, &context.advertised_peer(), &context.identity.process.host) {
            context.identity.moved_to.get_or_init(|| other.clone());
        }
    }
    only_replicas(context)?;
    context.identity.adopt(run);
    Ok(())
}

/// Counts the partitions of which this node has the only replica. The metadata of an older copy may lack some, so it asks
/// again when it has caught up.
///
/// # Errors
/// There are some, and another machine has a newer copy of them.
pub fn only_replicas(context: &Context) -> Result<usize, RunError> {
    let count = context.image().partitions.values().filter(|it| it.replicas == [context.id]).count();
    match context.identity.moved_to.get().filter(|_| count > 0) {
        Some(other) => {
            Err(RunError::IdentityConflict(Box::new(context.conflict(ConflictKind::RanLater, other.clone()))))
        }
        None => Ok(count),
    }
}

struct PeerResponse {
    address: String,
    /// The address is one of `--join`.
    is_joined: bool,
    reply: ProbeReply,
}

/// Asks all known nodes, until enough of them have responded. Returns whether they have.
async fn ask(context: &Arc<Context>, own_cluster: &str, patience: Duration) -> (Vec<PeerResponse>, bool) {
    let mut voters: BTreeSet<u64> = context.raft.voters().into_keys().collect();
    let has_vote = voters.remove(&context.id.0);
    // Another node may have been recovered as well.
    let was_recovered = recovered_times(context.raft.term().await) > 0;
    let joined: BTreeSet<String> = context.config.join.iter().map(ToString::to_string).collect();
    // If members have moved, `--join` may say where they are now.
    let members = context.raft.membership().addresses;
    let is_member = |address: &String| members.values().any(|member| member == address);
    let mut unheard: BTreeSet<String> =
        joined.iter().filter(|address| !is_member(address)).cloned().collect();
    // The leader knows best how much metadata this node has had (`note_older_copy`).
    unheard.extend(members.iter().filter(|(id, _)| voters.contains(id)).map(|(_, address)| address.clone()));
    unheard.remove(&context.advertised_peer());
    let addresses = removal::known_addresses(context, &context.image());
    unheard.retain(|address| addresses.contains(address));
    let patience = match voters.is_empty() {
        true if was_recovered => PATIENCE_RECOVERED,
        true => PATIENCE_ALONE,
        false => patience,
    };
    let mut waiting: FuturesUnordered<_> = addresses
        .into_iter()
        .filter(|address| *address != context.advertised_peer())
        .map(|address| async {
            let reply = introduce(context, &address, patience.max(PATIENCE_ALONE)).await;
            (address, reply)
        })
        .collect();
    let late = tokio::time::sleep(patience);
    tokio::pin!(late);
    let mut responses: Vec<PeerResponse> = Vec::new();
    loop {
        let heard = |response: &&PeerResponse| {
            response.reply.cluster_id == own_cluster && voters.contains(&response.reply.broker_id)
        };
        let heard =
            responses.iter().filter(heard).map(|response| response.reply.broker_id).collect::<BTreeSet<_>>();
        let enough = match voters.is_empty() {
            true if was_recovered => false,
            true => joined.is_empty() || responses.iter().any(|response| response.is_joined),
            false => (heard.len() + usize::from(has_vote)) * 2 > voters.len() + usize::from(has_vote),
        };
        if enough && unheard.is_empty() {
            return (responses, true);
        }
        if enough && !voters.is_empty() {
            let soon = late.deadline().min(Instant::now() + PATIENCE);
            late.as_mut().reset(soon);
        }
        // A node that is its own majority needs nobody.
        let enough = enough || voters.is_empty();
        tokio::select! {
            biased;
            response = waiting.next() => {
                let Some((address, reply)) = response else { return (responses, enough) };
                unheard.remove(&address);
                let is_joined = joined.contains(&address);
                responses.extend(reply.map(|reply| PeerResponse { address, is_joined, reply }));
            }
            () = &mut late => return (responses, enough),
        }
    }
}

/// Asks a node about this one, and says who asks and where it can be reached.
async fn introduce(context: &Context, address: &str, deadline: Duration) -> Option<ProbeReply> {
    let process = &context.identity.process;
    let own = Introduction {
        broker_id: context.id.0,
        cluster_id: context.store.cluster_id().map(|id| id.to_string()).unwrap_or_default(),
        peer_endpoint: context.advertised_peer(),
        run: process.run.to_string(),
        host: process.host.to_string(),
    };
    let call = async { context.peers.any_client(address)?.introduce(own).await };
    match tokio::time::timeout(deadline, call).await.ok()? {
        Ok(reply) => Some(reply.into_inner()),
        Err(status) if status.code() == tonic::Code::Unimplemented => {
            context.peers.probe(address, context.id.0, deadline).await.ok()
        }
        Err(_) => None,
    }
}

/// Members that responded at another address than the metadata says are reached there from now on.
fn learn_addresses(context: &Context, ours: &[&PeerResponse]) {
    let members = context.raft.membership().addresses;
    for PeerResponse { address, reply, .. } in ours {
        let known = members.get(&reply.broker_id);
        if known.is_some_and(|known| known != address) && context.raft.learn_address(reply.broker_id, address)
        {
            tracing::info!(
                "node {} responds at {address}; the metadata still has its old address {}",
                reply.broker_id,
                known.map_or("", String::as_str)
            );
        }
    }
}

/// If the cluster was recovered from another node's copy of the metadata (`strandline cluster recover`)
/// while this one was down, this node must not help to elect a leader for the old metadata.
async fn follow_recovery(context: &Context, ours: &[&PeerResponse]) {
    let own = recovered_times(context.raft.term().await);
    let recovered =
        ours.iter().map(|response| &response.reply).filter(|reply| recovered_times(reply.term) > own);
    if let Some(newest) = recovered.max_by_key(|reply| reply.term) {
        let text = "the cluster was recovered from the metadata of another node while this one was down; \
            this node takes over the recovered metadata";
        context.problems.set(RECOVERED, text);
        context.raft.set_join_barrier(newest.term, newest.committed);
    }
}

/// If this node and another one were recovered, each from its own copy, they are two clusters with one identity.
/// Their logs look alike, so that Raft would mix them. The other one shows itself by a majority: this node is the
/// only voter that it knows, and takes no part yet.
async fn check_only_recovery(context: &Context, ours: &[&PeerResponse]) -> Result<(), RunError> {
    let is_alone = context.raft.voters().into_keys().eq([context.id.0]);
    if !is_alone || context.raft.loss().is_some() || recovered_times(context.raft.term().await) == 0 {
        return Ok(());
    }
    let confirmed = ours.iter().map(|response| async move {
        let reply = context.peers.probe_confirmed(&response.address, context.id.0, PATIENCE_RECOVERED).await;
        reply.is_ok().then_some(response)
    });
    let confirmed = futures::future::join_all(confirmed).await;
    let Some(PeerResponse { address, reply, .. }) = confirmed.into_iter().flatten().next() else {
        return Ok(());
    };
    Err(RunError::WrongDirectory(format!(
        "`strandline cluster recover` was run on this node and on another one, so there are two clusters with one \
         identity; node {} ({address}) belongs to the other. To let this node join that, replace the directory raft \
         in {} by the newest raft.before-recovery-N next to it, and start this node again",
        reply.broker_id,
        context.config.data_dir.display()
    )))
}

/// Tells Raft if the data directory lacks metadata that the node has had on its disk: it is a snapshot of the volume,
/// or an older copy. Such a node has forgotten votes and entries that others rely on. It registers as not cleanly
/// stopped, because it has no clean stop under the node's latest epoch.
///
/// # Errors
/// The copy is from before metadata version 12, under which its short logs would be elected without a comparison.
pub fn note_older_copy<'a>(
    context: &Context,
    replies: impl IntoIterator<Item = &'a ProbeReply>,
) -> Result<(), RunError> {
    let directory = context.store.directory_id().to_string();
    let known = replies.into_iter().filter(|reply| reply.asker_directory == directory);
    let had = known.map(|reply| {
        // A process serves only after it has received its registration, whose index is its epoch.
        let ran_later =
            reply.asker_served && reply.asker_run.parse().is_ok_and(|run| context.identity.is_adopted(run));
        reply.asker_log_end.max(if ran_later { reply.asker_epoch } else { 0 })
    });
    let had = had.max().unwrap_or(0);
    let image = context.image();
    let has = context.raft.last_log_index();
    let compares = image.cluster_id.is_none() || image.metadata_version >= OLD_DIRECTORY_START_SINCE;
    if has < had && context.raft.loss().is_none() && !compares {
        let id = context.id;
        let path = context.config.data_dir.display();
        return Err(RunError::WrongDirectory(format!(
            "the data directory {path} is an older copy of node {id}: its metadata ends at index {has}, and the node has \
             had index {had} on its disk. A copy from before metadata version 12 cannot catch up safely. Start the node \
             with its newest directory. If that is lost, keep this one, run `strandline cluster replace-node {id}` and \
             start the node with an empty data directory"
        )));
    }
    if context.raft.note_former_index(had) {
        context.identity.is_older_copy.store(true, Ordering::Release);
        tracing::warn!(
            "the data directory {} is an older copy of node {}, which has had the metadata up to index {had}; the node \
             copies what it lacks from the others",
            context.config.data_dir.display(),
            context.id
        );
    }
    Ok(())
}

#[derive(Debug, PartialEq, Eq)]
enum ClaimStatus {
    /// This directory was the last one in use, at this address.
    Free,
    /// Another copy of this directory has been in use since, by this run.
    Older(ProcessLocation, Uuid),
    /// A process that may still run registered from this directory, or from one with the same history.
    Ask(ProcessLocation),
}

fn judge(context: &Context, reply: &ProbeReply) -> ClaimStatus {
    let own = &context.identity.process.host;
    let is_own = |run: Uuid| context.identity.is_own(run);
    verdict(reply, &context.advertised_peer(), own, is_own)
}

fn verdict(
    reply: &ProbeReply,
    own_address: &str,
    own_host: &str,
    is_own: impl Fn(Uuid) -> bool,
) -> ClaimStatus {
    if reply.asker_endpoint.is_empty() {
        return ClaimStatus::Free; // A node of an earlier release responded.
    }
    let place = ProcessLocation { host: reply.asker_host.clone(), address: reply.asker_endpoint.clone() };
    if let Some(run) = reply.asker_run.parse().ok().filter(|run| reply.asker_served && !is_own(*run)) {
        return ClaimStatus::Older(place, run);
    }
    if is_elsewhere(&place, own_address, own_host) { ClaimStatus::Ask(place) } else { ClaimStatus::Free }
}

fn is_elsewhere(place: &ProcessLocation, own_address: &str, own_host: &str) -> bool {
    // Two machines may be given one name, of which only the address changes.
    let other_host = !place.host.is_empty() && !own_host.is_empty() && place.host != own_host;
    place.address != own_address || other_host
}

enum ProcessProbe {
    /// A process with this node's identity responded.
    Other(ProcessLocation),
    /// There is none at that address.
    Gone,
    Silent,
}

async fn contact(context: &Context, place: &ProcessLocation) -> ProcessProbe {
    let cluster = context.store.cluster_id().map(|id| id.to_string()).unwrap_or_default();
    match context.peers.probe(&place.address, context.id.0, PROBE_DEADLINE).await {
        // Another node may have this address now, even one of another cluster with the same id.
        Ok(reply) if reply.broker_id != context.id.0 || reply.cluster_id != cluster => ProcessProbe::Gone,
        Ok(reply) if reply.run == context.identity.process.run.to_string() => ProcessProbe::Gone,
        Ok(reply) => {
            // So that its log names this process too.
            let _ = introduce(context, &place.address, PROBE_DEADLINE).await;
            let host = if reply.host.is_empty() { place.host.clone() } else { reply.host };
            ProcessProbe::Other(ProcessLocation { host, address: place.address.clone() })
        }
        Err(ProbeError::NoProcess) => ProcessProbe::Gone,
        Err(ProbeError::NoResponse(_) | ProbeError::Failed(_)) => ProcessProbe::Silent,
    }
}

/// Waits until the process that registered last is gone. If it does not respond here, it may still serve the others:
/// the controller knows within its session timeout.
async fn wait_until_gone(context: &Arc<Context>, other: &ProcessLocation) -> Result<(), RunError> {
    let until = Instant::now() + context.config.broker_session_timeout + NOTICED_AFTER;
    loop {
        match contact(context, other).await {
            ProcessProbe::Gone => return Ok(()),
            ProcessProbe::Other(other) => {
                return Err(RunError::IdentityConflict(Box::new(
                    context.conflict(ConflictKind::Runs, other),
                )));
            }
            ProcessProbe::Silent => {}
        }
        let addresses = removal::known_addresses(context, &context.image());
        let confirmed = addresses
            .iter()
            .map(|address| context.peers.probe_confirmed(address, context.id.0, PATIENCE_ALONE));
        let replies = futures::future::join_all(confirmed).await;
        let cluster = context.store.cluster_id().map(|id| id.to_string()).unwrap_or_default();
        let newest = replies.iter().flatten().filter(|reply| reply.cluster_id == cluster);
        let newest = newest.max_by_key(|reply| reply.metadata_index);
        match newest {
            Some(reply) if reply.asker_fenced || reply.asker_endpoint != other.address => return Ok(()),
            Some(_) if Instant::now() >= until => {
                return Err(RunError::IdentityConflict(Box::new(
                    context.conflict(ConflictKind::Runs, other.clone()),
                )));
            }
            Some(_) => {}
            // Without a majority nobody is served, and nobody can say more.
            None => return Ok(()),
        }
        tokio::select! {
            biased;
            () = context.stopping.cancelled() => return Err(RunError::Stopped),
            () = tokio::time::sleep(ASK_AGAIN_MAX) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_newer_run_or_another_place_delays_a_restart() {
        let own = Uuid::from_u128(1);
        let copied = Uuid::from_u128(2);
        let verdict = |reply: &ProbeReply| verdict(reply, "a:1", "alpha", |run| run == own);
        let place =
            |host: &str, address: &str| ProcessLocation { host: host.into(), address: address.into() };
        let restart = ProbeReply {
            asker_endpoint: "a:1".into(),
            asker_host: "alpha".into(),
            asker_run: own.to_string(),
            asker_served: true,
            ..ProbeReply::default()
        };
        assert_eq!(verdict(&restart), ClaimStatus::Free);
        let moved = ProbeReply { asker_endpoint: "b:1".into(), ..restart.clone() };
        assert_eq!(verdict(&moved), ClaimStatus::Ask(place("alpha", "b:1")));
        let renamed = ProbeReply { asker_host: "beta".into(), ..restart.clone() };
        assert_eq!(verdict(&renamed), ClaimStatus::Ask(place("beta", "a:1")), "one name for two machines");
        let older = ProbeReply { asker_run: copied.to_string(), ..moved.clone() };
        assert_eq!(verdict(&older), ClaimStatus::Older(place("alpha", "b:1"), copied));
        let never_served = ProbeReply { asker_served: false, ..older };
        assert_eq!(verdict(&never_served), ClaimStatus::Ask(place("alpha", "b:1")));
        // Metadata version 2, and a node of an earlier release.
        let version_2 = ProbeReply { asker_run: String::new(), asker_host: String::new(), ..restart };
        assert_eq!(verdict(&version_2), ClaimStatus::Free);
        assert_eq!(verdict(&ProbeReply { asker_endpoint: "b:1".into(), ..version_2 }), {
            ClaimStatus::Ask(place("", "b:1"))
        });
        assert_eq!(verdict(&ProbeReply::default()), ClaimStatus::Free);
    }
}
