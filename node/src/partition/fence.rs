//! The refusal of clients' writes to a linked topic that is not open.
//!
//! A leader decides by the state that it has applied, under the lock with which it appends. A new state comes with a
//! new leader epoch, so the records of one epoch are all copied or all written by clients.

use super::admission::{Postponed, producer_of};
use super::produce::FirstCopy;
use super::{Partition, RoleState, State};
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

impl Partition {
    /// Checks that the topic takes clients' writes. Only the leader answers for that.
    pub(super) fn check_open(&self, state: &mut State, epoch: Option<LeaderEpoch>) -> Result<(), ServeError> {
        let Some(closed) = state.link.state.filter(|state| *state != LinkState::Open) else { return Ok(()) };
        self.leading(state, epoch)?;
        let link = self.context.image().links.topic(self.tp.topic).map(|topic| topic.link.clone());
        Err(closed.refusal(self.topic.clone(), link.unwrap_or_default()).into())
    }

    /// Like [`Partition::check_open`], for a produced batch.
    pub(super) fn pass_fence(
        &self,
        state: &mut State,
        batch: &[u8],
        epoch: Option<LeaderEpoch>,
    ) -> Result<FenceCheck, ServeError> {
        let Err(refusal) = self.check_open(state, epoch) else { return Ok(FenceCheck::Open) };
        let closed = state.link.state;
        let leading = self.leading(state, epoch)?;
        let Some(stamp) = producer_of(batch) else { return Err(refusal) };
        let first_copy = match closed {
            Some(LinkState::Returning) => FirstCopy::find(&self.log, batch),
            Some(LinkState::Copying) => {
                FirstCopy::find(&self.log, batch).filter(|first| self.is_handed_over(first.last_offset()))
            }
            // The log takes any sequence from a new producer, so a later batch could overtake this one when the topic
            // opens. An error only says that an earlier batch is noted already.
            Some(LinkState::Closing) => {
                if matches!(self.log.producer_transaction(stamp.id), Ok(None)) {
                    let _ = leading.postponed.postpone(stamp);
                }
                None
            }
            Some(LinkState::Open) | None => None,
        };
        first_copy.map(FenceCheck::Repeated).ok_or(refusal)
    }

    /// Whether the other cluster had the record that a client wrote at this offset when the topic began to copy. Kafka had
    /// all of them. After a promotion, a mirror may be about to cut the record.
    fn is_handed_over(&self, offset: Offset) -> bool {
        let image = self.context.image();
        let Some((link, linked)) = image.links.of_topic(self.tp.topic) else { return false };
        let end = linked.handed_over_at.get(self.tp.partition.0 as usize);
        link.kind == LinkKind::Kafka || end.is_some_and(|end| offset < *end)
    }
}

impl State {
    /// Takes the producers that wait for a linked topic, if `next` directly follows this leader's epoch. No other
    /// leader can then have appended their batches.
    pub(super) fn take_waiting_producers(&mut self, next: LeaderEpoch) -> Postponed {
        match &mut self.role {
            RoleState::Leader(leading)
                if self.link.state.is_some() && leading.core.epoch().0 + 1 == next.0 =>
            {
                std::mem::take(&mut leading.postponed)
            }
            _ => Postponed::default(),
        }
    }
}
