//! The operations on a partition that links between clusters use. Only its leader copies, in either direction.
//!
//! Every change of a topic's link state begins a leader epoch. So the caller reads [`CopyEnds`] once, names that epoch in
//! each later call, and starts again when a call is refused because of it.

use super::link::NOTHING_UNCOPIED;
use super::{DeferredActions, FetchWaiter, Fetched, Partition, ReadRequest, State};
use crate::error::ServeError;
use bytes::Bytes;
use std::time::Duration;
use strandline_metadata::links::LinkState;
use strandline_record::{
    AbortedTransaction, CommittedBatches, Conversion, Isolation, LeaderEpoch, Offset, committed_in_log,
};
use strandline_storage::AppendError;

/// The state of a leader at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopyEnds {
    pub leader_epoch: LeaderEpoch,
    /// The topic's state in the image that this leader has applied; `None` if it belongs to no link there.
    pub link_state: Option<LinkState>,
    /// First offset that can be read, here or in the bucket.
    pub log_start: Offset,
    pub log_end: Offset,
    /// The records below are acknowledged.
    pub high_watermark: Offset,
    /// First offset of the oldest undecided transaction; at most the high watermark. `None` while the log's
    /// transactions are not in memory; [`Partition::prepare_append`] loads them.
    pub stable_end: Option<Offset>,
    /// The high watermark has reached the start of this epoch. Until then an earlier leader may have acknowledged more.
    pub is_settled: bool,
    /// `cleanup.policy` includes `compact`.
    pub is_compacted: bool,
}

/// The offset at which [`Partition::read_for_copy`] ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadUpTo {
    /// Also records that are not acknowledged: for comparing the log with the other side's.
    LogEnd,
    /// Only records that are acknowledged, and whose transactions are decided: for sending them elsewhere.
    StableEnd,
}

/// Stored batches of the leader's log.
#[derive(Clone, Debug)]
pub struct OwnBatches {
    /// The requested offset.
    pub from: Offset,
    /// Whole, contiguous batches, with fillers, markers and aborted records. The first may begin before `from`. Empty
    /// only at the end.
    pub batches: Bytes,
    /// The aborted transactions that have a batch or their marker in `batches`.
    pub aborted: Vec<AbortedTransaction>,
    /// The offset at which to continue.
    pub next_offset: Offset,
    /// The leader's state before the read.
    pub ends: CopyEnds,
}

impl OwnBatches {
    /// The committed records from the requested offset on.
    pub fn committed(&self) -> Conversion {
        committed_in_log(&self.batches, self.from, &self.aborted)
    }
}

/// Reason why a copy did not change the log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CopyError {
    /// The topic is neither copying nor closing.
    #[error("the topic does not copy from another cluster")]
    NotPulling,
    /// The caller's idea of the log is outdated. It must compare the logs again before it continues at `log_end`.
    #[error("the copied batches do not begin at the log end, offset {log_end}")]
    NotAtLogEnd { log_end: Offset },
    /// The leader epoch has ended, or the disk is full or has failed. In the last two cases the first batches may have
    /// been appended.
    #[error(transparent)]
    Partition(#[from] ServeError),
}

impl Partition {
    /// Returns the leader's offsets, epoch and link state, all of the same moment. Never waits for the disk.
    pub fn copy_ends(&self) -> Result<CopyEnds, ServeError> {
        self.ends_in(&self.state.view(), None)
    }

    /// Appends copied records at the log end, and returns the state after that. It does not wait until they are
    /// acknowledged: the caller limits the distance between high watermark and log end.
    pub async fn append_copy(
        &self,
        epoch: LeaderEpoch,
        batches: CommittedBatches,
    ) -> Result<CopyEnds, CopyError> {
        self.prepare_append().await;
        self.event(|state, deferred| self.append_copied(state, epoch, batches, deferred))
    }

    fn append_copied(
        &self,
        state: &mut State,
        epoch: LeaderEpoch,
        batches: CommittedBatches,
        deferred: &mut DeferredActions,
    ) -> Result<CopyEnds, CopyError> {
        self.check_pulls(state, epoch)?;
        self.check_room_for_backlog(state)?;
        let records = batches.count();
        let bytes = batches.bytes().len();
        let appended = self.log.append_copy(batches, epoch, self.context.clock.wall_ms());
        self.log_grew(state, self.log.log_end(), deferred);
        match appended {
            Ok(()) => self.meters.produced.add(records, bytes),
            Err(AppendError::NotContiguous { expected, .. }) => {
                return Err(CopyError::NotAtLogEnd { log_end: expected });
            }
            Err(error) => return Err(self.append_error(error).into()),
        }
        Ok(self.ends_in(state, Some(epoch))?)
    }

    /// Raises the log start to that of the other side, but at most to the high watermark. Returns the log start; while it
    /// is below `remote_start`, call again when the high watermark has risen.
    pub fn follow_log_start(&self, epoch: LeaderEpoch, remote_start: Offset) -> Result<Offset, CopyError> {
        self.event(|state, deferred| {
            deferred.skips_tick = true;
            self.check_pulls(state, epoch)?;
            let core = &self.leading(state, None)?.core;
            let to = remote_start.min(core.high_watermark());
            let log_start = state.log_start(core.log_start());
            if log_start < to { Ok(self.move_log_start(state, to)?) } else { Ok(log_start) }
        })
    }

    /// Reads about `max_bytes`, and at least one batch, from the batch that holds `from` on. Fails with
    /// [`ServeError::OffsetOutOfRange`] below the log start and beyond the log end.
    pub async fn read_for_copy(
        &self,
        epoch: LeaderEpoch,
        from: Offset,
        max_bytes: usize,
        up_to: ReadUpTo,
    ) -> Result<OwnBatches, ServeError> {
        let mut ends = self.ends_in(&self.state.view(), Some(epoch))?;
        let stable_end = self.stable_end_for(Isolation::Committed, ends.high_watermark).await?;
        ends.stable_end = Some(stable_end);
        let end = if up_to == ReadUpTo::LogEnd { ends.log_end } else { stable_end };
        let request = ReadRequest {
            from,
            leader_epoch: Some(epoch),
            last_fetched_epoch: None,
            max_bytes,
            min_one_batch: true,
            only_records: false,
            may_pin: false,
            isolation: Isolation::Committed,
        };
        let mut fetched = Fetched::empty(from, ends.log_start, ends.high_watermark, epoch);
        // A leader's log only grows, so the batches are valid if the epoch still holds after the read.
        let read = self.read_log(&request, end, &mut fetched).await;
        self.still_leads(epoch)?;
        read.map_err(|error| self.read_error(error))?;
        let Fetched { batches, aborted, next_offset, .. } = fetched;
        Ok(OwnBatches { from, batches, aborted, next_offset, ends })
    }

    /// Waits until the high watermark is above `offset`, at most for `patience`, and returns the state then. Fails as soon
    /// as the epoch ends. To wait for many partitions at once, use [`Partition::wake_on_change`].
    pub async fn wait_for_high_watermark(
        &self,
        epoch: LeaderEpoch,
        offset: Offset,
        patience: Duration,
    ) -> Result<CopyEnds, ServeError> {
        let waiter = FetchWaiter::new();
        let deadline = tokio::time::Instant::now() + patience;
        loop {
            self.wake_on_change(&waiter);
            let ends = self.ends_in(&self.state.view(), Some(epoch))?;
            if ends.high_watermark > offset
                || tokio::time::timeout_at(deadline, waiter.woken()).await.is_err()
            {
                return Ok(ends);
            }
        }
    }

    /// Lets retention and compaction, on all replicas, remove records below `offset`: reverse replication no longer
    /// needs them. `None` lets them remove any. While a topic has reverse replication, each leadership begins by
    /// keeping everything.
    pub fn release_below(&self, epoch: LeaderEpoch, offset: Option<Offset>) -> Result<(), ServeError> {
        self.event(|state, deferred| {
            deferred.skips_tick = true;
            self.leading(state, Some(epoch))?;
            state.link.set_uncopied(&self.log, offset.unwrap_or(NOTHING_UNCOPIED));
            Ok(())
        })
    }

    fn check_pulls(&self, state: &State, epoch: LeaderEpoch) -> Result<(), CopyError> {
        self.leading(state, Some(epoch))?;
        if state.link.pulls() { Ok(()) } else { Err(CopyError::NotPulling) }
    }

    fn ends_in(&self, state: &State, epoch: Option<LeaderEpoch>) -> Result<CopyEnds, ServeError> {
        let link_state = state.link.state();
        let is_compacted = state.settings.log.compaction.is_some();
        // Retention tells the core only afterwards.
        let log_start = state.log_start(self.log.log_start());
        let core = &self.leading(state, epoch)?.core;
        Ok(CopyEnds {
            leader_epoch: core.epoch(),
            link_state,
            log_start,
            log_end: core.log_end(),
            high_watermark: core.high_watermark(),
            stable_end: self.log.cached_last_stable_offset(core.high_watermark()),
            is_settled: core.offsets_available(),
            is_compacted,
        })
    }
}
