//! `strandline queue`.

mod create;
mod describe;
mod name;
mod preview;
mod receive;
mod redrive;
mod settle;

use super::topic::each_key_once;
use super::{connect, group};
use crate::cli::{Global, parse_pair};
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::position::{self, ResetTarget};
use name::{QueueName, check_reads, one_topic};
use serde_json::json;
use std::collections::BTreeMap;
use strandline_client::queue::{JobAction, QueueDescription};
use strandline_client::{Admin, Error, ErrorCode, OffsetSpec, shell};
use strandline_operations::queues::own_settings;

#[cfg(feature = "ingest")]
pub(super) use describe::dead_job_notes;
pub(super) use strandline_operations::queues::DELIVERY_DELAY_MAX_MS;

/// Work queues: create and show share groups, take their records, and send dead letters again
#[derive(Debug, clap::Subcommand)]
pub enum QueueCommand {
    Create(create::CreateArgs),
    /// List all share groups with their unfinished and dead jobs
    #[command(after_help = "Example:\n    strandline queue list")]
    List,
    /// Show the records, members and settings of a share group
    #[command(after_help = "\
Examples:
    strandline queue describe senders
    strandline queue describe senders --json | jq .total.lag")]
    Describe {
        #[command(flatten)]
        name: QueueName,
    },
    /// Set configuration keys of a share group or reset them to their defaults, atomically
    #[command(
        group = clap::ArgGroup::new("change").args(["configs", "unset"]).required(true).multiple(true),
        after_help = "\
Examples:
    strandline queue alter senders --config share.delivery.count.limit=10
    strandline queue alter senders --unset share.ordering

The settings apply to all topics that the group reads."
    )]
    Alter {
        #[command(flatten)]
        name: QueueName,
        /// Key and its new value; may be repeated. `queue describe` lists the keys
        #[arg(long = "config", value_name = "KEY=VALUE", value_parser = parse_pair)]
        configs: Vec<(String, String)>,
        /// Key to reset to its default; may be repeated
        #[arg(long, value_name = "KEY")]
        unset: Vec<String>,
    },
    Receive(receive::ReceiveArgs),
    /// Finish one job without running it, in whatever state it is; this also cancels a delayed job
    #[command(after_help = "\
Examples:
    strandline queue accept mail senders --partition 0 --offset 42 --dry-run
    strandline queue accept mail senders --partition 0 --offset 42

Exits with 6 if the offset has no unfinished job.")]
    Accept(settle::JobArgs),
    /// Send one job to the dead-letter topic, in whatever state it is
    #[command(after_help = "\
Examples:
    strandline queue reject mail senders --partition 0 --offset 42 --dry-run
    strandline queue reject mail senders --partition 0 --offset 42 --reason 'blocks its key'

Exits with 6 if the offset has no unfinished job.")]
    Reject {
        #[command(flatten)]
        job: settle::JobArgs,
        /// Reason in the dead letter
        #[arg(long, value_name = "TEXT", default_value = "rejected by an operator")]
        reason: String,
    },
    /// Make one job available now: end its backoff, delay or lock
    #[command(after_help = "\
Examples:
    strandline queue run mail senders --partition 0 --offset 42 --dry-run
    strandline queue run mail senders --partition 0 --offset 42

Exits with 6 if the offset has no unfinished job, or if the job waits for an earlier one of its key.")]
    Run(settle::JobArgs),
    /// Make a share group begin again: earlier records count as finished, all others are delivered
    #[command(after_help = "\
Examples:
    strandline queue reset mail senders --to earliest
    strandline queue reset mail senders --partition 3 --to 1042
    strandline queue reset mail senders --to latest --dry-run

Exits with 6 while Kafka clients are members of the group. Other workers lose the records that they hold.")]
    Reset {
        #[command(flatten)]
        name: QueueName,
        /// Only this partition; may be repeated. All partitions if not given
        #[arg(long = "partition", value_name = "N", value_parser = clap::value_parser!(i32).range(0..))]
        partitions: Vec<i32>,
        #[arg(long, value_name = "WHERE", allow_hyphen_values = true, help = format!("New position: {}", position::HELP))]
        to: ResetTarget,
        /// Count the records that would be skipped or repeated, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
    Redrive(redrive::RedriveArgs),
    /// Delete a share group with its progress and settings; its topics and dead letters stay
    #[command(after_help = "\
Examples:
    strandline queue delete senders --dry-run
    strandline queue delete senders

With a topic, only the group's progress in that topic is deleted.
Stop the workers first. Exits with 6 while Kafka clients are members; other workers create the group again.")]
    Delete {
        #[command(flatten)]
        name: QueueName,
        /// Count the unfinished records, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
}

pub async fn run(command: QueueCommand, global: &Global, out: Output) -> Result<(), Failure> {
    let client = connect(global).await?;
    let admin = client.admin();
    match command {
        QueueCommand::Create(args) => create::run(args, &client, global.timeout, out).await,
        QueueCommand::List => describe::show_all(&admin, out).await,
        QueueCommand::Describe { name } => describe::show(&admin, &name, out).await,
        QueueCommand::Receive(args) => receive::run(args, &client, out).await,
        QueueCommand::Accept(job) => settle::run(job, JobAction::Accept, &admin, out).await,
        QueueCommand::Reject { job, reason } => {
            settle::run(job, JobAction::Reject(reason), &admin, out).await
        }
        QueueCommand::Run(job) => settle::run(job, JobAction::Run, &admin, out).await,
        QueueCommand::Redrive(args) => redrive::run(args, &client, global.timeout, out).await,
        QueueCommand::Alter { name, configs, unset } => {
            let (topic, group) = name.parts()?;
            each_key_once(&configs, &unset)?;
            if let Some(topic) = topic {
                check_reads(&existing(&admin, group).await?, topic)?;
            }
            // Settings outlast their group, and must stay removable.
            if !configs.is_empty() || own_settings(&admin, group).await?.is_empty() {
                existing(&admin, group).await?;
            }
            let set = BTreeMap::from_iter(configs);
            let document = json!({ "group": group, "set": set, "unset": unset });
            admin.alter_group_configs(group, set, unset).await?;
            out.show(&document, || format!("altered group {group}"))
        }
        QueueCommand::Reset { name, partitions, to, dry_run } => {
            let to = absolute_position(to)?;
            let (topic, group) = name.parts()?;
            let queue = existing(&admin, group).await?;
            let topic = one_topic(topic, &queue)?;
            let partitions = group::chosen_partitions(&admin, topic, partitions).await?;
            let offsets = admin.reset_targets(&partitions, to).await?;
            if dry_run {
                return preview::reset(&admin, &queue, topic, &offsets, out).await;
            }
            admin.reset_queue(group, offsets.clone()).await.map_err(failure)?;
            group::show_reset(group, topic, to, &offsets, out)
        }
        QueueCommand::Delete { name, dry_run } => match name.parts()? {
            (Some(topic), group) => delete_progress(&admin, group, topic, dry_run, out).await,
            (None, group) => delete_group(&admin, group, dry_run, out).await,
        },
    }
}

/// Returns the target of a reset. A queue has no single position to move from, so `+N` is offset N.
fn absolute_position(to: ResetTarget) -> Result<OffsetSpec, Failure> {
    match to {
        ResetTarget::At(spec) => Ok(spec),
        ResetTarget::Shift(offset @ 0..) => {
            let hint = "`strandline queue reject GROUP --partition N --offset N` passes one job";
            let warning = format!("warning: in a queue, +{offset} means offset {offset}; {hint}");
            Output { json: false }.remark(&warning);
            Ok(OffsetSpec::Offset(offset))
        }
        ResetTarget::Shift(_) => {
            Err(Failure::usage("a queue has no single position to move from")
                .hint("name an offset or a time"))
        }
    }
}

async fn delete_progress(
    admin: &Admin,
    group: &str,
    topic: &str,
    dry_run: bool,
    out: Output,
) -> Result<(), Failure> {
    let queue = existing(admin, group).await?;
    if !queue.partitions.iter().any(|it| *it.partition.topic == *topic) {
        let message = format!("group {group} has no progress in topic {topic}");
        return Err(Failure::new(Exit::NotFound, message));
    }
    if dry_run {
        return preview::delete(&queue, Some(topic), out);
    }
    admin.delete_queue_offsets(group, vec![topic.to_owned()]).await.map_err(failure)?;
    if queue.partitions.iter().all(|it| *it.partition.topic == *topic) {
        out.remark(&format!(
            "the group and its settings stay; `strandline queue delete {}` deletes them",
            shell::operand(group)
        ));
    }
    let document = json!({ "group": group, "topic": topic, "deleted": true });
    out.show(&document, || format!("deleted the progress of group {group} in topic {topic}"))
}

async fn delete_group(admin: &Admin, group: &str, dry_run: bool, out: Output) -> Result<(), Failure> {
    let keys: Vec<String> = own_settings(admin, group).await?.into_keys().collect();
    if dry_run {
        return preview::delete(&existing(admin, group).await?, None, out);
    }
    admin.delete_queue(group).await.map_err(failure)?;
    if !keys.is_empty()
        && let Err(error) = admin.alter_group_configs(group, BTreeMap::new(), keys).await
    {
        let message = format!("group {group} is deleted, but its settings may be left: {error}");
        let hint = "`strandline queue alter GROUP --unset KEY` removes them";
        return Err(Failure::new(Exit::Failure, message).hint(hint));
    }
    out.show(&json!({ "group": group, "deleted": true }), || format!("deleted group {group}"))
}

/// Describes a group. Commands call it first, so that a mistyped name does not create one.
async fn existing(admin: &Admin, group: &str) -> Result<QueueDescription, Failure> {
    let error = match admin.describe_queue(group).await {
        Ok(queue) => return Ok(queue),
        Err(error) => error,
    };
    if error.code() == Some(ErrorCode::GroupNotFound) && admin.describe_group(group).await.is_ok() {
        let hint =
            format!("use `strandline group`, as in `strandline group describe {}`", shell::operand(group));
        return Err(
            Failure::new(Exit::NotFound, format!("{group} is a consumer group, not a queue")).hint(hint)
        );
    }
    Err(failure(error))
}

/// Converts an error, with hints about share groups in place of those about consumer groups.
fn failure(error: Error) -> Failure {
    let hint = match error.code() {
        Some(ErrorCode::GroupNotFound) => {
            "`strandline queue list` shows the share groups; `strandline queue create TOPIC GROUP` makes one"
        }
        Some(ErrorCode::GroupNotEmpty) => {
            "stop the members first; `strandline queue describe GROUP` shows them"
        }
        _ => return error.into(),
    };
    Failure::from(error).hint(hint)
}
