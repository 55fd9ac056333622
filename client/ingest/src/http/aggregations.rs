//! `GET /api/aggregations`.

use super::parameters::Parameters;
use super::scope::scope;
use super::{MountedPipeline, complete_store, of_store, pipeline};
use crate::analytics::{Dialect, Interval, Report, ReportError, ReportRequest, Spacing, Zone};
use crate::store::{Rank, SeriesQuery};
use axum::Json;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use strandline_client::AclOperation;
use strandline_gateway::http::extract::ReadRequest;
use strandline_gateway::http::problem::Problem;

/// Largest value of `top`. In a comparison, each of these groups may take queries of its own.
const MAX_TOP: usize = 100;
/// Maximum number of percentiles in a request.
const MAX_PERCENTILES: usize = 10;

const KNOWN: &[&str] = &[
    "clientId",
    "metric",
    "startDate",
    "endDate",
    "groupBy",
    "tenant",
    "interval",
    "timeZone",
    "top",
    "topBy",
    "distinctClients",
    "percentiles",
    "compare",
    "format",
];

/// Aggregate processed events
///
/// With `interval`, the response has every interval of the period. One without events has a count and a sum of 0, and
/// `null` for the other values. `startDate` and `endDate` cut off the first and the last interval. Without them, the
/// period reaches from the interval of the first matching event to that of the last, and has no points if no event
/// matches.
#[utoipa::path(
    get,
    path = "/api/aggregations",
    tag = "ingest",
    params(
        ("clientId" = Option<String>, Query, description = "Only events of this client"),
        ("metric" = Option<String>, Query, description = "Only events with this metric"),
        ("startDate" = Option<String>, Query,
            description = "Start of the period: a date, a time or a Unix time, inclusive"),
        ("endDate" = Option<String>, Query,
            description = "End of the period: a date, a time or a Unix time, inclusive"),
        ("groupBy" = Option<String>, Query, description = "`none`, `clientId`, `metric` or `both`"),
        ("tenant" = Option<String>, Query, description = "For operators: the tenant, instead of their own"),
        ("interval" = Option<String>, Query,
            description = "Adds a point for each `minute`, `hour`, `day`, `week` or `month`. `auto` chooses the shortest that \
                gives at most 200 points, or else `month`. If an end of the period is open, `auto` ignores events \
                before 1971 and after 2099, unless there are no others, and counts them in `eventsOutside`"),
        ("timeZone" = Option<String>, Query,
            description = "Zone of the intervals and of dates without an offset, such as `Europe/Berlin` or `-03:00`; by \
                default that of the rules. An hour begins at the full local hour, also in `+05:45`. If the clocks \
                skip midnight, the day begins at 01:00. A local time that occurs twice means the first occurrence, \
                unless it has an offset"),
        ("top" = Option<u32>, Query,
            description = "Only this many groups, the largest first, chosen from at most 1 000 000", minimum = 1, maximum = 100),
        ("topBy" = Option<String>, Query, description = "What makes a group large: `count` (default) or `sum`"),
        ("distinctClients" = Option<bool>, Query, description = "Adds the number of distinct clients"),
        ("percentiles" = Option<String>, Query,
            description = "Adds up to 10 percentiles of the amounts, such as `50,95,99.9`. The 95th is the smallest amount that \
                95 % of the amounts do not exceed. It is estimated to within 1 %, and rounded to six significant \
                digits"),
        ("compare" = Option<String>, Query,
            description = "`previous` adds the results of the period before, which `previousPeriod` shows. The period moves \
                back by whole intervals until the two do not overlap. Without `interval`, whole months move by \
                months, whole days by days, and other periods by their length. A period also moves by its length if \
                an interval has no counterpart, such as the 31st of a month. Hours and minutes of whole days are \
                compared with the same time of day, so the earlier interval may be longer or empty when the clocks \
                change. `top` ranks by the requested period; without it, groups that have events only in the earlier \
                period are listed too"),
        ("format" = Option<String>, Query,
            description = "`json` (default), `csv`, or `csv-semicolon` for spreadsheets with a decimal comma. CSV is UTF-8 with \
                a byte order mark. `start` is the local time, and `offset` tells equal local times apart. `compare` \
                adds columns such as `previousSum`. In a name, an apostrophe precedes `=`, `+`, `-`, `@`, a tab, a \
                line break and their full-width forms, both at its start and after the separator of the other \
                format. Negative amounts remain numbers"),
    ),
    responses(
        (status = 200, description = "Count, sum, mean, minimum and maximum of each group",
            content((Report = "application/json"), (String = "text/csv")))
    )
)]
pub(super) async fn aggregations(
    mounted: MountedPipeline,
    uri: Uri,
    _: ReadRequest,
) -> Result<Response, Problem> {
    let parameters = Parameters::parse(&uri, KNOWN)?;
    let ingest = pipeline(&mounted)?;
    let mut request = report_request(&parameters, ingest.zone().await)?;
    let formats = [
        ("json", None),
        ("csv", Some(Dialect::DecimalPoint)),
        ("csv-semicolon", Some(Dialect::DecimalComma)),
    ];
    let dialect = choice(&parameters, "format", &formats)?.flatten();
    let tenant = parameters.text("tenant")?;
    let scope = scope(ingest, AclOperation::Read, tenant.as_deref()).await?;
    request.query.tenant = scope.tenant.clone();
    let store = complete_store(ingest, Some(&scope.tenant)).await?;
    let report = request.run(store.as_deref()).await?;
    let Some(dialect) = dialect else { return Ok(Json(report).into_response()) };
    let headers = [
        (CONTENT_TYPE, "text/csv; charset=utf-8"),
        (CONTENT_DISPOSITION, "attachment; filename=\"aggregations.csv\""),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    Ok((headers, report.to_csv(&request, dialect)).into_response())
}

/// Reads the parameters of a request for a report, which is about the default tenant.
fn report_request(parameters: &Parameters, default_zone: Zone) -> Result<ReportRequest, Problem> {
    let (by_client, by_metric) = match parameters.text("groupBy")?.as_deref() {
        None | Some("none") => (false, false),
        Some("clientId") => (true, false),
        Some("metric") => (false, true),
        Some("both") => (true, true),
        Some(other) => {
            return Err(Problem::invalid(format!("events cannot be grouped by {other:?}"))
                .hint("groupBy must be none, clientId, metric or both"));
        }
    };
    let zone = parameters.zone(default_zone)?;
    let (from_ms, to_ms) = parameters.range_in(&zone)?;
    let fixed = Interval::ALL.map(|interval| (interval.name(), Spacing::Fixed(interval)));
    let percentiles = percentiles(parameters)?;
    Ok(ReportRequest {
        query: SeriesQuery {
            client: parameters.text("clientId")?,
            metric: parameters.text("metric")?,
            by_client,
            by_metric,
            top: top(parameters, by_client || by_metric)?,
            distinct_clients: parameters.flag("distinctClients")?,
            percentiles: !percentiles.is_empty(),
            ..SeriesQuery::default()
        },
        from_ms,
        to_ms,
        spacing: choice(parameters, "interval", &[&fixed[..], &[("auto", Spacing::Automatic)]].concat())?,
        zone,
        percentiles,
        compare: choice(parameters, "compare", &[("previous", ())])?.is_some(),
    })
}

/// The meaning of a parameter that has one of a few values.
fn choice<T: Copy>(parameters: &Parameters, name: &str, values: &[(&str, T)]) -> Result<Option<T>, Problem> {
    let Some(text) = parameters.text(name)? else { return Ok(None) };
    let found = values.iter().find(|(value, _)| *value == text).ok_or_else(|| {
        let known: Vec<&str> = values.iter().map(|(value, _)| *value).collect();
        Problem::invalid(format!("unknown {name} {text:?}"))
            .hint(format!("known values: {}", known.join(", ")))
    })?;
    Ok(Some(found.1))
}

fn top(parameters: &Parameters, is_grouped: bool) -> Result<Option<(usize, Rank)>, Problem> {
    let rank = choice(parameters, "topBy", &[("count", Rank::Count), ("sum", Rank::Sum)])?;
    let Some(text) = parameters.text("top")? else {
        return rank.map_or(Ok(None), |_| Err(Problem::invalid("topBy needs top").hint("add top=10")));
    };
    match text.parse() {
        Ok(1..=MAX_TOP) if !is_grouped => {
            Err(Problem::invalid("top needs groups").hint("add groupBy=clientId, metric or both"))
        }
        Ok(number @ 1..=MAX_TOP) => Ok(Some((number, rank.unwrap_or(Rank::Count)))),
        _ => Err(Problem::invalid(format!("top must be a number from 1 to {MAX_TOP}, not {text:?}"))),
    }
}

fn percentiles(parameters: &Parameters) -> Result<Vec<f64>, Problem> {
    let Some(text) = parameters.text("percentiles")? else { return Ok(Vec::new()) };
    let mut found = Vec::new();
    for part in text.split(',').map(str::trim) {
        let is_plain = part.len() <= 8 && part.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
        match part.parse::<f64>() {
            Ok(percent)
                if is_plain
                    && percent <= 100.0
                    && !found.contains(&percent)
                    && found.len() < MAX_PERCENTILES =>
            {
                found.push(percent);
            }
            _ => {
                let rule = format!("up to {MAX_PERCENTILES} different numbers from 0 to 100");
                return Err(Problem::invalid(format!("percentiles must be {rule}, not {text:?}"))
                    .hint("write percentiles=50,95,99.9"));
            }
        }
    }
    Ok(found)
}

impl From<ReportError> for Problem {
    fn from(error: ReportError) -> Problem {
        let fitting = match error {
            ReportError::Store(error) => return of_store(error),
            ReportError::TooManyPoints { fitting, .. } => fitting.map(Interval::name),
        };
        let problem = Problem::new(StatusCode::UNPROCESSABLE_ENTITY, "too-many-points", error.to_string());
        match fitting {
            Some(name) => problem
                .hint(format!("use interval={name}, a shorter period, or fewer groups"))
                .with("interval", name),
            None => problem.hint("restrict the period with startDate and endDate, or the groups with top"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(query: &str) -> Result<ReportRequest, Problem> {
        report_request(&Parameters::parse(&format!("/?{query}").parse().unwrap(), KNOWN)?, Zone::default())
    }

    #[test]
    fn dates_are_read_in_the_zone_even_if_its_plus_is_not_escaped() {
        let request = parse("timeZone=+05:45&startDate=1970-01-02&endDate=1970-01-02").unwrap();
        assert_eq!((request.from_ms, request.to_ms), (Some(65_700_000), Some(152_100_000)));
    }

    #[test]
    fn unusable_values_are_refused_with_the_name_of_the_parameter() {
        for (query, says) in [
            ("interval=year", "unknown interval"),
            ("timeZone=Berlin", "unknown time zone"),
            ("top=3", "top needs groups"),
            ("top=0&groupBy=both", "top must be"),
            ("top=101&groupBy=both", "top must be"),
            ("topBy=sum", "topBy needs top"),
            ("compare=true", "unknown compare"),
            ("percentiles=101", "percentiles must be"),
            ("percentiles=NaN", "percentiles must be"),
            ("percentiles=50,50", "percentiles must be"),
            ("percentiles=1,2,3,4,5,6,7,8,9,10,11", "percentiles must be"),
        ] {
            let problem = parse(query).unwrap_err().to_value();
            assert!(problem["detail"].as_str().unwrap().starts_with(says), "{query}: {problem}");
        }
    }
}
