//! Count, exact sum, minimum and maximum.

use super::codec::{Reader, put, put_signed, put_units};
use crate::normalise::Amount;

/// Aggregate of a set of events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bucket {
    /// Number of events.
    pub count: u64,
    /// Exact sum of the amounts.
    pub sum: Amount,
    /// Smallest amount; `None` if there are no events.
    pub min: Option<Amount>,
    /// Largest amount; `None` if there are no events.
    pub max: Option<Amount>,
}

impl Default for Bucket {
    fn default() -> Self {
        Bucket { count: 0, sum: Amount::zero(), min: None, max: None }
    }
}

impl Bucket {
    /// Merges another aggregate into this one. The order of merges does not matter.
    pub fn merge(&mut self, other: &Bucket) {
        self.count = self.count.saturating_add(other.count);
        self.sum.add(&other.sum);
        self.min = self.min.iter().chain(&other.min).min().cloned();
        self.max = self.max.iter().chain(&other.max).max().cloned();
    }
}

/// A [`Bucket`] in units of 10⁻¹⁸, for adding quickly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Sums {
    pub(super) count: u64,
    /// The sum is `wraps` × 2¹²⁸ + `low`. An event adds at most one wrap, so it cannot overflow.
    pub(super) wraps: i64,
    pub(super) low: i128,
    pub(super) min: i128,
    pub(super) max: i128,
}

impl Sums {
    pub(super) const EMPTY: Sums = Sums { count: 0, wraps: 0, low: 0, min: i128::MAX, max: i128::MIN };

    pub(super) fn one(units: i128) -> Self {
        Sums { count: 1, wraps: 0, low: units, min: units, max: units }
    }

    #[inline]
    pub(super) fn add(&mut self, other: &Sums) {
        let (low, wrapped) = self.low.overflowing_add(other.low);
        let carry = if wrapped { other.low.signum() as i64 } else { 0 };
        self.count = self.count.saturating_add(other.count);
        (self.low, self.wraps) = (low, self.wraps.saturating_add(other.wraps).saturating_add(carry));
        (self.min, self.max) = (self.min.min(other.min), self.max.max(other.max));
    }

    /// Appends the count and the sum; for several events also the wraps, the minimum and the maximum.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put(out, self.count);
        put_units(out, self.low);
        if self.count != 1 {
            put_signed(out, self.wraps);
            put_units(out, self.min);
            put_units(out, self.max);
        }
    }

    #[inline]
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader(bytes);
        let count = reader.number()?;
        let low = reader.units()?;
        if count == 1 {
            return Some(Sums::one(low));
        }
        Some(Sums { count, low, wraps: reader.signed()?, min: reader.units()?, max: reader.units()? })
    }

    pub(super) fn bucket(&self) -> Bucket {
        let mut sum = Amount::from_units(self.low);
        if self.wraps != 0 {
            // Multiplies by doubling, from a quarter of one wrap.
            let mut power = Amount::from_units(i128::from(self.wraps.signum()) << 126);
            let mut quarters = u128::from(self.wraps.unsigned_abs()) * 4;
            while quarters > 0 {
                if quarters & 1 == 1 {
                    sum.add(&power);
                }
                power.add(&power.clone());
                quarters >>= 1;
            }
        }
        let extreme = |units| (self.count > 0).then(|| Amount::from_units(units));
        Bucket { count: self.count, sum, min: extreme(self.min), max: extreme(self.max) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_beyond_128_bits_are_exact() {
        for text in ["999999999999999999.999999999999999999", "-999999999999999999.5"] {
            let amount = Amount::from_event(text).unwrap();
            let mut sums = Sums::EMPTY;
            let mut exact = Amount::zero();
            for _ in 0..2000 {
                sums.add(&Sums::one(amount.units().unwrap()));
                exact.add(&amount);
                let mut out = Vec::new();
                sums.encode(&mut out);
                assert_eq!(Sums::decode(&out).unwrap().bucket().sum, exact);
            }
        }
    }
}
