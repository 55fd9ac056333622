//! Readiness of the cluster: every node responds, knows a metadata leader, and sees every node unfenced.

use super::addresses::Port;
use super::plan::{NodePlan, address_list};
use super::security::Security;
use super::supervisor::Event;
use crate::commands::apply::{self, Declaration};
use crate::exit::Failure;
use crate::output::Output;
use futures::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline_client::{Admin, Client, ClientBuilder, ClusterStatus, tcp_connector};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

/// Interval between requests to a node. A start takes some hundred milliseconds.
pub const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Time limit of one request. On a crowded machine, a short one would never be met, and its retries would add load.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time after which the command reports that the cluster is not ready, and why.
const NOT_READY_AFTER: Duration = Duration::from_secs(20);

/// Sends [`Event::Ready`] once all members serve, and [`Event::NotReady`] with the reason while they do not.
/// `members` changes when a node is removed from the cluster.
pub async fn report(
    mut members: watch::Receiver<Vec<NodePlan>>,
    security: Option<Security>,
    declaration: Option<Declaration>,
    sender: mpsc::UnboundedSender<Event>,
    begun: Instant,
    out: Output,
) {
    let mut last_reason = String::new();
    loop {
        let nodes = members.borrow_and_update().clone();
        let event = tokio::select! {
            biased;
            // The supervisor is gone.
            changed = members.changed() => match changed {
                Ok(()) => continue,
                Err(_) => return,
            },
            served = serve_everybody(&nodes, security.as_ref()) => {
                let prepared = match (served, &declaration) {
                    (Ok(()), Some(file)) => apply::at_start(file, client(&nodes, security.as_ref()), out).await,
                    (served, _) => served,
                };
                match prepared {
                    Ok(()) => Event::Ready(begun.elapsed()),
                    Err(failure) => Event::Unusable(failure),
                }
            }
            () = tokio::time::sleep(NOT_READY_AFTER) => {
                let why = describe_problem(&nodes, security.as_ref()).await;
                if why == last_reason {
                    continue;
                }
                last_reason.clone_from(&why);
                Event::NotReady(why)
            }
        };
        let done = matches!(event, Event::Ready(_) | Event::Unusable(_));
        if sender.send(event).is_err() || done {
            return;
        }
    }
}

/// Waits until every node serves, and the cluster knows its users.
async fn serve_everybody(nodes: &[NodePlan], security: Option<&Security>) -> Result<(), Failure> {
    all_serve(nodes, security).await;
    match security {
        Some(security) => security.create_users(client(nodes, Some(security))).await,
        None => Ok(()),
    }
}

/// Waits until every node reports that the whole cluster serves.
async fn all_serve(nodes: &[NodePlan], security: Option<&Security>) {
    join_all(nodes.iter().map(|node| async move {
        let admin = admin_of(node, security);
        loop {
            if let Ok(status) = admin.cluster_status().await
                && problem(&status, nodes).is_none()
            {
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }))
    .await;
}

/// Describes why the cluster does not serve yet.
async fn describe_problem(nodes: &[NodePlan], security: Option<&Security>) -> String {
    let reasons = join_all(nodes.iter().map(|node| async move {
        match admin_of(node, security).cluster_status().await {
            Ok(status) => {
                problem(&status, nodes).map(|problem| format!("node {} reports: {problem}", node.id))
            }
            Err(error) => Some(format!("node {} does not respond: {error}", node.id)),
        }
    }));
    let reasons: Vec<String> = reasons.await.into_iter().flatten().collect();
    reasons.join("; ")
}

fn admin_of(node: &NodePlan, security: Option<&Security>) -> Admin {
    let client = client(std::slice::from_ref(node), security);
    client.build().expect("the options are constant and the address is ours").admin()
}

/// A client that reaches only these nodes, and directly: an advertised address may lead to a proxy, or work only
/// outside of a container.
pub fn client(nodes: &[NodePlan], security: Option<&Security>) -> ClientBuilder {
    let direct = direct_addresses(nodes);
    let connect = tcp_connector();
    security
        .and_then(|security| security.client().ok())
        .unwrap_or_else(Client::builder)
        .bootstrap(address_list(nodes, Port::Grpc))
        .connector(Arc::new(move |address| match direct.get(&address) {
            Some(direct) => connect(direct.clone()),
            None => Box::pin(std::future::ready(Err(std::io::ErrorKind::ConnectionRefused.into()))),
        }))
        .client_id("strandline-dev")
        .connect_timeout(RESPONSE_TIMEOUT)
        .request_timeout(RESPONSE_TIMEOUT)
        .operation_timeout(RESPONSE_TIMEOUT)
        .retry_backoff(POLL_INTERVAL, POLL_INTERVAL)
}

/// Maps the advertised gRPC address of each node to that of its process.
pub fn direct_addresses(nodes: &[NodePlan]) -> BTreeMap<String, String> {
    let mut addresses = BTreeMap::new();
    for node in nodes {
        addresses.insert(node.address(Port::Grpc), node.endpoint(Port::Grpc).direct().to_string());
    }
    addresses
}

fn problem(status: &ClusterStatus, nodes: &[NodePlan]) -> Option<String> {
    if status.raft_leader.is_none() {
        return Some("no metadata leader".to_owned());
    }
    let serves = |id: u64| status.brokers.iter().any(|broker| broker.id == id && !broker.fenced);
    let missing: Vec<String> =
        nodes.iter().map(|node| node.id).filter(|id| !serves(*id)).map(|id| id.to_string()).collect();
    (!missing.is_empty()).then(|| format!("these nodes do not serve yet: {}", missing.join(", ")))
}
