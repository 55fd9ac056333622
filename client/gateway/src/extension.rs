//! Routes and background work that a gateway serves without knowing them, such as the ingest pipeline.
//!
//! An extension implements [`GatewayExtension`] and is listed in [`Host::extensions`](crate::Host::extensions). Its
//! handlers take [`extract`](crate::http::extract)'s requests, respond with a [`Problem`] on errors, and may use the
//! functions of this module.
//!
//! The simulation has no extension, and so links no database.

pub use crate::app::is_topic_name;
pub use crate::http::access::{ConnectionOrigin, HttpListener, Requester, as_seen_by_caller, for_caller};
pub use crate::http::declaration::{Route, Rule, Usage};
pub use crate::http::idempotency::once_per_key;
pub use crate::http::nesting::is_readable;
pub use crate::metrics::Latency;
pub use strandline_limits::offload::{self, run as run_schema_work};
pub use strandline_operations::RecordDraft;

use crate::http::problem::Problem;
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use strandline_client::AclOperation;
use strandline_metrics::Page;
use tokio_util::sync::CancellationToken;

/// A set of routes and the work behind them. Its requests pass the same checks of logins, admission control and
/// metrics as the gateway's own.
pub trait GatewayExtension: Debug + Send + Sync {
    /// The routes. A path that the gateway or another extension has too panics at the start.
    fn routes(&self) -> Vec<Route>;

    /// Problem types that only these routes respond with, each with its status and meaning, for `/docs`.
    fn problems(&self) -> &'static [(&'static str, &'static str)];

    /// Checks the records that a request asks to write, in the task of the request. Returns those that must not be
    /// written, by their index, each with the reason. After an error, none is written.
    fn screen<'a>(&'a self, _records: &'a [RecordDraft]) -> BoxFuture<'a, Result<Rejections, Problem>> {
        Box::pin(async { Ok(Rejections::new()) })
    }

    /// Runs background work until `stop`. That comes after the gateway's last response, so requests may wait for
    /// this work.
    fn run(self: Arc<Self>, _stop: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }

    /// Ends the work that requests have started. Called when the gateway begins to stop; it waits for a few
    /// seconds.
    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// Adds the extension's metrics to `/metrics`.
    fn gather(&self, _page: &mut Page) {}

    /// Times from the arrival of events until they were durable, for the dashboard.
    fn write_latency(&self) -> Option<&Latency> {
        None
    }

    /// Name and offsets of a reader that is not in a consumer group. The dashboard shows it among the groups.
    fn reader(&self) -> Option<(&'static str, NextOffsets)> {
        None
    }
}

/// The records of a request that are rejected, by their index.
pub type Rejections = BTreeMap<usize, Problem>;

/// Next offsets by topic id and partition.
pub type NextOffsets = BTreeMap<([u8; 16], i32), i64>;

/// A permission: an operation on a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// A login, where the cluster requires one. The handler checks the rest with [`Requester`].
    LoggedIn,
    /// On the cluster.
    Cluster(AclOperation),
    /// On the topic with this name.
    Topic(AclOperation, &'static str),
}
