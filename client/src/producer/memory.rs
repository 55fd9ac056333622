//! The producer's buffer: a count of free bytes, and a queue of the sends that wait for some.
//!
//! Sends are served in order, so that small records cannot starve a large one. A semaphore does that too, but it leaves
//! its permits with a future that nobody polls. Here the producer's task takes back a grant that is not claimed.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::time::Instant;

/// Time for which bytes are kept for a send that was woken.
const GRANT_LIFETIME: Duration = Duration::from_millis(50);

pub(super) struct Memory {
    free_bytes: AtomicUsize,
    /// Whether a send waits. Later sends must not pass it.
    is_short: AtomicBool,
    queue: Mutex<Queue>,
}

/// The sends that wait or have a grant, by the order of their arrival.
#[derive(Default)]
struct Queue {
    next_ticket: u64,
    waiting: BTreeMap<u64, Waiter>,
    granted: BTreeMap<u64, Grant>,
    is_closed: bool,
}

struct Waiter {
    bytes: usize,
    waker: Waker,
}

struct Grant {
    bytes: usize,
    expires_at: Instant,
}

impl Memory {
    pub(super) fn new(bytes: usize) -> Self {
        Memory {
            free_bytes: AtomicUsize::new(bytes),
            is_short: AtomicBool::new(false),
            queue: Mutex::default(),
        }
    }

    pub(super) fn free_bytes(&self) -> usize {
        self.free_bytes.load(Ordering::Acquire)
    }

    /// Whether a send waits for memory. Batches do not linger then.
    pub(super) fn is_short(&self) -> bool {
        self.is_short.load(Ordering::Acquire)
    }

    /// Reserves bytes if that needs no wait.
    pub(super) fn try_reserve(&self, bytes: usize) -> Option<Reservation<'_>> {
        if self.is_short() || !self.take(bytes) {
            return None;
        }
        Some(Reservation { memory: self, bytes })
    }

    /// Waits for bytes. `on_queued` must wake the producer's task. The result is `None` if that task has ended.
    pub(super) fn reserve<F: Fn()>(&self, bytes: usize, on_queued: F) -> Reserve<'_, F> {
        let mut queue = self.queue.lock();
        queue.next_ticket += 1;
        Reserve { memory: self, ticket: queue.next_ticket, bytes, on_queued }
    }

    /// Frees bytes, and passes them on to the sends that wait.
    pub(super) fn release(&self, bytes: usize) {
        self.free_bytes.fetch_add(bytes, Ordering::AcqRel);
        let wakers = self.grant(&mut self.queue.lock());
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Takes back the grants of sends that are not polled. Such a send returns to its place when it is polled again.
    pub(super) fn revoke_expired_grants(&self, now: Instant) {
        let mut bytes = 0;
        self.queue.lock().granted.retain(|_, grant| {
            let is_expired = grant.expires_at <= now;
            if is_expired {
                bytes += grant.bytes;
            }
            !is_expired
        });
        if bytes > 0 {
            self.release(bytes);
        }
    }

    /// Returns the time for the next call of [`revoke_expired_grants`](Self::revoke_expired_grants).
    pub(super) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let queue = self.queue.lock();
        // A send that is cancelled can cause a grant at any time.
        let is_in_use = !queue.waiting.is_empty() || !queue.granted.is_empty();
        is_in_use.then(|| now + GRANT_LIFETIME)
    }

    /// Ends all waits.
    pub(super) fn close(&self) {
        let mut queue = self.queue.lock();
        queue.is_closed = true;
        let waiting = std::mem::take(&mut queue.waiting);
        drop(queue);
        waiting.into_values().for_each(|waiter| waiter.waker.wake());
    }

    fn take(&self, bytes: usize) -> bool {
        self.free_bytes
            .try_update(Ordering::AcqRel, Ordering::Acquire, |free| free.checked_sub(bytes))
            .is_ok()
    }

    /// Serves the first sends of the queue. Returns their wakers, which the caller uses without the lock.
    fn grant(&self, queue: &mut Queue) -> Vec<Waker> {
        let mut wakers = Vec::new();
        while let Some(first) = queue.waiting.first_entry()
            && self.take(first.get().bytes)
        {
            let (ticket, waiter) = first.remove_entry();
            let expires_at = Instant::now() + GRANT_LIFETIME;
            queue.granted.insert(ticket, Grant { bytes: waiter.bytes, expires_at });
            wakers.push(waiter.waker);
        }
        self.is_short.store(!queue.waiting.is_empty(), Ordering::Release);
        wakers
    }
}

/// Bytes that are freed when this is dropped. It must not be held across an `await`.
pub(super) struct Reservation<'a> {
    memory: &'a Memory,
    bytes: usize,
}

impl Reservation<'_> {
    /// Leaves the bytes to a batch. They are [released](Memory::release) when it is settled.
    pub(super) fn keep(self) {
        std::mem::forget(self);
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.memory.release(self.bytes);
    }
}

/// The future of [`Memory::reserve`].
pub(super) struct Reserve<'a, F> {
    memory: &'a Memory,
    ticket: u64,
    bytes: usize,
    on_queued: F,
}

impl<'a, F: Fn()> Future for Reserve<'a, F> {
    type Output = Option<Reservation<'a>>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let memory = self.memory;
        let mut queue = memory.queue.lock();
        if queue.is_closed {
            return Poll::Ready(None);
        }
        let mut is_new = false;
        if !queue.granted.contains_key(&self.ticket) {
            let waiter = Waiter { bytes: self.bytes, waker: cx.waker().clone() };
            is_new = queue.waiting.insert(self.ticket, waiter).is_none();
        }
        let wakers = memory.grant(&mut queue);
        let grant = queue.granted.remove(&self.ticket);
        drop(queue);
        wakers.into_iter().for_each(Waker::wake);
        if let Some(Grant { bytes, .. }) = grant {
            return Poll::Ready(Some(Reservation { memory, bytes }));
        }
        if is_new {
            (self.on_queued)();
        }
        Poll::Pending
    }
}

impl<F> Drop for Reserve<'_, F> {
    fn drop(&mut self) {
        let mut queue = self.memory.queue.lock();
        let was_waiting = queue.waiting.remove(&self.ticket).is_some();
        let grant = queue.granted.remove(&self.ticket);
        drop(queue);
        if was_waiting || grant.is_some() {
            self.memory.release(grant.map_or(0, |grant| grant.bytes));
        }
    }
}
