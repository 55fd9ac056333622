//! Storage for the applied state between starts, so that a start need not replay the log. It is a cache: if
//! the state cannot be read, it is rebuilt from the last snapshot and the log.
//!
//! Contract of a [`StateStore`]: `load` returns exactly the state of some earlier `write` (not necessarily
//! the last), or nothing. It never mixes two states.
//!
//! The scrub flushes the store but does not read it; the next start checks it.

mod items;
mod sled_store;

pub use sled_store::SledStore;

use crate::types::{LogId, StoredMembership};
use serde::{Deserialize, Serialize};
use std::io;
use std::sync::Arc;
use strandline_metadata::{Delta, Image};

/// Most entries whose changes of transactions, offsets and progress wait for their write. A write wakes all
/// of sled's threads and costs more than many commits, and most of their changes are replaced by the next
/// ones. After a crash the log has these entries.
pub const DEFERRED_ENTRIES: u64 = 4096;

/// Position up to which entries were applied, and the membership at that point.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppliedPosition {
    pub log_id: Option<LogId>,
    pub membership: StoredMembership,
}

/// The state that a [`StateStore`] stores.
#[derive(Clone, Debug, PartialEq)]
pub struct StoredState {
    pub applied: AppliedPosition,
    pub image: Arc<Image>,
}

/// All calls block, and come from one thread at a time.
pub trait StateStore: Send + 'static {
    /// Returns the stored state. An unreadable one is removed, and `None` returned.
    fn load(&mut self) -> io::Result<Option<StoredState>>;
    /// Replaces the stored state by `state`, all or nothing; `delta` contains the changes since the last
    /// write.
    fn write(&mut self, state: &StoredState, delta: &Delta) -> io::Result<()>;
    /// Makes earlier writes durable.
    fn flush(&mut self) -> io::Result<()>;
    /// Removes the stored state.
    fn wipe(&mut self) -> io::Result<()>;
}

/// Keeps the state in memory, where it is lost at every crash. For the simulation, which must not use real
/// files.
#[derive(Debug, Default)]
pub struct MemoryStateStore(Option<StoredState>);

impl StateStore for MemoryStateStore {
    fn load(&mut self) -> io::Result<Option<StoredState>> {
        Ok(self.0.clone())
    }

    fn write(&mut self, state: &StoredState, _delta: &Delta) -> io::Result<()> {
        self.0 = Some(state.clone());
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }

    fn wipe(&mut self) -> io::Result<()> {
        self.0 = None;
        Ok(())
    }
}

#[cfg(test)]
mod tests;
