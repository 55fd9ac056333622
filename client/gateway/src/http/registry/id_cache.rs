//! Caches the responses of the node in this process to requests for a schema by its id. Consumers that start together
//! all send the same ones, and a call to the node costs several times as much as the rest of a request.
//!
//! Schemas, users and access rules are all in the node's metadata, so a response is valid while the metadata index does
//! not change. Only responses that the node gives without asking a majority may be cached.
//!
//! For an alias with its own versions, a lagging node can repeat an outdated response.

use super::documents::Audience;
use crate::http::access::Fingerprint;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// Longest time for which a response is cached: a login can expire, and another node may have responded.
const KEPT_FOR: Duration = Duration::from_secs(1);
/// Memory for responses. Beyond it, new ones are not cached.
const BYTES_MAX: usize = 4 << 20;

/// Everything that a response depends on, except the metadata.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CacheKey {
    /// The fingerprint of the caller, the path and the query.
    pub request: Fingerprint,
    pub audience: Audience,
}

/// Bodies of recent responses.
#[derive(Debug, Default)]
pub(crate) struct SchemaIdCache(Mutex<Option<CachedBodies>>);

#[derive(Debug)]
struct CachedBodies {
    /// Index of the node's metadata before it was asked.
    index: u64,
    since: Instant,
    bytes: usize,
    bodies: BTreeMap<CacheKey, String>,
}

impl CachedBodies {
    fn hold_at(&self, index: u64) -> bool {
        self.index == index && self.since.elapsed() < KEPT_FOR
    }
}

impl SchemaIdCache {
    /// Returns the cached body of a request while the node's metadata is at `index`.
    pub(super) fn get(&self, index: u64, cache_key: &CacheKey) -> Option<String> {
        self.0.lock().as_ref().filter(|cached| cached.hold_at(index))?.bodies.get(cache_key).cloned()
    }

    /// Caches a body. `index` must have been read before the node was asked.
    pub(super) fn insert(&self, index: u64, cache_key: CacheKey, body: &str) {
        let mut slot = self.0.lock();
        slot.take_if(|cached| cached.index <= index && !cached.hold_at(index));
        let new = || CachedBodies { index, since: Instant::now(), bytes: 0, bodies: BTreeMap::new() };
        let cached = slot.get_or_insert_with(new);
        let bytes = cached.bytes + body.len() + size_of::<(CacheKey, String)>();
        if cached.index == index && bytes <= BYTES_MAX {
            cached.bytes = bytes;
            cached.bodies.insert(cache_key, body.to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cache_key(request: u8) -> CacheKey {
        CacheKey { request: [request; 32], audience: Audience::Tolerant }
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_is_repeated_until_the_metadata_changes_or_a_second_has_passed() {
        let cache = SchemaIdCache::default();
        cache.insert(7, cache_key(1), "first");
        assert_eq!(cache.get(7, &cache_key(1)).as_deref(), Some("first"));
        assert_eq!((cache.get(7, &cache_key(2)), cache.get(8, &cache_key(1))), (None, None));

        cache.insert(8, cache_key(2), "second");
        cache.insert(7, cache_key(1), "late");
        assert_eq!(cache.get(8, &cache_key(1)), None);
        assert_eq!(cache.get(8, &cache_key(2)).as_deref(), Some("second"));

        tokio::time::advance(KEPT_FOR).await;
        assert_eq!(cache.get(8, &cache_key(2)), None);
        cache.insert(8, cache_key(1), "again");
        assert_eq!(
            (cache.get(8, &cache_key(1)).as_deref(), cache.get(8, &cache_key(2))),
            (Some("again"), None)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_memory_of_responses_is_bounded() {
        let cache = SchemaIdCache::default();
        let body = "x".repeat(BYTES_MAX / 4);
        (0..10).for_each(|request| cache.insert(1, cache_key(request), &body));
        assert_eq!((0..10).filter_map(|request| cache.get(1, &cache_key(request))).count(), 3);
    }
}
