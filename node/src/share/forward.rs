//! Acknowledgements that reach an earlier leader. Kafka's clients send them only to the node that delivered the
//! records, and drop them if it refuses. So that node passes them on.

use super::saves::SAVE_TIMEOUT;
use super::status::named;
use super::{Acknowledgements, Shares};
use std::sync::Arc;
use strandline_core::share::Outcome;
use strandline_metadata::share::MAX_REASON_BYTES;
use strandline_record::{Offset, TopicPartition};
use strandline_wire::peer::forward_outcomes_request::{Range, range};
use strandline_wire::peer::{ForwardOutcomesReply, ForwardOutcomesRequest};
use tonic::Status;

impl Shares {
    /// Sends a member's acknowledgements to the leader, if that is another node and has locks of the member.
    /// Returns `Some` if they are saved.
    pub(super) async fn forward(
        &self,
        group: &str,
        tp: TopicPartition,
        acknowledgements: &Acknowledgements,
    ) -> Option<()> {
        let Acknowledgements::ByMember(member, outcomes) = acknowledgements else { return None };
        let context = &self.common.context;
        let image = self.common.context.image();
        let leader = image.broker(image.partition(tp)?.leader?)?;
        if leader.id == context.id || !self.has_saved_lock(group, member, tp) {
            return None;
        }
        let mut ranges = Vec::new();
        for (offsets, outcome) in outcomes {
            let (outcome, reason) = match outcome {
                Outcome::Accept => (range::Outcome::Accept, ""),
                Outcome::Release { .. } | Outcome::Return => (range::Outcome::Release, ""),
                Outcome::Reject { reason } => (range::Outcome::Reject, &**reason),
                Outcome::Renew => (range::Outcome::Renew, ""),
            };
            let first = offsets.start().0;
            let last = offsets.end().0;
            ranges.push(Range { first, last, outcome: outcome as i32, reason: reason.to_owned() });
        }
        let request = ForwardOutcomesRequest {
            group: group.to_owned(),
            member: member.to_string(),
            topic_id: tp.topic.0.as_bytes().to_vec().into(),
            partition: tp.partition.0,
            ranges,
        };
        let mut peer = context.peers.client(leader.id, &leader.endpoints.peer).ok()?;
        tokio::time::timeout(SAVE_TIMEOUT, peer.forward_outcomes(request)).await.ok()?.ok().map(drop)
    }

    /// Applies acknowledgements whose permissions another node has checked. They are not passed on again.
    pub async fn take_forwarded(
        &self,
        request: ForwardOutcomesRequest,
    ) -> Result<ForwardOutcomesReply, Status> {
        let malformed = || Status::invalid_argument("the acknowledgements are malformed");
        let tp = named(&request.topic_id, request.partition).ok_or_else(malformed)?;
        let mut outcomes = Vec::new();
        for one in &request.ranges {
            let outcome = match one.outcome() {
                range::Outcome::Accept => Outcome::Accept,
                range::Outcome::Release => Outcome::Release { delay_ms: None },
                range::Outcome::Renew => Outcome::Renew,
                range::Outcome::Reject if one.reason.len() <= MAX_REASON_BYTES => {
                    Outcome::Reject { reason: one.reason.as_str().into() }
                }
                _ => return Err(malformed()),
            };
            outcomes.push((Offset(one.first)..=Offset(one.last), outcome));
        }
        let group: Arc<str> = request.group.into();
        let acknowledgements = Acknowledgements::ByMember(request.member.into(), outcomes);
        let saved = async {
            super::acknowledge::apply(self.open(&group, tp)?, acknowledgements).await?.saved().await
        };
        saved.await.map(|_| ForwardOutcomesReply {}).map_err(|error| Status::unavailable(error.to_string()))
    }
}
