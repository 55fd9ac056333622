//! Restores tiered topics from their bucket alone. It only reads the old cluster's objects.

use crate::failure::{Cause, Failure};
use crate::fill::Appender;
use crate::format::{Manifest, PartitionBackup, TopicBackup};
use crate::ingest::IngestHold;
use crate::plan::Plan;
use crate::restore::{create_topics, validate_topics, warn_of_fewer_replicas};
use crate::retention::keeps_less;
use crate::source::{BucketTopic, PartitionCopy, Source};
use crate::{CONCURRENCY, Pass, Progress, RETENTION, adopt, compare, targets, tiered};
use futures::future::LocalBoxFuture;
use futures::stream::{self, StreamExt, TryStreamExt};
use std::cell::Cell;
use std::fmt;
use std::ops::Range;
use std::time::Duration;
use strandline_bucket::{Bucket, ObjectSpan, TopicDescription};
use strandline_client::{Admin, Client, TopicPartition};

/// The records to restore from a bucket.
#[derive(Clone, Debug)]
pub struct BucketOptions {
    /// Names of topics, or their directories (`CLUSTER` or `CLUSTER/TOPICID-TIER`); all if it is empty.
    pub topics: Vec<String>,
    /// Each partition begins with its first record that has this timestamp or a later one.
    pub since_ms: Option<i64>,
    /// Time for which a failed call to the bucket is repeated.
    pub patience: Duration,
    /// The name under which the only topic is restored.
    pub new_name: Option<String>,
    /// Ends after the checks.
    pub dry_run: bool,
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

impl fmt::Display for MissingRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let MissingRange { partition, offsets, why } = self;
        write!(f, "{partition} lacks the offsets {} to {}: {why}", offsets.start, offsets.end - 1)
    }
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
    /// Partitions of which the bucket has nothing, not even the log start that each leader writes.
    pub absent: Vec<TopicPartition>,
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
        let admin = &client.admin();
        let source = Source { bucket, patience: options.patience, progress, has_warned };
        let mut report = BucketReport::default();
        let found = find(source, options, &mut report).await?;
        report.topics = found.iter().map(BucketTopic::without_records).collect();
        if let Some(new_name) = &options.new_name {
            targets::rename(&mut report.topics, new_name)?;
        }
        report.warnings.extend(report.topics.iter_mut().filter_map(lift_retention));
        report
            .warnings
            .extend(tiered::drop_tiering_without_bucket(admin, report.topics.iter_mut().collect()).await);
        let targets = targets::find(admin, &report.topics, &Plan::default()).await?;
        progress(Progress::Compared(&targets));
        targets::must_be_free(
            &targets,
            "strandline cluster restore --from-bucket LOCATION",
            &options.topics,
        )?;
        let missing = targets::missing(&report.topics, &targets);
        validate_topics(admin, &missing).await?;
        if options.dry_run {
            report.warnings.iter().for_each(|warning| progress(Progress::Warning(warning)));
            return Ok(report);
        }
        progress(Progress::Changing);
        let mut hold = IngestHold::default();
        report.warnings.extend(hold.begin(admin, &report.topics).await?);
        create_topics(admin, &missing).await?;
        let filled = fill(source, options.since_ms, admin, &found, &mut report).await;
        filled.map_err(|failure| targets::incomplete(failure, &targets))?;
        if let Some(warning) = hold.end(admin, &report.topics, true).await? {
            progress(Progress::Warning(&warning));
            report.warnings.push(warning);
        }
        Ok(report)
    })
}

impl BucketTopic {
    fn is_named(&self, name: &str) -> bool {
        name == self.description.name || name.trim_end_matches('/') == self.path
    }

    fn is_called(&self, name: &str) -> bool {
        self.is_named(name) || self.path.split('/').next() == Some(name.trim_end_matches('/'))
    }

    fn bytes(&self) -> u64 {
        let spans = self.partitions.values().flat_map(|(_, bucket_log)| &bucket_log.spans);
        spans.fold(0, |sum, span| sum.saturating_add(span.bytes))
    }

    fn without_records(&self) -> TopicBackup {
        let TopicDescription { name, replicas, configs, .. } = self.description.clone();
        TopicBackup {
            name,
            replication_factor: replicas.max(1) as i32,
            configs,
            partitions: vec![PartitionBackup::default(); self.partition_count()],
            ..TopicBackup::default()
        }
    }
}

/// Removes the limits of retention: those in an object may be outdated, and would delete restored records. Returns a
/// warning if there were any.
fn lift_retention(topic: &mut TopicBackup) -> Option<String> {
    let mut lifted = Vec::new();
    for key in RETENTION {
        match topic.configs.insert(key.to_owned(), "-1".to_owned()) {
            Some(old) if !keeps_less(&old, "-1") => {}
            old => lifted.push(format!(
                "{key}=-1 instead of {}",
                old.as_deref().unwrap_or("the default").escape_debug()
            )),
        }
    }
    if lifted.is_empty() {
        return None;
    }
    let name = topic.name.escape_debug();
    Some(format!("topic {name} gets {}, so that no restored record is deleted", lifted.join(" and ")))
}

/// Returns the wanted topics. Each name must have one directory.
async fn find(
    source: Source<'_>,
    options: &BucketOptions,
    report: &mut BucketReport,
) -> Result<Vec<BucketTopic>, Failure> {
    let mut found = Vec::new();
    let names = &options.topics;
    let wants = |topic: &BucketTopic| names.is_empty() || names.iter().any(|name| topic.is_called(name));
    // The location may hold other things too, such as `lost+found`.
    let is_cluster = |name: &&String| name.split('-').map(str::len).eq([8, 4, 4, 4, 12]);
    for cluster in source.directories("").await?.iter().filter(is_cluster) {
        for path in source.directories(cluster).await? {
            let topic = source.survey(path, &wants).await?;
            if !wants(&topic) || topic.partitions.values().all(|(_, bucket_log)| bucket_log.spans.is_empty())
            {
                continue;
            }
            if topic.has_ended {
                let name = topic.description.name.escape_debug();
                let path = &topic.path;
                let ended = format!("topic {name} in {path} was deleted, or its tiering disabled");
                if !names.iter().any(|name| topic.is_named(name)) {
                    report.warnings.push(format!("{ended}; it is restored only if --topic names it"));
                    continue;
                }
                report.warnings.push(ended);
            }
            if topic.description.name.is_empty() {
                report.unreadable.push(topic.path)
            } else {
                found.push(topic)
            }
        }
    }
    let unknown = names.iter().find(|name| !found.iter().any(|topic| topic.is_called(name)));
    if unknown.is_some() || found.is_empty() {
        report.warnings.iter().for_each(|warning| (source.progress)(Progress::Warning(warning)));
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
            message += &format!("\n  {}  {} bytes", topic.path, topic.bytes());
            if let Some(Ok(time)) = topic.newest_ms.map(jiff::Timestamp::from_millisecond) {
                message += &format!(", until {time:.0}");
            }
        }
        return Err(Failure::new(Cause::Usage, message).hint(
            "nothing was restored; give --topic one of these directories, or its first part for all \
                 topics of that cluster",
        ));
    }
    Ok(found)
}

/// Copies the records into the empty topics, and compares the ends of their logs.
async fn fill(
    source: Source<'_>,
    since_ms: Option<i64>,
    admin: &Admin,
    found: &[BucketTopic],
    report: &mut BucketReport,
) -> Result<(), Failure> {
    let progress = source.progress;
    report.warnings.extend(warn_of_fewer_replicas(admin, &report.topics).await?);
    report.warnings.iter().for_each(|warning| progress(Progress::Warning(warning)));
    let restore = admin.begin_restore().await?;
    let mut copies = Vec::new();
    for (topic, found) in report.topics.iter_mut().zip(found) {
        let empty = topic.clone();
        let restore = restore.with_producer_id(adopt::mark(found.identity()));
        for (number, copied) in (0_u32..).zip(&mut topic.partitions) {
            let log = Appender::new(restore.clone(), &empty, number as usize, progress);
            match found.partitions.get(&number) {
                Some((dir, bucket_log)) => {
                    copies.push((PartitionCopy::new(log, since_ms), copied, dir, bucket_log))
                }
                None => report.absent.push(log.tp),
            }
        }
    }
    progress(Progress::Began(Pass::Restore, copies.len()));
    let copies = stream::iter(copies).map(|(mut copy, copied, dir, bucket_log)| async move {
        let is_old = |span: &&ObjectSpan| since_ms.is_some_and(|ms| span.name.max_timestamp_ms < ms);
        let (old, wanted) = bucket_log.spans.split_at(bucket_log.spans.iter().take_while(is_old).count());
        let start =
            old.last().map(|span| span.end).or(bucket_log.start.map(|(_, start)| start)).unwrap_or_default();
        let end = wanted.last().map_or(start, |span| span.end);
        copy.run(source, dir, wanted, start.get()..end.get()).await?;
        copy.log.finish(admin, &copy.copied).await?;
        progress(Progress::Partition(Pass::Restore, &copy.log.tp, copy.copied.bytes));
        *copied = copy.copied;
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
