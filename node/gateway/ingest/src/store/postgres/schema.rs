//! Tables and indexes, in their own schema.
//!
//! Amounts are `numeric`, which is exact. Times are milliseconds since the Unix epoch. Status and level are
//! the numbers of [`Status`](super::Status) and [`Level`](super::super::bucket::Level).

use super::StoreError;
use tokio_postgres::Client;
use tokio_postgres::types::Type;

/// Version of the tables that this code reads and writes.
const VERSION: i32 = 1;

/// Key of the advisory lock that a gateway holds while it creates the tables.
const LOCK: i64 = 0x5374_7261_6e64_6c69;

const TABLES: &str = "
CREATE TABLE strandline_ingest.sources (
    source      serial PRIMARY KEY,
    topic_id    bytea NOT NULL,
    partition   integer NOT NULL,
    topic       text NOT NULL,
    next_offset bigint NOT NULL,
    epoch       integer NOT NULL DEFAULT -1,
    UNIQUE (topic_id, partition)
);
CREATE TABLE strandline_ingest.events (
    id          bytea PRIMARY KEY,
    status      smallint NOT NULL,
    client      text COLLATE \"C\",
    metric      text COLLATE \"C\",
    amount      numeric,
    time_ms     bigint NOT NULL,
    received_ms bigint NOT NULL,
    source      integer NOT NULL REFERENCES strandline_ingest.sources,
    position    bigint NOT NULL,
    reason      text,
    attempts    integer,
    original    text
);
CREATE INDEX events_by_time ON strandline_ingest.events (time_ms, id);
CREATE INDEX events_by_client ON strandline_ingest.events (client, time_ms, id);
CREATE INDEX refused_by_time ON strandline_ingest.events (status, time_ms, id) WHERE status <> 0;
CREATE INDEX refused_by_client ON strandline_ingest.events (client, status, time_ms, id) WHERE status <> 0;
CREATE TABLE strandline_ingest.buckets (
    level    smallint NOT NULL,
    start_ms bigint NOT NULL,
    client   text COLLATE \"C\" NOT NULL,
    metric   text COLLATE \"C\" NOT NULL,
    count    bigint NOT NULL,
    sum      numeric NOT NULL,
    min      numeric NOT NULL,
    max      numeric NOT NULL,
    PRIMARY KEY (level, start_ms, client, metric)
);
CREATE INDEX buckets_by_client ON strandline_ingest.buckets (client, level, start_ms);
CREATE TABLE strandline_ingest.totals (
    version    integer NOT NULL,
    processed  bigint NOT NULL,
    rejected   bigint NOT NULL,
    failed     bigint NOT NULL,
    duplicates bigint NOT NULL,
    probes     bigint NOT NULL
);
";

/// Creates missing tables, extends those of an older version, and refuses those of a newer one. Returns
/// whether there is a column for leader epochs: only the owner of the table can add it, and older versions
/// ignore it.
pub(super) async fn prepare(client: &Client) -> Result<bool, StoreError> {
    client.query_typed("SELECT pg_advisory_xact_lock($1)", &[(&LOCK, Type::INT8)]).await?;
    // CREATE … IF NOT EXISTS requires the CREATE privilege even if the object exists, and this role may only
    // be allowed to use the schema.
    let has = "SELECT to_regnamespace('strandline_ingest') IS NOT NULL, \
               to_regclass('strandline_ingest.totals') IS NOT NULL";
    let row = client.query_typed_one(has, &[]).await?;
    if !row.try_get::<_, bool>(0)? {
        client.batch_execute("CREATE SCHEMA strandline_ingest").await?;
    }
    if !row.try_get::<_, bool>(1)? {
        client.batch_execute(TABLES).await?;
    }
    let versions = client.query_typed("SELECT version FROM strandline_ingest.totals", &[]).await?;
    match versions.first().map(|row| row.try_get::<_, i32>(0)).transpose()? {
        Some(VERSION) => {}
        Some(version) => {
            return Err(StoreError::Unavailable(format!(
                "the tables in schema strandline_ingest have version {version}, and this program reads version \
                 {VERSION}; use the release that created them, or another database"
            )));
        }
        // The table is new, or was emptied.
        None => {
            let insert = "INSERT INTO strandline_ingest.totals VALUES ($1, 0, 0, 0, 0, 0)";
            client.execute_typed(insert, &[(&VERSION, Type::INT4)]).await?;
        }
    }
    let epochs = "SELECT pg_has_role(relowner, 'USAGE'), EXISTS (SELECT FROM pg_attribute \
                  WHERE attrelid = pg_class.oid AND attname = 'epoch' AND NOT attisdropped) \
                  FROM pg_class WHERE oid = 'strandline_ingest.sources'::regclass";
    let row = client.query_typed_one(epochs, &[]).await?;
    let (is_owner, has_epochs): (bool, bool) = (row.try_get(0)?, row.try_get(1)?);
    if is_owner && !has_epochs {
        client
            .batch_execute(
                "ALTER TABLE strandline_ingest.sources ADD COLUMN epoch integer NOT NULL DEFAULT -1",
            )
            .await?;
    }
    Ok(is_owner || has_epochs)
}
