//! Modest clients are served within a bound beside each kind of neighbour (I62).

use std::time::Duration;
use strandline_effort::quick_or_whole;
use strandline_sim::conditions::neighbours::{Neighbour, run_beside, setup};
use strandline_sim::harness::Harness;
use strandline_sim::run::Limits;
use strandline_sim::run_plan::draw_run_plan;
use strandline_sim::seeds::Seed;
use strandline_sim::trace::{Detail, Trace};
use strandline_sim::workload::neighbours::RequestKind;

fn assert_served_beside(neighbour: Neighbour) {
    for number in 1..=quick_or_whole(1, 4) {
        let seed = Seed::new(number);
        let mut plan = draw_run_plan(seed, Limits::default());
        setup(&mut plan);
        let mut watcher = ();
        let mut harness =
            Harness::new(seed, Trace::new(Detail::Notes), plan, Duration::from_secs(60), &mut watcher);
        harness.form().unwrap();
        harness.make_topics().unwrap();
        harness.start_clients();
        if let Err(failure) = run_beside(&mut harness, &[neighbour]) {
            panic!("seed {number}: {failure}");
        }
    }
}

#[test]
fn a_stalled_backfill_of_small_requests_delays_no_other_topic() {
    assert_served_beside(Neighbour::StalledBackfill(RequestKind::SmallKafka));
}

#[test]
fn a_stalled_backfill_of_large_requests_delays_no_other_topic() {
    assert_served_beside(Neighbour::StalledBackfill(RequestKind::LargeSdk));
}

#[test]
fn small_and_large_writes_get_their_turn_on_a_flooded_leader() {
    assert_served_beside(Neighbour::FloodOfLeader(RequestKind::SmallKafka));
}

#[test]
fn replication_gets_its_turn_on_flooded_followers() {
    assert_served_beside(Neighbour::FloodOfFollowers(RequestKind::SmallKafka));
}

#[test]
fn a_reader_that_stops_reading_delays_no_other() {
    assert_served_beside(Neighbour::StalledReader);
}
