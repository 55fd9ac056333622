//! Positions that outlast a membership. An outage or a slow batch ends the membership, and `Latest` would then skip the
//! records of each partition for which the group has no offset.

use super::{Positions, ReadState, Slot};
use crate::consumer::progress::AutoOffsetReset;
use crate::types::{TopicId, TopicPartition};

/// Partitions, each with the id of its topic and the first offset that is not processed.
#[derive(Default)]
pub(crate) struct LastPositions(Vec<(TopicPartition, TopicId, i64)>);

impl Positions {
    /// Returns the positions that the reset policy would skip.
    pub(crate) fn last_positions(&self) -> LastPositions {
        let last = |(tp, slot): (&TopicPartition, &Slot)| {
            let is_due = self.reset == AutoOffsetReset::Latest
                && matches!(slot.state, ReadState::Reading | ReadState::NeedsCommittedOffset);
            is_due.then_some((tp.clone(), slot.topic?, slot.progress.consumed().0))
        };
        LastPositions(self.slots.iter().filter_map(last).collect())
    }

    /// Lets partitions that were just assigned again continue at these positions, unless the group has an offset.
    pub(crate) fn fall_back_to(&mut self, last: LastPositions) {
        for (tp, topic, offset) in last.0 {
            if let Some(slot) = self.slots.get_mut(&tp) {
                slot.topic = Some(topic);
                slot.progress = slot.progress.moved_to(offset, -1);
            }
        }
    }
}
