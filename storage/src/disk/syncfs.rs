//! Syncing a whole file system, and where one call does that reliably.

use super::real::{check, open_directory};
use super::sync_lock::SyncLock;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::OnceLock;

/// Types (`f_type`) of the file systems whose `syncfs` syncs everything and reports every write error: ext4, XFS,
/// Btrfs and F2FS. That of FUSE returns success without asking its server, and that of overlayfs misses errors.
const RELIABLE_SYNCFS: [u32; 4] = [0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010];

/// An open directory through which its file system is synced.
#[derive(Debug)]
pub(super) struct WatchedFilesystem {
    directory: File,
    sync_lock: SyncLock,
}

impl WatchedFilesystem {
    pub fn new(directory: File) -> Self {
        WatchedFilesystem { directory, sync_lock: SyncLock::default() }
    }

    pub fn sync(&self, sync: impl FnOnce(&File) -> io::Result<()>) -> io::Result<()> {
        self.sync_lock.run(|| sync(&self.directory))
    }
}

#[cfg(target_os = "linux")]
pub(super) fn syncfs(file: &File) -> io::Result<()> {
    // SAFETY: a plain system call on a descriptor that is open.
    check(unsafe { libc::syncfs(file.as_raw_fd()) })
}

#[cfg(not(target_os = "linux"))]
pub(super) fn syncfs(_file: &File) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// The type of the file system that holds this file.
fn kind_of(file: &File) -> Option<u32> {
    let mut stat = std::mem::MaybeUninit::<libc::statfs>::uninit();
    // SAFETY: the descriptor is open for the duration of the call, which fills `stat` when it succeeds.
    unsafe {
        check(libc::fstatfs(file.as_raw_fd(), stat.as_mut_ptr()))
            .ok()
            .map(|()| stat.assume_init().f_type as u32)
    }
}

#[cfg(target_os = "linux")]
pub(super) fn is_ext4(file: &File) -> bool {
    kind_of(file) == Some(RELIABLE_SYNCFS[0])
}

/// Whether `syncfs` of the file system that holds this file syncs everything and reports every write error. Before
/// Linux 5.8 it returned success regardless of errors; before 5.17 it still did so if the device could not empty its
/// cache or the file system could not write its own journal.
pub(super) fn is_syncfs_reliable(file: &File) -> bool {
    static KERNEL: OnceLock<bool> = OnceLock::new();
    let kind = kind_of(file);
    cfg!(target_os = "linux")
        && kind.is_some_and(|kind| RELIABLE_SYNCFS.contains(&kind))
        && *KERNEL.get_or_init(|| kernel_release().is_some_and(|release| is_since_5_17(&release)))
}

fn kernel_release() -> Option<String> {
    let mut name = std::mem::MaybeUninit::<libc::utsname>::uninit();
    // SAFETY: the call fills `name` when it succeeds; the release is a string that ends with a zero.
    let release = unsafe {
        check(libc::uname(name.as_mut_ptr())).ok()?;
        std::ffi::CStr::from_ptr((*name.as_ptr()).release.as_ptr()).to_string_lossy().into_owned()
    };
    Some(release)
}

/// Whether a kernel release such as `5.15.0-91-generic` is 5.17 or newer.
fn is_since_5_17(release: &str) -> bool {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map_while(|part| part.parse::<u32>().ok());
    let version = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
    version >= (5, 17)
}

/// Syncs each file and directory at and below `path`. Every kernel reports the errors of these syncs.
pub(super) fn sync_tree(path: &Path) -> io::Result<()> {
    walk(path, true, &mut File::sync_all)
}

/// Visits each file and directory at and below `path`. Only links in `path` itself are followed: `logs` and `journal`
/// may be links, and further down they could form a cycle.
fn walk(path: &Path, follows: bool, visit: &mut impl FnMut(&File) -> io::Result<()>) -> io::Result<()> {
    let file = open_directory(path)?;
    if file.metadata()?.is_dir() {
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            let kind = entry.file_type()?;
            let is_followed = follows && kind.is_symlink() && entry.path().is_dir();
            if !kind.is_dir() && !kind.is_file() && !is_followed {
                continue;
            }
            match walk(&entry.path(), false, visit) {
                // Either removed meanwhile, or not written by this process, such as `lost+found`.
                Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied) => {}
                synced => synced?,
            }
        }
    }
    visit(&file)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use crate::disk::{Disk, RealDisk};

    #[test]
    fn old_kernels_are_recognised_by_their_release() {
        for (release, reports) in [
            ("6.1.0-18-amd64", true),
            ("5.17.0", true),
            ("6.0", true),
            ("5.15.153.1-microsoft-standard-WSL2", false),
            ("5.8.0", false),
            ("5.4.0-150-generic", false),
            ("4.18.0-513.el8.x86_64", false),
            ("4.4.0", false),
            ("", false),
        ] {
            assert_eq!(is_since_5_17(release), reports, "{release}");
        }
    }

    #[test]
    fn an_error_that_one_sync_has_received_fails_the_next_ones_too() {
        let dir = tempfile::tempdir().expect("a directory");
        let watched = WatchedFilesystem::new(open_directory(dir.path()).expect("it opens"));
        watched.sync(|_| Ok(())).expect("it syncs");
        assert!(watched.sync(|_| Err(io::Error::other("a write failed"))).is_err());
        assert_eq!(watched.sync(|_| Ok(())).expect_err("it stays").to_string(), "a write failed");
    }

    #[test]
    fn a_tree_includes_logs_that_are_a_link() {
        let disk = RealDisk::new();
        let dir = tempfile::tempdir().expect("a directory");
        let root = dir.path().join("root");
        let large = dir.path().join("large");
        [&root, &large].into_iter().for_each(|path| disk.create_dir_all(path).expect("it is created"));
        disk.write_file_atomically(&large.join("segment"), b"bytes").expect("it is written");
        std::os::unix::fs::symlink(&large, root.join("logs")).expect("a link");
        std::os::unix::fs::symlink(&root, large.join("back")).expect("a link");
        let mut files = 0;
        let mut count = |file: &File| file.metadata().map(|found| files += u32::from(found.is_file()));
        walk(&root, true, &mut count).expect("it is read");
        assert_eq!(files, 1);
    }

    #[test]
    fn a_tree_is_synced_file_by_file() {
        let disk = RealDisk::new();
        let dir = tempfile::tempdir().expect("a directory");
        disk.create_dir_all(&dir.path().join("logs/one")).expect("it is created");
        disk.write_file_atomically(&dir.path().join("logs/one/file"), b"bytes").expect("it is written");
        sync_tree(dir.path()).expect("it syncs");
        sync_tree(&dir.path().join("logs/one/file")).expect("it syncs");
        assert_eq!(
            sync_tree(&dir.path().join("none")).map_err(|error| error.kind()),
            Err(io::ErrorKind::NotFound)
        );
    }
}
