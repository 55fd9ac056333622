//! Tables and indexes.
//!
//! Amounts are text in plain decimal notation: SQLite has no exact decimals, and never adds them up itself.
//! Times are milliseconds since the Unix epoch. Status and level are the numbers of [`Status`](super::Status)
//! and [`Level`].
//!
//! `events` is ordered by time. The time is part of an event's identity, so its row can be found by time and
//! id, and events that arrive in order of time are written next to each other. With an index on ids alone,
//! which are digests, each new row would go to a different page. Rejected events are stored under the time of
//! their arrival and found through a partial index on ids.
//!
//! `events_by_client` and `buckets` have separate pages for each client. A transaction has few events per
//! client, so updating these tables each time would cost more than writing the events themselves. New events
//! are therefore appended to `fresh`, and merged once there are more than
//! [`MAX_FRESH`](super::apply::MAX_FRESH). Queries read `fresh` as well: rows with `listed` are not in
//! `events_by_client` yet, rows with `counted` not in `buckets`.
//!
//! `sums` has the buckets of all clients together, with an empty client, so a query about all clients reads
//! one row per metric instead of one per client and metric.
//!
//! `undated` has the time of events whose identity does not depend on it, so that their rows can be found by
//! their ids.
//!
//! Files of earlier versions are extended when they are opened, and remain readable for those versions. These
//! do not update `sums`, which is therefore compared with `buckets` at each opening.

use super::super::bucket::{Bucket, BucketKey, Level};
use super::apply::add_to;
use super::{StoreError, rows, unexpected};
use rusqlite::{Connection, Transaction};
use std::collections::BTreeMap;

/// `user_version` of files that this code reads and writes.
const VERSION: i64 = 2;

const TABLES: &str = "
CREATE TABLE sources (
    source      INTEGER PRIMARY KEY,
    topic_id    BLOB NOT NULL,
    partition   INTEGER NOT NULL,
    topic       TEXT NOT NULL,
    next_offset INTEGER NOT NULL,
    epoch       INTEGER NOT NULL DEFAULT -1,
    UNIQUE (topic_id, partition)
) STRICT;

CREATE TABLE events (
    time_ms     INTEGER NOT NULL,
    id          BLOB NOT NULL,
    status      INTEGER NOT NULL,
    client      TEXT,
    metric      TEXT,
    amount      TEXT,
    received_ms INTEGER NOT NULL,
    source      INTEGER NOT NULL REFERENCES sources,
    position    INTEGER NOT NULL,
    reason      TEXT,
    attempts    INTEGER,
    original    TEXT,
    PRIMARY KEY (time_ms, id)
) STRICT, WITHOUT ROWID;
CREATE INDEX refused_by_id ON events (id) WHERE status <> 0;
CREATE INDEX refused_by_time ON events (status, time_ms, id) WHERE status <> 0;
CREATE INDEX refused_by_client ON events (client, status, time_ms, id) WHERE status <> 0;

CREATE TABLE events_by_client (
    client  TEXT NOT NULL,
    time_ms INTEGER NOT NULL,
    id      BLOB NOT NULL,
    PRIMARY KEY (client, time_ms, id)
) STRICT, WITHOUT ROWID;

CREATE TABLE fresh (
    number  INTEGER PRIMARY KEY,
    time_ms INTEGER NOT NULL,
    id      BLOB NOT NULL,
    client  TEXT NOT NULL,
    metric  TEXT,
    amount  TEXT,
    listed  INTEGER NOT NULL,
    counted INTEGER NOT NULL
) STRICT;

CREATE TABLE totals (
    processed  INTEGER NOT NULL,
    rejected   INTEGER NOT NULL,
    failed     INTEGER NOT NULL,
    duplicates INTEGER NOT NULL,
    probes     INTEGER NOT NULL
) STRICT;
INSERT INTO totals VALUES (0, 0, 0, 0, 0);
";

/// Columns of `buckets` and of `sums`.
const BUCKET_COLUMNS: &str = "(
    level    INTEGER NOT NULL,
    start_ms INTEGER NOT NULL,
    client   TEXT NOT NULL,
    metric   TEXT NOT NULL,
    count    INTEGER NOT NULL,
    sum      TEXT NOT NULL,
    min      TEXT NOT NULL,
    max      TEXT NOT NULL,
    PRIMARY KEY (level, start_ms, client, metric)
) STRICT, WITHOUT ROWID";

const UNDATED: &str = "
CREATE TABLE IF NOT EXISTS undated (
    id      BLOB PRIMARY KEY,
    time_ms INTEGER NOT NULL
) STRICT, WITHOUT ROWID;
";

/// Creates the tables of a new file, extends those of an older version, and refuses other files.
pub(super) fn prepare(connection: &mut Connection) -> Result<(), StoreError> {
    connection.pragma_update(None, "journal_mode", "WAL")?;
    connection.pragma_update(None, "synchronous", "NORMAL")?;
    // In pages. A page that many transactions change is copied into the file only once per checkpoint.
    connection.pragma_update(None, "wal_autocheckpoint", 4_000)?;
    // A negative value is in KiB.
    connection.pragma_update(None, "cache_size", -64 * 1024)?;
    let transaction = connection.transaction_with_behavior(rusqlite::TransactionBehavior::Immediate)?;
    let version: i64 = transaction.pragma_query_value(None, "user_version", |row| row.get(0))?;
    let tables: i64 = transaction.query_row("SELECT count(*) FROM sqlite_schema", [], |row| row.get(0))?;
    match (version, tables) {
        (VERSION, _) => {}
        // All data is in the log as well and is read again from there.
        (1, _) => {
            transaction.execute_batch(
                "DROP TABLE events; DROP TABLE buckets; DROP TABLE totals; DROP TABLE sources;",
            )?;
            create_tables(&transaction)?;
        }
        (0, 0) => create_tables(&transaction)?,
        _ => {
            let what = format!(
                "the file has version {version} of the ingest store, and this program reads versions 1 to {VERSION}; \
                 use the release that wrote it, or let ingest.store name another file"
            );
            return Err(StoreError::Unavailable(what));
        }
    }
    let has_epochs = "SELECT count(*) FROM pragma_table_info('sources') WHERE name = 'epoch'";
    if transaction.query_row(has_epochs, [], |row| row.get::<_, i64>(0))? == 0 {
        transaction.execute_batch("ALTER TABLE sources ADD COLUMN epoch INTEGER NOT NULL DEFAULT -1")?;
    }
    transaction.execute_batch(&format!("CREATE TABLE IF NOT EXISTS sums {BUCKET_COLUMNS}"))?;
    transaction.execute_batch(UNDATED)?;
    let counted = |table: &str| {
        let all =
            format!("SELECT coalesce(sum(count), 0) FROM {table} WHERE level = {}", Level::Forever.number());
        transaction.query_row(&all, [], |row| row.get::<_, i64>(0))
    };
    if counted("sums")? != counted("buckets")? {
        compute_sums(&transaction)?;
    }
    transaction.commit()?;
    Ok(())
}

fn create_tables(transaction: &Transaction<'_>) -> rusqlite::Result<()> {
    transaction.execute_batch(TABLES)?;
    transaction.execute_batch(&format!("CREATE TABLE buckets {BUCKET_COLUMNS}"))?;
    transaction.execute_batch("CREATE INDEX buckets_by_client ON buckets (client, level, start_ms)")?;
    transaction.pragma_update(None, "user_version", VERSION)
}

/// Computes `sums` from `buckets`, reading these in storage order.
fn compute_sums(transaction: &Transaction<'_>) -> Result<(), StoreError> {
    tracing::info!("computing the totals of all clients in the ingest store; this happens once");
    transaction.execute("DELETE FROM sums", [])?;
    let mut select = transaction.prepare(
        "SELECT level, start_ms, metric, count, sum, min, max FROM buckets ORDER BY level, start_ms",
    )?;
    let mut rows = select.query([])?;
    let mut current = None;
    let mut metrics: BTreeMap<String, Bucket> = BTreeMap::new();
    let write = |current: Option<(i16, i64)>, metrics: &BTreeMap<String, Bucket>| {
        let Some((level, start_ms)) = current else { return Ok(()) };
        let level = Level::ALL.into_iter().find(|known| known.number() == level);
        let level = level.ok_or_else(|| unexpected("a bucket"))?;
        let key = |metric| BucketKey { level, start_ms, client: "", metric };
        let sums = metrics.iter().map(|(metric, bucket)| (key(metric.as_str()), bucket.clone())).collect();
        add_to(transaction, "sums", &sums)
    };
    while let Some(row) = rows.next()? {
        let next = Some((row.get(0)?, row.get(1)?));
        if next != current {
            write(current, &metrics)?;
            metrics.clear();
            current = next;
        }
        metrics.entry(row.get(2)?).or_default().merge(&rows::bucket(row, 3)?);
    }
    write(current, &metrics)
}
