//! Reads that take several turns, and acknowledgements that come after their lock.

use super::*;

#[test]
fn a_waiting_worker_gets_due_records_whose_keys_take_several_turns_to_read() {
    let fixture = QueueFixture::new(1, 1, &[DELAYS], &[ORDERED]);
    block_on(async {
        // Far more than the leader's cache of batches holds.
        let due_ms = wall_clock_ms() + 10_000;
        let large = |key: u32| record("x".repeat(600_000)).key(key.to_string()).deliver_at_ms(due_ms);
        fixture.send((0..50).map(large)).await;
        assert!(fixture.receive(1, SECOND).await.is_empty());
        sleep(10 * SECOND).await;
        assert_eq!(fixture.status().await.available, 50);
        let records = fixture.receive(100, 2 * SECOND).await;
        assert_eq!(records.first().map(|locked| locked.record.offset), Some(0));
    });
}

#[test]
fn a_renewal_at_a_new_leader_keeps_the_duration_that_the_worker_chose() {
    let mut fixture = QueueFixture::new(3, 1, &[], &[SHORT_LOCKS]);
    block_on(async {
        fixture.send([record("slow")]).await;
        let options = ReceiveOptions::default().lock(10 * SECOND).max_wait(5 * SECOND);
        let held = fixture.client.receive("t", "g", options).await.unwrap().remove(0);
        fixture.kill_leader().await;
        fixture.acknowledge(&held, Outcome::Renew).await.unwrap();
        assert_eq!(fixture.receive(1, 8 * SECOND).await, []);
        assert_eq!(fixture.one().await.deliveries, 2);
    });
}

#[test]
fn later_times_do_not_overtake_due_records_that_a_full_response_left_out() {
    let fixture = QueueFixture::new(1, 1, &[DELAYS], &[]);
    block_on(async {
        let due_ms = wall_clock_ms() + 3000;
        for n in 0..20 {
            fixture.send([record(n).deliver_at_ms(due_ms - n)]).await;
        }
        assert!(fixture.receive(1, SECOND).await.is_empty());
        sleep(3 * SECOND).await;
        let mut records = Vec::new();
        for _ in 0..4 {
            let options = ReceiveOptions::default().max_records(4).max_bytes(1).max_wait(SECOND);
            records.extend(fixture.client.receive("t", "g", options).await.unwrap());
        }
        assert_eq!(values(&records), ["16", "17", "18", "19"]);
    });
}

#[test]
fn records_of_one_batch_come_at_their_shuffled_times() {
    for group in [&[][..], &[ORDERED]] {
        let fixture = QueueFixture::new(1, 1, &[DELAYS], group);
        block_on(async {
            let start = wall_clock_ms() + 1000;
            let due_ms = |n: i64| start + n * 37 % 100 * 30;
            fixture.send((0..300i64).map(|n| record(n).key(n.to_string()).deliver_at_ms(due_ms(n)))).await;
            let mut offsets = Vec::new();
            while offsets.len() < 300 {
                let records = fixture.receive(10, 2 * SECOND).await;
                assert!(!records.is_empty());
                for record in records.iter().map(|locked| &locked.record) {
                    assert_eq!(value(record), record.offset.to_string());
                    assert!((0..100).contains(&(wall_clock_ms() - due_ms(record.offset))));
                    offsets.push(record.offset);
                }
                fixture.acknowledge_all(&records, Outcome::Accept).await;
            }
            offsets.sort_unstable();
            assert!(offsets.into_iter().eq(0..300));
        });
    }
}

#[test]
fn the_leader_frees_a_cached_batch_within_a_minute_and_reads_it_again_if_needed() {
    const JOB_BYTES: usize = 100_000;
    let mut nodes = cluster(1, 62);
    // Without these, only the queue reads the job from the disk.
    nodes[0].config.tail_cache_bytes = 0;
    nodes[0].config.scrub_bytes_per_second = 0;
    let fixture = QueueFixture::on(nodes, 1, &[], &[]);
    let disk = &fixture.nodes[0].disk;
    block_on(async {
        fixture.send([record("x".repeat(JOB_BYTES))]).await;
        for (pause, is_cached) in [(SECOND, false), (SECOND, true), (60 * SECOND, false)] {
            let before = disk.counters().bytes_read;
            sleep(pause).await;
            let job = fixture.one().await;
            let read_bytes = disk.counters().bytes_read - before;
            assert_eq!(read_bytes < JOB_BYTES as u64, is_cached, "{read_bytes} bytes after {pause:?}");
            fixture.acknowledge(&job, Outcome::Return).await.unwrap();
        }
    });
}
