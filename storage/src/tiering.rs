//! The sizes, times and bounds of a log, for tiered storage. The partition's leader uses them to decide which records
//! it uploads and deletes; such a log has no retention of its own.

use crate::log::{LogState, PartitionLog};
use crate::producers::RETRY_MS;
use crate::retention::Ages;
use crate::segment::Segment;
use crate::time::{TIME_UNKNOWN, age_ms};
use std::ops::Range;
use strandline_record::{Extent, LeaderEpoch, Offset};

/// The records from some offset on that may be uploaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UploadableRecords {
    /// End of the records: the last stable offset, or an earlier marker that is not confirmed.
    pub end: Offset,
    /// Their size, estimated.
    pub bytes: u64,
    /// Whether they include the end of a closed segment.
    pub ends_segment: bool,
}

/// The offsets from which the records of a log must stay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeletionBounds {
    /// In some tier: they are not acknowledged, not decided, or not copied to another cluster.
    pub removal: Offset,
    /// On the disk: their idempotency keys are within `dedup.window.ms`.
    pub keys: Offset,
    /// On the disk: an idempotent producer may repeat them.
    pub retries: Offset,
}

impl PartitionLog {
    /// Describes the records from `from` on that may be uploaded. Never waits for the disk.
    pub fn uploadable(&self, from: Offset, high_watermark: Offset) -> UploadableRecords {
        let state = self.lock();
        let end =
            state.last_stable_offset(high_watermark).min(state.unconfirmed_marker.unwrap_or(high_watermark));
        UploadableRecords {
            end,
            bytes: state.bytes_from(from).saturating_sub(state.bytes_from(end)),
            ends_segment: state.segments_from(from).next().is_some_and(|it| it.closed && it.end <= end),
        }
    }

    /// Estimates the size of the batches from `from` on.
    pub fn bytes_from(&self, from: Offset) -> u64 {
        self.lock().bytes_from(from)
    }

    /// Returns a lower bound of [`bytes_from`](Self::bytes_from). Retention must not delete records because of a
    /// guess.
    pub fn known_bytes_from(&self, from: Offset) -> u64 {
        let state = self.lock();
        let known = |segment: &Segment| match &state.append_state {
            _ if from <= segment.base => segment.bytes,
            Some(append_state) if !segment.closed => {
                let indexed = append_state.index.after_offset(from.plus(-1));
                indexed.map_or(0, |(position, _)| segment.bytes.saturating_sub(position))
            }
            _ => 0,
        };
        state.segments_from(from).map(known).sum()
    }

    /// Returns the closed segments from `from` on. One that begins earlier counts with no bytes.
    pub fn extents(&self, from: Offset, wall_ms: i64) -> Vec<Extent> {
        let state = self.lock();
        let ages = Ages::at(wall_ms, &self.shared);
        let extent = |segment: &Segment| Extent {
            end: segment.end,
            bytes: state.rest_of(segment, from).unwrap_or(0),
            age_time_ms: ages.time_of(segment),
        };
        state.segments_from(from).filter(|segment| segment.closed).map(extent).collect()
    }

    /// Closes the active segment if all its records are older than `retention_ms`.
    pub fn close_if_expired(&self, retention_ms: i64, wall_ms: i64) {
        let mut state = self.lock();
        let ages = Ages::at(wall_ms, &self.shared);
        let has_expired = state.active().is_some_and(|it| it.bytes > 0 && ages.of(it) > retention_ms);
        if has_expired && state.usable().is_ok() {
            state.close_active(&self.shared, self.topic_partition());
        }
    }

    /// Returns the time from which retention counts the age of these records, whose largest timestamp is
    /// given. `None`: it is that of an append which has not been dated yet.
    pub fn age_time_ms(&self, offsets: Range<Offset>, max_timestamp: i64, wall_ms: i64) -> Option<i64> {
        let state = self.lock();
        let ages = Ages::at(wall_ms, &self.shared);
        let segments = state.segments_from(offsets.start).take_while(|segment| segment.base < offsets.end);
        let newest_ms = segments.map(|segment| ages.time_of(&Segment { max_timestamp, ..*segment })).max();
        newest_ms.filter(|at_ms| *at_ms != TIME_UNKNOWN)
    }

    /// Returns the leader epochs of these records, each with its first offset among them.
    pub fn epochs_in(&self, offsets: Range<Offset>) -> Vec<(LeaderEpoch, Offset)> {
        let epochs = &self.lock().epochs;
        let at = |offset| Some((epochs.at(offset).filter(|_| offset < offsets.end)?, offset));
        std::iter::successors(at(offsets.start), |(epoch, _)| at(epochs.start_above(*epoch)?)).collect()
    }

    /// Returns the bounds for deletions. `wall_ms` is the wall clock; while it is not known, every append is
    /// recent.
    pub fn deletion_bounds(&self, wall_ms: i64) -> DeletionBounds {
        let state = self.lock();
        let wall_ms = self.shared.time(wall_ms);
        let within = |window_ms| {
            let recent = state.segments.iter().find(|it| age_ms(wall_ms, it.newest_append_ms) <= window_ms);
            recent.map_or(state.end, |segment| segment.base)
        };
        let repeatable = match &state.append_state {
            Some(append_state) => append_state.producers.first_repeatable(state.start).unwrap_or(state.end),
            None => state.start,
        };
        DeletionBounds {
            removal: state.removal_bound(),
            keys: state.config.dedup.as_ref().map_or(state.end, |dedup| within(dedup.window_ms)),
            retries: repeatable.max(within(RETRY_MS)),
        }
    }
}

impl LogState {
    fn segments_from(&self, from: Offset) -> impl Iterator<Item = &Segment> {
        self.segments.range(self.segments.partition_point(|segment| segment.end <= from)..)
    }

    fn bytes_from(&self, from: Offset) -> u64 {
        let by_offsets = |segment: &Segment| {
            let span = |start: Offset| u128::from(segment.end.get().abs_diff(start.get()));
            (u128::from(segment.bytes) * span(from) / span(segment.base)) as u64
        };
        self.segments_from(from).map(|it| self.rest_of(it, from).unwrap_or_else(|| by_offsets(it))).sum()
    }

    /// Returns a segment's bytes from `from` on, which is below its end, as exactly as its index tells them.
    /// `None`: the index is needed, and not in memory.
    fn rest_of(&self, segment: &Segment, from: Offset) -> Option<u64> {
        match &self.append_state {
            _ if from <= segment.base => Some(segment.bytes),
            Some(append_state) if !segment.closed => {
                Some(segment.bytes.saturating_sub(append_state.index.before_offset(from).0))
            }
            _ => None,
        }
    }
}
