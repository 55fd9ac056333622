//! `strandline cluster`.

mod can_stop;
mod doctor;
mod drain;
mod leadership;
mod moves;
mod recover;
mod remove;
mod replace;
mod settings;
mod status;
mod upgrade;

pub use drain::names;
pub use moves::show_cancelled;

use super::backup::{self, BackupArgs, RestoreArgs};
use super::watch::{Watch, until_signal};
use super::{client, connect};
use crate::cli::Global;
use crate::exit::Failure;
use crate::output::Output;

/// Show the state of the cluster and manage its nodes
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "\
To add a node, start it with `strandline serve --join HOST:PORT`, which names
the peer listener of a running node. `strandline serve --help` has an example.")]
pub enum ClusterCommand {
    Status(status::StatusArgs),
    Doctor(doctor::DoctorArgs),
    CanStop(can_stop::CanStopArgs),
    Moves(moves::MovesArgs),
    Rebalance(moves::RebalanceArgs),
    ReplaceNode(replace::ReplaceArgs),
    Drain(drain::DrainArgs),
    Cordon(drain::CordonArgs),
    Uncordon(drain::UncordonArgs),
    SuspendReplacement(settings::SuspendArgs),
    ResumeReplacement(settings::ResumeArgs),
    #[command(subcommand)]
    Settings(settings::SettingsCommand),
    RemoveNode(remove::RemoveArgs),
    Recover(recover::RecoverArgs),
    /// Enable the new features of a release that all nodes run
    ///
    /// Run it after the program of every node has been replaced. Until then each node can return to the
    /// previous release; afterwards none can. Clusters of `strandline dev` do this automatically.
    #[command(after_help = "\
Examples:
    strandline cluster upgrade --dry-run
    strandline cluster upgrade")]
    Upgrade {
        /// Only show the version in use, the newest possible one, and the stored topic settings that would take effect
        #[arg(long)]
        dry_run: bool,
    },
    TransferLeadership(leadership::TransferArgs),
    /// Copy topics, committed offsets, schemas, users, ACLs and settings to a directory, while the cluster is in use
    ///
    /// The backup is consistent: it has every record that was acknowledged (with acks=all) before the backup
    /// began, and no committed offset is beyond the records. Records that are written meanwhile may be in
    /// it or not.
    ///
    /// A committed offset of -2, with which KafkaJS marks a reset, is saved as the log start offset.
    ///
    /// The hashes of the users' passwords go to a file that only its owner can read. They need the permission to alter
    /// the cluster.
    #[command(after_help = "\
Examples:
    strandline cluster backup /backups/monday
    strandline cluster backup /backups/orders --topic orders --topic payments

Exits with 8 if it lacks records that could not be read; the rest is complete.")]
    Backup(BackupArgs),
    /// Restore the topics, committed offsets, schemas, users, ACLs and settings of a backup
    ///
    /// Records keep their offsets, timestamps and headers. All files are checked before anything is changed.
    /// A topic that exists is not touched: the restore refuses. Nothing may write to the new topics before it
    /// has ended. Users and settings that the cluster has stay as they are.
    ///
    /// If the records exceed `retention.ms`, it is raised to keep the first record for another day. An
    /// exceeded `retention.bytes` becomes the size of the largest partition plus an eighth. Either limit of a
    /// tiered topic becomes -1. If the nodes' default retention is shorter than the old cluster's, the topic
    /// gets the old value.
    #[command(after_help = "\
Examples:
    strandline cluster restore /backups/monday --dry-run
    strandline cluster restore /backups/monday
    strandline cluster restore /backups/monday --topic orders
    strandline cluster restore /backups/monday --topic orders --as orders.monday
    strandline cluster restore /backups/monday --from-bucket /mnt/records
    strandline cluster restore --from-bucket /mnt/records --topic orders --since 30d

Exits with 6 if one of the topics exists, one of the groups has members, or a schema's id belongs to another schema.
Exits with 8 if records, offsets, schemas, users, rules or settings are lacking; the rest is restored.")]
    Restore(RestoreArgs),
}

pub async fn run(command: ClusterCommand, global: &Global, out: Output) -> Result<(), Failure> {
    until_signal(async |watch| execute(command, global, out, watch).await).await
}

async fn execute(
    command: ClusterCommand,
    global: &Global,
    out: Output,
    watch: &Watch,
) -> Result<(), Failure> {
    // The nodes of the cluster are stopped.
    if let ClusterCommand::Recover(args) = &command {
        return recover::run(args, out).await;
    }
    watch.changes_nothing();
    let client = match &command {
        // Without a node that serves, it waits for one.
        ClusterCommand::Status(args) if args.waits() => {
            client(global).await?.build().map_err(super::name_bootstrap)?
        }
        _ => connect(global).await?,
    };
    let admin = client.admin();
    let only_reads = matches!(
        command,
        ClusterCommand::Status(_)
            | ClusterCommand::Doctor(_)
            | ClusterCommand::Moves(_)
            | ClusterCommand::CanStop(_)
            | ClusterCommand::Settings(settings::SettingsCommand::List)
    );
    if !only_reads {
        watch.may_change();
    }
    match command {
        ClusterCommand::Recover(_) => unreachable!("handled above"),
        ClusterCommand::Backup(args) => backup::create(&args, &client, global.timeout, out).await,
        ClusterCommand::Restore(args) => backup::restore(&args, &client, global.timeout, out, watch).await,
        ClusterCommand::Status(args) => status::run(&args, &admin, out).await,
        ClusterCommand::Doctor(args) => doctor::run(&args, &admin, out).await,
        ClusterCommand::CanStop(args) => can_stop::run(&args, &admin, out).await,
        ClusterCommand::Moves(_) => moves::list(&admin, out).await,
        ClusterCommand::Rebalance(args) => moves::rebalance(&args, &admin, out, watch).await,
        ClusterCommand::ReplaceNode(args) => replace::run(&args, &admin, out, watch).await,
        ClusterCommand::Drain(args) => drain::run(&args, &admin, out, watch).await,
        ClusterCommand::Cordon(args) => drain::cordon(&args, &admin, out).await,
        ClusterCommand::Uncordon(args) => drain::uncordon(&args, &admin, out).await,
        ClusterCommand::SuspendReplacement(args) => settings::suspend(&args, &admin, out).await,
        ClusterCommand::ResumeReplacement(args) => settings::resume(&args, &admin, out).await,
        ClusterCommand::Settings(command) => settings::run(command, &client, out).await,
        ClusterCommand::RemoveNode(args) => remove::run(&args, &admin, out, watch).await,
        ClusterCommand::Upgrade { dry_run } => upgrade::run(&admin, dry_run, out).await,
        ClusterCommand::TransferLeadership(args) => leadership::run(&args, &admin, global, out).await,
    }
}
