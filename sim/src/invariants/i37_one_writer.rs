//! I37: two linked clusters never both accept records for a topic. Source: hazard 55 in hazards.md.
//!
//! * A topic is never open in the newest metadata of both.
//! * A cluster acknowledges no record if it has been copying the topic since before the record was sent. Neither does a
//!   cluster without a link, if the topic has been open in the other one for that long.
//! * Each change of a topic's state comes with a new leader epoch in all its partitions, which stops outdated leaders.
//!
//! After a promotion both clusters are open until the other one has rejoined. The run stops the producers of a cluster
//! without a link before the cutover, unless they write too often for it to end.

use super::link_ledger::{LinkLedger, Side};
use super::{Check, named};
use crate::history::{Event, EventKind, Outcome};
use crate::observe::ImageView;

named!("I37-one-writer");

/// Checks the newest metadata of a cluster against the one `before`.
pub(super) fn check_change(ledger: &LinkLedger, side: Side, before: &ImageView) -> Check {
    let own = ledger.cluster(side);
    let other = ledger.cluster(side.other());
    let mut twice = own.open_since.keys().filter(|topic| other.open_since.contains_key(*topic));
    if let Some(topic) = twice.next().filter(|_| !ledger.is_split) {
        return violated(format!("{topic} is open in both clusters, and neither was promoted"));
    }
    for (tp, now) in &own.image.partitions {
        let from = before.links.topics.get(&tp.topic);
        let to = own.image.links.topics.get(&tp.topic);
        if from != to && before.partitions.get(tp).is_some_and(|then| then.leader_epoch >= now.leader_epoch) {
            let epoch = now.leader_epoch;
            return violated(format!(
                "{tp} in {side} went from {from:?} to {to:?} within leader epoch {epoch}"
            ));
        }
    }
    Ok(())
}

pub(super) fn check_event(ledger: &LinkLedger, event: &Event) -> Check {
    let EventKind::Sent { attempt, outcome: Outcome::Acknowledged(offset), .. } = &event.kind else {
        return Ok(());
    };
    let Some(write) = ledger.writes.get(attempt) else { return Ok(()) };
    let own = ledger.cluster(write.side);
    let topic = &write.tp.topic;
    let closed_since = match own.image.links.topics.contains_key(topic) {
        true => own.pulls_since.get(topic),
        false => ledger.cluster(write.side.other()).open_since.get(topic),
    };
    match closed_since.filter(|since_us| **since_us < write.sent_us) {
        Some(since_us) => violated(format!(
            "{} acknowledged {attempt:?} at {offset:?} of {}, but it has been the copy since {since_us} µs",
            write.side, write.tp
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::link_ledger::made::{at, turn, write};
    use super::*;
    use crate::observe::Direction::{Closing, Copying, Open};

    #[test]
    fn both_clusters_are_open_only_after_a_promotion() {
        let mut ledger = LinkLedger::default();
        turn(&mut ledger, Side::Old, Open, 1, 0);
        let before = turn(&mut ledger, Side::New, Open, 1, 0);
        assert!(check_change(&ledger, Side::New, &before).unwrap_err().what.contains("open in both"));
        ledger.is_split = true;
        check_change(&ledger, Side::New, &before).unwrap();
    }

    #[test]
    fn a_new_state_needs_a_new_leader_epoch() {
        let mut ledger = LinkLedger::default();
        for (state, epoch, is_fine) in [(Copying, 0, true), (Closing, 1, true), (Open, 1, false)] {
            let before = turn(&mut ledger, Side::New, state, epoch, 0);
            assert_eq!(check_change(&ledger, Side::New, &before).is_ok(), is_fine, "{state:?}");
        }
    }

    #[test]
    fn the_copy_acknowledges_only_records_that_were_sent_before_it_closed() {
        let mut ledger = LinkLedger::default();
        let is_fine = |ledger: &mut LinkLedger, side, number| {
            let response = write(ledger, side, number, at(0));
            check_event(ledger, &response).is_ok()
        };
        turn(&mut ledger, Side::New, Copying, 1, 10);
        turn(&mut ledger, Side::New, Closing, 2, 20);
        assert!(is_fine(&mut ledger, Side::New, 9) && !is_fine(&mut ledger, Side::New, 11));
        turn(&mut ledger, Side::New, Open, 3, 30);
        assert!(is_fine(&mut ledger, Side::New, 12) && is_fine(&mut ledger, Side::Old, 29));
        assert!(!is_fine(&mut ledger, Side::Old, 31));
    }
}
