//! Accepting connections, with limits on their number and on the time for a handshake.
//!
//! ```text
//! accept ─▶ [TLS] ─▶ a slot is free? ─ yes ─▶ preface in time? ─ yes ─▶ served until it ends ─▶ the slot is free again
//!             └─ failed: closed    └─ no: closed at once   └─ no: closed
//! ```
//!
//! Invariants: a listener holds at most [`Limits::max_connections`] connections, each until its socket is
//! closed; a connection takes its slot only after its TLS handshake, and those under way have their own limit
//! ([`Handshakes`]), so that silent hosts keep nobody out; a connection that has not sent the HTTP/2 preface after
//! [`Limits::handshake`], or the time of [`Acceptor::with_idle`], is closed (HTTP/2's own pings notice later silence);
//! a listener for clients keeps its last slots for hosts with few connections ([`hosts`]);
//! remote hosts can cause only a few log lines.

mod closing;
mod halves;
mod hosts;

use super::first_bytes::{MismatchResponse, TLS_HANDSHAKE};
use super::introduction::Introducer;
use super::notices::Notices;
use super::tls::{Cause, EstablishedConnection, HandshakeFailure, Handshakes, ListenerTls};
use super::wrong_port;
use crate::config::TlsListener;
use crate::env::{AcceptedSocket, DeferReads, Listener, Socket, WritePinned};
use bytes::Bytes;
use closing::ClosedConnections;
use futures::future::BoxFuture;
use hosts::{HostSlot, Hosts};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use strandline_limits::{Bottlenecks, ConnectionPressure, Disconnect};
use strandline_raft::io::BoxedIo;
use strandline_storage::disk::PinnedBytes;
use strandline_wire::introduction;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tonic::transport::server::Connected;

/// Maximum connections of other nodes: a few for each, and their probes. Separate from `max.connections`, so
/// that many clients cannot cut the nodes off from one another.
pub const MAX_PEER_CONNECTIONS: usize = 4096;
/// Length of the preface with which every HTTP/2 connection begins (RFC 9113, 3.4).
const PREFACE_BYTES: usize = 24;
const HANDSHAKE: Duration = Duration::from_secs(5);
/// Minimum time between two log lines of a listener about connections that it did not serve.
const QUIET: Duration = Duration::from_secs(60);
/// Pause after a failed accept, which most likely means too many open files.
const ACCEPT_AGAIN: Duration = Duration::from_millis(50);

/// Limits of a listener.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum open connections. Further ones are closed at once.
    pub max_connections: usize,
    /// Time for the HTTP/2 preface to arrive.
    pub handshake: Duration,
}

impl Limits {
    pub fn new(max_connections: usize) -> Self {
        Limits { max_connections, handshake: HANDSHAKE }
    }
}

/// Returns the connections of a listener as an endless stream. After a failed accept it continues, so that
/// the service does not end.
pub fn incoming(acceptor: Acceptor) -> impl futures::Stream<Item = io::Result<ServedIo>> + Send {
    futures::stream::unfold(acceptor, |mut acceptor| async move {
        let served = acceptor.next().await;
        Some((Ok(served), acceptor))
    })
}

/// Accepts the connections of one listener.
pub struct Acceptor {
    name: &'static str,
    listener: Box<dyn Listener>,
    limits: Limits,
    slots: Arc<Semaphore>,
    /// `None` on a listener for other nodes.
    hosts: Option<Arc<Hosts>>,
    /// `None` if clients of other protocols are not told apart.
    protocol: Option<TlsListener>,
    /// `None` without TLS.
    handshakes: Option<Handshakes>,
    introducer: Option<Introducer>,
    unserved: Arc<UnservedConnections>,
    /// Counts when the last line was logged.
    reported: [u64; 3],
    /// Time before which no further line is logged.
    quiet_until: Option<Instant>,
    /// Time for the preface while connections are plentiful, in place of [`Limits::handshake`].
    idle: Option<Duration>,
}

/// Event for which an [`Acceptor`] waits.
enum Event {
    Accepted(io::Result<AcceptedSocket>),
    Handshake(Result<EstablishedConnection, HandshakeFailure>),
}

/// Connections closed without service since the process started.
#[derive(Debug)]
struct UnservedConnections {
    notices: Notices,
    /// The TLS handshake failed, or the client used TLS where there is none.
    tls_failed: AtomicU64,
    /// No slot was free.
    refused: AtomicU64,
    /// The handshake did not arrive in time.
    too_slow: AtomicU64,
    /// The accept itself failed.
    failed: AtomicU64,
    /// Its address had too many connections.
    limited: AtomicU64,
    closed: Arc<ClosedConnections>,
    pressure: ConnectionPressure,
}

impl UnservedConnections {
    fn new(listener: &'static str, pressure: ConnectionPressure) -> Self {
        let [tls_failed, refused, too_slow, failed, limited] = [0; 5].map(AtomicU64::new);
        let notices = Notices::new(listener);
        let closed = Arc::new(ClosedConnections::new(listener));
        UnservedConnections { notices, tls_failed, refused, too_slow, failed, limited, closed, pressure }
    }

    /// Counts and logs a connection that did not agree on TLS.
    fn without_tls(&self, remote: &str, cause: &Cause) {
        count(&self.tls_failed);
        self.notices.log(remote, cause);
    }

    /// Wraps a connection, so that it is logged and ended if it begins in another protocol.
    fn screen(
        self: &Arc<Self>,
        io: Box<dyn Socket>,
        remote: &Arc<str>,
        protocol: Option<TlsListener>,
    ) -> Box<dyn Socket> {
        let unserved = self.clone();
        let remote = remote.clone();
        wrong_port::screen(io, protocol, move |cause| unserved.notices.log(&remote, cause))
    }

    /// Counts of the reasons that [`Acceptor::report`] logs: refused, too slow, failed.
    fn counts(&self) -> [u64; 3] {
        [&self.refused, &self.too_slow, &self.failed].map(|count| count.load(Ordering::Relaxed))
    }
}

impl Acceptor {
    pub fn new(name: &'static str, listener: Box<dyn Listener>, limits: Limits) -> Self {
        let slots = Arc::new(Semaphore::new(limits.max_connections));
        let unserved = Arc::new(UnservedConnections::new(
            name,
            ConnectionPressure::new(slots.clone(), limits.max_connections),
        ));
        Acceptor {
            name,
            listener,
            limits,
            slots,
            hosts: None,
            protocol: None,
            handshakes: None,
            introducer: None,
            unserved,
            reported: [0; 3],
            quiet_until: None,
            idle: None,
        }
    }

    /// Keeps the last slots for hosts with few connections, and records refusals in `bottlenecks`.
    pub fn with_fair_slots(mut self, bottlenecks: Bottlenecks) -> Self {
        self.hosts = Some(Arc::new(Hosts::new(self.limits.max_connections, bottlenecks)));
        self
    }

    /// Refuses clients of other protocols than this one, and names the mismatch.
    pub fn with_protocol(mut self, protocol: TlsListener) -> Self {
        self.protocol = Some(protocol);
        self
    }

    /// Serves connections with TLS, if this is given.
    pub fn with_tls(mut self, tls: Option<ListenerTls>) -> Self {
        self.handshakes = tls.map(Handshakes::new);
        self
    }

    /// Lets clients ask which listener this is.
    pub fn with_introducer(mut self, introducer: Introducer) -> Self {
        self.introducer = Some(introducer);
        self
    }

    /// Returns a view of the connection counts.
    pub fn connections(&self) -> Connections {
        Connections {
            name: self.name,
            max: self.limits.max_connections,
            slots: self.slots.clone(),
            unserved: self.unserved.clone(),
        }
    }

    /// Returns the next connection for which a slot is free.
    pub async fn next(&mut self) -> ServedIo {
        loop {
            self.report();
            let quiet_until = self.quiet_until;
            let handshakes = &mut self.handshakes;
            let event = tokio::select! {
                biased;
                done = async {
                    match handshakes {
                        Some(handshakes) => handshakes.next().await,
                        None => std::future::pending().await,
                    }
                } => Event::Handshake(done),
                accepted = self.listener.accept_socket() => Event::Accepted(accepted),
                () = async {
                    match quiet_until {
                        Some(until) => tokio::time::sleep_until(until).await,
                        None => std::future::pending().await,
                    }
                } => continue,
            };
            match event {
                // Dropping a connection closes it.
                Event::Accepted(Ok((_, remote))) if !self.has_slot_for(&remote) => self.refuse(),
                Event::Accepted(Ok((io, remote))) => match &mut self.handshakes {
                    Some(handshakes) => {
                        let io = self.unserved.screen(io, &remote, None);
                        if let Some(host) = handshakes.begin(io, remote, self.introducer.clone()) {
                            let text =
                                "too many TLS handshakes are under way, and this host has most of them";
                            self.unserved.without_tls(&host, &Cause::new("crowded", text));
                        }
                    }
                    None => {
                        if let Some(served) = self.serve(io, remote, None) {
                            return served;
                        }
                    }
                },
                Event::Accepted(Err(error)) => {
                    count(&self.unserved.failed);
                    tracing::debug!(listener = self.name, %error, "a connection could not be accepted");
                    tokio::time::sleep(ACCEPT_AGAIN).await;
                }
                Event::Handshake(Ok(EstablishedConnection { io, remote, certificate_subject })) => {
                    if let Some(served) = self.serve(Box::new(io), remote, certificate_subject) {
                        return served;
                    }
                }
                Event::Handshake(Err(HandshakeFailure { remote, cause })) => {
                    if let Some(cause) = cause {
                        self.unserved.without_tls(&remote, &cause);
                    }
                }
            }
        }
    }

    fn has_slot_for(&self, remote: &str) -> bool {
        let free = self.slots.available_permits();
        free > 0 && self.hosts.as_ref().is_none_or(|hosts| hosts.may_take(remote, free))
    }

    /// Counts a connection for which there is no slot.
    fn refuse(&self) {
        count(&self.unserved.refused);
        if let Some(hosts) = &self.hosts {
            hosts.report_refusal();
        }
    }

    fn serve(
        &self,
        io: Box<dyn Socket>,
        remote: Arc<str>,
        certificate_subject: Option<Arc<str>>,
    ) -> Option<ServedIo> {
        if !self.has_slot_for(&remote) {
            self.refuse();
            return None;
        }
        // Only this acceptor takes slots.
        let permit = self.slots.clone().try_acquire_owned().ok()?;
        let slot = Slot { _permit: permit, _of_host: self.hosts.as_ref().map(|hosts| hosts.enter(&remote)) };
        let is_plain = self.handshakes.is_none();
        let io = self.unserved.screen(io, &remote, self.protocol);
        self.unserved.pressure.slot_taken();
        let handshake = Handshake::within(PREFACE_BYTES, self.limits.handshake, self.unserved.clone());
        let mut served = ServedIo {
            io,
            is_plain,
            remote,
            certificate_subject,
            unread: Bytes::new(),
            handshake: Some(handshake),
            refuses_tls: is_plain.then(|| self.unserved.clone()),
            introducer: self.introducer.clone().filter(|_| is_plain),
            slot: Some(slot),
            unserved: self.unserved.clone(),
            disconnect: Disconnect::default(),
            is_disconnected: false,
        };
        if let Some(idle) = self.idle {
            served.expect_first_bytes(PREFACE_BYTES, idle);
        }
        Some(served)
    }

    /// Logs how many connections were closed without service since the last such line, and why; at most once per
    /// [`QUIET`].
    fn report(&mut self) {
        let now = Instant::now();
        if self.quiet_until.is_some_and(|until| now < until) {
            return;
        }
        self.quiet_until = None;
        let counts = self.unserved.counts();
        if counts == self.reported {
            return;
        }
        let reasons = [
            format!("beyond max.connections ({})", self.limits.max_connections),
            "sent no request in time".to_owned(),
            "not accepted by the system (too many open files?)".to_owned(),
        ];
        let new = counts.iter().zip(self.reported).map(|(count, before)| count - before);
        let new = new.zip(reasons).filter(|(count, _)| *count > 0);
        let new: Vec<String> = new.map(|(count, reason)| format!("{count} {reason}")).collect();
        (self.reported, self.quiet_until) = (counts, Some(now + QUIET));
        tracing::warn!(listener = self.name, "closed connections without service: {}", new.join(", "));
    }
}

/// Connection counts of one listener.
#[derive(Clone, Debug)]
pub struct Connections {
    pub name: &'static str,
    /// Maximum open connections.
    pub max: usize,
    slots: Arc<Semaphore>,
    unserved: Arc<UnservedConnections>,
}

impl Connections {
    pub fn open(&self) -> usize {
        self.max.saturating_sub(self.slots.available_permits())
    }

    /// Counts and logs a connection that is closed because its address has too many.
    pub fn limited(&self, remote: &str, cause: &Cause) {
        count(&self.unserved.limited);
        self.unserved.notices.log(remote, cause);
    }

    /// Connections closed because their clients were silent or slow, by reason.
    pub fn closed(&self) -> impl IntoIterator<Item = (&'static str, u64)> {
        self.unserved.closed.counts.read()
    }

    /// Connections closed without service, by reason.
    pub fn unserved(&self) -> [(&'static str, u64); 5] {
        let UnservedConnections { refused, too_slow, failed, tls_failed, limited, .. } = &*self.unserved;
        [
            ("refused", refused),
            ("too_slow", too_slow),
            ("failed", failed),
            ("tls_failed", tls_failed),
            ("limited", limited),
        ]
        .map(|(reason, count)| (reason, count.load(Ordering::Relaxed)))
    }
}

fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

/// The other end of a request's connection, stored in the request's extensions.
#[derive(Clone, Debug)]
pub struct Remote {
    /// Closes the connection.
    pub disconnect: Disconnect,
    pub address: Arc<str>,
    /// Subject of the verified client certificate, as RFC 2253 writes it: `CN=alice,O=acme`.
    pub certificate_subject: Option<Arc<str>>,
}

/// A connection's slot in its listener, until this is dropped.
struct Slot {
    _permit: OwnedSemaphorePermit,
    _of_host: Option<HostSlot>,
}

/// An accepted connection, in the form that tonic expects.
pub struct ServedIo {
    io: Box<dyn Socket>,
    is_plain: bool,
    remote: Arc<str>,
    certificate_subject: Option<Arc<str>>,
    /// Bytes that [`put_back`](Self::put_back) returned.
    unread: Bytes,
    /// `None` once the preface has arrived.
    handshake: Option<Handshake>,
    /// On a listener without TLS, until the first byte has arrived.
    refuses_tls: Option<Arc<UnservedConnections>>,
    /// Likewise, on a listener for clients.
    introducer: Option<Introducer>,
    /// `None` when the connection has been refused, or is within the process.
    slot: Option<Slot>,
    unserved: Arc<UnservedConnections>,
    disconnect: Disconnect,
    /// Whether the close that `disconnect` has ordered is recorded.
    is_disconnected: bool,
}

impl ServedIo {
    /// A connection from the same process.
    pub(super) fn within_process(io: BoxedIo) -> Self {
        ServedIo {
            io: Box::new(io),
            is_plain: true,
            remote: "127.0.0.1:0".into(),
            certificate_subject: None,
            unread: Bytes::new(),
            handshake: None,
            refuses_tls: None,
            introducer: None,
            slot: None,
            unserved: Arc::new(UnservedConnections::new(
                "gateway",
                ConnectionPressure::new(Arc::new(Semaphore::new(1)), 1),
            )),
            disconnect: Disconnect::default(),
            is_disconnected: false,
        }
    }

    /// Drops the certificate, so that it does not count as a login.
    pub(crate) fn without_certificate(self) -> Self {
        ServedIo { certificate_subject: None, ..self }
    }

    /// Whether the connection's listener has no TLS.
    pub fn is_plain(&self) -> bool {
        self.is_plain
    }

    pub fn remote(&self) -> &Arc<str> {
        &self.remote
    }

    /// Subject of the verified client certificate, as RFC 2253 writes it: `CN=alice,O=acme`.
    pub fn certificate_subject(&self) -> Option<&Arc<str>> {
        self.certificate_subject.as_ref()
    }

    /// Tells a client with TLS that this listener has none, and ends the connection.
    fn refuse_tls(&mut self, unserved: &UnservedConnections) -> io::Error {
        let text = "the client uses TLS, but this listener does not (tls.listeners)";
        unserved.without_tls(&self.remote, &Cause::new("tls", text));
        self.hand_over(|io| MismatchResponse::NoTls.send(io));
        io::Error::new(io::ErrorKind::InvalidData, text)
    }

    /// Hands the connection to a task that sends a last response. The reader sees the end of the connection.
    fn hand_over<F: Future<Output = ()> + Send + 'static>(&mut self, last_word: impl FnOnce(BoxedIo) -> F) {
        let io = std::mem::replace(&mut self.io, Box::new(tokio::io::empty()));
        let talking = last_word(io);
        let slot = self.slot.take();
        crate::env::spawn(async move {
            talking.await;
            drop(slot);
        });
    }

    /// Returns bytes to the connection; the next read yields them first.
    pub fn put_back(&mut self, read: Bytes) {
        self.unread = read;
    }

    /// Notes that the connection has identified itself in another way than HTTP/2 does.
    pub fn handshake_is_done(&mut self) {
        self.handshake = None;
    }
}

struct Handshake {
    missing: usize,
    /// Completes when the time is up.
    late: BoxFuture<'static, io::Error>,
}

impl Handshake {
    /// Returns whether the preface is complete, or an error if it is late.
    fn progress(&mut self, cx: &mut Context<'_>, read: usize) -> io::Result<bool> {
        self.missing = self.missing.saturating_sub(read);
        if self.missing > 0
            && let Poll::Ready(error) = self.late.as_mut().poll(cx)
        {
            // A future must not be polled after its end.
            self.late = Box::pin(std::future::ready(error.kind().into()));
            return Err(error);
        }
        Ok(self.missing == 0)
    }
}

impl Connected for ServedIo {
    type ConnectInfo = Remote;

    fn connect_info(&self) -> Remote {
        Remote {
            disconnect: self.disconnect(),
            address: self.remote.clone(),
            certificate_subject: self.certificate_subject.clone(),
        }
    }
}

impl AsyncRead for ServedIo {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.unread.is_empty() {
            let count = self.unread.len().min(buf.remaining());
            buf.put_slice(&self.unread.split_to(count));
            return Poll::Ready(Ok(()));
        }
        let before = buf.filled().len();
        let polled = Pin::new(&mut self.io).poll_read(cx, buf);
        if let Some(first) = buf.filled().get(before).copied()
            && let Some(introducer) = self.introducer.take()
            && first == introduction::FIRST_BYTE
        {
            let question = buf.filled()[before..].to_vec();
            buf.set_filled(before);
            self.handshake = None;
            self.hand_over(|io| async move { introducer.respond_to_question(io, question).await });
            return Poll::Ready(Ok(()));
        }
        if self.refuses_tls.is_some()
            && let Some(first) = buf.filled().get(before).copied()
            && let Some(unserved) = self.refuses_tls.take()
            && first == TLS_HANDSHAKE
        {
            buf.set_filled(before);
            return Poll::Ready(Err(self.refuse_tls(&unserved)));
        }
        if let Some(handshake) = &mut self.handshake {
            match handshake.progress(cx, buf.filled().len() - before) {
                Ok(true) => self.handshake = None,
                Ok(false) => {}
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
        self.unless_disconnected(cx, polled)
    }
}

impl AsyncWrite for ServedIo {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.io).poll_write(cx, buf);
        self.unless_disconnected(cx, polled)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.io).poll_write_vectored(cx, bufs);
        self.unless_disconnected(cx, polled)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.io).poll_flush(cx);
        self.unless_disconnected(cx, polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

impl DeferReads for ServedIo {
    fn set_low_water_mark(&mut self, bytes: usize) {
        self.io.set_low_water_mark(bytes);
    }
}

impl WritePinned for ServedIo {
    fn poll_write_pinned(
        &mut self,
        cx: &mut Context<'_>,
        head: &[u8],
        pinned: &mut PinnedBytes,
    ) -> Poll<io::Result<usize>> {
        let polled = self.io.poll_write_pinned(cx, head, pinned);
        self.unless_disconnected(cx, polled)
    }
}

#[cfg(test)]
mod tests;
