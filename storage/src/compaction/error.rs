//! Reasons why a compaction pass ends early.

use std::io;
use strandline_record::Offset;

/// Reason why a pass ended early. Segments that it has already replaced stay replaced.
#[derive(Debug)]
pub enum PassError {
    /// The log was truncated, deleted or found damaged, or its start has moved.
    Changed,
    /// Damage at this offset, in the segment with this number.
    Damaged(u64, Offset),
    NoSpace,
    Failed(io::Error),
    /// A sync or a write-back failed, which is fatal for the process.
    Fatal(io::Error),
}

impl From<io::Error> for PassError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => PassError::NoSpace,
            _ => PassError::Failed(error),
        }
    }
}
