//! The worker for held appends. It passes them on to the journal in steps, between which small appends are committed.
//!
//! ```text
//!   held ──► choice ─┬─ segments: one sync ──► queue: references
//!                    └─ journal ─────────────► queue: a part of the bytes; the next step follows their commit
//! ```
//!
//! A sync of the file system also writes what other programs have left. If a sync takes too long, the journal's
//! worker takes the held appends itself, with their bytes.
//!
//! The journal's second copy of every byte is wasteful for bulk. With 12 logs, batches of 128 KiB and 32 MiB waiting
//! (`storage/examples/load.rs`), the segments have 1.8 times the throughput of the journal, write 1.01 instead of 2.3
//! bytes per byte, and take half the CPU time. The price is that these bytes have no second copy on the node. The sync
//! must reach the disk and report every error, so bulk goes to the segments only where `disk/syncfs.rs` trusts it.

use super::choice::{Choice, Load, Pressure};
use super::format::Place;
use super::segment_sync::{SegmentSync, Target};
use super::{PART_BYTES, ReleasedPart};
use crate::shared::Shared;
use crate::worker::Worker;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// Time after which the journal no longer waits for the segments. A disk that bulk keeps busy often takes several
/// times as long as usual, and a second copy of the bytes would slow it further.
const HEDGE_AFTER: Duration = Duration::from_millis(250);
/// The same where bulk usually takes longer: a second copy of each step would cost more than the wait.
const HEDGE_AFTER_MAX: Duration = Duration::from_millis(500);

/// Work that has begun. Times are those of the disk's clock.
#[derive(Debug)]
enum Step {
    Sync {
        sync: SegmentSync,
        began: Duration,
    },
    /// `began` is `None` if there was no choice, so that the duration says nothing about a backlog.
    Journal {
        part: ReleasedPart,
        began: Option<Duration>,
    },
}

#[derive(Debug)]
pub struct BulkWorker {
    shared: Arc<Shared>,
    choice: Choice,
    pressure: Pressure,
    step: Option<Step>,
}

impl BulkWorker {
    pub fn new(shared: Arc<Shared>) -> Self {
        let choice = Choice::new(shared.config.commit_mode);
        BulkWorker { shared, choice, pressure: Pressure::default(), step: None }
    }

    /// Chooses the place of the next step; `None`: the journal, because there is no choice.
    fn choose(&mut self, held: Load) -> Option<Place> {
        let is_backlog = self.pressure.is_backlog(held, held.bytes.saturating_sub(PART_BYTES));
        let has_choice = self.shared.allows_segment_commits() && (is_backlog || !self.choice.is_measured());
        has_choice.then(|| self.choice.place(held))
    }

    fn begin_step(&mut self) -> Option<Step> {
        let held = self.shared.journal.held_load();
        if held.files == 0 {
            return None;
        }
        let place = self.choose(held);
        let journal = &self.shared.journal;
        let began = self.shared.disk.clock();
        if place != Some(Place::Segments) {
            return Some(Step::Journal { part: journal.release_part(), began: place.map(|_| began) });
        }
        let sync = journal.next_sync(journal.next_ticket())?;
        journal.set_hedge(Some(began + self.patience(sync.load)));
        Some(Step::Sync { sync, began })
    }

    /// The time for which held appends wait for a sync of this size.
    fn patience(&self, load: Load) -> Duration {
        if self.choice.looks() {
            // Nobody waits for a measurement.
            return Duration::ZERO;
        }
        self.choice.usual(load).saturating_mul(4).clamp(HEDGE_AFTER, HEDGE_AFTER_MAX)
    }

    /// `false`: the step waits for the journal's worker, which wakes this one.
    fn finish(&mut self, step: &Step) -> io::Result<bool> {
        let since = |began: &Duration| self.shared.disk.clock().saturating_sub(*began);
        match step {
            Step::Sync { sync, began } => {
                sync.run(&self.shared)?;
                self.shared.journal.set_hedge(None);
                let took = since(began);
                self.shared.meters.waited_for_segments(took.min(self.patience(sync.load)));
                self.choice.took(Place::Segments, sync.load, took);
            }
            Step::Journal { part, .. } if !self.shared.journal.is_durable(part) => return Ok(false),
            Step::Journal { part, began: Some(began) } => {
                self.choice.took(Place::Journal, part.load, since(began))
            }
            Step::Journal { part, began: None } => self.choice.passed(part.load),
        }
        Ok(true)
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

    fn run(&mut self) -> io::Result<()> {
        if self.shared.is_stopped() || self.shared.is_failed() {
            self.step = None;
            return Ok(());
        }
        self.begin();
        let Some(step) = self.step.take() else { return Ok(()) };
        if !self.finish(&step)? {
            self.step = Some(step);
        } else if self.shared.journal.held_load().files > 0 {
            self.shared.journal.wake_bulk();
        }
        Ok(())
    }
}

/// Releases all appends that are held now, so that they have their sequence numbers. An error is fatal.
pub fn release_held(shared: &Shared) -> io::Result<()> {
    let before = shared.journal.next_ticket();
    while let Some(sync) = shared.journal.next_sync(before) {
        // A checkpoint of few files must not wait for the writes of other programs.
        let is_excessive =
            matches!(sync.target, Target::Filesystem) && sync.load.files <= shared.config.sync_files_max;
        if shared.allows_segment_commits() && !is_excessive {
            sync.run(shared)?;
        } else {
            shared.journal.release_part();
        }
    }
    Ok(())
}
