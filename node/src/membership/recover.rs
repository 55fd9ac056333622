//! Access to the data directory of a stopped node, for `strandline cluster recover`: what its copy of the
//! metadata has, which partitions it could serve, and the recovery itself (`strandline_raft::recover`).

use crate::config::NodeConfig;
use crate::env::metadata::PROPOSE_DEADLINE;
use crate::env::{Env, RealEnv};
use crate::error::ServeError;
use crate::net::peers::{Peers, ProbeError};
use crate::net::tls::NodeTls;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use strandline_raft::io::Connect;
use strandline_raft::recover::{self, MetadataCopy};
use strandline_record::BrokerId;
use strandline_storage::Meta;
use strandline_storage::disk::{Disk, DiskLock};
use uuid::Uuid;

pub use super::recover_tiers::add_uploads;
pub use strandline_raft::recover::Position;

/// Time for another node to respond. It is long, because a slow node must not be taken for a lost one.
const PROBE_DEADLINE: Duration = Duration::from_secs(10);
/// Time for another node to wait for a majority, and to respond.
const CONFIRM_DEADLINE: Duration = PROPOSE_DEADLINE.saturating_add(PROBE_DEADLINE);

/// Reason why a directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    #[error("{} is no data directory of a node: it has no file `meta`", .0.display())]
    NoDirectory(PathBuf),
    #[error("a process is using the data directory {}; stop the node first", .0.display())]
    Running(PathBuf),
    #[error("the node of {} never joined a cluster", .0.display())]
    NoCluster(PathBuf),
    #[error(
        "node {0} is not a member in its own copy of the metadata: it had been removed, or never finished \
         joining"
    )]
    NotMember(BrokerId),
    #[error("the metadata in {} cannot be read: {why}", path.display())]
    Unreadable { path: PathBuf, why: String },
    #[error("the new state cannot be written: {0}")]
    Write(String),
}

/// A stopped node's copy of the metadata.
pub struct StoppedNode {
    pub id: BrokerId,
    pub cluster: Uuid,
    pub copy: MetadataCopy,
    disk: Arc<dyn Disk>,
    raft_dir: PathBuf,
    /// Keeps the node from starting meanwhile.
    _lock: Option<Box<dyn DiskLock>>,
}

impl std::fmt::Debug for StoppedNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "StoppedNode({})", self.id)
    }
}

/// State of another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OtherNode {
    pub id: u64,
    pub address: String,
    /// It is a voter in this node's copy of the metadata. Another one may have become a voter since.
    pub votes: bool,
    /// In words.
    pub state: String,
    /// The node confirmed that a majority of the voters works.
    pub has_majority: bool,
    /// A process listens at its address, and did not say who it is or whether it reaches a majority.
    pub is_unidentified: bool,
    /// Index up to which the running node has applied the metadata; 0 if it does not run.
    pub applied: u64,
}

/// Partitions by what this node can do for them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Partitions {
    pub total: usize,
    /// This node was in sync when its copy was written, so it can lead them at once.
    pub served: usize,
    /// Topics with the partitions for which this node was not in sync.
    pub missing: BTreeMap<String, Vec<i32>>,
}

impl StoppedNode {
    /// Reads the data directory `dir`. Its files are copied to `scratch` for that.
    pub async fn open(dir: &Path, scratch: &Path) -> Result<Self, RecoverError> {
        let disk = RealEnv::new().disk();
        let unreadable = |why: String| RecoverError::Unreadable { path: dir.to_owned(), why };
        let meta = Meta::read(&*disk, dir).map_err(|error| unreadable(error.to_string()))?;
        let meta = meta.ok_or_else(|| RecoverError::NoDirectory(dir.to_owned()))?;
        let lock = match disk.lock(&dir.join("lock")) {
            Ok(lock) => Some(lock),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                return Err(RecoverError::Running(dir.to_owned()));
            }
            // A copy to compare with may be read-only.
            Err(_) => None,
        };
        let cluster = meta.cluster.ok_or_else(|| RecoverError::NoCluster(dir.to_owned()))?;
        let raft_dir = dir.join("raft");
        if lock.is_some() {
            recover::finish(&*disk, &raft_dir).map_err(|error| unreadable(error.to_string()))?;
        }
        let copy = recover::read_member(&disk, &raft_dir, scratch, meta.node.0, cluster).await;
        let copy = copy.map_err(|error| unreadable(error.to_string()))?;
        Ok(StoppedNode { id: meta.node, cluster, copy, disk, raft_dir, _lock: lock })
    }

    /// Whether this node is the only voter already and has all its metadata, so that there is nothing to recover.
    pub fn is_only_voter(&self) -> bool {
        !self.copy.is_incomplete && self.copy.voters.len() == 1 && self.copy.voters.contains_key(&self.id.0)
    }

    /// Asks the other nodes whether they run, and whether a majority works. `config` is needed if the nodes
    /// use TLS among themselves.
    ///
    /// # Errors
    /// The certificates in `config` cannot be used.
    pub async fn ask_others(&self, config: Option<&NodeConfig>) -> Result<Vec<OtherNode>, String> {
        let env: Arc<dyn Env> = Arc::new(RealEnv::new());
        let tls = config.map(|config| NodeTls::open(config, &env)).transpose()?;
        let copy = &self.copy;
        let registered = copy.image.brokers.values().map(|b| (b.id.0, b.endpoints.peer.to_string()));
        let members = copy.learners.iter().chain(&copy.voters).map(|(id, address)| (*id, address.clone()));
        // For a voter, Raft's address counts.
        let mut others: BTreeMap<u64, String> = registered.chain(members).collect();
        others.remove(&self.id.0);
        let asked = others.iter().map(|(id, address)| async {
            let other = ask(env.connect(), tls.as_ref(), *id, address, self.id.0).await;
            OtherNode { votes: copy.voters.contains_key(id), ..other }
        });
        Ok(futures::future::join_all(asked).await)
    }

    /// Partitions for which this node was in sync, or was not, according to its copy.
    pub fn partitions(&self) -> Partitions {
        let image = &self.copy.image;
        let mut found = Partitions { total: image.partitions.size(), ..Partitions::default() };
        for (tp, partition) in image.partitions.iter() {
            if image.last_in_sync(*tp, partition).contains(&self.id) {
                found.served += 1;
            } else if let Some(topic) = image.topics.get(&tp.topic) {
                found.missing.entry(topic.name.to_string()).or_default().push(tp.partition.0);
            }
        }
        found
    }

    /// Brings the copy's tiered topics, if there are any, up to date with the bucket that `config` names.
    /// Returns the number of objects that the copy did not know.
    pub async fn read_bucket(&mut self, config: &NodeConfig) -> Result<usize, String> {
        if self.copy.image.tiers.logs.is_empty() {
            return Ok(0);
        }
        let bucket = RealEnv::new().bucket(config)?.ok_or("remote.log.location is not known")?;
        add_uploads(&mut self.copy.image, &*bucket).await
    }

    /// Makes this node the only voter of its cluster. Returns the directory with the state from before.
    pub async fn become_only_voter(&self) -> Result<PathBuf, RecoverError> {
        let copy = &self.copy;
        let registered = copy.image.broker(self.id).map(|broker| broker.endpoints.peer.to_string());
        let member = || copy.voters.get(&self.id.0).or_else(|| copy.learners.get(&self.id.0)).cloned();
        // The node registers its address at its start.
        let unknown = copy.is_incomplete.then(String::new);
        let address = registered.or_else(member).or(unknown).ok_or(RecoverError::NotMember(self.id))?;
        recover::become_only_voter(&self.disk, &self.raft_dir, self.id.0, &address, copy)
            .await
            .map_err(|error| RecoverError::Write(error.to_string()))
    }
}

async fn ask(plain: Connect, tls: Option<&NodeTls>, id: u64, address: &str, asker: u64) -> OtherNode {
    // A probe cannot tell a slow TLS handshake from a machine that is gone.
    let accepted = Arc::new(AtomicBool::new(false));
    let noted = accepted.clone();
    let mut connect: Connect = Arc::new(move |address| {
        let opening = plain(address);
        let noted = noted.clone();
        Box::pin(async move { opening.await.inspect(|_| noted.store(true, Ordering::Relaxed)) })
    });
    if let Some(tls) = tls {
        connect = tls.connector(connect);
    }
    let peers = Peers::new(connect);
    let no_majority = ServeError::ClusterNotReady(String::new()).to_string();
    let mut applied = 0;
    let found = match peers.probe(address, asker, PROBE_DEADLINE).await {
        Ok(reply) if reply.broker_id != id => Ok((format!("node {} responds there", reply.broker_id), false)),
        Ok(reply) => match peers.probe_confirmed(address, asker, CONFIRM_DEADLINE).await {
            Ok(_) => Ok(("runs, and reaches a majority".to_owned(), true)),
            // Only the node's own response counts: a silent one may just be slow.
            Err(ProbeError::Failed(why)) if why.starts_with(&no_majority) => {
                applied = reply.metadata_index;
                Ok((format!("runs without a majority, has index {applied}"), false))
            }
            Err(error) => Err(error),
        },
        Err(error) => Err(error),
    };
    let is_unidentified = found.is_err() && accepted.load(Ordering::Relaxed);
    let (state, has_majority) = found.unwrap_or_else(|error| (error.to_string(), false));
    OtherNode { id, address: address.to_owned(), votes: false, state, has_majority, is_unidentified, applied }
}
