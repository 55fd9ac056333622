//! Moves logs and segments that the store cannot use to `orphaned/`, where an operator can still read them.

use super::ignore_missing;
use super::sync::{sync_dir_or_end, sync_segment};
use crate::segment::{LOGS, ORPHANED, Segment, log_dir, log_dir_name, parse_log_dir, segment_name};
use crate::shared::StoreState;
use std::io;
use std::path::PathBuf;
use strandline_record::TopicPartition;

/// Moves the directory of a log to `orphaned/`.
pub fn quarantine(shared: &StoreState, name: &str) -> io::Result<()> {
    let from = shared.root.join(LOGS).join(name);
    if !shared.disk.exists(&from)? {
        return Ok(());
    }
    if parse_log_dir(name).is_some() && shared.disk.read_dir(&from).is_ok_and(|files| files.is_empty()) {
        // The log never had a record.
        return shared.disk.remove_dir_all(&from);
    }
    let (orphaned, to) = orphaned_dir(shared, name)?;
    shared.disk.rename(&from, &to)?;
    sync_dir_or_end(shared, &orphaned)?;
    sync_dir_or_end(shared, &shared.root.join(LOGS))
}

/// Moves segments that a damaged log does not list to a new directory in `orphaned/`.
pub fn set_aside(shared: &StoreState, tp: TopicPartition, segments: &[Segment]) -> io::Result<()> {
    let _directories = shared.directories.lock();
    let from = log_dir(&shared.root, tp);
    let (orphaned, to) = orphaned_dir(shared, &log_dir_name(tp))?;
    shared.disk.create_dir_all(&to)?;
    // Otherwise a power loss could keep a move, and lose its target.
    sync_dir_or_end(shared, &orphaned)?;
    for segment in segments {
        let name = segment_name(segment.base, segment.number);
        if let Err(error) = sync_segment(shared, tp, segment)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(log = %tp, %error, "a segment may be incomplete in the orphaned directory");
        }
        ignore_missing(shared.disk.rename(&from.join(&name), &to.join(&name)))?;
        shared.files.forget(&(tp, segment.number));
    }
    tracing::warn!(log = %tp, to = %to.display(), segments = segments.len(),
        "segments that the damaged log cannot use are kept here");
    sync_dir_or_end(shared, &to)?;
    sync_dir_or_end(shared, &from)
}

/// Returns the path of `orphaned/`, which is created durably if it is missing.
pub fn orphaned_root(shared: &StoreState) -> io::Result<PathBuf> {
    let logs = shared.root.join(LOGS);
    // A directory moves only within its file system.
    let is_same_filesystem = shared.disk.filesystem(&logs)? == shared.disk.filesystem(&shared.root)?;
    let parent = if is_same_filesystem { &shared.root } else { &logs };
    let orphaned = parent.join(ORPHANED);
    shared.disk.create_dir_all(&orphaned)?;
    sync_dir_or_end(shared, parent)?;
    Ok(orphaned)
}

/// Returns the path of `orphaned/`, and an unused path in it.
pub fn orphaned_dir(shared: &StoreState, name: &str) -> io::Result<(PathBuf, PathBuf)> {
    let orphaned = orphaned_root(shared)?;
    let mut n = 0u32;
    loop {
        let to = orphaned.join(format!("{name}.{n}"));
        if !shared.disk.exists(&to)? {
            return Ok((orphaned, to));
        }
        n += 1;
    }
}
