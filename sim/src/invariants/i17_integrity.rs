//! I17: no served or replicated byte fails its checksum; corruption of some replicas loses nothing (checked
//! by I1); a filler stands only for records without a good copy; and the broker never causes corruption
//! itself. Source: hazards 35 and 36 in hazards.md; *Protocol-Aware Recovery for Consensus-Based Storage*
//! (FAST '18).
//!
//! Checks the bytes that consumers receive, and after each step whether a replica reports damage. At the end,
//! checks every replica's log: it is readable, its checksums are correct, its offsets are continuous from log
//! start to log end, and its leader epochs are in order.
//!
//! The simulated network does not change bytes, so corrupt ones come from a node. A replica that reports
//! damage is not checked further, even if the oracle's read revealed the damage; I54 checks that it is repaired.
//! On a disk without flipped
//! bits or bad sectors there must be no damage, because a log must distinguish it from what a crash, a failed
//! write, reads that fail for seconds, or a missing volume leave behind.

use super::batch::Batch;
use super::ledger::{ReplicaState, SharedLedger};
use super::{Check, Invariant, Observation, named};
use crate::history::{Event, EventKind, Tp};
use crate::observe::LogReadError;
use crate::world::World;

named!("I17-integrity");

pub struct Integrity {
    ledger: SharedLedger,
}

impl Integrity {
    pub fn new(ledger: SharedLedger) -> Self {
        Integrity { ledger }
    }
}

/// `has_gaps`: compaction replaces removed batches by empty ones with the same offsets, and deduplication by
/// key leaves offsets without a record. Otherwise only the filler of an accepted loss has gaps.
fn check_log(
    tp: &Tp,
    node: u64,
    seen: &ReplicaState,
    batches: &[Batch],
    has_gaps: impl Fn(&Batch) -> bool,
) -> Check {
    let mut next = None;
    let mut epoch = i32::MIN;
    for batch in batches {
        let broken = if !batch.is_intact() {
            format!("checksum {:08x} instead of {:08x}", batch.checksums.1, batch.checksums.0)
        } else if next.is_some_and(|next| next != batch.base) {
            format!("its base offset should be {next:?}")
        } else if batch.leader_epoch < epoch {
            format!("leader epoch {} after {epoch}", batch.leader_epoch)
        } else if i64::from(batch.count) != batch.last - batch.base + 1 && !has_gaps(batch) {
            format!("{} records", batch.count)
        } else {
            (next, epoch) = (Some(batch.last + 1), batch.leader_epoch);
            continue;
        };
        return violated(format!("{tp} on node {node}, batch {} to {}: {broken}", batch.base, batch.last));
    }
    let start = seen.view.log_start;
    let end = seen.view.log_end;
    let first = batches.first().map_or(end, |batch| batch.base);
    if first > start || next.unwrap_or(end) != end {
        return violated(format!(
            "{tp} on node {node} says that it holds {start} to {end}, but its batches go from {first} to \
             {next:?}"
        ));
    }
    Ok(())
}

/// Checks that no node has set files of Raft aside on a sound disk. That repair would hide a missing sync.
pub(crate) fn no_needless_repair(world: &World) -> Check {
    for (node, _) in world.views().iter().filter(|(_, view)| !view.rotten && view.wipes == 0) {
        let files = world.node(*node).machine().disk.files();
        if let Some((path, _)) =
            files.iter().find(|(path, _)| path.to_string_lossy().contains("/raft/damaged-"))
        {
            return violated(format!(
                "node {node} has {}, but no fault has damaged its disk",
                path.display()
            ));
        }
    }
    Ok(())
}

/// Checks that no replica has a damaged range while faults have left it a copy of each batch, in the segment or in the
/// journal. A repair from another replica would hide that the node has destroyed that copy.
pub(crate) fn no_needless_range(world: &World) -> Check {
    for (node, view) in world.views().iter().filter(|(_, view)| view.rotten && !view.dying) {
        for (tp, replica) in view.replicas.iter().filter(|(_, replica)| !replica.damaged_ranges.is_empty()) {
            if !world.copies().has_lost_batches(*node, tp) {
                let ranges = &replica.damaged_ranges;
                return violated(format!(
                    "{tp} on node {node} is damaged at {ranges:?}, but its disk had a good copy"
                ));
            }
        }
    }
    Ok(())
}

fn sound_disk(tp: &Tp, node: u64) -> Check {
    violated(format!("{tp} on node {node} is damaged, but no bit of its disk has flipped"))
}

impl Invariant for Integrity {
    fn name(&self) -> &'static str {
        NAME
    }

    fn event(&mut self, event: &Event) -> Check {
        match &event.kind {
            EventKind::Corrupt { session, tp, why } => {
                violated(format!("{session:?} was served damaged bytes of {tp}: {why}"))
            }
            _ => Ok(()),
        }
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Check {
        for (node, view) in seen.nodes.iter().filter(|(_, view)| !view.rotten && !view.dying) {
            if let Some((tp, _)) = view.replicas.iter().find(|(_, replica)| replica.reports_damage()) {
                return sound_disk(tp, *node);
            }
        }
        Ok(())
    }

    fn finish(&mut self, observed: &Observation<'_>) -> Check {
        let ledger = self.ledger.borrow();
        for (tp, final_logs) in &ledger.final_logs {
            for (node, log) in final_logs {
                let seen = ledger.partition(tp).and_then(|partition| partition.replicas.get(node));
                let Some(seen) = seen.filter(|seen| seen.live && !seen.view.damaged) else { continue };
                let is_gone = |offset| ledger.partitions[tp].may_be_gone(offset);
                let has_gaps = |batch: &Batch| {
                    ledger.has_gaps(tp) || batch.count == 0 && (batch.base..=batch.last).all(is_gone)
                };
                match log {
                    Ok((_, batches)) => check_log(tp, *node, seen, batches, has_gaps)?,
                    Err(LogReadError::Damaged) if observed.nodes.get(node).is_none_or(|view| view.rotten) => {
                    }
                    Err(LogReadError::Damaged) => return sound_disk(tp, *node),
                    Err(LogReadError::Failed(why)) => {
                        return violated(format!("{tp} on node {node} cannot be read: {why}"));
                    }
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::batch::made::batch;
    use super::super::testkit::{READER, TestBench, assert_violation, tp};
    use super::*;

    const NOBODY: (i64, i16, i32) = (-1, -1, -1);

    /// All three replicas have this log, which covers offsets 0 to `end`.
    fn bench(log: &[u8], end: i64) -> TestBench {
        let mut bench = TestBench::new(|ledger| Box::new(Integrity::new(ledger)));
        bench.commit_to(end);
        (1..=3).for_each(|node| bench.log(node, log.to_vec()));
        bench
    }

    #[test]
    fn intact_logs_are_allowed() {
        let log = [batch(0, 1, NOBODY, &[b"a", b"b"]), batch(2, 3, NOBODY, &[b"c"])].concat();
        bench(&log, 3).finish().unwrap();
        let mut bench = bench(&log, 3);
        bench.replica(1).log_start = 1;
        bench.step().unwrap();
        bench.finish().unwrap();
    }

    #[test]
    fn damaged_and_incomplete_logs_are_violations() {
        let mut changed = batch(0, 1, NOBODY, &[b"a"]);
        *changed.last_mut().unwrap() ^= 1;
        let gap = [batch(0, 1, NOBODY, &[b"a"]), batch(2, 1, NOBODY, &[b"c"])].concat();
        let epochs = [batch(0, 2, NOBODY, &[b"a"]), batch(1, 1, NOBODY, &[b"b"])].concat();
        let short = batch(0, 1, NOBODY, &[b"a"]);
        for (log, end, says) in [
            (changed, 1, "checksum"),
            (gap, 3, "its base offset should be"),
            (epochs, 2, "leader epoch 1 after 2"),
            (short, 2, "says that it holds 0 to 2"),
            (vec![1, 2, 3], 1, "cannot be read: at byte 0"),
        ] {
            assert_violation(bench(&log, end).finish(), says);
        }
    }

    #[test]
    fn replicas_that_report_damage_are_not_checked() {
        let mut bench = bench(&[1, 2, 3], 1);
        (1..=3).for_each(|node| bench.rot(node));
        (1..=3).for_each(|node| bench.replica(node).damaged = true);
        bench.step().unwrap();
        bench.finish().unwrap();
    }

    #[test]
    fn only_damage_found_on_reading_excuses_an_unreadable_log() {
        let mut bench = bench(&batch(0, 1, NOBODY, &[b"a"]), 1);
        bench.unread(2, LogReadError::Damaged);
        assert_violation(bench.finish(), "t-0 on node 2 is damaged, but no bit");
        bench.rot(2);
        bench.finish().unwrap();
        bench.unread(3, LogReadError::Failed("no such file".to_owned()));
        assert_violation(bench.finish(), "t-0 on node 3 cannot be read: no such file");
    }

    #[test]
    fn damage_without_flipped_bits_is_a_violation() {
        let mut bench = bench(&[], 0);
        bench.replica(2).damaged = true;
        assert_violation(bench.step(), "t-0 on node 2 is damaged, but no bit of its disk has flipped");
        bench.rot(2);
        bench.step().unwrap();
    }

    #[test]
    fn serving_damaged_bytes_is_a_violation() {
        let mut bench = bench(&[], 0);
        let kind = EventKind::Corrupt { session: READER, tp: tp(), why: "checksum".to_owned() };
        assert_violation(bench.record(kind), "was served damaged bytes of t-0");
    }
}
