//! `demo.analytics`: number, sum and distribution of the payments of each merchant. It can go back and read
//! records again, and then checks that the log still has the same content: the same number of payments with
//! the same sum in each partition.

use super::super::payment::Payment;
use super::super::report::{Merchant, Work};
use super::MAX_NAME;
use hdrhistogram::Histogram;
use std::collections::BTreeMap;

/// Maximum number of merchants. Further ones are combined as `others`.
const MAX_MERCHANTS: usize = 20;
const OTHERS: &str = "others";
/// Larger amounts are recorded as this one in the percentiles.
const MOST_CENTS: u64 = 10_000_000;

/// Statistics, and the state of the current replay.
#[derive(Debug, Default)]
pub(in super::super) struct Analytics {
    merchants: BTreeMap<String, MerchantStats>,
    /// Totals of each partition. Each record counts once.
    read: BTreeMap<i32, Totals>,
    mark: BTreeMap<i32, Totals>,
    /// Partitions being replayed, until they reach the position at which the replay began.
    replaying: BTreeMap<i32, Replay>,
    replays: u64,
    verified: u64,
    mismatched: u64,
}

#[derive(Debug)]
struct MerchantStats {
    count: u64,
    cents: u64,
    amounts: Histogram<u32>,
}

/// Totals of the records before offset `next`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Totals {
    next: i64,
    count: u64,
    cents: u64,
}

#[derive(Clone, Copy, Debug)]
struct Replay {
    /// Totals when the replay began. The replay must arrive at the same ones.
    expected: Totals,
    found: Totals,
}

impl Analytics {
    /// Counts a payment that is read for the first time.
    pub(in super::super) fn take(&mut self, partition: i32, offset: i64, payment: &Payment<'_>) {
        self.record(partition, offset, payment.amount_cents);
        let known = self.merchants.contains_key(payment.merchant);
        let name = if known || self.merchants.len() < MAX_MERCHANTS { payment.merchant } else { OTHERS };
        if !self.merchants.contains_key(name) {
            let amounts = Histogram::new_with_bounds(1, MOST_CENTS, 2).expect("the bounds are constant");
            let name = name.chars().take(MAX_NAME).collect();
            self.merchants.insert(name, MerchantStats { count: 0, cents: 0, amounts });
        }
        if let Some(stats) = self.merchants.get_mut(name) {
            stats.count += 1;
            stats.cents += payment.amount_cents;
            stats.amounts.saturating_record(payment.amount_cents.clamp(1, MOST_CENTS));
        }
    }

    fn record(&mut self, partition: i32, offset: i64, cents: u64) {
        let read = self.read.entry(partition).or_default();
        *read = Totals { next: offset + 1, count: read.count + 1, cents: read.cents + cents };
    }

    /// Processes a payment that is read again.
    pub(in super::super) fn take_again(&mut self, partition: i32, offset: i64, payment: &Payment<'_>) {
        let Some(replaying) = self.replaying.get_mut(&partition) else { return };
        // A rebalance during the replay can deliver a record twice; it counts once.
        if offset < replaying.found.next {
            return;
        }
        replaying.found.next = offset + 1;
        replaying.found.count += 1;
        replaying.found.cents += payment.amount_cents;
        self.close(partition);
    }

    /// Compares the totals once the replay of a partition has reached its end.
    fn close(&mut self, partition: i32) {
        let Some(replaying) = self.replaying.get(&partition).filter(|a| a.found.next >= a.expected.next)
        else {
            return;
        };
        let same = replaying.found == replaying.expected;
        self.verified += u64::from(same);
        self.mismatched += u64::from(!same);
        self.replaying.remove(&partition);
    }

    /// Marks the current position as the start of the next replay.
    pub(in super::super) fn mark(&mut self) {
        self.mark = self.read.clone();
    }

    /// Begins a replay of everything since the mark, and returns the start offset of each partition. Empty if
    /// nothing was read since then.
    pub(in super::super) fn replay(&mut self) -> BTreeMap<i32, i64> {
        let mut from = BTreeMap::new();
        self.replaying.clear();
        for (partition, marked) in std::mem::take(&mut self.mark) {
            let Some(read) = self.read.get(&partition).filter(|read| read.next > marked.next) else {
                continue;
            };
            self.replaying.insert(partition, Replay { expected: *read, found: marked });
            from.insert(partition, marked.next);
        }
        self.replays += u64::from(!from.is_empty());
        from
    }

    /// Cancels the replay of a partition, for example because the log no longer contains its start.
    pub(in super::super) fn cannot_replay(&mut self, partition: i32) {
        self.replaying.remove(&partition);
    }

    /// Whether a replay is in progress.
    pub(in super::super) fn is_replaying(&self) -> bool {
        !self.replaying.is_empty()
    }

    pub(in super::super) fn figures(&self) -> Work {
        let merchant = |(name, stats): (&String, &MerchantStats)| Merchant {
            name: name.clone(),
            count: stats.count,
            cents: stats.cents,
            p50_cents: stats.amounts.value_at_quantile(0.5),
            p99_cents: stats.amounts.value_at_quantile(0.99),
        };
        let mut merchants: Vec<Merchant> = self.merchants.iter().map(merchant).collect();
        merchants.sort_by(|a, b| b.cents.cmp(&a.cents).then_with(|| a.name.cmp(&b.name)));
        Work::Analytics {
            merchants,
            replays: self.replays,
            partitions_verified: self.verified,
            partitions_mismatched: self.mismatched,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn payment(merchant: &str, amount_cents: u64) -> Payment<'_> {
        Payment { id: "p", account: "acc-00001", merchant, amount_cents }
    }

    fn verdicts(analytics: &Analytics) -> (u64, u64, u64) {
        match analytics.figures() {
            Work::Analytics { replays, partitions_verified, partitions_mismatched, .. } => {
                (replays, partitions_verified, partitions_mismatched)
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn merchants_are_ordered_by_sum_and_have_their_own_percentiles() {
        let mut analytics = Analytics::default();
        for cents in 1..=100 {
            analytics.take(0, cents - 1, &payment("small", cents as u64));
            analytics.take(1, cents - 1, &payment("large", cents as u64 * 1_000));
        }
        let Work::Analytics { merchants, .. } = analytics.figures() else { panic!() };
        let small = Merchant { name: "small".into(), count: 100, cents: 5_050, p50_cents: 50, p99_cents: 99 };
        assert_eq!(merchants.len(), 2);
        assert_eq!((merchants[0].name.as_str(), &merchants[1]), ("large", &small));
        assert!(merchants[0].p50_cents.abs_diff(50_000) < 500, "{:?}", merchants[0]);
    }

    #[test]
    fn the_number_of_merchants_is_bounded() {
        let mut analytics = Analytics::default();
        for offset in 0..1_000 {
            analytics.take(0, offset, &payment(&format!("m{offset}"), 1));
        }
        assert_eq!(analytics.merchants.len(), MAX_MERCHANTS + 1);
        assert_eq!(analytics.merchants[OTHERS].count, 1_000 - MAX_MERCHANTS as u64);
    }

    #[test]
    fn a_replay_with_the_same_totals_verifies_the_partition() {
        let mut analytics = Analytics::default();
        assert!(analytics.replay().is_empty(), "there is no mark");
        for offset in 0..10 {
            analytics.take(0, offset, &payment("m", 5));
        }
        analytics.mark();
        for offset in 10..20 {
            analytics.take(0, offset, &payment("m", offset as u64));
        }
        analytics.take(1, 3, &payment("m", 1));
        analytics.mark();
        assert!(analytics.replay().is_empty(), "nothing was read since the mark");
        analytics.mark();
        analytics.take(0, 20, &payment("m", 7));
        analytics.take(0, 25, &payment("m", 8));
        assert_eq!(analytics.replay(), BTreeMap::from([(0, 20)]));
        analytics.take_again(0, 20, &payment("m", 7));
        // After a rebalance, the record is delivered again.
        analytics.take_again(0, 20, &payment("m", 7));
        assert!(analytics.is_replaying());
        analytics.take_again(0, 25, &payment("m", 8));
        assert!(!analytics.is_replaying());
        analytics.take_again(1, 3, &payment("m", 1));
        assert_eq!(verdicts(&analytics), (1, 1, 0));
    }

    #[test]
    fn a_replay_with_different_totals_is_a_mismatch() {
        for (offsets, cents) in [(vec![0, 1, 2], 6), (vec![0, 2], 5)] {
            let mut analytics = Analytics::default();
            analytics.take(0, 9, &payment("m", 5));
            analytics.mark();
            for offset in 10..13 {
                analytics.take(0, offset, &payment("m", 5));
            }
            assert_eq!(analytics.replay(), BTreeMap::from([(0, 10)]));
            for offset in offsets {
                analytics.take_again(0, 10 + offset, &payment("m", cents));
            }
            assert_eq!(verdicts(&analytics), (1, 0, 1), "{cents}");
        }
        let mut analytics = Analytics::default();
        analytics.take(0, 9, &payment("m", 5));
        analytics.mark();
        analytics.take(0, 10, &payment("m", 5));
        analytics.replay();
        analytics.cannot_replay(0);
        assert!(!analytics.is_replaying());
        assert_eq!(verdicts(&analytics), (1, 0, 0));
    }
}
