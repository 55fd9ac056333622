//! Adopts batches that only the segments hold: those of logs without the journal, and those whose entries were lost.
//!
//! The files alone show a log's history. Their bytes never change, a truncation continues in a file with the next number,
//! and a reset skips a number. Only a higher log start leaves no trace in them.
//!
//! With `flush=interval` or `flush=os`, a follower's reset to the leader's log start still goes through the journal. If
//! the process dies before that entry is written, the follower loses what it has fetched since, and fetches it again.
//!
//! Logs with the journal do not adopt their segments after every crash. Adopted batches must be durable before they
//! count, so almost every start under load would wait for a checkpoint.

use super::files::BUFFER_BYTES;
use super::replay::{RecoveringLog, Replay, lower, patiently};
use crate::disk::DiskFile;
use crate::journal::Op;
use crate::journal::format::Reference;
use crate::log::{Inner, StorageFault, open_segment};
use crate::numbers;
use crate::segment::{Scanner, Segment};
use std::io::{self, IoSlice};
use std::ops::Range;
use strandline_record::{Offset, TopicPartition};

impl Replay<'_> {
    /// Notes that entries of a log were lost, so that its files take their place.
    pub(super) fn open_gap(&self, log: &mut RecoveringLog) {
        log.has_gap = true;
        log.broken |= !self.trusts_files || log.unread.is_some();
    }

    /// Adopts the batches of lost entries, if the next entry says where they end. The log is whole if its files lead there.
    pub(super) fn close_gap(&self, tp: TopicPartition, log: &mut RecoveringLog, next: &Op) -> io::Result<()> {
        let arrives = match *next {
            Op::Append { base, number, .. } | Op::Reference(Reference { base, number, .. }) => {
                self.adopt(tp, log, number, Some(base))?;
                let inner = log.log.lock();
                let is_in_file = inner.active().is_some_and(|active| active.number == number)
                    || inner.next_number == number && log.files.segments.contains_key(&(number, base));
                is_in_file && (inner.end == base || log.adopts && inner.end > base)
            }
            Op::Truncate { end, next_number } | Op::Repair { end, next_number } => {
                self.adopt(tp, log, next_number, None)?;
                let inner = log.log.lock();
                inner.next_number == next_number && inner.end >= end
            }
            Op::Reset { .. } => true,
            Op::AdvanceStart { .. } | Op::Damage { .. } | Op::Create { .. } | Op::Delete => return Ok(()),
        };
        log.has_gap = false;
        log.broken |= !arrives;
        Ok(())
    }

    /// Adopts the batches that the files hold beyond the checkpoint: those of all files below `number`, and
    /// those of file `number` until the log ends at `until`. Each file continues the previous ones; one that
    /// begins below their end proves a truncation.
    pub(super) fn adopt(
        &self,
        tp: TopicPartition,
        log: &mut RecoveringLog,
        number: u64,
        until: Option<Offset>,
    ) -> io::Result<()> {
        if !(log.adopts || log.has_gap) || log.broken || log.unread.is_some() {
            return Ok(());
        }
        let owner = log.log.clone();
        let inner = &mut *owner.lock();
        loop {
            if let Some(active) = inner.active().copied() {
                let until = (active.number == number).then_some(until).flatten();
                if active.number < number || until.is_some() {
                    let whole = self.adopt_batches(
                        tp,
                        inner,
                        &active,
                        log.files.segments.get(&(active.number, active.base)),
                        until,
                    )?;
                    // A write that found no space leaves a torn tail, and the log continues in the next file.
                    if !whole && (inner.damaged.is_some() || active.number == number) {
                        return Ok(());
                    }
                }
            }
            let next = inner.next_number;
            if next > number || next == number && until.is_none() {
                return Ok(());
            }
            // The first batch of a follower's empty log may begin before the log start.
            let is_empty = inner.start == inner.end;
            let follows =
                |(base, _): &(Offset, u64)| (is_empty || inner.start <= *base) && *base <= inner.end;
            match log.files.numbered(next).rfind(follows) {
                Some((base, len)) => {
                    if base < inner.end && !is_empty {
                        match patiently(self.reads, || inner.cut(self.shared, tp, base)) {
                            Ok(end) if end == base => {}
                            Ok(_) => return Ok(()),
                            Err(StorageFault::Damaged(from)) => {
                                lower(&mut inner.damaged, from);
                                log.broken = true;
                                return Ok(());
                            }
                            Err(StorageFault::Full) => return Err(io::ErrorKind::StorageFull.into()),
                            Err(StorageFault::Io(error) | StorageFault::Unreadable(_, error)) => {
                                return Err(error);
                            }
                        }
                    }
                    // The first write to this file failed, or it was lost and is repeated from the journal. Its
                    // name has shown a truncation all the same.
                    if len == 0 && next == number {
                        return Ok(());
                    }
                    inner.next_number = numbers::after(next);
                    if len > 0 {
                        inner.close_active(self.shared, tp);
                        inner.segments.push_back(Segment::new(base, next, self.now_ms));
                    }
                }
                None => {
                    // Files without bytes are left over from a first write that failed.
                    let longest = log.files.numbered(next).map(|(_, len)| len).max();
                    if next >= number || longest != Some(0) {
                        return Ok(());
                    }
                    inner.next_number = numbers::after(next);
                }
            }
        }
    }

    /// Adopts batches from one file. Returns whether the file was adopted to its end.
    fn adopt_batches(
        &self,
        tp: TopicPartition,
        inner: &mut Inner,
        active: &Segment,
        len: Option<&u64>,
        until: Option<Offset>,
    ) -> io::Result<bool> {
        let Some(len) = len.filter(|len| **len > active.bytes) else { return Ok(true) };
        let Some(file) = self.read(|| open_segment(self.shared, tp, active))? else {
            lose_end(inner);
            return Ok(false);
        };
        let expected = if active.bytes == 0 { active.base } else { inner.end };
        let mut scanner = Scanner::new(&*file, active.bytes, *len, expected, true);
        let mut whole = false;
        while until.is_none_or(|until| inner.end < until) {
            match self.read(|| scanner.next_batch())? {
                Some(Some(Ok((_, header)))) if inner.check_continues(&[header]).is_ok() => {
                    inner.take_in(&header, self.now_ms)
                }
                Some(next) => {
                    // Bytes that do not fit were torn by the crash.
                    whole = next.is_none();
                    break;
                }
                None => {
                    lose_end(inner);
                    break;
                }
            }
        }
        let taken = inner.active().map_or(active.bytes, |active| active.bytes);
        if !self.write_again(&*file, active.bytes..taken)? {
            lose_end(inner);
            lower(&mut inner.damaged, active.end);
            return Ok(false);
        }
        Ok(whole)
    }

    /// Writes a range of a file again with the same bytes, so that the next sync covers it. The previous process
    /// may have ended because it could not sync the file; the bytes are then only in the page cache, where they
    /// count as written (fsyncgate). `false`: the range is unreadable.
    fn write_again(&self, file: &dyn DiskFile, range: Range<u64>) -> io::Result<bool> {
        let mut buffer = vec![0; BUFFER_BYTES.min((range.end - range.start) as usize)];
        let mut at = range.start;
        while at < range.end {
            let part = buffer.len().min((range.end - at) as usize);
            if self.read(|| file.read_exact_at(&mut buffer[..part], at))?.is_none() {
                return Ok(false);
            }
            file.write_all_at(&[IoSlice::new(&buffer[..part])], at)?;
            at += part as u64;
        }
        Ok(true)
    }
}

/// Marks a log whose files may hold more records than could be read.
pub(super) fn lose_end(inner: &mut Inner) {
    lower(&mut inner.damaged, inner.end);
    inner.ends_whole = false;
}
