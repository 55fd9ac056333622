//! I1: a record acknowledged with acks=all is returned by every later successful read of its offset, byte for
//! byte, unless declared retention or deletion has raised the log start past it. Source: hazards 1, 2, 4–8,
//! 13, 15, 24, 35 and 37 in hazards.md; Jepsen's *lost write* and *unseen*.
//!
//! Checks:
//! * each acknowledgement: the record must be flushed on the whole agreed ISR at that moment, and on
//!   `min.insync.replicas` disks at some moment;
//! * log starts that rise although nobody deleted anything;
//! * consumers that are told that records they have read are out of range or truncated;
//! * at the end, the records returned to the last reader, and the bytes of every replica.
//!
//! Exceptions that correct clusters need:
//! * Only acks=all with an offset counts, in any flush mode. A replica that loses its tail with the power
//!   leaves ISR and ELR, so the partition waits and forgets nothing.
//! * An unclean election voids acknowledged records above what its new leader kept ([`super::ledger`]). Only a
//!   consumer at a doubtful offset may be told that its records are gone.
//! * A record may be lost if a fault has destroyed its last good [copy](crate::copies).
//! * A deletion counts from its request on, whatever its outcome.
//! * A topic with retention may raise its log start while the configured amount of data remains.
//! * In a compacted topic a record may disappear once a later one of its key was seen. Tombstones outlive a
//!   run.
//! * A new client may meet a leader that does not know yet that it was replaced. So only a client that has
//!   read the previous offset proves an error by an out-of-range response; a client never returns to an older
//!   leader epoch.

use super::ledger::{Moment, PartitionLedger, ReplicaState, SharedLedger};
use super::{Check, Invariant, Observation, named};
use crate::history::{Acks, Attempt, Event, EventKind, Outcome, Session, Tp};
use crate::workload::produce::attempt_of;
use std::collections::BTreeMap;

named!("I1-durability");

/// A session that asks for both ends of a partition and then reads everything in between.
#[derive(Debug, Default)]
struct FullRead {
    asked: Option<Moment>,
    start: Option<i64>,
    end: Option<i64>,
    read: BTreeMap<i64, Option<Attempt>>,
}

pub struct Durability {
    ledger: SharedLedger,
    /// Next offset of each session that has read the one before.
    read_to: BTreeMap<(Session, Tp), i64>,
    full_reads: BTreeMap<(Tp, Session), FullRead>,
}

impl Durability {
    pub fn new(ledger: SharedLedger) -> Self {
        Durability { ledger, read_to: BTreeMap::new(), full_reads: BTreeMap::new() }
    }

    fn acknowledged(&self, attempt: Attempt, offset: i64) -> Check {
        let ledger = self.ledger.borrow();
        let Some(sent) = ledger.attempts.get(&attempt) else { return Ok(()) };
        let Some(partition) = ledger.partition(&sent.tp) else { return Ok(()) };
        // The ledger keeps only acknowledgements that bind the cluster.
        if sent.acks != Acks::All || partition.promised.get(&offset) != Some(&attempt) {
            return Ok(());
        }
        let tp = &sent.tp;
        if offset >= partition.ceiling {
            return violated(format!(
                "{attempt:?} was acknowledged at {tp} offset {offset}, but the disks of the agreed ISR hold \
                 at most the offsets below {}; {}",
                partition.ceiling,
                partition.ends()
            ));
        }
        let (Some(settings), Some(agreed)) = (partition.settings, &partition.agreed) else { return Ok(()) };
        let needed = settings.min_insync.min(settings.replication).min(agreed.replicas.len());
        // The last flush of a replica was not observed, but it cannot have received the record
        // before that was sent.
        let may_have_held = |seen: &&ReplicaState| {
            seen.max_held > offset || seen.gone_us.is_some_and(|at| at >= sent.begun.us)
        };
        let holders = partition.replicas.values().filter(may_have_held).count();
        if holders < needed {
            return violated(format!(
                "{attempt:?} was acknowledged at {tp} offset {offset}, which has been on {holders} disks, \
                 {needed} are required; {}",
                partition.ends()
            ));
        }
        Ok(())
    }

    fn out_of_range(&self, session: Session, tp: &Tp, position: i64, log_start: i64) -> Check {
        let ledger = self.ledger.borrow();
        let Some(partition) = ledger.partition(tp).filter(|partition| !partition.is_doubtful(position))
        else {
            return Ok(());
        };
        if position < log_start {
            return raised(tp, partition, log_start, &format!("{session:?} at offset {position} was told"));
        }
        match self.read_to.get(&(session, tp.clone())) {
            Some(read) if *read == position => violated(format!(
                "{session:?} has read {tp} up to offset {}, and was told that {position} is out of range \
                 (log start {log_start}): records that it had read are gone",
                position - 1
            )),
            _ => Ok(()),
        }
    }

    fn read_back(&self, tp: &Tp, partition: &PartitionLedger) -> Check {
        let of_tp = self.full_reads.range((tp.clone(), Session(0))..=(tp.clone(), Session(u64::MAX)));
        let mut complete = of_tp.filter_map(|((_, session), whole)| {
            let asked = whole.asked?;
            let start = whole.start?;
            let end = whole.end?;
            (!whole.read.is_empty() || start >= end).then_some((*session, asked, start, end, &whole.read))
        });
        let Some((session, asked, start, end, read)) = complete.next_back() else { return Ok(()) };
        if !partition.is_doubtful(start) {
            raised(tp, partition, start, &format!("{session:?}, the last reader, was told"))?;
        }
        let ledger = self.ledger.borrow();
        for (offset, attempt) in partition.promised.range(start..) {
            let told = &ledger.attempts[attempt];
            let Some((acknowledged, _)) = told.ended.as_ref().filter(|(at, _)| *at < asked) else { continue };
            let now = match read.get(offset) {
                Some(Some(found)) if found == attempt => continue,
                None if partition.lost.contains(offset) => continue,
                None if partition.may_be_compacted(*offset, told.key) => continue,
                Some(found) => format!("the offset held {found:?}"),
                None if *offset >= end => format!("the log ended at {end}"),
                None => "the offset was missing".to_owned(),
            };
            return violated(format!(
                "{attempt:?}, sent at {} and acknowledged at {acknowledged} at {tp} offset {offset}, is \
                 lost: when {session:?} read the whole partition, {now}",
                told.begun
            ));
        }
        // Readers of a compacted topic rely on the last record of each key, regardless of who wrote it.
        let mut last = partition.latest.iter().filter(|(_, last)| **last >= start);
        match last.find(|(_, last)| !read.contains_key(last) && !partition.lost.contains(last)) {
            Some((key, last)) => {
                violated(format!("{tp}: the last record of key {key}, at offset {last}, is gone"))
            }
            None => Ok(()),
        }
    }

    fn on_disks(&self, tp: &Tp, partition: &PartitionLedger) -> Check {
        let ledger = self.ledger.borrow();
        let Some(agreed) = &partition.agreed else { return Ok(()) };
        for (node, log) in ledger.final_logs.get(tp).into_iter().flatten() {
            if !agreed.isr.contains(node) {
                continue;
            }
            // I17 reports logs that cannot be read.
            let Ok((_, batches)) = log else { continue };
            let mut batches = batches.iter().peekable();
            for (offset, attempt) in &partition.promised {
                let key = ledger.attempts.get(attempt).and_then(|sent| sent.key);
                if partition.may_be_gone(*offset) || partition.may_be_compacted(*offset, key) {
                    continue;
                }
                while batches.next_if(|batch| batch.last < *offset).is_some() {}
                let batch = batches.peek().filter(|batch| batch.base <= *offset);
                let values = batch.and_then(|batch| batch.values.as_ref());
                let found = values.map(|values| values.iter().find(|(at, _)| at == offset));
                let what = match (batch, found) {
                    (None, _) => "nothing there".to_owned(),
                    (Some(_), None) => continue,
                    (Some(_), Some(value)) => match value.and_then(|(_, value)| attempt_of(value)) {
                        Some(found) if found == *attempt => continue,
                        found => format!("{found:?} there"),
                    },
                };
                return violated(format!(
                    "{attempt:?}, acknowledged at {tp} offset {offset}: node {node}, in the ISR, has {what} \
                     at the end"
                ));
            }
        }
        Ok(())
    }
}

fn raised(tp: &Tp, partition: &PartitionLedger, log_start: i64, who: &str) -> Check {
    match log_start <= partition.deletable_below {
        true => Ok(()),
        false => violated(format!(
            "{who} that {tp} starts at {log_start}, but no deletion or retention allows a log start above {}",
            partition.deletable_below
        )),
    }
}

impl Invariant for Durability {
    fn name(&self) -> &'static str {
        NAME
    }

    fn event(&mut self, event: &Event) -> Check {
        match &event.kind {
            EventKind::Sent { attempt, outcome: Outcome::Acknowledged(Some(offset)), .. } => {
                self.acknowledged(*attempt, *offset)
            }
            EventKind::Read { session, tp, offset, attempt, .. } => {
                self.read_to.insert((*session, tp.clone()), offset + 1);
                if let Some(whole) = self.full_reads.get_mut(&(tp.clone(), *session)) {
                    whole.read.insert(*offset, *attempt);
                }
                Ok(())
            }
            EventKind::EndRead { session, tp, latest, offset, .. } => {
                let whole = self.full_reads.entry((tp.clone(), *session)).or_default();
                match latest {
                    true => (whole.end, whole.asked) = (Some(*offset), Some(self.ledger.borrow().now)),
                    false => whole.start = Some(*offset),
                }
                Ok(())
            }
            EventKind::OutOfRange { session, tp, position, log_start } => {
                self.out_of_range(*session, tp, *position, *log_start)?;
                // The log start may have risen since this reader asked for it.
                if let Some(whole) = self.full_reads.get_mut(&(tp.clone(), *session)) {
                    whole.start = whole.start.map(|start| start.max(*log_start));
                }
                Ok(())
            }
            EventKind::Truncated { session, tp, position, end } => {
                let ledger = self.ledger.borrow();
                if ledger.partition(tp).is_none_or(|partition| partition.is_doubtful(*position)) {
                    return Ok(());
                }
                violated(format!(
                    "{session:?} at {tp} offset {position} was told that the log was truncated to {end}, and \
                     no unclean election has cut it there"
                ))
            }
            _ => Ok(()),
        }
    }

    fn observe(&mut self, _: &Observation<'_>) -> Check {
        let ledger = self.ledger.borrow();
        for tp in &ledger.touched {
            let partition = &ledger.partitions[tp];
            if let Some(tiered) = ledger.tiers.partitions.get(tp) {
                // I49 checks the local starts.
                raised(tp, partition, tiered.view.log_start, "the metadata says")?;
            } else if partition.settings.is_some() {
                for (node, seen) in partition.live() {
                    raised(tp, partition, seen.view.log_start, &format!("node {node} says"))?;
                }
            }
        }
        Ok(())
    }

    fn finish(&mut self, _: &Observation<'_>) -> Check {
        let ledger = self.ledger.borrow();
        for (tp, partition) in &ledger.partitions {
            self.read_back(tp, partition)?;
            self.on_disks(tp, partition)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::batch::made;
    use super::super::testkit::{READER, TestBench, assert_violation, settings, tp};
    use super::*;
    use crate::history::TopicSettings;
    use crate::invariants::partition_ledger::CRASH_WAIT_US;
    use crate::observe::{Logs, Role};
    use crate::workload::produce::value_of;
    use std::sync::Arc;

    fn bench() -> TestBench {
        TestBench::new(|ledger| Box::new(Durability::new(ledger)))
    }

    fn acknowledge(bench: &mut TestBench, attempt: u64, offset: i64) {
        bench.send(attempt).unwrap();
        bench.commit_to(offset + 1);
        bench.acked(attempt, offset).unwrap();
    }

    #[test]
    fn acknowledged_records_that_are_read_back_are_allowed() {
        let mut bench = bench();
        acknowledge(&mut bench, 7, 0);
        bench.end_read(READER, true, 1).unwrap();
        bench.end_read(READER, false, 0).unwrap();
        bench.read(0, 7).unwrap();
        for node in 1..=3 {
            bench.log(node, made::batch(0, 1, (-1, -1, -1), &[&value_of(Attempt(7), 30)]));
        }
        bench.finish().unwrap();
    }

    #[test]
    fn an_acknowledgement_before_the_isr_has_flushed_is_a_violation() {
        let mut bench = bench();
        bench.send(7).unwrap();
        bench.ends(&[(1, 1), (2, 1)]);
        bench.step().unwrap();
        assert_violation(bench.acked(7, 0), "at most the offsets below 0");
    }

    #[test]
    fn a_replica_that_is_down_counts_with_its_last_flushed_end() {
        let mut bench = bench();
        bench.send(7).unwrap();
        bench.ends(&[(1, 1), (2, 1), (3, 1)]);
        bench.replica(3).damaged = true;
        bench.ends(&[(3, 0)]);
        bench.step().unwrap();
        bench.replica(3).damaged = false;
        bench.ends(&[(3, 1)]);
        bench.step().unwrap();
        bench.nodes.remove(&3);
        bench.step().unwrap();
        bench.acked(7, 0).unwrap();
    }

    #[test]
    fn an_acknowledgement_with_too_few_copies_is_a_violation() {
        let mut bench = bench();
        bench.agree(|agreed| agreed.isr = [1].into());
        bench.send(7).unwrap();
        bench.ends(&[(1, 1)]);
        bench.step().unwrap();
        assert_violation(bench.acked(7, 0), "on 1 disks, 2 are required");
    }

    #[test]
    fn a_replica_that_died_before_the_record_was_sent_does_not_hold_it() {
        for dies_first in [true, false] {
            let mut bench = bench();
            bench.agree(|agreed| agreed.isr = [1].into());
            if !dies_first {
                bench.send(7).unwrap();
            }
            bench.nodes.retain(|node, _| *node == 1);
            bench.step().unwrap();
            if dies_first {
                bench.step().unwrap();
                bench.send(7).unwrap();
            }
            bench.ends(&[(1, 1)]);
            bench.step().unwrap();
            match dies_first {
                true => assert_violation(bench.acked(7, 0), "on 1 disks, 2 are required"),
                false => bench.acked(7, 0).unwrap(),
            }
        }
    }

    #[test]
    fn acks_leader_promises_nothing() {
        let mut bench = bench();
        bench.send_as(READER, 7, Acks::Leader, false).unwrap();
        bench.step().unwrap();
        bench.acked(7, 0).unwrap();
        bench.end_read(READER, true, 0).unwrap();
        bench.end_read(READER, false, 0).unwrap();
        bench.finish().unwrap();
    }

    #[test]
    fn a_record_that_the_last_reader_misses_is_a_violation() {
        for (end, reads, says) in [(1, vec![(0, 8)], "the offset held"), (0, vec![], "the log ended at 0")] {
            let mut bench = bench();
            acknowledge(&mut bench, 7, 0);
            bench.send(8).unwrap();
            bench.end_read(READER, true, end).unwrap();
            bench.end_read(READER, false, 0).unwrap();
            for (offset, attempt) in reads {
                bench.read(offset, attempt).unwrap();
            }
            assert_violation(bench.finish(), says);
        }
    }

    #[test]
    fn a_compacted_topic_must_keep_the_last_record_of_each_key() {
        let last_read = Session(300);
        // Attempts 7 and 8 have the same key. Attempt 9 has another key and no acknowledgement, but was read.
        let compacted = |left: &[(i64, u64)]| {
            let topic = TopicSettings { compacted: true, ..settings() };
            let mut bench = TestBench::of(topic, |ledger| Box::new(Durability::new(ledger)));
            for (attempt, key, offset) in [(7, 1, 0), (8, 1, 1), (9, 2, 2)] {
                bench.send_of(attempt, key).unwrap();
                bench.commit_to(offset + 1);
                if attempt < 9 {
                    bench.acked(attempt, offset).unwrap();
                }
                bench.read(offset, attempt).unwrap();
            }
            bench.end_read(last_read, true, 3).unwrap();
            bench.end_read(last_read, false, 0).unwrap();
            let mut log = Vec::new();
            for (offset, attempt) in left {
                bench.read_as(last_read, *offset, 1, Some(*attempt), 0).unwrap();
                log.extend(made::batch(*offset, 1, (-1, -1, -1), &[&value_of(Attempt(*attempt), 30)]));
            }
            (1..=3).for_each(|node| bench.log(node, log.clone()));
            bench.finish()
        };
        compacted(&[(0, 7), (1, 8), (2, 9)]).unwrap();
        compacted(&[(1, 8), (2, 9)]).unwrap();
        assert_violation(compacted(&[(0, 7), (2, 9)]), "the offset was missing");
        assert_violation(compacted(&[(1, 8)]), "the last record of key 2, at offset 2, is gone");
    }

    #[test]
    fn a_record_missing_on_a_disk_of_the_isr_is_a_violation() {
        let mut bench = bench();
        acknowledge(&mut bench, 7, 0);
        bench.log(1, made::batch(0, 1, (-1, -1, -1), &[&value_of(Attempt(7), 30)]));
        bench.log(2, made::batch(0, 1, (-1, -1, -1), &[&value_of(Attempt(8), 30)]));
        assert_violation(bench.finish(), "node 2, in the ISR, has Some(Attempt(8)) there");
        bench.log(2, Vec::new());
        assert_violation(bench.finish(), "node 2, in the ISR, has nothing there");
    }

    #[test]
    fn the_log_start_rises_only_by_deletion_or_retention() {
        let mut bench = bench();
        acknowledge(&mut bench, 7, 0);
        let kind = EventKind::DeleteRecords { session: READER, delete: 1, tp: tp(), before: 1 };
        bench.record(kind).unwrap();
        bench.replica(1).log_start = 1;
        bench.step().unwrap();
        bench.record(EventKind::OutOfRange { session: READER, tp: tp(), position: 0, log_start: 1 }).unwrap();
        bench.commit_to(3);
        bench.replica(2).log_start = 2;
        assert_violation(bench.step(), "node 2 says that t-0 starts at 2");
        let told = EventKind::OutOfRange { session: READER, tp: tp(), position: 0, log_start: 2 };
        assert_violation(bench.record(told), "starts at 2");
    }

    #[test]
    fn retention_keeps_the_configured_size_on_each_replica() {
        let retention = TopicSettings { retention_bytes: Some(100), ..settings() };
        let mut bench = TestBench::of(retention, |ledger| Box::new(Durability::new(ledger)));
        bench.commit_to(9);
        let starts_at = |bench: &mut TestBench, node: u64, log_start: i64, left: usize| {
            bench.replica(node).log_start = log_start;
            let logs = [(tp(), Ok(vec![0; left]))].into();
            bench.nodes.get_mut(&node).unwrap().logs = Logs::Kept(Arc::new(logs));
            bench.step()
        };
        starts_at(&mut bench, 2, 2, 100).unwrap();
        starts_at(&mut bench, 1, 2, 60).unwrap();
        assert_violation(starts_at(&mut bench, 3, 5, 99), "node 3 says that t-0 starts at 5");
    }

    #[test]
    fn retention_may_delete_records_before_the_last_reader_gets_them() {
        let retention = TopicSettings { retention_bytes: Some(0), ..settings() };
        let mut bench = TestBench::of(retention, |ledger| Box::new(Durability::new(ledger)));
        acknowledge(&mut bench, 7, 0);
        acknowledge(&mut bench, 8, 1);
        bench.end_read(READER, true, 2).unwrap();
        bench.end_read(READER, false, 0).unwrap();
        bench.replica(1).log_start = 1;
        bench.step().unwrap();
        bench.record(EventKind::OutOfRange { session: READER, tp: tp(), position: 0, log_start: 1 }).unwrap();
        bench.read(1, 8).unwrap();
        bench.finish().unwrap();
    }

    #[test]
    fn an_offset_after_records_already_read_is_never_out_of_range() {
        let mut bench = bench();
        acknowledge(&mut bench, 7, 0);
        let told = EventKind::OutOfRange { session: READER, tp: tp(), position: 1, log_start: 0 };
        bench.record(told.clone()).unwrap();
        bench.read(0, 7).unwrap();
        assert_violation(bench.record(told), "records that it had read are gone");
    }

    #[test]
    fn truncation_needs_an_unclean_election_which_voids_acknowledgements() {
        let truncated = EventKind::Truncated { session: READER, tp: tp(), position: 1, end: 0 };
        let mut bench = bench();
        assert_violation(bench.record(truncated.clone()), "no unclean election");
        acknowledge(&mut bench, 7, 0);
        bench.elect(2, 2);
        bench.agree(|agreed| (agreed.isr, agreed.unclean_epoch) = ([2].into(), 2));
        bench.ends(&[(1, 0), (2, 0), (3, 0)]);
        (1..=3).for_each(|node| bench.replica(node).high_watermark = 0);
        bench.step().unwrap();
        bench.record(truncated).unwrap();
        bench.end_read(READER, true, 0).unwrap();
        bench.end_read(READER, false, 0).unwrap();
        bench.finish().unwrap();
    }

    /// Lets the last reader get these offsets and attempts of a log that ends at `end`.
    fn read_back(bench: &mut TestBench, end: i64, records: &[(i64, u64)]) -> Check {
        bench.end_read(READER, true, end).unwrap();
        bench.end_read(READER, false, 0).unwrap();
        for (offset, attempt) in records {
            bench.read_as(READER, *offset, 3, Some(*attempt), 0).unwrap();
        }
        bench.finish()
    }

    #[test]
    fn a_short_log_may_lead_after_the_wait_only_if_no_holder_was_in_service() {
        for is_holder_down in [true, false] {
            let mut bench = bench();
            acknowledge(&mut bench, 7, 0);
            acknowledge(&mut bench, 8, 1);
            bench.nodes.retain(|node, _| *node == 1 || *node == 2 && !is_holder_down);
            bench.agree(|agreed| (agreed.leader, agreed.leader_epoch) = (None, 2));
            bench.rot(1);
            bench.replica(1).role = Role::Idle;
            bench.ends(&[(1, 1)]);
            bench.step().unwrap();
            bench.now_us += CRASH_WAIT_US;
            bench.elect(1, 3);
            bench.step().unwrap();
            assert_eq!(read_back(&mut bench, 1, &[(0, 7)]).is_ok(), is_holder_down);
        }
    }

    #[test]
    fn the_lost_last_record_of_a_key_excuses_only_that_key() {
        for (left, is_excused) in [((1, 8), true), ((0, 7), false)] {
            let topic = TopicSettings { compacted: true, ..settings() };
            let mut bench = TestBench::of(topic, |ledger| Box::new(Durability::new(ledger)));
            for (attempt, key, offset) in [(7, 1, 0), (8, 2, 1), (9, 1, 2)] {
                bench.send_of(attempt, key).unwrap();
                bench.commit_to(offset + 1);
                bench.acked(attempt, offset).unwrap();
            }
            bench.rot(2);
            bench.lose(2..3);
            bench.ends(&[(2, 2)]);
            bench.elect(2, 3);
            bench.agree(|agreed| (agreed.isr, agreed.unclean_epoch) = ([2].into(), 3));
            bench.step().unwrap();
            assert_eq!(read_back(&mut bench, 2, &[left]).is_ok(), is_excused);
        }
    }

    #[test]
    fn an_unclean_election_does_not_void_records_that_its_leader_has() {
        // In the second case another leader with fewer records is elected after the first.
        for (elected, kept) in [(vec![2], 2), (vec![2, 3], 1)] {
            for end in [kept, kept - 1] {
                let mut bench = bench();
                (0..3).for_each(|offset| acknowledge(&mut bench, 7 + offset as u64, offset));
                bench.ends(&[(2, 2), (3, 1)]);
                bench.step().unwrap();
                for (epoch, leader) in (2..).zip(&elected) {
                    bench.elect(*leader, epoch);
                    bench.agree(|agreed| (agreed.isr, agreed.unclean_epoch) = ([*leader].into(), epoch));
                    bench.step().unwrap();
                }
                bench.end_read(READER, true, end).unwrap();
                bench.end_read(READER, false, 0).unwrap();
                (0..end).for_each(|offset| bench.read(offset, 7 + offset as u64).unwrap());
                let check = bench.finish();
                assert_eq!(check.is_ok(), end == kept, "{elected:?}, {end}: {check:?}");
            }
        }
    }

    #[test]
    fn only_a_consumer_at_a_doubtful_offset_may_lose_its_place() {
        for (position, is_excused) in [(1, false), (5, true), (6, false)] {
            let mut bench = bench();
            bench.elect_uncleanly(2, 5);
            bench.read(position - 1, 7).unwrap();
            let truncated = EventKind::Truncated { session: READER, tp: tp(), position, end: 0 };
            assert_eq!(bench.record(truncated).is_ok(), is_excused);
            let refused = EventKind::OutOfRange { session: READER, tp: tp(), position, log_start: 0 };
            assert_eq!(bench.record(refused).is_ok(), is_excused);
        }
    }

    #[test]
    fn an_unclean_election_excuses_only_the_keys_whose_last_record_it_may_have_cut() {
        for is_acknowledged in [true, false] {
            for (left, is_excused) in [((1, 8), true), ((0, 7), false)] {
                let topic = TopicSettings { compacted: true, ..settings() };
                let mut bench = TestBench::of(topic, |ledger| Box::new(Durability::new(ledger)));
                for (attempt, key, offset) in [(7, 1, 0), (8, 2, 1), (9, 1, 2)] {
                    bench.send_of(attempt, key).unwrap();
                    bench.commit_to(offset + 1);
                    if offset < 2 || is_acknowledged {
                        bench.acked(attempt, offset).unwrap();
                    }
                }
                bench.elect_uncleanly(2, 3);
                assert_eq!(read_back(&mut bench, 2, &[left]).is_ok(), is_excused);
            }
        }
    }
}
