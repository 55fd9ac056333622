//! Checks determinism (I20): runs each seed twice in separate processes and compares the traces byte by byte.

use super::child::{self, ExtraOutputs};
use super::cli::CheckDeterminism;
use super::outcome::Outcome;
use super::spec::RunSpec;
use super::verdict::Verdict;
use super::{pool, report};
use std::fs::File;
use std::io::{self, BufReader};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::Duration;
use strandline_sim::invariants::i20_determinism::{NAME, first_difference};

/// Result of running a seed twice.
#[derive(Debug)]
enum Comparison {
    Same(Outcome),
    Differ {
        runs: Box<[Outcome; 2]>,
        where_: String,
    },
    /// One run ended without a report, so the two cannot be compared.
    NoReport(Outcome),
}

/// # Errors
/// The directory for the traces cannot be written, or `--condition` selects no run.
pub fn check(command: &CheckDeterminism) -> io::Result<Verdict> {
    command.seeds.check_condition(&command.shape)?;
    let deadline = Duration::from_secs(command.seeds.workers.deadline);
    if let Some(directory) = &command.keep {
        std::fs::create_dir_all(directory)?;
    }
    let mut seeds = 0u64;
    let mut lines = 0u64;
    let mut worst = Verdict::Fine;
    let mut all_same = true;
    let mut broken = Ok(());
    let specs = command.seeds.iter().map(|seed| RunSpec { seed, shape: command.shape.clone() });
    pool::each(
        command.seeds.workers.jobs(),
        specs,
        |spec| compare(&spec, command.keep.as_deref(), deadline),
        |pair| {
            seeds += 1;
            all_same &= matches!(pair, Comparison::Same(_));
            let (text, verdict) = match pair {
                Comparison::Same(outcome) => {
                    lines += outcome.trace_lines;
                    let failed = outcome.verdict.is_failure();
                    (
                        failed.then(|| format!("{} (the same twice)", report::headline(&outcome))),
                        outcome.verdict,
                    )
                }
                Comparison::NoReport(outcome) => (Some(report::failure(&outcome)), outcome.verdict),
                Comparison::Differ { runs, where_ } => (Some(differ(&runs, &where_)), Verdict::Determinism),
            };
            worst = worst.max(verdict);
            broken = text.map_or(Ok(()), |text| super::print_line(&text));
            if broken.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        },
    );
    broken?;
    super::print_line(&format!(
        "{} of commit {}, run twice each, {lines} lines of trace: {}",
        report::counted(seeds, "seed"),
        super::COMMIT,
        match (all_same, worst) {
            (false, _) => "FAILED",
            (true, Verdict::Fine) => "no two runs differ",
            (true, _) => "no two runs differ, but some failed",
        },
    ))?;
    Ok(worst)
}

fn differ(runs: &[Outcome; 2], where_: &str) -> String {
    let [one, other] = runs;
    let command = one.spec.command("run");
    let line = |run: &Outcome| {
        format!(
            "trace {} of {} lines, ended at {} us: {}",
            run.trace_hash, run.trace_lines, run.simulated_us, run.verdict
        )
    };
    format!(
        "FAILED seed {}: determinism: {NAME}: two runs differ\n  commit     {}\n  one        {}\n  the \
         other  {}\n  replay     {command} --trace FILE\n{where_}",
        one.spec.seed,
        one.commit,
        line(one),
        line(other),
    )
}

fn compare(spec: &RunSpec, keep: Option<&Path>, deadline: Duration) -> Comparison {
    let extras = ExtraOutputs { full_hash: true, ..ExtraOutputs::default() };
    let runs = [child::carry_out(spec, &extras, deadline), child::carry_out(spec, &extras, deadline)];
    if let Some(run) = runs.iter().find(|run| run.trace_hash.is_empty()) {
        return Comparison::NoReport(run.clone());
    }
    if without_times(&runs[0]) == without_times(&runs[1]) {
        let [run, _] = runs;
        return Comparison::Same(run);
    }
    let where_ = locate(spec, keep, deadline)
        .unwrap_or_else(|error| format!("  their traces could not be compared: {error}"));
    Comparison::Differ { runs: Box::new(runs), where_ }
}

/// The outcome without measured times: everything that follows from the seed.
fn without_times(outcome: &Outcome) -> Outcome {
    Outcome { wall_us: 0, cpu_us: None, ..outcome.clone() }
}

/// Runs the seed twice more with traces written to files, and describes the first difference.
fn locate(spec: &RunSpec, keep: Option<&Path>, deadline: Duration) -> io::Result<String> {
    let directory = keep.map_or_else(std::env::temp_dir, Path::to_owned);
    let path = |which: &str| {
        directory.join(format!("strandline-sim-{}-{}-{which}.trace", std::process::id(), spec.seed))
    };
    let paths: [PathBuf; 2] = [path("one"), path("other")];
    for path in &paths {
        child::carry_out(
            spec,
            &ExtraOutputs { trace: Some(path.clone()), ..ExtraOutputs::default() },
            deadline,
        );
    }
    let found = first_difference(open(&paths[0])?, open(&paths[1])?);
    if keep.is_none() {
        for path in &paths {
            std::fs::remove_file(path)?;
        }
    }
    let found = match found? {
        Some(difference) => difference.to_string(),
        None => "  two more runs, with their traces on files, do not differ".to_owned(),
    };
    let kept = keep
        .map_or(String::new(), |_| format!("\n  kept: {} and {}", paths[0].display(), paths[1].display()));
    Ok(found + &kept)
}

#[allow(clippy::disallowed_methods, reason = "a file of the runner, not of a node")]
fn open(path: &Path) -> io::Result<BufReader<File>> {
    Ok(BufReader::new(File::open(path)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_times_of_an_outcome_may_differ_between_runs() {
        let one = super::super::outcome::samples::outcome(1, None);
        let slower = Outcome { wall_us: 9, cpu_us: Some(4), ..one.clone() };
        assert_eq!(without_times(&one), without_times(&slower));
        let other = Outcome { trace_lines: 13, ..one.clone() };
        assert_ne!(without_times(&one), without_times(&other));
    }
}
