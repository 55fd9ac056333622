//! `Queue` and `Job`. A round trip takes one simulated millisecond.

use super::*;
use futures::future::join_all;
use std::cell::RefCell;

#[test]
fn a_hundred_workers_get_each_record_once() {
    let fixture = QueueFixture::new(3, 6, &[], &[]);
    block_on(async {
        fixture.send((0..1200).map(|n| record(n).partition(n % 6))).await;
        let done = RefCell::new(BTreeMap::new());
        let began = Instant::now();
        let shares = join_all((0..100).map(async |_| {
            let mut queue = fixture.queue().await;
            let mut share = 0;
            while let Ok(job) = timeout(SECOND, queue.next()).await {
                let job = job.unwrap().unwrap();
                assert_eq!(job.deliveries(), 1);
                let value = value(job.record()).to_owned();
                job.accept().await.unwrap();
                assert_eq!(done.borrow_mut().insert(value, began.elapsed()), None);
                share += 1;
            }
            share
        }))
        .await;
        assert_eq!(done.borrow().len(), 1200);
        assert!(shares.iter().all(|share| *share >= 3), "{shares:?}");
        let took = done.take().into_values().max().unwrap();
        assert!(took < 400 * MS, "acknowledgements share their saves: {took:?}");
        let described = fixture.client.admin().describe_queue("g").await.unwrap();
        assert_eq!(described.partitions.iter().map(|p| p.start_offset).collect::<Vec<_>>(), [200; 6]);
    });
}

#[test]
fn a_waiting_worker_has_a_record_of_any_leader_as_soon_as_its_producer_has_the_response() {
    let fixture = QueueFixture::new(3, 3, &[], &[]);
    block_on(async {
        let mut queue = fixture.queue().await;
        let producer = fixture.client.producer().build().unwrap();
        for n in 0..12 {
            let send = async {
                sleep(n * 20 * MS).await;
                producer.send_and_wait(record(n).partition(n as i32 % 3)).await.unwrap();
                Instant::now()
            };
            let (sent, (job, received)) =
                tokio::join!(send, async { (next(&mut queue).await, Instant::now()) });
            assert!(n == 0 || received <= sent, "record {n} came {:?} later", received - sent);
            job.accept().await.unwrap();
        }
    });
}

#[test]
fn a_backlog_costs_one_round_trip_for_each_job_and_all_partitions_take_turns() {
    let fixture = QueueFixture::new(3, 6, &[], &[]);
    block_on(async {
        fixture.send((0..600).map(|n| record(n).partition(n % 6))).await;
        let mut queue = fixture.queue().await;
        let mut jobs = Vec::new();
        sleep(SECOND).await;
        let began = Instant::now();
        for _ in 0..60 {
            jobs.push(next(&mut queue).await);
        }
        assert!(began.elapsed() <= 70 * MS, "{:?}", began.elapsed());
        let described = fixture.client.admin().describe_queue("g").await.unwrap();
        let locked: Vec<_> = described.partitions.into_iter().map(|p| p.status.unwrap().locked).collect();
        assert!(locked.iter().sum::<u64>() == 60 && locked.iter().all(|count| *count >= 3), "{locked:?}");
        assert_eq!(queue.next_batch(25).await.unwrap().len(), 25);
    });
}

#[test]
fn records_of_several_leaders_at_once_leave_no_surplus_locked() {
    let fixture = QueueFixture::new(3, 3, &[], &[]);
    block_on(async {
        let mut queue = fixture.queue().await;
        for _ in 0..5 {
            let (job, ()) =
                tokio::join!(next(&mut queue), fixture.send((0..3).map(|n| record(n).partition(n))));
            let began = Instant::now();
            let others = [fixture.one().await, fixture.one().await];
            assert!(began.elapsed() < 20 * MS && others.iter().all(|locked| locked.deliveries == 1));
            fixture.acknowledge_all(&others, Outcome::Accept).await;
            job.accept().await.unwrap();
        }
    });
}

#[test]
fn a_job_keeps_its_lock_until_it_is_dropped() {
    let fixture = QueueFixture::new(1, 1, &[], &[SHORT_LOCKS]);
    block_on(async {
        fixture.send([record("a")]).await;
        let mut queue = fixture.queue().await;
        let job = next(&mut queue).await;
        assert_eq!(fixture.receive(1, 6 * SECOND).await, []);
        drop(job);
        queue.close().await;
        assert!(queue.next().await.unwrap().is_none());
        assert_eq!(fixture.receive(1, Duration::ZERO).await[0].deliveries, 2);
    });
}

#[test]
fn a_job_learns_that_its_lock_is_lost() {
    let fixture = QueueFixture::new(1, 1, &[], &[SHORT_LOCKS]);
    block_on(async {
        fixture.send([record("a")]).await;
        let job = next(&mut fixture.queue().await).await;
        assert!(timeout(2 * SECOND, job.lock_lost()).await.is_err());
        fixture.client.admin().reset_queue("g", [(first_partition(), 0)].into()).await.unwrap();
        assert_eq!(timeout(SECOND, job.lock_lost()).await.unwrap().reason(), Some(Reason::StaleReceipt));
        refused(job.accept().await, Reason::StaleReceipt, "reset");
        assert_eq!(fixture.one().await.deliveries, 1);
    });
}

#[test]
fn cancelled_calls_lose_no_record_and_count_no_delivery() {
    let fixture = QueueFixture::new(3, 3, &[], &[]);
    block_on(async {
        let mut queue = fixture.queue().await;
        assert!(timeout(50 * MS, queue.next()).await.is_err());
        fixture.send([record("for another worker")]).await;
        let records = fixture.receive(1, 500 * MS).await;
        assert_eq!(records[0].deliveries, 1);
        fixture.acknowledge_all(&records, Outcome::Accept).await;

        fixture.send((0..30).map(|n| record(n).partition(n % 3))).await;
        let mut count = 0;
        for _ in 0..300 {
            let options = ReceiveOptions::default().max_wait(SECOND);
            assert!(futures::poll!(Box::pin(fixture.client.receive("t", "g", options))).is_pending());
            sleep(3 * MS).await;
            if let std::task::Poll::Ready(job) = futures::poll!(Box::pin(queue.next())) {
                let job = job.unwrap().unwrap();
                assert_eq!(job.deliveries(), 1);
                assert!(futures::poll!(Box::pin(job.accept())).is_pending());
                count += 1;
            }
        }
        assert_eq!(count, 30);
        queue.close().await;
        let described = fixture.client.admin().describe_queue("g").await.unwrap();
        assert_eq!(described.partitions.iter().map(|p| p.start_offset).sum::<i64>(), 31);
    });
}

#[test]
fn a_waiting_worker_sees_added_partitions_and_the_deletion_of_its_topic() {
    let fixture = QueueFixture::new(3, 1, &[], &[("share.auto.offset.reset", "latest")]);
    block_on(async {
        fixture.send([record("before the group")]).await;
        let mut queue = builder(&fixture.nodes).build().unwrap().queue("t", "g").await.unwrap();
        let admin = fixture.client.admin();
        let began = Instant::now();
        let (job, ()) = tokio::join!(next(&mut queue), async {
            admin.add_partitions("t", 4).await.unwrap();
            fixture.send([record("added").partition(3)]).await;
        });
        assert!(value(job.record()) == "added" && began.elapsed() < SECOND);
        let (ended, deleted) = tokio::join!(timeout(5 * SECOND, queue.next()), admin.delete_topic("t"));
        deleted.unwrap();
        refused(ended.unwrap(), Reason::UnknownTopicOrPartition, "topic t");
        refused(timeout(5 * SECOND, job.accept()).await.unwrap(), Reason::UnknownTopicOrPartition, "topic t");
    });
}

#[test]
fn a_wait_ends_in_time_and_waiting_alone_locks_nothing() {
    let fixture = QueueFixture::new(3, 3, &[], &[]);
    block_on(async {
        fixture.queue().await;
        for wait in [Duration::ZERO, 300 * MS, 9 * SECOND] {
            let began = Instant::now();
            assert_eq!(fixture.receive(1, wait).await, []);
            // Nodes round a wait up by at most a tenth.
            assert!((wait..wait + wait / 10 + 10 * MS).contains(&began.elapsed()), "{:?}", began.elapsed());
        }
        let (records, ()) = tokio::join!(fixture.receive(0, Duration::MAX), fixture.send([record("a")]));
        assert_eq!(records, []);
        assert_eq!(fixture.receive(1, Duration::ZERO).await[0].deliveries, 1);
    });
}

#[test]
fn closing_the_stream_of_a_waiting_request_ends_it_at_once_and_without_an_error() {
    use futures::{StreamExt, stream};
    use strandline_wire::v1::{ReceiveRequest, queues_client::QueuesClient};
    let fixture = QueueFixture::new(1, 1, &[], &[]);
    block_on(async {
        fixture.queue().await;
        let request = ReceiveRequest {
            group: "g".into(),
            topic_id: fixture.client.known_topic("t").unwrap().id.0.as_bytes().to_vec().into(),
            partitions: vec![0],
            max_records: 1,
            max_wait_ms: 20_000,
            ..Default::default()
        };
        let mut stub = QueuesClient::new(crate::common::channel(&fixture.nodes[0].grpc()));
        let began = Instant::now();
        let requests = stream::iter([request]).chain(stream::pending()).take_until(sleep(SECOND));
        let responses = stub.receive(requests).await.unwrap().into_inner();
        assert_eq!(responses.map(Result::unwrap).collect::<Vec<_>>().await, [Default::default()]);
        assert!((1000..1010).contains(&began.elapsed().as_millis()), "{:?}", began.elapsed());
    });
}

#[test]
fn a_worker_asks_one_leader_at_a_time_also_if_all_are_slow() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, duplex, split};
    async fn connect_slowly(address: String) -> std::io::Result<Box<dyn Io>> {
        let (near, far) = duplex(1 << 16);
        let (mut from_node, mut to_node) = split(net::connect(&address)?);
        let (mut from_client, mut to_client) = split(far);
        tokio::spawn(async move { copy(&mut from_client, &mut to_node).await });
        tokio::spawn(async move {
            let mut bytes = vec![0; 1 << 16];
            while let Ok(count @ 1..) = from_node.read(&mut bytes).await {
                sleep(300 * MS).await;
                let _ = to_client.write_all(&bytes[..count]).await;
            }
        });
        Ok(Box::new(near))
    }
    let fixture = QueueFixture::new(3, 3, &[], &[]);
    block_on(async {
        fixture.send((0..30).map(|n| record(n).partition(n % 3))).await;
        let slow = builder(&fixture.nodes).connector(Arc::new(|address| Box::pin(connect_slowly(address))));
        let mut queue = slow.build().unwrap().queue("t", "g").await.unwrap();
        sleep(2 * SECOND).await;
        let _job = next(&mut queue).await;
        let described = fixture.client.admin().describe_queue("g").await.unwrap();
        assert_eq!(described.partitions.into_iter().map(|p| p.status.unwrap().locked).sum::<u64>(), 1);
    });
}
