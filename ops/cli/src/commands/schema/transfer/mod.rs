//! `strandline schema import` and `strandline schema export`.
//!
//! ```text
//!   another registry ─┐
//!   a topic _schemas ─┼─▶ Snapshot ─▶ compare with the cluster ─▶ add what is missing
//!   a directory ──────┘      ▲
//!   this cluster ────────────┘ ─▶ a directory, or a backup
//! ```

mod http;
mod remote;
mod topic;

use crate::cli::Global;
use crate::commands::backup::LocalDirectory;
use crate::commands::connect;
use crate::commands::watch::count;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use http::LoginArgs;
use remote::RemoteRegistry;
use serde_json::json;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;
use strandline_backup::schemas::cluster;
use strandline_backup::schemas::import::{Importer, Report};
use strandline_backup::schemas::snapshot::{FILE, Snapshot};
use strandline_client::Client;
use tokio::time::Instant;

/// Interval between two looks at the source with `--follow`.
const FOLLOW_EVERY: Duration = Duration::from_secs(10);
/// Interval between two looks at the mode that ends `--follow`.
const MODE_EVERY: Duration = Duration::from_secs(1);

/// Copy another registry, with its ids, versions, guids, deletions, settings and modes
///
/// The command adds what is missing and reports what differs; it overwrites nothing, so it can be repeated. While it
/// adds schemas to a context, that context is in the mode IMPORT and refuses other registrations. It needs the permission to
/// alter the cluster, and all permissions on the subjects.
///
/// Two schemas differ if their type, text, metadata, rules or references do. An import may reuse the id of a schema
/// that was deleted permanently here, so restart the clients that have cached it. Later registrations get ids above
/// the source's largest. A version stays here if the source removes it after its import. Without --follow, each
/// context ends with the mode that it has in the source.
///
/// A registry's HTTP API hides the largest id of a context without versions, and the settings of a subject without
/// versions. It also makes a subject inherit its compatibility level if that equals the level of its context. A
/// topic or a directory has all of this.
///
/// Confluent's registry drops custom options from Protobuf descriptors. A client that looks up its descriptor finds
/// the imported version, whereas one that registers it adds a version.
#[derive(Debug, clap::Args)]
#[command(
    group = clap::ArgGroup::new("source").required(true),
    after_help = "\
Examples:
    strandline schema import --from http://registry.example:8081
    strandline schema import --from https://registry.example --from-user KEY --from-password-file secret --follow
    strandline schema import --from-topic _schemas --context .old
    strandline schema import --from /backups/schemas

Exits with 6 if an id belongs to another schema here; nothing is imported then. Exits with 8 if something differs or
was refused; the rest is imported."
)]
pub struct ImportArgs {
    /// URL of a registry with Confluent's HTTP API, or a directory of `schema export` or `cluster backup`
    #[arg(long, value_name = "URL|DIRECTORY", group = "source")]
    from: Option<String>,
    /// Topic of this cluster with a copy of the records in which Confluent's registry, Karapace or Redpanda keep schemas
    #[arg(long, value_name = "TOPIC", group = "source")]
    from_topic: Option<String>,
    /// Import into this context, which has its own ids; a context .other of the source becomes .CONTEXT.other
    #[arg(long, value_name = "CONTEXT", value_parser = parse_context)]
    context: Option<String>,
    /// Stay in the mode IMPORT and copy changes every 10 s, until `strandline schema mode readwrite`
    #[arg(long)]
    follow: bool,
    #[command(flatten)]
    login: LoginArgs,
}

/// Write all schemas with their ids, settings and modes to a directory, for `schema import`
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline schema export /backups/schemas")]
pub struct ExportArgs {
    /// Directory for the file schemas.json, which must not exist yet
    directory: PathBuf,
}

/// Accepts `name`, `.name` and `:.name:`, and returns `name`.
fn parse_context(text: &str) -> Result<String, String> {
    let name = text.trim_matches(':');
    let name = name.strip_prefix('.').unwrap_or(name);
    match name.is_empty() || name.contains(':') || name == "__GLOBAL" {
        true => Err(format!("`{text}` is not the name of a context other than the default one")),
        false => Ok(name.to_owned()),
    }
}

enum Source {
    Remote(Box<RemoteRegistry>),
    Topic(String),
    Directory(PathBuf),
}

impl Source {
    fn of(args: &ImportArgs, timeout: Duration) -> Result<Source, Failure> {
        Ok(match (&args.from, &args.from_topic) {
            (Some(url), _) if url.contains("://") => {
                Source::Remote(Box::new(RemoteRegistry::new(url, &args.login, timeout)?))
            }
            _ if args.login.is_used() => {
                return Err(Failure::usage("authentication at the source needs --from with a URL"));
            }
            (Some(directory), _) => Source::Directory(directory.into()),
            (None, topic) => Source::Topic(topic.clone().expect("clap demands a source")),
        })
    }

    async fn read(
        &mut self,
        client: &Client,
        args: &ImportArgs,
        timeout: Duration,
        out: Output,
    ) -> Result<Snapshot, Failure> {
        let snapshot = match self {
            Source::Remote(remote) => remote.read().await?,
            Source::Topic(name) => topic::read(client, name, timeout, out).await?,
            Source::Directory(directory) => Snapshot::read(&LocalDirectory(directory))?.0,
        };
        Ok(match &args.context {
            Some(context) => snapshot.into_context(context),
            None => snapshot,
        })
    }
}

pub async fn export(args: &ExportArgs, global: &Global, out: Output) -> Result<(), Failure> {
    let schemas = connect(global).await?.schemas();
    let snapshot = cluster::read(&schemas).await?;
    let warning = cluster::warn_of_hidden(&schemas).await?;
    warning.iter().for_each(|warning| out.remark(&format!("warning: {warning}")));
    let path = args.directory.join(FILE);
    if path.exists() {
        let message = format!("{} exists; nothing was exported", path.display());
        return Err(Failure::usage(message).hint("name a new directory for each export"));
    }
    snapshot.write(&LocalDirectory(&args.directory)).await?;
    let directory = args.directory.display();
    let versions = snapshot.versions.len();
    let subjects = snapshot.subjects();
    let document = json!({
        "directory": directory.to_string(), "versions": versions, "subjects": subjects, "warnings": Vec::from_iter(warning),
    });
    out.show(&document, || {
        format!("exported {} of {} to {directory}", count(versions, "version"), count(subjects, "subject"))
    })
}

pub async fn import(args: &ImportArgs, global: &Global, out: Output) -> Result<(), Failure> {
    let mut source = Source::of(args, global.timeout)?;
    let client = connect(global).await?;
    let snapshot = source.read(&client, args, global.timeout, out).await?;
    let mut importer = Importer::new(client.schemas());
    importer.check_ids(&snapshot).await?;
    let report = match args.follow {
        true => {
            Follower { args, client: &client, timeout: global.timeout, out }
                .run(&mut importer, source, snapshot)
                .await
        }
        false => importer.import(&snapshot).await.map_err(Failure::from),
    };
    let report = report.map_err(|failure| failure.context("the import is incomplete; repeat the command"))?;
    show(&report, out)?;
    match report.differences.len() {
        0 => Ok(()),
        number => Err(Failure::new(
            Exit::Warning,
            format_args!("{} from the source", count(number, "difference")),
        )
        .hint("nothing was overwritten; change one side and repeat the command, or import with --context")),
    }
}

fn show(report: &Report, out: Output) -> Result<(), Failure> {
    report.differences.iter().for_each(|difference| out.remark(&format!("differs: {difference}")));
    report
        .unparsed
        .iter()
        .for_each(|version| out.remark(&format!("imported, but only clients can use it: {version}")));
    out.show(report, || {
        let mut text = format!(
            "imported {}, {} and {}; {} here already",
            count(report.versions, "version"),
            count(report.deletions, "deletion"),
            count(report.settings, "setting"),
            count(report.unchanged, "version")
        );
        report.modes.iter().for_each(|mode| text += &format!("\n{mode}"));
        text
    })
}

/// An import with `--follow`.
struct Follower<'a> {
    args: &'a ImportArgs,
    client: &'a Client,
    timeout: Duration,
    out: Output,
}

impl Follower<'_> {
    async fn run(
        &self,
        importer: &mut Importer,
        mut source: Source,
        mut snapshot: Snapshot,
    ) -> Result<Report, Failure> {
        let context = self.args.context.as_ref().map(|name| format!(":.{name}:")).unwrap_or_default();
        let flag = self.args.context.as_ref().map(|name| format!(" --context .{name}")).unwrap_or_default();
        importer.begin_following(&context).await?;
        let first = importer.copy(&snapshot).await?;
        show(&first, self.out)?;
        self.out.remark(&format!("following the source until `strandline schema mode readwrite{flag}`"));
        let mut reported = BTreeSet::from_iter(first.differences);
        let mut due = Instant::now() + FOLLOW_EVERY;
        loop {
            tokio::time::sleep(MODE_EVERY).await;
            // While the cluster does not respond, the next round says so.
            if matches!(importer.is_followed().await, Ok(false)) {
                break;
            }
            if Instant::now() < due {
                continue;
            }
            let round = async {
                snapshot = source.read(self.client, self.args, self.timeout, self.out).await?;
                importer.copy(&snapshot).await.map_err(Failure::from)
            };
            match round.await {
                Ok(mut report) => {
                    let all = BTreeSet::from_iter(report.differences.iter().cloned());
                    report.differences.retain(|difference| !reported.contains(difference));
                    reported = all;
                    if report.versions + report.deletions + report.settings + report.differences.len() > 0 {
                        show(&report, self.out)?;
                    }
                }
                Err(failure) => self.out.remark(&format!("warning: {}; trying again", failure.message)),
            }
            due = Instant::now() + FOLLOW_EVERY;
        }
        match source.read(self.client, self.args, self.timeout, self.out).await {
            Ok(last) => snapshot = last,
            // It may have been switched off on purpose.
            Err(failure) => {
                self.out.remark(&format!("warning: the last changes may be missing: {}", failure.message))
            }
        }
        importer.import(&snapshot).await.map_err(Failure::from)
    }
}
