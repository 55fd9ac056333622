//! A compiled revision, and the functions by which the rest of the pipeline gets one.

use super::{ClusterRules, History};
use crate::analytics::Zone;
use crate::normalise::{Rules, RulesVersion};
use crate::pipeline::Ingest;
use crate::record;
use crate::schemas::SchemaChecks;
use crate::store::{AppliedRules, Source, Write};
use crate::topics::TopicsError;
use std::ops::Deref;
use std::sync::Arc;
use strandline_client::{Client, ConsumerRecord};
use tokio::sync::watch;

/// A compiled revision of the rules.
pub(crate) struct CompiledRevision {
    /// Number of the revision; 0 while the cluster has no rules.
    pub(crate) revision: u64,
    pub(crate) document: ClusterRules,
    pub(crate) schema_checks: SchemaChecks,
    /// The rules as a store notes them.
    applied: AppliedRules,
    /// The rules for normalising, in every version.
    compiled: [Rules; RulesVersion::ALL.len()],
}

impl CompiledRevision {
    /// Compiles a document. The error is its first invalid key, and why it is invalid.
    pub(crate) fn new(revision: u64, document: ClusterRules, client: &Client) -> Result<Arc<Self>, String> {
        let compiled = document.compile()?;
        let schema_checks = SchemaChecks::new(&document.schemas, client)?;
        let applied = AppliedRules { revision, digest: document.reading_digest() };
        Ok(Arc::new(CompiledRevision { revision, document, schema_checks, applied, compiled }))
    }

    /// The rules for normalising, in this version.
    pub(crate) fn rules_of(&self, version: RulesVersion) -> &Rules {
        &self.compiled[version as usize]
    }
}

/// A revision in the version of the rules that the topics have. It dereferences to the rules for normalising.
#[derive(Clone)]
pub(crate) struct ActiveRules {
    pub(crate) in_force: Arc<CompiledRevision>,
    pub(crate) version: RulesVersion,
}

impl Deref for ActiveRules {
    type Target = Rules;

    fn deref(&self) -> &Rules {
        self.in_force.rules_of(self.version)
    }
}

impl Ingest {
    /// The revision that applies now.
    ///
    /// # Errors
    /// If this gateway cannot be sure that it knows the newest revision.
    pub(crate) async fn in_force(&self) -> Result<Arc<CompiledRevision>, TopicsError> {
        Ok(self.cluster_rules.in_force().await?)
    }

    /// The zone of the rules, as far as they are known.
    pub(crate) async fn zone(&self) -> Zone {
        let known = match self.cluster_rules.last_known() {
            None => self.in_force().await.ok(),
            known => known,
        };
        known.and_then(|known| known.rules_of(RulesVersion::LATEST).zone().cloned()).unwrap_or_default()
    }

    /// Announces each new revision. The first value may be older than the cluster's rules: before acting on it,
    /// call [`in_force`](Self::in_force).
    pub(crate) fn watch_rules(&self) -> watch::Receiver<Arc<CompiledRevision>> {
        self.cluster_rules.subscribe()
    }

    /// The rules for new events. One request uses one such value for everything.
    ///
    /// # Errors
    /// As [`in_force`](Self::in_force), or if the cluster does not say which version it uses.
    pub(crate) async fn rules(&self) -> Result<ActiveRules, TopicsError> {
        Ok(ActiveRules { in_force: self.in_force().await?, version: self.topics.version().await? })
    }

    /// Converts records of the event topics to writes for the store, one for each. A record of another program is
    /// normalised with the revision that belongs to its source and offset, so every caller gets the same write for
    /// it at any time.
    ///
    /// # Errors
    /// If such a record is among them and the rules cannot be read to their end.
    pub(crate) async fn writes_of(
        &self,
        records: &[(Source, &ConsumerRecord)],
    ) -> Result<Vec<Write>, TopicsError> {
        let mut writes = Vec::with_capacity(records.len());
        // The rules are needed from the first record of another program on.
        let mut settled: Option<(Arc<History>, RulesVersion)> = None;
        let mut last: Option<Arc<CompiledRevision>> = None;
        for (source, record) in records {
            if let Some(write) = record::read_with(record, None) {
                writes.push(write);
                continue;
            }
            let (history, version) = match settled.take() {
                Some(known) => known,
                None => (self.cluster_rules.settled().await?, self.topics.version().await?),
            };
            let number = history.revision_at(*source, record.offset, record.timestamp_ms);
            let in_force = match last.take().filter(|last| last.revision == number) {
                Some(last) => last,
                None => self.cluster_rules.compile(&history, number).await?,
            };
            // A gateway that cannot know the cluster's rules would make the others rebuild a shared store without end.
            let rules = self.cluster_rules.may_read().then_some(in_force.applied);
            writes.push(Write { rules, ..record::read(record, in_force.rules_of(version)) });
            (settled, last) = (Some((history, version)), Some(in_force));
        }
        Ok(writes)
    }
}
