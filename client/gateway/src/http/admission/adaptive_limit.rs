//! Limit of writes in flight under overload. Pure: measurements are passed to each call.
//!
//! As long as no request is refused, the limit stays at its maximum, however many requests arrive at once. Once
//! requests are refused, more writes in flight do not increase throughput: they only queue for CPU time and delay every
//! response, including refusals. The limit then falls while runnable tasks wait for a thread, and rises again when they
//! do not, or when requests are no longer refused.

use std::time::Duration;

/// Interval between measurements.
pub(super) const TICK: Duration = Duration::from_millis(10);
/// Number of measurements behind one decision.
const WINDOW: u32 = 10;
/// Scheduling delay, averaged over a window, above which the limit is lowered while requests are refused.
const TARGET: Duration = Duration::from_millis(3);
/// Lower bound of the limit: this many writes keep the cluster busy.
const FLOOR: usize = 256;

/// The limit of writes in flight, which adapts to the scheduling delay.
#[derive(Debug)]
pub(super) struct AdaptiveLimit {
    max: usize,
    limit: usize,
    ticks: u32,
    delays: Duration,
    refused: u64,
}

impl AdaptiveLimit {
    pub(super) fn new(max: usize) -> AdaptiveLimit {
        AdaptiveLimit { max, limit: max, ticks: 0, delays: Duration::ZERO, refused: 0 }
    }

    /// Records that a ready task waited for `delay`, and that `refused` requests were refused since the last
    /// call. Returns the limit.
    pub(super) fn tick(&mut self, delay: Duration, refused: u64) -> usize {
        self.ticks += 1;
        self.delays += delay;
        self.refused += refused;
        if self.ticks == WINDOW {
            let floor = FLOOR.min(self.max);
            self.limit = match (self.refused > 0, self.delays > TARGET * WINDOW) {
                (true, true) => (self.limit - self.limit / 4).max(floor),
                (true, false) => self.limit + self.limit / 16,
                (false, _) => self.limit + self.limit / 4 + 1,
            };
            self.limit = self.limit.min(self.max);
            *self = AdaptiveLimit { limit: self.limit, ..AdaptiveLimit::new(self.max) };
        }
        self.limit
    }

    /// Whether the limit is at its maximum and nothing is being refused.
    pub(super) fn is_at_rest(&self) -> bool {
        self.limit == self.max && self.refused == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LATE: Duration = Duration::from_millis(20);

    fn window(adaptive_limit: &mut AdaptiveLimit, delay: Duration, refused: u64) -> usize {
        (1..WINDOW).for_each(|_| _ = adaptive_limit.tick(delay, refused));
        adaptive_limit.tick(delay, refused)
    }

    #[test]
    fn the_limit_stays_at_its_maximum_while_nothing_is_refused() {
        let mut adaptive_limit = AdaptiveLimit::new(4096);
        assert_eq!(window(&mut adaptive_limit, LATE, 0), 4096);
        assert!(adaptive_limit.is_at_rest());
    }

    #[test]
    fn the_limit_falls_under_overload_and_recovers() {
        let mut adaptive_limit = AdaptiveLimit::new(4096);
        assert_eq!(window(&mut adaptive_limit, LATE, 5), 3072);
        for _ in 0..20 {
            window(&mut adaptive_limit, LATE, 5);
        }
        assert_eq!(adaptive_limit.limit, FLOOR);
        assert_eq!(window(&mut adaptive_limit, Duration::ZERO, 5), FLOOR + FLOOR / 16);
        for _ in 0..20 {
            window(&mut adaptive_limit, LATE, 0);
        }
        assert!(adaptive_limit.is_at_rest());
    }

    #[test]
    fn a_short_delay_does_not_lower_the_limit() {
        let mut adaptive_limit = AdaptiveLimit::new(4096);
        adaptive_limit.tick(LATE, 5);
        (1..WINDOW).for_each(|_| _ = adaptive_limit.tick(Duration::ZERO, 5));
        assert_eq!(adaptive_limit.limit, 4096);
    }

    #[test]
    fn a_small_configured_limit_is_not_lowered() {
        let mut adaptive_limit = AdaptiveLimit::new(2);
        assert_eq!(window(&mut adaptive_limit, LATE, 5), 2);
    }
}
