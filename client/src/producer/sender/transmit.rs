//! Sending: which batches go to which broker now, and what the responses mean.

use super::{Event, Sender, producer_stamp};
use crate::error::{Error, ErrorCode, ErrorKind};
use crate::producer::Acks;
use crate::producer::accumulator::Slot;
use crate::producer::delivery::BatchReceipt;
use crate::producer::exchange::{BatchResponse, SentBatch, ended_unacknowledged, interpret};
use crate::producer::window::{Outcome, Verdict};
use crate::stream::BrokerStream;
use crate::types::{id_bytes, millis};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use strandline_record::restamp_producer;
use strandline_wire::v1;
use tokio::time::Instant;

/// Maximum number of outstanding requests on one stream.
const REQUESTS_MAX: usize = 64;
/// Maximum number of batches in a request. Brokers refuse requests with more than 4096.
const BATCHES_MAX: usize = 1024;

impl Sender {
    /// Sends every batch that may be sent now.
    pub(super) fn transmit(&mut self, now: Instant) {
        let mut by_broker: BTreeMap<u64, Vec<(Slot, i32)>> = BTreeMap::new();
        for &slot in &self.active {
            let queue = &mut self.queues[slot];
            if queue.retry_at.is_some_and(|at| at > now) || !queue.window.has_waiting() {
                continue;
            }
            let metadata = self.client.inner.metadata.lock();
            let topic = metadata.topic(&queue.topic);
            let route = metadata.route(&queue.topic, queue.partition);
            drop(metadata);
            let partitions = topic.as_ref().map(|topic| topic.partitions.len());
            if let Some(partitions) = partitions.filter(|partitions| queue.partition as usize >= *partitions)
            {
                // A topic never loses partitions, so this is a new topic of the same name.
                let error = Error::new(
                    ErrorKind::Broker(ErrorCode::UnknownTopicOrPartition),
                    format!(
                        "topic {} was deleted and created again with {partitions} partitions, and no longer has \
                         partition {}; send the record again",
                        queue.topic, queue.partition
                    ),
                );
                for (batch, verdict) in queue.window.expire(|_| true) {
                    let error = match verdict {
                        Verdict::Failed => error.clone(),
                        verdict => ended_unacknowledged(verdict, Some(error.clone())),
                    };
                    self.ended.push((batch, Err(error)));
                }
                continue;
            }
            if let Some(topic) = topic {
                if queue.topic_id.is_some_and(|id| id != topic.id) {
                    queue.window.restart();
                }
                queue.topic_id = Some(topic.id);
            }
            match route {
                Some(route) if queue.topic_id.is_some() => {
                    queue.retry_at = None;
                    by_broker.entry(route.broker).or_default().push((slot, route.leader_epoch));
                }
                _ => {
                    let (code, error) = match partitions {
                        Some(_) => (
                            ErrorCode::LeaderNotAvailable,
                            format!("partition {}-{} has no leader now", queue.topic, queue.partition),
                        ),
                        None => (
                            ErrorCode::UnknownTopicOrPartition,
                            format!("topic {} does not exist now", queue.topic),
                        ),
                    };
                    let error = Error::new(ErrorKind::Broker(code), error);
                    self.client.inner.note_retry(&error);
                    queue.last_error = Some(error);
                    queue.retry_at = Some(now + self.client.inner.delay(&mut queue.backoff));
                    self.refresh.want();
                }
            }
        }
        for (broker, due) in by_broker {
            self.transmit_to(broker, due, now);
        }
        // The active topics are named because the refresh of known topics leaves out a topic that was
        // deleted, and it may exist again.
        let topics = || {
            let topics: BTreeSet<&Arc<str>> =
                self.active.iter().map(|slot| &self.queues[*slot].topic).collect();
            topics.into_iter().map(|topic| topic.to_string()).collect()
        };
        self.refresh.start_if_due(&self.client.inner, topics, now);
        self.streams.retain(|broker, stream| {
            // Idle streams to brokers that left the cluster or changed their address are dropped.
            let address = self.client.inner.broker_address(*broker);
            stream.is_busy() || address.as_deref() == Some(stream.address())
        });
    }

    /// Sends batches of the partitions in `due`, which `broker` leads under the leader epoch given with each.
    fn transmit_to(&mut self, broker: u64, mut due: Vec<(Slot, i32)>, now: Instant) {
        let inner = &self.client.inner;
        let Some(address) = inner.broker_address(broker) else { return };
        let stream = self
            .streams
            .entry(broker)
            .or_insert_with(|| BrokerStream::new(inner, address.clone(), REQUESTS_MAX, Duration::ZERO));
        stream.open(&address, now);
        while !due.is_empty() && stream.accepts() {
            // Each request carries at most one batch of a partition, and takes batches until it is large
            // enough.
            let mut request = v1::ProduceRequest {
                request_id: self.next_request,
                acks: match self.options.acks {
                    Acks::All => v1::Acks::All,
                    Acks::Leader => v1::Acks::Leader,
                    Acks::None => v1::Acks::NoAcks,
                } as i32,
                timeout_ms: millis(inner.options.request_timeout),
                partitions: Vec::new(),
                transactional_id: match &self.options.transaction {
                    Some(state) => state.transactional_id.clone(),
                    None => String::new(),
                },
            };
            let mut batches: Vec<SentBatch> = Vec::new();
            let mut bytes = 0;
            let mut rest = Vec::new();
            for (slot, leader_epoch) in due.drain(..) {
                let queue = &mut self.queues[slot];
                let size = queue.window.peek().map_or(0, |batch| batch.bytes.len());
                let is_full = bytes > 0 && bytes + size > self.options.max_request_bytes;
                if is_full || batches.len() == BATCHES_MAX {
                    rest.push((slot, leader_epoch));
                    continue;
                }
                let Some(outgoing) = queue.window.take() else { continue };
                let batch = outgoing.batch;
                if batch.stamp != outgoing.stamp {
                    batch.bytes = restamp_producer(
                        std::mem::take(&mut batch.bytes),
                        outgoing.stamp.map(producer_stamp),
                    );
                    batch.stamp = outgoing.stamp;
                }
                bytes += batch.bytes.len();
                let topic_id = queue.topic_id.expect("looked up before");
                request.partitions.push(v1::ProducePartition {
                    topic_id: id_bytes(topic_id),
                    partition: queue.partition,
                    leader_epoch,
                    batches: batch.bytes.clone(),
                });
                let number = batch.number;
                let ticket = outgoing.ticket;
                batches.push(SentBatch { number, slot, ticket, topic_id, partition: queue.partition });
                if queue.window.has_waiting() {
                    rest.push((slot, leader_epoch));
                }
            }
            due = rest;
            if batches.is_empty() {
                continue;
            }
            self.next_request += 1;
            if self.options.acks == Acks::None {
                for sent in &batches {
                    self.shared.accumulator.lock().departed(sent.number);
                    let settled = self.queues[sent.slot].window.settle(sent.ticket, Outcome::Appended);
                    if let Some((batch, _)) = settled {
                        self.ended.push((batch, Ok(BatchReceipt::default())));
                    }
                }
            }
            // Longer than the time-out in the request, so that the broker's own response arrives first.
            let deadline = now + inner.options.request_timeout + inner.options.request_timeout / 4;
            stream.send(request, batches, deadline);
        }
    }

    pub(super) fn handle(&mut self, event: Event) {
        let now = Instant::now();
        match event {
            Event::Responded { ticket: batches, response } => {
                for (sent, result) in batches.iter().zip(&response.partitions) {
                    self.settle(sent, BatchResponse::Result(result), now);
                }
            }
            Event::Lost { tickets, error } => {
                self.refresh.want();
                for sent in tickets.iter().flatten() {
                    self.settle(sent, BatchResponse::Lost(&error), now);
                }
            }
            Event::Unreachable { address, error } => {
                self.refresh.want();
                if error.is_denied() {
                    return self.fail_at(&address, &error);
                }
                if !self.active.is_empty() {
                    self.client.inner.note_retry(&error);
                }
                for &slot in &self.active {
                    let last_error = &mut self.queues[slot].last_error;
                    // The explanation of a wrong address is known only after the first failure.
                    let explains = error.is_advertised_address_unreachable()
                        && last_error.as_ref().is_some_and(|last| last.code().is_none());
                    if last_error.is_none() || explains {
                        *last_error = Some(error.clone());
                    }
                }
            }
        }
    }

    /// Fails the batches for a broker that refuses this client. Trying again would not help.
    fn fail_at(&mut self, address: &str, error: &Error) {
        let inner = &self.client.inner;
        for &slot in &self.active {
            let queue = &mut self.queues[slot];
            let leader = inner.route(&queue.topic, queue.partition).map(|route| route.broker);
            if leader.and_then(|id| inner.broker_address(id)).as_deref() != Some(address) {
                continue;
            }
            for (batch, verdict) in queue.window.expire(|_| true) {
                let error = match verdict {
                    Verdict::Failed => {
                        error.clone().context(format_args!("produce to {}-{}", queue.topic, queue.partition))
                    }
                    verdict => ended_unacknowledged(verdict, Some(error.clone())),
                };
                self.ended.push((batch, Err(error)));
            }
        }
    }

    /// Applies the outcome of one attempt to send a batch, and decides when its partition sends again.
    pub(super) fn settle(&mut self, sent: &SentBatch, response: BatchResponse<'_>, now: Instant) {
        if self.options.acks == Acks::None {
            self.shared.accumulator.lock().arrived(sent.number);
            self.shared.settled.notify_waiters();
        }
        let (outcome, receipt, error) = interpret(&response);
        match &error {
            Some(error) => self.attempt_failed(sent, &response, outcome, error, now),
            None => self.attempt_succeeded(sent.slot),
        }

        let queue = &mut self.queues[sent.slot];
        let Some((batch, verdict)) = queue.window.settle(sent.ticket, outcome) else {
            return;
        };
        let result = match (verdict, receipt, error) {
            (Verdict::Appended, Some(receipt), _) => Ok(receipt),
            (Verdict::Failed, _, Some(error)) => {
                Err(error.context(format_args!("produce to {}-{}", queue.topic, queue.partition)))
            }
            (verdict, _, error) => Err(ended_unacknowledged(verdict, error)),
        };
        self.ended.push((batch, result));
    }

    fn attempt_succeeded(&mut self, slot: Slot) {
        let queue = &mut self.queues[slot];
        queue.backoff.reset();
        queue.last_error = None;
        self.refresh.reset_delay();
    }

    /// Records the error of an attempt, and decides when the partition sends again: at once if the error names a new
    /// leader, otherwise after a delay.
    fn attempt_failed(
        &mut self,
        sent: &SentBatch,
        response: &BatchResponse<'_>,
        outcome: Outcome,
        error: &Error,
        now: Instant,
    ) {
        let queue = &mut self.queues[sent.slot];
        tracing::debug!(topic = %queue.topic, partition = queue.partition, %error, "batch not acknowledged");
        self.shared.statistics.lock().attempts_failed += 1;
        if outcome != Outcome::OutOfOrder || queue.last_error.is_none() {
            queue.last_error = Some(error.clone());
        }
        let has_new_leader = self.client.inner.hint(sent.topic_id, sent.partition, error);
        if has_new_leader {
            queue.retry_at = None;
            return;
        }
        if !matches!(outcome, Outcome::NotAppended | Outcome::Unknown) {
            return;
        }

        // A lost stream has doubted its own broker, which may no longer be the leader.
        let may_be_cut_off =
            outcome == Outcome::Unknown || error.code() == Some(ErrorCode::LeaderNotAvailable);
        if may_be_cut_off && matches!(response, BatchResponse::Result(_)) {
            self.client.inner.doubt_leader(&queue.topic, queue.partition);
        }
        let another_leader_may_help = !matches!(
            error.code(),
            Some(ErrorCode::NotEnoughReplicas | ErrorCode::StorageFull | ErrorCode::Throttled)
        );
        if another_leader_may_help {
            self.refresh.want();
        }
        let what = format_args!("produce to {}-{}", queue.topic, queue.partition);
        self.client.inner.note_retry(&error.clone().context(what));
        // Batches of one window that fail together share one delay.
        if queue.retry_at.is_none_or(|at| at <= now) {
            queue.retry_at = Some(now + self.client.inner.delay(&mut queue.backoff));
        }
    }
}
