//! Writes batches to the store, and copes with its failures.
//!
//! ```text
//!  batches ─► try ─ fails ─► halve, in order ─► one event ─► retry with backoff ─┬─ written
//!                                                                               ├─ outage: wait
//!                                                                               └─ rejected: dead letter
//! ```
//!
//! It is an outage if the store accepts no other write either, or reports an internal problem; then no event
//! fails. An event is rejected if the store accepts other writes but not this one: it is sent to the
//! dead-letter topic and written as failed.
//!
//! Time, randomness, the store and the dead-letter topic are passed in.
//!
//! Invariants: a batch is finished only when the store's offset has passed it, or with [`StoreBehind`], in which
//! case nothing after the gap was written. Every event of a finished batch is processed, rejected, a
//! duplicate, or failed; a failed event was acknowledged by the dead-letter topic first.
//!
//! A failure to update the aggregates is an outage too, for all tenants. The update is retried in smaller steps.

mod batch_size;
mod counts;

use super::record::{DeadLetter, lasting_value, origin};
use super::store::{Batch, Source, Store, StoreError, Verdict, Write};
use async_trait::async_trait;
use batch_size::AdaptiveBatchSize;
use bytes::Bytes;
pub(crate) use counts::Counts;
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use strandline_client::backoff::{Backoff, BackoffPolicy};
use tokio::time::Instant;

/// Destination of dead letters.
#[async_trait]
pub(super) trait DeadLetters: Send + Sync {
    /// Whether the letter is known to have been sent. A store that is rebuilt sees old records fail again.
    async fn has(&self, letter: &DeadLetter) -> bool;

    /// Returns once the letter is durable.
    async fn send(&self, letter: &DeadLetter) -> Result<(), String>;
}

/// Number of attempts, and the first and longest delay between them.
#[derive(Clone, Copy, Debug)]
pub(super) struct RetryPolicy {
    pub(super) attempts: u32,
    pub(super) first: Duration,
    pub(super) longest: Duration,
}

impl From<RetryPolicy> for BackoffPolicy {
    fn from(retry: RetryPolicy) -> Self {
        BackoffPolicy { first: retry.first, max: retry.longest }
    }
}

/// Data of a record that is needed for a dead letter, in addition to the [`Write`].
#[derive(Clone, Debug)]
pub(super) struct DeadLetterData {
    pub(super) value: Bytes,
    pub(super) redrives: u32,
    /// Simulates a failure of the store for this record.
    pub(super) fails: bool,
}

impl DeadLetterData {
    pub(super) fn of(record: &strandline_client::ConsumerRecord) -> DeadLetterData {
        DeadLetterData {
            value: record.value.clone().unwrap_or_default(),
            redrives: super::record::redrives(&record.headers),
            // The gateway that accepted the flag was in development mode. All gateways obey it, otherwise
            // their stores would differ.
            fails: super::record::simulates_failure(&record.headers),
        }
    }
}

/// State of the processor that the rest of the gateway can see.
#[derive(Debug, Default)]
pub(crate) struct Health {
    /// Last error of the store; cleared by the next successful write.
    pub(crate) error: Mutex<Option<String>>,
    pub(crate) counts: Counts,
}

/// Batches of different sources, with the extra data of their records by source and offset.
#[derive(Clone, Debug, Default)]
pub(super) struct Work {
    pub(super) batches: Vec<Batch>,
    pub(super) letter_data: BTreeMap<(Source, i64), DeadLetterData>,
}

/// The store's next offset of a source is lower than the start of the batch: records in between are missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StoreBehind {
    pub(super) of: Source,
    pub(super) next: i64,
}

/// Writes one piece of work at a time.
pub(super) struct Processor {
    store: Arc<dyn Store>,
    dead_letters: Arc<dyn DeadLetters>,
    retry: RetryPolicy,
    health: Arc<Health>,
    batch_size: AdaptiveBatchSize,
    rng: StdRng,
}

/// Why an attempt failed.
enum AttemptError {
    Behind(StoreBehind),
    Because(String),
}

impl Processor {
    pub(super) fn new(
        store: Arc<dyn Store>,
        dead_letters: Arc<dyn DeadLetters>,
        retry: RetryPolicy,
        health: Arc<Health>,
        seed: u64,
    ) -> Self {
        let rng = StdRng::seed_from_u64(seed);
        Processor { store, dead_letters, retry, health, batch_size: AdaptiveBatchSize::default(), rng }
    }

    /// Writes all batches, and waits as long as the store is unavailable. Returns the records for which the
    /// store may hold something else than their content.
    pub(super) async fn write(&mut self, work: Work) -> Result<BTreeSet<(Source, i64)>, StoreBehind> {
        let letter_data = work.letter_data;
        let mut mismatched_offsets = BTreeSet::new();
        let mut parts = vec![work.batches];
        while let Some(part) = parts.pop() {
            if !self.batch_size.holds(events(&part))
                && let Some((first, second)) = halves(&part)
            {
                parts.extend([second, first]);
                continue;
            }
            let part: Arc<[Batch]> = part.into();
            match self.attempt(&part, &letter_data).await {
                Ok(mismatched) => mismatched_offsets.extend(mismatched),
                Err(AttemptError::Behind(behind)) => return Err(behind),
                Err(AttemptError::Because(error)) => {
                    if let Some((first, second)) = halves(&part) {
                        parts.extend([second, first]);
                        continue;
                    }
                    let batch = &part[0];
                    self.retry_event(batch, &letter_data, error).await?;
                    for write in &batch.writes {
                        mismatched_offsets.insert((batch.source, write.offset));
                    }
                }
            }
        }
        Ok(mismatched_offsets)
    }

    /// Attempts a write. Repeats it while the store reports an internal problem, independent of the events.
    async fn attempt(
        &mut self,
        batches: &Arc<[Batch]>,
        letter_data: &BTreeMap<(Source, i64), DeadLetterData>,
    ) -> Result<Vec<(Source, i64)>, AttemptError> {
        let writes = batches.iter().flat_map(|batch| batch.writes.iter().map(move |write| (batch, write)));
        let simulated = writes.filter(|(_, write)| matches!(write.verdict, Verdict::Processed(_))).any(
            |(batch, write)| letter_data.get(&(batch.source, write.offset)).is_some_and(|data| data.fails),
        );
        if simulated {
            self.health.counts.store_errors.inc();
            return Err(AttemptError::Because("simulated by ?simulateFailure=true".into()));
        }
        let is_single = batches.len() == 1 && events(batches) <= 1;
        let mut backoff = Backoff::new(self.retry.into());
        let mut attempts = 0;
        loop {
            attempts += 1;
            let began = Instant::now();
            let applied = self.store.apply(batches.clone()).await;
            let took = began.elapsed();
            self.health.counts.applied(batches, took, &applied);
            let error = match applied {
                Ok(mismatched_offsets) => {
                    self.batch_size.taken(events(batches), took);
                    *self.health.error.lock() = None;
                    return Ok(mismatched_offsets);
                }
                Err(StoreError::Behind { of, next }) => {
                    return Err(AttemptError::Behind(StoreBehind { of, next }));
                }
                Err(error) => error,
            };
            let is_outage = match error {
                // A smaller batch may need less of the missing resource, so it is tried after some attempts.
                StoreError::OutOfOrder(_) => is_single || attempts < self.retry.attempts,
                StoreError::Late(deadline) => {
                    self.batch_size.missed(events(batches), deadline);
                    // A smaller batch may be written in time. A single event that times out is waiting for
                    // something else, such as a lock.
                    is_single
                }
                _ => false,
            };
            if !is_outage {
                return Err(AttemptError::Because(error.to_string()));
            }
            self.note_outage(&error, &error);
            tokio::time::sleep(backoff.next(&mut self.rng)).await;
        }
    }

    /// Retries a single event whose first attempt failed with `error`.
    async fn retry_event(
        &mut self,
        batch: &Batch,
        letter_data: &BTreeMap<(Source, i64), DeadLetterData>,
        mut error: String,
    ) -> Result<(), StoreBehind> {
        let alone: Arc<[Batch]> = Arc::new([batch.clone()]);
        let mut backoff = Backoff::new(self.retry.into());
        let mut attempts = 1;
        loop {
            if attempts >= self.retry.attempts {
                if !self.probe(&error).await {
                    // No event fails because of an outage. The delays keep growing, but the attempts are
                    // counted anew once it ends.
                    attempts = 0;
                } else if let Some(write) = batch.writes.first() {
                    let data = letter_data.get(&(batch.source, write.offset));
                    return self.give_up(batch, data, attempts, error).await;
                }
            }
            tokio::time::sleep(backoff.next(&mut self.rng)).await;
            attempts += 1;
            match self.attempt(&alone, letter_data).await {
                Ok(_) => return Ok(()),
                Err(AttemptError::Behind(behind)) => return Err(behind),
                Err(AttemptError::Because(why)) => error = why,
            }
        }
    }

    /// Whether the store accepts any write at all.
    async fn probe(&self, error: &str) -> bool {
        match self.store.probe().await {
            Ok(()) => true,
            Err(outage) => {
                self.note_outage(&outage, &error);
                false
            }
        }
    }

    fn note_outage(&self, outage: &StoreError, first: &dyn std::fmt::Display) {
        if self.health.error.lock().replace(outage.to_string()).is_none() {
            tracing::warn!(%outage, %first, "the ingest store is unavailable; retrying until it recovers");
        }
    }

    /// Sends an event to the dead-letter topic that the store rejects while it accepts other writes, and
    /// writes it as failed.
    async fn give_up(
        &mut self,
        batch: &Batch,
        data: Option<&DeadLetterData>,
        attempts: u32,
        error: String,
    ) -> Result<(), StoreBehind> {
        let write = &batch.writes[0];
        let mut failed = batch.clone();
        if let Verdict::Processed(event) = &write.verdict {
            let letter = DeadLetter {
                tenant: write.tenant.clone(),
                id: write.id,
                redrives: data.map_or(0, |data| data.redrives),
                value: data.map(|data| lasting_value(&data.value, &write.tenant, event)).unwrap_or_default(),
                error: error.clone(),
                attempts,
                origin: origin(&batch.topic, batch.source, write.offset),
            };
            if !self.dead_letters.has(&letter).await {
                self.send_letter(&letter).await;
            }
            failed.writes[0].verdict = Verdict::Failed { event: event.clone(), error, attempts };
        }
        if self.write_until_accepted(failed.clone(), attempts).await? {
            return Ok(());
        }
        // The store may reject content that the failure record repeats, as a database in LATIN1 does.
        escape_texts(&mut failed.writes[0]);
        if self.write_until_accepted(failed.clone(), 1).await? {
            return Ok(());
        }
        // The event remains in its topics, so it can be skipped.
        tracing::error!(id = %write.id, "the ingest store rejects the failure record of an event; skipping it");
        failed.writes.clear();
        while !self.write_until_accepted(failed.clone(), attempts).await? {}
        Ok(())
    }

    /// Sends a letter, and retries until it is durable.
    async fn send_letter(&mut self, letter: &DeadLetter) {
        let DeadLetter { id, origin, attempts, error, .. } = letter;
        tracing::warn!(%id, %origin, attempts, %error, "the ingest store rejects an event");
        let mut backoff = Backoff::new(self.retry.into());
        while let Err(why) = self.dead_letters.send(letter).await {
            tracing::warn!(%id, why, "could not write to the dead-letter topic; retrying");
            *self.health.error.lock() = Some(format!("cannot write to the dead-letter topic: {why}"));
            tokio::time::sleep(backoff.next(&mut self.rng)).await;
        }
        self.health.counts.dead_letters.inc();
    }

    /// Retries a batch until the store accepts it. Returns false if the store rejected it `attempts` times
    /// while accepting other writes.
    async fn write_until_accepted(&mut self, batch: Batch, attempts: u32) -> Result<bool, StoreBehind> {
        let batches: Arc<[Batch]> = Arc::new([batch]);
        let mut backoff = Backoff::new(self.retry.into());
        let mut refusals = 0;
        loop {
            match self.attempt(&batches, &BTreeMap::new()).await {
                Ok(_) => return Ok(true),
                Err(AttemptError::Behind(behind)) => return Err(behind),
                Err(AttemptError::Because(error)) => refusals += u32::from(self.probe(&error).await),
            }
            if refusals >= attempts {
                return Ok(false);
            }
            tokio::time::sleep(backoff.next(&mut self.rng)).await;
        }
    }
}

/// Replaces the characters beyond ASCII in a row that does not count.
fn escape_texts(write: &mut Write) {
    write.original.iter_mut().for_each(escape);
    match &mut write.verdict {
        Verdict::Processed(_) => {}
        Verdict::Rejected { client, reason } => client.iter_mut().chain([reason]).for_each(escape),
        Verdict::Failed { event, error, .. } => {
            [&mut event.client, &mut event.metric, error].into_iter().for_each(escape);
        }
    }
}

/// Uses JSON's escapes, so that an event's original text keeps its meaning.
fn escape(text: &mut String) {
    for unit in std::mem::take(text).encode_utf16() {
        match u8::try_from(unit) {
            Ok(byte) if byte.is_ascii() => text.push(char::from(byte)),
            _ => text.push_str(&format!("\\u{unit:04x}")),
        }
    }
}

fn events(batches: &[Batch]) -> usize {
    batches.iter().map(|batch| batch.writes.len()).sum()
}

/// Splits batches into two parts, to be written one after the other; `None` if there is only one event.
fn halves(batches: &[Batch]) -> Option<(Vec<Batch>, Vec<Batch>)> {
    if batches.len() > 1 {
        let (first, second) = batches.split_at(batches.len() / 2);
        return Some((first.to_vec(), second.to_vec()));
    }
    let batch = batches.first().filter(|batch| batch.writes.len() > 1)?;
    let mut first = batch.clone();
    let mut second = batch.clone();
    second.writes = first.writes.split_off(batch.writes.len() / 2);
    (first.next, second.from) = (second.writes[0].offset, second.writes[0].offset);
    Some((vec![first], vec![second]))
}

#[cfg(test)]
mod tests;
