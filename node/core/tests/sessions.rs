//! When a broker counts as dead, and how a broker shuts down in order.

use crate::common::{Cluster, id, tp};
use strandline_core::controller::{
    Controller, ControllerConfig, Effect, HandOverReason, Heartbeat, HeartbeatVerdict, Membership,
    ProbeOutcome, ReportedDisk,
};
use strandline_core::disk::DiskHealth;
use strandline_metadata::{Command, Election, MetadataVersion};
use strandline_record::BrokerEpoch;

/// A controller on broker 1 that has heard from every broker at time 0; stream n belongs to broker n.
struct Fixture {
    cluster: Cluster,
    controller: Controller,
    membership: Membership,
}

fn config() -> ControllerConfig {
    ControllerConfig::default()
}

fn beat_of(cluster: &Cluster, broker: u64) -> Heartbeat {
    Heartbeat {
        id: id(broker),
        epoch: cluster.epoch(broker),
        metadata_index: cluster.image.index,
        wants_unfenced: true,
        shutting_down: false,
        disk_full: false,
    }
}

fn new_controller(cluster: Cluster) -> Fixture {
    let voters = cluster.image.brokers.keys().copied().collect();
    let controller = Controller::new(id(1), config(), &cluster.image, 0);
    Fixture { cluster, controller, membership: Membership { voters, ..Membership::default() } }
}

fn fixture() -> Fixture {
    let mut cluster = Cluster::of(3);
    cluster.topic(&[&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]], &[]);
    let mut fixture = new_controller(cluster);
    for broker in 1..=3 {
        fixture.controller.stream_opened(id(broker), broker);
        assert!(fixture.heartbeat(broker, 0).is_empty());
    }
    fixture
}

impl Fixture {
    fn heartbeat(&mut self, broker: u64, now_ms: u64) -> Vec<Effect> {
        let beat = beat_of(&self.cluster, broker);
        self.controller.heartbeat(&beat, &self.cluster.image, now_ms).1
    }

    fn tick(&mut self, now_ms: u64) -> Vec<Effect> {
        self.controller.tick(&self.cluster.image, &self.membership, now_ms)
    }

    fn close(&mut self, broker: u64, stream: u64, now_ms: u64) -> Vec<Effect> {
        self.controller.stream_closed(id(broker), stream, &self.cluster.image, now_ms)
    }

    fn probe_finished(&mut self, broker: u64, outcome: ProbeOutcome, now_ms: u64) -> Vec<Effect> {
        self.controller.probe_finished(id(broker), outcome, &self.cluster.image, now_ms)
    }

    /// All proposals are agreed on, and the controller sees the image.
    fn agree(&mut self, effects: Vec<Effect>, now_ms: u64) -> Vec<Effect> {
        let mut more = vec![];
        for effect in effects {
            if let Effect::Propose(command) = effect {
                let (_, delta) = self.cluster.apply(command);
                more.extend(self.controller.image(&self.cluster.image, &delta, now_ms));
            }
        }
        more
    }
}

fn fence(fixture: &Fixture, broker: u64) -> Vec<Effect> {
    vec![Effect::Propose(Command::FenceBroker { id: id(broker), epoch: fixture.cluster.epoch(broker) })]
}

fn probe(broker: u64) -> Vec<Effect> {
    vec![Effect::Probe { id: id(broker), endpoint: format!("node{broker}:7170").into() }]
}

const ALIVE_NOT_REGISTERED: ProbeOutcome = ProbeOutcome::Alive { epoch: None };

#[test]
fn a_closed_stream_is_probed_at_once_and_two_failures_fence() {
    for failure in [ProbeOutcome::Refused, ProbeOutcome::Unreachable] {
        let mut fixture = fixture();
        assert_eq!(fixture.close(2, 2, 100), probe(2));
        assert_eq!(fixture.probe_finished(2, failure, 110), probe(2), "again, at once");
        assert_eq!(fixture.probe_finished(2, failure, 120), fence(&fixture, 2));
    }
}

#[test]
fn a_pause_of_the_controller_is_not_the_silence_of_the_brokers() {
    let mut fixture = fixture();
    fixture.controller.skip_pause(10_000, 10_100);
    assert_eq!(fixture.tick(10_100), []);
    for broker in [1, 2] {
        assert_eq!(fixture.heartbeat(broker, 10_200), []);
    }
    assert_eq!(fixture.tick(10_000 + config().session_timeout_ms), fence(&fixture, 3));
}

#[test]
fn a_controller_that_hears_no_majority_fences_only_for_a_refused_connection() {
    let mut fixture = fixture();
    fixture.controller.restart_sessions(10_000);
    assert_eq!(fixture.tick(10_000), []);
    assert_eq!(fixture.close(2, 2, 10_100), probe(2));
    for now_ms in [10_200, 10_300] {
        assert_eq!(fixture.probe_finished(2, ProbeOutcome::Unreachable, now_ms), []);
    }
    assert_eq!(fixture.probe_finished(2, ProbeOutcome::Refused, 10_400), probe(2));
    assert_eq!(fixture.probe_finished(2, ProbeOutcome::Refused, 10_500), fence(&fixture, 2));
}

#[test]
fn a_probe_that_finds_another_incarnation_fences_the_old_one() {
    let mut fixture = fixture();
    let _ = fixture.close(2, 2, 100);
    assert_eq!(fixture.probe_finished(2, ALIVE_NOT_REGISTERED, 110), fence(&fixture, 2));
}

#[test]
fn a_live_broker_with_a_closed_stream_is_probed_again_until_it_is_back() {
    let mut fixture = fixture();
    let alive = ProbeOutcome::Alive { epoch: Some(fixture.cluster.epoch(2)) };
    let _ = fixture.close(2, 2, 100);
    assert!(fixture.probe_finished(2, alive, 110).is_empty());
    assert!(fixture.tick(110 + config().probe_interval_ms - 1).is_empty());
    assert_eq!(fixture.tick(110 + config().probe_interval_ms), probe(2));
    assert_eq!(fixture.probe_finished(2, ProbeOutcome::Refused, 370), probe(2));
    assert!(fixture.probe_finished(2, alive, 380).is_empty(), "one failure is not two in a row");
    fixture.controller.stream_opened(id(2), 22);
    assert!(fixture.heartbeat(2, 400).is_empty());
    assert!(fixture.tick(1_000).is_empty());
    assert!(fixture.probe_finished(2, ProbeOutcome::Refused, 1_010).is_empty(), "an old probe's answer");
}

#[test]
fn the_end_of_a_replaced_stream_is_ignored() {
    let mut fixture = fixture();
    fixture.controller.stream_opened(id(2), 22);
    assert!(fixture.close(2, 2, 100).is_empty());
    assert_eq!(fixture.close(2, 22, 100), probe(2));
}

#[test]
fn silence_for_the_session_timeout_fences_and_is_retried_after_a_pause() {
    let mut fixture = fixture();
    let timeout = config().session_timeout_ms;
    for broker in [1, 3] {
        let _ = fixture.heartbeat(broker, timeout - 1);
    }
    assert!(fixture.tick(timeout - 1).is_empty());
    assert_eq!(fixture.tick(timeout), fence(&fixture, 2));
    assert!(fixture.tick(timeout + 10).is_empty(), "proposed already");
    assert_eq!(fixture.tick(timeout + config().retry_ms), fence(&fixture, 2), "nothing came of it");
    let again = fence(&fixture, 2);
    let _ = fixture.agree(again, timeout + 1_500);
    assert!(fixture.tick(timeout + 1_900).is_empty());
}

#[test]
fn a_new_controller_gives_a_full_session_but_believes_a_refused_connection() {
    let timeout = config().session_timeout_ms;
    let mut fixture = new_controller(fixture().cluster);
    let probes = fixture.tick(config().first_probe_after_ms);
    assert_eq!(probes, [probe(1), probe(2), probe(3)].concat());
    for at in [200, 500, 800] {
        assert!(fixture.probe_finished(2, ProbeOutcome::Unreachable, at).is_empty(), "says nothing yet");
    }
    let _ = (fixture.heartbeat(1, 900), fixture.heartbeat(3, 900));
    assert_eq!(fixture.probe_finished(2, ProbeOutcome::Refused, 900), probe(2));
    assert_eq!(fixture.probe_finished(2, ProbeOutcome::Refused, 901), fence(&fixture, 2));

    let mut fixture = new_controller(fixture.cluster);
    let quiet = fixture.tick(timeout - 1);
    assert!(quiet.iter().all(|effect| matches!(effect, Effect::Probe { .. })), "{quiet:?}");
    assert_eq!(fixture.tick(timeout), [fence(&fixture, 1), fence(&fixture, 2), fence(&fixture, 3)].concat());
}

#[test]
fn a_new_controller_probes_only_its_predecessor_at_once() {
    let mut fixture = new_controller(fixture().cluster);
    fixture.controller.remember_predecessor(id(2));
    assert_eq!(fixture.tick(0), probe(2));
}

#[test]
fn a_broker_is_unfenced_once_its_image_holds_its_registration() {
    let mut fixture = fixture();
    let epoch = fixture.cluster.register(2, None);
    let beat = Heartbeat { metadata_index: epoch.get() - 1, ..beat_of(&fixture.cluster, 2) };
    let (reply, effects) = fixture.controller.heartbeat(&beat, &fixture.cluster.image, 10);
    assert_eq!((reply.verdict, effects), (HeartbeatVerdict::Accepted, vec![]));
    let beat = Heartbeat { metadata_index: epoch.get(), ..beat };
    let (_, effects) = fixture.controller.heartbeat(&beat, &fixture.cluster.image, 20);
    assert_eq!(effects, [Effect::Propose(Command::UnfenceBroker { id: id(2), epoch })]);
    let (_, effects) = fixture.controller.heartbeat(&beat, &fixture.cluster.image, 30);
    assert_eq!(effects, [], "proposed already");
}

#[test]
fn heartbeats_of_other_registrations_are_recognised() {
    let mut fixture = fixture();
    let old = beat_of(&fixture.cluster, 2);
    fixture.cluster.register(2, None);
    let verdict = |fixture: &mut Fixture, beat: Heartbeat| {
        fixture.controller.heartbeat(&beat, &fixture.cluster.image, 10).0.verdict
    };
    assert_eq!(verdict(&mut fixture, old), HeartbeatVerdict::Stale);
    let newer = BrokerEpoch(fixture.cluster.image.index + 1);
    let coming = Heartbeat { epoch: newer, ..old };
    assert_eq!(verdict(&mut fixture, coming), HeartbeatVerdict::NotYet);
    let stranger = Heartbeat { id: id(9), epoch: BrokerEpoch(3), ..old };
    assert_eq!(verdict(&mut fixture, stranger), HeartbeatVerdict::Stale);
}

#[test]
fn a_broker_that_shuts_down_hands_over_leadership_and_is_fenced_before_it_may_go() {
    let mut fixture = fixture();
    let beat = Heartbeat { shutting_down: true, wants_unfenced: false, ..beat_of(&fixture.cluster, 1) };
    let (reply, effects) = fixture.controller.heartbeat(&beat, &fixture.cluster.image, 10);
    assert!(!reply.may_shut_down);
    let hand_over = Command::ElectLeader { tp: tp(0), kind: Election::To(id(2)) };
    assert_eq!(effects, [Effect::Propose(hand_over)]);
    let effects = fixture.agree(effects, 20);
    assert_eq!(fixture.cluster.partition(0).leader, Some(id(2)));
    assert_eq!(effects, fence(&fixture, 1));
    let _ = fixture.agree(effects, 30);
    let (reply, effects) = fixture.controller.heartbeat(&beat, &fixture.cluster.image, 40);
    assert!(reply.may_shut_down);
    assert_eq!(effects, []);
}

#[test]
fn a_broker_with_a_full_disk_leads_nothing_that_another_can_lead_until_it_has_space() {
    let mut fixture = fixture();
    let full = Heartbeat { disk_full: true, ..beat_of(&fixture.cluster, 1) };
    let (_, effects) = fixture.controller.heartbeat(&full, &fixture.cluster.image, 10);
    assert_eq!(effects, [], "it is neither fenced nor sent away");
    let effects = fixture.tick(20);
    assert_eq!(effects, [Effect::Propose(Command::ElectLeader { tp: tp(0), kind: Election::To(id(2)) })]);
    let _ = fixture.agree(effects, 30);
    assert_eq!(fixture.cluster.partition(0).leader, Some(id(2)));
    let gets_back = |fixture: &mut Fixture, from_ms: u64, full: bool| {
        (from_ms..from_ms + 20_000).step_by(500).any(|now_ms| {
            for broker in 1..=3 {
                let beat = Heartbeat { disk_full: full && broker == 1, ..beat_of(&fixture.cluster, broker) };
                let _ = fixture.controller.heartbeat(&beat, &fixture.cluster.image, now_ms);
            }
            let back = Command::ElectLeader { tp: tp(0), kind: Election::To(id(1)) };
            fixture.tick(now_ms).contains(&Effect::Propose(back))
        })
    };
    assert!(!gets_back(&mut fixture, 1_000, true));
    assert!(gets_back(&mut fixture, 30_000, false));
}

#[test]
fn leadership_moves_to_the_best_disk_and_not_between_equal_ones() {
    let mut fixture = fixture();
    let report = |fixture: &mut Fixture, disks: [DiskHealth; 3]| {
        for (broker, health) in (1..=3).zip(disks) {
            fixture.controller.report_disk(id(broker), ReportedDisk { health, ..ReportedDisk::default() });
        }
    };
    report(&mut fixture, [DiskHealth::NearlyFull; 3]);
    assert_eq!(fixture.tick(20), []);
    report(&mut fixture, [DiskHealth::Failing, DiskHealth::NearlyFull, DiskHealth::Healthy]);
    let to_the_best =
        |number| Effect::Propose(Command::ElectLeader { tp: tp(number), kind: Election::To(id(3)) });
    assert_eq!(fixture.tick(40), [to_the_best(0), to_the_best(1)]);
}

#[test]
fn partitions_that_no_other_broker_can_lead_do_not_delay_a_shutdown() {
    let mut fixture = fixture();
    for broker in [2, 3] {
        fixture.cluster.fence(broker);
    }
    let beat = Heartbeat { shutting_down: true, ..beat_of(&fixture.cluster, 1) };
    let (_, effects) = fixture.controller.heartbeat(&beat, &fixture.cluster.image, 10);
    assert_eq!(effects, fence(&fixture, 1));
}

#[test]
fn two_brokers_that_shut_down_do_not_hand_over_to_each_other() {
    let mut fixture = fixture();
    let leaving =
        |fixture: &Fixture, broker| Heartbeat { shutting_down: true, ..beat_of(&fixture.cluster, broker) };
    let second = leaving(&fixture, 2);
    let _ = fixture.controller.heartbeat(&second, &fixture.cluster.image, 10);
    let first = leaving(&fixture, 1);
    let (_, effects) = fixture.controller.heartbeat(&first, &fixture.cluster.image, 20);
    let hand_over = Command::ElectLeader { tp: tp(0), kind: Election::To(id(3)) };
    assert_eq!(effects, [Effect::Propose(hand_over)]);
}

/// All members of Raft respond, as the leader sees it.
fn raft_reaches(fixture: &mut Fixture, reached: &[u64]) {
    fixture.membership.reached = reached.iter().copied().map(id).collect();
    fixture.membership.caught_up = fixture.membership.voters.clone();
}

fn hands_over(to: u64, reason: HandOverReason) -> Vec<Effect> {
    vec![Effect::HandOver { to: id(to), reason }]
}

#[test]
fn a_controller_that_hears_nobody_whom_raft_reaches_hands_over_and_fences_nobody() {
    let timeout = config().session_timeout_ms;
    let mut fixture = fixture();
    raft_reaches(&mut fixture, &[1, 2, 3]);
    // The heartbeats of the two others end at different moments.
    let _ = (fixture.heartbeat(3, 400), fixture.heartbeat(1, timeout));
    assert_eq!(fixture.tick(timeout), hands_over(2, HandOverReason::Deaf));
    assert_eq!(fixture.tick(timeout + 1_500), [], "the next leader judges them");

    // Nobody took over, so the silence is taken at its word.
    let _ = fixture.heartbeat(1, 2 * timeout);
    assert_eq!(fixture.tick(2 * timeout), [fence(&fixture, 2), fence(&fixture, 3)].concat());
}

#[test]
fn silence_counts_if_raft_does_not_reach_the_brokers_either_or_could_elect_no_other_leader() {
    let timeout = config().session_timeout_ms;
    for reached in [&[1][..], &[1, 3]] {
        let mut fixture = fixture();
        raft_reaches(&mut fixture, reached);
        let _ = fixture.heartbeat(1, timeout);
        assert_eq!(fixture.tick(timeout), [fence(&fixture, 2), fence(&fixture, 3)].concat(), "{reached:?}");
    }
    let mut fixture = fixture();
    raft_reaches(&mut fixture, &[1, 2, 3]);
    let _ = (fixture.heartbeat(1, timeout), fixture.heartbeat(3, timeout));
    assert_eq!(fixture.tick(timeout), fence(&fixture, 2), "a single silent broker is to blame itself");
}

#[test]
fn a_broker_whose_metadata_stands_still_is_fenced_until_it_has_caught_up() {
    let timeout = config().session_timeout_ms;
    let mut fixture = fixture();
    fixture.cluster.apply(Command::SetMetadataVersion { version: MetadataVersion::LATEST });
    let old = beat_of(&fixture.cluster, 2);
    let beats = |fixture: &mut Fixture, now_ms: u64| {
        let _ = (fixture.heartbeat(1, now_ms), fixture.heartbeat(3, now_ms));
        fixture.controller.heartbeat(&old, &fixture.cluster.image, now_ms).1
    };
    for now_ms in (500..=3 * timeout).step_by(500) {
        assert_eq!(beats(&mut fixture, now_ms), []);
        assert_eq!(fixture.tick(now_ms), [], "there is nothing newer");
    }
    fixture.cluster.configure("retention.ms", "5");
    let begun = 3 * timeout + 500;
    for now_ms in (begun..begun + timeout).step_by(500) {
        let _ = beats(&mut fixture, now_ms);
        assert_eq!(fixture.tick(now_ms), []);
    }
    let _ = beats(&mut fixture, begun + timeout);
    let effects = fixture.tick(begun + timeout);
    assert_eq!(effects, fence(&fixture, 2));
    let _ = fixture.agree(effects, begun + timeout);

    assert_eq!(beats(&mut fixture, begun + timeout + 100), [], "it does not know that others lead");
    let unfence = Command::UnfenceBroker { id: id(2), epoch: fixture.cluster.epoch(2) };
    assert_eq!(fixture.heartbeat(2, begun + timeout + 200), [Effect::Propose(unfence)]);
}

#[test]
fn a_controller_with_a_failing_disk_hands_over_to_a_good_one_and_not_again_for_minutes() {
    let mut fixture = fixture();
    raft_reaches(&mut fixture, &[1, 2, 3]);
    let report = |fixture: &mut Fixture, broker: u64, health| {
        fixture.controller.report_disk(id(broker), ReportedDisk { health, ..ReportedDisk::default() });
    };
    report(&mut fixture, 1, DiskHealth::Failing);
    assert_eq!(hand_overs(fixture.tick(10)), [], "nothing is known of the others' disks");
    report(&mut fixture, 2, DiskHealth::Failing);
    assert_eq!(hand_overs(fixture.tick(20)), []);
    report(&mut fixture, 3, DiskHealth::Healthy);
    report(&mut fixture, 1, DiskHealth::Stalled);
    assert_eq!(hand_overs(fixture.tick(30)), hands_over(3, HandOverReason::Disk));
    assert_eq!(hand_overs(fixture.tick(1_000)), []);

    // It leads again a little later.
    let mut again = new_controller(fixture.cluster);
    raft_reaches(&mut again, &[1, 2, 3]);
    again.controller.remember_hand_over(30);
    report(&mut again, 1, DiskHealth::Failing);
    report(&mut again, 2, DiskHealth::Healthy);
    report(&mut again, 3, DiskHealth::Healthy);
    assert_eq!(hand_overs(again.tick(1_000)), []);
    let minutes_later = 30 + config().hand_over_pause_ms;
    for broker in 1..=3 {
        let _ = again.heartbeat(broker, minutes_later);
    }
    assert_eq!(hand_overs(again.tick(minutes_later)), hands_over(2, HandOverReason::Disk));
}

#[test]
fn metadata_that_arrives_just_after_a_heartbeat_does_not_count_as_standing_still() {
    // The longest interval that the configuration allows.
    let interval = config().session_timeout_ms / 2;
    let mut fixture = fixture();
    let before = beat_of(&fixture.cluster, 2);
    fixture.cluster.configure("retention.ms", "5");
    let _ = fixture.controller.heartbeat(&before, &fixture.cluster.image, interval);
    let _ = (fixture.heartbeat(1, interval), fixture.heartbeat(3, interval));
    assert_eq!(fixture.tick(2 * interval + 10), [], "its next heartbeat is only a little late");
}

fn hand_overs(effects: Vec<Effect>) -> Vec<Effect> {
    effects.into_iter().filter(|effect| matches!(effect, Effect::HandOver { .. })).collect()
}

/// After a restart of all nodes, the others cannot even register with a leader that nobody reaches.
#[test]
fn a_deaf_controller_hands_over_although_the_others_are_fenced_already_and_tries_again() {
    let timeout = config().session_timeout_ms;
    let mut cluster = fixture().cluster;
    for broker in [2, 3] {
        cluster.apply(Command::FenceBroker { id: id(broker), epoch: cluster.epoch(broker) });
    }
    let mut fixture = new_controller(cluster);
    raft_reaches(&mut fixture, &[1, 2, 3]);
    let mut at = vec![];
    for now_ms in (0..20 * timeout).step_by(500) {
        let _ = fixture.heartbeat(1, now_ms);
        if hand_overs(fixture.tick(now_ms)) == hands_over(2, HandOverReason::Deaf) {
            at.push(now_ms);
        }
    }
    assert_eq!(at, [3 * timeout, 13 * timeout]);
}

#[test]
fn a_controller_that_has_handed_over_a_minute_ago_does_so_again_if_it_is_deaf() {
    let timeout = config().session_timeout_ms;
    let mut fixture = fixture();
    raft_reaches(&mut fixture, &[1, 2, 3]);
    fixture.controller.remember_hand_over(0);
    let a_minute_later = 60_000;
    for broker in 1..=3 {
        let _ = fixture.heartbeat(broker, a_minute_later - timeout);
    }
    let _ = fixture.heartbeat(1, a_minute_later);
    assert_eq!(fixture.tick(a_minute_later), hands_over(2, HandOverReason::Deaf));
}
