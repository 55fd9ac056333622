//! `strandline cluster backup` and `strandline cluster restore`.
//!
//! A backup is a directory with a manifest and one file of record batches for each partition ([`mod@format`]).
//! It is consistent because [`create`] reads in this order: committed offsets, leaders, their high watermarks,
//! and the records below them. [`restore`] appends the records to new topics at the offsets that they had.

mod access;
pub mod create;
mod format;
mod passwords;
pub mod restore;
mod schemas;
mod settings;

use crate::exit::{Exit, Failure};
use crate::output::{grouped, human_bytes};
use format::Manifest;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::PathBuf;
use strandline_client::{Error, ErrorCode, ErrorKind, PartitionDescription};

/// Partitions that are copied at the same time.
const CONCURRENCY: usize = 4;
/// Limits after which old records of a topic are deleted.
const RETENTION: [&str; 2] = ["retention.ms", "retention.bytes"];

// Arguments of both commands. Not a doc comment, which would replace their descriptions in `--help`.
#[derive(Clone, Debug, clap::Args)]
pub struct BackupArgs {
    /// Directory of the backup
    pub directory: PathBuf,
    /// Only this topic, with the offsets that groups have committed for it; may be repeated. Schemas, quotas,
    /// users, access rules and settings are left out then
    #[arg(long = "topic", value_name = "NAME")]
    pub topics: Vec<String>,
    /// Leave out the hashes of the users' passwords
    #[arg(long)]
    pub no_passwords: bool,
}

impl BackupArgs {
    /// Returns those of `all` that were asked for.
    fn choose<T>(&self, all: Vec<T>, name: impl Fn(&T) -> &str, whole: &str) -> Result<Vec<T>, Failure> {
        let known: BTreeSet<&str> = all.iter().map(&name).collect();
        if let Some(missing) = self.topics.iter().find(|topic| !known.contains(topic.as_str())) {
            return Err(Failure::new(Exit::NotFound, format_args!("{whole} has no topic {missing}")));
        }
        let wanted = |topic: &T| self.topics.is_empty() || self.topics.iter().any(|t| t == name(topic));
        Ok(all.into_iter().filter(|topic| wanted(topic)).collect())
    }
}

/// Returns the number of replicas of a partition; while it is moved, the number afterwards.
fn replicas(partition: &PartitionDescription) -> usize {
    match partition.reassignment.len() {
        0 => partition.replicas.len(),
        target => target,
    }
}

/// Whether the cluster refuses a request, and would do so again: the user may not make it, the nodes run an older
/// release, or something in it is not valid here.
fn is_refused(error: &Error) -> bool {
    use ErrorCode::{InvalidConfig, InvalidRequest, NodeNotFound, Rejected};
    matches!(error.kind(), ErrorKind::Protocol | ErrorKind::Authentication)
        || error.is_access_denied()
        || matches!(error.code(), Some(Rejected | InvalidRequest | InvalidConfig | NodeNotFound))
}

/// Summary of a backup or a restore, as JSON and as text.
fn summary(manifest: &Manifest, args: &BackupArgs, warnings: &[String]) -> (Value, String) {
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
    let document = json!({
        "directory": args.directory.display().to_string(), "topics": topics, "partitions": partitions().count(),
        "records": records, "bytes": bytes, "groups": groups, "quotas": quotas, "users": users, "access_rules": rules,
        "passwords": manifest.access.passwords_sha256.is_some(), "settings": settings, "schema_versions": schemas,
        "warnings": warnings,
    });
    let text = format!(
        "{} records ({}); topics: {topics}, groups: {groups}, quotas: {quotas}, users: {users}, access rules: {rules}, \
         settings: {settings}, schema versions: {schemas}",
        grouped(records),
        human_bytes(bytes as f64)
    );
    (document, text)
}
