//! Restores tiered topics from their bucket alone. It only reads the old cluster's objects.

use crate::failure::{Cause, Failure};
use crate::format::{Manifest, PartitionBackup, TopicBackup};
use crate::restore::{Appender, create_topics, missing_topics, warn_of_fewer_replicas};
use crate::{CONCURRENCY, Pass, Progress, RETENTION, compare, tiered};
use bytes::Bytes;
use futures::future::LocalBoxFuture;
use futures::stream::{self, StreamExt, TryStreamExt};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use strandline_bucket::{Block, Bucket, BucketError, Header, PartitionDir, Piece, Survey, TopicDescription};
use strandline_client::{Admin, Client, TopicPartition};
use strandline_record::{GAP_MAX, Offset, committed_in_log};
use tokio::time::Instant;

/// Reads after which an object counts as damaged, because bytes may also change on their way.
const READS_OF_DAMAGE: u32 = 3;
/// Blocks of one partition that are requested at the same time.
const BLOCKS_AT_ONCE: usize = 8;
/// Bounds the memory for a partition count from the bucket. The cluster checks its own limit.
const PARTITIONS_MAX: u32 = 1_000_000;

/// The records to restore from a bucket.
#[derive(Clone, Debug)]
pub struct BucketOptions {
    /// Names of topics, or their directories (`CLUSTER` or `CLUSTER/TOPICID-TIER`); all if it is empty.
    pub topics: Vec<String>,
    /// Each partition begins with its first record that has this timestamp or a later one.
    pub since_ms: Option<i64>,
    /// Time for which a failed call to the bucket is repeated.
    pub patience: Duration,
}

/// Offsets that stay without records, because their objects are missing or damaged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingRange {
    /// The restored partition.
    pub partition: TopicPartition,
    /// The offsets.
    pub offsets: Range<i64>,
    /// The reason for the first of them.
    pub why: String,
}

/// Result of a restore from a bucket.
#[derive(Clone, Debug, Default)]
pub struct BucketReport {
    /// The restored topics, with the offsets and sizes of their partitions.
    pub topics: Vec<TopicBackup>,
    /// The gaps in them.
    pub missing: Vec<MissingRange>,
    /// Directories of topics that are left out, because none of their objects is readable.
    pub unreadable: Vec<String>,
    /// Intended differences from the old topics.
    pub warnings: Vec<String>,
}

/// Creates the topics of a bucket, and copies their committed records at the offsets that they had.
#[inline(never)]
pub fn restore_from_bucket<'a>(
    client: &'a Client,
    bucket: &'a dyn Bucket,
    options: &'a BucketOptions,
    progress: &'a dyn Fn(Progress<'_>),
) -> LocalBoxFuture<'a, Result<BucketReport, Failure>> {
    Box::pin(async move {
        let has_warned = &Cell::new(false);
        let (admin, source) = (&client.admin(), Source { bucket, options, progress, has_warned });
        let mut report = BucketReport::default();
        let found = source.find(&mut report.unreadable).await?;
        report.topics = found.iter().map(FoundTopic::without_records).collect();
        report.warnings = tiered::drop_tiering_without_bucket(admin, &mut report.topics).await;
        create_topics(admin, &missing_topics(admin, &report.topics).await?, progress).await?;
        source.fill(admin, &found, &mut report).await.map_err(|failure| {
            failure
                .context("the restore is incomplete; delete the topics that it created before you repeat it")
        })?;
        Ok(report)
    })
}

/// The directory of a topic.
#[derive(Default)]
struct FoundTopic {
    path: String,
    /// From the newest object. The name is empty if no object is readable.
    description: TopicDescription,
    newest_ms: i64,
    partitions: BTreeMap<u32, (PartitionDir, Survey)>,
}

impl FoundTopic {
    fn is_called(&self, name: &str) -> bool {
        let name = name.trim_end_matches('/');
        name == self.description.name || name == self.path || self.path.split('/').next() == Some(name)
    }

    fn bytes(&self) -> u64 {
        let pieces = self.partitions.values().flat_map(|(_, survey)| &survey.pieces);
        pieces.fold(0, |sum, piece| sum.saturating_add(piece.bytes))
    }

    fn without_records(&self) -> TopicBackup {
        let TopicDescription { name, partitions, replicas, configs } = self.description.clone();
        let partitions = self.partitions.keys().map(|number| number + 1).fold(partitions, u32::max);
        TopicBackup {
            name,
            replication_factor: replicas.max(1) as i32,
            awaited_replicas: None,
            configs,
            retention: RETENTION.map(|key| (key.to_owned(), "-1".to_owned())).into(),
            partitions: vec![PartitionBackup::default(); partitions.min(PARTITIONS_MAX) as usize],
            in_bucket: false,
        }
    }
}

/// The bucket, with retries.
#[derive(Clone, Copy)]
struct Source<'a> {
    bucket: &'a dyn Bucket,
    options: &'a BucketOptions,
    progress: &'a dyn Fn(Progress<'_>),
    /// Whether a failed call has been reported. Many calls fail at the same time.
    has_warned: &'a Cell<bool>,
}

impl Source<'_> {
    /// Repeats a call. The inner error is a missing or damaged object; an outage is never taken for one.
    async fn call<T>(
        self,
        call: impl AsyncFn() -> Result<T, BucketError>,
    ) -> Result<Result<T, BucketError>, Failure> {
        let (began, mut reads) = (Instant::now(), 1);
        loop {
            match call().await {
                Err(error @ BucketError::Unavailable(_)) if began.elapsed() >= self.options.patience => {
                    return Err(error.into());
                }
                Err(BucketError::Unavailable(why)) => {
                    if !self.has_warned.replace(true) {
                        let seconds = self.options.patience.as_secs();
                        (self.progress)(Progress::Warning(&format!("retrying for {seconds} s: {why}")));
                    }
                    tokio::time::sleep(crate::copy::PAUSE).await;
                }
                Err(BucketError::Damaged(_)) if reads < READS_OF_DAMAGE => reads += 1,
                result => return Ok(result),
            }
        }
    }

    async fn directories(self, path: &str) -> Result<Vec<String>, Failure> {
        let names = self.call(async || self.bucket.directories(path).await).await??;
        Ok(names.iter().map(|name| format!("{path}/{name}").trim_start_matches('/').to_owned()).collect())
    }

    async fn header(self, path: &str, piece: &Piece) -> Result<Result<Header, BucketError>, Failure> {
        if piece.bytes == 0 {
            return Ok(Err(cut_off(path)));
        }
        self.call(async || Header::read(self.bucket, path, &piece.name).await).await
    }

    async fn block(
        self,
        path: &str,
        piece: &Piece,
        block: &Block,
    ) -> Result<Result<Bytes, BucketError>, Failure> {
        if block.range().end > piece.bytes {
            return Ok(Err(cut_off(path)));
        }
        let read = async || {
            let bytes = self.bucket.get_range(path, block.range()).await?;
            block.verify(&bytes).map(|()| bytes).map_err(|damage| damage.at(path))
        };
        self.call(read).await
    }

    fn wants(self, topic: &FoundTopic) -> bool {
        self.options.topics.is_empty() || self.options.topics.iter().any(|name| topic.is_called(name))
    }

    /// Returns the wanted topics. Each name must have one directory.
    async fn find(self, unreadable: &mut Vec<String>) -> Result<Vec<FoundTopic>, Failure> {
        let mut found = Vec::new();
        // The location may hold other things too, such as `lost+found`.
        let is_cluster = |name: &&String| name.split('-').map(str::len).eq([8, 4, 4, 4, 12]);
        for cluster in self.directories("").await?.iter().filter(is_cluster) {
            for path in self.directories(cluster).await? {
                let topic = self.survey(path).await?;
                if self.wants(&topic) && !topic.description.name.is_empty() {
                    found.push(topic);
                } else if self.wants(&topic) && topic.partitions.values().any(|(_, it)| !it.pieces.is_empty())
                {
                    unreadable.push(topic.path);
                }
            }
        }
        let unknown =
            self.options.topics.iter().find(|name| !found.iter().any(|topic| topic.is_called(name)));
        if unknown.is_some() || found.is_empty() {
            let topic = unknown.map_or("any topic".to_owned(), |name| format!("topic {name}"));
            return Err(Failure::new(
                Cause::NotFound,
                format_args!("the bucket has no readable records of {topic}"),
            )
            .hint("give the remote.log.location of the old cluster; only uploaded records are there"));
        }
        found.sort_by_key(|topic| (topic.description.name.clone(), topic.newest_ms));
        let mut by_name = found.chunk_by(|a, b| a.description.name == b.description.name);
        if let Some(same) = by_name.find(|same| same.len() > 1) {
            let mut message =
                format!("the bucket has several topics {}:", same[0].description.name.escape_debug());
            for topic in same {
                let time = jiff::Timestamp::from_millisecond(topic.newest_ms).unwrap_or_default();
                message += &format!("\n  {}  {} bytes, until {time:.0}", topic.path, topic.bytes());
            }
            return Err(Failure::new(Cause::Usage, message).hint(
                "nothing was restored; give --topic one of these directories, or its first part for all \
                 topics of that cluster",
            ));
        }
        Ok(found)
    }

    /// Lists the partitions of a topic. Stops as soon as its name shows that it is not wanted.
    async fn survey(self, path: String) -> Result<FoundTopic, Failure> {
        let mut topic = FoundTopic { path, ..FoundTopic::default() };
        for path in self.directories(&topic.path).await? {
            let Some(dir) = PartitionDir::of(&path) else { continue };
            let survey = Survey::of(&dir, &self.call(async || self.bucket.list(&path).await).await??);
            for piece in survey.pieces.iter().rev() {
                let Ok(header) = self.header(&dir.object(piece.run, &piece.name), piece).await? else {
                    continue;
                };
                // The number of partitions only grows, whatever the clocks say.
                let known = (topic.description.partitions, topic.newest_ms);
                if (header.topic.partitions, piece.name.age_time_ms) > known {
                    (topic.description, topic.newest_ms) = (header.topic, piece.name.age_time_ms);
                }
                break;
            }
            topic.partitions.insert(dir.tp.partition.get() as u32, (dir, survey));
            if !topic.description.name.is_empty() && !self.wants(&topic) {
                break;
            }
        }
        Ok(topic)
    }

    /// Copies the records into the empty topics, and compares the ends of their logs.
    async fn fill(
        self,
        admin: &Admin,
        found: &[FoundTopic],
        report: &mut BucketReport,
    ) -> Result<(), Failure> {
        let progress = self.progress;
        report.warnings.extend(tiered::lift_default_retention(admin, &report.topics).await?);
        report.warnings.extend(warn_of_fewer_replicas(admin, &report.topics).await?);
        report.warnings.iter().for_each(|warning| progress(Progress::Warning(warning)));
        let (restore, mut copies) = (&admin.begin_restore().await?, Vec::new());
        for (topic, found) in report.topics.iter_mut().zip(found) {
            let empty = topic.clone();
            for (number, copied) in (0..).zip(&mut topic.partitions) {
                let Some((dir, survey)) = found.partitions.get(&number) else { continue };
                let log = Appender::new(restore, &empty, number as usize, progress);
                let copy =
                    PartitionCopy { log, copied, since_ms: self.options.since_ms, missing: Vec::new() };
                copies.push((copy, dir, survey));
            }
        }
        progress(Progress::Began(Pass::Restore, copies.len()));
        let copies = stream::iter(copies).map(|(mut copy, dir, survey)| async move {
            copy.run(self, dir, survey).await?;
            copy.log.finish(admin, copy.copied).await?;
            progress(Progress::Partition(Pass::Restore, &copy.log.tp, copy.copied.bytes));
            Ok::<_, Failure>(copy.missing)
        });
        report.missing = copies.buffer_unordered(CONCURRENCY).try_concat().await?;
        report.missing.sort_by(|a, b| a.partition.cmp(&b.partition));
        progress(Progress::Ended);
        let mut manifest = Manifest::new(0, String::new());
        manifest.topics.clone_from(&report.topics);
        let shortfall = compare::records(admin, &manifest).await?.pop();
        shortfall.map_or(Ok(()), |why| Err(Failure::new(Cause::Other, why)))
    }
}

/// The error for a range beyond the end looks like an outage, so the listed size decides.
fn cut_off(path: &str) -> BucketError {
    BucketError::Damaged(format!("{path} in the bucket is cut off"))
}

/// The copy of one partition.
struct PartitionCopy<'a> {
    log: Appender<'a>,
    /// Every offset from its start to its end is copied or in `missing`.
    copied: &'a mut PartitionBackup,
    /// Set until the first wanted record is found.
    since_ms: Option<i64>,
    missing: Vec<MissingRange>,
}

impl PartitionCopy<'_> {
    async fn run(&mut self, source: Source<'_>, dir: &PartitionDir, survey: &Survey) -> Result<(), Failure> {
        let is_old = |piece: &&Piece| self.since_ms.is_some_and(|ms| piece.name.max_timestamp_ms < ms);
        let (old, wanted) = survey.pieces.split_at(survey.pieces.iter().take_while(is_old).count());
        let start = old.last().map(|piece| piece.end).or(survey.start.map(|(_, start)| start));
        self.begin_at(start.unwrap_or_default());
        // Empty offsets cost requests, so an absurd name would keep the restore busy forever.
        if let Some(end) =
            wanted.last().map(|piece| piece.end).or(start).filter(|end| end.get() > GAP_MAX << 6)
        {
            let message = format!("{} has an object with the impossible offset {end}; remove it", dir.path());
            return Err(Failure::new(Cause::Other, message));
        }
        for piece in wanted {
            self.lack(piece.name.base, &"no object has them");
            let path = &dir.object(piece.run, &piece.name);
            let header = match source.header(path, piece).await? {
                Ok(header) => header,
                Err(error) => {
                    self.lack(piece.end, &error);
                    continue;
                }
            };
            let from = Offset(self.copied.end);
            let blocks = header.blocks.iter().filter(|block| block.end > from && block.base < piece.end);
            let read = |block| async move { (block, source.block(path, piece, block).await) };
            // Collected first: a request that waited for the cluster would run into its deadline.
            let blocks: Vec<_> = stream::iter(blocks).map(read).buffered(BLOCKS_AT_ONCE).collect().await;
            for (block, bytes) in blocks {
                match bytes? {
                    Ok(bytes) => self.append(&header, &bytes, block.end.min(piece.end)).await?,
                    Err(error) => self.lack(block.end.min(piece.end), &error),
                }
            }
        }
        Ok(())
    }

    /// Appends the committed records of a block, up to `end`.
    async fn append(&mut self, header: &Header, block: &Bytes, end: Offset) -> Result<(), Failure> {
        let committed = |from| committed_in_log(block, Offset(from), &header.aborted);
        if let Some(since_ms) = self.since_ms {
            let batches = committed(self.copied.end).batches;
            let first =
                batches.records().find(|record| record.timestamp_ms >= since_ms && record.offset < end);
            self.since_ms = first.is_none().then_some(since_ms);
            self.begin_at(first.map_or(batches.end().min(end), |record| record.offset));
        }
        let conversion = committed(self.copied.end);
        for (batch, bytes) in conversion.batches.batches() {
            if batch.count() > 0 {
                if batch.next_offset() > end {
                    break;
                }
                self.log.push(&batch, &bytes).await?;
                self.copied.records += batch.count() as u64;
                self.copied.bytes += bytes.len() as u64;
            }
            self.copied.end = batch.next_offset().min(end).get();
        }
        match conversion.unreadable {
            Some(batch) => self.lack(end, &batch),
            None => self.lack(end, &"a later object replaces the rest of their batch"),
        }
        Ok(())
    }

    fn begin_at(&mut self, start: Offset) {
        (self.copied.start, self.copied.end) = (start.get(), start.get());
    }

    /// Notes the offsets below `end` that are not copied yet as missing.
    fn lack(&mut self, end: Offset, why: &dyn ToString) {
        let offsets = self.copied.end..end.get();
        if offsets.is_empty() {
            return;
        }
        self.copied.end = offsets.end;
        match self.missing.last_mut().filter(|last| last.offsets.end == offsets.start) {
            Some(last) => last.offsets.end = offsets.end,
            None => self.missing.push(MissingRange {
                partition: self.log.tp.clone(),
                offsets,
                why: why.to_string(),
            }),
        }
    }
}
