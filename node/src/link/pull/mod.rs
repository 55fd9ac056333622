//! Copies the partitions that this node leads from the other cluster. `core::link::pull` decides; this carries it out.
//!
//! * `partition`: the state of one copy, and its entry in the tracker
//! * `sources`: finds the remote leader of each partition
//! * `fetcher`: one task and one connection for each remote broker; `session` builds its requests
//! * `survey`: the offsets of both logs with which a join begins
//! * `records`: compares and appends what was fetched
//! * `stale`: notices when deletions of keys may be missed
//! * `rewind`: confirms a divergence with the other cluster, and proposes the cut
//! * `explain`: details for the status that cost a read

mod explain;
mod fetcher;
mod partition;
pub mod records;
pub mod rewind;
mod session;
mod sources;
mod stale;
pub mod survey;

use super::catalog::SchemaGate;
use super::tracker::Counters;
use super::{Links, pass_on_panic};
use crate::context::throttle::Throttle;
use crate::env::clock::every;
use futures::FutureExt;
use parking_lot::Mutex;
use partition::PartitionCopy;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use strandline_metadata::links::Link;
use strandline_record::{PartitionId, TopicId, TopicPartition};
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinSet};

/// Interval at which copies look at their high watermark, follow the log start and report their progress.
const TICK: Duration = Duration::from_millis(100);

/// The copies of one link on this node.
struct Puller {
    links: Arc<Links>,
    name: Arc<str>,
    copies: Mutex<BTreeMap<TopicPartition, Arc<PartitionCopy>>>,
    /// The copies whose remote leader is known, by its id.
    by_broker: Mutex<BTreeMap<i32, Arc<[Arc<PartitionCopy>]>>>,
    /// Notified when a copy is new or has failed, so that its remote leader is looked up soon.
    doubts: Notify,
    /// This node's share of the link's rate, in bytes per second; 0: no limit.
    rate: AtomicU64,
    throttle: Throttle,
    schemas: SchemaGate,
    counters: Arc<Counters>,
    /// The remote `delete.retention.ms` of compacted topics, and the time at which it was read.
    delete_retentions: Mutex<BTreeMap<TopicId, (u64, u64)>>,
}

/// Copies the topics of a link until the future is dropped.
pub async fn run(links: Arc<Links>, name: Arc<str>) {
    let puller = Arc::new(Puller {
        counters: links.tracker.counters(&name),
        links,
        name,
        copies: Mutex::default(),
        by_broker: Mutex::default(),
        doubts: Notify::new(),
        delete_retentions: Mutex::default(),
        rate: AtomicU64::new(0),
        throttle: Throttle::new(0),
        schemas: SchemaGate::default(),
    });
    let mut tasks = JoinSet::new();
    tasks.spawn(sources::run(puller.clone()).boxed());
    tasks.spawn(rewind::run(puller.clone()).boxed());
    tasks.spawn(explain::run(puller.clone()).boxed());
    let mut changes = puller.links.changes();
    let mut ticks = every(TICK);
    let mut fetchers: BTreeMap<i32, AbortHandle> = BTreeMap::new();
    let mut is_current = false;
    loop {
        tokio::select! {
            biased;
            Some(ended) = tasks.join_next() => pass_on_panic(ended),
            _ = ticks.tick() => {}
        }
        if !is_current || changes.has_changed().unwrap_or(false) {
            changes.mark_unchanged();
            is_current = puller.follow_image();
        }
        is_current &= puller.tick();
        let brokers: Vec<i32> = puller.by_broker.lock().keys().copied().collect();
        fetchers.retain(|broker, fetcher| {
            let is_needed = brokers.contains(broker);
            if !is_needed {
                fetcher.abort();
            }
            is_needed
        });
        for broker in brokers {
            fetchers
                .entry(broker)
                .or_insert_with(|| tasks.spawn(fetcher::run(puller.clone(), broker).boxed()));
        }
    }
}

impl Puller {
    /// The link's present settings; `None` once it has ended.
    fn link(&self) -> Option<Arc<Link>> {
        self.links.context.image().links.get(&self.name).cloned()
    }

    fn copies(&self) -> Vec<Arc<PartitionCopy>> {
        self.copies.lock().values().cloned().collect()
    }

    /// Starts and ends copies as the image says. Returns `false` if a local leadership has yet to begin.
    fn follow_image(&self) -> bool {
        let context = &self.links.context;
        let image = self.links.context.image();
        let mut before = self.copies.lock().clone();
        let mut copies = BTreeMap::new();
        let mut is_current = true;
        let mut begun = Vec::new();
        let mut all = 0u64;
        let pulled = image.links.topics_of(&self.name).filter(|(_, it)| it.state.pulls() && !it.is_stopped());
        for (id, linked) in pulled {
            let Some(topic) = image.topics.get(&id) else { continue };
            for tp in (0..topic.partitions).map(|n| TopicPartition { topic: id, partition: PartitionId(n) }) {
                all += 1;
                let Some(agreed) = image.partition(tp).filter(|it| it.leader == Some(context.id)) else {
                    continue;
                };
                let epoch = agreed.leader_epoch;
                let leader =
                    self.links.broker.partition(tp).filter(|partition| {
                        partition.copy_ends().is_ok_and(|ends| ends.leader_epoch == epoch)
                    });
                let Some(partition) = leader else {
                    is_current = false;
                    continue;
                };
                let known = before.get(&tp).filter(|copy| copy.serves(epoch, linked)).cloned();
                match known {
                    Some(copy) => {
                        before.remove(&tp);
                        copies.insert(tp, copy);
                    }
                    None => begun.push((partition, epoch, linked)),
                }
            }
        }
        // Ended first, because a successor in the same epoch has the same entry in the tracker.
        before.values().for_each(|copy| copy.end());
        let has_changed = !(before.is_empty() && begun.is_empty());
        for (partition, epoch, linked) in begun {
            let copy = PartitionCopy::new(self.links.clone(), partition, epoch, linked.clone());
            copies.insert(copy.partition.tp(), Arc::new(copy));
        }
        // Nodes share the rate by the number of their partitions, so they need not talk to each other.
        let share =
            |rate: u64| (u128::from(rate) * copies.len() as u128 / u128::from(all.max(1))).max(1) as u64;
        let rate = image.links.get(&self.name).and_then(|link| link.rate).map_or(0, share);
        self.rate.store(rate, Ordering::Relaxed);
        self.throttle.limit(rate);
        if has_changed {
            *self.copies.lock() = copies;
            self.delete_retentions.lock().retain(|id, _| image.links.pulls(*id));
            self.assign();
            self.doubts.notify_one();
        }
        is_current
    }

    /// Gives each copy to the fetcher of its remote leader.
    fn assign(&self) {
        // Held throughout, so that an older list cannot replace a newer one.
        let mut by_broker = self.by_broker.lock();
        let mut lists: BTreeMap<i32, Vec<_>> = BTreeMap::new();
        for copy in self.copies() {
            if let Some(source) = copy.source() {
                lists.entry(source.broker).or_default().push(copy);
            }
        }
        *by_broker = lists.into_iter().map(|(broker, list)| (broker, list.into())).collect();
    }

    /// Lets each copy look at its log and report. Returns `false` if a leadership has ended.
    fn tick(&self) -> bool {
        let rest = if self.link().is_none_or(|link| link.paused) {
            Some("the link is paused")
        } else {
            self.lacks_disk().then_some("the disk of the leader is nearly full or does not respond")
        };
        let mut all_lead = true;
        for copy in self.copies() {
            all_lead &= copy.tick(rest);
        }
        all_lead
    }

    /// The copy goes on as soon as the disk is better: until then, a loss of the other side would cost records.
    fn lacks_disk(&self) -> bool {
        self.links.context.disk.observed.lock().monitor.latest().ends_copies()
    }
}
