//! The table of topic keys. A row has everything about its key: validation, settings, the responses of both
//! protocols and the manual's page follow from it.
//!
//! A new row has Kafka's name and default:
//! * `key` takes name, metadata version, type with limits, and default. Use the newest version; if that has been
//!   released, add the next one in `version.rs`.
//! * `doc` is the text for users, and `fill` writes the value into the settings.
//! * `synonym` names Kafka's broker key for the default. Use `node_default` instead if a node has that configuration
//!   key.
//! * Give a number Kafka's range. If the broker supports less, add `limited`: `fill` then gets the nearest limit, and
//!   the topic keeps what was declared.
//! * `refuses` marks a key that can make a leader refuse a single record, and names the property that is checked.
//!
//! To give an effect to a key of `STORED_CONFIGS`, move its row and keep its version and type: all releases must accept
//! the same commands. Mark it `optional`, so that requests with it still succeed during an upgrade.

use super::ConfigKind::{self, Boolean, Choice, Ratio, Text};
use super::NodeDefault::{Agreed, Local};
use super::schema_ids::{
    KEY_SCHEMA_VALIDATION, KEY_SUBJECT_NAME_STRATEGY, STRATEGIES, TOPIC_NAME, VALUE_SCHEMA_VALIDATION,
    VALUE_SUBJECT_NAME_STRATEGY,
};
use super::{ConfigKey, NodeDefault, RecordCheck, TopicSettings, dedup_key, millionths};
use crate::version::MetadataVersion as V;
use std::time::Duration;
use strandline_record::{CompactionConfig, Compression, DedupConfig, FlushMode, TimestampType};

// Keys that other code refers to.
pub const CLEANUP_POLICY: &str = "cleanup.policy";
pub const COMPRESSION_TYPE: &str = "compression.type";
pub const DEAD_LETTERS_ENABLE: &str = "errors.deadletterqueue.group.enable";
pub const DEDUP_KEY: &str = "dedup.key";
pub const DELIVERY_DELAY_MAX_MS: &str = "delivery.delay.max.ms";
pub const FLUSH: &str = "flush";
pub const GZIP_LEVEL: &str = "compression.gzip.level";
pub const LOCAL_RETENTION_BYTES: &str = "local.retention.bytes";
pub const LOCAL_RETENTION_MS: &str = "local.retention.ms";
pub const MAX_COMPACTION_LAG_MS: &str = "max.compaction.lag.ms";
pub const MAX_MESSAGE_BYTES: &str = "max.message.bytes";
pub const MIN_COMPACTION_LAG_MS: &str = "min.compaction.lag.ms";
pub const MIN_INSYNC_REPLICAS: &str = "min.insync.replicas";
pub const REMOTE_COPY_DISABLE: &str = "remote.log.copy.disable";
pub const REMOTE_DELETE_ON_DISABLE: &str = "remote.log.delete.on.disable";
pub const REMOTE_STORAGE_ENABLE: &str = "remote.storage.enable";
pub const RETENTION_BYTES: &str = "retention.bytes";
pub const RETENTION_MS: &str = "retention.ms";
pub const UNCLEAN_LEADER_ELECTION_ENABLE: &str = "unclean.leader.election.enable";
pub const ZSTD_LEVEL: &str = "compression.zstd.level";

const TEN_YEARS_MS: i64 = 3650 * 86_400_000;
const CODECS: &[&str] = &["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"];

/// Every key that has an effect, in alphabetical order. The rows fill the settings in this order, so a row can
/// depend on an earlier one.
pub const TOPIC_CONFIGS: &[ConfigKey] = &[
    key(CLEANUP_POLICY, V::V1, Choice(&["delete", "compact", "compact,delete", "delete,compact"]), "delete")
        .doc(
            "Cleanup policy for old segments. delete: removed once they exceed the retention time or \
            size. compact: only the last record of each key is kept; records without a key are refused. \
            Both can be combined. An empty value keeps all records.",
        )
        .list()
        .synonym("log.cleanup.policy")
        .refuses(RecordCheck::MissingKey)
        .fill(|s, v| {
            s.deletes = v.contains("delete");
            s.log.compaction = v.contains("compact").then(CompactionConfig::default);
        }),
    key(GZIP_LEVEL, V::V2, between(-1, 9), "-1")
        .doc("Level with which compression.type=gzip compresses, from 1 (fastest) to 9; -1: level 6.")
        .optional(),
    key(COMPRESSION_TYPE, V::V1, Choice(CODECS), "producer")
        .doc(
            "Codec in which new batches are stored and served, so consumers must support it. producer: as \
            they were sent. A batch also stays as it was sent if its records exceed 16 MiB, or if it would \
            exceed max.message.bytes. Acts from metadata version 13 on.",
        )
        .fill(|s, v| s.intake.codec = if v == "uncompressed" { Some(Compression::None) } else { v.parse().ok() }),
    key(ZSTD_LEVEL, V::V2, between(-131_072, 22), "3")
        .doc(
            "Level with which compression.type=zstd compresses; higher ones are slower. Batches of more \
            than 2 MiB get at most level 9.",
        )
        .optional(),
    key(KEY_SCHEMA_VALIDATION, V::V5, Boolean, "false")
        .doc(
            "Whether records are refused unless their key is null or has the id of a schema that is \
            registered under the subject of confluent.key.subject.name.strategy. Only the id is checked, \
            not the data.",
        )
        .refuses(RecordCheck::SchemaId),
    key(KEY_SUBJECT_NAME_STRATEGY, V::V5, Choice(STRATEGIES), TOPIC_NAME).doc(
        "The subject of the keys' schemas. TopicNameStrategy: TOPIC-key. RecordNameStrategy: the full \
            name of the schema's record. TopicRecordNameStrategy: TOPIC- and that name.",
    ),
    key(VALUE_SCHEMA_VALIDATION, V::V5, Boolean, "false")
        .doc(
            "Whether records are refused unless their value is null or has the id of a schema that is \
            registered under the subject of confluent.value.subject.name.strategy. Only the id is checked, \
            not the data.",
        )
        .refuses(RecordCheck::SchemaId),
    key(VALUE_SUBJECT_NAME_STRATEGY, V::V5, Choice(STRATEGIES), TOPIC_NAME).doc(
        "The subject of the values' schemas. TopicNameStrategy: TOPIC-value. RecordNameStrategy: the full \
            name of the schema's record. TopicRecordNameStrategy: TOPIC- and that name.",
    ),
    key(DEDUP_KEY, V::V1, ConfigKind::DedupKey, "none")
        .doc(
            "Which part of a record identifies duplicates. key: the record's key. header:NAME: \
            the value of the first header with that name. A duplicate in the same partition within \
            dedup.window.ms is not appended, and its sender gets the offset of the first record. Records \
            without this part are always appended. Cannot be combined with compaction.",
        )
        .fill(|s, v| s.log.dedup = dedup_key(v).map(|key| DedupConfig { key, window_ms: 0 })),
    key("dedup.window.ms", V::V1, at_least(1), "86400000")
        .doc(
            "Time in milliseconds for which an idempotency key (dedup.key) is remembered after \
            its record. Shorter if the record is removed earlier, or if there are more keys than the \
            broker's dedup.max.keys; slightly longer after a restart.",
        )
        .fill(|s, v| {
            if let Some(dedup) = &mut s.log.dedup {
                dedup.window_ms = number(v);
            }
        }),
    key("delete.retention.ms", V::V1, at_least(0), "86400000")
        .doc(
            "Time in milliseconds for which a tombstone (a record without a value) is kept after \
            compaction has removed the records that it deletes. A consumer that reads everything within \
            this time sees the deletion.",
        )
        .synonym("log.cleaner.delete.retention.ms")
        .fill(|s, v| {
            if let Some(compaction) = &mut s.log.compaction {
                compaction.delete_retention_ms = number(v);
            }
        }),
    key(DELIVERY_DELAY_MAX_MS, V::V10, ConfigKind::Number { min: 0, max: TEN_YEARS_MS }, "0")
        .doc(
            "Longest time in milliseconds by which the header deliver-at may delay a record for share \
            groups; 0: the header has no meaning. It is added to retention.ms. Must be set when the topic \
            is created, and can then only be raised. Cannot be combined with compaction.",
        )
        .refuses(RecordCheck::DeliveryTime)
        .fill(|s, v| s.log.delay_max_ms = number(v)),
    key(DEAD_LETTERS_ENABLE, V::V4, Boolean, "false")
        .doc(
            "Whether share groups may write dead letters to the topic, whose name must begin with dlq. \
            for that. A compacted topic takes none.",
        )
        .optional()
        .fill(|s, v| s.takes_dead_letters = v == "true" && s.log.compaction.is_none()),
    key(FLUSH, V::V1, Choice(&["ack", "interval", "os"]), "ack")
        .doc(
            "When records are made durable. ack: before they are acknowledged, on every in-sync \
            replica. interval: every flush.ms. os: when the operating system writes them. With interval and \
            os, a power loss on all in-sync replicas at once can lose acknowledged records.",
        )
        .node_default(Agreed, "log.flush.mode")
        .fill(|s, v| {
            s.log.flush = match v {
                "ack" => FlushMode::Ack,
                "interval" => FlushMode::Interval,
                "os" => FlushMode::Os,
                other => unreachable!("flush={other}"),
            }
        }),
    key("flush.ms", V::V1, at_least(0), "1000")
        .doc("Longest time in milliseconds for which a record stays unsynced with flush=interval.")
        .limited(1, i64::MAX)
        .node_default(Local, "log.flush.interval.ms")
        .fill(|s, v| s.log.flush_interval = Duration::from_millis(number(v) as u64)),
    key("index.interval.bytes", V::V1, between(0, i32::MAX), "4096")
        .doc("Bytes of log between two entries of the offset index.")
        .limited(512, i64::MAX)
        .synonym("log.index.interval.bytes")
        .fill(|s, v| s.log.index_interval_bytes = number(v) as u32),
    key(LOCAL_RETENTION_BYTES, V::V2, at_least(-2), "-2")
        .doc(
            "With remote.storage.enable, the oldest uploaded segments are removed from the disks while a \
            replica is larger than this many bytes; -2 or -1: only retention.bytes applies.",
        )
        .optional()
        .synonym("log.local.retention.bytes"),
    key(LOCAL_RETENTION_MS, V::V2, at_least(-2), "-2")
        .doc(
            "With remote.storage.enable, uploaded segments are removed from the disks when all their \
            records are older than this many milliseconds; -2 or -1: only retention.ms applies.",
        )
        .optional()
        .synonym("log.local.retention.ms"),
    key(MAX_COMPACTION_LAG_MS, V::V1, at_least(1), "9223372036854775807")
        .doc(
            "Longest time in milliseconds for which a record waits for compaction, even if there \
            is little to compact.",
        )
        .synonym("log.cleaner.max.compaction.lag.ms")
        .fill(|s, v| {
            if let Some(compaction) = &mut s.log.compaction {
                compaction.max_lag_ms = number(v);
            }
        }),
    key("max.decompressed.message.bytes", V::V4, between(1, i32::MAX), "2147483639")
        .doc(
            "Largest size of one record in a compressed batch, after decompression. A new batch with a larger \
            one is refused; stored records stay readable. No batch may decompress to more than 256 MiB. Acts \
            from metadata version 13 on.",
        )
        .optional()
        .refuses(RecordCheck::Size)
        .fill(|s, v| s.intake.record_bytes_max = v.parse::<usize>().ok().filter(|bytes| *bytes < (256 << 20))),
    key(MAX_MESSAGE_BYTES, V::V1, between(0, i32::MAX), "1048588")
        .doc(
            "Largest accepted record batch in bytes, compressed and including its header. No batch may \
            exceed 60 MiB, because requests are limited to 64 MiB.",
        )
        .limited(1024, 60 << 20)
        .node_default(Local, "message.max.bytes")
        .fill(|s, v| s.log.max_message_bytes = number(v) as usize),
    // Kafka 4 has an hour, which would refuse records that earlier releases accept.
    key("message.timestamp.after.max.ms", V::V2, at_least(0), "9223372036854775807")
        .doc(
            "Milliseconds by which a record's timestamp may be ahead of the leader's clock. A batch with a \
            later one is refused, unless message.timestamp.type is LogAppendTime. Acts from metadata version \
            13 on.",
        )
        .optional()
        .synonym("log.message.timestamp.after.max.ms")
        .refuses(RecordCheck::Timestamp)
        .fill(|s, v| s.intake.after_max_ms = limit(v)),
    key("message.timestamp.before.max.ms", V::V2, at_least(0), "9223372036854775807")
        .doc(
            "Milliseconds by which a record's timestamp may be behind the leader's clock. A batch with an \
            earlier one is refused, unless message.timestamp.type is LogAppendTime. Acts from metadata version \
            13 on.",
        )
        .optional()
        .synonym("log.message.timestamp.before.max.ms")
        .refuses(RecordCheck::Timestamp)
        .fill(|s, v| s.intake.before_max_ms = limit(v)),
    key("message.timestamp.difference.max.ms", V::V2, at_least(0), "9223372036854775807")
        .doc(
            "Kafka 3's limit of timestamps in both directions. It applies where \
            message.timestamp.after.max.ms or message.timestamp.before.max.ms has its default.",
        )
        .optional()
        .synonym("log.message.timestamp.difference.max.ms")
        .refuses(RecordCheck::Timestamp)
        .fill(|s, v| {
            s.intake.after_max_ms = s.intake.after_max_ms.or(limit(v));
            s.intake.before_max_ms = s.intake.before_max_ms.or(limit(v));
        }),
    key("message.timestamp.type", V::V1, Choice(&["CreateTime", "LogAppendTime"]), "CreateTime")
        .doc(
            "Whether records keep the producer's timestamp (CreateTime) or get the leader's when \
            appended (LogAppendTime).",
        )
        .node_default(Local, "log.message.timestamp.type")
        .fill(|s, v| {
            s.log.message_timestamp_type = match v {
                "CreateTime" => TimestampType::CreateTime,
                "LogAppendTime" => TimestampType::LogAppendTime,
                other => unreachable!("message.timestamp.type={other}"),
            };
            if s.log.message_timestamp_type == TimestampType::LogAppendTime {
                (s.intake.before_max_ms, s.intake.after_max_ms) = (None, None);
            }
        }),
    key("min.cleanable.dirty.ratio", V::V1, Ratio, "0.5")
        .doc(
            "A partition is compacted when more than this fraction of its closed segments has not \
            been compacted yet. Lower values cost more disk work, higher values leave more superseded \
            records.",
        )
        .synonym("log.cleaner.min.cleanable.ratio")
        .fill(|s, v| {
            if let Some(compaction) = &mut s.log.compaction {
                compaction.min_dirty_ppm = millionths(v).expect("agreed values are valid");
            }
        }),
    key(MIN_COMPACTION_LAG_MS, V::V1, at_least(0), "0")
        .doc("Time in milliseconds for which every record is kept, superseded or not.")
        .synonym("log.cleaner.min.compaction.lag.ms")
        .fill(|s, v| {
            if let Some(compaction) = &mut s.log.compaction {
                compaction.min_lag_ms = number(v);
            }
        }),
    key(MIN_INSYNC_REPLICAS, V::V1, between(1, i32::MAX), "2")
        .doc(
            "In-sync replicas needed to accept and acknowledge writes with acks=all. Limited to \
            the number of replicas, so it is 1 for a topic with one replica.",
        )
        .limited(1, 1000)
        .node_default(Agreed, "min.insync.replicas")
        .fill(|s, v| s.min_insync_replicas = number(v) as usize),
    key(REMOTE_COPY_DISABLE, V::V2, Boolean, "false")
        .doc(
            "Whether a tiered topic stops its uploads. Records in the bucket stay readable until they \
            expire, and newer ones stay on the disks.",
        )
        .optional(),
    key(REMOTE_DELETE_ON_DISABLE, V::V2, Boolean, "false")
        .doc(
            "Whether remote.storage.enable may be turned off while the topic has records in the bucket. \
            That deletes the records which are no longer on the disks.",
        )
        .optional(),
    key(REMOTE_STORAGE_ENABLE, V::V2, Boolean, "false").doc(
        "Whether records are uploaded to the bucket at the nodes' remote.log.location, so that \
            local.retention.ms and local.retention.bytes can remove them from the disks. Cannot be combined \
            with compaction or delivery.delay.max.ms.",
    ),
    key(RETENTION_BYTES, V::V1, at_least(i64::MIN), "-1")
        .doc(
            "The oldest segments are removed while the partition is larger than this many bytes; \
            -1: no limit.",
        )
        .limited(-1, i64::MAX)
        .node_default(Local, "log.retention.bytes")
        .fill(|s, v| s.log.retention_bytes = u64::try_from(number(v)).ok().filter(|_| s.deletes)),
    key(RETENTION_MS, V::V1, at_least(-1), "604800000")
        .doc(
            "Segments are removed when all their records are older than this many milliseconds; \
            -1: never.",
        )
        .node_default(Local, "log.retention.ms")
        .fill(|s, v| s.log.retention_ms = Some(number(v)).filter(|ms| *ms >= 0 && s.deletes)),
    key("segment.bytes", V::V1, between(0, i32::MAX), "1073741824")
        .doc("A segment is closed before it would exceed this many bytes.")
        .limited(4096, i64::MAX)
        .node_default(Local, "log.segment.bytes")
        .fill(|s, v| s.log.segment_bytes = number(v) as u64),
    key("segment.jitter.ms", V::V2, at_least(0), "0")
        .doc(
            "Each segment is closed up to this many milliseconds earlier than segment.ms, so that \
            partitions do not all start new segments at once.",
        )
        .optional()
        .synonym("log.roll.jitter.ms")
        // Earlier releases stored the value without reading it.
        .fill(|s, v| s.log.segment_jitter_ms = v.parse().unwrap_or(0)),
    key("segment.ms", V::V1, at_least(1), "604800000")
        .doc("A segment is closed after this many milliseconds even if it is not full.")
        .node_default(Local, "log.roll.ms")
        .fill(|s, v| s.log.segment_ms = number(v)),
    key(UNCLEAN_LEADER_ELECTION_ENABLE, V::V1, Boolean, "false")
        .doc(
            "Whether a replica that may lack acknowledged records can become the leader when no \
            other replica is left.",
        )
        .fill(|s, v| s.unclean_leader_election = v == "true"),
];

/// Keys that Kafka has (or had until version 4) and that have no effect here, in alphabetical order.
pub const STORED_CONFIGS: &[ConfigKey] = &[
    key("compression.lz4.level", V::V2, between(1, 17), "9"),
    key("file.delete.delay.ms", V::V2, at_least(0), "60000").synonym("log.segment.delete.delay.ms"),
    key("flush.messages", V::V2, at_least(1), "9223372036854775807").synonym("log.flush.interval.messages"),
    key("follower.replication.throttled.replicas", V::V2, Text, "").list(),
    key("leader.replication.throttled.replicas", V::V2, Text, "").list(),
    key("message.downconversion.enable", V::V2, Boolean, "true"),
    key("message.format.version", V::V2, Text, "3.0-IV1"),
    key("preallocate", V::V2, Boolean, "false").synonym("log.preallocate"),
    key("remote.copy.lag.bytes", V::V4, at_least(-1), "-1").synonym("log.remote.copy.lag.bytes"),
    key("remote.copy.lag.ms", V::V4, at_least(-1), "0").synonym("log.remote.copy.lag.ms"),
    key("segment.index.bytes", V::V2, between(4, i32::MAX), "10485760").synonym("log.index.size.max.bytes"),
];

/// Starts a row. Without further calls the key is stored and has no effect.
const fn key(name: &'static str, since: V, kind: ConfigKind, default: &'static str) -> ConfigKey {
    ConfigKey {
        name,
        since,
        kind,
        default,
        documentation: "Stored without effect, for tools that set it.",
        is_list: false,
        is_optional: false,
        limits: None,
        broker_key: name,
        node_default: None,
        refuses: None,
        fill: |_, _| {},
    }
}

impl ConfigKey {
    const fn doc(self, documentation: &'static str) -> Self {
        Self { documentation, ..self }
    }

    const fn list(self) -> Self {
        Self { is_list: true, ..self }
    }

    const fn optional(self) -> Self {
        Self { is_optional: true, ..self }
    }

    const fn limited(self, min: i64, max: i64) -> Self {
        Self { limits: Some((min, max)), ..self }
    }

    const fn synonym(self, broker_key: &'static str) -> Self {
        Self { broker_key, ..self }
    }

    const fn node_default(self, scope: NodeDefault, broker_key: &'static str) -> Self {
        Self { node_default: Some(scope), broker_key, ..self }
    }

    const fn refuses(self, check: RecordCheck) -> Self {
        Self { refuses: Some(check), ..self }
    }

    const fn fill(self, fill: fn(&mut TopicSettings, &str)) -> Self {
        Self { fill, ..self }
    }
}

const fn at_least(min: i64) -> ConfigKind {
    ConfigKind::Number { min, max: i64::MAX }
}

const fn between(min: i32, max: i32) -> ConfigKind {
    ConfigKind::Number { min: min as i64, max: max as i64 }
}

/// Reads a limit, for which the largest number means none.
fn limit(value: &str) -> Option<i64> {
    value.parse().ok().filter(|limit| (0..i64::MAX).contains(limit))
}

fn number(value: &str) -> i64 {
    value.parse().expect("agreed values are valid")
}
