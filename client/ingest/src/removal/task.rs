//! Writes removals, and has the store of a gateway carry them out.

use super::{Cut, Removal, Removals};
use crate::cluster_rules::{RulesError, RulesTopic};
use crate::normalise::EventId;
use crate::pipeline::Ingest;
use crate::store::{Store, StoreError};
use crate::tenant::Tenant;
use crate::topics::{Topics, TopicsError};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use strandline_client::{Error, OffsetSpec};

/// Number of events in one removal, which is one record.
const EVENTS_PER_RECORD: usize = 2_000;
/// Numbers of events and of records that can be taken back. Every gateway holds them in memory.
const MAX_EVENTS: usize = 1_000_000;
const MAX_RECORDS: usize = 10_000;
/// The users of one tenant may use this fraction of the limits.
const TENANT_SHARE: usize = 10;
/// Interval between comparisons of the store with the removals. A shared store may be emptied.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Why a removal was not written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RemovalError {
    #[error(transparent)]
    Rules(#[from] RulesError),
    #[error("at most {events} events can be taken back, in {records} steps; this request would exceed that")]
    Limit { events: usize, records: usize },
}

/// Reads the removals, for programs that do not follow the rules. A user who may not read the rules knows none.
pub(crate) async fn read(topic: &mut RulesTopic) -> Result<Arc<Removals>, Error> {
    match topic.catch_up().await {
        Err(RulesError::Cluster(error)) if !error.is_access_denied() => Err(error),
        _ => Ok(topic.history().removals().clone()),
    }
}

impl Ingest {
    /// The current end of the log. `sources` are the ids of all topics that the store has read.
    pub(crate) async fn cut(&self, topics: &Topics, sources: Vec<[u8; 16]>) -> Result<Cut, TopicsError> {
        let all = |spec| topics.partitions().map(|(partition, _)| (partition, spec)).collect::<Vec<_>>();
        let admin = self.client.admin();
        let ends = admin.list_offsets(all(OffsetSpec::Latest)).await?;
        let newest = admin.list_offsets(all(OffsetSpec::MaxTimestamp)).await?;
        let time_ms = self.client.now_ms();
        let newest_ms = newest.values().filter_map(|listed| listed.timestamp_ms).fold(time_ms, i64::max);
        let mut cut = Cut { time_ms, newest_ms, earlier: sources.into_iter().collect(), ..Cut::default() };
        for (partition, source) in topics.partitions() {
            let topic =
                cut.topics.entry(partition.topic.to_string()).or_insert((source.topic_id, Vec::new()));
            topic.1.push(ends.get(&partition).and_then(|listed| listed.offset).unwrap_or(0));
            cut.earlier.remove(&source.topic_id);
        }
        Ok(cut)
    }

    /// Writes `removal` durably: for these events with the times of their rows, or for all of its tenant.
    pub(crate) async fn remove(
        &self,
        removal: Removal,
        events: Option<&[(EventId, i64)]>,
        is_operator: bool,
    ) -> Result<(), RemovalError> {
        let named =
            |events| Removal { id: format!("{:016x}", self.client.fork_seed()), events, ..removal.clone() };
        let Some(events) = events else { return Ok(self.cluster_rules.remove(vec![named(None)]).await?) };
        let parts: Vec<Removal> = events
            .chunks(EVENTS_PER_RECORD)
            .map(|part| named(Some(part.iter().copied().collect())))
            .collect();
        let known = self.cluster_rules.removals().await?;
        check_room(known.all().map(Arc::as_ref).chain(&parts), 1)?;
        if !is_operator {
            check_room(known.of(&removal.tenant).iter().map(Arc::as_ref).chain(&parts), TENANT_SHARE)?;
        }
        Ok(self.cluster_rules.remove(parts).await?)
    }

    /// The known removals that the store has not finished: those of one tenant, or of all.
    pub(crate) async fn pending_removals(
        &self,
        store: &dyn Store,
        tenant: Option<&Tenant>,
    ) -> Result<Vec<Arc<Removal>>, StoreError> {
        let known = self.cluster_rules.known_removals();
        let mut pending = tenant.map_or_else(|| known.all().cloned().collect(), |own| known.of(own).to_vec());
        if !pending.is_empty() {
            let finished = store.finished_removals().await?;
            pending.retain(|removal| !finished.contains(&removal.id));
        }
        Ok(pending)
    }

    /// Carries out the pending removals.
    pub(crate) async fn apply_removals(&self, store: &dyn Store) -> Result<(), StoreError> {
        for removal in self.pending_removals(store, None).await? {
            tracing::info!(removal.id, %removal.tenant, removal.author, "removing events from the ingest store");
            while store.remove(removal.clone()).await? {}
            self.is_rewound.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Keeps the store in step with the removals. Never returns.
    pub(crate) async fn follow_removals(&self, store: &dyn Store) -> ! {
        let mut changes = self.cluster_rules.watch_removals();
        loop {
            if let Err(error) = self.apply_removals(store).await {
                tracing::warn!(%error, "could not remove events from the ingest store; retrying");
            }
            if tokio::time::timeout(CHECK_INTERVAL, changes.changed()).await.is_ok() {
                // Another gateway may have finished the removal in a shared store.
                self.is_rewound.store(true, Ordering::Relaxed);
            }
        }
    }
}

fn check_room<'a>(removals: impl Iterator<Item = &'a Removal>, share: usize) -> Result<(), RemovalError> {
    let sizes: Vec<usize> = removals.filter_map(|removal| Some(removal.events.as_ref()?.len())).collect();
    let events = MAX_EVENTS / share;
    let records = MAX_RECORDS / share;
    match sizes.len() <= records && sizes.iter().sum::<usize>() <= events {
        true => Ok(()),
        false => Err(RemovalError::Limit { events, records }),
    }
}
