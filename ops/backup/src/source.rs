//! The old cluster's bucket as a source of records. It is only read.

use crate::Progress;
use crate::failure::{Cause, Failure};
use crate::fill::Appender;
use crate::format::PartitionBackup;
use crate::from_bucket::MissingRange;
use bytes::Bytes;
use futures::stream::{self, StreamExt};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use strandline_bucket::{
    Bucket, BucketError, BucketLog, Header, ListedObject, ObjectSpan, PartitionDir, StoredObject,
    TopicDescription,
};
use strandline_record::{GAP_MAX, Offset, committed_in_log};
use tokio::time::Instant;

/// Blocks of one partition that are requested at the same time.
const BLOCKS_AT_ONCE: usize = 8;
/// Bounds the memory for a partition count from the bucket. The cluster checks its own limit.
const PARTITIONS_MAX: u32 = 1_000_000;

/// The directory of a topic.
#[derive(Default)]
pub(crate) struct BucketTopic {
    pub path: String,
    /// From the object with the newest records. The name is empty if no object is readable.
    pub description: TopicDescription,
    /// The time of these records, unless their object is undated.
    pub newest_ms: Option<i64>,
    /// The last readable object of each partition.
    pub last_uploads: BTreeMap<u32, Upload>,
    /// Whether the topic was deleted, or its tiering disabled.
    pub has_ended: bool,
    /// The partitions that have a log start or records.
    pub partitions: BTreeMap<u32, (PartitionDir, BucketLog)>,
}

/// An object, and the settings that its topic had when it was uploaded.
pub(crate) struct Upload {
    pub dir: PartitionDir,
    pub span: ObjectSpan,
    pub configs: BTreeMap<String, String>,
}

impl BucketTopic {
    /// `CLUSTER/TOPICID`.
    pub fn identity(&self) -> &str {
        self.path.rsplit_once('-').map_or("", |(identity, _)| identity)
    }

    pub fn partition_count(&self) -> usize {
        let count =
            self.partitions.keys().map(|number| number + 1).fold(self.description.partitions, u32::max);
        count.min(PARTITIONS_MAX) as usize
    }
}

/// The bucket, with retries.
#[derive(Clone, Copy)]
pub(crate) struct Source<'a> {
    pub bucket: &'a dyn Bucket,
    /// Time for which a failed call is repeated.
    pub patience: Duration,
    pub progress: &'a dyn Fn(Progress<'_>),
    /// Whether a failed call has been reported. Many calls fail at the same time.
    pub has_warned: &'a Cell<bool>,
}

impl<'a> Source<'a> {
    /// Repeats a call during an outage.
    async fn call<T>(self, call: impl AsyncFn() -> Result<T, BucketError>) -> Result<T, Failure> {
        let began = Instant::now();
        loop {
            match call().await {
                Err(BucketError::Unavailable(why)) if began.elapsed() < self.patience => {
                    if !self.has_warned.replace(true) {
                        let seconds = self.patience.as_secs();
                        (self.progress)(Progress::Warning(&format!("retrying for {seconds} s: {why}")));
                    }
                    tokio::time::sleep(crate::copy::PAUSE).await;
                }
                result => return Ok(result?),
            }
        }
    }

    pub async fn directories(self, path: &str) -> Result<Vec<String>, Failure> {
        let names = self.call(async || self.bucket.directories(path).await).await?;
        Ok(names.iter().map(|name| format!("{path}/{name}").trim_start_matches('/').to_owned()).collect())
    }

    pub async fn list(self, dir: &PartitionDir) -> Result<Vec<ListedObject>, Failure> {
        let path = dir.path();
        self.call(async || self.bucket.list(&path).await).await
    }

    fn object(self, dir: &PartitionDir, span: &ObjectSpan) -> StoredObject<'a> {
        StoredObject {
            bucket: self.bucket,
            path: dir.object(span.run, &span.name),
            name: span.name,
            bytes: span.bytes,
        }
    }

    /// Returns the timestamp of an object's first committed batch from `from` on, or its largest one if that cannot
    /// be read.
    pub async fn first_timestamp(
        self,
        dir: &PartitionDir,
        span: &ObjectSpan,
        from: i64,
    ) -> Result<i64, Failure> {
        let object = self.object(dir, span);
        let from = Offset(from);
        if let Ok(header) = self.call(async || object.header().await).await? {
            for block in header.blocks.iter().filter(|block| block.end > from) {
                let Ok(bytes) = self.call(async || object.block(block).await).await? else { continue };
                let committed = committed_in_log(&bytes, from.max(block.base), &header.aborted).batches;
                if let Some((batch, _)) = committed.batches().find(|(batch, _)| batch.count() > 0) {
                    return Ok(batch.max_timestamp());
                }
            }
        }
        Ok(span.name.max_timestamp_ms)
    }

    /// Lists the partitions of a topic. Stops as soon as it has a name, if it is not wanted.
    pub async fn survey(
        self,
        path: String,
        wants: &dyn Fn(&BucketTopic) -> bool,
    ) -> Result<BucketTopic, Failure> {
        let mut topic = BucketTopic { path, ..BucketTopic::default() };
        for path in self.directories(&topic.path).await? {
            let Some(dir) = PartitionDir::of(&path) else { continue };
            let number = dir.tp.partition.get() as u32;
            let listing = self.list(&dir).await?;
            let ended = dir.ended();
            topic.has_ended |= listing.iter().any(|listed| listed.path == ended);
            let bucket_log = BucketLog::of(&dir, &listing);
            for span in bucket_log.spans.iter().rev() {
                let object = self.object(&dir, span);
                let Ok(header) = self.call(async || object.header().await).await? else { continue };
                let upload = Upload { dir, span: *span, configs: header.topic.configs.clone() };
                topic.last_uploads.insert(number, upload);
                let time_ms = (!span.name.is_undated()).then_some(span.name.age_time_ms);
                // The number of partitions only grows, whatever the clocks say.
                let known = (topic.description.partitions, topic.newest_ms);
                if (header.topic.partitions, time_ms) > known {
                    topic.description = header.topic;
                    topic.newest_ms = time_ms;
                }
                break;
            }
            if bucket_log != BucketLog::default() {
                topic.partitions.insert(number, (dir, bucket_log));
            }
            if !topic.description.name.is_empty() && !wants(&topic) {
                break;
            }
        }
        Ok(topic)
    }
}

/// The copy of one partition's objects.
pub(crate) struct PartitionCopy<'a> {
    pub log: Appender<'a>,
    /// Every offset from its start to its end is copied or in `missing`.
    pub copied: PartitionBackup,
    /// Set until the first wanted record is found.
    since_ms: Option<i64>,
    pub missing: Vec<MissingRange>,
}

impl<'a> PartitionCopy<'a> {
    pub fn new(log: Appender<'a>, since_ms: Option<i64>) -> Self {
        PartitionCopy { log, copied: PartitionBackup::default(), since_ms, missing: Vec::new() }
    }

    /// Copies `offsets` out of the `spans` that overlap them.
    pub async fn run(
        &mut self,
        source: Source<'_>,
        dir: &PartitionDir,
        spans: &[ObjectSpan],
        offsets: Range<i64>,
    ) -> Result<(), Failure> {
        let end = Offset(offsets.end);
        self.begin_at(Offset(offsets.start));
        // Empty offsets cost requests, so an absurd name would keep the restore busy forever.
        if end.get() > GAP_MAX << 6 {
            let message = format!("{} has an object with the impossible offset {end}; remove it", dir.path());
            return Err(Failure::new(Cause::Other, message));
        }
        for span in spans {
            self.lack(span.name.base, &"no object has them");
            let object = &source.object(dir, span);
            let until = span.end.min(end);
            let header = match source.call(async || object.header().await).await? {
                Ok(header) => header,
                Err(error) => {
                    self.lack(until, &error);
                    continue;
                }
            };
            let from = Offset(self.copied.end);
            let blocks = header.blocks.iter().filter(|block| block.end > from && block.base < until);
            let reads = stream::iter(blocks)
                .map(|block| async move { (block, source.call(async || object.block(block).await).await) });
            // Collected first: a request that waited for the cluster would run into its deadline.
            let blocks: Vec<_> = reads.buffered(BLOCKS_AT_ONCE).collect().await;
            for (block, bytes) in blocks {
                match bytes? {
                    Ok(bytes) => self.append(&header, &bytes, block.end.min(until)).await?,
                    Err(error) => self.lack(block.end.min(until), &error),
                }
            }
        }
        self.lack(end, &"no object has them");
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
