//! The table `readings`: the rules with which the store has read the records of other programs. And the transaction
//! that empties a store which was built with other rules.
//!
//! Invariant: a record's reading is written in the transaction that moves the offset past it. Records that a gateway
//! has normalised need no rules, and have no reading. Neither have those that an older release has read, or a
//! PostgreSQL role that may not create the table or write to it.

use super::database::{Database, TransactionKind};
use super::events::{STUB, Stub};
use super::expiry::{Key, after};
use super::sql::{Row, Sql, Value, collect, unexpected, values};
use super::{Batch, Source, StoreError, Tenant, removals, sources};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Number of rows that one transaction of a search reads.
const PAGE: usize = 10_000;

const READINGS: &str = "readings";

/// All tables but `totals` and [`READINGS`], in the order in which writers use them.
const TABLES: [&str; 11] = [
    "removals", "sources", "undated", "events", "expired", "uploads", "fresh", "rollups", "names", "tenants",
    "arrivals",
];

const COLUMNS: &str = "source, revision, digest, first_offset, first_ms, last_offset, newest_ms";

const EXTEND: &str = "ON CONFLICT (source, revision, digest) DO UPDATE SET \
    first_ms = CASE WHEN excluded.first_offset < readings.first_offset \
        THEN excluded.first_ms ELSE readings.first_ms END, \
    first_offset = CASE WHEN excluded.first_offset < readings.first_offset \
        THEN excluded.first_offset ELSE readings.first_offset END, \
    last_offset = CASE WHEN excluded.last_offset > readings.last_offset \
        THEN excluded.last_offset ELSE readings.last_offset END, \
    newest_ms = CASE WHEN excluded.newest_ms > readings.newest_ms \
        THEN excluded.newest_ms ELSE readings.newest_ms END";

/// The rules with which a record was normalised.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AppliedRules {
    /// Number of the revision.
    pub revision: u64,
    /// Digest of those of its keys that decide how a record is read.
    pub digest: [u8; 16],
}

/// The records of one source that were normalised with the same rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reading {
    /// Source of the records.
    pub source: Source,
    /// The rules.
    pub rules: AppliedRules,
    /// Offset of the first record.
    pub first_offset: i64,
    /// Timestamp of the first record.
    pub first_ms: i64,
    /// Offset of the last record.
    pub last_offset: i64,
    /// Largest timestamp of the records.
    pub newest_ms: i64,
}

/// The input from which a store was built, at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Input {
    /// Name of the topic and next offset of each source.
    pub sources: BTreeMap<Source, (String, i64)>,
    /// The rules that applied below these offsets.
    pub readings: Vec<Reading>,
    /// Ids of the removals that are finished.
    pub removals: BTreeSet<String>,
    /// A number that changes when the store is emptied, and when it is probed.
    pub generation: i64,
}

impl Input {
    /// A digest of the rules, the offsets from which they applied, and the removals. It does not depend on the ids of
    /// topics, so it is the same in a copy of the cluster.
    pub fn digest(&self) -> String {
        let mut starts = Vec::new();
        for reading in &self.readings {
            let topic = self.sources.get(&reading.source).map_or("", |(topic, _)| topic.as_str());
            starts.push((topic, reading.source.partition, reading.first_offset, reading.rules.digest));
        }
        starts.sort_unstable();
        starts.dedup_by_key(|(topic, partition, _, digest)| (*topic, *partition, *digest));
        let mut hasher = Sha256::new();
        for (topic, partition, offset, digest) in starts {
            hasher.update(format!("{topic}-{partition}@{offset}:"));
            hasher.update(digest);
        }
        for id in &self.removals {
            hasher.update(format!(" {id}"));
        }
        hasher.finalize()[..8].iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

/// A test of a record by its source, offset and timestamp.
pub type RecordFilter = Arc<dyn Fn(Source, i64, i64) -> bool + Send + Sync>;

/// Notes the rules of the batches' new records. `locked` is the result of [`sources::lock`].
pub(super) fn note(sql: &dyn Sql, batches: &[Batch], locked: &[(i64, i64)]) -> Result<(), StoreError> {
    let mut readings: BTreeMap<(i64, AppliedRules), Reading> = BTreeMap::new();
    for (batch, &(number, next)) in batches.iter().zip(locked) {
        for write in batch.writes.iter().filter(|write| write.offset >= next) {
            let Some(rules) = write.rules else { continue };
            let reading = readings.entry((number, rules)).or_insert(Reading {
                source: batch.source,
                rules,
                first_offset: write.offset,
                first_ms: write.received_ms,
                last_offset: write.offset,
                newest_ms: write.received_ms,
            });
            reading.last_offset = write.offset;
            reading.newest_ms = reading.newest_ms.max(write.received_ms);
        }
    }
    if readings.is_empty() || !sql.is_writable(READINGS)? {
        return Ok(());
    }
    let mut rows = Vec::new();
    for ((number, rules), reading) in &readings {
        rows.push(values![
            *number,
            rules.revision as i64,
            Value::Bytes(&rules.digest),
            reading.first_offset,
            reading.first_ms,
            reading.last_offset,
            reading.newest_ms,
        ]);
    }
    sql.insert(&format!("readings ({COLUMNS})"), EXTEND, &rows)
}

/// Forgets the records from `next` on, which the log has lost. A later revision may start at their offsets.
pub(super) fn truncate(sql: &dyn Sql, source: Source, next: i64) -> Result<(), StoreError> {
    if !sql.is_writable(READINGS)? {
        return Ok(());
    }
    let Some(row) = sources::all(sql)?.into_values().find(|row| row.source == source) else { return Ok(()) };
    let values = values![row.number, next];
    sql.execute("DELETE FROM readings WHERE source = $1 AND first_offset >= $2", &values)?;
    sql.execute("UPDATE readings SET last_offset = $2 - 1 WHERE source = $1 AND last_offset >= $2", &values)
}

/// See [`Store::input`](super::Store::input).
pub(super) fn read(sql: &dyn Sql) -> Result<Input, StoreError> {
    let removals = removals::finished(sql)?;
    let sources = sources::all(sql)?;
    let read_row = |row: &dyn Row| {
        let Some(of) = sources.get(&row.int(0)?) else { return Ok(None) };
        let revision = u64::try_from(row.int(1)?).map_err(|_| unexpected("a revision"))?;
        let digest = row.bytes(2)?.try_into().map_err(|_| unexpected("a digest"))?;
        Ok(Some(Reading {
            source: of.source,
            rules: AppliedRules { revision, digest },
            first_offset: row.int(3)?,
            first_ms: row.int(4)?,
            last_offset: row.int(5)?,
            newest_ms: row.int(6)?,
        }))
    };
    let select = format!("SELECT {COLUMNS} FROM readings ORDER BY source, revision, digest");
    let mut readings = Vec::new();
    if sql.is_writable(READINGS)? {
        readings.extend(collect(sql, &select, &[], read_row)?.into_iter().flatten());
    }
    let sources = sources.into_values().map(|row| (row.source, (row.topic, row.position.next))).collect();
    Ok(Input { sources, readings, removals, generation: generation(sql)? })
}

fn generation(sql: &dyn Sql) -> Result<i64, StoreError> {
    Ok(collect(sql, "SELECT checks FROM totals", &[], |row| row.int(0))?.pop().unwrap_or(0))
}

/// See [`Store::clear`](super::Store::clear).
pub(super) fn clear(sql: &dyn Sql, expected_generation: i64) -> Result<bool, StoreError> {
    if generation(sql)? != expected_generation {
        return Ok(false);
    }
    sql.truncate(&TABLES)?;
    if sql.is_writable(READINGS)? {
        sql.truncate(&[READINGS])?;
    }
    sql.execute("UPDATE totals SET checks = checks + 1", &[])?;
    Ok(true)
}

/// The result of searching one page.
enum Search {
    Found(Source, i64),
    /// The search continues after this row.
    After(Tenant, Key),
    EndOfTable,
}

/// See [`Store::find_record`](super::Store::find_record). No index finds events by their offsets, so all rows are read.
pub(super) async fn find_record(
    database: &impl Database,
    filter: RecordFilter,
) -> Result<Option<(Source, i64)>, StoreError> {
    // Events expire meanwhile, so `expired` comes last.
    for table in ["events", "expired"] {
        let mut cursor = None;
        loop {
            let filter = filter.clone();
            match database.run(TransactionKind::Query, move |sql| search(sql, table, cursor, &filter)).await?
            {
                Search::Found(source, offset) => return Ok(Some((source, offset))),
                Search::After(tenant, key) => cursor = Some((tenant, key)),
                Search::EndOfTable => break,
            }
        }
    }
    Ok(None)
}

fn search(
    sql: &dyn Sql,
    table: &str,
    cursor: Option<(Tenant, Key)>,
    filter: &RecordFilter,
) -> Result<Search, StoreError> {
    let sources = sources::all(sql)?;
    let select = format!(
        "SELECT {STUB} FROM {table} WHERE (tenant, time_ms, id) > ($1, $2, $3) \
         ORDER BY tenant, time_ms, id LIMIT {PAGE}"
    );
    let values = match &cursor {
        Some((tenant, key)) => [values![tenant], after(Some(key))].concat(),
        None => [values![""], after(None)].concat(),
    };
    let rows = collect(sql, &select, &values, |row| Ok((row.tenant(0)?, Stub::read(row)?, row.id(2)?)))?;
    for (_, stub, _) in &rows {
        let source = sources.get(&stub.source).ok_or_else(|| unexpected("an event without a source"))?.source;
        if filter(source, stub.offset, stub.received_ms) {
            return Ok(Search::Found(source, stub.offset));
        }
    }
    Ok(match rows.get(PAGE - 1) {
        Some((tenant, stub, id)) => Search::After(tenant.clone(), (stub.time_ms, *id)),
        None => Search::EndOfTable,
    })
}
