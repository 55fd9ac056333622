//! The files of an archive: commits chunks, reads them with their checksums, and removes those of failed attempts.
//!
//! ```text
//!  archive.json                                  the id of this archive
//!  pending/ATTEMPT.json                          1. a copy of the manifest, so that leftovers can be found
//!  tenant=NAME/date=DAY/ATTEMPT-N.jsonl.gz       2. the rows, written and read back
//!  manifests/TOPIC_ID-PARTITION/FROM.json        3. the commit: only one attempt can create it
//!  erased/SHA256                                 stands for the file with this checksum, whose tenant was erased
//! ```
//!
//! Invariants: the files of a manifest are durable before it exists. A chunk begins where the one before ends, so
//! the manifests of a partition have neither gap nor overlap. A file is deleted only if its attempt can no longer commit,
//! or after its entry in `erased` exists.
//!
//! `NAME` is the percent-encoded name of the tenant. After 200 bytes it is cut off and completed with a digest. `DAY`
//! is the day on which the file's first record arrived. A manifest has the offsets of its chunk, and the size and
//! SHA-256 of each file. Files are verified when they are written and before the log drops their records, but not
//! when a store drops details.

use super::ArchiveError::{self, Damaged, Unavailable};
use super::codec::{self, MAX_FILE_BYTES};
use super::config::{ArchiveConfig, Format};
use super::manifest::{
    Chunk, FileEntry, Manifest, Span, Times, VERSION, check_version, checksum, directory_of,
};
use super::row::Row;
use super::worker::run_on_thread;
use crate::normalise::format_time;
use crate::store::Source;
use crate::tenant::Tenant;
use bytes::Bytes;
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use strandline_bucket::{Bucket, Store};
use strandline_client::ConsumerRecord;

const MARKER: &str = "archive.json";
const PENDING: &str = "pending";
const ERASED: &str = "erased";
const MAX_MANIFEST_BYTES: u64 = 8 << 20;
/// Number of attempts that one sweep looks at.
const MAX_SWEPT: usize = 100;
/// Number of files that are written at once.
const CONCURRENT_FILES: usize = 8;

#[derive(Serialize, Deserialize)]
struct Marker {
    version: u32,
    id: String,
}

/// A chunk that is encoded but not yet written.
pub(super) struct Attempt {
    name: String,
    manifest: Manifest,
    /// Content of each file of the manifest.
    contents: Vec<Bytes>,
}

impl Attempt {
    /// Encodes rows, and checks that the result decodes to the same. `nonce` is random. This computes for long.
    pub(super) fn new(
        span: Span,
        rows: Vec<Row>,
        format: Format,
        wall_ms: i64,
        nonce: u64,
    ) -> Result<Attempt, ArchiveError> {
        let name = format!("{}{nonce:016x}", span.stem());
        let newest_ms = Times::of(rows.iter().map(|row| row.event.received_ms)).last_ms.min(wall_ms);
        let mut by_tenant: BTreeMap<Tenant, Vec<Row>> = BTreeMap::new();
        for row in rows {
            by_tenant.entry(row.event.tenant.clone()).or_default().push(row);
        }
        let mut files = Vec::new();
        let mut contents = Vec::new();
        // The number keeps apart the files of tenants whose names a file system takes for the same.
        for (number, (tenant, rows)) in by_tenant.into_iter().enumerate() {
            let failed = |why: String| Unavailable(format!("cannot encode the chunk {name}: {why}"));
            let content = codec::encode(format, &rows).map_err(failed)?;
            if codec::decode(format, content.clone(), rows.len()).map_err(failed)? != rows {
                return Err(failed("its rows change when they are read back".into()));
            }
            let arrival = format_time(rows[0].event.received_ms);
            let day = arrival.split('T').next().unwrap_or_default();
            files.push(FileEntry {
                path: format!("{}/date={day}/{name}-{number}.{}", directory_of(&tenant), format.extension()),
                tenant,
                format,
                bytes: content.len() as u64,
                sha256: checksum(&content),
                records: rows.len(),
                times: Times::of(rows.iter().map(|row| row.event.time_ms)),
            });
            contents.push(content);
        }
        let manifest = Manifest { version: VERSION, span, archived_ms: wall_ms, newest_ms, files };
        Ok(Attempt { name, manifest, contents })
    }
}

/// The files of one archive.
#[derive(Debug)]
pub(super) struct Files {
    objects: Store,
    location: String,
    /// Format of new files.
    pub(super) format: Format,
}

impl Files {
    pub(super) fn new(config: &ArchiveConfig) -> Result<Files, String> {
        config.check()?;
        let objects =
            Store::open_archive(&config.bucket()).map_err(|why| format!("ingest.archive: {why}"))?;
        Ok(Files { objects, location: config.location.clone(), format: config.format })
    }

    pub(super) fn location(&self) -> &str {
        &self.location
    }

    /// The id of the archive; `None` if there is no archive at the location.
    pub(super) async fn id(&self) -> Result<Option<String>, ArchiveError> {
        let Some(content) = self.objects.read(MARKER, MAX_MANIFEST_BYTES).await? else { return Ok(None) };
        let marker = check_version(&content)
            .and_then(|()| serde_json::from_slice::<Marker>(&content).map_err(|why| why.to_string()));
        marker.map(|marker| Some(marker.id)).map_err(|why| Damaged(format!("{MARKER}: {why}")))
    }

    /// Creates the archive with the id `proposed`, unless it exists. Returns its id.
    pub(super) async fn initialise(&self, proposed: String) -> Result<String, ArchiveError> {
        self.objects.create(MARKER, json(&Marker { version: VERSION, id: proposed })).await?;
        let id =
            self.id().await?.ok_or_else(|| Damaged(format!("{MARKER} is missing after it was written")))?;
        if self.objects.create(MARKER, json(&Marker { version: VERSION, id: id.clone() })).await? {
            return Err(Unavailable(format!(
                "{} overwrites files despite If-None-Match; use a service that has conditional writes",
                self.location()
            )));
        }
        Ok(id)
    }

    /// Writes a chunk and commits it. Returns the chunk that begins at its offset: this one, or that of a gateway
    /// that was faster.
    pub(super) async fn commit(&self, attempt: &Attempt) -> Result<Chunk, ArchiveError> {
        if let Err(error) = self.write(attempt).await {
            // Nobody else commits this attempt. If this fails too, a sweep removes the files later.
            let _ = self.discard(&attempt.name, &attempt.manifest, &[]).await;
            return Err(error);
        }
        let (committed, sha256) = self.publish(attempt).await?;
        self.discard(&attempt.name, &attempt.manifest, &committed.files).await?;
        Ok(committed.summary(sha256))
    }

    /// Writes the files of an attempt, and reads them back.
    pub(super) async fn write(&self, attempt: &Attempt) -> Result<(), ArchiveError> {
        self.objects.create(&format!("{PENDING}/{}.json", attempt.name), json(&attempt.manifest)).await?;
        let files: Vec<_> = attempt.manifest.files.iter().zip(&attempt.contents).collect();
        for group in files.chunks(CONCURRENT_FILES) {
            let mut writes = Vec::new();
            for (file, content) in group {
                writes.push(async move {
                    self.objects.create(&file.path, Bytes::clone(content)).await?;
                    self.content(file).await.map(drop)
                });
            }
            // No write is still under way when the caller removes the files.
            join_all(writes).await.into_iter().collect::<Result<(), ArchiveError>>()?;
        }
        Ok(())
    }

    /// Creates the manifest unless it exists, and reads it back.
    pub(super) async fn publish(&self, attempt: &Attempt) -> Result<(Manifest, String), ArchiveError> {
        let span = &attempt.manifest.span;
        let path = Manifest::path(span.source(), span.from);
        self.objects.create(&path, json(&attempt.manifest)).await?;
        let found = self.find(span.source(), span.from).await?;
        found.ok_or_else(|| Damaged(format!("{path} is missing after it was written")))
    }

    /// Deletes the files of the attempt `name` except those in `kept`, then its entry in `pending`.
    async fn discard(&self, name: &str, attempt: &Manifest, kept: &[FileEntry]) -> Result<(), ArchiveError> {
        let is_kept = kept.iter().any(|file| file.path.contains(name));
        // The names are checked because a sweep has them from the archive.
        let own = format!("/{name}-");
        if !is_kept && name.starts_with(&attempt.span.stem()) {
            for file in &attempt.files {
                if file.path.contains(&own) {
                    self.objects.delete(&file.path).await?;
                }
            }
        }
        Ok(self.objects.delete(&format!("{PENDING}/{name}.json")).await?)
    }

    /// Removes the files that interrupted attempts have left, once another attempt has committed their chunk.
    pub(super) async fn sweep(&self) -> Result<(), ArchiveError> {
        for listed in self.objects.list_some(PENDING, MAX_SWEPT).await? {
            let file = listed.path.rsplit('/').next().unwrap_or_default();
            let Some(name) = file.strip_suffix(".json") else { continue };
            let content = self.objects.read(&format!("{PENDING}/{file}"), MAX_MANIFEST_BYTES).await?;
            let Some(Ok(attempt)) = content.as_deref().map(Manifest::parse) else { continue };
            if let Some((committed, _)) = self.find(attempt.span.source(), attempt.span.from).await? {
                self.discard(name, &attempt, &committed.files).await?;
            }
        }
        Ok(())
    }

    /// The manifest of the chunk that begins at `from`, and its checksum.
    pub(super) async fn find(
        &self,
        source: Source,
        from: i64,
    ) -> Result<Option<(Manifest, String)>, ArchiveError> {
        let path = Manifest::path(source, from);
        let Some(content) = self.objects.read(&path, MAX_MANIFEST_BYTES).await? else { return Ok(None) };
        let manifest = Manifest::parse(&content).map_err(|why| Damaged(format!("{path}: {why}")))?;
        if (manifest.span.source(), manifest.span.from) != (source, from) {
            return Err(Damaged(format!("{path} describes another chunk")));
        }
        Ok(Some((manifest, checksum(&content))))
    }

    /// The files of a chunk.
    pub(super) async fn entries(&self, chunk: &Chunk) -> Result<Vec<FileEntry>, ArchiveError> {
        let source = chunk.span.source();
        let from = chunk.span.from;
        let damaged = |why: &str| Err(Damaged(format!("{} {why}", Manifest::path(source, from))));
        match self.find(source, from).await? {
            Some((manifest, sha256)) if manifest.summary(sha256.clone()) == *chunk => Ok(manifest.files),
            Some(_) => damaged("differs from the ledger"),
            None => damaged("is missing"),
        }
    }

    /// Checks that files can be written and deleted. `nonce` is random.
    pub(super) async fn probe(&self, nonce: u64) -> Result<(), ArchiveError> {
        let path = format!("probe-{nonce:016x}");
        self.objects.create(&path, Bytes::new()).await?;
        Ok(self.objects.delete(&path).await?)
    }

    /// Deletes a file for good. Its chunk stays valid without its records.
    pub(super) async fn erase(&self, file: &FileEntry) -> Result<(), ArchiveError> {
        self.objects.create(&format!("{ERASED}/{}", file.sha256), Bytes::new()).await?;
        Ok(self.objects.delete(&file.path).await?)
    }

    pub(super) async fn is_erased(&self, file: &FileEntry) -> Result<bool, ArchiveError> {
        Ok(self.objects.read(&format!("{ERASED}/{}", file.sha256), 0).await?.is_some())
    }

    /// The content of a file; `None` if it was erased.
    async fn content(&self, file: &FileEntry) -> Result<Option<Bytes>, ArchiveError> {
        let path = file.path.clone();
        let sha256 = file.sha256.clone();
        let content = self.objects.read(&path, file.bytes.min(MAX_FILE_BYTES)).await?;
        if content.is_none() && self.is_erased(file).await? {
            return Ok(None);
        }
        let content = content.ok_or_else(|| Damaged(format!("{path} is missing")))?;
        run_on_thread(move || match checksum(&content) == sha256 {
            true => Ok(Some(content)),
            false => Err(Damaged(format!("{path} does not have the checksum of its manifest"))),
        })
        .await
    }

    /// Checks that the manifest and all files of a chunk are as they were written.
    pub(super) async fn verify(&self, chunk: &Chunk) -> Result<(), ArchiveError> {
        for file in self.entries(chunk).await? {
            self.content(&file).await?;
        }
        Ok(())
    }

    /// Reads the rows of a file and converts them with `convert`, off the runtime's workers.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        file: FileEntry,
        convert: impl FnOnce(Vec<Row>) -> Result<T, String> + Send + 'static,
    ) -> Result<T, ArchiveError> {
        let content = self.content(&file).await?;
        run_on_thread(move || {
            let rows =
                content.map_or(Ok(Vec::new()), |content| codec::decode(file.format, content, file.records));
            rows.and_then(convert).map_err(|why| Damaged(format!("{}: {why}", file.path)))
        })
        .await
    }

    /// The records of a chunk, by offset.
    pub(super) async fn records(&self, chunk: &Chunk) -> Result<Vec<ConsumerRecord>, ArchiveError> {
        let mut records: Vec<ConsumerRecord> = Vec::new();
        for file in self.entries(chunk).await? {
            let to_records = |rows: Vec<Row>| rows.iter().map(Row::to_record).collect::<Result<Vec<_>, _>>();
            records.extend(self.read(file, to_records).await?);
        }
        records.sort_by_key(|record| record.offset);
        let span = &chunk.span;
        let is_inside = |record: &ConsumerRecord| (span.from..span.next).contains(&record.offset);
        let has_erased = (records.len() as u64) < chunk.records;
        let has_end = has_erased || records.last().is_some_and(|last| last.offset + 1 == span.next);
        if !records.iter().all(is_inside) || !has_end {
            let path = Manifest::path(span.source(), span.from);
            return Err(Damaged(format!("the files of {path} do not have its offsets")));
        }
        Ok(records)
    }
}

fn json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("strings and numbers are JSON").into()
}
