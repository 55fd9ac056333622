//! `strandline queue create`. The progress comes last, so a run that has failed can be repeated.

use super::{DEAD_LETTER_TOPIC, DELIVERY_DELAY_MAX_MS, each_key_once, own_settings};
use crate::cli::{parse_pair, parse_time};
use crate::exit::{Exit, Failure};
use crate::output::Output;
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_client::{Admin, Client, ErrorCode, NewTopic};
use tokio::time::Instant;

/// The key with which a topic takes dead letters.
const DEAD_LETTERS_ENABLE: &str = "errors.deadletterqueue.group.enable";
/// The only `dedup.key` that such a topic may have.
const BY_ID: &str = "header:__dlq.errors.id";
/// Room for a letter's own headers.
const LETTER_HEADER_BYTES: u64 = 4096;
/// The largest value of `max.message.bytes`.
const MESSAGE_BYTES_MAX: u64 = 60 << 20;

/// Create a share group on a topic, with a dead-letter topic
///
/// A missing topic is created. A new group begins with the oldest record, skips aborted transactions, and
/// waits 1 s before a second delivery, doubled for each further one. Its dead records are copied to the topic
/// dlq.GROUP, which keeps them without a limit. A group that reads other topics keeps its settings.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline queue create mail senders
    strandline queue create reminders notifiers --partitions 6 --ordered --max-delay 30d
    strandline queue create clicks counters --config errors.deadletterqueue.topic.name=

That key names another dead-letter topic, or none. Exits with 6 if the group reads the topic already.")]
pub struct CreateArgs {
    /// Name of the topic
    topic: String,
    /// Name of the group
    group: String,
    /// Number of partitions of new topics; the node's num.partitions if not given
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    partitions: Option<i32>,
    /// Replicas of each partition of new topics; the node's default.replication.factor if not given
    #[arg(long, value_name = "R", value_parser = clap::value_parser!(i32).range(1..))]
    replication: Option<i32>,
    /// Allow records with a delay of up to this time, such as 7d; only a new topic can get delays
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    max_delay: Option<Duration>,
    /// Deliver the records of one key one after the other (share.ordering=key)
    #[arg(long)]
    ordered: bool,
    /// Configuration of the group, such as share.delivery.count.limit=10; may be repeated
    #[arg(long = "config", value_name = "KEY=VALUE", value_parser = parse_pair)]
    configs: Vec<(String, String)>,
    /// Succeed without a change if the group reads the topic already, as --max-delay, --ordered and --config ask
    #[arg(long)]
    if_not_exists: bool,
}

pub async fn run(
    mut args: CreateArgs,
    client: &Client,
    timeout: Duration,
    out: Output,
) -> Result<(), Failure> {
    args.configs.extend(args.ordered.then(|| ("share.ordering".to_owned(), "key".to_owned())));
    each_key_once(&args.configs, &[])?;
    // The values are compared with stored ones, which have no unit.
    for (key, value) in args.configs.iter_mut().filter(|(key, _)| key.ends_with(".ms")) {
        if let Some(number) = strandline_node::config::plain_number(key, value) {
            *value = number;
        }
    }
    let admin = client.admin();
    let topic = &args.topic;
    let group = &args.group;
    let read = match admin.describe_queue(group).await {
        Err(error) if error.code() == Some(ErrorCode::GroupNotFound) => Vec::new(),
        described => described?.partitions,
    };
    let own = own_settings(&admin, group).await?;
    if read.iter().any(|it| *it.partition.topic == **topic) {
        // A worker that was faster has created the group without a dead-letter topic.
        let message =
            format!("group {group} reads topic {topic} already; {}", fate(own.get(DEAD_LETTER_TOPIC)));
        if args.if_not_exists {
            check_existing(&admin, &args).await?;
            return out.show(&json!({ "topic": topic, "group": group, "created": false }), || message);
        }
        return Err(Failure::new(Exit::Refused, message).hint("`strandline queue alter GROUP` changes it"));
    }
    let mut settings = BTreeMap::new();
    if read.is_empty() {
        settings = owned(&[
            ("share.auto.offset.reset", "earliest"),
            ("share.isolation.level", "read_committed"),
            ("share.retry.backoff.ms", "1000"),
            ("errors.deadletterqueue.copy.record.enable", "true"),
            (DEAD_LETTER_TOPIC, &format!("dlq.{group}")),
        ]);
    }
    settings.extend(own.into_iter().chain(args.configs.clone()));
    let letters = settings.get(DEAD_LETTER_TOPIC).filter(|name| !name.is_empty()).cloned();

    let missing = missing_topics(&admin, &args, letters.as_deref()).await?;
    warn_of_topic(&admin, &args).await;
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
        // Only a topic that exists shows the nodes' default.
        let limit = admin.topic_configs(topic).await?.into_iter().find(|it| it.name == "max.message.bytes");
        let limit = limit.and_then(|it| it.value.parse().ok()).unwrap_or(MESSAGE_BYTES_MAX);
        let max_bytes = (limit + LETTER_HEADER_BYTES).min(MESSAGE_BYTES_MAX);
        admin.create_topic(new.clone().config("max.message.bytes", max_bytes.to_string())).await?;
    }
    begin(client, topic, group, timeout).await?;

    let made: Vec<&str> = missing.into_keys().collect();
    let document = json!({
        "topic": topic, "group": group, "dead_letter_topic": letters, "created_topics": made, "created": true,
    });
    out.show(&document, || {
        let mut lines: Vec<String> = made.iter().map(|name| format!("created topic {name}")).collect();
        lines.push(format!("group {group} reads topic {topic}; {}", fate(letters.as_ref())));
        lines.join("\n")
    })
}

/// Refuses a queue that is not as the flags ask.
async fn check_existing(admin: &Admin, args: &CreateArgs) -> Result<(), Failure> {
    if args.max_delay.is_some() {
        missing_topics(admin, args, None).await?;
    }
    let group = &args.group;
    let configs = admin.group_configs(&args.group).await?;
    let mut differences = Vec::new();
    for (key, wanted) in &args.configs {
        let Some(config) = configs.iter().find(|config| config.name == *key) else {
            return Err(Failure::usage(format_args!("groups have no key {key}")));
        };
        let value = config.value.as_deref().unwrap_or_default();
        if value != wanted.trim() && (key == DEAD_LETTER_TOPIC || !value.eq_ignore_ascii_case(wanted.trim()))
        {
            differences.push(format!("{key} is {value:?}, not {wanted:?}"));
        }
    }
    if !differences.is_empty() {
        let message = format!("group {group} exists, but {}", differences.join("; "));
        return Err(Failure::new(Exit::Refused, message).hint("`strandline queue alter GROUP` changes it"));
    }
    warn_of_topic(admin, args).await;
    Ok(())
}

/// Warns, also with `--json`, if the topic exists and loses jobs or has another shape than a new one would.
async fn warn_of_topic(admin: &Admin, args: &CreateArgs) {
    let topics = admin.list_topics().await.unwrap_or_default();
    let Some(topic) = topics.iter().find(|topic| *topic.name == *args.topic) else { return };
    let warn = |what: &str| Output { json: false }.remark(&format!("warning: topic {} {what}", args.topic));
    let replicas = topic.partitions.first().map_or(0, |first| first.replicas.len());
    for (what, has, asked) in
        [("partitions", topic.partitions.len(), args.partitions), ("replicas", replicas, args.replication)]
    {
        if let Some(asked) = asked.filter(|asked| *asked as usize != has) {
            warn(&format!("exists, and keeps its number of {what}: {has}, not {asked}"));
        }
    }
    let configs = admin.topic_configs(&args.topic).await.unwrap_or_default();
    if configs.iter().any(|it| it.name == "cleanup.policy" && it.value.contains("compact")) {
        warn("is compacted: a job may be deleted before it runs if a later one has the same key");
    }
}

/// Says what becomes of the dead records of a group with this dead-letter topic.
fn fate(letters: Option<&String>) -> String {
    match letters.filter(|name| !name.is_empty()) {
        Some(name) => format!("dead records go to {name}"),
        None => "dead records are only counted".to_owned(),
    }
}

/// Returns the topics to create, by name. Fails if one that exists does not fit.
async fn missing_topics<'a>(
    admin: &Admin,
    args: &'a CreateArgs,
    letters: Option<&'a str>,
) -> Result<BTreeMap<&'a str, NewTopic>, Failure> {
    let new = |name: &str| {
        let topic = args.partitions.into_iter().fold(NewTopic::new(name), NewTopic::partitions);
        args.replication
            .into_iter()
            .fold(topic, NewTopic::replication_factor)
            .config("cleanup.policy", "delete")
    };
    let topic = args.topic.as_str();
    let mut missing = BTreeMap::new();
    let configs = topic_configs(admin, topic).await?;
    let number = |key: &str| configs.as_ref()?.get(key)?.parse::<u64>().ok();
    let delay_ms = args.max_delay.unwrap_or_default().as_millis();
    let allowed_ms = number(DELIVERY_DELAY_MAX_MS).unwrap_or(0);
    if configs.is_none() && delay_ms > 0 {
        missing.insert(topic, new(topic).config(DELIVERY_DELAY_MAX_MS, delay_ms.to_string()));
    } else if configs.is_none() {
        missing.insert(topic, new(topic));
    } else if delay_ms > u128::from(allowed_ms) {
        let message = format!("topic {topic} exists with {DELIVERY_DELAY_MAX_MS}={allowed_ms}");
        let hint = "choose a new topic, or raise a limit that is above 0 with `strandline topic alter`";
        return Err(Failure::new(Exit::Refused, message).hint(hint));
    }
    let Some(name) = letters else { return Ok(missing) };
    if name == topic {
        let hint = format!("add --config {DEAD_LETTER_TOPIC}= for none");
        return Err(Failure::usage(format_args!("topic {topic} cannot take its own dead letters")).hint(hint));
    }
    match topic_configs(admin, name).await? {
        None => {
            let topic = new(name)
                .config(DEAD_LETTERS_ENABLE, "true")
                .config("dedup.key", BY_ID)
                .config("retention.ms", "-1")
                .config("retention.bytes", "-1");
            missing.insert(name, topic);
        }
        Some(configs) => check_takes_letters(name, &configs)?,
    }
    Ok(missing)
}

/// Refuses a topic to which the leaders would write no dead letters.
fn check_takes_letters(name: &str, configs: &BTreeMap<String, String>) -> Result<(), Failure> {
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
            let hint = format!("alter it, or add --config {DEAD_LETTER_TOPIC}=dlq.NAME");
            return Err(Failure::new(Exit::Refused, message).hint(hint));
        }
    }
    Ok(())
}

/// Returns the configuration of a topic; `None` if it does not exist.
async fn topic_configs(admin: &Admin, name: &str) -> Result<Option<BTreeMap<String, String>>, Failure> {
    // The SDK would wait for an unknown topic to appear.
    if !admin.list_topics().await?.iter().any(|topic| *topic.name == *name) {
        return Ok(None);
    }
    Ok(Some(admin.topic_configs(name).await?.into_iter().map(|config| (config.name, config.value)).collect()))
}

/// Waits until a group has progress in all partitions of a topic, and returns its lag there. The leaders save
/// that progress, because a reset would repeat the records of workers that run already.
pub(super) async fn begin(
    client: &Client,
    topic: &str,
    group: &str,
    timeout: Duration,
) -> Result<u64, Failure> {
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
                Failure::new(Exit::Failure, message).hint("`strandline cluster doctor` shows the cause")
            );
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

pub(super) fn owned(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}
