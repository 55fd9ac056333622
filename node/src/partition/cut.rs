//! Work on the log that waits for the disk or the bucket before the replica takes a role: a link's rewind, the
//! alignment with the bucket, and the copy of records that are about to be cut.
//!
//! The replica has no role meanwhile, whatever the image says, so only the task with the [`LogCut`] changes its log.
//! After a failure or a restart the work begins again, and finds what is left of it.

use super::{Partition, ROLE_RETRY_MS, RoleState};
use crate::context::Context;
use crate::error::ServeError;
use std::sync::Arc;
use strandline_metadata::links::Rewind;
use strandline_record::{Offset, TopicPartition};
use strandline_storage::{LogError, PartitionLog};

/// The part of a partition's locked state that belongs to cuts.
#[derive(Debug, Default)]
pub(super) struct CutState {
    is_running: bool,
    /// The last attempt failed, and is listed as a problem.
    has_failed: bool,
}

impl CutState {
    /// Whether a task is cutting the log.
    pub fn is_running(&self) -> bool {
        self.is_running
    }

    /// Takes back the report of a failed attempt.
    pub fn clear_problem(&mut self, context: &Context, tp: TopicPartition) {
        if std::mem::take(&mut self.has_failed) {
            context.problems.clear(&problem_key(tp));
        }
    }
}

/// Exclusive access to the log of a replica without a role. Its task must finish it.
#[must_use]
pub(super) struct LogCut {
    partition: Arc<Partition>,
}

impl LogCut {
    /// Keeps the replica from taking a role. `None` if the partition is being dropped.
    pub fn begin(partition: &Partition, state: &mut CutState) -> Option<Self> {
        assert!(!state.is_running, "{}: two tasks cut the log", partition.tp);
        let partition = partition.this.upgrade()?;
        state.is_running = true;
        Some(LogCut { partition })
    }

    pub fn partition(&self) -> &Arc<Partition> {
        &self.partition
    }

    /// Truncates or resets the log.
    pub fn change_log(
        &self,
        change: impl FnOnce(&Arc<PartitionLog>) -> Result<(), LogError>,
    ) -> Result<(), ServeError> {
        let log = &self.partition.log;
        let tp = self.partition.tp;
        self.partition.event(|state, deferred| {
            deferred.skips_tick = true;
            assert!(matches!(state.role, RoleState::Idle), "{tp}: a task cuts the log of a role");
            if state.stopped {
                return Err(ServeError::ShuttingDown);
            }
            change(log).map_err(|error| ServeError::Storage(error.to_string()))?;
            state.replica.truncated(log.log_start(), log.log_end());
            state.replica.lower_high_watermark(log.log_end());
            Ok(())
        })
    }

    /// Lets the replica take a role again after a cut at `offset`: at once, or after a pause if the cut has failed.
    pub fn finish(self, offset: Offset, result: Result<(), ServeError>) {
        let partition = &self.partition;
        let now_ms = partition.context.now_ms();
        partition.event(|state, _| {
            state.cut.is_running = false;
            match result {
                Ok(()) => {
                    state.retry_role_at_ms = Some(now_ms);
                    state.cut.clear_problem(&partition.context, partition.tp);
                }
                Err(_) if state.stopped => {}
                Err(error) => {
                    let topic = &partition.topic;
                    let number = partition.tp.partition;
                    let text = format!(
                        "cannot cut topic {topic}, partition {number} at offset {offset} and keep the cut records in \
                         orphaned/: {error}; the partition is unavailable until that succeeds"
                    );
                    partition.context.problems.set(&problem_key(partition.tp), text);
                    state.cut.has_failed = true;
                    state.retry_role_at_ms = Some(now_ms + ROLE_RETRY_MS);
                }
            }
        });
        partition.retry_role_if_due(now_ms);
    }

    /// Like [`LogCut::finish`], for the cut that carries out a rewind.
    pub fn finish_rewind(self, rewind: Rewind, result: Result<(), ServeError>) {
        if result.is_ok() {
            self.partition.event(|state, _| state.rewind.note_done(rewind));
        }
        self.finish(rewind.offset, result);
    }

    /// Lets the replica take a role again after `pause_ms`, although its log was not cut.
    pub fn finish_unchanged(self, pause_ms: u64) {
        let now_ms = self.partition.context.now_ms();
        self.partition.event(|state, _| {
            state.cut.is_running = false;
            state.retry_role_at_ms = Some(now_ms + pause_ms);
        });
        self.partition.retry_role_if_due(now_ms);
    }
}

fn problem_key(tp: TopicPartition) -> String {
    format!("rewind:{tp}")
}
