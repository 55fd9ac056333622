//! Shortens a record for the reads that concern one of its values.
//!
//! Reading a whole list for each of its items would take quadratic time. An excerpt hides the other items.

use std::collections::{BTreeMap, BTreeSet};

use super::Value;
use super::outline::Outline;
use super::plan::Address;

/// Most items that serde reads as a tuple or an array.
pub(super) const ARRAY_LENGTH_MAX: usize = 32;

/// The entries that excerpts hide, by their nodes.
pub(super) struct Excerpts(BTreeMap<usize, Hidden>);

/// An entry in a run of adjacent hidden entries.
struct Hidden {
    /// The first entry of the run.
    start: Address,
    position: usize,
    length: usize,
}

impl Excerpts {
    /// Hides all but the first item of each list that is longer than `length_max`. Wide objects lose the members that
    /// contain one of the `open` nodes.
    pub(super) fn new(outline: &Outline, open: &BTreeSet<usize>, length_max: usize) -> Self {
        let mut hidden = BTreeMap::new();
        for (parent, node) in outline.nodes.iter().enumerate() {
            let entries = match node.content() {
                Value::List(items) if items.len() > length_max => outline.children(parent),
                Value::Map(members) | Value::Record(members)
                    if members.len() > length_max.max(ARRAY_LENGTH_MAX) =>
                {
                    let mut members = outline.children(parent);
                    members.retain(|member| open.range(outline.subtree(*member)).next().is_some());
                    members
                }
                _ => continue,
            };
            let later = entries.get(1..).unwrap_or_default();
            for run in later.chunk_by(|entry, next| outline.subtree(*entry).end == *next) {
                let start = outline.nodes[run[0]].address();
                for (position, entry) in run.iter().enumerate() {
                    hidden.insert(*entry, Hidden { start, position, length: run.len() });
                }
            }
        }
        Excerpts(hidden)
    }

    /// Returns the first entry and the length of each run.
    pub(super) fn runs(&self) -> BTreeMap<Address, usize> {
        self.0.values().map(|hidden| (hidden.start, hidden.length)).collect()
    }

    /// Returns the changes to the runs that show the entries `first` to `last` of one parent, and the way to them.
    pub(super) fn reveal(
        &self,
        outline: &Outline,
        mut first: usize,
        mut last: usize,
    ) -> Vec<(Address, usize)> {
        let mut changes = Vec::new();
        while let Some(parent) = outline.nodes[last].parent {
            if let Some(hidden) = self.0.get(&last) {
                changes.push((hidden.start, self.0.get(&first).map_or(0, |first| first.position)));
                let remaining = hidden.length - hidden.position - 1;
                if remaining > 0 {
                    changes.push((outline.nodes[outline.subtree(last).end].address(), remaining));
                }
            }
            first = parent;
            last = parent;
        }
        changes
    }
}
