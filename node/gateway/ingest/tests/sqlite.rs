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
async fn sqlite_merges_by_itself_and_reports_damaged_aggregates() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("ingest.sqlite");
    let store = Location::File(path.clone()).open().await;
    let one = |at| batch(0, at, at + 1, vec![write(at, event("a", "m", "1", at))]);
    for at in 0..1_001 {
        store.apply(one(at)).await.unwrap();
    }
    let file = rusqlite::Connection::open(&path).unwrap();
    assert_eq!(file.query_row("SELECT count(*) FROM fresh", [], |row| row.get::<_, i64>(0)).unwrap(), 1);
    assert_eq!(all(&store).await.count, 1_001);
    file.execute_batch("UPDATE rollups SET sums = x'00ff'").unwrap();
    let error = store.aggregate(AggregateQuery::default()).await.unwrap_err();
    assert!(error.to_string().contains("did not write"), "{error}");
    for at in 1_001..2_000 {
        store.apply(one(at)).await.unwrap();
    }
    // An outage: no event becomes a dead letter because of it.
    assert!(matches!(store.apply(one(2_000)).await, Err(StoreError::OutOfOrder(_))));
}
