//! The table `removals`, and the steps that carry a [`Removal`] out.
//!
//! Every write skips the records that a row of this table covers, so gateways that share a store need not learn of a
//! removal at the same time. Steps run as [`TransactionKind::Exclusive`](super::database::TransactionKind::Exclusive).
//!
//! Records after the cut may have been erased with the others, or taken for duplicates of removed events. So the last
//! step moves the sources back to the cut.

use super::events::{self, BY_KEY, KEY, STUB, Stub};
use super::sql::{Sql, Value, collect, collect_each, unexpected, values};
use super::tenants::Change;
use super::time_range::Level;
use super::*;
use crate::removal::{RecordPosition, Removals};
use parking_lot::Mutex;
use std::borrow::Cow;

/// Number of rows that one step of an erasure deletes, and that one query of a selection reads.
const STEP: u32 = 2_000;

/// Values of the column `phase`, which only grows. In this one, single events are taken out.
const TAKING_BACK: i64 = 1;
/// All rows of the tenant are deleted, and its new events wait.
const ERASING: i64 = 2;
const FINISHED: i64 = 3;

/// The table, as one gateway has last read it.
#[derive(Debug, Default)]
pub(super) struct Cache(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    /// Sum of the phases, which tells whether the table has changed within one generation.
    phases: i64,
    /// See [`Input::generation`].
    generation: i64,
    removals: Removals,
    erasing: BTreeSet<Tenant>,
}

impl Table {
    fn refresh(&mut self, sql: &dyn Sql) -> Result<(), StoreError> {
        let select = "SELECT CAST(coalesce(sum(phase), 0) AS bigint), \
                      (SELECT coalesce(max(checks), 0) FROM totals) FROM removals";
        let (phases, generation) =
            collect(sql, select, &[], |row| Ok((row.int(0)?, row.int(1)?)))?.pop().unwrap_or_default();
        if phases == self.phases && generation == self.generation {
            return Ok(());
        }
        let known: BTreeMap<&str, _> = self.removals.all().map(|removal| (&*removal.id, removal)).collect();
        let mut table = Table { generation, ..Table::default() };
        let select = "SELECT id, phase FROM removals";
        for (id, phase) in collect(sql, select, &[], |row| Ok((row.text(0)?.to_owned(), row.int(1)?)))? {
            let removal = known.get(&*id).map_or_else(|| load(sql, &id), |known| Ok(Arc::clone(known)))?;
            table.phases += phase;
            table.erasing.extend((phase == ERASING).then(|| removal.tenant.clone()));
            table.removals.add(removal);
        }
        *self = table;
        Ok(())
    }
}

fn load(sql: &dyn Sql, id: &str) -> Result<Arc<Removal>, StoreError> {
    let select = "SELECT removal FROM removals WHERE id = $1";
    let mut found = collect(sql, select, &values![id], |row| Ok(serde_json::from_slice(row.bytes(0)?).ok()))?;
    // An outage, because the events that wait are not the cause.
    found
        .pop()
        .flatten()
        .map(Arc::new)
        .ok_or_else(|| StoreError::OutOfOrder(unexpected("a removal").to_string()))
}

impl Cache {
    /// The batches without their removed records, which are added to `skipped`.
    pub(super) fn without_removed<'a>(
        &self,
        sql: &dyn Sql,
        batches: &'a [Batch],
        skipped: &mut Vec<(Source, i64)>,
    ) -> Result<Cow<'a, [Batch]>, StoreError> {
        let mut table = self.0.lock();
        table.refresh(sql)?;
        let mut kept = Cow::Borrowed(batches);
        for (at, batch) in batches.iter().enumerate() {
            let is_removed = |write: &Write| table.removals.cover_write(&batch.topic, batch.source, write);
            let before = skipped.len();
            skipped.extend(
                batch
                    .writes
                    .iter()
                    .filter(|write| is_removed(write))
                    .map(|write| (batch.source, write.offset)),
            );
            if skipped.len() > before {
                kept.to_mut()[at].writes.retain(|write| !is_removed(write));
            }
            if let Some(write) = kept[at].writes.iter().find(|write| table.erasing.contains(&write.tenant)) {
                return Err(StoreError::OutOfOrder(format!("the tenant '{}' is being erased", write.tenant)));
            }
        }
        Ok(kept)
    }
}

/// See [`Store::finished_removals`].
pub(super) fn finished(sql: &dyn Sql) -> Result<BTreeSet<String>, StoreError> {
    let select = "SELECT id FROM removals WHERE phase = $1";
    Ok(collect(sql, select, &values![FINISHED], |row| Ok(row.text(0)?.to_owned()))?.into_iter().collect())
}

/// See [`Store::remove`].
pub(super) fn step(sql: &dyn Sql, removal: &Removal) -> Result<bool, StoreError> {
    let id = removal.id.as_str();
    let tenant = &removal.tenant;
    let phase =
        collect(sql, "SELECT phase FROM removals WHERE id = $1", &values![id], |row| row.int(0))?.pop();
    if phase.is_none() {
        let json = serde_json::to_vec(removal).expect("all keys are strings");
        sql.insert("removals (id, phase, removal)", "", &[values![id, TAKING_BACK, Value::Bytes(&json)]])?;
    }
    sql.lock_rollups(tenant, true)?;
    let next = match (phase, &removal.events) {
        (Some(FINISHED), _) => return Ok(false),
        (Some(ERASING), _) | (_, None) => erase(sql, tenant)?,
        (_, Some(events)) => take_back(sql, removal, events)?,
    };
    if next == FINISHED {
        let is_rebuilt = phase == Some(ERASING) && !removal.is_erasure();
        for row in sources::all(sql)?.into_values() {
            let offset = if is_rebuilt { 0 } else { removal.cut.first_after(&row.topic, row.source) };
            sources::rewind(sql, row.source, offset)?;
        }
    }
    sql.execute("UPDATE removals SET phase = $2 WHERE id = $1 AND phase <> $2", &values![id, next])?;
    Ok(next != FINISHED)
}

/// Deletes some rows of a tenant, and returns the next phase.
fn erase(sql: &dyn Sql, tenant: &Tenant) -> Result<i64, StoreError> {
    const ROLLUP: &str = "client, tenant, level, start_ms, part";
    // Without fresh events, no merge adds rows behind the later steps.
    for (table, key, condition) in [
        ("fresh", "number", ""),
        ("events", "tenant, time_ms, id", ""),
        ("expired", "tenant, time_ms, id", ""),
        ("undated", "tenant, id", ""),
        ("uploads", "number", ""),
        ("rollups", ROLLUP, "AND client + 0 > 0"),
        ("rollups", ROLLUP, "AND client IN (-1, 0)"),
        ("names", "name, kind, tenant", ""),
        ("arrivals", "minute_ms, tenant", ""),
        ("tenants", "tenant", ""),
    ] {
        let some = format!("SELECT {key} FROM {table} WHERE tenant = $1 {condition} LIMIT {STEP}");
        let delete = format!("DELETE FROM {table} WHERE ({key}) IN ({some}) RETURNING 1");
        if collect(sql, &delete, &values![tenant], |_| Ok(()))?.len() == STEP as usize {
            return Ok(ERASING);
        }
    }
    Ok(FINISHED)
}

/// Takes the events of some minutes out, and returns the next phase.
fn take_back(sql: &dyn Sql, removal: &Removal, events: &BTreeMap<EventId, i64>) -> Result<i64, StoreError> {
    let tenant = &removal.tenant;
    let sources = sources::all(sql)?;
    // Another store may have an undated event under another time.
    let sought = events.iter().flat_map(|(id, time_ms)| [(tenant, Some(*time_ms), id), (tenant, None, id)]);
    let mut found: Vec<_> = events::find(sql, sought.collect(), &|_, _| true)?.into_values().collect();
    found.retain(|row| {
        let Stub { source, offset, received_ms: timestamp_ms, .. } = row.stub;
        sources.get(&source).is_some_and(|of| {
            removal.cut.covers(RecordPosition { topic: &of.topic, source: of.source, offset, timestamp_ms })
        })
    });
    let Some(taken) = take_out(sql, tenant, &found)? else {
        tracing::warn!(%tenant, "the store cannot count a minute again; reading all events of the tenant again");
        return Ok(ERASING);
    };
    Ok(if taken < found.len() { TAKING_BACK } else { FINISHED })
}

/// Takes the events of some minutes out of all tables, and returns their number; `None` if a minute cannot be counted
/// again. The caller holds the tenant's lock.
pub(super) fn take_out(
    sql: &dyn Sql,
    tenant: &Tenant,
    found: &[events::EventRow],
) -> Result<Option<usize>, StoreError> {
    let counted: Vec<&StoredEvent> =
        found.iter().map(|row| &row.event).filter(|event| event.status == Status::Processed).collect();
    let subtracted = match expired_minutes(sql, tenant, counted.iter().map(|event| event.time_ms))?.first() {
        Some(_) => None,
        None => rollup::subtract(sql, tenant, counted)?,
    };
    let Some(subtracted) = subtracted else {
        return Ok(None);
    };
    let rows = found.iter().map(|row| (row.stub, row.event.id));
    let rows: Vec<_> =
        rows.filter(|(stub, id)| stub.status != Status::Processed || subtracted.contains(id)).collect();
    let keys: Vec<_> = rows.iter().map(|(stub, id)| values![tenant, stub.time_ms, id]).collect();
    for table in ["events", "expired", "undated"] {
        sql.delete(table, &KEY, &keys)?;
    }
    uploads::forget(sql, tenant, &rows)?;
    let mut changes: BTreeMap<_, Change> = BTreeMap::new();
    for (stub, _) in &rows {
        changes.entry((tenant, Level::Minute.start_of(stub.received_ms))).or_default()
            [stub.status as usize] -= 1;
    }
    tenants::add(sql, &changes, &BTreeMap::new())?;
    Ok(Some(rows.len()))
}

/// The minutes of these times in which a processed event has expired. Their minimum and maximum cannot be found again.
pub(super) fn expired_minutes(
    sql: &dyn Sql,
    tenant: &Tenant,
    times_ms: impl Iterator<Item = i64>,
) -> Result<BTreeSet<i64>, StoreError> {
    let state = tenants::state(sql, tenant)?;
    let minutes: BTreeSet<i64> = times_ms.map(|time_ms| Level::Minute.start_of(time_ms)).collect();
    let minutes = minutes.into_iter().filter(|minute_ms| state.may_have_expired(*minute_ms));
    let keys: Vec<_> = minutes
        .map(|start| values![tenant, start, start.saturating_add(Level::Minute.length_ms())])
        .collect();
    let select = "SELECT time_ms FROM expired \
                  WHERE tenant = $1 AND time_ms >= $2 AND time_ms < $3 AND status = 0 LIMIT 1";
    Ok(collect_each(sql, select, &keys, |row| row.int(0))?
        .into_iter()
        .map(|time_ms| Level::Minute.start_of(time_ms))
        .collect())
}

/// See [`Store::select`].
pub(super) fn select(sql: &dyn Sql, selection: Selection) -> Result<Vec<SelectedEvent>, StoreError> {
    let Selection { upload, filter } = selection;
    let tenant = &filter.tenant;
    let mut selected = Vec::new();
    let mut counted_ms = Vec::new();
    let mut add = |id, time_ms, status, amount: Option<Amount>| {
        let counts = status == Status::Processed;
        counted_ms.extend(counts.then_some(time_ms));
        selected.push(SelectedEvent { id, time_ms, amount: amount.filter(|_| counts) });
    };
    if let Some(upload) = upload {
        let keys = BTreeSet::from_iter(uploads::keys(sql, tenant, &upload, filter.limit as usize)?);
        let keys: Vec<_> = keys.iter().map(|(time_ms, id)| values![tenant, *time_ms, id]).collect();
        for (table, amount) in [("events", "amount"), ("expired", "NULL")] {
            let select = format!("SELECT {STUB}, CAST({amount} AS text) FROM {table} {BY_KEY}");
            sql.query_each(&select, &keys, &mut |row| {
                let stub = Stub::read(row)?;
                add(row.id(2)?, stub.time_ms, stub.status, row.amount(7)?);
                Ok(())
            })?;
        }
    } else {
        // An expired event of the period may be one that is meant.
        let select = "SELECT time_ms FROM expired \
                      WHERE tenant = $1 AND time_ms >= $2 AND time_ms < $3 AND status = 0 LIMIT 1";
        let period = values![tenant, filter.from_ms.unwrap_or(i64::MIN), filter.to_ms.unwrap_or(i64::MAX)];
        if let Some(time_ms) = collect(sql, select, &period, |row| row.int(0))?.pop() {
            return Err(StoreError::Expired { minute_ms: Level::Minute.start_of(time_ms) });
        }
        let mut left = filter.limit;
        let mut before = None;
        while left > 0 {
            let page = events::list(sql, &EventFilter { limit: left.min(STEP), before, ..filter.clone() })?;
            let Some(last) = page.last() else { break };
            (left, before) = (left - page.len() as u32, Some((last.time_ms, last.id)));
            page.into_iter().for_each(|event| add(event.id, event.time_ms, event.status, event.amount));
        }
    }
    match expired_minutes(sql, tenant, counted_ms.into_iter())?.pop_first() {
        Some(minute_ms) => Err(StoreError::Expired { minute_ms }),
        None => Ok(selected),
    }
}
