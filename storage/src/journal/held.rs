//! Large appends that are held back from the journal's queue, so that small appends of other logs can overtake them.
//!
//! Recovery needs the entries in the order of their sequence numbers. So a held append gets its number only when it
//! joins the queue. It keeps its position among the entries of its own log.
//!
//! An append is held if its log then has at least 64 KiB waiting here, or if it has 8 KiB while 128 KiB are queued. Any
//! other operation on a log first releases that log's held appends. A checkpoint releases the appends that it covers,
//! because it records their numbers. So the journal's files look as if there were a single queue, and recovery needs no
//! rule for held appends.
//!
//! The other queues on the write path make the same distinction at 64 KiB: `node/src/context/journal_room` and
//! `node/src/partition/replica/ready_queue.rs`. A small write still waits for bulk in its own partition, on its own
//! connection, and in the socket buffers between two nodes. It also waits while its replication stream has no room in
//! the follower's journal, which may happen when a node catches up on many partitions.

use super::segment_sync::{SegmentSync, SyncScope};
use super::target_chooser::GroupLoad;
use super::{NewEntry, entry_bytes};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, OnceLock, Weak};
use strandline_record::TopicPartition;

/// If half of the logs hold this many bytes, each log gets its own sync. Otherwise one `syncfs` costs less.
const OWN_SYNC_BYTES: usize = 256 << 10;
/// Up to this many logs always get their own syncs.
const FEW_LOGS: usize = 2;

/// The sequence number of an entry.
#[derive(Clone, Debug)]
pub enum Seq {
    Known(u64),
    /// Set when the entry is released.
    Held(Arc<OnceLock<u64>>),
}

impl Seq {
    /// Returns the number.
    ///
    /// # Panics
    /// If the entry is still held.
    pub fn get(&self) -> u64 {
        match self {
            Seq::Known(seq) => *seq,
            Seq::Held(seq) => *seq.get().expect("the entry was released"),
        }
    }
}

/// A position in the order in which appends were held.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(u64);

#[derive(Debug)]
pub struct HeldAppend {
    ticket: Ticket,
    pub entry: NewEntry,
    pub seq: Arc<OnceLock<u64>>,
}

#[derive(Debug, Default)]
struct HeldLog {
    /// Never empty.
    appends: VecDeque<HeldAppend>,
    bytes: usize,
}

/// The held appends of all logs.
#[derive(Debug, Default)]
pub struct HeldAppends {
    logs: BTreeMap<TopicPartition, HeldLog>,
    order: BTreeMap<Ticket, TopicPartition>,
    bytes: usize,
    next: Ticket,
}

impl HeldAppends {
    pub fn push(&mut self, entry: NewEntry) -> Seq {
        let ticket = self.next;
        self.next.0 += 1;
        self.order.insert(ticket, entry.tp);
        self.bytes += entry_bytes(&entry.op);
        let seq = Arc::new(OnceLock::new());
        let log = self.logs.entry(entry.tp).or_default();
        log.bytes += entry_bytes(&entry.op);
        log.appends.push_back(HeldAppend { ticket, entry, seq: seq.clone() });
        Seq::Held(seq)
    }

    /// Takes the oldest append of a log, if it was held before `before`.
    pub fn pop(&mut self, tp: TopicPartition, before: Ticket) -> Option<HeldAppend> {
        let log = self.logs.get_mut(&tp)?;
        if log.appends.front()?.ticket >= before {
            return None;
        }
        let append = log.appends.pop_front()?;
        log.bytes -= entry_bytes(&append.entry.op);
        if log.appends.is_empty() {
            assert_eq!(log.bytes, 0, "a log without held appends has no held bytes");
            self.logs.remove(&tp);
        }
        self.bytes -= entry_bytes(&append.entry.op);
        let owner = self.order.remove(&append.ticket);
        assert_eq!(owner, Some(tp), "each held append is listed in the order of all logs");
        Some(append)
    }

    /// Takes the oldest append of all logs, if it was held before `before`.
    pub fn pop_oldest(&mut self, before: Ticket) -> Option<HeldAppend> {
        let (_, tp) = self.order.first_key_value()?;
        self.pop(*tp, before)
    }

    /// The ticket of the next append.
    pub fn next_ticket(&self) -> Ticket {
        self.next
    }

    pub fn load(&self) -> GroupLoad {
        GroupLoad { bytes: self.bytes, files: self.logs.len() }
    }

    pub fn bytes_of(&self, tp: TopicPartition) -> usize {
        self.logs.get(&tp).map_or(0, |log| log.bytes)
    }

    /// Returns a sync that covers the oldest append, if it was held before `before`.
    pub fn next_sync(&self, before: Ticket) -> Option<SegmentSync> {
        let (_, tp) = self.order.range(..before).next()?;
        let large_logs = self.logs.values().filter(|log| log.bytes >= OWN_SYNC_BYTES).count();
        let is_concentrated = self.logs.len() <= FEW_LOGS.max(2 * large_logs);
        if is_concentrated && let Some(sync) = self.sync_of_first_file(*tp) {
            return Some(sync);
        }
        Some(SegmentSync { scope: SyncScope::Filesystem, before: self.next, load: self.load() })
    }

    /// Returns a sync of the file with a log's oldest held append. `None`: the file was closed meanwhile, so only a sync
    /// of the file system reports its write errors.
    fn sync_of_first_file(&self, tp: TopicPartition) -> Option<SegmentSync> {
        let appends = &self.logs.get(&tp)?.appends;
        let first = &appends.front()?.entry;
        let file = first.file.as_ref()?;
        let in_file = appends
            .iter()
            .take_while(|append| append.entry.file.as_ref().is_some_and(|other| Weak::ptr_eq(file, other)));
        let last = in_file.last()?;
        let (number, first_range) = first.op.written()?;
        let (_, last_range) = last.entry.op.written()?;
        Some(SegmentSync {
            scope: SyncScope::File { tp, number, file: file.upgrade()?, from: first_range.start },
            before: Ticket(last.ticket.0 + 1),
            load: GroupLoad { bytes: (last_range.end - first_range.start) as usize, files: 1 },
        })
    }
}
