//! The end of a process after a fatal failure. If the disk hangs, some of its threads wait in the kernel, and the
//! process stays until they return; its connections would stay open as long, and others would keep waiting for it.
//! So the connections are closed first, then the reason is logged, then the process ends.

use std::os::fd::RawFd;
use std::sync::OnceLock;

/// Highest descriptor that is examined. The system allocates the lowest free ones.
const DESCRIPTORS_MAX: libc::rlim_t = 1 << 20;
/// Time for the last log line, in seconds. Standard error may be a file on the disk that hangs.
const LAST_LOG_SECONDS: libc::c_uint = 2;

/// Descriptor of `/dev/null`, which takes the place of closed connections. Not that of standard error: threads that
/// still serve requests would write the responses, with their records, into the node's log.
static DEV_NULL: OnceLock<RawFd> = OnceLock::new();

/// Opens the descriptor that [`close_connections`] needs. Call it at the start: at the end there may be no descriptor
/// left.
pub fn prepare() {
    // SAFETY: a plain system call with a path that ends with a zero. The descriptor is never closed.
    DEV_NULL.get_or_init(|| unsafe { libc::open(c"/dev/null".as_ptr(), libc::O_RDWR | libc::O_CLOEXEC) });
}

/// Calls `then` with each connection of the process, and with each listener if `listeners` is set. Other sockets, such as
/// that of the log, are of no interest to clients.
fn for_each_socket(listeners: bool, then: impl Fn(RawFd)) {
    // SAFETY: plain system calls, which write no more than the given length.
    unsafe {
        let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
        if libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) != 0 {
            return;
        }
        for descriptor in 3..limit.rlim_cur.min(DESCRIPTORS_MAX) as RawFd {
            let mut address: libc::sockaddr_storage = std::mem::zeroed();
            let mut length = size_of::<libc::sockaddr_storage>() as libc::socklen_t;
            let named = match listeners {
                true => libc::getsockname(descriptor, (&raw mut address).cast(), &raw mut length),
                false => libc::getpeername(descriptor, (&raw mut address).cast(), &raw mut length),
            };
            if named == 0 && matches!(i32::from(address.ss_family), libc::AF_INET | libc::AF_INET6) {
                then(descriptor);
            }
        }
    }
}

/// Ends every connection, as a broken network would, and leaves the rest to the process when it continues.
pub fn break_connections() {
    // SAFETY: a plain system call; the user of the connection sees that it has ended.
    for_each_socket(false, |descriptor| unsafe {
        libc::shutdown(descriptor, libc::SHUT_RDWR);
    });
}

/// Closes every connection and listener of a process that is about to end, so that the other side notices at once.
/// Their descriptors stay taken: another thread must not get one of them for a file and then write a response into it.
pub fn close_connections() {
    for_each_socket(true, close_socket);
}

fn close_socket(descriptor: RawFd) {
    // SAFETY: plain system calls on a descriptor that is no longer needed.
    unsafe {
        libc::shutdown(descriptor, libc::SHUT_RDWR);
        if let Some(nowhere) = DEV_NULL.get().copied().filter(|nowhere| *nowhere >= 0) {
            libc::dup2(nowhere, descriptor);
        }
    }
}

/// Ends the process with this code in [`LAST_LOG_SECONDS`], whatever its threads wait for.
pub fn end_soon() {
    extern "C" fn end(_: libc::c_int) {
        // SAFETY: `_exit` may be called in a signal handler, and does not return.
        unsafe { libc::_exit(crate::env::EXIT_DISK_FAILED) }
    }
    // SAFETY: the handler only calls `_exit`.
    unsafe {
        libc::signal(libc::SIGALRM, end as extern "C" fn(libc::c_int) as libc::sighandler_t);
        libc::alarm(LAST_LOG_SECONDS);
    }
}

/// Ends the process now. Unlike `std::process::exit` it runs no code that could wait for another thread.
pub fn end_now() -> ! {
    // SAFETY: `_exit` does not return.
    unsafe { libc::_exit(crate::env::EXIT_DISK_FAILED) }
}

#[cfg(target_os = "linux")]
#[allow(clippy::disallowed_methods, reason = "the test looks at a real descriptor")]
#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;
    use std::os::fd::AsRawFd;
    use std::os::unix::net::UnixStream;

    #[test]
    fn late_responses_on_a_closed_connection_go_nowhere() {
        prepare();
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        close_socket(ours.as_raw_fd());
        assert_eq!(theirs.read(&mut [0]).unwrap(), 0, "the other side sees the end");
        let target = std::fs::read_link(format!("/proc/self/fd/{}", ours.as_raw_fd())).unwrap();
        assert_eq!(target.to_str(), Some("/dev/null"));
    }
}
