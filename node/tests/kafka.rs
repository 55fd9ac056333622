//! Conversations with the Kafka listener that have caused problems in other implementations.

use crate::common::fuzz_client::request_frame;
use crate::common::wire::{Wire, batch, built};
use crate::common::{cluster, on_one_node};
use bytes::{Buf, Bytes};
use kafka_protocol::error::ResponseError::*;
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::describe_client_quotas_request::ComponentData;
use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, Request};
use strandline_kafka::frame;
use strandline_kafka::requests::{fetch, metadata_of, produce, text, topic_name};
use strandline_node::fuzzing::{SUPPORTED_APIS, request_body};
use strandline_record::{BatchHeader, Compression};
use strandline_testbed::{block_on, net};
use tokio::io::AsyncWriteExt;

#[test]
fn an_unknown_version_of_api_versions_gets_a_response_in_version_0_and_the_connection_goes_on() {
    on_one_node(async |node| {
        let mut wire = Wire::connect(node).await;
        let mut bytes = vec![0, 0, 0, 12, 0, 18, 0, 99, 0, 0, 0, 5, 0xff, 0xff];
        bytes.extend([0, 0]);
        wire.stream.write_all(&bytes).await.unwrap();
        let mut response = wire.frame().await.unwrap();
        assert_eq!(response.get_i32(), 5, "the correlation id, and no flexible header");
        let versions = ApiVersionsResponse::decode(&mut response, 0).unwrap();
        assert_eq!((versions.error_code, response.remaining()), (UnsupportedVersion.code(), 0));

        for version in 0..=4 {
            let hello = ApiVersionsRequest::default();
            let hello = hello.with_client_software_name(text("x")).with_client_software_version(text("1"));
            let versions = wire.ask(version, &hello).await;
            assert_eq!(versions.error_code, 0);
            let produce = versions.api_keys.iter().find(|key| key.api_key == 0).unwrap();
            assert_eq!((produce.min_version, produce.max_version), (0, 13), "KAFKA-18659");
            assert!(!versions.api_keys.iter().any(|key| key.api_key == 84), "not served, not advertised");
            let levels = versions.finalized_features.iter().map(|f| (&*f.name, f.max_version_level));
            let told: &[_] = if version < 3 {
                &[]
            } else {
                &[
                    ("group.version", 1),
                    ("metadata.version", 25),
                    ("share.version", 2),
                    ("transaction.version", 2),
                ]
            };
            assert_eq!(levels.collect::<Vec<_>>(), told, "version {version}");
        }
    });
}

#[test]
fn any_request_may_be_large_on_a_new_connection_and_unsupported_ones_end_it() {
    on_one_node(async |node| {
        let large = produce("t", 0, -1, Bytes::from(vec![2; 100_000]));
        // kafkajs, @platformatic/kafka and kafka-python 2.0 introduce themselves on one connection only, and begin
        // others with records, or with the assignments or offsets of a large group.
        let mut stranger = Wire::connect(node).await;
        let response = stranger.ask(9, &large).await;
        assert_eq!(response.responses[0].partition_responses[0].error_code, UnknownTopicOrPartition.code());
        let committed = |n| {
            let partition = OffsetCommitRequestPartition::default().with_partition_index(0);
            let partitions = vec![partition.with_committed_offset(1)];
            let name = topic_name(&format!("{}{n}", "a-long-name.".repeat(8)));
            OffsetCommitRequestTopic::default().with_name(name).with_partitions(partitions)
        };
        let commit = OffsetCommitRequest::default().with_group_id(GroupId(text("g")));
        let commit =
            commit.with_generation_id_or_member_epoch(-1).with_topics((0..1000).map(committed).collect());
        let response = Wire::connect(node).await.ask(8, &commit).await;
        assert_eq!(response.topics.len(), 1000);
        let mut known = Wire::introduced(node).await;
        for garbage in [
            &[0xff, 0xff, 0xff, 0xff, 1, 2][..],
            &[0, 0, 0, 4, 1, 2, 3, 4],
            // Key 68 is not supported.
            &[0, 0, 0, 10, 0, 68, 0, 0, 0, 0, 0, 1, 0xff, 0xff],
            // A metadata request that declares a billion topics.
            &[0, 0, 0, 14, 0, 3, 0, 1, 0, 0, 0, 1, 0xff, 0xff, 0x3b, 0x9a, 0xca, 0],
        ] {
            let mut wire = Wire::introduced(node).await;
            wire.stream.write_all(garbage).await.unwrap();
            assert!(wire.frame().await.is_none(), "{garbage:?} should end the connection");
        }
        assert_eq!(known.ask(1, &MetadataRequest::default().with_topics(None)).await.brokers.len(), 1);
    });
}

#[test]
fn records_are_written_and_read_in_every_version() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        assert_eq!(wire.create_topic("t", -1, &[]).await, 0);
        let metadata = wire.ask(12, &metadata_of("t")).await;
        let id = metadata.topics[0].topic_id;
        let mut expected = 0;
        for version in 3..=13 {
            let mut request = produce("t", 0, -1, batch(&["one", "two"]));
            if version == 13 {
                request.topic_data[0].name = topic_name("");
                request.topic_data[0].topic_id = id;
            }
            let taken = wire.produce_until_taken(version, &request).await;
            assert_eq!((taken.error_code, taken.base_offset), (0, expected), "version {version}");
            assert_eq!(taken.log_append_time_ms, -1);
            expected += 2;
        }
        for version in 4..=18 {
            let mut request = fetch("t", 0, 2);
            if version >= 13 {
                request.topics[0].topic = topic_name("");
                request.topics[0].topic_id = id;
            }
            let fetched = wire.ask(version, &request).await;
            let partition = &fetched.responses[0].partitions[0];
            assert_eq!((partition.error_code, partition.high_watermark), (0, expected), "version {version}");
            assert_eq!(partition.last_stable_offset, expected);
            let records = partition.records.clone().unwrap();
            assert_eq!(BatchHeader::parse(&records).unwrap().base_offset().get(), 2);
            assert_eq!(records.len(), 10 * batch(&["one", "two"]).len());
        }
    });
}

#[test]
fn idle_connections_are_closed_and_connections_per_address_are_limited() {
    let mut nodes = cluster(1, 4);
    nodes[0].config.connections_max_idle = std::time::Duration::from_secs(1);
    nodes[0].config.connections_max_per_ip = 2;
    nodes[0].start();
    block_on(async {
        let mut first = Wire::introduced(&nodes[0]).await;
        let mut second = Wire::connect(&nodes[0]).await;
        let mut third = Wire::connect(&nodes[0]).await;
        assert!(third.frame().await.is_none(), "one too many");
        assert!(first.frame().await.is_none() && second.frame().await.is_none(), "idle");
        // The closed connections are no longer counted.
        let mut next = Wire::introduced(&nodes[0]).await;
        assert!(next.frame().await.is_none());
    });
}

#[test]
fn a_node_that_is_still_starting_refuses_connections() {
    let mut nodes = cluster(3, 6);
    nodes[0].start();
    block_on(async {
        let until = tokio::time::Instant::now() + std::time::Duration::from_secs(30);
        while net::connect(&nodes[0].grpc()).is_err() {
            assert!(tokio::time::Instant::now() < until, "the node does not start");
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
        // A single node cannot enter a cluster of three.
        let refused = net::connect(&nodes[0].kafka()).expect_err("nobody is served");
        assert_eq!(refused.kind(), std::io::ErrorKind::ConnectionRefused);
        nodes[1].start();
        nodes[2].start();
        Wire::introduced(&nodes[0]).await;
    });
}

/// The part of the test above that needs a real socket.
#[tokio::test]
async fn a_reserved_port_refuses_connections_until_the_first_accept() {
    use futures::FutureExt;
    use strandline_node::env::{Env, RealEnv};
    let env = RealEnv::new();
    let mut listener = env.reserve("127.0.0.1:0").await.unwrap();
    let connect = env.connect();
    let address = listener.local_addr().unwrap();
    let refused = connect(address.clone()).await.err().map(|error| error.kind());
    assert_eq!(refused, Some(std::io::ErrorKind::ConnectionRefused));
    assert!(listener.accept().now_or_never().is_none());
    let _client = connect(address).await.unwrap();
    listener.accept().await.unwrap();
}

#[test]
fn a_missing_topic_is_created_if_node_and_client_allow_it() {
    let mut nodes = cluster(1, 3);
    nodes[0].config.auto_create_topics_enable = true;
    nodes[0].config.num_partitions = 3;
    nodes[0].start();
    block_on(async {
        let mut wire = Wire::introduced(&nodes[0]).await;
        let consumer = metadata_of("made").with_allow_auto_topic_creation(false);
        let unknown = UnknownTopicOrPartition.code();
        assert_eq!(wire.ask(12, &consumer).await.topics[0].error_code, unknown);
        let made = wire.ask(12, &metadata_of("made")).await.topics.remove(0);
        assert_eq!((made.error_code, made.partitions.len()), (0, 3));
        assert_eq!(made.partitions[0].replica_nodes.len(), 1, "as many replicas as there are nodes");
        assert_eq!(wire.produce_until_taken(9, &produce("made", 2, -1, batch(&["a"]))).await.error_code, 0);
        // Up to version 4, clients cannot refuse the creation of topics.
        assert_eq!(wire.ask(1, &metadata_of("old")).await.topics[0].partitions.len(), 3);
        assert_eq!(
            wire.ask(12, &metadata_of("no/name")).await.topics[0].error_code,
            InvalidTopicException.code()
        );
    });
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        assert_eq!(
            wire.ask(12, &metadata_of("made")).await.topics[0].error_code,
            UnknownTopicOrPartition.code()
        );
    });
}

#[test]
fn invalid_batches_are_refused_with_specific_codes() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        wire.create_topic("t", 1, &[("max.message.bytes", "1024")]).await;
        wire.produce_until_taken(9, &produce("t", 0, -1, batch(&["a"]))).await;
        let mut old = batch(&["a"]).to_vec();
        old[16] = 1;
        let mut damaged = batch(&["a"]).to_vec();
        *damaged.last_mut().unwrap() ^= 1;
        let two = [batch(&["a"]), batch(&["b"])].concat();
        let large = "x".repeat(2000);
        let zstd = built(Compression::Zstd, None, &["a"]);
        for (acks, version, records, code) in [
            (-1, 9, Bytes::from(old), UnsupportedForMessageFormat),
            (-1, 9, Bytes::from(damaged), CorruptMessage),
            (-1, 9, Bytes::from(two), InvalidRecord),
            (-1, 9, batch(&[&large]), MessageTooLarge),
            (-1, 3, zstd, UnsupportedCompressionType),
            (7, 9, batch(&["a"]), InvalidRequiredAcks),
        ] {
            let response = wire.ask(version, &produce("t", 0, acks, records)).await;
            let partition = &response.responses[0].partition_responses[0];
            assert_eq!((partition.error_code, partition.base_offset), (code.code(), -1), "{code:?}");
        }
        // None of these batches was appended.
        assert_eq!(wire.ask(11, &fetch("t", 0, 0)).await.responses[0].partitions[0].high_watermark, 1);
    });
}

/// As those of @platformatic/kafka do.
#[test]
fn idempotent_producers_that_begin_with_id_0_and_epoch_0_get_ids_of_their_own() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        wire.create_topic("t", 1, &[]).await;
        let init = InitProducerIdRequest::default().with_transactional_id(None);
        let init = init.with_producer_id(ProducerId(0)).with_producer_epoch(0);
        for offset in 0..2 {
            let own = wire.ask(4, &init).await;
            let batch = built(Compression::None, Some((own.producer_id.0, own.producer_epoch, 0)), &["v"]);
            let taken = wire.produce_until_taken(9, &produce("t", 0, -1, batch)).await;
            assert_eq!((taken.error_code, taken.base_offset), (0, offset));
        }
    });
}

#[test]
fn batches_behind_one_that_was_refused_for_the_moment_get_its_error_and_do_not_overtake_it() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        let send = |sequence| produce("t", 0, -1, built(Compression::None, Some((7, 0, sequence)), &["v"]));
        let first = wire.ask(9, &send(0)).await.responses[0].partition_responses[0].error_code;
        assert_eq!(first, UnknownTopicOrPartition.code());

        wire.create_topic("t", 1, &[]).await;
        let plain = produce("t", 0, -1, built(Compression::None, None, &["v"]));
        assert_eq!(wire.produce_until_taken(9, &plain).await.base_offset, 0);
        for sequence in 1..3 {
            let later = wire.ask(9, &send(sequence)).await.responses[0].partition_responses[0].error_code;
            assert_eq!(later, first);
        }
        for sequence in 0..3 {
            let again = wire.ask(9, &send(sequence)).await.responses[0].partition_responses[0].clone();
            assert_eq!((again.error_code, again.base_offset), (0, 1 + i64::from(sequence)));
        }
    });
}

#[test]
fn a_repeated_batch_of_an_idempotent_producer_gets_the_first_offset() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        wire.create_topic("t", 1, &[]).await;
        // The first producer has id 0, and so gets another id instead of its next epoch.
        wire.ask(4, &InitProducerIdRequest::default().with_transactional_id(None)).await;
        let init = wire.ask(4, &InitProducerIdRequest::default().with_transactional_id(None)).await;
        assert_eq!((init.error_code, init.producer_epoch), (0, 0));
        let id = init.producer_id.0;
        let send = |sequence, value| {
            produce("t", 0, -1, built(Compression::None, Some((id, 0, sequence)), &[value]))
        };
        for sequence in 0..3 {
            let taken = wire.produce_until_taken(9, &send(sequence, "v")).await;
            assert_eq!((taken.error_code, taken.base_offset), (0, i64::from(sequence)));
        }
        let repeated = wire.ask(9, &send(1, "v")).await.responses[0].partition_responses[0].clone();
        assert_eq!((repeated.error_code, repeated.base_offset), (0, 1));
        let gap = wire.ask(9, &send(9, "v")).await.responses[0].partition_responses[0].clone();
        assert_eq!(gap.error_code, OutOfOrderSequenceNumber.code());
        let again = InitProducerIdRequest::default().with_transactional_id(None);
        let bumped = wire.ask(4, &again.with_producer_id(ProducerId(id)).with_producer_epoch(0)).await;
        assert_eq!((bumped.producer_id.0, bumped.producer_epoch), (id, 1));
        let fresh = produce("t", 0, -1, built(Compression::None, Some((id, 1, 0)), &["w"]));
        assert_eq!(wire.ask(9, &fresh).await.responses[0].partition_responses[0].error_code, 0);
        let fenced = wire.ask(9, &send(3, "v")).await.responses[0].partition_responses[0].clone();
        assert_eq!(fenced.error_code, InvalidProducerEpoch.code());

        let of = |partition| {
            let named =
                TopicRequest::default().with_name(topic_name("t")).with_partition_indexes(vec![partition]);
            DescribeProducersRequest::default().with_topics(vec![named])
        };
        let described = wire.ask(0, &of(0)).await.topics[0].partitions[0].clone();
        assert_eq!((described.error_code, described.active_producers.len()), (0, 1), "{described:?}");
        let producer = &described.active_producers[0];
        assert_eq!((producer.producer_id.0, producer.producer_epoch, producer.last_sequence), (id, 1, 0));
        assert_eq!((producer.coordinator_epoch, producer.current_txn_start_offset), (-1, -1));
        let nowhere = wire.ask(0, &of(9)).await.topics[0].partitions[0].error_code;
        assert_eq!(nowhere, UnknownTopicOrPartition.code());
    });
}

#[test]
fn log_append_time_is_returned_to_producers_and_consumers() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        let by_broker = ("message.timestamp.type", "LogAppendTime");
        wire.create_topic("t", 1, &[by_broker]).await;
        let taken = wire.produce_until_taken(9, &produce("t", 0, -1, batch(&["a"]))).await;
        assert!(taken.log_append_time_ms > 1_000_000, "{taken:?}");
        let records = wire.ask(11, &fetch("t", 0, 0)).await.responses[0].partitions[0].records.clone();
        let header = BatchHeader::parse(&records.unwrap()).unwrap();
        assert_eq!(header.max_timestamp(), taken.log_append_time_ms);
        // A repeated batch has the time of its first copy, including in a topic with idempotency keys.
        wire.create_topic("u", 1, &[by_broker, ("dedup.key", "key")]).await;
        let init = wire.ask(4, &InitProducerIdRequest::default().with_transactional_id(None)).await;
        let batch = built(Compression::None, Some((init.producer_id.0, 0, 0)), &["b"]);
        for name in ["t", "u"] {
            let first = wire.produce_until_taken(9, &produce(name, 0, -1, batch.clone())).await;
            assert!(first.log_append_time_ms > 1_000_000, "{first:?}");
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
            let again = wire.produce_until_taken(9, &produce(name, 0, -1, batch.clone())).await;
            assert_eq!(
                (again.base_offset, again.log_append_time_ms),
                (first.base_offset, first.log_append_time_ms)
            );
        }
    });
}

#[test]
fn offsets_are_listed_by_time_and_by_special_timestamps() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        wire.create_topic("t", 1, &[]).await;
        // The timestamps are 1000, 1001 and 1002.
        wire.produce_until_taken(9, &produce("t", 0, -1, batch(&["a", "b", "c"]))).await;
        for (timestamp, offset, at) in [
            (-1, 3, -1),
            (-2, 0, -1),
            (-3, 2, 1002),
            (-4, 0, -1),
            (-5, -1, -1),
            (1001, 1, 1001),
            (5000, -1, -1),
        ] {
            let place =
                ListOffsetsPartition::default().with_timestamp(timestamp).with_current_leader_epoch(-1);
            let place = ListOffsetsTopic::default().with_name(topic_name("t")).with_partitions(vec![place]);
            let asked = ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(vec![place]);
            let found = wire.ask(9, &asked).await.topics[0].partitions[0].clone();
            assert_eq!((found.error_code, found.offset, found.timestamp), (0, offset, at), "{timestamp}");
        }
    });
}

#[test]
fn the_end_of_an_epoch_whose_records_were_deleted_is_the_start_of_the_next() {
    use offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic};
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        wire.create_topic("t", 1, &[]).await;
        wire.produce_until_taken(9, &produce("t", 0, -1, batch(&["a", "b"]))).await;
        let epoch = wire.ask(9, &metadata_of("t")).await.topics[0].partitions[0].leader_epoch;
        assert!(epoch > 0, "epochs begin with 1");
        // A consumer that got -1 here took it for a truncation, and skipped newer records.
        for (asked, told) in
            [(epoch, (epoch, 2)), (epoch - 1, (epoch - 1, 0)), (epoch + 1, (-1, -1)), (-1, (-1, -1))]
        {
            let place =
                OffsetForLeaderPartition::default().with_leader_epoch(asked).with_current_leader_epoch(-1);
            let place =
                OffsetForLeaderTopic::default().with_topic(topic_name("t")).with_partitions(vec![place]);
            let request =
                OffsetForLeaderEpochRequest::default().with_replica_id(BrokerId(-1)).with_topics(vec![place]);
            let end = wire.ask(3, &request).await.topics[0].partitions[0].clone();
            assert_eq!(
                (end.error_code, end.leader_epoch, end.end_offset),
                (0, told.0, told.1),
                "epoch {asked}"
            );
        }
    });
}

#[test]
fn a_client_over_its_quota_is_throttled() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        wire.create_topic("t", 1, &[]).await;
        wire.produce_until_taken(9, &produce("t", 0, -1, batch(&["a"]))).await;
        let named = EntityData::default().with_entity_type(text("client-id"));
        let limit = |key, value| OpData::default().with_key(text(key)).with_value(value);
        let entry = |ops| {
            let entity = named.clone().with_entity_name(Some(text("a-test")));
            AlterClientQuotasRequest::default()
                .with_entries(vec![EntryData::default().with_entity(vec![entity]).with_ops(ops)])
        };
        let unknown = wire.ask(1, &entry(vec![limit("request_percentage", 10.0)])).await;
        assert_eq!(unknown.entries[0].error_code, InvalidRequest.code());
        // Strimzi's operator sets some quotas and removes all others of Kafka.
        let others =
            ["request_percentage", "controller_mutation_rate"].map(|key| limit(key, 0.0).with_remove(true));
        let ops = [&[limit("producer_byte_rate", 100_000.0)], &others[..]].concat();
        for ops in [ops, others.to_vec()] {
            let altered = wire.ask(1, &entry(ops)).await;
            assert_eq!(altered.entries[0].error_code, 0, "{altered:?}");
        }
        let of_addresses =
            ComponentData::default().with_entity_type(text("ip")).with_match_type(2).with_match(None);
        let asked = DescribeClientQuotasRequest::default().with_components(vec![of_addresses]);
        let described = wire.ask(1, &asked).await;
        assert_eq!((described.error_code, described.entries), (0, Some(Vec::new())));
        let described = wire.ask(1, &DescribeClientQuotasRequest::default()).await;
        let entries = described.entries.unwrap();
        assert_eq!((entries.len(), entries[0].values[0].value), (1, 100_000.0));
        // One second's worth of bytes is free. The rest is throttled, at 100 bytes per millisecond.
        let large = "x".repeat(110_000);
        let response = wire.ask(9, &produce("t", 0, -1, batch(&[&large]))).await;
        assert!((1..=200).contains(&response.throttle_time_ms), "{}", response.throttle_time_ms);
        // The client gets its response at once, but its next request is read later.
        let next = wire.ask(9, &produce("t", 0, -1, batch(&["b"]))).await;
        assert_eq!(next.responses[0].partition_responses[0].error_code, 0);

        // Consumers have a separate quota, and their next request waits for the announced time.
        let altered = wire.ask(1, &entry(vec![limit("consumer_byte_rate", 100_000.0)])).await;
        assert_eq!(altered.entries[0].error_code, 0, "{altered:?}");
        let asked = tokio::time::Instant::now();
        let fetched = wire.ask(11, &fetch("t", 0, 1)).await;
        assert!((1..=200).contains(&fetched.throttle_time_ms), "{}", fetched.throttle_time_ms);
        assert!(fetched.responses[0].partitions[0].records.as_ref().unwrap().len() > 110_000);
        let free = wire.ask(11, &fetch("t", 0, 3)).await;
        assert!(asked.elapsed().as_millis() as i32 >= fetched.throttle_time_ms, "it was not held back");
        assert_eq!(free.throttle_time_ms, 0);
    });
}

#[test]
fn auxiliary_requests_of_kafkas_tools_are_served() {
    use describe_quorum_request::{PartitionData, TopicData};
    use update_features_request::FeatureUpdateKey;
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        wire.create_topic("t", 1, &[]).await;
        let asked = metadata_of("t").with_include_topic_authorized_operations(true);
        for (request, operations) in [(metadata_of("t"), i32::MIN), (asked, 0b1101_1111_1000)] {
            let told = wire.ask(12, &request).await.topics[0].topic_authorized_operations;
            assert_eq!(told, operations);
        }
        let cluster = DescribeClusterRequest::default().with_endpoint_type(1);
        let told = wire.ask(1, &cluster.with_include_cluster_authorized_operations(true)).await;
        assert_eq!(told.cluster_authorized_operations, 0b1_1111_1010_0000);

        assert_eq!(wire.ask(3, &DescribeAclsRequest::default()).await.error_code, SecurityDisabled.code());

        let of = PartitionData::default();
        let of =
            TopicData::default().with_topic_name(topic_name("__cluster_metadata")).with_partitions(vec![of]);
        let quorum = wire.ask(2, &DescribeQuorumRequest::default().with_topics(vec![of])).await;
        let metadata = &quorum.topics[0].partitions[0];
        assert_eq!(
            (quorum.error_code, metadata.leader_id, metadata.current_voters.len()),
            (0, BrokerId(1), 1)
        );
        let end = metadata.current_voters[0].log_end_offset;
        assert!(end > 0 && metadata.high_watermark <= end, "{metadata:?}");

        let of_type = |kind| ListConfigResourcesRequest::default().with_resource_types(vec![kind]);
        let topics = wire.ask(1, &of_type(2)).await.config_resources;
        assert_eq!((topics.len(), &*topics[0].resource_name), (1, "t"));
        assert_eq!(wire.ask(1, &of_type(3)).await.error_code, UnsupportedVersion.code());

        let set = |level| {
            let update = FeatureUpdateKey::default().with_feature(text("metadata.version"));
            UpdateFeaturesRequest::default().with_feature_updates(vec![update.with_max_version_level(level)])
        };
        assert_eq!(wire.ask(2, &set(25)).await.error_code, 0, "what is so already");
        assert_eq!(wire.ask(2, &set(26)).await.error_code, InvalidUpdateVersion.code());

        let unregister = |id| UnregisterBrokerRequest::default().with_broker_id(BrokerId(id));
        assert_eq!(wire.ask(0, &unregister(9)).await.error_code, BrokerIdNotRegistered.code());
        assert_eq!(wire.ask(0, &unregister(1)).await.error_code, InvalidRequest.code(), "it is alive");
    });
}

/// A copy of the name for each partition would take minutes, and block a thread of the node.
#[test]
fn a_long_topic_name_with_many_partitions_is_served_or_refused_in_time() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        let name = topic_name(&"x".repeat(249));
        let count = 100_000;
        let topic =
            ListOffsetsTopic::default().with_name(name).with_partitions(vec![Default::default(); count]);
        let request = ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(vec![topic]);
        let began = processor_seconds();
        let listed = &wire.ask(7, &request).await.topics[0].partitions;
        assert_eq!((listed.len(), listed[0].error_code), (count, UnknownTopicOrPartition.code()));
        for length in [30_000, 16 << 20] {
            let mut request = request.clone();
            request.topics[0].name = topic_name(&"x".repeat(length));
            assert!(Wire::introduced(node).await.try_ask(7, &request).await.is_none(), "{length}");
        }
        let took = processor_seconds() - began;
        assert!(took < 30, "it took {took} processor seconds");
    });
}

/// Processor time of this thread, which runs the nodes too. Computing takes no simulated time.
fn processor_seconds() -> libc::time_t {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call only writes the struct that it is given.
    assert_eq!(unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &raw mut time) }, 0);
    time.tv_sec
}

#[test]
fn records_of_a_topic_that_is_only_compacted_are_not_deleted() {
    use delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        for (name, policy, code) in
            [("kept", "compact", PolicyViolation.code()), ("both", "compact,delete", 0), ("old", "delete", 0)]
        {
            wire.create_topic(name, 1, &[("cleanup.policy", policy)]).await;
            wire.produce_until_taken(9, &produce(name, 0, -1, batch(&["a"]))).await;
            let of = DeleteRecordsPartition::default().with_offset(-1);
            let of = DeleteRecordsTopic::default().with_name(topic_name(name)).with_partitions(vec![of]);
            let request = DeleteRecordsRequest::default().with_topics(vec![of]).with_timeout_ms(1000);
            let deleted = wire.ask(2, &request).await.topics[0].partitions[0].clone();
            let low_watermark = if code == 0 { 1 } else { -1 };
            assert_eq!((deleted.error_code, deleted.low_watermark), (code, low_watermark), "{policy}");
        }
    });
}

/// Decodes the whole response to a request with this key, and returns its correlation id.
fn decode_response(key: ApiKey, version: i16, response: Bytes) -> i32 {
    macro_rules! decode_as {
        ($($request:ident),*) => {
            match key as i16 {
                $($request::KEY => frame::decode::<$request>(version, response).unwrap().0,)*
                _ => panic!("{key:?} is served, and this test does not decode its response"),
            }
        };
    }
    decode_as! {
        FetchRequest, ListOffsetsRequest, MetadataRequest, OffsetCommitRequest, OffsetFetchRequest,
        FindCoordinatorRequest, JoinGroupRequest, HeartbeatRequest, LeaveGroupRequest, SyncGroupRequest,
        DescribeGroupsRequest, ListGroupsRequest, ApiVersionsRequest, CreateTopicsRequest,
        DeleteTopicsRequest, DeleteRecordsRequest, InitProducerIdRequest, OffsetForLeaderEpochRequest,
        DescribeAclsRequest, CreateAclsRequest, DeleteAclsRequest, DescribeConfigsRequest,
        AlterConfigsRequest, DescribeLogDirsRequest, CreatePartitionsRequest, DeleteGroupsRequest,
        ElectLeadersRequest, IncrementalAlterConfigsRequest, AlterPartitionReassignmentsRequest,
        ListPartitionReassignmentsRequest, OffsetDeleteRequest, DescribeClientQuotasRequest,
        AlterClientQuotasRequest, DescribeUserScramCredentialsRequest, AlterUserScramCredentialsRequest,
        DescribeQuorumRequest, UpdateFeaturesRequest, DescribeClusterRequest, DescribeProducersRequest,
        UnregisterBrokerRequest, ListTransactionsRequest, ConsumerGroupHeartbeatRequest,
        ConsumerGroupDescribeRequest, ListConfigResourcesRequest, DescribeTopicPartitionsRequest,
        AddPartitionsToTxnRequest, AddOffsetsToTxnRequest, EndTxnRequest, WriteTxnMarkersRequest,
        TxnOffsetCommitRequest, DescribeTransactionsRequest, ShareGroupHeartbeatRequest,
        ShareGroupDescribeRequest, ShareFetchRequest, ShareAcknowledgeRequest,
        DescribeShareGroupOffsetsRequest, AlterShareGroupOffsetsRequest, DeleteShareGroupOffsetsRequest
    }
}

/// Sends the smallest body of each request. Whatever the handler returns must encode and decode in that version.
#[test]
fn every_request_gets_a_response_in_every_version() {
    // The smallest Produce has `acks=0` and gets no response. The SASL requests need a secured node.
    let skipped = [ApiKey::Produce, ApiKey::SaslHandshake, ApiKey::SaslAuthenticate];
    on_one_node(async |node| {
        Wire::introduced(node).await.create_topic("t", 2, &[]).await;
        for served in SUPPORTED_APIS.iter().filter(|served| !skipped.contains(&served.key)) {
            for version in served.min..=served.max {
                let request = request_frame(served, version, &request_body(served, version, |_| 0));
                let mut wire = Wire::introduced(node).await;
                wire.stream.write_all(&request).await.unwrap();
                let response =
                    wire.frame().await.unwrap_or_else(|| panic!("no response to {} {version}", served.name));
                assert_eq!(decode_response(served.key, version, response), 7);
            }
        }
    });
}
