//! The directory or bucket of an archive. Every call has a deadline, and no file is ever overwritten.

use super::ArchiveError;
use super::config::{ArchiveConfig, Credentials};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ClientOptions, ObjectStore, ObjectStoreExt, PutMode, RetryConfig};
use std::time::Duration;

/// Deadline of a call, with its retries.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Time after which a failed request to a bucket is not repeated. The callers try again later.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);

/// Files by their paths relative to the archive's location.
#[derive(Debug)]
pub(super) struct Objects {
    store: Box<dyn ObjectStore>,
    root: Path,
    /// The location as it was configured.
    pub(super) location: String,
}

impl Objects {
    /// Prepares the access. Contacts and creates nothing.
    pub(super) fn new(config: &ArchiveConfig) -> Result<Objects, String> {
        config.check()?;
        let invalid = |why: &dyn std::fmt::Display| format!("ingest.archive: {why}");
        let (store, root): (Box<dyn ObjectStore>, _) = match config.bucket() {
            Some((name, prefix)) => {
                let bucket = bucket(config, name)?.build().map_err(|why| invalid(&why))?;
                (Box::new(bucket), Path::parse(prefix))
            }
            None => {
                let directory = std::path::absolute(&config.location).map_err(|why| invalid(&why))?;
                // Syncs each file and the directories above it before a write returns.
                (Box::new(LocalFileSystem::new().with_fsync(true)), Path::from_absolute_path(directory))
            }
        };
        Ok(Objects { store, root: root.map_err(|why| invalid(&why))?, location: config.location.clone() })
    }

    fn path(&self, path: &str) -> Result<Path, ArchiveError> {
        // This refuses the segment `..`.
        Path::parse(format!("{}/{path}", self.root))
            .map_err(|_| ArchiveError::Damaged(format!("{path:?} is not a path in the archive")))
    }

    async fn call<T>(
        &self,
        verb: &str,
        path: &str,
        call: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T, ArchiveError> {
        let why = match tokio::time::timeout(TIMEOUT, call).await {
            Ok(Ok(done)) => return Ok(done),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("no response within {TIMEOUT:?}"),
        };
        Err(ArchiveError::Unavailable(format!(
            "cannot {verb} {path} in the archive {}: {why}",
            self.location
        )))
    }

    /// Writes a file atomically and durably. Returns false, and changes nothing, if it exists.
    pub(super) async fn create(&self, path: &str, content: Bytes) -> Result<bool, ArchiveError> {
        let whole = self.path(path)?;
        let put = async {
            match self.store.put_opts(&whole, content.into(), PutMode::Create.into()).await {
                Ok(_) => Ok(true),
                Err(object_store::Error::AlreadyExists { .. }) => Ok(false),
                Err(error) => Err(error),
            }
        };
        self.call("write", path, put).await
    }

    /// Reads a file of at most `max_bytes`; `None` if it does not exist.
    pub(super) async fn read(&self, path: &str, max_bytes: u64) -> Result<Option<Bytes>, ArchiveError> {
        let whole = self.path(path)?;
        let get = async {
            match self.store.get(&whole).await {
                Ok(found) if found.meta.size > max_bytes => Ok(Err(found.meta.size)),
                Ok(found) => found.bytes().await.map(|content| Ok(Some(content))),
                Err(object_store::Error::NotFound { .. }) => Ok(Ok(None)),
                Err(error) => Err(error),
            }
        };
        let too_large =
            |size| ArchiveError::Damaged(format!("{path} has {size} bytes, more than {max_bytes}"));
        self.call("read", path, get).await?.map_err(too_large)
    }

    /// Deletes a file, if it exists.
    pub(super) async fn delete(&self, path: &str) -> Result<(), ArchiveError> {
        let whole = self.path(path)?;
        let delete = async {
            match self.store.delete(&whole).await {
                Err(object_store::Error::NotFound { .. }) => Ok(()),
                other => other,
            }
        };
        self.call("delete", path, delete).await
    }

    /// Names of at most `limit` files in a directory.
    pub(super) async fn names(&self, directory: &str, limit: usize) -> Result<Vec<String>, ArchiveError> {
        let listed = self.store.list(Some(&self.path(directory)?)).take(limit).try_collect::<Vec<_>>();
        let listed = self.call("list", directory, listed).await?;
        Ok(listed.iter().filter_map(|file| file.location.filename().map(str::to_owned)).collect())
    }
}

/// The client of a bucket. Without a key it would ask the cloud's metadata service for one, so that needs
/// [`Credentials::Instance`].
fn bucket(config: &ArchiveConfig, name: &str) -> Result<AmazonS3Builder, String> {
    use AmazonS3ConfigKey::{AccessKeyId, SecretAccessKey, Token};
    let mut builder = AmazonS3Builder::new();
    let [id, secret, token] = match config.credentials {
        Credentials::Keys => [config.access_key_id.clone(), config.secret_access_key.clone(), None],
        Credentials::Environment => {
            let environment = AmazonS3Builder::from_env();
            if let Some(region) = environment.get_config_value(&AmazonS3ConfigKey::Region) {
                builder = builder.with_region(region);
            }
            [AccessKeyId, SecretAccessKey, Token].map(|key| environment.get_config_value(&key))
        }
        Credentials::Instance => {
            builder = AmazonS3Builder::from_env();
            [None, None, None]
        }
    };
    if config.credentials != Credentials::Instance && (id.is_none() || secret.is_none()) {
        return Err("ingest.archive: AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY must both be set".into());
    }
    let settings = [
        (AccessKeyId, id),
        (SecretAccessKey, secret),
        (Token, token),
        (AmazonS3ConfigKey::Region, config.region.clone()),
        (AmazonS3ConfigKey::S3Endpoint, config.endpoint.clone()),
    ];
    for (key, value) in settings {
        if let Some(value) = value {
            builder = builder.with_config(key, value);
        }
    }
    let is_plain = config.endpoint.as_ref().is_some_and(|url| url.starts_with("http://"));
    Ok(builder
        .with_bucket_name(name)
        .with_client_options(ClientOptions::new().with_allow_http(is_plain).with_timeout(TIMEOUT))
        .with_retry(RetryConfig { max_retries: 3, retry_timeout: RETRY_TIMEOUT, ..RetryConfig::default() }))
}
