//! Writing markers: for the outcomes in the image, and for transactions that the image does not know (the sweep).

use super::TransactionWriter;
use super::state::Pass;
use crate::error::ServeError;
use strandline_core::partition::transactions::{
    LoggedProducer, MarkerState, marker_state, sweep, sweep_after_election,
};
use strandline_metadata::Image;
use strandline_metadata::version::ABORT_AFTER_ELECTION_SINCE;
use strandline_record::{Marker, Offset, ProducerEpoch, ProducerId};

impl TransactionWriter<'_> {
    /// Writes the markers of a pass, and tells the log which markers it must keep.
    pub(super) fn make_pass(&mut self, pass: Pass, now_ms: u64) {
        let partition = self.partition;
        let written = self.write_markers(pass);
        let Ok(transactions) = self.leader.transactions() else { return };
        match written {
            Ok(()) => transactions.finish_pass(pass, now_ms),
            // The disk's health and the log's damage are reported elsewhere.
            Err(error) => {
                tracing::debug!(partition = %partition.tp, %error, "cannot write markers; trying again")
            }
        }
        if transactions.keep_oldest_marker() {
            partition.log.set_unconfirmed_marker(transactions.kept_marker());
        }
    }

    fn write_markers(&mut self, pass: Pass) -> Result<(), ServeError> {
        let partition = self.partition;
        let image = self.image()?;
        let transactions = self.leader.transactions()?;
        transactions.forget_confirmed(&image.transactions, partition.tp);
        let unmarked =
            image.transactions.closing(partition.tp).filter(|closing| !transactions.has_marker(closing));
        let mut producers: Vec<ProducerId> = unmarked.map(|closing| closing.identity.id).collect();
        producers.dedup();
        if pass == Pass::Sweep {
            let open = partition.log.open_transactions();
            let open = open.map_err(|error| ServeError::Storage(error.to_string()))?;
            producers.extend(open.iter().map(|open| open.producer));
        }
        // A producer that waits for a repair does not hold up the others.
        let mut outcome = Ok(());
        for producer in producers {
            let ended = self.end_earlier_transactions(&image, producer);
            outcome = outcome.and(ended.map(drop));
        }
        outcome
    }

    /// Writes the markers of all transactions of a producer that are not open in `image`, oldest first. Returns the
    /// log's state after them.
    pub(super) fn end_earlier_transactions(
        &mut self,
        image: &Image,
        producer: ProducerId,
    ) -> Result<Option<LoggedProducer>, ServeError> {
        let partition = self.partition;
        let mut logged = self.logged(producer)?;
        if let Some(marker) = self.lost_marker(image, producer, logged) {
            let offset = self.append_marker(&marker)?;
            partition.context.meters.transactions.swept.inc();
            tracing::warn!(topic = %partition.topic, partition = partition.tp.partition.get(), %producer, %offset,
                outcome = ?marker.outcome, "ended a transaction that was open in the log, but not in the metadata");
            logged = self.logged(producer)?;
        }
        for closing in image.transactions.closing_of_producer(partition.tp, producer) {
            if self.leader.transactions()?.has_marker(closing) {
                continue;
            }
            if matches!(marker_state(closing, logged), MarkerState::Missing(_)) {
                // Damage may hide the marker. A second one would end the producer's next transaction.
                logged = self.latest_logged(producer)?;
            }
            let offset = match marker_state(closing, logged) {
                MarkerState::Written(offset) => offset,
                MarkerState::Missing(marker) => {
                    let offset = self.append_marker(&marker)?;
                    logged = self.logged(producer)?;
                    offset
                }
            };
            self.leader.transactions()?.add_marker(partition.tp, closing, offset);
            // The high watermark may have passed it already.
            self.leader.take_acknowledged();
        }
        Ok(logged)
    }

    /// Returns the marker for a transaction that is open in the log, and that the image does not know.
    fn lost_marker(
        &self,
        image: &Image,
        producer: ProducerId,
        logged: Option<LoggedProducer>,
    ) -> Option<Marker> {
        let logged = logged?;
        let tp = self.partition.tp;
        if logged.open.is_some_and(|first| self.precedes_unclean_election(image, first)) {
            sweep_after_election(&image.transactions, tp, producer, logged)
        } else {
            sweep(&image.transactions, tp, producer, logged)
        }
    }

    /// Whether a record was written before an unclean election that has aborted the partition's open transactions.
    fn precedes_unclean_election(&self, image: &Image, offset: Offset) -> bool {
        let Some(agreed) = image.partition(self.partition.tp) else { return false };
        let has_aborted = agreed.unclean_epoch.0 > 0 && image.metadata_version >= ABORT_AFTER_ELECTION_SINCE;
        has_aborted && self.partition.log.epoch_at(offset).is_some_and(|epoch| epoch < agreed.unclean_epoch)
    }

    /// Appends a marker however few replicas are in sync: it takes effect only below the high watermark.
    fn append_marker(&mut self, marker: &Marker) -> Result<Offset, ServeError> {
        let partition = self.partition;
        let epoch = self.leader.epoch()?;
        let appended = partition.log.append_marker(marker, epoch, partition.context.clock.wall_ms());
        let offset = appended.map_err(|error| partition.append_error(error))?.base_offset;
        partition.context.meters.transactions.markers.inc();
        self.leader.log_grew(offset.plus(1));
        Ok(offset)
    }

    /// Ends the producer's open transaction, unless it is open in the metadata too.
    pub(super) fn end_unless_agreed(
        &mut self,
        producer: ProducerId,
        epoch: ProducerEpoch,
    ) -> Result<(), ServeError> {
        let image = self.image()?;
        let Some(before) = self.logged(producer)?.filter(|logged| logged.open.is_some()) else {
            return Ok(());
        };
        if before.epoch != epoch {
            return Err(ServeError::ProducerFenced(format!(
                "the open transaction of producer {producer} has epoch {}, not {epoch}",
                before.epoch
            )));
        }
        let after = self.end_earlier_transactions(&image, producer)?;
        if after.is_some_and(|logged| logged.open.is_some()) {
            return Err(ServeError::ConcurrentTransactions);
        }
        Ok(())
    }
}
