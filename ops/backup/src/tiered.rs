//! The rules of backups and restores for topics with tiered storage.

use crate::RETENTION;
use crate::failure::{Cause, Failure};
use crate::format::{Manifest, TopicBackup};
use crate::restore::{keeps_less, new_topic};
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_client::{Admin, Broker, NewTopic, TopicDescription, TopicPartition};
use strandline_metadata::configs::{REMOTE_COPY_DISABLE, REMOTE_STORAGE_ENABLE as ENABLE};

/// Time for the leaders to report on their uploads.
const WITHIN: Duration = Duration::from_secs(5);
/// Part of the refusal of a cluster without a bucket. One whose bucket is only unreachable must not get the
/// topic untiered: it may be larger than the disks.
const NO_BUCKET: &str = "remote.log.location is not set";

pub(crate) fn is_tiered(configs: &BTreeMap<String, String>) -> bool {
    configs.get(ENABLE).is_some_and(|value| value == "true")
}

/// Whether the new records of a topic go to the bucket, so that a backup may leave them out.
pub(crate) fn uploads(topic: &TopicDescription) -> bool {
    topic.is_tiered() && topic.configs.get(REMOTE_COPY_DISABLE).is_none_or(|value| value != "true")
}

/// Warns if records that a backup leaves out do not reach the bucket either.
pub(crate) async fn warn_of_failed_uploads(
    admin: &Admin,
    brokers: &[Broker],
    topics: &[TopicDescription],
) -> Option<String> {
    let tiers = admin.describe_tiers(brokers, topics, WITHIN).await;
    let (tp, why) = tiers.into_iter().find_map(|(tp, tier)| Some((tp, tier.upload_error?)))?;
    Some(format!("new records of {tp} are in neither the backup nor the bucket, because uploads fail: {why}"))
}

/// Turns tiering off for topics that a cluster without a bucket would refuse. Returns warnings.
pub(crate) async fn drop_tiering_without_bucket(admin: &Admin, topics: &mut [TopicBackup]) -> Vec<String> {
    let mut warnings = Vec::new();
    for topic in topics.iter_mut().filter(|topic| is_tiered(&topic.configs) && !topic.in_bucket) {
        // The creation reports all other errors.
        let trial = admin.create_topic(new_topic(topic).validate_only()).await;
        if trial.is_err_and(|error| error.to_string().contains(NO_BUCKET)) {
            topic.configs.remove(ENABLE);
            warnings.push(format!(
                "topic {} is restored without {ENABLE}, because {NO_BUCKET}; its records stay local",
                topic.name
            ));
        }
    }
    warnings
}

/// Lifts the limits that the topics inherit, because a bucket lacks the old defaults. Returns warnings.
pub(crate) async fn lift_default_retention(
    admin: &Admin,
    topics: &[TopicBackup],
) -> Result<Vec<String>, Failure> {
    let mut warnings = Vec::new();
    for topic in topics {
        for config in admin.topic_configs(&topic.name).await? {
            let (key, default) = (config.name, config.value);
            if RETENTION.contains(&&*key) && !topic.configs.contains_key(&key) && keeps_less(&default, "-1") {
                warnings.push(format!(
                    "topic {} gets {key}=-1; the default here, {default}, could delete restored records",
                    topic.name
                ));
                admin.alter_topic(&topic.name, [(key, "-1".to_owned())], []).await?;
            }
        }
    }
    Ok(warnings)
}

/// Refuses a topic that no restore from the bucket has created, such as that of an early producer: the
/// groups would skip its records.
async fn must_be_restored(
    admin: &Admin,
    known: &TopicDescription,
    saved: &BTreeMap<String, String>,
) -> Result<(), Failure> {
    let has_keys = saved.keys().all(|key| key == ENABLE || known.configs.contains_key(key));
    // A restored topic is untiered only if the cluster refuses tiered ones.
    let trial =
        NewTopic::new(format!("{:.200}-restore-trial", known.name)).config(ENABLE, "true").validate_only();
    if known.is_tiered() || has_keys && admin.create_topic(trial).await.is_err() {
        return Ok(());
    }
    let message = format!("topic {} exists without the backup's settings; nothing was restored", known.name);
    Err(Failure::new(Cause::Refused, message)
        .hint("delete it and restore it with --from-bucket; if it is the restored one, set those keys on it"))
}

/// Fits a backup without remote records to the topics that were restored from the bucket: they stay as
/// they are, and no committed offset lies beyond their ends. The others lose `in_bucket`, and are created
/// without records. Returns a warning for each loss of records.
pub(crate) async fn adopt_restored(admin: &Admin, manifest: &mut Manifest) -> Result<Vec<String>, Failure> {
    let mut warnings = Vec::new();
    if !manifest.topics.iter().any(|topic| topic.in_bucket) {
        return Ok(warnings);
    }
    let known = admin.list_confirmed_topics().await?;
    for TopicBackup { name, configs, partitions, in_bucket, .. } in
        manifest.topics.iter_mut().filter(|it| it.in_bucket)
    {
        let Some(known) = known.iter().find(|known| *known.name == **name) else {
            *in_bucket = false;
            warnings.extend(partitions.iter().any(|partition| partition.end > 0).then(|| {
                format!(
                    "topic {name} is restored without records, since the backup used --no-remote; to \
                     get them, delete it, restore it with --from-bucket, then from this backup with --topic"
                )
            }));
            continue;
        };
        must_be_restored(admin, known, configs).await?;
        if known.partitions.len() < partitions.len() {
            warnings.push(format!(
                "topic {name} has {} of {} partitions",
                known.partitions.len(),
                partitions.len()
            ));
            partitions.truncate(known.partitions.len());
        }
        for (number, partition) in (0..).zip(partitions.iter_mut()) {
            let tp = TopicPartition::new(name.as_str(), number);
            let end = crate::copy::latest(admin, &tp).await?;
            if end < partition.end {
                warnings.push(format!(
                    "{tp} lacks the offsets {end} to {}, which it had at the backup",
                    partition.end - 1
                ));
            }
            (partition.start, partition.end) = (0, end);
        }
        for group in &mut manifest.groups {
            group
                .offsets
                .retain(|offset| offset.topic != *name || (offset.partition as usize) < partitions.len());
            for offset in group.offsets.iter_mut().filter(|offset| offset.topic == *name) {
                offset.offset = offset.offset.min(partitions[offset.partition as usize].end);
            }
        }
    }
    Ok(warnings)
}
