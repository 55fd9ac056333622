//! Cases of the contract in which events are taken back or erased.

use crate::Location;
use crate::events::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;
use strandline_ingest::removal::{Cut, Removal};
use strandline_ingest::store::*;

/// Removes these events, or all, from the first `end` records of a partition.
async fn remove(
    store: &Arc<dyn Store>,
    name: &str,
    (partition, end): (i32, i64),
    events: Option<&[SelectedEvent]>,
) {
    let ends = (0..4).map(|each| if each == partition { end } else { i64::MAX }).collect();
    let topics = [("ingest.events".to_owned(), (source(0).topic_id, ends))].into();
    let removal = Arc::new(Removal {
        id: name.into(),
        tenant: tenant(name),
        events: events.map(|events| events.iter().map(|event| (event.id, event.time_ms)).collect()),
        cut: Cut { newest_ms: i64::MAX, topics, ..Cut::default() },
        ..Removal::default()
    });
    while store.remove(removal.clone()).await.unwrap() {}
    assert!(store.finished_removals().await.unwrap().contains(name));
}

fn upload(id: &str) -> Selection {
    Selection { upload: Some(id.into()), filter: EventFilter { limit: 9_999, ..EventFilter::default() } }
}

fn selected(write: &Write) -> [SelectedEvent; 1] {
    let Verdict::Processed(event) = &write.verdict else { panic!("{write:?}") };
    [SelectedEvent { id: write.id, time_ms: event.time_ms, amount: None }]
}

/// Compares a tenant with one that has never had the events.
pub async fn taken_back(place: &Location) {
    let store = place.open().await;
    let mut rng = StdRng::seed_from_u64(3);
    let mut writes: Vec<Write> = (0..2_000)
        .map(|offset| {
            let spread = [100_000, 50_000_000, 4_000_000_000][offset as usize % 3];
            let [client, metric, amount] = [9, 40, 100_000].map(|most| rng.random_range(0..most).to_string());
            write(offset, event(&client, &metric, &amount, rng.random_range(-spread..spread)))
        })
        .collect();
    writes.extend([
        rejected(2_000),
        failed(2_002, event("only", "m", "1", 5)),
        write(2_004, event("only", "m", "2", 5)),
    ]);
    writes.iter_mut().for_each(|write| write.upload = Some(format!("u{}", write.offset % 2)));
    let rest = writes
        .iter()
        .filter(|write| write.offset % 2 == 1)
        .map(|write| Write { tenant: tenant("twin"), ..write.clone() });
    store.apply(batch(1, 0, 2_005, rest.collect())).await.unwrap();
    store.apply(batch(0, 0, 2_005, writes)).await.unwrap();
    let chosen = store.select(upload("u0")).await.unwrap();
    assert_eq!(chosen.len(), 1_003);
    remove(&store, "default", (0, 2_005), Some(&chosen)).await;
    for minutes in [1, 15, 60, 1_440, 32 * 1_440] {
        for (by_client, by_metric) in [(false, false), (false, true), (true, true)] {
            let edges_ms = (-6..6).map(|at| at * minutes * 60_000).collect();
            let query = SeriesQuery {
                edges_ms,
                by_client,
                by_metric,
                distinct_clients: true,
                percentiles: true,
                ..SeriesQuery::default()
            };
            let twin = store.series(SeriesQuery { tenant: tenant("twin"), ..query.clone() }).await.unwrap();
            assert!(store.series(query.clone()).await.unwrap() == twin, "{query:?}");
        }
    }
    let totals = store.tenant_totals(None).await.unwrap();
    assert_eq!(totals[&tenant("default")], totals[&tenant("twin")]);
    let left = [StoredUpload { id: "u1".into(), received_ms: 1_001, events: 1_000 }];
    assert_eq!(store.uploads(tenant("default"), 9).await.unwrap(), left);
    // An erasure of several steps leaves the other tenant alone.
    let before = all(&store).await;
    store.merge(tenant("twin")).await.unwrap();
    remove(&store, "twin", (1, 2_005), None).await;
    let twin = store.aggregate(AggregateQuery {
        tenant: tenant("twin"),
        by_client: true,
        ..AggregateQuery::default()
    });
    assert_eq!((twin.await.unwrap().len(), store.totals().await.unwrap().processed), (0, 1_000));
    assert_eq!(all(&store).await, before);
}

pub async fn order(place: &Location) {
    let store = place.open().await;
    let other_gateway = place.open().await;
    for (partition, (erases, is_late)) in
        (0..).zip([(true, true), (true, false), (false, true), (false, false)])
    {
        let name = format!("t{partition}");
        // The first event is sent again after the removal.
        let amounts = (0..).zip(["1", "20", "1", "300"]);
        let writes: Vec<_> = amounts
            .map(|(at, amount)| Write { tenant: tenant(&name), ..write(at, event("a", "m", amount, 5)) })
            .collect();
        let first = selected(&writes[0]);
        let log = batch(partition, 0, 4, writes);
        if is_late {
            store.apply(log.clone()).await.unwrap();
        }
        remove(&other_gateway, &name, (partition, 2), (!erases).then_some(&first[..])).await;
        store.apply(log).await.unwrap();
        let sums = store
            .aggregate(AggregateQuery { tenant: tenant(&name), ..AggregateQuery::default() })
            .await
            .unwrap();
        assert_eq!(sums[&(None, None)].sum.to_string(), if erases { "301" } else { "321" }, "{name}");
    }
}

pub async fn expired(place: &Location) {
    let store = place.open().await;
    let wrong = Write { upload: Some("u".into()), ..write(1, event("a", "m", "0", 6)) };
    let log = batch(0, 0, 2, vec![write(0, event("a", "m", "7", 5)), wrong.clone()]);
    store.apply(log.clone()).await.unwrap();
    store
        .expire(Expiry { before_ms: 9_999, archived: [(source(0), 1)].into(), ..Expiry::default() })
        .await
        .unwrap();
    assert_eq!(store.select(upload("u")).await, Err(StoreError::Expired { minute_ms: 0 }));
    // The store of another gateway still had the details.
    remove(&store, "default", (0, 2), Some(&selected(&wrong))).await;
    store.apply(log).await.unwrap();
    let bucket = all(&store).await;
    assert_eq!((bucket.count, bucket.min.unwrap().to_string()), (1, "7".into()));
}
