//! Deletes the beginning of a log, chunk by chunk, once it is archived and due for every tenant in it.

use super::ArchiveError;
use super::copy::Log;
use super::manifest::Chunk;
use super::retention::RetentionRules;
use crate::pipeline::Ingest;
use crate::webhooks;
use std::collections::BTreeMap;
use strandline_client::{Client, TopicPartition};

/// Whether the periods of all tenants of a chunk have passed.
pub(super) fn is_due(chunk: &Chunk, retention: &RetentionRules, wall_ms: i64) -> bool {
    let has_passed = |period_ms| chunk.newest_ms < wall_ms - period_ms;
    chunk.tenants.iter().all(|tenant| retention.of(tenant).ms().is_some_and(has_passed))
}

/// Result of a step.
pub(super) enum TrimOutcome {
    Nothing,
    OneChunk,
    /// This reader has not read the chunk yet.
    HeldBy(String),
}

/// Trims the logs in one round.
pub(super) struct Trimmer<'a> {
    pub(super) ingest: &'a Ingest,
    pub(super) retention: &'a RetentionRules,
    pub(super) wall_ms: i64,
    /// Result of [`slowest_groups`], once it was needed.
    pub(super) groups: Option<BTreeMap<TopicPartition, (i64, String)>>,
}

impl Trimmer<'_> {
    /// Deletes the first chunk of a log that begins at `start`, if it is due.
    pub(super) async fn step(&mut self, log: &Log<'_>, start: i64) -> Result<TrimOutcome, ArchiveError> {
        let ledger = &self.ingest.archive.ledger;
        let chunk = ledger.with(|catalog| catalog.chunk_at(log.source, start));
        let Some(chunk) = chunk.filter(|chunk| is_due(chunk, self.retention, self.wall_ms)) else {
            return Ok(TrimOutcome::Nothing);
        };
        if let Some(reader) = self.reader_before(log, chunk.span.next).await? {
            return Ok(TrimOutcome::HeldBy(reader));
        }
        // The files may have been written long ago, and are about to become the only copy.
        self.ingest.archive.files().await?.verify(&chunk).await?;
        log.check(ledger.with(|catalog| catalog.last(log.source)).as_deref()).await?;
        log.client.admin().delete_records(&log.partition, Some(chunk.span.next)).await?;
        Ok(TrimOutcome::OneChunk)
    }

    /// Names a consumer group or a webhook that has not read the log up to `end`.
    async fn reader_before(&mut self, log: &Log<'_>, end: i64) -> Result<Option<String>, ArchiveError> {
        let groups = match &mut self.groups {
            Some(groups) => groups,
            unknown => unknown.insert(slowest_groups(log.client).await?),
        };
        if let Some((_, group)) = groups.get(&log.partition).filter(|(offset, _)| *offset < end) {
            return Ok(Some(format!("the group '{group}'")));
        }
        let rules = self.ingest.in_force().await?;
        let topic = log.client.topic(&log.partition.topic).await?;
        let unread =
            webhooks::unread(self.ingest, &rules.document.webhooks, &topic, log.source.partition).await?;
        Ok(unread.iter().find(|(offset, _)| *offset < end).map(|(_, name)| format!("the webhook '{name}'")))
    }
}

/// The lowest committed offset in each partition, and its group.
async fn slowest_groups(client: &Client) -> Result<BTreeMap<TopicPartition, (i64, String)>, ArchiveError> {
    let admin = client.admin();
    let mut slowest: BTreeMap<TopicPartition, (i64, String)> = BTreeMap::new();
    for listed in admin.list_groups().await? {
        for (partition, committed) in admin.group_offsets(&listed.group).await? {
            let offset = committed.position.offset;
            if slowest.get(&partition).is_none_or(|(lowest, _)| offset < *lowest) {
                slowest.insert(partition, (offset, listed.group.clone()));
            }
        }
    }
    Ok(slowest)
}
