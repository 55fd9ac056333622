//! Restoration of the intended number of replicas.

use super::{Fixture, fixture, to};
use crate::common::{Cluster, TOPIC, id, ids, tp};
use strandline_core::controller::ControllerConfig;
use strandline_core::controller::placement::place;
use strandline_core::controller::plan::PlannedMove;
use strandline_core::controller::restoration::{BrokerConditions, loses_replicas, plan, removal_commands};
use strandline_metadata::balancing::PlacementRule;
use strandline_metadata::slow::{SlowCause, SlowChange, Slowness};
use strandline_metadata::{Command, MetadataVersion};

const THREE: &[u64] = &[1, 2, 3];
const REPLACE_AFTER_MS: u64 = 900_000;

fn upgraded(brokers: u64) -> Cluster {
    let mut cluster = Cluster::of(brokers);
    cluster.apply(Command::SetMetadataVersion { version: MetadataVersion::V3 });
    cluster
}

impl Fixture {
    fn replicas(&self, number: i32) -> Vec<u64> {
        self.cluster.partition(number).replicas.iter().map(|id| id.0).collect()
    }

    /// Lets all replicas catch up until nothing more happens.
    fn finish(&mut self) {
        for _ in 0..8 {
            self.carry_on(1_200);
            let partitions = self.cluster.image.topics.get(&TOPIC).unwrap().partitions;
            for number in 0..partitions {
                if self.cluster.partition(number).leader.is_some() {
                    self.all_catch_up(number);
                }
            }
        }
    }

    fn fence(&mut self, broker: u64) {
        let epoch = self.cluster.epoch(broker);
        self.agree(Command::FenceBroker { id: id(broker), epoch });
    }

    fn set_replication(&mut self, replicas: u32) {
        self.agree(Command::SetReplication { topic: TOPIC, partition: None, replicas });
    }
}

#[test]
fn a_removed_nodes_replicas_are_restored_as_soon_as_a_node_can_take_them() {
    let mut cluster = upgraded(3);
    cluster.topic(&[THREE, THREE], &[]);
    let mut fixture = fixture(cluster);
    fixture.fence(3);
    fixture.drain(3);
    fixture.finish();
    assert_eq!(fixture.replicas(0), [1, 2]);
    fixture.agree(Command::UnregisterBroker { id: id(3) });
    assert_eq!(fixture.carry_on(60_000), [], "there is no node for a third replica, and nothing is proposed");
    fixture.cluster.join(4, None);
    fixture.carry_on(2_000);
    assert_eq!(fixture.cluster.image.new_replicas(tp(0)).collect::<Vec<_>>(), ids(&[4]));
    fixture.finish();
    assert_eq!((fixture.replicas(0), fixture.replicas(1)), (vec![1, 2, 4], vec![1, 2, 4]));
    assert_eq!(fixture.carry_on(20_000), []);
}

#[test]
fn a_node_that_is_away_keeps_its_replicas_for_a_while_and_is_then_replaced() {
    for returns in [true, false] {
        let mut cluster = upgraded(4);
        cluster.topic(&[THREE], &[]);
        let mut fixture = fixture(cluster);
        fixture.fence(3);
        assert_eq!(fixture.carry_on(REPLACE_AFTER_MS - 2_000), []);
        if returns {
            fixture.cluster.unfence(3);
            let delta = strandline_metadata::Delta { full: true, ..Default::default() };
            fixture.sees(&delta);
            fixture.finish();
            assert_eq!(fixture.replicas(0), [1, 2, 3]);
            continue;
        }
        fixture.carry_on(3_000);
        assert_eq!(fixture.replicas(0), [1, 2, 3, 4], "3 leaves when 4 is in sync");
        fixture.finish();
        assert_eq!(fixture.replicas(0), [1, 2, 4]);
    }
}

#[test]
fn a_node_keeps_its_replicas_for_the_time_that_is_set_for_it() {
    let mut cluster = upgraded(4);
    cluster.topic(&[THREE], &[]);
    let mut fixture = fixture(cluster);
    fixture.controller.set_replace_after([(id(2), 1_000), (id(3), u64::MAX)].into());
    fixture.fence(3);
    assert_eq!(fixture.carry_on(REPLACE_AFTER_MS * 2), []);
    fixture.controller.set_replace_after([(id(3), REPLACE_AFTER_MS)].into());
    fixture.carry_on(5_000);
    assert_eq!(fixture.replicas(0), [1, 2, 3, 4], "the time of the suspension counts as absence");
}

#[test]
fn replicas_are_not_replaced_while_half_of_the_nodes_are_away() {
    let mut cluster = upgraded(4);
    cluster.topic(&[&[1, 2]], &[]);
    let mut fixture = fixture(cluster);
    fixture.fence(2);
    fixture.fence(3);
    assert_eq!(fixture.carry_on(REPLACE_AFTER_MS * 2), []);
}

#[test]
fn a_copy_to_a_node_that_dies_is_begun_again_elsewhere_before_long() {
    let mut cluster = upgraded(5);
    cluster.topic(&[&[1, 2]], &[]);
    let mut fixture = fixture(cluster);
    fixture.set_replication(3);
    fixture.carry_on(2_000);
    let first = fixture.replicas(0)[2];
    fixture.fence(first);
    fixture.carry_on(ControllerConfig::default().abandon_copy_after_ms + 2_000);
    fixture.finish();
    let replicas = fixture.replicas(0);
    assert!(replicas.len() == 3 && !replicas.contains(&first), "{replicas:?}");
}

#[test]
fn the_number_of_replicas_follows_the_command_up_and_down() {
    let mut cluster = upgraded(5);
    cluster.topic(&[&[1], &[2]], &[]);
    let mut fixture = fixture(cluster);
    fixture.set_replication(3);
    fixture.finish();
    let grown = (fixture.replicas(0), fixture.replicas(1));
    assert_eq!((grown.0.len(), grown.1.len()), (3, 3));
    assert_eq!((grown.0[0], grown.1[0]), (1, 2), "the preferred leaders stay");
    fixture.set_replication(2);
    fixture.finish();
    assert_eq!((fixture.replicas(0).len(), fixture.replicas(1).len()), (2, 2));
    assert_eq!((fixture.replicas(0)[0], fixture.replicas(1)[0]), (1, 2));
    fixture.set_replication(7);
    fixture.finish();
    assert_eq!(fixture.replicas(0).len(), 5, "there are no more nodes");
    assert_eq!(fixture.carry_on(20_000), []);
}

#[test]
fn of_too_many_replicas_the_one_out_of_sync_goes_first() {
    let mut cluster = upgraded(3);
    cluster.topic(&[THREE], &[]);
    cluster.fence(2);
    let mut fixture = fixture(cluster);
    fixture.set_replication(2);
    fixture.finish();
    assert_eq!(fixture.replicas(0), [1, 3]);
}

#[test]
fn cordoned_nodes_get_nothing_and_racks_stay_apart() {
    let mut cluster = upgraded(0);
    for (broker, rack) in [(1, "a"), (2, "b"), (3, "b"), (4, "c"), (5, "c")] {
        cluster.join(broker, Some(rack));
    }
    cluster.topic(&[&[1, 2]], &[]);
    cluster.apply(Command::SetCordoned { id: id(4), cordoned: true });
    let mut fixture = fixture(cluster);
    fixture.set_replication(3);
    fixture.finish();
    assert_eq!(fixture.replicas(0), [1, 2, 5]);
}

#[test]
fn at_most_so_many_partitions_copy_at_once_and_one_that_cannot_copy_holds_up_none() {
    let mut cluster = upgraded(4);
    let one: &[u64] = &[1];
    cluster.topic(&vec![one; 40], &[]);
    let mut fixture = fixture(cluster);
    fixture.set_replication(2);
    fixture.carry_on(5_000);
    let copying = |fixture: &Fixture| fixture.cluster.image.new_replicas.size();
    assert_eq!(copying(&fixture), ControllerConfig::default().max_moves);
    fixture.finish();
    assert_eq!(copying(&fixture), 0);
    assert!((0..40).all(|number| fixture.replicas(number).len() == 2));
}

#[test]
fn an_ordered_reassignment_is_left_to_the_person_and_its_number_stays() {
    let mut cluster = upgraded(4);
    cluster.topic(&[THREE], &[]);
    let mut fixture = fixture(cluster);
    fixture.agree(Command::OrderReassignment { tp: tp(0), target: Some(ids(&[4, 2])) });
    fixture.finish();
    assert_eq!(fixture.replicas(0), [4, 2]);
    assert_eq!(fixture.carry_on(20_000), []);
    fixture.agree(Command::OrderReassignment { tp: tp(0), target: Some(ids(&[1, 2, 3])) });
    fixture.carry_on(2_000);
    fixture.agree(Command::OrderReassignment { tp: tp(0), target: None });
    fixture.finish();
    assert_eq!(fixture.replicas(0), [4, 2]);
}

/// Regression test: the third replica never came back.
#[test]
fn rebalancing_a_partition_that_lacks_a_replica_leaves_the_intended_number_alone() {
    let mut cluster = upgraded(3);
    cluster.topic(&[THREE], &[]);
    let mut fixture = fixture(cluster);
    fixture.fence(2);
    fixture.drain(2);
    fixture.finish();
    fixture.agree(Command::UnregisterBroker { id: id(2) });
    let change =
        PlannedMove { tp: tp(0), from: ids(&[1, 3]), to: ids(&[3, 1]), rule: PlacementRule::Leaders };
    change.order(&fixture.cluster.image).into_iter().for_each(|command| fixture.agree(command));
    fixture.finish();
    assert_eq!(fixture.replicas(0), [3, 1]);
    fixture.cluster.join(4, None);
    fixture.finish();
    assert_eq!(fixture.replicas(0), [3, 1, 4]);
}

#[test]
fn a_node_on_standby_gives_up_leadership_and_keeps_its_replicas() {
    let mut cluster = upgraded(3);
    cluster.topic(&[THREE], &[]);
    let mut fixture = fixture(cluster);
    fixture.agree(Command::SetStandby { id: id(1), standby: true });
    assert_eq!(fixture.carry_on(30_000), [to(0, 2)]);
    fixture.agree(Command::SetStandby { id: id(1), standby: false });
    assert_eq!(fixture.carry_on(30_000), [to(0, 1)]);
    assert_eq!(fixture.replicas(0), [1, 2, 3]);
}

#[test]
fn a_partition_without_a_leader_is_not_copied() {
    let mut cluster = upgraded(4);
    cluster.topic(&[&[1, 2]], &[]);
    cluster.fence(2);
    cluster.fence(1);
    cluster.apply(Command::SetReplication { topic: TOPIC, partition: None, replicas: 3 });
    assert_eq!(plan(&cluster.image, &BrokerConditions::default(), [tp(0)]), []);
}

#[test]
fn partitions_can_be_added_while_a_node_is_away_and_after_one_was_removed() {
    let add = |cluster: &Cluster| place(&cluster.image, Some(TOPIC), 4, 3, 1).unwrap();
    let mut cluster = upgraded(3);
    cluster.topic(&[THREE], &[]);
    cluster.fence(3);
    for list in add(&cluster) {
        assert!(list.len() == 3 && list[0] != id(3), "{list:?}: the replica of 3 follows when 3 is back");
    }
    cluster.drain(3);
    assert!(add(&cluster).iter().all(|list| list.len() == 2), "the controller adds the third one later");
}

/// Regression test: a node could not be drained while partitions moved.
#[test]
fn a_drain_during_a_move_takes_no_replica_from_a_partition_that_has_a_spare_one() {
    for (brokers, loses) in [(5, false), (4, true)] {
        let mut cluster = upgraded(brokers);
        cluster.topic(&[THREE], &[]);
        let mut fixture = fixture(cluster);
        fixture.agree(Command::OrderReassignment { tp: tp(0), target: Some(ids(&[1, 2, 4])) });
        fixture.carry_on(1_000);
        assert_eq!(fixture.replicas(0), [1, 2, 3, 4]);
        if loses {
            fixture.fence(3);
            fixture.drain(3);
        }
        let mut drained = fixture.cluster.clone();
        drained.drain(2);
        let planned = plan(&drained.image, &BrokerConditions::default(), [tp(0)]);
        let [(_, target)] = &planned[..] else { panic!("{planned:?}") };
        assert_eq!(loses_replicas(&fixture.cluster.image, tp(0), target), loses, "{target:?}");
    }
}

/// Regression test: the partition stayed with two live replicas, because only one of two that left could be replaced.
#[test]
fn the_only_free_place_goes_to_a_dead_replica_while_a_drained_one_waits() {
    let mut cluster = upgraded(5);
    cluster.topic(&[THREE], &[]);
    cluster.drain(1);
    cluster.drain(3);
    let conditions = BrokerConditions { ineligible: [id(5)].into(), ..BrokerConditions::default() };
    cluster.fence(3);
    assert_eq!(plan(&cluster.image, &conditions, [tp(0)]), [(tp(0), ids(&[1, 2, 4]))]);
}

/// The cluster of an upgrade, whose metadata version records no states yet.
#[test]
fn dead_nodes_that_hold_nothing_do_not_count_as_a_mass_failure() {
    let mut cluster = upgraded(6);
    cluster.topic(&[&[3, 4, 5]], &[]);
    (1..=3).for_each(|broker| cluster.fence(broker));
    let mut fixture = fixture(cluster);
    fixture.voters = Some(ids(&[3, 4, 5]).into_iter().collect());
    fixture.carry_on(REPLACE_AFTER_MS + 2_000);
    fixture.finish();
    assert_eq!(fixture.replicas(0), [6, 4, 5]);
}

#[test]
fn a_replica_that_stays_out_of_sync_is_replaced_unless_it_catches_up() {
    for catches_up in [true, false] {
        let mut cluster = upgraded(4);
        cluster.topic(&[THREE], &[]);
        cluster.fence(3);
        cluster.unfence(3);
        let mut fixture = fixture(cluster);
        fixture.size = 1_000;
        for minute in 0..17 {
            fixture.behind.insert(3, if catches_up { 500 - minute } else { 500 });
            fixture.carry_on(60_000);
            assert!(minute >= 14 || fixture.replicas(0) == THREE, "{minute}");
        }
        assert_eq!(fixture.replicas(0).contains(&4), !catches_up);
    }
}

#[test]
fn the_replicas_of_a_slow_node_are_not_replaced() {
    let mut cluster = upgraded(4);
    cluster.topic(&[THREE], &[]);
    cluster.fence(3);
    cluster.unfence(3);
    cluster.apply(Command::SetMetadataVersion { version: MetadataVersion::V14 });
    let change = SlowChange::Mark(Slowness { cause: SlowCause::Disk, delay_ms: 200 });
    cluster.apply(Command::SetSlow { id: id(3), change, seen: cluster.image.index });
    let mut fixture = fixture(cluster);
    for command in fixture.pass(REPLACE_AFTER_MS + 120_000) {
        assert!(!matches!(command, Command::SetReassignment { .. }), "{command:?}");
    }
}

#[test]
fn a_copy_that_stalls_is_tried_once_on_each_node() {
    let mut cluster = upgraded(4);
    cluster.topic(&[&[1, 2]], &[]);
    let mut fixture = fixture(cluster);
    fixture.size = 1_000;
    fixture.set_replication(3);
    let commands = fixture.carry_on(5 * REPLACE_AFTER_MS);
    let targets = commands.iter().filter(|command| matches!(command, Command::SetReassignment { .. }));
    assert_eq!(targets.count(), 2, "{commands:?}");
}

#[test]
fn a_drain_whose_target_dies_keeps_the_replica_and_a_removal_gives_it_up() {
    let mut cluster = upgraded(4);
    cluster.apply(Command::SetMetadataVersion { version: MetadataVersion::LATEST });
    cluster.topic(&[THREE], &[]);
    let mut fixture = fixture(cluster);
    fixture.drain(3);
    fixture.carry_on(2_000);
    fixture.fence(4);
    fixture.carry_on(REPLACE_AFTER_MS + 10_000);
    fixture.finish();
    assert_eq!(fixture.replicas(0), THREE);
    removal_commands(&fixture.cluster.image, id(3)).into_iter().for_each(|command| fixture.agree(command));
    fixture.finish();
    assert_eq!(fixture.replicas(0), [1, 2]);
}

#[test]
fn a_shorter_list_waits_for_a_running_replica_that_is_behind() {
    let mut cluster = upgraded(3);
    cluster.topic(&[THREE], &[("min.insync.replicas", "1")]);
    cluster.fence(2);
    cluster.unfence(2);
    let mut fixture = fixture(cluster);
    fixture.agree(Command::OrderReassignment { tp: tp(0), target: Some(ids(&[2, 3])) });
    fixture.carry_on(10_000);
    assert_eq!(fixture.replicas(0), THREE);
    fixture.finish();
    assert_eq!(fixture.replicas(0), [2, 3]);
}
