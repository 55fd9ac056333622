//! Errors of the store, grouped by what the caller can do about them.

use crate::log::StorageFault;
use std::io;
use std::path::PathBuf;
use strandline_record::{BatchError, BrokerId, InvalidRecord, Offset, ProducerEpoch, ProducerId};
use thiserror::Error;
use uuid::Uuid;

/// Reason why a directory could not be opened. Nothing was changed in it.
#[derive(Debug, Error)]
pub enum OpenError {
    #[error("the data directory {} is locked: another process is using it; stop that one, or choose another data.dir", .path.display())]
    Locked { path: PathBuf },
    #[error("the data directory {} belongs to node {found}, this is node {expected}: correct node.id or data.dir", .path.display())]
    OtherNode { path: PathBuf, found: BrokerId, expected: BrokerId },
    #[error("the data directory {} belongs to cluster {found}, this node is in cluster {expected}: correct cluster.id or data.dir", .path.display())]
    OtherCluster { path: PathBuf, found: Uuid, expected: Uuid },
    #[error("no permission to read and write {} ({source}): run the node as the owner of the directory, or change its owner", .path.display())]
    Permission {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("the file system of {} is mounted read-only: mount it for writing. The kernel does that automatically after an error of the disk; its log (dmesg) says so", .path.display())]
    ReadOnly { path: PathBuf },
    /// The directory was written by a newer release.
    #[error("{} has format version {found}, this release reads up to version {known}: start the release that wrote it, or a newer one", .path.display())]
    NewerVersion { path: PathBuf, found: u32, known: u32 },
    /// A part of the directory is on a volume that is not there.
    #[error(
        "{} is empty or new, although this node has written to it: mount its volume, then start the node again. If its content is lost for good, run `strandline cluster replace-node` for this node and remove its data directory",
        .path.display()
    )]
    NotMounted { path: PathBuf },
    /// A part of the directory is on the volume of another directory.
    #[error(
        "{} belongs to the data directory with id {found}, this one has id {expected}: mount the right volume",
        .path.display()
    )]
    OtherVolume { path: PathBuf, found: Uuid, expected: Uuid },
    /// An essential file is damaged or missing. The directory is left as it is. The node can be wiped and
    /// added again, since its peers have the data.
    #[error("{} is unreadable: {reason}", .path.display())]
    Unreadable { path: PathBuf, reason: String },
    #[error("cannot open the data directory {}: {source}", .path.display())]
    Io {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

/// Reason why the directory could not be bound to a cluster.
#[derive(Debug, Error)]
pub enum BindError {
    #[error("the data directory belongs to cluster {found}")]
    OtherCluster { found: Uuid },
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Reason why an append failed. Nothing was appended, except that the outcome of [`AppendError::Failed`] is
/// unknown.
#[derive(Debug, Error)]
pub enum AppendError {
    #[error("batch of {size} bytes is larger than max.message.bytes ({max})")]
    TooLarge { size: usize, max: usize },
    /// The bytes are not an intact batch.
    #[error("corrupt batch: {0}")]
    Corrupt(BatchError),
    /// The batch is intact but not acceptable.
    #[error("invalid batch: {0}")]
    Invalid(String),
    /// The batch is intact, but these of its records are not acceptable (KIP-467).
    #[error("invalid batch: {}", InvalidRecord::describe(.0))]
    InvalidRecords(Vec<InvalidRecord>),
    /// The timestamp or the header `deliver-at` of these records is beyond the topic's limits, or malformed.
    #[error("invalid batch: {}", InvalidRecord::describe(.0))]
    InvalidTimes(Vec<InvalidRecord>),
    /// The batches from the leader do not continue this log.
    #[error("batch starts at offset {found}, the log ends at {expected}")]
    NotContiguous { expected: Offset, found: Offset },
    /// Sequences are missing between the producer's last batch and this one.
    #[error("out of order sequence {found} of producer {producer}, expected {expected}")]
    OutOfOrderSequence { producer: i64, expected: i32, found: i32 },
    /// The batch is already in the log, at these offsets (inclusive).
    #[error("duplicate of the batch at offsets {base_offset} to {last_offset}")]
    Duplicate {
        base_offset: Offset,
        last_offset: Offset,
        /// Time of that append, if the log records it (`LogAppendTime`) and still knows it.
        log_append_time: Option<i64>,
    },
    /// The index of idempotency keys is still being rebuilt from the log; retry soon.
    #[error("the idempotency keys of this partition are still being read; try again soon")]
    KeysNotRead,
    /// The log has no slot for a new producer, or keeps the last slots for owners with fewer producers; retry later.
    #[error(
        "this partition remembers at most {max} idempotent producers of the last 10 minutes, and has no room for \
         another one of this client; reuse producers instead of creating new ones, or try again later"
    )]
    TooManyProducers { max: usize },
    #[error("producer epoch {found} is fenced, {current} is current")]
    ProducerFenced { current: ProducerEpoch, found: ProducerEpoch },
    /// The producer's open transaction must end before it writes outside of it or with a new epoch.
    #[error(
        "producer {producer} has an open transaction from offset {first_offset}; commit or abort it first"
    )]
    TransactionOpen { producer: ProducerId, first_offset: Offset },
    /// The log has `dedup.key`, where the key of an aborted record would suppress its repetition.
    #[error("a topic with dedup.key accepts no transactions; write without one, or remove dedup.key")]
    TransactionWithDedup,
    /// The check needs more effort than its caller has allowed.
    #[error("the records were not checked")]
    Unchecked,
    /// The disk is full; retry later.
    #[error("the disk is full")]
    StorageFull,
    /// The log is damaged from this offset on and must be repaired first ([`crate::PartitionLog::truncate_lost_end`]).
    #[error("the log is damaged from offset {from}")]
    Damaged { from: Offset },
    #[error("the log was deleted")]
    Deleted,
    /// The end of the log cannot be read now, and appending depends on it. If that persists, the log is damaged; retry
    /// soon.
    #[error("the end of the log cannot be read: {0}; try again soon")]
    Unreadable(String),
    /// An earlier write failed, and the process is about to end.
    #[error("the store has stopped writing")]
    Stopped,
    /// Writing these bytes failed, and the process is about to end. Whether they will be found after a
    /// restart is unknown.
    #[error("the log failed: {0}")]
    Failed(String),
}

/// Reason why a read failed.
#[derive(Debug, Error)]
pub enum ReadError {
    #[error("offset is out of range: the log starts at {log_start} and ends at {log_end}")]
    OutOfRange { log_start: Offset, log_end: Offset },
    /// The result depends on damaged records; `to` is exclusive. Retry after their repair.
    #[error("the records from offset {from} up to {to} are damaged on this node")]
    DamagedRange { from: Offset, to: Offset },
    #[error("the log is damaged from offset {from}")]
    Damaged { from: Offset },
    #[error("the log was deleted")]
    Deleted,
    #[error("reading failed: {0}")]
    Failed(String),
}

/// Reason why an operation on a whole log failed. It was not done.
#[derive(Debug, Error)]
pub enum LogError {
    #[error("offset {asked} is outside of {log_start}..={log_end}")]
    OutOfRange { asked: Offset, log_start: Offset, log_end: Offset },
    #[error("the log is damaged from offset {from}")]
    Damaged { from: Offset },
    #[error("the log was deleted")]
    Deleted,
    #[error("the log failed: {0}")]
    Failed(String),
}

/// Reason why a damaged range was not repaired or given up. No intact batch was lost.
#[derive(Debug, Error)]
pub enum RepairError {
    /// The segment was truncated, replaced or deleted meanwhile; begin again.
    #[error("the log has changed during the repair")]
    Changed,
    /// The batches are not those of this log; try another source.
    #[error("the copy cannot be used: {0}")]
    Rejected(String),
    #[error("the disk has no room for a copy of the segment")]
    StorageFull,
    #[error("the repair failed: {0}")]
    Failed(String),
}

impl From<StorageFault> for RepairError {
    fn from(fault: StorageFault) -> Self {
        match fault {
            StorageFault::Full => RepairError::StorageFull,
            StorageFault::Damaged(_) => RepairError::Changed,
            StorageFault::Unreadable(_, error) | StorageFault::Io(error) => {
                RepairError::Failed(error.to_string())
            }
        }
    }
}

impl From<io::Error> for RepairError {
    fn from(error: io::Error) -> Self {
        StorageFault::from(error).into()
    }
}
