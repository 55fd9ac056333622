//! The metrics of a node, gathered when they are scraped.
//!
//! ```text
//!  fronts, partitions ──► Meters (atomics in the Context) ─┐
//!  broker, image, Raft, store: existing state ─────────────┼─ NodeMetrics::gather ─► Page
//! ```
//!
//! Invariants: gathering changes nothing and holds no lock longer than a partition's short one; the number of
//! series by topic, partition and group is limited (the first ones by name), and the rest is counted; clients
//! choose no label values except the names of topics and groups; a [`NodeMetrics`] does not keep its node
//! alive.

mod cluster;
mod groups;
mod registry;
mod requests;
mod storage;
mod table;

pub use table::METRICS;

use crate::context::Context;
use crate::partition::broker::Broker;
use std::sync::{Arc, Weak};
use strandline_metrics::{Page, Source};

/// Metrics of one node. Empty once the node has ended.
#[derive(Debug)]
pub struct NodeMetrics {
    context: Weak<Context>,
    broker: Weak<Broker>,
    /// Maximum series of each kind: topics, partitions, groups.
    limit: usize,
}

impl NodeMetrics {
    pub(crate) fn new(context: &Arc<Context>, broker: &Arc<Broker>, limit: usize) -> Self {
        NodeMetrics { context: Arc::downgrade(context), broker: Arc::downgrade(broker), limit }
    }
}

impl Source for NodeMetrics {
    fn gather(&self, page: &mut Page) {
        let (Some(context), Some(broker)) = (self.context.upgrade(), self.broker.upgrade()) else { return };
        let partitions: Vec<_> = {
            let mut all: Vec<_> = broker.partitions().iter().map(|partition| partition.metrics()).collect();
            all.sort_unstable_by(|a, b| (&a.topic, a.tp.partition).cmp(&(&b.topic, b.tp.partition)));
            all
        };
        requests::gather(&context.meters, page);
        cluster::gather(&context, &broker, &partitions, self.limit, page);
        groups::gather(&context, &partitions, self.limit, page);
        registry::gather(&context, page);
        storage::gather(&context, page);
    }
}
