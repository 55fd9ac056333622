//! Backup and restore of a cluster, for `strandline cluster backup` and `restore`, and for the simulation.
//!
//! A backup is a [`Directory`] with a manifest and one file of record batches for each partition ([`mod@format`]).
//! It is consistent because [`create()`] reads in this order: committed offsets, the progress of share
//! groups, leaders, their high watermarks, and the records below them. [`restore()`] appends the records to new
//! topics at the offsets that they had. [`restore_from_bucket`] does so with the objects of tiered storage,
//! and [`restore_with_bucket`] with both.

mod access;
mod adopt;
mod compare;
mod copy;
mod create;
mod directory;
mod ends;
mod failure;
mod fill;
pub mod format;
mod from_bucket;
mod ingest;
mod links;
mod passwords;
mod plan;
mod queues;
mod restore;
mod retention;
mod roles;
pub mod schemas;
mod settings;
mod source;
mod state;
mod targets;
mod tiered;

pub use compare::SettingsChange;
pub use create::create;
pub use directory::{Directory, MemoryDirectory, NewFile};
pub use failure::{Cause, Failure};
pub use from_bucket::{BucketOptions, BucketReport, MissingRange, restore_from_bucket};
pub use ingest::{hold_unfinished_mirror, ingest_warnings, is_ingest_topic, refuse_unfinished_primary};
pub use links::is_uncopied;
pub use restore::{restore, restore_with_bucket};
pub use targets::{Target, TargetState};

use format::Manifest;
use std::collections::BTreeSet;
use strandline_client::{Error, ErrorCode, ErrorKind, PartitionDescription, TopicPartition};

/// Partitions that are copied at the same time.
const CONCURRENCY: usize = 4;
/// Limits after which old records of a topic are deleted.
const RETENTION: [&str; 2] = ["retention.ms", "retention.bytes"];

/// The parts to back up or restore.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Only these topics, with their committed offsets and share groups; everything if it is empty.
    pub topics: Vec<String>,
    /// Leaves out the hashes of the users' passwords.
    pub no_passwords: bool,
    /// Leaves out the records that the bucket of tiered storage has.
    pub no_remote: bool,
    /// Restores the only topic under this name, without its groups.
    pub new_name: Option<String>,
    /// Ends a restore after its checks.
    pub dry_run: bool,
}

/// An event during a backup or a restore.
#[derive(Clone, Copy, Debug)]
pub enum Progress<'a> {
    /// A pass over this many partitions begins.
    Began(Pass, usize),
    /// The pass has finished a partition, whose file has this many bytes.
    Partition(Pass, &'a TopicPartition, u64),
    /// The pass has ended.
    Ended,
    /// The restore has compared its topics with those of the cluster. It may still be refused.
    Compared(&'a [Target]),
    /// The restore has checked everything, and changes the cluster from now on.
    Changing,
    /// A warning that must not wait for the end: of a restore that may fail later, or of a long wait.
    Warning(&'a str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pass {
    Copy,
    Verify,
    Restore,
}

/// Result of a backup or a restore.
#[derive(Clone, Debug)]
pub struct Report {
    /// The contents of the backup. [`Manifest::missing`] lists the partitions that lack records.
    pub manifest: Manifest,
    pub warnings: Vec<String>,
    /// Number of changes that the schema registry refused during a restore.
    pub refused: usize,
    /// Names of further kinds of state that are incomplete. The warnings have the reasons.
    pub lacking: BTreeSet<&'static str>,
}

impl Options {
    /// Returns those of `all` that were asked for.
    fn choose<T>(&self, all: Vec<T>, name: impl Fn(&T) -> &str, whole: &str) -> Result<Vec<T>, Failure> {
        let known: BTreeSet<&str> = all.iter().map(&name).collect();
        if let Some(missing) = self.topics.iter().find(|topic| !known.contains(topic.as_str())) {
            return Err(Failure::new(Cause::NotFound, format_args!("{whole} has no topic {missing}")));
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
    is_user_refused(error)
        || *error.kind() == ErrorKind::Protocol
        || matches!(error.code(), Some(Rejected | InvalidRequest | InvalidConfig | NodeNotFound))
}

/// Whether the cluster refuses this user: a permission is missing, or the login has failed.
fn is_user_refused(error: &Error) -> bool {
    error.is_access_denied() || *error.kind() == ErrorKind::Authentication
}

/// `1 topic`, `1 200 topics`.
fn count(number: usize, thing: &str) -> String {
    let digits = number.to_string();
    let groups: Vec<_> = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy).collect();
    format!("{} {thing}{}", groups.join(" "), if number == 1 { "" } else { "s" })
}
