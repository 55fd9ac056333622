//! Plans that spread replicas and leaders.

use crate::common::{Cluster, TOPIC, id, tp};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use strandline_core::controller::placement::place;
use strandline_core::controller::rebalance::{Sizes, plan};
use strandline_core::controller::restoration::Fitness;
use strandline_metadata::Command;
use strandline_record::{BrokerId, TopicPartition};

fn create(cluster: &mut Cluster, lists: &[Vec<BrokerId>]) {
    let lists: Vec<Vec<u64>> = lists.iter().map(|list| list.iter().map(|id| id.0).collect()).collect();
    cluster.topic(&lists.iter().map(Vec::as_slice).collect::<Vec<_>>(), &[]);
}

/// Carries a plan out at once.
fn carry_out(cluster: &mut Cluster, moves: &[(TopicPartition, Vec<BrokerId>)]) {
    for (tp, target) in moves {
        let partition = cluster.image.partition(*tp).unwrap().clone();
        let mut all = partition.replicas.clone();
        all.extend(target.iter().filter(|id| !partition.replicas.contains(id)));
        for replicas in [all, target.clone()] {
            let now = cluster.image.partition(*tp).unwrap().clone();
            let isr = now.replicas.iter().map(|id| (*id, cluster.epoch(id.0))).collect();
            cluster.apply(Command::AlterPartition {
                tp: *tp,
                requester: now.leader.unwrap(),
                leader_epoch: now.leader_epoch,
                partition_epoch: now.partition_epoch,
                isr,
            });
            let partition_epoch = cluster.image.partition(*tp).unwrap().partition_epoch;
            cluster.apply(Command::SetReplicas { tp: *tp, partition_epoch, replicas });
        }
        assert_eq!(cluster.image.partition(*tp).unwrap().replicas, *target);
    }
}

fn counts(cluster: &Cluster, of: impl Fn(&[BrokerId]) -> Vec<BrokerId>) -> BTreeMap<BrokerId, usize> {
    let mut counts: BTreeMap<BrokerId, usize> = cluster.image.brokers.keys().map(|id| (*id, 0)).collect();
    for partition in cluster.image.partitions.values() {
        of(&partition.replicas).iter().for_each(|id| *counts.get_mut(id).unwrap() += 1);
    }
    counts
}

fn spread(counts: &BTreeMap<BrokerId, usize>) -> usize {
    counts.values().max().unwrap() - counts.values().min().unwrap()
}

fn replicas_moved(cluster: &Cluster, moves: &[(TopicPartition, Vec<BrokerId>)]) -> usize {
    let new = |(tp, target): &(TopicPartition, Vec<BrokerId>)| {
        let held = cluster.image.partition(*tp).unwrap().replicas.clone();
        target.iter().filter(|id| !held.contains(id)).count()
    };
    moves.iter().map(new).sum()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, ..ProptestConfig::default() })]

    #[test]
    fn new_nodes_get_their_share_and_no_more_is_moved_than_that(
        before in 3_u64..6, added in 1_u64..4, partitions in 10_usize..80, racks in 0_u64..4, seed: u64,
    ) {
        let rack = |broker: u64| (racks > 1).then(|| format!("rack{}", broker % racks));
        let mut cluster = Cluster::of(0);
        (1..=before).for_each(|broker| cluster.join(broker, rack(broker).as_deref()));
        let lists = place(&cluster.image, None, partitions, 3, seed).unwrap();
        create(&mut cluster, &lists);
        (before + 1..=before + added).for_each(|broker| cluster.join(broker, rack(broker).as_deref()));

        let racks_of = |cluster: &Cluster| {
            let rack = |id: &BrokerId| cluster.image.broker(*id).unwrap().rack.clone();
            let lists = cluster.image.partitions.values();
            lists.map(|p| p.replicas.iter().map(rack).collect::<BTreeSet<_>>().len()).collect::<Vec<_>>()
        };
        let moves = plan(&cluster.image, &Fitness::default(), &Sizes::default());
        let apart = racks_of(&cluster);
        let moved = replicas_moved(&cluster, &moves);
        carry_out(&mut cluster, &moves);
        prop_assert!(racks_of(&cluster).iter().zip(&apart).all(|(after, before)| after >= before));
        let all = counts(&cluster, <[BrokerId]>::to_vec);
        prop_assert_eq!(all.values().sum::<usize>(), partitions * 3);
        if racks < 2 {
            let share = partitions * 3 / (before + added) as usize;
            let tolerated = 2.max(share / 10 + 1);
            prop_assert!(spread(&all) <= tolerated, "{:?}", all);
            prop_assert!(moved <= (share + 1) * added as usize + before as usize, "{} of {:?}", moved, all);
            let leads = counts(&cluster, |list| list[..1].to_vec());
            prop_assert!(spread(&leads) <= 2, "{:?}", leads);
        }
        prop_assert_eq!(plan(&cluster.image, &Fitness::default(), &Sizes::default()), vec![]);
    }

    #[test]
    fn disks_are_filled_in_proportion_to_their_size(
        bytes in proptest::collection::vec(1_u64..100, 20..60), large in 1_u64..5,
    ) {
        let mut cluster = Cluster::of(4);
        let lists: Vec<Vec<BrokerId>> = bytes.iter().map(|_| vec![id(1), id(2)]).collect();
        create(&mut cluster, &lists);
        let sizes = Sizes {
            partitions: (0..).zip(&bytes).map(|(number, bytes)| (tp(number), *bytes)).collect(),
            disks: (1..=4).map(|broker| (id(broker), if broker == large { 2_000 } else { 1_000 })).collect(),
        };
        let used = |cluster: &Cluster| {
            let mut used = BTreeMap::new();
            for (tp, partition) in cluster.image.partitions.iter() {
                for id in &partition.replicas {
                    *used.entry(*id).or_insert(0.0) += sizes.partitions[tp] as f64 / sizes.disks[id] as f64;
                }
            }
            used.values().copied().fold(0.0, f64::max)
        };
        let before = used(&cluster);
        let moves = plan(&cluster.image, &Fitness::default(), &sizes);
        carry_out(&mut cluster, &moves);
        let total: f64 = 2.0 * bytes.iter().sum::<u64>() as f64 / 5_000.0;
        prop_assert!(used(&cluster) <= (total * 1.6).min(before), "{} of {}", used(&cluster), total);
    }
}

#[test]
fn a_new_node_gets_its_share_of_small_partitions_beside_a_few_large_ones() {
    let mut cluster = Cluster::of(3);
    let lists = place(&cluster.image, None, 8, 2, 7).unwrap();
    create(&mut cluster, &lists);
    cluster.join(4, None);
    let sizes = Sizes {
        partitions: (0..8).map(|number| (tp(number), if number == 3 { 1 << 30 } else { 100 })).collect(),
        disks: (1..=4).map(|broker| (id(broker), 1 << 40)).collect(),
    };
    let moves = plan(&cluster.image, &Fitness::default(), &sizes);
    carry_out(&mut cluster, &moves);
    let all = counts(&cluster, <[BrokerId]>::to_vec);
    assert!(all[&id(4)] >= 3 && spread(&all) <= 2, "{all:?}");
    assert_eq!(plan(&cluster.image, &Fitness::default(), &sizes), []);
}

#[test]
fn an_even_cluster_stays_as_it_is() {
    let mut cluster = Cluster::of(4);
    let lists = place(&cluster.image, None, 40, 3, 7).unwrap();
    create(&mut cluster, &lists);
    assert_eq!(plan(&cluster.image, &Fitness::default(), &Sizes::default()), []);
}

#[test]
fn replicas_on_one_rack_are_spread_even_if_the_load_is_even() {
    let mut cluster = Cluster::of(0);
    for (broker, rack) in [(1, "a"), (2, "a"), (3, "b"), (4, "b")] {
        cluster.join(broker, Some(rack));
    }
    cluster.topic(&[&[1, 2], &[3, 4]], &[]);
    let moves = plan(&cluster.image, &Fitness::default(), &Sizes::default());
    carry_out(&mut cluster, &moves);
    for number in 0..2 {
        let replicas = &cluster.partition(number).replicas;
        assert_eq!(replicas.iter().filter(|id| id.0 <= 2).count(), 1, "{replicas:?}");
    }
}

#[test]
fn cordoned_unfit_and_absent_nodes_get_nothing() {
    let mut cluster = Cluster::of(6);
    let lists: Vec<Vec<BrokerId>> = (0..30).map(|_| vec![id(1), id(2)]).collect();
    create(&mut cluster, &lists);
    cluster.fence(4);
    cluster.apply(Command::SetCordoned { id: id(5), cordoned: true });
    let fitness = Fitness { unfit: [id(6)].into(), ..Fitness::default() };
    let moves = plan(&cluster.image, &fitness, &Sizes::default());
    assert!(!moves.is_empty());
    assert!(moves.iter().flat_map(|(_, target)| target).all(|id| id.0 <= 3), "{moves:?}");
    assert!(cluster.image.topics.get(&TOPIC).is_some());
}

#[test]
fn a_disk_that_other_files_fill_up_is_relieved_once() {
    const EACH: u64 = 100;
    let mut cluster = Cluster::of(4);
    let lists = place(&cluster.image, None, 40, 2, 7).unwrap();
    create(&mut cluster, &lists);
    let held = |cluster: &Cluster| counts(cluster, <[BrokerId]>::to_vec);
    let before = held(&cluster);
    // The other disks have much space. Node 3 has room for little more than it holds.
    let room = |broker: u64| if broker == 3 { before[&id(3)] as u64 * EACH + 50 } else { 1_000_000 };
    let sizes = |cluster: &Cluster| {
        let held = held(cluster);
        let free = (1..=4).map(|broker| (id(broker), room(broker) - held[&id(broker)] as u64 * EACH));
        Sizes::with_free(&cluster.image, (0..40).map(|number| (tp(number), EACH)).collect(), free.collect())
    };
    let fitness = Fitness { unfit: [id(3)].into(), ..Fitness::default() };
    let moves = plan(&cluster.image, &fitness, &sizes(&cluster));
    for (tp, target) in &moves {
        let had_one = cluster.image.partition(*tp).unwrap().replicas.contains(&id(3));
        assert!(had_one || !target.contains(&id(3)), "a full disk gets nothing");
    }
    carry_out(&mut cluster, &moves);
    assert!(held(&cluster)[&id(3)] * 2 <= before[&id(3)], "{before:?}, then {:?}", held(&cluster));
    // The disk has space now. It may lead again, and the replicas do not come back.
    let moves = plan(&cluster.image, &Fitness::default(), &sizes(&cluster));
    assert_eq!(replicas_moved(&cluster, &moves), 0, "{moves:?}");
}

/// Processor time of this thread, which does not depend on what else the machine does.
fn processor_time() -> Duration {
    let statistics = std::fs::read_to_string("/proc/thread-self/schedstat").expect("Linux has it");
    Duration::from_nanos(statistics.split(' ').next().unwrap().parse().unwrap())
}

/// A plan that looks at every partition for every move takes minutes.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn a_plan_for_10_000_partitions_takes_seconds_at_most() {
    let even = |_: i32| 1_000_u64;
    // One partition in ten is large, so that numbers and sizes cannot both be even at first.
    let uneven = |number: i32| if number % 10 == 0 { 1_000_000 + number as u64 } else { number as u64 };
    type Size = fn(i32) -> u64;
    let cases: [(&str, u64, bool, Size); 4] = [
        ("a fourth node", 3, true, even),
        ("a fourth node, uneven sizes", 3, true, uneven),
        ("a 31st node, uneven sizes", 30, true, uneven),
        ("30 nodes, uneven sizes", 30, false, uneven),
    ];
    for (case, brokers, joins, size) in cases {
        let mut cluster = Cluster::of(brokers);
        let lists = place(&cluster.image, None, 10_000, 3, 7).unwrap();
        create(&mut cluster, &lists);
        if joins {
            cluster.join(100, None);
        }
        let sizes = Sizes {
            partitions: (0..10_000).map(|number| (tp(number), size(number))).collect(),
            disks: cluster.image.brokers.keys().map(|id| (*id, 1 << 40)).collect(),
        };
        let before = processor_time();
        let moves = plan(&cluster.image, &Fitness::default(), &sizes);
        let took = processor_time() - before;
        println!("{case}: {} moves planned in {took:?}", moves.len());
        assert!(took.as_secs() < 10, "{case}: {took:?}");
    }
}
