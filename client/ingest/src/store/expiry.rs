//! Moves events from `events` to `expired`, and back.
//!
//! Both moves run as [`TransactionKind::Exclusive`](super::database::TransactionKind::Exclusive), so a transaction that
//! looks for duplicates finds each event in exactly one of the tables.

use super::events::{self, BY_KEY, KEY, STUB, Stub};
use super::sql::{Sql, Value, collect, collect_each, values};
use super::{Batch, EventId, Expiry, Status, StoreError, Tenant, Write, sources};

/// Number of events that one step looks at.
const STEP: usize = 2_000;

/// Time and id of an event.
pub(super) type Key = (i64, EventId);

/// The values for `(time_ms, id) > ($n, $m)`; without a key, all rows match.
pub(super) fn after(key: Option<&Key>) -> Vec<Value<'_>> {
    key.map_or(values![i64::MIN, Value::Bytes(&[])], |(time_ms, id)| values![*time_ms, id])
}

/// Looks at the next events after `cursor`. Returns those that expire, and the cursor for the next step, if any.
pub(super) fn select(
    sql: &dyn Sql,
    expiry: &Expiry,
    cursor: Option<Key>,
) -> Result<(Vec<Key>, Option<Key>), StoreError> {
    let select = format!(
        "SELECT {STUB} FROM events WHERE tenant = $1 AND time_ms < $2 AND (time_ms, id) > ($3, $4) \
         ORDER BY time_ms, id LIMIT {STEP}"
    );
    let values = [values![&expiry.tenant, expiry.before_ms], after(cursor.as_ref())].concat();
    let rows = collect(sql, &select, &values, |row| Ok((Stub::read(row)?, row.id(2)?)))?;
    let sources = sources::all(sql)?;
    let expires = |stub: &Stub| {
        let archived = sources.get(&stub.source).and_then(|row| {
            Some(expiry.gap_ends.get(&row.source).copied().unwrap_or(0)..*expiry.archived.get(&row.source)?)
        });
        stub.status != Status::Failed
            && stub.received_ms < expiry.before_ms
            && archived.is_some_and(|archived| archived.contains(&stub.offset))
            && !expiry.except.iter().any(|range| range.contains(&stub.time_ms))
    };
    let next = rows.get(STEP - 1).map(|(stub, id)| (stub.time_ms, *id));
    Ok((rows.iter().filter(|(stub, _)| expires(stub)).map(|(stub, id)| (stub.time_ms, *id)).collect(), next))
}

/// Drops the details of events, unless another gateway already has.
pub(super) fn expire(sql: &dyn Sql, tenant: &Tenant, events: &[Key]) -> Result<(), StoreError> {
    let Some(newest_ms) = events.iter().map(|(time_ms, _)| *time_ms).max() else { return Ok(()) };
    let keys: Vec<_> = events.iter().map(|(time_ms, id)| values![tenant, *time_ms, id]).collect();
    let select = format!("SELECT {STUB} FROM events {BY_KEY}");
    let stubs = collect_each(sql, &select, &keys, |row| Ok((Stub::read(row)?, row.id(2)?)))?;
    let rows: Vec<_> = stubs.iter().map(|(stub, id)| stub.values(tenant, id)).collect();
    sql.insert(&format!("expired ({STUB})"), "", &rows)?;
    sql.delete("events", &KEY, &keys)?;
    sql.execute(
        "UPDATE tenants SET newest_expired_ms = $2 \
         WHERE tenant = $1 AND (newest_expired_ms IS NULL OR newest_expired_ms < $2)",
        &values![tenant, newest_ms],
    )
}

/// The steps in which batches are restored: each is the number of writes to skip.
pub(super) fn steps(batches: &[Batch]) -> std::iter::StepBy<std::ops::Range<usize>> {
    (0..batches.iter().map(|batch| batch.writes.len()).sum::<usize>()).step_by(STEP)
}

/// Whether a write has the details that the row of its event had. If the identity does not depend on the content, a
/// duplicate may have another client, metric or amount than the record that was counted.
fn has_details(write: &Write, stub: &Stub) -> bool {
    let was_counted =
        write.offset == stub.offset && (write.redriven || write.received_ms == stub.received_ms);
    stub.status == write.verdict.status() && (!write.undated || was_counted)
}

/// One of the [`steps`] of [`Store::restore`](super::Store::restore).
pub(super) fn restore(sql: &dyn Sql, batches: &[Batch], skip: usize) -> Result<u64, StoreError> {
    let writes = || batches.iter().flat_map(|batch| &batch.writes).skip(skip).take(STEP);
    let mut found = events::find(sql, writes().map(events::sought).collect(), &|_, _| true)?;
    let mut rows = Vec::new();
    for write in writes() {
        let key = (write.tenant.clone(), write.id);
        if found.get(&key).is_some_and(|row| row.event.expired && has_details(write, &row.stub)) {
            rows.extend(found.remove(&key).map(|row| (row.stub, write)));
        }
    }
    events::insert(sql, &rows, "")?;
    let keys: Vec<_> =
        rows.iter().map(|(stub, write)| values![&write.tenant, stub.time_ms, &write.id]).collect();
    sql.delete("expired", &KEY, &keys)?;
    Ok(rows.len() as u64)
}
