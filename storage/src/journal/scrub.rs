//! The scrub of the journal file that is being written; a checkpoint for the earlier ones is already requested. The segments
//! have the same bytes, so the repair is a checkpoint, and a new file for the next group.

use super::files::path;
use super::reader;
use crate::disk::{DiskFile, OpenMode, is_device_error};
use crate::shared::Shared;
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

impl Store {
    /// Checks at least one group of the journal, and about `budget_bytes`. Returns the number of bytes that it has read, or
    /// `None` if the pass has ended. A journal that the checkpoint covers is not read.
    pub fn scrub_journal(&self, cursor: &mut JournalCursor, budget_bytes: u64) -> Option<u64> {
        let shared = self.shared();
        let now = shared.journal.live_file().filter(|_| shared.journal.has_new_entries())?;
        let live = *cursor.file.get_or_insert(now);
        let from = cursor.position;
        if live.generation != now.generation || from >= live.bytes {
            return None;
        }
        let until = live.bytes.min(from.saturating_add(budget_bytes.max(1)));
        let is_good = check(shared, live, |file| {
            while cursor.position < until {
                match reader::verify_group(file, cursor.position, shared.directory_id)? {
                    Some(header) if header.generation == live.generation => cursor.position += header.size(),
                    _ => return Ok(false),
                }
            }
            // Cached pages slow down direct writes, and would hide the device from the next pass.
            file.advise_dont_need(0, 0);
            Ok(true)
        });
        is_good.then_some(cursor.position - from)
    }
}

/// Checks that the file still has its name and its length. The writer notices the loss of neither.
pub fn check_live_file(shared: &Shared) {
    if let Some(live) = shared.journal.live_file() {
        check(shared, live, |file| Ok(file.len()? >= live.bytes));
    }
}

/// Returns whether the file passes a test, and gives it up if it is damaged.
fn check(shared: &Shared, live: LiveFile, test: impl FnOnce(&dyn DiskFile) -> io::Result<bool>) -> bool {
    let path = path(&shared.root, live.id);
    match shared.disk.open_without_spares(&path, OpenMode::Read).and_then(|file| test(&*file)) {
        Ok(true) => return true,
        Ok(false) => {}
        // Without the volume, the next file would be on the disk below it.
        Err(_) if !shared.has_journal() => return false,
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof) => {}
        Err(error) if is_device_error(&error) => {}
        Err(_) => return false,
    }
    if shared.journal.give_up_file(live.generation) {
        tracing::error!(path = %path.display(), "a journal file is damaged or missing, and a checkpoint replaces it; check the disk");
        shared.request_checkpoint();
    }
    false
}
