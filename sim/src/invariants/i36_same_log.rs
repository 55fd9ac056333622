//! I36: two linked clusters have the same log. Below both high watermarks, equal offsets have equal records, and a log
//! start is never above the one of the other cluster. Source: hazards 56 and 57 in hazards.md.
//!
//! Log starts are checked after every step, and so is each new leader of a partition with an agreed rewind: it must have
//! cut its log. Records are compared in each fault-free phase of the run, as readers of committed records get them: by
//! offset, timestamp, key, value and headers.
//!
//! Exceptions that correct clusters need:
//! * A cluster on which the operator has deleted records may start later than the other.
//! * Each cluster compacts by itself, so an offset of a compacted topic may have a record in only one.
//! * After a loss the copy differs until it has noticed. The time limit of I40 applies to that.

use super::i28_backup::Log;
use super::i34_nothing_hangs::batches_of;
use super::link_ledger::{LinkLedger, Side};
use super::{Check, Observation, named};
use crate::history::Tp;
use crate::observe::Role;
use std::collections::BTreeSet;

named!("I36-same-log");

pub(super) fn check_starts(ledger: &LinkLedger) -> Check {
    for side in Side::BOTH {
        let own = ledger.cluster(side);
        let other = ledger.cluster(side.other());
        for (tp, start) in &own.log_starts {
            let allowed = *own.deleted_below.get(tp).max(other.log_starts.get(tp)).unwrap_or(&0);
            if *start > allowed {
                return violated(format!(
                    "{tp} starts at {start} in {side}, but only records below {allowed} were deleted"
                ));
            }
        }
    }
    Ok(())
}

/// The leaderships that were checked against a rewind: node, partition and leader epoch.
#[derive(Debug, Default)]
pub(super) struct CheckedRewinds(BTreeSet<(u64, Tp, i32)>);

impl CheckedRewinds {
    pub(super) fn observe(&mut self, seen: &Observation<'_>) -> Check {
        for (node, view) in seen.nodes {
            for (tp, (since, offset)) in &view.image.links.rewinds {
                let Some(Role::Leader { epoch }) = view.replicas.get(tp).map(|replica| replica.role) else {
                    continue;
                };
                if epoch < *since || !self.0.insert((*node, tp.clone(), epoch)) {
                    continue;
                }
                let batches = batches_of(view, tp);
                if let Some(batch) =
                    batches.iter().find(|one| one.last >= *offset && one.leader_epoch < *since)
                {
                    return violated(format!(
                        "{tp} was rewound to {offset} in epoch {since}, but node {node} leads epoch {epoch} with \
                         offset {} of epoch {}",
                        batch.last, batch.leader_epoch
                    ));
                }
            }
        }
        Ok(())
    }
}

/// Compares the offsets that both logs cover.
pub fn compare(tp: &Tp, old: &Log, new: &Log, is_compacted: bool) -> Check {
    let shared = old.bounds.start.max(new.bounds.start)..old.bounds.end.min(new.bounds.end);
    let differs = |offset: &&i64| match (old.records.get(offset), new.records.get(offset)) {
        (Some(one), Some(other)) => one != other,
        _ => !is_compacted,
    };
    let offsets = old.records.keys().chain(new.records.keys());
    match offsets.filter(|offset| shared.contains(offset)).filter(differs).min() {
        Some(offset) => violated(format!(
            "{tp} at offset {offset}: the old cluster has {:?}, the new one {:?}",
            old.records.get(offset),
            new.records.get(offset)
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::batch::made::batch;
    use super::super::ledger::LedgerKeeper;
    use super::super::link_ledger::made::log;
    use super::super::testkit::{TestBench, tp};
    use super::*;
    use crate::observe::Logs;
    use std::sync::Arc;

    #[test]
    fn logs_must_be_equal_where_both_have_offsets() {
        let old = log(0..4, &[(0, 1), (1, 2), (3, 3)]);
        compare(&tp(), &old, &log(1..3, &[(1, 2)]), false).unwrap();
        let other_record = compare(&tp(), &old, &log(0..2, &[(0, 1), (1, 9)]), true);
        assert!(other_record.unwrap_err().what.contains("at offset 1"));
        let with_gap = log(0..4, &[(0, 1), (3, 3)]);
        compare(&tp(), &old, &with_gap, false).unwrap_err();
        compare(&tp(), &old, &with_gap, true).unwrap();
    }

    #[test]
    fn a_leader_since_a_rewind_must_have_cut_its_log() {
        let mut bench = TestBench::new(|one| Box::new(LedgerKeeper(one)));
        let log = batch(0, 1, (-1, -1, -1), &[b"one", b"two"]);
        bench.nodes.get_mut(&1).unwrap().logs = Logs::Kept(Arc::new([(tp(), Ok(log))].into()));
        for (epoch, offset, is_fine) in [(1, 1, true), (2, 2, true), (3, 1, false)] {
            bench.image.links.rewinds.insert(tp(), (2, offset));
            bench.elect(1, epoch);
            let checked = CheckedRewinds::default().observe(&Observation { now_us: 0, nodes: &bench.nodes });
            assert_eq!(checked.is_ok(), is_fine, "{checked:?}");
        }
    }

    #[test]
    fn a_copy_may_start_only_where_the_other_cluster_has_started() {
        let mut bench = TestBench::new(|one| Box::new(LedgerKeeper(one)));
        let mut ledger = LinkLedger::default();
        ledger.allow_deletion(Side::Old, &tp(), 9);
        let mut start = |side, offset| {
            bench.replica(1).first_offset = offset;
            ledger.observe(side, &Observation { now_us: 0, nodes: &bench.nodes });
            check_starts(&ledger)
        };
        start(Side::Old, 5).unwrap();
        start(Side::New, 5).unwrap();
        assert!(start(Side::New, 6).unwrap_err().what.contains("starts at 6 in the new cluster"));
    }
}
