//! How followers leave the in-sync replicas and return.

use super::*;

#[test]
fn a_follower_that_lags_too_long_leaves_the_isr_once_that_is_committed() {
    let mut fixture = fixture();
    let _ = (fixture.caught_up(2, 0), fixture.caught_up(3, 0));
    fixture.now_ms = 60_000;
    let _ = fixture.write(5);
    let _ = fixture.caught_up(2, 5);
    fixture.now_ms += CONFIG.lag_max_ms;
    assert!(fixture.leader.tick(fixture.now_ms).is_empty(), "3 was caught up until the append");
    fixture.now_ms += 1;
    let effects = fixture.leader.tick(fixture.now_ms);
    assert_eq!(proposed(&effects), [1, 2]);
    assert_eq!(fixture.leader.maximal_isr(), set(&[1, 2, 3]), "a removal counts only once committed");
    assert_eq!(fixture.leader.high_watermark(), Offset(0));
    assert_eq!(advanced(&fixture.agreed(effects)), Some(5));
    assert_eq!(*fixture.leader.committed_isr(), set(&[1, 2]));
}

#[test]
fn a_leader_needs_ticks_only_while_a_member_is_behind_or_a_proposal_is_pending() {
    let mut fixture = fixture();
    let _ = fixture.caught_up(2, 0);
    assert!(fixture.leader.needs_ticks(), "3 has not fetched in this epoch");
    let _ = fixture.caught_up(3, 0);
    assert!(!fixture.leader.needs_ticks());
    let _ = (fixture.write(5), fixture.caught_up(2, 5));
    assert!(fixture.leader.needs_ticks(), "3 is behind");
    fixture.now_ms += CONFIG.lag_max_ms + 1;
    let removal = fixture.leader.tick(fixture.now_ms);
    let _ = fixture.agreed(removal);
    assert!(!fixture.leader.needs_ticks(), "3 is no member");
    let addition = fixture.caught_up(3, 5);
    assert!(fixture.leader.needs_ticks(), "the proposal may be lost");
    let _ = fixture.agreed(addition);
    assert!(!fixture.leader.needs_ticks());
}

#[test]
fn a_caught_up_follower_joins_the_isr_and_limits_the_high_watermark_from_the_proposal_on() {
    let mut fixture = fixture();
    fixture.cluster.fence(3);
    let _ = fixture.sees_image();
    let _ = fixture.write(5);
    assert_eq!(advanced(&fixture.caught_up(2, 5)), Some(5));
    assert_eq!(proposed(&fixture.caught_up(3, 5)), Vec::<u64>::new(), "it is fenced");
    fixture.cluster.unfence(3);
    let effects = fixture.sees_image();
    assert_eq!(proposed(&effects), [1, 2, 3]);
    let _ = fixture.write(6);
    assert_eq!(advanced(&fixture.caught_up(2, 6)), None, "3 may be in the ISR already");
    assert_eq!(advanced(&fixture.caught_up(3, 6)), Some(6));
    assert!(fixture.agreed(effects).is_empty());
    assert_eq!(*fixture.leader.committed_isr(), set(&[1, 2, 3]));
}

#[test]
fn a_follower_joins_only_from_the_start_of_the_epoch_on_even_if_the_high_watermark_is_lower() {
    let mut fixture = fixture();
    // A new epoch starts at 7 with an old high watermark; 3 leaves the ISR in it.
    fixture.cluster.elect(0, 2);
    fixture.cluster.elect(0, 1);
    fixture.leader = lead(&fixture.cluster, 7, 2);
    fixture.epochs = vec![(1, 7)];
    fixture.cluster.fence(3);
    fixture.cluster.unfence(3);
    let _ = fixture.sees_image();
    assert_eq!(proposed(&fixture.fetch(3, 6, 1, 6).1), Vec::<u64>::new());
    assert_eq!(proposed(&fixture.fetch(3, 7, 1, 7).1), [1, 2, 3]);
}

#[test]
fn a_follower_joins_only_with_everything_that_is_visible() {
    let mut fixture = fixture();
    fixture.cluster.fence(3);
    let _ = fixture.sees_image();
    fixture.cluster.unfence(3);
    let _ = fixture.sees_image();
    let _ = fixture.write(5);
    let _ = fixture.caught_up(2, 5);
    assert_eq!(proposed(&fixture.fetch(3, 5, 1, 4).1), Vec::<u64>::new());
    assert_eq!(proposed(&fixture.ack(3, 5).1), [1, 2, 3]);
}

#[test]
fn a_lost_response_leaves_the_proposal_pending_and_it_is_sent_again() {
    let mut fixture = fixture();
    fixture.cluster.fence(3);
    fixture.cluster.unfence(3);
    let _ = fixture.sees_image();
    assert_eq!(proposed(&fixture.caught_up(3, 0)), [1, 2, 3]);
    fixture.now_ms = 499;
    assert!(fixture.leader.tick(fixture.now_ms).is_empty());
    fixture.now_ms = 500;
    assert_eq!(proposed(&fixture.leader.tick(fixture.now_ms)), [1, 2, 3]);
    assert_eq!(fixture.leader.maximal_isr(), set(&[1, 2, 3]));
}

#[test]
fn a_rejection_ends_nothing_and_a_withdrawal_is_proposed() {
    let mut fixture = fixture();
    fixture.cluster.fence(3);
    fixture.cluster.unfence(3);
    let _ = fixture.sees_image();
    let first = fixture.caught_up(3, 0);
    let rejection = Rejection::BrokerFenced(id(3));
    assert!(fixture.leader.handle_alter_response(Err(&rejection), 0).is_empty());
    assert_eq!(fixture.leader.maximal_isr(), set(&[1, 2, 3]));
    // Replica 3 lags for long: the leader no longer wants it in the ISR, and proposes that.
    let _ = fixture.write(5);
    let _ = fixture.caught_up(2, 5);
    fixture.now_ms = CONFIG.lag_max_ms + 1;
    let withdrawal = fixture.leader.tick(fixture.now_ms);
    assert_eq!(proposed(&withdrawal), [1, 2]);
    assert_eq!(fixture.leader.maximal_isr(), set(&[1, 2, 3]), "the first may still apply");
    assert_eq!(advanced(&fixture.agreed(withdrawal)), Some(5), "the partition epoch has moved");
    let (late, _) = fixture.cluster.apply(first.alter.expect("a proposal"));
    assert!(matches!(late, Response::Rejected(Rejection::StalePartition { .. })));
}

#[test]
fn a_quiet_follower_at_the_log_end_is_never_shrunk() {
    let mut fixture = fixture();
    let _ = fixture.write(5);
    let _ = (fixture.caught_up(2, 5), fixture.caught_up(3, 5));
    assert!(fixture.leader.tick(10_000_000).is_empty());
}

#[test]
fn a_follower_that_cannot_append_leaves_the_isr_at_once_and_returns_when_it_can() {
    let mut fixture = fixture();
    let _ = fixture.caught_up(2, 0);
    let _ = fixture.caught_up(3, 0);
    let _ = fixture.write(10);
    let broker_epoch = fixture.cluster.epoch(3);
    let epoch = fixture.leader.epoch();
    let old = fixture.leader.follower_cannot_append(
        id(3),
        strandline_record::BrokerEpoch(0),
        epoch,
        fixture.now_ms,
    );
    assert_eq!(old, Effects::default(), "another registration says nothing");
    let effects = fixture.leader.follower_cannot_append(id(3), broker_epoch, epoch, fixture.now_ms);
    let Some(Command::AlterPartition { isr, .. }) = effects.alter else { panic!("{effects:?}") };
    assert_eq!(isr.into_keys().collect::<Vec<_>>(), [id(1), id(2)]);
}

#[test]
fn a_slow_follower_is_in_the_isr_only_while_it_is_needed() {
    use strandline_metadata::slow::{SlowCause, SlowChange, Slowness};
    let mut fixture = fixture();
    let _ = (fixture.caught_up(2, 0), fixture.caught_up(3, 0));
    let change = SlowChange::Mark(Slowness { cause: SlowCause::Disk, delay_ms: 200 });
    let _ = fixture.cluster.apply(Command::SetSlow { id: id(3), change, seen: u64::MAX });
    let removal = fixture.sees_image();
    assert_eq!(proposed(&removal), [1, 2]);
    let _ = (fixture.agreed(removal), fixture.write(5), fixture.caught_up(2, 5));
    assert!(fixture.caught_up(3, 5).is_empty());
    fixture.cluster.fence(2);
    assert_eq!(proposed(&fixture.sees_image()), [1, 3]);
}

/// Replica 3 is outside the ISR and follows at a distance: at the end of each round it has what the log had at its
/// start. Returns the effects of its last request.
fn follow_behind(fixture: &mut Fixture, rounds_ms: &[u64]) -> Effects {
    let mut effects = Effects::default();
    for round_ms in rounds_ms {
        let start = fixture.leader.log_end().get();
        let _ = (fixture.write(start + 10), fixture.caught_up(2, start + 10));
        fixture.now_ms += round_ms;
        effects = fixture.caught_up(3, start);
    }
    effects
}

fn without_the_third() -> Fixture {
    let mut fixture = fixture();
    fixture.cluster.fence(3);
    fixture.cluster.unfence(3);
    let _ = fixture.sees_image();
    fixture
}

/// Writes one record, which replica 2 acknowledges. Returns whether it is committed.
fn commits_without_the_third(fixture: &mut Fixture) -> bool {
    let end = fixture.leader.log_end().get() + 1;
    let _ = fixture.write(end);
    advanced(&fixture.caught_up(2, end)) == Some(end)
}

#[test]
fn the_high_watermark_waits_for_a_follower_that_keeps_up_at_a_distance_until_it_has_joined() {
    let mut fixture = without_the_third();
    assert!(follow_behind(&mut fixture, &[80, 80]).is_empty(), "it is below the high watermark");
    assert!(!commits_without_the_third(&mut fixture));
    assert_eq!(fixture.leader.high_watermark(), Offset(20));
    fixture.now_ms += 80;
    assert!(fixture.caught_up(3, 19).is_empty());
    assert_eq!(proposed(&fixture.caught_up(3, 20)), [1, 2, 3]);
}

#[test]
fn the_wait_for_a_joining_follower_is_bounded_and_ends_when_it_is_fenced() {
    let mut fixture = without_the_third();
    let _ = follow_behind(&mut fixture, &[80, 80]);
    assert!(!commits_without_the_third(&mut fixture));
    assert!(fixture.leader.tick(fixture.now_ms + 209).is_empty());
    assert_eq!(advanced(&fixture.leader.tick(fixture.now_ms + 210)), Some(21));
    assert!(!fixture.leader.needs_ticks());

    let mut fixture = without_the_third();
    let _ = follow_behind(&mut fixture, &[80, 80]);
    assert!(!commits_without_the_third(&mut fixture));
    fixture.cluster.fence(3);
    assert_eq!(advanced(&fixture.sees_image()), Some(21));
}

#[test]
fn no_record_waits_for_a_follower_that_gains_by_itself_or_is_far_behind_or_marked_as_slow() {
    use strandline_metadata::slow::{SlowCause, SlowChange, Slowness};
    for rounds_ms in [&[900, 300, 100][..], &[2_001, 2_001]] {
        let mut fixture = without_the_third();
        let _ = follow_behind(&mut fixture, rounds_ms);
        assert!(commits_without_the_third(&mut fixture), "{rounds_ms:?}");
    }
    let mut fixture = without_the_third();
    let change = SlowChange::Mark(Slowness { cause: SlowCause::Disk, delay_ms: 200 });
    let _ = fixture.cluster.apply(Command::SetSlow { id: id(3), change, seen: u64::MAX });
    let _ = (fixture.sees_image(), follow_behind(&mut fixture, &[80, 80]));
    assert!(commits_without_the_third(&mut fixture));
}

#[test]
fn the_leader_empties_the_elr_before_the_high_watermark_passes_it_and_not_earlier() {
    let mut fixture = fixture();
    fixture.cluster.apply(Command::SetMetadataVersion { version: MetadataVersion::V14 });
    let _ = (fixture.caught_up(2, 0), fixture.caught_up(3, 0));
    fixture.cluster.fence(3);
    assert!(fixture.sees_image().is_empty(), "3 has every record");
    assert!(!fixture.leader.needs_ticks());
    assert!(fixture.write(5).is_empty(), "2 may have crashed as well");
    let effects = fixture.caught_up(2, 5);
    assert_eq!((advanced(&effects), proposed(&effects)), (None, vec![1, 2]));
    assert_eq!(advanced(&fixture.agreed(effects)), Some(5));
    assert!(fixture.cluster.partition(0).elr.is_empty());
}

#[test]
fn a_candidate_that_returns_without_visible_records_leaves_the_elr_of_an_idle_partition() {
    let mut fixture = fixture();
    fixture.cluster.apply(Command::SetMetadataVersion { version: MetadataVersion::V14 });
    let _ = (fixture.write(5), fixture.caught_up(2, 5), fixture.caught_up(3, 5));
    fixture.cluster.join(3, None);
    assert!(fixture.sees_image().is_empty());
    let effects = fixture.caught_up(3, 2);
    assert_eq!(proposed(&effects), [1, 2]);
    let _ = fixture.agreed(effects);
    assert!(fixture.cluster.partition(0).elr.is_empty());
}

#[test]
fn the_high_watermark_passes_a_crashed_replica_with_a_lost_end_only_after_a_proposal() {
    let mut fixture = fixture();
    fixture.cluster.apply(Command::SetMetadataVersion { version: MetadataVersion::V15 });
    let epoch = fixture.cluster.register(3, None);
    fixture.cluster.apply(Command::ReplicaDamaged { id: id(3), epoch, tp: tp(0), from: Offset(0) });
    fixture.leader = lead(&fixture.cluster, 0, 0);
    assert!(fixture.cluster.partition(0).elr.is_empty());
    assert!(fixture.write(5).is_empty(), "2 may have crashed as well");
    let effects = fixture.caught_up(2, 5);
    assert_eq!((advanced(&effects), proposed(&effects)), (None, vec![1, 2]));
    assert_eq!(advanced(&fixture.agreed(effects)), Some(5));
    assert!(fixture.cluster.image.former_members.is_empty());
}
