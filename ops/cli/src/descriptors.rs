//! The process's limit on open files and connections.

/// The hard limit of macOS is infinite, and some versions refuse that as a soft limit. All accept this one.
const MACOS_OPEN_MAX: libc::rlim_t = 10_240;
/// Descriptors for which [`reserve_table`] makes room. Each takes 8 bytes of the kernel's memory.
const TABLE_ENTRIES: libc::c_int = 16_384;

/// Raises the soft limit on file descriptors to the hard limit, and returns the limit that holds then.
///
/// # Errors
/// The system's error, if the limit cannot be read.
pub fn raise_limit() -> std::io::Result<u64> {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the call only writes the struct that it is given.
    if unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) } != 0 {
        return Err(std::io::Error::last_os_error());
    }
    for wanted in [limit.rlim_max, MACOS_OPEN_MAX] {
        let raised = libc::rlimit { rlim_cur: wanted, ..limit };
        // SAFETY: the call only reads the struct that it is given.
        if wanted > limit.rlim_cur && unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const raised) } == 0
        {
            return Ok(wanted);
        }
    }
    Ok(limit.rlim_cur)
}

/// Makes the kernel's table of descriptors large enough for a server. Call it before the first thread starts.
///
/// Linux doubles the table when it is full, first at 64 entries. In a process with threads, it then waits for an RCU grace
/// period, and every thread that opens a file or accepts a connection stands still for 10 ms or more.
pub fn reserve_table() {
    let Ok(limit) = raise_limit() else { return };
    let highest = libc::c_int::try_from(limit).unwrap_or(TABLE_ENTRIES).min(TABLE_ENTRIES) - 1;
    // SAFETY: plain system calls. The first takes an unused descriptor, and only that is closed.
    unsafe {
        let copy = libc::fcntl(libc::STDERR_FILENO, libc::F_DUPFD_CLOEXEC, highest);
        if copy >= 0 {
            libc::close(copy);
        }
    }
}
