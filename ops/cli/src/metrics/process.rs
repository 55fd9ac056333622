//! Metrics of this process from `/proc/self`, with the names that Prometheus's own libraries use, and the version.
//! Series that need `/proc` are missing on systems without it.

use std::fs;
use strandline_metrics::{Metric, Page, Source};

const CPU: Metric =
    Metric::counter("process_cpu_seconds_total", &[], "CPU time used, user and system together");
const RESIDENT: Metric = Metric::gauge("process_resident_memory_bytes", &[], "Memory in use (resident set)");
const VIRTUAL: Metric =
    Metric::gauge("process_virtual_memory_bytes", &[], "Size of the virtual address space");
const THREADS: Metric = Metric::gauge("process_threads", &[], "Threads of the process");
const OPEN: Metric = Metric::gauge("process_open_fds", &[], "Open file descriptors");
const MAX_OPEN: Metric = Metric::gauge("process_max_fds", &[], "Maximum open file descriptors");
const STARTED: Metric = Metric::gauge("process_start_time_seconds", &[], "Start time, as seconds since 1970");
const BUILD: Metric = Metric::gauge(
    "strandline_build_info",
    &["version", "commit"],
    "Always 1; the labels are the version of the program and the commit that it was built from",
);
const DROPPED: Metric = Metric::counter(
    "strandline_log_dropped_lines_total",
    &["kind"],
    "Log lines that were lost because standard error was not read or could not be written; kind is audit or other",
);

pub const METRICS: &[&Metric] =
    &[&BUILD, &DROPPED, &CPU, &RESIDENT, &VIRTUAL, &THREADS, &OPEN, &MAX_OPEN, &STARTED];

/// Source of the metrics of this process.
#[derive(Debug)]
pub struct ProcessMetrics;

impl Source for ProcessMetrics {
    fn gather(&self, page: &mut Page) {
        page.add(&BUILD, &[&env!("CARGO_PKG_VERSION"), &crate::version::COMMIT], 1_u64);
        for (kind, lines) in crate::logging::writer::dropped() {
            page.add(&DROPPED, &[&kind], lines);
        }
        if let Some(stat) = fs::read_to_string("/proc/self/stat").ok().as_deref().and_then(Stat::parse) {
            page.add(&CPU, &[], stat.cpu_seconds());
            page.add(&THREADS, &[], stat.threads);
            page.add(&VIRTUAL, &[], stat.virtual_bytes);
            page.add(&RESIDENT, &[], stat.resident_pages * page_bytes());
            if let Some(booted) = fs::read_to_string("/proc/stat").ok().as_deref().and_then(boot_time) {
                page.add(&STARTED, &[], booted as f64 + stat.started_ticks as f64 / ticks_per_second());
            }
        }
        if let Ok(open) = fs::read_dir("/proc/self/fd") {
            // Without the descriptor that reads the directory.
            page.add(&OPEN, &[], open.count().saturating_sub(1));
        }
        if let Some(max) = max_descriptors() {
            page.add(&MAX_OPEN, &[], max);
        }
    }
}

/// Fields of `/proc/PID/stat` (proc_pid_stat(5)).
#[derive(Debug, PartialEq, Eq)]
pub struct Stat {
    cpu_ticks: u64,
    threads: u64,
    started_ticks: u64,
    virtual_bytes: u64,
    resident_pages: u64,
}

impl Stat {
    pub fn parse(text: &str) -> Option<Stat> {
        // The second field is the name in parentheses, which may itself contain spaces and parentheses.
        let fields: Vec<&str> = text.rsplit_once(')')?.1.split_ascii_whitespace().collect();
        // `fields` starts with field 3.
        let field = |number: usize| fields.get(number - 3)?.parse().ok();
        Some(Stat {
            cpu_ticks: field(14)? + field(15)?,
            threads: field(20)?,
            started_ticks: field(22)?,
            virtual_bytes: field(23)?,
            resident_pages: field(24)?,
        })
    }

    /// CPU time used, user and system together.
    pub fn cpu_seconds(&self) -> f64 {
        self.cpu_ticks as f64 / ticks_per_second()
    }
}

/// Time of the boot in seconds since 1970, from `/proc/stat`.
fn boot_time(text: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix("btime "))?.trim().parse().ok()
}

fn ticks_per_second() -> f64 {
    // SAFETY: sysconf takes no pointers.
    unsafe { libc::sysconf(libc::_SC_CLK_TCK) }.max(1) as f64
}

pub fn page_bytes() -> u64 {
    // SAFETY: sysconf takes no pointers.
    unsafe { libc::sysconf(libc::_SC_PAGESIZE) }.max(0) as u64
}

fn max_descriptors() -> Option<u64> {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the call only writes the struct it is given.
    let asked = unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) };
    (asked == 0).then_some(limit.rlim_cur)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_found_behind_a_name_with_spaces_and_parentheses() {
        let text =
            "17 (a) (b 3) S 1 2 3 4 5 6 7 8 9 10 100 20 11 12 20 0 5 0 4711 8192 3 18446744073709551615 1";
        let expected =
            Stat { cpu_ticks: 120, threads: 5, started_ticks: 4711, virtual_bytes: 8192, resident_pages: 3 };
        assert_eq!(Stat::parse(text), Some(expected));
        assert_eq!(Stat::parse("17 (cut) S 1 2"), None);
    }

    #[test]
    fn the_boot_time_has_a_line_of_its_own() {
        assert_eq!(boot_time("cpu 1 2\nbtime 1763780000\nprocesses 3\n"), Some(1_763_780_000));
    }
}
