//! Positions of a consumer whose offsets are committed in transactions.

use super::{Positions, ReadState, Slot};
use crate::consumer::progress::Commits;
use crate::types::{OffsetAndMetadata, TopicPartition};

impl Positions {
    /// Returns the positions that the group does not have yet. Unlike an ordinary commit, this includes partitions
    /// that an error has stopped: the transaction has the results of their records.
    pub(crate) fn changed(&self) -> Commits {
        let is_due = |slot: &Slot| match slot.state {
            ReadState::Reading => slot.progress.position() != slot.progress.committed(),
            ReadState::TopicMissing => false,
            _ => slot.progress.is_ahead(),
        };
        let commit = |(tp, slot): (&TopicPartition, &Slot)| {
            let (offset, epoch) = slot.progress.handed_out();
            let leader_epoch = (epoch >= 0).then_some(epoch);
            (tp.clone(), slot.commit(OffsetAndMetadata { offset, leader_epoch, metadata: String::new() }))
        };
        self.slots.iter().filter(|(_, slot)| is_due(slot)).map(commit).collect()
    }

    /// Whether a partition was released since the last rewind although the group did not have its position. A
    /// transaction may hold results of records that the next owner processes again.
    pub(crate) fn has_released_uncommitted(&self) -> bool {
        self.released_uncommitted
    }

    /// Looks up the group's offsets again. Partitions that wait for their topic, or for a seek before their first
    /// record, keep waiting.
    pub(crate) fn rewind(&mut self) {
        self.rewind_partitions(self.assignment());
    }

    /// Like [`rewind`](Self::rewind), for some of the assigned partitions.
    pub(crate) fn rewind_partitions(&mut self, partitions: impl IntoIterator<Item = TopicPartition>) {
        self.released_uncommitted = false;
        for tp in partitions {
            let slot = &self.slots[&tp];
            let start = slot.progress.start();
            if start >= 0 && !matches!(slot.state, ReadState::TopicMissing) {
                self.start_at(&tp, start, -1);
                self.slots.get_mut(&tp).expect("it is assigned").state = ReadState::NeedsCommittedOffset;
            }
        }
    }

    /// Continues a partition for which the group has no offset: where reading began if it was rewound, or at its first
    /// open record. The reset policy could skip these records. Returns `false` for other partitions.
    pub(super) fn return_to_start(&mut self, tp: &TopicPartition) -> bool {
        let rewound = Some(self.slots[tp].progress.start()).filter(|start| *start >= 0);
        let Some(start) = rewound.or_else(|| self.open_record_before_reset(tp, 0)) else { return false };
        self.start_at(tp, start, -1);
        true
    }
}
