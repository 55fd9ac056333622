//! The device below a machine's files. It adds the behaviour that depends on time, since [`SimDisk`] has no clock.
//!
//! A node's start takes no simulated time, and a worker does its work at the end of its round. So the device
//! tells the node how long a sync took, and counts the pauses between repeated reads as time that has passed.

use crate::workers::DiskPace;
use parking_lot::Mutex;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use strandline_storage::CommitMode;
use strandline_storage::disk::{
    DirEntry, Disk, DiskCondition, DiskFile, DiskLock, DiskSpace, OpenMode, SimDisk,
};

/// The disk as a node sees it. Clones refer to the same device.
#[derive(Clone, Debug)]
pub struct Device {
    disk: SimDisk,
    pace: DiskPace,
    state: Arc<Mutex<State>>,
}

/// Whether a disk has sectors that no read returns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BadSectors {
    #[default]
    Never,
    /// They stay unreadable when all other faults end.
    Lasting,
    /// They become readable when the other faults end.
    Ending,
}

#[derive(Debug, Default)]
struct State {
    bad_sectors: BadSectors,
    /// Time for which a node may still wait until the injected errors end.
    outage: Option<Duration>,
    /// Number of syncs at the last look at the clock. `None`: the clock stands still.
    syncs: Option<u64>,
    clock: Duration,
    /// Size of the disk. Only the segments of logs count against it.
    log_limit: Option<u64>,
    commit_mode: Option<CommitMode>,
}

impl Device {
    pub fn new(disk: SimDisk, pace: DiskPace) -> Device {
        Device { disk, pace, state: Arc::default() }
    }

    pub fn commit_mode(&self) -> CommitMode {
        self.state.lock().commit_mode.unwrap_or(CommitMode::Measured)
    }

    /// Sets where the node makes records durable from its next start on. By default, it treats few batches of a run as
    /// bulk writes.
    pub fn set_commit_mode(&self, mode: CommitMode) {
        self.state.lock().commit_mode = Some(mode);
    }

    pub fn bad_sectors(&self) -> BadSectors {
        self.state.lock().bad_sectors
    }

    pub fn set_bad_sectors(&self, bad_sectors: BadSectors) {
        self.state.lock().bad_sectors = bad_sectors;
    }

    /// Ends the injected errors once the node has paused for this long between repeated reads.
    pub fn begin_outage(&self, lasts: Duration) {
        self.state.lock().outage = Some(lasts);
    }

    /// Ends the injected errors, unless the node's pauses have ended them.
    pub fn end_outage(&self) {
        if self.state.lock().outage.take().is_some() {
            self.disk.clear_faults();
        }
    }

    /// Lets each sync take a round by the disk's clock from now on, so that the node notices a slow disk.
    pub fn time_syncs(&self) {
        self.state.lock().syncs = Some(self.syncs());
    }

    /// Lets the disk report this size. Only the segments of logs count as used space. The journal and Raft's files
    /// come and go in steps that are larger than all logs of a run. `None`: no limit.
    pub fn limit_logs(&self, bytes: Option<u64>) {
        self.state.lock().log_limit = bytes;
    }

    /// The segments of all logs, orphaned ones too, with their lengths.
    pub fn segments(&self) -> Vec<(PathBuf, u64)> {
        let mut files = self.disk.files();
        files.retain(|(path, _)| {
            let is_of_log = path.starts_with("/data/logs") || path.starts_with("/data/orphaned");
            is_of_log && path.extension().is_some_and(|extension| extension == "log")
        });
        files
    }

    pub fn log_bytes(&self) -> u64 {
        self.segments().iter().map(|(_, bytes)| bytes).sum()
    }

    fn syncs(&self) -> u64 {
        let counters = self.disk.counters();
        counters.syncs + counters.filesystem_syncs
    }
}

impl Disk for Device {
    fn pinned_bytes_min(&self) -> Option<u64> {
        self.disk.pinned_bytes_min()
    }

    fn clock(&self) -> Duration {
        let mut state = self.state.lock();
        if let Some(before) = state.syncs {
            let syncs = self.syncs();
            state.syncs = Some(syncs);
            state.clock += self.pace.longest_round() * (syncs - before) as u32;
        }
        state.clock
    }

    fn pause(&self, time: Duration) {
        let mut state = self.state.lock();
        if let Some(left) = state.outage {
            state.outage = left.checked_sub(time);
            if state.outage.is_none() {
                self.disk.clear_faults();
            }
        }
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.open(path, mode)
    }

    fn open_direct(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.open_direct(path, mode)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk.create_dir_all(path)
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.disk.read_dir(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.disk.exists(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_dir(path)
    }

    fn sync_filesystem(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_filesystem(path)
    }

    fn filesystem(&self, path: &Path) -> io::Result<u64> {
        self.disk.filesystem(path)
    }

    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        let space = self.disk.space(path)?;
        let Some(total_bytes) = self.state.lock().log_limit else { return Ok(space) };
        Ok(DiskSpace {
            total_bytes,
            free_bytes: space.free_bytes.min(total_bytes.saturating_sub(self.log_bytes())),
        })
    }

    fn condition(&self) -> Option<DiskCondition> {
        self.disk.condition()
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.disk.lock(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_storage::disk::RetryingReads;
    use strandline_storage::disk::sim::{SimFault, SimOp};

    #[test]
    fn a_start_outwaits_a_short_outage_but_not_a_long_one() {
        for (seconds, is_read) in [(7, true), (20, false)] {
            let disk = SimDisk::new(1);
            let path = Path::new("/file");
            disk.write_file_atomically(path, b"content").unwrap();
            disk.inject(SimFault::eio(SimOp::Read).always());
            let device = Device::new(disk, DiskPace::default());
            device.begin_outage(Duration::from_secs(seconds));
            assert_eq!(RetryingReads::new(&device).repeat(|| device.read_file(path, 100)).is_ok(), is_read);
        }
    }

    #[test]
    fn a_timed_sync_takes_a_round() {
        let pace = DiskPace::default();
        let round = Duration::from_millis(300);
        pace.set(round, round);
        let device = Device::new(SimDisk::new(1), pace);
        let file = device.open(Path::new("/file"), OpenMode::CreateNew).unwrap();
        file.sync_data().unwrap();
        assert_eq!(device.clock(), Duration::ZERO);
        device.time_syncs();
        file.sync_data().unwrap();
        assert_eq!(device.clock(), round);
    }
}
