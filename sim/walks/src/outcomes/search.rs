//! The losses that a placement survives, and a search through all placements for the best one.
//!
//! The nodes of one rack are interchangeable, so a placement is the number of its members in each rack. A node without a
//! rack may stand in any of them, and the worst case counts.

use std::collections::BTreeMap;
use std::fmt;

/// A number of nodes in each rack.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Placement {
    /// The largest first, without zeros.
    in_racks: Vec<usize>,
    without_rack: usize,
}

impl Placement {
    pub fn of(racks: impl IntoIterator<Item = Option<usize>>) -> Self {
        let mut racks: Vec<Option<usize>> = racks.into_iter().collect();
        racks.sort_unstable();
        let mut placement = Placement::default();
        for same in racks.chunk_by(|a, b| a == b) {
            match same[0] {
                Some(_) => placement.in_racks.push(same.len()),
                None => placement.without_rack = same.len(),
            }
        }
        placement.in_racks.sort_unstable_by(|a, b| b.cmp(a));
        placement
    }

    pub fn size(&self) -> usize {
        self.in_racks.iter().sum::<usize>() + self.without_rack
    }

    pub fn racks(&self) -> usize {
        self.in_racks.len()
    }

    /// Returns every way to choose `size` of these nodes.
    fn choices(&self, size: usize) -> Vec<Placement> {
        let mut partial = vec![Placement::default()];
        // A smaller rack can do nothing that a larger one cannot.
        for &nodes in self.in_racks.iter().take(size) {
            for before in std::mem::take(&mut partial) {
                for count in 1..=nodes.min(size - before.size()) {
                    let mut next = before.clone();
                    next.in_racks.push(count);
                    next.in_racks.sort_unstable_by(|a, b| b.cmp(a));
                    partial.push(next);
                }
                partial.push(before);
            }
        }
        partial.retain(|choice| size - choice.size() <= self.without_rack);
        for choice in &mut partial {
            choice.without_rack = size - choice.size();
        }
        partial
    }
}

/// The quality of a placement. The greater one is the better one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Survival {
    /// Members that work.
    pub members: usize,
    /// Racks whose loss would leave a member.
    racks_leaving_one: usize,
    /// Racks whose loss would leave enough members.
    racks_leaving_enough: usize,
}

impl fmt::Display for Survival {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} that work, of which the loss of {} racks leaves one and that of {} enough",
            self.members, self.racks_leaving_one, self.racks_leaving_enough
        )
    }
}

/// The quality of a set of voters. The greater one is the better one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Tolerance {
    survives_a_node: bool,
    /// Racks whose loss would leave a majority.
    racks: usize,
    /// Voters that may be lost one after the other.
    spare_voters: usize,
}

impl fmt::Display for Tolerance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "survive the loss of {} nodes, and of {} of the racks", self.spare_voters, self.racks)
    }
}

/// Judges placements in one cluster, and remembers the results.
pub(super) struct Search {
    /// Racks that have a running node.
    racks: usize,
    survivals: BTreeMap<(Placement, usize), Survival>,
    best: BTreeMap<(Placement, usize, usize), Survival>,
}

impl Search {
    pub fn new(racks: usize) -> Self {
        Search { racks, survivals: BTreeMap::new(), best: BTreeMap::new() }
    }

    /// Judges working members, of which `needed` are enough.
    pub fn survival(&mut self, placement: Placement, needed: usize) -> Survival {
        let racks = self.racks;
        *self.survivals.entry((placement, needed)).or_insert_with_key(|(placement, _)| {
            let mut counts = placement.in_racks.clone();
            counts.resize(racks, 0);
            worst_case(&mut counts, placement.without_rack, placement.size(), needed)
        })
    }

    /// Returns the best that up to `replicas` of these nodes can do.
    pub fn best_replicas(&mut self, nodes: &Placement, replicas: usize, needed: usize) -> Survival {
        let key = (nodes.clone(), replicas, needed);
        if let Some(best) = self.best.get(&key) {
            return *best;
        }
        let choices = nodes.choices(replicas.min(nodes.size()));
        let best = choices.into_iter().map(|choice| self.survival(choice, needed)).max();
        let best = best.expect("the nodes suffice for one choice");
        self.best.insert(key, best);
        best
    }

    /// Judges `voters` voters, of which those in `working` run.
    pub fn tolerance(&mut self, working: Placement, voters: usize) -> Tolerance {
        let majority = voters / 2 + 1;
        let survival = self.survival(working, majority);
        let spare_voters = survival.members.saturating_sub(majority);
        Tolerance { survives_a_node: spare_voters > 0, racks: survival.racks_leaving_enough, spare_voters }
    }

    /// Returns the best that three or five of these nodes can do; `None` if they are fewer.
    pub fn best_voters(&mut self, nodes: &Placement) -> Option<Tolerance> {
        let choices = [3, 5].into_iter().flat_map(|voters| nodes.choices(voters));
        choices.map(|choice| self.tolerance(choice.clone(), choice.size())).max()
    }
}

/// Tries each rack for each of the `unplaced` members.
fn worst_case(counts: &mut [usize], unplaced: usize, members: usize, needed: usize) -> Survival {
    if unplaced == 0 || counts.is_empty() {
        let leaving = |least: usize| counts.iter().filter(|lost| members - **lost >= least).count();
        return Survival { members, racks_leaving_one: leaving(1), racks_leaving_enough: leaving(needed) };
    }
    let mut worst = None;
    // Racks beyond these are empty like the last of them.
    for rack in 0..counts.len().min(members) {
        counts[rack] += 1;
        let survival = worst_case(counts, unplaced - 1, members, needed);
        counts[rack] -= 1;
        worst = Some(worst.map_or(survival, |worst: Survival| worst.min(survival)));
    }
    worst.expect("there is a rack")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One node for each letter, in the rack of that name; `-` has none.
    fn nodes(racks: &str) -> Placement {
        Placement::of(racks.bytes().map(|name| (name != b'-').then_some(usize::from(name))))
    }

    #[test]
    fn placements_are_ordered_by_their_replicas_and_then_by_the_worst_case_for_their_racks() {
        let mut search = Search::new(3);
        let ascending = ["a", "aa", "ab", "aaa", "aab", "abc"].map(|racks| search.survival(nodes(racks), 2));
        assert!(ascending.is_sorted_by(|a, b| a < b), "{ascending:?}");
        assert_eq!(search.survival(nodes("ab-"), 2), search.survival(nodes("aab"), 2));
        assert_eq!(search.survival(nodes("a--"), 2), search.survival(nodes("aaa"), 2));
    }

    #[test]
    fn the_search_finds_the_best_replicas_and_voters() {
        let mut search = Search::new(3);
        assert_eq!(search.best_replicas(&nodes("aaab-c"), 3, 2), search.survival(nodes("abc"), 2));
        assert_eq!(search.best_replicas(&nodes("a-"), 3, 2), search.survival(nodes("a-"), 2));
        assert_eq!(search.best_voters(&nodes("aaabc")), Some(search.tolerance(nodes("abc"), 3)));
        assert_eq!(search.best_voters(&nodes("aabbcc")), Some(search.tolerance(nodes("aabbc"), 5)));
        assert_eq!(search.best_voters(&nodes("ab")), None);
    }
}
