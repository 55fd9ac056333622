//! The address of commands that name no cluster: that of node 1 of `strandline dev`, or of another one of its nodes
//! while node 1 does not respond.
//!
//! The three addresses are not simply a bootstrap list. A client takes any address of its list, and another cluster may
//! have one of these ports.

use std::sync::Arc;
use std::time::Duration;
use strandline_client::{Client, ErrorKind, tcp_connector};

/// The default of `--bootstrap`.
pub const FIRST_NODE: &str = "127.0.0.1:7070";
const OTHER_NODES: [&str; 2] = ["127.0.0.1:7071", "127.0.0.1:7072"];

/// Returns [`FIRST_NODE`], unless it does not respond and another node of its cluster does. `timeout` limits each
/// request.
pub async fn choose(timeout: Duration) -> &'static str {
    if !is_unreachable(FIRST_NODE, timeout).await {
        return FIRST_NODE;
    }
    for address in OTHER_NODES {
        if is_in_cluster_of_first_node(address, timeout).await {
            return address;
        }
    }
    FIRST_NODE
}

/// A refusal is a response too, and the command must report it.
async fn is_unreachable(address: &'static str, timeout: Duration) -> bool {
    let Err(error) = client_of(address, timeout).refresh().await else { return false };
    matches!(error.kind(), ErrorKind::Connection | ErrorKind::TimedOut)
}

async fn is_in_cluster_of_first_node(address: &'static str, timeout: Duration) -> bool {
    let client = client_of(address, timeout);
    // Unlike the request for the status, this is not repeated until the timeout.
    if client.refresh().await.is_err() {
        return false;
    }
    let Ok(status) = client.admin().cluster_status().await else { return false };
    let advertised: Vec<String> =
        status.brokers.iter().map(|broker| broker.grpc.replace("localhost:", "127.0.0.1:")).collect();
    // A single node in a container advertises the first address, even if its port is published as another one.
    [FIRST_NODE, address].into_iter().all(|wanted| advertised.iter().any(|found| found == wanted))
}

/// Returns a client that connects to this address only, and not to those that the node names.
fn client_of(address: &'static str, timeout: Duration) -> Client {
    let connect = tcp_connector();
    Client::builder()
        .bootstrap(address)
        .connector(Arc::new(move |wanted: String| {
            if wanted != address {
                return Box::pin(std::future::ready(Err(std::io::ErrorKind::ConnectionRefused.into())));
            }
            connect(wanted)
        }))
        .client_id("strandline-cli")
        .request_timeout(timeout)
        .operation_timeout(timeout)
        .build()
        .expect("the address is constant, and --timeout is above zero")
}
