//! A replica's state for the repair of its damaged ranges.

use super::{DamagedRange, RangeState};
use std::ops::Range;
use std::sync::Arc;
use strandline_record::Offset;
use tokio::sync::Notify;

/// Longest time for which a repair holds back batches that may be duplicates of damaged ones.
const HOLD_MS: u64 = 10_000;
/// A repair that ends within this time disturbs clients less than a change of the leader would.
const SHORT_MS: u64 = 1_000;

/// The part of a partition's locked state that belongs to the repair.
#[derive(Default)]
pub(in crate::partition) struct RepairState {
    task: Option<RunningTask>,
}

struct RunningTask {
    began_ms: u64,
    /// The ranges that have been logged and counted.
    known: Vec<Range<Offset>>,
    /// The result of the last round.
    surveyed: Vec<DamagedRange>,
    /// Ends the pause when there is further damage.
    due: Arc<Notify>,
}

impl RepairState {
    /// Notes that the task runs. Unless it did before, returns the signal with which the caller must start it.
    pub(super) fn begin(&mut self, now_ms: u64) -> Option<Arc<Notify>> {
        if self.task.is_some() {
            return None;
        }
        let due = Arc::new(Notify::new());
        self.task =
            Some(RunningTask { began_ms: now_ms, known: Vec::new(), surveyed: Vec::new(), due: due.clone() });
        Some(due)
    }

    pub(super) fn end(&mut self) {
        assert!(self.task.is_some(), "only the running task ends a repair");
        self.task = None;
    }

    /// Takes the log's damaged ranges. Wakes the task for those that are new, and returns them.
    pub(super) fn note_ranges(&mut self, ranges: Vec<Range<Offset>>) -> Vec<Range<Offset>> {
        let Some(task) = &mut self.task else { return Vec::new() };
        let mut new_ranges = Vec::new();
        for range in &ranges {
            if !task.known.iter().any(|known| covers(known, range)) {
                task.due.notify_one();
                new_ranges.push(range.clone());
            }
        }
        task.known = ranges;
        new_ranges
    }

    /// Takes the result of a round, and returns the ranges that it is the first to find lost.
    pub(super) fn note_survey(&mut self, surveyed: &[DamagedRange]) -> Vec<DamagedRange> {
        let Some(task) = &mut self.task else { return Vec::new() };
        let mut newly_lost = Vec::new();
        for range in surveyed {
            if range.state == RangeState::Lost && !task.surveyed.contains(range) {
                newly_lost.push(range.clone());
            }
        }
        task.surveyed = surveyed.to_vec();
        newly_lost
    }

    /// Splits the log's damaged ranges by what the last round has learnt about them.
    pub(super) fn classify(&self, ranges: Vec<Range<Offset>>) -> Vec<DamagedRange> {
        let surveyed = self.task.as_ref().map_or(&[][..], |task| &task.surveyed);
        let mut parts = Vec::new();
        for Range { mut start, end } in ranges {
            while start < end {
                let (until, state) = match surveyed.iter().find(|known| known.offsets.end > start) {
                    Some(known) if known.offsets.start <= start => (known.offsets.end, known.state.clone()),
                    Some(later) => (later.offsets.start, RangeState::Copying),
                    None => (end, RangeState::Copying),
                };
                parts.push(DamagedRange { offsets: start..until.min(end), state });
                start = until;
            }
        }
        parts
    }

    /// Whether the repair has run for so long that another replica should lead.
    pub(super) fn is_lasting(&self, now_ms: u64) -> bool {
        self.task.as_ref().is_some_and(|task| now_ms >= task.began_ms + SHORT_MS)
    }

    /// Whether producers should wait for the repair: it is young, and has found nothing lost.
    pub(super) fn may_succeed_soon(&self, now_ms: u64) -> bool {
        let Some(task) = &self.task else { return true };
        let has_loss = task.surveyed.iter().any(|range| range.state == RangeState::Lost);
        now_ms < task.began_ms + HOLD_MS && !has_loss
    }
}

fn covers(outer: &Range<Offset>, inner: &Range<Offset>) -> bool {
    outer.start <= inner.start && inner.end <= outer.end
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    fn offsets(start: i64, end: i64) -> Range<Offset> {
        Offset(start)..Offset(end)
    }

    fn range(start: i64, end: i64, state: RangeState) -> DamagedRange {
        DamagedRange { offsets: offsets(start, end), state }
    }

    #[test]
    fn one_task_runs_at_a_time() {
        let mut repair = RepairState::default();
        assert!(repair.begin(0).is_some());
        assert!(repair.begin(1).is_none());
        repair.end();
        assert!(repair.begin(2).is_some());
    }

    #[test]
    fn only_further_damage_is_reported_and_wakes_the_task() {
        let mut repair = RepairState::default();
        let due = repair.begin(0).unwrap();
        assert_eq!(repair.note_ranges(vec![offsets(10, 20)]), [offsets(10, 20)]);
        assert!(due.notified().now_or_never().is_some());

        assert!(repair.note_ranges(vec![offsets(15, 20)]).is_empty(), "the rest of a known range");
        assert!(due.notified().now_or_never().is_none());

        assert_eq!(repair.note_ranges(vec![offsets(15, 20), offsets(30, 31)]), [offsets(30, 31)]);
        assert!(due.notified().now_or_never().is_some());
    }

    #[test]
    fn a_loss_is_reported_once() {
        let mut repair = RepairState::default();
        repair.begin(0);
        let surveyed = [range(0, 5, RangeState::Copying), range(5, 9, RangeState::Lost)];
        assert_eq!(repair.note_survey(&surveyed), [range(5, 9, RangeState::Lost)]);
        assert!(repair.note_survey(&surveyed).is_empty());
    }

    #[test]
    fn offsets_that_no_round_has_surveyed_are_being_copied() {
        let mut repair = RepairState::default();
        repair.begin(0);
        repair.note_survey(&[range(5, 9, RangeState::Lost)]);
        assert_eq!(
            repair.classify(vec![offsets(0, 12)]),
            [
                range(0, 5, RangeState::Copying),
                range(5, 9, RangeState::Lost),
                range(9, 12, RangeState::Copying)
            ]
        );
        assert_eq!(repair.classify(vec![offsets(6, 7)]), [range(6, 7, RangeState::Lost)]);
    }

    #[test]
    fn producers_wait_until_the_repair_is_late_or_has_found_a_loss() {
        let mut repair = RepairState::default();
        assert!(repair.may_succeed_soon(u64::MAX), "it is about to begin");
        repair.begin(100);
        assert!(repair.may_succeed_soon(100 + HOLD_MS - 1));
        assert!(!repair.may_succeed_soon(100 + HOLD_MS));
        repair.note_survey(&[range(5, 9, RangeState::Lost)]);
        assert!(!repair.may_succeed_soon(100));
    }
}
