//! Queries of a store, and their results.

use super::{Amount, Bucket, EventId, Sketch, Source, Status, Tenant};
use std::collections::BTreeMap;
use std::ops::Range;

/// Maximum number of groups in one response, which bounds its memory.
pub const MAX_GROUPS: usize = 20_000;

/// Maximum number of points in one response: groups times intervals.
pub const MAX_POINTS: usize = 100_000;

/// An event as queries return it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredEvent {
    /// Identity.
    pub id: EventId,
    /// Owner.
    pub tenant: Tenant,
    /// Outcome.
    pub status: Status,
    /// Whether the details have expired. Then all optional fields are `None`. Lists omit such events.
    pub expired: bool,
    /// Client, if known.
    pub client: Option<String>,
    /// Metric, unless rejected.
    pub metric: Option<String>,
    /// Amount, unless rejected.
    pub amount: Option<Amount>,
    /// Time of the event, or of its arrival if it was rejected, in milliseconds since the Unix epoch.
    pub time_ms: i64,
    /// Time at which it was appended to the log, in milliseconds since the Unix epoch.
    pub received_ms: i64,
    /// Reason of a rejection or failure.
    pub reason: Option<String>,
    /// Number of attempts, if it failed.
    pub attempts: Option<u32>,
    /// The event as it was sent, unless it was processed.
    pub original: Option<String>,
    /// Topic of the first record of this event, or of the redrive that counted it.
    pub topic: String,
    /// Its partition.
    pub partition: i32,
    /// Its offset.
    pub offset: i64,
}

/// Key for looking up an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventLookup {
    /// Owner. The event of another tenant is not found.
    pub tenant: Tenant,
    /// Identity.
    pub id: EventId,
    /// Time of the event, which is part of its identity; `None` for a rejected event, and for one whose identity
    /// does not depend on the time.
    pub time_ms: Option<i64>,
}

/// Filter for a list of events.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventFilter {
    /// Only events of this tenant.
    pub tenant: Tenant,
    /// Only events of this client.
    pub client: Option<String>,
    /// Only events with this metric.
    pub metric: Option<String>,
    /// Only events with this status.
    pub status: Option<Status>,
    /// Start of the time range, inclusive.
    pub from_ms: Option<i64>,
    /// End of the time range, exclusive.
    pub to_ms: Option<i64>,
    /// Cursor: time and id of the last event of the previous page. Unlike `skip`, it costs nothing.
    pub before: Option<(i64, EventId)>,
    /// Maximum number of events.
    pub limit: u32,
    /// Number of events to skip.
    pub skip: u32,
}

/// An aggregation query.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AggregateQuery {
    /// Only events of this tenant.
    pub tenant: Tenant,
    /// Only events of this client.
    pub client: Option<String>,
    /// Only events with this metric.
    pub metric: Option<String>,
    /// Start of the time range, inclusive.
    pub from_ms: Option<i64>,
    /// End of the time range, exclusive.
    pub to_ms: Option<i64>,
    /// One group for each client.
    pub by_client: bool,
    /// One group for each metric.
    pub by_metric: bool,
}

/// Client and metric of a group, each `None` unless the query groups by it.
pub type GroupKey = (Option<String>, Option<String>);

/// A query for aggregates over consecutive intervals.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SeriesQuery {
    /// Only events of this tenant.
    pub tenant: Tenant,
    /// Only events of this client.
    pub client: Option<String>,
    /// Only events with this metric.
    pub metric: Option<String>,
    /// Edges of the intervals, ascending, in milliseconds since the Unix epoch. An interval includes its start
    /// and excludes its end. `i64::MIN` and `i64::MAX` are open ends. Whole minutes are fastest.
    pub edges_ms: Vec<i64>,
    /// One group for each client.
    pub by_client: bool,
    /// One group for each metric.
    pub by_metric: bool,
    /// Only this many groups: the largest over all intervals together.
    pub top: Option<(usize, Rank)>,
    /// Whether to fill [`Point::clients`].
    pub distinct_clients: bool,
    /// Whether to fill [`Point::sketch`].
    pub percentiles: bool,
}

/// The measure by which groups are ranked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rank {
    /// Number of events.
    Count,
    /// Sum of the amounts.
    Sum,
}

/// The points of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Series {
    /// The group.
    pub key: GroupKey,
    /// One point for each interval, including those without events.
    pub points: Vec<Point>,
}

/// Aggregates of one group in one interval.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Point {
    /// Count, sum, minimum and maximum, all exact.
    pub bucket: Bucket,
    /// Exact number of distinct clients; `None` unless the query asks for it.
    pub clients: Option<u64>,
    /// Distribution of the amounts; empty unless the query asks for percentiles.
    pub sketch: Sketch,
}

/// Selects the events whose details expire. Failed events never expire, because they wait for a redrive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Expiry {
    /// Only events of this tenant.
    pub tenant: Tenant,
    /// Only events whose time and arrival are both before this, in milliseconds since the Unix epoch.
    pub before_ms: i64,
    /// Only events whose first record is below this offset of its source. Nothing expires in other sources.
    pub archived: BTreeMap<Source, i64>,
    /// Nothing expires below these offsets, because the archive may lack the records.
    pub gap_ends: BTreeMap<Source, i64>,
    /// Ranges of event time in which nothing expires.
    pub except: Vec<Range<i64>>,
}

/// Numbers of events by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Counted.
    pub processed: u64,
    /// Rejected.
    pub rejected: u64,
    /// Failed, and not redriven successfully since.
    pub failed: u64,
    /// Records of events that the store already had.
    pub duplicates: u64,
}

/// A file or request whose events can be taken back together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredUpload {
    /// Its id.
    pub id: String,
    /// Arrival of its first event, in milliseconds since the Unix epoch.
    pub received_ms: i64,
    /// Number of its events that were new and were not taken back.
    pub events: u64,
}

/// The events to take back.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// Those of this upload. Then only the tenant and the limit of the filter apply.
    pub upload: Option<String>,
    /// Those that a list would show.
    pub filter: EventFilter,
}

/// An event of a [`Selection`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SelectedEvent {
    /// Identity.
    pub id: EventId,
    /// Time of its row.
    pub time_ms: i64,
    /// Its amount, if it counts.
    pub amount: Option<Amount>,
}
