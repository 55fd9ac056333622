//! Explains why a node cannot be reached at the address that it advertises.
//!
//! A client uses its bootstrap addresses to fetch metadata, and then connects to the addresses in it. Behind a container
//! or a port mapping these may lead nowhere, and the error names an address that the user never typed.
//!
//! A node that is down causes the same error. So when an address fails that has never responded to this client, a
//! background check asks, in this order:
//!
//! 1. Does a bootstrap address respond, and does a majority confirm that the node is in service?
//! 2. Does the advertised address still not lead to the node?
//! 3. Does the node still run? It must respond at a bootstrap address, or report to another node.
//! 4. Does a real request to the advertised address still fail? A proxy may pass on nothing else, and the node may
//!    have returned since step 2.
//!
//! Only then do errors blame the address. Retries go on as before, because the network may be repaired.

use crate::client::Client;
use crate::connection::MAX_MESSAGE_BYTES;
use crate::error::Error;
use crate::gateway::OnBehalfOf;
use crate::inner::Inner;
use futures::future::join_all;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use strandline_wire::introduction::{self, Introduction, MAX_BYTES};
use strandline_wire::v1;
use strandline_wire::v1::operations_client::OperationsClient;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, timeout};

/// Time between a failure and its check, in which the cluster usually notices a node that was killed.
const CHECK_DELAY: Duration = Duration::from_millis(500);
/// Minimum interval between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// Time limit for each question of a check.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum bootstrap addresses that one check tries.
const BOOTSTRAP_MAX: usize = 4;
/// First byte of an alert of TLS.
pub(crate) const TLS_ALERT: u8 = 21;

/// The client's experience with each address.
#[derive(Default)]
pub(crate) struct Addresses {
    states: Mutex<BTreeMap<Arc<str>, AddressState>>,
    last_check: Mutex<Option<Instant>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum AddressState {
    /// A node has responded there at least once, so later failures have another cause.
    Reached,
    /// It has only failed, and the cause is not known.
    Suspect,
    /// It does not lead to its node, which runs. The text explains that to the user.
    Wrong(Arc<str>),
}

impl Addresses {
    pub(crate) fn note_reached(&self, address: &str) {
        let mut states = self.states.lock();
        if states.get(address) != Some(&AddressState::Reached) {
            states.insert(address.into(), AddressState::Reached);
        }
    }

    /// Forgets the addresses for which `keep` is false.
    pub(crate) fn retain(&self, keep: impl Fn(&str) -> bool) {
        self.states.lock().retain(|address, _| keep(address));
    }

    /// Notes a failure, and returns whether a check should begin.
    fn note_failure(&self, address: &str, now: Instant) -> bool {
        if *self.states.lock().entry(address.into()).or_insert(AddressState::Suspect) != AddressState::Suspect
        {
            return false;
        }
        let mut last_check = self.last_check.lock();
        if last_check.is_some_and(|last| now < last + CHECK_INTERVAL) {
            return false;
        }
        *last_check = Some(now);
        true
    }

    fn is_suspect(&self, address: &str) -> bool {
        self.states.lock().get(address) == Some(&AddressState::Suspect)
    }

    /// Returns `false` if the address has responded, or was explained, during the check.
    fn note_wrong(&self, address: &str, explanation: &str) -> bool {
        match self.states.lock().get_mut(address) {
            Some(state @ AddressState::Suspect) => {
                *state = AddressState::Wrong(explanation.into());
                true
            }
            _ => false,
        }
    }

    fn first_explanation(&self) -> Option<Arc<str>> {
        self.states.lock().values().find_map(|state| match state {
            AddressState::Wrong(explanation) => Some(explanation.clone()),
            _ => None,
        })
    }

    fn explanation(&self, address: &str) -> Option<Arc<str>> {
        let state = self.states.lock().get(address).cloned()?;
        match state {
            AddressState::Reached => None,
            // A user who may not describe the cluster gets proof only for the node behind the bootstrap address.
            AddressState::Suspect => self.first_explanation(),
            AddressState::Wrong(explanation) => Some(explanation),
        }
    }
}

impl Inner {
    /// Starts a check if the address that has just failed may be a wrong advertised address.
    pub(crate) fn suspect_address(&self, address: &str) {
        // With a connector of the program's own, addresses need not mean what they mean in the network.
        if self.options.real_network && self.health.addresses.note_failure(address, Instant::now()) {
            tokio::spawn(check(self.acting_for(OnBehalfOf::Own)));
        }
    }

    /// Adds to the failure of a connection that its address is advertised and wrong, if that is known.
    pub(crate) fn explain_address(&self, address: &str, error: Error) -> Error {
        match self.health.addresses.explanation(address) {
            Some(explanation) if !error.is_denied() => error.with_unreachable_address(&explanation),
            _ => error,
        }
    }
}

impl Client {
    /// Returns an explanation for the user if a node runs, but this client cannot reach it at the address that the node
    /// advertises. It names the node, the address and the remedy.
    ///
    /// The client checks this in the background, shortly after an address fails that has never responded. Later errors
    /// of that address [contain the explanation](Error::is_advertised_address_unreachable) too. A node that is down is not
    /// reported, and a client with its own [connector](crate::ClientBuilder::connector) does not check.
    pub fn unreachable_advertised_address(&self) -> Option<String> {
        self.inner.health.addresses.first_explanation().map(|explanation| explanation.to_string())
    }
}

/// Checks the suspect addresses, with the steps in the head of this module.
async fn check(inner: Inner) {
    tokio::time::sleep(CHECK_DELAY).await;
    let addresses = &inner.health.addresses;
    if !inner.known_addresses().iter().any(|address| addresses.is_suspect(address)) {
        return;
    }
    let Some((bootstrap, metadata)) = confirmed_metadata(&inner).await else { return };
    let cluster = &metadata.cluster_id;

    let suspects: Vec<&v1::BrokerInfo> = metadata
        .brokers
        .iter()
        .filter(|broker| !broker.fenced && addresses.is_suspect(&broker.grpc))
        .collect();
    let destinations =
        join_all(suspects.iter().map(|broker| destination(&inner, &broker.grpc, cluster))).await;
    let mut unreachable = Vec::new();
    for (broker, destination) in suspects.into_iter().zip(destinations) {
        if destination == Destination::Elsewhere {
            unreachable.push(broker);
        }
    }
    if unreachable.is_empty() {
        return;
    }

    let (behind_bootstrap, reports) =
        futures::join!(destination(&inner, &bootstrap, cluster), reports(&inner, &bootstrap));
    join_all(unreachable.iter().map(|broker| try_request(&inner, &broker.grpc))).await;
    for broker in unreachable {
        let report = reports.iter().find(|report| report.node_id == broker.id);
        let bootstrap_listener = behind_bootstrap.listener_of(broker.id);
        if report.is_none() && bootstrap_listener.is_none() {
            continue;
        }
        let listeners = report.iter().flat_map(|report| &report.listeners);
        let (used, others): (Vec<&v1::ListenerReport>, Vec<&v1::ListenerReport>) = listeners
            .filter(|listener| listener.protocol == "grpc")
            .partition(|listener| listener.advertised == broker.grpc);
        let wrong = WrongAddress {
            broker,
            listener: bootstrap_listener
                .or(used.first().map(|listener| listener.name.as_str()))
                .unwrap_or("grpc"),
            bootstrap: &bootstrap,
            is_behind_bootstrap: bootstrap_listener.is_some(),
            alternative: first_reachable(&inner, broker.id, others, cluster).await,
        };
        let explanation = wrong.explanation();
        if addresses.note_wrong(&broker.grpc, &explanation) {
            tracing::warn!("{explanation}");
        }
    }
}

/// Returns a bootstrap address that responds, and its metadata. Without a majority, nodes that are down stay listed as
/// in service, so the metadata must be confirmed.
async fn confirmed_metadata(inner: &Inner) -> Option<(Arc<str>, v1::MetadataResponse)> {
    let mut candidates = inner.options.bootstrap.clone();
    inner.put_doubted_last(&mut candidates);
    for address in candidates.into_iter().take(BOOTSTRAP_MAX) {
        let request = v1::MetadataRequest { confirmed: true, ..Default::default() };
        let mut wire = inner.wire(&address).ok()?;
        if let Ok(Ok(response)) = timeout(QUESTION_TIMEOUT, wire.metadata(request)).await {
            return Some((address, response.into_inner()));
        }
    }
    None
}

/// Returns the reports of the nodes that run, or none if the user may not describe the cluster.
async fn reports(inner: &Inner, address: &str) -> Vec<v1::NodeReport> {
    let Ok(connection) = inner.connection(address) else { return Vec::new() };
    let mut wire = OperationsClient::new(connection.channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
    match timeout(QUESTION_TIMEOUT, wire.describe_nodes(v1::DescribeNodesRequest::default())).await {
        Ok(Ok(response)) => response.into_inner().nodes.into_iter().filter_map(|node| node.report).collect(),
        _ => Vec::new(),
    }
}

/// Sends a request to an address, which is no suspect any more if it responds.
async fn try_request(inner: &Inner, address: &str) {
    let Ok(mut wire) = inner.wire(address) else { return };
    if let Ok(Ok(_)) = timeout(QUESTION_TIMEOUT, wire.metadata(v1::MetadataRequest::default())).await {
        inner.health.addresses.note_reached(address);
    }
}

/// Returns the first of a node's listeners whose advertised address leads to that node from here.
async fn first_reachable<'a>(
    inner: &Inner,
    node: u64,
    listeners: Vec<&'a v1::ListenerReport>,
    cluster: &str,
) -> Option<&'a v1::ListenerReport> {
    let questions = listeners.iter().map(|listener| destination(inner, &listener.advertised, cluster));
    let destinations = join_all(questions).await;
    let index = destinations.iter().position(|destination| destination.listener_of(node).is_some())?;
    Some(listeners[index])
}

/// The place to which an address leads.
#[derive(Debug, PartialEq, Eq)]
enum Destination {
    /// A listener of this cluster.
    Listener { node: u64, name: String },
    /// It may lead to the node: a proxy expects TLS, or the connection is closed at once, as beyond `max.connections`.
    Unknown,
    /// Nothing, another program or another cluster.
    Elsewhere,
}

impl Destination {
    /// Returns the name of the listener, if it belongs to this node.
    fn listener_of(&self, id: u64) -> Option<&str> {
        match self {
            Destination::Listener { node, name } if *node == id => Some(name),
            _ => None,
        }
    }
}

async fn destination(inner: &Inner, address: &str, cluster: &str) -> Destination {
    let Ok(Ok(response)) = timeout(QUESTION_TIMEOUT, ask_introduction(inner, address, cluster)).await else {
        return Destination::Elsewhere;
    };
    match Introduction::decode(&response) {
        Some(Introduction::Listener { node, name }) => Destination::Listener { node, name },
        None if response.is_empty() || response.starts_with(&[TLS_ALERT]) => Destination::Unknown,
        _ => Destination::Elsewhere,
    }
}

/// Asks an address which listener it is, without TLS and without a login. Returns the first bytes of the response.
pub(crate) async fn ask_introduction(inner: &Inner, address: &str, cluster: &str) -> io::Result<Vec<u8>> {
    let mut io = inner.pool.open_plain(address).await?;
    io.write_all(introduction::question(address, cluster).as_bytes()).await?;
    io.flush().await?;
    let mut io = io.take(MAX_BYTES as u64);
    let mut response = Vec::new();
    // A reset after the response does not count.
    while !introduction::is_complete(&response) && io.read_buf(&mut response).await.is_ok_and(|read| read > 0)
    {
    }
    Ok(response)
}

/// The result of a check that has proved an address wrong.
struct WrongAddress<'a> {
    broker: &'a v1::BrokerInfo,
    /// Name of the listener that advertises the address.
    listener: &'a str,
    bootstrap: &'a str,
    /// Whether the bootstrap address leads to the same node.
    is_behind_bootstrap: bool,
    /// Another gRPC listener of the node, which this client can reach.
    alternative: Option<&'a v1::ListenerReport>,
}

impl WrongAddress<'_> {
    fn explanation(&self) -> String {
        let node = self.broker.id;
        let mut text = format!(
            "node {node} advertises {}, which does not lead to it from here, although the node runs and the bootstrap \
             address {} responds. ",
            self.broker.grpc, self.bootstrap
        );
        match self.alternative {
            Some(v1::ListenerReport { name, advertised, .. }) => {
                text += &format!("Use its listener {name} with the bootstrap address {advertised}, or set ");
            }
            None => text += "Open or publish that port, or set ",
        }
        if self.listener.eq_ignore_ascii_case("grpc") {
            text += "advertise.grpc (STRANDLINE_ADVERTISE_GRPC)";
        } else {
            text += &format!("{} in advertised.listeners (STRANDLINE_ADVERTISED_LISTENERS)", self.listener);
        }
        text += &format!(" on node {node} to an address that this client can reach");
        if self.is_behind_bootstrap {
            text += &format!(", such as {}", self.bootstrap);
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::CallFuture;

    #[test]
    fn an_address_that_has_responded_is_never_blamed() {
        let addresses = Addresses::default();
        let now = Instant::now();
        addresses.note_reached("a:1");
        assert!(!addresses.note_failure("a:1", now));

        assert!(addresses.note_failure("b:1", now));
        assert!(addresses.note_wrong("b:1", "b is wrong"));
        assert_eq!(addresses.explanation("b:1").as_deref(), Some("b is wrong"));
        assert_eq!(addresses.explanation("a:1"), None);

        addresses.note_reached("b:1");
        assert!(!addresses.note_wrong("b:1", "from a check that began earlier"));
        assert_eq!(addresses.first_explanation(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_that_times_out_at_a_wrong_address_has_the_explanation() {
        let client = Client::builder().bootstrap("a:1").build().unwrap();
        let addresses = &client.inner.health.addresses;
        assert!(addresses.note_failure("b:1", Instant::now()));
        assert!(addresses.note_wrong("b:1", "b is wrong"));

        let response: CallFuture<v1::AdminResponse> = Box::pin(std::future::pending());
        let error =
            client.inner.call_once("b:1", Duration::from_millis(100), |_| response).await.unwrap_err();
        assert!(error.is_advertised_address_unreachable(), "{error}");
        assert_eq!(error.message(), "b:1 did not respond within 100ms; b is wrong");
    }

    #[test]
    fn failures_start_one_check_in_each_interval() {
        let addresses = Addresses::default();
        let now = Instant::now();
        assert!(addresses.note_failure("a:1", now));
        assert!(!addresses.note_failure("b:1", now + CHECK_INTERVAL / 2));
        assert!(addresses.is_suspect("b:1"));
        assert!(addresses.note_failure("b:1", now + CHECK_INTERVAL));
    }
}
