//! I45: every record ends accepted, dead, or removed by retention or compaction, and a finished dead record is in the
//! dead-letter queue. Source: hazard 62 in hazards.md, KIP-932 and KIP-1191.
//!
//! Checks the committed records of the final logs, also after an unclean election. A record may be dead if a
//! worker has rejected it, or the metadata has counted all its deliveries but the last, whose response may
//! be lost. No other record may be in the dead-letter queue.
//!
//! Exceptions that correct clusters need:
//! * A decision with an unknown outcome may count.
//! * An earlier leader may have removed a record that the last one still has.
//! * An unclean election may lose one dead letter for each doubtful offset, or change the outcome of an undecided
//!   record. If its winner lacks the epoch that a group had reached, the group may skip doubtful records that only this
//!   replica had.

use super::i28_backup::Log;
use super::queue_ledger::QueueLedger;
use super::{Check, named};
use crate::history::Tp;
use crate::history::queues::{Decision, GroupSettings, Job};
use std::collections::{BTreeMap, BTreeSet};

named!("I45-no-lost-job");

const NO_LETTER: &str = "is finished without an accept or a letter";

pub fn check(ledger: &QueueLedger, logs: &BTreeMap<Tp, Log>) -> Check {
    for group in &ledger.groups {
        let of_letters = group.letters().and_then(|tp| ledger.logs.partition(&tp));
        let mut excused_letters = of_letters.map_or(0, |partition| partition.lost_records_max());
        let letters: Option<BTreeSet<_>> = group
            .letters()
            .map(|tp| logs[&tp].records.values().filter_map(|letter| letter.attempt).collect());
        for (offset, record) in ledger.partitions.keys().flat_map(|tp| &logs[tp].records) {
            let Some(job) = record.attempt.and_then(|attempt| ledger.jobs.get(&attempt)) else { continue };
            let has_letter = letters.as_ref().map(|letters| letters.contains(&job.attempt));
            if let Some(fault) = fault(ledger, group, job, *offset, has_letter) {
                if fault == NO_LETTER && excused_letters > 0 {
                    excused_letters -= 1;
                    continue;
                }
                let group = group.name;
                let attempt = job.attempt.0;
                let tp = &job.tp;
                return violated(format!(
                    "group {group}: attempt {attempt} at offset {offset} of {tp} {fault}"
                ));
            }
        }
    }
    Ok(())
}

fn fault(
    ledger: &QueueLedger,
    group: &GroupSettings,
    job: &Job,
    offset: i64,
    has_letter: Option<bool>,
) -> Option<&'static str> {
    let may_have = |decision| ledger.of_job(group.name, job.attempt).any(|one| one.may_have(decision));
    let counted = ledger.opened(group.name, &job.tp, offset).map_or(0, |open| open.deliveries);
    let may_be_dead = may_have(Decision::Reject) || counted + 1 >= group.delivery_limit;
    let is_doubtful = ledger.logs.is_doubtful(&job.tp, offset);
    if has_letter == Some(true) {
        // The job may have died at a lost offset, before its producer stored it again.
        let was_doubtful = ledger
            .of_job(group.name, job.attempt)
            .any(|one| ledger.logs.is_doubtful(&job.tp, one.delivery.offset));
        (!is_doubtful && !was_doubtful && !may_be_dead).then_some("has a letter, but was not dead")
    } else if may_have(Decision::Accept)
        || ledger.may_be_removed(job, offset)
        || job.transaction.is_some() && ledger.is_undecided(job, offset)
        || is_doubtful && ledger.partitions[&job.tp].strays.contains(&job.attempt)
    {
        None
    } else if may_be_dead {
        has_letter.map(|_| NO_LETTER)
    } else {
        Some("is finished, but was neither accepted nor dead")
    }
}
