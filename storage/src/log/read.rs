//! Reading whole batches: from memory at the tail, otherwise from a segment. Bytes read from a file are
//! checked, and a batch that is not intact becomes a damaged range ([`crate::damage`]). A read ends before such a
//! range.
//!
//! Reads from a file may take long, so they hold no lock that an append needs. A read chooses its segment
//! under the lock, works without it, and then checks that the log has not changed.

use super::state::{build_append_state, closed_index, open_segment, read_fault};
use super::{LogState, LogStatus, PartitionLog, StorageFault};
use crate::cache::CachedBatch;
use crate::damage::DamagedRange;
use crate::disk::{DiskFile, is_device_error};
use crate::epochs::EpochCache;
use crate::error::ReadError;
use crate::index::SparseIndex;
use crate::segment::{Scanner, Segment};
use bytes::{Bytes, BytesMut};
use std::io;
use std::sync::Arc;
use strandline_record::{BatchHeader, BatchLimits, HEADER_BYTES, Offset, validate_batch};

/// Smallest read when searching for a batch from an index entry on.
const READ_BYTES_MIN: usize = 16 << 10;
/// Largest read, except for a single batch.
const READ_BYTES_MAX: usize = 64 << 20;
/// Number of times a read is started when truncation or retention interferes with it.
pub(crate) const ATTEMPTS: usize = 4;

/// The error after [`ATTEMPTS`] attempts.
pub(crate) fn kept_changing() -> ReadError {
    ReadError::Failed("the log kept changing during the read; try again".to_owned())
}

/// Result of a read: whole consecutive batches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadBatches {
    /// Empty at the log end, and if the first batch is not completely below the bound or is larger than the
    /// requested size.
    pub bytes: Bytes,
    /// Offset of the first batch, which may be below the requested offset; equals the requested one if
    /// `bytes` is empty.
    pub base_offset: Offset,
    /// Offset at which to continue reading.
    pub next_offset: Offset,
}

impl ReadBatches {
    fn none(from: Offset) -> Self {
        ReadBatches { bytes: Bytes::new(), base_offset: from, next_offset: from }
    }
}

/// Parameters of a read: at most `max_bytes`, or one larger batch with `min_one_batch`; all batches
/// completely below `upto`.
#[derive(Clone, Copy)]
pub(super) struct ReadRequest {
    pub from: Offset,
    pub max_bytes: usize,
    pub min_one_batch: bool,
    pub upto: Offset,
}

impl ReadRequest {
    fn buffer_bytes(&self) -> usize {
        self.max_bytes.clamp(READ_BYTES_MIN, READ_BYTES_MAX)
    }

    pub fn first_read(&self, index: &SparseIndex) -> FirstRead {
        let (position, offset) = index.before_offset(self.from);
        let useful = index.useful_len(position, self.buffer_bytes() as u64) as usize;
        FirstRead { position, offset, len: useful.max(READ_BYTES_MIN) }
    }

    pub fn takes(&self, taken: usize, size: usize, end: Offset) -> bool {
        end <= self.upto && (taken + size <= self.max_bytes || taken == 0 && self.min_one_batch)
    }
}

/// The segment to read, chosen under the lock, and the state of the log at that moment.
pub(super) struct ChosenSegment<Begin> {
    segment: Segment,
    /// The position at which to start, if the index was already in memory.
    begin: Option<Begin>,
    pub truncations: u64,
    log_start: Offset,
    epochs: EpochCache,
    ranges: Vec<DamagedRange>,
}

/// The first read from a file, according to its index.
#[derive(Clone, Copy)]
pub(super) struct FirstRead {
    position: u64,
    offset: Offset,
    len: usize,
}

/// An open file and the position at which to start reading.
pub(super) struct ReadPlan<'a> {
    pub segment: Segment,
    pub position: u64,
    pub offset: Offset,
    pub first_len: usize,
    pub file: Arc<dyn DiskFile>,
    log_start: Offset,
    epochs: &'a EpochCache,
}

impl ReadPlan<'_> {
    /// Whether the header has the expected offset and epoch, which are outside the checksum.
    pub fn is_expected(&self, header: &BatchHeader, expected: Offset) -> bool {
        header.base_offset() == expected
            && self.epochs.at(expected.max(self.log_start)) == Some(header.leader_epoch())
    }

    /// Whether these bytes are the expected batch.
    fn is_intact(&self, header: &BatchHeader, bytes: Option<&[u8]>, expected: Offset) -> bool {
        self.is_expected(header, expected)
            && bytes.is_some_and(|bytes| validate_batch(bytes, BatchLimits::log(usize::MAX)).is_ok())
    }
}

/// Batches found by a read. There may be none, if the first one is too large or not completely below the
/// bound.
enum FoundBatches {
    Cached(Vec<CachedBatch>),
    InFile(ReadBatches),
}

impl PartitionLog {
    /// Reads batches, beginning with the one that holds `from`. Returns only whole batches whose records all
    /// are below `upto` (the high watermark for consumers, the log end for followers): at most `max_bytes` of
    /// them, or one larger batch with `min_one_batch`. May return less than `max_bytes` at the end of a
    /// segment.
    pub fn read(
        self: &Arc<Self>,
        from: Offset,
        max_bytes: usize,
        min_one_batch: bool,
        upto: Offset,
    ) -> Result<ReadBatches, ReadError> {
        self.find(ReadRequest { from, max_bytes, min_one_batch, upto }).map(|found| match found {
            FoundBatches::Cached(batches) => joined(from, batches),
            FoundBatches::InFile(read) => read,
        })
    }

    /// Like [`read`](Self::read) with at least one batch, but cached batches are not copied together. The
    /// result is a list of non-empty slices, each with whole consecutive batches.
    pub fn read_slices(
        self: &Arc<Self>,
        from: Offset,
        max_bytes: usize,
        upto: Offset,
    ) -> Result<Vec<Bytes>, ReadError> {
        self.find(ReadRequest { from, max_bytes, min_one_batch: true, upto }).map(|found| match found {
            FoundBatches::Cached(batches) => batches.into_iter().map(|batch| batch.bytes).collect(),
            FoundBatches::InFile(read) => {
                Some(read.bytes).filter(|bytes| !bytes.is_empty()).into_iter().collect()
            }
        })
    }

    /// Returns what [`read`](Self::read) would, if that needs no file; `None` otherwise. Never waits for the
    /// disk.
    pub fn read_cached(
        &self,
        from: Offset,
        max_bytes: usize,
        min_one_batch: bool,
        upto: Offset,
    ) -> Result<Option<ReadBatches>, ReadError> {
        let found = self.find_cached(&ReadRequest { from, max_bytes, min_one_batch, upto })?;
        Ok(found.map(|batches| joined(from, batches)))
    }

    /// Returns what [`read_slices`](Self::read_slices) would, if that needs no file; `None` otherwise.
    pub fn read_cached_slices(
        &self,
        from: Offset,
        max_bytes: usize,
        upto: Offset,
    ) -> Result<Option<Vec<Bytes>>, ReadError> {
        let found = self.find_cached(&ReadRequest { from, max_bytes, min_one_batch: true, upto })?;
        Ok(found.map(|batches| batches.into_iter().map(|batch| batch.bytes).collect()))
    }

    /// Empty if there is nothing to read; `None` if the batches must be read from a file.
    pub(super) fn find_cached(&self, request: &ReadRequest) -> Result<Option<Vec<CachedBatch>>, ReadError> {
        let state = self.lock();
        state.check_readable(request.from)?;
        if request.from == state.end
            || request.upto <= request.from
            || request.max_bytes == 0 && !request.min_one_batch
        {
            return Ok(Some(Vec::new()));
        }
        match state.cached(request) {
            None => state.check_intact(request.from).map(|()| None),
            cached => Ok(cached),
        }
    }

    fn find(self: &Arc<Self>, request: ReadRequest) -> Result<FoundBatches, ReadError> {
        let before = |index: &SparseIndex| request.first_read(index);
        for _ in 0..ATTEMPTS {
            if let Some(batches) = self.find_cached(&request)? {
                return Ok(FoundBatches::Cached(batches));
            }
            let Some(chosen) = self.choose(|state| state.segment_of(request.from), before)? else { continue };
            if chosen.ranges.iter().any(|range| range.offsets().contains(&request.from)) {
                continue;
            }
            let read = self.plan(&chosen, request.from, before).and_then(|plan| read_file(&plan, &request));
            match read {
                Ok(read) if self.lock().truncations == chosen.truncations => {
                    return Ok(FoundBatches::InFile(read));
                }
                Ok(_) => {}
                Err(fault) => self.classify_fault(&chosen, fault)?,
            }
        }
        self.lock().check_intact(request.from)?;
        Err(kept_changing())
    }

    /// Chooses a segment, and the position in it if its index is in memory. `None`: there is no such segment.
    pub(super) fn choose<Begin>(
        self: &Arc<Self>,
        segment: impl Fn(&LogState) -> Option<Segment>,
        before: impl Fn(&SparseIndex) -> Begin,
    ) -> Result<Option<ChosenSegment<Begin>>, ReadError> {
        let must_load = {
            let state = self.lock();
            state.append_state.is_none() && segment(&state).is_some_and(|segment| !segment.closed)
        };
        if must_load {
            self.load_unlocked()?;
        }
        let mut state = self.lock();
        state.check_readable(state.start)?;
        let Some(segment) = segment(&state) else { return Ok(None) };
        if !segment.closed
            && let Err(fault) = state.load(&self.shared, self.tp)
        {
            return Err(self.read_error(&mut state, fault));
        }
        // Loading closes a segment in which it finds a damaged range.
        let segment = state.segment_of(segment.base).unwrap_or(segment);
        let begin = state
            .append_state
            .as_ref()
            .filter(|_| !segment.closed)
            .map(|append_state| before(&append_state.index));
        Ok(Some(ChosenSegment {
            segment,
            begin,
            truncations: state.truncations,
            log_start: state.start,
            epochs: state.epochs.clone(),
            ranges: state.damage.of(&segment).to_vec(),
        }))
    }

    /// Whether the state that the next append needs (the active segment's index and the producers) is in
    /// memory.
    pub fn is_ready_to_append(&self) -> bool {
        let state = self.lock();
        state.append_state.is_some() || state.check_readable(state.start).is_err()
    }

    /// Loads that state from disk. Otherwise the next append does it while holding the log's lock.
    pub fn prepare_append(self: &Arc<Self>) -> Result<(), ReadError> {
        self.load_unlocked()
    }

    /// Does the reading of [`LogState::load`] without the lock. If another caller finishes first, its result is
    /// kept.
    pub(super) fn load_unlocked(self: &Arc<Self>) -> Result<(), ReadError> {
        let snapshot = {
            let state = self.lock();
            state.check_readable(state.start)?;
            if state.append_state.is_some() {
                return Ok(());
            }
            state.snapshot(self.tp)
        };
        let built = build_append_state(&self.shared, &snapshot, &snapshot.segments);
        let mut state = self.lock();
        let same = (state.end, state.truncations, state.repairs)
            == (snapshot.end, snapshot.truncations, snapshot.repairs)
            && state.segments == snapshot.segments;
        let append_state = match same && state.append_state.is_none() {
            true => built.map(|append_state| state.append_state = Some(append_state)),
            false => Ok(()),
        };
        state.note_findings(&self.shared, self.tp, &snapshot);
        append_state.map_err(|fault| self.read_error(&mut state, fault))
    }

    /// Returns the index of a closed segment.
    pub(crate) fn index_of(&self, segment: &Segment) -> Result<Arc<SparseIndex>, StorageFault> {
        if let Some(index) = self.shared.indexes.get((self.tp, segment.number)) {
            return Ok(index);
        }
        let snapshot = self.lock().snapshot(self.tp);
        if snapshot
            .segment_of(segment.base)
            .is_none_or(|it| (it.number, it.end) != (segment.number, segment.end))
        {
            return Err(StorageFault::Io(io::Error::other("the segment was replaced during the read")));
        }
        let index = closed_index(&self.shared, &snapshot, segment);
        self.lock().note_findings(&self.shared, self.tp, &snapshot);
        index
    }

    pub(super) fn begin<Begin: Copy>(
        &self,
        chosen: &ChosenSegment<Begin>,
        before: impl Fn(&SparseIndex) -> Begin,
    ) -> Result<Begin, StorageFault> {
        chosen.begin.map_or_else(|| self.index_of(&chosen.segment).map(|index| before(&index)), Ok)
    }

    pub(super) fn plan<'a>(
        &self,
        chosen: &'a ChosenSegment<FirstRead>,
        from: Offset,
        before: impl Fn(&SparseIndex) -> FirstRead,
    ) -> Result<ReadPlan<'a>, StorageFault> {
        let mut segment = chosen.segment;
        let log_start = chosen.log_start;
        let FirstRead { mut position, mut offset, len: first_len } = self.begin(chosen, before)?;
        // The read stays between the damaged ranges around it.
        let (earlier, later) =
            chosen.ranges.split_at(chosen.ranges.partition_point(|it| it.to.offset <= from));
        if let Some(range) = earlier.last().filter(|range| range.to.offset > offset) {
            (position, offset) = (range.to.position, range.to.offset);
        }
        if let Some(range) = later.first() {
            (segment.bytes, segment.end) = (range.from.position, range.from.offset);
        }
        let file = open_segment(&self.shared, self.tp, &segment)
            .map_err(|error| read_fault(&self.shared, error, from))?;
        Ok(ReadPlan { segment, position, offset, first_len, file, log_start, epochs: &chosen.epochs })
    }

    /// Decides whether a fault found while reading a segment without the lock is damage of the log. A file
    /// that was truncated or removed meanwhile proves nothing. `Ok` means that the read must start again.
    pub(super) fn classify_fault<Begin>(
        self: &Arc<Self>,
        chosen: &ChosenSegment<Begin>,
        fault: StorageFault,
    ) -> Result<(), ReadError> {
        let state = self.lock();
        state.check_readable(state.start)?;
        if state.truncations != chosen.truncations || !state.lists(&chosen.segment) {
            return Ok(());
        }
        drop(state);
        let located = match fault {
            StorageFault::Damaged(from) => self.locate(from, false).map(drop),
            fault => Err(fault),
        };
        located.map_err(|fault| self.read_error(&mut self.lock(), fault))
    }

    pub(crate) fn read_error(self: &Arc<Self>, state: &mut LogState, fault: StorageFault) -> ReadError {
        match fault {
            StorageFault::Damaged(from) => ReadError::Failed(self.note_suspect(state, from)),
            StorageFault::Unreadable(from, error) => {
                self.note_unreadable(state, from, &error);
                ReadError::Failed(error.to_string())
            }
            StorageFault::Full => ReadError::Failed("the disk is full".to_owned()),
            StorageFault::Io(error) => ReadError::Failed(error.to_string()),
        }
    }
}

/// Reads `len` bytes. If the device returns only the first of them, the error for the rest comes with them.
fn read_available(
    file: &dyn DiskFile,
    len: usize,
    position: u64,
) -> io::Result<(Vec<u8>, Option<io::Error>)> {
    match file.read_vec_at(len, position) {
        Ok(bytes) => return Ok((bytes, None)),
        Err(error) if is_device_error(&error) => {}
        Err(error) => return Err(error),
    }
    let mut bytes = vec![0; len];
    let mut filled = 0;
    let error = loop {
        match file.read_at(&mut bytes[filled..], position + filled as u64) {
            Ok(0) if filled < len => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(0) => break None,
            Ok(read) => filled += read,
            Err(error) if filled == 0 => return Err(error),
            Err(error) => break Some(error),
        }
    };
    bytes.truncate(filled);
    Ok((bytes, error))
}

/// Joins cached batches; a single one is not copied.
fn joined(from: Offset, batches: Vec<CachedBatch>) -> ReadBatches {
    let (Some(first), Some(last)) = (batches.first(), batches.last()) else { return ReadBatches::none(from) };
    let base_offset = first.base;
    let next_offset = last.end;
    let bytes = if batches.len() == 1 {
        first.bytes.clone()
    } else {
        let mut bytes = BytesMut::with_capacity(batches.iter().map(|batch| batch.bytes.len()).sum());
        batches.iter().for_each(|batch| bytes.extend_from_slice(&batch.bytes));
        bytes.freeze()
    };
    ReadBatches { bytes, base_offset, next_offset }
}

/// Reads and checks batches. If the segment ends before the requested offset, it is damaged.
fn read_file(plan: &ReadPlan<'_>, request: &ReadRequest) -> Result<ReadBatches, StorageFault> {
    let mut position = plan.position;
    let mut expected = plan.offset;
    // Last batch that was skipped after reading only its header; if the next one does not fit, that header
    // may be wrong.
    let mut skipped = expected;
    let mut len = plan.first_len;
    loop {
        let left = plan.segment.bytes.saturating_sub(position);
        if left == 0 {
            return Err(StorageFault::Damaged(plan.offset));
        }
        let (buffer, rest_unreadable) =
            match read_available(&*plan.file, left.min(len as u64) as usize, position) {
                Ok(read) => read,
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                    find_end(plan, position, expected)?;
                    return Err(StorageFault::Damaged(plan.offset));
                }
                Err(error) => return Err(StorageFault::Unreadable(expected, error)),
            };
        // Skips the batches before the one that holds `from`.
        let mut at = 0;
        let header = loop {
            let rest = &buffer[at..];
            if rest.len() < HEADER_BYTES.min((left as usize).saturating_sub(at)) || rest.is_empty() {
                break None;
            }
            let header = BatchHeader::parse(rest).map_err(|_| StorageFault::Damaged(skipped))?;
            let fits =
                header.size_in_bytes() as u64 <= left - at as u64 && header.next_offset() <= plan.segment.end;
            if header.base_offset() != expected || !fits {
                return Err(StorageFault::Damaged(skipped));
            }
            if header.next_offset() > request.from {
                break Some(header);
            }
            skipped = header.base_offset();
            expected = header.next_offset();
            at += header.size_in_bytes();
            if at >= buffer.len() {
                break None;
            }
        };
        let Some(first) = header else {
            if let (Some(error), 0) = (rest_unreadable, at) {
                return Err(StorageFault::Unreadable(expected, error));
            }
            // Any bytes left in the buffer are the beginning of a header that continues after it.
            position += at as u64;
            continue;
        };
        let size = first.size_in_bytes();
        if !request.takes(0, size, first.next_offset()) {
            // A wrong count of offsets would make the reader wait for a bound that the batch is already below.
            if buffer.get(at..at + size).is_some_and(|bytes| !plan.is_intact(&first, Some(bytes), expected)) {
                return Err(StorageFault::Damaged(expected));
            }
            return Ok(ReadBatches::none(request.from));
        }
        if buffer.len() - at < size {
            if let (Some(error), 0) = (rest_unreadable, at) {
                return Err(StorageFault::Unreadable(expected, error));
            }
            position += at as u64;
            len = size.max(READ_BYTES_MIN);
            continue;
        }
        let begin = at;
        let base_offset = expected;
        while at < buffer.len() {
            let Ok(header) = BatchHeader::parse(&buffer[at..]) else {
                if buffer.len() - at < HEADER_BYTES && (buffer.len() as u64) < left {
                    break;
                }
                return partial(&buffer, begin, at, base_offset, expected);
            };
            let size = header.size_in_bytes();
            if buffer.len() - at < size && size as u64 <= left - at as u64 {
                break;
            }
            if !request.takes(at - begin, size, header.next_offset()) {
                break;
            }
            let intact = plan.is_intact(&header, buffer.get(at..at + size), expected);
            if !intact {
                return partial(&buffer, begin, at, base_offset, expected);
            }
            at += size;
            expected = header.next_offset();
        }
        let bytes = Bytes::from(buffer).slice(begin..at);
        return Ok(ReadBatches { bytes, base_offset, next_offset: expected });
    }
}

/// Returns the intact batches before a damaged one. The damage is reported by the read that begins there.
fn partial(
    buffer: &[u8],
    begin: usize,
    at: usize,
    base_offset: Offset,
    next_offset: Offset,
) -> Result<ReadBatches, StorageFault> {
    if at == begin {
        return Err(StorageFault::Damaged(next_offset));
    }
    let bytes = Bytes::copy_from_slice(&buffer[begin..at]);
    Ok(ReadBatches { bytes, base_offset, next_offset })
}

/// Finds the end of the intact batches in a file that is shorter than its segment.
fn find_end(plan: &ReadPlan<'_>, position: u64, expected: Offset) -> Result<(), StorageFault> {
    let mut offset = expected;
    let mut scanner = Scanner::new(&*plan.file, position, plan.segment.bytes, expected, true);
    while let Some(next) = scanner.next_batch().map_err(|error| StorageFault::Unreadable(offset, error))? {
        match next {
            Ok((_, header)) => offset = header.next_offset(),
            Err(_) => return Err(StorageFault::Damaged(offset)),
        }
    }
    Ok(())
}

impl LogState {
    pub(super) fn check_readable(&self, from: Offset) -> Result<(), ReadError> {
        if self.status == LogStatus::Deleted {
            return Err(ReadError::Deleted);
        }
        if let Some(from) = self.lost_end_mark {
            return Err(ReadError::Damaged { from });
        }
        if from < self.start || from > self.end {
            return Err(ReadError::OutOfRange { log_start: self.start, log_end: self.end });
        }
        Ok(())
    }

    /// Checks that `offset` is in no damaged range.
    pub(crate) fn check_intact(&self, offset: Offset) -> Result<(), ReadError> {
        let range = self.damaged_ranges().into_iter().find(|range| range.contains(&offset));
        range.map_or(Ok(()), |range| Err(ReadError::DamagedRange { from: range.start, to: range.end }))
    }

    fn lists(&self, segment: &Segment) -> bool {
        self.segments.iter().any(|listed| listed.number == segment.number)
    }

    /// Returns the segment that holds `offset`.
    pub(crate) fn segment_of(&self, offset: Offset) -> Option<Segment> {
        let at = self.segments.partition_point(|segment| segment.end <= offset);
        self.segments.get(at).copied().filter(|segment| segment.base <= offset)
    }

    /// Returns the cached batches for a read, if the first of them is in memory.
    fn cached(&self, request: &ReadRequest) -> Option<Vec<CachedBatch>> {
        let mut taken = 0;
        let mut chosen = Vec::new();
        for batch in self.cache.batches_from(request.from)? {
            if !request.takes(taken, batch.bytes.len(), batch.end) {
                break;
            }
            taken += batch.bytes.len();
            chosen.push(batch.clone());
        }
        Some(chosen)
    }
}
