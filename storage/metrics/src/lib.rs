//! Counters and histograms, and their presentation to Prometheus.
//!
//! ```text
//!  hot paths ──relaxed atomics──► Counter, Histogram ─┐
//!  existing state (offsets, sizes, epochs) ───────────┼─ Source::gather, at a scrape ─► Page ─► text
//! ```
//!
//! There is no global state: a process may hold several nodes (the simulation does), each with its own
//! counters, and a scrape gets the [`Source`]s that it shows. There is no clock either: times are passed in.
//!
//! Invariants: a [`Metric`] is a constant in a table of its crate, so that documentation and output cannot
//! differ; each source limits the number of its label values; incrementing a counter costs one or two relaxed
//! atomic additions and never decides anything.
//!
//! Values are gathered and not pushed, because most are known anyway, and a pushed gauge is wrong as soon as its
//! partition moves away. The leaders of a group's partitions report its lag, so the sum over the nodes is exact without
//! an extra request. Storage has no clock: `Disk::clock` only measures flushes, and is zero on a simulated disk.

mod latency;
mod meter;
mod metric;
mod page;

pub use latency::{Latency, LatencyCounts};
pub use meter::{Bounds, Counter, Histogram, HistogramReading, LATENCY, SIZE};
pub use metric::{Kind, Metric, markdown};
pub use page::{Family, Format, Labels, Page, Source, Value};
