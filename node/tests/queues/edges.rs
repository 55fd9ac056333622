//! Reads that take several turns, and acknowledgements that come after their lock.

use super::*;

#[test]
fn a_waiting_worker_gets_due_records_whose_keys_take_several_turns_to_read() {
    let bed = Bed::new(1, 1, &[DELAYS], &[ORDERED]);
    block_on(async {
        // Far more than the leader's cache of batches holds.
        let due_ms = wall_clock_ms() + 10_000;
        let large = |key: u32| record("x".repeat(600_000)).key(key.to_string()).deliver_at_ms(due_ms);
        bed.send((0..50).map(large)).await;
        assert!(bed.receive(1, SECOND).await.is_empty());
        sleep(10 * SECOND).await;
        assert_eq!(bed.status().await.available, 50);
        let records = bed.receive(100, 2 * SECOND).await;
        assert_eq!(records.first().map(|locked| locked.record.offset), Some(0));
    });
}

#[test]
fn a_renewal_at_a_new_leader_keeps_the_duration_that_the_worker_chose() {
    let mut bed = Bed::new(3, 1, &[], &[SHORT_LOCKS]);
    block_on(async {
        bed.send([record("slow")]).await;
        let options = ReceiveOptions::default().lock(10 * SECOND).max_wait(5 * SECOND);
        let held = bed.client.receive("t", "g", options).await.unwrap().remove(0);
        bed.kill_leader().await;
        bed.acknowledge(&held, Outcome::Renew).await.unwrap();
        assert_eq!(bed.receive(1, 8 * SECOND).await, []);
        assert_eq!(bed.one().await.deliveries, 2);
    });
}
