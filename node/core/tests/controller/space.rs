//! Space on disks as a limit for new replicas.

use super::{Fixture, fixture};
use crate::common::{Cluster, TOPIC, id, ids, tp};
use strandline_core::controller::reassignment::drain_progress_on;
use strandline_core::controller::restoration::{BrokerConditions, plan_drain};
use strandline_core::controller::space::Space;
use strandline_core::controller::{ControllerConfig, Membership, ReportedDisk};
use strandline_core::disk::DiskHealth;
use strandline_metadata::slow::{SlowCause, SlowChange, Slowness};
use strandline_metadata::{Command, MetadataVersion};

const SIZE: u64 = 100;

fn with_topic(brokers: u64, replicas: &[u64], partitions: usize) -> Fixture {
    let mut cluster = Cluster::of(brokers);
    cluster.apply(Command::SetMetadataVersion { version: MetadataVersion::V3 });
    cluster.topic(&vec![replicas; partitions], &[]);
    let mut fixture = fixture(cluster);
    fixture.size = SIZE;
    fixture
}

impl Fixture {
    fn room(&mut self, broker: u64, bytes: u64) {
        self.controller.report_room(id(broker), Some(bytes));
    }

    fn disk(&mut self, broker: u64, health: DiskHealth) {
        self.controller.report_disk(id(broker), ReportedDisk { health, ..ReportedDisk::default() });
    }

    fn lose(&mut self, broker: u64) {
        let epoch = self.cluster.epoch(broker);
        self.agree(Command::FenceBroker { id: id(broker), epoch });
        self.carry_on(ControllerConfig::default().replace_after_ms + 10_000);
    }

    /// Partitions with a replica on this broker, in sync or not.
    fn held_by(&self, broker: u64) -> usize {
        self.cluster.image.partitions.values().filter(|p| p.replicas.contains(&id(broker))).count()
    }

    fn reassignment(&self) -> &Option<Vec<strandline_record::BrokerId>> {
        &self.cluster.partition(0).reassignment
    }
}

/// Regression test: the loss of one node filled the disks of all others, and every write was refused.
#[test]
fn lost_replicas_are_copied_only_where_they_fit_together() {
    let mut fixture = with_topic(4, &[1, 2, 4], 8);
    fixture.room(3, 3 * SIZE + 99);
    fixture.lose(4);
    assert_eq!(fixture.held_by(3), 3, "what copies already takes up the room for others");
    fixture.room(3, 5 * SIZE);
    fixture.carry_on(5_000);
    assert_eq!(fixture.held_by(3), 5, "there is room for two more, next to the three that copy");
}

#[test]
fn a_copy_to_a_disk_that_becomes_full_is_given_up_although_no_other_node_can_take_it() {
    for health in [DiskHealth::NearlyFull, DiskHealth::Full, DiskHealth::Stalled] {
        let mut fixture = with_topic(4, &[1, 2, 4], 1);
        fixture.lose(4);
        assert_eq!(fixture.cluster.partition(0).replicas, ids(&[1, 2, 4, 3]));
        fixture.disk(3, health);
        fixture.carry_on(5_000);
        assert_eq!(fixture.cluster.partition(0).replicas, ids(&[1, 2, 4]), "the lost node may come back");
        assert_eq!(fixture.carry_on(20_000), [], "{health:?}");
        fixture.disk(3, DiskHealth::Healthy);
        fixture.carry_on(5_000);
        assert_eq!(fixture.cluster.partition(0).replicas, ids(&[1, 2, 4, 3]));
    }
}

/// Regression test: the drained replica was dropped together with the copy.
#[test]
fn a_drained_replica_stays_if_its_copy_is_given_up() {
    let mut fixture = with_topic(4, &[1, 2, 4], 1);
    fixture.agree(Command::SetDraining { id: id(4), draining: true });
    fixture.carry_on(5_000);
    assert_eq!(fixture.cluster.partition(0).replicas, ids(&[1, 2, 4, 3]));
    fixture.disk(3, DiskHealth::NearlyFull);
    fixture.carry_on(5_000);
    assert_eq!(fixture.cluster.partition(0).replicas, ids(&[1, 2, 4]));
    assert_eq!(fixture.carry_on(20_000), []);
}

#[test]
fn two_drained_replicas_stay_if_their_copies_are_given_up_one_after_the_other() {
    let mut fixture = with_topic(5, &[1, 4, 5], 1);
    for broker in [4, 5] {
        fixture.agree(Command::SetDraining { id: id(broker), draining: true });
    }
    fixture.carry_on(5_000);
    assert_eq!(fixture.cluster.partition(0).replicas.len(), 5);
    for broker in [3, 2] {
        fixture.disk(broker, DiskHealth::NearlyFull);
        fixture.carry_on(5_000);
    }
    let mut replicas = fixture.cluster.partition(0).replicas.clone();
    replicas.sort();
    assert_eq!(replicas, ids(&[1, 4, 5]));
    assert_eq!(fixture.carry_on(20_000), []);
}

#[test]
fn a_replica_that_was_only_missing_is_given_up_too() {
    let mut fixture = with_topic(3, &[1, 2], 1);
    fixture.agree(Command::SetReplication { topic: TOPIC, partition: None, replicas: 3 });
    fixture.carry_on(3_000);
    assert_eq!(fixture.cluster.partition(0).replicas, ids(&[1, 2, 3]));
    fixture.disk(3, DiskHealth::NearlyFull);
    fixture.carry_on(5_000);
    assert_eq!(fixture.cluster.partition(0).replicas, ids(&[1, 2]));
    assert_eq!(fixture.cluster.image.intended_replicas(tp(0)), 3);
}

/// Regression test: where copying makes a disk slow, a large partition was begun again and again.
#[test]
fn a_slow_disk_keeps_the_copies_that_have_begun_and_gets_no_others() {
    let mut fixture = with_topic(5, &[1, 2, 4], 1);
    fixture.lose(4);
    let replicas = fixture.cluster.partition(0).replicas.clone();
    let new = replicas[3].get();
    fixture.cluster.image.metadata_version = MetadataVersion::V14;
    let change = SlowChange::Demote(Slowness { cause: SlowCause::Disk, delay_ms: 200 });
    fixture.agree(Command::SetSlow { id: id(new), change, seen: fixture.cluster.image.index });
    assert_eq!(fixture.carry_on(60_000), []);
    assert_eq!(fixture.cluster.partition(0).replicas, replicas);
}

#[test]
fn an_order_is_carried_out_as_it_stands_or_cancelled() {
    let order = Command::OrderReassignment { tp: tp(0), target: Some(ids(&[3])) };
    for (health, replicas) in [(DiskHealth::Failing, &[1, 3][..]), (DiskHealth::Full, &[1])] {
        let mut fixture = with_topic(4, &[1], 1);
        fixture.agree(order.clone());
        fixture.carry_on(2_000);
        assert_eq!(fixture.cluster.partition(0).replicas, ids(&[1, 3]));
        fixture.disk(3, health);
        fixture.carry_on(60_000);
        assert_eq!(fixture.cluster.partition(0).replicas, ids(replicas), "{health:?}");
        assert_eq!(fixture.reassignment().is_some(), health == DiskHealth::Failing);
        assert_eq!(fixture.cluster.image.intended_replicas(tp(0)), 1);
    }
}

#[test]
fn a_size_that_nobody_reports_holds_nothing_up_for_long() {
    let mut fixture = with_topic(4, &[1, 2, 4], 1);
    fixture.room(3, 0);
    fixture.size = 0;
    fixture.lose(4);
    assert_eq!(fixture.held_by(3), 1, "nodes of earlier releases report no sizes");
}

#[test]
fn a_controller_that_has_paused_asks_for_sizes_again_and_uses_the_response() {
    let mut fixture = with_topic(3, &[1, 2], 1);
    fixture.drain(2);
    assert_eq!(fixture.pass(100), [], "it only asks for the size");
    let lost_proposals = fixture.pass(1_000);
    assert_eq!(lost_proposals.len(), 1);
    fixture.now_ms += 60_000;
    assert_eq!(fixture.pass(100), [], "the size is old");
    fixture.now_ms += 60_000;
    assert_eq!(fixture.pass(100), lost_proposals);
}

#[test]
fn a_new_controller_plans_no_copy_before_every_broker_has_reported_its_room() {
    let mut fixture = with_topic(3, &[1, 2], 1);
    fixture.drain(2);
    let membership = Membership::default();
    for now_ms in (100..2_000).step_by(100) {
        fixture.controller.log_sizes(id(1), &[(tp(0), SIZE)], now_ms);
        let effects = fixture.controller.tick(&fixture.cluster.image, &membership, now_ms);
        assert!(!format!("{effects:?}").contains("SetReassignment"), "{effects:?}");
    }
    fixture.now_ms = 2_000;
    fixture.carry_on(2_000);
    assert_eq!(fixture.held_by(3), 1);
}

#[test]
fn a_plan_for_a_drain_says_what_no_disk_has_room_for() {
    let mut fixture = with_topic(3, &[1, 2], 6);
    fixture.cluster.drain(2);
    let image = &fixture.cluster.image;
    let logs = (0..6).map(|number| ((tp(number), id(1)), SIZE)).collect();
    for (room, moves) in [(6 * SIZE, 6), (4 * SIZE, 4), (0, 0)] {
        let space = Space::new(image, [(id(3), room)].into(), &logs, []);
        let conditions = BrokerConditions { space, ..BrokerConditions::default() };
        let plan = plan_drain(image, &conditions, id(2));
        assert_eq!((plan.moves.len(), plan.without_room), (moves, 6 - moves));
    }
    let space = Space::new(image, [(id(3), 0)].into(), &logs, []);
    let progress =
        drain_progress_on(image, &BrokerConditions { space, ..BrokerConditions::default() }, id(2));
    assert_eq!((progress.stuck, progress.without_room), (6, 6));
}
