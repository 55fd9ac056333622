//! `strandline migrate`.

use super::records::{LostArgs, StraysArgs};
use super::settings::{CopyArgs, KafkaLoginArgs, parse_address};
use super::status::StatusArgs;
use super::verify::VerifyArgs;
use super::{FinishArgs, LinkName, ResumeArgs, Session, SkipArgs, check, interruptible, lacks, users, wait};
use crate::cli::{Global, parse_time};
use crate::exit::{Exit, Failure};
use crate::output::Output;
use serde_json::json;
use std::path::PathBuf;
use std::time::Duration;
use strandline_client::links::{Cutover, Lack, LackKind, LinkKind, LinkSettings, LinkState, LinkStatus};

/// Name of a link that `--link` does not name.
const DEFAULT_NAME: &str = "kafka";

/// Move here from a Kafka cluster, with equal offsets and a way back
#[derive(Debug, clap::Subcommand)]
pub enum MigrateCommand {
    /// Say how large a migration is, how long it takes, and what is in its way
    ///
    /// Every node tries every broker of the old cluster. Nothing is changed on either side.
    #[command(after_help = "\
Examples:
    strandline migrate check --from kafka-1:9092
    strandline migrate check --from kafka-1:9093 --from-config client.properties --topic 'orders*'

Exits with 8 if something is lacking, and with 4 if the old cluster cannot be asked.")]
    Check(SourceArgs),
    /// Start to copy topics, group offsets, ACLs and quotas
    ///
    /// The nodes do the copying. The command shows it until the copy has caught up, and Ctrl-C ends only the display.
    /// Clients can read the copied topics here, and write to them after the cutover. For a link that exists, the
    /// command replaces all settings.
    ///
    /// A topic whose name begins with `__` or `_redpanda.` is copied only if --topic names it without `*`. A
    /// copy has as many replicas as the original, but at most one on each node. If the old cluster names no
    /// replicas, the copy gets `default.replication.factor`. Records keep their timestamps, keys, values,
    /// headers and compression. Formats from before Kafka 0.11 are converted. --since does not apply to
    /// compacted topics.
    ///
    /// Until a topic is open, the link follows its settings, and those defaults of the old cluster that keep
    /// more records or compress them. If the old cluster reports no retention, the copy has no limit. A
    /// `delete.retention.ms` or `segment.ms` of -1, as in Redpanda, becomes a hundred years. The configuration
    /// of the brokers is not copied.
    ///
    /// The link follows ACLs and quotas until all topics are open, and again when the old cluster gets a new
    /// topic. It removes only entries that it has added, and none because its filters have changed. Quotas
    /// need Kafka 2.6 or later.
    ///
    /// An open topic that you delete here is copied again only with --again. If you create a new topic of
    /// that name, delete the old cluster's topic, or the new one cannot be copied back. An old cluster
    /// without topic ids, such as Redpanda, can hide that a topic was deleted and created again within two
    /// seconds. The link then notices it only because the records differ.
    #[command(after_help = "\
Examples:
    strandline migrate start --from kafka-1:9092
    strandline migrate start --from kafka-1:9093 --from-config client.properties --since 7d --rate 100MB
    strandline migrate start --again orders                  deletes the copy of a topic and copies it anew

Exits with 6 if the link is refused, and with 8 if a topic is left out or a partition has stopped.")]
    Start(StartArgs),
    /// Show the state of each topic, how far its copy is behind, and where each group runs
    #[command(after_help = "\
Examples:
    strandline migrate status
    strandline migrate status --watch
    strandline migrate status --wait --json | jq .records_behind

Exits with 8 if a partition has stopped, and with 3 if there is no link.")]
    Status(StatusArgs),
    /// List both clusters again, and compare their topics, records, group offsets, settings and permissions
    ///
    /// It fails if a cluster lacks topics, partitions or records, if a copy has stopped or has missed
    /// records, if there are strays, or if deleted keys may still have values. It also fails if a group
    /// without members has different offsets, if a share group could skip jobs, or if settings, ACLs or
    /// quotas that the link follows differ. A topic that was deleted in the cluster that accepted its writes
    /// is only a note. `cutover`, `back` and `finish` make the same comparison, but fail only for what
    /// matters to their step.
    ///
    /// The comparison waits up to 15 seconds for a link that is behind, and as long as a quota of the old
    /// cluster demands. It ignores records that are written meanwhile, or that are behind an open
    /// transaction. The link remembers missed records and deleted keys until --accept-losses or a new copy.
    ///
    /// With --all, the last value of each key of a compacted topic is compared too. That takes one more pass
    /// for every 150 000 keys whose older values only one cluster has removed.
    #[command(after_help = "\
Examples:
    strandline migrate verify
    strandline migrate verify --all orders

Exits with 1 if a cluster lacks something or records differ, and with 4 if a part cannot be compared.")]
    Verify(VerifyArgs),
    /// Let producers write to this cluster, and copy their records back to the old cluster
    ///
    /// Stop the source's producers, or point them to the target, where they wait. A topic opens when the source has
    /// had no writes for the time of --quiet and the copy is complete. The command waits for that, and Ctrl-C ends
    /// only the display.
    ///
    /// It is refused if a selected topic is missing here, or if deleted keys may still have values. A topic
    /// does not open while it lacks partitions, records or offsets, or while a share group could skip jobs.
    /// With Kafka 2.8 or later, `status` names the producers that still write to the old cluster.
    ///
    /// Before you use --fence on a cluster with `allow.everyone.if.no.acl.found`, add ACLs for the topics'
    /// readers, or the new ACL locks them out. If it locks out the link's own user, the link removes it and
    /// undoes the cutover. Before Kafka 2.3 it cannot detect that, so run --no-fence. If the request that
    /// adds the ACL reaches Kafka only after `back` or `finish`, delete the ACL yourself. A managed service
    /// may offer no super user.
    #[command(after_help = "\
Examples:
    strandline migrate cutover
    strandline migrate cutover orders payments --fence --quiet 2s

Exits with 6 if the cutover is refused, and with 8 if a partition has stopped.")]
    Cutover(CutoverArgs),
    /// Undo a cutover: let producers write to the old cluster again, and copy from it
    ///
    /// Start the producers in the old cluster only when the command has ended: the old cluster then has every
    /// record. Ctrl-C ends only the display.
    ///
    /// It changes nothing if the reverse replication of a topic has stopped. Otherwise it waits up to a
    /// minute for the old cluster to catch up. It fails if records or the offsets of groups are missing
    /// there, if there are strays, if a share group could skip jobs, or if the ACL of --fence cannot be
    /// removed within 30 seconds.
    #[command(after_help = "\
Examples:
    strandline migrate back
    strandline migrate back orders

Exits with 6 if no rollback is possible, and with 8 if a partition has stopped or the old cluster lacks something.")]
    Back(BackArgs),
    /// Show where a consumer group runs, or return it to the old cluster
    ///
    /// A group migrates by itself, with its first join or commit.
    ///
    /// Once a second, the link copies a group's offsets from the cluster in which it runs to the other one. A
    /// group without members here returns as soon as it has members or a newer commit in the old cluster. A
    /// join is refused if the link's user may list the group there, but not describe it; grant that, or
    /// exclude the group.
    ///
    /// A reset in the old cluster is copied, and the offset -2 of KafkaJS becomes the log start offset. A
    /// copied offset is removed only if the old cluster responds that it has none for that partition. --back
    /// also sends offsets that are lower than those in the old cluster.
    ///
    /// Of a share group, the link copies the settings and the start offsets. It raises the offsets in the old
    /// cluster only while the group has no members there. If that cluster is Strandline, and both run 0.4.0
    /// or later, its SDK and HTTP workers keep their locks and their finished jobs.
    #[command(after_help = "\
Examples:
    strandline migrate group billing
    strandline migrate group billing --back

With --back, exits with 6 if the group has members in this cluster.")]
    Group(GroupArgs),
    /// Add the SCRAM users of the old cluster, with the passwords that they have
    ///
    /// Kafka does not give out their keys, so this reads them from a dump of its metadata. Users that exist here stay as
    /// they are.
    ///
    /// With KRaft, run `kafka-dump-log.sh --cluster-metadata-decoder --files` on the newest snapshot of
    /// `__cluster_metadata-0` and the segments after it. With ZooKeeper, run `kafka-configs.sh --zookeeper
    /// HOST --describe --entity-type users`. The dump is a secret; delete it afterwards.
    #[command(after_help = "\
Examples:
    strandline migrate users metadata.txt                    output of kafka-dump-log --cluster-metadata-decoder
    strandline migrate users users.txt --dry-run

Exits with 8 if the cluster refuses a user.")]
    Users {
        /// Dump of Kafka's metadata log, output of kafka-configs --zookeeper, or the users' JSON from ZooKeeper
        file: PathBuf,
        /// Only show which users would be added
        #[arg(long)]
        dry_run: bool,
    },
    /// Stop copying in both directions, until `resume`
    #[command(after_help = "Example:\n    strandline migrate pause")]
    Pause(LinkName),
    /// Continue after `pause`, or change the rate
    #[command(after_help = "\
Examples:
    strandline migrate resume
    strandline migrate resume --rate 50MB")]
    Resume(ResumeArgs),
    /// Leave out a damaged or oversized batch at which a partition has stopped
    #[command(after_help = "Example:\n    strandline migrate skip orders:3 81250")]
    Skip(SkipArgs),
    /// List or print the records that this cluster has truncated because the old cluster has lost them
    #[command(after_help = "\
Examples:
    strandline migrate lost
    strandline migrate lost orders --records --json > lost.jsonl

Exits with 8 if a node that may keep more does not respond.")]
    Lost(LostArgs),
    /// Print the records that were written to the old cluster after the cutover, or add them to this one
    ///
    /// It reads only up to the first open transaction. A repeated --add adds no record twice, unless
    /// retention has removed the first records of a failed attempt from the old cluster.
    #[command(after_help = "\
Examples:
    strandline migrate strays
    strandline migrate strays orders --add")]
    Strays(StraysArgs),
    /// End the link, and with it the option of a rollback; its topics become ordinary ones
    ///
    /// It fails while a group has members in the old cluster, or if there are strays. It also fails if this
    /// cluster lacks records, current offsets, settings, ACLs or quotas, if deleted keys may still have
    /// values, or if a share group could skip jobs. With --force, topics that are not open keep what was
    /// copied, and accept writes.
    #[command(after_help = "\
Examples:
    strandline migrate finish
    strandline migrate finish --force                        gives up a migration, and keeps what was copied

Exits with 6 if a topic is not open, or if this cluster lacks something that the old one has.")]
    Finish(FinishArgs),
}

#[derive(Debug, clap::Args)]
pub struct SourceArgs {
    /// Kafka addresses of the old cluster as the nodes reach them, separated by commas
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', value_parser = parse_address, required = true)]
    from: Vec<String>,
    /// Name of the link, needed if the cluster has several; a new link is called `kafka` without it
    #[arg(long, value_name = "NAME")]
    link: Option<String>,
    #[command(flatten)]
    kafka_login: KafkaLoginArgs,
    #[command(flatten)]
    copy: CopyArgs,
}

#[derive(Debug, clap::Args)]
#[command(mut_arg("from", |from| from.required(false).required_unless_present("again")))]
pub struct StartArgs {
    #[command(flatten)]
    source: SourceArgs,
    /// Delete the copy of this topic and copy it anew, with the link's settings; may be repeated
    #[arg(long, value_name = "TOPIC", conflicts_with_all = ["from", "KafkaLoginArgs", "CopyArgs"])]
    again: Vec<String>,
    /// With --again, only count the records of the copy; otherwise the same as `migrate check`
    #[arg(long)]
    dry_run: bool,
    /// Return at once, without waiting until the copy has caught up
    #[arg(long)]
    no_wait: bool,
}

#[derive(Debug, clap::Args)]
pub struct CutoverArgs {
    /// Topics to migrate; all of the link if none is named
    #[arg(value_name = "TOPIC")]
    topics: Vec<String>,
    /// Time without writes to the old cluster after which a topic opens in this one; 8s at first, then the last value
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    quiet: Option<Duration>,
    /// Deny all writes to these topics in the old cluster until `back`; the link's user must be a super user there
    #[arg(long)]
    fence: bool,
    /// Remove the ACLs of an earlier --fence, for all topics
    #[arg(long, conflicts_with = "fence")]
    no_fence: bool,
    /// Copy nothing back, so that `back` is not possible
    #[arg(long)]
    no_way_back: bool,
    /// Return at once, without waiting until the topics are open
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    name: LinkName,
}

#[derive(Debug, clap::Args)]
pub struct BackArgs {
    /// Topics to return; all of the link if none is named
    #[arg(value_name = "TOPIC")]
    topics: Vec<String>,
    /// Return at once, without waiting until the old cluster has all records
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    name: LinkName,
}

#[derive(Debug, clap::Args)]
pub struct GroupArgs {
    /// Name of the group
    group: String,
    /// Let it run in the old cluster again, with the offsets that it has here; stop its members first
    #[arg(long)]
    back: bool,
    #[command(flatten)]
    name: LinkName,
}

pub async fn run(command: MigrateCommand, global: &Global, out: Output) -> Result<(), Failure> {
    use MigrateCommand::*;
    let interrupted = match &command {
        Status(args) if args.watch => None,
        Start(_) | Cutover(_) | Back(_) => Some(super::NODES_GO_ON),
        _ => Some(super::MAY_HAVE_HAPPENED),
    };
    interruptible(interrupted, async {
        if let Users { file, dry_run } = &command {
            return users::run(file, *dry_run, global, out).await;
        }
        let session = &Session::connect(global, LinkKind::Kafka, out).await?;
        match command {
            Check(source) => check::run(session, &source.settings()?).await,
            Start(args) => start(session, args).await,
            Status(args) => args.run(session).await,
            Verify(args) => args.run(session).await,
            Cutover(args) => cutover(session, args).await,
            Back(args) => back(session, args).await,
            Group(args) => group(session, args).await,
            Users { .. } => Ok(()),
            Pause(name) => session.pause(&name).await,
            Resume(args) => args.run(session).await,
            Skip(args) => args.run(session).await,
            Lost(args) => args.run(session).await,
            Strays(args) => args.run(session).await,
            Finish(args) => args.run(session).await,
        }
    })
    .await
}

impl SourceArgs {
    fn settings(&self) -> Result<LinkSettings, Failure> {
        let mut settings = self.copy.settings(self.link.as_deref().unwrap_or(DEFAULT_NAME), &self.from);
        settings.login = self.kafka_login.read()?;
        Ok(settings)
    }
}

async fn start(
    session: &Session,
    StartArgs { source, again, dry_run, no_wait }: StartArgs,
) -> Result<(), Failure> {
    if dry_run && again.is_empty() {
        return check::run(session, &source.settings()?).await;
    }
    if dry_run {
        return super::dry_runs::again(session, &LinkName { link: source.link }, &again).await;
    }
    if !again.is_empty() {
        return session.copy_again(&LinkName { link: source.link }, &again, no_wait).await;
    }
    let settings = source.settings()?;
    session.links.start(&settings).await?;
    session.show_first_pass(&settings.name, no_wait).await
}

async fn cutover(session: &Session, args: CutoverArgs) -> Result<(), Failure> {
    let mut before = session.find(&args.name).await?;
    if before.listing {
        before = wait::until_listed(session, &before.settings.name).await?;
    }
    if before.listing && args.topics.is_empty() {
        let message =
            format!("link {} has not listed the topics of the old cluster yet", before.settings.name);
        return Err(Failure::new(Exit::Refused, message).hint("`strandline migrate status` says why"));
    }
    let topics = moving(&before, &args.topics)?;
    // Once producers write here, a topic cannot be copied anew. Nothing holds up the end of a `back` that cannot succeed.
    let is_in = |state| topics.iter().filter_map(|name| before.topic(name)).any(|topic| topic.state == state);
    if is_in(LinkState::Copying) && !is_in(LinkState::Returning) {
        let matters = |lack: &Lack| !lack.there && matches!(lack.kind, LackKind::Topic | LackKind::StaleKeys);
        let lacking = session.lacks(&before.settings.name, &args.topics, lacks::PATIENCE, matters).await?;
        lacks::refuse(&lacking, Exit::Refused, "the cutover has not begun")?;
    }
    let topics = moving(&session.find(&args.name).await?, &args.topics)?;
    let mut options = Cutover::default();
    (options.topics, options.quiet) = (args.topics, args.quiet);
    (options.fence, options.no_fence, options.no_way_back) = (args.fence, args.no_fence, args.no_way_back);
    session.links.cutover(&before.settings.name, &options).await?;
    let change = wait::Change {
        via: LinkState::Closing,
        to: LinkState::Open,
        named: &options.topics,
        fence: args.fence && !before.fence,
    };
    wait::show_change(session, &before.settings.name, &topics, change, args.no_wait).await
}

async fn back(session: &Session, args: BackArgs) -> Result<(), Failure> {
    let before = session.find(&args.name).await?;
    // A topic that cannot return would refuse writes here, and lack records there.
    let matters = |lack: &Lack| {
        lack.there && matches!(lack.kind, LackKind::Topic | LackKind::Partitions | LackKind::Stopped)
    };
    let lacking = session.lacks(&before.settings.name, &args.topics, lacks::PATIENCE, matters).await?;
    lacks::refuse(
        &lacking,
        Exit::Warning,
        "producers still write here, because the old cluster cannot get every record",
    )
    .map_err(|failure| failure.hint("remove the cause, or name the other topics"))?;
    let topics = moving(&session.find(&args.name).await?, &args.topics)?;
    session.links.back(&before.settings.name, &args.topics).await?;
    let change =
        wait::Change { via: LinkState::Returning, to: LinkState::Copying, named: &args.topics, fence: false };
    wait::show_change(session, &before.settings.name, &topics, change, args.no_wait).await
}

/// The topics that a cutover or its reversal is about. Unless they are named, it leaves out those that have stopped as a
/// whole, for example because they were deleted there.
fn moving(status: &LinkStatus, named: &[String]) -> Result<Vec<String>, Failure> {
    let topics = super::select(status, named)?.into_iter();
    Ok(topics
        .filter(|topic| !named.is_empty() || topic.stopped.is_none())
        .map(|topic| topic.name.clone())
        .collect())
}

async fn group(session: &Session, GroupArgs { group, back, name }: GroupArgs) -> Result<(), Failure> {
    let status = session.find(&name).await?;
    if !back {
        return super::status::show_group(session, &status, &group);
    }
    session.links.return_group(&status.settings.name, &group).await?;
    let document = json!({ "link": status.settings.name, "group": group, "runs": "there" });
    session
        .out
        .show(&document, || format!("group {group} runs in the old cluster again; start its members there"))
}
