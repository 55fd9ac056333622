//! The metrics of a node, gathered when they are scraped and when a report asks for its figures.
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
mod links;
mod queues;
mod registry;
mod requests;
mod storage;
mod table;
mod tiers;
mod time_lags;
mod transactions;
mod verdict;

pub use table::METRICS;

use crate::context::Context;
use crate::link::Links;
use crate::partition::PartitionMetrics;
use crate::partition::broker::Broker;
use crate::share::Shares;
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use strandline_metrics::{Metric, Page, Source};
use strandline_wire::v1::Figure;

/// Metrics of one node. Empty once the node has ended.
#[derive(Debug)]
pub struct NodeMetrics {
    broker: Weak<Broker>,
    links: Weak<Links>,
    shares: Weak<Shares>,
    /// Maximum series of each kind: topics, partitions, groups.
    limit: usize,
    time_lags: time_lags::TimeLags,
}

impl NodeMetrics {
    pub(crate) fn new(links: &Arc<Links>, shares: &Arc<Shares>, limit: usize) -> Self {
        let broker = Arc::downgrade(&links.broker);
        NodeMetrics {
            broker,
            links: Arc::downgrade(links),
            shares: Arc::downgrade(shares),
            limit,
            time_lags: Default::default(),
        }
    }
}

impl Source for NodeMetrics {
    fn gather(&self, page: &mut Page) {
        let Some(broker) = self.broker.upgrade() else { return };
        let partitions = gather(&broker, self.limit, page);
        groups::gather(broker.context(), &partitions, self.limit, page);
        if let Some(shares) = self.shares.upgrade() {
            queues::gather(&broker.context().image(), &shares, self.limit, page);
        }
        if let Some(links) = self.links.upgrade() {
            links::gather(&links, page);
        }
    }

    fn gather_from_logs<'a>(&'a self, page: &'a mut Page) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let Some(broker) = self.broker.upgrade() else { return };
            let image = broker.context().image();
            self.time_lags.gather(&broker, &image, self.limit, page).await;
            if let Some(shares) = self.shares.upgrade() {
                queues::gather_dead_jobs(&image, &shares, self.limit, page).await;
            }
        })
    }
}

/// Returns the counters and gauges without labels by name, for the node's report. The table bounds their number.
pub(super) fn figures(broker: &Broker) -> BTreeMap<String, Figure> {
    let mut page = Page::default();
    gather(broker, 0, &mut page);
    let figure =
        |(metric, value): (&Metric, f64)| (metric.name.into(), Figure { value, help: metric.help.into() });
    page.figures().map(figure).collect()
}

/// Gathers all metrics but those of groups and links, which have only labelled series and visit much state.
/// Returns the state of the partitions, sorted.
fn gather(broker: &Broker, limit: usize, page: &mut Page) -> Vec<PartitionMetrics> {
    let context: &Context = broker.context();
    let mut partitions: Vec<_> = broker.partitions().iter().map(|partition| partition.metrics()).collect();
    partitions.sort_unstable_by(|a, b| (&a.topic, a.tp.partition).cmp(&(&b.topic, b.tp.partition)));
    requests::gather(&context.meters, page);
    requests::gather_memory(context.responses.usage(), page);
    cluster::gather(context, broker, &partitions, limit, page);
    verdict::gather(broker, &partitions, page);
    transactions::gather(context, page);
    registry::gather(context, page);
    storage::gather(context, page);
    tiers::gather(broker, limit, page);
    partitions
}
