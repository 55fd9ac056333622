//! Finds out until when a pipeline was used with rules before version 4, which gave rows another identity. A gateway
//! asks its store about each row. A command has no store, so it looks at some records of the topic.

use futures::{StreamExt, stream};
use std::future::ready;
use std::time::Duration;
use strandline_client::{Client, ConsumerRecord, OffsetSpec, ReadOptions, TopicDescription, TopicPartition};
use strandline_ingest::normalise::RulesVersion;
use strandline_ingest::record::{EVENTS, ROW, UPLOAD};
use tokio::time::timeout;

/// Number of partitions that are searched at once.
const CONCURRENCY: usize = 16;
/// Time for each of the two searches. A partition without a leader must not delay an upload for long.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Bytes that each step of the binary search reads.
const STEP_BYTES: u32 = 16 << 10;

/// A time after which no record was written with an earlier version; `i64::MAX` if none is known. Returns `None` if
/// the oldest records that can be read show no earlier version.
pub(super) async fn end_ms(client: &Client, events: &TopicDescription) -> Option<i64> {
    let numbers = events.partitions.iter().map(|each| each.partition);
    let partitions: Vec<TopicPartition> = numbers.map(|number| TopicPartition::new(EVENTS, number)).collect();
    let beginnings = stream::iter(partitions.clone()).map(|partition| begins_earlier(client, partition));
    if timeout(TIMEOUT, beginnings.buffer_unordered(CONCURRENCY).any(ready)).await != Ok(true) {
        return None;
    }
    let searches = stream::iter(partitions).map(|partition| find_switch_ms(client, partition));
    let search = searches.buffer_unordered(CONCURRENCY).collect::<Vec<_>>();
    let found = timeout(TIMEOUT, search).await.unwrap_or_default();
    Some(found.into_iter().flatten().min().unwrap_or(i64::MAX))
}

async fn begins_earlier(client: &Client, partition: TopicPartition) -> bool {
    let page = client.read(&partition, OffsetSpec::Earliest, ReadOptions::default()).await;
    page.is_ok_and(|page| page.records.iter().any(|record| is_earlier(record) == Some(true)))
}

/// The time of an early record of version 4 or later. Records of other programs may hide the very first one.
async fn find_switch_ms(client: &Client, partition: TopicPartition) -> Option<i64> {
    let step = || ReadOptions { max_bytes: STEP_BYTES, ..ReadOptions::default() };
    let first = client.read(&partition, OffsetSpec::Earliest, step()).await.ok()?;
    let mut from = first.log_start_offset;
    let mut to = first.high_watermark;
    let mut found_ms = None;
    while from < to {
        let middle = from + (to - from) / 2;
        let page = client.read(&partition, OffsetSpec::Offset(middle), step()).await.ok()?;
        match page.records.iter().find(|record| is_earlier(record) == Some(false)) {
            Some(record) => {
                found_ms = Some(record.timestamp_ms);
                to = middle;
            }
            None => from = page.next_offset.max(middle + 1),
        }
    }
    found_ms
}

/// Whether a record was written before version 4; `None` for a record of another program.
fn is_earlier(record: &ConsumerRecord) -> Option<bool> {
    let has = |name: &str| record.headers.iter().any(|header| header.key == name.as_bytes());
    match RulesVersion::ALL.into_iter().find(|version| has(version.header())) {
        Some(version) => Some(version < RulesVersion::V4),
        None => has(UPLOAD).then(|| !has(ROW)),
    }
}
