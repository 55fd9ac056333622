//! Decisions of a leader, exchange by exchange. The random walks of `replication` check safety; these tests
//! describe the behaviour.

mod isr;

use crate::common;
use crate::common::{Cluster, id, tp};
use std::collections::BTreeSet;
use strandline_core::partition::{
    Acks, DeposeReason, Effects, EpochEnd, FetchDecision, FollowerAck, FollowerFetch, Leader, LeaderConfig,
    LeaderStart, ProduceRefusal, ReadCheck, Refusal,
};
use strandline_metadata::{Command, Election, MetadataVersion, Rejection, Response};
use strandline_record::{BrokerId, LeaderEpoch, Offset};

const CONFIG: LeaderConfig = LeaderConfig { lag_max_ms: 10_000, resend_ms: 500 };

/// Broker 1 leads partition 0 of [1, 2, 3] with the log `start..end`, all flushed.
struct Fixture {
    cluster: Cluster,
    leader: Leader,
    /// Where each epoch of the leader's log ends.
    epochs: Vec<(i32, i64)>,
    now_ms: u64,
    number: u64,
}

fn fixture() -> Fixture {
    led_with(&[], 0, 0)
}

fn led_with(configs: &[(&str, &str)], log_end: i64, high_watermark: i64) -> Fixture {
    let mut cluster = Cluster::of(4);
    cluster.topic(&[&[1, 2, 3]], configs);
    let leader = lead(&cluster, log_end, high_watermark);
    Fixture { cluster, leader, epochs: vec![], now_ms: 0, number: 0 }
}

fn lead(cluster: &Cluster, log_end: i64, high_watermark: i64) -> Leader {
    Leader::new(LeaderStart {
        me: id(1),
        tp: tp(0),
        image: &cluster.image,
        config: CONFIG,
        log_start: Offset(0),
        log_end: Offset(log_end),
        flushed: Offset(log_end),
        high_watermark: Offset(high_watermark),
        high_watermark_epoch: LeaderEpoch(0),
        truncations: 0,
        now_ms: 0,
    })
}

impl Fixture {
    fn lookup(&self) -> impl Fn(LeaderEpoch) -> EpochEnd + use<> {
        let epochs = self.epochs.clone();
        move |asked| {
            let found = epochs.iter().rev().find(|(epoch, _)| *epoch <= asked.0);
            found.map(|&(epoch, end)| (LeaderEpoch(epoch), Offset(end)))
        }
    }

    /// Appends and flushes up to `end` in the present epoch.
    fn write(&mut self, end: i64) -> Effects {
        let epoch = self.leader.epoch().0;
        self.epochs.retain(|&(e, _)| e != epoch);
        self.epochs.push((epoch, end));
        let appended = self.leader.appended(Offset(end), self.now_ms);
        let flushed = self.leader.flushed(self.leader.flush_token(), Offset(end));
        if flushed.is_empty() { appended } else { flushed }
    }

    fn request(&mut self, broker: u64, next: i64, last_epoch: i32, flushed: i64) -> FollowerFetch {
        self.number += 1;
        FollowerFetch {
            number: self.number,
            broker: id(broker),
            broker_epoch: self.cluster.epoch(broker),
            leader_epoch: self.leader.epoch(),
            next_offset: Offset(next),
            last_epoch: (last_epoch > 0).then_some(LeaderEpoch(last_epoch)),
            flushed_end: Offset(flushed),
        }
    }

    fn send(&mut self, fetch: &FollowerFetch) -> (FetchDecision, Effects) {
        let lookup = self.lookup();
        self.leader.follower_fetch(fetch, lookup, self.now_ms)
    }

    fn fetch(&mut self, broker: u64, next: i64, last_epoch: i32, flushed: i64) -> (FetchDecision, Effects) {
        let fetch = self.request(broker, next, last_epoch, flushed);
        self.send(&fetch)
    }

    /// The follower has everything up to `end` in the leader's epoch, and has flushed it.
    fn caught_up(&mut self, broker: u64, end: i64) -> Effects {
        let epoch = if end == 0 { 0 } else { self.leader.epoch().0 };
        let (decision, effects) = self.fetch(broker, end, epoch, end);
        assert_eq!(decision, FetchDecision::Send { from: Offset(end) });
        effects
    }

    fn ack(&mut self, broker: u64, end: i64) -> (Result<(), Refusal>, Effects) {
        let ack = FollowerAck {
            number: self.number,
            broker: id(broker),
            broker_epoch: self.cluster.epoch(broker),
            leader_epoch: self.leader.epoch(),
            flushed_end: Offset(end),
        };
        self.leader.follower_ack(&ack, self.now_ms)
    }

    fn sees_image(&mut self) -> Effects {
        self.leader.image(&self.cluster.image, self.now_ms)
    }

    /// Raft agrees on the leader's proposal, and the response arrives.
    fn agreed(&mut self, effects: Effects) -> Effects {
        let (response, _) = self.cluster.apply(effects.alter.expect("a proposal"));
        match response {
            Response::Partition(partition) => self.leader.handle_alter_response(Ok(&partition), self.now_ms),
            Response::Rejected(rejection) => self.leader.handle_alter_response(Err(&rejection), self.now_ms),
            other => panic!("{other:?}"),
        }
    }
}

fn proposed(effects: &Effects) -> Vec<u64> {
    match &effects.alter {
        Some(Command::AlterPartition { isr, .. }) => isr.keys().map(|id| id.get()).collect(),
        None => vec![],
        other => panic!("{other:?}"),
    }
}

fn advanced(effects: &Effects) -> Option<i64> {
    effects.high_watermark.map(|end| end.get())
}

fn set(ids: &[u64]) -> BTreeSet<BrokerId> {
    common::ids(ids).into_iter().collect()
}

#[test]
fn the_high_watermark_waits_for_the_flush_of_every_in_sync_replica() {
    let mut fixture = fixture();
    assert_eq!(advanced(&fixture.write(5)), None);
    assert_eq!(advanced(&fixture.caught_up(2, 5)), None, "nothing is known of 3");
    let (_, effects) = fixture.fetch(3, 5, 1, 3);
    assert_eq!(advanced(&effects), Some(3), "3 has 5 records and has flushed 3");
    assert_eq!(advanced(&fixture.ack(3, 5).1), Some(5));
    assert!(fixture.leader.is_acknowledged(Acks::All, Offset(5)));
    assert!(!fixture.leader.is_acknowledged(Acks::All, Offset(6)));
}

#[test]
fn the_flushed_end_of_all_replicas_is_known_once_each_has_acknowledged_in_the_epoch() {
    let mut fixture = fixture();
    let held = |fixture: &Fixture| fixture.leader.min_flushed_end().map(Offset::get);
    let _ = fixture.write(5);
    let _ = fixture.caught_up(2, 5);
    assert_eq!(held(&fixture), None, "nothing is known of 3");
    let _ = fixture.fetch(3, 5, 1, 3);
    assert_eq!(held(&fixture), Some(3), "what is not flushed does not count");
    fixture.cluster.fence(3);
    let _ = fixture.sees_image();
    let _ = fixture.write(9);
    let _ = fixture.caught_up(2, 9);
    assert_eq!(held(&fixture), Some(3), "it has that much wherever it is");
}

#[test]
fn the_leaders_own_flush_counts_like_any_other() {
    let mut fixture = fixture();
    let token = fixture.leader.flush_token();
    assert!(fixture.leader.appended(Offset(5), 0).is_empty());
    fixture.epochs = vec![(1, 5)];
    let _ = fixture.caught_up(2, 5);
    assert_eq!(advanced(&fixture.caught_up(3, 5)), None);
    assert!(!fixture.leader.is_acknowledged(Acks::Leader, Offset(5)));
    assert_eq!(advanced(&fixture.leader.flushed(token, Offset(4))), Some(4));
    assert!(fixture.leader.is_acknowledged(Acks::Leader, Offset(4)));
    let stale = strandline_core::partition::FlushToken { truncations: 1, ..token };
    assert!(fixture.leader.flushed(stale, Offset(5)).is_empty());
}

#[test]
fn without_flush_ack_appended_records_count_as_acknowledged() {
    let mut fixture = led_with(&[("flush", "interval")], 0, 0);
    fixture.epochs = vec![(1, 5)];
    let _ = fixture.leader.appended(Offset(5), 0);
    let _ = fixture.fetch(2, 5, 1, 0);
    let (_, effects) = fixture.fetch(3, 4, 1, 0);
    assert_eq!(advanced(&effects), Some(4));
}

#[test]
fn the_high_watermark_does_not_move_while_the_isr_is_below_the_minimum() {
    let mut fixture = fixture();
    let _ = fixture.write(2);
    let _ = (fixture.caught_up(2, 2), fixture.caught_up(3, 2));
    fixture.cluster.fence(2);
    fixture.cluster.fence(3);
    let _ = fixture.sees_image();
    assert!(fixture.leader.committed_isr().len() < fixture.leader.min_insync());
    assert_eq!(advanced(&fixture.write(9)), None);
    assert_eq!(
        fixture.leader.check_produce(Acks::All),
        Err(ProduceRefusal::NotEnoughReplicas { isr: 1, min_insync: 2 })
    );
    assert_eq!(fixture.leader.check_produce(Acks::Leader), Ok(()));
    fixture.cluster.configure("min.insync.replicas", "1");
    assert_eq!(advanced(&fixture.sees_image()), Some(9), "the new minimum counts when the image shows it");
    assert_eq!(fixture.leader.check_produce(Acks::All), Ok(()));
}

/// The ELR follows the same rule: with a lower minimum here, its members would lack acknowledged records.
#[test]
fn the_leader_lowers_a_topics_own_minimum_from_metadata_version_2_on() {
    let mut fixture = led_with(&[("min.insync.replicas", "2")], 0, 0);
    fixture.cluster.apply(Command::SetReassignment { tp: tp(0), target: Some(vec![id(4)]) });
    fixture.cluster.fence(2);
    fixture.cluster.fence(3);
    let _ = fixture.sees_image();
    assert_eq!(fixture.leader.min_insync(), 2);
    assert_eq!(advanced(&fixture.write(5)), None);
    fixture.cluster.apply(Command::SetMetadataVersion { version: MetadataVersion::V2 });
    assert_eq!(advanced(&fixture.sees_image()), Some(5));
}

#[test]
fn a_diverging_follower_is_told_where_the_logs_diverge() {
    // Epoch 1 ends at 4, 3 at 7, the leader's own 5 at 9.
    let mut fixture = fixture();
    for _ in 0..4 {
        fixture.cluster.elect(0, 2);
        fixture.cluster.elect(0, 1);
    }
    fixture.leader = lead(&fixture.cluster, 7, 4);
    fixture.epochs = vec![(1, 4), (3, 7)];
    let _ = fixture.write(9);
    let diverging =
        |epoch, end| FetchDecision::Diverging { epoch: Some(LeaderEpoch(epoch)), end: Offset(end) };
    for (next, last_epoch, expected) in [
        (9, 9, FetchDecision::Send { from: Offset(9) }),
        (4, 1, FetchDecision::Send { from: Offset(4) }),
        (2, 1, FetchDecision::Send { from: Offset(2) }),
        (5, 1, diverging(1, 4)),
        (5, 2, diverging(1, 4)),
        (8, 3, diverging(3, 7)),
        (8, 4, diverging(3, 7)),
        (4, 2, diverging(1, 4)),
        (0, 0, FetchDecision::Send { from: Offset(0) }),
        (7, 0, FetchDecision::Send { from: Offset(7) }),
        (8, 0, FetchDecision::Diverging { epoch: None, end: Offset(0) }),
    ] {
        let (decision, _) = fixture.fetch(2, next, last_epoch, next);
        assert_eq!(decision, expected, "{next} after epoch {last_epoch}");
    }
}

#[test]
fn a_diverging_fetch_acknowledges_nothing() {
    let mut fixture = led_with(&[("min.insync.replicas", "1")], 0, 0);
    let _ = fixture.write(5);
    let _ = fixture.caught_up(2, 5);
    let (decision, effects) = fixture.fetch(3, 6, 1, 6);
    assert_eq!(decision, FetchDecision::Diverging { epoch: Some(LeaderEpoch(1)), end: Offset(5) });
    assert_eq!(advanced(&effects), None);
    let (refused, effects) = fixture.ack(3, 6);
    assert_eq!((refused, advanced(&effects)), (Err(Refusal::NoFetch), None));
}

#[test]
fn an_acknowledgement_from_before_the_logs_matched_is_refused_however_late() {
    let mut fixture = fixture();
    let _ = fixture.write(5);
    let _ = fixture.caught_up(2, 5);
    let _ = fixture.fetch(3, 6, 1, 0);
    let before = FollowerAck {
        number: fixture.number,
        broker: id(3),
        broker_epoch: fixture.cluster.epoch(3),
        leader_epoch: fixture.leader.epoch(),
        flushed_end: Offset(6),
    };
    let _ = fixture.fetch(3, 0, 0, 0);
    let (refused, effects) = fixture.leader.follower_ack(&before, 0);
    assert_eq!((refused, effects), (Err(Refusal::NoFetch), Effects::default()));
    assert_eq!(advanced(&fixture.ack(3, 2).1), Some(2));
}

#[test]
fn a_follower_below_the_log_start_restarts_there() {
    let mut fixture = fixture();
    let _ = fixture.write(9);
    let _ = (fixture.caught_up(2, 9), fixture.caught_up(3, 9));
    fixture.leader.log_start_moved(Offset(6));
    let (decision, _) = fixture.fetch(2, 5, 1, 5);
    assert_eq!(decision, FetchDecision::BelowLogStart { log_start: Offset(6) });
    let (decision, _) = fixture.fetch(2, 6, 0, 6);
    assert_eq!(decision, FetchDecision::Send { from: Offset(6) });
}

#[test]
fn an_empty_log_may_start_where_everything_below_was_visible() {
    let mut fixture = fixture();
    let _ = fixture.write(5);
    let _ = (fixture.caught_up(2, 5), fixture.caught_up(3, 5));
    assert_eq!(fixture.leader.high_watermark(), Offset(5));
    let _ = fixture.write(9);
    // The follower had deleted everything that it had flushed, and lost the rest in a power failure.
    assert_eq!(fixture.fetch(2, 5, 0, 5).0, FetchDecision::Send { from: Offset(5) });
    let begins_again = FetchDecision::Diverging { epoch: None, end: Offset(0) };
    assert_eq!(fixture.fetch(2, 6, 0, 6).0, begins_again, "nobody can have deleted what is not visible");
}

#[test]
fn requests_of_other_brokers_and_of_other_epochs_are_refused() {
    let mut fixture = fixture();
    let _ = fixture.write(1);
    let good = fixture.request(2, 0, 0, 0);
    let refused = |fixture: &mut Fixture, fetch| match fixture.send(&fetch) {
        (FetchDecision::Refused(refusal), effects) => (refusal, effects.deposed),
        other => panic!("{other:?}"),
    };
    let stranger = FollowerFetch { broker: id(4), broker_epoch: fixture.cluster.epoch(4), ..good };
    assert_eq!(refused(&mut fixture, stranger), (Refusal::NotReplica(id(4)), None));
    let stale = FollowerFetch { broker_epoch: strandline_record::BrokerEpoch(1), ..good };
    assert_eq!(refused(&mut fixture, stale), (Refusal::StaleBroker, None));
    let older = FollowerFetch { leader_epoch: LeaderEpoch(0), ..good };
    assert_eq!(refused(&mut fixture, older), (Refusal::FencedEpoch { current: LeaderEpoch(1) }, None));
    let newer = FollowerFetch { leader_epoch: LeaderEpoch(2), ..good };
    let deposed = Some(DeposeReason::Epoch(LeaderEpoch(2)));
    assert_eq!(refused(&mut fixture, newer), (Refusal::NotLeader { epoch: LeaderEpoch(1) }, deposed));
    // From then on the leader is deposed, and its state does not change.
    assert_eq!(refused(&mut fixture, good), (Refusal::NotLeader { epoch: LeaderEpoch(1) }, None));
    assert_eq!(fixture.leader.check_produce(Acks::None), Err(ProduceRefusal::Deposed(LeaderEpoch(1))));
    assert_eq!(fixture.leader.tick(99_999), Effects::default());
}

#[test]
fn a_restarted_followers_old_acknowledgements_count_for_nothing() {
    let mut fixture = led_with(&[("min.insync.replicas", "1")], 0, 0);
    let _ = fixture.write(5);
    let _ = (fixture.caught_up(2, 5), fixture.caught_up(3, 5));
    assert_eq!(fixture.leader.high_watermark(), Offset(5));
    fixture.cluster.register(2, None);
    fixture.cluster.unfence(2);
    let _ = fixture.sees_image();
    assert_eq!(*fixture.leader.committed_isr(), set(&[1, 3]));
    fixture.now_ms += 1_000;
    assert_eq!(proposed(&fixture.leader.tick(fixture.now_ms)), Vec::<u64>::new(), "2 has not fetched since");
    assert_eq!(proposed(&fixture.caught_up(2, 5)), [1, 2, 3]);
}

#[test]
fn a_new_leader_does_not_know_the_visible_end_until_its_followers_have_its_initial_log() {
    let mut fixture = fixture();
    fixture.cluster.elect(0, 2);
    fixture.cluster.elect(0, 1);
    fixture.leader = lead(&fixture.cluster, 7, 3);
    fixture.epochs = vec![(1, 7)];
    assert!(!fixture.leader.offsets_available());
    assert_eq!(fixture.leader.read_check(Offset(2)), ReadCheck::Ready { end: Offset(3) });
    for offset in [3, 7, 8] {
        assert_eq!(fixture.leader.read_check(Offset(offset)), ReadCheck::NotAvailable);
    }
    let _ = fixture.fetch(2, 7, 1, 7);
    let _ = fixture.fetch(3, 7, 1, 7);
    assert!(fixture.leader.offsets_available());
    let out = ReadCheck::OutOfRange { log_start: Offset(0), log_end: Offset(7) };
    assert_eq!(fixture.leader.read_check(Offset(7)), ReadCheck::AtEnd);
    assert_eq!(fixture.leader.read_check(Offset(8)), out);
    assert_eq!(fixture.leader.read_check(Offset(-1)), out);
}

#[test]
fn records_that_a_new_leader_has_not_flushed_are_not_visible() {
    let mut cluster = Cluster::of(3);
    cluster.topic(&[&[1, 2, 3]], &[]);
    let leader = Leader::new(LeaderStart {
        me: id(1),
        tp: tp(0),
        image: &cluster.image,
        config: CONFIG,
        log_start: Offset(2),
        log_end: Offset(9),
        flushed: Offset(5),
        high_watermark: Offset(7),
        high_watermark_epoch: LeaderEpoch(0),
        truncations: 0,
        now_ms: 0,
    });
    assert_eq!(leader.high_watermark(), Offset(5));
}

#[test]
fn a_high_watermark_from_before_an_unclean_election_is_ignored() {
    let mut cluster = Cluster::of(2);
    cluster.topic(&[&[1, 2]], &[("unclean.leader.election.enable", "true"), ("min.insync.replicas", "1")]);
    cluster.fence(2);
    cluster.fence(1);
    cluster.unfence(2);
    cluster.apply(Command::ElectLeader { tp: tp(0), kind: Election::Unclean });
    cluster.unfence(1);
    let partition = cluster.partition(0).clone();
    assert_eq!((partition.leader, partition.unclean_epoch), (Some(id(2)), partition.leader_epoch));
    // Replica 1 has asked once and joins the ISR before it gets the response; then it leads again.
    let joined = Command::AlterPartition {
        tp: tp(0),
        requester: id(2),
        leader_epoch: partition.leader_epoch,
        partition_epoch: partition.partition_epoch,
        isr: [1, 2].map(|broker| (id(broker), cluster.epoch(broker))).into(),
    };
    cluster.apply(joined);
    cluster.elect(0, 1);
    let lead = |learnt_in: LeaderEpoch| {
        Leader::new(LeaderStart {
            me: id(1),
            tp: tp(0),
            image: &cluster.image,
            config: CONFIG,
            log_start: Offset(2),
            log_end: Offset(9),
            flushed: Offset(9),
            high_watermark: Offset(7),
            high_watermark_epoch: learnt_in,
            truncations: 0,
            now_ms: 0,
        })
    };
    assert_eq!(lead(LeaderEpoch(1)).high_watermark(), Offset(2));
    assert_eq!(
        lead(partition.leader_epoch).high_watermark(),
        Offset(7),
        "learnt from the one that was chosen"
    );
}

#[test]
fn an_image_with_a_higher_epoch_or_without_the_partition_ends_leadership() {
    let mut first = fixture();
    first.cluster.elect(0, 2);
    assert_eq!(first.sees_image().deposed, Some(DeposeReason::Epoch(LeaderEpoch(2))));
    assert_eq!(first.sees_image(), Effects::default(), "once");

    let mut second = fixture();
    second.cluster.apply(Command::DeleteTopic { id: common::TOPIC });
    assert_eq!(second.sees_image().deposed, Some(DeposeReason::Deleted));

    let mut third = fixture();
    third.cluster.elect(0, 2);
    let now = third.cluster.partition(0).clone();
    assert_eq!(
        third.leader.handle_alter_response(Ok(&now), 0).deposed,
        Some(DeposeReason::Epoch(LeaderEpoch(2)))
    );
}

#[test]
fn describing_shows_each_replica() {
    let mut fixture = fixture();
    fixture.cluster.fence(3);
    fixture.cluster.unfence(3);
    let _ = fixture.sees_image();
    let _ = fixture.write(5);
    fixture.now_ms = 100;
    let _ = fixture.fetch(2, 5, 1, 2);
    let states = fixture.leader.replica_states(200);
    let brief: Vec<_> =
        (states.iter()).map(|s| (s.broker.get(), s.in_isr, s.log_end, s.lag, s.lag_ms)).collect();
    assert_eq!(
        brief,
        [
            (1, true, Some(Offset(5)), Some(0), Some(0)),
            (2, true, Some(Offset(5)), Some(3), Some(200)),
            (3, false, None, None, Some(200)),
        ]
    );
}
