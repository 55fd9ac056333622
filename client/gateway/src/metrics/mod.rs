//! Metrics of the gateway: HTTP requests by route, and use of the limits.
//!
//! Invariant: label values are route templates, methods and status classes, but never values that a client
//! chooses. The number of time series is therefore bounded.

mod gather;
mod http;
mod table;

pub(crate) use http::{CompletedRequest, HttpMeters};
pub use strandline_metrics::Latency;
pub(crate) use strandline_metrics::LatencyCounts;
pub use table::METRICS;
