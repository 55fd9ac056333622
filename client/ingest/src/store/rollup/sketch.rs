//! A mergeable sketch of a distribution, with a relative error of at most 1 % (DDSketch: Masson, Rim and Lee,
//! VLDB 2019).
//!
//! A sketch counts amounts in bins whose limits grow by [`GAMMA`]. Zero has its own bin, and negative amounts
//! mirror the positive ones. Amounts are bounded, so bins are never collapsed, and merging loses nothing.
//!
//! The encoding is a list of entries: two bytes with the bin in the low 14 bits and a count of 1 to 3 in the
//! others, or with 0 there and the count after them. A bin may repeat, so concatenating two sketches merges them.

use super::codec::{Reader, put};
use super::sums::Sums;

/// Ratio of the limits of a bin. The error is at most (γ − 1) / (γ + 1).
const GAMMA: f64 = 1.02;
const BIN_BITS: u32 = 14;
const BINS: usize = 1 << BIN_BITS;
/// The bin of zero. 128 bits need 4 446 bins on either side.
const ZERO: u16 = (BINS / 2) as u16;
/// The number 1 in the units of amounts.
const ONE: f64 = 1e18;

/// The distribution of a set of amounts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sketch {
    /// Each bin once, ascending.
    entries: Vec<u8>,
    count: u64,
    min: i128,
    max: i128,
}

impl Sketch {
    /// Largest error of a quantile, relative to its exact value.
    pub const RELATIVE_ERROR: f64 = 0.01;

    pub(super) fn new(entries: Vec<u8>, sums: &Sums) -> Self {
        match sums.count {
            0 => Sketch::default(),
            count => Sketch { entries, count, min: sums.min, max: sums.max },
        }
    }

    /// The `q`-quantile, for `q` from 0 to 1: an estimate of the smallest amount that at least this share of the
    /// amounts does not exceed (nearest rank). Zero, the minimum and the maximum are exact. `None` if the sketch is
    /// empty or `q` is out of range.
    pub fn quantile(&self, q: f64) -> Option<f64> {
        if self.count == 0 || !(0.0..=1.0).contains(&q) {
            return None;
        }
        // Without the factor, 0.07 × 100 would be rounded up to 8.
        let rank = (q * self.count as f64 * (1.0 - 2.0 * f64::EPSILON)).ceil() as u64;
        let min = self.min as f64 / ONE;
        let max = self.max as f64 / ONE;
        if rank <= 1 || rank >= self.count {
            return Some(if rank <= 1 { min } else { max });
        }
        let mut reader = Reader(&self.entries);
        let mut seen = 0u64;
        loop {
            let (bin, count) = entry(&mut reader)?;
            seen = seen.saturating_add(count);
            if seen >= rank {
                return Some(estimate(bin).max(min).min(max));
            }
        }
    }
}

/// The bin of an amount.
pub(super) fn bin(units: i128) -> u16 {
    let distance = || 1 + ((units.unsigned_abs() as f64).ln() / GAMMA.ln()).ceil() as u16;
    match units {
        0 => ZERO,
        1.. => ZERO + distance(),
        _ => ZERO - distance(),
    }
}

/// The value that is closest to all amounts of a bin.
fn estimate(bin: u16) -> f64 {
    let distance = i32::from(bin) - i32::from(ZERO);
    f64::from(distance.signum()) * GAMMA.powi(distance.abs() - 1) * 2.0 / (GAMMA + 1.0) / ONE
}

/// Appends an entry.
#[inline]
pub(super) fn put_entry(out: &mut Vec<u8>, bin: u16, count: u64) {
    let short = if count <= 3 { count as u16 } else { 0 };
    out.extend_from_slice(&(bin | (short << BIN_BITS)).to_le_bytes());
    if short == 0 {
        put(out, count);
    }
}

#[inline]
fn entry(reader: &mut Reader<'_>) -> Option<(u16, u64)> {
    let head = u16::from_le_bytes(reader.array()?);
    let count = match head >> BIN_BITS {
        0 => reader.number()?,
        short => short.into(),
    };
    Some((head & (BINS as u16 - 1), count))
}

/// Working memory for compacting sketches. It is all zero between two uses.
pub(super) struct Compactor {
    counts: Vec<u64>,
    /// One bit for each bin with a count.
    used: [u64; BINS / 64],
}

impl Compactor {
    pub(super) fn new() -> Self {
        Compactor { counts: vec![0; BINS], used: [0; BINS / 64] }
    }

    /// Rewrites entries so that each bin appears once, ascending. `None` if they are damaged.
    pub(super) fn compact(&mut self, entries: &mut Vec<u8>) -> Option<()> {
        let mut reader = Reader(entries);
        let mut first = self.used.len();
        let mut end = 0;
        while !reader.is_empty() {
            let (bin, count) = entry(&mut reader)?;
            let (bin, word) = (usize::from(bin), usize::from(bin) / 64);
            self.counts[bin] = self.counts[bin].saturating_add(count);
            self.used[word] |= 1 << (bin % 64);
            (first, end) = (first.min(word), end.max(word + 1));
        }
        entries.clear();
        for word in first..end {
            let mut bits = std::mem::take(&mut self.used[word]);
            while bits != 0 {
                let bin = word * 64 + bits.trailing_zeros() as usize;
                put_entry(entries, bin as u16, std::mem::take(&mut self.counts[bin]));
                bits &= bits - 1;
            }
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn every_percentile_is_within_the_stated_error(
            mut amounts in prop::collection::vec(
                prop_oneof![-3i128..3, (-999i128..999, 0u32..34).prop_map(|(digits, zeros)| digits * 10i128.pow(zeros))],
                1..300,
            ),
        ) {
            let mut entries = Vec::new();
            let mut sums = Sums::EMPTY;
            for units in &amounts {
                put_entry(&mut entries, bin(*units), 1);
                sums.add(&Sums::one(*units));
            }
            Compactor::new().compact(&mut entries).unwrap();
            let sketch = Sketch::new(entries, &sums);
            amounts.sort_unstable();
            for percent in 0..=100 {
                let exact = amounts[(percent * amounts.len()).div_ceil(100).max(1) - 1] as f64 / ONE;
                let found = sketch.quantile(percent as f64 / 100.0).unwrap();
                prop_assert!((found - exact).abs() <= exact.abs() * Sketch::RELATIVE_ERROR, "{} {}", found, exact);
            }
        }

        #[test]
        fn damaged_entries_do_not_panic(mut entries in prop::collection::vec(any::<u8>(), 0..64)) {
            let _ = Sums::decode(&entries).map(|sums| Sketch::new(entries.clone(), &sums).quantile(0.5));
            let _ = Compactor::new().compact(&mut entries);
        }
    }
}
