//! Restoring a backup: the leader appends its batches at their own offsets, and responds when they are durable on every
//! in-sync replica, as for a produce request with `acks=all`.

use super::produce::{AppendedBatch, refused};
use super::{Acks, Completion, DeferredActions, Partition, Produced, State};
use crate::error::ServeError;
use strandline_record::LeaderEpoch;
use strandline_storage::{AppendError, BackupBatches, CheckedBackup};

impl Partition {
    /// Appends batches of a backup and reports the result through `completion`, now or when they are durable.
    pub fn restore(
        &self,
        backup: &BackupBatches,
        resumes: bool,
        leader_epoch: Option<LeaderEpoch>,
        deadline_ms: u64,
        completion: Completion,
    ) {
        // Checked before locking, so that large batches delay neither followers nor consumers.
        let checked = self.log.check_backup(backup).map(|checked| checked.resuming(resumes));
        self.event(|state, deferred| match self.append_backup(state, checked, leader_epoch, deferred) {
            Ok(appended) => {
                state.respond_when_durable(appended, Acks::All, deadline_ms, completion, deferred)
            }
            Err(error) => deferred.done.push((completion, Err(error))),
        });
    }

    fn append_backup(
        &self,
        state: &mut State,
        checked: Result<CheckedBackup, AppendError>,
        leader_epoch: Option<LeaderEpoch>,
        deferred: &mut DeferredActions,
    ) -> Result<AppendedBatch, ServeError> {
        self.check_open(state, leader_epoch)?;
        let leading = self.leading(state, leader_epoch)?;
        leading.core.check_produce(Acks::All).map_err(refused)?;
        let epoch = leading.core.epoch();
        let local_start = leading.core.log_start();
        let log_start = state.log_start(local_start);
        self.check_room_for_backlog(state)?;
        let wall_ms = self.context.clock.wall_ms();
        let appended = checked
            .and_then(|checked| self.log.append_backup(checked, epoch, wall_ms))
            .map_err(|error| self.append_error(error))?;
        let end = appended.last_offset.plus(1);
        if appended.written {
            self.log_grew(state, end, deferred);
        }
        let response = Produced {
            base_offset: appended.base_offset,
            log_append_time_ms: None,
            log_start,
            duplicate: !appended.written,
            repeats: Vec::new(),
        };
        Ok(AppendedBatch { response, end })
    }
}
