//! One journal for all logs of a node, which makes appended batches durable (group commit).
//!
//! ```text
//!   logs ──push (in the log's lock)─┬─ large ──► held ──► synced in the segment, or passed on in parts
//!                                   └─ small ──► queue ◄──┘
//!                                                │ the writer takes the whole queue, up to a limit
//!                                                ▼
//!      flushed ends move ◄── one fdatasync ◄── one write ── current file ──full──► next file
//!                                                                                   │
//!      prewritten, free files ◄── checkpoint: everything before is in the segments ─┘
//! ```
//!
//! Invariants:
//! * A log pushes an entry under its own lock, after it has written the bytes to its segment. So the entries of a log
//!   keep their order, and the bytes of each numbered entry are at least in the page cache.
//! * Entries are numbered as they join the queue, and written in that order. An entry may overtake the held appends of
//!   other logs, but never those of its own log.
//! * A group is written only after the previous group is durable. So a readable group proves that every earlier
//!   group was once complete on disk.
//! * The bytes of an append are durable, in the journal or in their segment, before the group that names them
//!   can be read.
//! * A file is reused only after a checkpoint that covers all of it is durable.
//!
//! `JournalWriter::assert_in_order` runs before each group is written. The checks that need further locks run only in
//! debug builds, in `JournalWriter::check_invariants`.
//!
//! Syncing the segments themselves would cost more. These figures are MB/s, median latency and CPU s/GB, with 64
//! batches outstanding on two cores:
//!
//! | Batch, partitions | fdatasync for each file, 4 threads | one syncfs for each group | shared journal |
//! |---|---|---|---|
//! | 16 KiB, 12 | 724, 1.3 ms, 0.98 | 1 266, 0.73 ms, 0.26 | 1 796, 0.54 ms, 0.33 |
//! | 16 KiB, 1 000 | 154, 6.2 ms, 5.0 | 399, 2.5 ms, 0.74 | 828, 1.0 ms, 0.89 |
//! | 1 KiB, 12 | 42, 1.4 ms, 17 | 105, 0.60 ms, 3.2 | 342, 0.19 ms, 1.8 |
//! | 1 KiB, 1 000 | 17, 3.4 ms, 42 | 57, 1.1 ms, 5.4 | 245, 0.26 ms, 2.8 |
//!
//! Segments that only refer to journal files would save the second write, but make the reads of a log non-sequential.

mod bulk;
mod checksum;
mod end;
mod files;
pub mod format;
mod held;
pub mod reader;
mod scrub;
mod segment_sync;
mod target_chooser;
mod write_back;
mod writer;

use crate::config::CommitMode;
use crate::disk::DiskFile;
use crate::lock::Mutex;
use crate::log::{FlushedEnd, PartitionLog};
use crate::worker::Waker;
pub use bulk::{BulkWorker, release_held};
use end::EndFile;
pub use end::{JournalEnd, StoredEnd};
pub use files::{JOURNAL, JournalFiles, list};
use format::CommitTarget;
pub use format::{Entry, Op};
pub use held::Seq;
use held::{HeldAppend, HeldAppends, Ticket};
use scrub::LiveFile;
pub use scrub::{JournalCursor, check_live_file};
use segment_sync::{SegmentSync, SyncScope};
use std::collections::VecDeque;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use strandline_record::TopicPartition;
use target_chooser::GroupLoad;
pub use write_back::WriteBack;
pub use writer::JournalWriter;

/// Size from which a write counts as large, in bytes. Small writes overtake the large writes of other logs.
pub const LARGE_WRITE_BYTES: usize = 64 << 10;
/// Held bytes that are copied into the journal at a time. Small appends wait for their commit.
const PART_BYTES: usize = 2 << 20;

/// An operation of a log that has no sequence number yet.
#[derive(Debug)]
pub struct NewEntry {
    pub tp: TopicPartition,
    /// The log's previous entry.
    pub prev: Seq,
    pub op: Op,
    /// The open file through which an append was written.
    pub file: Option<Weak<dyn DiskFile>>,
    /// See [`QueuedEntry::notify`].
    pub notify: Option<(Arc<PartitionLog>, FlushedEnd)>,
}

impl NewEntry {
    /// An entry without batches, for which no log waits.
    pub fn plain(tp: TopicPartition, prev: Seq, op: Op) -> Self {
        NewEntry { tp, prev, op, file: None, notify: None }
    }
}

/// An entry in the queue.
#[derive(Debug)]
pub struct QueuedEntry {
    pub entry: Entry,
    target: CommitTarget,
    /// The log to notify once the entry is durable, with its end at the time of the entry.
    pub notify: Option<(Arc<PartitionLog>, FlushedEnd)>,
}

/// Held appends that have joined the queue with their bytes.
#[derive(Debug)]
struct ReleasedPart {
    load: GroupLoad,
    last_seq: u64,
}

/// Position from which recovery would replay the journal if a checkpoint were taken now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalPosition {
    /// Generation of the file in use.
    pub generation: u64,
    /// Number of the first group in that file.
    pub first_group: u64,
    /// Sequence number of the next entry. All lower ones are already in the segments.
    pub next_seq: u64,
}

#[derive(Debug)]
struct State {
    queue: VecDeque<QueuedEntry>,
    /// Bytes that the queue will add to the journal.
    queued_bytes: usize,
    held: HeldAppends,
    /// Time of the disk's clock from which held appends no longer wait for the sync in progress.
    hedge_at: Option<Duration>,
    /// Sequence number of the last entry that this process has made durable.
    durable_seq: u64,
    /// Sequence number of the last entry for which the bulk worker may wait.
    awaited_seq: u64,
    /// Payload bytes of the entries that are held, queued or being written.
    bytes: usize,
    position: JournalPosition,
    /// First sequence number that the last checkpoint does not cover. That checkpoint may still be running.
    checkpointed_seq: u64,
    /// `None` until this process has made a group durable.
    live: Option<LiveFile>,
    /// Generation of the last file that the scrub found damaged.
    damaged_generation: Option<u64>,
}

impl State {
    /// Whether a new entry is bulk, which the entries of other logs may overtake.
    fn must_hold(&self, mode: CommitMode, entry: &NewEntry) -> bool {
        let Op::Append { bytes, base, .. } = &entry.op else { return false };
        match mode {
            CommitMode::Measured => {
                let is_large = self.held.bytes_of(entry.tp) + bytes.len() >= LARGE_WRITE_BYTES;
                // Bulk may also be spread over many logs.
                let is_one_of_many = bytes.len() >= target_chooser::FILE_BYTES
                    && self.queued_bytes >= target_chooser::BULK_BYTES;
                is_large || is_one_of_many
            }
            CommitMode::Journal => false,
            CommitMode::Segments => true,
            CommitMode::Alternating => base.get() % 3 != 2,
        }
    }

    fn enqueue(&mut self, entry: NewEntry, target: CommitTarget) -> u64 {
        let NewEntry { tp, prev, op, notify, .. } = entry;
        let is_append = matches!(op, Op::Append { .. });
        assert!(is_append || target == CommitTarget::Journal, "only an append is committed in its segment");
        // This panics if the entry would overtake a held append of its own log.
        let prev = prev.get();
        let seq = self.position.next_seq;
        self.position.next_seq += 1;
        self.queued_bytes += format::entry_size(&op, target);
        self.queue.push_back(QueuedEntry { entry: Entry { seq, prev, tp, op }, target, notify });
        seq
    }

    fn release(&mut self, append: HeldAppend, target: CommitTarget) {
        let seq = self.enqueue(append.entry, target);
        append.seq.set(seq).expect("an append is released once");
    }

    fn release_log(&mut self, tp: TopicPartition, before: Ticket, target: CommitTarget) {
        while let Some(append) = self.held.pop(tp, before) {
            self.release(append, target);
        }
    }

    fn release_all(&mut self, before: Ticket, target: CommitTarget) {
        while let Some(append) = self.held.pop_oldest(before) {
            self.release(append, target);
        }
    }

    /// Releases the oldest held appends with their bytes, and returns their size.
    fn release_part(&mut self) -> usize {
        let mut bytes = 0;
        while bytes < PART_BYTES
            && let Some(append) = self.held.pop_oldest(self.held.next_ticket())
        {
            bytes += entry_bytes(&append.entry.op);
            self.release(append, CommitTarget::Journal);
        }
        bytes
    }
}

#[derive(Debug)]
pub struct Journal {
    mode: CommitMode,
    state: Mutex<State>,
    writer_waker: OnceLock<Waker>,
    bulk_waker: OnceLock<Waker>,
    pub end: parking_lot::Mutex<EndFile>,
}

impl Journal {
    pub fn new(position: JournalPosition, mode: CommitMode) -> Self {
        Journal {
            mode,
            state: Mutex::new(State {
                queue: VecDeque::new(),
                queued_bytes: 0,
                held: HeldAppends::default(),
                hedge_at: None,
                durable_seq: 0,
                awaited_seq: 0,
                bytes: 0,
                position,
                checkpointed_seq: position.next_seq,
                live: None,
                damaged_generation: None,
            }),
            end: Default::default(),
            writer_waker: OnceLock::new(),
            bulk_waker: OnceLock::new(),
        }
    }

    pub fn set_wakers(&self, writer: Waker, bulk: Waker) {
        assert!(self.writer_waker.set(writer).is_ok(), "the journal has one writer");
        assert!(self.bulk_waker.set(bulk).is_ok(), "the journal has one worker for bulk");
    }

    /// Queues or holds an entry. The caller holds the log's lock, and calls [`Journal::wake`] after releasing it.
    pub fn push(&self, entry: NewEntry) -> Seq {
        let mut state = self.state.lock();
        state.bytes += entry_bytes(&entry.op);
        if state.must_hold(self.mode, &entry) {
            return state.held.push(entry);
        }
        let all = state.held.next_ticket();
        state.release_log(entry.tp, all, CommitTarget::Journal);
        let seq = state.enqueue(entry, CommitTarget::Journal);
        Seq::Known(seq)
    }

    /// Queues the held appends of a log that is closed without an entry.
    pub fn release_log(&self, tp: TopicPartition) {
        let mut state = self.state.lock();
        let all = state.held.next_ticket();
        state.release_log(tp, all, CommitTarget::Journal);
    }

    fn held_load(&self) -> GroupLoad {
        self.state.lock().held.load()
    }

    fn next_ticket(&self) -> Ticket {
        self.state.lock().held.next_ticket()
    }

    fn next_sync(&self, before: Ticket) -> Option<SegmentSync> {
        self.state.lock().held.next_sync(before)
    }

    /// Queues references to the held appends that a finished sync covers.
    fn release_synced(&self, sync: &SegmentSync) {
        match sync.scope {
            SyncScope::File { tp, .. } => {
                self.state.lock().release_log(tp, sync.before, CommitTarget::Segments)
            }
            SyncScope::Filesystem => self.state.lock().release_all(sync.before, CommitTarget::Segments),
        }
        self.wake_writer();
    }

    /// Queues the oldest held appends with their bytes. The bulk worker is woken when they are durable.
    fn release_part(&self) -> ReleasedPart {
        let mut state = self.state.lock();
        let bytes = state.release_part();
        let last_seq = state.position.next_seq - 1;
        state.awaited_seq = last_seq;
        drop(state);
        self.wake_writer();
        ReleasedPart { load: GroupLoad { bytes, files: 1 }, last_seq }
    }

    fn is_durable(&self, part: &ReleasedPart) -> bool {
        self.state.lock().durable_seq >= part.last_seq
    }

    fn set_hedge(&self, at: Option<Duration>) {
        self.state.lock().hedge_at = at;
        // The writer derives its period from this time.
        self.wake_writer();
    }

    fn hedge_at(&self) -> Option<Duration> {
        self.state.lock().hedge_at
    }

    fn has_queued(&self) -> bool {
        !self.state.lock().queue.is_empty()
    }

    /// Continues the numbering after the groups and entries that recovery has found.
    pub fn continue_from(&self, first_group: u64, next_seq: u64) {
        let mut state = self.state.lock();
        state.position.first_group = first_group;
        state.position.next_seq = state.position.next_seq.max(next_seq);
    }

    /// Wakes the workers that have pending work.
    pub fn wake(&self) {
        if self.has_queued() {
            self.wake_writer();
        }
        if self.held_load().files > 0 {
            self.wake_bulk();
        }
    }

    fn wake_bulk(&self) {
        if let Some(waker) = self.bulk_waker.get() {
            waker.wake();
        }
    }

    pub fn wake_writer(&self) {
        if let Some(waker) = self.writer_waker.get() {
            waker.wake();
        }
    }

    pub fn pending_bytes(&self) -> usize {
        self.state.lock().bytes
    }

    pub fn position(&self) -> JournalPosition {
        self.state.lock().position
    }

    /// Returns the position for a checkpoint that begins now.
    pub fn begin_checkpoint(&self) -> JournalPosition {
        let mut state = self.state.lock();
        state.checkpointed_seq = state.position.next_seq;
        state.position
    }

    fn checkpointed_seq(&self) -> u64 {
        self.state.lock().checkpointed_seq
    }

    /// Whether entries were pushed since the last checkpoint began.
    pub fn has_new_entries(&self) -> bool {
        let state = self.state.lock();
        state.position.next_seq > state.checkpointed_seq
    }

    /// The durable part of the current file, unless the scrub has found that file damaged.
    fn live_file(&self) -> Option<LiveFile> {
        let state = self.state.lock();
        state.live.filter(|live| state.damaged_generation != Some(live.generation))
    }

    /// Directs the next group to another file. Returns whether the damaged file is still the current file.
    fn mark_file_damaged(&self, generation: u64) -> bool {
        let mut state = self.state.lock();
        state.damaged_generation = Some(generation);
        state.position.generation == generation
    }

    fn is_file_damaged(&self, generation: u64) -> bool {
        self.state.lock().damaged_generation == Some(generation)
    }

    /// Takes queued entries up to these limits; the first entry may exceed them. `now` is the time of the disk's clock.
    fn take_group(&self, bytes_max: usize, entries_max: usize, now: Duration) -> Vec<QueuedEntry> {
        let mut state = self.state.lock();
        if state.hedge_at.is_some_and(|at| at <= now) {
            state.release_part();
        }
        let mut bytes = 0;
        let mut count = 0;
        for queued in state.queue.iter().take(entries_max) {
            let size = format::entry_size(&queued.entry.op, queued.target);
            if count > 0 && bytes + size > bytes_max {
                break;
            }
            bytes += size;
            count += 1;
        }
        state.queued_bytes -= bytes;
        if count == state.queue.len() {
            assert_eq!(state.queued_bytes, 0, "an empty queue has no bytes");
            // Taking the whole queue copies nothing, and frees the memory that a burst has left.
            return std::mem::take(&mut state.queue).into();
        }
        state.queue.drain(..count).collect()
    }

    /// Records that a group from `take_group` is durable.
    fn mark_durable(&self, group: &[QueuedEntry], live: LiveFile) {
        let bytes = group_cost(group);
        let mut state = self.state.lock();
        assert_eq!(state.position.generation, live.generation, "checkpoints name the file that is written");
        assert!(bytes <= state.bytes, "an entry becomes durable once");
        state.bytes -= bytes;
        state.live = Some(live);
        let was_awaited = state.durable_seq < state.awaited_seq;
        state.durable_seq = group[group.len() - 1].entry.seq;
        drop(state);
        if was_awaited {
            self.wake_bulk();
        }
    }

    /// Drops the queued entries, because the store is closed.
    pub fn abandon(&self) {
        let mut state = self.state.lock();
        // A running checkpoint may need the sequence numbers of the held appends.
        let all = state.held.next_ticket();
        state.release_all(all, CommitTarget::Journal);
        state.queued_bytes = 0;
        let queue = std::mem::take(&mut state.queue);
        drop(state);
        drop(queue);
    }

    fn begin_file(&self, generation: u64, first_group: u64) {
        let mut state = self.state.lock();
        state.position.generation = generation;
        state.position.first_group = first_group;
    }
}

/// Size of an entry with its payload, in bytes. The limits on pending bytes use this size.
pub fn entry_bytes(op: &Op) -> usize {
    format::entry_size(op, CommitTarget::Journal)
}

fn group_cost(group: &[QueuedEntry]) -> usize {
    group.iter().map(|queued| entry_bytes(&queued.entry.op)).sum()
}
