//! Writing to a client that reads slowly.
//!
//! Linux reports a socket as writable only when a third of its buffer is free, and the buffer grows to megabytes. A
//! client that reads a few kilobytes a second would look like one that reads nothing. The kernel accepts a write as soon
//! as there is any room, so a writer that waits tries again from time to time.

use super::low_water::LowWaterMark;
use super::{DeferReads, WritePinned};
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
    low_water_mark: LowWaterMark,
}

impl EagerWrites {
    pub fn new(socket: TcpStream, remote: Arc<str>) -> Self {
        EagerWrites { socket, remote, retry: None, low_water_mark: LowWaterMark::default() }
    }

    /// Returns the result of a write, or repeats it with `write` if it has waited long enough.
    fn or_retry(
        &mut self,
        cx: &mut Context<'_>,
        written: Poll<io::Result<usize>>,
        write: &dyn Fn(&TcpStream) -> io::Result<usize>,
    ) -> Poll<io::Result<usize>> {
        if written.is_ready() {
            self.retry = None;
            return written;
        }
        loop {
            let retry = self.retry.get_or_insert_with(|| Box::pin(tokio::time::sleep(RETRY)));
            ready!(retry.as_mut().poll(cx));
            self.retry = None;
            // After an error, the socket's own write reports it.
            if let Ok(sent @ 1..) = write(&self.socket) {
                return Poll::Ready(Ok(sent));
            }
        }
    }
}

fn send(socket: &TcpStream, bytes: &[u8], flags: libc::c_int) -> io::Result<usize> {
    // SAFETY: the call reads at most `bytes.len()` bytes, from memory that outlives it.
    let sent = unsafe { libc::send(socket.as_raw_fd(), bytes.as_ptr().cast(), bytes.len(), flags) };
    usize::try_from(sent).map_err(|_| io::Error::last_os_error())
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
        let EagerWrites { socket, low_water_mark, .. } = &mut *self;
        if low_water_mark.read_missed(socket, buf)? {
            return Poll::Ready(Ok(()));
        }
        Pin::new(socket).poll_read(cx, buf)
    }
}

impl DeferReads for EagerWrites {
    fn set_low_water_mark(&mut self, bytes: usize) {
        self.low_water_mark.set(&self.socket, bytes);
    }
}

impl AsyncWrite for EagerWrites {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write(cx, buf);
        self.or_retry(cx, written, &|socket| send(socket, buf, 0))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let [only] = bufs {
            // `send` costs less than `writev`, which passes through the kernel's layer for files.
            return self.poll_write(cx, only);
        }
        let written = Pin::new(&mut self.socket).poll_write_vectored(cx, bufs);
        let first = bufs.iter().find(|buf| !buf.is_empty()).map_or(&[][..], |buf| &buf[..]);
        self.or_retry(cx, written, &|socket| send(socket, first, 0))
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

#[cfg(not(target_os = "linux"))]
impl WritePinned for EagerWrites {}

#[cfg(target_os = "linux")]
mod linux {
    use super::*;
    use crate::env::socket::poll_write_copy;
    use std::os::fd::BorrowedFd;
    use std::ptr::null_mut;
    use strandline_storage::disk::PinnedBytes;
    use tokio::io::Interest;

    impl WritePinned for EagerWrites {
        fn poll_write_pinned(
            &mut self,
            cx: &mut Context<'_>,
            head: &[u8],
            pinned: &mut PinnedBytes,
        ) -> Poll<io::Result<usize>> {
            let Some(pipe) = pinned.pipe() else { return poll_write_copy(self, cx, head, pinned) };
            if head.is_empty() {
                self.poll_write_with(cx, &|socket| splice(pipe, socket, pinned.len()))
            } else {
                self.poll_write_with(cx, &|socket| send(socket, head, libc::MSG_MORE))
            }
        }
    }

    impl EagerWrites {
        /// Calls `write` when the socket has room.
        fn poll_write_with(
            &mut self,
            cx: &mut Context<'_>,
            write: &dyn Fn(&TcpStream) -> io::Result<usize>,
        ) -> Poll<io::Result<usize>> {
            let written = loop {
                if self.socket.poll_write_ready(cx)?.is_pending() {
                    break Poll::Pending;
                }
                match self.socket.try_io(Interest::WRITABLE, || write(&self.socket)) {
                    Err(error)
                        if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {
                    }
                    written => break Poll::Ready(written),
                }
            };
            self.or_retry(cx, written, write)
        }
    }

    fn splice(pipe: BorrowedFd<'_>, socket: &TcpStream, len: usize) -> io::Result<usize> {
        let flags = libc::SPLICE_F_NONBLOCK;
        // SAFETY: a plain system call on descriptors that are open.
        let sent =
            unsafe { libc::splice(pipe.as_raw_fd(), null_mut(), socket.as_raw_fd(), null_mut(), len, flags) };
        usize::try_from(sent).map_err(|_| io::Error::last_os_error())
    }
}
