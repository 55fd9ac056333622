//! Which process is this node. A data directory is copied to a new machine, and the old machine boots again;
//! a virtual machine is cloned, or frozen and woken up: then two processes have the identity of one node.
//! One of them goes on, and the other ends with a message that names both.
//!
//! Each start of a process draws a *run*, which it registers with the cluster from metadata version 3 on. Just
//! before that, it adds the run to the list of runs in its data directory, which is copied together with the
//! directory. A start that fails earlier leaves the list as it is.
//!
//! ```text
//!   the registered run          means
//!   is this process             all is well
//!   is in this directory's list an earlier run of this directory, which is over: the directory was locked
//!   is not in the list          another copy of the directory has been in use since this one was made
//! ```
//!
//! A run that has never been unfenced has taken no role, so nothing was acknowledged in its copy, and its
//! registration may be replaced. Clusters on metadata version 2 know no runs: there only the address tells
//! two processes apart.

use crate::context::Context;
use parking_lot::Mutex;
use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use strandline_metadata::{BrokerProcess, Image};
use strandline_record::{BrokerEpoch, BrokerId};
use strandline_storage::disk::Disk;
use tokio::sync::watch;
use uuid::Uuid;

/// File in the data directory with the runs that may have registered from it, one per line, the newest last.
const RUNS: &str = "runs";
/// A late copy of a registration may be applied after the next ones, but not after this many.
const RUNS_KEPT: usize = 64;
const RUNS_BYTES_MAX: u64 = 64 << 10;

/// The identity of this process.
#[derive(Debug)]
pub struct Identity {
    pub process: BrokerProcess,
    /// Runs in the data directory. `None` before they have been read.
    runs: Mutex<Option<Vec<Uuid>>>,
    /// Whether too few nodes have said so far who runs as this node.
    pub unconfirmed: AtomicBool,
    /// Set when another node says that this process must end.
    twin: watch::Sender<Option<Twin>>,
}

impl Identity {
    pub fn new(run: Uuid, host: &str) -> Self {
        let process = BrokerProcess { run, host: host.into() };
        let unconfirmed = AtomicBool::default();
        Identity { process, runs: Mutex::default(), unconfirmed, twin: watch::Sender::new(None) }
    }

    /// Reads the runs of the data directory, and changes nothing.
    pub fn read_runs(&self, disk: &dyn Disk, data_dir: &Path) -> io::Result<()> {
        let mut runs = self.runs.lock();
        if runs.is_none() {
            *runs = Some(read(disk, data_dir)?);
        }
        Ok(())
    }

    /// Adds this run to those of the data directory, durably. Before that, the process must not register its
    /// run: its next start would take it for that of another copy. The run that the cluster knows now,
    /// `registered`, stays in the list, however many starts have tried to replace it.
    pub fn add_run(&self, disk: &dyn Disk, data_dir: &Path, registered: Option<Uuid>) -> io::Result<()> {
        let mut runs = self.runs.lock();
        let mut next = match &*runs {
            Some(known) if known.contains(&self.process.run) => return Ok(()),
            Some(known) => known.clone(),
            None => read(disk, data_dir)?,
        };
        next.push(self.process.run);
        let mut surplus = next.len().saturating_sub(RUNS_KEPT);
        next.retain(|run| {
            let removed = surplus > 0 && Some(*run) != registered;
            surplus -= usize::from(removed);
            !removed
        });
        let lines: String = next.iter().map(|run| format!("{run}\n")).collect();
        disk.write_file_atomically(&data_dir.join(RUNS), lines.as_bytes())?;
        *runs = Some(next);
        Ok(())
    }

    /// The process for its registration: without a run if that is not in the data directory.
    pub fn registered(&self) -> BrokerProcess {
        let is_listed = self.runs.lock().as_ref().is_some_and(|runs| runs.contains(&self.process.run));
        if is_listed { self.process.clone() } else { BrokerProcess::default() }
    }

    /// Whether a run was one of this data directory. As long as its runs are not known, every one may be.
    pub fn is_own(&self, run: Uuid) -> bool {
        run == self.process.run || self.runs.lock().as_ref().is_none_or(|runs| runs.contains(&run))
    }

    /// Ends this process in favour of another one.
    pub fn give_way(&self, twin: Twin) {
        self.twin.send_if_modified(|known| {
            let first = known.is_none();
            if first {
                *known = Some(twin);
            }
            first
        });
    }

    /// Completes when this process must end in favour of another one.
    pub async fn gave_way(&self) -> Twin {
        let mut twin = self.twin.subscribe();
        let known = twin.wait_for(Option::is_some).await.expect("the sender is in `self`").clone();
        known.expect("waited for")
    }
}

fn read(disk: &dyn Disk, data_dir: &Path) -> io::Result<Vec<Uuid>> {
    match disk.read_file(&data_dir.join(RUNS), RUNS_BYTES_MAX) {
        Ok(bytes) => {
            Ok(String::from_utf8_lossy(&bytes).lines().filter_map(|line| line.parse().ok()).collect())
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Place of a process, for messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Place {
    /// Name of the machine; empty if unknown.
    pub host: String,
    /// Address of the peer listener.
    pub address: String,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.as_str() {
            "" => f.write_str(&self.address),
            host => write!(f, "host {host} ({})", self.address),
        }
    }
}

/// Relation of another process with this node's identity to this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    /// It was running when this process started.
    Runs,
    /// It has run since this copy of the data directory was made.
    RanLater,
    /// It started while this process ran, and has taken its place.
    TookOver,
}

/// Two processes with the identity of one node. The one that this is reported to ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Twin {
    pub id: BrokerId,
    pub claim: Claim,
    pub other: Place,
    pub own: Place,
    pub data_dir: String,
}

impl Twin {
    pub fn new(context: &Context, claim: Claim, other: Place) -> Self {
        let own =
            Place { host: context.identity.process.host.to_string(), address: context.advertised_peer() };
        let data_dir = context.config.data_dir.display().to_string();
        Twin { id: context.id, claim, other, own, data_dir }
    }
}

impl fmt::Display for Twin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Twin { id, claim, other, own, data_dir } = self;
        match claim {
            Claim::Runs => write!(
                f,
                "node {id} already runs on {other}. The data directory {data_dir} on {own} is a copy of that \
                 node's, so this process ends. To move the node here, stop the other process, copy its data \
                 directory again, and start it here. To add a node, use a new --node-id, an empty data \
                 directory and --join"
            ),
            Claim::RanLater => write!(
                f,
                "node {id} has moved to {other}. The data directory {data_dir} on {own} is an older copy, \
                 which lacks what the node has acknowledged since, so this process ends. Start the node on \
                 {other}. If that machine is lost, run `strandline cluster replace-node {id}` and start this \
                 node with an empty data directory"
            ),
            Claim::TookOver => write!(
                f,
                "node {id} was started on {other} and has taken the place of this process on {own}, which \
                 ends. The data directory {data_dir} is the older copy now. Do not start it again: if the \
                 node is to run here, stop it on {other} and copy its data directory back"
            ),
        }
    }
}

/// State of this node's registration, according to the metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Standing {
    /// Nothing speaks against this process.
    Current,
    /// The registration of this process was applied again, under a later epoch.
    Repeated(BrokerEpoch),
    /// A late copy of an earlier registration was applied, or the metadata is from before the registration
    /// because it was recovered from an older copy: the process must register again.
    Lost,
    /// Another process is registered as this node. `served`: it has been unfenced, so it may have
    /// acknowledged records.
    Taken { by: Place, served: bool },
}

/// Compares the metadata with what this process knows about itself. `epoch` is that of its registration, if
/// it has registered already.
pub fn standing(
    id: BrokerId,
    directory: Uuid,
    address: &str,
    epoch: Option<BrokerEpoch>,
    identity: &Identity,
    image: &Image,
) -> Standing {
    let Some(broker) = image.broker(id).filter(|broker| broker.directory == directory) else {
        // Not registered yet, or removed.
        return Standing::Current;
    };
    if epoch == Some(broker.epoch) {
        return Standing::Current;
    }
    let process = image.processes.get(&id);
    let taken = || Standing::Taken {
        by: Place {
            host: process.map(|process| process.host.to_string()).unwrap_or_default(),
            address: broker.endpoints.peer.to_string(),
        },
        served: !broker.fenced || image.fenced_at.contains_key(&id),
    };
    match (epoch, process) {
        (None, Some(process)) if !identity.is_own(process.run) => taken(),
        (None, _) => Standing::Current,
        (Some(own), Some(process)) if process.run == identity.process.run && broker.epoch > own => {
            Standing::Repeated(broker.epoch)
        }
        (Some(_), Some(process)) if identity.is_own(process.run) => Standing::Lost,
        (Some(own), _) if broker.epoch < own => Standing::Lost,
        (Some(_), Some(_)) => taken(),
        // Without runs, two processes with one address cannot be told apart.
        (Some(_), None) if *broker.endpoints.peer == *address => Standing::Repeated(broker.epoch),
        (Some(_), None) => taken(),
    }
}

/// [`standing`] of this process.
pub fn standing_of(context: &Arc<Context>, image: &Image) -> Standing {
    let (directory, address) = (context.store.directory_id(), context.advertised_peer());
    standing(context.id, directory, &address, context.broker_epoch(), &context.identity, image)
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_metadata::{Broker, BrokerEndpoints};
    use strandline_storage::disk::SimDisk;

    const ID: BrokerId = BrokerId(2);
    const DIRECTORY: Uuid = Uuid::from_u128(9);

    fn run(number: u128) -> Uuid {
        Uuid::from_u128(number)
    }

    fn disk() -> SimDisk {
        let disk = SimDisk::new(1);
        disk.create_dir_all(Path::new("/data")).unwrap();
        disk
    }

    /// A process whose directory has seen the runs 1 and 2 before it.
    fn third_run(disk: &SimDisk) -> Identity {
        for number in [1, 2] {
            Identity::new(run(number), "alpha").add_run(disk, Path::new("/data"), None).unwrap();
        }
        let identity = Identity::new(run(3), "alpha");
        identity.add_run(disk, Path::new("/data"), None).unwrap();
        identity
    }

    fn image(epoch: u64, process: Option<u128>, address: &str, fenced: bool) -> Image {
        let mut image = Image { index: 1000, ..Image::default() };
        let broker = Broker {
            id: ID,
            directory: DIRECTORY,
            endpoints: BrokerEndpoints { peer: address.into(), ..BrokerEndpoints::default() },
            rack: None,
            epoch: BrokerEpoch(epoch),
            fenced,
            draining: false,
        };
        image.brokers.insert_mut(ID, Arc::new(broker));
        if let Some(number) = process {
            image.processes.insert(ID, BrokerProcess { run: run(number), host: "beta".into() });
        }
        image
    }

    #[test]
    fn runs_of_the_directory_are_remembered_and_those_of_a_copy_are_foreign() {
        let disk = disk();
        let identity = third_run(&disk);
        assert!([1, 2, 3].iter().all(|number| identity.is_own(run(*number))) && !identity.is_own(run(4)));
        for number in 10..10 + 2 * RUNS_KEPT as u128 {
            Identity::new(run(number), "").add_run(&disk, Path::new("/data"), Some(run(3))).unwrap();
        }
        let last = Identity::new(run(5), "");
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
            let failed = Identity::new(run(number), "");
            failed.read_runs(&disk, Path::new("/data")).unwrap();
            assert!(failed.is_own(run(3)) && !failed.is_own(run(4)));
            assert_eq!(failed.registered(), BrokerProcess::default(), "its run is not in the directory");
        }
    }

    #[test]
    fn a_directory_without_a_list_knows_no_run_once_it_has_been_read() {
        let disk = disk();
        let identity = Identity::new(run(1), "");
        assert!(identity.is_own(run(2)), "not read yet");
        identity.read_runs(&disk, Path::new("/data")).unwrap();
        assert!(identity.is_own(run(1)) && !identity.is_own(run(2)));
    }

    #[test]
    fn only_a_run_of_another_copy_takes_the_place_of_a_process() {
        let disk = disk();
        let identity = third_run(&disk);
        let standing = |epoch: Option<u64>, image: &Image| {
            standing(ID, DIRECTORY, "a:1", epoch.map(BrokerEpoch), &identity, image)
        };
        let taken = |host: &str, served| Standing::Taken {
            by: Place { host: host.to_owned(), address: "b:1".to_owned() },
            served,
        };
        let unread = Identity::new(run(3), "alpha");
        let known = image(50, Some(2), "a:1", false);
        assert_eq!(super::standing(ID, DIRECTORY, "a:1", None, &unread, &known), Standing::Current);
        // Before it registers: a fast restart, a moved node, and an older copy.
        assert_eq!(standing(None, &Image::default()), Standing::Current);
        assert_eq!(standing(None, &image(50, Some(2), "a:1", false)), Standing::Current);
        assert_eq!(standing(None, &image(50, Some(2), "b:1", false)), Standing::Current);
        assert_eq!(standing(None, &image(50, Some(7), "b:1", false)), taken("beta", true));
        assert_eq!(standing(None, &image(50, Some(7), "b:1", true)), taken("beta", false));
        // Registered with epoch 60.
        assert_eq!(standing(Some(60), &image(60, Some(3), "a:1", false)), Standing::Current);
        assert_eq!(standing(Some(60), &image(70, Some(3), "a:1", true)), Standing::Repeated(BrokerEpoch(70)));
        assert_eq!(standing(Some(60), &image(70, Some(2), "a:1", true)), Standing::Lost, "a late copy");
        assert_eq!(standing(Some(60), &image(50, Some(2), "a:1", true)), Standing::Lost, "older metadata");
        assert_eq!(standing(Some(60), &image(50, Some(3), "a:1", true)), Standing::Lost, "older metadata");
        assert_eq!(standing(Some(60), &image(70, Some(7), "b:1", false)), taken("beta", true));
        // Metadata version 2.
        assert_eq!(standing(None, &image(50, None, "b:1", false)), Standing::Current);
        assert_eq!(standing(Some(60), &image(70, None, "a:1", true)), Standing::Repeated(BrokerEpoch(70)));
        assert_eq!(standing(Some(60), &image(70, None, "b:1", false)), taken("", true));
        assert_eq!(standing(Some(60), &image(50, None, "a:1", true)), Standing::Lost);
    }

    #[test]
    fn a_process_that_was_fenced_after_it_served_may_have_acknowledged_records() {
        let identity = third_run(&disk());
        let mut fenced = image(70, Some(7), "b:1", true);
        fenced.fenced_at.insert(ID, 90);
        let found = standing(ID, DIRECTORY, "a:1", Some(BrokerEpoch(60)), &identity, &fenced);
        assert!(matches!(found, Standing::Taken { served: true, .. }), "{found:?}");
    }

    #[test]
    fn a_message_names_both_processes_and_says_what_to_do() {
        let place = |host: &str, address: &str| Place { host: host.into(), address: address.into() };
        for claim in [Claim::Runs, Claim::RanLater, Claim::TookOver] {
            let (other, own) = (place("alpha", "10.0.0.1:7170"), place("beta", "10.0.0.9:7170"));
            let text = Twin { id: ID, claim, other, own, data_dir: "/data".into() }.to_string();
            for part in ["node 2", "host alpha (10.0.0.1:7170)", "host beta (10.0.0.9:7170)", "/data"] {
                assert!(text.contains(part), "{part} in {text}");
            }
        }
    }
}
