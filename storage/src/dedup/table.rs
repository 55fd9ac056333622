//! The hash table of an [`Index`](super::index::Index): maps tags to numbers. Pure.
//!
//! ```text
//!   line:  [tag × 8][number × 8]      64 bytes: one cache line, which is what a lookup costs
//!   lines, ordered by tag:            a tag's home is its proportional position, or the next line with room
//! ```
//!
//! A tag is a part of a key's hash, so several keys may share one; the owner compares the entries behind the
//! numbers. A number becomes unused when its owner says so (`alive`), which costs nothing here; its slot is
//! reused later. Since homes are ordered by tag, the table grows by reading one memory area sequentially and
//! writing another.
//!
//! Invariants: a number is found between its tag's home and the first line with an empty slot; tag 0 marks an
//! empty slot and is never stored; at least a quarter of the slots are empty, or there are no lines.
//!
//! The table is a custom one because a lookup in hashbrown would read two cache lines.

/// Slots per line.
const SLOTS: usize = 8;
/// Average number of occupied slots per line at which the table is rebuilt.
const OCCUPIED_MAX: usize = 6;
/// Average number of occupied slots per line after that.
const OCCUPIED_AFTER_REBUILD: usize = 4;

#[derive(Clone, Copy, Debug, Default)]
#[repr(align(64))]
struct Line {
    tags: [u32; SLOTS],
    numbers: [u32; SLOTS],
}

/// A hash table from tags to the numbers of entries.
#[derive(Debug, Default)]
pub struct Table {
    lines: Vec<Line>,
    /// Number of slots that are not empty.
    occupied: usize,
}

impl Line {
    /// Returns the slots with this tag as a bit mask.
    fn with(&self, tag: u32) -> u32 {
        let at = |slot: usize| u32::from(self.tags[slot] == tag) << slot;
        at(0) | at(1) | at(2) | at(3) | at(4) | at(5) | at(6) | at(7)
    }
}

impl Table {
    pub fn memory_bytes(&self) -> usize {
        self.lines.capacity() * size_of::<Line>()
    }

    pub fn slots(&self) -> usize {
        self.lines.len() * SLOTS
    }

    fn home(&self, tag: u32) -> usize {
        ((u64::from(tag) * self.lines.len() as u64) >> 32) as usize
    }

    /// Loads the home lines of these tags into the processor's cache. Together they cost little more than a
    /// single cache miss.
    pub fn warm(&self, tags: impl Iterator<Item = u32>) {
        if !self.lines.is_empty() {
            std::hint::black_box(tags.fold(0, |all, tag| all | self.lines[self.home(tag)].tags[0]));
        }
    }

    /// Calls `visit` with each number stored for this tag, in no particular order. Some may be unused.
    pub fn find(&self, tag: u32, mut visit: impl FnMut(u32)) {
        let tag = tag.max(1);
        if self.lines.is_empty() {
            return;
        }
        let mut at = self.home(tag);
        loop {
            let line = &self.lines[at];
            let mut same = line.with(tag);
            while same != 0 {
                visit(line.numbers[same.trailing_zeros() as usize]);
                same &= same - 1;
            }
            if line.with(0) != 0 {
                return;
            }
            at = (at + 1) % self.lines.len();
        }
    }

    /// Adds a number. `alive` tells which numbers are still in use.
    pub fn insert(&mut self, tag: u32, number: u32, alive: impl Fn(u32) -> bool) {
        if self.occupied >= self.lines.len() * OCCUPIED_MAX {
            self.rebuild(&alive);
        }
        self.put(tag.max(1), number, alive);
    }

    fn put(&mut self, tag: u32, number: u32, alive: impl Fn(u32) -> bool) {
        let mut at = self.home(tag);
        loop {
            let line = &mut self.lines[at];
            let empty = line.with(0);
            let slot = match empty {
                0 => line.numbers.iter().position(|number| !alive(*number)),
                some => Some(some.trailing_zeros() as usize),
            };
            if let Some(slot) = slot {
                (line.tags[slot], line.numbers[slot]) = (tag, number);
                self.occupied += usize::from(empty != 0);
                return;
            }
            at = (at + 1) % self.lines.len();
        }
    }

    /// Replaces a number that was added for this tag by `unused`, which must not be in use.
    pub fn remove(&mut self, tag: u32, number: u32, unused: u32) {
        let tag = tag.max(1);
        let mut at = self.home(tag);
        loop {
            let line = &mut self.lines[at];
            let is_it = |slot: &usize| line.tags[*slot] == tag && line.numbers[*slot] == number;
            if let Some(slot) = (0..SLOTS).find(is_it) {
                line.numbers[slot] = unused;
                return;
            }
            assert!(line.with(0) == 0, "number {number} is in the table");
            at = (at + 1) % self.lines.len();
        }
    }

    /// Rebuilds the table in a size that fits, without the unused numbers.
    pub fn rebuild(&mut self, alive: impl Fn(u32) -> bool) {
        let before = std::mem::take(&mut self.lines);
        let slots = before.iter().flat_map(|line| line.tags.into_iter().zip(line.numbers));
        let used = slots.filter(|(tag, number)| *tag != 0 && alive(*number));
        let count = used.clone().count();
        self.lines = vec![Line::default(); count / OCCUPIED_AFTER_REBUILD + 1];
        self.occupied = 0;
        used.for_each(|(tag, number)| self.put(tag, number, |_| true));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unused_numbers_make_room_for_others() {
        let mut table = Table::default();
        for number in 0..1_000_000u32 {
            table.insert(number.wrapping_mul(0x9e37_79b9), number, |other| other + 1000 > number);
        }
        assert!(table.slots() < 4000, "{} slots for 1000 numbers", table.slots());
        for number in 999_000..1_000_000u32 {
            let mut found = Vec::new();
            table.find(number.wrapping_mul(0x9e37_79b9), |number| found.push(number));
            assert_eq!(found, [number]);
        }
    }
}
