//! Applies one entry of the journal to the log that is being restored.

use super::bad_appends::FoundAppend;
use super::replay::{RecoveringLog, Replay, lower_mark, retry_unreadable};
use crate::file_numbers;
use crate::journal::format::Reference;
use crate::journal::reader::ReadEntry;
use crate::journal::{Op, Seq};
use crate::log::{LogRecord, LogState, PartitionLog, StorageFault};
use crate::segment::index_name;
use crate::shared::Garbage;
use std::io;
use std::sync::Arc;
use strandline_record::{Offset, TopicPartition};

impl Replay<'_> {
    /// Whether the checkpoint covers an entry.
    pub(super) fn is_checkpointed(&self, read: &ReadEntry) -> bool {
        match self.logs.get(&read.entry.tp) {
            Some(log) => read.entry.seq <= log.log.lock().applied_seq.get(),
            // The checkpoint does not list the log: it was created and deleted before.
            None => read.entry.seq < self.checkpointed_seq,
        }
    }

    pub(super) fn replay(&mut self, read: &ReadEntry) -> io::Result<()> {
        let entry = &read.entry;
        let tp = read.entry.tp;
        if self.is_checkpointed(read) || self.torn.contains(&tp) {
            return Ok(());
        }
        let exists = self.logs.contains_key(&tp);
        match entry.op {
            Op::Create { start, next_number } => self.create(tp, entry.seq, start, next_number)?,
            Op::Delete if exists => self.delete(tp),
            Op::Delete => return Ok(()),
            // The log was deleted before the checkpoint, which covers its earlier entries.
            _ if !exists && self.unattributed_entries == 0 => return Ok(()),
            _ => {
                if !exists {
                    self.create_from_files(tp)?;
                }
                let mut log = self.logs.remove(&tp).expect("the log exists or was just created");
                let applied = self.apply(tp, &mut log, read);
                self.logs.insert(tp, log);
                applied?;
            }
        }
        if !self.torn.contains(&tp) {
            self.report.replayed += 1;
        }
        Ok(())
    }

    /// Creates a log whose first entries were lost. A new, empty log in its place would count as complete.
    pub(super) fn create_from_files(&mut self, tp: TopicPartition) -> io::Result<()> {
        let first = self.first_new_file(tp).unwrap_or(self.shared.next_number()).max(1);
        self.create(tp, 0, Offset::ZERO, first)?;
        self.logs.get_mut(&tp).expect("it was just created").may_lack_entries = true;
        Ok(())
    }

    /// Returns the lowest number in a directory without a log, apart from those that deleted logs may have used.
    pub(super) fn first_new_file(&self, tp: TopicPartition) -> Option<u64> {
        let mut numbers = self.dirs.get(&tp)?.segments.keys().map(|(number, _)| *number);
        numbers.find(|number| *number >= self.shared.next_number() && !file_numbers::is_compacted(*number))
    }

    fn create(&mut self, tp: TopicPartition, seq: u64, start: Offset, next_number: u64) -> io::Result<()> {
        // The log still exists if its deletion was in a lost group.
        self.delete(tp);
        let mut files = self.dirs.remove(&tp).unwrap_or_default();
        self.drop_obsolete(tp, &mut files, |number, _| !file_numbers::is_compacted(number));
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
        self.logs.insert(tp, RecoveringLog::new(log, files, false));
        Ok(())
    }

    fn delete(&mut self, tp: TopicPartition) {
        let Some(log) = self.logs.remove(&tp) else { return };
        self.buffered -= log.buffer.len();
        let mut state = log.log.lock();
        let start = state.start;
        let next_number = state.next_number;
        let numbers_end = state.numbers_end();
        state.reset(self.shared, tp, start);
        drop(state);
        self.shared.raise_number(numbers_end);
        for ((number, base), len) in log.files.segments {
            if number < next_number || file_numbers::is_compacted(number) {
                self.shared.discard(Garbage::Segment { tp, base, number });
            } else {
                // No checkpoint lists the file. It may belong to the next log of this name.
                self.dirs.entry(tp).or_default().segments.insert((number, base), len);
            }
        }
        self.deleted.insert(tp);
        self.shared.discard(Garbage::Log { tp });
    }

    /// Finds the bytes of an append, and adopts the batches up to its end. `None`: the entry adds no batch.
    fn find_append(
        &self,
        tp: TopicPartition,
        log: &mut RecoveringLog,
        read: &ReadEntry,
    ) -> io::Result<Option<FoundAppend>> {
        let mut append = match read.entry.op {
            Op::Append { base, end, number, ref bytes, .. } => {
                let size = read.payload_bytes;
                let crc = read.payload_crc;
                let intact = read.intact;
                FoundAppend { base, end: Some(end), number, size, crc, bytes: bytes.clone(), intact }
            }
            Op::Reference(Reference { base, number, position, bytes: size, crc }) => {
                let (bytes, intact) = self.read_copy(log, number, position.into(), size as usize, crc)?;
                FoundAppend { base, end: None, number, size: size as usize, crc, bytes, intact }
            }
            _ => return Ok(None),
        };
        if log.adopts {
            let end = append.known_end();
            self.adopt(tp, log, append.number, Some(end.unwrap_or(append.base)))?;
            if !append.intact && !log.broken && end.is_some_and(|end| end <= log.log.log_end()) {
                return Ok(None);
            }
        }
        if !append.intact && !append.is_reference() && !log.broken {
            self.merge_segment_copy(log, &mut append)?;
        }
        Ok(Some(append))
    }

    /// Applies an entry that is newer than the last applied one.
    fn apply(&mut self, tp: TopicPartition, log: &mut RecoveringLog, read: &ReadEntry) -> io::Result<()> {
        let entry = &read.entry;
        if entry.prev != log.log.lock().applied_seq.get() {
            if self.unattributed_entries > 0 {
                self.unattributed_entries -= 1;
            } else {
                // No lost entry explains the break in the log's chain.
                log.broken = true;
            }
            self.open_gap(log);
        }
        log.may_lack_entries = false;
        if log.adopts || log.has_gap || !matches!(entry.op, Op::Append { .. } | Op::Reference(_)) {
            self.write_buffer(tp, log)?;
        }
        if log.has_gap {
            self.close_gap(tp, log, &entry.op)?;
        }
        let append = self.find_append(tp, log, read)?;
        if self.report.torn_tail && append.as_ref().is_some_and(|append| !append.intact) {
            self.torn.insert(tp);
            return Ok(());
        }
        self.adopt_before(tp, log, &entry.op)?;
        let owner = log.log.clone();
        let state = &mut *owner.lock();
        state.applied_seq = Seq::Known(entry.seq);
        let applied = match &append {
            Some(append) => self.apply_append(state, tp, log, append),
            None => self.apply_other(state, tp, log, &entry.op),
        };
        log.note_outcome(state, applied)?;
        if log.broken
            && let Some(append) = &append
        {
            self.keep_payload(tp, log, append)?;
        }
        Ok(())
    }

    /// Adopts the batches that were appended before an operation that removes records.
    fn adopt_before(&self, tp: TopicPartition, log: &mut RecoveringLog, op: &Op) -> io::Result<()> {
        match *op {
            Op::AdvanceStart { .. } if log.has_gap => Ok(()),
            Op::AdvanceStart { start, next_number } => {
                // With the batch at `start`, if there is one. Otherwise its file would seem to hold only deleted
                // records, and be dropped with all that follows.
                let until = Offset(start.0.saturating_add(1));
                self.adopt(tp, log, file_numbers::before(next_number), Some(until))
            }
            Op::Reset { next_number, .. }
            | Op::Truncate { next_number, .. }
            | Op::Repair { next_number, .. } => self.adopt(tp, log, next_number, None),
            Op::Create { .. } | Op::Delete | Op::Damage { .. } | Op::Append { .. } | Op::Reference(_) => {
                Ok(())
            }
        }
    }

    fn apply_append(
        &mut self,
        state: &mut LogState,
        tp: TopicPartition,
        log: &mut RecoveringLog,
        append: &FoundAppend,
    ) -> Result<(), StorageFault> {
        if log.broken {
            Ok(())
        } else if append.intact && log.bad_appends.is_none() {
            self.append(state, tp, log, append.number, &append.bytes)
        } else {
            self.append_around_damage(state, tp, log, append)
        }
    }

    /// Applies an operation that adds no batch.
    fn apply_other(
        &mut self,
        state: &mut LogState,
        tp: TopicPartition,
        log: &mut RecoveringLog,
        op: &Op,
    ) -> Result<(), StorageFault> {
        let shared = self.shared;
        match *op {
            Op::Create { .. } | Op::Delete | Op::Append { .. } | Op::Reference(_) => {}
            // A reset discards everything before it, damaged or not.
            Op::Reset { start, next_number } => {
                state.reset(shared, tp, start);
                state.next_number = state.next_number.max(next_number);
                log.broken = false;
                log.bad_appends = None;
                log.later_start = Offset::ZERO;
            }
            Op::Damage { from } => lower_mark(&mut state.lost_end_mark, from),
            _ if log.broken => {}
            Op::Truncate { end, next_number } | Op::Repair { end, next_number }
                if log.bad_appends.is_some() =>
            {
                self.truncate_bad_appends(state, tp, log, end, next_number)?;
            }
            Op::Truncate { end, next_number } => {
                state.next_number = state.next_number.max(next_number);
                let end = end.max(state.start);
                if end < state.end {
                    retry_unreadable(self.reads, || state.cut(shared, tp, end))?;
                }
            }
            Op::Repair { end, next_number } => {
                state.next_number = state.next_number.max(next_number);
                retry_unreadable(self.reads, || state.truncate_lost_end_at(shared, tp, end))?;
            }
            Op::AdvanceStart { start, .. } if log.has_gap || log.bad_appends.is_some() => {
                log.later_start = start
            }
            Op::AdvanceStart { start, next_number } => {
                if state.start < start && start <= state.end {
                    state.advance_start(shared, tp, start);
                } else if start > state.end && log.adopts {
                    // The records up to `start` were not synced, and they were going to be deleted anyway.
                    // Unlike a reset this leaves no gap in the file numbers, because the log continued in the
                    // file of the entry's next number.
                    let next_number = state.next_number.max(next_number);
                    state.reset(shared, tp, start);
                    state.next_number = next_number;
                } else if start > state.end {
                    log.broken = true;
                }
            }
        }
        Ok(())
    }
}

impl RecoveringLog {
    /// Ends the replay of this log if an operation does not fit it. Other faults prevent the start.
    pub(super) fn note_outcome(
        &mut self,
        state: &mut LogState,
        done: Result<(), StorageFault>,
    ) -> io::Result<()> {
        match done {
            Ok(()) => Ok(()),
            Err(StorageFault::Damaged(from)) => {
                let from = from.max(state.start).min(state.end);
                lower_mark(&mut state.lost_end_mark, from);
                self.broken = true;
                Ok(())
            }
            Err(StorageFault::Full) => Err(io::ErrorKind::StorageFull.into()),
            Err(StorageFault::Io(error) | StorageFault::Unreadable(_, error)) => Err(error),
        }
    }
}
