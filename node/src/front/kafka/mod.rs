//! The Kafka protocol, so that existing clients and tools work unchanged.
//!
//! ```text
//! listener ─▶ connection ─▶ frame ─▶ shape (limits counts) ─▶ decode ─▶ api::… ─▶ encode ─▶ responses in order
//!                  ▲                                                        │
//!                  └──────────────── throttled: answered, then not read ◀───┘
//! ```
//!
//! The handlers call the same [`crate::service`] as gRPC: records and groups are shared between both
//! protocols. Record batches are not decoded or copied; they are read from the request's frame and written
//! next to the response's other bytes.
//!
//! Supported requests and versions: [`requests`]. Differences from Apache Kafka: `ops/docs/develop/kafka.md`.

mod api;
mod call;
mod codes;
mod connection;
mod dispatch;
pub(crate) mod frame;
mod late;
mod listener;
mod redirects;
pub mod requests;
mod sasl;
mod session;
pub mod shape;
mod takeovers;
mod versions;

use crate::context::Context;
use crate::env::Listener;
use crate::front::receiving::Budget;
use crate::net::notices::Notices;
use crate::service::Service;
use late::LateCommits;
use parking_lot::Mutex;
use session::Sessions;
use std::future::Future;
use std::sync::Arc;
use takeovers::Takeovers;

/// State shared by all connections.
pub struct KafkaFront {
    service: Arc<Service>,
    sessions: Mutex<Sessions>,
    /// Memory for requests that are being received.
    receiving: Budget,
    /// Log lines about disconnected clients.
    notices: Notices,
    late_commits: LateCommits,
    takeovers: Takeovers,
}

impl KafkaFront {
    pub fn new(service: Arc<Service>) -> Arc<Self> {
        let sessions = Mutex::new(Sessions::new(session::Limits::default()));
        let receiving = Budget::new(service.context().config.queued_max_request_bytes as usize);
        let (notices, late_commits) = (Notices::of_ended("Kafka"), LateCommits::default());
        Arc::new(KafkaFront {
            service,
            sessions,
            receiving,
            notices,
            late_commits,
            takeovers: Takeovers::default(),
        })
    }

    fn context(&self) -> &Arc<Context> {
        self.service.context()
    }

    /// Serves the listener until the node stops.
    pub fn serve(self: Arc<Self>, listener: Box<dyn Listener>) -> impl Future<Output = ()> + Send + use<> {
        let front = self.clone();
        crate::env::spawn(async move { front.takeovers.follow(front.context()).await });
        listener::run(self, listener)
    }
}
