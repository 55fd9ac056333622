//! Records that must not be lost.

use crate::log::{Log, Record};
use std::collections::BTreeSet;
use strandline_record::LeaderEpoch;

/// Records that were ever below the high watermark of a leader, that is visible and acknowledged. An unclean
/// election voids them: the records that its leader, or a later one, makes visible start a new history.
#[derive(Debug, Default)]
pub struct CommittedRecords {
    /// Start of the current history: its first leader had no records below.
    pub start: i64,
    pub records: Vec<Record>,
    /// Epoch of the unclean election that started the history, 0 for none.
    pub since: LeaderEpoch,
    /// Values of records that retention or DeleteRecords has deleted on some replica. Other replicas need not
    /// have them.
    deleted: BTreeSet<u64>,
}

impl CommittedRecords {
    pub fn end(&self) -> i64 {
        self.start + self.records.len() as i64
    }

    pub fn get(&self, offset: i64) -> Option<Record> {
        self.records.get(usize::try_from(offset - self.start).ok()?).copied()
    }

    /// A leader makes the records of `log` visible; `unclean_epoch` is the last unclean election agreed on.
    pub fn show(&mut self, log: &Log, unclean_epoch: LeaderEpoch) {
        let elsewhere = log.start > self.end() || log.end() < self.end();
        if self.since != unclean_epoch || elsewhere && self.may_begin_anywhere() {
            (self.start, self.since) = (log.start, unclean_epoch);
            self.records.clear();
        }
    }

    /// After an unclean election, no record is visible yet: a power loss may restore the old log of a replica
    /// that began again without a flush.
    pub fn may_begin_anywhere(&self) -> bool {
        self.since > LeaderEpoch(0) && self.records.is_empty()
    }

    /// A replica deletes below `to`.
    pub fn delete(&mut self, log: &Log, to: i64) {
        self.deleted.extend((log.start..to).filter_map(|offset| log.get(offset)).map(|record| record.value));
    }

    /// Whether a log that starts at `start` with these records has every committed record below `end`,
    /// deleted or not. That is nearly always so, which saves the slower comparison of single records.
    pub fn is_wholly_in(&self, start: i64, end: i64, records: &[Record]) -> bool {
        let skipped = usize::try_from(self.start - start).ok();
        let rest = skipped.and_then(|skipped| records.get(skipped..));
        self.end() <= end && rest.is_some_and(|rest| rest.starts_with(&self.records))
    }

    /// Records by offset that a replica must have whose log starts at `from`. Empty if all records below that
    /// were deleted.
    pub fn to_be_kept(&self, from: i64) -> impl Iterator<Item = (i64, Record)> {
        let kept = move |at: &(i64, Record)| at.0 >= from || !self.deleted.contains(&at.1.value);
        let all = self.records.iter().enumerate().map(|(at, record)| (self.start + at as i64, *record));
        all.filter(kept)
    }
}
