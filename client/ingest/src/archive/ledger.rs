//! The topic `ingest.archive`, by which the cluster knows its archive, the chunks in it, and the restores. A gateway
//! without access to the files thereby knows that the log is not everything.
//!
//! Invariant: a record is deleted from the log, and its details from a store, only after the ledger has its chunk.
//!
//! The topic is created with the first chunk, and has the SHA-256 of each manifest. If it is deleted, gateways refill
//! it from the manifests of the current topics.

use super::ArchiveError;
use super::catalog::{Catalog, Entry};
use super::manifest::{VERSION, check_version};
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use strandline_client::{
    Client, ErrorCode, ErrorKind, NewTopic, OffsetSpec, ReadOptions, Record, TopicId, TopicPartition,
};

/// Name of the topic. It is created when the first chunk is due.
pub const LEDGER: &str = "ingest.archive";
/// Deadline for reading the ledger to its end. The next call continues where this one stopped.
const SYNC_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
struct Value {
    version: u32,
    entry: Entry,
}

pub(super) struct Ledger {
    client: Client,
    /// Id of the topic that the catalog was read from, and the next offset. Held while the topic is read.
    position: tokio::sync::Mutex<Option<(TopicId, i64)>>,
    catalog: RwLock<Catalog>,
}

impl Ledger {
    pub(super) fn new(client: Client) -> Ledger {
        Ledger { client, position: tokio::sync::Mutex::default(), catalog: RwLock::default() }
    }

    /// Looks into the catalog as it was last read.
    pub(super) fn with<T>(&self, look: impl FnOnce(&Catalog) -> T) -> T {
        look(&self.catalog.read())
    }

    /// Reads the entries up to the current end. Returns whether the topic exists.
    pub(super) async fn sync(&self) -> Result<bool, ArchiveError> {
        let late = || ArchiveError::Unavailable(format!("{LEDGER} was not read within {SYNC_TIMEOUT:?}"));
        tokio::time::timeout(SYNC_TIMEOUT, self.read_to_end()).await.map_err(|_| late())?
    }

    /// Like [`sync`](Self::sync), but does not believe a single node that the topic does not exist.
    pub(super) async fn sync_confirmed(&self) -> Result<(), ArchiveError> {
        if !self.sync().await? && self.is_confirmed().await? {
            return Err(ArchiveError::Unavailable(format!("a node does not know the topic {LEDGER} yet")));
        }
        Ok(())
    }

    async fn is_confirmed(&self) -> Result<bool, ArchiveError> {
        let topics = self.client.admin().list_confirmed_topics().await?;
        Ok(topics.iter().any(|topic| &*topic.name == LEDGER))
    }

    async fn read_to_end(&self) -> Result<bool, ArchiveError> {
        let mut position = self.position.lock().await;
        let id = match self.client.admin().describe_topic(LEDGER).await {
            Ok(topic) => topic.id,
            Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
                if position.is_some() && self.is_confirmed().await? {
                    return Err(error.into());
                }
                (*position, *self.catalog.write()) = (None, Catalog::default());
                return Ok(false);
            }
            Err(error) => return Err(error.into()),
        };
        let partition = TopicPartition::new(LEDGER, 0);
        loop {
            let from = match *position {
                Some((known, next)) if known == id => OffsetSpec::Offset(next),
                _ => {
                    *self.catalog.write() = Catalog::default();
                    OffsetSpec::Earliest
                }
            };
            let page = match self.client.read(&partition, from, ReadOptions::default()).await {
                Ok(page) => page,
                Err(error) => {
                    if matches!(error.kind(), ErrorKind::OffsetOutOfRange { .. }) {
                        *position = None;
                    }
                    return Err(error.into());
                }
            };
            for record in &page.records {
                let value = record.value.as_deref().unwrap_or_default();
                check_version(value).map_err(|why| {
                    ArchiveError::Unavailable(format!(
                        "cannot read offset {} of {LEDGER}: {why}",
                        record.offset
                    ))
                })?;
                match serde_json::from_slice::<Value>(value) {
                    Ok(value) => self.catalog.write().apply(value.entry),
                    Err(error) => tracing::warn!(record.offset, %error, "skipping a record of {LEDGER}"),
                }
                *position = Some((id, record.offset + 1));
            }
            *position = Some((id, page.next_offset));
            if page.next_offset >= page.high_watermark {
                return Ok(true);
            }
        }
    }

    /// Creates the topic, unless it exists.
    pub(super) async fn create(&self) -> Result<(), ArchiveError> {
        let topic = NewTopic::new(LEDGER)
            .partitions(1)
            .config("cleanup.policy", "delete")
            .config("retention.ms", "-1")
            .config("retention.bytes", "-1")
            .config("unclean.leader.election.enable", "false");
        match self.client.admin().create_topic(topic).await {
            Err(error) if error.code() != Some(ErrorCode::TopicExists) => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Appends an entry durably, and reads the ledger up to it.
    pub(super) async fn append(&self, entry: Entry) -> Result<(), ArchiveError> {
        let value =
            serde_json::to_vec(&Value { version: VERSION, entry }).expect("strings and numbers are JSON");
        let producer = self.client.producer().build()?;
        let sent = producer.send_and_wait(Record::to(LEDGER).partition(0).value(value)).await;
        let _ = producer.close().await;
        sent?;
        self.sync().await.map(drop)
    }
}
