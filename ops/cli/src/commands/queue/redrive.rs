//! `strandline queue redrive`: sends the records of dead letters to their topics again.

use super::existing;
use super::name::QueueOperands;
use super::preview::positions;
use crate::commands::group::chosen_partitions;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::signals::Signals;
use futures::FutureExt;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_client::letters::redrive_group;
use strandline_client::{
    Admin, Client, ErrorCode, OffsetSpec, ReadOptions, TopicDescription, TopicPartition, shell,
};
use strandline_operations::queues::redrive::{self, RedrivePlan, RedriveReport, header, source};
use strandline_operations::queues::{DEAD_LETTER_TOPIC, dead_letter_topic, own_settings};

/// Time after which the number of unsent letters is unknown.
const COUNT_TIMEOUT: Duration = Duration::from_secs(3);

/// Send the records of a group's dead letters to their topics again
///
/// Every group of such a topic gets them as new records. The letters stay in the dead-letter topic, and the
/// share group GROUP.redrive remembers those that were sent. If a letter has no copy, its record is read from
/// the topic. A run that is killed may leave up to 500 records to be sent twice.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline queue redrive senders --dry-run
    strandline queue redrive mail senders
    strandline queue redrive payers --id-header payment --json | jq .not_sent

Exits with 8 if some letters were not sent. It lists the reasons, and the next run tries them again.")]
pub struct RedriveArgs {
    #[command(flatten)]
    operands: QueueOperands,
    /// Put a header with this name and the letter's id first, so that a topic with dedup.key=header:NAME does
    /// not drop the record as a duplicate
    #[arg(long, value_name = "NAME")]
    id_header: Option<String>,
    /// Send records only to this topic; may be repeated. The topics that the group reads if not given
    #[arg(long = "topic", value_name = "TOPIC")]
    topics: Vec<String>,
    /// Count the letters for each topic, and change nothing
    #[arg(long)]
    dry_run: bool,
}

pub async fn run(args: RedriveArgs, client: &Client, timeout: Duration, out: Output) -> Result<(), Failure> {
    let admin = client.admin();
    let (chosen, group) = args.operands.parts()?;
    let Some(topic) = dead_letter_topic(&own_settings(&admin, group).await?) else {
        existing(&admin, group).await?;
        return Err(Failure::new(Exit::NotFound, format_args!("group {group} has no {DEAD_LETTER_TOPIC}")));
    };
    let mut names = args.topics;
    names.extend(chosen.map(str::to_owned));
    let targets = targets(&admin, group, names).await?;
    if args.dry_run {
        let partitions = chosen_partitions(&admin, &topic, Vec::new()).await?;
        return preview(client, group, &topic, &partitions, &targets, out).await;
    }
    let plan = RedrivePlan {
        group: group.to_owned(),
        dead_letter_topic: topic.clone(),
        targets,
        id_header: args.id_header,
        timeout,
    };
    let mut signals = Signals::listen()?;
    let mut signal = None;
    let report = redrive::run(client, &plan, &mut || {
        signal = signals.next().now_or_never();
        signal.is_some()
    })
    .await?;
    let RedriveReport { sent: by_topic, of_other_groups, not_sent, not_reached, error, .. } = report;
    let sent: u64 = by_topic.values().sum();
    let listed = not_sent.iter().map(|(at, why)| json!({ "partition": at.0, "offset": at.1, "reason": why }));
    let document = json!({
        "group": group, "dead_letter_topic": topic, "sent": sent, "of_other_groups": of_other_groups,
        "not_sent": Value::from_iter(listed), "not_reached": not_reached, "topics": by_topic,
    });
    out.show(&document, || {
        let mut lines = vec![format!("sent {sent} records of {topic} again")];
        lines.extend(by_topic.iter().map(|(name, count)| format!("{count} to topic {name}")));
        lines.extend(not_sent.iter().map(|(at, why)| format!("offset {} of {topic}-{}: {why}", at.1, at.0)));
        lines.join("\n")
    })?;
    if let Some(signal) = signal {
        return Err(Failure::interrupted(format_args!("interrupted by {signal}; run it again for the rest")));
    }
    if let Some(error) = error {
        return Err(error.into());
    }
    if not_reached > 0 {
        let message = format!("{not_reached} letters were not reached");
        let hint = "another run holds them for up to 5 minutes, or 10 000 earlier ones cannot be sent";
        return Err(Failure::new(Exit::Warning, message).hint(hint));
    }
    if !not_sent.is_empty() {
        let message = format!("{} letters were not sent; the next run tries them again", not_sent.len());
        let hint = format!(
            "`strandline queue receive {topic} {}` takes one off the list",
            shell::operand(&redrive_group(group))
        );
        return Err(Failure::new(Exit::Warning, message).hint(hint));
    }
    check_letters(client, group).await
}

/// Returns the topics to which records may go.
async fn targets(
    admin: &Admin,
    group: &str,
    mut names: Vec<String>,
) -> Result<Vec<TopicDescription>, Failure> {
    let mut topics = admin.list_topics().await?;
    if names.is_empty() {
        match admin.describe_queue(group).await {
            Ok(queue) => names.extend(queue.partitions.iter().map(|it| it.partition.topic.to_string())),
            Err(error) if error.code() == Some(ErrorCode::GroupNotFound) => {}
            // Sending needs no permission to describe the group.
            Err(error) if error.is_access_denied() => {
                let what = "warning: without --topic, records go to any topic that a letter names";
                Output { json: false }.remark(&format!("{what}: {error}"));
                return Ok(topics);
            }
            Err(error) => return Err(error.into()),
        }
    }
    topics.retain(|topic| names.iter().any(|name| **name == *topic.name));
    Ok(topics)
}

/// Counts the records of a dead-letter topic that no run for this group has finished, if the user may know.
/// Unlike the count of dead jobs, this works with older nodes, and needs only the leaders of the letters.
pub async fn count_waiting(admin: &Admin, group: &str, topic: &str) -> Option<u64> {
    let count = async {
        let memory = match admin.describe_queue(&redrive_group(group)).await {
            Err(error) if error.code() == Some(ErrorCode::GroupNotFound) => Vec::new(),
            described => described.ok()?.partitions,
        };
        let read: Vec<_> = memory.into_iter().filter(|it| *it.partition.topic == *topic).collect();
        if !read.is_empty() {
            return read.into_iter().map(|it| it.status.map(|status| status.lag)).sum::<Option<u64>>();
        }
        // The SDK would wait for an unknown topic to appear.
        admin.list_topics().await.ok()?.iter().find(|it| *it.name == *topic)?;
        let partitions = chosen_partitions(admin, topic, Vec::new()).await.ok()?;
        let starts = admin.reset_targets(&partitions, OffsetSpec::Earliest).await.ok()?;
        let ends = admin.reset_targets(&partitions, OffsetSpec::Latest).await.ok()?;
        Some(starts.values().zip(ends.values()).map(|(start, end)| end.abs_diff(*start)).sum::<u64>())
    };
    tokio::time::timeout(COUNT_TIMEOUT, count).await.ok()?
}

/// Counts the letters that a run would try to send. It reads as a consumer, because a worker leaves progress.
async fn preview(
    client: &Client,
    group: &str,
    topic: &str,
    partitions: &[TopicPartition],
    targets: &[TopicDescription],
    out: Output,
) -> Result<(), Failure> {
    let admin = client.admin();
    let mut by_topic = BTreeMap::<String, u64>::new();
    let mut refused = 0_u64;
    let memory = positions(&admin, &redrive_group(group)).await?;
    let starts = admin.reset_targets(partitions, OffsetSpec::Earliest).await?;
    let ends = admin.reset_targets(partitions, OffsetSpec::Latest).await?;
    for ((tp, start), end) in starts.into_iter().zip(ends.into_values()) {
        let position = memory.get(&tp);
        let is_left = |offset: i64| {
            position.is_none_or(|it| {
                offset >= it.cursor.next.0
                    || it.open.iter().any(|(at, _)| (at.start.0..at.end.0).contains(&offset))
            })
        };
        let mut next = start.max(position.map_or(0, |it| it.start_offset().0));
        while next < end {
            let letters = client.read(&tp, OffsetSpec::Offset(next), ReadOptions::default()).await?.records;
            next = letters.last().map_or(end, |last| last.offset + 1);
            for letter in letters.iter().filter(|it| is_left(it.offset) && header(it, "group") == Some(group))
            {
                match source(letter).filter(|(to, _)| targets.iter().any(|it| it.name == to.topic)) {
                    Some((to, _)) => *by_topic.entry(to.topic.to_string()).or_default() += 1,
                    None => refused += 1,
                }
            }
        }
    }
    let document = json!({
        "group": group, "dead_letter_topic": topic, "topics": by_topic, "for_other_topics": refused,
        "dry_run": true,
    });
    out.show(&document, || {
        let mut lines =
            vec![format!("would send {} records of {topic} again", by_topic.values().sum::<u64>())];
        lines.extend(by_topic.iter().map(|(name, count)| format!("{count} to topic {name}")));
        lines.extend((refused > 0).then(|| format!("{refused} letters name other topics, and would stay")));
        lines.join("\n")
    })
}

/// Fails unless the leaders confirm that they can write the group's letters.
async fn check_letters(client: &Client, group: &str) -> Result<(), Failure> {
    const UNKNOWN: &str = "cannot check whether dead records wait for their letters";
    let partitions = match client.admin().describe_queue(group).await {
        Ok(queue) => queue.partitions,
        // Sending needs no permission to describe the group. The note is for runs with --json too.
        Err(error) if error.is_access_denied() => {
            Output { json: false }.remark(&format!("{UNKNOWN}: {error}"));
            return Ok(());
        }
        Err(error) => return Err(Failure::new(Exit::Warning, format!("{UNKNOWN}: {error}"))),
    };
    let problem = partitions.into_iter().find_map(|it| match it.status {
        Some(status) => Some(format!("some dead records have no letter yet: {}", status.letters_problem?)),
        None => Some(format!("{UNKNOWN}: no leader of {} responds", it.partition)),
    });
    problem.map_or(Ok(()), |message| Err(Failure::new(Exit::Warning, message)))
}
