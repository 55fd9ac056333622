//! The memory of one response, from its first read until it is written.

use super::pools::Pool;
use super::{Budget, Response};
use crate::{ClientName, CloseReason, Disconnect};
use bytes::Bytes;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// A recipient that takes a response within this time counts as prompt.
const PROMPT: Duration = Duration::from_secs(1);
/// The default size limit of a batch.
const USUAL_BATCH_BYTES: usize = 1 << 20;

/// A connection or stream to which responses are written.
#[derive(Clone, Debug)]
pub struct Recipient(Arc<RecipientState>);

#[derive(Debug)]
struct RecipientState {
    connection: Disconnect,
    client: Mutex<Option<ClientName>>,
    last_progress: Mutex<Instant>,
    is_prompt: AtomicBool,
}

impl Recipient {
    /// If the recipient stops reading, the budget closes `connection`.
    pub fn new(connection: Disconnect) -> Self {
        let last_progress = Mutex::new(Instant::now());
        Recipient(Arc::new(RecipientState {
            connection,
            client: Mutex::default(),
            last_progress,
            is_prompt: AtomicBool::new(false),
        }))
    }

    /// Names the client that reads the responses, for [`Budget::largest_holder`].
    pub fn set_client(&self, client: ClientName) {
        *self.0.client.lock() = Some(client);
    }

    pub(super) fn client(&self) -> Option<ClientName> {
        self.0.client.lock().clone()
    }

    /// Notes that some bytes were written to the recipient.
    pub fn progressed(&self) {
        *self.0.last_progress.lock() = Instant::now();
    }

    pub(super) fn last_progress(&self) -> Instant {
        *self.0.last_progress.lock()
    }

    pub(super) fn disconnect(&self, reason: CloseReason) {
        self.0.connection.order(reason);
    }
}

/// The position of a read in its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Position {
    /// The read reaches the end of the visible records.
    Tail,
    /// More records follow, or may follow.
    Behind,
}

/// The memory of a response that is being built. Dropping it returns the memory.
#[derive(Debug)]
pub struct Reservation {
    budget: Budget,
    recipient: Recipient,
    /// Bytes from each pool, with those of reads in progress.
    held: Mutex<[usize; 3]>,
    is_short: AtomicBool,
}

impl Reservation {
    pub(super) fn new(budget: Budget, recipient: Recipient) -> Self {
        Reservation { budget, recipient, held: Mutex::default(), is_short: AtomicBool::new(false) }
    }

    /// Bytes that the response may still get. Its first batch may be larger.
    pub fn room(&self) -> usize {
        if self.is_short() {
            return 0;
        }
        // Under this lock, the pool has at least the bytes that the response holds.
        let held = self.held.lock();
        let share = self.budget.0.state.lock().pools.share(held[Pool::Common as usize]);
        share.saturating_sub(held.iter().sum())
    }

    /// Bytes to take for a batch of unknown size. A larger batch may have to be read twice.
    pub fn usual_batch(&self) -> usize {
        USUAL_BATCH_BYTES.min(self.budget.0.bytes / 32)
    }

    /// Notes that records are left out for lack of memory. The response gets no more room.
    pub fn cut_short(&self) {
        if !self.is_short.swap(true, Ordering::Relaxed) {
            self.budget.0.state.lock().shortened += 1;
        }
    }

    /// Whether records were left out. The response should then be sent without waiting for more.
    pub fn is_short(&self) -> bool {
        self.is_short.load(Ordering::Relaxed)
    }

    /// Takes memory for a read, if there is some.
    pub fn try_take(&self, bytes: usize, position: Position) -> Option<ReadMemory<'_>> {
        let pool = self.budget.0.state.lock().pools.try_take(bytes, self.fallback(position))?;
        Some(self.part(pool, bytes))
    }

    /// Waits for memory. Only for the first read of a response. Cancel safe.
    pub async fn take(&self, bytes: usize, position: Position) -> ReadMemory<'_> {
        let fallback = self.fallback(position);
        let taken = {
            let mut state = self.budget.0.state.lock();
            let taken = state.pools.try_take(bytes, fallback);
            state.waits += u64::from(taken.is_none());
            taken.ok_or_else(|| state.pools.enqueue(bytes, fallback))
        };
        let pool = match taken {
            Ok(pool) => pool,
            Err((ticket, granted)) => {
                let mut wait =
                    WaitingRead { budget: &self.budget, ticket, granted, bytes, began: Instant::now() };
                self.budget.0.wanted.notify_one();
                (&mut wait.granted).await.expect("only a grant ends a wait")
            }
        };
        self.part(pool, bytes)
    }

    /// Completes the response. Returns `None` if it holds no memory.
    pub fn send(self) -> Option<InFlight> {
        let bytes: usize = self.held.lock().iter().sum();
        if bytes == 0 {
            return None;
        }
        let number = {
            let mut state = self.budget.0.state.lock();
            let number = state.next_response;
            state.next_response += 1;
            state
                .in_flight
                .insert(number, Response { recipient: self.recipient.clone(), sent: Instant::now(), bytes });
            number
        };
        Some(InFlight(Arc::new(InFlightInner { number, reservation: self })))
    }

    fn fallback(&self, position: Position) -> Pool {
        match position {
            Position::Tail => Pool::Tail,
            Position::Behind if self.recipient.0.is_prompt.load(Ordering::Relaxed) => Pool::Prompt,
            Position::Behind => Pool::Common,
        }
    }

    fn part(&self, pool: Pool, bytes: usize) -> ReadMemory<'_> {
        self.held.lock()[pool as usize] += bytes;
        ReadMemory { reservation: self, pool, bytes }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        for (pool, bytes) in Pool::ALL.into_iter().zip(*self.held.get_mut()) {
            if bytes > 0 {
                self.budget.0.state.lock().pools.release(pool, bytes);
            }
        }
    }
}

/// A read in the queue.
struct WaitingRead<'a> {
    budget: &'a Budget,
    ticket: u64,
    granted: oneshot::Receiver<Pool>,
    bytes: usize,
    began: Instant,
}

impl Drop for WaitingRead<'_> {
    fn drop(&mut self) {
        let mut state = self.budget.0.state.lock();
        state.waited += self.began.elapsed();
        state.pools.dequeue(self.ticket);
        // The read was cancelled after its grant.
        if let Ok(pool) = self.granted.try_recv() {
            state.pools.release(pool, self.bytes);
        }
    }
}

/// Memory for one read. Dropping it returns the memory.
#[derive(Debug)]
#[must_use]
pub struct ReadMemory<'a> {
    reservation: &'a Reservation,
    pool: Pool,
    bytes: usize,
}

impl ReadMemory<'_> {
    /// Leaves the `bytes` that were read with the response, and returns the rest. Fails if they are more than this
    /// part, and no memory is free.
    #[must_use]
    pub fn keep(mut self, bytes: usize) -> bool {
        let is_kept = self.try_resize(bytes);
        if is_kept {
            self.bytes = 0;
        }
        is_kept
    }

    fn try_resize(&mut self, bytes: usize) -> bool {
        if bytes != self.bytes {
            let mut held = self.reservation.held.lock();
            if !self.reservation.budget.0.state.lock().pools.try_resize(self.pool, self.bytes, bytes) {
                return false;
            }
            held[self.pool as usize] = held[self.pool as usize] - self.bytes + bytes;
            self.bytes = bytes;
        }
        true
    }
}

impl Drop for ReadMemory<'_> {
    fn drop(&mut self) {
        self.try_resize(0);
    }
}

/// The memory of a response that is being written. It is returned when all clones and attached bytes are dropped.
#[derive(Clone, Debug)]
pub struct InFlight(Arc<InFlightInner>);

#[derive(Debug)]
struct InFlightInner {
    number: u64,
    reservation: Reservation,
}

impl InFlight {
    /// Notes that some bytes of the response were written.
    pub fn progressed(&self) {
        self.0.reservation.recipient.progressed();
    }

    /// Returns the same bytes, not a copy, for a library that drops them once they are written. They hold the memory
    /// until then, and their end counts as progress.
    pub fn attach(&self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(AttachedBytes { bytes, response: self.clone() })
    }
}

impl Drop for InFlightInner {
    fn drop(&mut self) {
        let written = self.reservation.budget.0.state.lock().in_flight.remove(&self.number);
        if let Some(Response { recipient, sent, .. }) = written {
            recipient.0.is_prompt.store(sent.elapsed() < PROMPT, Ordering::Relaxed);
        }
    }
}

struct AttachedBytes {
    bytes: Bytes,
    response: InFlight,
}

impl AsRef<[u8]> for AttachedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for AttachedBytes {
    fn drop(&mut self) {
        self.response.progressed();
    }
}
