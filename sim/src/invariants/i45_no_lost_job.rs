//! I45: every record ends accepted, dead, or removed by retention or compaction, and a finished dead record
//! has its letter. Source: hazard 62 in hazards.md, KIP-932 and KIP-1191.
//!
//! Checks the committed records of the final logs, also after an unclean election. A record may be dead if a
//! worker has rejected it, or the metadata has counted all its deliveries but the last, whose response may
//! be lost. No other record may have a letter.
//!
//! Exceptions that correct clusters need:
//! * A decision with an unknown outcome may count.
//! * An earlier leader may have removed a record that the last one still has.
//! * An unclean election may lose letters, or change the outcome of a transaction. If its winner lacks the
//!   epoch that a group had reached, the group may skip records that only this replica had.

use super::i28_backup::Log;
use super::queue_ledger::QueueLedger;
use super::{Check, named};
use crate::history::Tp;
use crate::history::queues::{Decision, GroupSettings, Job};
use std::collections::{BTreeMap, BTreeSet};

named!("I45-no-lost-job");

pub fn check(ledger: &QueueLedger, logs: &BTreeMap<Tp, Log>) -> Check {
    for group in &ledger.groups {
        let letters = group.letters().filter(|tp| ledger.is_clean(tp));
        let letters: Option<BTreeSet<_>> =
            letters.map(|tp| logs[&tp].records.values().filter_map(|letter| letter.attempt).collect());
        for (offset, record) in ledger.partitions.keys().flat_map(|tp| &logs[tp].records) {
            let Some(job) = record.attempt.and_then(|attempt| ledger.jobs.get(&attempt)) else { continue };
            let has_letter = letters.as_ref().map(|letters| letters.contains(&job.attempt));
            if let Some(fault) = fault(ledger, group, job, *offset, has_letter) {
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
    let is_clean = ledger.is_clean(&job.tp);
    if has_letter == Some(true) {
        (is_clean && !may_be_dead).then_some("has a letter, but was not dead")
    } else if may_have(Decision::Accept)
        || ledger.may_be_removed(job, offset)
        || job.transaction.is_some() && !is_clean
        || ledger.partitions[&job.tp].strays.contains(&job.attempt)
    {
        None
    } else if may_be_dead {
        has_letter.map(|_| "is finished without an accept or a letter")
    } else {
        Some("is finished, but was neither accepted nor dead")
    }
}
