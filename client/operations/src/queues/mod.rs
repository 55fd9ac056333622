//! Operations on work queues that take several calls. Commands and routes share them.

mod create;
pub mod redrive;

pub use create::{
    DEAD_LETTERS_ENABLE, NewQueue, QueueCreation, check_takes_letters, compaction_warning, create,
    default_settings, describe_dead_letters, for_dead_letters, letter_bytes_max,
};

use crate::OperationCause::{Cluster, Unfinished};
use crate::OperationError;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use strandline_client::letters::redrive_group;
use strandline_client::queue::{Outcome, QueueListing, Receipt};
use strandline_client::{Admin, Client};
use tokio::time::Instant;

/// The key of a group that names its dead-letter topic.
pub const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";
/// The key of a topic that allows delayed records.
pub const DELIVERY_DELAY_MAX_MS: &str = "delivery.delay.max.ms";
/// Maximum number of records that are locked by one request.
pub const RECORDS_AT_ONCE: usize = 500;

/// Leaves out the share groups that only remember the redrives of another group in the list.
pub fn without_redrives(mut queues: Vec<QueueListing>) -> Vec<QueueListing> {
    let redrives: BTreeSet<String> = queues.iter().map(|queue| redrive_group(&queue.group)).collect();
    queues.retain(|queue| !redrives.contains(&queue.group));
    queues
}

/// Returns the keys that a group sets itself, with their values.
pub async fn own_settings(admin: &Admin, group: &str) -> Result<BTreeMap<String, String>, OperationError> {
    let own = admin.group_configs(group).await?.into_iter().filter(|config| !config.is_default);
    Ok(own.map(|config| (config.name, config.value.unwrap_or_default())).collect())
}

/// Returns the dead-letter topic that the settings of a group name.
pub fn dead_letter_topic(settings: &BTreeMap<String, String>) -> Option<String> {
    settings.get(DEAD_LETTER_TOPIC).filter(|name| !name.is_empty()).cloned()
}

/// Gives all receipts the same outcome. Fails unless the cluster accepts each of them.
pub async fn acknowledge(
    client: &Client,
    topic: &str,
    group: &str,
    receipts: Vec<Receipt>,
    outcome: &Outcome,
) -> Result<(), OperationError> {
    let outcomes = receipts.into_iter().map(|receipt| (receipt, outcome.clone())).collect();
    let mut errors = client.acknowledge(topic, group, outcomes).await.into_iter().filter_map(Result::err);
    let Some(first) = errors.next() else { return Ok(()) };
    let what =
        format!("{} records of topic {topic} are not acknowledged and may come again", errors.count() + 1);
    let message = format!("{what}: {first}");
    Err(OperationError::new(Cluster(first), message))
}

/// Waits until a group has progress in all partitions of a topic, and returns its lag there. The leaders save
/// that progress, because a reset would repeat the records of workers that run already.
pub async fn await_progress(
    client: &Client,
    topic: &str,
    group: &str,
    timeout: Duration,
) -> Result<u64, OperationError> {
    let began = Instant::now();
    let count = client.topic(topic).await?.partitions.len();
    loop {
        client.queue(topic, group).await?;
        let partitions = client.admin().describe_queue(group).await?.partitions.into_iter();
        let known: Vec<_> =
            partitions.filter(|it| *it.partition.topic == *topic).filter_map(|it| it.status).collect();
        if known.len() >= count {
            return Ok(known.iter().map(|status| status.lag).sum());
        }
        if began.elapsed() >= timeout {
            let message =
                format!("only {} of {count} partitions of topic {topic} serve group {group}", known.len());
            return Err(
                OperationError::new(Unfinished, message).hint("`strandline cluster doctor` shows the cause")
            );
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

fn owned(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}
