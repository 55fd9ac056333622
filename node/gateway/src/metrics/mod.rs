//! Metrics of the gateway: HTTP requests by route, and use of the limits.
//!
//! Invariant: label values are route templates, methods and status classes, but never values that a client
//! chooses. The number of time series is therefore bounded.

mod gather;
mod http;
mod latency;
mod table;

pub(crate) use http::{AnsweredRequest, HttpMeters};
pub(crate) use latency::Counts;
pub use latency::Latency;
pub use table::METRICS;
