//! Requests about groups to the other cluster.

use super::exchange::{Unequal, in_time};
use crate::link::remote::{Remote, RemoteError, Target};
use futures::future::join_all;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, DescribeGroupsRequest, GroupId, ListGroupsRequest, OffsetCommitRequest,
    OffsetFetchRequest,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_core::link::groups::{OffsetsThere, Position};
use strandline_kafka::requests::{text, topic_name};
use strandline_metadata::machine::{MAX_GROUPS, check_group_id};

/// From this version of OffsetFetch on, a partition whose offset a transaction is about to change has an error.
const STABLE_OFFSETS: i16 = 7;

/// Lists the groups that `is_wanted` selects. The error is that of a broker whose groups are missing.
pub async fn list(
    remote: &Remote,
    brokers: &[i32],
    is_wanted: impl Fn(&str) -> bool,
) -> (BTreeSet<Arc<str>>, Result<(), Unequal>) {
    let request = ListGroupsRequest::default();
    let calls: Vec<_> =
        brokers.iter().map(|id| in_time(remote.call(Target::Broker(*id), 1..=4, &request))).collect();
    let (mut groups, mut outcome) = (BTreeSet::new(), Ok(()));
    for answer in join_all(calls).await {
        match answer.and_then(|answer| Ok(RemoteError::check(answer.error_code).map(|()| answer)?)) {
            Ok(answer) => {
                let names = answer.groups.iter().map(|group| group.group_id.as_str());
                let names = names.filter(|name| check_group_id(name).is_ok() && is_wanted(name));
                let room = MAX_GROUPS - groups.len();
                groups.extend(names.take(room).map(Arc::from));
            }
            Err(error) => outcome = Err(error),
        }
    }
    (groups, outcome)
}

/// Reads all offsets of a group. With `stable`, those that a transaction is about to change count as unreadable.
pub async fn offsets(remote: &Remote, group: &str, stable: bool) -> Result<OffsetsThere, RemoteError> {
    let request = |version| {
        let request = OffsetFetchRequest::default().with_group_id(GroupId(text(group))).with_topics(None);
        request.with_require_stable(stable && version >= STABLE_OFFSETS)
    };
    let (_, answer) = remote.call_with(Target::Group(group), 2..=STABLE_OFFSETS, request).await?;
    let mut offsets = OffsetsThere::new();
    if !exists(remote, group, answer.error_code)? {
        return Ok(offsets);
    }
    for topic in &answer.topics {
        for one in topic.partitions.iter().filter(|one| one.error_code != 0 || one.committed_offset >= 0) {
            let position = || Position::new(one.committed_offset, one.metadata.as_deref());
            offsets
                .insert((topic.name.to_string(), one.partition_index), (one.error_code == 0).then(position));
        }
    }
    Ok(offsets)
}

/// Counts the members of a group of either protocol.
pub async fn members(remote: &Remote, group: &str) -> Result<u32, RemoteError> {
    let (target, ids) = (Target::Group(group), vec![GroupId(text(group))]);
    let count = |members: usize| u32::try_from(members).unwrap_or(u32::MAX);
    let classic =
        remote.call(target, 1..=5, &DescribeGroupsRequest::default().with_groups(ids.clone())).await?;
    // A group of the consumer protocol (KIP-848) looks like a missing one here.
    if let Some(one) = classic.groups.first()
        && exists(remote, group, one.error_code)?
        && &*one.group_state != "Dead"
    {
        return Ok(count(one.members.len()));
    }
    match remote.call(target, 0..=1, &ConsumerGroupDescribeRequest::default().with_group_ids(ids)).await {
        Ok(answer) => Ok(answer.groups.first().map_or(0, |one| count(one.members.len()))),
        Err(RemoteError::Unsupported(_)) => Ok(0),
        Err(error) => Err(error),
    }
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
    let answer = remote.call(Target::Group(group), 2..=8, &request).await?;
    let mut codes = BTreeMap::new();
    for topic in &answer.topics {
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
fn exists(remote: &Remote, group: &str, code: i16) -> Result<bool, RemoteError> {
    match check(remote, group, code) {
        Err(RemoteError::Code(ResponseError::GroupIdNotFound)) => Ok(false),
        checked => checked.map(|()| true),
    }
}

/// Turns a coordinator's error code into a result, and forgets a coordinator that has moved.
fn check(remote: &Remote, group: &str, code: i16) -> Result<(), RemoteError> {
    use ResponseError::{CoordinatorNotAvailable, NotCoordinator};
    RemoteError::check(code).inspect_err(|error| {
        if matches!(error, RemoteError::Code(NotCoordinator | CoordinatorNotAvailable)) {
            remote.forget(Target::Group(group));
        }
    })
}
