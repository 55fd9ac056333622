//! Topic configurations, with Kafka's keys, types and defaults where Kafka has the key. `apply` checks them
//! with [`validate`]; the rest of the broker reads them as [`TopicSettings`].
//!
//! Kafka's other keys ([`STORED_CONFIGS`]) are accepted and stored without effect, because tools set them
//! together with keys that matter, and a refusal would reject the whole request. [`has_effect`] distinguishes
//! the two.

mod schema_ids;

use crate::image::TopicConfigs;
use crate::rejection::Rejection;
use crate::version::MetadataVersion;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

pub use schema_ids::{
    KEY_SCHEMA_VALIDATION, KEY_SUBJECT_NAME_STRATEGY, SubjectNameStrategy, VALUE_SCHEMA_VALIDATION,
    VALUE_SUBJECT_NAME_STRATEGY, checks_schema_ids,
};
pub use strandline_record::{DedupKey, FlushMode, TimestampType};

pub const CLEANUP_POLICY: &str = "cleanup.policy";
pub const COMPRESSION_TYPE: &str = "compression.type";
pub const DEDUP_KEY: &str = "dedup.key";
pub const DEDUP_WINDOW_MS: &str = "dedup.window.ms";
pub const DELETE_RETENTION_MS: &str = "delete.retention.ms";
pub const FLUSH: &str = "flush";
pub const FLUSH_MS: &str = "flush.ms";
pub const INDEX_INTERVAL_BYTES: &str = "index.interval.bytes";
pub const MAX_COMPACTION_LAG_MS: &str = "max.compaction.lag.ms";
pub const MAX_MESSAGE_BYTES: &str = "max.message.bytes";
pub const MESSAGE_TIMESTAMP_TYPE: &str = "message.timestamp.type";
pub const MIN_CLEANABLE_DIRTY_RATIO: &str = "min.cleanable.dirty.ratio";
pub const MIN_COMPACTION_LAG_MS: &str = "min.compaction.lag.ms";
pub const MIN_INSYNC_REPLICAS: &str = "min.insync.replicas";
pub const RETENTION_BYTES: &str = "retention.bytes";
pub const RETENTION_MS: &str = "retention.ms";
pub const SEGMENT_BYTES: &str = "segment.bytes";
pub const SEGMENT_MS: &str = "segment.ms";
pub const UNCLEAN_LEADER_ELECTION_ENABLE: &str = "unclean.leader.election.enable";

/// Definition of one configuration key.
#[derive(Clone, Copy, Debug)]
pub struct ConfigKey {
    pub name: &'static str,
    /// The first metadata version whose `apply` accepts the key. Nodes of earlier releases reject the whole
    /// command, so every node must reject it until the cluster uses this version.
    pub since: MetadataVersion,
    pub kind: ConfigKind,
    pub default: &'static str,
    pub documentation: &'static str,
}

/// Type of a configuration value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigKind {
    /// Whole number between `min` and `max`, both inclusive.
    Number { min: i64, max: i64 },
    /// Decimal fraction from 0 to 1, with a precision of six digits.
    Ratio,
    /// `true` or `false`.
    Boolean,
    /// One of these values.
    Choice(&'static [&'static str]),
    /// `none`, `key`, or `header:` followed by a name.
    DedupKey,
    /// Any text up to [`TEXT_MAX`] bytes.
    Text,
}

impl fmt::Display for ConfigKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ConfigKind::Number { .. } => f.write_str("number"),
            ConfigKind::Ratio => f.write_str("ratio"),
            ConfigKind::Boolean => f.write_str("boolean"),
            ConfigKind::Choice(words) => f.write_str(&words.join("|")),
            ConfigKind::DedupKey => f.write_str("none|key|header:NAME"),
            ConfigKind::Text => f.write_str("text"),
        }
    }
}

/// Every key that has an effect, in alphabetical order.
pub const TOPIC_CONFIGS: &[ConfigKey] = &[
    ConfigKey {
        name: CLEANUP_POLICY,
        since: MetadataVersion::V1,
        kind: ConfigKind::Choice(&["delete", "compact", "compact,delete", "delete,compact"]),
        default: "delete",
        documentation: "What happens to old segments. delete: removed once they exceed the retention time or \
            size. compact: only the last record of each key is kept; records without a key are refused. \
            Both can be combined.",
    },
    ConfigKey {
        name: COMPRESSION_TYPE,
        since: MetadataVersion::V1,
        kind: ConfigKind::Choice(&["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"]),
        default: "producer",
        documentation: "Batches are stored as the producer compressed them. Values other than producer are \
            stored without effect.",
    },
    schema_ids::validation(
        KEY_SCHEMA_VALIDATION,
        "Whether records are refused unless their key is null or has the id of a schema that is registered \
            under the subject of confluent.key.subject.name.strategy. Only the id is checked, not the data.",
    ),
    schema_ids::strategy(
        KEY_SUBJECT_NAME_STRATEGY,
        "The subject of the keys' schemas. TopicNameStrategy: TOPIC-key. RecordNameStrategy: the full name \
            of the schema's record. TopicRecordNameStrategy: TOPIC- and that name.",
    ),
    schema_ids::validation(
        VALUE_SCHEMA_VALIDATION,
        "Whether records are refused unless their value is null or has the id of a schema that is registered \
            under the subject of confluent.value.subject.name.strategy. Only the id is checked, not the data.",
    ),
    schema_ids::strategy(
        VALUE_SUBJECT_NAME_STRATEGY,
        "The subject of the values' schemas. TopicNameStrategy: TOPIC-value. RecordNameStrategy: the full \
            name of the schema's record. TopicRecordNameStrategy: TOPIC- and that name.",
    ),
    ConfigKey {
        name: DEDUP_KEY,
        since: MetadataVersion::V1,
        kind: ConfigKind::DedupKey,
        default: "none",
        documentation: "Which part of a record identifies duplicates. key: the record's key. header:NAME: \
            the value of the first header with that name. A duplicate in the same partition within \
            dedup.window.ms is not appended, and its sender gets the offset of the first record. Records \
            without this part are always appended. Cannot be combined with compaction.",
    },
    ConfigKey {
        name: DEDUP_WINDOW_MS,
        since: MetadataVersion::V1,
        kind: ConfigKind::Number { min: 1, max: i64::MAX },
        default: "86400000",
        documentation: "Time in milliseconds for which an idempotency key (dedup.key) is remembered after \
            its record. Shorter if the record is removed earlier, or if there are more keys than the \
            broker's dedup.max.keys; slightly longer after a restart.",
    },
    ConfigKey {
        name: DELETE_RETENTION_MS,
        since: MetadataVersion::V1,
        kind: ConfigKind::Number { min: 0, max: i64::MAX },
        default: "86400000",
        documentation: "Time in milliseconds for which a tombstone (a record without a value) is kept after \
            compaction has removed the records that it deletes. A consumer that reads everything within \
            this time sees the deletion.",
    },
    ConfigKey {
        name: FLUSH,
        since: MetadataVersion::V1,
        kind: ConfigKind::Choice(&["ack", "interval", "os"]),
        default: "ack",
        documentation: "When records are made durable. ack: before they are acknowledged, on every in-sync \
            replica. interval: every flush.ms. os: when the operating system writes them. With interval and \
            os, a power loss on all in-sync replicas at once can lose acknowledged records.",
    },
    ConfigKey {
        name: FLUSH_MS,
        since: MetadataVersion::V1,
        kind: ConfigKind::Number { min: 1, max: i64::MAX },
        default: "1000",
        documentation: "Longest time in milliseconds for which a record stays unsynced with flush=interval.",
    },
    ConfigKey {
        name: INDEX_INTERVAL_BYTES,
        since: MetadataVersion::V1,
        kind: ConfigKind::Number { min: 512, max: i32::MAX as i64 },
        default: "4096",
        documentation: "Bytes of log between two entries of the offset index.",
    },
    ConfigKey {
        name: MAX_COMPACTION_LAG_MS,
        since: MetadataVersion::V1,
        kind: ConfigKind::Number { min: 1, max: i64::MAX },
        default: "9223372036854775807",
        documentation: "Longest time in milliseconds for which a record waits for compaction, even if there \
            is little to compact.",
    },
    ConfigKey {
        name: MAX_MESSAGE_BYTES,
        since: MetadataVersion::V1,
        kind: ConfigKind::Number { min: 1024, max: 60 << 20 },
        default: "1048588",
        documentation: "Largest accepted record batch in bytes, compressed and including its header. At most \
            60 MiB, because requests are limited to 64 MiB.",
    },
    ConfigKey {
        name: MESSAGE_TIMESTAMP_TYPE,
        since: MetadataVersion::V1,
        kind: ConfigKind::Choice(&["CreateTime", "LogAppendTime"]),
        default: "CreateTime",
        documentation: "Whether records keep the producer's timestamp (CreateTime) or get the leader's when \
            appended (LogAppendTime).",
    },
    ConfigKey {
        name: MIN_CLEANABLE_DIRTY_RATIO,
        since: MetadataVersion::V1,
        kind: ConfigKind::Ratio,
        default: "0.5",
        documentation: "A partition is compacted when more than this fraction of its closed segments has not \
            been compacted yet. Lower values cost more disk work, higher values leave more superseded \
            records.",
    },
    ConfigKey {
        name: MIN_COMPACTION_LAG_MS,
        since: MetadataVersion::V1,
        kind: ConfigKind::Number { min: 0, max: i64::MAX },
        default: "0",
        documentation: "Time in milliseconds for which every record is kept, superseded or not.",
    },
    ConfigKey {
        name: MIN_INSYNC_REPLICAS,
        since: MetadataVersion::V1,
        kind: ConfigKind::Number { min: 1, max: 1000 },
        default: "2",
        documentation: "In-sync replicas needed to accept and acknowledge writes with acks=all. Limited to \
            the number of replicas, so it is 1 for a topic with one replica.",
    },
    ConfigKey {
        name: RETENTION_BYTES,
        since: MetadataVersion::V1,
        kind: ConfigKind::Number { min: -1, max: i64::MAX },
        default: "-1",
        documentation: "The oldest segments are removed while the partition is larger than this many bytes; \
            -1: no limit.",
    },
    ConfigKey {
        name: RETENTION_MS,
        since: MetadataVersion::V1,
        kind: ConfigKind::Number { min: -1, max: i64::MAX },
        default: "604800000",
        documentation: "Segments are removed when all their records are older than this many milliseconds; \
            -1: never.",
    },
    ConfigKey {
        name: SEGMENT_BYTES,
        since: MetadataVersion::V1,
        kind: ConfigKind::Number { min: 4096, max: i32::MAX as i64 },
        default: "1073741824",
        documentation: "A segment is closed before it would exceed this many bytes.",
    },
    ConfigKey {
        name: SEGMENT_MS,
        since: MetadataVersion::V1,
        kind: ConfigKind::Number { min: 1, max: i64::MAX },
        default: "604800000",
        documentation: "A segment is closed after this many milliseconds even if it is not full.",
    },
    ConfigKey {
        name: UNCLEAN_LEADER_ELECTION_ENABLE,
        since: MetadataVersion::V1,
        kind: ConfigKind::Boolean,
        default: "false",
        documentation: "Whether a replica that may lack acknowledged records can become the leader when no \
            other replica is left.",
    },
];

const fn stored(name: &'static str, kind: ConfigKind, default: &'static str) -> ConfigKey {
    stored_since(MetadataVersion::V2, name, kind, default)
}

const fn stored_since(
    since: MetadataVersion,
    name: &'static str,
    kind: ConfigKind,
    default: &'static str,
) -> ConfigKey {
    let documentation = "Stored without effect, for tools that set it.";
    ConfigKey { name, since, kind, default, documentation }
}

const MS: ConfigKind = ConfigKind::Number { min: 0, max: i64::MAX };
const FROM_MINUS_ONE: ConfigKind = ConfigKind::Number { min: -1, max: i64::MAX };

/// Keys that Kafka has (or had until version 4) and that have no effect here, in alphabetical order.
///
/// Tiered storage cannot be enabled; Kafka brokers without it refuse that too.
pub const STORED_CONFIGS: &[ConfigKey] = &[
    stored("compression.gzip.level", ConfigKind::Number { min: -1, max: 9 }, "-1"),
    stored("compression.lz4.level", ConfigKind::Number { min: 1, max: 17 }, "9"),
    stored("compression.zstd.level", ConfigKind::Number { min: -131_072, max: 22 }, "3"),
    stored_since(MetadataVersion::V4, "errors.deadletterqueue.group.enable", ConfigKind::Boolean, "false"),
    stored("file.delete.delay.ms", MS, "60000"),
    stored("flush.messages", ConfigKind::Number { min: 1, max: i64::MAX }, "9223372036854775807"),
    stored("follower.replication.throttled.replicas", ConfigKind::Text, ""),
    stored("leader.replication.throttled.replicas", ConfigKind::Text, ""),
    stored("local.retention.bytes", ConfigKind::Number { min: -2, max: i64::MAX }, "-2"),
    stored("local.retention.ms", ConfigKind::Number { min: -2, max: i64::MAX }, "-2"),
    stored_since(
        MetadataVersion::V4,
        "max.decompressed.message.bytes",
        ConfigKind::Number { min: 1, max: i32::MAX as i64 },
        "2147483639",
    ),
    stored("message.downconversion.enable", ConfigKind::Boolean, "true"),
    stored("message.format.version", ConfigKind::Text, "3.0-IV1"),
    // Kafka 4 has an hour. No timestamp is refused here, and the default says so.
    stored("message.timestamp.after.max.ms", MS, "9223372036854775807"),
    stored("message.timestamp.before.max.ms", MS, "9223372036854775807"),
    stored("message.timestamp.difference.max.ms", MS, "9223372036854775807"),
    stored("preallocate", ConfigKind::Boolean, "false"),
    stored_since(MetadataVersion::V4, "remote.copy.lag.bytes", FROM_MINUS_ONE, "-1"),
    stored_since(MetadataVersion::V4, "remote.copy.lag.ms", FROM_MINUS_ONE, "0"),
    stored("remote.log.copy.disable", ConfigKind::Boolean, "false"),
    stored("remote.log.delete.on.disable", ConfigKind::Boolean, "false"),
    stored("remote.storage.enable", ConfigKind::Choice(&["false"]), "false"),
    stored("segment.index.bytes", ConfigKind::Number { min: 4, max: i32::MAX as i64 }, "10485760"),
    stored("segment.jitter.ms", MS, "0"),
];

/// The first version that limits a topic's own `min.insync.replicas` to the number of replicas. Before, only the
/// default is limited.
pub const MIN_INSYNC_LIMITED_SINCE: MetadataVersion = MetadataVersion::V2;

/// Whether a key with this value has an effect, or is only stored.
pub fn has_effect(key: &str, value: &str) -> bool {
    match key {
        COMPRESSION_TYPE => value == "producer",
        key => TOPIC_CONFIGS.iter().any(|row| row.name == key),
    }
}

/// Returns the first metadata version whose `apply` accepts a change of `key` to `value`, or its removal. Every
/// version refuses unknown keys, so they need the first one.
pub fn since(key: &str, value: Option<&str>) -> MetadataVersion {
    match row(key) {
        // The first release accepts one value only.
        Some(row) if row.name == COMPRESSION_TYPE && value.is_some_and(|value| !has_effect(key, value)) => {
            MetadataVersion::V2
        }
        Some(row) => row.since,
        None => MetadataVersion::V1,
    }
}

fn row(key: &str) -> Option<&'static ConfigKey> {
    TOPIC_CONFIGS.iter().chain(STORED_CONFIGS).find(|row| row.name == key)
}

/// Returns the definition of `key`. The error for an unknown key suggests the most similar existing one.
pub fn find(key: &str) -> Result<&'static ConfigKey, Rejection> {
    row(key).ok_or_else(|| {
        let nearest = TOPIC_CONFIGS
            .iter()
            .chain(STORED_CONFIGS)
            .map(|row| (strsim::osa_distance(key, row.name), row.name))
            .min()
            .filter(|(distance, _)| *distance <= key.chars().count().max(6) / 2);
        let hint = nearest.map(|(_, name)| format!("; did you mean {name}?")).unwrap_or_default();
        invalid(key, format!("unknown configuration key{hint}"))
    })
}

/// Checks that all keys exist and that all values are valid together.
pub fn validate(configs: &TopicConfigs) -> Result<(), Rejection> {
    configs.iter().try_for_each(|(key, value)| find(key)?.check(value))?;
    let get = |key| effective(configs, key).expect("a key of the table");
    let number = |key| get(key).parse::<i64>().expect("checked above");
    let (min, max) = (number(MIN_COMPACTION_LAG_MS), number(MAX_COMPACTION_LAG_MS));
    if min > max {
        let reason = format!("{min} is more than {MAX_COMPACTION_LAG_MS} ({max})");
        return Err(invalid(MIN_COMPACTION_LAG_MS, reason));
    }
    if dedup_key(get(DEDUP_KEY)).is_some() && get(CLEANUP_POLICY).contains("compact") {
        let reason = format!(
            "cannot be combined with {CLEANUP_POLICY}=compact, which removes the records that deduplication needs"
        );
        return Err(invalid(DEDUP_KEY, reason));
    }
    Ok(())
}

/// Longest name of a header used as idempotency key, in bytes.
const HEADER_NAME_MAX: usize = 255;
/// Longest value of [`ConfigKind::Text`], in bytes: lists of throttled replicas grow with the partitions.
const TEXT_MAX: usize = 64 << 10;

fn dedup_key(value: &str) -> Option<DedupKey> {
    match value.strip_prefix("header:") {
        Some(name) => Some(DedupKey::Header(name.into())),
        None => (value == "key").then_some(DedupKey::Key),
    }
}

/// Parses a fraction from 0 to 1 into millionths.
fn millionths(value: &str) -> Option<u32> {
    let ratio = value.parse::<f64>().ok().filter(|ratio| (0.0..=1.0).contains(ratio))?;
    Some((ratio * 1e6).round() as u32)
}

/// Returns a value in its stored form: without spaces around it or its elements, and booleans in lower case.
/// The value of an unknown key is not changed.
pub fn normalize(key: &str, value: &str) -> Arc<str> {
    let value = match row(key).map(|row| row.kind) {
        Some(ConfigKind::Boolean) => value.trim().to_ascii_lowercase(),
        Some(ConfigKind::Choice(_)) => value.split(',').map(str::trim).collect::<Vec<_>>().join(","),
        Some(ConfigKind::Number { .. } | ConfigKind::Ratio) => value.trim().to_owned(),
        Some(ConfigKind::DedupKey | ConfigKind::Text) | None => value.to_owned(),
    };
    value.into()
}

impl ConfigKey {
    /// Checks whether `value` is valid for this key.
    pub fn check(&self, value: &str) -> Result<(), Rejection> {
        let refused =
            |expected: &dyn fmt::Display| Err(invalid(self.name, format!("'{value}' is not {expected}")));
        match self.kind {
            ConfigKind::Number { min, max } => match value.parse::<i64>() {
                Ok(n) if (min..=max).contains(&n) => Ok(()),
                Ok(_) => refused(&format_args!("between {min} and {max}")),
                Err(_) => refused(&"a whole number"),
            },
            ConfigKind::Ratio if millionths(value).is_some() => Ok(()),
            ConfigKind::Ratio => refused(&"a number between 0 and 1"),
            ConfigKind::Boolean if value == "true" || value == "false" => Ok(()),
            ConfigKind::Boolean => refused(&"true or false"),
            ConfigKind::Choice(words) if words.contains(&value) => Ok(()),
            ConfigKind::Choice(words) => refused(&format_args!("one of: {}", words.join(", "))),
            ConfigKind::DedupKey => match dedup_key(value) {
                Some(DedupKey::Header(name)) if name.is_empty() || name.len() > HEADER_NAME_MAX => {
                    refused(&format_args!("header: with a name of 1 to {HEADER_NAME_MAX} bytes"))
                }
                None if value != "none" => refused(&"one of: none, key, header:NAME"),
                _ => Ok(()),
            },
            ConfigKind::Text if value.len() > TEXT_MAX => {
                Err(invalid(self.name, format!("the value is longer than {TEXT_MAX} bytes")))
            }
            ConfigKind::Text => Ok(()),
        }
    }
}

fn invalid(key: &str, reason: String) -> Rejection {
    Rejection::InvalidConfig { key: key.to_owned(), reason }
}

/// Compaction settings of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompactionSettings {
    pub min_lag_ms: u64,
    pub max_lag_ms: u64,
    pub delete_retention_ms: u64,
    /// `min.cleanable.dirty.ratio` in millionths.
    pub min_dirty_ppm: u32,
}

/// Settings of a topic's idempotency keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DedupSettings {
    pub key: DedupKey,
    pub window_ms: u64,
}

/// The effective configuration of a topic's partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicSettings {
    /// Set if `cleanup.policy` contains `compact`.
    pub compaction: Option<CompactionSettings>,
    /// Set if `dedup.key` is not `none`.
    pub dedup: Option<DedupSettings>,
    pub flush: FlushMode,
    pub flush_ms: u64,
    pub index_interval_bytes: u32,
    pub max_message_bytes: u32,
    pub timestamp_type: TimestampType,
    /// The effective minimum, which is at most the number of replicas.
    pub min_insync_replicas: usize,
    /// `None` if there is no limit, or if `cleanup.policy` does not contain `delete`.
    pub retention_bytes: Option<u64>,
    /// `None` if records are kept forever, or if `cleanup.policy` does not contain `delete`.
    pub retention_ms: Option<u64>,
    pub segment_bytes: u32,
    pub segment_ms: u64,
    pub unclean_leader_election: bool,
}

impl TopicSettings {
    /// Reads agreed, and therefore valid, configurations. `replication` is the number of replicas of the
    /// partition, see [`Partition::target_replication`](crate::image::Partition::target_replication).
    ///
    /// # Panics
    /// If a value is invalid, which `apply` and snapshots prevent.
    pub fn from_configs(configs: &TopicConfigs, replication: usize) -> Self {
        static NONE: TopicConfigs = BTreeMap::new();
        Self::with_defaults(configs, &NONE, replication)
    }

    /// Like [`TopicSettings::from_configs`], but with the `min.insync.replicas` of this metadata version. `apply`
    /// and the leaders must use the same one.
    ///
    /// # Panics
    /// If a value is invalid.
    pub fn agreed(version: MetadataVersion, configs: &TopicConfigs, replication: usize) -> Self {
        let mut settings = Self::from_configs(configs, replication);
        let own = configs.get(MIN_INSYNC_REPLICAS).filter(|_| version < MIN_INSYNC_LIMITED_SINCE);
        if let Some(own) = own {
            settings.min_insync_replicas = own.parse().expect("agreed values are valid");
        }
        settings
    }

    /// Like [`TopicSettings::from_configs`], but with a node's own defaults for keys that the topic does not set.
    /// `apply` must not use it, because nodes may have different defaults.
    ///
    /// # Panics
    /// If a value is invalid.
    pub fn with_defaults(configs: &TopicConfigs, defaults: &TopicConfigs, replication: usize) -> Self {
        let values = Values { configs, defaults };
        let min_insync = values.number(MIN_INSYNC_REPLICAS) as usize;
        let policy = values.get(CLEANUP_POLICY);
        let (deletes, compacts) = (policy.contains("delete"), policy.contains("compact"));
        TopicSettings {
            compaction: compacts.then(|| CompactionSettings {
                min_lag_ms: values.number(MIN_COMPACTION_LAG_MS) as u64,
                max_lag_ms: values.number(MAX_COMPACTION_LAG_MS) as u64,
                delete_retention_ms: values.number(DELETE_RETENTION_MS) as u64,
                min_dirty_ppm: millionths(values.get(MIN_CLEANABLE_DIRTY_RATIO))
                    .expect("agreed values are valid"),
            }),
            dedup: dedup_key(values.get(DEDUP_KEY))
                .map(|key| DedupSettings { key, window_ms: values.number(DEDUP_WINDOW_MS) as u64 }),
            flush: match values.get(FLUSH) {
                "ack" => FlushMode::Ack,
                "interval" => FlushMode::Interval,
                "os" => FlushMode::Os,
                other => unreachable!("flush={other}"),
            },
            flush_ms: values.number(FLUSH_MS) as u64,
            index_interval_bytes: values.number(INDEX_INTERVAL_BYTES) as u32,
            max_message_bytes: values.number(MAX_MESSAGE_BYTES) as u32,
            timestamp_type: match values.get(MESSAGE_TIMESTAMP_TYPE) {
                "CreateTime" => TimestampType::CreateTime,
                "LogAppendTime" => TimestampType::LogAppendTime,
                other => unreachable!("message.timestamp.type={other}"),
            },
            min_insync_replicas: min_insync.min(replication.max(1)),
            retention_bytes: u64::try_from(values.number(RETENTION_BYTES)).ok().filter(|_| deletes),
            retention_ms: u64::try_from(values.number(RETENTION_MS)).ok().filter(|_| deletes),
            segment_bytes: values.number(SEGMENT_BYTES) as u32,
            segment_ms: values.number(SEGMENT_MS) as u64,
            unclean_leader_election: values.get(UNCLEAN_LEADER_ELECTION_ENABLE) == "true",
        }
    }
}

/// The value of `key` for a topic, or its built-in default; `None` if there is no such key.
pub fn effective<'a>(configs: &'a TopicConfigs, key: &str) -> Option<&'a str> {
    Some(configs.get(key).map_or(row(key)?.default, |value| value))
}

struct Values<'a> {
    configs: &'a TopicConfigs,
    defaults: &'a TopicConfigs,
}

impl<'a> Values<'a> {
    fn get(&self, key: &str) -> &'a str {
        match self.configs.get(key).or_else(|| self.defaults.get(key)) {
            Some(value) => value,
            None => row(key).expect("a key of the table").default,
        }
    }

    fn number(&self, key: &str) -> i64 {
        self.get(key).parse().expect("agreed values are valid")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_normalized_before_they_are_stored() {
        for (key, written, kept) in [
            (CLEANUP_POLICY, " compact, delete", "compact,delete"),
            (UNCLEAN_LEADER_ELECTION_ENABLE, "TRUE", "true"),
            (RETENTION_MS, " 5000 ", "5000"),
            (DEDUP_KEY, "header:An Id", "header:An Id"),
            ("no.such.key", " As It Is", " As It Is"),
        ] {
            assert_eq!(&*normalize(key, written), kept);
        }
    }
}
