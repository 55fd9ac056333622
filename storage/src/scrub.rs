//! The scrub, which slowly reads all closed segments to find damage.

use crate::epochs::EpochCache;
use crate::log::{PartitionLog, StorageFault, closed_index, open_segment, read_fault};
use crate::page_cache::release_range;
use crate::segment::{Scanner, Segment};
use crate::store::Store;
use std::ops::Bound;
use std::sync::Arc;
use strandline_record::{Offset, TopicPartition};

/// Damage found by the scrub, which has already marked it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DamageReport {
    pub tp: TopicPartition,
    /// Offset of the first batch that is not intact.
    pub from: Offset,
}

/// Position of the scrub between two calls of [`Store::scrub`].
#[derive(Clone, Copy, Debug, Default)]
pub struct ScrubCursor {
    log: Option<TopicPartition>,
    /// The next offset to check in that log.
    offset: Offset,
    /// Number of the file with that offset, and its position there. The index may only know one far before it.
    place: Option<(u64, u64)>,
    last_bytes: u64,
}

impl ScrubCursor {
    /// Whether the next call begins a round over all logs.
    pub fn is_at_start(&self) -> bool {
        self.log.is_none()
    }

    /// Bytes that the last call has read.
    pub fn last_bytes(&self) -> u64 {
        self.last_bytes
    }
}

impl Store {
    /// Continues the scrub: checks at least one batch, and about `budget_bytes`, of the closed segments.
    /// Starts again at the first log after the last one. Returns the damage it found, which is already
    /// marked.
    pub fn scrub(&self, cursor: &mut ScrubCursor, budget_bytes: u64) -> Vec<DamageReport> {
        let first_log = |from: Bound<TopicPartition>| {
            let logs = self.shared().logs.lock();
            logs.open.range((from, Bound::Unbounded)).next().map(|(tp, log)| (*tp, log.clone()))
        };
        let mut found = Vec::new();
        cursor.last_bytes = 0;
        let mut next = first_log(cursor.log.map_or(Bound::Unbounded, Bound::Included));
        while let Some((tp, log)) = &next {
            if cursor.log.replace(*tp) != Some(*tp) {
                (cursor.offset, cursor.place) = (Offset::ZERO, None);
            }
            if cursor.last_bytes >= budget_bytes.max(1) {
                return found;
            }
            match log.scrub(cursor, budget_bytes) {
                ScrubStep::Advanced => continue,
                ScrubStep::Damaged(from) => found.push(DamageReport { tp: *tp, from }),
                ScrubStep::End => {}
            }
            next = first_log(Bound::Excluded(*tp));
        }
        cursor.log = None;
        found
    }
}

enum ScrubStep {
    Advanced,
    Damaged(Offset),
    End,
}

impl PartitionLog {
    /// Checks batches of one closed segment.
    fn scrub(self: &Arc<Self>, cursor: &mut ScrubCursor, budget: u64) -> ScrubStep {
        let (segment, truncations, epochs) = {
            let inner = self.lock();
            if cursor.offset < inner.start {
                (cursor.offset, cursor.place) = (inner.start, None);
            }
            let at = inner.segments.partition_point(|segment| segment.end <= cursor.offset);
            match inner.segments.get(at) {
                Some(segment) if segment.closed && inner.usable().is_ok() => {
                    (*segment, inner.truncations, inner.epochs.clone())
                }
                _ => return ScrubStep::End,
            }
        };
        let Err(fault) = self.scrub_segment(&segment, &epochs, cursor, budget) else {
            return ScrubStep::Advanced;
        };
        let mut inner = self.lock();
        let same = inner.truncations == truncations;
        if !same || !inner.segments.iter().any(|listed| listed.number == segment.number) {
            return ScrubStep::End;
        }
        match fault {
            StorageFault::Damaged(from) => {
                self.note_damage(&mut inner, from);
                ScrubStep::Damaged(from)
            }
            // The rest of the log is read in the next round.
            StorageFault::Unreadable(from, error) => {
                self.note_unreadable(&mut inner, from, &error);
                ScrubStep::End
            }
            StorageFault::Full | StorageFault::Io(_) => ScrubStep::End,
        }
    }

    /// Moves the cursor past the checked batches.
    fn scrub_segment(
        &self,
        segment: &Segment,
        epochs: &EpochCache,
        cursor: &mut ScrubCursor,
        budget: u64,
    ) -> Result<(), StorageFault> {
        let (shared, tp, from) = (&self.shared, self.topic_partition(), cursor.offset);
        let (position, mut offset) = match cursor.place {
            // The bytes of a closed segment never change, and no other file of the partition gets its number.
            Some((number, position)) if number == segment.number => (position, from),
            _ => closed_index(shared, tp, segment, 4096)?.before_offset(from),
        };
        let file = open_segment(shared, tp, segment).map_err(|error| read_fault(shared, error, offset))?;
        let mut scanner = Scanner::new(&*file, position, segment.bytes, offset, true);
        while cursor.last_bytes < budget || offset <= from {
            match scanner.next_batch().map_err(|error| read_fault(shared, error, offset))? {
                // Epochs below the log start are no longer known, so those batches are not checked against them.
                Some(Ok((_, header)))
                    if header.base_offset() >= from
                        && epochs.at(header.base_offset()) != Some(header.leader_epoch()) =>
                {
                    return Err(StorageFault::Damaged(offset));
                }
                Some(Ok((_, header))) => {
                    offset = header.next_offset();
                    cursor.last_bytes += header.size_in_bytes() as u64;
                }
                Some(Err(bad)) => {
                    tracing::error!(log = %tp, position = bad.position, reason = %bad.reason, "the scrub found damage");
                    return Err(StorageFault::Damaged(offset));
                }
                None => break,
            }
        }
        release_range(&*file, position..scanner.position());
        if scanner.position() == segment.bytes && offset != segment.end {
            return Err(StorageFault::Damaged(offset.min(segment.end)));
        }
        (cursor.offset, cursor.place) = (offset, Some((segment.number, scanner.position())));
        Ok(())
    }
}
