//! Submission of events: each is written to the log, and its response waits for the outcome.
//!
//! ```text
//!  event ─► log ─► the store has processed the record ─┬─ it has the record's content: that is the response
//!                                                      └─ it may not: query the store
//! ```
//!
//! The store may have other content if the event is a duplicate or failed, or if other gateways write to the
//! store as well. The order of the log decides which records are duplicates, and all gateways read the same
//! order: the first record of an event is the event. The response compares the position of its own record with
//! the position that the store has for the event. If the broker itself refuses a second record with the same
//! key, the delivery already says so.
//!
//! If that first record has failed or was removed, the event is written again.

use super::cluster_rules::ActiveRules;
use super::normalise::{EventId, NormalisedEvent, Rejection, RowCounter, Rules, Sender};
use super::pipeline::{Ingest, Stage, is_gone};
use super::record;
use super::removal::RecordPosition;
use super::schemas::{CheckedEvent, RejectionCause, SchemaCheckError, rejected_text};
use super::store::{EventLookup, Source, Status, Store, StoreError, StoredEvent};
use super::tenant::{Refusal, Tenant};
use super::topics::TopicsError;
use serde_json::value::RawValue;
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use strandline_client::{Delivery, DeliveryHandle, Error, Record};
use tokio::time::Instant;

/// Number of removed records of one event that are skipped one by one.
const MAX_REPLACED: usize = 8;

/// Outcome of one event of a request.
#[derive(Debug)]
pub(super) struct SubmittedEvent {
    /// Identity of the event.
    pub(super) id: EventId,
    /// Reason of a rejection.
    pub(super) rejection: Option<RejectionCause>,
    pub(super) outcome: Outcome,
    /// The normalised event, unless it is rejected.
    pub(super) found: Option<NormalisedEvent>,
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
pub(super) enum SubmitError {
    #[error(transparent)]
    Topics(#[from] TopicsError),
    #[error(transparent)]
    Cluster(#[from] Error),
    #[error(transparent)]
    Unchecked(#[from] SchemaCheckError),
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The only case in which events may have been written.
    #[error("the cluster did not respond within http.request.timeout.ms")]
    TimedOut { may_be_written: bool },
}

/// The time for which a request may still wait for the cluster. The time for reading its events does not count.
#[derive(Clone, Copy, Debug)]
pub(super) struct WaitBudget(pub(super) Duration);

impl WaitBudget {
    /// Waits for something that writes no event.
    pub(super) async fn wait<T>(&mut self, work: impl Future<Output = T>) -> Result<T, SubmitError> {
        let began = Instant::now();
        let done = tokio::time::timeout(self.0, work).await;
        self.0 = self.0.saturating_sub(began.elapsed());
        done.map_err(|_| SubmitError::TimedOut { may_be_written: false })
    }

    async fn write<T>(&mut self, work: impl Future<Output = T>) -> Result<T, SubmitError> {
        self.wait(work).await.map_err(|_| SubmitError::TimedOut { may_be_written: true })
    }
}

/// The rows of those events whose outcome does not follow from their records.
type Rows = BTreeMap<EventId, Option<StoredEvent>>;

/// Makes the record of an event, by its index and a suffix for the key that the broker compares.
type MakeRecord<'a> = &'a (dyn Fn(usize, &str) -> Record + Sync);

/// The result of writing a record.
type WriteResult = Result<Delivery, Error>;

/// Options for submitting the events of a request.
#[derive(Clone, Debug)]
pub(super) struct Options {
    pub(super) budget: WaitBudget,
    /// The tenant for which the events are sent.
    pub(super) sender: Sender,
    /// Simulates a failure of the store for these events.
    pub(super) simulate_failure: bool,
    /// Waits for the store to process the events, up to the configured time.
    pub(super) wait: bool,
    /// Id of the delivery, which the sender repeats when it sends the same events again.
    pub(super) delivery: Option<String>,
    /// Id of the upload that the events belong to.
    pub(super) upload: Option<String>,
    /// Whether the events are the rows of a table.
    pub(super) is_table: bool,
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
) -> (Tenant, CheckedEvent) {
    let found = rules.identify_delivered(text, arrival_ms, delivery);
    with_identity(rules, text, sender, found, name)
}

/// Like [`identify`], for a row with this `number` among the equal rows of its table.
pub(super) fn identify_row(
    rules: &Rules,
    text: &str,
    arrival_ms: i64,
    sender: &Sender,
    number: u64,
    name: impl FnOnce() -> String,
) -> (Tenant, CheckedEvent) {
    let found = rules.identify_row(text, arrival_ms).map(|found| found.after_equal_ones(number));
    with_identity(rules, text, sender, found, name)
}

/// Gives the result of normalising `text` its tenant and identity.
fn with_identity(
    rules: &Rules,
    text: &str,
    sender: &Sender,
    found: Result<NormalisedEvent, Rejection>,
    name: impl FnOnce() -> String,
) -> (Tenant, CheckedEvent) {
    let found = found.and_then(|found| rules.unless_batch(text, found));
    let (tenant, found) = rules.with_owner(text, sender, found);
    let found = match found {
        Ok(found) => {
            let found = found.or_named(name);
            (found.id(), Ok(found))
        }
        Err(rejection) => {
            (EventId::of(text.as_bytes()).within(&tenant), Err(RejectionCause::ByRules(rejection)))
        }
    };
    (tenant, found)
}

impl Options {
    /// Whether the events are identified as rows. The id of a delivery tells them apart by itself.
    fn has_rows(&self, rules: &Rules) -> bool {
        self.is_table && self.delivery.is_none() && rules.tells_rows_apart()
    }

    fn delivery_of(&self, at: usize) -> Option<String> {
        self.delivery.as_ref().map(|delivery| format!("{delivery}\n{at}"))
    }
}

/// The result of [`Ingest::judge`], with one element for each event.
struct Judgement {
    tenants: Vec<Tenant>,
    found: Vec<CheckedEvent>,
    /// The number among equal rows. Empty unless the events are identified as rows.
    row_numbers: Vec<u64>,
}

/// The events of a request, with their [`Judgement`].
struct JudgedRequest<'a> {
    rules: &'a ActiveRules,
    events: &'a [&'a RawValue],
    options: &'a Options,
    tenants: &'a [Tenant],
    found: &'a [CheckedEvent],
    row_numbers: &'a [u64],
}

impl JudgedRequest<'_> {
    /// Makes the record of the event with the index `at`. `suffix` extends the key that the broker compares.
    fn record(&self, at: usize, suffix: &str) -> Record {
        let event = self.events[at];
        let version = self.rules.version();
        let mut record;
        match &self.found[at] {
            (_, Ok(normalised)) => {
                record = record::accepted(normalised, event, version, suffix);
                if self.options.simulate_failure {
                    record = record::with_simulated_failure(record);
                }
            }
            (id, Err(rejection)) => {
                let text = rejected_text(event.get(), rejection);
                record = record::rejected(&self.tenants[at], &text, *id, rejection, version, suffix);
                if let Some(delivery) = self.options.delivery_of(at) {
                    record = record.header(record::DELIVERY, delivery);
                }
                if let Some(number) = self.row_numbers.get(at) {
                    record = record.header(record::ROW, number.to_string());
                }
            }
        }
        record = record::with_upload(record, self.options.upload.clone());
        self.rules.stamp(record)
    }

    /// Keeps the indexes of the events whose rows have this status.
    fn with_status(&self, mut indexes: Vec<usize>, rows: Option<&Rows>, status: Status) -> Vec<usize> {
        let Some(rows) = rows else { return Vec::new() };
        indexes.retain(|at| {
            let (id, _) = &self.found[*at];
            matches!(rows.get(id), Some(Some(row)) if row.status == status)
        });
        indexes
    }
}

impl Ingest {
    /// Normalises and validates the events of a request.
    async fn judge(
        &self,
        rules: &ActiveRules,
        events: &[&RawValue],
        options: &Options,
    ) -> Result<Judgement, SubmitError> {
        let wall_ms = self.client.now_ms();
        // Distinguishes events without a time that arrive in the same millisecond.
        let request = LazyCell::new(|| self.client.fork_seed());
        let mut tenants = Vec::new();
        let mut all = Vec::new();
        let mut lines = BTreeMap::new();
        let mut rows = RowCounter::default();
        let mut row_numbers = Vec::new();
        for (at, original) in events.iter().enumerate() {
            let name = || format!("{:016x}-{at}", *request);
            let text = original.get();
            let (tenant, (id, found)) = if options.has_rows(rules) {
                identify_row(rules, text, wall_ms, &options.sender, 0, name)
            } else {
                identify(rules, text, wall_ms, &options.sender, options.delivery_of(at), name)
            };
            let number = match &found {
                Ok(found) if found.row.is_some() => rows.add(found),
                Ok(found) if found.is_log_line => {
                    *lines.entry(id).and_modify(|earlier| *earlier += 1).or_insert(0)
                }
                // This includes a row without a time and an id, which a schema may still reject.
                _ if options.has_rows(rules) => rows.add_rejected(rules, text),
                _ => 0,
            };
            if options.has_rows(rules) {
                row_numbers.push(number);
            }
            tenants.push(tenant);
            all.push(match found {
                Ok(found) if number > 0 => {
                    let found = found.after_equal_ones(number);
                    (found.id(), Ok(found))
                }
                found => (id, found),
            });
        }
        self.check_schemas(&rules.in_force.schema_checks, events, &mut all).await?;
        for ((id, found), number) in all.iter_mut().zip(&row_numbers) {
            if found.is_err() {
                *id = id.of_row(*number);
            }
        }
        Ok(Judgement { tenants, found: all, row_numbers })
    }

    /// Finds the outcome that [`submit`](Self::submit) would have, apart from quotas, and writes no event.
    pub(super) async fn try_out(
        &self,
        events: &[&RawValue],
        options: &Options,
        store: Option<&dyn Store>,
    ) -> Result<Vec<SubmittedEvent>, SubmitError> {
        let rules = self.rules().await?;
        if store.is_none() && !rules.in_force.document.schemas.is_empty() {
            // The check of the schemas needs a store.
            self.topics.ensure().await?;
        }
        let Judgement { tenants, found, .. } = self.judge(&rules, events, options).await?;
        let lookups =
            tenants.iter().zip(&found).map(|(tenant, (id, found))| lookup(tenant, *id, found)).collect();
        let rows = match store {
            Some(store) => store.get(lookups).await?,
            None => BTreeMap::new(),
        };
        let mut known: BTreeSet<EventId> =
            rows.into_values().filter(|row| row.status != Status::Failed).map(|row| row.id).collect();
        let wall_ms = self.client.now_ms();
        let tried = tenants.into_iter().zip(found).map(|(tenant, (id, found))| {
            let outcome = Outcome::Settled {
                event: Box::new(row_of(tenant, id, &found, wall_ms)),
                duplicate: !known.insert(id),
            };
            SubmittedEvent::new(id, found, outcome)
        });
        Ok(tried.collect())
    }

    /// Writes events.
    ///
    /// # Errors
    /// If the topics or the schemas are not available, or a tenant is at its limit. Nothing was written, unless
    /// the time ran out.
    pub(super) async fn submit(
        &self,
        events: &[&RawValue],
        options: Options,
    ) -> Result<Vec<SubmittedEvent>, SubmitError> {
        let arrived = Instant::now();
        let mut budget = options.budget;
        if matches!(self.stage(), Stage::Starting | Stage::Idle | Stage::Waiting(_)) {
            budget.wait(self.topics.ensure()).await??;
        }
        let rules = budget.wait(self.rules()).await??;
        let Judgement { tenants, found, row_numbers } = self.judge(&rules, events, &options).await?;
        let store = if let Stage::Open(store) = self.stage() { Some(store) } else { None };
        let limits = &rules.in_force.document.tenants;
        let admitted_ms =
            self.quotas.admit(limits, &tenants, store.as_deref(), || self.client.now_ms()).await?;

        let request = JudgedRequest {
            rules: &rules,
            events,
            options: &options,
            tenants: &tenants,
            found: &found,
            row_numbers: &row_numbers,
        };
        let identities: Vec<_> = tenants.iter().zip(&found).map(|(tenant, (id, _))| (tenant, *id)).collect();
        let mut written =
            budget.write(self.write_events(&identities, &|at, suffix| request.record(at, suffix))).await??;
        if written.iter().all(Result::is_ok) {
            self.enqueued.record(arrived.elapsed());
        }
        self.refund_unwritten(&tenants, &written, admitted_ms);

        // An event that is sent again gets another attempt if its first record has failed.
        let resent = if options.simulate_failure { Vec::new() } else { deduplicated(&written) };
        let mut rows = None;
        if options.wait || (!resent.is_empty() && self.store_is_up() != Some(false)) {
            rows = budget.wait(self.rows(&tenants, &found, &written)).await.ok().flatten();
        }
        let failed = request.with_status(resent, rows.as_ref(), Status::Failed);
        if !failed.is_empty() {
            rows = self.retry_failed(&request, failed, &mut written, &mut budget).await?;
        }

        let rows = if options.wait { rows } else { None };
        let mut submitted = Vec::with_capacity(events.len());
        for ((tenant, (id, found)), written) in tenants.into_iter().zip(found).zip(written) {
            let outcome = outcome_of(tenant, id, &found, written, rows.as_ref());
            submitted.push(SubmittedEvent::new(id, found, outcome));
        }
        Ok(submitted)
    }

    /// Counts the new rows that the store also has under the identity that they would have without their cells: that
    /// of JSON, and of earlier versions of the rules. `None` if the store cannot tell.
    pub(super) async fn rows_stored_otherwise(
        &self,
        rules: &Rules,
        events: &[&RawValue],
        submitted: &[SubmittedEvent],
    ) -> Option<usize> {
        let mut lookups = Vec::new();
        for (event, one) in events.iter().zip(submitted) {
            let Some(found) = &one.found else { continue };
            let is_duplicate = matches!(one.outcome, Outcome::Settled { duplicate: true, .. });
            if is_duplicate || !found.row.is_some_and(|row| row.is_identified_by_cells) {
                continue;
            }
            let Ok(plain) = rules.identify(event.get(), 0) else { continue };
            let plain = NormalisedEvent { tenant: found.tenant.clone(), ..plain };
            lookups.push(lookup(&found.tenant, plain.id(), &Ok(plain)));
        }
        let store = match self.stage() {
            _ if lookups.is_empty() => return Some(0),
            Stage::Idle => return Some(0),
            Stage::Open(store) => store,
            Stage::Starting | Stage::Waiting(_) | Stage::Opening(_) => return None,
        };
        let stored = store.get(lookups).await.ok()?;
        Some(stored.values().filter(|event| event.status == Status::Processed).count())
    }

    /// Gives the tenants their quota back for events that added no record to the log.
    fn refund_unwritten(&self, tenants: &[Tenant], written: &[WriteResult], admitted_ms: i64) {
        for (tenant, written) in tenants.iter().zip(written) {
            match written {
                Ok(delivery) if delivery.key_deduplicated() => self.quotas.refund(tenant, admitted_ms, true),
                Err(error) if !error.may_have_happened() => self.quotas.refund(tenant, admitted_ms, false),
                _ => {}
            }
        }
    }

    /// Writes the events with the indexes `failed` again, and closes the dead letters of those that the store then
    /// processes. Returns the new [`rows`](Self::rows) of the request.
    async fn retry_failed(
        &self,
        request: &JudgedRequest<'_>,
        failed: Vec<usize>,
        written: &mut [WriteResult],
        budget: &mut WaitBudget,
    ) -> Result<Option<Rows>, SubmitError> {
        let suffix = format!("#{:016x}", self.client.fork_seed());
        let records = failed.iter().map(|at| (*at, request.record(*at, &suffix))).collect();
        budget.write(self.write_again(records, written)).await??;
        let rows = budget.wait(self.rows(request.tenants, request.found, written)).await.ok().flatten();
        let processed = request.with_status(failed, rows.as_ref(), Status::Processed);
        let marks: Vec<Record> =
            processed.iter().map(|at| record::letter_done(request.found[*at].0)).collect();
        // A dead letter that stays open does no harm.
        let _ = budget.wait(self.write(marks.into_iter())).await;
        Ok(rows)
    }

    /// Writes a record for each of these events. None is left out as the duplicate of a removed record.
    pub(super) async fn write_events(
        &self,
        events: &[(&Tenant, EventId)],
        record: MakeRecord<'_>,
    ) -> Result<Vec<WriteResult>, SubmitError> {
        let mut written = self.write((0..events.len()).map(|at| record(at, ""))).await?;
        let gone = (0..events.len()).filter(|at| written[*at].as_ref().is_err_and(is_gone));
        let gone: Vec<_> = gone.map(|at| (at, record(at, ""))).collect();
        if !gone.is_empty() {
            // The topics were deleted meanwhile, and these records were not written: create the topics and
            // retry.
            self.topics.ensure().await?;
            self.write_again(gone, &mut written).await?;
        }
        if !written.iter().flatten().any(Delivery::key_deduplicated) {
            return Ok(written);
        }
        let removals = self.cluster_rules.newest_removals().await;
        for round in 0..=MAX_REPLACED {
            let again = |at: usize| {
                let first = written[at].as_ref().ok().filter(|delivery| delivery.key_deduplicated())?;
                // By the offset alone. A record too many is a duplicate for the store.
                let source = Source { topic_id: [0; 16], partition: first.partition };
                let position = RecordPosition {
                    topic: &first.topic,
                    source,
                    offset: first.offset?,
                    timestamp_ms: i64::MIN,
                };
                removals.cover(events[at].0, &events[at].1, position).then(|| {
                    // With the offset, the broker still recognises the duplicates of the new record.
                    let suffix = if round < MAX_REPLACED {
                        position.offset.unsigned_abs()
                    } else {
                        self.client.fork_seed()
                    };
                    (at, record(at, &format!("@{suffix}")))
                })
            };
            let records: Vec<_> = (0..events.len()).filter_map(again).collect();
            if records.is_empty() {
                break;
            }
            self.write_again(records, &mut written).await?;
        }
        Ok(written)
    }

    /// Writes records, each in place of the result with its index.
    async fn write_again(
        &self,
        records: Vec<(usize, Record)>,
        written: &mut [WriteResult],
    ) -> Result<(), Error> {
        let (indexes, records): (Vec<usize>, Vec<Record>) = records.into_iter().unzip();
        for (at, result) in indexes.into_iter().zip(self.write(records.into_iter()).await?) {
            written[at] = result;
        }
        Ok(())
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
    async fn processed(&self, written: &[WriteResult]) -> Option<Vec<Option<Source>>> {
        let all = async {
            let mut sources = Vec::with_capacity(written.len());
            let mut targets: BTreeMap<Source, i64> = BTreeMap::new();
            for sent in written {
                let Ok(delivery) = sent else {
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

    /// Waits until the store has processed the records, and looks up what it has made of them; `None` after a timeout.
    async fn rows(
        &self,
        tenants: &[Tenant],
        found: &[CheckedEvent],
        written: &[WriteResult],
    ) -> Option<Rows> {
        let mut sought = BTreeMap::new();
        for (at, source) in self.processed(written).await?.into_iter().enumerate() {
            let (Ok(delivery), Some(source), (id, found)) = (&written[at], source, &found[at]) else {
                continue;
            };
            let is_as_written = |offset| self.progress.is_as_written(source, offset);
            if found.is_err() || delivery.key_deduplicated() || !delivery.offset.is_some_and(is_as_written) {
                sought.insert(*id, lookup(&tenants[at], *id, found));
            }
        }
        let mut rows = match self.stage() {
            Stage::Open(store) if !sought.is_empty() => {
                store.get(sought.values().cloned().collect()).await.unwrap_or_default()
            }
            _ => BTreeMap::new(),
        };
        Some(sought.into_keys().map(|id| (id, rows.remove(&id))).collect())
    }
}

/// Returns the indexes of the records that the broker did not append, because it knew their keys.
fn deduplicated(written: &[WriteResult]) -> Vec<usize> {
    (0..written.len()).filter(|at| written[*at].as_ref().is_ok_and(Delivery::key_deduplicated)).collect()
}

/// Decides the outcome of one event. `rows` is `None` if the request did not wait for the store, or waited in vain.
fn outcome_of(
    tenant: Tenant,
    id: EventId,
    found: &Result<NormalisedEvent, RejectionCause>,
    written: WriteResult,
    rows: Option<&Rows>,
) -> Outcome {
    let delivery = match written {
        Ok(delivery) => delivery,
        Err(error) => return Outcome::Unwritten(error),
    };
    let Some(rows) = rows else { return Outcome::Accepted(delivery) };
    let row = match rows.get(&id) {
        Some(Some(row)) => row.clone(),
        // The store was asked, and returned no row.
        Some(None) => return Outcome::Accepted(delivery),
        // The store has the content of the record, so it was not asked.
        None => StoredEvent {
            topic: delivery.topic.to_string(),
            partition: delivery.partition,
            offset: delivery.offset.unwrap_or(-1),
            ..row_of(tenant, id, found, delivery.timestamp_ms)
        },
    };
    Outcome::of_row(&delivery, row)
}

fn lookup(tenant: &Tenant, id: EventId, found: &Result<NormalisedEvent, RejectionCause>) -> EventLookup {
    let dated = found.as_ref().ok().filter(|found| !found.is_undated);
    EventLookup { tenant: tenant.clone(), id, time_ms: dated.map(|found| found.event.time_ms) }
}

/// The row of a new event, without its position and its original text.
fn row_of(
    tenant: Tenant,
    id: EventId,
    found: &Result<NormalisedEvent, RejectionCause>,
    received_ms: i64,
) -> StoredEvent {
    let event = found.as_ref().ok().map(|found| &found.event);
    StoredEvent {
        tenant,
        id,
        status: if found.is_ok() { Status::Processed } else { Status::Rejected },
        expired: false,
        client: found
            .as_ref()
            .map_or_else(RejectionCause::client, |found| Some(&*found.event.client))
            .map(str::to_owned),
        metric: event.map(|event| event.metric.clone()),
        amount: event.map(|event| event.amount.clone()),
        time_ms: event.map_or(received_ms, |event| event.time_ms),
        received_ms,
        reason: found.as_ref().err().map(ToString::to_string),
        attempts: None,
        original: None,
        topic: String::new(),
        partition: -1,
        offset: -1,
    }
}

impl SubmittedEvent {
    fn new(id: EventId, found: Result<NormalisedEvent, RejectionCause>, outcome: Outcome) -> Self {
        let (found, rejection) = found.map_or_else(|why| (None, Some(why)), |found| (Some(found), None));
        SubmittedEvent { id, rejection, outcome, found }
    }
}

impl Outcome {
    /// The outcome of a record according to the row of its event.
    fn of_row(delivery: &Delivery, event: StoredEvent) -> Self {
        let first = event.topic == *delivery.topic
            && event.partition == delivery.partition
            && delivery.offset == Some(event.offset);
        Outcome::Settled { event: Box::new(event), duplicate: delivery.key_deduplicated() || !first }
    }
}
