//! The restore of a backup without its bucket, perhaps after `restore --from-bucket` has created the tiered topics.
//!
//! That restore gives its batches a producer id made of the ids of the old cluster and topic. So the records themselves
//! show whether an existing topic is the backup's, and whether anything else has written to it.

use crate::failure::{Cause, Failure};
use crate::format::{Manifest, TopicBackup};
use crate::plan::{AdoptedTopic, Plan};
use crate::restore::SET_BY_CLUSTER;
use crate::{RETENTION, SettingsChange, is_refused, retention, tiered};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use strandline_client::{Admin, Client, Isolation, NewTopic, OffsetSpec, TopicDescription, TopicPartition};
use strandline_metadata::configs::REMOTE_STORAGE_ENABLE as ENABLE;
use strandline_record::BatchHeader;

/// No cluster gives out producer ids from here on.
const FIRST_MARK: i64 = 1 << 62;
/// Time for a batch to arrive from the new cluster's bucket.
const READ_WAIT: Duration = Duration::from_secs(5);

/// Returns the producer id for the records of `CLUSTER/TOPICID`.
pub(crate) fn mark(identity: &str) -> i64 {
    Sha256::digest(identity.as_bytes()).iter().take(7).fold(0_i64, |sum, byte| (sum << 8) | i64::from(*byte))
        | FIRST_MARK
}

/// Fits the manifest to the topics that exist: each log ends where it will after the restore, and no committed offset
/// lies beyond that.
pub(crate) async fn without_bucket<'a>(
    client: &Client,
    manifest: &mut Manifest,
) -> Result<Plan<'a>, Failure> {
    // The bucket has older records of a topic whose uploads are disabled, too.
    let may_exist = |topic: &TopicBackup| topic.in_bucket || tiered::is_paused(&topic.configs);
    let (mut plan, admin) = (Plan::default(), &client.admin().with_isolation(Isolation::Uncommitted));
    if !manifest.topics.iter().any(may_exist) {
        return Ok(plan);
    }
    let known = admin.list_confirmed_topics().await?;
    for topic in manifest.topics.iter_mut().filter(|topic| may_exist(topic)) {
        let name = topic.name.clone();
        let is_renamed = topic.renamed_from.is_some();
        let Some(known) = known.iter().find(|known| !is_renamed && *known.name == *name) else {
            plan.losses.extend(topic.needs_bucket().then(|| {
                format!(
                    "topic {name} is restored without records that only the bucket has, since the backup used \
                     --no-remote; a restore with --from-bucket has them, and --as puts it beside an existing topic"
                )
            }));
            continue;
        };
        let producer_id = topic.id.as_ref().map(|id| mark(&format!("{}/{id}", manifest.cluster_id)));
        let saved_ends: Vec<i64> = topic.partitions.iter().map(|partition| partition.end).collect();
        if let Some(adopted) = adopt(admin, topic, known, producer_id, &mut plan).await? {
            let is_newer = |(number, end): (usize, &i64)| *end > saved_ends.get(number).copied().unwrap_or(0);
            if adopted.takes_settings {
                let is_newer = adopted.ends.iter().enumerate().any(is_newer);
                plan.remarks.extend(retention::withhold(client, topic, known, is_newer).await?);
            }
            let offsets = manifest.groups.iter_mut().flat_map(|group| &mut group.offsets);
            for offset in offsets.filter(|offset| offset.topic == name) {
                let end =
                    topic.partitions.get(offset.partition as usize).map_or(0, |partition| partition.end);
                offset.offset = offset.offset.min(end);
            }
            plan.adopted.insert(name, adopted);
        }
    }
    Ok(plan)
}

/// `None`: the topic is left to the rules for any other one that exists.
async fn adopt(
    admin: &Admin,
    topic: &mut TopicBackup,
    known: &TopicDescription,
    producer_id: Option<i64>,
    plan: &mut Plan<'_>,
) -> Result<Option<AdoptedTopic>, Failure> {
    let name = topic.name.clone();
    let tp = |number: usize| TopicPartition::new(name.as_str(), number as i32);
    let mut logs = Vec::new();
    let mut has_records = false;
    let mut is_restored = false;
    for number in 0..known.partitions.len() {
        let log = bounds(admin, &tp(number)).await?;
        has_records |= !log.is_empty();
        is_restored =
            is_restored || !log.is_empty() && is_marked(admin, &tp(number), log.start, producer_id).await?;
        logs.push(log);
    }
    let is_original = topic.id == Some(known.id.to_string());
    if !is_restored && !topic.in_bucket {
        return Ok(None);
    } else if !is_restored && !is_original {
        if !is_alike(admin, known, &topic.configs).await {
            plan.occupied.insert(name.clone(), "exists without the backup's settings");
            return Ok(None);
        }
        if has_records && topic.id.is_some() {
            plan.occupied.insert(name.clone(), "exists with other records than the backup's");
            return Ok(None);
        }
    }
    plan.remarks.extend((topic.id.is_none() || !is_restored).then(|| {
        format!("topic {name} exists, so it counts as restored from the bucket and gets its groups")
    }));
    for (number, partition) in topic.partitions.iter_mut().enumerate() {
        let tp = tp(number);
        let log = logs.get(number).cloned().unwrap_or(0..0);
        let last = log.end.min(partition.end) - 1;
        let is_overwritten =
            is_restored && last >= log.start && !is_marked(admin, &tp, last, producer_id).await?;
        let may_append = !is_overwritten && !is_original;
        let first = if topic.id.is_none() && topic.in_bucket { 0 } else { partition.first_offset() };
        let lost = log.end.max(first)..if may_append { partition.start } else { partition.end };
        if is_overwritten {
            plan.losses.push(format!(
                "{tp} lacks records of the backup, because a producer has taken their offsets"
            ));
        } else if !lost.is_empty() {
            let first = lost.start;
            let last = lost.end - 1;
            plan.losses.push(format!("{tp} lacks the offsets {first} to {last}, which it had at the backup"));
        }
        let appends = may_append && (lost.is_empty() || partition.records > 0);
        partition.end = if appends { partition.end.max(log.end) } else { log.end };
        // A start above 0 deletes the records below it.
        partition.start = if log.end == 0 { partition.start.min(partition.end) } else { 0 };
    }
    let takes_settings = is_restored || !has_records && !is_original;
    Ok(Some(AdoptedTopic { ends: logs.iter().map(|log| log.end).collect(), takes_settings, producer_id }))
}

async fn bounds(admin: &Admin, tp: &TopicPartition) -> Result<Range<i64>, Failure> {
    let earliest = admin.list_offsets([(tp.clone(), OffsetSpec::Earliest)]).await?;
    Ok(earliest[tp].offset.unwrap_or(0)..crate::copy::latest(admin, tp).await?)
}

/// Whether a restore from the bucket has written an offset; without `expected`, that of any topic.
async fn is_marked(
    admin: &Admin,
    tp: &TopicPartition,
    offset: i64,
    expected: Option<i64>,
) -> Result<bool, Failure> {
    let stored = admin.read_batches(tp, offset, 1, READ_WAIT).await?;
    let header = BatchHeader::parse(&stored.batches).map_err(|error| {
        Failure::new(Cause::Unreachable, format_args!("cannot read {tp} at offset {offset}: {error}"))
    })?;
    let id = header.producer().map_or(0, |stamp| stamp.id.get());
    Ok(expected.map_or(id >= FIRST_MARK, |expected| id == expected))
}

/// Whether a restore from the bucket can have created a topic. If an early producer has, the groups would skip its
/// records.
async fn is_alike(admin: &Admin, known: &TopicDescription, saved: &BTreeMap<String, String>) -> bool {
    let has_keys = saved.keys().all(|key| key == ENABLE || known.configs.contains_key(key));
    // A restored topic is untiered only if the cluster refuses tiered ones.
    let trial =
        NewTopic::new(format!("{:.200}-restore-trial", known.name)).config(ENABLE, "true").validate_only();
    known.is_tiered() || has_keys && admin.create_topic(trial).await.is_err()
}

/// Replaces the settings from the bucket by those of the backup. Returns warnings about the refused ones.
pub(crate) async fn apply_settings(
    admin: &Admin,
    topics: &[TopicBackup],
    plan: &Plan<'_>,
) -> Result<Vec<String>, Failure> {
    let mut warnings = Vec::new();
    for topic in
        topics.iter().filter(|topic| plan.adopted.get(&topic.name).is_some_and(|it| it.takes_settings))
    {
        let known = admin.describe_topic(&topic.name).await?.configs;
        // An inherited limit is set too, because the default here may keep less.
        let mut wanted = topic.retention.clone();
        wanted.extend(topic.configs.clone());
        let SettingsChange { mut set, mut unset } = SettingsChange::between(&known, &wanted);
        set.remove(ENABLE);
        unset.retain(|key| !RETENTION.contains(&key.as_str()) && !SET_BY_CLUSTER.contains(&key.as_str()));
        if set.is_empty() && unset.is_empty() {
            continue;
        }
        match admin.alter_topic(&topic.name, set, unset).await {
            Err(error) if is_refused(&error) => {
                warnings.push(format!("topic {} keeps the settings from the bucket: {error}", topic.name));
            }
            altered => altered?,
        }
    }
    Ok(warnings)
}
