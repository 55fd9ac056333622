//! Names that a request repeats. Where the answer for a name can be much larger than the name, the handler answers it
//! once, so that a small request cannot ask for many copies of a topic, a group or a configuration.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// Keeps the first entry with each key, in their order.
pub fn once<T, K: Ord>(entries: Vec<T>, key: impl Fn(&T) -> K) -> Vec<T> {
    merged(entries, key, |_, _| {})
}

/// Like [`once`], and lets `merge` add each later entry to the first one.
pub fn merged<T, K: Ord>(entries: Vec<T>, key: impl Fn(&T) -> K, merge: impl Fn(&mut T, T)) -> Vec<T> {
    let (mut places, mut kept) = (BTreeMap::<K, usize>::new(), Vec::new());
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
