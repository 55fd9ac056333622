//! Consumer groups and their committed offsets.

use super::Admin;
use crate::call::{Effect, Via};
use crate::commits::{CommittedOffset, parse_commit};
use crate::error::{Error, Result};
use crate::types::{OffsetAndMetadata, OffsetSpec, TopicPartition, id_from};
use bytes::Bytes;
use std::collections::BTreeMap;
use strandline_wire::assign;
use strandline_wire::v1;

/// A group in the result of [`Admin::list_groups`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupListing {
    /// Group id.
    pub group: String,
    /// `Empty`, `PreparingRebalance`, `CompletingRebalance`, `Stable` or `Dead`.
    pub state: String,
    /// Type of the group's protocol; `consumer` for groups of consumers.
    pub protocol_type: String,
}

/// A group with its members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupDescription {
    /// Group id.
    pub group: String,
    /// `Empty`, `PreparingRebalance`, `CompletingRebalance`, `Stable` or `Dead`.
    pub state: String,
    /// Generation. It grows by 1 at each completed rebalance.
    pub generation: i32,
    /// Type of the group's protocol; `consumer` for groups of consumers.
    pub protocol_type: String,
    /// Name of the assignor in use; empty before the first assignment.
    pub protocol: String,
    /// Node id of the broker that coordinates the group.
    pub coordinator: u64,
    /// Members of the group.
    pub members: Vec<GroupMember>,
}

/// A member of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupMember {
    /// Id that the coordinator assigned.
    pub member_id: String,
    /// Id of a static member, which keeps its partitions when it restarts (KIP-345); `None` for a dynamic
    /// member.
    pub instance_id: Option<String>,
    /// Name that the application gave itself ([`ClientBuilder::client_id`](crate::ClientBuilder::client_id)).
    pub client_id: String,
    /// Address from which the member connects.
    pub client_host: String,
    /// Partitions that are assigned to the member. Empty if the group's protocol type is not `consumer`.
    pub partitions: Vec<TopicPartition>,
}

impl Admin {
    /// Returns all groups of the cluster, ordered by name.
    pub async fn list_groups(&self) -> Result<Vec<GroupListing>> {
        let response = self
            .client
            .inner
            .call("list groups".to_owned(), Via::Any, Effect::ReadOnly, |mut wire, _| {
                wire.list_groups(v1::ListGroupsRequest {})
            })
            .await?;
        let mut groups: Vec<_> = response
            .groups
            .into_iter()
            .map(|g| GroupListing { group: g.group, state: g.state, protocol_type: g.protocol_type })
            .collect();
        groups.sort_by(|a, b| a.group.cmp(&b.group));
        Ok(groups)
    }

    /// Returns a group with its members and their partitions.
    ///
    /// # Errors
    /// `GROUP_NOT_FOUND`.
    pub async fn describe_group(&self, group: &str) -> Result<GroupDescription> {
        let response = self
            .client
            .inner
            .call(
                format!("describe group {group}"),
                Via::Coordinator(group),
                Effect::ReadOnly,
                |mut wire, _| wire.describe_group(v1::DescribeGroupRequest { group: group.to_owned() }),
            )
            .await?;
        let consumers = response.protocol_type == "consumer";
        let members = response.members.into_iter().map(|m| GroupMember {
            partitions: if consumers { partitions_of(&m.assignment) } else { Vec::new() },
            member_id: m.member_id,
            instance_id: (!m.instance_id.is_empty()).then_some(m.instance_id),
            client_id: m.client_id,
            client_host: m.client_host,
        });
        Ok(GroupDescription {
            members: members.collect(),
            group: response.group,
            state: response.state,
            generation: response.generation,
            protocol_type: response.protocol_type,
            protocol: response.protocol,
            coordinator: response.coordinator,
        })
    }

    /// Deletes a group with its committed and pending offsets. The group must not have members.
    ///
    /// # Errors
    /// `GROUP_NOT_EMPTY`, `GROUP_NOT_FOUND`.
    pub async fn delete_group(&self, group: &str) -> Result<()> {
        self.client
            .inner
            .call(
                format!("delete group {group}"),
                Via::Coordinator(group),
                Effect::NotIdempotent,
                |mut wire, _| wire.delete_group(v1::DeleteGroupRequest { group: group.to_owned() }),
            )
            .await
            .map(drop)
    }

    /// Returns all offsets that a group has committed, except those of topics that were deleted since.
    pub async fn group_offsets(&self, group: &str) -> Result<BTreeMap<TopicPartition, CommittedOffset>> {
        let mut offsets = self.group_commits(group).await?;
        offsets.retain(|_, committed| committed.position.offset >= 0);
        Ok(offsets)
    }

    /// Like [`group_offsets`](Self::group_offsets), with the negative offsets by which Kafka clients mark a reset: −2
    /// for the start of the log, and −1 for its end.
    pub async fn group_commits(&self, group: &str) -> Result<BTreeMap<TopicPartition, CommittedOffset>> {
        let inner = &self.client.inner;
        let response = inner
            .call(
                format!("offsets of group {group}"),
                Via::Coordinator(group),
                Effect::ReadOnly,
                |mut wire, _| {
                    let request = v1::OffsetFetchRequest {
                        group: group.to_owned(),
                        all: true,
                        with_resets: true,
                        ..Default::default()
                    };
                    wire.offset_fetch(request)
                },
            )
            .await?;
        let mut offsets = BTreeMap::new();
        for committed in response.offsets {
            let Some(id) = id_from(&committed.topic_id) else { continue };
            let Some(topic) = inner.topic_by_id(id).await? else { continue };
            let tp = TopicPartition { topic: topic.name.clone(), partition: committed.partition };
            offsets.insert(tp, parse_commit(committed));
        }
        Ok(offsets)
    }

    /// Commits offsets for a group that has no members.
    ///
    /// # Errors
    /// `GROUP_NOT_EMPTY` if the group has members.
    pub async fn set_group_offsets(
        &self,
        group: &str,
        offsets: BTreeMap<TopicPartition, OffsetAndMetadata>,
    ) -> Result<()> {
        if let Some((tp, offset)) = offsets.iter().find(|(_, offset)| offset.offset < 0) {
            return Err(Error::invalid(format!("cannot commit offset {} of {tp}", offset.offset)));
        }
        let offsets = offsets.iter().map(|(tp, offset)| (tp, None, offset));
        let refused = self.client.inner.commit_offsets(group, -1, "", "", offsets).await;
        match refused.map_err(|error| error.explain_non_member(group))?.into_iter().next() {
            None => Ok(()),
            Some((_, error)) => Err(error),
        }
    }

    /// Moves the committed offsets of a group to `to`, in every partition of `topic`. The group must not have
    /// members. Returns the new offsets.
    ///
    /// # Errors
    /// `GROUP_NOT_EMPTY` if the group has members; `UNKNOWN_TOPIC_OR_PARTITION`.
    pub async fn reset_group_offsets(
        &self,
        group: &str,
        topic: &str,
        to: OffsetSpec,
    ) -> Result<BTreeMap<TopicPartition, i64>> {
        let steps = async {
            let described = self.describe_topic(topic).await?;
            let partitions = (0..described.partitions.len() as i32)
                .map(|p| TopicPartition::new(described.name.clone(), p));
            self.reset_group_partitions(group, partitions.collect(), to).await
        };
        self.client.inner.operation(steps).await
    }

    /// Like [`reset_group_offsets`](Self::reset_group_offsets), for the given partitions only. An offset
    /// outside of a partition's log is replaced by the nearer end of the log.
    pub async fn reset_group_partitions(
        &self,
        group: &str,
        partitions: Vec<TopicPartition>,
        to: OffsetSpec,
    ) -> Result<BTreeMap<TopicPartition, i64>> {
        let steps = async {
            let offsets = self.reset_targets(&partitions, to).await?;
            let commits =
                offsets.iter().map(|(tp, offset)| (tp.clone(), OffsetAndMetadata::new(*offset))).collect();
            self.set_group_offsets(group, commits).await?;
            Ok(offsets)
        };
        self.client.inner.operation(steps).await
    }

    /// Returns the offsets that [`reset_group_partitions`](Self::reset_group_partitions) would commit now.
    pub async fn reset_targets(
        &self,
        partitions: &[TopicPartition],
        to: OffsetSpec,
    ) -> Result<BTreeMap<TopicPartition, i64>> {
        let steps = async {
            let all = |spec| partitions.iter().map(move |tp| (tp.clone(), spec)).collect::<Vec<_>>();
            let found = self.list_offsets(all(to)).await?;
            let isolation = self.client.isolation_for(to);
            let ends = self.with_isolation(isolation).list_offsets(all(OffsetSpec::Latest)).await?;
            let starts = match to {
                OffsetSpec::Offset(_) => self.list_offsets(all(OffsetSpec::Earliest)).await?,
                _ => BTreeMap::new(),
            };
            let mut offsets = BTreeMap::new();
            for tp in partitions {
                let end = ends[tp].offset.unwrap_or(0);
                let start = starts.get(tp).and_then(|l| l.offset).unwrap_or(0);
                // There is no record at or after the timestamp, so the group has nothing left to read.
                offsets.insert(tp.clone(), found[tp].offset.unwrap_or(end).clamp(start, end.max(start)));
            }
            Ok(offsets)
        };
        self.client.inner.operation(steps).await
    }

    /// Deletes the offsets that a group has committed for these partitions.
    pub async fn delete_group_offsets(&self, group: &str, partitions: Vec<TopicPartition>) -> Result<()> {
        let steps = async {
            let topics = self.client.inner.by_topic_id(&partitions).await?;
            self.client
                .inner
                .call(
                    format!("delete offsets of group {group}"),
                    Via::Coordinator(group),
                    Effect::Idempotent,
                    |mut wire, _| {
                        let request =
                            v1::DeleteOffsetsRequest { group: group.to_owned(), topics: topics.clone() };
                        wire.delete_offsets(request)
                    },
                )
                .await
                .map(drop)
        };
        self.client.inner.operation(steps).await
    }
}

fn partitions_of(assignment: &Bytes) -> Vec<TopicPartition> {
    match assign::Assignment::decode(assignment) {
        Ok(assignment) => {
            assignment.partitions.into_iter().map(|(topic, p)| TopicPartition::new(topic, p)).collect()
        }
        Err(_) => Vec::new(),
    }
}
