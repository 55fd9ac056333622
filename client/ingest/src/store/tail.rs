//! Drops the events of the newest records of a source. See [`Store::drop_tail`](super::Store::drop_tail).
//!
//! No index finds events by their offsets, so all rows are read, a page at a time. Writers wait only while events
//! are taken out.

use super::database::{Database, TransactionKind};
use super::events::{self, EventRow, STUB, Stub};
use super::expiry::{Key, after};
use super::sql::{Sql, collect, values};
use super::time_range::Level;
use super::{Source, Status, StoreError, Tenant, removals, sources};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// Number of rows in a page.
const PAGE: usize = 2_000;

/// The events of the tail in one page.
#[derive(Default)]
struct Page {
    keys: BTreeMap<Tenant, Vec<Key>>,
    /// The last row, unless the table ends with this page.
    last: Option<(Tenant, Key)>,
}

#[derive(Clone, Copy)]
struct Tail {
    /// Number of the source.
    source: i64,
    start: i64,
    end: i64,
}

/// Returns the number of events that remain.
pub(super) async fn drop_events(
    database: &impl Database,
    source: Source,
    offsets: Range<i64>,
) -> Result<usize, StoreError> {
    let known = database.run(TransactionKind::Lookup, sources::all).await?;
    let Some(row) = known.into_values().find(|row| row.source == source) else { return Ok(0) };
    let tail = Tail { source: row.number, start: offsets.start, end: offsets.end };
    let mut remaining = 0;
    // Events expire meanwhile, so `expired` comes last.
    for table in ["events", "expired"] {
        let mut cursor = None;
        loop {
            let page = database.run(TransactionKind::Query, move |sql| tail.page(sql, table, cursor)).await?;
            for (tenant, keys) in page.keys {
                remaining += loop {
                    let tenant = tenant.clone();
                    let keys = keys.clone();
                    let step =
                        database.run(TransactionKind::Exclusive, move |sql| tail.step(sql, &tenant, &keys));
                    if let Some(kept) = step.await? {
                        break kept;
                    }
                };
            }
            cursor = page.last;
            if cursor.is_none() {
                break;
            }
        }
    }
    Ok(remaining)
}

impl Tail {
    fn has(self, stub: &Stub) -> bool {
        stub.source == self.source && (self.start..self.end).contains(&stub.offset)
    }

    fn page(self, sql: &dyn Sql, table: &str, cursor: Option<(Tenant, Key)>) -> Result<Page, StoreError> {
        let select = format!(
            "SELECT {STUB} FROM {table} WHERE (tenant, time_ms, id) > ($1, $2, $3) \
             ORDER BY tenant, time_ms, id LIMIT {PAGE}"
        );
        let values = match &cursor {
            Some((tenant, key)) => [values![tenant], after(Some(key))].concat(),
            None => [values![""], after(None)].concat(),
        };
        let rows = collect(sql, &select, &values, |row| Ok((row.tenant(0)?, Stub::read(row)?, row.id(2)?)))?;
        let last = rows.get(PAGE - 1).map(|(tenant, stub, id)| (tenant.clone(), (stub.time_ms, *id)));
        let mut page = Page { last, ..Page::default() };
        for (tenant, stub, id) in rows.into_iter().filter(|(_, stub, _)| self.has(stub)) {
            page.keys.entry(tenant).or_default().push((stub.time_ms, id));
        }
        Ok(page)
    }

    /// Takes some of the events out. Returns the number of those that must stay, or `None` to be called again.
    fn step(self, sql: &dyn Sql, tenant: &Tenant, keys: &[Key]) -> Result<Option<usize>, StoreError> {
        // Another gateway may have read the records that replace the tail.
        if sources::all(sql)?.get(&self.source).is_none_or(|row| row.position.next != self.end) {
            return Ok(Some(keys.len()));
        }
        sql.lock_rollups(tenant, true)?;
        let sought = keys.iter().map(|(time_ms, id)| (tenant, Some(*time_ms), id)).collect();
        let mut found: Vec<EventRow> = events::find(sql, sought, &|_, _| true)?.into_values().collect();
        found.retain(|row| self.has(&row.stub));
        let all = found.len();
        let expired: BTreeSet<i64> =
            removals::expired_minutes(sql, tenant, found.iter().map(|row| row.stub.time_ms))?;
        found.retain(|row| {
            row.stub.status != Status::Processed
                || !expired.contains(&Level::Minute.start_of(row.stub.time_ms))
        });
        Ok(match removals::take_out(sql, tenant, &found)? {
            Some(taken) => (taken == found.len()).then_some(all - taken),
            None => Some(all),
        })
    }
}
