//! The segment that a pass writes. Its file is not part of the log until the segment replaces the old ones.

use super::error::PassError;
use super::filter::Gap;
use crate::disk::{DiskFile, OpenMode};
use crate::files::check_kept;
use crate::index::{self, SparseIndex};
use crate::log::{PartitionLog, index_path, segment_path, store_index};
use crate::reclaim;
use crate::segment::Segment;
use std::io::IoSlice;
use std::sync::Arc;
use strandline_record::{BatchHeader, Offset};

/// Size at which the buffer is written to the file.
const BUFFER_BYTES: usize = 256 << 10;

/// A compacted segment that is being written.
#[derive(Debug)]
pub struct Output {
    file: Arc<dyn DiskFile>,
    segment: Segment,
    index: SparseIndex,
    buffer: Vec<u8>,
    /// The run of batches removed just before the current position.
    gap: Option<Gap>,
    /// End of the last tombstone or marker that the pass has removed.
    pub purged_to: Offset,
}

impl Output {
    /// Creates the segment for the remaining records of `replaced`, which must be adjacent.
    pub fn create(log: &PartitionLog, replaced: &[Segment]) -> Result<Output, PassError> {
        assert!(replaced.iter().all(|segment| segment.closed), "only closed segments are compacted");
        let shared = &log.shared;
        let bytes: u64 = replaced.iter().map(|segment| segment.bytes).sum();
        if !reclaim::make_room(shared, bytes).map_err(PassError::Failed)? {
            return Err(PassError::NoSpace);
        }
        let (number, interval_bytes) = {
            let mut state = log.lock();
            state.usable().map_err(|_| PassError::Changed)?;
            (state.take_compacted_number(), state.config.index_interval_bytes)
        };
        let newest = replaced.iter().map(|segment| segment.newest_append_ms).max().unwrap_or_default();
        let mut segment = Segment::new(replaced[0].base, number, newest);
        segment.closed = true;
        let path = segment_path(shared, log.topic_partition(), &segment);
        let file = shared.disk.open(&path, OpenMode::CreateNew)?;
        let index = SparseIndex::new(segment.base, interval_bytes);
        Ok(Output { file, segment, index, buffer: Vec::new(), gap: None, purged_to: Offset::ZERO })
    }

    /// Adds a batch that is kept. Returns the number of bytes written to the file.
    pub fn put(&mut self, batch: &[u8]) -> Result<u64, PassError> {
        if let Some(gap) = self.gap.take() {
            self.append(&gap.filler());
        }
        self.append(batch);
        if self.buffer.len() >= BUFFER_BYTES { self.write() } else { Ok(0) }
    }

    /// Records a batch that is removed.
    pub fn remove(&mut self, header: &BatchHeader) {
        if let Some(filler) = Gap::widen(&mut self.gap, header) {
            self.append(&filler);
        }
    }

    fn append(&mut self, batch: &[u8]) {
        let header = BatchHeader::parse(batch).expect("it was read, or built, just before");
        self.index.append(&header);
        self.segment.append(&header, self.segment.newest_append_ms);
        self.buffer.extend_from_slice(batch);
    }

    fn write(&mut self) -> Result<u64, PassError> {
        let bytes = self.buffer.len() as u64;
        let position = self.segment.bytes - bytes;
        self.file.write_all_at(&[IoSlice::new(&self.buffer)], position)?;
        // Otherwise the final sync would write the whole file at once, and the journal would wait for it.
        self.file.start_write_back(position, bytes).map_err(PassError::Fatal)?;
        self.buffer.clear();
        Ok(bytes)
    }

    /// Makes the segment durable and replaces `replaced` by it, unless the log has changed there. Returns the
    /// number of bytes written to the file.
    pub fn install(
        &mut self,
        log: &PartitionLog,
        replaced: &[Segment],
        revision: u64,
    ) -> Result<u64, PassError> {
        if let Some(gap) = self.gap.take() {
            self.append(&gap.filler());
        }
        let written = self.write()?;
        let shared = &log.shared;
        let tp = log.topic_partition();
        let first = &replaced[0];
        let last = &replaced[replaced.len() - 1];
        assert!(
            self.segment.base == first.base && self.segment.end == last.end,
            "a compacted segment covers the offsets of those that it replaces"
        );
        self.segment.first_append_ms = first.first_append_ms;
        self.file.sync_data().map_err(PassError::Fatal)?;
        check_kept(&*self.file, 0..self.segment.bytes).map_err(PassError::Fatal)?;
        // State of the producers at the end of the replaced segments, if it was stored.
        let old = index::read(&*shared.disk, &index_path(shared, tp, last), last);
        let mut producers = match old {
            Some(file) if file.end == last.end => file.producers,
            _ => None,
        };
        if let Some(producers) = &mut producers {
            // No aborted batch is left before a marker of this segment.
            producers.transactions.clear_aborted();
        }
        store_index(shared, tp, &self.segment, &self.index, producers.as_ref());
        let mut state = log.lock();
        if state.compaction_revision() != Some(revision) {
            return Err(PassError::Changed);
        }
        assert!(state.damage.ranges.is_empty(), "a log with a damaged range is not compacted");
        let is_replaced = state.replace_segments(shared, tp, replaced, self.segment);
        if !is_replaced {
            return Err(PassError::Changed);
        }
        state.damage.purged_to = state.damage.purged_to.max(self.purged_to);
        state.check_invariants();
        Ok(written)
    }

    /// Removes the file of a segment that did not become part of the log.
    pub fn abandon(self, log: &PartitionLog) {
        let shared = &log.shared;
        let tp = log.topic_partition();
        drop(self.file);
        // Files that cannot be removed now are removed at the next start.
        let _ = reclaim::remove_file(shared, &segment_path(shared, tp, &self.segment));
        let _ = shared.disk.remove_file(&index_path(shared, tp, &self.segment));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimDisk;
    use crate::log::testing::{batch_of, open_store, partition};
    use strandline_record::{LeaderEpoch, LogConfig};

    #[test]
    fn output_is_written_back_early_and_replaces_nothing_if_the_file_system_drops_it() {
        let disk = SimDisk::new(1);
        let (store, ..) = open_store(&disk);
        let log = store.open_log(partition(0), &LogConfig::default()).unwrap();
        let batch = batch_of(1, 0, 0, 1, &vec![7; BUFFER_BYTES]);
        log.check_and_append(&batch.into(), LeaderEpoch(1), 0).unwrap();
        log.lock().close_active(&log.shared, partition(0));
        let replaced = [log.lock().segments[0]];

        let mut output = Output::create(&log, &replaced).unwrap();
        output.put(&log.read(Offset(0), 1, true, Offset(1)).unwrap().bytes).unwrap();
        assert_eq!(disk.counters().write_backs, 1);

        disk.drop_unsynced(&segment_path(&log.shared, partition(0), &output.segment)).unwrap();
        assert!(matches!(output.install(&log, &replaced, 0), Err(PassError::Fatal(_))));
        assert_eq!(log.lock().segments, replaced);
    }

    #[test]
    fn abandoned_output_loses_its_name_at_once_and_its_space_in_steps() {
        let disk = SimDisk::new(1);
        let (store, host, _) = open_store(&disk);
        let log = store.open_log(partition(0), &LogConfig::default()).unwrap();
        let batch = batch_of(1, 0, 0, 1, &vec![7; 3 * BUFFER_BYTES]);
        log.check_and_append(&batch.into(), LeaderEpoch(1), 0).unwrap();
        log.lock().close_active(&log.shared, partition(0));
        let replaced = [log.lock().segments[0]];
        store.request_checkpoint();
        host.run_all().unwrap();
        let without_output = disk.used_bytes();

        let mut output = Output::create(&log, &replaced).unwrap();
        output.put(&log.read(Offset(0), 1, true, Offset(1)).unwrap().bytes).unwrap();
        let path = segment_path(&log.shared, partition(0), &output.segment);
        output.abandon(&log);
        assert!(disk.files().iter().all(|(name, _)| *name != path));
        assert!(disk.used_bytes() > without_output + 2 * BUFFER_BYTES as u64);
        (0..4).for_each(|_| host.pass_period().unwrap());
        assert!(disk.used_bytes() < without_output + BUFFER_BYTES as u64);
    }
}
