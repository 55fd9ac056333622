//! Readable entries of damaged logs, and the logs that they add up to.
//!
//! Consecutive indexes do not prove that two entries belong to one log: an unreadable part between them may have
//! replaced the first. An entry follows another one if it was written directly after it, if both have one term, or if
//! the other one is committed. By Raft's log matching property, that holds for the entries of different nodes too.

use crate::types::{Entry, LogId, StoredMembership};
use openraft::EntryPayload;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// An entry of a damaged log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Fragment {
    /// The entry before it, if the log shows which one that was.
    pub previous: Option<LogId>,
    pub entry: Entry,
}

/// A set of entries, with gaps.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Vec<Fragment>", into = "Vec<Fragment>")]
pub struct Fragments(BTreeMap<LogId, Fragment>);

impl From<Vec<Fragment>> for Fragments {
    fn from(fragments: Vec<Fragment>) -> Self {
        Fragments(fragments.into_iter().map(|fragment| (fragment.entry.log_id, fragment)).collect())
    }
}

impl From<Fragments> for Vec<Fragment> {
    fn from(fragments: Fragments) -> Self {
        fragments.0.into_values().collect()
    }
}

impl Fragments {
    /// Returns the entries that extend a log furthest, and the entry of that log which they follow. The log is
    /// committed up to `committed`, and `has` tells its later entries.
    pub fn continuation(
        &self,
        committed: Option<LogId>,
        has: impl Fn(LogId) -> bool,
    ) -> (Option<LogId>, Vec<Entry>) {
        let next_index = |id: Option<LogId>| id.map_or(0, |id| id.index.saturating_add(1));
        let mut reached = BTreeMap::<LogId, Option<LogId>>::new();
        for (id, fragment) in self.0.iter().filter(|(id, _)| id.index >= next_index(committed)) {
            let previous = match fragment.previous {
                Some(previous) => Some(previous),
                None if id.index == next_index(committed) => committed,
                None => Some(LogId::new(*id.committed_leader_id(), id.index - 1)),
            };
            let is_reached =
                previous == committed || previous.is_some_and(|p| reached.contains_key(&p) || has(p));
            if is_reached && previous < Some(*id) && next_index(previous) == id.index {
                reached.insert(*id, previous);
            }
        }
        let mut at = reached.keys().next_back().copied();
        let mut entries = Vec::new();
        while let Some((id, previous)) = at.and_then(|id| reached.get_key_value(&id)) {
            entries.push(self.0[id].entry.clone());
            at = *previous;
        }
        entries.reverse();
        (at, entries)
    }

    /// Links all entries with consecutive indexes from `first` on. That is right for a log in which no entry was
    /// replaced since, as on the only voter.
    pub fn link_from(&mut self, first: Option<LogId>) {
        let mut before: Option<LogId> = None;
        for (id, fragment) in self.0.iter_mut().filter(|(id, _)| Some(**id) >= first) {
            fragment.previous = fragment.previous.or(before.filter(|before| before.index + 1 == id.index));
            before = Some(*id);
        }
    }

    pub fn add(&mut self, others: Fragments) {
        for (id, other) in others.0 {
            let previous = other.previous;
            let known = self.0.entry(id).or_insert(other);
            known.previous = known.previous.or(previous);
        }
    }

    /// The first entries that are newer than `last`, up to the one that reaches `bytes_max`.
    pub fn after(&self, last: Option<LogId>, bytes_max: usize) -> Fragments {
        let mut bytes = 0;
        let newer = self.0.iter().filter(|(id, _)| Some(**id) > last).take_while(|(_, fragment)| {
            let fits = bytes < bytes_max;
            bytes += size_of::<Fragment>();
            if let EntryPayload::Normal(proposal) = &fragment.entry.payload {
                bytes += proposal.0.len();
            }
            fits
        });
        Fragments(newer.map(|(id, fragment)| (*id, fragment.clone())).collect())
    }

    pub fn entries(&self) -> impl DoubleEndedIterator<Item = &Entry> {
        self.0.values().map(|fragment| &fragment.entry)
    }

    pub fn last(&self) -> Option<LogId> {
        self.0.keys().next_back().copied()
    }

    /// The newest configuration among the entries, or `known` if that is newer.
    pub fn membership(&self, known: &StoredMembership) -> StoredMembership {
        let mut newer = self.entries().rev().take_while(|entry| Some(entry.log_id) > *known.log_id());
        let found = newer.find_map(|entry| match &entry.payload {
            EntryPayload::Membership(config) => {
                Some(StoredMembership::new(Some(entry.log_id), config.clone()))
            }
            _ => None,
        });
        found.unwrap_or_else(|| known.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_of_another_term_follows_only_if_some_log_shows_it() {
        let id = |term: u64, index| LogId::new(term.into(), index);
        let fragment =
            |previous, log_id| Fragment { previous, entry: Entry { log_id, payload: EntryPayload::Blank } };
        let mut fragments =
            Fragments::from([id(2, 5), id(2, 6), id(3, 7), id(3, 8)].map(|id| fragment(None, id)).to_vec());
        let length = |fragments: &Fragments| fragments.continuation(Some(id(1, 4)), |_| false).1.len();
        assert_eq!(length(&fragments), 2, "entry 6 may have been replaced");
        fragments.add(vec![fragment(Some(id(2, 6)), id(3, 7))].into());
        assert_eq!(length(&fragments), 4);
    }
}
