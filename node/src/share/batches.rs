//! The batches that queues have read lately. Many fetches take their records from one batch, which is then
//! read and decompressed once.

use crate::context::Context;
use crate::error::ServeError;
use crate::partition::Fetched;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use strandline_record::{
    BatchBuilder, BatchHeader, BatchIter, Compression, DecodeLimits, LeaderEpoch, Offset, Record, RecordIter,
    TopicPartition, decode_verified_batch,
};

/// Size of a node's cache. One larger batch may exceed it.
const CACHE_BYTES: usize = 16 << 20;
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
    memory: usize,
}

impl Batch {
    /// Whether compaction has removed some records, but not all.
    pub fn has_gaps(&self) -> bool {
        (1..=self.header.last_offset_delta()).contains(&self.header.count())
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

    fn decoded(&self, max_decompressed_bytes: usize) -> Option<Batch> {
        let decoded =
            decode_verified_batch(self.bytes.clone(), DecodeLimits { max_decompressed_bytes }).ok()?;
        let (mut rest, mut index) = (decoded.iter(), Vec::new());
        for number in 0..self.header.count() as usize {
            let place = (number % INDEX_STEP == 0).then(|| rest.clone());
            let offset = rest.next()?.ok()?.offset;
            index.extend(place.map(|place| (offset, place)));
        }
        let copied = if self.header.compression() == Compression::None { 0 } else { decoded.records_bytes() };
        let memory = self.memory + copied + size_of_val(&*index);
        Some(Batch { index: Some(index), memory, ..self.clone() })
    }
}

/// A log as some queues see it. Its visible batches never change, except that compaction removes records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct View {
    pub tp: TopicPartition,
    pub epoch: LeaderEpoch,
    pub is_committed: bool,
}

#[derive(Debug, Default)]
pub(super) struct BatchCache(Mutex<Cached>);

#[derive(Debug, Default)]
struct Cached {
    /// By last offset.
    batches: BTreeMap<(View, Offset), Arc<Batch>>,
    oldest_first: VecDeque<(View, Offset)>,
    memory: usize,
}

impl BatchCache {
    pub fn get(&self, view: View, offset: Offset) -> Option<Arc<Batch>> {
        let cached = self.0.lock();
        let ((found, _), batch) = cached.batches.range((view, offset)..).next()?;
        (*found == view && batch.header.base_offset() <= offset).then(|| batch.clone())
    }

    /// Keeps the batches of a read, and returns the first.
    pub fn add(&self, view: View, fetched: &Fetched) -> Option<Arc<Batch>> {
        let mut first = None;
        for (header, bytes) in BatchIter::new(&fetched.batches).flatten() {
            let producer = header.producer().filter(|_| header.is_transactional()).map(|stamp| stamp.id);
            let is_aborted = fetched.aborted.iter().any(|it| {
                Some(it.producer) == producer
                    && (it.first_offset..it.marker_offset).contains(&header.base_offset())
            });
            // A copy, because the buffer of the read may be much larger.
            let (memory, bytes) = (ENTRY_BYTES + bytes.len(), Bytes::copy_from_slice(bytes));
            let is_hidden = header.is_control() || is_aborted;
            let batch = self.insert(view, Batch { header, is_hidden, bytes, index: None, memory });
            first.get_or_insert(batch);
        }
        first
    }

    /// Returns the batch with its records decoded.
    pub async fn decode(
        &self,
        context: &Context,
        view: View,
        batch: Arc<Batch>,
    ) -> Result<Arc<Batch>, ServeError> {
        if batch.index.is_some() || batch.is_hidden || batch.header.count() == 0 {
            return Ok(batch);
        }
        if batch.bytes.len() <= INLINE_BYTES
            && let Some(decoded) = batch.decoded(INLINE_BYTES)
        {
            return Ok(self.insert(view, decoded));
        }
        let decoded = context.reads.run(move || {
            batch
                .decoded(DECODED_BYTES_MAX)
                .unwrap_or_else(|| Batch { index: Some(Vec::new()), ..(*batch).clone() })
        });
        Ok(self.insert(view, decoded.await.ok_or(ServeError::ShuttingDown)?))
    }

    pub fn clear(&self) {
        *self.0.lock() = Cached::default();
    }

    fn insert(&self, view: View, batch: Batch) -> Arc<Batch> {
        let (key, batch) = ((view, batch.header.last_offset()), Arc::new(batch));
        let cached = &mut *self.0.lock();
        cached.memory += batch.memory;
        match cached.batches.insert(key, batch.clone()) {
            Some(replaced) => cached.memory -= replaced.memory,
            None => cached.oldest_first.push_back(key),
        }
        while cached.memory > CACHE_BYTES.max(batch.memory)
            && let Some(oldest) = cached.oldest_first.pop_front()
        {
            if oldest == key {
                cached.oldest_first.push_back(key);
            } else if let Some(evicted) = cached.batches.remove(&oldest) {
                cached.memory -= evicted.memory;
            }
        }
        batch
    }
}
