//! The retention of restored topics. A restore deletes nothing: a topic gets the limits that it had, except those that
//! its restored records exceed already.

use crate::directory::Directory;
use crate::failure::Failure;
use crate::format::{BatchReader, PartitionBackup, TopicBackup};
use crate::plan::Plan;
use crate::{RETENTION, count, tiered};
use std::ops::Range;
use std::time::Duration;
use strandline_client::{Admin, Client, OffsetSpec, TopicDescription, TopicPartition, shell};
use strandline_record::HEADER_BYTES;

const DAY_MS: u64 = 86_400_000;
/// Time for the leaders to report the sizes of their logs.
const SIZES_WAIT: Duration = Duration::from_secs(10);

/// The lowest limits under which a topic keeps all its records.
#[derive(Clone, Copy, Default)]
struct MinRetention {
    ms: u64,
    bytes: u64,
}

impl MinRetention {
    /// Adds a partition. Only its first timestamp counts, because retention deletes from the start of a log.
    fn add(&mut self, first_ms: Option<i64>, wall_ms: i64, bytes: u64) {
        let age_ms = first_ms.filter(|ms| (0..wall_ms).contains(ms)).map_or(0, |ms| wall_ms.abs_diff(ms));
        // An eighth more, for the headers of new objects.
        (self.ms, self.bytes) = (self.ms.max(age_ms), self.bytes.max(bytes.saturating_add(bytes / 8)));
    }

    /// Returns each key with its lowest value, and with one that leaves the operator time to decide. That one is
    /// finite, so that the disks do not fill if nobody does.
    fn by_key(self) -> [(&'static str, u64, u64); 2] {
        let [ms, bytes] = RETENTION;
        [(ms, self.ms, self.ms + DAY_MS), (bytes, self.bytes, self.bytes)]
    }
}

/// Parses the value of a key in [`RETENTION`], where a negative one means no limit.
fn limit(value: &str) -> u64 {
    value.parse().unwrap_or(u64::MAX)
}

/// Compares two values of a key in [`RETENTION`].
pub(crate) fn keeps_less(value: &str, than: &str) -> bool {
    limit(value) < limit(than)
}

fn withheld(topic: &str, key: &str, value: &str, old: &str) -> String {
    format!(
        "topic {topic} gets {key}={value}, because {old} could delete restored records; `strandline topic alter \
         --config {key}={old} {}` applies that limit",
        shell::operand(topic)
    )
}

/// Raises the limits that keep less than the old cluster's defaults, or than the records that are about to be
/// restored. Returns warnings.
pub(crate) async fn raise(
    client: &Client,
    topics: &[TopicBackup],
    directory: &dyn Directory,
    plan: &Plan<'_>,
) -> Result<Vec<String>, Failure> {
    let admin = &client.admin();
    let mut warnings = Vec::new();
    let mut denied = Vec::new();
    for topic in topics {
        let minimum = match plan.adopted.get(&topic.name) {
            Some(adopted) if !adopted.takes_settings => MinRetention::default(),
            _ => min_retention_of_backup(topic, directory, plan, client.now_ms()).await?,
        };
        match raise_limits_of(admin, topic, minimum).await {
            Ok(changes) => warnings.extend(changes),
            Err(error) if error.is_access_denied() => denied.push(error),
            Err(error) => return Err(error.into()),
        }
    }
    if let Some(error) = denied.first() {
        warnings.push(format!(
            "{} may keep records for a shorter time than in the old cluster, or delete restored ones: {error}",
            count(denied.len(), "topic")
        ));
    }
    Ok(warnings)
}

/// Returns the warnings of a dry run about the saved limits that the records already exceed.
pub(crate) async fn warn_of_exceeded(
    client: &Client,
    topics: &[TopicBackup],
    directory: &dyn Directory,
    plan: &Plan<'_>,
) -> Result<Vec<String>, Failure> {
    let mut warnings = Vec::new();
    for topic in topics {
        let deletes = topic.configs.get("cleanup.policy").is_none_or(|policy| policy.contains("delete"));
        if !deletes || plan.adopted.contains_key(&topic.name) {
            continue;
        }
        let minimum = min_retention_of_backup(topic, directory, plan, client.now_ms()).await?;
        for (key, least, _) in minimum.by_key() {
            if let Some(saved) = topic.configs.get(key).or(topic.retention.get(key))
                && limit(saved) < least
            {
                warnings.push(format!(
                    "topic {} would get a higher {key}, because {saved} could delete restored records",
                    topic.name
                ));
            }
        }
    }
    Ok(warnings)
}

async fn raise_limits_of(
    admin: &Admin,
    topic: &TopicBackup,
    minimum: MinRetention,
) -> strandline_client::Result<Vec<String>> {
    let name = &topic.name;
    let mut warnings = Vec::new();
    let suffices = |key: &str, least: u64| topic.configs.get(key).is_some_and(|own| limit(own) >= least);
    if minimum.by_key().into_iter().all(|(key, least, _)| suffices(key, least)) {
        return Ok(warnings);
    }
    let local_configs = admin.topic_configs(name).await?;
    let in_force = |key: &str| {
        local_configs.iter().find(|config| config.name == key).map_or("", |config| &*config.value)
    };
    if !in_force("cleanup.policy").contains("delete") {
        return Ok(warnings);
    }
    for (key, least, ample) in minimum.by_key() {
        let present = in_force(key);
        let inherited = topic
            .retention
            .get(key)
            .filter(|old| !topic.configs.contains_key(key) && keeps_less(present, old));
        let old = inherited.map_or(present, String::as_str);
        let value = if limit(old) < least {
            let value = if tiered::is_tiered(&topic.configs) { "-1".to_owned() } else { ample.to_string() };
            warnings.push(withheld(name, key, &value, old));
            value
        } else if inherited.is_some() {
            warnings.push(format!(
                "topic {name} gets {key}={old}, as in the old cluster; the default here, {present}, could delete \
                 restored records"
            ));
            old.to_owned()
        } else {
            continue;
        };
        admin.alter_topic(name, [(key.to_owned(), value)], []).await?;
    }
    Ok(warnings)
}

/// Measures the records in a topic's files and in its parts of the bucket.
async fn min_retention_of_backup(
    topic: &TopicBackup,
    directory: &dyn Directory,
    plan: &Plan<'_>,
    wall_ms: i64,
) -> Result<MinRetention, Failure> {
    let mut minimum = MinRetention::default();
    for (number, partition) in topic.partitions.iter().enumerate() {
        let parts = plan.parts.get(&TopicPartition::new(topic.name.as_str(), number as i32));
        let in_bucket = parts.into_iter().flatten().map(|part| length(&part.offsets));
        let mut bytes = restored_bytes(partition, in_bucket.fold(0, u64::saturating_add));
        let mut first_ms = None;
        if partition.bytes > 0 {
            let first = BatchReader::open(directory, topic.saved_name(), number, partition)?.next_batch()?;
            first_ms = first.map(|(header, _)| header.max_timestamp());
        }
        for part in parts.into_iter().flatten() {
            bytes = part.bucket_log.spans.iter().fold(bytes, |sum, span| sum.saturating_add(span.bytes));
            if let Some((source, span)) = plan.source.zip(part.bucket_log.spans.first()) {
                minimum.add(
                    Some(source.first_timestamp(&part.dir, span, part.offsets.start).await?),
                    wall_ms,
                    0,
                );
            }
        }
        minimum.add(first_ms, wall_ms, bytes);
    }
    Ok(minimum)
}

fn length(offsets: &Range<i64>) -> u64 {
    offsets.end.max(offsets.start).abs_diff(offsets.start)
}

/// Returns the most bytes that a partition's file takes in a log, which gets `in_bucket` offsets from the bucket.
fn restored_bytes(partition: &PartitionBackup, in_bucket: u64) -> u64 {
    let in_file = length(&(partition.start..partition.end)).saturating_sub(in_bucket);
    // Each range of offsets without records takes an empty batch.
    let empty = in_file.saturating_sub(partition.records).min(partition.records);
    partition.bytes.saturating_add(empty.saturating_mul(HEADER_BYTES as u64))
}

/// Drops the backup's limits that may delete the records which `known` has got from the bucket. If it `is_newer` than
/// the backup, it may have had a higher limit of its size too. Returns warnings.
pub(crate) async fn withhold(
    client: &Client,
    topic: &mut TopicBackup,
    known: &TopicDescription,
    is_newer: bool,
) -> Result<Vec<String>, Failure> {
    let admin = client.admin();
    let topics = std::slice::from_ref(known);
    let brokers = admin.cluster_status().await?.brokers;
    let mut sizes = admin.log_sizes(&brokers, topics, SIZES_WAIT).await;
    if known.is_tiered() {
        let tiers = admin.describe_tiers(&brokers, topics, SIZES_WAIT).await.into_iter();
        sizes = tiers.map(|(tp, tier)| (tp, tier.remote_bytes.saturating_add(tier.backlog_bytes))).collect();
    }
    let mut minimum = MinRetention::default();
    for partition in &known.partitions {
        let tp = TopicPartition::new(known.name.clone(), partition.partition);
        let first = admin.list_offsets([(tp.clone(), OffsetSpec::Timestamp(0))]).await?;
        let added = topic.partitions.get(partition.partition as usize).map_or(0, |saved| saved.bytes);
        let bytes = sizes.get(&tp).filter(|_| !is_newer).map_or(u64::MAX, |size| size.saturating_add(added));
        minimum.add(first[&tp].timestamp_ms, client.now_ms(), bytes);
    }
    // The limit in force may be a default.
    let in_force = admin.topic_configs(&topic.name).await?;
    let mut warnings = Vec::new();
    for (key, least, _) in minimum.by_key() {
        let saved = topic.configs.get(key).or(topic.retention.get(key));
        let present = in_force.iter().find(|config| config.name == key).map(|config| &*config.value);
        let (Some(saved), Some(present)) = (saved, present) else { continue };
        if limit(saved) < least && keeps_less(saved, present) {
            warnings.push(withheld(&topic.name, key, present, saved));
            topic.configs.insert(key.to_owned(), present.to_owned());
        }
    }
    Ok(warnings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_below_the_log_start_or_in_the_bucket_need_no_empty_batches() {
        let from =
            |start| PartitionBackup { start, end: 1_000, records: 100, bytes: 900, ..Default::default() };
        assert_eq!((restored_bytes(&from(900), 0), restored_bytes(&from(0), 900)), (900, 900));
        assert_eq!(restored_bytes(&from(898), 0), 900 + 2 * HEADER_BYTES as u64);
    }

    #[test]
    fn a_negative_limit_keeps_everything() {
        assert!(keeps_less("604800000", "-1") && keeps_less("1", "2"));
        assert!(!keeps_less("-1", "604800000") && !keeps_less("-1", "-1") && !keeps_less("2", "2"));
    }
}
