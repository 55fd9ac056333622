//! Errors of the real and the simulated disk, which name the operation and the path and keep the kind of their cause.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

/// A failed operation with its path and cause, wrapped in an `io::Error`.
#[derive(Debug)]
struct Failure {
    operation: &'static str,
    path: PathBuf,
    source: io::Error,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cannot {} {}: {}", self.operation, self.path.display(), self.source)
    }
}

impl std::error::Error for Failure {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.source)
    }
}

pub(super) fn failed(operation: &'static str, path: &Path, source: impl Into<io::Error>) -> io::Error {
    let source = source.into();
    let kind = match source.kind() {
        // For this process the disk is full.
        io::ErrorKind::QuotaExceeded => io::ErrorKind::StorageFull,
        kind => kind,
    };
    io::Error::new(kind, Failure { operation, path: path.to_owned(), source })
}

/// Error numbers of operations that the device or the file system could not carry out: a bad sector, a checksum of the
/// file system that does not match, a broken connection to the device.
const OF_DEVICES: &[i32] = &[
    libc::EIO,
    libc::EILSEQ,
    libc::EBADMSG,
    libc::ENODATA,
    libc::ETIMEDOUT,
    #[cfg(target_os = "linux")]
    libc::EUCLEAN,
    #[cfg(target_os = "linux")]
    libc::EREMOTEIO,
];

/// The system's error number behind the operation and path.
fn system_code(error: &io::Error) -> Option<i32> {
    let source = error.get_ref().and_then(|state| state.downcast_ref::<Failure>());
    source.map_or(error, |failure| &failure.source).raw_os_error()
}

/// Whether this error of a disk operation means that the process or the system may not open more files.
pub fn is_out_of_descriptors(error: &io::Error) -> bool {
    matches!(system_code(error), Some(libc::EMFILE | libc::ENFILE))
}

/// Whether this error of a disk operation comes from the device or the file system. For a read, it means that the bytes
/// were not returned; they are lost only if the error persists.
pub fn is_device_error(error: &io::Error) -> bool {
    system_code(error).is_some_and(|code| OF_DEVICES.contains(&code))
}

/// Whether the same read may succeed a moment later.
pub fn is_transient(error: &io::Error) -> bool {
    let scarce = [libc::EMFILE, libc::ENFILE, libc::ENOMEM, libc::EAGAIN, libc::ENOBUFS];
    is_device_error(error) || system_code(error).is_some_and(|code| scarce.contains(&code))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_descriptors_are_recognised_behind_operation_and_path() {
        let failure = |code| failed("open", Path::new("/file"), io::Error::from_raw_os_error(code));
        assert!(
            is_out_of_descriptors(&failure(libc::EMFILE)) && is_out_of_descriptors(&failure(libc::ENFILE))
        );
        assert!(!is_out_of_descriptors(&failure(libc::ENOENT)));
        assert!(is_out_of_descriptors(&io::Error::from_raw_os_error(libc::EMFILE)));
    }

    #[test]
    fn an_error_of_the_device_is_told_from_a_lack_of_memory_or_descriptors() {
        let failure = |code| failed("read", Path::new("/file"), io::Error::from_raw_os_error(code));
        for (code, unreadable, passes) in [
            (libc::EIO, true, true),
            (libc::EBADMSG, true, true),
            (libc::ENOMEM, false, true),
            (libc::EMFILE, false, true),
            (libc::ENOENT, false, false),
            (libc::EACCES, false, false),
        ] {
            let error = failure(code);
            assert_eq!((is_device_error(&error), is_transient(&error)), (unreadable, passes), "{error}");
        }
        assert!(!is_transient(&failed("read", Path::new("/file"), io::ErrorKind::UnexpectedEof)));
    }

    #[test]
    fn a_used_up_quota_is_a_full_disk() {
        let error = failed("write", Path::new("/file"), io::Error::from_raw_os_error(libc::EDQUOT));
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        assert!(error.to_string().contains("uota"), "{error}");
    }
}
