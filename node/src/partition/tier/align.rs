//! Aligns the local log with the remote one before a replica leads. The replica has no role meanwhile.
//!
//! Each step can be repeated after a failure, also by another replica. A rewind lowers the remote end
//! *before* it cuts the local log, so a log that ends below the remote end is always one that the bucket
//! replaces.

use crate::error::ServeError;
use crate::partition::cut::LogCut;
use crate::partition::{Fetched, ReadRequest};
use std::ops::Range;
use std::sync::Arc;
use strandline_core::tier::conflict;
use strandline_metadata::links::Rewind;
use strandline_metadata::tier::{RemoteLog, TierCommand};
use strandline_record::{BatchHeader, Isolation, LeaderEpoch, Offset};
use strandline_storage::{PartitionLog, ReadError};

/// Size of one read of records that a rewind cuts.
const READ_BYTES: usize = 2 << 20;

/// A step that is due before a replica leads.
pub(super) enum Step {
    /// The local log does not continue the remote one. Its records from this offset on are in no object.
    Restart(Offset),
    /// The remote log, or the local start, lies above the offset of a link's rewind.
    Rewind(Rewind),
}

impl Step {
    /// Returns the next step, given the rewind in the applied image.
    pub fn due(remote: &RemoteLog, log: &PartitionLog, rewind: Option<Rewind>) -> Option<Step> {
        let local = log.log_start()..log.log_end();
        let epochs = log.epochs_in(local.clone());
        if let Some(from) = conflict(remote, local.clone(), &epochs) {
            return Some(Step::Restart(from));
        }
        let rewind = rewind?;
        // Tiering may have begun after the cut, when the log start had passed the offset again.
        let is_cut = log.epoch_start_above(LeaderEpoch(rewind.leader_epoch.get() - 1)).is_some();
        let has_passed = remote.end() > rewind.offset || local.start > rewind.offset && !is_cut;
        has_passed.then_some(Step::Rewind(rewind))
    }
}

/// The task that carries out one step.
pub(super) struct Aligner {
    cut: LogCut,
    remote: Arc<RemoteLog>,
    /// The epoch in which the replica is about to lead.
    epoch: LeaderEpoch,
}

impl Aligner {
    pub fn new(cut: LogCut, remote: Arc<RemoteLog>, epoch: LeaderEpoch) -> Self {
        Aligner { cut, remote, epoch }
    }

    pub async fn carry_out(self, step: Step) {
        match step {
            Step::Restart(from) => {
                let result = self.restart_log(from).await;
                self.cut.finish(from, result);
            }
            Step::Rewind(rewind) => {
                let result = self.rewind_remote(rewind).await;
                self.cut.finish(rewind.offset, result);
            }
        }
    }

    /// Keeps the records from `from` on in `orphaned/`, and begins an empty log at the remote end.
    async fn restart_log(&self, from: Offset) -> Result<(), ServeError> {
        let partition = self.cut.partition();
        let epoch = self.epoch;
        let remote_end = self.remote.end();
        let log_end = partition.log.log_end();
        if from < log_end {
            let kept = partition.on_reader(move |log| log.keep_lost(from, epoch)).await;
            kept.map_err(|error| partition.read_error(error))?;
        }
        self.cut.change_log(|log| log.reset_to(remote_end))?;
        tracing::warn!(topic = %partition.topic, partition = partition.tp.partition.get(), %log_end, %remote_end,
            set_aside = log_end.get() - from.get(),
            "the log does not continue the one in the bucket, so it begins again at the remote end");
        Ok(())
    }

    /// Keeps the records that a rewind cuts from both tiers, and lowers the remote end and the local start.
    async fn rewind_remote(&self, rewind: Rewind) -> Result<(), ServeError> {
        let partition = self.cut.partition();
        let end = self.keep_cut_records(rewind).await.map_err(|error| partition.read_error(error))?;
        if end < self.remote.end() {
            let tier = self.remote.tier;
            let command = TierCommand::RewindRemote { tp: partition.tp, tier, leader_epoch: self.epoch, end };
            partition.agree(command).await?;
        }
        if end < partition.log.log_start() {
            self.cut.change_log(|log| log.reset_to(end))?;
        }
        Ok(())
    }

    /// Returns the remote end after the rewind: where the batch with its offset begins.
    async fn keep_cut_records(&self, rewind: Rewind) -> Result<Offset, ReadError> {
        let partition = self.cut.partition();
        let remote = &self.remote;
        let offset = rewind.offset;
        let local_start = partition.log.log_start();
        let is_remote = offset < remote.end();
        let log_start = partition.log_start_as_leader(local_start);
        let from = offset.max(if is_remote { log_start } else { local_start });
        let cut_runs = remote.runs.iter().filter(|run| run.name.base >= from && run.end <= local_start);
        let remote_bytes = cut_runs.map(|run| run.bytes).sum();
        self.keep_records(rewind.leader_epoch, None, from..partition.log.log_end(), remote_bytes).await?;
        if !is_remote || offset <= log_start {
            return Ok(offset.min(remote.end()));
        }
        let batch = self.read_both_tiers(offset..partition.log.log_end(), 1).await?;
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
        let partition = self.cut.partition();
        let Range { start: mut next, end } = offsets;
        let begun =
            partition.on_reader(move |log| log.begin_lost(epoch, spare_until, &offsets, remote_bytes));
        let Some(mut copy) = begun.await? else { return Ok(()) };
        while next < end {
            let read = self.read_both_tiers(next..end, READ_BYTES).await;
            // Also after a failed read, because dropping the copy waits for the disk.
            (next, copy) = partition
                .on_reader(move |_| {
                    let Fetched { batches, aborted, .. } = read?;
                    Ok((copy.add(next, &batches, &aborted)?, copy))
                })
                .await?;
        }
        partition.on_reader(move |_| copy.finish()).await
    }

    async fn read_both_tiers(&self, offsets: Range<Offset>, max_bytes: usize) -> Result<Fetched, ReadError> {
        let request = ReadRequest {
            from: offsets.start,
            leader_epoch: None,
            last_fetched_epoch: None,
            max_bytes,
            min_one_batch: true,
            only_records: false,
            may_pin: false,
            isolation: Isolation::Committed,
        };
        let mut fetched = Fetched::empty(offsets.start, offsets.start, offsets.end, LeaderEpoch(0));
        self.cut.partition().read_log(&request, offsets.end, &mut fetched).await.map(|()| fetched)
    }
}
