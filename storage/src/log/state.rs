//! The state of a log that appending, reading and recovery share: its files, the state derived from them, and
//! writing batches. Everything in `impl LogState` runs under the log's lock.

use super::{AppendState, LogState};
use crate::damage::{Boundary, LogSnapshot, SegmentPart};
use crate::disk::{BLOCK, DiskFile, OpenMode, is_device_error, is_transient};
use crate::file_numbers;
use crate::index::{self, SparseIndex};
use crate::producers::Producers;
use crate::segment::{Segment, index_name, log_dir, segment_name};
use crate::shared::{Garbage, StoreState};
use crate::time::age_ms;
use bytes::Bytes;
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use strandline_record::{BatchHeader, Offset, TopicPartition};

/// Treatment of the bytes in a file that exists already when a segment begins in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExistingBytes {
    Drop,
    Keep,
}

/// Low-level error that callers convert to their own.
#[derive(Debug)]
pub(crate) enum StorageFault {
    /// The bytes from this offset on are not what was written.
    Damaged(Offset),
    /// The bytes from this offset on cannot be read now; nothing was changed. If that lasts, they are damaged.
    Unreadable(Offset, io::Error),
    /// The disk is full; nothing was changed.
    Full,
    /// A write failed, or there is another permanent error.
    Io(io::Error),
}

impl From<io::Error> for StorageFault {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => StorageFault::Full,
            _ => StorageFault::Io(error),
        }
    }
}

pub(crate) fn segment_path(shared: &StoreState, tp: TopicPartition, segment: &Segment) -> PathBuf {
    log_dir(&shared.root, tp).join(segment_name(segment.base, segment.number))
}

pub(crate) fn index_path(shared: &StoreState, tp: TopicPartition, segment: &Segment) -> PathBuf {
    log_dir(&shared.root, tp).join(index_name(segment.base, segment.number))
}

/// Opens the file of a segment for reading and writing.
pub(crate) fn open_segment(
    shared: &StoreState,
    tp: TopicPartition,
    segment: &Segment,
) -> io::Result<Arc<dyn DiskFile>> {
    let path = || segment_path(shared, tp, segment);
    shared.files.get(&*shared.disk, (tp, segment.number), path, OpenMode::ReadWrite)
}

/// Classifies the error of a read from `offset` on, in a file that must exist.
pub(crate) fn read_fault(shared: &StoreState, error: io::Error, offset: Offset) -> StorageFault {
    match error.kind() {
        io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidData => StorageFault::Damaged(offset),
        io::ErrorKind::NotFound if shared.has_logs() => StorageFault::Damaged(offset),
        // The volume with the logs is no longer mounted.
        io::ErrorKind::NotFound => StorageFault::Unreadable(offset, error),
        _ if is_transient(&error) => StorageFault::Unreadable(offset, error),
        _ => StorageFault::Io(error),
    }
}

/// Returns the reason if a write at `position` failed because the beginning of its page cannot be read. The system
/// reads that first, and has written nothing.
pub(crate) fn unreadable_page(file: &dyn DiskFile, position: u64, failure: &io::Error) -> Option<io::Error> {
    let before = position % BLOCK as u64;
    if before == 0 || !is_device_error(failure) {
        return None;
    }
    let read = file.read_exact_at(&mut vec![0; before as usize], position - before);
    read.err().filter(is_device_error)
}

/// Returns the index of a closed segment, read from its file or rebuilt from the segment.
pub(crate) fn closed_index(
    shared: &StoreState,
    snapshot: &LogSnapshot,
    segment: &Segment,
) -> Result<Arc<SparseIndex>, StorageFault> {
    let tp = snapshot.tp;
    let interval_bytes = snapshot.index_interval_bytes;
    if let Some(index) = shared.indexes.get((tp, segment.number)) {
        return Ok(index);
    }
    let path = index_path(shared, tp, segment);
    let found = index::read(&*shared.disk, &path, segment).map(|file| (file.index, file.end));
    let (mut index, end) =
        found.unwrap_or_else(|| (SparseIndex::new(segment.base, interval_bytes), segment.base));
    if index.covered() < segment.bytes {
        let mut is_whole = snapshot.damage.of(segment).is_empty();
        snapshot.walk(shared, *segment).run((index.covered(), end).into(), |part| {
            match part {
                SegmentPart::Batch(header, _) => index.append(header),
                SegmentPart::Damaged(range) => {
                    index.skip_to(range.to.position);
                    is_whole = false;
                }
            }
            ControlFlow::Continue(())
        })?;
        if is_whole {
            store_index(shared, tp, segment, &index, None);
        }
    }
    let index = Arc::new(index);
    shared.indexes.put((tp, segment.number), index.clone());
    Ok(index)
}

/// Writes the index of a closed segment. That only saves work next time, so an error is not passed on.
pub(crate) fn store_index(
    shared: &StoreState,
    tp: TopicPartition,
    segment: &Segment,
    index: &SparseIndex,
    producers: Option<&Producers>,
) {
    if let Err(error) =
        index::write(&*shared.disk, &index_path(shared, tp, segment), segment, index, producers)
    {
        tracing::warn!(log = %tp, %error, "cannot write the index of a segment");
    }
}

/// Builds the state that [`LogState::load`] needs from these segments, the first ones of `snapshot`. Takes no lock.
///
/// Closed segments that may have transactions get a new index file, which their readers need, unless a damaged range
/// was skipped.
pub(crate) fn build_append_state(
    shared: &StoreState,
    snapshot: &LogSnapshot,
    segments: &VecDeque<Segment>,
) -> Result<AppendState, StorageFault> {
    let tp = snapshot.tp;
    let interval = snapshot.index_interval_bytes;
    let bounds = snapshot.transactions;
    let end = segments.back().map_or(snapshot.end, |last| last.end);
    let mut skipped = Vec::new();
    let mut producers = Producers::default();
    let mut index = SparseIndex::new(end, interval);
    // Position from which the batches must be scanned.
    let mut at = 0;
    let mut position = 0;
    let mut from = segments.front().map_or(end, |s| s.base);
    // An index knows the transactions that were open when it was written. Compaction may since have removed their markers
    // from a later segment, so the scan of such a segment must begin before the first transaction.
    let mut scans_compacted = false;
    for (n, segment) in segments.iter().enumerate().rev() {
        if scans_compacted && bounds.begin_below(segment.end) {
            continue;
        }
        scans_compacted |=
            file_numbers::is_compacted(segment.number) && segment.base < snapshot.damage.purged_to;
        let Some(file) = index::read(&*shared.disk, &index_path(shared, tp, segment), segment) else {
            continue;
        };
        let Some(found) = file.producers else { continue };
        (at, position, from) = (n, file.index.covered(), file.end);
        producers = found;
        // Restores the order by idle time, so that the batches scanned below can replace the producers idle
        // for longest.
        producers.resume(0);
        index = file.index;
        break;
    }
    producers.transactions.decide_to(bounds.decided_to);
    for segment in segments.iter().skip(at) {
        let transactional = bounds.begin_below(segment.end);
        if position == 0 {
            index = SparseIndex::new(segment.base, interval);
            producers.transactions.clear_aborted();
        }
        if position < segment.bytes {
            snapshot.walk(shared, *segment).run(Boundary { offset: from, position }, |part| {
                match part {
                    SegmentPart::Batch(header, batch) => {
                        producers.append(header, segment.newest_append_ms);
                        if bounds.begin_below(header.next_offset()) {
                            producers.transactions.append(header, batch);
                        }
                        index.append(header);
                    }
                    SegmentPart::Damaged(range) => {
                        index.skip_to(range.to.position);
                        producers.allow_gaps_below(range.to.offset);
                        if range.to.offset > snapshot.start {
                            producers.transactions.skip(&range, &mut skipped);
                        }
                    }
                }
                ControlFlow::Continue(())
            })?;
            if (transactional || !snapshot.damage.of(segment).is_empty())
                && segment.closed
                && skipped.is_empty()
            {
                store_index(shared, tp, segment, &index, Some(&producers));
            }
        }
        (position, from) = (0, segment.end);
    }
    if segments.back().is_some_and(|last| last.closed) {
        index = SparseIndex::new(end, interval);
    }
    producers.resume(shared.uptime_ms());
    Ok(AppendState { index, producers, skipped })
}

impl LogState {
    pub fn active(&self) -> Option<&Segment> {
        self.segments.back().filter(|segment| !segment.closed)
    }

    /// Makes the producers' state and the active segment's index available, from the newest usable index file
    /// and the batches after it.
    pub fn load(
        &mut self,
        shared: &StoreState,
        tp: TopicPartition,
    ) -> Result<&mut AppendState, StorageFault> {
        if self.append_state.is_none() {
            let snapshot = self.snapshot(tp);
            let built = build_append_state(shared, &snapshot, &snapshot.segments)
                .map(|append_state| self.append_state = Some(append_state));
            self.note_findings(shared, tp, &snapshot);
            built?;
        }
        let append_state = self.append_state.as_mut().expect("it was just set");
        append_state.producers.allow_gaps_below(self.damage.lost_to);
        append_state.producers.set_uptime(shared.uptime_ms());
        append_state.producers.count_evicted(&shared.evicted_producers);
        append_state.producers.transactions.decide_to(self.transactions.decided_to);
        Ok(append_state)
    }

    /// Writes the index file of the active segment, if the segment has grown since the last time.
    pub fn save_index(&mut self, shared: &StoreState, tp: TopicPartition) {
        if self.append_state.as_ref().is_some_and(|append_state| !append_state.skipped.is_empty()) {
            return self.save_index_without_producers(shared, tp);
        }
        let Some(segment) = self.segments.back().filter(|s| !s.closed && s.bytes > 0).copied() else {
            return;
        };
        let Some(append_state) = self.append_state.as_ref().filter(|_| self.indexed < segment.bytes) else {
            return;
        };
        let path = index_path(shared, tp, &segment);
        match index::write(&*shared.disk, &path, &segment, &append_state.index, Some(&append_state.producers))
        {
            Ok(()) => self.indexed = segment.bytes,
            // The index can be rebuilt.
            Err(error) => tracing::warn!(log = %tp, %error, "cannot write the index of a segment"),
        }
    }

    /// Keeps the boundaries of the active segment's batches while the state of the producers is incomplete. A segment with a
    /// damaged range keeps its older index file, whose state is whole.
    fn save_index_without_producers(&mut self, shared: &StoreState, tp: TopicPartition) {
        if let (Some(active), Some(append_state)) = (self.active().copied(), &self.append_state)
            && self.indexed < active.bytes
            && append_state.skipped.iter().all(|range| range.offsets.end <= active.base)
        {
            store_index(shared, tp, &active, &append_state.index, None);
            self.indexed = active.bytes;
        }
    }

    /// Closes the active segment: it accepts no more appends.
    pub fn close_active(&mut self, shared: &StoreState, tp: TopicPartition) {
        self.save_index(shared, tp);
        if let Some(segment) = self.segments.back_mut().filter(|segment| !segment.closed) {
            segment.closed = true;
            if let Some(append_state) = &mut self.append_state {
                let index = std::mem::replace(&mut append_state.index, SparseIndex::new(segment.end, 0));
                if index.covered() == segment.bytes {
                    shared.indexes.put((tp, segment.number), Arc::new(index));
                }
                if self.transactions.begin_below(segment.end) {
                    let listed = append_state
                        .producers
                        .transactions
                        .of_segment(segment.end, append_state.skipped.clone());
                    shared.aborted.put((tp, segment.number), Arc::new(listed));
                }
            }
        }
        if self.segments.back().is_some_and(|segment| segment.bytes == 0) {
            self.drop_segment_at(shared, tp, self.segments.len() - 1);
        }
    }

    /// Removes a segment from the log. Its file is removed once no checkpoint lists it.
    pub fn drop_segment_at(&mut self, shared: &StoreState, tp: TopicPartition, at: usize) {
        let segment = self.segments.remove(at).expect("the caller knows the segment");
        self.dirty.remove(&segment.number);
        self.damage.ranges.retain(|range| range.number != segment.number);
        shared.files.forget(&(tp, segment.number));
        shared.forget_indexes((tp, segment.number));
        shared.discard(Garbage::Segment { tp, base: segment.base, number: segment.number });
    }

    /// Returns the number for the next file that compaction writes.
    pub fn take_compacted_number(&mut self) -> u64 {
        assert!(file_numbers::is_compacted(self.next_compacted), "compacted files have their own numbers");
        let next = file_numbers::after(self.next_compacted);
        std::mem::replace(&mut self.next_compacted, next)
    }

    /// Returns a number from which on neither appends nor compaction have used any.
    pub fn numbers_end(&self) -> u64 {
        self.next_number.max(file_numbers::appended_beside(self.next_compacted))
    }

    /// Replaces the adjacent segments `old` by `new`, which covers their offsets and whose bytes are durable.
    /// `false`: the log no longer holds the old ones unchanged.
    pub fn replace_segments(
        &mut self,
        shared: &StoreState,
        tp: TopicPartition,
        old: &[Segment],
        new: Segment,
    ) -> bool {
        let Some(at) = self.segments.iter().position(|segment| segment.number == old[0].number) else {
            return false;
        };
        if !self.segments.iter().skip(at).take(old.len()).eq(old) {
            return false;
        }
        old.iter().for_each(|_| self.drop_segment_at(shared, tp, at));
        self.segments.insert(at, new);
        self.next_replacement = self.next_replacement.max(file_numbers::after(new.number));
        self.cache.drop_below(&shared.cache, new.end);
        self.new_names = true;
        true
    }

    fn must_roll(&self, tp: TopicPartition, bytes: u64, end: Offset, wall_ms: i64) -> bool {
        let Some(active) = self.active() else { return true };
        active.bytes > 0
            && (active.bytes + bytes > self.config.segment_bytes
                || end.get() - active.base.get() > i64::from(i32::MAX)
                || self
                    .append_state
                    .as_ref()
                    .is_some_and(|append_state| append_state.producers.transactions.aborted().is_full())
                || age_ms(wall_ms, active.first_append_ms) >= self.config.roll_ms(tp, active.base))
    }

    /// Starts a new active segment.
    pub fn begin_segment(
        &mut self,
        shared: &StoreState,
        tp: TopicPartition,
        base: Offset,
        wall_ms: i64,
        left: ExistingBytes,
    ) -> Result<Arc<dyn DiskFile>, StorageFault> {
        self.close_active(shared, tp);
        let segment = Segment::new(base, self.next_number, wall_ms);
        let path = || segment_path(shared, tp, &segment);
        let create = || {
            let key = (tp, segment.number);
            shared.files.get_to_write(&*shared.disk, key, path, OpenMode::ReadWriteCreate, 0)
        };
        let file = match create() {
            // This is the log's first segment, or the directory was lost, and the segments that it held are
            // damaged.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                if !shared.has_logs() {
                    // The volume is no longer mounted, and the file would be on the disk below it.
                    return Err(StorageFault::Unreadable(self.end, error));
                }
                shared.disk.create_dir_all(&log_dir(&shared.root, tp))?;
                create()?
            }
            created => created?,
        };
        self.next_number = file_numbers::after(self.next_number);
        self.new_names = true;
        self.indexed = 0;
        self.segments.push_back(segment);
        // The file is left over from before a crash, and its batches are being replayed now.
        if left == ExistingBytes::Drop && !file.is_empty()? {
            file.set_len(0)?;
        }
        if let Some(append_state) = &mut self.append_state {
            append_state.index = SparseIndex::new(base, self.config.index_interval_bytes);
            append_state.producers.transactions.clear_aborted();
        }
        Ok(file)
    }

    /// Writes whole batches that continue the log to the active segment. After an error the log is unchanged,
    /// except that the segment is closed: the remains of the failed write must not be overwritten. Returns the file.
    pub fn write(
        &mut self,
        shared: &StoreState,
        tp: TopicPartition,
        bytes: &Bytes,
        headers: &[BatchHeader],
        wall_ms: i64,
    ) -> Result<Arc<dyn DiskFile>, StorageFault> {
        let first = headers[0];
        let last = headers[headers.len() - 1];
        self.load(shared, tp)?;
        let roll = self.must_roll(tp, bytes.len() as u64, last.next_offset(), wall_ms);
        let file = if roll {
            self.begin_segment(shared, tp, first.base_offset(), wall_ms, ExistingBytes::Drop)
        } else {
            let active = *self.active().expect("it need not be rolled");
            // A missing file is reported as damage, because it would also be missing after a restart.
            let start = self.start;
            let path = || segment_path(shared, tp, &active);
            let key = (tp, active.number);
            let file = shared.files.get_to_write(&*shared.disk, key, path, OpenMode::ReadWrite, active.bytes);
            file.map_err(|error| read_fault(shared, error, active.base.max(start)))
        };
        let written = file.and_then(|file| {
            let position = self.active().expect("it was just opened").bytes;
            let written = file.write_all_at(&[IoSlice::new(bytes)], position);
            written.map_err(|error| match unreadable_page(&*file, position, &error) {
                Some(unreadable) => StorageFault::Unreadable(self.last_indexed(), unreadable),
                None => error.into(),
            })?;
            Ok(file)
        });
        let file = match written {
            Ok(file) => file,
            Err(fault) => {
                self.close_active(shared, tp);
                let StorageFault::Damaged(from) = fault else { return Err(fault) };
                // The file is missing, and the log continues in a new one.
                self.locate(shared, tp, from, false)?;
                return self.write(shared, tp, bytes, headers, wall_ms);
            }
        };
        let mut at = 0;
        for header in headers {
            self.record_batch(header, wall_ms);
            if let Some(append_state) = &mut self.append_state {
                append_state.producers.transactions.append(header, &bytes[at..]);
            }
            at += header.size_in_bytes();
        }
        Ok(file)
    }

    /// Base offset of a batch near the log end.
    fn last_indexed(&self) -> Offset {
        self.append_state
            .as_ref()
            .map_or(self.start, |append_state| append_state.index.before_offset(self.end).1.max(self.start))
    }

    /// Records a batch that continues the log and is now at the end of the active segment.
    pub fn record_batch(&mut self, header: &BatchHeader, wall_ms: i64) {
        let segment = self.segments.back_mut().expect("it holds the batch");
        segment.append(header, wall_ms);
        self.dirty.insert(segment.number);
        if let Some(append_state) = &mut self.append_state {
            append_state.index.append(header);
            append_state.producers.append(header, wall_ms);
        }
        self.damage.appended(header);
        if header.is_transactional() {
            self.transactions.first.get_or_insert(header.base_offset());
        }
        let sound = self.epochs.assign(header.leader_epoch(), header.base_offset().max(self.start));
        assert!(sound, "the caller has checked that epochs do not decrease");
        self.end = header.next_offset();
    }
}
