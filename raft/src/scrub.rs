//! The check and repair of Raft's files while the node runs. The state in memory is the good copy: a new snapshot
//! replaces a damaged one, and a new snapshot and segment replace damaged segments.

use crate::handle::RaftHandle;
use crate::state_machine::is_damaged;
use futures::future::BoxFuture;
use std::io;
use std::time::Duration;

const REPAIR_DEADLINE: Duration = Duration::from_secs(20);
const REPAIR_POLL: Duration = Duration::from_millis(100);

/// The files that [`RaftHandle::check_files`] has found damaged or missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DamagedFiles {
    /// The newest such segment of the log.
    segment: Option<u64>,
    snapshot: bool,
}

impl RaftHandle {
    /// Reads the log and the snapshot. Blocks. Also flushes the state store, which is a second copy of both.
    pub fn check_files(&self) -> io::Result<Option<DamagedFiles>> {
        let inner = self.inner();
        inner.state_worker.flush();
        inner.log.renew_end_note();
        let segment = inner.log.find_damage(&*inner.disk, &inner.config.dir.join("log"))?;
        inner.snapshots.ensure_dir()?;
        let is_expected = self.metrics().snapshot.is_some();
        let snapshot = match inner.snapshots.load() {
            Ok(found) => is_expected && found.is_none(),
            Err(error) if is_damaged(&error) => true,
            Err(error) => return Err(error),
        };
        Ok((segment.is_some() || snapshot).then_some(DamagedFiles { segment, snapshot }))
    }

    /// Replaces damaged files.
    ///
    /// # Errors
    /// The reason why they are still in use. A later call may succeed.
    #[inline(never)]
    pub fn repair_files(&self, damaged: DamagedFiles) -> BoxFuture<'_, io::Result<()>> {
        let repair = async move {
            let inner = self.inner();
            if !inner.snapshots.has_room()? {
                return Err(io::Error::other("the disk has no room for a snapshot"));
            }
            if damaged.snapshot {
                // The state machine writes it again when it cannot read it.
                inner.raft.get_snapshot().await.map_err(io::Error::other)?;
            }
            let Some(segment) = damaged.segment else { return Ok(()) };
            inner.log.retire_segment(segment).await?;
            let last = self.last_log_index();
            while inner.log.has_segment(segment) {
                let metrics = self.metrics();
                if metrics.snapshot >= Some(last) {
                    inner.raft.trigger().purge_log(last).await.map_err(io::Error::other)?;
                } else if metrics.applied >= Some(last) {
                    inner.raft.trigger().snapshot().await.map_err(io::Error::other)?;
                }
                tokio::time::sleep(REPAIR_POLL).await;
            }
            Ok(())
        };
        Box::pin(async move {
            let late = |_| io::Error::other("no snapshot has replaced the entries yet");
            tokio::time::timeout(REPAIR_DEADLINE, repair).await.map_err(late)?
        })
    }
}
