//! Cheap refusal of writes under overload: before routing, with a response body built in advance, and without
//! reading from the connection until a retry is due.
//!
//! ```text
//!  write ─▶ no slot free? ─▶ 429, Retry-After: 1 to 4 s ─▶ pause reading until then, or until slots are free
//!                 │ some
//!                 └─▶ the routes (which acquire a slot themselves; it may be gone by then)
//! ```
//!
//! A client that honours `Retry-After` does not notice the pause. One that does not is slowed down by TCP
//! flow control and costs nothing meanwhile. The waiting times are spread, so that clients refused together
//! do not return together.

use super::{Admission, Refusal, SECONDS};
use crate::http::declaration::{Policies, Usage};
use crate::http::problem::Problem;
use axum::body::Body;
use axum::http::header::{CONTENT_TYPE, RETRY_AFTER};
use axum::http::{HeaderValue, Method, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use std::sync::atomic::Ordering;
use std::time::Duration;
use strandline_limits::{AffectedClients, Bottleneck, Limit};

/// The refusal of a write, ready to be sent.
pub(crate) struct EarlyRefusal {
    pub(crate) response: Response,
    /// Time for which the connection is not read.
    pub(crate) wait: Duration,
}

/// Response bodies, indexed by the whole seconds to wait.
#[derive(Debug)]
pub(super) struct PreparedBodies([Bytes; SECONDS as usize]);

impl PreparedBodies {
    pub(super) fn new() -> PreparedBodies {
        PreparedBodies(std::array::from_fn(|at| {
            let wait = Duration::from_secs(at as u64 + 1);
            let problem: Problem = Refusal::Requests.problem(wait);
            serde_json::to_vec(&problem).unwrap_or_default().into()
        }))
    }
}

impl Admission {
    /// Refuses events for a path without parameters if no slot is free. `None`: handle the request normally.
    pub(crate) fn refuse_early(
        &self,
        method: &Method,
        path: &str,
        policies: &Policies,
    ) -> Option<EarlyRefusal> {
        if self.writes.left() > 0 || policies.find(method, path).usage != Usage::Produce {
            return None;
        }
        let wait = self.count(Refusal::Requests);
        self.note_refused_write();
        self.reporter.refused(|| Bottleneck {
            limit: Limit::HttpWrites,
            owner: self.write_shares.largest(),
            affected: AffectedClients::Node,
        });
        let seconds = wait.as_secs() + 1;
        let mut response = Response::new(Body::from(self.prepared.0[wait.as_secs() as usize].clone()));
        *response.status_mut() = StatusCode::TOO_MANY_REQUESTS;
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        headers.insert(RETRY_AFTER, HeaderValue::from(seconds));
        Some(EarlyRefusal { response, wait })
    }

    /// Counts a refusal and returns the time to wait: less than [`SECONDS`], spread over successive refusals.
    pub(super) fn count(&self, refusal: Refusal) -> Duration {
        let number = self.refusals[refusal as usize].fetch_add(1, Ordering::Relaxed);
        // Multiples of the golden ratio, modulo 1, are spread evenly, however many there are.
        let part = (number as u32).wrapping_mul(0x9E37_79B9);
        Duration::from_secs(SECONDS).mul_f64(f64::from(part) / (f64::from(u32::MAX) + 1.0))
    }

    /// Counts a write that got no slot, and wakes the task that adapts the limit.
    pub(super) fn note_refused_write(&self) {
        if self.refused_writes.fetch_add(1, Ordering::Relaxed) == 0 {
            self.write_refused.notify_one();
        }
    }

    /// Waits until slots are free again, but no longer than `wait`.
    pub(crate) async fn room(&self, wait: Duration) {
        let _ = tokio::time::timeout(wait, self.room.notified()).await;
    }
}
