//! Flipped bits on the disk of one node: it detects them, and fetches the records again from its peers.

use crate::common::{Node, client, cluster};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use strandline_record::{BatchBuilder, Compression, SharedBatchIter};
use strandline_storage::disk::Disk;
use strandline_testbed::block_on;
use strandline_wire::v1::strandline_client::StrandlineClient;
use strandline_wire::v1::*;
use tokio::time::Instant;
use tonic::transport::Channel;

/// Position of the leader epoch in a batch. The checksum does not cover it.
const EPOCH_AT: u64 = 12;

/// Returns the topic once all three replicas are in sync, in a leader epoch above `above`.
async fn topic(client: &mut StrandlineClient<Channel>, above: i32) -> TopicInfo {
    let until = Instant::now() + Duration::from_secs(30);
    loop {
        let request = MetadataRequest { topics: vec!["t".to_owned()], ..Default::default() };
        let mut response = client.metadata(request).await.unwrap().into_inner();
        let topic = response.topics.remove(0);
        if let [partition] = &topic.partitions[..]
            && partition.leader.is_some()
            && partition.isr.len() == 3
            && partition.leader_epoch > above
        {
            return topic;
        }
        assert!(Instant::now() < until, "not in sync in an epoch above {above}: {topic:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn produce(nodes: &[Node], topic: &TopicInfo, value: &str) {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.append(1_700_000_000_000, None, Some(value.as_bytes()), &[]);
    let partitions = vec![ProducePartition {
        topic_id: topic.topic_id.clone(),
        partition: 0,
        leader_epoch: -1,
        batches: builder.build(),
    }];
    let request = ProduceRequest {
        request_id: 1,
        acks: Acks::All as i32,
        timeout_ms: 5000,
        partitions,
        ..Default::default()
    };
    let leader = topic.partitions[0].leader.unwrap();
    let mut client = client(&nodes[leader as usize - 1], 3).await;
    let mut responses = client.produce(tokio_stream::once(request)).await.unwrap().into_inner();
    let response = responses.message().await.unwrap().expect("a request is answered");
    assert!(response.partitions[0].error.is_none(), "{response:?}");
}

/// Returns the segments of the only log on the disk of `node`, in order.
fn segments(node: &Node) -> Vec<(PathBuf, Bytes)> {
    let logs = node.disk.files().into_iter().map(|(path, _)| path);
    let logs = logs.filter(|path| path.starts_with("/data/logs") && path.extension() == Some("log".as_ref()));
    let mut logs: Vec<PathBuf> = logs.collect();
    logs.sort();
    logs.into_iter()
        .map(|path| {
            let content = node.disk.read_file(&path, 1 << 20).unwrap();
            (path, content.into())
        })
        .collect()
}

/// Returns the valid batches, byte by byte. Each segment counts up to the start of the next one, because a
/// truncated log continues in a new file.
fn content(node: &Node) -> Vec<Bytes> {
    let segments = segments(node);
    let base = |path: &PathBuf| -> i64 {
        let name = path.file_name().expect("it is a file").to_string_lossy().into_owned();
        name.split('-').next().expect("a name has a first part").parse().expect("it begins with an offset")
    };
    let ends = segments.iter().skip(1).map(|(path, _)| base(path)).chain([i64::MAX]);
    let of_segment = segments.iter().zip(ends).flat_map(|((_, content), end)| {
        let batches = SharedBatchIter::new(content.clone()).map_while(Result::ok);
        batches.take_while(move |(header, _)| header.base_offset().get() < end)
    });
    of_segment.map(|(_, bytes)| bytes).collect()
}

fn batches(content: &Bytes) -> Vec<(u64, i32)> {
    let mut at = 0;
    SharedBatchIter::new(content.clone())
        .map_while(|batch| {
            let (header, bytes) = batch.ok()?;
            let position = at;
            at += bytes.len() as u64;
            Some((position, header.leader_epoch().get()))
        })
        .collect()
}

/// Records that `flush=interval` has written beyond the checkpoint are in no journal, so only their headers
/// say in which leader epoch they were written.
#[test]
fn records_of_a_future_leader_epoch_are_damage_and_are_repaired() {
    let mut nodes = cluster(3, 113_102_907_006);
    for node in &mut nodes {
        node.start();
    }
    let (before, follower) = block_on(async {
        let mut first = client(&nodes[0], 3).await;
        let request = CreateTopicRequest {
            name: "t".to_owned(),
            partitions: 1,
            replication_factor: 3,
            configs: BTreeMap::from([("flush".to_owned(), "interval".to_owned())]),
            ..Default::default()
        };
        let created = first.create_topic(request).await.unwrap().into_inner();
        assert!(created.error.is_none(), "{created:?}");
        let topic = topic(&mut first, -1).await;
        for number in 0..20 {
            produce(&nodes, &topic, &format!("record {number}")).await;
        }
        let leader = topic.partitions[0].leader.unwrap();
        (topic, (1..=3u64).find(|id| *id != leader).unwrap() as usize - 1)
    });
    nodes[follower].kill();
    let [(path, written)] = &segments(&nodes[follower])[..] else { panic!("so little is one segment") };
    let &(last, epoch) = batches(written).last().unwrap();
    // The second-highest byte of a big-endian number.
    nodes[follower].disk.flip_bit(path, last + EPOCH_AT + 1, 3).unwrap();
    assert!(batches(&segments(&nodes[follower])[0].1).last().unwrap().1 > epoch);
    nodes[follower].start();

    let other = (follower + 1) % 3;
    block_on(async {
        let mut client = client(&nodes[other], 3).await;
        // The damage report begins a new leader epoch.
        let topic = topic(&mut client, before.partitions[0].leader_epoch).await;
        produce(&nodes, &topic, "after it").await;
    });
    for node in &mut nodes {
        node.stop();
    }
    let expected = content(&nodes[other]);
    assert_eq!(expected.len(), 21);
    assert!(content(&nodes[follower]) == expected, "it has other bytes than the others");
}
