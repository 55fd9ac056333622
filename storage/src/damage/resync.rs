//! Finds the next batch after a damaged one.
//!
//! Bytes that look like a batch prove nothing, because a record's value may contain one, with any offset and a correct
//! checksum. A boundary is accepted only on this evidence:
//! 1. The checksum of the damaged batch matches up to it. The damage is in a field outside the checksum, such as the length.
//! 2. The length of the damaged batch leads to it, and the count of offsets leads to the base offset found there. A
//!    wrong count is recognized by the checksum matching the right one. If that base offset is wrong too, the lengths and
//!    counts of a few following batches with correct checksums are added until they agree with one.
//! 3. Intact batches lead to it over more bytes than one batch may have, so they are not all inside a record.
//!
//! Otherwise the hole extends to the next boundary that is known: an entry of the index, or the end of the segment.
//!
//! A wrong base offset counts as a destroyed header if the batch before it has a wrong length, magic byte or count of
//! offsets, or if both batches together exceed `max.message.bytes`. So does the third in a row, and one whose batch
//! fails its checksum. A hole may thus include intact batches. A repair of its first batch shows where the next one
//! begins, and gets them back.

use super::{Boundary, Hole, View};
use crate::disk::{BLOCK, DiskFile, is_device_error};
use crate::segment::Scanner;
use std::io;
use std::ops::{Range, RangeInclusive};
use strandline_record::{BatchHeader, HEADER_BYTES, LENGTH_PREFIX_BYTES, MAGIC, Offset, crc32c};

/// Positions of fields in the header of a batch.
const LENGTH_AT: usize = 8;
const MAGIC_AT: usize = 16;
const CRC_AT: usize = 17;
const CHECKED_FROM: usize = 21;
const DELTA_AT: usize = 23;

/// Bounds for the size of the largest batch. `max.message.bytes` may have been higher once, and a batch is read into memory.
const BATCH_BYTES: RangeInclusive<u64> = (1 << 20) + 12..=128 << 20;
/// Sizes of a marker, before and after compaction has dated it.
const MARKER_BYTES: RangeInclusive<u64> = 78..=96;
/// Places that look like a boundary and are checked, for each kind of evidence.
const CANDIDATES_MAX: usize = 64;
/// Wrong base offsets in a row that are passed. Each is one more guess for a batch inside a record.
const WRONG_BASES_MAX: usize = 2;
/// Bytes that are searched at once.
const SEARCH_BYTES: u64 = 256 << 10;
/// Unreadable blocks after which one read gives up. A device may take seconds for each.
const FAILURES_MAX: usize = 16;

/// Reads `len` bytes, with zeros in the place of those that are missing or that the device does not return.
pub(super) fn read_remains(file: &dyn DiskFile, position: u64, len: u64) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; len as usize];
    let mut filled = 0;
    let mut failures = 0;
    while filled < bytes.len() && failures < FAILURES_MAX {
        let at = position + filled as u64;
        match file.read_at(&mut bytes[filled..], at) {
            Ok(0) => break,
            Ok(read) => filled += read,
            Err(error) if is_device_error(&error) => {
                filled += BLOCK - (at % BLOCK as u64) as usize;
                failures += 1;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(bytes)
}

/// Whether `remains`, of the same size, were `batch`: the fields up to the checksum agree, or all bytes after it.
pub(super) fn is_same_batch(remains: &[u8], batch: &[u8]) -> bool {
    let agree = |part: Range<usize>| remains[part.clone()] == batch[part];
    agree(0..CHECKED_FROM) || agree(CHECKED_FROM..batch.len())
}

/// The end of a hole, as its headers prove it.
enum End {
    OneBatch(Boundary),
    /// Any of them may be a marker.
    SeveralBatches(Boundary),
}

/// A search in `hole`, which begins with a damaged batch and ends at a known boundary.
pub(super) struct Search<'a> {
    pub file: &'a dyn DiskFile,
    pub view: &'a View,
    pub hole: Hole,
}

impl Search<'_> {
    /// Returns the hole up to the first boundary for which there is evidence.
    pub fn narrow(&self) -> io::Result<Hole> {
        let hole = self.hole;
        let in_file = self.file.len()?.saturating_sub(hole.from.position);
        let len = hole.bytes().min(in_file).min(self.batch_bytes_max() + HEADER_BYTES as u64);
        let mut bytes = read_remains(self.file, hole.from.position, len)?;
        let to = match self.end_by_headers(&mut bytes) {
            Some(End::OneBatch(to)) => to,
            Some(End::SeveralBatches(to)) => return Ok(Hole { to, ..hole }),
            None => return Ok(Hole { to: self.end_of_long_run()?.unwrap_or(hole.to), ..hole }),
        };
        let has_marker_size = to.offset == hole.from.offset.plus(1)
            && MARKER_BYTES.contains(&(to.position - hole.from.position));
        // Several fields must agree, since any of them may be the damaged one.
        let has_records = BatchHeader::parse(&bytes).is_ok_and(|header| {
            let is_stamped_as_marker = header.producer().is_some_and(|stamp| stamp.base_sequence < 0);
            !header.is_control() && header.count() == 1 && !is_stamped_as_marker && header.max_timestamp() > 0
        });
        Ok(Hole { to, may_hold_marker: has_marker_size && !has_records, ..hole })
    }

    fn batch_bytes_max(&self) -> u64 {
        (self.view.max_message_bytes as u64).clamp(*BATCH_BYTES.start(), *BATCH_BYTES.end())
    }

    /// Returns the end of the damage at the start of `bytes`, if the headers prove it.
    fn end_by_headers(&self, bytes: &mut [u8]) -> Option<End> {
        let field = |at: usize| Some(u32::from_be_bytes(*bytes.get(at..)?.first_chunk()?));
        let length = field(LENGTH_AT)?;
        let crc = field(CRC_AT)?;
        let delta = field(DELTA_AT)?;
        let base = self.hole.from.offset.get();
        let next = Offset(base.checked_add(i64::from(delta) + 1)?);
        let ends = (HEADER_BYTES..=bytes.len()).filter_map(|size| Some((size, self.boundary(bytes, size)?)));
        let ends: Vec<_> = ends.filter(|(_, end)| end.offset == next).take(CANDIDATES_MAX).collect();
        // The last match, because a producer can give a prefix of its batch the checksum of the whole.
        let matching = ends.iter().rfind(|(size, _)| crc32c(&bytes[CHECKED_FROM..*size]) == crc);
        if ends.len() == CANDIDATES_MAX {
            return None;
        } else if let Some((_, end)) = matching {
            return Some(End::OneBatch(*end));
        }
        let size = LENGTH_PREFIX_BYTES + length as usize;
        if size < HEADER_BYTES || bytes[MAGIC_AT] != MAGIC as u8 {
            return None;
        }
        let one = self.end_by_length(bytes, size, next, crc).map(End::OneBatch);
        one.or_else(|| self.end_of_wrong_base_offsets(bytes, size, next).map(End::SeveralBatches))
    }

    /// Returns the boundary after `size` bytes, if it has the offset `next` or the checksum confirms another one.
    fn end_by_length(&self, bytes: &mut [u8], size: usize, next: Offset, crc: u32) -> Option<Boundary> {
        let end = self.boundary(bytes, size)?;
        if end.offset == next {
            return Some(end);
        }
        let delta = i32::try_from(end.offset.get() - self.hole.from.offset.get() - 1).ok()?;
        bytes[DELTA_AT..DELTA_AT + 4].copy_from_slice(&delta.to_be_bytes());
        (crc32c(bytes.get(CHECKED_FROM..size)?) == crc).then_some(end)
    }

    /// Follows the headers from position `at`, where offset `next` should begin, to the first base offset that agrees.
    fn end_of_wrong_base_offsets(&self, bytes: &[u8], mut at: usize, mut next: Offset) -> Option<Boundary> {
        for _ in 0..WRONG_BASES_MAX {
            let mut header: [u8; HEADER_BYTES] = *bytes.get(at..)?.first_chunk()?;
            header[..LENGTH_AT].copy_from_slice(&next.get().to_be_bytes());
            let header = BatchHeader::parse(&header).ok()?;
            let batch = bytes.get(at..at + header.size_in_bytes())?;
            if crc32c(&batch[CHECKED_FROM..]).to_be_bytes() != batch[CRC_AT..CHECKED_FROM] {
                return None;
            }
            (at, next) = (at + batch.len(), header.next_offset());
            if let Some(end) = self.boundary(bytes, at).filter(|end| end.offset == next) {
                return Some(end);
            }
        }
        None
    }

    /// Returns the boundary that seems to lie `size` bytes into the hole.
    fn boundary(&self, bytes: &[u8], size: usize) -> Option<Boundary> {
        let Hole { from, to, .. } = self.hole;
        let position = from.position + size as u64;
        if position == to.position {
            return Some(to);
        }
        let offset = Offset(i64::from_be_bytes(*bytes.get(size..)?.first_chunk()?));
        Some(Boundary { offset, position }).filter(|found| from.precedes(*found) && found.precedes(to))
    }

    /// Returns the end of the first run of intact batches that is too long for a record.
    fn end_of_long_run(&self) -> io::Result<Option<Boundary>> {
        let Hole { from, to, .. } = self.hole;
        let last = to.position.min(self.file.len()?).saturating_sub(self.batch_bytes_max());
        let mut position = from.position + 1;
        let mut candidates = 0;
        while position < last && candidates < CANDIDATES_MAX {
            let bytes = read_remains(self.file, position, SEARCH_BYTES + HEADER_BYTES as u64)?;
            let found = (position..).zip(bytes.windows(HEADER_BYTES)).find_map(|(position, bytes)| {
                let header =
                    BatchHeader::parse(bytes).ok().filter(|header| self.view.has_epoch_of(header))?;
                Some(Boundary { offset: header.base_offset(), position })
                    .filter(|found| from.precedes(*found) && found.precedes(to))
            });
            let Some(first) = found else {
                position += SEARCH_BYTES;
                continue;
            };
            let mut at = first;
            let mut scanner = Scanner::new(self.file, at.position, to.position, at.offset, true);
            while let Ok(Some(Ok((_, header)))) = scanner.next_batch()
                && at.after(&header).precedes(to)
            {
                at = at.after(&header);
                if at.position - first.position >= self.batch_bytes_max() {
                    return Ok(Some(at));
                }
            }
            (position, candidates) = (at.position + 1, candidates + 1);
        }
        Ok(None)
    }
}
