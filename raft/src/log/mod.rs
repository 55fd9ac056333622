//! The Raft log and vote, stored with `storage::disk`.
//!
//! ```text
//!   openraft ── append, vote, truncate, purge ──► queue ──► worker: one frame, one fdatasync ──► callbacks
//!       ▲                                           │
//!       └── entries ◄── memory (recent) or disk ◄───┘
//! ```
//! `frame` defines the format, `recovery` opens the log, `state` is the index in memory, and `worker` writes.
//! `end_note` and `verify` reveal damage, and `salvage` and `fragments` keep what it has left.
//!
//! Invariants: appended entries can be read at once, and are durable when their callback reports so; a vote
//! is durable when `save_vote` returns; operations reach the disk in the order of the calls; opening the log
//! cuts a torn tail, but never a damaged part.

mod end_note;
mod fragments;
mod frame;
mod recovery;
mod salvage;
mod state;
mod verify;
mod worker;

pub use fragments::Fragments;
#[cfg(test)]
pub use frame::Record as LogRecord;
pub use frame::{crc32c, seal, unseal};
pub use recovery::LogError;
pub use salvage::{NewLog, Salvage};

use crate::types::{Entry, LogId, TypeConfig, Vote};
use frame::Record;
use futures::Stream;
use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use parking_lot::Mutex;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use strandline_storage::disk::Disk;
use strandline_storage::worker::{Waker, WorkerHost};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;
use worker::{Completion, Limits, LogWorker, Op, SharedLogState};

/// Most bytes of entries that one read returns for replication or applying (but always at least one entry).
pub const READ_BYTES: usize = 1 << 20;

/// Time for a vote to become durable. After it, this node counts as having left its present term.
const VOTE_PATIENCE: Duration = Duration::from_millis(500);

/// Sizes of the log.
#[derive(Clone, Debug)]
pub struct LogConfig {
    /// Approximate size at which a segment is closed.
    pub segment_bytes: u64,
    /// Bytes of zeros that are written ahead of the frames. A sync that changes neither the file's length nor its
    /// extents need not write the file system's own metadata.
    pub prewrite_bytes: u64,
    /// Most bytes of flushed entries that are kept in memory.
    pub cache_bytes: usize,
    /// Most bytes of entries that wait for the disk, which may be full for days. Further ones are refused.
    pub queue_bytes: usize,
}

impl Default for LogConfig {
    fn default() -> Self {
        LogConfig {
            segment_bytes: 4 << 20,
            prewrite_bytes: 64 << 10,
            cache_bytes: 1 << 20,
            queue_bytes: 128 << 20,
        }
    }
}

/// Handle to the open log; clones share it.
#[derive(Clone)]
pub struct LogStore {
    shared: Arc<Mutex<SharedLogState>>,
    waker: Waker,
    queue_bytes_max: usize,
    delayed_vote: watch::Sender<Option<Vote>>,
    vote_sync: Arc<Mutex<VoteSync>>,
}

/// The timing of the last sync of a vote.
#[derive(Clone, Copy, Debug)]
pub struct VoteSync {
    /// `None` while another vote is being saved.
    pub ended: Option<Instant>,
    pub took: Duration,
}

impl Debug for LogStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "LogStore({:?})", self.shared.lock().state.range())
    }
}

impl LogStore {
    /// Opens or creates the log in `dir` and hands its writer to `host`. Blocks while the whole log is read.
    /// `salt` distinguishes the new segments of this log from any other bytes; it may differ between starts.
    pub fn open(
        disk: Arc<dyn Disk>,
        host: &dyn WorkerHost,
        dir: &Path,
        config: &LogConfig,
        salt: u64,
    ) -> Result<Self, LogError> {
        let recovered = recovery::open(&*disk, dir)?;
        let shared = SharedLogState { state: recovered.state, ..SharedLogState::default() };
        let shared = Arc::new(Mutex::new(shared));
        let worker = LogWorker {
            shared: shared.clone(),
            disk,
            dir: dir.to_owned(),
            segments: recovered.segments,
            next_lsn: recovered.next_lsn,
            salt,
            limits: Limits {
                segment_bytes: config.segment_bytes,
                prewrite_bytes: config.prewrite_bytes,
                cache_bytes: config.cache_bytes,
                frame_bytes: 8 << 20,
            },
            roll_at: config.segment_bytes,
            stuck: Vec::new(),
            end_note: None,
        };
        worker.publish_segments();
        Ok(LogStore {
            shared,
            waker: host.spawn(Box::new(worker)),
            queue_bytes_max: config.queue_bytes,
            delayed_vote: watch::Sender::default(),
            vote_sync: Arc::new(Mutex::new(VoteSync { ended: Some(Instant::now()), took: Duration::ZERO })),
        })
    }

    /// Whether the log has never been written: it has neither a vote nor an entry.
    pub fn is_blank(&self) -> bool {
        let shared = self.shared.lock();
        shared.state.vote.is_none() && shared.state.last_log_id().is_none()
    }

    /// The newest vote, durable or not.
    pub fn vote(&self) -> Option<Vote> {
        self.shared.lock().state.vote
    }

    /// The term of the newest vote.
    pub fn term(&self) -> u64 {
        self.vote().map_or(0, |vote| vote.leader_id.term)
    }

    /// The last entry, purged or not.
    pub fn last(&self) -> Option<LogId> {
        self.shared.lock().state.last_log_id()
    }

    /// The last entry that is known to be committed.
    pub fn committed(&self) -> Option<LogId> {
        let shared = self.shared.lock();
        shared.state.committed.max(shared.state.purged)
    }

    /// Whether this entry is in the log and not purged.
    pub fn has(&self, id: LogId) -> bool {
        self.shared.lock().state.slot(id.index).is_some_and(|slot| slot.log_id == id)
    }

    /// Whether the entry after `previous` has been purged.
    pub fn has_purged_after(&self, previous: Option<&LogId>) -> bool {
        let next = previous.map_or(0, |id| id.index + 1);
        self.shared.lock().state.purged.is_some_and(|purged| purged.index >= next)
    }

    /// Index after the last entry, purged or not; 0 if there has been none.
    pub fn end(&self) -> u64 {
        self.shared.lock().state.last_log_id().map_or(0, |id| id.index + 1)
    }

    /// Returns a committed entry of this log in whose place the leader with this vote has one of `theirs`.
    pub fn contradicted(&self, leader: &Vote, theirs: impl Iterator<Item = LogId>) -> Option<LogId> {
        self.shared.lock().state.contradicted(leader, theirs)
    }

    /// Bytes of the entries that are not purged.
    pub fn live_bytes(&self) -> u64 {
        self.shared.lock().state.live_bytes()
    }

    /// Bytes of the entries after `index`.
    pub fn bytes_after(&self, index: u64) -> u64 {
        self.shared.lock().state.bytes_after(index)
    }

    /// The last entry to purge so that those up to `index` have at most `limit` bytes. `None`: they have not more.
    pub fn surplus(&self, index: u64, limit: u64) -> Option<u64> {
        self.shared.lock().state.surplus(index, limit)
    }

    /// The share of the queue that is in use. From 1 on, no further entries may be added.
    pub fn queue_load(&self) -> f64 {
        self.shared.lock().queued_bytes as f64 / self.queue_bytes_max as f64
    }

    /// Checks whether further entries may be added.
    ///
    /// # Errors
    /// Too many wait for the disk.
    pub fn check_queue(&self) -> Result<(), String> {
        match self.queue_load() < 1.0 {
            true => Ok(()),
            false => Err(format!(
                "{} bytes of metadata changes wait for this node's disk; make room on it",
                self.shared.lock().queued_bytes
            )),
        }
    }

    /// The vote that Raft has been trying to save for longer than usual. Until it is saved, Raft does nothing
    /// else on this node.
    pub fn delayed_vote(&self) -> watch::Receiver<Option<Vote>> {
        self.delayed_vote.subscribe()
    }

    pub(crate) fn vote_sync(&self) -> VoteSync {
        *self.vote_sync.lock()
    }

    /// From now on, a write that finds no space fails, with everything after it. Otherwise it is repeated until
    /// there is space.
    pub fn fail_without_space(&self) {
        self.shared.lock().fails_without_space = true;
        self.waker.wake();
    }

    fn enqueue(&self, change: impl FnOnce(&mut SharedLogState) -> io::Result<()>) -> io::Result<()> {
        {
            let mut shared = self.shared.lock();
            if let Some(failed) = &shared.failed {
                return Err(io::Error::other(format!("the raft log has failed earlier: {failed}")));
            }
            change(&mut shared)?;
        }
        self.waker.wake();
        Ok(())
    }

    /// Queues one record and waits until it is durable.
    async fn write_durably(
        &self,
        record: Record,
        purge: Option<LogId>,
        change: impl FnOnce(&mut SharedLogState),
    ) -> io::Result<()> {
        let (waiter, done) = oneshot::channel();
        let record = frame::encode_record(&record);
        self.enqueue(|shared| {
            change(shared);
            let done = Some(Completion::Waiter(waiter));
            shared.push(Op { record, entry: None, purge, done });
            Ok(())
        })?;
        done.await.map_err(|_| io::Error::other("the raft log's writer has stopped"))?
    }

    /// Waits until everything that was appended before this call is durable.
    pub async fn flushed(&self) -> io::Result<()> {
        let (waiter, done) = oneshot::channel();
        self.enqueue(|shared| {
            // Calls that have timed out must not pile up while the disk is full.
            let is_abandoned = |op: &Op| matches!(&op.done, Some(Completion::Waiter(w)) if w.is_closed());
            shared.queue.retain(|op| !(op.record.is_empty() && is_abandoned(op)));
            let done = Some(Completion::Waiter(waiter));
            shared.push(Op { record: Vec::new(), entry: None, purge: None, done });
            Ok(())
        })?;
        done.await.map_err(|_| io::Error::other("the raft log's writer has stopped"))?
    }

    /// Returns the existing entries of `start..end`, at most `max_bytes` but at least one. The result is a
    /// consistent state of the log, even if the log changes meanwhile.
    fn read(&self, start: u64, end: u64, max_bytes: usize) -> io::Result<Vec<Entry>> {
        enum EntrySource {
            InMemory(Entry),
            OnDisk(LogId, state::Location),
        }
        let mut found = Vec::new();
        {
            let shared = self.shared.lock();
            let Some((first, last)) = shared.state.range() else { return Ok(Vec::new()) };
            let mut bytes = 0;
            for index in start.max(first)..end.min(last + 1) {
                let slot = shared.state.slot(index).expect("entries are contiguous");
                bytes += slot.bytes as usize;
                if !found.is_empty() && bytes > max_bytes {
                    break;
                }
                found.push(match &slot.cached {
                    Some(entry) => EntrySource::InMemory((**entry).clone()),
                    None => {
                        let location =
                            slot.location.clone().expect("an entry that is not in memory is on disk");
                        EntrySource::OnDisk(slot.log_id, location)
                    }
                });
            }
        }
        let load = |found| match found {
            EntrySource::InMemory(entry) => Ok(entry),
            EntrySource::OnDisk(log_id, location) => read_entry(log_id, &location),
        };
        found.into_iter().map(load).collect()
    }
}

fn read_entry(log_id: LogId, location: &state::Location) -> io::Result<Entry> {
    let mut bytes = vec![0; location.bytes as usize];
    location.file.read_exact_at(&mut bytes, location.position)?;
    match frame::decode_record(&bytes)? {
        (Record::Entry(entry), _) if entry.log_id == log_id => Ok(entry),
        _ => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("raft log: entry {log_id} was not found at byte {}", location.position),
        )),
    }
}

fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(at) => *at,
        Bound::Excluded(at) => at + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(at) => at + 1,
        Bound::Excluded(at) => *at,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let (start, end) = bounds(&range);
        self.read(start, end, usize::MAX)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.vote())
    }

    /// Reads entries for replication. Returns none if the first one has been purged: the remaining entries
    /// would be sent as if they followed `start - 1`.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let entries = self.read(start, end, READ_BYTES)?;
        let follow = entries.first().is_some_and(|entry| entry.log_id.index == start);
        Ok(if follow { entries } else { Vec::new() })
    }

    /// Reads further entries while the stream is consumed, so that the log is not locked for long.
    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = bounds(&range);
        let state = (self.clone(), start, Vec::new().into_iter());
        futures::stream::unfold(
            state,
            move |(log, next, mut chunk): (LogStore, u64, std::vec::IntoIter<Entry>)| {
                let item = match chunk.next() {
                    Some(entry) => Some(Ok(entry)),
                    None if next >= end => None,
                    None => match log.read(next, end, READ_BYTES) {
                        Ok(entries) => {
                            chunk = entries.into_iter();
                            chunk.next().map(Ok)
                        }
                        Err(error) => Some(Err(error)),
                    },
                };
                let next = match &item {
                    Some(Ok(entry)) => entry.log_id.index + 1,
                    _ => u64::MAX,
                };
                std::future::ready(item.map(|item| (item, (log, next, chunk))))
            },
        )
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let shared = self.shared.lock();
        Ok(LogState { last_purged_log_id: shared.state.purged, last_log_id: shared.state.last_log_id() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let vote = *vote;
        let saving = self.write_durably(Record::Vote(vote), None, |shared| shared.state.vote = Some(vote));
        let mut saving = std::pin::pin!(saving);
        let began = Instant::now();
        self.vote_sync.lock().ended = None;
        let saved = match tokio::time::timeout(VOTE_PATIENCE, &mut saving).await {
            Ok(saved) => saved,
            Err(_) => {
                self.delayed_vote.send_replace(Some(vote));
                let saved = saving.await;
                self.delayed_vote.send_replace(None);
                saved
            }
        };
        *self.vote_sync.lock() = VoteSync { ended: Some(Instant::now()), took: began.elapsed() };
        saved
    }

    /// This is only a hint that shortens the next start, so it is written together with the next frame.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let mut shared = self.shared.lock();
        shared.state.committed = committed;
        shared.committed_dirty = true;
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.shared.lock().state.committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<(Entry, Vec<u8>)> = entries.into_iter().map(with_encoding).collect();
        self.enqueue(|shared| {
            for (entry, record) in entries {
                let index = entry.log_id.index;
                let serial = shared.state.push(entry, record.len()).map_err(io::Error::other)?;
                shared.push(Op { record, entry: Some((index, serial)), purge: None, done: None });
            }
            let done = Some(Completion::Append(callback));
            shared.push(Op { record: Vec::new(), entry: None, purge: None, done });
            Ok(())
        })
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let change = |shared: &mut SharedLogState| shared.state.truncate_after(last);
        self.write_durably(Record::TruncateAfter(last), None, change).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let change = |shared: &mut SharedLogState| shared.state.purge(upto);
        self.write_durably(Record::Purge(upto), Some(upto), change).await
    }
}

/// Returns an entry together with the bytes of its record, without copying the entry.
fn with_encoding(entry: Entry) -> (Entry, Vec<u8>) {
    let record = Record::Entry(entry);
    let bytes = frame::encode_record(&record);
    let Record::Entry(entry) = record else { unreachable!("made above") };
    (entry, bytes)
}

#[cfg(test)]
mod tests;
