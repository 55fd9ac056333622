//! Plans that spread replicas and leaders.

use crate::common::{Cluster, TOPIC, id};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use strandline_core::controller::placement::place;
use strandline_core::controller::plan::{PlannedMove, Scope, plan_moves};
use strandline_core::controller::restoration::BrokerConditions;
use strandline_core::controller::space::Space;
use strandline_metadata::Command;
use strandline_metadata::balancing::PlacementRule;
use strandline_record::{BrokerId, TopicId, TopicPartition};
use uuid::Uuid;

const MIB: u64 = 1 << 20;

fn create(cluster: &mut Cluster, lists: &[Vec<BrokerId>]) {
    let lists: Vec<Vec<u64>> = lists.iter().map(|list| list.iter().map(|id| id.0).collect()).collect();
    cluster.topic(&lists.iter().map(Vec::as_slice).collect::<Vec<_>>(), &[]);
}

/// Carries a plan out at once.
fn carry_out(cluster: &mut Cluster, moves: &[PlannedMove]) {
    for PlannedMove { tp, to: target, .. } in moves {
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

pub fn spread(counts: &BTreeMap<BrokerId, usize>) -> usize {
    counts.values().max().unwrap() - counts.values().min().unwrap()
}

fn replicas_moved(moves: &[PlannedMove]) -> usize {
    moves.iter().map(|change| change.added().count()).sum()
}

/// Adds a topic whose replicas the cluster chooses.
pub fn add_topic(cluster: &mut Cluster, partitions: usize, replicas: usize, seed: u64) -> TopicId {
    let number = 100 + cluster.image.topics.size();
    let id = TopicId(Uuid::from_u128(number as u128));
    let assignments = place(&cluster.image, None, partitions, replicas, seed).unwrap();
    let name = format!("t{number}").into();
    cluster.apply(Command::CreateTopic { id, name, assignments, configs: Default::default(), now_ms: 0 });
    id
}

/// How many partitions of a topic each broker is the preferred leader of.
pub fn preferred_leaders(cluster: &Cluster, topic: TopicId) -> BTreeMap<BrokerId, usize> {
    let mut counts: BTreeMap<BrokerId, usize> = cluster.image.brokers.keys().map(|id| (*id, 0)).collect();
    for (_, partition) in cluster.image.partitions.iter().filter(|(tp, _)| tp.topic == topic) {
        *counts.get_mut(&partition.replicas[0]).unwrap() += 1;
    }
    counts
}

/// Bytes on each broker.
fn used(cluster: &Cluster, size: impl Fn(TopicPartition) -> u64) -> BTreeMap<BrokerId, u64> {
    let mut used: BTreeMap<BrokerId, u64> = cluster.image.brokers.keys().map(|id| (*id, 0)).collect();
    for (tp, partition) in cluster.image.partitions.iter() {
        partition.replicas.iter().for_each(|id| *used.get_mut(id).unwrap() += size(*tp));
    }
    used
}

/// The facts about disks of these capacities.
fn disks(
    cluster: &Cluster,
    size: impl Fn(TopicPartition) -> u64,
    capacity: impl Fn(u64) -> u64,
) -> BrokerConditions {
    let room = used(cluster, &size).into_iter().map(|(id, used)| (id, capacity(id.0).saturating_sub(used)));
    let sizes = cluster.image.partitions.keys().map(|tp| (*tp, size(*tp)));
    BrokerConditions {
        space: Space::with_sizes(room.collect(), sizes.collect()),
        ..BrokerConditions::default()
    }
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
        let moves = plan_moves(&cluster.image, &BrokerConditions::default(), Scope::ALL);
        let apart = racks_of(&cluster);
        let moved = replicas_moved(&moves);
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
            prop_assert!(spread(&leads) <= 1, "{:?}", leads);
        }
        prop_assert_eq!(plan_moves(&cluster.image, &BrokerConditions::default(), Scope::ALL), vec![]);
    }

    #[test]
    fn disks_are_filled_in_proportion_to_their_size(
        bytes in proptest::collection::vec(1_u64..100, 20..60), large in 1_u64..5,
    ) {
        let mut cluster = Cluster::of(4);
        let lists: Vec<Vec<BrokerId>> = bytes.iter().map(|_| vec![id(1), id(2)]).collect();
        create(&mut cluster, &lists);
        let size = |tp: TopicPartition| bytes[tp.partition.0 as usize] * 100 * MIB;
        let all = 2 * bytes.iter().sum::<u64>() * 100 * MIB;
        let capacity = |broker: u64| if broker == large { 2 * all } else { all };
        let moves = plan_moves(&cluster.image, &disks(&cluster, size, capacity), Scope::ALL);
        carry_out(&mut cluster, &moves);
        let shares = used(&cluster, size).into_iter().map(|(id, used)| used as f64 / capacity(id.0) as f64);
        let fullest = shares.fold(0.0, f64::max);
        prop_assert!(fullest <= 1.6 / 5.0, "{}", fullest);
    }

    #[test]
    fn any_cluster_gets_even_leaders_and_spread_racks_in_one_plan(
        racks in proptest::collection::vec(0_u8..4, 4..11),
        before in 1_usize..5,
        topics in proptest::collection::vec((1_usize..30, 1_usize..4, 0_u32..16), 1..8),
        seed: u64,
    ) {
        let mut cluster = Cluster::of(0);
        let join = |cluster: &mut Cluster, at: usize| {
            cluster.join(at as u64 + 1, (racks[at] > 0).then(|| racks[at].to_string()).as_deref());
        };
        (0..before).for_each(|at| join(&mut cluster, at));
        let mut sizes = BTreeMap::new();
        for (partitions, replicas, magnitude) in topics {
            sizes.insert(add_topic(&mut cluster, partitions, replicas, seed), MIB << magnitude);
        }
        (before..racks.len()).for_each(|at| join(&mut cluster, at));
        let size = |tp: TopicPartition| sizes[&tp.topic];
        let moves = plan_moves(&cluster.image, &disks(&cluster, size, |_| 1 << 50), Scope::ALL);
        carry_out(&mut cluster, &moves);

        // Nodes without a rack are avoided if half of the nodes are in several racks. Otherwise each is a rack of its own.
        let known: Vec<u8> = racks.iter().copied().filter(|rack| *rack > 0).collect();
        let are_avoided = known.len() * 2 >= racks.len() && BTreeSet::from_iter(&known).len() > 1;
        let rack = |id: &BrokerId| Some(racks[id.0 as usize - 1]).filter(|rack| *rack > 0).ok_or(*id);
        let counts = |id: &&BrokerId| !are_avoided || rack(id).is_ok();
        for topic in sizes.keys() {
            let mut leads = preferred_leaders(&cluster, *topic);
            leads.retain(|id, _| counts(&id));
            prop_assert!(spread(&leads) <= 1, "{:?}", leads);
        }
        let available = cluster.image.brokers.keys().filter(counts).map(rack).collect::<BTreeSet<_>>().len();
        for partition in cluster.image.partitions.values() {
            let used = partition.replicas.iter().filter(counts).map(rack).collect::<BTreeSet<_>>().len();
            // A single replica is in one rack, even if that is unknown.
            prop_assert_eq!(used.max(1), available.min(partition.replicas.len()));
        }
        prop_assert_eq!(plan_moves(&cluster.image, &disks(&cluster, size, |_| 1 << 50), Scope::ALL), vec![]);
    }
}

/// Regression test: only the sums of leaders were even, so the new node led one of the twelve.
#[test]
fn a_new_node_leads_its_share_of_the_one_busy_topic() {
    for seed in 0..20 {
        let mut cluster = Cluster::of(3);
        for number in 0..16 {
            add_topic(&mut cluster, 3, 3, seed + number);
        }
        let busy = add_topic(&mut cluster, 12, 3, seed);
        cluster.join(4, None);
        let size = |tp: TopicPartition| if tp.topic == busy { MIB } else { 0 };
        let moves = plan_moves(&cluster.image, &disks(&cluster, size, |_| 1 << 40), Scope::ALL);
        assert!(replicas_moved(&moves) <= 45, "more than its share: {}", replicas_moved(&moves));
        carry_out(&mut cluster, &moves);
        assert_eq!(spread(&preferred_leaders(&cluster, busy)), 0);
    }
}

#[test]
fn leaders_are_evened_out_through_a_chain_of_nodes_before_anything_is_copied() {
    let mut cluster = Cluster::of(3);
    cluster.topic(&[&[1, 2], &[1, 2], &[2, 3]], &[]);
    let moves = plan_moves(&cluster.image, &BrokerConditions::default(), Scope::ALL);
    assert_eq!((moves.len(), replicas_moved(&moves)), (2, 0), "{moves:?}");
    carry_out(&mut cluster, &moves);
    assert_eq!(spread(&preferred_leaders(&cluster, TOPIC)), 0);
}

#[test]
fn a_new_topic_is_placed_as_a_plan_would_leave_it() {
    for seed in 0..40 {
        let mut cluster = Cluster::of(3 + seed % 6);
        for partitions in [1, 12, 3, 7, 1, 30] {
            add_topic(&mut cluster, partitions, 3, seed);
            let moves = plan_moves(&cluster.image, &BrokerConditions::default(), Scope::ALL);
            assert_eq!(replicas_moved(&moves), 0, "{seed}: {moves:?}");
        }
    }
}

#[test]
fn a_new_node_gets_its_share_of_small_partitions_beside_a_few_large_ones() {
    let mut cluster = Cluster::of(3);
    let lists = place(&cluster.image, None, 8, 2, 7).unwrap();
    create(&mut cluster, &lists);
    cluster.join(4, None);
    let size = |tp: TopicPartition| if tp.partition.0 == 3 { 1 << 30 } else { 100 };
    let moves = plan_moves(&cluster.image, &disks(&cluster, size, |_| 1 << 40), Scope::ALL);
    carry_out(&mut cluster, &moves);
    let all = counts(&cluster, <[BrokerId]>::to_vec);
    assert!(all[&id(4)] >= 3 && spread(&all) <= 2, "{all:?}");
    assert_eq!(plan_moves(&cluster.image, &disks(&cluster, size, |_| 1 << 40), Scope::ALL), []);
}

#[test]
fn an_even_cluster_stays_as_it_is() {
    let mut cluster = Cluster::of(4);
    let lists = place(&cluster.image, None, 40, 3, 7).unwrap();
    create(&mut cluster, &lists);
    assert_eq!(plan_moves(&cluster.image, &BrokerConditions::default(), Scope::ALL), []);
}

#[test]
fn replicas_on_one_rack_are_spread_even_if_the_load_is_even() {
    let mut cluster = Cluster::of(0);
    for (broker, rack) in [(1, "a"), (2, "a"), (3, "b"), (4, "b")] {
        cluster.join(broker, Some(rack));
    }
    cluster.topic(&[&[1, 2], &[3, 4]], &[]);
    let moves = plan_moves(&cluster.image, &BrokerConditions::default(), Scope::ALL);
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
    let conditions = BrokerConditions { ineligible: [id(6)].into(), ..BrokerConditions::default() };
    let moves = plan_moves(&cluster.image, &conditions, Scope::ALL);
    assert!(!moves.is_empty());
    assert!(moves.iter().flat_map(|change| &change.to).all(|id| id.0 <= 3), "{moves:?}");
    assert!(cluster.image.topics.get(&TOPIC).is_some());
}

#[test]
fn a_disk_that_other_files_fill_up_is_relieved_once() {
    let mut cluster = Cluster::of(4);
    let lists = place(&cluster.image, None, 40, 2, 7).unwrap();
    create(&mut cluster, &lists);
    let size = |_| 100 * MIB;
    let before = used(&cluster, size)[&id(3)];
    // The other disks have much space. Node 3 has room for what it holds.
    let capacity = |broker: u64| if broker == 3 { before } else { 1 << 40 };
    let conditions = BrokerConditions { ineligible: [id(3)].into(), ..disks(&cluster, size, capacity) };
    let moves = plan_moves(&cluster.image, &conditions, Scope::ALL);
    assert!(moves.iter().flat_map(PlannedMove::added).all(|to| to != id(3)), "a full disk gets nothing");
    carry_out(&mut cluster, &moves);
    assert!(used(&cluster, size)[&id(3)] * 2 <= before, "{before}, then {:?}", used(&cluster, size));
    // The disk has space now. It gets no more than it needs for its share of the leaders.
    let moves = plan_moves(&cluster.image, &disks(&cluster, size, capacity), Scope::ALL);
    carry_out(&mut cluster, &moves);
    assert!(used(&cluster, size)[&id(3)] * 2 <= before, "{moves:?}");
}

#[test]
fn a_disk_without_room_is_relieved_even_if_the_others_are_not_much_emptier() {
    let mut cluster = Cluster::of(4);
    let lists = place(&cluster.image, None, 200, 2, 7).unwrap();
    create(&mut cluster, &lists);
    let size = |_| 100 * MIB;
    let before = used(&cluster, size)[&id(3)];
    let capacity = |broker: u64| if broker == 3 { before } else { before * 12 / 10 };
    let moves = plan_moves(&cluster.image, &disks(&cluster, size, capacity), Scope::ALL);
    assert_eq!(moves.iter().filter(|change| change.rule == PlacementRule::Disk).count(), 10, "{moves:?}");
    carry_out(&mut cluster, &moves);
    assert_eq!(replicas_moved(&plan_moves(&cluster.image, &disks(&cluster, size, capacity), Scope::ALL)), 0);
}

#[test]
fn a_disk_is_relieved_before_it_is_full_unless_the_others_are_nearly_as_full() {
    let mut cluster = Cluster::of(4);
    let lists = place(&cluster.image, None, 200, 1, 7).unwrap();
    create(&mut cluster, &lists);
    let size = |_| 100 * MIB;
    let held = used(&cluster, size)[&id(3)];
    for (others_percent, expected) in [(50, 5), (85, 0)] {
        let capacity = |broker: u64| held * 100 / if broker == 3 { 95 } else { others_percent };
        let moves = plan_moves(&cluster.image, &disks(&cluster, size, capacity), Scope::ALL);
        assert_eq!(replicas_moved(&moves), expected, "{moves:?}");
        assert!(moves.iter().all(|change| change.rule == PlacementRule::Disk), "{moves:?}");
    }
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
        let conditions = disks(&cluster, |tp| size(tp.partition.0) * MIB, |_| 1 << 60);
        let before = processor_time();
        let moves = plan_moves(&cluster.image, &conditions, Scope::ALL);
        let took = processor_time() - before;
        println!("{case}: {} moves planned in {took:?}", moves.len());
        assert!(took.as_secs() < 10, "{case}: {took:?}");
    }
}
