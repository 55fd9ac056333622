//! Runs a built simulator: sweeps that stop at the first failure, and their reports.

use super::weave::SWITCH;
use serde_json::Value;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// Verdicts that show a bug. Others, such as "not-provoked", only say something about the scenario.
const BUGS: [&str; 5] = ["safety", "liveness", "determinism", "crash", "deadline"];
/// The simulator's exit code for an invalid command line.
const USAGE: i32 = 2;

/// Carries out sweeps. Tests have their own implementation.
pub trait Sweeper {
    /// Runs seeds until the first failure or the last seed. Runs in parallel may still end after the first
    /// failure.
    ///
    /// # Errors
    /// The simulator cannot be started or leaves no report. `InvalidInput` if it refuses the arguments, for
    /// example because it does not have the scenario.
    fn sweep(&self, sweep: Sweep<'_>) -> io::Result<SweepResult>;
}

#[derive(Clone, Debug)]
pub struct Simulator {
    pub program: PathBuf,
    /// Number of the woven mutant that is switched on.
    pub mutant: Option<u32>,
    /// Simulated seconds with faults in an exploration.
    pub seconds: u64,
    pub jobs: u16,
    /// File for the report of a sweep.
    pub report: PathBuf,
}

/// Kind of the runs of a sweep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunKind<'a> {
    Scenario(&'a str),
    /// The usual explorations.
    Usual,
    /// Explorations with `--dense`.
    Dense,
    /// The usual explorations, as far as they draw this condition.
    Condition(&'a str),
}

/// A range of seeds: `seeds` of them, beginning at `from`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sweep<'a> {
    pub runs: RunKind<'a>,
    pub from: u64,
    pub seeds: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SweepResult {
    /// Number of runs, including failed ones.
    pub runs: u64,
    /// Sorted by seed.
    pub failures: Vec<Failure>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub seed: u64,
    /// Whether the failure shows a bug.
    pub is_bug: bool,
    /// The violated invariant, or the verdict if there is none.
    pub by: String,
}

impl Sweeper for Simulator {
    fn sweep(&self, sweep: Sweep<'_>) -> io::Result<SweepResult> {
        match std::fs::remove_file(&self.report) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let mut command = Command::new(&self.program);
        command
            .args(["sweep", "--stop-after", "1", "--seeds", &sweep.seeds.to_string()])
            .args(["--from", &sweep.from.to_string(), "--jobs", &self.jobs.to_string()])
            .args(["--seconds", &self.seconds.to_string()])
            .args(match sweep.runs {
                RunKind::Scenario(name) => vec!["--scenario", name],
                RunKind::Usual => vec![],
                RunKind::Dense => vec!["--dense"],
                RunKind::Condition(name) => vec!["--condition", name],
            })
            .arg("--json")
            .arg(&self.report)
            .env(SWITCH, self.mutant.unwrap_or(0).to_string())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let status = command.status()?;
        if status.code() == Some(USAGE) {
            let what =
                format!("the simulator refused its arguments or could not write its report: {command:?}");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, what));
        }
        let text = std::fs::read_to_string(&self.report)
            .map_err(|error| io::Error::other(format!("{command:?} left no report ({status}): {error}")))?;
        parse(&text).map_err(|what| io::Error::other(format!("the report of {command:?}: {what}")))
    }
}

/// Runs each sweep only once. Many mutants fail at the same seed, which must then pass without them.
#[derive(Debug)]
pub struct CachingSweeper {
    pub simulator: Simulator,
    results: RefCell<BTreeMap<String, SweepResult>>,
}

impl CachingSweeper {
    pub fn new(simulator: Simulator) -> Self {
        CachingSweeper { simulator, results: RefCell::default() }
    }
}

impl Sweeper for CachingSweeper {
    fn sweep(&self, sweep: Sweep<'_>) -> io::Result<SweepResult> {
        Ok(match self.results.borrow_mut().entry(format!("{sweep:?}")) {
            Entry::Occupied(known) => known.get().clone(),
            Entry::Vacant(new) => new.insert(self.simulator.sweep(sweep)?).clone(),
        })
    }
}

fn parse(text: &str) -> Result<SweepResult, String> {
    let report: Value = serde_json::from_str(text).map_err(|error| error.to_string())?;
    let runs = report["runs"].as_u64().ok_or("`runs` is missing")?;
    let listed = report["failures"].as_array().ok_or("`failures` is missing")?;
    let failure = |failure: &Value| {
        let verdict = failure["verdict"].as_str().ok_or("a failure without a verdict")?;
        let by = failure["invariant"].as_str().unwrap_or(verdict).to_owned();
        let seed = failure["seed"].as_u64().ok_or("a failure without a seed")?;
        Ok(Failure { seed, is_bug: BUGS.contains(&verdict), by })
    };
    let mut failures = listed.iter().map(failure).collect::<Result<Vec<_>, String>>()?;
    failures.sort_by_key(|failure| failure.seed);
    Ok(SweepResult { runs, failures })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_and_failures_are_read_from_a_report() {
        let text = r#"{"runs": 9, "failures": [
            {"seed": 8, "scenario": null, "verdict": "crash", "invariant": null, "what": "node-1 died"},
            {"seed": 6, "scenario": "torn-write", "verdict": "safety", "invariant": "I1-durability", "what": "lost"},
            {"seed": 7, "scenario": "torn-write", "verdict": "not-provoked", "invariant": null, "what": "calm"}]}"#;
        let failure = |seed, is_bug, by: &str| Failure { seed, is_bug, by: by.to_owned() };
        let failures = vec![
            failure(6, true, "I1-durability"),
            failure(7, false, "not-provoked"),
            failure(8, true, "crash"),
        ];
        assert_eq!(parse(text), Ok(SweepResult { runs: 9, failures }));
        assert!(parse("{}").is_err() && parse("").is_err());
        assert!(parse(r#"{"runs": 1, "failures": [{"seed": 1}]}"#).is_err());
    }
}
