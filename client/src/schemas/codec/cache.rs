//! The parsed schemas of a codec.

use super::{CodecError, ResolvedSchema};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use uuid::Uuid;

const MAX_ENTRIES: usize = 1_000;
const MAX_TEXT_BYTES: usize = 32 << 20;
/// Time after which the cluster is asked again, because permissions can be taken away and schemas removed.
pub(super) const LIFETIME: Duration = Duration::from_secs(60);
/// Time for which an unknown id stays unknown. Each question about one makes the node read Raft's index.
const UNKNOWN_LIFETIME: Duration = Duration::from_secs(1);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    Id(u32),
    Guid(Uuid),
    /// The subject tells the context of the id.
    InSubject(String, u32, Uuid),
}

type SchemaLookup = Result<ResolvedSchema, CodecError>;

struct Entry {
    response: SchemaLookup,
    text_bytes: usize,
    expires: Instant,
}

#[derive(Default)]
pub(super) struct Cache {
    entries: BTreeMap<Key, Entry>,
    text_bytes: usize,
}

impl Cache {
    pub fn get(&self, key: &Key, now: Instant) -> Option<SchemaLookup> {
        self.entries.get(key).filter(|entry| now < entry.expires).map(|entry| entry.response.clone())
    }

    /// Adds a response, after removing those that expire first until it fits. So unknown ids do not displace schemas.
    pub fn insert(&mut self, key: Key, response: SchemaLookup, text_bytes: usize, now: Instant) {
        self.remove(&key);
        while self.entries.len() >= MAX_ENTRIES || self.text_bytes + text_bytes > MAX_TEXT_BYTES {
            let first = self.entries.iter().min_by_key(|(_, entry)| entry.expires);
            let Some(first) = first.map(|(key, _)| key.clone()) else { break };
            self.remove(&first);
        }
        let lifetime =
            if matches!(response, Err(CodecError::UnknownSchema(_))) { UNKNOWN_LIFETIME } else { LIFETIME };
        self.text_bytes += text_bytes;
        self.entries.insert(key, Entry { response, text_bytes, expires: now + lifetime });
    }

    fn remove(&mut self, key: &Key) {
        self.text_bytes -= self.entries.remove(key).map_or(0, |entry| entry.text_bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_schema::{Schema, SchemaType};

    fn known(id: u32) -> SchemaLookup {
        let schema = Schema::parse(SchemaType::Avro, r#""long""#, &[]).unwrap();
        Ok(ResolvedSchema { id, guid: Uuid::nil(), in_default_context: true, schema })
    }

    fn unknown() -> SchemaLookup {
        Err(CodecError::UnknownSchema(String::new()))
    }

    #[test]
    fn an_unknown_id_is_forgotten_sooner_than_a_schema() {
        let mut cache = Cache::default();
        let now = Instant::now();
        cache.insert(Key::Id(1), known(1), 10, now);
        cache.insert(Key::Id(2), unknown(), 0, now);
        let held = |after| [1, 2].map(|id| cache.get(&Key::Id(id), now + after).is_some());
        assert_eq!(held(Duration::ZERO), [true, true]);
        assert_eq!(held(UNKNOWN_LIFETIME), [true, false]);
        assert_eq!(held(LIFETIME), [false, false]);
    }

    #[test]
    fn many_unknown_ids_neither_grow_the_cache_nor_displace_a_schema() {
        let mut cache = Cache::default();
        let now = Instant::now();
        cache.insert(Key::Id(1), known(1), 10, now);
        (2..MAX_ENTRIES as u32 + 50).for_each(|id| cache.insert(Key::Id(id), unknown(), 0, now));
        assert_eq!(cache.entries.len(), MAX_ENTRIES);
        assert!(matches!(cache.get(&Key::Id(1), now), Some(Ok(_))));
    }

    #[test]
    fn large_texts_displace_the_oldest_schemas() {
        let mut cache = Cache::default();
        let now = Instant::now();
        for id in [3, 1, 2, 2] {
            let later = now + Duration::from_secs(cache.entries.len() as u64);
            cache.insert(Key::Id(id), known(id), MAX_TEXT_BYTES / 2, later);
        }
        assert_eq!([1, 2, 3].map(|id| cache.get(&Key::Id(id), now).is_some()), [true, true, false]);
        assert_eq!(cache.text_bytes, MAX_TEXT_BYTES);
    }
}
