//! The compaction worker: chooses the logs and runs the passes, one budget at a time.

use super::error::PassError;
use super::pass::{Pass, PassCost, PassProgress, due};
use super::{Shared, WorkRequest};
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
    shared: Arc<Shared>,
    pass: Option<Pass>,
    /// Logs for which a pass was begun or attempted since the last request to look.
    tried: BTreeSet<TopicPartition>,
    looking: bool,
}

impl CompactionWorker {
    pub fn new(shared: Arc<Shared>) -> Self {
        CompactionWorker { shared, pass: None, tried: BTreeSet::new(), looking: false }
    }

    /// Returns the log that needs compaction most: an overdue log, otherwise the log with the largest dirty share. The
    /// search ends when no log is due, until the next request to look.
    fn next_log(&mut self, now_ms: i64) -> Option<Arc<PartitionLog>> {
        if !self.looking {
            return None;
        }
        let mut due_logs = Vec::new();
        for log in self.shared.all_logs() {
            if self.tried.contains(&log.topic_partition()) {
                continue;
            }
            log.restore_transactions();
            let Some(candidate) = due(&log.lock(), now_ms) else { continue };
            due_logs.push((Reverse((candidate.overdue, candidate.dirty_ppm)), log));
        }
        self.looking = !due_logs.is_empty();
        let (_, log) = due_logs.into_iter().min_by_key(|(urgency, log)| (*urgency, log.topic_partition()))?;
        Some(log)
    }

    fn work(&mut self) -> Result<(), io::Error> {
        let WorkRequest { now_ms, budget_bytes, look } =
            std::mem::take(&mut *self.shared.compaction.request.lock());
        if look {
            self.tried.clear();
            self.looking = true;
        }
        let mut cost = PassCost::default();
        while cost.bytes() < budget_bytes && !self.shared.is_stopped() {
            if self.pass.is_none() {
                let wall_ms = self.shared.time(now_ms);
                let Some(log) = self.next_log(wall_ms) else { break };
                self.tried.insert(log.topic_partition());
                match Pass::begin(&log, wall_ms) {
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
                    stats.last_pass_ms = Some(now_ms);
                    // The log may need another pass, because a pass ends where its map is full.
                    self.tried.remove(&pass.log().topic_partition());
                }
                Err(reason) => {
                    let log = pass.log().clone();
                    pass.abandon();
                    // A request to look may have come during the pass. The other logs get their turns first.
                    self.tried.insert(log.topic_partition());
                    self.note_abandoned(&log, reason)?;
                }
            }
        }
        {
            // A new request to look, made since this run began, must keep the worker busy.
            let request = self.shared.compaction.request.lock();
            let busy = self.looking || self.pass.is_some() || request.look;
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
