//! Computes the changes of a transaction from the batches and the existing rows. Pure.

use super::{Batch, Event, EventId, Source, Status, Totals, Verdict, Write};
use std::collections::BTreeMap;

/// Changes of one transaction.
#[derive(Debug, Default)]
pub(super) struct Plan<'a> {
    /// New rows, each with the index of its batch.
    pub(super) insert: Vec<(usize, &'a Write)>,
    /// Failed events that are now processed.
    pub(super) revive: Vec<&'a Write>,
    /// Events to add to buckets.
    pub(super) counted: Vec<&'a Event>,
    /// Amounts to add to the totals.
    added: Totals,
    /// Records whose content is not what the store holds for their event.
    pub(super) mismatched_offsets: Vec<(Source, i64)>,
}

impl Plan<'_> {
    /// Changes of the totals of processed, rejected, failed and duplicate events.
    pub(super) fn totals(&self) -> [i64; 4] {
        let Totals { processed, rejected, failed, duplicates } = self.added;
        [processed as i64, rejected as i64, failed as i64 - self.revive.len() as i64, duplicates as i64]
    }
}

/// The writes at or after the next offset of their source in the store (`next_offsets`, one per batch), with
/// the index of their batch.
pub(super) fn new_writes<'a>(
    batches: &'a [Batch],
    next_offsets: &'a [i64],
) -> impl Iterator<Item = (usize, &'a Write)> {
    batches.iter().zip(next_offsets).enumerate().flat_map(|(at, (batch, next_offset))| {
        batch.writes.iter().filter(move |write| write.offset >= *next_offset).map(move |write| (at, write))
    })
}

/// Plans a transaction. `known` has the status of the new writes' events that already have a row.
pub(super) fn plan<'a>(
    batches: &'a [Batch],
    next_offsets: &'a [i64],
    mut known: BTreeMap<EventId, Status>,
) -> Plan<'a> {
    let mut plan = Plan::default();
    for (batch, next_offset) in batches.iter().zip(next_offsets) {
        let passed = batch.writes.iter().take_while(|write| write.offset < *next_offset);
        plan.mismatched_offsets.extend(passed.map(|write| (batch.source, write.offset)));
    }
    for (at, write) in new_writes(batches, next_offsets) {
        let status = write.verdict.status();
        let found = known.get(&write.id);
        if found.is_some() {
            plan.mismatched_offsets.push((batches[at].source, write.offset));
        }
        match found {
            None => plan.insert.push((at, write)),
            Some(Status::Failed) if write.redriven && status == Status::Processed => plan.revive.push(write),
            Some(_) => {
                plan.added.duplicates += 1;
                continue;
            }
        }
        known.insert(write.id, status);
        match &write.verdict {
            Verdict::Processed(event) => {
                plan.added.processed += 1;
                plan.counted.push(event);
            }
            Verdict::Rejected { .. } => plan.added.rejected += 1,
            Verdict::Failed { .. } => plan.added.failed += 1,
        }
    }
    plan
}
