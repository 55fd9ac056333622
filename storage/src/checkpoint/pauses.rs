//! Pauses between the steps of a checkpoint in the background. Without them a checkpoint keeps the device and a
//! processor busy for 10 to 50 ms, and acknowledgements queue up behind it.
//!
//! Only checkpoints for a full journal file or for removed segments pause. They stop pausing when a caller waits for a
//! checkpoint, a backlog waits for the journal, or the journal or the disk runs short of space. A node with a log of
//! `flush=interval` never pauses, because the same thread syncs that log.

use crate::shared::StoreState;
use std::time::Duration;

/// Work after which a pause follows.
const WORK: Duration = Duration::from_micros(200);
const PAUSE: Duration = Duration::from_millis(4);
/// Time after which a checkpoint continues without pauses.
const TIME_LIMIT: Duration = Duration::from_millis(800);
/// Bytes waiting for the journal from which throughput matters more than latency.
const BACKLOG_BYTES: usize = 1 << 20;

/// Decides about the pauses of one checkpoint. Times are those of the disk's clock.
pub struct Pauses<'a> {
    shared: &'a StoreState,
    /// `None`: there are no pauses.
    until: Option<Duration>,
    working_since: Duration,
}

impl<'a> Pauses<'a> {
    /// For work that a caller waits for.
    pub fn none(shared: &'a StoreState) -> Self {
        Pauses { shared, until: None, working_since: Duration::ZERO }
    }

    /// For work in the background that begins now.
    pub fn begin(shared: &'a StoreState) -> Self {
        Pauses::for_at_most(shared, TIME_LIMIT)
    }

    /// Like [`Pauses::begin`], with another time limit.
    pub fn for_at_most(shared: &'a StoreState, time_limit: Duration) -> Self {
        // A simulated disk does not know its condition, and its workers share one thread.
        if shared.disk.condition().is_none() {
            return Pauses::none(shared);
        }
        let now = shared.disk.clock();
        Pauses { shared, until: Some(now + time_limit), working_since: now }
    }

    /// Whether the checkpoint may still pause.
    pub fn has_time(&self) -> bool {
        let shared = self.shared;
        self.until.is_some_and(|until| shared.disk.clock() < until)
            && !shared.is_checkpoint_urgent()
            && !shared.is_stopped()
            && !shared.is_full()
            // The journal has not filled another file, and has a file left.
            && shared.journal_files.used() < shared.journal_files.max().min(3)
            && shared.journal.pending_bytes() < BACKLOG_BYTES
    }

    /// Ends a step, with a pause if one is due.
    pub fn step(&mut self) {
        let disk = &self.shared.disk;
        if self.has_time() && disk.clock() >= self.working_since + WORK {
            disk.pause(PAUSE);
            self.working_since = disk.clock();
        }
    }
}
