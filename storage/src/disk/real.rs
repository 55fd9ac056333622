//! The real file system. Linux: `pwritev`, `fdatasync`, `syncfs`, `fallocate`, `posix_fadvise`,
//! `sync_file_range`, `flock`, `splice`, `O_DIRECT`.

use super::failure::{failed, is_device_error};
use super::pending::{self, OperationGuard};
#[cfg(target_os = "linux")]
use super::pinned::{self, PinnedBytes};
use super::spare::{Access, SpareDescriptors};
use super::sync_lock::SyncLock;
#[cfg(target_os = "linux")]
use super::syncfs::is_ext4;
use super::syncfs::{WatchedFilesystem, is_syncfs_reliable, sync_tree, syncfs};
use super::{DirEntry, Disk, DiskCondition, DiskFile, DiskLock, DiskSpace, OpenMode, assert_blocks};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, IoSlice};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Largest number of buffers in one `pwritev`.
const IOV_MAX: usize = 1024;

/// The file system of this machine.
#[derive(Clone, Debug, Default)]
pub struct RealDisk {
    /// Directories whose file systems are watched for write errors. The kernel reports an error once to every
    /// open descriptor, and to a descriptor opened later only if the error was not reported to any before. So
    /// these stay open.
    watched: Arc<Mutex<BTreeMap<PathBuf, Arc<WatchedFilesystem>>>>,
}

impl RealDisk {
    pub fn new() -> Self {
        RealDisk::default()
    }
}

/// Turns the result of a system call into a `Result`.
pub(super) fn check(result: libc::c_int) -> io::Result<()> {
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

fn file_offset(offset: u64) -> io::Result<libc::off_t> {
    libc::off_t::try_from(offset)
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidInput, "offset is too large"))
}

/// Descriptors for the files that a node must be able to open, whatever its clients hold open.
static SPARES: SpareDescriptors = SpareDescriptors::new();

// The only place that opens files. The same lint keeps all other code from doing so.
#[allow(clippy::disallowed_methods)]
fn open_with(options: &OpenOptions, path: &Path, access: Access) -> io::Result<File> {
    SPARES.open(access, || options.open(path))
}

/// Time since the first call.
#[allow(clippy::disallowed_methods, reason = "this is the real seam")]
fn now() -> Duration {
    static ORIGIN: OnceLock<std::time::Instant> = OnceLock::new();
    ORIGIN.get_or_init(std::time::Instant::now).elapsed()
}

/// Notes that this thread is in an operation, until the result is dropped.
fn begin(operation: &'static str, path: &Path) -> OperationGuard {
    pending::begin(operation, &Arc::from(path), false, now())
}

/// Like [`begin`], for an operation that may have much to do.
fn begin_lengthy(operation: &'static str, path: &Path) -> OperationGuard {
    pending::begin(operation, &Arc::from(path), true, now())
}

fn options(mode: OpenMode) -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true);
    match mode {
        OpenMode::Read => &mut options,
        OpenMode::ReadWrite => options.write(true),
        OpenMode::ReadWriteCreate => options.write(true).create(true).truncate(false),
        OpenMode::CreateNew => options.write(true).create_new(true),
    };
    options
}

fn open_file(path: &Path, options: &OpenOptions, access: Access) -> io::Result<File> {
    let _in_progress = begin("open", path);
    let file = open_with(options, path, access).map_err(|e| failed("open", path, e))?;
    if file.metadata().map_err(|e| failed("stat", path, e))?.is_dir() {
        return Err(failed("open", path, io::ErrorKind::IsADirectory));
    }
    Ok(file)
}

fn open_buffered(path: &Path, mode: OpenMode, access: Access) -> io::Result<Arc<dyn DiskFile>> {
    let file = open_file(path, &options(mode), access)?;
    Ok(Arc::new(RealFile::new(file, path, false)))
}

pub(super) fn open_directory(path: &Path) -> io::Result<File> {
    open_with(OpenOptions::new().read(true), path, Access::WithSpares)
}

impl Disk for RealDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        open_buffered(path, mode, Access::WithSpares)
    }

    fn open_without_spares(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        open_buffered(path, mode, Access::WithoutSpares)
    }

    #[cfg(target_os = "linux")]
    fn open_direct(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        use std::os::unix::fs::OpenOptionsExt;
        match open_file(path, options(mode).custom_flags(libc::O_DIRECT), Access::WithSpares) {
            Ok(file) => Ok(Arc::new(RealFile::new(file, path, true))),
            // The file system does not support direct writes.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => self.open(path, mode),
            Err(error) => Err(error),
        }
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let _in_progress = begin("create directory", path);
        // The files hold records, and the passwords of links.
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(path)
            .map_err(|e| failed("create directory", path, e))
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let _in_progress = begin("list", path);
        let list = || -> io::Result<Vec<DirEntry>> {
            let mut entries = Vec::new();
            for entry in fs::read_dir(path)? {
                let entry = entry?;
                let metadata = match entry.metadata() {
                    Err(e) if e.kind() == io::ErrorKind::NotFound => continue, // removed meanwhile
                    metadata => metadata?,
                };
                let is_dir = metadata.is_dir();
                entries.push(DirEntry {
                    path: entry.path(),
                    name: entry.file_name().to_string_lossy().into_owned(),
                    is_dir,
                    len: if is_dir { 0 } else { metadata.len() },
                });
            }
            entries.sort();
            Ok(entries)
        };
        list().map_err(|e| failed("list", path, e))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        match path.try_exists() {
            // A path below a file does not exist either.
            Err(e) if e.kind() == io::ErrorKind::NotADirectory => Ok(false),
            result => result.map_err(|e| failed("stat", path, e)),
        }
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let _in_progress = begin("rename", from);
        fs::rename(from, to).map_err(|e| failed("rename", from, e))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let _in_progress = begin_lengthy("remove", path);
        fs::remove_file(path).map_err(|e| failed("remove", path, e))
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let _in_progress = begin_lengthy("remove directory", path);
        fs::remove_dir_all(path).map_err(|e| failed("remove directory", path, e))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let _in_progress = begin("sync directory", path);
        open_directory(path).and_then(|dir| dir.sync_all()).map_err(|e| failed("sync directory", path, e))
    }

    fn sync_filesystem(&self, path: &Path) -> io::Result<()> {
        let _in_progress = begin_lengthy("syncfs", path);
        let watched = self.watched.lock().get(path).cloned();
        let watched = match watched {
            Some(watched) => watched,
            None => {
                Arc::new(WatchedFilesystem::new(open_directory(path).map_err(|e| failed("open", path, e))?))
            }
        };
        watched.sync(|file| match is_syncfs_reliable(file) {
            true => syncfs(file).map_err(|e| failed("syncfs", path, e)),
            false => sync_tree(path).map_err(|e| failed("sync", path, e)),
        })
    }

    fn syncs_at_once(&self, path: &Path) -> bool {
        let reliable = open_directory(path).is_ok_and(|dir| is_syncfs_reliable(&dir));
        if !reliable {
            tracing::info!(
                path = %path.display(),
                "syncfs of this kernel or file system does not report all write errors: each file is synced separately, \
                 and all records are copied into the journal"
            );
        }
        reliable
    }

    fn watch_filesystem(&self, path: &Path) -> io::Result<()> {
        let file = open_directory(path).map_err(|e| failed("open", path, e))?;
        self.watched.lock().entry(path.to_owned()).or_insert_with(|| Arc::new(WatchedFilesystem::new(file)));
        Ok(())
    }

    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        let _in_progress = begin("statvfs", path);
        let dir = open_directory(path).map_err(|e| failed("open", path, e))?;
        let mut stat = std::mem::MaybeUninit::<libc::statvfs>::uninit();
        // SAFETY: the descriptor is open for the duration of the call, which fills `stat` when it succeeds.
        let stat = unsafe {
            check(libc::fstatvfs(dir.as_raw_fd(), stat.as_mut_ptr()))
                .map_err(|e| failed("statvfs", path, e))?;
            stat.assume_init()
        };
        #[allow(clippy::unnecessary_cast)] // the fields' widths differ between platforms
        let bytes = |blocks| (blocks as u64).saturating_mul(stat.f_frsize as u64);
        Ok(DiskSpace { total_bytes: bytes(stat.f_blocks), free_bytes: bytes(stat.f_bavail) })
    }

    fn filesystem(&self, path: &Path) -> io::Result<u64> {
        use std::os::unix::fs::MetadataExt;
        Ok(fs::metadata(path).map_err(|e| failed("stat", path, e))?.dev())
    }

    fn clock(&self) -> Duration {
        now()
    }

    #[cfg(target_os = "linux")]
    fn pinned_bytes_min(&self) -> Option<u64> {
        Some(128 << 10)
    }

    fn pause(&self, time: Duration) {
        std::thread::sleep(time);
    }

    fn condition(&self) -> Option<DiskCondition> {
        Some(pending::condition(now()))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false);
        let file = open_with(&options, path, Access::WithSpares).map_err(|e| failed("open", path, e))?;
        // SAFETY: a plain system call on a descriptor that is open.
        check(unsafe { libc::flock(file.as_raw_fd(), libc::LOCK_EX | libc::LOCK_NB) })
            .map_err(|e| failed("lock", path, e))?;
        Ok(Box::new(RealLock { _file: file }))
    }
}

/// A lock, which is released when the descriptor is closed or the process dies.
#[derive(Debug)]
struct RealLock {
    _file: File,
}

impl DiskLock for RealLock {}

#[derive(Debug)]
struct RealFile {
    file: File,
    path: Arc<Path>,
    /// Whether writes bypass the page cache.
    direct: AtomicBool,
    syncs: SyncLock,
}

impl RealFile {
    fn new(file: File, path: &Path, is_direct: bool) -> Self {
        RealFile { file, path: path.into(), direct: AtomicBool::new(is_direct), syncs: SyncLock::default() }
    }

    fn failed(&self, operation: &'static str) -> impl FnOnce(io::Error) -> io::Error {
        move |source| failed(operation, &self.path, source)
    }

    fn begin(&self, operation: &'static str) -> OperationGuard {
        pending::begin(operation, &self.path, false, now())
    }

    /// Reads may take long: a device retries those of a bad sector for minutes. Meanwhile its other operations show whether
    /// it hangs.
    fn begin_read(&self) -> OperationGuard {
        pending::begin("read", &self.path, true, now())
    }

    /// The error of a failed read. An error of the device is recorded in the condition of the disk.
    fn read_failed(&self, source: io::Error) -> io::Error {
        let error = failed("read", &self.path, source);
        if is_device_error(&error) {
            pending::read_failed(&error, now());
        }
        error
    }

    #[cfg(target_os = "linux")]
    fn disable_direct_writes(&self) -> io::Result<()> {
        tracing::warn!(path = %self.path.display(), "the file system refuses direct writes; using the page cache");
        // SAFETY: plain system calls on a descriptor that is open.
        unsafe {
            let flags = libc::fcntl(self.file.as_raw_fd(), libc::F_GETFL);
            check(flags.min(0))?;
            check(libc::fcntl(self.file.as_raw_fd(), libc::F_SETFL, flags & !libc::O_DIRECT))?;
        }
        self.direct.store(false, Ordering::Relaxed);
        Ok(())
    }

    #[cfg(not(target_os = "linux"))]
    fn disable_direct_writes(&self) -> io::Result<()> {
        unreachable!("nothing is opened for direct writes here")
    }

    /// Calls `pwritev` once and returns the number of bytes written. `bufs` must not be empty.
    fn write_some(&self, bufs: &[IoSlice<'_>], offset: u64) -> io::Result<usize> {
        let count = bufs.len().min(IOV_MAX) as libc::c_int;
        let offset = file_offset(offset)?;
        loop {
            // SAFETY: IoSlice is guaranteed to have the layout of iovec; the buffers outlive the call.
            let written = unsafe {
                libc::pwritev(self.file.as_raw_fd(), bufs.as_ptr().cast::<libc::iovec>(), count, offset)
            };
            match written {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                1.. => return Ok(written as usize),
                _ => {
                    let error = io::Error::last_os_error();
                    if error.kind() != io::ErrorKind::Interrupted {
                        return Err(error);
                    }
                }
            }
        }
    }

    fn write_bufs(&self, bufs: &[IoSlice<'_>], mut offset: u64) -> io::Result<()> {
        let mut left: usize = bufs.iter().map(|buf| buf.len()).sum();
        if left == 0 {
            return Ok(());
        }
        let first = self.write_some(bufs, offset)?;
        left -= first;
        if left == 0 {
            return Ok(());
        }
        // Rare: more than IOV_MAX buffers, more than 2 GiB, or a partial write.
        let mut owned: Vec<IoSlice<'_>> = bufs.to_vec();
        let mut rest = owned.as_mut_slice();
        let mut written = first;
        loop {
            IoSlice::advance_slices(&mut rest, written);
            offset += written as u64;
            if left == 0 {
                return Ok(());
            }
            written = self.write_some(rest, offset)?;
            left -= written;
        }
    }
}

impl DiskFile for RealFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata().map_err(self.failed("stat"))?.len())
    }

    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        file_offset(offset)?;
        let _in_progress = self.begin_read();
        self.file.read_exact_at(buf, offset).map_err(|error| self.read_failed(error))
    }

    // Clearing the buffer first would cost as much as reading it from the page cache.
    fn read_vec_at(&self, len: usize, offset: u64) -> io::Result<Vec<u8>> {
        file_offset(offset.saturating_add(len as u64))?;
        let _in_progress = self.begin_read();
        let mut bytes = Vec::with_capacity(len);
        while bytes.len() < len {
            let at = (offset + bytes.len() as u64) as libc::off_t;
            let missing = len - bytes.len();
            let rest = &mut bytes.spare_capacity_mut()[..missing];
            // SAFETY: the call writes at most `rest.len()` bytes to `rest`, which outlives it.
            let read =
                unsafe { libc::pread(self.file.as_raw_fd(), rest.as_mut_ptr().cast(), rest.len(), at) };
            match read {
                0 => return Err(self.read_failed(io::ErrorKind::UnexpectedEof.into())),
                // SAFETY: the call has initialized this many bytes after the previous ones.
                1.. => unsafe { bytes.set_len(bytes.len() + read as usize) },
                _ => {
                    let error = io::Error::last_os_error();
                    if error.kind() != io::ErrorKind::Interrupted {
                        return Err(self.read_failed(error));
                    }
                }
            }
        }
        Ok(bytes)
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        file_offset(offset)?;
        let _in_progress = self.begin_read();
        loop {
            match self.file.read_at(buf, offset) {
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                result => return result.map_err(|error| self.read_failed(error)),
            }
        }
    }

    #[cfg(target_os = "linux")]
    fn pin(&self, len: usize, offset: u64) -> io::Result<PinnedBytes> {
        let _in_progress = self.begin_read();
        pinned::linux::pin(&self.file, len, file_offset(offset)?).map_err(self.failed("splice"))
    }

    // The kernel only detaches the folios behind the new end, but it clears the rest of the folio that holds the end.
    #[cfg(target_os = "linux")]
    fn free_from(&self, len: u64) -> io::Result<()> {
        let len = pinned::linux::outside_folios(&self.file, len);
        if len < self.len()? { self.set_len(len) } else { Ok(()) }
    }

    fn write_all_at(&self, bufs: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        let _in_progress = self.begin("write");
        if !self.direct.load(Ordering::Relaxed) {
            return self.write_bufs(bufs, offset).map_err(self.failed("write"));
        }
        assert_blocks(bufs, offset);
        match self.write_bufs(bufs, offset) {
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                // The file system supports direct writes but with other alignment. A partial write is
                // overwritten.
                self.disable_direct_writes().and_then(|()| self.write_bufs(bufs, offset))
            }
            written => written,
        }
        .map_err(self.failed("write"))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let _in_progress = begin_lengthy("set the length of", &self.path);
        self.file.set_len(len).map_err(self.failed("set the length of"))
    }

    #[cfg(target_os = "linux")]
    fn allocate(&self, len: u64) -> io::Result<()> {
        if len == 0 {
            return Ok(());
        }
        let len = file_offset(len)?;
        let _in_progress = begin_lengthy("allocate", &self.path);
        loop {
            // SAFETY: a plain system call on a descriptor that is open.
            let result =
                check(unsafe { libc::fallocate(self.file.as_raw_fd(), libc::FALLOC_FL_KEEP_SIZE, 0, len) });
            match result {
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                // Not supported by the file system, and callers may not rely on the reservation.
                Err(e) if e.raw_os_error() == Some(libc::EOPNOTSUPP) => return Ok(()),
                result => return result.map_err(self.failed("allocate")),
            }
        }
    }

    #[cfg(not(target_os = "linux"))]
    fn allocate(&self, _len: u64) -> io::Result<()> {
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        let _in_progress = self.begin("fdatasync");
        self.syncs.run(|| self.file.sync_data().map_err(self.failed("fdatasync")))
    }

    #[cfg(target_os = "linux")]
    fn write_back(&self, offset: u64, len: u64) -> io::Result<()> {
        self.start_write_back(offset, len)?;
        let offset = file_offset(offset)?;
        let len = file_offset(len)?;
        let _in_progress = self.begin("sync_file_range");
        // The wait receives write errors, as a sync does.
        self.syncs.run(|| {
            // SAFETY: a plain system call on a descriptor that is open.
            let waited = check(unsafe {
                libc::sync_file_range(self.file.as_raw_fd(), offset, len, libc::SYNC_FILE_RANGE_WAIT_BEFORE)
            });
            match waited {
                // A sandbox lacks or forbids the call.
                Err(error) if matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EPERM)) => Ok(()),
                waited => waited.map_err(self.failed("write back")),
            }
        })
    }

    // Other file systems report the error with the sync, and some of them show long runs of zeros as holes.
    #[cfg(target_os = "linux")]
    fn is_allocated(&self, range: std::ops::Range<u64>) -> io::Result<bool> {
        if range.is_empty() || !is_ext4(&self.file) {
            return Ok(true);
        }
        // SAFETY: a plain system call on a descriptor that is open. It moves the position of the file, which is never
        // used.
        let hole = unsafe { libc::lseek(self.file.as_raw_fd(), file_offset(range.start)?, libc::SEEK_HOLE) };
        Ok(u64::try_from(hole).is_ok_and(|hole| hole >= range.end))
    }

    // The kernel grants a write lease only to the one descriptor of a file.
    #[cfg(target_os = "linux")]
    fn is_last_reference(&self) -> bool {
        use std::os::unix::fs::MetadataExt;
        const F_SETSIG: libc::c_int = 10;
        // SAFETY: plain system calls on a descriptor that is open.
        let set =
            |command, value: libc::c_int| unsafe { libc::fcntl(self.file.as_raw_fd(), command, value) } == 0;
        // An open during the lease sends a signal. SIGIO would end the process; SIGURG is ignored.
        self.file.metadata().is_ok_and(|metadata| metadata.nlink() == 0)
            && set(F_SETSIG, libc::SIGURG)
            && set(libc::F_SETLEASE, libc::F_WRLCK)
            && set(libc::F_SETLEASE, libc::F_UNLCK)
    }

    #[cfg(target_os = "linux")]
    fn advise_dont_need(&self, offset: u64, len: u64) {
        if let (Ok(offset), Ok(len)) = (file_offset(offset), file_offset(len)) {
            // SAFETY: a plain system call on a descriptor that is open; advice cannot fail harmfully.
            unsafe { libc::posix_fadvise(self.file.as_raw_fd(), offset, len, libc::POSIX_FADV_DONTNEED) };
        }
    }

    #[cfg(not(target_os = "linux"))]
    fn advise_dont_need(&self, _offset: u64, _len: u64) {}

    #[cfg(target_os = "linux")]
    fn start_write_back(&self, offset: u64, len: u64) -> io::Result<()> {
        let offset = file_offset(offset)?;
        let len = file_offset(len)?;
        let _in_progress = begin_lengthy("sync_file_range", &self.path);
        // SAFETY: a plain system call on a descriptor that is open. SYNC_FILE_RANGE_WRITE starts the writing and waits
        // for nothing.
        let started = check(unsafe {
            libc::sync_file_range(self.file.as_raw_fd(), offset, len, libc::SYNC_FILE_RANGE_WRITE)
        });
        match started.map_err(self.failed("write back")) {
            // Not every file system has it, and it is only a beginning of what the next sync does.
            Err(error) if !is_device_error(&error) && error.kind() != io::ErrorKind::StorageFull => Ok(()),
            // If ext4 finds no blocks for dirty pages, it drops them and tells only this call: no later sync fails.
            started => started,
        }
    }

    #[cfg(not(target_os = "linux"))]
    fn start_write_back(&self, _offset: u64, _len: u64) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use crate::disk::{BLOCK, BlockBuffer};

    #[test]
    fn only_the_owner_can_enter_a_new_directory() {
        use std::os::unix::fs::MetadataExt;
        let dir = tempfile::tempdir().expect("a directory");
        RealDisk::new().create_dir_all(&dir.path().join("raft/log")).expect("it is created");
        assert_eq!(fs::metadata(dir.path().join("raft")).expect("it exists").mode() & 0o777, 0o700);
    }

    #[test]
    fn a_watched_file_system_is_synced_through_the_descriptor_that_was_opened_first() {
        let disk = RealDisk::new();
        let dir = tempfile::tempdir().expect("a directory");
        let root = dir.path().join("data");
        fs::create_dir(&root).expect("it is created");
        disk.watch_filesystem(&root).expect("it opens");
        if !disk.syncs_at_once(&root) {
            return;
        }
        // A newly opened descriptor would fail, and would miss errors that were reported before.
        fs::rename(&root, dir.path().join("moved")).expect("it moves");
        disk.clone().sync_filesystem(&root).expect("it is still open");
        assert!(RealDisk::new().sync_filesystem(&root).is_err());
    }

    #[test]
    fn written_bytes_have_a_place_and_holes_have_none() {
        let disk = RealDisk::new();
        let dir = tempfile::tempdir().expect("a directory");
        let file = disk.open(&dir.path().join("file"), OpenMode::CreateNew).expect("it opens");
        file.write_all_at(&[IoSlice::new(&[1; 100_000])], 0).expect("it writes");
        file.set_len(1 << 20).expect("it grows");
        file.sync_data().expect("it syncs");
        assert!(file.is_allocated(0..100_000).expect("an answer"));
        let is_ext4 = is_ext4(
            &open_file(&dir.path().join("file"), &options(OpenMode::Read), Access::WithSpares)
                .expect("it opens"),
        );
        assert_eq!(file.is_allocated(50_000..1 << 20).expect("an answer"), !is_ext4);
    }

    #[test]
    fn syncfs_is_trusted_only_on_known_file_systems() {
        assert!(!RealDisk::new().syncs_at_once(Path::new("/proc")));
    }

    #[test]
    fn a_file_system_that_refuses_direct_writes_gets_buffered_ones() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("file");
        let options = &mut options(OpenMode::CreateNew);
        let file = open_file(&path, options, Access::WithSpares).expect("it opens");
        let file = RealFile::new(file, &path, true);
        file.disable_direct_writes().expect("flags are set");
        let mut buffer = BlockBuffer::default();
        let bytes = buffer.bytes(BLOCK);
        bytes.fill(1);
        // An unaligned write is neither refused by an assertion nor sent as a direct write.
        file.write_all_at(&[IoSlice::new(&bytes[1..])], 1).expect("it writes");
        assert_eq!(file.len().expect("a length"), BLOCK as u64);
    }
}
