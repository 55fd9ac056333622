//! Appending records that were copied from another cluster, at the offsets that they have there.
//!
//! Unlike a [restore](super::restore), a copy has no producer: a log forgets an idle producer after a day, and a copy
//! may be idle for longer. Instead, the metadata guarantees that there is no other writer, and the caller checks that.

use super::PartitionLog;
use super::append::{split_by_span, stamp_epoch};
use crate::error::AppendError;
use bytes::Bytes;
use std::sync::Arc;
use strandline_record::{BatchHeader, CommittedBatches, LeaderEpoch, Offset};

impl PartitionLog {
    /// Appends copied batches as the leader of `epoch`. Only their leader epoch changes; `max.message.bytes` and
    /// `message.timestamp.type` do not apply. They are durable once the flushed end has reached their end.
    ///
    /// # Errors
    /// [`AppendError::NotContiguous`] if they do not begin at the log end. After another error, the first of them may
    /// have been appended.
    ///
    /// # Panics
    /// If `epoch` is older than that of the last batch. A leader's epoch is never older than its log's.
    pub fn append_copy(
        self: &Arc<Self>,
        batches: CommittedBatches,
        epoch: LeaderEpoch,
        wall_ms: i64,
    ) -> Result<(), AppendError> {
        self.shared.admit(batches.bytes().len())?;
        let start = batches.start();
        let mut headers: Vec<BatchHeader> = batches.batches().map(|(header, _)| header).collect();
        let mut bytes = Vec::from(batches.into_bytes());
        stamp_epoch(&mut bytes, &mut headers, epoch)?;
        let mut rest = Bytes::from(bytes);
        self.shared.make_room_for_keys(wall_ms);
        let mut state = self.lock();
        state.usable()?;
        assert!(state.epochs.last().is_none_or(|last| last <= epoch), "a leader's epoch follows the log's");
        if start != state.end {
            return Err(AppendError::NotContiguous { expected: state.end, found: start });
        }
        let wall_ms = self.shared.time(wall_ms);
        let written = split_by_span(&headers).try_for_each(|run| {
            let bytes = rest.split_to(run.iter().map(BatchHeader::size_in_bytes).sum());
            self.write_batches(&mut state, &bytes, run, wall_ms, &[], true)
        });
        drop(state);
        self.after_append();
        written
    }

    /// Keeps retention and compaction below the first record that has yet to be copied to another cluster. `None`: no
    /// copy waits for this log.
    pub fn set_uncopied(&self, first: Option<Offset>) {
        self.lock().uncopied = first;
    }
}
