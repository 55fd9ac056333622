//! The delayed records that the cursor `next` has passed and the cursor `due` has not reached.
//!
//! A million waiting records must not be open entries, so progress has this second cursor. Moving `next` passes the
//! records after `due`, without a look at the clock. Moving `due` admits the earliest passed record whose time has
//! come. The earliest ones are in memory, and the `.due` files lead to the next ones. Times follow the cluster's clock,
//! so a leader whose own clock is wrong goes on.
//!
//! A record that an operator settles before its time is listed with the bit `OpenState::EARLY`, even when it is
//! finished. `due` removes the mark when it arrives there, instead of admitting the record.

use std::collections::BTreeSet;
use strandline_metadata::share::{Due, ShareCursor};
use strandline_record::Offset;

/// Most delayed records of a group and partition in memory. The log is scanned for the next ones.
pub const UPCOMING_MAX: usize = 65_536;

#[derive(Clone, Debug, Default)]
pub(super) struct DelayedRecords {
    /// The earliest of them, without gaps.
    upcoming: BTreeSet<Due>,
    /// The number of the others.
    later: u64,
    /// Whether the fields above may differ from the log.
    is_outdated: bool,
    /// Records taken since the lowest offset was last computed.
    taken: usize,
}

impl DelayedRecords {
    pub fn new(cursor: &ShareCursor) -> Self {
        DelayedRecords { is_outdated: cursor.delayed_from.is_some(), ..DelayedRecords::default() }
    }

    /// The result of a scan that found `count` records.
    pub fn scanned(earliest: Vec<Due>, count: u64) -> Self {
        let later = count.saturating_sub(earliest.len() as u64);
        DelayedRecords { upcoming: earliest.into_iter().collect(), later, ..DelayedRecords::default() }
    }

    pub fn count(&self) -> u64 {
        self.upcoming.len() as u64 + self.later
    }

    /// Counts the records in memory whose time is at most `time_ms`.
    pub fn due_by(&self, time_ms: i64) -> u64 {
        self.upcoming.iter().take_while(|due| due.time_ms <= time_ms).count() as u64
    }

    /// The records in memory, earliest first.
    pub fn upcoming(&self) -> impl Iterator<Item = Due> {
        self.upcoming.iter().copied()
    }

    pub fn outdate(&mut self) {
        self.is_outdated = true;
    }

    pub fn needs_scan(&self) -> bool {
        self.is_outdated || (self.upcoming.is_empty() && self.later > 0)
    }

    pub fn first(&self) -> Option<Due> {
        self.upcoming.first().copied().filter(|_| !self.is_outdated)
    }

    pub fn add(&mut self, due: Due) {
        if self.later > 0 && self.upcoming.last().is_none_or(|last| due > *last) {
            self.later += 1;
            return;
        }
        self.upcoming.insert(due);
        if self.upcoming.len() > UPCOMING_MAX {
            self.upcoming.pop_last();
            self.later += 1;
        }
    }

    /// Removes the first record. Raises `lowest` to the lowest remaining offset, so rarely that the cost is
    /// constant.
    pub fn remove_first(&mut self, lowest: &mut Option<Offset>) {
        self.upcoming.pop_first();
        self.taken += 1;
        if self.later == 0 && self.taken * 64 >= self.upcoming.len() {
            *lowest = self.upcoming.iter().map(|due| due.offset).min();
            self.taken = 0;
        }
    }
}
