//! Room in the journal: the one queue in which produce requests, replication and links wait while the disk is behind.
//!
//! ```text
//!   ask ─▶ queue ─ its turn, and it fits ─▶ reserved ─ appended, then dropped ─▶ journal ─ flush ─▶ free
//! ```
//!
//! The *backlog* is the sum of the reserved bytes and of those that the journal has not made durable.
//! `produce.inflight.max.bytes` bounds it. Only this node's own work lowers it: a [`RoomReservation`] is never kept
//! while waiting for another node or for a client.
//!
//! Restores and dead letters use this queue too. A request takes its room after its transaction is verified, and gives
//! it up before it waits for a schema. A write that is larger than three quarters of the room counts as that much until
//! it is appended.
//!
//! A follower asks for room when a message has arrived. It reads no further message meanwhile, but goes on
//! acknowledging. Once three eighths of the room are in use, it asks its leader for more bulk only after its flush, or
//! after 100 ms.
//!
//! A produce request leaves the queue when its client has gone. One with `acks=0` stays, because its producer would not
//! send it again. The end of a Kafka connection is seen only if no further request precedes it. A request's timeout
//! begins when it has room: if it were refused for waiting, its producer's later requests would pass it.

mod queue;
mod usage;

pub use queue::WriteClass;

use parking_lot::Mutex;
use queue::{Queue, Rank, Write};
use std::sync::Arc;
use strandline_limits::Owner;
use tokio::sync::oneshot;
use usage::RecentUsage;

/// Returns the bytes that the journal has not made durable.
type PendingBytes = Box<dyn Fn() -> usize + Send + Sync>;

/// The queue of one node.
#[derive(Clone)]
pub struct JournalRoom(Arc<Inner>);

struct Inner {
    capacity_bytes: usize,
    pending_bytes: PendingBytes,
    /// Taken before the journal's lock.
    state: Mutex<State>,
}

struct State {
    /// Each write has the sender that tells its [`RoomReservation`] of the grant.
    queue: Queue<oneshot::Sender<()>>,
    reserved_bytes: usize,
    /// Counted only under load, so that other writes do not pay for it.
    usage: RecentUsage,
}

/// A write's place in the queue, and then its part of the backlog. Drop it as soon as the batches are appended.
pub struct RoomReservation {
    shared: Arc<Inner>,
    reserved_bytes: usize,
    /// `None` once the caller knows that the room is granted.
    wait: Option<Wait>,
}

struct Wait {
    class: WriteClass,
    rank: Rank,
    granted: oneshot::Receiver<()>,
}

impl JournalRoom {
    /// Call [`JournalRoom::flushed`] whenever `pending_bytes` has fallen.
    pub fn new(capacity_bytes: usize, pending_bytes: impl Fn() -> usize + Send + Sync + 'static) -> Self {
        let usage = RecentUsage::new(capacity_bytes);
        let state = State { queue: Queue::new(), reserved_bytes: 0, usage };
        let pending_bytes = Box::new(pending_bytes);
        JournalRoom(Arc::new(Inner { capacity_bytes, pending_bytes, state: Mutex::new(state) }))
    }

    /// Asks for room for `bytes`. Await [`RoomReservation::granted`] before appending them.
    pub fn ask(&self, class: WriteClass, owner: Owner, bytes: usize) -> RoomReservation {
        let shared = &self.0;
        let mut room =
            RoomReservation { shared: shared.clone(), reserved_bytes: shared.reservation(bytes), wait: None };
        if bytes == 0 {
            return room;
        }
        let mut state = shared.state.lock();
        let backlog_bytes = shared.backlog_bytes(&state);
        if state.queue.is_empty() && shared.fits(bytes, backlog_bytes) {
            shared.reserve(&mut state, &owner, bytes, backlog_bytes);
            return room;
        }
        let (sender, granted) = oneshot::channel();
        let rank = state.queue.push(class, owner, Write { bytes, value: sender });
        shared.grant(&mut state);
        room.wait = Some(Wait { class, rank, granted });
        room
    }

    /// Grants the room that a flush has freed to the waiting writes.
    pub fn flushed(&self) {
        self.0.grant(&mut self.0.state.lock());
    }

    /// Whether more than three eighths of the room wait for the disk.
    pub fn is_filling(&self) -> bool {
        (self.0.pending_bytes)() > self.0.capacity_bytes / 8 * 3
    }

    /// Returns the owner of most of the backlog, or `None` if the backlog is small.
    pub fn largest_owner(&self) -> Option<Owner> {
        let state = self.0.state.lock();
        let is_loaded = self.0.is_loaded(self.0.backlog_bytes(&state));
        state.usage.largest().filter(|_| is_loaded).cloned()
    }
}

impl Inner {
    fn backlog_bytes(&self, state: &State) -> usize {
        state.reserved_bytes + (self.pending_bytes)()
    }

    /// The bytes that a write reserves. One that is larger than the whole room must be admitted too.
    fn reservation(&self, bytes: usize) -> usize {
        bytes.min(self.capacity_bytes / 4 * 3)
    }

    /// Whether a write leaves as much room as it takes, or an eighth of all. So a smaller one finds room beside bulk.
    fn fits(&self, bytes: usize, backlog_bytes: usize) -> bool {
        let spare_bytes = bytes.min(self.capacity_bytes / 8);
        backlog_bytes + self.reservation(bytes) + spare_bytes <= self.capacity_bytes
    }

    fn is_loaded(&self, backlog_bytes: usize) -> bool {
        backlog_bytes >= self.capacity_bytes / 8
    }

    fn reserve(&self, state: &mut State, owner: &Owner, bytes: usize, backlog_bytes: usize) {
        state.reserved_bytes += self.reservation(bytes);
        if self.is_loaded(backlog_bytes + bytes) {
            state.usage.add(owner, bytes);
        } else {
            state.usage.clear();
        }
    }

    /// Grants room to the waiting writes, in their turns, until one does not fit.
    fn grant(&self, state: &mut State) {
        while !state.queue.is_empty() {
            let backlog_bytes = self.backlog_bytes(state);
            let Some((owner, write)) = state.queue.pop_if(|bytes| self.fits(bytes, backlog_bytes)) else {
                return;
            };
            self.reserve(state, &owner, write.bytes, backlog_bytes);
            // A `RoomReservation` leaves the queue before it drops its receiver.
            let _ = write.value.send(());
        }
    }
}

impl RoomReservation {
    /// Waits until the bytes may be appended. Cancel safe: the place in the queue is kept.
    pub async fn granted(&mut self) {
        if let Some(wait) = &mut self.wait {
            (&mut wait.granted).await.expect("only its `Room` removes a write without granting it");
            self.wait = None;
        }
    }
}

impl Drop for RoomReservation {
    fn drop(&mut self) {
        if self.reserved_bytes == 0 {
            return;
        }
        let mut state = self.shared.state.lock();
        let was_waiting = match &self.wait {
            Some(wait) => state.queue.remove(wait.class, wait.rank),
            None => false,
        };
        if !was_waiting {
            state.reserved_bytes -= self.reserved_bytes;
        }
        self.shared.grant(&mut state);
    }
}

impl std::fmt::Debug for RoomReservation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Room({} bytes)", self.reserved_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::sync::atomic::{AtomicUsize, Ordering};

    const MIB: usize = 1 << 20;

    /// A room of 64 MiB, and the bytes in its journal.
    fn journal(pending_bytes: usize) -> (JournalRoom, Arc<AtomicUsize>) {
        let pending = Arc::new(AtomicUsize::new(pending_bytes));
        let gauge = pending.clone();
        (JournalRoom::new(64 * MIB, move || gauge.load(Ordering::Relaxed)), pending)
    }

    fn ask(journal: &JournalRoom, owner: u64, bytes: usize) -> RoomReservation {
        journal.ask(WriteClass::of_request(bytes), Owner::Node(owner), bytes)
    }

    fn is_granted(room: &mut RoomReservation) -> bool {
        room.granted().now_or_never().is_some()
    }

    #[test]
    fn a_small_write_finds_room_while_bulk_waits_for_a_flush() {
        let (journal, _) = journal(0);
        let mut bulk: Vec<RoomReservation> = (0..100).map(|_| ask(&journal, 1, MIB)).collect();
        assert_eq!(bulk.iter_mut().map(is_granted).filter(|is_granted| *is_granted).count(), 63);
        assert!(is_granted(&mut ask(&journal, 2, 1000)));
        assert_eq!(journal.largest_owner(), Some(Owner::Node(1)));
    }

    #[test]
    fn a_write_that_is_larger_than_the_room_is_admitted_when_the_backlog_is_small() {
        let (journal, pending) = journal(9 * MIB);
        let mut huge = ask(&journal, 1, 100 * MIB);
        assert!(!is_granted(&mut huge));
        pending.store(8 * MIB, Ordering::Relaxed);
        journal.flushed();
        assert!(is_granted(&mut huge));
        assert!(is_granted(&mut ask(&journal, 2, 1000)));
    }

    #[test]
    fn a_write_that_gives_up_frees_its_turn_and_its_bytes() {
        let (journal, pending) = journal(60 * MIB);
        let first = ask(&journal, 1, 10 * MIB);
        let mut second = ask(&journal, 1, MIB);
        assert!(!is_granted(&mut second));
        drop(first);
        assert!(is_granted(&mut second));

        let granted_unnoticed = ask(&journal, 1, 10 * MIB);
        pending.store(0, Ordering::Relaxed);
        journal.flushed();
        drop((second, granted_unnoticed));
        let state = journal.0.state.lock();
        assert!(state.queue.is_empty());
        assert_eq!(state.reserved_bytes, 0);
    }
}
