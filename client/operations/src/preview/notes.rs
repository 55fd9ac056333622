//! Explains why a setting of a topic will not have the effect that its name suggests.

use super::settings::Values;
use super::{duration, plural, size};
use strandline_client::TopicConfig;

/// A node begins the documentation of a value without effect with these words.
const STORED_ONLY: &str = "Stored without effect";

/// Returns the notes on the `named` keys. `configs` has the values in force of a topic with this many `replicas`.
pub fn notes(configs: &[TopicConfig], named: &[String], replicas: Option<usize>) -> Vec<String> {
    let values = Values(configs);
    let named = configs.iter().filter(|config| named.contains(&config.name));
    let notes = named.filter_map(|TopicConfig { name, documentation, .. }| {
        let note = match missing_condition(values, name) {
            _ if documentation.starts_with(STORED_ONLY) => {
                "is stored for Kafka's tools, and has no effect".to_owned()
            }
            Some(condition) => format!("has no effect without {condition}"),
            None => limitation(values, name, replicas)?,
        };
        Some(format!("{name} {note}."))
    });
    notes.collect()
}

/// The setting that a key depends on, if the topic lacks it.
fn missing_condition(values: Values<'_>, key: &str) -> Option<&'static str> {
    let needs = |setting: &'static str| {
        let is_met = setting.split_once('=').is_some_and(|(key, value)| values.is(key, value));
        (is_met, setting)
    };
    let (is_met, condition) = match key {
        "retention.ms" | "retention.bytes" => {
            (values.has_policy("delete") || values.limit(key).is_none(), "delete in cleanup.policy")
        }
        "delete.retention.ms"
        | "max.compaction.lag.ms"
        | "min.cleanable.dirty.ratio"
        | "min.compaction.lag.ms" => (values.has_policy("compact"), "compact in cleanup.policy"),
        "dedup.window.ms" => (!values.is("dedup.key", "none"), "dedup.key"),
        "local.retention.ms" | "local.retention.bytes" | "remote.log.copy.disable" => {
            needs("remote.storage.enable=true")
        }
        "flush.ms" => needs("flush=interval"),
        "compression.gzip.level" => needs("compression.type=gzip"),
        "compression.zstd.level" => needs("compression.type=zstd"),
        "confluent.key.subject.name.strategy" => needs("confluent.key.schema.validation=true"),
        "confluent.value.subject.name.strategy" => needs("confluent.value.schema.validation=true"),
        _ if key.starts_with("message.timestamp.") && key.ends_with(".max.ms") => {
            needs("message.timestamp.type=CreateTime")
        }
        _ => return None,
    };
    (!is_met).then_some(condition)
}

/// The way in which other settings limit the effect of a key.
fn limitation(values: Values<'_>, key: &str, replicas: Option<usize>) -> Option<String> {
    let own = values.limit(key);
    let segment_ms = values.limit("segment.ms");
    let segment_bytes = values.limit("segment.bytes");
    Some(match key {
        "retention.ms" if own? < values.max_age_ms()? => {
            format!("is extended by delivery.delay.max.ms, so records stay for {}", duration(values.max_age_ms()?))
        }
        "retention.ms" if own? < segment_ms? && !values.is_tiered() => format!(
            "lets records expire after {}. While writes continue, they may stay until their segment closes; lower \
             segment.ms from {} to delete them sooner",
            duration(own?),
            duration(segment_ms?)
        ),
        "retention.bytes" if own? < segment_bytes? && !values.is_tiered() => format!(
            "deletes only closed segments, so each partition may hold up to {} more; lower segment.bytes to stay near \
             the limit",
            size(segment_bytes?)
        ),
        "local.retention.ms" | "dedup.window.ms" if own? > values.max_age_ms()? => {
            format!("is limited by retention.ms, which deletes records after {}", duration(values.max_age_ms()?))
        }
        "local.retention.bytes" if own? > values.max_bytes()? => {
            format!("is limited by retention.bytes, which deletes records beyond {}", size(values.max_bytes()?))
        }
        "min.insync.replicas" if own? > replicas? as i64 => {
            format!("is limited to the topic's {}", plural(replicas? as i64, "replica"))
        }
        "cleanup.policy" if values.has_policy("compact") && values.limit("max.compaction.lag.ms")? > segment_ms? => {
            format!(
                "compacts only closed segments, and a segment stays open for up to {}; set max.compaction.lag.ms to \
                 compact sooner",
                duration(segment_ms?)
            )
        }
        "errors.deadletterqueue.group.enable" if values.is(key, "true") && values.has_policy("compact") => {
            "has no effect in a compacted topic".to_owned()
        }
        "dedup.key" if values.is(key, "key") => {
            "finds duplicates within a partition, so all producers must use the same partitioner; give clients of \
             librdkafka partitioner=murmur2_random"
                .to_owned()
        }
        "dedup.key" if !values.is(key, "none") => {
            "finds duplicates within a partition, so a repeated record needs the same key or partition".to_owned()
        }
        _ => return None,
    })
}
