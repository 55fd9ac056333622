//! The clocks of a node: monotonic time, and the wall clock as `core::clock` checks it against the cluster's time.

use super::Env;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use strandline_core::clock::{ClockJump, ClockNotice, NodeClock};
use strandline_core::pauses::Pauses;
use strandline_storage::Store;
use tokio::time::{Instant, Interval, MissedTickBehavior};

/// Longest interval between the times at which long polls end, in milliseconds.
const SLOT_MAX_MS: u64 = 32;

pub struct Clock {
    env: Arc<dyn Env>,
    state: Mutex<NodeClock>,
    started: Instant,
    pauses: Mutex<Pauses>,
}

impl Clock {
    pub fn new(env: Arc<dyn Env>, store: &Store) -> Self {
        let state = Mutex::new(NodeClock::after(store.newest_append_ms()));
        Clock { env, state, started: Instant::now(), pauses: Mutex::default() }
    }

    /// Monotonic time in milliseconds. Every decision about time-outs uses it.
    pub fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    /// Milliseconds of [`Clock::now_ms`] in which this process did not run.
    pub fn paused_ms(&self) -> u64 {
        self.pauses.lock().total_ms(self.now_ms())
    }

    /// Monotonic time in milliseconds that stands still during a pause. It measures the silence of others.
    pub fn running_ms(&self) -> u64 {
        let mut pauses = self.pauses.lock();
        let now_ms = self.now_ms();
        now_ms - pauses.total_ms(now_ms)
    }

    /// Time in milliseconds since 1970, to stamp records and commits with: this node's wall clock, or the
    /// cluster's time while the two disagree.
    pub fn wall_ms(&self) -> i64 {
        self.state.lock().time_ms(self.env.wall_clock_ms(), self.now_ms())
    }

    /// The time with which the store dates appends. `None` while it may be wrong: until the cluster has agreed on
    /// a time after a start, and for a while after that has jumped.
    pub fn known_ms(&self) -> Option<i64> {
        self.state.lock().known_ms(self.env.wall_clock_ms(), self.now_ms())
    }

    /// See [`NodeClock::delivery_ms`].
    pub fn delivery_ms(&self, proven_ms: i64) -> Option<i64> {
        self.state.lock().delivery_ms(proven_ms, self.env.wall_clock_ms(), self.now_ms())
    }

    /// See [`NodeClock::recent_jump`].
    pub fn recent_jump(&self) -> Option<ClockJump> {
        self.state.lock().recent_jump(self.now_ms())
    }

    /// See [`NodeClock::proven_ms`].
    pub fn proven_ms(&self) -> Option<i64> {
        self.state.lock().proven_ms(self.env.wall_clock_ms(), self.now_ms())
    }

    /// The wall clock, if retention may delete records by it. `None` while it does not agree with the
    /// cluster's time.
    pub fn trusted_ms(&self) -> Option<i64> {
        self.state.lock().trusted_ms(self.env.wall_clock_ms(), self.now_ms())
    }

    /// Difference between this node's wall clock and the cluster's time, positive if it is ahead. `None`
    /// while unknown.
    pub fn ahead_ms(&self) -> Option<i64> {
        self.state.lock().ahead_ms(self.env.wall_clock_ms(), self.now_ms())
    }

    /// Returns a time at least `wait` from now, and later by at most a tenth of it and [`SLOT_MAX_MS`]. Such times
    /// fall on common slots, so that one wake-up of a thread ends many waits.
    pub fn shared_deadline(&self, wait: Duration) -> Instant {
        self.shared_deadline_after(Instant::now(), wait)
    }

    /// Like [`Clock::shared_deadline`], for a wait that has begun.
    pub fn shared_deadline_after(&self, began: Instant, wait: Duration) -> Instant {
        self.started + end_of_slot(began - self.started, wait)
    }

    /// Returns the next time at which the longest slots of [`Clock::shared_deadline`] end.
    pub fn next_shared_time(&self) -> Instant {
        self.started + Duration::from_millis((self.now_ms() + 1).next_multiple_of(SLOT_MAX_MS))
    }

    /// Compares the wall clock with the cluster's time, as received from the controller (`None`: there is
    /// none), and tells the store if the time is unknown or has jumped.
    pub fn compare(&self, cluster_ms: Option<i64>, store: &Store) -> Option<ClockNotice> {
        let slept_ms = self.env.slept_ms();
        let wall_ms = self.env.wall_clock_ms();
        let now_ms = self.now_ms();
        let (was_known, notice) = {
            let mut clock = self.state.lock();
            let was_known = clock.known_ms(wall_ms, now_ms).is_some();
            clock.set_slept(slept_ms);
            let notice = clock.update(cluster_ms, wall_ms, now_ms);
            if clock.known_ms(wall_ms, now_ms).is_none() {
                // Under the lock, so that no append is dated with the time to which the clocks have jumped.
                store.set_time(None);
            }
            (was_known, notice)
        };
        // While the time was unknown, nothing was dated by these clocks.
        if let Some(ClockNotice::Jumped { by_ms }) = notice
            && by_ms > 0
            && was_known
        {
            store.clocks_set_forward(by_ms);
        }
        notice
    }
}

/// Rounds `now + wait` up to a slot. Slots are powers of two, so that waits of different lengths share them.
fn end_of_slot(now: Duration, wait: Duration) -> Duration {
    let Some(exponent) = (wait.as_millis() / 10).min(SLOT_MAX_MS.into()).checked_ilog2() else {
        return now + wait;
    };
    let end_ms = (now + wait).as_nanos().div_ceil(1_000_000) as u64;
    Duration::from_millis(end_ms.next_multiple_of(1 << exponent))
}

/// Returns an interval whose first tick is immediate. After a late tick, the next one follows a whole period later.
pub fn every(period: Duration) -> Interval {
    let mut interval = tokio::time::interval(period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn waits_share_their_ends_and_are_never_short_and_little_longer() {
        let starts = || (0..1_000).map(|n| Duration::from_micros(n * 997));
        for wait in [0, 1, 9, 10, 25, 100, 500, 60_000].map(Duration::from_millis) {
            let longest = wait + (wait / 10).min(Duration::from_millis(SLOT_MAX_MS));
            for now in starts() {
                assert!((wait..=longest).contains(&(end_of_slot(now, wait) - now)), "{wait:?} from {now:?}");
            }
        }
        let ends: BTreeSet<_> = starts().map(|now| end_of_slot(now, Duration::from_millis(500))).collect();
        assert_eq!(ends.len(), 32);
    }
}
