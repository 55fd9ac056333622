//! The recent values of one topic or group, for its charts. Pure.

use std::collections::VecDeque;

/// Time that the charts cover.
pub(super) const HISTORY_MS: i64 = 300_000;

/// Values with the times since which they hold. Only changes are stored, so an idle topic or group has one entry.
#[derive(Debug, Default)]
pub(super) struct Series<T> {
    changes: VecDeque<(i64, T)>,
}

impl<T: Copy + PartialEq> Series<T> {
    pub(super) fn record(&mut self, wall_ms: i64, value: T) {
        // The clock may have been set back.
        self.changes.retain(|(since, _)| *since < wall_ms);
        if self.changes.back().is_none_or(|(_, last)| *last != value) {
            self.changes.push_back((wall_ms, value));
        }
        while self.changes.get(1).is_some_and(|(since, _)| *since <= wall_ms - HISTORY_MS) {
            self.changes.pop_front();
        }
    }

    /// Returns the value at a time, or `None` if the series began later.
    pub(super) fn at(&self, wall_ms: i64) -> Option<T> {
        self.changes.iter().rfind(|(since, _)| *since <= wall_ms).map(|(_, value)| *value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_changes_are_stored() {
        let mut series = Series::default();
        for minute in 0..20_i64 {
            series.record(minute * 60_000, minute.min(16));
        }
        assert_eq!(series.changes.len(), 3);
        assert_eq!([13, 14, 19].map(|minute| series.at(minute * 60_000)), [None, Some(14), Some(16)]);
    }
}
