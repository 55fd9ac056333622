//! Creates the [tables](crate::store::schema) in their own schema, or begins the upgrade of older ones.
//!
//! Every table has a primary key, so that a publication `FOR ALL TABLES` may include the store. A gateway adds the
//! keys that an older store lacks. If its role does not own the tables, it logs the statements for their owner.
//!
//! No store is created in a database whose encoding is neither `UTF8` nor `SQL_ASCII`. An existing one opens with a
//! warning.

use crate::store::schema::{Dialect, added_tables, readings_table, tables};
use crate::store::{StoreError, upgrade};
use tokio_postgres::Client;
use tokio_postgres::types::Type;

/// Version of the tables that this code reads and writes.
const VERSION: i32 = 2;

/// Key of the advisory lock that a gateway holds while it creates the tables.
const LOCK: i64 = 0x5374_7261_6e64_6c69;

const DIALECT: Dialect = Dialect {
    int2: "smallint",
    int4: "integer",
    int8: "bigint",
    serial: "bigint GENERATED ALWAYS AS IDENTITY",
    name: "text COLLATE \"C\"",
    bytes: "bytea",
    decimal: "numeric",
    narrow: "",
    // Keeps packed columns in their row as long as it fits in a page.
    wide: "WITH (toast_tuple_target = 8160)",
};

const SOURCES: &str = "
CREATE TABLE sources (
    source      serial PRIMARY KEY,
    topic_id    bytea NOT NULL,
    partition   integer NOT NULL,
    topic       text NOT NULL,
    next_offset bigint NOT NULL,
    epoch       integer NOT NULL DEFAULT -1,
    UNIQUE (topic_id, partition)
);
";

/// Compressing packed columns would take long and gain little.
const STORAGE: &str = "
ALTER TABLE fresh ALTER packed SET STORAGE EXTERNAL;
ALTER TABLE rollups ALTER sums SET STORAGE EXTERNAL, ALTER clients SET STORAGE EXTERNAL,
    ALTER sketches SET STORAGE EXTERNAL;
";

/// The primary keys that the stores of earlier releases lack, by table. PostgreSQL refuses to update a table without
/// one while a publication includes it. Neither key rewrites a table, and earlier releases work with both.
const KEYS: [(&str, &str); 2] = [
    ("rollups", "ALTER TABLE strandline_ingest.rollups ADD PRIMARY KEY USING INDEX rollups_by_client;"),
    ("totals", "ALTER TABLE strandline_ingest.totals ADD PRIMARY KEY (version);"),
];

/// Keeps what cannot be derived of version 1. Its writers lock `sources` first, so this waits for those that are
/// under way. Later ones fail, because each updates columns that `totals` no longer has, and so does their check
/// whether the store works: they wait as in an outage, and make no event a dead letter.
const SET_ASIDE: &str = "
ALTER TABLE sources ADD COLUMN IF NOT EXISTS epoch integer NOT NULL DEFAULT -1;
ALTER TABLE events RENAME TO old_events;
ALTER TABLE totals RENAME TO old_totals;
DROP TABLE buckets;
DROP INDEX events_by_client, refused_by_time, refused_by_client;
";

/// Creates missing tables, and refuses those of another version. With `may_upgrade`, it begins the upgrade of older
/// ones, which the caller must complete.
pub(super) async fn prepare(client: &Client, may_upgrade: bool) -> Result<(), StoreError> {
    client.query_typed("SELECT pg_advisory_xact_lock($1)", &[(&LOCK, Type::INT8)]).await?;
    // CREATE … IF NOT EXISTS requires the CREATE privilege even if the object exists, and this role may only
    // be allowed to use the schema.
    let has = "SELECT to_regnamespace('strandline_ingest') IS NOT NULL, \
               to_regclass('strandline_ingest.totals') IS NOT NULL, \
               to_regclass('strandline_ingest.old_events') IS NOT NULL, \
               to_regclass('strandline_ingest.removals') IS NOT NULL, \
               to_regclass('strandline_ingest.readings') IS NOT NULL, \
               has_schema_privilege(to_regnamespace('strandline_ingest')::oid, 'CREATE') IS NOT FALSE";
    let has = client.query_typed_one(has, &[]).await?;
    if !has.try_get::<_, bool>(0)? {
        client.batch_execute("CREATE SCHEMA strandline_ingest").await?;
    }
    if !has.try_get::<_, bool>(1)? {
        client.batch_execute(&format!("{SOURCES}{}", new_tables())).await?;
    }
    let is_upgrading: bool = has.try_get(2)?;
    let set_version = format!("INSERT INTO totals VALUES ({VERSION}, 0, 0);");
    let versions = client.query_typed("SELECT version FROM totals", &[]).await?;
    let prepared = match versions.first().map(|row| row.try_get::<_, i32>(0)).transpose()? {
        Some(VERSION) if may_upgrade || !is_upgrading => Ok(()),
        Some(1) if may_upgrade => {
            let all = format!("{SET_ASIDE}{}{set_version}{}", new_tables(), upgrade::BEGIN);
            client.batch_execute(&all).await.map_err(|error| {
                StoreError::OutOfOrder(format!(
                    "cannot upgrade the tables in schema strandline_ingest, for which this role must own them: {}",
                    StoreError::from(error)
                ))
            })
        }
        Some(1 | VERSION) => Err(StoreError::OutOfOrder(
            "the tables in schema strandline_ingest were replaced by older ones; restart the gateway to upgrade them"
                .into(),
        )),
        Some(version) => Err(StoreError::Unavailable(format!(
            "the tables in schema strandline_ingest have version {version}, and this program reads versions 1 to \
             {VERSION}; use the release that created them, or another database"
        ))),
        // The table is new, or was emptied.
        None => Ok(client.batch_execute(&set_version).await?),
    };
    if prepared.is_ok() && !has.try_get::<_, bool>(3)? {
        client.batch_execute(&added_tables(&DIALECT)).await?;
    }
    let has_readings: bool = has.try_get(4)?;
    let may_create: bool = has.try_get(5)?;
    if prepared.is_ok() && !has_readings && may_create {
        client.batch_execute(&readings_table(&DIALECT)).await?;
    }
    prepared
}

/// The statements that create all tables but `sources`.
fn new_tables() -> String {
    let keys = KEYS.map(|(_, statement)| statement).concat();
    format!("{}{STORAGE}{keys}", tables(&DIALECT))
}

/// Adds those of the [`KEYS`] that are missing. A role that does not own the tables, or a lock of `pg_dump`, must not
/// stop a store that works without them, so a failure is only logged. The next connection tries again.
pub(super) async fn add_missing_keys(client: &Client) -> Result<(), StoreError> {
    let has_key = "SELECT 1 FROM pg_index WHERE indrelid = to_regclass($1) AND indisprimary";
    for (table, statement) in KEYS {
        if !client.query_typed(has_key, &[(&table, Type::TEXT)]).await?.is_empty() {
            continue;
        }
        client.batch_execute("SAVEPOINT adding_key; SET LOCAL lock_timeout = 500").await?;
        if let Err(error) = client.batch_execute(statement).await {
            client.batch_execute("ROLLBACK TO adding_key").await?;
            tracing::warn!(
                error = %StoreError::from(error),
                "cannot add the primary key that a publication of the table needs; let its owner run: {statement}"
            );
        }
    }
    Ok(())
}

/// Logs the statements for the owner if the role cannot write to `readings`. The store works without that table.
pub(super) async fn warn_without_readings(client: &Client) -> Result<(), StoreError> {
    let select = "SELECT 1 WHERE has_table_privilege(to_regclass('readings')::oid, 'INSERT')";
    if client.query_typed(select, &[]).await?.is_empty() {
        let create = readings_table(&DIALECT).split_whitespace().collect::<Vec<_>>().join(" ");
        tracing::warn!(
            "the ingest store cannot notice rules that arrive after their events; let its owner run: \
             SET search_path = strandline_ingest; {create} GRANT ALL ON readings TO GATEWAY_ROLE;"
        );
    }
    Ok(())
}

/// Refuses a database that cannot hold all characters. If it has a store already, which an earlier release has
/// created, this returns a warning instead.
pub(super) async fn check_encoding(client: &Client) -> Result<Option<String>, StoreError> {
    let select =
        "SELECT current_setting('server_encoding'), to_regclass('strandline_ingest.totals') IS NOT NULL";
    let row = client.query_typed_one(select, &[]).await?;
    let encoding: &str = row.try_get(0)?;
    let has_store: bool = row.try_get(1)?;
    // SQL_ASCII converts nothing, so it returns the UTF-8 that it was given.
    if matches!(encoding, "UTF8" | "SQL_ASCII") {
        return Ok(None);
    }
    let why = format!(
        "the database has the encoding {encoding}, so events with other characters cannot be counted; let ingest.store \
         name one that was made with `CREATE DATABASE … ENCODING 'UTF8' TEMPLATE template0`"
    );
    if has_store { Ok(Some(why)) } else { Err(StoreError::Unavailable(why)) }
}
