//! Opening a directory: its identity, the last checkpoint, and the newer state in the journal.
//!
//! ```text
//!  meta, checkpoint ──► the logs; a short or missing segment is a damaged range
//!        journal ──────► replay the entries after the checkpoint, group by group
//!                        bad payload: take the segment's bytes · lost entries: adopt what the segments hold
//!                 ─────► only now: drop what the files have beyond the logs, or keep it in orphaned/
//!                 ─────► new checkpoint, new journal generation
//! ```
//!
//! The new checkpoint syncs the whole file system, which may take seconds. The store is usable before that,
//! as between any two checkpoints: the replayed entries stay in the journal, are durable there, and are
//! replayed again, together with new ones, if the process dies first. The checkpoint must come first only
//! where the logs depend on more than the journal:
//! * after a clean stop, because the next start would not read the journal;
//! * where batches were adopted that are not in the journal, or only in a torn group;
//! * where damage was found, because it must not be classified again after a repair;
//! * where a later segment was dropped, because after a loss of the journal it would look like a truncation;
//! * where the two checkpoint files differ, because the older one must stay usable;
//! * where a file of the journal is partly unreadable, because it is not used again.
//!
//! Until the new checkpoint is durable, recovery changes nothing that the old checkpoint or the journal
//! holds, so that a crash during recovery finds the same state again. All changes that recovery makes to the
//! files, and whatever the previous process left unsynced, become durable before the new checkpoint does, so
//! that nothing that was dropped comes back. Otherwise a segment that is written again under the number of a
//! lost one could meet the index of the old one.
//!
//! A part of a file that cannot be read is tried again for some seconds. Then it is treated like wrong bytes, so
//! that the damage concerns one log, and never the start of the node.
//!
//! The entries of each log form a chain, which shows whether a lost group affected the log: if the log's next entry
//! names the last applied one as its predecessor, the group had no entry of this log. Otherwise the log is whole if its
//! segments lead up to that entry. A log without a later entry adopts what its segments hold and has a lost end, unless
//! the chains of the other logs account for all lost entries.
//!
//! Opening before the checkpoint needs three rules:
//! * The journal's files and the checkpoint's name are synced first, because a killed process may have left them in the
//!   page cache.
//! * The next start may read the same journal again. The number of a torn group is reused, and the newer generation
//!   wins.
//! * Directories whose removal a checkpoint had noted are removed at once, because the next log of that name has the
//!   same file numbers.
//!
//! Index files without a segment are removed. Recovery itself makes such a removal durable, which `syncfs` does not
//! always do. A checkpoint follows a write within three minutes, and damage of the entries that it covers has no
//! effect.
//!
//! Known limitations:
//! * Only a start repairs a segment from the journal. A running node needs another replica, even for its newest
//!   records.
//! * If a group is lost and the segment lacks its batches, as after a power loss, the log ends there. Its later records
//!   are only in `orphaned/`. So may be those of lost groups if the process died before its first checkpoint.
//! * A lost group may have raised a log start. Deleted records then return, unless a leader has the higher start.
//! * In a log without the journal, a bad batch after the last checkpoint looks like a torn write.

mod adoption;
mod bad_appends;
mod entries;
mod files;
mod leftovers;
mod replay;

use crate::checkpoint::{self, Kind, Manifest};
use crate::config::StoreConfig;
use crate::disk::{Disk, DiskLock, OpenMode, RetryingReads};
use crate::error::OpenError;
use crate::high_watermarks;
use crate::journal::reader::{self, JournalScan};
use crate::journal::{self, JOURNAL, Journal, JournalEnd, JournalFiles, JournalPosition, StoredEnd};
use crate::meta::{self, Meta, StoredMeta};
use crate::segment::{LOGS, log_dir_name};
use crate::shared::{InitialState, StoreState};
use crate::small_files::report_damage;
use crate::time::TIME_UNKNOWN;
use crate::volumes::{self, ExpectedContents, Volumes};
use replay::ReplayResult;
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use strandline_record::{BrokerEpoch, Offset, TopicPartition};
use uuid::Uuid;

pub(crate) const LOCK: &str = "lock";
/// Number of low bits of a journal generation that count the generations of one open; the high bits hold the
/// incarnation.
const INCARNATION_SHIFT: u32 = 32;

/// A log with a damage mark, set during this recovery or earlier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DamagedLog {
    pub tp: TopicPartition,
    pub from: Offset,
}

/// Findings of opening a store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveryReport {
    /// The directory was new.
    pub created: bool,
    /// The last run ended with `close_clean`.
    pub clean: bool,
    /// Number of journal entries that were applied.
    pub replayed: u64,
    /// The journal ended in an incompletely written group; nothing in it was acknowledged.
    pub torn_tail: bool,
    /// Number of journal groups that were once durable and could not be read; a lost end counts as one.
    pub damaged_groups: u64,
    /// Number of unreadable checkpoint files; the other one was used.
    pub damaged_checkpoints: u64,
    pub damaged: Vec<DamagedLog>,
    /// Names of directories among the logs that no checkpoint knows.
    pub unknown: Vec<String>,
}

/// Result of opening a directory.
pub(crate) struct OpenedStore {
    pub shared: Arc<StoreState>,
    pub meta: Meta,
    pub clean_epoch: Option<BrokerEpoch>,
    pub lock: Box<dyn DiskLock>,
    pub next_group: u64,
    pub report: RecoveryReport,
}

fn failed(path: &Path) -> impl Fn(io::Error) -> OpenError {
    let path = path.to_owned();
    move |source| match source.kind() {
        io::ErrorKind::ReadOnlyFilesystem => OpenError::ReadOnly { path: path.clone() },
        io::ErrorKind::PermissionDenied => OpenError::Permission { path: path.clone(), source },
        _ => OpenError::Io { path: path.clone(), source },
    }
}

/// The meta file, and the newest checkpoint if the directory was ever used.
struct Identity {
    meta: Option<Meta>,
    manifest: Option<Manifest>,
    damaged_checkpoints: u64,
}

/// Checks that the volumes with the logs and the journal are there. Changes nothing.
fn check_volumes(
    disk: &dyn Disk,
    reads: &RetryingReads,
    root: &Path,
    directory: Uuid,
    manifest: &Manifest,
) -> Result<(), OpenError> {
    let with_files = manifest.logs.iter().filter(|log| !log.segments.is_empty());
    let log_dirs: BTreeSet<String> = with_files.map(|log| log_dir_name(log.tp)).collect();
    let needs_logs = !log_dirs.is_empty();
    let expected =
        if manifest.marked || needs_logs { ExpectedContents::Files } else { ExpectedContents::Nothing };
    volumes::check(disk, reads, &root.join(LOGS), directory, expected, || holds_logs(disk, root, &log_dirs))?;
    // After a clean stop nothing in the journal is needed.
    let needs_journal = needs_logs && !manifest.clean;
    let expected =
        if manifest.marked || needs_journal { ExpectedContents::Files } else { ExpectedContents::Nothing };
    volumes::check(disk, reads, &root.join(JOURNAL), directory, expected, || {
        volumes::holds_journal(disk, root, directory)
    })
}

/// Whether `logs/` has one of these directories, or any log's directory if none is named.
fn holds_logs(disk: &dyn Disk, root: &Path, log_dirs: &BTreeSet<String>) -> io::Result<bool> {
    if log_dirs.is_empty() {
        return volumes::holds_logs(disk, root);
    }
    Ok(disk.read_dir(&root.join(LOGS))?.iter().any(|entry| log_dirs.contains(&entry.name)))
}

/// Creates the directory and makes it and every new parent durable.
fn create_root(disk: &dyn Disk, root: &Path) -> io::Result<()> {
    let mut missing = Vec::new();
    for dir in root.ancestors().filter(|dir| !dir.as_os_str().is_empty()) {
        if disk.exists(dir)? {
            break;
        }
        missing.push(dir);
    }
    disk.create_dir_all(root)?;
    for dir in missing {
        match dir.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => disk.sync_dir(parent)?,
            _ => disk.sync_dir(Path::new("."))?,
        }
    }
    Ok(())
}

/// Whether `logs/` or `journal/` holds any data.
fn holds_data(disk: &dyn Disk, root: &Path) -> io::Result<bool> {
    for dir in [LOGS, JOURNAL] {
        let entries = match disk.read_dir(&root.join(dir)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            entries => entries?,
        };
        // A new file system has a directory `lost+found`.
        if entries.iter().any(|entry| !volumes::is_beside_data(&entry.name) && entry.name != "lost+found") {
            return Ok(true);
        }
    }
    Ok(false)
}

fn unreadable(path: PathBuf, reason: &str) -> OpenError {
    OpenError::Unreadable { path, reason: reason.to_owned() }
}

/// Reads the meta file and the checkpoint, and checks that the directory is this node's. Changes nothing.
fn identify(
    disk: &dyn Disk,
    reads: &RetryingReads,
    root: &Path,
    config: &StoreConfig,
) -> Result<Identity, OpenError> {
    let meta = match meta::find(disk, reads, root).map_err(failed(&meta::path(root)))? {
        StoredMeta::Missing => None,
        StoredMeta::Known(meta) => Some(meta),
        StoredMeta::Newer(found) => {
            return Err(OpenError::NewerVersion { path: meta::path(root), found, known: meta::VERSION });
        }
        StoredMeta::Damaged(reason) => return Err(unreadable(meta::path(root), &reason)),
    };
    if let Some(meta) = &meta {
        if meta.node != config.node_id {
            let found = meta.node;
            let expected = config.node_id;
            return Err(OpenError::OtherNode { path: root.to_owned(), found, expected });
        }
        if let (Some(found), Some(expected)) = (meta.cluster, config.cluster_id)
            && found != expected
        {
            return Err(OpenError::OtherCluster { path: root.to_owned(), found, expected });
        }
    }
    let found = checkpoint::read(disk, reads, root).map_err(failed(root))?;
    // The version is outside the checksum. A newer release relies on a checkpoint only once it is in both files.
    if found.newest.is_none()
        && let Some((name, version)) = found.newer
    {
        return Err(OpenError::NewerVersion {
            path: root.join(name),
            found: version,
            known: checkpoint::VERSION,
        });
    }
    let damaged_checkpoints = found.unreadable.len() as u64;
    for (name, reason) in &found.unreadable {
        tracing::error!(name, reason, "a checkpoint file is unreadable");
    }
    if meta.is_none() || found.newest.is_none() {
        // Acceptable for a new directory, or for one whose creation was interrupted; both hold nothing.
        let has_checkpoint_file = found.newest.is_some() || !found.unreadable.is_empty();
        if has_checkpoint_file || holds_data(disk, root).map_err(failed(root))? {
            let missing = "it is missing, but the directory holds data";
            if meta.is_none() {
                return Err(unreadable(meta::path(root), missing));
            }
            if let Some((name, reason)) = found.unreadable.first() {
                return Err(unreadable(root.join(name), reason));
            }
            return Err(unreadable(root.join("checkpoint"), missing));
        }
    }
    Ok(Identity { meta, manifest: found.newest, damaged_checkpoints })
}

/// Whether both checkpoint files have the same magic and checksum.
fn checkpoints_agree(disk: &dyn Disk, root: &Path) -> bool {
    let [first, second] = checkpoint::FILES;
    read_head(disk, &root.join(first)) == read_head(disk, &root.join(second))
}

/// Reads the magic and the checksum of a checkpoint file.
fn read_head(disk: &dyn Disk, path: &Path) -> Option<Vec<u8>> {
    disk.open(path, OpenMode::Read).ok()?.read_vec_at(12, 0).ok()
}

/// Creates the directory if it is missing, and locks it against other processes.
fn lock_root(disk: &dyn Disk, root: &Path) -> Result<Box<dyn DiskLock>, OpenError> {
    create_root(disk, root).map_err(failed(root))?;
    match disk.lock(&root.join(LOCK)) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            Err(OpenError::Locked { path: root.to_owned() })
        }
        locked => locked.map_err(failed(root)),
    }
}

/// Creates `logs/` and `journal/` in a new directory, watches their file systems, and marks them with the directory's
/// id.
fn prepare_volumes(disk: &dyn Disk, root: &Path, directory: Uuid, is_new: bool) -> io::Result<Volumes> {
    if is_new {
        disk.create_dir_all(&root.join(LOGS))?;
        disk.create_dir_all(&root.join(JOURNAL))?;
        disk.sync_dir(root)?;
    }
    let volumes = Volumes::find(disk, root)?;
    volumes.watch(disk)?;
    // The journal's worker syncs bulk through this descriptor.
    disk.watch_filesystem(&root.join(LOGS))?;
    volumes::mark(disk, root, directory)?;
    Ok(volumes)
}

/// The state of a directory before its first checkpoint.
fn empty_manifest() -> Manifest {
    Manifest {
        sequence: 0,
        incarnation: 0,
        generation: 0,
        first_group: 1,
        next_seq: 1,
        clean: true,
        next_number: 1,
        removing: Vec::new(),
        logs: Vec::new(),
        timestamps_count_from_ms: Some(0),
        marked: true,
    }
}

/// The sequence number up to which the journal is known to have been durable. `None`: the file that says so is damaged.
fn durable_seq(manifest: &Manifest, stored_end: &StoredEnd) -> Option<u64> {
    if manifest.clean {
        return Some(0);
    }
    if *stored_end == StoredEnd::Damaged {
        return None;
    }
    match stored_end.known() {
        Some(end) if end.generation >= manifest.generation => Some(end.seq),
        _ => Some(0),
    }
}

/// A time after all appends so far. A release that did not store this time promised to keep its segments for a time
/// after the append, whatever their timestamps are.
fn after_all_appends_ms(shared: &StoreState, wall_ms: i64) -> i64 {
    let mut newest_ms = wall_ms;
    for log in shared.all_logs() {
        newest_ms =
            log.lock().segments.iter().map(|segment| segment.newest_append_ms).fold(newest_ms, i64::max);
    }
    newest_ms.saturating_add(1)
}

pub(crate) fn open(
    disk: Arc<dyn Disk>,
    root: &Path,
    config: StoreConfig,
    wall_ms: i64,
) -> Result<OpenedStore, OpenError> {
    let device = disk.clone();
    let reads = &RetryingReads::new(&*device);
    let lock = lock_root(&*disk, root)?;
    disk.watch_filesystem(root).map_err(failed(root))?;
    let Identity { meta, manifest, damaged_checkpoints } = identify(&*disk, reads, root, &config)?;
    let created = meta.is_none();
    let found = meta.unwrap_or(Meta {
        directory: config.new_directory_id,
        node: config.node_id,
        cluster: config.cluster_id,
        clean_epoch: None,
    });
    if let Some(manifest) = &manifest {
        check_volumes(&*disk, reads, root, found.directory, manifest)?;
    }
    // An older version of `meta` may name a clean stop that is not the last one.
    let clean_epoch = match &manifest {
        Some(manifest) if manifest.clean => found.clean_epoch,
        _ => None,
    };
    let meta = Meta { clean_epoch: None, cluster: found.cluster.or(config.cluster_id), ..found };
    meta.repair(&*disk, root).map_err(failed(&meta::path(root)))?;
    let volumes = prepare_volumes(&*disk, root, meta.directory, manifest.is_none()).map_err(failed(root))?;
    let manifest = manifest.unwrap_or_else(empty_manifest);

    let scan = if manifest.clean {
        journal::list(&*disk, root).map(JournalScan::of_clean)
    } else {
        reader::scan(&*disk, reads, root, meta.directory, manifest.generation)
    };
    let scan = scan.map_err(failed(&root.join(JOURNAL)))?;
    let groups = scan.range(manifest.first_group);
    let stored_end = JournalEnd::find(&*disk, reads, root, meta.directory);
    let stored_end = stored_end.map_err(failed(&JournalEnd::path(root)))?;
    let end = stored_end.known();
    let durable_seq = durable_seq(&manifest, &stored_end);
    // A process that died before its first checkpoint left its incarnation only in the journal's generations.
    let last_generation = scan.generation().max(end.map(|end| end.generation)).unwrap_or(0);
    let last_incarnation = manifest.incarnation.max((last_generation >> INCARNATION_SHIFT) as u32);
    let Some(incarnation) = last_incarnation.checked_add(1) else {
        return Err(unreadable(root.join(JOURNAL), "its generation counter is used up"));
    };
    let generation = u64::from(incarnation) << INCARNATION_SHIFT;
    assert!(generation > last_generation, "new groups supersede all groups with the same number");
    let retired = scan.unreadable_files();
    let usable: Vec<_> = scan.files.iter().copied().filter(|file| !retired.contains(&file.id)).collect();
    let journal_files =
        JournalFiles::new(root, config.journal_file_bytes, config.journal_files_max, generation, &usable);
    let position = JournalPosition { generation, first_group: groups.end, next_seq: manifest.next_seq };
    let new_journal = Journal::new(position, config.commit_mode);
    let parts = InitialState {
        directory_id: meta.directory,
        incarnation,
        journal: new_journal,
        journal_files,
        checkpoint_sequence: manifest.sequence,
        volumes,
        time_known: wall_ms != TIME_UNKNOWN,
    };
    let shared = StoreState::new(disk, root, config, parts);

    let clean = manifest.clean;
    let timestamps_count_from_ms = manifest.timestamps_count_from_ms;
    let ReplayResult { mut report, unjournaled, damage_changed, dropped_later_file, orphans } =
        replay::run(&shared, reads, manifest, &scan, groups, durable_seq, wall_ms).map_err(failed(root))?;
    let count_from_ms = timestamps_count_from_ms.unwrap_or_else(|| after_all_appends_ms(&shared, wall_ms));
    shared.timestamps_count_from_ms.store(count_from_ms, Ordering::Relaxed);
    high_watermarks::read(&shared, clean);
    report.created = created;
    report.clean &= !created;
    report.damaged_checkpoints = damaged_checkpoints;
    // The module's head gives the reasons why the checkpoint must come first.
    let has_damage =
        damaged_checkpoints > 0 || report.damaged_groups > 0 || !report.damaged.is_empty() || damage_changed;
    let is_required = clean || unjournaled || has_damage || !retired.is_empty();
    let is_wanted =
        is_required || report.torn_tail || dropped_later_file || !checkpoints_agree(&*shared.disk, root);
    if is_wanted
        && checkpoint::run(&shared, Kind::Running).map_err(failed(root))? == checkpoint::Outcome::Done
    {
        for (tp, segments) in orphans {
            checkpoint::set_aside(&shared, tp, &segments).map_err(failed(root))?;
        }
        reader::retire(&*shared.disk, root, &retired).map_err(failed(&root.join(JOURNAL)))?;
    } else if is_required {
        let source = io::Error::new(io::ErrorKind::StorageFull, "no space for a checkpoint; free some space");
        return Err(OpenError::Io { path: root.to_owned(), source });
    } else {
        // The data read here (the last groups, and the checkpoint's name) may be only in the page cache, left
        // there by a process that was killed.
        scan.sync(&*shared.disk, reads, root).map_err(failed(&root.join(JOURNAL)))?;
        shared.disk.sync_dir(root).map_err(failed(root))?;
        shared.request_checkpoint();
    }
    if stored_end == StoredEnd::Damaged {
        report_damage(&JournalEnd::path(root));
    }
    if end.is_none() {
        shared.journal.end.lock().rewrite(&shared).map_err(failed(&JournalEnd::path(root)))?;
    }
    let next_group = shared.journal.position().first_group;
    Ok(OpenedStore { shared, meta, clean_epoch, lock, next_group, report })
}
