//! The store in a file.

use crate::contract::{CASES, counts_once};
use crate::events::*;
use crate::{DEADLINE, Location};
use strandline_ingest::store::*;

#[tokio::test]
async fn sqlite_fulfils_the_contract() {
    for (name, case) in CASES {
        println!("{name}");
        let directory = tempfile::tempdir().unwrap();
        case(&Location::File(directory.path().join("ingest.sqlite"))).await;
    }
}

#[test]
fn sqlite_refuses_files_that_are_not_its_own() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("other");
    std::fs::write(&path, "this is no database, but long enough to be looked at as if it were one").unwrap();
    let error = SqliteStore::open(&path, DEADLINE).unwrap_err().to_string();
    assert!(error.contains("delete it"), "{error}");
}

#[tokio::test]
async fn sqlite_recreates_a_file_of_an_old_version() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("ingest.sqlite");
    let old = "CREATE TABLE sources (next_offset); CREATE TABLE events (id); CREATE TABLE buckets (level); \
               CREATE TABLE totals (processed); INSERT INTO sources VALUES (7); PRAGMA user_version = 1;";
    rusqlite::Connection::open(&path).unwrap().execute_batch(old).unwrap();
    counts_once(&Location::File(path)).await;
}

#[tokio::test]
async fn sqlite_extends_a_file_of_the_previous_version() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("ingest.sqlite");
    let place = Location::File(path.clone());
    let store = place.open().await;
    // Enough to be merged into the buckets.
    let writes = |clients: i64| {
        (0..2500).map(move |at| {
            write(at, event(&format!("c{}", at % clients), ["m", "n"][at as usize % 2], "1.5", at))
        })
    };
    store.apply(batch(0, 0, 2500, writes(7).collect())).await.unwrap();
    drop(store);
    let old = "DROP TABLE sums; ALTER TABLE sources DROP COLUMN epoch;";
    rusqlite::Connection::open(&path).unwrap().execute_batch(old).unwrap();
    let store = place.open().await;
    assert_eq!(store.positions().await.unwrap()[&source(0)], Position { next: 2500, epoch: -1 });
    let query = AggregateQuery { by_metric: true, ..AggregateQuery::default() };
    let found = store.aggregate(query).await.unwrap();
    assert_eq!(found.len(), 2);
    assert!(found.values().all(|sums| (sums.count, sums.sum.to_string()) == (1250, "1875".into())));
}
