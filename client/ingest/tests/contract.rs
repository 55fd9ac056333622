//! The behaviour that all stores share, case by case.

use crate::Location;
use crate::events::*;
use crate::model::model;
use crate::{removal, retention};
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_ingest::normalise::{Event, EventId};
use strandline_ingest::store::*;

pub type Case = (&'static str, fn(&Location) -> BoxFuture<'_, ()>);

pub const CASES: &[Case] = &[
    ("a batch moves its offset and counts once", |place| Box::pin(counts_once(place))),
    ("a batch that leaves a gap changes nothing", |place| Box::pin(gap(place))),
    ("a log that was cut is read again from there", |place| Box::pin(cut(place))),
    ("an event counts once whichever partition it is in", |place| Box::pin(one_event(place))),
    ("an event without a time is found by its id", |place| Box::pin(undated(place))),
    ("rejected and failed events are kept and do not count", |place| Box::pin(refused(place))),
    ("a redriven event counts once", |place| Box::pin(redriven(place))),
    ("sums are exact and texts are kept as they are", |place| Box::pin(exact(place))),
    ("every question agrees with a model", |place| Box::pin(model(place))),
    ("two writers of one source count once", |place| Box::pin(two_writers(place))),
    ("the retry of a failed event counts once", |place| Box::pin(retried(place))),
    ("events that are taken back leave no trace in any figure", |place| Box::pin(removal::taken_back(place))),
    ("a removal spares later records, whenever it is learnt", |place| Box::pin(removal::order(place))),
    ("a minute with expired events is read again", |place| Box::pin(removal::expired(place))),
    ("a store knows its rules, and is emptied once", |place| Box::pin(input(place))),
    ("tenants share nothing", |place| Box::pin(retention::tenants(place))),
    ("expired events stay counted, and can be restored", |place| Box::pin(retention::expired(place))),
    ("events expire in bounded steps", |place| Box::pin(retention::expiry_in_steps(place))),
    ("answers are bounded and sums are not", |place| Box::pin(retention::limits(place))),
];

pub async fn counts_once(place: &Location) {
    let store = place.open().await;
    assert_eq!(store.offsets().await.unwrap(), BTreeMap::new());
    assert_eq!(all(&store).await, Bucket::default());
    let first = batch(3, 0, 14, vec![write(10, event("a", "m", "1", 5)), write(12, event("a", "m", "2", 6))]);
    assert_eq!(store.apply(first.clone()).await.unwrap(), []);
    assert_eq!(store.apply(first).await.unwrap(), [(source(3), 10), (source(3), 12)]);
    // The first record was written already, and the batch ends with offsets without a record.
    let second = [write(12, event("a", "m", "2", 6)), write(14, event("b", "m", "4", 7))];
    assert_eq!(store.apply(batch(3, 12, 20, second.to_vec())).await.unwrap(), [(source(3), 12)]);
    assert_eq!(store.offsets().await.unwrap(), BTreeMap::from([(source(3), 20)]));
    assert_eq!((all(&store).await.count, all(&store).await.sum.to_string()), (3, "7".into()));
    assert_eq!(store.totals().await.unwrap(), Totals { processed: 3, ..Totals::default() });
    store.probe().await.unwrap();
    drop(store);
    let store = place.open().await;
    assert_eq!(store.offsets().await.unwrap(), BTreeMap::from([(source(3), 20)]));
    assert_eq!(all(&store).await.count, 3);
    let id = event("b", "m", "4", 7).id();
    let none = EventLookup { tenant: Default::default(), id: EventId::of(b"none"), time_ms: None };
    let row = &store
        .get(vec![EventLookup { tenant: Default::default(), id, time_ms: Some(7) }, none])
        .await
        .unwrap()[&id];
    assert_eq!((row.topic.as_str(), row.partition, row.offset), ("ingest.events", 3, 14));
    assert_eq!((row.time_ms, row.received_ms, row.status), (7, 1014, Status::Processed));
}

async fn input(place: &Location) {
    let store = place.open().await;
    let new = store.input().await.unwrap();
    let rules = |revision: u8| AppliedRules { revision: revision.into(), digest: [revision; 16] };
    let raw = |offset, revision| Write {
        rules: Some(rules(revision)),
        ..write(offset, event("a", "m", "1", offset))
    };
    let first = batch(0, 0, 3, vec![write(0, event("a", "m", "1", 0)), raw(1, 1), raw(2, 1)]);
    store.apply(first.clone()).await.unwrap();
    // The store skips the first record, so its rules do not count.
    store.apply(batch(0, 2, 6, vec![raw(2, 9), raw(3, 1), raw(4, 2), raw(5, 2)])).await.unwrap();
    let reading = |revision, first_offset: i64, last_offset: i64| Reading {
        source: source(0),
        rules: rules(revision),
        first_offset,
        first_ms: 1000 + first_offset,
        last_offset,
        newest_ms: 1000 + last_offset,
    };
    let filled = store.input().await.unwrap();
    assert_eq!(filled.readings, [reading(1, 1, 3), reading(2, 4, 5)]);
    assert_ne!(filled.digest(), new.digest());
    let find = |wanted: i64| store.find_record(Arc::new(move |_, offset, _| offset == wanted));
    assert_eq!((find(4).await.unwrap(), find(6).await.unwrap()), (Some((source(0), 4)), None));
    store.rewind(source(0), 3).await.unwrap();
    assert_eq!(store.input().await.unwrap().readings, [Reading { last_offset: 2, ..reading(1, 1, 3) }]);

    store.merge(Default::default()).await.unwrap();
    assert!(store.clear(filled.generation).await.unwrap());
    assert_eq!(Input { generation: new.generation, ..store.input().await.unwrap() }, new);
    assert_eq!((all(&store).await, store.totals().await.unwrap()), (Bucket::default(), Totals::default()));
    store.apply(first).await.unwrap();
    assert!(!store.clear(filled.generation).await.unwrap(), "a second gateway has seen the same input");
    assert_eq!(all(&store).await.count, 3);
}

/// Its time is that of its first arrival.
async fn undated(place: &Location) {
    let store = place.open().await;
    let id = EventId::of(b"delivery 7");
    let arrived =
        |offset, time_ms| Write { id, undated: true, ..write(offset, event("a", "m", "1", time_ms)) };
    store.apply(batch(0, 0, 2, vec![arrived(0, 5), arrived(1, 6)])).await.unwrap();
    assert_eq!(store.apply(batch(0, 2, 3, vec![arrived(2, 900)])).await.unwrap(), [(source(0), 2)]);
    assert_eq!(all(&store).await.count, 1);
    let row =
        &store.get(vec![EventLookup { tenant: Default::default(), id, time_ms: None }]).await.unwrap()[&id];
    assert_eq!((row.time_ms, row.offset), (5, 0));
}

async fn gap(place: &Location) {
    let store = place.open().await;
    store.apply(batch(0, 0, 2, vec![write(1, event("a", "m", "1", 5))])).await.unwrap();
    let mut two = batch(1, 0, 1, vec![write(0, event("b", "m", "1", 5))]).to_vec();
    two.extend(batch(0, 3, 4, vec![write(3, event("c", "m", "1", 5))]).to_vec());
    let error = store.apply(two.into()).await.unwrap_err();
    assert_eq!(error, StoreError::Behind { of: source(0), next: 2 });
    // An unknown source starts at offset 0, because the store may have been emptied.
    let error = store.apply(batch(1, 500, 501, vec![write(500, event("b", "m", "1", 5))])).await.unwrap_err();
    assert_eq!(error, StoreError::Behind { of: source(1), next: 0 });
    assert_eq!(store.offsets().await.unwrap(), BTreeMap::from([(source(0), 2)]));
    assert_eq!(all(&store).await.count, 1);
}

/// After an unclean election, other records replace some that were counted.
async fn cut(place: &Location) {
    let store = place.open().await;
    let all_of = |from: i64, next: i64, client: &str| {
        let writes = (from..next).map(|offset| write(offset, event(client, "m", "1", offset)));
        batch(0, from, next, writes.collect())
    };
    store.apply(all_of(0, 10, "a")).await.unwrap();
    let at = |next, epoch| BTreeMap::from([(source(0), Position { next, epoch })]);
    assert_eq!(store.positions().await.unwrap(), at(10, 4));
    store.rewind(source(0), 20).await.unwrap();
    store.rewind(source(1), 0).await.unwrap();
    assert_eq!(store.positions().await.unwrap(), at(10, 4), "it never moves forward");
    store.rewind(source(0), 6).await.unwrap();
    assert_eq!(store.positions().await.unwrap(), at(6, -1));
    // One event was already counted before the truncation.
    let mut next = all_of(6, 10, "b").to_vec();
    next[0].writes[0] = write(6, event("a", "m", "1", 6));
    assert_eq!(store.apply(next.into()).await.unwrap(), [(source(0), 6)]);
    assert_eq!((all(&store).await.count, store.offsets().await.unwrap()[&source(0)]), (13, 10));
}

async fn one_event(place: &Location) {
    let store = place.open().await;
    let same = || event("a", "m", "12.50", 5);
    let twice = vec![write(0, same()), write(1, same())];
    assert_eq!(store.apply(batch(0, 0, 2, twice)).await.unwrap(), [(source(0), 1)]);
    assert_eq!(store.apply(batch(1, 0, 1, vec![write(0, same())])).await.unwrap(), [(source(1), 0)]);
    assert_eq!(store.totals().await.unwrap(), Totals { processed: 1, duplicates: 2, ..Totals::default() });
    assert_eq!(all(&store).await.sum.to_string(), "12.5");
    let row = &store.get(vec![sought(&same())]).await.unwrap()[&same().id()];
    assert_eq!((row.partition, row.offset), (0, 0));
}

async fn refused(place: &Location) {
    let store = place.open().await;
    let rejected = Write {
        verdict: Verdict::Rejected { client: Some("a".into()), reason: "invalid_amount: no".into() },
        original: Some("{\"count\":\"many\"}".into()),
        ..write(0, event("-", "-", "0", 0))
    };
    let failed = failed(1, event("a", "m", "3", 40));
    store.apply(batch(0, 0, 2, vec![rejected.clone(), failed.clone()])).await.unwrap();
    assert_eq!(store.totals().await.unwrap(), Totals { rejected: 1, failed: 1, ..Totals::default() });
    assert_eq!(all(&store).await, Bucket::default());
    let list = |status, client: Option<&str>| EventFilter {
        status,
        client: client.map(str::to_owned),
        limit: 10,
        ..EventFilter::default()
    };
    let found = store.list(list(Some(Status::Rejected), Some("a"))).await.unwrap();
    assert_eq!(found.len(), 1);
    assert_eq!(found[0].id, rejected.id);
    assert_eq!(found[0].reason.as_deref(), Some("invalid_amount: no"));
    assert_eq!(found[0].original.as_deref(), Some("{\"count\":\"many\"}"));
    assert_eq!((found[0].time_ms, found[0].metric.as_deref(), &found[0].amount), (1000, None, &None));
    let found = store.list(list(Some(Status::Failed), None)).await.unwrap();
    assert_eq!((found.len(), found[0].attempts, found[0].metric.as_deref()), (1, Some(5), Some("m")));
    assert_eq!(store.list(list(Some(Status::Processed), None)).await.unwrap(), []);
    assert_eq!(store.list(list(Some(Status::Failed), Some("b"))).await.unwrap(), []);
    assert_eq!(store.list(list(None, None)).await.unwrap().len(), 2);
    // A rejected event is identified by its bytes, whenever it arrives.
    let again = Write { received_ms: 5000, offset: 2, ..rejected.clone() };
    assert_eq!(store.apply(batch(0, 2, 3, vec![again])).await.unwrap(), [(source(0), 2)]);
    assert_eq!(store.totals().await.unwrap(), Totals { rejected: 1, failed: 1, duplicates: 1, processed: 0 });
    let sought = EventLookup { tenant: Default::default(), id: rejected.id, time_ms: None };
    assert_eq!(store.get(vec![sought]).await.unwrap()[&rejected.id].offset, 0);
}

async fn redriven(place: &Location) {
    let store = place.open().await;
    let event = || event("a", "m", "3", 40);
    let again = |offset| Write { redriven: true, ..write(offset, event()) };
    // A second failure of an event does not change it. If it is redriven, it counts once.
    store.apply(batch(0, 0, 2, vec![failed(0, event()), failed(1, event())])).await.unwrap();
    assert_eq!(store.totals().await.unwrap(), Totals { failed: 1, duplicates: 1, ..Totals::default() });
    store.apply(batch(0, 2, 3, vec![again(2)])).await.unwrap();
    store
        .apply(batch(0, 3, 5, vec![again(3), Write { redriven: true, ..failed(4, event()) }]))
        .await
        .unwrap();
    assert_eq!(store.totals().await.unwrap(), Totals { processed: 1, duplicates: 3, ..Totals::default() });
    assert_eq!((all(&store).await.count, all(&store).await.sum.to_string()), (1, "3".into()));
    let row = &store.get(vec![sought(&event())]).await.unwrap()[&event().id()];
    assert_eq!(
        (row.status, &row.reason, row.attempts, &row.original),
        (Status::Processed, &None, None, &None)
    );
    assert_eq!(row.offset, 2, "the row names the record that counted");
    // Failed and redriven in one batch.
    let other = || same_event("b");
    let second = Write { redriven: true, ..write(6, other()) };
    store.apply(batch(0, 5, 7, vec![failed(5, other()), second])).await.unwrap();
    assert_eq!(store.totals().await.unwrap(), Totals { processed: 2, duplicates: 3, ..Totals::default() });
}

async fn retried(place: &Location) {
    let store = place.open().await;
    let event = || same_event("a");
    store.apply(batch(0, 0, 1, vec![failed(0, event())])).await.unwrap();
    store.apply(batch(0, 1, 3, vec![write(1, event()), write(2, event())])).await.unwrap();
    assert_eq!(store.totals().await.unwrap(), Totals { processed: 1, duplicates: 1, ..Totals::default() });
    let row = &store.get(vec![sought(&event())]).await.unwrap()[&event().id()];
    assert_eq!((row.offset, row.received_ms, all(&store).await.count), (1, 1001, 1));
}

fn same_event(client: &str) -> Event {
    event(client, "m", "3", 40)
}

async fn exact(place: &Location) {
    let store = place.open().await;
    let amounts = ["0.1", "0.2", "-999999999999999999.999999999999999999", "999999999999999999"];
    let writes = amounts
        .iter()
        .enumerate()
        .map(|(at, amount)| write(at as i64, event("é漢\"'\\ %_", "m", amount, at as i64)));
    store.apply(batch(0, 0, 4, writes.collect())).await.unwrap();
    for query in [
        AggregateQuery::default(),
        AggregateQuery { from_ms: Some(0), to_ms: Some(4), ..AggregateQuery::default() },
    ] {
        let query = AggregateQuery { by_client: true, ..query };
        let groups = store.aggregate(query).await.unwrap();
        let bucket = &groups[&(Some("é漢\"'\\ %_".into()), None)];
        assert_eq!(bucket.sum.to_string(), "-0.699999999999999999");
        assert_eq!(bucket.min.as_ref().unwrap().to_string(), amounts[2]);
        assert_eq!(bucket.max.as_ref().unwrap().to_string(), amounts[3]);
        assert_eq!(bucket.sum.mean(bucket.count).unwrap().to_string(), "-0.175");
    }
}

/// A member that lost its partition without noticing writes the same records as the new owner.
async fn two_writers(place: &Location) {
    let old = place.open().await;
    let new = place.open().await;
    let part = |at: i64| {
        let writes = (at * 10..at * 10 + 10).map(|offset| write(offset, event("a", "m", "1", offset)));
        batch(0, at * 10, at * 10 + 10, writes.collect())
    };
    let bring = |store: Arc<dyn Store>| async move {
        for at in 0..20 {
            let mut tries = 0;
            while let Err(error) = store.apply(part(at)).await {
                assert!(matches!(error, StoreError::Unavailable(_)), "{error}");
                tries += 1;
                assert!(tries < 20, "{error}");
            }
        }
    };
    tokio::join!(bring(old.clone()), bring(new.clone()));
    assert_eq!(new.offsets().await.unwrap(), BTreeMap::from([(source(0), 200)]));
    assert_eq!((all(&old).await.count, all(&new).await.sum.to_string()), (200, "200".into()));
}
