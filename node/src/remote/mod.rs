//! A node's access to the bucket of tiered storage.
//!
//! A read never waits: it returns records from the cache, or starts the load of what is missing and returns a
//! [`Miss`]. A cold read misses three times: the listing of a run, the header of an object, and a block.
//!
//! Blocks have checksums of their own, because that of a batch covers neither offset nor epoch. A missing, damaged or
//! unreachable object is a retriable storage error: `OFFSET_OUT_OF_RANGE` would reset the consumer. The cache is in
//! memory, because writes to a cache on the disk would delay the journal's syncs.

mod cache;
mod metered;
mod objects;
mod read_ahead;
mod records;
#[cfg(test)]
mod tests;
mod times;

pub use cache::{LOAD_WAIT, Load, Miss, until_loaded};
pub use metered::{OPERATIONS, RemoteMeters};
pub use objects::RemotePart;
pub use records::RemoteRead;

use crate::config::NodeConfig;
use crate::env::throttle::Throttle;
use bytes::Bytes;
use cache::Cache;
use metered::MeteredBucket;
use objects::{Listing, RequestLimits};
use std::sync::Arc;
use strandline_bucket::{Bucket, BucketError, Header, PartitionDir, UploadSizes, id_path};
use strandline_metadata::Image;
use strandline_record::{Offset, RunName, TierId, TopicPartition};
use tokio_util::sync::CancellationToken;

/// The bucket, and the cache of what was read from it.
pub struct Remote {
    pub sizes: UploadSizes,
    pub meters: Arc<RemoteMeters>,
    bucket: Option<Arc<dyn Bucket>>,
    /// Each kind has its own part of the memory, so that blocks never displace what leads a reader to them.
    listings: Arc<Cache<Arc<Listing>>>,
    headers: Arc<Cache<Arc<Header>>>,
    blocks: Arc<Cache<Bytes>>,
    sequential_reads: read_ahead::SequentialReads,
    limits: Arc<RequestLimits>,
}

/// Names a listing, a header or a block by its run, its first offset and its end. A listing has no offsets.
type Key = (PartitionDir, RunName, Offset, Offset);

impl Remote {
    pub fn new(
        config: &NodeConfig,
        bucket: Option<Arc<dyn Bucket>>,
        sizes: UploadSizes,
        stopping: &CancellationToken,
    ) -> Self {
        let meters = Arc::<RemoteMeters>::default();
        let sixteenth = config.remote_log_cache_bytes / 16;
        let rate = Throttle::new(config.remote_log_fetch_bytes_per_second.unwrap_or(0));
        Remote {
            sizes,
            bucket: bucket
                .map(|bucket| Arc::new(MeteredBucket { bucket, meters: meters.clone() }) as Arc<dyn Bucket>),
            listings: Cache::new(sixteenth, &meters, stopping),
            headers: Cache::new(sixteenth, &meters, stopping),
            blocks: Cache::new(14 * sixteenth, &meters, stopping),
            sequential_reads: read_ahead::SequentialReads::default(),
            limits: Arc::new(RequestLimits::new(rate)),
            meters,
        }
    }

    /// Returns the bucket, whose calls are counted.
    pub fn bucket(&self) -> Result<&Arc<dyn Bucket>, String> {
        let missing = || "this node has no bucket; set remote.log.location and restart it".to_owned();
        self.bucket.as_ref().ok_or_else(missing)
    }

    /// Checks with one request that this node reaches the bucket on which the cluster has agreed.
    pub async fn verify_id(&self, image: &Image) -> Result<(), String> {
        let bucket = self.bucket()?;
        let Some((cluster, id)) = image.cluster_id.zip(image.tiers.bucket) else {
            return Err("the cluster has not agreed on its bucket yet".to_owned());
        };
        let path = id_path(cluster, id);
        let expected = id.to_string();
        match bucket.get_range(&path, 0..expected.len() as u64).await {
            Ok(content) if content == expected => Ok(()),
            Ok(_) => Err(format!("{path} in the bucket is damaged: it should contain {expected}")),
            Err(BucketError::NotFound(_)) => Err(format!(
                "the bucket lacks {path}, so it is not this cluster's; check remote.log.location, and \
                 that a shared directory is mounted"
            )),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Returns the directory of a partition that `image` has.
    pub fn dir(&self, image: &Image, tp: TopicPartition, tier: TierId) -> PartitionDir {
        PartitionDir { cluster: image.cluster_id.unwrap_or_default(), tp, tier }
    }

    /// Drops the listing and the headers of a run in which an object may have been replaced.
    pub fn forget(&self, dir: PartitionDir, run: RunName) {
        let keys = (dir, run, Offset::ZERO, Offset::ZERO)..(dir, run, Offset(i64::MAX), Offset::ZERO);
        self.listings.forget_all(keys.clone());
        self.headers.forget_all(keys);
    }

    /// Memory of the cache that is used, or reserved for loads.
    pub fn cache_bytes(&self) -> u64 {
        self.listings.bytes() + self.headers.bytes() + self.blocks.bytes()
    }
}
