//! Topic configurations, with Kafka's keys, types and defaults where Kafka has the key. `apply` checks them
//! with [`validate`]; the rest of the broker reads them as [`TopicSettings`].
//!
//! Kafka's other keys ([`STORED_CONFIGS`]) are accepted and stored without effect, because tools set them
//! together with keys that matter, and a refusal would reject the whole request. [`has_effect`] distinguishes
//! the two.
//!
//! A number has Kafka's range, and is stored as it was declared, because tools compare it with their own. If the broker
//! supports less, the number is limited where it is used: see [`in_effect`].

mod cluster_defaults;
mod queues;
mod schema_ids;
mod table;
mod tiers;

use crate::image::TopicConfigs;
use crate::rejection::Rejection;
use crate::tier::TIERS_SINCE;
use crate::version::MetadataVersion;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use strandline_record::{Compression, DedupKey, IntakeRules, LogConfig};

pub use crate::version::{
    CLUSTER_DEFAULTS_SINCE, DECLARED_NUMBERS_SINCE, INTAKE_SINCE, MIN_INSYNC_LIMITED_SINCE,
};
pub use cluster_defaults::with_node_default;
pub use queues::check_dead_letters;
pub(crate) use queues::check_delay_change;
pub use schema_ids::{SubjectNameStrategy, checks_schema_ids};
pub use strandline_record::FlushMode;
pub use table::*;
pub(crate) use tiers::is_set;
pub use tiers::{TierSettings, is_tiered};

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
    /// Whether Kafka's clients can append to the value and subtract from it.
    pub is_list: bool,
    /// Set for a key that had no effect in an earlier release, see [`is_optional`].
    is_optional: bool,
    /// The smallest and the largest number that can be in effect, if `kind` accepts more. Metadata versions before
    /// [`DECLARED_NUMBERS_SINCE`] reject all other numbers, so these limits must not change.
    pub limits: Option<(i64, i64)>,
    /// The broker key that is this key's default. DescribeConfigs lists it as a synonym.
    pub broker_key: &'static str,
    /// Set if a node's configuration has `broker_key`.
    pub node_default: Option<NodeDefault>,
    /// Set if the key can make a leader refuse a record. The default refuses none.
    pub refuses: Option<RecordCheck>,
    /// Writes a valid value into the settings.
    fill: fn(&mut TopicSettings, &str),
}

/// The property of a single record for which a leader may refuse it, and with it the whole batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordCheck {
    /// The header `deliver-at`.
    DeliveryTime,
    /// A compacted topic needs a key.
    MissingKey,
    SchemaId,
    /// The size after decompression.
    Size,
    Timestamp,
}

/// How a node's default applies to topics that do not set the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeDefault {
    /// Each node uses its own value, as in Kafka.
    Local,
    /// The value is stored with the topic, because elections and acknowledgements depend on it and every node
    /// must see the same one.
    Agreed,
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

/// Whether a key with this value has an effect, or is only stored.
pub fn has_effect(key: &str, _value: &str) -> bool {
    TOPIC_CONFIGS.iter().any(|row| row.name == key)
}

/// Returns the keys that can make a leader refuse a record because of `check`.
pub fn keys_that_refuse(check: RecordCheck) -> impl Iterator<Item = &'static str> {
    TOPIC_CONFIGS.iter().filter(move |row| row.refuses == Some(check)).map(|row| row.name)
}

/// Whether a request succeeds without this setting while the cluster's metadata version is too old for it.
pub fn is_optional(key: &str, value: &str) -> bool {
    match key {
        REMOTE_STORAGE_ENABLE => value != "true",
        COMPRESSION_TYPE => value != "producer",
        key => !has_effect(key, value) || row(key).is_some_and(|row| row.is_optional),
    }
}

/// Returns the first metadata version whose `apply` accepts a change of `key` to `value`, or its removal. Every
/// version refuses unknown keys, so they need the first one.
pub fn since(key: &str, value: Option<&str>) -> MetadataVersion {
    match row(key) {
        // The first release accepts one value only.
        Some(row) if row.name == COMPRESSION_TYPE && value.is_some_and(|value| value != "producer") => {
            MetadataVersion::V2
        }
        Some(row) if row.name == CLEANUP_POLICY && value == Some("") => MetadataVersion::V13,
        Some(row) if row.name == REMOTE_STORAGE_ENABLE && value == Some("true") => TIERS_SINCE,
        Some(row) if value.is_some_and(|value| row.in_effect(value) != value) => DECLARED_NUMBERS_SINCE,
        Some(row) => row.since,
        None => MetadataVersion::V1,
    }
}

/// Returns the value with which the broker works if `key` is set to `value`: for a number beyond the key's
/// [limits](ConfigKey::limits) the nearest limit, and otherwise `value` itself.
pub fn in_effect<'a>(key: &str, value: &'a str) -> Cow<'a, str> {
    row(key).map_or(value.into(), |row| row.in_effect(value))
}

/// Returns the value to store in a cluster of this metadata version. Nodes of earlier releases reject a number beyond
/// the key's limits, so it is stored as the value [`in_effect`] until the cluster has been upgraded.
pub fn storable<'a>(key: &str, value: &'a str, version: MetadataVersion) -> Cow<'a, str> {
    if version >= DECLARED_NUMBERS_SINCE { value.into() } else { in_effect(key, value) }
}

/// Like [`find`], without the search for a similar key.
pub fn row(key: &str) -> Option<&'static ConfigKey> {
    TOPIC_CONFIGS.iter().chain(STORED_CONFIGS).find(|row| row.name == key)
}

/// Returns the definition of `key`. The error for an unknown key suggests the most similar existing one.
pub fn find(key: &str) -> Result<&'static ConfigKey, Rejection> {
    row(key).ok_or_else(|| unknown_key(key, TOPIC_CONFIGS.iter().chain(STORED_CONFIGS).map(|row| row.name)))
}

/// The first words of the reason for which a key that does not exist is rejected.
pub const UNKNOWN_KEY: &str = "unknown configuration key";

pub(crate) fn unknown_key(key: &str, known: impl Iterator<Item = &'static str>) -> Rejection {
    // The distance is at least the difference of the lengths, and a long key would take long to compare.
    // By its letters alone, `retention.hours` is nearest to `retention.bytes`.
    let compared = match key.rsplit_once('.') {
        Some((stem, "seconds" | "minutes" | "hours" | "days")) => format!("{stem}.ms"),
        _ => key.to_owned(),
    };
    let length = compared.chars().count();
    let nearest = known
        .filter(|name| name.len().abs_diff(length) <= length.max(6) / 2)
        .map(|name| (strsim::osa_distance(&compared, name), name))
        .min()
        .filter(|(distance, _)| *distance <= length.max(6) / 2);
    let hint = nearest.map(|(_, name)| format!("; did you mean {name}?{}", unit_of(name)));
    let hint = hint.unwrap_or_default();
    invalid(key, format!("{UNKNOWN_KEY}{hint}"))
}

/// Names the unit of a suggested key. Renaming `retention.hours=168` alone would keep records for 168 ms.
fn unit_of(key: &str) -> &'static str {
    match key.rsplit('.').next() {
        Some("ms") => " Its value is in milliseconds",
        Some("bytes") => " Its value is in bytes",
        _ => "",
    }
}

/// Checks that all keys exist and that all values are valid together.
pub fn validate(configs: &TopicConfigs) -> Result<(), Rejection> {
    configs.iter().try_for_each(|(key, value)| find(key)?.check(value))?;
    let get = |key| effective(configs, key).expect("a key of the table");
    let number = |key| get(key).parse::<i64>().expect("checked above");
    let min = number(MIN_COMPACTION_LAG_MS);
    let max = number(MAX_COMPACTION_LAG_MS);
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
    tiers::check(configs)?;
    queues::check_delays(configs)
}

/// Longest name of a header used as idempotency key, in bytes.
const HEADER_NAME_MAX: usize = 255;
/// Longest value of [`ConfigKind::Text`], in bytes: lists of throttled replicas grow with the partitions.
const TEXT_MAX: usize = 64 << 10;

pub(crate) fn dedup_key(value: &str) -> Option<DedupKey> {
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
    row(key).map_or(ConfigKind::Text, |row| row.kind).normalize(value)
}

impl ConfigKey {
    /// Checks whether `value` is valid for this key.
    pub fn check(&self, value: &str) -> Result<(), Rejection> {
        if self.is_list && value.is_empty() { Ok(()) } else { self.kind.check(self.name, value) }
    }

    fn in_effect<'a>(&self, value: &'a str) -> Cow<'a, str> {
        let Some((min, max)) = self.limits else { return value.into() };
        match value.parse::<i64>() {
            Ok(number) if !(min..=max).contains(&number) => number.clamp(min, max).to_string().into(),
            _ => value.into(),
        }
    }
}

impl ConfigKind {
    pub(crate) fn normalize(self, value: &str) -> Arc<str> {
        let value = match self {
            ConfigKind::Boolean => value.trim().to_ascii_lowercase(),
            ConfigKind::Choice(_) => value.split(',').map(str::trim).collect::<Vec<_>>().join(","),
            ConfigKind::Number { .. } | ConfigKind::Ratio => value.trim().to_owned(),
            ConfigKind::DedupKey | ConfigKind::Text => value.to_owned(),
        };
        value.into()
    }

    pub(crate) fn check(self, key: &str, value: &str) -> Result<(), Rejection> {
        let refused = |expected: &dyn fmt::Display| Err(invalid(key, format!("'{value}' is not {expected}")));
        match self {
            ConfigKind::Number { min, max } => match value.parse::<i64>() {
                Ok(n) if (min..=max).contains(&n) => Ok(()),
                Ok(_) => refused(&format_args!("between {min} and {max}")),
                Err(_) if key.ends_with(".ms") => refused(&"a whole number, or a time in ms, s, min, h or d"),
                Err(_) if key.ends_with(".bytes") => {
                    refused(&"a whole number, or a size such as 64MiB or 1GB")
                }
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
                Err(invalid(key, format!("the value is longer than {TEXT_MAX} bytes")))
            }
            ConfigKind::Text => Ok(()),
        }
    }
}

pub(crate) fn invalid(key: &str, reason: String) -> Rejection {
    Rejection::InvalidConfig { key: key.to_owned(), reason }
}

/// The effective configuration of a topic's partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicSettings {
    pub log: LogConfig,
    pub intake: IntakeRules,
    /// Whether `cleanup.policy` contains `delete`. Otherwise the log has no retention limits.
    pub deletes: bool,
    /// The effective minimum, which is at most the number of replicas.
    pub min_insync_replicas: usize,
    pub unclean_leader_election: bool,
    /// Whether `errors.deadletterqueue.group.enable` is set, and the topic is not compacted.
    pub takes_dead_letters: bool,
    /// Set if the topic is tiered.
    pub tier: Option<TierSettings>,
}

impl TopicSettings {
    /// Whether new batches are compressed, or their timestamps limited.
    pub fn has_intake_rules(&self) -> bool {
        self.intake != IntakeRules::default()
    }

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
        let mut settings = Self { tier: tiers::settings(configs), ..Self::default() };
        for row in TOPIC_CONFIGS {
            let value = configs.get(row.name).or_else(|| defaults.get(row.name));
            let value = value.map_or(row.default, |value| value);
            (row.fill)(&mut settings, &row.in_effect(value));
        }
        // The row of gzip's level comes before that of the codec.
        settings.intake.level = match settings.intake.codec {
            Some(Compression::Gzip) => {
                configs.get(GZIP_LEVEL).and_then(|level| level.parse::<u8>().ok()).map(i32::from)
            }
            Some(Compression::Zstd) => configs.get(ZSTD_LEVEL).and_then(|level| level.parse().ok()),
            _ => None,
        };
        settings.min_insync_replicas = settings.min_insync_replicas.min(replication.max(1));
        settings
    }
}

/// The value of `key` for a topic, or its built-in default; `None` if there is no such key.
pub fn effective<'a>(configs: &'a TopicConfigs, key: &str) -> Option<&'a str> {
    Some(configs.get(key).map_or(row(key)?.default, |value| value))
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
