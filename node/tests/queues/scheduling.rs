//! The reasons why a record is not available: backoff, its key, its time, and the limits.

use super::*;
use std::time::SystemTime;

#[test]
fn the_backoff_doubles_up_to_its_maximum_and_the_last_release_ends_the_record() {
    let backoff = [("share.retry.backoff.ms", "500"), ("share.retry.backoff.max.ms", "2000")];
    let fixture = QueueFixture::new(1, 1, &[], &backoff);
    block_on(async {
        fixture.send([record("a")]).await;
        let mut queue = fixture.queue().await;
        let mut job = next(&mut queue).await;
        for pause_ms in [500, 1000, 2000, 2000] {
            let released = Instant::now();
            job.release().await.unwrap();
            let status = fixture.status().await;
            assert_eq!((status.backoff, status.locked), (1, 0));
            job = next(&mut queue).await;
            let took_ms = released.elapsed().as_millis();
            assert!((pause_ms * 3 / 4..pause_ms * 4 / 3).contains(&took_ms), "{took_ms} for {pause_ms}");
        }
        assert_eq!(job.deliveries(), 5);
        job.release().await.unwrap();
        assert_eq!(
            (fixture.receive(1, 4 * SECOND).await, fixture.describe().await.start_offset),
            (vec![], 1)
        );
    });
}

#[test]
fn a_last_delivery_is_alone_and_leads_to_a_dead_letter_as_a_rejection_does() {
    let fixture = QueueFixture::new(3, 1, &[], &[SHORT_LOCKS, ("share.delivery.count.limit", "2")]);
    block_on(async {
        fixture.create("dlq.t", 1, &[("errors.deadletterqueue.group.enable", "true")]).await;
        let letters = [
            ("errors.deadletterqueue.topic.name", "dlq.t"),
            ("errors.deadletterqueue.copy.record.enable", "true"),
        ];
        fixture.configure(&letters).await.unwrap();
        fixture.send(["rejected", "poison", "neighbour"].map(record)).await;
        next(&mut fixture.queue().await).await.reject(&"€".repeat(500)).await.unwrap();
        assert_eq!(values(&fixture.receive(10, SECOND).await), ["poison", "neighbour"]);
        assert_eq!(values(&fixture.receive(10, 2 * SECOND).await), ["poison"]);
        assert_eq!(values(&fixture.drain().await), ["neighbour"]);
        let letters = fixture.read("dlq.t").await;
        assert_eq!(letters.iter().map(value).collect::<Vec<_>>(), ["rejected", "poison"]);
        let reason = letters[0].headers.iter().find(|header| header.key == "__dlq.errors.message").unwrap();
        assert_eq!(reason.value, Some("€".repeat(85).into()));
        assert_eq!(fixture.describe().await.start_offset, 3);
    });
}

#[test]
fn a_record_waits_for_the_earlier_ones_of_its_key_also_during_their_backoff() {
    let fixture = QueueFixture::new(1, 1, &[], &[ORDERED]);
    block_on(async {
        fixture.send(["a1", "a2", "b1", "a3", "b2"].map(|value| record(value).key(&value[..1]))).await;
        fixture.send(["free1", "free2"].map(record)).await;
        let mut queue = fixture.queue().await;
        let a1 = next(&mut queue).await;
        let others = fixture.receive(10, SECOND).await;
        assert_eq!(values(&others), ["b1", "free1", "free2"]);
        let released = Instant::now();
        a1.release_after(4 * SECOND).await.unwrap();
        fixture.acknowledge_all(&others, Outcome::Reject("no".into())).await;
        assert_eq!(values(&fixture.drain().await), ["b2"]);
        for expected in ["a1", "a2", "a3"] {
            let records = fixture.receive(10, 5 * SECOND).await;
            assert_eq!(values(&records), [expected]);
            assert!((4000..4100).contains(&released.elapsed().as_millis()), "{:?}", released.elapsed());
            fixture.acknowledge_all(&records, Outcome::Accept).await;
        }
    });
}

#[test]
fn delayed_records_come_at_their_times_and_hold_nothing_back() {
    let fixture = QueueFixture::new(1, 1, &[DELAYS], &[ORDERED]);
    block_on(async {
        let start = wall_clock_ms();
        let at = |delay: i64| SystemTime::UNIX_EPOCH + Duration::from_millis((start + delay) as u64);
        let delayed = |delay| record(delay).key("k").deliver_at_ms(0).deliver_at(at(delay));
        fixture.send([6000, 4000, -1000, 5000].map(delayed)).await;
        assert_eq!(values(&fixture.drain().await), ["-1000"]);
        assert_eq!((fixture.read("t").await.len(), fixture.status().await.delayed), (4, 3));
        fixture.send([delayed(3500)]).await;
        for delay in [3500, 4000, 5000, 6000] {
            let locked = fixture.one().await;
            let late = wall_clock_ms() - start - delay;
            assert!(
                value(&locked.record) == delay.to_string() && (0..20).contains(&late),
                "{late}: {locked:?}"
            );
            fixture.acknowledge(&locked, Outcome::Accept).await.unwrap();
        }
        fixture.send([delayed(100)]).await;
        assert_eq!(values(&fixture.drain().await), ["100"], "its time is before those that were delivered");
        assert_eq!(fixture.describe().await.start_offset, 6);
    });
}

#[test]
fn more_delayed_records_than_a_list_holds_take_no_room_in_the_progress() {
    let fixture = QueueFixture::new(1, 1, &[DELAYS], &[]);
    block_on(async {
        let due = wall_clock_ms() + 4000;
        fixture
            .send((0..12_000).map(|n| record(n).deliver_at_ms(due + n * 7 % 100)).chain([record("now")]))
            .await;
        assert_eq!(values(&fixture.drain().await), ["now"]);
        assert!(fixture.client.admin().export_queue("g").await.unwrap()[&first_partition()].len() < 100);
        sleep(SECOND).await;
        let mut offsets: Vec<_> = fixture.drain().await.iter().map(|locked| locked.record.offset).collect();
        offsets.sort_unstable();
        assert!(offsets.into_iter().eq(0..12_000));
    });
}

#[test]
fn a_malformed_or_distant_time_is_refused_and_the_producer_goes_on() {
    let fixture = QueueFixture::new(1, 1, &[DELAYS], &[]);
    block_on(async {
        let producer = fixture.client.producer().build().unwrap();
        let now = wall_clock_ms();
        for (wrong, words) in [
            (record("a").header("deliver-at", "tomorrow"), "tomorrow"),
            (record("a").deliver_at_ms(now / 1000), "seconds"),
            (record("a").deliver_at_ms(now + 7_200_000), "delivery.delay.max.ms"),
        ] {
            assert!(
                !refused(producer.send_and_wait(wrong).await, Reason::InvalidTimestamp, words).is_retriable()
            );
        }
        assert_eq!(producer.send_and_wait(record("b")).await.unwrap().offset, Some(0));
    });
}

#[test]
fn a_full_list_names_its_first_record_and_a_worker_waits_for_room() {
    let fixture = QueueFixture::new(1, 1, &[], &[ORDERED]);
    block_on(async {
        fixture.send((0..10_000).map(|n| record(n).key("hot")).chain([record("behind")])).await;
        let first = fixture.one().await;
        fixture.acknowledge(&first, Outcome::ReleaseAfter(8 * SECOND)).await.unwrap();
        let full = fixture.client.receive("t", "g", ReceiveOptions::default().max_wait(SECOND)).await;
        assert!(refused(full, Reason::QueueFull, "offset 0").is_retriable());
        assert_eq!(fixture.status().await.blocking_offset, Some(0));
        next(&mut fixture.queue().await).await.accept().await.unwrap();
        assert_eq!(values(&[fixture.one().await, fixture.one().await]), ["1", "behind"]);
    });
}

#[test]
fn the_limit_of_locks_holds_and_one_slow_record_stops_nothing() {
    let fixture = QueueFixture::new(1, 1, &[], &[("share.partition.max.record.locks", "100")]);
    block_on(async {
        fixture.send((0..11_000).map(record)).await;
        let held = fixture.receive(500, SECOND).await;
        assert_eq!((held.len(), fixture.receive(1, SECOND).await), (100, vec![]));
        fixture.acknowledge_all(&held[1..], Outcome::Accept).await;
        assert_eq!(fixture.drain().await.len(), 10_900);
        assert_eq!((fixture.describe().await.start_offset, fixture.status().await.lag), (0, 1));
    });
}
