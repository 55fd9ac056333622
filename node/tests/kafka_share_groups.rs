//! Members, settings and offsets of share groups in the Kafka protocol.

use crate::common::wire::Wire;
use crate::common::{client, cluster, on_one_node, steady_cluster};
use crate::kafka_share::{ACCEPT, Worker, ask_newer, queue, send};
use crate::secured::{add_rules, admin, log_in, on_a_secured_node, set_password};
use futures::future::join_all;
use kafka_protocol::error::ResponseError::*;
use kafka_protocol::messages::alter_share_group_offsets_request::*;
use kafka_protocol::messages::delete_share_group_offsets_request::*;
use kafka_protocol::messages::describe_share_group_offsets_request::*;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::*;
use std::time::Duration;
use strandline_kafka::acl::{ALL, ALLOW, CLUSTER, GROUP, LITERAL, rule};
use strandline_kafka::frame;
use strandline_kafka::requests::{text, topic_name};
use strandline_metadata::MetadataVersion;
use strandline_testbed::block_on;
use tokio::time::sleep;

const GROUP_RESOURCE: i8 = 32;

pub fn group() -> GroupId {
    GroupId(text("g"))
}

pub async fn beat(
    wire: &mut Wire,
    member: &str,
    epoch: i32,
    topics: Option<&[&str]>,
) -> ShareGroupHeartbeatResponse {
    let topics = topics.map(|names| names.iter().map(|name| topic_name(name)).collect());
    let request = ShareGroupHeartbeatRequest::default().with_group_id(group()).with_member_id(text(member));
    wire.ask(1, &request.with_member_epoch(epoch).with_subscribed_topic_names(topics)).await
}

pub async fn configure(wire: &mut Wire, set: &[(&str, &str)]) -> i16 {
    let configs = set
        .iter()
        .map(|(key, value)| AlterableConfig::default().with_name(text(key)).with_value(Some(text(value))));
    let of = AlterConfigsResource::default().with_resource_type(GROUP_RESOURCE).with_resource_name(text("g"));
    let resources = vec![of.with_configs(configs.collect())];
    wire.ask(1, &IncrementalAlterConfigsRequest::default().with_resources(resources)).await.responses[0]
        .error_code
}

/// Returns the position of the group's coordinator among the nodes.
pub async fn coordinator(wire: &mut Wire) -> usize {
    wire.ask(3, &FindCoordinatorRequest::default().with_key(text("g"))).await.node_id.0 as usize - 1
}

fn offsets_of(
    topics: Option<Vec<DescribeShareGroupOffsetsRequestTopic>>,
) -> DescribeShareGroupOffsetsRequest {
    let of = DescribeShareGroupOffsetsRequestGroup::default().with_group_id(group()).with_topics(topics);
    DescribeShareGroupOffsetsRequest::default().with_groups(vec![of])
}

/// Describes partition 0 of topic `t` in version 1.
pub async fn start_and_lag(wire: &mut Wire) -> (i64, i64) {
    let topic = DescribeShareGroupOffsetsRequestTopic::default().with_topic_name(topic_name("t"));
    let response = ask_newer(wire, &offsets_of(Some(vec![topic.with_partitions(vec![0])])), 0, &[]).await;
    // Two codes without messages and the ends of four structures follow the lag.
    let (rest, after) = response.split_at(response.len() - 10);
    let (before, lag) = rest.split_last_chunk().unwrap();
    let older =
        frame::decode::<DescribeShareGroupOffsetsRequest>(0, [before, after].concat().into()).unwrap().1;
    (older.groups[0].topics[0].partitions[0].start_offset, i64::from_be_bytes(*lag))
}

async fn describe(wire: &mut Wire) -> share_group_describe_response::DescribedGroup {
    wire.ask(1, &ShareGroupDescribeRequest::default().with_group_ids(vec![group()])).await.groups.remove(0)
}

async fn members(wire: &mut Wire) -> Vec<String> {
    describe(wire).await.members.iter().map(|member| member.member_id.to_string()).collect()
}

async fn delete_group(wire: &mut Wire) -> i16 {
    wire.ask(2, &DeleteGroupsRequest::default().with_groups_names(vec![group()])).await.results[0].error_code
}

fn assigned(response: ShareGroupHeartbeatResponse) -> Vec<Vec<i32>> {
    assert_eq!(response.error_code, 0, "{response:?}");
    response.assignment.unwrap().topic_partitions.into_iter().map(|topic| topic.partitions).collect()
}

#[test]
fn every_member_gets_all_partitions_of_its_topics_with_its_first_heartbeat() {
    on_one_node(async |node| {
        let wire = &mut Wire::introduced(node).await;
        assert_eq!(wire.create_topic("t", 2, &[]).await, 0);
        send(wire, &["before the group"]).await;
        assert_eq!(describe(wire).await.error_code, GroupIdNotFound.code());
        for (member, epoch) in [("a", 1), ("b", 2), ("a", 1)] {
            let joined = beat(wire, member, 0, Some(&["t"])).await;
            assert_eq!((joined.member_epoch, joined.heartbeat_interval_ms), (epoch, 5000));
            assert_eq!(assigned(joined), [[0, 1]]);
        }
        assert_eq!(start_and_lag(wire).await, (1, 0), "the default is the latest offset");
        assert!(assigned(beat(wire, "b", 2, Some(&["later"])).await).is_empty());
        assert_eq!(wire.create_topic("later", 3, &[]).await, 0);
        sleep(Duration::from_secs(5)).await;
        assert_eq!(assigned(beat(wire, "b", 2, None).await), [[0, 1, 2]]);

        let described = describe(wire).await;
        assert_eq!((&*described.group_state, described.group_epoch), ("Stable", 3));
        let b = &described.members[1];
        assert_eq!((&*b.client_id, &b.subscribed_topic_names), ("a-test", &vec![topic_name("later")]));
        assert_eq!(b.assignment.topic_partitions[0].partitions, [0, 1, 2]);

        for (member, epoch, refusal) in [
            ("a", 2, FencedMemberEpoch),
            ("c", 1, UnknownMemberId),
            ("c", 0, InvalidRequest),
            ("a", -2, InvalidRequest),
            ("", 1, InvalidRequest),
        ] {
            assert_eq!(beat(wire, member, epoch, None).await.error_code, refusal.code(), "{member} {epoch}");
        }
        for _ in 0..2 {
            let left = beat(wire, "a", -1, None).await;
            assert_eq!((left.error_code, left.member_epoch), (0, -1));
        }
        assert_eq!(members(wire).await, ["b"]);
    });
}

#[test]
fn of_201_members_that_join_at_once_one_is_refused() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        assert_eq!(wire.create_topic("t", 1, &[]).await, 0);
        let join = async |number: u32| {
            beat(&mut Wire::introduced(node).await, &number.to_string(), 0, Some(&["t"])).await.error_code
        };
        let mut codes = join_all((0..201).map(join)).await;
        codes.retain(|code| *code != 0);
        assert_eq!((codes, members(&mut wire).await.len()), (vec![GroupMaxSizeReached.code()], 200));
    });
}

#[test]
fn silent_members_expire_also_at_a_new_coordinator_that_none_of_them_asks() {
    let mut nodes = steady_cluster(3, 63);
    nodes.iter_mut().for_each(|node| node.start());
    block_on(async {
        client(&nodes[0], 3).await;
        let first = coordinator(&mut Wire::introduced(&nodes[0]).await).await;
        let wire = &mut Wire::introduced(&nodes[first]).await;
        let other = &mut Wire::introduced(&nodes[(first + 1) % 3]).await;
        assert_eq!(configure(other, &[("share.session.timeout.ms", "20000")]).await, 0);
        assert_eq!(beat(other, "a", 0, Some(&["t"])).await.error_code, NotCoordinator.code());
        for member in ["a", "b"] {
            assert_eq!(beat(wire, member, 0, Some(&["t"])).await.error_code, 0);
        }
        for left in [2, 1, 1] {
            sleep(Duration::from_secs(15)).await;
            assert_eq!((beat(wire, "a", 1, None).await.error_code, members(other).await.len()), (0, left));
        }
        sleep(Duration::from_secs(15)).await;
        nodes[first].kill();
        sleep(Duration::from_secs(15)).await;
        assert_eq!(members(other).await, ["a"], "the new coordinator grants a whole session");
        sleep(Duration::from_secs(20)).await;
        assert_eq!(&*describe(other).await.group_state, "Empty");

        let wire = &mut Wire::introduced(&nodes[coordinator(other).await]).await;
        assert_eq!(beat(wire, "a", 1, None).await.error_code, UnknownMemberId.code());
        let epoch = beat(wire, "a", 0, Some(&["t"])).await.member_epoch;
        nodes[first].start();
        client(&nodes[first], 3).await;
        let wire = &mut Wire::introduced(&nodes[first]).await;
        assert_eq!(beat(wire, "a", epoch, None).await.error_code, 0, "a member outlasts its coordinator");
    });
}

#[test]
fn silent_members_expire_after_their_coordinator_was_cut_off_but_not_replaced() {
    let mut nodes = steady_cluster(3, 63);
    nodes.iter_mut().for_each(|node| node.start());
    block_on(async {
        client(&nodes[0], 3).await;
        let first = coordinator(&mut Wire::introduced(&nodes[0]).await).await;
        let wire = &mut Wire::introduced(&nodes[first]).await;
        assert_eq!(configure(wire, &[("share.session.timeout.ms", "20000")]).await, 0);
        assert_eq!(beat(wire, "a", 0, Some(&["t"])).await.error_code, 0);
        for step in [1, 2] {
            nodes[(first + step) % 3].hang(Duration::from_secs(10));
        }
        sleep(Duration::from_secs(8)).await;
        let wire = &mut Wire::introduced(&nodes[first]).await;
        assert_eq!(beat(wire, "a", 1, None).await.error_code, NotCoordinator.code());
        sleep(Duration::from_secs(17)).await;
        let wire = &mut Wire::introduced(&nodes[first]).await;
        assert_eq!(members(wire).await, ["a"], "a whole session begins when the coordinator is back");
        sleep(Duration::from_secs(15)).await;
        assert_eq!(&*describe(wire).await.group_state, "Empty");
    });
}

#[test]
fn a_group_id_has_one_type_until_it_is_deleted() {
    on_one_node(async |node| {
        let wire = &mut Wire::introduced(node).await;
        queue(wire, &["0"]).await;
        let of_type = |name| ListGroupsRequest::default().with_types_filter(vec![text(name)]);
        assert_eq!(wire.ask(5, &of_type("consumer")).await.groups, []);
        let listed = wire.ask(5, &of_type("Share")).await.groups.remove(0);
        assert_eq!(
            [&*listed.protocol_type, &listed.group_type, &listed.group_state],
            ["share", "share", "Stable"]
        );
        assert_eq!(delete_group(wire).await, NonEmptyGroup.code());
        assert_eq!(beat(wire, "a", -1, None).await.error_code, 0);

        let classic = JoinGroupRequest::default().with_group_id(group());
        assert_eq!(wire.ask(5, &classic).await.error_code, InconsistentGroupProtocol.code());
        let consumer =
            ConsumerGroupHeartbeatRequest::default().with_group_id(group()).with_member_id(text("c"));
        assert_eq!(wire.ask(1, &consumer).await.error_code, GroupIdNotFound.code());
        let topic = offset_commit_request::OffsetCommitRequestTopic::default().with_name(topic_name("t"));
        let topics = vec![topic.with_partitions(vec![Default::default()])];
        let commit = OffsetCommitRequest::default().with_group_id(group()).with_topics(topics);
        assert_eq!(wire.ask(8, &commit).await.topics[0].partitions[0].error_code, GroupIdNotFound.code());

        assert_eq!(delete_group(wire).await, 0);
        assert_eq!(wire.ask(8, &commit).await.topics[0].partitions[0].error_code, 0);
        assert_eq!(beat(wire, "a", 0, Some(&["t"])).await.error_code, GroupIdNotFound.code());
    });
}

#[test]
fn offsets_are_altered_and_deleted_only_while_the_group_has_no_members() {
    let alter = async |wire: &mut Wire, offset| {
        let at = AlterShareGroupOffsetsRequestPartition::default().with_start_offset(offset);
        let topic = AlterShareGroupOffsetsRequestTopic::default().with_topic_name(topic_name("t"));
        let topics = vec![topic.with_partitions(vec![at.clone(), at.with_partition_index(9)])];
        wire.ask(0, &AlterShareGroupOffsetsRequest::default().with_group_id(group()).with_topics(topics))
            .await
    };
    let named = |name| DeleteShareGroupOffsetsRequestTopic::default().with_topic_name(topic_name(name));
    let delete = DeleteShareGroupOffsetsRequest::default().with_group_id(group());
    let delete = delete.with_topics(vec![named("t"), named("missing")]);
    on_one_node(async |node| {
        let wire = &mut Wire::introduced(node).await;
        assert_eq!(wire.create_topic("t", 1, &[]).await, 0);
        send(wire, &["0", "1", "2"]).await;
        assert_eq!(start_and_lag(wire).await, (-1, -1));
        assert_eq!(wire.ask(0, &delete).await.error_code, GroupIdNotFound.code());
        assert_eq!(alter(wire, -2).await.error_code, InvalidRequest.code());
        let altered = alter(wire, 2).await.responses.remove(0);
        let codes: Vec<_> = altered.partitions.iter().map(|partition| partition.error_code).collect();
        assert_eq!(codes, [0, UnknownTopicOrPartition.code()]);
        let all = wire.ask(0, &offsets_of(None)).await.groups.remove(0).topics;
        assert_eq!((all.len(), all[0].topic_id, all[0].partitions[0].start_offset), (1, altered.topic_id, 2));

        assert_eq!(beat(wire, "a", 0, Some(&["t"])).await.error_code, 0);
        let mut a = Worker::new(Wire::introduced(node).await, "a", altered.topic_id);
        assert_eq!(a.take(3).await, [(2, 1)]);
        assert_eq!(a.acknowledge(&[(2, 2, &[ACCEPT])]).await, 0);
        assert_eq!(alter(wire, 1).await.error_code, NonEmptyGroup.code());
        assert_eq!(wire.ask(0, &delete).await.error_code, NonEmptyGroup.code());
        assert_eq!(beat(wire, "a", -1, None).await.error_code, 0);
        assert_eq!(alter(wire, 1).await.error_code, 0);
        assert_eq!(start_and_lag(wire).await, (1, 2));

        let codes: Vec<_> =
            wire.ask(0, &delete).await.responses.iter().map(|topic| topic.error_code).collect();
        assert_eq!(codes, [0, UnknownTopicOrPartition.code()]);
        assert_eq!(wire.ask(0, &offsets_of(None)).await.groups[0].topics, []);
    });
}

#[test]
fn settings_are_changed_and_described_before_their_group_exists() {
    const LIMIT: &str = "share.delivery.count.limit";
    let limit = async |wire: &mut Wire| {
        let of =
            describe_configs_request::DescribeConfigsResource::default().with_resource_type(GROUP_RESOURCE);
        let of = of.with_resource_name(text("g")).with_configuration_keys(Some(vec![text(LIMIT)]));
        let response = wire.ask(4, &DescribeConfigsRequest::default().with_resources(vec![of])).await;
        let [value] = &response.results[0].configs[..] else { panic!("{response:?}") };
        (value.value.clone().unwrap(), value.config_source)
    };
    on_one_node(async |node| {
        let wire = &mut Wire::introduced(node).await;
        assert_eq!(configure(wire, &[(LIMIT, "7")]).await, 0);
        for wrong in [("share.ordering", "value"), ("share.nothing", "1")] {
            assert_eq!(configure(wire, &[(LIMIT, "8"), wrong]).await, InvalidConfig.code());
        }
        assert_eq!(limit(wire).await, (text("7"), 8));
        let list = ListConfigResourcesRequest::default().with_resource_types(vec![GROUP_RESOURCE]);
        assert_eq!(&*wire.ask(1, &list).await.config_resources[0].resource_name, "g");

        let of = alter_configs_request::AlterConfigsResource::default().with_resource_type(GROUP_RESOURCE);
        let clear = AlterConfigsRequest::default().with_resources(vec![of.with_resource_name(text("g"))]);
        for (validate_only, after) in [(true, (text("7"), 8)), (false, (text("5"), 5))] {
            let cleared = wire.ask(2, &clear.clone().with_validate_only(validate_only)).await;
            assert_eq!((cleared.responses[0].error_code, limit(wire).await), (0, after));
        }
    });
}

#[test]
fn share_groups_are_refused_until_the_cluster_is_upgraded() {
    let mut nodes = cluster(1, 7);
    nodes[0].metadata_version_max = MetadataVersion::V9;
    nodes[0].start();
    block_on(async {
        let wire = &mut Wire::introduced(&nodes[0]).await;
        let hello = ApiVersionsRequest::default().with_client_software_name(text("x"));
        let told = wire.ask(3, &hello.with_client_software_version(text("1"))).await;
        assert!(!told.finalized_features.iter().any(|feature| &*feature.name == "share.version"));
        let refused = beat(wire, "a", 0, Some(&["t"])).await;
        assert_eq!(refused.error_code, UnsupportedVersion.code());
        assert!(refused.error_message.unwrap().contains("cluster upgrade"));
        assert_eq!(configure(wire, &[("share.ordering", "key")]).await, UnsupportedVersion.code());
    });
}

#[test]
fn the_permission_on_the_cluster_alone_describes_a_group_without_its_settings() {
    let keys = async |wire: &mut Wire, name: &str| {
        let of =
            describe_configs_request::DescribeConfigsResource::default().with_resource_type(GROUP_RESOURCE);
        let request =
            DescribeConfigsRequest::default().with_resources(vec![of.with_resource_name(text(name))]);
        let result = wire.ask(4, &request).await.results.remove(0);
        (result.error_code, !result.configs.is_empty())
    };
    on_a_secured_node(
        |_| {},
        async |node| {
            let admin = &mut admin(node).await;
            set_password(admin, "ann", "secret").await;
            let ann = &mut log_in(node, "ann", "secret").await;
            assert_eq!(keys(ann, "g").await, (GroupAuthorizationFailed.code(), false));
            add_rules(admin, vec![rule("ann", CLUSTER, LITERAL, "kafka-cluster", ALL, ALLOW)]).await;
            assert_eq!([keys(ann, "g").await, keys(admin, "").await], [(0, false); 2]);
            add_rules(admin, vec![rule("ann", GROUP, LITERAL, "g", ALL, ALLOW)]).await;
            assert_eq!(keys(ann, "g").await, (0, true));
        },
    );
}
