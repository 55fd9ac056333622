//! Idempotent producers that a partition does not know: the order of their first batches, and their room in its table.

use crate::common::wire::{Wire, batch, built};
use crate::common::{Node, client, cluster, on_one_node, sdk, steady_cluster};
use crate::secured::{admin, log_in, on_a_secured_node, set_password};
use bytes::Bytes;
use kafka_protocol::error::ResponseError::{
    CorruptMessage, MessageTooLarge, NotEnoughReplicas, NotLeaderOrFollower, RequestTimedOut,
};
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::produce_request::PartitionProduceData;
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::messages::{
    ApiVersionsRequest, DeleteRecordsRequest, DeleteTopicsRequest, InitProducerIdRequest,
};
use std::ops::Range;
use std::time::Duration;
use strandline_client::Record;
use strandline_kafka::requests::{metadata_of, produce, text, topic_name};
use strandline_node::config::ClientAuthentication;
use strandline_record::Compression;
use strandline_testbed::{block_on, run_for};

/// Builds a batch of producer 7 with a record of 1 KB for each sequence.
fn numbered(sequences: Range<i32>) -> Bytes {
    let value = "v".repeat(1000);
    built(Compression::None, Some((7, 0, sequences.start)), &vec![value.as_str(); sequences.len()])
}

/// Sends a batch to the topic `t`, and returns its offset or the error code.
async fn send(wire: &mut Wire, records: Bytes) -> Result<i64, i16> {
    let response = wire.ask(9, &produce("t", 0, -1, records)).await;
    let partition = &response.responses[0].partition_responses[0];
    if partition.error_code == 0 { Ok(partition.base_offset) } else { Err(partition.error_code) }
}

/// Creates the topic `t`, and writes offset 0.
async fn create(wire: &mut Wire, configs: &[(&str, &str)]) {
    assert_eq!(wire.create_topic("t", 1, configs).await, 0);
    assert_eq!(wire.produce_until_taken(9, &produce("t", 0, -1, batch(&["earlier"]))).await.base_offset, 0);
}

#[test]
fn a_first_batch_that_is_split_is_not_overtaken() {
    on_one_node(async |node| {
        let wire = &mut Wire::introduced(node).await;
        create(wire, &[("max.message.bytes", "10000")]).await;
        assert_eq!(send(wire, numbered(0..12)).await, Err(MessageTooLarge.code()));
        assert!(send(wire, numbered(12..13)).await.is_err());
        for sequences in [0..6, 6..12, 12..13] {
            let offset = 1 + i64::from(sequences.start);
            assert_eq!(send(wire, numbered(sequences)).await, Ok(offset));
        }
    });
}

#[test]
fn a_first_batch_that_is_damaged_on_its_way_is_not_overtaken() {
    on_one_node(async |node| {
        let wire = &mut Wire::introduced(node).await;
        create(wire, &[]).await;
        let mut damaged = numbered(0..1).to_vec();
        damaged[500] ^= 1;
        for _ in 0..2 {
            assert_eq!(send(wire, damaged.clone().into()).await, Err(CorruptMessage.code()));
            assert!(send(wire, numbered(1..2)).await.is_err());
        }
        assert_eq!(send(wire, numbered(0..1)).await, Ok(1));
        assert_eq!(send(wire, numbered(1..2)).await, Ok(2));
    });
}

#[test]
fn a_first_batch_that_went_to_another_node_is_not_overtaken() {
    let mut nodes = steady_cluster(3, 5);
    nodes.iter_mut().for_each(Node::start);
    block_on(async {
        client(&nodes[0], 3).await;
        let wire = &mut Wire::introduced(&nodes[0]).await;
        assert_eq!(wire.create_topic("t", 1, &[]).await, 0);
        let at = wire.ask(12, &metadata_of("t")).await.topics[0].partitions[0].leader_id.0 as usize - 1;
        let leader = &mut Wire::introduced(&nodes[at]).await;
        leader.produce_until_taken(9, &produce("t", 0, -1, batch(&["earlier"]))).await;

        // The cluster gives out the id of `numbered` after the topic's creation.
        let init = InitProducerIdRequest::default().with_transactional_id(None);
        for id in 0..=7 {
            assert_eq!(leader.ask(4, &init).await.producer_id.0, id);
        }

        let former = &mut Wire::introduced(&nodes[(at + 1) % 3]).await;
        assert_eq!(send(former, numbered(0..1)).await, Err(NotLeaderOrFollower.code()));
        assert_eq!(send(leader, numbered(1..2)).await, Err(NotEnoughReplicas.code()));
        assert_eq!(send(leader, numbered(0..1)).await, Ok(1));
        assert_eq!(send(leader, numbered(1..2)).await, Ok(2));
    });
}

#[test]
fn the_first_batch_of_an_old_java_producer_that_went_to_a_frozen_leader_is_not_overtaken() {
    let mut nodes = cluster(3, 5);
    nodes.iter_mut().for_each(Node::start);
    block_on(client(&nodes[0], 3));
    let leader_at = |asked: &Node| {
        let metadata = block_on(async { Wire::introduced(asked).await.ask(12, &metadata_of("t")).await });
        metadata.topics[0].partitions[0].leader_id.0 as usize - 1
    };
    assert_eq!(block_on(async { Wire::introduced(&nodes[0]).await.create_topic("t", 1, &[]).await }), 0);
    run_for(Duration::from_secs(1));
    let frozen = leader_at(&nodes[0]);
    nodes[frozen].hang(Duration::from_secs(60));
    run_for(Duration::from_secs(25));

    let successor = leader_at(&nodes[(frozen + 1) % 3]);
    block_on(async {
        let wire = &mut Wire::introduced(&nodes[successor]).await;
        let java = ApiVersionsRequest::default()
            .with_client_software_name(text("apache-kafka-java"))
            .with_client_software_version(text("4.4.0"));
        assert_eq!(wire.ask(3, &java).await.error_code, 0);
        assert_eq!(send(wire, numbered(1..2)).await, Err(NotEnoughReplicas.code()));
        assert_eq!(send(wire, numbered(0..1)).await, Ok(0));
        assert_eq!(send(wire, numbered(1..2)).await, Ok(1));
    });
}

/// KafkaJS could lose a record if it had to repeat the request.
#[test]
fn a_producer_continues_without_an_error_in_a_topic_that_was_created_again() {
    on_one_node(async |node| {
        let wire = &mut Wire::introduced(node).await;
        create(wire, &[]).await;
        assert_eq!(send(wire, numbered(0..5)).await, Ok(1));
        let delete = DeleteTopicsRequest::default().with_topic_names(vec![topic_name("t")]);
        assert_eq!(wire.ask(5, &delete).await.responses[0].error_code, 0);
        create(wire, &[]).await;

        assert_eq!(send(wire, numbered(5..6)).await, Ok(1));
        assert_eq!(send(wire, numbered(6..7)).await, Ok(2));
    });
}

#[test]
fn producers_whose_batches_are_deleted_continue_without_an_error_after_a_restart() {
    let mut nodes = steady_cluster(1, 5);
    nodes[0].start();
    let producer = block_on(async {
        let wire = &mut Wire::introduced(&nodes[0]).await;
        create(wire, &[]).await;
        assert_eq!(send(wire, numbered(0..1)).await, Ok(1));
        let producer = sdk(&nodes[0].grpc()).producer().build().unwrap();
        producer.send_and_wait(Record::to("t").value("v")).await.unwrap();
        let all = DeleteRecordsPartition::default().with_offset(-1);
        let topic = DeleteRecordsTopic::default().with_name(topic_name("t")).with_partitions(vec![all]);
        let deleted = wire.ask(2, &DeleteRecordsRequest::default().with_topics(vec![topic])).await;
        assert_eq!(deleted.topics[0].partitions[0].low_watermark, 3);
        producer
    });
    nodes[0].stop();
    nodes[0].start();
    block_on(async {
        producer.send_and_wait(Record::to("t").value("v")).await.unwrap();
        let wire = &mut Wire::introduced(&nodes[0]).await;
        assert_eq!(send(wire, numbered(1..2)).await, Ok(4));
        assert_eq!(send(wire, numbered(2..3)).await, Ok(5));
    });
}

/// Sends the first batch of each of these producers in one request.
async fn send_first_batches(wire: &mut Wire, ids: Range<i64>) -> Vec<PartitionProduceResponse> {
    let mut request = produce("t", 0, -1, Bytes::new());
    let batches = ids.map(|id| built(Compression::None, Some((id, 0, 0)), &["v"]));
    request.topic_data[0].partition_data =
        batches.map(|records| PartitionProduceData::default().with_records(Some(records))).collect();
    wire.ask(9, &request).await.responses.remove(0).partition_responses
}

#[test]
fn one_users_short_lived_producers_do_not_lock_out_another_user() {
    on_a_secured_node(
        |config| {
            config.client_authentication = ClientAuthentication::None;
            config.authorizer_enable = false;
        },
        async |node| {
            let admin = &mut admin(node).await;
            set_password(admin, "careless", "the password of careless").await;
            create(admin, &[]).await;
            let careless = &mut log_in(node, "careless", "the password of careless").await;
            for first in (0..45_000).step_by(1000) {
                let responses = send_first_batches(careless, first..first + 1000).await;
                assert!(responses.iter().all(|response| response.error_code == 0), "from {first} on");
            }

            for refused in send_first_batches(careless, 45_000..45_010).await {
                assert_eq!(refused.error_code, RequestTimedOut.code());
                assert!(refused.error_message.unwrap().starts_with("this partition remembers at most 50000"));
            }
            assert_eq!(send(careless, numbered(1..2)).await, Ok(45_001), "its known producers go on");
            let responses = send_first_batches(admin, 50_000..50_100).await;
            assert!(responses.iter().all(|response| response.error_code == 0));

            let findings = sdk(&node.grpc()).admin().diagnose().await.unwrap().findings;
            let names_both = |what: &str| what.contains("careless") && what.contains("t-0");
            assert!(findings.iter().any(|finding| names_both(&finding.what)), "{findings:?}");
        },
    );
}
