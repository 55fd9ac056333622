//! The election after a crash of all in-sync replicas.

use super::{Fixture, fixture};
use crate::common::{Cluster, id, tp};
use strandline_core::controller::reassignment::drain_progress;
use strandline_core::controller::{LogEnd, LogEndReport};
use strandline_metadata::{Command, Election, MetadataVersion};
use strandline_record::{BrokerEpoch, LeaderEpoch, Offset, PartitionEpoch};

/// All brokers are down. The ELR has 1 and 2.
fn all_down(version: MetadataVersion) -> Fixture {
    let mut cluster = Cluster::of(3);
    cluster.apply(Command::SetMetadataVersion { version });
    cluster.topic(&[&[1, 2, 3]], &[]);
    [3, 2, 1].into_iter().for_each(|broker| cluster.fence(broker));
    fixture(cluster)
}

impl Fixture {
    /// Starts a broker after a crash, with a log that ends in this epoch at this offset.
    fn restart(&mut self, broker: u64, epoch: i32, end: i64) -> &mut LogEndReport {
        let registered = self.cluster.register(broker, None);
        self.agree(Command::UnfenceBroker { id: id(broker), epoch: registered });
        self.logs.insert(broker, (Some(epoch), end));
        self.details.entry(broker).or_default()
    }

    /// The leader after this time, and whether its election was clean.
    fn leader_after(&mut self, ms: u64) -> Option<(u64, bool)> {
        self.carry_on(ms);
        let partition = self.cluster.partition(0);
        Some((partition.leader?.get(), partition.unclean_epoch == LeaderEpoch(0)))
    }
}

#[test]
fn the_longer_of_two_members_leads_without_a_third() {
    let mut fixture = all_down(MetadataVersion::V12);
    fixture.carry_on(60_000);
    fixture.restart(1, 1, 100);
    assert_eq!(fixture.leader_after(20_000), None, "the wait begins with the first return");
    fixture.restart(2, 1, 200);
    assert_eq!(fixture.leader_after(300), Some((2, true)));
    fixture.cluster.fence(2);
    assert_eq!(fixture.cluster.partition(0).leader, None, "1 has not caught up");
}

#[test]
fn a_member_leads_at_once_if_it_has_not_crashed_or_before_version_12() {
    let mut fixture = all_down(MetadataVersion::V12);
    fixture.restart(1, 1, 100);
    fixture.cluster.unfence(2);
    assert_eq!(fixture.leader_after(0), Some((2, true)));
    let mut fixture = all_down(MetadataVersion::V11);
    fixture.restart(1, 1, 100);
    assert_eq!(fixture.leader_after(0), Some((1, true)));
}

#[test]
fn one_member_leads_after_the_wait_unless_a_high_watermark_shows_that_it_is_short() {
    for (visible, leader) in [(100, Some((1, true))), (101, None)] {
        let mut fixture = all_down(MetadataVersion::V12);
        fixture.restart(1, 1, 100).high_watermark = (Offset(visible), LeaderEpoch(1));
        fixture.restart(3, 1, 100);
        assert_eq!(fixture.leader_after(29_000), None, "3 was out of sync, so it confirms nothing");
        assert_eq!(fixture.leader_after(60_000), leader);
    }
}

#[test]
fn a_member_that_is_being_drained_is_waited_for_like_any_other() {
    let mut fixture = all_down(MetadataVersion::V12);
    fixture.restart(1, 1, 100);
    fixture.restart(3, 1, 50);
    fixture.cluster.drain(2);
    assert_eq!(fixture.leader_after(29_000), None);
    assert_eq!(drain_progress(&fixture.cluster.image, id(2)).orphaned, 1, "the drain says why it waits");
    fixture.restart(2, 1, 200);
    assert_eq!(fixture.leader_after(300), Some((2, true)));
}

#[test]
fn a_known_older_copy_does_not_lead_alone() {
    let mut fixture = all_down(MetadataVersion::V12);
    fixture.restart(1, 1, 100).is_older_copy = true;
    assert_eq!(fixture.leader_after(60_000), None);
    fixture.restart(3, 1, 150);
    assert_eq!(fixture.leader_after(60_000), None, "3 has more, but was out of sync");
    fixture.restart(2, 1, 200);
    assert_eq!(fixture.leader_after(300), Some((2, true)));
}

/// All brokers have crashed at once, and the controller has fenced them in this order.
fn after_power_cut(order: [u64; 3]) -> Fixture {
    let mut cluster = Cluster::of(3);
    cluster.apply(Command::SetMetadataVersion { version: MetadataVersion::V14 });
    cluster.topic(&[&[1, 2, 3]], &[]);
    let mut fixture = fixture(cluster);
    for broker in order {
        fixture.agree(Command::FenceBroker { id: id(broker), epoch: fixture.cluster.epoch(broker) });
    }
    fixture
}

const ORDERS: [[u64; 3]; 6] = [[1, 2, 3], [1, 3, 2], [2, 1, 3], [2, 3, 1], [3, 1, 2], [3, 2, 1]];

#[test]
fn the_longer_of_two_logs_leads_at_once_in_whatever_order_the_brokers_were_fenced() {
    for order in ORDERS {
        let mut fixture = after_power_cut(order);
        fixture.restart(2, 1, 90);
        fixture.restart(1, 1, 100);
        assert_eq!(fixture.leader_after(300), Some((1, true)), "{order:?}");
    }
}

#[test]
fn an_undamaged_replica_leads_although_one_broker_is_late_and_one_has_lost_its_end() {
    for order in ORDERS {
        let mut fixture = after_power_cut(order);
        fixture.restart(1, 1, 100);
        fixture.restart(2, 1, 100).has_lost_end = true;
        let epoch = fixture.cluster.epoch(2);
        fixture.agree(Command::ReplicaDamaged { id: id(2), epoch, tp: tp(0), from: Offset(100) });
        assert_eq!(fixture.leader_after(300), Some((1, true)), "{order:?}");
    }
}

/// Three brokers in sync at this version, of which 2 has crashed and has reported a lost end.
fn after_first_report(version: MetadataVersion) -> Fixture {
    let mut cluster = Cluster::of(3);
    cluster.apply(Command::SetMetadataVersion { version });
    cluster.topic(&[&[3, 2, 1]], &[]);
    let mut fixture = fixture(cluster);
    fixture.restart(2, 1, 90).has_lost_end = true;
    fixture.report_lost_end(2);
    fixture
}

impl Fixture {
    fn report_lost_end(&mut self, broker: u64) {
        let epoch = self.cluster.epoch(broker);
        self.agree(Command::ReplicaDamaged { id: id(broker), epoch, tp: tp(0), from: Offset(90) });
    }

    /// Broker 3 stays down, and broker 1 returns from a crash.
    fn crash_the_others(&mut self) {
        self.agree(Command::FenceBroker { id: id(3), epoch: self.cluster.epoch(3) });
        self.restart(1, 1, 100);
    }
}

#[test]
fn a_replica_that_reports_its_lost_end_before_any_other_crash_is_known_stays_a_witness() {
    for is_repeated in [false, true] {
        let mut fixture = after_first_report(MetadataVersion::V15);
        if is_repeated {
            fixture.report_lost_end(2);
        }
        fixture.crash_the_others();
        assert_eq!(fixture.leader_after(300), Some((1, true)));
    }
}

#[test]
fn it_stays_a_witness_when_leadership_moves_between_brokers_that_may_have_crashed() {
    let mut fixture = after_first_report(MetadataVersion::V15);
    fixture.agree(Command::ElectLeader { tp: tp(0), kind: Election::To(id(1)) });
    fixture.crash_the_others();
    assert_eq!(fixture.leader_after(300), Some((1, true)));
}

#[test]
fn it_is_no_witness_once_a_leader_may_have_gone_on_without_it() {
    let mut gone_on = after_first_report(MetadataVersion::V15);
    let partition = gone_on.cluster.partition(0).clone();
    let isr = partition.isr.iter().map(|member| (*member, gone_on.cluster.epoch(member.get()))).collect();
    gone_on.agree(Command::AlterPartition {
        tp: tp(0),
        requester: id(3),
        leader_epoch: partition.leader_epoch,
        partition_epoch: partition.partition_epoch,
        isr,
    });
    // A leader of version 14 goes on without a proposal.
    for mut fixture in [gone_on, after_first_report(MetadataVersion::V14)] {
        fixture.crash_the_others();
        assert_eq!(fixture.leader_after(29_000), None);
        assert_eq!(fixture.leader_after(2_000), Some((1, true)));
    }
}

/// A power cut gives these commands and logs. So does a history in which 3 and 1 acknowledged records up to offset 200
/// while 2 was away, and the disk of 1 lost them in a later crash: below version 14, that takes no command.
#[test]
fn below_version_14_the_first_broker_to_be_fenced_is_no_witness_because_it_may_have_missed_records() {
    let mut cluster = Cluster::of(3);
    cluster.apply(Command::SetMetadataVersion { version: MetadataVersion::V13 });
    cluster.topic(&[&[3, 2, 1]], &[]);
    let mut fixture = fixture(cluster);
    fixture.restart(2, 1, 100);
    fixture.crash_the_others();
    assert_eq!(fixture.leader_after(20_000), None);
    fixture.restart(3, 1, 200);
    assert_eq!(fixture.leader_after(300), Some((3, true)));
}

#[test]
fn another_replica_leads_only_if_its_log_continues_that_of_the_best_member() {
    for (end_of_first_epoch, leader) in [(100, 3), (99, 1)] {
        let mut fixture = all_down(MetadataVersion::V12);
        fixture.restart(1, 1, 100);
        fixture.restart(2, 1, 90);
        let first = LogEnd { last_epoch: Some(LeaderEpoch(1)), end: Offset(end_of_first_epoch) };
        fixture.restart(3, 2, 200).earlier = vec![first];
        assert_eq!(fixture.leader_after(300), Some((leader, true)));
    }
}

#[test]
fn logs_that_have_lost_their_ends_wait_for_all_replicas_and_begin_a_new_history() {
    let mut fixture = all_down(MetadataVersion::V12);
    fixture.restart(1, 1, 100).has_lost_end = true;
    fixture.restart(2, 1, 120).has_lost_end = true;
    assert_eq!(fixture.leader_after(120_000), None);
    fixture.restart(3, 1, 50);
    assert_eq!(fixture.leader_after(300), Some((2, false)));
}

#[test]
fn records_from_before_an_unclean_election_count_if_they_were_visible_after_it() {
    for (epochs_before, leader) in [(0, 1), (1, 3)] {
        let mut cluster = all_down(MetadataVersion::V12).cluster;
        cluster.unfence(3);
        cluster.apply(Command::RecoverPartition {
            tp: tp(0),
            partition_epoch: cluster.partition(0).partition_epoch,
            leader: id(3),
            broker_epoch: cluster.epoch(3),
            ordered: true,
        });
        cluster.fence(3);
        let learnt_in = LeaderEpoch(cluster.partition(0).unclean_epoch.0 - epochs_before);
        let mut fixture = fixture(cluster);
        fixture.restart(3, 1, 100);
        fixture.restart(2, 1, 100);
        fixture.restart(1, 1, 200).high_watermark = (Offset(200), learnt_in);
        fixture.carry_on(300);
        assert_eq!(fixture.cluster.partition(0).leader, Some(id(leader)));
    }
}

#[test]
fn the_command_keeps_its_bytes() {
    let partition_epoch = PartitionEpoch(2);
    let broker_epoch = BrokerEpoch(3);
    let command = Command::ElectCompared { tp: tp(0), partition_epoch, leader: id(1), broker_epoch };
    assert_eq!(command.encode(), [&[0x44, 16][..], &[0; 15], &[7, 0, 4, 1, 3]].concat());
    assert_eq!(command.required_version(), MetadataVersion::V12);
}
