//! Finds the minutes of the first and the last event that a query selects.
//!
//! The search narrows a window for each end in three steps, whose lengths are multiples of the stores' periods. So it
//! reads no events, and also finds those whose details have expired.

use crate::store::{SeriesQuery, Store, StoreError};
use std::collections::BTreeSet;
use std::ops::Range;

const DAY_MS: i64 = 86_400_000;
/// Lengths of the intervals in each step. Each divides a window into at most 2 048.
const STEPS_MS: [i64; 3] = [2048 * DAY_MS, DAY_MS, 60_000];
/// A little more than the years 1 to 9999. A record's timestamp can be beyond them, but a calendar cannot.
const ALL_TIME: Range<i64> = -719_168 * DAY_MS..2_932_928 * DAY_MS;

/// The years 1971 to 2099, and 1900 to 1970. Times outside the first are mostly the zero values of programs.
const USUAL_TIMES: [Range<i64>; 2] = [365 * DAY_MS..47_482 * DAY_MS, -25_567 * DAY_MS..365 * DAY_MS];

/// Like [`find`], but leaves out stray times if there are others.
pub(super) async fn find_usual(
    store: Option<&dyn Store>,
    query: &SeriesQuery,
    range: &Range<i64>,
) -> Result<Option<Range<i64>>, StoreError> {
    for within in USUAL_TIMES {
        if let Some(found) = find_within(store, query, range, within).await? {
            return Ok(Some(found));
        }
    }
    find(store, query, range).await
}

/// Replaces the open ends of a range (`i64::MIN`, `i64::MAX`) by the start of the first and the end of the last minute
/// with events. `None` if an end is open and there are no events.
pub(super) async fn find(
    store: Option<&dyn Store>,
    query: &SeriesQuery,
    range: &Range<i64>,
) -> Result<Option<Range<i64>>, StoreError> {
    find_within(store, query, range, ALL_TIME).await
}

async fn find_within(
    store: Option<&dyn Store>,
    query: &SeriesQuery,
    range: &Range<i64>,
    within: Range<i64>,
) -> Result<Option<Range<i64>>, StoreError> {
    let is_open = [range.start == i64::MIN, range.end == i64::MAX];
    if is_open == [false, false] {
        return Ok(Some(range.clone()));
    }
    let Some(store) = store else { return Ok(None) };
    let all = range.start.max(within.start)..range.end.min(within.end);
    if all.is_empty() {
        return Ok(None);
    }
    let mut windows = [all.clone(), all];
    for step_ms in STEPS_MS {
        let mut edges = BTreeSet::new();
        for (window, _) in windows.iter().zip(is_open).filter(|(_, is_open)| *is_open) {
            let steps = window.start.div_euclid(step_ms) + 1..=(window.end - 1).div_euclid(step_ms);
            edges.extend(steps.map(|count| count * step_ms).chain([window.start, window.end]));
        }
        let edges_ms: Vec<i64> = edges.into_iter().collect();
        let counts = SeriesQuery {
            tenant: query.tenant.clone(),
            client: query.client.clone(),
            metric: query.metric.clone(),
            edges_ms: edges_ms.clone(),
            ..SeriesQuery::default()
        };
        let Some(series) = store.series(counts).await?.pop() else { return Ok(None) };
        let mut used = edges_ms.windows(2).zip(&series.points).filter(|(_, point)| point.bucket.count > 0);
        let Some((first, _)) = used.next() else { return Ok(None) };
        let last = used.next_back().map_or(first, |(last, _)| last);
        windows = [first[0]..first[1], last[0]..last[1]];
    }
    let start = if is_open[0] { windows[0].start } else { range.start };
    Ok(Some(start..if is_open[1] { windows[1].end } else { range.end }))
}
