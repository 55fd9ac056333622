//! The batches that queues have read lately. Many fetches take their records from one batch, which is then
//! read and decompressed once.
//!
//! Delayed records leave a batch one by one, over a longer time than it stays here. So the cache also keeps
//! an *extract* of such a batch: a copy of the records that are due next.
//!
//! A worker that gets less than a quarter of a batch gets a thinned copy, so that a single job does not cost a whole
//! batch. A batch stays for at most a minute, and an extract without a time limit. The extracts cover about 50 MB of
//! waiting records for each node. Beyond that, and in batches of fewer than eight records, a record may still cost a
//! read.

use crate::context::Context;
use crate::error::ServeError;
use crate::partition::Fetched;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use strandline_metadata::share::Due;
use strandline_record::{
    BatchBuilder, BatchHeader, BatchIter, Compression, DecodeLimits, LeaderEpoch, Offset, Record, RecordIter,
    TopicPartition, decode_verified_batch, deliver_at,
};

/// Size of a node's cache. One larger batch may exceed it.
const CACHE_BYTES: usize = 16 << 20;
/// The part of it that extracts may take, and the size of the largest one.
const EXTRACTS_BYTES: usize = 10 << 20;
const EXTRACT_BYTES_MAX: usize = 1 << 20;
/// An extract has one in so many records of its batch, which is then read about as many times.
const EXTRACT_RATIO: usize = 8;
/// A batch whose times are closer together needs no extract.
const EXTRACT_SPAN_MS: i64 = 250;
/// Memory of an entry besides its records.
const ENTRY_BYTES: usize = 512;
/// Records between two entries of a batch's index.
const INDEX_STEP: usize = 32;
/// Larger batches are decoded on a reader thread.
const INLINE_BYTES: usize = 256 << 10;
/// The largest batch that a log accepts, after decompression.
const DECODED_BYTES_MAX: usize = 256 << 20;

/// One batch of a log.
#[derive(Clone, Debug)]
pub(super) struct Batch {
    pub header: BatchHeader,
    /// Whether it is a marker or, for a reader of committed records, aborted.
    pub is_hidden: bool,
    bytes: Bytes,
    /// Places from which to read the records, by offset. `None` until it is decoded; empty if that failed.
    index: Option<Vec<(Offset, RecordIter)>>,
    /// The ascending offsets of an extract, which are so few that each delivery is thinned. Otherwise empty.
    extracted: Vec<Offset>,
    memory: usize,
}

impl Batch {
    /// Whether compaction has removed some records, but not all.
    pub fn has_gaps(&self) -> bool {
        (1..=self.header.last_offset_delta()).contains(&self.header.count())
    }

    /// Counts those of some offsets, in the batch or just before it, whose records were removed.
    pub fn gaps(&self, offsets: std::ops::Range<Offset>) -> u64 {
        let kept = if self.header.count() == 0 || self.has_gaps() && !self.is_hidden {
            self.records(offsets.start).take_while(|record| record.offset < offsets.end).count() as i64
        } else {
            (offsets.end.0 - offsets.start.max(self.header.base_offset()).0).max(0)
        };
        (offsets.end.0 - offsets.start.0 - kept).max(0).unsigned_abs()
    }

    /// Whether the records are known to be unreadable. Workers get such a batch as it is, and reject it.
    pub fn is_unreadable(&self) -> bool {
        self.index.as_ref().is_some_and(Vec::is_empty)
    }

    /// Iterates over the records that a worker gets, from an offset on. They have no content unless the batch
    /// is decoded, as one with gaps must be.
    pub fn records(&self, from: Offset) -> Box<dyn Iterator<Item = Record> + Send> {
        if self.is_hidden || self.header.count() == 0 {
            return Box::new(std::iter::empty());
        }
        let index = self.index.as_deref().unwrap_or_default();
        match index.get(index.partition_point(|(offset, _)| *offset <= from).saturating_sub(1)) {
            Some((_, rest)) => {
                Box::new(rest.clone().flatten().skip_while(move |record| record.offset < from))
            }
            None => {
                let timestamp_ms = self.header.max_timestamp();
                let offsets =
                    (from.max(self.header.base_offset()).0..self.header.next_offset().0).map(Offset);
                Box::new(offsets.map(move |offset| Record { offset, timestamp_ms, ..Record::default() }))
            }
        }
    }

    pub fn record(&self, offset: Offset) -> Option<Record> {
        self.records(offset).next().filter(|record| record.offset == offset)
    }

    pub fn has(&self, offset: Offset) -> bool {
        if self.has_gaps() {
            return self.record(offset).is_some();
        }
        !self.is_hidden && self.header.count() > 0 && offset >= self.header.base_offset()
    }

    /// Whether a worker that gets so many records should get a copy without the others.
    pub fn is_thinned_for(&self, records: usize) -> bool {
        records * 4 < self.header.count() as usize
    }

    /// Returns a batch with at least these ascending offsets.
    pub fn bytes_for(&self, offsets: &[Offset]) -> Bytes {
        if !self.is_thinned_for(offsets.len()) || self.index.as_ref().is_none_or(Vec::is_empty) {
            return self.bytes.clone();
        }
        let mut builder = BatchBuilder::rewrite(&self.header).compress_only_if_smaller();
        for run in offsets.chunk_by(|one, next| one.plus(1) == *next) {
            self.records(run[0]).take(run.len()).for_each(|record| builder.append_record(&record));
        }
        builder.build()
    }

    fn new(header: BatchHeader, is_hidden: bool, bytes: &[u8]) -> Batch {
        // A copy, because the buffer may be much larger.
        let memory = ENTRY_BYTES + bytes.len();
        let bytes = Bytes::copy_from_slice(bytes);
        Batch { header, is_hidden, bytes, index: None, extracted: Vec::new(), memory }
    }

    /// Returns the batch with its index, and passes each record to `visit`.
    fn indexed(&self, max_decompressed_bytes: usize, visit: &mut dyn FnMut(Record)) -> Option<Batch> {
        let decoded =
            decode_verified_batch(self.bytes.clone(), DecodeLimits { max_decompressed_bytes }).ok()?;
        let header = decoded.header();
        let mut rest = decoded.iter();
        let mut index = Vec::new();
        for number in 0..header.count() as usize {
            let place = (number % INDEX_STEP == 0).then(|| rest.clone());
            let record = rest.next()?.ok()?;
            index.extend(place.map(|place| (record.offset, place)));
            visit(record);
        }
        index.shrink_to_fit();
        let copied = if header.compression() == Compression::None { 0 } else { decoded.records_bytes() };
        let memory = self.memory + copied + size_of_val(&*index) + size_of_val(&*self.extracted);
        Some(Batch { index: Some(index), memory, ..self.clone() })
    }

    /// Returns the batch with its index, and an extract of the records that are due next after `after`.
    fn decoded(&self, max_decompressed_bytes: usize, after: Option<Due>) -> Option<(Batch, Option<Batch>)> {
        let most =
            (self.header.count() as usize / EXTRACT_RATIO).min(EXTRACT_BYTES_MAX / size_of::<Record>());
        let mut next = BTreeMap::<Due, Record>::new();
        let mut first_ms = i64::MAX;
        let mut last_ms = i64::MIN;
        let whole = self.indexed(max_decompressed_bytes, &mut |record| {
            let Some(time_ms) = after.and_then(|_| deliver_at(&record).ok()?) else { return };
            (first_ms, last_ms) = (first_ms.min(time_ms), last_ms.max(time_ms));
            let due = Due { time_ms, offset: record.offset };
            let is_next = next.len() < most || next.last_key_value().is_some_and(|(last, _)| due < *last);
            if is_next && Some(due) > after {
                next.insert(due, record);
                if next.len() > most {
                    next.pop_last();
                }
            }
        })?;
        let is_useful = !next.is_empty() && last_ms.saturating_sub(first_ms) >= EXTRACT_SPAN_MS;
        Some((whole, if is_useful { self.extract(next.into_values().collect()) } else { None }))
    }

    fn extract(&self, mut records: Vec<Record>) -> Option<Batch> {
        records.sort_unstable_by_key(|record| record.offset);
        let mut builder = BatchBuilder::default();
        builder.set_base_offset(self.header.base_offset());
        for record in &records {
            builder.append_record(record);
            if builder.estimated_bytes() > EXTRACT_BYTES_MAX {
                return None;
            }
        }
        let extracted = records.iter().map(|record| record.offset).collect();
        let extract = Batch { extracted, ..Batch::new(self.header, false, &builder.build()) };
        extract.indexed(EXTRACT_BYTES_MAX, &mut drop)
    }
}

/// A log as some queues see it. Its visible batches never change, except that compaction removes records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LogView {
    pub tp: TopicPartition,
    pub epoch: LeaderEpoch,
    pub is_committed: bool,
}

#[derive(Debug, Default)]
pub(super) struct BatchCache {
    whole: Mutex<CachedBatches>,
    extracts: Mutex<CachedBatches>,
}

#[derive(Debug, Default)]
struct CachedBatches {
    /// By last offset.
    batches: BTreeMap<(LogView, Offset), Arc<Batch>>,
    oldest_first: VecDeque<(LogView, Offset)>,
    memory: usize,
}

impl BatchCache {
    pub fn get(&self, view: LogView, offset: Offset) -> Option<Arc<Batch>> {
        self.whole.lock().get(view, offset)
    }

    /// Returns the extract for the first of some ascending offsets, if it has all of them that its batch has.
    pub fn extract(&self, view: LogView, offsets: &[Offset]) -> Option<Arc<Batch>> {
        let extract = self.extracts.lock().get(view, *offsets.first()?)?;
        let end = extract.header.next_offset();
        let mut within = offsets.iter().take_while(|offset| **offset < end);
        within.all(|offset| extract.extracted.binary_search(offset).is_ok()).then_some(extract)
    }

    /// Keeps the batches of a read, and returns the first.
    pub fn add(&self, view: LogView, fetched: &Fetched) -> Option<Arc<Batch>> {
        let mut first = None;
        for (header, bytes) in BatchIter::new(&fetched.batches).flatten() {
            let producer = header.producer().filter(|_| header.is_transactional()).map(|stamp| stamp.id);
            let is_aborted = fetched.aborted.iter().any(|it| {
                Some(it.producer) == producer
                    && (it.first_offset..it.marker_offset).contains(&header.base_offset())
            });
            let is_hidden = header.is_control() || is_aborted;
            let batch = self.insert(view, Batch::new(header, is_hidden, bytes));
            first.get_or_insert(batch);
        }
        first
    }

    /// Returns the batch with its records decoded. `due` is the reader's cursor, if the topic has delays.
    pub async fn decode(
        &self,
        context: &Context,
        view: LogView,
        batch: Arc<Batch>,
        due: Option<Due>,
    ) -> Result<Arc<Batch>, ServeError> {
        if batch.index.is_some() || batch.is_hidden || batch.header.count() == 0 {
            return Ok(batch);
        }
        if batch.bytes.len() <= INLINE_BYTES
            && let Some(decoded) = batch.decoded(INLINE_BYTES, due)
        {
            return Ok(self.insert_decoded(view, decoded));
        }
        let decoded = context.reads.run(move || {
            batch
                .decoded(DECODED_BYTES_MAX, due)
                .unwrap_or_else(|| (Batch { index: Some(Vec::new()), ..(*batch).clone() }, None))
        });
        Ok(self.insert_decoded(view, decoded.await.ok_or(ServeError::ShuttingDown)?))
    }

    /// Frees all but the extracts, whose records may be due much later. A batch that is still needed is read again.
    pub fn clear_whole_batches(&self) {
        *self.whole.lock() = CachedBatches::default();
    }

    pub fn clear(&self) {
        self.clear_whole_batches();
        *self.extracts.lock() = CachedBatches::default();
    }

    fn insert_decoded(&self, view: LogView, (whole, extract): (Batch, Option<Batch>)) -> Arc<Batch> {
        if let Some(extract) = extract {
            self.extracts.lock().insert(view, extract, EXTRACTS_BYTES);
        }
        self.insert(view, whole)
    }

    fn insert(&self, view: LogView, batch: Batch) -> Arc<Batch> {
        let room = CACHE_BYTES - self.extracts.lock().memory;
        self.whole.lock().insert(view, batch, room)
    }
}

impl CachedBatches {
    fn get(&self, view: LogView, offset: Offset) -> Option<Arc<Batch>> {
        let ((found, _), batch) = self.batches.range((view, offset)..).next()?;
        (*found == view && batch.header.base_offset() <= offset).then(|| batch.clone())
    }

    fn insert(&mut self, view: LogView, batch: Batch, room: usize) -> Arc<Batch> {
        let key = (view, batch.header.last_offset());
        let batch = Arc::new(batch);
        self.memory += batch.memory;
        match self.batches.insert(key, batch.clone()) {
            Some(replaced) => self.memory -= replaced.memory,
            None => self.oldest_first.push_back(key),
        }
        while self.memory > room.max(batch.memory)
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            if oldest == key {
                self.oldest_first.push_back(key);
            } else if let Some(evicted) = self.batches.remove(&oldest) {
                self.memory -= evicted.memory;
            }
        }
        batch
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_record::{PartitionId, RecordHeader, TopicId};

    #[test]
    fn a_batch_of_shuffled_times_is_decoded_eight_times_and_its_extracts_deliver_the_same_bytes() {
        let due = |n: i64| Due { time_ms: 1_800_000_000_000 + n * 37 % 400 * 100, offset: Offset(70 + n) };
        let mut builder = BatchBuilder::new(Compression::Lz4);
        builder.set_base_offset(Offset(70)).set_leader_epoch(LeaderEpoch(3));
        for n in 0..400 {
            let header = RecordHeader::new("deliver-at", Some(due(n).time_ms.to_string().into()));
            builder.append(n, None, Some(n.to_string().as_bytes()), &[header]);
        }
        let bytes = builder.build();
        let stored = Batch::new(BatchHeader::parse(&bytes).unwrap(), false, &bytes);
        let whole = stored.decoded(INLINE_BYTES, None).unwrap().0;
        let tp = TopicPartition { topic: TopicId(uuid::Uuid::nil()), partition: PartitionId(0) };
        let view = LogView { tp, epoch: LeaderEpoch(3), is_committed: false };
        let cache = BatchCache::default();
        let mut decodes = 0;
        for due in (0..400).map(due).collect::<std::collections::BTreeSet<_>>() {
            let batch = cache.extract(view, &[due.offset, Offset(470)]).unwrap_or_else(|| {
                decodes += 1;
                cache.insert_decoded(view, stored.decoded(INLINE_BYTES, Some(due)).unwrap())
            });
            assert_eq!(batch.bytes_for(&[due.offset]), whole.bytes_for(&[due.offset]));
            let mut all = cache.extracts.lock().get(view, due.offset).unwrap().extracted.clone();
            assert_eq!(cache.extract(view, &all).unwrap().bytes_for(&all), whole.bytes_for(&all));
            all.insert(1, all[0].plus(1));
            assert!(cache.extract(view, &all).is_none() || all[1] == all[2], "it lacks a record");
        }
        assert_eq!(decodes, EXTRACT_RATIO);
    }

    #[test]
    fn extracts_outlive_their_batches() {
        let mut builder = BatchBuilder::default();
        builder.append(0, None, Some(b"job"), &[]);
        let bytes = builder.build();
        let whole = Batch::new(BatchHeader::parse(&bytes).unwrap(), false, &bytes);
        let extract = Batch { extracted: vec![Offset(0)], ..whole.clone() };
        let tp = TopicPartition { topic: TopicId(uuid::Uuid::nil()), partition: PartitionId(0) };
        let view = LogView { tp, epoch: LeaderEpoch(0), is_committed: false };
        let cache = BatchCache::default();
        cache.insert_decoded(view, (whole, Some(extract)));
        assert!(cache.get(view, Offset(0)).is_some());

        cache.clear_whole_batches();
        assert!(cache.get(view, Offset(0)).is_none());
        assert!(cache.extract(view, &[Offset(0)]).is_some());
    }
}
