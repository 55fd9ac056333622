//! Producers that cannot reach a broker, or that talk to one in memory. No call hangs, and each result is
//! definite where it can be.

mod careless;

use super::*;
use crate::metadata::{PartitionDescription, TopicDescription};
use crate::mock::{Broker, Fault};
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::AtomicBool;
use strandline_record::TopicId;
use tokio::sync::Notify;
use tokio::time::Instant;

fn nowhere() -> Client {
    let connector: crate::Connector = Arc::new(|_| {
        Box::pin(async { Err(io::Error::new(io::ErrorKind::ConnectionRefused, "no network here")) })
    });
    let client = Client::builder().connector(connector).seed(1).operation_timeout(Duration::from_millis(200));
    client.build().unwrap()
}

/// Stores a topic as if it had been looked up before the cluster became unreachable.
fn with_topic(producer: &Producer) {
    let partition = PartitionDescription {
        partition: 0,
        leader: Some(1),
        leader_epoch: 0,
        partition_epoch: 0,
        replicas: vec![1],
        isr: vec![1],
        elr: vec![],
        reassignment: vec![],
    };
    producer.put_topic(&TopicDescription {
        name: "t".into(),
        id: TopicId::default(),
        partitions: vec![partition],
        configs: BTreeMap::new(),
    });
}

#[tokio::test(start_paused = true)]
async fn a_topic_that_cannot_be_looked_up_is_a_definite_failure() {
    let producer = nowhere().producer().build().unwrap();
    let error = producer.send(Record::to("t").value("v")).await.unwrap_err();
    assert!(error.is_retriable() && !error.may_have_happened(), "{error:?}");
    assert!(error.to_string().contains("no network here"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn unsent_records_fail_definitely_at_the_delivery_timeout_and_free_their_memory() {
    let producer = nowhere().producer().delivery_timeout(Duration::from_millis(300)).build().unwrap();
    with_topic(&producer);
    let handles = [
        producer.send(Record::to("t").value("one")).await.unwrap(),
        producer.send(Record::to("t").value("two")).await.unwrap(),
    ];
    assert!(producer.inner.shared.memory.free_bytes() < 32 << 20);
    for handle in handles {
        let error = handle.await.unwrap_err();
        assert_eq!(error.kind(), &ErrorKind::TimedOut, "{error}");
        assert!(!error.may_have_happened());
    }
    producer.flush().await.unwrap();
    assert_eq!(producer.inner.shared.memory.free_bytes(), 32 << 20);
}

/// Collects warnings.
#[derive(Clone, Default)]
struct Warnings(Arc<parking_lot::Mutex<Vec<String>>>);

impl tracing::Subscriber for Warnings {
    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        *metadata.level() == tracing::Level::WARN
    }
    fn event(&self, event: &tracing::Event<'_>) {
        let mut text = String::new();
        event.record(&mut |field: &tracing::field::Field, value: &dyn fmt::Debug| {
            text.push_str(&format!("{field}={value:?} "));
        });
        self.0.lock().push(text);
    }
    fn new_span(&self, _: &tracing::span::Attributes<'_>) -> tracing::span::Id {
        tracing::span::Id::from_u64(1)
    }
    fn record(&self, _: &tracing::span::Id, _: &tracing::span::Record<'_>) {}
    fn record_follows_from(&self, _: &tracing::span::Id, _: &tracing::span::Id) {}
    fn enter(&self, _: &tracing::span::Id) {}
    fn exit(&self, _: &tracing::span::Id) {}
}

#[tokio::test(start_paused = true)]
async fn failures_that_no_handle_can_tell_are_logged_and_returned_by_close() {
    let warnings = Warnings::default();
    let _guard = tracing::subscriber::set_default(warnings.clone());
    let producer = nowhere().producer().delivery_timeout(Duration::from_millis(100)).build().unwrap();
    with_topic(&producer);
    let kept = producer.send(Record::to("t").value("v")).await.unwrap();
    for _ in 0..3 {
        drop(producer.send(Record::to("t").value("v")).await.unwrap());
    }
    assert!(kept.await.is_err());
    let error = producer.close().await.unwrap_err();
    assert!(error.message().starts_with("3 of the records") && !error.may_have_happened(), "{error}");
    let mut warnings = std::mem::take(&mut *warnings.0.lock());
    warnings.retain(|warning| warning.contains("delivery handles"));
    let [warning] = &warnings[..] else { panic!("{warnings:?}") };
    assert!(warning.contains("records=3 unknown=0") && warning.contains("not written within"), "{warning}");
}

#[tokio::test(start_paused = true)]
async fn handles_that_are_dropped_unread_after_close_are_logged_once() {
    let warnings = Warnings::default();
    let _guard = tracing::subscriber::set_default(warnings.clone());
    let producer = nowhere().producer().delivery_timeout(Duration::from_millis(100)).build().unwrap();
    with_topic(&producer);
    let handles: Vec<_> = (0..3).map(|_| producer.try_send(Record::to("t")).unwrap()).collect();
    producer.close().await.unwrap();
    drop(handles);
    let mut warnings = std::mem::take(&mut *warnings.0.lock());
    warnings.retain(|warning| warning.contains("delivery handles"));
    let [warning] = &warnings[..] else { panic!("{warnings:?}") };
    assert!(warning.contains("records=3"), "{warning}");
}

#[tokio::test(start_paused = true)]
async fn closing_settles_everything_and_refuses_more() {
    let producer = nowhere().producer().delivery_timeout(Duration::from_millis(200)).build().unwrap();
    with_topic(&producer);
    let handle = producer.send(Record::to("t").value("v")).await.unwrap();
    let clone = producer.clone();
    producer.close().await.unwrap();
    assert!(handle.try_result().unwrap().is_err());
    let error = clone.send(Record::to("t").value("v")).await.unwrap_err();
    assert_eq!(error.kind(), &ErrorKind::Closed);
}

#[tokio::test(start_paused = true)]
async fn a_full_buffer_makes_send_wait_and_then_fail_definitely() {
    let builder = nowhere().producer().buffer_bytes(1000).batch_bytes(500).idempotent(true);
    let producer = builder.delivery_timeout(Duration::from_millis(200)).build().unwrap();
    with_topic(&producer);
    let first = producer.send(Record::to("t").value("x".repeat(900))).await.unwrap();
    let started = Instant::now();
    // Either the first record expires and makes room, or the wait times out. Both take that long.
    let second = producer.send(Record::to("t").value("y".repeat(900))).await;
    assert!(started.elapsed() >= Duration::from_millis(150));
    assert!(first.await.is_err());
    if let Err(error) = second.map(drop) {
        assert!(!error.may_have_happened() && error.is_retriable());
    }
    let error = producer.send(Record::to("t").value("z".repeat(2000))).await.unwrap_err();
    assert_eq!(error.kind(), &ErrorKind::RecordTooLarge);
}

#[tokio::test(start_paused = true)]
async fn only_the_compressed_size_decides_whether_a_record_is_too_large_to_send() {
    let builder = |compression| {
        let builder = nowhere().producer().acks(Acks::Leader).compression(compression);
        builder.buffer_bytes(300 << 20).delivery_timeout(Duration::from_millis(500)).build().unwrap()
    };
    let plain = builder(Compression::None);
    with_topic(&plain);
    let large = || Record::to("t").value(vec![b'x'; 65 << 20]);
    let error = plain.send_and_wait(large()).await.unwrap_err();
    assert_eq!(error.kind(), &ErrorKind::RecordTooLarge, "{error}");
    assert!(error.to_string().contains("produce to t-0"), "{error}");
    assert_eq!(plain.inner.shared.memory.free_bytes(), 300 << 20, "its memory is given back");

    let small = builder(Compression::Lz4);
    with_topic(&small);
    // It is small enough to be sent, but no broker can be reached.
    let error = small.send_and_wait(large()).await.unwrap_err();
    assert_eq!(error.kind(), &ErrorKind::TimedOut, "{error}");
    let error = small.send(Record::to("t").value(vec![b'x'; 257 << 20])).await.unwrap_err();
    assert_eq!(error.kind(), &ErrorKind::RecordTooLarge, "nobody could decompress it: {error}");
}

#[tokio::test(start_paused = true)]
async fn a_record_that_waited_for_a_producer_id_says_why_there_was_none() {
    let producer = nowhere().producer().delivery_timeout(Duration::from_millis(600)).build().unwrap();
    with_topic(&producer);
    let error = producer.send_and_wait(Record::to("t").value("v")).await.unwrap_err();
    assert!(!error.may_have_happened(), "{error:?}");
    let message = error.to_string();
    assert!(message.contains("get a producer id") && message.contains("no network here"), "{message}");
}

#[tokio::test(start_paused = true)]
async fn options_that_contradict_each_other_are_refused() {
    let client = nowhere();
    assert!(client.producer().acks(Acks::Leader).idempotent(true).build().is_err());
    assert!(client.producer().max_in_flight(6).build().is_err());
    assert!(client.producer().max_in_flight(6).idempotent(false).build().is_ok());
    assert!(client.producer().batch_bytes(0).build().is_err());
    assert!(client.producer().buffer_bytes(10).build().is_err());
    assert!(client.producer().delivery_timeout(Duration::ZERO).build().is_err());
    assert!(Client::builder().bootstrap("nonsense").build().is_err());
    assert!(Client::builder().bootstrap(" , ").build().is_err());
    assert!("sometimes".parse::<Acks>().is_err());
}

#[tokio::test(start_paused = true)]
async fn a_topic_created_again_with_fewer_partitions_is_followed() {
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[0; 8]);
    let producer = client.build().unwrap().producer().linger(Duration::ZERO).build().unwrap();
    producer.send_and_wait(Record::to("t").partition(7).value("v")).await.unwrap();
    broker.create("t", &[0; 2]);
    let begun = Instant::now();
    // The producer does not know of the new topic yet.
    let error = producer.send_and_wait(Record::to("t").partition(7).value("v")).await.unwrap_err();
    assert!(error.is_retriable() && !error.may_have_happened(), "{error:?}");
    for n in 0..20 {
        let key = format!("key {n}");
        let delivery = producer.send_and_wait(Record::to("t").key(key.clone())).await.unwrap();
        assert_eq!(delivery.partition, strandline_record::partition_for_key(key.as_bytes(), 2).get());
    }
    assert!(begun.elapsed() < Duration::from_secs(10));
    producer.close().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn results_are_available_before_a_flush_on_another_thread_returns() {
    /// Checks the accumulator when the result arrives, on the sender's thread.
    struct AccumulatorCheck(Arc<SharedState>, AtomicBool);
    impl std::task::Wake for AccumulatorCheck {
        fn wake(self: Arc<Self>) {
            self.1.store(self.0.accumulator.lock().is_idle(), Ordering::Release);
        }
    }
    let producer = nowhere().producer().delivery_timeout(Duration::from_millis(100)).build().unwrap();
    with_topic(&producer);
    let mut handle = producer.send(Record::to("t").value("v")).await.unwrap();
    let looks = Arc::new(AccumulatorCheck(producer.inner.shared.clone(), AtomicBool::new(false)));
    let waker = std::task::Waker::from(looks.clone());
    assert!(std::pin::Pin::new(&mut handle).poll(&mut std::task::Context::from_waker(&waker)).is_pending());
    producer.flush().await.unwrap();
    assert!(handle.try_result().is_some() && !looks.1.load(Ordering::Acquire));
}

#[test]
fn a_producer_dropped_at_the_end_of_the_program_delivers_its_records() {
    let home = tokio::runtime::Runtime::new().unwrap();
    let (broker, _server, client) = home.block_on(async { Broker::start() });
    broker.create("t", &[0]);
    // Batches that are in flight when the runtime ends are sent again.
    broker.state.lock().is_idempotent = true;
    let mut client = client.build().unwrap();
    // The broker's runtime stays alive, as a broker on a real network would.
    Arc::get_mut(&mut Arc::get_mut(&mut client.inner).unwrap().state).unwrap().options.real_network = true;
    let several = tokio::runtime::Runtime::new().unwrap();
    let one = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    for (runs, runtime) in [several, one].into_iter().enumerate() {
        runtime.block_on(async {
            let producer = client.producer().build().unwrap();
            for n in 0..1000 {
                drop(producer.send(Record::to("t").value(format!("{n}"))).await.unwrap());
            }
        });
        drop(runtime);
        assert_eq!(broker.end("t", 0), 1000 * (runs as i64 + 1));
    }
}

#[tokio::test(start_paused = true)]
async fn requests_that_a_quota_holds_back_are_not_given_up_and_sent_again() {
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[0]);
    broker.state.lock().throttle = Duration::from_millis(600);
    let client = client.request_timeout(Duration::from_secs(1)).build().unwrap();
    let producer = client.producer().linger(Duration::ZERO).build().unwrap();
    let mut sent = Vec::new();
    for _ in 0..10 {
        sent.push(producer.send(Record::to("t").value("v")).await.unwrap());
        // Long enough for its own request.
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    for sent in sent {
        sent.await.unwrap();
    }
    assert_eq!(broker.end("t", 0), 10, "this broker appends repeated batches again");
}

#[tokio::test(start_paused = true)]
async fn close_within_gives_up_unacknowledged_records_and_reports_it() {
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[0]);
    broker.inject("produce", Fault::Wait(Arc::new(Notify::new())));
    let producer = client.build().unwrap().producer().build().unwrap();
    let handle = producer.send(Record::to("t").value("v")).await.unwrap();
    let begun = Instant::now();
    let error = producer.close_within(Duration::from_millis(100)).await.unwrap_err();
    assert!(error.may_have_happened() && begun.elapsed() < Duration::from_secs(5), "{error}");
    assert!(handle.try_result().unwrap().unwrap_err().may_have_happened());
}

#[tokio::test(start_paused = true)]
async fn requests_stay_within_the_limits_of_a_broker() {
    let (broker, _server, client) = Broker::start();
    broker.create("many", &[0; 5000]);
    broker.create("large", &[0; 70]);
    let client = client.build().unwrap();
    // Without idempotence, a batch whose request was refused as a whole is not sent again.
    let builder = client.producer().acks(Acks::Leader).linger(Duration::from_secs(60));
    let producer = builder.buffer_bytes(100 << 20).max_request_bytes(usize::MAX).build().unwrap();
    for (topic, partitions, bytes) in [("many", 5000, 1), ("large", 70, 1_000_000)] {
        let mut handles = Vec::new();
        for partition in 0..partitions {
            let record = Record::to(topic).partition(partition).value(vec![b'x'; bytes]);
            handles.push(producer.send(record).await.unwrap());
        }
        producer.flush().await.unwrap();
        for handle in handles {
            handle.await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn durations_without_a_limit_are_accepted() {
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[0]);
    let client = client
        .connect_timeout(Duration::MAX)
        .request_timeout(Duration::MAX)
        .operation_timeout(Duration::MAX)
        .metadata_max_age(Duration::MAX)
        .retry_backoff(Duration::from_millis(1), Duration::MAX)
        .build()
        .unwrap();
    let works = async {
        let producer = client.producer().delivery_timeout(Duration::MAX).build().unwrap();
        producer.send_and_wait(Record::to("t").value("v")).await.unwrap();

        let options = crate::ReadOptions { max_wait: Duration::MAX, ..Default::default() };
        let partition = crate::TopicPartition::new("t", 0);
        let page = client.read(&partition, crate::OffsetSpec::Earliest, options).await.unwrap();
        assert_eq!(page.records.len(), 1);

        let builder = client.consumer().group("g").auto_offset_reset(crate::AutoOffsetReset::Earliest);
        let builder = builder.max_poll_interval(Duration::MAX).auto_commit_interval(Duration::MAX);
        let mut consumer = builder.build().unwrap();
        consumer.subscribe(["t"]).unwrap();
        assert_eq!(consumer.recv().await.unwrap().unwrap().offset, 0);
        assert!(client.consumer().heartbeat_interval(Duration::MAX).build().is_err());
    };
    tokio::time::timeout(Duration::from_secs(20), works).await.expect("nothing waits forever");
}

/// On this runtime with one thread, the batches leave only when the application's task yields.
#[tokio::test(start_paused = true)]
async fn a_loop_that_only_sends_does_not_keep_its_records_from_leaving() {
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[0]);
    let producer = client.build().unwrap().producer().linger(Duration::ZERO).build().unwrap();
    producer.send_and_wait(Record::to("t").value("first")).await.unwrap();
    for _ in 0..5000 {
        drop(producer.send(Record::to("t").value("v")).await.unwrap());
    }
    assert!(broker.end("t", 0) > 1);
}

#[tokio::test(start_paused = true)]
async fn the_lookup_and_the_wait_for_memory_count_against_the_delivery_timeout() {
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[0]);
    let builder = client.build().unwrap().producer().buffer_bytes(1000).batch_bytes(1000);
    let producer = builder.delivery_timeout(Duration::from_secs(3)).build().unwrap();
    let stall = |call| broker.inject(call, Fault::Wait(Arc::new(Notify::new())));
    let fails_in_time = async |topic: &str, bytes: usize, after_ms: u64| {
        tokio::time::sleep(Duration::from_millis(after_ms)).await;
        let start = Instant::now();
        producer.send_and_wait(Record::to(topic).value(vec![0; bytes])).await.unwrap_err();
        assert!((2900..3200).contains(&start.elapsed().as_millis()), "{after_ms}: {:?}", start.elapsed());
    };
    stall("metadata");
    stall("produce");
    // The first record waits for its topic, the second for memory, and the third must not expire with the second.
    tokio::join!(fails_in_time("t", 600, 0), fails_in_time("t", 600, 1000), fails_in_time("t", 1, 3150));
    (0..10).for_each(|_| stall("metadata"));
    fails_in_time("other", 1, 0).await;
}

#[tokio::test(start_paused = true)]
async fn a_send_before_the_cluster_is_up_waits_for_the_delivery_timeout() {
    let producer = nowhere().producer().delivery_timeout(Duration::from_secs(20)).build().unwrap();
    let start = Instant::now();
    producer.send(Record::to("t")).await.unwrap_err();
    assert!((15..=20).contains(&start.elapsed().as_secs()), "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_checked_flush_reports_each_failure_without_a_handle_once() {
    let producer = nowhere().producer().delivery_timeout(Duration::from_millis(300)).build().unwrap();
    with_topic(&producer);
    drop(producer.send(Record::to("t")).await.unwrap());
    assert!(producer.flush_checked().await.unwrap_err().to_string().starts_with("1 of the records"));
    producer.flush_checked().await.unwrap();
    assert!(producer.close().await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_sink_ends_when_its_records_are_acknowledged_and_fails_with_one_that_is_not() {
    use futures::StreamExt;
    let records = || futures::stream::iter(0..2000).map(|n| Ok(Record::to("t").value(format!("{n:100}"))));
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[0]);
    let builder = client.build().unwrap().producer().linger(Duration::from_secs(60));
    let producer = builder.batch_bytes(4096).buffer_bytes(16_384).build().unwrap();
    records().forward(producer.sink()).await.unwrap();
    assert_eq!(broker.end("t", 0), 2000);
    producer.send_and_wait(Record::to("t")).await.expect("the producer stays open");

    let producer = nowhere().producer().delivery_timeout(Duration::from_millis(300)).build().unwrap();
    with_topic(&producer);
    assert_eq!(records().forward(producer.sink()).await.unwrap_err().kind(), &ErrorKind::TimedOut);
}

#[tokio::test(start_paused = true)]
async fn the_methods_of_a_sink_do_not_hide_those_of_a_borrowed_producer() {
    use futures::SinkExt;
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[0]);
    let producer = &mut client.build().unwrap().producer().build().unwrap();
    producer.sink().send(Record::to("t")).await.unwrap();
    let handle = producer.send(Record::to("t")).await.unwrap();
    assert_eq!(handle.await.unwrap().offset, Some(1));
}

#[tokio::test(start_paused = true)]
async fn an_idle_sink_delays_neither_other_producers_nor_its_own_record() {
    use futures::SinkExt;
    for may_create in [false, true] {
        let (broker, _server, client) = Broker::start();
        broker.create("audit", &[0]);
        broker.create("orders", &[0]);
        let client = client.connect().await.unwrap();
        let mut sink = client.producer().auto_create_topics(may_create).build().unwrap().sink();
        sink.feed(Record::to("audit")).await.unwrap();

        let other = client.producer().build().unwrap();
        assert_eq!(other.send_and_wait(Record::to("orders")).await.unwrap().offset, Some(0));
        broker.until("the sink's record is stored", |state| state.end("audit", 0) == 1).await;
        sink.flush().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_sink_holds_no_part_of_a_shared_buffer() {
    use futures::SinkExt;
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[0]);
    let producer = client.build().unwrap().producer().batch_bytes(4096).buffer_bytes(16_384).build().unwrap();
    let large = || Record::to("t").value(vec![0u8; 10_000]);
    let mut sink = producer.sink();
    sink.feed(large()).await.unwrap();
    assert_eq!(producer.send_and_wait(large()).await.unwrap().offset, Some(1));
    sink.flush().await.unwrap();
}
