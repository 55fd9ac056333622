//! I47: with ordering, a record is delivered only when the earlier admitted records of its key are finished
//! in the metadata. Source: hazard 64 in hazards.md.
//!
//! Exceptions that correct clusters need:
//! * A delayed record may not have been admitted, and an aborted one may have been passed without a save.
//!   A delayed record counts only if the metadata has listed it as open before the request, and the newest
//!   leader has responded. With `read_committed`, one of a transaction counts only once it was delivered.
//! * A new leader cannot read the key of a record that retention or compaction has removed.
//! * An unclean election gives its doubtful offsets to other records, and may abort undecided ones.

use super::queue_ledger::{DeliveryState, QueueLedger};
use super::{Check, named};

named!("I47-key-order");

pub fn check(ledger: &QueueLedger, one: &DeliveryState) -> Check {
    let group = one.group;
    let tp = &one.job.tp;
    let has_order =
        group.is_ordered && one.job.key.is_some() && !ledger.logs.is_doubtful(tp, one.delivery.offset);
    let Some(progress) = ledger.progress(group.name, tp).filter(|_| has_order) else { return Ok(()) };
    let earlier = ledger.partitions[tp].jobs.range(..one.delivery.offset);
    for (&offset, job) in earlier.filter(|(at, job)| job.key == one.job.key && !progress.has_passed(**at)) {
        if ledger.is_undecided(job, offset) {
            continue;
        }
        let may_be_aborted = job.transaction.is_some()
            && group.read_committed
            && ledger.of_job(group.name, job.attempt).next().is_none();
        let was_open = one.epoch() == Some(ledger.epoch(tp))
            && ledger.opened(group.name, tp, offset).is_some_and(|open| open.since_us < one.during_us.start);
        if (was_open || job.deliver_at_ms.is_none()) && !may_be_aborted && !ledger.may_be_removed(job, offset)
        {
            return violated(format!(
                "{one} was delivered, but attempt {} at offset {offset} has its key and is unfinished",
                job.attempt.0
            ));
        }
    }
    Ok(())
}
