//! Responses on a Produce stream: none is lost when the client reads late, or when its login ends.

use crate::common::wire::batch;
use crate::common::{Node, channel, channel_with, client, cluster};
use crate::kafka_access::{key_set, token};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;
use strandline_storage::disk::Disk;
use strandline_testbed::{block_on, wall_clock_ms};
use strandline_wire::v1::strandline_client::StrandlineClient;
use strandline_wire::v1::*;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Request, Streaming};

/// Longer than anything that a test waits for.
const DEADLINE: Duration = Duration::from_secs(30);

fn write(request_id: u64, topic_id: &Bytes) -> ProduceRequest {
    let partition = ProducePartition {
        topic_id: topic_id.clone(),
        partition: 0,
        leader_epoch: -1,
        batches: batch(&["a value"]),
    };
    ProduceRequest {
        request_id,
        acks: Acks::All as i32,
        timeout_ms: 20_000,
        partitions: vec![partition],
        ..Default::default()
    }
}

async fn log_end(client: &mut StrandlineClient<Channel>, topic_id: &Bytes) -> i64 {
    let latest = ListOffsetsPartition {
        topic_id: topic_id.clone(),
        partition: 0,
        leader_epoch: -1,
        timestamp_ms: -1,
        unread_from: None,
    };
    let request = ListOffsetsRequest { partitions: vec![latest], ..Default::default() };
    client.list_offsets(request).await.unwrap().into_inner().partitions[0].offset
}

#[test]
fn a_client_that_reads_late_gets_all_responses() {
    const REQUESTS: u64 = 5000;
    let mut nodes = cluster(1, 21);
    nodes[0].start();
    block_on(async {
        let mut other = client(&nodes[0], 1).await;
        let request = CreateTopicRequest { name: "t".to_owned(), partitions: 1, ..Default::default() };
        let topic_id = other.create_topic(request).await.unwrap().into_inner().topic_id;
        // The window has no room for all responses.
        let channel = channel_with(&nodes[0].grpc(), |endpoint| endpoint.initial_stream_window_size(65_535));
        let (requests, stream) = tokio::sync::mpsc::channel(REQUESTS as usize);
        for id in 0..REQUESTS {
            requests.send(write(id, &topic_id)).await.unwrap();
        }
        let responses = StrandlineClient::new(channel).produce(ReceiverStream::new(stream)).await;
        let mut responses = responses.unwrap().into_inner();
        // Reads when the node no longer appends.
        let mut end = 0;
        loop {
            tokio::time::sleep(Duration::from_millis(300)).await;
            let now = log_end(&mut other, &topic_id).await;
            if now > 0 && now == end {
                break;
            }
            end = now;
        }
        let mut open: BTreeSet<u64> = (0..REQUESTS).collect();
        while !open.is_empty() {
            let response = tokio::time::timeout(DEADLINE, responses.message()).await;
            let response = response.unwrap_or_else(|_| panic!("{} requests have no answer", open.len()));
            assert!(open.remove(&response.unwrap().unwrap().request_id));
        }
    });
    nodes[0].stop();
}

/// Starts three nodes that accept the tokens of the returned key.
fn cluster_with_tokens() -> (Vec<Node>, EcdsaKeyPair) {
    let random = SystemRandom::new();
    let pkcs8 = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &random).unwrap();
    let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, pkcs8.as_ref()).unwrap();
    let mut nodes = cluster(3, 22);
    for node in &mut nodes {
        node.config.sasl_oauthbearer_jwks_endpoint_url = Some("/keys.json".to_owned());
        node.config.sasl_oauthbearer_expected_issuer = Some("https://login.example".to_owned());
        node.config.sasl_oauthbearer_expected_audience = Some("strandline".to_owned());
        // Nobody gives up the node that hangs.
        node.config.broker_session_timeout = 2 * DEADLINE;
        node.config.replica_lag_time_max = 2 * DEADLINE;
        node.disk.write_file_atomically(Path::new("/keys.json"), key_set(&key).as_bytes()).unwrap();
        node.start();
    }
    (nodes, key)
}

/// A stream to the leader of a new topic.
struct ExpiringStream {
    leader: usize,
    topic_id: Bytes,
    requests: tokio::sync::mpsc::Sender<ProduceRequest>,
    responses: Streaming<ProduceResponse>,
}

/// Opens a stream whose login ends within this many seconds.
async fn expiring_stream(
    nodes: &[Node],
    key: &EcdsaKeyPair,
    configs: &[(&str, &str)],
    seconds: u64,
) -> ExpiringStream {
    let mut any = client(&nodes[0], 3).await;
    let request = CreateTopicRequest {
        name: "t".to_owned(),
        partitions: 1,
        replication_factor: 3,
        configs: configs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect(),
        ..Default::default()
    };
    let topic_id = any.create_topic(request).await.unwrap().into_inner().topic_id;
    let request = MetadataRequest { topics: vec!["t".to_owned()], ..Default::default() };
    let described = any.metadata(request).await.unwrap().into_inner();
    let leader = described.topics[0].partitions[0].leader.expect("a new partition has a leader") as usize;
    let mut client = StrandlineClient::new(channel(&nodes[leader - 1].grpc()));

    // Accepted for 30 s after its end, because clocks differ.
    let now = wall_clock_ms() as u64 / 1000;
    let claims = format!(
        r#"{{"sub":"carol","iss":"https://login.example","aud":"strandline","exp":{}}}"#,
        now - 30 + seconds
    );
    let header = format!("Bearer {}", token(key, r#"{"alg":"ES256","kid":"one"}"#, &claims));
    let (requests, stream) = tokio::sync::mpsc::channel(32);
    let mut call = Request::new(ReceiverStream::new(stream));
    call.metadata_mut().insert("authorization", header.parse().unwrap());
    let responses = client.produce(call).await.unwrap().into_inner();
    ExpiringStream { leader, topic_id, requests, responses }
}

#[test]
fn open_requests_get_responses_before_the_stream_ends_with_its_login() {
    let (mut nodes, key) = cluster_with_tokens();
    block_on(async {
        let ExpiringStream { leader, topic_id, requests, mut responses } =
            expiring_stream(&nodes, &key, &[], 3).await;
        requests.send(write(1, &topic_id)).await.unwrap();
        assert_eq!(responses.message().await.unwrap().unwrap().partitions[0].error, None);

        // The login ends while the next request waits for a replica.
        nodes[leader % 3].hang(Duration::from_secs(5));
        requests.send(write(2, &topic_id)).await.unwrap();
        let response = responses.message().await.expect("the answer comes first").unwrap();
        assert_eq!((response.request_id, response.partitions[0].error.clone()), (2, None));
        assert_eq!(responses.message().await.unwrap_err().code(), Code::Unavailable);
    });
    for node in &mut nodes {
        node.stop();
    }
}

#[test]
fn a_request_that_waits_for_a_schema_is_not_interrupted_by_the_end_of_its_login() {
    let (mut nodes, key) = cluster_with_tokens();
    let configs = [("confluent.value.schema.validation", "true")];
    let ExpiringStream { leader, topic_id, requests, mut responses } =
        block_on(expiring_stream(&nodes, &key, &configs, 6));
    let unknown_id = || {
        let mut request = write(1, &topic_id);
        request.partitions[0].batches = batch(&["\0\0\0\0\x09body"]);
        request
    };
    let code = |response: ProduceResponse| response.partitions[0].error.as_ref().map(Error::code);
    block_on(async {
        // Until the leader has opened the partition.
        loop {
            requests.send(unknown_id()).await.unwrap();
            if code(responses.message().await.unwrap().unwrap()) == Some(ErrorCode::InvalidRecord) {
                break;
            }
        }
    });
    nodes.iter_mut().enumerate().filter(|(at, _)| at + 1 != leader).for_each(|(_, node)| node.kill());
    block_on(async {
        // Without a majority each of them waits for a second, so one is waiting when the login ends.
        for _ in 0..20 {
            let _ = requests.send(unknown_id()).await;
        }
        let ended = loop {
            match responses.message().await {
                Ok(response) => assert_eq!(code(response.unwrap()), Some(ErrorCode::ClusterNotReady)),
                Err(status) => break status,
            }
        };
        assert_eq!(ended.code(), Code::Unavailable);
    });
}
