//! `strandline mirror`. The steps over both clusters are functions of the SDK, which the simulation runs too.

use super::records::LostArgs;
use super::settings::{CopyArgs, KafkaLoginArgs, parse_address};
use super::status::{self, StatusArgs};
use super::verify::VerifyArgs;
use super::{
    FinishArgs, LinkName, ResumeArgs, Session, SkipArgs, document, interruptible, plural, topic_names, wait,
};
use crate::cli::{Global, parse_time};
use crate::client_settings::LoginArgs;
use crate::commands::connect;
use crate::exit::Failure;
use crate::output::Output;
use serde_json::json;
use std::path::PathBuf;
use std::time::Duration;
use strandline_client::Admin;
use strandline_client::links::{LinkKind, LinkSettings, LinkState, LinkStatus, Switch};

/// Name of a link that `--link` does not name.
const DEFAULT_NAME: &str = "mirror";

const REPEAT_SWITCH: &str = "writes may wait in both clusters until you run `strandline mirror switch` again, \
                             in the one that is to be the primary";

/// Keep a copy of another Strandline cluster, and take over from it
#[derive(Debug, clap::Subcommand)]
pub enum MirrorCommand {
    /// Make this cluster a mirror of another one, the primary
    ///
    /// Creates a link in both clusters. The nodes copy records at equal offsets, group offsets, topic settings, users,
    /// ACLs and quotas. The command shows that until the copy has caught up, and Ctrl-C ends only the display.
    /// For a mirror that exists, it replaces all settings.
    #[command(after_help = "\
Examples:
    strandline mirror start --bootstrap west-1:7070 --from east-1:7070
    strandline mirror start --client-config west.env --from east-1:7070 --from-client-config east.env \\
        --from-config east.properties --back-config west.properties

Exits with 6 if a cluster refuses, and with 8 if a partition has stopped.")]
    Start(Box<StartArgs>),
    /// Show how many seconds of records a loss of the primary would cost; works in both clusters
    #[command(after_help = "\
Examples:
    strandline mirror status
    strandline mirror status --partitions                    with the first offset that only the primary has
    strandline mirror status --json | jq .behind_ms

Exits with 8 if a partition has stopped, and with 3 if there is no link.")]
    Status(StatusArgs),
    /// List both clusters again, and compare their topics, records, group offsets, settings and permissions
    #[command(after_help = "\
Examples:
    strandline mirror verify
    strandline mirror verify --all orders

Exits with 1 if a cluster lacks something or records differ, and with 4 if a part cannot be compared.")]
    Verify(VerifyArgs),
    /// Make this mirror the primary, and the primary its mirror, without losing a record
    ///
    /// Closes the topics in the primary, waits until the copy is complete, and opens them here. If the command fails or
    /// is interrupted, run it again in the cluster that is to be the primary.
    ///
    /// It compares both clusters before it closes the topics, and again before it opens them. Settings, users,
    /// ACLs, quotas and schemas are copied once more before a topic opens, and the switch fails if that does.
    /// The primary refuses changes of them while its topics are closed. A topic that is created during a
    /// switch of all topics is switched after the others.
    ///
    /// If you switch only some topics, their settings are copied in the new direction. For users, ACLs and
    /// all else that belongs to no topic, a cluster remains the primary until its last topic is switched.
    #[command(
        after_help = "Example:\n    strandline mirror switch --bootstrap west-1:7070 --from east-1:7070"
    )]
    Switch(SwitchArgs),
    /// Make this mirror the primary with the records that it has, because the primary is gone
    ///
    /// Shows what the mirror lacks, and promotes it only with --yes. The old primary does not learn that it was
    /// replaced: keep its clients away from it until `mirror rejoin`.
    #[command(after_help = "\
Examples:
    strandline mirror promote                                shows what would be lost
    strandline mirror promote --yes")]
    Promote(PromoteArgs),
    /// Make a former primary the mirror of the cluster that was promoted in its place
    ///
    /// Records that only this cluster has are cut from its topics, and `mirror lost` prints them. The command waits until
    /// the copy has caught up, and Ctrl-C ends only the display.
    ///
    /// It refuses to run unless the other cluster was promoted and this one was not. To override that, for
    /// example to undo a promotion, name the topics. It also refuses until the new primary has all partitions
    /// of this cluster. A topic that was deleted in the new primary stays here, read-only.
    ///
    /// If you promote this cluster before a compacted partition has been copied again, `mirror lost` also
    /// lists the records that are still missing.
    #[command(
        after_help = "Example:\n    strandline mirror rejoin --bootstrap east-1:7070 --from west-1:7070"
    )]
    Rejoin(RejoinArgs),
    /// Stop copying to this cluster, until `resume`
    #[command(after_help = "Example:\n    strandline mirror pause")]
    Pause(LinkName),
    /// Continue after `pause`, or change the rate
    #[command(after_help = "\
Examples:
    strandline mirror resume
    strandline mirror resume --rate 50MB")]
    Resume(ResumeArgs),
    /// Leave out a damaged or oversized batch at which a partition has stopped
    #[command(after_help = "Example:\n    strandline mirror skip orders:3 81250")]
    Skip(SkipArgs),
    /// List or print the records that this cluster has truncated because the primary does not have them
    ///
    /// A truncation can remove more records than differ, and the link fetches those again. The list may
    /// include such records although they are back, aborted records whose marker was cut, and the upper part
    /// of a divided batch twice. The extra records are deleted without a comparison with those that come
    /// back. While the primary's log ends below the truncation, `status` counts the difference as behind, and
    /// a switch waits.
    #[command(after_help = "\
Examples:
    strandline mirror lost
    strandline mirror lost orders --records --json > lost.jsonl

Exits with 8 if a node that may keep more does not respond.")]
    Lost(LostArgs),
    /// End the link of this cluster; its topics become ordinary ones
    ///
    /// Each of the two clusters has a link, so run the command in both.
    #[command(after_help = "\
Examples:
    strandline mirror finish --bootstrap east-1:7070         in the primary
    strandline mirror finish --bootstrap west-1:7070 --force in the mirror, which then accepts writes")]
    Finish(FinishArgs),
}

/// The other cluster, as this command reaches it.
#[derive(Debug, clap::Args)]
struct PrimaryArgs {
    /// gRPC addresses of the primary, separated by commas
    #[arg(long, value_name = "HOST:PORT,…", required = true)]
    from: Option<String>,
    /// File with this command's client settings for the primary; without it, those for this cluster are used
    #[arg(long, value_name = "FILE")]
    from_client_config: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
#[command(mut_arg("from", |from| from.required(false).required_unless_present("again")))]
// Nodes refuse it, and say why.
#[command(mut_arg("since", |since| since.hide(true)))]
pub struct StartArgs {
    #[command(flatten)]
    primary: PrimaryArgs,
    /// Name of the link, needed if the cluster has several; a new link is called `mirror` without it
    #[arg(long, value_name = "NAME")]
    link: Option<String>,
    /// Kafka addresses at which this cluster's nodes reach the primary; those that it advertises if not given
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', value_parser = parse_address)]
    from_kafka: Vec<String>,
    #[command(flatten)]
    kafka_login: KafkaLoginArgs,
    /// As --from-kafka, for the primary's nodes to reach this cluster
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', value_parser = parse_address)]
    back_kafka: Vec<String>,
    /// As --from-config, for the primary's nodes to authenticate to this cluster
    #[arg(long, value_name = "FILE")]
    back_config: Option<PathBuf>,
    /// As --login-file, for the primary's nodes to authenticate to this cluster
    #[arg(long, value_name = "PATH", conflicts_with = "back_config")]
    back_login_file: Option<String>,
    #[command(flatten)]
    copy: CopyArgs,
    /// Delete the copy of this topic and copy it anew, with the link's settings; may be repeated
    #[arg(long, value_name = "TOPIC", conflicts_with_all = [
        "from", "from_kafka", "KafkaLoginArgs", "back_kafka", "back_config", "back_login_file", "CopyArgs",
    ])]
    again: Vec<String>,
    /// With --again, only count the records of the copy
    #[arg(long)]
    dry_run: bool,
    /// Return at once, without waiting until the copy has caught up
    #[arg(long)]
    no_wait: bool,
}

#[derive(Debug, clap::Args)]
pub struct SwitchArgs {
    /// Topics to switch; all of the link if none is named
    #[arg(value_name = "TOPIC")]
    topics: Vec<String>,
    #[command(flatten)]
    primary: PrimaryArgs,
    /// Longest wait for the copy to be complete
    #[arg(long, value_name = "TIME", default_value = "2m", value_parser = parse_time)]
    wait: Duration,
    /// Abort the transactions that are open in the primary; without it, they make the switch fail
    #[arg(long)]
    yes: bool,
    /// Only show the topics that would be switched, and the transactions that --yes would abort
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    name: LinkName,
}

#[derive(Debug, clap::Args)]
pub struct PromoteArgs {
    /// Topics to open; all of the link if none is named
    #[arg(value_name = "TOPIC")]
    topics: Vec<String>,
    /// Only show the loss
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Accept the loss that the command has shown
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    name: LinkName,
}

#[derive(Debug, clap::Args)]
pub struct RejoinArgs {
    /// Topics to rejoin; all that are open in the primary if none is named
    #[arg(value_name = "TOPIC")]
    topics: Vec<String>,
    #[command(flatten)]
    primary: PrimaryArgs,
    /// Only count the records that would be cut
    #[arg(long)]
    dry_run: bool,
    /// Return at once, without waiting until the copy has caught up
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    name: LinkName,
}

pub async fn run(command: MirrorCommand, global: &Global, out: Output) -> Result<(), Failure> {
    use MirrorCommand::*;
    let interrupted = match &command {
        Status(args) if args.watch => None,
        Start(_) | Rejoin(_) => Some("the nodes go on; the command can be repeated"),
        Switch(args) if args.dry_run => Some("nothing was switched"),
        Switch(_) => Some(REPEAT_SWITCH),
        _ => Some(super::MAY_HAVE_HAPPENED),
    };
    interruptible(interrupted, async {
        let session = &Session::connect(global, LinkKind::Strandline, out).await?;
        match command {
            Start(args) => start(session, *args, global).await,
            Status(args) => args.run(session).await,
            Verify(args) => args.run(session).await,
            Switch(args) => switch(session, args, global).await,
            Promote(args) => promote(session, args).await,
            Rejoin(args) => rejoin(session, args, global).await,
            Pause(name) => session.pause(&name).await,
            Resume(args) => args.run(session).await,
            Skip(args) => args.run(session).await,
            Lost(args) => args.run(session).await,
            Finish(args) => args.run(session).await,
        }
    })
    .await
}

impl PrimaryArgs {
    async fn connect(&self, global: &Global) -> Result<Admin, Failure> {
        let mut remote = Global { bootstrap: self.from.clone().unwrap_or_default(), ..global.clone() };
        remote.may_choose_node = false;
        if let Some(file) = &self.from_client_config {
            remote.login = LoginArgs::of_file(file);
        }
        let client = connect(&remote).await.map_err(|failure| {
            failure.context("--from").hint(
                "--from takes the gRPC addresses of the other cluster, and --from-client-config the credentials for it",
            )
        })?;
        Ok(client.admin())
    }
}

async fn start(session: &Session, args: StartArgs, global: &Global) -> Result<(), Failure> {
    if args.dry_run && args.again.is_empty() {
        return Err(Failure::usage("--dry-run needs --again; nothing was started"));
    }
    if args.dry_run {
        return super::dry_runs::again(session, &LinkName { link: args.link }, &args.again).await;
    }
    if !args.again.is_empty() {
        return session.copy_again(&LinkName { link: args.link }, &args.again, args.no_wait).await;
    }
    let name = args.link.as_deref().unwrap_or(DEFAULT_NAME);
    let mut to_primary = args.copy.settings(name, &args.from_kafka);
    (to_primary.kind, to_primary.login) = (LinkKind::Strandline, args.kafka_login.read()?);
    let mut to_mirror = LinkSettings::new(name, &args.back_kafka);
    to_mirror.login =
        KafkaLoginArgs { from_config: args.back_config, login_file: args.back_login_file }.read()?;
    let primary = args.primary.connect(global).await?;
    strandline_backup::refuse_unfinished_primary(&primary, &to_primary).await?;
    session.links.start_mirror(&primary.links(), &to_primary, &to_mirror).await?;
    let shown = session.show_first_pass(name, args.no_wait).await;
    warn_of_left_out(session, name, &primary).await;
    shown
}

/// Names the state of the primary's ingest pipeline that the mirror does not get. A failed lookup is left to the
/// command's own calls.
async fn warn_of_left_out(session: &Session, link: &str, primary: &Admin) {
    let Ok(status) = session.links.status(link).await else { return };
    let remote = primary.list_topics().await.unwrap_or_default();
    let names = remote.iter().map(|topic| &*topic.name);
    // A link that is still listing may copy any of them.
    let (copied, left_out): (Vec<_>, Vec<_>) =
        names.partition(|name| status.listing || status.topic(name).is_some());
    session.warn_of_ingest(&copied, &left_out);
}

async fn switch(session: &Session, args: SwitchArgs, global: &Global) -> Result<(), Failure> {
    let link = session.find(&args.name).await?.settings.name;
    let primary = args.primary.connect(global).await?;
    warn_of_left_out(session, &link, &primary).await;
    let primary = primary.links();
    if args.dry_run {
        let found = session.links.preview_switch(&primary, &link, &args.topics).await?;
        return super::dry_runs::switch(session, &link, &found.topics, &found.aborted);
    }
    let progress =
        session.out.progress(None).with_message("closing the primary's topics and completing the copy");
    let mut options = Switch::default();
    (options.topics, options.timeout, options.abort_transactions) = (args.topics, args.wait, args.yes);
    let switched = session.links.switch(&primary, &link, &options).await;
    progress.finish_and_clear();
    let switched = switched.map_err(|error| match Failure::from(error) {
        refused if refused.exit == crate::exit::Exit::Refused => refused,
        failure => failure.hint(REPEAT_SWITCH),
    })?;
    let topics = switched.topics;
    let aborted = switched.aborted;
    session.out.show(&json!({ "link": link, "topics": topics, "state": "open", "aborted": aborted }), || {
        let aborted =
            status::lines("aborted transaction", aborted.iter().map(|id| id.escape_debug().to_string()));
        format!(
            "{aborted}this cluster is the primary of {}; point their clients here",
            plural(topics.len(), "topic")
        )
    })
}

async fn promote(session: &Session, args: PromoteArgs) -> Result<(), Failure> {
    let mut before = session.find_own(&args.name).await?;
    super::names(&before, &args.topics)?;
    if args.yes {
        before.topics.retain(|topic| args.topics.is_empty() || args.topics.contains(&topic.name));
        session.hold_ingestion(&before).await;
        before = session.links.promote(&before.settings.name, &args.topics).await?;
    }
    before.topics.retain(|topic| {
        topic.state != LinkState::Open && (args.topics.is_empty() || args.topics.contains(&topic.name))
    });
    let behind = before.topics.iter().filter(|topic| topic.records_behind() > 0 || topic.behind().is_none());
    session.warn_of_ingest(&topic_names(&before.topics), &topic_names(behind));
    let mut shown = document::link(&before);
    shown["dry_run"] = args.dry_run.into();
    shown["promoted"] = args.yes.into();
    session.out.show(&shown, || promotion(&before, args.yes))?;
    match args.yes || args.dry_run || before.topics.is_empty() {
        true => Ok(()),
        false => Err(Failure::usage("a promotion gives up records; nothing was promoted").hint(
            "if the primary still runs, `strandline mirror switch` loses nothing; to accept the loss, repeat the \
             command with --yes",
        )),
    }
}

/// Describes the promotion of the topics of `before`.
fn promotion(before: &LinkStatus, is_done: bool) -> String {
    if before.topics.is_empty() {
        return "no topic is left to promote".to_owned();
    }
    let lacks = format!("{}\n\nthe mirror lacks {}", status::partitions(before), status::loss(before));
    match is_done {
        false => lacks,
        true => format!(
            "{lacks}\nthis cluster is the primary of {}; point their clients here\n\
             keep clients away from the old primary until `strandline mirror rejoin` has run there",
            plural(before.topics.len(), "topic")
        ),
    }
}

async fn rejoin(session: &Session, args: RejoinArgs, global: &Global) -> Result<(), Failure> {
    let link = session.find(&args.name).await?.settings.name;
    let primary = args.primary.connect(global).await?;
    warn_of_left_out(session, &link, &primary).await;
    let primary = primary.links();
    if args.dry_run {
        let cuts = session.links.preview_rejoin(&primary, &link, &args.topics).await?;
        let text = "would cut these records, which only this cluster has, and keep them for `strandline mirror lost`";
        return super::dry_runs::show(session, &cuts, text);
    }
    let topics = session.links.rejoin(&primary, &link, &args.topics).await?;
    if !args.no_wait {
        wait::until_copying(session, &link, &topics).await?;
    }
    let document = json!({ "link": link, "topics": topics, "state": "copying" });
    session.out.show(&document, || {
        format!(
            "this cluster is the mirror of {}; `strandline mirror lost` lists the records that only it had",
            plural(topics.len(), "topic")
        )
    })
}
