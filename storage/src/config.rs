//! Settings of a store and of its logs. Names follow Kafka's keys where Kafka has one.

use std::time::Duration;
use strandline_record::{BrokerId, DedupKey, FlushMode, TimestampType};
use uuid::Uuid;

/// Largest decompressed size of a batch in a log with compaction or deduplication, in bytes. Larger batches
/// cannot be decoded there.
pub(crate) const KEYED_DECOMPRESSED_MAX: usize = 64 << 20;

/// Compaction settings of a topic. Ages count from the time of the append, as for retention.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompactionConfig {
    /// Minimum age at which records may be compacted (`min.compaction.lag.ms`).
    pub min_lag_ms: i64,
    /// Longest time that a record waits for compaction, however little there is to gain. The active segment
    /// is rolled early enough for that (`max.compaction.lag.ms`).
    pub max_lag_ms: i64,
    /// Time that a tombstone is kept after the first compaction pass over it (`delete.retention.ms`).
    pub delete_retention_ms: i64,
    /// Share of uncompacted bytes, in parts per million, above which a log is compacted
    /// (`min.cleanable.dirty.ratio`).
    pub min_dirty_ppm: u32,
}

impl Default for CompactionConfig {
    fn default() -> Self {
        CompactionConfig {
            min_lag_ms: 0,
            max_lag_ms: i64::MAX,
            delete_retention_ms: 24 * 3_600_000,
            min_dirty_ppm: 500_000,
        }
    }
}

/// Deduplication settings of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DedupConfig {
    pub key: DedupKey,
    /// `dedup.window.ms`.
    pub window_ms: i64,
}

/// Settings of one log, changeable at run time ([`crate::PartitionLog::set_config`]).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    /// Size that a segment may not exceed; the log continues in a new one (`segment.bytes`). At most
    /// `i32::MAX`.
    pub segment_bytes: u64,
    /// Age of its first batch at which a segment is rolled (`segment.ms`).
    pub segment_ms: i64,
    /// Bytes between two entries of the sparse index (`index.interval.bytes`).
    pub index_interval_bytes: u32,
    /// Age at which segments are deleted, by the timestamp of their newest record (`retention.ms`). The time
    /// of the append counts if that timestamp is missing or in the future.
    pub retention_ms: Option<i64>,
    /// Size to which the log is trimmed: the oldest segment is deleted while the others hold at least this
    /// much (`retention.bytes`).
    pub retention_bytes: Option<u64>,
    /// Set with `cleanup.policy=compact`; the log then accepts only records that have a key.
    pub compaction: Option<CompactionConfig>,
    /// Set with `dedup.key`: of several records with the same key within a time window, only the first is
    /// appended.
    pub dedup: Option<DedupConfig>,
    /// Largest batch that a producer may write, header included (`max.message.bytes`).
    pub max_message_bytes: usize,
    pub flush: FlushMode,
    /// Interval between syncs of the segments with [`FlushMode::Interval`] (`flush.ms`).
    pub flush_interval: Duration,
    /// `message.timestamp.type`.
    pub message_timestamp_type: TimestampType,
}

impl Default for LogConfig {
    fn default() -> Self {
        LogConfig {
            segment_bytes: 1 << 30,
            segment_ms: 7 * 24 * 3_600_000,
            index_interval_bytes: 4096,
            retention_ms: Some(7 * 24 * 3_600_000),
            retention_bytes: None,
            compaction: None,
            dedup: None,
            max_message_bytes: 1_048_588,
            flush: FlushMode::Ack,
            flush_interval: Duration::from_secs(1),
            message_timestamp_type: TimestampType::CreateTime,
        }
    }
}

impl LogConfig {
    /// Age of its first batch at which a segment is rolled, with regard to compaction.
    pub(crate) fn roll_ms(&self) -> i64 {
        self.compaction.map_or(self.segment_ms, |compaction| self.segment_ms.min(compaction.max_lag_ms))
    }
}

/// Where appended bytes become durable with [`FlushMode::Ack`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitMode {
    /// Where it costs less, by the measured speed of the disk.
    Measured,
    /// Copied into the journal. Earlier releases can read only this.
    Journal,
    /// Synced in their segments.
    Segments,
    /// Sometimes here and sometimes there, for tests of recovery.
    Alternating,
}

/// Settings of a whole store (one per node).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreConfig {
    /// The node that owns the directory; a directory written by another node is refused.
    pub node_id: BrokerId,
    /// The cluster of the node; a directory of another cluster is refused. `None` accepts any.
    pub cluster_id: Option<Uuid>,
    /// Identity given to a new directory; an existing one keeps its own.
    pub new_directory_id: Uuid,
    /// Size of one journal file. A checkpoint is taken whenever one is full.
    pub journal_file_bytes: u64,
    /// Number of journal files in use at which flushing waits for a checkpoint. At least 2.
    pub journal_files_max: usize,
    /// Memory for the newest batches of all logs together, in bytes.
    pub tail_cache_bytes: usize,
    /// Free disk space below which appends are refused. Journal, checkpoints and Raft live on this reserve.
    pub reserved_bytes: u64,
    /// Largest number of open segment files.
    pub open_files_max: usize,
    /// Where appended bytes become durable. [`crate::Store::allow_segment_commits`] permits anything but the
    /// journal.
    pub commit_mode: CommitMode,
    /// Number of files and directories that a checkpoint syncs one by one. For more it syncs the whole file
    /// system, which also waits for the writes of others there.
    pub sync_files_max: usize,
    /// Idle time after which a producer's state is forgotten (`producer.id.expiration.ms`).
    pub producer_id_expiration_ms: i64,
    /// Memory for the keys of the log that is being compacted, in bytes; more keys take several passes
    /// (`log.cleaner.dedupe.buffer.size`).
    pub dedupe_buffer_bytes: usize,
    /// Largest number of idempotency keys remembered, of all logs together (`dedup.max.keys`).
    pub dedup_keys_max: usize,
}

impl StoreConfig {
    pub fn new(node_id: BrokerId, new_directory_id: Uuid) -> Self {
        StoreConfig {
            node_id,
            cluster_id: None,
            new_directory_id,
            journal_file_bytes: 64 << 20,
            journal_files_max: 4,
            tail_cache_bytes: 24 << 20,
            reserved_bytes: 512 << 20,
            open_files_max: 512,
            commit_mode: CommitMode::Measured,
            sync_files_max: 16,
            producer_id_expiration_ms: 86_400_000,
            dedupe_buffer_bytes: 16 << 20,
            dedup_keys_max: 8_000_000,
        }
    }
}
