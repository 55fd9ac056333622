//! Repair of damaged ranges. The replica stays in sync, and leads only if no whole replica can. One task repeats
//! this round with growing pauses:
//!
//! ```text
//!   copy     each other replica, then the bucket ──► verified batches ──► a new segment
//!   survey   for each offset that is still damaged: do all of them lack it? ──► lost, or waiting
//! ```
//!
//! Invariant: offsets count as lost only if every other replica and the bucket have said that they lack them. Only
//! an operator gives them up ([`accept_loss`]).
//!
//! Other replicas are asked whether or not they are in sync, in pieces of 1 MiB. After a second of repair, the broker's
//! heartbeats say that the replica is not whole.

mod heartbeat;
mod loss;
mod removal;
mod sources;
mod state;
mod survey;

pub use heartbeat::{replicas_lacking_records, reported_replicas};
pub use loss::{accept_loss, repair_ranges};
pub use removal::without_risky_removals;
pub use sources::read_range;
pub(super) use state::RepairState;
pub use survey::{DamagedRange, RangeState};

use super::admission::producer_of;
use super::{Partition, State};
use crate::error::ServeError;
use sources::{RangeResponse, Source};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use strandline_record::Offset;
use strandline_storage::{PartitionLog, RepairError};
use strandline_wire::shell;
use survey::Survey;
use tokio::sync::{MutexGuard, Notify, Semaphore};

/// First and longest pause between two rounds.
const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(8);
/// Rounds that a node has under way.
const ROUNDS_MAX: usize = 4;

/// Limits the rounds of repair that a node's partitions run at once.
#[derive(Debug)]
pub(super) struct RepairPermits(Semaphore);

impl Default for RepairPermits {
    fn default() -> Self {
        RepairPermits(Semaphore::new(ROUNDS_MAX))
    }
}

/// The partition's side: only these methods see its state.
impl Partition {
    /// Starts the repair of ranges that the log has found since the last call.
    pub(super) fn repair_new_ranges(&self, state: &mut State) {
        let ranges = self.log.damaged_ranges();
        if ranges.is_empty() || state.stopped {
            return;
        }
        self.begin_repair(&mut state.repair);
        for range in state.repair.note_ranges(ranges) {
            tracing::warn!(topic = %self.topic, partition = self.tp.partition.get(), from = %range.start,
                to = %range.end, "records are damaged on this disk; looking for a good copy");
            self.context.meters.partitions.damage_found.inc();
        }
    }

    /// Starts the task unless it runs. It wakes followers and readers after each round, and when it ends.
    pub(super) fn begin_repair(&self, repair: &mut RepairState) {
        let Some(due) = repair.begin(self.context.now_ms()) else { return };
        let Some(partition) = self.this.upgrade() else { return };
        crate::env::spawn(async move {
            partition.context.unless_stopping(keep_repairing(&partition, &due)).await;
        });
    }

    /// Ends the repair if nothing is left to do, and returns whether it did. Locks the state.
    fn end_repair_if_done(&self) -> bool {
        self.event(|state, deferred| {
            deferred.skips_tick = true;
            let is_done = state.stopped || self.log.damaged_ranges().is_empty();
            if is_done {
                state.repair.end();
                state.wake_readers(self.tp);
            }
            is_done
        })
    }

    /// Lets followers and consumers try damaged offsets again. Locks the state.
    fn announce_repair(&self) {
        self.event(|state, deferred| {
            deferred.skips_tick = true;
            state.wake_readers(self.tp);
        });
    }

    /// See [`RepairState::note_survey`]. Locks the state.
    fn note_survey(&self, surveyed: &[DamagedRange]) -> Vec<DamagedRange> {
        self.event(|state, deferred| {
            deferred.skips_tick = true;
            state.repair.note_survey(surveyed)
        })
    }

    /// The offsets that this replica cannot read, with what the last round has learnt about them.
    pub fn damaged_ranges(&self) -> Vec<DamagedRange> {
        let state = self.state.view();
        state.repair.classify(self.log.damaged_ranges())
    }

    /// Whether a range that is not lost has outlasted a short repair. Locks the state.
    fn lacks_records(&self) -> bool {
        let is_lasting = self.state.view().repair.is_lasting(self.context.now_ms());
        is_lasting && self.damaged_ranges().iter().any(|range| range.state != RangeState::Lost)
    }

    /// Returns the error for a reader that has met a damaged range, and starts its repair. Locks the state.
    pub(super) fn range_error(&self, offsets: Range<Offset>) -> ServeError {
        self.event(|state, deferred| {
            deferred.skips_tick = true;
            self.repair_new_ranges(state);
        });
        let known = self.damaged_ranges().into_iter().find(|known| known.offsets.contains(&offsets.start));
        let range = known.unwrap_or(DamagedRange { offsets, state: RangeState::Copying });
        ServeError::DamagedRange(describe(self, &range))
    }

    /// Refuses a batch whose first copy may be in a damaged range, while the repair is likely to succeed soon.
    pub(super) fn check_duplicates_are_known(
        &self,
        repair: &RepairState,
        batch: &[u8],
    ) -> Result<(), ServeError> {
        if !self.log.has_incomplete_state() {
            return Ok(());
        }
        let may_be_duplicate = self.has_dedup_key() || producer_of(batch).is_some();
        if !may_be_duplicate || !repair.may_succeed_soon(self.context.now_ms()) {
            return Ok(());
        }
        let Some(offsets) = self.log.damaged_ranges().pop() else { return Ok(()) };
        let range = DamagedRange { offsets, state: RangeState::Copying };
        Err(ServeError::DamagedRange(describe(self, &range)))
    }

    /// Runs a step of a repair on a reader thread.
    pub(super) async fn on_disk<T: Send + 'static>(
        &self,
        step: impl FnOnce(&Arc<PartitionLog>) -> Result<T, RepairError> + Send + 'static,
    ) -> Result<T, RepairError> {
        let done = self.on_reader(move |log| Ok(step(log))).await;
        done.map_err(|error| RepairError::Failed(error.to_string()))?
    }
}

/// The task of a partition with damaged ranges.
async fn keep_repairing(partition: &Partition, due: &Notify) {
    let mut pause = PAUSE;
    loop {
        let repairer = Repairer::acquire(partition).await;
        Box::pin(repairer.round()).await;
        drop(repairer);
        partition.announce_repair();
        // Also between rounds that find further damage, so that a failing disk is not kept busy.
        tokio::time::sleep(PAUSE).await;
        if partition.end_repair_if_done() {
            return;
        }
        let _ = tokio::time::timeout(pause - PAUSE, due.notified()).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

/// Exclusive access to the damaged ranges of a log. The task and an operator's order take turns at it.
struct Repairer<'a> {
    partition: &'a Partition,
    _exclusive: MutexGuard<'a, ()>,
}

impl<'a> Repairer<'a> {
    async fn acquire(partition: &'a Partition) -> Self {
        Repairer { partition, _exclusive: partition.repair_round.lock().await }
    }

    /// Repairs what has a copy, and returns the rest.
    async fn round(&self) -> Vec<DamagedRange> {
        let partition = self.partition;
        let _turn = partition.schedule.repairs.0.acquire().await;
        let image = partition.context.image();
        let Some(agreed) = image.partition(partition.tp) else { return Vec::new() };
        let mut sources = Source::all(partition, &image, agreed);
        // The gap of an accepted loss is copied only where no source has the records.
        for accepts_loss in [false, true] {
            for source in &mut sources {
                self.copy_from(source, accepts_loss).await;
            }
        }
        let surveyed = Survey::new(partition, sources, &image, agreed).run().await;
        for lost in partition.note_survey(&surveyed) {
            tracing::error!("{}", describe(partition, &lost));
        }
        surveyed
    }

    async fn copy_from(&self, source: &mut Source, accepts_loss: bool) {
        let partition = self.partition;
        let mut from = Offset::ZERO;
        while source.responds() && partition.log.damaged_ranges().iter().any(|range| range.end > from) {
            let before = from;
            if let Err(error) = self.copy_segment(source, &mut from, accepts_loss).await {
                tracing::debug!(partition = %partition.tp, %source, %error, "cannot use a copy of damaged records");
                source.unusable = Some(error.to_string());
            }
            if from <= before {
                return;
            }
        }
    }

    /// Repairs the next damaged segment from `from` on as far as the source allows, and moves `from` past it.
    async fn copy_segment(
        &self,
        source: &mut Source,
        from: &mut Offset,
        accepts_loss: bool,
    ) -> Result<(), RepairError> {
        let partition = self.partition;
        let first = *from;
        let Some(mut repair) = partition.on_disk(move |log| log.begin_repair(first, accepts_loss)).await?
        else {
            return Ok(());
        };
        *from = repair.end();
        let mut pushed = Ok::<(), RepairError>(());
        while pushed.is_ok()
            && let Some(wanted) = repair.wanted()
        {
            match source.read(partition, wanted).await {
                RangeResponse::Has { batches, purged_to, compacted_to } => {
                    repair.source_compacted_to(compacted_to);
                    (pushed, repair) =
                        partition.on_disk(move |_| Ok((repair.push(&batches, purged_to), repair))).await?;
                }
                RangeResponse::Lacks { until, .. } => {
                    let skipped = partition.on_disk(move |_| {
                        repair.skip_to(until);
                        Ok(repair)
                    });
                    repair = skipped.await?;
                }
                RangeResponse::Silent(_) => break,
            }
        }
        let offsets = partition.on_disk(move |_| repair.finish()).await?;
        if offsets > 0 {
            tracing::info!(topic = %partition.topic, partition = partition.tp.partition.get(), offsets, %source,
                "repaired damaged records");
            partition.context.meters.partitions.damage_repaired.inc();
        }
        pushed
    }
}

/// Describes a range for readers and operators.
fn describe(partition: &Partition, DamagedRange { offsets, state }: &DamagedRange) -> String {
    let topic = &partition.topic;
    let number = partition.tp.partition;
    let id = partition.context.id;
    let next = match state {
        RangeState::Lost => format!(
            "`strandline topic accept-loss --yes {}` gives them up, so that readers pass them",
            shell::operand(&format!("{topic}:{number}"))
        ),
        RangeState::Copying | RangeState::Waiting(_) => "try again".to_owned(),
    };
    let first = offsets.start;
    let last = offsets.end.plus(-1);
    format!("offsets {first} to {last} of {topic}-{number} are damaged on node {id}: {state}; {next}")
}
