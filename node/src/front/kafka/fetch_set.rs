//! The partitions of a fetch, and which of them must be read. A session keeps the set between its requests, so a
//! request costs in proportion to the partitions that have changed.
//!
//! ```text
//!         read at the leader's log end, and the client has been sent its offsets
//!   due ─────────────────────────────────────────────────────────────────────────▶ settled
//!       ◀─────────────────────────────────────────────────────────────────────────
//!         the partition wakes the entry's waiter; a new position; other permissions
//! ```
//!
//! Invariant: a settled entry's waiter was registered before its last read. So a read that is left out would return
//! no record, no error and the same offsets.
//!
//! A waiting consumer sends two fetches a second to each of its leaders, and nearly all of them read no partition. A
//! partition with an error or an open transaction is read at each request. So are all partitions of a client that names
//! a rack, because its response depends on the other brokers too.
//!
//! Long polls end at shared times (`Clock::shared_deadline`). One wake-up then serves many of them, and their next
//! requests are read together ([`super::quiet`]).

use crate::access::Permissions;
use crate::partition::FetchWaiter;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use uuid::Uuid;

/// A topic as the client names it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TopicKey {
    Name(Arc<str>),
    Id(Uuid),
}

/// A partition as the client names it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    pub topic: TopicKey,
    pub partition: i32,
}

/// A client's latest request for a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchPosition {
    pub offset: i64,
    pub leader_epoch: i32,
    pub last_fetched_epoch: i32,
    pub max_bytes: i32,
}

/// Offsets of a partition that the client was last sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SentOffsets {
    pub high_watermark: i64,
    pub stable_end: i64,
    pub log_start: i64,
}

/// One partition of the set.
#[derive(Debug)]
pub struct Entry {
    /// Identifies the entry in its set, and is never used again.
    pub number: u64,
    pub key: Key,
    pub wanted: FetchPosition,
    /// `None` at first and after an error, so that the next response contains the partition.
    pub sent: Option<SentOffsets>,
    /// Register it with the partition before each read.
    pub waiter: Arc<FetchWaiter>,
    /// Place in the order of reading.
    turn: u64,
}

/// The partitions of a session, or of one request without a session.
#[derive(Debug)]
pub struct FetchSet {
    /// By number.
    entries: BTreeMap<u64, Entry>,
    /// Empty until [`FetchSet::index`].
    numbers: BTreeMap<Key, u64>,
    due: BTreeSet<u64>,
    /// Source of both numbers and turns.
    next_turn: u64,
    waiter: Arc<FetchWaiter>,
    /// The client and the `Image::access_changed_at` for which entries were settled.
    authorized: (Weak<Permissions>, u64),
}

impl FetchSet {
    /// Creates the set of a full request, which may name a partition many times. All entries are due, and share one
    /// waiter, so that a partition gets it once.
    pub fn new(wanted: Vec<(Key, FetchPosition)>) -> Self {
        let mut set = FetchSet {
            entries: BTreeMap::new(),
            numbers: BTreeMap::new(),
            due: BTreeSet::new(),
            next_turn: 0,
            waiter: FetchWaiter::new(),
            authorized: (Weak::new(), 0),
        };
        for (key, wanted) in wanted {
            set.add(key, wanted, set.waiter.clone());
        }
        set
    }

    fn add(&mut self, key: Key, wanted: FetchPosition, waiter: Arc<FetchWaiter>) -> u64 {
        let number = self.next_turn;
        self.next_turn += 1;
        self.entries.insert(number, Entry { number, key, wanted, sent: None, waiter, turn: number });
        self.due.insert(number);
        number
    }

    /// Prepares the set for a session, before its first read. Returns `false` if it has a partition twice.
    pub fn index(&mut self) -> bool {
        self.numbers = self.entries.values().map(|entry| (entry.key.clone(), entry.number)).collect();
        if self.numbers.len() < self.entries.len() {
            return false;
        }
        for entry in self.entries.values_mut() {
            entry.waiter = self.waiter.tagged(entry.number);
        }
        true
    }

    /// Adds a partition, or changes what the client wants of it.
    pub fn set_position(&mut self, key: Key, wanted: FetchPosition) {
        match self.numbers.get(&key).and_then(|number| self.entries.get_mut(number)) {
            Some(entry) => {
                entry.wanted = wanted;
                self.due.insert(entry.number);
            }
            None => {
                let number = self.add(key.clone(), wanted, self.waiter.tagged(self.next_turn));
                self.numbers.insert(key, number);
            }
        }
    }

    /// Removes a partition.
    pub fn forget(&mut self, key: &Key) {
        if let Some(number) = self.numbers.remove(key) {
            self.entries.remove(&number);
            self.due.remove(&number);
        }
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the `Image::access_changed_at` for which all entries are settled, or `None` if one is due.
    pub fn settled_for(&self) -> Option<u64> {
        self.due.is_empty().then_some(self.authorized.1)
    }

    /// The partition that was added first.
    pub fn first(&self) -> Option<&Key> {
        self.entries.values().next().map(|entry| &entry.key)
    }

    /// The waiter that is woken with that of any entry.
    pub fn waiter(&self) -> &Arc<FetchWaiter> {
        &self.waiter
    }

    /// Makes all entries due.
    pub fn unsettle(&mut self) {
        if self.due.len() < self.entries.len() {
            self.due = self.entries.keys().copied().collect();
        }
    }

    /// Makes the entries due whose partitions have changed, or all of them if the client or the access rules have.
    pub fn collect_changes(&mut self, permissions: &Arc<Permissions>, access_changed_at: u64) {
        let (client, changed_at) = &self.authorized;
        if !std::ptr::eq(client.as_ptr(), Arc::as_ptr(permissions)) || *changed_at != access_changed_at {
            self.authorized = (Arc::downgrade(permissions), access_changed_at);
            self.unsettle();
        }
        let changed = self.waiter.take_tags().into_iter();
        self.due.extend(changed.filter(|number| self.entries.contains_key(number)));
    }

    /// The entries to read, in order. Partitions that returned records last time come last.
    pub fn due(&self) -> Vec<&Entry> {
        let mut due: Vec<&Entry> = self.due.iter().map(|number| &self.entries[number]).collect();
        due.sort_unstable_by_key(|entry| entry.turn);
        due
    }

    /// Leaves an entry out until it changes. Its last read must have followed the last [`FetchSet::collect_changes`].
    pub fn settle(&mut self, number: u64) {
        self.due.remove(&number);
    }

    /// Stores what the client is sent about an entry.
    pub fn record(&mut self, number: u64, sent: Option<SentOffsets>, had_records: bool) {
        let Some(entry) = self.entries.get_mut(&number) else { return };
        entry.sent = sent;
        if had_records {
            entry.turn = self.next_turn;
            self.next_turn += 1;
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::access::Identity;

    pub fn key(partition: i32) -> Key {
        Key { topic: TopicKey::Name("t".into()), partition }
    }

    pub fn at(offset: i64) -> FetchPosition {
        FetchPosition { offset, leader_epoch: 1, last_fetched_epoch: -1, max_bytes: 100 }
    }

    pub fn due(set: &FetchSet) -> Vec<i32> {
        set.due().iter().map(|entry| entry.key.partition).collect()
    }

    #[test]
    fn partitions_that_returned_records_are_read_last_next_time() {
        let mut set = FetchSet::new((0..3).map(|n| (key(n), at(0))).collect());
        set.record(0, None, true);
        assert_eq!(due(&set), [1, 2, 0]);
    }

    /// With a waiter for each, the time to register them would grow with the square of their number.
    #[test]
    fn entries_for_the_same_partition_share_a_waiter() {
        let mut set = FetchSet::new(vec![(key(0), at(0)); 3]);
        assert!(!set.index());
        assert!(set.due().iter().all(|entry| Arc::ptr_eq(&entry.waiter, set.waiter())));
    }

    #[test]
    fn a_settled_partition_is_due_only_after_a_wake_up_a_new_position_or_other_permissions() {
        let [alice, bob] = ["alice", "bob"].map(|name| Permissions::new(Identity::user(name, "host")));
        let mut set = FetchSet::new(vec![(key(0), at(0))]);
        assert!(set.index());
        (1..3).for_each(|n| set.set_position(key(n), at(0)));
        let waiters: Vec<_> = set.due().iter().map(|entry| entry.waiter.clone()).collect();
        let read = |set: &mut FetchSet, permissions: &Arc<Permissions>, access_changed_at| {
            set.collect_changes(permissions, access_changed_at);
            let read = due(set);
            (0..3).for_each(|number| set.settle(number));
            read
        };
        assert_eq!(read(&mut set, &alice, 1), [0, 1, 2]);
        assert!(read(&mut set, &alice, 1).is_empty());
        for n in 0..3 {
            waiters[n as usize].wake();
            assert_eq!(read(&mut set, &alice, 1), [n]);
        }
        set.set_position(key(2), at(7));
        assert_eq!(read(&mut set, &alice, 1), [2]);
        assert_eq!(read(&mut set, &alice, 2), [0, 1, 2]);
        assert_eq!(read(&mut set, &bob, 2), [0, 1, 2]);
        waiters[0].wake();
        set.forget(&key(0));
        assert!(read(&mut set, &bob, 2).is_empty());
    }
}
