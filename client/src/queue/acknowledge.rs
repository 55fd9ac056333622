//! Sends the outcomes of deliveries to the leaders of their partitions.

use super::receipt::Receipt;
use super::source::{LOOKUP_PERIOD, Source, stub};
use crate::backoff::Backoff;
use crate::error::{Error, ErrorCode, ErrorKind, Reason, Result};
use crate::metadata::Route;
use crate::resolve::TopicRequirements;
use crate::types::{TopicId, bounded, id_bytes};
use futures::future::{BoxFuture, join_all};
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_wire::v1::{self, acknowledgement};
use tokio::time::{Instant, sleep, timeout_at};

/// Maximum number of outcomes in a request.
const OUTCOMES_MAX: usize = 2000;
/// Brokers keep no more of a reason.
const REASON_CHARS_MAX: usize = 256;

/// A worker's decision about a record, for [`Client::acknowledge`](crate::Client::acknowledge).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// The record is finished.
    Accept,
    /// The record comes again after the group's backoff. After its last delivery it is dead instead.
    Release,
    /// Like [`Release`](Self::Release), with this delay of at most 7 days in place of the backoff.
    ReleaseAfter(Duration),
    /// The record is dead. Its dead letter, if the group writes them, has the first 256 bytes of this reason.
    Reject(String),
    /// The record stays locked, and the duration of the lock begins again.
    Renew,
    /// Nobody has worked on the record. It is available at once, and this delivery is not counted.
    Return,
}

impl Outcome {
    fn wire(self, receipt: v1::Receipt) -> v1::Acknowledgement {
        let mut wire = v1::Acknowledgement { receipt: Some(receipt), ..Default::default() };
        let outcome = match self {
            Outcome::Accept => acknowledgement::Outcome::Accept,
            Outcome::Release => acknowledgement::Outcome::Release,
            Outcome::ReleaseAfter(delay) => {
                wire.delay_ms = Some(bounded(delay).as_millis() as u64);
                acknowledgement::Outcome::Release
            }
            Outcome::Reject(reason) => {
                wire.reason = reason.chars().take(REASON_CHARS_MAX).collect();
                acknowledgement::Outcome::Reject
            }
            Outcome::Renew => acknowledgement::Outcome::Renew,
            Outcome::Return => acknowledgement::Outcome::Return,
        };
        wire.set_outcome(outcome);
        wire
    }
}

crate::call::impl_call_response!(AcknowledgeResponse);

impl Source {
    /// Returns one result for each outcome.
    pub(super) fn acknowledge(&self, outcomes: Vec<(Receipt, Outcome)>) -> BoxFuture<'_, Vec<Result<()>>> {
        Box::pin(async move {
            let mut results: Vec<_> = outcomes.iter().map(|(receipt, _)| receipt.check(self)).collect();
            let mut partitions = BTreeMap::<_, Vec<_>>::new();
            for (index, (receipt, outcome)) in outcomes.into_iter().enumerate() {
                if results[index].is_ok() {
                    let listed = partitions.entry((receipt.topic_id, receipt.partition())).or_default();
                    listed.push((index, outcome.wire(receipt.wire)));
                }
            }
            let mut places = Vec::new();
            let mut calls = Vec::new();
            for ((topic_id, partition), listed) in partitions {
                for chunk in listed.chunks(OUTCOMES_MAX) {
                    let (indexes, acknowledgements): (Vec<_>, _) = chunk.iter().cloned().unzip();
                    places.extend(indexes);
                    calls.push(self.send(topic_id, partition, acknowledgements));
                }
            }
            let responses = self.inner.operation(join_all(calls)).await;
            for (index, result) in places.into_iter().zip(responses.into_iter().flatten()) {
                results[index] = result;
            }
            results
        })
    }

    /// Sends outcomes of one partition with retries, and returns one result for each.
    async fn send(
        &self,
        topic_id: TopicId,
        partition: i32,
        acknowledgements: Vec<v1::Acknowledgement>,
    ) -> Vec<Result<()>> {
        let inner = &self.inner;
        let group = self.group.clone();
        let count = acknowledgements.len();
        let request =
            v1::AcknowledgeRequest { group, topic_id: id_bytes(topic_id), partition, acknowledgements };
        let mut backoff = Backoff::new(inner.options.retry);
        let mut in_doubt = false;
        let errors = loop {
            let error = match self.attempt(topic_id, &request).await {
                Ok(results) if results.len() == count => {
                    break results.iter().map(|result| Error::from_wire(Some(result))).collect();
                }
                Ok(_) => Error::protocol("the leader's response lacks results").with_possible_effect(),
                Err(error) => error,
            };
            in_doubt |= error.may_have_happened();
            if inner.partitions_of(&self.topic) == 0 {
                break vec![Some(error); count];
            }
            self.look_up();
            if !inner.hint(topic_id, partition, &error)
                && let Err(error) = inner.pause(&mut backoff, inner.deadline(), error).await
            {
                break vec![Some(error); count];
            }
        };
        let explain = |error: Error| {
            let error = if in_doubt { error.with_possible_effect() } else { error };
            let what = format!("acknowledge a record of {}-{partition} for group {}", self.topic, self.group);
            Err(error.reject_unsupported().lacking("work queues").context(what))
        };
        errors.into_iter().map(|error| error.map_or(Ok(()), explain)).collect()
    }

    async fn attempt(&self, topic_id: TopicId, request: &v1::AcknowledgeRequest) -> Result<Vec<v1::Error>> {
        let inner = &self.inner;
        let partition = request.partition;
        let requirements = TopicRequirements { partition: Some(partition), ..TopicRequirements::CURRENT };
        let known = self.describe().await?;
        // Another client may have received the record, with newer metadata.
        let is_known = known.id == topic_id && requirements.is_met_by(&known);
        if !is_known && inner.resolve(&self.topic, requirements).await?.id != topic_id {
            let message = "the receipt is from a deleted topic of this name, or from another cluster";
            let error = Error::new(ErrorKind::Broker(ErrorCode::Rejected), message);
            return Err(error.with_reason(Reason::StaleReceipt));
        }
        let route = inner.route(&self.topic, partition).ok_or_else(|| self.no_leader(partition))?;
        let address = inner.broker_address(route.broker).ok_or_else(|| self.no_leader(partition))?;
        let left = inner.deadline().saturating_duration_since(Instant::now());
        let call = inner.call_connection(&address, left.min(inner.options.request_timeout), |connection| {
            stub(connection.channel).acknowledge(request.clone())
        });
        tokio::select! {
            biased;
            response = call => Ok(response?.results),
            () = self.leader_replaced(partition, &route) => {
                let message = format!("{address} lost the leadership before it responded");
                Err(Error::new(ErrorKind::Broker(ErrorCode::OutcomeUnknown), message))
            }
        }
    }

    async fn leader_replaced(&self, partition: i32, route: &Route) {
        sleep(LOOKUP_PERIOD).await;
        let mut metadata = self.inner.metadata_version();
        while self.inner.route(&self.topic, partition).is_some_and(|now| now.broker == route.broker) {
            let _ = timeout_at(self.look_up(), metadata.changed()).await;
        }
    }

    pub(super) fn no_leader(&self, partition: i32) -> Error {
        let message = format!("partition {}-{partition} has no leader now", self.topic);
        Error::new(ErrorKind::Broker(ErrorCode::LeaderNotAvailable), message)
    }
}
