//! `strandline queue`.

mod create;
mod describe;
mod preview;
mod receive;
mod redrive;
mod settle;

use super::topic::each_key_once;
use super::{connect, group};
use crate::cli::{Global, parse_pair};
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::position::{self, Position};
use serde_json::json;
use std::collections::BTreeMap;
use strandline_client::queue::{JobAction, QueueDescription};
use strandline_client::{Admin, Error, ErrorCode};

/// The key of a group that names its dead-letter topic.
const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";
/// The key of a topic that allows delayed records.
pub(super) const DELIVERY_DELAY_MAX_MS: &str = "delivery.delay.max.ms";

/// Work queues: create and show share groups, take their records, and send dead letters again
#[derive(Debug, clap::Subcommand)]
pub enum QueueCommand {
    Create(create::CreateArgs),
    /// List all share groups with their unfinished records
    #[command(after_help = "Example:\n    strandline queue list")]
    List,
    /// Show the records, members and settings of a share group
    #[command(after_help = "\
Examples:
    strandline queue describe senders
    strandline queue describe senders --json | jq .total.lag")]
    Describe {
        /// Name of the group
        group: String,
    },
    /// Set configuration keys of a share group or reset them to their defaults, atomically
    #[command(
        group = clap::ArgGroup::new("change").args(["configs", "unset"]).required(true).multiple(true),
        after_help = "\
Examples:
    strandline queue alter senders --config share.delivery.count.limit=10
    strandline queue alter senders --unset share.ordering"
    )]
    Alter {
        /// Name of the group
        group: String,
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
    strandline queue reset senders --topic mail --to earliest
    strandline queue reset senders --topic mail --partition 3 --to 1042
    strandline queue reset senders --topic mail --to latest --dry-run

Exits with 6 while Kafka clients are members of the group. Other workers lose the records that they hold.")]
    Reset {
        /// Name of the group
        group: String,
        /// Topic whose progress is set
        #[arg(long)]
        topic: String,
        /// Only this partition; may be repeated. All partitions if not given
        #[arg(long = "partition", value_name = "N", value_parser = clap::value_parser!(i32).range(0..))]
        partitions: Vec<i32>,
        #[arg(long, value_name = "WHERE", help = format!("New position: {}", position::HELP))]
        to: Position,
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

Stop the workers first. Exits with 6 while Kafka clients are members; other workers create the group again.")]
    Delete {
        /// Name of the group
        group: String,
        /// Delete only the group's progress in this topic
        #[arg(long)]
        topic: Option<String>,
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
        QueueCommand::Describe { group } => describe::show(&admin, &group, out).await,
        QueueCommand::Receive(args) => receive::run(args, &client, out).await,
        QueueCommand::Accept(job) => settle::run(job, JobAction::Accept, &admin, out).await,
        QueueCommand::Reject { job, reason } => {
            settle::run(job, JobAction::Reject(reason), &admin, out).await
        }
        QueueCommand::Run(job) => settle::run(job, JobAction::Run, &admin, out).await,
        QueueCommand::Redrive(args) => redrive::run(args, &client, global.timeout, out).await,
        QueueCommand::Alter { group, configs, unset } => {
            each_key_once(&configs, &unset)?;
            // Settings outlast their group, and must stay removable.
            if !configs.is_empty() || own_settings(&admin, &group).await?.is_empty() {
                existing(&admin, &group).await?;
            }
            let set = BTreeMap::from_iter(configs);
            let document = json!({ "group": group, "set": set, "unset": unset });
            admin.alter_group_configs(&group, set, unset).await?;
            out.show(&document, || format!("altered group {group}"))
        }
        QueueCommand::Reset { group, topic, partitions, to, dry_run } => {
            let queue = existing(&admin, &group).await?;
            let partitions = group::chosen_partitions(&admin, &topic, partitions).await?;
            let offsets = admin.reset_targets(&partitions, to.0).await?;
            if dry_run {
                return preview::reset(&admin, &queue, &topic, &offsets, out).await;
            }
            admin.reset_queue(&group, offsets.clone()).await.map_err(failure)?;
            group::show_reset(&group, &topic, to.0, &offsets, out)
        }
        QueueCommand::Delete { group, topic: Some(topic), dry_run } => {
            let queue = existing(&admin, &group).await?;
            if !queue.partitions.iter().any(|it| *it.partition.topic == topic) {
                let message = format!("group {group} has no progress in topic {topic}");
                return Err(Failure::new(Exit::NotFound, message));
            }
            if dry_run {
                return preview::delete(&queue, Some(&topic), out);
            }
            admin.delete_queue_offsets(&group, vec![topic.clone()]).await.map_err(failure)?;
            let document = json!({ "group": group, "topic": topic, "deleted": true });
            out.show(&document, || format!("deleted the progress of group {group} in topic {topic}"))
        }
        QueueCommand::Delete { group, topic: None, dry_run } => {
            let keys: Vec<String> = own_settings(&admin, &group).await?.into_keys().collect();
            if dry_run {
                return preview::delete(&existing(&admin, &group).await?, None, out);
            }
            admin.delete_queue(&group).await.map_err(failure)?;
            if !keys.is_empty()
                && let Err(error) = admin.alter_group_configs(&group, BTreeMap::new(), keys).await
            {
                let message = format!("group {group} is deleted, but its settings may be left: {error}");
                let hint = "`strandline queue alter GROUP --unset KEY` removes them";
                return Err(Failure::new(Exit::Failure, message).hint(hint));
            }
            out.show(&json!({ "group": group, "deleted": true }), || format!("deleted group {group}"))
        }
    }
}

/// Describes a group. Commands call it first, so that a mistyped name does not create one.
async fn existing(admin: &Admin, group: &str) -> Result<QueueDescription, Failure> {
    admin.describe_queue(group).await.map_err(failure)
}

/// Returns the keys that a group sets itself, with their values.
async fn own_settings(admin: &Admin, group: &str) -> Result<BTreeMap<String, String>, Failure> {
    let own = admin.group_configs(group).await?.into_iter().filter(|config| !config.is_default);
    Ok(own.map(|config| (config.name, config.value.unwrap_or_default())).collect())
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
