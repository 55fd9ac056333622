//! The reader of the pipeline: polls records and passes them to the processor, batch by batch and in order.
//!
//! Invariant: the next record to read is the one after the store's offset. This also applies to partitions
//! that were just assigned, after the log was truncated, and when the store was emptied or replaced by an
//! older copy. Duplicate events are recognised, so reading a record again counts nothing twice: in doubt, the
//! reader goes back.

use super::archive::rebuild;
use super::copies::order::Dependency;
use super::pipeline::Ingest;
use super::processor::{DeadLetterData, Processor, Work};
use super::progress::Progress;
use super::record;
use super::store::{Batch, Position, Source, Store};
use super::topics::{Shape, TopicManager};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use strandline_client::{Consumer, ConsumerRecord, Error, ErrorKind, OffsetAndMetadata, TopicPartition};
use tokio::time::Instant;

/// Limits for one transaction. The bytes may be exceeded by one poll.
const RECORDS: usize = 5_000;
const BYTES: usize = 4 << 20;
/// Minimum time between the starts of two transactions, so that each writes enough to be worth its overhead:
/// while a request waits for the result, and otherwise. After a pause, a transaction starts at once.
const AWAITED_INTERVAL: Duration = Duration::from_millis(10);
const INTERVAL: Duration = Duration::from_millis(50);
/// Maximum time to wait for records before other checks run.
const POLL_TIMEOUT: Duration = Duration::from_millis(200);
/// Interval between checks of the topics and the store: topics may gain partitions, or be deleted and created
/// again; a shared store may be emptied.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The reader of one run of the pipeline.
pub(super) struct Reader<'a> {
    pub(super) topics: &'a TopicManager,
    pub(super) ingest: &'a Ingest,
    pub(super) progress: &'a Progress,
    pub(super) processor: Processor,
    pub(super) store: Arc<dyn Store>,
    pub(super) consumer: Consumer,
    pub(super) sources: BTreeMap<TopicPartition, Source>,
    /// Offset at which the next batch of each source begins. Missing for a partition that was just assigned.
    pub(super) next: BTreeMap<Source, i64>,
    /// Member id and generation for which `next` is valid.
    pub(super) membership: Option<(String, i32)>,
    pub(super) rules: Dependency,
    pub(super) ledger: Dependency,
    /// Start of the last transaction.
    pub(super) began: Instant,
}

impl Reader<'_> {
    /// Processes records until the topics or their partition counts change, or the store needs records from the
    /// archive. Neither is an error.
    pub(super) async fn run(&mut self, shape: Shape) -> Result<(), String> {
        let mut next_check = Instant::now() + CHECK_INTERVAL;
        loop {
            self.pause().await;
            if self.ingest.is_rewound.swap(false, Ordering::Relaxed) {
                self.next.clear();
                self.progress.refresh(&*self.store).await.map_err(|error| error.to_string())?;
            }
            self.seek_assigned(&mut Vec::new()).await?;
            let (mut records, error) = self.poll().await;
            self.seek_assigned(&mut records).await?;
            if !records.is_empty() {
                self.began = Instant::now();
            }
            let mut work = self.work(&records).await?;
            self.skip_gaps(&mut work);
            if self.lacks_archived(&work).await? {
                tracing::info!(
                    "the ingest store lacks records that only the archive has; reading them there"
                );
                return Ok(());
            }
            if !work.batches.is_empty() {
                self.write(work).await?;
            }
            if let Some(error) = error {
                self.recover_position(&error).await?;
            }
            if Instant::now() >= next_check {
                next_check = Instant::now() + CHECK_INTERVAL;
                self.check_store().await;
                // A failed lookup says nothing about the topics.
                if let Ok(topics) = self.topics.get().await
                    && topics.is_none_or(|topics| topics.shape() != shape)
                {
                    tracing::info!("the ingest topics have changed; restarting the reader");
                    return Ok(());
                }
            }
        }
    }

    /// Whether the store needs records from the archive before `work` may be written.
    async fn lacks_archived(&mut self, work: &Work) -> Result<bool, String> {
        let gaps = work.batches.iter().filter(|batch| rebuild::has_gap(batch));
        let ends =
            gaps.map(|batch| (batch.source, Position { next: batch.next, epoch: batch.epoch })).collect();
        let ingest = self.ingest;
        self.ledger.cover(ingest, ends, || rebuild::may_be_trimmed(ingest)).await?;
        let mut lacks = false;
        for batch in &work.batches {
            lacks |= rebuild::is_archived(self.ingest, batch).await.map_err(|error| error.to_string())?;
        }
        Ok(lacks || self.ingest.archive.needs_replay(self.progress))
    }

    /// Waits so that the next transaction has more records.
    async fn pause(&self) {
        let progress = self.progress;
        tokio::time::sleep_until(self.began + AWAITED_INTERVAL).await;
        if self.store.shared() {
            // Requests may be waiting on other gateways, which this one cannot see.
            return;
        }
        let until = self.began + INTERVAL;
        while !progress.is_awaited() && Instant::now() < until {
            // Stop waiting as soon as a request begins to wait.
            let _ = tokio::time::timeout_at(until, progress.awaited()).await;
        }
    }

    /// Polls records of all partitions, and waits for the first. The error, if any, belongs to the record
    /// after them.
    async fn poll(&mut self) -> (Vec<ConsumerRecord>, Option<Error>) {
        let mut records = Vec::new();
        let mut bytes = 0;
        let mut wait = POLL_TIMEOUT;
        while records.len() < RECORDS && bytes < BYTES {
            match self.consumer.poll(RECORDS - records.len(), wait).await {
                Ok(more) if more.is_empty() => break,
                Ok(more) => {
                    bytes +=
                        more.iter().filter_map(|record| record.value.as_ref()).map(Bytes::len).sum::<usize>();
                    records.extend(more);
                }
                Err(error) => return (records, Some(error)),
            }
            wait = Duration::ZERO;
        }
        (records, None)
    }

    /// Seeks newly assigned partitions to the store's offsets. Drops their records from `records`, which were
    /// read before that.
    async fn seek_assigned(&mut self, records: &mut Vec<ConsumerRecord>) -> Result<(), String> {
        let assigned = self.consumer.assignment();
        let mine: BTreeMap<Source, &TopicPartition> = assigned
            .iter()
            .filter_map(|partition| Some((*self.sources.get(partition)?, partition)))
            .collect();
        let membership = self.consumer.membership();
        if membership != self.membership {
            // Other members may have owned the partitions in between.
            (self.membership, self.next) = (membership, BTreeMap::new());
        }
        self.next.retain(|source, _| mine.contains_key(source));
        if self.next.len() == mine.len() {
            return Ok(());
        }
        let positions = self.store.positions().await.map_err(|error| error.to_string())?;
        for (source, partition) in mine {
            if self.next.contains_key(&source) {
                continue;
            }
            let position = positions.get(&source).copied().unwrap_or_default();
            self.next.insert(source, position.next);
            self.seek(partition, position)?;
            records.retain(|record| record.topic_partition() != *partition);
        }
        Ok(())
    }

    /// Forgets the positions of sources for which a shared store has less than before: it was emptied, or
    /// replaced by an older copy.
    async fn check_store(&mut self) {
        if !self.store.shared() {
            return;
        }
        // Without a response, the next write finds out.
        let Ok(positions) = self.store.positions().await else { return };
        let next = |source: &Source| positions.get(source).map_or(0, |position| position.next);
        self.next.retain(|source, known| *known <= next(source));
        let _ = self.progress.refresh(&*self.store).await;
    }

    async fn recover_position(&mut self, error: &Error) -> Result<(), String> {
        let (partition, next, lost_from) = match error.kind() {
            ErrorKind::Truncated { partition, end_offset, .. } => (partition, *end_offset, *end_offset),
            // The truncation point is unknown. Events that are read again are recognised as duplicates.
            ErrorKind::OffsetOutOfRange { partition, position, log_start_offset, high_watermark }
                if position > high_watermark =>
            {
                (partition, *log_start_offset, *high_watermark)
            }
            // The store has the positions, so a lost commit repeats nothing.
            ErrorKind::Rebalanced => return Ok(()),
            _ => return Err(error.to_string()),
        };
        tracing::error!(%error, next, "a truncation of the log removed events that were already counted");
        let Some(source) = self.sources.get(partition).copied() else { return Ok(()) };
        if let Some(end) = self.next.get(&source).copied() {
            self.ingest.drop_cut_events(&*self.store, partition, source, lost_from..end).await?;
        }
        self.store.rewind(source, next).await.map_err(|error| error.to_string())?;
        self.progress.cut(source, next);
        // The next call of `seek_assigned` continues at the position of the store.
        self.next.remove(&source);
        Ok(())
    }

    fn seek(&self, partition: &TopicPartition, position: Position) -> Result<(), String> {
        let leader_epoch = (position.epoch >= 0).then_some(position.epoch);
        let position = OffsetAndMetadata { leader_epoch, ..OffsetAndMetadata::new(position.next) };
        match self.consumer.seek_to(partition, &position) {
            Ok(()) => Ok(()),
            // The partition was assigned to another member meanwhile.
            Err(_) if self.store.shared() => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Adds empty batches for sources whose offset moved on without a record for the store, for example past
    /// duplicates that the broker does not return. Otherwise the lag of the store would never become zero.
    fn skip_gaps(&self, work: &mut Work) {
        for (partition, source) in &self.sources {
            if work.batches.iter().any(|batch| batch.source == *source) {
                continue;
            }
            if let Some(from) = self.next.get(source).copied()
                && let Some(position) =
                    self.consumer.position_with_epoch(partition).filter(|position| position.offset > from)
            {
                work.batches.push(Batch {
                    source: *source,
                    topic: partition.topic.clone(),
                    from,
                    next: position.offset,
                    epoch: position.leader_epoch.unwrap_or(-1),
                    writes: Vec::new(),
                });
            }
        }
    }

    async fn write(&mut self, work: Work) -> Result<(), String> {
        let ends: Vec<(Source, i64, i64)> =
            work.batches.iter().map(|batch| (batch.source, batch.from, batch.next)).collect();
        match self.processor.write(work).await {
            Ok(mismatched_offsets) => {
                self.next.extend(ends.iter().map(|(source, _, next)| (*source, *next)));
                for (source, from, next) in ends {
                    let offsets =
                        mismatched_offsets.range((source, from)..(source, next)).map(|(_, offset)| *offset);
                    self.progress.wrote(source, from..next, offsets);
                }
                if self.store.shared()
                    && let Err(error) = self.consumer.commit_async()
                {
                    tracing::debug!(%error, "could not commit the offsets of the ingest group");
                }
                Ok(())
            }
            Err(behind) => {
                tracing::info!(source = %behind.of, next = behind.next, "the ingest store is missing records; reading them again");
                // Some of the other batches may have been written. All sources continue at the store's
                // offsets.
                ends.iter().for_each(|(source, ..)| _ = self.next.remove(source));
                Ok(())
            }
        }
    }

    /// Converts records to one batch per source.
    async fn work(&mut self, records: &[ConsumerRecord]) -> Result<Work, String> {
        let mut batches: BTreeMap<Source, Batch> = BTreeMap::new();
        let mut letter_data = BTreeMap::new();
        let mut located = Vec::with_capacity(records.len());
        let mut ends = BTreeMap::new();
        for record in records {
            let partition = record.topic_partition();
            let source =
                self.sources.get(&partition).ok_or_else(|| format!("partition {partition} is new"))?;
            located.push((*source, record));
            ends.insert(*source, Position { next: record.offset + 1, epoch: record.leader_epoch });
        }
        self.rules.cover(self.ingest, ends, || records.iter().any(record::needs_rules)).await?;
        let writes = self.ingest.writes_of(&located).await.map_err(|error| error.to_string())?;
        for ((source, record), write) in located.into_iter().zip(writes) {
            let batch = batches.entry(source).or_insert_with(|| Batch {
                source,
                topic: record.topic.clone(),
                from: self.next.get(&source).map_or(record.offset, |next| record.offset.min(*next)),
                next: record.offset,
                epoch: -1,
                writes: Vec::new(),
            });
            (batch.next, batch.epoch) = (record.offset + 1, record.leader_epoch);
            batch.writes.push(write);
            letter_data.insert((source, record.offset), DeadLetterData::of(record));
        }
        Ok(Work { batches: batches.into_values().collect(), letter_data })
    }
}
