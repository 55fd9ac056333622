//! Recovery of a cluster that has lost the majority of its voters for good, from one node's copy of the
//! metadata.
//!
//! ```text
//!   read     snapshot + every readable log entry, committed or not ──► image
//!   write    image, with all brokers fenced ──► DIR.recovering ──► DIR.recovered
//!   swap     DIR ──► DIR.before-recovery-N,  DIR.recovered ──► DIR
//! ```
//! The new state has this node as its only voter. It begins with a snapshot and an empty log. [`finish`]
//! completes a swap that was interrupted, at the next start or recovery; an interruption before that changes
//! nothing.
//!
//! The other nodes keep their copies and return one after another, some with metadata that was never in this
//! one. Nothing that they know may be newer than what the recovered cluster agrees on from now on, because
//! all epochs are only compared:
//!
//! * Raft's term and index continue at the next multiple of [`GAP`]. So the recovered leader outranks every
//!   leader of the old cluster, its snapshot replaces every old log, and every registration has a higher
//!   broker epoch.
//! * Leader epochs and partition epochs of all partitions rise by [`EPOCH_GAP`], producer ids by
//!   [`PRODUCER_ID_GAP`], schema ids by [`SCHEMA_ID_GAP`].
//! * Open transactions are aborted, and every transactional id gets a new producer id.
//!
//! A node with a newer copy than the recovered one refuses the recovered metadata
//! ([`JoinBarrier::check_recovered`](crate::join_barrier::JoinBarrier)): it could have records that the other
//! replicas lack, and would cut them off. The metadata lists the copies of all recoveries, because a node may
//! return after several of them.
//!
//! [`recovered_times`] tells old and new members apart: an old one must not help to elect an old leader again
//! (`join_barrier`).
//!
//! Each partition keeps its in-sync replicas, as eligible ones. In the newest surviving copy of the metadata
//! they are right for every partition whose last leader survived: a leader acts on a smaller ISR only after
//! its own node has applied it. For the others they may be outdated, because a node that dies does not learn that it has
//! left the ISR: then acknowledged records are lost. So the recovery counts as an unclean election of every partition
//! (`unclean_epoch`). A surviving replica may follow a leader that lacks records which it knows to be committed.
//!
//! Closing transactions stay. If the copy has a closing commit of an older client, and a log has forgotten that marker
//! and has a later transaction of the same epoch open, that one is committed there.

use crate::handle::RaftConfig;
use crate::io::create_dir_durably;
use crate::log::{LogConfig, LogStore};
use crate::loss::FormerLogCertainty;
use crate::restore::{self, Files};
use crate::snapshots::{MAX_FILE_BYTES, SnapshotStore};
use crate::start::StartError;
use crate::state_store::{SledStore, StateStore, StoredState};
use crate::types::{LogId, SnapshotMeta, StoredMembership, Vote};
use futures::future::BoxFuture;
use openraft::storage::{RaftLogReader, RaftLogStorage};
use openraft::{BasicNode, EntryPayload, Membership};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use strandline_metadata::registry::{ContextState, DEFAULT_CONTEXT, MAX_NUMBER};
use strandline_metadata::version::SCHEMA_REGISTRY_SINCE;
use strandline_metadata::{Broker, Command, Delta, Image, MetadataVersion, Rejection, machine, snapshot};
use strandline_record::{LeaderEpoch, PartitionEpoch};
use strandline_storage::disk::{Disk, OpenMode, RetryingReads};
use strandline_storage::worker::ThreadHost;
use uuid::Uuid;

/// Distance between the terms and indices of a cluster and those of its recovery: more than a cluster ever
/// uses.
const GAP: u64 = 1_000_000_000;
/// Leader and partition epochs that the lost copies of the metadata may have been ahead by.
const EPOCH_GAP: i32 = 10_000;
const PRODUCER_ID_GAP: i64 = 1 << 32;
/// Schema ids that the lost copies may have given in one context. Records with them may have survived.
const SCHEMA_ID_GAP: u32 = 10_000;
/// Most recoveries that the metadata lists. A node that has missed more of them must be replaced.
const RECOVERIES_KEPT: usize = 1000;

/// How often a cluster was recovered before this term.
pub fn recovered_times(term: u64) -> u64 {
    term / GAP
}

/// The first term after so many recoveries.
pub(crate) fn first_term(recovered_times: u64) -> u64 {
    recovered_times * GAP
}

/// Position in the metadata, written as `term/index`. The copy with the highest one is the newest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// Raft term of the last entry.
    pub term: u64,
    pub index: u64,
}

impl Position {
    pub(crate) fn of(last: Option<LogId>) -> Position {
        last.map_or(Position::default(), |id| Position { term: **id.committed_leader_id(), index: id.index })
    }
}

impl std::fmt::Display for Position {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.term, self.index)
    }
}

/// One node's copy of the metadata, with everything in its log.
#[derive(Clone, Debug)]
pub struct MetadataCopy {
    pub image: Image,
    pub position: Position,
    /// Index up to which the node knows the entries to be committed.
    pub committed: u64,
    /// Voters with their peer addresses, in the newest configuration of this copy.
    pub voters: BTreeMap<u64, String>,
    pub learners: BTreeMap<u64, String>,
    /// Whether damage has destroyed entries after `position`, or may have. The image has the readable later ones.
    pub is_incomplete: bool,
    /// Highest term known to the node.
    term: u64,
}

/// Reads the copy in the Raft directory `dir` of a stopped node, which is not changed: its files are copied
/// to `scratch` first.
///
/// # Errors
/// There is no copy.
pub async fn read(disk: &Arc<dyn Disk>, dir: &Path, scratch: &Path) -> Result<MetadataCopy, StartError> {
    read_boxed(disk, dir, scratch, None).await
}

/// Like [`read`], for the node `id` of `cluster` on a real disk. It also uses the state store in `dir`, and returns empty
/// metadata if nothing is readable.
pub async fn read_member(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    scratch: &Path,
    id: u64,
    cluster: Uuid,
) -> Result<MetadataCopy, StartError> {
    read_boxed(disk, dir, scratch, Some((id, cluster))).await
}

#[inline(never)]
fn read_boxed<'a>(
    disk: &'a Arc<dyn Disk>,
    dir: &'a Path,
    scratch: &'a Path,
    member: Option<(u64, Uuid)>,
) -> BoxFuture<'a, Result<MetadataCopy, StartError>> {
    Box::pin(async move {
        for part in ["log", "log.recovered", "snapshots", "state", "state/blobs"] {
            if disk.exists(&dir.join(part))? {
                copy_files(&**disk, &dir.join(part), &scratch.join(part))?;
            }
        }
        let (id, cluster) = member.unzip();
        let stored = if member.is_some() { SledStore::new(&scratch.join("state")).load()? } else { None };
        let config = RaftConfig { cluster, ..RaftConfig::new(id.unwrap_or(0), scratch.to_owned(), 0) };
        let host = host();
        let files = restore::open(&config, disk, &host, stored.as_ref())?;
        let copy = read_state(files, stored, cluster).await;
        host.stop();
        copy
    })
}

async fn read_state(
    files: Files,
    stored: Option<StoredState>,
    cluster: Option<Uuid>,
) -> Result<MetadataCopy, StartError> {
    let Files { mut log, snapshots, loss } = files;
    let mut image = Image::default();
    let mut last = None;
    let mut membership = StoredMembership::default();
    if let Some((meta, bytes)) = snapshots.load()? {
        image = snapshot::decode(&bytes).map_err(|error| StartError::Raft(error.to_string()))?;
        (last, membership) = (meta.last_log_id, meta.last_membership);
    }
    if let Some(state) = stored.filter(|_| log.has_purged_after(last.as_ref())) {
        (image, last, membership) = ((*state.image).clone(), state.applied.log_id, state.applied.membership);
    }
    let entries = log.try_get_log_entries(last.map_or(0, |id: LogId| id.index + 1)..).await?;
    let complete = entries.last().map(|entry| entry.log_id).or(last);
    if complete.is_none() && cluster.is_none() {
        return Err(StartError::Raft("this node has no metadata".to_owned()));
    }
    let later = loss.iter().flat_map(|loss| loss.fragments.entries().cloned());
    for entry in entries.into_iter().chain(later) {
        let index = entry.log_id.index;
        if last.is_some_and(|last| entry.log_id <= last || index <= last.index) {
            continue;
        }
        if Some(entry.log_id) > complete {
            form_if_lost(&mut image, cluster);
        }
        match entry.payload {
            EntryPayload::Normal(proposal) => {
                let command = Command::decode(&proposal.0)
                    .map_err(|error| StartError::Raft(format!("log entry {index}: {error}")))?;
                machine::apply(&mut image, index, &command, &mut Delta::default());
            }
            EntryPayload::Blank => {}
            EntryPayload::Membership(config) => {
                membership = StoredMembership::new(Some(entry.log_id), config)
            }
        }
        image.index = index;
        last = Some(entry.log_id);
    }
    form_if_lost(&mut image, cluster);
    let voters: BTreeSet<u64> = membership.voter_ids().collect();
    let (voters, learners) = membership
        .nodes()
        .map(|(id, node)| (*id, node.addr.clone()))
        .partition(|(id, _): &(u64, String)| voters.contains(id));
    let position = Position::of(complete);
    let vote = log.read_vote().await?;
    let committed = log.read_committed().await?.map_or(0, |id| id.index);
    Ok(MetadataCopy {
        committed: committed.min(position.index),
        is_incomplete: loss.is_some_and(|loss| {
            loss.end.certainty == FormerLogCertainty::Unknown || loss.end.last > complete
        }),
        term: vote.map_or(0, |vote| vote.leader_id.term).max(position.term),
        image,
        position,
        voters,
        learners,
    })
}

/// Replaces the first command of a cluster, without which the others are rejected.
fn form_if_lost(image: &mut Image, cluster: Option<Uuid>) {
    if let (None, Some(cluster_id)) = (image.cluster_id, cluster) {
        let form = Command::FormCluster { cluster_id, now_ms: 0, metadata_version: MetadataVersion::LATEST };
        machine::apply(image, image.index + 1, &form, &mut Delta::default());
    }
}

/// Replaces the Raft directory `dir` of the stopped node `id` by one in which it is the only voter, with the
/// metadata of `copy`. Returns the directory to which the old state was moved.
pub async fn become_only_voter(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    id: u64,
    address: &str,
    copy: &MetadataCopy,
) -> Result<PathBuf, StartError> {
    become_only_voter_boxed(disk, dir, id, address, copy).await
}

#[inline(never)]
fn become_only_voter_boxed<'a>(
    disk: &'a Arc<dyn Disk>,
    dir: &'a Path,
    id: u64,
    address: &'a str,
    copy: &'a MetadataCopy,
) -> BoxFuture<'a, Result<PathBuf, StartError>> {
    Box::pin(async move {
        let building = with_suffix(dir, "recovering");
        let built = with_suffix(dir, "recovered");
        for left_over in [&building, &built] {
            if disk.exists(left_over)? {
                disk.remove_dir_all(left_over)?;
            }
        }
        let next = |value: u64| (value / GAP + 1) * GAP;
        // A term of the old cluster may have begun after the last entry of this copy.
        let term = next(copy.term);
        let index = next(copy.position.index.max(copy.image.index));
        let last = LogId::new(term.into(), index);
        let nodes = BTreeMap::from([(id, BasicNode::new(address))]);
        let membership = Membership::new(vec![BTreeSet::from([id])], nodes)
            .map_err(|error| StartError::Config(error.to_string()))?;
        let meta = SnapshotMeta {
            last_log_id: Some(last),
            last_membership: StoredMembership::new(Some(last), membership),
        };
        let image = take_over(copy.image.clone(), copy.position, index)
            .map_err(|why| StartError::Raft(format!("cannot fence the transactional producers: {why}")))?;
        image.check().map_err(|broken| {
            StartError::Raft(format!("the recovered metadata is inconsistent: {broken}"))
        })?;

        create_dir_durably(&**disk, &building)?;
        SnapshotStore::open(disk.clone(), &building.join("snapshots"))?
            .save(&meta, &snapshot::encode(&image))?;
        let host = host();
        let mut log =
            LogStore::open(disk.clone(), &host, &building.join("log"), &LogConfig::default(), term ^ index)?;
        log.fail_without_space();
        let voted = log.save_vote(&Vote::new(term, id)).await;
        let purged = log.purge(last).await;
        host.stop();
        voted.and(purged)?;

        let parent = dir.parent().unwrap_or(Path::new("."));
        create_dir_durably(&**disk, dir)?;
        disk.rename(&building, &built)?;
        disk.sync_dir(parent)?;
        let mut number = 1;
        let backup = loop {
            let backup = with_suffix(dir, &format!("before-recovery-{number}"));
            if !disk.exists(&backup)? {
                break backup;
            }
            number += 1;
        };
        disk.rename(dir, &backup)?;
        disk.sync_dir(parent)?;
        finish(&**disk, dir)?;
        Ok(backup)
    })
}

/// Completes a recovery that was interrupted between the two renames.
pub fn finish(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let built = with_suffix(dir, "recovered");
    if disk.exists(dir)? || !disk.exists(&built)? {
        return Ok(());
    }
    disk.rename(&built, dir)?;
    disk.sync_dir(dir.parent().unwrap_or(Path::new(".")))
}

fn skip_schema_ids(image: &mut Image) {
    if image.metadata_version < SCHEMA_REGISTRY_SINCE {
        return;
    }
    let contexts = image.registry.contexts().clone();
    for name in contexts.keys().cloned().chain([DEFAULT_CONTEXT.into()]) {
        let state = contexts.get(&name).map(|state| (**state).clone()).unwrap_or_default();
        let max_id = (state.max_id + SCHEMA_ID_GAP).min(MAX_NUMBER);
        image.registry.put_context(name, Arc::new(ContextState { max_id, ..state }));
    }
}

/// The image with which the recovered cluster begins.
fn take_over(mut image: Image, from: Position, index: u64) -> Result<Image, Rejection> {
    image.index = index;
    image.recoveries.push((from.term, from.index));
    image.recoveries.drain(..image.recoveries.len().saturating_sub(RECOVERIES_KEPT));
    skip_schema_ids(&mut image);
    let brokers: Vec<Arc<Broker>> = image.brokers.values().cloned().collect();
    for broker in brokers.into_iter().filter(|broker| !broker.fenced) {
        image.brokers.insert_mut(broker.id, Arc::new(Broker { fenced: true, ..Broker::clone(&broker) }));
        image.fenced_at.insert(broker.id, index);
        image.broker_states.remove(&broker.id);
    }
    let partitions: Vec<_> =
        image.partitions.iter().map(|(tp, partition)| (*tp, partition.clone())).collect();
    for (tp, before) in partitions {
        let mut partition = (*before).clone();
        partition.leader = None;
        partition.elr = image.last_in_sync(tp, &before);
        partition.isr.clear();
        partition.leader_epoch = LeaderEpoch(partition.leader_epoch.0.saturating_add(EPOCH_GAP));
        partition.unclean_epoch = partition.leader_epoch;
        partition.partition_epoch = PartitionEpoch(partition.partition_epoch.0.saturating_add(EPOCH_GAP));
        image.partitions.insert_mut(tp, Arc::new(partition));
    }
    image.next_producer_id = image.next_producer_id.saturating_add(PRODUCER_ID_GAP);
    machine::fence_all_producers(&mut image)?;
    machine::pause_all_links(&mut image);
    machine::end_all_sessions(&mut image);
    Ok(image)
}

pub(crate) fn with_suffix(dir: &Path, suffix: &str) -> PathBuf {
    let mut name = dir.file_name().unwrap_or_default().to_owned();
    name.push(format!(".{suffix}"));
    dir.with_file_name(name)
}

/// Runs the log's writer. Its errors are returned to the caller as well.
fn host() -> ThreadHost {
    ThreadHost::new(Arc::new(|_, _| {}))
}

fn copy_files(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    disk.create_dir_all(to)?;
    let reads = RetryingReads::new(disk);
    for file in disk.read_dir(from)?.into_iter().filter(|entry| !entry.is_dir) {
        // Unreadable blocks become zeros, which count as damage.
        let mut bytes = vec![0; file.len.min(MAX_FILE_BYTES) as usize];
        reads.read_around(&*disk.open(&file.path, OpenMode::Read)?, &mut bytes, 0)?;
        disk.write_file_atomically(&to.join(&file.name), &bytes)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
