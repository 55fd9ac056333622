//! The worker for held appends. It passes them on to the journal in steps, between which small appends are committed.
//!
//! ```text
//!   held ──► choice ─┬─ segments: one sync ──► queue: references
//!                    └─ journal ─────────────► queue: a part of the bytes; the next step follows their commit
//! ```
//!
//! A sync of the file system also writes the dirty pages of other programs. If a sync takes too long, the journal's
//! writer hedges: it copies the held appends into the journal.
//!
//! The journal's second copy of every byte is wasteful for bulk. With 12 logs, batches of 128 KiB and 32 MiB waiting
//! (`storage/examples/load.rs`), the segments have 1.8 times the throughput of the journal, write 1.01 instead of 2.3
//! bytes per byte, and take half the CPU time. The price is that these bytes have no second copy on the node. The sync
//! must reach the disk and report every error, so bulk goes to the segments only where `disk/syncfs.rs` trusts it.

use super::format::CommitTarget;
use super::segment_sync::{SegmentSync, SyncScope};
use super::target_chooser::{BacklogDetector, GroupLoad, TargetChooser};
use super::{PART_BYTES, ReleasedPart};
use crate::shared::StoreState;
use crate::worker::Worker;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// Time after which the journal no longer waits for the segments. A disk that bulk keeps busy often takes several
/// times as long as usual, and a second copy of the bytes would slow it further.
const HEDGE_AFTER: Duration = Duration::from_millis(250);
/// Limit of that time on a disk where bulk usually takes longer. A second copy of each step would cost more than the wait.
const HEDGE_AFTER_MAX: Duration = Duration::from_millis(500);

/// A step in progress. Times are those of the disk's clock.
#[derive(Debug)]
enum Step {
    Sync {
        sync: SegmentSync,
        began: Duration,
    },
    /// `began` is `None` if there was no choice. Such a step is not measured, because it says nothing about a backlog.
    Journal {
        part: ReleasedPart,
        began: Option<Duration>,
    },
}

#[derive(Debug)]
pub struct BulkWorker {
    shared: Arc<StoreState>,
    chooser: TargetChooser,
    backlog: BacklogDetector,
    step: Option<Step>,
}

impl BulkWorker {
    pub fn new(shared: Arc<StoreState>) -> Self {
        let chooser = TargetChooser::new(shared.config.commit_mode);
        BulkWorker { shared, chooser, backlog: BacklogDetector::default(), step: None }
    }

    /// Chooses the target of the next step. `None`: there is no choice, so the bytes go to the journal.
    fn choose(&mut self, held: GroupLoad) -> Option<CommitTarget> {
        let is_backlog = self.backlog.observe(held, held.bytes.saturating_sub(PART_BYTES));
        if !self.shared.allows_segment_commits() {
            return None;
        }
        if self.chooser.is_measured() && !is_backlog {
            return None;
        }
        Some(self.chooser.choose(held))
    }

    fn begin_step(&mut self) -> Option<Step> {
        let held = self.shared.journal.held_load();
        if held.files == 0 {
            return None;
        }
        let target = self.choose(held);
        let journal = &self.shared.journal;
        let began = self.shared.disk.clock();
        match target {
            None => Some(Step::Journal { part: journal.release_part(), began: None }),
            Some(CommitTarget::Journal) => {
                Some(Step::Journal { part: journal.release_part(), began: Some(began) })
            }
            Some(CommitTarget::Segments) => {
                let sync = journal.next_sync(journal.next_ticket())?;
                journal.set_hedge(Some(began + self.hedge_delay(sync.load)));
                Some(Step::Sync { sync, began })
            }
        }
    }

    /// The time for which held appends wait for a sync of this size.
    fn hedge_delay(&self, load: GroupLoad) -> Duration {
        if self.chooser.is_probing() {
            // A probe must not delay any append.
            return Duration::ZERO;
        }
        self.chooser.expected_sync_time(load).saturating_mul(4).clamp(HEDGE_AFTER, HEDGE_AFTER_MAX)
    }

    /// Runs the sync of a step, if it has one, and records how long the step took.
    fn finish_step(&mut self, step: &Step) -> io::Result<()> {
        match step {
            Step::Sync { sync, began } => {
                sync.run(&self.shared)?;
                self.shared.journal.set_hedge(None);
                let took = self.shared.disk.clock().saturating_sub(*began);
                self.shared.meters.waited_for_segments(took.min(self.hedge_delay(sync.load)));
                self.chooser.record(CommitTarget::Segments, sync.load, took);
            }
            Step::Journal { part, began: Some(began) } => {
                let took = self.shared.disk.clock().saturating_sub(*began);
                self.chooser.record(CommitTarget::Journal, part.load, took);
            }
            Step::Journal { part, began: None } => self.chooser.record_unmeasured(part.load),
        }
        Ok(())
    }
}

impl Worker for BulkWorker {
    fn name(&self) -> &'static str {
        "journal bulk"
    }

    fn begin(&mut self) {
        if self.step.is_none() {
            self.step = self.begin_step();
        }
    }

    fn needs_disk(&self) -> bool {
        matches!(self.step, Some(Step::Sync { .. }))
    }

    fn run(&mut self) -> io::Result<()> {
        if self.shared.is_stopped() || self.shared.is_failed() {
            self.step = None;
            return Ok(());
        }
        self.begin();
        if let Some(Step::Journal { part, .. }) = &self.step
            && !self.shared.journal.is_durable(part)
        {
            // The journal's writer wakes this worker when the part is durable.
            return Ok(());
        }
        let Some(step) = self.step.take() else { return Ok(()) };
        self.finish_step(&step)?;
        if self.shared.journal.held_load().files > 0 {
            self.shared.journal.wake_bulk();
        }
        Ok(())
    }
}

/// Releases all appends that are held now, so that they have their sequence numbers. An error is fatal.
pub fn release_held(shared: &StoreState) -> io::Result<()> {
    let before = shared.journal.next_ticket();
    while let Some(sync) = shared.journal.next_sync(before) {
        // A checkpoint of few files must not wait for the writes of other programs.
        let is_excessive =
            matches!(sync.scope, SyncScope::Filesystem) && sync.load.files <= shared.config.sync_files_max;
        if shared.allows_segment_commits() && !is_excessive {
            sync.run(shared)?;
        } else {
            shared.journal.release_part();
        }
    }
    Ok(())
}
