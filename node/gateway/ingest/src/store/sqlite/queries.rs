//! Queries: events, aggregates, offsets.

use super::super::bucket::Level;
use super::super::time_range::{Segment, split_time_range};
use super::*;
use rusqlite::types::Value;
use rusqlite::{params, params_from_iter};

/// Selects events. Time and id are read from `key`, a table that has them in the requested order.
fn select(key: &str) -> String {
    format!(
        "SELECT {key}.id, e.status, e.client, e.metric, e.amount, {key}.time_ms, e.received_ms, e.reason, e.attempts, \
         e.original, s.topic, s.partition, e.position FROM "
    )
}
const EVENTS: &str = "events e JOIN sources s USING (source)";
const JOINED: &str = "c JOIN events e ON e.time_ms = c.time_ms AND e.id = c.id JOIN sources s USING (source)";

/// A WHERE clause and its values.
#[derive(Default)]
struct Conditions {
    sql: String,
    values: Vec<Value>,
}

impl Conditions {
    fn add(&mut self, condition: &str, value: impl Into<Value>) {
        self.sql.push_str(if self.sql.is_empty() { " WHERE " } else { " AND " });
        self.sql.push_str(condition);
        self.values.push(value.into());
    }
}

pub(super) fn positions(connection: &Connection) -> Result<BTreeMap<Source, Position>, StoreError> {
    let mut select =
        connection.prepare_cached("SELECT topic_id, partition, next_offset, epoch FROM sources")?;
    select.query_and_then([], |row| rows::position(row))?.collect()
}

pub(super) fn totals(connection: &Connection) -> Result<Totals, StoreError> {
    let mut select =
        connection.prepare_cached("SELECT processed, rejected, failed, duplicates FROM totals")?;
    rows::totals(select.query([])?.next()?.ok_or(rusqlite::Error::QueryReturnedNoRows)?)
}

pub(super) fn get(
    connection: &Connection,
    events: &[EventLookup],
) -> Result<BTreeMap<EventId, StoredEvent>, StoreError> {
    let select = select("e") + EVENTS;
    let mut by_time = connection.prepare_cached(&format!("{select} WHERE e.time_ms = ? AND e.id = ?"))?;
    let mut refused = connection.prepare_cached(&format!("{select} WHERE e.id = ? AND e.status <> 0"))?;
    let mut undated = connection.prepare_cached(&format!(
        "{select} WHERE e.id = ?1 AND e.time_ms = (SELECT time_ms FROM undated WHERE id = ?1)"
    ))?;
    let mut found = BTreeMap::new();
    for EventLookup { id, time_ms, .. } in events {
        let mut rows = match time_ms {
            Some(time_ms) => by_time.query(params![time_ms, id.bytes().as_slice()])?,
            None => refused.query([id.bytes().as_slice()])?,
        };
        if let Some(row) = rows.next()? {
            found.insert(*id, rows::event(row)?);
        } else if time_ms.is_none()
            && let Some(row) = undated.query([id.bytes().as_slice()])?.next()?
        {
            found.insert(*id, rows::event(row)?);
        }
    }
    Ok(found)
}

pub(super) fn list(connection: &Connection, filter: &EventFilter) -> Result<Vec<StoredEvent>, StoreError> {
    let refused = filter.status.is_some_and(|status| status != Status::Processed);
    // Rejected and failed events have their own indexes.
    let listed = filter.client.is_some() && !refused;
    let key = if listed { "c" } else { "e" };
    let mut conditions = Conditions::default();
    if let Some(client) = &filter.client {
        conditions.add(&format!("{key}.client = ?"), client.clone());
    }
    match filter.status {
        // Nearly all events are processed, so skipping the others costs less than another index. The `+`
        // keeps SQLite from using one.
        Some(Status::Processed) => conditions.add("+e.status = ?", i64::from(Status::Processed.number())),
        // A literal instead of a placeholder, so that the planner can use the partial indexes.
        Some(status) => {
            conditions.add(&format!("e.status <> 0 AND e.status = {} AND ?", status.number()), 1);
        }
        None => {}
    }
    if let Some(from_ms) = filter.from_ms {
        conditions.add(&format!("{key}.time_ms >= ?"), from_ms);
    }
    if let Some(to_ms) = filter.to_ms {
        conditions.add(&format!("{key}.time_ms < ?"), to_ms);
    }
    let (select, filters) = (select(key), &conditions.sql);
    let sql = if listed {
        conditions.values.extend_from_within(..);
        // Both parts are sorted, so only as many rows are read as requested.
        format!(
            "{select}events_by_client {JOINED}{filters} UNION ALL {select}fresh {JOINED}{filters} AND c.listed = 1 \
             ORDER BY 6 DESC, 1 DESC LIMIT ? OFFSET ?"
        )
    } else {
        format!("{select}{EVENTS}{filters} ORDER BY e.time_ms DESC, e.id DESC LIMIT ? OFFSET ?")
    };
    conditions.values.extend([i64::from(filter.limit).into(), i64::from(filter.skip).into()]);
    let mut select = connection.prepare_cached(&sql)?;
    select.query_and_then(params_from_iter(conditions.values), |row| rows::event(row))?.collect()
}

pub(super) fn aggregate(
    connection: &mut Connection,
    query: &AggregateQuery,
) -> Result<BTreeMap<GroupKey, Bucket>, StoreError> {
    let mut groups: BTreeMap<GroupKey, Bucket> = BTreeMap::new();
    // All segments are read from one snapshot: no event may count in two of them, or in none.
    let snapshot = connection.transaction()?;
    let segments = split_time_range(query.from_ms, query.to_ms);
    // `sums` has the buckets of all clients together, which are few.
    let table = if query.by_client || query.client.is_some() { "buckets" } else { "sums" };
    let mut sources = Vec::with_capacity(segments.len() + 1);
    for Segment { level, time } in &segments {
        let (from, what, start) = match level {
            Some(level) => {
                (format!("{table} WHERE level = {}", level.number()), "count, sum, min, max", "start_ms")
            }
            None => ("events WHERE +status = 0".to_owned(), "1, amount, amount, amount", "time_ms"),
        };
        sources.push((from, what, start, time.clone()));
    }
    // Events that are not in the buckets yet. Segments with buckets are adjacent, so one range covers them.
    let mut bucketed = segments.iter().filter(|segment| segment.level.is_some());
    if let Some(first) = bucketed.next() {
        let time = match first.level {
            Some(Level::Forever) => i64::MIN..i64::MAX,
            _ => first.time.start..bucketed.next_back().unwrap_or(first).time.end,
        };
        let from = "fresh WHERE counted = 1".to_owned();
        sources.push((from, "1, amount, amount, amount", "time_ms", time));
    }
    for (from, what, start, time) in sources {
        let mut sql = format!("SELECT client, metric, {what} FROM {from} AND {start} >= ? AND {start} < ?");
        let mut values: Vec<Value> = vec![time.start.into(), time.end.into()];
        for (name, wanted) in [("client", &query.client), ("metric", &query.metric)] {
            if let Some(wanted) = wanted {
                sql.push_str(&format!(" AND {name} = ?"));
                values.push(wanted.clone().into());
            }
        }
        let mut select = snapshot.prepare_cached(&sql)?;
        let mut rows = select.query(params_from_iter(values))?;
        while let Some(row) = rows.next()? {
            let name = |wanted: bool, at| {
                if wanted { row.get::<_, String>(at).map(Some) } else { Ok(None) }
            };
            let key = (name(query.by_client, 0)?, name(query.by_metric, 1)?);
            groups.entry(key).or_default().merge(&rows::bucket(row, 2)?);
            if groups.len() > MAX_GROUPS {
                return Err(StoreError::TooManyGroups);
            }
        }
    }
    Ok(groups)
}
