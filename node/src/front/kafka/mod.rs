//! The Kafka protocol, so that existing clients and tools work unchanged.
//!
//! ```text
//! listener ─▶ connection ─▶ frame ─▶ shape (limits counts) ─▶ decode ─▶ api::… ─▶ encode ─▶ responses in order
//!                  ▲                                                        │
//!                  └──────────────── throttled: response, then not read ◀───┘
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
mod encoded_response;
mod fetch_session;
mod fetch_set;
pub(crate) mod frame;
mod late_requests;
mod listener;
mod quiet;
mod redirects;
mod refused_batches;
mod repeated_fetch;
pub mod requests;
mod responses;
mod sasl;
pub mod shape;
mod takeovers;
mod versions;

use crate::context::Context;
use crate::env::Listener;
use crate::front::receiving::Budget;
use crate::net::notices::Notices;
use crate::service::Service;
use api::share::sessions::ShareSessions;
use fetch_session::Sessions;
use late_requests::LateCommits;
use parking_lot::Mutex;
use std::future::Future;
use std::sync::Arc;
use takeovers::Takeovers;

/// The state of one listener. All but `service` is shared with the other listeners.
#[derive(Clone)]
pub struct KafkaFront {
    service: Arc<Service>,
    sessions: Arc<Mutex<Sessions>>,
    share_sessions: Arc<ShareSessions>,
    /// Memory for requests that are being received.
    receiving: Budget,
    /// Memory for the lists and responses of costly requests.
    building: Budget,
    /// Log lines about disconnected clients.
    notices: Arc<Notices>,
    late_commits: Arc<LateCommits>,
    takeovers: Arc<Takeovers>,
}

impl KafkaFront {
    /// Creates the state that all listeners share.
    pub fn start(service: Arc<Service>) -> Self {
        let bottlenecks = &service.context().bottlenecks;
        let front = KafkaFront {
            sessions: Arc::new(Mutex::new(Sessions::new(
                fetch_session::Limits::default(),
                bottlenecks.clone(),
            ))),
            share_sessions: Arc::new(ShareSessions::new(bottlenecks.clone())),
            receiving: Budget::of_node(service.context()),
            building: Budget::of_node(service.context()),
            notices: Arc::new(Notices::of_ended("Kafka")),
            late_commits: Arc::default(),
            takeovers: Arc::default(),
            service,
        };
        let following = front.clone();
        crate::env::spawn(async move { following.takeovers.follow(following.context()).await });
        front
    }

    fn context(&self) -> &Arc<Context> {
        self.service.context()
    }

    /// Serves the listener of `service` until the node stops.
    pub fn serve(
        &self,
        service: Arc<Service>,
        socket: Box<dyn Listener>,
    ) -> impl Future<Output = ()> + Send + use<> {
        listener::run(Arc::new(KafkaFront { service, ..self.clone() }), socket)
    }
}
