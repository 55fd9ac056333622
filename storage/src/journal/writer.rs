//! The journal's worker: writes the pending entries as one group, syncs it and notifies the logs.
//!
//! It does not wait for further entries before a small group. At 2 000 requests a second, a wait of 150 to 300 µs would
//! save a tenth of the processor time, but raise the p99 from 7 to 12 ms. A pause of 1 ms between groups would save
//! syncs, and not lower the p99. Under load, groups grow by themselves.
//!
//! The worker has its own thread, which costs a wake-up on each replica. Syncing small groups in a task of the runtime
//! would save no measurable processor time. A sync that hangs would also stop the tasks that have yielded on its
//! thread, because no other thread of tokio can take them. And a second thread would have to watch each sync, since the
//! runtime's other threads may sleep without polling sockets and timers.

use super::files::{PIECE_BYTES, StartedFile};
use super::format::{self, CommitTarget, Op};
use super::write_back::WriteBack;
use super::{JournalEnd, LiveFile, QueuedEntry, Seq, group_cost};
use crate::checkpoint;
use crate::disk::{BlockBuffer, DiskFile};
use crate::files::{FileKey, check_kept};
use crate::log::{FlushedEnd, PartitionLog};
use crate::shared::StoreState;
use crate::worker::Worker;
use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use strandline_record::TopicPartition;

/// Payload limit of a group that is written to the journal. A larger group costs no less per byte, and later
/// entries wait for it.
const GROUP_BYTES_MAX: usize = 4 << 20;
/// Group size above which the buffer is released after the write; only a single large append exceeds it.
const BUFFER_KEPT: u64 = 8 << 20;
/// Bytes written to an unprepared file before the preparation of the next file begins. If the current file is prepared,
/// the preparation begins when it is half full.
const PREPARE_AFTER: u64 = 1 << 20;
/// The next piece of a file is filled after this time, or once the journal has grown by a quarter of a piece.
const PREPARE_EVERY: Duration = Duration::from_millis(20);
/// Interval between checks for held appends while a sync of the segments is late.
const HEDGE_EVERY: Duration = Duration::from_millis(5);
/// Delay before a write is tried again after the disk was full.
const FULL_RETRY: Duration = Duration::from_millis(100);

#[derive(Debug)]
struct CurrentFile {
    id: u32,
    file: Arc<dyn DiskFile>,
    generation: u64,
    prepared: bool,
    position: u64,
}

#[derive(Clone, Copy, Debug)]
struct DurableGroup {
    number: u64,
    last_seq: u64,
}

#[derive(Debug)]
pub struct JournalWriter {
    shared: Arc<StoreState>,
    current: Option<CurrentFile>,
    next_group: u64,
    /// The last group that this writer has made durable.
    last_durable: Option<DurableGroup>,
    /// A group that has left the queue but is not written yet: the disk is full, or `begin` has taken it for the next run.
    unwritten: Vec<QueuedEntry>,
    /// Set by `begin`: the next run writes only `unwritten`.
    is_run_limited: bool,
    /// Buffer for one encoded group.
    buffer: BlockBuffer,
    write_back: WriteBack,
    /// Time of the disk's clock of the last request to prepare a piece, and bytes written since.
    prepared_at: Duration,
    bytes_since_piece: u64,
}

impl JournalWriter {
    pub fn new(shared: Arc<StoreState>, next_group: u64, write_back: WriteBack) -> Self {
        JournalWriter {
            shared,
            current: None,
            next_group,
            last_durable: None,
            unwritten: Vec::new(),
            is_run_limited: false,
            buffer: BlockBuffer::default(),
            write_back,
            prepared_at: Duration::ZERO,
            bytes_since_piece: 0,
        }
    }

    fn take_group(&self) -> Vec<QueuedEntry> {
        self.shared.journal.take_group(GROUP_BYTES_MAX, format::ENTRIES_MAX, self.shared.disk.clock())
    }

    /// Makes a group durable.
    fn commit(&mut self, group: &[QueuedEntry]) -> io::Result<()> {
        self.assert_in_order(group);
        let referenced = referenced_ranges(group);
        for (key, range) in &referenced {
            // A file is rarely closed so soon after a write. Then the next checkpoint checks it.
            if let Some(file) = self.shared.files.opened(key) {
                check_kept(&*file, range.clone()).map_err(Fatal::wrap)?;
            }
        }
        self.write(group)?;
        self.record_durable(group).map_err(Fatal::wrap)?;
        self.request_prepare_if_due(group);
        self.write_back.committed(group);
        for range in referenced.values() {
            // Recovery reads these bytes from the segment, like the bytes that bypass the journal.
            self.shared.appended_unjournaled((range.end - range.start) as usize);
        }
        Ok(())
    }

    /// Writes a group and syncs it.
    fn write(&mut self, group: &[QueuedEntry]) -> io::Result<()> {
        let entries = group.iter().map(|queued| (&queued.entry, queued.target));
        let size = format::group_size(entries.clone());
        if self.needs_next_file(size) {
            self.start_next_file()?;
        }
        let current = self.current.as_mut().expect("a file was started");
        let file = &current.file;
        let position = current.position;
        assert!(position.is_multiple_of(format::BLOCK as u64), "no durable block is written again");
        let directory = self.shared.directory_id;
        let number = self.next_group;
        let bytes = format::encode_group(&mut self.buffer, directory, current.generation, number, entries);
        assert_eq!(bytes.len() as u64, size, "a group has the size that room was made for");
        file.write_all_at(&[IoSlice::new(bytes)], position)?;
        file.sync_data().map_err(Fatal::wrap)?;
        if size > BUFFER_KEPT {
            self.buffer = BlockBuffer::default();
        }
        current.position += size;
        self.next_group += 1;
        self.bytes_since_piece += size;
        Ok(())
    }

    /// Whether a group of this size must go to a new file.
    fn needs_next_file(&self, group_bytes: u64) -> bool {
        let Some(current) = &self.current else { return true };
        let files = &self.shared.journal_files;
        // An empty file accepts a group of any size.
        if current.position > 0 && current.position + group_bytes > files.file_bytes() {
            return true;
        }
        // Syncs cost less in a prepared file.
        if !current.prepared && current.position >= PREPARE_AFTER && files.has_prepared() {
            return true;
        }
        self.shared.journal.is_file_damaged(current.generation)
    }

    fn start_next_file(&mut self) -> io::Result<()> {
        let files = &self.shared.journal_files;
        if files.used() >= files.max() {
            // The checkpoint worker has fallen behind, and only a checkpoint frees a file.
            checkpoint::run(&self.shared, checkpoint::Kind::Running).map_err(Fatal::wrap)?;
        }
        let StartedFile { id, file, generation, prepared } = files.begin(&*self.shared.disk)?;
        self.shared.journal.begin_file(generation, self.next_group);
        self.current = Some(CurrentFile { id, file, generation, prepared, position: 0 });
        if files.used() > 1 {
            self.write_back.forget();
            self.shared.request_routine_checkpoint();
        }
        Ok(())
    }

    /// Publishes that a group is durable, before any log is notified.
    fn record_durable(&mut self, group: &[QueuedEntry]) -> io::Result<()> {
        let current = self.current.as_ref().expect("a group was written");
        if cfg!(debug_assertions) {
            self.check_invariants(current, group);
        }
        let generation = current.generation;
        let last_seq = group[group.len() - 1].entry.seq;
        self.last_durable = Some(DurableGroup { number: self.next_group - 1, last_seq });
        let journal = &self.shared.journal;
        journal.mark_durable(group, LiveFile { id: current.id, generation, bytes: current.position });
        journal.end.lock().advance(&self.shared, JournalEnd { generation, seq: last_seq })
    }

    /// Asserts that a group continues the journal.
    fn assert_in_order(&self, group: &[QueuedEntry]) {
        if let Some(durable) = self.last_durable {
            assert_eq!(durable.number + 1, self.next_group, "a group follows a durable group");
            let is_next = durable.last_seq + 1 == group[0].entry.seq;
            // Closing the store drops the queue, and a fatal error drops its group.
            let has_ended = self.shared.is_stopped() || self.shared.is_failed();
            assert!(is_next || has_ended, "no entry is skipped or written twice");
        }
        for pair in group.windows(2) {
            assert_eq!(pair[0].entry.seq + 1, pair[1].entry.seq, "a group has consecutive entries");
        }
        for QueuedEntry { entry, notify, .. } in group {
            if let (Op::Append { end, .. }, Some((_, flushed))) = (&entry.op, notify) {
                assert_eq!(*end, flushed.end, "an entry flushes no more than it holds");
            }
        }
    }

    /// Compares a group that has just become durable with the journal's state, its files and the logs.
    fn check_invariants(&self, current: &CurrentFile, group: &[QueuedEntry]) {
        let position = self.shared.journal.position();
        assert!(position.first_group < self.next_group, "a checkpoint would lead recovery to this group");
        self.shared.journal_files.check_invariants(current.generation, current.id);
        let mut newest = BTreeMap::new();
        for QueuedEntry { entry, notify, .. } in group {
            assert!(entry.prev < entry.seq && entry.seq < position.next_seq, "sequence numbers rise");
            let previous = newest.insert(entry.tp, entry.seq);
            let continues = previous.is_none_or(|previous| previous == entry.prev);
            assert!(continues || matches!(entry.op, Op::Create { .. }), "the entries of a log form a chain");
            if let (Op::Append { end, .. }, Some((log, flushed))) = (&entry.op, notify) {
                let state = log.lock();
                if let Seq::Known(applied_seq) = state.applied_seq {
                    assert!(entry.seq <= applied_seq, "a log knows its newest entry");
                }
                let is_written = state.truncations != flushed.truncations || *end <= state.end;
                assert!(is_written, "a segment has the bytes of each entry");
            }
        }
    }

    /// Requests one more piece of the next file, but only after a small group. Bulk gains little from a prepared file,
    /// and needs the disk's whole bandwidth.
    fn request_prepare_if_due(&mut self, group: &[QueuedEntry]) {
        let files = &self.shared.journal_files;
        let current = self.current.as_ref().expect("a group was written");
        let wanted_from =
            if current.prepared { PREPARE_AFTER.max(files.file_bytes() / 2) } else { PREPARE_AFTER };
        if current.position < wanted_from || files.has_prepared() || self.shared.is_full() {
            return;
        }
        let is_small = group_cost(group) as u64 <= PIECE_BYTES;
        let now = self.shared.disk.clock();
        let is_due = now >= self.prepared_at + PREPARE_EVERY || self.bytes_since_piece >= PIECE_BYTES / 4;
        if is_small && is_due {
            self.prepared_at = now;
            self.bytes_since_piece = 0;
            self.shared.request_prepare();
        }
    }

    fn notify(group: Vec<QueuedEntry>) {
        // The newest end of each log includes the earlier ones.
        let mut newest: BTreeMap<TopicPartition, (Arc<PartitionLog>, FlushedEnd)> = BTreeMap::new();
        for queued in group {
            if let Some((log, flushed)) = queued.notify {
                newest.insert(queued.entry.tp, (log, flushed));
            }
        }
        for (log, flushed) in newest.into_values() {
            log.journal_flushed(flushed);
        }
    }
}

/// Returns the range of each segment file to which a group refers.
fn referenced_ranges(group: &[QueuedEntry]) -> BTreeMap<FileKey, Range<u64>> {
    let mut ranges = BTreeMap::new();
    for QueuedEntry { entry, target, .. } in group {
        if *target == CommitTarget::Segments
            && let Some((number, written)) = entry.op.written()
        {
            let range = ranges.entry((entry.tp, number)).or_insert(written.clone());
            range.end = written.end;
        }
    }
    ranges
}

impl Worker for JournalWriter {
    fn name(&self) -> &'static str {
        "journal"
    }

    fn begin(&mut self) {
        if self.unwritten.is_empty() {
            self.unwritten = self.take_group();
        }
        self.is_run_limited = true;
    }

    fn needs_disk(&self) -> bool {
        !self.unwritten.is_empty()
    }

    fn run(&mut self) -> io::Result<()> {
        let is_limited = std::mem::take(&mut self.is_run_limited);
        if let Some(error) = self.shared.take_write_failure() {
            return Err(error);
        }
        while !self.shared.is_stopped() {
            let mut group = std::mem::take(&mut self.unwritten);
            if group.is_empty() && !is_limited {
                group = self.take_group();
            }
            if group.is_empty() {
                break;
            }
            let began = self.shared.disk.clock();
            match self.commit(&group) {
                Ok(()) => {
                    let took = self.shared.disk.clock().saturating_sub(began);
                    self.shared.meters.flushed(&group, took);
                    Self::notify(group);
                    self.shared.listeners_notified();
                }
                // Nothing was synced yet, so the same bytes may be written to the same position again.
                Err(error) if error.kind() == io::ErrorKind::StorageFull && !Fatal::is(&error) => {
                    self.shared.space.mark_full();
                    self.unwritten = group;
                    break;
                }
                Err(error) => {
                    self.shared.fail();
                    return Err(error);
                }
            }
        }
        if is_limited && self.unwritten.is_empty() && self.shared.journal.has_queued() {
            // The retries of a group on a full disk have consumed the wake-ups for the entries behind it.
            self.shared.journal.wake_writer();
        }
        Ok(())
    }

    fn period(&self) -> Option<Duration> {
        if !self.unwritten.is_empty() {
            return Some(FULL_RETRY);
        }
        let hedge_at = self.shared.journal.hedge_at()?;
        if self.shared.is_stopped() {
            return None;
        }
        Some(hedge_at.saturating_sub(self.shared.disk.clock()).max(HEDGE_EVERY))
    }
}

/// Marks the error of a sync, which must never be retried, whatever its kind.
#[derive(Debug)]
pub struct Fatal(io::Error);

impl Fatal {
    pub fn wrap(error: io::Error) -> io::Error {
        io::Error::new(error.kind(), Fatal(error))
    }

    pub fn is(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|state| state.is::<Fatal>())
    }
}

impl std::fmt::Display for Fatal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "sync failed, so the durable state is unknown: {}", self.0)
    }
}

impl std::error::Error for Fatal {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use crate::disk::{BlockBuffer, Disk, SimDisk};
    use crate::journal::format::{CommitTarget, encode_group};
    use crate::journal::{Entry, Op, files};
    use crate::log::testing::{batch_of, open_store, partition};
    use crate::worker::ManualHost;
    use crate::{Store, StoreConfig};
    use std::path::Path;
    use std::sync::Arc;
    use strandline_record::{BrokerId, LeaderEpoch, LogConfig, Offset};
    use uuid::Uuid;

    /// Regression test: one of two files stayed unprepared, and each use of it cost a checkpoint.
    #[test]
    fn a_steady_load_soon_uses_only_prepared_files() {
        const FILE_BYTES: u64 = 4 << 20;
        let disk = SimDisk::new(1);
        let host = ManualHost::new();
        let config = StoreConfig {
            journal_file_bytes: FILE_BYTES,
            ..StoreConfig::new(BrokerId(1), Uuid::from_u128(2))
        };
        let (store, _) = Store::open(Arc::new(disk.clone()), Path::new("/data"), config, &host, 0).unwrap();
        let log = store.open_log(partition(0), &LogConfig::default()).unwrap();
        for sequence in 0..300 {
            let batch = batch_of(1, 0, sequence, 1, &[7; 50_000]);
            log.check_and_append(&batch.into(), LeaderEpoch(1), 0).unwrap();
            host.run_all().unwrap();
        }
        let found = files::list(&disk, Path::new("/data")).unwrap();
        assert_eq!(found.iter().map(|file| file.len).collect::<Vec<_>>(), [FILE_BYTES; 2]);
    }

    /// Regression test: the entries waited for another append.
    #[test]
    fn entries_behind_a_group_that_found_no_space_are_written_as_soon_as_there_is_some() {
        let disk = SimDisk::new(1);
        let (store, host, _) = open_store(&disk);
        let log = store.open_log(partition(0), &LogConfig::default()).unwrap();
        host.run_all().unwrap();
        let append =
            |at| log.check_and_append(&batch_of(1, at, 0, 1, b"value").into(), LeaderEpoch(1), 0).unwrap();
        append(0);
        host.begin_named("journal");
        append(1);
        disk.set_capacity(Some(disk.used_bytes()));
        host.run_named("journal").unwrap();
        assert_eq!(log.flushed_end(), Offset(0));
        disk.set_capacity(None);
        host.begin_named("journal");
        host.pass_period().unwrap();
        assert_eq!(log.flushed_end(), Offset(2));
    }

    /// Opens a store whose journal has one group, which creates a log, and then appends to another log. Returns whether
    /// the group was replayed.
    fn replays_group(number: u64, seq: u64) -> bool {
        let disk = SimDisk::new(1);
        let (store, ..) = open_store(&disk);
        let directory = store.shared().directory_id;
        let generation = store.shared().journal.position().generation;
        drop(store);
        disk.power_loss();
        let op = Op::Create { start: Offset::ZERO, next_number: 1 };
        let entry = Entry { seq, prev: 0, tp: partition(0), op };
        let entries = [(&entry, CommitTarget::Journal)].into_iter();
        let mut buffer = BlockBuffer::default();
        let group = encode_group(&mut buffer, directory, generation, number, entries);
        disk.write_file_atomically(&files::path(Path::new("/data"), 0), group).unwrap();

        let (store, host, _) = open_store(&disk);
        let log = store.open_log(partition(1), &LogConfig::default()).unwrap();
        log.check_and_append(&batch_of(1, 0, 0, 1, b"value").into(), LeaderEpoch(1), 0).unwrap();
        host.run_all().unwrap();
        assert_eq!(log.flushed_end(), Offset(1));
        store.get(partition(0)).is_some()
    }

    #[test]
    fn a_group_with_an_impossible_number_is_not_replayed() {
        assert!(replays_group(1, 1));
        assert!(!replays_group(u64::MAX - 1, 1));
    }

    #[test]
    fn a_group_with_an_impossible_entry_number_is_not_replayed() {
        assert!(!replays_group(1, u64::MAX - 1));
    }
}
