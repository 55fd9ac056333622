//! The command-line program around [`strandline_sim::run`].
//!
//! ```text
//!   sweep, check-determinism, shrink ─▶ pool ─▶ child ═ a process each ═▶ run --json ─▶ single ─▶ strandline_sim::run
//!                 ▲                               │                                       │
//!                 └──────────── Outcome ◀─────────┴───────────── JSON ◀── Outcome ◀───────┘
//! ```
//!
//! Every run has its own process. Threads and the machine's clocks and files are used only here, never
//! inside a run.

mod child;
mod cli;
mod descriptions;
mod determinism;
mod histories;
mod outcome;
mod pool;
mod report;
mod shrink;
mod single;
mod spec;
mod stopwatch;
mod story;
mod sweep;
mod timeline;
mod verdict;
mod years;

use clap::Parser;
use cli::{Cli, Command};
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;
use verdict::Verdict;

/// Abbreviated commit hash of this build, with `-dirty` if the tree had changes.
pub const COMMIT: &str = env!("STRANDLINE_SIM_COMMIT");

/// Allocation takes a fifth of a run, so the allocator matters.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let done = match Cli::parse().command {
        Command::Run(run) => one(&run),
        Command::Sweep(sweep) => sweep::sweep(&sweep),
        Command::Regressions(regressions) => sweep::regressions(&regressions),
        Command::List => list(),
        Command::CheckDeterminism(check) => determinism::check(&check),
        Command::Shrink(shrink) => shrink::shrink(&shrink),
        Command::Years(years) => years::walk(&years),
        Command::Histories(histories) => histories::play(&histories),
    };
    match done {
        Ok(verdict) => verdict.into(),
        Err(error) => {
            eprintln!("strandline-sim: {error}");
            ExitCode::from(verdict::USAGE)
        }
    }
}

fn one(run: &cli::Run) -> io::Result<Verdict> {
    let outcome = single::carry_out(run)?;
    match run.json {
        true => print_line(&serde_json::to_string(&outcome)?)?,
        false => print_line(&report::run(&outcome))?,
    }
    Ok(outcome.verdict)
}

fn list() -> io::Result<Verdict> {
    let scenarios = strandline_sim::scenarios::all();
    let width = scenarios.iter().map(|scenario| scenario.name.len()).max().unwrap_or(0);
    for scenario in scenarios {
        print_line(&format!("{:width$}  {}", scenario.name, scenario.about))?;
    }
    for hazard in strandline_sim::scenarios::uncovered_hazards() {
        print_line(&format!("{:width$}  (no scenario: {})", hazard.name, hazard.why))?;
    }
    print_line("\nConditions that explorations draw:")?;
    for (_, condition) in strandline_sim::conditions::ALL {
        print_line(&format!("{:width$}  {}", condition.name, condition.about))?;
    }
    Ok(Verdict::Fine)
}

/// Prints a line. A closed pipe is an error like that of a file, not a panic.
fn print_line(text: &str) -> io::Result<()> {
    writeln!(io::stdout().lock(), "{text}")
}

#[allow(clippy::disallowed_methods, reason = "a file of the runner, not of a node")]
fn write_file(path: &Path, text: &str) -> io::Result<()> {
    std::fs::write(path, text)
        .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
}
