//! The state that the entries of the ledger add up to. Pure: every gateway gets the same from the same entries.

use super::manifest::Chunk;
use crate::store::Source;
use crate::tenant::Tenant;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// Number of files from which no more chunks are written, because every gateway has an entry for each in memory.
pub(super) const MAX_FILES: usize = 2_000_000;
/// Number of restores that are remembered. The one that ends first makes room.
pub(super) const MAX_RESTORES: usize = 10_000;

/// A request to bring events back into the stores.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// Random name of the request.
    pub id: String,
    /// Owner of the events.
    pub tenant: Tenant,
    /// Start of the events' times, inclusive, in milliseconds since the Unix epoch.
    pub from_ms: Option<i64>,
    /// End of the events' times, exclusive.
    pub to_ms: Option<i64>,
    /// Time of the request.
    pub requested_ms: i64,
    /// Time until which the stores keep the events.
    pub until_ms: i64,
}

impl Restore {
    pub(super) fn range(&self) -> Range<i64> {
        self.from_ms.unwrap_or(i64::MIN)..self.to_ms.unwrap_or(i64::MAX)
    }
}

/// An entry of the ledger.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Entry {
    /// Names the cluster's archive. The first such entry counts.
    Archive {
        id: String,
        location: String,
    },
    /// Counts if the chunk begins where the archived part of its partition ends.
    Chunk(Chunk),
    Restore(Restore),
}

#[derive(Debug, Default)]
pub(super) struct Catalog {
    /// Id of the cluster's archive, and its location on the gateway that created it.
    pub(super) archive: Option<(String, String)>,
    /// All chunks, in the order of the ledger.
    pub(super) chunks: Vec<Arc<Chunk>>,
    /// The chunks of each source, by offset.
    pub(super) sources: BTreeMap<Source, Vec<Arc<Chunk>>>,
    pub(super) tenants: BTreeSet<Tenant>,
    pub(super) restores: Vec<Restore>,
    /// Numbers of files and records, and the size of the files.
    pub(super) files: usize,
    pub(super) records: u64,
    pub(super) bytes: u64,
}

impl Catalog {
    pub(super) fn apply(&mut self, entry: Entry) {
        match entry {
            Entry::Archive { id, location } => _ = self.archive.get_or_insert((id, location)),
            Entry::Chunk(chunk) => self.add(chunk),
            Entry::Restore(restore) => {
                if self.restores.len() >= MAX_RESTORES
                    && let Some(first) = (0..MAX_RESTORES).min_by_key(|at| self.restores[*at].until_ms)
                {
                    self.restores.remove(first);
                }
                self.restores.push(restore);
            }
        }
    }

    fn add(&mut self, mut chunk: Chunk) {
        let source = chunk.span.source();
        if chunk.span.from != self.archived(source) || chunk.span.next <= chunk.span.from {
            return;
        }
        // All chunks share the memory of a name.
        for tenant in &mut chunk.tenants {
            match self.tenants.get(tenant) {
                Some(known) => *tenant = known.clone(),
                None => _ = self.tenants.insert(tenant.clone()),
            }
        }
        self.files += chunk.tenants.len();
        self.records = self.records.saturating_add(chunk.records);
        self.bytes = self.bytes.saturating_add(chunk.bytes);
        let chunk = Arc::new(chunk);
        self.sources.entry(source).or_default().push(chunk.clone());
        self.chunks.push(chunk);
    }

    fn of(&self, source: Source) -> &[Arc<Chunk>] {
        self.sources.get(&source).map_or(&[], Vec::as_slice)
    }

    pub(super) fn last(&self, source: Source) -> Option<Arc<Chunk>> {
        self.of(source).last().cloned()
    }

    /// Offset up to which a source is archived.
    pub(super) fn archived(&self, source: Source) -> i64 {
        self.of(source).last().map_or(0, |chunk| chunk.span.next)
    }

    /// The end of the last gap of each source that has one. From there on the archive has every record.
    pub(super) fn gap_ends(&self) -> BTreeMap<Source, i64> {
        let spans = self.chunks.iter().map(|chunk| &chunk.span);
        spans.filter(|span| span.start > span.from).map(|span| (span.source(), span.start)).collect()
    }

    /// Offsets up to which the sources are archived, also those of deleted topics.
    pub(super) fn ends(&self) -> BTreeMap<Source, i64> {
        self.sources.keys().map(|source| (*source, self.archived(*source))).collect()
    }

    /// This partition in each archived topic of this name.
    pub(super) fn namesakes(&self, topic: &str, partition: i32) -> BTreeSet<Source> {
        let spans = self.sources.values().filter_map(|chunks| Some(&chunks.first()?.span));
        spans.filter(|span| span.topic == topic).map(|span| Source { partition, ..span.source() }).collect()
    }

    /// The chunk that covers an offset.
    pub(super) fn chunk_at(&self, source: Source, offset: i64) -> Option<Arc<Chunk>> {
        let chunks = self.of(source);
        chunks.get(chunks.partition_point(|chunk| chunk.span.next <= offset)).cloned()
    }

    /// The chunks that may have events of a tenant with times in `range`, oldest first.
    pub(super) fn chunks_of(&self, tenant: &Tenant, range: &Range<i64>) -> Vec<Arc<Chunk>> {
        let fits = |chunk: &&Arc<Chunk>| chunk.times.overlaps(range) && chunk.tenants.contains(tenant);
        self.chunks.iter().filter(fits).cloned().collect()
    }

    /// The restores that have not ended.
    pub(super) fn active_restores(&self, wall_ms: i64) -> Vec<Restore> {
        self.restores.iter().filter(|restore| restore.until_ms > wall_ms).cloned().collect()
    }
}
