//! Writes journaled bytes of the segments back to the disk, in small pieces and as fast as new ones arrive.
//!
//! A sync of the journal waits for all writes that the device has accepted. If the segments' dirty pages were left to
//! the next checkpoint, tens of megabytes would be written at once, and every acknowledgement would wait for them.
//!
//! ```text
//!   journal:  group ──► backlog: one range for each file, oldest first
//!   this:                  └─ above the allowance: start writing one piece
//! ```
//!
//! Bulk is synced in the segments instead. Then this worker releases the followers' pages, see [`crate::page_cache`].
//!
//! Durability does not depend on this module: only a checkpoint's sync frees the journal.
//!
//! The exact allowance depends on the directory id, so that replicas that share a device do not write in step. Short
//! ranges are left to the checkpoint: with thousands of quiet partitions, writing them earlier would multiply the
//! requests to the device. The bytes of topics with `flush=os` are left to it too, so under bulk they delay the
//! acknowledgements of other topics at each checkpoint. Compaction starts the write-back of each 256 KiB that it
//! writes.

use super::QueuedEntry;
use super::format::CommitTarget;
use crate::disk::BLOCK;
use crate::files::FileKey;
use crate::lock::Mutex;
use crate::log::PartitionLog;
use crate::page_cache::ColdRange;
use crate::shared::StoreState;
use crate::worker::{Waker, Worker, WorkerHost};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::{Arc, Weak};
use strandline_record::TopicPartition;

/// Smallest range that is worth a request to the device. Shorter ones grow, or are left to the checkpoint.
const PIECE_BYTES_MIN: u64 = 64 << 10;
/// Largest request. A sync of the journal may have to wait for it.
const PIECE_BYTES_MAX: u64 = 256 << 10;
/// Bytes that may wait, so that pieces are larger than the minimum.
pub(super) const ALLOWANCE_BYTES: u64 = 1 << 20;

/// Ranges of segments whose write-back has not been started.
#[derive(Debug, Default)]
struct Backlog {
    ranges: BTreeMap<FileKey, Range<u64>>,
    /// Files whose range has [`PIECE_BYTES_MIN`], in the order in which they reached it.
    ready: VecDeque<FileKey>,
    /// Sum of the ranges of `ready`.
    ready_bytes: u64,
    allowance_bytes: u64,
    /// Logs whose synced pages may have to be released.
    synced: BTreeMap<TopicPartition, SyncedEnd>,
}

/// The segment file `number` of a log is on disk up to the position `end`.
#[derive(Debug)]
struct SyncedEnd {
    log: Weak<PartitionLog>,
    number: u64,
    end: u64,
}

/// Bytes of a range that count as ready.
fn ready_bytes(range: &Range<u64>) -> u64 {
    let bytes = range.end - range.start;
    if bytes >= PIECE_BYTES_MIN { bytes } else { 0 }
}

impl Backlog {
    fn add(&mut self, key: FileKey, written: Range<u64>) {
        let range = self.ranges.entry(key).or_insert(written.start..written.start);
        let before = ready_bytes(range);
        // After a truncation the range reaches beyond the end of the file, which does no harm.
        *range = range.start.min(written.start)..range.end.max(written.end);
        let after = ready_bytes(range);
        self.ready_bytes += after - before;
        if before == 0 && after > 0 {
            self.ready.push_back(key);
        }
    }

    fn remove(&mut self, key: FileKey) {
        if let Some(range) = self.ranges.remove(&key) {
            self.ready_bytes -= ready_bytes(&range);
            self.ready.retain(|ready| *ready != key);
        }
    }

    fn is_due(&self) -> bool {
        self.ready_bytes > self.allowance_bytes
    }

    /// Takes the next piece, unless the rest may wait.
    fn take(&mut self) -> Option<(FileKey, Range<u64>)> {
        if !self.is_due() {
            return None;
        }
        let key = self.ready.pop_front()?;
        let range = self.ranges.remove(&key)?;
        self.ready_bytes -= ready_bytes(&range);
        // The next append changes the last block again.
        let end = range.end.min(range.start + PIECE_BYTES_MAX) / BLOCK as u64 * BLOCK as u64;
        // A request of length 0 would write back the whole rest of the file.
        assert!(range.start < end, "a piece is not empty");
        self.add(key, end..range.end);
        Some((key, range.start..end))
    }

    fn clear(&mut self) {
        self.ranges.clear();
        self.ready.clear();
        self.ready_bytes = 0;
    }
}

/// The journal's handle of the write-back worker.
#[derive(Debug)]
pub struct WriteBack {
    backlog: Arc<Mutex<Backlog>>,
    waker: Waker,
}

impl WriteBack {
    /// Starts the worker.
    pub fn start(shared: &Arc<StoreState>, host: &dyn WorkerHost) -> WriteBack {
        // Replicas receive the same bytes at the same time. Different allowances keep their writes apart.
        let allowance_bytes = ALLOWANCE_BYTES + shared.directory_id.as_u64_pair().1 % PIECE_BYTES_MAX;
        let backlog = Arc::new(Mutex::new(Backlog { allowance_bytes, ..Backlog::default() }));
        let worker = WriteBackWorker { shared: shared.clone(), backlog: backlog.clone() };
        WriteBack { backlog, waker: host.spawn(Box::new(worker)) }
    }

    /// Records the appends of a durable group.
    pub fn committed(&self, group: &[QueuedEntry]) {
        let mut backlog = self.backlog.lock();
        for QueuedEntry { entry, target, notify } in group {
            let (Some((number, written)), Some((log, _))) = (entry.op.written(), notify) else { continue };
            match target {
                CommitTarget::Journal => backlog.add((entry.tp, number), written),
                CommitTarget::Segments => {
                    backlog.remove((entry.tp, number));
                    let synced = SyncedEnd { log: Arc::downgrade(log), number, end: written.end };
                    backlog.synced.insert(entry.tp, synced);
                }
            }
        }
        if backlog.is_due() || !backlog.synced.is_empty() {
            drop(backlog);
            self.waker.wake();
        }
    }

    /// Forgets all ranges, because a sync of the segments covers them. This bounds the backlog by the files that one
    /// journal file names.
    pub fn forget(&self) {
        self.backlog.lock().clear();
    }
}

/// Runs on its own thread, because megabytes accumulate during a checkpoint or the removal of a file.
#[derive(Debug)]
struct WriteBackWorker {
    shared: Arc<StoreState>,
    backlog: Arc<Mutex<Backlog>>,
}

impl Worker for WriteBackWorker {
    fn name(&self) -> &'static str {
        "write-back"
    }

    fn run(&mut self) -> io::Result<()> {
        let synced = std::mem::take(&mut self.backlog.lock().synced);
        for SyncedEnd { log, number, end } in synced.into_values() {
            if let Some(log) = log.upgrade()
                && let Some(cold) = ColdRange::take_followed(&log, number, end)
            {
                cold.release_if_open(&self.shared);
            }
        }
        while !self.shared.is_stopped() && !self.shared.is_failed() {
            let Some((key, piece)) = self.backlog.lock().take() else { break };
            // A file that is no longer open was removed, or has been idle for a long time.
            if let Some(file) = self.shared.files.opened(&key)
                && let Err(error) = file.start_write_back(piece.start, piece.end - piece.start)
            {
                self.shared.write_failed(key.0, error);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimDisk;
    use crate::log::testing::{batch_of, open_store, partition};
    use crate::worker::ManualHost;
    use crate::{CommitMode, Store, StoreConfig};
    use std::path::Path;
    use strandline_record::{BatchBuilder, BrokerId, Compression, LeaderEpoch, LogConfig, Offset};
    use uuid::Uuid;

    fn backlog() -> Backlog {
        Backlog { allowance_bytes: ALLOWANCE_BYTES, ..Backlog::default() }
    }

    #[test]
    fn a_steady_load_is_written_back_one_small_piece_at_a_time_without_gaps() {
        const BATCH: u64 = 10_000;
        const BATCHES: u64 = 500;
        let mut backlog = backlog();
        let mut started = BTreeMap::<FileKey, u64>::new();
        for batch in 0..BATCHES {
            for key in (0..12).map(|n| (partition(n), 0)) {
                backlog.add(key, batch * BATCH..(batch + 1) * BATCH);
                let pieces: Vec<_> = std::iter::from_fn(|| backlog.take()).collect();
                assert!(pieces.len() <= 2, "{pieces:?}");
                for (key, piece) in pieces {
                    assert!(
                        piece.end - piece.start <= PIECE_BYTES_MAX && piece.end.is_multiple_of(BLOCK as u64)
                    );
                    assert_eq!(started.insert(key, piece.end).unwrap_or(0), piece.start);
                }
            }
        }
        let left = 12 * BATCHES * BATCH - started.values().sum::<u64>();
        assert!(left <= ALLOWANCE_BYTES + 12 * PIECE_BYTES_MIN, "{left} bytes are left to the checkpoint");
    }

    #[test]
    fn a_busy_file_is_written_back_and_many_quiet_ones_are_left_to_the_checkpoint() {
        let mut backlog = backlog();
        for n in 1..=1000 {
            backlog.add((partition(n), 0), 0..5000);
        }
        assert_eq!(backlog.take(), None);
        let busy = (partition(0), 0);
        backlog.add(busy, 0..ALLOWANCE_BYTES + 1);
        assert_eq!(backlog.take(), Some((busy, 0..PIECE_BYTES_MAX)));
        assert_eq!(backlog.take(), None);
    }

    #[test]
    fn bytes_that_are_written_again_are_written_back_again() {
        let mut backlog = backlog();
        let key = (partition(0), 0);
        backlog.add(key, 0..ALLOWANCE_BYTES + 1);
        assert_eq!(backlog.take(), Some((key, 0..PIECE_BYTES_MAX)));
        backlog.add(key, 0..100);
        assert_eq!(backlog.take(), Some((key, 0..PIECE_BYTES_MAX)));
    }

    #[test]
    fn a_store_starts_to_write_back_long_before_its_journal_file_is_full() {
        let disk = SimDisk::new(1);
        let (store, host, _) = open_store(&disk);
        let log = store.open_log(partition(0), &LogConfig::default()).unwrap();
        for sequence in 0..100 {
            let batch = batch_of(1, 0, sequence, 1, &[7; 50_000]);
            log.check_and_append(&batch.into(), LeaderEpoch(1), 0).unwrap();
            host.run_all().unwrap();
        }
        assert!(disk.counters().write_backs >= 3, "{:?}", disk.counters());
    }

    #[test]
    fn a_follower_releases_bulk_from_the_page_cache_without_a_checkpoint() {
        let disk = SimDisk::new(1);
        let host = ManualHost::new();
        let mut config = StoreConfig::new(BrokerId(1), Uuid::from_u128(2));
        config.commit_mode = CommitMode::Segments;
        let (store, _) = Store::open(Arc::new(disk.clone()), Path::new("/data"), config, &host, 0).unwrap();
        store.allow_segment_commits();
        let log = store.open_log(partition(0), &LogConfig::default()).unwrap();
        host.run_all().unwrap();
        let before = disk.counters().releases;
        for offset in 0..13 {
            let mut batch = BatchBuilder::new(Compression::None);
            batch.set_base_offset(Offset(offset)).set_leader_epoch(LeaderEpoch(1));
            batch.append(1, None, Some(&vec![7; 1 << 20]), &[]);
            log.append_as_follower(&batch.build().to_vec().into(), 0, &[]).unwrap();
            host.run_all().unwrap();
        }
        assert_eq!(disk.counters().releases - before, 2, "two folios lie before the tail");
    }
}
