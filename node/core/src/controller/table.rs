//! A value for each partition of a cluster.

use std::collections::BTreeMap;
use strandline_record::{PartitionId, TopicId, TopicPartition};

/// A map for all partitions, with one array for each topic. In a tree of 100 000 partitions, each lookup would miss the
/// processor's cache several times.
#[derive(Clone, Debug)]
pub struct PartitionTable<T> {
    /// Values by the number of their partition. Each array ends with a value.
    topics: BTreeMap<TopicId, Vec<Option<T>>>,
}

impl<T> Default for PartitionTable<T> {
    fn default() -> Self {
        PartitionTable { topics: BTreeMap::new() }
    }
}

impl<T> PartitionTable<T> {
    /// Returns the value of a partition.
    pub fn get(&self, tp: TopicPartition) -> Option<&T> {
        self.topics.get(&tp.topic)?.get(position(tp)?)?.as_ref()
    }

    /// Returns the value of a partition, for a change.
    pub fn get_mut(&mut self, tp: TopicPartition) -> Option<&mut T> {
        self.topics.get_mut(&tp.topic)?.get_mut(position(tp)?)?.as_mut()
    }

    /// Sets the value of a partition that exists in the metadata.
    ///
    /// # Panics
    /// If the partition's number is negative.
    pub fn insert(&mut self, tp: TopicPartition, value: T) {
        let position = position(tp).expect("partitions are numbered from 0");
        let values = self.topics.entry(tp.topic).or_default();
        if values.len() <= position {
            values.resize_with(position + 1, || None);
        }
        values[position] = Some(value);
    }

    /// Removes the value of a partition, and returns it.
    pub fn remove(&mut self, tp: TopicPartition) -> Option<T> {
        let values = self.topics.get_mut(&tp.topic)?;
        let value = values.get_mut(position(tp)?)?.take();
        while values.last().is_some_and(Option::is_none) {
            values.pop();
        }
        if values.is_empty() {
            self.topics.remove(&tp.topic);
        }
        value
    }

    /// Returns all values, in the order of their partitions.
    pub fn iter(&self) -> impl Iterator<Item = (TopicPartition, &T)> {
        self.topics.iter().flat_map(|(&topic, values)| {
            (0..).zip(values).filter_map(move |(number, value)| {
                Some((TopicPartition { topic, partition: PartitionId(number) }, value.as_ref()?))
            })
        })
    }
}

fn position(tp: TopicPartition) -> Option<usize> {
    usize::try_from(tp.partition.0).ok()
}
