//! Separate handles for reading and writing a connection. Those of `tokio::io::split` cannot write pinned bytes.

use super::ServedIo;
use crate::env::{DeferReads, WritePinned};
use parking_lot::Mutex;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use strandline_storage::disk::PinnedBytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

struct Half(Arc<Mutex<ServedIo>>);

impl ServedIo {
    /// Returns the reading and the writing half. The connection closes when both are dropped.
    pub fn split(self) -> (impl AsyncRead + DeferReads + Unpin + Send, impl WritePinned + Send) {
        let io = Arc::new(Mutex::new(self));
        (Half(io.clone()), Half(io))
    }
}

impl AsyncRead for Half {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_read(cx, buf)
    }
}

impl AsyncWrite for Half {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.lock()).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.lock()).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.lock().is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_shutdown(cx)
    }
}

impl DeferReads for Half {
    fn set_low_water_mark(&mut self, bytes: usize) {
        self.0.lock().set_low_water_mark(bytes);
    }
}

impl WritePinned for Half {
    fn poll_write_pinned(
        &mut self,
        cx: &mut Context<'_>,
        head: &[u8],
        pinned: &mut PinnedBytes,
    ) -> Poll<io::Result<usize>> {
        self.0.lock().poll_write_pinned(cx, head, pinned)
    }
}
