//! I33: a transaction has one marker in each of its partitions, after all its records and with the agreed outcome.
//! Source: hazards 33 and 54 in hazards.md, KIP-890.
//!
//! Checks the log of every replica at the end:
//! * no producer has two markers of one number;
//! * each marker that the metadata was seen to await is there, with that outcome, unless a replica outside the ISR
//!   has not copied that far yet;
//! * the records of a producer between two of its markers belong to one transaction of a client, and all records of
//!   that transaction end with the same marker in all partitions;
//! * a marker commits only if the client asked for it, and aborts nothing that is known to be committed.
//!
//! Retention and compaction may remove markers, and one without a good copy may be missing or have a substitute.
//! Offsets that an unclean election has left undecided are exempt.

use super::batch::{Batch, Marker};
use super::ledger::{FinalLogs, Ledger, SharedLedger};
use super::{Check, Invariant, Observation, named};
use crate::history::Tp;
use crate::history::transactions::Transaction;
use crate::workload::produce::attempt_of;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

named!("I33-markers");

pub struct Markers {
    ledger: SharedLedger,
    /// The markers that the metadata has awaited.
    awaited: BTreeMap<Tp, BTreeSet<Marker>>,
}

impl Markers {
    pub fn new(ledger: SharedLedger) -> Self {
        Markers { ledger, awaited: BTreeMap::new() }
    }
}

/// Checks the markers of one log against the clients' transactions, and returns them by producer and number. `ends`:
/// the marker that ended each transaction in the logs so far.
fn check_log(
    ledger: &Ledger,
    tp: &Tp,
    batches: &[Batch],
    ends: &mut BTreeMap<Transaction, Marker>,
) -> Result<BTreeMap<(i64, u32), Marker>, String> {
    let mut markers = BTreeMap::new();
    let mut open = BTreeMap::new();
    for batch in batches.iter().filter(|batch| batch.transactional) {
        if ledger.is_undecided(tp, Some(batch.base)) {
            open.remove(&batch.producer_id);
            continue;
        }
        for (offset, value) in batch.values.iter().flatten() {
            let write = attempt_of(value).and_then(|attempt| ledger.transactions.writes.get(&attempt));
            let Some(transaction) = write.map(|write| write.transaction) else { continue };
            if let Some(other) =
                open.insert(batch.producer_id, transaction).filter(|other| *other != transaction)
            {
                return Err(format!("{transaction} at offset {offset} follows {other} without a marker"));
            }
        }
        let Some(marker) = batch.marker else { continue };
        if ledger.is_lost(tp, batch.base) {
            let ended = open.remove(&marker.producer).filter(|_| marker.commits);
            match ended.and_then(|it| ledger.transactions.transactions[&it].why_not_committed()) {
                Some(why) => {
                    return Err(format!("the substitute at offset {} commits, but {why}", batch.base));
                }
                None => continue,
            }
        }
        let place = format!("offset {} has {marker:?}", batch.base);
        if markers.insert((marker.producer, marker.number), marker).is_some() {
            return Err(format!("{place}, the second marker of this number"));
        }
        let Some(transaction) = open.remove(&marker.producer) else { continue };
        let state = &ledger.transactions.transactions[&transaction];
        let first = *ends.entry(transaction).or_insert(marker);
        let contradiction = match marker.commits {
            _ if first != marker => Some(format!("other records of it end with {first:?}")),
            true => state.why_not_committed(),
            false => state.is_committed().then(|| "it is committed".to_owned()),
        };
        if let Some(why) = contradiction {
            return Err(format!("{place} for {transaction}, but {why}"));
        }
    }
    Ok(markers)
}

/// The offsets from the previous marker of the same producer to its next one.
fn place_of(missing: &Marker, batches: &[Batch]) -> Range<i64> {
    let all = batches.iter().filter_map(|batch| Some((batch.base, batch.marker?)));
    let mut own = all.filter(|(_, marker)| marker.producer == missing.producer);
    let previous = own.clone().rfind(|(_, marker)| marker.number < missing.number);
    let next = own.find(|(_, marker)| marker.number > missing.number);
    let end = batches.last().map_or(0, |batch| batch.last + 1);
    previous.map_or(0, |(at, _)| at)..next.map_or(end, |(at, _)| at)
}

/// The offset at which any replica has this marker.
fn offset_of(marker: &Marker, logs: &FinalLogs) -> Option<i64> {
    let mut batches = logs.values().flatten().flat_map(|(_, batches)| batches);
    batches.find(|batch| batch.marker == Some(*marker)).map(|batch| batch.base)
}

/// Whether an unclean election may have lost a marker within `place`, or at its end.
fn may_be_cut(ledger: &Ledger, tp: &Tp, place: Range<i64>) -> bool {
    (place.start..=place.end).any(|offset| ledger.is_undecided(tp, Some(offset)))
}

impl Invariant for Markers {
    fn name(&self) -> &'static str {
        NAME
    }

    fn observe(&mut self, _: &Observation<'_>) -> Check {
        let ledger = self.ledger.borrow();
        if ledger.newer {
            for (tp, marker) in &ledger.newest.transactions.closing {
                self.awaited.entry(tp.clone()).or_default().insert(*marker);
            }
        }
        Ok(())
    }

    fn finish(&mut self, _: &Observation<'_>) -> Check {
        let ledger = self.ledger.borrow();
        let mut ends = BTreeMap::new();
        for (tp, logs) in &ledger.final_logs {
            // I17 reports logs that cannot be read.
            for (node, (_, batches)) in logs.iter().filter_map(|(node, log)| Some((node, log.as_ref().ok()?)))
            {
                let markers = match check_log(&ledger, tp, batches, &mut ends) {
                    Ok(markers) => markers,
                    Err(why) => return violated(format!("{tp} on node {node}: {why}")),
                };
                let is_whole =
                    !ledger.is_compacted(tp) && batches.first().is_some_and(|first| first.base == 0);
                let complete_below = ledger.complete_below(tp, *node, batches);
                for awaited in self.awaited.get(tp).into_iter().flatten() {
                    let found = markers.get(&(awaited.producer, awaited.number));
                    let is_wrong = match found {
                        Some(found) => found != awaited,
                        None if offset_of(awaited, logs).is_some_and(|at| at >= complete_below) => false,
                        None => is_whole && !place_of(awaited, batches).any(|at| ledger.is_lost(tp, at)),
                    };
                    if is_wrong && !may_be_cut(&ledger, tp, place_of(awaited, batches)) {
                        return violated(format!(
                            "{tp} on node {node}: {awaited:?} was agreed, the log has {found:?}"
                        ));
                    }
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Outcome;
    use crate::invariants::batch::made::Entry::{self, Abort, Commit, Record};
    use crate::invariants::batch::made::{PRODUCER, transactional_log};
    use crate::invariants::testkit::{TestBench, assert_violation, tp};

    /// Transaction 1 with the attempts 10 and 11 is committed, and transaction 2 with attempt 12 is aborted.
    fn bench(log: &[Entry]) -> TestBench {
        let mut bench = TestBench::new(|ledger| Box::new(Markers::new(ledger)));
        for (transaction, attempt, offset) in [(1, 10, 0), (1, 11, 1), (2, 12, 3)] {
            bench.write_in(transaction, attempt, offset).unwrap();
        }
        bench.end(1, true, Outcome::Acknowledged(())).unwrap();
        bench.end(2, false, Outcome::Acknowledged(())).unwrap();
        bench.log(2, transactional_log(log));
        bench
    }

    #[test]
    fn each_transaction_ends_with_one_marker_of_its_outcome() {
        bench(&[Record(10), Record(11), Commit(1), Record(12), Abort(2), Abort(3)]).finish().unwrap();
        for (log, says) in [
            (&[Record(10), Commit(1), Commit(1)][..], "the second marker"),
            (&[Record(10), Record(12), Commit(1)], "follows transaction 1 without a marker"),
            (&[Record(10), Commit(1), Record(11), Commit(2)], "other records of it end with"),
            (&[Record(10), Abort(1)], "it is committed"),
            (&[Record(12), Commit(2)], "has not asked for a commit"),
        ] {
            assert_violation(bench(log).finish(), says);
        }
    }

    /// Node 2 has this log, and the metadata has awaited the marker `Abort(2)`.
    fn awaiting(log: &[Entry]) -> TestBench {
        let mut bench = bench(log);
        let marker = Marker { producer: PRODUCER, number: 2, commits: false };
        bench.image.transactions.closing.push((tp(), marker));
        bench.publish();
        bench.step().unwrap();
        bench
    }

    #[test]
    fn a_marker_that_the_metadata_awaited_is_in_the_log() {
        awaiting(&[Commit(1), Abort(2)]).finish().unwrap();
        assert_violation(awaiting(&[Commit(1), Commit(2)]).finish(), "the log has Some");
        let mut bench = awaiting(&[Commit(1)]);
        assert_violation(bench.finish(), "the log has None");
        bench.elect_uncleanly(1, 2);
        bench.finish().unwrap();
    }

    #[test]
    fn a_replica_that_is_still_copying_may_lack_only_the_markers_beyond_its_end() {
        let mut bench = awaiting(&[Commit(1)]);
        bench.log(1, transactional_log(&[Commit(1), Abort(2), Abort(3)]));
        assert_violation(bench.finish(), "the log has None");
        bench.agree(|agreed| agreed.isr = [1, 3].into());
        bench.step().unwrap();
        bench.finish().unwrap();
        bench.log(2, transactional_log(&[Commit(1), Abort(3)]));
        assert_violation(bench.finish(), "the log has None");
    }

    #[test]
    fn an_unclean_election_excuses_only_the_markers_at_undecided_offsets() {
        for (kept, old_end, is_excused) in [(0, 2, true), (2, 4, false)] {
            let mut bench = bench(&[Record(10), Abort(1)]);
            bench.elect_uncleanly(kept, old_end);
            assert_eq!(bench.finish().is_ok(), is_excused);
        }
        let mut bench = bench(&[Record(10), Abort(1), Record(12), Commit(2)]);
        bench.elect_uncleanly(0, 1);
        assert_violation(bench.finish(), "has not asked for a commit");
    }
}
