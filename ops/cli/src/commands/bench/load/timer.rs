//! A timer for due times. The runtime's own wakes up to two milliseconds late, which would count as the cluster's latency.

use std::fs::File;
use std::io;
use std::time::Duration;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::{Instant, sleep_until};

/// Least time between two wake-ups. Requests that become due in between are sent together.
const TICK: Duration = Duration::from_millis(1);

/// A timer of the kernel, for one waiter at a time.
#[derive(Debug)]
pub struct ExactTimer {
    timer: AsyncFd<File>,
    /// Earliest time of the next wake-up.
    next_tick: Instant,
}

impl ExactTimer {
    /// `None`: the system has no such timer.
    pub fn new() -> Option<Self> {
        let file = create()?;
        // SAFETY: the file owns its descriptor, and nothing replaces or closes it.
        let timer = unsafe { AsyncFd::register_with_interest(file, Interest::READABLE) }.ok()?;
        Some(ExactTimer { timer, next_tick: Instant::now() })
    }

    /// Never returns before `due`. Cancel safe.
    pub async fn sleep_until(&mut self, due: Instant) {
        if due <= Instant::now() {
            return;
        }
        let due = due.max(self.next_tick);
        self.next_tick = due + TICK;
        while let Some(left) = due.checked_duration_since(Instant::now()).filter(|left| !left.is_zero()) {
            if self.wait(left).await.is_err() {
                return sleep_until(due).await;
            }
        }
    }

    /// May return early, after a wait that was cancelled.
    async fn wait(&self, time: Duration) -> io::Result<()> {
        // This also resets the count of expirations, so the timer need not be read.
        set(self.timer.get_ref(), time)?;
        self.timer.readable().await?.clear_ready();
        Ok(())
    }
}

#[cfg(target_os = "linux")]
fn create() -> Option<File> {
    use std::os::fd::FromRawFd;
    // SAFETY: a plain system call; a descriptor that it returns is new and belongs to nobody else.
    unsafe {
        let timer = libc::timerfd_create(libc::CLOCK_MONOTONIC, libc::TFD_NONBLOCK | libc::TFD_CLOEXEC);
        (timer >= 0).then(|| File::from_raw_fd(timer))
    }
}

#[cfg(target_os = "linux")]
fn set(timer: &File, time: Duration) -> io::Result<()> {
    use std::os::fd::AsRawFd;
    let once = libc::itimerspec {
        it_interval: libc::timespec { tv_sec: 0, tv_nsec: 0 },
        it_value: libc::timespec { tv_sec: time.as_secs() as _, tv_nsec: time.subsec_nanos() as _ },
    };
    // SAFETY: the descriptor is open, and the call only reads `once`.
    match unsafe { libc::timerfd_settime(timer.as_raw_fd(), 0, &raw const once, std::ptr::null_mut()) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(not(target_os = "linux"))]
fn create() -> Option<File> {
    None
}

#[cfg(not(target_os = "linux"))]
fn set(_timer: &File, _time: Duration) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[tokio::test]
    async fn it_never_wakes_early_even_after_a_cancelled_wait() {
        let mut timer = ExactTimer::new().unwrap();
        for micros in [0, 1, 300, 5000] {
            timer.sleep_until(Instant::now() + Duration::from_micros(500)).now_or_never();
            tokio::time::sleep(Duration::from_millis(2)).await;
            let due = Instant::now() + Duration::from_micros(micros);
            timer.sleep_until(due).await;
            assert!(Instant::now() >= due);
        }
    }
}
