//! Memory for responses with records.
//!
//! ```text
//! Budget::reservation ─▶ room, take, keep (for each read) ─▶ send ─▶ written or dropped: the memory is free
//! ```
//!
//! The budget has three pools, so that slow readers delay neither readers at the log end nor fast ones:
//!
//! | Pool | Size | For |
//! |---|---|---|
//! | common | 3/4 | every read, while it has room |
//! | prompt | 1/8 | recipients that took their previous response quickly |
//! | tail | 1/8 | reads that reach the log end |
//!
//! Invariants
//! - A pool admits a read of any size unless it is full. So it is exceeded by at most one read, and a batch that is
//!   larger than the budget is served too.
//! - Reads wait in the order of their arrival, and only while all of their pools are full.
//! - Only the first read of a response waits, so that no reader holds memory while it waits for more.
//!
//! A node checks each batch, so unlike Kafka it holds a response in memory until its client has read it. Consumers that
//! start together would take `fetch.max.bytes` each. So a read takes its bytes before it goes to the disk.
//! * A read that waits for memory does not give up at the request's maximum wait: some clients take an empty response
//!   for the end of the log.
//! * The size of a batch is unknown before it is read. If it is larger than the bytes taken and no memory is free, it
//!   is dropped, and read again when there is.
//! * gRPC responses are encoded in pieces around the batches. tonic's encoder would copy them into a buffer that stays
//!   with the stream.

mod pools;
mod reservation;

pub use reservation::{InFlight, Position, ReadMemory, Recipient, Reservation};

use crate::{ClientName, CloseReason, Owner};
use parking_lot::Mutex;
use pools::Pools;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Time for which a recipient may read nothing while others wait for memory.
const STALL: Duration = Duration::from_secs(5);
/// Interval between checks for such recipients, while others wait.
const STALL_CHECK: Duration = Duration::from_millis(250);
/// Time for which the largest holder is remembered, because thousands of waiting reads may ask for it.
const HOLDER_KEPT: Duration = Duration::from_millis(100);

/// The memory for responses of one node or gateway.
#[derive(Clone, Debug)]
pub struct Budget(Arc<BudgetInner>);

#[derive(Debug)]
struct BudgetInner {
    bytes: usize,
    state: Mutex<State>,
    /// Notified when a read begins to wait.
    wanted: Notify,
}

#[derive(Debug)]
struct State {
    pools: Pools,
    /// Responses that are being written, by number.
    in_flight: BTreeMap<u64, Response>,
    /// The last result of [`Budget::largest_holder`], with its time.
    largest_holder: Option<(Owner, Instant)>,
    next_response: u64,
    waits: u64,
    waited: Duration,
    shortened: u64,
}

/// A response that is being written.
#[derive(Debug)]
struct Response {
    recipient: Recipient,
    /// The time at which it was complete.
    sent: Instant,
    bytes: usize,
}

/// The use of a [`Budget`], for metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Usage {
    /// Bytes of responses that are being read or written.
    pub bytes: usize,
    /// Size of the budget in bytes.
    pub max_bytes: usize,
    /// Reads that wait for memory.
    pub waiting: usize,
    /// Reads that have had to wait.
    pub waits: u64,
    /// Total time of the waits that have ended.
    pub waited: Duration,
    /// Responses that got fewer records for lack of memory.
    pub shortened: u64,
}

impl Budget {
    /// Creates a budget of so many bytes. Run [`Budget::watch`] for as long as it is used.
    pub fn new(bytes: usize) -> Self {
        let state = State {
            pools: Pools::new(bytes),
            in_flight: BTreeMap::new(),
            largest_holder: None,
            next_response: 0,
            waits: 0,
            waited: Duration::ZERO,
            shortened: 0,
        };
        Budget(Arc::new(BudgetInner { bytes, state: Mutex::new(state), wanted: Notify::new() }))
    }

    /// Begins a response, which holds no memory yet.
    pub fn reservation(&self, recipient: &Recipient) -> Reservation {
        Reservation::new(self.clone(), recipient.clone())
    }

    /// Returns the current use.
    pub fn usage(&self) -> Usage {
        let state = self.0.state.lock();
        Usage {
            bytes: state.pools.used(),
            max_bytes: self.0.bytes,
            waiting: state.pools.waiting(),
            waits: state.waits,
            waited: state.waited,
            shortened: state.shortened,
        }
    }

    /// Returns the client whose unwritten responses hold most memory, among the [named](Recipient::set_client) ones.
    pub fn largest_holder(&self) -> Owner {
        let mut state = self.0.state.lock();
        if let Some((owner, found)) = &state.largest_holder
            && found.elapsed() < HOLDER_KEPT
        {
            return owner.clone();
        }
        let mut held = BTreeMap::<ClientName, usize>::new();
        for response in state.in_flight.values() {
            if let Some(client) = response.recipient.client() {
                *held.entry(client).or_default() += response.bytes;
            }
        }
        let largest = held.into_iter().max_by_key(|(_, bytes)| *bytes);
        let owner = largest.map_or(Owner::Unknown, |(client, _)| Owner::Client(client));
        state.largest_holder = Some((owner.clone(), Instant::now()));
        owner
    }

    /// Disconnects recipients that have stopped reading: after `idle`, or after 5 s while others wait for memory.
    pub async fn watch(&self, idle: Duration) -> ! {
        loop {
            if self.disconnect_stalled(idle, false) {
                tokio::time::sleep(STALL_CHECK).await;
            } else {
                let _ = tokio::time::timeout(idle / 4, self.0.wanted.notified()).await;
            }
        }
    }

    /// Disconnects recipients that have read nothing for 5 s, because a read waits for other memory that responses hold.
    pub fn reclaim(&self) {
        self.disconnect_stalled(Duration::MAX, true);
    }

    /// Returns whether a read waits.
    fn disconnect_stalled(&self, idle: Duration, is_wanted: bool) -> bool {
        let state = self.0.state.lock();
        let now = Instant::now();
        let is_wanted = is_wanted || state.pools.waiting() > 0;
        for Response { recipient, sent, .. } in state.in_flight.values() {
            let stalled = now.saturating_duration_since(recipient.last_progress().max(*sent));
            if stalled >= idle {
                recipient.disconnect(CloseReason::Unread);
            } else if is_wanted && stalled >= STALL {
                recipient.disconnect(CloseReason::Memory);
            }
        }
        is_wanted
    }
}
