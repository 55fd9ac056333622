//! `strandline queue`.

mod create;
mod describe;
mod receive;
mod redrive;

use super::topic::each_key_once;
use super::{connect, group};
use crate::cli::{Global, parse_pair};
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::position::{self, Position};
use serde_json::json;
use std::collections::BTreeMap;
use strandline_client::queue::QueueDescription;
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
    /// Make a share group begin again: earlier records count as finished, all others are delivered
    #[command(after_help = "\
Examples:
    strandline queue reset senders --topic mail --to earliest
    strandline queue reset senders --topic mail --partition 3 --to 1042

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
    },
    Redrive(redrive::RedriveArgs),
    /// Delete a share group with its progress and settings; its topics and dead letters stay
    #[command(after_help = "\
Example:
    strandline queue delete senders

Stop the workers first. Exits with 6 while Kafka clients are members; other workers create the group again.")]
    Delete {
        /// Name of the group
        group: String,
        /// Delete only the group's progress in this topic
        #[arg(long)]
        topic: Option<String>,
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
        QueueCommand::Reset { group, topic, partitions, to } => {
            existing(&admin, &group).await?;
            let partitions = group::chosen_partitions(&admin, &topic, partitions).await?;
            let offsets = admin.reset_targets(&partitions, to.0).await?;
            admin.reset_queue(&group, offsets.clone()).await.map_err(failure)?;
            group::show_reset(&group, &topic, to.0, &offsets, out)
        }
        QueueCommand::Delete { group, topic: Some(topic) } => {
            if !existing(&admin, &group).await?.partitions.iter().any(|it| *it.partition.topic == topic) {
                let message = format!("group {group} has no progress in topic {topic}");
                return Err(Failure::new(Exit::NotFound, message));
            }
            admin.delete_queue_offsets(&group, vec![topic.clone()]).await.map_err(failure)?;
            let document = json!({ "group": group, "topic": topic, "deleted": true });
            out.show(&document, || format!("deleted the progress of group {group} in topic {topic}"))
        }
        QueueCommand::Delete { group, topic: None } => {
            let keys: Vec<String> = own_settings(&admin, &group).await?.into_keys().collect();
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
