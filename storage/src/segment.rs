//! One file of a log: whole batches back to back, and nothing else. Its index (see [`crate::index`]) may be
//! next to it and can always be rebuilt.
//!
//! Names: `logs/<topic id>-<partition>/<base offset>-<number>.log`. The number (see [`crate::file_numbers`]) counts the
//! files of a log and never repeats: a truncation does not overwrite a file but continues in a new one, which may
//! have the same base offset as an earlier one.
//!
//! Invariants: a file's bytes below its logical length never change; a segment whose logical length was cut
//! is closed and never grows again.
//!
//! If another program shortens the segment that is being written, the next append leaves a hole in the file, which may
//! end the process.

use crate::disk::DiskFile;
use crate::file_numbers;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};
use strandline_record::{
    BatchHeader, BatchLimits, HEADER_BYTES, Offset, PartitionId, TopicId, TopicPartition, validate_batch,
};

/// Directory of the logs, inside the store's.
pub const LOGS: &str = "logs";
/// Directory for logs that the cluster's metadata does not know.
pub const ORPHANED: &str = "orphaned";
/// Bytes read at once when a segment is scanned.
const SCAN_BYTES: usize = 128 << 10;

/// State of one file, as stored in checkpoints.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Segment {
    /// Offset of its first record.
    pub base: Offset,
    pub number: u64,
    /// Logical length: bytes beyond it in the file are not part of the log.
    pub bytes: u64,
    /// Exclusive end offset; equals `base` while the segment is empty.
    pub end: Offset,
    /// Largest batch timestamp, -1 if there is none.
    pub max_timestamp: i64,
    /// Times at which the first and the newest batch were appended, ms since the Unix epoch.
    pub first_append_ms: i64,
    pub newest_append_ms: i64,
    /// It accepts no more batches.
    pub closed: bool,
}

impl Segment {
    pub fn new(base: Offset, number: u64, wall_ms: i64) -> Self {
        Segment {
            base,
            number,
            bytes: 0,
            end: base,
            max_timestamp: -1,
            first_append_ms: wall_ms,
            newest_append_ms: wall_ms,
            closed: false,
        }
    }

    /// Records a batch that was written at its end.
    pub fn append(&mut self, header: &BatchHeader, wall_ms: i64) {
        assert_eq!(header.base_offset(), self.end, "batches are contiguous");
        self.max_timestamp = self.max_timestamp.max(header.max_timestamp());
        if self.bytes == 0 {
            self.first_append_ms = wall_ms;
        }
        self.newest_append_ms = self.newest_append_ms.max(wall_ms);
        self.bytes += header.size_in_bytes() as u64;
        self.end = header.next_offset();
    }

    /// Whether a segment that was read from disk is consistent.
    pub fn is_sound(&self) -> bool {
        self.base.get() >= 0
            && self.base <= self.end
            && (self.bytes == 0) == (self.base == self.end)
            && self.bytes <= i64::MAX as u64
            && file_numbers::is_sound(self.number)
    }
}

/// The name of a log's directory.
pub fn log_dir_name(tp: TopicPartition) -> String {
    format!("{}-{}", tp.topic.0.simple(), tp.partition)
}

/// Parses the name of a log's directory.
pub fn parse_log_dir(name: &str) -> Option<TopicPartition> {
    let (topic, partition) = name.split_once('-')?;
    let topic = TopicId(uuid::Uuid::try_parse(topic).ok()?);
    let tp = TopicPartition { topic, partition: PartitionId(partition.parse().ok()?) };
    (log_dir_name(tp) == name).then_some(tp)
}

pub fn log_dir(root: &Path, tp: TopicPartition) -> PathBuf {
    root.join(LOGS).join(log_dir_name(tp))
}

pub fn segment_name(base: Offset, number: u64) -> String {
    format!("{:020}-{number:08}.log", base.get())
}

pub fn index_name(base: Offset, number: u64) -> String {
    format!("{:020}-{number:08}.index", base.get())
}

/// The name of the file with a segment's idempotency keys.
pub fn keys_name(base: Offset, number: u64) -> String {
    format!("{:020}-{number:08}.keys", base.get())
}

/// The name of the file with the delivery times of a segment's records.
pub fn due_name(base: Offset, number: u64) -> String {
    format!("{:020}-{number:08}.due", base.get())
}

/// Parses the name of a segment file or of one that belongs to it into base offset and number.
pub fn parse_segment_name(name: &str) -> Option<(Offset, u64)> {
    let (stem, _) =
        name.rsplit_once('.').filter(|(_, kind)| ["log", "index", "keys", "due"].contains(kind))?;
    let (base, number) = stem.split_once('-')?;
    let base = Offset(base.parse().ok()?);
    let number = number.parse().ok().filter(|number| file_numbers::is_sound(*number))?;
    (segment_name(base, number).strip_suffix(".log") == Some(stem)).then_some((base, number))
}

/// The position where a scan ended early, and the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadBatch {
    pub position: u64,
    pub reason: String,
}

/// Iterates over the batches of a file between two positions. Checks that they are contiguous and, with
/// `checksums`, that they are intact; without it, only the headers of large batches are read.
pub struct Scanner<'a> {
    file: &'a dyn DiskFile,
    position: u64,
    end: u64,
    expected: Offset,
    checksums: bool,
    buffer: Vec<u8>,
    /// Position in the file where the buffer begins.
    buffered_at: u64,
}

impl<'a> Scanner<'a> {
    /// `position` must be a batch boundary, and `expected` the base offset of the batch there.
    pub fn new(file: &'a dyn DiskFile, position: u64, end: u64, expected: Offset, checksums: bool) -> Self {
        Scanner { file, position, end, expected, checksums, buffer: Vec::new(), buffered_at: 0 }
    }

    /// Position of the next batch.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Makes `len` bytes from the current position available, or fewer at the end of the file.
    fn fill(&mut self, len: usize) -> io::Result<&[u8]> {
        let within = self.position.checked_sub(self.buffered_at).and_then(|at| usize::try_from(at).ok());
        let available = within.map_or(0, |at| self.buffer.len().saturating_sub(at));
        if available < len {
            let want = (self.end - self.position).min(len.max(SCAN_BYTES) as u64) as usize;
            self.buffer.resize(want, 0);
            let mut filled = 0;
            while filled < want {
                match self.file.read_at(&mut self.buffer[filled..], self.position + filled as u64) {
                    Ok(0) => break,
                    Ok(read) => filled += read,
                    // The unreadable part may not be needed.
                    Err(_) if filled >= len => break,
                    Err(error) => {
                        self.buffer.clear();
                        return Err(error);
                    }
                }
            }
            self.buffer.truncate(filled);
            self.buffered_at = self.position;
        }
        Ok(&self.buffer[(self.position - self.buffered_at) as usize..])
    }

    /// Returns the bytes of the batch that was yielded last. Only for scanners that check checksums.
    pub fn batch_bytes(&self, position: u64, size: usize) -> &[u8] {
        let at = (position - self.buffered_at) as usize;
        &self.buffer[at..at + size]
    }

    fn batch(&mut self) -> io::Result<Result<BatchHeader, String>> {
        let left = self.end - self.position;
        let header = match BatchHeader::parse(self.fill(HEADER_BYTES)?) {
            Ok(header) => header,
            Err(error) => return Ok(Err(error.to_string())),
        };
        let size = header.size_in_bytes();
        if size as u64 > left {
            return Ok(Err(format!("a batch of {size} bytes exceeds the {left} bytes left")));
        }
        if header.base_offset() != self.expected {
            return Ok(Err(format!("offset {} instead of {}", header.base_offset(), self.expected)));
        }
        if self.checksums {
            let bytes = self.fill(size)?;
            let Some(bytes) = bytes.get(..size) else {
                return Ok(Err("the file ends inside a batch".to_owned()));
            };
            if let Err(error) = validate_batch(bytes, BatchLimits::log(usize::MAX)) {
                return Ok(Err(error.to_string()));
            }
        }
        Ok(Ok(header))
    }

    /// Returns the next batch and its position; `None` at the end.
    pub fn next_batch(&mut self) -> io::Result<Option<Result<(u64, BatchHeader), BadBatch>>> {
        if self.position >= self.end {
            return Ok(None);
        }
        let position = self.position;
        Ok(Some(match self.batch()? {
            Ok(header) => {
                self.position += header.size_in_bytes() as u64;
                self.expected = header.next_offset();
                Ok((position, header))
            }
            Err(reason) => Err(BadBatch { position, reason }),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_back() {
        let tp = TopicPartition { topic: TopicId(uuid::Uuid::from_u128(7)), partition: PartitionId(3) };
        assert_eq!(parse_log_dir(&log_dir_name(tp)), Some(tp));
        assert_eq!(parse_log_dir("lost+found"), None);
        assert_eq!(parse_log_dir(&log_dir_name(tp).replace("7-3", "7-03")), None);
        assert_eq!(parse_segment_name(&segment_name(Offset(42), 9)), Some((Offset(42), 9)));
        assert_eq!(parse_segment_name(&index_name(Offset(42), 9)), Some((Offset(42), 9)));
        assert_eq!(parse_segment_name("42-9.log"), None);
        assert_eq!(parse_segment_name(&segment_name(Offset(42), 1 << 40)), Some((Offset(42), 1 << 40)));
        assert_eq!(parse_segment_name(&segment_name(Offset(42), 9).replace("-", "-0")), None);
        assert_eq!(parse_segment_name(&segment_name(Offset(42), u64::MAX)), None);
    }

    #[test]
    fn a_foreign_name_is_not_that_of_a_segment() {
        for name in ["+0000000000000000042-00000009.log", "00000000000000000042-+0000009.log"] {
            assert_eq!(parse_segment_name(name), None, "{name}");
        }
    }
}
