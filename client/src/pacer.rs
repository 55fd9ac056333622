//! Lets the runtime's other tasks run while an application works through buffered records.
//!
//! Tokio's budget counts calls: with 40 ms of work for each record, a task would keep its thread for five seconds. On a
//! runtime with one thread, heartbeats and commits need that thread, too.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;
use tokio::time::Instant;

/// Time for which the application may keep its thread.
const SLICE: Duration = Duration::from_millis(5);
/// Turns of the scheduler in one pause. A timer, a request and its response each take one.
const TURNS: u8 = 4;
/// Most calls between two looks at the clock, which costs as much as handing out a record.
const STRIDE_MAX: u8 = 16;
/// Calls count as fast if the time between two looks at the clock is below this.
const FAST: Duration = Duration::from_micros(100);

/// Set once the scheduler has had a turn.
struct YieldFlag(AtomicBool);

impl Wake for YieldFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Decides when a source of records yields although it has one. It does so only if the application has not yielded
/// elsewhere, so a caller that polls once and gives up still gets its records.
pub(crate) struct Pacer {
    turned: Arc<YieldFlag>,
    slice_start: Instant,
    last_look: Instant,
    stride: u8,
    calls_left: u8,
    turns_left: u8,
}

impl Default for Pacer {
    fn default() -> Self {
        let now = Instant::now();
        let turned = Arc::new(YieldFlag(AtomicBool::new(true)));
        Pacer { turned, slice_start: now, last_look: now, stride: 0, calls_left: 0, turns_left: 0 }
    }
}

impl Pacer {
    /// Returns `Pending` for the turns of a pause. Call it once for each record.
    #[inline]
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.calls_left > 0 {
            self.calls_left -= 1;
            return Poll::Ready(());
        }
        self.look_at_clock(cx)
    }

    fn look_at_clock(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let now = Instant::now();
        if now - self.slice_start >= SLICE {
            self.slice_start = now;
            let has_turned = self.turned.0.load(Ordering::Relaxed);
            self.turns_left = if has_turned { 0 } else { TURNS };
        } else if self.turns_left == 0 && !self.turned.0.load(Ordering::Relaxed) {
            self.set_stride(now);
            return Poll::Ready(());
        }
        if self.turns_left > 0 {
            self.turns_left -= 1;
            wake_after_turn(cx.waker());
            return Poll::Pending;
        }
        // The slice begins with the last turn that was seen.
        self.slice_start = now;
        self.turned.0.store(false, Ordering::Relaxed);
        wake_after_turn(&Waker::from(self.turned.clone()));
        self.set_stride(now);
        Poll::Ready(())
    }

    fn set_stride(&mut self, now: Instant) {
        let is_fast = now - self.last_look < FAST;
        self.last_look = now;
        self.stride = if is_fast { STRIDE_MAX.min(self.stride + 1) } else { 0 };
        self.calls_left = self.stride;
    }
}

/// Wakes `waker` when the scheduler has run the other tasks, and has looked at its timers and sockets. A plain wake-up
/// would not wait for the latter.
fn wake_after_turn(waker: &Waker) {
    let _ = pin!(tokio::task::yield_now()).poll(&mut Context::from_waker(waker));
}
