//! The last known state of the disk with the data directory, and its forms in heartbeats and reports.
//! `health::disk` takes the samples.

use crate::config::NodeConfig;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use strandline_core::controller::ReportedDisk;
use strandline_core::disk::{DiskHealth, DiskLimits, DiskMonitor, DiskSample};
use strandline_storage::{Store, StoreSpace};
use strandline_wire::peer::SessionBeat;
use strandline_wire::v1::{self, DiskReport};

/// The observed disk of a node.
#[derive(Debug)]
pub struct NodeDisk {
    pub observed: Mutex<DiskObservation>,
    pub stalled: AtomicBool,
    /// Time of the last sample by the disk's clock, in milliseconds.
    pub pulse: Arc<AtomicU64>,
    /// Size of `orphaned/` at the last count.
    pub orphaned_bytes: AtomicU64,
}

#[derive(Debug)]
pub struct DiskObservation {
    pub monitor: DiskMonitor,
    pub sample: DiskSample,
    /// Operation that does not return or has failed, in words.
    pub detail: String,
    pub flush_p99_us: u64,
    /// The wait for the journal because of which this node is marked or demoted as slow.
    pub slow_ms: Option<u64>,
}

impl NodeDisk {
    /// Starts with the space that the store measured when it was opened.
    pub fn new(config: &NodeConfig, store: &Store) -> Self {
        let limits = DiskLimits {
            headroom_bytes: config.disk_leader_headroom_bytes,
            stall_ms: config.disk_stall.as_millis() as u64,
        };
        let sample = space(store.space(), 0);
        let monitor = DiskMonitor::new(limits, sample, 0);
        let observed =
            DiskObservation { monitor, sample, detail: String::new(), flush_p99_us: 0, slow_ms: None };
        NodeDisk {
            observed: Mutex::new(observed),
            stalled: AtomicBool::new(false),
            pulse: Arc::default(),
            orphaned_bytes: AtomicU64::new(0),
        }
    }

    /// Whether the disk is unresponsive at the moment. Unlike the health, this flag clears at once.
    pub fn is_stalled(&self) -> bool {
        self.stalled.load(Ordering::Relaxed)
    }

    /// Space that new replicas may take up.
    pub fn room_bytes(&self) -> u64 {
        let observed = self.observed.lock();
        observed.monitor.room_bytes(&observed.sample)
    }

    /// Adds the disk's state to a heartbeat.
    pub fn describe(&self, beat: &mut SessionBeat) {
        let observed = self.observed.lock();
        let health = observed.monitor.health();
        // Controllers of the first release know only this.
        beat.disk_full = health >= DiskHealth::Full;
        beat.disk_health = to_wire(health).into();
        beat.flush_p99_micros = observed.flush_p99_us;
        beat.disk_room_bytes = Some(observed.monitor.room_bytes(&observed.sample));
    }

    /// The state of this node's disk, for operators and metrics. It does no I/O.
    pub fn report(&self, config: &NodeConfig) -> DiskReport {
        let observed = self.observed.lock();
        let health = observed.monitor.health();
        let health =
            if observed.slow_wait_ms().is_some() { v1::DiskHealth::DiskSlow } else { to_wire(health) };
        DiskReport {
            path: config.data_dir.display().to_string(),
            health: health.into(),
            total_bytes: observed.sample.total_bytes,
            free_bytes: observed.sample.free_bytes,
            reason: observed.reason(config),
            flush_p99_micros: observed.flush_p99_us,
            orphaned_bytes: self.orphaned_bytes.load(Ordering::Relaxed),
        }
    }
}

fn to_wire(health: DiskHealth) -> v1::DiskHealth {
    match health {
        DiskHealth::Healthy => v1::DiskHealth::DiskHealthy,
        DiskHealth::NearlyFull => v1::DiskHealth::DiskNearlyFull,
        DiskHealth::Failing => v1::DiskHealth::DiskSlow,
        DiskHealth::Full => v1::DiskHealth::DiskFull,
        DiskHealth::Stalled => v1::DiskHealth::DiskStalled,
    }
}

/// Reads the disk's state from a heartbeat.
pub fn reported(beat: &SessionBeat) -> ReportedDisk {
    let health = match v1::DiskHealth::try_from(beat.disk_health) {
        Ok(v1::DiskHealth::DiskHealthy) => DiskHealth::Healthy,
        Ok(v1::DiskHealth::DiskNearlyFull) => DiskHealth::NearlyFull,
        Ok(v1::DiskHealth::DiskFull) => DiskHealth::Full,
        Ok(v1::DiskHealth::DiskStalled) => DiskHealth::Stalled,
        // A newer release may know more that is wrong with a disk.
        Ok(v1::DiskHealth::DiskSlow) | Err(_) => DiskHealth::Failing,
    };
    ReportedDisk { health, replicas_without_keys: beat.replicas_without_keys }
}

/// Converts the store's measurement. `refused_before`: its number of refused writes at the previous sample.
pub fn space(space: StoreSpace, refused_before: u64) -> DiskSample {
    // Before the first measurement, the disk counts as healthy.
    let measured = space.total_bytes > 0;
    DiskSample {
        total_bytes: space.total_bytes,
        free_bytes: if measured { space.free_bytes } else { u64::MAX },
        reserved_bytes: space.reserved_bytes,
        refused: space.refused > refused_before,
        ..DiskSample::default()
    }
}

/// Formats a size in a readable unit.
pub fn size(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    let unit = (0..UNITS.len()).rev().find(|unit| bytes >> (10 * unit) > 0).unwrap_or(0);
    match unit {
        0 => format!("{bytes} B"),
        _ => format!("{:.1} {}", bytes as f64 / (1_u64 << (10 * unit)) as f64, UNITS[unit]),
    }
}

impl DiskObservation {
    /// The wait for the journal, if slowness is the disk's worst trouble.
    fn slow_wait_ms(&self) -> Option<u64> {
        self.slow_ms.filter(|_| self.monitor.health() < DiskHealth::Failing)
    }

    /// Says what is wrong, with the values and the configuration key that decides, then what to do.
    fn reason(&self, config: &NodeConfig) -> String {
        let path = config.data_dir.display();
        if let Some(wait_ms) = self.slow_wait_ms() {
            return format!(
                "the disk with {path} is slow: syncs take {wait_ms} ms or more, much longer than on the other nodes \
                 (disk.slow.ms is {}); check the device and what else uses it",
                config.disk_slow.as_millis()
            );
        }
        let sample = &self.sample;
        let free = format!("{} of {} are free", size(sample.free_bytes), size(sample.total_bytes));
        match self.monitor.health() {
            DiskHealth::Healthy => String::new(),
            DiskHealth::NearlyFull if sample.free_bytes >= self.monitor.leads_above_bytes(sample) => format!(
                "the disk with {path} was nearly full; now {free}, and this node leads again once the free space has \
                 stayed well above {}",
                size(self.monitor.leads_above_bytes(sample))
            ),
            DiskHealth::NearlyFull => format!(
                "the disk with {path} is nearly full: {free}, and other nodes lead in place of this one below {} \
                 (disk.reserved.bytes and disk.leader.headroom.bytes); free space, shorten the retention of topics, \
                 or move replicas away with `strandline cluster rebalance`",
                size(self.monitor.leads_above_bytes(sample))
            ),
            DiskHealth::Full if sample.free_bytes > sample.reserved_bytes => format!(
                "writes to the disk with {path} found no space a moment ago, although {free}; if that stays so, check \
                 inodes (`df -i`) and quotas"
            ),
            DiskHealth::Full => format!(
                "the disk with {path} is full: {free}, and the node refuses records below {} (disk.reserved.bytes); \
                 free space, shorten the retention of topics, or move replicas away with `strandline cluster rebalance`",
                size(sample.reserved_bytes)
            ),
            DiskHealth::Failing => {
                format!("reads from the disk with {path} fail: {}; replace the disk", self.detail)
            }
            DiskHealth::Stalled => format!(
                "the disk with {path} does not respond: {} (disk.stall.ms is {}); the process ends after {} s \
                 (disk.hang.timeout.ms); check the device and the kernel's log (dmesg)",
                if self.detail.is_empty() { "it hung a moment ago" } else { self.detail.as_str() },
                config.disk_stall.as_millis(),
                config.disk_hang_timeout.as_secs_f64()
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_readable() {
        assert_eq!([size(0), size(1023), size(1536), size(5 << 40)], ["0 B", "1023 B", "1.5 KiB", "5.0 TiB"]);
    }
}
