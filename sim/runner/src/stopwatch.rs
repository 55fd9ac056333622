//! Measures real time and CPU time of runs. Runs themselves never see these clocks.

use std::time::Duration;
use strandline_sim::interpose::machine_time;

/// Measures time since its creation on the machine's clock.
#[derive(Clone, Copy, Debug)]
pub struct Stopwatch {
    begun: Duration,
}

impl Stopwatch {
    pub fn start() -> Stopwatch {
        Stopwatch { begun: machine_time() }
    }

    pub fn elapsed(self) -> Duration {
        machine_time() - self.begun
    }
}

/// CPU time of a process's first thread, which executes its run. `None` on systems other than Linux.
pub fn cpu_time(process: u32) -> Option<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{process}/schedstat")).ok()?;
    Some(Duration::from_nanos(stat.split_whitespace().next()?.parse().ok()?))
}

pub fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
