//! Disposes of the bytes that belong to no log after the replay. If their log is whole, they were never acknowledged,
//! and are dropped. If it has lost its end, they may be the only copy, and are kept in `orphaned/`:
//!
//! ```text
//!   <base>-<number>.log       a segment after the log end
//!   <offset>-<number>.rest    the bytes of the last segment after the log end
//!   <offset>-<number>.later   the batches that the journal had after the log end, back to back
//! ```

use super::bad_appends::FoundAppend;
use super::files::{BUFFER_BYTES, FileChange, suspect_segment};
use super::replay::{RecoveringLog, Replay};
use crate::checkpoint::orphaned_dir;
use crate::disk::OpenMode;
use crate::file_numbers;
use crate::log::{LogState, open_segment};
use crate::segment::{Segment, log_dir_name, segment_name};
use crate::shared::Garbage;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use strandline_record::{Offset, TopicPartition};

/// More files than compaction and repair write for one log between two starts. A number further ahead is a stray file's.
const OUTPUTS_MAX: u64 = 1 << 32;

impl Replay<'_> {
    /// Cuts off or keeps the bytes that the active segment's file holds beyond it.
    pub(super) fn trim_active(
        &self,
        state: &mut LogState,
        tp: TopicPartition,
        log: &RecoveringLog,
    ) -> io::Result<()> {
        let Some(active) = state.active().copied() else { return Ok(()) };
        let len = log.files.len_of(&active);
        if len <= active.bytes {
            return Ok(());
        }
        match self.retry_read(|| open_segment(self.shared, tp, &active))? {
            Some(file) if state.ends_whole => {
                let truncated = self.change_file(&*file, &[active.bytes], || file.set_len(active.bytes))?;
                if truncated == FileChange::Done {
                    return Ok(());
                }
                suspect_segment(state, &active);
            }
            Some(file) => {
                let path = self.orphan_path(tp, active.end, active.number, "rest")?;
                let mut buffer = vec![0; BUFFER_BYTES];
                for at in (active.bytes..len).step_by(BUFFER_BYTES) {
                    let read = self.reads.read_around(&*file, &mut buffer, at)?;
                    self.add_to(&path, &buffer[..read.filled])?;
                }
            }
            None => suspect_segment(state, &active),
        }
        state.close_active(self.shared, tp);
        Ok(())
    }

    /// Schedules the files that the log does not list for removal or for `orphaned/`, after the next checkpoint.
    pub(super) fn dispose_of_files(
        &mut self,
        state: &mut LogState,
        tp: TopicPartition,
        log: &mut RecoveringLog,
    ) -> io::Result<()> {
        let mut last_appended = 0;
        for segment in &state.segments {
            log.files.segments.remove(&(segment.number, segment.base));
            log.files.keys.remove(&(segment.number, segment.base));
            if !file_numbers::is_compacted(segment.number) {
                last_appended = segment.number;
            }
        }
        for ((number, base), len) in std::mem::take(&mut log.files.segments) {
            let is_appended = !file_numbers::is_compacted(number);
            if is_appended {
                self.dropped_later_file |= number >= state.next_number;
                state.next_number = state.next_number.max(file_numbers::after(number));
            }
            if is_appended && !state.ends_whole && number > last_appended && len > 0 {
                self.orphans.entry(tp).or_default().push(Segment::new(base, number, self.wall_ms));
            } else {
                self.shared.discard(Garbage::Segment { tp, base, number });
            }
        }
        self.remove_keys(tp, std::mem::take(&mut log.files.keys))
    }

    /// Repairs the log from the outputs of compaction and repair that no checkpoint lists, and disposes of them.
    pub(super) fn dispose_of_outputs(&mut self, log: &RecoveringLog, files: Vec<Segment>) -> io::Result<()> {
        let tp = log.log.topic_partition();
        let mut state = log.log.lock();
        let may_lack_end = !state.ends_whole || log.adopts || self.report.torn_tail;
        let mut sources = Vec::new();
        for file in files {
            let listed = state.segment_of(file.base.max(state.start));
            // A later output with damaged ranges may be a repair from this file that a failed read cut short. After an
            // accepted loss, though, this file may have the batches of transactions that the loss has aborted.
            let is_outdated = listed.is_some_and(|it| {
                file_numbers::is_compacted(it.number)
                    && it.number >= file.number
                    && (state.damage.of(&it).is_empty() || it.base < state.damage.lost_to)
            });
            if is_outdated || file.number > state.next_compacted + OUTPUTS_MAX {
                self.remove(tp, &segment_name(file.base, file.number))?;
                continue;
            }
            state.next_compacted = state.next_compacted.max(file_numbers::after(file.number));
            let passes_end =
                listed.is_none_or(|it| it.end == state.end && it.base == file.base && it.bytes < file.bytes);
            sources.push((file, may_lack_end && passes_end));
        }
        drop(state);
        for (file, is_kept) in sources {
            if !is_kept {
                log.log.dispose_of_unlisted(file);
                continue;
            }
            if let Err(error) = log.log.repair_from_unlisted(&file) {
                tracing::warn!(log = %tp, %error, "cannot repair the last segment from a file that is set aside");
            }
            self.orphans.entry(tp).or_default().push(file);
        }
        match self.shared.take_write_failure() {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    /// Keeps a payload that is not applied, because the next checkpoint frees the journal. That checkpoint syncs it first.
    pub(super) fn keep_payload(
        &self,
        tp: TopicPartition,
        log: &mut RecoveringLog,
        append: &FoundAppend,
    ) -> io::Result<()> {
        if append.is_reference() {
            return Ok(());
        }
        let path = match log.kept_payloads.take() {
            Some(path) => path,
            None => self.orphan_path(tp, append.base, append.number, "later")?,
        };
        self.add_to(log.kept_payloads.insert(path), &append.bytes)
    }

    fn orphan_path(&self, tp: TopicPartition, from: Offset, number: u64, kind: &str) -> io::Result<PathBuf> {
        let (_, dir) = orphaned_dir(self.shared, &log_dir_name(tp))?;
        self.shared.disk.create_dir_all(&dir)?;
        let path = dir.join(segment_name(from, number)).with_extension(kind);
        tracing::warn!(log = %tp, to = %path.display(), "bytes that do not continue the log are kept here");
        Ok(path)
    }

    fn add_to(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let file = self.shared.disk.open(path, OpenMode::ReadWriteCreate)?;
        file.write_all_at(&[IoSlice::new(bytes)], file.len()?)
    }
}
