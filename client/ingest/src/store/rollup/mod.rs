//! Aggregates of processed events: counts, sums, distinct clients and sketches, kept for ever.
//!
//! ```text
//!  apply ─ one packed row ─► fresh ─ merge, every 65 536 events of a tenant ─► rollups, names
//!  query ◄─ rollups (whole minutes) + fresh (whole minutes) + events (minutes that an edge cuts)
//! ```
//!
//! A *cell* aggregates one period of one [`Level`](super::time_range::Level). A row of `rollups` packs the cells
//! of a block of periods, for one [`View`]. So a query reads few rows, and a merge changes each row once, however
//! many events it adds. Rows refer to clients and metrics by their numbers in `names`.
//!
//! Invariant: every processed event is either in `fresh`, or in one cell of each level and view. Only merges and
//! removals change `rollups` and `names`, and they hold their tenant's lock; writers only append to `fresh`, so they
//! never wait for each other here.
//!
//! The levels are a minute, 15 minutes, an hour, a day and 32 days. The views are all events of a tenant, each
//! metric, and each client and metric.
//!
//! One row for each period, client and metric would be slower. Most such rows would hold one event, so each event
//! would change several rows, and a query would read hundreds of thousands.

mod cells;
mod clients;
mod codec;
mod fresh;
mod groups;
mod merge;
mod names;
mod series;
mod sketch;
mod subtract;
mod sums;

pub(super) use fresh::{Backlog, ROW_EVENTS, append};
pub(super) use merge::{MERGE_STEP, merge, merge_if_due};
pub(super) use series::{aggregate, series};
pub use sketch::Sketch;
pub(super) use subtract::subtract;
pub use sums::Bucket;

/// Number of metrics that share a row of a client, which bounds the size of the row.
const LANES: u32 = 32;

/// The events that a row of `rollups` aggregates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum View {
    /// All of a tenant: `client` is -1 and `part` is 0.
    Total,
    /// Those of one metric: `client` is 0 and `part` is the metric.
    Metric,
    /// Those of one client, with separate cells for each of [`LANES`] metrics: `part` is the metric divided by
    /// that, and the lane of a cell is the remainder.
    Client,
}

impl View {
    const ALL: [View; 3] = [View::Total, View::Metric, View::Client];

    /// The column `client` of the rows for a client's events.
    fn client(self, client: u32) -> i64 {
        match self {
            View::Total => -1,
            View::Metric => 0,
            View::Client => client.into(),
        }
    }

    /// The part and the lane for a metric's events.
    fn place(self, metric: u32) -> (u32, u32) {
        match self {
            View::Total => (0, 0),
            View::Metric => (metric, 0),
            View::Client => (metric / LANES, metric % LANES),
        }
    }

    /// The inverse of [`place`](Self::place).
    fn metric(self, part: u32, lane: u32) -> u32 {
        if self == View::Client { part.wrapping_mul(LANES) | lane } else { part }
    }
}

/// A processed event, reduced to numbers.
#[derive(Clone, Copy, Debug)]
struct Sample {
    /// The amount in units of 10⁻¹⁸.
    units: i128,
    time_ms: i64,
    client: u32,
    metric: u32,
}

/// The error for packed data that cannot be decoded.
fn damaged() -> super::StoreError {
    super::sql::unexpected("packed aggregates")
}
