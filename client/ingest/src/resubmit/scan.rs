//! Resubmission for programs without a store: it finds the rejected events by reading the topics.

use super::{Outcomes, RejectedRecords, STEP};
use crate::cluster_rules::RulesError;
use crate::config::{IngestConfig, StoreLocation};
use crate::normalise::{EventId, composed};
use crate::pipeline::Ingest;
use crate::store::{Source, Verdict, Write};
use crate::submit::SubmitError;
use crate::tenant::Tenant;
use futures::future::BoxFuture;
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use strandline_client::{Client, Error, OffsetSpec, ReadOptions, TopicPartition};

/// The rejected events to resubmit.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// Their tenant.
    pub tenant: Tenant,
    /// Only those with these ids, unless it is empty.
    pub ids: BTreeSet<EventId>,
    /// Only those of this client.
    pub client: Option<String>,
    /// Only those that arrived at or after this time, in milliseconds since the Unix epoch.
    pub from_ms: Option<i64>,
    /// Only those that arrived before this time.
    pub to_ms: Option<i64>,
}

impl Selection {
    fn has(&self, write: &Write) -> bool {
        let Verdict::Rejected { client, .. } = &write.verdict else { return false };
        write.tenant == self.tenant
            && (self.ids.is_empty() || self.ids.contains(&write.id))
            && self.client.as_ref().is_none_or(|wanted| Some(composed(wanted)) == *client)
            && (self.from_ms.unwrap_or(i64::MIN)..self.to_ms.unwrap_or(i64::MAX)).contains(&write.received_ms)
    }
}

/// Why a resubmission has stopped. Repeating it is harmless.
#[derive(Debug, thiserror::Error)]
pub enum ScanError {
    /// An error of the cluster.
    #[error(transparent)]
    Cluster(#[from] Error),
    /// The rules or a schema are not available.
    #[error("{0}")]
    Unavailable(String),
}

impl From<SubmitError> for ScanError {
    fn from(error: SubmitError) -> Self {
        match error {
            SubmitError::Cluster(error) | SubmitError::Topics(crate::topics::TopicsError::Cluster(error)) => {
                error.into()
            }
            other => ScanError::Unavailable(other.to_string()),
        }
    }
}

/// A resubmission of the events that were in the topics when it began.
#[derive(Debug)]
pub struct Scan {
    /// A pipeline that does not run, and so never opens its store.
    ingest: Arc<Ingest>,
    selection: Selection,
    /// The offsets that are left to read.
    left: VecDeque<(TopicPartition, Source, Range<i64>)>,
    /// The ids of the selection that were not found yet.
    missing: BTreeSet<EventId>,
}

impl Scan {
    /// Looks up the topics. It writes nothing yet.
    ///
    /// # Errors
    /// If the cluster does not respond, or the client may not read the rules.
    #[inline(never)]
    pub fn begin(client: Client, selection: Selection) -> BoxFuture<'static, Result<Scan, ScanError>> {
        Box::pin(async move {
            let ingest = Ingest::new(
                IngestConfig::default(),
                StoreLocation::Sqlite(Default::default()),
                client.clone(),
                Default::default(),
            );
            let ingest = ingest.map_err(ScanError::Unavailable)?;
            // Without permission to read the rules, a pipeline goes on with the defaults and without schemas.
            ingest.cluster_rules.history().await.map_err(|error| match error {
                RulesError::Cluster(error) => ScanError::Cluster(error),
                other => ScanError::Unavailable(other.to_string()),
            })?;
            let topics = ingest.topics.get().await.map_err(SubmitError::from)?;
            let partitions: Vec<_> = topics.iter().flat_map(|topics| topics.partitions()).collect();
            let admin = client.admin();
            let at = |place: OffsetSpec| {
                partitions.iter().map(|(partition, _)| (partition.clone(), place)).collect::<Vec<_>>()
            };
            let first =
                selection.from_ms.filter(|ms| *ms >= 0).map_or(OffsetSpec::Earliest, OffsetSpec::Timestamp);
            let starts = admin.list_offsets(at(first)).await?;
            let ends = admin.list_offsets(at(OffsetSpec::Latest)).await?;
            // The topic of rejected events is the last and the small one. Ids are mostly found there.
            let left = partitions.iter().rev().filter_map(|(partition, source)| {
                Some((
                    partition.clone(),
                    *source,
                    starts.get(partition)?.offset?..ends.get(partition)?.offset?,
                ))
            });
            Ok(Scan { ingest, missing: selection.ids.clone(), selection, left: left.collect() })
        })
    }

    /// Resubmits the selected events among the next records; `None` after the last ones.
    ///
    /// # Errors
    /// If the cluster, the rules or a schema are not available.
    #[inline(never)]
    pub fn step(&mut self) -> BoxFuture<'_, Result<Option<Outcomes>, ScanError>> {
        Box::pin(async move {
            self.left.retain(|(.., offsets)| !offsets.is_empty());
            let is_complete = !self.selection.ids.is_empty() && self.missing.is_empty();
            let Some((partition, source, offsets)) = self.left.front_mut().filter(|_| !is_complete) else {
                return Ok(None);
            };
            let options = ReadOptions { max_records: STEP, ..ReadOptions::default() };
            let page = self.ingest.client.read(partition, OffsetSpec::Offset(offsets.start), options).await?;
            let records: Vec<_> = page.records.iter().map(|record| (*source, record)).collect();
            let writes = self.ingest.writes_of(&records).await.map_err(SubmitError::from)?;
            let mut rejects = RejectedRecords::new();
            let removals = self.ingest.cluster_rules.known_removals();
            for (write, record) in
                writes.iter().zip(&page.records).filter(|(write, _)| self.selection.has(write))
            {
                if !removals.cover_write(&record.topic, *source, write) {
                    rejects.entry(write.id).or_insert_with(|| record.clone());
                }
            }
            let outcomes = self.ingest.resubmit(&self.selection.tenant, &rejects, None).await?;
            self.missing.retain(|id| !outcomes.contains_key(id));
            offsets.start = page.next_offset;
            Ok(Some(outcomes))
        })
    }

    /// The ids of the selection that were not found so far.
    pub fn missing(&self) -> &BTreeSet<EventId> {
        &self.missing
    }
}
