//! Accepted connections, which can also send bytes that are pinned in the page cache.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use strandline_raft::io::{BoxedIo, Io};
use strandline_storage::disk::PinnedBytes;
use tokio::io::AsyncWrite;

/// An accepted connection.
pub trait Socket: Io + WritePinned + DeferReads {}
impl<T: Io + WritePinned + DeferReads> Socket for T {}

/// A reader that need not be woken for a few bytes. Only a real socket defers them; the default does nothing.
pub trait DeferReads {
    /// Lets a read wait until `bytes` have arrived, or the connection ends. A new connection has the mark 1.
    fn set_low_water_mark(&mut self, _bytes: usize) {}
}

impl DeferReads for BoxedIo {}
impl DeferReads for tokio::io::Empty {}

/// A writer of [`PinnedBytes`] bytes. Only a real socket avoids the copy; the default reads and writes them.
pub trait WritePinned: AsyncWrite + Unpin {
    /// Writes a part of `head` or, if that is empty, of `pinned`. Returns the number of bytes by which the caller must
    /// advance it. The head may wait for the pinned bytes, so that it needs no packet of its own.
    fn poll_write_pinned(
        &mut self,
        cx: &mut Context<'_>,
        head: &[u8],
        pinned: &mut PinnedBytes,
    ) -> Poll<io::Result<usize>> {
        poll_write_copy(self, cx, head, pinned)
    }
}

impl WritePinned for BoxedIo {}
impl WritePinned for tokio::io::Empty {}

/// Implements [`WritePinned`] with an ordinary write.
pub(super) fn poll_write_copy<W: AsyncWrite + Unpin + ?Sized>(
    io: &mut W,
    cx: &mut Context<'_>,
    head: &[u8],
    pinned: &mut PinnedBytes,
) -> Poll<io::Result<usize>> {
    let bytes = if head.is_empty() { pinned.read()? } else { head };
    Pin::new(io).poll_write(cx, bytes)
}
