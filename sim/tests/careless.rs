//! The SDK keeps its promises to careless programs (I63 to I66).

use std::time::Duration;
use strandline_effort::quick_or_whole;
use strandline_sim::run::{Limits, RunOptions, run};
use strandline_sim::trace::{Detail, Trace};

fn assert_passes(scenario: &str) {
    for seed in 1..=quick_or_whole(2, 10) {
        let options = RunOptions {
            seed,
            scenario: Some(scenario.to_owned()),
            faulty_for: Duration::ZERO,
            trace: Trace::new(Detail::Notes),
            recovers_within: Duration::from_secs(60),
            dense: false,
            limits: Limits::default(),
        };
        if let Some(failure) = run(options, &mut ()).failure {
            panic!("{scenario}, seed {seed}: {failure}");
        }
    }
}

#[test]
fn no_commit_passes_a_record_that_a_worker_holds() {
    assert_passes("held-records");
}

#[test]
fn each_refused_record_is_reported() {
    assert_passes("unread-results");
}

#[test]
fn an_idle_lookup_holds_up_no_other_producer() {
    assert_passes("idle-lookup");
}

#[test]
fn an_idle_send_holds_up_no_other_record() {
    assert_passes("idle-send");
}

#[test]
fn an_idle_commit_holds_up_no_other_commit() {
    assert_passes("idle-commit");
}

#[test]
fn an_idle_worker_holds_back_no_job() {
    assert_passes("idle-queue");
}

#[test]
fn each_skipped_offset_is_reported() {
    assert_passes("overtaken-replay");
}

#[test]
fn cancelled_calls_of_transactions_and_queues_have_their_documented_effect() {
    assert_passes("cancelled-calls");
}
