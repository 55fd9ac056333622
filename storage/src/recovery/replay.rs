//! Restores the logs from the checkpoint and the journal.

use super::{DamagedLog, RecoveryReport};
use crate::checkpoint::Manifest;
use crate::disk::{PatientReads, is_device_error};
use crate::index;
use crate::journal::Entry;
use crate::journal::reader::JournalScan;
use crate::log::{LogRecord, PartitionLog, StorageFault};
use crate::numbers;
use crate::segment::{
    LOGS, due_name, index_name, keys_name, log_dir, log_dir_name, parse_log_dir, parse_segment_name,
    segment_name,
};
use crate::shared::{Garbage, Shared};
use crate::volumes;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use strandline_record::{Offset, TopicPartition};

/// Files in the directory of one log, by number and base offset. Two files may have the same number: a power loss can
/// bring back one that was removed, next to the one that was written after it.
#[derive(Default)]
pub(super) struct LogFiles {
    /// Lengths of the segments.
    pub(super) segments: BTreeMap<(u64, Offset), u64>,
    pub(super) indexes: BTreeSet<(u64, Offset)>,
    /// Segments with a file of idempotency keys or of delivery times.
    pub(super) keys: BTreeSet<(u64, Offset)>,
}

impl LogFiles {
    /// Returns base offsets and lengths of the segments with this number, in order.
    pub(super) fn numbered(&self, number: u64) -> impl DoubleEndedIterator<Item = (Offset, u64)> {
        let all = (number, Offset(i64::MIN))..=(number, Offset(i64::MAX));
        self.segments.range(all).map(|((_, base), len)| (*base, *len))
    }
}

/// A log that is being restored.
pub(super) struct RecoveringLog {
    pub(super) log: Arc<PartitionLog>,
    pub(super) files: LogFiles,
    /// The log's files may hold batches that are neither in the checkpoint nor in the journal
    /// (`flush=interval`, `flush=os`). They are adopted as far as they are intact.
    pub(super) adopts: bool,
    /// Its journal entries do not continue the applied state, so that it is unknown what they refer to. Only a
    /// reset ends this.
    pub(super) broken: bool,
    /// An append is unreadable, or a segment of the checkpoint is. Later appends are not applied until the log is
    /// cut in front of the damage.
    pub(super) unread: Option<Unread>,
    /// A journal group was lost, and it is unknown whether it had entries of this log.
    pub(super) uncertain: bool,
    /// Replayed batches for the end of the active segment, gathered to write many at once.
    pub(super) buffer: Vec<u8>,
}

/// The readable beginning of an unreadable append: whole batches, and the number of their file.
#[derive(Default)]
pub(super) struct Unread {
    pub(super) number: u64,
    pub(super) bytes: Bytes,
}

pub(super) struct Replay<'a> {
    pub(super) shared: &'a Arc<Shared>,
    pub(super) reads: &'a PatientReads<'a>,
    pub(super) now_ms: i64,
    pub(super) logs: BTreeMap<TopicPartition, RecoveringLog>,
    /// Directories that belong to no restored log so far.
    pub(super) dirs: BTreeMap<TopicPartition, LogFiles>,
    /// First sequence number after the checkpoint; all lower entries are part of it.
    pub(super) checkpointed_seq: u64,
    pub(super) highest_seq: u64,
    pub(super) group_lost: bool,
    /// Files to whose bytes the journal refers, by log. They are neither removed nor cut before these bytes
    /// were read.
    pub(super) referenced: BTreeMap<TopicPartition, BTreeSet<u64>>,
    /// Total size of the buffers of all logs.
    pub(super) buffered: usize,
    /// See [`ReplayResult::reconsidered`].
    reconsidered: bool,
    /// See [`ReplayResult::lost`].
    lost: Vec<TopicPartition>,
    pub(super) report: RecoveryReport,
}

/// Total size at which the buffers of all logs are written.
const BUFFERS_BYTES: usize = 16 << 20;

/// Result of a replay.
pub struct ReplayResult {
    pub report: RecoveryReport,
    /// A log was written to without the journal.
    pub unjournaled: bool,
    /// A mark of damage was taken back.
    pub reconsidered: bool,
    /// Logs that only a lost group knew. Their directories are the only sign of the damage until a checkpoint has
    /// recorded it, and move to `orphaned/` afterwards.
    pub lost: Vec<TopicPartition>,
}

/// Restores the logs of `shared`.
pub fn run(
    shared: &Arc<Shared>,
    reads: &PatientReads,
    manifest: Manifest,
    scan: &JournalScan,
    groups: Range<u64>,
    now_ms: i64,
) -> io::Result<ReplayResult> {
    let unjournaled = manifest.logs.iter().any(|log| !log.journaled);
    let end = groups.end;
    let listed: BTreeMap<TopicPartition, u64> =
        manifest.logs.iter().map(|log| (log.tp, log.applied_seq)).collect();
    // Entries that the checkpoint covers are not replayed, and their files may be gone.
    let is_new = |entry: &Entry| match listed.get(&entry.tp) {
        Some(applied) => entry.seq > *applied,
        None => entry.seq >= manifest.next_seq,
    };
    let referenced = scan.referenced(reads, groups.clone(), is_new)?;
    let mut replay = Replay {
        shared,
        reads,
        now_ms,
        logs: BTreeMap::new(),
        dirs: BTreeMap::new(),
        checkpointed_seq: manifest.next_seq,
        highest_seq: manifest.next_seq,
        group_lost: false,
        referenced,
        buffered: 0,
        reconsidered: false,
        lost: Vec::new(),
        report: RecoveryReport { clean: manifest.clean, ..Default::default() },
    };
    shared.raise_number(manifest.next_number);
    replay.run(manifest, scan, groups)?;
    // The next group gets the number of a torn one: if a group followed the torn one, that would look
    // damaged.
    let first_group = end - u64::from(replay.report.torn_tail);
    shared.journal.continue_from(first_group, replay.highest_seq.saturating_add(1));
    Ok(ReplayResult {
        report: replay.report,
        unjournaled,
        reconsidered: replay.reconsidered,
        lost: replay.lost,
    })
}

/// Repeats an operation for a while if it cannot read something. Then what it cannot read counts as damaged.
pub(super) fn patiently<T>(
    reads: &PatientReads,
    mut operation: impl FnMut() -> Result<T, StorageFault>,
) -> Result<T, StorageFault> {
    let mut at = Offset::ZERO;
    let done = reads.repeat(|| match operation() {
        Err(StorageFault::Unreadable(from, error)) => {
            at = from;
            Err(error)
        }
        done => Ok(done),
    });
    match done {
        Ok(done) => done,
        Err(error) if is_device_error(&error) => Err(StorageFault::Damaged(at)),
        Err(error) => Err(StorageFault::Unreadable(at, error)),
    }
}

pub(super) fn lower(mark: &mut Option<Offset>, from: Offset) {
    *mark = Some(mark.map_or(from, |known| known.min(from)));
}

impl Replay<'_> {
    fn run(&mut self, manifest: Manifest, scan: &JournalScan, groups: Range<u64>) -> io::Result<()> {
        let removing: BTreeSet<TopicPartition> = manifest.removing.into_iter().collect();
        let mut unknown = self.list_dirs()?;
        for record in manifest.logs {
            let files = self.dirs.remove(&record.tp).unwrap_or_default();
            self.restore(record, files)?;
        }
        for (number, missing) in scan.found(groups.clone()) {
            if missing > 0 {
                self.lose_groups(missing);
            }
            match scan.read(self.reads, number)? {
                Some(entries) if number + 1 == groups.end && entries.iter().any(|entry| !entry.intact) => {
                    self.report.torn_tail = true;
                }
                Some(entries) => {
                    self.report.damaged_groups += u64::from(entries.iter().any(|entry| !entry.intact));
                    if self.buffered >= BUFFERS_BYTES {
                        self.write_buffers()?;
                    }
                    for entry in entries {
                        self.highest_seq = self.highest_seq.max(entry.entry.seq);
                        self.replay(entry)?;
                    }
                }
                None => self.lose_groups(1),
            }
        }
        if scan.may_hide_groups() {
            self.lose_groups(1);
        }
        if self.group_lost {
            self.create_lost_logs(&removing)?;
        }
        for (tp, mut log) in std::mem::take(&mut self.logs) {
            self.finish(tp, &mut log)?;
            if let Some(from) = log.log.damaged() {
                self.report.damaged.push(DamagedLog { tp, from });
            }
            log.log.publish_transactions(&log.log.lock());
            self.shared.insert(log.log);
        }
        for (tp, files) in &self.dirs {
            if removing.contains(tp) {
                // The removal was decided durably but was interrupted.
                self.shared.disk.remove_dir_all(&log_dir(&self.shared.root, *tp))?;
            } else if !files.segments.is_empty() {
                unknown.insert(log_dir_name(*tp));
            } else {
                // These indexes belong to lost segments. A new log in this directory must not find them next
                // to its own segments.
                for (number, base) in &files.indexes {
                    self.remove(*tp, &index_name(*base, *number))?;
                }
                self.remove_keys(*tp, files.keys.clone())?;
            }
        }
        self.report.unknown = unknown.iter().cloned().collect();
        self.shared.set_unknown(unknown);
        Ok(())
    }

    /// Creates a damaged log for each directory that only a lost group knew. A new, empty log in its place would count
    /// as complete.
    fn create_lost_logs(&mut self, removing: &BTreeSet<TopicPartition>) -> io::Result<()> {
        let with_segments = self.dirs.iter().filter(|(_, files)| !files.segments.is_empty());
        let lost: Vec<_> = with_segments.map(|(tp, _)| *tp).filter(|tp| !removing.contains(tp)).collect();
        for tp in lost {
            self.lost.push(tp);
            self.dirs.remove(&tp);
            self.create_incomplete(tp, 0)?;
        }
        Ok(())
    }

    /// Creates a log whose first entry was lost, so that all that is known is that it is incomplete.
    pub(super) fn create_incomplete(&mut self, tp: TopicPartition, seq: u64) -> io::Result<()> {
        self.create(tp, seq, Offset::ZERO, 1)?;
        self.logs.get_mut(&tp).expect("it was just created").broken = true;
        Ok(())
    }

    /// Removes the idempotency keys and the delivery times that were saved for these segments.
    pub(super) fn remove_keys(&self, tp: TopicPartition, files: BTreeSet<(u64, Offset)>) -> io::Result<()> {
        files.into_iter().try_for_each(|(number, base)| {
            self.remove(tp, &keys_name(base, number))?;
            self.remove(tp, &due_name(base, number))
        })
    }

    fn lose_groups(&mut self, groups: u64) {
        tracing::error!(groups, "groups of the journal are damaged");
        self.report.damaged_groups += groups;
        self.group_lost = true;
        self.logs.values_mut().for_each(|log| log.uncertain = true);
    }

    /// Reads the directories of the logs. Returns names that are not those of a log's directory.
    fn list_dirs(&mut self) -> io::Result<BTreeSet<String>> {
        let mut unknown = BTreeSet::new();
        for entry in self.reads.repeat(|| self.shared.disk.read_dir(&self.shared.root.join(LOGS)))? {
            let Some(tp) = parse_log_dir(&entry.name).filter(|_| entry.is_dir) else {
                if !volumes::is_beside_data(&entry.name) {
                    unknown.insert(entry.name);
                }
                continue;
            };
            let mut files = LogFiles::default();
            for file in self.read(|| self.shared.disk.read_dir(&entry.path))?.unwrap_or_default() {
                let Some((base, number)) = parse_segment_name(&file.name) else { continue };
                if file.name.ends_with(".log") {
                    files.segments.insert((number, base), file.len);
                } else if file.name.ends_with(".keys") || file.name.ends_with(".due") {
                    files.keys.insert((number, base));
                } else {
                    files.indexes.insert((number, base));
                }
            }
            self.dirs.insert(tp, files);
        }
        Ok(unknown)
    }

    /// Restores a log from the checkpoint's record and checks that its files exist.
    fn restore(&mut self, record: LogRecord, mut files: LogFiles) -> io::Result<()> {
        let (tp, adopts, next_number) = (record.tp, !record.journaled, record.next_number);
        let segments = record.segments.clone();
        let log = Arc::new(PartitionLog::from_record(self.shared.clone(), record, None));
        let mut lost = false;
        for segment in &segments {
            if let Some(from) = self.lost(tp, segment, &files)? {
                let mut inner = log.lock();
                let from = from.max(inner.start);
                tracing::error!(log = %tp, %from, "a segment that the checkpoint lists is damaged");
                lower(&mut inner.damaged, from);
                lost = true;
                break;
            }
        }
        // Files that the checkpoint does not list are removed here, or adopted later if they may be.
        let listed: BTreeMap<u64, Offset> =
            segments.iter().map(|segment| (segment.number, segment.base)).collect();
        let may_be_adopted = |number: u64| adopts && !numbers::is_compacted(number) && number >= next_number;
        let keep = |number: u64, base: Offset| match listed.get(&number) {
            Some(listed) => *listed == base,
            None => may_be_adopted(number) || self.is_referenced(tp, number),
        };
        let (kept, stray) = files
            .segments
            .into_iter()
            .partition::<BTreeMap<_, _>, _>(|((number, base), _)| keep(*number, *base));
        files.segments = kept;
        for (number, base) in stray.into_keys() {
            self.remove(tp, &segment_name(base, number))?;
        }
        let active = segments.last().filter(|last| !last.closed);
        for (number, base) in std::mem::take(&mut files.indexes) {
            // An index that extends beyond the checkpoint may describe bytes that no longer exist.
            let path = log_dir(&self.shared.root, tp).join(index_name(base, number));
            let good = match active.filter(|active| (active.number, active.base) == (number, base)) {
                Some(active) => index::read(&*self.shared.disk, &path, active).is_some(),
                None => listed.get(&number) == Some(&base),
            };
            if !good {
                self.remove(tp, &index_name(base, number))?;
            }
        }
        if adopts {
            // Without the journal, other records may take the place of those whose keys were saved.
            let closed =
                |number, base| segments.iter().any(|s| s.closed && (s.number, s.base) == (number, base));
            let (kept, stray) = files.keys.into_iter().partition(|(number, base)| closed(*number, *base));
            files.keys = kept;
            self.remove_keys(tp, stray)?;
        }
        if let (false, Some(active)) = (adopts, active)
            && !self.is_referenced(tp, active.number)
            && let Some(from) = self.cut_file(tp, active, &mut files)?
        {
            lower(&mut log.lock().damaged, from);
            lost = true;
        }
        // Files are adopted only after the known ones.
        let (broken, unread) = (lost && adopts, (lost && !adopts).then(Unread::default));
        let log = RecoveringLog { log, files, adopts, broken, unread, uncertain: false, buffer: Vec::new() };
        self.logs.insert(tp, log);
        Ok(())
    }

    fn finish(&mut self, tp: TopicPartition, log: &mut RecoveringLog) -> io::Result<()> {
        self.write_buffer(tp, log)?;
        self.adopt(tp, log, u64::MAX, None)?;
        let owner = log.log.clone();
        let inner = &mut *owner.lock();
        if inner.segments.back().is_some_and(|last| last.bytes == 0) {
            inner.close_active(self.shared, tp);
        }
        inner.ends_whole &= !log.broken && !log.uncertain;
        if log.broken || log.uncertain || log.unread.is_some() {
            let end = inner.end;
            lower(&mut inner.damaged, end);
            tracing::error!(log = %tp, from = %inner.damaged.unwrap_or(end), "records may be missing from the log: it must be repaired");
        } else if let Some(active) = inner.active().copied()
            && (log.adopts || self.is_referenced(tp, active.number))
            && let Some(from) = self.cut_file(tp, &active, &mut log.files)?
        {
            lower(&mut inner.damaged, from);
        }
        for (number, base) in log.files.segments.keys() {
            if !numbers::is_compacted(*number) {
                inner.next_number = inner.next_number.max(numbers::after(*number));
            }
            if !inner.segments.iter().any(|segment| (segment.number, segment.base) == (*number, *base)) {
                self.shared.discard(Garbage::Segment { tp, base: *base, number: *number });
            }
        }
        let is_listed = |number, base| inner.segments.iter().any(|s| (s.number, s.base) == (number, base));
        let stray = std::mem::take(&mut log.files.keys)
            .into_iter()
            .filter(|(number, base)| !is_listed(*number, *base));
        self.remove_keys(tp, stray.collect())?;
        inner.flushed = inner.end;
        inner.damaged = inner.damaged.map(|from| from.max(inner.start).min(inner.end));
        self.reconsidered |= inner.settle_damage(self.shared, tp);
        Ok(())
    }
}
