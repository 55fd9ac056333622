//! Leadership moves back to preferred replicas, and away from draining brokers.

use super::{Fixture, fixture, to};
use crate::common::{self, Cluster, id, ids, tp};
use strandline_core::controller::ReportedDisk;
use strandline_core::disk::DiskHealth;
use strandline_metadata::{Command, MetadataVersion};
use strandline_record::TopicPartition;

#[test]
fn leadership_returns_once_to_the_preferred_replica_after_a_quiet_time() {
    let mut cluster = Cluster::of(3);
    cluster.topic(&[&[1, 2, 3]], &[]);
    cluster.elect(0, 2);
    let mut fixture = fixture(cluster);
    assert_eq!(fixture.pass(9_900), []);
    assert_eq!(fixture.carry_on(1_200), [to(0, 1)]);
    assert_eq!(fixture.carry_on(30_000), []);
}

#[test]
fn the_quiet_time_begins_again_when_the_preferred_replica_has_been_away() {
    let mut cluster = Cluster::of(3);
    cluster.topic(&[&[1, 2, 3]], &[]);
    cluster.elect(0, 2);
    let mut fixture = fixture(cluster);
    assert_eq!(fixture.pass(8_000), []);
    let partition = fixture.cluster.partition(0).clone();
    let without = |fixture: &Fixture| {
        ids(&[2, 3]).into_iter().map(|id| (id, fixture.cluster.epoch(id.get()))).collect()
    };
    let isr = without(&fixture);
    fixture.agree(Command::AlterPartition {
        tp: tp(0),
        requester: id(2),
        leader_epoch: partition.leader_epoch,
        partition_epoch: partition.partition_epoch,
        isr,
    });
    fixture.all_catch_up(0);
    assert_eq!(fixture.pass(9_000), []);
    assert_eq!(fixture.pass(2_000)[0], to(0, 1));
}

#[test]
fn leadership_moves_in_bounded_steps() {
    let mut cluster = Cluster::of(3);
    let assignment: &[u64] = &[1, 2, 3];
    cluster.topic(&vec![assignment; 250], &[]);
    (0..250).for_each(|number| cluster.elect(number, 2));
    let mut fixture = fixture(cluster);
    assert_eq!(fixture.pass(9_900).len(), 0);
    let steps: Vec<usize> = (0..4).map(|_| fixture.carry_on(1_000).len()).collect();
    assert_eq!(steps, [100, 100, 50, 0]);
}

#[test]
fn a_draining_broker_gives_up_leadership_soon() {
    let mut cluster = Cluster::of(3);
    cluster.topic(&[&[1, 2, 3]], &[("min.insync.replicas", "3")]);
    let mut fixture = fixture(cluster);
    fixture.drain(1);
    assert_eq!(fixture.carry_on(2_000), [to(0, 2)]);
}

#[test]
fn a_replica_that_may_not_lead_does_not_hold_up_a_drain() {
    let mut cluster = Cluster::of(4);
    cluster.apply(Command::SetMetadataVersion { version: MetadataVersion::V3 });
    cluster.topic(&[&[1, 2, 3, 4]], &[]);
    let mut fixture = fixture(cluster);
    for (broker, health) in [(2, DiskHealth::Full), (3, DiskHealth::NearlyFull)] {
        fixture.controller.report_disk(id(broker), ReportedDisk { health, ..ReportedDisk::default() });
    }
    fixture.agree(Command::SetStandby { id: id(1), standby: true });
    assert_eq!(fixture.carry_on(30_000), [to(0, 4)]);
}

#[test]
fn a_broker_that_reads_idempotency_keys_leads_such_topics_only_if_no_other_can() {
    let mut cluster = Cluster::of(3);
    cluster.topic(&[&[1, 2, 3]], &[("dedup.key", "key")]);
    let mut fixture = fixture(cluster);
    let report = |fixture: &mut Fixture, missing: [u64; 3]| {
        for (broker, replicas_without_keys) in (1..).zip(missing) {
            let disk = ReportedDisk { replicas_without_keys, ..ReportedDisk::default() };
            fixture.controller.report_disk(id(broker), disk);
        }
    };
    report(&mut fixture, [1, 1, 1]);
    assert_eq!(fixture.carry_on(5_000), [], "nobody has all keys");
    report(&mut fixture, [1, 1, 0]);
    assert_eq!(fixture.carry_on(30_000), [to(0, 3)]);
    report(&mut fixture, [0, 1, 0]);
    assert_eq!(fixture.carry_on(30_000), [to(0, 1)], "the preferred leader is ready again");
}

#[test]
fn leadership_does_not_alternate_between_a_failing_disk_and_missing_keys() {
    let mut cluster = Cluster::of(3);
    cluster.topic(&[&[1, 2]], &[("dedup.key", "key")]);
    let mut fixture = fixture(cluster);
    let report = |fixture: &mut Fixture, replicas_without_keys| {
        let failing = ReportedDisk { health: DiskHealth::Failing, ..ReportedDisk::default() };
        fixture.controller.report_disk(id(1), failing);
        fixture
            .controller
            .report_disk(id(2), ReportedDisk { replicas_without_keys, ..ReportedDisk::default() });
    };
    report(&mut fixture, 1);
    assert_eq!(fixture.carry_on(10_000), [], "broker 2 would refuse all records");
    report(&mut fixture, 0);
    assert_eq!(fixture.carry_on(10_000), [to(0, 2)]);
}

#[test]
fn missing_keys_concern_only_topics_that_have_some() {
    let mut cluster = Cluster::of(3);
    cluster.topic(&[&[1, 2, 3]], &[]);
    cluster.elect(0, 2);
    let mut fixture = fixture(cluster);
    let reads = ReportedDisk { replicas_without_keys: 1, ..ReportedDisk::default() };
    fixture.controller.report_disk(id(1), reads);
    assert_eq!(fixture.carry_on(30_000), [to(0, 1)]);
}

#[test]
fn a_replica_that_lacks_records_leads_only_if_no_whole_one_can() {
    let mut cluster = Cluster::of(3);
    cluster.topic(&[&[1, 2, 3], &[1, 2, 3]], &[]);
    let mut fixture = fixture(cluster);
    for broker in 1..=3 {
        fixture.controller.report_lacking_records(id(broker), [tp(0)].into());
    }
    assert_eq!(fixture.carry_on(5_000), [], "no replica is whole");
    fixture.controller.report_lacking_records(id(3), [].into());
    assert_eq!(fixture.carry_on(200), [to(0, 3)], "the other partition stays");
    assert_eq!(fixture.carry_on(30_000), [], "the preferred leader still lacks records");
    fixture.controller.report_lacking_records(id(1), [].into());
    assert_eq!(fixture.carry_on(30_000), [to(0, 1)]);
}

#[test]
fn deleted_partitions_are_forgotten() {
    let mut cluster = Cluster::of(3);
    cluster.topic(&[&[1, 2, 3]], &[]);
    cluster.elect(0, 2);
    let mut fixture = fixture(cluster);
    fixture.agree(Command::DeleteTopic { id: common::TOPIC });
    assert_eq!(fixture.pass(20_000), []);
    let gone: TopicPartition = tp(0);
    assert!(fixture.cluster.image.partition(gone).is_none());
}
