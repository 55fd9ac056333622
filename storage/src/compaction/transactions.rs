//! Tells a pass which batches were aborted, and which markers still have batches before them.

use super::error::PassError;
use crate::error::ReadError;
use crate::log::PartitionLog;
use crate::segment::Segment;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use strandline_record::{BatchHeader, Offset, ProducerId};

/// The aborted transactions that overlap one segment.
#[derive(Debug, Default)]
pub struct AbortedBatches {
    /// Number of that segment.
    segment: Option<u64>,
    /// First offset of each transaction, by its producer and the offset of its marker.
    first_offsets: BTreeMap<(ProducerId, Offset), Offset>,
}

impl AbortedBatches {
    /// Looks up the transactions of `segment`, unless they are known. It must be below the last stable offset.
    pub fn load(&mut self, log: &Arc<PartitionLog>, segment: &Segment) -> Result<(), PassError> {
        if self.segment != Some(segment.number) {
            let aborted = log.aborted(segment.base..segment.end).map_err(|error| match error {
                ReadError::Failed(reason) => PassError::Failed(io::Error::other(reason)),
                ReadError::OutOfRange { .. }
                | ReadError::Damaged { .. }
                | ReadError::DamagedRange { .. }
                | ReadError::Deleted => PassError::Changed,
            })?;
            let by_marker = aborted.iter().map(|one| ((one.producer, one.marker_offset), one.first_offset));
            *self = AbortedBatches { segment: Some(segment.number), first_offsets: by_marker.collect() };
        }
        Ok(())
    }

    /// Whether a batch of records belongs to an aborted transaction.
    pub fn contains(&self, header: &BatchHeader) -> bool {
        if !header.is_transactional() {
            return false;
        }
        let Some(stamp) = header.producer() else { return false };
        let base = header.base_offset();
        let next_abort = self.first_offsets.range((stamp.id, base)..).next();
        next_abort.is_some_and(|((producer, _), first_offset)| *producer == stamp.id && *first_offset <= base)
    }
}

/// The batches that a transaction has left in a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemainingBatches {
    /// The transaction had no batch when the pass began.
    Nothing,
    /// This pass removes the last of them.
    Removed,
    Batches,
}

/// The transactions that are open at the position of a pass, which began at the first batch of the log.
#[derive(Clone, Debug, Default)]
pub struct OpenTransactions {
    remaining: BTreeMap<ProducerId, RemainingBatches>,
}

impl OpenTransactions {
    /// Notes whether a batch of records stays in its transaction.
    pub fn note(&mut self, header: &BatchHeader, stays: bool) {
        if header.is_transactional()
            && let Some(stamp) = header.producer()
        {
            let remaining = self.remaining.entry(stamp.id).or_insert(RemainingBatches::Removed);
            if stays {
                *remaining = RemainingBatches::Batches;
            }
        }
    }

    /// Ends a producer's transaction at its marker.
    pub fn end(&mut self, producer: ProducerId) -> RemainingBatches {
        self.remaining.remove(&producer).unwrap_or(RemainingBatches::Nothing)
    }
}
