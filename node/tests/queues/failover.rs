//! Queues while leaders die, freeze and lose records.

use super::*;
use futures::future::join_all;
use std::cell::RefCell;
use strandline_effort::quick_or_whole;

#[test]
fn a_new_leader_knows_outcomes_counts_keys_and_times_and_takes_old_receipts() {
    let mut fixture = QueueFixture::new(3, 1, &[DELAYS], &[ORDERED]);
    block_on(async {
        let start = wall_clock_ms();
        fixture.send(["accepted", "released", "held", "late"].map(|value| record(value).key(value))).await;
        fixture
            .send([record("successor").key("released"), record("delayed").deliver_at_ms(start + 9000)])
            .await;
        let old = fixture.receive(10, SECOND).await;
        fixture.acknowledge(&old[0], Outcome::Accept).await.unwrap();
        fixture.acknowledge(&old[1], Outcome::ReleaseAfter(7 * SECOND)).await.unwrap();
        fixture.kill_leader().await;
        fixture.acknowledge_all(&[old[0].clone(), old[3].clone()], Outcome::Accept).await;
        for (expected, deliveries, from) in
            [("held", 1, 0), ("released", 2, 7000), ("successor", 1, 7000), ("delayed", 1, 9000)]
        {
            let records = fixture.receive(10, 10 * SECOND).await;
            assert_eq!((values(&records), records[0].deliveries), (vec![expected], deliveries));
            let at = wall_clock_ms() - start;
            assert!((from..from + 1000).contains(&at), "{expected} at {at}");
            fixture.acknowledge_all(&records, Outcome::Accept).await;
        }
        assert_eq!(fixture.describe().await.start_offset, 6);
    });
}

#[test]
fn a_lock_outlasts_a_reassignment_a_planned_stop_and_a_crash_and_ends_at_its_time() {
    let mut fixture = QueueFixture::new(3, 1, &[], &[ORDERED]);
    let (leader, mut held) = block_on(async {
        fixture.send(["a1", "b1", "c1", "a2"].map(|value| record(value).key(&value[..1]))).await;
        let leader = fixture.leader().await;
        let first = fixture.one().await;
        let replicas = |count: u64| (0..count).map(|n| (leader as u64 + n) % 3 + 1).collect::<Vec<_>>();
        for count in [2, 3] {
            fixture.client.admin().reassign(&first_partition(), replicas(count)).await.unwrap();
            sleep(3 * SECOND).await;
        }
        (leader, vec![first, fixture.one().await])
    });
    fixture.nodes[leader].stop();
    fixture.nodes[leader].start();
    block_on(async {
        held.push(fixture.one().await);
        let taken = Instant::now();
        assert_eq!(values(&held), ["a1", "b1", "c1"]);
        sleep(3 * SECOND).await;
        fixture.kill_leader().await;
        assert_eq!((fixture.receive(9, 3 * SECOND).await, fixture.status().await.locked), (vec![], 3));
        fixture.acknowledge_all(&held[..2], Outcome::Accept).await;
        assert_eq!(values(&fixture.drain().await), ["a2"]);
        let again = fixture.receive(9, 30 * SECOND).await;
        assert_eq!((values(&again), again[0].deliveries), (vec!["c1"], 1));
        assert!((29_900..30_200).contains(&taken.elapsed().as_millis()), "{:?}", taken.elapsed());
    });
}

#[test]
fn a_new_leader_accepts_a_record_that_no_save_has_mentioned() {
    let mut fixture = QueueFixture::new(3, 1, &[], &[]);
    block_on(async {
        fixture.send(["a", "b", "c"].map(record)).await;
        let old = fixture.receive(3, SECOND).await;
        fixture.kill_leader().await;
        fixture.acknowledge(&old[1], Outcome::Accept).await.unwrap();
        assert_eq!(values(&fixture.drain().await), ["a", "c"]);
    });
}

#[test]
fn a_waiting_worker_has_a_job_within_a_second_of_the_death_of_the_leader() {
    for victim in 0..3 {
        let mut fixture = QueueFixture::new(3, 3, &[], &[]);
        block_on(async {
            let mut queue = fixture.queue().await;
            sleep(SECOND).await;
            fixture.send((0..3).map(|n| record(n).partition(n))).await;
            // These locks are too young to be saved.
            let _held = [fixture.one().await, fixture.one().await, fixture.one().await];
            assert!(timeout(20 * MS, queue.next()).await.is_err());
            fixture.nodes[victim].kill();
            let died = Instant::now();
            next(&mut queue).await.accept().await.unwrap();
            assert!(died.elapsed() < SECOND, "node {victim}: {:?}", died.elapsed());
        });
    }
}

#[test]
fn waits_and_acknowledgements_leave_a_frozen_leader_within_a_second_of_the_election() {
    use strandline_wire::v1::MetadataRequest;
    for seed in 0..quick_or_whole(2, 4) {
        let fixture = QueueFixture::on(cluster(3, seed), 1, &[], &[]);
        block_on(async {
            fixture.send(["held", "accepted"].map(record)).await;
            let old = fixture.receive(2, SECOND).await;
            let leader = fixture.leader().await;
            let mut queue =
                builder(&fixture.nodes).seed(seed).build().unwrap().queue("t", "g").await.unwrap();
            let mut witness = client(&fixture.nodes[(leader + 1) % 3], 3).await;
            fixture.nodes[leader].hang(60 * SECOND);
            let election = async {
                loop {
                    let request = MetadataRequest { all_topics: true, ..Default::default() };
                    let topics = witness.metadata(request).await.unwrap().into_inner().topics;
                    if topics[0].partitions[0].leader != Some(leader as u64 + 1) {
                        return Instant::now();
                    }
                    sleep(20 * MS).await;
                }
            };
            let (elected, job, accepted) =
                tokio::join!(election, next(&mut queue), fixture.acknowledge(&old[1], Outcome::Accept));
            accepted.unwrap();
            assert_eq!(value(job.record()), "held");
            assert!(elected.elapsed() < SECOND, "seed {seed}: {:?}", elected.elapsed());
        });
    }
}

#[test]
fn a_frozen_leader_does_not_hold_up_the_jobs_of_the_others() {
    let fixture = QueueFixture::new(3, 3, &[], &[]);
    block_on(async {
        fixture.send((0..90).map(|n| record(n).partition(n % 3))).await;
        let mut queue = fixture.queue().await;
        let mut jobs = Vec::new();
        sleep(SECOND).await;
        fixture.nodes[fixture.leader().await].hang(60 * SECOND);
        let began = Instant::now();
        for _ in 0..60 {
            jobs.push(next(&mut queue).await);
        }
        assert!(began.elapsed() < 400 * MS, "{:?}", began.elapsed());
    });
}

#[test]
fn without_a_majority_an_accept_is_in_doubt_and_without_a_node_a_queue_does_not_look_empty() {
    let mut fixture = QueueFixture::new(3, 1, &[], &[]);
    let leader = block_on(fixture.leader());
    fixture.client = builder(&fixture.nodes).operation_timeout(7 * SECOND).build().unwrap();
    let old = block_on(async {
        fixture.send(["accepted", "in doubt", "held"].map(record)).await;
        let old = fixture.receive(3, SECOND).await;
        fixture.acknowledge(&old[0], Outcome::Accept).await.unwrap();
        (1..3).for_each(|n| fixture.nodes[(leader + n) % 3].power_loss());
        for _ in 0..2 {
            let error = fixture.acknowledge(&old[1], Outcome::Accept).await.unwrap_err();
            assert!(error.may_have_happened() && error.is_retriable(), "{error:?}");
        }
        fixture.nodes[leader].power_loss();
        assert!(
            fixture.client.receive("t", "g", ReceiveOptions::default()).await.unwrap_err().is_retriable()
        );
        old
    });
    fixture.nodes.iter_mut().for_each(Node::start);
    block_on(async {
        fixture.acknowledge(&old[1], Outcome::Accept).await.unwrap();
        assert_eq!(values(&fixture.drain().await), ["held"]);
    });
}

#[test]
fn keys_keep_their_order_while_workers_fail_and_leaders_move() {
    let fixture = QueueFixture::new(3, 3, &[], &[ORDERED, ("share.retry.backoff.ms", "20")]);
    block_on(async {
        fixture.send((0..400).map(|n| record(n / 10).key((n % 10).to_string()))).await;
        let seen = RefCell::new(BTreeMap::<_, Vec<u32>>::new());
        let workers = join_all((0..8).map(async |_| {
            let mut queue = fixture.queue().await;
            while let Ok(job) = timeout(2 * SECOND, queue.next()).await {
                let job = job.unwrap().unwrap();
                let number = value(job.record()).parse().unwrap();
                seen.borrow_mut().entry(job.record().key.clone()).or_default().push(number);
                sleep(10 * MS).await;
                if (number % 5 != 0 || job.deliveries() > 1)
                    && let Err(error) = job.accept().await
                {
                    assert_eq!(error.reason(), Some(Reason::StaleReceipt), "{error}");
                }
            }
        }));
        let moves = async {
            for _ in 0..8 {
                sleep(100 * MS).await;
                let to = (fixture.leader().await as u64 + 1) % 3 + 1;
                fixture.client.admin().move_leadership(&first_partition(), Some(to)).await.unwrap();
            }
        };
        tokio::join!(workers, moves);
        assert_eq!(seen.borrow().len(), 10);
        for mut numbers in seen.take().into_values() {
            numbers.dedup();
            assert_eq!(numbers, Vec::from_iter(0..40));
        }
    });
}

#[test]
fn after_an_unclean_election_new_records_are_delivered_at_the_offsets_of_lost_ones() {
    let mut fixture = QueueFixture::new(
        3,
        1,
        &[("min.insync.replicas", "1"), ("unclean.leader.election.enable", "true")],
        &[],
    );
    let leader = block_on(fixture.leader());
    let admin = fixture.client.admin();
    let follower = (leader + 1) % 3;
    let lost = block_on(async {
        admin.reassign(&first_partition(), vec![leader as u64 + 1, follower as u64 + 1]).await.unwrap();
        fixture.send([record("kept")]).await;
        assert_eq!(values(&fixture.drain().await), ["kept"]);
        fixture.nodes[follower].kill();
        fixture.send(["lost1", "lost2"].map(record)).await;
        let lost = fixture.receive(2, SECOND).await;
        fixture.acknowledge(&lost[0], Outcome::Accept).await.unwrap();
        fixture.nodes[leader].kill();
        lost
    });
    fixture.nodes[follower].start();
    block_on(async {
        fixture.send(["new1", "new2", "new3"].map(record)).await;
        refused(fixture.acknowledge(&lost[1], Outcome::Accept).await, Reason::StaleReceipt, "unclean");
        assert_eq!(values(&fixture.drain().await), ["new1", "new2", "new3"]);
    });
}

/// Kills all nodes after a quiet time. Returns the time from their start until a record comes that is due.
fn wait_after_a_restart(nodes: u64, quiet: Duration, down: Duration) -> Duration {
    let mut fixture = QueueFixture::new(nodes, 1, &[DELAYS], &[]);
    block_on(async {
        fixture.send([record("a").deliver_at_ms(wall_clock_ms() + quiet.as_millis() as i64 + 2000)]).await;
        assert_eq!(fixture.receive(1, SECOND).await, []);
        sleep(quiet).await;
        fixture.nodes.iter_mut().for_each(Node::kill);
    });
    for node in &mut fixture.nodes {
        node.clock_ahead_ms = down.as_millis() as i64;
        node.start();
    }
    block_on(async {
        let started = Instant::now();
        let mut queue = fixture.queue().await;
        timeout(90 * SECOND, queue.next()).await.unwrap().unwrap().unwrap().accept().await.unwrap();
        started.elapsed()
    })
}

#[test]
fn delays_go_on_after_a_restart_of_a_young_cluster() {
    for nodes in [1, 3] {
        let waited = wait_after_a_restart(nodes, Duration::ZERO, SECOND);
        assert!(waited < 10 * SECOND, "{nodes} nodes: {waited:?}");
    }
}

#[test]
fn delays_go_on_after_a_restart_an_hour_after_the_last_append() {
    let waited = wait_after_a_restart(1, 320 * SECOND, 3400 * SECOND);
    assert!(waited < 10 * SECOND, "{waited:?}");
}

#[test]
fn delays_wait_a_minute_after_a_start_with_a_clock_that_may_be_hours_ahead() {
    let waited = wait_after_a_restart(1, Duration::ZERO, 7200 * SECOND);
    assert!((60..70).contains(&waited.as_secs()), "{waited:?}");
}
