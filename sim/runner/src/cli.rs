//! The command line of `strandline-sim`.

use super::spec::{RunSpec, Shape};
use clap::{Args, Parser, Subcommand};
use std::io;
use std::path::PathBuf;
use strandline_sim::conditions;

const EXIT_CODES: &str = "\
Exit codes:
  0  nothing was found
  1  safety: a promise was broken
  2  the command line is wrong, or a file cannot be written
  3  liveness: the healed cluster did not converge or serve
  4  determinism: one seed gave two different runs
  5  crash: a host or a run died, or a run was killed at its deadline
  6  a scenario did not provoke what it is about
Of several, a sweep returns the worst: 1, then 4, 5, 3, 6.";

/// Runs whole Strandline clusters in one thread, injects faults, checks invariants, and replays any run from
/// its seed.
#[derive(Debug, Parser)]
#[command(name = "strandline-sim", version = super::COMMIT, after_help = EXIT_CODES, arg_required_else_help = true)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run one seed and report the result.
    #[command(after_help = "\
Examples:
  strandline-sim run --seed 7
  strandline-sim run --seed 7 --seconds 20 --timeline run.html
  strandline-sim run --seed 7 --scenario NAME --trace run.trace")]
    Run(Run),

    /// Run many seeds, each in its own process, and summarize them.
    #[command(after_help = "\
Examples:
  strandline-sim sweep --seeds 300
  strandline-sim sweep --seeds 1000 --from 5000 --jobs 8 --stop-after 1 --json sweep.json
  strandline-sim sweep --seeds 100000 --within 28800 --artifacts night/
  strandline-sim sweep --seeds 20 --all-scenarios --artifacts failures/")]
    Sweep(Sweep),

    /// Run the seeds of a file again, one line of `run` options each.
    #[command(after_help = "\
Examples:
  strandline-sim regressions runs.txt
  strandline-sim regressions runs.txt --jobs 1")]
    Regressions(Regressions),

    /// List all scenarios.
    List,

    /// Run each seed twice, in separate processes, and compare the traces byte by byte.
    #[command(after_help = "\
Examples:
  strandline-sim check-determinism --seeds 200 --seconds 10
  strandline-sim check-determinism --seeds 1 --from 7 --keep traces/")]
    CheckDeterminism(CheckDeterminism),

    /// Look for a smaller run that fails in the same way: less time, fewer faults, clients and nodes.
    #[command(after_help = "\
Examples:
  strandline-sim shrink --seed 7
  strandline-sim shrink --seed 7 --seconds 30 --jobs 4")]
    Shrink(Shrink),

    /// Let the controller look after a large cluster for years, with modelled disks and without clients.
    #[command(after_help = "\
Examples:
  strandline-sim years --seed 7
  strandline-sim years --seed 7 --nodes 100 --partitions 100000 --plot year.svg
  strandline-sim years --seed 7 --nodes 4 --racks 3 --days 30 --events")]
    Years(Years),

    /// Take small clusters through all short histories and long random ones, and compare each with the best placement.
    #[command(after_help = "\
Examples:
  strandline-sim histories
  strandline-sim histories --events 4 --seeds 5000
  strandline-sim histories --events 0 --seeds 1 --from 7")]
    Histories(Histories),
}

#[derive(Debug, Args)]
pub struct Run {
    /// Seed of everything random in the run.
    #[arg(long, short = 'n', value_name = "N")]
    pub seed: u64,

    #[command(flatten)]
    pub shape: Shape,

    /// Write a full trace to this file: faults, client events, every network write, every log line.
    #[arg(long, value_name = "FILE", num_args = 0..=1, default_missing_value = "run.trace")]
    pub trace: Option<PathBuf>,

    /// Write a timeline of the run to this file, as a self-contained HTML page.
    #[arg(long, value_name = "FILE.html")]
    pub timeline: Option<PathBuf>,

    /// Include every network write and log line in the hash of the trace, as --trace does.
    #[arg(long)]
    pub full_hash: bool,

    /// Print the report as one line of JSON.
    #[arg(long)]
    pub json: bool,
}

impl Run {
    pub fn spec(&self) -> RunSpec {
        RunSpec { seed: self.seed, shape: self.shape.clone() }
    }
}

/// Range of seeds, and how to run them in parallel.
#[derive(Clone, Debug, Args)]
pub struct Seeds {
    /// Number of seeds.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub seeds: u64,

    /// First seed.
    #[arg(long, value_name = "K", default_value_t = 0)]
    pub from: u64,

    /// Run only those of the seeds that draw this condition (see `list`), or both of `NAME+NAME`. `any` stands for
    /// some condition, and `pair` for two.
    #[arg(long, value_name = "NAME", value_parser = known_condition, conflicts_with_all = ["scenario", "dense"])]
    pub condition: Option<String>,

    #[command(flatten)]
    pub workers: Workers,
}

impl Seeds {
    pub fn iter(&self) -> impl Iterator<Item = u64> + Send + use<> {
        let from = self.from;
        let wanted = self.condition.clone();
        let is_wanted = move |seed: &u64| {
            wanted.as_deref().is_none_or(|wanted| {
                let drawn = conditions::all_of(*seed);
                match wanted {
                    ANY_CONDITION => !drawn.is_empty(),
                    ANY_PAIR => drawn.len() == 2,
                    _ => wanted.split('+').all(|name| drawn.iter().any(|it| it.name == name)),
                }
            })
        };
        (0..self.seeds).map_while(move |n| from.checked_add(n)).filter(is_wanted)
    }

    /// Checks that at least one run will have the wanted condition.
    ///
    /// # Errors
    /// No seed draws the condition, or the runs are too small to have one.
    pub fn check_condition(&self, shape: &Shape) -> io::Result<()> {
        let Some(name) = &self.condition else { return Ok(()) };
        let seconds = conditions::SHORTEST_EXPLORATION.as_secs();
        let nodes = conditions::FEWEST_NODES;
        if shape.seconds < seconds || shape.max_nodes.is_some_and(|most| most < nodes) {
            return Err(io::Error::other(format!(
                "--condition needs at least {seconds} seconds and {nodes} nodes; raise --seconds or \
                 --max-nodes"
            )));
        }
        if self.iter().next().is_none() {
            let first = self.from;
            let last = self.from.saturating_add(self.seeds - 1);
            return Err(io::Error::other(format!(
                "--condition {name} selects no seed from {first} to {last}; raise --seeds or change --from"
            )));
        }
        Ok(())
    }
}

const ANY_CONDITION: &str = "any";
const ANY_PAIR: &str = "pair";

fn known_condition(name: &str) -> Result<String, String> {
    let is_known = |name: &str| conditions::ALL.iter().any(|(_, condition)| condition.name == name);
    match [ANY_CONDITION, ANY_PAIR].contains(&name) || name.split('+').all(is_known) {
        true => Ok(name.to_owned()),
        false => Err("there is no such condition; `strandline-sim list` names them all".to_owned()),
    }
}

#[derive(Clone, Copy, Debug, Args)]
pub struct Workers {
    /// Number of parallel processes [default: number of cores].
    #[arg(long, short = 'j', value_name = "J", value_parser = clap::value_parser!(u16).range(1..=1024))]
    jobs: Option<u16>,

    /// Seconds of CPU time after which a run is killed and counted as failed. So is a run that uses none for that long.
    #[arg(long, value_name = "SECONDS", default_value_t = 600, value_parser = clap::value_parser!(u64).range(1..))]
    pub deadline: u64,
}

impl Workers {
    pub fn jobs(self) -> usize {
        let cores = || std::thread::available_parallelism().map_or(1, usize::from);
        self.jobs.map_or_else(cores, usize::from)
    }
}

#[derive(Debug, Args)]
pub struct Sweep {
    #[command(flatten)]
    pub seeds: Seeds,

    #[command(flatten)]
    pub shape: Shape,

    /// Run every scenario with every seed.
    #[arg(long, conflicts_with_all = [
        "scenario", "condition", "max_nodes", "max_clients", "max_faults", "transactions",
    ])]
    pub all_scenarios: bool,

    /// Start no new run after this many failures.
    #[arg(long, value_name = "M", value_parser = clap::value_parser!(u64).range(1..))]
    pub stop_after: Option<u64>,

    /// Start no new run after this many wall-clock seconds.
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..))]
    pub within: Option<u64>,

    /// Also write the summary to this file, as JSON.
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,

    /// Run each failed seed again and write its report, trace and timeline to this directory.
    #[arg(long, value_name = "DIR")]
    pub artifacts: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub struct Regressions {
    /// File with one run per line, such as `--seed 7 --seconds 20`. `#` starts a comment.
    pub file: PathBuf,

    #[command(flatten)]
    pub workers: Workers,
}

#[derive(Debug, Args)]
pub struct CheckDeterminism {
    #[command(flatten)]
    pub seeds: Seeds,

    #[command(flatten)]
    pub shape: Shape,

    /// Keep the traces of seeds that differ in this directory. Without it they are deleted after the
    /// comparison.
    #[arg(long, value_name = "DIR")]
    pub keep: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub struct Shrink {
    /// Seed of a failing run.
    #[arg(long, short = 'n', value_name = "N")]
    pub seed: u64,

    #[command(flatten)]
    pub shape: Shape,

    #[command(flatten)]
    pub workers: Workers,
}

#[derive(Debug, Args)]
pub struct Years {
    /// Seed of everything random in the walk.
    #[arg(long, short = 'n', value_name = "N")]
    pub seed: u64,

    /// Nodes at the start.
    #[arg(long, value_name = "N", default_value_t = 12, value_parser = clap::value_parser!(u16).range(3..=1000))]
    pub nodes: u16,

    /// Racks, of different sizes; at most one for each node [default: 1 to 5, by the seed].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    pub racks: Option<u16>,

    /// Partitions of all topics together.
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub partitions: u32,

    /// Simulated days. Each has one event, and some events have sequels.
    #[arg(long, value_name = "N", default_value_t = 365, value_parser = clap::value_parser!(u16).range(1..=36_500))]
    pub days: u16,

    /// Print a line for each event when the cluster has dealt with it.
    #[arg(long)]
    pub events: bool,

    /// Write a plot of the walk to this file.
    #[arg(long, value_name = "FILE.svg")]
    pub plot: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub struct Histories {
    /// Play every sequence of up to this many events. Each further one takes about 25 times as long.
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u8).range(0..=6))]
    pub events: u8,

    /// Random histories of 40 events.
    #[arg(long, value_name = "N", default_value_t = 100)]
    pub seeds: u64,

    /// Seed of the first random history.
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub from: u64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn seeds_count_up_from_the_first_and_end_with_the_numbers() {
        let parse = |words: &[&str]| match Cli::try_parse_from(words).unwrap().command {
            Command::Sweep(sweep) => sweep.seeds.iter().collect::<Vec<_>>(),
            _ => panic!("it is a sweep"),
        };
        assert_eq!(parse(&["sim", "sweep", "--seeds", "3", "--from", "7"]), [7, 8, 9]);
        let last = u64::MAX.to_string();
        assert_eq!(parse(&["sim", "sweep", "--seeds", "3", "--from", &last]), [u64::MAX]);
    }

    #[test]
    fn invalid_arguments_are_refused() {
        for words in [
            &["sim", "run"][..],
            &["sim", "run", "--seed", "x"],
            &["sim", "run", "--seed", "1", "--scenario", "no such thing"],
            &["sim", "run", "--seed", "1", "--max-nodes", "0"],
            // A scenario has its own nodes, clients and faults.
            &["sim", "run", "--seed", "1", "--scenario", "clock-jump", "--max-nodes", "1"],
            &["sim", "sweep", "--seeds", "1", "--all-scenarios", "--max-faults", "1"],
            &["sim", "run", "--seed", "1", "--seconds", "0"],
            &["sim", "sweep", "--seeds", "0"],
            &["sim", "sweep", "--seeds", "1", "--jobs", "0"],
            &["sim", "years", "--seed", "1", "--nodes", "2"],
            &["sim", "years", "--seed", "1", "--racks", "0"],
            &["sim", "years", "--seed", "1", "--partitions", "0"],
        ] {
            let error = Cli::try_parse_from(words).unwrap_err();
            assert_eq!(error.exit_code(), i32::from(crate::verdict::USAGE), "{words:?}");
        }
    }
}
