//! A search for the highest rate that holds. Pure: it names a rate, is told the result, and names the next
//! one.
//!
//! ```text
//!  first holds:  ×2, ×2, … until one fails ─┐
//!  first fails:  ÷2, ÷2, … until one holds ─┴▶ halve the gap between them until that is less than PRECISION
//! ```

/// The search ends when the lowest rate that failed exceeds the highest one that held by less than this
/// share.
const PRECISION: f64 = 0.05;
/// Maximum number of steps, however the system behaves.
const STEPS_MAX: u32 = 24;
/// Lowest rate that is tried, in requests per second.
const RATE_MIN: f64 = 1.0;

/// The state of a search.
#[derive(Clone, Debug)]
pub struct Search {
    next: f64,
    held: Option<f64>,
    failed: Option<f64>,
    most: f64,
    steps: u32,
}

impl Search {
    /// Begins at `first` requests per second, and tries nothing above `most`.
    pub fn new(first: f64, most: f64) -> Search {
        Search { next: first.min(most), held: None, failed: None, most, steps: 0 }
    }

    /// Returns the next rate to try, or `None` if the search is over.
    pub fn next(&self) -> Option<f64> {
        let open = match (self.held, self.failed) {
            (Some(held), Some(failed)) => failed - held > held * PRECISION,
            (Some(held), None) => held < self.most,
            (None, Some(failed)) => failed > RATE_MIN,
            (None, None) => true,
        };
        (open && self.steps < STEPS_MAX).then_some(self.next)
    }

    /// Takes the result of the rate that [`next`](Search::next) returned.
    pub fn record(&mut self, holds: bool) {
        self.steps += 1;
        if holds {
            self.held = Some(self.next);
        } else {
            self.failed = Some(self.next);
        }
        self.next = match (self.held, self.failed) {
            (Some(held), Some(failed)) => round((held + failed) / 2.0),
            (Some(held), None) => (held * 2.0).min(self.most),
            (None, _) => (self.next / 2.0).max(RATE_MIN),
        };
    }

    /// The highest rate that held.
    pub fn held(&self) -> Option<f64> {
        self.held
    }
}

/// Rounds to whole requests per second where that is precise enough.
fn round(rate: f64) -> f64 {
    if rate >= 100.0 { rate.round() } else { rate }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Searches a system that holds up to `limit`. Returns the rates that were tried, and the result.
    fn search(first: f64, limit: f64) -> (Vec<f64>, Option<f64>) {
        let mut search = Search::new(first, 1e6);
        let mut tried = Vec::new();
        while let Some(rate) = search.next() {
            tried.push(rate);
            search.record(rate <= limit);
        }
        (tried, search.held())
    }

    #[test]
    fn it_doubles_then_halves_what_lies_between() {
        let (tried, found) = search(1000.0, 5100.0);
        assert_eq!(tried, [1000.0, 2000.0, 4000.0, 8000.0, 6000.0, 5000.0, 5500.0, 5250.0]);
        assert_eq!(found, Some(5000.0));
        let (tried, found) = search(1000.0, 300.0);
        assert_eq!(tried[..3], [1000.0, 500.0, 250.0]);
        assert!(found.is_some_and(|found| (250.0..=300.0).contains(&found)));
    }

    #[test]
    fn without_a_failure_the_search_ends_at_the_maximum_and_without_a_success_it_finds_no_limit() {
        let (tried, found) = search(8.0, 0.0);
        assert_eq!((tried.last(), found), (Some(&1.0), None));
        assert_eq!(search(1000.0, f64::MAX).1, Some(1e6));
    }

    proptest! {
        #[test]
        fn the_limit_is_found_to_its_precision(first in 1.0_f64..100_000.0, limit in 10.0_f64..500_000.0) {
            let (tried, found) = search(first, limit);
            let found = found.expect("some rate holds");
            prop_assert!(found <= limit && found >= limit / (1.0 + 2.0 * PRECISION), "{found} of {limit}: {tried:?}");
        }

        #[test]
        fn it_ends_however_the_system_behaves(verdicts in proptest::collection::vec(any::<bool>(), 64)) {
            let mut search = Search::new(1000.0, 1e6);
            let taken = verdicts.into_iter().take_while(|holds| {
                let open = search.next().is_some();
                if open { search.record(*holds) }
                open
            });
            prop_assert!(taken.count() <= STEPS_MAX as usize);
        }
    }
}
