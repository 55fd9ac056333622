//! Appends the records of a backup, and those that its [`Plan`] takes from the bucket.

use crate::directory::Directory;
use crate::failure::Failure;
use crate::format::{BatchReader, Manifest, PartitionBackup, TopicBackup};
use crate::plan::Plan;
use crate::restore::failed;
use crate::source::PartitionCopy;
use crate::{CONCURRENCY, Pass, Progress, ingest, tiered};
use bytes::BytesMut;
use futures::stream::{self, StreamExt, TryStreamExt};
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_client::{Admin, Restore, TopicPartition};
use strandline_record::{BatchHeader, Offset, committed_in_log};
use tokio::time::Instant;

/// Bytes of batches in one request. A larger batch has its own request.
const REQUEST_BYTES: usize = 1 << 20;
/// Offsets that one request may cover.
const REQUEST_SPAN: i64 = i32::MAX as i64;
/// Time for a tiered topic that has filled the disks to make room: three retention checks, by default.
const WAIT_FOR_ROOM: Duration = Duration::from_secs(15 * 60);

/// Restores the records, and counts them in the manifest. Returns warnings about those that the bucket lacks.
pub(crate) async fn fill(
    admin: &Admin,
    manifest: &mut Manifest,
    directory: &dyn Directory,
    plan: &Plan<'_>,
    progress: &dyn Fn(Progress<'_>),
) -> Result<Vec<String>, Failure> {
    let restore = admin.begin_restore().await?;
    let mut steps: BTreeMap<usize, Vec<_>> = BTreeMap::new();
    for topic in &mut manifest.topics {
        let mut restore = restore.clone();
        let mut ends = &[0_i64; 0][..];
        if let Some(adopted) = plan.adopted.get(&topic.name) {
            if adopted.ends.len() < topic.partitions.len() {
                admin.add_partitions(&topic.name, topic.partitions.len() as i32).await?;
            }
            (restore, ends) = (restore.resuming(), &adopted.ends[..]);
            if let Some(id) = adopted.producer_id {
                restore = restore.with_producer_id(id);
            }
        }
        let log = |number: usize| {
            let end = ends.get(number).copied().unwrap_or(0);
            Appender { from: end, to: end, ..Appender::new(restore.clone(), topic, number, progress) }
        };
        let logs: Vec<_> = (0..topic.partitions.len()).map(log).collect();
        let step = steps.entry(ingest::fill_step(&topic.name)).or_default();
        step.extend(logs.into_iter().zip(&mut topic.partitions));
    }
    progress(Progress::Began(Pass::Restore, steps.values().map(Vec::len).sum()));
    let mut missing = Vec::new();
    for step in steps.into_values() {
        let copies = stream::iter(step).map(|(log, partition)| async move {
            let mut copy = PartitionCopy::new(log, None);
            if copy.log.from < partition.end {
                merge(&mut copy, partition, directory, plan).await?;
                copy.log.finish(admin, partition).await?;
            }
            (partition.records, partition.bytes) = (copy.copied.records, copy.copied.bytes);
            progress(Progress::Partition(Pass::Restore, &copy.log.tp, partition.bytes));
            Ok::<_, Failure>(copy.missing)
        });
        missing.append(&mut copies.buffer_unordered(CONCURRENCY).try_concat().await?);
    }
    progress(Progress::Ended);
    missing.sort_by(|a, b| a.partition.cmp(&b.partition));
    Ok(missing.iter().map(ToString::to_string).collect())
}

/// Appends the batches of a partition's file and its parts of the bucket, in the order of their offsets.
async fn merge(
    copy: &mut PartitionCopy<'_>,
    partition: &PartitionBackup,
    directory: &dyn Directory,
    plan: &Plan<'_>,
) -> Result<(), Failure> {
    let tp = copy.log.tp.clone();
    let saved_name = copy.log.saved_name.clone();
    let present = Offset(copy.log.from);
    let mut parts = plan.parts.get(&tp).into_iter().flatten().peekable();
    // A partition that was added after the backup has no file.
    let open = || BatchReader::open(directory, &saved_name, tp.partition as usize, partition);
    let mut file = (partition.bytes > 0).then(open).transpose()?;
    loop {
        let next = file.as_mut().map(BatchReader::next_batch).transpose()?.flatten();
        let base = next.as_ref().map_or(i64::MAX, |(header, _)| header.base_offset().get());
        while let Some((source, part)) = plan.source.zip(parts.next_if(|part| part.offsets.start < base)) {
            copy.run(source, &part.dir, &part.bucket_log.spans, part.offsets.clone()).await?;
        }
        let (Some((header, batch)), Some(file)) = (next, &file) else { return Ok(()) };
        if base.max(present.get()) < copy.log.to || header.next_offset().get() > partition.end {
            return Err(file.damaged(format_args!("offset {base} is out of order")));
        }
        let mut new = Vec::new();
        if header.base_offset() >= present {
            new.push((header, batch));
        } else if header.next_offset() > present {
            new.extend(
                committed_in_log(&batch, present, &[]).batches.batches().filter(|(it, _)| it.count() > 0),
            );
        }
        for (header, batch) in new {
            copy.log.push(&header, &batch).await?;
            copy.copied.records += header.count() as u64;
            copy.copied.bytes += batch.len() as u64;
        }
    }
}

/// Appends batches to a partition at their offsets, in requests of a bounded size.
pub(crate) struct Appender<'a> {
    restore: Restore,
    progress: &'a dyn Fn(Progress<'_>),
    pub(crate) tp: TopicPartition,
    /// The topic's name in the backup.
    saved_name: String,
    is_tiered: bool,
    /// The log ends at `from`; `waiting` has the batches between `from` and `to`.
    from: i64,
    to: i64,
    waiting: BytesMut,
}

impl<'a> Appender<'a> {
    pub(crate) fn new(
        restore: Restore,
        topic: &TopicBackup,
        partition: usize,
        progress: &'a dyn Fn(Progress<'_>),
    ) -> Self {
        let tp = TopicPartition::new(topic.name.as_str(), partition as i32);
        let is_tiered = tiered::is_tiered(&topic.configs);
        let saved_name = topic.saved_name().to_owned();
        Appender { restore, progress, tp, saved_name, is_tiered, from: 0, to: 0, waiting: BytesMut::new() }
    }

    /// Adds a batch with records that follows the previous ones.
    pub(crate) async fn push(&mut self, header: &BatchHeader, batch: &[u8]) -> Result<(), Failure> {
        let next = header.next_offset().get();
        if next - self.from > REQUEST_SPAN {
            self.send(header.base_offset().get()).await?;
        } else if self.waiting.len() + batch.len() > REQUEST_BYTES {
            self.send(self.to).await?;
        }
        self.waiting.extend_from_slice(batch);
        self.to = next;
        Ok(())
    }

    /// Gives the log the start and the end that the partition had.
    pub(crate) async fn finish(&mut self, admin: &Admin, partition: &PartitionBackup) -> Result<(), Failure> {
        self.send(partition.end).await?;
        if partition.start > 0 {
            admin.delete_records(&self.tp, Some(partition.start)).await?;
        }
        Ok(())
    }

    /// Sends the waiting batches, and moves the end of the log to `end`.
    async fn send(&mut self, end: i64) -> Result<(), Failure> {
        while self.from < end {
            let next = if self.waiting.is_empty() { end.min(self.from + REQUEST_SPAN) } else { self.to };
            let batches = self.waiting.split().freeze();
            let began = Instant::now();
            while let Err(error) = self.restore.append(&self.tp, self.from, next, batches.clone()).await {
                let may_pass = self.is_tiered && error.code().is_some() && error.is_retriable();
                if !may_pass || began.elapsed() >= WAIT_FOR_ROOM {
                    return Err(failed(error));
                }
                (self.progress)(Progress::Warning(&format!(
                    "waiting for uploads and local retention: {error}"
                )));
                tokio::time::sleep(crate::copy::PAUSE).await;
            }
            self.from = next;
        }
        Ok(())
    }
}
