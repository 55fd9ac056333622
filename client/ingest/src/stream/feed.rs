//! Reads the log for all streams of a gateway, up to the offsets of the store.
//!
//! The offsets are sampled at a fixed interval, and pages end at them. So streams that keep up ask for the same pages,
//! and each page is fetched, parsed and looked up in the store once, however many streams there are.

use crate::pipeline::{Ingest, Stage};
use crate::record::EVENTS;
use crate::store::{EventLookup, Source, Status, Store, StoredEvent, Verdict, Write};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use strandline_client::{ConsumerRecord, ErrorCode, ErrorKind, OffsetSpec, ReadOptions, TopicPartition};
use tokio::sync::OnceCell;
use tokio::time::Instant;

/// Interval between samples of the store's offsets.
pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between lookups of the topic, which may gain partitions or be created again.
const TOPIC_INTERVAL: Duration = Duration::from_secs(1);
/// Deadline for a request to the cluster. A partition without a leader delays the others by this much.
pub(super) const CLUSTER_TIMEOUT: Duration = Duration::from_secs(3);
/// Limits of one page.
const PAGE: ReadOptions = ReadOptions { max_records: 1_000, max_bytes: 256 << 10, max_wait: Duration::ZERO };
/// Limits of the pages that are kept for other streams. The age also limits the effect of a truncated log.
const MAX_PAGES: usize = 512;
const MAX_PAGES_BYTES: usize = 16 << 20;
const MAX_PAGE_AGE: Duration = Duration::from_secs(2);

/// The topic of events, and the store's next offset in each of its partitions.
#[derive(Clone, Debug)]
pub(super) struct OffsetSample {
    pub(super) topic_id: [u8; 16],
    pub(super) ends: Vec<i64>,
}

/// Consecutive records of one partition that the store has processed.
pub(super) struct Page {
    pub(super) source: Source,
    pub(super) offsets: Range<i64>,
    pub(super) entries: Vec<Entry>,
    bytes: usize,
    /// Held while the store is asked about entries.
    deciding: tokio::sync::Mutex<()>,
}

/// One record of a page.
pub(super) struct Entry {
    pub(super) write: Write,
    pub(super) epoch: i32,
    /// Whether the event was counted by this record. The store is asked only if a stream wants the event.
    pub(super) is_counted: OnceLock<bool>,
}

/// Why a page was not read.
pub(super) enum PageError {
    /// The log now starts at this later offset.
    Deleted(i64),
    /// Another attempt may work.
    Failed(String),
}

fn failed(error: impl ToString) -> PageError {
    PageError::Failed(error.to_string())
}

/// A page that has been read, or is being read.
struct CachedPage {
    source: Source,
    from: i64,
    since: Instant,
    page: Arc<OnceCell<Arc<Page>>>,
}

#[derive(Default)]
struct SampleCache {
    last: Option<OffsetSample>,
    taken: Option<Instant>,
    topic_seen: Option<Instant>,
}

/// The part of reading that streams share.
#[derive(Default)]
pub(super) struct Feed {
    samples: tokio::sync::Mutex<SampleCache>,
    /// The oldest first.
    pages: Mutex<VecDeque<CachedPage>>,
}

fn open_store(ingest: &Ingest) -> Option<Arc<dyn Store>> {
    match ingest.stage() {
        Stage::Open(store) => Some(store),
        _ => None,
    }
}

impl OffsetSample {
    /// Looks up the topic; `None` if it does not exist. The offsets are all 0.
    pub(super) async fn of_topic(ingest: &Ingest) -> Result<Option<OffsetSample>, String> {
        let admin = ingest.client.admin();
        match tokio::time::timeout(CLUSTER_TIMEOUT, admin.describe_topic(EVENTS)).await {
            Ok(Ok(topic)) => Ok(Some(OffsetSample {
                topic_id: *topic.id.0.as_bytes(),
                ends: vec![0; topic.partitions.len()],
            })),
            Ok(Err(error)) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => Ok(None),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err(format!("the cluster did not respond within {CLUSTER_TIMEOUT:?}")),
        }
    }

    pub(super) fn source(&self, partition: usize) -> Source {
        Source { topic_id: self.topic_id, partition: partition as i32 }
    }
}

impl Feed {
    /// The latest sample, if it knows the topic as it was at `since` or later. An older one could lead a stream back
    /// to a deleted topic.
    pub(super) async fn sample(&self, ingest: &Ingest, since: Instant) -> Option<OffsetSample> {
        let store = open_store(ingest)?;
        let mut samples = self.samples.lock().await;
        let now = Instant::now();
        if samples.topic_seen.is_none_or(|seen| seen < since || now >= seen + TOPIC_INTERVAL) {
            match OffsetSample::of_topic(ingest).await {
                Ok(found) => *samples = SampleCache { last: found, taken: None, topic_seen: Some(now) },
                Err(error) => {
                    tracing::debug!(error, "event streams could not look up their topic");
                    *samples = SampleCache { topic_seen: Some(Instant::now()), ..SampleCache::default() };
                }
            }
        }
        if samples.taken.is_none_or(|taken| now >= taken + SAMPLE_INTERVAL) {
            if store.shared()
                && let Err(error) = ingest.progress.refresh(&*store).await
            {
                tracing::debug!(%error, "event streams could not read the offsets of the store");
            }
            let known = ingest.progress.known();
            if let Some(OffsetSample { topic_id, ends }) = &mut samples.last {
                for (partition, end) in (0..).zip(ends) {
                    *end = known.get(&(*topic_id, partition)).copied().unwrap_or(0);
                }
            }
            samples.taken = Some(Instant::now());
        }
        samples.last.clone()
    }

    /// A page that covers the first of `offsets`, all of which the store has processed.
    pub(super) async fn page(
        &self,
        ingest: &Ingest,
        source: Source,
        offsets: Range<i64>,
    ) -> Result<Arc<Page>, PageError> {
        let cell = self.cell(source, offsets.start);
        let page = cell.get_or_try_init(|| Page::read(ingest, source, offsets));
        let page = tokio::time::timeout(CLUSTER_TIMEOUT, page).await.map_err(failed)?;
        page.cloned()
    }

    fn cell(&self, source: Source, from: i64) -> Arc<OnceCell<Arc<Page>>> {
        let mut pages = self.pages.lock();
        let bytes_of = |cached: &CachedPage| cached.page.get().map_or(0, |page| page.bytes);
        let mut bytes: usize = pages.iter().map(bytes_of).sum();
        while let Some(oldest) = pages.front()
            && (pages.len() >= MAX_PAGES || bytes > MAX_PAGES_BYTES || oldest.since.elapsed() > MAX_PAGE_AGE)
        {
            bytes = bytes.saturating_sub(bytes_of(oldest));
            pages.pop_front();
        }
        let covers = |cached: &CachedPage| {
            cached.page.get().map_or(cached.from == from, |page| page.offsets.contains(&from))
        };
        if let Some(cached) = pages.iter().rev().find(|cached| cached.source == source && covers(cached)) {
            return cached.page.clone();
        }
        let page = Arc::new(OnceCell::new());
        pages.push_back(CachedPage { source, from, since: Instant::now(), page: page.clone() });
        page
    }

    /// Frees the pages, when no stream is left.
    pub(super) fn forget_pages(&self) {
        self.pages.lock().clear();
    }
}

impl Page {
    async fn read(ingest: &Ingest, source: Source, offsets: Range<i64>) -> Result<Arc<Page>, PageError> {
        let partition = TopicPartition::new(EVENTS, source.partition);
        let read = ingest.client.read(&partition, OffsetSpec::Offset(offsets.start), PAGE).await;
        // The client reads by name.
        if ingest.client.known_topic(EVENTS).is_none_or(|topic| *topic.id.0.as_bytes() != source.topic_id) {
            return Err(failed("the topic has changed"));
        }
        let read = read.map_err(|error| match error.kind() {
            ErrorKind::OffsetOutOfRange { log_start_offset, .. } if *log_start_offset > offsets.start => {
                PageError::Deleted(*log_start_offset)
            }
            _ => failed(error),
        })?;
        let offsets = offsets.start..offsets.end.min(read.next_offset);
        if offsets.is_empty() {
            return Err(failed("the leader does not serve the record yet"));
        }
        let records = read.records.iter().take_while(|record| record.offset < offsets.end);
        let records: Vec<_> = records.map(|record| (source, record)).collect();
        let writes = ingest.writes_of(&records).await.map_err(failed)?;
        let size = |write: &Write| size_of::<Entry>() + write.original.as_ref().map_or(0, String::len);
        let bytes = writes.iter().map(size).sum();
        let removals = ingest.cluster_rules.known_removals();
        let entry = |(write, (_, record)): (Write, &(Source, &ConsumerRecord))| {
            let is_as_written = ingest.progress.is_as_written(source, write.offset);
            let is_counted = if removals.cover_write(EVENTS, source, &write) {
                OnceLock::from(false)
            } else if is_as_written {
                OnceLock::from(true)
            } else {
                OnceLock::new()
            };
            Entry { write, epoch: record.leader_epoch, is_counted }
        };
        let entries = writes.into_iter().zip(&records).map(entry).collect();
        Ok(Arc::new(Page { source, offsets, entries, bytes, deciding: tokio::sync::Mutex::default() }))
    }

    /// Sets [`Entry::is_counted`] in entries of this page.
    pub(super) async fn decide(&self, ingest: &Ingest, entries: &[&Entry]) -> Result<(), PageError> {
        let _alone = self.deciding.lock().await;
        let open: Vec<&Entry> =
            entries.iter().copied().filter(|entry| entry.is_counted.get().is_none()).collect();
        if open.is_empty() {
            return Ok(());
        }
        let store = open_store(ingest).ok_or_else(|| failed("the store is not open"))?;
        let lookups: BTreeMap<_, _> =
            open.iter().map(|entry| (entry.write.id, lookup(&entry.write))).collect();
        let mut rows = store.get(lookups.values().cloned().collect()).await.map_err(failed)?;
        if rows.len() < lookups.len() {
            // A store that was emptied has no rows until it is rebuilt. Otherwise it has refused the event for good.
            let next = store.offsets().await.map_err(failed)?.get(&self.source).copied().unwrap_or(0);
            if next < self.offsets.end {
                return Err(failed("the store is being rebuilt"));
            }
            rows = store.get(lookups.into_values().collect()).await.map_err(failed)?;
        }
        for entry in open {
            let row = rows.get(&entry.write.id);
            entry
                .is_counted
                .get_or_init(|| row.is_some_and(|row| is_counted_by(row, self.source, &entry.write)));
        }
        Ok(())
    }
}

fn lookup(write: &Write) -> EventLookup {
    let time_ms = match &write.verdict {
        Verdict::Processed(event) if !write.undated => Some(event.time_ms),
        _ => None,
    };
    EventLookup { tenant: write.tenant.clone(), id: write.id, time_ms }
}

/// Whether this record is the one that the store has counted. The row of a redriven event names the redrive.
fn is_counted_by(row: &StoredEvent, source: Source, write: &Write) -> bool {
    row.status == Status::Processed
        && (row.topic.as_str(), row.partition, row.offset) == (EVENTS, source.partition, write.offset)
        // A topic that was created again has the same offsets again.
        && (write.redriven || row.received_ms == write.received_ms)
}
