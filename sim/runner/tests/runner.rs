//! The program as people and CI use it: exit codes, reports and files.

use serde_json::Value;
use std::process::{Command, Output};

fn sim(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_strandline-sim")).args(args).output().expect("it was built")
}

/// Returns the standard output of a command that must end with `code`.
fn stdout_of(args: &[&str], code: i32) -> String {
    let output = sim(args);
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{args:?}\n{out}\n{err}");
    out.into_owned()
}

/// A run short and small enough for a debug build to take seconds.
const SMALL: [&str; 6] = ["--seconds", "1", "--max-faults", "0", "--max-clients", "1"];
/// No client can be served in no time, so this run always fails.
const AT_ONCE: [&str; 8] =
    ["--seconds", "1", "--recover-within", "0", "--max-clients", "1", "--max-faults", "0"];

/// Path of a file for this test, in the directory that cargo provides.
fn file(name: &str) -> String {
    format!("{}/{name}", env!("CARGO_TARGET_TMPDIR"))
}

fn with<'a>(first: &[&'a str], then: &[&'a str]) -> Vec<&'a str> {
    [first, then].concat()
}

#[test]
fn a_run_in_one_process_is_the_same_as_in_another_and_says_so_in_json() {
    let args = with(&["run", "--seed", "3", "--json"], &SMALL);
    let runs: Vec<Value> =
        (0..2).map(|_| serde_json::from_str(&stdout_of(&args, 0)).expect("one object of JSON")).collect();
    for key in ["trace_hash", "trace_lines", "simulated_us", "work", "faults", "size"] {
        assert_eq!(runs[0][key], runs[1][key], "{key}");
    }
    assert_eq!(runs[0]["verdict"], "fine");
    assert!(runs[0]["work"]["acknowledged"].as_u64().unwrap() > 0);
    assert_eq!(runs[0]["faults"]["crash"], 0);
}

#[test]
fn a_run_writes_its_trace_and_its_timeline() {
    let trace = file("run.trace");
    let timeline = file("run.html");
    let text =
        stdout_of(&with(&["run", "--seed", "4", "--trace", &trace, "--timeline", &timeline], &SMALL), 0);
    let lines = std::fs::read_to_string(&trace).unwrap().lines().count();
    assert!(text.contains(&format!("({lines} lines)")), "{text}");
    let page = std::fs::read_to_string(&timeline).unwrap();
    assert!(page.starts_with("<!doctype html>") && page.contains("\"producer-0\""));
}

#[test]
fn a_sweep_sums_up_and_writes_json() {
    let json = file("sweep.json");
    let text = stdout_of(&with(&["sweep", "--seeds", "2", "--from", "5", "--json", &json], &SMALL), 0);
    assert!(text.contains("bit rot") && text.contains("no failure"), "{text}");
    let summary: Value = serde_json::from_str(&std::fs::read_to_string(&json).unwrap()).unwrap();
    assert_eq!((summary["runs"].as_u64(), summary["from"].as_u64()), (Some(2), Some(5)));
    assert_eq!(summary["verdict"], "fine");
    assert!(summary["simulated_seconds_per_second"]["per_wall"].as_f64().unwrap() > 0.0);
}

#[test]
fn a_cluster_that_does_not_recover_in_time_fails_its_liveness_and_the_report_tells_how_to_replay_it() {
    let text = stdout_of(&with(&["run", "--seed", "1"], &AT_ONCE), 3);
    let replay = "run --seed 1 --seconds 1 --recover-within 0";
    for expected in ["FAILED seed 1: liveness: I19-liveness", "within 0 s", "commit", "replay", replay] {
        assert!(text.contains(expected), "{expected} in\n{text}");
    }
    let swept = stdout_of(&with(&["sweep", "--seeds", "2", "--stop-after", "1", "--jobs", "1"], &AT_ONCE), 3);
    assert!(swept.contains("1 of 2 runs of commit") && swept.contains("1 failed (liveness 1)"), "{swept}");
}

#[test]
fn a_cluster_without_clients_recovers_as_well() {
    let text = stdout_of(&["run", "--seed", "1", "--seconds", "1", "--max-clients", "0"], 0);
    assert!(text.contains("sent 0") || text.contains("work: none"), "{text}");
    assert!(text.contains("after the last fault: leaders everywhere in"), "{text}");
}

#[test]
fn a_run_over_its_deadline_is_killed_and_counts_as_a_crash() {
    let text = stdout_of(&["sweep", "--seeds", "1", "--seconds", "86400", "--deadline", "1"], 5);
    assert!(text.contains("FAILED seed 0: deadline: still running after 1s"), "{text}");
}

#[test]
fn a_sweep_begins_nothing_new_once_its_time_is_up() {
    let text = stdout_of(&with(&["sweep", "--seeds", "1000000", "--within", "1", "--jobs", "1"], &SMALL), 0);
    assert!(text.contains(" of 1000000 runs of commit") && text.contains("no failure"), "{text}");
}

#[test]
fn two_runs_of_a_seed_do_not_differ_in_a_byte() {
    let text = stdout_of(&with(&["check-determinism", "--seeds", "2", "--from", "5"], &SMALL), 0);
    assert!(text.contains("2 seeds") && text.contains("no two runs differ"), "{text}");
}

#[test]
fn a_failure_that_both_runs_of_a_seed_share_fails_the_check_for_determinism() {
    let text = stdout_of(&with(&["check-determinism", "--seeds", "1"], &AT_ONCE), 3);
    assert!(
        text.contains("(the same twice)") && text.contains("no two runs differ, but some failed"),
        "{text}"
    );
}

#[test]
fn a_condition_that_no_run_would_have_is_refused() {
    let plain = (0..500).find(|seed| strandline_sim::conditions::of(*seed).is_none()).unwrap().to_string();
    for command in ["sweep", "check-determinism"] {
        for (option, value, expected) in [
            ("--from", plain.as_str(), "--condition tiering selects no seed"),
            ("--seconds", "19", "at least 20 seconds"),
            ("--max-nodes", "2", "3 nodes"),
        ] {
            let output = sim(&[command, "--seeds", "1", "--condition", "tiering", option, value]);
            let error = String::from_utf8_lossy(&output.stderr);
            assert_eq!(output.status.code(), Some(2), "{command} {option}: {error}");
            assert!(error.contains(expected), "{command} {option}: {error}");
        }
    }
}

#[test]
fn scenarios_are_listed_with_what_they_are_about() {
    let listed = stdout_of(&["list"], 0);
    let scenarios = strandline_sim::scenarios::all();
    let without = strandline_sim::scenarios::uncovered_hazards();
    let (listed, conditions) = listed.split_once("\n\n").expect("two lists");
    assert_eq!(listed.lines().count(), scenarios.len() + without.len());
    assert!(strandline_sim::conditions::ALL.iter().all(|(_, condition)| conditions.contains(condition.name)));
    assert!(without.iter().all(|hazard| listed.contains(hazard.name) && listed.contains(hazard.why)));
    assert!(
        scenarios.iter().all(|scenario| listed.contains(scenario.name) && listed.contains(scenario.about))
    );
}

#[test]
fn what_cannot_be_done_is_refused_with_a_code_of_its_own() {
    stdout_of(&[], 2);
    stdout_of(&["run"], 2);
    stdout_of(&["run", "--seed", "1", "--scenario", "no-such-thing"], 2);
    let output = sim(&["run", "--seed", "1", "--trace", "/no/such/directory/run.trace"]);
    assert_eq!(output.status.code(), Some(2));
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("/no/such/directory/run.trace"), "{error}");
    // A hazard without a scenario, and a file without a run.
    let output = sim(&["run", "--seed", "1", "--scenario", "apply-torn"]);
    assert_eq!(output.status.code(), Some(2));
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("rebuilds the applied state"), "{error}");
    stdout_of(&["regressions", "/dev/null"], 2);
    let help = stdout_of(&["--help"], 0);
    assert!(help.contains("Exit codes:") && help.contains("check-determinism"), "{help}");
}

#[test]
fn a_walk_of_years_prints_its_events_and_writes_its_plot() {
    let plot = file("years.svg");
    let args = ["years", "--seed", "1", "--nodes", "4", "--partitions", "24", "--days", "10"];
    let text = stdout_of(&with(&args, &["--events", "--plot", &plot]), 0);
    assert!(text.contains("the cluster forms (4 nodes)") && text.contains("kept all rules"), "{text}");
    assert!(std::fs::read_to_string(&plot).unwrap().ends_with("</svg>\n"));
    stdout_of(&with(&args, &["--racks", "5"]), 2);
}
