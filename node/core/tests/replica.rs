//! The role that a replica takes, given its image, its damage and its earlier roles.

use crate::common::{Cluster, id, tp};
use strandline_core::partition::RoleChange::{Keep, MarkDamaged, Take, TruncateLostEnd};
use strandline_core::partition::{
    DamageChange, IdleReason, Leader, LeaderConfig, LogState, Replica, Role, RoleChange,
};
use strandline_metadata::Command;
use strandline_record::{LeaderEpoch, Offset};

const LOG: LogState =
    LogState { start: Offset(0), end: Offset(9), flushed: Offset(9), last_epoch: Some(LeaderEpoch(1)) };

fn cluster() -> Cluster {
    let mut cluster = Cluster::of(4);
    cluster.topic(&[&[1, 2, 3]], &[]);
    cluster
}

fn replica(broker: u64) -> Replica {
    Replica::new(id(broker), tp(0), LOG.start, None, false)
}

/// A replica that has found damage under the cluster's current image.
fn damaged(cluster: &Cluster, broker: u64) -> Replica {
    let mut replica = replica(broker);
    assert_eq!(replica.note_damage(true, &cluster.image), Some(DamageChange::Found));
    replica
}

fn decide(cluster: &Cluster, broker: u64, replica: &mut Replica) -> RoleChange {
    replica.image(&cluster.image, Some(cluster.epoch(broker)), |_| None)
}

fn lead(cluster: &Cluster, replica: &mut Replica) -> Leader {
    replica.lead(&cluster.image, LeaderConfig::default(), LOG, 0)
}

fn report(cluster: &mut Cluster, broker: u64) {
    let id = id(broker);
    let epoch = cluster.epoch(broker);
    cluster.apply(Command::ReplicaDamaged { id, epoch, tp: tp(0), from: Offset(0) });
}

fn leads(epoch: i32) -> RoleChange {
    Take(Role::Leader { epoch: LeaderEpoch(epoch) })
}

fn follows(leader: u64, epoch: i32) -> RoleChange {
    Take(Role::Follower { leader: id(leader), epoch: LeaderEpoch(epoch) })
}

fn idle(reason: IdleReason) -> RoleChange {
    Take(Role::Idle(reason))
}

#[test]
fn the_image_says_who_leads_and_who_follows() {
    let mut cluster = cluster();
    assert_eq!(decide(&cluster, 1, &mut replica(1)), leads(1));
    assert_eq!(decide(&cluster, 2, &mut replica(2)), follows(1, 1));
    assert_eq!(decide(&cluster, 4, &mut replica(4)), idle(IdleReason::NotReplica));
    let mut unknown = Replica::new(id(1), tp(9), LOG.start, None, false);
    assert_eq!(decide(&cluster, 1, &mut unknown), idle(IdleReason::UnknownPartition));
    (1..=3).for_each(|broker| cluster.fence(broker));
    assert_eq!(decide(&cluster, 2, &mut replica(2)), idle(IdleReason::NoLeader));
}

#[test]
fn a_restarted_broker_takes_no_role_until_its_image_holds_its_registration() {
    let mut cluster = cluster();
    let before = cluster.clone();
    let role = |cluster: &Cluster, registered| replica(1).image(&cluster.image, registered, |_| None);
    let idle = idle(IdleReason::NotRegistered);
    assert_eq!(role(&before, None), idle);
    let registered = cluster.register(1, None);
    assert_eq!(role(&before, Some(registered)), idle, "an old image");
    assert_eq!(role(&cluster, Some(before.epoch(1))), idle, "another process");
    assert_eq!(role(&cluster, Some(registered)), follows(2, 2));
}

#[test]
fn a_role_lasts_for_one_leader_epoch() {
    let mut cluster = cluster();
    let mut one = replica(1);
    let mut two = replica(2);
    lead(&cluster, &mut one);
    two.follow(two.follower_start(id(1), cluster.partition(0), cluster.epoch(2), LOG));
    assert_eq!([decide(&cluster, 1, &mut one), decide(&cluster, 2, &mut two)], [Keep, Keep]);
    report(&mut cluster, 3);
    assert_eq!([decide(&cluster, 1, &mut one), decide(&cluster, 2, &mut two)], [leads(2), follows(1, 2)]);
}

#[test]
fn a_follower_may_begin_again_in_the_same_epoch_but_a_leader_may_not() {
    let mut cluster = cluster();
    let mut one = replica(1);
    let mut two = replica(2);
    let leader = lead(&cluster, &mut one);
    one.stop_leading(&leader);
    assert_eq!(decide(&cluster, 1, &mut one), idle(IdleReason::NoLeader));

    let mut follower = two.follow(two.follower_start(id(1), cluster.partition(0), cluster.epoch(2), LOG));
    let number = follower.request().unwrap().number;
    two.stop_following(&follower);
    assert_eq!(decide(&cluster, 2, &mut two), follows(1, 1));
    assert_eq!(two.follower_start(id(1), cluster.partition(0), cluster.epoch(2), LOG).last_number, number);

    report(&mut cluster, 3);
    assert_eq!(decide(&cluster, 1, &mut one), leads(2));
}

#[test]
fn a_leader_begins_with_the_saved_high_watermark_only_until_the_process_has_learnt_one() {
    let mut cluster = cluster();
    let mut one = Replica::new(id(1), tp(0), LOG.start, Some((Offset(5), LeaderEpoch(1))), false);
    let leader = lead(&cluster, &mut one);
    assert_eq!(leader.high_watermark(), Offset(5));
    one.stop_leading(&leader);
    one.lost_end_truncated(Offset(0), Offset(3));
    report(&mut cluster, 3);
    let leader = lead(&cluster, &mut one);
    assert_eq!((leader.high_watermark(), leader.flush_token().truncations), (Offset(3), 1));
}

#[test]
fn a_damaged_replica_is_repaired_once_its_report_is_in_the_image() {
    let mut cluster = cluster();
    let mut one = damaged(&cluster, 1);
    let mut two = damaged(&cluster, 2);
    assert_eq!(decide(&cluster, 1, &mut one), idle(IdleReason::Damaged));
    assert_eq!(decide(&cluster, 2, &mut two), idle(IdleReason::Damaged));
    report(&mut cluster, 2);
    assert_eq!(decide(&cluster, 1, &mut one), idle(IdleReason::Damaged), "2's report, not its own");
    assert_eq!(decide(&cluster, 2, &mut two), TruncateLostEnd { follows: true });
    assert_eq!(decide(&cluster, 2, &mut two), TruncateLostEnd { follows: true }, "the repair has failed");
    two.lost_end_truncated(Offset(0), Offset(0));
    assert_eq!(decide(&cluster, 2, &mut two), follows(1, 2));
}

#[test]
fn an_old_report_does_not_cover_new_damage() {
    let mut cluster = cluster();
    report(&mut cluster, 2);
    let mut again = damaged(&cluster, 2);
    assert_eq!(decide(&cluster, 2, &mut again), idle(IdleReason::Damaged));
    report(&mut cluster, 2);
    assert_eq!(decide(&cluster, 2, &mut again), TruncateLostEnd { follows: true });

    // For damage found during recovery, a report of the previous process does not count.
    cluster.register(2, None);
    let mut recovered = Replica::new(id(2), tp(0), LOG.start, None, true);
    assert_eq!(decide(&cluster, 2, &mut recovered), idle(IdleReason::Damaged));
    report(&mut cluster, 2);
    assert_eq!(decide(&cluster, 2, &mut recovered), TruncateLostEnd { follows: true });
}

#[test]
fn damage_is_reported_every_second_until_the_image_has_the_report() {
    let mut cluster = cluster();
    let mut two = damaged(&cluster, 2);
    let mut is_due = |cluster: &Cluster, ms| two.take_due_report(cluster.epoch(2), cluster.partition(0), ms);
    assert_eq!([0, 999, 1_000].map(|ms| is_due(&cluster, ms)), [true, false, true]);
    report(&mut cluster, 2);
    assert!(!is_due(&cluster, 9_000));
}

#[test]
fn only_damage_from_recovery_is_forgotten_when_the_log_turns_out_intact() {
    let cluster = cluster();
    let mut recovered = Replica::new(id(2), tp(0), LOG.start, None, true);
    assert_eq!(recovered.note_damage(false, &cluster.image), Some(DamageChange::Gone));
    assert_eq!(decide(&cluster, 2, &mut recovered), follows(1, 1));
    let mut running = damaged(&cluster, 2);
    assert_eq!(running.note_damage(false, &cluster.image), None);
    assert_eq!(decide(&cluster, 2, &mut running), idle(IdleReason::Damaged));
}

#[test]
fn records_of_a_later_epoch_are_damage_even_directly_after_a_repair() {
    let mut cluster = cluster();
    let mut two = damaged(&cluster, 2);
    let decide_with_rot = |cluster: &Cluster, two: &mut Replica| {
        let start_above = |epoch| (epoch < LeaderEpoch(70)).then_some(Offset(4));
        two.image(&cluster.image, Some(cluster.epoch(2)), start_above)
    };
    report(&mut cluster, 2);
    assert_eq!(decide_with_rot(&cluster, &mut two), TruncateLostEnd { follows: true });
    two.lost_end_truncated(Offset(0), Offset(7));
    assert_eq!(decide_with_rot(&cluster, &mut two), MarkDamaged { from: Offset(4) });
    assert_eq!(decide_with_rot(&cluster, &mut two), idle(IdleReason::Damaged));
    assert!(two.take_due_report(cluster.epoch(2), cluster.partition(0), 0), "it needs its own report");
}
