//! Assignment of a group's partitions by its leading member. This is Kafka's consumer embedded protocol (the
//! bytes in JoinGroup and SyncGroup) with its assignors, under the names that Kafka's Java client uses. So
//! members of both kinds can share a group.
//!
//! All assignors guarantee:
//! * Each partition of a known topic is assigned to exactly one of the members that subscribe to the topic.
//!   In a cooperative rebalance, a partition is assigned to nobody for one round while its old owner releases
//!   it.
//! * The result depends only on the arguments.
//!
//! Pure: uses only the standard library.

mod codec;
mod range;
mod roundrobin;
mod sticky;

pub use codec::CodecError;
pub use range::Range;
pub use roundrobin::RoundRobin;
pub use sticky::CooperativeSticky;

use std::collections::{BTreeMap, BTreeSet};

/// Topic name and partition number.
pub type TopicPartition = (String, i32);

/// Partitions by member id, sorted. Every member has an entry.
pub type Assignments = BTreeMap<String, Vec<TopicPartition>>;

/// The partitions that a member releases before it joins again (KIP-429).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RebalanceProtocol {
    /// All of them.
    Eager,
    /// Only those that the new assignment takes away. The member joins again after releasing them.
    Cooperative,
}

/// ConsumerProtocolSubscription: the data that a member sends to the leader when it joins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subscription {
    /// Names of the topics that the member subscribes to.
    pub topics: Vec<String>,
    /// Data for the assignor.
    pub user_data: Option<Vec<u8>>,
    /// Partitions that the member still holds (version 1 and later).
    pub owned_partitions: Vec<TopicPartition>,
    /// Generation in which it got `owned_partitions` (version 2 and later).
    pub generation: Option<i32>,
    /// Failure domain of the member (version 3 and later).
    pub rack: Option<String>,
    /// `group.instance.id`. It is not encoded, because the leader gets it from JoinGroup. It gives a static
    /// member the same place in the order after a restart.
    pub instance_id: Option<String>,
}

/// ConsumerProtocolAssignment: the partitions that the leader assigns to a member through SyncGroup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assignment {
    /// The member's partitions.
    pub partitions: Vec<TopicPartition>,
    /// Data from the assignor.
    pub user_data: Option<Vec<u8>>,
}

/// A strategy for the assignment of partitions to members.
pub trait Assignor: Send + Sync {
    /// Returns Kafka's name for the assignor, which is the protocol name in JoinGroup.
    fn name(&self) -> &'static str;

    /// Returns which partitions a member has to release before it joins again: by default all, as in Kafka.
    fn protocol(&self) -> RebalanceProtocol {
        RebalanceProtocol::Eager
    }

    /// Returns the user data for the subscription of a member that holds an assignment of `generation`.
    fn subscription_user_data(&self, generation: Option<i32>) -> Option<Vec<u8>> {
        let _ = generation;
        None
    }

    /// Assigns partitions to members. Topics that `partitions_per_topic` lacks are left out.
    fn assign(
        &self,
        partitions_per_topic: &BTreeMap<String, i32>,
        members: &BTreeMap<String, Subscription>,
    ) -> Assignments;
}

/// All assignors, in the order in which a member without a preference should offer them.
pub const ASSIGNORS: [&dyn Assignor; 3] = [&Range, &RoundRobin, &CooperativeSticky];

/// Returns the assignor with this Kafka name.
pub fn assignor(name: &str) -> Option<&'static dyn Assignor> {
    ASSIGNORS.into_iter().find(|assignor| assignor.name() == name)
}

/// Returns the members in Kafka's order: static ones first, by instance id, then the others by member id.
fn in_order(members: &BTreeMap<String, Subscription>) -> Vec<(&String, &Subscription)> {
    let mut ordered: Vec<_> = members.iter().collect();
    ordered.sort_by_key(|(id, subscription)| {
        (subscription.instance_id.is_none(), subscription.instance_id.as_deref(), id.as_str())
    });
    ordered
}

/// Returns the subscribers of each known topic, as ascending indexes into `members`. Topics without
/// subscribers are left out.
fn subscribers<'a>(
    partitions_per_topic: &'a BTreeMap<String, i32>,
    members: &[(&String, &Subscription)],
) -> BTreeMap<&'a str, Vec<usize>> {
    let mut by_topic: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (place, (_, subscription)) in members.iter().enumerate() {
        for topic in subscription.topics.iter().collect::<BTreeSet<_>>() {
            if let Some((topic, _)) = partitions_per_topic.get_key_value(topic) {
                by_topic.entry(topic).or_default().push(place);
            }
        }
    }
    by_topic
}

/// Returns an empty assignment for every member.
fn nothing(members: &BTreeMap<String, Subscription>) -> Assignments {
    members.keys().map(|id| (id.clone(), Vec::new())).collect()
}
