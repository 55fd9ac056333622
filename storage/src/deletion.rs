//! Descriptions of records that are about to be deleted, so that an operator can see why they are gone.

use crate::index;
use crate::log::{PartitionLog, index_path, open_segment};
use crate::segment::Scanner;
use std::ops::Range;
use strandline_record::{BatchHeader, Offset, TimestampType, TopicPartition};

/// The oldest records of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordSpan {
    pub offsets: Range<Offset>,
    /// First timestamp of the first batch, ms since the Unix epoch; `None` if it has none or cannot be read.
    pub first_ms: Option<i64>,
    /// Largest timestamp of the last batch, likewise.
    pub last_ms: Option<i64>,
}

/// The setting that made retention delete records, with its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetentionRule {
    /// `retention.ms`.
    Age(i64),
    /// `retention.bytes`, for at least one of the segments.
    Size(u64),
}

/// Records that retention has deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deletion {
    pub tp: TopicPartition,
    pub records: RecordSpan,
    pub rule: RetentionRule,
}

impl PartitionLog {
    /// Describes the records from the log start to `end`; `None` if there are none. It may wait for the disk. A read
    /// that fails marks no damage, which would prevent the deletion that removes it.
    pub fn records_before(&self, end: Offset) -> Option<RecordSpan> {
        let start = Some(self.log_start()).filter(|start| *start < end)?;
        let first_ms = self.header_at(start).map(|header| {
            // In these batches the field has another meaning.
            match header.delete_horizon().is_some() || header.timestamp_type() == TimestampType::LogAppendTime
            {
                true => header.max_timestamp(),
                false => header.base_timestamp(),
            }
        });
        let last_ms = self.header_at(end.plus(-1)).map(|header| header.max_timestamp());
        let [first_ms, last_ms] = [first_ms, last_ms].map(|at_ms| at_ms.filter(|at_ms| *at_ms >= 0));
        Some(RecordSpan { offsets: start..end, first_ms, last_ms })
    }

    /// Reads the header of the batch that holds `offset`.
    fn header_at(&self, offset: Offset) -> Option<BatchHeader> {
        let shared = &self.shared;
        let tp = self.topic_partition();
        let (segment, in_memory) = {
            let state = self.lock();
            let segment = *state.segments.get(state.segments.partition_point(|it| it.end <= offset))?;
            let append_state = state.append_state.as_ref().filter(|_| !segment.closed);
            (segment, append_state.map(|append_state| append_state.index.before_offset(offset)))
        };
        let in_file = || index::read(&*shared.disk, &index_path(shared, tp, &segment), &segment);
        let begin = in_memory.or_else(|| in_file().map(|file| file.index.before_offset(offset)));
        let (position, base) = begin.unwrap_or((0, segment.base));
        let file = open_segment(shared, tp, &segment).ok()?;
        let mut scanner = Scanner::new(&*file, position, segment.bytes, base, false);
        loop {
            let (_, header) = scanner.next_batch().ok()??.ok()?;
            if header.next_offset() > offset {
                return Some(header);
            }
        }
    }
}
