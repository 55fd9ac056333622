//! Takes a backup.

use super::format::{
    BatchWriter, GroupBackup, Manifest, OffsetBackup, PartitionBackup, TopicBackup, create_directory,
    remove_topic,
};
use super::{
    CONCURRENCY, Options, Pass, Progress, RETENTION, Report, access, count, passwords, replicas, schemas,
    settings,
};
use crate::directory::Directory;
use crate::failure::{Cause, Failure};
use bytes::Bytes;
use futures::stream::{self, StreamExt, TryStreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use strandline_client::{
    Admin, Client, Error, ErrorCode, ErrorKind, OffsetSpec, TopicDescription, TopicPartition,
};
use strandline_record::{BatchError, BatchLimits, SharedBatchIter, validate_batch};
use tokio::time::Instant;

/// Bytes that are asked for at a time.
const READ_BYTES: u32 = 4 << 20;
/// Groups or topics that are asked for at the same time.
const REQUESTS_AT_ONCE: usize = 16;
/// How often the topics are counted before the difference counts as a missing right.
const COUNTS: usize = 5;
/// Time for partitions without a leader to elect one.
const ELECTION: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(300);

/// Copies the cluster into an empty directory. `patience`: how long one operation may take with all its retries.
pub async fn create(
    client: &Client,
    directory: &dyn Directory,
    options: &Options,
    patience: Duration,
    progress: &dyn Fn(Progress<'_>),
) -> Result<Report, Failure> {
    let admin = &client.admin();
    let status = admin.cluster_status().await?;
    create_directory(directory)?;
    let mut manifest = Manifest::new(client.now_ms(), status.cluster_id);
    // The order matters: a committed offset that is read now cannot be beyond the high watermarks that are
    // read later.
    let groups = group_offsets(admin).await?;
    // From a majority: a leader that was replaced without its knowledge has an old high watermark.
    let topics = match options.topics.is_empty() {
        true => every_topic(admin).await?,
        false => options.choose(admin.list_confirmed_topics().await?, |topic| &topic.name, "the cluster")?,
    };
    let mut warnings = Vec::new();
    let configs = all_effective_configs(admin, &topics, &mut warnings).await?;
    let replication = match admin.replication(&[]).await {
        // Nodes of an older release have no intended numbers.
        Err(error) if error.code() == Some(ErrorCode::Rejected) => BTreeMap::new(),
        replication => replication?,
    };
    let mut users = Vec::new();
    if options.topics.is_empty() {
        match admin.quotas().await {
            Ok(quotas) => manifest.quotas = quotas.into_iter().map(Into::into).collect(),
            Err(error) if *error.kind() == ErrorKind::Protocol => {
                warnings.push("the backup has no quotas, because not all nodes can list them yet".to_owned());
            }
            Err(error) => return Err(error.into()),
        }
        manifest.access = access::save(admin, &mut warnings).await?;
        if !manifest.access.users.is_empty() && !options.no_passwords {
            users = access::save_passwords(admin, &mut warnings).await?;
        }
        manifest.settings = settings::save(admin).await?;
    }
    let all = topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|p| TopicPartition::new(topic.name.clone(), p.partition))
    });
    let all: Vec<TopicPartition> = all.collect();
    let leaderless = &leaderless(admin, &all).await?;
    let ends: BTreeMap<TopicPartition, Result<i64, Failure>> = stream::iter(all.clone())
        .map(|tp| async move {
            let end = match leaderless.contains(&tp) {
                true => Err(Failure::new(Cause::Unreachable, "no replica with all records runs")),
                false => end_of(admin, &tp).await,
            };
            (tp, end)
        })
        .buffer_unordered(REQUESTS_AT_ONCE)
        .collect()
        .await;
    let ends = &ends;
    progress(Progress::Began(Pass::Copy, all.len()));
    let copied: BTreeMap<TopicPartition, (PartitionBackup, Duration)> = stream::iter(all)
        .map(|tp| async move {
            let begun = Instant::now();
            let copied = match &ends[&tp] {
                Ok(end) => copy(admin, &tp, *end, directory, patience).await,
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
        && copied.values().all(|(copied, _)| copied.missing.is_some())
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
        !replaced.contains_key(&*offset.topic)
            && copied.get(&tp).is_some_and(|(copied, _)| copied.missing.is_none())
    };
    manifest.groups = groups
        .into_iter()
        .map(|mut group| {
            group.offsets.retain(is_kept);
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
            copied[&tp].clone()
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
        });
    }
    if !users.is_empty() {
        manifest.access.users = users.iter().map(|user| user.name.clone()).collect();
        manifest.access.passwords_sha256 = Some(passwords::write(directory, &users, &mut warnings)?);
    }
    if options.topics.is_empty() {
        manifest.schemas = schemas::save(&client.schemas(), directory, &mut warnings).await?;
    }
    manifest.write(directory).await?;
    Ok(Report { manifest, warnings, refused: 0 })
}

/// Returns the partitions that have no leader and do not elect one.
async fn leaderless(admin: &Admin, wanted: &[TopicPartition]) -> Result<BTreeSet<TopicPartition>, Failure> {
    let (begun, wanted) = (Instant::now(), wanted.iter().collect::<BTreeSet<_>>());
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
    let (mut topics, mut count) = (Vec::new(), 0);
    // A topic may be created between the two answers.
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
    let (mut all, mut denied) = (Vec::new(), Vec::new());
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
                admin.group_offsets(&listed.group).await?.into_iter().map(|(tp, committed)| OffsetBackup {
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

/// Returns the high watermark of a partition.
async fn end_of(admin: &Admin, tp: &TopicPartition) -> Result<i64, Failure> {
    let latest = admin.list_offsets([(tp.clone(), OffsetSpec::Latest)]).await?;
    Ok(latest[tp].offset.unwrap_or(0))
}

/// Copies the records of a partition below `end`, its high watermark, or a later one if it is being
/// compacted.
async fn copy(
    admin: &Admin,
    tp: &TopicPartition,
    mut end: i64,
    directory: &dyn Directory,
    patience: Duration,
) -> Result<PartitionBackup, Failure> {
    let mut writer = BatchWriter::create(directory, &tp.topic, tp.partition as usize)?;
    let earliest = admin.list_offsets([(tp.clone(), OffsetSpec::Earliest)]).await?;
    // Retention may have removed everything since the high watermark was read.
    let mut start = earliest[tp].offset.unwrap_or(0).min(end);
    let mut next = start;
    while next < end {
        let stored = match admin.read_batches(tp, next, READ_BYTES, patience / 2).await {
            Ok(stored) => stored,
            Err(error) => match error.kind() {
                // Retention or DeleteRecords has overtaken the backup, so the records copied so far are gone,
                // too.
                ErrorKind::OffsetOutOfRange { log_start_offset, .. } if *log_start_offset > next => {
                    writer = BatchWriter::create(directory, &tp.topic, tp.partition as usize)?;
                    start = (*log_start_offset).min(end);
                    next = start;
                    continue;
                }
                _ => return Err(error.into()),
            },
        };
        let chunk = select(tp, stored.batches, next, end)?;
        writer.append(&chunk.batches, chunk.records)?;
        if chunk.next == next {
            let message = format!(
                "the leader of {tp} sends no records from offset {next} on, although it had some up to {end}"
            );
            return Err(Failure::new(Cause::Unreachable, message).hint("take a new backup"));
        }
        next = chunk.next;
        end = end.max(next);
        if chunk.compacted {
            // The newest record of a key may be beyond `end`, and the one before `end` is gone.
            let latest = admin.list_offsets([(tp.clone(), OffsetSpec::Latest)]).await?;
            end = end.max(latest[tp].offset.unwrap_or(end));
        }
    }
    writer.finish(start, end).await
}

/// Part of a partition's file.
struct Chunk {
    batches: Vec<u8>,
    records: u64,
    /// Offset after the last batch.
    next: i64,
    /// Whether records are missing between the others.
    compacted: bool,
}

/// Selects the batches between the offsets `next` and `end` from what a leader has sent.
fn select(tp: &TopicPartition, stored: Bytes, next: i64, end: i64) -> Result<Chunk, Failure> {
    let batches = Vec::with_capacity(stored.len());
    let mut chunk = Chunk { batches, records: 0, next, compacted: false };
    for batch in SharedBatchIter::new(stored) {
        let next = chunk.next;
        let damaged = |error: BatchError| {
            let message = format!("the batch of {tp} at offset {next} is damaged: {error}");
            Failure::new(Cause::Other, message)
        };
        let (header, bytes) = batch.map_err(damaged)?;
        validate_batch(&bytes, BatchLimits::log(usize::MAX)).map_err(damaged)?;
        if next >= end {
            break;
        }
        // Compaction may have put one batch without records in place of several, some of which were copied
        // before.
        if header.next_offset().get() <= next {
            continue;
        }
        if header.count() > 0 && !header.is_control() {
            chunk.batches.extend_from_slice(&bytes);
            chunk.records += header.count() as u64;
        }
        chunk.compacted |= header.count() <= header.last_offset_delta();
        chunk.next = header.next_offset().get();
    }
    Ok(chunk)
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

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_record::{BatchBuilder, Compression, LeaderEpoch, Offset, filler_batch};

    #[test]
    fn removed_records_are_noticed_because_newer_ones_must_then_be_copied_as_well() {
        let batch = |base| {
            let mut builder = BatchBuilder::new(Compression::None);
            builder.set_base_offset(Offset(base));
            builder.append(1, Some(b"key"), Some(b"value"), &[]);
            builder.build()
        };
        let filler = |base, last| filler_batch(Offset(base), Offset(last), LeaderEpoch(0));
        let select = |batches: &[Bytes], next, end| {
            let chunk = select(&TopicPartition::new("t", 0), batches.concat().into(), next, end).unwrap();
            (chunk.records, chunk.next, chunk.compacted)
        };
        assert_eq!(select(&[batch(0), batch(1), batch(2)], 0, 2), (2, 2, false));
        assert_eq!(select(&[batch(0), filler(1, 8), batch(9)], 0, 5), (1, 9, true));
        assert_eq!(select(&[filler(0, 3), batch(4)], 4, 5), (1, 5, false), "copied before the compaction");
    }
}
