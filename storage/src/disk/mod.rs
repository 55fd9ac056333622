//! All file access of Strandline's storage. Everything that must persist goes through [`Disk`], so that the
//! simulation can lose unsynced data, tear partial writes and flip bits at rest.
//!
//! Durability contract, the same for every implementation and checked by one contract suite:
//! * Written bytes are visible to reads at once. They are durable only after [`DiskFile::sync_data`] of that
//!   file (or [`Disk::sync_filesystem`] of a directory above it) has returned `Ok`.
//! * A created, renamed or removed name is durable only after [`Disk::sync_dir`] of its directory.
//! * A failed read changes nothing and may be repeated. [`is_device_error`] tells an error of the device from others.
//! * An error of any sync leaves the durable state of the file unknown. The caller must never retry the sync
//!   and must treat the error as fatal (fsyncgate).
//! * All calls block and may be made from several threads.

mod block_buffer;
mod failure;
mod pending;
mod pinned;
mod real;
mod retry;
pub mod sim;
mod spare;
mod sync_lock;
mod syncfs;
mod watchdog;

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

pub use block_buffer::BlockBuffer;
pub use failure::{is_device_error, is_out_of_descriptors, is_transient};
pub use pending::{DiskCondition, LENGTHY_FACTOR, PendingOperation, ReadFailure};
pub(crate) use pinned::PINNED_BYTES_MAX;
pub use pinned::PinnedBytes;
pub use real::RealDisk;
pub use retry::{PartialRead, RetryingReads};
pub use sim::SimDisk;
pub use watchdog::{OnStall, StallAlarm, Watchdog};

/// Alignment for [`Disk::open_direct`]: offsets, lengths and memory addresses of writes must be multiples of
/// it. No device has larger blocks.
pub const BLOCK: usize = 4096;

/// Suffix of the temporary files of [`Disk::write_file_atomically`]. A file with this suffix that is found at
/// a start is left over from a crash: it may be removed but must not be read.
pub const TEMPORARY_SUFFIX: &str = ".tmp";

/// Mode in which [`Disk::open`] opens a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// The file must exist; writes are an error.
    Read,
    /// The file must exist.
    ReadWrite,
    /// The file is created if it is missing.
    ReadWriteCreate,
    /// The file must not exist.
    CreateNew,
}

/// A file system, real or simulated.
pub trait Disk: Send + Sync + std::fmt::Debug + 'static {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>>;
    /// Like [`Disk::open`], for a caller that copes with a lack of descriptors ([`is_out_of_descriptors`]). It
    /// leaves the process's spare descriptors to the files without which a node stops.
    fn open_without_spares(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.open(path, mode)
    }
    /// Opens a file for writing whole [`BLOCK`]s past the page cache, where the file system supports it. This
    /// costs less for bytes that are not read again. The bytes are durable after a sync like any others; read
    /// them through another handle.
    fn open_direct(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.open(path, mode)
    }
    /// Reads a small file completely. `NotFound` if it is missing; `InvalidData` if it is longer than
    /// `max_bytes`.
    fn read_file(&self, path: &Path, max_bytes: u64) -> io::Result<Vec<u8>> {
        let file = self.open(path, OpenMode::Read)?;
        let len = file.len()?;
        if len > max_bytes {
            let reason = format!("it has {len} bytes, but at most {max_bytes} are allowed");
            return Err(failure::failed("read", path, io::Error::new(io::ErrorKind::InvalidData, reason)));
        }
        let mut content = vec![0; len as usize];
        file.read_exact_at(&mut content, 0)?;
        Ok(content)
    }
    /// Replaces a small file atomically: writes a temporary file (name + [`TEMPORARY_SUFFIX`]), syncs it,
    /// renames it and syncs the directory. Only one writer per path at a time.
    fn write_file_atomically(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        replace_file(self, path, content)
    }
    /// Creates a directory and its missing parents. Each is durable once *its* parent is synced.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Lists a directory, sorted by name.
    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>>;
    fn exists(&self, path: &Path) -> io::Result<bool>;
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
    /// Makes every byte and name written so far below `path` durable; and everything else on its file system
    /// where that is cheaper (`syncfs`).
    fn sync_filesystem(&self, path: &Path) -> io::Result<()>;
    /// Whether [`Disk::sync_filesystem`] of `path` is one operation, which syncs everything and reports every
    /// write error. Otherwise it syncs each file separately.
    fn syncs_at_once(&self, _path: &Path) -> bool {
        true
    }
    /// From now on, each write error of the file system that holds `path` makes the next
    /// [`Disk::sync_filesystem`] of the same `path` fail, even if the error was reported to another process
    /// first. Call it before the first write.
    fn watch_filesystem(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }
    /// Number of the file system that holds `path`. Paths with different numbers are synced separately.
    fn filesystem(&self, _path: &Path) -> io::Result<u64> {
        Ok(0)
    }
    /// Size of the file system that holds `path`, and what is free of it.
    fn space(&self, path: &Path) -> io::Result<DiskSpace>;
    /// Space that an unprivileged user may still write, in bytes.
    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        Ok(self.space(path)?.free_bytes)
    }
    /// Time since an arbitrary moment, for measurements only: nothing but the health of the disk may depend on
    /// it. A disk without a clock always returns zero.
    fn clock(&self) -> Duration {
        Duration::ZERO
    }
    /// Size from which [`DiskFile::pin`] costs less than a copy. `None`: this disk cannot pin bytes.
    fn pinned_bytes_min(&self) -> Option<u64> {
        None
    }
    /// Waits before a failed operation is repeated.
    fn pause(&self, _time: Duration) {}
    /// Operations that do not return, and failed reads. `None`: this disk does not know.
    fn condition(&self) -> Option<DiskCondition> {
        None
    }
    /// Takes an exclusive lock without blocking. It is held until dropped, and released when the process
    /// dies. `WouldBlock` if another process holds it.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>>;
}

/// Space of a file system, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskSpace {
    pub total_bytes: u64,
    /// Space that an unprivileged user may still write.
    pub free_bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DirEntry {
    pub path: PathBuf,
    pub name: String,
    pub is_dir: bool,
    /// 0 for directories.
    pub len: u64,
}

/// An open file. Every operation states its position, so that the file can be shared.
pub trait DiskFile: Send + Sync + std::fmt::Debug {
    fn len(&self) -> io::Result<u64>;
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
    /// Fills `buf` or fails with `UnexpectedEof`.
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()>;
    /// Returns `len` bytes, or fails with `UnexpectedEof`.
    fn read_vec_at(&self, len: usize, offset: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; len];
        self.read_exact_at(&mut bytes, offset)?;
        Ok(bytes)
    }
    /// Reads up to `buf.len()` bytes; 0 at the end of the file.
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize>;
    /// Pins up to `len` bytes; none at the end of the file. While they are pinned, reads return the same bytes. They
    /// outlive the file, but a write to their range may change them, and so may [`DiskFile::set_len`].
    fn pin(&self, _len: usize, _offset: u64) -> io::Result<PinnedBytes> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Truncates the file to `len` or a little more, without changing bytes that are pinned or that a socket has yet to
    /// deliver.
    fn free_from(&self, len: u64) -> io::Result<()> {
        self.set_len(len)
    }
    /// Writes all buffers one after another, from `offset` on.
    fn write_all_at(&self, bufs: &[io::IoSlice<'_>], offset: u64) -> io::Result<()>;
    /// Truncates the file, or extends it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Reserves space without changing the length, where the file system supports it; otherwise does nothing.
    /// `StorageFull` if there is not enough.
    fn allocate(&self, len: u64) -> io::Result<()>;
    /// Makes data and length durable (`fdatasync`).
    fn sync_data(&self) -> io::Result<()>;
    /// Like [`DiskFile::start_write_back`], but waits until the device has taken the bytes.
    fn write_back(&self, offset: u64, len: u64) -> io::Result<()> {
        self.start_write_back(offset, len)
    }
    /// Whether the file system has allocated blocks on the device for these bytes. Call it after a sync: ext4 drops
    /// dirty pages for which it finds none, and the sync succeeds.
    fn is_allocated(&self, _range: Range<u64>) -> io::Result<bool> {
        Ok(true)
    }
    /// Whether the file has no name left and is open nowhere else, in any process. `false` if that is not known.
    fn is_last_reference(&self) -> bool {
        false
    }
    /// Advises that these bytes will not be read again soon, so that the page cache may drop their clean
    /// pages. `len` 0: to the end.
    fn advise_dont_need(&self, offset: u64, len: u64);
    /// Starts writing these bytes to the disk (`sync_file_range` or nothing). This makes nothing durable. `len` 0: to
    /// the end. An error is as fatal as that of a sync: the kernel may have dropped the bytes.
    fn start_write_back(&self, offset: u64, len: u64) -> io::Result<()>;
}

/// A lock held by [`Disk::lock`].
pub trait DiskLock: Send + Sync + std::fmt::Debug {}

/// Implements [`Disk::write_file_atomically`] with the other operations.
fn replace_file(disk: &(impl Disk + ?Sized), path: &Path, content: &[u8]) -> io::Result<()> {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(TEMPORARY_SUFFIX);
    let temporary = path.with_file_name(name);
    let written = (|| {
        let file = disk.open(&temporary, OpenMode::ReadWriteCreate)?;
        file.set_len(0)?;
        file.write_all_at(&[io::IoSlice::new(content)], 0)?;
        file.sync_data()?;
        disk.rename(&temporary, path)
    })();
    if let Err(error) = written {
        // Frees the space of a partly written file; only the first error matters.
        let _ = disk.remove_file(&temporary);
        return Err(error);
    }
    disk.sync_dir(match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    })
}

/// Asserts the alignment that [`Disk::open_direct`] requires of a write.
fn assert_blocks(bufs: &[io::IoSlice<'_>], offset: u64) {
    let whole =
        bufs.iter().all(|buf| buf.as_ptr().addr().is_multiple_of(BLOCK) && buf.len().is_multiple_of(BLOCK));
    assert!(whole && offset.is_multiple_of(BLOCK as u64), "whole blocks are written directly");
}
