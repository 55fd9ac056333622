//! A member that has moved to another address.
//!
//! Raft's membership holds the peer addresses. Without these rules, a node that restarts with another `listen.peer` or
//! `advertise.peer` would be unreachable, never learn of a leader, and be unable to register:
//! * The controller moves the members whose address differs from the registered one (`Effect::MoveMember`).
//! * A member that has moved asks for admission like a new node. It gets that only while it is registered under the
//!   same data directory, so a removed node stays removed.
//! * If no process listens at an address, the one that `form.cluster` lists for that node is tried too. So all members
//!   may move at once, as with `strandline dev --peer-port`. Each message carries the id of its recipient, and a node
//!   does not respond to messages meant for another node.

use super::ASK_AGAIN_MAX;
use crate::context::Context;
use crate::error::{ConflictKind, ProcessLocation};
use crate::membership::removal;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use strandline_metadata::BrokerState;
use strandline_wire::peer::JoinRequest;

const REPORT_DEADLINE: Duration = Duration::from_secs(2);

/// Reports a changed address. The other nodes cannot reach a member that has moved, so it hears of no leader
/// through which it could register. It asks for admission like a new node, which updates the address of the
/// existing member.
pub async fn report_address(context: Arc<Context>) {
    let mine = context.advertised_peer();
    let mut moved_from = None;
    loop {
        if context.stopping.is_cancelled() {
            return;
        }
        let members = context.raft.membership().addresses;
        // The cluster may know another address than an outdated copy of the metadata.
        let is_outdated = context.raft.loss().is_some();
        match members.get(&context.id.0).filter(|_| !is_outdated) {
            Some(known) if *known == mine => {
                if let Some(old) = moved_from {
                    tracing::info!("the cluster knows the new address of this node: {mine} instead of {old}");
                }
                return;
            }
            Some(known) => drop(moved_from.get_or_insert_with(|| known.clone())),
            None => {}
        }
        // The membership is empty until the log has been read. An old copy of the node must not move it.
        if (is_outdated || !members.is_empty()) && !context.identity.unconfirmed.load(Ordering::Acquire) {
            report(&context, &mine).await;
        }
        tokio::time::sleep(ASK_AGAIN_MAX).await;
    }
}

async fn report(context: &Arc<Context>, mine: &str) {
    let process = &context.identity.process;
    let request = JoinRequest {
        broker_id: context.id.0,
        directory: context.store.directory_id().to_string(),
        cluster_id: context.store.cluster_id().map(|id| id.to_string()).unwrap_or_default(),
        peer_endpoint: mine.to_owned(),
        check_only: false,
        moved: true,
        run: process.run.to_string(),
    };
    let image = context.image();
    let mut to_ask: Vec<String> = removal::known_addresses(context, &image).into_iter().collect();
    // Replaced nodes are asked last, because each machine that is gone costs a whole deadline.
    let replaced =
        image.brokers.values().filter(|broker| image.broker_state(broker.id) == BrokerState::Replaced);
    let replaced: BTreeSet<&str> = replaced.map(|broker| &*broker.endpoints.peer).collect();
    to_ask.sort_by_key(|address| !replaced.contains(address.as_str()));
    let mut asked = BTreeSet::new();
    while let Some(address) = to_ask.pop() {
        if !asked.insert(address.clone()) {
            continue;
        }
        let call = async {
            let mut client = context.peers.any_client(&address)?;
            Ok::<_, tonic::Status>(client.join(request.clone()).await?.into_inner())
        };
        let Ok(Ok(reply)) = tokio::time::timeout(REPORT_DEADLINE, call).await else { continue };
        tracing::debug!(
            address,
            accepted = reply.accepted,
            message = reply.message,
            "reported the new address"
        );
        if reply.leader_endpoint == address {
            // The leader's name has led to another node.
            context.peers.reconnect(&address);
        }
        // The leader may have moved as well, to an address that only the others know.
        if !reply.leader_endpoint.is_empty() {
            to_ask.push(reply.leader_endpoint.clone());
        }
        // If this process has registered while the other was being asked, it is the other that gives way.
        if !reply.taken_by_endpoint.is_empty() && context.broker_epoch().is_none() {
            let other = ProcessLocation { host: reply.taken_by_host, address: reply.taken_by_endpoint };
            context.identity.give_way(context.conflict(ConflictKind::Runs, other));
            return;
        }
    }
}
