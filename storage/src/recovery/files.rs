//! File operations of recovery: finding missing and short files, cutting them, adopting unjournaled batches,
//! and writing replayed ones.

use super::replay::{LogFiles, RecoveringLog, Replay, Unread, lower, patiently};
use crate::disk::{DiskFile, OpenMode, is_device_error};
use crate::journal::Op;
use crate::journal::format::Reference;
use crate::log::{Inner, LeftOver, StorageFault, open_segment, segment_path, unreadable_page};
use crate::numbers;
use crate::segment::{Scanner, Segment, log_dir};
use bytes::Bytes;
use std::io::{self, IoSlice};
use std::ops::Range;
use strandline_record::{
    BatchHeader, BatchIter, BatchLimits, Offset, TopicPartition, crc32c, validate_batch,
};

/// Size at which a log's buffer is written to its file.
const BUFFER_BYTES: usize = 256 << 10;

impl Replay<'_> {
    pub(super) fn remove(&self, tp: TopicPartition, name: &str) -> io::Result<()> {
        match self.shared.disk.remove_file(&log_dir(&self.shared.root, tp).join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    /// Returns the offset from which a segment of the checkpoint is missing or too short; `None` if it is
    /// complete.
    pub(super) fn lost(
        &self,
        tp: TopicPartition,
        segment: &Segment,
        files: &LogFiles,
    ) -> io::Result<Option<Offset>> {
        match files.segments.get(&(segment.number, segment.base)) {
            Some(len) if *len >= segment.bytes => Ok(None),
            Some(_) => self.readable_end(tp, segment).map(Some),
            None => Ok(Some(segment.base)),
        }
    }

    /// Repeats a failed read for a while. `None`: the device does not return the bytes.
    pub(super) fn read<T>(&self, read: impl FnMut() -> io::Result<T>) -> io::Result<Option<T>> {
        match self.reads.repeat(read) {
            Err(error) if is_device_error(&error) => {
                tracing::error!(%error, "a part of a log is unreadable");
                Ok(None)
            }
            read => read.map(Some),
        }
    }

    /// Changes a file from `position` on. The system reads the beginning of that page first, and changes nothing if that
    /// fails. `None`: the page stays unreadable.
    fn change(
        &self,
        file: &dyn DiskFile,
        position: u64,
        change: impl Fn() -> io::Result<()>,
    ) -> io::Result<Option<()>> {
        let changed = self.read(|| match change() {
            Err(error) => unreadable_page(file, position, &error).map_or(Ok(Err(error)), Err),
            Ok(()) => Ok(Ok(())),
        })?;
        changed.transpose()
    }

    /// Returns the end of the intact batches of a segment.
    fn readable_end(&self, tp: TopicPartition, segment: &Segment) -> io::Result<Offset> {
        let Some(file) = self.read(|| open_segment(self.shared, tp, segment))? else {
            return Ok(segment.base);
        };
        let mut end = segment.base;
        let mut scanner = Scanner::new(&*file, 0, segment.bytes, end, true);
        while let Some(Some(Ok((_, header)))) = self.read(|| scanner.next_batch())? {
            end = header.next_offset();
        }
        Ok(end.min(segment.end))
    }

    /// Cuts off the bytes that a file holds beyond its segment. If the last page of the segment is unreadable, nothing can
    /// be cut; then it returns the end of the intact batches.
    pub(super) fn cut_file(
        &self,
        tp: TopicPartition,
        segment: &Segment,
        files: &mut LogFiles,
    ) -> io::Result<Option<Offset>> {
        if let Some(len) = files.segments.get_mut(&(segment.number, segment.base))
            && *len > segment.bytes
        {
            let Some(file) = self.read(|| open_segment(self.shared, tp, segment))? else {
                return Ok(Some(segment.base));
            };
            if self.change(&*file, segment.bytes, || file.set_len(segment.bytes))?.is_none() {
                return self.readable_end(tp, segment).map(Some);
            }
            *len = segment.bytes;
        }
        Ok(None)
    }

    /// Whether the journal refers to bytes of this file.
    pub(super) fn is_referenced(&self, tp: TopicPartition, number: u64) -> bool {
        self.referenced.get(&tp).is_some_and(|numbers| numbers.contains(&number))
    }

    /// Reads the bytes to which an entry refers. Returns the append that it stands for, and whether its bytes
    /// are intact. They were synced before the entry was written, so anything else is damage.
    pub(super) fn resolve(&self, tp: TopicPartition, reference: Reference) -> io::Result<(Op, bool)> {
        let Reference { base, number, position, bytes: size, crc } = reference;
        let append = |end, bytes| Op::Append { base, end, number, position, bytes };
        let mut found = (append(base, Bytes::new()), false);
        let Some(log) = self.logs.get(&tp) else { return Ok(found) };
        // Of two files with this number, the other one has other bytes.
        for (first, len) in log.files.numbered(number) {
            // No buffer is allocated for a length that exceeds the file.
            if u64::from(position) + u64::from(size) > len {
                continue;
            }
            let segment = Segment::new(first, number, self.now_ms);
            let mut bytes = vec![0; size as usize];
            let file = match self.read(|| open_segment(self.shared, tp, &segment)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => None,
                file => file?,
            };
            // Zeros in the place of unreadable blocks do not match the checksum.
            let read =
                file.map(|file| self.reads.read_around(&*file, &mut bytes, position.into())).transpose()?;
            if read.is_some_and(|read| read.filled == bytes.len()) {
                let last = BatchIter::new(&bytes).last().and_then(Result::ok);
                if let Some((header, _)) = last.filter(|_| crc32c(&bytes) == crc) {
                    return Ok((append(header.next_offset(), bytes.into()), true));
                }
                found = (append(base, bytes.into()), false);
            }
            // The cache knows a file by its number.
            self.shared.files.forget(&(tp, number));
        }
        Ok(found)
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
        let Some(Unread { number, bytes }) = &log.unread else { return Ok(()) };
        let end = end.max(inner.start);
        let (mut known, mut size) = (inner.end, 0);
        for (header, batch) in BatchIter::new(bytes).map_while(Result::ok) {
            if header.next_offset() > end {
                break;
            }
            (known, size) = (header.next_offset(), size + batch.len());
        }
        if known < end || inner.damaged.is_some_and(|from| from.max(inner.start) < end) {
            return Ok(());
        }
        let (number, bytes) = (*number, bytes.slice(..size));
        log.unread = None;
        if size > 0 {
            self.append(inner, tp, log, number, &bytes)?;
            self.write_buffer_of(inner, tp, log)?;
        }
        patiently(self.reads, || inner.repair_from(self.shared, tp, end))?;
        inner.next_number = inner.next_number.max(next_number);
        Ok(())
    }

    pub(super) fn append(
        &mut self,
        inner: &mut Inner,
        tp: TopicPartition,
        log: &mut RecoveringLog,
        number: u64,
        bytes: &Bytes,
    ) -> Result<(), StorageFault> {
        let adopts = log.adopts;
        let mut headers: Vec<BatchHeader> = Vec::with_capacity(1);
        let mut skip = 0;
        for batch in BatchIter::new(bytes) {
            let Ok((header, batch)) = batch else { return Err(StorageFault::Damaged(inner.end)) };
            if adopts && header.next_offset() <= inner.end {
                // The segment already holds this batch.
                skip += batch.len();
            } else {
                headers.push(header);
            }
        }
        if headers.is_empty() && skip > 0 {
            return Ok(());
        }
        if adopts && headers.first().is_some_and(|first| first.base_offset() > inner.end) {
            // The batches in between were appended without the journal and are lost, which that mode permits.
            // The flushed end waited before them, so this batch was not acknowledged either.
            return Ok(());
        }
        let stale = inner.active().is_none_or(|active| active.number != number) && inner.next_number > number;
        if headers.is_empty() || stale || inner.check_continues(&headers).is_err() {
            return Err(StorageFault::Damaged(inner.end));
        }
        // Batches go to the same file numbers as before, as stated in the journal.
        if inner.active().is_none_or(|active| active.number != number) {
            self.write_buffer_of(inner, tp, log)?;
            inner.next_number = inner.next_number.max(number);
            let left = match self.is_referenced(tp, number) {
                // Later entries need its bytes. Those written until then are the same.
                true => LeftOver::Keep,
                false => LeftOver::Drop,
            };
            inner.begin_segment(self.shared, tp, headers[0].base_offset(), self.now_ms, left)?;
        }
        headers.iter().for_each(|header| inner.take_in(header, self.now_ms));
        log.buffer.extend_from_slice(&bytes[skip..]);
        self.buffered += bytes.len() - skip;
        if log.buffer.len() >= BUFFER_BYTES {
            self.write_buffer_of(inner, tp, log)?;
        }
        Ok(())
    }

    pub(super) fn write_buffer(&mut self, tp: TopicPartition, log: &mut RecoveringLog) -> io::Result<()> {
        let owner = log.log.clone();
        let mut inner = owner.lock();
        self.write_buffer_of(&mut inner, tp, log)
    }

    pub(super) fn write_buffer_of(
        &mut self,
        inner: &mut Inner,
        tp: TopicPartition,
        log: &mut RecoveringLog,
    ) -> io::Result<()> {
        if log.buffer.is_empty() {
            return Ok(());
        }
        let active = *inner.active().expect("what is buffered belongs to it");
        let (key, path) = ((tp, active.number), segment_path(self.shared, tp, &active));
        let position = active.bytes - log.buffer.len() as u64;
        let file = self.shared.files.get_to_write(
            &*self.shared.disk,
            key,
            || path,
            OpenMode::ReadWrite,
            position,
        )?;
        let write = || file.write_all_at(&[IoSlice::new(&log.buffer)], position);
        if self.change(&*file, position, write)?.is_none() {
            // The next checkpoint must not expect these bytes in the file.
            self.shared.files.forget(&key);
            lower(&mut inner.damaged, self.readable_end(tp, &active)?);
            log.broken = true;
        }
        self.buffered -= log.buffer.len();
        log.buffer = Vec::new();
        Ok(())
    }

    pub(super) fn write_buffers(&mut self) -> io::Result<()> {
        let mut logs = std::mem::take(&mut self.logs);
        let written = logs.iter_mut().try_for_each(|(tp, log)| self.write_buffer(*tp, log));
        self.logs = logs;
        written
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
        if !log.adopts || log.broken {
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
    pub(super) fn adopt_batches(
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
fn lose_end(inner: &mut Inner) {
    lower(&mut inner.damaged, inner.end);
    inner.ends_whole = false;
}

/// Returns the batches before the first damaged one. If all seem intact, the damage is in a field without a
/// checksum, and it may be in any of them.
pub(super) fn readable_beginning(base: Offset, bytes: &Bytes) -> Bytes {
    let (mut next, mut size) = (base, 0);
    for batch in BatchIter::new(bytes) {
        match batch {
            Ok((header, batch))
                if header.base_offset() == next
                    && validate_batch(batch, BatchLimits::log(usize::MAX)).is_ok() =>
            {
                (next, size) = (header.next_offset(), size + batch.len());
            }
            _ => return bytes.slice(..size),
        }
    }
    Bytes::new()
}
