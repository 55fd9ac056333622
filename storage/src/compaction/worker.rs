//! The compaction worker: chooses the logs and runs the passes, one budget at a time.

use super::error::PassError;
use super::pass::{Pass, PassCost, PassProgress, due};
use super::{StoreState, WorkRequest};
use crate::log::PartitionLog;
use crate::worker::Worker;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use strandline_record::TopicPartition;

/// The compaction worker: see [`super`].
#[derive(Debug)]
pub struct CompactionWorker {
    shared: Arc<StoreState>,
    pass: Option<Pass>,
    /// Logs for which a pass was begun or attempted since the last rescan request.
    tried: BTreeSet<TopicPartition>,
    scanning: bool,
}

impl CompactionWorker {
    pub fn new(shared: Arc<StoreState>) -> Self {
        CompactionWorker { shared, pass: None, tried: BTreeSet::new(), scanning: false }
    }

    /// Returns the log that needs compaction most: an overdue log, otherwise the log with the largest dirty share. The
    /// search ends when no log is due, until the next rescan request.
    fn next_log(&mut self, wall_ms: i64) -> Option<Arc<PartitionLog>> {
        if !self.scanning {
            return None;
        }
        let mut due_logs = Vec::new();
        for log in self.shared.all_logs() {
            if self.tried.contains(&log.topic_partition()) {
                continue;
            }
            log.restore_transactions();
            let Some(candidate) = due(&log.lock(), wall_ms) else { continue };
            due_logs.push((Reverse((candidate.overdue, candidate.dirty_ppm)), log));
        }
        self.scanning = !due_logs.is_empty();
        let (_, log) = due_logs.into_iter().min_by_key(|(urgency, log)| (*urgency, log.topic_partition()))?;
        Some(log)
    }

    fn work(&mut self) -> Result<(), io::Error> {
        let WorkRequest { wall_ms, budget_bytes, rescan } =
            std::mem::take(&mut *self.shared.compaction.request.lock());
        if rescan {
            self.tried.clear();
            self.scanning = true;
        }
        let mut cost = PassCost::default();
        while cost.bytes() < budget_bytes && !self.shared.is_stopped() {
            if self.pass.is_none() {
                let known_time_ms = self.shared.time(wall_ms);
                let Some(log) = self.next_log(known_time_ms) else { break };
                self.tried.insert(log.topic_partition());
                match Pass::begin(&log, known_time_ms) {
                    Ok(pass) => self.pass = pass,
                    Err(reason) => self.note_abandoned(&log, reason)?,
                }
            }
            let Some(mut pass) = self.pass.take() else { continue };
            match pass.step(budget_bytes, &mut cost) {
                Ok(PassProgress::BudgetSpent) => self.pass = Some(pass),
                Ok(PassProgress::Complete) => {
                    let mut stats = self.shared.compaction.stats.lock();
                    stats.passes += 1;
                    stats.last_pass_ms = Some(wall_ms);
                    // The log may need another pass, because a pass ends where its map is full.
                    self.tried.remove(&pass.log().topic_partition());
                }
                Err(reason) => {
                    let log = pass.log().clone();
                    pass.abandon();
                    // A rescan request may have come during the pass. The other logs get their turns first.
                    self.tried.insert(log.topic_partition());
                    self.note_abandoned(&log, reason)?;
                }
            }
        }
        {
            // A new rescan request, made since this run began, must keep the worker busy.
            let request = self.shared.compaction.request.lock();
            let busy = self.scanning || self.pass.is_some() || request.rescan;
            self.shared.compaction.busy.store(busy, Ordering::Release);
        }
        let mut stats = self.shared.compaction.stats.lock();
        stats.bytes_read += cost.read;
        stats.bytes_written += cost.written;
        stats.records_removed += cost.records_removed;
        stats.segments_replaced += cost.segments_replaced;
        Ok(())
    }

    /// Records the early end of a pass. Returns an error only for a failed sync, which is fatal.
    fn note_abandoned(&self, log: &Arc<PartitionLog>, reason: PassError) -> io::Result<()> {
        let tp = log.topic_partition();
        let is_error = match reason {
            PassError::Changed => false,
            PassError::Damaged(number, from) => {
                // A file that was truncated or removed meanwhile is not evidence of damage.
                let is_listed = log.lock().segments.iter().any(|it| it.number == number && it.end > from);
                if is_listed && log.locate(from, false).is_err() {
                    log.note_suspect(&mut log.lock(), from);
                }
                false
            }
            PassError::NoSpace => {
                // The last measurement of the disk may still show room, and under a quota it always does.
                self.shared.reclaim.finish();
                tracing::warn!(log = %tp, "not enough disk space to compact the log");
                true
            }
            PassError::Failed(error) => {
                tracing::error!(log = %tp, %error, "cannot compact the log");
                true
            }
            PassError::Fatal(error) => return Err(error),
        };
        let mut stats = self.shared.compaction.stats.lock();
        stats.abandoned += 1;
        stats.errors += u64::from(is_error);
        Ok(())
    }
}

impl Worker for CompactionWorker {
    fn name(&self) -> &'static str {
        "compaction"
    }

    fn run(&mut self) -> io::Result<()> {
        if self.shared.is_stopped() || self.shared.is_failed() {
            // The unfinished file is removed at the next start.
            self.pass = None;
            return Ok(());
        }
        let done = self.work();
        if done.is_err() {
            self.shared.fail();
        }
        done
    }
}
