//! Delayed records that were sent after a jump of all clocks.
//!
//! The producer of such a record has added its delay to the new time, so the record is due by that time, be it right or
//! wrong. The cursor `due` cannot admit it: it would pass older records that may not be due, and it never moves back.
//! So the record is opened ahead of the cursor, as if an operator had run it.

use super::operator::EARLY_MAX;
use super::{Now, RecordFacts, SharePartition};
use crate::clock::TOLERANCE_MS;
use strandline_metadata::share::{Due, OpenState};
use strandline_record::Offset;

/// Half of the smallest jump, which separates the timestamps of the old time from those of the new time.
const MARGIN_MS: i64 = TOLERANCE_MS / 2;

impl Now {
    /// Whether a record is delayed and was sent after a jump, perhaps one that this node has not heard of yet.
    pub fn may_follow_jump(self, facts: RecordFacts) -> bool {
        let is_ahead = facts.timestamp_ms > self.wall_ms.saturating_add(MARGIN_MS);
        facts.deliver_at_ms.is_some() && (is_ahead || self.follows_jump(facts.timestamp_ms))
    }

    fn follows_jump(self, timestamp_ms: i64) -> bool {
        self.jump.is_some_and(|jump| timestamp_ms >= jump.to_ms.saturating_sub(MARGIN_MS))
    }
}

impl SharePartition {
    /// Notes a record that [`SharePartition::admit`] has seen, and that [may follow a jump](Now::may_follow_jump).
    pub fn note_after_jump(&mut self, offset: Offset, facts: RecordFacts) {
        let Some(time_ms) = facts.deliver_at_ms else { return };
        self.after_jump.insert(Due { time_ms, offset }, facts.timestamp_ms);
        if self.after_jump.len() > EARLY_MAX {
            self.after_jump.pop_last();
        }
    }

    /// Whether a record is noted, and the limit allows opening it.
    pub(super) fn may_go_ahead(&self, due: Due) -> bool {
        self.after_jump.contains_key(&due) && self.early.len() < EARLY_MAX
    }

    /// Opens at most `most` of the noted records that are due by the new time, and returns their number.
    pub(super) fn admit_after_jump(&mut self, most: usize, now: Now) -> usize {
        let mut admitted = 0;
        // A record ahead of the cursor takes two places until it is finished.
        while admitted < most
            && self.room() >= 2
            && self.early.len() < EARLY_MAX
            && let Some((&due, &timestamp_ms)) = self.after_jump.first_key_value()
            && due.time_ms <= now.wall_ms
        {
            self.after_jump.pop_first();
            let is_waiting = due > self.cursor.due && self.has_admitted(due.offset).is_none();
            if is_waiting && now.follows_jump(timestamp_ms) {
                let state = OpenState { deliveries: OpenState::EARLY, ..OpenState::default() };
                self.insert(due.offset, &state, None);
                self.save_soon(due.offset);
                admitted += 1;
            }
        }
        admitted
    }
}
