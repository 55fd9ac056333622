//! Reverse replication of one partition, during one leader epoch.
//!
//! ```text
//!   survey ──▶ send a batch, fill a gap, or wait for records ──┐
//!     ▲              ▲───────────── as expected ───────────────┤
//!     └──────────────── any failure or other offset ───────────┘
//! ```
//!
//! A stopped partition keeps trying, so it continues by itself when the cause is gone.

use super::gaps::GapFiller;
use super::outbox::{NO_RESPONSE, PRODUCE_VERSIONS, PartitionRequest};
use super::{Failure, HOLD_MAX_MS, READ_BYTES_MAX, ReverseReplication, compute, fetch, log_start};
use crate::link::losses;
use crate::link::remote::{Remote, RemoteError, Target};
use crate::link::tracker::Progress;
use crate::partition::{CopyEnds, OwnBatches, Partition, ReadUpTo};
use bytes::Bytes;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::ProduceRequest;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use strandline_core::link::pull::Lag;
use strandline_core::link::push::{
    BatchFormat, Divergence, LocalLog, Outgoing, SequenceRefusal, Sequencer, Survey,
};
use strandline_metadata::Image;
use strandline_metadata::links::LinkState;
use strandline_metadata::transactions::ProducerIdentity;
use strandline_record::{CommittedBatches, LeaderEpoch, Offset, TopicPartition};
use tokio::sync::SemaphorePermit;
use tokio::time::sleep;

/// Least bytes of one read. A read is a few times as large as the last batch that was sent.
const READ_BYTES_MIN: usize = 16 << 10;
/// The first version of Produce that allows zstd (KIP-110).
const KNOWS_ZSTD: i16 = 7;
/// Interval at which an idle partition reports, and at which it looks for records of other writers on the remote
/// cluster.
const REPORT_MS: u64 = 1_000;
const WATCH_MS: u64 = 5_000;
/// Shortest and longest pause after a failure that passes by itself.
const RETRY_MIN: Duration = Duration::from_millis(20);
const RETRY_MAX: Duration = Duration::from_secs(1);
/// Pause after a failure that needs an operator.
const STOPPED_RETRY: Duration = Duration::from_secs(5);
/// Most offsets that are filled because their records were deleted locally before they were copied.
const DELETED_MAX: i64 = 1_000_000;

/// A partition that this node copies back. A change of any field starts a new task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Assignment {
    pub tp: TopicPartition,
    pub topic: Arc<str>,
    pub epoch: LeaderEpoch,
    pub state: LinkState,
    pub opened_at: Offset,
    pub producer: ProducerIdentity,
}

impl Assignment {
    /// The partition as the other cluster names it.
    pub fn remote_partition(&self) -> (&Arc<str>, i32) {
        (&self.topic, self.tp.partition.0)
    }
}

pub(super) struct Copier {
    replication: Arc<ReverseReplication>,
    of: Assignment,
    sequencer: Sequencer,
    batch_format: BatchFormat,
    gaps: GapFiller,
    lag: Lag,
    /// The expected end of the remote log.
    position: Offset,
    /// Whether the copy may continue at `position` without a survey.
    is_surveyed: bool,
    /// The offset up to which the logs were seen to be equal. Only markers lie between it and `position`.
    equal_to: Option<Offset>,
    /// The remote end up to which strays have been counted.
    strays_counted: Option<Offset>,
    read_bytes: usize,
    retry: Duration,
    progressed_ms: u64,
    watched_ms: u64,
}

impl Copier {
    pub fn new(replication: Arc<ReverseReplication>, of: Assignment) -> Self {
        let now_ms = replication.links.context.now_ms();
        Copier {
            sequencer: Sequencer::new(of.producer),
            batch_format: BatchFormat::default(),
            gaps: GapFiller::new(),
            lag: Lag::default(),
            position: of.opened_at,
            is_surveyed: false,
            equal_to: None,
            strays_counted: None,
            read_bytes: READ_BYTES_MIN,
            retry: RETRY_MIN,
            progressed_ms: now_ms,
            watched_ms: now_ms,
            replication,
            of,
        }
    }

    pub async fn run(mut self) {
        loop {
            if let Err(failure) = self.step().await {
                let pause = self.failed(failure);
                sleep(pause).await;
            }
        }
    }

    async fn step(&mut self) -> Result<(), Failure> {
        let partition = self.replication.links.broker.partition_or_error(self.of.tp)?;
        let now_ms = self.now_ms();
        let ends = partition.copy_ends()?;
        if ends.leader_epoch != self.of.epoch {
            return Err(Failure::Waiting("the leader is changing".to_owned()));
        }
        if ends.is_settled {
            self.lag.sample(ends.high_watermark, now_ms);
        }
        if !self.is_surveyed {
            return Box::pin(self.survey(&partition)).await;
        }
        if self.position < ends.log_start {
            return self.pass_deleted(&partition, ends.log_start).await;
        }
        if self.position >= ends.stable_end.unwrap_or(ends.high_watermark) {
            return self.idle(&partition, ends).await;
        }
        while let Some(pause) = self.replication.rate.pause() {
            sleep(pause).await;
        }
        let replication = self.replication.clone();
        let mut memory = reserve(&replication, 2 * self.read_bytes).await;
        let own = partition
            .read_for_copy(self.of.epoch, self.position, self.read_bytes, ReadUpTo::StableEnd)
            .await?;
        let batch_format = self.batch_format;
        let stamp = self.sequencer.stamp();
        let begins = self.sequencer.begins();
        let next = move |own: OwnBatches| committed(&own).map(|log| batch_format.next(&log, stamp, begins));
        let next = compute(&replication.links, own.batches.len(), move || next(own)).await??;
        let kept = if let Some(Outgoing::Records { batch, .. }) = &next { batch.len() } else { 0 };
        drop(memory.split(memory.num_permits().saturating_sub(kept)));
        match next {
            None => self.idle(&partition, ends).await,
            Some(Outgoing::Gap(count)) => self.fill(&partition, count).await.map(drop),
            Some(Outgoing::Records { batch, count }) => self.send(&partition, batch, count).await,
        }
    }

    async fn send(&mut self, partition: &Partition, batch: Bytes, count: i32) -> Result<(), Failure> {
        use ResponseError::*;
        let bytes = batch.len();
        let position = self.position;
        self.read_bytes = (4 * bytes).clamp(READ_BYTES_MIN, READ_BYTES_MAX);
        self.replication.rate.spend(bytes as u64, 0);
        let refusal = match self
            .replication
            .outbox
            .ask(&*self.replication.remote()?, self.of.remote_partition(), PartitionRequest::Append(batch))
            .await
        {
            Ok(offset) if offset == position => {
                self.sequencer.appended(count);
                self.replication.counters.bytes_out.fetch_add(bytes as u64, Relaxed);
                self.position = position.plus(count.into());
                self.equal_to = Some(self.position);
                self.progressed(partition);
                return Ok(());
            }
            Ok(_) | Err(RemoteError::Code(OutOfOrderSequenceNumber | DuplicateSequenceNumber)) => {
                SequenceRefusal::OutOfOrder
            }
            Err(RemoteError::Code(InvalidProducerEpoch | ProducerFenced)) => SequenceRefusal::Fenced,
            Err(RemoteError::Code(UnknownProducerId)) => SequenceRefusal::UnknownProducer,
            Err(RemoteError::Code(MessageTooLarge | RecordListTooLarge)) if count > 1 => {
                self.batch_format.too_large(bytes);
                return Ok(());
            }
            Err(error) => {
                self.sequencer.interrupted();
                return Err(error.into());
            }
        };
        self.sequencer.refused(refusal, position, self.now_ms());
        Err(Failure::Waiting(format!(
            "the other cluster has not appended the batch for offset {position} there"
        )))
    }

    /// Fills some of the next `count` offsets, and returns how many.
    async fn fill(&mut self, partition: &Partition, count: i64) -> Result<i64, Failure> {
        let filled = Box::pin(self.gaps.fill(&self.replication, &self.of, self.position, count)).await?;
        (self.position, self.is_surveyed) = (self.position.plus(filled.count), filled.is_certain);
        if filled.count > 0 {
            self.progressed(partition);
        }
        Ok(filled.count)
    }

    async fn pass_deleted(&mut self, partition: &Partition, log_start: Offset) -> Result<(), Failure> {
        let count = log_start.get() - self.position.get();
        if count > DELETED_MAX {
            return Err(Failure::Diverged(format!(
                "the records from offset {} to {log_start} were deleted here before they were copied back, so this \
                 partition has no reverse replication",
                self.position
            )));
        }
        let context = &self.replication.links.context;
        if !is_consumed(&context.image(), self.of.tp, log_start) {
            losses::note_missed(context, self.of.tp, self.position..log_start, true).await?;
        }
        let filled = self.fill(partition, count).await?;
        self.replication.counters.missed_records.fetch_add(filled as u64, Relaxed);
        Ok(())
    }

    /// Waits for records. All partitions wake at the same times, so that their questions share requests.
    async fn idle(&mut self, partition: &Partition, ends: CopyEnds) -> Result<(), Failure> {
        self.progressed(partition);
        let patience = Duration::from_millis(REPORT_MS - self.now_ms() % REPORT_MS);
        let woken = partition.wait_for_high_watermark(self.of.epoch, ends.high_watermark, patience).await?;
        if woken.high_watermark > ends.high_watermark {
            return Ok(());
        }
        if self.equal_to != Some(self.position) {
            self.is_surveyed = false;
        } else if self.now_ms() / WATCH_MS > self.watched_ms / WATCH_MS {
            self.is_surveyed = self.remote_end(&*self.replication.remote()?).await? == self.position;
        }
        Ok(())
    }

    async fn remote_end(&mut self, remote: &Remote) -> Result<Offset, RemoteError> {
        self.watched_ms = self.now_ms();
        let end =
            self.replication.outbox.ask(remote, self.of.remote_partition(), PartitionRequest::End).await?;
        if end < Offset::ZERO { Err(NO_RESPONSE) } else { Ok(end) }
    }

    /// Finds the end of the remote log, and compares the logs before it.
    async fn survey(&mut self, partition: &Partition) -> Result<(), Failure> {
        let replication = self.replication.clone();
        let of = self.of.clone();
        let remote = self.replication.remote()?;
        let remote_partition = (&*of.topic, of.tp.partition.0);
        let end = self.remote_end(&remote).await?;
        let version = remote
            .version::<ProduceRequest>(
                Target::Leader(remote_partition.0, remote_partition.1),
                PRODUCE_VERSIONS,
            )
            .await?;
        self.batch_format.has_zstd = version >= KNOWS_ZSTD;
        self.equal_to = self.equal_to.filter(|equal_to| *equal_to <= end);
        let mut survey = Survey::new(of.producer.id, of.opened_at, self.equal_to, end);
        while let Some(from) = survey.wanted() {
            let _memory = reserve(&replication, 4 * READ_BYTES_MAX).await;
            let (fetched, theirs) = match fetch(&replication.links, &remote, remote_partition, from).await {
                Err(error @ RemoteError::Code(ResponseError::OffsetOutOfRange)) => {
                    match log_start(&remote, remote_partition).await? {
                        start if start <= from => return Err(Failure::Waiting(error.to_string())),
                        // Retention has removed the strays, but the records of their offsets are still missing
                        // remotely.
                        _ if self.strays_counted.is_some() => return Err(differs_at(from)),
                        start => survey.begins_at(start),
                    }
                    continue;
                }
                fetched => fetched?,
            };
            if theirs.is_empty() {
                return Err(Failure::Waiting(format!(
                    "another writer has an open transaction there, at offset {from}"
                )));
            }
            let ends = partition.copy_ends()?;
            let own = match (ends.log_start..ends.log_end).contains(&from) {
                true => {
                    Some(partition.read_for_copy(of.epoch, from, READ_BYTES_MAX, ReadUpTo::StableEnd).await?)
                }
                false => None,
            };
            if own.as_ref().is_some_and(|own| own.batches.is_empty()) {
                return Err(Failure::Waiting(format!(
                    "the record at offset {from} is not committed here yet"
                )));
            }
            let bytes = fetched.len() + own.as_ref().map_or(0, |own| own.batches.len());
            let compare = move || {
                let ours = own.as_ref().map(committed).transpose()?;
                let local = match &ours {
                    Some(batches) => LocalLog::Records { batches, is_compacted: ends.is_compacted },
                    None if from < ends.log_start => LocalLog::Deleted(ends.log_start),
                    None => LocalLog::Ended,
                };
                let compared = survey.take(&fetched, &theirs, local);
                Ok::<_, Failure>((survey, compared))
            };
            let compared;
            (survey, compared) = compute(&replication.links, bytes, compare).await??;
            compared.map_err(|divergence| self.diverged(divergence, end))?;
        }
        let found = survey.finish();
        let log_end = partition.copy_ends()?.log_end;
        if end > log_end {
            return Err(differs_at(log_end));
        }
        self.sequencer.surveyed(&found);
        if found.end != self.position {
            self.gaps.doubt();
        }
        (self.position, self.equal_to, self.is_surveyed, self.strays_counted) = (end, Some(end), true, None);
        self.report(|progress| progress.joined = true);
        Ok(())
    }

    fn diverged(&mut self, Divergence { offset, strays }: Divergence, end: Offset) -> Failure {
        if strays == 0 {
            return differs_at(offset);
        }
        let before = self.strays_counted.replace(end);
        let new = before.map_or(strays, |before| end.get().saturating_sub(before.get()).max(0) as u64);
        self.replication.counters.stray_writes.fetch_add(new, Relaxed);
        Failure::Diverged(format!(
            "another producer has written to the other cluster after the cutover, at offset {offset}; stop it, and see \
             its records with `strandline migrate strays`"
        ))
    }

    fn progressed(&mut self, partition: &Partition) {
        (self.progressed_ms, self.retry) = (self.now_ms(), RETRY_MIN);
        // A refusal means that the epoch has ended, which the next step notices.
        let _ = partition.release_below(self.of.epoch, Some(self.equal_to.unwrap_or(Offset::ZERO)));
        self.report(|progress| (progress.stopped, progress.waiting) = (None, None));
    }

    /// Reports a failure, and returns the pause before the next attempt.
    fn failed(&mut self, failure: Failure) -> Duration {
        self.is_surveyed = false;
        self.gaps.doubt();
        let is_given_up =
            matches!(failure, Failure::Diverged(_)) || self.now_ms() - self.progressed_ms > HOLD_MAX_MS;
        if let Some(partition) = self.replication.links.broker.partition(self.of.tp).filter(|_| is_given_up) {
            let _ = partition.release_below(self.of.epoch, None);
        }
        let topic = self.of.topic.clone();
        let partition = self.of.tp.partition.0;
        match failure {
            Failure::Waiting(reason) => {
                self.report(|progress| (progress.joined, progress.waiting) = (false, Some(reason)));
                self.retry = (self.retry * 2).min(RETRY_MAX);
                self.retry
            }
            Failure::Stopped(reason) | Failure::Diverged(reason) => {
                self.report(|progress| {
                    if progress.stopped.is_none() {
                        tracing::warn!(%topic, partition, "reverse replication has stopped: {reason}");
                    }
                    (progress.joined, progress.waiting, progress.stopped) = (false, None, Some(reason));
                });
                STOPPED_RETRY
            }
        }
    }

    fn report(&mut self, change: impl FnOnce(&mut Progress)) {
        if self.equal_to.is_some() {
            // The markers up to the position are no records that the other side could lack.
            self.lag.acknowledged(self.position);
        }
        let complete_at_ms = self.lag.complete_at_ms().map(|at_ms| at_ms as i64);
        self.replication.links.tracker.update(self.of.tp, self.of.epoch, self.of.state, |progress| {
            progress.remote_end = self.equal_to;
            progress.complete_at_ms = progress.complete_at_ms.max(complete_at_ms);
            change(progress);
        });
    }

    fn now_ms(&self) -> u64 {
        self.replication.links.context.now_ms()
    }
}

/// Whether the partition has groups, and all have passed `offset`. Kafka Streams deletes such records from its
/// repartition topics at once, and will not miss them there.
fn is_consumed(image: &Image, tp: TopicPartition, offset: Offset) -> bool {
    let committed = image.groups_with_offsets().filter_map(|group| image.committed_offset(group, tp));
    committed.map(|committed| committed.offset).min().is_some_and(|lowest| lowest >= offset)
}

fn differs_at(offset: Offset) -> Failure {
    Failure::Diverged(format!(
        "the log there differs from this one at offset {offset}, so this partition has no reverse replication"
    ))
}

async fn reserve(replication: &ReverseReplication, bytes: usize) -> SemaphorePermit<'_> {
    replication.memory.acquire_many(bytes as u32).await.expect("the semaphore is never closed")
}

/// The committed records of a read of this node's log.
fn committed(own: &OwnBatches) -> Result<CommittedBatches, Failure> {
    let conversion = own.committed();
    match conversion.unreadable.filter(|_| conversion.batches.is_empty()) {
        Some(unreadable) => Err(Failure::Stopped(unreadable.to_string())),
        None => Ok(conversion.batches),
    }
}
