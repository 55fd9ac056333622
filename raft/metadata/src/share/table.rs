//! The progress of all share groups, by group and by partition.

use super::ShareProgress;
use rpds::{RedBlackTreeMapSync as Map, RedBlackTreeSetSync as Set};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use strandline_record::TopicPartition;

type ByGroup = Map<Arc<str>, Map<TopicPartition, ShareProgress>>;

/// The progress of all share groups. Only `machine::apply` and the state store change it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "ByGroup")]
pub struct ProgressTable {
    /// No inner map is empty.
    by_group: ByGroup,
    #[serde(skip)]
    by_partition: Set<(TopicPartition, Arc<str>)>,
    #[serde(skip)]
    bytes: u64,
}

impl ProgressTable {
    pub fn is_empty(&self) -> bool {
        self.by_group.is_empty()
    }

    /// Approximate memory of all progress.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn get(&self, group: &str, tp: TopicPartition) -> Option<&ShareProgress> {
        self.by_group.get(group)?.get(&tp)
    }

    /// All progress, ordered by group and then by partition.
    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, TopicPartition, &ShareProgress)> {
        self.by_group.iter().flat_map(|(group, all)| all.iter().map(move |(tp, one)| (group, *tp, one)))
    }

    /// The progress of one group, ordered by partition.
    pub fn of_group<'a>(
        &'a self,
        group: &str,
    ) -> impl Iterator<Item = (TopicPartition, &'a ShareProgress)> + use<'a> {
        self.by_group.get(group).into_iter().flatten().map(|(tp, progress)| (*tp, progress))
    }

    /// The progress of all groups in one partition, ordered by group.
    pub fn of_partition(&self, tp: TopicPartition) -> impl Iterator<Item = (&Arc<str>, &ShareProgress)> {
        let keys = self.by_partition.range((tp, Arc::<str>::default())..).take_while(move |key| key.0 == tp);
        keys.filter_map(move |(_, group)| Some((group, self.get(group, tp)?)))
    }

    /// Sets or removes a progress.
    pub fn put(&mut self, group: &Arc<str>, tp: TopicPartition, progress: Option<ShareProgress>) {
        let (group, mut all) = match self.by_group.get_key_value(group) {
            Some((known, all)) => (known.clone(), all.clone()),
            None => (group.clone(), Map::default()),
        };
        let before = all.get(&tp).map(ShareProgress::cost);
        self.bytes -= before.unwrap_or(0);
        if let Some(progress) = progress {
            self.bytes += progress.cost();
            all.insert_mut(tp, progress);
            if before.is_none() {
                self.by_partition.insert_mut((tp, group.clone()));
            }
        } else {
            all.remove_mut(&tp);
            self.by_partition.remove_mut(&(tp, group.clone()));
        }
        if all.is_empty() {
            self.by_group.remove_mut(&group);
        } else {
            self.by_group.insert_mut(group, all);
        }
    }
}

impl From<ByGroup> for ProgressTable {
    fn from(by_group: ByGroup) -> Self {
        let mut table = Self::default();
        for (group, all) in &by_group {
            all.iter().for_each(|(tp, progress)| table.put(group, *tp, Some(progress.clone())));
        }
        table
    }
}
