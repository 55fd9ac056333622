//! Takes a backup.

use super::format::{
    BatchWriter, GroupBackup, Manifest, OffsetBackup, PartitionBackup, TopicBackup, create_directory,
    remove_topic,
};
use super::{CONCURRENCY, Options, Pass, Progress, RETENTION, Report, count, queues, replicas, state};
use crate::copy::{PAUSE, copy};
use crate::directory::Directory;
use crate::failure::{Cause, Failure};
use crate::tiered;
use futures::future::LocalBoxFuture;
use futures::stream::{self, StreamExt, TryStreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use strandline_client::{
    Admin, Client, Error, ErrorCode, Isolation, TierDescription, TopicDescription, TopicPartition,
};
use tokio::time::Instant;

/// Groups or topics that are asked for at the same time.
const REQUESTS_AT_ONCE: usize = 16;
/// How often the topics are counted before the difference counts as a missing permission.
const COUNTS: usize = 5;
/// The offset that kafkajs commits to reset a group to the start of the log.
const RESET_TO_START: i64 = -2;
/// Time for partitions without a leader to elect one.
const ELECTION: Duration = Duration::from_secs(5);

/// Copies the cluster into an empty directory. `patience`: how long one operation may take with all its retries.
#[inline(never)]
pub fn create<'a>(
    client: &'a Client,
    directory: &'a dyn Directory,
    options: &'a Options,
    patience: Duration,
    progress: &'a dyn Fn(Progress<'_>),
) -> LocalBoxFuture<'a, Result<Report, Failure>> {
    Box::pin(run(client, directory, options, patience, progress))
}

async fn run(
    client: &Client,
    directory: &dyn Directory,
    options: &Options,
    patience: Duration,
    progress: &dyn Fn(Progress<'_>),
) -> Result<Report, Failure> {
    let admin = &client.admin().with_isolation(Isolation::Committed);
    let status = admin.cluster_status().await?;
    create_directory(directory)?;
    let mut manifest = Manifest::new(client.now_ms(), status.cluster_id);
    // The order matters: a committed offset that is read now cannot be beyond the high watermarks that are
    // read later.
    let groups = group_offsets(admin).await?;
    // From a majority: a leader that was replaced without its knowledge has an old high watermark.
    let topics = match options.topics.is_empty() {
        true => every_topic(admin).await?,
        false => crate::ingest::choose_with_marker(options, admin.list_confirmed_topics().await?)?,
    };
    let (queues, denied) = queues::read(admin, options).await?;
    manifest.queues = queues;
    let mut warnings = Vec::new();
    let configs = all_effective_configs(admin, &topics, &mut warnings).await?;
    let replication = match admin.replication(&[]).await {
        // Nodes of an older release have no intended numbers.
        Err(error) if error.code() == Some(ErrorCode::Rejected) => BTreeMap::new(),
        replication => replication?,
    };
    let all = topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|p| TopicPartition::new(topic.name.clone(), p.partition))
    });
    let all: Vec<TopicPartition> = all.collect();
    let leaderless = leaderless(admin, &all).await?;
    let uncopied = crate::links::uncopied(admin, &topics, &mut warnings).await;
    let led = all.iter().filter(|tp| !leaderless.contains(*tp)).cloned().collect();
    let mut ends = crate::ends::read(admin, led, patience, progress).await;
    let no_leader = Failure::new(Cause::Unreachable, "no replica with all records runs");
    ends.extend(leaderless.into_iter().map(|tp| (tp, Err(no_leader.clone()))));
    let ends = &ends;
    let tiered = topics.iter().filter(|topic| topic.is_tiered());
    // For each tiered topic, whether the bucket's records are left out.
    let tiered: &BTreeMap<&str, bool> = &tiered
        .map(|topic| (&*topic.name, options.no_remote && !tiered::is_paused(&topic.configs)))
        .collect();
    let in_bucket = |topic: &str| tiered.get(topic) == Some(&true);
    let checks = stream::iter(all.iter().filter(|tp| tiered.contains_key(&*tp.topic) && ends[*tp].is_ok()));
    // A partition whose leader does not tell is copied as a whole.
    let checks = checks.map(|tp| async move { Some((tp.clone(), admin.check_tier(tp).await.ok()??)) });
    let tiers: Vec<_> = checks.buffer_unordered(REQUESTS_AT_ONCE).collect().await;
    let tiers: &BTreeMap<TopicPartition, TierDescription> = &tiers.into_iter().flatten().collect();
    let mut unchecked = tiers.iter().filter(|(tp, tier)| in_bucket(&tp.topic) && !tier.is_checked);
    if let Some((tp, tier)) = unchecked.find(|(_, tier)| tier.remote_only_records() > 0) {
        let why = tier.upkeep_error.as_deref().unwrap_or("its leader runs an older release");
        warnings.push(format!(
            "the backup relies on objects that could not be checked, such as those of {tp}, so it has all records \
             of the disks: {why}"
        ));
    }
    progress(Progress::Began(Pass::Copy, all.len()));
    let copied: BTreeMap<TopicPartition, (PartitionBackup, Duration)> = stream::iter(all)
        .map(|tp| async move {
            let begun = Instant::now();
            let copied = match &ends[&tp] {
                Ok(end) => {
                    copy(admin, &tp, end.stable, tiers.get(&tp), in_bucket(&tp.topic), directory, patience)
                        .await
                        .map(|copied| PartitionBackup { missing: end.lack().or(copied.missing), ..copied })
                }
                Err(failure) => Err(failure.clone()),
            };
            // One partition that cannot be read must not cost the backup of all others.
            let copied = match copied {
                Err(failure) if failure.is_unavailable() => {
                    let empty = BatchWriter::create(directory, &tp.topic, tp.partition as usize)?;
                    PartitionBackup { missing: Some(failure.message), ..empty.finish(0, 0).await? }
                }
                copied => copied?,
            };
            progress(Progress::Partition(Pass::Copy, &tp, copied.bytes));
            Ok::<_, Failure>((tp, (copied, begun.elapsed())))
        })
        .buffer_unordered(CONCURRENCY)
        .try_collect()
        .await?;
    progress(Progress::Ended);
    if let Some(PartitionBackup { missing: Some(why), .. }) = copied.values().map(|(copied, _)| copied).next()
        && copied.values().all(|(copied, _)| copied.missing.is_some() && copied.end == 0)
    {
        return Err(Failure::new(Cause::Unreachable, format_args!("no partition could be read: {why}")));
    }
    let replaced = replaced_topics(admin, &topics).await?;
    for (topic, why) in &replaced {
        remove_topic(directory, topic)?;
        warnings.push(format!("topic {topic} is not in the backup, because it was {why} meanwhile"));
    }

    let is_kept = |offset: &OffsetBackup| {
        let tp = TopicPartition::new(offset.topic.as_str(), offset.partition);
        (offset.offset >= 0 || offset.offset == RESET_TO_START)
            && !replaced.contains_key(&*offset.topic)
            && copied.get(&tp).is_some_and(|(copied, _)| copied.missing.is_none() || copied.end > 0)
    };
    manifest.groups = groups
        .into_iter()
        .map(|mut group| {
            group.offsets.retain(is_kept);
            for offset in &mut group.offsets {
                let tp = TopicPartition::new(offset.topic.as_str(), offset.partition);
                if offset.offset == RESET_TO_START {
                    offset.offset = copied[&tp].0.first_offset();
                }
                // A group that reads uncommitted records may be ahead of the copy.
                if copied[&tp].0.missing.is_some() {
                    offset.offset = offset.offset.min(copied[&tp].0.end);
                }
            }
            group
        })
        .filter(|group| !group.offsets.is_empty())
        .collect();
    for (topic, configs) in topics.iter().zip(configs) {
        if replaced.contains_key(&*topic.name) {
            continue;
        }
        let copied = topic.partitions.iter().map(|p| {
            let tp = TopicPartition::new(topic.name.clone(), p.partition);
            let (mut partition, took) = copied[&tp].clone();
            // This reason replaces that of gaps, which a restore drops when it fills them from the bucket.
            if partition.missing.is_none() || partition.missing == partition.describe_gaps() {
                partition.missing = uncopied.get(&tp).cloned().or(partition.missing);
            }
            (partition, took)
        });
        let (partitions, durations): (Vec<_>, Vec<_>) = copied.unzip();
        let longest = durations.into_iter().max().unwrap_or_default();
        warnings.extend(warn_of_deleted_keys(&topic.name, &configs, longest));
        manifest.topics.push(TopicBackup {
            name: topic.name.to_string(),
            replication_factor: match replication.get(&*topic.name) {
                Some(known) => known.intended.iter().copied().max().unwrap_or(1) as i32,
                // Nodes of an older release tell only what there is.
                None => topic.partitions.iter().map(replicas).max().unwrap_or(1) as i32,
            },
            awaited_replicas: replication.get(&*topic.name).and_then(|known| known.awaited),
            configs: topic.configs.clone(),
            retention: configs.retention,
            partitions,
            in_bucket: in_bucket(&topic.name),
            id: topic.is_tiered().then(|| topic.id.to_string()),
            renamed_from: None,
        });
    }
    queues::select(&mut manifest.queues, &manifest.topics, options);
    warnings.extend(crate::ingest::warn_of_backup(admin, &manifest.topics).await?);
    let mut report = Report::new(manifest, warnings);
    for (kind, error) in denied {
        report.note_refusal(kind, &format!("{} for some groups", kind.name()), &error);
    }
    if options.topics.is_empty() {
        state::save(client, directory, options, &mut report).await?;
    }
    report.manifest.lacking = report.lacking.iter().map(|&kind| kind.to_owned()).collect();
    report.manifest.write(directory).await?;
    Ok(report)
}

/// Returns the partitions that have no leader and do not elect one.
async fn leaderless(admin: &Admin, wanted: &[TopicPartition]) -> Result<BTreeSet<TopicPartition>, Failure> {
    let begun = Instant::now();
    let wanted = wanted.iter().collect::<BTreeSet<_>>();
    loop {
        let topics = admin.list_confirmed_topics().await?;
        let partitions = topics.iter().flat_map(|topic| {
            let without_leader = topic.partitions.iter().filter(|partition| partition.leader.is_none());
            without_leader.map(|partition| TopicPartition::new(topic.name.clone(), partition.partition))
        });
        let mut leaderless: BTreeSet<TopicPartition> = partitions.collect();
        leaderless.retain(|partition| wanted.contains(partition));
        if leaderless.is_empty() || begun.elapsed() > ELECTION {
            return Ok(leaderless);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Returns all topics, or an error if access rules hide some of them from the user.
async fn every_topic(admin: &Admin) -> Result<Vec<TopicDescription>, Failure> {
    let mut topics = Vec::new();
    let mut count = 0;
    // A topic may be created between the two responses.
    for _ in 0..COUNTS {
        topics = admin.list_confirmed_topics().await?;
        count = admin.cluster_status().await?.topics as usize;
        if topics.len() >= count {
            return Ok(topics);
        }
    }
    let message = format!("this user may see only {} of {count} topics; nothing was backed up", topics.len());
    Err(Failure::new(Cause::Refused, message).hint(
        "name topics with --topic, or allow the user to read all: `strandline acl add --user NAME --topic '*' \
         --allow read`",
    ))
}

/// Values of a topic that are in force, whether set or the default of the nodes.
#[derive(Default)]
struct EffectiveConfigs {
    retention: BTreeMap<String, String>,
    /// Time that a deleted key is remembered (`delete.retention.ms`), if the topic is compacted.
    deletes_kept: Option<Duration>,
}

/// Returns the values for each topic, with a warning about those that the user may not see.
async fn all_effective_configs(
    admin: &Admin,
    topics: &[TopicDescription],
    warnings: &mut Vec<String>,
) -> Result<Vec<EffectiveConfigs>, Failure> {
    let mut asked =
        stream::iter(topics).map(|t| effective_configs(admin, &t.name)).buffered(REQUESTS_AT_ONCE);
    let mut all = Vec::new();
    let mut denied = Vec::new();
    while let Some(configs) = asked.next().await {
        all.push(match configs {
            Err(error) if error.is_access_denied() => {
                denied.push(error);
                EffectiveConfigs::default()
            }
            // The topic has just been deleted, which is noticed in the end.
            Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
                EffectiveConfigs::default()
            }
            configs => configs?,
        });
    }
    if let Some(error) = denied.first() {
        warnings.push(format!(
            "the backup lacks the default retention of {}, so a restore may keep records for a shorter time: {error}",
            count(denied.len(), "topic")
        ));
    }
    Ok(all)
}

async fn effective_configs(admin: &Admin, topic: &str) -> Result<EffectiveConfigs, Error> {
    let configs = admin.topic_configs(topic).await?;
    let value = |name| configs.iter().find(|config| config.name == name).map(|config| config.value.as_str());
    let retention = RETENTION.into_iter().filter_map(|key| Some((key.to_owned(), value(key)?.to_owned())));
    let is_compacted = value("cleanup.policy").is_some_and(|policy| policy.contains("compact"));
    let deletes_kept = value("delete.retention.ms").filter(|_| is_compacted).and_then(|ms| ms.parse().ok());
    Ok(EffectiveConfigs {
        retention: retention.collect(),
        deletes_kept: deletes_kept.map(Duration::from_millis),
    })
}

/// Warns of a copy that took longer than deleted keys are remembered. It can have the old value of a key, but
/// not the newer record that deleted it.
fn warn_of_deleted_keys(topic: &str, configs: &EffectiveConfigs, took: Duration) -> Option<String> {
    let kept = configs.deletes_kept.filter(|kept| took > *kept)?;
    Some(format!(
        "copying topic {topic} took {took:.1?}, longer than its delete.retention.ms ({}): the backup may have old \
         values of deleted keys; raise delete.retention.ms and take a new backup",
        kept.as_millis()
    ))
}

async fn group_offsets(admin: &Admin) -> Result<Vec<GroupBackup>, Failure> {
    stream::iter(admin.list_groups().await?)
        .map(|listed| async move {
            let offsets =
                admin.group_commits(&listed.group).await?.into_iter().map(|(tp, committed)| OffsetBackup {
                    topic: tp.topic.to_string(),
                    partition: tp.partition,
                    offset: committed.position.offset,
                    metadata: committed.position.metadata,
                });
            Ok::<_, Failure>(GroupBackup { group: listed.group, offsets: offsets.collect() })
        })
        .buffered(REQUESTS_AT_ONCE)
        .try_collect()
        .await
}

/// Returns the topics that were deleted while they were copied, and whether they were created again: the copy could have
/// records of both.
async fn replaced_topics(
    admin: &Admin,
    copied: &[TopicDescription],
) -> Result<BTreeMap<String, &'static str>, Failure> {
    let now: BTreeMap<_, _> =
        admin.list_confirmed_topics().await?.into_iter().map(|t| (t.name, t.id)).collect();
    let replaced = copied.iter().filter_map(|topic| match now.get(&topic.name) {
        Some(id) if *id == topic.id => None,
        Some(_) => Some((topic.name.to_string(), "deleted and created again")),
        None => Some((topic.name.to_string(), "deleted")),
    });
    Ok(replaced.collect())
}
