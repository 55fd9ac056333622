//! Syncs the segments on its own thread, so that the journal can continue when that takes long: the sync also
//! writes what other programs have left, and a disk that hangs would hold up all appends.
//!
//! ```text
//!   journal:  start ──── wait, a limited time ───────┬── synced: the group refers to the segments
//!                                                    └── not yet: the same bytes go to the journal
//!   this:       └─ syncfs ───────────────────────────────── duration, for the next choice
//! ```
//!
//! There is one sync at a time. Without threads (a simulated disk) the journal's worker syncs itself.

use super::choice::Load;
use crate::segment::LOGS;
use crate::shared::Shared;
use crate::worker::{Waker, Worker, WorkerHost};
use parking_lot::{Condvar, Mutex};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// Time after which the journal no longer waits for the segments. A disk that bulk keeps busy often takes several
/// times as long as usual, and a second copy of the group would slow it further.
const HEDGE_AFTER: Duration = Duration::from_millis(250);
/// The same where bulk usually takes longer: a second copy of each group would cost more than the wait.
const HEDGE_AFTER_MAX: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
enum Step {
    #[default]
    Idle,
    Asked(Load),
    Running,
    Done(Load, Duration),
    Failed(io::ErrorKind),
}

#[derive(Debug, Default)]
struct Exchange {
    step: Mutex<Step>,
    changed: Condvar,
}

/// The journal's side.
#[derive(Debug)]
pub struct SegmentSync {
    exchange: Arc<Exchange>,
    waker: Waker,
}

impl SegmentSync {
    /// Starts the thread, unless the disk is a simulated one, which does not know its operations in progress.
    pub fn start(shared: &Arc<Shared>, host: &dyn WorkerHost) -> Option<SegmentSync> {
        shared.disk.condition()?;
        let exchange = Arc::<Exchange>::default();
        let worker = SyncWorker { shared: shared.clone(), exchange: exchange.clone() };
        Some(SegmentSync { exchange, waker: host.spawn(Box::new(worker)) })
    }

    /// Whether a sync has not returned yet.
    pub fn is_busy(&self) -> bool {
        matches!(*self.exchange.step.lock(), Step::Asked(_) | Step::Running)
    }

    /// Starts a sync for a group of this size. The previous one must have returned.
    pub fn begin(&self, load: Load) {
        let mut step = self.exchange.step.lock();
        // A failed sync must not be repeated; `wait` reports it.
        if !matches!(*step, Step::Failed(_)) {
            *step = Step::Asked(load);
            drop(step);
            self.waker.wake();
        }
    }

    /// Waits for the sync to return, but not much longer than `usual`. `false`: it continues.
    ///
    /// # Errors
    /// If it failed.
    pub fn wait(&self, usual: Duration) -> io::Result<bool> {
        let limit = usual.saturating_mul(4).clamp(HEDGE_AFTER, HEDGE_AFTER_MAX);
        let mut step = self.exchange.step.lock();
        let running = |step: &mut Step| matches!(step, Step::Asked(_) | Step::Running);
        let late = self.exchange.changed.wait_while_for(&mut step, running, limit).timed_out();
        match &*step {
            Step::Failed(kind) => Err(io::Error::new(*kind, "the segments could not be synced")),
            _ => Ok(!late),
        }
    }

    /// Takes the size and the duration of the last sync, if it has returned.
    pub fn take_measured(&self) -> Option<(Load, Duration)> {
        let mut step = self.exchange.step.lock();
        let Step::Done(load, took) = *step else { return None };
        *step = Step::Idle;
        Some((load, took))
    }
}

#[derive(Debug)]
struct SyncWorker {
    shared: Arc<Shared>,
    exchange: Arc<Exchange>,
}

impl Worker for SyncWorker {
    fn name(&self) -> &'static str {
        "segment sync"
    }

    fn run(&mut self) -> io::Result<()> {
        let load = {
            let mut step = self.exchange.step.lock();
            let Step::Asked(load) = *step else { return Ok(()) };
            *step = Step::Running;
            load
        };
        let began = self.shared.disk.clock();
        // One call for all files; it makes their names durable too. A checkpoint may share the descriptor: their
        // syncs take turns, and a failure is reported to all later ones.
        let synced = self.shared.disk.sync_filesystem(&self.shared.root.join(LOGS));
        let took = self.shared.disk.clock().saturating_sub(began);
        *self.exchange.step.lock() = match &synced {
            Ok(()) => Step::Done(load, took),
            Err(error) => Step::Failed(error.kind()),
        };
        self.exchange.changed.notify_all();
        // Even if the caller has stopped waiting: after a failed sync the durable state is unknown.
        synced.inspect_err(|_| self.shared.fail())
    }
}
