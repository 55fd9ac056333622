//! The only writer of the log. It takes all queued operations, writes them as one frame, syncs once, and
//! completes all of them (group commit).
//!
//! After a failed write or sync nothing more is written: the host ends the process, and until then every
//! operation returns the error. Only a write that found no space is repeated until it succeeds: nothing of it was
//! synced, so the same bytes may go to the same place. Until then this node counts for no majority and has no vote,
//! but it still learns what the others agree on, such as the deletion of a topic, which makes room. The queue is
//! bounded by [`LogConfig::queue_bytes`](super::LogConfig).

use super::end_note::EndNote;
use super::frame::{self, Record, SegmentHeader};
use super::recovery::{Segment, segment_path};
use super::state::{Location, LogState};
use crate::io::create_dir_durably;
use crate::types::{LogId, TypeConfig};
use openraft::storage::IOFlushed;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use strandline_storage::disk::{Disk, DiskFile, OpenMode};
use strandline_storage::worker::Worker;
use tokio::sync::oneshot;

/// An operation for the worker.
pub struct Op {
    /// The record with its header; empty if only the callback matters.
    pub record: Vec<u8>,
    /// Index and serial number, if the record is an entry.
    pub entry: Option<(u64, u64)>,
    /// Last purged entry: its segment and those before it may be removed once the record is durable.
    pub purge: Option<LogId>,
    pub done: Option<Completion>,
}

/// The receiver of an operation's result.
pub enum Completion {
    Append(IOFlushed<TypeConfig>),
    Waiter(oneshot::Sender<io::Result<()>>),
}

impl Completion {
    fn complete(self, result: io::Result<()>) {
        match self {
            Completion::Append(callback) => callback.io_completed(result),
            // The caller may have stopped waiting.
            Completion::Waiter(waiter) => drop(waiter.send(result)),
        }
    }
}

/// State shared by the log's handles and its worker.
#[derive(Default)]
pub struct SharedLogState {
    pub state: LogState,
    pub queue: VecDeque<Op>,
    /// Bytes of all records that are not durable yet: in the queue, or being written.
    pub queued_bytes: usize,
    /// Whether a write that finds no space fails, instead of being repeated.
    pub fails_without_space: bool,
    /// Whether `committed` has changed since it was last written.
    pub committed_dirty: bool,
    pub failed: Option<String>,
    /// The segments, and the length of their durable frames.
    pub durable: Vec<(SegmentHeader, u64)>,
    /// The newest segment that was found damaged.
    pub damaged: Option<u64>,
    /// Whether the file `end` is to be opened and written.
    pub is_end_note_due: bool,
}

impl SharedLogState {
    pub fn push(&mut self, op: Op) {
        self.queued_bytes += op.record.len();
        self.queue.push_back(op);
    }
}

/// The writer of the log.
pub struct LogWorker {
    pub shared: Arc<Mutex<SharedLogState>>,
    pub disk: Arc<dyn Disk>,
    pub dir: PathBuf,
    /// Oldest first; the last one is the active segment.
    pub segments: Vec<Segment>,
    pub next_lsn: u64,
    pub salt: u64,
    pub limits: Limits,
    /// Length at which the active segment is replaced by a new one.
    pub roll_at: u64,
    /// Operations that found no space.
    pub stuck: Vec<Op>,
    pub end_note: Option<Arc<dyn DiskFile>>,
}

/// Pause before a write is repeated that found no space.
const FULL_RETRY: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub segment_bytes: u64,
    pub prewrite_bytes: u64,
    pub cache_bytes: usize,
    pub frame_bytes: usize,
}

/// Hides that there was no space: after a failed sync nothing may be written again, whatever its reason.
fn never_repeated(error: io::Error) -> io::Error {
    io::Error::other(error)
}

/// Writes zeros behind a frame that ends at `end`, once the earlier ones are used up. The last part of a segment gets
/// none, so that a roll seldom has to cut them.
fn prewrite(segment: &mut Segment, end: u64, limits: Limits) -> io::Result<()> {
    let until = end + limits.prewrite_bytes;
    if end < segment.prewritten || until + limits.prewrite_bytes > limits.segment_bytes {
        return Ok(());
    }
    segment.prewritten = until;
    let zeros = vec![0; limits.prewrite_bytes as usize];
    match segment.file.write_all_at(&[io::IoSlice::new(&zeros)], end) {
        // The frame does not need them.
        Err(error) if error.kind() == io::ErrorKind::StorageFull => Ok(()),
        written => written,
    }
}

impl Worker for LogWorker {
    fn name(&self) -> &'static str {
        "raft-log"
    }

    fn run(&mut self) -> io::Result<()> {
        loop {
            if std::mem::take(&mut self.shared.lock().is_end_note_due) {
                self.end_note = EndNote::open_file(&*self.disk, &self.dir).ok().or(self.end_note.take());
                self.note_end();
            }
            let stuck = std::mem::take(&mut self.stuck);
            let repeated = !stuck.is_empty();
            let ops = if repeated { stuck } else { self.take() };
            if ops.is_empty() {
                return Ok(());
            }
            // A write that found no space may have left a part of its frame, which only the same frame at the
            // same place replaces. A roll would leave it in the middle of the log.
            let written = if repeated { self.write_frame(&ops) } else { self.write(&ops) };
            if matches!(&written, Err(error) if error.kind() == io::ErrorKind::StorageFull) {
                self.stuck = ops;
                if self.shared.lock().fails_without_space {
                    self.give_up();
                }
                return Ok(());
            }
            let result = written.and_then(|locations| {
                self.remove_purged(ops.iter().filter_map(|op| op.purge).max())?;
                Ok(locations)
            });
            match result {
                Ok(locations) => {
                    let mut shared = self.shared.lock();
                    shared.queued_bytes -= ops.iter().map(|op| op.record.len()).sum::<usize>();
                    for (op, location) in ops.iter().zip(locations) {
                        if let Some((index, serial)) = op.entry {
                            shared.state.flushed(index, serial, location);
                        }
                    }
                    shared.state.evict(self.limits.cache_bytes);
                    drop(shared);
                    ops.into_iter().filter_map(|op| op.done).for_each(|done| done.complete(Ok(())));
                }
                Err(error) => {
                    self.fail(ops, &error);
                    return Err(error);
                }
            }
        }
    }

    fn period(&self) -> Option<Duration> {
        (!self.stuck.is_empty()).then_some(FULL_RETRY)
    }

    fn stop(&mut self) {
        if !self.stuck.is_empty() {
            return self.give_up();
        }
        self.save_committed();
        let has_failed = self.shared.lock().failed.is_some();
        if !has_failed && let Err(error) = self.cut_zeros() {
            tracing::warn!(%error, "raft log: could not cut the zeros behind the last frame");
        }
        // An operation that comes later must not wait for this worker.
        self.fail(Vec::new(), &io::Error::other("the node has stopped"));
    }
}

impl LogWorker {
    pub fn publish_segments(&self) {
        let durable = &mut self.shared.lock().durable;
        durable.clear();
        durable.extend(self.segments.iter().map(|segment| (segment.header, segment.len)));
    }

    /// Writes the file `end`. The log is complete without it, so a failure is no error.
    fn note_end(&self) {
        let (Some(file), Some(Segment { header, .. })) = (&self.end_note, self.segments.last()) else {
            return;
        };
        let note = {
            let state = &self.shared.lock().state;
            let salt = frame::segment_salt(header.salt, header.number);
            EndNote { next_lsn: self.next_lsn, salt, vote: state.vote, last: state.last_log_id() }
        };
        if let Err(error) = note.write(&**file) {
            tracing::debug!(%error, "raft log: could not note its end");
        }
    }

    fn save_committed(&mut self) {
        let committed = {
            let mut shared = self.shared.lock();
            if !shared.committed_dirty || shared.failed.is_some() {
                return;
            }
            shared.committed_dirty = false;
            shared.state.committed
        };
        let record = frame::encode_record(&Record::Committed(committed));
        if let Err(error) = self.write(&[Op { record, entry: None, purge: None, done: None }]) {
            tracing::warn!(%error, "raft log: could not save the committed position, which is only a hint");
        }
    }

    /// Fails all operations, because there is no space and the node stops.
    fn give_up(&mut self) {
        let stuck = std::mem::take(&mut self.stuck);
        let full = "there was no space for the raft log until the node stopped";
        self.fail(stuck, &io::Error::new(io::ErrorKind::StorageFull, full));
    }

    /// Returns the error to the callers of `ops`, of everything in the queue, and of all later operations.
    fn fail(&mut self, ops: Vec<Op>, error: &io::Error) {
        let left = {
            let mut shared = self.shared.lock();
            shared.failed.get_or_insert_with(|| error.to_string());
            shared.queued_bytes = 0;
            std::mem::take(&mut shared.queue)
        };
        let again = || io::Error::new(error.kind(), error.to_string());
        ops.into_iter().chain(left).filter_map(|op| op.done).for_each(|done| done.complete(Err(again())));
    }

    /// Takes the queued operations, at most as many as fit into one frame, and adds the committed position if
    /// it changed.
    fn take(&mut self) -> Vec<Op> {
        let mut shared = self.shared.lock();
        let mut ops = Vec::new();
        let mut bytes = 0;
        while let Some(op) = shared.queue.front() {
            if !ops.is_empty() && bytes + op.record.len() > self.limits.frame_bytes {
                break;
            }
            bytes += op.record.len();
            ops.extend(shared.queue.pop_front());
        }
        if bytes > 0 && shared.committed_dirty {
            shared.committed_dirty = false;
            let record = frame::encode_record(&Record::Committed(shared.state.committed));
            shared.queued_bytes += record.len();
            ops.push(Op { record, entry: None, purge: None, done: None });
        }
        ops
    }

    /// Writes one durable frame, into a new segment if the active one is full, and returns the position of each
    /// record.
    fn write(&mut self, ops: &[Op]) -> io::Result<Vec<Location>> {
        let bytes: usize = ops.iter().map(|op| op.record.len()).sum();
        let damaged = self.shared.lock().damaged;
        let is_damaged = self.segments.last().is_some_and(|active| Some(active.header.number) == damaged);
        if is_damaged {
            create_dir_durably(&*self.disk, &self.dir)?;
        }
        if self.segments.is_empty() || is_damaged || self.active().len + bytes as u64 > self.roll_at {
            self.roll()?;
        }
        self.write_frame(ops)
    }

    /// Writes one durable frame into the active segment and returns the position of each record.
    fn write_frame(&mut self, ops: &[Op]) -> io::Result<Vec<Location>> {
        let payload: Vec<&[u8]> = ops.iter().map(|op| op.record.as_slice()).collect();
        let bytes: usize = payload.iter().map(|p| p.len()).sum();
        let segment = self.segments.last_mut().expect("`write` makes one before the first frame");
        let mut locations = Vec::with_capacity(ops.len());
        let mut position = segment.len + frame::FRAME_HEADER_BYTES as u64;
        for op in ops {
            let bytes = op.record.len() as u32;
            locations.push(Location { file: segment.file.clone(), position, bytes });
            position += u64::from(bytes);
            segment.max_index = segment.max_index.max(op.entry.map(|(index, _)| index));
        }
        if bytes > 0 {
            let header = frame::encode_frame_header(segment.header.salt, self.next_lsn, &payload);
            let mut bufs = vec![io::IoSlice::new(&header)];
            bufs.extend(payload.iter().filter(|p| !p.is_empty()).map(|p| io::IoSlice::new(p)));
            segment.file.write_all_at(&bufs, segment.len)?;
            prewrite(segment, position, self.limits)?;
            segment.file.sync_data().map_err(never_repeated)?;
            segment.len = position;
            self.next_lsn += 1;
            self.publish_segments();
            self.note_end();
        }
        Ok(locations)
    }

    fn active(&self) -> &Segment {
        self.segments.last().expect("checked by the caller")
    }

    /// Ends the active segment with its last frame, as earlier releases expect of a closed one. At the end of the
    /// log they would cut the zeros themselves, and lose the reserved space.
    fn cut_zeros(&mut self) -> io::Result<()> {
        let Some(segment) = self.segments.last_mut().filter(|s| s.prewritten > s.len) else { return Ok(()) };
        segment.file.set_len(segment.len)?;
        segment.file.sync_data().map_err(never_repeated)?;
        segment.prewritten = segment.len;
        match segment.file.allocate(self.limits.segment_bytes) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => Ok(()),
            reserved => reserved,
        }
    }

    /// Starts a new segment. If the disk is full, the present one is used for as long as possible.
    fn roll(&mut self) -> io::Result<()> {
        let number = self.segments.last().map_or(0, |s| s.header.number + 1);
        let path = segment_path(&self.dir, number);
        match self.cut_zeros().and_then(|()| self.create_segment(number, path.clone())) {
            Ok(segment) => {
                self.roll_at = self.limits.segment_bytes;
                self.segments.push(segment);
                self.next_lsn += 1;
                Ok(())
            }
            Err(error) if error.kind() == io::ErrorKind::StorageFull && !self.segments.is_empty() => {
                tracing::warn!(%error, "raft log: no space for a new segment; continuing in the current one");
                if self.disk.exists(&path)? {
                    self.disk.remove_file(&path).map_err(never_repeated)?;
                    self.disk.sync_dir(&self.dir).map_err(never_repeated)?;
                }
                self.roll_at = self.active().len + self.limits.segment_bytes / 4;
                Ok(())
            }
            Err(error) => Err(never_repeated(error)),
        }
    }

    fn create_segment(&mut self, number: u64, path: PathBuf) -> io::Result<Segment> {
        let file = self.disk.open(&path, OpenMode::CreateNew)?;
        file.allocate(self.limits.segment_bytes)?;
        let header = SegmentHeader { number, salt: frame::segment_salt(self.salt, number) };
        let checkpoint = {
            let shared = self.shared.lock();
            let LogState { vote, purged, committed, .. } = &shared.state;
            Record::Checkpoint { vote: *vote, purged: *purged, committed: *committed }
        };
        let block = frame::encode_first_block(header, self.next_lsn, &checkpoint);
        file.write_all_at(&[io::IoSlice::new(&block)], 0)?;
        file.sync_data()?;
        self.disk.sync_dir(&self.dir)?;
        Ok(Segment { header, path, file, len: block.len() as u64, prewritten: 0, max_index: None })
    }

    /// Removes the segments whose entries are all purged, except for the active one. They are removed oldest
    /// first, each durably before the next, so that there is never a gap.
    fn remove_purged(&mut self, purged: Option<LogId>) -> io::Result<()> {
        let Some(purged) = purged else { return Ok(()) };
        while self.segments.len() > 1 && self.segments[0].max_index.is_none_or(|max| max <= purged.index) {
            let segment = self.segments.remove(0);
            self.publish_segments();
            match self.disk.remove_file(&segment.path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                removed => removed?,
            }
            self.disk.sync_dir(&self.dir)?;
        }
        Ok(())
    }
}
