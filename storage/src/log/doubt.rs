//! Decides whether what could not be read is damaged, and takes back marks of damage that are no longer true.
//!
//! ```text
//!   a read finds wrong bytes ──────────────────────────────────────────────────► mark
//!   a read fails ──► doubt ──read again every second──► wrong bytes, or it fails for LASTING ──► mark
//!                                                   └──► good: forgotten
//!   mark ──read again at a start, every minute and before a repair──► good: withdrawn, or moved to the next bad place
//! ```
//!
//! Only errors of the device become damage. A lack of memory or descriptors says nothing about the bytes.
//!
//! A mark at the log end says that records may be missing after it ([`Inner::ends_whole`]). No read can disprove that,
//! so a mark in front of the end moves there if the log has lost its end as well.

use super::state::{index_path, open_segment, read_fault};
use super::{Health, Inner, PartitionLog, StorageFault};
use crate::disk::is_device_error;
use crate::epochs::EpochCache;
use crate::index;
use crate::journal::Op;
use crate::segment::{Scanner, Segment, log_dir, segment_name};
use crate::shared::Shared;
use crate::store::Store;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use strandline_record::{Offset, TopicPartition};

/// Time for which reads of a place must fail until it counts as damaged, in ms. A connection to a disk that was
/// interrupted comes back within seconds.
const LASTING_MS: i64 = 10_000;
/// Interval between two reads of a marked place, in ms.
const MARKED_EVERY_MS: i64 = 60_000;
/// Bytes that are read from the doubtful offset on. A read can report damage up to one index entry too early.
const READ_BYTES: u64 = 1 << 20;

/// A place that could not be read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Doubt {
    from: Offset,
    /// Uptime of the process since which only the device has failed, in ms.
    since_ms: i64,
}

/// State of a log that its examination needs.
pub(crate) struct View {
    segments: VecDeque<Segment>,
    epochs: EpochCache,
    start: Offset,
    truncations: u64,
}

#[derive(Debug)]
pub(crate) enum Finding {
    Good,
    /// The bytes from this offset on are not what was written.
    Damaged(Offset),
    Unreadable(Offset, io::Error),
}

impl View {
    fn segment_of(&self, offset: Offset) -> Option<&Segment> {
        self.segments.get(self.segments.partition_point(|segment| segment.end <= offset))
    }

    /// Reads the batches from `from` on, up to [`READ_BYTES`], and checks that the files after them are complete.
    pub fn examine(&self, shared: &Shared, tp: TopicPartition, from: Offset) -> Finding {
        match self.read(shared, tp, from.max(self.start)) {
            Ok(()) => Finding::Good,
            Err(StorageFault::Damaged(at)) => Finding::Damaged(at.max(self.start)),
            Err(StorageFault::Unreadable(at, error)) => Finding::Unreadable(at.max(self.start), error),
            Err(StorageFault::Io(error)) => Finding::Unreadable(from, error),
            Err(StorageFault::Full) => Finding::Unreadable(from, io::ErrorKind::StorageFull.into()),
        }
    }

    fn read(&self, shared: &Shared, tp: TopicPartition, from: Offset) -> Result<(), StorageFault> {
        let Some(segment) = self.segment_of(from) else { return Ok(()) };
        let files = shared.disk.read_dir(&log_dir(&shared.root, tp));
        let files = files.map_err(|error| read_fault(shared, error, from))?;
        let lengths: BTreeMap<&str, u64> = files.iter().map(|file| (file.name.as_str(), file.len)).collect();
        let length =
            |segment: &Segment| lengths.get(segment_name(segment.base, segment.number).as_str()).copied();
        if length(segment).is_some() {
            self.read_segment(shared, tp, segment, from)?;
        }
        let later = self.segments.iter().filter(|segment| segment.end > from);
        let short = later.into_iter().find(|segment| length(segment).is_none_or(|len| len < segment.bytes));
        short.map_or(Ok(()), |short| Err(StorageFault::Damaged(short.base.max(from))))
    }

    fn read_segment(
        &self,
        shared: &Shared,
        tp: TopicPartition,
        segment: &Segment,
        from: Offset,
    ) -> Result<(), StorageFault> {
        let index = index::read(&*shared.disk, &index_path(shared, tp, segment), segment);
        let (position, mut offset) = index.map_or((0, segment.base), |file| file.index.before_offset(from));
        let file = open_segment(shared, tp, segment).map_err(|error| read_fault(shared, error, from))?;
        // Read from the device, not the page cache.
        file.advise_dont_need(position, (segment.bytes - position).min(2 * READ_BYTES));
        let mut scanner = Scanner::new(&*file, position, segment.bytes, offset, true);
        let mut left = READ_BYTES;
        while left > 0 {
            match scanner.next_batch().map_err(|error| read_fault(shared, error, offset))? {
                Some(Ok((_, header)))
                    if header.base_offset() < self.start
                        || self.epochs.at(header.base_offset()) == Some(header.leader_epoch()) =>
                {
                    offset = header.next_offset();
                    if offset > from {
                        left = left.saturating_sub(header.size_in_bytes() as u64);
                    }
                }
                None if offset == segment.end => break,
                _ => return Err(StorageFault::Damaged(offset)),
            }
        }
        Ok(())
    }
}

impl Inner {
    pub(crate) fn view(&self) -> View {
        View {
            segments: self.segments.clone(),
            epochs: self.epochs.clone(),
            start: self.start,
            truncations: self.truncations,
        }
    }

    /// Returns the mark of damage that remains after the place at `mark` was read again.
    pub(crate) fn mark_after(&self, mark: Offset, finding: &Finding) -> Option<Offset> {
        match finding {
            _ if self.mark_stays => Some(mark),
            Finding::Damaged(at) => Some(*at),
            // Data after the marked place is a separate doubt.
            Finding::Unreadable(at, _) if *at <= mark => Some(mark),
            Finding::Good | Finding::Unreadable(..) => (!self.ends_whole).then_some(self.end),
        }
    }

    /// The place to read again, if it is time for that.
    fn doubtful(&self, now_ms: i64, at_once: bool) -> Option<Offset> {
        let doubt = self.doubt.map(|doubt| doubt.from);
        let due = at_once || now_ms >= self.examine_at_ms;
        let mark = self.damaged.filter(|from| due && !self.mark_stays && *from < self.end);
        doubt.into_iter().chain(mark).min().filter(|_| self.health == Health::Good)
    }
}

impl PartitionLog {
    /// Notes that the bytes from `from` on could not be read. They are read again soon.
    pub(crate) fn note_unreadable(&self, inner: &mut Inner, from: Offset, error: &io::Error) {
        if inner.doubt.is_none() {
            tracing::warn!(log = %self.topic_partition(), %from, %error, "a part of the log cannot be read now");
            inner.doubt = Some(Doubt { from, since_ms: self.shared.uptime_ms() });
            self.update_suspects(inner);
        }
    }

    /// Lists this log in [`Store::suspect_logs`] if it has a doubt or a mark, and removes it otherwise.
    pub(crate) fn update_suspects(&self, inner: &Inner) {
        if inner.health != Health::Good {
            return; // A later log may have its name.
        }
        let mut suspects = self.shared.suspects.lock();
        match inner.doubt.is_some() || inner.damaged.is_some() {
            true => suspects.insert(self.topic_partition()),
            false => suspects.remove(&self.topic_partition()),
        };
    }

    /// Reads a marked place again at once. Returns what remains of the mark. Call it before records are given up because
    /// of the mark.
    pub fn examine_damage(self: &Arc<Self>) -> Option<Offset> {
        // A doubt in front of the mark is read first.
        if self.lock().doubt.is_some() {
            self.examine(true);
        }
        self.examine(true);
        self.damaged()
    }

    /// Reads a doubtful or marked place again. Returns whether the mark has changed.
    fn examine(self: &Arc<Self>, at_once: bool) -> bool {
        let (shared, tp) = (&self.shared, self.topic_partition());
        let now_ms = shared.uptime_ms();
        let (from, view) = {
            let mut inner = self.lock();
            let Some(from) = inner.doubtful(now_ms, at_once) else { return false };
            inner.examine_at_ms = now_ms + MARKED_EVERY_MS;
            (from, inner.view())
        };
        let finding = view.examine(shared, tp, from);
        let mut inner = self.lock();
        if inner.truncations != view.truncations || inner.health != Health::Good {
            inner.doubt = None;
            return false;
        }
        if let Finding::Damaged(at) | Finding::Unreadable(at, _) = &finding {
            // A file that retention or compaction has removed meanwhile proves nothing.
            let number = |segment: Option<Segment>| segment.map(|segment| segment.number);
            if *at < inner.start || number(inner.segment_of(*at)) != number(view.segment_of(*at).copied()) {
                return false;
            }
        }
        match (&finding, inner.damaged) {
            (Finding::Unreadable(at, error), mark) if mark.is_none_or(|mark| *at < mark) => {
                self.note_unreadable(&mut inner, *at, error);
                let lasting = inner.doubt.filter(|_| is_device_error(error));
                let since_ms = lasting.map_or(now_ms, |doubt| doubt.since_ms);
                if now_ms - since_ms < LASTING_MS {
                    inner.doubt = Some(Doubt { from: *at, since_ms });
                    return false;
                }
                inner.doubt = None;
                self.note_damage(&mut inner, *at);
                true
            }
            (Finding::Damaged(at), mark) if mark.is_none_or(|mark| *at < mark) => {
                inner.doubt = None;
                self.note_damage(&mut inner, *at);
                true
            }
            // Another place was read, which says nothing about the marked one.
            (_, Some(mark)) if mark != from => {
                (inner.doubt, inner.examine_at_ms) = (None, 0);
                false
            }
            (_, Some(mark)) => {
                inner.doubt = None;
                let left = inner.mark_after(mark, &finding);
                if left != Some(mark) {
                    self.move_mark(&mut inner, left);
                }
                left != Some(mark)
            }
            (_, None) => {
                tracing::info!(log = %tp, %from, "the log can be read again");
                inner.doubt = None;
                false
            }
        }
    }

    /// Replaces the mark of damage by one further on, or removes it.
    fn move_mark(self: &Arc<Self>, inner: &mut Inner, to: Option<Offset>) {
        let tp = self.topic_partition();
        tracing::warn!(log = %tp, from = ?inner.damaged, ?to, "records that counted as damaged are intact");
        inner.damaged = to;
        if to.is_some() {
            // The journal could say this only as a repair and a new mark, and the repair would forget a lost end. Until
            // the checkpoint, a start finds the earlier mark and reads that place again.
            self.shared.request_checkpoint();
            return;
        }
        // As the replay of the repair does, so that both continue in the same file.
        inner.close_active(&self.shared, tp);
        let op = Op::Repair { end: inner.end, next_number: inner.next_number };
        self.journal(inner, op);
        self.shared.journal.wake();
    }
}

impl Store {
    /// The logs that are marked as damaged or have a place that could not be read. One that has recovered is listed until
    /// the next [`Store::examine_doubts`]. Visits no log.
    pub fn suspect_logs(&self) -> Vec<TopicPartition> {
        self.shared().suspects.lock().iter().copied().collect()
    }

    /// Reads again what could not be read or counts as damaged, and returns the logs whose mark has changed. Call it about
    /// every second, where it may wait for the disk.
    pub fn examine_doubts(&self) -> Vec<TopicPartition> {
        let shared = self.shared();
        if shared.is_stopped() || shared.is_failed() {
            return Vec::new();
        }
        let has_changed = |log: Arc<PartitionLog>| {
            let has_changed = log.examine(false);
            log.update_suspects(&log.lock());
            has_changed
        };
        self.suspect_logs().into_iter().filter(|tp| shared.get(*tp).is_some_and(has_changed)).collect()
    }
}
