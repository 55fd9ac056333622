//! Conversations with the Kafka listener about Fetch.

use crate::common::wire::{Wire, batch, built};
use crate::common::{self, Node, cluster, on_one_node};
use crate::secured::{add_rules, admin, log_in, on_a_secured_node, set_password};
use bytes::Bytes;
use kafka_protocol::error::ResponseError::*;
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::create_topics_request::CreatableReplicaAssignment;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::fetch_request::{FetchTopic, ForgottenTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::*;
use std::time::Duration;
use strandline_kafka::acl::{ALLOW, DENY, LITERAL, READ, TOPIC, rule};
use strandline_kafka::requests::{create_topic, fetch, metadata_of, produce, topic_name};
use strandline_record::{
    BatchBuilder, BatchHeader, BatchIter, BatchLimits, Compression, DecodeLimits, decode_batch,
    validate_batch,
};
use strandline_testbed::block_on;
use tokio::time::Instant;

#[test]
fn a_fetch_returns_whole_batches_and_the_first_one_whatever_its_size() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        wire.create_topic("t", 2, &[]).await;
        let sent = batch(&["a", "b", "c"]);
        wire.produce_until_taken(9, &produce("t", 0, -1, sent.clone())).await;
        // From the middle of the batch, with room for a single byte.
        let mut request = fetch("t", 0, 2);
        request.max_bytes = 1;
        request.topics[0].partitions[0].partition_max_bytes = 1;
        let fetched = wire.ask(12, &request).await;
        let records = fetched.responses[0].partitions[0].records.clone().unwrap();
        assert_eq!(records.len(), sent.len());
        assert_eq!(BatchHeader::parse(&records).unwrap().base_offset().get(), 0);
        // No records yet: the response contains an empty set, never null.
        wire.produce_until_taken(9, &produce("t", 1, -1, sent)).await;
        for version in [4, 11, 12, 16] {
            let mut request = fetch("t", 1, 3);
            if version >= 13 {
                request.topics[0].topic_id = wire.ask(12, &metadata_of("t")).await.topics[0].topic_id;
                request.topics[0].topic = topic_name("");
            }
            let fetched = wire.ask(version, &request).await;
            assert_eq!(fetched.responses[0].partitions[0].records, Some(Bytes::new()), "version {version}");
        }
        let beyond = wire.ask(11, &fetch("t", 1, 99)).await;
        assert_eq!(beyond.responses[0].partitions[0].error_code, OffsetOutOfRange.code());
        // Followers may not fetch here (CVE-2018-1288).
        let follower = fetch("t", 0, 0).with_replica_id(BrokerId(1));
        let refused = wire.ask(11, &follower).await;
        assert_eq!(refused.responses[0].partitions[0].error_code, ClusterAuthorizationFailed.code());
        assert_eq!(refused.responses[0].partitions[0].records, Some(Bytes::new()));
    });
}

/// Batches without records are left where all records of a batch were duplicates, and by compaction.
#[test]
fn a_fetch_skips_batches_without_records_and_waits_before_it_reports_that_no_others_follow() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        wire.create_topic("t", 1, &[("dedup.key", "key")]).await;
        let init = wire.ask(4, &InitProducerIdRequest::default().with_transactional_id(None)).await;
        let send = |sequence, values: &[&str]| {
            produce("t", 0, -1, built(Compression::None, Some((init.producer_id.0, 0, sequence)), values))
        };
        assert_eq!(wire.produce_until_taken(9, &send(0, &["a"])).await.error_code, 0);
        // The same key again, in two batches.
        wire.ask(9, &send(1, &["b", "c"])).await;
        wire.ask(9, &send(3, &["d"])).await;
        let read = async |wire: &mut Wire, offset, max_wait_ms| {
            let began = Instant::now();
            let fetched = wire.ask(11, &fetch("t", 0, offset).with_max_wait_ms(max_wait_ms)).await;
            let partition = fetched.responses[0].partitions[0].clone();
            assert_eq!((partition.error_code, partition.high_watermark), (0, 4));
            let header = BatchHeader::parse(&partition.records.unwrap()).unwrap();
            (header, began.elapsed().as_millis() as i32)
        };
        let (header, _) = read(&mut wire, 0, 20_000).await;
        assert_eq!((header.base_offset().get(), header.count()), (0, 1));
        for offset in 1..4 {
            let (header, waited_ms) = read(&mut wire, offset, 200).await;
            assert!(
                waited_ms >= 200,
                "a client that does not move on must not ask again at once: {waited_ms} ms"
            );
            // Clients that wait for the log end reach it.
            assert_eq!(header.next_offset().get(), 4);
            assert!(header.is_control() && header.count() == 0);
        }
        // With `read_committed`, a control batch must have a marker: that of a commit, which hides nothing.
        let fetched = wire.ask(11, &fetch("t", 0, 1).with_isolation_level(1)).await;
        let records = fetched.responses[0].partitions[0].records.clone().unwrap();
        assert!(BatchHeader::parse(&records).unwrap().is_control());
        let decoded = decode_batch(records, DecodeLimits { max_decompressed_bytes: 1 << 20 }).unwrap();
        let markers: Vec<_> =
            decoded.records().unwrap().into_iter().map(|r| (r.offset.get(), r.key)).collect();
        assert_eq!(markers, [(3, Some(Bytes::from_static(&[0, 0, 0, 1])))]);
        // kafka-go would go back to offset 1 after an empty batch, and deliver a marker as a record.
        for isolation in [0, 1] {
            let fetched = wire.ask(10, &fetch("t", 0, 1).with_isolation_level(isolation)).await;
            let partition = &fetched.responses[0].partitions[0];
            assert_eq!((partition.error_code, partition.records.as_deref()), (0, Some(&[][..])));
        }
        let mut without_key = BatchBuilder::new(Compression::None);
        without_key.append(1, None, Some(b"e"), &[]);
        assert_eq!(wire.ask(9, &produce("t", 0, -1, without_key.build())).await.responses.len(), 1);
        let fetched = wire.ask(11, &fetch("t", 0, 1).with_max_wait_ms(20_000)).await;
        let records = fetched.responses[0].partitions[0].records.clone().unwrap();
        let header = BatchHeader::parse(&records).unwrap();
        assert_eq!((header.base_offset().get(), header.size_in_bytes()), (4, records.len()));
    });
}

#[test]
fn a_fetch_session_returns_only_changes_and_has_its_own_errors() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        wire.create_topic("t", 2, &[]).await;
        wire.produce_until_taken(9, &produce("t", 0, -1, batch(&["a"]))).await;
        wire.produce_until_taken(9, &produce("t", 1, -1, batch(&["b"]))).await;
        let mut first = fetch("t", 0, 1).with_session_epoch(0);
        let more = fetch("t", 1, 1).topics.remove(0).partitions.remove(0);
        first.topics[0].partitions.push(more);
        let full = wire.ask(12, &first).await;
        assert_eq!((full.error_code, full.responses[0].partitions.len()), (0, 2));
        let session = full.session_id;
        assert!(session > 0);

        let next = |epoch| {
            let request = FetchRequest::default().with_max_bytes(1 << 20).with_max_wait_ms(0);
            request.with_session_id(session).with_session_epoch(epoch)
        };
        let quiet = wire.ask(12, &next(1)).await;
        assert_eq!((quiet.session_id, quiet.responses.len()), (session, 0));
        wire.produce_until_taken(9, &produce("t", 1, -1, batch(&["c"]))).await;
        let news = wire.ask(12, &next(2)).await;
        assert_eq!((news.responses.len(), news.responses[0].partitions[0].partition_index), (1, 1));
        // Partition 1 was forgotten explicitly, so it no longer occurs.
        let forget = ForgottenTopic::default().with_topic(topic_name("t")).with_partitions(vec![1]);
        let forgotten = wire.ask(12, &next(3).with_forgotten_topics_data(vec![forget])).await;
        assert_eq!(forgotten.responses.len(), 0);

        let wrong = wire.ask(12, &next(3)).await;
        assert_eq!(wrong.error_code, InvalidFetchSessionEpoch.code());
        let unknown = wire.ask(12, &next(4).with_session_id(session ^ 1)).await;
        assert_eq!(unknown.error_code, FetchSessionIdNotFound.code());
    });
}

#[test]
fn a_waiting_fetch_returns_when_records_arrive_and_later_requests_follow_it() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        let mut other = Wire::introduced(node).await;
        wire.create_topic("t", 1, &[]).await;
        wire.produce_until_taken(9, &produce("t", 0, -1, batch(&["a"]))).await;
        let poll = fetch("t", 0, 1).with_max_wait_ms(25_000);
        let first = wire.send(11, &poll).await;
        let second = wire.send(1, &MetadataRequest::default().with_topics(None)).await;
        other.produce_until_taken(9, &produce("t", 0, -1, batch(&["b"]))).await;
        let (correlation, fetched) = wire.receive::<FetchRequest>(11).await;
        assert_eq!(correlation, first);
        assert!(!fetched.responses[0].partitions[0].records.clone().unwrap().is_empty());
        assert_eq!(wire.receive::<MetadataRequest>(1).await.0, second);
        // Sends several produce requests without waiting. One of them has acks=0 and gets no response.
        let sent: Vec<i32> = [
            wire.send(9, &produce("t", 0, -1, batch(&["c"]))).await,
            wire.send(9, &produce("t", 0, 0, batch(&["d"]))).await,
            wire.send(9, &produce("t", 0, 1, batch(&["e"]))).await,
        ]
        .into();
        let (correlation, response) = wire.receive::<ProduceRequest>(9).await;
        assert_eq!((correlation, response.responses[0].partition_responses[0].base_offset), (sent[0], 2));
        let (correlation, response) = wire.receive::<ProduceRequest>(9).await;
        assert_eq!((correlation, response.responses[0].partition_responses[0].base_offset), (sent[2], 4));
    });
}

// A session does not read quiet partitions again. Each test below makes a change that it must notice nevertheless.

const LONG_POLL_MS: i32 = 25_000;
/// A wait after which the node expects a consumer to repeat its request.
const QUIET_POLL_MS: i32 = 1_000;
const QUIET_POLL: Duration = Duration::from_millis(QUIET_POLL_MS as u64);

/// A consumer of the topic `t`.
struct Consumer {
    wire: Wire,
    session: i32,
    epoch: i32,
    /// That of the last request.
    correlation: i32,
}

impl Consumer {
    /// Begins a session at offset 1, the end of each partition, and fetches until nothing is new.
    async fn at_end(mut wire: Wire, partitions: i32) -> Self {
        let topics = (0..partitions).flat_map(|partition| fetch("t", partition, 1).topics).collect();
        let full = wire.ask(12, &fetch("t", 0, 1).with_topics(topics).with_session_epoch(0)).await;
        let mut consumer = Consumer { wire, session: full.session_id, epoch: 0, correlation: 0 };
        for _ in 0..2 {
            assert!(consumer.poll(vec![], 10).await.is_empty());
        }
        consumer
    }

    async fn send(&mut self, changed: Vec<FetchTopic>, max_wait_ms: i32) {
        self.epoch += 1;
        let request = fetch("t", 0, 0).with_topics(changed).with_max_wait_ms(max_wait_ms);
        let request = request.with_session_id(self.session).with_session_epoch(self.epoch);
        self.correlation = self.wire.send(12, &request).await;
    }

    async fn receive(&mut self) -> Vec<PartitionData> {
        let (correlation, response) = self.wire.receive::<FetchRequest>(12).await;
        assert_eq!(correlation, self.correlation);
        assert_eq!((response.error_code, response.session_id), (0, self.session));
        response.responses.into_iter().flat_map(|topic| topic.partitions).collect()
    }

    async fn poll(&mut self, changed: Vec<FetchTopic>, max_wait_ms: i32) -> Vec<PartitionData> {
        self.send(changed, max_wait_ms).await;
        self.receive().await
    }

    /// Polls until the node expects the same request again. Each poll must wait for its whole time.
    async fn fall_quiet(&mut self) {
        for _ in 0..3 {
            let began = Instant::now();
            assert!(self.poll(vec![], QUIET_POLL_MS).await.is_empty());
            assert!(began.elapsed() >= QUIET_POLL);
        }
    }

    /// Makes a change during a long poll, which must end early with one partition.
    async fn woken_by(&mut self, change: impl Future<Output = ()>) -> PartitionData {
        let began = Instant::now();
        self.send(vec![], LONG_POLL_MS).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
        change.await;
        let partition = only(self.receive().await);
        assert!(began.elapsed() < Duration::from_millis(LONG_POLL_MS as u64));
        partition
    }
}

fn only(mut partitions: Vec<PartitionData>) -> PartitionData {
    assert_eq!(partitions.len(), 1, "{partitions:?}");
    partitions.remove(0)
}

fn has_records(partition: &PartitionData) -> bool {
    partition.records.as_ref().is_some_and(|records| !records.is_empty())
}

async fn write(wire: &mut Wire, partition: i32) {
    assert_eq!(wire.produce_until_taken(9, &produce("t", partition, -1, batch(&["a"]))).await.error_code, 0);
}

async fn delete_first_record(wire: &mut Wire) {
    let partition = DeleteRecordsPartition::default().with_offset(1);
    let topic = DeleteRecordsTopic::default().with_name(topic_name("t")).with_partitions(vec![partition]);
    let deleted = wire.ask(2, &DeleteRecordsRequest::default().with_topics(vec![topic])).await;
    assert_eq!(deleted.topics[0].partitions[0].error_code, 0);
}

/// Creates `t` with one record in each partition.
async fn fill(wire: &mut Wire, partitions: i32) {
    assert_eq!(wire.create_topic("t", partitions, &[]).await, 0);
    for partition in 0..partitions {
        write(wire, partition).await;
    }
}

/// Returns a connection for changes, and a consumer of two partitions.
async fn quiet_topic(node: &Node) -> (Wire, Consumer) {
    let mut wire = Wire::introduced(node).await;
    fill(&mut wire, 2).await;
    (wire, Consumer::at_end(Wire::introduced(node).await, 2).await)
}

#[test]
fn records_are_returned_until_the_consumer_moves_on() {
    on_one_node(async |node| {
        let (mut wire, mut consumer) = quiet_topic(node).await;
        let woken = consumer.woken_by(write(&mut wire, 1)).await;
        assert_eq!((woken.partition_index, has_records(&woken)), (1, true));
        assert_eq!(only(consumer.poll(vec![], 10).await), woken);
        assert!(consumer.poll(fetch("t", 1, 2).topics, 10).await.is_empty());
        // Between two requests, and for the second time in this partition.
        write(&mut wire, 1).await;
        assert_eq!(only(consumer.poll(vec![], 10).await).high_watermark, 3);
    });
}

#[test]
fn a_repeated_poll_gets_the_records_that_arrive_before_or_during_it() {
    on_one_node(async |node| {
        let (mut wire, mut consumer) = quiet_topic(node).await;
        consumer.fall_quiet().await;
        let began = Instant::now();
        write(&mut wire, 0).await;
        assert!(has_records(&only(consumer.poll(vec![], QUIET_POLL_MS).await)));
        assert!(began.elapsed() < QUIET_POLL);

        assert!(consumer.poll(fetch("t", 0, 2).topics, 10).await.is_empty());
        consumer.fall_quiet().await;
        let began = Instant::now();
        consumer.send(vec![], QUIET_POLL_MS).await;
        tokio::time::sleep(QUIET_POLL / 2).await;
        write(&mut wire, 1).await;
        assert!(has_records(&only(consumer.receive().await)));
        assert!(began.elapsed() < QUIET_POLL);
    });
}

#[test]
fn a_change_without_records_does_not_begin_the_wait_of_a_repeated_poll_again() {
    on_one_node(async |node| {
        let (mut wire, mut consumer) = quiet_topic(node).await;
        consumer.fall_quiet().await;
        let began = Instant::now();
        consumer.send(vec![], QUIET_POLL_MS).await;
        tokio::time::sleep(QUIET_POLL / 2).await;
        delete_first_record(&mut wire).await;
        assert_eq!(only(consumer.receive().await).log_start_offset, 1);
        assert!((QUIET_POLL..QUIET_POLL * 5 / 4).contains(&began.elapsed()), "{:?}", began.elapsed());
    });
}

#[test]
fn a_repeated_poll_is_refused_if_another_connection_has_used_or_ended_its_session() {
    on_one_node(async |node| {
        let (mut wire, _) = quiet_topic(node).await;
        for (ends, error) in [(false, InvalidFetchSessionEpoch), (true, FetchSessionIdNotFound)] {
            let mut consumer = Consumer::at_end(Wire::introduced(node).await, 2).await;
            consumer.fall_quiet().await;
            let epoch = if ends { -1 } else { consumer.epoch + 1 };
            let request = fetch("t", 0, 1).with_session_id(consumer.session).with_session_epoch(epoch);
            assert_eq!(wire.ask(12, &request.with_max_wait_ms(10)).await.error_code, 0);
            let began = Instant::now();
            consumer.send(vec![], QUIET_POLL_MS).await;
            assert_eq!(consumer.wire.receive::<FetchRequest>(12).await.1.error_code, error.code());
            if ends {
                assert!(began.elapsed() < QUIET_POLL);
            }
        }
    });
}

#[test]
fn a_new_position_in_a_quiet_partition_is_read() {
    on_one_node(async |node| {
        let (_, mut consumer) = quiet_topic(node).await;
        assert!(has_records(&only(consumer.poll(fetch("t", 0, 0).topics, 10).await)));
        assert_eq!(
            only(consumer.poll(fetch("t", 0, 9).topics, 10).await).error_code,
            OffsetOutOfRange.code()
        );
    });
}

#[test]
fn a_log_start_that_a_client_has_moved_is_reported_once() {
    on_one_node(async |node| {
        let (mut wire, mut consumer) = quiet_topic(node).await;
        delete_first_record(&mut wire).await;
        assert_eq!(only(consumer.poll(vec![], 10).await).log_start_offset, 1);
        assert!(consumer.poll(vec![], 10).await.is_empty());
    });
}

#[test]
fn a_deleted_topic_ends_the_wait() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        fill(&mut wire, 1).await;
        let mut consumer = Consumer::at_end(Wire::introduced(node).await, 1).await;
        let request =
            DeleteTopicsRequest::default().with_topic_names(vec![topic_name("t")]).with_timeout_ms(5_000);
        let delete = async { assert_eq!(wire.ask(5, &request).await.responses[0].error_code, 0) };
        assert_eq!(consumer.woken_by(delete).await.error_code, UnknownTopicOrPartition.code());
    });
}

#[test]
fn a_lost_leadership_ends_the_wait() {
    let mut nodes = cluster(3, 8);
    nodes.iter_mut().for_each(|node| node.start());
    block_on(async {
        common::client(&nodes[0], 3).await;
        let mut wire = Wire::introduced(&nodes[0]).await;
        assert_eq!(wire.create_topic("t", 1, &[]).await, 0);
        let before = wire.ask(12, &metadata_of("t")).await.topics[0].partitions[0].clone();
        let mut at_leader = Wire::introduced(&nodes[before.leader_id.0 as usize - 1]).await;
        write(&mut at_leader, 0).await;
        let mut consumer = Consumer::at_end(at_leader, 1).await;

        let others = before.replica_nodes.iter().copied().filter(|id| *id != before.leader_id).collect();
        let partition = ReassignablePartition::default().with_replicas(Some(others));
        let topic = ReassignableTopic::default().with_name(topic_name("t")).with_partitions(vec![partition]);
        let request =
            AlterPartitionReassignmentsRequest::default().with_timeout_ms(10_000).with_topics(vec![topic]);
        let reassign =
            async { assert_eq!(wire.ask(0, &request).await.responses[0].partitions[0].error_code, 0) };
        assert_eq!(consumer.woken_by(reassign).await.error_code, NotLeaderOrFollower.code());
    });
}

/// A node closes a connection on which it only refers the client to other nodes.
#[test]
fn an_empty_response_of_a_session_shows_that_its_connection_leads_to_the_right_node() {
    let mut nodes = cluster(2, 8);
    nodes.iter_mut().for_each(|node| node.start());
    block_on(async {
        common::client(&nodes[0], 2).await;
        let mut wire = Wire::introduced(&nodes[0]).await;
        assert_eq!(wire.ask(7, &create_topic("t", 2, 1, &[])).await.topics[0].error_code, 0);
        let partitions = wire.ask(12, &metadata_of("t")).await.topics.remove(0).partitions;
        assert_ne!(partitions[0].leader_id, partitions[1].leader_id);
        let mut at_leader = Wire::introduced(&nodes[partitions[0].leader_id.0 as usize - 1]).await;
        write(&mut at_leader, 0).await;
        let mut consumer = Consumer::at_end(at_leader, 1).await;

        let for_other_node = produce("t", 1, -1, batch(&["a"]));
        for _ in 0..10 {
            let refused = consumer.wire.ask(9, &for_other_node).await;
            assert_eq!(refused.responses[0].partition_responses[0].error_code, NotLeaderOrFollower.code());
            assert!(consumer.poll(vec![], 1_000).await.is_empty());
        }
    });
}

#[test]
fn a_response_keeps_its_batches_if_their_log_is_truncated_while_it_is_sent() {
    // Together they are more than a connection buffers.
    const BATCHES: i64 = 3;
    let mut nodes = cluster(3, 8);
    nodes[0].config.tail_cache_bytes = 0;
    let view = nodes[0].start_observed();
    nodes[1..].iter_mut().for_each(|node| node.start());
    block_on(async {
        common::client(&nodes[0], 3).await;
        let unclean = [("min.insync.replicas", "1"), ("unclean.leader.election.enable", "true")];
        let mut topic = create_topic("t", -1, -1, &unclean);
        let replicas = vec![BrokerId(1), BrokerId(2)];
        topic.topics[0].assignments = vec![CreatableReplicaAssignment::default().with_broker_ids(replicas)];
        let mut wire = Wire::introduced(&nodes[0]).await;
        assert_eq!(wire.ask(7, &topic).await.topics[0].error_code, 0);
        write(&mut wire, 0).await;

        // Only node 1 has these records when a consumer asks for them, and does not read the response.
        nodes[1].kill();
        let value = "x".repeat(600_000);
        for _ in 0..BATCHES {
            assert_eq!(
                wire.produce_until_taken(9, &produce("t", 0, -1, batch(&[&value]))).await.error_code,
                0
            );
        }
        let mut request = fetch("t", 0, 1).with_max_bytes(8 << 20);
        request.topics[0].partitions[0].partition_max_bytes = 8 << 20;
        wire.send(12, &request).await;
        tokio::time::sleep(Duration::from_millis(100)).await;

        // Node 2 is elected without them, and node 1 follows it.
        nodes[0].hang(Duration::from_secs(60));
        nodes[1].start();
        let mut at_third = Wire::introduced(&nodes[2]).await;
        let began = Instant::now();
        while at_third.ask(12, &metadata_of("t")).await.topics[0].partitions[0].leader_id != BrokerId(2) {
            assert!(began.elapsed() < Duration::from_secs(50), "node 2 was not elected");
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        write(&mut Wire::introduced(&nodes[1]).await, 0).await;
        nodes[0].hang(Duration::ZERO);
        let began = Instant::now();
        while view.get().unwrap().partitions()[0].log_end.get() != 2 {
            assert!(began.elapsed() < Duration::from_secs(20), "node 1 has not truncated its log");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }

        let (_, mut response) = wire.receive::<FetchRequest>(12).await;
        let records = only(response.responses.remove(0).partitions).records.unwrap();
        let mut offsets = Vec::new();
        for sent in BatchIter::new(&records) {
            let header = validate_batch(sent.unwrap().1, BatchLimits::log(usize::MAX)).unwrap();
            assert!(header.size_in_bytes() > value.len());
            offsets.push(header.base_offset().get());
        }
        assert_eq!(offsets, Vec::from_iter(1..=BATCHES));
    });
}

#[test]
fn another_user_and_a_changed_rule_are_checked_at_the_next_request() {
    on_a_secured_node(
        |_| {},
        async |node| {
            let mut admin = admin(node).await;
            fill(&mut admin, 1).await;
            for user in ["alice", "bob"] {
                set_password(&mut admin, user, "secret").await;
            }
            add_rules(&mut admin, vec![rule("alice", TOPIC, LITERAL, "t", READ, ALLOW)]).await;
            let mut consumer = Consumer::at_end(log_in(node, "alice", "secret").await, 1).await;
            let denied = TopicAuthorizationFailed.code();
            for (user, code) in [("bob", denied), ("alice", 0)] {
                consumer.wire = log_in(node, user, "secret").await;
                assert_eq!(only(consumer.poll(vec![], 10).await).error_code, code);
            }
            consumer.fall_quiet().await;
            add_rules(&mut admin, vec![rule("alice", TOPIC, LITERAL, "t", READ, DENY)]).await;
            assert_eq!(only(consumer.poll(vec![], QUIET_POLL_MS).await).error_code, denied);
        },
    );
}
