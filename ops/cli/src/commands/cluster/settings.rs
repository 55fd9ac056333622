//! `strandline cluster settings`, `suspend-replacement` and `resume-replacement`.

use crate::cli::parse_pair;
use crate::commands::preview;
use crate::commands::watch::parse_node;
use crate::exit::Failure;
use crate::output::Output;
use crate::table::table;
use futures::StreamExt;
use serde_json::{Value, json};
use strandline_client::{Admin, Client, NodeSetting, TopicChange};
use strandline_operations::preview::{CallerChecks, change_settings};

/// Topics that a dry run counts at the same time.
const CONCURRENCY: usize = 8;

/// Change defaults of topics, the speed of copies or the log level without a restart
///
/// A value for one node counts first, then one for all nodes, then the node's own configuration. The cluster keeps
/// the values over restarts, until they are unset.
#[derive(Debug, clap::Subcommand)]
pub enum SettingsCommand {
    /// List the settings that override the configuration of nodes
    #[command(after_help = "Example:\n    strandline cluster settings list")]
    List,
    /// Change settings of all nodes, or of one
    #[command(after_help = "\
Examples:
    strandline cluster settings set replica.copy.bytes.per.second=100MiB
    strandline cluster settings set log.level=info,strandline_raft=debug --node 2
    strandline cluster settings set log.retention.ms=3d min.insync.replicas=2

Keys:
    replica.copy.bytes.per.second  speed at which a node copies partitions to new replicas; 0: no limit
    replica.replace.after.ms       time for which a node may be down before its replicas are replaced
    log.level                      error, warn, info, debug or trace, then perhaps levels of modules
    auto.balance.enable            whether the cluster moves replicas and leaders by itself; only for all nodes

Defaults of topics, only for all nodes. Existing topics without their own value follow at once:
    log.retention.ms, log.retention.bytes, log.segment.bytes, log.roll.ms, log.flush.interval.ms,
    log.message.timestamp.type, message.max.bytes, min.insync.replicas
Defaults of new topics, only for all nodes:
    num.partitions, default.replication.factor, log.flush.mode, auto.create.topics.enable")]
    Set {
        /// Keys with their values; either all are changed or none
        #[arg(value_name = "KEY=VALUE", required = true, value_parser = parse_pair)]
        settings: Vec<(String, String)>,
        /// Only for this node
        #[arg(long, value_parser = parse_node)]
        node: Option<u64>,
        /// Only check the change, and show the records that it would delete in each topic
        #[arg(long)]
        dry_run: bool,
    },
    /// Undo `set`
    #[command(after_help = "\
Examples:
    strandline cluster settings unset replica.copy.bytes.per.second
    strandline cluster settings unset log.level --node 2")]
    Unset {
        /// Keys that were set
        #[arg(value_name = "KEY", required = true)]
        keys: Vec<String>,
        /// The node for which they were set, if not for all
        #[arg(long, value_parser = parse_node)]
        node: Option<u64>,
        /// Only check the change, and show the records that it would delete in each topic
        #[arg(long)]
        dry_run: bool,
    },
}

/// Let nodes keep their replicas however long they are down, during planned work
///
/// Otherwise the replicas of a node are copied to other nodes after replica.replace.after.ms (15 minutes). Copies
/// that have begun continue, and so do drain, replace-node and remove-node. `cluster status` and `cluster
/// doctor` show the suspension until `cluster resume-replacement` ends it.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline cluster suspend-replacement 3
    strandline cluster suspend-replacement")]
pub struct SuspendArgs {
    /// Id of the node [default: all nodes]
    #[arg(value_parser = parse_node)]
    node: Option<u64>,
}

/// End suspend-replacement
///
/// The replicas of a node that has been down for longer than replica.replace.after.ms are replaced at once.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline cluster resume-replacement 3
    strandline cluster resume-replacement")]
pub struct ResumeArgs {
    /// Id of the node [default: every suspension ends]
    #[arg(value_parser = parse_node)]
    node: Option<u64>,
}

/// Carries a command out, and shows all settings afterwards: a value for one node may still hide the changed one.
pub async fn run(command: SettingsCommand, client: &Client, out: Output) -> Result<(), Failure> {
    let admin = client.admin();
    match command {
        SettingsCommand::Set { settings, node, dry_run: true } => {
            return show_losses(&admin.preview_node_settings(node, settings, []).await?, client, out).await;
        }
        SettingsCommand::Unset { keys, node, dry_run: true } => {
            return show_losses(&admin.preview_node_settings(node, [], keys).await?, client, out).await;
        }
        SettingsCommand::List => {}
        SettingsCommand::Set { settings, node, dry_run: false } => {
            admin.alter_node_settings(node, settings, []).await?
        }
        SettingsCommand::Unset { keys, node, dry_run: false } => {
            let before = admin.node_settings().await?;
            for key in &keys {
                if !before.iter().any(|setting| setting.node == node && setting.key == *key) {
                    out.remark(&format!("warning: {key} was not set for {}", whom(node)));
                } else if key.starts_with("log.retention.") {
                    out.remark(&format!(
                        "warning: topics without their own value return to the {key} of the nodes; if that is lower, \
                         the next retention check deletes their older records"
                    ));
                }
            }
            admin.alter_node_settings(node, [], keys).await?;
        }
    }
    let settings = admin.node_settings().await?;
    let document =
        |setting: &NodeSetting| json!({ "key": setting.key, "node": setting.node, "value": setting.value });
    out.show(&settings.iter().map(document).collect::<Vec<Value>>(), || {
        if settings.is_empty() {
            return "no setting is changed: each node uses its own configuration".to_owned();
        }
        let rows = settings.iter().map(|setting| {
            let node = setting.node.map_or_else(|| "all".to_owned(), |node| node.to_string());
            [setting.key.clone(), node, setting.value.clone()]
        });
        table(["key", "node", "value"], rows)
    })
}

/// Prints the preview of each topic that follows a changed default of retention.
async fn show_losses(changes: &[TopicChange], client: &Client, out: Output) -> Result<(), Failure> {
    let asked: Vec<_> =
        changes.iter().map(|change| change_settings(client, CallerChecks::OWN_USER, change, &[])).collect();
    let previews: Vec<_> = futures::stream::iter(asked).buffered(CONCURRENCY).collect().await;
    let deleted: Option<i64> = previews.iter().map(|found| found.deleted).sum();
    let mut topics = Vec::new();
    let mut text = String::new();
    for (change, found) in changes.iter().zip(&previews) {
        topics.push(preview::document(found, json!({ "name": change.topic })));
        text += &format!("topic {}\n{}\n\n", change.topic, preview::page(found));
    }
    let count = deleted.map_or_else(|| "an unknown number of".to_owned(), |count| count.to_string());
    out.show(&json!({ "dry_run": true, "deleted_records": deleted, "topics": topics }), || {
        format!(
            "{text}would change the settings, and delete {count} records of the topics that you may describe"
        )
    })
}

pub async fn suspend(args: &SuspendArgs, admin: &Admin, out: Output) -> Result<(), Failure> {
    admin.suspend_replacement(args.node).await?;
    show_suspended(admin, out).await
}

pub async fn resume(args: &ResumeArgs, admin: &Admin, out: Output) -> Result<(), Failure> {
    admin.resume_replacement(args.node).await?;
    show_suspended(admin, out).await
}

async fn show_suspended(admin: &Admin, out: Output) -> Result<(), Failure> {
    let settings = admin.node_settings().await?;
    let suspended: Vec<Option<u64>> = settings
        .iter()
        .filter(|setting| setting.suspends_replacement())
        .map(|setting| setting.node)
        .collect();
    let nodes: Vec<u64> = suspended.iter().flatten().copied().collect();
    out.show(&json!({ "all_suspended": suspended.contains(&None), "suspended": nodes }), || {
        if suspended.is_empty() {
            return "the replicas of nodes that stay down are replaced".to_owned();
        }
        let named: Vec<String> = suspended.iter().copied().map(whom).collect();
        format!(
            "replacement is suspended for {}, until `strandline cluster resume-replacement`",
            named.join(", ")
        )
    })
}

fn whom(node: Option<u64>) -> String {
    node.map_or_else(|| "all nodes".to_owned(), |node| format!("node {node}"))
}
