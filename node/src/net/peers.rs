//! gRPC channels to the peer listeners of other nodes, by address. Each connects when it is first used.

use crate::net;
use crate::net::tls::TLS_FAILED;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use strandline_raft::io::{BoxedIo, Connect};
use strandline_wire::peer::peer_client::PeerClient;
use strandline_wire::peer::{ProbeReply, ProbeRequest};
use tonic::transport::Channel;

/// Maximum channels kept. Addresses change only when nodes move.
const MAX_CHANNELS: usize = 256;

#[derive(Debug)]
pub struct Peers {
    connect: DebugConnector,
    channels: Mutex<BTreeMap<String, Channel>>,
}

struct DebugConnector(Connect);

impl std::fmt::Debug for DebugConnector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Connect")
    }
}

impl Peers {
    pub fn new(connect: Connect) -> Self {
        Peers { connect: DebugConnector(connect), channels: Mutex::default() }
    }

    /// Opens a separate connection to `addr`.
    pub async fn connect(&self, addr: &str) -> io::Result<BoxedIo> {
        net::connect(&self.connect.0, addr).await
    }

    /// Returns a client of the peer service at `addr` (`host:port`).
    pub fn client(&self, addr: &str) -> Result<PeerClient<Channel>, tonic::Status> {
        let mut channels = self.channels.lock();
        let channel = match channels.get(addr) {
            Some(channel) => channel.clone(),
            None => {
                let channel = net::channel(&self.connect.0, addr)
                    .map_err(|error| tonic::Status::invalid_argument(format!("address {addr}: {error}")))?;
                if channels.len() >= MAX_CHANNELS {
                    channels.pop_first();
                }
                channels.insert(addr.to_owned(), channel.clone());
                channel
            }
        };
        Ok(PeerClient::new(channel)
            .max_decoding_message_size(net::MAX_MESSAGE)
            .max_encoding_message_size(net::MAX_MESSAGE))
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
                _ => ProbeError::NoAnswer(error.to_string()),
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
                false => ProbeError::NoAnswer(why),
            })
        })
    }
}

/// Describes the failure of a call that the peer listeners of all releases serve.
pub fn explain(status: &tonic::Status) -> String {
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
    NoAnswer(String),
    /// A process accepts connections, but has not answered this call. It may use TLS in another way.
    #[error("a process listens there, but the call failed: {0}")]
    Failed(String),
}
