//! Reads and commits the offsets of a group, for consumers and administrators.

use crate::call::{Effect, Via};
use crate::deadline;
use crate::error::{Error, ErrorCode, Result};
use crate::resolve::TopicRequirements;
use crate::types::{OffsetAndMetadata, TopicId, TopicPartition, id_bytes, id_from};
use bytes::Bytes;
use futures::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use strandline_wire::v1;

/// An offset that a group has committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedOffset {
    /// Next offset to read, with the metadata that was committed with it.
    pub position: OffsetAndMetadata,
    /// Time of the commit in milliseconds since the Unix epoch; -1 if unknown.
    pub commit_time_ms: i64,
}

/// A group's offsets of some partitions.
#[derive(Debug, Default)]
pub(crate) struct FetchedCommits {
    pub(crate) offsets: BTreeMap<TopicPartition, CommittedOffset>,
    /// Partitions that were left out, because an open transaction has offsets for them.
    pub(crate) unstable: BTreeSet<TopicPartition>,
}

pub(crate) fn parse_commit(committed: v1::CommittedOffset) -> CommittedOffset {
    CommittedOffset {
        commit_time_ms: committed.commit_time_ms,
        position: OffsetAndMetadata {
            offset: committed.offset,
            leader_epoch: (committed.leader_epoch >= 0).then_some(committed.leader_epoch),
            metadata: committed.metadata,
        },
    }
}

pub(crate) fn commit_partition(
    topic: TopicId,
    partition: i32,
    offset: &OffsetAndMetadata,
) -> v1::OffsetCommitPartition {
    v1::OffsetCommitPartition {
        topic_id: id_bytes(topic),
        partition,
        offset: offset.offset,
        leader_epoch: offset.leader_epoch.unwrap_or(-1),
        metadata: offset.metadata.clone(),
    }
}

impl crate::inner::Inner {
    /// Groups partitions by topic id, which is the form that requests need.
    pub(crate) async fn by_topic_id(
        &self,
        partitions: &[TopicPartition],
    ) -> Result<Vec<v1::TopicPartitions>> {
        self.resolve_all(partitions, TopicRequirements::CURRENT).await
    }

    fn resolve_all<'a>(
        &'a self,
        partitions: &'a [TopicPartition],
        requirements: TopicRequirements,
    ) -> BoxFuture<'a, Result<Vec<v1::TopicPartitions>>> {
        Box::pin(async move {
            let mut by_topic: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
            for tp in partitions {
                by_topic.entry(&tp.topic).or_default().push(tp.partition);
            }
            let names = by_topic.keys().filter(|_| requirements.current).map(|name| (*name).into()).collect();
            let current = self.current_ids(names).await?;
            let mut topics = Vec::with_capacity(by_topic.len());
            for (name, partitions) in by_topic {
                let id = match current.get(name) {
                    Some(id) => *id,
                    None => self.resolve(name, requirements).await?.id,
                };
                topics.push(v1::TopicPartitions { topic_id: id_bytes(id), partitions });
            }
            Ok(topics)
        })
    }

    /// Returns the offsets that a group has committed for these partitions. Partitions without one are
    /// missing from the result.
    pub(crate) async fn fetch_offsets(
        &self,
        group: &str,
        partitions: &[TopicPartition],
    ) -> Result<BTreeMap<TopicPartition, OffsetAndMetadata>> {
        let steps = async {
            // For the id of a deleted topic, the coordinator would report no offsets instead of an error.
            self.by_topic_id(partitions).await?;
            self.fetch_commits(group, partitions, false).await
        };
        let commits = self.operation(steps).await?.offsets;
        Ok(commits.into_iter().map(|(tp, commit)| (tp, commit.position)).collect())
    }

    /// Like [`fetch_offsets`](Self::fetch_offsets), with the time of each commit. With `require_stable`, no offset is
    /// returned that an open transaction may still replace (KIP-447).
    pub(crate) fn fetch_commits<'a>(
        &'a self,
        group: &'a str,
        partitions: &'a [TopicPartition],
        require_stable: bool,
    ) -> BoxFuture<'a, Result<FetchedCommits>> {
        Box::pin(async move {
            let topics = self.resolve_all(partitions, TopicRequirements::default()).await?;
            let response = self
                .call(
                    format!("offsets of group {group}"),
                    Via::Coordinator(group),
                    Effect::ReadOnly,
                    |mut wire, _| {
                        wire.offset_fetch(v1::OffsetFetchRequest {
                            group: group.to_owned(),
                            topics: topics.clone(),
                            all: false,
                            require_stable,
                            with_resets: false,
                        })
                    },
                )
                .await?;
            let named = |topic_id: &Bytes, partition| {
                let topic = self.metadata.lock().topic_by_id(id_from(topic_id)?)?;
                Some(TopicPartition { topic: topic.name.clone(), partition })
            };
            let mut fetched = FetchedCommits::default();
            for committed in response.offsets.into_iter().filter(|o| o.offset >= 0) {
                if let Some(tp) = named(&committed.topic_id, committed.partition) {
                    fetched.offsets.insert(tp, parse_commit(committed));
                }
            }
            for topic in &response.unstable {
                fetched.unstable.extend(topic.partitions.iter().filter_map(|p| named(&topic.topic_id, *p)));
            }
            Ok(fetched)
        })
    }

    /// Commits offsets, with retries. Committing the same offsets twice is harmless, so this is repeated
    /// after a lost response. Each offset belongs to the topic whose id is next to it or, without an id, to the
    /// topic that has the name now. Returns the partitions whose offsets were refused, each with its error;
    /// all others were committed.
    pub(crate) async fn commit_offsets<'a>(
        &self,
        group: &str,
        generation: i32,
        member_id: &str,
        instance_id: &str,
        offsets: impl Iterator<Item = (&'a TopicPartition, Option<TopicId>, &'a OffsetAndMetadata)>,
    ) -> Result<Vec<(TopicPartition, Error)>> {
        let mut refused = Vec::new();
        let mut partitions = Vec::new();
        let mut asked = BTreeMap::new();
        let mut resolved: BTreeMap<&str, Result<TopicId>> = BTreeMap::new();
        let end = self.deadline();
        let offsets: Vec<_> = offsets.collect();
        let names =
            offsets.iter().filter(|(_, id, _)| id.is_none()).map(|(tp, ..)| tp.topic.clone()).collect();
        let current = deadline::until(end, self.current_ids(names)).await?;
        for (tp, topic, offset) in offsets {
            let topic = topic.or(current.get(&tp.topic).copied());
            if topic.is_none() && !resolved.contains_key(&*tp.topic) {
                let found = deadline::until(end, self.resolve(&tp.topic, TopicRequirements::CURRENT)).await;
                resolved.insert(&tp.topic, found.map(|topic| topic.id));
            }
            let topic = match topic {
                Some(id) => id,
                None => match resolved[&*tp.topic].clone() {
                    Ok(id) => id,
                    Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
                        refused.push((tp.clone(), error.context(format_args!("commit {tp}"))));
                        continue;
                    }
                    Err(error) => return Err(error),
                },
            };
            asked.insert((topic, tp.partition), tp);
            partitions.push(commit_partition(topic, tp.partition, offset));
        }
        if partitions.is_empty() {
            return Ok(refused);
        }
        let request = v1::OffsetCommitRequest {
            group: group.to_owned(),
            generation,
            member_id: member_id.to_owned(),
            instance_id: instance_id.to_owned(),
            partitions,
            sequence: self.next_commit_sequence(),
        };
        let response = self
            .call_until(end, Via::Coordinator(group), Effect::Idempotent, |mut wire, _| {
                wire.offset_commit(request.clone())
            })
            .await
            .map_err(|error| error.context(format_args!("commit for group {group}")))?;
        for partition in &response.partitions {
            let Some(error) = Error::from_wire(partition.error.as_ref()) else { continue };
            let tp = id_from(&partition.topic_id).and_then(|id| asked.get(&(id, partition.partition)));
            let Some(tp) = tp else { return Err(error.context(format_args!("commit for group {group}"))) };
            let error = error.context(format_args!("commit for group {group}, partition {tp}"));
            refused.push(((*tp).clone(), error));
        }
        Ok(refused)
    }
}
