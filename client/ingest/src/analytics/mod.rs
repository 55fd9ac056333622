//! Aggregates over time. `ops/docs/develop/ingest-analytics.md` describes them for users.
//!
//! ```text
//!  ReportRequest ─► period (open ends from the data) ─► edges (calendar) ─► Store::series ─► Report ─► JSON or CSV
//! ```
//!
//! The calendar stays here: stores only see edges in milliseconds.

mod calendar;
mod csv;
mod extent;
mod report;

pub(crate) use calendar::{Interval, Zone};
pub(crate) use csv::Dialect;
pub(crate) use report::Report;

use crate::store::{AggregateQuery, GroupKey, Point, Series, SeriesQuery, Store, StoreError};
use futures::{StreamExt, TryStreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// Maximum number of intervals in a series: a day of minutes, or five years of days.
const MAX_INTERVALS: usize = 2_000;
/// Maximum number of groups times intervals in a response.
const MAX_POINTS: usize = 20_000;
/// Number of intervals up to which [`Spacing::Automatic`] prefers a shorter one.
const AUTOMATIC_INTERVALS: usize = 200;
/// Queries of one request that run at the same time.
const CONCURRENT_QUERIES: usize = 2;

/// The intervals that a request asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Spacing {
    Fixed(Interval),
    /// The shortest interval that suits a chart.
    Automatic,
}

/// A request for aggregates.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReportRequest {
    /// Filters, groups and figures. Its edges are not used.
    pub(crate) query: SeriesQuery,
    /// Start of the period, inclusive.
    pub(crate) from_ms: Option<i64>,
    /// End of the period, exclusive.
    pub(crate) to_ms: Option<i64>,
    pub(crate) spacing: Option<Spacing>,
    pub(crate) zone: Zone,
    /// From 0 to 100.
    pub(crate) percentiles: Vec<f64>,
    /// Whether to add the period before.
    pub(crate) compare: bool,
}

/// Why a report cannot be made.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReportError {
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The response would be too large.
    #[error(
        "with interval={} the response has more than {MAX_INTERVALS} intervals or {MAX_POINTS} points (groups times \
         intervals)",
        asked.name()
    )]
    TooManyPoints {
        asked: Interval,
        /// The shortest interval with which it is not.
        fitting: Option<Interval>,
    },
}

/// The aggregates of one group in one period.
#[derive(Clone, Debug, Default)]
struct Figures {
    total: Point,
    /// One for each interval; none without an interval.
    points: Vec<Point>,
}

/// The aggregates of a period.
#[derive(Debug, Default)]
struct Period {
    /// Empty if an open end has met no events.
    edges_ms: Vec<i64>,
    groups: BTreeMap<GroupKey, Figures>,
}

/// The aggregates from which a report is made.
#[derive(Debug, Default)]
struct Aggregates {
    interval: Option<Interval>,
    /// The groups in the order of the response.
    keys: Vec<GroupKey>,
    now: Period,
    before: Option<Period>,
    /// Number of events that an automatic period leaves out.
    outside: u64,
}

impl ReportRequest {
    /// Computes the report. Without a store there are no events.
    pub(crate) async fn run(&self, store: Option<&dyn Store>) -> Result<Report, ReportError> {
        Ok(Report::new(self, &self.aggregates(store).await?))
    }

    async fn aggregates(&self, store: Option<&dyn Store>) -> Result<Aggregates, ReportError> {
        let open = self.from_ms.unwrap_or(i64::MIN)..self.to_ms.unwrap_or(i64::MAX);
        let (interval, edges_ms, extent) = match (self.spacing, self.compare) {
            (None, false) => (None, vec![open.start, open.end], None),
            (spacing, _) => {
                let extent = match spacing {
                    Some(Spacing::Automatic) => extent::find_usual(store, &self.query, &open).await?,
                    _ => extent::find(store, &self.query, &open).await?,
                };
                let (interval, edges_ms) = self.edges(spacing, extent.as_ref())?;
                (interval, edges_ms, extent)
            }
        };
        let mut found =
            Aggregates { interval, now: Period { edges_ms, ..Period::default() }, ..Aggregates::default() };
        if self.compare {
            let edges_ms = self.zone.before(interval, &found.now.edges_ms);
            found.before = Some(Period { edges_ms, ..Period::default() });
        }
        if let Some(store) = store.filter(|_| !found.now.edges_ms.is_empty()) {
            self.fill(store, &mut found, extent.as_ref()).await?;
            let ends = found.now.ends();
            if self.spacing == Some(Spacing::Automatic) && ends != [open.start, open.end] {
                let SeriesQuery { tenant, client, metric, .. } = self.query.clone();
                let edges_ms = [vec![open.start], ends, vec![open.end]].concat();
                let around = store
                    .series(SeriesQuery { tenant, client, metric, edges_ms, ..SeriesQuery::default() })
                    .await?;
                let outer = around.iter().flat_map(|series| series.points.iter().step_by(2));
                found.outside = outer.map(|point| point.bucket.count).sum();
            }
        }
        if !self.query.by_client && !self.query.by_metric {
            // Without grouping there is always one group, even if it is empty.
            found.keys = vec![(None, None)];
        }
        Ok(found)
    }

    /// The interval and its edges. Without an interval, open ends become whole days.
    fn edges(
        &self,
        spacing: Option<Spacing>,
        extent: Option<&Range<i64>>,
    ) -> Result<(Option<Interval>, Vec<i64>), ReportError> {
        let interval = match (spacing, extent) {
            (None, _) => {
                let whole = extent.map(|extent| self.period(Interval::Day, extent));
                return Ok((None, whole.map_or(Vec::new(), |whole| vec![whole.start, whole.end])));
            }
            (Some(Spacing::Fixed(interval)), _) => interval,
            (Some(Spacing::Automatic), None) => Interval::Day,
            (Some(Spacing::Automatic), Some(extent)) => {
                self.fitting(extent, AUTOMATIC_INTERVALS).unwrap_or(Interval::Month)
            }
        };
        let Some(extent) = extent else { return Ok((Some(interval), Vec::new())) };
        match self.zone.edges(interval, &self.period(interval, extent), MAX_INTERVALS) {
            Some(edges_ms) => Ok((Some(interval), edges_ms)),
            None => Err(self.too_many(interval, extent, 1)),
        }
    }

    /// The period, with open ends moved to the edges of the intervals that have the first and last event.
    fn period(&self, interval: Interval, extent: &Range<i64>) -> Range<i64> {
        let start = self.from_ms.unwrap_or_else(|| self.zone.start_of(interval, extent.start));
        start..self.to_ms.unwrap_or_else(|| self.zone.end_of(interval, extent.end - 1))
    }

    /// The shortest interval of which the period has at most `most`.
    fn fitting(&self, extent: &Range<i64>, most: usize) -> Option<Interval> {
        let fits =
            |interval: &Interval| self.zone.edges(*interval, &self.period(*interval, extent), most).is_some();
        Interval::ALL.into_iter().find(fits)
    }

    fn too_many(&self, asked: Interval, extent: &Range<i64>, groups: usize) -> ReportError {
        let most = MAX_INTERVALS.min(MAX_POINTS / groups.max(1));
        ReportError::TooManyPoints { asked, fitting: self.fitting(extent, most) }
    }

    /// Whether the totals follow from the points, and the response is small enough whatever the groups are.
    fn needs_points_only(&self, found: &Aggregates) -> bool {
        let SeriesQuery { by_client, by_metric, top, distinct_clients, percentiles, .. } = self.query;
        let groups = if by_client || by_metric { top.map(|(count, _)| count) } else { Some(1) };
        let fits = groups.is_some_and(|groups| groups * found.now.edges_ms.len() <= MAX_POINTS);
        found.interval.is_some() && fits && !distinct_clients && !percentiles
    }

    async fn fill_from_points(&self, store: &dyn Store, found: &mut Aggregates) -> Result<(), StoreError> {
        let edges_ms = found.now.edges_ms.clone();
        let series = store.series(SeriesQuery { edges_ms, ..self.query.clone() }).await?;
        found.keys = series.iter().map(|series| series.key.clone()).collect();
        found.now.set_points(series);
        if let Some(before) = &mut found.before {
            let series = self.series_of(store, &found.keys, before.edges_ms.clone()).await?;
            before.set_points(series);
        }
        Ok(())
    }

    /// Queries the totals first. They decide the groups, and so the size of the response.
    async fn fill(
        &self,
        store: &dyn Store,
        found: &mut Aggregates,
        extent: Option<&Range<i64>>,
    ) -> Result<(), ReportError> {
        if self.needs_points_only(found) {
            return Ok(self.fill_from_points(store, found).await?);
        }
        let totals = self.totals(store, found.now.ends()).await?;
        found.keys = totals.iter().map(|series| series.key.clone()).collect();
        found.now.set_totals(totals);
        if let Some(before) = &mut found.before {
            before.set_totals(self.series_of(store, &found.keys, before.ends()).await?);
            if self.query.top.is_none() {
                // A group that has fallen silent is part of the comparison.
                let all: BTreeSet<_> = found.keys.iter().chain(before.groups.keys()).cloned().collect();
                found.keys = all.into_iter().collect();
            }
        }
        let Some((interval, extent)) = found.interval.zip(extent) else { return Ok(()) };
        if found.keys.len() * (found.now.edges_ms.len() - 1) > MAX_POINTS {
            return Err(self.too_many(interval, extent, found.keys.len()));
        }
        for period in std::iter::once(&mut found.now).chain(&mut found.before) {
            let series = self.series_of(store, &found.keys, period.edges_ms.clone()).await?;
            period.set_points(series);
        }
        Ok(())
    }

    /// The groups of the response, each with one point.
    async fn totals(&self, store: &dyn Store, edges_ms: Vec<i64>) -> Result<Vec<Series>, StoreError> {
        let SeriesQuery { tenant, client, metric, by_client, by_metric, .. } = self.query.clone();
        let is_plain = self.query.top.is_none() && !self.query.distinct_clients && !self.query.percentiles;
        if !is_plain || self.spacing.is_some() || self.compare {
            return store.series(SeriesQuery { edges_ms, ..self.query.clone() }).await;
        }
        let from_ms = self.from_ms;
        let to_ms = self.to_ms;
        let query = AggregateQuery { tenant, client, metric, from_ms, to_ms, by_client, by_metric };
        let series = |(key, bucket)| Series { key, points: vec![Point { bucket, ..Point::default() }] };
        Ok(store.aggregate(query).await?.into_iter().map(series).collect())
    }

    /// The series of all groups, or with `top` those of `keys`.
    async fn series_of(
        &self,
        store: &dyn Store,
        keys: &[GroupKey],
        edges_ms: Vec<i64>,
    ) -> Result<Vec<Series>, StoreError> {
        let query = SeriesQuery { edges_ms, ..self.query.clone() };
        let mut found = store.series(query.clone()).await?;
        if query.top.is_none_or(|(count, _)| found.len() < count) {
            return Ok(found);
        }
        // The ranking of another period, or of a moment later, may have chosen other groups.
        let mut queries = Vec::new();
        for (client, metric) in keys.iter().filter(|key| found.iter().all(|series| series.key != **key)) {
            let client = client.clone().or_else(|| query.client.clone());
            let metric = metric.clone().or_else(|| query.metric.clone());
            queries.push(store.series(SeriesQuery { client, metric, top: None, ..query.clone() }));
        }
        found.extend(futures::stream::iter(queries).buffered(CONCURRENT_QUERIES).try_concat().await?);
        Ok(found)
    }
}

impl Period {
    /// The edges of the whole period as one interval.
    fn ends(&self) -> Vec<i64> {
        self.edges_ms.first().into_iter().chain(self.edges_ms.last()).copied().collect()
    }

    fn set_totals(&mut self, totals: Vec<Series>) {
        for Series { key, mut points } in totals {
            self.groups.entry(key).or_default().total = points.pop().unwrap_or_default();
        }
    }

    fn set_points(&mut self, series: Vec<Series>) {
        for Series { key, points } in series {
            let figures = self.groups.entry(key).or_default();
            // Events may have arrived since the totals were read, and the points must add up to them.
            figures.total.bucket = Default::default();
            points.iter().for_each(|point| figures.total.bucket.merge(&point.bucket));
            figures.points = points;
        }
    }
}

#[cfg(test)]
mod tests;
