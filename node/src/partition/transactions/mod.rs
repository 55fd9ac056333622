//! Transactions at the leader of a partition: the rules of [`strandline_core::partition::transactions`] connected to
//! the log and to the metadata.
//!
//! ```text
//!   produce request ─► enlist ─► batches ─► log ◄─ markers ◄─ image shows an outcome
//!                        │                   │
//!                 AddToTransaction     high watermark ─► confirm ─► MarkersWritten
//! ```
//!
//! Invariant: every decision is made under the partition's lock, with the node's newest image, and only while that image
//! has the leader epoch of the role. Decisions therefore never go back to an older image, also across leaders.

mod batches;
mod confirm;
mod enlist;
mod markers;

pub use confirm::Confirmations;
pub use enlist::Enlistment;
pub use strandline_metadata::transactions::TransactionFlow;

use super::{Acks, Partition, RoleState, State};
use crate::error::ServeError;
use std::sync::Arc;
use strandline_core::partition::transactions::{LoggedProducer, Markers};
use strandline_metadata::Image;
use strandline_record::{Offset, ProducerId};
use strandline_storage::ProducerTransaction;

/// The transactions of one leadership.
#[derive(Debug, Default)]
pub(super) struct LeaderTransactions {
    pub markers: Markers,
    /// Whether the image may have outcomes whose markers are not in `markers`.
    lacks_markers: bool,
    next_sweep_ms: u64,
    /// The marker that retention and compaction were last told to keep.
    kept: Option<Offset>,
}

impl LeaderTransactions {
    /// The time in ms from which a tick has markers to write or a sweep to make; `None` if it has neither.
    pub fn due_ms(&self, log_has_transactions: bool) -> Option<u64> {
        if self.lacks_markers { Some(0) } else { log_has_transactions.then_some(self.next_sweep_ms) }
    }
}

impl Partition {
    /// Whether the partition may be added to a transaction. One that refuses batches for lack of replicas could not
    /// confirm the marker either.
    fn takes_transactions(&self) -> bool {
        !self.has_dedup_key()
            && matches!(&self.state.lock().role, RoleState::Leader(leading) if leading.core.check_produce(Acks::All).is_ok())
    }

    /// Returns the newest image, if this node leads in the leader epoch that the image shows.
    fn image_of_leadership(&self, state: &mut State) -> Result<Arc<Image>, ServeError> {
        let epoch = self.leading(state, None)?.core.epoch();
        let image = self.context.image();
        match image.partition(self.tp) {
            Some(agreed) if agreed.leader_epoch == epoch => Ok(image),
            Some(agreed) => {
                let leader = agreed.leader.filter(|leader| *leader != self.context.id);
                Err(ServeError::NotLeader { leader, epoch: agreed.leader_epoch })
            }
            None => Err(ServeError::UnknownPartition),
        }
    }

    fn logged(&self, producer: ProducerId) -> Result<Option<LoggedProducer>, ServeError> {
        // `read_error` would take the partition's lock. The next tick notices damage.
        let known = self
            .log
            .producer_transaction(producer)
            .map_err(|error| ServeError::Storage(error.to_string()))?;
        Ok(known.map(|ProducerTransaction { epoch, open, last_ended }| LoggedProducer {
            epoch,
            open,
            last_ended,
        }))
    }
}
