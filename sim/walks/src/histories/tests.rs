use super::Event::*;
use super::Role::{Newest, Oldest};
use super::*;
use strandline_effort::quick_or_whole;

/// Plays events one after the other. Those in `hasty` are followed by the next as soon as a copy has begun.
fn play(start: &str, events: &[Event], hasty: &[Event]) -> History {
    let mut history = History::begin(start);
    let mut report = Report::default();
    for event in events {
        assert!(history.happen(*event), "{event:?} is impossible");
        if hasty.contains(event) {
            assert_eq!(history.run(NextEventTime::Copy, &mut report), Ending::Interrupted, "{event:?}");
        } else {
            history.rest(&mut report);
        }
    }
    assert!(report.broken_rules.is_empty(), "{report}");
    history
}

#[test]
fn no_short_history_leaves_a_cluster_worse_than_it_could_be() {
    for start in STARTS {
        let report = explore(start, quick_or_whole(2, 3));
        assert!(report.broken_rules.is_empty() && report.histories > 100, "{report}");
    }
}

#[test]
fn no_long_random_history_leaves_a_cluster_worse_than_it_could_be() {
    for seed in 0..quick_or_whole(40, 1_000) {
        let report = wander(seed, 40);
        assert!(report.broken_rules.is_empty(), "{report}");
    }
}

#[test]
fn a_new_node_without_a_rack_takes_the_vote_of_the_second_dead_one() {
    play("---", &[Dies(Oldest), Joins(Rack::Missing), Dies(Oldest), Joins(Rack::Missing)], &[]);
}

#[test]
fn the_third_dead_node_is_replaced_like_the_first() {
    play("aabbcc", &[Dies(Oldest), Dies(Newest), Dies(Oldest)], &[]);
}

#[test]
fn a_new_node_takes_the_replicas_of_a_full_disk() {
    play("---", &[DiskFills(Oldest), Joins(Rack::Missing)], &[]);
}

#[test]
fn new_topics_avoid_full_disks() {
    play("-----", &[DiskFills(Oldest), DiskFills(Oldest), TopicIsCreated(3), TopicIsCreated(1)], &[]);
}

#[test]
fn a_drain_ends_while_another_node_is_drained_of_its_leaders() {
    play("----", &[DrainLeaders(Newest), TopicIsCreated(1), TopicIsCreated(1), Drain(Oldest)], &[]);
}

#[test]
fn a_leader_that_is_chosen_during_a_move_stays() {
    play("---", &[Joins(Rack::Missing), Elect], &[Joins(Rack::Missing)]);
}

#[test]
fn a_node_without_a_rack_takes_no_replica_from_the_three_racks() {
    play("abc", &[Joins(Rack::Missing)], &[]);
}

#[test]
fn a_dead_node_that_only_a_waiting_move_names_holds_nothing() {
    let hasty = [Joins(Rack::Fullest), Drain(Oldest)];
    play(
        "abc",
        &[Joins(Rack::Fullest), Joins(Rack::Fullest), Drain(Oldest), DiesWithNeighbours(Newest)],
        &hasty,
    );
}

#[test]
fn an_absence_outlasts_the_controllers_that_have_seen_it() {
    let mut history = History::begin("-----");
    let mut report = Report::default();
    history.happen(Dies(Newest));
    let died_ms = history.cluster.now_ms();
    while history.cluster.now_ms() < died_ms + 20 * MINUTE_MS {
        for _ in 0..5 * 60 {
            history.cluster.step();
            history.cluster.advance(SECOND_MS);
        }
        assert!(history.happen(ControllerChanges));
    }
    history.run(NextEventTime::Time(history.cluster.now_ms() + MINUTE_MS), &mut report);
    assert!(history.cluster.disks.is_empty(BrokerId(5)));
}
