//! Transactions against the broker in memory.

use super::*;
use crate::inner::Task;
use crate::mock::{Broker, Fault};
use crate::{Acks, AutoOffsetReset, Client, Consumer, ErrorCode};
use std::time::Duration;
use tokio::sync::Notify;

const LONG: Duration = Duration::from_secs(10);

fn start() -> (Arc<Broker>, Task, Client) {
    let (broker, server, client) = Broker::start();
    broker.create("in", &[5, 0]);
    broker.create("out", &[0]);
    (broker, server, client.build().unwrap())
}

/// Its batches would linger for longer than any test takes.
fn producer(client: &Client) -> Producer {
    client.producer().transactional_id("p").linger(Duration::from_secs(100)).build().unwrap()
}

fn consumer(client: &Client, reset: AutoOffsetReset) -> Consumer {
    client.consumer().group("g").auto_offset_reset(reset).auto_commit(false).build().unwrap()
}

async fn with_record(producer: &Producer) -> Transaction {
    let transaction = producer.begin().await.unwrap();
    transaction.send(Record::to("out").value("v")).await.unwrap();
    transaction
}

/// The calls that began producers and ended transactions.
fn calls(broker: &Broker) -> Vec<String> {
    let state = broker.state.lock();
    state.calls.iter().filter(|call| *call == "begin" || call.starts_with("end")).cloned().collect()
}

#[tokio::test(start_paused = true)]
async fn a_commit_does_not_linger_and_each_transaction_has_its_own_epoch() {
    let (broker, _server, client) = start();
    let producer = producer(&client);
    for _ in 0..2 {
        let transaction = with_record(&producer).await;
        transaction.send(Record::to("out").value("w")).await.unwrap();
        tokio::time::timeout(LONG, transaction.commit()).await.unwrap().unwrap();
    }
    producer.begin().await.unwrap().commit().await.unwrap();
    producer.begin().await.unwrap().abort().await.unwrap();
    assert_eq!(broker.state.lock().transactions.batches, [(1, 0, 2), (2, 0, 2)]);
    assert_eq!(calls(&broker), ["begin", "end committed", "end committed"], "empty ones need no request");
}

#[tokio::test(start_paused = true)]
async fn a_dropped_transaction_is_aborted_and_leaves_nothing_to_the_next() {
    let (broker, _server, client) = start();
    let producer = producer(&client);
    let transaction = producer.begin().await.unwrap();
    let handle = transaction.send_with_handle(Record::to("out").value("v")).await.unwrap();
    drop(transaction);
    assert_eq!(handle.await.unwrap_err().kind(), &ErrorKind::TransactionAborted);
    with_record(&producer).await.commit().await.unwrap();
    drop(with_record(&producer).await);
    producer.close().await.unwrap();
    assert_eq!(calls(&broker), ["begin", "end aborted", "end committed", "end aborted"]);
    assert_eq!(broker.state.lock().transactions.batches, [(2, 0, 1)]);
}

#[tokio::test(start_paused = true)]
async fn an_abort_does_not_send_the_records_that_linger() {
    let (broker, _server, client) = start();
    let producer = producer(&client);
    // This opens the stream, so that later batches can leave at once.
    with_record(&producer).await.commit().await.unwrap();
    with_record(&producer).await.abort().await.unwrap();
    with_record(&producer).await.commit().await.unwrap();
    assert_eq!(broker.state.lock().transactions.batches, [(1, 0, 1), (3, 0, 1)]);
}

#[tokio::test(start_paused = true)]
async fn an_abort_does_not_wait_for_batches_in_flight() {
    let (broker, _server, client) = start();
    let producer = client.producer().transactional_id("p").linger(Duration::ZERO).build().unwrap();
    let held = Arc::new(Notify::new());
    broker.inject("produce", Fault::Wait(held.clone()));
    let transaction = with_record(&producer).await;
    tokio::time::sleep(Duration::from_millis(50)).await;
    tokio::time::timeout(LONG / 2, transaction.abort()).await.unwrap().unwrap();
    // The refusal of the late batch does not fail the next transaction.
    let next = with_record(&producer).await;
    held.notify_one();
    next.commit().await.unwrap();
    assert_eq!(broker.end("out", 0), 1);
}

#[tokio::test(start_paused = true)]
async fn a_commit_fails_if_a_record_did() {
    let (broker, _server, client) = start();
    let producer = producer(&client);
    let transaction = with_record(&producer).await;
    transaction.send(Record::to("out").partition(7)).await.unwrap_err();
    let later = transaction.send(Record::to("out")).await.unwrap_err();
    assert_eq!(later.kind(), &ErrorKind::TransactionAborted);
    let error = transaction.commit().await.unwrap_err();
    assert_eq!(error.abort_cause().map(Error::kind), Some(&ErrorKind::Invalid), "{error}");
    assert!(!error.is_retriable() && !error.may_have_happened());
    assert_eq!(calls(&broker), ["begin", "end aborted"]);
}

#[tokio::test(start_paused = true)]
async fn a_transaction_that_timed_out_is_aborted_and_never_continued_under_a_new_epoch() {
    let (broker, _server, client) = start();
    let producer = producer(&client);
    for is_flushed in [false, true] {
        let transaction = with_record(&producer).await;
        if is_flushed {
            producer.flush().await.unwrap();
        }
        broker.state.lock().transactions.time_out();
        let error = transaction.commit().await.unwrap_err();
        assert_eq!(error.kind(), &ErrorKind::TransactionAborted, "{error}");
        assert!(error.is_retriable() && !error.may_have_happened());
    }
    with_record(&producer).await.commit().await.unwrap();
    assert_eq!(broker.state.lock().transactions.batches, [(1, 0, 1), (2, 0, 1), (3, 0, 1)]);
}

#[tokio::test(start_paused = true)]
async fn a_lost_response_is_settled_by_asking_again() {
    let (broker, _server, client) = start();
    let builder = client.producer().transactional_id("p").delivery_timeout(Duration::from_secs(1));
    let producer = builder.build().unwrap();
    broker.state.lock().transactions.lost_responses = 3;
    with_record(&producer).await.commit().await.unwrap();

    broker.state.lock().transactions.lost_responses = usize::MAX;
    let error = with_record(&producer).await.commit().await.unwrap_err();
    assert_eq!(error.kind(), &ErrorKind::Indeterminate, "{error}");
    broker.state.lock().transactions.lost_responses = 0;
    assert_eq!(producer.last_outcome().await.unwrap(), Some(TransactionOutcome::Committed));
    assert_eq!(calls(&broker), ["begin", "end committed", "end committed"]);
}

#[tokio::test(start_paused = true)]
async fn a_commit_whose_future_is_dropped_is_finished_in_the_background() {
    let (broker, _server, client) = start();
    let producer = producer(&client);
    broker.inject("end_transaction", Fault::Wait(Arc::new(Notify::new())));
    let transaction = with_record(&producer).await;
    producer.flush().await.unwrap();
    tokio::time::timeout(Duration::from_millis(300), transaction.commit()).await.unwrap_err();
    assert_eq!(producer.last_outcome().await.unwrap(), Some(TransactionOutcome::Committed));
}

#[tokio::test(start_paused = true)]
async fn a_fenced_producer_says_so_and_does_not_take_the_id_back() {
    let (broker, _server, client) = start();
    let old = producer(&client);
    let transaction = with_record(&old).await;
    producer(&client).init_transactions().await.unwrap();
    let error = transaction.commit().await.unwrap_err();
    assert_eq!((error.kind(), error.may_have_happened()), (&ErrorKind::Fenced, false), "{error}");
    assert_eq!(old.begin().await.unwrap_err().kind(), &ErrorKind::Fenced);
    assert_eq!(calls(&broker), ["begin", "begin"]);
}

#[tokio::test(start_paused = true)]
async fn a_fence_after_a_lost_response_leaves_the_commit_in_doubt() {
    let (broker, _server, client) = start();
    let old = producer(&client);
    broker.state.lock().transactions.lost_responses = usize::MAX;
    let committing = tokio::spawn(with_record(&old).await.commit());
    broker.until("the commit", |state| state.calls.iter().any(|call| call == "end committed")).await;
    producer(&client).init_transactions().await.unwrap();
    let error = committing.await.unwrap().unwrap_err();
    assert_eq!((error.kind(), error.may_have_happened()), (&ErrorKind::Fenced, true), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_close_that_is_not_polled_keeps_the_session_from_no_clone() {
    let (_broker, _server, client) = start();
    let producer = producer(&client);
    drop(with_record(&producer).await);
    let mut parked = Box::pin(producer.clone().close());
    assert!(futures::FutureExt::now_or_never(&mut parked).is_none());
    let outcome = tokio::time::timeout(LONG, producer.last_outcome()).await.unwrap();
    assert_eq!(outcome.unwrap(), Some(TransactionOutcome::Aborted));
    parked.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn misuse_and_older_nodes_get_clear_errors() {
    let (_broker, _server, client) = start();
    let invalid = |error: Error| assert_eq!(error.kind(), &ErrorKind::Invalid, "{error}");
    invalid(client.producer().transactional_id("").build().unwrap_err());
    invalid(client.producer().transactional_id("p").acks(Acks::Leader).build().unwrap_err());
    invalid(client.producer().build().unwrap().begin().await.unwrap_err());
    let transactional = producer(&client);
    invalid(transactional.send(Record::to("out")).await.unwrap_err());
    let transaction = transactional.begin().await.unwrap();
    invalid(transactional.begin().await.unwrap_err());
    invalid(transaction.commit_offsets(&client.consumer().group("g").build().unwrap()).unwrap_err());
    transaction.commit().await.unwrap_err();

    let (_broker, _server, old) = Broker::start_old();
    let error = producer(&old.build().unwrap()).begin().await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::Rejected));
    assert!(error.to_string().contains("the cluster has no transactions"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn offsets_count_with_the_commit_and_a_rewind_returns_to_them() {
    let (broker, _server, client) = start();
    let producer = producer(&client);
    let mut consumer = consumer(&client, AutoOffsetReset::Earliest);
    consumer.subscribe(["in"]).unwrap();
    for (first, commit, committed) in
        [(0, false, None), (0, true, Some(2)), (2, false, Some(2)), (2, true, Some(4))]
    {
        assert_eq!(consumer.poll(2, LONG).await.unwrap()[0].offset, first);
        let transaction = with_record(&producer).await;
        transaction.commit_offsets(&consumer).unwrap();
        if commit {
            transaction.commit().await.unwrap();
        } else {
            transaction.abort().await.unwrap();
            consumer.rewind().unwrap();
        }
        assert_eq!(broker.committed("in", 0), committed);
    }
}

#[tokio::test(start_paused = true)]
async fn a_rewind_before_the_first_commit_does_not_skip_to_the_latest_record() {
    let (broker, _server, client) = start();
    let mut consumer = consumer(&client, AutoOffsetReset::Latest);
    let tp = TopicPartition::new("in", 0);
    consumer.assign([tp.clone()]).unwrap();
    broker.until("the start", |_| consumer.position(&tp).is_some()).await;
    broker.set_end("in", 0, 8);
    for _ in 0..2 {
        assert_eq!(consumer.poll(10, LONG).await.unwrap()[0].offset, 5);
        consumer.rewind().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_transaction_with_records_of_a_partition_that_the_consumer_lost_is_aborted() {
    let (broker, _server, client) = start();
    let producer = producer(&client);
    let mut consumer = consumer(&client, AutoOffsetReset::Earliest);
    consumer.assign([TopicPartition::new("in", 0)]).unwrap();
    consumer.poll(2, LONG).await.unwrap();
    let transaction = with_record(&producer).await;
    consumer.assign([TopicPartition::new("in", 1)]).unwrap();
    let error = transaction.commit_offsets(&consumer).unwrap_err();
    assert!(error.is_retriable() && error.abort_cause().unwrap().kind() == &ErrorKind::Rebalanced, "{error}");
    transaction.commit().await.unwrap_err();
    consumer.rewind().unwrap();
    producer.begin().await.unwrap().commit_offsets(&consumer).unwrap();
    assert_eq!(calls(&broker), ["begin", "end aborted"]);
}

#[tokio::test(start_paused = true)]
async fn the_offsets_of_a_member_that_the_group_has_removed_abort_the_transaction() {
    let (broker, _server, client) = start();
    let producer = producer(&client);
    let mut consumer = consumer(&client, AutoOffsetReset::Earliest);
    consumer.subscribe(["in"]).unwrap();
    consumer.poll(2, LONG).await.unwrap();
    let transaction = with_record(&producer).await;
    transaction.commit_offsets(&consumer).unwrap();
    broker.expel();
    let error = transaction.commit().await.unwrap_err();
    assert_eq!(error.abort_cause().map(Error::kind), Some(&ErrorKind::Rebalanced), "{error}");
    assert_eq!((broker.committed("in", 0), calls(&broker).pop().unwrap().as_str()), (None, "end aborted"));
}
