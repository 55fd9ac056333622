//! One journal for all logs of a node, which makes appended batches durable (group commit).
//!
//! ```text
//!   logs ──push (in the log's lock)──► pending ──┐ the worker takes all there is, up to a bound
//!                                                ▼
//!      flushed ends move ◄── one fdatasync ◄── one write ── current file ──full──► next file
//!                                                                                   │
//!      prewritten, free files ◄── checkpoint: everything before is in the segments ─┘
//! ```
//!
//! Invariants:
//! * A log pushes its entry under its own lock, after the bytes are written to its segment. So the entries of
//!   a log are in its order, and everything with a sequence number is in the page cache of a segment.
//! * A group is written only after the previous one is durable. So a readable group proves that every earlier
//!   group was once on disk as a whole.
//! * The bytes of an append are durable, in the journal or in their segment, before the group that names them
//!   can be read.
//! * A file is reused only after a checkpoint that covers all of it is durable.
//!
//! In builds with assertions, `JournalWriter::check_invariants` checks them after each group.

mod choice;
mod end;
mod files;
pub mod format;
pub mod reader;
mod scrub;
mod segment_sync;
mod write_back;
mod writer;

use crate::lock::Mutex;
use crate::log::{FlushedEnd, PartitionLog};
use crate::worker::Waker;
use end::EndFile;
pub use end::JournalEnd;
pub use files::{JOURNAL, JournalFiles, list};
pub use format::{Entry, Op};
use scrub::LiveFile;
pub use scrub::{JournalCursor, check_live_file};
pub use segment_sync::SegmentSync;
use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use strandline_record::TopicPartition;
pub use write_back::WriteBack;
pub use writer::JournalWriter;

#[derive(Debug)]
pub struct Pending {
    pub entry: Entry,
    /// The log to notify once the entry is durable, with its end at the time of the entry.
    pub notify: Option<(Arc<PartitionLog>, FlushedEnd)>,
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
    queue: VecDeque<Pending>,
    /// Payload bytes of the entries that are queued or being written.
    bytes: usize,
    position: JournalPosition,
    /// First sequence number that the last checkpoint does not cover. That checkpoint may still be running.
    checkpointed_seq: u64,
    live: Option<LiveFile>,
    /// Generation of the last file that the scrub found damaged.
    given_up: Option<u64>,
}

#[derive(Debug)]
pub struct Journal {
    state: Mutex<State>,
    waker: OnceLock<Waker>,
    pub end: parking_lot::Mutex<EndFile>,
}

impl Journal {
    pub fn new(position: JournalPosition) -> Self {
        Journal {
            state: Mutex::new(State {
                queue: VecDeque::new(),
                bytes: 0,
                position,
                checkpointed_seq: position.next_seq,
                live: None,
                given_up: None,
            }),
            end: Default::default(),
            waker: OnceLock::new(),
        }
    }

    pub fn set_waker(&self, waker: Waker) {
        assert!(self.waker.set(waker).is_ok(), "the journal has one worker");
    }

    /// Queues an entry and returns its sequence number. The caller holds the log's lock, and wakes the worker
    /// after releasing it.
    pub fn push(
        &self,
        tp: TopicPartition,
        prev: u64,
        op: Op,
        notify: Option<(Arc<PartitionLog>, FlushedEnd)>,
    ) -> u64 {
        let mut state = self.state.lock();
        let seq = state.position.next_seq;
        state.position.next_seq += 1;
        state.bytes += cost(&op);
        state.queue.push_back(Pending { entry: Entry { seq, prev, tp, op }, notify });
        seq
    }

    /// Continues after the entries that were found at a start.
    pub fn continue_from(&self, first_group: u64, next_seq: u64) {
        let mut state = self.state.lock();
        state.position.first_group = first_group;
        state.position.next_seq = state.position.next_seq.max(next_seq);
    }

    pub fn wake(&self) {
        if let Some(waker) = self.waker.get() {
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

    fn live_file(&self) -> Option<LiveFile> {
        let state = self.state.lock();
        state.live.filter(|live| state.given_up != Some(live.generation))
    }

    /// Sends the next group to another file. `false`: the writer has already left this one.
    fn give_up_file(&self, generation: u64) -> bool {
        let mut state = self.state.lock();
        state.given_up = Some(generation);
        state.position.generation == generation
    }

    fn is_given_up(&self, generation: u64) -> bool {
        self.state.lock().given_up == Some(generation)
    }

    /// Takes queued entries up to these bounds, but at least one if there is any.
    fn take(&self, bytes_max: usize, entries_max: usize) -> Vec<Pending> {
        let mut state = self.state.lock();
        let mut bytes = 0;
        let mut count = 0;
        for pending in state.queue.iter().take(entries_max) {
            bytes += cost(&pending.entry.op);
            if count > 0 && bytes > bytes_max {
                break;
            }
            count += 1;
        }
        if count == state.queue.len() {
            // Taking the whole queue copies nothing, and releases the memory of a queue that a burst made
            // large.
            return std::mem::take(&mut state.queue).into();
        }
        state.queue.drain(..count).collect()
    }

    /// Records that entries returned by `take` are durable.
    fn done(&self, group: &[Pending], live: LiveFile) {
        let bytes: usize = group.iter().map(|pending| cost(&pending.entry.op)).sum();
        let mut state = self.state.lock();
        state.bytes = state.bytes.saturating_sub(bytes);
        state.live = Some(live);
    }

    /// Drops the queued entries, because the store is closed.
    pub fn abandon(&self) {
        let queue = std::mem::take(&mut self.state.lock().queue);
        drop(queue);
    }

    fn begin_file(&self, generation: u64, first_group: u64) {
        let mut state = self.state.lock();
        state.position.generation = generation;
        state.position.first_group = first_group;
    }
}

/// Size of an entry as the limits count it, in bytes.
pub fn cost(op: &Op) -> usize {
    match op {
        Op::Append { bytes, .. } => bytes.len() + format::ENTRY_BYTES,
        _ => format::ENTRY_BYTES,
    }
}
