//! The files of a backup.
//!
//! ```text
//!   manifest.json           topics, offsets, queues, quotas, users, roles, rules, settings; the files' SHA-256
//!   passwords.json          hashes of the users' passwords ([`super::passwords`])
//!   schemas.json            the schema registry ([`super::schemas`])
//!   topics/NAME/N.batches   records of partition N: Kafka record batches (version 2) as they were stored
//! ```
//!
//! The manifest is written last, under another name until it is on disk. So a directory with a manifest is a
//! complete backup. Batches without records are left out, so offsets may be missing between two batches and
//! at both ends of a file.

use super::access::AccessBackup;
pub use super::queues::{ProgressBackup, QueueBackup};
use super::schemas::SchemasBackup;
use super::settings::SettingBackup;
use crate::directory::{Directory, NewFile};
use crate::failure::{Cause, Failure};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::io::{self, BufReader, Read, Write};
use std::ops::Range;
use std::path::PathBuf;
use strandline_bucket::PartitionDir;
use strandline_client::{Quota, QuotaName, TopicPartition};
use strandline_record::{BatchHeader, HEADER_BYTES, RunName};

const FORMAT: &str = "strandline-backup";
/// Newest version of the format that this program reads; it writes this one.
const VERSION: u32 = 1;
const MANIFEST: &str = "manifest.json";
const BUFFER_BYTES: usize = 1 << 20;

/// Beginning of every manifest, whatever its version.
#[derive(Deserialize)]
struct Head {
    format: String,
    version: u32,
}

/// Contents of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    format: String,
    version: u32,
    /// Time at which the backup began, ms since the Unix epoch.
    pub created_ms: i64,
    /// Cluster from which it was taken.
    pub cluster_id: String,
    pub topics: Vec<TopicBackup>,
    pub groups: Vec<GroupBackup>,
    pub quotas: Vec<QuotaBackup>,
    /// Older releases neither write this field nor read it.
    #[serde(default)]
    pub access: AccessBackup,
    /// Older releases neither write this field nor read it.
    #[serde(default)]
    pub settings: Vec<SettingBackup>,
    /// Older releases neither write this field nor read it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schemas: Option<SchemasBackup>,
    /// Older releases neither write this field nor read it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub queues: Vec<QueueBackup>,
    /// Names of the kinds of state that a missing permission has left incomplete. Older releases neither write this
    /// field nor read it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lacking: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicBackup {
    pub name: String,
    /// How many replicas the topic should have, even if some are lost at the moment.
    pub replication_factor: i32,
    /// How many it would have got when the old cluster had enough nodes. Older releases do not know this
    /// field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub awaited_replicas: Option<u32>,
    /// Configuration that was set explicitly.
    pub configs: BTreeMap<String, String>,
    /// `retention.ms` and `retention.bytes` in force, whether set or the default of the nodes. Older releases
    /// did not write this field.
    #[serde(default)]
    pub retention: BTreeMap<String, String>,
    /// Ordered by number from 0.
    pub partitions: Vec<PartitionBackup>,
    /// Whether the records that the bucket has were left out. Older releases ignore this field, and restore only
    /// those in the files.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_bucket: bool,
    /// Id of a tiered topic, which names its directories in the bucket. Older releases did not write this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The name in the backup, while a restore uses another one.
    #[serde(skip)]
    pub renamed_from: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionBackup {
    /// Log start offset, or the end of the records that were left to the bucket.
    pub start: i64,
    /// Offset after the last record.
    pub end: i64,
    pub records: u64,
    /// Size of the file.
    pub bytes: u64,
    /// SHA-256 of the file, in hexadecimal digits.
    pub sha256: String,
    /// Reason why records are missing: the partition could not be read, or only up to `end`. Older releases do not know
    /// this field, and restore the records in the file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing: Option<String>,
    /// Offsets that could not be read, in order. Older releases know only `missing`, which is set too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gaps: Vec<Gap>,
    /// Set for a tiered partition. Older releases neither write this field nor read it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remote: Option<RemoteBackup>,
}

/// Offsets that are damaged, or that the bucket did not return.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    pub offsets: Range<i64>,
    pub why: String,
}

/// The part of a partition that the bucket had.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteBackup {
    /// Log start offset. The records from here to [`PartitionBackup::start`] are only in the bucket.
    pub start: i64,
    /// The offset after the last uploaded record.
    pub end: i64,
    /// Path of the newest directory of objects. Later ones may belong to another history.
    pub last_run: Option<String>,
}

impl PartitionBackup {
    /// The log start offset of both tiers.
    pub fn first_offset(&self) -> i64 {
        self.remote.as_ref().map_or(self.start, |remote| remote.start)
    }

    pub(crate) fn last_run(&self) -> Option<(PartitionDir, RunName)> {
        let path = self.remote.as_ref()?.last_run.as_ref()?;
        let dir = PartitionDir::of(path)?;
        Some((dir, dir.parse_run(path)?))
    }

    pub(crate) fn describe_gaps(&self) -> Option<String> {
        let span = |gap: &Gap| format!("{} to {}", gap.offsets.start, gap.offsets.end - 1);
        let spans: Vec<String> = self.gaps.iter().map(span).collect();
        Some(format!("the offsets {} are left out: {}", spans.join(", "), self.gaps.first()?.why))
    }

    /// Returns the gaps within the file from `log_start` on, for a restore that looks for them in the bucket.
    pub(crate) fn take_gaps(&mut self, log_start: i64) -> Vec<Range<i64>> {
        if self.missing == self.describe_gaps() {
            self.missing = None;
        }
        let gaps = std::mem::take(&mut self.gaps).into_iter().map(|gap| gap.offsets);
        gaps.filter(|it| it.start >= self.start)
            .map(|it| it.start.max(log_start).min(it.end)..it.end)
            .collect()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupBackup {
    pub group: String,
    pub offsets: Vec<OffsetBackup>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OffsetBackup {
    pub topic: String,
    pub partition: i32,
    pub offset: i64,
    pub metadata: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaBackup {
    pub user: Option<NameBackup>,
    pub client_id: Option<NameBackup>,
    pub limits: BTreeMap<String, u64>,
}

/// `"default"` or `{"named": "alice"}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NameBackup {
    Default,
    Named(String),
}

impl From<Quota> for QuotaBackup {
    fn from(quota: Quota) -> Self {
        let name = |name| match name {
            QuotaName::Default => NameBackup::Default,
            QuotaName::Named(name) => NameBackup::Named(name),
        };
        QuotaBackup { user: quota.user.map(name), client_id: quota.client_id.map(name), limits: quota.limits }
    }
}

impl From<QuotaBackup> for Quota {
    fn from(quota: QuotaBackup) -> Self {
        let name = |name| match name {
            NameBackup::Default => QuotaName::Default,
            NameBackup::Named(name) => QuotaName::Named(name),
        };
        Quota { user: quota.user.map(name), client_id: quota.client_id.map(name), limits: quota.limits }
    }
}

impl TopicBackup {
    /// Returns the name of the topic's files and objects.
    pub(crate) fn saved_name(&self) -> &str {
        self.renamed_from.as_deref().unwrap_or(&self.name)
    }

    /// Whether the backup has left records to the bucket. One of an older release lacks the log starts.
    pub fn needs_bucket(&self) -> bool {
        let first =
            |partition: &PartitionBackup| if self.id.is_some() { partition.first_offset() } else { 0 };
        self.in_bucket && self.partitions.iter().any(|partition| first(partition) < partition.start)
    }

    /// How many replicas the topic should have in a cluster with enough nodes.
    pub fn most_replicas(&self) -> i32 {
        self.replication_factor.max(self.awaited_replicas.unwrap_or(0) as i32)
    }
}

/// Creates the directory of a new backup. It may exist if it is empty.
pub(crate) fn create_directory(directory: &dyn Directory) -> Result<(), Failure> {
    if !directory.prepare()? {
        let message = format!("{} is not empty; nothing was backed up", directory.path().display());
        return Err(Failure::new(Cause::Usage, message).hint("name a new directory for each backup"));
    }
    Ok(())
}

/// Removes the files of a topic that is not in the backup after all.
pub(crate) fn remove_topic(directory: &dyn Directory, topic: &str) -> Result<(), Failure> {
    let name = format!("topics/{topic}");
    directory.remove(&name).map_err(|error| directory.failed("remove", &name, &error))
}

/// Returns the name of a partition's file.
fn batches_name(topic: &str, partition: usize) -> String {
    format!("topics/{topic}/{partition}.batches")
}

/// Whether a name from a manifest is that of a topic, and not a path that leads out of the directory.
fn is_topic_name(name: &str) -> bool {
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    !name.is_empty() && name != "." && name != ".." && name.chars().all(allowed)
}

impl Manifest {
    pub fn new(created_ms: i64, cluster_id: String) -> Manifest {
        Manifest {
            format: FORMAT.to_owned(),
            version: VERSION,
            created_ms,
            cluster_id,
            topics: Vec::new(),
            groups: Vec::new(),
            quotas: Vec::new(),
            access: AccessBackup::default(),
            settings: Vec::new(),
            schemas: None,
            queues: Vec::new(),
            lacking: Vec::new(),
        }
    }

    /// Partitions whose records are missing, with the reason.
    pub fn missing(&self) -> impl Iterator<Item = (TopicPartition, &str)> {
        self.topics.iter().flat_map(|topic| {
            let partitions = (0..).zip(&topic.partitions);
            partitions.filter_map(|(number, partition)| {
                Some((TopicPartition::new(topic.name.as_str(), number), partition.missing.as_deref()?))
            })
        })
    }

    /// Completes a backup, whose other files are on disk.
    pub(crate) async fn write(&self, directory: &dyn Directory) -> Result<(), Failure> {
        let sync = |name: &str| directory.sync(name).map_err(|error| directory.failed("sync", name, &error));
        for topic in &self.topics {
            sync(&format!("topics/{}", topic.name))?;
        }
        if !self.topics.is_empty() {
            sync("topics")?;
        }
        let mut text = serde_json::to_vec_pretty(self).expect("our own types serialise");
        text.push(b'\n');
        directory.write_atomically(MANIFEST, &text).await
    }

    /// Reads the manifest of a complete backup.
    pub fn read(directory: &dyn Directory) -> Result<Manifest, Failure> {
        let path = directory.path().join(MANIFEST);
        let text = directory.read(MANIFEST).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => no_manifest(directory),
            _ => Failure::file("read", &path, &error),
        })?;
        let damaged = |error: &dyn std::fmt::Display| {
            Failure::new(Cause::Other, format_args!("{} is damaged: {error}", path.display()))
        };
        let head: Head = serde_json::from_slice(&text).map_err(|error| damaged(&error))?;
        if head.format != FORMAT {
            return Err(damaged(&format_args!("its format is {:?}, not {FORMAT:?}", head.format)));
        }
        if head.version > VERSION {
            let message = format!(
                "the backup {} has format version {}, and this program reads versions up to {VERSION}",
                directory.path().display(),
                head.version
            );
            return Err(Failure::new(Cause::Other, message).hint("restore it with a newer program"));
        }
        let manifest: Manifest = serde_json::from_slice(&text).map_err(|error| damaged(&error))?;
        manifest.queues.iter().try_for_each(QueueBackup::check).map_err(|fault| damaged(&fault))?;
        match manifest.topics.iter().find(|topic| !is_topic_name(&topic.name)) {
            Some(topic) => Err(damaged(&format_args!("{:?} is not the name of a topic", topic.name))),
            None => Ok(manifest),
        }
    }
}

/// Explains why a path has no manifest.
fn no_manifest(directory: &dyn Directory) -> Failure {
    const WHICH_PATH: &str = "give the directory that `strandline cluster backup` has written";
    let path = directory.path().display();
    let names = match directory.list() {
        Ok(names) => names,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Failure::new(Cause::Other, format_args!("{path} does not exist")).hint(WHICH_PATH);
        }
        Err(error) => return Failure::file("read", directory.path(), &error).hint(WHICH_PATH),
    };
    if names.iter().any(|name| name == "topics" || name == "manifest.partial") {
        let message = format!("{path} has no {MANIFEST}: it is not a complete backup");
        return Failure::new(Cause::Other, message)
            .hint("a backup that was interrupted cannot be restored; use another one");
    }
    let failure = Failure::new(Cause::Other, format_args!("{path} is not a backup: it has no {MANIFEST}"));
    match names.iter().filter(|name| directory.open(&format!("{name}/{MANIFEST}")).is_ok()).max() {
        Some(name) => failure.hint(format!(
            "give one of the backups in it, such as {}",
            directory.path().join(name).display()
        )),
        None => failure.hint(WHICH_PATH),
    }
}

/// The file of one partition while it is written.
pub(crate) struct BatchWriter {
    path: PathBuf,
    file: Box<dyn NewFile>,
    digest: Sha256,
    bytes: u64,
    records: u64,
}

impl BatchWriter {
    /// Creates the file, or empties the one of an earlier attempt.
    pub fn create(directory: &dyn Directory, topic: &str, partition: usize) -> Result<BatchWriter, Failure> {
        let name = batches_name(topic, partition);
        let path = directory.path().join(&name);
        let file = directory.create(&name).map_err(|error| Failure::file("create", &path, &error))?;
        Ok(BatchWriter { path, file, digest: Sha256::new(), bytes: 0, records: 0 })
    }

    /// Appends whole batches with this number of records.
    pub fn append(&mut self, batches: &[u8], records: u64) -> Result<(), Failure> {
        self.file.write_all(batches).map_err(|error| Failure::file("write", &self.path, &error))?;
        self.digest.update(batches);
        self.bytes += batches.len() as u64;
        self.records += records;
        Ok(())
    }

    /// Waits until the file is on disk. `start` and `end` are the bounds of the partition's log.
    pub async fn finish(self, start: i64, end: i64) -> Result<PartitionBackup, Failure> {
        let BatchWriter { path, file, digest, bytes, records } = self;
        file.finish().await.map_err(|error| Failure::file("sync", &path, &error))?;
        Ok(PartitionBackup {
            start,
            end,
            records,
            bytes,
            sha256: hex(&digest.finalize()),
            ..Default::default()
        })
    }
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Reads the batches of one partition.
pub(crate) struct BatchReader {
    path: PathBuf,
    file: BufReader<Box<dyn Read>>,
    /// Bytes that have not been read yet.
    left: u64,
}

impl BatchReader {
    pub fn open(
        directory: &dyn Directory,
        topic: &str,
        partition: usize,
        about: &PartitionBackup,
    ) -> Result<BatchReader, Failure> {
        let name = batches_name(topic, partition);
        let path = directory.path().join(&name);
        let file = directory.open(&name).map_err(|error| Failure::file("open", &path, &error))?;
        Ok(BatchReader { path, file: BufReader::with_capacity(BUFFER_BYTES, file), left: about.bytes })
    }

    pub fn damaged(&self, why: impl std::fmt::Display) -> Failure {
        Failure::new(Cause::Other, format_args!("{} is damaged: {why}", self.path.display()))
            .hint("restore another backup, or leave this topic out with --topic")
    }

    /// Compares the whole file with the manifest.
    pub async fn verify(mut self, about: &PartitionBackup) -> Result<(), Failure> {
        let mut digest = Sha256::new();
        let mut buffer = vec![0; BUFFER_BYTES];
        let mut bytes = 0;
        loop {
            match self.file.read(&mut buffer) {
                Ok(0) => break,
                Ok(read) => {
                    digest.update(&buffer[..read]);
                    bytes += read as u64;
                    // Lets a signal end the command between two reads.
                    tokio::task::yield_now().await;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(Failure::file("read", &self.path, &error)),
            }
        }
        if bytes != about.bytes {
            return Err(self.damaged(format_args!("it has {bytes} bytes instead of {}", about.bytes)));
        }
        let found = hex(&digest.finalize());
        if found != about.sha256 {
            return Err(
                self.damaged(format_args!("its SHA-256 is {found}, the manifest says {}", about.sha256))
            );
        }
        Ok(())
    }

    /// Returns the next batch.
    pub fn next_batch(&mut self) -> Result<Option<(BatchHeader, Bytes)>, Failure> {
        if self.left == 0 {
            return Ok(None);
        }
        let mut batch = vec![0; HEADER_BYTES];
        self.file.read_exact(&mut batch).map_err(|error| self.damaged(error))?;
        let header = BatchHeader::parse(&batch).map_err(|error| self.damaged(error))?;
        let size = header.size_in_bytes();
        if size as u64 > self.left {
            return Err(self.damaged("its last batch is incomplete"));
        }
        batch.resize(size, 0);
        self.file.read_exact(&mut batch[HEADER_BYTES..]).map_err(|error| self.damaged(error))?;
        self.left -= size as u64;
        Ok(Some((header, batch.into())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryDirectory;
    use strandline_record::{BatchBuilder, Compression, Offset};

    fn batch(base: i64, records: i32) -> Bytes {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.set_base_offset(Offset(base));
        for _ in 0..records {
            builder.append(1, None, Some(b"value"), &[]);
        }
        builder.build()
    }

    fn manifest() -> Manifest {
        let limits = BTreeMap::from([("producer_byte_rate".to_owned(), 1000)]);
        let mut manifest = Manifest::new(1_700_000_000_000, "c".to_owned());
        manifest.quotas = vec![QuotaBackup {
            user: Some(NameBackup::Named("alice".to_owned())),
            client_id: Some(NameBackup::Default),
            limits,
        }];
        manifest
    }

    async fn backup(directory: &dyn Directory) -> PartitionBackup {
        let mut writer = BatchWriter::create(directory, "t", 0).unwrap();
        writer.append(&batch(0, 9), 9).unwrap();
        writer = BatchWriter::create(directory, "t", 0).unwrap();
        writer.append(&batch(10, 2), 2).unwrap();
        writer.append(&batch(15, 1), 1).unwrap();
        writer.finish(10, 20).await.unwrap()
    }

    #[tokio::test]
    async fn batches_are_read_as_they_were_written() {
        let directory = MemoryDirectory::default();
        let about = backup(&directory).await;
        assert_eq!((about.start, about.end, about.records), (10, 20, 3));
        let open = || BatchReader::open(&directory, "t", 0, &about).unwrap();
        open().verify(&about).await.unwrap();
        let mut reader = open();
        assert_eq!(reader.next_batch().unwrap().unwrap().1, batch(10, 2));
        assert_eq!(reader.next_batch().unwrap().unwrap().0.base_offset(), Offset(15));
        assert!(reader.next_batch().unwrap().is_none());
    }

    #[tokio::test]
    async fn a_changed_or_shortened_file_is_damaged() {
        let directory = MemoryDirectory::default();
        let about = backup(&directory).await;
        let name = batches_name("t", 0);
        let whole = directory.get(&name).unwrap();
        let verify = || BatchReader::open(&directory, "t", 0, &about).unwrap().verify(&about);
        let mut changed = whole.clone();
        changed[70] ^= 1;
        directory.put(&name, changed);
        assert!(verify().await.unwrap_err().message.contains("SHA-256"));
        directory.put(&name, &whole[..whole.len() - 1]);
        assert!(verify().await.unwrap_err().message.contains("bytes instead of"));
        let mut reader = BatchReader::open(&directory, "t", 0, &about).unwrap();
        reader.next_batch().unwrap();
        assert!(reader.next_batch().unwrap_err().message.contains("is damaged"));
    }

    #[tokio::test]
    async fn a_manifest_is_read_as_it_was_written() {
        let directory = MemoryDirectory::default();
        let missing = Manifest::read(&directory).unwrap_err();
        assert!(missing.message.contains("is not a backup"), "{missing:?}");
        manifest().write(&directory).await.unwrap();
        assert_eq!(Manifest::read(&directory).unwrap(), manifest());
        assert!(create_directory(&directory).unwrap_err().message.contains("not empty"));
    }

    #[test]
    fn a_newer_version_is_refused_before_the_rest_is_read() {
        let directory = MemoryDirectory::default();
        let text = r#"{"format": "strandline-backup", "version": 2, "topics": "elsewhere"}"#;
        directory.put(MANIFEST, text);
        let refused = Manifest::read(&directory).unwrap_err();
        assert!(refused.message.contains("has format version 2"), "{refused:?}");
        assert!(refused.message.contains("reads versions up to 1"), "{refused:?}");
    }

    #[test]
    fn a_topic_name_that_is_a_path_is_refused() {
        let directory = MemoryDirectory::default();
        let mut manifest = manifest();
        manifest.topics = vec![TopicBackup {
            in_bucket: false,
            id: None,
            renamed_from: None,
            name: "../t".to_owned(),
            replication_factor: 1,
            awaited_replicas: None,
            configs: BTreeMap::new(),
            retention: BTreeMap::new(),
            partitions: Vec::new(),
        }];
        directory.put(MANIFEST, serde_json::to_vec(&manifest).unwrap());
        let refused = Manifest::read(&directory).unwrap_err();
        assert!(refused.message.contains("not the name of a topic"), "{refused:?}");
    }
}
