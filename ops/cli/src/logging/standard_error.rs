//! Standard error as the destination of a server's log.

use super::queue::Sink;
use std::fs::{self, Metadata, OpenOptions};
use std::io::{self, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::PathBuf;

/// Writes to descriptor 2 without the lock of [`std::io::Stderr`].
#[derive(Debug)]
pub struct StandardError {
    /// The name that it had at the start, if it is a file and the system tells.
    path: Option<PathBuf>,
}

impl StandardError {
    pub fn new() -> Self {
        let is_open = |path: &PathBuf| {
            fs::metadata(path).is_ok_and(|named| named.is_file() && is_open_as(libc::STDERR_FILENO, &named))
        };
        StandardError { path: fs::read_link("/proc/self/fd/2").ok().filter(is_open) }
    }

    fn try_reopen(&self) -> io::Result<()> {
        let Some(path) = &self.path else { return Ok(()) };
        let old = fs::metadata("/proc/self/fd/2")?;
        if fs::metadata(path).is_ok_and(|named| is_open_as(libc::STDERR_FILENO, &named)) {
            return Ok(());
        }
        // The directory may be writable by others, who could plant a link to a file of this user.
        let mut options = OpenOptions::new();
        options.append(true).create(true).mode(old.mode() & 0o777).custom_flags(libc::O_NOFOLLOW);
        let new = options.open(path)?;
        // After `>>FILE 2>&1`, standard output would keep the old file's space in use.
        for descriptor in [libc::STDOUT_FILENO, libc::STDERR_FILENO] {
            // SAFETY: a plain system call; the descriptor stays open throughout.
            if is_open_as(descriptor, &old) && unsafe { libc::dup2(new.as_raw_fd(), descriptor) } < 0 {
                return Err(io::Error::last_os_error());
            }
        }
        Ok(())
    }
}

fn is_open_as(descriptor: RawFd, file: &Metadata) -> bool {
    fs::metadata(format!("/proc/self/fd/{descriptor}"))
        .is_ok_and(|open| (open.dev(), open.ino()) == (file.dev(), file.ino()))
}

impl Sink for StandardError {
    fn reopen(&mut self) {
        if let Err(error) = self.try_reopen() {
            tracing::warn!(path = ?self.path, %error, "cannot reopen the log file; the log stays in the old one");
        }
    }
}

impl Write for StandardError {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        loop {
            match rustix::io::write(io::stderr(), bytes) {
                Err(rustix::io::Errno::INTR) => {}
                // Another process that shares the pipe or terminal has made it non-blocking, as Node.js does.
                Err(rustix::io::Errno::AGAIN) => {
                    let mut room =
                        libc::pollfd { fd: libc::STDERR_FILENO, events: libc::POLLOUT, revents: 0 };
                    // SAFETY: the call gets one valid entry. If it fails, the write is tried again anyway.
                    unsafe { libc::poll(&raw mut room, 1, -1) };
                }
                written => return written.map_err(io::Error::from),
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
