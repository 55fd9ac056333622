//! The file `scrub`, from which the scrub continues after a restart. A round may take longer than a process lives.
//!
//! Layout: magic "SLSCRUB1"; CRC-32C of the rest (4 bytes, little-endian); postcard of [`ScrubProgress`]. Without a usable
//! file, a new round begins.

use crate::disk::Disk;
use crate::store::Store;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::Path;
use strandline_record::{Offset, TopicPartition, crc32c};

const FILE: &str = "scrub";
const MAGIC: &[u8; 8] = b"SLSCRUB1";
const BYTES_MAX: u64 = 4096;

/// How far the scrub has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubProgress {
    /// See [`ScrubCursor::position`](crate::ScrubCursor::position).
    pub position: Option<(TopicPartition, Offset)>,
    /// End of the last complete round, or else the start of the first one, in ms since the Unix epoch.
    pub completed_ms: Option<i64>,
}

pub(crate) fn read(disk: &dyn Disk, root: &Path) -> Option<ScrubProgress> {
    let bytes = disk.read_file(&root.join(FILE), BYTES_MAX).ok()?;
    let (crc, body) = bytes.strip_prefix(MAGIC)?.split_first_chunk::<4>()?;
    postcard::from_bytes(body).ok().filter(|_| crc32c(body) == u32::from_le_bytes(*crc))
}

impl Store {
    /// The progress that was set last, or saved before this start.
    pub fn scrub_progress(&self) -> ScrubProgress {
        *self.scrub_progress.lock()
    }

    pub fn set_scrub_progress(&self, progress: ScrubProgress) {
        *self.scrub_progress.lock() = progress;
    }

    /// Writes the progress for the next start. Waits for the disk. Nothing depends on the file, so an error is only logged.
    pub fn save_scrub_progress(&self) {
        let shared = self.shared();
        let progress = self.scrub_progress();
        // One writer at a time, and none once another process may have the directory.
        let lock = shared.lock.lock();
        if lock.is_none() || progress == ScrubProgress::default() {
            return;
        }
        let written = postcard::to_vec(&progress).map_err(io::Error::other).and_then(|body| {
            let bytes = [MAGIC.as_slice(), &crc32c(&body).to_le_bytes(), &body].concat();
            shared.disk.write_file_atomically(&shared.root.join(FILE), &bytes)
        });
        if let Err(error) = written {
            tracing::warn!(%error, "cannot save the progress of the scrub");
        }
    }
}
