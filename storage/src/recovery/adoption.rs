//! Adopts batches that only the segments hold: those of logs without the journal, and those whose entries were lost.
//!
//! The files alone show a log's history. Their bytes never change, a truncation continues in a file with the next number,
//! and a reset skips a number. Only a higher log start leaves no trace in them.
//!
//! With `flush=interval` or `flush=os`, a follower's reset to the leader's log start still goes through the journal. If
//! the process dies before that entry is written, the follower loses what it has fetched since, and fetches it again.
//!
//! Logs with the journal do not adopt their segments after every crash. Adopted batches must be durable before they
//! count as flushed, so almost every start under load would wait for a checkpoint.

use super::files::BUFFER_BYTES;
use super::replay::{RecoveringLog, Replay, lower_mark, retry_unreadable};
use crate::disk::DiskFile;
use crate::file_numbers;
use crate::journal::Op;
use crate::journal::format::Reference;
use crate::log::{LogState, StorageFault, open_segment};
use crate::segment::{Scanner, Segment};
use std::io::{self, IoSlice};
use std::ops::{ControlFlow, Range};
use strandline_record::{Offset, TopicPartition};

impl Replay<'_> {
    /// Notes that entries of a log were lost, so that its files take their place.
    pub(super) fn open_gap(&self, log: &mut RecoveringLog) {
        log.has_gap = true;
        if !self.trusts_files || log.bad_appends.is_some() {
            log.broken = true;
        }
    }

    /// Adopts the batches of lost entries, if the next entry says where they end. The log is whole if its files lead there.
    pub(super) fn close_gap(&self, tp: TopicPartition, log: &mut RecoveringLog, next: &Op) -> io::Result<()> {
        let reaches_entry = match *next {
            Op::Append { base, number, .. } | Op::Reference(Reference { base, number, .. }) => {
                self.adopt(tp, log, number, Some(base))?;
                let state = log.log.lock();
                let is_in_file = state.active().is_some_and(|active| active.number == number)
                    || state.next_number == number && log.files.segments.contains_key(&(number, base));
                is_in_file && (state.end == base || log.adopts && state.end > base)
            }
            Op::Truncate { end, next_number } | Op::Repair { end, next_number } => {
                self.adopt(tp, log, next_number, None)?;
                let state = log.log.lock();
                state.next_number == next_number && state.end >= end
            }
            Op::Reset { .. } => true,
            Op::AdvanceStart { .. } | Op::Damage { .. } | Op::Create { .. } | Op::Delete => return Ok(()),
        };
        log.has_gap = false;
        if !reaches_entry {
            log.broken = true;
        }
        Ok(())
    }

    /// Adopts the batches that the files hold beyond the checkpoint: those of all files below `number`, and
    /// those of file `number` until the log ends at `until`. Each file continues the earlier files; a file
    /// that begins below their end proves a truncation.
    pub(super) fn adopt(
        &self,
        tp: TopicPartition,
        log: &mut RecoveringLog,
        number: u64,
        until: Option<Offset>,
    ) -> io::Result<()> {
        if !(log.adopts || log.has_gap) || log.broken || log.bad_appends.is_some() {
            return Ok(());
        }
        let owner = log.log.clone();
        let state = &mut *owner.lock();
        loop {
            if let Some(active) = state.active().copied() {
                let is_last = active.number == number;
                let limit = if is_last { until } else { None };
                if active.number < number || limit.is_some() {
                    let is_whole = self.adopt_batches(tp, state, log, &active, limit)?;
                    // A write that found no space leaves a torn tail, and the log continues in the next file.
                    if !is_whole && (state.lost_end_mark.is_some() || is_last) {
                        return Ok(());
                    }
                }
            }
            let next = state.next_number;
            if next > number || next == number && until.is_none() {
                return Ok(());
            }
            if self.begin_next_file(tp, state, log, next == number)?.is_break() {
                return Ok(());
            }
            assert!(next < state.next_number, "files are adopted in the order of their numbers");
        }
    }

    /// Continues the log in the file with its next number. Breaks if no such file continues it. `is_last`: no later file
    /// is adopted.
    fn begin_next_file(
        &self,
        tp: TopicPartition,
        state: &mut LogState,
        log: &mut RecoveringLog,
        is_last: bool,
    ) -> io::Result<ControlFlow<()>> {
        let number = state.next_number;
        // The first batch of a follower's empty log may begin before the log start.
        let is_empty = state.start == state.end;
        let file = log
            .files
            .numbered(number)
            .rfind(|&(base, _)| (is_empty || state.start <= base) && base <= state.end);
        let Some((base, len)) = file else {
            // Files without bytes are left over from a first write that failed.
            let longest = log.files.numbered(number).map(|(_, len)| len).max();
            if is_last || longest != Some(0) {
                return Ok(ControlFlow::Break(()));
            }
            state.next_number = file_numbers::after(number);
            return Ok(ControlFlow::Continue(()));
        };
        if base < state.end && !is_empty {
            match retry_unreadable(self.reads, || state.cut(self.shared, tp, base)) {
                Ok(end) if end == base => {}
                Ok(_) => return Ok(ControlFlow::Break(())),
                Err(StorageFault::Damaged(from)) => {
                    lower_mark(&mut state.lost_end_mark, from);
                    log.broken = true;
                    return Ok(ControlFlow::Break(()));
                }
                Err(StorageFault::Full) => return Err(io::ErrorKind::StorageFull.into()),
                Err(StorageFault::Io(error) | StorageFault::Unreadable(_, error)) => return Err(error),
            }
        }
        // The first write to this file failed, or it was lost and is repeated from the journal. Its name still proves
        // the truncation.
        if len == 0 && is_last {
            return Ok(ControlFlow::Break(()));
        }
        state.next_number = file_numbers::after(number);
        if len > 0 {
            state.close_active(self.shared, tp);
            state.segments.push_back(Segment::new(base, number, self.wall_ms));
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Adopts batches from the active segment's file. Returns whether the file was adopted to its end.
    fn adopt_batches(
        &self,
        tp: TopicPartition,
        state: &mut LogState,
        log: &RecoveringLog,
        active: &Segment,
        until: Option<Offset>,
    ) -> io::Result<bool> {
        let len = log.files.len_of(active);
        if len <= active.bytes {
            return Ok(true);
        }
        let Some(file) = self.retry_read(|| open_segment(self.shared, tp, active))? else {
            mark_lost_end(state);
            return Ok(false);
        };
        let expected = if active.bytes == 0 { active.base } else { state.end };
        let mut scanner = Scanner::new(&*file, active.bytes, len, expected, true);
        let mut is_whole = false;
        while until.is_none_or(|until| state.end < until) {
            let Some(scanned) = self.retry_read(|| scanner.next_batch())? else {
                mark_lost_end(state);
                break;
            };
            match scanned {
                Some(Ok((_, header))) if state.check_continues(&[header]).is_ok() => {
                    state.record_batch(&header, self.wall_ms)
                }
                // Bytes that do not continue the log were torn by the crash.
                Some(_) => break,
                None => {
                    is_whole = true;
                    break;
                }
            }
        }
        let adopted = state.active().map_or(active.bytes, |active| active.bytes);
        if !self.write_again(&*file, active.bytes..adopted)? {
            mark_lost_end(state);
            lower_mark(&mut state.lost_end_mark, active.end);
            return Ok(false);
        }
        Ok(is_whole)
    }

    /// Writes a range of a file again with the same bytes, so that the next sync covers it. The previous process
    /// may have ended because it could not sync the file; the bytes are then only in the page cache, where they
    /// count as written (fsyncgate). `false`: the range is unreadable.
    fn write_again(&self, file: &dyn DiskFile, range: Range<u64>) -> io::Result<bool> {
        let mut buffer = vec![0; BUFFER_BYTES.min((range.end - range.start) as usize)];
        let mut at = range.start;
        while at < range.end {
            let part = buffer.len().min((range.end - at) as usize);
            if self.retry_read(|| file.read_exact_at(&mut buffer[..part], at))?.is_none() {
                return Ok(false);
            }
            file.write_all_at(&[IoSlice::new(&buffer[..part])], at)?;
            at += part as u64;
        }
        Ok(true)
    }
}

/// Marks a log whose files may hold more records than could be read.
pub(super) fn mark_lost_end(state: &mut LogState) {
    lower_mark(&mut state.lost_end_mark, state.end);
    state.ends_whole = false;
}
