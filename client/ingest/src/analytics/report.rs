//! The response of `GET /api/aggregations`. Members that a request does not ask for are absent.

use super::{Aggregates, Period, ReportRequest};
use crate::normalise::Amount;
use crate::store::{GroupKey, Point, Sketch};
use serde::Serialize;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// Aggregates of processed events.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Aggregations)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Report {
    #[schema(value_type = String)]
    group_by: &'static str,
    /// `minute`, `hour`, `day`, `week` or `month`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, nullable = false)]
    interval: Option<&'static str>,
    /// With `interval` or `compare`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    time_zone: Option<String>,
    /// With `interval` or `compare`, unless an end is open and there are no events.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    period: Option<Dates>,
    /// With `compare`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    previous_period: Option<Dates>,
    /// Largest error of a percentile, relative to its exact value.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    percentile_error: Option<f64>,
    /// With `interval=auto`: the number of events with stray times that the period leaves out.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    events_outside: Option<u64>,
    pub(super) aggregations: Vec<Group>,
}

/// A period. Both ends are inclusive, as in requests.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = AggregationPeriod)]
#[serde(rename_all = "camelCase")]
struct Dates {
    start_date: String,
    end_date: String,
}

/// Aggregate of the processed events of one group.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Aggregation)]
#[serde(rename_all = "camelCase")]
pub(super) struct Group {
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(super) client_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(super) metric: Option<String>,
    #[serde(flatten)]
    pub(super) total: Comparison,
    /// With `interval`: one for each, including those without events.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(super) points: Option<Vec<Comparison>>,
}

/// The figures of a period or an interval, and those of its counterpart in the period before.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = AggregationPoint)]
pub(super) struct Comparison {
    #[serde(flatten)]
    pub(super) figures: Figures,
    /// With `compare`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(super) previous: Option<Figures>,
}

/// The figures of a set of events.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = AggregationFigures)]
#[serde(rename_all = "camelCase")]
pub(super) struct Figures {
    /// Start of the interval; absent in totals.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    start: Option<String>,
    #[serde(skip)]
    pub(super) start_ms: Option<i64>,
    pub(super) count: u64,
    #[schema(value_type = f64)]
    pub(super) sum: Amount,
    #[schema(value_type = Option<f64>, required = true)]
    pub(super) mean: Option<Amount>,
    #[schema(value_type = Option<f64>, required = true)]
    pub(super) min: Option<Amount>,
    #[schema(value_type = Option<f64>, required = true)]
    pub(super) max: Option<Amount>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(super) distinct_clients: Option<u64>,
    /// By names such as `p95`; `null` without events.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(super) percentiles: Option<BTreeMap<String, Option<f64>>>,
}

/// Name of a percentile in responses.
pub(super) fn percentile_name(percent: f64) -> String {
    format!("p{percent}")
}

/// A percentile without the digits that mean nothing. The exact extremes bound it, so it is exact if all amounts are
/// equal.
fn percentile(point: &Point, percent: f64) -> Option<f64> {
    let number = |amount: &Option<Amount>| amount.as_ref()?.to_string().parse::<f64>().ok();
    let min = number(&point.bucket.min)?;
    let max = number(&point.bucket.max)?;
    let estimate = point.sketch.quantile(percent / 100.0)?;
    Some(format!("{estimate:.5e}").parse().unwrap_or(estimate).max(min).min(max))
}

impl Report {
    pub(super) fn new(request: &ReportRequest, found: &Aggregates) -> Report {
        let zone = &request.zone;
        let has_period = found.interval.is_some() || request.compare;
        let dates = |period: &Period| match period.edges_ms[..] {
            [start, .., end] => {
                Some(Dates { start_date: zone.format(start), end_date: zone.format(end - 1) })
            }
            _ => None,
        };
        let comparison = |key: &GroupKey, interval: Option<usize>| Comparison {
            figures: Figures::new(request, &found.now, key, interval),
            previous: found.before.as_ref().map(|before| Figures::new(request, before, key, interval)),
        };
        let intervals = found.now.edges_ms.len().saturating_sub(1);
        let group = |key: &GroupKey| Group {
            client_id: key.0.clone(),
            metric: key.1.clone(),
            total: comparison(key, None),
            points: found.interval.map(|_| (0..intervals).map(|at| comparison(key, Some(at))).collect()),
        };
        Report {
            group_by: match (request.query.by_client, request.query.by_metric) {
                (false, false) => "none",
                (true, false) => "clientId",
                (false, true) => "metric",
                (true, true) => "both",
            },
            interval: found.interval.map(|interval| interval.name()),
            time_zone: has_period.then(|| zone.name().to_owned()),
            period: has_period.then(|| dates(&found.now)).flatten(),
            previous_period: found.before.as_ref().and_then(dates),
            percentile_error: request.query.percentiles.then_some(Sketch::RELATIVE_ERROR),
            events_outside: Some(found.outside).filter(|count| *count > 0),
            aggregations: found.keys.iter().map(group).collect(),
        }
    }
}

impl Figures {
    /// The figures of a group in the interval with this index, or its totals.
    fn new(request: &ReportRequest, period: &Period, key: &GroupKey, interval: Option<usize>) -> Figures {
        let empty = Point::default();
        let group = period.groups.get(key);
        let point = group.and_then(|group| interval.map_or(Some(&group.total), |at| group.points.get(at)));
        let point = point.unwrap_or(&empty);
        let start_ms = interval.and_then(|at| period.edges_ms.get(at).copied());
        let named = |percent: &f64| (percentile_name(*percent), percentile(point, *percent));
        Figures {
            start: start_ms.map(|ms| request.zone.format(ms)),
            start_ms,
            count: point.bucket.count,
            sum: point.bucket.sum.clone(),
            mean: point.bucket.sum.mean(point.bucket.count),
            min: point.bucket.min.clone(),
            max: point.bucket.max.clone(),
            distinct_clients: request.query.distinct_clients.then(|| point.clients.unwrap_or(0)),
            percentiles: request.query.percentiles.then(|| request.percentiles.iter().map(named).collect()),
        }
    }
}
