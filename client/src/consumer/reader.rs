//! Hands out the records of one chunk after another, for a consumer or a partition stream. Within a chunk it does not
//! lock the consumer's state.

use super::cursor::{Cursor, Next};
use super::open_records::UNACKNOWLEDGED_MAX;
use super::progress::{HandOutResult, Progress};
use super::shared::{SharedState, State};
use crate::error::Error;
use crate::types::{ConsumerRecord, TopicPartition};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::time::Instant;

#[derive(Default)]
pub(super) struct Reader {
    cursor: Option<Cursor>,
    /// Progress of the chunks that were given up since the application last asked for a record.
    finished: Vec<Arc<Progress>>,
    /// Value of `SharedState::control` for which the cursor is valid.
    seen: u64,
    /// Size of all chunks taken so far.
    pub(super) bytes_taken: u64,
}

impl Reader {
    /// Marks everything that was handed out as processed.
    pub(super) fn consume(&mut self) {
        while let Some(progress) = self.finished.pop() {
            progress.consume();
        }
        if let Some(cursor) = &self.cursor {
            cursor.progress().consume();
        }
    }

    /// Returns the next record of the current chunk, unless the shared state has changed since
    /// [`refill`](Self::refill) last succeeded.
    pub(super) fn next_buffered(&mut self, shared: &SharedState) -> Option<ConsumerRecord> {
        if shared.control.load(Ordering::Acquire) != self.seen {
            return None;
        }
        let cursor = self.cursor.as_mut()?;
        match cursor.next() {
            Next::Record(record) => match cursor.progress().hand_out_record(&record) {
                HandOutResult::Done => return Some(record),
                HandOutResult::TooMany => {
                    let tp = &cursor.partition;
                    let error = Error::invalid(format!(
                        "more than {UNACKNOWLEDGED_MAX} records of {tp} are not acknowledged: call acknowledge for each \
                         that is processed, then seek to continue"
                    ));
                    shared.change(|state| state.positions.stop_current(tp, cursor.incarnation, error));
                    return Some(record);
                }
                HandOutResult::Overtaken => {}
            },
            // The offsets at the end of the chunk may belong to control batches, to aborted records or to records
            // that compaction removed.
            Next::End { offset, epoch } => cursor.progress().pass_to(offset, epoch),
            Next::Damaged(error) => shared.change(|state| {
                let retry_at = Instant::now() + shared.client.inner.options.retry.max;
                state.positions.push_error(error);
                state.positions.refetch(&cursor.partition, cursor.incarnation, retry_at);
            }),
        }
        self.release(shared, &mut shared.state.lock());
        None
    }

    /// Keeps the current chunk if it is still valid, or takes the next one: of the partition `only`, or of any
    /// partition without its own stream. Returns whether there is one whose records may be handed out.
    pub(super) fn refill(
        &mut self,
        shared: &SharedState,
        state: &mut State,
        only: Option<&TopicPartition>,
    ) -> bool {
        let is_stale = |cursor: &Cursor| !state.positions.may_hand_out(&cursor.partition, cursor.incarnation);
        if self.cursor.as_ref().is_some_and(is_stale) {
            self.release(shared, state);
        }
        // An error comes before the records that follow it, such as those after a truncation.
        if state.holds_records() || state.closed || state.ended.is_some() || state.positions.has_errors() {
            return false;
        }
        if self.cursor.is_none() {
            let next = match only {
                Some(partition) => state.positions.take_chunk_of(partition),
                None => state.positions.take_chunk(),
            };
            let Some((partition, incarnation, progress, chunk)) = next else { return false };
            self.bytes_taken += chunk.bytes.len() as u64;
            self.cursor =
                Some(Cursor::new(partition, incarnation, progress, chunk).decoding(&shared.client.decoding));
        }
        self.seen = shared.control.load(Ordering::Acquire);
        true
    }

    /// Gives up the current chunk, which makes room for the next fetch.
    pub(super) fn release(&mut self, shared: &SharedState, state: &mut State) {
        if let Some(cursor) = self.cursor.take() {
            self.finished.push(cursor.progress().clone());
            state.positions.release(cursor.bytes);
            shared.signal_fetcher();
        }
    }
}
