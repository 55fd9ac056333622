//! The command `histories`: runs the small clusters of [`strandline_walks::histories`] and checks their outcomes.

use super::cli::Histories;
use super::verdict::Verdict;
use super::{COMMIT, print_line, years};
use std::io;
use strandline_walks::histories::{self, Report, STARTS};

/// Events in a random history.
const RANDOM_EVENTS: usize = 40;

/// Plays the histories, and prints a report for each start and one for the random ones.
///
/// # Errors
/// The output cannot be written.
pub fn play(options: &Histories) -> io::Result<Verdict> {
    let mut all = Report::default();
    for start in STARTS.iter().filter(|_| options.events > 0) {
        let report = histories::explore(start, options.events.into());
        print_line(&format!("{start:<6}  {report}"))?;
        all.merge(report);
    }
    let mut random = Report::default();
    for number in 0..options.seeds {
        random.merge(histories::wander(options.from.wrapping_add(number), RANDOM_EVENTS));
    }
    print_line(&format!("random  {random}"))?;
    all.merge(random);
    print_line(&format!("{} histories in all, with commit {COMMIT}.", all.histories))?;
    Ok(years::verdict(all.broken_rules.keys().next().copied()))
}
