//! Share groups (KIP-932): their settings, their members, and their progress in each partition.
//!
//! A group id has one type. A share group has no committed or pending offsets, and no consumer group has its
//! id. Progress exists only together with its group and its partition. Settings are independent of both: as
//! in Kafka, they can be set before the group exists, and they outlast it.

mod consumers;
mod open;
mod progress;
mod settings;
mod table;

pub use crate::version::{LASTING_QUEUES_SINCE, SHARE_GROUPS_SINCE};
pub use consumers::{CONSUMER_CONFIGS, CONSUMER_PREFIX, ConsumerTimeouts};
pub use open::{OpenState, SavedLock};
pub use progress::{Due, ShareCopy, ShareCursor, SharePosition, ShareProgress, ShareSave};
pub use settings::*;
pub use table::ProgressTable;

use crate::command::{Command, Rejection};
use crate::consumer_group::GroupEpoch;
use crate::image::Image;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_record::{BrokerId, TopicPartition};

/// Most open records of a group in one partition.
pub const MAX_OPEN_RECORDS: usize = 10_000;
/// Takes the place of [`MAX_OPEN_RECORDS`] while progress uses [`MAX_PROGRESS_BYTES`].
pub const MAX_OPEN_RECORDS_WHEN_FULL: usize = 100;
/// Memory of all progress on every node, beyond which new groups are refused.
pub const MAX_PROGRESS_BYTES: u64 = 128 << 20;
/// Longest reason of a dead record, in bytes.
pub const MAX_REASON_BYTES: usize = 256;

/// A share group. Workers that acknowledge by receipt are not members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareGroup {
    /// Raft index of the last change, which commands compare.
    pub version: u64,
    /// It never decreases.
    pub epoch: GroupEpoch,
    /// By member id.
    pub members: BTreeMap<Arc<str>, Arc<ShareMember>>,
    pub changed_at_ms: i64,
}

/// A member of a share group. It gets every partition of its topics in which the group has progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareMember {
    pub client_id: Arc<str>,
    pub client_host: Arc<str>,
    pub rack: Option<Arc<str>>,
    /// Names of the subscribed topics, which need not exist.
    pub topics: BTreeSet<Arc<str>>,
    /// At most the group's epoch.
    pub epoch: GroupEpoch,
}

/// Changes of a group by one command. Members that are not named stay unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareGroupChange {
    pub epoch: GroupEpoch,
    /// The new state of each changed member; `None` removes it.
    pub members: BTreeMap<Arc<str>, Option<Arc<ShareMember>>>,
    /// Settings for the keys that have no value, if this change creates the group.
    pub defaults: GroupConfigs,
    pub changed_at_ms: i64,
}

impl ShareGroup {
    /// Whether a member subscribes to the topic with this name.
    pub fn subscribes_to(&self, topic: &str) -> bool {
        self.members.values().any(|member| member.topics.contains(topic))
    }
}

impl Command {
    /// Creates a share group without members. Rejected with `StaleGroupVersion` if it exists.
    pub fn create_share_group(group: Arc<str>, defaults: GroupConfigs, wall_ms: i64) -> Self {
        let change = ShareGroupChange { defaults, changed_at_ms: wall_ms, ..ShareGroupChange::default() };
        Command::AlterShareGroup { group, expected: None, change }
    }
}

impl Image {
    pub fn share_group(&self, id: &str) -> Option<&Arc<ShareGroup>> {
        self.share_groups.get(id)
    }

    /// The settings in force for a group, whether or not it exists.
    pub fn share_settings(&self, group: &str) -> ShareSettings {
        self.group_configs.get(group).map(|configs| ShareSettings::from_configs(configs)).unwrap_or_default()
    }

    pub fn share_progress(&self, group: &str, partition: TopicPartition) -> Option<&ShareProgress> {
        self.progress.get(group, partition)
    }

    /// The partitions in which a member holds records from an earlier leader epoch, each with the node that
    /// delivered them.
    pub fn inherited_locks(&self, group: &str, member: &str) -> BTreeSet<(TopicPartition, BrokerId)> {
        let mut found = BTreeSet::new();
        for (tp, progress) in self.progress.of_group(group) {
            let present = self.partition(tp).map(|agreed| agreed.leader_epoch);
            let origins = progress.locks_of(member).filter_map(|lock| lock.origin);
            found.extend(origins.filter(|(_, epoch)| Some(*epoch) < present).map(|(node, _)| (tp, node)));
        }
        found
    }

    /// The number of open records of a group in a partition at which its leader stops admitting more.
    pub fn share_open_limit(&self) -> usize {
        if self.progress.bytes() < MAX_PROGRESS_BYTES { MAX_OPEN_RECORDS } else { MAX_OPEN_RECORDS_WHEN_FULL }
    }

    /// Rejects the id of a share group with `OtherGroupType`.
    pub fn check_not_share_group(&self, id: &Arc<str>) -> Result<(), Rejection> {
        if self.share_groups.contains_key(id) {
            return Err(Rejection::OtherGroupType { group: id.clone(), is_share: true });
        }
        Ok(())
    }

    /// Rejects an id with `OtherGroupType` if it has a consumer group, or committed or pending offsets.
    pub fn check_not_consumer_group(&self, id: &Arc<str>) -> Result<(), Rejection> {
        if self.groups.contains_key(id)
            || self.consumer_groups.contains_key(id)
            || self.group_offsets(id).next().is_some()
            || self.transactions.pending_offsets(id).next().is_some()
        {
            return Err(Rejection::OtherGroupType { group: id.clone(), is_share: false });
        }
        Ok(())
    }

    /// Checks the invariants in this module's documentation, and those of settings and progress.
    pub(crate) fn check_shares(&self) -> Result<(), String> {
        for (id, configs) in &self.group_configs {
            validate_group_configs(configs).map_err(|broken| format!("group {id}: {broken}"))?;
        }
        for (id, group) in &self.share_groups {
            self.check_not_consumer_group(id).map_err(|_| format!("group {id} has two types"))?;
            if group.version > self.index {
                return Err(format!("group {id} has a version above the image's index"));
            }
        }
        for (id, tp, progress) in self.progress.iter() {
            if !self.share_groups.contains_key(id) || !self.partitions.contains_key(&tp) {
                return Err(format!("progress of group {id} in {tp}, one of which does not exist"));
            }
            progress.check(self.index).map_err(|broken| format!("progress of {id} in {tp}: {broken}"))?;
        }
        Ok(())
    }
}
