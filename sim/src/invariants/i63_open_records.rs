//! I63: with `acknowledge_records`, a group's committed offset never passes a record that was handed out and never
//! acknowledged, whatever the seeks, rebalances and cancellations. Source: hazard 80 in hazards.md; sdk-behaviour.md.
//!
//! Exception that correct clusters need: a member that seeks forward skips the records that it has never received, also
//! those that another member holds.

use super::{Check, named};
use crate::history::Tp;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

named!("I63-open-records");

/// The records of all members, by group and partition.
#[derive(Debug, Default)]
pub struct OpenRecords(BTreeMap<(Arc<str>, Tp), Offsets>);

#[derive(Debug, Default)]
struct Offsets {
    /// Handed out, and not done.
    open: BTreeSet<i64>,
    /// Acknowledged by any member, or skipped on purpose.
    done: BTreeSet<i64>,
}

impl OpenRecords {
    /// Notes that a member has received a record. Returns whether it is done already.
    pub fn hand_out(&mut self, group: &str, tp: &Tp, offset: i64) -> bool {
        let offsets = self.offsets(group, tp);
        let is_done = offsets.done.contains(&offset);
        if !is_done {
            offsets.open.insert(offset);
        }
        is_done
    }

    /// Notes that a member acknowledges a record.
    pub fn finish(&mut self, group: &str, tp: &Tp, offset: i64) {
        let offsets = self.offsets(group, tp);
        offsets.open.remove(&offset);
        offsets.done.insert(offset);
    }

    /// Notes a seek of a member whose consumer has handed out the offsets in `received` since it was built.
    pub fn seek(&mut self, group: &str, tp: &Tp, to: i64, received: &BTreeSet<i64>) {
        let offsets = self.offsets(group, tp);
        for skipped in (0..to).filter(|offset| !received.contains(offset)) {
            offsets.open.remove(&skipped);
            offsets.done.insert(skipped);
        }
    }

    /// Checks the committed offsets of all groups.
    pub fn check(&self, committed: &BTreeMap<(Arc<str>, Tp), i64>) -> Check {
        for (key @ (group, tp), offsets) in &self.0 {
            if let (Some(first), Some(commit)) = (offsets.open.first(), committed.get(key))
                && commit > first
            {
                return violated(format!(
                    "group {group} has committed {commit} for {tp}, but offset {first} was handed out and never \
                     acknowledged"
                ));
            }
        }
        Ok(())
    }

    fn offsets(&mut self, group: &str, tp: &Tp) -> &mut Offsets {
        self.0.entry((group.into(), tp.clone())).or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testkit::{assert_violation, tp};

    fn commit(records: &OpenRecords, offset: i64) -> Check {
        records.check(&[(("g".into(), tp()), offset)].into())
    }

    #[test]
    fn a_commit_passes_a_record_only_after_its_acknowledgement() {
        let mut records = OpenRecords::default();
        assert!(!records.hand_out("g", &tp(), 4));
        commit(&records, 4).unwrap();
        assert_violation(commit(&records, 5), "offset 4 was handed out");
        records.finish("g", &tp(), 4);
        assert!(records.hand_out("g", &tp(), 4));
        commit(&records, 5).unwrap();
    }

    #[test]
    fn a_seek_skips_only_records_that_its_member_has_not_received() {
        let mut records = OpenRecords::default();
        records.hand_out("g", &tp(), 4);
        records.seek("g", &tp(), 6, &[4].into());
        assert_violation(commit(&records, 6), "offset 4 was handed out");
        records.seek("g", &tp(), 6, &BTreeSet::new());
        commit(&records, 6).unwrap();
    }
}
