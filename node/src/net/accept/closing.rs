//! How long a listener waits for silent clients, and its record of those that it has closed.

use super::{Acceptor, Handshake, ServedIo, UnservedConnections, count};
use crate::net::notices::Notices;
use crate::net::tls::Cause;
use futures::future::BoxFuture;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use strandline_limits::{CloseCounts, CloseReason, Disconnect};

/// Time for which a new connection may be silent when connections run out.
const SILENCE_WHEN_CROWDED: Duration = Duration::from_secs(10);

/// The connections that a listener has closed because their clients were silent or slow.
#[derive(Debug)]
pub struct ClosedConnections {
    pub(super) counts: CloseCounts,
    notices: Notices,
}

impl ClosedConnections {
    pub(super) fn new(listener: &'static str) -> Self {
        ClosedConnections { counts: CloseCounts::default(), notices: Notices::of_ended(listener) }
    }

    /// Counts a connection, and logs it unless it was only idle.
    pub fn record(&self, remote: &str, reason: CloseReason) {
        self.counts.count(reason);
        if reason != CloseReason::Idle {
            self.notices.log(remote, &Cause::new(reason.label(), reason.to_string()));
        }
    }
}

impl Acceptor {
    /// Lets clients be silent for `idle` before their first bytes, unless connections run out.
    pub fn with_idle(mut self, idle: Option<Duration>) -> Self {
        self.idle = idle;
        self
    }
}

impl Handshake {
    /// Expects `missing` bytes within a fixed time.
    pub(super) fn within(missing: usize, time: Duration, unserved: Arc<UnservedConnections>) -> Self {
        let sleep = tokio::time::sleep(time);
        let counts = unserved.clone();
        let late = async move {
            sleep.await;
            count(&counts.too_slow);
            io::Error::new(io::ErrorKind::TimedOut, "no HTTP/2 preface in time")
        };
        Handshake { missing, late: Box::pin(late) }
    }
}

impl ServedIo {
    /// Waits up to `idle` for the first `bytes`, or a short time if connections run out.
    pub fn expect_first_bytes(&mut self, bytes: usize, idle: Duration) {
        let silence = self.unserved.pressure.clone().silence(SILENCE_WHEN_CROWDED, idle);
        let closed = self.closed();
        let remote = self.remote.clone();
        let late: BoxFuture<'static, io::Error> = Box::pin(async move {
            let reason = silence.await;
            closed.record(&remote, reason);
            io::Error::new(io::ErrorKind::ConnectionAborted, reason)
        });
        self.handshake = Some(Handshake { missing: bytes, late });
    }

    /// Returns a handle that makes this connection fail.
    pub fn disconnect(&self) -> Disconnect {
        self.disconnect.clone()
    }

    /// Returns the listener's record of closed connections.
    pub fn closed(&self) -> Arc<ClosedConnections> {
        self.unserved.closed.clone()
    }

    /// Turns an operation that must wait into an error, if the connection is to be closed.
    pub(super) fn unless_disconnected<T>(
        &mut self,
        cx: &mut Context<'_>,
        polled: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if polled.is_ready() {
            return polled;
        }
        let reason = std::task::ready!(self.disconnect.poll(cx));
        if !std::mem::replace(&mut self.is_disconnected, true) {
            self.unserved.closed.record(&self.remote, reason);
        }
        Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, reason)))
    }
}
