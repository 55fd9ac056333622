//! Reading batches that go to a socket without a copy: their pages are [pinned](PinnedBytes) first, and then checked in
//! steps that stay in the processor's cache.
//!
//! This read serves only the usual case. It gives up at anything else, such as damage, an error of the disk or a batch
//! without records. The caller then makes an ordinary read, which alone classifies and reports faults.
//!
//! A Kafka fetch without TLS takes this path when it reads at least 128 KiB from a segment, on the file systems whose
//! `syncfs` is reliable. The connection then splices the checked bytes to its socket. `sendfile` after the check would
//! not do: the kernel may evict a page while a client is slow, and the call would then wait for the disk on a thread of
//! the runtime, and send unchecked bytes.
//!
//! Reads beyond the store's pipes are copied. Pinned bytes count towards `fetch.inflight.max.bytes` like others. If
//! another program writes into a segment between the check and the delivery, only the client's checksum shows it. The
//! simulated disk pins a copy, from 256 bytes on.

use super::PartitionLog;
use super::read::{ReadPlan, ReadRequest};
use crate::disk::{BLOCK, DiskFile, PINNED_BYTES_MAX, PinnedBytes};
use crate::index::SparseIndex;
use crate::record_reads::has_records_by_header;
use crc_fast::{CrcAlgorithm, Digest};
use std::cell::RefCell;
use std::ops::Range;
use std::sync::Arc;
use strandline_record::{BatchHeader, HEADER_BYTES, Offset};

/// Size of one read of the check.
const STEP_BYTES: usize = 128 << 10;
/// Number of bytes at the start of a batch that its checksum does not cover.
const BEFORE_CHECKSUMMED_BYTES: u64 = 21;
/// Most pipes of a store: half of what Linux allows one user at full size (`fs.pipe-user-pages-soft`).
const PIPES_MAX: usize = 32;

thread_local! {
    static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; STEP_BYTES]);
}

/// Whole, consecutive and intact batches with records. There is at least one.
#[derive(Debug)]
pub struct PinnedBatches {
    /// The bytes of the batches. No piece is empty.
    pub pieces: Vec<PinnedBytes>,
    /// The header of each batch.
    pub headers: Vec<BatchHeader>,
    /// From the first batch's base offset to the offset at which to continue reading.
    pub offsets: Range<Offset>,
}

impl PinnedBatches {
    /// Size of all batches.
    pub fn size_in_bytes(&self) -> usize {
        self.pieces.iter().map(PinnedBytes::len).sum()
    }
}

impl PartitionLog {
    /// Like [`read_records`](Self::read_records), but leaves the batches in the page cache. Returns `None` if the
    /// caller must use that method instead.
    pub fn read_pinned(
        self: &Arc<Self>,
        from: Offset,
        max_bytes: usize,
        min_one_batch: bool,
        upto: Offset,
    ) -> Option<PinnedBatches> {
        let bytes_min = self.shared.disk.pinned_bytes_min()?;
        if !self.shared.syncs_at_once {
            // File systems other than the known local ones may pin a copy, which the check would not read.
            return None;
        }
        let request = ReadRequest { from, max_bytes, min_one_batch, upto };
        let needs_file = self.find_cached(&request).ok()?.is_none();
        if !needs_file {
            return None;
        }
        let before = |index: &SparseIndex| request.first_read(index);
        let chosen = self.choose(|state| state.segment_of(from), before).ok()??;
        let plan = self.plan(&chosen, from, before).ok()?;
        if plan.segment.bytes < plan.position + bytes_min {
            return None;
        }
        let (range, base_offset) = BUFFER.with_borrow_mut(|buffer| find_range(&plan, &request, buffer))?;
        if range.end - range.start < bytes_min {
            return None;
        }
        let mut pieces = self.shared.pipes.pin(&*plan.file, range.clone())?;
        let headers = BUFFER.with_borrow_mut(|buffer| check(&plan, &request, range, base_offset, buffer))?;
        if self.truncations() != chosen.truncations {
            return None;
        }
        keep_first(&mut pieces, headers.iter().map(BatchHeader::size_in_bytes).sum());
        let offsets = base_offset..headers.last()?.next_offset();
        Some(PinnedBatches { pieces, headers, offsets })
    }
}

/// Returns the part of the file that the read may return, and the base offset of its first batch.
fn find_range(plan: &ReadPlan<'_>, request: &ReadRequest, buffer: &mut [u8]) -> Option<(Range<u64>, Offset)> {
    let mut reader = StepReader::new(&*plan.file, plan.segment.bytes, &mut buffer[..BLOCK]);
    let mut position = plan.position;
    let mut expected = plan.offset;
    let first = loop {
        let header = reader.header(position).filter(|header| header.base_offset() == expected)?;
        if header.next_offset() > request.from {
            break header;
        }
        position += header.size_in_bytes() as u64;
        expected = header.next_offset();
    };
    if expected > request.from || !request.takes(0, first.size_in_bytes(), first.next_offset()) {
        return None;
    }
    let useful = (plan.position + plan.first_len as u64).saturating_sub(position);
    let len = useful.min(request.max_bytes as u64).max(first.size_in_bytes() as u64);
    Some((position..plan.segment.bytes.min(position + len), expected))
}

/// Checks the batches in `range` that the request takes, and returns their headers.
fn check(
    plan: &ReadPlan<'_>,
    request: &ReadRequest,
    range: Range<u64>,
    mut expected: Offset,
    buffer: &mut [u8],
) -> Option<Vec<BatchHeader>> {
    let mut reader = StepReader::new(&*plan.file, range.end, buffer);
    let mut headers = Vec::new();
    let mut position = range.start;
    while position + HEADER_BYTES as u64 <= range.end {
        let header = reader.header(position)?;
        let end = position + header.size_in_bytes() as u64;
        let taken = (position - range.start) as usize;
        if end > range.end || !request.takes(taken, header.size_in_bytes(), header.next_offset()) {
            break;
        }
        let is_usual = plan.is_expected(&header, expected)
            && header.next_offset() <= plan.segment.end
            && has_records_by_header(&header, request.from) == Some(true);
        if !is_usual || reader.checksum(position + BEFORE_CHECKSUMMED_BYTES..end)? != header.crc() {
            return None;
        }
        headers.push(header);
        position = end;
        expected = header.next_offset();
    }
    Some(headers)
}

fn keep_first(pieces: &mut Vec<PinnedBytes>, mut bytes: usize) {
    for piece in pieces.iter_mut() {
        piece.truncate(bytes);
        bytes -= piece.len();
    }
    pieces.retain(|piece| !piece.is_empty());
}

/// Reads a file forwards up to `end`, through one buffer.
struct StepReader<'a> {
    file: &'a dyn DiskFile,
    end: u64,
    buffer: &'a mut [u8],
    /// The part of the file that is in the buffer.
    buffered: Range<u64>,
}

impl<'a> StepReader<'a> {
    fn new(file: &'a dyn DiskFile, end: u64, buffer: &'a mut [u8]) -> Self {
        StepReader { file, end, buffer, buffered: 0..0 }
    }

    fn header(&mut self, position: u64) -> Option<BatchHeader> {
        BatchHeader::parse(self.bytes(position, HEADER_BYTES as u64)?).ok()
    }

    fn checksum(&mut self, mut range: Range<u64>) -> Option<u32> {
        let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
        while !range.is_empty() {
            let bytes = self.bytes(range.start, 1)?;
            let len = bytes.len().min((range.end - range.start) as usize);
            digest.update(&bytes[..len]);
            range.start += len as u64;
        }
        Some(digest.finalize() as u32)
    }

    /// Returns at least `len_min` bytes from `position` on.
    fn bytes(&mut self, position: u64, len_min: u64) -> Option<&[u8]> {
        if position + len_min > self.end {
            return None;
        }
        if position + len_min > self.buffered.end {
            let len = (self.end - position).min(self.buffer.len() as u64);
            self.file.read_exact_at(&mut self.buffer[..len as usize], position).ok()?;
            self.buffered = position..position + len;
        }
        let Range { start, end } = self.buffered;
        Some(&self.buffer[(position - start) as usize..(end - start) as usize])
    }
}

/// The bound on the pipes of a store.
#[derive(Debug)]
pub(crate) struct Pipes {
    max: usize,
    /// Each pipe holds a further reference.
    count: Arc<()>,
}

impl Pipes {
    /// Takes a part of the store's descriptors.
    pub fn new(open_files_max: usize) -> Self {
        Pipes { max: open_files_max.div_ceil(16).min(PIPES_MAX), count: Arc::default() }
    }

    pub fn max(&self) -> usize {
        self.max
    }

    /// Pins all of `range`, if there are enough pipes.
    fn pin(&self, file: &dyn DiskFile, mut range: Range<u64>) -> Option<Vec<PinnedBytes>> {
        let mut pieces = Vec::new();
        while !range.is_empty() {
            let len = (range.end - range.start) as usize;
            let count = self.count.clone();
            let other_pipes = Arc::strong_count(&count) - 2;
            if other_pipes + len.div_ceil(PINNED_BYTES_MAX) > self.max {
                return None;
            }
            let piece = file.pin(len, range.start).ok().filter(|piece| !piece.is_empty())?;
            range.start += piece.len() as u64;
            pieces.push(piece.counted_by(count));
        }
        Some(pieces)
    }
}
