//! Opens Raft's files, and first makes them consistent if any is damaged or missing.
//!
//! ```text
//!   the newer of snapshot and state store ──► snapshot
//!   the readable entries that follow it   ──► log.recovered/ ──► log/      the old log/ ──► damaged-N/
//!   other readable entries, former end    ──► log.recovered/lost           only if something is missing
//! ```
//! The new log and the record of its loss appear with one rename. A crash before that leaves the damage to be found
//! again. Damage in entries that the snapshot or the state store contains is no loss.

use crate::handle::RaftConfig;
use crate::io::create_dir_durably;
use crate::log::{LogError, LogStore, NewLog, Salvage};
use crate::loss::{FormerEnd, FormerLogCertainty, Loss, NOBODY};
use crate::recover::{self, Position};
use crate::snapshots::SnapshotStore;
use crate::start::StartError;
use crate::state_machine::is_damaged;
use crate::state_store::StoredState;
use crate::types::{SnapshotMeta, Vote};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use strandline_metadata::snapshot;
use strandline_storage::disk::{Disk, OpenMode, RetryingReads, is_device_error};
use strandline_storage::worker::WorkerHost;

const ASIDE_PREFIX: &str = "damaged-";
/// Most directories with damaged files that are kept.
const ASIDE_MAX: usize = 8;

/// Raft's files, ready for use.
pub struct Files {
    pub log: LogStore,
    pub snapshots: SnapshotStore,
    pub loss: Option<Loss>,
}

/// Opens the files in `config.dir`. `stored` is the content of the state store.
pub fn open(
    config: &RaftConfig,
    disk: &Arc<dyn Disk>,
    host: &dyn WorkerHost,
    stored: Option<&StoredState>,
) -> Result<Files, StartError> {
    let dir = config.dir.join("log");
    recover::finish(&**disk, &dir)?;
    let snapshots = SnapshotStore::open(disk.clone(), &config.dir.join("snapshots"))?;
    let snapshot = readable_snapshot(&**disk, &config.dir, &snapshots)?;
    let newer = stored.filter(|state| state.applied.log_id > snapshot.last_log_id);
    let base = newer.map_or(snapshot, |state| SnapshotMeta {
        last_log_id: state.applied.log_id,
        last_membership: state.applied.membership.clone(),
    });
    let mut salvage = Salvage::read(&**disk, &dir)?;
    if !salvage.unreadable.is_empty() {
        check_disk(&**disk, &config.dir)?;
        if salvage.unreadable.iter().any(|path| disk.read_file(path, u64::MAX).is_ok()) {
            salvage = Salvage::read(&**disk, &dir)?;
        }
    }
    let earlier = Loss::read(&**disk, &dir)?;
    let open_log = || LogStore::open(disk.clone(), host, &dir, &config.log, config.seed);
    let damage = match find_damage(config, &salvage, &base, earlier.is_some()) {
        Some(damage) => damage.to_owned(),
        None => match open_log() {
            Ok(log) => return Ok(Files { log, snapshots, loss: earlier }),
            Err(error @ LogError::Damaged { .. }) => error.to_string(),
            Err(error) => return Err(error.into()),
        },
    };

    let (log, loss) = rebuild(config.id, &salvage, &base, earlier);
    let readable = Position::of(log.last());
    if let Some(state) = newer {
        snapshots.save(&base, &snapshot::encode(&state.image))?;
    }
    let aside = replace_log(&**disk, config, log, loss.as_ref())?;
    let outcome = if loss.is_some() { "it may have had more" } else { "nothing is lost" };
    tracing::warn!(
        "{damage}. This node has the metadata up to {readable} (term/index); {outcome}. The old files are in {}",
        aside.display()
    );
    Ok(Files { log: open_log()?, snapshots, loss })
}

/// Returns the newest readable snapshot's position, and moves newer files aside.
fn readable_snapshot(disk: &dyn Disk, dir: &Path, snapshots: &SnapshotStore) -> io::Result<SnapshotMeta> {
    let reads = RetryingReads::new(disk);
    loop {
        let mut loaded = reads.repeat(|| snapshots.load());
        if loaded.as_ref().is_err_and(is_device_error) {
            check_disk(disk, dir)?;
            loaded = snapshots.load();
        }
        match loaded {
            Ok(found) => return Ok(found.map(|(meta, _)| meta).unwrap_or_default()),
            Err(error) if is_damaged(&error) => {
                let aside = next_aside(disk, dir)?;
                tracing::warn!(%error, "the metadata snapshot is damaged; moving it to {}", aside.display());
                snapshots.move_newest(&aside)?;
            }
            Err(error) => return Err(error),
        }
    }
}

/// Fails if the disk cannot read a new file either. The old ones may then be intact, and must stay for the next start.
fn check_disk(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let path = dir.join("read-test");
    disk.write_file_atomically(&path, &[1])?;
    let read = disk.open(&path, OpenMode::Read).and_then(|file| {
        file.advise_dont_need(0, 0);
        file.read_vec_at(1, 0)
    });
    disk.remove_file(&path)?;
    read.map(drop)
}

/// Finds the damage that opening the log would miss, or take for a torn tail.
fn find_damage(
    config: &RaftConfig,
    log: &Salvage,
    base: &SnapshotMeta,
    has_loss: bool,
) -> Option<&'static str> {
    let is_blank = log.vote.is_none() && log.newest().is_none();
    let term = log.vote.map_or(0, |vote| vote.leader_id.term);
    // Other members apply entries that still wait for their disk.
    let is_only_voter = base.last_membership.voter_ids().eq([config.id]);
    if log.has_flipped_bit() {
        Some("a bit has flipped in the raft log")
    } else if !log.unreadable.is_empty() {
        Some("the disk does not return a part of the raft log")
    } else if is_blank && config.cluster.is_some() && !has_loss {
        Some("the raft log is missing or unreadable")
    } else if log.is_short()
        || term < Position::of(base.last_log_id).term
        || (is_only_voter && log.newest() < base.last_log_id)
    {
        Some("the raft log has lost its end")
    } else if log.purged > base.last_log_id {
        Some("the metadata snapshot is missing or unreadable")
    } else {
        None
    }
}

/// Returns the longest log that follows `base`, and what it lacks.
fn rebuild(id: u64, old: &Salvage, base: &SnapshotMeta, earlier: Option<Loss>) -> (NewLog, Option<Loss>) {
    let mut end = former_end(old);
    let mut fragments = old.fragments();
    if let Some(earlier) = earlier {
        end.last = end.last.max(earlier.end.last);
        end.certainty = end.certainty.min(earlier.end.certainty);
        fragments.add(earlier.fragments);
    }
    let membership = fragments.membership(&base.last_membership);
    if membership.voter_ids().eq([id]) {
        fragments.link_from(*membership.log_id());
    }
    let purged = base.last_log_id;
    let (_, entries) = fragments.continuation(purged, |_| false);
    let committed =
        entries.iter().map(|entry| entry.log_id).rfind(|id| old.committed.contains(id)).or(purged);

    let noted = old.note.and_then(|note| note.vote);
    let mut vote = if noted > old.vote { noted } else { old.vote };
    let term = Position::of(end.last.max(purged)).term;
    if vote.map_or(0, |vote| vote.leader_id.term) < term {
        vote = Some(Vote::new(term, NOBODY));
        end.certainty = end.certainty.min(FormerLogCertainty::Approximate);
    }
    let log = NewLog { vote, purged, committed, entries };
    let is_complete = end.certainty == FormerLogCertainty::Exact && log.last() >= end.last;
    let loss = (!is_complete).then(|| Loss { end, fragments: fragments.after(log.last(), usize::MAX) });
    (log, loss)
}

fn former_end(log: &Salvage) -> FormerEnd {
    let has_last_frame = log.is_tail_readable && !log.is_short();
    let is_note_current = log.note.is_some_and(|note| note.next_lsn == log.next_lsn);
    let certainty = if has_last_frame && (is_note_current || (log.is_vote_current && log.last.is_some())) {
        FormerLogCertainty::Exact
    } else if has_last_frame || log.note.is_some() {
        FormerLogCertainty::Approximate
    } else {
        FormerLogCertainty::Unknown
    };
    let mut last = log.newest();
    if log.is_short() || log.last.is_none() {
        last = last.max(log.note.and_then(|note| note.last)).max(log.committed.last().copied());
    }
    FormerEnd { last, certainty }
}

/// Returns the directory to which the old log was moved.
fn replace_log(
    disk: &dyn Disk,
    config: &RaftConfig,
    log: NewLog,
    loss: Option<&Loss>,
) -> io::Result<PathBuf> {
    let dir = config.dir.join("log");
    let built = recover::with_suffix(&dir, "recovered");
    // While it exists, the new directory counts as incomplete.
    create_dir_durably(disk, &dir)?;
    if disk.exists(&built)? {
        disk.remove_dir_all(&built)?;
    }
    create_dir_durably(disk, &built)?;
    log.write(disk, &built, config.seed)?;
    if let Some(loss) = loss {
        loss.write(disk, &built)?;
    }
    let aside = next_aside(disk, &config.dir)?;
    disk.rename(&dir, &aside)?;
    disk.sync_dir(&config.dir)?;
    recover::finish(disk, &dir)?;
    Ok(aside)
}

/// Returns an unused name for a directory with damaged files, and removes the oldest ones.
fn next_aside(disk: &dyn Disk, dir: &Path) -> io::Result<PathBuf> {
    let entries = disk.read_dir(dir)?.into_iter();
    let mut used: Vec<(u32, PathBuf)> = entries
        .filter_map(|entry| Some((entry.name.strip_prefix(ASIDE_PREFIX)?.parse().ok()?, entry.path)))
        .collect();
    used.sort();
    for (_, oldest) in used.iter().rev().skip(ASIDE_MAX - 1) {
        disk.remove_dir_all(oldest)?;
    }
    Ok(dir.join(format!("{ASIDE_PREFIX}{}", used.last().map_or(1, |(number, _)| u64::from(*number) + 1))))
}
