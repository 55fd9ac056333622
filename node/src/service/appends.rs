//! The path of a produce request from its front to the logs.
//!
//! ```text
//! enlist ──────────────▶ admit ─────────────▶ append ───▶ drop ───▶ wait for the flush and the followers
//! waits for the          waits for room       each        frees     holds only the client's own share of
//! metadata leader        in the journal       batch       the room  the unanswered batches
//! ```

use super::Service;
use crate::context::journal_room::{RoomReservation, WriteClass};
use crate::error::ServeError;
use crate::partition::{Acks, Completion, Enlistment, ProduceCall, ProduceScope, TransactionFlow};
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use strandline_limits::{AffectedClients, Bottleneck, ClientName, Limit, Owner};
use strandline_record::{LeaderEpoch, TopicPartition};

const MAX_PRODUCE_TIMEOUT: Duration = Duration::from_secs(120);

impl Service {
    /// Waits until the journal has room for the `bytes` of a client's request. A long wait is reported for the topic of
    /// `first`.
    pub async fn journal_room(
        &self,
        client: ClientName,
        bytes: usize,
        first: Option<TopicPartition>,
    ) -> RoomReservation {
        let context = self.context();
        let mut room = context.journal_room.ask(WriteClass::of_request(bytes), Owner::Client(client), bytes);
        let describe = || {
            let owner = context.journal_room.largest_owner().unwrap_or(Owner::Unknown);
            Bottleneck { limit: Limit::Journal, owner, affected: self.affected_topic(first) }
        };
        context.bottlenecks.during(describe, room.granted()).await;
        room
    }

    /// Returns the time at which a produce request that starts now times out.
    pub fn produce_deadline_ms(&self, timeout: Duration) -> u64 {
        self.context().now_ms() + timeout.min(MAX_PRODUCE_TIMEOUT).as_millis() as u64
    }

    fn affected_topic(&self, tp: Option<TopicPartition>) -> AffectedClients {
        let image = self.context().image();
        let topic = tp.and_then(|tp| image.topics.get(&tp.topic));
        topic.map_or(AffectedClients::Node, |topic| AffectedClients::Topic(topic.name.clone()))
    }
}

/// Appends the batches of one produce request, in order. Drop it after the last one.
pub struct Appends<'a> {
    service: &'a Service,
    acks: Acks,
    timeout: Duration,
    /// The timeout counts from the admission, so that a batch that is appended late has its time for the followers.
    deadline_ms: u64,
    results: Arc<ProduceCall>,
    scope: ProduceScope,
    appended: usize,
    /// The error of all batches, if the request was not admitted.
    refusal: Option<ServeError>,
}

impl<'a> Appends<'a> {
    const BATCHES_MAX: usize = 100_000;

    /// `results` expects one result for each call of [`Appends::append`].
    pub fn new(service: &'a Service, acks: Acks, timeout: Duration, results: Arc<ProduceCall>) -> Self {
        let deadline_ms = service.produce_deadline_ms(timeout);
        Appends {
            service,
            acks,
            timeout,
            deadline_ms,
            results,
            scope: ProduceScope::default(),
            appended: 0,
            refusal: None,
        }
    }

    /// Prepares the batches of a request that names a transactional id. Call it once, before
    /// [`Appends::admit`], with the batches that the client may write. A failure is reported by each `append`.
    /// The batches are acknowledged by all in-sync replicas, whatever the request asks for.
    ///
    /// The front must not begin a later request of the same connection until the batches are appended.
    pub async fn enlist<'b>(
        &mut self,
        flow: TransactionFlow,
        transactional_id: &str,
        batches: impl Iterator<Item = (TopicPartition, &'b Bytes)>,
    ) {
        // A commit must not outlast records that only one replica had.
        self.acks = Acks::All;
        self.scope.transaction =
            Some(Enlistment::new(&self.service.broker, flow, transactional_id, batches).await);
    }

    /// Waits until the node can take the `bytes` of the request, whose first batch is for `first`. Call it once, before
    /// the first [`Appends::append`], which reports a refusal. The front does not read from the client meanwhile.
    ///
    /// Returns `false` if `client_gone` completes first. The request must then be dropped. A request with `acks=0` is
    /// never dropped or refused, because its producer would not send it again. The wait has no timeout, because the
    /// client's later requests would then pass this one.
    pub async fn admit(
        &mut self,
        client: ClientName,
        bytes: usize,
        first: Option<TopicPartition>,
        client_gone: impl Future<Output = ()>,
    ) -> bool {
        self.scope.client = Some(client.clone());
        let is_repeatable = self.acks != Acks::None;
        let admitted = tokio::select! {
            biased;
            admitted = self.take_room(client, bytes, first) => admitted,
            () = client_gone, if is_repeatable => return false,
        };
        self.deadline_ms = self.service.produce_deadline_ms(self.timeout);
        match admitted {
            Ok(room) => self.scope.room = Some(room),
            Err(refusal) => self.refusal = Some(refusal),
        }
        true
    }

    async fn take_room(
        &self,
        client: ClientName,
        bytes: usize,
        first: Option<TopicPartition>,
    ) -> Result<RoomReservation, ServeError> {
        if self.acks != Acks::None {
            self.count_unanswered(&client, first)?;
        }
        Ok(self.service.journal_room(client, bytes, first).await)
    }

    fn count_unanswered(&self, client: &ClientName, first: Option<TopicPartition>) -> Result<(), ServeError> {
        let context = self.service.context();
        let topic = first.map(|tp| tp.topic);
        let Some(unanswered) = context.unanswered.add(client, topic, self.results.batches()) else {
            let owner = context.unanswered.largest_owner();
            let affected = self.service.affected_topic(first);
            context.bottlenecks.refused(Bottleneck { limit: Limit::UnansweredBatches, owner, affected });
            return Err(ServeError::TooManyUnanswered);
        };
        self.results.count_as(unanswered);
        Ok(())
    }

    /// Notes that the producer may send a batch while its earlier one is still on the way to another node.
    pub fn expect_overtaking(&mut self) {
        self.scope.may_overtake = true;
    }

    /// Lets the log keep the buffer of the request's only batch, which fills it, and saves a copy.
    pub fn give_up_buffer(&mut self) {
        self.scope.gives_up_buffer = true;
    }

    /// Appends the next batch to a partition that the client may write to, or fails it with the error.
    /// Returns the error of a batch that has failed at once. The results of the request have it too.
    pub async fn append(
        &mut self,
        to: Result<TopicPartition, ServeError>,
        epoch: Option<LeaderEpoch>,
        batch: Bytes,
    ) -> Option<ServeError> {
        let completion = self.results.completion(self.appended);
        self.appended += 1;
        if self.appended > Self::BATCHES_MAX {
            let why = format!("a request may have {} batches", Self::BATCHES_MAX);
            return Some(refuse(completion, ServeError::InvalidRequest(why)));
        }
        if let Some(refusal) = &self.refusal {
            return Some(refuse(completion, refusal.clone()));
        }
        match to.and_then(|tp| self.service.broker.partition_or_error(tp)) {
            Ok(partition) => {
                let acks = self.acks;
                let deadline_ms = self.deadline_ms;
                let append = std::pin::pin!(partition.produce(
                    batch,
                    acks,
                    epoch,
                    deadline_ms,
                    &mut self.scope,
                    completion
                ));
                strandline_limits::offload::on_demand(append).await
            }
            Err(error) => Some(refuse(completion, error)),
        }
    }
}

/// Reports `error` as the result of a batch, and returns it.
fn refuse(completion: Completion, error: ServeError) -> ServeError {
    completion.complete(Err(error.clone()));
    error
}
