//! Event stores: one trait, one logic on two databases, one contract (`tests/contract.rs`).
//!
//! ```text
//!  Store ─► database (which transactions) ─► apply, events, rollup, expiry, upgrade ─► sql ─┬─ sqlite
//!                                            (shared statements and logic)                  └─ postgres
//! ```
//!
//! [`schema`] describes the tables, and [`rollup`] the aggregates.
//!
//! Invariants: a source's next offset and everything before it change in one transaction, so no record counts
//! twice, whichever gateway writes it again. An event has one row, which shrinks to its identity when it expires.
//! At every commit, the aggregates are those of all processed events. A range that cuts through a minute is
//! served exactly from rows, or refused if these have expired. Every key of a tenant's data includes the tenant.
//!
//! The stores open their own files and sockets, and bypass `storage::disk` and `storage::worker`: SQLite does its own
//! I/O and blocks, and adding up aggregates takes long. This is safe because they hold only derived state and never
//! run in the simulation. Both run the same statements and the same code; the database adds nothing up.

mod apply;
mod database;
mod events;
mod expiry;
mod input;
mod plan;
mod postgres;
mod query;
mod removals;
mod rollup;
mod schema;
mod sources;
mod sql;
mod sqlite;
mod tail;
mod tenants;
mod time_range;
mod upgrade;
mod uploads;
mod worker;

use super::config::StoreLocation;
use super::normalise::{Amount, Event, EventId};
use super::removal::Removal;
use super::tenant::Tenant;
use async_trait::async_trait;
pub use input::{AppliedRules, Input, Reading, RecordFilter};
pub use postgres::PostgresStore;
pub use query::*;
pub use rollup::{Bucket, Sketch};
use sql::unexpected;
pub use sqlite::SqliteStore;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// A partition of a topic, identified by the topic's id: if a topic is deleted and created again, its
/// partitions are new sources.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Source {
    /// The topic's id.
    pub topic_id: [u8; 16],
    /// Partition number.
    pub partition: i32,
}

/// Position of a store in a source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// Offset after the last record that the store has processed or skipped.
    pub next: i64,
    /// Leader epoch of the record before `next`; -1 if unknown. With it, a truncation of the log below `next`
    /// can be detected.
    pub epoch: i32,
}

impl Default for Position {
    /// The position in a source that the store has never seen: the beginning of the log.
    fn default() -> Self {
        Position { next: 0, epoch: -1 }
    }
}

/// Outcome of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Status {
    /// Counted.
    Processed,
    /// The event could not be normalised.
    Rejected,
    /// The store rejected the event, which was sent to the dead-letter topic.
    Failed,
}

impl Status {
    /// Every status, in the order of their numbers in the stores.
    pub const ALL: [Status; 3] = [Status::Processed, Status::Rejected, Status::Failed];

    /// Name of the status in the HTTP API.
    pub fn name(self) -> &'static str {
        match self {
            Status::Processed => "processed",
            Status::Rejected => "rejected",
            Status::Failed => "failed",
        }
    }

    /// The status with this name.
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|status| status.name() == name)
    }

    fn number(self) -> i64 {
        self as i64
    }

    fn from_number(number: i64) -> Result<Self, StoreError> {
        Self::ALL.into_iter().find(|status| status.number() == number).ok_or_else(|| unexpected("a status"))
    }
}

/// Decision of the processor about one record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The event counts, unless the store already has it.
    Processed(Event),
    /// The event is kept for audit only.
    Rejected {
        /// The client, if it could be read.
        client: Option<String>,
        /// Name of the reason, and an explanation.
        reason: String,
    },
    /// The store rejected the event; it is in the dead-letter topic.
    Failed {
        /// The event.
        event: Event,
        /// Last error.
        error: String,
        /// Number of attempts.
        attempts: u32,
    },
}

impl Verdict {
    /// The resulting status.
    pub fn status(&self) -> Status {
        match self {
            Verdict::Processed(_) => Status::Processed,
            Verdict::Rejected { .. } => Status::Rejected,
            Verdict::Failed { .. } => Status::Failed,
        }
    }

    fn event(&self) -> Option<&Event> {
        match self {
            Verdict::Processed(event) | Verdict::Failed { event, .. } => Some(event),
            Verdict::Rejected { .. } => None,
        }
    }

    fn client(&self) -> Option<&str> {
        match self {
            Verdict::Processed(event) | Verdict::Failed { event, .. } => Some(&event.client),
            Verdict::Rejected { client, .. } => client.as_deref(),
        }
    }

    fn reason(&self) -> Option<&str> {
        match self {
            Verdict::Processed(_) => None,
            Verdict::Rejected { reason, .. } | Verdict::Failed { error: reason, .. } => Some(reason),
        }
    }

    fn attempts(&self) -> Option<i32> {
        let Verdict::Failed { attempts, .. } = self else { return None };
        Some(i32::try_from(*attempts).unwrap_or(i32::MAX))
    }
}

/// One record of a [`Batch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// Offset in the source.
    pub offset: i64,
    /// Identity of the event.
    pub id: EventId,
    /// Owner of the event.
    pub tenant: Tenant,
    /// Time at which the record was appended, in milliseconds since the Unix epoch.
    pub received_ms: i64,
    /// Whether the event was redriven from the dead-letter topic. It then keeps the time of its first arrival.
    pub redriven: bool,
    /// Whether the identity of the event does not depend on its time, which is that of its first arrival.
    pub undated: bool,
    /// The upload that the record belongs to.
    pub upload: Option<String>,
    /// The rules with which the record was normalised; `None` if a gateway had done that before writing it.
    pub rules: Option<AppliedRules>,
    /// The decision.
    pub verdict: Verdict,
    /// The event as it was sent. Stored unless the event is processed.
    pub original: Option<String>,
}

impl Write {
    /// Time under which the row is stored: that of the event, or the arrival of a rejected one.
    fn time_ms(&self) -> i64 {
        self.verdict.event().map_or(self.received_ms, |event| event.time_ms)
    }

    /// Whether the identity tells the time of the row.
    fn is_dated(&self) -> bool {
        !self.undated && self.verdict.event().is_some()
    }

    fn kept_original(&self) -> Option<&str> {
        self.original.as_deref().filter(|_| self.verdict.status() != Status::Processed)
    }
}

/// Consecutive records of one source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// Source of the records.
    pub source: Source,
    /// Name of its topic.
    pub topic: Arc<str>,
    /// First offset that the batch covers.
    pub from: i64,
    /// Offset after the last one that the batch covers. Offsets in between may have no record, because of
    /// control batches or compaction.
    pub next: i64,
    /// Leader epoch of the record before `next`; -1 if unknown.
    pub epoch: i32,
    /// The records, by offset.
    pub writes: Vec<Write>,
}

/// Error of a store. Nothing was changed, unless the response to a commit was lost; a retry finds out.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The operation failed and may work when retried. If it keeps failing while other writes succeed, the
    /// event is the cause.
    #[error("the store returned an error: {0}")]
    Unavailable(String),
    /// The store has a problem that does not depend on the event: a full disk, a lock, a lost connection.
    #[error("the store is unavailable: {0}")]
    OutOfOrder(String),
    /// The operation timed out. A smaller one may succeed.
    #[error("the store did not respond within {0:?}")]
    Late(Duration),
    /// The response would have more than [`MAX_GROUPS`] groups.
    #[error("the response has more than {MAX_GROUPS} groups")]
    TooManyGroups,
    /// The response would have more than [`MAX_POINTS`] points.
    #[error("the response has more than {MAX_POINTS} points (groups times intervals)")]
    TooManyPoints,
    /// An edge of a range cuts a minute whose events have expired, so only whole minutes can be aggregated.
    #[error(
        "the range cuts the minute from {}, whose details have expired; begin and end it at whole minutes",
        super::normalise::format_time(*minute_ms)
    )]
    Expired {
        /// Start of the minute, in milliseconds since the Unix epoch.
        minute_ms: i64,
    },
    /// A batch begins after the store's next offset: records in between are missing.
    #[error("the next offset of partition {} in the store is {next}; the records in between are missing", of.partition)]
    Behind {
        /// The source.
        of: Source,
        /// The store's next offset, at which to continue reading.
        next: i64,
    },
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.topic_id.iter().try_for_each(|byte| write!(f, "{byte:02x}"))?;
        write!(f, "-{}", self.partition)
    }
}

/// A store of events. Each transaction has its own deadline; only `apply`, `expire`, `restore`,
/// `drop_tail` and `find_record` may need more than one.
#[async_trait]
pub trait Store: Send + Sync + 'static {
    /// Whether other gateways use the same store and share the work of filling it.
    fn shared(&self) -> bool;

    /// Positions in all known sources.
    async fn positions(&self) -> Result<BTreeMap<Source, Position>, StoreError>;

    /// Next offsets of all known sources.
    async fn offsets(&self) -> Result<BTreeMap<Source, i64>, StoreError>;

    /// The offsets, rules and removals from which the store was built.
    async fn input(&self) -> Result<Input, StoreError>;

    /// Returns the source and offset of an event's record that passes the filter, if there is one.
    async fn find_record(&self, filter: RecordFilter) -> Result<Option<(Source, i64)>, StoreError>;

    /// Makes the store equal to a new one, unless its [`Input::generation`] has changed. Returns whether it did. So of
    /// several gateways that have found the same input wrong, only one empties the store.
    async fn clear(&self, generation: i64) -> Result<bool, StoreError>;

    /// Moves back to `next` in a source whose log was truncated there. Events that were already counted
    /// remain; if they appear again, they are recognised. Never moves forward.
    async fn rewind(&self, source: Source, next: i64) -> Result<(), StoreError>;

    /// Takes out the events of the records at `offsets`, which must end at the source's next offset. Returns the number
    /// of those that remain, for example because their minute has expired events and cannot be counted again.
    async fn drop_tail(&self, source: Source, offsets: Range<i64>) -> Result<usize, StoreError>;

    /// Writes batches of different sources in one transaction. Records before a source's next offset are
    /// skipped. An unknown source begins at offset 0, so that a store that was emptied notices the missing
    /// records.
    ///
    /// Returns the records for which the store may hold something else than their content: those skipped, and
    /// those of events that it already had. All others are now the rows of their events.
    async fn apply(&self, batches: Arc<[Batch]>) -> Result<Vec<(Source, i64)>, StoreError>;

    /// Merges a bounded number of a tenant's newest events into the aggregates that are kept for ever. No response
    /// changes by it, and [`apply`](Self::apply) does it whenever enough events have gathered.
    async fn merge(&self, tenant: Tenant) -> Result<(), StoreError>;

    /// Commits a trivial write, to check whether the store accepts writes at all.
    async fn probe(&self) -> Result<(), StoreError>;

    /// Looks up events. Unknown ones are missing in the result.
    async fn get(&self, events: Vec<EventLookup>) -> Result<BTreeMap<EventId, StoredEvent>, StoreError>;

    /// Lists events, newest first, events of the same time by descending id.
    async fn list(&self, filter: EventFilter) -> Result<Vec<StoredEvent>, StoreError>;

    /// Aggregates processed events.
    async fn aggregate(&self, query: AggregateQuery) -> Result<BTreeMap<GroupKey, Bucket>, StoreError>;

    /// Aggregates processed events by interval. Returns the groups that have events: with `top` the largest
    /// first, otherwise (and among equals) in the order of their keys.
    async fn series(&self, query: SeriesQuery) -> Result<Vec<Series>, StoreError>;

    /// Numbers of events by outcome, of all tenants together.
    async fn totals(&self) -> Result<Totals, StoreError>;

    /// Numbers of events by tenant and outcome: all, or those that arrived in the minutes that `arrival_ms`
    /// overlaps. A redriven event counts in the minute of its first arrival. Tenants without events are missing.
    async fn tenant_totals(
        &self,
        arrival_ms: Option<Range<i64>>,
    ) -> Result<BTreeMap<Tenant, Totals>, StoreError>;

    /// Drops the details of a bounded number of events, and returns whether to call again. Aggregates, totals
    /// and identities remain, so an event that is sent again is still a duplicate.
    async fn expire(&self, expiry: Expiry) -> Result<bool, StoreError>;

    /// Brings back the details of expired events without counting them, and returns their number. Other
    /// writes are ignored, and so are the sources and offsets of the batches. An undated event comes back only
    /// by the record that was counted.
    async fn restore(&self, batches: Arc<[Batch]>) -> Result<u64, StoreError>;

    /// Takes one bounded step of a removal, and returns whether to call again. From the first step on, the store skips
    /// the removed records. The last step moves its offsets back to the cut.
    async fn remove(&self, removal: Arc<Removal>) -> Result<bool, StoreError>;

    /// Ids of the removals whose last step is done.
    async fn finished_removals(&self) -> Result<BTreeSet<String>, StoreError>;

    /// The newest `limit` uploads of a tenant that brought new events, newest first.
    async fn uploads(&self, tenant: Tenant, limit: u32) -> Result<Vec<StoredUpload>, StoreError>;

    /// Finds events to take back. Fails with [`StoreError::Expired`] if one of their minutes has expired events.
    async fn select(&self, selection: Selection) -> Result<Vec<SelectedEvent>, StoreError>;
}

impl StoreLocation {
    /// Checks what the store assumes of its database, and changes nothing.
    ///
    /// # Errors
    /// [`StoreError::Unavailable`] if no store can be opened there. Any other error is a warning: the database cannot
    /// be reached now, or an existing store works with a limitation.
    pub async fn check(&self, deadline: Duration) -> Result<(), StoreError> {
        match self {
            StoreLocation::Sqlite(_) => Ok(()),
            StoreLocation::Postgres(connection) => PostgresStore::check_database(connection, deadline).await,
        }
    }
}
