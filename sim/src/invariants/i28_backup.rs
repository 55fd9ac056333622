//! I28: a backup that reports success is complete, and a restore that reports success brings all of it back.
//! Source: backup.md.
//!
//! The condition `backup` calls these checks; they are not in [`super::all`].
//!
//! * Each backup ends beyond every record that was acknowledged with acks=all before it began, and not before a
//!   committed offset in it. It starts no later than deletions allow.
//! * The bucket has each offset that a backup has left out because it is tiered.
//! * A restored log has the bounds of the backup. Between them it has every record that was acknowledged or that
//!   the first cluster still has, with the same offset, content and timestamp, and no other.
//! * A [fact](Facts) that did not change during the backup is restored as it was. A number that changed lies
//!   between its values.
//!
//! Exceptions that correct clusters need:
//! * A partition that the backup names as missing may lack committed offsets, and the records beyond its end and in its
//!   gaps. A fault or a change of the partition must explain that.
//! * The bucket may know a later start and a later end of a tiered partition. If that start is beyond the end of the
//!   backup, the records between the two may be missing, provided that the first cluster has deleted them.
//! * An unclean election in the first cluster voids the guarantees for its doubtful offsets. After one in the new
//!   cluster, the end of the log may be missing.
//! * Retention may raise a log start in the first cluster, and a new leader may have a lower one.
//! * The new cluster appends the dead letters of open jobs that are dead, or whose records were aborted or deleted.
//! * A restore may raise `retention.bytes`, so that it deletes nothing.
//! * In a compacted topic, a later record of the same key replaces a record, even one that is doubtful or in a gap.
//! * Nodes report the intended replicas without asking a majority, so the number at a node that lags counts too.

use super::{Check, named};
use crate::history::queues::{Job, QueueStep};
use crate::history::{Acks, Attempt, Event, EventKind, Outcome, TopicSettings, Tp};
use crate::observe::{Facts, NodeView};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

named!("I28-backup");

/// Reports a violation that the condition has seen directly.
pub fn broken(what: String) -> Check {
    violated(what)
}

/// Checks that the oracle has seen a cause for a partition that a backup names as missing.
pub fn check_missing(tp: &Tp, why: &str, was_disturbed: bool) -> Check {
    if was_disturbed {
        return Ok(());
    }
    violated(format!("a backup lacks {tp}, which no fault or change has disturbed: {why}"))
}

/// A partition as a client has read it.
#[derive(Clone, Debug, Default)]
pub struct Log {
    pub bounds: Range<i64>,
    pub records: BTreeMap<i64, StoredRecord>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredRecord {
    pub attempt: Option<Attempt>,
    pub checksum: u32,
    pub timestamp_ms: i64,
}

/// The guarantees that clients of the first cluster have received for one partition.
#[derive(Debug, Default)]
pub struct Guarantees {
    /// The attempt at each offset, with the time of its first acknowledgement.
    acknowledged: BTreeMap<i64, (Attempt, u64)>,
    failed: BTreeSet<Attempt>,
    keys: BTreeMap<Attempt, u32>,
    deletable_below: i64,
}

impl Guarantees {
    /// Notes that the records below an offset were deleted on purpose, by other means than DeleteRecords.
    pub fn allow_deletion(&mut self, below: i64) {
        self.deletable_below = self.deletable_below.max(below);
    }

    /// The first acknowledged record that a log does not have at its offset.
    pub fn first_missing(&self, log: &Log) -> Option<(i64, Attempt)> {
        let mut all = self.acknowledged.iter().map(|(offset, (attempt, _))| (*offset, *attempt));
        all.find(|(offset, attempt)| log.records.get(offset).is_none_or(|one| one.attempt != Some(*attempt)))
    }
}

/// Collects the guarantees of all partitions.
pub fn guarantees(history: &[Event]) -> BTreeMap<Tp, Guarantees> {
    let mut all = BTreeMap::<Tp, Guarantees>::new();
    let mut sent = BTreeMap::new();
    for event in history {
        match &event.kind {
            EventKind::Send { attempt, tp, acks, key, .. } => {
                sent.insert(*attempt, (tp, *acks));
                all.entry(tp.clone()).or_default().keys.extend(key.map(|key| (*attempt, key)));
            }
            EventKind::Queue { step: QueueStep::Send(Job { attempt, tp, key: Some(key), .. }), .. } => {
                all.entry(tp.clone()).or_default().keys.insert(*attempt, *key);
            }
            EventKind::Sent { attempt, outcome, .. } => {
                let Some(&(tp, acks)) = sent.get(attempt) else { continue };
                let guarantees = all.entry(tp.clone()).or_default();
                if let (Outcome::Acknowledged(Some(offset)), Acks::All) = (outcome, acks) {
                    guarantees.acknowledged.entry(*offset).or_insert((*attempt, event.at_us));
                } else if matches!(outcome, Outcome::Failed(_)) {
                    guarantees.failed.insert(*attempt);
                }
            }
            EventKind::DeleteRecords { tp, before, .. } => {
                let below = &mut all.entry(tp.clone()).or_default().deletable_below;
                *below = (*below).max(if *before < 0 { i64::MAX } else { *before });
            }
            _ => {}
        }
    }
    all
}

/// A partition of the first cluster at the end of the run.
#[derive(Debug)]
pub struct OriginalPartition {
    pub tp: Tp,
    pub settings: TopicSettings,
    pub guarantees: Guarantees,
    pub log: Log,
    /// Offsets that an unclean election may have lost or given to other records.
    pub doubtful: Range<i64>,
}

impl OriginalPartition {
    /// Checks the bounds that a backup reports. `committed`: the largest offset of a group in that backup.
    pub fn check_backup(&self, begun_us: u64, bounds: &Range<i64>, committed: i64) -> Check {
        let has = format!("the backup that began at {begun_us} µs has the offsets {bounds:?} of {}", self.tp);
        let is_certain = |offset: i64| !self.doubtful.contains(&offset);
        let mut beyond = self.guarantees.acknowledged.range(bounds.end..);
        if let Some((offset, (attempt, at_us))) =
            beyond.find(|(offset, (_, at_us))| *at_us < begun_us && is_certain(**offset))
        {
            return violated(format!(
                "{has}, but {attempt:?} was acknowledged at offset {offset} at {at_us} µs"
            ));
        }
        if bounds.end > self.log.bounds.end && is_certain(bounds.end) {
            return violated(format!("{has}, but the partition ends at {}", self.log.bounds.end));
        }
        if committed > bounds.end && is_certain(committed) {
            return violated(format!("{has}, and the committed offset {committed}"));
        }
        let deletable = self.guarantees.deletable_below;
        if bounds.start > deletable && self.settings.retention_bytes.is_none() {
            return violated(format!("{has}, but only those below {deletable} were deleted"));
        }
        Ok(())
    }

    /// Compares the records of the restored log from `start` on.
    pub fn check_records(&self, start: i64, restored: &Log) -> Check {
        self.check_records_except(start, restored, &[])
    }

    /// Like [`OriginalPartition::check_records`], but the records in `gaps` may be missing.
    pub fn check_records_except(&self, start: i64, restored: &Log, gaps: &[Range<i64>]) -> Check {
        let OriginalPartition { tp, settings, guarantees, log, doubtful } = self;
        let key_of = |attempt: Option<Attempt>| guarantees.keys.get(&attempt?).filter(|_| settings.compacted);
        let mut last_of_key = BTreeMap::new();
        for (offset, record) in &restored.records {
            let original = log.records.get(offset);
            let may_be_gone = *offset < log.bounds.start || settings.compacted;
            // With `dedup.key`, an attempt is repeated after it has failed.
            let has_failed =
                !settings.keyed && record.attempt.is_some_and(|one| guarantees.failed.contains(&one));
            let differs = original.map_or(!may_be_gone, |original| original != record);
            if has_failed || differs && !doubtful.contains(offset) {
                return violated(format!(
                    "{tp} offset {offset} was restored as {record:?}, and was {original:?}"
                ));
            }
            last_of_key.extend(key_of(record.attempt).map(|key| (key, *offset)));
        }
        let excused = [gaps, std::slice::from_ref(doubtful)].concat();
        let excused_end = excused.iter().map(|range| range.end).fold(0, i64::max);
        for key in self.keys_within(&excused) {
            let last = last_of_key.entry(key).or_insert(excused_end);
            *last = excused_end.max(*last);
        }
        let range = start.max(restored.bounds.start)..restored.bounds.end;
        let acknowledged =
            guarantees.acknowledged.iter().map(|(offset, (attempt, _))| (offset, Some(*attempt)));
        let kept = log.records.iter().map(|(offset, record)| (offset, record.attempt));
        for (offset, attempt) in acknowledged.chain(kept).filter(|(offset, _)| range.contains(offset)) {
            if excused.iter().any(|range| range.contains(offset)) {
                continue;
            }
            let is_replaced = || key_of(attempt).and_then(|key| last_of_key.get(key)) > Some(offset);
            let found = restored.records.get(offset);
            if found.map_or_else(|| !is_replaced(), |found| found.attempt != attempt) {
                return violated(format!(
                    "{tp} offset {offset} held {attempt:?}, and was restored as {found:?}"
                ));
            }
        }
        Ok(())
    }

    /// The keys that have a record in one of these ranges, or may have one at an unknown offset.
    fn keys_within(&self, ranges: &[Range<i64>]) -> BTreeSet<&u32> {
        let mut elsewhere = self.guarantees.failed.clone();
        let acknowledged =
            self.guarantees.acknowledged.iter().map(|(offset, (attempt, _))| (offset, Some(*attempt)));
        let kept = self.log.records.iter().map(|(offset, record)| (offset, record.attempt));
        for (offset, attempt) in acknowledged.chain(kept) {
            if !ranges.iter().any(|range| range.contains(offset)) {
                elsewhere.extend(attempt);
            }
        }
        self.guarantees
            .keys
            .iter()
            .filter(|(attempt, _)| !elsewhere.contains(*attempt))
            .map(|(_, key)| key)
            .collect()
    }
}

/// The metadata of the first cluster from the start of a backup on.
#[derive(Clone, Debug, Default)]
pub struct MetadataStates {
    newest_index: u64,
    /// Each state that was the newest.
    newest: Vec<Facts>,
    lagging: Vec<Facts>,
    seen: BTreeSet<u64>,
}

impl MetadataStates {
    pub fn observe(&mut self, views: &BTreeMap<u64, NodeView>) {
        for view in views.values().filter(|view| self.seen.insert(view.image.index)) {
            if view.image.index > self.newest_index {
                self.newest_index = view.image.index;
                self.newest.push(view.facts());
            } else {
                self.lagging.push(view.facts());
            }
        }
    }

    /// Forgets all but the newest state.
    pub fn restart(&mut self) {
        let newest = Vec::from_iter(self.newest.pop());
        *self = MetadataStates { newest_index: self.newest_index, newest, ..MetadataStates::default() };
    }

    /// Compares the facts of the restored cluster, except those whose description begins with one of `excused`.
    pub fn check(&self, restored: &Facts, excused: &[String]) -> Check {
        let names: BTreeSet<&String> = self.newest.iter().chain([restored]).flat_map(Facts::keys).collect();
        for name in names.into_iter().filter(|name| !excused.iter().any(|one| name.starts_with(one))) {
            let may_lag = name.starts_with("replicas ");
            let states = self.newest.iter().chain(self.lagging.iter().filter(|_| may_lag));
            let values: BTreeSet<Option<&String>> = states.map(|state| state.get(name)).collect();
            // A value may have come and gone within one step.
            let number = |value: Option<&String>| value.and_then(|value| value.parse::<i64>().ok());
            let numbers = values.iter().map(|value| number(*value));
            let found = restored.get(name);
            let is_between = (numbers.clone().min()..=numbers.max()).contains(&Some(number(found)));
            if !values.contains(&found) && (values.len() == 1 || !is_between) {
                return violated(format!(
                    "{name}: restored as {found:?}, but during the backup it was {values:?}"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A log with attempt N at each offset N.
    fn log(bounds: Range<i64>, offsets: &[i64]) -> Log {
        let record =
            |at: i64| StoredRecord { attempt: Some(Attempt(at as u64)), checksum: 0, timestamp_ms: 0 };
        Log { bounds, records: offsets.iter().map(|at| (*at, record(*at))).collect() }
    }

    /// Offset N was acknowledged at N µs, and offset 0 was deleted later.
    fn original() -> OriginalPartition {
        let acknowledged = (0..3).map(|at| (at as i64, (Attempt(at), at))).collect();
        let guarantees = Guarantees { acknowledged, deletable_below: 1, ..Guarantees::default() };
        OriginalPartition {
            tp: Tp::new("t", 0),
            settings: TopicSettings::durable(1, 3),
            guarantees,
            log: log(1..4, &[1, 2]),
            doubtful: 0..0,
        }
    }

    #[test]
    fn a_backup_covers_what_was_acknowledged_before_it_began() {
        let original = original();
        original.check_backup(2, &(1..2), 2).unwrap();
        for (begun_us, bounds, committed) in [(3, 1..2, 0), (2, 1..5, 0), (2, 1..2, 3), (2, 2..2, 0)] {
            original.check_backup(begun_us, &bounds, committed).unwrap_err();
        }
    }

    #[test]
    fn a_restored_log_has_the_same_records_and_no_others() {
        let mut original = original();
        original.check_records(0, &log(0..3, &[0, 1, 2])).unwrap();
        original.check_records(0, &log(0..3, &[1, 2])).unwrap_err();
        original.check_records(0, &log(0..4, &[0, 1, 2, 3])).unwrap_err();
        let mut changed = log(1..3, &[1, 2]);
        changed.records.get_mut(&2).unwrap().timestamp_ms = 1;
        original.check_records(1, &changed).unwrap_err();
        original.guarantees.keys = [(Attempt(0), 7), (Attempt(2), 7)].into();
        original.check_records(0, &log(0..3, &[1, 2])).unwrap_err();
        original.settings.compacted = true;
        original.check_records(0, &log(0..3, &[1, 2])).unwrap();
        original.check_records(0, &log(0..3, &[0, 1])).unwrap_err();
    }

    #[test]
    fn an_unclean_election_or_a_gap_excuses_only_its_own_offsets() {
        let unclean = OriginalPartition { doubtful: 2..4, ..original() };
        unclean.check_backup(3, &(1..2), 0).unwrap();
        unclean.check_backup(3, &(1..1), 0).unwrap_err();
        unclean.check_records(1, &log(1..3, &[1])).unwrap();
        unclean.check_records(1, &log(1..3, &[2])).unwrap_err();
        let gaps = [2..3, 7..9];
        original().check_records_except(1, &log(1..3, &[1]), &gaps).unwrap();
        original().check_records_except(1, &log(1..3, &[]), &gaps).unwrap_err();
    }

    #[test]
    fn a_missing_partition_needs_a_cause() {
        check_missing(&Tp::new("t", 0), "it has no leader", true).unwrap();
        check_missing(&Tp::new("t", 0), "it has no leader", false).unwrap_err();
    }

    #[test]
    fn a_fact_is_restored_as_it_was_during_the_backup() {
        let facts = |flush: &str, offset: &str| {
            Facts::from([("flush".to_owned(), flush.to_owned()), ("offset".to_owned(), offset.to_owned())])
        };
        let states = MetadataStates {
            newest: vec![facts("ack", "5"), facts("ack", "9")],
            ..MetadataStates::default()
        };
        states.check(&facts("ack", "7"), &[]).unwrap();
        states.check(&facts("ack", "4"), &["offset".to_owned()]).unwrap();
        for wrong in [facts("ack", "4"), facts("ack", "10"), facts("os", "5"), Facts::new()] {
            states.check(&wrong, &[]).unwrap_err();
        }
    }

    #[test]
    fn a_doubtful_or_missing_record_of_a_compacted_topic_excuses_only_its_key() {
        for (doubtful, gap) in [(2..4, 0..0), (0..0, 2..4)] {
            let mut original = OriginalPartition { doubtful, ..original() };
            original.settings.compacted = true;
            original.guarantees.keys = [(Attempt(0), 7), (Attempt(1), 8), (Attempt(2), 7)].into();
            let gaps = [gap];
            original.check_records_except(0, &log(0..3, &[1]), &gaps).unwrap();
            original.check_records_except(0, &log(0..3, &[0]), &gaps).unwrap_err();
        }
    }
}
