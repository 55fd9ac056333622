//! Reads of records that only the bucket has. The tests use the topic `t`.

use crate::common::Node;
use crate::common::tiered::*;
use crate::common::transactional::Transactional;
use crate::common::wire::{Wire, batch};
use crate::link_pull::{FOR_EVER, delete_before};
use bytes::Bytes;
use futures::future::join_all;
use kafka_protocol::error::ResponseError::{KafkaStorageError, NotLeaderOrFollower, OffsetOutOfRange};
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::*;
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_bucket::Bucket;
use strandline_client::queue::{Outcome, ReceiveOptions};
use strandline_client::{Client, OffsetSpec, ReadOptions, TopicPartition};
use strandline_kafka::requests::{fetch, text, topic_name};
use strandline_metadata::transactions::TransactionFlow::Implicit;
use strandline_record::{BatchBuilder, BatchHeader, BatchIter, Offset, write_base_offset};
use strandline_testbed::block_on;
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);
const DELAY: Duration = Duration::from_millis(30);
const MAX_TIMESTAMP: i64 = -3;
/// Time after which the cache has dropped what nobody asks for.
const IDLE: Duration = Duration::from_secs(32);

/// Creates the topic with two partitions, and so many records in the first one that are only in the bucket.
async fn remote_records(side: &Side, count: usize) -> Vec<(i64, String)> {
    side.create_topic("t", 2, TIERED).await;
    let records = side.fill("t", 0, count).await;
    side.await_offset("t", 0, LOCAL_START, count as i64).await;
    records
}

async fn keep_new_records_local(side: &Side) {
    side.alter("t", &[("local.retention.ms", "-2")]).await.unwrap();
}

/// Runs `write`, and skips the ten minutes for which batches stay local because a producer may repeat them.
fn long_after(write: impl AsyncFnOnce(&Side)) -> Side {
    let mut nodes = Vec::new();
    on_tiered_cluster(1, async |side, _| {
        write(side).await;
        sleep(SECOND).await;
        nodes = std::mem::take(&mut side.nodes);
    });
    nodes[0].stop();
    nodes[0].clock_ahead_ms = 11 * 60_000;
    nodes[0].start();
    Side { nodes }
}

async fn ask(node: &Node, request: &FetchRequest) -> PartitionData {
    Wire::introduced(node).await.ask(12, request).await.responses.remove(0).partitions.remove(0)
}

fn headers(read: &PartitionData) -> Vec<BatchHeader> {
    BatchIter::new(read.records.as_deref().unwrap_or_default()).map(|batch| batch.unwrap().0).collect()
}

/// Returns error code, offset and leader epoch.
async fn look_up(node: &Node, timestamp: i64) -> (i16, i64, i32) {
    let asked = vec![ListOffsetsPartition::default().with_timestamp(timestamp)];
    let topics = vec![ListOffsetsTopic::default().with_name(topic_name("t")).with_partitions(asked)];
    let request = ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(topics);
    let found = Wire::introduced(node).await.ask(9, &request).await.topics.remove(0).partitions.remove(0);
    (found.error_code, found.offset, found.leader_epoch)
}

/// Reads pages with the SDK, and takes the first one that does not advance for the end.
async fn pages(client: &Client) -> Vec<(i64, String)> {
    let partition = TopicPartition::new("t", 0);
    let mut from = 0;
    let mut records = Vec::new();
    loop {
        let page = client.read(&partition, OffsetSpec::Offset(from), ReadOptions::default()).await.unwrap();
        records
            .extend(page.records.iter().map(|it| (it.offset, it.value_str().unwrap().unwrap().to_owned())));
        if std::mem::replace(&mut from, page.next_offset) == page.next_offset {
            return records;
        }
    }
}

#[test]
fn both_protocols_read_both_tiers_and_see_the_log_start() {
    on_tiered_cluster(1, async |side, bucket| {
        let mut records = remote_records(side, 30).await;
        assert_eq!(side.offset("t", 0, LAST_UPLOADED).await, 29);
        keep_new_records_local(side).await;
        records.extend(side.fill("t", 0, 3).await);
        bucket.set_delay(DELAY);
        assert_eq!(pages(&side.sdk()).await, records);
        sleep(IDLE).await;
        assert_eq!(side.records("t", 0).await, records);

        delete_before(side, 7).await;
        assert_eq!([side.offset("t", 0, LOG_START).await, side.offset("t", 0, LOCAL_START).await], [7, 30]);
        let out = OffsetOutOfRange.code();
        for (offset, code) in [(6, out), (7, 0), (31, 0), (33, 0), (34, out)] {
            let read = ask(side.node(), &fetch("t", 0, offset)).await;
            assert_eq!((read.error_code, read.log_start_offset), (code, 7), "at {offset}");
        }
    });
}

#[test]
fn describe_log_dirs_counts_only_local_bytes() {
    on_tiered_cluster(1, async |side, _| {
        remote_records(side, 30).await;
        keep_new_records_local(side).await;
        side.fill("t", 0, 2).await;
        let request = DescribeLogDirsRequest::default().with_topics(None);
        let response = Wire::introduced(side.node()).await.ask(4, &request).await;
        let topic = response.results[0].topics.iter().find(|it| it.name == topic_name("t")).unwrap();
        let bytes: i64 = topic.partitions.iter().map(|it| it.partition_size).sum();
        assert!((2_048..4_096).contains(&bytes), "{bytes}");
    });
}

#[test]
fn a_cold_read_takes_three_requests_for_all_its_readers_and_later_ones_are_loaded_ahead() {
    on_tiered_cluster(1, async |side, bucket| {
        let records = remote_records(side, 90).await;
        bucket.set_delay(SECOND);
        let before = bucket.counts();
        let began = Instant::now();
        // Neither a wait of zero nor a large minimum decides when the response comes.
        let requests = [(0, 0), (0, 1), (20_000, 1 << 20)]
            .map(|(wait, bytes)| fetch("t", 0, 0).with_max_wait_ms(wait).with_min_bytes(bytes));
        for read in join_all(requests.iter().map(|request| ask(side.node(), request))).await {
            assert_eq!(headers(&read).len(), 1);
        }
        let after = bucket.counts();
        assert_eq!(
            (after.lists - before.lists, after.gets - before.gets, began.elapsed().as_secs()),
            (1, 2, 3)
        );

        // Without read-ahead, each of the blocks would take a second.
        assert_eq!(side.records("t", 0).await, records);
        assert!(began.elapsed() < 45 * SECOND, "{:?}", began.elapsed());
    });
}

#[test]
fn a_slow_bucket_delays_no_other_partition_and_never_looks_like_the_end() {
    on_tiered_cluster(1, async |side, bucket| {
        let records = remote_records(side, 2).await;
        bucket.set_delay(7 * SECOND);
        side.write("t", 1, &["local"]).await;
        let mut both = fetch("t", 0, 0).with_max_wait_ms(10_000);
        let began = Instant::now();
        both.topics[0].partitions.extend(fetch("t", 1, 0).topics.remove(0).partitions);
        let read = Wire::introduced(side.node()).await.ask(12, &both).await.responses.remove(0).partitions;
        assert_eq!(
            read.iter().map(|it| (it.error_code, headers(it).len())).collect::<Vec<_>>(),
            [(0, 0), (0, 1)]
        );
        assert!(began.elapsed() < SECOND);
        assert_eq!(pages(&side.sdk()).await, records);
    });
}

#[test]
fn an_unreachable_missing_or_damaged_object_is_a_storage_error_until_it_is_back() {
    on_tiered_cluster(1, async |side, bucket| {
        let records = remote_records(side, 8).await;
        let path = bucket.record_paths().remove(0);
        let object = bucket.object(&path).unwrap();
        let first_value = object.windows(4).position(|bytes| bytes == b"....").unwrap();
        let faults: [&dyn Fn(); 5] = [
            &|| bucket.set_outage(true),
            &|| drop(bucket.remove(&path)),
            &|| bucket.flip_bit(&path, 20),
            &|| bucket.flip_bit(&path, first_value),
            &|| bucket.insert(&path, object.slice(..first_value)),
        ];
        for (number, fault) in faults.into_iter().enumerate() {
            fault();
            let began = Instant::now();
            let read = ask(side.node(), &fetch("t", 0, 0).with_max_wait_ms(300)).await;
            assert_eq!(read.error_code, KafkaStorageError.code(), "fault {number}");
            assert!(began.elapsed().as_millis() >= 300, "a client must not ask again at once");
            assert_eq!(look_up(side.node(), 0).await.0, KafkaStorageError.code(), "fault {number}");
            assert_eq!(side.offset("t", 0, LOG_START).await, 0);
            bucket.set_outage(false);
            bucket.insert(&path, object.clone());
            assert_eq!(side.records("t", 0).await, records);
            sleep(IDLE).await;
        }
    });
}

#[test]
fn lookups_by_time_find_the_first_record_of_both_tiers_from_any_log_start() {
    on_tiered_cluster(1, async |side, _| {
        side.create_topic("t", 1, TIERED).await;
        let mut times: Vec<i64> = (0..72).map(|offset| 1_000 + offset * 5 + offset * 37 % 101).collect();
        (times[4], times[31], times[66]) = (9_000, 8_000, 8_000);
        for (number, times) in times.chunks(3).enumerate() {
            if number == 20 {
                side.await_offset("t", 0, LOCAL_START, 60).await;
                keep_new_records_local(side).await;
            }
            let mut builder = BatchBuilder::default();
            for time in times {
                builder.append(*time, None, Some(&[0; 200]), &[]);
            }
            let batch = builder.build();
            eventually(async || side.try_produce("t", 0, &batch).await).await;
        }
        for start in [0, 5, 32, 61] {
            delete_before(side, start as i64).await;
            let first = |time| (start..times.len()).find(|at| times[*at] >= time).map_or(-1, |at| at as i64);
            for time in (990..1_500).step_by(23).chain([0, 8_000, 9_000, 9_001]) {
                assert_eq!(side.offset("t", 0, time).await, first(time), "time {time} from {start}");
            }
            let largest = *times[start..].iter().max().unwrap();
            assert_eq!(side.offset("t", 0, MAX_TIMESTAMP).await, first(largest), "from {start}");
        }
    });
}

#[test]
fn the_largest_timestamp_is_that_of_the_visible_records() {
    for configs in [FOR_EVER, TIERED] {
        on_tiered_cluster(1, async |side, _| {
            side.create_topic("t", 1, configs).await;
            // Timestamps begin at 1 000 in each batch, and rise by one with each record.
            side.write("t", 0, &["a", "b"]).await;
            side.write("t", 0, &["c"]).await;
            sleep(2 * SECOND).await;
            let mut producer = Transactional::new(side.node(), "id", Implicit).await;
            producer.write(0, "open").await;
            side.write("t", 0, &["d", "e", "f"]).await;
            assert!(side.offset("t", 0, MAX_TIMESTAMP).await >= 3);

            let asked = vec![ListOffsetsPartition::default().with_timestamp(MAX_TIMESTAMP)];
            let topics = vec![ListOffsetsTopic::default().with_name(topic_name("t")).with_partitions(asked)];
            let request = ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(topics);
            let response = Wire::introduced(side.node()).await.ask(9, &request.with_isolation_level(1)).await;
            let found = &response.topics[0].partitions[0];
            assert_eq!((found.error_code, found.offset), (0, 1), "{configs:?}");
        });
    }
}

#[test]
fn a_consumer_of_remote_epochs_is_not_told_that_it_has_diverged() {
    on_tiered_cluster(1, async |side, _| {
        remote_records(side, 5).await;
        for end in [10, 15] {
            side.nodes[0].kill();
            side.nodes[0].start();
            side.fill("t", 0, 5).await;
            side.await_offset("t", 0, LOCAL_START, end).await;
        }
        let node = side.node();
        let mut epochs = Vec::new();
        let after = |offset, epoch| {
            let mut request = fetch("t", 0, offset);
            request.topics[0].partitions[0].last_fetched_epoch = epoch;
            request
        };
        for offset in 0..15 {
            let read = ask(node, &after(offset, epochs.last().copied().unwrap_or(-1))).await;
            assert_eq!(read.diverging_epoch.end_offset, -1, "at {offset}");
            epochs.push(headers(&read)[0].leader_epoch().get());
        }
        assert_eq!(look_up(node, LOG_START).await, (0, 0, epochs[0]));
        for (epoch, end) in [(epochs[0], 5), (epochs[5], 10)] {
            assert_eq!(ask(node, &after(end + 1, epoch)).await.diverging_epoch.end_offset, end);
            let asked = vec![OffsetForLeaderPartition::default().with_leader_epoch(epoch)];
            let topic = OffsetForLeaderTopic::default().with_topic(topic_name("t")).with_partitions(asked);
            let request = OffsetForLeaderEpochRequest::default().with_topics(vec![topic]);
            let response = Wire::introduced(node).await.ask(4, &request).await;
            assert_eq!(response.topics[0].partitions[0].end_offset, end);
        }
    });
}

#[test]
fn a_consumer_is_sent_to_its_rack_only_for_local_records() {
    let rack = |node: &mut Node| node.config.broker_rack = Some(node.config.node_id.to_string());
    on_tiered_cluster_with(3, rack, async |side, _| {
        remote_records(side, 5).await;
        let leader = side.leader("t", 0).await;
        let (leader, follower) = (&side.nodes[leader], &side.nodes[(leader + 1) % 3]);
        let near = |offset| fetch("t", 0, offset).with_rack_id(text(&follower.config.node_id.to_string()));
        let read = ask(leader, &near(0)).await;
        assert_eq!((read.preferred_read_replica.0, headers(&read).len()), (-1, 1));
        assert_eq!(ask(leader, &near(5)).await.preferred_read_replica.0, follower.config.node_id.0 as i32);
        sleep(2 * SECOND).await;
        assert_eq!(ask(follower, &near(0)).await.error_code, NotLeaderOrFollower.code());
        assert_eq!(ask(follower, &near(5)).await.log_start_offset, 0);
    });
}

#[test]
fn a_follower_that_knows_of_no_upload_reports_the_agreed_log_start() {
    // Only the followers apply retention before tiering begins, so their local start is ahead of their image.
    let change = |node: &mut Node| {
        node.config.broker_rack = Some(node.config.node_id.to_string());
        if node.config.node_id.0 == 1 {
            node.config.log_retention_check_interval = 3600 * SECOND;
        }
    };
    on_tiered_cluster_with(3, change, async |side, _| {
        side.create_topic("t", 1, &[("segment.bytes", "4096"), ("retention.bytes", "6000")]).await;
        for replicas in [vec![1], vec![1, 2, 3]] {
            side.sdk().admin().reassign(&TopicPartition::new("t", 0), replicas).await.unwrap();
            sleep(5 * SECOND).await;
        }
        side.fill("t", 0, 20).await;
        sleep(2 * SECOND).await;
        let near = fetch("t", 0, 19).with_rack_id(text("2"));
        assert!(ask(&side.nodes[1], &near).await.log_start_offset > 0);
        side.nodes[0].bucket().set_delay(3 * SECOND);
        side.alter("t", &[("remote.storage.enable", "true"), ("retention.bytes", "-1")]).await.unwrap();
        sleep(SECOND).await;
        assert_eq!((side.offset("t", 0, LOG_START).await, side.offset("t", 0, LAST_UPLOADED).await), (0, -1));
        assert_eq!(ask(&side.nodes[1], &near).await.log_start_offset, 0);
    });
}

#[test]
fn kafka_clients_get_the_next_record_after_remote_fillers() {
    let side = &long_after(async |side| {
        side.create_topic("t", 1, TIERED).await;
        let restore = side.sdk().admin().begin_restore().await.unwrap();
        let partition = TopicPartition::new("t", 0);
        for end in [100, 200] {
            restore.append(&partition, end - 100, end, Bytes::new()).await.unwrap();
            sleep(SECOND).await;
        }
        let mut record = batch(&["remote"]).to_vec();
        write_base_offset(&mut record, Offset(200));
        restore.append(&partition, 200, 300, record.into()).await.unwrap();
    });
    block_on(async {
        side.await_offset("t", 0, LOCAL_START, 300).await;
        keep_new_records_local(side).await;
        side.write("t", 0, &["local"]).await;
        for (from, found) in [(50, 200), (201, 300)] {
            let read = ask(side.node(), &fetch("t", 0, from)).await;
            assert_eq!(headers(&read).iter().map(|it| it.base_offset().get()).collect::<Vec<_>>(), [found]);
        }
    });
}

#[test]
fn uploads_wait_for_a_transaction_and_both_isolation_levels_read_as_before() {
    let mut committed = Vec::new();
    let side = &long_after(async |side| {
        committed = remote_records(side, 1).await;
        let mut producer = Transactional::new(side.node(), "id", Implicit).await;
        for _ in 0..2 {
            producer.write(0, "aborted").await;
            committed.extend(side.fill("t", 0, 8).await);
        }
        sleep(2 * SECOND).await;
        assert_eq!(side.offset("t", 0, LAST_UPLOADED).await, 0);
        producer.end(false).await;
        producer.write(0, "committed").await;
        producer.end(true).await;
        committed.push((20, "committed".to_owned()));
    });
    block_on(async {
        side.await_offset("t", 0, LOCAL_START, 22).await;

        assert_eq!(side.records("t", 0).await, committed);
        assert_eq!(pages(&side.sdk()).await, committed);
        // The transaction begins and ends in other objects.
        let aborted = side.fetch("t", 0, 10).await.aborted_transactions.unwrap();
        assert_eq!(aborted.iter().map(|it| it.first_offset).collect::<Vec<_>>(), [1]);
        let all = ask(side.node(), &fetch("t", 0, 10)).await;
        assert!(headers(&all)[0].is_transactional() && all.aborted_transactions.is_none());
    });
}

#[test]
fn more_readers_than_the_cache_holds_all_advance_and_load_little_twice() {
    const CACHE: u64 = 512 << 10;
    let small = |node: &mut Node| node.config.remote_log_cache_bytes = CACHE;
    on_tiered_cluster_with(1, small, async |side, bucket| {
        side.nodes[0].kill();
        side.nodes[0].tier_sizes.object_bytes = 256 << 10;
        let inspect = side.nodes[0].start_observed();
        side.create_topic("t", 1, FOR_EVER).await;
        for _ in 0..240 {
            side.write("t", 0, &[&"x".repeat(16_000)]).await;
        }
        side.alter("t", TIERED).await.unwrap();
        side.await_offset("t", 0, LOCAL_START, 240).await;
        bucket.set_delay(DELAY);
        let before = bucket.counts().bytes_read;
        let node = side.node();
        let used = || inspect.get().unwrap().remote_cache_bytes();
        join_all((0..40).map(|reader| async move {
            for offset in 6 * reader..6 * (reader + 1) {
                let read = ask(node, &fetch("t", 0, offset).with_max_bytes(1)).await;
                assert_eq!(headers(&read)[0].base_offset().get(), offset);
                assert!((1..=CACHE).contains(&used()), "{}", used());
            }
        }))
        .await;
        let loaded = bucket.counts().bytes_read - before;
        assert!(loaded < 2 * 240 * 16_000, "{loaded}");
        sleep(IDLE).await;
        assert_eq!(used(), 0);
    });
}

#[test]
fn batches_larger_than_a_step_of_an_upload_fill_objects_up_to_their_size() {
    const SIZES: [usize; 5] = [10, 600_000, 900_000, 10, 300_000];
    on_tiered_cluster(1, async |side, bucket| {
        side.nodes[0].kill();
        side.nodes[0].tier_sizes.object_bytes = 1_300_000;
        side.nodes[0].start_observed();
        side.create_topic("t", 1, FOR_EVER).await;
        for size in SIZES {
            side.write("t", 0, &[&"x".repeat(size)]).await;
        }
        side.alter("t", TIERED).await.unwrap();
        side.await_offset("t", 0, LOCAL_START, 5).await;
        let objects = bucket.connect().list("").await.unwrap();
        assert!(objects.iter().all(|object| object.bytes < 1_310_000), "{objects:?}");
        for (offset, size) in (0..).zip(SIZES) {
            let read = ask(side.node(), &fetch("t", 0, offset).with_max_bytes(1)).await;
            assert_eq!(headers(&read)[0].base_offset().get(), offset);
            assert!((size..size + 100).contains(&headers(&read)[0].size_in_bytes()));
        }
    });
}

#[test]
fn remote_reads_keep_to_the_nodes_rate_and_count_for_the_clients_quota() {
    let limit = |node: &mut Node| node.config.remote_log_fetch_bytes_per_second = Some(10_000);
    on_tiered_cluster_with(1, limit, async |side, _| {
        remote_records(side, 30).await;
        let requests: Vec<_> = (0..30).map(|at| fetch("t", 0, at)).collect();
        let began = Instant::now();
        let reads = join_all(requests.iter().map(|request| ask(side.node(), request))).await;
        assert!(reads.iter().all(|read| !headers(read).is_empty()));
        assert!((2_800..4_000).contains(&began.elapsed().as_millis()), "{:?}", began.elapsed());

        let mut wire = Wire::introduced(side.node()).await;
        let entity = EntityData::default().with_entity_type(text("client-id")).with_entity_name(None);
        let rate = OpData::default().with_key(text("consumer_byte_rate")).with_value(500.0);
        let entry = EntryData::default().with_entity(vec![entity]).with_ops(vec![rate]);
        let altered = wire.ask(1, &AlterClientQuotasRequest::default().with_entries(vec![entry])).await;
        assert_eq!(altered.entries[0].error_code, 0);
        assert!(wire.ask(12, &requests[0]).await.throttle_time_ms > 0);
    });
}

#[test]
fn a_queue_delivers_records_that_have_left_the_disk_and_drops_none_in_an_outage() {
    on_tiered_cluster(1, async |side, bucket| {
        remote_records(side, 20).await;
        let refusal = side.alter("t", &[("delivery.delay.max.ms", "1000")]).await.unwrap_err();
        assert!(refusal.contains("delivery.delay.max.ms"), "{refusal}");
        let client = side.sdk();
        let mut offsets = Vec::new();
        let earliest = BTreeMap::from([("share.auto.offset.reset".to_owned(), "earliest".to_owned())]);
        client.admin().alter_group_configs("g", earliest, Vec::new()).await.unwrap();
        let options = ReceiveOptions::default().max_records(3).max_wait(2 * SECOND);
        bucket.set_outage(true);
        assert!(client.receive("t", "g", options).await.unwrap_or_default().is_empty());
        bucket.set_outage(false);
        bucket.set_delay(DELAY);
        side.fill("t", 0, 10).await;
        side.await_offset("t", 0, LOCAL_START, 30).await;
        eventually(async || {
            for locked in client.receive("t", "g", options).await.unwrap() {
                offsets.push(locked.record.offset);
                client
                    .acknowledge("t", "g", vec![(locked.receipt, Outcome::Accept)])
                    .await
                    .remove(0)
                    .unwrap();
            }
            if offsets.len() < 30 { Err(offsets.clone()) } else { Ok(()) }
        })
        .await;
        assert_eq!(offsets, Vec::from_iter(0..30));
    });
}
