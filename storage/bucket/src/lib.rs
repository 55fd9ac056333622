//! The bucket of tiered storage: S3, Google Cloud Storage, Azure Blob Storage or a directory.
//!
//! [`Bucket`] is all that a node needs of a store, and [`Store`] implements it for the real ones.
//! [`PartitionDir`] names the objects, [`encode`] writes one, and its [`Header`] finds and verifies its
//! blocks. [`BucketLog`] reconstructs a partition's log from a listing, for use without the cluster's metadata.

mod bucket_log;
mod config;
mod names;
mod object;
mod store;
mod stored;

pub use bucket_log::{BucketLog, ObjectSpan, chain};
pub use config::{BucketConfig, Credentials};
pub use names::{Entry, ObjectName, PartitionDir, id_path, topic_path};
pub use object::{Block, Header, ObjectContents, ObjectDamage, TopicDescription, encode};
pub use store::Store;
pub use stored::{StoredObject, VerifiedRead};

use bytes::Bytes;
use futures::future::BoxFuture;
use std::collections::BTreeSet;
use std::ops::Range;

/// The future of a call to a [`Bucket`].
pub type BucketCall<'a, T> = BoxFuture<'a, Result<T, BucketError>>;

/// A store of objects. Paths are relative to its location, with `/` between their parts.
///
/// Every call ends by a deadline. A write that failed or was dropped may still take effect, also later.
pub trait Bucket: Send + Sync + std::fmt::Debug + 'static {
    /// Writes an object atomically and durably, and replaces one of that name.
    fn put<'a>(&'a self, path: &'a str, content: Bytes) -> BucketCall<'a, ()>;

    /// Reads a range that is not empty. The result is shorter if the object ends inside the range; if it ends
    /// before, the result is empty or an error.
    fn get_range<'a>(&'a self, path: &'a str, range: Range<u64>) -> BucketCall<'a, Bytes>;

    /// Lists the objects at any depth below the directory `prefix`, in any order. `a/1` does not include
    /// `a/10/x`; an empty prefix includes everything.
    fn list<'a>(&'a self, prefix: &'a str) -> BucketCall<'a, Vec<ListedObject>>;

    /// Deletes an object. Succeeds if it does not exist.
    fn delete<'a>(&'a self, path: &'a str) -> BucketCall<'a, ()>;

    /// Returns the names of the directories directly in `prefix`. Some may be empty.
    fn directories<'a>(&'a self, prefix: &'a str) -> BucketCall<'a, BTreeSet<String>> {
        Box::pin(async move {
            let name = |object: &ListedObject| {
                let rest = object.path.strip_prefix(prefix)?.trim_start_matches('/');
                Some(rest.split_once('/')?.0.to_owned())
            };
            Ok(self.list(prefix).await?.iter().filter_map(name).collect())
        })
    }
}

/// An object in a listing.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListedObject {
    /// Its whole path, as for [`Bucket::get_range`].
    pub path: String,
    /// Its size.
    pub bytes: u64,
}

/// Failure of a call to a bucket. Every call may be repeated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BucketError {
    /// No object has this path.
    #[error("{0} does not exist in the bucket")]
    NotFound(String),
    /// The store did not respond, or refused the call.
    #[error("{0}")]
    Unavailable(String),
    /// The store returned something other than what was written.
    #[error("{0}")]
    Damaged(String),
}

/// Sizes at which a leader ends blocks, objects and runs. Readers accept any.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UploadSizes {
    /// Bytes of batches in an object, unless one batch is larger.
    pub object_bytes: usize,
    /// Bytes of a block, unless one batch is larger.
    pub block_bytes: usize,
    /// Objects of a run. One page of a listing has 1 000.
    pub run_objects: u32,
}

impl Default for UploadSizes {
    fn default() -> Self {
        UploadSizes { object_bytes: 16 << 20, block_bytes: 1 << 20, run_objects: 500 }
    }
}
