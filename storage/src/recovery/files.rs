//! File operations of recovery: reading the segments' copies of appends, and writing replayed batches.

use super::replay::{RecoveringLog, Replay};
use crate::disk::{BLOCK, DiskFile, OpenMode, is_device_error};
use crate::log::{Inner, LeftOver, StorageFault, open_segment, segment_path, unreadable_page};
use crate::segment::{Segment, log_dir};
use bytes::Bytes;
use std::io::{self, IoSlice};
use strandline_record::{BatchHeader, BatchIter, Offset, TopicPartition, crc32c};

/// Size at which a log's buffer is written to its file.
pub(super) const BUFFER_BYTES: usize = 256 << 10;

impl Replay<'_> {
    pub(super) fn remove(&self, tp: TopicPartition, name: &str) -> io::Result<()> {
        match self.shared.disk.remove_file(&log_dir(&self.shared.root, tp).join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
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

    /// Changes a part of a file with these ends. The system first reads the pages that they divide. `None`: such a page stays
    /// unreadable.
    pub(super) fn change(
        &self,
        file: &dyn DiskFile,
        ends: &[u64],
        change: impl Fn() -> io::Result<()>,
    ) -> io::Result<Option<()>> {
        let changed = self.read(|| match change() {
            Err(error) => {
                ends.iter().find_map(|end| unreadable_page(file, *end, &error)).map_or(Ok(Err(error)), Err)
            }
            Ok(()) => Ok(Ok(())),
        })?;
        changed.transpose()
    }

    /// Reads as much of an append as file `number` has from `position` on. Returns it, and whether it has this size and
    /// checksum.
    pub(super) fn read_copy(
        &self,
        log: &RecoveringLog,
        number: u64,
        position: u64,
        size: usize,
        crc: u32,
    ) -> io::Result<(Bytes, bool)> {
        let tp = log.log.topic_partition();
        let mut found = Bytes::new();
        // Of two files with this number, the other one has other bytes.
        for (first, len) in log.files.numbered(number).filter(|(_, len)| *len > position) {
            let segment = Segment::new(first, number, self.now_ms);
            let file = match self.read(|| open_segment(self.shared, tp, &segment)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => None,
                file => file?,
            };
            let Some(file) = file else { continue };
            // No buffer is allocated for a length that exceeds the file.
            let mut bytes = vec![0; (size as u64).min(len - position) as usize];
            // Zeros in the place of unreadable blocks do not match the checksum.
            self.reads.read_around(&*file, &mut bytes, position)?;
            if bytes.len() == size && crc32c(&bytes) == crc {
                return Ok((bytes.into(), true));
            }
            found = bytes.into();
            // The cache knows a file by its number.
            self.shared.files.forget(&(tp, number));
        }
        Ok((found, false))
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
        if headers.is_empty() || inner.check_continues(&headers).is_err() {
            return Err(StorageFault::Damaged(inner.end));
        }
        self.continue_in(inner, tp, log, number, headers[0].base_offset())?;
        headers.iter().for_each(|header| inner.take_in(header, self.now_ms));
        log.buffer.extend_from_slice(&bytes[skip..]);
        self.buffered += bytes.len() - skip;
        if log.buffer.len() >= BUFFER_BYTES {
            self.write_buffer_of(inner, tp, log)?;
        }
        Ok(())
    }

    /// Makes file `number` the active one: batches go to the same files as before, as stated in the journal.
    pub(super) fn continue_in(
        &mut self,
        inner: &mut Inner,
        tp: TopicPartition,
        log: &mut RecoveringLog,
        number: u64,
        base: Offset,
    ) -> Result<(), StorageFault> {
        if inner.active().is_some_and(|active| active.number == number) {
            return Ok(());
        }
        if inner.next_number > number {
            return Err(StorageFault::Damaged(inner.end));
        }
        self.write_buffer_of(inner, tp, log)?;
        inner.next_number = number;
        // Later entries may need the file's bytes. Those written until then are the same.
        inner.begin_segment(self.shared, tp, base, self.now_ms, LeftOver::Keep).map(|_| ())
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
        let key = (tp, active.number);
        let path = segment_path(self.shared, tp, &active);
        let position = active.bytes - log.buffer.len() as u64;
        let mut bytes = std::mem::take(&mut log.buffer);
        self.buffered -= bytes.len();
        // The file may be missing or short. It then gets a hole, which is a damaged range already.
        let disk = &*self.shared.disk;
        let mode = OpenMode::ReadWriteCreate;
        let open = || self.shared.files.get_to_write(disk, key, || path.clone(), mode, position);
        let file = match open() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                disk.create_dir_all(&log_dir(&self.shared.root, tp))?;
                open()?
            }
            file => file?,
        };
        let write = |bytes: &[u8], at| file.write_all_at(&[IoSlice::new(bytes)], at);
        if self.change(&*file, &[position, active.bytes], || write(&bytes, position))?.is_some() {
            return Ok(());
        }
        // Only a write of a whole page replaces an unreadable one.
        let padded = active.bytes.next_multiple_of(BLOCK as u64);
        let size = bytes.len();
        bytes.resize((padded - position) as usize, 0);
        self.reads.read_around(&*file, &mut bytes[size..], active.bytes)?;
        let len = log.files.segments.entry((active.number, active.base)).or_default();
        *len = padded.max(*len);
        if self.change(&*file, &[position], || write(&bytes, position))?.is_none() {
            // The first page has earlier bytes too, which the device may yet return.
            let next_page = position.next_multiple_of(BLOCK as u64);
            write(&bytes[(next_page - position) as usize..], next_page)?;
            // The next checkpoint must not expect all bytes in the file.
            self.shared.files.forget(&key);
            suspect(inner, &active);
        }
        Ok(())
    }

    pub(super) fn write_buffers(&mut self) -> io::Result<()> {
        let mut logs = std::mem::take(&mut self.logs);
        let written = logs.iter_mut().try_for_each(|(tp, log)| self.write_buffer(*tp, log));
        self.logs = logs;
        written
    }
}

/// Notes a segment as damaged. Reading it at the end of the replay shows which part is.
pub(super) fn suspect(inner: &mut Inner, segment: &Segment) {
    inner.note_damaged_range(segment.number, segment.base..segment.end, 0..segment.bytes);
}
