//! I39: a group that moves between two linked clusters never skips a record that it has not processed, and
//! the other cluster does not set its offsets back. Source: hazard 58 in hazards.md.
//!
//! * In each fault-free phase of the run, the group's members have read every record below its committed offset, in one
//!   cluster or the other.
//! * Once a cluster with a link has acknowledged a commit, the group's offsets there fall only by its members' commits.
//!
//! A group may read records again after a move, so the second rule begins anew with each move of the group or of the
//! topics. The group reads no topic that loses records by an unclean election or by deletion.

use super::i28_backup::Log;
use super::link_ledger::{LinkLedger, Side};
use super::{Check, named};
use crate::history::Tp;
use crate::observe::ImageView;

named!("I39-moved-groups");

/// Checks the newest metadata of a cluster against the one `before`.
pub(super) fn check_change(ledger: &LinkLedger, side: Side, before: &ImageView) -> Check {
    let Some(group_location) = ledger
        .group_location
        .as_ref()
        .filter(|group_location| group_location.side == side && group_location.has_committed)
    else {
        return Ok(());
    };
    let image = &ledger.cluster(side).image;
    for (key @ (group, tp), then) in &before.offsets {
        let now = image.offsets.get(key);
        let is_committed = || {
            group_location.open_commits.values().any(|(_, offsets)| now.is_some() && offsets.get(tp) == now)
        };
        if image.links.topics.contains_key(&tp.topic) && now < Some(then) && !is_committed() {
            return violated(format!(
                "group {group} runs in {side}, and its offset of {tp} fell from {then} to {now:?} without a commit"
            ));
        }
    }
    Ok(())
}

/// Checks that the group has read all records of a log below the offset `position`.
pub fn check_processed(ledger: &LinkLedger, side: Side, tp: &Tp, log: &Log, position: i64) -> Check {
    let mut below = log.records.range(..position);
    match below.find(|(_, record)| record.attempt.is_some_and(|attempt| !ledger.processed.contains(&attempt)))
    {
        Some((offset, record)) => violated(format!(
            "the group is at {position} of {tp} in {side}, but no member has read {:?} at {offset}",
            record.attempt
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::link_ledger::made::{log, turn};
    use super::super::testkit::{READER, tp};
    use super::*;
    use crate::history::{Attempt, Event, EventKind, Outcome};
    use crate::observe::Direction;
    use std::sync::Arc;

    fn commit(ledger: &mut LinkLedger, commit: u64, offset: i64) {
        let offsets = [(tp(), offset)].into();
        let kind =
            EventKind::Commit { session: READER, commit, group: "g".into(), generation: None, offsets };
        ledger.event(Side::New, &Event { at_us: 5, kind });
    }

    fn store(ledger: &mut LinkLedger, offset: i64) -> Check {
        let mut image = ImageView::clone(&ledger.cluster(Side::New).image);
        image.offsets.insert(("g".into(), tp()), offset);
        let before = ledger.agree(Side::New, Arc::new(image), 5);
        check_change(ledger, Side::New, &before)
    }

    #[test]
    fn after_the_first_commit_only_members_set_an_offset_back() {
        let mut ledger = LinkLedger::default();
        turn(&mut ledger, Side::New, Direction::Copying, 1, 0);
        ledger.locate_group(Side::New);
        store(&mut ledger, 8).unwrap();
        store(&mut ledger, 7).unwrap();
        commit(&mut ledger, 1, 9);
        store(&mut ledger, 9).unwrap();
        let kind = EventKind::Committed { session: READER, commit: 1, outcome: Outcome::Acknowledged(()) };
        ledger.event(Side::New, &Event { at_us: 6, kind });
        commit(&mut ledger, 2, 4);
        store(&mut ledger, 4).unwrap();
        assert!(store(&mut ledger, 3).unwrap_err().what.contains("fell from 4"));
    }

    #[test]
    fn a_position_beyond_an_unread_record_is_a_skip() {
        let mut ledger = LinkLedger::default();
        let log = log(0..3, &[(0, 1), (2, 2)]);
        ledger.processed.insert(Attempt(1));
        check_processed(&ledger, Side::New, &tp(), &log, 2).unwrap();
        check_processed(&ledger, Side::New, &tp(), &log, 3).unwrap_err();
    }
}
