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

/// An event without a time has that of its record, which a producer may have given in microseconds.
#[tokio::test]
async fn a_range_with_an_open_end_includes_times_beyond_the_calendar() {
    let directory = tempfile::tempdir().unwrap();
    let store = Location::File(directory.path().join("ingest.sqlite")).open().await;
    let times = [i64::MIN, i64::MAX, 1_705_276_800_000_000, 0];
    let writes = times.into_iter().zip(0..).map(|(time_ms, at)| write(at, event("a", "m", "1", time_ms)));
    store.apply(batch(0, 0, 4, writes.collect())).await.unwrap();
    for _ in 0..2 {
        assert_eq!(all(&store).await.count, 4);
        let until_the_year_10000 =
            AggregateQuery { from_ms: Some(0), to_ms: Some(253_402_300_800_000), ..Default::default() };
        assert_eq!(store.aggregate(until_the_year_10000).await.unwrap()[&(None, None)].count, 1);
        store.merge(Default::default()).await.unwrap();
    }
}

#[tokio::test]
async fn the_redrive_of_a_later_copy_of_an_undated_event_does_not_count_again() {
    let directory = tempfile::tempdir().unwrap();
    let store = Location::File(directory.path().join("ingest.sqlite")).open().await;
    let first = Write { undated: true, ..write(0, event("a", "m", "1", 1_000)) };
    let id = first.id;
    let later = event("a", "m", "1", 2_000);
    let copy = Write { id, undated: true, ..failed(1, later.clone()) };
    store.apply(batch(0, 0, 2, vec![first, copy])).await.unwrap();
    store.apply(batch(0, 2, 3, vec![Write { id, redriven: true, ..write(2, later) }])).await.unwrap();
    assert_eq!(all(&store).await.count, 1);
    assert_eq!(store.totals().await.unwrap(), Totals { processed: 1, duplicates: 2, ..Totals::default() });
}
