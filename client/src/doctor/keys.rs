//! Topics with `dedup.key=key` whose producers may disagree on the partition of a key.
//!
//! Findings name no keys, because the dashboard shows them to users who may not read the topic.

use super::Finding;
use super::examine::{add, count};
use super::facts::Facts;
use super::kinds::{KEYS_SPLIT, KEYS_UNEXPECTED};
use crate::admin::Admin;
use crate::error::{ErrorKind, Result};
use crate::metadata::TopicDescription;
use crate::read::ReadOptions;
use crate::types::{OffsetSpec, TopicPartition};
use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use strandline_record::partition_for_key;
use tokio::time::{Instant, timeout_at};

/// The newest records of each partition that are examined.
const SAMPLE: ReadOptions = ReadOptions { max_records: 200, max_bytes: 128 << 10, max_wait: Duration::ZERO };
const MAX_PARTITIONS: usize = 256;
const CONCURRENCY: usize = 8;
const WITHIN: Duration = Duration::from_secs(3);
const DEFAULT_WINDOW_MS: i64 = 86_400_000;
const CURE: &str =
    "Let all producers use Kafka's default partitioner: partitioner=murmur2_random for clients of librdkafka";

/// Returns the findings, and the reason if some topics were not examined.
pub(super) fn examine<'a>(
    admin: &'a Admin,
    facts: &'a Facts,
) -> BoxFuture<'a, (Vec<Finding>, Option<String>)> {
    Box::pin(async move {
        let mut findings = Vec::new();
        let mut skipped = None;
        let mut left = MAX_PARTITIONS;
        let deadline = Instant::now() + WITHIN;
        for topic in &facts.survey.topics {
            // The ingest pipeline chooses its partitions itself.
            let is_own = topic.name.starts_with("ingest.");
            if is_own
                || topic.partitions.len() < 2
                || topic.configs.get("dedup.key").is_none_or(|key| key != "key")
            {
                continue;
            }
            if left == 0 {
                return (findings, Some(format!("keys: those after the first {MAX_PARTITIONS} partitions")));
            }
            match timeout_at(deadline, sample(admin, facts, topic, left)).await {
                Ok(Ok(keys)) => judge(topic, &keys, &mut findings),
                Ok(Err(error)) => skipped = Some(format!("keys: {error}")),
                Err(_) => return (findings, Some(format!("keys: not read within {} s", WITHIN.as_secs()))),
            }
            left = left.saturating_sub(topic.partitions.len());
        }
        (findings, skipped)
    })
}

/// The partitions in which each key was found.
type PartitionsByKey = BTreeMap<Bytes, BTreeSet<i32>>;

async fn sample(
    admin: &Admin,
    facts: &Facts,
    topic: &TopicDescription,
    partitions: usize,
) -> Result<PartitionsByKey> {
    let window_ms = topic.configs.get("dedup.window.ms").and_then(|ms| ms.parse().ok());
    let since_ms = facts.wall_ms.saturating_sub(window_ms.unwrap_or(DEFAULT_WINDOW_MS));
    let ends = admin.high_watermarks(&facts.survey.status.brokers, std::slice::from_ref(topic), WITHIN).await;
    let reads: Vec<_> =
        ends.into_iter().take(partitions).map(|(tp, end)| newest(admin, tp, end, since_ms)).collect();
    let mut reads = futures::stream::iter(reads).buffered(CONCURRENCY);
    let mut partitions_by_key = PartitionsByKey::new();
    while let Some(keys) = reads.next().await {
        for (key, partition) in keys? {
            partitions_by_key.entry(key).or_default().insert(partition);
        }
    }
    Ok(partitions_by_key)
}

async fn newest(admin: &Admin, tp: TopicPartition, end: i64, since_ms: i64) -> Result<Vec<(Bytes, i32)>> {
    let from = OffsetSpec::Offset((end - SAMPLE.max_records as i64).max(0));
    let page = match admin.client.read(&tp, from, SAMPLE).await {
        Err(error) if matches!(error.kind(), ErrorKind::OffsetOutOfRange { .. }) => {
            admin.client.read(&tp, OffsetSpec::Earliest, SAMPLE).await?
        }
        page => page?,
    };
    let recent = page.records.iter().filter(|record| record.timestamp_ms >= since_ms);
    // Copies, so that the batches are freed.
    Ok(recent
        .filter_map(|record| Some((Bytes::copy_from_slice(record.key.as_ref()?), tp.partition)))
        .collect())
}

fn judge(topic: &TopicDescription, partitions_by_key: &PartitionsByKey, findings: &mut Vec<Finding>) {
    let expected = |key: &[u8]| partition_for_key(key, topic.partitions.len() as i32).get();
    let split = partitions_by_key.values().filter(|partitions| partitions.len() > 1).count();
    let elsewhere =
        partitions_by_key.iter().filter(|(key, partitions)| !partitions.contains(&expected(key))).count();
    let name = &topic.name;
    let all = count(partitions_by_key.len(), "recent key");
    if split > 0 {
        let what =
            format!("topic {name} has dedup.key=key, but stores {split} of {all} in more than one partition");
        add(findings, &KEYS_SPLIT, Vec::new(), what, CURE);
    } else if elsewhere > 0 {
        let what = format!(
            "topic {name} has dedup.key=key, and {elsewhere} of {all} in another partition than HTTP, the SDK and Java \
             choose; these would store them again"
        );
        add(findings, &KEYS_UNEXPECTED, Vec::new(), what, CURE);
    }
}
