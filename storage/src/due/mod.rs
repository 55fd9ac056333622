//! Finds the delayed records of a log (`delivery.delay.max.ms`) in the order of their delivery times.
//!
//! Every replica copies the times from its records into a [`mod@file`] beside each segment, in the
//! background. Appends do nothing for it, and no time stays in memory. A search reads a file as far as it is
//! intact and matches the log, and the records from there on. So the files affect only the speed of a search, never its
//! result.

mod file;

use crate::disk::{DiskFile, OpenMode};
use crate::error::ReadError;
use crate::log::{ATTEMPTS, DECOMPRESSED_MAX, LogState, PartitionLog, kept_changing};
use crate::segment::{Segment, due_name, log_dir};
use file::Chunk;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::sync::Arc;
use strandline_record::{BatchIter, DecodeLimits, Offset, decode_verified_batch};

/// Bytes of batches that are read at once.
const READ_BYTES: usize = 1 << 20;
/// Decompressed bytes after which a chunk ends.
const DECODED_BYTES: usize = 8 << 20;
/// Growth of the active segment that is worth a chunk. Smaller chunks would slow the search down.
const UNSAVED_BYTES: u64 = 128 << 10;

/// The result of [`PartitionLog::due_after`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DueScan {
    /// Delivery time in ms and offset of the earliest matching records, sorted.
    pub earliest: Vec<(i64, Offset)>,
    /// Number of all matching records.
    pub count: u64,
    /// The lowest offset of all matching records.
    pub lowest_offset: Option<Offset>,
}

/// How far the files of a log are known to be complete. The default makes the next saves check all of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SavedTimes {
    end: Offset,
    /// Number of the segment with the last chunk, and the position after that chunk in its file.
    number: u64,
    position: u64,
    /// Size that this segment must have for the next chunk, unless it is closed.
    resume_bytes: u64,
}

/// Returns the end of the chunk at `position` in a file of delivery times, if it is intact.
pub(crate) fn end_of_intact_times(file: &dyn DiskFile, position: u64) -> Option<u64> {
    Chunk::read(file, position).filter(|chunk| chunk.read_entries(file).is_some()).map(|it| it.entries.end)
}

/// A search in progress. It holds at most twice its limit.
struct Search {
    after: (i64, Offset),
    limit: usize,
    /// At least `limit` of the records found are earlier than this.
    cutoff: (i64, Offset),
    found: DueScan,
}

impl Search {
    fn add(&mut self, entries: &[(i64, Offset)], offsets: Range<Offset>) {
        for &entry in entries.iter().filter(|entry| **entry > self.after && offsets.contains(&entry.1)) {
            self.found.count += 1;
            self.found.lowest_offset.get_or_insert(entry.1);
            if entry < self.cutoff {
                self.found.earliest.push(entry);
                if self.found.earliest.len() >= self.limit.saturating_mul(2) {
                    self.cutoff = *self.found.earliest.select_nth_unstable(self.limit).1;
                    self.found.earliest.truncate(self.limit);
                }
            }
        }
    }

    fn finish(mut self) -> DueScan {
        self.found.earliest.sort_unstable();
        self.found.earliest.truncate(self.limit);
        self.found.earliest.shrink_to_fit();
        self.found
    }
}

impl PartitionLog {
    /// Finds the records in `offsets` whose (delivery time, offset) is greater than `after`, and returns the
    /// `limit` earliest. Aborted records are included, and offsets outside the log are ignored. A topic
    /// without delays has no such records. Blocks while it reads.
    ///
    /// # Errors
    /// If the log is deleted or damaged, or records that are needed cannot be read.
    pub fn due_after(
        self: &Arc<Self>,
        after: (i64, Offset),
        offsets: Range<Offset>,
        limit: usize,
    ) -> Result<DueScan, ReadError> {
        for _ in 0..ATTEMPTS {
            let state = self.lock();
            state.usable()?;
            let offsets = offsets.start.max(state.start)..offsets.end;
            if state.config.delay_max_ms <= 0 || offsets.is_empty() {
                return Ok(DueScan::default());
            }
            let overlaps = |segment: &&Segment| segment.end > offsets.start && segment.base < offsets.end;
            let segments: Vec<Segment> = state.segments.iter().filter(overlaps).copied().collect();
            let truncations = state.truncations;
            drop(state);
            let cutoff = (i64::MAX, Offset::ZERO);
            let mut search = Search { after, limit, cutoff, found: DueScan::default() };
            match segments.iter().try_for_each(|segment| self.search_times(segment, &offsets, &mut search)) {
                _ if self.truncations() != truncations => {}
                Err(ReadError::OutOfRange { .. }) => {}
                searched => return searched.map(|()| search.finish()),
            }
        }
        Err(kept_changing())
    }

    fn search_times(
        self: &Arc<Self>,
        segment: &Segment,
        offsets: &Range<Offset>,
        search: &mut Search,
    ) -> Result<(), ReadError> {
        let mut next = offsets.start.max(segment.base);
        let end = offsets.end.min(segment.end);
        let saved_end = self.lock().saved_times.end;
        if let Ok(file) = self.open_times(segment, OpenMode::Read) {
            let mut position = 0;
            while next < end
                && let Some(chunk) = self.matching_chunk(&*file, position, segment, next)
            {
                if chunk.offsets.end > next && chunk.latest_ms >= search.after.0 {
                    let Some(entries) = chunk.read_entries(&*file) else { break };
                    search.add(&entries, next..end);
                }
                (next, position) = (next.max(chunk.offsets.end), chunk.entries.end);
            }
        }
        if next < end.min(saved_end) {
            self.lock().check_times_from(next);
        }
        while next < end {
            let (entries, to) = self.read_times(next..segment.end)?;
            search.add(&entries, next..end);
            next = to;
        }
        Ok(())
    }

    /// Whether [`save_due_times`](Self::save_due_times) has work to do.
    pub fn has_unsaved_due_times(&self) -> bool {
        self.lock().unsaved_times().is_some()
    }

    /// Saves the delivery times of about a MiB of records, or finds that their file has them. Call it every
    /// second or so, from one task, until it returns `false`.
    ///
    /// # Errors
    /// If the records cannot be read or the file cannot be written. Searches then read the records.
    pub fn save_due_times(self: &Arc<Self>) -> Result<bool, ReadError> {
        let state = self.lock();
        let Some((segment, offsets)) = state.unsaved_times() else { return Ok(false) };
        let before = state.saved_times;
        let truncations = state.truncations;
        drop(state);
        let failed = |error: io::Error| ReadError::Failed(error.to_string());
        let file = self.open_times(&segment, OpenMode::ReadWriteCreate).map_err(failed)?;
        let position = if before.number == segment.number { before.position } else { 0 };
        let chunk = self.matching_chunk(&*file, position, &segment, offsets.start);
        let (end, position) = match chunk.filter(|chunk| chunk.read_entries(&*file).is_some()) {
            Some(chunk) => (chunk.offsets.end.max(offsets.start), chunk.entries.end),
            None => {
                let (entries, end) = self.read_times(offsets.clone())?;
                let epoch = self.epoch_at(end.plus(-1)).filter(|_| self.truncations() == truncations);
                let Some(epoch) = epoch else { return Ok(false) };
                let bytes = file::encode(offsets.start..end, epoch, &entries);
                // The reserve of a full disk is for the journal, not for a cache.
                self.shared.admit(bytes.len()).map_err(|error| ReadError::Failed(error.to_string()))?;
                file.write_all_at(&[IoSlice::new(&bytes)], position).map_err(failed)?;
                (end, position + bytes.len() as u64)
            }
        };
        let mut state = self.lock();
        if (state.saved_times, state.truncations) == (before, truncations) {
            let resume_bytes = if end < segment.end { 0 } else { segment.bytes + UNSAVED_BYTES };
            state.saved_times = SavedTimes { end, number: segment.number, position, resume_bytes };
        }
        // Records that arrived meanwhile wait for the next time, so that a busy log does not delay others.
        Ok(end < offsets.end || segment.closed)
    }

    fn open_times(&self, segment: &Segment, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let dir = log_dir(&self.shared.root, self.topic_partition());
        self.shared.disk.open_without_spares(&dir.join(due_name(segment.base, segment.number)), mode)
    }

    /// Reads the header at `position`, if its chunk leaves no gap after `next` and the log still has its last
    /// record. Offset and leader epoch identify a record and all before it.
    fn matching_chunk(
        &self,
        file: &dyn DiskFile,
        position: u64,
        segment: &Segment,
        next: Offset,
    ) -> Option<Chunk> {
        Chunk::read(file, position).filter(|chunk| {
            let Range { start, end } = chunk.offsets;
            let is_in_log = || end <= segment.end && self.epoch_at(end.plus(-1)) == Some(chunk.epoch);
            start <= next && (end <= next || is_in_log())
        })
    }

    /// Reads the first batches of `offsets`, which end with a batch. Returns their times and where they end.
    fn read_times(
        self: &Arc<Self>,
        offsets: Range<Offset>,
    ) -> Result<(Vec<(i64, Offset)>, Offset), ReadError> {
        let bytes = self.read(offsets.start, READ_BYTES, true, offsets.end)?.bytes;
        let limits = DecodeLimits { max_decompressed_bytes: DECOMPRESSED_MAX };
        let mut entries = Vec::new();
        let mut end = None;
        let mut decoded_bytes = 0;
        for (header, batch) in BatchIter::new(&bytes).map_while(Result::ok) {
            end = Some(header.next_offset());
            // No consumer can read such a batch either.
            let Ok(decoded) = decode_verified_batch(bytes.slice_ref(batch), limits) else { continue };
            entries.extend(
                decoded.scan().filter_map(|record| Some((record.deliver_at().ok()??, record.offset))),
            );
            decoded_bytes += decoded.records_bytes();
            if decoded_bytes >= DECODED_BYTES {
                break;
            }
        }
        Ok((entries, end.ok_or_else(kept_changing)?))
    }
}

impl LogState {
    /// Makes the next saves check the files again, from the segment of `offset` on.
    pub(crate) fn check_times_from(&mut self, offset: Offset) {
        if offset < self.saved_times.end {
            let segment = self.segments.iter().rfind(|segment| segment.base <= offset);
            let end = segment.map_or(Offset::ZERO, |segment| segment.base);
            self.saved_times = SavedTimes { end, ..SavedTimes::default() };
        }
    }

    /// Returns the next records whose times are to be saved. Only flushed records count: after a power loss
    /// the others may be replaced in the same segment.
    fn unsaved_times(&self) -> Option<(Segment, Range<Offset>)> {
        if self.config.delay_max_ms <= 0 || self.usable().is_err() {
            return None;
        }
        let saved = self.saved_times;
        let mut from = self.saved_times.end.max(self.start);
        // A file has no gaps, so the rest of a segment waits for the repair of its damaged range.
        while self.damage.after(from).first().is_some_and(|range| range.from.offset <= from) {
            from = self.segment_of(from)?.end;
        }
        let segment = self.segments.get(self.segments.partition_point(|segment| segment.end <= from))?;
        let resume_bytes = if saved.number == segment.number { saved.resume_bytes } else { 0 };
        let offsets = from..segment.end.min(self.flushed);
        (!offsets.is_empty() && (segment.closed || segment.bytes >= resume_bytes))
            .then_some((*segment, offsets))
    }
}
