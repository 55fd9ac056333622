//! The leader's reads for share groups. Each counts only within one leader epoch.

use super::{Fetched, Partition, ReadRequest, ServeError};
use std::ops::Range;
use strandline_record::{Isolation, LeaderEpoch, Offset};
use strandline_storage::DueScan;

impl Partition {
    /// Returns the leader epoch, or the reason why this replica does not lead.
    pub fn leader_epoch(&self) -> Result<LeaderEpoch, ServeError> {
        Ok(self.leading(&self.state.view(), None)?.core.epoch())
    }

    /// Whether the topic honours the header `deliver-at`.
    pub fn has_delays(&self) -> bool {
        self.state.view().settings.log.delay_max_ms > 0
    }

    /// Whether compaction removes records of the topic.
    pub fn compacts_records(&self) -> bool {
        self.state.view().settings.log.compaction.is_some()
    }

    /// The age from which retention may delete a record.
    pub fn record_lifetime_ms(&self) -> Option<i64> {
        let state = self.state.view();
        Some(state.settings.log.retention_ms?.saturating_add(state.settings.log.delay_max_ms))
    }

    /// Whether the topic is for dead letters.
    pub fn takes_dead_letters(&self) -> bool {
        self.state.view().settings.takes_dead_letters
    }

    /// Returns the offsets that a reader may see.
    pub async fn visible(
        &self,
        epoch: LeaderEpoch,
        isolation: Isolation,
    ) -> Result<Range<Offset>, ServeError> {
        let mut end = self.leading(&self.state.view(), Some(epoch))?.core.high_watermark();
        if isolation == Isolation::Committed {
            end = self.stable_end_for(isolation, end).await?;
        }
        let start = self.clients_start();
        self.still_leads(epoch).map(|()| start..end.max(start))
    }

    /// Reads at least one batch from the start of `offsets`, whose end is that of [`Partition::visible`].
    pub async fn read_visible(
        &self,
        epoch: LeaderEpoch,
        isolation: Isolation,
        offsets: Range<Offset>,
        max_bytes: usize,
    ) -> Result<Fetched, ServeError> {
        let request = ReadRequest {
            from: offsets.start,
            leader_epoch: Some(epoch),
            last_fetched_epoch: None,
            max_bytes,
            min_one_batch: true,
            only_records: false,
            may_pin: false,
            isolation,
        };
        let mut fetched = Fetched::empty(offsets.start, self.clients_start(), offsets.end, epoch);
        let read = self.read_log(&request, offsets.end, &mut fetched).await;
        self.still_leads(epoch)?;
        read.map(|()| fetched).map_err(|error| self.read_error(error))
    }

    /// Finds the `limit` earliest delayed records after a time and an offset.
    pub async fn due_after(
        &self,
        epoch: LeaderEpoch,
        after: (i64, Offset),
        offsets: Range<Offset>,
        limit: usize,
    ) -> Result<DueScan, ServeError> {
        let scan = self.on_reader(move |log| log.due_after(after, offsets, limit)).await;
        self.still_leads(epoch)?;
        scan.map_err(|error| self.read_error(error))
    }

    /// Saves delivery times for the time when this replica leads. Returns whether there may be more.
    pub async fn save_due_times(&self) -> bool {
        self.log.has_unsaved_due_times()
            && self.on_reader(|log| log.save_due_times()).await.unwrap_or_else(|error| {
                tracing::debug!(partition = %self.tp, %error, "delivery times cannot be saved");
                self.check_for_damage();
                false
            })
    }
}
