//! Restoring a backup: the leader appends its batches at their own offsets, and answers when they are durable
//! on every in-sync replica, as for a produce request with `acks=all`.

use super::leading::Waiting;
use super::produce::refused;
use super::{Acks, Completion, DeferredActions, Partition, Produced, RoleState, State};
use crate::error::ServeError;
use strandline_record::{LeaderEpoch, Offset};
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
            Err(error) => deferred.done.push((completion, Err(error))),
            Ok((produced, end)) => match &mut state.role {
                RoleState::Leader(leading) if !leading.core.is_acknowledged(Acks::All, end) => {
                    leading.wait(Acks::All, Waiting { end, produced, deadline_ms, completion });
                }
                _ => deferred.done.push((completion, Ok(produced))),
            },
        });
    }

    /// Returns the answer and the log end offset that must be durable before it is sent.
    fn append_backup(
        &self,
        state: &mut State,
        checked: Result<CheckedBackup, AppendError>,
        leader_epoch: Option<LeaderEpoch>,
        deferred: &mut DeferredActions,
    ) -> Result<(Produced, Offset), ServeError> {
        self.check_open(state, leader_epoch)?;
        let leading = self.leading(state, leader_epoch)?;
        leading.core.check_produce(Acks::All).map_err(refused)?;
        let epoch = leading.core.epoch();
        let local_start = leading.core.log_start();
        let log_start = state.log_start(local_start);
        self.check_room_for_backlog(state)?;
        let now_ms = self.context.clock.wall_ms();
        let appended = checked
            .and_then(|checked| self.log.append_backup(checked, epoch, now_ms))
            .map_err(|error| self.append_error(error))?;
        let end = appended.last_offset.plus(1);
        if appended.written {
            self.log_grew(state, end, deferred);
        }
        let produced = Produced {
            base_offset: appended.base_offset,
            log_append_time_ms: None,
            log_start,
            duplicate: !appended.written,
            repeats: Vec::new(),
        };
        Ok((produced, end))
    }
}
