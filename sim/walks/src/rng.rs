//! Seeded random numbers. They use only integers, so that a seed gives the same walk on every platform.

use crate::world::mix;
use std::ops::RangeInclusive;

#[derive(Debug)]
pub(crate) struct Rng(u64);

impl Rng {
    pub fn new(seed: u64) -> Self {
        Rng(mix(seed))
    }

    pub fn number(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(1);
        mix(self.0)
    }

    pub fn within(&mut self, range: RangeInclusive<u64>) -> u64 {
        range.start() + self.number() % (range.end() - range.start() + 1)
    }

    pub fn one_in(&mut self, count: u64) -> bool {
        self.within(1..=count) == 1
    }

    /// Returns a number from 1 to `largest`. Each power of two is equally likely.
    pub fn magnitude(&mut self, largest: u64) -> u64 {
        let lowest = 1 << self.within(0..=u64::from(largest.ilog2()));
        self.within(lowest..=largest.min(2 * lowest - 1))
    }

    /// Returns an index into a list of this length, which must not be 0.
    pub fn index(&mut self, length: usize) -> usize {
        (self.number() % length as u64) as usize
    }

    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.index(choices.len())]
    }
}
