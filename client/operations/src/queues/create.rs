//! The creation of a queue with its topics. The progress comes last, so a run that has failed can be repeated.

use super::{
    DEAD_LETTER_TOPIC, DELIVERY_DELAY_MAX_MS, await_progress, dead_letter_topic, own_settings, owned,
};
use crate::OperationCause::{Invalid, Refused};
use crate::OperationError;
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_client::{Admin, Client, ErrorCode, NewTopic};

/// The key with which a topic accepts dead letters.
pub const DEAD_LETTERS_ENABLE: &str = "errors.deadletterqueue.group.enable";
/// The only `dedup.key` that such a topic may have.
const BY_ID: &str = "header:__dlq.errors.id";
/// Room for a letter's own headers.
const LETTER_HEADER_BYTES: u64 = 4096;
/// The smallest value of `max.message.bytes` that takes effect.
const MESSAGE_BYTES_MIN: u64 = 1024;
/// The largest value of `max.message.bytes` that takes effect.
const MESSAGE_BYTES_MAX: u64 = 60 << 20;

/// A queue to create.
#[derive(Clone, Debug, Default)]
pub struct NewQueue {
    /// Name of the topic. It is created if it is missing.
    pub topic: String,
    /// Name of the share group.
    pub group: String,
    /// Number of partitions of new topics.
    pub partitions: Option<i32>,
    /// Replicas of each partition of new topics.
    pub replication: Option<i32>,
    /// The longest delay that the topic must allow.
    pub max_delay: Option<Duration>,
    /// Settings of the group, which replace those of [`default_settings`].
    pub configs: Vec<(String, String)>,
    /// Whether it is no error if the queue exists as requested.
    pub if_not_exists: bool,
}

/// The result of [`create`](fn@create).
#[derive(Debug)]
pub struct QueueCreation {
    /// False if the queue existed.
    pub is_new: bool,
    /// The topic for its dead letters, if it has one.
    pub dead_letter_topic: Option<String>,
    /// The topics that were missing.
    pub created_topics: Vec<String>,
    /// Ways in which an existing topic does not suit the request.
    pub warnings: Vec<String>,
}

/// Returns the settings of a new queue.
pub fn default_settings(group: &str) -> BTreeMap<String, String> {
    owned(&[
        ("share.auto.offset.reset", "earliest"),
        ("share.isolation.level", "read_committed"),
        ("share.retry.backoff.ms", "1000"),
        ("errors.deadletterqueue.copy.record.enable", "true"),
        (DEAD_LETTER_TOPIC, &format!("dlq.{group}")),
    ])
}

/// Creates a queue, and waits up to `timeout` until all its partitions serve it.
pub fn create<'a>(
    client: &'a Client,
    queue: &'a NewQueue,
    timeout: Duration,
) -> BoxFuture<'a, Result<QueueCreation, OperationError>> {
    Box::pin(create_in_steps(client, queue, timeout))
}

async fn create_in_steps(
    client: &Client,
    queue: &NewQueue,
    timeout: Duration,
) -> Result<QueueCreation, OperationError> {
    let admin = client.admin();
    let topic = &queue.topic;
    let group = &queue.group;
    let read = match admin.describe_queue(group).await {
        Err(error) if error.code() == Some(ErrorCode::GroupNotFound) => Vec::new(),
        described => described?.partitions,
    };
    let own = own_settings(&admin, group).await?;
    if read.iter().any(|it| *it.partition.topic == **topic) {
        // A worker that was faster has created the group without a dead-letter topic.
        let dead_letter_topic = dead_letter_topic(&own);
        if queue.if_not_exists {
            check_existing(&admin, queue).await?;
            let warnings = topic_warnings(&admin, queue).await;
            return Ok(QueueCreation {
                is_new: false,
                dead_letter_topic,
                created_topics: Vec::new(),
                warnings,
            });
        }
        let message = format!(
            "group {group} reads topic {topic} already; {}",
            describe_dead_letters(dead_letter_topic.as_deref())
        );
        return Err(OperationError::new(Refused, message).hint("`strandline queue alter GROUP` changes it"));
    }
    let mut settings = if read.is_empty() { default_settings(group) } else { BTreeMap::new() };
    settings.extend(own.into_iter().chain(queue.configs.clone()));
    let letters = dead_letter_topic(&settings);

    let missing = missing_topics(&admin, queue, letters.as_deref()).await?;
    let warnings = topic_warnings(&admin, queue).await;
    for new in missing.values() {
        admin.create_topic(new.clone().validate_only()).await?;
    }
    admin.create_queue(group, settings.clone()).await?;
    if own_settings(&admin, group).await? != settings {
        admin.alter_group_configs(group, settings, Vec::new()).await?;
    }
    if let Some(new) = missing.get(topic.as_str()) {
        admin.create_topic(new.clone()).await?;
    }
    if let Some(new) = letters.as_deref().and_then(|name| missing.get(name)) {
        let max_bytes = letter_bytes_max(&admin, topic).await?;
        admin.create_topic(new.clone().config("max.message.bytes", max_bytes.to_string())).await?;
    }
    await_progress(client, topic, group, timeout).await?;

    let created_topics = missing.into_keys().map(str::to_owned).collect();
    Ok(QueueCreation { is_new: true, dead_letter_topic: letters.clone(), created_topics, warnings })
}

/// Adds the settings with which a topic accepts dead letters and keeps them.
pub fn for_dead_letters(topic: NewTopic) -> NewTopic {
    topic
        .config(DEAD_LETTERS_ENABLE, "true")
        .config("dedup.key", BY_ID)
        .config("retention.ms", "-1")
        .config("retention.bytes", "-1")
}

/// Returns the size of the largest dead letter from a topic. Only a topic that exists shows the nodes' default.
pub async fn letter_bytes_max(admin: &Admin, topic: &str) -> Result<u64, OperationError> {
    let limit = admin.topic_configs(topic).await?.into_iter().find(|it| it.name == "max.message.bytes");
    let limit = limit.and_then(|it| it.value.parse().ok()).unwrap_or(MESSAGE_BYTES_MAX);
    Ok((limit.max(MESSAGE_BYTES_MIN) + LETTER_HEADER_BYTES).min(MESSAGE_BYTES_MAX))
}

/// Refuses a queue that is not as requested.
async fn check_existing(admin: &Admin, queue: &NewQueue) -> Result<(), OperationError> {
    if queue.max_delay.is_some() {
        missing_topics(admin, queue, None).await?;
    }
    let group = &queue.group;
    let configs = admin.group_configs(&queue.group).await?;
    let mut differences = Vec::new();
    for (key, wanted) in &queue.configs {
        let Some(config) = configs.iter().find(|config| config.name == *key) else {
            return Err(OperationError::new(Invalid, format!("groups have no key {key}")));
        };
        let value = config.value.as_deref().unwrap_or_default();
        if value != wanted.trim() && (key == DEAD_LETTER_TOPIC || !value.eq_ignore_ascii_case(wanted.trim()))
        {
            differences.push(format!("{key} is {value:?}, not {wanted:?}"));
        }
    }
    if !differences.is_empty() {
        let message = format!("group {group} exists, but {}", differences.join("; "));
        return Err(OperationError::new(Refused, message).hint("`strandline queue alter GROUP` changes it"));
    }
    Ok(())
}

/// Returns warnings if the topic exists and loses jobs or has another shape than a new one would.
async fn topic_warnings(admin: &Admin, queue: &NewQueue) -> Vec<String> {
    let topics = admin.list_topics().await.unwrap_or_default();
    let Some(topic) = topics.iter().find(|topic| *topic.name == *queue.topic) else { return Vec::new() };
    let name = &queue.topic;
    let mut warnings = Vec::new();
    let replicas = topic.partitions.first().map_or(0, |first| first.replicas.len());
    for (what, has, asked) in
        [("partitions", topic.partitions.len(), queue.partitions), ("replicas", replicas, queue.replication)]
    {
        if let Some(asked) = asked.filter(|asked| *asked as usize != has) {
            warnings.push(format!("topic {name} exists, and keeps its number of {what}: {has}, not {asked}"));
        }
    }
    let configs = admin.topic_configs(&queue.topic).await.unwrap_or_default();
    if configs.iter().any(|it| it.name == "cleanup.policy" && it.value.contains("compact")) {
        warnings.push(compaction_warning(name));
    }
    warnings
}

/// Returns the warning for a queue that reads a compacted topic.
pub fn compaction_warning(topic: &str) -> String {
    format!("topic {topic} is compacted: a job may be deleted before it runs if a later one has the same key")
}

/// Describes where the dead records of a group with this dead-letter topic go.
pub fn describe_dead_letters(letters: Option<&str>) -> String {
    match letters {
        Some(name) => format!("dead records go to {name}"),
        None => "dead records are only counted".to_owned(),
    }
}

/// Returns the topics to create, by name. Fails if one that exists does not fit.
async fn missing_topics<'a>(
    admin: &Admin,
    queue: &'a NewQueue,
    letters: Option<&'a str>,
) -> Result<BTreeMap<&'a str, NewTopic>, OperationError> {
    let new = |name: &str| {
        let topic = queue.partitions.into_iter().fold(NewTopic::new(name), NewTopic::partitions);
        queue
            .replication
            .into_iter()
            .fold(topic, NewTopic::replication_factor)
            .config("cleanup.policy", "delete")
    };
    let topic = queue.topic.as_str();
    let mut missing = BTreeMap::new();
    let configs = topic_configs(admin, topic).await?;
    let number = |key: &str| configs.as_ref()?.get(key)?.parse::<u64>().ok();
    let delay_ms = queue.max_delay.unwrap_or_default().as_millis();
    let allowed_ms = number(DELIVERY_DELAY_MAX_MS).unwrap_or(0);
    if configs.is_none() && delay_ms > 0 {
        missing.insert(topic, new(topic).config(DELIVERY_DELAY_MAX_MS, delay_ms.to_string()));
    } else if configs.is_none() {
        missing.insert(topic, new(topic));
    } else if delay_ms > u128::from(allowed_ms) {
        let message = format!("topic {topic} exists with {DELIVERY_DELAY_MAX_MS}={allowed_ms}");
        let hint = "choose a new topic, or raise a limit that is above 0 with `strandline topic alter`";
        return Err(OperationError::new(Refused, message).hint(hint));
    }
    let Some(name) = letters else { return Ok(missing) };
    if name == topic {
        let hint = format!("give the queue the setting {DEAD_LETTER_TOPIC}= for none");
        return Err(OperationError::new(Invalid, format!("topic {topic} cannot take its own dead letters"))
            .hint(hint));
    }
    match topic_configs(admin, name).await? {
        None => {
            missing.insert(name, for_dead_letters(new(name)));
        }
        Some(configs) => check_takes_letters(name, &configs)?,
    }
    Ok(missing)
}

/// Refuses a topic to which the leaders would write no dead letters.
pub fn check_takes_letters(name: &str, configs: &BTreeMap<String, String>) -> Result<(), OperationError> {
    let needed = [
        (DEAD_LETTERS_ENABLE, "true"),
        (DELIVERY_DELAY_MAX_MS, "0"),
        ("cleanup.policy", "delete"),
        ("dedup.key", BY_ID),
    ];
    for (key, wanted) in needed {
        if let Some(value) = configs.get(key).filter(|value| ![wanted, "none"].contains(&value.as_str())) {
            let message =
                format!("topic {name} exists and takes no dead letters: {key} is {value}, not {wanted}");
            let hint = format!("alter it, or give the queue the setting {DEAD_LETTER_TOPIC}=dlq.NAME");
            return Err(OperationError::new(Refused, message).hint(hint));
        }
    }
    Ok(())
}

/// Returns the configuration of a topic; `None` if it does not exist.
async fn topic_configs(
    admin: &Admin,
    name: &str,
) -> Result<Option<BTreeMap<String, String>>, OperationError> {
    // The SDK would wait for an unknown topic to appear.
    if !admin.list_topics().await?.iter().any(|topic| *topic.name == *name) {
        return Ok(None);
    }
    Ok(Some(admin.topic_configs(name).await?.into_iter().map(|config| (config.name, config.value)).collect()))
}
