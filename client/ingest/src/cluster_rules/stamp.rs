//! The header with which a gateway notes the revision on the records that it writes. It also outlasts the topic of the
//! rules: a gateway that finds stamped events and no rules knows that the rules were deleted.

use super::ActiveRules;
use super::sample::tail;
use super::topic::describe;
use crate::record::{EVENTS, header};
use futures::{StreamExt, stream};
use std::time::Duration;
use strandline_client::{Client, OffsetSpec, ReadOptions, Record, TopicPartition};

const STAMP: &str = "ingest-revision";
/// Number of records that are searched at the end of each partition.
const TAIL: i64 = 100;
/// Number of partitions that are searched at once.
const CONCURRENCY: usize = 16;
/// Time for the search. Partitions without a leader must not keep a gateway from starting.
const TIMEOUT: Duration = Duration::from_secs(2);

impl ActiveRules {
    /// Notes the revision on a record, if the cluster has rules.
    pub(crate) fn stamp(&self, record: Record) -> Record {
        match self.in_force.revision {
            0 => record,
            revision => record.header(STAMP, revision.to_string()),
        }
    }
}

/// Whether one of the newest events that can be read has a stamp.
pub(super) async fn is_found(client: &Client) -> bool {
    let search = async {
        let Ok(Some(events)) = describe(client, EVENTS, false).await else { return false };
        let partitions: Vec<i32> = events.partitions.iter().map(|each| each.partition).collect();
        let searches =
            stream::iter(partitions).map(|partition| is_in(client, TopicPartition::new(EVENTS, partition)));
        searches.buffer_unordered(CONCURRENCY).any(|found| std::future::ready(found == Some(true))).await
    };
    tokio::time::timeout(TIMEOUT, search).await.unwrap_or(false)
}

async fn is_in(client: &Client, partition: TopicPartition) -> Option<bool> {
    let (from, _) = tail(client, &partition, TAIL).await.ok()?;
    let page = client.read(&partition, OffsetSpec::Offset(from), ReadOptions::default()).await.ok()?;
    Some(page.records.iter().any(|record| header(&record.headers, STAMP).is_some()))
}
