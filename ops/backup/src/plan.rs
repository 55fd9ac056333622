//! Decides where a restore takes the records of tiered topics from, before it changes anything.
//!
//! ```text
//!   offsets   remote.start ──────── start ──────── end ──────────────►
//!   source                bucket            file        bucket: uploaded after the backup
//! ```
//!
//! A topic's objects are found by the ids of cluster and topic. Only backups of older releases need its name.

use crate::failure::{Cause, Failure};
use crate::format::{Manifest, PartitionBackup, TopicBackup};
use crate::retention::keeps_less;
use crate::source::{BucketTopic, Source, Upload};
use crate::{RETENTION, count};
use std::collections::BTreeMap;
use std::ops::Range;
use strandline_bucket::{BucketLog, PartitionDir};
use strandline_client::TopicPartition;
use strandline_record::RunName;

/// The work of a restore beyond copying files into new topics.
#[derive(Default)]
pub(crate) struct Plan<'a> {
    pub source: Option<Source<'a>>,
    /// The offsets to copy from the bucket, in order.
    pub parts: BTreeMap<TopicPartition, Vec<BucketRange>>,
    /// The topics that exist already, by name.
    pub adopted: BTreeMap<String, AdoptedTopic>,
    /// The tiered topics that exist and cannot be adopted, each with the reason.
    pub occupied: BTreeMap<String, &'static str>,
    /// Warnings about intended differences from the backup.
    pub remarks: Vec<String>,
    /// Warnings about records that will be missing.
    pub losses: Vec<String>,
}

/// Consecutive offsets in one directory of the bucket.
pub(crate) struct BucketRange {
    pub dir: PartitionDir,
    pub bucket_log: BucketLog,
    pub offsets: Range<i64>,
}

/// A topic that an earlier restore from the bucket has created.
pub(crate) struct AdoptedTopic {
    /// The end of each log.
    pub ends: Vec<i64>,
    /// Whether it gets the backup's settings.
    pub takes_settings: bool,
    /// The mark of its restored batches.
    pub producer_id: Option<i64>,
}

/// Finds the objects of the manifest's topics, and gives their partitions the bounds that they will have.
/// `is_whole`: whether all topics were asked for.
pub(crate) async fn with_bucket<'a>(
    source: Source<'a>,
    manifest: &mut Manifest,
    is_whole: bool,
) -> Result<Plan<'a>, Failure> {
    let mut plan = Plan { source: Some(source), ..Plan::default() };
    let cluster = manifest.cluster_id.clone();
    let mut found = Vec::new();
    let is_saved = |found: &BucketTopic| manifest.topics.iter().any(|topic| is_of(found, topic, &cluster));
    for path in source.directories(&cluster).await? {
        found.push(source.survey(path, &is_saved).await?);
    }
    if found.is_empty() && manifest.topics.iter().any(TopicBackup::needs_bucket) {
        let message =
            format!("the bucket has no topics of the backup's cluster {cluster}; nothing was restored");
        return Err(
            Failure::new(Cause::NotFound, message).hint("give the remote.log.location of that cluster")
        );
    }
    let is_other =
        |it: &&BucketTopic| is_whole && !it.has_ended && !it.description.name.is_empty() && !is_saved(it);
    plan.remarks.extend(found.iter().filter(is_other).map(|other| {
        let name = other.description.name.escape_debug();
        let path = &other.path;
        format!("the bucket's topic {name} is not in the backup; `--from-bucket` alone restores it with --topic {path}")
    }));
    for topic in &mut manifest.topics {
        let own: Vec<&BucketTopic> = found.iter().filter(|found| is_of(found, topic, &cluster)).collect();
        if own.iter().any(|found| found.identity() != own[0].identity()) {
            let message = format!("the bucket has several topics {}; nothing was restored", topic.name);
            return Err(Failure::new(Cause::Usage, message).hint(
                "a backup of an older release does not say which one it had; choose one with `restore --from-bucket` \
                 alone, and then restore the backup alone",
            ));
        }
        let newest =
            own.into_iter().max_by_key(|found| found.partitions.values().next().map(|(dir, _)| dir.tier));
        if newest.is_some() || topic.id.is_some() || topic.in_bucket {
            plan.add_topic(source, topic, newest).await?;
        }
    }
    Ok(plan)
}

fn is_of(found: &BucketTopic, topic: &TopicBackup, cluster: &str) -> bool {
    match &topic.id {
        Some(id) => found.identity() == format!("{cluster}/{id}"),
        None => topic.in_bucket && found.description.name == topic.saved_name(),
    }
}

impl Plan<'_> {
    /// `newest` is the topic's directory of its last period of tiering.
    async fn add_topic(
        &mut self,
        source: Source<'_>,
        topic: &mut TopicBackup,
        newest: Option<&BucketTopic>,
    ) -> Result<(), Failure> {
        let name = topic.name.clone();
        let by_name = topic.id.is_none();
        if let Some(found) = newest {
            self.remarks.extend(by_name.then(|| {
                format!(
                    "the backup is of an older release, so {} counts as topic {name} by its name",
                    found.path
                )
            }));
            let partitions = topic.partitions.len().max(found.partition_count());
            topic.partitions.resize(partitions, PartitionBackup::default());
            for (number, upload) in &found.last_uploads {
                let saved = topic.partitions.get(*number as usize);
                if saved.is_some_and(|saved| is_after(upload, saved)) {
                    self.keep_raised_retention(topic, &upload.configs);
                }
            }
        }
        let mut expired = 0;
        let mut later = 0;
        for (number, partition) in (0_u32..).zip(&mut topic.partitions) {
            let tp = TopicPartition::new(name.as_str(), number as i32);
            let now = newest.and_then(|found| found.partitions.get(&number));
            let then = match partition.last_run() {
                Some((dir, run)) => Some((dir, BucketLog::until(&dir, &source.list(&dir).await?, Some(run)))),
                None => now.cloned(),
            };
            let first = if by_name { 0 } else { partition.first_offset() };
            let Some((dir, bucket_log)) = then else {
                self.losses.extend((first < partition.start).then(|| {
                    format!(
                        "{tp} lacks the offsets {first} to {}: the bucket has no objects of it",
                        partition.start - 1
                    )
                }));
                continue;
            };
            let kept = start_of(&bucket_log).max(first).min(partition.start);
            expired += if by_name { 0 } else { kept - first };
            let gaps = partition.take_gaps(start_of(&bucket_log));
            let wanted = std::iter::once(kept..partition.start).chain(gaps);
            let mut parts: Vec<BucketRange> =
                wanted.map(|offsets| BucketRange::new(dir, &bucket_log, offsets)).collect();
            if let Some((now_dir, now)) = now {
                let end = now.spans.last().map_or(0, |span| span.end.get());
                let tail = BucketRange::new(*now_dir, now, start_of(now).max(partition.end)..end);
                // A rewind, or an older copy of the cluster, replaces runs that were agreed.
                let last = partition.remote.as_ref().map_or(0, |remote| remote.end.min(partition.end)) - 1;
                if *now_dir == dir && run_at(&bucket_log, last) != run_at(now, last) {
                    self.remarks.push(format!(
                        "the bucket's later records of {tp} are of another history, and left out"
                    ));
                } else if !tail.offsets.is_empty() {
                    if partition.end < tail.offsets.start {
                        self.remarks.push(format!(
                            "the old cluster has deleted the offsets {} to {} of {tp}, which are newer than the \
                             backup; consumers skip them",
                            partition.end,
                            tail.offsets.start - 1
                        ));
                    }
                    (later, partition.end) = (later + (end - tail.offsets.start), end);
                    parts.push(tail);
                }
            }
            partition.start = kept;
            self.parts.insert(tp, parts);
        }
        if expired > 0 {
            let offsets = count(expired as usize, "offset");
            self.remarks.push(format!(
                "the old cluster has deleted the first {offsets} of topic {name} since the backup"
            ));
        }
        if later > 0 {
            let offsets = count(later as usize, "offset");
            self.remarks
                .push(format!("topic {name} also gets {offsets} that the bucket received after the backup"));
        }
        Ok(())
    }

    /// Takes the limits of an object that is newer than the backup, if they keep more.
    fn keep_raised_retention(&mut self, topic: &mut TopicBackup, configs: &BTreeMap<String, String>) {
        for key in RETENTION {
            let saved = topic.configs.get(key).or(topic.retention.get(key));
            let newer = configs.get(key);
            if let Some(newer) = newer.filter(|newer| saved.is_some_and(|saved| keeps_less(saved, newer))) {
                self.remarks
                    .push(format!("topic {} gets {key}={newer}, which it had after the backup", topic.name));
                topic.configs.insert(key.to_owned(), newer.clone());
            }
        }
    }
}

impl BucketRange {
    fn new(dir: PartitionDir, bucket_log: &BucketLog, offsets: Range<i64>) -> BucketRange {
        let all = bucket_log.spans.iter().copied();
        let spans =
            all.filter(|it| it.name.base.get().max(offsets.start) < it.end.get().min(offsets.end)).collect();
        BucketRange { dir, bucket_log: BucketLog { start: bucket_log.start, spans }, offsets }
    }
}

/// Returns whether an object was uploaded after the backup of its partition. The times of its records cannot tell.
fn is_after(upload: &Upload, saved: &PartitionBackup) -> bool {
    let saved_end = saved.remote.as_ref().map_or(saved.end, |remote| remote.end);
    let saved_run = saved.last_run().map(|(dir, run)| (dir.tier, run));
    // After a rewind, or in another period of tiering, a later run can end at a lower offset.
    let is_later_run = saved_run.is_some_and(|saved_run| (upload.dir.tier, upload.span.run) > saved_run);
    is_later_run || upload.span.end.get() > saved_end
}

fn start_of(bucket_log: &BucketLog) -> i64 {
    bucket_log.start.map_or(0, |(_, start)| start.get())
}

fn run_at(bucket_log: &BucketLog, offset: i64) -> Option<RunName> {
    bucket_log
        .spans
        .iter()
        .find(|it| (it.name.base.get()..it.end.get()).contains(&offset))
        .map(|span| span.run)
}
