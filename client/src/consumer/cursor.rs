//! Decodes one chunk, record by record. The checksum of a batch is verified before its first record is handed
//! out (hazard 36). Control batches, aborted batches and records before the position are skipped.

use super::progress::{Chunk, Progress};
use crate::decoding::{Decoding, verify};
use crate::error::{Error, ErrorKind};
use crate::isolation::Aborted;
use crate::types::{ConsumerRecord, TopicPartition};
use std::sync::Arc;
use strandline_record::{BatchError, RecordIter, SharedBatchIter};
use tokio::sync::OwnedSemaphorePermit;

pub(crate) struct Cursor {
    pub(crate) partition: TopicPartition,
    pub(crate) incarnation: u64,
    /// Size of the chunk, which counts against `prefetch_bytes`.
    pub(crate) bytes: usize,
    progress: Arc<Progress>,
    batches: SharedBatchIter,
    aborted: Aborted,
    decoding: Decoding,
    /// The rest of the current batch, and the permit to keep it.
    records: Option<(RecordIter, Option<OwnedSemaphorePermit>)>,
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
            if let Some((records, _)) = &mut self.records {
                match records.next() {
                    Some(Ok(record)) if record.offset.get() < position => continue,
                    Some(Ok(record)) => {
                        let record = ConsumerRecord::new(&self.partition, self.leader_epoch, record);
                        return Next::Record(record);
                    }
                    Some(Err(error)) => return self.damaged(error),
                    None => self.records = None,
                }
            }
            match self.batches.next() {
                None => return Next::End { offset: self.end.max(position), epoch: self.end_epoch },
                Some(Err(error)) => return self.damaged(error),
                Some(Ok((header, _))) if header.next_offset().get() <= position => {}
                Some(Ok((header, batch))) => {
                    self.batch_end = header.next_offset().get();
                    let decoded = match self.aborted.hides(&header) {
                        true => verify(&batch).map(|()| None),
                        false => self.decoding.decode(batch).map(Some),
                    };
                    match decoded {
                        Ok(None) => {}
                        Ok(Some(decoded)) => {
                            self.leader_epoch = header.leader_epoch().get();
                            match self.decoding.keep(&decoded) {
                                Ok(permit) => self.records = Some((decoded.iter(), permit)),
                                Err(error) => return Next::Damaged(error),
                            }
                        }
                        Err(error) => return self.damaged(error),
                    }
                }
            }
        }
    }

    fn damaged(&mut self, error: BatchError) -> Next {
        let (tp, position) = (&self.partition, self.progress.position());
        if let Some(refusal) = self.decoding.refusal(tp, position, &error) {
            return Next::Damaged(refusal);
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
