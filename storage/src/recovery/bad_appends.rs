//! Appends whose bytes do not match the checksum in the journal's table.
//!
//! 1. The segment's copy is used if it matches, or else the intact batches of both copies.
//! 2. The rest becomes a damaged range if its offsets and leader epochs are certain: the table's checksum confirms the
//!    batch headers, or the batches before and after it have the same epoch.
//! 3. Otherwise the log ends there, unless a later entry cuts the append off.

use super::replay::{RecoveringLog, Replay, retry_unreadable};
use crate::log::{LogState, StorageFault};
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

impl FoundAppend {
    pub fn is_reference(&self) -> bool {
        self.end.is_none()
    }

    /// The end offset, as the journal's table or the last batch of an intact reference states it.
    pub fn known_end(&self) -> Option<Offset> {
        if !self.is_reference() || !self.intact {
            return self.end;
        }
        let (last, _) = BatchIter::new(&self.bytes).last()?.ok()?;
        Some(last.next_offset())
    }
}

/// Bad appends at the end of a log, whose offsets or epochs are unknown so far.
pub(super) struct BadAppends {
    /// Number of the file to which the first of them went.
    pub number: u64,
    /// The intact batches at the beginning of that append.
    pub intact_prefix: Bytes,
    /// All of them, as long as the next intact append can show their offsets and epoch. Empty once it cannot.
    appends: Vec<FoundAppend>,
}

impl RecoveringLog {
    /// Holds back an append whose offsets or epochs are unknown.
    fn defer(&mut self, append: &FoundAppend) {
        let bytes = if append.is_reference() { Bytes::new() } else { append.bytes.clone() };
        let deferred = FoundAppend { bytes, ..*append };
        if let Some(earlier) = &mut self.bad_appends {
            if !earlier.appends.is_empty() {
                earlier.appends.push(deferred);
            }
        } else {
            let intact_prefix = intact_prefix(append.base, &append.bytes);
            self.bad_appends =
                Some(BadAppends { number: append.number, intact_prefix, appends: vec![deferred] });
        }
    }
}

impl Replay<'_> {
    /// Improves a bad payload with the segment's copy, which follows the earlier appends to its file.
    pub(super) fn merge_segment_copy(&self, log: &RecoveringLog, append: &mut FoundAppend) -> io::Result<()> {
        let FoundAppend { number, size, crc, .. } = *append;
        let mut position = log.log.lock().active().filter(|it| it.number == number).map_or(0, |it| it.bytes);
        if let Some(bad) = &log.bad_appends {
            position +=
                bad.appends.iter().filter(|it| it.number == number).map(|it| it.size as u64).sum::<u64>();
        }
        let (copy, intact) = self.read_copy(log, number, position, size, crc)?;
        append.bytes = if intact { copy } else { merge(append.base, &append.bytes, &copy) };
        append.intact = append.bytes.len() == size && crc32c(&append.bytes) == crc;
        Ok(())
    }

    /// Applies an append that is bad, or follows bad appends.
    pub(super) fn append_around_damage(
        &mut self,
        state: &mut LogState,
        tp: TopicPartition,
        log: &mut RecoveringLog,
        append: &FoundAppend,
    ) -> Result<(), StorageFault> {
        self.damage_changed = true;
        let Some(headers) = certain_headers(append) else {
            log.defer(append);
            return Ok(self.keep_payload(tp, log, append)?);
        };
        if let Some(earlier) = &mut log.bad_appends {
            let bad = std::mem::take(&mut earlier.appends);
            let epoch = headers[0].leader_epoch();
            if bad.is_empty() || state.epochs.last().unwrap_or(LeaderEpoch(0)) != epoch {
                return Ok(self.keep_payload(tp, log, append)?);
            }
            // The batches before and after them have the same epoch. Each ends where the next append begins.
            log.bad_appends = None;
            for (bad, next) in bad.iter().zip(bad[1..].iter().chain([append])) {
                self.append_range(state, log, bad, bad.base..next.base, epoch)?;
            }
        }
        let mut rest = append.bytes.clone();
        for header in headers {
            let bytes = rest.split_to(header.size_in_bytes());
            if append.intact || is_valid(&bytes) {
                self.append(state, tp, log, append.number, &bytes)?;
            } else {
                let bad = FoundAppend { size: bytes.len(), bytes, ..*append };
                let offsets = header.base_offset()..header.next_offset();
                self.append_range(state, log, &bad, offsets, header.leader_epoch())?;
            }
        }
        Ok(())
    }

    /// Continues the log with a damaged range in the place of these bytes.
    fn append_range(
        &mut self,
        state: &mut LogState,
        log: &mut RecoveringLog,
        bad: &FoundAppend,
        offsets: Range<Offset>,
        epoch: LeaderEpoch,
    ) -> Result<(), StorageFault> {
        let tp = log.log.topic_partition();
        let active = state.active().filter(|active| active.number == bad.number);
        let (base, position) = active.map_or((offsets.start, 0), |active| (active.base, active.bytes));
        let bytes = position..position + bad.size as u64;
        let is_possible = offsets.start == state.end
            && offsets.start < offsets.end
            && offsets.end.get() - base.get() <= i64::from(u32::MAX)
            && bytes.end <= u64::from(u32::MAX)
            && epoch >= state.epochs.last().unwrap_or(LeaderEpoch(0));
        if !is_possible {
            return Err(StorageFault::Damaged(state.end));
        }
        tracing::error!(log = %tp, from = %offsets.start, to = %offsets.end, "no intact copy of an append was found");
        self.continue_in(state, tp, log, bad.number, offsets.start)?;
        if !bad.is_reference() && bad.bytes.len() == bad.size {
            log.buffer.extend_from_slice(&bad.bytes);
            self.buffered += bad.size;
        } else {
            // The file keeps its bytes there, and the next checkpoint must accept a hole in the file.
            self.write_buffer_of(state, tp, log)?;
            self.shared.files.forget(&(tp, bad.number));
        }
        let segment = state.segments.back_mut().expect("the log continues in it");
        segment.bytes = bytes.end;
        segment.end = offsets.end;
        segment.newest_append_ms = segment.newest_append_ms.max(self.wall_ms);
        // The timestamps are unknown, and retention must not delete these records too early.
        segment.max_timestamp = segment.max_timestamp.max(self.wall_ms);
        state.epochs.assign(epoch, offsets.start);
        state.end = offsets.end;
        state.note_damaged_range(bad.number, offsets, bytes);
        Ok(())
    }

    /// Replays a truncation to `end` that follows bad appends. If all records before `end` are intact, nothing is
    /// missing afterwards. Otherwise the log stays as it is.
    pub(super) fn truncate_bad_appends(
        &mut self,
        state: &mut LogState,
        tp: TopicPartition,
        log: &mut RecoveringLog,
        end: Offset,
        next_number: u64,
    ) -> Result<(), StorageFault> {
        let bad = log.bad_appends.as_mut().expect("the caller has found bad appends");
        // Later appends do not continue these.
        bad.appends.clear();
        let end = end.max(state.start);
        let mut known = state.end;
        let mut size = 0;
        for (header, batch) in BatchIter::new(&bad.intact_prefix).map_while(Result::ok) {
            if header.next_offset() > end {
                break;
            }
            known = header.next_offset();
            size += batch.len();
        }
        if known < end || state.lost_end_mark.is_some_and(|from| from.max(state.start) < end) {
            return Ok(());
        }
        let number = bad.number;
        let bytes = bad.intact_prefix.slice(..size);
        log.bad_appends = None;
        if size > 0 {
            self.append(state, tp, log, number, &bytes)?;
            self.write_buffer_of(state, tp, log)?;
        }
        retry_unreadable(self.reads, || state.truncate_lost_end_at(self.shared, tp, end))?;
        state.next_number = state.next_number.max(next_number);
        Ok(())
    }
}

fn is_valid(batch: &[u8]) -> bool {
    validate_batch(batch, BatchLimits::log(usize::MAX)).is_ok()
}

/// Returns the batch at position `at` of `bytes`, if there is one with this base offset. It may be damaged.
fn batch_at(bytes: &[u8], at: usize, base: Offset) -> Option<(BatchHeader, &[u8])> {
    let (header, batch) = BatchIter::new(bytes.get(at..)?).next()?.ok()?;
    if header.base_offset() == base { Some((header, batch)) } else { None }
}

/// Takes each batch from the copy in which it is intact. Where neither has a header, the rest is the segment's.
fn merge(base: Offset, journal: &[u8], segment: &[u8]) -> Bytes {
    let mut merged = Vec::with_capacity(journal.len());
    let mut next = base;
    loop {
        let mut chosen = batch_at(journal, merged.len(), next);
        if let Some((header, batch)) = batch_at(segment, merged.len(), next)
            && chosen.is_none_or(|(_, in_journal)| is_valid(batch) && !is_valid(in_journal))
        {
            chosen = Some((header, batch));
        }
        let Some((header, batch)) = chosen else { break };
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
        let (header, batch) = batch.ok()?;
        if header.base_offset() != next {
            return None;
        }
        // A CRC is linear: its error at the end of a batch is undone by the same change of the next four bytes.
        for (byte, change) in corrected[at..].iter_mut().zip(error.to_le_bytes()) {
            *byte ^= change;
        }
        error = crc32c(&batch[CHECKED_FROM..]) ^ header.crc();
        at += batch.len();
        next = header.next_offset();
        headers.push(header);
    }
    // No batch follows the last one to confirm its end.
    let last = headers.last()?;
    let counts_agree = i64::from(last.count()) == i64::from(last.last_offset_delta()) + 1;
    let is_end_certain = match append.end {
        Some(end) => end == next,
        None => error == 0 || counts_agree,
    };
    let is_certain = at == append.size && is_end_certain && crc32c(&corrected) ^ error == append.crc;
    if is_certain { Some(headers) } else { None }
}

/// Returns the batches before the first damaged one. If all seem intact, the damage is in a field without a
/// checksum, and it may be in any of them.
fn intact_prefix(base: Offset, bytes: &Bytes) -> Bytes {
    let mut next = base;
    let mut size = 0;
    for batch in BatchIter::new(bytes) {
        match batch {
            Ok((header, batch)) if header.base_offset() == next && is_valid(batch) => {
                next = header.next_offset();
                size += batch.len();
            }
            _ => return bytes.slice(..size),
        }
    }
    Bytes::new()
}
