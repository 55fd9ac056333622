//! Results of sends. All records of a batch share one [`BatchDelivery`], which is settled once. A handle
//! consists of that and an index, so a record needs neither its own channel nor its own allocation.
//!
//! A batch also counts the records that have no handle in the program's hands. If it fails, it passes them to the
//! producer's [open results](super::open_results), and so does each handle that is dropped unread afterwards.

use super::open_results::{BatchKey, OpenResults};
use super::shared::SharedState;
use crate::error::{Error, Result};
use crate::types::Delivery;
use parking_lot::Mutex;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};

/// The parts of [`BatchDelivery::tally`]. They share a word, so that a change either precedes the failure or sees it.
const ONE_DROPPED: u64 = 1;
const ONE_IN_SINK: u64 = 1 << 32;
const FAILED: u64 = 1 << 63;

impl fmt::Debug for BatchDelivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BatchDelivery({}-{})", self.topic, self.partition)
    }
}

/// Report of the broker about an appended batch. The default reports nothing, as with `acks=none`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BatchReceipt {
    pub(crate) base_offset: Option<i64>,
    /// `None`: the records keep the timestamps that the producer gave them.
    pub(crate) log_append_time_ms: Option<i64>,
    /// An earlier attempt had appended the batch.
    pub(crate) retry_deduplicated: bool,
    /// Records that were not appended because the log has one with the same idempotency key: their index in
    /// the batch and the offset of the earlier record, ascending by index.
    pub(crate) key_duplicates: Box<[(u32, i64)]>,
}

enum State {
    /// Wakers of the handles that are being awaited, indexed by record.
    Pending(Vec<Option<Waker>>),
    Settled(Result<BatchReceipt>),
}

/// The place of a failed batch in the open results of its producer.
struct Listing {
    shared: Arc<SharedState>,
    key: BatchKey,
    error: Error,
}

pub(crate) struct BatchDelivery {
    topic: Arc<str>,
    partition: i32,
    state: Mutex<State>,
    /// The numbers of handles that were dropped unread and that are in sinks, and whether the batch has a listing.
    tally: AtomicU64,
    /// Locked before the open results.
    listing: Mutex<Option<Box<Listing>>>,
    /// The spans that end when the batch is settled, each with the index of its record. Locked after `state`.
    #[cfg(feature = "opentelemetry")]
    spans: Mutex<Vec<(u32, tracing::Span)>>,
}

impl BatchReceipt {
    /// Returns the offset of the record with this index, or of the earlier record with its idempotency key.
    fn offset(&self, index: u32) -> Option<i64> {
        self.key_duplicate(index).or_else(|| Some(self.base_offset? + i64::from(index)))
    }

    fn key_duplicate(&self, index: u32) -> Option<i64> {
        let at = self.key_duplicates.binary_search_by_key(&index, |(index, _)| *index).ok()?;
        Some(self.key_duplicates[at].1)
    }
}

impl BatchDelivery {
    pub(crate) fn new(topic: Arc<str>, partition: i32) -> Arc<Self> {
        Arc::new(BatchDelivery {
            topic,
            partition,
            state: Mutex::new(State::Pending(Vec::new())),
            tally: AtomicU64::new(0),
            listing: Mutex::new(None),
            #[cfg(feature = "opentelemetry")]
            spans: Mutex::default(),
        })
    }

    /// Enters the failure of this batch into the open results of a producer. Call it before [`settle`](Self::settle).
    pub(super) fn list_failure(&self, shared: &Arc<SharedState>, error: &Error) {
        let mut listing = self.listing.lock();
        let tally = self.tally.fetch_or(FAILED, Ordering::AcqRel);
        let mut results = shared.open_results.lock();
        let key = results.new_key();
        results.add_dropped(tally % ONE_IN_SINK, error);
        results.add_in_sink(key, tally / ONE_IN_SINK, error);
        *listing = Some(Box::new(Listing { shared: shared.clone(), key, error: error.clone() }));
    }

    /// Runs `update` if the batch has a listing.
    #[cold]
    fn update_listing(&self, update: impl FnOnce(&mut OpenResults, &Listing)) {
        let listing = self.listing.lock();
        let Some(listing) = listing.as_deref() else { return };
        let mut results = listing.shared.open_results.lock();
        update(&mut results, listing);
        let must_log = results.has_unlogged();
        drop(results);
        if must_log {
            listing.shared.signal();
        }
    }

    /// Sets the result for all records of the batch.
    ///
    /// # Panics
    /// On the second call.
    pub(crate) fn settle(&self, result: Result<BatchReceipt>) {
        let before = std::mem::replace(&mut *self.state.lock(), State::Settled(result));
        #[cfg(feature = "opentelemetry")]
        self.end_spans();
        match before {
            State::Pending(wakers) => wakers.into_iter().flatten().for_each(Waker::wake),
            State::Settled(_) => unreachable!("a batch is settled once"),
        }
    }

    /// Ends the spans of the records, if the batch is settled.
    #[cfg(feature = "opentelemetry")]
    fn end_spans(&self) {
        let result = match &*self.state.lock() {
            State::Settled(result) if !self.spans.lock().is_empty() => result.clone(),
            _ => return,
        };
        let spans = std::mem::take(&mut *self.spans.lock());
        for (index, span) in spans {
            crate::telemetry::record_outcome(&span, result.as_ref().map(|receipt| receipt.offset(index)));
        }
    }
}

/// A future that resolves to the [`Delivery`] of one record, or to the reason why it was not acknowledged.
/// Returned by [`Producer::send`](crate::Producer::send).
///
/// The record is sent whether or not this is awaited; dropping the handle does not cancel it. If the handle is dropped
/// before it has returned a failure, [`flush_checked`](crate::Producer::flush_checked) and
/// [`close`](crate::Producer::close) report that failure.
#[must_use = "await it to learn whether the record was written, or drop it on purpose with drop()"]
pub struct DeliveryHandle {
    batch: Arc<BatchDelivery>,
    index: u32,
    timestamp_ms: i64,
    /// Whether the result was returned.
    is_read: AtomicBool,
    is_in_sink: bool,
}

impl DeliveryHandle {
    pub(crate) fn new(batch: Arc<BatchDelivery>, index: u32, timestamp_ms: i64) -> Self {
        DeliveryHandle { batch, index, timestamp_ms, is_read: AtomicBool::new(false), is_in_sink: false }
    }

    /// Returns a handle for a record that has failed before it had a batch.
    pub(super) fn failed(shared: &Arc<SharedState>, error: Error) -> Self {
        let batch = BatchDelivery::new("".into(), -1);
        batch.list_failure(shared, &error);
        batch.settle(Err(error));
        DeliveryHandle::new(batch, 0, 0)
    }

    /// Notes that a sink keeps this unread handle, so that the program cannot read it.
    pub(super) fn for_sink(mut self) -> Self {
        self.is_in_sink = true;
        if self.batch.tally.fetch_add(ONE_IN_SINK, Ordering::AcqRel) & FAILED != 0 {
            self.batch.update_listing(|results, listing| results.add_in_sink(listing.key, 1, &listing.error));
        }
        self
    }

    /// Keeps the span of the record open until it is settled, also if this handle is dropped.
    #[cfg(feature = "opentelemetry")]
    pub(crate) fn keep_open(&self, span: tracing::Span) {
        self.batch.spans.lock().push((self.index, span));
        self.batch.end_spans();
    }

    /// The topic of the record.
    pub fn topic(&self) -> &str {
        &self.batch.topic
    }

    /// The partition chosen for the record.
    pub fn partition(&self) -> i32 {
        self.batch.partition
    }

    /// Returns the result if it is known already, without waiting.
    pub fn try_result(&self) -> Option<Result<Delivery>> {
        match &*self.batch.state.lock() {
            State::Pending(_) => None,
            State::Settled(result) => Some(self.delivery(result)),
        }
    }

    fn delivery(&self, result: &Result<BatchReceipt>) -> Result<Delivery> {
        // The callers hold the lock of the batch's state.
        let was_read = self.is_read.load(Ordering::Relaxed);
        self.is_read.store(true, Ordering::Relaxed);
        if result.is_err() && self.is_in_sink && !was_read {
            self.batch.update_listing(|results, listing| {
                results.remove_from_sink(listing.key);
            });
        }
        let receipt = result.as_ref().map_err(Error::clone)?;
        #[allow(deprecated)]
        Ok(Delivery {
            topic: self.batch.topic.clone(),
            partition: self.batch.partition,
            offset: receipt.offset(self.index),
            timestamp_ms: receipt.log_append_time_ms.unwrap_or(self.timestamp_ms),
            duplicate: receipt.retry_deduplicated,
            repeated: receipt.key_duplicate(self.index).is_some(),
        })
    }
}

impl Drop for DeliveryHandle {
    #[inline]
    fn drop(&mut self) {
        if *self.is_read.get_mut() {
            return;
        }
        let tally = &self.batch.tally;
        if self.is_in_sink {
            if tally.fetch_sub(ONE_IN_SINK - ONE_DROPPED, Ordering::AcqRel) & FAILED != 0 {
                self.batch
                    .update_listing(|results, listing| results.drop_from_sink(listing.key, &listing.error));
            }
        } else if tally.fetch_add(ONE_DROPPED, Ordering::AcqRel) & FAILED != 0 {
            self.batch.update_listing(|results, listing| results.add_dropped(1, &listing.error));
        }
    }
}

impl fmt::Debug for DeliveryHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DeliveryHandle")
            .field("topic", &self.batch.topic)
            .field("partition", &self.batch.partition)
            .finish_non_exhaustive()
    }
}

impl Future for DeliveryHandle {
    type Output = Result<Delivery>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let mut state = self.batch.state.lock();
        match &mut *state {
            State::Settled(result) => Poll::Ready(self.delivery(result)),
            State::Pending(wakers) => {
                let index = self.index as usize;
                if wakers.len() <= index {
                    wakers.resize_with(index + 1, || None);
                }
                match &mut wakers[index] {
                    Some(waker) => waker.clone_from(cx.waker()),
                    empty => *empty = Some(cx.waker().clone()),
                }
                Poll::Pending
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[tokio::test]
    async fn each_record_of_a_batch_gets_its_own_offset() {
        let batch = BatchDelivery::new("t".into(), 3);
        let waiting: Vec<_> =
            (0..5).map(|i| tokio::spawn(DeliveryHandle::new(batch.clone(), i, 100 + i64::from(i)))).collect();
        tokio::task::yield_now().await;
        let key_duplicates = Box::from([(2, 7)]);
        let receipt = BatchReceipt { base_offset: Some(40), key_duplicates, ..BatchReceipt::default() };
        let late = DeliveryHandle::new(batch.clone(), 4, 104);
        assert!(late.try_result().is_none());
        batch.settle(Ok(receipt));
        for (i, handle) in waiting.into_iter().enumerate() {
            let delivery = handle.await.unwrap().unwrap();
            let (offset, repeated) = if i == 2 { (7, true) } else { (40 + i as i64, false) };
            assert_eq!((delivery.offset, delivery.key_deduplicated()), (Some(offset), repeated));
            assert_eq!(delivery.timestamp_ms, 100 + i as i64);
        }
        assert_eq!(late.now_or_never().unwrap().unwrap().offset, Some(44));
    }

    #[tokio::test]
    async fn dropping_or_moving_one_handle_does_not_affect_others() {
        let batch = BatchDelivery::new("t".into(), 0);
        let mut moved = DeliveryHandle::new(batch.clone(), 0, 0);
        assert!((&mut moved).now_or_never().is_none());
        drop(DeliveryHandle::new(batch.clone(), 1, 0));
        let moved = tokio::spawn(moved);
        tokio::task::yield_now().await;
        batch.settle(Err(Error::indeterminate("lost")));
        assert!(moved.await.unwrap().unwrap_err().may_have_happened());
    }
}
