//! Finds the minutes of the first and the last event that a query selects.
//!
//! The search narrows a window in a few steps whose lengths are those of the stores' buckets. So it reads no
//! events, and also finds those whose details have expired.

use crate::store::{SeriesQuery, Store, StoreError};
use std::ops::Range;

const DAY_MS: i64 = 86_400_000;
const MONTH_MS: i64 = 32 * DAY_MS;
/// Lengths of the intervals in each step. Each divides the window that the step before has left into at most 64.
const STEPS_MS: [i64; 6] = [2048 * MONTH_MS, 64 * MONTH_MS, MONTH_MS, DAY_MS, 3_600_000, 60_000];
/// More than the years 1 to 9999.
const ALL_TIME: Range<i64> = -11 * STEPS_MS[0]..45 * STEPS_MS[0];

/// Replaces the open ends of a range (`i64::MIN`, `i64::MAX`) by the start of the first and the end of the last minute
/// with events. `None` if an end is open and there are no events.
pub(super) async fn find(
    store: Option<&dyn Store>,
    query: &SeriesQuery,
    range: &Range<i64>,
) -> Result<Option<Range<i64>>, StoreError> {
    let start = async {
        match range.start {
            i64::MIN => Ok(search(store, query, range, false).await?.map(|minute| minute.start)),
            start => Ok::<_, StoreError>(Some(start)),
        }
    };
    let end = async {
        match range.end {
            i64::MAX => Ok(search(store, query, range, true).await?.map(|minute| minute.end)),
            end => Ok::<_, StoreError>(Some(end)),
        }
    };
    let (start, end) = tokio::try_join!(start, end)?;
    Ok(start.zip(end).map(|(start, end)| start..end))
}

async fn search(
    store: Option<&dyn Store>,
    query: &SeriesQuery,
    range: &Range<i64>,
    is_last: bool,
) -> Result<Option<Range<i64>>, StoreError> {
    let Some(store) = store else { return Ok(None) };
    let mut window = range.start.max(ALL_TIME.start)..range.end.min(ALL_TIME.end);
    for step_ms in STEPS_MS {
        let (mut edges_ms, mut at) = (vec![window.start], window.start);
        while at < window.end {
            at = ((at.div_euclid(step_ms) + 1) * step_ms).min(window.end);
            edges_ms.push(at);
        }
        let counts = SeriesQuery {
            tenant: query.tenant.clone(),
            client: query.client.clone(),
            metric: query.metric.clone(),
            edges_ms: edges_ms.clone(),
            ..SeriesQuery::default()
        };
        let Some(series) = store.series(counts).await?.pop() else { return Ok(None) };
        let mut used = edges_ms.windows(2).zip(&series.points).filter(|(_, point)| point.bucket.count > 0);
        match if is_last { used.next_back() } else { used.next() } {
            Some((edges, _)) => window = edges[0]..edges[1],
            None => return Ok(None),
        }
    }
    Ok(Some(window))
}
