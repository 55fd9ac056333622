//! The store in a database that others use and change as well.

use crate::contract::CASES;
use crate::events::*;
use crate::postgres::Postgres;
use crate::proxy::{pooled, silent};
use crate::{DEADLINE, Location};
use std::sync::Arc;
use std::time::Duration;
use strandline_ingest::store::*;

#[test]
fn postgresql_fulfils_the_contract() {
    let Some(server) = Postgres::start() else { return };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async {
        for (at, (name, case)) in CASES.iter().enumerate() {
            println!("{name}");
            case(&Location::Url(server.database(&format!("case{at}")).await)).await;
        }
        println!("connections that the server ends are made again");
        let place = Location::Url(server.database("ended").await);
        let store = place.open().await;
        store.apply(batch(0, 0, 1, vec![write(0, event("a", "m", "1", 0))])).await.unwrap();
        store.totals().await.unwrap();
        server.run("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = 'ended'").await;
        let next = batch(0, 1, 2, vec![write(1, event("a", "m", "2", 0))]);
        // The first call on each connection may fail, because it notices that the connection is closed.
        let mut tries = 0;
        while store.apply(next.clone()).await.is_err() {
            tries += 1;
            assert!(tries < 2);
        }
        let _ = store.totals().await;
        assert_eq!(store.totals().await.unwrap().processed, 2);
        given_up(&server.database("given_up").await).await;
        println!("tables that were dropped are made again, and what they had is read again");
        dropped(&server).await;
        println!("a schema that an administrator has made is used");
        prepared_by_another(&server).await;
        println!("a lock says nothing about the event");
        locked(&server.database("locked").await).await;
        println!("nothing is left on a connection that a pooler lends to others");
        pooled(&server.database("pooled").await).await;
        println!("a server that went away in silence is left");
        silent(&server.database("silent").await).await;
    });
}

/// An older release has created the tables as another role, and so the store lacks `readings`.
#[test]
fn a_role_that_may_only_read_and_write_rows_keeps_working() {
    let Some(server) = Postgres::start() else { return };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async {
        let url = server.database("rows").await;
        PostgresStore::open(&url, DEADLINE).await.unwrap();
        let grants = "DROP TABLE strandline_ingest.readings; CREATE ROLE app LOGIN; \
                      GRANT USAGE ON SCHEMA strandline_ingest TO app; \
                      GRANT USAGE ON ALL SEQUENCES IN SCHEMA strandline_ingest TO app; \
                      GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA strandline_ingest TO app";
        server.run_in("rows", grants).await;
        let store = PostgresStore::open(&url.replace("strandline@", "app@"), DEADLINE).await.unwrap();
        let rules = Some(AppliedRules { revision: 1, digest: [1; 16] });
        let raw = |at| batch(0, at, at + 1, vec![Write { rules, ..write(at, event("a", "m", "1", at)) }]);
        store.apply(raw(0)).await.unwrap();

        // The owner's gateway creates the table, but grants nothing on it.
        PostgresStore::open(&url, DEADLINE).await.unwrap();
        store.apply(raw(1)).await.unwrap();
        store.rewind(source(0), 1).await.unwrap();
        assert_eq!(store.totals().await.unwrap().processed, 2);
        assert!(store.input().await.unwrap().readings.is_empty());

        let grant = "GRANT SELECT, INSERT, UPDATE, DELETE ON strandline_ingest.readings TO app";
        server.run_in("rows", grant).await;
        store.apply(raw(1)).await.unwrap();
        let input = store.input().await.unwrap();
        assert_eq!(input.readings.len(), 1);
        assert!(store.clear(input.generation).await.unwrap());
        assert_eq!(store.totals().await.unwrap(), Totals::default());
    });
}

/// Writers share tenants, names and some events, and a reader always sees whole transactions.
#[test]
fn gateways_write_merge_and_expire_at_once_without_deadlocks() {
    const SIZE: i64 = 40;
    const ROUNDS: i64 = 30;
    let Some(server) = Postgres::start() else { return };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async {
        let place = Location::Url(server.database("together").await);
        let gateway = async |partition: i32| {
            let store = place.open().await;
            for round in 0..ROUNDS {
                let writes = (round * SIZE..(round + 1) * SIZE).map(|at| {
                    // The first of each two events is the same in all partitions, which list them in other orders.
                    let number = at ^ (i64::from(partition) << 1);
                    let metric = if at % 2 == 0 { "shared".to_owned() } else { format!("m{partition}") };
                    let owner = tenant(["default", "acme"][(number / 2 % 2) as usize]);
                    Write {
                        tenant: owner,
                        ..write(at, event(&format!("c{}", number % 97), &metric, "1", number))
                    }
                });
                let batch = batch(partition, round * SIZE, (round + 1) * SIZE, writes.collect());
                while let Err(error) = store.apply(batch.clone()).await {
                    assert!(
                        error.to_string().contains("23505"),
                        "only a duplicate may fail a write: {error}"
                    );
                }
                let count = all(&store).await.count;
                assert_eq!(count % (SIZE as u64 / 4), 0);
                store.merge(tenant(["default", "acme"][round as usize % 2])).await.unwrap();
                let archived = [(source(partition), i64::MAX)].into();
                store.expire(Expiry { before_ms: i64::MAX, archived, ..Expiry::default() }).await.unwrap();
            }
            store
        };
        let (store, _, _) = tokio::join!(gateway(0), gateway(1), gateway(2));
        let sent = (SIZE * ROUNDS) as u64;
        assert_eq!(
            store.totals().await.unwrap(),
            Totals { processed: 2 * sent, duplicates: sent, ..Totals::default() }
        );
        assert_eq!(all(&store).await.count, sent);
    });
}

async fn dropped(server: &Postgres) {
    let store = PostgresStore::open(&server.database("dropped").await, DEADLINE).await.unwrap();
    let one = |at| batch(0, at, at + 1, vec![write(at, event("a", "m", "1", at))]);
    store.apply(one(0)).await.unwrap();
    store.apply(one(1)).await.unwrap();
    server.run_in("dropped", "DROP SCHEMA strandline_ingest CASCADE").await;
    let error = store.apply(one(2)).await.unwrap_err();
    assert!(matches!(error, StoreError::OutOfOrder(_)), "{error}");
    assert_eq!(store.apply(one(2)).await.unwrap_err(), StoreError::Behind { of: source(0), next: 0 });
    for at in 0..3 {
        store.apply(one(at)).await.unwrap();
    }
    assert_eq!(store.totals().await.unwrap().processed, 3);
}

async fn prepared_by_another(server: &Postgres) {
    let url = server.database("administered").await;
    let (admin, connection) = tokio_postgres::connect(&url, tokio_postgres::NoTls).await.unwrap();
    tokio::spawn(connection);
    let made = "CREATE ROLE app LOGIN; CREATE SCHEMA strandline_ingest; GRANT USAGE, CREATE ON SCHEMA strandline_ingest TO app";
    admin.batch_execute(made).await.unwrap();
    let app = url.replace("strandline@", "app@");
    let store = PostgresStore::open(&app, DEADLINE).await.unwrap();
    store.apply(batch(0, 0, 1, vec![write(0, event("a", "m", "1", 0))])).await.unwrap();
    store.apply(batch(0, 1, 2, vec![write(1, event("a", "m", "1", 1))])).await.unwrap();
    store.rewind(source(0), 1).await.unwrap();
    assert_eq!(store.positions().await.unwrap()[&source(0)], Position { next: 1, epoch: -1 });
}

/// As during the creation of an index: events cannot be written, everything else can.
async fn locked(url: &str) {
    PostgresStore::open(url, DEADLINE).await.unwrap();
    let store = patiently(async || PostgresStore::open(url, Duration::from_secs(1)).await).await;
    let (other, connection) = tokio_postgres::connect(url, tokio_postgres::NoTls).await.unwrap();
    tokio::spawn(connection);
    other.batch_execute("BEGIN; LOCK TABLE strandline_ingest.events IN SHARE MODE").await.unwrap();
    let one = batch(0, 0, 1, vec![write(0, event("a", "m", "1", 0))]);
    let error = store.apply(one.clone()).await.unwrap_err();
    assert!(matches!(error, StoreError::OutOfOrder(_) | StoreError::Late(_)), "{error}");
    patiently(async || store.probe().await).await;
    other.batch_execute("ROLLBACK").await.unwrap();
    patiently(async || store.apply(one.clone()).await).await;
}

/// Repeats a call while it misses its short deadline, as it may on a busy machine.
async fn patiently<T>(call: impl AsyncFn() -> Result<T, StoreError>) -> T {
    let began = std::time::Instant::now();
    loop {
        match call().await {
            Err(StoreError::Late(_)) if began.elapsed() < DEADLINE => {}
            Err(error) if error.to_string().contains("timed out") && began.elapsed() < DEADLINE => {}
            result => return result.unwrap(),
        }
    }
}

/// An abandoned call is cancelled on the server, long before its deadline. Otherwise its locks would block
/// the retry.
async fn given_up(url: &str) {
    let store = Arc::new(PostgresStore::open(url, DEADLINE).await.unwrap());
    store.apply(batch(0, 0, 1, vec![write(0, event("a", "m", "1", 0))])).await.unwrap();
    let (other, connection) = tokio_postgres::connect(url, tokio_postgres::NoTls).await.unwrap();
    tokio::spawn(connection);
    other.batch_execute("BEGIN; LOCK TABLE strandline_ingest.arrivals").await.unwrap();
    let next = batch(0, 1, 2, vec![write(1, event("a", "m", "2", 0))]);
    let call = tokio::spawn({
        let store = store.clone();
        let next = next.clone();
        async move { store.apply(next).await }
    });
    let until_waiting = async |wanted: i64| {
        let waiting = "SELECT count(*) FROM pg_locks WHERE NOT granted";
        while other.query_one(waiting, &[]).await.unwrap().get::<_, i64>(0) != wanted {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(DEADLINE / 2, until_waiting(1)).await.expect("the call waits for the table");
    call.abort();
    tokio::time::timeout(DEADLINE / 2, until_waiting(0))
        .await
        .expect("the server heard that it was given up");
    other.batch_execute("ROLLBACK").await.unwrap();
    store.apply(next).await.unwrap();
    assert_eq!(store.totals().await.unwrap().processed, 2);
}
