//! Resolves an offset to its block, in these steps: run, listing, object, header.

use super::cache::{Cache, Loader, Priority, RETRY};
use super::{Key, Miss, Remote};
use crate::env::throttle::Throttle;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use strandline_bucket::{Block, BucketError, Entry, Header, ListedObject, ObjectName, PartitionDir, chain};
use strandline_limits::FairSemaphore;
use strandline_metadata::tier::{RemoteLog, Run};
use strandline_record::{Offset, TopicId};

/// Most requests for readers at the same time. Each takes a connection.
const REQUESTS_MAX: usize = 64;
/// Memory for the cache's own record of a listing or a header.
const ENTRY_BYTES: usize = 256;
/// Memory that is reserved for a header of unknown size.
const HEADER_BYTES: u64 = 1 << 10;

/// The records of one partition that only the bucket has, at one moment.
pub struct RemotePart<'a> {
    pub remote: &'a Remote,
    pub dir: PartitionDir,
    /// At least as new as `local_start`. Otherwise uploaded records would be taken for a gap.
    pub log: Arc<RemoteLog>,
    pub local_start: Offset,
}

/// The objects of a run with their sizes, in the order of their offsets.
pub(super) struct Listing {
    /// The run's end before it was listed.
    end: Offset,
    objects: Vec<(ObjectName, u64)>,
}

/// The limits for requests of readers. The requests that wait at a limit take turns by topic.
pub(super) struct RequestLimits {
    pub rate: Throttle,
    turn: FairSemaphore<TopicId>,
    requests: FairSemaphore<TopicId>,
}

impl RequestLimits {
    pub fn new(rate: Throttle) -> Self {
        RequestLimits { rate, turn: FairSemaphore::new(1), requests: FairSemaphore::new(REQUESTS_MAX) }
    }

    /// Charges `bytes` before the request, so that simultaneous ones cannot exceed the rate (KAFKA-19968).
    fn limit<V>(
        self: &Arc<Self>,
        topic: TopicId,
        bytes: u64,
        request: impl Future<Output = Result<(V, usize), BucketError>> + Send + 'static,
    ) -> Loader<V> {
        let limits = self.clone();
        Box::pin(async move {
            if bytes > 0 {
                let _turn = limits.turn.acquire(&topic).await;
                while let Some(pause) = limits.rate.pause() {
                    tokio::time::sleep(pause).await;
                }
                limits.rate.spend(bytes, 0);
            }
            let _permit = limits.requests.acquire(&topic).await;
            request.await.map(|(value, bytes)| (value, bytes as u64)).map_err(|error| error.to_string())
        })
    }
}

impl RemotePart<'_> {
    /// The first run that ends above `offset`.
    pub(super) fn run_from(&self, offset: Offset) -> Option<&Run> {
        self.log.runs.get(self.log.runs.partition_point(|run| run.end <= offset))
    }

    pub(super) fn key(&self, run: &Run, first: Offset, end: Offset) -> Key {
        (self.dir, run.name, first, end)
    }

    /// Returns name and size of the object that has an offset of the run.
    pub(super) fn object(
        &self,
        run: &Run,
        offset: Offset,
        priority: Priority,
    ) -> Result<(ObjectName, u64), Miss> {
        let cache = &self.remote.listings;
        let key = self.key(run, Offset::ZERO, Offset::ZERO);
        loop {
            let Listing { end, objects } = &*self.listing(run, priority)?;
            let found = objects.get(objects.partition_point(|(name, _)| name.end <= offset));
            if let Some(found) = found.filter(|(name, _)| name.base <= offset) {
                return Ok(*found);
            }
            if *end <= offset {
                // The run has grown.
                cache.forget(key, Duration::ZERO);
            } else if priority == Priority::Ahead || !cache.forget(key, RETRY) {
                let why = format!("the object with offset {offset} is missing in {}", self.dir.run(run.name));
                self.remote.meters.load_failed(self.key(run, offset, offset.plus(1)), &why);
                return Err(Miss::Failed(why));
            }
        }
    }

    fn listing(&self, run: &Run, priority: Priority) -> Result<Arc<Listing>, Miss> {
        let bucket = self.remote.bucket().map_err(Miss::Failed)?.clone();
        let dir = self.dir;
        let run = *run;
        let size = |objects: usize| ENTRY_BYTES + objects * size_of::<(ObjectName, u64)>();
        let list = async move {
            let agreed = |listed: &ListedObject| match dir.parse(&listed.path)? {
                Entry::Object(of, name) if of == run.name && name.base < run.end => {
                    Some((name, listed.bytes))
                }
                _ => None,
            };
            let listed = bucket.list(&dir.run(run.name)).await?;
            let objects = chain(listed.iter().filter_map(agreed).collect());
            let bytes = size(objects.len());
            Ok((Arc::new(Listing { end: run.end, objects }), bytes))
        };
        let key = self.key(&run, Offset::ZERO, Offset::ZERO);
        let bytes = size(run.objects as usize) as u64;
        self.use_once(&self.remote.listings, key, priority, bytes, list)
    }

    pub(super) fn header(
        &self,
        run: &Run,
        name: ObjectName,
        priority: Priority,
    ) -> Result<Arc<Header>, Miss> {
        let bucket = self.remote.bucket().map_err(Miss::Failed)?.clone();
        let dir = self.dir;
        let of = run.name;
        let read = async move {
            let header = Header::read(&*bucket, &dir.object(of, &name), &name).await?;
            let bytes = ENTRY_BYTES + size_of_val(&*header.blocks) + size_of_val(&*header.aborted);
            Ok((Arc::new(Header { epochs: Vec::new(), topic: Default::default(), ..header }), bytes))
        };
        self.use_once(&self.remote.headers, self.key(run, name.base, name.end), priority, HEADER_BYTES, read)
    }

    /// Returns a verified block, which the cache holds until it is released.
    pub(super) fn block(
        &self,
        run: &Run,
        name: ObjectName,
        block: Block,
        priority: Priority,
    ) -> Result<Bytes, Miss> {
        let bucket = self.remote.bucket().map_err(Miss::Failed)?.clone();
        let dir = self.dir;
        let of = run.name;
        let read = async move {
            let path = dir.object(of, &name);
            let bytes = bucket.get_range(&path, block.range()).await?;
            block.verify(&bytes).map_err(|damage| damage.at(&path))?;
            Ok((bytes, block.bytes as usize))
        };
        let bytes = block.bytes.into();
        let key = self.key(run, block.base, block.end);
        self.remote.blocks.get(key, priority, bytes, || self.remote.limits.limit(dir.tp.topic, bytes, read))
    }

    fn use_once<V: Clone + Send + 'static>(
        &self,
        cache: &Arc<Cache<V>>,
        key: Key,
        priority: Priority,
        bytes: u64,
        request: impl Future<Output = Result<(V, usize), BucketError>> + Send + 'static,
    ) -> Result<V, Miss> {
        let topic = self.dir.tp.topic;
        cache
            .get(key, priority, bytes, || self.remote.limits.limit(topic, 0, request))
            .inspect(|_| cache.release(key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remote::until_loaded;
    use strandline_record::{LeaderEpoch, PartitionId, RunName, TierId, TopicPartition};
    use tokio::time::{Instant, sleep};
    use tokio_util::sync::CancellationToken;
    use uuid::Uuid;

    const ROUND_TRIP: Duration = Duration::from_millis(100);

    fn key_of(topic: TopicId, offset: i64) -> Key {
        let tp = TopicPartition { topic, partition: PartitionId(0) };
        let dir = PartitionDir { cluster: Uuid::nil(), tp, tier: TierId(1) };
        let run = RunName { epoch: LeaderEpoch(0), number: 0, base: Offset::ZERO };
        (dir, run, Offset(offset), Offset(offset + 1))
    }

    /// Returns the time for one load of a topic that comes after 2 000 loads of another. Each value has one byte.
    async fn time_behind_a_flood(cache_bytes: u64) -> Duration {
        let cache = Cache::<()>::new(cache_bytes, &Arc::default(), &CancellationToken::new());
        let limits = Arc::new(RequestLimits::new(Throttle::new(0)));
        let get = |topic, offset| {
            let request = async {
                sleep(ROUND_TRIP).await;
                Ok(((), 1))
            };
            cache.get(key_of(topic, offset), Priority::Now, 1, || limits.limit(topic, 1, request))
        };
        let [busy, quiet] = [1, 2].map(|id| TopicId(Uuid::from_u128(id)));
        let flood = (0..2000).map(async |offset| {
            if until_loaded(|| get(busy, offset)).await.is_ok() {
                cache.release(key_of(busy, offset));
            }
        });
        let bystander = async {
            sleep(ROUND_TRIP / 2).await;
            let began = Instant::now();
            until_loaded(|| get(quiet, 0)).await.unwrap();
            began.elapsed()
        };
        let (_, took) = tokio::join!(futures::future::join_all(flood), bystander);
        took
    }

    #[tokio::test(start_paused = true)]
    async fn topics_take_turns_for_requests_to_the_bucket() {
        assert!(time_behind_a_flood(1 << 20).await <= 3 * ROUND_TRIP);
    }

    #[tokio::test(start_paused = true)]
    async fn topics_take_turns_for_space_in_the_cache() {
        assert!(time_behind_a_flood(8).await <= 4 * ROUND_TRIP);
    }
}
