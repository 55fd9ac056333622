//! Random batches and queries, compared with a simple model.

use crate::Location;
use crate::events::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use strandline_ingest::normalise::{Amount, Event, EventId};
use strandline_ingest::store::*;

/// Compares all kinds of queries with a simple model, for random batches.
pub async fn model(place: &Location) {
    let mut rng = StdRng::seed_from_u64(12);
    let store = place.open().await;
    let mut rows: BTreeMap<EventId, Event> = BTreeMap::new();
    let mut next = [0i64; 3];
    for _ in 0..40 {
        let mut batches = Vec::new();
        for partition in 0..3 {
            let from = next[partition as usize];
            let mut writes = Vec::new();
            // More events than SQLite keeps in `fresh`.
            for offset in from..from + rng.random_range(0..60) {
                // Times close together and far apart, at and near the limits of buckets.
                let base = [1_705_276_800_000i64, 1_705_314_600_000, 1_705_276_800_000 + 40 * 86_400_000];
                let spread = [2i64, 90_000, 5_000_000, 200_000_000, 9_000_000_000];
                let spread = spread[rng.random_range(0..5)];
                let time = base[rng.random_range(0..3)] + rng.random_range(0..spread);
                let amount = format!("{}.{:02}", rng.random_range(-50..50), rng.random_range(0..100));
                let (client, metric) = (rng.random_range(0..4), rng.random_range(0..3));
                let event = event(&format!("c{client}"), &format!("m{metric}"), &amount, time);
                rows.insert(event.id(), event.clone());
                writes.push(write(offset, event));
            }
            next[partition as usize] = writes.last().map_or(from, |write| write.offset + 1);
            batches.extend(batch(partition, from, next[partition as usize], writes).to_vec());
        }
        store.apply(batches.into()).await.unwrap();
    }
    let times: Vec<i64> = rows.values().map(|event| event.time_ms).collect();
    for _ in 0..300 {
        let edge = |rng: &mut StdRng| {
            let time = times[rng.random_range(0..times.len())];
            let rounded = [1, 60_000, 3_600_000, 86_400_000][rng.random_range(0..4)];
            rng.random_bool(0.8).then_some(time / rounded * rounded)
        };
        let pick = |rng: &mut StdRng, letter: char, of: u32| {
            rng.random_bool(0.5).then(|| format!("{letter}{}", rng.random_range(0..of)))
        };
        let query = AggregateQuery {
            tenant: Default::default(),
            client: pick(&mut rng, 'c', 5),
            metric: pick(&mut rng, 'm', 4),
            from_ms: edge(&mut rng),
            to_ms: edge(&mut rng),
            by_client: rng.random(),
            by_metric: rng.random(),
        };
        let in_range = |event: &&Event| {
            query.client.as_ref().is_none_or(|client| *client == event.client)
                && query.from_ms.is_none_or(|from| event.time_ms >= from)
                && query.to_ms.is_none_or(|to| event.time_ms < to)
        };
        let mut expected: BTreeMap<_, (u64, Amount, BTreeSet<Amount>)> = BTreeMap::new();
        let of_metric = |event: &&Event| query.metric.as_ref().is_none_or(|metric| *metric == event.metric);
        for event in rows.values().filter(in_range).filter(of_metric) {
            let key = (
                query.by_client.then(|| event.client.clone()),
                query.by_metric.then(|| event.metric.clone()),
            );
            let (count, sum, all) =
                expected.entry(key).or_insert_with(|| (0, Amount::zero(), BTreeSet::new()));
            *count += 1;
            sum.add(&event.amount);
            all.insert(event.amount.clone());
        }
        let shown =
            |count: u64, sum: &Amount, min: &Amount, max: &Amount| format!("{count} {sum} {min} {max}");
        let expected: BTreeMap<GroupKey, String> = expected
            .into_iter()
            .map(|(key, (count, sum, all))| {
                (key, shown(count, &sum, all.first().unwrap(), all.last().unwrap()))
            })
            .collect();
        let found: BTreeMap<GroupKey, String> = store
            .aggregate(query.clone())
            .await
            .unwrap()
            .into_iter()
            .map(|(key, b)| (key, shown(b.count, &b.sum, b.min.as_ref().unwrap(), b.max.as_ref().unwrap())))
            .collect();
        assert_eq!(found, expected, "{query:?}");

        let (limit, skip) = (rng.random_range(0..30), rng.random_range(0..20));
        let filter = EventFilter {
            tenant: Default::default(),
            before: None,
            client: query.client.clone(),
            status: rng.random_bool(0.5).then_some(Status::Processed),
            from_ms: query.from_ms,
            to_ms: query.to_ms,
            limit,
            skip,
        };
        let mut expected: Vec<_> = rows
            .iter()
            .filter(|(_, event)| in_range(event))
            .map(|(id, event)| (event.time_ms, *id))
            .collect();
        expected.sort_by(|a, b| b.cmp(a));
        let expected: Vec<_> = expected.into_iter().skip(skip as usize).take(limit as usize).collect();
        let found = store.list(filter.clone()).await.unwrap();
        assert_eq!(found.iter().map(|row| (row.time_ms, row.id)).collect::<Vec<_>>(), expected, "{filter:?}");
    }
}
