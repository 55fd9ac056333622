//! File operations of recovery: reading the segments' copies of appends, and writing replayed batches.

use super::replay::{RecoveringLog, Replay};
use crate::disk::{BLOCK, DiskFile, OpenMode, is_device_error};
use crate::log::{ExistingBytes, LogState, StorageFault, open_segment, segment_path, unreadable_page};
use crate::segment::{Segment, log_dir};
use bytes::Bytes;
use std::io::{self, IoSlice};
use std::sync::Arc;
use strandline_record::{BatchHeader, BatchIter, Offset, TopicPartition, crc32c};

/// Size at which a log's buffer is written to its file.
pub(super) const BUFFER_BYTES: usize = 256 << 10;

/// Outcome of a write or a truncation of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileChange {
    Done,
    /// It changes a part of a page that stays unreadable.
    PageUnreadable,
}

impl Replay<'_> {
    pub(super) fn remove(&self, tp: TopicPartition, name: &str) -> io::Result<()> {
        match self.shared.disk.remove_file(&log_dir(&self.shared.root, tp).join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    /// Repeats a failed read for a while. `None`: the device does not return the bytes.
    pub(super) fn retry_read<T>(&self, read: impl FnMut() -> io::Result<T>) -> io::Result<Option<T>> {
        match self.reads.repeat(read) {
            Err(error) if is_device_error(&error) => {
                tracing::error!(%error, "a part of a log is unreadable");
                Ok(None)
            }
            read => read.map(Some),
        }
    }

    /// Runs `change`, which changes `file` between the positions `ends`. The kernel first reads the pages that they
    /// divide. If such a read is the reason for a failure, the change is repeated for a while.
    pub(super) fn change_file(
        &self,
        file: &dyn DiskFile,
        ends: &[u64],
        change: impl Fn() -> io::Result<()>,
    ) -> io::Result<FileChange> {
        let attempt = self.retry_read(|| {
            let changed = change();
            if let Err(error) = &changed {
                for end in ends {
                    if let Some(read_error) = unreadable_page(file, *end, error) {
                        return Err(read_error);
                    }
                }
            }
            Ok(changed)
        })?;
        let Some(changed) = attempt else { return Ok(FileChange::PageUnreadable) };
        changed?;
        Ok(FileChange::Done)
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
        // If two files have this number, the checksum identifies the right one.
        for (first, len) in log.files.numbered(number).filter(|(_, len)| *len > position) {
            let segment = Segment::new(first, number, self.wall_ms);
            let file = match self.retry_read(|| open_segment(self.shared, tp, &segment)) {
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
            // The cache of open files identifies a file by its number alone.
            self.shared.files.forget(&(tp, number));
        }
        Ok((found, false))
    }

    /// Replays intact batches that went to file `number`.
    pub(super) fn append(
        &mut self,
        state: &mut LogState,
        tp: TopicPartition,
        log: &mut RecoveringLog,
        number: u64,
        bytes: &Bytes,
    ) -> Result<(), StorageFault> {
        let adopts = log.adopts;
        let mut headers: Vec<BatchHeader> = Vec::with_capacity(1);
        let mut skip = 0;
        for batch in BatchIter::new(bytes) {
            let Ok((header, batch)) = batch else { return Err(StorageFault::Damaged(state.end)) };
            if adopts && header.next_offset() <= state.end {
                // The segment already holds this batch.
                skip += batch.len();
            } else {
                headers.push(header);
            }
        }
        if headers.is_empty() && skip > 0 {
            return Ok(());
        }
        if adopts && headers.first().is_some_and(|first| first.base_offset() > state.end) {
            // The batches in between were appended without the journal and are lost, which that mode permits.
            // The flushed end waited before them, so this batch was not acknowledged either.
            return Ok(());
        }
        if headers.is_empty() || state.check_continues(&headers).is_err() {
            return Err(StorageFault::Damaged(state.end));
        }
        self.continue_in(state, tp, log, number, headers[0].base_offset())?;
        for header in &headers {
            state.record_batch(header, self.wall_ms);
        }
        log.buffer.extend_from_slice(&bytes[skip..]);
        self.buffered += bytes.len() - skip;
        if log.buffer.len() >= BUFFER_BYTES {
            self.write_buffer_of(state, tp, log)?;
        }
        Ok(())
    }

    /// Makes file `number` the active one: batches go to the same files as before, as stated in the journal.
    pub(super) fn continue_in(
        &mut self,
        state: &mut LogState,
        tp: TopicPartition,
        log: &mut RecoveringLog,
        number: u64,
        base: Offset,
    ) -> Result<(), StorageFault> {
        if state.active().is_some_and(|active| active.number == number) {
            return Ok(());
        }
        if state.next_number > number {
            return Err(StorageFault::Damaged(state.end));
        }
        self.write_buffer_of(state, tp, log)?;
        state.next_number = number;
        // Later entries may need the file's bytes. The replay only overwrites them with the same bytes.
        state.begin_segment(self.shared, tp, base, self.wall_ms, ExistingBytes::Keep)?;
        Ok(())
    }

    pub(super) fn write_buffer(&mut self, tp: TopicPartition, log: &mut RecoveringLog) -> io::Result<()> {
        let owner = log.log.clone();
        let mut state = owner.lock();
        self.write_buffer_of(&mut state, tp, log)
    }

    pub(super) fn write_buffer_of(
        &mut self,
        state: &mut LogState,
        tp: TopicPartition,
        log: &mut RecoveringLog,
    ) -> io::Result<()> {
        if log.buffer.is_empty() {
            return Ok(());
        }
        let active = *state.active().expect("the buffer belongs to the active segment");
        let position = active.bytes - log.buffer.len() as u64;
        let mut bytes = std::mem::take(&mut log.buffer);
        self.buffered -= bytes.len();
        let file = self.open_to_write(tp, &active, position)?;
        let written =
            self.change_file(&*file, &[position, active.bytes], || write_at(&*file, &bytes, position))?;
        if written == FileChange::Done {
            return Ok(());
        }
        // Only a write of a whole page replaces an unreadable one.
        let padded = active.bytes.next_multiple_of(BLOCK as u64);
        let size = bytes.len();
        bytes.resize((padded - position) as usize, 0);
        self.reads.read_around(&*file, &mut bytes[size..], active.bytes)?;
        let len = log.files.segments.entry((active.number, active.base)).or_default();
        *len = padded.max(*len);
        let written = self.change_file(&*file, &[position], || write_at(&*file, &bytes, position))?;
        if written == FileChange::PageUnreadable {
            // The first page has earlier bytes too, which the device may yet return.
            let next_page = position.next_multiple_of(BLOCK as u64);
            write_at(&*file, &bytes[(next_page - position) as usize..], next_page)?;
            // The next checkpoint must not expect all bytes in the file.
            self.shared.files.forget(&(tp, active.number));
            suspect_segment(state, &active);
        }
        Ok(())
    }

    /// Opens a segment's file to write at `position`. The file may be missing or short. The write then leaves a hole in
    /// the file, whose bytes are already recorded as a damaged range.
    fn open_to_write(
        &self,
        tp: TopicPartition,
        segment: &Segment,
        position: u64,
    ) -> io::Result<Arc<dyn DiskFile>> {
        let disk = &*self.shared.disk;
        let key = (tp, segment.number);
        let path = segment_path(self.shared, tp, segment);
        let mode = OpenMode::ReadWriteCreate;
        match self.shared.files.get_to_write(disk, key, || path.clone(), mode, position) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                disk.create_dir_all(&log_dir(&self.shared.root, tp))?;
                self.shared.files.get_to_write(disk, key, || path.clone(), mode, position)
            }
            opened => opened,
        }
    }

    pub(super) fn write_buffers(&mut self) -> io::Result<()> {
        let mut logs = std::mem::take(&mut self.logs);
        for (tp, log) in &mut logs {
            self.write_buffer(*tp, log)?;
        }
        self.logs = logs;
        Ok(())
    }
}

fn write_at(file: &dyn DiskFile, bytes: &[u8], position: u64) -> io::Result<()> {
    file.write_all_at(&[IoSlice::new(bytes)], position)
}

/// Notes a whole segment as damaged. It is read at the end of the replay, which narrows the damaged range.
pub(super) fn suspect_segment(state: &mut LogState, segment: &Segment) {
    state.note_damaged_range(segment.number, segment.base..segment.end, 0..segment.bytes);
}
