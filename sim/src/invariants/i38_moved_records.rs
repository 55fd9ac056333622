//! I38: a record that either of two linked clusters has acknowledged with acks=all appears exactly once in the open
//! cluster, after any number of switches. It also appears once in the copy, if the copy has reached its offset. Source:
//! hazards 55 and 59 in hazards.md.
//!
//! Both logs are checked in each fault-free phase of the run. They have no record twice, none that was refused or
//! aborted, and none that nobody sent. A promotion loses exactly the records that the status has named, and `lost`
//! lists them. Only the operator deletes a topic that is open.
//!
//! Exceptions that correct clusters need:
//! * Records below the log start are gone, and in a compacted topic a later record of the same key replaces a record.
//! * The run names the records that an unclean election or a promotion may lose ([`Loss`]).

use super::i28_backup::Log;
use super::link_ledger::{LinkLedger, Loss, Side, Write};
use super::{Check, named};
use crate::history::{Attempt, Outcome, Tp};
use crate::observe::{Direction, ImageView};
use std::collections::{BTreeMap, BTreeSet};

named!("I38-moved-records");

/// A log that a client has read.
#[derive(Clone, Copy, Debug)]
pub struct ReadLog<'a> {
    pub side: Side,
    pub tp: &'a Tp,
    pub log: &'a Log,
    /// The log must have all records that were acknowledged before this time, and not only those below its end.
    pub complete_until_us: u64,
}

/// Checks the newest metadata of a cluster against the one `before`.
pub(super) fn check_change(ledger: &LinkLedger, side: Side, before: &ImageView) -> Check {
    let own = ledger.cluster(side);
    for (topic, state) in &before.links.topics {
        let is_deleted = !own.image.topics.contains_key(topic);
        if *state == Direction::Open && is_deleted && !own.deleted_topics.contains(topic) {
            return violated(format!(
                "{side} has deleted {topic}, which was open, and nobody asked for that"
            ));
        }
    }
    Ok(())
}

/// Checks a log against all records that were sent to its partition, in either cluster.
pub fn check_log(ledger: &LinkLedger, read: ReadLog<'_>) -> Check {
    let ReadLog { side, tp, log, complete_until_us } = read;
    let mut places = BTreeMap::new();
    let mut latest = BTreeMap::new();
    for (offset, record) in &log.records {
        let known = record.attempt.and_then(|attempt| Some((attempt, ledger.writes.get(&attempt)?)));
        let Some((attempt, write)) = known.filter(|(_, write)| write.tp == *tp) else {
            return violated(format!("{tp} in {side} has {record:?} at {offset}, which nobody sent there"));
        };
        if let Some((_, Outcome::Failed(why))) = &write.response {
            return violated(format!("{tp} in {side} has {attempt:?} at {offset}, which failed: {why}"));
        }
        if let Some(first) = places.insert(attempt, *offset) {
            return violated(format!("{tp} in {side} has {attempt:?} twice: at {first} and at {offset}"));
        }
        latest.extend(write.key.map(|key| (key, *offset)));
    }
    for (attempt, write) in ledger.writes.iter().filter(|(_, write)| write.tp == *tp) {
        let Some((at_us, Some(offset))) = write.acknowledged() else { continue };
        let is_due = offset >= log.bounds.start && (offset < log.bounds.end || at_us < complete_until_us);
        let is_replaced =
            |key| latest.get(&key) > Some(&offset) || is_followed(ledger, write, offset, log.bounds.end);
        let is_missing = is_due && places.get(attempt) != Some(&offset);
        if is_missing && !ledger.is_lost(write) && !write.key.is_some_and(is_replaced) {
            return violated(format!(
                "{} acknowledged {attempt:?} at offset {offset} of {tp}, but {side} has {:?} there, in {:?}",
                write.side,
                log.records.get(&offset),
                log.bounds
            ));
        }
    }
    Ok(())
}

/// Whether the record at `offset` may have been replaced by one that the log lacks: because it is at `end` or beyond,
/// or because it was lost.
fn is_followed(ledger: &LinkLedger, write: &Write, offset: i64, end: i64) -> bool {
    let mut of_key = ledger.writes.values().filter(|other| (&other.tp, other.key) == (&write.tp, write.key));
    of_key.any(|other| match &other.response {
        Some((_, Outcome::Acknowledged(Some(later)))) => {
            *later > offset && (*later >= end || ledger.is_lost(other))
        }
        Some((_, Outcome::Failed(_))) => false,
        _ => other.sent_us >= write.sent_us || other.side != write.side,
    })
}

/// Checks the time in a status: the loss, which is not in the ledger yet, has no record that was acknowledged before `complete_until_us`.
pub fn check_time_behind(ledger: &LinkLedger, loss: &Loss, complete_until_us: u64) -> Check {
    let is_older = |write: &Write| {
        write.acknowledged().is_some_and(|(at_us, offset)| offset.is_some() && at_us < complete_until_us)
    };
    match ledger.added_by(loss).find(|(_, write)| is_older(write)) {
        Some((attempt, write)) => violated(format!(
            "the status calls the copy of {} complete until {complete_until_us} µs, but it ends at {} and lacks \
             {attempt:?}: {:?}",
            loss.tp, loss.from_offset, write.response
        )),
        None => Ok(()),
    }
}

/// Checks the offset in a status. The idle copy must name the start of the loss, and the lost cluster no later one.
pub fn check_safe_offset(loss: &Loss, side: Side, safe_offset: Option<i64>) -> Check {
    let actual = Some(loss.from_offset);
    match safe_offset == actual || side == loss.side && safe_offset < actual {
        true => Ok(()),
        false => violated(format!(
            "{side} says that a loss costs {} from offset {safe_offset:?} on, but the copy ends at {}",
            loss.tp, loss.from_offset
        )),
    }
}

/// Checks that `listed` has each of the records that a cluster had to cut.
pub fn check_listed(side: Side, cut: &BTreeSet<Attempt>, listed: &BTreeSet<Attempt>) -> Check {
    match cut.difference(listed).next() {
        Some(attempt) => violated(format!(
            "{side} had to cut {} records, and lists {} as lost, but not {attempt:?}",
            cut.len(),
            listed.len()
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::link_ledger::made::{at, log, turn, write};
    use super::super::testkit::tp;
    use super::*;

    /// The records 1 and 2 of the old cluster, a refused one, and record 4 of the new cluster.
    fn history() -> LinkLedger {
        let mut ledger = LinkLedger::default();
        write(&mut ledger, Side::Old, 1, at(0));
        write(&mut ledger, Side::Old, 2, at(1));
        write(&mut ledger, Side::New, 3, Outcome::Failed("copying".to_owned()));
        write(&mut ledger, Side::New, 4, at(2));
        ledger
    }

    fn check(ledger: &LinkLedger, log: &Log, complete_until_us: u64) -> Result<(), String> {
        let read = ReadLog { side: Side::New, tp: &tp(), log, complete_until_us };
        check_log(ledger, read).map_err(|violation| violation.what)
    }

    fn loss() -> Loss {
        Loss { side: Side::Old, tp: tp(), from_offset: 1, sent_until_us: 2 }
    }

    #[test]
    fn a_log_has_each_acknowledged_record_once_and_no_refused_one() {
        let ledger = history();
        check(&ledger, &log(0..3, &[(0, 1), (1, 2), (2, 4)]), 99).unwrap();
        check(&ledger, &log(1..2, &[(1, 2)]), 0).unwrap();
        for (log, says) in [
            (log(1..2, &[(1, 2)]), "acknowledged Attempt(4)"),
            (log(0..3, &[(0, 1), (2, 4)]), "acknowledged Attempt(2)"),
            (log(0..4, &[(0, 1), (1, 2), (2, 4), (3, 2)]), "twice"),
            (log(0..4, &[(0, 1), (1, 2), (2, 4), (3, 3)]), "failed"),
            (log(0..4, &[(0, 1), (1, 2), (2, 4), (3, 7)]), "nobody sent"),
        ] {
            assert!(check(&ledger, &log, 99).unwrap_err().contains(says), "{says}");
        }
    }

    #[test]
    fn a_loss_or_a_later_record_of_the_key_excuses_only_its_own_records() {
        let mut lost = history();
        let mut compacted = history();
        lost.losses.push(loss());
        compacted.writes.values_mut().skip(1).for_each(|write| write.key = Some(7));
        for ledger in [lost, compacted] {
            check(&ledger, &log(0..3, &[(0, 1), (2, 4)]), 99).unwrap();
            check(&ledger, &log(0..3, &[(2, 4)]), 99).unwrap_err();
            check(&ledger, &log(0..3, &[(0, 1), (1, 2)]), 99).unwrap_err();
        }
    }

    #[test]
    fn only_the_operator_deletes_an_open_topic() {
        let mut ledger = LinkLedger::default();
        let mut is_fine = |state, is_asked| {
            turn(&mut ledger, Side::New, state, 1, 0);
            if is_asked {
                ledger.allow_topic_deletion(Side::New, "t");
            }
            let before = ledger.agree(Side::New, Default::default(), 0);
            check_change(&ledger, Side::New, &before).is_ok()
        };
        assert!(is_fine(Direction::Copying, false));
        assert!(!is_fine(Direction::Open, false));
        assert!(is_fine(Direction::Open, true));
    }

    #[test]
    fn a_status_must_name_the_loss_exactly() {
        check_time_behind(&history(), &loss(), 3).unwrap();
        check_time_behind(&history(), &loss(), 4).unwrap_err();
        for (offset, of_old, of_new) in [(0, true, false), (1, true, true), (2, false, false)] {
            let is_fine = Side::BOTH.map(|side| check_safe_offset(&loss(), side, Some(offset)).is_ok());
            assert_eq!(is_fine, [of_old, of_new], "{offset}");
        }
        check_listed(Side::Old, &[Attempt(2)].into(), &[Attempt(2), Attempt(5)].into()).unwrap();
        check_listed(Side::Old, &[Attempt(2)].into(), &[Attempt(5)].into()).unwrap_err();
    }
}
