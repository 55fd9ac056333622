//! gRPC channels to the peer listeners of other nodes, by address. Each connects when it is first used.
//!
//! An address may lead to another node for a while, for example when pods have restarted and their names still have the
//! old IP addresses. So a call names its node and its cluster. After a refusal the channel is replaced, which resolves
//! the name again.

use crate::net;
use crate::net::tls::TLS_FAILED;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;
use strandline_raft::io::{BoxedIo, Connect};
use strandline_record::BrokerId;
use strandline_wire::peer::peer_client::PeerClient;
use strandline_wire::peer::{ProbeReply, ProbeRequest};
use strandline_wire::{CLUSTER_HEADER, NODE_HEADER};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, HeaderValue, Request, Response};
use tonic::transport::Channel;
use uuid::Uuid;

/// Maximum channels kept. Addresses change only when nodes move.
const MAX_CHANNELS: usize = 256;

#[derive(Debug)]
pub struct Peers {
    connect: DebugConnector,
    cluster: OnceLock<HeaderValue>,
    channels: Mutex<BTreeMap<String, PeerChannel>>,
}

struct DebugConnector(Connect);

impl std::fmt::Debug for DebugConnector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Connect")
    }
}

impl Peers {
    pub fn new(connect: Connect) -> Self {
        Peers { connect: DebugConnector(connect), cluster: OnceLock::new(), channels: Mutex::default() }
    }

    /// Opens a separate connection to `addr`.
    pub async fn connect(&self, addr: &str) -> io::Result<BoxedIo> {
        net::connect(&self.connect.0, addr).await
    }

    /// Names this cluster in all further calls to a certain node.
    pub fn expect_cluster(&self, id: Uuid) {
        self.cluster.get_or_init(|| id.to_string().parse().expect("an id is ASCII"));
    }

    /// Returns a client of node `id` at `addr` (`host:port`). Any other node [refuses](is_misdirected) its calls.
    pub fn client(&self, id: BrokerId, addr: &str) -> Result<PeerClient<PeerChannel>, Status> {
        let cluster = self.cluster.get().cloned();
        Ok(client_of(PeerChannel { node: Some(id), cluster, ..self.channel(addr)? }))
    }

    /// Returns a client of whichever node listens at `addr`.
    pub fn any_client(&self, addr: &str) -> Result<PeerClient<PeerChannel>, Status> {
        Ok(client_of(self.channel(addr)?))
    }

    fn channel(&self, addr: &str) -> Result<PeerChannel, Status> {
        let mut channels = self.channels.lock();
        if let Some(known) = channels.get(addr)
            && !known.is_misdirected.load(Ordering::Relaxed)
        {
            return Ok(known.clone());
        }
        let channel = net::channel(&self.connect.0, addr)
            .map_err(|error| Status::invalid_argument(format!("address {addr}: {error}")))?;
        let channel = PeerChannel { channel, node: None, cluster: None, is_misdirected: Arc::default() };
        if channels.len() >= MAX_CHANNELS {
            channels.pop_first();
        }
        channels.insert(addr.to_owned(), channel.clone());
        Ok(channel)
    }

    /// Makes later calls to `addr` use a new connection, after a call has timed out. A connection that has lost packets
    /// in an outage may stay silent long after it. Calls under way keep the old one.
    pub fn reconnect(&self, addr: &str) {
        self.channels.lock().remove(addr);
    }

    /// Asks a node for its identity, on a new connection: an existing one may not have noticed yet that its
    /// process is gone.
    pub async fn probe(&self, addr: &str, asker: u64, deadline: Duration) -> Result<ProbeReply, ProbeError> {
        self.ask(addr, ProbeRequest { broker_id: asker, ..ProbeRequest::default() }, deadline).await
    }

    /// Like `probe`, from a node whose data directory is empty and has the id `directory`.
    pub async fn probe_as_new(
        &self,
        addr: &str,
        asker: u64,
        directory: &str,
        deadline: Duration,
    ) -> Result<ProbeReply, ProbeError> {
        let request = ProbeRequest { broker_id: asker, confirm: false, new_directory: directory.to_owned() };
        self.ask(addr, request, deadline).await
    }

    /// Like `probe`, but the node first makes sure that its metadata is as new as the question.
    pub async fn probe_confirmed(
        &self,
        addr: &str,
        asker: u64,
        deadline: Duration,
    ) -> Result<ProbeReply, ProbeError> {
        self.ask(addr, ProbeRequest { broker_id: asker, confirm: true, ..ProbeRequest::default() }, deadline)
            .await
    }

    async fn ask(
        &self,
        addr: &str,
        request: ProbeRequest,
        deadline: Duration,
    ) -> Result<ProbeReply, ProbeError> {
        let connected = AtomicBool::new(false);
        let call = async {
            let io = (self.connect.0)(addr.to_owned()).await.map_err(|error| match error.kind() {
                io::ErrorKind::ConnectionRefused | io::ErrorKind::ConnectionReset => ProbeError::NoProcess,
                TLS_FAILED => ProbeError::Failed(error.to_string()),
                _ => ProbeError::NoResponse(error.to_string()),
            })?;
            let opened = Arc::new(Mutex::new(Some(io)));
            let once: Connect = Arc::new(move |_| {
                let io = opened.lock().take();
                Box::pin(async move { io.ok_or_else(|| io::Error::other("a probe has one connection")) })
            });
            connected.store(true, Ordering::Relaxed);
            let channel = net::channel(&once, addr).map_err(|error| ProbeError::Failed(error.to_string()))?;
            let reply = PeerClient::new(channel).probe(request).await;
            reply.map(tonic::Response::into_inner).map_err(|status| ProbeError::Failed(explain(&status)))
        };
        tokio::time::timeout(deadline, call).await.unwrap_or_else(|_| {
            let why = format!("no response within {} ms", deadline.as_millis());
            Err(match connected.load(Ordering::Relaxed) {
                true => ProbeError::Failed(why),
                false => ProbeError::NoResponse(why),
            })
        })
    }
}

/// A channel whose calls name their recipient, and which notes when another node responds.
#[derive(Clone, Debug)]
pub struct PeerChannel {
    channel: Channel,
    node: Option<BrokerId>,
    cluster: Option<HeaderValue>,
    /// Shared by all users of the connection.
    is_misdirected: Arc<AtomicBool>,
}

impl tower::Service<Request<Body>> for PeerChannel {
    type Response = Response<Body>;
    type Error = tonic::transport::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, Self::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        tower::Service::poll_ready(&mut self.channel, cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if let Some(node) = self.node {
            request.headers_mut().insert(NODE_HEADER, node.0.into());
        }
        if let Some(cluster) = &self.cluster {
            request.headers_mut().insert(CLUSTER_HEADER, cluster.clone());
        }
        let response = tower::Service::call(&mut self.channel, request);
        let is_misdirected = self.is_misdirected.clone();
        Box::pin(async move {
            let response = response.await?;
            if response.headers().contains_key(NODE_HEADER) {
                is_misdirected.store(true, Ordering::Relaxed);
            }
            Ok(response)
        })
    }
}

fn client_of(channel: PeerChannel) -> PeerClient<PeerChannel> {
    PeerClient::new(channel)
        .max_decoding_message_size(net::MAX_MESSAGE)
        .max_encoding_message_size(net::MAX_MESSAGE)
}

/// Whether a call of a node or a client is meant for another node than `own`. Earlier releases name none.
pub fn names_other_node(headers: &HeaderMap, own: BrokerId) -> bool {
    let wanted: Option<u64> = headers.get(NODE_HEADER).and_then(|id| id.to_str().ok()?.parse().ok());
    wanted.is_some_and(|wanted| wanted != own.0)
}

/// Refuses a call that is meant for another node than `own` of `cluster`.
pub fn check_recipient(headers: &HeaderMap, own: BrokerId, cluster: Option<Uuid>) -> Result<(), Status> {
    let wanted_cluster = headers.get(CLUSTER_HEADER).map(|id| Uuid::try_parse_ascii(id.as_bytes()).ok());
    let why = if wanted_cluster.is_some_and(|wanted| wanted != cluster) {
        "the address leads to a node that is not in this cluster".to_owned()
    } else if names_other_node(headers, own) {
        format!("the address leads to node {own}")
    } else {
        return Ok(());
    };
    let mut status = Status::failed_precondition(why);
    status.metadata_mut().insert(NODE_HEADER, own.0.into());
    Err(status)
}

/// Whether a call has reached another node than the one that it named.
pub fn is_misdirected(status: &Status) -> bool {
    status.metadata().contains_key(NODE_HEADER)
}

/// Describes the failure of a call that the peer listeners of all releases serve.
pub fn explain(status: &Status) -> String {
    if status.code() == tonic::Code::Unimplemented {
        return "this is not a node's port for other nodes (listen.peer, 7170 by default), but perhaps its port for \
                clients"
            .to_owned();
    }
    status.message().to_owned()
}

/// Reason why a probe failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ProbeError {
    /// The connection was refused or reset.
    #[error("no process listens there")]
    NoProcess,
    /// No connection was possible.
    #[error("{0}")]
    NoResponse(String),
    /// A process accepts connections, but has not responded to this call. It may use TLS in another way.
    #[error("a process listens there, but the call failed: {0}")]
    Failed(String),
}
