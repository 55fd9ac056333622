//! I46: a record is delivered at most as often as the limit allows, and once more for each change of leader.
//! A group gets only records that were sent, and with `read_committed` none of an open or aborted
//! transaction. Source: hazard 63 in hazards.md, KIP-932.
//!
//! Exception that correct clusters need: an unclean election moves progress back over its doubtful offsets, and may
//! lose the markers of undecided ones.

use super::queue_ledger::{DeliveryState, QueueLedger};
use super::{Check, named};
use crate::history::queues::QueueStep;

named!("I46-deliveries");

/// The checks that need no other delivery.
pub fn check_alone(ledger: &QueueLedger, one: &DeliveryState) -> Check {
    let count = one.delivery.count;
    let limit = one.group.delivery_limit;
    if !(1..=limit).contains(&count) {
        return violated(format!("{one} has the delivery count {count}, and the limit is {limit}"));
    }
    if ledger.is_undecided(&one.job, one.delivery.offset) {
        return Ok(());
    }
    if one.group.read_committed && one.job.transaction.is_some_and(|it| !ledger.commits.contains(&it)) {
        return violated(format!("{one} was delivered, but its producer has not asked for a commit"));
    }
    Ok(())
}

pub fn check(ledger: &QueueLedger, one: &DeliveryState) -> Check {
    check_alone(ledger, one)?;
    if ledger.logs.is_doubtful(&one.job.tp, one.delivery.offset) {
        return Ok(());
    }
    let all = ledger.of_record(one);
    let limit = one.group.delivery_limit;
    let first = all.clone().map(|other| *other.epochs.start()).fold(i32::MAX, i32::min);
    let last = all.clone().map(|other| *other.epochs.end()).fold(first, i32::max);
    let seen = all.count() as u32;
    let changes = last.abs_diff(first);
    if seen > limit + changes {
        return violated(format!(
            "{one} was delivered {seen} times, with a limit of {limit} and {changes} changes of leader"
        ));
    }
    Ok(())
}

pub fn phantom(step: &QueueStep) -> Check {
    violated(format!("a worker got a record that no producer has sent to that partition: {step:?}"))
}
