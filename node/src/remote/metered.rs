//! Counts the calls to the bucket.

use super::Key;
use bytes::Bytes;
use futures::TryFutureExt;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use strandline_bucket::{Bucket, BucketCall, ListedObject};
use strandline_metadata::Image;
use strandline_metrics::Counter;
use strandline_record::Offset;
use tokio::time::{Duration, Instant};

/// Names of the calls, in the order of their counters.
pub const OPERATIONS: [&str; 4] = ["put", "get", "list", "delete"];
const PUT: usize = 0;
const GET: usize = 1;
const LIST: usize = 2;
const DELETE: usize = 3;
/// Time for which a failed load is shown, and between warnings about such loads.
const RECENT: Duration = Duration::from_secs(60);

/// Counters of tiered storage.
#[derive(Debug, Default)]
pub struct RemoteMeters {
    pub requests: [Counter; OPERATIONS.len()],
    pub errors: [Counter; OPERATIONS.len()],
    pub put_bytes: Counter,
    pub got_bytes: Counter,
    /// Bytes of remote batches that readers got.
    pub served_bytes: Counter,
    /// Loads that found an object unreachable, missing or damaged.
    pub failed_loads: Counter,
    last_failure: Mutex<Option<(Instant, Key, String)>>,
    warned_at: Mutex<Option<Instant>>,
}

impl RemoteMeters {
    /// The cause of the last failed load, if that was within the last minute and its records are still in the log.
    ///
    /// A load can outlast its records: the leader deletes objects below the log start without waiting for readers.
    pub fn recent_failure(&self, image: &Image) -> Option<String> {
        let (at, (dir, _, _, end), why) = self.last_failure.lock().clone()?;
        let log = image.remote_log(dir.tp).filter(|log| log.tier == dir.tier)?;
        let is_listing = end == Offset::ZERO;
        let is_needed = is_listing || end > log.log_start;
        (is_needed && at.elapsed() < RECENT).then_some(why)
    }

    pub(super) fn load_failed(&self, key: Key, why: &str) {
        self.failed_loads.inc();
        *self.last_failure.lock() = Some((Instant::now(), key, why.to_owned()));
        let mut warned_at = self.warned_at.lock();
        if warned_at.is_none_or(|at| at.elapsed() >= RECENT) {
            *warned_at = Some(Instant::now());
            tracing::warn!("cannot read records from the bucket: {why}");
        }
    }
}

#[derive(Debug)]
pub(super) struct MeteredBucket {
    pub bucket: Arc<dyn Bucket>,
    pub meters: Arc<RemoteMeters>,
}

impl MeteredBucket {
    fn count<'a, T: 'a>(&'a self, operation: usize, call: BucketCall<'a, T>) -> BucketCall<'a, T> {
        self.meters.requests[operation].inc();
        Box::pin(call.inspect_err(move |_| self.meters.errors[operation].inc()))
    }
}

impl Bucket for MeteredBucket {
    fn put<'a>(&'a self, path: &'a str, content: Bytes) -> BucketCall<'a, ()> {
        let bytes = content.len() as u64;
        let put = self.count(PUT, self.bucket.put(path, content));
        Box::pin(put.inspect_ok(move |()| self.meters.put_bytes.add(bytes)))
    }

    fn get_range<'a>(&'a self, path: &'a str, range: Range<u64>) -> BucketCall<'a, Bytes> {
        let get = self.count(GET, self.bucket.get_range(path, range));
        Box::pin(get.inspect_ok(move |content| self.meters.got_bytes.add(content.len() as u64)))
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BucketCall<'a, Vec<ListedObject>> {
        self.count(LIST, self.bucket.list(prefix))
    }

    fn delete<'a>(&'a self, path: &'a str) -> BucketCall<'a, ()> {
        self.count(DELETE, self.bucket.delete(path))
    }

    fn directories<'a>(&'a self, prefix: &'a str) -> BucketCall<'a, BTreeSet<String>> {
        self.count(LIST, self.bucket.directories(prefix))
    }
}
