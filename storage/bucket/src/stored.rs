//! Reads that tell a damaged object from an outage, and from bytes that were corrupted in transit.

use crate::{Block, Bucket, BucketError, Header, ObjectName};
use bytes::Bytes;

/// Reads after which an object counts as damaged.
const READS_OF_DAMAGE: u32 = 3;

/// Result of a read that is verified. The outer error is an outage. The inner one says that the object is missing or
/// damaged.
pub type VerifiedRead<T> = Result<Result<T, BucketError>, BucketError>;

/// An object from a listing.
#[derive(Debug)]
pub struct StoredObject<'a> {
    /// The bucket that has listed it.
    pub bucket: &'a dyn Bucket,
    /// Its whole path.
    pub path: String,
    /// Its name.
    pub name: ObjectName,
    /// Its listed size.
    pub bytes: u64,
}

impl StoredObject<'_> {
    /// Reads and verifies the header.
    pub async fn header(&self) -> VerifiedRead<Header> {
        self.read(1, || Header::read(self.bucket, &self.path, &self.name)).await
    }

    /// Reads and verifies a block.
    pub async fn block(&self, block: &Block) -> VerifiedRead<Bytes> {
        let read = || async move {
            let bytes = self.bucket.get_range(&self.path, block.range()).await?;
            block.verify(&bytes).map(|()| bytes).map_err(|damage| damage.at(&self.path))
        };
        self.read(block.range().end, read).await
    }

    async fn read<T, F: Future<Output = Result<T, BucketError>>>(
        &self,
        end: u64,
        read: impl Fn() -> F,
    ) -> VerifiedRead<T> {
        // The error for a range beyond the end looks like an outage, so the listed size decides.
        if end > self.bytes {
            return Ok(Err(BucketError::Damaged(format!("{} in the bucket is cut off", self.path))));
        }
        let mut reads = 1;
        loop {
            match read().await {
                Err(error @ BucketError::Unavailable(_)) => return Err(error),
                Err(BucketError::Damaged(_)) if reads < READS_OF_DAMAGE => reads += 1,
                result => return Ok(result),
            }
        }
    }
}
