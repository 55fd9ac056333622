//! Reads and writes the topic of the rules. Gateways and the command line do it alike.

use super::document::FileRules;
use super::draft::Draft;
use super::log::{Announcement, History, MAX_HISTORY_BYTES, Revision, Start, encode_removal};
use crate::copies::MAX_SKEW_MS;
use crate::record::EVENTS;
use crate::removal::Removal;
use crate::topics::KEEP;
use bytes::Bytes;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use strandline_client::{
    Client, ConsumerRecord, Error, ErrorCode, ErrorKind, Isolation, NewTopic, OffsetSpec, ReadOptions,
    Record, TopicDescription, TopicPartition,
};
use strandline_gateway::extension::run_schema_work;

/// Topic of the revisions. The permissions on it are the permissions to see and to change the rules.
pub const RULES: &str = "ingest.rules";
/// Interval at which gateways look for the topic while it does not exist.
pub(super) const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// Number of attempts at a change that has no base, while other changes win.
const ATTEMPTS: usize = 8;
/// Timeout for the end offsets of `ingest.events`: a partition may have no leader.
const START_TIMEOUT: Duration = Duration::from_secs(3);

/// Why the rules were not read or changed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RulesError {
    /// An error of the cluster. It says whether the change may have happened.
    #[error(transparent)]
    Cluster(#[from] Error),
    /// The change was written, but may have lost against another one.
    #[error("the change was written, but it is unknown whether it counts: {0}")]
    Unconfirmed(String),
    /// The new rules are invalid. Nothing was changed.
    #[error("{0}")]
    Invalid(String),
    /// Another change came first. Nothing was changed.
    #[error("the change is based on revision {base} of the rules, but the newest is {newest}")]
    Conflict {
        /// The revision that the change builds on.
        base: u64,
        /// The newest revision.
        newest: u64,
    },
    /// The rules cannot be known, for this reason. Nothing was changed.
    #[error("{0}")]
    Unavailable(String),
}

/// A change of the rules.
#[derive(Clone, Debug)]
pub struct Proposal {
    /// The new rules.
    pub draft: Draft,
    /// The revision that must be the newest. Without it, the draft is applied to whichever is.
    pub base: Option<u64>,
    /// The user who makes the change.
    pub author: String,
    /// The reason for the change.
    pub comment: String,
}

/// The part of the topic that was read.
#[derive(Clone, Copy, Debug)]
struct Position {
    topic_id: [u8; 16],
    log_start_offset: i64,
    next_offset: i64,
    /// The last record that was read.
    last: Option<RecordMark>,
}

/// Tells a record from one that has replaced it after a truncation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RecordMark {
    offset: i64,
    leader_epoch: i32,
    timestamp_ms: i64,
}

impl RecordMark {
    fn of(record: &ConsumerRecord) -> Self {
        RecordMark {
            offset: record.offset,
            leader_epoch: record.leader_epoch,
            timestamp_ms: record.timestamp_ms,
        }
    }
}

/// The topic of the rules, and the revisions that were read from it. Every call may be cancelled.
#[derive(Clone, Debug)]
pub struct RulesTopic {
    client: Client,
    history: Arc<History>,
    position: Option<Position>,
    /// Whether a majority has confirmed that the topic does not exist.
    is_absent: bool,
}

impl RulesTopic {
    /// Creates a reader that has read nothing yet.
    pub fn new(client: Client) -> Self {
        RulesTopic { client, history: Arc::default(), position: None, is_absent: false }
    }

    /// The revisions as of the last call.
    pub fn history(&self) -> &Arc<History> {
        &self.history
    }

    /// The offset after the last record read; `None` if the topic was not found.
    pub(super) fn next_offset(&self) -> Option<i64> {
        self.position.map(|position| position.next_offset)
    }

    /// Whether records were deleted from the beginning of the topic.
    pub(super) fn is_cut(&self) -> bool {
        self.history.has_gap() || self.position.is_some_and(|position| position.log_start_offset > 0)
    }

    /// Reads to the current end. If the topic was deleted or has lost records, it is read again from the beginning. A
    /// topic that does not exist has no revisions.
    ///
    /// # Errors
    /// If the cluster does not respond or refuses, or a later release has written a record.
    #[inline(never)]
    pub fn catch_up(&mut self) -> BoxFuture<'_, Result<(), RulesError>> {
        Box::pin(async move {
            let topic = describe(&self.client, RULES, !self.is_absent).await?;
            self.is_absent = topic.is_none();
            let topic_id = topic.map(|topic| *topic.id.0.as_bytes());
            if topic_id != self.position.map(|position| position.topic_id) {
                self.forget();
            }
            let Some(topic_id) = topic_id else { return Ok(()) };
            while !self.read_page(topic_id).await? {}
            match self.history.later_format() {
                Some(format) => Err(RulesError::Unavailable(format!(
                    "a later release has changed the rules (format {format} in the topic {RULES}); upgrade this program"
                ))),
                None => Ok(()),
            }
        })
    }

    /// Reads some records, and returns whether they reach the end.
    async fn read_page(&mut self, topic_id: [u8; 16]) -> Result<bool, Error> {
        let from = self.next_offset().map_or(OffsetSpec::Earliest, OffsetSpec::Offset);
        let page = self.client.read(&partition(), from, ReadOptions::default()).await;
        let has_lost_records = self.position.is_some_and(|position| match &page {
            Ok(page) => page.log_start_offset != position.log_start_offset,
            Err(error) => matches!(error.kind(), ErrorKind::OffsetOutOfRange { .. }),
        });
        if has_lost_records {
            self.forget();
            return Ok(false);
        }
        let page = page?;
        if !page.records.is_empty() {
            // Checking a revision compiles its schemas.
            run_schema_work(async {
                let history = Arc::make_mut(&mut self.history);
                page.records
                    .iter()
                    .filter_map(|record| record.value.as_ref())
                    .for_each(|value| history.add(value));
            })
            .await;
        }
        let log_start_offset = page.log_start_offset;
        let next_offset = page.next_offset;
        let last =
            page.records.last().map(RecordMark::of).or(self.position.and_then(|position| position.last));
        self.position = Some(Position { topic_id, log_start_offset, next_offset, last });
        Ok(next_offset >= page.high_watermark)
    }

    /// Forgets the revisions if other records have replaced the last one. The offsets alone do not show a truncation
    /// after which the log has grown again, as in a rejoin.
    pub(super) async fn forget_if_replaced(&mut self) {
        let Some(last) = self.position.and_then(|position| position.last) else { return };
        let one = ReadOptions { max_records: 1, max_bytes: 1 << 10, ..ReadOptions::default() };
        let Ok(page) = self.client.read(&partition(), OffsetSpec::Offset(last.offset), one).await else {
            return;
        };
        if page.records.first().is_some_and(|record| RecordMark::of(record) != last) {
            self.forget();
        }
    }

    fn forget(&mut self) {
        (self.history, self.position) = (Arc::default(), None);
    }

    /// Makes a new revision and returns it. If the rules would stay the same, it returns the newest one instead, with
    /// `false`.
    ///
    /// # Errors
    /// See [`RulesError`].
    #[inline(never)]
    pub fn change<'a>(
        &'a mut self,
        proposal: &'a Proposal,
    ) -> BoxFuture<'a, Result<(Revision, bool), RulesError>> {
        Box::pin(async move {
            let mut attempts = 0;
            loop {
                self.catch_up().await?;
                let newest = self.history.newest();
                if let Some(base) = proposal.base.filter(|base| *base != newest) {
                    return Err(RulesError::Conflict { base, newest });
                }
                let current = self.history.document(newest);
                let document = run_schema_work(async { proposal.draft.apply(&current) }).await;
                let document = document.map_err(RulesError::Invalid)?;
                if let Some(revision) = self.history.get(newest).filter(|_| document == current) {
                    return Ok((revision.clone(), false));
                }
                let author = proposal.author.clone();
                let comment = proposal.comment.clone();
                let time_ms = self.client.now_ms();
                attempts += 1;
                match self
                    .announce(Announcement {
                        number: newest + 1,
                        author,
                        comment,
                        time_ms,
                        document,
                        file: None,
                    })
                    .await
                {
                    Err(RulesError::Conflict { .. }) if proposal.base.is_none() && attempts < ATTEMPTS => {}
                    done => return done.map(|revision| (revision, true)),
                }
            }
        })
    }

    /// Imports a gateway's file, unless it was imported before.
    pub(super) async fn import(&mut self, file: &FileRules) -> Result<(), RulesError> {
        while let Some(document) = self.history.importing(file) {
            let document = Draft::from(document).apply(&Default::default()).map_err(RulesError::Invalid)?;
            let announcement = Announcement {
                number: self.history.newest() + 1,
                author: "gateway".into(),
                comment: "imported from the file of a gateway (ingest.config)".into(),
                time_ms: self.client.now_ms(),
                document,
                file: Some(file.clone()),
            };
            match self.announce(announcement).await {
                Ok(revision) => {
                    tracing::info!(revision.number, "imported the rules of this gateway's file");
                    break;
                }
                // Usually another gateway has imported the same file.
                Err(RulesError::Conflict { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Writes a revision and its start, and reads back whether it counts.
    async fn announce(&mut self, announcement: Announcement) -> Result<Revision, RulesError> {
        let number = announcement.number;
        let is_import = announcement.file.is_some();
        let record = run_schema_work(async { announcement.encode() }).await.map_err(RulesError::Invalid)?;
        if !self.history.has_room(&record) {
            let limit = MAX_HISTORY_BYTES >> 20;
            return Err(RulesError::Invalid(format!(
                "the revisions have reached their limit of {limit} MiB"
            )));
        }
        if self.create().await? && !is_import {
            // The gateways find the topic meanwhile, and then get the first revision as quickly as any other.
            tokio::time::sleep(3 * LOOK_INTERVAL).await;
        }
        self.append(std::slice::from_ref(&record)).await?;
        self.catch_up().await.map_err(|error| RulesError::Unconfirmed(error.to_string()))?;
        let revision = match self.history.get(number) {
            Some(revision) if revision.record == record => revision.clone(),
            Some(_) => return Err(RulesError::Conflict { base: number - 1, newest: self.history.newest() }),
            None => return Err(RulesError::Unconfirmed(format!("the topic {RULES} was deleted meanwhile"))),
        };
        if let Err(error) = self.complete().await {
            tracing::debug!(%error, "could not write the start of a revision; a gateway will do it");
        }
        Ok(revision)
    }

    /// Writes a start if the newest revision lacks one, and reads it back. Revisions that are made meanwhile may lack
    /// one.
    pub(super) async fn complete(&mut self) -> Result<(), RulesError> {
        if !self.history.is_open() {
            return Ok(());
        }
        let mut start = Start { revision: self.history.newest(), ..Start::default() };
        let ends = async {
            let Some(events) = describe(&self.client, EVENTS, true).await? else { return Ok::<_, Error>(()) };
            let all = events
                .partitions
                .iter()
                .map(|each| (TopicPartition::new(EVENTS, each.partition), OffsetSpec::Latest));
            let ends = self
                .client
                .admin()
                .with_isolation(Isolation::Uncommitted)
                .list_offsets(all.collect::<Vec<_>>())
                .await?;
            let all: Vec<_> = ends.keys().map(|each| (each.clone(), OffsetSpec::MaxTimestamp)).collect();
            let newest = self.client.admin().list_offsets(all).await.unwrap_or_default();
            start.time_ms = newest.values().filter_map(|listed| listed.timestamp_ms).max().unwrap_or(0);
            start.topic_id = *events.id.0.as_bytes();
            start.offsets = ends.into_values().map(|end| end.offset.unwrap_or(0)).collect();
            Ok(())
        };
        tokio::time::timeout(START_TIMEOUT, ends).await.map_err(|_| {
            RulesError::Unavailable(format!(
                "a partition of {EVENTS} did not respond within {START_TIMEOUT:?}"
            ))
        })??;
        // A copy of the topic knows the earlier records by this time, also those of a producer whose clock is ahead.
        let wall_ms = self.client.now_ms();
        start.time_ms = start.time_ms.clamp(wall_ms, wall_ms + MAX_SKEW_MS);
        self.append(&[start.encode()]).await?;
        self.catch_up().await
    }

    /// Writes removals, and reads back that they count.
    pub(super) async fn remove(&mut self, removals: Vec<Removal>) -> Result<(), RulesError> {
        self.catch_up().await?;
        if self.create().await? {
            tokio::time::sleep(3 * LOOK_INTERVAL).await;
        }
        let ids: Vec<String> = removals.iter().map(|removal| removal.id.clone()).collect();
        let records: Vec<Bytes> = removals.into_iter().map(encode_removal).collect();
        self.append(&records).await?;
        self.catch_up().await.map_err(|error| RulesError::Unconfirmed(error.to_string()))?;
        match ids.iter().all(|id| self.history.removals().all().any(|known| known.id == *id)) {
            true => Ok(()),
            false => {
                Err(RulesError::Unconfirmed(format!("the topic {RULES} is full, or was deleted meanwhile")))
            }
        }
    }

    /// Writes records that the topic has lost.
    pub(super) async fn write_back(&mut self, records: &[Bytes]) -> Result<(), RulesError> {
        self.create().await?;
        self.append(records).await?;
        self.catch_up().await
    }

    /// Creates the topic if it is missing, and returns whether it was.
    async fn create(&mut self) -> Result<bool, Error> {
        let admin = self.client.admin();
        if self.position.is_some() {
            // Another program may have created it, with the retention of the nodes.
            let is_unset = |key: &str| {
                self.client.known_topic(RULES).is_some_and(|topic| !topic.configs.contains_key(key))
            };
            let unset = KEEP.into_iter().filter(|(key, _)| is_unset(key));
            let unset: Vec<_> = unset.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
            if !unset.is_empty()
                && let Err(error) = admin.alter_topic(RULES, unset, []).await
            {
                tracing::warn!(%error, "could not set retention.ms and retention.bytes of {RULES} to -1");
            }
            return Ok(false);
        }
        let topic = NewTopic::new(RULES).partitions(1);
        let topic = KEEP.into_iter().fold(topic, |topic, (key, value)| topic.config(key, value));
        self.is_absent = false;
        match admin.create_topic(topic).await {
            Ok(_) => {}
            Err(error) if error.code() == Some(ErrorCode::TopicExists) || error.may_have_happened() => {}
            Err(error) => return Err(error),
        }
        self.client.topic(RULES).await.map(|_| true)
    }

    async fn append(&self, records: &[Bytes]) -> Result<(), Error> {
        let producer = self.client.producer().build()?;
        let mut sent = Vec::with_capacity(records.len());
        for record in records {
            sent.push(producer.send(Record::to(RULES).partition(0).value(record.clone())).await?);
        }
        for delivery in sent {
            delivery.await?;
        }
        // Every record is durable, whatever closing says.
        let _ = producer.close().await;
        Ok(())
    }
}

/// The partition with the revisions. Other partitions that somebody adds are not read.
pub(super) fn partition() -> TopicPartition {
    TopicPartition::new(RULES, 0)
}

/// Looks up a topic. With `confirm`, a majority must agree that it is missing, because one node may lag behind.
pub(super) async fn describe(
    client: &Client,
    name: &str,
    confirm: bool,
) -> Result<Option<TopicDescription>, Error> {
    let admin = client.admin();
    match admin.describe_topic(name).await {
        Ok(topic) => Ok(Some(topic)),
        Err(error) if error.code() != Some(ErrorCode::UnknownTopicOrPartition) => Err(error),
        Err(_) if confirm => {
            Ok(admin.list_confirmed_topics().await?.into_iter().find(|topic| &*topic.name == name))
        }
        Err(_) => Ok(None),
    }
}
