//! The requests of a queue's workers. Each needs `Read` on the group and on the topic; a receipt grants
//! nothing.

use super::{Caller, Service, TopicRef};
use crate::access::Resource;
use crate::access::quota::Traffic;
use crate::env::metadata::PROPOSE_DEADLINE;
use crate::error::ServeError;
use crate::share::{Acknowledgements, PendingAcknowledgements, Receive, ReceiveResult};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use strandline_core::share::{JobAction, Outcome};
use strandline_metadata::AclOperation::Read;
use strandline_metadata::share::{
    MAX_LOCK_MS, MAX_REASON_BYTES, MIN_LOCK_MS, SHARE_GROUPS_SINCE, queue_defaults,
};
use strandline_metadata::{Command, Rejection};
use strandline_record::{Offset, TopicPartition};
use strandline_wire::v1::QueueJob;

/// The range of `share.record.lock.duration.ms`.
const LOCKS: RangeInclusive<Duration> =
    Duration::from_millis(MIN_LOCK_MS)..=Duration::from_millis(MAX_LOCK_MS);
/// Longest delay that a release may name: 7 days. The record holds a place in the open list meanwhile.
const MAX_RELEASE_DELAY_MS: u64 = 7 * 86_400_000;
const MAX_WAIT: Duration = Duration::from_secs(60);
/// Longest wait for a client's quota. A client that is still over it gets no records.
const MAX_THROTTLE: Duration = Duration::from_secs(5);

impl Service {
    /// Returns an error until this node serves, and the cluster's metadata version has share groups.
    pub fn queues_ready(&self) -> Result<(), ServeError> {
        self.ready()?;
        if self.context().image().metadata_version < SHARE_GROUPS_SINCE {
            return Err(ServeError::QueuesUnavailable);
        }
        Ok(())
    }
}

impl Caller {
    /// Locks records for the client, or waits for some. Cancel safe.
    pub async fn receive(&self, mut request: Receive) -> Result<ReceiveResult, ServeError> {
        let context = self.context();
        self.service.queues_ready()?;
        self.may(Read, Resource::Group(&request.group))?;
        if let Some(lock) = request.lock.filter(|lock| !LOCKS.contains(lock)) {
            let asked = lock.as_millis();
            return Err(ServeError::InvalidRequest(format!(
                "the lock has {asked} ms; use 1 second to 12 hours"
            )));
        }
        let denied = self.take_denied(&mut request.partitions);
        let lacks_progress = request.member.is_none()
            && request
                .partitions
                .iter()
                .any(|tp| context.image().share_progress(&request.group, *tp).is_none());
        if lacks_progress {
            Box::pin(self.ensure_share_group(&request.group)).await?;
        }
        let meters =
            if request.member.is_some() { &context.meters.kafka.fetch } else { &context.meters.grpc.fetch };
        // Before any lock runs.
        let waited = self.paid_in(meters, Traffic::Consumed, MAX_THROTTLE).await;
        self.report_quota(Traffic::Consumed, Some(waited), request.partitions.iter().map(|tp| tp.topic));
        if waited >= MAX_THROTTLE {
            request.partitions.clear();
        }
        let may_wait = denied.is_empty() && waited < MAX_THROTTLE;
        request.wait =
            if may_wait { request.wait.min(MAX_WAIT).saturating_sub(waited) } else { Duration::ZERO };
        let max_bytes = self.max_consumed().unwrap_or(u64::MAX).min(context.config.fetch_max_bytes);
        request.max_bytes = request.max_bytes.min(usize::try_from(max_bytes).unwrap_or(usize::MAX));
        let lock = match request.lock {
            Some(lock) => lock,
            None => Duration::from_millis(context.image().share_settings(&request.group).lock_ms),
        };

        let mut received = self.service.shares.receive(&request, lock).await;
        let mut bytes = 0;
        for (tp, delivery) in &received.partitions {
            if let Ok(delivery) = delivery {
                self.service.broker.fetched(meters, Some(*tp), &delivery.batches);
                bytes += delivery.batches.len();
            }
        }
        self.count(Traffic::Consumed, bytes);
        for (tp, error) in denied {
            received.partitions.push((tp, Err(error)));
        }
        Ok(received)
    }

    /// Removes repeated partitions, and those that the client may not read. Returns the latter.
    fn take_denied(&self, partitions: &mut Vec<TopicPartition>) -> Vec<(TopicPartition, ServeError)> {
        let image = self.context().image();
        let mut denied = Vec::new();
        let mut all = std::mem::take(partitions);
        all.sort_unstable();
        all.dedup();
        for of_topic in all.chunk_by(|one, next| one.topic == next.topic) {
            match self.topic(&image, Read, TopicRef::Id(of_topic[0].topic)) {
                Ok(_) => partitions.extend(of_topic),
                Err(error) => denied.extend(of_topic.iter().map(|tp| (*tp, error.clone()))),
            }
        }
        denied
    }

    async fn ensure_share_group(&self, group: &Arc<str>) -> Result<(), ServeError> {
        let context = self.context();
        self.service.links.admit_worker(&context.image(), group).await?;
        if context.image().share_group(group).is_some() {
            return Ok(());
        }
        self.service.groups.admit_group(&self.name(), group)?;
        let create = Command::create_share_group(group.clone(), queue_defaults(), context.clock.wall_ms());
        let created = context.metadata.propose(create, PROPOSE_DEADLINE).await;
        // Another worker may have been faster.
        if self.service.newest_image().await?.share_group(group).is_some() {
            Ok(())
        } else {
            created.map(drop)
        }
    }

    /// Applies a worker's decisions about records of one partition.
    pub async fn acknowledge(
        &self,
        group: &Arc<str>,
        tp: TopicPartition,
        mut acknowledgements: Acknowledgements,
    ) -> Result<PendingAcknowledgements, ServeError> {
        self.service.queues_ready()?;
        self.may(Read, Resource::Group(group))?;
        let image = self.context().image();
        self.topic(&image, Read, TopicRef::Id(tp.topic))?;
        // The whole request fails, which says nothing about its receipts. Kafka's clients expect the other
        // code.
        let is_member = matches!(acknowledgements, Acknowledgements::ByMember(..));
        let refusal = if is_member { ServeError::InvalidRecordState } else { ServeError::InvalidRequest };
        let check = |outcome: &mut Outcome| match outcome {
            Outcome::Renew if !image.share_settings(group).allows_renewal => Err(refusal(format!(
                "group {group} does not allow renewals; set share.renew.acknowledge.enable=true"
            ))),
            Outcome::Release { delay_ms: Some(ms) } if *ms > MAX_RELEASE_DELAY_MS => Err(
                ServeError::InvalidRequest(format!("a release names a delay of {ms} ms; use at most 7 days")),
            ),
            Outcome::Reject { reason } if reason.len() > MAX_REASON_BYTES => {
                shorten(reason);
                Ok(())
            }
            _ => Ok(()),
        };
        match &mut acknowledgements {
            Acknowledgements::ByMember(_, all) => {
                all.iter_mut().try_for_each(|(_, outcome)| check(outcome))?
            }
            Acknowledgements::ByReceipt(all) => all.iter_mut().try_for_each(|(_, outcome)| check(outcome))?,
        }
        self.service.shares.acknowledge(group, tp, acknowledgements).await
    }

    /// Applies an operator's decision about one record, and returns its earlier state. The permissions are those
    /// of a reset.
    pub async fn settle_job(
        &self,
        group: &Arc<str>,
        tp: TopicPartition,
        offset: Offset,
        mut action: JobAction,
        validate_only: bool,
    ) -> Result<QueueJob, ServeError> {
        self.service.queues_ready()?;
        self.may(Read, Resource::Group(group))?;
        let image = self.service.newest_image().await?;
        let topic = self.topic(&image, Read, TopicRef::Id(tp.topic))?.name.clone();
        image.partition(tp).ok_or(ServeError::UnknownPartition)?;
        image.share_group(group).ok_or(ServeError::Rejected(Rejection::UnknownGroup))?;
        let verb = match &mut action {
            JobAction::Accept => "accept",
            JobAction::Run => "run",
            JobAction::Reject(reason) => {
                shorten(reason);
                "reject"
            }
        };
        let settled = self.service.shares.settle(group, tp, offset, &action, validate_only).await;
        if !validate_only && matches!(settled, Ok(_) | Err(ServeError::ProposalUnknown(_))) {
            self.audit_group_change(group, &format!("{verb} offset {offset} of {topic}/{}", tp.partition));
        }
        settled
    }
}

/// Cuts the reason of a rejection to the length that progress keeps.
fn shorten(reason: &mut Arc<str>) {
    let end = (0..=MAX_REASON_BYTES).rfind(|end| reason.is_char_boundary(*end)).unwrap_or(0);
    *reason = reason[..end].into();
}
