//! One compaction pass over one log, in bounded steps.
//!
//! ```text
//!   map    read the dirty part: the last offset of each key that was not aborted, until the map is full
//!   clean  from the log start to the end of the map, one group of segments after the other:
//!            one segment, nothing to remove ──► it stays unchanged
//!            otherwise ──► the remaining records are written to a new segment, synced, and replace the group
//! ```
//!
//! A pass goes from low offsets to high ones. So when a tombstone is removed, the records that it deletes are
//! already gone, in the same checkpoint or in an earlier one.

use super::error::PassError;
use super::filter::{BatchAction, Filter, Rules, decode_checked};
use super::keys::KeyMap;
use super::output::Output;
use super::plan::{Candidate, LogBounds, candidate, groups};
use super::transactions::AbortedBatches;
use crate::epochs::EpochCache;
use crate::log::{LogState, PartitionLog, StorageFault, open_segment, read_fault};
use crate::page_cache::release_range;
use crate::segment::{Scanner, Segment};
use bytes::Bytes;
use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use strandline_record::{BatchHeader, Offset, ProducerId};

/// Cost and results of one or more steps.
#[derive(Clone, Copy, Debug, Default)]
pub struct PassCost {
    pub read: u64,
    pub written: u64,
    pub records_removed: u64,
    pub segments_replaced: u64,
}

impl PassCost {
    pub fn bytes(&self) -> u64 {
        self.read + self.written
    }
}

/// The state of a pass after a step.
#[derive(Clone, Copy, Debug)]
pub enum PassProgress {
    BudgetSpent,
    Complete,
}

/// The log as it was when the pass began.
#[derive(Debug)]
struct SourceLog {
    log: Arc<PartitionLog>,
    segments: Vec<Segment>,
    epochs: EpochCache,
    start: Offset,
}

/// A batch boundary in the source.
#[derive(Clone, Copy, Debug)]
struct BatchCursor {
    /// Index of the segment.
    segment: usize,
    position: u64,
    offset: Offset,
}

#[derive(Debug)]
enum Stage {
    Map(BatchCursor),
    Clean {
        /// Groups of segments that are left, the current one first.
        groups: VecDeque<Range<usize>>,
        cursor: BatchCursor,
        /// `None` while nothing to remove was found in the current segment.
        output: Option<Box<Output>>,
        filter: Filter,
        /// The filter as it was at the beginning of the current group.
        before_group: Filter,
    },
}

/// A pass in progress.
#[derive(Debug)]
pub struct Pass {
    source: SourceLog,
    /// See [`LogState::compaction_revision`].
    revision: u64,
    dirty_from: Offset,
    /// End of the records that the map covers, exact once the map is complete.
    mapped_to: Offset,
    keys: KeyMap,
    aborted: AbortedBatches,
    remembered: BTreeSet<Offset>,
    undecided: BTreeSet<ProducerId>,
    tombstone_bound: Offset,
    segment_bytes: u64,
    delete_retention_ms: i64,
    wall_ms: i64,
    stage: Stage,
}

/// Returns the part of the log that a pass would cover, if a pass is due.
pub fn due(state: &LogState, wall_ms: i64) -> Option<Candidate> {
    let config = state.config.compaction.as_ref()?;
    state.compaction_revision()?;
    let bounds =
        LogBounds { start: state.start, compacted_to: state.compacted_to, bound: state.removal_bound() };
    candidate(state.segments.iter(), bounds, config, wall_ms)
}

impl LogState {
    /// A number that must stay the same during a pass. `None`: the log cannot be compacted now.
    pub(super) fn compaction_revision(&self) -> Option<u64> {
        if self.usable().is_err() || !self.damage.ranges.is_empty() {
            return None;
        }
        Some(self.truncations + self.repairs)
    }
}

impl SourceLog {
    fn begin(&self, segment: usize) -> BatchCursor {
        BatchCursor { segment, position: 0, offset: self.segments[segment].base }
    }

    /// Converts the error of a read at `offset`. If the bytes are unreadable, the log is told to read them again.
    fn note_read_error(&self, segment: &Segment, offset: Offset, error: io::Error) -> PassError {
        match read_fault(&self.log.shared, error, offset) {
            StorageFault::Damaged(offset) => PassError::Damaged(segment.number, offset),
            StorageFault::Unreadable(from, error) => {
                self.log.note_unreadable(&mut self.log.lock(), from, &error);
                PassError::Failed(error)
            }
            StorageFault::Full => PassError::NoSpace,
            StorageFault::Io(error) => PassError::Failed(error),
        }
    }

    /// Checks batches and passes them to `visit` until it breaks, the budget is spent or the segment ends.
    /// Returns whether the segment ended. `cursor` is then after the last batch that was passed.
    fn read(
        &self,
        cursor: &mut BatchCursor,
        cost: &mut PassCost,
        budget: u64,
        mut visit: impl FnMut(&mut PassCost, &BatchHeader, Bytes) -> Result<ControlFlow<()>, PassError>,
    ) -> Result<bool, PassError> {
        let segment = &self.segments[cursor.segment];
        let tp = self.log.topic_partition();
        let file = match open_segment(&self.log.shared, tp, segment) {
            Ok(file) => file,
            Err(error) => return Err(self.note_read_error(segment, cursor.offset, error)),
        };
        let begin = cursor.position;
        let mut scanner = Scanner::new(&*file, begin, segment.bytes, cursor.offset, true);
        let mut ended = false;
        while cost.bytes() < budget {
            let (position, header) = match scanner.next_batch() {
                Ok(Some(Ok(batch))) => batch,
                Ok(Some(Err(bad))) => {
                    tracing::error!(log = %tp, position = bad.position, reason = %bad.reason, "compaction found damage");
                    return Err(PassError::Damaged(segment.number, cursor.offset));
                }
                Ok(None) if cursor.offset == segment.end => {
                    ended = true;
                    break;
                }
                Ok(None) => return Err(PassError::Damaged(segment.number, cursor.offset)),
                Err(error) => return Err(self.note_read_error(segment, cursor.offset, error)),
            };
            // The epoch is outside the checksum, so it is compared here. Epochs below the log start are no
            // longer known.
            let base = header.base_offset();
            let readable = header.next_offset() > self.start;
            if readable && self.epochs.at(base.max(self.start)) != Some(header.leader_epoch()) {
                return Err(PassError::Damaged(segment.number, base));
            }
            let batch = Bytes::copy_from_slice(scanner.batch_bytes(position, header.size_in_bytes()));
            cost.read += batch.len() as u64;
            cursor.position = scanner.position();
            cursor.offset = header.next_offset();
            if visit(cost, &header, batch)?.is_break() {
                break;
            }
        }
        release_range(&*file, begin..cursor.position);
        Ok(ended)
    }
}

impl Pass {
    /// Begins a pass over a log. `None`: none is due.
    pub fn begin(log: &Arc<PartitionLog>, wall_ms: i64) -> Result<Option<Pass>, PassError> {
        let shared = &log.shared;
        let tp = log.topic_partition();
        let mut state = log.lock();
        let Some(Candidate { segments, dirty_from, .. }) = due(&state, wall_ms) else { return Ok(None) };
        let config = state.config.compaction.expect("a pass is due only for a compacted log");
        let end = segments.last().expect("a candidate has a dirty segment").end;
        assert!(end <= state.removal_bound(), "nothing at or above the last stable offset is compacted");
        let producers = match state.load(shared, tp) {
            Ok(append_state) => &append_state.producers,
            Err(StorageFault::Damaged(from)) => {
                log.note_suspect(&mut state, from);
                return Err(PassError::Changed);
            }
            Err(StorageFault::Unreadable(from, error)) => {
                log.note_unreadable(&mut state, from, &error);
                return Err(PassError::Failed(error));
            }
            Err(StorageFault::Full) => return Err(PassError::NoSpace),
            Err(StorageFault::Io(error)) => return Err(PassError::Failed(error)),
        };
        let remembered = producers.remembered().filter(|base| *base < end).collect();
        let undecided = producers.transactions.with_undecided_marker().collect();
        let first = segments.iter().position(|segment| segment.end > dirty_from).unwrap_or_default();
        let dirty = u64::try_from(end.get() - dirty_from.get()).unwrap_or_default();
        let source =
            SourceLog { log: log.clone(), segments, epochs: state.epochs.clone(), start: state.start };
        Ok(Some(Pass {
            stage: Stage::Map(source.begin(first)),
            source,
            revision: state.compaction_revision().ok_or(PassError::Changed)?,
            dirty_from,
            mapped_to: end,
            keys: KeyMap::new(shared.config.dedupe_buffer_bytes, dirty, shared.directory_id),
            aborted: AbortedBatches::default(),
            remembered,
            undecided,
            tombstone_bound: state.tombstone_bound,
            segment_bytes: state.config.segment_bytes,
            delete_retention_ms: config.delete_retention_ms,
            wall_ms,
        }))
    }

    pub fn log(&self) -> &Arc<PartitionLog> {
        &self.source.log
    }

    /// Continues until about `budget` bytes were read and written.
    pub fn step(&mut self, budget: u64, cost: &mut PassCost) -> Result<PassProgress, PassError> {
        while cost.bytes() < budget {
            match &self.stage {
                Stage::Map(_) => self.map(budget, cost)?,
                Stage::Clean { groups, .. } if groups.is_empty() => {
                    self.complete()?;
                    return Ok(PassProgress::Complete);
                }
                Stage::Clean { .. } => self.clean(budget, cost)?,
            }
        }
        Ok(PassProgress::BudgetSpent)
    }

    /// Adds the keys of the current segment to the map. Begins to clean when the map is full or complete.
    fn map(&mut self, budget: u64, cost: &mut PassCost) -> Result<(), PassError> {
        let Stage::Map(cursor) = &mut self.stage else { unreachable!("the pass is mapping") };
        self.aborted.load(&self.source.log, &self.source.segments[cursor.segment])?;
        let keys = &mut self.keys;
        let aborted = &self.aborted;
        let dirty_from = self.dirty_from;
        let mut full_at = None;
        let ended = self.source.read(cursor, cost, budget, |_, header, batch| {
            if header.next_offset() <= dirty_from || header.is_control() || aborted.contains(header) {
                return Ok(ControlFlow::Continue(()));
            }
            let Ok(decoded) = decode_checked(&batch) else { return Ok(ControlFlow::Continue(())) };
            for record in decoded.iter().flatten().filter(|record| record.offset >= dirty_from) {
                let Some(key) = &record.key else { continue };
                let has_room = keys.put(key, record.offset);
                if !has_room {
                    // Leaves the whole batch to the next pass, unless this pass would then make no progress.
                    let base = header.base_offset();
                    full_at = Some(if base > dirty_from { base } else { record.offset });
                    return Ok(ControlFlow::Break(()));
                }
            }
            Ok(ControlFlow::Continue(()))
        })?;
        let next = cursor.segment + 1;
        if let Some(full_at) = full_at {
            self.mapped_to = full_at;
        } else if !ended {
            return Ok(());
        } else if next < self.source.segments.len() {
            self.stage = Stage::Map(self.source.begin(next));
            return Ok(());
        }
        let covered = self.source.segments.partition_point(|segment| segment.base < self.mapped_to);
        let groups = groups(&self.source.segments[..covered], self.segment_bytes).into();
        self.stage = Stage::Clean {
            groups,
            cursor: self.source.begin(0),
            output: None,
            filter: Filter::default(),
            before_group: Filter::default(),
        };
        Ok(())
    }

    /// Filters the batches of the current segment. Installs the output at the end of a group.
    fn clean(&mut self, budget: u64, cost: &mut PassCost) -> Result<(), PassError> {
        let Stage::Clean { groups, cursor, output, filter, before_group } = &mut self.stage else {
            unreachable!("the pass is cleaning")
        };
        let group = groups.front().expect("a group is left").clone();
        let replaced = &self.source.segments[group.clone()];
        if output.is_none() && replaced.len() > 1 {
            *output = Some(Box::new(Output::create(&self.source.log, replaced)?));
        }
        self.aborted.load(&self.source.log, &self.source.segments[cursor.segment])?;
        let rules = Rules {
            keys: &self.keys,
            aborted: &self.aborted,
            mapped_to: self.mapped_to,
            remembered: &self.remembered,
            undecided: &self.undecided,
            tombstone_bound: self.tombstone_bound,
            wall_ms: self.wall_ms,
            delete_retention_ms: self.delete_retention_ms,
        };
        let removed_before = filter.removed;
        let mut begin_output = false;
        let ended = self.source.read(cursor, cost, budget, |cost, header, batch| {
            let action = filter.decide(&rules, header, &batch);
            match (output.as_mut(), action) {
                (None, BatchAction::Keep) => {}
                (None, BatchAction::Remove) if header.is_filler() => {}
                (None, _) => {
                    begin_output = true;
                    return Ok(ControlFlow::Break(()));
                }
                (Some(output), BatchAction::Keep) => cost.written += output.put(&batch)?,
                (Some(output), BatchAction::Replace(batch)) => cost.written += output.put(&batch)?,
                (Some(output), BatchAction::Remove) => output.remove(header),
            }
            Ok(ControlFlow::Continue(()))
        })?;
        if begin_output {
            // Some batch of this segment changes, so the segment is read again from its start.
            filter.clone_from(before_group);
            *output = Some(Box::new(Output::create(&self.source.log, replaced)?));
            *cursor = self.source.begin(group.start);
            return Ok(());
        }
        cost.records_removed += filter.removed - removed_before;
        if !ended {
            return Ok(());
        }
        cursor.segment += 1;
        if cursor.segment < group.end {
            *cursor = self.source.begin(cursor.segment);
            return Ok(());
        }
        if let Some(output) = output.as_mut() {
            output.purged_to = filter.purged_to;
            cost.written += output.install(&self.source.log, replaced, self.revision)?;
            cost.segments_replaced += replaced.len() as u64;
        }
        *output = None;
        groups.pop_front();
        before_group.clone_from(filter);
        if let Some(next) = groups.front() {
            *cursor = self.source.begin(next.start);
        }
        Ok(())
    }

    fn complete(&mut self) -> Result<(), PassError> {
        let mut state = self.source.log.lock();
        if state.compaction_revision() != Some(self.revision) {
            return Err(PassError::Changed);
        }
        state.compacted_to = state.compacted_to.max(self.mapped_to.min(state.end));
        Ok(())
    }

    /// Ends the pass early.
    pub fn abandon(self) {
        if let Stage::Clean { output: Some(output), .. } = self.stage {
            output.abandon(&self.source.log);
        }
    }
}
