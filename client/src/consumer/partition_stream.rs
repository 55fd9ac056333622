//! A separate stream for the records of one partition.

use super::gate::Gate;
use super::handle::ConsumerHandle;
use super::reader::Reader;
use super::shared::{SharedState, StreamState};
use crate::error::Result;
use crate::pacer::Pacer;
use crate::types::{ConsumerRecord, TopicPartition};
use futures::{Stream, StreamExt};
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::task::coop;

/// The records of one partition, for a task of its own. Created by [`ConsumerHandle::partition_stream`].
///
/// - The stream ends when the consumer gives up the partition or closes. That is after
///   [`on_revoked`](super::RebalanceListener::on_revoked), which therefore must not wait for the end.
/// - Asking for the next record marks the last one as processed. [`commit`](ConsumerHandle::commit) and automatic
///   commits do not go past a record that is not processed, and a rebalance waits for it.
/// - If the stream is dropped, the consumer hands out the partition again, from the first record that is not
///   processed.
/// - Keep asking the consumer itself for records. It carries out rebalances, and returns the errors of all partitions.
///   The streams wait while it has an error to return.
/// - A stream that is not read occupies up to four times
///   [`partition_fetch_bytes`](super::ConsumerBuilder::partition_fetch_bytes) of the consumer's
///   [`prefetch_bytes`](super::ConsumerBuilder::prefetch_bytes).
#[must_use = "if the stream is dropped, the consumer hands out its records"]
pub struct PartitionStream {
    shared: Arc<SharedState>,
    partition: TopicPartition,
    id: u64,
    reader: Reader,
    pacer: Pacer,
}

impl ConsumerHandle {
    /// Moves the records of an assigned partition from the consumer to a stream of their own, beginning with the first
    /// one that is not processed. A member of a group calls this in
    /// [`on_assigned`](super::RebalanceListener::on_assigned).
    ///
    /// # Errors
    /// Returns [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) if the partition is not assigned, or has a stream.
    pub fn partition_stream(&self, partition: &TopicPartition) -> Result<PartitionStream> {
        let id = self.shared.change(|state| state.positions.open_stream(partition))?;
        let shared = self.shared.clone();
        let partition = partition.clone();
        Ok(PartitionStream { shared, partition, id, reader: Reader::default(), pacer: Pacer::default() })
    }
}

impl PartitionStream {
    /// Returns the partition of this stream.
    pub fn partition(&self) -> &TopicPartition {
        &self.partition
    }

    /// Waits for the next record. Returns `None` at the end of the stream. The future can be dropped without losing a
    /// record.
    pub async fn recv(&mut self) -> Option<ConsumerRecord> {
        self.next().await
    }

    /// Like [`ConsumerHandle::rewind`], for this partition only. Call it after a transaction with records of this stream
    /// was not committed. If the stream ends while such a transaction is open, abort the transaction.
    ///
    /// # Errors
    /// Returns [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) if the consumer has no group.
    pub fn rewind(&self) -> Result<()> {
        ConsumerHandle { shared: self.shared.clone(), leave_on_drop: None }.group_name()?;
        self.shared.change(|state| {
            let own = state.positions.has_stream(&self.partition, self.id).then(|| self.partition.clone());
            state.positions.rewind_partitions(own);
        });
        Ok(())
    }

    /// Waits for a chunk. Returns `false` at the end of the stream.
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        let mut state = self.shared.state.lock();
        let has_ended =
            state.closed || state.ended.is_some() || !state.positions.has_stream(&self.partition, self.id);
        if has_ended {
            self.reader.release(&self.shared, &mut state);
        }
        let is_processing = !has_ended && self.reader.refill(&self.shared, &mut state, Some(&self.partition));
        let waits = !has_ended && !is_processing;
        state
            .streams
            .insert(self.id, StreamState { is_processing, waiting: waits.then(|| cx.waker().clone()) });
        // The gate may have waited only for this stream.
        let consumer = if state.gate == Gate::Closing { state.waiting.take() } else { None };
        drop(state);
        if let Some(consumer) = consumer {
            consumer.wake();
        }
        if waits { Poll::Pending } else { Poll::Ready(is_processing) }
    }
}

impl Stream for PartitionStream {
    type Item = ConsumerRecord;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<ConsumerRecord>> {
        let this = self.get_mut();
        this.reader.consume();
        ready!(this.pacer.poll(cx));
        let budget = ready!(coop::poll_proceed(cx));
        loop {
            if let Some(record) = this.reader.next_buffered(&this.shared) {
                budget.made_progress();
                return Poll::Ready(Some(record));
            }
            // The position may have passed markers or aborted records.
            this.reader.consume();
            if !ready!(this.poll_chunk(cx)) {
                return Poll::Ready(None);
            }
        }
    }
}

impl Drop for PartitionStream {
    fn drop(&mut self) {
        self.shared.change(|state| {
            self.reader.release(&self.shared, state);
            state.streams.remove(&self.id);
            state.positions.close_stream(&self.partition, self.id);
        });
    }
}

impl fmt::Debug for PartitionStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PartitionStream").field("partition", &self.partition).finish_non_exhaustive()
    }
}
