//! The transaction that writes batches.
//!
//! Concurrent transactions lock rows in the same order of tables and keys: `sources`, `undated`, `events`,
//! `tenants`, `arrivals`. If two insert the same event from different sources, the second fails on the primary
//! key, and its retry finds a duplicate.

use super::plan::{Plan, new_writes, plan};
use super::rollup::{self, Backlog};
use super::sql::Sql;
use super::{Batch, Source, StoreError, Tenant, events, removals, sources, tenants, uploads};
use std::collections::{BTreeMap, BTreeSet};

const REVIVE: &str = "ON CONFLICT (tenant, time_ms, id) DO UPDATE \
                      SET status = excluded.status, source = excluded.source, position = excluded.position, \
                      received_ms = excluded.received_ms, reason = NULL, attempts = NULL, original = NULL";

/// Result of a transaction.
pub(super) struct Applied {
    /// See [`Store::apply`](super::Store::apply).
    pub(super) mismatched_offsets: Vec<(Source, i64)>,
    /// Tenants whose fresh events should now be merged.
    pub(super) due: Vec<Tenant>,
}

pub(super) fn apply(
    sql: &dyn Sql,
    batches: &[Batch],
    cache: &removals::Cache,
) -> Result<Applied, StoreError> {
    let mut mismatched_offsets = Vec::new();
    let batches = &*cache.without_removed(sql, batches, &mut mismatched_offsets)?;
    let locked = sources::lock(sql, batches)?;
    let mut owners = BTreeSet::new();
    owners.extend(new_writes(batches, &locked).map(|write| &write.tenant));
    let states = tenants::states(sql, owners)?;
    let state = |tenant: &Tenant| states.get(tenant).copied().unwrap_or_default();
    // A redrive does not tell whether its event is undated, and may have the time of a later arrival than the row.
    let redriven = new_writes(batches, &locked).filter(|write| write.redriven);
    let undated = redriven.map(|write| (&write.tenant, None, &write.id));
    let sought = new_writes(batches, &locked).map(events::sought).chain(undated).collect();
    let found = events::find(sql, sought, |tenant, time_ms| state(tenant).may_have_expired(time_ms))?;
    let plan = plan(batches, &locked, found.into_iter().map(|(key, found)| (key, found.stub)).collect());
    sources::advance(sql, batches, &locked)?;
    events::insert_undated(sql, &plan.insert, "")?;
    uploads::add(sql, plan.insert.iter().chain(plan.revive.iter().filter(|(_, write)| !write.redriven)))?;
    let appended = write(sql, &plan)?;
    let due = appended.into_iter().filter(|(tenant, more)| state(tenant).backlog.plus(*more).is_due());
    let due = due.map(|(tenant, _)| tenant.clone()).collect();
    mismatched_offsets.extend(plan.mismatched_offsets);
    Ok(Applied { mismatched_offsets, due })
}

/// Writes the rows, aggregates and totals of a plan. Returns what it appended to `fresh`.
pub(super) fn write<'a>(sql: &dyn Sql, plan: &Plan<'a>) -> Result<BTreeMap<&'a Tenant, Backlog>, StoreError> {
    events::insert(sql, &plan.insert, "")?;
    events::insert(sql, &plan.revive, REVIVE)?;
    let appended = rollup::append(sql, &plan.counted)?;
    tenants::add(sql, &plan.totals, &appended)?;
    Ok(appended)
}
