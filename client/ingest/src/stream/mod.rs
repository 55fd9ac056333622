//! Streams of processed events. `ops/docs/develop/ingest-analytics.md` describes them for users.
//!
//! ```text
//!  ingest.events, up to the store's offsets ─► Feed (pages that streams share) ─► Follower (position, filter)
//!                                                │ "did this record count?"          │ events, each with an id
//!                                                ▼                                   ▼
//!                                              store                         GET /api/events/stream
//! ```
//!
//! A stream sends the record by which an event was counted, and no other. That follows from the log and the store,
//! so a position in the log is all the state of a stream, and any gateway can continue from it.

mod cursor;
mod feed;
mod follower;

pub(crate) use follower::{Filter, Follower, Message, StartError};

use crate::tenant::Tenant;
use feed::Feed;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// Maximum number of streams of a gateway.
pub(crate) const MAX_STREAMS: usize = 200;
/// Maximum number of streams of one tenant's users on a gateway, and of operators for one tenant.
pub(crate) const MAX_STREAMS_OF_TENANT: usize = 50;

/// A tenant, and whether the reader is an operator.
type Owner = (Tenant, bool);

/// The streams of one gateway.
#[derive(Default)]
pub(crate) struct Streams {
    open: Mutex<BTreeMap<Owner, usize>>,
    feed: Feed,
    /// Cancelled when the gateway begins to stop.
    pub(crate) closing: CancellationToken,
}

/// One of the permitted number of streams.
pub(crate) struct Slot {
    streams: Arc<Streams>,
    owner: Owner,
}

impl Streams {
    /// Takes a slot, unless the gateway or the tenant has none left.
    pub(crate) fn admit(self: &Arc<Self>, tenant: &Tenant, is_operator: bool) -> Option<Slot> {
        let owner = (tenant.clone(), is_operator);
        let mut open = self.open.lock();
        let own = open.get(&owner).copied().unwrap_or(0);
        if own >= MAX_STREAMS_OF_TENANT || open.values().sum::<usize>() >= MAX_STREAMS {
            return None;
        }
        open.insert(owner.clone(), own + 1);
        Some(Slot { streams: self.clone(), owner })
    }

    /// Number of open streams.
    pub(crate) fn count(&self) -> u64 {
        self.open.lock().values().sum::<usize>() as u64
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut open = self.streams.open.lock();
        if let Some(others @ 1..) = open.remove(&self.owner).map(|own| own - 1) {
            open.insert(self.owner.clone(), others);
        }
        if open.is_empty() {
            self.streams.feed.forget_pages();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_tenant_cannot_take_all_streams() {
        let streams = Arc::new(Streams::default());
        let all_of = |name: &str| -> Vec<Slot> {
            std::iter::from_fn(|| streams.admit(&Tenant::parse(name).unwrap(), false)).collect()
        };
        let mut taken: Vec<Vec<Slot>> = ["a", "b", "c", "d", "e"].map(all_of).into();
        assert_eq!(taken.iter().map(Vec::len).collect::<Vec<_>>(), [50, 50, 50, 50, 0]);
        taken[0].pop();
        assert_eq!(all_of("e").len(), 1);
        drop(taken);
        assert!(streams.open.lock().is_empty());
    }
}
