//! Kafka clients that read committed records: Fetch and ListOffsets, on leaders and followers.

use crate::common::transactional::{TIMESTAMP_MS, Transactional};
use crate::common::wire::{Wire, batch};
use crate::common::{self, on_one_node, steady_cluster};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::*;
use std::time::Duration;
use strandline_kafka::requests::{fetch, metadata_of, produce, text, topic_name};
use strandline_metadata::transactions::TransactionFlow::Explicit;
use strandline_record::BatchIter;
use strandline_testbed::block_on;
use tokio::time::Instant;

const DEADLINE: Duration = Duration::from_secs(60);
const LATEST: i64 = -1;

fn committed(offset: i64) -> FetchRequest {
    fetch("t", 0, offset).with_isolation_level(1)
}

fn partition(mut response: FetchResponse) -> PartitionData {
    response.responses.remove(0).partitions.remove(0)
}

/// The base offsets of the batches.
fn offsets(read: &PartitionData) -> Vec<i64> {
    let batches = BatchIter::new(read.records.as_deref().unwrap_or_default());
    batches.map(|batch| batch.unwrap().0.base_offset().get()).collect()
}

fn aborted(read: &PartitionData) -> Vec<(ProducerId, i64)> {
    read.aborted_transactions.iter().flatten().map(|it| (it.producer_id, it.first_offset)).collect()
}

async fn list_offset(wire: &mut Wire, timestamp: i64, isolation: i8) -> i64 {
    let partition = ListOffsetsPartition::default().with_timestamp(timestamp);
    let topic = ListOffsetsTopic::default().with_name(topic_name("t")).with_partitions(vec![partition]);
    let request = ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(vec![topic]);
    let listed = wire.ask(7, &request.with_isolation_level(isolation)).await;
    assert_eq!(listed.topics[0].partitions[0].error_code, 0);
    listed.topics[0].partitions[0].offset
}

/// Repeats a fetch until its result has these offsets.
async fn fetch_at(
    wire: &mut Wire,
    request: &FetchRequest,
    stable_end: i64,
    high_watermark: i64,
) -> PartitionData {
    let until = Instant::now() + DEADLINE;
    loop {
        let read = partition(wire.ask(11, request).await);
        if (read.last_stable_offset, read.high_watermark) == (stable_end, high_watermark) {
            return read;
        }
        assert!(Instant::now() < until, "{read:?}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[test]
fn a_committed_reader_waits_at_an_open_transaction_and_is_told_of_aborted_ones() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        wire.create_topic("t", 1, &[]).await;
        wire.produce_until_taken(9, &produce("t", 0, -1, batch(&["plain"]))).await;
        let mut first = Transactional::new(node, "first", Explicit).await;
        let mut second = Transactional::new(node, "second", Explicit).await;
        first.write(0, "value").await;
        second.write(0, "value").await;
        second.end(true).await;

        // 0 plain, 1 first, 2 second, 3 commit of second.
        let read = fetch_at(&mut wire, &committed(0), 1, 4).await;
        assert_eq!((offsets(&read), aborted(&read)), (vec![0], vec![]));
        let all = fetch_at(&mut wire, &fetch("t", 0, 0), 1, 4).await;
        assert_eq!((offsets(&all), all.aborted_transactions), (vec![0, 1, 2, 3], None));
        for (timestamp, uncommitted, committed) in [(LATEST, 4, 1), (TIMESTAMP_MS, 1, -1), (0, 0, 0)] {
            assert_eq!(list_offset(&mut wire, timestamp, 0).await, uncommitted);
            assert_eq!(list_offset(&mut wire, timestamp, 1).await, committed);
        }
        // Offsets between the stable end and the high watermark are in the log.
        for offset in 1..=4 {
            let began = Instant::now();
            let read = partition(wire.ask(12, &committed(offset).with_max_wait_ms(100)).await);
            assert_eq!((read.error_code, offsets(&read)), (0, vec![]));
            assert!(began.elapsed() >= Duration::from_millis(100), "hidden bytes do not end the wait");
        }

        let session = wire.ask(12, &committed(1).with_session_epoch(0)).await.session_id;
        let waiting = committed(1).with_topics(vec![]).with_session_id(session).with_session_epoch(1);
        wire.send(12, &waiting.with_max_wait_ms(50_000)).await;
        let began = Instant::now();
        first.end(false).await;
        let read = partition(wire.receive::<FetchRequest>(12).await.1);
        assert!(began.elapsed() < Duration::from_secs(40), "the marker ends the wait");
        assert_eq!((offsets(&read), aborted(&read)), (vec![1, 2, 3, 4], vec![(first.id, 1)]));
        assert_eq!((read.last_stable_offset, list_offset(&mut wire, LATEST, 1).await), (5, 5));

        // 5 first, 6 its commit. A reader that begins at the abort marker must meet it; a later one need not know it.
        first.write(0, "value").await;
        first.end(true).await;
        let read = fetch_at(&mut wire, &committed(4), 7, 7).await;
        assert_eq!((offsets(&read), aborted(&read)), (vec![4, 5, 6], vec![(first.id, 1)]));
        let read = fetch_at(&mut wire, &committed(5), 7, 7).await;
        assert_eq!((offsets(&read), aborted(&read)), (vec![5, 6], vec![]));
        // A response may end before the marker.
        let read = partition(wire.ask(4, &committed(1).with_max_bytes(1)).await);
        assert_eq!((offsets(&read), aborted(&read)), (vec![1], vec![(first.id, 1)]));
    });
}

#[test]
fn a_follower_hides_open_transactions_and_lists_aborted_ones_also_after_a_restart() {
    const RACKS: [&str; 3] = ["a", "b", "c"];
    let mut nodes = steady_cluster(3, 5);
    for (node, rack) in nodes.iter_mut().zip(RACKS) {
        node.config.broker_rack = Some(rack.to_owned());
        node.start();
    }
    let (follower, mut writer) = block_on(async {
        common::client(&nodes[0], 3).await;
        let mut any = Wire::introduced(&nodes[0]).await;
        assert_eq!(any.create_topic("t", 1, &[]).await, 0);
        let leader = any.ask(12, &metadata_of("t")).await.topics[0].partitions[0].leader_id.0 as usize - 1;
        let mut writer = Transactional::new(&nodes[leader], "writer", Explicit).await;
        writer.wire.produce_until_taken(9, &produce("t", 0, -1, batch(&["plain"]))).await;
        writer.write(0, "value").await;
        writer.end(false).await;
        writer.write(0, "value").await;
        ((leader + 1) % 3, writer)
    });
    // 0 plain, 1 aborted, 2 its marker, 3 open.
    let near = |offset| committed(offset).with_rack_id(text(RACKS[follower]));
    for restart in [false, true] {
        if restart {
            nodes[follower].stop();
            nodes[follower].start();
        }
        block_on(async {
            common::client(&nodes[follower], 3).await;
            let read = fetch_at(&mut Wire::introduced(&nodes[follower]).await, &near(1), 3, 4).await;
            assert_eq!((offsets(&read), aborted(&read)), (vec![1, 2], vec![(writer.id, 1)]));
        });
    }
    block_on(async {
        let mut following = Wire::introduced(&nodes[follower]).await;
        following.send(11, &near(3).with_max_wait_ms(50_000)).await;
        writer.end(true).await;
        let read = partition(following.receive::<FetchRequest>(11).await.1);
        assert_eq!((offsets(&read), aborted(&read), read.last_stable_offset), (vec![3, 4], vec![], 5));
    });
}
