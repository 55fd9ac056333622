//! A lock-free histogram of durations.
//!
//! Buckets are log-linear: there are 16 in each power of two of microseconds, so a quantile is at most 6.25 %
//! too large.

use crate::{HistogramReading, LATENCY};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Number of buckets per power of two.
const SLICES: usize = 16;
/// Number of powers of two above the first [`SLICES`] microseconds: up to 2^26 µs (67 s). Longer durations go
/// to the last bucket.
const POWERS: usize = 22;
const BUCKETS: usize = SLICES * (POWERS + 1);

/// Counts by bucket since the start, and the sum of all durations in microseconds.
#[derive(Debug)]
pub struct Latency([AtomicU64; BUCKETS], AtomicU64);

impl Default for Latency {
    fn default() -> Self {
        Latency(std::array::from_fn(|_| AtomicU64::new(0)), AtomicU64::new(0))
    }
}

/// Counts by bucket at one point in time.
#[derive(Clone, Debug)]
pub struct LatencyCounts(Box<[u64]>);

impl Default for LatencyCounts {
    fn default() -> Self {
        LatencyCounts(vec![0; BUCKETS].into())
    }
}

fn bucket(micros: u64) -> usize {
    if micros < SLICES as u64 {
        return micros as usize;
    }
    // The highest bit determines the power, the next four the slice.
    let power = micros.ilog2() as usize - 4;
    let slice = (micros >> power) as usize - SLICES;
    ((power + 1) * SLICES + slice).min(BUCKETS - 1)
}

/// Upper limit of a bucket, in microseconds.
fn upper(bucket: usize) -> u64 {
    if bucket < SLICES {
        return bucket as u64;
    }
    let power = bucket / SLICES - 1;
    let slice = bucket % SLICES;
    ((SLICES + slice + 1) as u64) << power
}

impl Latency {
    /// Records a duration.
    pub fn record(&self, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.0[bucket(micros)].fetch_add(1, Ordering::Relaxed);
        self.1.fetch_add(micros, Ordering::Relaxed);
    }

    /// Converts to the buckets of the metrics page. A duration counts below a limit only if its whole bucket
    /// does.
    pub fn reading(&self) -> HistogramReading {
        let counts = self.counts();
        let mut counted = counts.0.iter().enumerate().peekable();
        let below = |bound: u64, counted: &mut std::iter::Peekable<_>| {
            let mut sum = 0;
            while let Some((_, count)) = counted.next_if(|(at, _): &(usize, &u64)| upper(*at) <= bound) {
                sum += count;
            }
            sum
        };
        let mut buckets: Vec<(f64, u64)> = LATENCY
            .upper
            .iter()
            .map(|bound| (*bound as f64 / LATENCY.scale, below(*bound, &mut counted)))
            .collect();
        buckets.push((f64::INFINITY, counted.map(|(_, count)| count).sum()));
        let sum = self.1.load(Ordering::Relaxed) as f64 / LATENCY.scale;
        HistogramReading { count: counts.0.iter().sum(), buckets, sum }
    }

    /// The counts since the start.
    pub fn counts(&self) -> LatencyCounts {
        LatencyCounts(self.0.iter().map(|count| count.load(Ordering::Relaxed)).collect())
    }
}

impl LatencyCounts {
    /// The buckets that are not empty, by their longest duration in microseconds.
    pub fn by_micros(&self) -> BTreeMap<u64, u64> {
        let used = self.0.iter().enumerate().filter(|(_, count)| **count > 0);
        used.map(|(at, count)| (upper(at) - u64::from(at >= SLICES), *count)).collect()
    }

    /// The reverse of [`LatencyCounts::by_micros`]. The durations may come from other buckets.
    pub fn from_micros(durations: &BTreeMap<u64, u64>) -> LatencyCounts {
        let mut counts = LatencyCounts::default();
        for (micros, count) in durations {
            let own = &mut counts.0[bucket(*micros)];
            *own = own.saturating_add(*count);
        }
        counts
    }

    /// The counts of both.
    pub fn plus(&self, other: &LatencyCounts) -> LatencyCounts {
        LatencyCounts(self.0.iter().zip(&other.0).map(|(own, other)| own.saturating_add(*other)).collect())
    }

    /// The counts since `before`.
    pub fn since(&self, before: &LatencyCounts) -> LatencyCounts {
        LatencyCounts(self.0.iter().zip(&before.0).map(|(now, then)| now.saturating_sub(*then)).collect())
    }

    /// The 50th, 95th and 99th percentile in milliseconds, rounded up to the limit of the bucket; `None`
    /// without data.
    pub fn percentiles(&self) -> Option<[f64; 3]> {
        let total = self.0.iter().copied().fold(0, u64::saturating_add);
        (total > 0).then(|| [50, 95, 99].map(|percent| self.quantile(total, percent) as f64 / 1000.0))
    }

    fn quantile(&self, total: u64, percent: u64) -> u64 {
        let rank = (u128::from(total) * u128::from(percent)).div_ceil(100);
        let mut passed = 0;
        for (bucket, count) in self.0.iter().enumerate() {
            passed += u128::from(*count);
            if passed >= rank {
                return upper(bucket);
            }
        }
        upper(BUCKETS - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn percentiles_cover_only_the_period_since_the_last_reading() {
        let latency = Latency::default();
        assert_eq!(latency.counts().percentiles(), None);
        latency.record(Duration::from_secs(3600));
        let before = latency.counts();
        (1..=100).for_each(|ms| latency.record(Duration::from_millis(ms)));
        let [p50, p95, p99] = latency.counts().since(&before).percentiles().unwrap();
        for (found, exact) in [(p50, 50.0), (p95, 95.0), (p99, 99.0)] {
            assert!(found >= exact && found <= exact * 1.0626, "{found} of {exact}");
        }
    }

    #[test]
    fn every_duration_is_counted_in_one_metrics_bucket() {
        let latency = Latency::default();
        [90, 100, 240, 3_000, 40_000_000]
            .into_iter()
            .for_each(|micros| latency.record(Duration::from_micros(micros)));
        let reading = latency.reading();
        let found: Vec<_> = reading.buckets.iter().filter(|(_, count)| *count > 0).copied().collect();
        // The bucket of 100 µs reaches beyond it.
        assert_eq!(found, [(0.0001, 1), (0.00025, 2), (0.005, 1), (f64::INFINITY, 1)]);
        assert_eq!((reading.count, reading.sum), (5, 40.00343));
    }

    proptest! {
        #[test]
        fn a_duration_lies_within_the_limits_of_its_bucket(micros in 0_u64..(1 << 26)) {
            let found = bucket(micros);
            let sent = LatencyCounts::from_micros(&[(micros, 2)].into()).by_micros();
            prop_assert_eq!(LatencyCounts::from_micros(&sent).0[found], 2);
            prop_assert!(upper(found) >= micros);
            prop_assert!(upper(found) as f64 <= micros as f64 * 1.0625 + 1.0);
            prop_assert!(found == 0 || bucket(micros + 1) >= found);
        }
    }
}
