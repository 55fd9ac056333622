//! I43: a record whose accept was acknowledged is finished in the metadata, and neither that leader nor a later
//! one delivers it again. Source: hazard 60 in hazards.md, KIP-932.
//!
//! Exceptions that correct clusters need:
//! * A replaced leader may still deliver the record, and an earlier response may arrive late.
//! * An unclean election moves progress back over its doubtful offsets.

use super::queue_ledger::{DeliveryState, QueueLedger};
use super::{Check, named};
use std::ops::Range;

named!("I43-accepted-jobs");

pub fn check(ledger: &QueueLedger, one: &DeliveryState) -> Check {
    if ledger.logs.is_doubtful(&one.job.tp, one.delivery.offset) {
        return Ok(());
    }
    let mut all = ledger.of_record(one);
    let accepted = all.clone().filter_map(|other| other.accepted).min();
    let Some((at_us, epoch)) = accepted else { return Ok(()) };
    if let Some(again) = all.find(|other| (*other.epochs.start(), other.during_us.start) > (epoch, at_us)) {
        return violated(format!("{again} was delivered after its accept in leader epoch {epoch}"));
    }
    let progress = ledger.progress(one.group.name, &one.job.tp);
    if !progress.is_some_and(|progress| progress.has_passed(one.delivery.offset)) {
        return violated(format!("the accept of {one} was answered, but the metadata has {progress:?}"));
    }
    Ok(())
}

/// Checks a delivery after a switch of mirrors against the accepts that were acknowledged `before_us`.
pub fn check_switch(ledger: &QueueLedger, one: &DeliveryState, before_us: &Range<u64>) -> Check {
    let mut accepts = ledger.of_job(one.group.name, one.job.attempt).filter_map(|other| other.accepted);
    match accepts.find(|(at_us, _)| before_us.start < *at_us && *at_us <= before_us.end) {
        Some((at_us, _)) => {
            violated(format!("{one} was accepted at {at_us} µs, and came again after a switch"))
        }
        None => Ok(()),
    }
}
