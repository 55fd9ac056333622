//! Whether the gateway can serve: it reaches the cluster at the addresses that the nodes name, and a majority of the voters agree.

use super::problem::{self, LOGIN_OF_GATEWAY};
use std::time::Duration;
use strandline_client::{Broker, Client, Error, ErrorKind};
use tokio::sync::Mutex;
use tokio::time::Instant;

/// Results younger than this are reused, so frequent probes do not become frequent requests to the cluster.
pub(crate) const RESULT_TTL: Duration = Duration::from_secs(1);
/// Time to wait for the cluster; longer than an election.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const MAY_NOT_DESCRIBE: &str = "the gateway's own user needs this permission: strandline acl add --user GATEWAY --cluster --allow describe";
const CHECK_ADDRESSES: &str = "give the gateway a listener whose advertised addresses it can reach; `strandline cluster doctor` checks them";

/// Why the cluster cannot serve this gateway, and what to do.
#[derive(Clone, Debug)]
pub(crate) struct NotReady {
    pub why: String,
    pub hint: &'static str,
}

/// The last result and its time.
#[derive(Debug, Default)]
pub(crate) struct Readiness(Mutex<Option<(Instant, Result<(), NotReady>)>>);

impl Readiness {
    /// Asks the cluster, unless there is a recent result.
    ///
    /// # Errors
    /// Why the cluster cannot serve.
    pub(crate) async fn check(&self, client: &Client) -> Result<(), NotReady> {
        let mut last = self.0.lock().await;
        let may_retry = match &*last {
            Some((at, found)) if at.elapsed() < RESULT_TTL => return found.clone(),
            // The first request waits for an election to end. Until the cluster is ready again, later requests
            // fail at once.
            known => !matches!(known, Some((_, Err(_)))),
        };
        let found = agreement(client, may_retry).await;
        *last = Some((Instant::now(), found.clone()));
        found
    }
}

/// Checks that a node has a confirmed majority, which an isolated one does not. With `may_retry`, retries until
/// [`CLUSTER_TIMEOUT`] has passed.
async fn agreement(client: &Client, may_retry: bool) -> Result<(), NotReady> {
    let no_majority =
        |why| NotReady { why, hint: "a majority of the nodes must be running; try again in a moment" };
    let mut last = no_majority(format!("no node responded within {CLUSTER_TIMEOUT:?}"));
    let agreed = async {
        loop {
            match client.admin().cluster_status().await {
                Ok(status) if status.confirmed => {
                    let unreachable = |why| NotReady { why, hint: CHECK_ADDRESSES };
                    last = unreachable(format!(
                        "no node responded at its advertised address within {CLUSTER_TIMEOUT:?}"
                    ));
                    match reach_any(client, &status.brokers).await {
                        Ok(()) => return Ok(()),
                        Err(error) => {
                            last = unreachable(format!("no node responds at its advertised address: {error}"))
                        }
                    }
                }
                Ok(status) => {
                    last =
                        no_majority(format!("node {} cannot reach a majority of the nodes", status.node_id));
                }
                Err(error) if *error.kind() == ErrorKind::Authentication => {
                    return Err(NotReady { why: error.to_string(), hint: LOGIN_OF_GATEWAY });
                }
                Err(error) if problem::refuses_gateway(&error) => {
                    return Err(NotReady { why: error.to_string(), hint: MAY_NOT_DESCRIBE });
                }
                Err(error) => last = no_majority(error.to_string()),
            }
            if !may_retry {
                return Err(last.clone());
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    };
    let agreed = tokio::time::timeout(CLUSTER_TIMEOUT, agreed).await;
    agreed.unwrap_or(Err(last))
}

/// Succeeds as soon as one node responds at the address to which records would go. The bootstrap address does not show
/// that.
async fn reach_any(client: &Client, brokers: &[Broker]) -> Result<(), Error> {
    let admin = client.admin();
    let reachable = brokers.iter().filter(|broker| !broker.grpc.is_empty());
    let asked: Vec<_> =
        reachable.map(|broker| Box::pin(admin.node_view(&broker.grpc, false, CLUSTER_TIMEOUT))).collect();
    if asked.is_empty() {
        return Ok(());
    }
    futures::future::select_ok(asked).await.map(drop)
}
