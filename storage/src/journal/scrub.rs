//! The scrub of the current journal file. Earlier files need none, because their checkpoint is already requested. The
//! segments have the same bytes, so the repair is a checkpoint, and a new file for the next group.

use super::files::path;
use super::reader;
use crate::disk::{OpenMode, is_device_error};
use crate::shared::StoreState;
use crate::store::Store;
use std::io;

/// The durable part of the file that is being written.
#[derive(Clone, Copy, Debug)]
pub(super) struct LiveFile {
    pub id: u32,
    pub generation: u64,
    pub bytes: u64,
}

/// Position of one pass over the journal, between two calls of [`Store::scrub_journal`].
#[derive(Clone, Copy, Debug, Default)]
pub struct JournalCursor {
    /// The file as it was when the pass began: it may grow faster than the scrub reads.
    file: Option<LiveFile>,
    position: u64,
}

/// Result of a check that could read the file.
enum FileCondition {
    Intact,
    Damaged,
}

impl Store {
    /// Checks at least one group of the journal, and about `budget_bytes`. Returns the number of bytes that it has read, or
    /// `None` if the pass has ended. A journal that the checkpoint covers is not read.
    pub fn scrub_journal(&self, cursor: &mut JournalCursor, budget_bytes: u64) -> Option<u64> {
        let shared = self.shared();
        let current = shared.journal.live_file()?;
        if !shared.journal.has_new_entries() {
            return None;
        }
        let live = *cursor.file.get_or_insert(current);
        let from = cursor.position;
        if live.generation != current.generation || from >= live.bytes {
            return None;
        }
        let until = live.bytes.min(from.saturating_add(budget_bytes.max(1)));
        let checked = check_groups(shared, live, cursor, until);
        if matches!(checked, Ok(FileCondition::Intact)) {
            return Some(cursor.position - from);
        }
        replace_if_damaged(shared, live, checked);
        None
    }
}

/// Checks that the file still has its name and its length. The writer would not notice the loss of either.
pub fn check_live_file(shared: &StoreState) {
    if let Some(live) = shared.journal.live_file() {
        let checked = check_length(shared, live);
        replace_if_damaged(shared, live, checked);
    }
}

/// Verifies groups until the cursor reaches the position `until`.
fn check_groups(
    shared: &StoreState,
    live: LiveFile,
    cursor: &mut JournalCursor,
    until: u64,
) -> io::Result<FileCondition> {
    let file = shared.disk.open_without_spares(&path(&shared.root, live.id), OpenMode::Read)?;
    while cursor.position < until {
        match reader::verify_group(&*file, cursor.position, shared.directory_id)? {
            Some(header) if header.generation == live.generation => cursor.position += header.size(),
            _ => return Ok(FileCondition::Damaged),
        }
    }
    // Cached pages slow down direct writes, and would hide the device from the next pass.
    file.advise_dont_need(0, 0);
    Ok(FileCondition::Intact)
}

fn check_length(shared: &StoreState, live: LiveFile) -> io::Result<FileCondition> {
    let file = shared.disk.open_without_spares(&path(&shared.root, live.id), OpenMode::Read)?;
    if file.len()? >= live.bytes { Ok(FileCondition::Intact) } else { Ok(FileCondition::Damaged) }
}

/// Makes the writer leave the file and requests a checkpoint, if a check has shown damage.
fn replace_if_damaged(shared: &StoreState, live: LiveFile, checked: io::Result<FileCondition>) {
    let is_damaged = match checked {
        Ok(FileCondition::Intact) => false,
        Ok(FileCondition::Damaged) => true,
        // The volume is not mounted, so the next file would be on the disk below it.
        Err(_) if !shared.has_journal() => false,
        Err(error) => {
            let is_missing = matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof);
            is_missing || is_device_error(&error)
        }
    };
    if !is_damaged {
        return;
    }
    let is_current = shared.journal.mark_file_damaged(live.generation);
    if is_current {
        let path = path(&shared.root, live.id);
        tracing::error!(path = %path.display(), "a journal file is damaged or missing, and a checkpoint replaces it; check the disk");
        shared.request_checkpoint();
    }
}
