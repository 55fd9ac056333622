//! Queues with transactions, deduplication, compaction, retention, tiers, ACLs and quotas.

use super::*;
use crate::secured::{ADMIN, admin, on_a_secured_node};
use strandline_client::queue::JobAction;
use strandline_client::{AclOperation, AclResource, AclRule, Credentials, Quota, QuotaName};
use strandline_metrics::{Format, Page, Source};

#[test]
fn a_group_waits_for_open_transactions_and_skips_aborted_ones_unless_it_reads_uncommitted() {
    let fixture = QueueFixture::new(1, 1, &[DELAYS], &[]);
    block_on(async {
        let producer = fixture.client.producer().transactional_id("p").build().unwrap();
        for (commits, expected) in [(false, &["plain"][..]), (true, &["now", "plain", "later"])] {
            let transaction = producer.begin().await.unwrap();
            for record in [record("now"), record("later").deliver_at_ms(wall_clock_ms() + 2000)] {
                transaction.send_with_handle(record).await.unwrap().await.unwrap();
            }
            fixture.send([record("plain")]).await;
            assert_eq!(fixture.receive(10, SECOND).await, []);
            let end = async { if commits { transaction.commit().await } else { transaction.abort().await } };
            let (records, ended) = tokio::join!(fixture.drain(), end);
            ended.unwrap();
            assert_eq!(values(&records), expected);
        }
        assert_eq!((fixture.describe().await.start_offset, fixture.status().await.lag), (8, 0));

        fixture.configure(&[("share.isolation.level", "read_uncommitted")]).await.unwrap();
        fixture.client.admin().reset_queue("g", [(first_partition(), 0)].into()).await.unwrap();
        assert_eq!(fixture.drain().await.len(), 6, "all but the markers");
    });
}

#[test]
fn the_source_offset_as_idempotency_key_writes_each_result_once() {
    let mut fixture = QueueFixture::new(3, 1, &[], &[]);
    block_on(async {
        fixture.create("results", 1, &[("dedup.key", "header:source")]).await;
        fixture.send(["a", "b", "c"].map(record)).await;
        let result = |locked: &LockedRecord| {
            let source = format!("{}-{}", locked.record.partition, locked.record.offset);
            Record::to("results").value(value(&locked.record).to_uppercase()).header("source", source)
        };
        fixture.send(fixture.receive(2, SECOND).await.iter().map(result)).await;
        fixture.kill_leader().await;
        let again = fixture.receive(3, 5 * SECOND).await;
        assert_eq!(values(&again), ["a", "b", "c"]);
        fixture.send(again.iter().map(result)).await;
        assert_eq!(fixture.read("results").await.iter().map(value).collect::<Vec<_>>(), ["A", "B", "C"]);
    });
}

#[test]
fn records_that_compaction_removes_are_finished_whether_open_or_unread() {
    let compacted =
        [("cleanup.policy", "compact"), ("segment.ms", "500"), ("min.cleanable.dirty.ratio", "0.01")];
    let mut fixture = QueueFixture::new(1, 1, &compacted, &[ORDERED]);
    block_on(async {
        fixture.send([record("open").key("a"), record("kept").key("b")]).await;
        fixture.acknowledge_all(&fixture.receive(2, SECOND).await, Outcome::Release).await;
        for (value, key) in [("unread", "a"), ("latest", "a"), ("last", "c")] {
            sleep(SECOND).await;
            fixture.send([record(value).key(key)]).await;
        }
        sleep(3 * SECOND).await;
        assert_eq!(fixture.read("t").await.iter().map(value).collect::<Vec<_>>(), ["kept", "latest", "last"]);
    });
    // The leader may still deliver an open record from its cache.
    fixture.nodes[0].stop();
    let view = fixture.nodes[0].start_observed();
    block_on(async {
        let mut records = fixture.drain().await;
        records.sort_by_key(|locked| locked.record.offset);
        assert_eq!(values(&records), ["kept", "latest", "last"]);
        assert_eq!(fixture.describe().await.start_offset, 5);
        let page = Page::of([&view.get().unwrap().metrics(9) as &dyn Source]).render(Format::accepted(None));
        assert!(page.contains("event=\"removed\"} 2\n"), "{page}");
        let topic = NewTopic::new("u").config("cleanup.policy", "compact").config(DELAYS.0, DELAYS.1);
        refused(fixture.client.admin().create_topic(topic).await, Reason::InvalidConfig, "compact");
    });
}

#[test]
fn deleted_records_are_finished_in_every_state() {
    let fixture = QueueFixture::new(1, 1, &[DELAYS], &[]);
    block_on(async {
        fixture.send([record("delayed").deliver_at_ms(wall_clock_ms() + 600_000)]).await;
        fixture.send(["locked", "in backoff", "available", "kept"].map(record)).await;
        let held = fixture.receive(2, SECOND).await;
        fixture.acknowledge(&held[1], Outcome::ReleaseAfter(600 * SECOND)).await.unwrap();
        fixture.client.admin().delete_records(&first_partition(), Some(4)).await.unwrap();
        fixture.acknowledge(&held[0], Outcome::Accept).await.unwrap();
        assert_eq!(values(&fixture.drain().await), ["kept"]);
        assert_eq!((fixture.describe().await.start_offset, fixture.status().await.lag), (5, 0));
    });
}

#[test]
fn deleted_records_are_counted_unless_they_were_finished() {
    let mut fixture = QueueFixture::new(1, 1, &[], &[]);
    fixture.nodes[0].stop();
    let view = fixture.nodes[0].start_observed();
    block_on(async {
        fixture.send(["finished", "in backoff"].map(record)).await;
        for outcome in [Outcome::Accept, Outcome::ReleaseAfter(600 * SECOND)] {
            fixture.acknowledge(&fixture.one().await, outcome).await.unwrap();
        }
        fixture.send(["unread", "kept"].map(record)).await;
        fixture.client.admin().delete_records(&first_partition(), Some(3)).await.unwrap();
        assert_eq!(values(&fixture.drain().await), ["kept"]);
        let page = Page::of([&view.get().unwrap().metrics(9) as &dyn Source]).render(Format::accepted(None));
        assert!(page.contains("event=\"removed\"} 2\n"), "{page}");
    });
}

#[test]
fn retention_waits_for_the_longest_delay_and_not_for_a_group() {
    let topic = [("retention.ms", "1000"), ("segment.ms", "500"), ("delivery.delay.max.ms", "5000")];
    let fixture = QueueFixture::new(1, 1, &topic, &[]);
    block_on(async {
        fixture.send([record("delayed").deliver_at_ms(wall_clock_ms() + 5000)]).await;
        fixture.acknowledge(&fixture.one().await, Outcome::Release).await.unwrap();
        fixture.send([record("unread")]).await;
        sleep(9 * SECOND).await;
        assert_eq!((fixture.read("t").await, fixture.status().await.lag), (vec![], 0));
        fixture.send([record("new")]).await;
        assert_eq!(values(&fixture.drain().await), ["new"]);
        assert_eq!(fixture.describe().await.start_offset, 3);
    });
}

#[test]
fn open_jobs_in_a_failing_bucket_do_not_stop_local_ones() {
    use crate::common::tiered::{LOCAL_START, TIERED, on_tiered_cluster};
    on_tiered_cluster(3, async |side, bucket| {
        let fixture = QueueFixture { nodes: Vec::new(), client: side.sdk() };
        let topic = NewTopic::new("t").partitions(1).replication_factor(3);
        let topic = TIERED.iter().fold(topic, |topic, (key, value)| topic.config(*key, *value));
        fixture.client.admin().create_topic(topic).await.unwrap();
        side.fill("t", 0, 6).await;
        let held = [fixture.one().await, fixture.one().await];
        fixture.drain().await;
        fixture.acknowledge(&held[0], Outcome::ReleaseAfter(900 * SECOND)).await.unwrap();
        fixture.acknowledge(&held[1], Outcome::Release).await.unwrap();
        side.await_offset("t", 0, LOCAL_START, 6).await;
        sleep(3 * SECOND).await;
        bucket.set_outage(true);
        let to = (fixture.leader().await as u64 + 1) % 3 + 1;
        fixture.client.admin().move_leadership(&first_partition(), Some(to)).await.unwrap();
        fixture.send([record("local")]).await;
        assert_eq!(values(&[fixture.one().await]), ["local"]);
        let hold = fixture.status().await.holds.remove(0);
        assert_eq!((&*hold.cause, hold.records), ("unreadable", 1));
        bucket.set_outage(false);
        assert_eq!(fixture.one().await.record.offset, 1);
    });
}

#[test]
fn receiving_and_acknowledging_need_read_on_group_and_topic_and_a_receipt_grants_nothing() {
    on_a_secured_node(
        |_| {},
        async |node| {
            assert_eq!(admin(node).await.create_topic("t", 1, &[]).await, 0);
            let log_in = |user: &str| {
                builder(std::slice::from_ref(node))
                    .credentials(Credentials::password(user, ADMIN))
                    .build()
                    .unwrap()
            };
            let fixture = QueueFixture { nodes: Vec::new(), client: log_in("admin") };
            let admin = fixture.client.admin();
            let read = AclOperation::Read;
            let describe = AclOperation::Describe;
            for (user, topic, group) in
                [("both", read, read), ("topic", read, describe), ("group", describe, read)]
            {
                admin.add_user(user, ADMIN).await.unwrap();
                let rules = [
                    AclRule::allow(user, topic, AclResource::Topic, "t"),
                    AclRule::allow(user, group, AclResource::Group, "g"),
                ];
                admin.add_acls(&rules).await.unwrap();
            }
            fixture.send(["a", "b"].map(record)).await;
            let job = next(&mut log_in("both").queue("t", "g").await.unwrap()).await;
            for user in ["topic", "group"] {
                let client = log_in(user);
                let accept = vec![(job.receipt().clone(), Outcome::Accept)];
                let denied = |result: Result<()>| refused(result, Reason::AccessDenied, user);
                denied(client.queue("t", "g").await.map(drop));
                denied(client.receive("t", "g", ReceiveOptions::default()).await.map(drop));
                denied(client.acknowledge("t", "g", accept).await.remove(0));
                denied(
                    client.admin().settle_job("g", &first_partition(), 1, JobAction::Accept).await.map(drop),
                );
                denied(client.admin().reset_queue("g", [(first_partition(), 2)].into()).await);
                denied(client.admin().import_queue("g", admin.export_queue("g").await.unwrap()).await);
            }
            let worker = log_in("both").admin();
            for result in [
                worker.alter_group_configs("g", map(&[ORDERED]), Vec::new()).await,
                worker.create_queue("g", map(&[ORDERED])).await,
                worker.group_configs("g").await.map(drop),
                worker.delete_queue_offsets("g", vec!["t".into()]).await,
                worker.delete_queue("g").await,
                worker.describe_queue("other").await.map(drop),
                worker.export_queue("other").await.map(drop),
            ] {
                refused(result, Reason::AccessDenied, "both");
            }
            let status = fixture.status().await;
            assert_eq!((status.locked, status.available), (1, 1));
            job.accept().await.unwrap();
        },
    );
}

#[test]
fn a_worker_over_its_quota_waits_before_its_locks_begin() {
    let fixture = QueueFixture::new(3, 3, &[], &[SHORT_LOCKS]);
    block_on(async {
        let limits = [("consumer_byte_rate".to_owned(), 50_000)].into();
        let quota = Quota { user: None, client_id: Some(QuotaName::Named("slow".into())), limits };
        fixture.client.admin().set_quota(&quota).await.unwrap();
        for _ in 0..5 {
            fixture.send([record("x".repeat(100_000)).partition(0)]).await;
        }
        let slow = builder(&fixture.nodes).client_id("slow").build().unwrap();
        let mut queue = slow.queue("t", "g").await.unwrap();
        let began = Instant::now();
        for _ in 0..4 {
            let job = next(&mut queue).await;
            assert_eq!((job.deliveries(), fixture.status().await.locked), (1, 1));
            timeout(100 * MS, job.accept()).await.unwrap().unwrap();
        }
        assert!((4500..7000).contains(&began.elapsed().as_millis()), "{:?}", began.elapsed());
        assert!(timeout(100 * MS, queue.next()).await.is_err());
        assert_eq!(fixture.receive(1, Duration::ZERO).await.len(), 1, "others are not throttled");
    });
}
