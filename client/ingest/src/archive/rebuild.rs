//! Fills a store from the archive where the log no longer has the records.
//!
//! A consumer skips deleted records silently. So the reader has every gap in its offsets examined ([`is_archived`]),
//! and restarts if records are missing. Before it reads the log again, [`replay`] closes the gap or fails.

use super::catalog::Catalog;
use super::copy::{Log, SLICE, writes_of};
use super::{Archive, ArchiveError, Chunk};
use crate::pipeline::Ingest;
use crate::processor::{DeadLetterData, Processor, Work};
use crate::progress::Progress;
use crate::store::{Batch, Input, Source, Store};
use crate::topics::Topics;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline_client::{ErrorCode, OffsetSpec, TopicPartition};

/// Timeout for the log start offsets when a store is opened.
const STARTS_TIMEOUT: Duration = Duration::from_secs(2);

/// The offsets up to which the store needs archived records, by source.
#[derive(Debug, Default)]
pub(super) struct RebuildTargets {
    sources: BTreeMap<Source, RebuildTarget>,
    /// Why the last replay has failed.
    error: Option<String>,
}

#[derive(Clone, Copy, Debug, Default)]
struct RebuildTarget {
    /// Below this offset only the archive has the records.
    replay: i64,
    /// Below this offset the store is incomplete.
    complete: i64,
}

impl Archive {
    /// Whether the store is below one of the offsets that `needed` selects.
    fn is_behind(&self, progress: &Progress, offset_of: fn(&RebuildTarget) -> i64) -> bool {
        let targets = self.rebuild_targets.lock();
        if targets.sources.is_empty() {
            return false;
        }
        let known = progress.known();
        let next = |source: &Source| known.get(&(source.topic_id, source.partition)).copied().unwrap_or(0);
        targets.sources.iter().any(|(source, target)| next(source) < offset_of(target))
    }

    /// Whether the store lacks records that only the archive has.
    pub(crate) fn needs_replay(&self, progress: &Progress) -> bool {
        self.is_behind(progress, |target| target.replay)
    }

    /// Says why the store must not serve queries, if it lacks archived records.
    pub(crate) fn incomplete(&self, progress: &Progress) -> Option<&'static str> {
        self.is_behind(progress, |target| target.complete.max(target.replay)).then(|| {
            match self.rebuild_targets.lock().error {
                Some(_) => {
                    "the store lacks archived events and cannot read them: the archive is missing or damaged"
                }
                None => "the store is being rebuilt from the archive and the log",
            }
        })
    }
}

/// Reads the ledger. A gateway whose user may not do so goes on as long as nothing speaks of an archive.
async fn read_ledger(ingest: &Ingest, confirmed: bool) -> Result<(), ArchiveError> {
    let archive = &ingest.archive;
    let read =
        if confirmed { archive.ledger.sync_confirmed().await } else { archive.ledger.sync().await.map(drop) };
    if let Err(ArchiveError::Cluster(error)) = &read
        && error.code() == Some(ErrorCode::AccessDenied)
        && archive.files.is_none()
        && ingest.in_force().await?.document.retention.shortest().ms().is_none()
    {
        return Ok(());
    }
    read
}

/// Notes what a store with these next offsets lacks, before it serves queries. The archive also has the records of
/// topics that were deleted since.
pub(crate) async fn examine(
    ingest: &Ingest,
    topics: &Topics,
    offsets: &BTreeMap<Source, i64>,
) -> Result<(), ArchiveError> {
    read_ledger(ingest, false).await?;
    let archived = ingest.archive.ledger.with(Catalog::ends);
    let is_behind = |source: &Source| offsets.get(source).unwrap_or(&0) < archived.get(source).unwrap_or(&0);
    let behind: BTreeMap<TopicPartition, Source> =
        topics.partitions().filter(|(_, source)| is_behind(source)).collect();
    let ends = if behind.is_empty() { None } else { ingest.topics.ends(topics).await }.unwrap_or_default();
    let starts = log_starts(ingest, behind).await;
    let current = topics.shape().0.map(|(id, _)| id);
    let mut targets = ingest.archive.rebuild_targets.lock();
    let before = std::mem::take(&mut targets.sources);
    for (source, archived) in archived {
        let mut target = before.get(&source).copied().unwrap_or_default();
        target.replay = target.replay.max(starts.get(&source).copied().unwrap_or(0));
        if !current.contains(&source.topic_id) {
            target.replay = archived;
        } else if offsets.get(&source).is_none_or(|next| *next == 0) {
            target.complete = archived;
        }
        // After an unclean election the log may end before the archive does.
        let reachable = ends.get(&source).map_or(archived, |end| archived.min(*end));
        let target =
            RebuildTarget { replay: target.replay.min(archived), complete: target.complete.min(reachable) };
        targets.sources.insert(source, target);
    }
    Ok(())
}

/// Log start offsets, or none if a leader does not respond in time. Then the reader finds the gaps.
async fn log_starts(ingest: &Ingest, sources: BTreeMap<TopicPartition, Source>) -> BTreeMap<Source, i64> {
    let wanted: Vec<_> = sources.keys().map(|partition| (partition.clone(), OffsetSpec::Earliest)).collect();
    let listed = tokio::time::timeout(STARTS_TIMEOUT, ingest.client.admin().list_offsets(wanted)).await;
    let Ok(Ok(listed)) = listed else { return BTreeMap::new() };
    listed.iter().filter_map(|(partition, listed)| Some((*sources.get(partition)?, listed.offset?))).collect()
}

/// The records of one source that can be read again.
struct Remains {
    /// The log start offset; `i64::MAX` if the topic was deleted.
    log_start: i64,
    /// The chunks of the source, by offset.
    chunks: Vec<Arc<Chunk>>,
    /// The chunks of this partition in each other topic of the same name, of which the source may be a copy.
    originals: Vec<Vec<Arc<Chunk>>>,
}

impl Remains {
    fn has(&self, offset: i64, timestamp_ms: i64) -> bool {
        let is_original = |chunk: &Arc<Chunk>| timestamp_ms <= chunk.newest_ms;
        offset >= self.log_start
            || chunk_with(&self.chunks, offset).is_some()
            || self.originals.iter().any(|chunks| chunk_with(chunks, offset).is_some_and(is_original))
    }
}

fn chunk_with(chunks: &[Arc<Chunk>], offset: i64) -> Option<&Arc<Chunk>> {
    let chunk = chunks.get(chunks.partition_point(|chunk| chunk.span.next <= offset))?;
    (chunk.span.start <= offset).then_some(chunk)
}

/// Returns a record that the store has counted, and that is neither in the log nor in the archive.
///
/// # Errors
/// If that cannot be found out, or a file that a new store needs is missing or damaged.
pub(crate) async fn find_lost_record(
    ingest: &Ingest,
    store: &dyn Store,
    input: &Input,
    topics: &Topics,
) -> Result<Option<(Source, i64)>, ArchiveError> {
    let current: BTreeMap<TopicPartition, Source> = topics.partitions().collect();
    let starts = log_starts(ingest, current.clone()).await;
    if starts.len() < current.len() {
        return Err(ArchiveError::Unavailable("the leader of an ingest partition does not respond".into()));
    }
    read_ledger(ingest, true).await?;
    let archive = &ingest.archive;
    let log_start = |source: &Source| starts.get(source).copied().unwrap_or(i64::MAX);
    let chunks_of = |source: &Source| {
        archive.ledger.with(|catalog| catalog.sources.get(source).cloned().unwrap_or_default())
    };
    let mut incomplete = BTreeMap::new();
    for (source, (topic, _)) in input.sources.iter().filter(|(source, _)| log_start(source) > 0) {
        let mut namesakes = archive.ledger.with(|catalog| catalog.namesakes(topic, source.partition));
        namesakes.remove(source);
        let originals = namesakes.iter().map(chunks_of).collect();
        incomplete
            .insert(*source, Remains { log_start: log_start(source), chunks: chunks_of(source), originals });
    }
    if !incomplete.is_empty() {
        let is_lost = move |source: Source, offset: i64, timestamp_ms: i64| {
            incomplete.get(&source).is_some_and(|remains| !remains.has(offset, timestamp_ms))
        };
        if let Some(lost) = store.find_record(Arc::new(is_lost)).await? {
            return Ok(Some(lost));
        }
    }
    let mut needed = archive.ledger.with(|catalog| catalog.chunks.clone());
    needed.retain(|chunk| chunk.span.from < log_start(&chunk.span.source()));
    for chunk in needed {
        archive.files().await?.verify(&chunk).await?;
    }
    Ok(None)
}

/// Whether some offsets of a batch have no record.
pub(crate) fn has_gap(batch: &Batch) -> bool {
    batch.next - batch.from != batch.writes.len() as i64
}

/// Whether the gateways of this cluster, or of the one that it copies, may have trimmed the log.
pub(crate) fn may_be_trimmed(ingest: &Ingest) -> bool {
    let rules = ingest.cluster_rules.last_known();
    ingest.archive.files.is_some()
        || rules.is_none_or(|rules| rules.document.retention.shortest().ms().is_some())
}

/// Whether a batch may lack records because they were archived and deleted from the log. If so, they are noted for
/// [`replay`], and the batch must not be written.
pub(crate) async fn is_archived(ingest: &Ingest, batch: &Batch) -> Result<bool, ArchiveError> {
    let archive = &ingest.archive;
    let source = batch.source;
    if !has_gap(batch) {
        return Ok(false);
    }
    let partition = TopicPartition::new(batch.topic.clone(), source.partition);
    let start = Log { client: &ingest.client, partition, source }.start().await?;
    if start <= batch.from {
        return Ok(false);
    }
    read_ledger(ingest, true).await?;
    // The records of a copy were archived under the id of the original topic.
    let mut lineage = archive.ledger.with(|catalog| catalog.namesakes(&batch.topic, source.partition));
    lineage.insert(source);
    let archived = |source: Source| archive.ledger.with(|catalog| catalog.archived(source));
    if let Some(files) = &archive.files
        && !ingest.topics.are_copies().await.map_err(ArchiveError::Unavailable)?
    {
        // A backup or a promoted mirror may have a ledger that is older than the start of its log.
        for each in &lineage {
            while archived(source).max(archived(*each)) < start && archive.adopt(files, *each).await? {}
        }
    }
    let mut targets = archive.rebuild_targets.lock();
    for original in lineage.into_iter().filter(|each| *each != source) {
        targets.sources.entry(original).or_default().replay = archived(original);
    }
    let end = archived(source).min(start);
    if end > batch.from {
        targets.sources.entry(source).or_default().replay = end;
    }
    drop(targets);
    Ok(end > batch.from || archive.needs_replay(&ingest.progress))
}

/// Writes the records that the store needs from the archive.
pub(crate) async fn replay(
    ingest: &Ingest,
    store: &dyn Store,
    processor: &mut Processor,
) -> Result<(), String> {
    let replayed = replay_all(ingest, store, processor).await;
    let replayed = replayed.map_err(|error| format!("cannot rebuild the store from the archive: {error}"));
    let error = replayed.clone().err();
    let before = std::mem::replace(&mut ingest.archive.rebuild_targets.lock().error, error.clone());
    if before.is_some() || error.is_some() {
        *ingest.health.error.lock() = error;
    }
    replayed
}

async fn replay_all(
    ingest: &Ingest,
    store: &dyn Store,
    processor: &mut Processor,
) -> Result<(), ArchiveError> {
    let archive = &ingest.archive;
    let targets = archive.rebuild_targets.lock().sources.clone();
    if targets.values().all(|target| target.replay == 0) {
        return Ok(());
    }
    loop {
        // Other gateways may fill a shared store meanwhile.
        let offsets = store.offsets().await?;
        ingest.progress.advance(offsets.clone());
        let behind = targets.iter().filter_map(|(source, target)| {
            let next = offsets.get(source).copied().unwrap_or(0);
            let chunk = archive.ledger.with(|catalog| catalog.chunk_at(*source, next));
            Some((chunk.filter(|_| next < target.replay)?, next))
        });
        // The oldest first: of two records of an event without a time, the earlier one gives it its time.
        let Some((chunk, mut from)) = behind.min_by_key(|(chunk, _)| chunk.archived_ms) else {
            return Ok(());
        };
        let source = chunk.span.source();
        let mut records = archive.files().await?.records(&chunk).await?;
        archive.rebuild_targets.lock().error.take().inspect(|_| *ingest.health.error.lock() = None);
        records.retain(|record| record.offset >= from);
        for slice in records.chunks(4 * SLICE) {
            let last = &slice[slice.len() - 1];
            let topic = last.topic.clone();
            let next = last.offset + 1;
            let epoch = last.leader_epoch;
            let writes = writes_of(ingest, source, slice).await?;
            let letter_data =
                slice.iter().map(|record| ((source, record.offset), DeadLetterData::of(record))).collect();
            let batches = vec![Batch { source, topic, from, next, epoch, writes }];
            if processor.write(Work { batches, letter_data }).await.is_err() {
                // The store was emptied meanwhile.
                break;
            }
            from = next;
        }
        let span = &chunk.span;
        if from < span.next && records.last().is_none_or(|last| last.offset < from) {
            // The chunk ends with erased records.
            let topic = span.topic.as_str().into();
            let next = span.next;
            let epoch = span.epoch;
            let batches = vec![Batch { source, topic, from, next, epoch, writes: Vec::new() }];
            let _ = processor.write(Work { batches, ..Work::default() }).await;
        }
    }
}
