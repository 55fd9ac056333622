//! The transaction that writes batches.
//!
//! Concurrent transactions lock rows in the same order of tables and keys: `sources`, `readings`, `undated`,
//! `events`, `tenants`, `arrivals`. If two insert the same event from different sources, the second fails on the primary
//! key, and its retry finds a duplicate.

use super::plan::{Plan, new_writes, plan};
use super::rollup::{self, Backlog};
use super::sql::Sql;
use super::{Batch, Source, StoreError, Tenant, events, input, removals, sources, tenants, uploads};
use std::collections::{BTreeMap, BTreeSet};

const REVIVE: &str = "ON CONFLICT (tenant, time_ms, id) DO UPDATE \
                      SET status = excluded.status, source = excluded.source, position = excluded.position, \
                      client = excluded.client, metric = excluded.metric, \
                      received_ms = excluded.received_ms, reason = NULL, attempts = NULL, original = NULL";

/// Result of a transaction.
pub(super) struct ApplyOutcome {
    /// See [`Store::apply`](super::Store::apply).
    pub(super) mismatched_offsets: Vec<(Source, i64)>,
    /// Tenants whose fresh events should now be merged.
    pub(super) due: Vec<Tenant>,
}

/// Writes the new events of the batches, their aggregates and the sources' next offsets.
pub(super) fn apply(
    sql: &dyn Sql,
    batches: &[Batch],
    cache: &removals::Cache,
) -> Result<ApplyOutcome, StoreError> {
    let mut mismatched_offsets = Vec::new();
    let kept = cache.without_removed(sql, batches, &mut mismatched_offsets)?;
    let locked = sources::lock(sql, batches)?;
    // The rules also decide whether a record is removed, because they give it its identity and its tenant.
    input::note(sql, batches, &locked)?;
    let batches = &*kept;
    let owners: BTreeSet<&Tenant> = new_writes(batches, &locked).map(|write| &write.tenant).collect();
    let states = tenants::states(sql, owners)?;

    let mut sought: Vec<_> = new_writes(batches, &locked).map(events::sought).collect();
    // A redrive does not tell whether its event is undated, and may have the time of a later arrival than the row.
    for redriven in new_writes(batches, &locked).filter(|write| write.redriven) {
        sought.push((&redriven.tenant, None, &redriven.id));
    }
    let rows =
        events::find(sql, sought, &|tenant, time_ms| state_of(&states, tenant).may_have_expired(time_ms))?;
    let origins = if rows.is_empty() { BTreeMap::new() } else { sources::all(sql)? };
    let known = rows.into_iter().map(|(key, row)| (key, row.stub)).collect();
    let plan = plan(batches, &locked, known, &origins);

    sources::advance(sql, batches, &locked)?;
    events::insert_undated(sql, &plan.insert, "")?;
    let sent_again = plan.revive.iter().filter(|(_, write)| !write.redriven);
    uploads::add(sql, plan.insert.iter().chain(sent_again))?;
    let appended = write(sql, &plan)?;

    let mut due = Vec::new();
    for (tenant, added) in appended {
        if state_of(&states, tenant).backlog.plus(added).is_due() {
            due.push(tenant.clone());
        }
    }
    mismatched_offsets.extend(plan.mismatched_offsets);
    Ok(ApplyOutcome { mismatched_offsets, due })
}

/// Returns the state of a tenant's tables, which is the default for a new tenant.
fn state_of(states: &BTreeMap<Tenant, tenants::State>, tenant: &Tenant) -> tenants::State {
    states.get(tenant).copied().unwrap_or_default()
}

/// Writes the rows, aggregates and totals of a plan. Returns what it appended to `fresh`.
pub(super) fn write<'a>(sql: &dyn Sql, plan: &Plan<'a>) -> Result<BTreeMap<&'a Tenant, Backlog>, StoreError> {
    events::insert(sql, &plan.insert, "")?;
    events::insert(sql, &plan.revive, REVIVE)?;
    let appended = rollup::append(sql, &plan.counted)?;
    tenants::add(sql, &plan.totals, &appended)?;
    Ok(appended)
}
