//! Replaces segments by new files with their intact batches, and with other batches in the place of damaged ranges.
//!
//! The swap is that of [`crate::compaction`]: the new file is synced, has a number from compaction's range, and is
//! durable with the next checkpoint, which also covers every journal entry that names the old file. A crash before that
//! finds the old segment, and [repairs it from the new file](super::unlisted).

use super::gaps::GapPlaces;
use super::loss::fillers;
use super::resync::read_remains;
use super::{Boundary, Damage, DamagedRange, LogSnapshot, SegmentPart};
use crate::checkpoint::orphaned_dir;
use crate::disk::{DiskFile, OpenMode};
use crate::error::RepairError;
use crate::files::check_kept;
use crate::index::{self, IndexFile, SparseIndex};
use crate::log::{
    LogState, LogStatus, PartitionLog, StorageFault, index_path, open_segment, segment_path, store_index,
};
use crate::reclaim;
use crate::segment::{LOGS, Scanner, Segment, log_dir, log_dir_name, segment_name};
use crate::shared::StoreState;
use std::io::{self, IoSlice};
use std::ops::{ControlFlow, Range};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use strandline_record::{BatchHeader, Offset, ProducerId, TopicPartition};

/// Bytes that are written or copied at once.
const BUFFER_BYTES: usize = 256 << 10;

/// A file that the log does not list. It is removed when this is dropped, or else by the next start.
#[derive(Debug)]
struct DraftSegment {
    log: Arc<PartitionLog>,
    segment: Segment,
    /// `None` once it is synced.
    file: Option<Arc<dyn DiskFile>>,
    buffer: Vec<u8>,
    is_listed: bool,
}

impl DraftSegment {
    fn create(log: &Arc<PartitionLog>, like: Segment) -> Result<DraftSegment, RepairError> {
        let shared = &log.shared;
        let tp = log.topic_partition();
        let _directories = shared.directories.lock();
        let number = log.lock_for_repair()?.take_compacted_number();
        if shared.has_logs() {
            shared.disk.create_dir_all(&log_dir(&shared.root, tp))?;
        }
        let segment = Segment { number, bytes: 0, end: like.base, max_timestamp: -1, closed: true, ..like };
        let file = Some(shared.disk.open(&segment_path(shared, tp, &segment), OpenMode::CreateNew)?);
        Ok(DraftSegment { log: log.clone(), segment, file, buffer: Vec::new(), is_listed: false })
    }

    fn file(&self) -> &dyn DiskFile {
        self.file.as_deref().expect("a synced draft is not used again")
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), RepairError> {
        if self.buffer.len() >= BUFFER_BYTES {
            self.flush()?;
        }
        self.buffer.extend_from_slice(bytes);
        self.segment.bytes += bytes.len() as u64;
        Ok(())
    }

    fn flush(&mut self) -> Result<(), RepairError> {
        let bytes = self.buffer.len() as u64;
        let position = self.segment.bytes - bytes;
        check_room(&self.log.shared, bytes)?;
        self.file().write_all_at(&[IoSlice::new(&self.buffer)], position)?;
        // Otherwise the journal would wait for the sync of the whole file.
        self.log.check_sync(self.file().start_write_back(position, bytes))?;
        self.buffer.clear();
        Ok(())
    }

    fn sync(&mut self) -> Result<(), RepairError> {
        self.flush()?;
        let file = self.file.take().expect("a draft is synced once");
        self.buffer = Vec::new();
        self.log.check_sync(file.sync_data())?;
        self.log.check_sync(check_kept(&*file, 0..self.segment.bytes))
    }
}

impl Drop for DraftSegment {
    fn drop(&mut self) {
        let shared = &self.log.shared;
        let tp = self.log.topic_partition();
        self.file = None;
        if !self.is_listed && !shared.is_stopped() {
            let _ = reclaim::remove_file(shared, &segment_path(shared, tp, &self.segment));
            let _ = shared.disk.remove_file(&index_path(shared, tp, &self.segment));
        }
    }
}

fn check_room(shared: &StoreState, bytes: u64) -> Result<(), RepairError> {
    if reclaim::make_room(shared, bytes)? { Ok(()) } else { Err(RepairError::StorageFull) }
}

/// Consecutive batches for one damaged range, with their positions in the file of a [`Rewrite`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Patch {
    pub from: Boundary,
    pub to: Boundary,
}

impl Patch {
    pub fn bytes(&self) -> u64 {
        self.to.position - self.from.position
    }
}

/// The plan for replacing segments. The new batches wait in a file.
#[derive(Debug)]
pub(super) struct Rewrite {
    pub log: Arc<PartitionLog>,
    pub snapshot: LogSnapshot,
    /// Closed and adjacent.
    pub segments: Vec<Segment>,
    /// In the order of their offsets.
    pub patches: Vec<Patch>,
    /// The transactional batches of these producers at these offsets become fillers.
    pub removed: Vec<(ProducerId, Range<Offset>)>,
    /// The new batches may belong to other transactions than the log has listed, or have keys that it has compacted.
    pub changes_history: bool,
    /// See [`Damage::purged_to`]; of the new batches.
    pub purged_to: Offset,
    /// No record below this offset supersedes one of the new batches.
    pub compacted_to: Offset,
    /// The file with the batches of the patches.
    spool: Option<DraftSegment>,
}

/// A new segment.
struct Output {
    draft: DraftSegment,
    index: SparseIndex,
    damage: Damage,
    first_transactional: Option<Offset>,
}

impl Output {
    fn end(&self) -> Boundary {
        Boundary::end_of(&self.draft.segment)
    }

    fn put(&mut self, batch: &[u8]) -> Result<(), RepairError> {
        let header = BatchHeader::parse(batch).expect("it was checked, or built, just before");
        let segment = &mut self.draft.segment;
        assert_eq!(header.base_offset(), segment.end, "batches are contiguous");
        segment.end = header.next_offset();
        segment.max_timestamp = segment.max_timestamp.max(header.max_timestamp());
        if header.is_transactional() {
            self.first_transactional.get_or_insert(header.base_offset());
        }
        self.index.append(&header);
        self.damage.appended(&header);
        self.draft.write(batch)
    }

    fn put_fillers(&mut self, snapshot: &LogSnapshot, offsets: Range<Offset>) -> Result<(), RepairError> {
        for filler in fillers(snapshot, offsets) {
            self.put(&filler)?;
        }
        Ok(())
    }

    /// Copies a damaged range with its bytes, or with zeros if there is no old file.
    fn put_damaged_range(
        &mut self,
        old: Option<&dyn DiskFile>,
        range: DamagedRange,
    ) -> Result<(), RepairError> {
        let from = self.end();
        for position in (range.from.position..range.to.position).step_by(BUFFER_BYTES) {
            let len = (range.to.position - position).min(BUFFER_BYTES as u64);
            let bytes = match old {
                Some(old) => read_remains(old, position, len)?,
                None => vec![0; len as usize],
            };
            self.draft.write(&bytes)?;
        }
        self.draft.segment.end = range.to.offset;
        self.index.skip_to(self.draft.segment.bytes);
        self.damage.add(DamagedRange { number: self.draft.segment.number, from, to: self.end(), ..range });
        Ok(())
    }
}

impl Rewrite {
    pub fn new(log: &Arc<PartitionLog>, snapshot: LogSnapshot, segments: Vec<Segment>) -> Self {
        Rewrite {
            log: log.clone(),
            snapshot,
            segments,
            patches: Vec::new(),
            removed: Vec::new(),
            changes_history: false,
            purged_to: Offset::ZERO,
            compacted_to: Offset::ZERO,
            spool: None,
        }
    }

    /// Adds an intact batch that lies in `range`, after all that were added before.
    pub fn patch(&mut self, range: &DamagedRange, batch: &[u8]) -> Result<(), RepairError> {
        let header = BatchHeader::parse(batch).expect("it was checked, or built, just before");
        let offsets = header.base_offset()..header.next_offset();
        assert!(
            range.from.offset <= offsets.start && offsets.end <= range.to.offset,
            "a patch lies in its damaged range"
        );
        assert!(
            self.patches.last().is_none_or(|last| last.to.offset <= offsets.start),
            "patches are in the order of their offsets"
        );
        let spool = match &mut self.spool {
            Some(spool) => spool,
            None => self.spool.insert(DraftSegment::create(&self.log, self.segments[0])?),
        };
        let from = Boundary { offset: header.base_offset(), position: spool.segment.bytes };
        spool.write(batch)?;
        match self.patches.last_mut() {
            Some(last) if last.to == from && from.offset != range.from.offset => {
                last.to = from.after(&header)
            }
            _ => self.patches.push(Patch { from, to: from.after(&header) }),
        }
        Ok(())
    }

    pub fn patches_of(&self, range: &DamagedRange) -> &[Patch] {
        let at = |offset| self.patches.partition_point(|patch| patch.from.offset < offset);
        &self.patches[at(range.from.offset)..at(range.to.offset)]
    }

    /// Writes the new segments, and puts all of them into the log or none. With `keeps_old`, returns the directory that has
    /// copies of the old files.
    pub fn install(&mut self, keeps_old: bool) -> Result<Option<PathBuf>, RepairError> {
        if let Some(spool) = &mut self.spool {
            spool.flush()?;
        }
        check_room(&self.log.shared, self.segments.iter().map(|old| old.bytes).sum())?;
        let mut outputs = Vec::new();
        for old in &self.segments {
            outputs.push(self.write(old)?);
        }
        self.sync_directories()?;
        let kept = if keeps_old { keep_copies(&self.log, &self.segments)? } else { None };
        self.swap(&mut outputs)?;
        Ok(kept)
    }

    /// Makes the names of the new files durable.
    fn sync_directories(&self) -> Result<(), RepairError> {
        let shared = &self.log.shared;
        for dir in [log_dir(&shared.root, self.snapshot.tp), shared.root.join(LOGS)] {
            match shared.disk.sync_dir(&dir) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(RepairError::Changed),
                synced => self.log.check_sync(synced)?,
            }
        }
        Ok(())
    }

    /// Replaces the old segments in the log by `outputs`, unless the log has changed there.
    fn swap(&self, outputs: &mut [Output]) -> Result<(), RepairError> {
        assert!(
            outputs.iter().all(|new| new.draft.file.is_none()),
            "a file is synced before the log lists it"
        );
        let shared = &self.log.shared;
        let tp = self.snapshot.tp;
        let mut state = self.log.lock_for_repair()?;
        if state.truncations != self.snapshot.truncations {
            return Err(RepairError::Changed);
        }
        let mut listed = Vec::new();
        for old in &self.segments {
            match state.segment_of(old.base) {
                Some(segment) if segment.number == old.number => listed.push(segment),
                _ => return Err(RepairError::Changed),
            }
        }
        let from = listed[0].base;
        // A replica that has copied only compacted batches may see its first transaction here.
        let first = outputs.iter().find_map(|new| new.first_transactional);
        let has_earlier = first.is_some_and(|first| !state.transactions.begin_below(first.plus(1)));
        if has_earlier {
            state.transactions.first = first;
        }
        if self.changes_history || has_earlier {
            state.compacted_to = state.compacted_to.min(from.max(self.compacted_to));
            state.forget_transactions(shared, tp, from)?;
        }
        for (old, new) in listed.into_iter().zip(outputs) {
            let Segment { number, bytes, max_timestamp, .. } = new.draft.segment;
            let segment = Segment { number, bytes, max_timestamp, ..old };
            new.draft.is_listed = state.replace_segments(shared, tp, &[old], segment);
            assert!(new.draft.is_listed, "the old segment was just found");
            for range in &new.damage.ranges {
                state.damage.add(*range);
            }
            state.damage.lost_to = state.damage.lost_to.max(new.damage.lost_to);
            state.damage.purged_to = state.damage.purged_to.max(self.purged_to.min(old.end));
        }
        state.forget_incomplete_state(shared, tp, from);
        state.cache.gap = Default::default();
        state.check_invariants();
        self.log.publish_transactions(&state);
        self.log.update_suspects(&state);
        shared.request_checkpoint();
        Ok(())
    }

    pub fn read_index(&self, segment: &Segment) -> Option<IndexFile> {
        let shared = &self.log.shared;
        index::read(&*shared.disk, &index_path(shared, self.snapshot.tp, segment), segment)
    }

    /// Writes and syncs the replacement of one segment.
    fn write(&self, old: &Segment) -> Result<Output, RepairError> {
        let shared = &self.log.shared;
        let tp = self.snapshot.tp;
        let index = SparseIndex::new(old.base, self.snapshot.index_interval_bytes);
        let draft = DraftSegment::create(&self.log, *old)?;
        let mut output = Output { draft, index, damage: Damage::default(), first_transactional: None };
        let mut written = Ok(());
        let places = self.locate_gaps(old)?;
        let walked = self.snapshot.walk(shared, *old).run(Boundary::start_of(old), |part| {
            written = match part {
                SegmentPart::Batch(header, batch) => self.keep(&mut output, header, batch),
                SegmentPart::Damaged(range) => self.fill(&mut output, old, range, &places),
            };
            if written.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        if let Err(StorageFault::Unreadable(from, error)) = &walked {
            self.log.note_unreadable(&mut self.log.lock(), *from, error);
        }
        written?;
        walked?;
        let new = &mut output.draft.segment;
        assert_eq!(new.end, old.end, "a new segment covers the offsets of the old one");
        if !output.damage.ranges.is_empty() {
            new.max_timestamp = new.max_timestamp.max(old.max_timestamp);
        }
        output.draft.sync()?;
        let is_outdated = match self.snapshot.transactions.first {
            Some(first) => self.changes_history || output.first_transactional.is_some_and(|new| new < first),
            None => output.first_transactional.is_some(),
        };
        let producers = match self.read_index(old) {
            Some(file) if file.end == old.end && !is_outdated => file.producers,
            _ => None,
        };
        let index = std::mem::replace(&mut output.index, SparseIndex::new(old.base, 0));
        store_index(shared, tp, &output.draft.segment, &index, producers.as_ref());
        Ok(output)
    }

    /// Copies an intact batch of the old segment, unless its transaction is removed.
    fn keep(&self, output: &mut Output, header: &BatchHeader, batch: &[u8]) -> Result<(), RepairError> {
        let base = header.base_offset();
        if header.is_transactional()
            && let Some(stamp) = header.producer()
            && self.removed.iter().any(|(id, offsets)| *id == stamp.id && offsets.contains(&base))
        {
            return output.put_fillers(&self.snapshot, base..header.next_offset());
        }
        output.put(batch)
    }

    /// Writes the patches of a damaged range, and the gaps between them.
    fn fill(
        &self,
        output: &mut Output,
        old: &Segment,
        range: DamagedRange,
        places: &GapPlaces,
    ) -> Result<(), RepairError> {
        // A range that this walk has just found has no patches, and was not located.
        let is_new = self.snapshot.damage.of(old).iter().all(|known| known.to != range.to);
        if is_new {
            return self.salvage(output, old, range);
        }
        for patch in self.patches_of(&range) {
            let gap = places.gap(range, output.end().offset..patch.from.offset);
            self.salvage(output, old, gap)?;
            self.copy_patch(output, patch)?;
        }
        let gap = places.gap(range, output.end().offset..range.to.offset);
        self.salvage(output, old, gap)
    }

    /// Reads the batches of a patch back from the spool, and checks them again.
    fn copy_patch(&self, output: &mut Output, patch: &Patch) -> Result<(), RepairError> {
        let spool = self.spool.as_ref().expect("the spool holds the patch").file();
        let mut scanner =
            Scanner::new(spool, patch.from.position, patch.to.position, patch.from.offset, true);
        while let Some(scanned) = scanner.next_batch()? {
            match scanned {
                Ok((at, header)) if self.snapshot.has_epoch_of(&header) => {
                    output.put(scanner.batch_bytes(at, header.size_in_bytes()))?;
                }
                _ => return Err(RepairError::Failed("the disk has changed the fetched batches".to_owned())),
            }
        }
        Ok(())
    }

    /// Copies a part of a damaged range that no patch covers. Batches that turn out to be intact leave the range.
    fn salvage(&self, output: &mut Output, old: &Segment, gap: DamagedRange) -> Result<(), RepairError> {
        let DamagedRange { from, to, .. } = gap;
        if from.offset == to.offset || to.offset <= self.snapshot.start {
            return output.put_fillers(&self.snapshot, from.offset..to.offset);
        }
        if !from.precedes(to) {
            // A placeholder: these offsets have no bytes, and a damaged range needs at least one.
            let to = Boundary { offset: to.offset, position: from.position + 1 };
            return output.put_damaged_range(None, DamagedRange { to, ..gap });
        }
        let walk = self.snapshot.walk(&self.log.shared, *old).through_damaged_ranges();
        walk.between::<RepairError>(from, to, |part| {
            match part {
                SegmentPart::Batch(header, batch) => self.keep(output, header, batch)?,
                SegmentPart::Damaged(left) => output.put_damaged_range(walk.file(from.offset)?, left)?,
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(())
    }
}

impl LogState {
    /// Drops the lists of transactions of the segments from `from` on, so that they are built again.
    fn forget_transactions(
        &mut self,
        shared: &StoreState,
        tp: TopicPartition,
        from: Offset,
    ) -> io::Result<()> {
        if self.transactions.first.is_none() {
            return Ok(());
        }
        self.append_state = None;
        self.indexed = 0;
        for segment in self.segments.iter().filter(|segment| segment.base >= from) {
            shared.aborted.forget((tp, segment.number));
            match shared.disk.remove_file(&index_path(shared, tp, segment)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        // No checkpoint may list the new segments while a power loss can bring these files back.
        let synced = shared.disk.sync_dir(&log_dir(&shared.root, tp));
        if let Err(error) = &synced {
            shared.write_failed(tp, io::Error::other(error.to_string()));
        }
        synced
    }
}

impl PartitionLog {
    pub(super) fn lock_for_repair(&self) -> Result<crate::lock::MutexGuard<'_, LogState>, RepairError> {
        if self.shared.is_stopped() || self.shared.is_failed() {
            return Err(RepairError::Failed("the store has stopped writing".to_owned()));
        }
        let state = self.lock();
        if state.status == LogStatus::Open { Ok(state) } else { Err(RepairError::Changed) }
    }

    /// Passes on the result of a sync or a write-back. A failure ends the process.
    pub(super) fn check_sync<T>(&self, synced: io::Result<T>) -> Result<T, RepairError> {
        match synced {
            Ok(value) => Ok(value),
            Err(error) => {
                let reason = error.to_string();
                self.shared.write_failed(self.topic_partition(), error);
                Err(RepairError::Failed(reason))
            }
        }
    }

    /// Writes the segment that holds `offset` to a new file. That saves the batches of a file that is open but has lost its
    /// name, and removes damaged ranges below the log start.
    pub(crate) fn rewrite_segment(self: &Arc<Self>, offset: Offset) -> Result<(), RepairError> {
        let mut state = self.lock_for_repair()?;
        let tp = self.topic_partition();
        if state.active().is_some_and(|active| active.base <= offset) {
            state.close_active(&self.shared, tp);
        }
        let snapshot = state.snapshot(tp);
        let segment = state.segment_of(offset).ok_or(RepairError::Changed)?;
        drop(state);
        Rewrite::new(self, snapshot, vec![segment]).install(false)?;
        Ok(())
    }
}

/// Copies the files of segments durably into a new directory in `orphaned/`, and returns it. `None`: no file is left. They
/// cannot be moved, because a crash must still find them in the log.
pub(crate) fn keep_copies(log: &PartitionLog, segments: &[Segment]) -> Result<Option<PathBuf>, RepairError> {
    let shared = &log.shared;
    let tp = log.topic_partition();
    check_room(shared, segments.iter().map(|segment| segment.bytes).sum())?;
    let directories = shared.directories.lock();
    let (orphaned, dir) = orphaned_dir(shared, &log_dir_name(tp))?;
    shared.disk.create_dir_all(&dir)?;
    drop(directories);
    let copied = copy_files(log, segments, &dir);
    if !matches!(copied, Ok(count) if count > 0) {
        let _ = shared.disk.remove_dir_all(&dir);
        copied?;
        return Ok(None);
    }
    log.check_sync(shared.disk.sync_dir(&dir))?;
    log.check_sync(shared.disk.sync_dir(&orphaned))?;
    tracing::warn!(log = %tp, to = %dir.display(), "copies of the segments that the log gives up are kept here");
    Ok(Some(dir))
}

/// Copies the files of segments into `dir` and syncs them. Returns how many of the files exist.
fn copy_files(log: &PartitionLog, segments: &[Segment], dir: &Path) -> Result<usize, RepairError> {
    let shared = &log.shared;
    let mut count = 0;
    for segment in segments {
        let old = match open_segment(shared, log.topic_partition(), segment) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            opened => opened?,
        };
        let copy =
            shared.disk.open(&dir.join(segment_name(segment.base, segment.number)), OpenMode::CreateNew)?;
        let len = old.len()?.min(segment.bytes);
        for position in (0..len).step_by(BUFFER_BYTES) {
            let bytes = read_remains(&*old, position, (len - position).min(BUFFER_BYTES as u64))?;
            copy.write_all_at(&[IoSlice::new(&bytes)], position)?;
            log.check_sync(copy.start_write_back(position, bytes.len() as u64))?;
        }
        log.check_sync(copy.sync_data())?;
        count += 1;
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use crate::disk::SimDisk;
    use crate::error::RepairError;
    use crate::log::testing::{batch_of, open_store, partition};
    use strandline_record::{LeaderEpoch, LogConfig, Offset};

    #[test]
    fn the_active_segment_is_not_rewritten_in_place_of_a_deleted_one() {
        let (store, host, _) = open_store(&SimDisk::new(1));
        let config = LogConfig { segment_bytes: 1, ..LogConfig::default() };
        let log = store.open_log(partition(0), &config).unwrap();
        for sequence in 0..2 {
            log.check_and_append(&batch_of(1, 0, sequence, 1, b"value").into(), LeaderEpoch(1), 0).unwrap();
        }
        host.run_all().unwrap();
        log.advance_log_start(Offset(1)).unwrap();
        let before = log.lock().segments.clone();

        let rewritten = log.rewrite_segment(Offset(0));

        assert!(matches!(rewritten, Err(RepairError::Changed)), "{rewritten:?}");
        assert_eq!(log.lock().segments, before);
    }
}
