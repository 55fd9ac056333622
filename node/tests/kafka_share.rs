//! ShareFetch and ShareAcknowledge: sessions, acknowledgements, leaders, permissions and quotas.

use crate::common::fuzz_client::request_frame;
use crate::common::wire::{Wire, batch};
use crate::common::{client, on_one_node, sdk, steady_cluster};
use crate::kafka_share_groups::{beat, configure, coordinator, group, start_and_lag};
use crate::roles::{client_with, role_rule};
use crate::secured::{ADMIN, add_rules, admin, log_in, on_a_secured_node, set_password};
use bytes::Bytes;
use kafka_protocol::error::ResponseError::*;
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::share_acknowledge_request::{AcknowledgePartition, AcknowledgeTopic};
use kafka_protocol::messages::share_fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::Request;
use std::time::Duration;
use strandline_client::{Credentials, Role};
use strandline_kafka::acl::{ALLOW, DENY, GROUP, LITERAL, READ, TOPIC, rule};
use strandline_kafka::frame;
use strandline_kafka::requests::{create_topic, metadata_of, produce, text};
use strandline_metrics::{Format, Page, Source};
use strandline_node::fuzzing::SUPPORTED_APIS;
use strandline_testbed::block_on;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

const GAP: i8 = 0;
pub const ACCEPT: i8 = 1;
pub const RELEASE: i8 = 2;
const REJECT: i8 = 3;
const RENEW: i8 = 4;
pub const EARLIEST: (&str, &str) = ("share.auto.offset.reset", "earliest");

/// First offset, last offset and types of each batch.
type Batches<'a> = &'a [(i64, i64, &'a [i8])];

/// Sends a request of the newest version: one of the version before, with `fields` at byte `at` of its body.
pub async fn ask_newer<Q: Request>(wire: &mut Wire, request: &Q, at: usize, fields: &[u8]) -> Bytes {
    let served = SUPPORTED_APIS.iter().find(|served| served.key as i16 == Q::KEY).unwrap();
    let mut body = Vec::new();
    request.encode(&mut body, served.max - 1).unwrap();
    body.splice(at..at, fields.iter().copied());
    wire.stream.write_all(&request_frame(served, served.max, &body)).await.unwrap();
    wire.frame().await.unwrap()
}

/// Splits a ShareAcknowledge response of version 2 into that of version 1 and the duration of locks.
pub fn split_lock(response: &[u8]) -> (Bytes, i32) {
    // Header, throttle time and code, then a message of less than 127 bytes.
    let (before, rest) = response.split_at(11 + usize::from(response[11].max(1)));
    let (lock, after) = rest.split_first_chunk().unwrap();
    ([before, after].concat().into(), i32::from_be_bytes(*lock))
}

/// A share session of group `g` for one partition of a topic.
pub struct Worker {
    pub wire: Wire,
    pub partition: i32,
    member: &'static str,
    topic: Uuid,
    epoch: i32,
}

impl Worker {
    pub fn new(wire: Wire, member: &'static str, topic: Uuid) -> Self {
        Worker { wire, partition: 0, member, topic, epoch: 0 }
    }

    fn fetch_request(&mut self, max_records: i32, batches: Batches<'_>) -> ShareFetchRequest {
        let batches = batches.iter().map(|(first, last, types)| {
            let batch = share_fetch_request::AcknowledgementBatch::default();
            batch.with_first_offset(*first).with_last_offset(*last).with_acknowledge_types(types.to_vec())
        });
        let is_named = self.epoch == 0 || batches.len() > 0;
        let partition = FetchPartition::default()
            .with_partition_index(self.partition)
            .with_acknowledgement_batches(batches.collect());
        let topic = FetchTopic::default().with_topic_id(self.topic).with_partitions(vec![partition]);
        self.epoch += 1;
        ShareFetchRequest::default()
            .with_group_id(Some(group()))
            .with_member_id(Some(text(self.member)))
            .with_share_session_epoch(self.epoch - 1)
            .with_max_wait_ms(500)
            .with_max_records(max_records)
            .with_topics(is_named.then_some(topic).into_iter().collect())
    }

    fn acknowledge_request(&mut self, batches: Batches<'_>) -> ShareAcknowledgeRequest {
        let batches = batches.iter().map(|(first, last, types)| {
            let batch = share_acknowledge_request::AcknowledgementBatch::default();
            batch.with_first_offset(*first).with_last_offset(*last).with_acknowledge_types(types.to_vec())
        });
        let partition = AcknowledgePartition::default()
            .with_partition_index(self.partition)
            .with_acknowledgement_batches(batches.collect());
        let topic = AcknowledgeTopic::default().with_topic_id(self.topic).with_partitions(vec![partition]);
        self.epoch += 1;
        ShareAcknowledgeRequest::default()
            .with_group_id(Some(group()))
            .with_member_id(Some(text(self.member)))
            .with_share_session_epoch(self.epoch - 1)
            .with_topics(vec![topic])
    }

    async fn fetch(&mut self, max_records: i32, batches: Batches<'_>) -> ShareFetchResponse {
        let request = self.fetch_request(max_records, batches);
        self.wire.ask(1, &request).await
    }

    pub async fn take(&mut self, max_records: i32) -> Vec<(i64, i16)> {
        acquired(&self.fetch(max_records, &[]).await)
    }

    /// Adds the partition to the session, and returns the code of the response.
    pub async fn add_partition(&mut self) -> i16 {
        let partition = FetchPartition::default().with_partition_index(self.partition);
        let topic = FetchTopic::default().with_topic_id(self.topic).with_partitions(vec![partition]);
        let request = self.fetch_request(1, &[]).with_topics(vec![topic]);
        self.wire.ask(1, &request).await.error_code
    }

    /// Returns the code of the partition, or else that of the response.
    pub async fn acknowledge(&mut self, batches: Batches<'_>) -> i16 {
        let request = self.acknowledge_request(batches);
        let response = self.wire.ask(1, &request).await;
        response.responses.first().map_or(response.error_code, |topic| topic.partitions[0].error_code)
    }
}

/// Returns offset and delivery count of each record in a response without errors.
fn acquired(response: &ShareFetchResponse) -> Vec<(i64, i16)> {
    let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    let has_failed = partitions.clone().any(|it| (it.error_code, it.acknowledge_error_code) != (0, 0));
    assert!(response.error_code == 0 && !has_failed, "{response:?}");
    let ranges = partitions.flat_map(|partition| &partition.acquired_records);
    ranges
        .flat_map(|it| (it.first_offset..=it.last_offset).map(|offset| (offset, it.delivery_count)))
        .collect()
}

/// Creates topic `t` with records and group `g` with member `a`, and returns the topic's id.
pub async fn queue(wire: &mut Wire, values: &[&str]) -> Uuid {
    assert_eq!(wire.create_topic("t", 1, &[]).await, 0);
    send(wire, values).await;
    assert_eq!(configure(wire, &[EARLIEST]).await, 0);
    beat(wire, "a", 0, Some(&["t"])).await.assignment.unwrap().topic_partitions[0].topic_id
}

pub async fn send(wire: &mut Wire, values: &[&str]) {
    assert_eq!(wire.produce_until_taken(9, &produce("t", 0, -1, batch(values))).await.error_code, 0);
}

#[test]
fn members_share_a_partition_and_only_released_records_come_again() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        let values = ["0", "1", "2", "3", "4", "5", "6"];
        let topic = queue(&mut wire, &values).await;
        let mut a = Worker::new(Wire::introduced(node).await, "a", topic);
        let mut b = Worker::new(Wire::introduced(node).await, "b", topic);
        let no_bytes = a.fetch_request(5, &[]).with_max_bytes(0);
        assert_eq!(acquired(&a.wire.ask(1, &no_bytes).await), []);
        let first = a.fetch(5, &[]).await;
        assert_eq!(acquired(&first), [(0, 1), (1, 1), (2, 1), (3, 1), (4, 1)]);
        assert_eq!(first.acquisition_lock_timeout_ms, 30_000);
        let records = first.responses[0].partitions[0].records.as_ref().unwrap();
        assert_eq!(records[16..], batch(&values)[16..], "the stored batch, after its leader epoch");
        assert_eq!(b.take(5).await, [(5, 1), (6, 1)]);

        assert_eq!(a.acknowledge(&[(0, 5, &[ACCEPT])]).await, InvalidRecordState.code(), "b holds 5");
        let again = a.fetch(5, &[(0, 4, &[ACCEPT, ACCEPT, RELEASE, REJECT, GAP])]).await;
        assert_eq!(acquired(&again), [(2, 2)]);
        assert_eq!(b.acknowledge(&[(5, 6, &[ACCEPT])]).await, 0);
        assert_eq!(start_and_lag(&mut wire).await, (2, 1));

        let began = Instant::now();
        let last = a.fetch(0, &[(2, 2, &[ACCEPT])]).await;
        assert!(began.elapsed() < Duration::from_millis(400), "a fetch of no records does not wait");
        assert_eq!((last.responses.len(), acquired(&last)), (1, vec![]));
        assert_eq!(start_and_lag(&mut wire).await, (7, 0));
    });
}

#[test]
fn malformed_acknowledgements_change_nothing() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        let topic = queue(&mut wire, &["0", "1", "2"]).await;
        let mut a = Worker::new(wire, "a", topic);
        assert_eq!(a.take(3).await.len(), 3);
        let malformed: [Batches<'_>; 9] = [
            &[(1, 0, &[ACCEPT])],
            &[(i64::MIN, 2, &[ACCEPT, ACCEPT])],
            &[(0, i64::MAX, &[ACCEPT])],
            &[(0, 1, &[ACCEPT]), (1, 2, &[ACCEPT])],
            &[(2, 2, &[ACCEPT]), (0, 0, &[ACCEPT])],
            &[(0, 2, &[])],
            &[(0, 2, &[ACCEPT, ACCEPT])],
            &[(0, 1, &[ACCEPT, -1])],
            &[(0, 0, &[RENEW])],
        ];
        for batches in malformed {
            assert_eq!(a.acknowledge(batches).await, InvalidRequest.code(), "{batches:?}");
        }
        assert_eq!(a.acknowledge(&[(0, i64::MAX - 1, &[ACCEPT])]).await, InvalidRecordState.code());
        assert_eq!(a.acknowledge(&[(0, 2, &[RELEASE])]).await, 0);
        assert_eq!(a.take(3).await, [(0, 2), (1, 2), (2, 2)]);
    });
}

#[test]
fn a_session_orders_requests_and_remembers_partitions() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        let topic = queue(&mut wire, &["0", "1", "2"]).await;
        let mut a = Worker::new(wire, "a", topic);
        let first: Batches<'_> = &[(0, 0, &[ACCEPT])];
        assert_eq!(a.acknowledge(first).await, InvalidShareSessionEpoch.code());
        for (epoch, refusal) in [(1, ShareSessionNotFound), (0, InvalidRequest), (-1, ShareSessionNotFound)] {
            a.epoch = epoch;
            assert_eq!(a.fetch(1, first).await.error_code, refusal.code(), "{epoch}");
        }
        assert_eq!(a.take(1).await, [(0, 1)]);
        a.epoch = 2;
        assert_eq!(a.acknowledge(first).await, InvalidShareSessionEpoch.code());
        a.epoch = 1;

        // A partition that does not exist fails alone.
        let partitions = |number| vec![FetchPartition::default().with_partition_index(number)];
        let named = |id, number| FetchTopic::default().with_topic_id(id).with_partitions(partitions(number));
        let request = a.fetch_request(1, &[]).with_topics(vec![named(Uuid::nil(), 0), named(topic, 9)]);
        let found = a.wire.ask(1, &request).await.responses.into_iter().flat_map(|topic| topic.partitions);
        let found: Vec<_> = found.map(|it| (it.error_code, it.acquired_records.len())).collect();
        assert_eq!(found, [(UnknownTopicId.code(), 0), (0, 1), (UnknownTopicOrPartition.code(), 0)]);

        let forget = |id| ForgottenTopic::default().with_topic_id(id).with_partitions(vec![0, 9]);
        let forgotten = vec![forget(Uuid::nil()), forget(topic)];
        let request = a.fetch_request(1, first).with_forgotten_topics_data(forgotten);
        assert_eq!(acquired(&a.wire.ask(1, &request).await), []);
        assert_eq!(a.acknowledge(&[(1, 1, &[ACCEPT])]).await, 0);
        assert_eq!(a.take(1).await, [], "ShareAcknowledge adds no partition");
    });
}

#[test]
fn the_end_of_a_session_releases_its_locks_unless_the_member_has_a_newer_one() {
    on_one_node(async |node| {
        let topic = queue(&mut Wire::introduced(node).await, &["0", "1"]).await;
        let worker = async |member| Worker::new(Wire::introduced(node).await, member, topic);
        let mut old = worker("a").await;
        let mut a = worker("a").await;
        let mut b = worker("b").await;
        assert_eq!(old.take(2).await, [(0, 1), (1, 1)]);
        sleep(Duration::from_secs(20)).await;
        let waiting = old.fetch_request(2, &[]).with_max_wait_ms(20_000);
        let began = Instant::now();
        let (given_up, taken) = tokio::join!(old.wire.ask(1, &waiting), async {
            sleep(Duration::from_secs(1)).await;
            a.take(2).await
        });
        assert_eq!((acquired(&given_up), taken), (vec![], vec![]));
        assert!(began.elapsed() < Duration::from_secs(5), "the fetch ends with its session");
        drop(old);
        assert_eq!(b.take(2).await, []);

        a.epoch = -1;
        assert_eq!(a.acknowledge(&[(0, 0, &[ACCEPT])]).await, 0);
        assert_eq!(b.take(2).await, [(1, 2)]);
        drop(b);
        assert_eq!(a.take(2).await, [(1, 3)]);
    });
}

#[test]
fn a_fetch_does_not_hold_back_the_acknowledgements_that_are_due() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        let topic = queue(&mut wire, &["0", "1", "2"]).await;
        let mut a = Worker::new(wire, "a", topic);
        assert_eq!(a.take(3).await.len(), 3);
        let mut waited_ms = async |batches: Batches<'_>| {
            let began = Instant::now();
            assert_eq!(acquired(&a.fetch(3, batches).await), []);
            began.elapsed().as_millis()
        };
        assert!(waited_ms(&[]).await < 20);
        sleep(Duration::from_millis(200)).await;
        assert!((100..200).contains(&waited_ms(&[(0, 1, &[ACCEPT])]).await));
        assert!(waited_ms(&[(2, 2, &[ACCEPT])]).await >= 400);
    });
}

#[test]
fn an_application_that_leaks_sessions_leaves_room_to_others_and_is_named() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        let topic = queue(&mut wire, &["0"]).await;
        let mut late = Worker::new(Wire::introduced(node).await, "late", topic);
        let open = late.fetch_request(0, &[]);
        for number in (0..1800).chain([0]) {
            let open = open.clone().with_member_id(Some(text(&number.to_string())));
            assert_eq!(wire.ask(1, &open).await.error_code, 0);
        }
        assert_eq!(late.wire.ask(1, &open).await.error_code, ShareSessionLimitReached.code());

        let mut other = Wire::named(node, "other").await;
        let of_other = open.clone().with_member_id(Some(text("other")));
        assert_eq!(other.ask(1, &of_other).await.error_code, 0);
        let report = sdk(&node.grpc()).admin().bottlenecks().await.unwrap();
        let refusal = report.bottlenecks.iter().find(|it| it.limit == "share-sessions").expect("a refusal");
        assert!(refusal.owner.to_string().contains("127.0.0.1"), "{refusal:?}");

        drop(wire);
        sleep(Duration::from_millis(100)).await;
        assert_eq!(late.wire.ask(1, &open).await.error_code, 0);
    });
}

#[test]
fn version_2_renews_locks_with_both_requests() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        let topic = queue(&mut wire, &["0", "1", "2"]).await;
        assert_eq!(configure(&mut wire, &[("share.record.lock.duration.ms", "4000")]).await, 0);
        let mut a = Worker::new(Wire::introduced(node).await, "a", topic);
        // Two ids of one letter and the epoch have 8 bytes, and a fetch has five more numbers.
        let fetch = async |a: &mut Worker, request: ShareFetchRequest, renews| {
            let response = ask_newer(&mut a.wire, &request, 28, &[1, renews]).await;
            frame::decode::<ShareFetchRequest>(1, response).unwrap().1
        };
        let renew = async |a: &mut Worker| {
            let request = a.acknowledge_request(&[(1, 1, &[RENEW])]);
            let (response, lock_ms) = split_lock(&ask_newer(&mut a.wire, &request, 8, &[1]).await);
            let response = frame::decode::<ShareAcknowledgeRequest>(1, response).unwrap().1;
            (response.responses[0].partitions[0].error_code, lock_ms)
        };
        let request = a.fetch_request(3, &[]);
        assert_eq!(acquired(&fetch(&mut a, request, 0).await).len(), 3);
        sleep(Duration::from_secs(3)).await;
        let request = a.fetch_request(0, &[(0, 0, &[RENEW])]);
        assert_eq!(
            fetch(&mut a, request.clone(), 1).await.error_code,
            InvalidRequest.code(),
            "it would wait"
        );
        let renewed = fetch(&mut a, request.with_max_wait_ms(0).with_max_bytes(0), 1).await;
        assert_eq!((acquired(&renewed), renewed.acquisition_lock_timeout_ms), (vec![], 4000));
        assert_eq!(renew(&mut a).await, (0, 4000));
        sleep(Duration::from_secs(2)).await;
        assert_eq!(a.take(3).await, [(2, 2)]);
        assert_eq!(configure(&mut wire, &[("share.renew.acknowledge.enable", "false")]).await, 0);
        assert_eq!(renew(&mut a).await.0, InvalidRecordState.code());
        assert_eq!(a.acknowledge(&[(0, 2, &[ACCEPT])]).await, 0);
    });
}

#[test]
fn a_follower_names_the_leader_and_a_new_leader_delivers_only_unfinished_records() {
    let mut nodes = steady_cluster(3, 62);
    nodes.iter_mut().for_each(|node| node.start());
    let leader_of = async |wire: &mut Wire| {
        sleep(Duration::from_secs(15)).await;
        let topic = wire.ask(12, &metadata_of("t")).await.topics.remove(0);
        (topic.topic_id, topic.partitions[0].leader_id.0 as usize - 1, topic.partitions[0].leader_epoch)
    };
    block_on(async {
        client(&nodes[0], 3).await;
        let mut wire = Wire::introduced(&nodes[0]).await;
        assert_eq!(wire.ask(7, &create_topic("t", 1, 3, &[])).await.topics[0].error_code, 0);
        assert_eq!(configure(&mut wire, &[EARLIEST]).await, 0);
        let (topic, leader, epoch) = leader_of(&mut wire).await;
        let mut wire = Wire::introduced(&nodes[coordinator(&mut wire).await]).await;
        assert_eq!(beat(&mut wire, "a", 0, Some(&["t"])).await.error_code, 0);

        let mut astray = Worker::new(Wire::introduced(&nodes[(leader + 1) % 3]).await, "a", topic);
        let response = astray.fetch(3, &[]).await;
        let partition = &response.responses[0].partitions[0];
        let endpoint = &response.node_endpoints[0];
        assert_eq!(partition.error_code, NotLeaderOrFollower.code());
        let named = &partition.current_leader;
        assert_eq!((named.leader_id, named.leader_epoch), (leader as i32 + 1, epoch));
        assert_eq!(format!("{}:{}", endpoint.host, endpoint.port), nodes[leader].kafka());
        assert_eq!(astray.acknowledge(&[(0, 0, &[ACCEPT])]).await, NotLeaderOrFollower.code());

        let mut a = Worker::new(Wire::introduced(&nodes[leader]).await, "a", topic);
        send(&mut a.wire, &["0", "1", "2"]).await;
        assert_eq!(a.take(3).await.len(), 3);
        assert_eq!(a.acknowledge(&[(1, 2, &[ACCEPT, RELEASE])]).await, 0);
        assert_eq!(start_and_lag(&mut astray.wire).await, (0, 2));
        nodes[leader].kill();
        let (_, leader, _) = leader_of(&mut astray.wire).await;
        let mut a = Worker::new(Wire::introduced(&nodes[leader]).await, "a", topic);
        assert_eq!(a.take(3).await, [(0, 1), (2, 2)]);
    });
}

#[test]
fn every_fetch_and_acknowledgement_needs_permission_to_read_group_and_topic() {
    on_a_secured_node(
        |_| {},
        async |node| {
            let mut admin = admin(node).await;
            let topic = queue(&mut admin, &["0", "1"]).await;
            set_password(&mut admin, "eve", "secret").await;
            let mut eve = Worker::new(log_in(node, "eve", "secret").await, "e", topic);
            let denied = TopicAuthorizationFailed.code();
            add_rules(&mut admin, vec![rule("eve", GROUP, LITERAL, "g", READ, ALLOW)]).await;
            assert_eq!(beat(&mut eve.wire, "e", 0, Some(&["t"])).await.error_code, denied);
            let describe = ShareGroupDescribeRequest::default().with_group_ids(vec![group()]);
            assert_eq!(eve.wire.ask(1, &describe).await.groups[0].error_code, denied);
            assert_eq!(start_and_lag(&mut eve.wire).await, (-1, -1));
            assert_eq!(eve.fetch(1, &[]).await.responses[0].partitions[0].error_code, denied);
            assert_eq!(configure(&mut eve.wire, &[EARLIEST]).await, GroupAuthorizationFailed.code());

            add_rules(&mut admin, vec![rule("eve", TOPIC, LITERAL, "t", READ, ALLOW)]).await;
            assert_eq!(eve.take(1).await, [(0, 1)]);

            // Neither the session nor the lock grants anything.
            let accept: Batches<'_> = &[(0, 0, &[ACCEPT])];
            add_rules(&mut admin, vec![rule("eve", TOPIC, LITERAL, "t", READ, DENY)]).await;
            let partition = eve.fetch(1, accept).await.responses[0].partitions[0].clone();
            assert_eq!((partition.error_code, partition.acknowledge_error_code), (denied, denied));
            assert_eq!(partition.records, Some(Bytes::new()));
            assert_eq!(eve.acknowledge(accept).await, denied);
            add_rules(&mut admin, vec![rule("eve", GROUP, LITERAL, "g", READ, DENY)]).await;
            assert_eq!(eve.acknowledge(accept).await, GroupAuthorizationFailed.code());
            assert_eq!(start_and_lag(&mut admin).await, (0, 2));
        },
    );
}

#[test]
fn a_changed_role_reaches_a_share_session() {
    on_a_secured_node(
        |_| {},
        async |node| {
            let mut admin = admin(node).await;
            let topic = queue(&mut admin, &["0", "1"]).await;
            set_password(&mut admin, "eve", "secret").await;
            let rules =
                vec![rule("eve", GROUP, LITERAL, "g", READ, ALLOW), role_rule("workers", TOPIC, "t", READ)];
            add_rules(&mut admin, rules).await;
            let roles = client_with(node, Credentials::password("admin", ADMIN)).admin();
            let workers = Role::new("workers").user("eve");
            roles.add_to_role(&workers).await.unwrap();
            let mut eve = Worker::new(log_in(node, "eve", "secret").await, "e", topic);
            assert_eq!(eve.take(1).await, [(0, 1)]);

            roles.remove_from_role(&workers).await.unwrap();
            let denied = TopicAuthorizationFailed.code();
            assert_eq!(eve.fetch(1, &[]).await.responses[0].partitions[0].error_code, denied);
            assert_eq!(eve.acknowledge(&[(0, 0, &[ACCEPT])]).await, denied);
        },
    );
}

#[test]
fn a_client_over_its_quota_waits_before_it_acquires_and_can_still_acknowledge() {
    let mut nodes = steady_cluster(1, 7);
    let view = nodes[0].start_observed();
    block_on(async {
        let mut wire = Wire::introduced(&nodes[0]).await;
        let large = "x".repeat(50_000);
        let topic = queue(&mut wire, &[&large]).await;
        send(&mut wire, &[&large]).await;
        assert_eq!(configure(&mut wire, &[("share.record.lock.duration.ms", "1000")]).await, 0);
        let of =
            EntityData::default().with_entity_type(text("client-id")).with_entity_name(Some(text("a-test")));
        let rate = OpData::default().with_key(text("consumer_byte_rate")).with_value(10_000.0);
        let entries = vec![EntryData::default().with_entity(vec![of]).with_ops(vec![rate])];
        let altered = wire.ask(1, &AlterClientQuotasRequest::default().with_entries(entries)).await;
        assert_eq!(altered.entries[0].error_code, 0);

        let mut a = Worker::new(wire, "a", topic);
        let began = Instant::now();
        let mut taken = Vec::new();
        while taken.len() < 2 {
            assert!(began.elapsed() < Duration::from_secs(20), "only {taken:?}");
            let response = a.fetch(2, &[]).await;
            // As Java's client does.
            sleep(Duration::from_millis(response.throttle_time_ms as u64)).await;
            for (offset, deliveries) in acquired(&response) {
                assert_eq!(a.acknowledge(&[(offset, offset, &[ACCEPT])]).await, 0, "the lock still holds");
                taken.push((offset, deliveries));
            }
        }
        assert_eq!(taken, [(0, 1), (1, 1)]);
        assert!(began.elapsed() > Duration::from_secs(3), "{:?}", began.elapsed());
        let page = Page::of([&view.get().unwrap().metrics(0) as &dyn Source]).render(Format::accepted(None));
        let is_counted = |line: &&str| line.starts_with("strandline_throttled_req") && !line.ends_with(" 0");
        let counted: Vec<_> = page.lines().filter(is_counted).collect();
        assert!(matches!(counted[..], [line] if line.contains("protocol=\"kafka\"")), "{counted:?}");
    });
}
