//! Makes the two tiers fit each other before a replica leads. The replica has no role meanwhile.
//!
//! Each step can be repeated after a failure, also by another replica. A rewind lowers the remote end
//! *before* it cuts the local log, so a log that ends below the remote end is always one that the bucket
//! replaces.

use crate::error::ServeError;
use crate::partition::cut::LogCut;
use crate::partition::{Fetched, Partition, ReadRequest, State};
use std::ops::Range;
use std::sync::Arc;
use strandline_core::tier::conflict;
use strandline_metadata::links::Rewind;
use strandline_metadata::tier::{RemoteLog, TierCommand};
use strandline_record::{BatchHeader, Isolation, LeaderEpoch, Offset};
use strandline_storage::ReadError;

/// Size of one read of records that a rewind cuts.
const READ_BYTES: usize = 2 << 20;

/// A step that is due before a replica leads.
enum Step {
    /// The local log does not continue the remote one. Its records from this offset on are in no object.
    Restart(Offset),
    /// The remote log, or the local start, lies above the offset of a link's rewind.
    Rewind(Rewind),
}

impl Partition {
    /// Begins the next step, if one is due before this replica leads in `epoch`. The image is applied again
    /// after it.
    pub(in crate::partition) fn begin_aligning(&self, state: &mut State, epoch: LeaderEpoch) -> bool {
        let Some(remote) = state.remote.clone() else { return false };
        let local = self.log.log_start()..self.log.log_end();
        let rewind = state.rewind.agreed().filter(|rewind| {
            // Tiering may have begun after the cut, when the log start had passed the offset again.
            let is_cut = self.log.epoch_start_above(LeaderEpoch(rewind.leader_epoch.get() - 1)).is_some();
            remote.end() > rewind.offset || local.start > rewind.offset && !is_cut
        });
        let restart = conflict(&remote, local.clone(), &self.log.epochs_in(local));
        let Some(step) = restart.map(Step::Restart).or(rewind.map(Step::Rewind)) else { return false };
        let Some(cut) = LogCut::begin(self, &mut state.cut) else { return false };
        crate::env::spawn(async move {
            let partition = cut.partition();
            let (offset, result) = match step {
                Step::Restart(from) => (from, partition.restart_log(&cut, from, remote.end(), epoch).await),
                Step::Rewind(rewind) => {
                    (rewind.offset, partition.rewind_remote(&cut, remote, rewind, epoch).await)
                }
            };
            cut.finish(offset, result);
        });
        true
    }

    /// Keeps the records from `from` on in `orphaned/`, and begins an empty log at the remote `end`.
    async fn restart_log(
        &self,
        cut: &LogCut,
        from: Offset,
        end: Offset,
        epoch: LeaderEpoch,
    ) -> Result<(), ServeError> {
        let log_end = self.log.log_end();
        if from < log_end {
            self.on_reader(move |log| log.keep_lost(from, epoch))
                .await
                .map_err(|error| self.read_error(error))?;
        }
        cut.change_log(|log| log.reset_to(end))?;
        tracing::warn!(topic = %self.topic, partition = self.tp.partition.get(), %log_end, remote_end = %end,
            set_aside = log_end.get() - from.get(),
            "the log does not continue the one in the bucket, so it begins again at the remote end");
        Ok(())
    }

    /// Keeps the records that a rewind cuts from both tiers, and lowers the remote end and the local start.
    async fn rewind_remote(
        &self,
        cut: &LogCut,
        remote: Arc<RemoteLog>,
        rewind: Rewind,
        epoch: LeaderEpoch,
    ) -> Result<(), ServeError> {
        let end = self.keep_cut_records(&remote, rewind).await.map_err(|error| self.read_error(error))?;
        if end < remote.end() {
            self.agree(TierCommand::RewindRemote {
                tp: self.tp,
                tier: remote.tier,
                leader_epoch: epoch,
                end,
            })
            .await?;
        }
        if end < self.log.log_start() {
            cut.change_log(|log| log.reset_to(end))?;
        }
        Ok(())
    }

    /// Returns the remote end after the rewind: where the batch with its offset begins.
    async fn keep_cut_records(&self, remote: &RemoteLog, rewind: Rewind) -> Result<Offset, ReadError> {
        let offset = rewind.offset;
        let local_start = self.log.log_start();
        let is_remote = offset < remote.end();
        let log_start = self.state.lock().log_start_as_leader(local_start);
        let from = offset.max(if is_remote { log_start } else { local_start });
        let cut_runs = remote.runs.iter().filter(|run| run.name.base >= from && run.end <= local_start);
        let remote_bytes = cut_runs.map(|run| run.bytes).sum();
        self.keep_records(rewind.leader_epoch, None, from..self.log.log_end(), remote_bytes).await?;
        if !is_remote || offset <= log_start {
            return Ok(offset.min(remote.end()));
        }
        let batch = self.read_both_tiers(offset..self.log.log_end(), 1).await?;
        let header =
            BatchHeader::parse(&batch.batches).map_err(|error| ReadError::Failed(error.to_string()))?;
        let end = header.base_offset().max(log_start);
        if end < offset {
            self.keep_records(rewind.leader_epoch, Some(offset), end..header.next_offset(), 0).await?;
        }
        Ok(end)
    }

    /// Copies records of both tiers to `orphaned/`; see [`strandline_storage::PartitionLog::begin_lost`].
    async fn keep_records(
        &self,
        epoch: LeaderEpoch,
        spare_until: Option<Offset>,
        offsets: Range<Offset>,
        remote_bytes: u64,
    ) -> Result<(), ReadError> {
        let Range { start: mut next, end } = offsets;
        let begun = self.on_reader(move |log| log.begin_lost(epoch, spare_until, &offsets, remote_bytes));
        let Some(mut copy) = begun.await? else { return Ok(()) };
        while next < end {
            let read = self.read_both_tiers(next..end, READ_BYTES).await;
            // Also after a failed read, because dropping the copy waits for the disk.
            (next, copy) = self
                .on_reader(move |_| {
                    let Fetched { batches, aborted, .. } = read?;
                    Ok((copy.add(next, &batches, &aborted)?, copy))
                })
                .await?;
        }
        self.on_reader(move |_| copy.finish()).await
    }

    async fn read_both_tiers(&self, offsets: Range<Offset>, max_bytes: usize) -> Result<Fetched, ReadError> {
        let request = ReadRequest {
            from: offsets.start,
            leader_epoch: None,
            last_fetched_epoch: None,
            max_bytes,
            min_one_batch: true,
            only_records: false,
            isolation: Isolation::Committed,
        };
        let mut fetched = Fetched::empty(offsets.start, offsets.start, offsets.end, LeaderEpoch(0));
        self.read_log(&request, offsets.end, &mut fetched).await.map(|()| fetched)
    }
}
