//! Finds the partitions that a link has not finished copying, so that their backup does not look complete.
//!
//! A working link is always a little behind. So the backup notes the ends that the other cluster has at its beginning,
//! and gives the link a moment to reach them.

use crate::copy::PAUSE;
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_client::links::{LinkPartition, LinkState, LinkStatus};
use strandline_client::{Admin, TopicDescription, TopicPartition};
use tokio::time::Instant;

/// Time for a link to copy the records that existed when the backup began.
const CATCH_UP: Duration = Duration::from_secs(5);

/// Beginning of the reason for records that a link has not copied.
const UNCOPIED: &str = "a link has not finished copying it";

/// Whether a partition of a backup lacks records for this reason because a link had not copied them.
pub fn is_uncopied(why: &str) -> bool {
    why.starts_with(UNCOPIED)
}

/// Returns the partitions of `topics` that stay behind, each with the reason. A user who may not describe the cluster
/// sees no links.
pub(crate) async fn uncopied(
    admin: &Admin,
    topics: &[TopicDescription],
    warnings: &mut Vec<String>,
) -> BTreeMap<TopicPartition, String> {
    let deadline = Instant::now() + CATCH_UP;
    let mut first_ends = BTreeMap::new();
    let mut lacking = BTreeMap::new();
    loop {
        match admin.links().list().await {
            Ok(links) => lacking = lacks(&links, &mut first_ends),
            Err(error) if error.is_retriable() => {
                warnings.push(format!("could not check whether a link is still copying topics: {error}"));
                return lacking;
            }
            // The nodes of an older release have no links.
            Err(_) => return lacking,
        }
        lacking.retain(|partition, _| topics.iter().any(|topic| topic.name == partition.topic));
        if lacking.is_empty() || Instant::now() >= deadline {
            return lacking;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn lacks(
    links: &[LinkStatus],
    first_ends: &mut BTreeMap<TopicPartition, i64>,
) -> BTreeMap<TopicPartition, String> {
    let mut lacking = BTreeMap::new();
    let topics = links.iter().flat_map(|link| &link.topics);
    for topic in topics.filter(|topic| matches!(topic.state, LinkState::Copying | LinkState::Closing)) {
        for progress in &topic.partitions {
            let partition = TopicPartition::new(topic.name.as_str(), progress.partition);
            if let Some(why) = lack(&partition, progress, first_ends) {
                lacking.insert(partition, format!("{UNCOPIED}: {why}"));
            }
        }
    }
    lacking
}

fn lack(
    partition: &TopicPartition,
    progress: &LinkPartition,
    first_ends: &mut BTreeMap<TopicPartition, i64>,
) -> Option<String> {
    let Some(behind) = progress.records_behind else {
        return Some("its end in the other cluster is unknown".to_owned());
    };
    let copied = progress.high_watermark;
    let remote_end = copied.saturating_add_unsigned(behind);
    let end = remote_end.min(*first_ends.entry(partition.clone()).or_insert(remote_end));
    (copied < end).then(|| format!("it had reached offset {copied} of {end}"))
}
