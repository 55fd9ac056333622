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
use super::plan::{Candidate, LogView, candidate, groups};
use super::transactions::AbortedBatches;
use crate::epochs::EpochCache;
use crate::log::{Inner, PartitionLog, StorageFault, open_segment, read_fault};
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
struct Source {
    log: Arc<PartitionLog>,
    segments: Vec<Segment>,
    epochs: EpochCache,
    start: Offset,
}

/// A batch boundary in the source.
#[derive(Clone, Copy, Debug)]
struct BatchPosition {
    /// Index of the segment.
    segment: usize,
    position: u64,
    offset: Offset,
}

#[derive(Debug)]
enum Stage {
    Map(BatchPosition),
    Clean {
        /// Groups of segments that are left, the current one first.
        groups: VecDeque<Range<usize>>,
        place: BatchPosition,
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
    source: Source,
    /// See [`Inner::compaction_revision`].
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
    now_ms: i64,
    stage: Stage,
}

/// Returns the part of the log that a pass would cover, if a pass is due.
pub fn due(inner: &Inner, now_ms: i64) -> Option<Candidate> {
    let config = inner.config.compaction.as_ref()?;
    inner.compaction_revision()?;
    let view = LogView { start: inner.start, compacted_to: inner.compacted_to, bound: inner.removal_bound() };
    candidate(inner.segments.iter(), view, config, now_ms)
}

impl Inner {
    /// A number that must stay the same during a pass. `None`: the log cannot be compacted now.
    pub(super) fn compaction_revision(&self) -> Option<u64> {
        if self.usable().is_err() || !self.damage.holes.is_empty() {
            return None;
        }
        Some(self.truncations + self.repairs)
    }
}

impl Source {
    fn begin(&self, segment: usize) -> BatchPosition {
        BatchPosition { segment, position: 0, offset: self.segments[segment].base }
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
    /// Returns whether the segment ended. `place` is then after the last batch that was passed.
    fn read(
        &self,
        place: &mut BatchPosition,
        cost: &mut PassCost,
        budget: u64,
        mut visit: impl FnMut(&mut PassCost, &BatchHeader, Bytes) -> Result<ControlFlow<()>, PassError>,
    ) -> Result<bool, PassError> {
        let segment = &self.segments[place.segment];
        let tp = self.log.topic_partition();
        let file = match open_segment(&self.log.shared, tp, segment) {
            Ok(file) => file,
            Err(error) => return Err(self.note_read_error(segment, place.offset, error)),
        };
        let begin = place.position;
        let mut scanner = Scanner::new(&*file, begin, segment.bytes, place.offset, true);
        let mut ended = false;
        while cost.bytes() < budget {
            let (position, header) = match scanner.next_batch() {
                Ok(Some(Ok(batch))) => batch,
                Ok(Some(Err(bad))) => {
                    tracing::error!(log = %tp, position = bad.position, reason = %bad.reason, "compaction found damage");
                    return Err(PassError::Damaged(segment.number, place.offset));
                }
                Ok(None) if place.offset == segment.end => {
                    ended = true;
                    break;
                }
                Ok(None) => return Err(PassError::Damaged(segment.number, place.offset)),
                Err(error) => return Err(self.note_read_error(segment, place.offset, error)),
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
            place.position = scanner.position();
            place.offset = header.next_offset();
            if visit(cost, &header, batch)?.is_break() {
                break;
            }
        }
        release_range(&*file, begin..place.position);
        Ok(ended)
    }
}

impl Pass {
    /// Begins a pass over a log. `None`: none is due.
    pub fn begin(log: &Arc<PartitionLog>, now_ms: i64) -> Result<Option<Pass>, PassError> {
        let shared = &log.shared;
        let tp = log.topic_partition();
        let mut inner = log.lock();
        let Some(Candidate { segments, dirty_from, .. }) = due(&inner, now_ms) else { return Ok(None) };
        let config = inner.config.compaction.expect("a pass is due only for a compacted log");
        let end = segments.last().expect("a candidate has a dirty segment").end;
        assert!(end <= inner.removal_bound(), "nothing at or above the last stable offset is compacted");
        let producers = match inner.load(shared, tp) {
            Ok(loaded) => &loaded.producers,
            Err(StorageFault::Damaged(from)) => {
                log.note_suspect(&mut inner, from);
                return Err(PassError::Changed);
            }
            Err(StorageFault::Unreadable(from, error)) => {
                log.note_unreadable(&mut inner, from, &error);
                return Err(PassError::Failed(error));
            }
            Err(StorageFault::Full) => return Err(PassError::NoSpace),
            Err(StorageFault::Io(error)) => return Err(PassError::Failed(error)),
        };
        let remembered = producers.remembered().filter(|base| *base < end).collect();
        let undecided = producers.transactions.with_undecided_marker().collect();
        let first = segments.iter().position(|segment| segment.end > dirty_from).unwrap_or_default();
        let dirty = u64::try_from(end.get() - dirty_from.get()).unwrap_or_default();
        let source = Source { log: log.clone(), segments, epochs: inner.epochs.clone(), start: inner.start };
        Ok(Some(Pass {
            stage: Stage::Map(source.begin(first)),
            source,
            revision: inner.compaction_revision().ok_or(PassError::Changed)?,
            dirty_from,
            mapped_to: end,
            keys: KeyMap::new(shared.config.dedupe_buffer_bytes, dirty, shared.directory_id),
            aborted: AbortedBatches::default(),
            remembered,
            undecided,
            tombstone_bound: inner.tombstone_bound,
            segment_bytes: inner.config.segment_bytes,
            delete_retention_ms: config.delete_retention_ms,
            now_ms,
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
        let Stage::Map(place) = &mut self.stage else { unreachable!("the pass is mapping") };
        self.aborted.load(&self.source.log, &self.source.segments[place.segment])?;
        let keys = &mut self.keys;
        let aborted = &self.aborted;
        let dirty_from = self.dirty_from;
        let mut full_at = None;
        let ended = self.source.read(place, cost, budget, |_, header, batch| {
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
        let next = place.segment + 1;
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
            place: self.source.begin(0),
            output: None,
            filter: Filter::default(),
            before_group: Filter::default(),
        };
        Ok(())
    }

    /// Filters the batches of the current segment. Installs the output at the end of a group.
    fn clean(&mut self, budget: u64, cost: &mut PassCost) -> Result<(), PassError> {
        let Stage::Clean { groups, place, output, filter, before_group } = &mut self.stage else {
            unreachable!("the pass is cleaning")
        };
        let group = groups.front().expect("a group is left").clone();
        let replaced = &self.source.segments[group.clone()];
        if output.is_none() && replaced.len() > 1 {
            *output = Some(Box::new(Output::create(&self.source.log, replaced)?));
        }
        self.aborted.load(&self.source.log, &self.source.segments[place.segment])?;
        let rules = Rules {
            keys: &self.keys,
            aborted: &self.aborted,
            mapped_to: self.mapped_to,
            remembered: &self.remembered,
            undecided: &self.undecided,
            tombstone_bound: self.tombstone_bound,
            now_ms: self.now_ms,
            delete_retention_ms: self.delete_retention_ms,
        };
        let removed_before = filter.removed;
        let mut begin_output = false;
        let ended = self.source.read(place, cost, budget, |cost, header, batch| {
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
            *place = self.source.begin(group.start);
            return Ok(());
        }
        cost.records_removed += filter.removed - removed_before;
        if !ended {
            return Ok(());
        }
        place.segment += 1;
        if place.segment < group.end {
            *place = self.source.begin(place.segment);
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
            *place = self.source.begin(next.start);
        }
        Ok(())
    }

    fn complete(&mut self) -> Result<(), PassError> {
        let mut inner = self.source.log.lock();
        if inner.compaction_revision() != Some(self.revision) {
            return Err(PassError::Changed);
        }
        inner.compacted_to = inner.compacted_to.max(self.mapped_to.min(inner.end));
        Ok(())
    }

    /// Ends the pass early.
    pub fn abandon(self) {
        if let Stage::Clean { output: Some(output), .. } = self.stage {
            output.abandon(&self.source.log);
        }
    }
}
