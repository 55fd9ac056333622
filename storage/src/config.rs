//! Settings of a store. Names follow Kafka's keys where Kafka has one.

use strandline_record::BrokerId;
use uuid::Uuid;

/// Largest decompressed size of a batch in a log with compaction, deduplication or delays, in bytes. Larger
/// batches cannot be decoded there.
pub(crate) const KEYED_DECOMPRESSED_MAX: usize = 64 << 20;

/// Where appended bytes become durable with `flush=ack`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitMode {
    /// Where it costs less, by the measured speed of the disk.
    Measured,
    /// Copied into the journal. Earlier releases can read only this.
    Journal,
    /// Synced in their segments.
    Segments,
    /// Alternately in the journal and in the segments, whatever their size, for tests and simulations.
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
    /// Free disk space below which appends are refused. Journal, checkpoints and Raft use this reserve.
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
    /// Returns the default settings. A node's configuration keys take their defaults from here.
    pub const fn new(node_id: BrokerId, new_directory_id: Uuid) -> Self {
        StoreConfig {
            node_id,
            cluster_id: None,
            new_directory_id,
            journal_file_bytes: 64 << 20,
            journal_files_max: 8,
            tail_cache_bytes: 16 << 20,
            reserved_bytes: 256 << 20,
            open_files_max: 512,
            commit_mode: CommitMode::Measured,
            sync_files_max: 16,
            producer_id_expiration_ms: 86_400_000,
            dedupe_buffer_bytes: 16 << 20,
            dedup_keys_max: 4_000_000,
        }
    }
}
