//! Links to other clusters: the tasks that copy records, offsets and settings, and that change the direction of topics.
//! *Local* means this cluster, and *remote* the one at the other end of the link. The modules of
//! `strandline_core::link` have the rules.
//!
//! In a cluster without links, nothing here runs.

pub mod catalog;
pub mod check;
pub mod compare;
pub mod control;
mod groups;
mod last_values;
mod losses;
pub mod pull;
mod push;
pub mod remote;
pub mod tracker;
mod verify;

use crate::context::Context;
use crate::partition::broker::Broker;
use futures::FutureExt;
use remote::Remotes;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_metadata::links::{LinkNote, LinksDelta};
use strandline_metadata::{Delta, Image};
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinError, JoinSet};
use tracker::ProgressTracker;

/// This node's part of all links.
pub struct Links {
    pub context: Arc<Context>,
    pub broker: Arc<Broker>,
    /// Connections to the other clusters.
    pub remotes: Remotes,
    pub tracker: ProgressTracker,
    arrivals: groups::GroupArrivals,
    /// Whether the image that the broker has applied has a link.
    applied: watch::Sender<bool>,
}

impl std::fmt::Debug for Links {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Links(node {})", self.context.id)
    }
}

impl Links {
    pub fn new(broker: Arc<Broker>) -> Arc<Self> {
        let context = broker.context().clone();
        let remotes = Remotes::new(context.clone());
        let applied = watch::Sender::new(false);
        Arc::new(Links {
            context,
            broker,
            remotes,
            tracker: ProgressTracker::default(),
            arrivals: Default::default(),
            applied,
        })
    }

    /// Starts the tasks that run while the cluster has a link. They are dropped when the last link ends or the node
    /// stops; a panic in one stops the node.
    fn start(self: &Arc<Self>, tasks: &mut JoinSet<()>) {
        tasks.spawn(self.clone().for_each_link(catalog::run).boxed());
        tasks.spawn(self.clone().for_each_link(groups::run).boxed());
        tasks.spawn(self.clone().for_each_link(groups::queues::run).boxed());
        tasks.spawn(self.clone().for_each_link(pull::run).boxed());
        tasks.spawn(self.clone().for_each_link(push::run).boxed());
        tasks.spawn(self.clone().for_each_link(control::run).boxed());
    }

    /// Takes note of an image that partitions and groups have applied.
    pub fn apply(&self, image: &Image, delta: &Delta) {
        let is_linked = !image.links.is_empty();
        let LinksDelta { links, topics, rewinds, notes, groups: _ } = &delta.links;
        // The notes of groups change every second, and no task waits for them.
        let of_notes = notes.iter().any(|(_, note)| !matches!(note, LinkNote::Offset { .. }));
        let of_links =
            delta.full || of_notes || !(links.is_empty() && topics.is_empty() && rewinds.is_empty());
        let of_cluster =
            || !(delta.partitions.is_empty() && delta.topics.is_empty() && delta.brokers.is_empty());
        if of_links || is_linked && of_cluster() {
            self.tracker.sweep(image, self.context.id);
            self.remotes.prune();
            self.applied.send_replace(is_linked);
        }
    }

    /// Returns a receiver whose `changed` completes after this node has applied a change of links, topics, partitions
    /// or brokers. Commits of offsets do not wake it.
    pub fn changes(&self) -> watch::Receiver<bool> {
        self.applied.subscribe()
    }

    /// Runs until the node stops.
    pub async fn run(self: Arc<Self>) {
        let mut changes = self.changes();
        let supervise = async {
            while changes.wait_for(|is_linked| *is_linked).await.is_ok() {
                let mut tasks = JoinSet::new();
                self.start(&mut tasks);
                while *changes.borrow_and_update() {
                    tokio::select! {
                        biased;
                        Some(ended) = tasks.join_next() => pass_on_panic(ended),
                        _ = changes.changed() => {}
                    }
                }
            }
        };
        self.context.unless_stopping(supervise).await;
    }

    /// Runs `task` once for each link, with the link's name, and drops it when the link ends.
    async fn for_each_link<T>(self: Arc<Self>, task: fn(Arc<Links>, Arc<str>) -> T)
    where
        T: Future<Output = ()> + Send + 'static,
    {
        let mut changes = self.changes();
        let mut tasks = JoinSet::new();
        // The time of creation tells a link from an earlier one of the same name.
        let mut running: BTreeMap<(Arc<str>, i64), AbortHandle> = BTreeMap::new();
        loop {
            let image = self.context.image();
            running.retain(|(name, created_at_ms), handle| {
                let exists = image.links.get(name).is_some_and(|link| link.created_at_ms == *created_at_ms);
                if !exists {
                    handle.abort();
                }
                exists
            });
            for link in image.links.iter() {
                let start = || tasks.spawn(task(self.clone(), link.name.clone()).boxed());
                running.entry((link.name.clone(), link.created_at_ms)).or_insert_with(start);
            }
            drop(image);
            tokio::select! {
                biased;
                Some(ended) = tasks.join_next() => pass_on_panic(ended),
                _ = changes.changed() => {}
            }
        }
    }
}

fn pass_on_panic(ended: Result<(), JoinError>) {
    if let Err(Ok(panic)) = ended.map_err(JoinError::try_into_panic) {
        std::panic::resume_unwind(panic);
    }
}
