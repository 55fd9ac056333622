//! Writing to a client that reads slowly.
//!
//! Linux reports a socket as writable only when a third of its buffer is free, and the buffer grows to megabytes. A
//! client that reads a few kilobytes a second would look like one that reads nothing. The kernel accepts a write as soon
//! as there is any room, so a writer that waits tries again from time to time.

use std::io::{self, IoSlice};
use std::os::fd::AsRawFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::Sleep;

/// Interval between attempts of a writer that waits.
const RETRY: Duration = Duration::from_secs(1);

/// A non-blocking socket whose writes proceed whenever its client has read something.
pub struct EagerWrites {
    socket: TcpStream,
    remote: Arc<str>,
    /// Set while a write waits.
    retry: Option<Pin<Box<Sleep>>>,
}

impl EagerWrites {
    pub fn new(socket: TcpStream, remote: Arc<str>) -> Self {
        EagerWrites { socket, remote, retry: None }
    }

    /// Returns the result of a write, or repeats it for `bytes` if it has waited long enough.
    fn or_retry(
        &mut self,
        cx: &mut Context<'_>,
        written: Poll<io::Result<usize>>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if written.is_ready() {
            self.retry = None;
            return written;
        }
        loop {
            let retry = self.retry.get_or_insert_with(|| Box::pin(tokio::time::sleep(RETRY)));
            ready!(retry.as_mut().poll(cx));
            self.retry = None;
            // SAFETY: the call reads at most `bytes.len()` bytes, from memory that outlives it.
            let sent = unsafe { libc::send(self.socket.as_raw_fd(), bytes.as_ptr().cast(), bytes.len(), 0) };
            // After an error, the socket's own write reports it.
            if let Ok(sent @ 1..) = usize::try_from(sent) {
                return Poll::Ready(Ok(sent));
            }
        }
    }
}

impl Drop for EagerWrites {
    fn drop(&mut self) {
        super::resets::before_close(&self.socket, &self.remote);
    }
}

impl AsyncRead for EagerWrites {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(cx, buf)
    }
}

impl AsyncWrite for EagerWrites {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write(cx, buf);
        self.or_retry(cx, written, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write_vectored(cx, bufs);
        let first = bufs.iter().find(|buf| !buf.is_empty()).map_or(&[][..], |buf| &buf[..]);
        self.or_retry(cx, written, first)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
