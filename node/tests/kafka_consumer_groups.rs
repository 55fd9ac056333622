//! Groups of the consumer protocol (KIP-848) over the Kafka listener, also together with the classic
//! protocol.

use crate::common::on_one_node;
use crate::common::wire::Wire;
use crate::secured::{add_rules, admin, log_in, on_a_secured_node, set_password};
use bytes::Bytes;
use kafka_protocol::error::ResponseError::*;
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::*;
use strandline_kafka::acl::{ALLOW, GROUP, LITERAL, PREFIXED, READ, TOPIC, rule};
use strandline_kafka::requests::{text, topic_name};
use strandline_wire::assign::{Assignment, Subscription};

fn group() -> GroupId {
    GroupId(text("g"))
}

fn join(member: &str) -> ConsumerGroupHeartbeatRequest {
    ConsumerGroupHeartbeatRequest::default()
        .with_group_id(group())
        .with_member_id(text(member))
        .with_member_epoch(0)
        .with_rebalance_timeout_ms(10_000)
        .with_subscribed_topic_names(Some(vec![topic_name("t")]))
        .with_topic_partitions(Some(vec![]))
}

fn beat(member: &str, epoch: i32) -> ConsumerGroupHeartbeatRequest {
    join(member)
        .with_member_epoch(epoch)
        .with_rebalance_timeout_ms(-1)
        .with_subscribed_topic_names(None)
        .with_topic_partitions(None)
}

fn commit(member: &str, epoch: i32) -> OffsetCommitRequest {
    let place =
        OffsetCommitRequestPartition::default().with_committed_offset(3).with_committed_leader_epoch(-1);
    let places = OffsetCommitRequestTopic::default().with_name(topic_name("t")).with_partitions(vec![place]);
    OffsetCommitRequest::default()
        .with_group_id(group())
        .with_member_id(text(member))
        .with_generation_id_or_member_epoch(epoch)
        .with_topics(vec![places])
}

fn classic_join() -> JoinGroupRequest {
    let protocol = JoinGroupRequestProtocol::default().with_name(text("range")).with_metadata(Bytes::new());
    JoinGroupRequest::default()
        .with_group_id(group())
        .with_session_timeout_ms(10_000)
        .with_rebalance_timeout_ms(10_000)
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![protocol])
}

/// Request for all offsets of the group. KIP-848 adds the member and its epoch, which is -1 without a member.
fn offsets(member: Option<&str>, epoch: i32) -> OffsetFetchRequest {
    let asks = OffsetFetchRequestGroup::default().with_group_id(group()).with_topics(None);
    let asks = asks.with_member_id(member.map(text)).with_member_epoch(epoch);
    OffsetFetchRequest::default().with_groups(vec![asks])
}

/// Returns the number of partitions in an assignment.
fn assigned(response: &ConsumerGroupHeartbeatResponse) -> Option<usize> {
    let assignment = response.assignment.as_ref()?;
    Some(assignment.topic_partitions.iter().map(|t| t.partitions.len()).sum())
}

#[test]
fn members_receive_and_hand_over_partitions_commit_and_leave() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        wire.create_topic("t", 4, &[]).await;
        let first = wire.ask(1, &join("m1")).await;
        assert_eq!((first.error_code, first.member_epoch, assigned(&first)), (0, 1, Some(4)));
        assert_eq!(first.heartbeat_interval_ms, 5_000);
        let second = wire.ask(1, &join("m2")).await;
        assert_eq!((second.member_epoch, assigned(&second)), (2, Some(0)));

        let revoked = wire.ask(1, &beat("m1", 1)).await;
        assert_eq!((revoked.member_epoch, assigned(&revoked)), (1, Some(2)));
        assert_eq!(wire.ask(9, &commit("m1", 1)).await.topics[0].partitions[0].error_code, 0);
        let kept = &revoked.assignment.as_ref().unwrap().topic_partitions[0];
        let owned =
            TopicPartitions::default().with_topic_id(kept.topic_id).with_partitions(kept.partitions.clone());
        let confirmed = wire.ask(1, &beat("m1", 1).with_topic_partitions(Some(vec![owned]))).await;
        assert_eq!((confirmed.error_code, confirmed.member_epoch, assigned(&confirmed)), (0, 2, None));
        let given = wire.ask(1, &beat("m2", 2)).await;
        assert_eq!((given.member_epoch, assigned(&given)), (2, Some(2)));
        let stale = wire.ask(9, &commit("m1", 1)).await;
        assert_eq!(stale.topics[0].partitions[0].error_code, StaleMemberEpoch.code());

        // Members with a current epoch get the offsets, and so do requests that name no member.
        for (member, epoch, code) in [
            (Some("m1"), 2, 0),
            (None, -1, 0),
            (Some("m1"), 1, StaleMemberEpoch.code()),
            (Some("m1"), 3, StaleMemberEpoch.code()),
            (Some("m3"), 2, UnknownMemberId.code()),
            (Some("m1"), -1, StaleMemberEpoch.code()),
        ] {
            let fetched = wire.ask(9, &offsets(member, epoch)).await.groups.remove(0);
            assert_eq!(fetched.error_code, code, "{member:?} at {epoch}");
            assert_eq!(fetched.topics.len(), usize::from(code == 0), "{member:?} at {epoch}");
        }
        // Older versions have no field for a member.
        assert_eq!(wire.ask(8, &offsets(None, -1)).await.groups[0].error_code, 0);

        let asked =
            ConsumerGroupDescribeRequest::default().with_group_ids(vec![group(), GroupId(text("none"))]);
        let described = wire.ask(1, &asked).await.groups;
        assert_eq!((&*described[0].group_state, &*described[0].assignor_name), ("Stable", "uniform"));
        assert_eq!((described[0].group_epoch, described[0].assignment_epoch), (2, 2));
        let members: Vec<_> = described[0].members.iter().map(|m| (&*m.member_id, m.member_epoch)).collect();
        assert_eq!(members, [("m1", 2), ("m2", 2)]);
        assert_eq!(&*described[0].members[0].assignment.topic_partitions[0].topic_name, &topic_name("t"));
        assert_eq!(described[1].error_code, GroupIdNotFound.code());
        let listed = wire.ask(5, &ListGroupsRequest::default()).await.groups;
        assert_eq!((&*listed[0].group_type, &*listed[0].group_state), ("consumer", "Stable"));

        // Offsets of an active group can be deleted only for topics without a subscriber.
        wire.create_topic("u", 1, &[]).await;
        let of = |name| {
            let partition = OffsetDeleteRequestPartition::default().with_partition_index(0);
            OffsetDeleteRequestTopic::default().with_name(topic_name(name)).with_partitions(vec![partition])
        };
        let delete =
            OffsetDeleteRequest::default().with_group_id(group()).with_topics(vec![of("t"), of("u")]);
        let deleted = wire.ask(0, &delete).await;
        let codes: Vec<i16> = deleted.topics.iter().map(|t| t.partitions[0].error_code).collect();
        assert_eq!((deleted.error_code, codes), (0, vec![GroupSubscribedToTopic.code(), 0]));

        assert_eq!(wire.ask(1, &beat("m1", -1)).await.member_epoch, -1);
        assert_eq!(wire.ask(1, &beat("m1", 2)).await.error_code, UnknownMemberId.code());
        let all = wire.ask(1, &beat("m2", 2)).await;
        assert_eq!((all.member_epoch, assigned(&all)), (3, Some(4)));
    });
}

#[test]
fn a_group_has_one_protocol_until_it_is_empty() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        wire.create_topic("t", 1, &[]).await;
        assert_eq!(wire.ask(1, &join("m1")).await.error_code, 0);
        assert_eq!(wire.ask(3, &classic_join()).await.error_code, InconsistentGroupProtocol.code());
        let delete = DeleteGroupsRequest::default().with_groups_names(vec![group()]);
        assert_eq!(wire.ask(2, &delete).await.results[0].error_code, NonEmptyGroup.code());
        assert_eq!(wire.ask(1, &beat("m1", -1)).await.error_code, 0);

        let joined = wire.ask(3, &classic_join()).await;
        assert_eq!(joined.error_code, 0, "the empty group takes a classic member");
        assert_eq!(wire.ask(1, &join("m1")).await.error_code, GroupIdNotFound.code());
        let member = LeaveGroupRequest::default().with_group_id(group()).with_member_id(joined.member_id);
        assert_eq!(wire.ask(2, &member).await.error_code, 0);
        // A classic member gets the response to its departure before that is committed.
        let mut deleted = NonEmptyGroup.code();
        while deleted == NonEmptyGroup.code() {
            deleted = wire.ask(2, &delete).await.results[0].error_code;
        }
        assert_eq!(deleted, 0);
        let mut joined = wire.ask(1, &join("m1")).await;
        while joined.error_code == CoordinatorLoadInProgress.code() {
            joined = wire.ask(1, &join("m1")).await;
        }
        assert_eq!((joined.error_code, joined.member_epoch), (0, 1));
    });
}

#[test]
fn a_classic_group_migrates_when_the_first_member_of_the_newer_protocol_joins() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        wire.create_topic("t", 2, &[]).await;
        let subscription = Subscription { topics: vec!["t".to_owned()], ..Subscription::default() };
        let mut classic = classic_join();
        classic.protocols[0].metadata = subscription.encode().unwrap().into();
        let sync = |joined: &JoinGroupResponse, assignments| {
            SyncGroupRequest::default()
                .with_group_id(group())
                .with_member_id(joined.member_id.clone())
                .with_generation_id(joined.generation_id)
                .with_assignments(assignments)
        };
        let beat_classic = |joined: &JoinGroupResponse| {
            HeartbeatRequest::default()
                .with_group_id(group())
                .with_member_id(joined.member_id.clone())
                .with_generation_id(joined.generation_id)
        };
        let partitions =
            |synced: &SyncGroupResponse| Assignment::decode(&synced.assignment).unwrap().partitions;

        let first = wire.ask(3, &classic).await;
        assert_eq!((first.error_code, &first.leader), (0, &first.member_id));
        let everything = vec![("t".to_owned(), 0), ("t".to_owned(), 1)];
        let everything = Assignment { partitions: everything, user_data: None }.encode().unwrap();
        let own = SyncGroupRequestAssignment::default().with_member_id(first.member_id.clone());
        let synced = wire.ask(3, &sync(&first, vec![own.with_assignment(everything.into())])).await;
        assert_eq!(partitions(&synced).len(), 2);

        let mut newer = wire.ask(1, &join("m")).await;
        while newer.error_code == CoordinatorLoadInProgress.code() {
            newer = wire.ask(1, &join("m")).await;
        }
        assert_eq!((newer.error_code, assigned(&newer)), (0, Some(0)), "{newer:?}");
        // Tools show which clients still speak the classic protocol, and those get the codes that they know.
        let described = ConsumerGroupDescribeRequest::default().with_group_ids(vec![group()]);
        let described = wire.ask(1, &described).await.groups.remove(0);
        let types: Vec<_> = described.members.iter().map(|m| (&*m.member_id == "m", m.member_type)).collect();
        assert!(types.contains(&(true, 1)) && types.contains(&(false, 0)), "{types:?}");
        let stale = wire.ask(8, &commit(&first.member_id, first.generation_id - 1)).await;
        assert_eq!(stale.topics[0].partitions[0].error_code, IllegalGeneration.code());
        let asked = OffsetFetchRequestGroup::default().with_group_id(group()).with_topics(None);
        let asked = asked.with_member_id(Some(first.member_id.clone()));
        let asked = asked.with_member_epoch(first.generation_id - 1);
        let fetched = wire.ask(9, &OffsetFetchRequest::default().with_groups(vec![asked])).await;
        assert_eq!(fetched.groups[0].error_code, IllegalGeneration.code());
        // The classic member commits its offsets and joins again.
        assert_eq!(wire.ask(3, &beat_classic(&first)).await.error_code, RebalanceInProgress.code());
        let committed = wire.ask(8, &commit(&first.member_id, first.generation_id)).await;
        assert_eq!(committed.topics[0].partitions[0].error_code, 0);
        let again = wire.ask(3, &classic.clone().with_member_id(first.member_id.clone())).await;
        assert_eq!((again.error_code, again.member_id == first.member_id), (0, true), "{again:?}");
        assert_eq!(partitions(&wire.ask(3, &sync(&again, vec![])).await).len(), 1);
        assert_eq!(wire.ask(3, &beat_classic(&again)).await.error_code, 0);
        let stale = wire.ask(8, &commit(&first.member_id, first.generation_id)).await;
        assert_eq!(stale.topics[0].partitions[0].error_code, IllegalGeneration.code());
        assert_eq!(assigned(&wire.ask(1, &beat("m", newer.member_epoch)).await), Some(1));

        // Further classic members may join, and all may leave.
        let second = wire.ask(3, &classic).await;
        assert_eq!((second.error_code, &*second.leader), (0, ""), "{second:?}");
        for member in [&again, &second] {
            let leave = LeaveGroupRequest::default().with_group_id(group());
            let left = wire.ask(2, &leave.with_member_id(member.member_id.clone())).await;
            assert_eq!(left.error_code, 0);
        }
        let mut all = wire.ask(1, &beat("m", newer.member_epoch)).await;
        for _ in 0..100 {
            if assigned(&all) == Some(2) {
                break;
            }
            assert!(all.error_code == 0 || all.error_code == CoordinatorLoadInProgress.code(), "{all:?}");
            all = wire.ask(1, &beat("m", all.member_epoch)).await;
        }
        assert_eq!(assigned(&all), Some(2), "{all:?}");
    });
}

#[test]
fn a_regular_expression_subscribes_only_to_topics_that_the_client_may_describe() {
    on_a_secured_node(
        |_| {},
        async |node| {
            let mut admin = admin(node).await;
            assert_eq!(admin.create_topic("app.orders", 1, &[]).await, 0);
            assert_eq!(admin.create_topic("hidden", 2, &[]).await, 0);
            set_password(&mut admin, "alice", "secret").await;
            let rules = vec![
                rule("alice", GROUP, LITERAL, "g", READ, ALLOW),
                rule("alice", TOPIC, PREFIXED, "app.", READ, ALLOW),
            ];
            add_rules(&mut admin, rules).await;
            let mut alice = log_in(node, "alice", "secret").await;
            let all = join("m").with_subscribed_topic_names(None);
            let joined = alice.ask(1, &all.with_subscribed_topic_regex(Some(text(".*")))).await;
            assert_eq!((joined.error_code, assigned(&joined)), (0, Some(1)), "{joined:?}");
        },
    );
}

#[test]
fn invalid_requests_are_refused_with_the_codes_of_the_protocol() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        wire.create_topic("t", 1, &[]).await;
        let unnamed = wire.ask(0, &join("")).await;
        assert_eq!(unnamed.error_code, 0, "in version 0 the broker names the member");
        assert!(!unnamed.member_id.unwrap().is_empty());
        assert_eq!(wire.ask(1, &join("")).await.error_code, InvalidRequest.code());
        let other = join("m2").with_server_assignor(Some(text("sticky")));
        assert_eq!(wire.ask(1, &other).await.error_code, UnsupportedAssignor.code());
        let pattern = join("m2").with_subscribed_topic_regex(Some(text("(")));
        assert_eq!(wire.ask(1, &pattern).await.error_code, InvalidRegularExpression.code());
        let nowhere = join("m2").with_group_id(GroupId(text("")));
        assert_eq!(wire.ask(1, &nowhere).await.error_code, InvalidGroupId.code());
        assert_eq!(wire.ask(1, &beat("nobody", 1)).await.error_code, UnknownMemberId.code());
        let named = |member: &str| join(member).with_instance_id(Some(text("i")));
        assert_eq!(wire.ask(1, &named("s1")).await.error_code, 0);
        assert_eq!(wire.ask(1, &named("s2")).await.error_code, UnreleasedInstanceId.code());
    });
}

#[test]
fn a_group_has_its_own_heartbeat_interval_and_session_timeout() {
    use kafka_protocol::messages::incremental_alter_configs_request::{
        AlterConfigsResource, AlterableConfig,
    };
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        wire.create_topic("t", 1, &[]).await;
        let epoch = wire.ask(1, &join("m")).await.member_epoch;
        for (key, value, code) in [
            ("consumer.session.timeout.ms", "3000", InvalidConfig.code()),
            ("consumer.heartbeat.interval.ms", "700", 0),
            ("consumer.session.timeout.ms", "3000", 0),
        ] {
            let config = AlterableConfig::default().with_name(text(key)).with_value(Some(text(value)));
            let resource =
                AlterConfigsResource::default().with_resource_type(32).with_resource_name(text("g"));
            let request = IncrementalAlterConfigsRequest::default()
                .with_resources(vec![resource.with_configs(vec![config])]);
            assert_eq!(wire.ask(1, &request).await.responses[0].error_code, code, "{key}");
        }
        // The member still uses the old interval.
        tokio::time::sleep(std::time::Duration::from_secs(5)).await;
        assert_eq!(wire.ask(1, &beat("m", epoch)).await.heartbeat_interval_ms, 700);
        tokio::time::sleep(std::time::Duration::from_secs(5)).await;
        assert_eq!(wire.ask(1, &beat("m", epoch)).await.error_code, UnknownMemberId.code());
    });
}

#[test]
fn a_negative_commit_is_returned_as_it_was_sent() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        wire.create_topic("t", 1, &[]).await;
        for offset in [40, -2, -1] {
            let mut request = commit("", -1);
            request.topics[0].partitions[0].committed_offset = offset;
            assert_eq!(wire.ask(9, &request).await.topics[0].partitions[0].error_code, 0);
            let fetched = wire.ask(9, &offsets(None, -1)).await;
            assert_eq!(fetched.groups[0].topics[0].partitions[0].committed_offset, offset);
        }
    });
}
