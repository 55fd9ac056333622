//! Ends a process whose disk hangs. A write or sync that does not return holds locks, occupies the node's threads and
//! blocks all other work; the node's peers can take over only when they see the process end.

use super::Disk;
use crate::worker::{Worker, WorkerHost};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// Reports an operation that does not return as the fatal error of a worker. It runs on its own thread,
/// which touches no file.
#[derive(Debug)]
pub struct Watchdog {
    disk: Arc<dyn Disk>,
    limit: Duration,
}

impl Watchdog {
    /// Starts the watchdog, unless the disk does not know its operations in progress. `limit` is the longest time
    /// that an operation may take; lengthy operations get ten times as long.
    pub fn start(disk: Arc<dyn Disk>, limit: Duration, host: &dyn WorkerHost) {
        if disk.condition().is_some() {
            host.spawn(Box::new(Watchdog { disk, limit }));
        }
    }
}

impl Worker for Watchdog {
    fn name(&self) -> &'static str {
        "disk watchdog"
    }

    fn run(&mut self) -> io::Result<()> {
        let longest = self.disk.condition().and_then(|condition| condition.longest);
        match longest.filter(|longest| longest.weight >= self.limit) {
            Some(longest) => Err(io::Error::new(
                io::ErrorKind::TimedOut,
                format!(
                    "the disk hangs: the operation `{}` on {} has not returned for {:.1} s (disk.hang.timeout.ms is \
                     {}); check the device and the kernel's log (dmesg), then start this node again",
                    longest.operation,
                    longest.path.display(),
                    longest.lasted.as_secs_f64(),
                    self.limit.as_millis()
                ),
            )),
            None => Ok(()),
        }
    }

    fn period(&self) -> Option<Duration> {
        Some((self.limit / 10).clamp(Duration::from_millis(50), Duration::from_secs(1)))
    }
}

/// Reaction to an operation that does not return. Returns whether it is done.
pub type OnStall = Box<dyn Fn() -> bool + Send>;

/// Calls a function while an operation does not return, until the function says that it is done. It runs on its
/// own thread, because all other threads may be blocked.
pub struct StallAlarm {
    disk: Arc<dyn Disk>,
    limit: Duration,
    on_stall: OnStall,
    done: bool,
}

impl StallAlarm {
    /// Starts the alarm, unless the disk does not know its operations in progress.
    pub fn start(disk: Arc<dyn Disk>, limit: Duration, on_stall: OnStall, host: &dyn WorkerHost) {
        if disk.condition().is_some() {
            host.spawn(Box::new(StallAlarm { disk, limit, on_stall, done: false }));
        }
    }
}

impl Worker for StallAlarm {
    fn name(&self) -> &'static str {
        "stall alarm"
    }

    fn run(&mut self) -> io::Result<()> {
        let longest = self.disk.condition().and_then(|condition| condition.longest);
        let stalls = longest.is_some_and(|longest| longest.weight >= self.limit);
        self.done = stalls && (self.done || (self.on_stall)());
        Ok(())
    }

    fn period(&self) -> Option<Duration> {
        Some((self.limit / 4).clamp(Duration::from_millis(50), Duration::from_secs(1)))
    }
}

#[cfg(test)]
mod tests {
    use super::super::{DiskCondition, PendingOperation, SimDisk};
    use super::*;
    use crate::worker::ManualHost;
    use std::path::Path;

    #[test]
    fn an_operation_that_does_not_return_is_fatal_and_named() {
        let disk = SimDisk::new(1);
        let host = ManualHost::new();
        Watchdog::start(Arc::new(disk.clone()), Duration::from_secs(20), &host);
        disk.set_condition(Some(DiskCondition::default()));
        Watchdog::start(Arc::new(disk.clone()), Duration::from_secs(20), &host);
        let lasts = |seconds| {
            let lasted = Duration::from_secs(seconds);
            let path = Path::new("/data/journal/00000001.journal").into();
            let longest = Some(PendingOperation { operation: "fdatasync", path, weight: lasted, lasted });
            disk.set_condition(Some(DiskCondition { longest, ..DiskCondition::default() }));
        };
        lasts(19);
        host.pass_period().unwrap();
        lasts(21);
        let error = host.pass_period().unwrap_err().to_string();
        for part in ["fdatasync", "/data/journal/00000001.journal", "21.0 s", "disk.hang.timeout.ms is 20000"]
        {
            assert!(error.contains(part), "{part} in {error}");
        }
    }

    #[test]
    fn the_alarm_sounds_until_it_is_heard_and_again_at_the_next_stall() {
        let disk = SimDisk::new(1);
        let host = ManualHost::new();
        let calls = Arc::new(std::sync::atomic::AtomicU32::new(0));
        let count = calls.clone();
        let on_stall = move || count.fetch_add(1, std::sync::atomic::Ordering::Relaxed) % 2 == 1;
        let lasts = |seconds| {
            let lasted = Duration::from_secs(seconds);
            let longest =
                PendingOperation { operation: "write", path: Path::new("/x").into(), weight: lasted, lasted };
            disk.set_condition(Some(DiskCondition { longest: Some(longest), ..DiskCondition::default() }));
        };
        lasts(0);
        StallAlarm::start(Arc::new(disk.clone()), Duration::from_secs(3), Box::new(on_stall), &host);
        let after = |seconds| {
            lasts(seconds);
            host.pass_period().unwrap();
            calls.load(std::sync::atomic::Ordering::Relaxed)
        };
        assert_eq!([2, 3, 4, 5, 0, 3].map(after), [0, 1, 2, 2, 2, 3]);
    }
}
