//! The owners of a log's recent producers, so that one application cannot fill the table of producers for all. Pure.
//!
//! Batches do not name their owners. Only a leader learns them, from the requests, and it does not store them. After a
//! change of the leader, a producer therefore has no owner until it writes again.

use std::collections::BTreeMap;
use std::sync::Arc;

/// A user or an application whose producers count together. A part that does not tell owners apart is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProducerOwner {
    /// The principal, such as `User:orders`.
    pub user: Arc<str>,
    /// The part of the client id that the application's producers share.
    pub client_id: Arc<str>,
    /// The IP address.
    pub address: Arc<str>,
}

/// The owner of each producer that has one, and the number of producers of each owner.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ProducerOwners {
    by_producer: BTreeMap<i64, Arc<ProducerOwner>>,
    /// No count is 0.
    counts: BTreeMap<Arc<ProducerOwner>, usize>,
}

impl ProducerOwners {
    pub fn is_owned(&self, producer: i64) -> bool {
        self.by_producer.contains_key(&producer)
    }

    pub fn count(&self, owner: &ProducerOwner) -> usize {
        self.counts.get(owner).copied().unwrap_or(0)
    }

    /// Returns the owner with the most producers.
    pub fn largest(&self) -> Option<&ProducerOwner> {
        let (owner, _) = self.counts.iter().max_by_key(|(_, count)| **count)?;
        Some(owner)
    }

    /// Counts a producer for `owner`, and no longer for its former owner.
    pub fn assign(&mut self, producer: i64, owner: ProducerOwner) {
        self.release(producer);
        let shared = match self.counts.get_key_value(&owner) {
            Some((known, _)) => known.clone(),
            None => Arc::new(owner),
        };
        *self.counts.entry(shared.clone()).or_default() += 1;
        self.by_producer.insert(producer, shared);
    }

    /// Stops counting a producer, if it has an owner.
    pub fn release(&mut self, producer: i64) {
        let Some(owner) = self.by_producer.remove(&producer) else { return };
        let count = self.counts.get_mut(&owner).expect("each producer is counted for its owner");
        *count -= 1;
        if *count == 0 {
            self.counts.remove(&owner);
        }
    }
}
