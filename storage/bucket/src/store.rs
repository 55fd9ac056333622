//! The real stores, through the crate `object_store`.

use crate::config::TIMEOUT;
use crate::{Bucket, BucketCall, BucketConfig, BucketError, ListedObject};
use bytes::Bytes;
use futures::{FutureExt, StreamExt};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode};
use std::collections::BTreeSet;
use std::error::Error;
use std::fmt;
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

/// Objects in one listing: 30 TiB of a partition, in about 400 MiB of memory.
const LISTED_MAX: usize = 2_000_000;
/// Characters of a store's error that are kept.
const REASON_CHARS_MAX: usize = 600;
/// Deadlines of the attempts at a read or at a page of a listing. A dead connection holds readers up only for the
/// first one, and a slow link succeeds in the last.
const READ_DEADLINES: [Duration; 3] = [Duration::from_secs(10), Duration::from_secs(20), TIMEOUT];

/// A directory, or a bucket in a cloud.
pub struct Store {
    client: Arc<dyn ObjectStore>,
    root: Path,
    /// Its purpose and location, for messages.
    name: String,
    /// The location, if it is a directory below which empty directories are removed.
    pruned: Option<String>,
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl Store {
    /// Prepares the access for tiered storage. Contacts and creates nothing.
    pub fn open(config: &BucketConfig) -> Result<Store, String> {
        let (client, root) = config.client().map_err(|why| why.to_string())?;
        let pruned = config.parts().is_none().then(|| config.location.clone());
        Ok(Store { client, root, name: format!("the bucket {}", config.location), pruned })
    }

    /// The same for the ingest archive, whose empty directories stay.
    pub fn open_archive(config: &BucketConfig) -> Result<Store, String> {
        let (client, root) = config.client().map_err(|why| why.to_string())?;
        Ok(Store { client, root, name: format!("the archive {}", config.location), pruned: None })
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
    pub async fn list_some(&self, prefix: &str, limit: usize) -> Result<Vec<ListedObject>, BucketError> {
        let whole = &self.path(prefix)?;
        let attempt = |deadline| async move {
            let mut objects = self.client.list(Some(whole)).take(limit);
            let mut listed = Vec::new();
            loop {
                let object = match timeout(deadline, objects.next()).await.ok()? {
                    Some(Ok(object)) => object,
                    Some(Err(error)) => return Some(Err(error)),
                    None => return Some(Ok(listed)),
                };
                if let Some(parts) = object.location.prefix_match(&self.root) {
                    listed.push(ListedObject { path: parts.collect::<Path>().into(), bytes: object.size });
                }
            }
        };
        self.repeat("list", prefix, attempt).await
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
        self.outcome(verb, path, timeout(TIMEOUT, call).await.ok())
    }

    /// Makes attempts until one ends within its deadline. A late one yields `None`.
    async fn repeat<T, F: Future<Output = Option<object_store::Result<T>>>>(
        &self,
        verb: &str,
        path: &str,
        attempt: impl Fn(Duration) -> F,
    ) -> Result<T, BucketError> {
        for deadline in READ_DEADLINES {
            if let Some(result) = attempt(deadline).await {
                return self.outcome(verb, path, Some(result));
            }
        }
        self.outcome(verb, path, None)
    }

    fn outcome<T>(
        &self,
        verb: &str,
        path: &str,
        result: Option<object_store::Result<T>>,
    ) -> Result<T, BucketError> {
        let why = match result {
            Some(Ok(done)) => return Ok(done),
            Some(Err(error)) => reason(&error),
            None => format!("no response within {TIMEOUT:?}"),
        };
        let path = if path.is_empty() { "the objects" } else { path };
        Err(BucketError::Unavailable(format!("cannot {verb} {path} in {}: {why}", self.name)))
    }
}

impl Bucket for Store {
    fn put<'a>(&'a self, path: &'a str, content: Bytes) -> BucketCall<'a, ()> {
        Box::pin(async move {
            let client = self.client.clone();
            let whole = self.path(path)?;
            // Dropping the handle ends the task.
            let (task, handle) = async move { client.put(&whole, content.into()).await }.remote_handle();
            upload_threads()?.spawn(task);
            self.call("write", path, handle).await.map(drop)
        })
    }

    fn get_range<'a>(&'a self, path: &'a str, range: Range<u64>) -> BucketCall<'a, Bytes> {
        Box::pin(async move {
            let whole = self.path(path)?;
            let attempt = |deadline| {
                timeout(deadline, self.client.get_range(&whole, range.clone()).map(if_exists)).map(Result::ok)
            };
            let found = self.repeat("read", path, attempt).await?;
            found.ok_or_else(|| BucketError::NotFound(path.to_owned()))
        })
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BucketCall<'a, Vec<ListedObject>> {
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
            let whole = self.path(path)?;
            let Some(location) = self.pruned.clone() else {
                return self.call("delete", path, self.client.delete(&whole).map(if_exists)).await.map(drop);
            };
            // A client removes empty directories up to its root, which must exist when the client is made.
            let below: Path = whole.prefix_match(&self.root).into_iter().flatten().collect();
            let delete = async move {
                let files = LocalFileSystem::new_with_prefix(location)?.with_fsync(true);
                if_exists(files.with_automatic_cleanup(true).delete(&below).await)
            };
            let (task, handle) = delete.remote_handle();
            upload_threads()?.spawn(task);
            self.call("delete", path, handle).await.map(drop)
        })
    }

    fn directories<'a>(&'a self, prefix: &'a str) -> BucketCall<'a, BTreeSet<String>> {
        Box::pin(async move {
            let whole = self.path(prefix)?;
            let attempt =
                |deadline| timeout(deadline, self.client.list_with_delimiter(Some(&whole))).map(Result::ok);
            let listed = self.repeat("list", prefix, attempt).await?;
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
pub(crate) fn reason(error: &(dyn Error + 'static)) -> String {
    let cause =
        std::iter::successors(Some(error), |&error| error.source()).last().unwrap_or(error).to_string();
    let element = |name: &str| cause.split_once(name)?.1.split('<').next();
    let text = match element("<Code>") {
        Some(code) => format!("{code}: {}", element("<Message>").unwrap_or_default()),
        None => cause,
    };
    text.chars().take(REASON_CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect()
}
