//! Gives every library in this process simulated time, on threads that have a simulated world.
//!
//! The broker reads clocks through its `Env`, but libraries do not. HTTP/2, for example, forgets a reset
//! stream one second later by `std::time::Instant` and responds to a late frame differently from then on. On a
//! busy machine, where a simulated second takes longer, a run then sent one frame more, and everything after
//! it was different. So this module defines `clock_gettime`, through which the standard library reads all
//! clocks. Linked into the binary it takes precedence over the C library's function; it returns simulated
//! time on a thread with a world, and the kernel's time on any other.
//!
//! Linux only. Elsewhere libraries see the machine's clocks: runs are valid, but not always reproducible.
//!
//! The idea comes from madsim, which does the same for a whole runtime.

use std::cell::Cell;
use std::time::Duration;

thread_local! {
    /// Nanoseconds since the world on this thread began; `None` without a world.
    static NOW: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Start of the simulated monotonic clocks. Not zero, so that libraries may subtract durations from the first
/// moment on.
#[cfg(target_os = "linux")]
const MONOTONIC_NS: u64 = 1_000_000_000_000;

/// Libraries on this thread see simulated time while this value exists.
#[derive(Debug)]
pub struct SimulatedTime(());

impl SimulatedTime {
    pub fn begin() -> SimulatedTime {
        NOW.set(Some(0));
        SimulatedTime(())
    }

    /// Sets the time since the start of the world. Must not decrease.
    pub fn set(&self, since_start: Duration) {
        let now = u64::try_from(since_start.as_nanos()).expect("a run is shorter than centuries");
        debug_assert!(NOW.get().is_none_or(|before| before <= now));
        NOW.set(Some(now));
    }
}

impl Drop for SimulatedTime {
    fn drop(&mut self) {
        // When a thread ends, its thread-local variable may be gone before the world that the thread owned.
        let _ = NOW.try_with(|now| now.set(None));
    }
}

/// The machine's monotonic clock, including on a thread with a world. Measures how fast a simulation runs.
#[cfg(target_os = "linux")]
pub fn machine_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is a valid place for one timespec.
    unsafe { libc::syscall(libc::SYS_clock_gettime, libc::CLOCK_MONOTONIC, &mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

#[cfg(not(target_os = "linux"))]
#[allow(clippy::disallowed_methods, reason = "no simulation sees it")]
pub fn machine_time() -> Duration {
    use std::sync::LazyLock;
    use std::time::Instant;
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed()
}

/// Replaces the C library's function of this name in the whole process.
///
/// # Safety
/// As POSIX requires: `time` points to a writable timespec.
#[cfg(target_os = "linux")]
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> libc::c_int {
    let simulated = NOW.try_with(Cell::get).ok().flatten().and_then(|now| match clock {
        libc::CLOCK_MONOTONIC
        | libc::CLOCK_MONOTONIC_COARSE
        | libc::CLOCK_MONOTONIC_RAW
        | libc::CLOCK_BOOTTIME => Some(MONOTONIC_NS + now),
        libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => {
            Some(crate::clock::EPOCH_MS as u64 * 1_000_000 + now)
        }
        // CPU time of threads and processes stays real.
        _ => None,
    });
    match simulated {
        Some(ns) => {
            let shown = libc::timespec {
                tv_sec: (ns / 1_000_000_000) as libc::time_t,
                tv_nsec: (ns % 1_000_000_000) as libc::c_long,
            };
            // SAFETY: the caller guarantees that `time` is writable.
            unsafe { time.write(shown) };
            0
        }
        // SAFETY: the caller guarantees that `time` is writable; the kernel checks the rest.
        None => unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) as libc::c_int },
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
#[allow(clippy::disallowed_methods, reason = "libraries must see the simulated time")]
mod tests {
    use super::*;
    use std::time::{Instant, SystemTime};

    #[test]
    fn libraries_see_simulated_time_only_inside_a_simulation() {
        let time = SimulatedTime::begin();
        let instant = Instant::now();
        let system = SystemTime::now();
        assert_eq!(
            system.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_millis(),
            crate::clock::EPOCH_MS as u128
        );
        std::thread::spawn(|| {
            let off = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_millis();
            assert_ne!(off, crate::clock::EPOCH_MS as u128, "another thread has the machine's time");
        })
        .join()
        .unwrap();
        assert_eq!(instant.elapsed(), Duration::ZERO, "it stands still until it is set");
        time.set(Duration::from_millis(1500));
        assert_eq!(instant.elapsed(), Duration::from_millis(1500));
        let before = machine_time();
        while machine_time() == before {}
        drop(time);
        assert_ne!(Instant::now(), instant, "the machine's time again");
    }
}
