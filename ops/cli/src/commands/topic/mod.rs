//! `strandline topic`.

mod accept_loss;
mod describe;
mod elect;
mod purge;
mod reassign;
mod sizes;
mod tiers;

use super::watch::{Watch, count, until_signal};
use super::{connect, preview};
use crate::cli::{Global, parse_pair};
use crate::exit::Failure;
use crate::output::Output;
use serde_json::json;
use std::collections::BTreeSet;
use strandline_client::{Admin, Client, ErrorCode, NewTopic, PartitionDescription, TopicPartition};
use strandline_operations::preview::{CallerChecks, change_settings, delete_topic, meaning, notes};

/// Create, show, change and delete topics
#[derive(Debug, clap::Subcommand)]
pub enum TopicCommand {
    /// Create a topic
    #[command(after_help = "\
Examples:
    strandline topic create orders --partitions 12 --replication 3
    strandline topic create audit --partitions 3 --config retention.ms=-1 --config min.insync.replicas=2
    strandline topic create metrics --partitions 6 --config flush=interval --config segment.bytes=64MiB

Exits with 6 if the topic exists, unless --if-not-exists is given.")]
    Create {
        /// Name of the topic: letters, digits, '.', '_' and '-'
        name: String,
        /// Number of partitions; the node's num.partitions if not given
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
        partitions: Option<i32>,
        /// Replicas of each partition; the node's default.replication.factor if not given
        #[arg(long, value_name = "R", value_parser = clap::value_parser!(i32).range(1..))]
        replication: Option<i32>,
        /// Configuration of the topic, such as retention.ms=86400000; may be repeated
        #[arg(long = "config", value_name = "KEY=VALUE", value_parser = parse_pair)]
        configs: Vec<(String, String)>,
        /// Succeed without a change if the topic exists
        #[arg(long)]
        if_not_exists: bool,
        /// Check the request without creating the topic
        #[arg(long, visible_alias = "dry-run")]
        validate_only: bool,
    },
    /// List all topics, or show which of them fill the disks
    #[command(after_help = "\
Examples:
    strandline topic list
    strandline topic list --sizes
    strandline topic list --json | jq -r '.[].name'")]
    List {
        /// Show the bytes of each topic on the disks of all nodes and of each node, the largest first
        #[arg(long)]
        sizes: bool,
    },
    /// Show partitions, leaders, in-sync replicas, offsets and configuration of a topic
    #[command(after_help = "\
Examples:
    strandline topic describe orders
    strandline topic describe orders --json | jq '.partitions[] | select(.isr != .replicas)'")]
    Describe {
        /// Name of the topic
        name: String,
        /// Leave out the offsets, which need a request to each leader
        #[arg(long)]
        no_offsets: bool,
        /// On a terminal, also list all settings that have their default value; other output always has them
        #[arg(long)]
        defaults: bool,
    },
    /// Set configuration keys of a topic or reset them to their defaults; or change its number of replicas
    ///
    /// Either all changes of configuration keys apply or none. The cluster creates and removes replicas
    /// automatically, and restores their number after the loss of a node.
    #[command(
        group = clap::ArgGroup::new("change")
            .args(["configs", "unset", "replication"]).required(true).multiple(true),
        after_help = "\
Examples:
    strandline topic alter orders --config retention.ms=1d --dry-run
    strandline topic alter orders --config retention.ms=86400000
    strandline topic alter orders --unset retention.ms --config retention.bytes=10GiB
    strandline topic alter orders --replication 3
    strandline topic alter orders --replication 3 --dry-run

The numbers of a dry run are estimates. Retention deletes whole segments, so some records stay longer, and \
the count for retention.bytes assumes records of equal size. To predict compaction, the dry run reads keys \
for at most 4 seconds and up to about 250 000 keys in a partition; beyond that, it reports `at least`.

A note says if a value will not have the effect that its name suggests."
    )]
    Alter {
        /// Name of the topic
        name: String,
        /// Key and its new value; may be repeated
        #[arg(long = "config", value_name = "KEY=VALUE", value_parser = parse_pair)]
        configs: Vec<(String, String)>,
        /// Key to reset to its default; may be repeated
        #[arg(long, value_name = "KEY")]
        unset: Vec<String>,
        /// Number of replicas that each partition should have
        #[arg(long, value_name = "R", conflicts_with_all = ["configs", "unset"],
            value_parser = clap::value_parser!(u32).range(1..))]
        replication: Option<u32>,
        /// Only show the new values and the records that they delete, or the replicas that would change
        #[arg(long)]
        dry_run: bool,
        /// Return as soon as the change of replicas is ordered; a change of keys never waits
        #[arg(long)]
        no_wait: bool,
    },
    Reassign(reassign::ReassignArgs),
    ElectLeader(elect::ElectArgs),
    AcceptLoss(accept_loss::AcceptLossArgs),
    /// Add partitions to a topic; new records with a key may then go to another partition than before
    #[command(after_help = "Example:\n    strandline topic add-partitions orders --partitions 24")]
    AddPartitions {
        /// Name of the topic
        name: String,
        /// New total number of partitions
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
        partitions: i32,
    },
    Purge(purge::PurgeArgs),
    /// Delete a topic with all its records
    #[command(
        after_help = "Examples:\n    strandline topic delete orders --dry-run\n    strandline topic delete orders"
    )]
    Delete {
        /// Name of the topic
        name: String,
        /// Succeed if the topic does not exist
        #[arg(long)]
        if_exists: bool,
        /// Only show how many records would be deleted, and who has not read them
        #[arg(long)]
        dry_run: bool,
    },
}

/// Refuses a key that is given twice, because it is unclear which value was meant.
pub(super) fn each_key_once(configs: &[(String, String)], unset: &[String]) -> Result<(), Failure> {
    let mut seen = BTreeSet::new();
    match configs.iter().map(|(key, _)| key).chain(unset).find(|key| !seen.insert(*key)) {
        Some(twice) => Err(Failure::usage(format_args!("{twice} is given twice"))),
        None => Ok(()),
    }
}

/// A topic, or one partition of it: `orders` or `orders:3`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Target {
    topic: String,
    partition: Option<i32>,
}

fn parse_target(text: &str) -> Result<Target, String> {
    let Some((topic, number)) = text.rsplit_once(':') else {
        return Ok(Target { topic: text.to_owned(), partition: None });
    };
    match number.parse() {
        Ok(number @ 0..) => Ok(Target { topic: topic.to_owned(), partition: Some(number) }),
        _ => Err(format!("`{text}` is not TOPIC or TOPIC:PARTITION")),
    }
}

impl Target {
    /// The partitions that it names, as they are now.
    async fn partitions(
        &self,
        admin: &Admin,
    ) -> Result<Vec<(TopicPartition, PartitionDescription)>, Failure> {
        let topic = admin.describe_topic(&self.topic).await?;
        let count = topic.partitions.len();
        if let Some(wrong) = self.partition.filter(|number| *number as usize >= count) {
            return Err(super::no_partition(&self.topic, wrong, count));
        }
        let wanted = topic.partitions.iter().filter(|p| self.partition.is_none_or(|n| n == p.partition));
        Ok(wanted.map(|p| (TopicPartition::new(topic.name.clone(), p.partition), p.clone())).collect())
    }
}

pub async fn run(command: TopicCommand, global: &Global, out: Output) -> Result<(), Failure> {
    until_signal(async |watch| execute(command, global, out, watch).await).await
}

async fn execute(command: TopicCommand, global: &Global, out: Output, watch: &Watch) -> Result<(), Failure> {
    match &command {
        TopicCommand::Create { configs, .. } => each_key_once(configs, &[])?,
        TopicCommand::Alter { configs, unset, .. } => each_key_once(configs, unset)?,
        _ => {}
    }
    watch.changes_nothing();
    let client = connect(global).await?;
    let admin = client.admin();
    if !matches!(
        command,
        TopicCommand::List { .. }
            | TopicCommand::Describe { .. }
            | TopicCommand::Alter { dry_run: true, .. }
            | TopicCommand::Delete { dry_run: true, .. }
    ) {
        watch.may_change();
    }
    match command {
        TopicCommand::Create { name, partitions, replication, configs, if_not_exists, validate_only } => {
            let mut topic = NewTopic::new(&name);
            if let Some(partitions) = partitions {
                topic = topic.partitions(partitions);
            }
            if let Some(replication) = replication {
                topic = topic.replication_factor(replication);
            }
            let named: Vec<String> = configs.iter().map(|(key, _)| key.clone()).collect();
            for (key, value) in configs {
                // A number without a unit may have been meant as days or gigabytes.
                if let Ok(number @ 1..) = value.parse::<i64>()
                    && let Some(meaning) = meaning(&key, number)
                {
                    out.remark(&format!("note: {key}={value} means {meaning}."));
                }
                topic = topic.config(key, value);
            }
            if validate_only {
                topic = topic.validate_only();
            }
            create(&admin, &name, topic, &named, if_not_exists, validate_only, out).await
        }
        TopicCommand::List { sizes: true } => sizes::show(&admin, out).await,
        TopicCommand::List { sizes: false } => describe::show_all(&admin, out).await,
        TopicCommand::Describe { name, no_offsets, defaults } => {
            describe::show(&name, no_offsets, defaults, &admin, out).await
        }
        TopicCommand::Reassign(args) => reassign::run(&args, &admin, out, watch).await,
        TopicCommand::ElectLeader(args) => elect::run(&args, &admin, out).await,
        TopicCommand::AcceptLoss(args) => accept_loss::run(&args, &admin, out).await,
        TopicCommand::Alter { name, replication: Some(replicas), dry_run, no_wait, .. } => {
            reassign::set_replication(&name, replicas, [dry_run, no_wait], &admin, out, watch).await
        }
        TopicCommand::Alter { name, configs, unset, dry_run, replication: None, no_wait: _ } => {
            alter(&name, configs, unset, dry_run, &client, out).await
        }
        TopicCommand::Purge(args) => purge::run(args, &client, out).await,
        TopicCommand::AddPartitions { name, partitions } => {
            if let Err(error) = admin.add_partitions(&name, partitions).await {
                let refused = error.code() == Some(ErrorCode::InvalidPartitions);
                let topic = if refused { admin.describe_topic(&name).await.ok() } else { None };
                let current = topic.map_or(i32::MAX, |topic| topic.partitions.len() as i32);
                return Err(match Failure::from(error) {
                    // The number of partitions is the only thing that can be wrong, so it is too large. Only
                    // the node knows the limit.
                    failure if partitions > current => failure.with_message(format_args!(
                        "cannot add {} partitions to topic {name}, which has {current}: too many at once",
                        partitions - current
                    )),
                    failure => failure,
                });
            }
            out.show(&json!({ "name": name, "partitions": partitions }), || {
                format!("topic {name} now has {partitions} partitions")
            })
        }
        TopicCommand::Delete { name, if_exists, dry_run: true } => {
            let document = json!({ "name": name, "deleted": false, "dry_run": true });
            match delete_topic(&admin, CallerChecks::OWN_USER, &name).await {
                Ok(found) => preview::show(&found, &format!("delete topic {name}"), document, out),
                Err(error) if if_exists && error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
                    out.show(&document, || format!("topic {name} does not exist"))
                }
                Err(error) => Err(error.into()),
            }
        }
        TopicCommand::Delete { name, if_exists, dry_run: false } => {
            let deleted = match admin.delete_topic(&name).await {
                Ok(()) => true,
                Err(error) if if_exists && error.code() == Some(ErrorCode::UnknownTopicOrPartition) => false,
                Err(error) => return Err(error.into()),
            };
            out.show(&json!({ "name": name, "deleted": deleted }), || match deleted {
                true => format!("deleted topic {name}"),
                false => format!("topic {name} does not exist"),
            })
        }
    }
}

/// Changes settings, or previews that. The real change tells its consequences too.
async fn alter(
    name: &str,
    set: Vec<(String, String)>,
    unset: Vec<String>,
    dry_run: bool,
    client: &Client,
    out: Output,
) -> Result<(), Failure> {
    let admin = client.admin();
    let named: Vec<String> = set.iter().map(|(key, _)| key.clone()).collect();
    let mut consequences = Vec::new();
    if dry_run || !out.json {
        match admin.preview_alter_topic(name, set.clone(), unset.clone()).await {
            Ok(change) => {
                let found = change_settings(client, CallerChecks::OWN_USER, &change, &named).await;
                if dry_run {
                    return preview::show(
                        &found,
                        &format!("alter topic {name}"),
                        json!({ "name": name }),
                        out,
                    );
                }
                consequences.extend(preview::sentences(&found));
            }
            // Older nodes have no preview, and the change itself explains a refusal.
            Err(error)
                if !dry_run
                    && matches!(
                        error.code(),
                        Some(ErrorCode::Rejected | ErrorCode::InvalidConfig | ErrorCode::InvalidRequest)
                    ) => {}
            Err(error) => return Err(error.into()),
        }
    }
    tiers::alter(name, set.into_iter().collect(), unset, &admin, out).await?;
    consequences.iter().for_each(|sentence| out.remark(sentence));
    Ok(())
}

async fn create(
    admin: &Admin,
    name: &str,
    topic: NewTopic,
    named: &[String],
    if_not_exists: bool,
    validate_only: bool,
    out: Output,
) -> Result<(), Failure> {
    match admin.create_topic(topic).await {
        Ok(made) => {
            // A topic that is only validated has no id.
            let id = (!validate_only).then(|| made.id.to_string());
            let document = json!({
                "name": name, "id": id, "partitions": made.partitions,
                "replication_factor": made.replication_factor, "created": !validate_only,
            });
            if !validate_only && !named.is_empty() && !out.json {
                // The topic exists, whether or not this user may read its settings.
                let configs = admin.topic_configs(name).await.unwrap_or_default();
                for note in notes(&configs, named, made.replication_factor.try_into().ok()) {
                    out.remark(&format!("note: {note}"));
                }
            }
            let verb = if validate_only { "would create" } else { "created" };
            out.show(&document, || {
                let partitions = count(made.partitions.unsigned_abs() as usize, "partition");
                let replicas = count(made.replication_factor.unsigned_abs() as usize, "replica");
                format!("{verb} {name}: {partitions} × {replicas}")
            })
        }
        Err(error) if if_not_exists && error.code() == Some(ErrorCode::TopicExists) => {
            out.show(&json!({ "name": name, "created": false }), || format!("topic {name} exists already"))
        }
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exit::Exit;

    #[test]
    fn a_key_that_is_given_twice_is_refused() {
        let pairs =
            |keys: &[&str]| keys.iter().map(|key| ((*key).to_owned(), "1".to_owned())).collect::<Vec<_>>();
        assert!(each_key_once(&pairs(&["a", "b"]), &["c".to_owned()]).is_ok());
        for (configs, unset) in [(pairs(&["a", "b", "a"]), vec![]), (pairs(&["a"]), vec!["a".to_owned()])] {
            let failure = each_key_once(&configs, &unset).unwrap_err();
            assert_eq!((failure.exit, failure.message.as_str()), (Exit::Usage, "a is given twice"));
        }
    }

    #[test]
    fn a_partition_is_named_behind_a_colon() {
        let target = |topic: &str, partition| Ok(Target { topic: topic.to_owned(), partition });
        assert_eq!(parse_target("orders"), target("orders", None));
        assert_eq!(parse_target("orders:12"), target("orders", Some(12)));
        assert!(["orders:", "orders:x", "orders:-1"].iter().all(|text| parse_target(text).is_err()));
    }
}
