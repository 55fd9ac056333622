//! Administration of share groups, and the settings of groups. Any node serves these requests, and the permissions are
//! Kafka's.

use super::{Caller, TopicRef};
use crate::access::Resource;
use crate::env::metadata::PROPOSE_DEADLINE;
use crate::error::ServeError;
use crate::share::status;
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_metadata::AclOperation::{self, AlterConfigs, Delete, Describe, DescribeConfigs, Read};
use strandline_metadata::configs::ConfigKind;
use strandline_metadata::machine::check_group_id;
use strandline_metadata::share::{
    CONSUMER_CONFIGS, GROUP_CONFIGS, GroupConfigs, GroupKey, ShareGroup, SharePosition, altered_group_configs,
};
use strandline_metadata::{Command, Image, Rejection};
use strandline_record::{BrokerId, LeaderEpoch, Offset, PartitionId, TopicId, TopicPartition};
use strandline_wire::v1::{DeadJobs, QueueStatus};

/// A share group in a list.
pub struct ShareGroupListing {
    pub group: Arc<str>,
    pub members: usize,
    /// The topics with progress or a subscription that the client may describe, sorted.
    pub topics: Vec<Arc<str>>,
}

/// A share group with its partitions.
pub struct ShareGroupDescription {
    /// The image with the group and its members.
    pub image: Arc<Image>,
    /// The partitions with progress that the client may describe, sorted by topic name and number.
    pub partitions: Vec<SharePartition>,
    /// `None` if a leader has not responded, or if the client may not describe the dead-letter topic.
    pub dead_jobs: Option<DeadJobs>,
}

/// The progress of a share group in one partition.
pub struct SharePartition {
    pub topic: Arc<str>,
    pub partition: TopicPartition,
    pub leader: Option<BrokerId>,
    pub leader_epoch: LeaderEpoch,
    /// All records below it are finished.
    pub start_offset: Offset,
    /// `None` if no leader has responded.
    pub status: Option<QueueStatus>,
}

/// A key of a group with its value in force. An empty text is `None`.
pub struct GroupValue {
    pub name: &'static str,
    pub kind: ConfigKind,
    pub value: Option<String>,
    pub default: Option<String>,
    pub is_set: bool,
    pub doc: &'static str,
}

impl Caller {
    /// Returns the share groups that the client may describe, sorted.
    pub async fn list_share_groups(&self) -> Result<Vec<ShareGroupListing>, ServeError> {
        let image = self.service.newest_image().await?;
        let sees_all = self.sees(Describe, Resource::Cluster);
        let listing = |(id, group): (&Arc<str>, &Arc<ShareGroup>)| {
            let read = image.progress.of_group(id).filter_map(|(tp, _)| image.topics.get(&tp.topic));
            let subscribed = group.members.values().flat_map(|member| &member.topics);
            let topics: BTreeSet<_> = read.map(|topic| &topic.name).chain(subscribed).collect();
            let topics = topics.into_iter().filter(|name| self.sees_topic(name)).cloned().collect();
            ShareGroupListing { group: id.clone(), members: group.members.len(), topics }
        };
        let groups = image.share_groups.iter();
        Ok(groups
            .filter(|(id, _)| sees_all || self.sees(Describe, Resource::Group(id)))
            .map(listing)
            .collect())
    }

    /// Describes each of the groups, with one call to each leader. A repeated name is an error.
    pub async fn describe_share_groups(
        &self,
        groups: &[&str],
    ) -> Vec<Result<ShareGroupDescription, ServeError>> {
        // Repetitions would let a short request cause a response of any size.
        let mut wanted = BTreeSet::new();
        let mut allowed = Vec::new();
        for group in groups {
            allowed.push(self.may(Describe, Resource::Group(group)).and_then(|()| {
                let twice = || ServeError::InvalidRequest("it names a group twice".to_owned());
                wanted.insert(*group).then_some(*group).ok_or_else(twice)
            }));
        }
        let current = if wanted.is_empty() { Ok(()) } else { self.context().metadata.linearize().await };
        let image = self.context().image();
        wanted.retain(|group| current.is_ok() && image.share_group(group).is_some());
        let mut known = status::ask(&self.service.broker, &self.service.shares, &image, &wanted).await;
        let describe = |allowed: Result<&str, ServeError>| {
            let group = allowed?;
            current.clone()?;
            let partition = |tp: TopicPartition| {
                let agreed = image.partition(tp)?;
                Some(SharePartition {
                    topic: image.topics.get(&tp.topic)?.name.clone(),
                    partition: tp,
                    leader: agreed.leader,
                    leader_epoch: agreed.leader_epoch,
                    start_offset: image.share_progress(group, tp)?.start_offset(),
                    status: known.partitions.remove(&(group.to_owned(), tp)),
                })
            };
            let mut partitions: Vec<_> =
                self.visible_progress(&image, group)?.into_iter().filter_map(partition).collect();
            partitions.sort_by(|a, b| a.topic.cmp(&b.topic));
            let dead_jobs = known.dead_jobs.remove(group);
            let dead_jobs =
                dead_jobs.filter(|dead| dead.topic.as_deref().is_none_or(|name| self.sees_topic(name)));
            Ok(ShareGroupDescription { image: image.clone(), partitions, dead_jobs })
        };
        allowed.into_iter().map(describe).collect()
    }

    /// Returns the newest image, and the partitions with progress of a group that the client may describe.
    pub async fn export_share_progress(
        &self,
        group: &str,
    ) -> Result<(Arc<Image>, Vec<TopicPartition>), ServeError> {
        let image = self.image_for(Describe, group).await?;
        self.visible_progress(&image, group).map(|partitions| (image, partitions))
    }

    /// Creates a share group unless it exists. A new group gets `defaults` for the keys that have no value.
    pub async fn create_share_group(
        &self,
        group: &str,
        defaults: BTreeMap<String, String>,
    ) -> Result<(), ServeError> {
        if !defaults.is_empty() {
            self.may(AlterConfigs, Resource::Group(group))?;
        }
        let image = self.image_for(Read, group).await?;
        self.service.groups.admit_group(&self.name(), group)?;
        let own = own_configs(&image, group);
        let mut defaults = shared(defaults);
        defaults.retain(|key, _| !own.contains_key(key));
        match self
            .change_group(Command::create_share_group(group.into(), defaults, self.context().clock.wall_ms()))
            .await
        {
            Err(ServeError::Rejected(Rejection::StaleGroupVersion { .. })) => Ok(()),
            created => created,
        }
    }

    /// Deletes a share group without members, and its progress. Its settings stay, as in Kafka.
    pub async fn delete_share_group(&self, group: &str) -> Result<(), ServeError> {
        self.begin_share_deletion(group).await?;
        self.change_group(Command::DeleteGroup { group: group.into() }).await
    }

    /// Returns the own settings of all groups that the client may read, whether or not the groups exist.
    pub async fn list_group_configs(&self) -> Result<Vec<(Arc<str>, Arc<GroupConfigs>)>, ServeError> {
        let image = self.service.newest_image().await?;
        let all = image.group_configs.iter().map(|(id, configs)| (id.clone(), configs.clone()));
        Ok(all.filter(|(id, _)| self.sees(DescribeConfigs, Resource::Group(id))).collect())
    }

    /// Returns every key of a group with its value in force. The group need not exist.
    pub async fn group_configs(&self, group: &str) -> Result<Vec<GroupValue>, ServeError> {
        let own = own_configs(&*self.image_for(DescribeConfigs, group).await?, group);
        let given = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        let of_node = BTreeMap::from(self.context().config.consumer_timeouts().values());
        let default =
            |key: &GroupKey| of_node.get(key.name).map(u32::to_string).or_else(|| given(key.default));
        let value = |key: &GroupKey| GroupValue {
            name: key.name,
            kind: key.kind,
            value: own.get(key.name).map_or_else(|| default(key), |value| given(value)),
            default: default(key),
            is_set: own.contains_key(key.name),
            doc: key.documentation,
        };
        Ok(CONSUMER_CONFIGS.iter().chain(GROUP_CONFIGS).map(value).collect())
    }

    /// Changes settings of a group atomically. The group need not exist.
    pub async fn alter_group_configs(
        &self,
        group: &str,
        set: BTreeMap<String, String>,
        unset: Vec<String>,
        validate_only: bool,
    ) -> Result<(), ServeError> {
        let image = self.image_for(AlterConfigs, group).await?;
        let set = shared(set);
        let unset = unset.into_iter().map(Arc::from).collect();
        altered_group_configs(&own_configs(&image, group), &set, &unset)
            .and_then(|next| self.context().config.consumer_timeouts().check(&next))
            .map_err(ServeError::Rejected)?;
        image.check_group_keys(set.keys().chain(&unset)).map_err(ServeError::Rejected)?;
        if validate_only {
            return self.service.queues_ready();
        }
        self.change_group(Command::AlterGroupConfigs { group: group.into(), set, unset }).await
    }

    /// Checks the permission to set the progress of a group.
    pub async fn begin_share_reset<'a>(&'a self, group: &'a str) -> Result<ShareChange<'a>, ServeError> {
        Ok(ShareChange { caller: self, group, image: self.image_for(Read, group).await? })
    }

    /// Checks the permission to delete progress of a share group, and that the group exists.
    pub async fn begin_share_deletion<'a>(&'a self, group: &'a str) -> Result<ShareChange<'a>, ServeError> {
        let image = self.image_for(Delete, group).await?;
        image.share_group(group).ok_or(ServeError::Rejected(Rejection::UnknownGroup))?;
        Ok(ShareChange { caller: self, group, image })
    }

    /// Checks a permission on a group and the group's id, and returns the newest image.
    async fn image_for(&self, operation: AclOperation, group: &str) -> Result<Arc<Image>, ServeError> {
        self.may(operation, Resource::Group(group))?;
        check_group_id(group).map_err(ServeError::InvalidRequest)?;
        self.service.newest_image().await
    }

    fn visible_progress(&self, image: &Image, group: &str) -> Result<Vec<TopicPartition>, ServeError> {
        image.share_group(group).ok_or(ServeError::Rejected(Rejection::UnknownGroup))?;
        let is_visible = |topic| image.topics.get(&topic).is_some_and(|topic| self.sees_topic(&topic.name));
        Ok(image.progress.of_group(group).map(|(tp, _)| tp).filter(|tp| is_visible(tp.topic)).collect())
    }

    /// Proposes a command, and audits it unless it has certainly failed.
    async fn change_group(&self, command: Command) -> Result<(), ServeError> {
        self.service.queues_ready()?;
        let proposed = self.context().metadata.propose(command.clone(), PROPOSE_DEADLINE).await;
        if matches!(proposed, Ok(_) | Err(ServeError::ProposalUnknown(_))) {
            self.audit_changes(&command);
        }
        proposed.map(drop)
    }
}

/// A change of progress, for which the client has the permission on the group. The group must have no members.
pub struct ShareChange<'a> {
    caller: &'a Caller,
    group: &'a str,
    /// The image in which partitions are found and permissions are checked.
    pub image: Arc<Image>,
}

impl ShareChange<'_> {
    /// Finds a topic in which the client may change progress.
    pub fn topic(&self, topic: TopicRef<'_>) -> Result<TopicId, ServeError> {
        Ok(self.caller.topic(&self.image, Read, topic)?.id)
    }

    /// Finds a partition of a topic that [`ShareChange::topic`] has returned.
    pub fn partition(&self, topic: TopicId, number: i32) -> Result<TopicPartition, ServeError> {
        let tp = TopicPartition { topic, partition: PartitionId(number) };
        self.image.partition(tp).map(|_| tp).ok_or(ServeError::UnknownPartition)
    }

    /// Makes the group begin again at these offsets. Creates a missing group.
    pub async fn reset(&self, offsets: Vec<(TopicPartition, Offset)>) -> Result<(), ServeError> {
        self.import(offsets.into_iter().map(|(tp, offset)| (tp, SharePosition::at(offset))).collect()).await
    }

    /// Raises start offsets without ending a lock or repeating a record. Creates missing progress. Returns the
    /// failures by partition; only a partition's leader can raise existing progress.
    pub async fn raise(
        &self,
        offsets: BTreeMap<TopicPartition, Offset>,
    ) -> Result<BTreeMap<TopicPartition, ServeError>, ServeError> {
        let group: Arc<str> = self.group.into();
        if self.image.is_group_in_use(&group) {
            return Err(ServeError::Rejected(Rejection::GroupNotEmpty));
        }
        let (existing, missing): (Vec<_>, Vec<_>) =
            offsets.into_iter().partition(|(tp, _)| self.image.share_progress(&group, *tp).is_some());
        if !missing.is_empty() {
            // The metadata refuses this if a worker has created the progress since `image`.
            self.reset(missing).await?;
        }
        let mut calls = Vec::new();
        for (tp, start) in &existing {
            calls.push(self.caller.service.shares.raise_start(&group, *tp, *start));
        }
        let outcomes = join_all(calls).await;
        if outcomes.iter().any(|outcome| matches!(outcome, Ok(()) | Err(ServeError::ProposalUnknown(_)))) {
            self.caller.audit_group_change(&group, "raise start offsets");
        }
        let by_partition = existing.into_iter().zip(outcomes);
        Ok(by_partition.filter_map(|((tp, _), outcome)| Some((tp, outcome.err()?))).collect())
    }

    /// Replaces the whole progress in these partitions. Creates a missing group.
    pub async fn import(&self, positions: Vec<(TopicPartition, SharePosition)>) -> Result<(), ServeError> {
        positions
            .iter()
            .try_for_each(|(_, position)| position.check())
            .map_err(ServeError::InvalidRequest)?;
        self.propose(positions.into_iter().map(|(tp, position)| (tp, Some(position))).collect()).await
    }

    /// Removes the progress in all partitions of these topics.
    pub async fn delete(&self, topics: Vec<TopicId>) -> Result<(), ServeError> {
        let topics = BTreeSet::from_iter(topics);
        let found = self.image.progress.of_group(self.group).filter(|(tp, _)| topics.contains(&tp.topic));
        let changes = found.map(|(tp, _)| (tp, None)).collect();
        self.propose(changes).await
    }

    async fn propose(
        &self,
        changes: BTreeMap<TopicPartition, Option<SharePosition>>,
    ) -> Result<(), ServeError> {
        let group = self.group.into();
        let changes = changes.into_iter().collect();
        let seen = self.image.index;
        let wall_ms = self.caller.context().clock.wall_ms();
        self.caller.change_group(Command::ResetShareProgress { group, changes, seen, now_ms: wall_ms }).await
    }
}

fn own_configs(image: &Image, group: &str) -> Arc<GroupConfigs> {
    image.group_configs.get(group).cloned().unwrap_or_default()
}

/// Converts the values of a request; times become plain numbers.
fn shared(configs: BTreeMap<String, String>) -> GroupConfigs {
    let plain = configs.into_iter().map(|(key, text)| {
        let number = crate::config::plain_number(&key, &text).filter(|_| key.ends_with(".ms"));
        (key.into(), number.unwrap_or(text).into())
    });
    plain.collect()
}
