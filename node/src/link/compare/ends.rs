//! Compares the log ends of the partitions that both clusters have, and looks for strays.

use super::{Kind, LinkLack, Sides, lasting, passing, unknown};
use crate::link::Links;
use crate::link::push::strays;
use crate::link::remote::{Isolation, LATEST, RemoteError};
use crate::link::steer::status;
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
struct Shared<'a> {
    topic: &'a Topic,
    linked: &'a LinkedTopic,
    number: i32,
    /// The last stable offset there if the topic pulls, and the high watermark otherwise.
    end_there: Result<i64, RemoteError>,
}

impl<'a> Sides<'a> {
    pub(super) async fn unequal_ends(&self, links: &Arc<Links>) -> Vec<LinkLack> {
        let (pulling, open) = self.members().into_iter().partition(|(_, linked)| linked.state.pulls());
        let mut shared = self.ends_there(pulling, Isolation::Committed).await;
        shared.extend(self.ends_there(open, Isolation::Uncommitted).await);
        let info = status::gather(links, self.image, &self.link.name).await.pop().unwrap_or_default();
        let reports: BTreeMap<_, _> = info.topics.into_iter().map(|it| (it.name, it.partitions)).collect();
        let mut found = Vec::new();
        let mut searches = Vec::new();
        for one in &shared {
            let report = reports.get(&*one.topic.name).and_then(|all| all.get(one.number as usize));
            match (&one.end_there, report.filter(|report| report.leader.is_some())) {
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
    pub(super) async fn strays_without_way_back(&self) -> Option<LinkLack> {
        let mut topics = self.members();
        topics.retain(|(topic, linked)| !linked.state.pulls() && !self.goes_there(topic, linked));
        for one in self.ends_there(topics, Isolation::Uncommitted).await {
            if let Some(lack) = self.stray(&one, 0).await.filter(|lack| lack.kind() == Kind::Strays) {
                return Some(lack);
            }
        }
        None
    }

    async fn ends_there(
        &self,
        topics: Vec<(&'a Topic, &'a LinkedTopic)>,
        isolation: Isolation,
    ) -> Vec<Shared<'a>> {
        let mut partitions = Vec::new();
        let mut keys = Vec::new();
        for (topic, linked) in topics {
            let there = self.counterpart(topic, linked).map_or(0, |there| there.partitions.len());
            for number in (0..topic.partitions).take(there) {
                partitions.push((topic, linked, number));
                keys.push((&*topic.name, number));
            }
        }
        let listed = self.remote.list_offsets(&keys, LATEST, isolation).await;
        let shared = partitions.into_iter().zip(listed).map(|((topic, linked, number), end)| Shared {
            topic,
            linked,
            number,
            end_there: end.map(|end| end.offset),
        });
        shared.collect()
    }

    /// Says how far the copy, on whichever side, is short of the last stable offset of its original.
    fn shortfall(&self, one: &Shared, here: &LinkPartitionInfo, end_there: i64) -> Option<LinkLack> {
        let there = self.goes_there(one.topic, one.linked);
        let (side, reached, owed) = match there {
            true => ("the other cluster", end_there, here.stable_end.unwrap_or(here.high_watermark)),
            false if one.linked.state.pulls() => ("this cluster", here.high_watermark, end_there),
            false => return None,
        };
        let (kind, message) = if !here.stopped.is_empty() {
            (Kind::Stopped, format!("{} has stopped: {}", one.name(), here.stopped))
        } else if reached < owed {
            let cause = if here.waiting.is_empty() { String::new() } else { format!(" ({})", here.waiting) };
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
            there,
            reached,
            owed,
            ..passing(kind, &one.topic.name, message)
        })
    }

    /// Looks for a stray beyond `equal_to`, up to which the way back knows the logs to be equal.
    async fn stray(&self, one: &Shared<'a>, equal_to: i64) -> Option<LinkLack> {
        if self.link.kind != LinkKind::Kafka || one.linked.state.pulls() {
            return None;
        }
        let tp = TopicPartition { topic: one.topic.id, partition: PartitionId(one.number) };
        let offsets = Offset(equal_to)..Offset(*one.end_there.as_ref().ok()?);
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

impl Shared<'_> {
    fn name(&self) -> String {
        format!("{}:{}", self.topic.name, self.number)
    }
}
