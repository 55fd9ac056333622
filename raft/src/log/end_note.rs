//! The file `end`, which tells a log that has lost durable frames from one with a torn tail.
//!
//! The writer overwrites it after each sync of a frame, and does not sync it. So it is exact after the death of the
//! process, and older or unreadable after a power loss. It never names a frame that was not durable.
//!
//! If the note is old, damage of more than one bit in the last frame looks like a torn tail, and only the comparison of
//! logs protects its entries. A last frame with one wrong bit counts as damage only if the note names it.

use super::frame::{seal, unseal};
use crate::types::{LogId, Vote};
use serde::{Deserialize, Serialize};
use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;
use strandline_storage::disk::{Disk, DiskFile, OpenMode};

const NAME: &str = "end";
/// Length of the file. It is constant, so that a write needs no space.
const BYTES: usize = 128;

/// The state of the log after a durable frame.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct EndNote {
    pub next_lsn: u64,
    /// The salt from which that of the active segment derives, in case its header is lost.
    pub salt: u64,
    /// The vote and the last entry, which may still have waited for the next frame.
    pub vote: Option<Vote>,
    pub last: Option<LogId>,
}

impl EndNote {
    /// Reads the note of the log in `dir`. `None` if it is missing or damaged.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Option<Self> {
        unseal(&disk.open(&dir.join(NAME), OpenMode::Read).ok()?.read_vec_at(BYTES, 0).ok()?)
    }

    pub fn open_file(disk: &dyn Disk, dir: &Path) -> io::Result<Arc<dyn DiskFile>> {
        disk.open(&dir.join(NAME), OpenMode::ReadWriteCreate)
    }

    pub fn write(&self, file: &dyn DiskFile) -> io::Result<()> {
        let mut bytes = seal(self);
        assert!(bytes.len() <= BYTES, "the note has {} bytes", bytes.len());
        bytes.resize(BYTES, 0);
        file.write_all_at(&[IoSlice::new(&bytes)], 0)
    }
}
