//! `strandline cluster backup` and `strandline cluster restore`. The crate `strandline-backup` does the work.

mod bucket;
mod directory;
mod dry_run;

pub use bucket::BucketAccess;
pub use directory::LocalDirectory;

use crate::commands::cluster::names;
use crate::commands::link::parse_since;
use crate::commands::watch::{Watch, count};
use crate::exit::{Exit, Failure};
use crate::output::{Output, grouped, human_bytes};
use indicatif::ProgressBar;
use serde_json::{Value, json};
use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::time::Duration;
use strandline_backup::{BucketOptions, Options, Pass, Progress, Report, Target};
use strandline_client::{Client, TopicPartition};

// No doc comments on these types: they would replace the commands' descriptions in `--help`.
#[derive(Clone, Debug, clap::Args)]
pub struct BackupArgs {
    /// Directory of the backup
    directory: PathBuf,
    #[command(flatten)]
    parts: SelectionArgs,
    /// Leave out the records that are in the bucket; `restore DIRECTORY --from-bucket` restores both.
    ///
    /// Topics whose uploads are disabled are copied whole. If the bucket cannot be listed, the backup has all
    /// records that are on the disks, and warns of that.
    #[arg(long)]
    no_remote: bool,
}

#[derive(Clone, Debug, clap::Args)]
pub struct RestoreArgs {
    /// Directory of the backup
    #[arg(required_unless_present = "from_bucket")]
    directory: Option<PathBuf>,
    #[command(flatten)]
    parts: SelectionArgs,
    /// Restore one topic under this name, beside the original; groups and queues are not changed.
    ///
    /// It needs --topic unless the backup has only one topic, and it also works with --from-bucket. The
    /// records keep their schema ids, so the cluster that wrote them can decode them.
    #[arg(long = "as", value_name = "NAME")]
    new_name: Option<String>,
    /// Only check the files and the cluster, and show what would happen to each topic.
    ///
    /// The action is `create` for a missing topic, `fill` for one that has the backup's settings and never
    /// had a record, `complete` for a tiered one that has its records from the bucket, and otherwise
    /// `refuse`. Records in a bucket are not counted. A failed check has the exit code of the restore, but
    /// records that the backup lacks and limits that would be raised are only warnings.
    #[arg(long)]
    dry_run: bool,
    /// The old cluster's remote.log.location, for the records of tiered topics; also works without a backup.
    ///
    /// With a backup, objects are found by the ids of the cluster and the topic. Topics get the backup's
    /// settings, unless a later object records a longer retention. Offsets that the bucket has deleted since
    /// the backup become a gap, and lost objects cause the exit code 8.
    ///
    /// Without a backup, if several topics have had a name, the command lists their directories; pass one to
    /// --topic. A later restore of a backup refuses a topic with records from another source, and does not
    /// set a retention that could delete restored records.
    #[arg(long, value_name = "LOCATION")]
    from_bucket: Option<String>,
    /// Leave out older records of the bucket: an age such as 7d, or a time such as 2026-01-31T12:00:00Z
    #[arg(long, value_name = "AGE|TIME", value_parser = parse_since, conflicts_with = "directory")]
    since: Option<i64>,
    #[command(flatten)]
    access: BucketAccess,
}

#[derive(Clone, Debug, clap::Args)]
struct SelectionArgs {
    /// Only this topic, with the offsets that groups have committed for it; may be repeated. Schemas, quotas,
    /// users, roles, ACLs and settings are left out then
    #[arg(long = "topic", value_name = "NAME")]
    topics: Vec<String>,
    /// Leave out the hashes of the users' passwords
    #[arg(long)]
    no_passwords: bool,
}

impl SelectionArgs {
    fn options(&self, no_remote: bool) -> Options {
        Options {
            topics: self.topics.clone(),
            no_passwords: self.no_passwords,
            no_remote,
            ..Options::default()
        }
    }
}

/// `patience`: how long one operation may take with all its retries.
pub async fn create(
    args: &BackupArgs,
    client: &Client,
    patience: Duration,
    out: Output,
) -> Result<(), Failure> {
    let directory = LocalDirectory(&args.directory);
    let options = args.parts.options(args.no_remote);
    let report =
        strandline_backup::create(client, &directory, &options, patience, &display(out, |_| {}, || {}))
            .await?;
    report.warnings.iter().for_each(|warning| out.remark(&format!("warning: {warning}")));
    let (document, text) = summary(&report, &args.directory);
    out.show(&document, || format!("backed up {text}"))?;
    let missing: Vec<TopicPartition> = report.manifest.missing().map(|(partition, _)| partition).collect();
    if missing.is_empty() {
        return check_complete(&report, "backup");
    }
    if let Some((partition, why)) = report.manifest.missing().next() {
        out.remark(&format!("warning: {partition}: {why}"));
    }
    if report.manifest.missing().all(|(_, why)| strandline_backup::is_uncopied(why)) {
        let message = format!(
            "the backup is incomplete, because a link has not finished copying {}: {}",
            count(missing.len(), "partition"),
            names(&missing)
        );
        return Err(Failure::new(Exit::Warning, message).hint(
            "take another backup when `strandline mirror status` or `strandline migrate status` shows that it has caught up",
        ));
    }
    let message = format!(
        "the backup lacks the records of {}, which could not be read: {}",
        count(missing.len(), "partition"),
        names(&missing)
    );
    let mut partitions = report.manifest.topics.iter().flat_map(|topic| &topic.partitions);
    // A leader that has returned other offsets needs no election.
    if partitions.all(|partition| partition.missing.is_none() || !partition.gaps.is_empty()) {
        return Err(Failure::new(Exit::Warning, message).hint(
            "it has their other offsets; `strandline cluster doctor` says what to do about the bucket or the damaged records. \
             Then take another backup",
        ));
    }
    Err(Failure::new(Exit::Warning, message).hint(
        "start the nodes that hold them and take another backup; if their data is lost, `strandline topic \
         elect-leader TOPIC --unclean` shows what can be saved",
    ))
}

/// `patience`: how long a failed call to a bucket is repeated.
pub async fn restore(
    args: &RestoreArgs,
    client: &Client,
    patience: Duration,
    out: Output,
    watch: &Watch,
) -> Result<(), Failure> {
    watch.changes_nothing();
    let store = args.from_bucket.as_ref().map(|location| args.access.open(location)).transpose()?;
    let targets = RefCell::new(Vec::<Target>::new());
    let progress =
        &display(out, |found| targets.borrow_mut().extend_from_slice(found), || watch.may_change());
    let Some(path) = args.directory.as_deref() else {
        if args.parts.no_passwords {
            return Err(Failure::usage("--no-passwords needs a backup; a bucket has no users"));
        }
        let options = BucketOptions {
            topics: args.parts.topics.clone(),
            since_ms: args.since,
            patience,
            new_name: args.new_name.clone(),
            dry_run: args.dry_run,
        };
        let store = store.expect("clap requires it without a directory");
        let outcome = strandline_backup::restore_from_bucket(client, &store, &options, progress).await;
        if args.dry_run {
            let outcome = outcome.map(|report| bucket::planned(&report)).map_err(Failure::from);
            return dry_run::show(&targets.take(), false, outcome, out);
        }
        return bucket::show(&outcome?, out);
    };
    let directory = LocalDirectory(path);
    let options =
        Options { new_name: args.new_name.clone(), dry_run: args.dry_run, ..args.parts.options(false) };
    let outcome = match &store {
        Some(store) => {
            strandline_backup::restore_with_bucket(client, &directory, store, &options, patience, progress)
                .await
        }
        None => strandline_backup::restore(client, &directory, &options, progress).await,
    };
    if args.dry_run {
        let outcome = outcome.map(|report| summary(&report, path)).map_err(Failure::from);
        return dry_run::show(&targets.take(), true, outcome, out);
    }
    let report = outcome?;
    let (document, text) = summary(&report, path);
    out.show(&document, || format!("restored {text}"))?;
    if report.refused == 0 {
        return check_complete(&report, "restore");
    }
    let message = format!(
        "the schemas are incomplete, so some records may not decode: the registry refused {}",
        count(report.refused, "change")
    );
    Err(Failure::new(Exit::Warning, message).hint(format_args!(
        "everything else is restored; remove the causes in the warnings, then run `strandline schema import {}`",
        strandline_client::shell::option("--from", &path.to_string_lossy())
    )))
}

/// Fails if the backup or restore has left out a part of some kind of state.
fn check_complete(report: &Report, what: &str) -> Result<(), Failure> {
    let mut lacking = report.lacking.clone();
    lacking.extend(report.manifest.missing().next().map(|_| "records"));
    if lacking.is_empty() {
        return Ok(());
    }
    let kinds: Vec<&str> = lacking.into_iter().collect();
    Err(Failure::new(Exit::Warning, format!("the {what} is incomplete: {}", kinds.join(", ")))
        .hint("the warnings name the causes"))
}

/// Returns a function that shows progress. It passes the topics of a restore to `compared`, and calls `changing` before
/// the first change of the cluster.
fn display(out: Output, compared: impl Fn(&[Target]), changing: impl Fn()) -> impl Fn(Progress<'_>) {
    let bar = RefCell::new(ProgressBar::hidden());
    move |progress| match progress {
        Progress::Began(pass, partitions) => {
            let message = match pass {
                Pass::Copy => "",
                Pass::Verify => "files checked",
                Pass::Restore => "partitions restored",
            };
            bar.replace(out.progress(Some(partitions as u64)).with_message(message));
        }
        Progress::Partition(pass, tp, bytes) => {
            bar.borrow().inc(1);
            if pass == Pass::Copy {
                bar.borrow()
                    .set_message(format!("partitions; the last was {tp}, {}", human_bytes(bytes as f64)));
            }
        }
        Progress::Ended => bar.borrow().finish_and_clear(),
        Progress::Compared(targets) => compared(targets),
        Progress::Changing => changing(),
        Progress::Warning(warning) => out.remark(&format!("warning: {warning}")),
    }
}

/// Summary of a backup or a restore, as JSON and as text.
fn summary(Report { manifest, warnings, .. }: &Report, directory: &Path) -> (Value, String) {
    let partitions = || manifest.topics.iter().flat_map(|topic| &topic.partitions);
    let records: u64 = partitions().map(|partition| partition.records).sum();
    let bytes: u64 = partitions().map(|partition| partition.bytes).sum();
    let topics = manifest.topics.len();
    let groups = manifest.groups.len();
    let quotas = manifest.quotas.len();
    let users = manifest.access.users.len();
    let roles = manifest.access.roles.len();
    let rules = manifest.access.rules.len() + manifest.access.subject_rules.len();
    let settings = manifest.settings.len();
    let schemas = manifest.schemas.as_ref().map_or(0, |schemas| schemas.versions);
    let queues = manifest.queues.len();
    let document = json!({
        "directory": directory.display().to_string(), "topics": topics, "partitions": partitions().count(),
        "records": records, "bytes": bytes, "groups": groups, "quotas": quotas, "users": users, "access_rules": rules,
        "passwords": manifest.access.passwords_sha256.is_some(), "settings": settings, "schema_versions": schemas,
        "queues": queues, "roles": roles, "warnings": warnings,
    });
    let text = format!(
        "{} records ({}); topics: {topics}, groups: {groups}, quotas: {quotas}, users: {users}, ACLs: {rules}, \
         settings: {settings}, schema versions: {schemas}, queues: {queues}, roles: {roles}",
        grouped(records),
        human_bytes(bytes as f64)
    );
    (document, text)
}
