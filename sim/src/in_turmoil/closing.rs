//! Closes the connections of a node in the order in which they were opened.
//!
//! A crash drops the node's tasks in an order that depends on tokio's task ids, which all threads of the process
//! share. turmoil draws a latency for each connection that closes, so that order would change the rest of the run.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use strandline_raft::io::BoxedIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;
use turmoil::net::TcpStream;

/// The connections that one life of a node has dropped.
#[derive(Debug, Default)]
pub struct Closer {
    opened: AtomicU64,
    dropped: Mutex<BTreeMap<u64, TcpStream>>,
    woken: Notify,
}

impl Closer {
    /// Wraps a new connection, which [`Closer::run`] closes once it is dropped.
    pub fn adopt(self: &Arc<Self>, stream: TcpStream) -> BoxedIo {
        let number = self.opened.fetch_add(1, Ordering::Relaxed);
        Box::new(Connection { number, stream: Some(stream), closer: self.clone() })
    }

    /// Closes connections as they are dropped, and the rest when this future is. Must be a local task: turmoil
    /// drops those after all others.
    pub async fn run(self: Arc<Self>) {
        let closing = CloseOnDrop(self);
        loop {
            closing.0.woken.notified().await;
            closing.0.close_dropped();
        }
    }

    fn close_dropped(&self) {
        let dropped = std::mem::take(&mut *self.dropped.lock());
        dropped.into_values().for_each(drop);
    }
}

struct CloseOnDrop(Arc<Closer>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close_dropped();
    }
}

struct Connection {
    number: u64,
    stream: Option<TcpStream>,
    closer: Arc<Closer>,
}

impl Connection {
    fn stream(self: Pin<&mut Self>) -> Pin<&mut TcpStream> {
        Pin::new(self.get_mut().stream.as_mut().expect("only the destructor takes it"))
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.closer.dropped.lock().extend(self.stream.take().map(|stream| (self.number, stream)));
        self.closer.woken.notify_one();
    }
}

impl AsyncRead for Connection {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_read(cx, buf)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.stream().poll_write(cx, buf)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_shutdown(cx)
    }
}
