//! Submission of events: each is written to the log, and its answer waits for the outcome.
//!
//! ```text
//!  event ─► log ─► the store has processed the record ─┬─ it has the record's content: that is the answer
//!                                                      └─ it may not: query the store
//! ```
//!
//! The store may have other content if the event is a duplicate or failed, or if other gateways write to the
//! store as well. The order of the log decides which records are duplicates, and all gateways read the same
//! order: the first record of an event is the event. The answer compares the position of its own record with
//! the position that the store has for the event. If the broker itself refuses a second record with the same
//! key, the delivery already says so.

use super::normalise::{EventId, Normalised, Rules, Sender};
use super::pipeline::{Ingest, Stage, is_gone};
use super::record;
use super::schemas::{Found, Rejected, Unchecked, rejected_text};
use super::store::{EventLookup, Source, Status, StoredEvent};
use super::tenant::{Refusal, Tenant};
use super::topics::NoTopics;
use serde_json::value::RawValue;
use std::cell::LazyCell;
use std::collections::BTreeMap;
use strandline_client::{Delivery, DeliveryHandle, Error, Record};
use tokio::time::Instant;

/// Outcome of one event of a request.
#[derive(Debug)]
pub(super) struct Submitted {
    /// Identity of the event.
    pub(super) id: EventId,
    /// Reason of a rejection.
    pub(super) rejection: Option<Rejected>,
    pub(super) outcome: Outcome,
}

#[derive(Debug)]
pub(super) enum Outcome {
    /// The store has the event. `duplicate` is true if an earlier record brought it.
    Settled { event: Box<StoredEvent>, duplicate: bool },
    /// The event is durable but not processed yet.
    Accepted(Delivery),
    /// Writing failed. Depending on the error, the record may have been written.
    Unwritten(Error),
}

/// Why no event of a request was written.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotSubmitted {
    #[error(transparent)]
    Topics(#[from] NoTopics),
    #[error(transparent)]
    Cluster(#[from] Error),
    #[error(transparent)]
    Unchecked(#[from] Unchecked),
    #[error(transparent)]
    Refused(#[from] Refusal),
}

/// A normalised event and the result of writing it.
struct Sent<T> {
    tenant: Tenant,
    id: EventId,
    found: Result<Normalised, Rejected>,
    written: Result<T, Error>,
}

/// How to submit the events of a request.
#[derive(Clone, Debug, Default)]
pub(super) struct Options {
    /// The tenant for which the events are sent.
    pub(super) sender: Sender,
    /// Simulates a failure of the store for these events.
    pub(super) simulate_failure: bool,
    /// Waits for the store to process the events, up to the configured time.
    pub(super) wait: bool,
    /// Id of the delivery, which the sender repeats when it sends the same events again.
    pub(super) delivery: Option<String>,
}

/// Normalises an event that arrives at `arrival_ms`, and finds its tenant and identity. `delivery` is the id of a
/// webhook's delivery. `name` distinguishes an event that has neither a time nor an id.
pub(super) fn identify(
    rules: &Rules,
    text: &str,
    arrival_ms: i64,
    sender: &Sender,
    delivery: Option<String>,
    name: impl FnOnce() -> String,
) -> (Tenant, Found) {
    let (tenant, found) =
        rules.with_owner(text, sender, rules.identify_delivered(text, arrival_ms, delivery));
    let found = match found {
        Ok(found) => {
            let found = found.or_named(name);
            (found.id(), Ok(found))
        }
        Err(rejection) => (EventId::of(text.as_bytes()).within(&tenant), Err(Rejected::ByRules(rejection))),
    };
    (tenant, found)
}

impl Ingest {
    /// Writes events.
    ///
    /// # Errors
    /// If the topics or the schemas are not available, or a tenant is at its limit. Nothing was written.
    pub(super) async fn submit(
        &self,
        events: &[&RawValue],
        options: Options,
    ) -> Result<Vec<Submitted>, NotSubmitted> {
        let arrived = Instant::now();
        if matches!(self.stage(), Stage::Starting | Stage::Idle) {
            self.topics.ensure().await?;
        }
        let rules = self.rules().await?;
        let now_ms = self.client.now_ms();
        // Distinguishes events without a time that arrive in the same millisecond.
        let request = LazyCell::new(|| self.client.fork_seed());
        let delivery = |at: usize| options.delivery.as_ref().map(|delivery| format!("{delivery}\n{at}"));
        let (tenants, mut found): (Vec<Tenant>, Vec<Found>) = events
            .iter()
            .enumerate()
            .map(|(at, original)| {
                let name = || format!("{:016x}-{at}", *request);
                identify(&rules, original.get(), now_ms, &options.sender, delivery(at), name)
            })
            .unzip();
        self.check_schemas(&rules.in_force.schema_checks, events, &mut found).await?;
        let store = if let Stage::Open(store) = self.stage() { Some(store) } else { None };
        let (limits, clock) = (&rules.in_force.document.tenants, || self.client.now_ms());
        let admitted_ms = self.quotas.admit(limits, &tenants, store.as_deref(), clock).await?;
        let record = |at: usize| match &found[at] {
            (_, Ok(found)) => {
                let record = record::accepted(found, events[at], rules.version());
                if options.simulate_failure { record::with_simulated_failure(record) } else { record }
            }
            (id, Err(rejection)) => {
                let text = rejected_text(events[at].get(), rejection);
                let record = record::rejected(&tenants[at], &text, *id, rejection, rules.version());
                delivery(at)
                    .into_iter()
                    .fold(record, |record, delivery| record.header(record::DELIVERY, delivery))
            }
        };
        let record = |at: usize| rules.stamp(record(at));
        let mut written = self.write((0..events.len()).map(record)).await?;
        let gone = |at: &usize| written[*at].as_ref().is_err_and(is_gone);
        let gone: Vec<usize> = (0..events.len()).filter(gone).collect();
        if !gone.is_empty() {
            // The topics were deleted meanwhile, and these records were not written: create the topics and
            // retry.
            self.topics.ensure().await?;
            for (at, delivery) in gone.iter().zip(self.write(gone.iter().map(|at| record(*at))).await?) {
                written[*at] = delivery;
            }
        }
        let written: Vec<Sent<Delivery>> = found
            .into_iter()
            .zip(written)
            .zip(&tenants)
            .map(|(((id, found), written), tenant)| Sent { tenant: tenant.clone(), id, found, written })
            .collect();
        for sent in &written {
            match &sent.written {
                Ok(delivery) if delivery.key_deduplicated() => {
                    self.quotas.refund(&sent.tenant, admitted_ms, true)
                }
                Err(error) if !error.may_have_happened() => {
                    self.quotas.refund(&sent.tenant, admitted_ms, false)
                }
                _ => {}
            }
        }
        if written.iter().all(|sent| sent.written.is_ok()) {
            self.enqueued.record(arrived.elapsed());
        }
        if options.wait
            && let Some(sources) = self.processed(&written).await
        {
            return Ok(self.settled(written, &sources).await);
        }
        Ok(written.into_iter().map(Sent::accepted).collect())
    }

    /// Sends all records, then waits for the results.
    pub(super) async fn write(
        &self,
        records: impl ExactSizeIterator<Item = Record>,
    ) -> Result<Vec<Result<Delivery, Error>>, Error> {
        let producer = self.producer()?;
        let mut sent: Vec<Result<DeliveryHandle, Error>> = Vec::with_capacity(records.len());
        for record in records {
            sent.push(producer.send(record).await);
        }
        let mut written = Vec::with_capacity(sent.len());
        for handle in sent {
            written.push(match handle {
                Ok(handle) => handle.await,
                Err(error) => Err(error),
            });
        }
        Ok(written)
    }

    /// Waits until the store has processed all records, and returns their sources; `None` after a timeout.
    async fn processed(&self, written: &[Sent<Delivery>]) -> Option<Vec<Option<Source>>> {
        let all = async {
            let mut sources = Vec::with_capacity(written.len());
            let mut targets: BTreeMap<Source, i64> = BTreeMap::new();
            for sent in written {
                let Ok(delivery) = &sent.written else {
                    sources.push(None);
                    continue;
                };
                let topic = match self.client.known_topic(&delivery.topic) {
                    Some(topic) => topic,
                    None => self.client.topic(&delivery.topic).await.ok()?,
                };
                let source = Source { topic_id: *topic.id.0.as_bytes(), partition: delivery.partition };
                let next = targets.entry(source).or_insert(0);
                *next = (*next).max(delivery.offset? + 1);
                sources.push(Some(source));
            }
            for (source, next) in targets {
                self.progress.reach(source, next).await;
            }
            Some(sources)
        };
        tokio::time::timeout(self.config.wait(), all).await.ok().flatten()
    }

    /// Determines the outcome of records that the store has processed.
    async fn settled(&self, written: Vec<Sent<Delivery>>, sources: &[Option<Source>]) -> Vec<Submitted> {
        // Events whose outcome must be queried.
        let mut sought = BTreeMap::new();
        for (sent, source) in written.iter().zip(sources) {
            let (Ok(delivery), Some(source)) = (&sent.written, source) else { continue };
            let is_as_written = |offset| self.progress.is_as_written(*source, offset);
            if sent.found.is_err()
                || delivery.key_deduplicated()
                || !delivery.offset.is_some_and(is_as_written)
            {
                let dated = sent.found.as_ref().ok().filter(|found| !found.is_undated);
                let time_ms = dated.map(|found| found.event.time_ms);
                sought.insert(sent.id, EventLookup { tenant: sent.tenant.clone(), id: sent.id, time_ms });
            }
        }
        let rows = match self.stage() {
            Stage::Open(store) if !sought.is_empty() => {
                store.get(sought.values().cloned().collect()).await.unwrap_or_default()
            }
            _ => BTreeMap::new(),
        };
        let settle = |sent: Sent<Delivery>| {
            let id = sent.id;
            if sought.contains_key(&id) { sent.with_row(rows.get(&id)) } else { sent.into_written() }
        };
        written.into_iter().map(settle).collect()
    }
}

impl Sent<Delivery> {
    /// The outcome if nothing is known but the result of writing.
    fn accepted(self) -> Submitted {
        let outcome = self.written.map_or_else(Outcome::Unwritten, Outcome::Accepted);
        Submitted { id: self.id, rejection: self.found.err(), outcome }
    }

    /// The outcome if the store has exactly this event.
    fn into_written(self) -> Submitted {
        let (event, delivery) = match (self.found, self.written) {
            (Ok(found), Ok(delivery)) => (found.event, delivery),
            (found, written) => return Sent { found, written, ..self }.accepted(),
        };
        let event = StoredEvent {
            tenant: self.tenant,
            id: self.id,
            status: Status::Processed,
            expired: false,
            client: Some(event.client),
            metric: Some(event.metric),
            amount: Some(event.amount),
            time_ms: event.time_ms,
            received_ms: delivery.timestamp_ms,
            reason: None,
            attempts: None,
            original: None,
            topic: delivery.topic.to_string(),
            partition: delivery.partition,
            offset: delivery.offset.unwrap_or(-1),
        };
        let outcome = Outcome::Settled { event: Box::new(event), duplicate: false };
        Submitted { id: self.id, rejection: None, outcome }
    }

    /// The outcome according to the row in the store.
    fn with_row(self, row: Option<&StoredEvent>) -> Submitted {
        let (Ok(delivery), Some(event)) = (&self.written, row) else { return self.accepted() };
        let first = event.topic == *delivery.topic
            && event.partition == delivery.partition
            && delivery.offset == Some(event.offset);
        let duplicate = delivery.key_deduplicated() || !first;
        let outcome = Outcome::Settled { event: Box::new(event.clone()), duplicate };
        Submitted { id: self.id, rejection: self.found.err(), outcome }
    }
}
