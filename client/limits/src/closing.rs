//! Closing the connections of silent and slow clients.

use futures::task::AtomicWaker;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};

/// Reason why a listener closes the connection of a silent or slow client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CloseReason {
    /// No request arrived for `connections.max.idle.ms`.
    Idle,
    /// The client was silent while the listener's connections ran out.
    Crowded,
    /// The client read nothing of a response for `connections.max.idle.ms`.
    Unread,
    /// The client read nothing of a response while others waited for memory.
    Memory,
    /// The client did not authenticate in time.
    Login,
    /// A request began and did not arrive whole in time.
    SlowRequest,
}

impl CloseReason {
    const ALL: [CloseReason; 6] =
        [Self::Idle, Self::Crowded, Self::Unread, Self::Memory, Self::Login, Self::SlowRequest];

    /// The value of the label `reason` in metrics.
    pub fn label(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Crowded => "crowded",
            Self::Unread => "unread",
            Self::Memory => "memory",
            Self::Login => "login",
            Self::SlowRequest => "slow_request",
        }
    }
}

impl std::fmt::Display for CloseReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Idle => "it sent no request for connections.max.idle.ms",
            Self::Crowded => "it sent no request, and the connections are running out (max.connections)",
            Self::Unread => "it read nothing of a response for connections.max.idle.ms",
            Self::Memory => {
                "it stopped reading a response while other consumers waited for memory (fetch.inflight.max.bytes)"
            }
            Self::Login => "it did not authenticate in time",
            Self::SlowRequest => "its request did not arrive whole in time",
        })
    }
}

impl std::error::Error for CloseReason {}

/// Numbers of closed connections, by reason.
#[derive(Debug, Default)]
pub struct CloseCounts([AtomicU64; CloseReason::ALL.len()]);

impl CloseCounts {
    /// Counts one connection.
    pub fn count(&self, reason: CloseReason) {
        self.0[reason as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the label and the count of each reason.
    pub fn read(&self) -> [(&'static str, u64); CloseReason::ALL.len()] {
        CloseReason::ALL.map(|reason| (reason.label(), self.0[reason as usize].load(Ordering::Relaxed)))
    }
}

/// Tells the task that serves a connection to close it.
#[derive(Clone, Debug, Default)]
pub struct Disconnect(Arc<(OnceLock<CloseReason>, AtomicWaker)>);

impl Disconnect {
    /// Orders the close. The first reason counts.
    pub fn order(&self, reason: CloseReason) {
        let (ordered, waker) = &*self.0;
        if ordered.set(reason).is_ok() {
            waker.wake();
        }
    }

    /// Returns the reason, if the close is ordered.
    pub fn reason(&self) -> Option<CloseReason> {
        self.0.0.get().copied()
    }

    /// Returns the reason once the close is ordered. Only one task may poll.
    pub fn poll(&self, cx: &mut Context<'_>) -> Poll<CloseReason> {
        let (ordered, waker) = &*self.0;
        waker.register(cx.waker());
        ordered.get().copied().map_or(Poll::Pending, Poll::Ready)
    }
}

/// Tells silent connections when their listener has at most a tenth of its connections left.
#[derive(Clone, Debug)]
pub struct ConnectionPressure {
    slots: Arc<Semaphore>,
    max: usize,
    crowded: Arc<Notify>,
}

impl ConnectionPressure {
    /// `slots` has a permit for each further connection, and `max` of them while none is open.
    pub fn new(slots: Arc<Semaphore>, max: usize) -> Self {
        ConnectionPressure { slots, max, crowded: Arc::default() }
    }

    fn is_crowded(&self) -> bool {
        self.slots.available_permits() <= self.max / 10
    }

    /// Call this after a connection has taken its slot.
    pub fn slot_taken(&self) {
        if self.is_crowded() {
            self.crowded.notify_waiters();
        }
    }

    /// Waits as long as a connection may be silent: for `idle`, or for at least `crowded` if connections run out.
    pub async fn silence(self, crowded: Duration, idle: Duration) -> CloseReason {
        let run_out = async {
            tokio::time::sleep(crowded).await;
            loop {
                let notified = self.crowded.notified();
                if self.is_crowded() {
                    return CloseReason::Crowded;
                }
                notified.await;
            }
        };
        tokio::time::timeout(idle, run_out).await.unwrap_or(CloseReason::Idle)
    }
}
