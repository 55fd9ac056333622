//! The invariants of a log's state, as assertions.

use super::{LogState, LogStatus};

impl LogState {
    /// Checks the invariants in the heads of the crate, of [`super`] and of [`crate::damage`]. Release builds check only
    /// the first few. Without damaged ranges it looks only at the ends of the log; each checkpoint checks all segments.
    pub fn check_invariants(&self) {
        if self.status == LogStatus::Deleted {
            return;
        }
        assert!(self.start <= self.end, "the log starts at or before its end");
        assert!(self.compacted_to <= self.end, "nothing is compacted beyond the log end");
        assert!(self.transactions.decided_to <= self.end, "nothing is decided beyond the log end");
        assert!(
            self.ends_whole || self.lost_end_mark.is_some(),
            "a log that may have lost its end is marked"
        );
        if !cfg!(debug_assertions) {
            return;
        }
        assert!(self.flushed <= self.end, "nothing is flushed beyond the log end");
        assert!(self.epochs.is_sound(self.end), "epochs increase, and begin in the log");
        let mut segments = self.segments.iter().filter(|segment| segment.bytes > 0);
        match segments.clone().next() {
            Some(first) => {
                assert!((first.base..first.end).contains(&self.start), "the first segment holds the start")
            }
            None => assert_eq!(self.start, self.end, "a log without segments is empty"),
        }
        if let Some(last) = segments.next_back() {
            assert!(last.is_sound() && last.end == self.end, "the last segment ends with the log");
            let follows = segments.next_back().is_none_or(|before| before.closed && before.end == last.base);
            assert!(follows, "a segment continues a closed one");
        }
        assert!(
            self.damage.is_sound(self.segments.iter()),
            "damaged ranges lie in segments: {:?}",
            self.damage
        );
        if let Some(active) = self.active() {
            assert!(active.number < self.next_number, "numbers of files never repeat");
            assert!(self.damage.of(active).is_empty(), "a segment with a damaged range is closed");
            let is_indexed = self
                .append_state
                .as_ref()
                .is_none_or(|append_state| append_state.index.covered() == active.bytes);
            assert!(is_indexed, "the index covers the active segment");
        }
        let is_whole = self.append_state.as_ref().is_none_or(|append_state| append_state.skipped.is_empty());
        assert!(is_whole || !self.damage.ranges.is_empty(), "state is built again after the repair");
    }
}
