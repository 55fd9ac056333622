//! A limit of bytes per second, shared by many tasks.

use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// Longest time for which unused capacity is saved up.
const BURST: Duration = Duration::from_millis(100);
/// Longest pause, after which the limit is checked again.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Limits the bytes per second. Spending is never refused: a large batch leads to a longer pause after it.
#[derive(Debug)]
pub struct Throttle {
    /// 0: no limit.
    bytes_per_second: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// Bytes that may be spent; negative while the limit is exceeded.
    balance: f64,
    updated: Instant,
}

impl Throttle {
    pub fn new(bytes_per_second: u64) -> Self {
        let state = Mutex::new(State { balance: 0.0, updated: Instant::now() });
        Throttle { bytes_per_second: AtomicU64::new(bytes_per_second), state }
    }

    /// Changes the limit; 0: none.
    pub fn limit(&self, bytes_per_second: u64) {
        // Bytes that exceeded the old limit would delay the first bytes under the new one for long.
        if self.bytes_per_second.swap(bytes_per_second, Ordering::Relaxed) != bytes_per_second {
            *self.state.lock() = State { balance: 0.0, updated: Instant::now() };
        }
    }

    fn rate(&self) -> u64 {
        self.bytes_per_second.load(Ordering::Relaxed)
    }

    /// Records copied bytes, `new` of which were written since the last call and do not count.
    pub fn spend(&self, bytes: u64, new: u64) {
        if self.rate() > 0 {
            self.refill().balance -= bytes.saturating_sub(new) as f64;
        }
    }

    /// Time until more may be copied; `None`: at once.
    pub fn pause(&self) -> Option<Duration> {
        let rate = self.rate();
        if rate == 0 {
            return None;
        }
        let missing = -self.refill().balance;
        let pause = Duration::try_from_secs_f64(missing.max(0.0) / rate as f64).unwrap_or(PAUSE_MAX);
        (!pause.is_zero()).then(|| pause.min(PAUSE_MAX))
    }

    fn refill(&self) -> parking_lot::MutexGuard<'_, State> {
        let mut state = self.state.lock();
        let rate = self.rate() as f64;
        let now = Instant::now();
        let earned = rate * (now - state.updated).as_secs_f64();
        state.balance = (state.balance + earned).min(rate * BURST.as_secs_f64());
        state.updated = now;
        state
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn copying_keeps_to_the_limit_and_new_records_do_not_count() {
        let throttle = Throttle::new(1_000_000);
        let begin = Instant::now();
        let mut copied = 0;
        while begin.elapsed() < Duration::from_secs(10) {
            match throttle.pause() {
                Some(pause) => tokio::time::sleep(pause + Duration::from_micros(1)).await,
                None => {
                    throttle.spend(300_000, 100_000);
                    copied += 300_000;
                }
            }
        }
        assert!((14_000_000..16_000_000).contains(&copied), "{copied} bytes in 10 s");
        assert_eq!(Throttle::new(0).pause(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_limit_holds_at_once() {
        let throttle = Throttle::new(1);
        throttle.spend(1_000_000, 0);
        assert_eq!(throttle.pause(), Some(PAUSE_MAX));
        throttle.limit(1_000_000);
        assert_eq!(throttle.pause(), None);
        throttle.spend(100_000, 0);
        assert_eq!(throttle.pause(), Some(Duration::from_millis(100)));
        throttle.limit(0);
        assert_eq!(throttle.pause(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_batch_is_copied_and_then_waited_for() {
        let throttle = Throttle::new(1_000);
        assert_eq!(throttle.pause(), None);
        throttle.spend(5_000, 0);
        let mut waited = Duration::ZERO;
        while let Some(pause) = throttle.pause() {
            tokio::time::sleep(pause + Duration::from_micros(1)).await;
            waited += pause;
        }
        assert!((4_900..5_100).contains(&waited.as_millis()), "{waited:?}");
    }
}
