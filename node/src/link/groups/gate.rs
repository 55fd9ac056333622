//! Lets offsets into a mirror only after the records that were written before them. [`Snapshots`] decides.

use super::exchange::{Exchange, SyncError, in_time};
use super::requests;
use crate::link::catalog::{describe, selects};
use crate::link::control::status;
use crate::link::remote::{EARLIEST, Isolation, Metadata};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use strandline_core::link::catalog::RemoteLinkState;
use strandline_core::link::groups::{OffsetCopy, Position, Snapshot, Snapshots, TopicHighWatermarks};
use strandline_record::{Offset, TopicPartition};
use strandline_wire::v1;

/// Time for the records that are under way, so that offsets seldom wait for the next round.
const IN_FLIGHT: Duration = Duration::from_millis(100);
/// Time in which the primary adds a new topic to its link. One that stays outside for longer gets no copy.
const ADOPTION_MS: u64 = 10_000;

/// The offsets that wait for records.
pub struct OffsetGate<P = Position> {
    snapshots: Snapshots<P>,
}

impl<P> Default for OffsetGate<P> {
    fn default() -> Self {
        OffsetGate { snapshots: Snapshots::default() }
    }
}

impl<P: Clone> OffsetGate<P> {
    /// The newest position of a group whose results have been copied.
    pub fn released(&self, group: &str, tp: TopicPartition) -> Option<&P> {
        self.snapshots.released(group, tp)
    }

    /// Adds positions that were just read remotely, and releases those whose results have been copied. Returns the
    /// reason if newer ones wait for long.
    pub async fn pass(
        &mut self,
        exchange: &Exchange<'_>,
        offsets: BTreeMap<Arc<str>, BTreeMap<TopicPartition, P>>,
    ) -> Result<(), SyncError> {
        let Some(group) = offsets.keys().next().cloned() else {
            *self = OffsetGate::default();
            return Ok(());
        };
        let read =
            remote_ends(exchange, &group).await.map(|ends| self.snapshots.push(Snapshot { offsets, ends }));
        tokio::time::sleep(IN_FLIGHT).await;
        let ends = local_ends(exchange).await;
        let lacking = self.snapshots.release(&exchange.image, &ends, exchange.links.context.now_ms());
        read?;
        lacking.map_or(Ok(()), |(topic, partition)| Err(SyncError::AwaitsRecords { topic, partition }))
    }
}

impl OffsetGate {
    /// Lowers the copies to offsets whose results have been copied. Returns the reason if newer ones wait for long.
    pub async fn limit(
        &mut self,
        exchange: &Exchange<'_>,
        copies: &mut [(Arc<str>, OffsetCopy)],
    ) -> Result<(), SyncError> {
        let advances = copies.iter().map(|(group, copy)| (group.clone(), copy.advances()));
        let offsets: BTreeMap<_, _> = advances.filter(|(_, offsets)| !offsets.is_empty()).collect();
        let is_idle = offsets.is_empty();
        let passed = self.pass(exchange, offsets).await;
        if is_idle {
            return passed;
        }
        // Without any offset, a group would start as its `auto.offset.reset` says, and might skip records.
        let mut new = BTreeSet::new();
        for (group, copy) in copies.iter() {
            new.extend(copy.new_partitions().filter(|tp| self.snapshots.released(group, *tp).is_none()));
        }
        let starts = log_starts(exchange, new).await;
        for (group, copy) in copies {
            copy.hold(|tp| self.snapshots.released(group, tp).cloned(), |tp| starts.get(&tp).cloned());
        }
        passed
    }
}

/// Reads the high watermarks of the remote topics that have a local copy, or will get one.
async fn remote_ends(exchange: &Exchange<'_>, group: &Arc<str>) -> Result<TopicHighWatermarks, SyncError> {
    let Exchange { image, link, remote, .. } = exchange;
    let mut metadata = requests::newest_metadata(remote, group).await?;
    metadata.topics.retain(|name, remote_topic| match image.topic_by_name(name) {
        Some(topic) => image.links.topic(topic.id).is_some_and(|t| t.link == link.name && t.state.pulls()),
        None => selects(link, name) && !image.links.is_deleted_here(&link.name, name, remote_topic.id),
    });
    remove_unlinked(exchange, &mut metadata).await?;
    Ok(requests::high_watermarks(remote, &metadata).await)
}

/// Removes the topics that the primary keeps out of its link, such as those of another link.
async fn remove_unlinked(exchange: &Exchange<'_>, metadata: &mut Metadata) -> Result<(), SyncError> {
    let Exchange { links, image, link, remote } = exchange;
    let names = metadata.topics.keys().map(String::as_str);
    let missing: Vec<&str> = names.filter(|name| image.topic_by_name(name).is_none()).collect();
    let mut described = in_time(describe::topics(&links.context, remote, &missing)).await?;
    described
        .retain(|_, topic| topic.as_ref().is_ok_and(|topic| topic.place == Some(RemoteLinkState::NoOrigin)));
    let now_ms = links.context.now_ms();
    links.arrivals.of_link(image, link, |known| {
        known.unlinked_since_ms.retain(|name, _| described.contains_key(name));
        for name in described.keys() {
            if now_ms >= *known.unlinked_since_ms.entry(name.clone()).or_insert(now_ms) + ADOPTION_MS {
                metadata.topics.remove(name);
            }
        }
    });
    Ok(())
}

/// The local high watermarks. That of a log which was not compared yet may count records that the primary never had.
async fn local_ends(exchange: &Exchange<'_>) -> TopicHighWatermarks {
    let status = status::gather(exchange.links, &exchange.image, &exchange.link.name).await;
    let end =
        |partition: &v1::LinkPartitionInfo| partition.joined.then_some(Offset(partition.high_watermark));
    let topics = status.into_iter().flat_map(|link| link.topics);
    topics.map(|topic| (topic.name, topic.partitions.iter().map(end).collect())).collect()
}

async fn log_starts(
    exchange: &Exchange<'_>,
    partitions: BTreeSet<TopicPartition>,
) -> BTreeMap<TopicPartition, Position> {
    let names: Vec<_> = partitions.iter().map(|tp| exchange.name_of(*tp)).collect();
    let starts = exchange.remote.list_offsets(&names, EARLIEST, Isolation::Uncommitted);
    let starts = in_time(async { Ok(starts.await) }).await.unwrap_or_default();
    let known = partitions.into_iter().zip(starts);
    known.filter_map(|(tp, start)| Some((tp, Position::new(start.ok()?.offset, None)))).collect()
}
