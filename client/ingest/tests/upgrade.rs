//! Stores that older releases wrote.

use crate::events::*;
use crate::postgres::Postgres;
use crate::{DEADLINE, Location};
use std::sync::Arc;
use strandline_ingest::normalise::EventId;
use strandline_ingest::store::*;

/// The tables of `645cf40`.
const SQLITE: &str = include_str!("old/sqlite.sql");
const POSTGRESQL: &str = include_str!("old/postgresql.sql");

/// More events than one step of an upgrade moves.
const EVENTS: i64 = 12_000;

/// An old store's events: one undated, one rejected, one failed, and many processed.
fn old_events() -> Vec<Write> {
    let undated =
        Write { id: EventId::of(b"delivery"), undated: true, ..write(0, event("c0", "m", "1.5", 7)) };
    let processed = (3..EVENTS).map(|at| write(at, event(&format!("c{}", at % 3), "m", "1.5", at * 1_000)));
    [undated, rejected(1), failed(2, event("c0", "m", "1.5", 8))].into_iter().chain(processed).collect()
}

/// Statements that insert [`old_events`]. `bytes` makes a literal of hexadecimal digits.
fn old_rows(bytes: fn(String) -> String) -> String {
    let row = |write: &Write| {
        let details = match &write.verdict {
            Verdict::Processed(e) => {
                format!("0, {}, '{}', 'm', '1.5', NULL, NULL, NULL", e.time_ms, e.client)
            }
            Verdict::Rejected { reason, .. } => {
                format!("1, {}, 'a', NULL, NULL, '{reason}', NULL, '[]'", write.received_ms)
            }
            Verdict::Failed { event: e, .. } => {
                format!("2, {}, 'c0', 'm', '1.5', 'disk full', 5, '{{}}'", e.time_ms)
            }
        };
        format!("({}, {}, 1, {}, {details})", bytes(write.id.to_string()), write.received_ms, write.offset)
    };
    format!(
        "INSERT INTO sources (topic_id, partition, topic, next_offset) VALUES ({}, 0, 'ingest.events', {EVENTS}); \
         INSERT INTO events (id, received_ms, source, position, status, time_ms, client, metric, amount, reason, \
         attempts, original) VALUES {}; UPDATE totals SET duplicates = 17;",
        bytes("07".repeat(16)),
        old_events().iter().map(row).collect::<Vec<_>>().join(", ")
    )
}

async fn has_the_old_events(store: Arc<dyn Store>) {
    let processed = EVENTS as u64 - 2;
    assert_eq!(store.positions().await.unwrap()[&source(0)], Position { next: EVENTS, epoch: -1 });
    assert_eq!(store.totals().await.unwrap(), Totals { processed, rejected: 1, failed: 1, duplicates: 17 });
    assert_eq!(all(&store).await.sum.to_string(), (processed * 3 / 2).to_string());
    let oldest =
        store.list(EventFilter { to_ms: Some(2_000), limit: 9, ..EventFilter::default() }).await.unwrap();
    let oldest: Vec<_> =
        oldest.iter().map(|row| (row.status, row.offset, row.attempts, row.original.as_deref())).collect();
    let expected = [
        (Status::Rejected, 1, None, Some("[]")),
        (Status::Failed, 2, Some(5), Some("{}")),
        (Status::Processed, 0, None, None),
    ];
    assert_eq!(oldest, expected);
    // Each is recognised, also those whose time is another now; the failed one can still be redriven.
    let mut again = old_events();
    again[0].verdict = Verdict::Processed(event("c0", "m", "1.5", 99_999));
    again[1].received_ms = 99_999;
    again[2] = Write { redriven: true, ..write(2, event("c0", "m", "1.5", 8)) };
    store.apply(batch(1, 0, EVENTS, again)).await.unwrap();
    let totals = Totals { processed: processed + 1, rejected: 1, failed: 0, duplicates: 16 + EVENTS as u64 };
    assert_eq!((store.totals().await.unwrap(), all(&store).await.count), (totals, processed + 1));
}

#[tokio::test]
async fn sqlite_upgrades_older_files_even_if_it_is_interrupted() {
    let later = "ALTER TABLE sources ADD COLUMN epoch INTEGER NOT NULL DEFAULT -1; CREATE TABLE sums (level); \
                 CREATE TABLE undated (id BLOB PRIMARY KEY, time_ms INTEGER NOT NULL) STRICT, WITHOUT ROWID;";
    let interrupt = "CREATE TRIGGER interrupt BEFORE DELETE ON events WHEN old.position = 11000 \
                     BEGIN SELECT RAISE(ABORT, 'interrupted'); END;";
    for additions in ["", later] {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("ingest.sqlite");
        let file = rusqlite::Connection::open(&path).unwrap();
        file.execute_batch(&[SQLITE, additions, &old_rows(|hex| format!("x'{hex}'")), interrupt].concat())
            .unwrap();
        assert!(SqliteStore::open(&path, DEADLINE).unwrap_err().to_string().contains("interrupted"));
        let left: i64 = file.query_row("SELECT count(*) FROM old_events", [], |row| row.get(0)).unwrap();
        assert!(0 < left && left < EVENTS);
        file.execute_batch("DROP TRIGGER interrupt").unwrap();
        has_the_old_events(Location::File(path).open().await).await;
    }
}

#[test]
fn postgresql_upgrades_older_tables_and_shuts_out_older_gateways() {
    let Some(server) = Postgres::start() else { return };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async {
        let url = server.database("old").await;
        let (old, connection) = tokio_postgres::connect(&url, tokio_postgres::NoTls).await.unwrap();
        tokio::spawn(connection);
        let interrupt = "CREATE FUNCTION interrupt() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE ''interrupted''; END'; \
                         CREATE TRIGGER interrupt BEFORE DELETE ON events FOR EACH ROW WHEN (old.position = 11000) \
                         EXECUTE FUNCTION interrupt(); CREATE ROLE guest LOGIN; \
                         GRANT ALL ON SCHEMA strandline_ingest TO guest; \
                         GRANT ALL ON ALL TABLES IN SCHEMA strandline_ingest TO guest;";
        old.batch_execute(&[POSTGRESQL, &old_rows(|hex| format!("'\\x{hex}'")), interrupt].concat()).await.unwrap();
        // The last statement of an older release's transaction, and its check whether the store works.
        let writes = ["UPDATE totals SET processed = processed + 0", "UPDATE totals SET probes = probes + 1"];
        let prepared = [old.prepare(writes[0]).await.unwrap(), old.prepare(writes[1]).await.unwrap()];
        let error = PostgresStore::open(&url.replace("strandline@", "guest@"), DEADLINE).await.unwrap_err();
        assert!(error.to_string().contains("must own"), "{error}");
        old.execute(&prepared[0], &[]).await.unwrap();
        assert!(PostgresStore::open(&url, DEADLINE).await.unwrap_err().to_string().contains("interrupted"));
        for statement in &prepared {
            assert!(old.execute(statement, &[]).await.is_err());
        }
        let left: i64 = old.query_one("SELECT count(*) FROM old_events", &[]).await.unwrap().get(0);
        assert!(0 < left && left < EVENTS);
        old.batch_execute("DROP FUNCTION interrupt CASCADE").await.unwrap();
        let place = Location::Url(url);
        let (store, _other) = tokio::join!(place.open(), place.open());
        has_the_old_events(store).await;
    });
}
