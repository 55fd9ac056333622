//! Read-ahead. A reader gets as much ahead as it has read in sequence, so the amount doubles with each round
//! trip to the bucket, and a reader that stops has wasted no more than it used.

use super::cache::Priority;
use super::{Miss, RemotePart};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Range;
use strandline_record::{Offset, TopicPartition};

const AHEAD_BYTES_MAX: u64 = 16 << 20;
const AHEAD_OBJECTS_MAX: usize = 8;
/// At this number all sequences are forgotten, because most belong to readers that have gone.
const SEQUENCES_MAX: usize = 4096;

/// The last read of each reader, by its end.
#[derive(Default)]
pub(super) struct SequentialReads(Mutex<BTreeMap<(TopicPartition, Offset), LastRead>>);

#[derive(Clone, Copy)]
struct LastRead {
    from: Offset,
    bytes: u64,
    /// Bytes that were read in sequence before it.
    before: u64,
}

impl SequentialReads {
    /// Notes a read, and returns the bytes of its sequence; 0 for a first read.
    fn extend(&self, tp: TopicPartition, read: &Range<Offset>, bytes: u64) -> u64 {
        let mut sequential_reads = self.0.lock();
        let mut before = 0;
        // A reader of pages continues inside its last read.
        if let Some((&(of, end), &last)) = sequential_reads.range((tp, read.start)..).next()
            && of == tp
            && last.from < read.start
        {
            let [used, all] = [read.start, end].map(|offset| offset.get().abs_diff(last.from.get()));
            before = last.before + last.bytes.saturating_mul(used) / all;
            sequential_reads.remove(&(tp, end));
        }
        if sequential_reads.len() >= SEQUENCES_MAX {
            sequential_reads.clear();
        }
        sequential_reads.insert((tp, read.end), LastRead { from: read.start, bytes, before });
        if before > 0 { before + bytes } else { 0 }
    }
}

impl RemotePart<'_> {
    /// Starts the loads for the offsets after a read of `bytes`.
    pub(super) fn read_ahead(&self, read: Range<Offset>, bytes: u64) {
        if bytes > 0 {
            let sequence_bytes = self.remote.sequential_reads.extend(self.dir.tp, &read, bytes);
            if sequence_bytes > 0 && self.remote.limits.rate.pause().is_none() {
                self.load_ahead(read.end, sequence_bytes.min(AHEAD_BYTES_MAX));
            }
        }
    }

    /// Ends at the first obstacle. The next read continues from what has arrived by then.
    fn load_ahead(&self, mut at: Offset, mut left: u64) -> Option<()> {
        for _ in 0..AHEAD_OBJECTS_MAX {
            let run = self.run_from(at).filter(|run| run.name.base <= at && at < self.local_start)?;
            let (name, size) = self.object(run, at, Priority::Ahead).ok()?;
            let end = name.end.min(run.end).min(self.local_start);
            match self.header(run, name, Priority::Ahead) {
                Err(Miss::Loading(_)) => left = left.checked_sub(size)?,
                header => {
                    for block in header.ok()?.blocks.iter().filter(|it| it.end > at && it.base < end) {
                        left = left.checked_sub(block.bytes.into())?;
                        if let Err(Miss::Failed(_)) = self.block(run, name, *block, Priority::Ahead) {
                            return None;
                        }
                    }
                }
            }
            at = end;
        }
        Some(())
    }
}
