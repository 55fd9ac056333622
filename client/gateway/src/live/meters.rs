//! Counters of this gateway.

use crate::metrics::{CompletedRequest, HttpMeters, Latency, LatencyCounts};
use axum::http::StatusCode;
use std::sync::atomic::{AtomicU64, Ordering};

/// Counters that only grow. Updating one is a single atomic addition.
#[derive(Debug, Default)]
pub(crate) struct Meters {
    requests: AtomicU64,
    /// Responses with a 5xx status.
    errors: AtomicU64,
    /// Responses with status 429.
    refused: AtomicU64,
    http_in: AtomicU64,
    http_out: AtomicU64,
    pub(crate) http: HttpMeters,
    /// Time from the admission of a write to its response.
    pub(crate) produce: Latency,
}

/// Number of records written and read over HTTP.
pub(crate) struct Records {
    pub(crate) written: u64,
    pub(crate) read: u64,
}

/// The values of the counters at one point in time.
#[derive(Clone, Debug, Default)]
pub(super) struct Reading {
    pub(super) requests: u64,
    pub(super) errors: u64,
    pub(super) refused: u64,
    pub(super) http_in: u64,
    pub(super) http_out: u64,
    pub(super) produce: LatencyCounts,
    /// Time from the arrival of ingested events until they are durable; empty if ingestion is disabled.
    pub(super) ingest: LatencyCounts,
}

impl Meters {
    pub(crate) fn count_request(&self, request: &CompletedRequest<'_>) {
        let status = request.status;
        self.http.count(request);
        self.requests.fetch_add(1, Ordering::Relaxed);
        if status == StatusCode::TOO_MANY_REQUESTS {
            self.refused.fetch_add(1, Ordering::Relaxed);
        } else if status.is_server_error() {
            self.errors.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn wrote(&self, records: usize) {
        self.http_in.fetch_add(records as u64, Ordering::Relaxed);
    }

    pub(crate) fn read(&self, records: usize) {
        self.http_out.fetch_add(records as u64, Ordering::Relaxed);
    }

    /// Number of records written and read over HTTP since the start.
    pub(crate) fn records(&self) -> Records {
        let value = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Records { written: value(&self.http_in), read: value(&self.http_out) }
    }

    pub(super) fn reading(&self, ingest: Option<&Latency>) -> Reading {
        let value = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Reading {
            requests: value(&self.requests),
            errors: value(&self.errors),
            refused: value(&self.refused),
            http_in: value(&self.http_in),
            http_out: value(&self.http_out),
            produce: self.produce.counts(),
            ingest: ingest.map(Latency::counts).unwrap_or_default(),
        }
    }
}
