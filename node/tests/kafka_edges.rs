//! Kafka requests with fields at zero or repeated names, and the settings of topics that act on new batches.

use crate::common::on_one_node;
use crate::common::wire::{Wire, batch, built};
use kafka_protocol::error::ResponseError::InvalidTimestamp;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use kafka_protocol::messages::*;
use std::time::Duration;
use strandline_kafka::requests::{fetch, metadata_of, produce, text, topic_name};
use strandline_record::{
    BatchBuilder, Compression, DecodeLimits, ProducerEpoch, ProducerStamp, decode_batch,
};
use strandline_testbed::wall_clock_ms;
use tokio::time::Instant;

#[test]
fn list_offsets_serves_a_request_whose_optional_numbers_are_zero() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        wire.create_topic("t", 1, &[]).await;
        wire.produce_until_taken(9, &produce("t", 0, -1, batch(&["a", "b"]))).await;
        let place = ListOffsetsPartition::default().with_timestamp(-1).with_current_leader_epoch(0);
        let topic = ListOffsetsTopic::default().with_name(topic_name("t")).with_partitions(vec![place]);
        let request = ListOffsetsRequest::default().with_replica_id(BrokerId(0)).with_topics(vec![topic]);
        assert_eq!(wire.ask(5, &request).await.topics[0].partitions[0].offset, 2);
    });
}

#[test]
fn an_often_repeated_name_gets_one_result_with_all_that_its_entries_ask_for() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        wire.create_topic("t", 2, &[]).await;
        let topics = metadata_of("t").topics.map(|topics| vec![topics[0].clone(); 9]);
        assert_eq!(wire.ask(12, &metadata_of("t").with_topics(topics)).await.topics.len(), 1);

        let asked =
            [(2, "t", "retention.ms"), (4, "1", "log.dirs"), (2, "t", "flush"), (4, "01", "log.dirs")];
        let resources = asked.map(|(kind, name, key)| {
            let resource = DescribeConfigsResource::default().with_resource_type(kind);
            resource.with_resource_name(text(name)).with_configuration_keys(Some(vec![text(key)]))
        });
        let results = wire
            .ask(4, &DescribeConfigsRequest::default().with_resources([&resources[..]; 3].concat()))
            .await
            .results;
        assert_eq!(results.iter().map(|result| result.configs.len()).collect::<Vec<_>>(), [2, 1]);
        assert_eq!(results[0].error_message, None);

        let groups = vec![GroupId(text("g")); 9];
        assert_eq!(
            wire.ask(5, &DescribeGroupsRequest::default().with_groups(groups.clone())).await.groups.len(),
            1
        );
        assert_eq!(
            wire.ask(1, &ConsumerGroupDescribeRequest::default().with_group_ids(groups)).await.groups.len(),
            1
        );

        let groups = [0, 1, 0, 1].map(|number| {
            let topic = OffsetFetchRequestTopics::default().with_name(topic_name("t"));
            let topics = vec![topic.with_partition_indexes(vec![number; 9]); 9];
            OffsetFetchRequestGroup::default().with_group_id(GroupId(text("g"))).with_topics(Some(topics))
        });
        let groups = wire.ask(8, &OffsetFetchRequest::default().with_groups(groups.into())).await.groups;
        assert_eq!((groups.len(), groups[0].topics.len(), groups[0].topics[0].partitions.len()), (1, 1, 2));
    });
}

#[test]
fn a_fetch_waits_for_its_minimum_only_while_new_records_could_enlarge_it() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        wire.create_topic("t", 1, &[]).await;
        for value in ["a", "b"] {
            wire.produce_until_taken(9, &produce("t", 0, -1, batch(&[value]))).await;
        }
        let limit = batch(&["a"]).len() as i32 + 1;
        for (offset, waits) in [(0, false), (1, true)] {
            let mut request = fetch("t", 0, offset).with_min_bytes(limit).with_max_wait_ms(2000);
            request.topics[0].partitions[0].partition_max_bytes = limit;
            let began = Instant::now();
            wire.ask(12, &request).await;
            assert_eq!(began.elapsed() > Duration::from_secs(1), waits, "from {offset}");
        }
    });
}

#[test]
fn a_topic_stores_batches_in_its_codec_and_recognizes_their_retries() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        let value = "v".repeat(500);
        for (name, sent, stored) in [
            ("zstd", Compression::None, Compression::Zstd),
            ("gzip", Compression::Lz4, Compression::Gzip),
            ("uncompressed", Compression::Snappy, Compression::None),
        ] {
            wire.create_topic(name, 1, &[("compression.type", name)]).await;
            let request = produce(name, 0, -1, built(sent, Some((7, 0, 0)), &[value.as_str()]));
            for _ in 0..2 {
                assert_eq!(wire.produce_until_taken(9, &request).await.base_offset, 0);
            }
            let records = wire.ask(12, &fetch(name, 0, 0)).await.responses[0].partitions[0].records.clone();
            let decoded =
                decode_batch(records.unwrap(), DecodeLimits { max_decompressed_bytes: 1 << 20 }).unwrap();
            assert_eq!(decoded.header().compression(), stored);
            assert_eq!(decoded.iter().next().unwrap().unwrap().value.as_deref(), Some(value.as_bytes()));
        }
    });
}

#[test]
fn a_timestamp_beyond_the_limits_is_refused_unless_its_batch_was_accepted_in_time() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        wire.create_topic("t", 1, &[("message.timestamp.difference.max.ms", "10000")]).await;
        let now_ms = wall_clock_ms();
        let send = |base_sequence: i32, timestamp_ms: i64| {
            let mut builder = BatchBuilder::new(Compression::None);
            let id = strandline_record::ProducerId(7);
            builder.set_producer(Some(ProducerStamp { id, epoch: ProducerEpoch(0), base_sequence }));
            builder.append(timestamp_ms, None, Some(b"v"), &[]);
            produce("t", 0, -1, builder.build())
        };
        assert_eq!(wire.produce_until_taken(9, &send(0, now_ms)).await.base_offset, 0);
        tokio::time::sleep(Duration::from_secs(12)).await;
        for timestamp_ms in [now_ms, now_ms + 60_000] {
            let refused = wire.produce_until_taken(9, &send(1, timestamp_ms)).await;
            let told = (refused.error_code, refused.record_errors.len(), refused.log_start_offset);
            assert_eq!(told, (InvalidTimestamp.code(), 1, 0));
        }
        assert_eq!(wire.produce_until_taken(9, &send(0, now_ms)).await.base_offset, 0);
    });
}
