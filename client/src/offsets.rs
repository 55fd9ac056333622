//! Looks up offsets at a partition's leader, for readers and administrators.

use crate::call::{Effect, Via};
use crate::error::{Error, Result};
use crate::isolation::Isolation;
use crate::types::{OffsetSpec, TopicPartition, id_bytes};
use futures::future::BoxFuture;
use futures::stream::{self, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use strandline_wire::v1;

/// Maximum number of concurrent requests of one call.
const REQUESTS_MAX: usize = 32;
/// Maximum number of partitions in a request. A broker looks them up in turn, and may read the disk for each.
const PARTITIONS_MAX: usize = 64;

/// The offset that an [`OffsetSpec`] refers to in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListedOffset {
    /// The offset. `None` if there is no record at or after the requested timestamp.
    pub offset: Option<i64>,
    /// Timestamp of that record in milliseconds since the Unix epoch, if a timestamp was requested.
    pub timestamp_ms: Option<i64>,
    /// Leader epoch of that record, if known.
    pub leader_epoch: Option<i32>,
}

fn listed(found: &v1::ListOffsetsResult) -> ListedOffset {
    ListedOffset {
        offset: (found.offset >= 0).then_some(found.offset),
        timestamp_ms: (found.offset >= 0 && found.timestamp_ms >= 0).then_some(found.timestamp_ms),
        leader_epoch: (found.leader_epoch >= 0).then_some(found.leader_epoch),
    }
}

impl crate::Client {
    /// Looks up offsets. Many partitions share requests, so that they fit into one operation timeout.
    pub(crate) fn list_offsets<'a>(
        &'a self,
        wanted: &'a [(TopicPartition, OffsetSpec)],
    ) -> BoxFuture<'a, Result<BTreeMap<TopicPartition, ListedOffset>>> {
        Box::pin(async move {
            let mut requests = Vec::new();
            for indices in self.group_by_leader(wanted).await {
                requests.push(self.list_together(wanted, indices));
            }
            let mut found = BTreeMap::new();
            let mut responses = stream::iter(requests).buffered(REQUESTS_MAX);
            while let Some(response) = responses.next().await {
                found.extend(response?);
            }
            let rest: Vec<_> = (0..wanted.len()).filter(|index| !found.contains_key(index)).collect();
            let requests: Vec<_> = rest.iter().map(|&index| self.list_one(&wanted[index])).collect();
            let mut responses = stream::iter(requests).buffered(REQUESTS_MAX);
            for index in rest {
                found.insert(index, responses.next().await.expect("each request has a result")?);
            }
            Ok(found.into_iter().map(|(index, offset)| (wanted[index].0.clone(), offset)).collect())
        })
    }

    async fn list_one(&self, (tp, spec): &(TopicPartition, OffsetSpec)) -> Result<ListedOffset> {
        self.list_offset(tp, *spec).await
    }

    /// Returns groups of indices into `wanted` that can share a request. Leaves out partitions without a known leader.
    async fn group_by_leader(&self, wanted: &[(TopicPartition, OffsetSpec)]) -> Vec<Vec<usize>> {
        let asked: Vec<_> =
            (0..wanted.len()).filter(|&index| !matches!(wanted[index].1, OffsetSpec::Offset(_))).collect();
        if asked.len() <= REQUESTS_MAX {
            return Vec::new();
        }
        let route = |index: usize| self.inner.route(&wanted[index].0.topic, wanted[index].0.partition);
        let unknown: BTreeSet<_> = asked
            .iter()
            .filter(|&&index| route(index).is_none())
            .map(|&index| wanted[index].0.topic.to_string())
            .collect();
        if !unknown.is_empty() {
            // After a failure, the lookups of single partitions retry and report the cause.
            let names = Vec::from_iter(unknown);
            let _ = tokio::time::timeout_at(self.inner.deadline(), self.inner.refresh(&names)).await;
        }
        let mut groups: BTreeMap<_, Vec<usize>> = BTreeMap::new();
        for index in asked {
            if let Some(route) = route(index) {
                groups
                    .entry((route.broker, self.isolation_for(wanted[index].1).wire()))
                    .or_default()
                    .push(index);
            }
        }
        groups.values().flat_map(|group| group.chunks(PARTITIONS_MAX)).map(<[usize]>::to_vec).collect()
    }

    /// Asks the leader of a group's first partition about all of them. Leaves out the others that it refuses.
    async fn list_together(
        &self,
        wanted: &[(TopicPartition, OffsetSpec)],
        indices: Vec<usize>,
    ) -> Result<Vec<(usize, ListedOffset)>> {
        let (first, spec) = &wanted[indices[0]];
        let isolation = self.isolation_for(*spec).wire();
        let question = |index: usize| {
            let (tp, spec) = &wanted[index];
            let metadata = self.inner.metadata.lock();
            let topic = metadata.topic(&tp.topic);
            let partition = topic.as_ref().and_then(|topic| topic.partitions.get(tp.partition as usize));
            v1::ListOffsetsPartition {
                topic_id: topic.as_ref().map(|topic| id_bytes(topic.id)).unwrap_or_default(),
                partition: tp.partition,
                leader_epoch: partition.map_or(-1, |partition| partition.leader_epoch),
                timestamp_ms: spec.wire(),
                unread_from: None,
            }
        };
        let via = Via::Leader(&first.topic, first.partition);
        let response = self
            .inner
            .call(format!("look up an offset of {first}"), via, Effect::ReadOnly, |mut wire, _| {
                let partitions = indices.iter().map(|&index| question(index)).collect();
                wire.list_offsets(v1::ListOffsetsRequest {
                    partitions,
                    with_sizes: false,
                    check_bucket: false,
                    isolation,
                })
            })
            .await?;
        let mut offsets = Vec::new();
        for (&index, found) in indices.iter().zip(&response.partitions) {
            let asked = question(index);
            let fits = asked.topic_id == found.topic_id && asked.partition == found.partition;
            if fits && Error::from_wire(found.error.as_ref()).is_none() {
                offsets.push((index, listed(found)));
            }
        }
        Ok(offsets)
    }

    /// Returns the offset that `spec` refers to, or the end if there is no record at or after a timestamp.
    pub(crate) async fn offset_or_end(&self, tp: &TopicPartition, spec: OffsetSpec) -> Result<i64> {
        match self.list_offset(tp, spec).await?.offset {
            Some(offset) => Ok(offset),
            None => {
                let client = self.with_isolation(self.isolation_for(spec));
                Ok(client.list_offset(tp, OffsetSpec::Latest).await?.offset.unwrap_or(0))
            }
        }
    }

    /// The isolation that decides where the log ends for `spec`. An offset or a time may lie behind an open transaction.
    pub(crate) fn isolation_for(&self, spec: OffsetSpec) -> Isolation {
        match spec {
            OffsetSpec::Earliest | OffsetSpec::Latest => self.isolation,
            OffsetSpec::Offset(_) | OffsetSpec::Timestamp(_) | OffsetSpec::MaxTimestamp => {
                Isolation::Uncommitted
            }
        }
    }

    /// Looks up one offset at the partition's leader.
    pub(crate) fn list_offset<'a>(
        &'a self,
        tp: &'a TopicPartition,
        spec: OffsetSpec,
    ) -> BoxFuture<'a, Result<ListedOffset>> {
        Box::pin(async move {
            if let OffsetSpec::Offset(offset) = spec {
                return Ok(ListedOffset { offset: Some(offset), timestamp_ms: None, leader_epoch: None });
            }
            let isolation = self.isolation_for(spec).wire();
            let response = self
                .inner
                .call(
                    format!("look up an offset of {tp}"),
                    Via::Leader(&tp.topic, tp.partition),
                    Effect::ReadOnly,
                    |mut wire, leader_epoch| {
                        let topic = self.inner.metadata.lock().topic(&tp.topic);
                        let partition = v1::ListOffsetsPartition {
                            topic_id: topic.map(|t| id_bytes(t.id)).unwrap_or_default(),
                            partition: tp.partition,
                            leader_epoch,
                            timestamp_ms: spec.wire(),
                            unread_from: None,
                        };
                        wire.list_offsets(v1::ListOffsetsRequest {
                            partitions: vec![partition],
                            with_sizes: false,
                            check_bucket: false,
                            isolation,
                        })
                    },
                )
                .await?;
            let found = response.partitions.first().ok_or_else(|| {
                Error::protocol(format!("the leader of {tp} left the partition out of its response"))
            })?;
            Ok(listed(found))
        })
    }
}
