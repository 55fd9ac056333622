//! TLS handshakes of one listener, many at a time.
//!
//! ```text
//! accept ─▶ begin ─▶ a task for each: first byte ─▶ handshake ─▶ next
//! ```
//!
//! Invariants: accepting never waits for a handshake; at most [`MAX_HANDSHAKES`] are under way, each for a
//! limited time; when one more begins, the address with the most of them loses its oldest. So a host that opens
//! connections and sends nothing displaces only its own.

use super::explain::{Cause, PeerKind, explain};
use crate::net::first_bytes::{MismatchResponse, TLS_HANDSHAKE};
use crate::net::introduction::Introducer;
use rustls::ServerConfig;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use strandline_raft::io::BoxedIo;
use strandline_wire::introduction;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::task::{AbortHandle, JoinSet};
use tokio_rustls::TlsAcceptor;

/// Maximum handshakes under way. One takes less than a millisecond of this node's time, and some round trips.
pub const MAX_HANDSHAKES: usize = 512;

/// Timeout of a handshake. A Java client that has just started on a busy machine needs several seconds.
const HANDSHAKE: Duration = Duration::from_secs(20);

/// TLS settings of a listener.
#[derive(Clone)]
pub struct ListenerTls {
    /// Returns the configuration for a new connection.
    pub config: Arc<dyn Fn() -> Arc<ServerConfig> + Send + Sync>,
    /// Whether connections without TLS are served as well.
    pub optional: bool,
    /// The response to clients without TLS.
    pub mismatch_response: MismatchResponse,
    /// Kind of peer that connects here.
    pub other: PeerKind,
}

/// A connection that may be served.
pub struct EstablishedConnection {
    pub io: BoxedIo,
    pub remote: Arc<str>,
    /// Subject of the verified certificate of the other end.
    pub certificate_subject: Option<Arc<str>>,
}

/// Reason why a connection is not served.
#[derive(Clone, Debug)]
pub struct HandshakeFailure {
    pub remote: Arc<str>,
    /// `None` if the other end went away.
    pub cause: Option<Cause>,
}

pub struct Handshakes {
    tls: ListenerTls,
    tasks: JoinSet<Result<EstablishedConnection, HandshakeFailure>>,
    /// In the order in which they began. A handle keeps the memory of its task, even after its end.
    under_way: VecDeque<(Box<str>, AbortHandle)>,
}

impl Handshakes {
    pub fn new(tls: ListenerTls) -> Self {
        Handshakes { tls, tasks: JoinSet::new(), under_way: VecDeque::new() }
    }

    /// Begins a handshake. Returns the host that had to give up one of its own for it.
    pub fn begin(
        &mut self,
        io: BoxedIo,
        remote: Arc<str>,
        introducer: Option<Introducer>,
    ) -> Option<Box<str>> {
        let displaced = self.make_room();
        let host = remote.rsplit_once(':').map_or(&*remote, |(host, _)| host).into();
        let tls = self.tls.clone();
        let task = self.tasks.spawn(async move {
            match tokio::time::timeout(HANDSHAKE, shake_hands(tls, io, remote.clone(), introducer)).await {
                Ok(done) => done,
                Err(_) => {
                    let cause = Cause::new("slow", "the TLS handshake was not complete in time");
                    Err(HandshakeFailure { remote, cause: Some(cause) })
                }
            }
        });
        self.under_way.push_back((host, task));
        displaced
    }

    fn make_room(&mut self) -> Option<Box<str>> {
        if self.under_way.len() < MAX_HANDSHAKES {
            return None;
        }
        self.forget_finished();
        if self.under_way.len() < MAX_HANDSHAKES {
            return None;
        }
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        self.under_way.iter().for_each(|(host, _)| *counts.entry(host).or_default() += 1);
        let (most, _) = counts.into_iter().max_by_key(|(_, count)| *count)?;
        let oldest = self.under_way.iter().position(|(host, _)| **host == *most)?;
        let (host, task) = self.under_way.remove(oldest)?;
        task.abort();
        Some(host)
    }

    fn forget_finished(&mut self) {
        self.under_way.retain(|(_, task)| !task.is_finished());
    }

    /// Returns the next handshake that has ended. Never completes while none is under way. Cancel safe.
    pub async fn next(&mut self) -> Result<EstablishedConnection, HandshakeFailure> {
        loop {
            let ended = self.tasks.join_next().await;
            self.forget_finished();
            match ended {
                Some(Ok(done)) => return done,
                // Displaced by a later one.
                Some(Err(_)) => {}
                None => std::future::pending().await,
            }
        }
    }
}

async fn shake_hands(
    tls: ListenerTls,
    io: BoxedIo,
    remote: Arc<str>,
    introducer: Option<Introducer>,
) -> Result<EstablishedConnection, HandshakeFailure> {
    let gone = |_| HandshakeFailure { remote: remote.clone(), cause: None };
    // Keeps the first bytes for the next reader. Reads of at least this size bypass the buffer once it is empty.
    let mut io = BufReader::with_capacity(8, io);
    let first = io.fill_buf().await.map_err(gone)?.first().copied();
    if let Some(introducer) = introducer.filter(|_| first == Some(introduction::FIRST_BYTE)) {
        introducer.respond_to_question(Box::new(io), Vec::new()).await;
        return Err(HandshakeFailure { remote, cause: None });
    }
    match first {
        None => return Err(HandshakeFailure { remote, cause: None }),
        Some(TLS_HANDSHAKE) => {}
        Some(_) => {
            if tls.optional {
                return Ok(EstablishedConnection { io: Box::new(io), remote, certificate_subject: None });
            }
            tls.mismatch_response.send(Box::new(io)).await;
            let the = match tls.other {
                PeerKind::Client => {
                    "the client does not use TLS, which this listener requires (tls.listeners)"
                }
                PeerKind::Node => {
                    "the other node does not use TLS; to change a running cluster, put peer into \
                     tls.optional.listeners on every node first"
                }
            };
            return Err(HandshakeFailure { remote, cause: Some(Cause::new("plain", the)) });
        }
    }
    match TlsAcceptor::from((tls.config)()).accept(io).await {
        Ok(stream) => {
            let certificates = stream.get_ref().1.peer_certificates();
            let certificate_subject =
                certificates.and_then(<[_]>::first).and_then(super::certificate::subject_of);
            Ok(EstablishedConnection { io: Box::new(stream), remote, certificate_subject })
        }
        Err(error) => Err(HandshakeFailure { remote, cause: explain(&error, tls.other) }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_handshake_that_has_ended_leaves_nothing_behind() {
        let mut handshakes = Handshakes::new(ListenerTls {
            config: Arc::new(|| unreachable!("no client sends a byte")),
            optional: false,
            mismatch_response: MismatchResponse::Alert,
            other: PeerKind::Client,
        });
        let (_silent_client, silent) = tokio::io::duplex(8);
        handshakes.begin(Box::new(silent), "silent:1".into(), None);
        for _ in 0..10 {
            let (client, server) = tokio::io::duplex(8);
            drop(client);
            handshakes.begin(Box::new(server), "gone:1".into(), None);
            assert!(handshakes.next().await.is_err());
        }
        let hosts: Vec<&str> = handshakes.under_way.iter().map(|(host, _)| &**host).collect();
        assert_eq!(hosts, ["silent"]);
    }
}
