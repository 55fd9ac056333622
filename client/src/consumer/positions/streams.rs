//! Partitions whose records go to a stream of their own.

use super::{Positions, ReadState};
use crate::consumer::progress::{Chunk, Progress};
use crate::error::{Error, Result};
use crate::types::TopicPartition;
use std::sync::Arc;

impl Positions {
    /// Gives a partition to a new stream, and returns the id of that stream.
    pub(crate) fn open_stream(&mut self, tp: &TopicPartition) -> Result<u64> {
        match self.slots.get(tp).map(|slot| slot.stream) {
            None => Err(Error::invalid(format!("partition {tp} is not assigned to this consumer"))),
            Some(Some(_)) => {
                Err(Error::invalid(format!("partition {tp} has a stream already; drop that first")))
            }
            Some(None) => {
                let id = self.incarnation();
                self.change_reader(tp, Some(id));
                Ok(id)
            }
        }
    }

    /// Gives the partition of a stream back to the consumer.
    pub(crate) fn close_stream(&mut self, tp: &TopicPartition, id: u64) {
        if self.has_stream(tp, id) {
            self.change_reader(tp, None);
        }
    }

    pub(crate) fn has_stream(&self, tp: &TopicPartition, id: u64) -> bool {
        self.slots.get(tp).is_some_and(|slot| slot.stream == Some(id))
    }

    /// Returns the ids of the streams that have not ended.
    pub(crate) fn stream_ids(&self) -> impl Iterator<Item = u64> {
        self.slots.values().filter_map(|slot| slot.stream)
    }

    /// Returns to the first record that is not processed. The old reader keeps the old progress, so it cannot mark
    /// the records of the new one as processed.
    fn change_reader(&mut self, tp: &TopicPartition, stream: Option<u64>) {
        let slot = self.slots.get_mut(tp).expect("the caller checked");
        (slot.stream, slot.progress) = (stream, slot.progress.at_consumed());
        if matches!(slot.state, ReadState::Reading) {
            self.resume_at_position(tp);
        }
    }

    /// Takes the next chunk of a partition that has a stream.
    pub(crate) fn take_chunk_of(
        &mut self,
        tp: &TopicPartition,
    ) -> Option<(TopicPartition, u64, Arc<Progress>, Chunk)> {
        let slot = self.slots.get_mut(tp)?;
        Some((tp.clone(), slot.incarnation, slot.progress.clone(), slot.chunks.pop_front()?))
    }
}
