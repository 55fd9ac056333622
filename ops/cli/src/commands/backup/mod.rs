//! `strandline cluster backup` and `strandline cluster restore`. The crate `strandline-backup` does the work.

mod directory;

pub use directory::LocalDirectory;

use crate::commands::cluster::names;
use crate::commands::watch::{Watch, count};
use crate::exit::{Exit, Failure};
use crate::output::{Output, grouped, human_bytes};
use indicatif::ProgressBar;
use serde_json::{Value, json};
use std::cell::RefCell;
use std::path::PathBuf;
use std::time::Duration;
use strandline_backup::{Options, Pass, Progress, Report};
use strandline_client::{Client, TopicPartition};

// Arguments of both commands. Not a doc comment, which would replace their descriptions in `--help`.
#[derive(Clone, Debug, clap::Args)]
pub struct BackupArgs {
    /// Directory of the backup
    pub directory: PathBuf,
    /// Only this topic, with the offsets that groups have committed for it; may be repeated. Schemas, quotas,
    /// users, ACLs and settings are left out then
    #[arg(long = "topic", value_name = "NAME")]
    pub topics: Vec<String>,
    /// Leave out the hashes of the users' passwords
    #[arg(long)]
    pub no_passwords: bool,
}

impl BackupArgs {
    fn options(&self) -> Options {
        Options { topics: self.topics.clone(), no_passwords: self.no_passwords }
    }
}

/// `patience`: how long one operation may take with all its retries.
pub async fn create(
    args: &BackupArgs,
    client: &Client,
    patience: Duration,
    out: Output,
) -> Result<(), Failure> {
    let (directory, options) = (LocalDirectory(&args.directory), args.options());
    let report =
        strandline_backup::create(client, &directory, &options, patience, &display(out, || {})).await?;
    report.warnings.iter().for_each(|warning| out.remark(&format!("warning: {warning}")));
    let (document, text) = summary(&report, args);
    out.show(&document, || format!("backed up {text}"))?;
    let missing: Vec<TopicPartition> = report.manifest.missing().map(|(partition, _)| partition).collect();
    if missing.is_empty() {
        return check_complete(&report, "backup");
    }
    if let Some((partition, why)) = report.manifest.missing().next() {
        out.remark(&format!("warning: {partition}: {why}"));
    }
    let message = format!(
        "the backup lacks the records of {}, which could not be read: {}",
        count(missing.len(), "partition"),
        names(&missing)
    );
    Err(Failure::new(Exit::Warning, message).hint(
        "start the nodes that hold them and take another backup; if their data is lost, `strandline topic \
         elect-leader TOPIC --unclean` shows what can be saved",
    ))
}

pub async fn restore(args: &BackupArgs, client: &Client, out: Output, watch: &Watch) -> Result<(), Failure> {
    watch.changes_nothing();
    let (directory, options) = (LocalDirectory(&args.directory), args.options());
    let report =
        strandline_backup::restore(client, &directory, &options, &display(out, || watch.may_change()))
            .await?;
    let (document, text) = summary(&report, args);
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
        strandline_client::shell::option("--from", &args.directory.to_string_lossy())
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

/// Returns a function that shows progress. It calls `changing` before the first change of the cluster.
fn display(out: Output, changing: impl Fn()) -> impl Fn(Progress<'_>) {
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
        Progress::Changing => changing(),
        Progress::Warning(warning) => out.remark(&format!("warning: {warning}")),
    }
}

/// Summary of a backup or a restore, as JSON and as text.
fn summary(Report { manifest, warnings, .. }: &Report, args: &BackupArgs) -> (Value, String) {
    let partitions = || manifest.topics.iter().flat_map(|topic| &topic.partitions);
    let records: u64 = partitions().map(|partition| partition.records).sum();
    let bytes: u64 = partitions().map(|partition| partition.bytes).sum();
    let (topics, groups, quotas) = (manifest.topics.len(), manifest.groups.len(), manifest.quotas.len());
    let (users, rules, settings) = (
        manifest.access.users.len(),
        manifest.access.rules.len() + manifest.access.subject_rules.len(),
        manifest.settings.len(),
    );
    let schemas = manifest.schemas.as_ref().map_or(0, |schemas| schemas.versions);
    let queues = manifest.queues.len();
    let document = json!({
        "directory": args.directory.display().to_string(), "topics": topics, "partitions": partitions().count(),
        "records": records, "bytes": bytes, "groups": groups, "quotas": quotas, "users": users, "access_rules": rules,
        "passwords": manifest.access.passwords_sha256.is_some(), "settings": settings, "schema_versions": schemas,
        "queues": queues, "warnings": warnings,
    });
    let text = format!(
        "{} records ({}); topics: {topics}, groups: {groups}, quotas: {quotas}, users: {users}, ACLs: {rules}, \
         settings: {settings}, schema versions: {schemas}, queues: {queues}",
        grouped(records),
        human_bytes(bytes as f64)
    );
    (document, text)
}
