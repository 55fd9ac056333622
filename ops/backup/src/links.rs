//! Finds the partitions that a link has yet to copy for the first time, so that their backup does not look complete.
//!
//! A copy that has caught up once is complete as of an earlier time, however far it lags. Its backup is complete too,
//! also while the other cluster is down.

use crate::copy::PAUSE;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use strandline_client::links::{LinkState, LinkTopic};
use strandline_client::{Admin, TopicDescription, TopicPartition};
use tokio::time::Instant;

/// Time for a link to end a short first pass, such as that of a new topic.
const CATCH_UP: Duration = Duration::from_secs(5);

/// Beginning of the reason for records that a link has not copied.
const UNCOPIED: &str = "a link has not finished copying it";

/// Whether the reason for the missing records of a partition is that a link had not copied them.
pub fn is_uncopied(why: &str) -> bool {
    why.starts_with(UNCOPIED)
}

/// Returns the partitions of `topics` that stay in their first pass, each with the reason. A user who may not describe
/// the cluster sees no links.
pub(crate) async fn uncopied(
    admin: &Admin,
    topics: &[TopicDescription],
    warnings: &mut Vec<String>,
) -> BTreeMap<TopicPartition, String> {
    let deadline = Instant::now() + CATCH_UP;
    let names: BTreeSet<&str> = topics.iter().map(|topic| &*topic.name).collect();
    loop {
        let links = match admin.links().list().await {
            Ok(links) => links,
            Err(error) => {
                // Other errors are a refusal, or come from an older release without links.
                if error.is_retriable() {
                    warnings.push(format!("could not check whether a link is still copying topics: {error}"));
                }
                return BTreeMap::new();
            }
        };
        let mut lacking = BTreeMap::new();
        let mut unknown = None;
        let linked = links.iter().flat_map(|link| &link.topics);
        for topic in linked.filter(|topic| is_pulled(topic) && names.contains(topic.name.as_str())) {
            for progress in &topic.partitions {
                let partition = TopicPartition::new(topic.name.as_str(), progress.partition);
                match progress.records_behind {
                    Some(behind) if progress.in_first_pass => {
                        lacking.insert(partition, format!("{UNCOPIED}: {behind} offsets were left"));
                    }
                    Some(_) => {}
                    None => unknown = Some(partition),
                }
            }
        }
        let is_complete = lacking.is_empty() && unknown.is_none();
        if is_complete || Instant::now() >= deadline {
            if let Some(partition) = unknown {
                warnings.push(format!(
                    "a link cannot tell whether it has copied all of {partition}; `strandline mirror status` or \
                     `strandline migrate status` says why"
                ));
            }
            return lacking;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn is_pulled(topic: &LinkTopic) -> bool {
    matches!(topic.state, LinkState::Copying | LinkState::Closing)
}
