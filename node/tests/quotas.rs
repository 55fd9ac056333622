//! Quotas of users through gRPC. The account is the one that Kafka clients have, too.

use crate::common::wire::{Wire, batch};
use crate::common::{Node, channel, client, cluster, fetch_from, on_one_node, sdk};
use crate::secured::{add_rules, admin, log_in, on_a_secured_node, set_password};
use ::strandline_client::{OffsetSpec, ReadOptions, TopicPartition};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use kafka_protocol::messages::AlterClientQuotasRequest;
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use std::time::Duration;
use strandline_kafka::acl::{ALLOW, LITERAL, READ, TOPIC, WRITE, rule};
use strandline_kafka::requests::{fetch, metadata_of, produce, text};
use strandline_testbed::block_on;
use strandline_wire::v1::access_client::AccessClient;
use strandline_wire::v1::strandline_client::StrandlineClient;
use strandline_wire::v1::*;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;
use tonic::body::Body;
use tonic::codegen::http;
use tower::util::{BoxCloneService, MapRequest};

/// Bytes per second that the user may produce, and as many that it may consume.
const RATE: f64 = 400_000.0;
/// Size of a record that costs more than the second's worth that is free.
const LARGE: usize = 600_000;
/// Time in which the rest is paid. Times are measured from before the large record on.
const PAID: Duration = Duration::from_millis(500);

type AuthorizedClient = BoxCloneService<http::Request<Body>, http::Response<Body>, tonic::transport::Error>;

fn log_in_by_grpc(node: &Node, user: &str, password: &str) -> AuthorizedClient {
    let header = format!("Basic {}", STANDARD.encode(format!("{user}:{password}")));
    BoxCloneService::new(MapRequest::new(channel(&node.grpc()), move |mut request: http::Request<Body>| {
        request.headers_mut().insert("authorization", header.parse().unwrap());
        request
    }))
}

async fn limit_to(admin: &mut Wire, user: &str, rate: f64) {
    let entity = EntityData::default().with_entity_type(text("user")).with_entity_name(Some(text(user)));
    let limit = |key| OpData::default().with_key(text(key)).with_value(rate);
    let ops = vec![limit("producer_byte_rate"), limit("consumer_byte_rate")];
    let entry = EntryData::default().with_entity(vec![entity]).with_ops(ops);
    let response = admin.ask(1, &AlterClientQuotasRequest::default().with_entries(vec![entry])).await;
    assert_eq!(response.entries[0].error_code, 0, "{response:?}");
}

#[test]
fn a_user_over_its_quota_waits_at_every_listener_and_gets_no_error() {
    on_a_secured_node(
        |_| {},
        async |node| {
            let mut admin = admin(node).await;
            assert_eq!(admin.create_topic("t", 1, &[]).await, 0);
            admin.produce_until_taken(9, &produce("t", 0, -1, batch(&["first"]))).await;
            let topic_id = admin.ask(12, &metadata_of("t")).await.topics[0].topic_id;
            let topic_id = Bytes::copy_from_slice(topic_id.as_bytes());
            for user in ["alice", "bob"] {
                set_password(&mut admin, user, "x").await;
                let rules = [READ, WRITE].map(|operation| rule(user, TOPIC, LITERAL, "t", operation, ALLOW));
                add_rules(&mut admin, rules.to_vec()).await;
            }
            limit_to(&mut admin, "alice", RATE).await;

            let large = "x".repeat(LARGE);
            let write = |id, value: &str| ProduceRequest {
                request_id: id,
                acks: Acks::All as i32,
                timeout_ms: 10_000,
                partitions: vec![ProducePartition {
                    topic_id: topic_id.clone(),
                    partition: 0,
                    leader_epoch: -1,
                    batches: batch(&[value]),
                }],
                ..Default::default()
            };
            for (user, is_limited) in [("alice", true), ("bob", false)] {
                let mut client = StrandlineClient::new(log_in_by_grpc(node, user, "x"));
                let (requests, stream) = tokio::sync::mpsc::channel(4);
                let began = Instant::now();
                requests.send(write(1, &large)).await.unwrap();
                requests.send(write(2, "small")).await.unwrap();
                let mut responses = client.produce(ReceiverStream::new(stream)).await.unwrap().into_inner();
                let first = responses.message().await.unwrap().unwrap();
                assert_eq!(first.throttle_ms >= 500, is_limited, "{user}: {first:?}");
                let second = responses.message().await.unwrap().unwrap();
                assert_eq!((second.request_id, second.partitions[0].error.clone()), (2, None));
                assert!(!is_limited || began.elapsed() >= PAID, "{user}: {:?}", began.elapsed());

                // The consumed bytes are paid before the next fetch, including on another stream.
                let began = Instant::now();
                for offset in [1, 2] {
                    let (requests, stream) = tokio::sync::mpsc::channel(1);
                    let partition = fetch_from(&topic_id, 0, offset);
                    let fetch = FetchRequest { partitions: vec![partition], ..Default::default() };
                    requests.send(fetch).await.unwrap();
                    let mut responses = client.fetch(ReceiverStream::new(stream)).await.unwrap().into_inner();
                    let read = responses.message().await.unwrap().unwrap().partitions.remove(0);
                    assert!(read.error.is_none() && !read.batches.is_empty(), "{user}: {:?}", read.error);
                }
                assert!(!is_limited || began.elapsed() >= PAID, "{user}: {:?}", began.elapsed());
            }
            // The same account: a request of gRPC waits because of a Kafka client of this user.
            let mut alice = log_in(node, "alice", "x").await;
            let large = produce("t", 0, -1, batch(&[&large]));
            let began = Instant::now();
            assert!(alice.ask(9, &large).await.throttle_time_ms > 0);
            let mut client = StrandlineClient::new(log_in_by_grpc(node, "alice", "x"));
            let (requests, stream) = tokio::sync::mpsc::channel(1);
            requests.send(write(3, "small")).await.unwrap();
            let mut responses = client.produce(ReceiverStream::new(stream)).await.unwrap().into_inner();
            assert!(responses.message().await.unwrap().unwrap().partitions[0].error.is_none());
            assert!(began.elapsed() >= PAID, "{:?}", began.elapsed());
        },
    );
}

#[test]
fn further_connections_do_not_raise_a_quota() {
    on_a_secured_node(
        |_| {},
        async |node| {
            let mut admin = admin(node).await;
            assert_eq!(admin.create_topic("t", 1, &[]).await, 0);
            let value = "x".repeat(10_000);
            let write = produce("t", 0, -1, batch(&[&value]));
            admin.produce_until_taken(9, &write).await;
            let topic_id =
                Bytes::copy_from_slice(admin.ask(12, &metadata_of("t")).await.topics[0].topic_id.as_bytes());
            set_password(&mut admin, "alice", "x").await;
            add_rules(
                &mut admin,
                [READ, WRITE].map(|operation| rule("alice", TOPIC, LITERAL, "t", operation, ALLOW)).to_vec(),
            )
            .await;
            // One record takes 100 seconds to pay.
            limit_to(&mut admin, "alice", 100.0).await;
            for is_first in [true, false] {
                let written = log_in(node, "alice", "x").await.ask(9, &write).await;
                assert_eq!(written.responses[0].partition_responses[0].error_code == 0, is_first);
                let read = log_in(node, "alice", "x").await.ask(11, &fetch("t", 0, 0)).await;
                assert_eq!((read.responses.len(), read.throttle_time_ms), (usize::from(is_first), 30_000));
            }

            let mut client = StrandlineClient::new(log_in_by_grpc(node, "alice", "x"));
            let (requests, stream) = tokio::sync::mpsc::channel(1);
            let partition = ProducePartition {
                topic_id: topic_id.clone(),
                partition: 0,
                leader_epoch: -1,
                batches: batch(&["x"]),
            };
            requests
                .send(ProduceRequest { partitions: vec![partition.clone()], ..Default::default() })
                .await
                .unwrap();
            let mut responses = client.produce(ReceiverStream::new(stream)).await.unwrap().into_inner();
            let written = responses.message().await.unwrap().unwrap().partitions.remove(0);
            assert_eq!(written.error.unwrap().code(), ErrorCode::Throttled);

            // Records with acks=0 would not be sent again, so they only wait.
            let mut silent = log_in(node, "alice", "x").await;
            silent.send(9, &produce("t", 0, 0, batch(&["held"]))).await;
            let partitions = vec![partition];
            let acks = Acks::NoAcks as i32;
            let unacknowledged = ProduceRequest { partitions, acks, timeout_ms: 500, ..Default::default() };
            requests.send(unacknowledged).await.unwrap();
            assert!(responses.message().await.unwrap().unwrap().partitions[0].error.is_none());

            let (requests, stream) = tokio::sync::mpsc::channel(1);
            requests
                .send(FetchRequest { partitions: vec![fetch_from(&topic_id, 0, 0)], ..Default::default() })
                .await
                .unwrap();
            let mut responses = client.fetch(ReceiverStream::new(stream)).await.unwrap().into_inner();
            let read = responses.message().await.unwrap().unwrap().partitions.remove(0);
            assert_eq!((read.batches.len(), read.error.unwrap().code()), (0, ErrorCode::Throttled));

            assert_eq!(admin.produce_until_taken(9, &write).await.base_offset, 3, "one record still waits");
            limit_to(&mut admin, "alice", 1e9).await;
            assert_eq!(silent.produce_until_taken(9, &write).await.base_offset, 5, "it was written");
        },
    );
}

#[test]
fn producers_without_acknowledgements_share_the_rate() {
    on_a_secured_node(
        |_| {},
        async |node| {
            let mut admin = admin(node).await;
            assert_eq!(admin.create_topic("t", 1, &[]).await, 0);
            let write = produce("t", 0, -1, batch(&["x"]));
            admin.produce_until_taken(9, &write).await;
            let topic_id =
                Bytes::copy_from_slice(admin.ask(12, &metadata_of("t")).await.topics[0].topic_id.as_bytes());
            set_password(&mut admin, "alice", "x").await;
            add_rules(&mut admin, vec![rule("alice", TOPIC, LITERAL, "t", WRITE, ALLOW)]).await;
            // One record takes 120 seconds to pay, so the fourth stream meets more than five minutes of debt.
            limit_to(&mut admin, "alice", 100.0).await;
            let batches = batch(&[&"x".repeat(12_000)]);
            let partitions = vec![ProducePartition { topic_id, partition: 0, leader_epoch: -1, batches }];
            let request = ProduceRequest {
                partitions,
                acks: Acks::NoAcks as i32,
                timeout_ms: 500,
                ..Default::default()
            };
            let mut client = StrandlineClient::new(log_in_by_grpc(node, "alice", "x"));
            let mut streams = Vec::new();
            for number in 0..4 {
                let (requests, stream) = tokio::sync::mpsc::channel(1);
                requests.send(request.clone()).await.unwrap();
                let mut responses = client.produce(ReceiverStream::new(stream)).await.unwrap().into_inner();
                let written = responses.message().await.unwrap().unwrap().partitions.remove(0);
                assert_eq!(written.error.is_none(), number < 3);
                streams.push((requests, responses));
            }

            let (requests, responses) = &mut streams[1];
            requests.send(request).await.unwrap();
            tokio::time::sleep(Duration::from_secs(2)).await;
            assert_eq!(admin.produce_until_taken(9, &write).await.base_offset, 4, "the stream is not read");
            limit_to(&mut admin, "alice", 1e9).await;
            assert_eq!(responses.message().await.unwrap().unwrap().partitions[0].base_offset, 5);
        },
    );
}

#[test]
fn quotas_hold_for_clients_without_a_login() {
    let mut nodes = cluster(1, 78);
    nodes[0].start();
    block_on(async {
        let mut client = client(&nodes[0], 1).await;
        let request = CreateTopicRequest { name: "t".to_owned(), partitions: 1, ..Default::default() };
        let topic_id = client.create_topic(request).await.unwrap().into_inner().topic_id;
        let (writes, stream) = tokio::sync::mpsc::channel(4);
        let mut written = client.produce(ReceiverStream::new(stream)).await.unwrap().into_inner();
        let (reads, stream) = tokio::sync::mpsc::channel(4);
        let mut read = client.fetch(ReceiverStream::new(stream)).await.unwrap().into_inner();
        // The streams are older than the quota.
        let limits = ["producer_byte_rate", "consumer_byte_rate"].map(|key| (key.to_owned(), RATE as u64));
        let quota = Quota { default_user: true, limits: limits.into(), ..Default::default() };
        let changed =
            client.alter_quota(AlterQuotaRequest { quota: Some(quota), remove: Vec::new() }).await.unwrap();
        assert_eq!(changed.into_inner().error, None);

        let began = Instant::now();
        for value in ["x".repeat(LARGE), "small".to_owned()] {
            let partition = ProducePartition {
                topic_id: topic_id.clone(),
                partition: 0,
                leader_epoch: -1,
                batches: batch(&[&value]),
            };
            writes.send(ProduceRequest { partitions: vec![partition], ..Default::default() }).await.unwrap();
        }
        assert!(written.message().await.unwrap().unwrap().throttle_ms >= 500);
        assert_eq!(written.message().await.unwrap().unwrap().partitions[0].error, None);
        assert!(began.elapsed() >= PAID, "{:?}", began.elapsed());

        let began = Instant::now();
        for offset in [0, 1] {
            let partition = fetch_from(&topic_id, 0, offset);
            reads.send(FetchRequest { partitions: vec![partition], ..Default::default() }).await.unwrap();
            let result = read.message().await.unwrap().unwrap().partitions.remove(0);
            assert!(result.error.is_none() && !result.batches.is_empty(), "{:?}", result.error);
        }
        assert!(began.elapsed() >= PAID, "{:?}", began.elapsed());
    });
    nodes[0].stop();
}

#[test]
fn only_gateways_may_ask_about_the_credentials_of_others() {
    on_a_secured_node(
        |_| {},
        async |node| {
            let mut wire = admin(node).await;
            set_password(&mut wire, "alice", "x").await;
            let guess = || CheckAccessRequest {
                authorization: format!("Basic {}", STANDARD.encode("admin:a guess")),
                host: "10.0.0.1".to_owned(),
                ..Default::default()
            };
            let mut alice = AccessClient::new(log_in_by_grpc(node, "alice", "x"));
            let refused = alice.check_access(guess()).await.unwrap_err();
            assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
            let refused = alice.count_traffic(CountTrafficRequest::default()).await.unwrap_err();
            assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
            let admin = log_in_by_grpc(node, "admin", crate::secured::ADMIN);
            let response = AccessClient::new(admin).check_access(guess()).await.unwrap().into_inner();
            assert!(response.refused.contains("wrong password"), "{response:?}");
        },
    );
}

/// A gateway responds to this error with 429, and to a timeout with 504.
#[test]
fn a_read_that_a_quota_holds_until_its_timeout_names_the_quota() {
    on_one_node(async |node| {
        let mut admin = Wire::introduced(node).await;
        assert_eq!(admin.create_topic("t", 1, &[]).await, 0);
        admin.produce_until_taken(9, &produce("t", 0, -1, batch(&[&"x".repeat(10_000)]))).await;
        limit_to(&mut admin, "ANONYMOUS", 1.0).await;
        let client = sdk(&node.grpc());
        let partition = TopicPartition::new("t", 0);
        // The first read runs up the debt.
        client.read(&partition, OffsetSpec::Earliest, ReadOptions::default()).await.unwrap();
        let error = client.read(&partition, OffsetSpec::Earliest, ReadOptions::default()).await.unwrap_err();
        assert_eq!(error.code(), Some(::strandline_client::ErrorCode::Throttled), "{error}");
    });
}
