//! Consumers with a group, and topics that are deleted and created again, against a broker in memory.

use crate::ErrorCode;
use crate::client::ClientBuilder;
use crate::consumer::*;
use crate::mock::{Broker, Fault};
use crate::types::OffsetSpec;
use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

const PATIENCE: Duration = Duration::from_secs(25);

fn tp(topic: &str, partition: i32) -> TopicPartition {
    TopicPartition::new(topic, partition)
}

/// Returns options with frequent automatic commits and heartbeats.
fn member(client: ClientBuilder) -> ConsumerBuilder {
    client
        .build()
        .unwrap()
        .consumer()
        .group("g")
        .auto_offset_reset(AutoOffsetReset::Earliest)
        .auto_commit_interval(Duration::from_millis(20))
        .heartbeat_interval(Duration::from_millis(20))
        .fetch_max_wait(Duration::from_millis(20))
}

async fn read(consumer: &mut Consumer, count: usize) -> Vec<(String, i64)> {
    let mut records = Vec::new();
    let end = tokio::time::Instant::now() + PATIENCE;
    while records.len() < count {
        assert!(tokio::time::Instant::now() < end, "only {records:?} came");
        let polled = consumer.poll(count - records.len(), Duration::from_millis(20)).await.unwrap();
        records
            .extend(polled.into_iter().map(|record| (record.topic_partition().to_string(), record.offset)));
    }
    records
}

fn commits(broker: &Broker) -> Vec<i64> {
    let state = broker.state.lock();
    let offsets = state.calls.iter().filter_map(|call| call.strip_prefix("commit 0 "));
    offsets.map(|offset| offset.parse().unwrap()).collect()
}

#[tokio::test(start_paused = true)]
async fn an_assigned_topic_is_not_read_without_a_subscription() {
    use strandline_wire::assign;
    let (broker, _server, client) = Broker::start();
    let partitions = ["foreign", "own"].map(|topic| {
        broker.create(topic, &[1]);
        (topic.to_owned(), 0)
    });
    let assignment = assign::Assignment { partitions: partitions.into(), user_data: None };
    broker.state.lock().assignment = Some(assignment.encode().unwrap().into());
    let mut consumer = member(client).build().unwrap();
    consumer.subscribe(["own"]).unwrap();
    assert_eq!(read(&mut consumer, 1).await, [("own-0".to_owned(), 0)]);
    assert_eq!(Vec::from_iter(consumer.assignment()), [tp("own", 0)]);
}

#[tokio::test(start_paused = true)]
async fn an_older_commit_never_overwrites_a_newer_one() {
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[100]);
    let mut consumer = member(client).build().unwrap();
    consumer.assign([tp("t", 0)]).unwrap();
    read(&mut consumer, 20).await;
    consumer.commit().await.unwrap();
    // Time for several automatic commits, while the application still processes what it has committed itself.
    sleep(Duration::from_millis(100)).await;
    assert_eq!(broker.committed("t", 0), Some(20));

    // One background commit is in progress and another one waits behind it when the application commits
    // itself.
    let go = Arc::new(Notify::new());
    broker.inject("offset_commit", Fault::Wait(go.clone()));
    read(&mut consumer, 10).await;
    consumer.commit_async().unwrap();
    sleep(Duration::from_millis(50)).await;
    read(&mut consumer, 10).await;
    consumer.commit_async().unwrap();
    read(&mut consumer, 10).await;
    let handle = consumer.handle();
    let last = tokio::spawn(async move { handle.commit().await });
    sleep(Duration::from_millis(20)).await;
    go.notify_one();
    last.await.unwrap().unwrap();
    sleep(Duration::from_millis(100)).await;
    assert_eq!(broker.committed("t", 0), Some(50));
    assert!(commits(&broker).is_sorted(), "{:?}", commits(&broker));
}

#[tokio::test(start_paused = true)]
async fn pending_background_commits_are_sent_before_the_consumer_closes() {
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[100]);
    let mut consumer = member(client).auto_commit(false).build().unwrap();
    consumer.subscribe(["t"]).unwrap();
    read(&mut consumer, 10).await;
    let go = Arc::new(Notify::new());
    broker.inject("offset_commit", Fault::Wait(go.clone()));
    consumer.commit_async().unwrap();
    sleep(Duration::from_millis(20)).await;
    read(&mut consumer, 10).await;
    consumer.commit_async().unwrap();
    let closing = tokio::spawn(consumer.close());
    sleep(Duration::from_millis(20)).await;
    go.notify_one();
    closing.await.unwrap().unwrap();
    assert_eq!(broker.committed("t", 0), Some(20));
}

/// Records its calls.
#[derive(Clone, Default)]
struct RecordingListener(Arc<Mutex<Vec<&'static str>>>);

#[async_trait]
impl RebalanceListener for RecordingListener {
    async fn on_revoked(&self, _: &ConsumerHandle, _: &[TopicPartition]) {
        self.0.lock().push("revoked");
    }
    async fn on_assigned(&self, _: &ConsumerHandle, new: &[TopicPartition]) {
        if !new.is_empty() {
            self.0.lock().push("assigned");
        }
    }
    async fn on_lost(&self, _: &ConsumerHandle, _: &[TopicPartition]) {
        self.0.lock().push("lost");
    }
}

#[tokio::test(start_paused = true)]
async fn partitions_are_lost_if_the_group_removed_the_member_before_a_rebalance() {
    for assignor in [Assignor::CooperativeSticky, Assignor::Range] {
        let (broker, _server, client) = Broker::start();
        broker.create("t", &[100]);
        let heard = RecordingListener::default();
        // So only the commit before the rebalance can notice the removal.
        let builder =
            member(client).auto_commit_interval(PATIENCE).heartbeat_interval(Duration::from_secs(3));
        let builder = builder.assignors([assignor]).rebalance_listener(heard.clone());
        let mut consumer = builder.build().unwrap();
        consumer.subscribe(["t"]).unwrap();
        read(&mut consumer, 10).await;
        broker.expel();
        consumer.subscribe(["t", "other"]).unwrap();
        let again = read(&mut consumer, 100).await;
        assert_eq!(*heard.0.lock(), ["assigned", "lost", "assigned"], "{assignor:?}");
        assert!(again.contains(&("t-0".to_owned(), 0)), "the group has no commit of the lost member");
    }
}

#[tokio::test(start_paused = true)]
async fn a_deleted_topic_does_not_block_reads_and_commits_of_others() {
    let (broker, _server, client) = Broker::start();
    broker.create("a", &[10]);
    broker.create("b", &[10]);
    let client = client.build().unwrap();
    let member = || client.consumer().group("g").auto_offset_reset(AutoOffsetReset::Earliest);
    let mut consumer = member().auto_commit(false).build().unwrap();
    consumer.assign([tp("a", 0), tp("b", 0)]).unwrap();
    read(&mut consumer, 20).await;
    broker.delete("b");
    consumer.commit().await.unwrap();
    assert_eq!(broker.committed("a", 0), Some(10));
    let both = BTreeMap::from([(tp("a", 0), 5.into()), (tp("b", 0), 5.into())]);
    let error = consumer.commit_offsets(&both).await.unwrap_err();
    assert!(error.to_string().contains("b-0"), "{error}");
    assert_eq!(broker.committed("a", 0), Some(5), "the application may go back");
    let error = timeout(PATIENCE, consumer.recv()).await.unwrap().unwrap().unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::UnknownTopicOrPartition), "{error}");

    // The new consumer does not know the topic yet.
    let mut consumer = member().build().unwrap();
    consumer.assign([tp("a", 0), tp("b", 0)]).unwrap();
    assert_eq!(read(&mut consumer, 5).await[0], ("a-0".to_owned(), 5));
    // It reads the topic once it exists.
    broker.create("b", &[1]);
    while !matches!(timeout(PATIENCE, consumer.recv()).await, Ok(Some(Ok(record))) if &*record.topic == "b") {
    }
}

#[tokio::test(start_paused = true)]
async fn a_topic_created_again_is_read_from_its_own_start_and_has_no_commits_of_the_old_one() {
    for reset in [AutoOffsetReset::Earliest, AutoOffsetReset::Latest] {
        let (broker, _server, client) = Broker::start();
        broker.create("t", &[50]);
        let mut consumer = member(client).auto_commit(false).auto_offset_reset(reset).build().unwrap();
        consumer.assign([tp("t", 0)]).unwrap();
        consumer.seek(&tp("t", 0), OffsetSpec::Offset(10)).unwrap();
        read(&mut consumer, 40).await;
        broker.create("t", &[80]);
        consumer.commit().await.unwrap();
        assert_eq!(broker.committed("t", 0), None);
        let records = read(&mut consumer, 80).await;
        assert_eq!(
            records.iter().map(|(_, offset)| *offset).collect::<Vec<_>>(),
            (0..80).collect::<Vec<_>>()
        );
        consumer.commit().await.unwrap();
        assert_eq!(broker.committed("t", 0), Some(80));
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_member_gets_the_error_and_then_the_end_of_the_stream() {
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[1]);
    let mut consumer = member(client).group_instance_id("one").build().unwrap();
    consumer.subscribe(["t"]).unwrap();
    read(&mut consumer, 1).await;
    broker.inject("heartbeat", Fault::Refuse(ErrorCode::FencedInstanceId));
    let error = timeout(PATIENCE, consumer.recv()).await.unwrap().unwrap().unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::FencedInstanceId), "{error}");
    assert!(timeout(PATIENCE, consumer.recv()).await.unwrap().is_none());
    assert!(consumer.poll(1, PATIENCE).await.is_err(), "a loop around it does not spin");

    // It no longer leads the group, and must not join again when a topic grows: it would fence its successor.
    broker.set_end("t", 1, 1);
    sleep(Duration::from_millis(200)).await;
    let joins = broker.state.lock().calls.iter().filter(|call| call.starts_with("join")).count();
    assert_eq!(joins, 1);
    consumer.close().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_listener_that_panics_ends_the_stream_and_the_membership() {
    struct Panics;
    #[async_trait]
    impl RebalanceListener for Panics {
        async fn on_assigned(&self, _: &ConsumerHandle, _: &[TopicPartition]) {
            panic!("a bug in the application");
        }
    }
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[1]);
    let mut consumer = member(client).rebalance_listener(Panics).build().unwrap();
    consumer.subscribe(["t"]).unwrap();
    let error = timeout(PATIENCE, consumer.recv()).await.unwrap().unwrap().unwrap_err();
    assert!(error.to_string().contains("a bug in the application"), "{error}");
    assert!(timeout(PATIENCE, consumer.recv()).await.unwrap().is_none());
    broker.until("it leaves", |state| state.calls.iter().any(|call| call == "leave m-1")).await;
    assert!(timeout(PATIENCE, consumer.close()).await.unwrap().is_err());
}

#[tokio::test(start_paused = true)]
async fn commits_go_on_while_a_cooperative_join_waits_for_others() {
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[100]);
    let mut consumer = member(client).build().unwrap();
    consumer.subscribe(["t"]).unwrap();
    read(&mut consumer, 10).await;
    let go = Arc::new(Notify::new());
    broker.inject("join_group", Fault::Wait(go.clone()));
    consumer.subscribe(["t", "other"]).unwrap();
    sleep(Duration::from_millis(50)).await;
    read(&mut consumer, 10).await;
    read(&mut consumer, 10).await;
    broker.until("it is committed", |state| state.calls.iter().any(|call| call == "commit 0 20")).await;
    go.notify_one();
    while consumer.membership().is_none_or(|(_, generation)| generation < 2) {
        sleep(Duration::from_millis(5)).await;
    }
    read(&mut consumer, 10).await;
    consumer.close().await.unwrap();
    assert_eq!(broker.committed("t", 0), Some(40));
}

#[tokio::test(start_paused = true)]
async fn a_static_leader_that_comes_back_finds_partitions_that_were_added() {
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[1]);
    let client = client.build().unwrap();
    let start = || {
        let builder =
            client.consumer().group("g").group_instance_id("one").fetch_max_wait(Duration::from_millis(20));
        let consumer = builder.auto_offset_reset(AutoOffsetReset::Earliest).build().unwrap();
        consumer.subscribe(["t"]).unwrap();
        consumer
    };
    let mut before = start();
    read(&mut before, 1).await;
    drop(before);
    // One partition is added while the member is absent, another one after its return.
    broker.set_end("t", 1, 1);
    let mut after = start();
    assert!(read(&mut after, 2).await.contains(&("t-1".to_owned(), 0)));
    broker.set_end("t", 2, 1);
    assert_eq!(read(&mut after, 1).await, [("t-2".to_owned(), 0)]);
}

#[tokio::test(start_paused = true)]
async fn a_consumer_that_is_polled_without_waiting_gets_its_partitions() {
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[1]);
    let mut consumer = member(client).build().unwrap();
    consumer.subscribe(["t"]).unwrap();
    let look = async {
        loop {
            match consumer.recv().now_or_never() {
                Some(record) => return record.unwrap().unwrap().offset,
                None => sleep(Duration::from_millis(1)).await,
            }
        }
    };
    assert_eq!(timeout(PATIENCE, look).await.expect("it gets a record"), 0);
}

/// The policy `Latest` does not apply to partitions that were created after the group subscribed.
#[tokio::test(start_paused = true)]
async fn a_partition_created_after_the_subscription_is_read_from_its_start() {
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[100]);
    let builder = member(client).auto_offset_reset(AutoOffsetReset::Latest);
    let mut consumer = builder.heartbeat_interval(Duration::from_secs(3)).build().unwrap();
    consumer.subscribe(["t", "later"]).unwrap();
    while consumer.position(&tp("t", 0)).is_none() {
        assert!(consumer.poll(1, Duration::from_millis(5)).await.unwrap().is_empty());
    }
    broker.set_end("t", 1, 3);
    assert_eq!(read(&mut consumer, 3).await, (0..3).map(|n| ("t-1".to_owned(), n)).collect::<Vec<_>>());
    broker.create("later", &[2]);
    assert_eq!(read(&mut consumer, 2).await, (0..2).map(|n| ("later-0".to_owned(), n)).collect::<Vec<_>>());
    broker.set_end("t", 0, 101);
    assert_eq!(read(&mut consumer, 1).await, [("t-0".to_owned(), 100)]);
}

#[tokio::test(start_paused = true)]
async fn more_partitions_than_fit_into_a_fetch_are_read() {
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[1; 10_100]);
    // The metadata is large, and need not be fetched again and again.
    let client = client.metadata_max_age(PATIENCE);
    let mut consumer = client.build().unwrap().consumer().build().unwrap();
    consumer.assign((0..10_100).map(|partition| tp("t", partition))).unwrap();
    for partition in 0..10_100 {
        consumer.seek(&tp("t", partition), OffsetSpec::Offset(0)).unwrap();
    }
    // Each portion has its own deadline.
    let mut partitions = std::collections::BTreeSet::new();
    for _ in 0..101 {
        partitions.extend(read(&mut consumer, 100).await);
    }
    assert_eq!(partitions.len(), 10_100);
}

/// A member that began at the end of its topic is absent while a partition is added.
#[tokio::test(start_paused = true)]
async fn a_partition_added_while_the_group_was_away_is_read_from_its_start() {
    const DAY_MS: i64 = 86_400_000;
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[100, 100]);
    broker.state.lock().committed_ms = DAY_MS;
    let client = client.build().unwrap();
    let start = || {
        let builder = client.consumer().group("g").auto_offset_reset(AutoOffsetReset::Latest);
        let consumer = builder.fetch_max_wait(Duration::from_millis(20)).build().unwrap();
        consumer.subscribe(["t"]).unwrap();
        consumer
    };
    let mut before = start();
    while before.position(&tp("t", 1)).is_none() {
        assert!(before.poll(1, Duration::from_millis(5)).await.unwrap().is_empty());
    }
    before.close().await.unwrap();
    assert_eq!(broker.committed("t", 1), Some(100));

    broker.set_end("t", 2, 3);
    broker.state.lock().written_ms = DAY_MS + 1000;
    // Another member has committed in the meantime.
    broker.state.lock().commit_step_ms = DAY_MS;
    let mut after = start();
    assert_eq!(read(&mut after, 3).await, (0..3).map(|n| ("t-2".to_owned(), n)).collect::<Vec<_>>());
    after.close().await.unwrap();

    // Such a partition may also have existed without a commit. Its old records are not new to the group.
    broker.set_end("t", 3, 50);
    broker.state.lock().written_ms = DAY_MS / 2;
    let mut last = start();
    while last.position(&tp("t", 3)).is_none() {
        assert!(last.poll(1, Duration::from_millis(5)).await.unwrap().is_empty());
    }
    assert_eq!(last.position(&tp("t", 3)), Some(50));
}

/// With the default `metadata_max_age`, because only that hides a member that does not look.
#[tokio::test(start_paused = true)]
async fn a_group_reads_a_topic_soon_after_it_was_created_or_created_again() {
    let (broker, _server, client) = Broker::start();
    let mut consumer = member(client.metadata_max_age(Duration::from_secs(60))).build().unwrap();
    consumer.subscribe(["t"]).unwrap();
    broker.until("it has joined", |state| state.calls.iter().any(|call| call == "join m-1")).await;
    assert!(consumer.poll(1, Duration::from_millis(50)).await.unwrap().is_empty());
    broker.create("t", &[3]);
    assert_eq!(read(&mut consumer, 3).await.len(), 3);

    broker.delete("t");
    while !consumer.assignment().is_empty() {
        // The stream may report the deletion first.
        let _ = consumer.poll(1, Duration::from_millis(20)).await;
    }
    broker.create("t", &[5]);
    assert_eq!(read(&mut consumer, 5).await.len(), 5);
}

#[tokio::test(start_paused = true)]
async fn a_member_that_gave_up_its_call_and_never_asks_again_leaves_the_group() {
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[1]);
    let builder = member(client).max_poll_interval(Duration::from_millis(200));
    let mut consumer = builder.build().unwrap();
    consumer.subscribe(["t"]).unwrap();
    read(&mut consumer, 1).await;
    // As in a `select!` whose other branch wins. The stream does not notice that the future is gone.
    assert!(timeout(Duration::from_millis(50), futures::StreamExt::next(&mut consumer)).await.is_err());
    sleep(Duration::from_millis(400)).await;
    assert!(consumer.membership().is_some(), "there is no record that it does not take");
    broker.set_end("t", 0, 2);
    broker.until("it leaves", |state| state.calls.iter().any(|call| call == "leave m-1")).await;
    assert_eq!(read(&mut consumer, 1).await, [("t-0".to_owned(), 1)], "it joins again when it asks");
}

/// On this runtime with one thread, other tasks run only when the application's task yields.
#[tokio::test(start_paused = true)]
async fn buffered_records_do_not_keep_other_tasks_from_running() {
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[10_000]);
    let mut consumer = member(client).build().unwrap();
    consumer.subscribe(["t"]).unwrap();
    read(&mut consumer, 1).await;
    let other = tokio::spawn(async {});
    let mut taken = 0;
    while !other.is_finished() {
        consumer.recv().await.unwrap().unwrap();
        taken += 1;
        assert!(taken < 1000, "heartbeats and commits would wait as long");
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_commit_does_not_discard_an_earlier_one_in_the_background() {
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[100]);
    let mut consumer = member(client).auto_commit(false).build().unwrap();
    consumer.subscribe(["t"]).unwrap();
    read(&mut consumer, 10).await;
    // The task that sends it has not run yet when the application commits itself.
    consumer.commit_async().unwrap();
    broker.inject("offset_commit", Fault::Refuse(ErrorCode::RebalanceInProgress));
    let error = consumer.commit().await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::RebalanceInProgress), "{error}");
    broker.until("it is committed", |state| state.calls.iter().any(|call| call == "commit 0 10")).await;
}

#[tokio::test(start_paused = true)]
async fn a_dropped_consumer_leaves_its_group() {
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[1]);
    let mut consumer = member(client).build().unwrap();
    consumer.subscribe(["t"]).unwrap();
    read(&mut consumer, 1).await;
    drop(consumer);
    broker.until("it leaves", |state| state.calls.iter().any(|call| call == "leave m-1")).await;
}

/// A stream adapter such as `take(n).for_each(…)` drops the consumer before the program commits.
#[tokio::test(start_paused = true)]
async fn a_handle_can_commit_after_its_consumer_was_dropped() {
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[10]);
    let mut consumer = member(client).auto_commit(false).build().unwrap();
    consumer.subscribe(["t"]).unwrap();
    read(&mut consumer, 10).await;
    let handle = consumer.handle();
    drop(consumer);
    sleep(Duration::from_millis(100)).await;
    handle.commit().await.unwrap();
    assert_eq!(broker.committed("t", 0), Some(10));
    drop(handle);
    broker.until("it leaves", |state| state.calls.iter().any(|call| call == "leave m-1")).await;
}

/// Returns a member that has read 10 records, of which the group has none.
async fn with_uncommitted(builder: ConsumerBuilder) -> Consumer {
    let mut consumer = builder.auto_commit_interval(Duration::from_secs(3600)).build().unwrap();
    consumer.subscribe(["t"]).unwrap();
    read(&mut consumer, 10).await;
    consumer
}

/// Starts a rebalance, and holds the next call of this name for a second. Reads 10 more records meanwhile.
async fn hold_rebalance(broker: &Broker, consumer: &mut Consumer, call: &'static str) {
    let go = Arc::new(Notify::new());
    broker.inject(call, Fault::Wait(go.clone()));
    consumer.subscribe(["t"]).unwrap();
    sleep(Duration::from_millis(50)).await;
    read(consumer, 10).await;
    tokio::spawn(async move {
        sleep(Duration::from_secs(1)).await;
        go.notify_one();
    });
}

struct CommitsWhenRevoked;

#[async_trait]
impl RebalanceListener for CommitsWhenRevoked {
    async fn on_revoked(&self, consumer: &ConsumerHandle, _: &[TopicPartition]) {
        consumer.commit().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn commits_between_a_join_and_its_sync_wait_for_the_new_generation() {
    for way in ["close", "commit", "commit_async", "listener"] {
        let (broker, _server, client) = Broker::start();
        broker.create("t", &[100]);
        let mut builder = member(client).auto_commit(way == "close");
        if way == "listener" {
            builder = builder.rebalance_listener(CommitsWhenRevoked);
        }
        let mut consumer = with_uncommitted(builder).await;
        hold_rebalance(&broker, &mut consumer, "sync_group").await;
        match way {
            "commit" => consumer.commit().await.unwrap(),
            "commit_async" => consumer.commit_async().unwrap(),
            _ => {}
        }
        consumer.close().await.unwrap();
        assert_eq!(broker.committed("t", 0), Some(20), "{way}");
    }
}

#[tokio::test(start_paused = true)]
async fn close_does_not_wait_for_a_join_while_the_old_generation_can_commit() {
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[100]);
    let mut consumer = with_uncommitted(member(client)).await;
    hold_rebalance(&broker, &mut consumer, "join_group").await;
    timeout(Duration::from_millis(500), consumer.close()).await.unwrap().unwrap();
    assert_eq!(broker.committed("t", 0), Some(20));
}

#[tokio::test(start_paused = true)]
async fn a_consumer_that_was_slow_once_gets_a_value_and_no_error() {
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[100]);
    let mut consumer = with_uncommitted(member(client).max_poll_interval(Duration::from_secs(2))).await;
    sleep(Duration::from_secs(4)).await;
    assert_eq!(read(&mut consumer, 100).await[0].1, 0);
    let [lost] = &consumer.take_lost_progress()[..] else { panic!("one partition was lost") };
    assert!(lost.offsets == (0..10) && lost.to_string().contains("max_poll_interval"), "{lost}");
    consumer.close().await.unwrap();
    assert_eq!(broker.committed("t", 0), Some(100));
}

#[tokio::test(start_paused = true)]
async fn a_slow_batch_before_the_first_commit_does_not_skip_to_the_end() {
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[100]);
    let builder = member(client).auto_commit(false).auto_offset_reset(AutoOffsetReset::Latest);
    let mut consumer = builder.max_poll_interval(Duration::from_secs(2)).build().unwrap();
    consumer.subscribe(["t"]).unwrap();
    assert!(consumer.poll(1, Duration::from_secs(1)).await.unwrap().is_empty());
    broker.set_end("t", 0, 120);
    read(&mut consumer, 10).await;
    sleep(Duration::from_secs(4)).await;
    assert_eq!(read(&mut consumer, 10).await[0].1, 110);
}

#[tokio::test(start_paused = true)]
async fn a_consumer_that_stays_too_slow_gets_an_error_from_its_stream_and_from_close() {
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[100]);
    let mut consumer = with_uncommitted(member(client).max_poll_interval(Duration::from_secs(2))).await;
    for _ in 0..2 {
        sleep(Duration::from_secs(4)).await;
        assert_eq!(read(&mut consumer, 10).await[0].1, 0);
    }
    sleep(Duration::from_secs(4)).await;
    let error = consumer.poll(10, PATIENCE).await.unwrap_err();
    assert!(error.is_retriable() && *error.kind() == ErrorKind::Rebalanced, "{error}");
    assert!(error.to_string().starts_with("offsets 0 to 9 of t-0"), "{error}");
    assert!(error.to_string().contains("max_poll_interval"), "{error}");
    assert_eq!(read(&mut consumer, 10).await[0].1, 0);
    sleep(Duration::from_secs(4)).await;
    let error = consumer.close().await.unwrap_err();
    assert!(error.to_string().starts_with("offsets 0 to 9 of t-0"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_removal_is_a_value_and_becomes_an_error_only_if_the_same_records_keep_coming() {
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[100]);
    let mut consumer = with_uncommitted(member(client)).await;
    for _ in 0..2 {
        broker.expel();
        sleep(Duration::from_millis(100)).await;
        assert_eq!(read(&mut consumer, 10).await[0].1, 0);
        let [lost] = &consumer.take_lost_progress()[..] else { panic!("one partition was lost") };
        assert_eq!((&lost.partition, &lost.offsets), (&tp("t", 0), &(0..10)));
    }
    broker.expel();
    sleep(Duration::from_millis(100)).await;
    assert_eq!(consumer.poll(10, PATIENCE).await.unwrap_err().kind(), &ErrorKind::Rebalanced);
    read(&mut consumer, 10).await;
    consumer.close().await.expect("the group has everything by now");
}

#[tokio::test(start_paused = true)]
async fn a_commit_that_fails_without_a_caller_is_reported() {
    for is_rebalance in [false, true] {
        let (broker, _server, client) = Broker::start();
        broker.create("t", &[10]);
        let builder = member(client).auto_commit(is_rebalance).assignors([Assignor::Range]);
        let mut consumer = with_uncommitted(builder).await;
        broker.inject("offset_commit", Fault::Refuse(ErrorCode::AccessDenied));
        if is_rebalance {
            consumer.subscribe(["t"]).unwrap();
            sleep(Duration::from_millis(100)).await;
            assert_eq!(read(&mut consumer, 1).await[0].1, 0);
        } else {
            consumer.commit_async().unwrap();
            sleep(Duration::from_millis(100)).await;
        }
        let [lost] = &consumer.take_lost_progress()[..] else { panic!("one commit was lost") };
        assert!(lost.offsets == (0..10) && lost.cause.is_access_denied(), "{lost}");
        assert!(consumer.close().await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn two_seeks_do_not_commit_past_the_first_failed_record() {
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[10]);
    let mut consumer = member(client).acknowledge_records(true).build().unwrap();
    consumer.subscribe(["t"]).unwrap();
    let records = consumer.poll(10, PATIENCE).await.unwrap();
    for record in &records {
        match record.offset {
            3 | 5 => consumer.seek(&tp("t", 0), OffsetSpec::Offset(record.offset)).unwrap(),
            _ => consumer.acknowledge(record),
        }
    }
    for record in consumer.poll(10, PATIENCE).await.unwrap() {
        consumer.acknowledge(&record);
    }
    sleep(Duration::from_millis(100)).await;
    assert_eq!(consumer.take_lost_progress()[0].offsets.start, 3, "automatic commits report it");
    let error = consumer.commit().await.unwrap_err();
    assert_eq!(error.kind(), &ErrorKind::Unacknowledged { partition: tp("t", 0), offset: 3 });
    assert!(error.to_string().contains("acknowledge_offset(&partition, 3)"), "{error}");
    assert_eq!(broker.committed("t", 0), Some(3));
    consumer.acknowledge_offset(&tp("t", 0), 3);
    consumer.close().await.unwrap();
    assert_eq!(broker.committed("t", 0), Some(10));
}

#[tokio::test(start_paused = true)]
async fn a_slow_worker_behind_a_seek_is_reported_and_fails_no_commit() {
    for to in [OffsetSpec::Offset(3), OffsetSpec::Offset(5), OffsetSpec::Latest] {
        let (broker, _server, client) = Broker::start();
        broker.create("t", &[10]);
        let builder = member(client).auto_commit(false).max_poll_interval(Duration::from_secs(15));
        let mut consumer = builder.acknowledge_records(true).build().unwrap();
        consumer.subscribe(["t"]).unwrap();
        let records = consumer.poll(5, PATIENCE).await.unwrap();
        consumer.seek(&tp("t", 0), to).unwrap();
        for record in &records[..2] {
            consumer.acknowledge(record);
            consumer.commit().await.unwrap();
            assert_eq!(broker.committed("t", 0), Some(record.offset + 1));
        }
        assert!(consumer.take_lost_progress().is_empty());

        let left_behind = ErrorKind::Unacknowledged { partition: tp("t", 0), offset: 2 };
        sleep(Duration::from_secs(11)).await;
        consumer.commit().await.unwrap();
        assert_eq!(consumer.take_lost_progress()[0].cause.kind(), &left_behind);
        consumer.pause(&tp("t", 0)).unwrap();
        assert!(consumer.poll(1, Duration::from_secs(5)).await.unwrap().is_empty());
        // The worker has taken longer than `max_poll_interval`.
        consumer.commit().await.unwrap();
        assert_eq!(broker.committed("t", 0), Some(2));
        assert_eq!(consumer.close().await.unwrap_err().kind(), &left_behind);
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_partition_is_listed_until_it_is_read_again() {
    for code in [ErrorCode::AccessDenied, ErrorCode::InvalidRequest] {
        let (broker, _server, client) = Broker::start();
        broker.create("t", &[10]);
        let mut consumer = with_uncommitted(member(client)).await;
        broker.state.lock().fetch_refusal = Some(code);
        assert_eq!(consumer.poll(1, PATIENCE).await.unwrap_err().code(), Some(code));
        broker.set_end("t", 0, 11);
        assert!(consumer.poll(1, Duration::from_secs(5)).await.unwrap().is_empty());
        assert_eq!(consumer.stopped()[&tp("t", 0)].code(), Some(code));

        broker.state.lock().fetch_refusal = None;
        if code != ErrorCode::AccessDenied {
            consumer.seek(&tp("t", 0), OffsetSpec::Offset(10)).unwrap();
        }
        assert_eq!(read(&mut consumer, 1).await[0].1, 10);
        assert!(consumer.stopped().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_denied_lookup_of_the_committed_offset_is_tried_again() {
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[10]);
    broker.inject("offset_fetch", Fault::Refuse(ErrorCode::AccessDenied));
    let mut consumer = member(client).build().unwrap();
    consumer.subscribe(["t"]).unwrap();
    assert!(consumer.poll(1, PATIENCE).await.unwrap_err().is_access_denied());
    assert_eq!(read(&mut consumer, 10).await[0].1, 0);
}

#[tokio::test(start_paused = true)]
async fn a_member_leaves_although_its_coordinator_moves() {
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[10]);
    let consumer = with_uncommitted(member(client)).await;
    broker.inject("leave_group", Fault::Refuse(ErrorCode::NotCoordinator));
    consumer.close().await.unwrap();
    assert!(broker.state.lock().calls.iter().any(|call| call == "leave m-1"));
}

/// Lets time pass without a turn of the scheduler, as a computation does.
fn compute(millis: u64) {
    let _ = tokio::time::advance(Duration::from_millis(millis)).now_or_never();
}

#[tokio::test(start_paused = true)]
async fn work_on_the_only_thread_does_not_cost_the_membership() {
    for (millis, batch) in [(20, 1), (100, 1), (1000, 1), (100, 10)] {
        let (broker, _server, client) = Broker::start();
        broker.create("t", &[5000]);
        let builder = client.build().unwrap().consumer().group("g");
        let mut consumer = builder.auto_offset_reset(AutoOffsetReset::Earliest).build().unwrap();
        consumer.subscribe(["t"]).unwrap();
        let mut next = 0;
        while next < 60_000 / millis {
            let records = match batch {
                1 => vec![consumer.recv().await.unwrap().unwrap()],
                _ => consumer.poll(batch, PATIENCE).await.unwrap(),
            };
            for record in records {
                assert_eq!(record.offset as u64, next, "{millis} ms for each record");
                next += 1;
                compute(millis);
            }
        }
        assert_eq!(consumer.statistics().rebalances, 1);
        assert!(broker.committed("t", 0).unwrap() as u64 >= 45_000 / millis);
    }
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_yields_by_itself_gets_buffered_records_without_waiting() {
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[100]);
    let mut consumer = with_uncommitted(member(client)).await;
    for _ in 0..40 {
        sleep(Duration::from_millis(10)).await;
        assert!(consumer.recv().now_or_never().is_some());
        compute(10);
        assert_eq!(consumer.poll(1, Duration::ZERO).await.unwrap().len(), 1);
    }
}

/// Returns an eager member that has handed out ten records, of which it returns the unacknowledged 3, 4 and 6.
async fn with_workers(builder: ConsumerBuilder) -> (Consumer, Vec<ConsumerRecord>) {
    let mut consumer = builder.assignors([Assignor::Range]).acknowledge_records(true).build().unwrap();
    consumer.subscribe(["t"]).unwrap();
    let records = consumer.poll(10, PATIENCE).await.unwrap();
    let (open, done): (Vec<_>, Vec<_>) =
        records.into_iter().partition(|record| [3, 4, 6].contains(&record.offset));
    done.iter().for_each(|record| consumer.acknowledge(record));
    (consumer, open)
}

/// Acknowledges records until no more come, and returns their offsets.
async fn acknowledge_rest(consumer: &mut Consumer) -> Vec<i64> {
    let mut offsets = Vec::new();
    while let Some(record) = consumer.poll(1, Duration::from_secs(1)).await.unwrap().pop() {
        consumer.acknowledge(&record);
        offsets.push(record.offset);
    }
    offsets
}

#[tokio::test(start_paused = true)]
async fn two_seeks_after_a_rebalance_do_not_commit_past_the_first_failed_record() {
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[10]);
    let (mut consumer, open) = with_workers(member(client)).await;
    consumer.subscribe(["t"]).unwrap();
    assert_eq!(consumer.poll(1, PATIENCE).await.unwrap()[0].offset, 3);
    consumer.acknowledge(&open[0]);
    for failed in &open[1..] {
        consumer.seek(&tp("t", 0), OffsetSpec::Offset(failed.offset)).unwrap();
    }
    assert_eq!(acknowledge_rest(&mut consumer).await, [6, 7, 8, 9]);
    let left_behind = ErrorKind::Unacknowledged { partition: tp("t", 0), offset: 4 };
    assert_eq!(consumer.commit().await.unwrap_err().kind(), &left_behind);
    assert_eq!(consumer.close().await.unwrap_err().kind(), &left_behind);
    assert_eq!(broker.committed("t", 0), Some(4));
}

/// Seeks to the offset that the application has stored, if there is one.
struct SeeksWhenAssigned(Arc<Mutex<Option<i64>>>);

#[async_trait]
impl RebalanceListener for SeeksWhenAssigned {
    async fn on_assigned(&self, consumer: &ConsumerHandle, partitions: &[TopicPartition]) {
        if let Some(offset) = *self.0.lock() {
            consumer.seek(&partitions[0], OffsetSpec::Offset(offset)).unwrap();
            assert_eq!(consumer.position(&partitions[0]), Some(offset));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn records_of_cancelled_workers_hold_nothing_back_when_their_partition_returns() {
    for (group_offset, seeks) in [(1, false), (4, false), (5, true), (8, false), (8, true)] {
        let (broker, _server, client) = Broker::start();
        broker.create("t", &[10]);
        let stored = Arc::new(Mutex::new(None));
        let builder = member(client).auto_commit(false).rebalance_listener(SeeksWhenAssigned(stored.clone()));
        let (mut consumer, _) = with_workers(builder).await;
        *stored.lock() = seeks.then_some(group_offset);
        broker.expel();
        broker.set_committed("t", 0, group_offset);
        assert_eq!(acknowledge_rest(&mut consumer).await, Vec::from_iter(group_offset..10));
        consumer.commit().await.unwrap();
        consumer.close().await.unwrap();
        assert_eq!(commits(&broker), [10]);
    }
}

/// Starts each assignment but the first at a position that the application has chosen.
struct ChoosesStart {
    start: OffsetSpec,
    leader_epoch: Option<i32>,
    assignments: Mutex<u32>,
}

#[async_trait]
impl RebalanceListener for ChoosesStart {
    async fn on_assigned(&self, consumer: &ConsumerHandle, partitions: &[TopicPartition]) {
        *self.assignments.lock() += 1;
        if *self.assignments.lock() == 1 {
            return;
        }
        if let OffsetSpec::Offset(offset) = self.start {
            let start =
                OffsetAndMetadata { leader_epoch: self.leader_epoch, ..OffsetAndMetadata::new(offset) };
            consumer.seek_to(&partitions[0], &start).unwrap();
        } else {
            consumer.seek(&partitions[0], self.start).unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_listener_may_start_after_the_records_of_cancelled_workers() {
    for (start, leader_epoch, first) in [
        (OffsetSpec::Offset(5), None, 5),
        (OffsetSpec::Offset(8), Some(1), 8),
        (OffsetSpec::Latest, None, 10),
        (OffsetSpec::Earliest, None, 0),
    ] {
        let (broker, _server, client) = Broker::start();
        broker.create("t", &[10]);
        let listener = ChoosesStart { start, leader_epoch, assignments: Mutex::new(0) };
        let (mut consumer, _) =
            with_workers(member(client).auto_commit(false).rebalance_listener(listener)).await;
        consumer.subscribe(["t"]).unwrap();
        assert_eq!(acknowledge_rest(&mut consumer).await, Vec::from_iter(first..10));
        consumer.commit().await.unwrap();
        assert_eq!(broker.committed("t", 0), Some(10), "{start:?}");
        consumer.close().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn the_records_after_the_start_that_a_listener_chooses_stay_open() {
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[10]);
    let stored = Arc::new(Mutex::new(None));
    let builder = member(client).auto_commit(false).rebalance_listener(SeeksWhenAssigned(stored.clone()));
    let (mut consumer, _open) = with_workers(builder).await;
    *stored.lock() = Some(4);
    consumer.subscribe(["t"]).unwrap();
    let again = consumer.poll(1, PATIENCE).await.unwrap();
    consumer.acknowledge(&again[0]);
    consumer.seek(&tp("t", 0), OffsetSpec::Offset(8)).unwrap();
    assert_eq!(acknowledge_rest(&mut consumer).await, [8, 9]);
    consumer.commit().await.unwrap();
    assert_eq!(broker.committed("t", 0), Some(6));
}

#[tokio::test(start_paused = true)]
async fn open_records_of_a_deleted_topic_hold_nothing_back_in_its_successor() {
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[10]);
    let (mut consumer, _) = with_workers(member(client).auto_commit(false)).await;
    broker.create("t", &[2]);
    assert_eq!(acknowledge_rest(&mut consumer).await, [0, 1]);
    broker.set_end("t", 0, 10);
    consumer.seek(&tp("t", 0), OffsetSpec::Offset(10)).unwrap();
    consumer.commit().await.unwrap();
    assert_eq!(broker.committed("t", 0), Some(10));
}

#[tokio::test(start_paused = true)]
async fn a_replay_that_retention_overtakes_reports_the_skipped_offsets() {
    for (reset, next) in [(AutoOffsetReset::Latest, 1000), (AutoOffsetReset::Earliest, 200)] {
        for has_group in [true, false] {
            let (broker, _server, client) = Broker::start();
            broker.create("t", &[1000]);
            let builder = client.build().unwrap().consumer().auto_offset_reset(reset);
            let mut consumer = if has_group { builder.group("g") } else { builder }.build().unwrap();
            consumer.assign([tp("t", 0)]).unwrap();
            consumer.seek(&tp("t", 0), OffsetSpec::Earliest).unwrap();
            read(&mut consumer, 1).await;
            // A pause drops the records that were fetched ahead.
            consumer.pause(&tp("t", 0)).unwrap();
            broker.state.lock().log_start = 200;
            consumer.resume(&tp("t", 0)).unwrap();
            assert_eq!(acknowledge_rest(&mut consumer).await, Vec::from_iter(next..1000));

            let handle = consumer.handle();
            consumer.close().await.unwrap();
            let [lost] = &handle.take_lost_progress()[..] else { panic!("one range was skipped") };
            assert_eq!(lost.offsets, 1..next);
            assert!(matches!(lost.cause.kind(), ErrorKind::OffsetOutOfRange { log_start_offset: 200, .. }));
            assert!(lost.to_string().contains("of t-0 were skipped"), "{lost}");
            assert!(handle.take_lost_progress().is_empty());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_commit_whose_caller_is_idle_or_cancelled_holds_up_no_other_commit() {
    for (is_chosen, is_cancelled) in [(false, false), (false, true), (true, false), (true, true)] {
        let (broker, _server, client) = Broker::start();
        broker.create("t", &[100]);
        let mut consumer = with_uncommitted(member(client).auto_commit(false)).await;
        let handle = consumer.handle();
        let offsets = BTreeMap::from([(tp("t", 0), OffsetAndMetadata::new(5))]);
        let mut first =
            if is_chosen { handle.commit_offsets(&offsets).boxed() } else { handle.commit().boxed() };
        assert!((&mut first).now_or_never().is_none());
        let first = (!is_cancelled).then_some(first);

        read(&mut consumer, 10).await;
        timeout(Duration::from_secs(1), consumer.commit()).await.unwrap().unwrap();
        if let Some(first) = first {
            first.await.unwrap();
        }
        assert_eq!(broker.committed("t", 0), Some(20));
    }
}

#[tokio::test(start_paused = true)]
async fn a_commit_that_waits_for_its_turn_leaves_out_the_records_handed_out_meanwhile() {
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[100]);
    let mut consumer = with_uncommitted(member(client).auto_commit(false)).await;
    let go = Arc::new(Notify::new());
    broker.inject("offset_commit", Fault::Wait(go.clone()));
    consumer.commit_async().unwrap();
    sleep(Duration::from_millis(20)).await;
    let handle = consumer.handle();
    let mut waiting = handle.commit().boxed();
    assert!((&mut waiting).now_or_never().is_none());
    read(&mut consumer, 10).await;
    go.notify_one();
    waiting.await.unwrap();
    assert_eq!(broker.committed("t", 0), Some(10));
}
