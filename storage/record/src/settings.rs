//! Choices of producers and topics that every layer understands, from the client's protocol to the log.

use crate::batch::TimestampType;
use crate::ids::{Offset, TopicPartition};
use std::sync::Arc;
use std::time::Duration;

/// How many replicas must have a batch before its producer gets the acknowledgement (Kafka's `acks`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Acks {
    /// The whole maximal in-sync set.
    #[default]
    All,
    /// The leader alone.
    Leader,
    /// None: the leader responds as soon as it has appended the batch.
    None,
}

/// When a replica counts an appended batch as flushed (topic key `flush`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum FlushMode {
    /// After an fdatasync.
    #[default]
    Ack,
    /// At once; the segments are synced periodically (`flush.ms`). A power loss may lose the tail.
    Interval,
    /// At once; the operating system decides when to write the segments. A power loss may lose the tail.
    Os,
}

/// The part of a record that identifies it for deduplication (topic key `dedup.key`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DedupKey {
    /// The record's key.
    Key,
    /// The value of the record's first header with this name.
    Header(Arc<str>),
}

/// Compaction settings of a topic. Ages count from the time of the append, as for retention. By default
/// everything is compacted as early as possible.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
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

/// Deduplication settings of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DedupConfig {
    pub key: DedupKey,
    /// `dedup.window.ms`.
    pub window_ms: i64,
}

/// Settings of one log, changeable at run time. The metadata crate fills them from the topic's keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    /// Size that a segment may not exceed; the log continues in a new one (`segment.bytes`). At most
    /// `i32::MAX`.
    pub segment_bytes: u64,
    /// Age of its first batch at which a segment is rolled (`segment.ms`).
    pub segment_ms: i64,
    /// Upper bound of the time by which a segment is rolled earlier (`segment.jitter.ms`).
    pub segment_jitter_ms: u64,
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
    /// Longest delay of a record by its header `deliver-at`; with 0 the header has no meaning
    /// (`delivery.delay.max.ms`). The log adds it to `retention_ms`.
    pub delay_max_ms: i64,
    /// Largest batch that a producer may write, header included (`max.message.bytes`).
    pub max_message_bytes: usize,
    pub flush: FlushMode,
    /// Interval between syncs of the segments with [`FlushMode::Interval`] (`flush.ms`).
    pub flush_interval: Duration,
    /// `message.timestamp.type`.
    pub message_timestamp_type: TimestampType,
}

impl Default for LogConfig {
    /// A log without limits, which is how recovery opens a log before its topic is known. The defaults of a topic
    /// are in the table of topic keys.
    fn default() -> Self {
        LogConfig {
            segment_bytes: i32::MAX as u64,
            segment_ms: i64::MAX,
            segment_jitter_ms: 0,
            index_interval_bytes: 4096,
            retention_ms: None,
            retention_bytes: None,
            compaction: None,
            dedup: None,
            delay_max_ms: 0,
            max_message_bytes: i32::MAX as usize,
            flush: FlushMode::Ack,
            flush_interval: Duration::from_secs(1),
            message_timestamp_type: TimestampType::CreateTime,
        }
    }
}

impl LogConfig {
    /// Age of its first batch at which the segment with this base offset is rolled, with regard to compaction and
    /// jitter. The jitter is a hash instead of a random number, so a restart does not change it.
    pub fn roll_ms(&self, tp: TopicPartition, base: Offset) -> i64 {
        let age =
            self.compaction.map_or(self.segment_ms, |compaction| self.segment_ms.min(compaction.max_lag_ms));
        // As in Kafka, the jitter stays below the age, so a segment is never due at once.
        let range = self.segment_jitter_ms.min(age.max(0) as u64);
        if range == 0 {
            return age;
        }
        let (high, low) = tp.topic.0.as_u64_pair();
        let hash = [high, low, tp.partition.get() as u64, base.get() as u64].into_iter().fold(0, mix);
        age - (hash % range) as i64
    }
}

/// Adds a word to a hash, with the finalizer of SplitMix64.
fn mix(hash: u64, word: u64) -> u64 {
    let x = (hash ^ word).wrapping_add(0x9e37_79b9_7f4a_7c15);
    let x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}
