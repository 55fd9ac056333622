//! Counters of the processor, for metrics.

use super::super::store::{Batch, Source, StoreError, Verdict};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline_metrics::{Counter, Histogram, LATENCY};

/// Counters since the start of the gateway.
#[derive(Debug)]
pub(crate) struct Counts {
    /// Events written to the store, by outcome.
    pub(crate) processed: Counter,
    pub(crate) rejected: Counter,
    pub(crate) failed: Counter,
    pub(crate) dead_letters: Counter,
    /// Failed writes.
    pub(crate) store_errors: Counter,
    /// Duration of successful writes.
    pub(crate) store_write: Histogram,
    /// Offset at which the next batch of each partition begins.
    pub(crate) offsets: Mutex<BTreeMap<(Arc<str>, i32), i64>>,
}

impl Default for Counts {
    fn default() -> Self {
        Counts {
            processed: Counter::new(),
            rejected: Counter::new(),
            failed: Counter::new(),
            dead_letters: Counter::new(),
            store_errors: Counter::new(),
            store_write: Histogram::new(LATENCY),
            offsets: Mutex::default(),
        }
    }
}

impl Counts {
    /// Records the result of writing `batches`.
    pub(super) fn applied(
        &self,
        batches: &[Batch],
        took: Duration,
        response: &Result<Vec<(Source, i64)>, StoreError>,
    ) {
        match response {
            Ok(_) => {
                self.store_write.record(took);
                for batch in batches {
                    for write in &batch.writes {
                        match write.verdict {
                            Verdict::Processed(_) => self.processed.inc(),
                            Verdict::Rejected { .. } => self.rejected.inc(),
                            Verdict::Failed { .. } => self.failed.inc(),
                        }
                    }
                    let place = (batch.topic.clone(), batch.source.partition);
                    self.offsets.lock().insert(place, batch.next);
                }
            }
            // The store is missing earlier records, which is not an error of the store.
            Err(StoreError::Behind { .. }) => {}
            Err(_) => self.store_errors.inc(),
        }
    }
}
