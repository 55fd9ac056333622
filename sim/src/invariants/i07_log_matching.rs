//! I7: replicas agree below the smaller of their high watermarks. Source: hazards 1, 2, 13, 22 and 35 in
//! hazards.md, KIP-101 and KIP-279.
//!
//! During the run, checks that no replica's log ends below the high watermark that it has shown in this life.
//! At the end, compares the stored bytes of all replicas, batch by batch.
//!
//! Exceptions that correct clusters need:
//! * A replica forgets its high watermark at a restart. An unclean election, or damage that was cut off,
//!   excuses a shorter log.
//! * After an unclean election a replica still shows the high watermark of the old history until it has
//!   fetched from the new leader, so its high watermark counts only from its first change on.
//! * A replica that was removed and added again is a new one.
//! * Replicas store batches as the leader wrote them, so they are equal byte for byte. Compacted topics are
//!   the exception, since each replica compacts independently; I1 and I2 cover them.
//! * Each replica writes its own fillers for an accepted loss, and may divide them differently.
//! * Offsets below the larger log start, or at or above the smaller high watermark, are not compared.

use super::batch::Batch;
use super::ledger::{FinalLogs, SharedLedger};
use super::{Check, Invariant, Observation, named};
use crate::history::Tp;
use crate::observe::Role;
use std::collections::{BTreeMap, BTreeSet};

named!("I7-log-matching");

pub struct LogMatching {
    ledger: SharedLedger,
    shown: BTreeMap<(Tp, u64), ShownWatermark>,
}

/// High watermark that a replica has shown in this life, since its last damage and the last unclean election.
#[derive(Debug)]
struct ShownWatermark {
    life: u64,
    unclean_epoch: i32,
    /// The largest high watermark.
    high_watermark: i64,
    /// Log end and high watermark from the history before an unclean election, until the replica shows
    /// others.
    brought: Option<(i64, i64)>,
}

impl LogMatching {
    pub fn new(ledger: SharedLedger) -> Self {
        LogMatching { ledger, shown: BTreeMap::new() }
    }
}

/// One replica's log and the bounds of the comparison.
struct Log<'a> {
    node: u64,
    bytes: &'a [u8],
    batches: &'a [Batch],
    /// Log start and high watermark.
    bounds: (i64, i64),
    /// Offsets without a good copy.
    lost: &'a BTreeSet<i64>,
}

impl Log<'_> {
    /// Batches that are completely between these offsets, without the fillers of a loss.
    fn between(&self, start: i64, end: i64) -> impl Iterator<Item = &Batch> {
        let within = self.batches.iter().filter(move |batch| batch.base >= start && batch.last < end);
        within.filter(|batch| batch.count > 0 || !self.lost.contains(&batch.base))
    }
}

fn compare(
    tp: &Tp,
    final_logs: &FinalLogs,
    bounds: &BTreeMap<u64, (i64, i64)>,
    lost: &BTreeSet<i64>,
) -> Check {
    let mut logs = Vec::new();
    for (node, log) in final_logs {
        if let (Ok((bytes, batches)), Some(bounds)) = (log, bounds.get(node)) {
            logs.push(Log { node: *node, bytes, batches, bounds: *bounds, lost });
        }
    }
    for (place, one) in logs.iter().enumerate() {
        for two in &logs[place + 1..] {
            let start = one.bounds.0.max(two.bounds.0);
            let end = one.bounds.1.min(two.bounds.1);
            let mut mine = one.between(start, end);
            let mut theirs = two.between(start, end);
            loop {
                let first = mine.next();
                let second = theirs.next();
                let equal = match (first, second) {
                    (None, None) => break,
                    (Some(first), Some(second)) => {
                        one.bytes[first.bytes.clone()] == two.bytes[second.bytes.clone()]
                    }
                    _ => false,
                };
                if !equal {
                    return violated(format!(
                        "{tp}: below {end}, the smaller high watermark, node {} has {}, node {} has {}",
                        one.node,
                        describe(first),
                        two.node,
                        describe(second)
                    ));
                }
            }
        }
    }
    Ok(())
}

fn describe(batch: Option<&Batch>) -> String {
    batch.map_or("no further batch".to_owned(), |batch| {
        format!(
            "offsets {} to {} of leader epoch {} from producer {} epoch {} sequence {}, checksum {:08x}",
            batch.base,
            batch.last,
            batch.leader_epoch,
            batch.producer_id,
            batch.producer_epoch,
            batch.base_sequence,
            batch.checksums.1
        )
    })
}

impl Invariant for LogMatching {
    fn name(&self) -> &'static str {
        NAME
    }

    fn observe(&mut self, _: &Observation<'_>) -> Check {
        let ledger = self.ledger.borrow();
        for tp in &ledger.touched {
            let partition = &ledger.partitions[tp];
            for (node, seen) in &partition.replicas {
                let view = &seen.view;
                let key = (tp.clone(), *node);
                let role_epoch = match view.role {
                    Role::Leader { epoch } | Role::Follower { epoch, .. } => Some(epoch),
                    Role::Idle => None,
                };
                let unclean_epoch = partition.unclean.epoch;
                let before = unclean_epoch > 0 && role_epoch.is_none_or(|epoch| epoch < unclean_epoch);
                if !seen.live || view.damaged || partition.unclean.unsettled || before {
                    self.shown.remove(&key);
                    continue;
                }
                let marks = (view.log_end, view.high_watermark);
                let fresh = || ShownWatermark {
                    life: seen.life,
                    unclean_epoch,
                    high_watermark: 0,
                    brought: (unclean_epoch > 0).then_some(marks),
                };
                let shown = self.shown.entry(key).or_insert_with(fresh);
                if (shown.life, shown.unclean_epoch) != (seen.life, unclean_epoch) {
                    *shown = fresh();
                }
                if shown.brought == Some(marks) {
                    continue;
                }
                shown.brought = None;
                if view.log_end < shown.high_watermark {
                    return violated(format!(
                        "{tp} on node {node} ({:?}) ends at {}, but its high watermark was {}: committed \
                         records were truncated",
                        view.role, view.log_end, shown.high_watermark
                    ));
                }
                shown.high_watermark = shown.high_watermark.max(view.high_watermark);
            }
        }
        Ok(())
    }

    fn finish(&mut self, _: &Observation<'_>) -> Check {
        let ledger = self.ledger.borrow();
        for (tp, final_logs) in ledger.final_logs.iter().filter(|(tp, _)| !ledger.is_compacted(tp)) {
            let Some(partition) = ledger.partition(tp) else { continue };
            let bounds =
                partition.live().map(|(node, seen)| (node, (seen.view.log_start, seen.view.high_watermark)));
            compare(tp, final_logs, &bounds.collect(), &partition.lost)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::batch::made;
    use super::super::testkit::{TestBench, assert_violation};
    use super::*;

    fn bench() -> TestBench {
        TestBench::new(|ledger| Box::new(LogMatching::new(ledger)))
    }

    fn batch(base: i64, epoch: i32, value: &[u8]) -> Vec<u8> {
        made::batch(base, epoch, (-1, -1, -1), &[value])
    }

    #[test]
    fn logs_may_differ_above_the_high_watermark() {
        let mut bench = bench();
        bench.ends(&[(1, 3), (2, 2), (3, 3)]);
        bench.replica(1).high_watermark = 2;
        bench.replica(2).high_watermark = 1;
        bench.replica(3).high_watermark = 2;
        bench.step().unwrap();
        let first = [batch(0, 1, b"a"), batch(1, 1, b"b")].concat();
        bench.log(1, [first.clone(), batch(2, 1, b"c")].concat());
        bench.log(2, [batch(0, 1, b"a"), batch(1, 1, b"other")].concat());
        bench.log(3, [first, batch(2, 2, b"x")].concat());
        bench.finish().unwrap();
    }

    #[test]
    fn logs_that_differ_below_the_high_watermark_are_a_violation() {
        for (other, says) in [
            (batch(0, 1, b"x"), "node 1 has offsets 0 to 0 of leader epoch 1"),
            (batch(0, 2, b"a"), "of leader epoch 2"),
            (Vec::new(), "no further batch"),
        ] {
            let mut bench = bench();
            bench.commit_to(1);
            bench.log(1, batch(0, 1, b"a"));
            bench.log(2, other);
            assert_violation(bench.finish(), says);
        }
    }

    #[test]
    fn a_log_that_ends_below_its_own_high_watermark_is_a_violation() {
        let mut bench = bench();
        bench.commit_to(5);
        bench.ends(&[(2, 4)]);
        assert_violation(bench.step(), "t-0 on node 2");
    }

    #[test]
    fn a_log_may_shrink_by_a_restart_damage_or_an_unclean_election() {
        let mut bench = bench();
        bench.commit_to(5);
        bench.start(2, 2);
        bench.step().unwrap();
        bench.replica(3).damaged = true;
        bench.step().unwrap();
        (bench.replica(3).damaged, bench.replica(3).high_watermark) = (false, 2);
        bench.ends(&[(3, 2)]);
        bench.step().unwrap();
        bench.elect(2, 2);
        bench.agree(|agreed| (agreed.isr, agreed.unclean_epoch) = ([2].into(), 2));
        bench.ends(&[(1, 1)]);
        bench.replica(1).high_watermark = 1;
        bench.step().unwrap();
    }

    #[test]
    fn a_high_watermark_from_before_an_unclean_election_does_not_count() {
        let mut bench = bench();
        bench.commit_to(5);
        bench.elect(2, 2);
        bench.agree(|agreed| (agreed.isr, agreed.unclean_epoch) = ([2].into(), 2));
        for node in [1, 3] {
            bench.replica(node).role = Role::Follower { leader: 2, epoch: 2 };
        }
        bench.step().unwrap();
        // First fetch from the new leader.
        bench.ends(&[(1, 0)]);
        bench.replica(1).high_watermark = 0;
        bench.step().unwrap();
        bench.ends(&[(1, 4)]);
        bench.replica(1).high_watermark = 4;
        bench.step().unwrap();
        bench.ends(&[(1, 3)]);
        assert_violation(bench.step(), "t-0 on node 1");
    }
}
