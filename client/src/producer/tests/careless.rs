//! Programs that drop handles, leave sinks idle, and park or cancel calls.

use super::*;
use futures::{FutureExt, SinkExt};
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

/// Returns a producer whose records fail after 300 ms.
fn failing() -> Producer {
    let producer = nowhere().producer().delivery_timeout(Duration::from_millis(300)).build().unwrap();
    with_topic(&producer);
    producer
}

fn send_five(producer: &Producer) -> Vec<DeliveryHandle> {
    (0..5).map(|_| producer.try_send(Record::to("t")).unwrap()).collect()
}

async fn feed_five(producer: &Producer) -> ProducerSink {
    let mut sink = producer.sink();
    for _ in 0..5 {
        sink.feed(Record::to("t")).await.unwrap();
    }
    sink
}

/// Returns the number of failures that a call has reported.
fn reported(result: Result<()>) -> u64 {
    result.err().map_or(0, |error| error.message().split(' ').next().unwrap().parse().unwrap())
}

/// Returns a record of which the buffer of [`small`] holds only one.
fn large(topic: &str) -> Record {
    Record::to(topic).value(vec![0u8; 10_000])
}

fn small(client: &Client) -> Producer {
    client.producer().batch_bytes(4096).buffer_bytes(16_384).build().unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_failure_is_reported_whether_its_handle_is_dropped_before_or_after_it() {
    for wait in [Duration::ZERO, SECOND] {
        let producer = failing();
        let handles = send_five(&producer);
        sleep(wait).await;
        drop(handles);
        assert_eq!(reported(producer.flush_checked().await), 5);
        assert_eq!(reported(producer.flush_checked().await), 0);
        assert_eq!(reported(producer.close().await), 5);
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_handles_that_were_not_read_count() {
    let producer = failing();
    let mut handles = send_five(&producer);
    assert!(handles[0].try_result().is_none());
    producer.flush_checked().await.unwrap();
    handles[1].try_result().unwrap().unwrap_err();
    handles[1].try_result().unwrap().unwrap_err();
    (&mut handles[2]).await.unwrap_err();
    drop(handles);
    assert_eq!(reported(producer.close().await), 3);
}

#[tokio::test(start_paused = true)]
async fn a_program_may_read_its_handles_after_it_has_closed_the_producer() {
    let producer = failing();
    let handles = send_five(&producer);
    producer.flush_checked().await.unwrap();
    producer.clone().close().await.unwrap();
    for handle in handles {
        handle.await.unwrap_err();
    }
    producer.close().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn cancelled_calls_lose_no_failure() {
    let producer = failing();
    let mut waiting = Box::pin(producer.send_and_wait(Record::to("t")));
    assert!((&mut waiting).now_or_never().is_none());
    let mut flushing = Box::pin(producer.flush_checked());
    assert!((&mut flushing).now_or_never().is_none());
    sleep(SECOND).await;
    drop(waiting);
    drop(flushing);
    assert_eq!(reported(producer.flush_checked().await), 1);
}

#[tokio::test(start_paused = true)]
async fn the_failures_of_a_sink_are_reported_once_whenever_it_is_dropped() {
    for drop_at in 0..4 {
        let producer = failing();
        let mut sink = Some(feed_five(&producer).await);
        sink.take_if(|_| drop_at == 0);
        sleep(SECOND).await;
        sink.take_if(|_| drop_at == 1);
        assert_eq!(reported(producer.flush_checked().await), 5);
        sink.take_if(|_| drop_at == 2);
        assert_eq!(reported(producer.flush_checked().await), 0);
        assert_eq!(reported(producer.close().await), 5);
    }
}

#[tokio::test(start_paused = true)]
async fn failures_that_a_sink_has_returned_are_not_reported_again() {
    let producer = failing();
    let mut sink = feed_five(&producer).await;
    for _ in 0..5 {
        sink.flush().await.unwrap_err();
    }
    sink.send(Record::to("unknown")).await.unwrap_err();
    drop(sink);
    producer.flush_checked().await.unwrap();
    producer.close().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn close_waits_for_a_record_of_a_sink_that_is_in_no_batch_yet() {
    for (topic, failures) in [("t", 0), ("missing", 1)] {
        for is_dropped in [false, true] {
            let (broker, _server, client) = Broker::start();
            broker.create("t", &[0]);
            let producer = client.build().unwrap().producer().build().unwrap();
            let mut sink = producer.sink();
            sink.feed(Record::to(topic)).await.unwrap();
            let _kept = (!is_dropped).then_some(sink);
            assert_eq!(reported(producer.close().await), failures);
            assert_eq!(broker.end("t", 0), 1 - failures as i64);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_send_that_is_parked_in_its_lookup_holds_no_memory() {
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[0]);
    let producer = small(&client.build().unwrap());
    let mut parked = Box::pin(producer.send(large("t")));
    assert!((&mut parked).now_or_never().is_none());
    timeout(SECOND, producer.send_and_wait(large("t"))).await.unwrap().unwrap();
    assert_eq!(parked.await.unwrap().await.unwrap().offset, Some(1));
}

#[tokio::test(start_paused = true)]
async fn a_send_that_is_parked_or_cancelled_in_the_queue_for_memory_holds_up_no_other() {
    for is_cancelled in [false, true] {
        let (broker, _server, client) = Broker::start();
        broker.create("t", &[0]);
        let producer = small(&client.build().unwrap());
        drop(producer.send(large("t")).await.unwrap());
        let mut parked = Box::pin(producer.send(large("t")));
        assert!((&mut parked).now_or_never().is_none());
        let parked = (!is_cancelled).then_some(parked);
        let other = timeout(SECOND, producer.send_and_wait(large("t"))).await.unwrap();
        assert_eq!(other.unwrap().offset, Some(1));
        if let Some(parked) = parked {
            assert_eq!(parked.await.unwrap().await.unwrap().offset, Some(2));
        }
        assert_eq!(producer.statistics().buffered_bytes, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn small_records_do_not_pass_a_large_one_that_waits_for_memory() {
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[0]);
    let go = Arc::new(Notify::new());
    broker.inject("produce", Fault::Wait(go.clone()));
    let producer = small(&client.build().unwrap());
    drop(producer.send(large("t")).await.unwrap());
    let mut first = Box::pin(producer.send_and_wait(large("t")));
    assert!((&mut first).now_or_never().is_none());
    assert_eq!(producer.try_send_ref(&Record::to("t")).unwrap_err().kind(), &ErrorKind::WouldBlock);
    go.notify_one();
    assert_eq!(first.await.unwrap().offset, Some(1));
}
