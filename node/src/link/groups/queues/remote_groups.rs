//! Reads the share groups of the other cluster, and changes those of Kafka.

use super::super::exchange::{Exchange, GROUPS_AT_ONCE, SyncError, in_time};
use super::super::requests::{check, exists};
use crate::error::ServeError;
use crate::link::catalog::describe::{GROUP, group_settings_of, resource};
use crate::link::catalog::peer::{self, PeerRequest, QueuesPage};
use crate::link::catalog::tags::TAG;
use crate::link::remote::{Remote, RemoteError, Target};
use bytes::Bytes;
use futures::future::join_all;
use kafka_protocol::error::ResponseError::NotLeaderOrFollower;
use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::{
    AlterShareGroupOffsetsRequest, DescribeConfigsRequest, DescribeShareGroupOffsetsRequest, GroupId,
    IncrementalAlterConfigsRequest, ListGroupsRequest,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_core::link::catalog::settings::RemoteSettings;
use strandline_kafka::requests::{text, topic_name};
use strandline_metadata::TopicConfigs;
use strandline_metadata::configs::DELIVERY_DELAY_MAX_MS;
use strandline_metadata::links::LinkKind;
use strandline_metadata::machine::{MAX_GROUPS, check_group_id};
use strandline_metadata::share::{GroupConfigs, ShareCopy, SharePosition};
use strandline_record::{Offset, PartitionId, TopicPartition};
use uuid::Uuid;

/// The type and the protocol of a share group in ListGroups.
pub const SHARE: &str = "share";
/// More pages than the largest progress of a cluster fills.
const PAGES_MAX: usize = 256;

/// The progress of one group in the partitions of the link.
pub type Positions = BTreeMap<TopicPartition, ShareCopy>;

/// The remote share groups. A group that is missing has no progress.
#[derive(Default)]
pub struct RemoteQueues {
    pub progress: BTreeMap<Arc<str>, Result<Positions, SyncError>>,
    /// The settings of a mirror's primary.
    pub primary_settings: Option<BTreeMap<Arc<str>, GroupConfigs>>,
    pub kafka_settings: BTreeMap<Arc<str>, Result<RemoteSettings, SyncError>>,
    /// The groups that have members in Kafka.
    pub running: BTreeSet<Arc<str>>,
}

/// Reads all groups of the link, or `only` one.
pub async fn read(exchange: &Exchange<'_>, only: Option<&str>) -> Result<RemoteQueues, SyncError> {
    match exchange.link.kind {
        LinkKind::Kafka => read_kafka(exchange, only).await,
        LinkKind::Strandline => read_primary(exchange, only).await,
    }
}

/// Whether the link follows a group, and it is the one that is asked for.
pub fn is_wanted(exchange: &Exchange<'_>, only: Option<&str>, group: &str) -> bool {
    only.is_none_or(|only| only == group)
        && check_group_id(group).is_ok()
        && exchange.link.groups.matches(group)
}

/// The local partition that has the records of a remote one.
fn counterpart(exchange: &Exchange<'_>, name: &str, id: Uuid, number: i32) -> Option<TopicPartition> {
    let Exchange { image, link, .. } = exchange;
    let tp = TopicPartition { topic: image.topic_by_name(name)?.id, partition: PartitionId(number) };
    let is_same = id.is_nil() || image.links.topic(tp.topic)?.remote_id.is_none_or(|known| known == id);
    (is_same && image.partition(tp).is_some() && image.links.shares_offsets(&link.name, tp.topic))
        .then_some(tp)
}

async fn read_primary(exchange: &Exchange<'_>, only: Option<&str>) -> Result<RemoteQueues, SyncError> {
    let invalid = |why: String| ServeError::OtherCluster(format!("its share groups are not valid: {why}"));
    let mut queues = RemoteQueues::default();
    let mut after = None;
    for _ in 0..PAGES_MAX {
        let question = PeerRequest::Queues { only: only.map(Arc::from), after };
        // A release that does not know the request has no share groups.
        let Some(page) = in_time(peer::exchange(&exchange.image, &exchange.remote, question)).await? else {
            return Ok(queues);
        };
        let page: QueuesPage = postcard::from_bytes(&page).map_err(|error| invalid(format!("{error:?}")))?;
        queues.primary_settings = queues.primary_settings.or(page.settings);
        for (group, topic, tp, ShareCopy { position, began_at_ms }) in page.progress {
            if is_wanted(exchange, only, &group)
                && let Some(tp) = counterpart(exchange, &topic, tp.topic.0, tp.partition.0)
                && let Ok(positions) = queues.progress.entry(group).or_insert(Ok(Positions::new()))
            {
                position.check().map_err(invalid)?;
                let configs = exchange.image.topics.get(&tp.topic).map(|it| &it.configs);
                positions.insert(tp, ShareCopy { position: for_copy(position, configs), began_at_ms });
            }
        }
        after = page.continues_after;
        if after.is_none() {
            return Ok(queues);
        }
    }
    Err(invalid("their list does not end".to_owned()).into())
}

/// Returns the progress for a copy with these settings. One that an older release has created has no delays,
/// and would never return to the delayed records that the cursor has passed. They run early instead.
fn for_copy(position: SharePosition, configs: Option<&TopicConfigs>) -> SharePosition {
    let has_delays = configs.and_then(|all| all.get(DELIVERY_DELAY_MAX_MS)).is_some_and(|ms| &**ms != "0");
    match position.cursor.delayed_from {
        Some(from) if !has_delays => position.cut(from),
        _ => position,
    }
}

async fn read_kafka(exchange: &Exchange<'_>, only: Option<&str>) -> Result<RemoteQueues, SyncError> {
    let remote = &exchange.remote;
    let mut queues = RemoteQueues::default();
    let mut groups = BTreeSet::new();
    let brokers = in_time(remote.metadata(Some(&[]))).await?.brokers;
    let request = ListGroupsRequest::default().with_types_filter(vec![text(SHARE)]);
    let calls: Vec<_> =
        brokers.keys().map(|id| in_time(remote.call(Target::Broker(*id), 5..=5, &request))).collect();
    for response in join_all(calls).await {
        let response = match response {
            Err(SyncError::Remote(RemoteError::Unsupported(_))) => continue,
            response => response?,
        };
        RemoteError::check(response.error_code)?;
        for group in &response.groups {
            let name: Arc<str> = group.group_id.as_str().into();
            let is_share = group.group_type.eq_ignore_ascii_case(SHARE);
            if is_share && is_wanted(exchange, only, &name) && groups.len() < MAX_GROUPS {
                queues.running.extend(group.group_state.eq_ignore_ascii_case("stable").then(|| name.clone()));
                groups.insert(name);
            }
        }
    }
    for part in Vec::from_iter(groups).chunks(GROUPS_AT_ONCE) {
        let starts: Vec<_> = part.iter().map(|group| in_time(start_offsets(exchange, group))).collect();
        let starts = join_all(starts).await;
        queues.progress.extend(part.iter().cloned().zip(starts));
        let resources = part.iter().map(|group| resource(GROUP, group)).collect();
        let request = DescribeConfigsRequest::default().with_resources(resources);
        let results = in_time(remote.call(Target::Any, 4..=4, &request)).await?.results;
        for group in part {
            let result = results.iter().find(|result| *result.resource_name == **group);
            let settings =
                result.ok_or(SyncError::NoResponse).and_then(|result| Ok(group_settings_of(result)?));
            queues.kafka_settings.insert(group.clone(), settings);
        }
    }
    Ok(queues)
}

async fn start_offsets(exchange: &Exchange<'_>, group: &str) -> Result<Positions, RemoteError> {
    let asked = DescribeShareGroupOffsetsRequestGroup::default().with_group_id(GroupId(text(group)));
    let request = DescribeShareGroupOffsetsRequest::default().with_groups(vec![asked.with_topics(None)]);
    let mut positions = Positions::new();
    for response in exchange.remote.call(Target::Group(group), 0..=0, &request).await?.groups {
        exists(&exchange.remote, group, response.error_code)?;
        for topic in &response.topics {
            for one in &topic.partitions {
                let tp = counterpart(exchange, &topic.topic_name, topic.topic_id, one.partition_index);
                let Some(tp) = tp else { continue };
                check(&exchange.remote, group, one.error_code)?;
                if one.start_offset >= 0 {
                    positions.insert(tp, SharePosition::at(Offset(one.start_offset)).into());
                }
            }
        }
    }
    Ok(positions)
}

/// Raises the start offsets of a group without members. That creates a missing group.
///
/// Kafka's coordinator resets the group. A Strandline cluster may have workers that are not members, so it keeps their
/// locks and results, and only the leader of a partition can do that.
pub async fn raise_start_offsets(
    exchange: &Exchange<'_>,
    group: &str,
    starts: &[(TopicPartition, Offset)],
) -> Result<(), RemoteError> {
    let remote = &exchange.remote;
    let led_elsewhere = send_start_offsets(exchange, Target::Group(group), group, starts).await?;
    let mut by_leader = BTreeMap::<i32, Vec<_>>::new();
    for (tp, start) in led_elsewhere {
        let (topic, number) = exchange.name_of(tp);
        let leader = remote.leader(topic, number).await?;
        by_leader.entry(leader).or_default().push((tp, start));
    }
    let mut outcome = Ok(());
    for (leader, starts) in by_leader {
        let moved = send_start_offsets(exchange, Target::Broker(leader), group, &starts).await?;
        for (tp, _) in moved {
            let (topic, number) = exchange.name_of(tp);
            remote.forget(Target::Leader(topic, number));
            outcome = Err(RemoteError::Code(NotLeaderOrFollower));
        }
    }
    outcome
}

/// Returns the start offsets that `target` has left to the leaders of their partitions.
async fn send_start_offsets(
    exchange: &Exchange<'_>,
    target: Target<'_>,
    group: &str,
    starts: &[(TopicPartition, Offset)],
) -> Result<Vec<(TopicPartition, Offset)>, RemoteError> {
    let mut request = AlterShareGroupOffsetsRequest::default().with_group_id(GroupId(text(group)));
    request.unknown_tagged_fields.insert(TAG, Bytes::new());
    for of_topic in starts.chunk_by(|one, other| one.0.topic == other.0.topic) {
        let partitions = of_topic.iter().map(|(tp, start)| {
            let partition = AlterShareGroupOffsetsRequestPartition::default();
            partition.with_partition_index(tp.partition.0).with_start_offset(start.0)
        });
        let topic = AlterShareGroupOffsetsRequestTopic::default().with_partitions(partitions.collect());
        request.topics.push(topic.with_topic_name(topic_name(exchange.name_of(of_topic[0].0).0)));
    }
    let response = exchange.remote.call(target, 0..=0, &request).await?;
    check(&exchange.remote, group, response.error_code)?;
    let mut not_led = BTreeSet::new();
    for topic in &response.responses {
        for result in &topic.partitions {
            if result.error_code == NotLeaderOrFollower.code() {
                not_led.insert((topic.topic_name.as_str(), result.partition_index));
            } else {
                check(&exchange.remote, group, result.error_code)?;
            }
        }
    }
    Ok(starts.iter().copied().filter(|(tp, _)| not_led.contains(&exchange.name_of(*tp))).collect())
}

/// Sets one key of a group. Kafka has narrower limits, and a value beyond them must not keep the others out.
pub async fn set_key(remote: &Remote, group: &str, key: &str, value: &str) -> Result<(), RemoteError> {
    let config = AlterableConfig::default().with_name(text(key)).with_value(Some(text(value)));
    let resource = AlterConfigsResource::default().with_resource_type(GROUP).with_resource_name(text(group));
    let request =
        IncrementalAlterConfigsRequest::default().with_resources(vec![resource.with_configs(vec![config])]);
    let response = remote.call(Target::Any, 1..=1, &request).await?;
    response.responses.iter().try_for_each(|one| RemoteError::check(one.error_code))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_without_delays_continues_at_the_first_delayed_record() {
        let mut position = SharePosition::at(Offset(0));
        (position.cursor.next, position.cursor.delayed_from) = (Offset(9), Some(Offset(4)));
        let with_delays = TopicConfigs::from([(DELIVERY_DELAY_MAX_MS.into(), "1000".into())]);
        assert_eq!(for_copy(position.clone(), Some(&with_delays)), position);
        assert_eq!(for_copy(position, Some(&TopicConfigs::new())).cursor.next, Offset(4));
    }
}
