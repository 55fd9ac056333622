//! Records that a group has read, counted once each, however often they are delivered. Pure.
//!
//! After a rebalance or a crash, a group continues at its last committed offset and reads some records again
//! (at-least-once delivery). After a replay it reads records again on purpose. In both cases the offsets tell
//! which records are new.
//!
//! Invariant: `next` never decreases; `at` does when the reader goes back.

use std::collections::BTreeMap;

/// The records of one group.
#[derive(Debug, Default)]
pub(super) struct ReadTracker {
    partitions: BTreeMap<i32, Reader>,
    read: u64,
    repeated: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Reader {
    /// Offset after the last record that was counted.
    next: i64,
    /// Offset after the last record that was read.
    at: i64,
}

impl ReadTracker {
    /// Counts a record. Returns true if it was not read before.
    pub(super) fn take(&mut self, partition: i32, offset: i64) -> bool {
        let reader = self.partitions.entry(partition).or_default();
        self.read += 1;
        reader.at = offset + 1;
        let new = offset >= reader.next;
        if new {
            reader.next = offset + 1;
        } else {
            self.repeated += 1;
        }
        new
    }

    /// Number of records read, including repeated ones.
    pub(super) fn read(&self) -> u64 {
        self.read
    }

    /// Number of records that had been read before.
    pub(super) fn repeated(&self) -> u64 {
        self.repeated
    }

    /// Number of records between the reader's position and `ends` (exclusive). In partitions of which nothing
    /// was read, the position is the committed offset, or else 0.
    pub(super) fn lag(&self, ends: &BTreeMap<i32, i64>, committed: &BTreeMap<i32, i64>) -> u64 {
        let behind = |(partition, end): (&i32, &i64)| {
            let at = self.partitions.get(partition).map(|reader| reader.at);
            let at = at.or_else(|| committed.get(partition).copied()).unwrap_or(0);
            u64::try_from(end - at).unwrap_or(0)
        };
        ends.iter().map(behind).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_records_are_recognised() {
        let mut tracker = ReadTracker::default();
        let new: Vec<bool> =
            [(0, 5), (0, 6), (1, 0), (0, 5), (0, 6), (0, 9)].map(|(p, o)| tracker.take(p, o)).into();
        assert_eq!(new, [true, true, true, false, false, true]);
        assert_eq!((tracker.read(), tracker.repeated()), (6, 2));
    }

    #[test]
    fn lag_grows_when_the_reader_goes_back() {
        let mut tracker = ReadTracker::default();
        let ends = BTreeMap::from([(0, 100), (1, 50), (2, 10)]);
        assert_eq!(tracker.lag(&ends, &BTreeMap::from([(1, 50)])), 110);
        tracker.take(0, 89);
        assert_eq!(tracker.lag(&ends, &BTreeMap::from([(0, 0), (1, 45)])), 10 + 5 + 10);
        tracker.take(0, 19);
        assert_eq!(tracker.lag(&BTreeMap::from([(0, 100)]), &BTreeMap::new()), 80);
        // The end offset is older than the read position.
        tracker.take(0, 100);
        assert_eq!(tracker.lag(&BTreeMap::from([(0, 100)]), &BTreeMap::new()), 0);
    }
}
