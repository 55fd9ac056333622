//! Writing markers: for the outcomes in the image, and for transactions that the image does not know (the sweep).

use super::LeaderTransactions;
use crate::error::ServeError;
use crate::partition::leading::Waiting;
use crate::partition::{Acks, DeferredActions, Partition, ProduceCall, Produced, RoleState, State};
use strandline_core::partition::Effects;
use strandline_core::partition::transactions::{
    LoggedProducer, MarkerState, marker_state, sweep, sweep_after_election,
};
use strandline_metadata::{Image, MetadataVersion};
use strandline_record::{Marker, Offset, ProducerEpoch, ProducerId};
use tokio::sync::oneshot;

/// Interval between sweeps, after the one at the start of a leadership.
const SWEEP_INTERVAL_MS: u64 = 60_000;
/// Longest time for which [`Partition::abort_locally`] waits for the high watermark.
const ABORT_DEADLINE_MS: u64 = 10_000;

impl Partition {
    /// Reacts to a change of the partition's closing transactions.
    pub fn closing_changed(&self) {
        self.event(|state, deferred| self.look_for_outcomes(state, self.context.now_ms(), deferred));
    }

    /// Writes the markers that the image asks for. Ticks try again if that is not possible now.
    pub(in crate::partition) fn look_for_outcomes(
        &self,
        state: &mut State,
        now_ms: u64,
        deferred: &mut DeferredActions,
    ) {
        if let RoleState::Leader(leading) = &mut state.role {
            leading.transactions.lacks_markers = true;
            self.end_due_transactions(state, now_ms, deferred);
        }
    }

    /// Writes the markers that are missing, sweeps if that is due, and tells the log which markers it must keep.
    pub(in crate::partition) fn end_due_transactions(
        &self,
        state: &mut State,
        now_ms: u64,
        deferred: &mut DeferredActions,
    ) {
        let RoleState::Leader(leading) = &state.role else { return };
        let sweeps = now_ms >= leading.transactions.next_sweep_ms && self.log.has_transactions();
        // Another task loads the log's producers; the callers serve all partitions and must not wait for the disk.
        if !(leading.transactions.lacks_markers || sweeps) || !self.log.is_ready_to_append() {
            return;
        }
        let written = self.write_markers(state, sweeps, deferred);
        let RoleState::Leader(leading) = &mut state.role else { return };
        let transactions = &mut leading.transactions;
        match written {
            Ok(()) if sweeps => {
                (transactions.lacks_markers, transactions.next_sweep_ms) =
                    (false, now_ms + SWEEP_INTERVAL_MS);
            }
            Ok(()) => transactions.lacks_markers = false,
            // The disk's health and the log's damage are reported elsewhere.
            Err(error) => tracing::debug!(partition = %self.tp, %error, "cannot write markers; trying again"),
        }
        self.keep_marker(transactions, transactions.markers.oldest());
    }

    /// Lets retention and compaction pass the markers of a leadership that ends.
    pub(in crate::partition) fn release_markers(&self, transactions: &mut LeaderTransactions) {
        self.keep_marker(transactions, None);
    }

    fn keep_marker(&self, transactions: &mut LeaderTransactions, oldest: Option<Offset>) {
        if std::mem::replace(&mut transactions.kept, oldest) != oldest {
            self.log.set_unconfirmed_marker(oldest);
        }
    }

    fn write_markers(
        &self,
        state: &mut State,
        sweeps: bool,
        deferred: &mut DeferredActions,
    ) -> Result<(), ServeError> {
        let image = self.image_of_leadership(state)?;
        let markers = &mut self.leading(state, None)?.transactions.markers;
        markers.forget_confirmed(&image.transactions, self.tp);
        let new = image.transactions.closing(self.tp).filter(|closing| !markers.has(closing));
        let mut producers: Vec<ProducerId> = new.map(|closing| closing.identity.id).collect();
        producers.dedup();
        if sweeps {
            let open =
                self.log.open_transactions().map_err(|error| ServeError::Storage(error.to_string()))?;
            producers.extend(open.iter().map(|open| open.producer));
        }
        for producer in producers {
            self.end_earlier_transactions(state, &image, producer, deferred)?;
        }
        Ok(())
    }

    /// Writes the markers of all transactions of a producer that are not open in `image`, oldest first. Returns the
    /// log's state after them.
    pub(super) fn end_earlier_transactions(
        &self,
        state: &mut State,
        image: &Image,
        producer: ProducerId,
        deferred: &mut DeferredActions,
    ) -> Result<Option<LoggedProducer>, ServeError> {
        let mut logged = self.logged(producer)?;
        let is_old = logged
            .and_then(|logged| logged.open)
            .is_some_and(|first| self.precedes_unclean_election(image, first));
        let sweep = if is_old { sweep_after_election } else { sweep };
        if let Some(marker) = logged.and_then(|logged| sweep(&image.transactions, self.tp, producer, logged))
        {
            let offset = self.append_marker(state, &marker, deferred)?;
            self.context.meters.transactions.swept.inc();
            tracing::warn!(topic = %self.topic, partition = self.tp.partition.get(), %producer, %offset,
                outcome = ?marker.outcome, "ended a transaction that was open in the log, but not in the metadata");
            logged = self.logged(producer)?;
        }
        for closing in image.transactions.closing_of_producer(self.tp, producer) {
            if self.leading(state, None)?.transactions.markers.has(closing) {
                continue;
            }
            let offset = match marker_state(closing, logged) {
                MarkerState::Written(offset) => offset,
                MarkerState::Missing(marker) => {
                    let offset = self.append_marker(state, &marker, deferred)?;
                    logged = self.logged(producer)?;
                    offset
                }
            };
            self.leading(state, None)?.transactions.markers.add(self.tp, closing, offset);
            // The high watermark may have passed it already.
            self.follow_up(state, Effects::default(), deferred);
        }
        Ok(logged)
    }

    /// Whether a record was written before an unclean election that has aborted the partition's open transactions.
    fn precedes_unclean_election(&self, image: &Image, offset: Offset) -> bool {
        let unclean = image.partition(self.tp).map(|agreed| agreed.unclean_epoch);
        let unclean = unclean.filter(|epoch| epoch.0 > 0 && image.metadata_version >= MetadataVersion::V8);
        unclean.is_some_and(|unclean| self.log.epoch_at(offset).is_some_and(|epoch| epoch < unclean))
    }

    /// Appends a marker however few replicas are in sync: it takes effect only below the high watermark.
    fn append_marker(
        &self,
        state: &mut State,
        marker: &Marker,
        deferred: &mut DeferredActions,
    ) -> Result<Offset, ServeError> {
        let epoch = self.leading(state, None)?.core.epoch();
        let appended = self.log.append_marker(marker, epoch, self.context.clock.wall_ms());
        let offset = appended.map_err(|error| self.append_error(error))?.base_offset;
        self.context.meters.transactions.markers.inc();
        self.log_grew(state, offset.plus(1), deferred);
        Ok(offset)
    }

    /// Ends a transaction that is open in this log and not in the metadata, as the next sweep would, and waits until
    /// its marker is below the high watermark. The marker aborts unless the metadata shows a commit.
    ///
    /// Succeeds if the producer has no open transaction here. Fails with [`ServeError::ConcurrentTransactions`] if the
    /// transaction is open in the metadata, where it must be aborted for all of its partitions.
    pub async fn abort_locally(&self, producer: ProducerId, epoch: ProducerEpoch) -> Result<(), ServeError> {
        self.prepare_append().await;
        let (answer, answered) = oneshot::channel();
        let call = ProduceCall::new(1, Box::new(move |mut results| drop(answer.send(results.pop()))));
        let completion = call.completion(0);
        self.event(|state, deferred| {
            let ended = self.end_unless_agreed(state, producer, epoch, deferred);
            match ended.and_then(|()| self.leading(state, None)) {
                Ok(leading) => {
                    let end = self.log.log_end();
                    let log_start = leading.core.log_start();
                    let produced = Produced {
                        base_offset: end,
                        log_append_time_ms: None,
                        log_start,
                        duplicate: false,
                        repeats: Vec::new(),
                    };
                    let deadline_ms = self.context.now_ms() + ABORT_DEADLINE_MS;
                    leading.wait(Acks::All, Waiting { end, produced, deadline_ms, completion });
                    leading.take_acknowledged(&mut deferred.done);
                }
                Err(error) => deferred.done.push((completion, Err(error))),
            }
        });
        answered.await.ok().flatten().unwrap_or(Err(ServeError::Deposed)).map(drop)
    }

    fn end_unless_agreed(
        &self,
        state: &mut State,
        producer: ProducerId,
        epoch: ProducerEpoch,
        deferred: &mut DeferredActions,
    ) -> Result<(), ServeError> {
        let image = self.image_of_leadership(state)?;
        let is_open = |logged: &LoggedProducer| logged.open.is_some();
        match self.logged(producer)?.filter(is_open) {
            None => Ok(()),
            Some(open) if open.epoch != epoch => Err(ServeError::ProducerFenced(format!(
                "the open transaction of producer {producer} has epoch {}, not {epoch}",
                open.epoch
            ))),
            Some(_) => {
                match self.end_earlier_transactions(state, &image, producer, deferred)?.filter(is_open) {
                    Some(_) => Err(ServeError::ConcurrentTransactions),
                    None => Ok(()),
                }
            }
        }
    }
}
