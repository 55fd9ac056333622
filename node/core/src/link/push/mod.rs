//! The way back: copying one partition to a Kafka cluster with Produce, at equal offsets.
//!
//! Kafka assigns the offsets itself, so the copy relies on being the topic's only writer, and checks every response.
//!
//! * [`Survey`] finds out where the remote log ends, whether it equals this one, and which sequence number comes next.
//! * [`BatchFormat::next`] turns the log from that offset on into one batch, or a number of offsets without records.
//! * [`Sequencer`] stamps the batches. All leaders of a partition use one producer id and continue each other's
//!   sequence numbers, so Kafka refuses a late request of an earlier leader, or takes the new one for its repetition.
//!
//! Invariant: a batch is sent only after the batch before it is known to be at its offset. So at most one batch is under
//! way, and only the last batch of the producer can be at a wrong offset.
//!
//! A new producer epoch would switch the protection against late requests off. It is raised only when the broker has
//! forgotten or fenced the producer, or keeps refusing a batch at an unchanged end.
//!
//! Retention and compaction wait for the copy, but for at most a day without progress: a source that was switched off
//! must not fill the disks. They also stop waiting when the logs differ. Time without a producer id counts towards that
//! day, and a restart of the leader begins the day again. Up to a million missed offsets become markers. Followers keep
//! the records that the other side lacks too, because they may lead next: the leader sends them that offset as part of
//! `held_by_all`.
//!
//! If the other cluster loses its newest records together with the producer's state, and no error shows that, the next
//! batch gets lower offsets. The partition then stops.

mod outgoing;
mod survey;
#[cfg(test)]
mod tests;
mod topics;

pub use outgoing::{BatchFormat, Outgoing};
pub use survey::{Divergence, LocalLog, Survey, SurveyResult, strays_in};
pub use topics::{created_locally, local_only, remote_settings};

use strandline_metadata::transactions::ProducerIdentity;
use strandline_record::{Offset, ProducerEpoch, ProducerStamp, sequence_plus};

/// Time for which the first batch of a sequence must be refused before a new epoch begins. Until then, batches of an
/// earlier leader may still appear below the remote high watermark.
const FIRST_BATCH_PATIENCE_MS: u64 = 5_000;
/// The same for a later batch. Longer than a dead remote follower holds the high watermark back.
const LATER_BATCH_PATIENCE_MS: u64 = 120_000;

/// The reason why the other side has not appended a batch where it was expected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SequenceRefusal {
    /// It expects another sequence number, or responded with another offset.
    OutOfOrder,
    /// It has seen a later epoch of the producer.
    Fenced,
    /// It has forgotten the producer, and wants a sequence to begin at 0 (before Kafka 2.5).
    UnknownProducer,
}

/// The producer's epoch and next sequence number in one partition.
#[derive(Debug)]
pub struct Sequencer {
    producer: ProducerIdentity,
    /// `None`: the next batch begins a sequence.
    next: Option<i32>,
    /// The offset at which the epoch was raised, until a batch has the new epoch.
    raised_at: Option<Offset>,
    /// Offset and time of the first of the present run of refusals.
    refused: Option<(Offset, u64)>,
}

impl Sequencer {
    pub fn new(producer: ProducerIdentity) -> Self {
        Sequencer { producer, next: None, raised_at: None, refused: None }
    }

    /// The stamp of the next batch.
    pub fn stamp(&self) -> ProducerStamp {
        ProducerStamp {
            id: self.producer.id,
            epoch: self.producer.epoch,
            base_sequence: self.next.unwrap_or(0),
        }
    }

    /// Whether the next batch begins a sequence. It must then have a single record, so that it is the same at every
    /// leader, and a refusal cannot be caused by the unreplicated first batch of an earlier one.
    pub fn begins(&self) -> bool {
        self.next.is_none()
    }

    /// Records the result of a survey.
    pub fn surveyed(&mut self, found: &SurveyResult) {
        if self.raised_at == Some(found.end) {
            return;
        }
        self.raised_at = None;
        match found.next {
            Some(stamp) => (self.producer.epoch, self.next) = (stamp.epoch, Some(stamp.base_sequence)),
            None if found.has_looked_back => self.next = None,
            None => {}
        }
    }

    /// Records that a batch of `count` records is at its offset.
    pub fn appended(&mut self, count: i32) {
        self.next = Some(sequence_plus(self.stamp().base_sequence, count));
        (self.raised_at, self.refused) = (None, None);
    }

    /// Records that the batch for offset `position` was refused. A survey must follow.
    pub fn refused(&mut self, refusal: SequenceRefusal, position: Offset, now_ms: u64) {
        // A new epoch switches the detection of repetitions off, so no batch of the old one may be able to arrive.
        if refusal == SequenceRefusal::OutOfOrder {
            let since_ms =
                self.refused.filter(|(at, _)| *at == position).map_or(now_ms, |(_, since_ms)| since_ms);
            self.refused = Some((position, since_ms));
            let patience_ms = if self.begins() { FIRST_BATCH_PATIENCE_MS } else { LATER_BATCH_PATIENCE_MS };
            if now_ms.saturating_sub(since_ms) < patience_ms {
                return;
            }
        }
        self.producer.epoch = ProducerEpoch(self.producer.epoch.0.checked_add(1).unwrap_or(0));
        (self.next, self.raised_at, self.refused) = (None, Some(position), None);
    }

    /// Records a failure of another kind, which ends a run of refusals.
    pub fn interrupted(&mut self) {
        self.refused = None;
    }
}
