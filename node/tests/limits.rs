//! Limits of a node: connections, the size of a fetch response, and during shutdown the time for waiting group
//! members and for nodes that stopped before it.

use crate::common::wire::{Wire, batch};
use crate::common::{client, cluster, fetch_from, on_one_node};
use strandline_kafka::requests::produce;
use strandline_record::{BatchBuilder, Compression, RecordHeader};
use strandline_testbed::{block_on, net};
use strandline_wire::v1::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio_stream::wrappers::ReceiverStream;

/// Whether the server responds to the preface of HTTP/2 with its settings, instead of closing the connection.
async fn is_served(connection: &mut DuplexStream) -> bool {
    connection.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.is_ok()
        && connection.read(&mut [0; 1]).await.is_ok_and(|read| read > 0)
}

#[test]
fn clients_beyond_max_connections_are_refused_but_other_nodes_do_not_count() {
    let mut nodes = cluster(1, 11);
    nodes[0].config.max_connections = 3;
    nodes[0].start();
    block_on(async {
        let mut first = client(&nodes[0], 1).await;
        let connect = || net::connect(&nodes[0].grpc());
        // Earlier connections of the client may still hold slots. The maximum is reached when a connection is
        // refused.
        let mut held = Vec::new();
        let mut refused = 0;
        while refused == 0 {
            let mut connection = connect().unwrap();
            match is_served(&mut connection).await {
                true => held.push(connection),
                false => refused += 1,
            }
            assert!(held.len() < 3, "the client has its own connection");
        }
        let peer = nodes[0].config.listen_peer.to_string();
        let mut peer = net::connect(&peer).unwrap();
        assert!(is_served(&mut peer).await, "the other nodes have their own listener");
        let status = first.cluster_status(ClusterStatusRequest {}).await.unwrap().into_inner();
        assert!(status.error.is_none(), "who is connected is served");

        drop(held);
        while !is_served(&mut connect().unwrap()).await {
            tokio::task::yield_now().await; // The node has not noticed yet that the connections are closed.
        }
    });
    nodes[0].stop();
}

#[test]
fn a_stopping_node_responds_to_members_that_wait_to_join() {
    let mut nodes = cluster(1, 12);
    // The first member waits for others far longer than this test takes.
    nodes[0].config.group_initial_rebalance_delay = std::time::Duration::from_secs(300);
    nodes[0].start();
    let mut waiting = None;
    block_on(async {
        let mut client = client(&nodes[0], 1).await;
        let protocols = vec![GroupProtocol { name: "range".to_owned(), metadata: Default::default() }];
        let mut request = JoinGroupRequest {
            group: "g".to_owned(),
            session_timeout_ms: 600_000,
            rebalance_timeout_ms: 600_000,
            protocol_type: "consumer".to_owned(),
            protocols,
            ..Default::default()
        };
        let named = client.join_group(request.clone()).await.unwrap().into_inner();
        assert_eq!(named.error.map(|error| error.code()), Some(ErrorCode::MemberIdRequired));
        request.member_id = named.member_id;
        let mut joining = client.clone();
        waiting = Some(tokio::spawn(async move { joining.join_group(request).await }));
        // The request waits once the group has a member.
        loop {
            let describe = DescribeGroupRequest { group: "g".to_owned() };
            let group = client.describe_group(describe).await.unwrap().into_inner();
            if group.state == "PreparingRebalance" {
                break;
            }
            tokio::task::yield_now().await;
        }
    });
    nodes[0].stop();
    let response = block_on(waiting.expect("it was asked"))
        .unwrap()
        .expect("an answer, not a broken connection")
        .into_inner();
    assert_eq!(response.error.map(|error| error.code()), Some(ErrorCode::ShuttingDown));
}

#[test]
fn the_last_node_of_a_cluster_stops_without_waiting_for_others() {
    let mut nodes = cluster(3, 13);
    for node in &mut nodes {
        node.start();
    }
    block_on(async { drop(client(&nodes[2], 3).await) });
    nodes[0].stop();
    nodes[1].stop();
    let began = tokio::time::Instant::now();
    nodes[2].stop();
    let took = began.elapsed();
    assert!(took < std::time::Duration::from_secs(2), "it took {took:?}");
}

#[test]
fn a_fetch_response_fits_into_a_message_whatever_the_client_asks_for() {
    /// Batches of each partition, together more than a message may have.
    const BATCHES: usize = 5;
    const PARTITIONS: usize = 2;
    let mut nodes = cluster(1, 14);
    nodes[0].config.fetch_max_bytes = 1 << 30;
    nodes[0].config.fetch_inflight_max_bytes = 4 << 30;
    nodes[0].config.journal_file_bytes = 64 << 20;
    nodes[0].start();
    block_on(async {
        let mut client = client(&nodes[0], 1).await.max_decoding_message_size(64 << 20);
        let configs = [("max.message.bytes".to_owned(), (10 << 20).to_string())].into();
        let partitions = PARTITIONS as i32;
        let request = CreateTopicRequest { name: "t".to_owned(), partitions, configs, ..Default::default() };
        let topic_id = client.create_topic(request).await.unwrap().into_inner().topic_id;

        let (requests, stream) = tokio::sync::mpsc::channel(1);
        let mut responses = client.produce(ReceiverStream::new(stream)).await.unwrap().into_inner();
        let value = "x".repeat(8 << 20);
        for number in 0..BATCHES * PARTITIONS {
            let partition = ProducePartition {
                topic_id: topic_id.clone(),
                partition: (number % PARTITIONS) as i32,
                leader_epoch: -1,
                batches: batch(&[&value]),
            };
            requests
                .send(ProduceRequest { partitions: vec![partition], ..Default::default() })
                .await
                .unwrap();
            let result = responses.message().await.unwrap().unwrap().partitions.remove(0);
            assert_eq!(result.error, None);
        }

        let (requests, stream) = tokio::sync::mpsc::channel(1);
        let mut responses = client.fetch(ReceiverStream::new(stream)).await.unwrap().into_inner();
        let mut read = [0; PARTITIONS];
        while read != [BATCHES; PARTITIONS] {
            let partitions = read.iter().enumerate().map(|(partition, offset)| FetchPartition {
                max_bytes: 500 << 20,
                ..fetch_from(&topic_id, partition as i32, *offset as i64)
            });
            let request =
                FetchRequest { max_bytes: 500 << 20, partitions: partitions.collect(), ..Default::default() };
            requests.send(request).await.unwrap();
            let before = read;
            for result in responses.message().await.unwrap().unwrap().partitions {
                assert_eq!(result.error, None);
                read[result.partition as usize] += result.batches.len() / value.len();
            }
            assert_ne!(read, before, "each response brings the consumer further");
        }
    });
    nodes[0].stop();
}

#[test]
fn a_leader_with_a_full_disk_says_so_although_too_few_replicas_are_in_sync() {
    let mut nodes = cluster(3, 15);
    nodes.iter_mut().for_each(|node| node.start());
    let topic_id = block_on(async {
        let configs = [("min.insync.replicas".to_owned(), "3".to_owned())].into();
        let name = "t".to_owned();
        let partitions = 1;
        let replication_factor = 3;
        let request =
            CreateTopicRequest { name, partitions, replication_factor, configs, ..Default::default() };
        client(&nodes[0], 3).await.create_topic(request).await.unwrap().into_inner().topic_id
    });
    nodes[2].stop();
    // Produces at both nodes until the leader refuses with `wanted`.
    let refused_with = async |wanted: ErrorCode| {
        let until = tokio::time::Instant::now() + std::time::Duration::from_secs(60);
        for node in nodes[..2].iter().cycle() {
            let topic_id = topic_id.clone();
            let batches = batch(&["x"]);
            let partitions = vec![ProducePartition { topic_id, partition: 0, leader_epoch: -1, batches }];
            let request = ProduceRequest { partitions, timeout_ms: 1000, ..Default::default() };
            let responses = client(node, 2).await.produce(tokio_stream::once(request)).await;
            let response = responses.unwrap().into_inner().message().await.unwrap().unwrap();
            let code = response.partitions[0].error.as_ref().map(|error| error.code());
            if code == Some(wanted) {
                return;
            }
            assert!(tokio::time::Instant::now() < until, "{code:?} instead of {wanted:?}");
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    };
    block_on(refused_with(ErrorCode::NotEnoughReplicas));
    for node in &nodes[..2] {
        node.disk.set_capacity(Some(node.disk.used_bytes() + node.config.disk_reserved_bytes / 2));
    }
    block_on(refused_with(ErrorCode::StorageFull));
    nodes[0].stop();
    nodes[1].stop();
}

#[test]
fn records_are_limited_by_what_they_decompress_to() {
    const INVALID_RECORD: i16 = 87;
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        assert_eq!(wire.create_topic("t", 1, &[("max.decompressed.message.bytes", "6000000")]).await, 0);
        for (bytes, headers, code) in
            [(5_000_000, 100_000, 0), (6_000_001, 0, INVALID_RECORD), (1, 100_001, INVALID_RECORD)]
        {
            let mut builder = BatchBuilder::new(Compression::Zstd);
            builder.append(1, None, Some(&vec![0; bytes]), &vec![RecordHeader::default(); headers]);
            let written = wire.produce_until_taken(9, &produce("t", 0, -1, builder.build())).await;
            assert_eq!(written.error_code, code, "{bytes} bytes, {headers} headers: {written:?}");
        }
    });
}
