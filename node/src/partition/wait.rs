//! Long polling: a consumer's fetch registers a waiter with every partition that it names, and the first
//! one to change wakes it. A Kafka fetch session does not read a partition again until then, so every change of a
//! leader's high watermark, log start or role must wake the waiters.

use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use tokio::sync::Notify;

/// A waiting fetch.
#[derive(Debug)]
pub struct FetchWaiter {
    changes: Arc<Changes>,
    tag: Option<u64>,
}

/// The state that a waiter shares with its tagged ones.
#[derive(Debug, Default)]
struct Changes {
    woken: Notify,
    tags: Mutex<BTreeSet<u64>>,
}

impl FetchWaiter {
    pub fn new() -> Arc<Self> {
        Arc::new(FetchWaiter { changes: Arc::default(), tag: None })
    }

    /// Returns a waiter for one partition. It wakes this one, and leaves `tag` for [`FetchWaiter::take_tags`].
    pub fn tagged(&self, tag: u64) -> Arc<Self> {
        Arc::new(FetchWaiter { changes: self.changes.clone(), tag: Some(tag) })
    }

    /// Returns the tags of the waiters that were woken since the last call.
    pub fn take_tags(&self) -> BTreeSet<u64> {
        std::mem::take(&mut *self.changes.tags.lock())
    }

    /// Completes once a partition has changed since the last call, or since registration.
    pub async fn woken(&self) {
        self.changes.woken.notified().await;
    }

    pub fn wake(&self) {
        if let Some(tag) = self.tag {
            self.changes.tags.lock().insert(tag);
        }
        self.changes.woken.notify_one();
    }
}

/// Waiters of one partition. Entries of fetches that have ended are removed from time to time.
#[derive(Debug, Default)]
pub struct Waiters {
    list: Vec<Weak<FetchWaiter>>,
    sweep_at: usize,
}

const SWEEP_FROM: usize = 16;

impl Waiters {
    pub fn add(&mut self, waiter: &Arc<FetchWaiter>) {
        if self.list.iter().any(|known| std::ptr::eq(known.as_ptr(), Arc::as_ptr(waiter))) {
            return;
        }
        if self.list.len() >= self.sweep_at.max(SWEEP_FROM) {
            self.list.retain(|known| known.strong_count() > 0);
            self.sweep_at = self.list.len() * 2;
        }
        self.list.push(Arc::downgrade(waiter));
    }

    /// Removes and returns all waiters. Each registers again if it waits again.
    pub fn take(&mut self) -> Vec<Weak<FetchWaiter>> {
        std::mem::take(&mut self.list)
    }

    /// Wakes and removes all waiters under the partition's lock, for rare events.
    pub fn wake_all(&mut self) {
        self.take().iter().filter_map(Weak::upgrade).for_each(|waiter| waiter.wake());
    }
}
