//! `strandline queue create`.

use super::each_key_once;
use super::name::QueueName;
use crate::cli::{parse_pair, parse_time};
use crate::exit::Failure;
use crate::output::Output;
use serde_json::json;
use std::time::Duration;
use strandline_client::Client;
use strandline_operations::queues::{self, NewQueue, describe_dead_letters};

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
    #[command(flatten)]
    name: QueueName,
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
    let (Some(topic), group) = args.name.parts()? else {
        return Err(Failure::usage("a new queue needs a topic and a group")
            .hint("run `strandline queue create TOPIC GROUP`"));
    };
    let queue = NewQueue {
        topic: topic.to_owned(),
        group: group.to_owned(),
        partitions: args.partitions,
        replication: args.replication,
        max_delay: args.max_delay,
        configs: args.configs,
        if_not_exists: args.if_not_exists,
    };
    let creation = queues::create(client, &queue, timeout).await?;
    for warning in &creation.warnings {
        Output { json: false }.remark(&format!("warning: {warning}"));
    }
    let dead_letters = describe_dead_letters(creation.dead_letter_topic.as_deref());
    if !creation.is_new {
        let document = json!({ "topic": topic, "group": group, "created": false });
        return out.show(&document, || format!("group {group} reads topic {topic} already; {dead_letters}"));
    }
    let document = json!({
        "topic": topic, "group": group, "dead_letter_topic": creation.dead_letter_topic,
        "created_topics": creation.created_topics, "created": true,
    });
    out.show(&document, || {
        let mut lines: Vec<String> =
            creation.created_topics.iter().map(|name| format!("created topic {name}")).collect();
        lines.push(format!("group {group} reads topic {topic}; {dead_letters}"));
        lines.join("\n")
    })
}
