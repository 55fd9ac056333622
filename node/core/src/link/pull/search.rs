//! The comparison of two logs, one fetch at a time: first their tails and, if those differ, a binary search for the
//! first difference.
//!
//! Two logs that diverged at some offset differ nearly everywhere after it, so equal records at a probe vouch for all
//! offsets below. A coincidence can only leave the result too high, and the join after the cut compares again.

use strandline_record::Offset;

/// Result of comparing both logs from the offset that was fetched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ComparisonResult {
    /// No difference was found below this offset.
    pub upto: Offset,
    /// Both sides have an equal record below `upto`. Fillers and compacted ranges prove nothing.
    pub has_equal: bool,
    /// The logs differ at `upto`.
    pub differs: bool,
}

/// Outcome of a [`Search`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Same,
    /// The logs differ from `at` on. `related` says whether an equal record was found.
    Diverged {
        at: Offset,
        related: bool,
    },
}

/// The offsets from `low` up to `high` are undecided. Those from `high` up to `difference` showed no difference.
#[derive(Clone, Copy, Debug)]
pub(super) struct Search {
    low: Offset,
    high: Offset,
    /// Offset at which the present probe began.
    probe: Offset,
    position: Offset,
    /// The lowest known difference; `None` while the tails are compared.
    difference: Option<Offset>,
    related: bool,
}

impl Search {
    /// Compares all offsets from `tail` up to `end`. Nothing below `floor` can be compared.
    pub fn of_tail(floor: Offset, tail: Offset, end: Offset) -> Self {
        let probe = tail.max(floor);
        Search { low: floor, high: end, probe, position: probe, difference: None, related: false }
    }

    /// Looks for the first difference of logs that are known to differ at `difference`.
    pub fn below(floor: Offset, difference: Offset) -> Self {
        let mut search = Search { difference: Some(difference), ..Search::of_tail(floor, floor, difference) };
        search.halve();
        search
    }

    /// The offset from which to compare next.
    pub fn position(&self) -> Offset {
        self.position
    }

    /// The offset below which to compare.
    pub fn limit(&self) -> Offset {
        self.high
    }

    /// Records the result of a comparison.
    pub fn compared(&mut self, compared: ComparisonResult) {
        let ComparisonResult { upto, has_equal, differs } = compared;
        self.related |= has_equal;
        if differs && upto < self.high {
            self.difference = Some(upto);
            self.high = if has_equal { self.low } else { self.probe };
            return self.halve();
        }
        self.position = self.position.max(upto);
        match self.difference {
            Some(_) if has_equal => self.low = self.position,
            Some(_) if self.position >= self.high => self.high = self.probe,
            _ => return,
        }
        self.halve();
    }

    /// The outcome, once nothing is left to compare.
    pub fn verdict(&self) -> Option<Verdict> {
        match self.difference {
            None => (self.position >= self.high).then_some(Verdict::Same),
            Some(at) => (self.low >= self.high).then_some(Verdict::Diverged { at, related: self.related }),
        }
    }

    fn halve(&mut self) {
        self.probe = self.low.plus((self.high.get() - self.low.get()).max(0) / 2);
        self.position = self.probe;
    }
}
