//! Persistent storage of a node: segmented logs, one shared journal, recovery.
//!
//! ```text
//!   append ──► segment (page cache; read and replicated from there, the newest batches from memory)
//!      └─────► journal (one write + one fdatasync for the batches of all logs) ──► flushed end moves
//!                 │ a file is full
//!                 ▼
//!             checkpoint: sync the segments, write down what they hold, reuse the journal before it
//! ```
//!
//! Invariants that everything rests on (each module explains its part):
//! * Log start ≤ log end and flushed end ≤ log end. A batch below the flushed end survives a power loss. The
//!   flushed end may be below the log start: after the log was reset or its start was raised, until that
//!   change is on disk.
//! * The bytes of a segment that the last durable checkpoint lists never change, and its file is not removed
//!   before a later checkpoint without it is durable. A truncation therefore continues the log in a new file.
//!   After a crash the listed state is intact, and the journal leads from there to the newest state.
//! * The recovered state of every log is the result of a prefix of the operations that were done on it.
//! * Damage is distinguished from a torn tail, and no damaged batch is served. Bad bytes make a range of offsets
//!   unreadable until another copy replaces them; a log that may have lost its end is marked durably and serves nothing.

mod ballast;
mod cache;
mod checkpoint;
mod compaction;
mod config;
mod damage;
mod dedup;
mod deletion;
pub mod disk;
mod due;
mod epochs;
mod error;
mod file_numbers;
mod files;
pub mod fuzzing;
mod high_watermarks;
mod index;
mod journal;
pub mod lock;
mod log;
mod lost;
mod meta;
mod meters;
mod page_cache;
mod producer_owners;
mod producers;
mod reclaim;
mod record_reads;
mod recovery;
mod retention;
mod scrub;
mod scrub_progress;
mod segment;
mod shared;
mod small_files;
mod space;
mod store;
mod tiering;
mod time;
mod transactions;
mod volumes;
pub mod worker;

pub use compaction::CompactionStats;
pub use config::{CommitMode, StoreConfig};
pub use damage::{AcceptedLoss, RangeRepair};
pub use dedup::{DedupStats, DuplicateRecord};
pub use deletion::{Deletion, RecordSpan, RetentionRule};
pub use due::DueScan;
pub use error::{AppendError, BindError, LogError, OpenError, ReadError, RepairError};
pub use high_watermarks::KnownHighWatermark;
pub use journal::JournalCursor;
pub use journal::LARGE_WRITE_BYTES;
pub use log::{
    AppendOutcome, BackupBatches, BatchesAndAborted, CheckedBackup, CheckedBatches, FlushListener,
    FlushedEnd, OpenTransaction, PartitionLog, PinnedBatches, ProducerTransaction, ReadBatches,
    first_at_least, largest_from,
};
pub use lost::{LostBatches, LostCopy, LostRange};
pub use meta::Meta;
pub use meters::StoreMetrics;
pub use producer_owners::ProducerOwner;
pub use producers::{KnownProducer, ProducerLookup};
pub use recovery::{DamagedLog, RecoveryReport};
pub use scrub::{DamageReport, ScrubCursor};
pub use scrub_progress::ScrubProgress;
pub use space::{DiskState, StoreSpace};
pub use store::Store;
pub use strandline_record::{CompactionConfig, DedupConfig, DedupKey, FlushMode, LogConfig};
pub use tiering::{DeletionBounds, UploadableRecords};
pub use time::TIME_UNKNOWN;
