//! Which brokers are marked as slow, and when they return.

use super::*;
use strandline_core::controller::ReportedDisk;
use strandline_core::delays::{Delay, DelayReport, Window};
use strandline_core::disk::DiskHealth;
use strandline_metadata::MetadataVersion;
use strandline_metadata::slow::{SlowCause, SlowChange};

fn trio(version: MetadataVersion) -> Led {
    let mut cluster = Cluster::of(3);
    cluster.image.metadata_version = version;
    // The controller is none of the three, so that it hands nothing over.
    let controller = Controller::new(id(9), ControllerConfig::default(), &cluster.image, 0);
    Led { controller, ..led(cluster) }
}

fn steady(ms: u64) -> Delay {
    Delay { lasting_ms: ms, rising_ms: ms }
}

/// Lets a second pass in which the brokers have these disks, and send with these delays.
fn second(led: &mut Led, disks: [Delay; 3], sending_ms: [u64; 3]) -> Vec<Command> {
    for (at, disk) in disks.into_iter().enumerate() {
        let others = (0..3).filter(|other| *other != at);
        let network = others.map(|other| (id(other as u64 + 1), steady(sending_ms[at] + sending_ms[other])));
        let report = DelayReport { disk: Some(disk), network: network.collect(), ..DelayReport::default() };
        led.controller.report_delays(id(at as u64 + 1), report, led.now_ms);
    }
    led.carry_on(1_000)
}

fn marked(led: &Led) -> Vec<(u64, SlowCause)> {
    (1..=3).filter_map(|broker| Some((broker, led.cluster.image.slowness(id(broker))?.cause))).collect()
}

#[test]
fn only_a_broker_that_is_far_behind_a_majority_is_marked() {
    for (disks, sending_ms, expected, why) in [
        ([1, 200, 1], [0; 3], Some((2, SlowCause::Disk)), "one disk"),
        ([1; 3], [200, 0, 0], Some((1, SlowCause::Network)), "to it, both others look slow"),
        ([1; 3], [60, 0, 0], None, "a distant zone"),
        ([300, 900, 400], [0; 3], None, "too much load"),
        ([1, 200, 200], [0; 3], None, "a majority"),
        ([1, 200, 1], [200, 0, 0], None, "a majority, for two causes"),
    ] {
        let mut led = trio(MetadataVersion::V13);
        second(&mut led, disks.map(steady), sending_ms);
        assert_eq!(marked(&led), Vec::from_iter(expected), "{why}");
    }
    assert_eq!(second(&mut trio(MetadataVersion::V12), [1, 200, 1].map(steady), [0; 3]), []);
}

#[test]
fn a_broker_that_has_recovered_makes_room_for_a_slow_one_and_a_late_mark_is_rejected() {
    let mut led = trio(MetadataVersion::V13);
    let mark = second(&mut led, [1, 200, 1].map(steady), [0; 3]).remove(0);
    second(&mut led, [1, 1, 200].map(steady), [0; 3]);
    assert_eq!(marked(&led), [(3, SlowCause::Disk)]);
    for _ in 0..11 {
        second(&mut led, [steady(1); 3], [0; 3]);
    }
    assert!(matches!(led.cluster.apply(mark).0, Response::Rejected(_)));
    assert_eq!(marked(&led), []);
}

#[test]
fn a_broker_that_is_sick_every_other_twenty_seconds_returns_once_and_is_forgiven_later() {
    let mut led = trio(MetadataVersion::V13);
    let mut disk = Window::default();
    let mut returns = 0;
    for at in 0..1_300 {
        disk.record(if at < 600 && at % 40 < 20 { 200 } else { 1 }, led.now_ms);
        let disks = [steady(1), disk.delay(led.now_ms).unwrap(), steady(1)];
        let proposed = second(&mut led, disks, [0; 3]);
        let has_returned = matches!(proposed[..], [Command::SetSlow { change: SlowChange::Return, .. }]);
        returns += u32::from(has_returned && at < 600);
    }
    assert_eq!((returns, led.cluster.image.slow.len()), (1, 0));
}

#[test]
fn a_slow_leader_does_not_hand_over_to_a_broker_that_refuses_records() {
    let full = ReportedDisk { health: DiskHealth::Full, ..ReportedDisk::default() };
    let without_keys = ReportedDisk { replicas_without_keys: 1, ..ReportedDisk::default() };
    for refusing in [full, without_keys] {
        let mut cluster = Cluster::of(3);
        cluster.topic(&[&[2, 3]], &[("dedup.key", "key")]);
        cluster.image.metadata_version = MetadataVersion::V13;
        let mut led = led(cluster);
        for (disk, leader) in [(refusing, 2), (ReportedDisk::default(), 3)] {
            led.controller.report_disk(id(3), disk);
            for _ in 0..3 {
                second(&mut led, [steady(1); 3], [0, 200, 0]);
            }
            assert_eq!(marked(&led), [(2, SlowCause::Network)]);
            assert_eq!(led.cluster.partition(0).leader, Some(id(leader)));
        }
    }
}
