//! Decides which committed offsets a link copies from the remote cluster, and which it sends back.
//!
//! Both sides have the same record at the same offset, so an offset is copied as it is. It is only ever lowered, to the
//! end of the log that receives it: a group may then read records again, but it skips none.
//!
//! Offsets are copied without leader epochs: a consumer that finds an epoch above the partition's waits for it forever.
//!
//! Only copied offsets are removed, and only offsets that were committed locally are sent. A mirror sends only those
//! committed since the topic's entry last changed, because a former primary's older ones may lie above the coming cut.
//! With members on both sides, each side keeps its own offsets.
//!
//! `apply` refuses copied offsets for a group that has moved to this cluster, has local members or has offsets in an
//! open transaction. Otherwise a late copy, or a moment without members, would bring old offsets back.

mod merge;
mod snapshots;

pub use merge::{Merge, MergeContext, NoteChanges, arrival_notes, has_run_here};
pub use snapshots::{Snapshot, Snapshots, TopicHighWatermarks};

use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_metadata::links::{Link, LinkKind};
use strandline_metadata::machine::MAX_OFFSET_METADATA_BYTES;
use strandline_metadata::{CommittedOffset, Image};
use strandline_record::{Offset, PartitionId, TopicPartition};

/// The offset that removes a committed one.
pub const NO_OFFSET: Offset = Offset(-1);

/// A committed offset as both sides know it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Position {
    pub offset: Offset,
    pub metadata: Option<Arc<str>>,
}

/// Positions of one group.
pub type Positions = BTreeMap<TopicPartition, Position>;

/// A group's remote offsets, by topic name and partition. `None`: the partition has one that cannot be read now.
pub type RemoteGroupOffsets = BTreeMap<(String, i32), Option<Position>>;

/// The changes that bring a group's local offsets up to the remote ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OffsetCopy {
    /// Each with the group's local offset.
    changes: BTreeMap<TopicPartition, (Position, Option<Offset>)>,
    /// After the changes, the group has all of its remote offsets.
    pub is_complete: bool,
    /// After the changes, a partition still has no local offset although it has a remote one. A consumer would start it
    /// as its `auto.offset.reset` says, and might skip records.
    pub lacks_offset: bool,
    /// Index of the image with which the offsets were compared.
    pub seen: u64,
}

impl Position {
    /// A position from the other cluster. Metadata that is too long for this one is left out.
    pub fn new(offset: i64, metadata: Option<&str>) -> Self {
        let metadata = metadata.filter(|text| (1..=MAX_OFFSET_METADATA_BYTES).contains(&text.len()));
        Position { offset: Offset(offset), metadata: metadata.map(Arc::from) }
    }

    fn of(committed: &CommittedOffset) -> Self {
        Position {
            offset: committed.offset,
            metadata: committed.metadata.clone().filter(|text| !text.is_empty()),
        }
    }

    /// The position, but not above `end`.
    pub fn at_most(self, end: Offset) -> Self {
        Position { offset: self.offset.min(end), ..self }
    }
}

impl OffsetCopy {
    /// Compares a group's offsets on both sides. Only copied offsets are removed.
    pub fn plan(image: &Image, link: &Link, group: &Arc<str>, remote: &RemoteGroupOffsets) -> Self {
        let mut copy = OffsetCopy {
            changes: BTreeMap::new(),
            is_complete: true,
            lacks_offset: false,
            seen: image.index,
        };
        // A former primary's offsets become copies, or a group that is deleted now would return with the next switch.
        let adopts = link.kind == LinkKind::Strandline && !has_run_here(image, link, group);
        for ((name, number), position) in remote {
            let Some(topic) = image.topic_by_name(name) else {
                copy.is_complete &= !link.topics.matches(name);
                continue;
            };
            let tp = TopicPartition { topic: topic.id, partition: PartitionId(*number) };
            if !image.links.shares_offsets(&link.name, topic.id) {
                continue;
            }
            let Some(position) = position.clone().filter(|_| image.partition(tp).is_some()) else {
                copy.is_complete = false;
                copy.lacks_offset |= image.partition(tp).is_some() && image.position(group, tp).is_none();
                continue;
            };
            let position = position.at_most(common_end(image, tp));
            let local = image.position(group, tp);
            if local
                .is_none_or(|local| Position::of(local) != position || adopts && !local.origin.is_copied())
            {
                copy.changes.insert(tp, (position, local.map(|local| local.offset)));
            }
        }
        for (tp, local) in image.positions(group).filter(|(_, local)| local.origin.is_copied()) {
            let name = image.topics.get(&tp.topic).map(|topic| topic.name.to_string()).unwrap_or_default();
            if image.links.shares_offsets(&link.name, tp.topic)
                && !remote.contains_key(&(name, tp.partition.0))
            {
                copy.changes.insert(tp, (Position { offset: NO_OFFSET, metadata: None }, Some(local.offset)));
            }
        }
        copy
    }

    /// The partitions in which the group moves forward, so that [`OffsetCopy::limit`] needs their ends.
    pub fn advancing(&self) -> impl Iterator<Item = TopicPartition> + '_ {
        let advances = |(position, local): &(Position, Option<Offset>)| Some(position.offset) > *local;
        self.changes.iter().filter(move |(_, change)| advances(change)).map(|(tp, _)| *tp)
    }

    /// The positions to which the group moves forward.
    pub fn advances(&self) -> Positions {
        self.advancing().map(|tp| (tp, self.changes[&tp].0.clone())).collect()
    }

    /// The partitions in which the group gets its first local offset.
    pub fn new_partitions(&self) -> impl Iterator<Item = TopicPartition> + '_ {
        self.changes.iter().filter(|(_, (_, local))| local.is_none()).map(|(tp, _)| *tp)
    }

    /// Whether there is nothing to change.
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// Leaves out the partitions whose newest commits were made here.
    pub fn without_kept(mut self, merge: &Merge) -> Self {
        self.changes.retain(|tp, _| !merge.kept.contains(tp));
        self
    }

    /// Lets the group move forward only up to the `released` positions. Where it has no offset yet, it gets `start`.
    pub fn hold(
        &mut self,
        released: impl Fn(TopicPartition) -> Option<Position>,
        start: impl Fn(TopicPartition) -> Option<Position>,
    ) {
        self.changes.retain(|tp, (position, local)| {
            let safe = released(*tp).or_else(|| start(*tp).filter(|_| local.is_none()));
            if safe.as_ref().map(|safe| safe.offset).max(*local) >= Some(position.offset) {
                return true;
            }
            self.is_complete = false;
            let Some(safe) = safe.filter(|safe| Some(safe.offset) > *local) else {
                self.lacks_offset |= local.is_none();
                return false;
            };
            *position = safe;
            true
        });
    }

    /// Lowers offsets to the local log ends. An end that is unknown or too low, as after a leader's restart,
    /// never takes a group back.
    pub fn limit(&mut self, end_of: impl Fn(TopicPartition) -> Option<Offset>) {
        self.changes.retain(|tp, (position, local)| {
            let end = end_of(*tp).max(*local);
            if end >= Some(position.offset) {
                return true;
            }
            self.is_complete = false;
            self.lacks_offset |= end.is_none();
            position.offset = end.unwrap_or(NO_OFFSET);
            end != *local
        });
    }

    /// The offsets for `Command::CopyOffsets`.
    pub fn offsets(&self, wall_ms: i64) -> Vec<(TopicPartition, CommittedOffset)> {
        let committed = |Position { offset, metadata }: Position| CommittedOffset {
            offset,
            leader_epoch: None,
            metadata,
            commit_time_ms: wall_ms,
            origin: Default::default(),
        };
        self.changes.iter().map(|(tp, (position, _))| (*tp, committed(position.clone()))).collect()
    }
}

/// The offset above which the two sides have different records: without a way back, they diverge where the topic
/// opened.
pub(super) fn common_end(image: &Image, tp: TopicPartition) -> Offset {
    match image.links.topic(tp.topic) {
        Some(topic) if !topic.state.pulls() && !image.links.pushes(tp.topic) => {
            topic.opened_at.get(tp.partition.0 as usize).copied().unwrap_or(Offset::ZERO)
        }
        _ => Offset(i64::MAX),
    }
}

#[cfg(test)]
mod tests;
