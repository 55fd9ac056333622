//! The description of a chunk: consecutive records of one partition, in one file for each tenant.

use super::config::Format;
use crate::store::Source;
use crate::tenant::Tenant;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest, Sha256};
use std::fmt::Write;
use std::ops::Range;

/// Version of manifests, files and ledger entries.
pub(super) const VERSION: u32 = 1;
/// Longest escaped name of a tenant in a path. File systems allow 255 bytes.
const MAX_SEGMENT_BYTES: usize = 200;

/// The offsets that a chunk covers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    /// Name of the topic.
    pub topic: String,
    /// Id of the topic.
    #[serde(serialize_with = "write_id", deserialize_with = "read_id")]
    pub topic_id: [u8; 16],
    /// Partition number.
    pub partition: i32,
    /// First offset: 0, or `next` of the chunk before.
    pub from: i64,
    /// Offset after the last record.
    pub next: i64,
    /// Leader epoch of the last record.
    pub epoch: i32,
    /// First offset that the log still had. If it is after `from`, the records in between were deleted before they
    /// could be archived.
    pub start: i64,
}

fn write_id<S: Serializer>(id: &[u8; 16], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&format_args!("{:032x}", u128::from_be_bytes(*id)))
}

fn read_id<'de, D: Deserializer<'de>>(deserializer: D) -> Result<[u8; 16], D::Error> {
    let id = u128::from_str_radix(&String::deserialize(deserializer)?, 16);
    id.map(u128::to_be_bytes).map_err(serde::de::Error::custom)
}

impl Span {
    pub(super) fn source(&self) -> Source {
        Source { topic_id: self.topic_id, partition: self.partition }
    }

    /// Beginning of the names of the chunk's files.
    pub(super) fn stem(&self) -> String {
        format!("{}-{}-{:012}-", self.topic, self.partition, self.from)
    }
}

/// The times of some events, in milliseconds since the Unix epoch. Both ends are inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Times {
    /// Earliest time.
    pub first_ms: i64,
    /// Latest time.
    pub last_ms: i64,
}

impl Times {
    pub(super) fn of(times: impl IntoIterator<Item = i64>) -> Times {
        times.into_iter().fold(Times { first_ms: i64::MAX, last_ms: i64::MIN }, |all, ms| Times {
            first_ms: all.first_ms.min(ms),
            last_ms: all.last_ms.max(ms),
        })
    }

    pub(super) fn overlaps(self, range: &Range<i64>) -> bool {
        self.first_ms < range.end && range.start <= self.last_ms
    }
}

/// The file of one tenant in a chunk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileEntry {
    /// Owner of the events.
    pub tenant: Tenant,
    /// Path relative to the archive's location.
    pub path: String,
    /// Format.
    pub format: Format,
    /// Size in bytes.
    pub bytes: u64,
    /// SHA-256 of the content, in hexadecimal digits.
    pub sha256: String,
    /// Number of rows.
    pub records: usize,
    /// Times of the events.
    pub times: Times,
}

/// The file whose creation commits a chunk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Manifest {
    pub(super) version: u32,
    pub(super) span: Span,
    pub(super) archived_ms: i64,
    /// Latest arrival of a record, but no later than `archived_ms`.
    pub(super) newest_ms: i64,
    pub(super) files: Vec<FileEntry>,
}

/// The summary of a manifest, as the ledger has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chunk {
    /// Offsets of the records.
    pub span: Span,
    /// SHA-256 of the manifest, in hexadecimal digits.
    pub sha256: String,
    /// Time at which it was archived, in milliseconds since the Unix epoch.
    pub archived_ms: i64,
    /// Latest arrival of a record, but no later than `archived_ms`.
    pub newest_ms: i64,
    /// Times of the events.
    pub times: Times,
    /// Number of records.
    pub records: u64,
    /// Size of the files in bytes.
    pub bytes: u64,
    /// Tenants that have a file.
    pub tenants: Vec<Tenant>,
}

impl Manifest {
    /// Path of the manifest of the chunk that begins at `from`. There is one such path, so there is one such chunk.
    pub(super) fn path(source: Source, from: i64) -> String {
        format!("manifests/{source}/{from:012}.json")
    }

    pub(super) fn parse(content: &[u8]) -> Result<Manifest, String> {
        check_version(content)?;
        let manifest: Manifest = serde_json::from_slice(content).map_err(|why| why.to_string())?;
        match (0..manifest.span.next).contains(&manifest.span.from) && !manifest.files.is_empty() {
            true => Ok(manifest),
            false => Err("it describes no records".into()),
        }
    }

    pub(super) fn summary(&self, sha256: String) -> Chunk {
        let files = || self.files.iter();
        Chunk {
            span: self.span.clone(),
            sha256,
            archived_ms: self.archived_ms,
            newest_ms: self.newest_ms,
            times: Times::of(files().flat_map(|file| [file.times.first_ms, file.times.last_ms])),
            records: files().fold(0, |sum, file| sum.saturating_add(file.records as u64)),
            bytes: files().fold(0, |sum, file| sum.saturating_add(file.bytes)),
            tenants: files().map(|file| file.tenant.clone()).collect(),
        }
    }
}

/// Refuses a JSON object whose member `version` is that of a later release.
pub(super) fn check_version(content: &[u8]) -> Result<(), String> {
    #[derive(Deserialize)]
    struct Versioned {
        version: u32,
    }
    match serde_json::from_slice(content) {
        Ok(Versioned { version }) if version > VERSION => {
            Err(format!("it has version {version}, and this release reads up to {VERSION}; upgrade it"))
        }
        _ => Ok(()),
    }
}

/// SHA-256 in hexadecimal digits.
pub(super) fn checksum(content: &[u8]) -> String {
    Sha256::digest(content).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The directory of a tenant, percent-encoded as in Hive. A long name is cut and ends with its digest.
pub(super) fn directory_of(tenant: &Tenant) -> String {
    let mut name = String::new();
    for c in tenant.as_str().chars() {
        if name.len() > MAX_SEGMENT_BYTES {
            let _ = write!(name, "~{}", &checksum(tenant.as_str().as_bytes())[..16]);
            break;
        }
        if c.is_ascii_alphanumeric() || "-_.".contains(c) {
            name.push(c);
        } else {
            c.encode_utf8(&mut [0; 4]).bytes().for_each(|byte| _ = write!(name, "%{byte:02X}"));
        }
    }
    format!("tenant={name}")
}
