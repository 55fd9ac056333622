//! The rules of backups and restores for topics with tiered storage.

use crate::format::TopicBackup;
use crate::restore::new_topic;
use std::collections::BTreeMap;
use strandline_client::{Admin, TierDescription};
use strandline_metadata::configs::{REMOTE_COPY_DISABLE, REMOTE_STORAGE_ENABLE as ENABLE};

/// Part of the refusal of a cluster without a bucket. One whose bucket is only unreachable must not get the
/// topic untiered: it may be larger than the disks.
const NO_BUCKET: &str = "remote.log.location is not set";

pub(crate) fn is_tiered(configs: &BTreeMap<String, String>) -> bool {
    configs.get(ENABLE).is_some_and(|value| value == "true")
}

/// Whether the uploads of a tiered topic are disabled. Each backup has all its records.
pub(crate) fn is_paused(configs: &BTreeMap<String, String>) -> bool {
    is_tiered(configs) && configs.get(REMOTE_COPY_DISABLE).is_some_and(|value| value == "true")
}

/// Returns the offset from which a backup must copy a partition, so that the bucket has all earlier records that
/// still exist.
pub(crate) fn uploaded_end(tier: &TierDescription) -> i64 {
    let lacking = tier.missing.iter().find(|offsets| offsets.end > tier.local_start);
    let seen_end = if tier.is_checked { lacking.map_or(tier.remote_end, |offsets| offsets.start) } else { 0 };
    seen_end.max(tier.local_start).min(tier.remote_end)
}

/// Turns tiering off for topics that a cluster without a bucket would refuse. Returns warnings.
pub(crate) async fn drop_tiering_without_bucket(admin: &Admin, topics: Vec<&mut TopicBackup>) -> Vec<String> {
    let mut warnings = Vec::new();
    for topic in topics.into_iter().filter(|topic| is_tiered(&topic.configs)) {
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
