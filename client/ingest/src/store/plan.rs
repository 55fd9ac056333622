//! Computes the changes of a transaction from the batches and the existing rows. Pure.

use super::events::Stub;
use super::sources::SourceRow;
use super::tenants::{Change, DUPLICATES};
use super::time_range::Level;
use super::{Batch, Event, EventId, Source, Status, Tenant, Verdict, Write};
use std::collections::BTreeMap;

/// Changes of one transaction.
#[derive(Debug, Default)]
pub(super) struct Plan<'a> {
    /// New rows.
    pub(super) insert: Vec<(Stub, &'a Write)>,
    /// Failed events that are now processed.
    pub(super) revive: Vec<(Stub, &'a Write)>,
    /// Events to add to the aggregates, each with the time of its row.
    pub(super) counted: BTreeMap<&'a Tenant, Vec<(i64, &'a Event)>>,
    /// Changes of the totals, by tenant and minute of arrival.
    pub(super) totals: BTreeMap<(&'a Tenant, i64), Change>,
    /// Records whose content is not what the store holds for their event.
    pub(super) mismatched_offsets: Vec<(Source, i64)>,
}

impl<'a> Plan<'a> {
    /// Adds the row of a new event.
    pub(super) fn add(&mut self, stub: Stub, write: &'a Write) {
        self.insert.push((stub, write));
        self.count(stub, write);
    }

    fn count(&mut self, stub: Stub, write: &'a Write) {
        self.change(&write.tenant, stub.received_ms)[stub.status as usize] += 1;
        if let Verdict::Processed(event) = &write.verdict {
            self.counted.entry(&write.tenant).or_default().push((stub.time_ms, event));
        }
    }

    fn change(&mut self, tenant: &'a Tenant, received_ms: i64) -> &mut Change {
        self.totals.entry((tenant, Level::Minute.start_of(received_ms))).or_default()
    }
}

/// The writes at or after the next offset of their source. `sources` has the number and the next offset of each
/// batch's source.
pub(super) fn new_writes<'a>(
    batches: &'a [Batch],
    sources: &'a [(i64, i64)],
) -> impl Iterator<Item = &'a Write> {
    let of_batches = batches.iter().zip(sources);
    of_batches.flat_map(|(batch, (_, next))| batch.writes.iter().filter(move |write| write.offset >= *next))
}

/// Plans a transaction. `known` has the events of the [`new_writes`] that already have a row, and `origins` the
/// sources of these rows.
pub(super) fn plan<'a>(
    batches: &'a [Batch],
    sources: &[(i64, i64)],
    mut known: BTreeMap<(Tenant, EventId), Stub>,
    origins: &BTreeMap<i64, SourceRow>,
) -> Plan<'a> {
    let mut plan = Plan::default();
    for (batch, &(source, next)) in batches.iter().zip(sources) {
        for write in &batch.writes {
            let key = (write.tenant.clone(), write.id);
            if write.offset < next {
                plan.mismatched_offsets.push((batch.source, write.offset));
            } else if let Some(stub) = known.get_mut(&key) {
                plan.mismatched_offsets.push((batch.source, write.offset));
                let is_same_log = stub.source == source
                    || origins.get(&stub.source).is_some_and(|origin| origin.has_name_of(batch));
                if is_same_log && stub.offset == write.offset && stub.received_ms == write.received_ms {
                    // The store reads some records again after a removal, and in a copy of their topic.
                    continue;
                }
                if stub.status == Status::Failed && write.verdict.status() == Status::Processed {
                    plan.change(&write.tenant, stub.received_ms)[Status::Failed as usize] -= 1;
                    // Readers of the log tell by the position which record has counted the event.
                    (stub.status, stub.source, stub.offset) = (Status::Processed, source, write.offset);
                    if !write.redriven {
                        stub.received_ms = write.received_ms;
                    }
                    plan.revive.push((*stub, write));
                    plan.count(*stub, write);
                } else {
                    plan.change(&write.tenant, write.received_ms)[DUPLICATES] += 1;
                }
            } else {
                let stub = Stub::of(write, source);
                known.insert(key, stub);
                plan.add(stub, write);
            }
        }
    }
    plan
}
