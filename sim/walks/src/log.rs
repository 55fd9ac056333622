//! Log of a replica, and the part of it that is on disk.

use strandline_core::partition::{EpochEnd, FlushToken};
use strandline_record::{LeaderEpoch, Offset};

/// `value` is unique to the append, so equal records are the same record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record {
    pub epoch: LeaderEpoch,
    pub value: u64,
}

#[derive(Clone, Debug, Default)]
pub struct Log {
    pub start: i64,
    records: Vec<Record>,
    /// Epoch of the last record if deletion has emptied the log, as the storage's epoch cache keeps it.
    kept_epoch: Option<LeaderEpoch>,
    /// All records below are on disk as they are here, unless `old` is set.
    pub durable: i64,
    pub flushes: Vec<Flush>,
    /// Set while the disk still has a different log, because this one began again or was deleted beyond its
    /// flushed end.
    pub old: Option<Old>,
    /// Number of times that happened.
    beginnings: u64,
    /// Number of flushes begun, and the last one that has ended. They go to one journal, so a flush that ends
    /// after its successor changes nothing.
    begun: u64,
    ended: u64,
}

#[derive(Clone, Debug)]
pub struct Old {
    pub start: i64,
    records: Vec<Record>,
}

impl Old {
    pub fn records(&self) -> &[Record] {
        &self.records
    }

    pub fn end(&self) -> i64 {
        self.start + self.records.len() as i64
    }
}

/// A flush in progress, with the records that it will have written.
#[derive(Clone, Debug)]
pub struct Flush {
    pub token: FlushToken,
    start: i64,
    records: Vec<Record>,
    beginnings: u64,
    number: u64,
}

impl Flush {
    pub fn end(&self) -> i64 {
        self.start + self.records.len() as i64
    }
}

impl Log {
    pub fn end(&self) -> i64 {
        self.start + self.records.len() as i64
    }

    pub fn get(&self, offset: i64) -> Option<Record> {
        self.records.get(usize::try_from(offset - self.start).ok()?).copied()
    }

    pub fn records(&self) -> &[Record] {
        &self.records
    }

    /// Returns `count` records from `from`, all of which the log must have.
    pub fn between(&self, from: i64, count: i64) -> &[Record] {
        let skipped = (from - self.start) as usize;
        &self.records[skipped..skipped + count as usize]
    }

    pub fn append(&mut self, record: Record) {
        self.kept_epoch = None;
        self.records.push(record);
    }

    pub fn from(&self, offset: i64, at_most: usize) -> Vec<Record> {
        let skip = usize::try_from(offset - self.start).expect("within the log");
        self.records.iter().skip(skip).take(at_most).copied().collect()
    }

    pub fn last_epoch(&self) -> Option<LeaderEpoch> {
        self.records.last().map(|record| record.epoch).or(self.kept_epoch)
    }

    pub fn truncate(&mut self, end: i64) {
        self.records.truncate(usize::try_from(end - self.start).expect("within the log"));
        self.durable = self.durable.min(end);
    }

    pub fn reset(&mut self, start: i64) {
        self.begins_anew();
        self.records.clear();
        (self.start, self.durable, self.kept_epoch) = (start, start, None);
    }

    /// From now on `durable` does not describe the disk until a flush that begins later has ended.
    fn begins_anew(&mut self) {
        let on_disk = self.records[..(self.durable - self.start) as usize].to_vec();
        self.old.get_or_insert(Old { start: self.start, records: on_disk });
        self.beginnings += 1;
    }

    /// Restores the old log after a power loss before the new one was on disk.
    pub fn back_to(&mut self, old: Old) {
        let durable = old.end();
        let Old { start, records } = old;
        let Log { beginnings, begun, ended, .. } = *self;
        *self = Log { start, records, durable, beginnings, begun, ended, ..Log::default() };
    }

    pub fn delete_below(&mut self, start: i64) {
        if start > self.durable {
            self.begins_anew();
        }
        let kept_epoch = self.last_epoch().filter(|_| start == self.end());
        let gone = usize::try_from(start - self.start).expect("the log start only rises");
        self.records.drain(..gone);
        self.start = start;
        self.kept_epoch = kept_epoch;
        self.durable = self.durable.max(start);
    }

    /// Result of the epoch cache: the largest epoch at or below `epoch`, and where it ends.
    pub fn end_of_epoch(&self, epoch: LeaderEpoch) -> EpochEnd {
        if self.records.is_empty() {
            return Some((self.kept_epoch.filter(|kept| *kept <= epoch)?, Offset(self.start)));
        }
        let upto = self.records.iter().rposition(|record| record.epoch <= epoch)?;
        Some((self.records[upto].epoch, Offset(self.start + upto as i64 + 1)))
    }

    pub fn start_flush(&mut self, token: FlushToken) {
        let start = self.start;
        let records = self.records.clone();
        let beginnings = self.beginnings;
        self.begun += 1;
        self.flushes.push(Flush { token, start, records, beginnings, number: self.begun });
    }

    /// Afterwards the disk has the records that are in the log *and* were in it when the flush began. Returns
    /// true if these are fewer than the flush covered.
    pub fn finish_flush(&mut self, index: usize) -> (Flush, bool) {
        let flush = self.flushes.remove(index);
        if flush.beginnings == self.beginnings {
            self.old = None;
        } else if let Some(old) = &mut self.old
            && self.ended < flush.number
        {
            *old = Old { start: flush.start, records: flush.records.clone() };
        }
        self.ended = self.ended.max(flush.number);
        let mut upto = self.start.max(flush.start);
        while upto < flush.end().min(self.end())
            && self.get(upto) == flush.records.get((upto - flush.start) as usize).copied()
        {
            upto += 1;
        }
        self.durable = self.durable.max(upto.min(self.end()));
        let late = upto < flush.end();
        (flush, late)
    }
}
