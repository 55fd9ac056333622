//! Reads batches by offset.

use super::cache::Priority;
use super::{Miss, RemotePart};
use bytes::Bytes;
use strandline_record::{BatchHeader, BatchIter, LeaderEpoch, Offset, filler_batch};
use strandline_storage::{BatchesAndAborted, ReadBatches};

/// A read, with the same limits as one of a local log.
#[derive(Clone, Copy, Debug)]
pub struct RemoteRead {
    /// At least the log start, and below the local start.
    pub from: Offset,
    /// Only batches that are completely below this offset are returned.
    pub upto: Offset,
    pub max_bytes: usize,
    pub min_one_batch: bool,
}

impl RemoteRead {
    fn takes(&self, taken: usize, size: usize, end: Offset) -> bool {
        end <= self.upto && (taken + size <= self.max_bytes || taken == 0 && self.min_one_batch)
    }

    fn result(&self, bytes: Bytes, next_offset: Offset) -> ReadBatches {
        let base_offset = BatchHeader::parse(&bytes).map_or(self.from, |first| first.base_offset());
        ReadBatches { bytes, base_offset, next_offset }
    }

    /// Returns a batch without records for the offsets up to `end`, or for as many as one batch can span.
    fn filler(&self, end: Offset, epoch: LeaderEpoch) -> BatchesAndAborted {
        let span = (end.min(self.upto).get() - self.from.get()).min(i32::MAX.into());
        let filler = filler_batch(self.from, self.from.plus(span - 1), epoch);
        (self.result(filler, self.from.plus(span)), Vec::new())
    }
}

impl RemotePart<'_> {
    /// Returns consecutive batches of one object, and the aborted transactions that overlap them.
    pub fn read(&self, read: RemoteRead) -> Result<BatchesAndAborted, Miss> {
        let from = read.from;
        if from >= read.upto {
            return Ok((read.result(Bytes::new(), from), Vec::new()));
        }
        let run = match self.run_from(from) {
            Some(run) if run.name.base <= from => run,
            next => {
                let end = next.map_or(self.local_start, |run| run.name.base.min(self.local_start));
                return Ok(read.filler(end, self.epoch_at(from).unwrap_or(LeaderEpoch(0))));
            }
        };
        let (name, _) = self.object(run, from, Priority::Now)?;
        let header = self.header(run, name, Priority::Now)?;
        let mut parts = Vec::new();
        let mut taken = 0;
        let mut next = from;
        for block in header.blocks.iter().filter(|block| block.end > from && block.base < run.end) {
            let key = self.key(run, block.base, block.end);
            let bytes = match self.remote.blocks.get_loaded(key) {
                Some(bytes) => bytes,
                None if taken > 0 => break,
                None => self.block(run, name, *block, Priority::Now)?,
            };
            let mut range = 0..0;
            let end = block.end.min(run.end);
            for (batch, _) in BatchIter::new(&bytes).flatten() {
                let size = batch.size_in_bytes();
                let after = batch.next_offset();
                if after <= from {
                    range = range.end + size..range.end + size;
                } else if after <= end && read.takes(taken, size, after) {
                    (range.end, taken, next) = (range.end + size, taken + size, after);
                } else if taken == 0 && batch.count() == 0 {
                    // A cut or the reader's end may lie inside a filler.
                    return Ok(read.filler(after.min(end), batch.leader_epoch()));
                } else if taken == 0 && after > end {
                    let path = self.dir.object(run.name, &name);
                    return Err(Miss::Failed(format!(
                        "a batch of {path} passes the agreed end, offset {end}"
                    )));
                } else {
                    break;
                }
            }
            parts.push(bytes.slice(range));
            if next < end {
                break;
            }
            self.remote.blocks.release(key);
        }
        self.remote.meters.served_bytes.add(taken as u64);
        self.read_ahead(from..next, taken as u64);
        // A copy, because a slice in a slow client's response would keep its whole block outside any budget.
        let batches = read.result(parts.concat().into(), next);
        let aborted = header.aborted.iter().filter(|it| it.first_offset < next && it.marker_offset >= from);
        Ok((batches, aborted.copied().collect()))
    }

    /// The leader epoch of a remote offset. A gap has that of the record before it, or else of the next one.
    pub fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        let begun = self.log.epochs.partition_point(|(_, first)| *first <= offset);
        self.log.epochs.get(begun.saturating_sub(1)).map(|(epoch, _)| *epoch)
    }
}
