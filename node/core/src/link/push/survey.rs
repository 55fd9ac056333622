//! Comparing the end of the remote log with the local one, before the way back continues.
//!
//! A leader that knows how far the logs are equal compares the rest. A new one looks back until it has seen two batches
//! of the link's producer, or has reached the offset at which the topic opened. The earlier of the two was at its offset
//! when the later one was sent, so nothing before it needs a look.

use bytes::Bytes;
use std::collections::BTreeSet;
use strandline_record::{
    BatchHeader, BatchIter, CommittedBatches, ComparisonRules, Offset, ProducerId, ProducerStamp,
    TimestampType, compare_records, sequence_plus,
};

/// Offsets that are looked at if the other side has lost records from before the cutover.
const LOOK_BACK_AFTER_LOSS: i64 = 1024;
/// Factor by which each step back is longer than the one before.
const LOOK_BACK_GROWTH: i64 = 8;

/// The local log at the offset that a [`Survey`] has asked for.
#[derive(Clone, Copy, Debug)]
pub enum LocalLog<'a> {
    /// It begins later, at this offset.
    Deleted(Offset),
    /// Its committed records from that offset on; they cover at least one offset.
    Records { batches: &'a CommittedBatches, is_compacted: bool },
    /// It ends at that offset or before.
    Ended,
}

/// The two logs differ, so that no further record can get its offset in the remote one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Divergence {
    /// An offset at which they differ; there may be earlier ones.
    pub offset: Offset,
    /// The number of records of other writers that the survey has seen from that offset on.
    pub strays: u64,
}

/// The result of a survey that found no difference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SurveyResult {
    /// The logs are equal up to this offset, at which the copy continues.
    pub end: Offset,
    /// The stamp that follows the last batch of the link's producer, if the survey has seen one.
    pub next: Option<ProducerStamp>,
    /// Whether it has searched for that batch.
    pub has_looked_back: bool,
}

/// One comparison of the two logs. The caller reads both logs at [`Survey::wanted`] and calls [`Survey::take`], until
/// nothing is wanted.
#[derive(Debug)]
pub struct Survey {
    writer: ProducerId,
    opened_at: Offset,
    end: Offset,
    has_looked_back: bool,
    /// The lowest offset to look at.
    floor: Offset,
    /// The start of the present look, or of the batch that holds it.
    start: Offset,
    next: Offset,
    /// The distance from `start` to the start of the next look.
    step: i64,
    /// Batches of the link's producer in the present look, and the stamp after the last of them.
    written: u32,
    stamp: Option<ProducerStamp>,
}

impl Survey {
    /// Begins a survey of the remote log, whose high watermark is `end`. `equal_to` is the offset up to which this
    /// leader has found the logs equal.
    pub fn new(writer: ProducerId, opened_at: Offset, equal_to: Option<Offset>, end: Offset) -> Self {
        let equal_to = equal_to.filter(|equal_to| *equal_to <= end);
        let lowest =
            if end >= opened_at { opened_at } else { end.plus(-LOOK_BACK_AFTER_LOSS).max(Offset::ZERO) };
        let start = equal_to.unwrap_or(end.plus(-1).max(lowest));
        let floor = equal_to.unwrap_or(lowest);
        let has_looked_back = equal_to.is_none();
        Survey {
            writer,
            opened_at,
            end,
            has_looked_back,
            floor,
            start,
            next: start,
            step: 1,
            written: 0,
            stamp: None,
        }
    }

    /// The offset at which to read both logs; `None` if the survey is complete.
    pub fn wanted(&mut self) -> Option<Offset> {
        if self.next >= self.end && self.written < 2 && self.start > self.floor {
            self.start = Offset(self.start.get().saturating_sub(self.step)).max(self.floor);
            self.step = self.step.saturating_mul(LOOK_BACK_GROWTH);
            (self.next, self.written) = (self.start, 0);
        }
        (self.next < self.end).then_some(self.next)
    }

    /// Records that the remote log begins at `log_start`, after a fetch was out of range.
    pub fn begins_at(&mut self, log_start: Offset) {
        self.floor = self.floor.max(log_start.min(self.end));
        (self.start, self.next) = (self.start.max(self.floor), self.next.max(self.floor));
    }

    /// Compares the logs from the wanted offset on. `fetched` are the bytes of the response, and `remote` its committed
    /// records, which cover at least one offset.
    pub fn take(
        &mut self,
        fetched: &[u8],
        remote: &CommittedBatches,
        local: LocalLog<'_>,
    ) -> Result<(), Divergence> {
        let headers = || BatchIter::new(fetched).flatten().map(|(header, _)| header);
        let (local_end, difference) = match local {
            LocalLog::Deleted(log_start) => (log_start, None),
            LocalLog::Ended => (self.next, Some(self.next)),
            LocalLog::Records { batches, is_compacted } => {
                (batches.end(), self.difference(batches, remote, headers().collect(), is_compacted))
            }
        };
        if let Some(offset) = difference {
            let strays = strays_in(fetched, remote, self.writer).filter(|(it, _)| it.next_offset() > offset);
            let strays = strays.map(|(it, _)| u64::from(it.count().unsigned_abs())).sum();
            return Err(Divergence { offset, strays });
        }
        let covered = remote.end().min(local_end).min(self.end);
        for header in headers().filter(|header| (self.next..covered).contains(&header.last_offset())) {
            self.start = self.start.min(header.base_offset());
            if let (true, Some(stamp), Some(last)) =
                (is_of(&header, self.writer), header.producer(), header.last_sequence())
            {
                self.written = self.written.saturating_add(1);
                self.stamp = Some(ProducerStamp { base_sequence: sequence_plus(last, 1), ..stamp });
            }
        }
        self.next = covered;
        Ok(())
    }

    /// The result, once nothing is wanted.
    pub fn finish(&self) -> SurveyResult {
        SurveyResult { end: self.end, next: self.stamp, has_looked_back: self.has_looked_back }
    }

    fn difference(
        &self,
        local: &CommittedBatches,
        remote: &CommittedBatches,
        headers: Vec<BatchHeader>,
        compacted: bool,
    ) -> Option<Offset> {
        let ignores_timestamps =
            headers.iter().any(|header| header.timestamp_type() == TimestampType::LogAppendTime);
        let compared = compare_records(local, remote, ComparisonRules { compacted, ignores_timestamps });
        let differing = compared.difference.map(|difference| difference.offset);
        if compared.passed_over == 0 {
            return differing;
        }
        // Compaction explains a missing record in the link's own batches, but neither a stray nor a marker too many.
        let offsets =
            |side: &CommittedBatches| side.records().map(|record| record.offset).collect::<BTreeSet<_>>();
        let one_sided: BTreeSet<Offset> = &offsets(local) ^ &offsets(remote);
        let judged = compared.start.max(self.opened_at)..compared.end;
        let others = headers.iter().filter(|header| !is_of(header, self.writer) && !header.is_filler());
        let unexplained =
            others.flat_map(|header| one_sided.range(header.base_offset()..=header.last_offset()));
        unexplained.copied().find(|offset| judged.contains(offset)).into_iter().chain(differing).min()
    }
}

/// Returns those batches of `committed` whose records `writer` has not written. `fetched` are the bytes from which
/// `committed` was converted.
pub fn strays_in(
    fetched: &[u8],
    committed: &CommittedBatches,
    writer: ProducerId,
) -> impl Iterator<Item = (BatchHeader, Bytes)> + use<> {
    let written = BatchIter::new(fetched).flatten().filter(|(header, _)| is_of(header, writer));
    let written: BTreeSet<Offset> = written.map(|(header, _)| header.last_offset()).collect();
    committed
        .batches()
        .filter(move |(header, _)| header.count() > 0 && !written.contains(&header.last_offset()))
}

fn is_of(header: &BatchHeader, writer: ProducerId) -> bool {
    header.producer().is_some_and(|stamp| stamp.id == writer)
}
