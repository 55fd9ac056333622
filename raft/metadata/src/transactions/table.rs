//! The tables of transactions, and the indexes that are derived from them. No change and no lookup walks a table.

use super::{
    ClosingTransaction, OpenTransaction, PendingOffset, ProducerIdentity, TransactionRejection,
    TransactionalProducer,
};
use crate::image::CommittedOffset;
use crate::offsets::offset_cost;
use rpds::{RedBlackTreeMapSync as Map, RedBlackTreeSetSync as Set};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_record::{PartitionId, ProducerEpoch, ProducerId, TopicId, TopicPartition};
use uuid::Uuid;

/// Memory of an id with its index entries, besides its text.
const ID_BYTES: u64 = 640;
/// Memory of a partition in an open or a closing transaction. It is the same for both, so an end needs no room.
const PARTITION_BYTES: u64 = 384;

const FIRST_PARTITION: TopicPartition =
    TopicPartition { topic: TopicId(Uuid::nil()), partition: PartitionId(i32::MIN) };
const FIRST_IDENTITY: ProducerIdentity =
    ProducerIdentity { id: ProducerId(i64::MIN), epoch: ProducerEpoch(i16::MIN) };

/// An id with nothing open or closing.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct IdleId {
    /// Raft index of its last use.
    pub used: u64,
    pub id: Arc<str>,
    pub owner: u64,
}

/// All transactional ids, and the transactions whose markers are not confirmed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transactions {
    producers: Map<Arc<str>, TransactionalProducer>,
    /// A partition has at most one entry for an identity, so the entries of a producer id are in their order.
    closing: Map<(TopicPartition, ProducerIdentity), ClosingTransaction>,
    // The rest is derived.
    by_producer: Map<ProducerId, Arc<str>>,
    open: Set<Arc<str>>,
    closing_by_id: Set<(Arc<str>, TopicPartition, ProducerIdentity)>,
    /// Group, partition and transactional id of each pending offset.
    pending: Set<(Arc<str>, TopicPartition, Arc<str>)>,
    /// Ids with nothing open or closing, by the Raft index of their last use.
    idle: Set<IdleId>,
    bytes: u64,
    idle_bytes: u64,
}

impl Transactions {
    /// Whether there is no transactional id.
    pub fn is_empty(&self) -> bool {
        self.producers.is_empty()
    }

    /// The number of transactional ids.
    pub fn len(&self) -> usize {
        self.producers.size()
    }

    pub fn get(&self, id: &str) -> Option<&TransactionalProducer> {
        self.producers.get(id)
    }

    /// The state of `id`, if `identity` is its present one.
    pub fn held_by(
        &self,
        id: &str,
        identity: ProducerIdentity,
    ) -> Result<&TransactionalProducer, TransactionRejection> {
        let producer = self.get(id).ok_or(TransactionRejection::UnknownProducer)?;
        producer.check_identity(identity).map(|()| producer)
    }

    /// The transactional id that has this producer id at present.
    pub fn by_producer(&self, producer: ProducerId) -> Option<(&Arc<str>, &TransactionalProducer)> {
        self.producers.get_key_value(self.by_producer.get(&producer)?)
    }

    /// All ids, in their order.
    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &TransactionalProducer)> {
        self.producers.iter()
    }

    /// All open transactions, in the order of their ids.
    pub fn open(&self) -> impl Iterator<Item = (&Arc<str>, &TransactionalProducer, &OpenTransaction)> {
        self.open.iter().filter_map(|id| {
            let producer = self.get(id)?;
            Some((id, producer, producer.open.as_ref()?))
        })
    }

    pub fn open_count(&self) -> usize {
        self.open.size()
    }

    /// The number of ids with nothing open or closing.
    pub fn idle_count(&self) -> usize {
        self.idle.size()
    }

    /// The transactions that wait for a marker in this partition, by producer id; those of one producer id in the
    /// order in which they ended.
    pub fn closing(&self, tp: TopicPartition) -> impl Iterator<Item = &ClosingTransaction> {
        let from = self.closing.range((tp, FIRST_IDENTITY)..);
        from.take_while(move |((other, _), _)| *other == tp).map(|(_, closing)| closing)
    }

    /// The entries of [`Self::closing`] with this producer id.
    pub fn closing_of_producer(
        &self,
        tp: TopicPartition,
        producer: ProducerId,
    ) -> impl Iterator<Item = &ClosingTransaction> {
        let from = self.closing.range((tp, ProducerIdentity { id: producer, ..FIRST_IDENTITY })..);
        from.take_while(move |((other, identity), _)| (*other, identity.id) == (tp, producer))
            .map(|(_, closing)| closing)
    }

    /// The unconfirmed markers of all partitions, by partition.
    pub fn all_closing(&self) -> impl Iterator<Item = (TopicPartition, &ClosingTransaction)> {
        self.closing.iter().map(|((tp, _), closing)| (*tp, closing))
    }

    /// The number of unconfirmed markers.
    pub fn closing_count(&self) -> usize {
        self.closing.size()
    }

    /// The unconfirmed markers of a transactional id, under all producer ids that it has had.
    pub fn closing_of_id<'a>(
        &'a self,
        id: &Arc<str>,
    ) -> impl Iterator<Item = (TopicPartition, &'a ClosingTransaction)> + use<'a> {
        let id = id.clone();
        let from = self.closing_by_id.range((id.clone(), FIRST_PARTITION, FIRST_IDENTITY)..);
        from.take_while(move |(other, ..)| *other == id)
            .filter_map(|(_, tp, identity)| Some((*tp, self.closing.get(&(*tp, *identity))?)))
    }

    /// Whether a transactional id has unconfirmed markers.
    pub fn is_closing(&self, id: &Arc<str>) -> bool {
        self.closing_of_id(id).next().is_some()
    }

    /// Whether a transaction with this identity waits for its marker in `tp`. Until then the next one with the same
    /// identity cannot add the partition, because its leader could not tell their batches apart.
    pub fn awaits_marker(&self, tp: TopicPartition, identity: ProducerIdentity) -> bool {
        self.closing.contains_key(&(tp, identity))
    }

    /// The partitions for which open transactions hold offsets of this group, each with the transactional id.
    pub fn pending_offsets<'a>(
        &'a self,
        group: &Arc<str>,
    ) -> impl Iterator<Item = (TopicPartition, &'a Arc<str>)> + use<'a> {
        self.pending_from(group, FIRST_PARTITION)
    }

    /// Whether an open transaction holds an offset of this group and partition (Kafka's UNSTABLE_OFFSET_COMMIT).
    pub fn has_pending_offset(&self, group: &Arc<str>, tp: TopicPartition) -> bool {
        self.pending_from(group, tp).next().is_some_and(|(first, _)| first == tp)
    }

    /// Approximate memory used, in bytes; it takes less in a snapshot.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Adds an id that was read from storage. Each id may be restored once.
    pub fn restore(&mut self, id: Arc<str>, producer: TransactionalProducer) {
        for (key, pending) in producer.open.iter().flat_map(|open| &open.offsets) {
            self.list_pending(&id, key, pending);
        }
        self.put(&id, producer);
    }

    /// Adds an unconfirmed marker, at the end of a transaction or from storage.
    pub fn put_closing(&mut self, tp: TopicPartition, closing: ClosingTransaction) {
        let id = closing.transactional_id.clone();
        self.move_idle(self.idle_key(&id), None);
        self.bytes += PARTITION_BYTES;
        self.closing_by_id.insert_mut((id, tp, closing.identity));
        self.closing.insert_mut((tp, closing.identity), closing);
    }
}

/// Changes by `machine`.
impl Transactions {
    /// The `Arc` that the table uses for an id, so that equal ids share their memory.
    pub(crate) fn intern(&self, id: &Arc<str>) -> Arc<str> {
        self.producers.get_key_value(id).map_or(id, |(known, _)| known).clone()
    }

    /// Adds or replaces the state of an id. The caller lists and unlists its pending offsets.
    pub(crate) fn put(&mut self, id: &Arc<str>, next: TransactionalProducer) {
        let before = self.producers.get(id);
        let producer = before.map(|p| p.identity.id);
        let was_open = before.is_some_and(|p| p.open.is_some());
        let idle = [before, Some(&next)].map(|state| self.idle_key_of(id, state?));
        self.bytes = self.bytes + cost(id, &next) - before.map_or(0, |before| cost(id, before));
        if producer != Some(next.identity.id) {
            if let Some(producer) = producer {
                self.by_producer.remove_mut(&producer);
            }
            self.by_producer.insert_mut(next.identity.id, id.clone());
        }
        match (was_open, next.open.is_some()) {
            (false, true) => self.open.insert_mut(id.clone()),
            (true, false) => drop(self.open.remove_mut(id)),
            _ => {}
        }
        let [was_idle, is_idle] = idle;
        self.move_idle(was_idle, is_idle);
        self.producers.insert_mut(id.clone(), next);
    }

    /// Removes an id that [`Self::idle`] returned.
    pub(crate) fn remove_idle(&mut self, id: &Arc<str>) {
        let key = self.idle_key(id).expect("only idle ids are removed");
        self.move_idle(Some(key), None);
        let producer = self.producers[id].identity.id;
        self.by_producer.remove_mut(&producer);
        self.producers.remove_mut(id);
        self.bytes -= Self::id_bytes(id);
    }

    /// The ids with nothing open or closing, longest idle first.
    pub(crate) fn idle(&self) -> impl Iterator<Item = &IdleId> {
        self.idle.iter()
    }

    /// The memory that stays in use if all idle ids except `kept` are dropped.
    pub(crate) fn bytes_in_use(&self, kept: &Arc<str>) -> u64 {
        self.bytes - self.idle_bytes + self.idle_key(kept).map_or(0, |_| Self::id_bytes(kept))
    }

    pub(crate) fn closing_entry(
        &self,
        tp: TopicPartition,
        identity: ProducerIdentity,
    ) -> Option<&ClosingTransaction> {
        self.closing.get(&(tp, identity))
    }

    pub(crate) fn remove_closing(&mut self, tp: TopicPartition, identity: ProducerIdentity) {
        let Some(closing) = self.closing_entry(tp, identity) else { return };
        let id = closing.transactional_id.clone();
        self.closing.remove_mut(&(tp, identity));
        self.closing_by_id.remove_mut(&(id.clone(), tp, identity));
        self.bytes -= PARTITION_BYTES;
        self.move_idle(None, self.idle_key(&id));
    }

    /// The pending offsets of a group from partition `first` on.
    pub(crate) fn pending_from<'a>(
        &'a self,
        group: &Arc<str>,
        first: TopicPartition,
    ) -> impl Iterator<Item = (TopicPartition, &'a Arc<str>)> + use<'a> {
        // Groups in clusters without transactions pay for no key.
        let group = (!self.pending.is_empty()).then(|| group.clone());
        group.into_iter().flat_map(move |group| {
            let from = self.pending.range((group.clone(), first, Arc::<str>::default())..);
            from.take_while(move |(other, ..)| *other == group).map(|(_, tp, id)| (*tp, id))
        })
    }

    pub(crate) fn list_pending(
        &mut self,
        id: &Arc<str>,
        (group, tp): &(Arc<str>, TopicPartition),
        pending: &PendingOffset,
    ) {
        self.pending.insert_mut((group.clone(), *tp, id.clone()));
        self.bytes += Self::offset_bytes(group, &pending.offset);
    }

    pub(crate) fn unlist_pending(
        &mut self,
        id: &Arc<str>,
        (group, tp): &(Arc<str>, TopicPartition),
        pending: &PendingOffset,
    ) {
        self.pending.remove_mut(&(group.clone(), *tp, id.clone()));
        self.bytes -= Self::offset_bytes(group, &pending.offset);
    }

    pub(crate) fn id_bytes(id: &str) -> u64 {
        ID_BYTES + id.len() as u64
    }

    pub(crate) fn partition_bytes(count: usize) -> u64 {
        PARTITION_BYTES * count as u64
    }

    pub(crate) fn offset_bytes(group: &str, offset: &CommittedOffset) -> u64 {
        PARTITION_BYTES + offset_cost(group, offset)
    }

    fn idle_key(&self, id: &Arc<str>) -> Option<IdleId> {
        let (id, producer) = self.producers.get_key_value(id)?;
        self.idle_key_of(id, producer)
    }

    fn idle_key_of(&self, id: &Arc<str>, producer: &TransactionalProducer) -> Option<IdleId> {
        (producer.open.is_none() && !self.is_closing(id)).then(|| IdleId {
            used: producer.used(),
            id: id.clone(),
            owner: producer.extras.owner,
        })
    }

    fn move_idle(&mut self, from: Option<IdleId>, to: Option<IdleId>) {
        if let Some(key) = from {
            self.idle_bytes -= Self::id_bytes(&key.id);
            self.idle.remove_mut(&key);
        }
        if let Some(key) = to {
            self.idle_bytes += Self::id_bytes(&key.id);
            self.idle.insert_mut(key);
        }
    }
}

/// Memory of an id without its pending offsets.
fn cost(id: &str, producer: &TransactionalProducer) -> u64 {
    let partitions = producer.open.as_ref().map_or(0, |open| open.partitions.size());
    Transactions::id_bytes(id) + Transactions::partition_bytes(partitions)
}

/// The items without the indexes: each id, then each unconfirmed marker.
impl Serialize for Transactions {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (&self.producers, self.all_closing().collect::<Vec<_>>()).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Transactions {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        type Items = (BTreeMap<Arc<str>, TransactionalProducer>, Vec<(TopicPartition, ClosingTransaction)>);
        let (producers, closing) = Items::deserialize(deserializer)?;
        let mut table = Transactions::default();
        producers.into_iter().for_each(|(id, producer)| table.restore(id, producer));
        closing.into_iter().for_each(|(tp, closing)| table.put_closing(tp, closing));
        Ok(table)
    }
}
