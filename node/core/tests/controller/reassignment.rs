//! Reassignment of replicas, and draining of brokers.

use super::{Fixture, fixture, to};
use crate::common::{Cluster, id, ids, tp};
use std::collections::BTreeSet;
use strandline_core::controller::ControllerConfig;
use strandline_core::controller::reassignment::{DrainProgress, cancel, copies, drain_progress};
use strandline_metadata::{Command, Delta, MetadataVersion};

#[test]
fn a_replica_is_removed_only_when_its_replacement_is_in_sync_and_leads() {
    let mut cluster = Cluster::of(4);
    cluster.topic(&[&[1, 2, 3]], &[]);
    let mut fixture = fixture(cluster);
    fixture.move_to(0, &[4, 2, 3]);
    fixture.carry_on(500);
    assert_eq!(fixture.cluster.partition(0).replicas, ids(&[1, 2, 3, 4]));
    assert_eq!(fixture.carry_on(20_000), [], "4 is not in sync");
    fixture.all_catch_up(0);
    assert_eq!(
        fixture.carry_on(3_000),
        [to(0, 4), {
            let partition_epoch = strandline_record::PartitionEpoch(5);
            Command::SetReplicas { tp: tp(0), partition_epoch, replicas: ids(&[4, 2, 3]) }
        }]
    );
    let partition = fixture.cluster.partition(0);
    assert_eq!((&partition.replicas, &partition.reassignment), (&ids(&[4, 2, 3]), &None));
    assert_eq!(fixture.carry_on(20_000), []);
}

#[test]
fn the_number_of_partitions_that_copy_at_a_time_is_bounded() {
    let mut cluster = Cluster::of(4);
    let assignment: &[u64] = &[1, 2, 3];
    cluster.topic(&vec![assignment; 40], &[]);
    let mut fixture = fixture(cluster);
    (0..40).for_each(|number| fixture.move_to(number, &[2, 3, 4]));
    fixture.carry_on(5_000);
    let grown = |fixture: &Fixture| {
        let grown = |number: &i32| fixture.cluster.partition(*number).replicas.len() == 4;
        (0..40).filter(grown).collect::<Vec<i32>>()
    };
    let moving = grown(&fixture);
    assert_eq!(moving.len(), ControllerConfig::default().max_moves);
    for _ in 0..4 {
        for number in grown(&fixture) {
            fixture.all_catch_up(number);
        }
        fixture.carry_on(5_000);
    }
    assert!((0..40).all(|number| fixture.cluster.partition(number).replicas == ids(&[2, 3, 4])));
}

/// Four brokers with the newest metadata version. Partition 0 has replicas on brokers 1 and 3, and 40 others have these.
fn with_40_others(replicas: &[u64]) -> Fixture {
    let mut cluster = Cluster::of(4);
    let replicas_of_all = vec![replicas; 41];
    cluster.topic(&replicas_of_all, &[]);
    let partition_epoch = cluster.partition(0).partition_epoch;
    cluster.apply(Command::SetReplicas { tp: tp(0), partition_epoch, replicas: ids(&[1, 3]) });
    cluster.apply(Command::SetMetadataVersion { version: MetadataVersion::LATEST });
    let mut fixture = fixture(cluster);
    fixture.all_catch_up(0);
    fixture
}

fn fence(fixture: &mut Fixture, broker: u64) {
    fixture.cluster.fence(broker);
    fixture.sees(&Delta { full: true, ..Delta::default() });
}

/// Lets broker 3 be down for so long that its replicas are replaced. Returns whether partition 0 gets a new one.
fn restores(fixture: &mut Fixture) -> bool {
    fixture.carry_on(ControllerConfig::default().replace_after_ms + 5_000);
    fixture.cluster.partition(0).replicas.contains(&id(4))
}

#[test]
fn another_order_of_the_same_replicas_waits_for_nobody() {
    let mut fixture = with_40_others(&[3, 1, 2]);
    fence(&mut fixture, 3);
    (1..=40).for_each(|number| fixture.move_to(number, &[2, 1, 3]));
    fixture.carry_on(1_000);
    for number in 1..=40 {
        let partition = fixture.cluster.partition(number);
        assert_eq!((&partition.replicas, &partition.reassignment), (&ids(&[2, 1, 3]), &None));
    }
}

#[test]
fn moves_that_cannot_go_on_hold_no_place() {
    let max = ControllerConfig::default().max_moves;
    // Broker 3 is being drained, and dies.
    let mut fixture = with_40_others(&[3]);
    (1..=40).for_each(|number| fixture.move_to(number, &[2]));
    fixture.carry_on(1_000);
    let begun =
        |fixture: &Fixture| (1..=40).filter(|n| fixture.cluster.partition(*n).replicas.len() == 2).count();
    assert_eq!(begun(&fixture), max);
    fence(&mut fixture, 3);
    assert!((0..=40).all(|number| !copies(&fixture.cluster.image, tp(number))));
    assert!(restores(&mut fixture));
    assert_eq!(begun(&fixture), max, "no other one begins without a leader");

    // A move to a broker that is down does not begin.
    let mut fixture = with_40_others(&[1, 2, 3]);
    fence(&mut fixture, 4);
    (1..=40).for_each(|number| fixture.move_to(number, &[1, 2, 4]));
    fixture.carry_on(1_000);
    assert!((1..=40).all(|number| fixture.cluster.partition(number).replicas.len() == 3));
}

/// Regression test: the broker returned and completed its copy, which was then deleted.
#[test]
fn a_copy_that_is_given_up_ends_at_once_although_its_replacement_must_wait() {
    let mut cluster = Cluster::of(5);
    cluster.apply(Command::SetMetadataVersion { version: MetadataVersion::LATEST });
    let replicas: &[u64] = &[1, 2, 3];
    cluster.topic(&[replicas; 40], &[]);
    let mut fixture = fixture(cluster);
    fixture.move_to(39, &[1, 2, 4]);
    fixture.carry_on(1_000);
    assert_eq!(fixture.cluster.partition(39).replicas, ids(&[1, 2, 3, 4]));
    fence(&mut fixture, 4);
    (0..39).for_each(|number| fixture.move_to(number, &[1, 2, 5]));
    fixture.carry_on(1_000);
    fixture.move_to(39, &[1, 2, 5]);
    fixture.carry_on(1_000);
    assert_eq!(fixture.cluster.partition(39).replicas, ids(replicas));
    assert_eq!(fixture.cluster.partition(39).reassignment, Some(ids(&[1, 2, 5])));
}

/// Regression test: a node could not be removed while another was down.
#[test]
fn a_move_waits_for_the_new_replica_and_not_for_one_that_is_away() {
    let target: &[u64] = &[4, 2, 3];
    let shorter: &[u64] = &[1, 2];
    // The third one would leave too few in sync, and the last one gives up a copy for no reason.
    for (away, target, moves) in
        [(&[3][..], target, true), (&[4], target, false), (&[2, 3], target, false), (&[2], shorter, false)]
    {
        let mut cluster = Cluster::of(4);
        cluster.topic(&[&[1, 2, 3]], &[("min.insync.replicas", "2")]);
        let mut fixture = fixture(cluster);
        away.iter().for_each(|broker| fixture.cluster.fence(*broker));
        fixture.move_to(0, target);
        fixture.carry_on(1_000);
        fixture.all_catch_up(0);
        fixture.carry_on(5_000);
        let moved = fixture.cluster.partition(0).replicas == ids(target);
        assert_eq!(moved, moves, "{away:?} {:?}", fixture.cluster.partition(0));
    }
}

#[test]
fn a_cancelled_reassignment_restores_the_previous_replicas() {
    let mut cluster = Cluster::of(4);
    cluster.topic(&[&[1, 2, 3]], &[]);
    let mut fixture = fixture(cluster);
    fixture.move_to(0, &[2, 3, 4]);
    assert_eq!(
        cancel(&fixture.cluster.image, tp(0), fixture.cluster.partition(0)),
        Command::SetReassignment { tp: tp(0), target: None }
    );
    fixture.carry_on(500);
    fixture.agree(cancel(&fixture.cluster.image, tp(0), fixture.cluster.partition(0)));
    fixture.carry_on(3_000);
    let partition = fixture.cluster.partition(0);
    assert_eq!((&partition.replicas, &partition.reassignment), (&ids(&[1, 2, 3]), &None));
}

/// Before metadata version 3, the image does not tell which replicas are new.
#[test]
fn a_cancelled_reassignment_keeps_every_replica_that_was_there_before() {
    let replicas: &[u64] = &[1, 2, 3];
    // (brokers, target, fenced, whether the reassignment begins)
    for (brokers, target, away, begins) in [
        (4, &[4][..], 0, false),
        (4, &[3, 4], 0, false),
        (4, &[4], 0, true),
        (4, &[1, 4, 3], 4, true),
        // A node leaves, and no other can take its replica.
        (3, &[2, 3], 0, false),
        (3, &[2, 3], 3, true),
    ] {
        let mut cluster = Cluster::of(brokers);
        cluster.topic(&[replicas], &[]);
        let mut fixture = fixture(cluster);
        if away > 0 {
            fixture.cluster.fence(away);
        }
        fixture.move_to(0, target);
        match begins {
            true => drop(fixture.carry_on(500)),
            false => fixture.proposed.clear(),
        }
        assert!(fixture.cluster.partition(0).reassignment.is_some(), "{target:?}");
        fixture.agree(cancel(&fixture.cluster.image, tp(0), fixture.cluster.partition(0)));
        fixture.carry_on(3_000);
        let partition = fixture.cluster.partition(0);
        assert_eq!((&partition.replicas, &partition.reassignment), (&ids(replicas), &None), "{target:?}");
    }
}

#[test]
fn a_drained_broker_ends_up_with_nothing() {
    let mut cluster = Cluster::of(4);
    cluster.topic(&[&[1, 2, 3], &[2, 3, 1], &[3, 4, 2], &[4, 1, 2]], &[]);
    let mut fixture = fixture(cluster);
    fixture.drain(2);
    assert_eq!(drain_progress(&fixture.cluster.image, id(2)).replicas_left, 4);
    for _ in 0..3 {
        fixture.carry_on(3_000);
        (0..4).for_each(|number| fixture.all_catch_up(number));
    }
    fixture.carry_on(3_000);
    assert_eq!(drain_progress(&fixture.cluster.image, id(2)), DrainProgress::default());
    for number in 0..4 {
        let replicas = &fixture.cluster.partition(number).replicas;
        assert_eq!(replicas.iter().collect::<BTreeSet<_>>().len(), 3, "{replicas:?}");
    }
}

#[test]
fn a_reassignment_to_a_broker_that_is_then_drained_gets_another_target() {
    let mut cluster = Cluster::of(5);
    cluster.topic(&[&[1, 2, 3]], &[]);
    let mut fixture = fixture(cluster);
    fixture.move_to(0, &[1, 2, 4]);
    fixture.carry_on(3_000);
    // Broker 4 never catches up: its disk is lost, and it is removed.
    fixture.drain(4);
    fixture.carry_on(3_000);
    assert_eq!(fixture.cluster.partition(0).reassignment, None);
    assert_eq!(fixture.cluster.partition(0).replicas, ids(&[1, 2, 3]));
    assert_eq!(drain_progress(&fixture.cluster.image, id(4)), DrainProgress::default());
}

#[test]
fn without_another_broker_draining_shortens_the_list_but_not_below_the_minimum() {
    let mut cluster = Cluster::of(3);
    cluster.topic(&[&[1, 2, 3]], &[]);
    let mut moved = fixture(cluster.clone());
    moved.drain(1);
    moved.carry_on(5_000);
    assert_eq!(moved.cluster.partition(0).replicas, ids(&[2, 3]));

    cluster.configure("min.insync.replicas", "3");
    let mut stuck = fixture(cluster.clone());
    stuck.drain(1);
    stuck.carry_on(5_000);
    assert_eq!(stuck.cluster.partition(0).replicas, ids(&[1, 2, 3]));
    assert_eq!(
        drain_progress(&stuck.cluster.image, id(1)),
        DrainProgress { replicas_left: 1, stuck: 1, ..DrainProgress::default() }
    );

    // A broker that is merely away may take the replica when it is back.
    cluster.configure("min.insync.replicas", "2");
    cluster.register(4, None);
    let mut waits = fixture(cluster);
    waits.drain(1);
    waits.carry_on(5_000);
    assert_eq!(waits.cluster.partition(0).replicas, ids(&[1, 2, 3]));
}

#[test]
fn a_partition_that_only_the_drained_broker_may_lead_is_reported() {
    let mut cluster = Cluster::of(4);
    cluster.topic(&[&[1, 2, 3]], &[("min.insync.replicas", "1")]);
    [2, 3, 1].into_iter().for_each(|broker| cluster.fence(broker));
    [2, 3].into_iter().for_each(|broker| cluster.unfence(broker));
    let mut fixture = fixture(cluster);
    fixture.drain(1);
    let progress = drain_progress(&fixture.cluster.image, id(1));
    assert_eq!((progress.replicas_left, progress.orphaned), (1, 1));
    assert_eq!(drain_progress(&fixture.cluster.image, id(2)).orphaned, 0);
}

#[test]
fn a_move_waits_only_for_absent_brokers_that_it_needs() {
    use strandline_core::controller::reassignment::awaited;
    let mut cluster = Cluster::of(5);
    cluster.apply(Command::SetMetadataVersion { version: MetadataVersion::LATEST });
    cluster.topic(&[&[1, 2, 3], &[1, 2, 3], &[1, 2, 3]], &[]);
    let mut fixture = fixture(cluster);
    fence(&mut fixture, 2);
    fixture.move_to(0, &[2, 3]);
    fixture.move_to(1, &[4, 2, 3]);
    let awaited = |number| awaited(&fixture.cluster.image, tp(number));
    assert_eq!([0, 1, 2].map(awaited), [ids(&[2]), vec![], vec![]], "a spare broker can take over");
}
