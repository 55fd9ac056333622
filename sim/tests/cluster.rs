//! `strandline_sim::Cluster` as tests of applications use it: faults hit the named host, correct clusters pass
//! whatever the application does, and a seed gives the same run whatever ran before it in the same process.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use strandline_client::{NewTopic, Record};
use strandline_effort::quick_or_whole;
use strandline_sim::history::Tp;
use strandline_sim::observe::Role;
use strandline_sim::{App, Cluster, FaultKind, Target};

async fn write(app: App) {
    let producer = app.client().producer().build().unwrap();
    for number in 0..50 {
        // These tests do not depend on the outcome.
        let _ = producer.send_and_wait(Record::to("t").value(format!("{number}"))).await;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn begin(seed: u64) -> Cluster {
    let mut cluster = Cluster::new(seed);
    cluster.create_topic("t", 2, 3);
    cluster.client("app", write);
    cluster.run_for(Duration::from_millis(500));
    cluster
}

#[test]
fn faults_hit_whom_they_name() {
    let mut cluster = begin(1);
    let flips = |cluster: &mut Cluster, id| cluster.world().node(id).machine().disk.counters().flips;
    cluster.inject(FaultKind::BitRot, "node-3", Duration::ZERO);
    assert!(flips(&mut cluster, 3) > 0);
    assert_eq!(flips(&mut cluster, 1) + flips(&mut cluster, 2), 0);

    for _ in 0..quick_or_whole(2, 5) {
        // Immediately, on every call.
        cluster.inject(FaultKind::PowerLoss, "node-2", Duration::from_millis(100));
        assert!(!cluster.world().node(2).is_up());
        cluster.converge(Duration::from_secs(60));
    }

    let lives = Arc::new(AtomicU64::new(0));
    for name in ["one", "other"] {
        let seen = lives.clone();
        cluster.client(name, move |app| {
            if app.name() == "other" {
                seen.store(app.life(), Ordering::Relaxed);
            }
            std::future::pending()
        });
    }
    cluster.inject(FaultKind::ClientCrash, "other", Duration::from_millis(50));
    cluster.run_for(Duration::from_millis(200));
    assert_eq!(lives.load(Ordering::Relaxed), 2);
}

/// Nodes that lead a partition.
fn leaders(cluster: &mut Cluster) -> BTreeSet<u64> {
    let leads = |role: Role| matches!(role, Role::Leader { .. });
    let views = cluster.world().views().values();
    views.filter(|view| view.replicas.values().any(|one| leads(one.role))).map(|view| view.node).collect()
}

#[test]
fn a_fault_at_a_role_hits_its_holder_at_once() {
    // Explorations keep destructive faults on one node, here node 1. Another one shows that the role decides.
    let led_by_another = |seed| {
        let mut cluster = Cluster::new(seed);
        cluster.create_topic("t", 1, 3);
        cluster.client("app", write);
        cluster.run_for(Duration::from_millis(500));
        (!leaders(&mut cluster).contains(&1)).then_some(cluster)
    };
    let mut cluster = (1..).find_map(led_by_another).expect("some seed has such a leader");
    let leader = *leaders(&mut cluster).first().expect("the topic has a leader");
    cluster.inject_at(FaultKind::BitRot, Target::Leader, Duration::ZERO);
    assert!(cluster.world().node(leader).machine().disk.counters().flips > 0);

    for _ in 0..quick_or_whole(2, 5) {
        let leaders = leaders(&mut cluster);
        cluster.inject_at(FaultKind::PowerLoss, Target::Leader, Duration::from_millis(100));
        assert!(leaders.iter().any(|leader| !cluster.world().node(*leader).is_up()));
        cluster.converge(Duration::from_secs(60));
    }
}

#[test]
fn a_fault_without_an_end_lasts_until_everything_heals() {
    let mut cluster = begin(1);
    let is_fenced = |cluster: &mut Cluster| {
        let newest = cluster.world().views().values().max_by_key(|view| view.image.index).unwrap();
        newest.image.brokers[&1].fenced
    };
    cluster.inject(FaultKind::Partition, "node-1", Duration::MAX);
    cluster.inject(FaultKind::ClientCrash, "app", Duration::MAX);
    cluster.run_for(Duration::from_secs(quick_or_whole(20, 60)));
    assert!(is_fenced(&mut cluster));
    assert!(!cluster.run_until_ended("app", Duration::from_secs(1)));
    cluster.heal();
    cluster.converge(Duration::from_secs(60));
    assert!(cluster.run_until_ended("app", Duration::from_secs(60)));
}

#[test]
fn a_drifting_clock_runs_at_the_right_speed_again_when_the_fault_ends() {
    let mut cluster = Cluster::new(1);
    // Wall time that passes on node 1 in ten seconds.
    let passed_ms = |cluster: &mut Cluster| {
        let read = |cluster: &mut Cluster| {
            let now_us = cluster.now().as_micros() as u64;
            cluster.world().node(1).machine().clock.read_ms(now_us)
        };
        let before = read(cluster);
        cluster.run_for(Duration::from_secs(10));
        read(cluster) - before
    };
    cluster.inject(FaultKind::ClockDrift, "node-1", Duration::from_secs(10));
    assert_ne!(passed_ms(&mut cluster), 10_000);
    cluster.run_for(Duration::from_millis(10));
    assert_eq!(passed_ms(&mut cluster), 10_000);
    cluster.inject(FaultKind::ClockDrift, "node-1", Duration::MAX);
    cluster.heal();
    assert_eq!(passed_ms(&mut cluster), 10_000);
}

#[test]
fn a_client_that_crashed_has_not_ended_before_its_next_life_returns() {
    let mut cluster = Cluster::new(1);
    let ended = Arc::new(AtomicU64::new(0));
    let life = ended.clone();
    cluster.client("shop", move |app| {
        let life = life.clone();
        async move {
            tokio::time::sleep(Duration::from_secs(5)).await;
            life.store(app.life(), Ordering::Relaxed);
        }
    });
    cluster.inject(FaultKind::ClientCrash, "shop", Duration::from_secs(2));
    assert!(cluster.run_until_ended("shop", Duration::from_secs(60)));
    assert_eq!(ended.load(Ordering::Relaxed), 2);
}

#[test]
#[should_panic(expected = "busy runs without end")]
fn a_client_that_never_waits_is_reported() {
    let mut cluster = Cluster::new(1);
    cluster.client("busy", |app| async move {
        while app.life() == 1 {
            tokio::task::yield_now().await;
        }
    });
    cluster.run_for(Duration::from_secs(1));
}

/// Sends this many records with few different keys.
async fn write_keys(app: App, topic: &'static str, records: usize) {
    let producer = app.client().producer().idempotent(true).build().unwrap();
    for number in 0..records {
        let record = Record::to(topic).key(format!("{}", number % 3)).value(vec![b'v'; 500]);
        producer.send_and_wait(record).await.unwrap();
    }
}

#[test]
fn topics_that_drop_repeated_keys_pass_the_checks() {
    strandline_sim::check(1..=quick_or_whole(1, 2), |cluster| {
        cluster.create_topic_with("payments", 1, 3, &[("dedup.key", "key")]);
        let compact =
            [("cleanup.policy", "compact"), ("segment.bytes", "16384"), ("min.cleanable.dirty.ratio", "0.1")];
        cluster.create_topic_with("states", 1, 3, &compact);
        cluster.client("payer", |app| write_keys(app, "payments", 10));
        cluster.client("worker", |app| write_keys(app, "states", 200));
        assert!(cluster.run_until_ended("payer", Duration::from_secs(60)));
        assert!(cluster.run_until_ended("worker", Duration::from_secs(60)));
        cluster.run_for(Duration::from_secs(30));
        let left = cluster.world().views()[&1].logs.read(&Tp::new("states", 0)).unwrap();
        assert!(left.len() < 200 * 500, "nothing was compacted: {} bytes", left.len());
    });
}

#[test]
fn a_topic_that_does_not_wait_for_the_disk_may_lose_records_with_the_power() {
    strandline_sim::check(1..=quick_or_whole(1, 2), |cluster| {
        cluster.create_topic_with("t", 2, 3, &[("flush", "os")]);
        cluster.client("app", write);
        cluster.run_for(Duration::from_millis(500));
        cluster.inject_at(FaultKind::PowerLoss, Target::All, Duration::from_secs(1));
        assert!(cluster.run_until_ended("app", Duration::from_secs(300)));
        cluster.run_for(Duration::from_secs(10));
    });
}

#[test]
fn a_topic_may_be_deleted_and_created_again() {
    strandline_sim::check(1..=quick_or_whole(1, 3), |cluster| {
        cluster.client("app", |app| async move {
            let admin = app.client().admin();
            for records in [5, 2] {
                admin.create_topic(NewTopic::new("t").partitions(2).replication_factor(3)).await.unwrap();
                write_keys(app.clone(), "t", records).await;
                tokio::time::sleep(Duration::from_secs(1)).await;
                if records == 5 {
                    admin.delete_topic("t").await.unwrap();
                }
            }
        });
        assert!(cluster.run_until_ended("app", Duration::from_secs(60)));
        cluster.inject_at(FaultKind::Crash, Target::Leader, Duration::from_secs(1));
        cluster.converge(Duration::from_secs(60));
    });
}

#[test]
fn a_seed_gives_the_same_run_whatever_ran_before_it() {
    let run = |seed| {
        let mut cluster = begin(seed);
        cluster.inject(FaultKind::Crash, "node-1", Duration::from_secs(1));
        assert!(cluster.run_until_ended("app", Duration::from_secs(60)));
        cluster.converge(Duration::from_secs(60));
        cluster.world().trace().hash()
    };
    let first = run(17);
    run(18);
    assert_eq!(run(17), first);
}
