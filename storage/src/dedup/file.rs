//! Idempotency keys on disk, so that a start reads 24 bytes of a record instead of all of it.
//!
//! The keys of a segment are stored next to it, in `<base>-<number>.keys`: chunks back to back, which are
//! written while the segment grows and never synced on their own. Layout of a chunk, little-endian:
//!
//! ```text
//!   0   8  magic "SLDEDUP1"
//!   8   4  CRC-32C of the rest
//!  12   4  entries n
//!  16   8  offset of the first record that the chunk covers
//!  24   8  offset after the last one
//!  32  16  hash of the setting `dedup.key`
//!  48 24n  hash of a record's key (16), its offset (8)
//! ```
//!
//! The hashes are keyed with the directory's secret. A file is a cache: the segment has the same keys. Bytes of a
//! segment never change, so each chunk stays true, even where a truncation has cut the segment.

use super::Dedup;
use super::index::Hash;
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::log::{LogState, PartitionLog};
use crate::segment::{Segment, keys_name, log_dir};
use crate::shared::StoreState;
use siphasher::sip128::SipHasher13;
use std::io::{self, IoSlice};
use std::path::PathBuf;
use strandline_record::{DedupKey, Offset, TopicPartition, crc32c};
use uuid::Uuid;

const MAGIC: &[u8; 8] = b"SLDEDUP1";
const HEADER: usize = 48;
const ENTRY: usize = 24;
/// Largest number of entries in a chunk.
const ENTRIES_MAX: usize = 8192;
const CHUNK_MAX: usize = HEADER + ENTRIES_MAX * ENTRY;

/// Keys of the records in a range of offsets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunk {
    pub from: Offset,
    pub to: Offset,
    pub entries: Vec<(Hash, Offset)>,
}

/// A position in the file of one segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FilePosition {
    pub number: u64,
    pub position: u64,
}

impl FilePosition {
    /// Returns this position if it is in the file of `segment`, and otherwise the beginning of that file.
    pub fn within(self, segment: &Segment) -> FilePosition {
        if self.number == segment.number {
            self
        } else {
            FilePosition { number: segment.number, position: 0 }
        }
    }
}

/// Returns a hash that identifies the setting without revealing it.
pub fn identify(key: &DedupKey, secret: Uuid) -> u128 {
    let (kind, name) = match key {
        DedupKey::Key => (0, ""),
        DedupKey::Header(name) => (1, name.as_ref()),
    };
    let hash = SipHasher13::new_with_key(secret.as_bytes()).hash(&[&[kind][..], name.as_bytes()].concat());
    u128::from(hash.h1) << 64 | u128::from(hash.h2)
}

fn encode(chunk: &Chunk, setting: u128) -> Vec<u8> {
    let mut body = Vec::with_capacity(HEADER + chunk.entries.len() * ENTRY);
    body.extend_from_slice(&(chunk.entries.len() as u32).to_le_bytes());
    body.extend_from_slice(&chunk.from.get().to_le_bytes());
    body.extend_from_slice(&chunk.to.get().to_le_bytes());
    body.extend_from_slice(&setting.to_le_bytes());
    for ([first, second], offset) in &chunk.entries {
        body.extend_from_slice(&first.to_le_bytes());
        body.extend_from_slice(&second.to_le_bytes());
        body.extend_from_slice(&offset.get().to_le_bytes());
    }
    [MAGIC.as_slice(), &crc32c(&body).to_le_bytes(), &body].concat()
}

fn number(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("8 bytes were sliced"))
}

/// Returns the chunk at the beginning of `bytes` and its size; `None` if there is none that is intact and of this
/// setting.
fn decode(bytes: &[u8], setting: u128) -> Option<(Chunk, usize)> {
    let head = bytes.get(..HEADER).filter(|head| head.starts_with(MAGIC))?;
    let count = u32::from_le_bytes(*head[12..].first_chunk::<4>()?) as usize;
    let size = HEADER + count.min(ENTRIES_MAX + 1) * ENTRY;
    let chunk = bytes.get(..size).filter(|_| count <= ENTRIES_MAX)?;
    let intact = crc32c(&chunk[12..]) == u32::from_le_bytes(*head[8..].first_chunk::<4>()?);
    if !intact || chunk[32..HEADER] != setting.to_le_bytes() {
        return None;
    }
    let offset = |bytes, at| Offset(number(bytes, at) as i64);
    let from = offset(chunk, 16);
    let to = offset(chunk, 24);
    let entries = chunk[HEADER..].as_chunks::<ENTRY>().0.iter();
    let entries: Vec<(Hash, Offset)> =
        entries.map(|entry| ([number(entry, 0), number(entry, 8)], offset(entry, 16))).collect();
    let ordered = entries.windows(2).all(|pair| pair[0].1 < pair[1].1);
    let within =
        entries.first().is_none_or(|first| first.1 >= from) && entries.last().is_none_or(|last| last.1 < to);
    (ordered && within && from < to).then_some((Chunk { from, to, entries }, size))
}

pub fn keys_path(shared: &StoreState, tp: TopicPartition, segment: &Segment) -> PathBuf {
    log_dir(&shared.root, tp).join(keys_name(segment.base, segment.number))
}

/// Reads about `max_bytes`, and at least one chunk, from a position on. Returns intact chunks and the position after
/// them; no chunk if the file has none there.
pub fn read(
    disk: &dyn Disk,
    path: &std::path::Path,
    position: u64,
    max_bytes: usize,
    setting: u128,
) -> io::Result<(Vec<Chunk>, u64)> {
    let file = match disk.open(path, OpenMode::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((Vec::new(), position)),
        opened => opened?,
    };
    let left = usize::try_from(file.len()?.saturating_sub(position)).unwrap_or(usize::MAX);
    let bytes = file.read_vec_at(left.min(max_bytes.max(CHUNK_MAX)), position)?;
    let mut chunks = Vec::new();
    let mut at = 0;
    while let Some((chunk, size)) = decode(&bytes[at..], setting) {
        chunks.push(chunk);
        at += size;
    }
    Ok((chunks, position + at as u64))
}

/// Returns the end of the chunk at `position`, if it is intact, whatever its setting is.
pub fn end_of_intact_keys(file: &dyn DiskFile, position: u64) -> Option<u64> {
    let head = file.read_vec_at(HEADER, position).ok()?;
    let count = (u32::from_le_bytes(*head[12..].first_chunk()?) as usize).min(ENTRIES_MAX);
    let bytes = file.read_vec_at(HEADER + count * ENTRY, position).ok()?;
    decode(&bytes, u128::from_le_bytes(*head.last_chunk()?)).map(|(_, size)| position + size as u64)
}

/// Returns about how many keys the file of a segment has.
pub fn count(disk: &dyn Disk, path: &std::path::Path) -> u64 {
    let len = disk.open(path, OpenMode::Read).and_then(|file| file.len());
    len.map_or(0, |len| len / ENTRY as u64)
}

impl PartitionLog {
    /// Whether [`save_keys`](Self::save_keys) has something to save.
    pub fn has_unsaved_keys(&self) -> bool {
        let state = self.lock();
        let end = state.end.min(state.flushed);
        state
            .dedup
            .current
            .as_ref()
            .is_some_and(|dedup| dedup.saved.max(state.start) < dedup.whole_to().min(end))
    }

    /// Saves keys that are not in a file yet, a bounded number of them. Call it every second or so. Returns
    /// whether there are more. The keys of records that arrive meanwhile wait for the next call, so a busy log
    /// does not delay others, and its chunks do not become tiny.
    ///
    /// # Errors
    /// If the file cannot be written. The next start then reads these records instead.
    pub fn save_keys(&self) -> io::Result<bool> {
        self.save_keys_up_to(None)
    }

    /// Saves the remaining keys of a log whose end is on disk.
    pub(crate) fn save_all_keys(&self) -> io::Result<()> {
        let end = self.log_end();
        while self.save_keys_up_to(Some(end))? {}
        Ok(())
    }

    fn save_keys_up_to(&self, durable: Option<Offset>) -> io::Result<bool> {
        let shared = &self.shared;
        let tp = self.topic_partition();
        let unsaved = self.lock().unsaved_keys(shared, durable);
        let Some((segment, file_position, chunk, changes, setting, has_more)) = unsaved else {
            return Ok(false);
        };
        let bytes = encode(&chunk, setting);
        let file = shared.disk.open(&keys_path(shared, tp, &segment), OpenMode::ReadWriteCreate)?;
        file.write_all_at(&[IoSlice::new(&bytes)], file_position.position)?;
        let mut state = self.lock();
        if let Some(dedup) = state.dedup.current.as_mut().filter(|dedup| dedup.changes == changes) {
            dedup.saved = chunk.to;
            dedup.file_position =
                FilePosition { position: file_position.position + bytes.len() as u64, ..file_position };
        }
        Ok(has_more)
    }
}

impl LogState {
    /// Returns the next keys to be saved: the segment, the position in its file, the keys, the count of changes, the
    /// setting, and whether there are more. Only flushed records count: after a power loss the others may be replaced
    /// in the same segment.
    fn unsaved_keys(
        &self,
        shared: &StoreState,
        durable: Option<Offset>,
    ) -> Option<(Segment, FilePosition, Chunk, u64, u128, bool)> {
        let dedup = self.dedup.current.as_ref().filter(|_| self.usable().is_ok())?;
        let from = dedup.saved.max(self.start);
        let segment = self.segments.get(self.segments.partition_point(|segment| segment.end <= from))?;
        let last = dedup.whole_to().min(durable.unwrap_or(self.flushed));
        let end = last.min(segment.end);
        if from >= end {
            return None;
        }
        let entries = dedup.index.entries(from, end, ENTRIES_MAX);
        let to = if entries.len() < ENTRIES_MAX { end } else { entries[ENTRIES_MAX - 1].1.plus(1) };
        let chunk = Chunk { from, to, entries };
        let setting = identify(&dedup.config.key, shared.directory_id);
        Some((*segment, dedup.file_position.within(segment), chunk, dedup.changes, setting, to < last))
    }
}

impl Dedup {
    /// The offset below which no key is missing.
    fn whole_to(&self) -> Offset {
        self.skipped_from.unwrap_or(self.next)
    }

    /// Indexes the keys that the file of a segment has before `file_position`. Without any, the rest of the segment
    /// must be read from its records.
    pub(super) fn index_chunks(
        &mut self,
        chunks: &[Chunk],
        segment: &Segment,
        file_position: FilePosition,
        wall_ms: i64,
    ) {
        let was_saved = self.saved == self.next;
        let continues = |next: Offset, chunk: &Chunk| chunk.from <= next && chunk.from < segment.end;
        for chunk in chunks {
            if !continues(self.next, chunk) {
                self.without_file = Some(segment.number);
                return;
            }
            let next = self.next;
            let to = chunk.to.min(segment.end);
            let new = chunk.entries.iter().filter(|(_, offset)| next <= *offset && *offset < to);
            self.index.begin(chunk.entries.len());
            new.for_each(|(hash, offset)| self.index.push(*hash, *offset, wall_ms));
            self.index.end();
            self.next = next.max(to);
        }
        self.reading = file_position;
        if chunks.is_empty() {
            self.without_file = Some(segment.number);
        }
        if was_saved {
            (self.saved, self.file_position) = (self.next, file_position);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_chunks_of_the_same_setting_are_read() {
        let secret = Uuid::from_u128(7);
        let key = identify(&DedupKey::Key, secret);
        let others = [
            identify(&DedupKey::Header("".into()), secret),
            identify(&DedupKey::Header("key".into()), secret),
            identify(&DedupKey::Key, Uuid::from_u128(8)),
        ];
        assert!(!others.contains(&key) && others[0] != others[1]);
        let chunk = Chunk {
            from: Offset(5),
            to: Offset(90),
            entries: (5..25).map(|n| ([n, n * n], Offset(n as i64 * 2))).collect(),
        };
        let bytes = encode(&chunk, key);
        assert_eq!(decode(&bytes, key), Some((chunk.clone(), bytes.len())));
        assert_eq!(decode(&[&bytes[..], b"more"].concat(), key), Some((chunk.clone(), bytes.len())));
        assert_eq!(decode(&bytes, others[0]), None);
        assert_eq!(decode(&bytes[..bytes.len() - 1], key), None);
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!(decode(&damaged, key), None, "byte {at}");
        }
        for wrong in [Chunk { to: Offset(5), ..chunk.clone() }, Chunk { from: Offset(11), ..chunk }] {
            assert_eq!(decode(&encode(&wrong, key), key), None);
        }
    }
}
