//! The conclusions that a node draws from the voters' log ends.

use crate::loss::{FormerEnd, FormerLogCertainty};
use crate::types::{LogId, StoredMembership};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A member's description of its log.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LogReport {
    pub term: u64,
    pub is_leader: bool,
    pub last: Option<LogId>,
    pub committed: Option<LogId>,
    /// The same as `last`, and exact, unless the member has lost something.
    pub former: FormerEnd,
    pub membership: StoredMembership,
}

/// The reports of one round of requests, with that of this node.
#[derive(Debug, Default)]
pub struct Reports {
    pub members: BTreeMap<u64, LogReport>,
    /// Members that run a release without reports.
    pub outdated: BTreeSet<u64>,
}

impl Reports {
    /// The newest configuration that any member knows.
    pub fn membership(&self) -> &StoredMembership {
        let known = self.members.values().map(|report| &report.membership);
        known.max_by_key(|membership| *membership.log_id()).expect("this node has reported")
    }

    pub fn voters(&self) -> impl Iterator<Item = (u64, &LogReport)> {
        self.membership().voter_ids().filter_map(|id| Some((id, self.members.get(&id)?)))
    }

    /// The voters without a report.
    pub fn silent(&self) -> BTreeSet<u64> {
        self.membership().voter_ids().filter(|id| !self.members.contains_key(id)).collect()
    }

    pub fn has_leader(&self) -> bool {
        self.voters().any(|(_, report)| report.is_leader)
    }

    /// The voter with the most complete log, and its last entry.
    pub fn most_complete(&self) -> Option<(u64, Option<LogId>)> {
        self.voters().map(|(id, report)| (id, report.last)).max_by_key(|(id, last)| (*last, *id))
    }

    /// Returns an end such that a log which reaches it has every committed entry. `None`: too few have reported.
    pub fn sufficient_end(&self) -> Option<FormerEnd> {
        let configs = self.membership().membership().get_joint_config();
        let mut last = self.most_complete()?.1;
        for voters in configs {
            last = last.max(self.committed_at_most(voters)?.last);
        }
        Some(FormerEnd { last, certainty: FormerLogCertainty::Exact })
    }

    /// A committed entry was in the logs of a majority, so it is not newer than the median of their former ends. A
    /// voter whose end is not known may have had everything.
    fn committed_at_most(&self, voters: &BTreeSet<u64>) -> Option<FormerEnd> {
        let ends = |least: FormerLogCertainty| {
            let all = voters.iter().filter_map(|id| Some(self.members.get(id)?.former));
            let mut ends: Vec<FormerEnd> = all.filter(|end| end.certainty >= least).collect();
            ends.sort_by_key(|end| end.last);
            ends
        };
        let median = voters.len().checked_sub(1)? / 2;
        let exact = ends(FormerLogCertainty::Exact);
        if let Some(end) = exact.get(median) {
            return Some(*end);
        }
        if voters.iter().any(|id| !self.members.contains_key(id)) {
            return None;
        }
        // A majority has lost its ends. All have reported, so waiting reveals nothing more.
        let approximate = ends(FormerLogCertainty::Approximate);
        let likely = approximate.get(median).or(approximate.last());
        likely.into_iter().chain(exact.last()).max_by_key(|end| end.last).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::FormerLogCertainty::{Approximate, Exact, Unknown};
    use super::*;
    use openraft::{BasicNode, Membership};

    /// Each log is given by its present end and its former one.
    fn sufficient(voters: u64, logs: &[(u64, u64, FormerLogCertainty)]) -> Option<u64> {
        let id = |index| Some(LogId::new(1_u64.into(), index));
        let nodes: BTreeMap<u64, BasicNode> = (0..voters).map(|id| (id, BasicNode::default())).collect();
        let config = Membership::new(vec![(0..voters).collect()], nodes).unwrap();
        let reports = logs.iter().map(|&(last, former, certainty)| LogReport {
            last: id(last),
            former: FormerEnd { last: id(former), certainty },
            membership: StoredMembership::new(id(0), config.clone()),
            ..LogReport::default()
        });
        let reports = Reports { members: (0..).zip(reports).collect(), ..Reports::default() };
        reports.sufficient_end().map(|end| end.last.unwrap().index)
    }

    #[test]
    fn a_node_without_its_end_needs_a_report_from_every_majority() {
        let lost = (0, 0, Unknown);
        let sound = |last| (last, last, Exact);
        assert_eq!(sufficient(1, &[lost]), None);
        assert_eq!(sufficient(2, &[lost, sound(7)]), Some(7));
        assert_eq!(sufficient(3, &[lost, sound(7)]), None);
        assert_eq!(sufficient(3, &[lost, sound(7), sound(9)]), Some(9));
        assert_eq!(sufficient(3, &[lost, lost, sound(9)]), Some(9));
        assert_eq!(sufficient(3, &[lost, lost, lost]), None);
        assert_eq!(sufficient(5, &[lost, sound(7), sound(9)]), None);
        assert_eq!(sufficient(5, &[lost, sound(7), sound(9), sound(8)]), Some(9));
    }

    #[test]
    fn a_missing_entry_is_given_up_only_if_no_majority_had_it() {
        assert_eq!(sufficient(3, &[(2, 9, Exact), (7, 7, Exact)]), Some(9));
        assert_eq!(sufficient(3, &[(2, 9, Exact), (7, 7, Exact), (3, 8, Exact)]), Some(8));
        assert_eq!(sufficient(3, &[(2, 9, Approximate), (7, 7, Exact), (3, 9, Approximate)]), Some(9));
        assert_eq!(sufficient(1, &[(2, 9, Approximate)]), Some(9));
    }
}
