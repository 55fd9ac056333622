//! The file `lost` in the log's directory: this node has lost entries or votes that others may rely on. It exists
//! until the node has them again (`comparison`), so that another crash does not make the node forget its loss.

use crate::log::{Fragments, seal, unseal};
use crate::snapshots::MAX_FILE_BYTES;
use crate::state_machine::is_damaged;
use crate::types::LogId;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::Path;
use strandline_storage::disk::{Disk, RetryingReads};

const NAME: &str = "lost";

/// The candidate of a vote that only closes its term. No node has this id.
pub const NOBODY: u64 = u64::MAX;

/// A node's knowledge of its former log, from least to most.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum FormerLogCertainty {
    /// The log may have had any length, and any vote.
    #[default]
    Unknown,
    /// The last writes before a power loss may be unknown.
    Approximate,
    /// No committed entry of the log was newer, and the present vote is at least as high as the former one.
    Exact,
}

/// The end of a node's log before its loss.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerEnd {
    pub last: Option<LogId>,
    pub certainty: FormerLogCertainty,
}

/// The content of the file.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Loss {
    pub end: FormerEnd,
    /// Readable entries behind the first missing one. Another node may lack just these.
    pub fragments: Fragments,
}

impl Loss {
    /// Reads the file in `dir`. A damaged one stands for a loss of unknown size.
    pub fn read(disk: &dyn Disk, dir: &Path) -> io::Result<Option<Loss>> {
        match RetryingReads::new(disk).repeat(|| disk.read_file(&dir.join(NAME), MAX_FILE_BYTES)) {
            Ok(bytes) => Ok(Some(unseal(&bytes).unwrap_or_default())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) if is_damaged(&error) => Ok(Some(Loss::default())),
            Err(error) => Err(error),
        }
    }

    pub fn write(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        disk.write_file_atomically(&dir.join(NAME), &seal(self))
    }

    pub fn remove(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        match disk.remove_file(&dir.join(NAME)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => disk.sync_dir(dir),
        }
    }
}
