//! Computes aggregates and series from one snapshot, so that every event counts exactly once.

use super::cells::Cells;
use super::fresh::{Filter, Samples};
use super::groups::{Block, Groups, Key, Shape};
use super::names::Kind;
use super::{Bucket, Sample, View, damaged};
use crate::store::sql::{Sql, collect_each, values};
use crate::store::tenants::{self, State};
use crate::store::time_range::{Intervals, Level, Segment, by_level, join};
use crate::store::{AggregateQuery, GroupKey, MAX_GROUPS, MAX_POINTS, Rank, Series, SeriesQuery, StoreError};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;

/// Maximum number of groups among which the top ones are chosen. Each takes about 100 bytes.
const MAX_RANKED: usize = 1_000_000;

/// Maximum number of single events that a query reads. Each takes 32 bytes.
const MAX_SAMPLES: usize = 4_000_000;

/// See [`Store::aggregate`](crate::store::Store::aggregate).
pub(in crate::store) fn aggregate(
    sql: &dyn Sql,
    query: AggregateQuery,
) -> Result<BTreeMap<GroupKey, Bucket>, StoreError> {
    let AggregateQuery { tenant, client, metric, from_ms, to_ms, by_client, by_metric } = query;
    let from_ms = from_ms.unwrap_or(i64::MIN);
    let edges_ms = vec![from_ms, to_ms.unwrap_or(i64::MAX).max(from_ms)];
    let query =
        SeriesQuery { tenant, client, metric, edges_ms, by_client, by_metric, ..SeriesQuery::default() };
    let groups = series(sql, &query)?.into_iter();
    Ok(groups.filter_map(|mut series| Some((series.key, series.points.pop()?.bucket))).collect())
}

/// See [`Store::series`](crate::store::Store::series).
pub(in crate::store) fn series(sql: &dyn Sql, query: &SeriesQuery) -> Result<Vec<Series>, StoreError> {
    if !query.edges_ms.is_sorted() {
        return Err(StoreError::Unavailable("the edges of the intervals are not ascending".into()));
    }
    if query.edges_ms.len() > MAX_POINTS + 1 {
        return Err(StoreError::TooManyPoints);
    }
    if query.edges_ms.len() < 2 || query.top.is_some_and(|(count, _)| count == 0) {
        return Ok(Vec::new());
    }
    let intervals = Intervals::between(&query.edges_ms);
    let reading = SeriesReader::begin(sql, query, &intervals)?;
    let shape = Shape::of(query, reading.metric, MAX_GROUPS);
    let top = match query.top {
        Some((count, rank)) => {
            let mut totals = Groups::new(shape.for_ranking(MAX_RANKED), None)?;
            reading.add_up(&mut totals, &intervals.joined(), None, |_| 0)?;
            Some(reading.top(&totals, count, rank)?)
        }
        None => None,
    };
    let only: Option<Vec<Key>> = top.as_ref().map(|top| top.iter().map(|(_, key)| *key).collect());
    let mut groups = Groups::new(shape, only.as_deref())?;
    let interval = |time_ms| query.edges_ms.partition_point(|edge| *edge <= time_ms) - 1;
    reading.add_up(&mut groups, &intervals.whole, only.as_deref(), interval)?;
    let named = match top {
        Some(top) => top,
        None => {
            let mut named = reading.name(groups.first_sums().map(|(key, _)| key).collect())?;
            named.sort_unstable();
            named
        }
    };
    named.into_iter().map(|(name, key)| Ok(Series { key: name, points: groups.take(key)? })).collect()
}

/// A query, with the events that it does not find in `rollups`.
struct SeriesReader<'a> {
    sql: &'a dyn Sql,
    query: &'a SeriesQuery,
    view: View,
    /// The numbers of the client and the metric that the query is restricted to.
    client: Option<u32>,
    metric: Option<u32>,
    samples: Samples<'a>,
}

impl<'a> SeriesReader<'a> {
    fn begin(sql: &'a dyn Sql, query: &'a SeriesQuery, intervals: &Intervals) -> Result<Self, StoreError> {
        let state = tenants::state(sql, &query.tenant)?;
        refuse_expired(sql, query, &state, &intervals.cut)?;
        let mut samples = Samples::new(&query.tenant, &state);
        let client = query.client.as_deref();
        let metric = query.metric.as_deref();
        let whole = intervals.joined();
        let is_whole = |time_ms: i64| {
            let next = whole.partition_point(|segment| segment.time.end <= time_ms);
            whole.get(next).is_some_and(|segment| segment.time.start <= time_ms)
        };
        let filter = Filter { client, metric, time: &is_whole };
        let select = "SELECT packed FROM fresh WHERE tenant = $1";
        sql.query(select, &values![&query.tenant], &mut |row| samples.unpack(row.bytes(0)?, &filter))?;
        read_cut_minutes(sql, query, &intervals.cut, &mut samples)?;
        let view = match (query.by_client || client.is_some(), query.by_metric || metric.is_some()) {
            (true, _) => View::Client,
            (false, true) => View::Metric,
            (false, false) => View::Total,
        };
        let client = client.map(|name| samples.clients.index(name));
        let metric = metric.map(|name| samples.metrics.index(name));
        let mut resolve = |kind, is_needed: bool, index: Option<u32>| -> Result<Option<u32>, StoreError> {
            let numbers = if is_needed { samples.resolve(sql, kind)? } else { Vec::new() };
            Ok(index.and_then(|index| numbers.get(index as usize).copied()))
        };
        let client = resolve(Kind::Client, view == View::Client || query.distinct_clients, client)?;
        let metric = resolve(Kind::Metric, query.by_metric || metric.is_some(), metric)?;
        Ok(SeriesReader { sql, query, view, client, metric, samples })
    }

    /// Adds the samples, each to the `interval` of its time, and the cells of `whole`. `only` has the groups that
    /// are wanted, if not all are.
    fn add_up(
        &self,
        groups: &mut Groups,
        whole: &[Segment],
        only: Option<&[Key]>,
        interval: impl Fn(i64) -> usize,
    ) -> Result<(), StoreError> {
        for sample in &self.samples.all {
            groups.add_sample(sample, interval(sample.time_ms))?;
        }
        let view = self.view;
        // The values of the column `client`; `None` for every client.
        let clients: Option<BTreeSet<i64>> = match (view, self.client, only) {
            (View::Client, None, None) => None,
            (View::Client, None, Some(only)) => {
                Some(only.iter().map(|(client, _)| view.client(*client)).collect())
            }
            (_, client, _) => Some([view.client(client.unwrap_or(0))].into()),
        };
        let part = self.metric.map(|metric| i64::from(view.place(metric).0));
        let segments = by_level(whole);
        let mut keys = Vec::new();
        for (level, segments) in Level::ALL.into_iter().zip(&segments) {
            let blocks = |Segment { time, .. }: &Segment| {
                level.block_of(time.start)..level.block_of(time.end - 1) + level.block_ms()
            };
            for blocks in join(segments.iter().map(blocks)) {
                let first = part.unwrap_or(0);
                let last = part.unwrap_or(i64::MAX);
                let key = values![&self.query.tenant, level as i64, blocks.start, blocks.end, first, last];
                match &clients {
                    Some(clients) => {
                        keys.extend(clients.iter().map(|client| [key.clone(), values![*client]].concat()))
                    }
                    None => keys.push(key),
                }
            }
        }
        let (index, condition) = if clients.is_some() {
            ("rollups_by_client", "client = $7")
        } else {
            ("rollups_by_time", "client + 0 > 0")
        };
        let Shape { clients: with_clients, sketches: with_sketches, .. } = groups.shape;
        let select = format!(
            "SELECT level, start_ms, client, part, sums, {}, {} FROM rollups {} WHERE {condition} AND tenant = $1 \
             AND level = $2 AND start_ms >= $3 AND start_ms < $4 AND part >= $5 AND part <= $6",
            if with_clients { "clients" } else { "0" },
            if with_sketches { "sketches" } else { "0" },
            self.sql.indexed_by(index),
        );
        self.sql.query_each(&select, &keys, &mut |row| {
            let number = |at| u32::try_from(row.int(at)?.max(0)).map_err(|_| damaged());
            let level = *Level::ALL.get(number(0)? as usize).ok_or_else(damaged)?;
            let block = Block { view, level, start_ms: row.int(1)?, client: number(2)?, part: number(3)? };
            let column = |is_read: bool, at| if is_read { row.bytes(at) } else { Ok(&[][..]) };
            let cells = Cells::new(row.bytes(4)?, column(with_clients, 5)?, column(with_sketches, 6)?);
            groups.add_row(&block, cells, &segments[level as usize])
        })
    }

    /// The `count` largest groups, the largest first.
    fn top(&self, totals: &Groups, count: usize, rank: Rank) -> Result<Vec<(GroupKey, Key)>, StoreError> {
        let ranked = totals.first_sums().map(|(key, sums)| match rank {
            Rank::Count => (Reverse((0, i128::from(sums.count))), key),
            Rank::Sum => (Reverse((sums.wraps, sums.low)), key),
        });
        let mut ranked: Vec<_> = ranked.collect();
        ranked.sort_unstable();
        // Names decide among equals, so that all stores give the same result.
        if let Some((last, _)) = ranked.get(count - 1).copied() {
            ranked.retain(|(size, _)| *size <= last);
        }
        let named = self.name(ranked.iter().map(|(_, key)| *key).collect())?;
        let mut named: Vec<_> = ranked.into_iter().map(|(size, _)| size).zip(named).collect();
        named.sort_unstable();
        Ok(named.into_iter().take(count).map(|(_, named)| named).collect())
    }

    /// Adds the names to the keys of groups.
    fn name(&self, keys: Vec<Key>) -> Result<Vec<(GroupKey, Key)>, StoreError> {
        let numbers =
            |of: fn(&Key) -> u32| keys.iter().map(of).filter(|number| *number > 0).collect::<Vec<_>>();
        let clients = self.samples.clients.look_up(self.sql, numbers(|key| key.0))?;
        let metrics = self.samples.metrics.look_up(self.sql, numbers(|key| key.1))?;
        let name = |names: &HashMap<u32, String>, number: u32| {
            (number > 0).then(|| names.get(&number).cloned().ok_or_else(damaged)).transpose()
        };
        keys.iter().map(|key| Ok(((name(&clients, key.0)?, name(&metrics, key.1)?), *key))).collect()
    }
}

/// Fails if a processed event in one of these parts of minutes has expired: it cannot be told from the others.
fn refuse_expired(
    sql: &dyn Sql,
    query: &SeriesQuery,
    state: &State,
    cut: &[Range<i64>],
) -> Result<(), StoreError> {
    let cut = cut.iter().filter(|time| state.may_have_expired(time.start));
    let keys: Vec<_> = cut.map(|time| values![&query.tenant, time.start, time.end]).collect();
    let select = "SELECT time_ms FROM expired WHERE tenant = $1 AND time_ms >= $2 AND time_ms < $3 AND status = 0 LIMIT 1";
    match collect_each(sql, select, &keys, |row| row.int(0))?.first() {
        Some(time_ms) => Err(StoreError::Expired { minute_ms: Level::Minute.start_of(*time_ms) }),
        None => Ok(()),
    }
}

/// Reads the processed events in parts of minutes.
fn read_cut_minutes(
    sql: &dyn Sql,
    query: &SeriesQuery,
    cut: &[Range<i64>],
    samples: &mut Samples<'_>,
) -> Result<(), StoreError> {
    let mut conditions = String::new();
    let mut names = Vec::new();
    for (column, name) in [("client", &query.client), ("metric", &query.metric)] {
        if let Some(name) = name {
            conditions += &format!(" AND {column} = ${}", 4 + names.len());
            names.extend(values![name.as_str()]);
        }
    }
    let select = format!(
        "SELECT time_ms, client, metric, CAST(amount AS text) FROM events {} \
         WHERE tenant = $1 AND time_ms >= $2 AND time_ms < $3 AND status = 0{conditions}",
        if query.client.is_some() { sql.indexed_by("events_by_client") } else { String::new() },
    );
    let keys = cut.iter().map(|time| [values![&query.tenant, time.start, time.end], names.clone()].concat());
    sql.query_each(&select, &keys.collect::<Vec<_>>(), &mut |row| {
        if samples.all.len() >= MAX_SAMPLES {
            return Err(StoreError::Unavailable(format!(
                "the range cuts minutes with more than {MAX_SAMPLES} events; begin and end it at whole minutes"
            )));
        }
        let units = row.amount(3)?.and_then(|amount| amount.units()).ok_or_else(damaged)?;
        let client = samples.clients.index(row.text(1)?);
        let metric = samples.metrics.index(row.text(2)?);
        samples.all.push(Sample { units, time_ms: row.int(0)?, client, metric });
        Ok(())
    })
}
