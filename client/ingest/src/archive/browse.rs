//! Users' operations on an archive: listing its chunks and files, reading their events, checking, and restoring.

use super::ArchiveError::{self, NotFound, Refused};
use super::catalog::{Entry, Restore};
use super::manifest::{Chunk, FileEntry};
use super::retention::Period;
use super::row::Row;
use super::{Archive, Format};
use crate::normalise::EventId;
use crate::tenant::Tenant;
use bytes::Bytes;
use futures::future::BoxFuture;
use std::ops::Range;
use std::sync::Arc;

/// Number of manifests that one page of files reads.
const MAX_SCANNED: usize = 200;
/// Digits of a manifest's checksum that make the id of its files.
const ID_DIGITS: usize = 32;
const DAY_MS: i64 = 86_400_000;
/// Longest time for which a restore keeps events.
const MAX_KEEP: Period = Period::Finite(365 * DAY_MS);
/// Number of restores of a tenant that are in force or were requested within a day.
const MAX_TENANT_RESTORES: usize = 100;

/// A file of a tenant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedFile {
    /// Names the file among those of its tenant, and says nothing about other tenants.
    pub id: String,
    /// Its chunk.
    pub chunk: Arc<Chunk>,
    /// The file.
    pub entry: FileEntry,
}

/// Some files of a tenant, the last archived first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FilePage {
    /// The files.
    pub files: Vec<ListedFile>,
    /// The id after which the next page begins; `None` on the last page.
    pub next: Option<String>,
}

/// Size of the archive.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Size {
    pub(crate) files: usize,
    pub(crate) records: u64,
    pub(crate) bytes: u64,
}

fn id_of(chunk: &Chunk) -> &str {
    chunk.sha256.get(..ID_DIGITS).unwrap_or_default()
}

impl Archive {
    /// Time for which a restore keeps events unless it says otherwise.
    pub const DEFAULT_KEEP: Period = Period::Finite(7 * DAY_MS);

    /// All chunks, in the order in which they were archived. This needs no access to the files.
    ///
    /// # Errors
    /// If the ledger cannot be read.
    #[inline(never)]
    pub fn chunks(&self) -> BoxFuture<'_, Result<Vec<Arc<Chunk>>, ArchiveError>> {
        Box::pin(async move {
            self.ledger.sync().await?;
            Ok(self.ledger.with(|catalog| catalog.chunks.clone()))
        })
    }

    /// Checks that the location has the cluster's archive.
    ///
    /// # Errors
    /// If it has none or another one, or cannot be read.
    #[inline(never)]
    pub fn check(&self) -> BoxFuture<'_, Result<(), ArchiveError>> {
        Box::pin(async move {
            self.ledger.sync().await?;
            self.files().await.map(drop)
        })
    }

    /// Checks the manifest and the files of a chunk against their checksums.
    ///
    /// # Errors
    /// [`ArchiveError::Damaged`] for the first file that is missing or differs.
    #[inline(never)]
    pub fn verify<'a>(&'a self, chunk: &'a Chunk) -> BoxFuture<'a, Result<(), ArchiveError>> {
        Box::pin(async move { self.files().await?.verify(chunk).await })
    }

    /// Lists up to `limit` files of a tenant that have events with times in `range`, after the one with the id `after`.
    /// A page may have fewer files although it is not the last.
    ///
    /// # Errors
    /// If the ledger or a manifest cannot be read; [`ArchiveError::NotFound`] for an unknown `after`.
    #[inline(never)]
    pub fn list<'a>(
        &'a self,
        tenant: &'a Tenant,
        range: &'a Range<i64>,
        after: Option<&'a str>,
        limit: usize,
    ) -> BoxFuture<'a, Result<FilePage, ArchiveError>> {
        Box::pin(async move {
            self.ledger.sync().await?;
            let mut chunks = self.ledger.with(|catalog| catalog.chunks_of(tenant, &(i64::MIN..i64::MAX)));
            if let Some(after) = after {
                let at = chunks.iter().position(|chunk| id_of(chunk) == after);
                chunks.truncate(at.ok_or_else(|| NotFound(format!("there is no archived file {after:?}")))?);
            }
            chunks.retain(|chunk| chunk.times.overlaps(range));
            let mut page = FilePage::default();
            if chunks.is_empty() {
                return Ok(page);
            }
            let files = self.files().await?;
            let was_erased = self.removals().await?.of(tenant).iter().any(|removal| removal.is_erasure());
            for _ in 0..MAX_SCANNED {
                let Some(chunk) = chunks.pop() else { break };
                let id = id_of(&chunk).to_owned();
                page.next = (!chunks.is_empty()).then(|| id.clone());
                let entry = files.entries(&chunk).await?.into_iter().find(|file| file.tenant == *tenant);
                if let Some(entry) = entry.filter(|file| file.times.overlaps(range))
                    && !(was_erased && files.is_erased(&entry).await?)
                {
                    page.files.push(ListedFile { id, chunk, entry });
                }
                if page.files.len() >= limit {
                    break;
                }
            }
            Ok(page)
        })
    }

    /// The [events](super::ArchivedEvent) of a tenant's file with times in `range`, as JSON Lines.
    ///
    /// # Errors
    /// If the file cannot be read; [`ArchiveError::NotFound`] if the tenant has none with this id.
    #[inline(never)]
    pub fn events<'a>(
        &'a self,
        tenant: &'a Tenant,
        id: &'a str,
        range: Range<i64>,
    ) -> BoxFuture<'a, Result<Bytes, ArchiveError>> {
        Box::pin(async move {
            self.ledger.sync().await?;
            let unknown = || NotFound(format!("there is no archived file {id:?}"));
            let is_it = |chunk: &&Arc<Chunk>| id_of(chunk) == id && chunk.tenants.contains(tenant);
            let chunk =
                self.ledger.with(|catalog| catalog.chunks.iter().find(is_it).cloned()).ok_or_else(unknown)?;
            let files = self.files().await?;
            let entry = files.entries(&chunk).await?.into_iter().find(|file| file.tenant == *tenant);
            let removals = self.removals().await?;
            let source = chunk.span.source();
            let lines = move |mut rows: Vec<Row>| {
                rows.retain(|row| {
                    EventId::parse(&row.event.id)
                        .is_none_or(|id| !removals.cover(&row.event.tenant, &id, row.position(source)))
                });
                let mut lines = Vec::new();
                for row in rows.iter().filter(|row| range.contains(&row.event.time_ms)) {
                    serde_json::to_writer(&mut lines, &row.event).map_err(|why| why.to_string())?;
                    lines.push(b'\n');
                }
                Ok(Bytes::from(lines))
            };
            files.read(entry.ok_or_else(unknown)?, lines).await
        })
    }

    /// Makes every gateway bring back the events of a tenant with times from `from_ms` and before `to_ms`, and keep
    /// them for `keep`. Returns once the request is durable; the gateways follow.
    ///
    /// # Errors
    /// [`ArchiveError::NotFound`] if the tenant has no archived events; [`ArchiveError::Refused`] past a limit.
    #[inline(never)]
    pub fn restore(
        &self,
        tenant: Tenant,
        (from_ms, to_ms): (Option<i64>, Option<i64>),
        keep: Period,
    ) -> BoxFuture<'_, Result<Restore, ArchiveError>> {
        Box::pin(async move {
            let keep_ms = keep.ms().filter(|_| keep <= MAX_KEEP).ok_or_else(|| {
                Refused(format!(
                    "events can be restored for at most {MAX_KEEP}, not {keep}; change the retention"
                ))
            })?;
            let wall_ms = self.client.now_ms();
            self.ledger.sync().await?;
            self.ledger.with(|catalog| {
                let counts = |restore: &&Restore| {
                    restore.tenant == tenant && (restore.until_ms > wall_ms || restore.requested_ms > wall_ms - DAY_MS)
                };
                if !catalog.tenants.contains(&tenant) {
                    Err(NotFound(format!("the tenant '{tenant}' has no archived events")))
                } else if catalog.restores.iter().filter(counts).count() >= MAX_TENANT_RESTORES {
                    Err(Refused(format!(
                        "the tenant '{tenant}' has {MAX_TENANT_RESTORES} restores that are in force or less than a day \
                         old; wait until one ends"
                    )))
                } else {
                    Ok(())
                }
            })?;
            let id = format!("{:016x}", self.nonce());
            let restore =
                Restore { id, tenant, from_ms, to_ms, requested_ms: wall_ms, until_ms: wall_ms + keep_ms };
            self.ledger.append(Entry::Restore(restore.clone())).await?;
            Ok(restore)
        })
    }

    /// The restores that are in force, of all tenants.
    ///
    /// # Errors
    /// If the ledger cannot be read.
    #[inline(never)]
    pub fn restores(&self) -> BoxFuture<'_, Result<Vec<Restore>, ArchiveError>> {
        Box::pin(async move {
            self.ledger.sync().await?;
            Ok(self.ledger.with(|catalog| catalog.active_restores(self.client.now_ms())))
        })
    }

    /// Location and format, if this gateway has an archive.
    pub(crate) fn location_and_format(&self) -> Option<(&str, Format)> {
        self.files.as_ref().map(|files| (files.location(), files.format))
    }

    /// The size, when the ledger was last read.
    pub(crate) fn size(&self) -> Size {
        self.ledger.with(|catalog| Size {
            files: catalog.files,
            records: catalog.records,
            bytes: catalog.bytes,
        })
    }
}
