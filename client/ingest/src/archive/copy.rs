//! Copies the records that are due from the log to the archive, one chunk at a time.
//!
//! A chunk also takes the records that become due within a day, so that a partition with few events gets only one
//! chunk a day.

use super::ArchiveError::{self, Unavailable};
use super::catalog::{Entry, MAX_FILES};
use super::files::Attempt;
use super::manifest::{Chunk, Span};
use super::row::{REMOVED, Row};
use super::worker::run_on_thread;
use crate::pipeline::Ingest;
use crate::store::{EventLookup, Source, Store, Verdict, Write};
use std::collections::{BTreeMap, BTreeSet};
use strandline_client::{Client, ConsumerRecord, ErrorKind, OffsetSpec, ReadOptions, TopicPartition};

/// Limits of a chunk. The bytes may be exceeded by one record, the tenants by one slice.
const MAX_RECORDS: usize = 50_000;
const MAX_BYTES: usize = 16 << 20;
const MAX_TENANTS: usize = 2_000;
/// Number of records that are worth a chunk even if the last one is recent.
const WORTHWHILE_RECORDS: i64 = 10_000;
/// Number of records that are converted between two pauses for other tasks.
pub(super) const SLICE: usize = 500;
/// Longest time by which a record is archived before it is due.
const MAX_LEAD_MS: i64 = 86_400_000;
/// A timestamp that is further in the future is wrong, and must not hold up the records behind it.
const MAX_SKEW_MS: i64 = 3_600_000;

/// Decides which records are archived now. A chunk is written when its first record is due, and includes those that
/// will be due soon: a partition with few events gets one chunk a day.
#[derive(Clone, Copy, Debug)]
pub(super) struct Schedule {
    pub(super) wall_ms: i64,
    /// Shortest period of any tenant.
    pub(super) period_ms: i64,
}

impl Schedule {
    fn lead_ms(self) -> i64 {
        (self.period_ms / 2).min(MAX_LEAD_MS)
    }

    /// Whether a record with this timestamp belongs into the chunk.
    pub(super) fn takes(self, timestamp_ms: i64, is_first: bool) -> bool {
        let lead_ms = if is_first { 0 } else { self.lead_ms() };
        timestamp_ms < self.wall_ms - self.period_ms + lead_ms || timestamp_ms > self.wall_ms + MAX_SKEW_MS
    }

    /// Whether to wait for more records. Other programs may write old timestamps, which are due at once.
    pub(super) fn waits(self, last: Option<&Chunk>, unarchived: i64) -> bool {
        let is_recent =
            |last: &Chunk| self.wall_ms.abs_diff(last.archived_ms) < self.lead_ms().unsigned_abs();
        unarchived <= 0 || (unarchived < WORTHWHILE_RECORDS && last.is_some_and(is_recent))
    }
}

/// The log of one source.
pub(super) struct Log<'a> {
    pub(super) client: &'a Client,
    pub(super) partition: TopicPartition,
    pub(super) source: Source,
}

impl Log<'_> {
    /// The log start offset.
    pub(super) async fn start(&self) -> Result<i64, ArchiveError> {
        let listed =
            self.client.admin().list_offsets([(self.partition.clone(), OffsetSpec::Earliest)]).await?;
        Ok(listed.values().find_map(|listed| listed.offset).unwrap_or(0))
    }

    /// Checks that the offsets in the archive mean the same in the log, and returns the log start offset. They do not
    /// if the topic was created again, or if an unclean election has replaced archived records.
    pub(super) async fn check(&self, last: Option<&Chunk>) -> Result<i64, ArchiveError> {
        let start = self.start().await?;
        if let Some(Chunk { span, .. }) = last.filter(|last| start < last.span.next) {
            let one = ReadOptions { max_records: 1, max_bytes: 1 << 12, ..ReadOptions::default() };
            let found = match self.client.read(&self.partition, OffsetSpec::Offset(span.next - 1), one).await
            {
                Ok(page) => page.records.first().map(|record| (record.offset + 1, record.leader_epoch)),
                Err(error) => match error.kind() {
                    // Another gateway has just trimmed the log.
                    ErrorKind::OffsetOutOfRange { log_start_offset, .. }
                        if *log_start_offset >= span.next =>
                    {
                        Some((span.next, span.epoch))
                    }
                    ErrorKind::OffsetOutOfRange { .. } => None,
                    _ => return Err(error.into()),
                },
            };
            if found != Some((span.next, span.epoch)) {
                return Err(Unavailable(format!(
                    "the log was truncated below offset {}, up to which it is archived; nothing more is archived \
                     or dropped here",
                    span.next
                )));
            }
        }
        let topic = self.client.admin().describe_topic(&self.partition.topic).await?;
        match *topic.id.0.as_bytes() == self.source.topic_id {
            true => Ok(start),
            false => Err(Unavailable("the topic was created again".into())),
        }
    }

    /// The records of the next chunk, from offset `from` and before `end`.
    async fn due(
        &self,
        from: i64,
        end: i64,
        schedule: Schedule,
    ) -> Result<Vec<ConsumerRecord>, ArchiveError> {
        let mut records = Vec::new();
        let mut bytes = 0;
        let mut next = from;
        let options = ReadOptions { max_records: MAX_RECORDS, ..ReadOptions::default() };
        while next < end {
            let page = self.client.read(&self.partition, OffsetSpec::Offset(next), options).await?;
            for record in page.records {
                let is_full = records.len() >= MAX_RECORDS || bytes >= MAX_BYTES;
                if is_full || record.offset >= end || !schedule.takes(record.timestamp_ms, records.is_empty())
                {
                    return Ok(records);
                }
                bytes += size(&record);
                records.push(record);
            }
            if page.next_offset <= next {
                break;
            }
            next = page.next_offset;
        }
        Ok(records)
    }
}

fn size(record: &ConsumerRecord) -> usize {
    let headers = record.headers.iter().flat_map(|header| [Some(&header.key), header.value.as_ref()]);
    headers
        .chain([record.key.as_ref(), record.value.as_ref()])
        .map(|part| part.map_or(0, |part| part.len()))
        .sum()
}

/// Archives the next chunk of a log that begins at `start`, if one is due, and returns whether it did. Only records
/// below `processed` are taken, because the rows say what the store has made of them.
pub(super) async fn next_chunk(
    ingest: &Ingest,
    store: &dyn Store,
    log: &Log<'_>,
    (start, processed): (i64, i64),
    schedule: Schedule,
) -> Result<bool, ArchiveError> {
    let archive = &ingest.archive;
    let source = log.source;
    archive.ledger.sync().await?;
    let (last, from, files) =
        archive.ledger.with(|catalog| (catalog.last(source), catalog.archived(source), catalog.files));
    if archive.adopt(archive.files().await?, source).await? {
        return Ok(true);
    }
    if schedule.waits(last.as_deref(), processed - from.max(start)) {
        return Ok(false);
    }
    let records = log.due(from.max(start), processed, schedule).await?;
    let rows = rows_of(ingest, store, source, &records).await?;
    let Some(newest) = records[..rows.len()].last() else { return Ok(false) };
    if files >= MAX_FILES {
        return Err(Unavailable(format!("the archive has {files} files, which is the limit")));
    }
    let span = Span {
        topic: log.partition.topic.to_string(),
        topic_id: source.topic_id,
        partition: source.partition,
        from,
        next: newest.offset + 1,
        epoch: newest.leader_epoch,
        start: start.max(from),
    };
    drop(records);
    // The records were read by the name of the topic.
    log.check(last.as_deref()).await?;
    let files = archive.established().await?;
    let format = files.format;
    let nonce = archive.nonce();
    let attempt = run_on_thread(move || Attempt::new(span, rows, format, schedule.wall_ms, nonce)).await?;
    let chunk = files.commit(&attempt).await?;
    tracing::info!(partition = %log.partition, from, next = chunk.span.next, "archived a chunk of events");
    archive.ledger.append(Entry::Chunk(chunk)).await?;
    Ok(true)
}

/// The writes of some records of one source, as every store gets them.
pub(super) async fn writes_of(
    ingest: &Ingest,
    source: Source,
    records: &[ConsumerRecord],
) -> Result<Vec<Write>, ArchiveError> {
    tokio::task::yield_now().await;
    let located: Vec<(Source, &ConsumerRecord)> = records.iter().map(|record| (source, record)).collect();
    Ok(ingest.writes_of(&located).await?)
}

/// The rows of the first records, up to the limit of tenants. Each is checked to give its record back.
async fn rows_of(
    ingest: &Ingest,
    store: &dyn Store,
    source: Source,
    records: &[ConsumerRecord],
) -> Result<Vec<Row>, ArchiveError> {
    let mut rows = Vec::new();
    let mut counted = BTreeSet::new();
    let mut tenants = BTreeMap::new();
    if records.is_empty() {
        return Ok(rows);
    }
    let removals = ingest.cluster_rules.newest_removals().await;
    for slice in records.chunks(SLICE) {
        let writes = writes_of(ingest, source, slice).await?;
        let stored = store.get(writes.iter().map(lookup).collect()).await?;
        for (record, write) in slice.iter().zip(&writes) {
            let is_removed = removals.cover_write(&record.topic, source, write);
            let mut row =
                Row::new(record, write, stored.get(&write.id).filter(|_| !is_removed), &mut counted);
            if is_removed {
                row.event.status = REMOVED.to_owned();
            }
            if row.to_record().as_ref() != Ok(record) {
                return Err(Unavailable(format!(
                    "the record at offset {} cannot be archived",
                    record.offset
                )));
            }
            // Erased records get files of their own, which can be deleted.
            let is_erased = removals.erase(&write.tenant, row.position(source));
            if *tenants.entry(write.tenant.clone()).or_insert(is_erased) != is_erased {
                return Ok(rows);
            }
            rows.push(row);
        }
        if tenants.len() >= MAX_TENANTS {
            break;
        }
    }
    Ok(rows)
}

fn lookup(write: &Write) -> EventLookup {
    let time_ms = match &write.verdict {
        Verdict::Processed(event) if !write.undated => Some(event.time_ms),
        _ => None,
    };
    EventLookup { tenant: write.tenant.clone(), id: write.id, time_ms }
}
