//! Memory of the groups in the metadata. Members bring their own data, so the number of groups alone does
//! not limit the size of a snapshot, which every node must be able to read.

use crate::consumer_group::{ConsumerGroup, ConsumerMember, Partitions};
use crate::image::{Group, GroupMember, Image};
use crate::share::{ShareGroup, ShareMember};
use std::sync::Arc;

/// Bytes of a group, a member or a list entry besides its texts.
const GROUP_BYTES: u64 = 512;
const MEMBER_BYTES: u64 = 256;
const ITEM_BYTES: u64 = 32;

impl Image {
    /// Adds or replaces a classic group, whichever protocol the group had before. All changes of groups must use these
    /// functions, which update `group_bytes`.
    pub fn put_classic_group(&mut self, id: Arc<str>, group: Arc<Group>) {
        self.remove_group(&id);
        self.group_bytes += classic_cost(&id, &group);
        self.groups.insert_mut(id, group);
    }

    /// Adds or replaces a group of the consumer protocol, whichever protocol the group had before.
    pub fn put_consumer_group(&mut self, id: Arc<str>, group: Arc<ConsumerGroup>) {
        self.remove_group(&id);
        self.group_bytes += consumer_cost(&id, &group);
        self.consumer_groups.insert_mut(id, group);
    }

    /// Adds or replaces a share group.
    pub fn put_share_group(&mut self, id: Arc<str>, group: Arc<ShareGroup>) {
        self.remove_group(&id);
        self.group_bytes += share_cost(&id, &group);
        self.share_groups.insert_mut(id, group);
    }

    pub(crate) fn remove_group(&mut self, id: &Arc<str>) {
        self.group_bytes = self.group_bytes.saturating_sub(self.group_cost(id));
        self.groups.remove_mut(id);
        self.consumer_groups.remove_mut(id);
        self.share_groups.remove_mut(id);
    }

    /// Approximate memory used by one group; 0 if there is none.
    pub fn group_cost(&self, id: &Arc<str>) -> u64 {
        let classic = self.groups.get(id).map(|group| classic_cost(id, group));
        let consumer = self.consumer_groups.get(id).map(|group| consumer_cost(id, group));
        classic.or(consumer).or_else(|| Some(share_cost(id, self.share_group(id)?))).unwrap_or(0)
    }

    /// Computes `group_bytes` after the groups were read as a whole.
    pub(crate) fn count_group_bytes(&mut self) {
        let classic = self.groups.iter().map(|(id, group)| classic_cost(id, group));
        let consumer = self.consumer_groups.iter().map(|(id, group)| consumer_cost(id, group));
        let share = self.share_groups.iter().map(|(id, group)| share_cost(id, group));
        self.group_bytes = classic.chain(consumer).chain(share).sum();
    }
}

fn len(text: &Option<Arc<str>>) -> u64 {
    text.as_ref().map_or(0, |text| text.len() as u64)
}

pub(crate) fn classic_cost(id: &str, group: &Group) -> u64 {
    let member = |(id, member): (&Arc<str>, &GroupMember)| {
        let protocols = member.protocols.iter();
        let protocols: u64 =
            protocols.map(|(name, metadata)| ITEM_BYTES + (name.len() + metadata.len()) as u64).sum();
        let texts = id.len() + member.client_id.len() + member.client_host.len() + member.assignment.len();
        MEMBER_BYTES + texts as u64 + len(&member.instance_id) + protocols
    };
    GROUP_BYTES + id.len() as u64 + group.members.iter().map(member).sum::<u64>()
}

pub(crate) fn share_cost(id: &str, group: &ShareGroup) -> u64 {
    let member = |(id, member): (&Arc<str>, &Arc<ShareMember>)| {
        let topics: u64 = member.topics.iter().map(|topic| ITEM_BYTES + topic.len() as u64).sum();
        let texts = id.len() + member.client_id.len() + member.client_host.len();
        MEMBER_BYTES + texts as u64 + len(&member.rack) + topics
    };
    GROUP_BYTES + id.len() as u64 + group.members.iter().map(member).sum::<u64>()
}

pub(crate) fn consumer_cost(id: &str, group: &ConsumerGroup) -> u64 {
    let partitions = |set: &Partitions| set.len() as u64 * ITEM_BYTES;
    let member = |(id, member): (&Arc<str>, &Arc<ConsumerMember>)| {
        let ConsumerMember { instance_id, rack, regex, assignor, .. } = &**member;
        let topics: u64 = member.topics.iter().map(|topic| ITEM_BYTES + topic.len() as u64).sum();
        let texts = id.len() + member.client_id.len() + member.client_host.len();
        let options = len(instance_id) + len(rack) + len(regex) + len(assignor);
        let sets = partitions(&member.assigned) + partitions(&member.revoking) + partitions(&member.target);
        MEMBER_BYTES + texts as u64 + options + topics + sets
    };
    GROUP_BYTES + id.len() as u64 + group.members.iter().map(member).sum::<u64>()
}
