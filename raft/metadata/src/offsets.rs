//! The committed offsets of all groups. Every node applies every commit, so a commit must be cheap: it finds its group
//! once, and changes a compact table.
//!
//! Older images share the tables, so a change copies the page that it writes. Most groups have one page. A member of a
//! group with thousands of partitions copies the list of pages, and the pages of its own partitions.

use crate::image::{CommittedOffset, Image};
use rpds::RedBlackTreeMapSync as Map;
use serde::de::{MapAccess, Visitor};
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use strandline_record::TopicPartition;

/// Most offsets in a page. A page with more is split in half.
const PAGE_OFFSETS_MAX: usize = 64;
/// Memory that counts for an offset, besides its group's id and its metadata. All nodes must use the same value.
const OFFSET_BYTES: u64 = 256;

/// The committed offsets of all groups. It is encoded as a map with the key (group, partition).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Offsets {
    /// No table is empty.
    by_group: Map<Arc<str>, GroupOffsets>,
    size: usize,
}

impl Offsets {
    /// The number of offsets.
    pub fn size(&self) -> usize {
        self.size
    }

    /// Whether no group has an offset.
    pub fn is_empty(&self) -> bool {
        self.size == 0
    }

    /// The offsets of one group. The table is empty if the group has none.
    pub fn of_group(&self, group: &str) -> &GroupOffsets {
        static EMPTY: GroupOffsets = GroupOffsets { pages: Vec::new(), size: 0, metadata_bytes: 0 };
        self.by_group.get(group).unwrap_or(&EMPTY)
    }

    /// All offsets, ordered by group and then by partition.
    pub fn iter(&self) -> impl Iterator<Item = ((&Arc<str>, &TopicPartition), &CommittedOffset)> {
        let groups = self.by_group.iter();
        groups.flat_map(|(group, table)| table.iter().map(move |(tp, offset)| ((group, tp), offset)))
    }

    /// The group and the partition of each offset, in the order of [`Offsets::iter`].
    pub fn keys(&self) -> impl Iterator<Item = (&Arc<str>, &TopicPartition)> {
        self.iter().map(|(key, _)| key)
    }

    /// The `Arc` under which a group's offsets are stored.
    pub(crate) fn group_id(&self, group: &str) -> Option<&Arc<str>> {
        self.by_group.get_key_value(group).map(|(id, _)| id)
    }

    /// All offsets, in the order of [`Offsets::iter`], for a change that leaves their metadata as it is.
    pub(crate) fn for_each_mut(&mut self, mut change: impl FnMut(&mut CommittedOffset)) {
        let groups: Vec<Arc<str>> = self.by_group.keys().cloned().collect();
        for group in groups {
            let table = self.by_group.get_mut(&group).expect("listed above");
            for (_, offset) in table.pages.iter_mut().flat_map(Arc::make_mut) {
                change(offset);
            }
        }
    }

    /// Lets `change` work on a group's table, which is added and removed as needed.
    fn change(&mut self, group: &Arc<str>, change: impl FnOnce(&mut GroupOffsets)) {
        if let Some(table) = self.by_group.get_mut(group) {
            self.size -= table.size;
            change(table);
            self.size += table.size;
            if table.is_empty() {
                self.by_group.remove_mut(group);
            }
        } else {
            let mut table = GroupOffsets::default();
            change(&mut table);
            self.size += table.size;
            if !table.is_empty() {
                self.by_group.insert_mut(group.clone(), table);
            }
        }
    }
}

/// Offsets that are ordered by partition. A page is never empty.
type Page = Arc<[(TopicPartition, CommittedOffset)]>;

/// The committed offsets of one group, ordered by partition.
#[derive(Clone, Debug, Default, Eq)]
pub struct GroupOffsets {
    pages: Vec<Page>,
    size: usize,
    metadata_bytes: u64,
}

impl GroupOffsets {
    /// Whether the group has no offset.
    pub fn is_empty(&self) -> bool {
        self.size == 0
    }

    /// The offset of a partition.
    pub fn get(&self, tp: TopicPartition) -> Option<&CommittedOffset> {
        let page = self.pages.get(self.page_number(tp))?;
        let slot = search(page, tp).ok()?;
        Some(&page[slot].1)
    }

    /// All offsets, ordered by partition.
    pub fn iter(&self) -> impl Iterator<Item = &(TopicPartition, CommittedOffset)> {
        self.pages.iter().flat_map(|page| page.iter())
    }

    /// The sum of [`offset_cost`] over all offsets, if the table is that of `group`.
    pub fn cost(&self, group: &str) -> u64 {
        self.size as u64 * (OFFSET_BYTES + group.len() as u64) + self.metadata_bytes
    }

    /// Adds or replaces an offset.
    pub(crate) fn put(&mut self, tp: TopicPartition, offset: CommittedOffset) {
        self.metadata_bytes += metadata_bytes(&offset);
        let number = self.page_number(tp);
        let Some(page) = self.pages.get_mut(number) else {
            self.pages = vec![Arc::from([(tp, offset)])];
            self.size = 1;
            return;
        };
        match search(page, tp) {
            Ok(slot) => {
                let replaced = std::mem::replace(&mut Arc::make_mut(page)[slot].1, offset);
                self.metadata_bytes -= metadata_bytes(&replaced);
            }
            Err(slot) => {
                let grown: Page = [&page[..slot], &[(tp, offset)], &page[slot..]].concat().into();
                self.size += 1;
                if grown.len() <= PAGE_OFFSETS_MAX {
                    *page = grown;
                } else {
                    let (lower, upper) = grown.split_at(grown.len() / 2);
                    *page = lower.into();
                    self.pages.insert(number + 1, upper.into());
                }
            }
        }
    }

    /// Removes an offset. Returns whether there was one.
    pub(crate) fn remove(&mut self, tp: TopicPartition) -> bool {
        let number = self.page_number(tp);
        let Some(page) = self.pages.get_mut(number) else { return false };
        let Ok(slot) = search(page, tp) else { return false };
        self.size -= 1;
        self.metadata_bytes -= metadata_bytes(&page[slot].1);
        if page.len() == 1 {
            self.pages.remove(number);
        } else {
            *page = [&page[..slot], &page[slot + 1..]].concat().into();
        }
        true
    }

    /// The page in which a partition belongs: the last one that does not begin behind it, or else the first.
    fn page_number(&self, tp: TopicPartition) -> usize {
        let later_pages = self.pages.get(1..).unwrap_or_default();
        later_pages.partition_point(|page| page[0].0 <= tp)
    }
}

/// The division into pages depends on the history of a table, and does not count.
impl PartialEq for GroupOffsets {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

fn search(page: &Page, tp: TopicPartition) -> Result<usize, usize> {
    page.binary_search_by_key(&tp, |(tp, _)| *tp)
}

fn metadata_bytes(offset: &CommittedOffset) -> u64 {
    offset.metadata.as_ref().map_or(0, |text| text.len() as u64)
}

/// Approximate memory that a committed offset uses, in bytes; it takes less in a snapshot.
pub fn offset_cost(group: &str, offset: &CommittedOffset) -> u64 {
    OFFSET_BYTES + group.len() as u64 + metadata_bytes(offset)
}

impl Image {
    /// A group's committed offset for one partition.
    pub fn committed_offset(&self, group: &Arc<str>, tp: TopicPartition) -> Option<&CommittedOffset> {
        self.offsets.of_group(group).get(tp)
    }

    /// Committed offsets of one group, by partition.
    pub fn group_offsets<'a>(
        &'a self,
        group: &Arc<str>,
    ) -> impl Iterator<Item = (TopicPartition, &'a CommittedOffset)> + use<'a> {
        self.offsets.of_group(group).iter().map(|(tp, offset)| (*tp, offset))
    }

    /// The groups that have committed offsets, in the order of their ids.
    pub fn groups_with_offsets(&self) -> impl Iterator<Item = &Arc<str>> {
        self.offsets.by_group.keys()
    }

    /// Adds or replaces a committed offset.
    pub fn put_offset(&mut self, group: Arc<str>, tp: TopicPartition, offset: CommittedOffset) {
        self.change_offsets(&group, |table| table.put(tp, offset));
    }

    /// Removes a committed offset. Returns whether there was one.
    pub(crate) fn remove_offset(&mut self, group: &Arc<str>, tp: TopicPartition) -> bool {
        let mut is_removed = false;
        self.change_offsets(group, |table| is_removed = table.remove(tp));
        is_removed
    }

    /// Changes the offsets of a group. All changes must use this function, which updates `offset_bytes`.
    pub(crate) fn change_offsets(&mut self, group: &Arc<str>, change: impl FnOnce(&mut GroupOffsets)) {
        self.offsets.change(group, |table| {
            self.offset_bytes -= table.cost(group);
            change(table);
            self.offset_bytes += table.cost(group);
        });
    }

    /// Computes `offset_bytes` after `offsets` was read as a whole.
    pub(crate) fn count_offset_bytes(&mut self) {
        self.offset_bytes = self.offsets.by_group.iter().map(|(group, table)| table.cost(group)).sum();
    }
}

/// The committed offsets that were changed or removed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OffsetsDelta {
    /// No set is empty.
    by_group: BTreeMap<Arc<str>, BTreeSet<TopicPartition>>,
    key_count: usize,
    /// Whether a group has got an offset for a further partition.
    pub has_additions: bool,
}

impl OffsetsDelta {
    /// Whether no offset has changed.
    pub fn is_empty(&self) -> bool {
        self.by_group.is_empty()
    }

    /// The number of changed offsets.
    pub fn key_count(&self) -> usize {
        self.key_count
    }

    /// Whether an offset of this group has changed.
    pub fn contains(&self, group: &str) -> bool {
        self.by_group.contains_key(group)
    }

    /// The groups with changed offsets, each with the partitions of these offsets.
    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &BTreeSet<TopicPartition>)> {
        self.by_group.iter()
    }

    /// Notes that a group's offsets of these partitions have changed.
    pub fn add(&mut self, group: &Arc<str>, partitions: impl IntoIterator<Item = TopicPartition>) {
        let mut partitions = partitions.into_iter().peekable();
        if partitions.peek().is_none() {
            return;
        }
        let known = self.by_group.entry(group.clone()).or_default();
        self.key_count -= known.len();
        known.extend(partitions);
        self.key_count += known.len();
    }

    pub(crate) fn merge(&mut self, other: OffsetsDelta) {
        self.has_additions |= other.has_additions;
        for (group, partitions) in other.by_group {
            self.add(&group, partitions);
        }
    }
}

impl Serialize for Offsets {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(self.size))?;
        for (key, offset) in self.iter() {
            map.serialize_entry(&key, offset)?;
        }
        map.end()
    }
}

impl<'de> Deserialize<'de> for Offsets {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(OffsetsVisitor)
    }
}

struct OffsetsVisitor;

impl<'de> Visitor<'de> for OffsetsVisitor {
    type Value = Offsets;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("committed offsets by group and partition")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Offsets, A::Error> {
        let mut offsets = Offsets::default();
        while let Some(((group, tp), offset)) = map.next_entry::<(Arc<str>, TopicPartition), _>()? {
            offsets.change(&group, |table| table.put(tp, offset));
        }
        Ok(offsets)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::tp;
    use proptest::prelude::*;
    use strandline_record::{Offset, TopicId};
    use uuid::Uuid;

    type Model = BTreeMap<(Arc<str>, TopicPartition), CommittedOffset>;

    fn offset(number: usize) -> CommittedOffset {
        CommittedOffset {
            offset: Offset(number as i64),
            leader_epoch: None,
            metadata: Some("m".repeat(number % 5).into()),
            commit_time_ms: 0,
            origin: Default::default(),
        }
    }

    fn assert_matches(image: &Image, model: &Model) {
        assert!(image.offsets.iter().eq(model.iter().map(|((group, tp), offset)| ((group, tp), offset))));
        let bytes: u64 = model.iter().map(|((group, _), offset)| offset_cost(group, offset)).sum();
        assert_eq!((image.offsets.size(), image.offset_bytes), (model.len(), bytes));
        let groups: BTreeSet<&Arc<str>> = model.keys().map(|(group, _)| group).collect();
        assert!(image.groups_with_offsets().eq(groups));

        let encoded = postcard::to_vec(model).unwrap();
        assert_eq!(postcard::to_vec(&image.offsets).unwrap(), encoded);
        assert_eq!(postcard::from_bytes::<Offsets>(&encoded).unwrap(), image.offsets);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(40))]

        /// Each step sets or removes a run of partitions, so that pages are split and emptied.
        #[test]
        fn the_tables_behave_and_encode_like_one_map_and_leave_older_images_alone(
            steps in prop::collection::vec((0..2_usize, 0..2_u128, 0..200_i32, 0..150_i32, any::<bool>()), 0..20),
        ) {
            let mut image = Image::default();
            let mut model = Model::new();
            for (number, (group, topic, first, count, is_put)) in steps.into_iter().enumerate() {
                let older_image = image.clone();
                let older_model = model.clone();
                let group: Arc<str> = ["a", "bb"][group].into();
                for partition in first..first + count {
                    let tp = tp(TopicId(Uuid::from_u128(topic)), partition);
                    let key = (group.clone(), tp);
                    assert_eq!(image.committed_offset(&group, tp), model.get(&key));
                    if is_put {
                        image.put_offset(group.clone(), tp, offset(number));
                        model.insert(key, offset(number));
                    } else {
                        assert_eq!(image.remove_offset(&group, tp), model.remove(&key).is_some());
                    }
                }
                assert_matches(&image, &model);
                assert_matches(&older_image, &older_model);
            }
        }
    }
}
