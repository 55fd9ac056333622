//! The tables `tenants` and `arrivals`: totals, and the state of each tenant's other tables.

use super::rollup::Backlog;
use super::sql::{Row, Sql, Value, collect, collect_each, values};
use super::time_range::Level;
use super::{StoreError, Tenant, Totals};
use std::collections::BTreeMap;
use std::ops::Range;

/// Changes of the numbers of processed, rejected, failed and duplicate events. The first three are indexed by
/// [`Status`](super::Status).
pub(super) type Change = [i64; 4];

/// Index of the duplicates in a [`Change`].
pub(super) const DUPLICATES: usize = 3;

const SUMS: &str = "CAST(sum(processed) AS bigint), CAST(sum(rejected) AS bigint), CAST(sum(failed) AS bigint), \
                    CAST(sum(duplicates) AS bigint)";

/// The state of a tenant's tables.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct State {
    pub(super) backlog: Backlog,
    /// Highest numbers in `names`.
    pub(super) clients: i64,
    pub(super) metrics: i64,
    /// No event with a later time has ever expired.
    pub(super) newest_expired_ms: Option<i64>,
}

impl State {
    /// Whether an event of this time or a later one may have expired.
    pub(super) fn may_have_expired(&self, time_ms: i64) -> bool {
        self.newest_expired_ms.is_some_and(|newest| time_ms <= newest)
    }
}

/// The states of tenants. Those without events are missing.
pub(super) fn states<'a>(
    sql: &dyn Sql,
    tenants: impl IntoIterator<Item = &'a Tenant>,
) -> Result<BTreeMap<Tenant, State>, StoreError> {
    let keys: Vec<_> = tenants.into_iter().map(|tenant| values![tenant]).collect();
    let select = "SELECT tenant, fresh_rows, fresh_events, clients, metrics, newest_expired_ms FROM tenants WHERE tenant = $1";
    let found = collect_each(sql, select, &keys, |row| {
        let backlog = Backlog { rows: row.int(1)?, events: row.int(2)? };
        let clients = row.int(3)?;
        let metrics = row.int(4)?;
        Ok((row.tenant(0)?, State { backlog, clients, metrics, newest_expired_ms: row.optional_int(5)? }))
    })?;
    Ok(found.into_iter().collect())
}

pub(super) fn state(sql: &dyn Sql, tenant: &Tenant) -> Result<State, StoreError> {
    Ok(states(sql, [tenant])?.remove(tenant).unwrap_or_default())
}

/// Adds changes, given by tenant and minute of arrival, and the rows that were appended to `fresh`. Every writer
/// needs these rows, so a transaction locks them last, in the order of their keys.
pub(super) fn add(
    sql: &dyn Sql,
    changes: &BTreeMap<(&Tenant, i64), Change>,
    appended: &BTreeMap<&Tenant, Backlog>,
) -> Result<(), StoreError> {
    let add = |table: &str, key: &str, more: &[&str], rows: Vec<Vec<Value<'_>>>| {
        let columns = [&["processed", "rejected", "failed", "duplicates"][..], more].concat();
        let sums: Vec<_> =
            columns.iter().map(|name| format!("{name} = {table}.{name} + excluded.{name}")).collect();
        let on_conflict = format!("ON CONFLICT ({key}) DO UPDATE SET {}", sums.join(", "));
        sql.insert(&format!("{table} ({key}, {})", columns.join(", ")), &on_conflict, &rows)
    };
    let mut totals: BTreeMap<&Tenant, Change> = BTreeMap::new();
    for ((tenant, _), change) in changes {
        totals.entry(*tenant).or_default().iter_mut().zip(change).for_each(|(total, more)| *total += more);
    }
    let rows = totals.into_iter().map(|(tenant, [a, b, c, d])| {
        let fresh = appended.get(tenant).copied().unwrap_or_default();
        values![tenant, a, b, c, d, fresh.rows, fresh.events]
    });
    add("tenants", "tenant", &["fresh_rows", "fresh_events"], rows.collect())?;
    let rows =
        changes.iter().map(|(&(tenant, minute_ms), &[a, b, c, d])| values![minute_ms, tenant, a, b, c, d]);
    add("arrivals", "minute_ms, tenant", &[], rows.collect())
}

fn read_totals(row: &dyn Row) -> Result<Totals, StoreError> {
    let count = |at| row.optional_int(at).map(|count| count.unwrap_or(0).max(0) as u64);
    Ok(Totals { processed: count(0)?, rejected: count(1)?, failed: count(2)?, duplicates: count(3)? })
}

/// See [`Store::totals`](super::Store::totals).
pub(super) fn totals(sql: &dyn Sql) -> Result<Totals, StoreError> {
    Ok(collect(sql, &format!("SELECT {SUMS} FROM tenants"), &[], read_totals)?.pop().unwrap_or_default())
}

/// See [`Store::tenant_totals`](super::Store::tenant_totals).
pub(super) fn totals_by_tenant(
    sql: &dyn Sql,
    arrival_ms: Option<Range<i64>>,
) -> Result<BTreeMap<Tenant, Totals>, StoreError> {
    let (from, values) = match arrival_ms {
        None => ("tenants", Vec::new()),
        Some(range) if range.is_empty() => return Ok(BTreeMap::new()),
        Some(range) => (
            "arrivals WHERE minute_ms >= $1 AND minute_ms < $2",
            values![Level::Minute.start_of(range.start), range.end],
        ),
    };
    let select = format!("SELECT {SUMS}, tenant FROM {from} GROUP BY tenant");
    Ok(collect(sql, &select, &values, |row| Ok((row.tenant(4)?, read_totals(row)?)))?.into_iter().collect())
}
