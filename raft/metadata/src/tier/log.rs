//! The part of one partition that is in the bucket.

use serde::{Deserialize, Serialize};
use strandline_record::{LeaderEpoch, Offset, RunName, TIME_UNKNOWN, TierId};

/// Consecutive objects that one leader wrote into one directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    pub name: RunName,
    /// Records of the directory from this offset on are not part of the log.
    pub end: Offset,
    /// Number of objects that were not trimmed. After a cut, this and both times are upper bounds.
    pub objects: u32,
    /// Size of those objects. After a cut it is a lower bound, so that retention deletes nothing early: zero,
    /// until the run is the first one and its leader counts the objects that are left whole.
    pub bytes: u64,
    /// Largest timestamp of a record.
    pub max_timestamp_ms: i64,
    /// The time from which retention counts the age of the newest object. [`TIME_UNKNOWN`] from the upload of an
    /// undated object until [`RemoteLog::date`].
    pub age_time_ms: i64,
}

impl Run {
    /// Whether the run cannot expire by age yet, because the clocks were in doubt at one of its uploads.
    pub fn is_undated(&self) -> bool {
        self.age_time_ms == TIME_UNKNOWN
    }
}

/// The agreed log start of a tiered partition, and its records in the bucket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteLog {
    pub tier: TierId,
    pub log_start: Offset,
    /// Ordered by name and by offset. All end above the log start. There may be gaps, but no overlaps.
    pub runs: Vec<Run>,
    /// The leader epochs of the runs' records, each with its first offset, which may be below the log start.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
}

impl RemoteLog {
    /// A log without runs that starts at offset 0.
    pub fn new(tier: TierId) -> Self {
        Self { tier, log_start: Offset::ZERO, runs: Vec::new(), epochs: Vec::new() }
    }

    /// The remote end: that of the last run, or the log start.
    pub fn end(&self) -> Offset {
        self.runs.last().map_or(self.log_start, |run| run.end)
    }

    /// Size of all runs.
    pub fn bytes(&self) -> u64 {
        self.runs.iter().fold(0, |sum, run| sum.saturating_add(run.bytes))
    }

    /// The leader epoch of the record at `offset`; `None` before the first epoch and from the remote end on.
    pub fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        let begun = &self.epochs[..self.epochs.partition_point(|(_, first)| *first <= offset)];
        begun.last().filter(|_| offset < self.end()).map(|(epoch, _)| *epoch)
    }

    /// The ranges between log start and remote end that no run has, each as its start and end.
    pub fn gaps(&self) -> impl Iterator<Item = (Offset, Offset)> + '_ {
        let ends = std::iter::once(self.log_start).chain(self.runs.iter().map(|run| run.end));
        ends.zip(&self.runs).map(|(end, next)| (end, next.name.base)).filter(|(end, base)| end < base)
    }

    /// Extends the last run by `added` if the names are equal, and otherwise appends it. Epochs that are known
    /// already are skipped.
    ///
    /// # Errors
    /// `added` does not raise the remote end, or a new run does not follow the last one by name and offset.
    pub fn add(&mut self, added: Run, epochs: &[(LeaderEpoch, Offset)]) -> Result<(), String> {
        let end = self.end();
        if added.end <= end.max(added.name.base) {
            return Err(format!("{added:?} adds nothing to the remote end {end}"));
        }
        match self.runs.last_mut() {
            Some(last) if last.name == added.name => {
                last.end = added.end;
                last.objects = last.objects.saturating_add(added.objects);
                last.bytes = last.bytes.saturating_add(added.bytes);
                last.max_timestamp_ms = last.max_timestamp_ms.max(added.max_timestamp_ms);
                last.age_time_ms = last.age_time_ms.max(added.age_time_ms);
            }
            Some(last) if added.name < last.name || added.name.base < end => {
                return Err(format!("{added:?} does not follow {last:?}"));
            }
            _ => self.runs.push(added),
        }
        for &(epoch, first) in epochs.iter().filter(|(_, first)| *first < added.end) {
            match self.epochs.last() {
                None => self.epochs.push((epoch, first)),
                // Records that were agreed before keep their epoch.
                Some(&(last, at)) if last < epoch => self.epochs.push((epoch, first.max(end).max(at))),
                Some(_) => {}
            }
        }
        self.drop_outside();
        Ok(())
    }

    /// Raises the log start to `start`, which may pass the remote end; a lower one changes nothing. `first`
    /// has the objects and bytes that remain of the first run, and is ignored unless name and end match.
    pub fn trim(&mut self, start: Offset, first: Option<Run>) {
        if start < self.log_start {
            return;
        }
        self.log_start = start;
        self.drop_outside();
        if let (Some(run), Some(rest)) = (self.runs.first_mut(), first)
            && (run.name, run.end) == (rest.name, rest.end)
        {
            (run.objects, run.bytes) = (rest.objects, rest.bytes);
        }
    }

    /// Lets the undated runs that end at or below `end` age from `time_ms` on, ms since the Unix epoch.
    pub fn date(&mut self, end: Offset, time_ms: i64) {
        for run in &mut self.runs {
            if run.is_undated() && run.end <= end {
                run.age_time_ms = time_ms;
            }
        }
    }

    /// Removes the records from `end` on, and lowers the log start if it is above.
    pub fn cut(&mut self, end: Offset) {
        self.log_start = self.log_start.min(end);
        self.runs.retain(|run| run.name.base < end);
        if let Some(last) = self.runs.last_mut().filter(|last| last.end > end) {
            (last.end, last.bytes) = (end, 0);
        }
        self.drop_outside();
    }

    fn drop_outside(&mut self) {
        let start = self.log_start;
        self.runs.retain(|run| run.end > start);
        let end = self.end();
        self.epochs.retain(|(_, first)| *first < end && start < end);
        let begun = self.epochs.partition_point(|(_, first)| *first <= start);
        self.epochs.drain(..begun.saturating_sub(1));
    }

    pub(super) fn is_ordered(&self) -> bool {
        self.log_start >= Offset::ZERO
            && self.runs.iter().all(|run| run.end > self.log_start.max(run.name.base))
            && self.runs.is_sorted_by(|a, b| a.name < b.name && a.end <= b.name.base)
            && self.epochs.is_sorted_by(|a, b| a.0 < b.0 && a.1 <= b.1)
    }
}
