//! The committed offsets that are positions in a log. Kafka's clients may also commit negative numbers, which only
//! Kafka's OffsetFetch returns. For the SDK, lag and links, such a partition has no offset.

use crate::image::{CommittedOffset, Image};
use std::sync::Arc;
use strandline_record::{Offset, TopicPartition};

impl CommittedOffset {
    /// Whether the offset is a place in the log.
    pub fn is_position(&self) -> bool {
        self.offset >= Offset::ZERO
    }
}

impl Image {
    /// A group's committed offset, unless it is negative.
    pub fn position(&self, group: &Arc<str>, tp: TopicPartition) -> Option<&CommittedOffset> {
        self.committed_offset(group, tp).filter(|committed| committed.is_position())
    }

    /// A group's committed offsets that are not negative, by partition.
    pub fn positions<'a>(
        &'a self,
        group: &Arc<str>,
    ) -> impl Iterator<Item = (TopicPartition, &'a CommittedOffset)> + use<'a> {
        self.group_offsets(group).filter(|(_, committed)| committed.is_position())
    }
}
