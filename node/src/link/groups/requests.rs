//! Requests about groups to the other cluster.

use super::exchange::{SyncError, in_time};
use super::queues::SHARE;
use crate::link::remote::{EARLIEST, LATEST, Metadata, Remote, RemoteError, Target};
use futures::future::join_all;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopic};
use kafka_protocol::messages::{
    BrokerId, ConsumerGroupDescribeRequest, DescribeGroupsRequest, GroupId, ListGroupsRequest,
    ListOffsetsRequest, OffsetCommitRequest, OffsetFetchRequest,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_core::link::groups::{Position, RemoteGroupOffsets, TopicHighWatermarks};
use strandline_kafka::requests::{text, topic_name};
use strandline_metadata::machine::{MAX_GROUPS, check_group_id};
use strandline_record::Offset;

/// From this version of OffsetFetch on, a partition whose offset a transaction is about to change has an error.
const STABLE_OFFSETS: i16 = 7;
/// The first version of OffsetFetch that takes many groups (KIP-709).
const MANY_GROUPS: i16 = 8;

/// The responses about some groups. A missing group got no response.
pub type GroupResponses<T> = BTreeMap<Arc<str>, Result<T, SyncError>>;

/// Lists the consumer groups that `is_wanted` selects. The error is that of a broker whose groups are
/// missing.
pub async fn list(
    remote: &Remote,
    is_wanted: impl Fn(&str) -> bool,
) -> (BTreeSet<Arc<str>>, Result<(), SyncError>) {
    let brokers = match in_time(remote.metadata(Some(&[]))).await {
        Ok(metadata) => metadata.brokers,
        Err(why) => return (BTreeSet::new(), Err(why)),
    };
    let request = ListGroupsRequest::default();
    let calls: Vec<_> =
        brokers.keys().map(|id| in_time(remote.call(Target::Broker(*id), 1..=4, &request))).collect();
    let mut groups = BTreeSet::new();
    let mut outcome = Ok(());
    for response in join_all(calls).await {
        match response.and_then(|response| Ok(RemoteError::check(response.error_code).map(|()| response)?)) {
            Ok(response) => {
                let consumers = response.groups.iter().filter(|group| *group.protocol_type != *SHARE);
                let names = consumers.map(|group| group.group_id.as_str());
                let names = names.filter(|name| check_group_id(name).is_ok() && is_wanted(name));
                let room = MAX_GROUPS - groups.len();
                groups.extend(names.take(room).map(Arc::from));
            }
            Err(error) => outcome = Err(error),
        }
    }
    (groups, outcome)
}

/// Whether one request can read the offsets of many groups.
pub async fn takes_many_groups(remote: &Remote, target: Target<'_>) -> Result<bool, SyncError> {
    Ok(in_time(remote.version::<OffsetFetchRequest>(target, 2..=MANY_GROUPS)).await? == MANY_GROUPS)
}

/// Reads all offsets of groups. With `stable`, those that a transaction is about to change count as unreadable.
pub async fn offsets(
    remote: &Remote,
    groups: &[Arc<str>],
    stable: bool,
) -> GroupResponses<RemoteGroupOffsets> {
    ask_coordinators(remote, groups, |broker, groups| offsets_at(remote, broker, groups, stable)).await
}

/// Counts the members of groups of either protocol.
pub async fn members(remote: &Remote, groups: &[Arc<str>]) -> GroupResponses<u32> {
    ask_coordinators(remote, groups, |broker, groups| in_time(members_at(remote, broker, groups))).await
}

/// Calls `ask` once for each coordinator, with its groups.
async fn ask_coordinators<T, F: Future<Output = Result<GroupResponses<T>, SyncError>>>(
    remote: &Remote,
    groups: &[Arc<str>],
    ask: impl Fn(i32, Vec<Arc<str>>) -> F,
) -> GroupResponses<T> {
    let found: Vec<_> = groups.iter().map(|group| in_time(remote.resolve(Target::Group(group)))).collect();
    let mut responses = GroupResponses::new();
    let mut by_broker = BTreeMap::<i32, Vec<Arc<str>>>::new();
    for (group, broker) in groups.iter().zip(join_all(found).await) {
        match broker {
            Ok(broker) => by_broker.entry(broker).or_default().push(group.clone()),
            Err(why) => responses.extend([(group.clone(), Err(why))]),
        }
    }
    let calls: Vec<_> = by_broker.iter().map(|(broker, groups)| ask(*broker, groups.clone())).collect();
    let results = join_all(calls).await;
    for (groups, mut result) in by_broker.into_values().zip(results) {
        for group in groups {
            match &mut result {
                Ok(received) => responses.extend(received.remove_entry(&group)),
                Err(why) => {
                    remote.forget(Target::Group(&group));
                    responses.insert(group, Err(why.clone()));
                }
            }
        }
    }
    responses
}

/// Converts the response about one group. The versions of OffsetFetch have different types with the same fields.
macro_rules! offsets_in {
    ($remote:expr, $group:expr, $response:expr) => {
        exists($remote, $group, $response.error_code).map(|exists| {
            let mut offsets = RemoteGroupOffsets::new();
            for topic in $response.topics.iter().filter(|_| exists) {
                for one in topic
                    .partitions
                    .iter()
                    .filter(|one| one.error_code != 0 || is_offset(one.committed_offset))
                {
                    let position = || Position::new(one.committed_offset, one.metadata.as_deref());
                    let key = (topic.name.to_string(), one.partition_index);
                    offsets.insert(key, (one.error_code == 0).then(position));
                }
            }
            offsets
        })
    };
}

async fn offsets_at(
    remote: &Remote,
    broker: i32,
    groups: Vec<Arc<str>>,
    stable: bool,
) -> Result<GroupResponses<RemoteGroupOffsets>, SyncError> {
    let target = Target::Broker(broker);
    if !takes_many_groups(remote, target).await? {
        let calls: Vec<_> = groups.iter().map(|group| in_time(offsets_of(remote, group, stable))).collect();
        let responses = join_all(calls).await;
        return Ok(groups.into_iter().zip(responses).collect());
    }
    let all = |group: &Arc<str>| {
        OffsetFetchRequestGroup::default().with_group_id(GroupId(text(group))).with_topics(None)
    };
    let request = OffsetFetchRequest::default()
        .with_groups(groups.iter().map(all).collect())
        .with_require_stable(stable);
    let response = in_time(remote.call(target, MANY_GROUPS..=MANY_GROUPS, &request)).await?;
    let responses = response.groups.iter().map(|response| {
        let group = response.group_id.as_str();
        (Arc::from(group), offsets_in!(remote, group, response).map_err(SyncError::Remote))
    });
    Ok(responses.collect())
}

async fn offsets_of(remote: &Remote, group: &str, stable: bool) -> Result<RemoteGroupOffsets, RemoteError> {
    let request = |version| {
        let request = OffsetFetchRequest::default().with_group_id(GroupId(text(group))).with_topics(None);
        request.with_require_stable(stable && version >= STABLE_OFFSETS)
    };
    let (_, response) = remote.call_with(Target::Group(group), 2..=STABLE_OFFSETS, request).await?;
    offsets_in!(remote, group, response)
}

/// Reads a group's offsets in these partitions. A partition is missing in the result only if the coordinator has said
/// that it has no offset.
pub async fn named_offsets(
    remote: &Remote,
    group: &str,
    partitions: &[(&str, i32)],
    stable: bool,
) -> Result<RemoteGroupOffsets, RemoteError> {
    let mut offsets = RemoteGroupOffsets::new();
    let mut by_topic: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for &(name, number) in partitions {
        offsets.insert((name.to_owned(), number), None);
        by_topic.entry(name).or_default().push(number);
    }
    let mut topics = Vec::new();
    for (name, numbers) in by_topic {
        topics.push(
            OffsetFetchRequestTopic::default().with_name(topic_name(name)).with_partition_indexes(numbers),
        );
    }
    let request = OffsetFetchRequest::default().with_group_id(GroupId(text(group))).with_topics(Some(topics));
    let request = move |version: i16| request.with_require_stable(stable && version >= STABLE_OFFSETS);
    let (_, response) = remote.call_with(Target::Group(group), 2..=STABLE_OFFSETS, request).await?;
    if !exists(remote, group, response.error_code)? {
        return Ok(offsets);
    }
    for topic in &response.topics {
        for one in topic.partitions.iter().filter(|one| one.error_code == 0) {
            let key = (topic.name.to_string(), one.partition_index);
            if is_offset(one.committed_offset) {
                offsets.insert(key, Some(Position::new(one.committed_offset, one.metadata.as_deref())));
            } else {
                offsets.remove(&key);
            }
        }
    }
    Ok(offsets)
}

/// Whether a committed number stands for a place in the log.
fn is_offset(committed: i64) -> bool {
    committed >= 0 || committed == EARLIEST
}

async fn members_at(
    remote: &Remote,
    broker: i32,
    groups: Vec<Arc<str>>,
) -> Result<GroupResponses<u32>, RemoteError> {
    let target = Target::Broker(broker);
    let ids = groups.iter().map(|group| GroupId(text(group))).collect();
    let count = |members: usize| u32::try_from(members).unwrap_or(u32::MAX);
    let classic = remote.call(target, 1..=5, &DescribeGroupsRequest::default().with_groups(ids)).await?;
    let mut responses = GroupResponses::new();
    let mut others = Vec::new();
    for one in classic.groups {
        let found = exists(remote, one.group_id.as_str(), one.error_code);
        // A group of the consumer protocol (KIP-848) looks like a missing one here.
        if found == Ok(false) || found.is_ok() && &*one.group_state == "Dead" {
            others.push(one.group_id.clone());
        }
        responses.insert(
            one.group_id.as_str().into(),
            found.map(|_| count(one.members.len())).map_err(SyncError::Remote),
        );
    }
    if others.is_empty() {
        return Ok(responses);
    }
    let described = match remote
        .call(target, 0..=1, &ConsumerGroupDescribeRequest::default().with_group_ids(others))
        .await
    {
        Err(RemoteError::Unsupported(_)) => return Ok(responses),
        described => described?.groups,
    };
    responses
        .extend(described.iter().map(|one| (one.group_id.as_str().into(), Ok(count(one.members.len())))));
    Ok(responses)
}

/// Returns metadata of a Strandline cluster that has every topic and leader from before the call. A node responds to
/// OffsetFetch only after it has caught up, so the group's coordinator is asked for both.
pub async fn newest_metadata(remote: &Remote, group: &Arc<str>) -> Result<Metadata, SyncError> {
    let broker = in_time(remote.resolve(Target::Group(group))).await?;
    offsets_at(remote, broker, vec![group.clone()], false)
        .await?
        .remove(group)
        .ok_or(SyncError::NoResponse)??;
    in_time(remote.metadata_from(broker, None)).await
}

/// Reads the high watermarks of all topics in `metadata`, in its leader epochs: a replaced leader has a lower one.
pub async fn high_watermarks(remote: &Remote, metadata: &Metadata) -> TopicHighWatermarks {
    let mut ends = TopicHighWatermarks::new();
    let mut requests = BTreeMap::new();
    for (name, topic) in &metadata.topics {
        ends.insert(name.clone(), vec![None; topic.partitions.len()]);
        let mut by_leader: BTreeMap<i32, Vec<_>> = BTreeMap::new();
        for (number, partition) in (0..).zip(&topic.partitions) {
            let Some((leader, epoch)) = partition.leader.zip(partition.leader_epoch) else { continue };
            let asked = ListOffsetsPartition::default().with_partition_index(number).with_timestamp(LATEST);
            by_leader.entry(leader).or_default().push(asked.with_current_leader_epoch(epoch));
        }
        for (leader, partitions) in by_leader {
            let request = requests
                .entry(leader)
                .or_insert_with(|| ListOffsetsRequest::default().with_replica_id(BrokerId(-1)));
            request
                .topics
                .push(ListOffsetsTopic::default().with_name(topic_name(name)).with_partitions(partitions));
        }
    }
    let calls: Vec<_> = requests
        .iter()
        .map(|(id, request)| in_time(remote.call(Target::Broker(*id), 5..=7, request)))
        .collect();
    for topic in join_all(calls).await.into_iter().flatten().flat_map(|response| response.topics) {
        let Some(ends) = ends.get_mut(topic.name.as_str()) else { continue };
        for one in topic.partitions.iter().filter(|one| one.error_code == 0 && one.offset >= 0) {
            if let Some(end) = ends.get_mut(one.partition_index as usize) {
                *end = Some(Offset(one.offset));
            }
        }
    }
    ends
}

/// Commits offsets of topics and partitions without being a member. Returns the result for each, in their order.
pub async fn commit(
    remote: &Remote,
    group: &str,
    offsets: &[(&str, i32, Position)],
) -> Result<Vec<Result<(), RemoteError>>, RemoteError> {
    let mut topics: BTreeMap<&str, Vec<OffsetCommitRequestPartition>> = BTreeMap::new();
    for (topic, partition, position) in offsets {
        let one = OffsetCommitRequestPartition::default()
            .with_partition_index(*partition)
            .with_committed_offset(position.offset.0)
            .with_committed_metadata(Some(text(position.metadata.as_deref().unwrap_or_default())));
        topics.entry(*topic).or_default().push(one);
    }
    let topics = topics.into_iter().map(|(name, partitions)| {
        OffsetCommitRequestTopic::default().with_name(topic_name(name)).with_partitions(partitions)
    });
    let request =
        OffsetCommitRequest::default().with_group_id(GroupId(text(group))).with_topics(topics.collect());
    let response = remote.call(Target::Group(group), 2..=8, &request).await?;
    let mut codes = BTreeMap::new();
    for topic in &response.topics {
        codes.extend(
            topic.partitions.iter().map(|one| ((topic.name.as_str(), one.partition_index), one.error_code)),
        );
    }
    let missing = ResponseError::UnknownServerError.code();
    let code_of = |topic: &str, partition: i32| codes.get(&(topic, partition)).copied().unwrap_or(missing);
    Ok(offsets.iter().map(|(topic, partition, _)| check(remote, group, code_of(topic, *partition))).collect())
}

/// Whether a commit was refused because the group has members.
pub fn has_members(error: &RemoteError) -> bool {
    use ResponseError::*;
    matches!(
        error,
        RemoteError::Code(UnknownMemberId | IllegalGeneration | RebalanceInProgress | NonEmptyGroup)
    )
}

/// Like [`check`], but a group that does not exist is no error.
pub fn exists(remote: &Remote, group: &str, code: i16) -> Result<bool, RemoteError> {
    match check(remote, group, code) {
        Err(RemoteError::Code(ResponseError::GroupIdNotFound)) => Ok(false),
        checked => checked.map(|()| true),
    }
}

/// Turns a coordinator's error code into a result, and forgets a coordinator that has moved.
pub fn check(remote: &Remote, group: &str, code: i16) -> Result<(), RemoteError> {
    use ResponseError::{CoordinatorNotAvailable, NotCoordinator};
    RemoteError::check(code).inspect_err(|error| {
        if matches!(error, RemoteError::Code(NotCoordinator | CoordinatorNotAvailable)) {
            remote.forget(Target::Group(group));
        }
    })
}
