//! Takes walks of every profile and checks that they reach the events they are meant for.
//! `STRANDLINE_WALKS=100000 cargo test --release -p strandline-walks` takes more.

use strandline_effort::quick_or_whole;
use strandline_walks::{PROFILES, Stats, explore};

fn walk(name: &str) -> Stats {
    let profile = PROFILES.iter().find(|profile| profile.name == name).expect("a profile of that name");
    let more = std::env::var("STRANDLINE_WALKS").ok().and_then(|walks| walks.parse().ok());
    let stats = explore(profile, 0..more.unwrap_or(quick_or_whole(300, 1_000)))
        .unwrap_or_else(|broken| panic!("{broken}"));
    if more.is_some() {
        println!("{name}: {stats:?}");
    }
    stats
}

/// Checks that each of these events happened often enough: a walk that reaches nothing proves nothing.
macro_rules! reached {
    ($($count:expr),+) => {
        $(assert!($count >= 5, "{} is only {}", stringify!($count), $count);)+
    };
}

#[test]
fn nothing_acknowledged_is_lost_while_messages_come_twice_late_and_in_any_order() {
    let s = walk("messages");
    reached!(s.truncations, s.ignored, s.acks, s.committed_later);
}

#[test]
fn nothing_acknowledged_is_lost_through_elections_and_lost_messages() {
    let s = walk("elections");
    reached!(
        s.committed_later,
        s.truncations,
        s.two_leaders,
        s.isr_shrinks,
        s.isr_grows,
        s.not_enough_replicas,
        s.ignored
    );
}

#[test]
fn nothing_acknowledged_is_lost_through_power_losses() {
    let s = walk("power loss");
    reached!(
        s.lost_tails,
        s.elr_elections,
        s.elr_releases,
        s.restarted_leaders,
        s.late_flushes,
        s.committed_later
    );
}

#[test]
fn nothing_acknowledged_is_lost_while_the_isr_changes_and_responses_are_late() {
    let s = walk("isr changes");
    reached!(s.isr_grows, s.isr_shrinks, s.rejected_alters, s.proposals_again, s.acks);
}

#[test]
fn nothing_acknowledged_is_lost_through_damage_that_is_found() {
    let s = walk("damage");
    reached!(s.damages, s.repaired, s.commits);
}

#[test]
fn nothing_acknowledged_is_lost_through_power_losses_of_logs_that_were_shortened() {
    let s = walk("retention");
    reached!(s.deletions, s.lost_tails, s.elr_elections);
}

#[test]
fn nothing_acknowledged_is_lost_while_replicas_move_and_records_are_deleted() {
    let s = walk("reassignment");
    reached!(s.replicas_added, s.replicas_removed, s.deletions, s.resets);
}

#[test]
fn where_appending_counts_nothing_is_lost_by_fewer_power_losses_than_replicas_in_sync() {
    let s = walk("flush later");
    reached!(s.lost_tails, s.commits);
}

#[test]
fn unclean_elections_never_cut_a_log_without_excuse() {
    let s = walk("unclean");
    reached!(s.unclean, s.truncations);
}

#[test]
fn nothing_of_a_new_history_is_lost_when_old_leaders_return() {
    let s = walk("returns");
    reached!(s.unclean, s.commits, s.isr_grows);
}

#[test]
fn nothing_acknowledged_is_lost_under_the_rules_of_version_13() {
    let s = walk("version 13");
    reached!(s.elr_elections, s.committed_later);
}

#[test]
fn everything_at_once() {
    let s = walk("everything");
    reached!(s.commits, s.leaders);
}
