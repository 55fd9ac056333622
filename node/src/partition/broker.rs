//! The partitions of this node. Requests find them here; metadata changes start, stop and re-elect them.
//!
//! Invariants: once an image has been applied, a partition object exists exactly for the partitions that name
//! this node as a replica, except for those whose log cannot be opened, which are retried with growing
//! pauses; no partition acts before this process's registration is in the image.

use crate::context::Context;
use crate::context::meters::{RequestMeters, records_in};
use crate::error::ServeError;
use crate::partition::orphans::Orphans;
use crate::partition::replica::Fetchers;
use crate::partition::transactions::Confirmations;
use crate::partition::{Partition, Schedule};
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_metadata::{Delta, Image};
use strandline_record::{PartitionId, TopicPartition};
use tokio::sync::Notify;

/// Shortest and longest pause between attempts to open a log.
const OPEN_RETRY_MS: u64 = 500;
const OPEN_RETRY_MAX_MS: u64 = 30_000;

#[derive(Debug)]
pub struct Broker {
    context: Arc<Context>,
    partitions: RwLock<BTreeMap<TopicPartition, Arc<Partition>>>,
    /// Partitions of this node whose log cannot be opened. None of them is in `partitions`.
    unopened: Mutex<BTreeMap<TopicPartition, OpenFailure>>,
    /// Partitions of topics with a `dedup.key` or delays.
    keyed: Mutex<BTreeSet<TopicPartition>>,
    has_keyed: Notify,
    schedule: Arc<Schedule>,
    fetchers: Arc<Fetchers>,
    confirmations: Arc<Confirmations>,
}

/// Error of a partition that cannot be opened, and the time of the next attempt.
#[derive(Debug)]
struct OpenFailure {
    error: ServeError,
    pause_ms: u64,
    again_ms: u64,
}

impl OpenFailure {
    fn new(error: ServeError, before: Option<&OpenFailure>, now_ms: u64) -> Self {
        let pause_ms = before.map_or(OPEN_RETRY_MS, |before| (before.pause_ms * 2).min(OPEN_RETRY_MAX_MS));
        OpenFailure { error, pause_ms, again_ms: now_ms + pause_ms }
    }
}

impl Broker {
    pub fn new(context: Arc<Context>) -> Arc<Self> {
        let broker = Arc::new(Broker {
            fetchers: Fetchers::new(context.clone()),
            confirmations: Arc::default(),
            context,
            partitions: RwLock::default(),
            unopened: Mutex::default(),
            keyed: Mutex::default(),
            has_keyed: Notify::new(),
            schedule: Arc::default(),
        });
        let weak = Arc::downgrade(&broker);
        broker.context.store.after_flush_listeners(move || {
            if let Some(broker) = weak.upgrade() {
                broker.fetchers.acknowledge();
                broker.context.journal_room.flushed();
            }
        });
        broker
    }

    pub fn context(&self) -> &Arc<Context> {
        &self.context
    }

    /// The markers that this node's leaders have to confirm.
    pub fn confirmations(&self) -> Arc<Confirmations> {
        self.confirmations.clone()
    }

    /// The partitions for which background tasks have work.
    pub fn schedule(&self) -> &Schedule {
        &self.schedule
    }

    pub fn partition(&self, tp: TopicPartition) -> Option<Arc<Partition>> {
        self.partitions.read().get(&tp).cloned()
    }

    /// Returns the partition, or the reason why it is not on this node.
    pub fn partition_or_error(&self, tp: TopicPartition) -> Result<Arc<Partition>, ServeError> {
        if let Some(partition) = self.partition(tp) {
            return Ok(partition);
        }
        if self.context.broker_epoch().is_none() {
            return Err(ServeError::ClusterNotReady("this node is still starting".to_owned()));
        }
        let image = self.context.image();
        match image.partition(tp) {
            Some(agreed) => {
                if agreed.leader == Some(self.context.id)
                    && let Some(unopened) = self.unopened.lock().get(&tp)
                {
                    return Err(unopened.error.clone());
                }
                let leader = agreed.leader.filter(|leader| *leader != self.context.id);
                Err(ServeError::NotLeader { leader, epoch: agreed.leader_epoch })
            }
            None => Err(ServeError::UnknownPartition),
        }
    }

    /// Fails if readers should look for another leader, because this node may have been replaced without learning of it.
    pub fn check_contact(&self, tp: TopicPartition) -> Result<(), ServeError> {
        let Some(cut_off) = self.context.contacts.left_behind() else { return Ok(()) };
        let successor = self.context.image().partition(tp).and_then(|agreed| cut_off.successor(agreed));
        if successor.is_some() { Err(ServeError::CutOff) } else { Ok(()) }
    }

    pub fn partitions(&self) -> Vec<Arc<Partition>> {
        self.partitions.read().values().cloned().collect()
    }

    /// Number of replicas on this node.
    pub fn partition_count(&self) -> usize {
        self.partitions.read().len()
    }

    /// The partitions of topics with a `dedup.key` or delays, whose logs keep files about their records.
    pub fn keyed_partitions(&self) -> Vec<Arc<Partition>> {
        let keyed = self.keyed.lock().clone();
        keyed.into_iter().filter_map(|tp| self.partition(tp)).collect()
    }

    /// Completes when [`Broker::keyed_partitions`] may have grown since the last call. Only one task may wait.
    pub async fn keyed_partition_added(&self) {
        self.has_keyed.notified().await;
    }

    /// Saves the high watermarks of all partitions for the next start of the node. Waits for the disk.
    pub fn save_high_watermarks(&self) {
        let partitions = self.partitions();
        let known = partitions.iter().map(|partition| (partition.tp(), partition.known_high_watermark()));
        if let Err(error) = self.context.store.save_high_watermarks(known) {
            tracing::warn!(%error, "cannot save the high watermarks; after a restart, records may be shown later");
            self.schedule.mark_unsaved();
        }
    }

    /// Counts batches that are sent to a consumer.
    pub fn fetched(&self, requests: &RequestMeters, tp: Option<TopicPartition>, batches: &[u8]) {
        self.count_fetched(requests, tp, records_in(batches), batches.len());
    }

    /// Like [`Self::fetched`], for a caller that has counted the records.
    pub fn count_fetched(
        &self,
        requests: &RequestMeters,
        tp: Option<TopicPartition>,
        records: u64,
        bytes: usize,
    ) {
        requests.volume.add(records, bytes);
        if let Some(partition) = tp.and_then(|tp| self.partition(tp)) {
            partition.meters().fetched.add(records, bytes);
        }
    }

    /// Applies a metadata change: each affected partition gets its new role, and leaders write the markers of
    /// transactions that have ended.
    pub fn apply(&self, image: &Arc<Image>, delta: &Delta, orphans: &mut Orphans) {
        if self.context.broker_epoch().is_none() {
            return;
        }
        self.context.new_producers.note(image.next_producer_id, self.context.now_ms());
        orphans.settle(&self.context, image, delta);
        for tp in self.affected(image, delta) {
            self.apply_one(tp, image);
        }
        for partition in delta.transactions.closing.iter().filter_map(|tp| self.partition(*tp)) {
            partition.closing_changed();
        }
    }

    fn apply_one(&self, tp: TopicPartition, image: &Arc<Image>) {
        let Some(agreed) = image.partition(tp).filter(|p| p.replicas.contains(&self.context.id)) else {
            self.unopened.lock().remove(&tp);
            return self.stop_and_delete(tp, image);
        };
        match self.get_or_start(tp, image) {
            Ok(partition) => {
                if self.unopened.lock().remove(&tp).is_some() {
                    tracing::info!(partition = %tp, "opened the partition after earlier failures");
                }
                partition.apply(image, agreed);
                if !partition.has_dedup_key() && !partition.has_delays() {
                    self.keyed.lock().remove(&tp);
                } else if self.keyed.lock().insert(tp) {
                    self.has_keyed.notify_one();
                }
            }
            Err(error) => {
                let mut unopened = self.unopened.lock();
                let known = unopened.get(&tp);
                if known.is_none_or(|known| known.error != error) {
                    tracing::error!(partition = %tp, %error, "cannot open the partition; the node keeps trying");
                }
                let again = OpenFailure::new(error, known, self.context.now_ms());
                unopened.insert(tp, again);
            }
        }
    }

    /// Retries to open logs that are due. Only the task that applies the metadata may call this, because it
    /// alone starts and stops partitions.
    pub fn retry_unopened(&self, image: &Arc<Image>) {
        let now_ms = self.context.now_ms();
        let due: Vec<TopicPartition> = {
            let unopened = self.unopened.lock();
            unopened.iter().filter(|(_, known)| known.again_ms <= now_ms).map(|(tp, _)| *tp).collect()
        };
        for tp in due {
            self.apply_one(tp, image);
        }
    }

    /// Whether partitions wait for [`Broker::retry_unopened`].
    pub fn has_unopened(&self) -> bool {
        !self.unopened.lock().is_empty()
    }

    /// The partitions of this node whose log cannot be opened.
    pub fn unopened(&self) -> Vec<TopicPartition> {
        self.unopened.lock().keys().copied().collect()
    }

    fn affected(&self, image: &Image, delta: &Delta) -> BTreeSet<TopicPartition> {
        let mut affected: BTreeSet<TopicPartition> = delta.partitions.clone();
        if delta.full {
            affected.extend(image.partitions.keys().copied());
            affected.extend(self.partitions.read().keys().copied());
            affected.extend(self.context.store.logs());
            return affected;
        }
        for topic in &delta.topics {
            let count = image.topics.get(topic).map_or(0, |t| t.partitions);
            affected.extend((0..count).map(|n| TopicPartition { topic: *topic, partition: PartitionId(n) }));
            let first = TopicPartition { topic: *topic, partition: PartitionId(0) };
            let last = TopicPartition { topic: *topic, partition: PartitionId(i32::MAX) };
            affected.extend(self.partitions.read().range(first..=last).map(|(tp, _)| *tp));
        }
        if !(delta.links.links.is_empty() && delta.links.topics.is_empty()) {
            // A link's settings decide whether its topics have reverse replication.
            let has_changed = |topic| {
                let link = image.links.topic(topic).map(|linked| &linked.link);
                delta.links.topics.contains(&topic)
                    || link.is_some_and(|link| delta.links.links.contains(link))
            };
            affected.extend(self.partitions.read().keys().filter(|tp| has_changed(tp.topic)));
        }
        // The end of a rewind changes nothing else, and uploads wait for it.
        affected.extend(&delta.links.rewinds);
        if delta.node_configs {
            // The defaults of topics are among them.
            affected.extend(self.partitions.read().keys());
        }
        if !delta.brokers.is_empty() {
            // Epochs and addresses of brokers matter to every leader and follower that talks to them.
            let concerned = self.partitions.read();
            affected.extend(concerned.keys().filter_map(|tp| {
                let agreed = image.partition(*tp)?;
                agreed.replicas.iter().any(|replica| delta.brokers.contains(replica)).then_some(*tp)
            }));
        }
        affected
    }

    fn get_or_start(&self, tp: TopicPartition, image: &Image) -> Result<Arc<Partition>, ServeError> {
        if let Some(partition) = self.partition(tp) {
            return Ok(partition);
        }
        let topic =
            image.topics.get(&tp.topic).ok_or_else(|| ServeError::UnknownTopic(tp.topic.to_string()))?;
        let partition = Partition::open(
            self.context.clone(),
            self.fetchers.clone(),
            self.confirmations.clone(),
            self.schedule.clone(),
            tp,
            topic,
            image,
        )?;
        self.partitions.write().insert(tp, partition.clone());
        Ok(partition)
    }

    /// Deletes a log after its topic was deleted or its replica moved away. The metadata says so explicitly,
    /// which is the only valid reason to delete data.
    fn stop_and_delete(&self, tp: TopicPartition, image: &Image) {
        let Some(partition) = self.partitions.write().remove(&tp) else { return };
        self.keyed.lock().remove(&tp);
        let has_missed_election =
            image.partition(tp).is_some_and(|agreed| partition.has_only_history_before(agreed.unclean_epoch));
        partition.stop();
        if has_missed_election {
            tracing::warn!(partition = %tp, topic = %partition.topic(),
                "an unclean election has replaced this log while the node was away; moving it to orphaned/");
            self.context.store.quarantine_log(tp);
            return;
        }
        let reason =
            if image.partition(tp).is_some() { "the replica moved away" } else { "the topic was deleted" };
        // `cluster_log` has one line for all partitions of a change.
        tracing::debug!(partition = %tp, topic = %partition.topic(), reason, "deleting the log");
        self.context.store.delete_log(tp);
    }

    /// Stops every partition. Waiting requests get an unknown outcome; the partitions can still be inspected.
    pub fn stop(&self) {
        for partition in self.partitions() {
            partition.stop();
        }
        self.fetchers.stop();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pauses_between_attempts_to_open_a_log_grow_to_a_bound() {
        let error = || ServeError::NotOpened("no".to_owned());
        let mut unopened = OpenFailure::new(error(), None, 1000);
        assert_eq!(unopened.again_ms, 1000 + OPEN_RETRY_MS);
        for _ in 0..10 {
            let next = OpenFailure::new(error(), Some(&unopened), 2000);
            assert!(next.pause_ms > unopened.pause_ms || next.pause_ms == OPEN_RETRY_MAX_MS);
            unopened = next;
        }
        assert_eq!(unopened.again_ms, 2000 + OPEN_RETRY_MAX_MS);
    }
}
