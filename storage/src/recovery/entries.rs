//! Applies one entry of the journal to the log that is being restored.

use super::files::readable_beginning;
use super::replay::{RecoveringLog, Replay, Unread, lower, patiently};
use crate::journal::reader::ReadEntry;
use crate::journal::{Entry, Op};
use crate::log::{LogRecord, PartitionLog, StorageFault};
use crate::numbers;
use crate::segment::{index_name, log_dir, segment_name};
use crate::shared::Garbage;
use std::io;
use std::sync::Arc;
use strandline_record::{Offset, TopicPartition};

impl Replay<'_> {
    pub(super) fn replay(&mut self, read: ReadEntry) -> io::Result<()> {
        let ReadEntry { mut entry, mut intact } = read;
        let tp = entry.tp;
        let applied = self.logs.get(&tp).map(|log| log.log.lock().applied_seq);
        let known = match applied {
            Some(applied) => entry.seq <= applied,
            // The checkpoint does not list the log: it was created and deleted before.
            None => entry.seq < self.checkpointed_seq,
        };
        if known {
            return Ok(());
        }
        if let Op::Reference(reference) = entry.op {
            (entry.op, intact) = self.resolve(tp, reference)?;
        }
        match (&entry.op, applied) {
            (Op::Create { start, next_number }, _) => self.create(tp, entry.seq, *start, *next_number)?,
            (Op::Delete, Some(_)) => self.delete(tp)?,
            (Op::Delete, None) => return Ok(()),
            (_, None) if !self.group_lost => {
                // The log was deleted before the checkpoint, which covers its earlier entries; this one is a
                // remainder.
                return Ok(());
            }
            (_, None) => self.create_incomplete(tp, entry.seq)?,
            (_, Some(_)) => {
                let mut log = self.logs.remove(&tp).expect("it was just seen");
                let applied = self.apply(tp, &mut log, &entry, intact);
                self.logs.insert(tp, log);
                applied?;
            }
        }
        self.report.replayed += 1;
        Ok(())
    }

    pub(super) fn create(
        &mut self,
        tp: TopicPartition,
        seq: u64,
        start: Offset,
        next_number: u64,
    ) -> io::Result<()> {
        // The log still exists if its deletion was in a lost group.
        self.delete(tp)?;
        let mut files = self.dirs.remove(&tp).unwrap_or_default();
        for ((number, base), len) in std::mem::take(&mut files.segments) {
            if self.is_referenced(tp, number) {
                files.segments.insert((number, base), len);
            } else {
                // The file belongs to an earlier log of this name, or its batches are written again from the
                // journal.
                self.remove(tp, &segment_name(base, number))?;
            }
        }
        for (number, base) in std::mem::take(&mut files.indexes) {
            self.remove(tp, &index_name(base, number))?;
        }
        self.remove_keys(tp, std::mem::take(&mut files.keys))?;
        let record = LogRecord {
            tp,
            applied_seq: seq,
            start,
            end: start,
            next_number,
            segments: Vec::new(),
            epochs: Default::default(),
            damaged: None,
            journaled: true,
            compacted_to: Offset::ZERO,
            ends_whole: true,
            transactions_from: None,
            damage: Default::default(),
        };
        let log = Arc::new(PartitionLog::from_record(self.shared.clone(), record, None));
        let new = RecoveringLog {
            log,
            files,
            adopts: false,
            broken: false,
            unread: None,
            uncertain: false,
            buffer: Vec::new(),
        };
        self.logs.insert(tp, new);
        Ok(())
    }

    fn delete(&mut self, tp: TopicPartition) -> io::Result<()> {
        let Some(log) = self.logs.remove(&tp) else { return Ok(()) };
        self.buffered -= log.buffer.len();
        let mut inner = log.log.lock();
        let (start, next_number, numbers_end) = (inner.start, inner.next_number, inner.numbers_end());
        inner.reset(self.shared, tp, start);
        drop(inner);
        self.shared.raise_number(numbers_end);
        for ((number, base), len) in log.files.segments {
            if number < next_number || numbers::is_compacted(number) {
                self.shared.discard(Garbage::Segment { tp, base, number });
            } else if self.is_referenced(tp, number) {
                // It belongs to the next log of this name.
                self.dirs.entry(tp).or_default().segments.insert((number, base), len);
            } else {
                // No checkpoint lists the file. It may belong to a new log of this name, whose batches are
                // replayed from the journal.
                self.remove(tp, &segment_name(base, number))?;
                self.shared.disk.sync_dir(&log_dir(&self.shared.root, tp))?;
            }
        }
        self.shared.discard(Garbage::Log { tp });
        Ok(())
    }

    /// Applies an entry that is newer than the last applied one.
    fn apply(
        &mut self,
        tp: TopicPartition,
        log: &mut RecoveringLog,
        entry: &Entry,
        intact: bool,
    ) -> io::Result<()> {
        log.broken |= entry.prev != log.log.lock().applied_seq || !intact && log.adopts;
        if let Op::Append { base, number, bytes, .. } = &entry.op
            && !intact
            && log.unread.is_none()
        {
            log.unread = Some(Unread { number: *number, bytes: readable_beginning(*base, bytes) });
        }
        log.uncertain = false;
        let shared = self.shared;
        if log.adopts || !matches!(entry.op, Op::Append { .. }) {
            self.write_buffer(tp, log)?;
        }
        match &entry.op {
            Op::Append { number, end, .. } => self.adopt(tp, log, *number, Some(*end))?,
            Op::AdvanceStart { start, next_number } => {
                // With the batch at `start`, if there is one. Otherwise its file would seem to hold only deleted
                // records, and be dropped with all that follows.
                let until = Offset(start.0.saturating_add(1));
                self.adopt(tp, log, numbers::before(*next_number), Some(until))?;
            }
            Op::Reset { next_number, .. }
            | Op::Truncate { next_number, .. }
            | Op::Repair { next_number, .. } => {
                self.adopt(tp, log, *next_number, None)?;
            }
            Op::Create { .. } | Op::Delete | Op::Damage { .. } | Op::Reference(_) => {}
        }
        let owner = log.log.clone();
        let inner = &mut *owner.lock();
        inner.applied_seq = entry.seq;
        let done = match &entry.op {
            // A reset discards everything before it, damaged or not.
            Op::Reset { start, next_number } => {
                inner.reset(shared, tp, *start);
                inner.next_number = inner.next_number.max(*next_number);
                (log.broken, log.unread) = (false, None);
                Ok(())
            }
            Op::Damage { from } => {
                lower(&mut inner.damaged, *from);
                Ok(())
            }
            _ if log.broken => Ok(()),
            Op::Append { .. } if log.unread.is_some() => {
                inner.ends_whole = false;
                Ok(())
            }
            Op::Truncate { end, next_number } | Op::Repair { end, next_number } if log.unread.is_some() => {
                self.cut_unread(inner, tp, log, *end, *next_number)
            }
            Op::Append { number, bytes, .. } => self.append(inner, tp, log, *number, bytes),
            Op::Truncate { end, next_number } | Op::Repair { end, next_number } => {
                let end = (*end).max(inner.start);
                let repair = matches!(entry.op, Op::Repair { .. });
                let cut = patiently(self.reads, || match repair {
                    true => inner.repair_from(shared, tp, end).map(|_| ()),
                    false if end < inner.end => inner.cut(shared, tp, end).map(|_| ()),
                    false => Ok(()),
                });
                inner.next_number = inner.next_number.max(*next_number);
                cut
            }
            Op::AdvanceStart { start, next_number } => {
                if inner.start < *start && *start <= inner.end {
                    inner.advance_start(shared, tp, *start);
                } else if *start > inner.end && log.adopts {
                    // The records up to `start` were not synced, and they were going to be deleted anyway.
                    // Unlike a reset this leaves no gap in the file numbers, because the log continued in the
                    // file of the entry's next number.
                    let next_number = inner.next_number.max(*next_number);
                    inner.reset(shared, tp, *start);
                    inner.next_number = next_number;
                } else if *start > inner.end {
                    log.broken = true;
                }
                Ok(())
            }
            Op::Create { .. } | Op::Delete | Op::Reference(_) => Ok(()),
        };
        match done {
            Ok(()) => Ok(()),
            Err(StorageFault::Damaged(from)) => {
                let from = from.max(inner.start).min(inner.end);
                lower(&mut inner.damaged, from);
                log.broken = true;
                Ok(())
            }
            Err(StorageFault::Full) => Err(io::ErrorKind::StorageFull.into()),
            Err(StorageFault::Io(error) | StorageFault::Unreadable(_, error)) => Err(error),
        }
    }
}
