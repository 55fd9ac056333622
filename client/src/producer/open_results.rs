//! The failures that the program has not learned. `flush_checked` and `close` report from this list alone.
//!
//! The result of a record is open until its handle or its sink has returned it. A failure is never forgotten, whether
//! the handle is dropped before or after it.
//!
//! | The result is open, and | The failure is reported by |
//! |---|---|
//! | the program has the handle | the handle: a program may close the producer first and read its handles afterwards |
//! | the handle was dropped | `flush_checked` and `close` |
//! | a sink has the handle | the sink, `flush_checked` and `close` |
//!
//! A batch counts its own records until it fails ([`super::delivery`]), so an acknowledged record never gets here.
//! Failures without a handle are only summed up, so the list is no longer than the queues of the producer's sinks.

use crate::error::{Error, Result};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// Minimum time between two log messages.
const LOG_PERIOD: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct OpenResults {
    /// The failed records whose handles were dropped unread.
    dropped: Failures,
    /// The part of `dropped` that `flush_checked` has not reported.
    unchecked: Failures,
    /// The part of `dropped` that is not logged yet.
    unlogged: Failures,
    /// Earliest time of the next log message.
    next_log: Option<Instant>,
    /// The failed records that sinks have yet to return, by the key of their batch.
    in_sinks: BTreeMap<BatchKey, SinkFailures>,
    next_key: u64,
}

/// Identifies a failed batch in the list. Earlier failures have lower keys.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BatchKey(u64);

struct SinkFailures {
    records: u64,
    /// How many of them `flush_checked` has not reported.
    unchecked: u64,
    error: Error,
}

/// A number of records that have failed, and the first of their errors.
#[derive(Clone, Default)]
struct Failures {
    records: u64,
    /// How many of them may be in the log nevertheless.
    unknown: u64,
    first: Option<Error>,
}

impl OpenResults {
    /// Returns the key for a batch that has just failed.
    pub(super) fn new_key(&mut self) -> BatchKey {
        self.next_key += 1;
        BatchKey(self.next_key)
    }

    /// Adds failed records whose handles were dropped unread.
    pub(super) fn add_dropped(&mut self, records: u64, error: &Error) {
        self.dropped.add(records, error);
        self.unchecked.add(records, error);
        self.unlogged.add(records, error);
    }

    /// Adds failed records whose handles are in sinks.
    pub(super) fn add_in_sink(&mut self, key: BatchKey, records: u64, error: &Error) {
        if records == 0 {
            return;
        }
        let entry = self.in_sinks.entry(key);
        let failures =
            entry.or_insert_with(|| SinkFailures { records: 0, unchecked: 0, error: error.clone() });
        failures.records += records;
        failures.unchecked += records;
    }

    /// Removes a record that leaves its sink. Returns whether `flush_checked` has yet to report it.
    pub(super) fn remove_from_sink(&mut self, key: BatchKey) -> bool {
        let failures = self.in_sinks.get_mut(&key).expect("the record was added when it failed");
        failures.records -= 1;
        let is_unchecked = failures.unchecked > failures.records;
        failures.unchecked = failures.unchecked.min(failures.records);
        if failures.records == 0 {
            self.in_sinks.remove(&key);
        }
        is_unchecked
    }

    /// Keeps the failure of a record whose sink is dropped.
    pub(super) fn drop_from_sink(&mut self, key: BatchKey, error: &Error) {
        if self.remove_from_sink(key) {
            self.unchecked.add(1, error);
        }
        self.dropped.add(1, error);
        self.unlogged.add(1, error);
    }

    /// Returns an error if the list has any failure.
    pub(super) fn check_all(&self) -> Result<()> {
        let mut all = self.dropped.clone();
        for failures in self.in_sinks.values() {
            all.add(failures.records, &failures.error);
        }
        all.into_result()
    }

    /// Returns an error if the list has a failure that no earlier call has returned.
    pub(super) fn check_new(&mut self) -> Result<()> {
        let mut new = std::mem::take(&mut self.unchecked);
        for failures in self.in_sinks.values_mut() {
            new.add(std::mem::take(&mut failures.unchecked), &failures.error);
        }
        new.into_result()
    }

    /// Whether [`log`](Self::log) has a message, now or later.
    pub(super) fn has_unlogged(&self) -> bool {
        self.unlogged.records > 0
    }

    /// Returns the time at which a delayed message is due.
    pub(super) fn log_deadline(&self) -> Option<Instant> {
        self.next_log.filter(|_| self.has_unlogged())
    }

    /// Logs the failures without a handle, at most once in each [`LOG_PERIOD`].
    pub(super) fn log(&mut self, now: Instant) {
        if self.has_unlogged() && self.next_log.is_none_or(|next| next <= now) {
            self.log_at_once();
            self.next_log = Some(now + LOG_PERIOD);
        }
    }

    pub(super) fn log_at_once(&mut self) {
        let Failures { records, unknown, first } = std::mem::take(&mut self.unlogged);
        let Some(error) = first else { return };
        tracing::warn!(
            records,
            unknown,
            %error,
            "records were not acknowledged, and the program has dropped their delivery handles"
        );
    }
}

impl Drop for OpenResults {
    /// Logs the handles that were dropped after the producer's end. They keep the list alive until then.
    fn drop(&mut self) {
        self.log_at_once();
    }
}

impl Failures {
    fn add(&mut self, records: u64, error: &Error) {
        if records == 0 {
            return;
        }
        self.records += records;
        if error.may_have_happened() {
            self.unknown += records;
        }
        self.first.get_or_insert_with(|| error.clone());
    }

    fn into_result(self) -> Result<()> {
        let Some(first) = self.first else { return Ok(()) };
        let first = if self.unknown > 0 { first.with_possible_effect() } else { first };
        let records = self.records;
        Err(first.context(format_args!(
            "{records} of the records whose results were not read failed; first error"
        )))
    }
}
