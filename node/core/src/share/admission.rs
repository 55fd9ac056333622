//! The events that come from the log: the two cursors advance, and open records are read or found missing.
//!
//! The caller has one read under way at a time, so the cursors stay as they are between the start of a read and its
//! result.

use super::{DelayedRecords, Now, RecordFacts, SharePartition, Stage};
use std::ops::Range;
use strandline_metadata::share::{Due, OpenState};
use strandline_record::Offset;

impl SharePartition {
    /// Number of records that the open list can still take.
    pub(super) fn room(&self) -> usize {
        self.rules.open_max.saturating_sub(self.entries.len() + self.early.len())
    }

    /// Sets the offsets that the group may see, and finishes the records below them.
    pub fn set_visible(&mut self, Range { start, end }: Range<Offset>) {
        self.end = end;
        let below: Vec<Offset> = self.entries.range(..start).map(|(offset, _)| *offset).collect();
        below.into_iter().for_each(|offset| self.found_missing(offset, true));
        self.forget_early_below(start);
        if self.cursor.next < start {
            self.counters.removed += start.0.abs_diff(self.cursor.next.0);
            (self.cursor.next, self.wants_save) = (start, true);
        }
        if self.cursor.delayed_from.is_some_and(|from| from < start) {
            self.cursor.delayed_from = Some(start);
            self.delayed.outdate();
        }
    }

    /// Finishes the visible records below `start`, which the group has finished in another cluster. A locked one
    /// stays with its worker. Unlike a reset, this leaves the records from `start` on as they are.
    pub fn raise_start(&mut self, start: Offset) {
        let start = start.min(self.end);
        let below: Vec<Offset> = self.entries.range(..start).map(|(offset, _)| *offset).collect();
        for offset in below {
            if !matches!(self.entries[&offset].stage, Stage::Locked(_) | Stage::Finished) {
                self.save_stage(offset, Stage::Finished, None);
            }
        }
        self.forget_early_below(start);
        self.cursor.next = self.cursor.next.max(start);
        if self.cursor.delayed_from.is_some_and(|from| from < start) {
            self.cursor.delayed_from = (start < self.cursor.next).then_some(start);
            // The next scan must not count the finished records as removed.
            self.delayed = DelayedRecords::new(&self.cursor);
        }
        self.request_save();
    }

    fn forget_early_below(&mut self, start: Offset) {
        while let Some(offset) = self.early.first().copied().filter(|offset| *offset < start) {
            self.early.remove(&offset);
            self.save_soon(offset);
        }
    }

    /// Number of records to admit so that `wanted` are available.
    pub fn lacking(&self, wanted: usize) -> usize {
        wanted.min(self.rules.locks_max).saturating_sub(self.readable()).min(self.room())
    }

    /// The offset at which [`SharePartition::admit`] continues, if it has a visible record and the list has
    /// room.
    pub fn unadmitted(&self) -> Option<Offset> {
        Some(self.cursor.next).filter(|next| *next < self.end && self.room() > 0)
    }

    /// Moves `next` over `records`, which are all that the group gets from there up to `end`. Stops when
    /// `most` of them are admitted, and returns their number. It does not look at the clock, so every leader
    /// decides alike.
    pub fn admit(
        &mut self,
        records: &mut dyn Iterator<Item = (Offset, RecordFacts)>,
        mut end: Offset,
        most: usize,
    ) -> usize {
        let from = self.cursor.next;
        let most = most.min(self.room());
        let mut admitted = 0;
        for (offset, facts) in records.filter(|(offset, _)| *offset >= from) {
            let due = facts.deliver_at_ms.map(|time_ms| Due { time_ms, offset });
            if let Some(due) = due.filter(|due| *due > self.cursor.due) {
                self.cursor.delayed_from.get_or_insert(offset);
                self.delayed.add(due);
            } else if admitted < most {
                self.open(offset, facts.deliver_at_ms, Some(facts));
                admitted += 1;
            } else {
                end = offset;
                break;
            }
        }
        self.cursor.next = end.max(from);
        // No acknowledgement may follow to save what was passed.
        self.wants_save |= admitted == 0 && end > from;
        admitted
    }

    /// Moves `due` over at most `most` passed records whose time has come, and returns their number.
    pub fn admit_due(&mut self, most: usize, now: Now) -> usize {
        let most = most.min(self.room());
        let mut admitted = 0;
        while admitted < most
            && let Some(due) = self.delayed.first().filter(|due| now.has_passed(due.time_ms))
        {
            self.cursor.due = due;
            self.delayed.remove_first(&mut self.cursor.delayed_from);
            if self.early.remove(&due.offset) {
                self.save_soon(due.offset);
            } else if !self.entries.contains_key(&due.offset) {
                // Progress that was set from outside may list it already.
                self.open(due.offset, Some(due.time_ms), None);
            }
            admitted += 1;
        }
        admitted += self.admit_after_jump(most - admitted, now);
        self.tick(now);
        admitted
    }

    fn open(&mut self, offset: Offset, not_before_ms: Option<i64>, facts: Option<RecordFacts>) {
        self.insert(offset, &OpenState { not_before_ms, ..OpenState::default() }, facts);
        self.changed.push(offset);
    }

    /// Whether a record has been admitted. `None` if that depends on its time, see
    /// [`SharePartition::due`].
    pub fn has_admitted(&self, offset: Offset) -> Option<bool> {
        if offset >= self.cursor.next {
            return Some(false);
        }
        let is_listed = self.entries.contains_key(&offset) || self.early.contains(&offset);
        (is_listed || self.cursor.delayed_from.is_none_or(|from| offset < from)).then_some(true)
    }

    /// The last delayed record that the cursor `due` has reached.
    pub fn due(&self) -> Due {
        self.cursor.due
    }

    /// The scan that `due` needs to go on: for the delayed records after a position, within some offsets.
    pub fn wanted_scan(&self) -> Option<(Due, Range<Offset>)> {
        let offsets = self.cursor.delayed_from.unwrap_or(self.cursor.next)..self.cursor.next;
        self.delayed.needs_scan().then_some((self.cursor.due, offsets))
    }

    /// Takes the result of that scan: the earliest records, and the number and the lowest offset of all.
    pub fn scanned(&mut self, earliest: Vec<Due>, count: u64, lowest: Option<Offset>) {
        self.counters.removed += self.delayed.count().saturating_sub(count);
        self.delayed = DelayedRecords::scanned(earliest, count);
        self.wants_save |= std::mem::replace(&mut self.cursor.delayed_from, lowest) != lowest;
    }

    /// The next open record whose key is unknown. None is delivered until it is read.
    pub fn unread(&self) -> Option<Offset> {
        self.order.unread.first().copied().filter(|offset| *offset < self.end)
    }

    /// The next open record to read beside the deliveries: one that was set aside, or the first for its age.
    pub fn wanted_probe(&self) -> Option<Offset> {
        let first = self
            .entries
            .first_key_value()
            .filter(|(_, it)| it.facts.is_none() && it.stage != Stage::Finished);
        self.set_aside().next().or(first.map(|(offset, _)| *offset)).filter(|offset| *offset < self.end)
    }

    /// Sets the records below an offset aside, because their reads fail. Zero ends that.
    pub fn set_readable_from(&mut self, offset: Offset) {
        self.readable_from = offset;
    }

    /// The records that would be available if they could be read.
    pub fn set_aside(&self) -> impl Iterator<Item = Offset> {
        self.ready.range(..self.readable_from).copied()
    }

    pub(super) fn readable(&self) -> usize {
        self.ready.len() - self.set_aside().count()
    }

    /// The lowest offset that has not been read.
    pub fn next_offset(&self) -> Offset {
        self.cursor.next
    }

    /// Counts offsets that `next` has passed, and whose records compaction had removed.
    pub fn passed_gaps(&mut self, count: u64) {
        self.counters.removed += count;
    }

    /// Takes the properties of an open record.
    pub fn read(&mut self, offset: Offset, mut facts: RecordFacts) {
        let Some(entry) = self.entries.get_mut(&offset).filter(|entry| entry.facts.is_none()) else { return };
        facts.key.take_if(|_| !self.rules.is_ordered);
        entry.facts = Some(facts);
        self.order.unread.remove(&offset);
        if let Some(key) = facts.key {
            self.order.open.insert((key, offset));
            if matches!(entry.stage, Stage::Locked(_)) {
                self.order.locked.insert((key, offset));
            }
            self.place(offset);
            self.place_key(key);
        }
    }

    /// Finishes an open record that was removed from the log, or else aborted. A locked one stays with its
    /// worker. One that is dead or awaits another delivery gets a letter.
    pub fn found_missing(&mut self, offset: Offset, was_removed: bool) {
        self.read(offset, RecordFacts { timestamp_ms: -1, ..RecordFacts::default() });
        let entry = self.entries.get(&offset).filter(|it| matches!(it.stage, Stage::Waiting | Stage::Idle));
        let Some(deliveries) = entry.map(|entry| entry.deliveries) else { return };
        self.counters.removed += u64::from(was_removed);
        if was_removed && deliveries > 0 && self.rules.has_letters {
            self.kill(offset, Stage::Dead("the record was deleted before its next delivery".into()));
        } else {
            self.save_stage(offset, Stage::Finished, None);
        }
    }
}
