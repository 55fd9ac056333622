//! Schedules payments at a fixed rate, independent of earlier results (an open loop), so that a temporary
//! slowdown of the cluster becomes visible. Pure: the time since the start is passed to each call.
//!
//! ```text
//!  due = time × rate ──► behind ──take, a few at a time──► sent
//!                          └─ older than MAX_OVERDUE ─► shed, and counted
//! ```
//!
//! Invariant: taken + behind + shed equals the payments that came due, within one.

use std::time::Duration;

/// Payments that are overdue by more than this are dropped.
const MAX_OVERDUE: Duration = Duration::from_secs(10);
const MINUTE_NS: u128 = 60_000_000_000;

/// Hands out payments as they become due.
#[derive(Debug)]
pub(super) struct Pacer {
    per_minute: u32,
    /// Time up to which payments were counted.
    counted: Duration,
    /// Fraction of the next payment, in units of 1/[`MINUTE_NS`].
    part: u128,
    behind: u64,
    shed: u64,
}

/// Payments to send now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DuePayments {
    /// Number of payments.
    pub(super) count: u64,
    /// How long the first of them has been due. Each further one has been due for [`apart`](Self::apart)
    /// less.
    pub(super) since: Duration,
    /// Time between two payments.
    pub(super) apart: Duration,
}

impl DuePayments {
    /// How long the payment `index` has been due.
    pub(super) fn age(&self, index: u64) -> Duration {
        self.since.saturating_sub(self.apart.saturating_mul(u32::try_from(index).unwrap_or(u32::MAX)))
    }
}

impl Pacer {
    /// `per_minute` must be greater than 0.
    pub(super) fn new(per_minute: u32) -> Pacer {
        Pacer { per_minute: per_minute.max(1), counted: Duration::ZERO, part: 0, behind: 0, shed: 0 }
    }

    /// Changes the rate from `now` on. Payments that are already due remain so.
    pub(super) fn set_rate(&mut self, now: Duration, per_minute: u32) {
        if per_minute != self.per_minute {
            self.count(now);
            self.per_minute = per_minute.max(1);
        }
    }

    /// Takes up to `most` of the payments due at `now`, oldest first.
    pub(super) fn take(&mut self, now: Duration, most: u64) -> DuePayments {
        self.count(now);
        let apart = Duration::from_nanos((MINUTE_NS / u128::from(self.per_minute)) as u64);
        let since = apart.saturating_mul(u32::try_from(self.behind).unwrap_or(u32::MAX));
        let count = self.behind.min(most);
        self.behind -= count;
        DuePayments { count, since, apart }
    }

    /// Counts the payments that became due up to `now`.
    fn count(&mut self, now: Duration) {
        let passed = now.saturating_sub(self.counted);
        self.counted = self.counted.max(now);
        let grown = self.part + passed.as_nanos() * u128::from(self.per_minute);
        self.part = grown % MINUTE_NS;
        self.behind += (grown / MINUTE_NS) as u64;
        let most = (MAX_OVERDUE.as_nanos() * u128::from(self.per_minute) / MINUTE_NS) as u64;
        let beyond = self.behind.saturating_sub(most);
        self.behind -= beyond;
        self.shed += beyond;
    }

    /// Number of payments that are due and not taken yet.
    pub(super) fn behind(&self) -> u64 {
        self.behind
    }

    /// Number of payments that were dropped because they were overdue for too long.
    pub(super) fn shed(&self) -> u64 {
        self.shed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn the_rate_is_met_whatever_the_polling_interval() {
        for (rate, step) in [(10_000, 7), (100_000, 5), (999_999, 13), (1_000_000, 1)] {
            let mut pacer = Pacer::new(rate);
            let times = (1..).map(|i| ms(i * step)).take_while(|t| *t <= ms(60_000));
            let sent: u64 = times.map(|t| pacer.take(t, u64::MAX).count).sum();
            let due = u64::from(rate) * (60_000 / step * step) / 60_000;
            assert!(due.abs_diff(sent) <= 1, "{rate}: {sent} of {due}");
            assert_eq!((pacer.shed(), pacer.behind()), (0, 0));
        }
    }

    #[test]
    fn overdue_payments_keep_their_due_times() {
        let mut pacer = Pacer::new(60_000);
        assert_eq!(pacer.take(ms(10), 1_000).count, 10);
        // Nothing was taken for two seconds, as when a buffer is full.
        let due = pacer.take(ms(2_010), 500);
        assert_eq!(due, DuePayments { count: 500, since: ms(2_000), apart: ms(1) });
        assert_eq!((due.age(0), due.age(499), due.age(5_000)), (ms(2_000), ms(1_501), Duration::ZERO));
        assert_eq!(pacer.take(ms(2_010), 500).since, ms(1_500));
        assert_eq!(pacer.behind(), 1_000);
        pacer.set_rate(ms(3_010), 120_000);
        assert_eq!(pacer.behind(), 2_000, "what came due at the old rate stays due");
        assert_eq!(pacer.take(ms(4_010), u64::MAX).count, 4_000);
    }

    #[test]
    fn payments_that_are_too_old_are_dropped_and_counted() {
        let mut pacer = Pacer::new(60_000);
        pacer.set_rate(ms(60_000), 30_000);
        assert_eq!((pacer.behind(), pacer.shed()), (10_000, 50_000));
        pacer.take(ms(60_000), 1);
        assert_eq!((pacer.behind(), pacer.shed()), (4_999, 55_000), "the bound is a time, at the new rate");
    }

    proptest! {
        #[test]
        fn every_due_payment_is_accounted_for(
            steps in proptest::collection::vec((0_u64..30_000, 10_000_u32..1_000_000, 0_u64..100_000), 1..60),
        ) {
            let mut pacer = Pacer::new(100_000);
            let mut now = 0;
            let mut rate = 100_000_u64;
            let mut taken = 0;
            let mut due = 0_u64;
            for (passed, next_rate, most) in steps {
                now += passed;
                // In units of 1/60 000 payment.
                due += passed * rate;
                taken += pacer.take(ms(now), most).count;
                pacer.set_rate(ms(now), next_rate);
                rate = u64::from(next_rate);
                let accounted = taken + pacer.behind() + pacer.shed();
                prop_assert_eq!(due / 60_000, accounted);
            }
        }
    }
}
