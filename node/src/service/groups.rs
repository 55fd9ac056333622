//! Operations on consumer groups and their committed offsets.

use super::{Caller, TopicRef};
use crate::access::Resource;
use crate::error::ServeError;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_core::group::GroupPhase;
use strandline_core::group::classic::{
    GroupDescription, JoinRequest, JoinResponse, SyncRequest, SyncResponse,
};
use strandline_metadata::AclOperation::{Delete, Describe, Read};
use strandline_metadata::{Broker, CommittedOffset, Image, Rejection};
use strandline_record::{Generation, LeaderEpoch, Offset, PartitionId, TopicId, TopicPartition};

impl Caller {
    /// Returns the group's coordinator, or `None` if no broker is ready for that.
    pub fn find_coordinator(&self, group: &str) -> Result<Option<Arc<Broker>>, ServeError> {
        self.may(Describe, Resource::Group(group))?;
        Ok(self.service.groups.coordinator(group).and_then(|id| self.context().image().broker(id).cloned()))
    }

    pub async fn join_group(&self, group: &str, request: JoinRequest) -> Result<JoinResponse, ServeError> {
        self.may(Read, Resource::Group(group))?;
        match request.member_id.is_empty() {
            true => self.admit_member(group).await?,
            false => self.take_group(&self.context().image(), group).await?,
        }
        self.service.groups.join(group, request).await
    }

    /// Like [`Self::take_group`], before a new member joins. It also checks that there is room for a new group.
    pub async fn admit_member(&self, group: &str) -> Result<(), ServeError> {
        self.service.groups.admit_group(&self.name(), group)?;
        let image = self.context().image();
        if image.links.is_empty() || image.coordinator(group) != Some(self.context().id) {
            return Ok(());
        }
        self.service.links.admit_member(&image, group).await
    }

    /// Makes a group of a link run here before a member joins or commits, if this node coordinates it. The caller has
    /// checked the permission to read the group.
    pub async fn take_group(&self, image: &Image, group: &str) -> Result<(), ServeError> {
        if image.links.is_empty() || image.coordinator(group) != Some(self.context().id) {
            return Ok(());
        }
        self.service.links.take_group(image, group).await
    }

    pub async fn sync_group(&self, group: &str, request: SyncRequest) -> Result<SyncResponse, ServeError> {
        self.may(Read, Resource::Group(group))?;
        self.service.groups.sync(group, request).await
    }

    pub fn heartbeat(
        &self,
        group: &str,
        member: &str,
        instance: Option<&str>,
        generation: i32,
    ) -> Result<(), ServeError> {
        self.may(Read, Resource::Group(group))?;
        self.service.links.note_heartbeat(group);
        self.service.groups.heartbeat(group, member, instance, Generation(generation))
    }

    /// Removes members, given by member id and instance id. The inner results are those of each member.
    pub fn leave_group<'a>(
        &self,
        group: &str,
        members: impl IntoIterator<Item = (&'a str, Option<&'a str>)>,
    ) -> Result<Vec<Result<(), ServeError>>, ServeError> {
        self.may(Read, Resource::Group(group))?;
        let leave = |(member, instance): (&str, _)| match self.service.groups.leave(
            group,
            &member.into(),
            instance,
        ) {
            Err(error @ (ServeError::NotCoordinator(_) | ServeError::ClusterNotReady(_))) => Err(error),
            left => Ok(left),
        };
        members.into_iter().map(leave).collect()
    }

    /// Describes each of the groups.
    pub async fn describe_groups(&self, groups: &[&str]) -> Vec<Result<GroupDescription, ServeError>> {
        let allowed: Vec<_> = groups.iter().map(|group| self.may(Describe, Resource::Group(group))).collect();
        let current = match allowed.iter().any(Result::is_ok) {
            true => self.context().metadata.linearize().await,
            false => Ok(()),
        };
        let describe = |(group, allowed): (&&str, Result<(), ServeError>)| {
            allowed.and(current.clone())?;
            let description = self.service.groups.describe(group)?;
            match description.phase {
                // No members and no committed state. The usual cause is a mistyped name.
                GroupPhase::Dead => Err(ServeError::Rejected(Rejection::UnknownGroup)),
                _ => Ok(description),
            }
        };
        groups.iter().zip(allowed).map(describe).collect()
    }

    /// Returns name, agreed phase and protocol type of the cluster's groups that the client may describe.
    pub async fn list_groups(&self) -> Result<Vec<(Arc<str>, GroupPhase, Arc<str>)>, ServeError> {
        self.context().metadata.linearize().await?;
        let mut groups = self.service.groups.list();
        if !self.sees(Describe, Resource::Cluster) {
            groups.retain(|(name, ..)| self.sees(Describe, Resource::Group(name)));
        }
        Ok(groups)
    }

    pub async fn delete_group(&self, group: &str) -> Result<(), ServeError> {
        self.may(Delete, Resource::Group(group))?;
        self.service.groups.delete(group).await
    }

    /// Returns a group's offsets in the topics that the client may describe, and the image with these topics.
    /// It is at least as new as every acknowledged commit (I14). `newest` keeps it for further groups of the request.
    pub async fn committed_offsets(
        &self,
        group: &str,
        newest: &mut Option<Arc<Image>>,
    ) -> Result<(Arc<Image>, BTreeMap<TopicPartition, CommittedOffset>), ServeError> {
        self.may(Describe, Resource::Group(group))?;
        let image = match newest.clone() {
            Some(image) => image,
            None => self.service.newest_image().await?,
        };
        *newest = Some(image.clone());
        let is_visible = |topic| image.topics.get(&topic).is_some_and(|topic| self.sees_topic(&topic.name));
        let offsets = image.group_offsets(&group.into()).filter(|(tp, _)| is_visible(tp.topic));
        let offsets = offsets.map(|(tp, offset)| (tp, offset.clone())).collect();
        Ok((image, offsets))
    }

    /// Checks the permission to commit for a group.
    pub fn begin_commit<'a>(&'a self, group: &'a str) -> Result<OffsetChange<'a>, ServeError> {
        self.may(Read, Resource::Group(group))?;
        Ok(OffsetChange { caller: self, group, image: self.context().image() })
    }

    /// Checks the permission to delete offsets of a group.
    pub async fn begin_offset_deletion<'a>(&'a self, group: &'a str) -> Result<OffsetChange<'a>, ServeError> {
        self.may(Delete, Resource::Group(group))?;
        Ok(OffsetChange { caller: self, group, image: self.service.newest_image().await? })
    }
}

/// Partition, offset, leader epoch and metadata, as a client commits them.
pub type OffsetToCommit<'a> = (TopicPartition, i64, Option<LeaderEpoch>, &'a str);

/// A commit or a deletion of offsets, for which the client has the permission on the group.
pub struct OffsetChange<'a> {
    caller: &'a Caller,
    pub(super) group: &'a str,
    /// The image in which partitions are found and permissions are checked.
    pub image: Arc<Image>,
}

impl OffsetChange<'_> {
    /// Finds a topic whose offsets the client may change.
    pub fn topic(&self, topic: TopicRef<'_>) -> Result<TopicId, ServeError> {
        Ok(self.caller.topic(&self.image, Read, topic)?.id)
    }

    /// Finds a partition of a topic that [`OffsetChange::topic`] has returned.
    pub fn partition(&self, topic: TopicId, number: i32) -> Result<TopicPartition, ServeError> {
        let tp = TopicPartition { topic, partition: PartitionId(number) };
        self.image.partition(tp).map(|_| tp).ok_or(ServeError::UnknownPartition)
    }

    /// Commits offsets with their leader epochs and metadata. A negative generation stands for none.
    /// `sequence` orders the commits of a member, if its client numbers them.
    pub async fn commit(
        &self,
        member: &str,
        instance: Option<&str>,
        generation: i32,
        sequence: Option<u64>,
        offsets: Vec<OffsetToCommit<'_>>,
    ) -> Result<(), ServeError> {
        if !offsets.is_empty() {
            self.caller.take_group(&self.image, self.group).await?;
        }
        let committed = self.stamped(offsets);
        let generation = (generation >= 0).then_some(Generation(generation));
        let groups = &self.caller.service.groups;
        groups.admit_offsets(&self.caller.name(), self.group, &committed)?;
        let outcome =
            groups.commit(self.group, &member.into(), instance, generation, sequence, committed).await;
        groups.report_if_full(self.group, &outcome);
        outcome
    }

    /// Gives the offsets their commit time.
    pub(super) fn stamped(&self, offsets: Vec<OffsetToCommit<'_>>) -> Vec<(TopicPartition, CommittedOffset)> {
        let commit_time_ms = self.caller.context().clock.wall_ms();
        let mut committed = Vec::with_capacity(offsets.len());
        for (tp, offset, leader_epoch, metadata) in offsets {
            let offset = Offset(offset);
            let origin = Default::default();
            let metadata = (!metadata.is_empty()).then(|| metadata.into());
            committed.push((tp, CommittedOffset { offset, leader_epoch, metadata, commit_time_ms, origin }));
        }
        committed
    }

    pub async fn delete(&self, partitions: Vec<TopicPartition>) -> Result<(), ServeError> {
        self.caller.service.groups.delete_offsets(self.group, partitions).await
    }
}
