//! Random batches, merges, expiries and queries, compared with a simple model.

use crate::Location;
use crate::events::*;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_ingest::normalise::{Amount, Event, EventId};
use strandline_ingest::store::*;
use strandline_ingest::tenant::Tenant;

const MINUTE: i64 = 60_000;
const DAY: i64 = 86_400_000;
/// Midnight, a time of the same day, a later month, and the Unix epoch, before which times are negative.
const TIMES: [i64; 4] = [1_705_276_800_000, 1_705_314_600_000, 1_705_276_800_000 + 40 * DAY, -3 * MINUTE];

/// An event in the model.
struct Row {
    write: Write,
    event: Event,
    partition: i32,
    expired: bool,
}

struct Model {
    rng: StdRng,
    store: Arc<dyn Store>,
    rows: BTreeMap<(Tenant, EventId), Row>,
    /// Tenant and arrival of each duplicate.
    duplicates: Vec<(Tenant, i64)>,
    next: [i64; 3],
}

/// Compares all kinds of queries with a simple model, while events arrive, are merged, expire and are restored.
pub async fn model(place: &Location) {
    let rng = StdRng::seed_from_u64(12);
    let store = place.open().await;
    let mut model = Model { rng, store, rows: BTreeMap::new(), duplicates: Vec::new(), next: [0; 3] };
    for round in 0..12 {
        for _ in 0..4 {
            model.apply().await;
        }
        let tenant = model.tenant();
        model.store.merge(tenant).await.unwrap();
        match round {
            5 | 8 | 10 => model.expire().await,
            7 | 11 => model.restore().await,
            _ => {}
        }
        for _ in 0..20 {
            model.series().await;
            model.list().await;
        }
        model.totals().await;
    }
}

impl Model {
    fn tenant(&mut self) -> Tenant {
        tenant(["default", "acme"][self.rng.random_range(0..2)])
    }

    fn name(&mut self, letter: char, of: u32) -> String {
        // Mostly few names, so that they meet; and more than share a row or a word of a bitmap.
        let of = if self.rng.random_bool(0.7) { 3 } else { of };
        format!("{letter}{}", self.rng.random_range(0..of))
    }

    fn filter(&mut self, letter: char, of: u32) -> Option<String> {
        self.rng.random_bool(0.3).then(|| self.name(letter, of))
    }

    /// Times close together and far apart, at and near the limits of periods.
    fn time(&mut self) -> i64 {
        let spread = *[2, 90_000, 5_000_000, 200_000_000, 9_000_000_000].choose(&mut self.rng).unwrap();
        TIMES.choose(&mut self.rng).unwrap() + self.rng.random_range(0..spread)
    }

    fn edge(&mut self) -> i64 {
        let unit = *[1, MINUTE, MINUTE, 15 * MINUTE, 60 * MINUTE, DAY].choose(&mut self.rng).unwrap();
        self.time().div_euclid(unit) * unit
    }

    fn some_write(&mut self, offset: i64) -> (Write, Event) {
        let tenant = self.tenant();
        let received_ms = self.time();
        let event = if self.rng.random_bool(0.1) && !self.rows.is_empty() {
            self.rows.values().nth(self.rng.random_range(0..self.rows.len())).unwrap().event.clone()
        } else {
            let amount = match self.rng.random_range(0..10) {
                0 => "0".to_owned(),
                _ => format!("{}.{:02}", self.rng.random_range(-50..500), self.rng.random_range(0..100)),
            };
            event(&self.name('c', 150), &self.name('m', 40), &amount, self.time())
        };
        (Write { tenant, received_ms, ..write(offset, event.clone()) }, event)
    }

    async fn apply(&mut self) {
        let mut batches = Vec::new();
        for partition in 0..3 {
            let from = self.next[partition as usize];
            let next = from + self.rng.random_range(0..60);
            let mut writes = Vec::new();
            for offset in from..next {
                let (write, event) = self.some_write(offset);
                writes.push(write.clone());
                let key = (write.tenant.clone(), write.id);
                match self.rows.contains_key(&key) {
                    true => self.duplicates.push((write.tenant, write.received_ms)),
                    false => drop(self.rows.insert(key, Row { write, event, partition, expired: false })),
                }
            }
            self.next[partition as usize] = next;
            batches.extend(batch(partition, from, next, writes).to_vec());
        }
        self.store.apply(batches.into()).await.unwrap();
    }

    async fn expire(&mut self) {
        let archived = BTreeMap::from([(source(0), self.next[0]), (source(1), self.next[1] / 2)]);
        let gap_ends = BTreeMap::from([(source(1), self.next[1] / 8)]);
        let tenant = self.tenant();
        let before_ms = TIMES[2];
        let kept = TIMES[1]..TIMES[1] + 10 * MINUTE;
        for row in self.rows.values_mut().filter(|row| row.write.tenant == tenant) {
            row.expired |= row.event.time_ms.max(row.write.received_ms) < before_ms
                && archived.get(&source(row.partition)).is_some_and(|end| row.write.offset < *end)
                && gap_ends.get(&source(row.partition)).is_none_or(|end| row.write.offset >= *end)
                && !kept.contains(&row.event.time_ms);
        }
        let expiry = Expiry { tenant, before_ms, archived, gap_ends, except: vec![kept] };
        while self.store.expire(expiry.clone()).await.unwrap() {}
    }

    async fn restore(&mut self) {
        let mut writes = Vec::new();
        let mut expected = 0;
        for row in self.rows.values_mut().filter(|row| row.write.offset % 2 == 0) {
            expected += u64::from(std::mem::take(&mut row.expired));
            writes.push(row.write.clone());
        }
        assert!(expected > 0);
        assert_eq!(self.store.restore(batch(9, 0, 0, writes)).await.unwrap(), expected);
    }

    async fn totals(&mut self) {
        let from = self.time();
        let to = self.time();
        for range in [None, Some(from.min(to)..from.max(to) + 1)] {
            let counts = |received_ms: i64| {
                let minute = received_ms.div_euclid(MINUTE) * MINUTE;
                range.as_ref().is_none_or(|range| minute + MINUTE > range.start && minute < range.end)
            };
            let mut expected: BTreeMap<Tenant, Totals> = BTreeMap::new();
            for row in self.rows.values().filter(|row| counts(row.write.received_ms)) {
                expected.entry(row.write.tenant.clone()).or_default().processed += 1;
            }
            for (tenant, _) in self.duplicates.iter().filter(|(_, received_ms)| counts(*received_ms)) {
                expected.entry(tenant.clone()).or_default().duplicates += 1;
            }
            assert_eq!(self.store.tenant_totals(range.clone()).await.unwrap(), expected, "{range:?}");
        }
    }

    async fn list(&mut self) {
        let known = &self.rows.values().nth(self.rng.random_range(0..self.rows.len())).unwrap();
        let cursor = (known.event.time_ms, known.write.id);
        let filter = EventFilter {
            tenant: self.tenant(),
            client: self.filter('c', 160),
            metric: self.filter('m', 40),
            status: self.rng.random_bool(0.5).then_some(Status::Processed),
            from_ms: self.rng.random_bool(0.5).then(|| self.edge()),
            to_ms: self.rng.random_bool(0.5).then(|| self.edge()),
            before: self.rng.random_bool(0.5).then_some(cursor),
            limit: self.rng.random_range(0..30),
            skip: self.rng.random_range(0..20),
        };
        let listed = self.rows.values().filter(|row| {
            row.write.tenant == filter.tenant
                && !row.expired
                && filter.client.as_ref().is_none_or(|client| *client == row.event.client)
                && (filter.from_ms.unwrap_or(i64::MIN)..filter.to_ms.unwrap_or(i64::MAX))
                    .contains(&row.event.time_ms)
                && filter.metric.as_ref().is_none_or(|metric| *metric == row.event.metric)
                && filter.before.is_none_or(|before| (row.event.time_ms, row.write.id) < before)
        });
        let listed: BTreeMap<_, _> = listed.map(|row| ((row.event.time_ms, row.write.id), row)).collect();
        let page = listed.values().rev().skip(filter.skip as usize).take(filter.limit as usize);
        let expected: Vec<_> = page
            .map(|row| (row.write.id, Some(row.event.amount.clone()), row.partition, row.write.offset))
            .collect();
        let found = self.store.list(filter.clone()).await.unwrap().into_iter();
        let found: Vec<_> = found.map(|row| (row.id, row.amount, row.partition, row.offset)).collect();
        assert_eq!(found, expected, "{filter:?}");
    }

    fn some_query(&mut self) -> SeriesQuery {
        let mut edges_ms: Vec<i64> = (0..self.rng.random_range(2..6)).map(|_| self.edge()).collect();
        if self.rng.random_bool(0.3) {
            let step = *[MINUTE, 60 * MINUTE, DAY].choose(&mut self.rng).unwrap();
            edges_ms = (0..20).map(|at| TIMES[0] - 45 * MINUTE + at * step).collect();
        }
        edges_ms.extend([i64::MIN, i64::MAX].into_iter().filter(|_| self.rng.random_bool(0.2)));
        edges_ms.sort_unstable();
        let top = (self.rng.random_range(1..12), if self.rng.random() { Rank::Count } else { Rank::Sum });
        SeriesQuery {
            tenant: self.tenant(),
            client: self.filter('c', 160),
            metric: self.filter('m', 45),
            edges_ms,
            by_client: self.rng.random(),
            by_metric: self.rng.random(),
            top: self.rng.random_bool(0.4).then_some(top),
            distinct_clients: self.rng.random(),
            percentiles: self.rng.random(),
        }
    }

    /// The events of each group and interval, with the groups in the order of the response.
    fn groups(&self, query: &SeriesQuery) -> Vec<(GroupKey, Vec<Vec<&Event>>)> {
        let mut groups: BTreeMap<GroupKey, Vec<Vec<&Event>>> = BTreeMap::new();
        for Row { event, .. } in self.rows.values().filter(|row| row.write.tenant == query.tenant) {
            if let Some(interval) =
                query.edges_ms.windows(2).position(|ends| (ends[0]..ends[1]).contains(&event.time_ms))
                && query.client.as_ref().is_none_or(|client| *client == event.client)
                && query.metric.as_ref().is_none_or(|metric| *metric == event.metric)
            {
                let key = (
                    query.by_client.then(|| event.client.clone()),
                    query.by_metric.then(|| event.metric.clone()),
                );
                groups.entry(key).or_insert_with(|| vec![Vec::new(); query.edges_ms.len() - 1])[interval]
                    .push(event);
            }
        }
        let mut groups: Vec<_> = groups.into_iter().collect();
        if let Some((count, rank)) = query.top {
            groups.sort_by_cached_key(|(_, intervals)| {
                let all = bucket(&intervals.concat());
                Reverse(if rank == Rank::Count { (all.count, Amount::zero()) } else { (0, all.sum) })
            });
            groups.truncate(count);
        }
        groups
    }

    /// Whether an expired event is inside the range, in a minute that an edge cuts.
    fn cuts_expired(&self, query: &SeriesQuery) -> bool {
        let edges = &query.edges_ms;
        let is_cut = |time_ms: i64| {
            edges.iter().any(|edge| {
                edge.rem_euclid(MINUTE) != 0 && edge.div_euclid(MINUTE) == time_ms.div_euclid(MINUTE)
            })
        };
        let expired = self.rows.values().filter(|row| row.expired && row.write.tenant == query.tenant);
        expired
            .map(|row| row.event.time_ms)
            .any(|time| (edges[0]..edges[edges.len() - 1]).contains(&time) && is_cut(time))
    }

    async fn series(&mut self) {
        let query = self.some_query();
        let found = self.store.series(query.clone()).await;
        if self.cuts_expired(&query) {
            return assert!(matches!(found, Err(StoreError::Expired { .. })), "{query:?}");
        }
        let found = found.unwrap();
        let expected = self.groups(&query);
        let keys: Vec<_> = expected.iter().map(|(key, _)| key).collect();
        assert_eq!(found.iter().map(|series| &series.key).collect::<Vec<_>>(), keys, "{query:?}");
        for (series, (_, intervals)) in found.iter().zip(&expected) {
            assert_eq!(series.points.len(), intervals.len());
            series.points.iter().zip(intervals).for_each(|(point, events)| compare(&query, point, events));
        }
        let from_ms = query.edges_ms[0];
        let to_ms = query.edges_ms[1];
        let whole = SeriesQuery { edges_ms: vec![from_ms, to_ms], top: None, ..query.clone() };
        let expected = self.groups(&whole).into_iter().map(|(key, intervals)| (key, bucket(&intervals[0])));
        let SeriesQuery { tenant, client, metric, by_client, by_metric, .. } = query;
        let from_ms = (from_ms > i64::MIN).then_some(from_ms);
        let to_ms = Some(to_ms);
        let query = AggregateQuery { tenant, client, metric, from_ms, to_ms, by_client, by_metric };
        assert_eq!(
            self.store.aggregate(query).await.unwrap(),
            expected.collect::<BTreeMap<_, _>>(),
            "{whole:?}"
        );
    }
}

fn bucket(events: &[&Event]) -> Bucket {
    let amounts = || events.iter().map(|event| &event.amount);
    let mut sum = Amount::zero();
    amounts().for_each(|amount| sum.add(amount));
    Bucket { count: events.len() as u64, sum, min: amounts().min().cloned(), max: amounts().max().cloned() }
}

fn compare(query: &SeriesQuery, point: &Point, events: &[&Event]) {
    assert_eq!(point.bucket, bucket(events), "{query:?}");
    let clients: BTreeSet<&str> = events.iter().map(|event| event.client.as_str()).collect();
    assert_eq!(point.clients, query.distinct_clients.then_some(clients.len() as u64), "{query:?}");
    if !query.percentiles || events.is_empty() {
        return assert_eq!(point.sketch.quantile(0.5), None);
    }
    let mut amounts: Vec<f64> =
        events.iter().map(|event| event.amount.to_string().parse().unwrap()).collect();
    amounts.sort_by(f64::total_cmp);
    for percent in [0, 5, 50, 95, 100] {
        let exact = amounts[(percent * amounts.len()).div_ceil(100).max(1) - 1];
        let found = point.sketch.quantile(percent as f64 / 100.0).unwrap();
        assert!(
            (found - exact).abs() <= exact.abs() * Sketch::RELATIVE_ERROR,
            "p{percent}: {found}, {exact}"
        );
    }
}
