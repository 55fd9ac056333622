//! Checks of a producer that a leader makes before it appends a batch. [`crate::producers`] has the rules.
//!
//! If the state of the producers cannot be read, these checks pass. The append then reports the fault.

use super::PartitionLog;
use crate::error::AppendError;
use crate::producer_owners::ProducerOwner;
use crate::producers::{ProducerLookup, Producers};
use std::sync::Arc;
use strandline_record::{ProducerId, ProducerStamp};

impl PartitionLog {
    /// Looks up the producer of a batch. Returns `None` if the log cannot be read.
    pub fn look_up_producer(self: &Arc<Self>, stamp: ProducerStamp) -> Option<ProducerLookup> {
        self.with_producers(&mut self.lock(), |producers| producers.look_up(stamp)).ok()
    }

    /// Checks that the log knows a producer, or has room for another one of its owner.
    ///
    /// # Errors
    /// [`AppendError::TooManyProducers`], which a later call may not return.
    pub fn check_room_for_producer(&self, id: ProducerId, owner: &ProducerOwner) -> Result<(), AppendError> {
        self.change_producers(|producers| producers.check_room_for(id, owner)).unwrap_or(Ok(()))
    }

    /// Counts a producer that has just written for `owner`, until it has been idle for 10 minutes.
    pub fn set_producer_owner(&self, id: ProducerId, owner: ProducerOwner) {
        self.change_producers(|producers| producers.set_owner(id, owner));
    }

    /// Returns the owner with the most producers that wrote within the last 10 minutes, if any owner is known.
    pub fn largest_producer_owner(&self) -> Option<ProducerOwner> {
        self.change_producers(|producers| producers.largest_owner().cloned()).flatten()
    }

    /// Calls `change` with the producers, if they are in memory.
    fn change_producers<T>(&self, change: impl FnOnce(&mut Producers) -> T) -> Option<T> {
        let mut state = self.lock();
        let producers = &mut state.append_state.as_mut()?.producers;
        producers.set_uptime(self.shared.uptime_ms());
        Some(change(producers))
    }
}
