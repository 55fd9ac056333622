//! Compares the last value of each key in two compacted logs.
//!
//! Each side compacts on its own, so a value that only one side has is no difference if a later record of its key follows.
//! Only the values that still wait for such a record are kept, by the hash of their key. If they are too many, the logs
//! are read several times, each time for another range of hashes.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};
use strandline_record::{Offset, Record};

/// Most values that are kept. They travel in the cursor of a verification, with up to 20 bytes each.
const UNMATCHED_MAX: usize = if cfg!(test) { 4 } else { 150_000 };

/// One of the two logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Side {
    Here,
    There,
}

/// The state of one reading of both logs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastValues {
    /// The first and last hash of the keys that this reading is about.
    hashes: (u64, u64),
    /// The offsets of the values that only one side has, and that no later record has replaced.
    unmatched: BTreeMap<(u64, Side), i64>,
}

impl Default for LastValues {
    fn default() -> Self {
        LastValues { hashes: (0, u64::MAX), unmatched: BTreeMap::new() }
    }
}

impl LastValues {
    /// Takes the records that the two sides have in the next range of offsets.
    pub fn take(&mut self, local: impl Iterator<Item = Record>, remote: impl Iterator<Item = Record>) {
        let mut remote = remote.peekable();
        for own in local {
            while let Some(other) = remote.next_if(|other| other.offset < own.offset) {
                self.take_one(Side::There, &other);
            }
            match remote.next_if(|other| other.offset == own.offset) {
                Some(_) => self.replace(&own),
                None => self.take_one(Side::Here, &own),
            }
        }
        remote.for_each(|other| self.take_one(Side::There, &other));
    }

    fn take_one(&mut self, side: Side, record: &Record) {
        let Some(hash) = self.hash(record) else { return };
        match record.value {
            Some(_) => self.unmatched.insert((hash, side), record.offset.get()),
            None => self.unmatched.remove(&(hash, side)),
        };
        if self.unmatched.len() > UNMATCHED_MAX
            && let Some(((last, _), _)) = self.unmatched.pop_last()
        {
            self.unmatched.remove(&(last, Side::Here));
            self.hashes.1 = last.saturating_sub(1);
        }
    }

    /// Takes a record that replaces the earlier values of its key on both sides.
    pub fn replace(&mut self, record: &Record) {
        if let Some(hash) = self.hash(record) {
            self.unmatched.remove(&(hash, Side::Here));
            self.unmatched.remove(&(hash, Side::There));
        }
    }

    /// The unmatched value with the lowest offset.
    pub fn first(&self) -> Option<(Offset, Side)> {
        self.unmatched.iter().map(|((_, side), offset)| (Offset(*offset), *side)).min()
    }

    /// Forgets the values of a side that compaction or retention has removed since they were read.
    pub fn forget(&mut self, side: Side, is_gone: impl Fn(Offset) -> bool) {
        self.unmatched.retain(|(_, own), offset| *own != side || !is_gone(Offset(*offset)));
    }

    /// Whether an earlier reading has compared and counted the records already.
    pub fn is_repeated(&self) -> bool {
        self.hashes.0 > 0
    }

    /// The state for the keys that this reading had no room for, if any.
    pub fn rest(&self) -> Option<Self> {
        Some(LastValues { hashes: (self.hashes.1.checked_add(1)?, u64::MAX), unmatched: BTreeMap::new() })
    }

    fn hash(&self, record: &Record) -> Option<u64> {
        let mut hasher = DefaultHasher::new();
        hasher.write(record.key.as_ref()?);
        Some(hasher.finish()).filter(|hash| (self.hashes.0..=self.hashes.1).contains(hash))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    /// A letter is a value of that key, a capital its tombstone, and a dot a gap.
    fn log(text: &str) -> impl Iterator<Item = Record> {
        (0..).zip(text.bytes()).filter(|(_, letter)| *letter != b'.').map(|(offset, letter)| Record {
            offset: Offset(offset),
            timestamp_ms: 0,
            key: Some(vec![letter.to_ascii_lowercase()].into()),
            value: letter.is_ascii_lowercase().then(Bytes::new),
            headers: Vec::new(),
        })
    }

    fn difference(local: &str, remote: &str) -> Option<(Offset, Side)> {
        let mut values = LastValues::default();
        loop {
            values.take(log(local), log(remote));
            if let Some(first) = values.first() {
                return Some(first);
            }
            values = values.rest()?;
        }
    }

    #[test]
    fn only_a_last_value_that_one_side_lacks_is_a_difference() {
        for (local, remote) in [("aba", ".ba"), ("aAb", "..b"), (".Ab", "aAb"), ("a.a", ".aa")] {
            assert_eq!(
                (difference(local, remote), difference(remote, local)),
                (None, None),
                "{local} {remote}"
            );
        }
        assert_eq!(difference("a.b", "..b"), Some((Offset(0), Side::Here)));
        assert_eq!(difference("a.b", ".Ab"), Some((Offset(0), Side::Here)));
        assert_eq!(difference("a.b", "aab"), Some((Offset(1), Side::There)));
    }

    #[test]
    fn keys_beyond_the_limit_are_compared_in_further_readings() {
        let keys = "abcdefghijklm";
        for (offset, deleted) in (0..).zip(keys.chars()) {
            let later = keys.replace(deleted, ".");
            let found = difference(&format!("{keys}{later}"), &(".".repeat(keys.len()) + &later));
            assert_eq!(found, Some((Offset(offset), Side::Here)));
        }
    }
}
