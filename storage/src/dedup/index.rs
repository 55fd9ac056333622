//! The index of idempotency keys: the offset at which each key was seen within the window. Pure.
//!
//! ```text
//!   entries, ordered by offset, in blocks:  [hash, offset] [hash, offset] …
//!   marks: times at which ranges of entries were added
//!   table: part of the hash ──▶ number of an entry, for the entries below `tabled`
//! ```
//!
//! Only a leader looks up keys. A follower appends entries to the list, which costs almost nothing; they are
//! added to the table when keys must be looked up ([`make_ready`](Index::make_ready)).
//!
//! An entry takes 24 bytes and its slots in the table 11 to 16, so a million keys take at most 40 MB. The
//! keys themselves are not kept: two keys with the same 128-bit hash would count as one. The hash is keyed
//! with a secret of the directory, so that nobody can search for such keys.
//!
//! Invariants: offsets increase from entry to entry; of several entries with the same hash the newest counts;
//! the times of marks do not decrease; the budget is charged for all existing and spare entries, and there
//! are no spare entries between two batches.
//!
//! An index cannot make other indexes forget entries. The store does that before the budget is used up
//! ([`KeyBudget::is_short`]): the topic with the most entries loses its oldest. An index that finds no room
//! nevertheless forgets its own oldest entry, but always keeps one.
//!
//! Comparing the keys themselves would cost a read of the log for each repetition. They are hashed before the log is
//! locked.
//!
//! A new leader builds the table in its first append, under the partition's lock. After two million entries that append
//! is refused as retriable, and the next attempt continues. A table on every replica would cost a quarter of the
//! processor time of a 200-byte record, and shorten a failover by under a tenth.

use super::table::Table;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use strandline_record::Offset;

/// 128-bit hash of a key.
pub type Hash = [u64; 2];

/// Entries per block.
const BLOCK: usize = 1024;
/// Number of entries whose table lines are loaded into the processor's cache together.
const WARMED: u64 = 64;
/// Precision of expiry, as a fraction of the window.
const MARKS: i64 = 256;

/// Limit on the number of entries in all indexes of a store, and how much of it is used.
#[derive(Debug)]
pub struct KeyBudget {
    max: usize,
    used: AtomicUsize,
    /// Number of entries that were forgotten within their window.
    early: AtomicUsize,
}

impl KeyBudget {
    pub fn new(max: usize) -> Arc<KeyBudget> {
        Arc::new(KeyBudget { max, used: AtomicUsize::new(0), early: AtomicUsize::new(0) })
    }

    pub fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    pub fn forgotten_early(&self) -> usize {
        self.early.load(Ordering::Relaxed)
    }

    /// The limit.
    pub fn max(&self) -> usize {
        self.max
    }

    fn left(&self) -> usize {
        self.max.saturating_sub(self.used())
    }

    /// Number of entries kept free: more than the records of one batch, unless the limit is small.
    fn reserve(&self) -> usize {
        (self.max / 64).clamp(1, 1 << 16)
    }

    /// Whether old entries should be dropped to make room.
    pub fn is_short(&self) -> bool {
        self.left() < self.reserve()
    }

    /// Number of entries to drop, chosen so that it lasts for a while.
    pub fn shortage(&self) -> usize {
        (2 * self.reserve()).min(self.max / 2).saturating_sub(self.left())
    }

    /// Charges for up to `entries` entries, and returns for how many there was room.
    fn take(&self, entries: usize) -> usize {
        let more = |used: usize| Some(used + entries.min(self.max.saturating_sub(used)));
        let before = self.used.try_update(Ordering::Relaxed, Ordering::Relaxed, more);
        entries.min(self.max.saturating_sub(before.unwrap_or_else(|used| used)))
    }

    fn give_back(&self, entries: usize) {
        if entries > 0 {
            self.used.fetch_sub(entries, Ordering::Relaxed);
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    hash: Hash,
    offset: i64,
}

/// The part of a hash that the table uses.
fn tag_of(hash: Hash) -> u32 {
    hash[0] as u32
}

/// Time range in which a range of entries was added.
#[derive(Clone, Copy, Debug)]
struct TimeMark {
    /// Time of the first entry in this range, ms since the Unix epoch.
    since_ms: i64,
    /// Time of the last entry in this range.
    until_ms: i64,
    /// Exclusive end of the range.
    end: u64,
}

/// The key index of one log, which maps the hashes of keys to offsets.
#[derive(Debug)]
pub struct Index {
    window_ms: i64,
    budget: Arc<KeyBudget>,
    blocks: VecDeque<Vec<Entry>>,
    /// Number of entries at the start of the first block that are dropped.
    gone: usize,
    /// Number of the first entry. Entries are numbered consecutively; the table stores the low 32 bits.
    first: u64,
    len: usize,
    /// Entries for which the budget is charged but which do not exist.
    spare: usize,
    marks: VecDeque<TimeMark>,
    table: Table,
    /// Number of the first entry that is not in the table.
    tabled: u64,
}

impl Index {
    pub fn new(window_ms: i64, budget: Arc<KeyBudget>) -> Index {
        Index {
            window_ms,
            budget,
            blocks: VecDeque::new(),
            gone: 0,
            first: 0,
            len: 0,
            spare: 0,
            marks: VecDeque::new(),
            table: Table::default(),
            tabled: 0,
        }
    }

    pub fn set_window(&mut self, window_ms: i64) {
        self.window_ms = window_ms;
    }

    /// Number of the first entry at or above this offset.
    fn number_at(&self, offset: Offset) -> u64 {
        let mut low = self.first;
        let mut high = self.next_number();
        while low < high {
            let middle = low + (high - low) / 2;
            match self.entry(middle).offset < offset.get() {
                true => low = middle + 1,
                false => high = middle,
            }
        }
        low
    }

    /// Returns the first entries between two offsets, at most `max`.
    pub fn entries(&self, from: Offset, to: Offset, max: usize) -> Vec<(Hash, Offset)> {
        let numbers = self.number_at(from)..self.next_number();
        let entries = numbers.take(max).map(|number| self.entry(number));
        entries
            .take_while(|entry| entry.offset < to.get())
            .map(|entry| (entry.hash, Offset(entry.offset)))
            .collect()
    }

    /// Starts a batch of at most `entries` calls of [`push`](Self::push) or [`put`](Self::put). Charges the
    /// budget, which all indexes share, once for all of them.
    pub fn begin(&mut self, entries: usize) {
        self.spare += self.budget.take(entries.saturating_sub(self.spare));
    }

    /// Ends a batch and returns unused entries to the budget.
    pub fn end(&mut self) {
        self.budget.give_back(std::mem::take(&mut self.spare));
    }

    /// Charges for one more entry, which the caller must add. `false`: there is no room.
    fn charge(&mut self) -> bool {
        if self.spare == 0 {
            return self.budget.take(1) == 1;
        }
        self.spare -= 1;
        true
    }

    /// Size of the allocated memory in bytes.
    pub fn memory_bytes(&self) -> usize {
        let blocks: usize = self.blocks.iter().map(|block| block.capacity() * size_of::<Entry>()).sum();
        blocks + self.table.memory_bytes() + self.marks.capacity() * size_of::<TimeMark>()
    }

    /// Number of the next entry.
    fn next_number(&self) -> u64 {
        self.first + self.len as u64
    }

    fn entry(&self, number: u64) -> Entry {
        let at = (number - self.first) as usize + self.gone;
        self.blocks[at / BLOCK][at % BLOCK]
    }

    /// Adds up to `most` missing entries to the table. `true`: the table is complete, and keys can be looked
    /// up.
    pub fn make_ready(&mut self, max: usize) -> bool {
        let until = self.next_number().min(self.tabled + max as u64);
        while self.tabled < until {
            let some = self.tabled..until.min(self.tabled + WARMED);
            self.table.warm(some.clone().map(|number| tag_of(self.entry(number).hash)));
            some.for_each(|number| self.put_in_table(number, tag_of(self.entry(number).hash)));
        }
        self.tabled == self.next_number()
    }

    fn put_in_table(&mut self, number: u64, tag: u32) {
        assert_eq!(self.tabled, number, "the table takes entries in their order");
        let first = self.first as u32;
        let len = self.len as u32;
        self.table.insert(tag, number as u32, |number| number.wrapping_sub(first) < len);
        self.tabled = number + 1;
    }

    /// Loads the table lines of these keys into the processor's cache.
    pub fn warm(&self, hashes: impl Iterator<Item = Hash>) {
        self.table.warm(hashes.map(tag_of));
    }

    /// Returns the newest offset of `hash`. The index must be [ready](Self::make_ready).
    pub fn find(&self, hash: Hash) -> Option<Offset> {
        assert_eq!(self.tabled, self.next_number(), "only a whole table can say that a key is new");
        let mut newest = None;
        self.table.find(tag_of(hash), |number| {
            let relative = number.wrapping_sub(self.first as u32) as usize;
            if relative < self.len {
                let entry = self.entry(self.first + relative as u64);
                newest = newest.max((entry.hash == hash).then_some(entry.offset));
            }
        });
        newest.map(Offset)
    }

    /// Like [`push`](Self::push), and also adds the entry to the table. The index must be ready.
    pub fn put(&mut self, hash: Hash, offset: Offset, wall_ms: i64) {
        self.push(hash, offset, wall_ms);
        self.put_in_table(self.next_number() - 1, tag_of(hash));
    }

    /// Records that `hash` was seen at `offset`. Offset and time must not be lower than those of earlier
    /// entries. If there is no room, the oldest entry is forgotten.
    pub fn push(&mut self, hash: Hash, offset: Offset, wall_ms: i64) {
        if !self.charge() {
            if self.len == 0 {
                // Even without room, a log that is rarely written to gets some protection; one entry per log
                // is little.
                self.budget.used.fetch_add(1, Ordering::Relaxed);
            } else {
                self.budget.early.fetch_add(1, Ordering::Relaxed);
                // The new entry uses the room of the dropped one.
                self.drop_front(1);
                self.spare -= 1;
            }
        }
        if self.blocks.back().is_none_or(|block| block.len() == BLOCK) {
            // The first block grows as needed, so that a small index takes little memory.
            let room = if self.blocks.is_empty() { 0 } else { BLOCK };
            self.blocks.push_back(Vec::with_capacity(room));
        }
        self.blocks.back_mut().expect("it was just there").push(Entry { hash, offset: offset.get() });
        self.len += 1;
        self.mark(self.next_number(), wall_ms);
    }

    fn mark(&mut self, end: u64, wall_ms: i64) {
        let precision = (self.window_ms / MARKS).max(1);
        match self.marks.back_mut() {
            Some(last) if wall_ms.saturating_sub(last.since_ms) < precision => {
                (last.end, last.until_ms) = (end, last.until_ms.max(wall_ms));
            }
            last => {
                let since_ms = last.map_or(wall_ms, |last| last.until_ms.max(wall_ms));
                self.marks.push_back(TimeMark { since_ms, until_ms: since_ms, end });
            }
        }
    }

    /// Drops the oldest entries. The table need not be changed, because it asks which entries still exist.
    fn drop_front(&mut self, entries: usize) {
        (self.first, self.gone, self.len) =
            (self.first + entries as u64, self.gone + entries, self.len - entries);
        self.spare += entries;
        self.tabled = self.tabled.max(self.first);
        while self.blocks.front().is_some_and(|block| self.gone >= block.len()) {
            self.gone -= self.blocks.pop_front().map_or(0, |block| block.len());
        }
        while self.marks.front().is_some_and(|mark| mark.end <= self.first) {
            self.marks.pop_front();
        }
    }

    fn pop_back(&mut self) {
        let last = self.next_number() - 1;
        if last < self.tabled {
            // The entry's number will be reused for the next one, so it must leave the table.
            let unused = (self.first as u32).wrapping_sub(1);
            self.table.remove(tag_of(self.entry(last).hash), last as u32, unused);
            self.tabled = last;
        }
        self.blocks.back_mut().expect("it holds the last entry").pop();
        (self.len, self.spare) = (self.len - 1, self.spare + 1);
        if self.blocks.back().is_some_and(Vec::is_empty) || self.len == 0 {
            self.blocks.pop_back();
        }
        if self.len == 0 {
            self.gone = 0;
        }
        let end = self.next_number();
        while self.marks.back().is_some_and(|mark| mark.end > end) {
            let before = self.marks.len().checked_sub(2).map_or(self.first, |at| self.marks[at].end);
            if before >= end {
                // The mark covers only entries that no longer exist.
                self.marks.pop_back();
            } else {
                self.marks.back_mut().expect("it was just there").end = end;
            }
        }
    }

    /// Forgets entries that are older than the window, with a precision of 1/256 of the window.
    pub fn expire(&mut self, wall_ms: i64) {
        while let Some(mark) = self.marks.front().copied()
            && wall_ms.saturating_sub(mark.until_ms) >= self.window_ms
        {
            self.drop_front((mark.end - self.first) as usize);
        }
        self.end();
        self.shrink();
    }

    /// Lowers the times of entries that are in the future to the present.
    pub fn date_from_future(&mut self, wall_ms: i64) {
        for mark in &mut self.marks {
            (mark.since_ms, mark.until_ms) = (mark.since_ms.min(wall_ms), mark.until_ms.min(wall_ms));
        }
    }

    /// Moves the times of all entries forward.
    pub fn move_times(&mut self, by_ms: i64) {
        for mark in &mut self.marks {
            mark.since_ms = mark.since_ms.saturating_add(by_ms);
            mark.until_ms = mark.until_ms.saturating_add(by_ms);
        }
    }

    /// Returns how long ago the entries from offset `from` on were added: pairs of an exclusive end offset,
    /// increasing, and an age in ms. Entries that no longer exist count as old as the window. Empty: all were
    /// added just now.
    pub fn ages(&self, from: Offset, wall_ms: i64) -> Vec<(i64, i64)> {
        let low = self.number_at(from);
        let end = |number: u64| match number < self.next_number() {
            true => self.entry(number).offset,
            false => i64::MAX,
        };
        let mut ages = Vec::new();
        if low == self.first && end(low) > from.get() {
            ages.push((end(low), self.window_ms));
        }
        let marks = self.marks.iter().skip(self.marks.partition_point(|mark| mark.end <= low));
        ages.extend(marks.map(|mark| (end(mark.end), wall_ms.saturating_sub(mark.until_ms).max(0))));
        if ages.iter().all(|(_, age_ms)| *age_ms <= self.window_ms / MARKS) {
            ages.clear();
        }
        ages
    }

    /// Returns the number of entries.
    pub fn count(&self) -> usize {
        self.len
    }

    /// Returns the time by which the oldest marked entries were added, and their number.
    pub fn oldest(&self) -> Option<(i64, usize)> {
        self.marks.front().map(|mark| (mark.until_ms, (mark.end - self.first) as usize))
    }

    /// Forgets this many of the oldest entries within their window, to make room for others.
    pub fn make_room(&mut self, entries: usize) {
        let entries = entries.min(self.len);
        self.budget.early.fetch_add(entries, Ordering::Relaxed);
        self.drop_front(entries);
        self.end();
        self.shrink();
    }

    /// Forgets the entries at and above `end`, the new log end.
    pub fn truncate(&mut self, end: Offset) {
        while self.len > 0 && self.entry(self.next_number() - 1).offset >= end.get() {
            self.pop_back();
        }
        self.end();
    }

    /// Forgets the entries below `start`, the new log start.
    pub fn forget_below(&mut self, start: Offset) {
        while self.len > 0 && self.entry(self.first).offset < start.get() {
            self.drop_front(1);
        }
        self.end();
        self.shrink();
    }

    /// Releases memory after a burst, and when no keys have been looked up for long.
    fn shrink(&mut self) {
        let first = self.first as u32;
        let len = self.len as u32;
        let tabled = (self.tabled - self.first) as usize;
        if self.table.slots() > 4 * tabled.max(64) {
            self.table.rebuild(|number| number.wrapping_sub(first) < len);
        }
    }
}

impl Drop for Index {
    fn drop(&mut self) {
        self.budget.give_back(self.len + self.spare);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn hash(key: u64) -> Hash {
        // Four keys share each tag, and the home of the highest tag is the table's last line.
        [key / 4 * 0x1c71_c71c, key]
    }

    fn seen(index: &Index) -> Vec<(u64, i64)> {
        let numbers = index.first..index.first + index.len as u64;
        numbers.map(|number| index.entry(number)).map(|entry| (entry.hash[1], entry.offset)).collect()
    }

    #[test]
    fn a_key_is_found_until_its_window_is_over() {
        let mut index = Index::new(2560, KeyBudget::new(100));
        index.put(hash(1), Offset(7), 1000);
        index.put(hash(2), Offset(9), 2000);
        assert_eq!((index.find(hash(1)), index.find(hash(3))), (Some(Offset(7)), None));
        index.expire(1000 + 2559);
        assert_eq!(index.find(hash(1)), Some(Offset(7)));
        index.expire(1000 + 2560);
        assert_eq!((index.find(hash(1)), index.find(hash(2))), (None, Some(Offset(9))));
        index.expire(i64::MAX);
        assert_eq!((index.len, index.budget.used()), (0, 0));
    }

    #[test]
    fn without_room_the_oldest_key_is_forgotten_and_counted() {
        let budget = KeyBudget::new(2);
        let mut index = Index::new(1000, budget.clone());
        let mut other = Index::new(1000, budget.clone());
        for (key, offset) in [(1, 10), (2, 11), (3, 12)] {
            index.put(hash(key), Offset(offset), 0);
        }
        assert_eq!(seen(&index), [(2, 11), (3, 12)]);
        other.put(hash(9), Offset(0), 0);
        assert_eq!(other.find(hash(9)), Some(Offset(0)), "another log is not left without protection");
        assert_eq!((budget.used(), budget.forgotten_early(), budget.is_short()), (3, 1, true));
        index.make_room(1);
        assert_eq!((seen(&index), index.oldest()), (vec![(3, 12)], Some((0, 1))));
        drop(index);
        drop(other);
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn a_million_keys_take_less_than_a_hundred_bytes_each() {
        let mut index = Index::new(i64::MAX, KeyBudget::new(usize::MAX));
        for key in 0..1_000_000u64 {
            let key = key.wrapping_mul(0x9e37_79b9_7f4a_7c15);
            index.put([key, key], Offset(index.len as i64), 0);
            if index.len.is_multiple_of(50_000) {
                assert!(index.memory_bytes() < 100 * index.len, "{} of {}", index.memory_bytes(), index.len);
            }
        }
        // Memory per key is highest right after the table has grown.
        assert!(index.memory_bytes() < 50 * index.len, "{}", index.memory_bytes());
        index.expire(i64::MAX);
        assert!(index.memory_bytes() < 100_000, "{}", index.memory_bytes());
    }

    #[derive(Clone, Debug)]
    enum Step {
        /// A batch of these keys, announced as larger by the second number.
        Lead(Vec<u64>, usize),
        Follow(Vec<u64>, usize),
        Wait(i64),
        Truncate(u8),
        Start(u8),
    }

    #[derive(Clone, Copy, Debug, PartialEq)]
    struct ListEntry {
        key: u64,
        offset: i64,
        at_ms: i64,
    }

    fn keys() -> impl Strategy<Value = (Vec<u64>, usize)> {
        (prop::collection::vec(0..40u64, 1..8), 0..4usize)
    }

    proptest! {
        /// Compares the index with a list that is searched sequentially, while leading and following
        /// alternate.
        #[test]
        fn the_index_agrees_with_a_plain_list(steps in prop::collection::vec(prop_oneof![
            6 => keys().prop_map(|(keys, more)| Step::Lead(keys, more)),
            4 => keys().prop_map(|(keys, more)| Step::Follow(keys, more)),
            2 => (0..300i64).prop_map(Step::Wait),
            1 => (0..20u8).prop_map(Step::Truncate),
            1 => (0..20u8).prop_map(Step::Start),
        ], 0..300), max in 1..60usize) {
            // With one mark per millisecond, expiry is exact.
            let window = 256;
            let budget = KeyBudget::new(max);
            let mut index = Index::new(window, budget.clone());
            let mut list: VecDeque<ListEntry> = VecDeque::new();
            let mut now = 0;
            let mut end = 0i64;
            for step in steps {
                match step {
                    Step::Lead(ref keys, more) | Step::Follow(ref keys, more) => {
                        index.expire(now);
                        list.retain(|listed| now - listed.at_ms < window);
                        let leads = matches!(step, Step::Lead(..));
                        while leads && !index.make_ready(3) {}
                        index.begin(keys.len() + more);
                        for &key in keys {
                            if leads {
                                let known = list.iter().rfind(|listed| listed.key == key).map(|listed| Offset(listed.offset));
                                prop_assert_eq!(index.find(hash(key)), known);
                                if known.is_some() {
                                    end += 1;
                                    continue;
                                }
                                index.put(hash(key), Offset(end), now);
                            } else {
                                index.push(hash(key), Offset(end), now);
                            }
                            if list.len() == max {
                                list.pop_front();
                            }
                            list.push_back(ListEntry { key, offset: end, at_ms: now });
                            end += 1;
                        }
                        index.end();
                    }
                    Step::Wait(ms) => now += ms,
                    Step::Truncate(back) => {
                        end = (end - i64::from(back)).max(0);
                        index.truncate(Offset(end));
                        list.retain(|listed| listed.offset < end);
                    }
                    Step::Start(back) => {
                        let start = end - i64::from(back);
                        index.forget_below(Offset(start));
                        list.retain(|listed| listed.offset >= start);
                    }
                }
                prop_assert_eq!(seen(&index), list.iter().map(|listed| (listed.key, listed.offset)).collect::<Vec<_>>());
                prop_assert_eq!((index.len, budget.used()), (list.len(), list.len()));
            }
        }
    }
}
