//! Compares the log ends of the partitions that both clusters have, and looks for strays.

use super::{Kind, LinkLack, TopicListings, lasting, passing, unknown};
use crate::link::Links;
use crate::link::control::status;
use crate::link::push::strays;
use crate::link::remote::{Isolation, LATEST, RemoteError};
use futures::StreamExt;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_metadata::Topic;
use strandline_metadata::links::{LinkKind, LinkedTopic};
use strandline_record::{Offset, PartitionId, TopicPartition};
use strandline_wire::v1::LinkPartitionInfo;

/// Most partitions that are searched for strays at the same time.
const SEARCHES_AT_ONCE: usize = 8;

/// A partition that both clusters have.
struct CommonPartition<'a> {
    topic: &'a Topic,
    linked: &'a LinkedTopic,
    number: i32,
    /// The remote last stable offset if the topic pulls, and the high watermark otherwise.
    remote_end: Result<i64, RemoteError>,
}

impl<'a> TopicListings<'a> {
    pub(super) async fn unequal_ends(&self, links: &Arc<Links>) -> Vec<LinkLack> {
        let (pulling, open) = self.members().into_iter().partition(|(_, linked)| linked.state.pulls());
        let mut shared = self.remote_ends(pulling, Isolation::Committed).await;
        shared.extend(self.remote_ends(open, Isolation::Uncommitted).await);
        let info = status::gather(links, self.image, &self.link.name).await.pop().unwrap_or_default();
        let reports: BTreeMap<_, _> = info.topics.into_iter().map(|it| (it.name, it.partitions)).collect();
        let mut found = Vec::new();
        let mut searches = Vec::new();
        for one in &shared {
            let report = reports.get(&*one.topic.name).and_then(|all| all.get(one.number as usize));
            match (&one.remote_end, report.filter(|report| report.leader.is_some())) {
                (Err(error), _) => found.push(unknown(&one.name(), error)),
                (_, None) => found.push(unknown(&one.name(), "its leader here has not reported")),
                (Ok(end), Some(report)) => {
                    found.extend(self.shortfall(one, report, *end));
                    searches.push(self.stray(one, report.end_there.unwrap_or(0)));
                }
            }
        }
        let strays: Vec<_> = futures::stream::iter(searches).buffered(SEARCHES_AT_ONCE).collect().await;
        strays.into_iter().flatten().chain(found).collect()
    }

    /// The first stray in the open topics that are not copied back.
    pub(super) async fn strays_without_reverse_replication(&self) -> Option<LinkLack> {
        let mut topics = self.members();
        topics.retain(|(topic, linked)| !linked.state.pulls() && !self.is_sent_to_remote(topic, linked));
        for one in self.remote_ends(topics, Isolation::Uncommitted).await {
            if let Some(lack) = self.stray(&one, 0).await.filter(|lack| lack.kind() == Kind::Strays) {
                return Some(lack);
            }
        }
        None
    }

    async fn remote_ends(
        &self,
        topics: Vec<(&'a Topic, &'a LinkedTopic)>,
        isolation: Isolation,
    ) -> Vec<CommonPartition<'a>> {
        let mut partitions = Vec::new();
        let mut keys = Vec::new();
        for (topic, linked) in topics {
            let remote_partitions =
                self.counterpart(topic, linked).map_or(0, |remote| remote.partitions.len());
            for number in (0..topic.partitions).take(remote_partitions) {
                partitions.push((topic, linked, number));
                keys.push((&*topic.name, number));
            }
        }
        let listed = self.remote.list_offsets(&keys, LATEST, isolation).await;
        let shared = partitions.into_iter().zip(listed).map(|((topic, linked, number), end)| {
            CommonPartition { topic, linked, number, remote_end: end.map(|end| end.offset) }
        });
        shared.collect()
    }

    /// Says how far the copy, on whichever side, is short of the last stable offset of its original.
    fn shortfall(
        &self,
        one: &CommonPartition,
        local: &LinkPartitionInfo,
        remote_end: i64,
    ) -> Option<LinkLack> {
        let is_outgoing = self.is_sent_to_remote(one.topic, one.linked);
        let (side, reached, owed) = match is_outgoing {
            true => ("the other cluster", remote_end, local.stable_end.unwrap_or(local.high_watermark)),
            false if one.linked.state.pulls() => ("this cluster", local.high_watermark, remote_end),
            false => return None,
        };
        let (kind, message) = if !local.stopped.is_empty() {
            (Kind::Stopped, format!("{} has stopped: {}", one.name(), local.stopped))
        } else if reached < owed {
            let cause =
                if local.waiting.is_empty() { String::new() } else { format!(" ({})", local.waiting) };
            (
                Kind::Records,
                format!("{side} lacks offsets {reached} to {} of {}{cause}", owed - 1, one.name()),
            )
        } else {
            return None;
        };
        // A stopped partition tries again every few seconds, and the cause may be gone.
        Some(LinkLack {
            partition: Some(one.number),
            there: is_outgoing,
            reached,
            owed,
            ..passing(kind, &one.topic.name, message)
        })
    }

    /// Looks for a stray beyond `equal_to`, up to which reverse replication knows the logs to be equal.
    async fn stray(&self, one: &CommonPartition<'a>, equal_to: i64) -> Option<LinkLack> {
        if self.link.kind != LinkKind::Kafka || one.linked.state.pulls() {
            return None;
        }
        let tp = TopicPartition { topic: one.topic.id, partition: PartitionId(one.number) };
        let offsets = Offset(equal_to)..Offset(*one.remote_end.as_ref().ok()?);
        let offset = match strays::first(self.links, self.image, tp, offsets).await {
            Ok(offset) => offset?,
            Err(error) => return Some(unknown(&one.name(), error)),
        };
        let message = format!(
            "another producer has written to {} on the other cluster, from offset {offset} on; stop it, then run \
             `strandline migrate strays --add`",
            one.name()
        );
        Some(LinkLack { partition: Some(one.number), ..lasting(Kind::Strays, &one.topic.name, message) })
    }
}

impl CommonPartition<'_> {
    fn name(&self) -> String {
        format!("{}:{}", self.topic.name, self.number)
    }
}
