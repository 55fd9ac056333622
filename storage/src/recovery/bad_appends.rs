//! Appends whose bytes do not match the checksum in the journal's table.
//!
//! 1. The segment's copy is used if it matches, or else the intact batches of both copies.
//! 2. The rest becomes a damaged range if its offsets and leader epochs are certain: the table's checksum confirms the
//!    batch headers, or the batches before and after it have the same epoch.
//! 3. Otherwise the log ends there, unless a later entry cuts the append off.

use super::replay::{RecoveringLog, Replay, patiently};
use crate::log::{Inner, StorageFault};
use bytes::Bytes;
use std::io;
use std::ops::Range;
use strandline_record::{
    BatchHeader, BatchIter, BatchLimits, LeaderEpoch, Offset, TopicPartition, crc32c, validate_batch,
};

/// Position in a batch from which its own checksum covers it.
const CHECKED_FROM: usize = 21;

/// An append as the journal's table describes it, with the best bytes that were found.
#[derive(Clone)]
pub(super) struct FoundAppend {
    pub base: Offset,
    /// `None` for a reference, whose bytes are only in the segment.
    pub end: Option<Offset>,
    pub number: u64,
    pub size: usize,
    pub crc: u32,
    pub bytes: Bytes,
    pub intact: bool,
}

/// Bad appends at the end of a log, whose offsets or epochs are unknown so far.
pub(super) struct Unread {
    /// The intact batches at the beginning of the first one, and the number of their file.
    pub number: u64,
    pub bytes: Bytes,
    /// All of them, as long as the next intact append may explain them.
    appends: Vec<FoundAppend>,
}

impl Replay<'_> {
    /// Improves a bad payload with the segment's copy, which follows the earlier appends to its file.
    pub(super) fn mend(&self, log: &RecoveringLog, append: &mut FoundAppend) -> io::Result<()> {
        let FoundAppend { number, size, crc, .. } = *append;
        let applied = log.log.lock().active().filter(|it| it.number == number).map_or(0, |it| it.bytes);
        let waiting = log.unread.iter().flat_map(|unread| &unread.appends).filter(|it| it.number == number);
        let position = applied + waiting.map(|it| it.size as u64).sum::<u64>();
        let (copy, intact) = self.read_copy(log, number, position, size, crc)?;
        append.bytes = if intact { copy } else { merge(append.base, &append.bytes, &copy) };
        append.intact = append.bytes.len() == size && crc32c(&append.bytes) == crc;
        Ok(())
    }

    /// Applies an append that is bad, or follows bad ones.
    pub(super) fn append_around_damage(
        &mut self,
        inner: &mut Inner,
        tp: TopicPartition,
        log: &mut RecoveringLog,
        append: &FoundAppend,
    ) -> Result<(), StorageFault> {
        self.reconsidered = true;
        let Some(headers) = certain_headers(append) else {
            let is_first = log.unread.is_none();
            let unread = log.unread.get_or_insert_with(|| Unread {
                number: append.number,
                bytes: readable_beginning(append.base, &append.bytes),
                appends: Vec::new(),
            });
            if is_first || !unread.appends.is_empty() {
                let bytes = if append.end.is_some() { append.bytes.clone() } else { Bytes::new() };
                unread.appends.push(FoundAppend { bytes, ..*append });
            }
            return Ok(self.keep_payload(tp, log, append)?);
        };
        if let Some(unread) = &mut log.unread {
            let bad = std::mem::take(&mut unread.appends);
            let epoch = headers[0].leader_epoch();
            if bad.is_empty() || inner.epochs.last().unwrap_or(LeaderEpoch(0)) != epoch {
                return Ok(self.keep_payload(tp, log, append)?);
            }
            log.unread = None;
            for (bad, next) in bad.iter().zip(bad[1..].iter().chain([append])) {
                self.append_range(inner, log, bad, bad.base..next.base, epoch)?;
            }
        }
        let mut rest = append.bytes.clone();
        for header in headers {
            let bytes = rest.split_to(header.size_in_bytes());
            if append.intact || is_valid(&bytes) {
                self.append(inner, tp, log, append.number, &bytes)?;
            } else {
                let bad = FoundAppend { size: bytes.len(), bytes, ..*append };
                let offsets = header.base_offset()..header.next_offset();
                self.append_range(inner, log, &bad, offsets, header.leader_epoch())?;
            }
        }
        Ok(())
    }

    /// Continues the log with a damaged range in the place of these bytes.
    fn append_range(
        &mut self,
        inner: &mut Inner,
        log: &mut RecoveringLog,
        bad: &FoundAppend,
        offsets: Range<Offset>,
        epoch: LeaderEpoch,
    ) -> Result<(), StorageFault> {
        let tp = log.log.topic_partition();
        let active = inner.active().filter(|active| active.number == bad.number);
        let (base, position) = active.map_or((offsets.start, 0), |active| (active.base, active.bytes));
        let bytes = position..position + bad.size as u64;
        let is_possible = offsets.start == inner.end
            && offsets.start < offsets.end
            && offsets.end.get() - base.get() <= i64::from(u32::MAX)
            && bytes.end <= u64::from(u32::MAX)
            && epoch >= inner.epochs.last().unwrap_or(LeaderEpoch(0));
        if !is_possible {
            return Err(StorageFault::Damaged(inner.end));
        }
        tracing::error!(log = %tp, from = %offsets.start, to = %offsets.end, "no intact copy of an append was found");
        self.continue_in(inner, tp, log, bad.number, offsets.start)?;
        if bad.end.is_some() && bad.bytes.len() == bad.size {
            log.buffer.extend_from_slice(&bad.bytes);
            self.buffered += bad.size;
        } else {
            // The file keeps what it has there, and the next checkpoint must accept a hole.
            self.write_buffer_of(inner, tp, log)?;
            self.shared.files.forget(&(tp, bad.number));
        }
        let segment = inner.segments.back_mut().expect("the log continues in it");
        (segment.bytes, segment.end) = (bytes.end, offsets.end);
        segment.newest_append_ms = segment.newest_append_ms.max(self.now_ms);
        // The timestamps are unknown, and retention must not take these records for older than they are.
        segment.max_timestamp = segment.max_timestamp.max(self.now_ms);
        inner.epochs.assign(epoch, offsets.start);
        inner.end = offsets.end;
        inner.note_damaged_range(bad.number, offsets, bytes);
        Ok(())
    }

    /// Cuts a log with an unreadable append at `end`, as its next entries say. If everything before `end` is readable,
    /// nothing is missing now. Otherwise the log stays as it is.
    pub(super) fn cut_unread(
        &mut self,
        inner: &mut Inner,
        tp: TopicPartition,
        log: &mut RecoveringLog,
        end: Offset,
        next_number: u64,
    ) -> Result<(), StorageFault> {
        let Some(Unread { number, bytes, appends }) = &mut log.unread else { return Ok(()) };
        // Later appends do not continue these.
        appends.clear();
        let end = end.max(inner.start);
        let mut known = inner.end;
        let mut size = 0;
        for (header, batch) in BatchIter::new(bytes).map_while(Result::ok) {
            if header.next_offset() > end {
                break;
            }
            (known, size) = (header.next_offset(), size + batch.len());
        }
        if known < end || inner.damaged.is_some_and(|from| from.max(inner.start) < end) {
            return Ok(());
        }
        let number = *number;
        let bytes = bytes.slice(..size);
        log.unread = None;
        if size > 0 {
            self.append(inner, tp, log, number, &bytes)?;
            self.write_buffer_of(inner, tp, log)?;
        }
        patiently(self.reads, || inner.repair_from(self.shared, tp, end))?;
        inner.next_number = inner.next_number.max(next_number);
        Ok(())
    }
}

fn is_valid(batch: &[u8]) -> bool {
    validate_batch(batch, BatchLimits::log(usize::MAX)).is_ok()
}

/// Takes each batch from the copy in which it is intact. Where neither has a header, the rest is the segment's.
fn merge(base: Offset, journal: &[u8], segment: &[u8]) -> Bytes {
    let mut merged = Vec::with_capacity(journal.len());
    let mut next = base;
    loop {
        let at = merged.len();
        let batches = [segment, journal].map(|copy| BatchIter::new(copy.get(at..)?).next()?.ok());
        let fitting = batches.into_iter().flatten().filter(|(header, _)| header.base_offset() == next);
        let Some((header, batch)) = fitting.max_by_key(|(_, batch)| is_valid(batch)) else { break };
        merged.extend_from_slice(batch);
        next = header.next_offset();
    }
    for copy in [segment, journal] {
        merged.extend_from_slice(copy.get(merged.len()..).unwrap_or_default());
    }
    merged.into()
}

/// Returns the headers of an append if their offsets, sizes and leader epochs are those that were written: its checksum
/// would match if each batch had the checksum that its header names.
fn certain_headers(append: &FoundAppend) -> Option<Vec<BatchHeader>> {
    let mut headers = Vec::new();
    let mut corrected = append.bytes.to_vec();
    let mut at = 0;
    let mut error = 0u32;
    let mut next = append.base;
    for batch in BatchIter::new(&append.bytes) {
        let (header, batch) = batch.ok().filter(|(header, _)| header.base_offset() == next)?;
        // A CRC is linear: its error at the end of a batch is undone by the same change of the next four bytes.
        corrected[at..].iter_mut().zip(error.to_le_bytes()).for_each(|(byte, change)| *byte ^= change);
        error = crc32c(&batch[CHECKED_FROM..]) ^ header.crc();
        (at, next) = (at + batch.len(), header.next_offset());
        headers.push(header);
    }
    // No batch follows the last one to confirm its end.
    let last = headers.last()?;
    let counts_agree = i64::from(last.count()) == i64::from(last.last_offset_delta()) + 1;
    let ends_right = append.end.map_or(error == 0 || counts_agree, |end| end == next);
    (at == append.size && ends_right && crc32c(&corrected) ^ error == append.crc).then_some(headers)
}

/// Returns the batches before the first damaged one. If all seem intact, the damage is in a field without a
/// checksum, and it may be in any of them.
fn readable_beginning(base: Offset, bytes: &Bytes) -> Bytes {
    let mut next = base;
    let mut size = 0;
    for batch in BatchIter::new(bytes) {
        match batch {
            Ok((header, batch)) if header.base_offset() == next && is_valid(batch) => {
                (next, size) = (header.next_offset(), size + batch.len());
            }
            _ => return bytes.slice(..size),
        }
    }
    Bytes::new()
}
