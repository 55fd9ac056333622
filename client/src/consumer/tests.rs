//! The application's side of a consumer and its gate. The tests put batches where the fetcher would put them,
//! and no broker can be reached.

use super::membership::Step;
use super::progress::FetchedPartition;
use super::testing::{batches, interleaved};
use super::*;
use crate::types::OffsetSpec;
use async_trait::async_trait;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use std::io;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

fn nowhere() -> Client {
    let connector: crate::Connector = Arc::new(|_| {
        Box::pin(async { Err(io::Error::new(io::ErrorKind::ConnectionRefused, "no network here")) })
    });
    Client::builder().connector(connector).seed(1).build().unwrap()
}

fn tp() -> TopicPartition {
    TopicPartition::new("t", 0)
}

/// Returns a consumer at offset 0 of `t-0`.
fn consumer() -> Consumer {
    let consumer = nowhere().consumer().build().unwrap();
    consumer.assign([tp()]).unwrap();
    consumer.seek(&tp(), OffsetSpec::Offset(0)).unwrap();
    consumer
}

/// Stores batches as the fetcher does with a response.
fn feed(consumer: &ConsumerHandle, base: i64, counts: &[usize]) {
    store(
        consumer,
        &FetchedPartition {
            batches: batches(base, 1, counts),
            high_watermark: 1000,
            ..FetchedPartition::default()
        },
    );
}

fn store(consumer: &ConsumerHandle, response: &FetchedPartition) {
    let fed = consumer.shared.change(|state| {
        let later = Instant::now() + Duration::from_secs(3600);
        let want = state.positions.due_fetches(later, 1 << 20).remove(0);
        assert_eq!(want.partition, tp());
        state.positions.fetched(&want.partition, want.incarnation, response)
    });
    assert!(fed);
}

fn processed(consumer: &ConsumerHandle) -> i64 {
    consumer.shared.state.lock().positions.offsets(true, &|_| true)[&tp()].position.offset
}

async fn next(consumer: &mut Consumer) -> i64 {
    let record = timeout(Duration::from_secs(5), consumer.recv()).await.expect("a record is there").unwrap();
    record.unwrap().offset
}

#[tokio::test(start_paused = true)]
async fn a_record_counts_as_processed_when_the_next_is_asked_for() {
    let mut consumer = consumer();
    feed(&consumer, 0, &[2, 2]);
    assert_eq!((next(&mut consumer).await, processed(&consumer), consumer.position(&tp())), (0, 0, Some(1)));
    assert_eq!((next(&mut consumer).await, processed(&consumer), consumer.position(&tp())), (1, 1, Some(2)));
    // These come from one call, and none of them is processed before the next call.
    feed(&consumer, 4, &[5]);
    let records = consumer.poll(3, Duration::from_secs(5)).await.unwrap();
    assert_eq!(records.iter().map(|r| r.offset).collect::<Vec<_>>(), [2, 3, 4]);
    assert_eq!(processed(&consumer), 2);
    let records = consumer.poll(3, Duration::from_secs(5)).await.unwrap();
    assert_eq!(records.iter().map(|r| r.offset).collect::<Vec<_>>(), [5, 6, 7]);
    assert_eq!(processed(&consumer), 5);
    assert_eq!(consumer.next().await.unwrap().unwrap().offset, 8);
    assert_eq!(processed(&consumer), 8);
}

#[tokio::test(start_paused = true)]
async fn close_processed_commits_only_what_the_application_processed() {
    let upto = |offset| BTreeMap::from([(tp(), OffsetAndMetadata::new(offset))]);
    // (offsets that the application names, expected position): none of the last call, a part of it, an older
    // one, and more than was handed out.
    for (says, expected) in [(BTreeMap::new(), 3), (upto(5), 5), (upto(2), 3), (upto(100), 7)] {
        let mut consumer = consumer();
        let handle = consumer.handle();
        feed(&handle, 0, &[10]);
        for (max, first) in [(3, 0), (4, 3)] {
            let records = consumer.poll(max, Duration::from_secs(5)).await.unwrap();
            assert_eq!((records.len(), records[0].offset), (max, first));
        }
        consumer.close_processed(&says).await.unwrap();
        assert_eq!(processed(&handle), expected, "{says:?}");
    }
    let mut all = consumer();
    let handle = all.handle();
    feed(&handle, 0, &[10]);
    assert_eq!(all.poll(4, Duration::from_secs(5)).await.unwrap().len(), 4);
    all.close().await.unwrap();
    assert_eq!(processed(&handle), 4);
}

#[tokio::test(start_paused = true)]
async fn the_gate_closes_only_while_the_application_waits_for_a_record() {
    let mut consumer = consumer();
    let handle = consumer.handle();
    feed(&handle, 0, &[5]);
    assert_eq!(next(&mut consumer).await, 0);
    // A rebalance begins while the application processes record 0.
    let shared = handle.shared.clone();
    let mut gate = tokio::spawn(async move { shared.close_gate().await });
    assert!(timeout(Duration::from_millis(50), &mut gate).await.is_err(), "record 0 is not processed yet");
    assert_eq!(processed(&handle), 0);
    // The application asks for the next record. It does not get one, and record 0 counts as processed.
    let waiting = tokio::spawn(async move { (next(&mut consumer).await, consumer) });
    gate.await.unwrap();
    assert_eq!(processed(&handle), 1);
    sleep(Duration::from_millis(20)).await;
    assert!(!waiting.is_finished());
    handle.shared.open_gate();
    let (offset, _consumer) = waiting.await.unwrap();
    assert_eq!(offset, 1);
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_call_lets_the_gate_close_until_a_record_is_handed_out() {
    let mut consumer = consumer();
    assert!(consumer.shared.close_gate().now_or_never().is_none(), "nobody has asked");
    consumer.shared.open_gate();
    assert!(timeout(Duration::from_millis(20), consumer.recv()).await.is_err());
    assert!(consumer.shared.close_gate().now_or_never().is_some(), "nothing is being processed");
    consumer.shared.open_gate();
    feed(&consumer, 0, &[1]);
    assert_eq!(next(&mut consumer).await, 0);
    assert!(consumer.shared.close_gate().now_or_never().is_none(), "a record is");
}

#[tokio::test(start_paused = true)]
async fn a_revoked_partition_hands_out_no_more_records_even_within_a_batch() {
    let mut consumer = consumer();
    feed(&consumer, 0, &[100]);
    assert_eq!(next(&mut consumer).await, 0);
    consumer.shared.change(|state| state.positions.unassign(&[tp()]));
    assert!(timeout(Duration::from_millis(20), consumer.recv()).await.is_err());
    assert_eq!(consumer.shared.state.lock().positions.buffered(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_seek_or_a_pause_takes_effect_at_the_next_record() {
    let mut consumer = consumer();
    feed(&consumer, 0, &[100]);
    assert_eq!(next(&mut consumer).await, 0);
    consumer.seek(&tp(), OffsetSpec::Offset(50)).unwrap();
    feed(&consumer, 40, &[100]);
    assert_eq!(next(&mut consumer).await, 50);
    consumer.pause(&tp()).unwrap();
    assert!(timeout(Duration::from_millis(20), consumer.recv()).await.is_err());
    consumer.resume(&tp()).unwrap();
    feed(&consumer, 40, &[100]);
    assert_eq!(next(&mut consumer).await, 51);
    assert!(consumer.seek(&TopicPartition::new("t", 9), OffsetSpec::Latest).is_err());
    assert!(consumer.seek(&tp(), OffsetSpec::Offset(-5)).is_err());
}

#[tokio::test(start_paused = true)]
async fn an_error_is_returned_once_and_a_closed_consumer_returns_none() {
    let mut consumer = consumer();
    feed(&consumer, 0, &[1]);
    consumer.shared.change(|state| state.positions.push_error(Error::invalid("something")));
    assert!(consumer.recv().await.unwrap().is_err());
    assert_eq!(next(&mut consumer).await, 0);
    consumer.shared.change(|state| state.closed = true);
    assert!(consumer.next().await.is_none());
}

/// Runs the steps of a rebalance on the real state. Automatic commits cannot reach a broker here, but all
/// other steps happen in order.
#[tokio::test(start_paused = true)]
async fn the_listener_is_called_behind_the_gate_before_partitions_are_revoked() {
    struct RecordingListener(Mutex<Vec<String>>, Notify);
    struct Listener(Arc<RecordingListener>);
    #[async_trait]
    impl RebalanceListener for Listener {
        async fn on_revoked(&self, consumer: &ConsumerHandle, partitions: &[TopicPartition]) {
            let position = consumer.position(&partitions[0]);
            self.0.0.lock().push(format!("revoked {partitions:?} at {position:?}"));
        }
        async fn on_assigned(&self, consumer: &ConsumerHandle, partitions: &[TopicPartition]) {
            for partition in partitions {
                consumer.seek(partition, OffsetSpec::Offset(0)).unwrap();
            }
            self.0.0.lock().push(format!("assigned {partitions:?}"));
            self.0.1.notify_one();
        }
    }
    let heard = Arc::new(RecordingListener(Mutex::default(), Notify::new()));
    let builder =
        nowhere().consumer().group("g").auto_commit(false).rebalance_listener(Listener(heard.clone()));
    let mut consumer = builder.build().unwrap();
    let handle = consumer.handle();
    let partitions = || std::iter::once(tp()).collect();
    let shared = handle.shared.clone();
    let busy = Arc::new(Notify::new());
    let is_busy = busy.clone();
    let rebalance = tokio::spawn(async move {
        group::execute_for_test(&shared, vec![Step::Gate, Step::Assigned(partitions()), Step::Open]).await;
        is_busy.notified().await;
        group::execute_for_test(
            &shared,
            vec![Step::Gate, Step::Commit(partitions()), Step::Revoked(partitions()), Step::Open],
        )
        .await;
    });
    let user = tokio::spawn(async move {
        let first = next(&mut consumer).await;
        busy.notify_one();
        sleep(Duration::from_millis(50)).await;
        assert_eq!(consumer.assignment(), [tp()], "still busy with it");
        let _ = timeout(Duration::from_millis(50), consumer.recv()).await;
        (first, consumer)
    });
    heard.1.notified().await;
    feed(&handle, 0, &[3]);
    rebalance.await.unwrap();
    let (first, _consumer) = user.await.unwrap();
    assert_eq!(first, 0);
    assert_eq!(*heard.0.lock(), ["assigned [t-0]", "revoked [t-0] at Some(1)"]);
    assert!(handle.assignment().is_empty());
}

#[tokio::test(start_paused = true)]
async fn options_that_contradict_each_other_are_refused() {
    let client = nowhere();
    assert!(client.consumer().group("").build().is_err());
    assert!(client.consumer().group_instance_id("a").build().is_err());
    assert!(client.consumer().group("g").session_timeout(Duration::from_secs(2)).build().is_err());
    assert!(client.consumer().group("g").assignors([]).build().is_err());
    assert!(client.consumer().fetch_max_wait(Duration::from_secs(60)).build().is_err());
    let alone = client.consumer().build().unwrap();
    assert!(alone.subscribe(["t"]).is_err(), "there is no group");
    assert!(alone.commit().await.is_err());
    let member = client.consumer().group("g").build().unwrap();
    member.subscribe(["t"]).unwrap();
    assert!(member.assign([tp()]).is_err(), "it is subscribed");
}

#[tokio::test(start_paused = true)]
async fn nothing_counts_as_processed_past_a_record_that_is_not_acknowledged() {
    let mut consumer = nowhere().consumer().acknowledge_records(true).build().unwrap();
    consumer.assign([tp()]).unwrap();
    consumer.seek(&tp(), OffsetSpec::Offset(0)).unwrap();
    feed(&consumer, 0, &[5]);
    let records = consumer.poll(5, Duration::from_secs(5)).await.unwrap();
    assert!(consumer.recv().now_or_never().is_none());
    assert_eq!(processed(&consumer), 0, "asking for more says nothing");
    for (done, expected) in [(1, 0), (0, 2), (4, 2), (3, 2), (2, 5)] {
        consumer.acknowledge(&records[done]);
        assert_eq!(processed(&consumer), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn position_and_processed_offset_pass_markers_and_aborted_records_while_the_application_waits() {
    let mut consumer = consumer();
    let (batches, aborted) = interleaved();
    let aborted = crate::isolation::AbortedTransactions::new(aborted);
    store(
        &consumer,
        &FetchedPartition { batches, aborted, high_watermark: 10, ..FetchedPartition::default() },
    );
    for expected in [1, 2, 6] {
        assert_eq!(next(&mut consumer).await, expected);
    }
    assert_eq!(processed(&consumer), 3, "the last record is not processed yet");
    assert!(consumer.recv().now_or_never().is_none());
    assert_eq!((consumer.position(&tp()), processed(&consumer)), (Some(10), 10));
}

#[tokio::test(start_paused = true)]
async fn a_seek_to_the_earliest_offset_skips_only_what_is_deleted_before_the_first_fetch() {
    for reset in [AutoOffsetReset::Error, AutoOffsetReset::Latest] {
        let (broker, _server, client) = crate::mock::Broker::start();
        broker.create("t", &[10]);
        broker.state.lock().deletions = 3;
        let mut consumer = client.build().unwrap().consumer().auto_offset_reset(reset).build().unwrap();
        consumer.assign([tp()]).unwrap();
        consumer.seek(&tp(), OffsetSpec::Earliest).unwrap();
        if reset == AutoOffsetReset::Error {
            // The assignment came before the seek.
            let error = consumer.recv().await.unwrap().unwrap_err();
            assert_eq!(error.kind(), &crate::ErrorKind::NoOffset(tp()));
        }
        assert_eq!(next(&mut consumer).await, 3);
    }
}
