//! The offsets that a commit takes from the positions.

use super::{Positions, ReadState, Slot};
use crate::consumer::progress::{Commit, Commits, UncommittedRecords};
use crate::types::{OffsetAndMetadata, TopicPartition};
use std::collections::BTreeMap;

impl Slot {
    /// Whether the progress is a position to commit. An error does not undo the records before it.
    fn is_committable(&self) -> bool {
        match self.state {
            ReadState::Reading if self.error.is_none() => true,
            ReadState::Reading | ReadState::Stopped | ReadState::NeedsLookup(_) => {
                !self.is_seeking && self.progress.is_ahead()
            }
            ReadState::NeedsCommittedOffset | ReadState::TopicMissing => false,
        }
    }
}

impl Positions {
    /// Returns the offsets to commit: of everything handed out, or with `only_consumed` of what is processed.
    /// If records are acknowledged one by one or go to a partition stream, always the latter.
    pub(crate) fn offsets(&self, only_consumed: bool, of: &dyn Fn(&TopicPartition) -> bool) -> Commits {
        let only_consumed = only_consumed || self.acknowledged_singly;
        let commit = |slot: &Slot| {
            let (offset, epoch) = if only_consumed || slot.stream.is_some() {
                slot.progress.consumed()
            } else {
                slot.progress.handed_out()
            };
            let leader_epoch = (epoch >= 0).then_some(epoch);
            slot.commit(OffsetAndMetadata { offset, leader_epoch, metadata: String::new() })
        };
        self.slots
            .iter()
            .filter(|(tp, slot)| slot.is_committable() && of(tp))
            .map(|(tp, slot)| (tp.clone(), commit(slot)))
            .collect()
    }

    /// Returns the processed offsets that the group does not have yet, for an automatic commit. With
    /// `renew`, including those that it has.
    pub(crate) fn uncommitted(&self, renew: bool, of: &dyn Fn(&TopicPartition) -> bool) -> Commits {
        let mut offsets = self.offsets(true, of);
        offsets.retain(|_, commit| {
            let committed = commit.progress.as_ref().map_or(-1, |progress| progress.committed());
            commit.position.offset > committed || renew && commit.position.offset == committed
        });
        offsets
    }

    /// Prepares offsets that the application chose for a commit.
    pub(crate) fn chosen(&self, offsets: &BTreeMap<TopicPartition, OffsetAndMetadata>) -> Commits {
        let commit = |tp: &TopicPartition, position: &OffsetAndMetadata| match self.slots.get(tp) {
            Some(slot) => slot.commit(position.clone()),
            None => Commit { position: position.clone(), topic: None, progress: None },
        };
        offsets.iter().map(|(tp, position)| (tp.clone(), commit(tp, position))).collect()
    }

    /// Whether records were handed out that the group has not committed.
    pub(crate) fn has_uncommitted(&self) -> bool {
        self.slots.values().any(|slot| slot.progress.is_ahead())
    }

    /// Returns what the group would read again in each partition. A deleted topic has nothing to read.
    pub(crate) fn uncommitted_records(&self) -> impl Iterator<Item = (&TopicPartition, UncommittedRecords)> {
        let existing = self.slots.iter().filter(|(_, slot)| !matches!(slot.state, ReadState::TopicMissing));
        existing.map(|(tp, slot)| (tp, slot.progress.uncommitted()))
    }

    /// Returns an unacknowledged record that a seek has left behind.
    pub(crate) fn left_behind(&self) -> Option<(TopicPartition, i64)> {
        self.uncommitted_records().find_map(|(tp, records)| Some((tp.clone(), records.left_behind?)))
    }

    /// Like [`left_behind`](Self::left_behind), for a record that was given back.
    pub(crate) fn abandoned(&self) -> Option<(TopicPartition, i64)> {
        self.uncommitted_records().find_map(|(tp, records)| Some((tp.clone(), records.abandoned?)))
    }

    /// Whether the offset of a seek is being looked up.
    pub(crate) fn is_seeking(&self) -> bool {
        let mut running = self.slots.values().filter(|slot| slot.error.is_none());
        running.any(|slot| {
            slot.is_seeking
                && matches!(slot.state, ReadState::NeedsLookup(_) | ReadState::NeedsCommittedOffset)
        })
    }

    /// Returns a partition without a position, because the lookup for its seek has failed or is not finished.
    pub(crate) fn unresolved_seek(&self) -> Option<TopicPartition> {
        let is_unresolved = |slot: &Slot| slot.is_seeking && !matches!(slot.state, ReadState::TopicMissing);
        self.slots.iter().find(|(_, slot)| is_unresolved(slot)).map(|(tp, _)| tp.clone())
    }
}
