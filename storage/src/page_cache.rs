//! Decides which pages of the segments leave the page cache once they are on disk.
//!
//! Followers are hardly ever read from, so their pages leave after a checkpoint or a sync of bulk, except for a tail.
//! New bytes then reuse the warm memory. Consumers read from leaders, soon after the records were written: those pages
//! stay until newer pages of this store displace them.
//!
//! Warm memory matters in a virtual machine that returns free memory to its host. There, the first write to any other
//! page costs several times as much as copying the bytes.
//!
//! Followers do not write past the page cache: that would save a tenth to a fifth of their processor time, but a small
//! sync beside such writes would take half as long again. Consumers of old data rely on the kernel's own read-ahead,
//! which is faster than `POSIX_FADV_SEQUENTIAL`, `POSIX_FADV_WILLNEED` or `RWF_DONTCACHE`.

use crate::checkpoint::Pauses;
use crate::disk::{DiskFile, OpenMode};
use crate::log::{LogState, PartitionLog, segment_path};
use crate::segment::Segment;
use crate::shared::StoreState;
use std::collections::VecDeque;
use std::ops::Range;
use strandline_record::TopicPartition;

/// Length of the active segment's tail that stays in the page cache, including in a follower's log.
const TAIL_BYTES: u64 = 8 << 20;
/// Least length of a range, except for the last one of a segment. Keeps the list of ranges short.
const STEP_BYTES: u64 = 1 << 20;
/// Largest unit of the page cache. The kernel releases only the units that lie completely within a range.
const FOLIO_BYTES: u64 = 2 << 20;
/// Size of the page cache kept for leaders' logs, all together. The kernel takes these pages whenever it needs memory.
const KEPT_BYTES: u64 = 1 << 30;

fn whole_folios(bytes: u64) -> u64 {
    bytes / FOLIO_BYTES * FOLIO_BYTES
}

/// Releases the pages of one range among consecutive ones, with the folio that the range before covered only in part.
pub fn release_range(file: &dyn DiskFile, range: Range<u64>) {
    let start = whole_folios(range.start);
    if start < range.end {
        file.advise_dont_need(start, range.end - start);
    }
}

/// Synced bytes of a segment that are no longer needed in memory.
#[derive(Debug)]
pub struct ColdRange {
    tp: TopicPartition,
    segment: Segment,
    range: Range<u64>,
    /// Written by this node as the partition's leader.
    led: bool,
}

impl ColdRange {
    /// Takes the range that became cold in a segment with unsynced bytes since the last call; `None` if nothing did.
    pub fn take(state: &mut LogState, tp: TopicPartition, segment: Segment) -> Option<ColdRange> {
        let (number, dropped) = state.dropped;
        let from = if number == segment.number { dropped } else { 0 };
        let range = if segment.closed {
            // A truncation may have made it shorter.
            from.min(segment.bytes)..segment.bytes
        } else {
            let until = segment.bytes.saturating_sub(TAIL_BYTES);
            if until < from + STEP_BYTES {
                return None;
            }
            state.dropped = (segment.number, until);
            from..until
        };
        Some(ColdRange { tp, segment, range, led: state.led })
    }

    /// Takes the range that became cold in a follower's active segment, now that the file `number` is synced up to
    /// `end`.
    pub fn take_followed(log: &PartitionLog, number: u64, end: u64) -> Option<ColdRange> {
        let mut state = log.lock();
        let active = *state.active().filter(|active| active.number == number && !state.led)?;
        ColdRange::take(&mut state, log.topic_partition(), Segment { bytes: whole_folios(end), ..active })
    }

    /// Releases the pages unless the file was closed. Opening it could keep the space of a removed file allocated.
    pub fn release_if_open(&self, shared: &StoreState) {
        if let Some(file) = shared.files.opened(&(self.tp, self.segment.number)) {
            release_range(&*file, self.range.clone());
        }
    }

    fn len(&self) -> u64 {
        self.range.end - self.range.start
    }

    /// Size that counts towards the limit, in bytes.
    fn cost(&self) -> u64 {
        self.len().max(STEP_BYTES)
    }

    fn release(&self, shared: &StoreState, pauses: &mut Pauses<'_>) {
        // This bypasses the cache, which would keep the file open although the log may have dropped it.
        let open = || shared.disk.open(&segment_path(shared, self.tp, &self.segment), OpenMode::Read).ok();
        let Some(file) = shared.files.opened(&(self.tp, self.segment.number)).or_else(open) else { return };
        for start in (whole_folios(self.range.start)..self.range.end).step_by(FOLIO_BYTES as usize) {
            release_range(&*file, start..self.range.end.min(start + FOLIO_BYTES));
            pauses.step();
        }
    }
}

/// Ranges of leaders' logs that are still in the page cache, oldest first.
#[derive(Debug, Default)]
pub struct KeptPages {
    ranges: VecDeque<ColdRange>,
}

impl KeptPages {
    /// Releases the pages of followers, and the pages of leaders that exceed the limit.
    pub fn release(&mut self, shared: &StoreState, cold: Vec<ColdRange>, pauses: &mut Pauses<'_>) {
        for range in cold {
            if range.led {
                self.ranges.push_back(range);
            } else {
                range.release(shared, pauses);
            }
        }
        let mut bytes: u64 = self.ranges.iter().map(ColdRange::cost).sum();
        while bytes > KEPT_BYTES
            && let Some(oldest) = self.ranges.pop_front()
        {
            bytes -= oldest.cost();
            oldest.release(shared, pauses);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimDisk;
    use crate::log::testing::{batch_of, open_store, partition as tp};
    use crate::store::Store;
    use std::sync::Arc;
    use strandline_record::{LeaderEpoch, LogConfig};

    fn store() -> Arc<Store> {
        open_store(&SimDisk::new(1)).0
    }

    fn cold(partition: i32, number: u64, range: Range<u64>, led: bool) -> ColdRange {
        let segment = Segment::new(strandline_record::Offset(0), number, 0);
        ColdRange { tp: tp(partition), segment, range, led }
    }

    #[test]
    fn only_what_leaders_wrote_last_stays_in_memory() {
        let store = store();
        let mut kept = KeptPages::default();
        let pauses = &mut Pauses::none(store.shared());
        let part = KEPT_BYTES / 4;
        kept.release(store.shared(), vec![cold(0, 0, 0..part, false)], pauses);
        assert!(kept.ranges.is_empty(), "a follower's pages leave at once");
        kept.release(store.shared(), (1..=5).map(|n| cold(n, 0, 0..part, true)).collect(), pauses);
        let partitions = |kept: &KeptPages| kept.ranges.iter().map(|range| range.tp).collect::<Vec<_>>();
        assert_eq!(partitions(&kept), [tp(2), tp(3), tp(4), tp(5)]);
    }

    #[test]
    fn a_growing_segment_is_handed_over_in_steps_behind_its_tail() {
        let store = store();
        let log = store.open_log(tp(0), &LogConfig::default()).unwrap();
        log.check_and_append(&batch_of(1, 0, 0, 1, b"value").into(), LeaderEpoch(1), 0).unwrap();
        let mut state = log.lock();
        let mut segment = state.segments[0];
        let mut take = |bytes| {
            segment.bytes = bytes;
            ColdRange::take(&mut state, tp(0), segment).map(|cold| (cold.range, cold.led))
        };
        assert_eq!(take(TAIL_BYTES + STEP_BYTES - 1), None);
        assert_eq!(take(TAIL_BYTES + STEP_BYTES), Some((0..STEP_BYTES, true)));
        assert_eq!(take(TAIL_BYTES + 2 * STEP_BYTES - 1), None);
        assert_eq!(take(TAIL_BYTES + 3 * STEP_BYTES), Some((STEP_BYTES..3 * STEP_BYTES, true)));

        // All of a closed segment at once would push the newer ranges of other logs out.
        segment.closed = true;
        let rest = ColdRange::take(&mut state, tp(0), segment).map(|cold| cold.range);
        assert_eq!(rest, Some(3 * STEP_BYTES..segment.bytes));
    }

    #[test]
    fn a_sync_releases_whole_folios_of_a_followers_active_segment_once() {
        let store = store();
        let log = store.open_log(tp(0), &LogConfig::default()).unwrap();
        log.check_and_append(&batch_of(1, 0, 0, 1, b"value").into(), LeaderEpoch(1), 0).unwrap();
        let number = log.lock().segments[0].number;
        let take = |number, end| ColdRange::take_followed(&log, number, end).map(|cold| cold.range);
        let synced = TAIL_BYTES + 2 * FOLIO_BYTES - 1;
        assert_eq!(take(number, synced), None, "consumers read from a leader");
        log.lock().led = false;
        assert_eq!(take(number + 1, synced), None);
        assert_eq!(take(number, synced), Some(0..FOLIO_BYTES));
        assert_eq!(take(number, synced), None);
    }
}
