//! The tables `events`, `expired` and `undated`: rows of single events, and how they are found.

use super::sql::{Row, Sql, Value, collect, collect_each, unexpected, values};
use super::{EventFilter, EventId, EventLookup, Status, StoreError, StoredEvent, Tenant, Write, sources};
use std::collections::BTreeMap;

/// Columns that `events` and `expired` have in common.
pub(super) const STUB: &str = "tenant, time_ms, id, status, received_ms, source, position";
/// The other columns of `events`, for reading.
pub(super) const DETAILS: &str = "client, metric, CAST(amount AS text), reason, attempts, original";
pub(super) const KEY: [&str; 3] = ["tenant", "time_ms", "id"];
pub(super) const BY_KEY: &str = "WHERE tenant = $1 AND time_ms = $2 AND id = $3";

/// The fields of an event that the store keeps for ever, besides its tenant and id.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stub {
    pub(super) time_ms: i64,
    pub(super) status: Status,
    pub(super) received_ms: i64,
    /// Number of the source of its first record, or of the redrive that counted it, and the offset there.
    pub(super) source: i64,
    pub(super) offset: i64,
}

impl Stub {
    /// The stub of a new event.
    pub(super) fn of(write: &Write, source: i64) -> Self {
        let time_ms = write.time_ms();
        let status = write.verdict.status();
        Stub { time_ms, status, received_ms: write.received_ms, source, offset: write.offset }
    }

    /// Reads a row that begins with [`STUB`].
    pub(super) fn read(row: &dyn Row) -> Result<Self, StoreError> {
        Ok(Stub {
            time_ms: row.int(1)?,
            status: Status::from_number(row.int(3)?)?,
            received_ms: row.int(4)?,
            source: row.int(5)?,
            offset: row.int(6)?,
        })
    }

    /// The values of [`STUB`].
    pub(super) fn values<'a>(&self, tenant: &'a Tenant, id: &'a EventId) -> Vec<Value<'a>> {
        values![tenant, self.time_ms, id, self.status.number(), self.received_ms, self.source, self.offset]
    }
}

/// A row of `events` or `expired`.
pub(super) struct EventRow {
    pub(super) stub: Stub,
    /// The event, without its topic and partition.
    pub(super) event: StoredEvent,
}

impl EventRow {
    /// Reads [`STUB`] and, unless the event has expired, [`DETAILS`].
    pub(super) fn read(row: &dyn Row, expired: bool) -> Result<Self, StoreError> {
        let stub = Stub::read(row)?;
        let text = |at| match expired {
            true => Ok(None),
            false => row.optional_text(at).map(|text| text.map(str::to_owned)),
        };
        let (amount, attempts) = if expired { (None, None) } else { (row.amount(9)?, row.optional_int(11)?) };
        let event = StoredEvent {
            id: row.id(2)?,
            tenant: row.tenant(0)?,
            status: stub.status,
            expired,
            client: text(7)?,
            metric: text(8)?,
            amount,
            time_ms: stub.time_ms,
            received_ms: stub.received_ms,
            reason: text(10)?,
            attempts: attempts.map(|attempts| u32::try_from(attempts).unwrap_or(0)),
            original: text(12)?,
            topic: String::new(),
            partition: 0,
            offset: stub.offset,
        };
        Ok(EventRow { stub, event })
    }
}

/// Tenant and id of an event, with its time if the identity tells it.
pub(super) type EventKey<'a> = (&'a Tenant, Option<i64>, &'a EventId);

/// The key under which the event of a write is found.
pub(super) fn sought(write: &Write) -> EventKey<'_> {
    (&write.tenant, write.is_dated().then(|| write.time_ms()), &write.id)
}

/// Finds the rows of events. `may_have_expired` tells by tenant and time whether to look in `expired` as well.
pub(super) fn find(
    sql: &dyn Sql,
    mut sought: Vec<EventKey<'_>>,
    may_have_expired: &dyn Fn(&Tenant, i64) -> bool,
) -> Result<BTreeMap<(Tenant, EventId), EventRow>, StoreError> {
    // In storage order.
    sought.sort_unstable();
    let undated = sought.iter().filter(|(_, time_ms, _)| time_ms.is_none());
    let undated: Vec<_> = undated.map(|(tenant, _, id)| values![*tenant, *id]).collect();
    let select = "SELECT tenant, time_ms, id FROM undated WHERE tenant = $1 AND id = $2";
    let undated = collect_each(sql, select, &undated, |row| Ok((row.tenant(0)?, row.int(1)?, row.id(2)?)))?;
    let dated = sought.iter().filter_map(|(tenant, time_ms, id)| Some((*tenant, (*time_ms)?, *id)));
    let mut keys: Vec<_> =
        dated.chain(undated.iter().map(|(tenant, time_ms, id)| (tenant, *time_ms, id))).collect();
    let mut found = BTreeMap::new();
    for (expired, select) in [
        (false, format!("SELECT {STUB}, {DETAILS} FROM events {BY_KEY}")),
        (true, format!("SELECT {STUB} FROM expired {BY_KEY}")),
    ] {
        keys.retain(|(tenant, time_ms, id)| {
            !expired
                || (may_have_expired(tenant, *time_ms) && !found.contains_key(&((*tenant).clone(), **id)))
        });
        let keys: Vec<_> = keys.iter().map(|(tenant, time_ms, id)| values![*tenant, *time_ms, *id]).collect();
        let rows = collect_each(sql, &select, &keys, |row| EventRow::read(row, expired))?;
        found.extend(rows.into_iter().map(|row| ((row.event.tenant.clone(), row.event.id), row)));
    }
    Ok(found)
}

/// Inserts rows into `events`: each is a stub with the details of a write.
pub(super) fn insert(sql: &dyn Sql, rows: &[(Stub, &Write)], on_conflict: &str) -> Result<(), StoreError> {
    let mut sorted: Vec<&(Stub, &Write)> = rows.iter().collect();
    // In storage order, which is also the order in which concurrent transactions wait for each other.
    sorted.sort_unstable_by_key(|&&(stub, write)| (&write.tenant, stub.time_ms, &write.id));
    let rows = sorted.into_iter().map(|(stub, write)| {
        let event = write.verdict.event();
        let mut row = stub.values(&write.tenant, &write.id);
        row.extend([
            Value::Text(write.verdict.client()),
            Value::Text(event.map(|event| event.metric.as_str())),
            Value::Decimal(event.map(|event| event.amount.to_string())),
            Value::Text(write.verdict.reason()),
            Value::Int(write.verdict.attempts().map(i64::from)),
            Value::Text(write.kept_original()),
        ]);
        row
    });
    let into = format!("events ({STUB}, client, metric, amount, reason, attempts, original)");
    sql.insert(&into, on_conflict, &rows.collect::<Vec<_>>())
}

/// Records the times of those new rows whose identity does not tell them.
pub(super) fn insert_undated(
    sql: &dyn Sql,
    rows: &[(Stub, &Write)],
    on_conflict: &str,
) -> Result<(), StoreError> {
    let undated = rows.iter().filter(|(_, write)| !write.is_dated());
    let mut undated: Vec<_> = undated.map(|(stub, write)| (&write.tenant, &write.id, stub.time_ms)).collect();
    undated.sort_unstable();
    let rows: Vec<_> =
        undated.into_iter().map(|(tenant, id, time_ms)| values![tenant, id, time_ms]).collect();
    sql.insert("undated (tenant, id, time_ms)", on_conflict, &rows)
}

/// Adds topic and partition.
fn with_sources(sql: &dyn Sql, found: Vec<EventRow>) -> Result<Vec<StoredEvent>, StoreError> {
    let sources = if found.is_empty() { BTreeMap::new() } else { sources::all(sql)? };
    let complete = |EventRow { stub, event }| {
        let row = sources.get(&stub.source).ok_or_else(|| unexpected("an event without a source"))?;
        Ok(StoredEvent { topic: row.topic.clone(), partition: row.source.partition, ..event })
    };
    found.into_iter().map(complete).collect()
}

/// See [`Store::get`](super::Store::get).
pub(super) fn get(
    sql: &dyn Sql,
    lookups: &[EventLookup],
) -> Result<BTreeMap<EventId, StoredEvent>, StoreError> {
    let sought = lookups.iter().map(|lookup| (&lookup.tenant, lookup.time_ms, &lookup.id)).collect();
    let found = find(sql, sought, &|_, _| true)?.into_values().collect();
    Ok(with_sources(sql, found)?.into_iter().map(|event| (event.id, event)).collect())
}

/// See [`Store::list`](super::Store::list).
pub(super) fn list(sql: &dyn Sql, filter: &EventFilter) -> Result<Vec<StoredEvent>, StoreError> {
    // One upper bound for the index: no key of a time is below that time with an empty id.
    let end = (filter.to_ms.unwrap_or(i64::MAX), &[][..]);
    let end = filter.before.as_ref().map_or(end, |(time_ms, id)| end.min((*time_ms, &id.bytes()[..])));
    let from_ms = filter.from_ms.unwrap_or(i64::MIN);
    let limit = filter.limit;
    let skip = filter.skip;
    let mut values =
        values![&filter.tenant, from_ms, end.0, Value::Bytes(end.1), i64::from(limit), i64::from(skip)];
    let mut conditions = "tenant = $1 AND time_ms >= $2 AND (time_ms, id) < ($3, $4)".to_owned();
    if let Some(client) = &filter.client {
        conditions.push_str(" AND client = $7");
        values.push(client.as_str().into());
    }
    if let Some(metric) = &filter.metric {
        values.push(metric.as_str().into());
        conditions += &format!(" AND metric = ${}", values.len());
    }
    // Literals, so that the planner can use the partial indexes. Nearly all events are processed, so skipping the
    // others costs less than another index.
    let refused = filter.status.is_some_and(|status| status != Status::Processed);
    if let Some(status) = filter.status {
        conditions +=
            &format!(" AND status = {}{}", status.number(), if refused { " AND status <> 0" } else { "" });
    }
    let index = match (filter.client.is_some(), refused) {
        (true, true) => sql.indexed_by("refused_by_client"),
        (true, false) => sql.indexed_by("events_by_client"),
        (false, true) => sql.indexed_by("refused_by_time"),
        (false, false) => String::new(),
    };
    let select = format!(
        "SELECT {STUB}, {DETAILS} FROM events {index} WHERE {conditions} \
         ORDER BY time_ms DESC, id DESC LIMIT $5 OFFSET $6"
    );
    with_sources(sql, collect(sql, &select, &values, |row| EventRow::read(row, false))?)
}
