//! Decides which process is this node. A data directory is copied to a new machine, and the old machine boots again;
//! a virtual machine is cloned, or frozen and woken up: then two processes have the identity of one node.
//! One of them continues, and the other ends with a message that names both.
//!
//! Each start of a process draws a *run*, which it registers with the cluster from metadata version 3 on. Just
//! before that, it adds the run to the list of runs in its data directory, which is copied together with the
//! directory. A start that fails earlier leaves the list as it is.
//!
//! ```text
//!   the registered run          means
//!   is this process             all is well
//!   is in this directory's list an earlier run of this directory, which is over: the directory was locked
//!   is not in the list          another copy of the directory has been in use since, or the list is damaged
//! ```
//!
//! In the last case a starting process *adopts* the run, once it knows that the run is over (`claim::succeed`).
//!
//! A run that has never been unfenced has taken no role, so nothing was acknowledged in its copy, and its
//! registration may be replaced. Clusters on metadata version 2 know no runs: there only the address tells
//! two processes apart.

use crate::error::{IdentityConflict, ProcessLocation};
use parking_lot::Mutex;
use std::io;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use strandline_metadata::BrokerProcess;
use strandline_storage::disk::{Disk, is_device_error};
use tokio::sync::watch;
use uuid::Uuid;

/// File in the data directory with the runs that may have registered from it, one per line, the newest last.
/// A line with their checksum follows, which earlier releases skip and do not write.
const RUNS: &str = "runs";
/// A late copy of a registration may be applied after the next ones, but not after this many.
const RUNS_KEPT: usize = 64;
const RUNS_BYTES_MAX: u64 = 64 << 10;

/// The identity of this process.
#[derive(Debug)]
pub struct ProcessIdentity {
    pub process: BrokerProcess,
    /// Runs in the data directory. `None` before they have been read.
    runs: Mutex<Option<Vec<Uuid>>>,
    /// Whether the file was there and intact.
    has_all_runs: AtomicBool,
    /// Runs that are over and that the file does not list.
    adopted: Mutex<Vec<Uuid>>,
    /// Whether the data directory is known to be older than what the node has had.
    pub is_older_copy: AtomicBool,
    /// Another machine on which the node has run since this directory was in use.
    pub moved_to: OnceLock<ProcessLocation>,
    /// Whether too few nodes have confirmed so far which process runs as this node.
    pub unconfirmed: AtomicBool,
    /// Set when another node says that this process must end.
    conflict: watch::Sender<Option<IdentityConflict>>,
}

impl ProcessIdentity {
    pub fn new(run: Uuid, host: &str) -> Self {
        let process = BrokerProcess { run, host: host.into() };
        let unconfirmed = AtomicBool::default();
        ProcessIdentity {
            process,
            runs: Mutex::default(),
            has_all_runs: AtomicBool::default(),
            adopted: Mutex::default(),
            is_older_copy: AtomicBool::default(),
            moved_to: OnceLock::new(),
            unconfirmed,
            conflict: watch::Sender::new(None),
        }
    }

    /// Reads the runs of the data directory, and changes nothing.
    pub fn read_runs(&self, disk: &dyn Disk, data_dir: &Path) -> io::Result<()> {
        let mut runs = self.runs.lock();
        if runs.is_none() {
            let (listed, is_intact) = read(disk, data_dir)?;
            self.has_all_runs.store(is_intact, Ordering::Release);
            *runs = Some(listed);
        }
        Ok(())
    }

    /// Adds this run to those of the data directory, durably. Before that, the process must not register its
    /// run: its next start would mistake it for the run of another copy. The run that the cluster knows now,
    /// `registered`, stays in the list, however many starts have tried to replace it.
    pub fn add_run(&self, disk: &dyn Disk, data_dir: &Path, registered: Option<Uuid>) -> io::Result<()> {
        let mut runs = self.runs.lock();
        let mut next = match &*runs {
            Some(known) if known.contains(&self.process.run) => return Ok(()),
            Some(known) => known.clone(),
            None => read(disk, data_dir)?.0,
        };
        next.extend(self.adopted.lock().iter());
        next.push(self.process.run);
        let mut surplus = next.len().saturating_sub(RUNS_KEPT);
        next.retain(|run| {
            let removed = surplus > 0 && Some(*run) != registered;
            surplus -= usize::from(removed);
            !removed
        });
        disk.write_file_atomically(&data_dir.join(RUNS), encode(&next).as_bytes())?;
        *runs = Some(next);
        Ok(())
    }

    /// Writes the file again if it is damaged or missing. Returns whether it was.
    pub fn repair_runs(&self, disk: &dyn Disk, data_dir: &Path) -> io::Result<bool> {
        // With this run in it, the list is final and has no other writer.
        let Some(runs) = self.runs.lock().clone().filter(|runs| runs.contains(&self.process.run)) else {
            return Ok(false);
        };
        let (listed, is_intact) = read(disk, data_dir)?;
        let is_damaged = !is_intact || listed != runs;
        if is_damaged {
            disk.write_file_atomically(&data_dir.join(RUNS), encode(&runs).as_bytes())?;
        }
        Ok(is_damaged)
    }

    /// Whether a run that is not this directory's own certainly used another copy of it.
    pub fn has_all_runs(&self) -> bool {
        self.has_all_runs.load(Ordering::Acquire)
    }

    /// Counts a run that is over as one of this data directory.
    pub fn adopt(&self, run: Uuid) {
        self.adopted.lock().push(run);
    }

    pub fn is_adopted(&self, run: Uuid) -> bool {
        self.adopted.lock().contains(&run)
    }

    /// The process for its registration: without a run if that is not in the data directory.
    pub fn registered(&self) -> BrokerProcess {
        let is_listed = self.runs.lock().as_ref().is_some_and(|runs| runs.contains(&self.process.run));
        if is_listed { self.process.clone() } else { BrokerProcess::default() }
    }

    /// Whether a run was one of this data directory. As long as its runs are not known, every one may be.
    pub fn is_own(&self, run: Uuid) -> bool {
        run == self.process.run
            || self.is_adopted(run)
            || self.runs.lock().as_ref().is_none_or(|runs| runs.contains(&run))
    }

    /// Ends this process in favour of another one.
    pub fn give_way(&self, conflict: IdentityConflict) {
        self.conflict.send_if_modified(|known| {
            let first = known.is_none();
            if first {
                *known = Some(conflict);
            }
            first
        });
    }

    /// Completes when this process must end in favour of another one.
    pub async fn gave_way(&self) -> IdentityConflict {
        let mut conflict = self.conflict.subscribe();
        let known = conflict.wait_for(Option::is_some).await.expect("the sender is in `self`").clone();
        known.expect("waited for")
    }
}

fn encode(runs: &[Uuid]) -> String {
    let lines: String = runs.iter().map(|run| format!("{run}\n")).collect();
    format!("{lines}crc32c {:08x}\n", strandline_raft::crc32c(&[lines.as_bytes()]))
}

/// Returns the readable runs, and whether the checksum confirms them.
fn read(disk: &dyn Disk, data_dir: &Path) -> io::Result<(Vec<Uuid>, bool)> {
    let bytes = match disk.read_file(&data_dir.join(RUNS), RUNS_BYTES_MAX) {
        Ok(bytes) => bytes,
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidData) => {
            Vec::new()
        }
        Err(error) if is_device_error(&error) => Vec::new(),
        Err(error) => return Err(error),
    };
    let runs: Vec<Uuid> =
        String::from_utf8_lossy(&bytes).lines().filter_map(|line| line.parse().ok()).collect();
    let is_intact = encode(&runs).as_bytes() == bytes;
    Ok((runs, is_intact))
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_storage::disk::SimDisk;

    fn run(number: u128) -> Uuid {
        Uuid::from_u128(number)
    }

    fn disk() -> SimDisk {
        let disk = SimDisk::new(1);
        disk.create_dir_all(Path::new("/data")).unwrap();
        disk
    }

    /// A process whose directory has seen the runs 1 and 2 before it.
    fn third_run(disk: &SimDisk) -> ProcessIdentity {
        for number in [1, 2] {
            ProcessIdentity::new(run(number), "alpha").add_run(disk, Path::new("/data"), None).unwrap();
        }
        let identity = ProcessIdentity::new(run(3), "alpha");
        identity.add_run(disk, Path::new("/data"), None).unwrap();
        identity
    }

    #[test]
    fn runs_of_the_directory_are_remembered_and_those_of_a_copy_are_foreign() {
        let disk = disk();
        let identity = third_run(&disk);
        assert!([1, 2, 3].iter().all(|number| identity.is_own(run(*number))) && !identity.is_own(run(4)));
        for number in 10..10 + 2 * RUNS_KEPT as u128 {
            ProcessIdentity::new(run(number), "").add_run(&disk, Path::new("/data"), Some(run(3))).unwrap();
        }
        let last = ProcessIdentity::new(run(5), "");
        last.add_run(&disk, Path::new("/data"), Some(run(3))).unwrap();
        assert!(last.is_own(run(9 + 2 * RUNS_KEPT as u128)) && !last.is_own(run(10)));
        assert!(last.is_own(run(3)), "the registered run stays");
        assert_eq!(last.runs.lock().as_ref().unwrap().len(), RUNS_KEPT);
    }

    #[test]
    fn any_number_of_starts_that_fail_before_they_register_leaves_the_directory_current() {
        let disk = disk();
        third_run(&disk);
        for number in 10..10 + 2 * RUNS_KEPT as u128 {
            let failed = ProcessIdentity::new(run(number), "");
            failed.read_runs(&disk, Path::new("/data")).unwrap();
            assert!(failed.is_own(run(3)) && !failed.is_own(run(4)));
            assert_eq!(failed.registered(), BrokerProcess::default(), "its run is not in the directory");
        }
    }

    #[test]
    fn a_directory_without_a_list_knows_no_run_once_it_has_been_read() {
        let disk = disk();
        let identity = ProcessIdentity::new(run(1), "");
        assert!(identity.is_own(run(2)), "not read yet");
        identity.read_runs(&disk, Path::new("/data")).unwrap();
        assert!(identity.is_own(run(1)) && !identity.is_own(run(2)));
    }
}
