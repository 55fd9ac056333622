//! The memory that the events of requests need beyond their bodies. Each log record of an export repeats its resource,
//! and each row of a table its header. The gateway counts only the bodies among its bytes in flight.

use axum::http::StatusCode;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use strandline_gateway::http::problem::Problem;

/// Time after which a refused request may be sent again.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The number of bytes that requests hold.
#[derive(Debug, Default)]
pub(crate) struct Expansion(AtomicUsize);

/// Bytes that count until this is dropped.
#[derive(Debug)]
pub(crate) struct Held<'a>(&'a Expansion, usize);

impl Expansion {
    /// Counts `bytes`, but at most half of `limit`, so that a large request is admitted by a gateway that is not idle.
    ///
    /// # Errors
    /// 429 if all requests together would hold more than `limit`.
    pub(crate) fn hold(&self, bytes: usize, limit: usize) -> Result<Held<'_>, Problem> {
        let held = Held(self, bytes.min(limit / 2));
        let before = self.0.fetch_add(held.1, Relaxed);
        if held.1 == 0 || before.saturating_add(held.1) <= limit {
            return Ok(held);
        }
        let detail = "too many bytes of events are in flight on this gateway";
        Err(Problem::new(StatusCode::TOO_MANY_REQUESTS, "too-many-bytes-in-flight", detail)
            .hint("nothing was done; retry after the time in Retry-After")
            .retry_after(RETRY_AFTER))
    }
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        self.0.0.fetch_sub(self.1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_refused_until_others_have_ended() {
        let expansion = Expansion::default();
        let first = expansion.hold(500, 100).unwrap();
        let _second = expansion.hold(40, 100).unwrap();
        assert_eq!(expansion.hold(11, 100).unwrap_err().status(), StatusCode::TOO_MANY_REQUESTS);
        assert!(expansion.hold(10, 100).is_ok());
        drop(first);
        assert!(expansion.hold(500, 100).is_ok());
    }
}
