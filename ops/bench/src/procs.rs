//! CPU time and ids of processes.

use std::path::Path;

/// User and system seconds of this process (`RUSAGE_SELF`) or of its reaped children (`RUSAGE_CHILDREN`).
pub fn rusage_seconds(who: libc::c_int) -> f64 {
    // SAFETY: `usage` is a plain structure that getrusage fills.
    let usage = unsafe {
        let mut usage = std::mem::zeroed::<libc::rusage>();
        libc::getrusage(who, &mut usage);
        usage
    };
    let seconds = |t: libc::timeval| t.tv_sec as f64 + t.tv_usec as f64 / 1e6;
    seconds(usage.ru_utime) + seconds(usage.ru_stime)
}

/// Process ids by node, from the files that `strandline dev` writes in its data directory.
#[allow(clippy::disallowed_methods, reason = "reads the pid files of `strandline dev`")]
pub fn dev_pids(data_dir: &Path) -> Vec<(u64, u32)> {
    (1..=64)
        .filter_map(|node| {
            let pid = std::fs::read(data_dir.join(format!("node-{node}/pid"))).ok()?;
            Some((node, String::from_utf8(pid).ok()?.trim().parse().ok()?))
        })
        .collect()
}
