//! `cargo xtask mutants`: tests whether the simulation notices bugs that are planted on purpose.
//!
//! ```text
//!   all patches ─▶ one build that holds them all (weave.rs)
//!                      │ for each: switched on
//!                      ▼
//!              its scenarios, then free exploration ─▶ a run fails ─▶ the same seed without the mutant: clean?
//!                                                                          └─▶ caught, a row of sim/MUTANTS.md
//! ```
//! The few mutants that cannot be woven in are applied, built and reverted one by one. Invariants: a failed
//! run counts as a catch only if the same seed passes without the mutant; only committed code is tested; the
//! table is written after each mutant, so that an interrupted run can be continued.

#![allow(clippy::disallowed_methods, reason = "a development tool, no part of a node")]

pub mod checkout;
pub mod patch;
pub mod simulator;
pub mod table;
pub mod weave;

use checkout::Checkout;
use patch::Patch;
use simulator::{CachingSweeper, Failure, RunKind, Simulator, Sweep, Sweeper};
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::process::ExitCode;
use table::{Row, Table};
use weave::Weave;

/// Directory of the mutants, from the root of the workspace.
pub const PATCHES: &str = "sim/mutants";
const TABLE: &str = "sim/MUTANTS.md";
/// Number of runs without a mutant that must pass before mutants are tried.
const CLEAN_SEEDS: u64 = 5;
/// The simulator's own length of an exploration.
const USUAL_SECONDS: u64 = 60;
/// A scenario gets one in this many seeds, because most scenarios catch a mutant at once or never.
const SCENARIO_SHARE: u64 = 10;
/// A mutant that names a condition gets this many times the seeds, because few of them draw it.
const CONDITION_FACTOR: u64 = 4;

pub const HELP: &str = "\
cargo xtask mutants [NAME…] [--seeds N] [--seconds T] [--jobs J] [--profile P] [--again] [--list]
    NAME       only mutants whose names begin with this
    --seeds    runs of a mutant before it counts as a survivor (500); with a condition, those of 4 N seeds that draw it
    --seconds  simulated seconds with faults in each exploration (60); conditions need 20
    --jobs     runs in parallel (2)
    --profile  cargo profile of the builds (release)
    --again    also try mutants that were caught before
    --list     list the mutants and exit
";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    names: Vec<String>,
    seeds: u64,
    seconds: u64,
    jobs: u16,
    profile: String,
    again: bool,
    list: bool,
}

impl Options {
    /// # Errors
    /// The first invalid argument.
    pub fn parse(arguments: &[&str]) -> Result<Options, String> {
        let mut options = Options {
            names: Vec::new(),
            seeds: 500,
            seconds: USUAL_SECONDS,
            jobs: 2,
            profile: "release".to_owned(),
            again: false,
            list: false,
        };
        let mut arguments = arguments.iter();
        while let Some(&argument) = arguments.next() {
            let mut value = || arguments.next().copied().ok_or_else(|| format!("{argument} needs a value"));
            let wrong = |value: &str| format!("{argument} {value}: expected a number above 0");
            match argument {
                "--seeds" => {
                    let seeds = value()?;
                    options.seeds = seeds.parse().ok().filter(|n| *n > 0).ok_or_else(|| wrong(seeds))?;
                }
                "--seconds" => {
                    let seconds = value()?;
                    options.seconds =
                        seconds.parse().ok().filter(|n| *n > 0).ok_or_else(|| wrong(seconds))?;
                }
                "--jobs" => {
                    let jobs = value()?;
                    options.jobs = jobs.parse().ok().filter(|n| *n > 0).ok_or_else(|| wrong(jobs))?;
                }
                "--profile" => options.profile = value()?.to_owned(),
                "--again" => options.again = true,
                "--list" => options.list = true,
                option if option.starts_with('-') => return Err(format!("unknown option {option}")),
                name => options.names.push(name.to_owned()),
            }
        }
        Ok(options)
    }

    fn wants(&self, patch: &Patch) -> bool {
        self.names.is_empty() || self.names.iter().any(|name| patch.name.starts_with(name.as_str()))
    }
}

/// Runs the command. Succeeds if every mutant was caught, now or earlier.
pub fn run(options: &Options) -> ExitCode {
    match try_mutants(crate::root(), options) {
        Ok(survivors) if survivors.is_empty() => ExitCode::SUCCESS,
        Ok(survivors) => {
            eprintln!("\n{} survived: {}", survivors.len(), survivors.join(", "));
            ExitCode::FAILURE
        }
        Err(error) => {
            eprintln!("\n{error}");
            ExitCode::FAILURE
        }
    }
}

/// Tries the mutants and returns the names of those that survived.
fn try_mutants(root: &Path, options: &Options) -> io::Result<Vec<String>> {
    let patches = patch::read_all(&root.join(PATCHES))?;
    if options.list {
        for patch in &patches {
            println!("{:<55} {:>2} {}", patch.name, patch.hazard.0, patch.rule);
        }
        return Ok(Vec::new());
    }
    let mut table = match std::fs::read_to_string(root.join(TABLE)) {
        Ok(text) => Table::parse(&text),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Table::default(),
        Err(error) => return Err(error),
    };
    table.retain(&patches);
    let wanted: Vec<&Patch> = patches.iter().filter(|patch| options.wants(patch)).collect();
    let due: Vec<&Patch> =
        wanted.iter().copied().filter(|patch| options.again || table.is_due(patch)).collect();
    eprintln!("{} mutants, {} of them to try", wanted.len(), due.len());
    if wanted.is_empty() {
        return Err(io::Error::other("no mutant's name begins with any of the given ones"));
    }
    if due.is_empty() {
        return Ok(Vec::new());
    }
    let checkout = Checkout::make(root, &options.profile)?;
    let runner = MutantRunner::new(&checkout, &patches, options)?;
    let mut survivors = Vec::new();
    for (at, patch) in due.iter().enumerate() {
        eprint!("[{}/{}] {}: ", at + 1, due.len(), patch.name);
        let row = runner.try_one(&checkout, patch, table.last_catch(patch));
        // The next mutant needs a clean checkout, whatever happened to this one.
        checkout.revert()?;
        let row = row?;
        match &row.caught_by {
            Some(by) => eprintln!("{by} ({}; {} runs)", row.run, row.runs),
            None => {
                eprintln!("SURVIVED {} runs", row.runs);
                survivors.push(patch.name.clone());
            }
        }
        table.insert(&patch.name, row);
        std::fs::write(root.join(TABLE), table.render(&patches, checkout.commit()))?;
    }
    Ok(survivors)
}

/// The builds in which mutants are tried.
struct MutantRunner {
    seeds: u64,
    /// The build with all woven mutants, none of them switched on.
    clean: CachingSweeper,
    /// Number of each mutant in that build, by name. The others need their own build.
    woven: BTreeMap<String, u32>,
}

/// The runs that a mutant has had, and those that it may still have.
struct RunBudget {
    runs: u64,
    left: u64,
}

impl MutantRunner {
    /// Weaves all `patches`, so that another selection of mutants finds its build in the compiler's cache.
    fn new(checkout: &Checkout, patches: &[Patch], options: &Options) -> io::Result<MutantRunner> {
        let mut weave = Weave::default();
        let mut woven = BTreeMap::new();
        for (number, patch) in (1..).zip(patches) {
            let apply = || checkout.apply(&patch.path);
            let revert = || checkout.revert();
            if let Err(why) = weave.add(checkout.dir(), patch, number, apply, revert)? {
                eprintln!("{} needs its own build: {why}", patch.name);
                continue;
            }
            woven.insert(patch.name.clone(), number);
        }
        weave.write(checkout.dir())?;
        eprintln!("building one program with {} mutants", woven.len());
        let program = checkout.build("woven")?;
        checkout.revert()?;
        let report = checkout.scratch_file("unpatched.json");
        let clean = Simulator { program, mutant: None, seconds: options.seconds, jobs: options.jobs, report };
        let found = clean.sweep(Sweep { runs: RunKind::Usual, from: 0, seeds: CLEAN_SEEDS })?;
        if let Some(failure) = found.failures.first() {
            let what = format!("seed {} fails without any mutant: {}", failure.seed, failure.by);
            return Err(io::Error::other(what));
        }
        Ok(MutantRunner { seeds: options.seeds, clean: CachingSweeper::new(clean), woven })
    }

    /// Returns the simulator with this mutant switched on.
    fn mutated(&self, checkout: &Checkout, patch: &Patch) -> io::Result<Simulator> {
        let mut mutated = self.clean.simulator.clone();
        mutated.report = checkout.scratch_file("mutated.json");
        mutated.mutant = self.woven.get(&patch.name).copied();
        if mutated.mutant.is_none() {
            checkout.apply(&patch.path)?;
            mutated.program = checkout.build("mutated")?;
        }
        Ok(mutated)
    }

    /// `last_catch` is tried first, because its seed usually draws the same cluster and faults again.
    fn try_one(
        &self,
        checkout: &Checkout,
        patch: &Patch,
        last_catch: Option<(&str, u64)>,
    ) -> io::Result<Row> {
        let mutant = self.mutated(checkout, patch)?;
        let (seeds, explorations) = match &patch.condition {
            Some(condition) => {
                (self.seeds.saturating_mul(CONDITION_FACTOR), vec![RunKind::Condition(condition)])
            }
            None => (self.seeds, vec![RunKind::Usual, RunKind::Dense]),
        };
        let mut spent = RunBudget { runs: 0, left: seeds };
        let mut caught = None;
        let kinds = patch.scenarios.iter().map(|scenario| RunKind::Scenario(scenario)).chain(explorations);
        let searches = kinds.map(|runs| {
            let (place, most) = match runs {
                RunKind::Scenario(name) => (name, seeds.div_ceil(SCENARIO_SHARE)),
                RunKind::Usual => ("exploring", seeds / 2),
                RunKind::Dense => ("free", seeds),
                RunKind::Condition(_) => ("exploring", seeds),
            };
            (place, runs, 0..most)
        });
        let again = last_catch.and_then(|(last, seed)| {
            let (place, runs, _) = searches.clone().find(|(place, ..)| *place == last)?;
            Some((place, runs, seed..seed + 1))
        });
        for (place, runs, seeds) in again.into_iter().chain(searches) {
            match find_failure(&mutant, &self.clean, runs, seeds, &mut spent) {
                Ok(None) => {}
                Ok(Some(failure)) => {
                    let mut run = format!("{place}, seed {}", failure.seed);
                    if mutant.seconds != USUAL_SECONDS && !matches!(runs, RunKind::Scenario(_)) {
                        run = format!("{run}, {} s", mutant.seconds);
                    }
                    caught = Some((run, failure));
                    break;
                }
                // Some hazards have no scenario.
                Err(error)
                    if matches!(runs, RunKind::Scenario(_))
                        && error.kind() == io::ErrorKind::InvalidInput =>
                {
                    eprint!("(no scenario {place}) ");
                }
                Err(error) => return Err(error),
            }
        }
        let (caught_by, run) = match caught {
            Some((run, failure)) => (Some(failure.by), run),
            None => (None, "-".to_owned()),
        };
        Ok(Row {
            hazard: format!("{} {}", patch.hazard.0, patch.hazard.1),
            caught_by,
            run,
            runs: spent.runs,
            hash: patch.hash.clone(),
            commit: checkout.commit().to_owned(),
        })
    }
}

/// Runs `seeds` until one fails that passes without the mutant.
fn find_failure(
    mutant: &impl Sweeper,
    clean: &impl Sweeper,
    runs: RunKind<'_>,
    seeds: Range<u64>,
    spent: &mut RunBudget,
) -> io::Result<Option<Failure>> {
    let end = seeds.end.min(seeds.start + spent.left);
    let mut from = seeds.start;
    while from < end {
        let found = match mutant.sweep(Sweep { runs, from, seeds: end - from }) {
            // The simulator refuses a range in which no seed draws the condition.
            Err(error)
                if matches!(runs, RunKind::Condition(_)) && error.kind() == io::ErrorKind::InvalidInput =>
            {
                break;
            }
            found => found?,
        };
        spent.runs += found.runs;
        spent.left = spent.left.saturating_sub(found.runs);
        let Some(last) = found.failures.last() else { return Ok(None) };
        from = last.seed + 1;
        for failure in found.failures.into_iter().filter(|failure| failure.is_bug) {
            let same = Sweep { runs, from: failure.seed, seeds: 1 };
            match clean.sweep(same)?.failures.first() {
                None => return Ok(Some(failure)),
                Some(anyway) => eprint!("(seed {} fails without it too: {}) ", failure.seed, anyway.by),
            }
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::simulator::SweepResult;
    use super::*;

    /// Fails at these seeds. The flag says whether the failure shows a bug.
    struct FakeSweeper(&'static [(u64, bool)]);

    impl Sweeper for FakeSweeper {
        fn sweep(&self, sweep: Sweep<'_>) -> io::Result<SweepResult> {
            let seeds = sweep.from..sweep.from + sweep.seeds;
            let first = self.0.iter().find(|(seed, _)| seeds.contains(seed));
            let failure =
                |&(seed, is_bug): &(u64, bool)| Failure { seed, is_bug, by: "I1-durability".to_owned() };
            let runs = first.map_or(sweep.seeds, |(seed, _)| seed - sweep.from + 1);
            Ok(SweepResult { runs, failures: first.map(failure).into_iter().collect() })
        }
    }

    fn looked(mutant: FakeSweeper, clean: FakeSweeper, most: u64, left: u64) -> (Option<u64>, u64) {
        let mut spent = RunBudget { runs: 0, left };
        let caught = find_failure(&mutant, &clean, RunKind::Dense, 0..most, &mut spent).unwrap();
        assert_eq!(spent.runs + spent.left, left);
        (caught.map(|failure| failure.seed), spent.runs)
    }

    #[test]
    fn the_first_seed_that_fails_only_with_the_mutant_is_the_catch() {
        assert_eq!(looked(FakeSweeper(&[(3, true)]), FakeSweeper(&[]), 50, 500), (Some(3), 4));
        assert_eq!(
            looked(FakeSweeper(&[(3, true), (8, true)]), FakeSweeper(&[(3, true)]), 50, 500),
            (Some(8), 9)
        );
        assert_eq!(looked(FakeSweeper(&[(3, false), (8, true)]), FakeSweeper(&[]), 50, 500), (Some(8), 9));
    }

    #[test]
    fn a_mutant_gets_no_more_runs_than_its_budget() {
        assert_eq!(looked(FakeSweeper(&[]), FakeSweeper(&[]), 50, 500), (None, 50));
        assert_eq!(looked(FakeSweeper(&[(60, true)]), FakeSweeper(&[]), 50, 500), (None, 50));
        assert_eq!(looked(FakeSweeper(&[(30, true)]), FakeSweeper(&[]), 50, 20), (None, 20));
        assert_eq!(looked(FakeSweeper(&[(0, true)]), FakeSweeper(&[(0, true)]), 50, 500), (None, 50));
    }

    #[test]
    fn arguments_are_names_and_options_in_any_order() {
        let options =
            Options::parse(&["37", "--seeds", "20", "flag-acks", "--again", "--jobs", "4"]).unwrap();
        assert_eq!((options.seeds, options.jobs, options.again), (20, 4, true));
        assert_eq!(options.names, ["37", "flag-acks"]);
        assert_eq!(Options::parse(&[]).unwrap().seeds, 500);
        assert_eq!(Options::parse(&["--seconds", "10"]).unwrap().seconds, 10);
        for wrong in [&["--seeds"][..], &["--seeds", "0"], &["--jobs", "many"], &["--sweep"]] {
            assert!(Options::parse(wrong).is_err(), "{wrong:?}");
        }
    }
}
