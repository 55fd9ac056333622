//! Splits the intervals of a query into the periods for which aggregates are kept.
//!
//! ```text
//!  from ·cut·|minutes|quarters|·hours·|··days··|····months····|··days··|·hours·|quarters|minutes|·cut· to
//! ```
//!
//! The work grows with the number of periods, not of events: single events are read only for the minutes that an
//! edge cuts.

use std::ops::Range;

const MINUTE_MS: i64 = 60_000;
const HOUR_MS: i64 = 60 * MINUTE_MS;
const DAY_MS: i64 = 24 * HOUR_MS;
const MONTH_MS: i64 = 32 * DAY_MS;

/// All times that an event can state (the years 1 to 9999) with a margin, in milliseconds. Both ends are
/// multiples of a month, so an open end needs no shorter periods.
const ALL_TIME: Range<i64> = -22_500 * MONTH_MS..91_700 * MONTH_MS;

/// The time under which an event is aggregated. An event that has only the timestamp of its record can have any
/// time, and a range with an open end must include it.
pub(super) fn within_all_time(time_ms: i64) -> i64 {
    time_ms.clamp(ALL_TIME.start, ALL_TIME.end - 1)
}

/// Length of a period. Its number is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Level {
    Minute,
    /// 15 minutes: the hours and days of all time zones begin at one.
    Quarter,
    Hour,
    Day,
    /// 32 days: a year is eleven or twelve of them.
    Month,
}

impl Level {
    /// All levels, from the shortest.
    pub(super) const ALL: [Level; 5] = [Level::Minute, Level::Quarter, Level::Hour, Level::Day, Level::Month];

    pub(super) fn length_ms(self) -> i64 {
        [MINUTE_MS, 15 * MINUTE_MS, HOUR_MS, DAY_MS, MONTH_MS][self as usize]
    }

    /// Length of a block: the periods that share a row. With longer blocks, late events change fewer rows; with
    /// shorter ones, a query reads less at the edges of its range.
    pub(super) fn block_ms(self) -> i64 {
        [6 * HOUR_MS, 12 * HOUR_MS, DAY_MS, 8 * DAY_MS, MONTH_MS][self as usize]
    }

    /// First millisecond of the period that contains `time_ms`.
    pub(super) fn start_of(self, time_ms: i64) -> i64 {
        time_ms.saturating_sub(time_ms.rem_euclid(self.length_ms()))
    }

    /// First millisecond of the block that contains `time_ms`.
    pub(super) fn block_of(self, time_ms: i64) -> i64 {
        time_ms.saturating_sub(time_ms.rem_euclid(self.block_ms()))
    }

    /// The whole periods in `time`; the range is empty if there are none.
    fn within(self, time: &Range<i64>) -> Range<i64> {
        self.start_of(time.start + self.length_ms() - 1)..self.start_of(time.end)
    }
}

/// A part of an interval.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Segment {
    pub(super) time: Range<i64>,
    /// Index of the interval.
    pub(super) interval: usize,
}

/// Intervals, divided into whole minutes and the rest. Both lists are ascending.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Intervals {
    pub(super) whole: Vec<Segment>,
    /// Parts of minutes.
    pub(super) cut: Vec<Range<i64>>,
}

impl Intervals {
    /// The intervals between ascending edges.
    pub(super) fn between(edges_ms: &[i64]) -> Self {
        let mut intervals = Intervals::default();
        let clamp = |edge: &i64| (*edge).clamp(ALL_TIME.start, ALL_TIME.end);
        for (interval, (from, to)) in edges_ms.iter().zip(edges_ms.iter().skip(1)).enumerate() {
            let time = clamp(from)..clamp(to);
            let whole = Level::Minute.within(&time);
            // If the interval is within one minute, `whole` ends before it starts.
            let head_end = whole.start.min(time.end);
            let tail_start = whole.end.max(whole.start);
            intervals.cut.extend(
                [time.start..head_end, tail_start..time.end].into_iter().filter(|cut| !cut.is_empty()),
            );
            if !whole.is_empty() {
                intervals.whole.push(Segment { time: whole, interval });
            }
        }
        intervals
    }

    /// The whole minutes of all intervals as parts of one.
    pub(super) fn joined(&self) -> Vec<Segment> {
        let joined = join(self.whole.iter().map(|segment| segment.time.clone()));
        joined.into_iter().map(|time| Segment { time, interval: 0 }).collect()
    }
}

/// Joins those of ascending ranges that touch or overlap.
pub(super) fn join(ranges: impl Iterator<Item = Range<i64>>) -> Vec<Range<i64>> {
    let mut joined: Vec<Range<i64>> = Vec::new();
    for range in ranges {
        match joined.last_mut() {
            Some(last) if last.end >= range.start => last.end = range.end,
            _ => joined.push(range),
        }
    }
    joined
}

/// Splits ascending segments of whole minutes into the longest periods. Returns the segments of each level,
/// ascending.
pub(super) fn by_level(whole: &[Segment]) -> [Vec<Segment>; Level::ALL.len()] {
    fn split(time: Range<i64>, interval: usize, levels: &[Level], segments: &mut [Vec<Segment>]) {
        let Some((level, shorter)) = levels.split_last().filter(|_| !time.is_empty()) else { return };
        let whole = level.within(&time);
        if whole.is_empty() {
            return split(time, interval, shorter, segments);
        }
        split(time.start..whole.start, interval, shorter, segments);
        split(whole.end..time.end, interval, shorter, segments);
        segments[*level as usize].push(Segment { time: whole, interval });
    }
    let mut segments: [Vec<Segment>; Level::ALL.len()] = Default::default();
    for segment in whole {
        split(segment.time.clone(), segment.interval, &Level::ALL, &mut segments);
    }
    segments
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn an_unbounded_range_consists_of_months() {
        let intervals = Intervals::between(&[i64::MIN, i64::MAX]);
        assert_eq!(intervals.cut, []);
        assert_eq!(by_level(&intervals.whole).map(|segments| segments.len()), [0, 0, 0, 0, 1]);
    }

    #[test]
    fn a_day_in_nepal_consists_of_hours_and_quarters() {
        let start = 3 * DAY_MS - 345 * MINUTE_MS;
        let intervals = Intervals::between(&[start, start + DAY_MS]);
        assert_eq!(by_level(&intervals.whole).map(|segments| segments.len()), [0, 2, 1, 0, 0]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn segments_cover_each_interval_exactly_once(
            from in -100_000_000_000i64..4_000_000_000_000,
            lengths in prop::collection::vec(
                prop_oneof![0i64..200_000, 0i64..100_000_000, 0i64..100_000_000_000], 1..4),
            rounded in prop_oneof![Just(1), Just(MINUTE_MS)],
        ) {
            let mut edges = vec![from];
            lengths.iter().for_each(|length| edges.push(edges[edges.len() - 1] + length));
            edges.iter_mut().for_each(|edge| *edge -= edge.rem_euclid(rounded));
            let intervals = Intervals::between(&edges);
            let mut all = intervals.cut.clone();
            prop_assert!(all.iter().all(|cut| cut.end - cut.start < MINUTE_MS));
            for (level, segments) in Level::ALL.into_iter().zip(by_level(&intervals.whole)) {
                prop_assert!(segments.is_sorted_by_key(|segment| segment.time.start));
                for Segment { time, interval } in segments {
                    prop_assert_eq!(level.within(&time), time.clone());
                    prop_assert!(edges[interval] <= time.start && time.end <= edges[interval + 1]);
                    all.push(time);
                }
            }
            all.sort_by_key(|time| time.start);
            let mut at = edges[0];
            for time in all {
                prop_assert!(time.start == at && time.end > at);
                at = time.end;
            }
            prop_assert_eq!(at, edges[edges.len() - 1]);
        }
    }
}
