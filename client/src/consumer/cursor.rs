//! Decodes one chunk, record by record. The checksum of a batch is verified before its first record is handed
//! out (hazard 36). Control batches, aborted batches and records before the position are skipped.

use super::progress::{Chunk, Progress};
use crate::decoding::{DecodeError, Decoding, verify};
use crate::error::{Error, ErrorKind};
use crate::isolation::AbortedTransactions;
use crate::types::{ConsumerRecord, TopicPartition};
use bytes::Bytes;
use std::sync::Arc;
use strandline_record::{BatchError, RecordIter, SharedBatchIter};

pub(crate) struct Cursor {
    pub(crate) partition: TopicPartition,
    pub(crate) incarnation: u64,
    /// Size of the chunk, which counts against `prefetch_bytes`.
    pub(crate) bytes: usize,
    progress: Arc<Progress>,
    batches: SharedBatchIter,
    aborted: AbortedTransactions,
    decoding: Decoding,
    /// The rest of the current batch, as far as it is decoded.
    records: Option<RecordIter>,
    /// The current batch, and the offset from which it is not decoded yet.
    undecoded: Option<(Bytes, i64)>,
    leader_epoch: i32,
    /// Offset after the current batch.
    batch_end: i64,
    end: i64,
    end_epoch: i32,
}

pub(crate) enum Next {
    Record(ConsumerRecord),
    /// The chunk has no more records. The position is at least `offset`.
    End {
        offset: i64,
        epoch: i32,
    },
    Damaged(Error),
}

impl Cursor {
    pub(crate) fn new(
        partition: TopicPartition,
        incarnation: u64,
        progress: Arc<Progress>,
        chunk: Chunk,
    ) -> Self {
        Cursor {
            partition,
            incarnation,
            bytes: chunk.bytes.len(),
            progress,
            batches: SharedBatchIter::new(chunk.bytes),
            aborted: chunk.aborted,
            decoding: Decoding::default(),
            records: None,
            undecoded: None,
            leader_epoch: -1,
            batch_end: -1,
            end: chunk.end,
            end_epoch: chunk.epoch,
        }
    }

    pub(crate) fn decoding(self, decoding: &Decoding) -> Self {
        Cursor { decoding: decoding.clone(), ..self }
    }

    pub(crate) fn progress(&self) -> &Arc<Progress> {
        &self.progress
    }

    pub(crate) fn next(&mut self) -> Next {
        loop {
            let position = self.progress.position();
            if let Some(records) = &mut self.records {
                match records.next() {
                    Some(Ok(record)) if record.offset.get() < position => continue,
                    Some(Ok(record)) => {
                        // An idle consumer must not keep the memory of a large record.
                        if records.is_finished() {
                            self.records = None;
                        }
                        let record = ConsumerRecord::new(&self.partition, self.leader_epoch, record);
                        return Next::Record(record);
                    }
                    Some(Err(error)) => return self.damaged(error),
                    None => self.records = None,
                }
            }
            if let Some((batch, from)) = self.undecoded.take() {
                match self.decoding.decode(batch.clone(), from.max(position), true) {
                    Ok(decoded) => {
                        let end = decoded.header().next_offset().get();
                        self.undecoded = (end < self.batch_end).then_some((batch, end));
                        self.records = Some(decoded.iter());
                    }
                    Err(DecodeError::Batch(error)) => return self.damaged(error),
                    Err(why) => return Next::Damaged(why.into_error(&self.partition, position)),
                }
                continue;
            }
            match self.batches.next() {
                None => return Next::End { offset: self.end.max(position), epoch: self.end_epoch },
                Some(Err(error)) => return self.damaged(error),
                Some(Ok((header, _))) if header.next_offset().get() <= position => {}
                Some(Ok((header, batch))) => {
                    self.batch_end = header.next_offset().get();
                    if !self.aborted.hides(&header) {
                        self.leader_epoch = header.leader_epoch().get();
                        self.undecoded = Some((batch, position));
                    } else if let Err(error) = verify(&batch) {
                        return self.damaged(error);
                    }
                }
            }
        }
    }

    fn damaged(&mut self, error: BatchError) -> Next {
        let tp = &self.partition;
        let position = self.progress.position();
        if matches!(error, BatchError::CodecUnavailable { .. }) {
            // The batch is intact, so the application must not be advised to skip it.
            return Next::Damaged(DecodeError::Batch(error).into_error(tp, position));
        }
        let past = self.batch_end.max(position + 1);
        Next::Damaged(Error::new(
            ErrorKind::Corrupt(tp.clone()),
            format!(
                "the batch of {tp} at offset {position} is damaged: {error}; it will be fetched again; \
                 if the error persists, seek to offset {past} to skip the batch"
            ),
        ))
    }
}
