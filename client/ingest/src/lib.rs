//! The ingest pipeline: accepts events of any shape over HTTP, normalises them, counts each once, and serves
//! queries. [`IngestExtension`] mounts it in a gateway.
//!
//! ```text
//!  POST /api/events ─► normalise ─┬─ accepted ─► topic ingest.events ───┐
//!                      (pure)     └─ rejected ─► topic ingest.rejected ─┤
//!                                                                       ▼
//!  GET /api/events, /api/aggregations ◄── store (SQLite, PostgreSQL) ◄─ processor ─ gives up ─► topic ingest.dlq
//! ```
//!
//! Invariants: an event is acknowledged only when it is on disk on every in-sync replica. It counts once in
//! the aggregates, however often it is sent, read or retried. The store's offsets and the data that they
//! stand for change in one transaction. No accepted event is dropped: it ends as processed, rejected or
//! failed.
//!
//! The stores hold only state that is derived from the log. That is why the pipeline's topics have unlimited
//! retention.
#![warn(missing_docs)]

mod analytics;
pub mod archive;
pub mod cluster_rules;
mod config;
mod copies;
pub mod dead_letters;
mod extension;
mod http;
mod link_cuts;
mod local_topics;
mod metrics;
pub mod normalise;
mod pipeline;
mod processor;
mod progress;
mod reader;
pub mod record;
pub mod removal;
pub mod resubmit;
mod schemas;
mod staleness;
pub mod store;
mod stream;
mod submit;
pub mod tenant;
mod topics;
pub mod webhooks;

pub use config::{IngestConfig, StoreLocation};
pub use extension::IngestExtension;
pub use local_topics::LocalTopics;
pub use metrics::METRICS;
pub use schemas::SchemaRule;
pub use strandline_input::otlp;
