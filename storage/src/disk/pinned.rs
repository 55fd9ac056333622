//! Bytes of a file that can go to a socket without a copy, and without a further read of the disk.
//!
//! `sendfile` moves references to pages of the page cache into a pipe, and from there to the socket. Here the two
//! halves are separate calls of `splice`. The kernel does not evict a page that a pipe refers to. So a check between
//! the halves holds however late the second one comes, and the file may be closed and removed meanwhile.

use bytes::{Buf, Bytes};
use std::io::{self, PipeReader, Read};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;

/// Largest size of one [`PinnedBytes`]: the default of `fs.pipe-max-size`.
pub(crate) const PINNED_BYTES_MAX: usize = 1 << 20;

/// Bytes from [`DiskFile::pin`](super::DiskFile::pin). They can be sent once.
#[derive(Debug)]
pub struct PinnedBytes {
    /// `None` if the bytes are in `memory`.
    pipe: Option<PipeReader>,
    memory: Bytes,
    /// Number of unsent bytes. The pipe or the memory may have more, which must not be sent.
    len: usize,
    /// See [`PinnedBytes::counted_by`].
    _count: Option<Arc<()>>,
}

impl PinnedBytes {
    /// Wraps a copy of the bytes, for a disk without a page cache.
    pub(super) fn in_memory(memory: Bytes) -> Self {
        PinnedBytes { pipe: None, len: memory.len(), memory, _count: None }
    }

    /// Holds a reference whose count bounds the number of pipes.
    pub(crate) fn counted_by(self, count: Arc<()>) -> Self {
        PinnedBytes { _count: Some(count), ..self }
    }

    /// Keeps at most the first `len` bytes.
    pub(crate) fn truncate(&mut self, len: usize) {
        self.len = self.len.min(len);
    }

    /// Number of unsent bytes.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether all bytes are sent.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The pipe from which to splice at most [`len`](Self::len) bytes, if they are in one.
    pub fn pipe(&self) -> Option<BorrowedFd<'_>> {
        self.pipe.as_ref().map(AsFd::as_fd)
    }

    /// Returns the unsent bytes, after moving them out of their pipe. Never waits for the disk.
    pub fn read(&mut self) -> io::Result<&[u8]> {
        if let Some(pipe) = &mut self.pipe {
            let mut bytes = vec![0; self.len];
            pipe.read_exact(&mut bytes)?;
            self.memory = bytes.into();
            self.pipe = None;
        }
        Ok(&self.memory[..self.len])
    }

    /// Notes that `sent` bytes from [`pipe`](Self::pipe) or [`read`](Self::read) were sent.
    pub fn advance(&mut self, sent: usize) {
        assert!(sent <= self.len, "only checked bytes are sent");
        self.len -= sent;
        if self.pipe.is_none() {
            self.memory.advance(sent);
        }
    }
}

#[cfg(target_os = "linux")]
pub(super) mod linux {
    use super::{PINNED_BYTES_MAX, PinnedBytes};
    use bytes::Bytes;
    use std::fs::File;
    use std::io;
    use std::os::fd::AsRawFd;
    use std::ptr::null_mut;

    fn page_bytes() -> usize {
        // SAFETY: a plain call without pointers, which cannot fail for this name.
        unsafe { libc::sysconf(libc::_SC_PAGESIZE) as usize }
    }

    /// Moves up to `len` bytes into a new pipe.
    pub fn pin(file: &File, len: usize, mut offset: libc::loff_t) -> io::Result<PinnedBytes> {
        let (reader, writer) = io::pipe()?;
        let pipe = writer.as_raw_fd();
        // A part of a page takes the room of a whole one.
        let capacity = (len + offset as usize % page_bytes()).min(PINNED_BYTES_MAX);
        // SAFETY: a plain system call on a descriptor that is open.
        if unsafe { libc::fcntl(pipe, libc::F_SETPIPE_SZ, capacity as libc::c_int) } < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: both descriptors are open, and `offset` outlives the call.
        let moved = unsafe {
            libc::splice(
                file.as_raw_fd(),
                &raw mut offset,
                pipe,
                null_mut(),
                len.min(capacity),
                libc::SPLICE_F_NONBLOCK,
            )
        };
        let len = usize::try_from(moved).map_err(|_| io::Error::last_os_error())?;
        Ok(PinnedBytes { pipe: Some(reader), memory: Bytes::new(), len, _count: None })
    }

    /// Rounds `position` up, so that it is inside no folio, the unit of the page cache.
    pub fn outside_folios(file: &File, position: u64) -> u64 {
        let page = page_bytes();
        let position = position.next_multiple_of(page as u64);
        if !may_be_cached(file, position) {
            return position;
        }
        // A folio is aligned to its size, and has at most the pages of one page table.
        let folio_bytes_max = page * (page / size_of::<usize>());
        position.next_multiple_of(folio_bytes_max as u64)
    }

    // systemd's `@system-service` forbids `mincore`, and older versions of musl lack `preadv2`.
    fn may_be_cached(file: &File, position: u64) -> bool {
        let mut byte = 0_u8;
        let buffer = libc::iovec { iov_base: (&raw mut byte).cast(), iov_len: 1 };
        let low = position as usize;
        let high = (position >> 32) as usize;
        // SAFETY: the call writes at most one byte to `byte`, which outlives it.
        let read = unsafe {
            libc::syscall(
                libc::SYS_preadv2,
                file.as_raw_fd(),
                &raw const buffer,
                1_usize,
                low,
                high,
                libc::RWF_NOWAIT,
            )
        };
        read >= 0 || io::Error::last_os_error().kind() != io::ErrorKind::WouldBlock
    }
}
