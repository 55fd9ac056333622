//! Cases of the contract about tenants, expiry and limits.

use crate::Location;
use crate::events::*;
use std::collections::BTreeMap;
use strandline_ingest::normalise::EventId;
use strandline_ingest::store::*;

/// Even equal ids do not make two tenants share anything.
pub async fn tenants(place: &Location) {
    let store = place.open().await;
    let acme = tenant("acme");
    let other = tenant("o'ther");
    let same = || event("a", "m", "2", 5);
    let writes = [write(0, same()), write(1, same()), write(2, same()), rejected(3), rejected(4)];
    let owners = [&acme, &other, &other, &acme, &other];
    let writes =
        writes.into_iter().zip(owners).map(|(write, owner)| Write { tenant: owner.clone(), ..write });
    assert_eq!(store.apply(batch(0, 0, 5, writes.collect())).await.unwrap(), [(source(0), 2)]);
    store.merge(acme.clone()).await.unwrap();
    assert_eq!(all(&store).await, Bucket::default());
    assert_eq!(store.get(vec![sought(&same())]).await.unwrap(), BTreeMap::new());
    for (owner, offset) in [(&acme, 0), (&other, 1)] {
        let sums =
            store.aggregate(AggregateQuery { tenant: owner.clone(), ..AggregateQuery::default() }).await;
        assert_eq!(sums.unwrap()[&(None, None)].count, 1);
        let row = &store.get(vec![EventLookup { tenant: owner.clone(), ..sought(&same()) }]).await.unwrap()
            [&same().id()];
        assert_eq!((&row.tenant, row.offset), (owner, offset));
        let filter = EventFilter {
            tenant: owner.clone(),
            status: Some(Status::Rejected),
            limit: 9,
            ..Default::default()
        };
        assert_eq!(store.list(filter).await.unwrap().len(), 1);
    }
    let one = Totals { processed: 1, rejected: 1, ..Totals::default() };
    let expected = BTreeMap::from([(acme, one), (other, Totals { duplicates: 1, ..one })]);
    assert_eq!(store.tenant_totals(None).await.unwrap(), expected);
    assert_eq!(store.tenant_totals(Some(0..60_000)).await.unwrap(), expected);
    assert_eq!(store.tenant_totals(Some(60_000..i64::MAX)).await.unwrap(), BTreeMap::new());
    assert_eq!(store.totals().await.unwrap(), Totals { processed: 2, rejected: 2, failed: 0, duplicates: 1 });
}

fn everything() -> Expiry {
    Expiry { before_ms: 1_000_000, archived: BTreeMap::from([(source(0), i64::MAX)]), ..Expiry::default() }
}

pub async fn expired(place: &Location) {
    let store = place.open().await;
    let dated = || event("a", "m", "2", 30_000);
    let undated = |offset, time_ms| Write {
        id: EventId::of(b"delivery"),
        undated: true,
        ..write(offset, event("a", "m", "3", time_ms))
    };
    let sent = |from: i64| {
        let writes = [write(from, dated()), undated(from + 1, 70_000 + from), rejected(from + 2)];
        batch(0, from, from + 4, [&writes[..], &[failed(from + 3, event("a", "m", "4", 9))]].concat())
    };
    store.apply(sent(0)).await.unwrap();
    let list = async || store.list(EventFilter { limit: 9, ..EventFilter::default() }).await.unwrap();
    let before = list().await;
    assert!(!store.expire(everything()).await.unwrap());
    assert_eq!(list().await.iter().map(|row| row.status).collect::<Vec<_>>(), [Status::Failed]);
    let row = &store.get(vec![sought(&dated())]).await.unwrap()[&dated().id()];
    assert_eq!((row.expired, row.status, &row.client, row.offset), (true, Status::Processed, &None, 0));
    assert_eq!(store.apply(sent(4)).await.unwrap().len(), 4);
    let totals = Totals { processed: 2, rejected: 1, failed: 1, duplicates: 4 };
    assert_eq!(store.totals().await.unwrap(), totals);
    let until = |to_ms| store.aggregate(AggregateQuery { to_ms: Some(to_ms), ..AggregateQuery::default() });
    assert_eq!(until(60_000).await.unwrap()[&(None, None)].count, 1);
    assert_eq!(until(65_000).await.unwrap()[&(None, None)].count, 1, "nothing has expired in the cut part");
    assert_eq!(until(80_000).await.unwrap_err(), StoreError::Expired { minute_ms: 60_000 });
    // Any record of a dated event restores it, with the time and the offset of the first. Unknown events are ignored.
    let records =
        [sent(4).to_vec(), batch(1, 0, 1, vec![write(0, event("new", "m", "1", 5))]).to_vec()].concat();
    assert_eq!(store.restore(records.clone().into()).await.unwrap(), 2);
    assert_eq!(store.restore(records.into()).await.unwrap(), 0);
    // The duplicate of an event with an id of its own may have another amount.
    assert_eq!(store.restore(sent(0)).await.unwrap(), 1);
    assert_eq!((list().await, store.totals().await.unwrap()), (before, totals));
    assert_eq!(until(80_000).await.unwrap()[&(None, None)].sum.to_string(), "5");
}

/// Events that must stay do not keep an expiry from reaching those behind them.
pub async fn expiry_in_steps(place: &Location) {
    let store = place.open().await;
    let all_events = batch(0, 0, 5_000, (0..5_000).map(|at| write(at, event("a", "m", "1", at))).collect());
    store.apply(all_events.clone()).await.unwrap();
    let expiry = Expiry { except: vec![0..2_000, 2_000..2_500], ..everything() };
    let mut steps = 1;
    while store.expire(expiry.clone()).await.unwrap() {
        steps += 1;
    }
    assert_eq!(steps, 3);
    assert_eq!(
        store.list(EventFilter { limit: 1, ..EventFilter::default() }).await.unwrap()[0].time_ms,
        2_499
    );
    assert_eq!(store.restore(all_events).await.unwrap(), 2_500);
    assert_eq!(all(&store).await.count, 5_000);
}

pub async fn limits(place: &Location) {
    let store = place.open().await;
    let writes = (0..200).map(|at| write(at, event(&format!("c{at}"), "m", "999999999999999999", at)));
    store.apply(batch(0, 0, 200, writes.collect())).await.unwrap();
    store.merge(Default::default()).await.unwrap();
    assert_eq!(all(&store).await.sum.to_string(), "199999999999999999800");
    let edges_ms = (0..=1_000).map(|minute| minute * 60_000).collect();
    let query = SeriesQuery { edges_ms, by_client: true, ..SeriesQuery::default() };
    assert_eq!(store.series(query.clone()).await.unwrap_err(), StoreError::TooManyPoints);
    let top = store.series(SeriesQuery { top: Some((2, Rank::Sum)), ..query }).await.unwrap();
    assert_eq!(top.iter().map(|series| series.key.0.as_deref().unwrap()).collect::<Vec<_>>(), ["c0", "c1"]);
    assert_eq!(store.series(SeriesQuery::default()).await.unwrap(), []);
    assert!(store.series(SeriesQuery { edges_ms: vec![2, 1], ..SeriesQuery::default() }).await.is_err());
}
