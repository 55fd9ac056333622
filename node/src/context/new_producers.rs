//! Distinguishes the producers that have started in the last minutes from older ones. The cluster assigns their ids in
//! ascending order, so one id separates them.

use parking_lot::Mutex;
use std::collections::VecDeque;

/// Age below which a producer is new. A log remembers a producer for twice as long, even if its table is full.
const NEW_MS: u64 = 300_000;
/// Shortest time between two marks, which bounds their number.
const MARK_INTERVAL_MS: u64 = 10_000;

/// The recent history of the next producer id, as this node has seen it.
#[derive(Debug, Default)]
pub struct NewProducers(Mutex<History>);

#[derive(Debug, Default)]
struct History {
    /// `None` before the first image.
    next_id: Option<i64>,
    /// The oldest first.
    marks: VecDeque<Mark>,
}

/// The ids from `first_id` on were given out at `at_ms` or later.
#[derive(Debug)]
struct Mark {
    at_ms: u64,
    first_id: i64,
}

impl NewProducers {
    /// Notes the next producer id of an image.
    pub fn note(&self, next_id: i64, now_ms: u64) {
        let mut history = self.0.lock();
        let Some(first_id) = history.next_id.replace(next_id).filter(|before| *before != next_id) else {
            return;
        };
        history.marks.retain(|mark| mark.age_ms(now_ms) < NEW_MS);
        if history.marks.back().is_none_or(|mark| mark.age_ms(now_ms) >= MARK_INTERVAL_MS) {
            history.marks.push_back(Mark { at_ms: now_ms, first_id });
        }
    }

    /// Returns the id from which all producers are new.
    pub fn first_id(&self, now_ms: u64) -> i64 {
        let history = self.0.lock();
        let oldest = history.marks.iter().find(|mark| mark.age_ms(now_ms) < NEW_MS);
        oldest.map(|mark| mark.first_id).or(history.next_id).unwrap_or(i64::MAX)
    }
}

impl Mark {
    fn age_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.at_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_producer_is_new_for_five_minutes_also_after_a_quiet_day() {
        const DAY_MS: u64 = 86_400_000;
        let producers = NewProducers::default();
        producers.note(5, 0);
        assert_eq!(producers.first_id(0), 5);
        producers.note(6, DAY_MS);
        producers.note(7, DAY_MS + MARK_INTERVAL_MS);
        let first_ids =
            [NEW_MS - 1, NEW_MS, 2 * NEW_MS].map(|later_ms| producers.first_id(DAY_MS + later_ms));
        assert_eq!(first_ids, [5, 6, 7]);
    }
}
