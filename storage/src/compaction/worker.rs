//! The compaction worker: chooses the logs and runs the passes, one budget at a time.

use super::error::PassError;
use super::pass::{Pass, PassCost, due};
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

    /// Returns the log that needs compaction most: an overdue one, otherwise the one with the largest dirty
    /// share.
    fn choose(&self, now_ms: i64) -> Option<Arc<PartitionLog>> {
        let logs = self.shared.all_logs().into_iter();
        let due = logs.filter(|log| !self.tried.contains(&log.topic_partition())).filter_map(|log| {
            log.restore_transactions();
            let found = due(&log.lock(), now_ms)?;
            Some((Reverse((found.overdue, found.dirty_ppm)), log))
        });
        due.min_by_key(|(urgency, log)| (*urgency, log.topic_partition())).map(|(_, log)| log)
    }

    fn work(&mut self) -> Result<(), io::Error> {
        let WorkRequest { now_ms, budget_bytes, look } =
            std::mem::take(&mut *self.shared.compaction.request.lock());
        if look {
            self.tried.clear();
            self.looking = true;
        }
        let mut cost = PassCost::default();
        while cost.read + cost.written < budget_bytes && !self.shared.is_stopped() {
            if self.pass.is_none() && !self.begin(self.shared.time(now_ms))? {
                break;
            }
            let Some(mut pass) = self.pass.take() else { continue };
            match pass.step(budget_bytes, &mut cost) {
                Ok(false) => self.pass = Some(pass),
                Ok(true) => {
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
                    self.abandoned(&log, reason)?;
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

    /// Begins a pass for the next log that may need one. `false`: there is no such log.
    fn begin(&mut self, now_ms: i64) -> io::Result<bool> {
        if !self.looking {
            return Ok(false);
        }
        let Some(log) = self.choose(now_ms) else {
            self.looking = false;
            return Ok(false);
        };
        self.tried.insert(log.topic_partition());
        match Pass::begin(&log, now_ms) {
            Ok(pass) => self.pass = pass,
            Err(reason) => self.abandoned(&log, reason)?,
        }
        Ok(true)
    }

    /// Records the early end of a pass. Returns an error only for a failed sync, which is fatal.
    fn abandoned(&self, log: &Arc<PartitionLog>, reason: PassError) -> io::Result<()> {
        let tp = log.topic_partition();
        let error = match reason {
            PassError::Changed => false,
            PassError::Damaged(number, from) => {
                let inner = log.lock();
                // A file that was truncated or removed meanwhile is not evidence of damage.
                if inner.segments.iter().any(|segment| segment.number == number && segment.end > from) {
                    drop(inner);
                    if log.locate(from, false).is_err() {
                        log.note_suspect(&mut log.lock(), from);
                    }
                }
                false
            }
            PassError::NoSpace => {
                // The last measurement of the disk may still show room, and under a quota each one does.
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
        stats.errors += u64::from(error);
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
