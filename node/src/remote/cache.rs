//! A bounded cache whose loads are shared, and outlive the request that started them.
//!
//! Space is reserved before a load, and the loads that wait for it take turns by topic. A loaded value is held until
//! its reader has used it: otherwise many readers would displace each other's values, and none would advance.

use super::{Key, RemoteMeters};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use strandline_limits::FairSemaphore;
use strandline_record::TopicId;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

/// Longest time for which a reader waits for loads, and a loaded value for its reader.
pub const LOAD_WAIT: Duration = Duration::from_secs(5);
/// Time for which a value that was partly used waits for the next read.
const LINGER: Duration = Duration::from_secs(1);
/// Time for which readers get the failure of a load, before it is repeated.
pub(super) const RETRY: Duration = Duration::from_millis(500);
/// Values and loads that nobody has asked for during this time are dropped.
const IDLE: Duration = Duration::from_secs(30);
/// Most values, failures and loads.
const ENTRIES_MAX: usize = 16 << 10;

/// A load that is under way.
#[derive(Clone, Debug)]
pub struct Load(CancellationToken);

impl Load {
    /// Completes when the read should be repeated.
    pub async fn ended(&self) {
        self.0.cancelled().await;
    }
}

/// The reason why a read has no result.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Miss {
    #[error("they are still being loaded; try again")]
    Loading(Load),
    #[error("{0}")]
    Failed(String),
}

/// Repeats a read until it needs no further load, for at most [`LOAD_WAIT`].
pub async fn until_loaded<T>(mut read: impl FnMut() -> Result<T, Miss>) -> Result<T, Miss> {
    let deadline = Instant::now() + LOAD_WAIT;
    loop {
        let load = match read() {
            Err(Miss::Loading(load)) => load,
            done => return done,
        };
        if timeout_at(deadline, load.ended()).await.is_err() {
            return Err(Miss::Loading(load));
        }
    }
}

/// The priority of a load.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Priority {
    /// A reader waits for it.
    Now,
    /// A reader will probably want it. It is loaded only if space is free at once.
    Ahead,
}

/// Yields a value and the memory that it takes.
pub(super) type Loader<V> = BoxFuture<'static, Result<(V, u64), String>>;

pub(super) struct Cache<V> {
    state: Mutex<State<V>>,
    /// The queue of loads that wait for space.
    turn: FairSemaphore<TopicId>,
    released: Notify,
    meters: Arc<RemoteMeters>,
    stopping: CancellationToken,
}

struct State<V> {
    capacity: u64,
    entries: BTreeMap<Key, Entry<V>>,
    /// All keys, the least recently used first.
    by_use: BTreeMap<u64, Key>,
    bytes: u64,
    ahead_bytes: u64,
    is_swept: bool,
}

struct Entry<V> {
    value: Result<V, Miss>,
    bytes: u64,
    /// Its share of [`State::ahead_bytes`], until a reader asks for it or no longer approaches it.
    ahead_bytes: u64,
    /// Its key in [`State::by_use`].
    rank: u64,
    used_at: Instant,
    loaded_at: Instant,
    held_until: Instant,
}

impl<V: Clone + Send + 'static> Cache<V> {
    pub fn new(capacity: u64, meters: &Arc<RemoteMeters>, stopping: &CancellationToken) -> Arc<Self> {
        let (entries, by_use) = Default::default();
        let state = State { capacity, entries, by_use, bytes: 0, ahead_bytes: 0, is_swept: false };
        let turn = FairSemaphore::new(1);
        let released = Notify::new();
        let meters = meters.clone();
        let stopping = stopping.clone();
        Arc::new(Cache { state: Mutex::new(state), turn, released, meters, stopping })
    }

    pub fn bytes(&self) -> u64 {
        self.state.lock().bytes
    }

    /// Returns the value, or starts its load with `bytes` reserved. Call [`Cache::release`] after use.
    pub fn get(
        self: &Arc<Self>,
        key: Key,
        priority: Priority,
        bytes: u64,
        loader: impl FnOnce() -> Loader<V>,
    ) -> Result<V, Miss> {
        if self.stopping.is_cancelled() {
            return Err(Miss::Failed("this node is shutting down".to_owned()));
        }
        let mut state = self.state.lock();
        let now = Instant::now();
        if let Some(known) = state.touch(key, priority) {
            return known;
        }
        let ahead_bytes = if priority == Priority::Ahead { bytes } else { 0 };
        let may_load = priority == Priority::Now
            || state.ahead_bytes + bytes <= state.capacity / 2 && self.turn.has_free_permit();
        if !may_load || !state.make_room(ahead_bytes, 1) {
            return Err(Miss::Failed("too many reads wait for it; try again".to_owned()));
        }
        let load = Load(self.stopping.child_token());
        let rank = state.rank_last(key);
        let value = Err(Miss::Loading(load.clone()));
        let used_at = now;
        let loaded_at = now;
        let held_until = now;
        state
            .entries
            .insert(key, Entry { value, bytes: 0, ahead_bytes, rank, used_at, loaded_at, held_until });
        state.resize(key, ahead_bytes);
        state.ahead_bytes += ahead_bytes;
        if !std::mem::replace(&mut state.is_swept, true) {
            crate::env::spawn(self.clone().sweep());
        }
        let cache = self.clone();
        let own = load.clone();
        let loader = loader();
        crate::env::spawn(async move {
            tokio::select! {
                biased;
                () = own.ended() => {}
                () = cache.load(key, &own, priority, bytes, loader) => {}
            }
        });
        Err(Miss::Loading(load))
    }

    /// Like [`Cache::get`] for a reader that can do without the value.
    pub fn get_loaded(&self, key: Key) -> Option<V> {
        self.state.lock().touch(key, Priority::Now)?.ok()
    }

    /// Lets other loads displace a value.
    pub fn release(&self, key: Key) {
        if let Some(entry) = self.state.lock().entries.get_mut(&key) {
            entry.held_until = entry.loaded_at;
        }
        self.released.notify_one();
    }

    /// Drops a value if it was loaded at least `age` ago. Returns whether it did.
    pub fn forget(&self, key: Key, age: Duration) -> bool {
        let mut state = self.state.lock();
        let is_due =
            state.entries.get(&key).is_some_and(|it| it.value.is_ok() && it.loaded_at.elapsed() >= age);
        if is_due {
            state.remove(key);
        }
        is_due
    }

    /// Drops the loaded values of these keys.
    pub fn forget_all(&self, keys: Range<Key>) {
        let keys: Vec<Key> = self.state.lock().entries.range(keys).map(|(key, _)| *key).collect();
        for key in keys {
            self.forget(key, Duration::ZERO);
        }
    }

    /// Runs one load. The entry of `key` belongs to it until `own` has ended, as seen under the lock.
    async fn load(&self, key: Key, own: &Load, priority: Priority, expected: u64, loader: Loader<V>) {
        if priority == Priority::Now {
            self.reserve(key, own, expected).await;
        }
        let loaded = loader.await;
        let bytes = loaded.as_ref().map_or(0, |(_, bytes)| *bytes);
        if bytes > expected {
            self.reserve(key, own, bytes).await;
        }
        if let Err(why) = &loaded {
            self.meters.load_failed(key, why);
        }
        let mut state = self.state.lock();
        let now = Instant::now();
        let Some(entry) = state.entries.get_mut(&key).filter(|_| !own.0.is_cancelled()) else { return };
        entry.value = loaded.map(|(value, _)| value).map_err(Miss::Failed);
        (entry.loaded_at, entry.held_until) = (now, now + LOAD_WAIT);
        state.resize(key, bytes);
        own.0.cancel();
        self.released.notify_one();
    }

    async fn reserve(&self, key: Key, own: &Load, bytes: u64) {
        let try_resize = |bytes| {
            let mut state = self.state.lock();
            let fits = !own.0.is_cancelled() && state.make_room(bytes, 0);
            if fits {
                state.resize(key, bytes);
            }
            fits
        };
        // Loads that kept their space while they wait for more could block each other.
        try_resize(0);
        let (dir, ..) = key;
        let _turn = self.turn.acquire(&dir.tp.topic).await;
        while !try_resize(bytes) {
            // Holds also end by time.
            _ = timeout(LINGER / 10, self.released.notified()).await;
        }
    }

    /// Drops idle entries, and ends when there are no others.
    async fn sweep(self: Arc<Self>) {
        while self.stopping.run_until_cancelled(sleep(LINGER)).await.is_some() {
            let state = &mut *self.state.lock();
            let now = Instant::now();
            let mut idle = Vec::new();
            for (key, entry) in state.entries.iter_mut().filter(|(_, it)| it.used_at + LOAD_WAIT <= now) {
                state.ahead_bytes -= std::mem::take(&mut entry.ahead_bytes);
                idle.extend((entry.used_at + IDLE <= now).then_some(*key));
            }
            idle.into_iter().for_each(|key| state.remove(key));
            if state.entries.is_empty() {
                state.is_swept = false;
                return;
            }
        }
    }
}

impl<V: Clone> State<V> {
    /// Notes a use of an entry. `None` if it must be loaded.
    fn touch(&mut self, key: Key, priority: Priority) -> Option<Result<V, Miss>> {
        let entry = self.entries.get(&key)?;
        let now = Instant::now();
        if matches!(entry.value, Err(Miss::Failed(_))) && entry.loaded_at + RETRY <= now {
            self.remove(key);
            return None;
        }
        self.by_use.remove(&entry.rank);
        let rank = self.rank_last(key);
        let entry = self.entries.get_mut(&key)?;
        (entry.rank, entry.used_at) = (rank, now);
        if priority == Priority::Now {
            self.ahead_bytes -= std::mem::take(&mut entry.ahead_bytes);
            entry.held_until = (now + LINGER).min(entry.loaded_at + LOAD_WAIT);
        }
        Some(entry.value.clone())
    }

    fn rank_last(&mut self, key: Key) -> u64 {
        let rank = self.by_use.last_key_value().map_or(0, |(rank, _)| rank + 1);
        self.by_use.insert(rank, key);
        rank
    }

    /// Displaces values until further bytes and entries fit. A value above the capacity gets the cache alone.
    fn make_room(&mut self, bytes: u64, entries: usize) -> bool {
        let now = Instant::now();
        let mut next_rank = 0;
        while bytes > 0 && self.bytes > self.capacity.saturating_sub(bytes)
            || self.entries.len() + entries > ENTRIES_MAX
        {
            let is_spare = |entry: &Entry<V>| match entry.value {
                Err(Miss::Loading(_)) => false,
                _ if entry.ahead_bytes > 0 => bytes > self.capacity / 2,
                _ => entry.held_until <= now,
            };
            let spare = self.by_use.range(next_rank..).find(|(_, key)| is_spare(&self.entries[*key]));
            let Some((&rank, &key)) = spare else { return false };
            next_rank = rank;
            self.remove(key);
        }
        true
    }

    fn resize(&mut self, key: Key, bytes: u64) {
        if let Some(entry) = self.entries.get_mut(&key) {
            self.bytes = self.bytes + bytes - std::mem::replace(&mut entry.bytes, bytes);
        }
    }

    fn remove(&mut self, key: Key) {
        let Some(entry) = self.entries.remove(&key) else { return };
        self.by_use.remove(&entry.rank);
        self.bytes -= entry.bytes;
        self.ahead_bytes -= entry.ahead_bytes;
        if let Err(Miss::Loading(load)) = entry.value {
            load.0.cancel();
        }
    }
}
