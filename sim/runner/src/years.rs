//! The command `years`: one walk of [`strandline_walks::years`], its report and its plot.

use super::cli::Years;
use super::stopwatch::{Stopwatch, cpu_time};
use super::verdict::Verdict;
use super::{COMMIT, print_line, write_file};
use std::io;
use strandline_walks::years::{self, Rule, Shape};

/// Runs the walk, and prints its report.
///
/// # Errors
/// There are more racks than nodes, or the output or the plot cannot be written.
pub fn walk(options: &Years) -> io::Result<Verdict> {
    if let Some(racks) = options.racks.filter(|racks| *racks > options.nodes) {
        let nodes = options.nodes;
        return Err(io::Error::other(format!(
            "{nodes} nodes cannot fill {racks} racks; raise --nodes or lower --racks"
        )));
    }
    if let Some(path) = &options.plot {
        // Reports a wrong path at once, and not after a walk of several minutes.
        write_file(path, "")?;
    }
    let shape = Shape {
        seed: options.seed,
        nodes: options.nodes.into(),
        racks: options.racks.map(usize::from),
        partitions: options.partitions as usize,
        days: options.days.into(),
    };
    let stopwatch = Stopwatch::start();
    let mut printed = Ok(());
    let report = years::walk(shape, &mut |episode| {
        if options.events && printed.is_ok() {
            printed = print_line(&episode.to_string());
        }
    });
    printed?;
    if let Some(path) = &options.plot {
        write_file(path, &report.plot())?;
    }
    print_line(&report.to_string())?;
    let seconds = cpu_time(std::process::id()).unwrap_or_else(|| stopwatch.elapsed()).as_secs_f64();
    print_line(&format!("The walk took {seconds:.1} s of one core, with commit {COMMIT}."))?;
    Ok(verdict(report.worst_rule()))
}

/// The verdict on a walk in which this was the most important broken rule.
pub fn verdict(worst_rule: Option<Rule>) -> Verdict {
    match worst_rule {
        None => Verdict::Fine,
        Some(Rule::NoPanic) => Verdict::Crash,
        Some(Rule::Rest) => Verdict::Liveness,
        Some(_) => Verdict::Safety,
    }
}
