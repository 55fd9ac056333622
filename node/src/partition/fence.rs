//! The refusal of clients' writes to a linked topic that is not open.
//!
//! A leader decides by the state that it has applied, under the lock with which it appends. A new state comes with a
//! new leader epoch, so the records of one epoch are all copied or all written by clients. A leader that has missed the
//! change gets nothing acknowledged by a follower that has seen it.
//!
//! | State | Clients' writes | Records are copied |
//! |---|---|---|
//! | copying | refused: POLICY_VIOLATION, gRPC `REJECTED`, HTTP 409 `copied-topic` | from the other cluster |
//! | closing | wait: NOT_ENOUGH_REPLICAS, which every client retries | from the other cluster, until the ends match |
//! | open | accepted | to the other cluster |
//! | returning | wait, as in closing | to the other cluster, until the ends match |
//!
//! The fence covers produce requests, restores and the addition of a partition to a transaction. A topic that is
//! copying or closing also refuses DeleteRecords and new partitions. A deleted topic leaves its link.
//!
//! A topic that becomes returning aborts its open transactions, whose producers could not complete them. It can become
//! copying only when their markers are written, because a marker takes an offset.
//!
//! A returning topic still recognises repeated batches. A producer whose response was lost in the change of epoch
//! learns that its batch is stored, and does not write it again on the other side. In a link to Kafka, a copying topic
//! does the same. A mirror that copies does so below the offsets at which a switch opened the other side. After a
//! promotion it refuses the repetition, because the rejoin may be about to cut that batch.

use super::admission::producer_of;
use super::produce::FirstCopy;
use super::{Partition, State};
use crate::error::ServeError;
use strandline_metadata::links::{LinkKind, LinkState};
use strandline_record::{LeaderEpoch, Offset};

/// The reason why a batch is not refused.
pub(super) enum FenceCheck {
    /// The topic takes clients' writes.
    Open,
    /// The batch was appended before the topic closed. After a refusal, its producer would write it again on the other
    /// cluster.
    Repeated(FirstCopy),
}

/// The partition's side: only these methods see its state.
impl Partition {
    /// Checks that the topic takes clients' writes. Only the leader decides that.
    pub(super) fn check_open(&self, state: &State, epoch: Option<LeaderEpoch>) -> Result<(), ServeError> {
        let Some(closed) = state.link.closed_state() else { return Ok(()) };
        self.leading(state, epoch)?;
        Err(Fence { partition: self, closed }.refusal())
    }

    /// Like [`Partition::check_open`], for a produced batch.
    pub(super) fn pass_fence(
        &self,
        state: &State,
        batch: &[u8],
        epoch: Option<LeaderEpoch>,
    ) -> Result<FenceCheck, ServeError> {
        let Some(closed) = state.link.closed_state() else { return Ok(FenceCheck::Open) };
        self.leading(state, epoch)?;
        let fence = Fence { partition: self, closed };
        if let Some(first_copy) = fence.first_copy(batch) {
            return Ok(FenceCheck::Repeated(first_copy));
        }
        Err(fence.refusal())
    }
}

/// The rules of a leader whose topic is not open.
struct Fence<'a> {
    partition: &'a Partition,
    closed: LinkState,
}

impl Fence<'_> {
    fn refusal(&self) -> ServeError {
        let partition = self.partition;
        let image = partition.context.image();
        let link = image.links.topic(partition.tp.topic).map(|topic| topic.link.clone());
        self.closed.refusal(partition.topic.clone(), link.unwrap_or_default()).into()
    }

    /// Returns the first copy of a batch, if the other cluster has it or will get it.
    fn first_copy(&self, batch: &[u8]) -> Option<FirstCopy> {
        producer_of(batch)?;
        match self.closed {
            LinkState::Returning => FirstCopy::find(&self.partition.log, batch),
            LinkState::Copying => {
                let first_copy = FirstCopy::find(&self.partition.log, batch)?;
                self.is_handed_over(first_copy.last_offset()).then_some(first_copy)
            }
            LinkState::Closing | LinkState::Open => None,
        }
    }

    /// Whether the other cluster had the record that a client wrote at this offset when the topic began to copy. Kafka had
    /// all of them. After a promotion, a mirror may be about to cut the record.
    fn is_handed_over(&self, offset: Offset) -> bool {
        let tp = self.partition.tp;
        let image = self.partition.context.image();
        let Some((link, linked)) = image.links.of_topic(tp.topic) else { return false };
        let end = linked.handed_over_at.get(tp.partition.0 as usize);
        link.kind == LinkKind::Kafka || end.is_some_and(|end| offset < *end)
    }
}
