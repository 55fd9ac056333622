//! Which brokers are marked as slow, and when they return.

use super::*;
use strandline_core::controller::ReportedDisk;
use strandline_core::delays::{Delay, DelayReport, Window};
use strandline_core::disk::DiskHealth;
use strandline_metadata::MetadataVersion;
use strandline_metadata::slow::{SlowCause, SlowChange};

fn trio(version: MetadataVersion) -> Fixture {
    let mut cluster = Cluster::of(3);
    cluster.image.metadata_version = version;
    // The controller is none of the three, so that it hands nothing over.
    let controller = Controller::new(id(9), ControllerConfig::default(), &cluster.image, 0);
    Fixture { controller, ..fixture(cluster) }
}

fn steady(ms: u64) -> Delay {
    Delay { lasting_ms: ms, rising_ms: ms }
}

/// Lets a second pass in which the brokers have these disks, and send with these delays.
fn second(fixture: &mut Fixture, disks: [Delay; 3], sending_ms: [u64; 3]) -> Vec<Command> {
    for (at, disk) in disks.into_iter().enumerate() {
        let others = (0..3).filter(|other| *other != at);
        let network = others.map(|other| (id(other as u64 + 1), steady(sending_ms[at] + sending_ms[other])));
        let report = DelayReport { disk: Some(disk), network: network.collect(), ..DelayReport::default() };
        fixture.controller.report_delays(id(at as u64 + 1), report, fixture.now_ms);
    }
    fixture.carry_on(1_000)
}

fn seconds(fixture: &mut Fixture, count: u64, disks_ms: [u64; 3]) {
    for _ in 0..count {
        second(fixture, disks_ms.map(steady), [0; 3]);
    }
}

fn marked(fixture: &Fixture) -> Vec<(u64, SlowCause)> {
    (1..=3).filter_map(|broker| Some((broker, fixture.cluster.image.slowness(id(broker))?.cause))).collect()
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
        let mut fixture = trio(MetadataVersion::V13);
        second(&mut fixture, disks.map(steady), sending_ms);
        assert_eq!(marked(&fixture), Vec::from_iter(expected), "{why}");
    }
    assert_eq!(second(&mut trio(MetadataVersion::V12), [1, 200, 1].map(steady), [0; 3]), []);
}

#[test]
fn a_mark_lasts_for_its_calm_time_and_a_late_mark_is_rejected() {
    let mut fixture = trio(MetadataVersion::V14);
    let mark = second(&mut fixture, [1, 200, 1].map(steady), [0; 3]).remove(0);
    seconds(&mut fixture, 40, [1, 200, 1]);
    seconds(&mut fixture, 9, [1, 1, 200]);
    assert_eq!(marked(&fixture), [(2, SlowCause::Disk)]);
    assert!(fixture.cluster.image.is_slow_or_demoted(id(3)), "it leads nothing meanwhile");
    seconds(&mut fixture, 3, [1, 1, 200]);
    assert_eq!(marked(&fixture), [(3, SlowCause::Disk)]);
    seconds(&mut fixture, 11, [1; 3]);
    assert!(matches!(fixture.cluster.apply(mark).0, Response::Rejected(_)));
    assert_eq!(marked(&fixture), []);
}

/// A cluster with one partition on the brokers 1 to 3, whose disks are measured as on real nodes.
struct LoadedCluster {
    fixture: Fixture,
    disks: Vec<Window>,
    /// The brokers that were marked or demoted, in order.
    relieved: Vec<u64>,
}

impl LoadedCluster {
    fn new(brokers: u64, config: ControllerConfig) -> LoadedCluster {
        let mut cluster = Cluster::of(brokers);
        cluster.topic(&[&[1, 2, 3][..brokers.min(3) as usize]], &[]);
        cluster.image.metadata_version = MetadataVersion::V14;
        let controller = Controller::new(id(9), config, &cluster.image, 0);
        let disks = vec![Window::default(); brokers as usize];
        LoadedCluster { fixture: Fixture { controller, ..fixture(cluster) }, disks, relieved: Vec::new() }
    }

    fn leader(&self) -> u64 {
        self.fixture.cluster.partition(0).leader.unwrap().get()
    }

    /// Lets time pass. `sync_ms` gets a broker, and whether it leads.
    fn run(&mut self, seconds: u64, sync_ms: impl Fn(u64, bool) -> u64) {
        for _ in 0..seconds {
            let leader = self.leader();
            let now_ms = self.fixture.now_ms;
            for (broker, disk) in (1..).zip(&mut self.disks) {
                disk.record(sync_ms(broker, broker == leader), now_ms);
                let report = DelayReport { disk: disk.delay(now_ms), ..DelayReport::default() };
                self.fixture.controller.report_delays(id(broker), report, now_ms);
            }
            for command in self.fixture.carry_on(1_000) {
                if let Command::SetSlow { id, change: SlowChange::Mark(_) | SlowChange::Demote(_), .. } =
                    command
                {
                    self.relieved.push(id.get());
                }
            }
        }
    }
}

fn on_the_leader(_: u64, leads: bool) -> u64 {
    if leads { 400 } else { 1 }
}

#[test]
fn a_load_that_follows_the_leader_is_reported_as_overload_and_marks_no_broker_twice() {
    for (brokers, slow_ms, relieved) in [(3, 100, &[1][..]), (3, 0, &[1]), (2, 100, &[1]), (7, 100, &[1, 2])]
    {
        let mut loaded =
            LoadedCluster::new(brokers, ControllerConfig { slow_ms, ..ControllerConfig::default() });
        loaded.run(900, on_the_leader);
        assert_eq!(loaded.relieved, relieved, "{brokers} brokers");
        assert_eq!(loaded.leader(), 1);
        assert!(loaded.fixture.cluster.image.overload(id(1)).is_some());
        loaded.run(40, |_, _| 1);
        assert_eq!(loaded.fixture.cluster.image.overload(id(1)), None);
    }
}

#[test]
fn an_overload_hides_no_sick_broker_for_long() {
    let mut loaded = LoadedCluster::new(3, ControllerConfig::default());
    loaded.run(6, |broker, _| if broker == 1 { 400 } else { 1 });
    loaded.run(140, |broker, _| if broker == 2 { 400 } else { 1 });
    assert_eq!(marked(&loaded.fixture), [(2, SlowCause::Disk)], "it only looked like a load");

    let mut loaded = LoadedCluster::new(3, ControllerConfig::default());
    loaded.run(200, on_the_leader);
    loaded.run(6, |broker, _| if broker == 1 { 1_600 } else { 1 });
    assert_eq!(marked(&loaded.fixture), [(1, SlowCause::Disk)], "the load does not explain this");
}

#[test]
fn a_slow_disk_that_cannot_be_marked_costs_only_the_leadership() {
    for (brokers, slow_ms) in [(3, 0), (3, 1_000), (2, 100)] {
        let mut loaded =
            LoadedCluster::new(brokers, ControllerConfig { slow_ms, ..ControllerConfig::default() });
        loaded.run(60, |broker, _| if broker == 1 { 400 } else { 1 });
        assert_eq!(loaded.leader(), 2);
        assert_eq!(marked(&loaded.fixture), []);
        loaded.run(40, |_, _| 1);
        assert_eq!(loaded.leader(), 1);
    }
}

#[test]
fn a_slow_majority_keeps_its_leaders() {
    let mut loaded = LoadedCluster::new(5, ControllerConfig::default());
    loaded.run(60, |broker, _| if broker % 2 == 1 { 1_800 } else { 1 });
    assert_eq!(loaded.leader(), 1);
    assert!(loaded.relieved.is_empty());
}

#[test]
fn a_broker_that_is_sick_every_other_twenty_seconds_returns_once_and_is_forgiven_later() {
    let mut fixture = trio(MetadataVersion::V13);
    let mut disk = Window::default();
    let mut returns = 0;
    for at in 0..1_300 {
        disk.record(if at < 600 && at % 40 < 20 { 200 } else { 1 }, fixture.now_ms);
        let disks = [steady(1), disk.delay(fixture.now_ms).unwrap(), steady(1)];
        let proposed = second(&mut fixture, disks, [0; 3]);
        let has_returned = matches!(proposed[..], [Command::SetSlow { change: SlowChange::Return, .. }]);
        returns += u32::from(has_returned && at < 600);
    }
    assert_eq!((returns, fixture.cluster.image.slow.len()), (1, 0));
}

#[test]
fn a_slow_leader_does_not_hand_over_to_a_broker_that_refuses_records() {
    let full = ReportedDisk { health: DiskHealth::Full, ..ReportedDisk::default() };
    let without_keys = ReportedDisk { replicas_without_keys: 1, ..ReportedDisk::default() };
    for refusing in [full, without_keys] {
        let mut cluster = Cluster::of(3);
        cluster.topic(&[&[2, 3]], &[("dedup.key", "key")]);
        cluster.image.metadata_version = MetadataVersion::V13;
        let mut fixture = fixture(cluster);
        for (disk, leader) in [(refusing, 2), (ReportedDisk::default(), 3)] {
            fixture.controller.report_disk(id(3), disk);
            for _ in 0..3 {
                second(&mut fixture, [steady(1); 3], [0, 200, 0]);
            }
            assert_eq!(marked(&fixture), [(2, SlowCause::Network)]);
            assert_eq!(fixture.cluster.partition(0).leader, Some(id(leader)));
        }
    }
}
