//! Creates the [tables](crate::store::schema) in a file, or upgrades those of an older version.
//!
//! Amounts are text in plain decimal notation: SQLite has no exact decimals, and never adds them up itself.

use super::transaction::transact;
use crate::store::schema::{Dialect, added_tables, readings_table, tables};
use crate::store::{StoreError, upgrade};
use rusqlite::{Connection, Transaction, TransactionBehavior};

/// `user_version` of files that this code reads and writes.
const VERSION: i64 = 3;

const DIALECT: Dialect = Dialect {
    int2: "INTEGER",
    int4: "INTEGER",
    int8: "INTEGER",
    serial: "INTEGER",
    name: "TEXT",
    bytes: "BLOB",
    decimal: "TEXT",
    narrow: "STRICT, WITHOUT ROWID",
    wide: "STRICT",
};

const SOURCES: &str = "
CREATE TABLE sources (
    source      INTEGER PRIMARY KEY,
    topic_id    BLOB NOT NULL,
    partition   INTEGER NOT NULL,
    topic       TEXT NOT NULL,
    next_offset INTEGER NOT NULL,
    epoch       INTEGER NOT NULL DEFAULT -1,
    UNIQUE (topic_id, partition)
) STRICT;
";

/// Keeps what cannot be derived of version 2. The new tables reuse the pages of the rest.
const SET_ASIDE: &str = "
DROP TABLE buckets;
DROP TABLE events_by_client;
DROP TABLE fresh;
DROP TABLE IF EXISTS sums;
DROP TABLE IF EXISTS undated;
DROP INDEX refused_by_id;
DROP INDEX refused_by_time;
DROP INDEX refused_by_client;
ALTER TABLE events RENAME TO old_events;
ALTER TABLE totals RENAME TO old_totals;
";

/// Creates the tables of a new file, upgrades those of an older version, and refuses other files.
pub(super) fn prepare(connection: &mut Connection) -> Result<(), StoreError> {
    connection.pragma_update(None, "journal_mode", "WAL")?;
    connection.pragma_update(None, "synchronous", "NORMAL")?;
    // In pages. A page that many transactions change is copied into the file only once per checkpoint.
    connection.pragma_update(None, "wal_autocheckpoint", 32_000)?;
    // A negative value is in KiB.
    connection.pragma_update(None, "cache_size", -64 * 1024)?;
    let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
    let version: i64 = transaction.pragma_query_value(None, "user_version", |row| row.get(0))?;
    let tables: i64 = transaction.query_row("SELECT count(*) FROM sqlite_schema", [], |row| row.get(0))?;
    match (version, tables) {
        (VERSION, _) => {}
        (2, _) => {
            let has_epochs = "SELECT count(*) FROM pragma_table_info('sources') WHERE name = 'epoch'";
            if transaction.query_row(has_epochs, [], |row| row.get::<_, i64>(0))? == 0 {
                transaction
                    .execute_batch("ALTER TABLE sources ADD COLUMN epoch INTEGER NOT NULL DEFAULT -1")?;
            }
            create_tables(&transaction, SET_ASIDE)?;
            transaction.execute_batch(upgrade::BEGIN)?;
        }
        // All data is in the log as well and is read again from there.
        (1, _) => {
            transaction.execute_batch(
                "DROP TABLE events; DROP TABLE buckets; DROP TABLE totals; DROP TABLE sources;",
            )?;
            create_tables(&transaction, SOURCES)?;
        }
        (0, 0) => create_tables(&transaction, SOURCES)?,
        _ => {
            let what = format!(
                "the file has version {version} of the ingest store, and this program reads versions 1 to {VERSION}; \
                 use the release that wrote it, or let ingest.store name another file"
            );
            return Err(StoreError::Unavailable(what));
        }
    }
    transaction.execute_batch(&added_tables(&DIALECT))?;
    transaction.execute_batch(&readings_table(&DIALECT))?;
    transaction.commit()?;
    let mut progress = upgrade::Progress::default();
    while let Some(next) = transact(connection, true, |sql| upgrade::step(sql, progress, upgrade::STEP))? {
        progress = next;
    }
    Ok(())
}

/// Runs the statements `first`, and creates all tables but `sources`.
fn create_tables(transaction: &Transaction<'_>, first: &str) -> rusqlite::Result<()> {
    transaction
        .execute_batch(&format!("{first}{}INSERT INTO totals VALUES ({VERSION}, 0, 0);", tables(&DIALECT)))?;
    transaction.pragma_update(None, "user_version", VERSION)
}
