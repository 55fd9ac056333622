//! The sparse index of one segment, by offset and by time, and the index file that stores it together with
//! the state of the producers at the end of the indexed part.
//!
//! File layout (`<base>-<number>.index`), little-endian:
//!
//! ```text
//!   0   8  magic "SLINDEX1", or "SLINDEX2" if the state of the producers includes transactions
//!   8   4  CRC-32C of the rest
//!  12      postcard of `IndexFile`
//!          version 2 only: postcard of `Transactions`, with those that were aborted in the indexed part
//! ```
//!
//! The file is a cache. It is written when a segment is closed, at a clean stop and occasionally in between.
//! It is never synced on its own, and it is rebuilt from the segment when it is missing, damaged or belongs
//! to other bytes. Since a segment's bytes never change, an index of a prefix of the segment stays correct.
//!
//! Invariants: offsets and positions of entries strictly increase; an entry's timestamp is the largest of all
//! batches before it.

use crate::disk::{Disk, OpenMode};
use crate::files::FileKey;
use crate::producers::Producers;
use crate::segment::Segment;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;
use strandline_record::{BatchHeader, Offset, crc32c};

const MAGIC: &[u8; 8] = b"SLINDEX1";
const MAGIC_WITH_TRANSACTIONS: &[u8; 8] = b"SLINDEX2";
/// Largest number of entries. At this number every other entry is dropped and the interval doubled, which
/// keeps an index below 256 KiB.
const ENTRIES_MAX: usize = 16_384;
const FILE_BYTES_MAX: u64 = 64 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    /// Base offset of a batch, relative to that of the segment.
    offset: u32,
    position: u32,
    /// Largest timestamp of the batches before this one.
    max_timestamp: i64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SparseIndex {
    base: Offset,
    interval_bytes: u32,
    entries: Vec<Entry>,
    max_timestamp: i64,
    /// Length of the segment's prefix that is indexed.
    covered: u64,
}

impl SparseIndex {
    pub fn new(base: Offset, interval_bytes: u32) -> Self {
        SparseIndex { base, interval_bytes, entries: Vec::new(), max_timestamp: -1, covered: 0 }
    }

    /// Indexes the next batch of the segment.
    pub fn append(&mut self, header: &BatchHeader) {
        let due = match self.entries.last() {
            Some(last) => self.covered - u64::from(last.position) >= u64::from(self.interval_bytes),
            None => self.covered >= u64::from(self.interval_bytes),
        };
        let offset = header.base_offset().get() - self.base.get();
        if let (true, Ok(offset), Ok(position)) = (due, u32::try_from(offset), u32::try_from(self.covered)) {
            if self.entries.len() == ENTRIES_MAX {
                let mut at = 0;
                self.entries.retain(|_| {
                    at += 1;
                    at % 2 == 0
                });
                self.interval_bytes = self.interval_bytes.saturating_mul(2);
            }
            self.entries.push(Entry { offset, position, max_timestamp: self.max_timestamp });
        }
        self.max_timestamp = self.max_timestamp.max(header.max_timestamp());
        self.covered += header.size_in_bytes() as u64;
    }

    /// Leaves out a damaged range that ends at `position`.
    pub fn skip_to(&mut self, position: u64) {
        self.covered = position;
    }

    /// Returns position and base offset of the first indexed batch that begins after `offset`.
    pub fn after_offset(&self, offset: Offset) -> Option<(u64, Offset)> {
        let before = self.entries.partition_point(|e| self.base.get() + i64::from(e.offset) <= offset.get());
        (before < self.entries.len()).then(|| self.at(before + 1))
    }

    pub fn covered(&self) -> u64 {
        self.covered
    }

    /// Returns position and base offset of a batch at or before the one that holds `offset`.
    pub fn before_offset(&self, offset: Offset) -> (u64, Offset) {
        let after = self.entries.partition_point(|e| self.base.get() + i64::from(e.offset) <= offset.get());
        self.at(after)
    }

    /// Returns position and base offset of a batch at or before the first one whose timestamp is at least
    /// `timestamp`.
    pub fn before_timestamp(&self, timestamp: i64) -> (u64, Offset) {
        self.at(self.entries.partition_point(|e| e.max_timestamp < timestamp))
    }

    /// Like [`SparseIndex::before_offset`], with the largest timestamp of the batches before that position.
    pub fn before_offset_with_timestamp(&self, offset: Offset) -> (u64, Offset, i64) {
        let (position, base) = self.before_offset(offset);
        let found = self.entries.binary_search_by_key(&position, |e| u64::from(e.position));
        (position, base, found.map_or(-1, |at| self.entries[at].max_timestamp))
    }

    /// Returns how many of `len` bytes from `position` on are worth reading: without most of a large batch that ends after
    /// them.
    pub fn useful_len(&self, position: u64, len: u64) -> u64 {
        let end = position + len;
        if end >= self.covered {
            return len;
        }
        let (last, _) = self.at(self.entries.partition_point(|e| u64::from(e.position) <= end));
        // A batch that begins an interval after an entry has one itself, unless the index was thinned out.
        let slack = if self.entries.len() < ENTRIES_MAX / 2 { u64::from(self.interval_bytes) } else { len };
        len.min((last + slack).saturating_sub(position))
    }

    fn at(&self, after: usize) -> (u64, Offset) {
        match self.entries[..after].last() {
            Some(entry) => (u64::from(entry.position), self.base.plus(i64::from(entry.offset))),
            None => (0, self.base),
        }
    }

    fn is_sound(&self, segment: &Segment) -> bool {
        self.base == segment.base
            && self.entries.len() <= ENTRIES_MAX
            && self.entries.windows(2).all(|p| p[0].offset < p[1].offset && p[0].position < p[1].position)
            && self.entries.last().is_none_or(|e| u64::from(e.position) < self.covered)
    }
}

impl CachedIndex for SparseIndex {
    const CACHE_BYTES: usize = 4 << 20;

    fn bytes(&self) -> usize {
        self.entries.len() * size_of::<Entry>() + 64
    }
}

/// Content of an index file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexFile {
    number: u64,
    pub index: SparseIndex,
    /// End offset of the indexed part, which the state of the producers also belongs to.
    pub end: Offset,
    /// State of the producers after the batch before `end`; `None` if it was not available.
    pub producers: Option<Producers>,
}

/// Writes an index that covers all of `segment`'s bytes.
pub fn write(
    disk: &dyn Disk,
    path: &Path,
    segment: &Segment,
    index: &SparseIndex,
    producers: Option<&Producers>,
) -> io::Result<()> {
    assert_eq!(index.covered(), segment.bytes, "the index covers the segment");
    // The fields of `IndexFile`, in the same order.
    let fields = (segment.number, index, segment.end, producers);
    let (magic, body) = match producers.map(|producers| &producers.transactions) {
        Some(transactions) if !transactions.is_empty() => {
            (MAGIC_WITH_TRANSACTIONS, postcard::to_vec(&(fields, transactions)))
        }
        _ => (MAGIC, postcard::to_vec(&fields)),
    };
    let body = body.map_err(io::Error::other)?;
    let file = disk.open(path, OpenMode::ReadWriteCreate)?;
    let crc = crc32c(&body).to_le_bytes();
    let parts = [IoSlice::new(magic), IoSlice::new(&crc), IoSlice::new(&body)];
    let len: u64 = parts.iter().map(|part| part.len() as u64).sum();
    // Appends wait for this. Emptying the file first would free its blocks, which may wait for the device.
    if file.len()? > len {
        file.set_len(len)?;
    }
    // Overwriting a part of a page reads it first, which fails on a bad sector.
    file.write_all_at(&parts, 0).or_else(|_| file.set_len(0).and_then(|()| file.write_all_at(&parts, 0)))
}

/// Reads the index of `segment`, if there is one that is intact and covers a prefix of the segment's bytes.
pub fn read(disk: &dyn Disk, path: &Path, segment: &Segment) -> Option<IndexFile> {
    let bytes = disk.read_file(path, FILE_BYTES_MAX).ok()?;
    let body = bytes.strip_prefix(MAGIC).or_else(|| bytes.strip_prefix(MAGIC_WITH_TRANSACTIONS))?;
    let (crc, body) = body.split_first_chunk::<4>()?;
    if crc32c(body) != u32::from_le_bytes(*crc) {
        return None;
    }
    let (mut file, rest): (IndexFile, &[u8]) = postcard::take_from_bytes(body).ok()?;
    // The checksum covers these bytes, but not the magic.
    if !rest.is_empty() {
        file.producers.as_mut()?.transactions = postcard::from_bytes(rest).ok()?;
    }
    let covered = file.index.covered();
    let prefix = covered <= segment.bytes
        && file.end <= segment.end
        && (covered == segment.bytes) == (file.end == segment.end);
    (file.number == segment.number && file.index.is_sound(segment) && prefix).then_some(file)
}

/// Indexes of closed segments; the least recently used ones are dropped beyond a size limit.
#[derive(Debug)]
pub(crate) struct IndexCache<T> {
    indexes: Mutex<Indexes<T>>,
}

/// A kind of index that an [`IndexCache`] holds.
pub(crate) trait CachedIndex {
    /// Size limit of the cache.
    const CACHE_BYTES: usize;

    /// Approximate size in memory.
    fn bytes(&self) -> usize;
}

#[derive(Debug)]
struct Indexes<T> {
    /// Each index with the time of its last use.
    by_file: BTreeMap<FileKey, (Arc<T>, u64)>,
    clock: u64,
}

impl<T> Default for IndexCache<T> {
    fn default() -> Self {
        IndexCache { indexes: Mutex::new(Indexes { by_file: BTreeMap::new(), clock: 0 }) }
    }
}

impl<T: CachedIndex> IndexCache<T> {
    pub fn get(&self, key: FileKey) -> Option<Arc<T>> {
        let Indexes { by_file, clock } = &mut *self.indexes.lock();
        *clock += 1;
        let (index, used) = by_file.get_mut(&key)?;
        *used = *clock;
        Some(index.clone())
    }

    pub fn put(&self, key: FileKey, index: Arc<T>) {
        let Indexes { by_file, clock } = &mut *self.indexes.lock();
        *clock += 1;
        by_file.insert(key, (index, *clock));
        let mut bytes: usize = by_file.values().map(|(index, _)| index.bytes()).sum();
        while bytes > T::CACHE_BYTES && by_file.len() > 1 {
            let Some(oldest) = by_file.iter().min_by_key(|(_, (_, used))| *used).map(|(key, _)| *key) else {
                break;
            };
            bytes -= by_file.remove(&oldest).map_or(0, |(index, _)| index.bytes());
        }
    }

    pub fn forget(&self, key: FileKey) {
        self.indexes.lock().by_file.remove(&key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::testing::batch_at;

    fn index(batches: i64, interval: u32) -> (SparseIndex, Vec<(u64, Offset, i64)>) {
        let mut index = SparseIndex::new(Offset(1000), interval);
        let mut all = vec![];
        for n in 0..batches {
            let header = BatchHeader::parse(&batch_at(1000 + n * 3, 3, n * 10)).unwrap();
            all.push((index.covered(), header.base_offset(), header.max_timestamp()));
            index.append(&header);
        }
        (index, all)
    }

    #[test]
    fn a_lookup_returns_a_nearby_batch_boundary_at_or_before_the_target() {
        let (index, all) = index(500, 400);
        for (position, base, timestamp) in &all {
            let (at, offset) = index.before_offset(base.plus(1));
            assert!(all.iter().any(|(p, b, _)| (p, b) == (&at, &offset)));
            assert!(at <= *position && position - at <= 800);
            let (at, offset) = index.before_timestamp(*timestamp);
            assert!(all.iter().any(|(p, b, _)| (p, b) == (&at, &offset)));
            assert!(at <= *position && position - at <= 800);
        }
    }

    #[test]
    fn an_index_stays_bounded_however_long_the_segment_is() {
        let (index, all) = index(40_000, 1);
        assert!(index.entries.len() <= ENTRIES_MAX && index.entries.len() > ENTRIES_MAX / 4);
        for (position, base, _) in all.iter().step_by(997) {
            let (at, _) = index.before_offset(*base);
            assert!(at <= *position && position - at <= 8 * 200);
        }
    }
}
