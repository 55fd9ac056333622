//! The real stores, through the crate `object_store`.

use crate::config::TIMEOUT;
use crate::{Bucket, BucketCall, BucketConfig, BucketError, Listed};
use bytes::Bytes;
use futures::{FutureExt, StreamExt};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode};
use std::collections::BTreeSet;
use std::error::Error;
use std::fmt;
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use tokio::runtime::{Builder, Runtime};

/// Objects in one listing: 30 TiB of a partition, in about 400 MiB of memory.
const LISTED_MAX: usize = 2_000_000;
/// Characters of a store's error that are kept.
const REASON_CHARS_MAX: usize = 600;

/// A directory, or a bucket in a cloud.
pub struct Store {
    client: Arc<dyn ObjectStore>,
    root: Path,
    /// Its purpose and location, for messages.
    name: String,
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl Store {
    /// Prepares the access for tiered storage. Contacts and creates nothing.
    pub fn open(config: &BucketConfig) -> Result<Store, String> {
        let (client, root) = config.client(true).map_err(|why| why.to_string())?;
        Ok(Store { client, root, name: format!("the bucket {}", config.location) })
    }

    /// The same for the ingest archive, whose empty directories stay.
    pub fn open_archive(config: &BucketConfig) -> Result<Store, String> {
        let (client, root) = config.client(false).map_err(|why| why.to_string())?;
        Ok(Store { client, root, name: format!("the archive {}", config.location) })
    }

    /// Writes an object atomically and durably. Returns false, and changes nothing, if it exists.
    pub async fn create(&self, path: &str, content: Bytes) -> Result<bool, BucketError> {
        let whole = self.path(path)?;
        let put = self.client.put_opts(&whole, content.into(), PutMode::Create.into()).map(|put| match put {
            Err(object_store::Error::AlreadyExists { .. }) => Ok(false),
            other => other.map(|_| true),
        });
        self.call("write", path, put).await
    }

    /// Reads a whole object of at most `max_bytes`; `None` if it does not exist.
    pub async fn read(&self, path: &str, max_bytes: u64) -> Result<Option<Bytes>, BucketError> {
        match self.call("read", path, self.client.get(&self.path(path)?).map(if_exists)).await? {
            Some(found) if found.meta.size > max_bytes => Err(BucketError::Damaged(format!(
                "{path} has {} bytes, more than {max_bytes}",
                found.meta.size
            ))),
            Some(found) => self.call("read", path, found.bytes()).await.map(Some),
            None => Ok(None),
        }
    }

    /// Like [`Bucket::list`], but stops after `limit` objects. Each page has its own deadline.
    pub async fn list_some(&self, prefix: &str, limit: usize) -> Result<Vec<Listed>, BucketError> {
        let mut objects = self.client.list(Some(&self.path(prefix)?)).take(limit);
        let mut listed = Vec::new();
        while let Some(object) = self.call("list", prefix, objects.next().map(Option::transpose)).await? {
            if let Some(parts) = object.location.prefix_match(&self.root) {
                listed.push(Listed { path: parts.collect::<Path>().into(), bytes: object.size });
            }
        }
        Ok(listed)
    }

    fn path(&self, path: &str) -> Result<Path, BucketError> {
        // This refuses the part `..`.
        Path::parse(format!("{}/{path}", self.root))
            .map_err(|_| BucketError::Damaged(format!("{path:?} is not a path in {}", self.name)))
    }

    async fn call<T>(
        &self,
        verb: &str,
        path: &str,
        call: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T, BucketError> {
        let why = match tokio::time::timeout(TIMEOUT, call).await {
            Ok(Ok(done)) => return Ok(done),
            Ok(Err(error)) => reason(&error),
            Err(_) => format!("no response within {TIMEOUT:?}"),
        };
        let path = if path.is_empty() { "the objects" } else { path };
        Err(BucketError::Unavailable(format!("cannot {verb} {path} in {}: {why}", self.name)))
    }
}

impl Bucket for Store {
    fn put<'a>(&'a self, path: &'a str, content: Bytes) -> BucketCall<'a, ()> {
        Box::pin(async move {
            let (client, whole) = (self.client.clone(), self.path(path)?);
            // Dropping the handle ends the task.
            let (task, handle) = async move { client.put(&whole, content.into()).await }.remote_handle();
            upload_threads()?.spawn(task);
            self.call("write", path, handle).await.map(drop)
        })
    }

    fn get_range<'a>(&'a self, path: &'a str, range: Range<u64>) -> BucketCall<'a, Bytes> {
        Box::pin(async move {
            let whole = self.path(path)?;
            let found = self.call("read", path, self.client.get_range(&whole, range).map(if_exists)).await?;
            found.ok_or_else(|| BucketError::NotFound(path.to_owned()))
        })
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BucketCall<'a, Vec<Listed>> {
        Box::pin(async move {
            let listed = self.list_some(prefix, LISTED_MAX + 1).await?;
            if listed.len() > LISTED_MAX {
                let why = format!("{prefix} in {} has more than {LISTED_MAX} objects", self.name);
                return Err(BucketError::Unavailable(why));
            }
            Ok(listed)
        })
    }

    fn delete<'a>(&'a self, path: &'a str) -> BucketCall<'a, ()> {
        Box::pin(async move {
            self.call("delete", path, self.client.delete(&self.path(path)?).map(if_exists)).await.map(drop)
        })
    }

    fn directories<'a>(&'a self, prefix: &'a str) -> BucketCall<'a, BTreeSet<String>> {
        Box::pin(async move {
            let whole = self.path(prefix)?;
            let listed = self.call("list", prefix, self.client.list_with_delimiter(Some(&whole))).await?;
            Ok(listed.common_prefixes.iter().filter_map(Path::filename).map(str::to_owned).collect())
        })
    }
}

/// Threads that start with the first upload. The signature of a request hashes the whole object in one poll,
/// which would keep a thread of the node from its clients for tens of milliseconds.
fn upload_threads() -> Result<&'static Runtime, BucketError> {
    static THREADS: OnceLock<Runtime> = OnceLock::new();
    if THREADS.get().is_none() {
        let built = Builder::new_multi_thread().worker_threads(1).thread_name("upload").enable_all().build();
        let built = built.map_err(|why| BucketError::Unavailable(format!("cannot start uploads: {why}")))?;
        THREADS.set(built).unwrap_or_else(Runtime::shutdown_background);
    }
    Ok(THREADS.wait())
}

/// Turns a missing object into `None`. A missing bucket has the same HTTP status, but stays an error.
fn if_exists<T>(result: object_store::Result<T>) -> object_store::Result<Option<T>> {
    let lacks_bucket = |text: String| text.contains(">NoSuchBucket<") || text.contains(">ContainerNotFound<");
    match result {
        Err(object_store::Error::NotFound { source, .. }) if !lacks_bucket(source.to_string()) => Ok(None),
        other => other.map(Some),
    }
}

/// The innermost cause, in one line. Of a store's response only code and message are kept, because the rest
/// may repeat the request with its session token.
fn reason(error: &(dyn Error + 'static)) -> String {
    let cause =
        std::iter::successors(Some(error), |&error| error.source()).last().unwrap_or(error).to_string();
    let element = |name: &str| cause.split_once(name)?.1.split('<').next();
    let text = match element("<Code>") {
        Some(code) => format!("{code}: {}", element("<Message>").unwrap_or_default()),
        None => cause,
    };
    text.chars().take(REASON_CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect()
}
