//! Repair of damaged ranges. The replica keeps its role, and one task repeats this round with growing pauses:
//!
//! ```text
//!   copy     each other replica, then the bucket ──► verified batches ──► a new segment
//!   survey   for each offset that is still damaged: do all of them lack it? ──► lost, or waiting
//! ```
//!
//! Invariant: offsets count as lost only if every other replica and the bucket have said that they lack them. Only
//! an operator gives them up ([`accept_loss`]).

mod loss;
mod removal;
mod sources;
mod survey;

pub use loss::{accept_loss, repair_ranges};
pub use removal::without_risky_removals;
pub use sources::read_range;
pub use survey::{DamagedRange, RangeState};

use super::{Partition, RoleState, State};
use crate::error::ServeError;
use sources::{Answer, Source};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use strandline_record::{BatchHeader, Offset};
use strandline_storage::{PartitionLog, RepairError};
use strandline_wire::shell;
use tokio::sync::{Notify, Semaphore};

/// First and longest pause between two rounds.
const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(8);
/// Rounds that a node has under way.
const ROUNDS_MAX: usize = 4;
/// Longest time for which a repair holds back batches that may be duplicates of damaged ones.
const HOLD_MS: u64 = 10_000;

/// The turns of a node's partitions at repairs.
#[derive(Debug)]
pub(super) struct RepairTurns(Semaphore);

impl Default for RepairTurns {
    fn default() -> Self {
        RepairTurns(Semaphore::new(ROUNDS_MAX))
    }
}

/// The state of a partition's repair task, while that runs.
pub(super) struct Repair {
    began_ms: u64,
    /// The ranges that have been logged and counted.
    known: Vec<Range<Offset>>,
    /// The result of the last round.
    surveyed: Vec<DamagedRange>,
    /// Ends the pause when there is further damage.
    due: Arc<Notify>,
}

impl Partition {
    /// Starts the repair of ranges that the log has found since the last call.
    pub(super) fn tend_ranges(&self, state: &mut State) {
        let ranges = self.log.damaged_ranges();
        if ranges.is_empty() || state.stopped {
            return;
        }
        let repair = self.begin_repair(state);
        for range in ranges.iter().filter(|range| !repair.known.iter().any(|known| covers(known, range))) {
            tracing::warn!(topic = %self.topic, partition = self.tp.partition.get(), from = %range.start,
                to = %range.end, "records are damaged on this disk; looking for a good copy");
            self.context.meters.partitions.damage_found.inc();
            repair.due.notify_one();
        }
        repair.known = ranges;
    }

    /// Starts the task unless it runs. It wakes followers and readers after each round, and when it ends.
    pub(super) fn begin_repair<'a>(&self, state: &'a mut State) -> &'a mut Repair {
        state.repair.get_or_insert_with(|| {
            let due = Arc::new(Notify::new());
            if let Some(partition) = self.this.upgrade() {
                let due = due.clone();
                crate::env::spawn(async move {
                    partition.context.unless_stopping(partition.keep_repairing(&due)).await;
                });
            }
            Repair { began_ms: self.context.now_ms(), known: Vec::new(), surveyed: Vec::new(), due }
        })
    }

    async fn keep_repairing(&self, due: &Notify) {
        let mut pause = PAUSE;
        loop {
            let exclusive = self.repair_round.lock().await;
            Box::pin(self.round()).await;
            drop(exclusive);
            self.wake_readers(&mut self.state.lock());
            // Also between rounds that find further damage, so that a failing disk is not kept busy.
            tokio::time::sleep(PAUSE).await;
            {
                let mut state = self.state.lock();
                if state.stopped || self.log.damaged_ranges().is_empty() {
                    state.repair = None;
                    return self.wake_readers(&mut state);
                }
            }
            let _ = tokio::time::timeout(pause - PAUSE, due.notified()).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    fn wake_readers(&self, state: &mut State) {
        if let RoleState::Leader(leading) = &state.role {
            leading.feeds.values().for_each(|feed| feed.session.mark_ready(self.tp));
        }
        state.waiters.wake_all();
    }

    /// Repairs what has a copy, and returns the rest. The caller holds `repair_round`.
    async fn round(&self) -> Vec<DamagedRange> {
        let _turn = self.schedule.repairs.0.acquire().await;
        let image = self.context.image();
        let Some(agreed) = image.partition(self.tp) else { return Vec::new() };
        let mut sources = Source::all(self, &image, agreed);
        // The gap of an accepted loss is copied only where no source has the records.
        for takes_loss in [false, true] {
            for source in &mut sources {
                self.copy_from(source, takes_loss).await;
            }
        }
        let surveyed = self.survey(&mut sources, &image, agreed).await;
        if let Some(repair) = &mut self.state.lock().repair {
            let new = surveyed.iter().filter(|range| !repair.surveyed.contains(range));
            for range in new.filter(|range| range.state == RangeState::Lost) {
                tracing::error!("{}", self.describe(range));
            }
            repair.surveyed.clone_from(&surveyed);
        }
        surveyed
    }

    async fn copy_from(&self, source: &mut Source, takes_loss: bool) {
        let mut from = Offset::ZERO;
        while source.responds() && self.log.damaged_ranges().iter().any(|range| range.end > from) {
            let before = from;
            if let Err(error) = self.copy_segment(source, &mut from, takes_loss).await {
                tracing::debug!(partition = %self.tp, %source, %error, "cannot use a copy of damaged records");
                source.unusable = Some(error.to_string());
            }
            if from <= before {
                return;
            }
        }
    }

    /// Mends the next damaged segment from `from` on as far as the source allows, and moves `from` past it.
    async fn copy_segment(
        &self,
        source: &mut Source,
        from: &mut Offset,
        takes_loss: bool,
    ) -> Result<(), RepairError> {
        let first = *from;
        let Some(mut repair) = self.on_disk(move |log| log.begin_repair(first, takes_loss)).await? else {
            return Ok(());
        };
        *from = repair.end();
        let mut pushed = Ok::<(), RepairError>(());
        while let Some(wanted) = repair.wanted().filter(|_| pushed.is_ok()) {
            match source.read(self, wanted).await {
                Answer::Has { batches, purged_to, compacted_to } => {
                    repair.source_compacted_to(compacted_to);
                    let push = move |_: &_| Ok((repair.push(&batches, purged_to), repair));
                    (pushed, repair) = self.on_disk(push).await?;
                }
                Answer::Lacks { until, .. } => {
                    let skip = move |_: &_| {
                        repair.skip_to(until);
                        Ok(repair)
                    };
                    repair = self.on_disk(skip).await?;
                }
                Answer::Silent(_) => break,
            }
        }
        let offsets = self.on_disk(move |_| repair.finish()).await?;
        if offsets > 0 {
            tracing::info!(topic = %self.topic, partition = self.tp.partition.get(), offsets, %source,
                "repaired damaged records");
            self.context.meters.partitions.damage_repaired.inc();
        }
        pushed
    }

    pub(super) async fn on_disk<T: Send + 'static>(
        &self,
        step: impl FnOnce(&Arc<PartitionLog>) -> Result<T, RepairError> + Send + 'static,
    ) -> Result<T, RepairError> {
        let done = self.on_reader(move |log| Ok(step(log))).await;
        done.map_err(|error| RepairError::Failed(error.to_string()))?
    }

    /// The offsets that this replica cannot read, with what the last round has learnt about them.
    pub fn damaged_ranges(&self) -> Vec<DamagedRange> {
        let state = self.state.lock();
        let surveyed = state.repair.as_ref().map_or(&[][..], |repair| &repair.surveyed);
        let mut all = Vec::new();
        for Range { mut start, end } in self.log.damaged_ranges() {
            while start < end {
                let (until, state) = match surveyed.iter().find(|known| known.offsets.end > start) {
                    Some(known) if known.offsets.start <= start => (known.offsets.end, known.state.clone()),
                    next => (next.map_or(end, |known| known.offsets.start), RangeState::Copying),
                };
                all.push(DamagedRange { offsets: start..until.min(end), state });
                start = until;
            }
        }
        all
    }

    /// Returns the error for a reader that has met a damaged range, and starts its repair. Locks the state.
    pub(super) fn range_error(&self, offsets: Range<Offset>) -> ServeError {
        self.tend_ranges(&mut self.state.lock());
        let known = self.damaged_ranges().into_iter().find(|known| known.offsets.contains(&offsets.start));
        let range = known.unwrap_or(DamagedRange { offsets, state: RangeState::Copying });
        ServeError::DamagedRange(self.describe(&range))
    }

    fn describe(&self, DamagedRange { offsets, state }: &DamagedRange) -> String {
        let topic = &self.topic;
        let partition = self.tp.partition;
        let id = self.context.id;
        let next = match state {
            RangeState::Lost => format!(
                "`strandline topic accept-loss --yes {}` gives them up, so that readers pass them",
                shell::operand(&format!("{topic}:{partition}"))
            ),
            RangeState::Copying | RangeState::Waiting(_) => "try again".to_owned(),
        };
        let first = offsets.start;
        let last = offsets.end.plus(-1);
        format!("offsets {first} to {last} of {topic}-{partition} are damaged on node {id}: {state}; {next}")
    }

    /// Refuses a batch whose first copy may be in a damaged range, while the repair is likely to succeed soon.
    pub(super) fn check_duplicates_are_known(&self, state: &State, batch: &[u8]) -> Result<(), ServeError> {
        if !self.log.has_incomplete_state() {
            return Ok(());
        }
        let is_checked =
            self.has_dedup_key() || BatchHeader::parse(batch).is_ok_and(|header| header.producer().is_some());
        let is_late = state.repair.as_ref().is_some_and(|repair| {
            self.context.now_ms() >= repair.began_ms + HOLD_MS
                || repair.surveyed.iter().any(|range| range.state == RangeState::Lost)
        });
        match self.log.damaged_ranges().pop() {
            Some(offsets) if is_checked && !is_late => {
                let range = DamagedRange { offsets, state: RangeState::Copying };
                Err(ServeError::DamagedRange(self.describe(&range)))
            }
            _ => Ok(()),
        }
    }
}

fn covers(outer: &Range<Offset>, inner: &Range<Offset>) -> bool {
    outer.start <= inner.start && inner.end <= outer.end
}
