//! The background worker that takes checkpoints, prepares journal files and syncs the logs with `flush=interval`.

use super::sync::sync_logs;
use super::{Kind, Outcome, run, run_routine};
use crate::log::PartitionLog;
use crate::shared::StoreState;
use crate::worker::Worker;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// Delay before a checkpoint is tried again after the disk was too full for it.
const FULL_RETRY: Duration = Duration::from_secs(1);

/// Does the slow file work, so that the journal need not wait for it.
#[derive(Debug)]
pub struct CheckpointWorker {
    shared: Arc<StoreState>,
    /// The last checkpoint found the disk full.
    must_retry: bool,
    /// Logs with `flush=interval`, and the shortest of their intervals.
    interval_logs: Vec<Arc<PartitionLog>>,
    interval: Option<Duration>,
}

impl CheckpointWorker {
    pub fn new(shared: Arc<StoreState>) -> Self {
        CheckpointWorker { shared, must_retry: false, interval_logs: Vec::new(), interval: None }
    }

    fn work(&mut self) -> io::Result<()> {
        let requests = self.shared.take_requests();
        if requests.checkpoint || self.must_retry {
            let outcome = if self.interval.is_some() || requests.intervals {
                // Logs with `flush=interval` wait for this thread, so it must not pause.
                run(&self.shared, Kind::Running)?
            } else {
                run_routine(&self.shared, Kind::Running)?
            };
            self.must_retry = outcome == Outcome::DiskFull;
        }
        if requests.prepare {
            match self.shared.journal_files.prepare_piece(&*self.shared.disk) {
                Ok(()) => {}
                // The journal also works with unprepared files.
                Err(error) if error.kind() == io::ErrorKind::StorageFull => {}
                Err(error) => return Err(error),
            }
        }
        if requests.intervals {
            (self.interval_logs, self.interval) = self.shared.interval_logs();
        }
        sync_logs(&self.shared, &self.interval_logs)
    }
}

impl Worker for CheckpointWorker {
    fn name(&self) -> &'static str {
        "checkpoint"
    }

    fn run(&mut self) -> io::Result<()> {
        if self.shared.is_stopped() {
            self.interval_logs.clear();
            self.interval = None;
            return Ok(());
        }
        let done = self.work();
        if done.is_err() {
            self.shared.fail();
        }
        done
    }

    fn period(&self) -> Option<Duration> {
        if !self.must_retry {
            return self.interval;
        }
        Some(self.interval.map_or(FULL_RETRY, |interval| interval.min(FULL_RETRY)))
    }
}
