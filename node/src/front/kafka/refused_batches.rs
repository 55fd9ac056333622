//! Spares librdkafka an OUT_OF_ORDER_SEQUENCE_NUMBER behind a batch that this connection has refused for the moment.
//!
//! An idempotent producer has up to five batches in flight, and the cause of a refusal may end between two of them, for
//! example when this node becomes the leader. The partition keeps their order, and would refuse the later batch as out
//! of order. librdkafka then sends the unacknowledged batches of all partitions again in a new epoch, and those that a
//! former leader has appended are stored twice.
//!
//! So the later batch gets the same error, and the producer sends both again. A batch that comes again is not held back
//! a second time, unless its predecessor has been refused again.

use super::api::Code;
use kafka_protocol::error::ResponseError::{self, CorruptMessage};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use strandline_record::{BatchHeader, sequence_plus};
use uuid::Uuid;

/// Maximum refusals remembered for one connection. Beyond it an arbitrary one is forgotten.
const MAX_REFUSALS: usize = 10_000;

/// The refusals of one connection: for each producer and partition, that of the last batch.
#[derive(Debug, Default)]
pub struct RefusedBatches(BTreeMap<u64, RefusedBatch>);

#[derive(Debug)]
struct RefusedBatch {
    next_sequence: i32,
    code: Code,
}

impl RefusedBatches {
    /// Returns the error code for a batch that directly follows a refused one. Forgets that refusal in any case.
    pub fn take_preceding(&mut self, batch: Option<BatchSequence>) -> Option<Code> {
        let batch = batch?;
        let refused = self.0.remove(&batch.series)?;
        (refused.next_sequence == batch.first).then_some(refused.code)
    }

    /// Notes that a batch was not appended. Ignores errors that are final, or that concern the batch's own bytes.
    pub fn note(&mut self, batch: Option<BatchSequence>, code: Code) {
        let Some(batch) = batch else { return };
        let Some(error) = ResponseError::try_from_code(code) else { return };
        if !error.is_retriable() || matches!(error, CorruptMessage) {
            return;
        }
        if self.0.len() >= MAX_REFUSALS {
            self.0.pop_first();
        }
        self.0.insert(batch.series, RefusedBatch { next_sequence: batch.next, code });
    }
}

/// The position of a batch among those of its producer.
#[derive(Clone, Copy, Debug)]
pub struct BatchSequence {
    /// Hash of topic, partition, producer id and epoch. The topic may be unknown here, and its name may be long.
    series: u64,
    first: i32,
    /// First sequence of the following batch.
    next: i32,
}

impl BatchSequence {
    /// Returns `None` unless the batch has an idempotent producer.
    pub fn of(topic: &str, topic_id: Uuid, partition: i32, batch: &[u8]) -> Option<Self> {
        let header = BatchHeader::parse(batch).ok()?;
        let stamp = header.producer()?;
        let next = sequence_plus(header.last_sequence()?, 1);
        let mut hasher = DefaultHasher::new();
        (topic, topic_id, partition, stamp.id.get(), stamp.epoch.get()).hash(&mut hasher);
        Some(BatchSequence { series: hasher.finish(), first: stamp.base_sequence, next })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ResponseError::{MessageTooLarge, NotLeaderOrFollower};

    fn batch(series: u64, first: i32) -> BatchSequence {
        BatchSequence { series, first, next: first + 1 }
    }

    #[test]
    fn only_the_direct_successor_of_a_temporary_refusal_is_held_back_and_only_once() {
        for (error, later, is_held_back) in [
            (NotLeaderOrFollower, batch(1, 6), true),
            (NotLeaderOrFollower, batch(1, 5), false),
            (NotLeaderOrFollower, batch(1, 7), false),
            (NotLeaderOrFollower, batch(2, 6), false),
            (MessageTooLarge, batch(1, 6), false),
            (CorruptMessage, batch(1, 6), false),
        ] {
            let mut refusals = RefusedBatches::default();
            refusals.note(Some(batch(1, 5)), error.code());
            assert_eq!(refusals.take_preceding(Some(later)).is_some(), is_held_back, "{error:?} {later:?}");
            assert_eq!(refusals.take_preceding(Some(later)), None);
        }
    }

    #[test]
    fn the_number_of_remembered_refusals_is_bounded() {
        let mut refusals = RefusedBatches::default();
        for series in 0..=MAX_REFUSALS as u64 {
            refusals.note(Some(batch(series, 0)), NotLeaderOrFollower.code());
        }
        assert_eq!(refusals.0.len(), MAX_REFUSALS);
    }
}
