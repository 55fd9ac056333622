//! Restores the logs from the checkpoint and the journal.

use super::adoption::mark_lost_end;
use super::bad_appends::BadAppends;
use super::files::suspect_segment;
use super::{DamagedLog, RecoveryReport};
use crate::checkpoint::Manifest;
use crate::disk::{RetryingReads, is_device_error};
use crate::file_numbers;
use crate::index;
use crate::journal::reader::{JournalScan, ReadEntry};
use crate::log::{LogRecord, LogState, PartitionLog, StorageFault};
use crate::segment::{
    LOGS, Segment, due_name, index_name, keys_name, log_dir, log_dir_name, parse_log_dir, parse_segment_name,
    segment_name,
};
use crate::shared::StoreState;
use crate::volumes;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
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

    /// The length of a segment's file; 0 if it is missing.
    pub(super) fn len_of(&self, segment: &Segment) -> u64 {
        self.segments.get(&(segment.number, segment.base)).copied().unwrap_or(0)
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
    /// Entries were lost, and no later one has shown yet where they ended.
    pub(super) has_gap: bool,
    /// Appends without an intact copy. Later appends are not applied until these become damaged ranges or are truncated.
    pub(super) bad_appends: Option<BadAppends>,
    /// A log start that was set while the log end was unknown.
    pub(super) later_start: Offset,
    /// The file in `orphaned/` with the payloads that were not applied.
    pub(super) kept_payloads: Option<PathBuf>,
    /// A journal group was lost, and it is unknown whether it had entries of this log.
    pub(super) may_lack_entries: bool,
    /// Replayed batches for the end of the active segment, gathered to write many at once.
    pub(super) buffer: Vec<u8>,
}

impl RecoveringLog {
    pub(super) fn new(log: Arc<PartitionLog>, files: LogFiles, adopts: bool) -> Self {
        RecoveringLog {
            log,
            files,
            adopts,
            broken: false,
            has_gap: false,
            bad_appends: None,
            later_start: Offset::ZERO,
            kept_payloads: None,
            may_lack_entries: false,
            buffer: Vec::new(),
        }
    }

    /// Whether its files continue after its end, although each of its appends has an entry in the journal.
    fn has_unreplayed_bytes(&self) -> bool {
        if self.adopts {
            return false;
        }
        let state = self.log.lock();
        self.files.segments.iter().any(|(&(number, base), &len)| match state.active() {
            Some(active) if (active.number, active.base) == (number, base) => len > active.bytes,
            _ => len > 0 && !file_numbers::is_compacted(number) && number >= state.next_number,
        })
    }
}

pub(super) struct Replay<'a> {
    pub(super) shared: &'a Arc<StoreState>,
    pub(super) reads: &'a RetryingReads<'a>,
    pub(super) wall_ms: i64,
    pub(super) logs: BTreeMap<TopicPartition, RecoveringLog>,
    /// Directories that belong to no restored log so far.
    pub(super) dirs: BTreeMap<TopicPartition, LogFiles>,
    /// First sequence number after the checkpoint; all lower entries are part of it.
    pub(super) checkpointed_seq: u64,
    /// The sequence number after those of the checkpoint and of all groups so far.
    next_seq: u64,
    /// Number of lost entries that are not attributed to a log yet.
    pub(super) unattributed_entries: u64,
    /// The process that wrote the journal has also taken the checkpoint. Otherwise a power loss may have brought back
    /// bytes that its recovery had dropped, and they would pass for those of lost entries.
    pub(super) trusts_files: bool,
    /// Logs with an append in the torn group of which no copy is intact. Their replay ends before it.
    pub(super) torn: BTreeSet<TopicPartition>,
    /// Logs whose deletion was replayed.
    pub(super) deleted: BTreeSet<TopicPartition>,
    /// Files to remove after the replay.
    obsolete: Vec<(TopicPartition, Segment)>,
    /// Total size of the buffers of all logs.
    pub(super) buffered: usize,
    /// See [`ReplayResult::damage_changed`].
    pub(super) damage_changed: bool,
    /// See [`ReplayResult::dropped_later_file`].
    pub(super) dropped_later_file: bool,
    /// See [`ReplayResult::unjournaled`].
    unjournaled: bool,
    /// See [`ReplayResult::orphans`].
    pub(super) orphans: BTreeMap<TopicPartition, Vec<Segment>>,
    pub(super) report: RecoveryReport,
}

/// Total size at which the buffers of all logs are written.
const BUFFERS_BYTES: usize = 16 << 20;

/// Result of a replay.
pub struct ReplayResult {
    pub report: RecoveryReport,
    /// A log was written to without the journal, or has entries of a torn group.
    pub unjournaled: bool,
    /// Damage was found, or a damage mark was moved or removed.
    pub damage_changed: bool,
    /// A log has a segment file that the replay has not reached. It stays on disk until a checkpoint.
    pub dropped_later_file: bool,
    /// Segments after a lost end. They may be the only sign of their log until a checkpoint has recorded it, and move to
    /// `orphaned/` afterwards.
    pub orphans: BTreeMap<TopicPartition, Vec<Segment>>,
}

/// Restores the logs of `shared`. The entries up to `durable_seq` are known to have been durable. `None`: the
/// file that says so is damaged.
pub fn run(
    shared: &Arc<StoreState>,
    reads: &RetryingReads,
    manifest: Manifest,
    scan: &JournalScan,
    groups: Range<u64>,
    durable_seq: Option<u64>,
    wall_ms: i64,
) -> io::Result<ReplayResult> {
    let unjournaled = manifest.logs.iter().any(|log| !log.journaled);
    let end = groups.end;
    // A checkpoint notes the logs after the journal's position, so it may include later entries that were never written.
    let applied_seq = manifest.logs.iter().map(|log| log.applied_seq).max().unwrap_or(0);
    let mut replay = Replay {
        shared,
        reads,
        wall_ms,
        logs: BTreeMap::new(),
        dirs: BTreeMap::new(),
        checkpointed_seq: manifest.next_seq,
        next_seq: manifest.next_seq,
        unattributed_entries: 0,
        trusts_files: shared.incarnation - 1 == manifest.incarnation,
        torn: BTreeSet::new(),
        deleted: BTreeSet::new(),
        obsolete: Vec::new(),
        buffered: 0,
        damage_changed: false,
        dropped_later_file: false,
        unjournaled,
        orphans: BTreeMap::new(),
        report: RecoveryReport { clean: manifest.clean, ..Default::default() },
    };
    shared.raise_number(manifest.next_number);
    replay.run(manifest, scan, groups, durable_seq)?;
    assert_eq!(replay.buffered, 0, "all replayed batches are written to their segments");
    // The next group reuses the number of a torn group, which would look damaged if another group followed it.
    let first_group = end - u64::from(replay.report.torn_tail);
    shared.journal.continue_from(first_group, replay.next_seq.max(applied_seq + 1));
    Ok(ReplayResult {
        report: replay.report,
        unjournaled: replay.unjournaled,
        damage_changed: replay.damage_changed,
        dropped_later_file: replay.dropped_later_file,
        orphans: replay.orphans,
    })
}

/// Repeats an operation for a while if a read fails. Bytes that the device still does not return count as damaged.
pub(super) fn retry_unreadable<T>(
    reads: &RetryingReads,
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

/// Sets the damage mark to `from`, unless it is lower already.
pub(super) fn lower_mark(mark: &mut Option<Offset>, from: Offset) {
    *mark = Some(mark.map_or(from, |known| known.min(from)));
}

impl Replay<'_> {
    fn run(
        &mut self,
        manifest: Manifest,
        scan: &JournalScan,
        groups: Range<u64>,
        durable_seq: Option<u64>,
    ) -> io::Result<()> {
        let removing: BTreeSet<TopicPartition> = manifest.removing.into_iter().collect();
        let mut unknown = self.list_dirs()?;
        for record in manifest.logs {
            let files = self.dirs.remove(&record.tp).unwrap_or_default();
            self.restore(record, files)?;
        }
        self.replay_groups(scan, groups, durable_seq)?;
        if self.unattributed_entries > 0 {
            self.create_lost_logs(&removing)?;
        }
        let mut unlisted = self.remove_obsolete_files()?;
        for (tp, mut log) in std::mem::take(&mut self.logs) {
            self.finish(tp, &mut log)?;
            self.dispose_of_outputs(&log, unlisted.remove(&tp).unwrap_or_default())?;
            if let Some(from) = log.log.lost_end_mark() {
                self.report.damaged.push(DamagedLog { tp, from });
            }
            log.log.publish_transactions(&log.log.lock());
            self.shared.insert(log.log);
        }
        let unknown_dirs = self.clean_unused_dirs(&removing)?;
        unknown.extend(unknown_dirs);
        self.report.unknown = unknown.iter().cloned().collect();
        self.shared.set_unknown(unknown);
        Ok(())
    }

    /// Removes the obsolete files. Returns instead those that compaction or a repair wrote for a log that still exists,
    /// because they may hold the last good copy of a batch.
    fn remove_obsolete_files(&self) -> io::Result<BTreeMap<TopicPartition, Vec<Segment>>> {
        let mut unlisted: BTreeMap<TopicPartition, Vec<Segment>> = BTreeMap::new();
        for (tp, file) in &self.obsolete {
            if file_numbers::is_compacted(file.number) && self.logs.contains_key(tp) {
                unlisted.entry(*tp).or_default().push(*file);
            } else {
                self.remove(*tp, &segment_name(file.base, file.number))?;
            }
        }
        Ok(unlisted)
    }

    /// Cleans the directories that belong to no log. Returns the names of those that hold unknown segments.
    fn clean_unused_dirs(&self, removing: &BTreeSet<TopicPartition>) -> io::Result<Vec<String>> {
        let mut unknown = Vec::new();
        for (tp, files) in &self.dirs {
            if self.deleted.contains(tp) {
                // The next log of this name will use these numbers.
                for (number, base) in files.segments.keys() {
                    self.remove(*tp, &segment_name(*base, *number))?;
                }
                self.shared.disk.sync_dir(&log_dir(&self.shared.root, *tp))?;
            } else if removing.contains(tp) {
                // The removal was decided durably but was interrupted.
                self.shared.disk.remove_dir_all(&log_dir(&self.shared.root, *tp))?;
            } else if !files.segments.is_empty() {
                unknown.push(log_dir_name(*tp));
            } else {
                // These indexes belong to lost segments. A new log in this directory must not find them next
                // to its own segments.
                for (number, base) in &files.indexes {
                    self.remove(*tp, &index_name(*base, *number))?;
                }
                self.remove_keys(*tp, files.keys.clone())?;
            }
        }
        Ok(unknown)
    }

    fn replay_groups(
        &mut self,
        scan: &JournalScan,
        groups: Range<u64>,
        durable_seq: Option<u64>,
    ) -> io::Result<()> {
        let is_end_unknown = durable_seq.is_none();
        let durable_seq = durable_seq.unwrap_or(0);
        let mut missing = 0;
        for (number, before) in scan.found(groups.clone()) {
            missing += before;
            let Some(entries) = scan.read(self.reads, number)? else {
                missing += 1;
                continue;
            };
            let first_seq = entries[0].entry.seq;
            // Groups that the checkpoint covers are no loss.
            if missing > 0 && first_seq > self.next_seq {
                self.note_lost_groups(missing, first_seq);
            }
            missing = 0;
            if entries.iter().any(|entry| !entry.intact && !self.is_checkpointed(entry)) {
                self.report.torn_tail = number + 1 == groups.end && first_seq > durable_seq;
                if !self.report.torn_tail {
                    tracing::error!(group = number, "a payload in the journal is damaged; check the disk");
                    self.report.damaged_groups += 1;
                }
            }
            self.replay_group(&entries)?;
        }
        let may_lack_appends = is_end_unknown && self.has_unreplayed_bytes();
        if missing > 0 || durable_seq >= self.next_seq || may_lack_appends || scan.may_hide_groups() {
            self.note_lost_groups(missing.max(1), u64::MAX);
        }
        Ok(())
    }

    fn replay_group(&mut self, entries: &[ReadEntry]) -> io::Result<()> {
        if self.buffered >= BUFFERS_BYTES {
            self.write_buffers()?;
        }
        let replayed_before = self.report.replayed;
        for entry in entries {
            self.next_seq = self.next_seq.max(entry.entry.seq + 1);
            self.replay(entry)?;
        }
        if self.report.torn_tail && self.report.replayed > replayed_before {
            self.unjournaled = true;
        }
        Ok(())
    }

    /// Whether segments hold appends that the replay has not reached, of known logs or of new ones.
    fn has_unreplayed_bytes(&self) -> bool {
        let has_new_log = self.dirs.keys().any(|tp| self.first_new_file(*tp).is_some());
        has_new_log || self.logs.values().any(RecoveringLog::has_unreplayed_bytes)
    }

    /// Creates a log for each directory that only lost entries knew.
    fn create_lost_logs(&mut self, removing: &BTreeSet<TopicPartition>) -> io::Result<()> {
        let mut lost = Vec::new();
        for (tp, files) in &self.dirs {
            let is_removed = removing.contains(tp) && self.first_new_file(*tp).is_none();
            if !files.segments.is_empty() && !is_removed {
                lost.push(*tp);
            }
        }
        for tp in lost {
            self.create_from_files(tp)?;
        }
        Ok(())
    }

    /// Takes the segments that are not needed out of `files`. They are removed directly after the replay.
    pub(super) fn drop_obsolete(
        &mut self,
        tp: TopicPartition,
        files: &mut LogFiles,
        is_needed: impl Fn(u64, Offset) -> bool,
    ) {
        for ((number, base), bytes) in std::mem::take(&mut files.segments) {
            if is_needed(number, base) {
                files.segments.insert((number, base), bytes);
            } else {
                self.obsolete.push((tp, Segment { bytes, ..Segment::new(base, number, self.wall_ms) }));
            }
        }
    }

    /// Removes the idempotency keys and the delivery times that were saved for these segments.
    pub(super) fn remove_keys(&self, tp: TopicPartition, files: BTreeSet<(u64, Offset)>) -> io::Result<()> {
        for (number, base) in files {
            self.remove(tp, &keys_name(base, number))?;
            self.remove(tp, &due_name(base, number))?;
        }
        Ok(())
    }

    /// Notes the loss of the entries from the next one until `until_seq`.
    fn note_lost_groups(&mut self, groups: u64, until_seq: u64) {
        tracing::error!(
            groups,
            "groups of the journal are damaged or missing, or its end is unknown; check the disk"
        );
        self.report.damaged_groups += groups;
        self.unattributed_entries = self.unattributed_entries.saturating_add(until_seq - self.next_seq);
        for log in self.logs.values_mut() {
            log.may_lack_entries |= log.log.lock().applied_seq.get() < until_seq - 1;
        }
    }

    /// Reads the directories of the logs. Returns names that are not those of a log's directory.
    fn list_dirs(&mut self) -> io::Result<BTreeSet<String>> {
        let mut unknown = BTreeSet::new();
        for entry in self.reads.repeat(|| self.shared.disk.read_dir(&self.shared.root.join(LOGS)))? {
            if entry.is_dir
                && let Some(tp) = parse_log_dir(&entry.name)
            {
                let files = self.list_files(&entry.path)?;
                self.dirs.insert(tp, files);
            } else if !volumes::is_beside_data(&entry.name) {
                unknown.insert(entry.name);
            }
        }
        Ok(unknown)
    }

    /// Lists the files of one log. A directory that stays unreadable counts as empty.
    fn list_files(&self, dir: &Path) -> io::Result<LogFiles> {
        let mut files = LogFiles::default();
        for file in self.retry_read(|| self.shared.disk.read_dir(dir))?.unwrap_or_default() {
            let Some((base, number)) = parse_segment_name(&file.name) else { continue };
            if file.name.ends_with(".log") {
                files.segments.insert((number, base), file.len);
            } else if file.name.ends_with(".keys") || file.name.ends_with(".due") {
                files.keys.insert((number, base));
            } else {
                files.indexes.insert((number, base));
            }
        }
        Ok(files)
    }

    /// Restores a log from the checkpoint's record and checks that its files exist.
    fn restore(&mut self, record: LogRecord, mut files: LogFiles) -> io::Result<()> {
        let tp = record.tp;
        let adopts = !record.journaled;
        // After a lost end, earlier files may still be on their way to `orphaned/`.
        let unlisted_from = if record.damaged.is_some() { 0 } else { record.next_number };
        let segments = record.segments.clone();
        let log = Arc::new(PartitionLog::from_record(self.shared.clone(), record, None));
        for segment in segments.iter().filter(|segment| files.len_of(segment) < segment.bytes) {
            tracing::error!(log = %tp, base = %segment.base, "a segment that the checkpoint lists is short or missing");
            suspect_segment(&mut log.lock(), segment);
        }
        // Without the journal, only that file knew where the log ended.
        let has_gap = adopts
            && !self.report.clean
            && segments.last().is_some_and(|last| files.len_of(last) < last.bytes);
        let listed: BTreeMap<u64, Offset> =
            segments.iter().map(|segment| (segment.number, segment.base)).collect();
        self.drop_obsolete(tp, &mut files, |number, base| {
            listed.get(&number) == Some(&base)
                || !file_numbers::is_compacted(number) && number >= unlisted_from
        });
        let active = segments.last().filter(|last| !last.closed);
        for (number, base) in std::mem::take(&mut files.indexes) {
            // An index that extends beyond the checkpoint may describe bytes that no longer exist.
            let path = log_dir(&self.shared.root, tp).join(index_name(base, number));
            let is_usable = match active {
                Some(active) if (active.number, active.base) == (number, base) => {
                    index::read(&*self.shared.disk, &path, active).is_some()
                }
                _ => listed.get(&number) == Some(&base),
            };
            if !is_usable {
                self.remove(tp, &index_name(base, number))?;
            }
        }
        if adopts {
            // Without the journal, other records may take the place of those whose keys were saved.
            let (kept, stray) = files.keys.into_iter().partition(|&(number, base)| {
                segments.iter().any(|it| it.closed && it.number == number && it.base == base)
            });
            files.keys = kept;
            self.remove_keys(tp, stray)?;
        }
        self.logs.insert(tp, RecoveringLog { has_gap, ..RecoveringLog::new(log, files, adopts) });
        Ok(())
    }

    /// Completes a log after the last journal entry.
    fn finish(&mut self, tp: TopicPartition, log: &mut RecoveringLog) -> io::Result<()> {
        self.write_buffer(tp, log)?;
        if log.may_lack_entries && self.unattributed_entries > 0 {
            self.open_gap(log);
        }
        self.adopt(tp, log, u64::MAX, None)?;
        let owner = log.log.clone();
        let state = &mut *owner.lock();
        let is_incomplete = log.broken || log.has_gap || log.bad_appends.is_some();
        self.append_intact_prefix(state, tp, log)?;
        if let Some(last) = state.segments.back()
            && last.bytes == 0
        {
            // No batch of this file was adopted.
            self.shared.files.forget(&(tp, last.number));
            state.segments.pop_back();
        }
        if is_incomplete {
            mark_lost_end(state);
            tracing::error!(log = %tp, from = %state.end, "records may be missing from the log: it must be repaired");
        }
        self.trim_active(state, tp, log)?;
        if state.start < log.later_start && log.later_start <= state.end {
            state.advance_start(self.shared, tp, log.later_start);
        }
        self.dispose_of_files(state, tp, log)?;
        state.flushed = state.end;
        state.lost_end_mark = state.lost_end_mark.map(|from| from.max(state.start).min(state.end));
        let has_mark_changed = state.settle_damage(self.shared, tp);
        self.damage_changed |= has_mark_changed;
        Ok(())
    }

    /// Appends the intact batches that precede the damage in the log's first bad append, if it has one.
    fn append_intact_prefix(
        &mut self,
        state: &mut LogState,
        tp: TopicPartition,
        log: &mut RecoveringLog,
    ) -> io::Result<()> {
        let Some(bad) = log.bad_appends.take() else { return Ok(()) };
        if bad.intact_prefix.is_empty() {
            return Ok(());
        }
        let appended = self.append(state, tp, log, bad.number, &bad.intact_prefix);
        log.note_outcome(state, appended)?;
        self.write_buffer_of(state, tp, log)
    }
}
