//! The Raft index at which this node took a transactional id over from a coordinator that stopped.
//!
//! The producer continues on a connection that it already has to this node, and kafkajs does not survive if that is
//! closed as late ([`super::late_requests`]). A client that used the connection only for other requests while another
//! node was the coordinator had not given it up then, and sends its next request about the id after the takeover.
//!
//! So a connection has also seen the changes up to the fence that made its node the coordinator, if all of this holds:
//! * It carried Produce, Metadata, FindCoordinator or TxnOffsetCommit while another node was the coordinator.
//! * Since before that period of unchanged brokers began, it has not changed the id.
//! * The node has not been fenced since.
//!
//! `sim/model/src/connections.rs` shows a torn transaction without any one of the three. The rule misses a late request
//! that was sent on such a connection to a node that was not the coordinator, and that arrives after that node's
//! takeover and before the producer's next request. Kafka accepts that one too.

use crate::context::Context;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use strandline_core::group::coordinator_for;
use strandline_metadata::Image;
use strandline_record::BrokerId;

/// Most periods remembered, by the node and by each connection. A restart of a node makes two.
pub const MAX_PERIODS: usize = 64;

/// A time in which the same brokers were unfenced and not slow, so that each id had the same coordinator.
#[derive(Debug)]
struct Period {
    /// Raft index of its start.
    start: u64,
    unfenced: Vec<BrokerId>,
}

/// The latest periods that this node has seen.
#[derive(Debug, Default)]
pub struct Takeovers {
    periods: Mutex<VecDeque<Period>>,
    present: AtomicU64,
}

impl Takeovers {
    /// Follows the metadata until the node stops.
    pub async fn follow(&self, context: &Context) {
        let mut images = context.metadata.images();
        while let Some((image, _)) = context.unless_stopping(images.changed()).await {
            self.observe(&image);
        }
    }

    fn observe(&self, image: &Image) {
        let now = || image.coordinators();
        let mut periods = self.periods.lock();
        let before = periods.back().map_or(&[][..], |period| &period.unfenced[..]);
        if now().eq(before.iter().copied()) {
            return;
        }
        let unfenced: Vec<BrokerId> = now().collect();
        // The image may be many entries past the fence. A new registration fences too, and its index is the epoch.
        let fenced_at = |id: &BrokerId| match image.broker(*id)? {
            broker if broker.fenced => Some(image.fenced_at.get(id).copied().unwrap_or(broker.epoch.0)),
            _ if image.lacking_listener.contains(id) => Some(image.index),
            _ => image.slow.get(id).map(|slow| slow.changed_at),
        };
        let start = before.iter().filter(|id| !unfenced.contains(id)).filter_map(fenced_at).max();
        let start = start.unwrap_or(image.index);
        if periods.len() == MAX_PERIODS {
            periods.pop_front();
        }
        periods.push_back(Period { start, unfenced });
        self.present.store(start, Ordering::Relaxed);
    }

    /// The start of the present period.
    pub fn present(&self) -> u64 {
        self.present.load(Ordering::Relaxed)
    }

    /// The Raft index of the last takeover of `id` by `node` that counts for a connection; 0 if there is none.
    /// `was_used` tells by the start of a period whether the connection had requests in it, and none about the id since.
    pub fn last(&self, node: BrokerId, id: &str, was_used: &dyn Fn(u64) -> bool) -> u64 {
        let mut last = 0;
        let mut counts = false;
        for period in &*self.periods.lock() {
            if !period.unfenced.contains(&node) {
                // A node that has stalled reads requests that were given up long ago.
                counts = false;
            } else if coordinator_for(id, period.unfenced.iter().copied()) != Some(node) {
                counts |= was_used(period.start);
            } else if std::mem::take(&mut counts) {
                last = period.start;
            }
        }
        last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_takeover_counts_only_after_a_use_of_the_connection_under_the_coordinator_before() {
        let first = coordinator_for("p", [BrokerId(1), BrokerId(2)]).unwrap();
        let own = BrokerId(3 - first.0);
        let (both, alone, fenced) = (vec![first, own], vec![own], vec![first]);
        let history = [&both, &alone, &both, &alone, &both, &fenced, &both, &alone];
        let periods =
            (1..).zip(history).map(|(start, unfenced)| Period { start, unfenced: unfenced.clone() });
        let takeovers = Takeovers { periods: Mutex::new(periods.collect()), ..Takeovers::default() };
        let found: Vec<u64> = (1..=8).map(|used| takeovers.last(own, "p", &|start| start == used)).collect();
        assert_eq!(found, [2, 0, 4, 0, 0, 0, 8, 0]);
    }
}
