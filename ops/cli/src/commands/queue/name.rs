//! The name of a queue, which all commands accept in the same forms: `TOPIC GROUP`, `GROUP --topic TOPIC` and `GROUP`.

use crate::exit::{Exit, Failure};
use crate::table::list;
use std::collections::BTreeSet;
use strandline_client::queue::QueueDescription;
use strandline_client::shell;

#[derive(Debug, clap::Args)]
pub struct QueueOperands {
    /// The queue as TOPIC GROUP, or an existing one as GROUP
    #[arg(value_name = "QUEUE", required = true)]
    words: Vec<String>,
}

impl QueueOperands {
    /// Returns the topic, if one is named, and the group.
    pub fn parts(&self) -> Result<(Option<&str>, &str), Failure> {
        match self.words.as_slice() {
            [group] => Ok((None, group.as_str())),
            [topic, group] => Ok((Some(topic.as_str()), group.as_str())),
            words => Err(Failure::usage(format_args!(
                "`{}` is not one queue; use TOPIC GROUP, or GROUP",
                words.join(" ")
            ))),
        }
    }
}

#[derive(Debug, clap::Args)]
pub struct QueueName {
    #[command(flatten)]
    operands: QueueOperands,
    /// The topic, instead of naming it before the group
    #[arg(long)]
    topic: Option<String>,
}

impl QueueName {
    /// Returns the topic, if one is named, and the group.
    pub fn parts(&self) -> Result<(Option<&str>, &str), Failure> {
        let (operand, group) = self.operands.parts()?;
        match (operand, self.topic.as_deref()) {
            (Some(first), Some(second)) if first != second => {
                Err(Failure::usage(format_args!("two topics are named, {first} and {second}; leave one out")))
            }
            (operand, flag) => Ok((operand.or(flag), group)),
        }
    }
}

/// Returns the named topic, or else the only one that the group reads.
pub fn one_topic<'a>(named: Option<&'a str>, queue: &'a QueueDescription) -> Result<&'a str, Failure> {
    if let Some(topic) = named {
        return Ok(topic);
    }
    let topics: BTreeSet<&str> = queue.partitions.iter().map(|it| &*it.partition.topic).collect();
    let group = &queue.group;
    let message = match topics.first().copied() {
        Some(only) if topics.len() == 1 => return Ok(only),
        Some(_) => format!("group {group} reads several topics: {}", list(&topics)),
        None => format!("group {group} reads no topic yet"),
    };
    Err(Failure::usage(message).hint(format_args!("name the queue as `TOPIC {}`", shell::word(group))))
}

/// Fails unless the group reads the topic.
pub fn check_reads(queue: &QueueDescription, topic: &str) -> Result<(), Failure> {
    if queue.partitions.iter().any(|it| *it.partition.topic == *topic) {
        return Ok(());
    }
    let hint = "`strandline queue list` shows its topics; `strandline queue create TOPIC GROUP` adds one";
    Err(Failure::new(Exit::NotFound, format!("group {} does not read topic {topic}", queue.group)).hint(hint))
}
