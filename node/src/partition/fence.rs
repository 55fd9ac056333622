//! The refusal of clients' writes to a linked topic that is not open.
//!
//! A leader decides by the state that it has applied, under the lock with which it appends. A new state comes with a
//! new leader epoch, so the records of one epoch are all copied or all written by clients.

use super::schema_ids::Postponed;
use super::{Partition, RoleState, State};
use crate::error::ServeError;
use strandline_metadata::links::{LinkKind, LinkState};
use strandline_record::{BatchHeader, LeaderEpoch, Offset};
use strandline_storage::AppendError;

impl Partition {
    /// Checks that the topic takes clients' writes. Only the leader answers for that.
    pub(super) fn check_open(&self, state: &mut State, epoch: Option<LeaderEpoch>) -> Result<(), ServeError> {
        let Some(closed) = state.link.state.filter(|state| *state != LinkState::Open) else { return Ok(()) };
        self.leading(state, epoch)?;
        let link = self.context.image().links.topic(self.tp.topic).map(|topic| topic.link.clone());
        Err(closed.refusal(self.topic.clone(), link.unwrap_or_default()).into())
    }

    /// Like [`Partition::check_open`], for a produced batch. Returns [`AppendError::Duplicate`] for one that was appended
    /// before the topic closed: its producer would otherwise write it again on the other cluster.
    pub(super) fn pass_fence(
        &self,
        state: &mut State,
        batch: &[u8],
        epoch: Option<LeaderEpoch>,
    ) -> Result<Option<AppendError>, ServeError> {
        let Err(refusal) = self.check_open(state, epoch) else { return Ok(None) };
        let closed = state.link.state;
        let leading = self.leading(state, epoch)?;
        match (closed, BatchHeader::parse(batch).ok().and_then(|header| header.producer())) {
            (Some(LinkState::Returning), Some(_)) => self.log.duplicate_of(batch).map(Some).ok_or(refusal),
            (Some(LinkState::Copying), Some(_)) => match self.log.duplicate_of(batch) {
                Some(duplicate @ AppendError::Duplicate { last_offset, .. })
                    if self.is_handed_over(last_offset) =>
                {
                    Ok(Some(duplicate))
                }
                _ => Err(refusal),
            },
            // The log takes any sequence from a new producer, so a later batch could overtake this one when the topic
            // opens. An error only says that an earlier batch is noted already.
            (Some(LinkState::Closing), Some(stamp)) => {
                if matches!(self.log.producer_transaction(stamp.id), Ok(None)) {
                    let _ = leading.postponed.admit(stamp, true);
                }
                Err(refusal)
            }
            _ => Err(refusal),
        }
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
