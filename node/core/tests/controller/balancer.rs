//! Balancing without a command.

use super::plan::{add_topic, preferred_leaders, spread};
use super::{Fixture, fixture};
use crate::common::{Cluster, id, ids};
use std::collections::{BTreeMap, BTreeSet};
use strandline_core::controller::{Controller, ControllerConfig};
use strandline_metadata::balancing::{BALANCE_ENABLE, BALANCE_PAUSED, PlacementRule};
use strandline_metadata::command::tp;
use strandline_metadata::{Command, Delta, Image, MetadataVersion};
use strandline_record::{BrokerId, TopicId, TopicPartition};
use uuid::Uuid;

/// A cluster that was formed with `version`, with one broker for each letter, in the rack of that name.
fn formed(metadata_version: MetadataVersion, racks: &str) -> Cluster {
    let mut cluster = Cluster { image: Image::default() };
    cluster.apply(Command::FormCluster { cluster_id: Uuid::nil(), now_ms: 0, metadata_version });
    for (broker, rack) in (1..).zip(racks.chars()) {
        cluster.join(broker, Some(&rack.to_string()));
    }
    cluster
}

/// Three brokers with a topic of 24 partitions, and a fourth that has just joined.
fn with_new_broker(version: MetadataVersion) -> (Fixture, TopicId) {
    let mut cluster = formed(version, "abc");
    let topic = add_topic(&mut cluster, 24, 3, 1);
    cluster.join(4, Some("d"));
    (fixture(cluster), topic)
}

fn copies(commands: &[Command]) -> usize {
    commands
        .iter()
        .filter(|it| matches!(it, Command::Rebalance { .. } | Command::SetReassignment { .. }))
        .count()
}

impl Fixture {
    /// Lets time pass, in which every replica on a live broker catches up within a second. Returns the proposals.
    fn live(&mut self, seconds: u64) -> Vec<Command> {
        let mut proposed = Vec::new();
        for _ in 0..seconds {
            proposed.extend(self.carry_on(1_000));
            let image = self.cluster.image.clone();
            for (&tp, partition) in image.partitions.iter() {
                let live =
                    partition.replicas.iter().filter_map(|id| image.broker(*id).filter(|it| !it.fenced));
                let isr: BTreeMap<_, _> = live.map(|broker| (broker.id, broker.epoch)).collect();
                if let Some(requester) = partition.leader.filter(|_| isr.len() > partition.isr.len()) {
                    let leader_epoch = partition.leader_epoch;
                    let partition_epoch = partition.partition_epoch;
                    self.agree(Command::AlterPartition { tp, requester, leader_epoch, partition_epoch, isr });
                }
            }
        }
        proposed
    }

    fn set(&mut self, key: &str, value: &str) {
        let set = [(key.into(), value.into())].into();
        self.agree(Command::AlterNodeConfigs { node: None, set, unset: BTreeSet::new() });
    }

    fn set_up(&mut self, brokers: &[u64], is_up: bool) {
        for &broker in brokers {
            let id = id(broker);
            let epoch = self.cluster.epoch(broker);
            self.agree(if is_up {
                Command::UnfenceBroker { id, epoch }
            } else {
                Command::FenceBroker { id, epoch }
            });
        }
    }

    fn placement(&self) -> BTreeMap<TopicPartition, Vec<BrokerId>> {
        self.cluster
            .image
            .partitions
            .iter()
            .map(|(tp, partition)| (*tp, partition.replicas.clone()))
            .collect()
    }

    /// The number of partitions that each of these brokers leads at the moment.
    fn leads<const N: usize>(&self, brokers: [u64; N]) -> [usize; N] {
        let partitions = &self.cluster.image.partitions;
        brokers.map(|broker| partitions.values().filter(|it| it.leader == Some(id(broker))).count())
    }

    fn assert_even_and_at_rest(&mut self, topic: TopicId) {
        assert!(spread(&preferred_leaders(&self.cluster, topic)) <= 1, "{:?}", self.placement());
        let mut partitions = self.cluster.image.partitions.values();
        assert!(partitions.all(|partition| partition.leader == Some(partition.replicas[0])));
        assert_eq!(self.live(60), []);
        assert!(self.controller.is_settled());
    }
}

#[test]
fn a_new_broker_gets_its_share_after_the_delay_in_a_few_moves_at_a_time() {
    let (mut fixture, topic) = with_new_broker(MetadataVersion::LATEST);
    assert_eq!(fixture.carry_on(29_000), []);
    let first = fixture.carry_on(30_000);
    assert_eq!(copies(&first), ControllerConfig::default().max_moves / 2);
    let image = &fixture.cluster.image;
    assert!(image.new_replicas.keys().all(|tp| image.move_rule(*tp).is_some()));
    let rest = fixture.live(60);
    assert!((16..=18).contains(&(copies(&first) + copies(&rest))), "its share is 18: {rest:?}");
    assert!(fixture.cluster.image.placement_rules.is_empty());
    fixture.assert_even_and_at_rest(topic);
}

#[test]
fn the_next_controller_continues_without_moving_a_replica_twice() {
    let (mut fixture, topic) = with_new_broker(MetadataVersion::LATEST);
    let mut moved = copies(&fixture.carry_on(35_000));
    fixture.controller =
        Controller::new(id(2), ControllerConfig::default(), &fixture.cluster.image, fixture.now_ms);
    moved += copies(&fixture.live(100));
    assert!(moved <= 18, "{moved}");
    fixture.assert_even_and_at_rest(topic);
}

#[test]
fn a_cluster_of_an_earlier_release_moves_nothing_until_it_is_upgraded_and_the_key_is_set() {
    for is_key_first in [false, true] {
        let (mut fixture, topic) = with_new_broker(MetadataVersion::V13);
        for sets_key in [is_key_first, !is_key_first] {
            assert_eq!(fixture.live(90), []);
            if sets_key {
                fixture.set(BALANCE_ENABLE, "true");
            } else {
                fixture.agree(Command::SetMetadataVersion { version: MetadataVersion::LATEST });
            }
        }
        fixture.live(90);
        fixture.assert_even_and_at_rest(topic);
    }
}

#[test]
fn nothing_moves_while_a_broker_is_away() {
    let (mut fixture, topic) = with_new_broker(MetadataVersion::LATEST);
    fixture.set_up(&[4], false);
    fixture.cluster.join(5, Some("e"));
    assert_eq!(fixture.live(120), []);
    assert!(fixture.controller.is_settled());
    fixture.set_up(&[4], true);
    fixture.live(100);
    fixture.assert_even_and_at_rest(topic);
}

#[test]
fn a_pause_cancels_unfinished_copies_until_it_ends() {
    let (mut fixture, topic) = with_new_broker(MetadataVersion::LATEST);
    fixture.carry_on(35_000);
    assert!(!fixture.cluster.image.new_replicas.is_empty());
    fixture.set(BALANCE_PAUSED, "true");
    fixture.carry_on(2_000);
    assert!(fixture.placement().values().all(|replicas| replicas.len() == 3 && !replicas.contains(&id(4))));
    assert_eq!(copies(&fixture.live(90)), 0);
    let unset = [BALANCE_PAUSED.into()].into();
    fixture.agree(Command::AlterNodeConfigs { node: None, set: Default::default(), unset });
    fixture.live(90);
    fixture.assert_even_and_at_rest(topic);
}

#[test]
fn partitions_that_a_person_has_placed_stay() {
    let (mut fixture, topic) = with_new_broker(MetadataVersion::LATEST);
    // A plan exists already when the orders come.
    fixture.carry_on(35_000);
    for number in 0..12 {
        fixture.agree(Command::OrderReassignment { tp: tp(topic, number), target: Some(ids(&[1, 2, 3])) });
    }
    fixture.live(150);
    assert!((0..12).all(|number| fixture.placement()[&tp(topic, number)] == ids(&[1, 2, 3])));
    let leads: Vec<usize> = preferred_leaders(&fixture.cluster, topic).into_values().collect();
    assert_eq!(leads, [12, 4, 4, 4]);

    let partitions = (0..12).map(|number| tp(topic, number)).collect();
    fixture.agree(Command::SetPlacementRule { partitions, rule: PlacementRule::Leaders });
    fixture.controller =
        Controller::new(id(2), ControllerConfig::default(), &fixture.cluster.image, fixture.now_ms);
    fixture.live(90);
    fixture.assert_even_and_at_rest(topic);
}

#[test]
fn a_rack_that_was_lost_for_long_gets_its_replicas_back_and_one_that_restarts_costs_no_copy() {
    let mut cluster = formed(MetadataVersion::LATEST, "aaabbbccc");
    let topic = add_topic(&mut cluster, 27, 3, 1);
    let mut fixture = fixture(cluster);
    fixture.controller.set_replace_after((1..=9).map(|broker| (id(broker), 100_000)).collect());
    fixture.live(40);
    let before = fixture.placement();
    fixture.set_up(&[4, 5, 6], false);
    fixture.live(90);
    fixture.set_up(&[4, 5, 6], true);
    fixture.live(60);
    assert_eq!(fixture.placement(), before);

    fixture.set_up(&[4, 5, 6], false);
    fixture.live(200);
    assert!(fixture.placement().values().flatten().all(|id| !(4..=6).contains(&id.0)));
    fixture.set_up(&[4, 5, 6], true);
    let back = fixture.live(100);
    let for_racks =
        back.iter().filter(|it| matches!(it, Command::Rebalance { rule: PlacementRule::Racks, .. }));
    assert_eq!(for_racks.count(), 27);
    for replicas in fixture.placement().values() {
        assert_eq!(
            replicas.iter().map(|id| (id.0 - 1) / 3).collect::<BTreeSet<_>>().len(),
            3,
            "{replicas:?}"
        );
    }
    fixture.assert_even_and_at_rest(topic);
}

#[test]
fn a_copy_to_a_broker_that_dies_is_given_up_for_the_replica_that_was_to_leave() {
    let (mut fixture, _) = with_new_broker(MetadataVersion::LATEST);
    fixture.carry_on(35_000);
    fixture.set_up(&[4], false);
    fixture.cluster.join(5, Some("e"));
    fixture.sees(&Delta { full: true, ..Delta::default() });
    fixture.live(120);
    assert!(
        fixture
            .placement()
            .values()
            .all(|replicas| replicas.len() == 3 && replicas.iter().all(|id| id.0 <= 3))
    );
}

#[test]
fn a_disk_that_fills_up_is_relieved() {
    let mut cluster = formed(MetadataVersion::LATEST, "abcd");
    add_topic(&mut cluster, 24, 2, 1);
    let mut fixture = fixture(cluster);
    fixture.size = 1 << 30;
    (1..=4).for_each(|broker| fixture.controller.report_room(id(broker), Some(5 << 30)));
    assert_eq!(fixture.live(60), []);
    fixture.controller.report_room(id(3), Some(0));
    let proposed = fixture.live(40);
    let is_relief = |it: &Command| matches!(it, Command::Rebalance { rule: PlacementRule::Disk, .. });
    assert!(proposed.iter().any(is_relief), "{proposed:?}");
}

/// Three brokers, of which the second is next in line for all partitions that the first leads.
fn with_one_successor() -> Fixture {
    let mut cluster = formed(MetadataVersion::LATEST, "abc");
    let lists: [&[u64]; 3] = [&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]];
    cluster.topic(&lists.repeat(4), &[("min.insync.replicas", "3")]);
    fixture(cluster)
}

#[test]
fn the_others_share_the_leaders_of_a_broker_on_standby() {
    let mut fixture = with_one_successor();
    fixture.agree(Command::SetStandby { id: id(1), standby: true });
    fixture.live(90);
    assert_eq!(fixture.leads([1, 2, 3]), [0, 6, 6]);
}

#[test]
fn the_others_share_the_leaders_of_a_lost_broker_that_none_can_replace() {
    let mut fixture = with_one_successor();
    fixture.controller.set_replace_after([(id(1), 10_000)].into());
    fixture.set_up(&[1], false);
    fixture.live(90);
    assert_eq!(fixture.leads([1, 2, 3]), [0, 6, 6]);
}

#[test]
fn the_others_share_the_leaders_of_a_broker_whose_drain_cannot_finish() {
    let mut cluster = formed(MetadataVersion::LATEST, "abc");
    let list: &[u64] = &[1, 2, 3];
    cluster.topic(&[list; 12], &[("min.insync.replicas", "3")]);
    let mut fixture = fixture(cluster);
    fixture.drain(1);
    fixture.live(90);
    assert!(fixture.placement().values().all(|replicas| replicas.contains(&id(1))));
    assert_eq!(fixture.leads([1, 2, 3]), [0, 6, 6]);
}

#[test]
fn a_restart_causes_no_copy_although_sizes_have_changed_a_little() {
    let mut cluster = formed(MetadataVersion::LATEST, "abcd");
    add_topic(&mut cluster, 200, 1, 1);
    let mut fixture = fixture(cluster);
    fixture.size = 1 << 30;
    (1..=4).for_each(|broker| fixture.controller.report_room(id(broker), Some(50 << 30)));
    fixture.controller.report_room(id(3), Some(6 << 30));
    assert_eq!(fixture.live(60), []);
    // A plan would now relieve this disk, but the change is too small to ask for one.
    fixture.controller.report_room(id(3), Some(5 << 30));
    fixture.set_up(&[1], false);
    fixture.live(5);
    fixture.set_up(&[1], true);
    assert_eq!(copies(&fixture.live(300)), 0);
    fixture.controller.report_room(id(3), Some(3 << 30));
    assert!(copies(&fixture.live(40)) > 0);
}
