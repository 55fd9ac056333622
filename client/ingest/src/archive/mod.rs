//! Archive and retention: copies old records of the log to files, then lets the stores and the log drop them.
//! `ops/docs/develop/ingest-stores.md` describes it for users.
//!
//! ```text
//!  log ─ copy ─► files, manifest ─► ledger ─┬─► each store drops details (task)
//!                  │                        └─► the log drops its beginning (trim)
//!                  ├─ rebuild ─► a store that is behind the start of the log
//!                  └─ restore ─► the details of a period, for a stated time
//! ```
//!
//! Invariants: the archive has a prefix of each partition, record for record. Nothing is dropped that the ledger
//! does not list as archived, nor by a gateway that cannot reach the cluster's archive. The wall clock only decides
//! when this happens. A store that lacks archived records serves no query.

mod browse;
mod catalog;
mod codec;
mod config;
mod copy;
mod erase;
mod files;
mod ledger;
mod manifest;
pub(crate) mod metrics;
pub(crate) mod rebuild;
mod retention;
mod row;
pub(crate) mod task;
mod trim;
mod worker;

pub use browse::{FilePage, ListedFile};
pub use catalog::Restore;
pub use config::{ArchiveConfig, Credentials, Format};
pub use ledger::LEDGER;
pub use manifest::{Chunk, FileEntry, Span, Times};
pub use retention::{Period, RetentionRules};
pub use row::ArchivedEvent;

use crate::cluster_rules::RulesTopic;
use crate::removal::{self, Removals};
use crate::store::{Source, StoreError};
use crate::topics::TopicsError;
use catalog::Entry;
use files::Files;
use ledger::Ledger;
use parking_lot::Mutex;
use std::sync::Arc;
use strandline_bucket::BucketError;
use strandline_client::Client;
use tokio::sync::watch;

impl From<BucketError> for ArchiveError {
    fn from(error: BucketError) -> Self {
        match error {
            BucketError::Damaged(why) => ArchiveError::Damaged(why),
            other => ArchiveError::Unavailable(other.to_string()),
        }
    }
}

/// Error of the archive. Every operation may be repeated.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// An error of the cluster.
    #[error(transparent)]
    Cluster(#[from] strandline_client::Error),
    /// An error of the event store.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The archive cannot be used now, or not from here.
    #[error("{0}")]
    Unavailable(String),
    /// A file is missing or is not as it was written.
    #[error("the archive is damaged: {0}")]
    Damaged(String),
    /// The archive does not have what was asked for.
    #[error("{0}")]
    NotFound(String),
    /// The request is past a limit; nothing was done.
    #[error("{0}")]
    Refused(String),
}

impl From<TopicsError> for ArchiveError {
    fn from(error: TopicsError) -> Self {
        match error {
            TopicsError::Cluster(error) => error.into(),
            other => ArchiveError::Unavailable(other.to_string()),
        }
    }
}

/// The archive of a cluster: its ledger, and its files if their location is known.
pub struct Archive {
    client: Client,
    files: Option<Files>,
    ledger: Ledger,
    /// The topic with the removals. Commands have no pipeline that follows it.
    rules: tokio::sync::Mutex<RulesTopic>,
    rebuild_targets: Mutex<rebuild::RebuildTargets>,
    /// Outcome of the background task.
    pub(crate) report: watch::Sender<task::Report>,
}

impl Archive {
    /// Prepares the access. Contacts and creates nothing.
    ///
    /// # Errors
    /// The first invalid key of `config`, and why it is invalid.
    pub fn new(config: Option<&ArchiveConfig>, client: Client) -> Result<Archive, String> {
        Ok(Archive {
            files: config.map(Files::new).transpose()?,
            ledger: Ledger::new(client.clone()),
            rebuild_targets: Mutex::default(),
            rules: RulesTopic::new(client.clone()).into(),
            report: watch::Sender::default(),
            client,
        })
    }

    /// The files, if they are those of the cluster's archive or the cluster has none yet.
    async fn files(&self) -> Result<&Files, ArchiveError> {
        let known = self.ledger.with(|catalog| catalog.archive.clone());
        let why = match (&self.files, known) {
            (Some(files), None) => return Ok(files),
            (None, None) => "this gateway has no archive; name one in [ingest.archive]".to_owned(),
            (None, Some((_, origin))) => {
                format!("this gateway has no archive; name the cluster's ({origin}) in [ingest.archive]")
            }
            (Some(files), Some((id, origin))) => {
                let found = match files.id().await? {
                    Some(found) if found == id => return Ok(files),
                    Some(_) => "another archive",
                    None => "no archive",
                };
                format!(
                    "there is {found} at {}; the cluster's was created at {origin}, and all gateways need the same \
                     directory or bucket",
                    files.location()
                )
            }
        };
        Err(ArchiveError::Unavailable(why))
    }

    /// Like [`files`](Self::files), but makes this gateway's archive the cluster's if it has none.
    async fn established(&self) -> Result<&Files, ArchiveError> {
        if self.ledger.with(|catalog| catalog.archive.is_none()) {
            let files = self.files().await?;
            let id = files.initialise(format!("{:016x}{:016x}", self.nonce(), self.nonce())).await?;
            self.ledger.create().await?;
            self.ledger.append(Entry::Archive { id, location: files.location().to_owned() }).await?;
        }
        self.files().await
    }

    /// Adds the next chunk of a source to the ledger if only the archive has it: its writer was interrupted, or the
    /// ledger was deleted. Returns whether there was one.
    async fn adopt(&self, files: &Files, source: Source) -> Result<bool, ArchiveError> {
        let from = self.ledger.with(|catalog| catalog.archived(source));
        let Some((manifest, sha256)) = files.find(source, from).await? else { return Ok(false) };
        let chunk = manifest.summary(sha256);
        self.established().await?.verify(&chunk).await?;
        self.ledger.append(Entry::Chunk(chunk)).await?;
        Ok(self.ledger.with(|catalog| catalog.archived(source)) > from)
    }

    async fn removals(&self) -> Result<Arc<Removals>, ArchiveError> {
        Ok(removal::read(&mut *self.rules.lock().await).await?)
    }

    fn nonce(&self) -> u64 {
        self.client.fork_seed()
    }
}

#[cfg(test)]
mod tests;
