//! I42: an application that follows the manual works. Source: sdk.md and the SDK's reference; hazards 26 to 28 in
//! hazards.md.
//!
//! * The SDK returns no final error to it.
//! * A group's committed offset never passes a record that no member has processed.
//! * A member gets only records of its partitions, in order, and after a seek the one that it asked for.
//! * No partition is revoked while the member processes records, and a member that the group has removed stops reading.
//! * In the end each group has processed all records, also those of new partitions and of a topic that was created again.
//!
//! Exceptions that correct clusters need:
//! * An error may be retriable or have an unknown outcome, a commit may meet a rebalance, and a copy refuses writes.
//! * A process that was paused may get some records before it notices that its session has ended.
//! * Offsets and order are not checked in a topic that is deleted and created again.

use super::{Check, Invariant, Observation, named};
use crate::history::{Attempt, Tp};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

named!("I42-applications");

/// Different seconds in which a member may still get records of a partition that a later generation gave to another.
const LATE_SECONDS: usize = 4;

/// The reports of all applications of a run. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Applications(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    finding: Option<String>,
    /// By group and partition.
    partitions: BTreeMap<(Arc<str>, Tp), ProcessedOffsets>,
    processed: BTreeSet<(Arc<str>, Attempt)>,
}

#[derive(Debug, Default)]
struct ProcessedOffsets {
    /// The first offset that is not processed, and the processed ones after it.
    next: i64,
    ahead: BTreeSet<i64>,
    /// The generation of the last assignment. A group without members and offsets may begin to count again.
    generation: i32,
}

/// One uninterrupted period in which a member owns a partition.
#[derive(Debug)]
pub struct Ownership {
    generation: i32,
    /// The offset that it must get next, if that is known.
    pub next: Option<i64>,
    late_seconds: BTreeSet<u64>,
}

impl Applications {
    /// Fails the run after this step.
    pub fn report(&self, finding: String) {
        self.0.lock().finding.get_or_insert(finding);
    }

    /// Notes that a member has got a partition. The group's offset in it is checked from now on.
    pub fn assign(&self, group: &str, tp: &Tp, generation: i32) -> Ownership {
        self.with(group, tp, |known| known.generation = generation);
        Ownership { generation, next: None, late_seconds: BTreeSet::new() }
    }

    /// Checks a record that a member has got. `ownership`: `None` if its listener was not told of the partition.
    pub fn receive(&self, group: &str, tp: &Tp, offset: i64, ownership: Option<&mut Ownership>, now_us: u64) {
        let report =
            |what: &str| self.report(format!("a member of {group} got offset {offset} of {tp} {what}"));
        let Some(ownership) = ownership else { return report("without being its owner") };
        if let Some(next) = ownership.next.replace(offset + 1).filter(|next| *next != offset) {
            report(&format!("instead of {next}"));
        }
        if self.with(group, tp, |known| known.generation) > ownership.generation {
            ownership.late_seconds.insert(now_us / 1_000_000);
        }
        if ownership.late_seconds.len() > LATE_SECONDS {
            report("long after another member took the partition over");
        }
    }

    /// Notes that a member has finished a record.
    pub fn process(&self, group: &str, tp: &Tp, offset: i64, attempt: Option<Attempt>) {
        let mut state = self.0.lock();
        state.processed.extend(attempt.map(|attempt| (group.into(), attempt)));
        if let Some(known) = state.partitions.get_mut(&(group.into(), tp.clone())) {
            known.ahead.extend((offset >= known.next).then_some(offset));
            while known.ahead.remove(&known.next) {
                known.next += 1;
            }
        }
    }

    /// The first offset of an assigned partition that the group has not processed.
    pub fn first_unprocessed(&self, group: &str, tp: &Tp) -> i64 {
        self.with(group, tp, |known| known.next)
    }

    /// Whether any member of the group has finished this record.
    pub fn has_processed(&self, group: &str, attempt: Attempt) -> bool {
        self.0.lock().processed.contains(&(group.into(), attempt))
    }

    fn with<T>(&self, group: &str, tp: &Tp, access: impl FnOnce(&mut ProcessedOffsets) -> T) -> T {
        access(self.0.lock().partitions.entry((group.into(), tp.clone())).or_default())
    }

    fn check(&self, committed: &BTreeMap<(Arc<str>, Tp), i64>) -> Check {
        let state = self.0.lock();
        state.finding.clone().map_or(Ok(()), violated)?;
        for (key @ (group, tp), ProcessedOffsets { next, .. }) in &state.partitions {
            if let Some(offset) = committed.get(key).filter(|offset| *offset > next) {
                return violated(format!(
                    "group {group} has committed {offset} for {tp}, but no member has processed offset {next}"
                ));
            }
        }
        Ok(())
    }
}

impl Invariant for Applications {
    fn name(&self) -> &'static str {
        NAME
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Check {
        let newest = seen.nodes.values().max_by_key(|view| view.image.index);
        newest.map_or(Ok(()), |view| self.check(&view.image.offsets))
    }

    fn finish(&mut self, seen: &Observation<'_>) -> Check {
        self.observe(seen)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testkit::tp;

    #[test]
    fn a_commit_may_not_pass_an_unprocessed_record() {
        let oracle = Applications::default();
        oracle.assign("g", &tp(), 1);
        let passes = |offset| oracle.check(&[(("g".into(), tp()), offset)].into()).is_ok();
        [0, 2].into_iter().for_each(|offset| oracle.process("g", &tp(), offset, None));
        assert!(passes(1) && !passes(3));
        oracle.process("g", &tp(), 1, None);
        assert!(passes(3));
    }

    #[test]
    fn a_member_reads_in_order_and_stops_soon_after_it_is_replaced() {
        let passes = |offsets: &[i64], latest_generation| {
            let oracle = Applications::default();
            let mut ownership = oracle.assign("g", &tp(), 1);
            oracle.assign("g", &tp(), latest_generation);
            for offset in offsets {
                oracle.receive("g", &tp(), *offset, Some(&mut ownership), *offset as u64 * 1_000_000);
            }
            oracle.check(&BTreeMap::new()).is_ok()
        };
        assert!(passes(&[3, 4, 5, 6, 7], 1) && passes(&[3, 4], 2));
        assert!(!passes(&[3, 5], 1) && !passes(&[3, 4, 5, 6, 7], 2));
    }
}
