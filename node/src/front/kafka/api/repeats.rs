//! Names that a request repeats. Where the response for a name can be much larger than the name, the handler serves it
//! once, so that a small request cannot ask for many copies of a topic, a group or a configuration.
//!
//! Kafka serves some lists entry by entry, and a program may read the responses by position. Those lists are only
//! [`bounded`].

use crate::error::ServeError;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use strandline_limits::RepeatLimit;

/// Most repeated entries with which a whole list is still served entry by entry.
const TOLERATED: usize = 2;

/// Most entries of a request that are tried, if each writes to the metadata log or the audit log.
const CHANGES_MAX: usize = 10_000;

/// Counts the entries of such a request, and their repetitions.
pub struct EntryCounter<K>(RepeatLimit<K>, usize);

impl<K> Default for EntryCounter<K> {
    fn default() -> Self {
        EntryCounter(RepeatLimit::default(), 0)
    }
}

impl<K: Ord> EntryCounter<K> {
    /// Counts an entry about `key`. The error reveals nothing, so it needs no permission.
    pub fn count(&mut self, key: K) -> Result<(), ServeError> {
        if self.1 == CHANGES_MAX {
            return Err(ServeError::InvalidRequest(format!(
                "it has more than {CHANGES_MAX} changes; split it"
            )));
        }
        self.0.count(key).map_err(ServeError::InvalidRequest)?;
        self.1 += 1;
        Ok(())
    }
}

/// Like [`merged`], but leaves a list with at most [`TOLERATED`] repeated entries as it is.
pub fn bounded<T, K: Ord>(entries: Vec<T>, key: impl Fn(&T) -> K, merge: impl Fn(&mut T, T)) -> Vec<T> {
    let distinct = entries.iter().map(&key).collect::<BTreeSet<K>>().len();
    if entries.len() - distinct <= TOLERATED { entries } else { merged(entries, key, merge) }
}

/// [`bounded`] for a list of names.
pub fn bounded_names<T: Ord + Clone>(names: Vec<T>) -> Vec<T> {
    bounded(names, T::clone, |_, _| {})
}

/// Like [`partitions_once`], but leaves topics with at most [`TOLERATED`] repeated partitions in all as they are.
pub fn bounded_partitions<N: Ord + Clone>(
    topics: impl IntoIterator<Item = (N, Vec<i32>)>,
) -> Vec<(N, Vec<i32>)> {
    let topics: Vec<(N, Vec<i32>)> = topics.into_iter().collect();
    let count = |topics: &[(N, Vec<i32>)]| topics.iter().map(|(_, numbers)| numbers.len()).sum::<usize>();
    let distinct = partitions_once(topics.clone());
    if count(&topics) - count(&distinct) <= TOLERATED { topics } else { distinct }
}

/// Keeps the first entry with each key, in their order.
pub fn once<T, K: Ord>(entries: Vec<T>, key: impl Fn(&T) -> K) -> Vec<T> {
    merged(entries, key, |_, _| {})
}

/// Like [`once`], and lets `merge` add each later entry to the first one.
pub fn merged<T, K: Ord>(entries: Vec<T>, key: impl Fn(&T) -> K, merge: impl Fn(&mut T, T)) -> Vec<T> {
    let mut places = BTreeMap::<K, usize>::new();
    let mut kept = Vec::new();
    for entry in entries {
        match places.entry(key(&entry)) {
            Entry::Occupied(place) => merge(&mut kept[*place.get()], entry),
            Entry::Vacant(place) => {
                place.insert(kept.len());
                kept.push(entry);
            }
        }
    }
    kept
}

/// Returns each topic once, with each of its partitions once.
pub fn partitions_once<N: Ord + Clone>(
    topics: impl IntoIterator<Item = (N, Vec<i32>)>,
) -> Vec<(N, Vec<i32>)> {
    let topics: Vec<(N, Vec<i32>)> = topics.into_iter().collect();
    let topics = merged(topics, |(name, _)| name.clone(), |first, later| first.1.extend(later.1));
    topics.into_iter().map(|(name, numbers)| (name, once(numbers, |number| *number))).collect()
}

/// Adds a selection to another one. `None` selects everything.
pub fn widen<T>(first: &mut Option<Vec<T>>, later: Option<Vec<T>>) {
    match (first.as_mut(), later) {
        (Some(first), Some(later)) => first.extend(later),
        _ => *first = None,
    }
}
