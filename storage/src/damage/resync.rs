//! Finds the next batch after a damaged one.
//!
//! Bytes that look like a batch prove nothing, because a record's value may contain one, with any offset and a correct
//! checksum. Outside a [repair](super::gaps), a boundary is accepted only on this evidence:
//! 1. The checksum of the damaged batch matches up to it. The damage is in a field outside the checksum, such as the length.
//! 2. The length of the damaged batch leads to it, and the count of offsets leads to the base offset found there. A
//!    wrong count is recognized by the checksum matching the right one. If that base offset is wrong too, the lengths and
//!    counts of a few following batches with correct checksums are added until they agree with one.
//! 3. Intact batches lead to it over more bytes than one batch may have, so they are not all inside a record.
//!
//! Otherwise the damaged range extends to the next boundary that is known: an entry of the index, or the end of the
//! segment.
//!
//! A wrong base offset counts as a destroyed header if the batch before it has a wrong length, magic byte or count of
//! offsets, or if both batches together exceed `max.message.bytes`. So does the third in a row, and one whose batch
//! fails its checksum. A damaged range may thus include intact batches. A repair of the batch with the destroyed
//! header shows where the next one begins, and [gets them back](super::gaps).

use super::{Boundary, DamagedRange, LogSnapshot};
use crate::disk::{BLOCK, DiskFile, is_device_error};
use crate::segment::Scanner;
use std::io;
use std::ops::RangeInclusive;
use strandline_record::{BatchHeader, HEADER_BYTES, LENGTH_PREFIX_BYTES, MAGIC, Offset, crc32c};

/// Positions of fields in the header of a batch.
const LENGTH_AT: usize = 8;
const MAGIC_AT: usize = 16;
const CRC_AT: usize = 17;
const CHECKED_FROM: usize = 21;
const DELTA_AT: usize = 23;

/// Bounds for the size of the largest batch. `max.message.bytes` may have been higher once, and a batch is read into memory.
const BATCH_BYTES: RangeInclusive<u64> = (1 << 20) + 12..=128 << 20;
/// Sizes of a marker, without and with a delete horizon.
const MARKER_BYTES: RangeInclusive<u64> = 78..=96;
/// Maximum number of candidate boundaries that are checked, for each kind of evidence.
const CANDIDATES_MAX: usize = 64;
/// Maximum number of consecutive wrong base offsets that are skipped. Each is one more guess for a batch inside a
/// record.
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

/// Whether the damaged bytes `remains` were once `batch`, which has the same size: the fields up to the checksum agree,
/// or all bytes after it.
pub(super) fn is_same_batch(remains: &[u8], batch: &[u8]) -> bool {
    remains[..CHECKED_FROM] == batch[..CHECKED_FROM] || remains[CHECKED_FROM..] == batch[CHECKED_FROM..]
}

/// Parses the header at the start of `bytes` as if it had this base offset.
pub(super) fn header_with_base(bytes: &[u8], base: Offset) -> Option<BatchHeader> {
    let mut header: [u8; HEADER_BYTES] = *bytes.first_chunk()?;
    header[..LENGTH_AT].copy_from_slice(&base.get().to_be_bytes());
    BatchHeader::parse(&header).ok()
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_be_bytes(*bytes.get(at..)?.first_chunk()?))
}

/// Whether a damaged header is that of a batch with one record, and so not of a marker. Several fields must agree, since
/// any of them may be the damaged one.
fn is_single_record(bytes: &[u8]) -> bool {
    let Ok(header) = BatchHeader::parse(bytes) else { return false };
    let is_stamped_as_marker = header.producer().is_some_and(|stamp| stamp.base_sequence < 0);
    !header.is_control() && header.count() == 1 && !is_stamped_as_marker && header.max_timestamp() > 0
}

/// The end of a damaged range, as its headers prove it.
enum DamageEnd {
    OneBatch(Boundary),
    /// Any of them may be a marker.
    SeveralBatches(Boundary),
}

/// A search in `range`, which begins with a damaged batch and ends at a known boundary.
pub(super) struct BoundarySearch<'a> {
    pub file: &'a dyn DiskFile,
    pub snapshot: &'a LogSnapshot,
    pub range: DamagedRange,
}

impl BoundarySearch<'_> {
    /// Returns the damaged range up to the first boundary for which there is evidence.
    pub fn narrow(&self) -> io::Result<DamagedRange> {
        let range = self.range;
        let in_file = self.file.len()?.saturating_sub(range.from.position);
        let len = range.bytes().min(in_file).min(self.batch_bytes_max() + HEADER_BYTES as u64);
        let mut bytes = read_remains(self.file, range.from.position, len)?;
        let to = match self.end_by_headers(&mut bytes) {
            Some(DamageEnd::OneBatch(to)) => to,
            Some(DamageEnd::SeveralBatches(to)) => return Ok(DamagedRange { to, ..range }),
            None => return Ok(DamagedRange { to: self.end_of_long_run()?.unwrap_or(range.to), ..range }),
        };
        let has_marker_size = to.offset == range.from.offset.plus(1)
            && MARKER_BYTES.contains(&(to.position - range.from.position));
        Ok(DamagedRange { to, may_hold_marker: has_marker_size && !is_single_record(&bytes), ..range })
    }

    fn batch_bytes_max(&self) -> u64 {
        (self.snapshot.max_message_bytes as u64).clamp(*BATCH_BYTES.start(), *BATCH_BYTES.end())
    }

    /// Returns the end of the damage at the start of `bytes`, if the headers prove it.
    fn end_by_headers(&self, bytes: &mut [u8]) -> Option<DamageEnd> {
        let length = u32_at(bytes, LENGTH_AT)?;
        let crc = u32_at(bytes, CRC_AT)?;
        let delta = u32_at(bytes, DELTA_AT)?;
        let base = self.range.from.offset.get();
        let next = Offset(base.checked_add(i64::from(delta) + 1)?);
        let mut candidates = Vec::new();
        for size in HEADER_BYTES..=bytes.len() {
            if let Some(end) = self.boundary(bytes, size)
                && end.offset == next
            {
                candidates.push((size, end));
            }
            if candidates.len() == CANDIDATES_MAX {
                return None;
            }
        }
        // The last match counts, because a producer can give a prefix of its batch the checksum of the whole.
        for (size, end) in candidates.into_iter().rev() {
            if crc32c(&bytes[CHECKED_FROM..size]) == crc {
                return Some(DamageEnd::OneBatch(end));
            }
        }
        let size = LENGTH_PREFIX_BYTES + length as usize;
        if size < HEADER_BYTES || bytes[MAGIC_AT] != MAGIC as u8 {
            return None;
        }
        if let Some(end) = self.end_by_length(bytes, size, next, crc) {
            return Some(DamageEnd::OneBatch(end));
        }
        self.end_of_wrong_base_offsets(bytes, size, next).map(DamageEnd::SeveralBatches)
    }

    /// Returns the boundary after `size` bytes, if it has the offset `next` or the checksum confirms another one.
    fn end_by_length(&self, bytes: &mut [u8], size: usize, next: Offset, crc: u32) -> Option<Boundary> {
        let end = self.boundary(bytes, size)?;
        if end.offset == next {
            return Some(end);
        }
        let delta = i32::try_from(end.offset.get() - self.range.from.offset.get() - 1).ok()?;
        bytes[DELTA_AT..DELTA_AT + 4].copy_from_slice(&delta.to_be_bytes());
        if crc32c(bytes.get(CHECKED_FROM..size)?) == crc { Some(end) } else { None }
    }

    /// Follows the headers from position `at`, where offset `next` should begin, to the first base offset that agrees.
    fn end_of_wrong_base_offsets(&self, bytes: &[u8], mut at: usize, mut next: Offset) -> Option<Boundary> {
        for _ in 0..WRONG_BASES_MAX {
            let header = header_with_base(bytes.get(at..)?, next)?;
            let batch = bytes.get(at..at + header.size_in_bytes())?;
            if crc32c(&batch[CHECKED_FROM..]).to_be_bytes() != batch[CRC_AT..CHECKED_FROM] {
                return None;
            }
            at += batch.len();
            next = header.next_offset();
            if let Some(end) = self.boundary(bytes, at)
                && end.offset == next
            {
                return Some(end);
            }
        }
        None
    }

    /// Returns the boundary that seems to lie `size` bytes into the damaged range.
    fn boundary(&self, bytes: &[u8], size: usize) -> Option<Boundary> {
        let DamagedRange { from, to, .. } = self.range;
        let position = from.position + size as u64;
        if position == to.position {
            return Some(to);
        }
        let offset = Offset(i64::from_be_bytes(*bytes.get(size..)?.first_chunk()?));
        let found = Boundary { offset, position };
        if found.is_between(from, to) { Some(found) } else { None }
    }

    /// Returns the first position in `bytes`, which were read at `start`, that looks like the header of a batch in the
    /// damaged range.
    fn first_candidate(&self, bytes: &[u8], start: u64) -> Option<Boundary> {
        for (position, window) in (start..).zip(bytes.windows(HEADER_BYTES)) {
            let Ok(header) = BatchHeader::parse(window) else { continue };
            let found = Boundary { offset: header.base_offset(), position };
            if self.snapshot.has_epoch_of(&header) && found.is_between(self.range.from, self.range.to) {
                return Some(found);
            }
        }
        None
    }

    /// Returns the end of the first run of intact batches that is too long for a record.
    fn end_of_long_run(&self) -> io::Result<Option<Boundary>> {
        let DamagedRange { from, to, .. } = self.range;
        let last = to.position.min(self.file.len()?).saturating_sub(self.batch_bytes_max());
        let mut position = from.position + 1;
        let mut candidates = 0;
        while position < last && candidates < CANDIDATES_MAX {
            let bytes = read_remains(self.file, position, SEARCH_BYTES + HEADER_BYTES as u64)?;
            let Some(first) = self.first_candidate(&bytes, position) else {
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
            position = at.position + 1;
            candidates += 1;
        }
        Ok(None)
    }
}
