//! The log's state in memory: an index of all entries, the recent entries themselves, the vote, and the
//! committed and purged positions.
//!
//! Invariants: entries are contiguous and begin directly after `purged`; an entry is in memory, at a known
//! position on disk, or both; flushed entries take a bounded amount of memory.

use super::frame::Record;
use crate::types::{Entry, LogId, Vote};
use std::collections::VecDeque;
use std::sync::Arc;
use strandline_storage::disk::DiskFile;

/// Position of an entry's record on disk.
#[derive(Clone, Debug)]
pub struct Location {
    pub file: Arc<dyn DiskFile>,
    pub position: u64,
    pub bytes: u32,
}

/// Index entry for one log entry.
#[derive(Debug)]
pub struct Slot {
    pub log_id: LogId,
    /// Distinguishes this entry from earlier ones with the same index.
    pub serial: u64,
    /// Encoded size, which counts towards the memory limit.
    pub bytes: u32,
    pub cached: Option<Box<Entry>>,
    pub location: Option<Location>,
}

/// The index of the log, and its vote and positions.
#[derive(Debug, Default)]
pub struct LogState {
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    pub purged: Option<LogId>,
    slots: VecDeque<Slot>,
    next_serial: u64,
    /// Index below which no entry is in memory.
    cached_from: u64,
    cached_bytes: usize,
    live_bytes: u64,
}

impl LogState {
    pub fn last_log_id(&self) -> Option<LogId> {
        self.slots.back().map(|s| s.log_id).or(self.purged)
    }

    /// Bytes of all entries that are not purged.
    pub fn live_bytes(&self) -> u64 {
        self.live_bytes
    }

    /// Bytes of the entries after `index`. Walks those up to it, which are few for the index of a snapshot.
    pub fn bytes_after(&self, index: u64) -> u64 {
        self.live_bytes - self.up_to(index).map(|s| u64::from(s.bytes)).sum::<u64>()
    }

    fn up_to(&self, index: u64) -> impl DoubleEndedIterator<Item = &Slot> {
        self.slots.range(..self.slots.partition_point(|s| s.log_id.index <= index))
    }

    /// The last entry to purge so that those up to `index` have at most `limit` bytes. `None`: they have not more.
    pub fn surplus(&self, index: u64, limit: u64) -> Option<u64> {
        let mut kept = 0;
        let mut surplus = self.up_to(index).rev().skip_while(|s| {
            kept += u64::from(s.bytes);
            kept <= limit
        });
        surplus.next().map(|s| s.log_id.index)
    }

    /// Returns a committed entry of this log in whose place a leader has another one. `theirs` are entries of its log, in
    /// ascending order. Raft rules that out, unless a member has forgotten entries that it had acknowledged.
    pub fn contradicted(&self, leader: &Vote, theirs: impl Iterator<Item = LogId>) -> Option<LogId> {
        let own = |index: u64| self.slot(index).map(|slot| slot.log_id);
        // While a snapshot is being installed, the entries before it may be ones that were never committed.
        let committed = self.committed.filter(|committed| own(committed.index) == Some(*committed))?;
        // A leader whose term is over need not have what was committed later.
        let term = self.vote?.leader_id.term.max(**self.last_log_id()?.committed_leader_id());
        if leader.leader_id.term < term {
            return None;
        }
        let mut settled = theirs.take_while(|id| id.index <= committed.index);
        settled.find_map(|id| own(id.index).filter(|own| *own != id))
    }

    pub fn slot(&self, index: u64) -> Option<&Slot> {
        let first = self.slots.front()?.log_id.index;
        self.slots.get(usize::try_from(index.checked_sub(first)?).ok()?)
    }

    fn slot_mut(&mut self, index: u64) -> Option<&mut Slot> {
        let first = self.slots.front()?.log_id.index;
        self.slots.get_mut(usize::try_from(index.checked_sub(first)?).ok()?)
    }

    /// First and last index, inclusive, of the existing entries.
    pub fn range(&self) -> Option<(u64, u64)> {
        Some((self.slots.front()?.log_id.index, self.slots.back()?.log_id.index))
    }

    /// Adds an entry that is not on disk yet and returns its serial.
    pub fn push(&mut self, entry: Entry, bytes: usize) -> Result<u64, String> {
        self.check_follows(&entry)?;
        let serial = self.next_serial;
        self.next_serial += 1;
        if self.slots.is_empty() {
            self.cached_from = entry.log_id.index;
        }
        self.cached_bytes += bytes;
        self.live_bytes += u64::from(bytes as u32);
        self.slots.push_back(Slot {
            log_id: entry.log_id,
            serial,
            bytes: bytes as u32,
            cached: Some(Box::new(entry)),
            location: None,
        });
        Ok(serial)
    }

    fn check_follows(&self, entry: &Entry) -> Result<(), String> {
        let index = entry.log_id.index;
        match self.last_log_id() {
            Some(last) if last.index + 1 != index => Err(format!("entry {index} does not follow {last}")),
            _ => Ok(()),
        }
    }

    /// Records the position of an entry that is now on disk, unless another entry has taken its index.
    pub fn flushed(&mut self, index: u64, serial: u64, location: Location) {
        if let Some(slot) = self.slot_mut(index)
            && slot.serial == serial
        {
            slot.location = Some(location);
        }
    }

    /// Removes the oldest entries that are on disk from memory, until at most `limit` bytes remain.
    pub fn evict(&mut self, limit: usize) {
        while self.cached_bytes > limit {
            let index = self.cached_from;
            let Some(slot) = self.slot_mut(index) else { return };
            if slot.location.is_none() {
                return;
            }
            if slot.cached.take().is_some() {
                let bytes = slot.bytes as usize;
                self.cached_bytes -= bytes;
            }
            self.cached_from += 1;
        }
    }

    pub fn truncate_after(&mut self, last: Option<LogId>) {
        let keep = last.map_or(0, |id| id.index + 1);
        while self.slots.back().is_some_and(|s| s.log_id.index >= keep) {
            let slot = self.slots.pop_back().expect("just seen");
            self.forget(&slot);
        }
        self.cached_from = self.cached_from.min(keep);
    }

    pub fn purge(&mut self, upto: LogId) {
        while self.slots.front().is_some_and(|s| s.log_id.index <= upto.index) {
            let slot = self.slots.pop_front().expect("just seen");
            self.forget(&slot);
        }
        self.purged = self.purged.max(Some(upto));
        self.cached_from = self.cached_from.max(upto.index + 1);
    }

    fn forget(&mut self, slot: &Slot) {
        self.live_bytes -= u64::from(slot.bytes);
        if slot.cached.is_some() {
            self.cached_bytes -= slot.bytes as usize;
        }
    }

    /// Applies a record read from the log. The error says how it contradicts the earlier records.
    pub fn replay(&mut self, record: Record, location: Location) -> Result<(), String> {
        match record {
            Record::Checkpoint { vote, purged, committed } => {
                self.vote = vote;
                self.committed = committed;
                if let Some(purged) = purged {
                    self.purge(purged);
                }
            }
            Record::Vote(vote) => self.vote = Some(vote),
            Record::Committed(committed) => self.committed = committed,
            Record::TruncateAfter(last) => self.truncate_after(last),
            Record::Purge(upto) => self.purge(upto),
            Record::Entry(entry) => {
                // The entries of removed segments are missing at the start; `finish_replay` checks that all
                // of them are purged.
                if !self.slots.is_empty() {
                    self.check_follows(&entry)?;
                }
                if self.purged.is_some_and(|p| p.index >= entry.log_id.index) {
                    return Ok(());
                }
                let bytes = location.bytes;
                self.live_bytes += u64::from(bytes);
                self.cached_from = entry.log_id.index + 1;
                self.slots.push_back(Slot {
                    log_id: entry.log_id,
                    serial: self.next_serial,
                    bytes,
                    cached: None,
                    location: Some(location),
                });
                self.next_serial += 1;
            }
        }
        Ok(())
    }

    /// Completes a replay: no entry may be missing between the purged ones and the first. The committed
    /// position may be ahead of the last entry. A new segment starts with that position, and the next frame,
    /// with the entries that it refers to, may never have been written. All existing entries are committed
    /// then.
    pub fn finish_replay(&mut self) -> Result<(), String> {
        let last = self.last_log_id();
        if self.committed.map(|id| id.index) > last.map(|id| id.index) {
            self.committed = last;
        }
        let expected = self.purged.map_or(0, |p| p.index + 1);
        match self.slots.front() {
            Some(first) if first.log_id.index != expected => {
                Err(format!("entries {expected} to {} are missing", first.log_id.index - 1))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use openraft::EntryPayload;

    #[test]
    fn only_a_present_leader_with_another_entry_in_a_committed_place_contradicts_the_log() {
        let id = |term: u64, index: u64| LogId::new(term.into(), index);
        let mut log =
            LogState { vote: Some(Vote::new(2, 1)), committed: Some(id(2, 3)), ..LogState::default() };
        for index in 0..6 {
            log.push(Entry { log_id: id(2, index), payload: EntryPayload::Blank }, 10).unwrap();
        }
        let found = |log: &LogState, term: u64, theirs: &[(u64, u64)]| {
            log.contradicted(&Vote::new(term, 2), theirs.iter().map(|(term, index)| id(*term, *index)))
        };
        assert_eq!(found(&log, 3, &[(2, 2), (3, 3), (3, 4)]), Some(id(2, 3)));
        assert_eq!(found(&log, 3, &[(2, 3), (3, 4), (3, 9)]), None, "entry 4 is not committed");
        assert_eq!(found(&log, 1, &[(1, 2)]), None, "the term of that leader is over");
        log.committed = Some(id(3, 20));
        assert_eq!(found(&log, 3, &[(3, 5)]), None, "a snapshot is about to replace these entries");
    }
}
