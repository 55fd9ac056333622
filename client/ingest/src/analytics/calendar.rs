//! Intervals in a time zone, and the period before. Pure. Times are milliseconds since the Unix epoch.
//!
//! Invariant: the edges of a range rise strictly from its start to its end, so every event is in exactly one
//! interval, whatever the clocks of the zone do.

use crate::normalise::{bound, is_local_time};
use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::temporal::DateTimeParser;
use jiff::tz::{Offset, TimeZone};
use jiff::{SignedDuration, Span, Timestamp};
use std::ops::Range;

const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

/// Length of the intervals of a series.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Interval {
    Minute,
    Hour,
    Day,
    /// From Monday, as in ISO 8601.
    Week,
    Month,
}

impl Interval {
    /// All intervals, from the shortest.
    pub(crate) const ALL: [Interval; 5] =
        [Interval::Minute, Interval::Hour, Interval::Day, Interval::Week, Interval::Month];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Interval::Minute => "minute",
            Interval::Hour => "hour",
            Interval::Day => "day",
            Interval::Week => "week",
            Interval::Month => "month",
        }
    }

    /// The length, unless it depends on the calendar.
    fn length_ms(self) -> Option<i64> {
        match self {
            Interval::Minute => Some(60_000),
            Interval::Hour => Some(3_600_000),
            Interval::Day | Interval::Week | Interval::Month => None,
        }
    }

    /// First day of the interval that contains `date`.
    fn first_day(self, date: Date) -> Date {
        match self {
            Interval::Month => date.first_of_month(),
            Interval::Week => date.saturating_sub(Span::new().days(date.weekday().to_monday_zero_offset())),
            _ => date,
        }
    }

    /// Moves a date by `count` days, weeks or months.
    fn add(self, date: Date, count: i64) -> Option<Date> {
        let span = match self {
            Interval::Month => Span::new().try_months(count),
            Interval::Week => Span::new().try_weeks(count),
            _ => Span::new().try_days(count),
        };
        date.checked_add(span.ok()?).ok()
    }

    /// Number of days, weeks or months from one date to another; at most one too few to cover the distance.
    fn between(self, first: Date, last: Date) -> i64 {
        let months = |date: Date| i64::from(date.year()) * 12 + i64::from(date.month());
        let days = last.duration_since(first).as_hours() / 24;
        match self {
            Interval::Month => months(last) - months(first),
            Interval::Week => days / 7,
            _ => days,
        }
    }
}

/// A time zone.
#[derive(Clone, Debug)]
pub(crate) struct Zone {
    name: String,
    rules: TimeZone,
}

impl Default for Zone {
    fn default() -> Self {
        Zone { name: "UTC".into(), rules: TimeZone::UTC }
    }
}

/// Times beyond the range of `Timestamp` have the offset of its ends.
fn timestamp(ms: i64) -> Timestamp {
    Timestamp::from_millisecond(ms).unwrap_or(if ms < 0 { Timestamp::MIN } else { Timestamp::MAX })
}

fn offset_ms(offset: Offset) -> i64 {
    i64::from(offset.seconds()) * 1000
}

/// The date and time in UTC.
fn clock(ms: i64) -> DateTime {
    EPOCH.saturating_add(SignedDuration::from_millis(ms))
}

impl Zone {
    /// Parses an IANA name, or an offset of whole minutes such as `+05:45`.
    pub(crate) fn parse(text: &str) -> Option<Zone> {
        // In a query, a `+` that is not escaped is lost.
        let text =
            if text.starts_with(|c: char| c.is_ascii_digit()) { format!("+{text}") } else { text.to_owned() };
        if !text.starts_with(['+', '-']) {
            let rules = TimeZone::get(&text).ok().filter(|rules| !rules.is_unknown())?;
            return Some(Zone { name: rules.iana_name().unwrap_or(&text).to_owned(), rules });
        }
        let rules = DateTimeParser::new().parse_time_zone(&text).ok()?;
        let mut zone = Zone { name: String::new(), rules };
        zone.name = zone.offset_text(0);
        (zone.offset_ms(0) % 60_000 == 0).then_some(zone)
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    fn offset_ms(&self, ms: i64) -> i64 {
        offset_ms(self.rules.to_offset(timestamp(ms)))
    }

    /// The offset at a time, as in `+05:45`. Offsets from before standard time also have seconds.
    pub(crate) fn offset_text(&self, ms: i64) -> String {
        let seconds = self.offset_ms(ms) / 1000;
        let sign = if seconds < 0 { '-' } else { '+' };
        let seconds = seconds.abs();
        let text = format!("{sign}{:02}:{:02}", seconds / 3600, seconds / 60 % 60);
        if seconds % 60 == 0 { text } else { format!("{text}:{:02}", seconds % 60) }
    }

    /// The local date and time in the zone.
    pub(crate) fn local(&self, ms: i64) -> DateTime {
        clock(ms + self.offset_ms(ms))
    }

    /// The first time at which the clocks show `local`. If they skip it, it is read with the offset from before.
    fn instant(&self, local: DateTime) -> i64 {
        use jiff::tz::AmbiguousOffset::{Fold, Gap, Unambiguous};
        let (Unambiguous { offset } | Gap { before: offset, .. } | Fold { before: offset, .. }) =
            self.rules.to_ambiguous_timestamp(local).offset();
        // Dates span 20 000 years, which fits.
        local.duration_since(EPOCH).as_millis() as i64 - offset_ms(offset)
    }

    /// The time at which the clocks of the zone show what a clock in UTC shows at `ms`.
    pub(crate) fn localise(&self, ms: i64) -> i64 {
        self.instant(clock(ms))
    }

    fn start_of_day(&self, date: Date) -> i64 {
        self.instant(date.to_datetime(Time::midnight()))
    }

    /// Formats a time as RFC 3339, with the offset of the zone if that format can express it.
    pub(crate) fn format(&self, ms: i64) -> String {
        match self.offset_ms(ms) {
            offset if offset == 0 || offset % 60_000 != 0 => format!("{:.3}Z", clock(ms)),
            _ => format!("{:.3}{}", self.local(ms), self.offset_text(ms)),
        }
    }

    /// Like [`bound`], but days and times without an offset are those of this zone.
    pub(crate) fn bound(&self, text: &str) -> Result<(i64, i64), String> {
        let (first, next) = bound(text)?;
        if !is_local_time(text) {
            return Ok((first, next));
        }
        let local = clock(first);
        let length_ms = next - first;
        let first = self.instant(local);
        let tomorrow = local.date().tomorrow().ok().filter(|_| length_ms > 1);
        Ok((first, tomorrow.map_or(first + length_ms, |date| self.start_of_day(date))))
    }

    /// Start of the interval that contains a time.
    pub(crate) fn start_of(&self, interval: Interval, ms: i64) -> i64 {
        let Some(length_ms) = interval.length_ms() else {
            return self.start_of_day(interval.first_day(self.local(ms).date())).min(ms);
        };
        let start = ms - (ms + self.offset_ms(ms)).rem_euclid(length_ms);
        let change = self.rules.preceding(timestamp(ms + 1)).next();
        change.map_or(start, |change| change.timestamp().as_millisecond().clamp(start, ms))
    }

    /// End of the interval that contains a time. A change of the clocks also ends a minute and an hour: some
    /// clocks change by 30 minutes.
    pub(crate) fn end_of(&self, interval: Interval, ms: i64) -> i64 {
        let Some(length_ms) = interval.length_ms() else {
            let first = interval.first_day(self.local(ms).date());
            // Clocks that go back over midnight show a day again that has ended.
            let mut ends = (1..=2).filter_map(|count| Some(self.start_of_day(interval.add(first, count)?)));
            return ends.find(|end| *end > ms).unwrap_or((ms + 1).max(self.instant(DateTime::MAX) + 1));
        };
        let end = ms - (ms + self.offset_ms(ms)).rem_euclid(length_ms) + length_ms;
        let change = self.rules.following(timestamp(ms)).next();
        change.map_or(end, |change| change.timestamp().as_millisecond().clamp(ms + 1, end))
    }

    /// The edges of the intervals of a range, which cuts the first and the last; `None` if there are more than
    /// `most` intervals.
    pub(crate) fn edges(&self, interval: Interval, range: &Range<i64>, most: usize) -> Option<Vec<i64>> {
        let mut edges = vec![range.start];
        let mut at = range.start;
        while at < range.end {
            if edges.len() > most {
                return None;
            }
            at = self.end_of(interval, at).min(range.end);
            edges.push(at);
        }
        Some(edges)
    }

    /// Moves edges back by as few whole intervals as it takes for the two periods not to overlap. Without an
    /// interval, whole months move by months, whole days by days, and other periods by their length.
    pub(crate) fn before(&self, interval: Option<Interval>, edges: &[i64]) -> Vec<i64> {
        let &[start, .., end] = edges else { return Vec::new() };
        let is_whole = |unit: &Interval| [start, end].iter().all(|ms| self.start_of(*unit, *ms) == *ms);
        let unit = interval.or_else(|| [Interval::Month, Interval::Day].into_iter().find(is_whole));
        let by_calendar = unit.filter(|unit| unit.length_ms().is_none()).and_then(|unit| {
            let least = unit.between(self.local(start).date(), self.local(end).date()).max(1);
            let ends_in_time = |count: &i64| self.earlier(end, unit, *count).is_some_and(|end| end <= start);
            let count = (least..=least + 1).find(ends_in_time)?;
            let moved =
                edges.iter().map(|edge| self.earlier(*edge, unit, count)).collect::<Option<Vec<_>>>()?;
            // An interval may have no counterpart, such as the 31st of a month.
            moved.is_sorted_by(|first, next| first < next).then_some(moved)
        });
        // Hours and minutes of whole days keep their time of day. A change of the clocks then makes one longer or empty.
        let by_days = || {
            unit.and_then(Interval::length_ms).filter(|_| is_whole(&Interval::Day))?;
            let days = Interval::Day.between(self.local(start).date(), self.local(end).date());
            let mut latest = i64::MIN;
            let moved = edges.iter().map(|edge| {
                latest = latest.max(self.earlier(*edge, Interval::Day, days)?).min(start);
                Some(latest)
            });
            moved.collect::<Option<Vec<_>>>()
        };
        by_calendar.or_else(by_days).unwrap_or_else(|| {
            let step_ms = unit.and_then(Interval::length_ms).unwrap_or(1);
            let distance_ms = (end - start + step_ms - 1) / step_ms * step_ms;
            edges.iter().map(|edge| edge - distance_ms).collect()
        })
    }

    /// The same time of day, `count` days, weeks or months earlier.
    fn earlier(&self, ms: i64, unit: Interval, count: i64) -> Option<i64> {
        let local = self.local(ms);
        let date = unit.add(local.date(), -count)?;
        Some(if unit == Interval::Month && date.day() < local.day() {
            // The month is too short, and counts to its end.
            self.start_of_day(date.tomorrow().ok()?)
        } else if self.start_of_day(local.date()) == ms {
            self.start_of_day(date)
        } else {
            self.instant(date.to_datetime(local.time()))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::Interval::*;
    use super::*;
    use proptest::prelude::*;

    fn zone(name: &str) -> Zone {
        Zone::parse(name).unwrap()
    }

    fn range(zone: &Zone, first: &str, last: &str) -> Range<i64> {
        zone.bound(first).unwrap().0..zone.bound(last).unwrap().1
    }

    fn minutes(name: &str, interval: Interval, first: &str, last: &str) -> Vec<i64> {
        let zone = zone(name);
        let edges = zone.edges(interval, &range(&zone, first, last), 100).unwrap();
        edges.windows(2).map(|pair| (pair[1] - pair[0]) / 60_000).collect()
    }

    #[test]
    fn days_have_the_length_that_the_clocks_give_them() {
        assert_eq!(minutes("Europe/Berlin", Day, "2024-03-30", "2024-04-01"), [1440, 1380, 1440]);
        assert_eq!(minutes("Europe/Berlin", Day, "2024-10-27", "2024-10-27"), [1500]);
        assert_eq!(minutes("Europe/Berlin", Hour, "2024-10-27", "2024-10-27"), [60; 25]);
        // Midnight did not exist on the second day, happened twice on the next, and Samoa had no 30 December.
        assert_eq!(minutes("America/Sao_Paulo", Day, "2018-11-03", "2018-11-05"), [1440, 1380, 1440]);
        assert_eq!(minutes("America/Havana", Day, "2023-11-04", "2023-11-05"), [1440, 1500]);
        assert_eq!(minutes("Pacific/Apia", Day, "2011-12-29", "2011-12-31"), [1440, 1440]);
        let brazil = zone("America/Sao_Paulo");
        assert_eq!(brazil.format(brazil.bound("2018-11-04").unwrap().0), "2018-11-04T01:00:00.000-02:00");
    }

    #[test]
    fn hours_begin_with_the_local_hour() {
        for name in ["Asia/Kathmandu", "+05:45", "0545"] {
            assert_eq!(minutes(name, Hour, "2024-01-01T00:00Z", "2024-01-01T01:59:59.999Z"), [15, 60, 45]);
        }
        let first = "2024-10-06T01:00";
        let last = "2024-10-06T03:59:59.999";
        assert_eq!(minutes("Australia/Lord_Howe", Hour, first, last), [60, 30, 60]);
    }

    #[test]
    fn weeks_begin_on_monday_and_the_range_cuts_the_ends() {
        let days = |interval, first, last| -> Vec<i64> {
            minutes("UTC", interval, first, last).into_iter().map(|minutes| minutes / 1440).collect()
        };
        assert_eq!(days(Week, "2024-01-06", "2024-01-17"), [2, 7, 3]);
        assert_eq!(days(Month, "2024-01-30", "2024-03-02"), [2, 29, 2]);
        assert_eq!(days(Month, "9999-11-01", "9999-12-31"), [30, 31]);
        assert_eq!(Zone::default().edges(Minute, &(0..120_001), 2), None);
    }

    #[test]
    fn only_times_without_an_offset_are_local() {
        let tokyo = zone("asia/tokyo");
        assert_eq!(tokyo.name(), "Asia/Tokyo");
        let noon = 1_705_320_000_000;
        for text in ["2024-01-15T21:00", "2024/1/15 21:00", "202401152100", "15 Jan 2024 21:00"] {
            assert_eq!(tokyo.bound(text), Ok((noon, noon + 1)), "{text}");
        }
        let absolute = ["2024-01-15T12:00Z", "2024-01-15 13:00 +0100", "2024-01-15 12:00 UTC", "1705320000"];
        for text in absolute.into_iter().chain(["Mon, 15 Jan 2024 07:00:00 EST"]) {
            assert_eq!(tokyo.bound(text), Ok((noon, noon + 1)), "{text}");
        }
        for name in
            ["Mars/Olympus", "Etc/Unknown", "../etc/passwd", "+5", "+01:00:30", "+99:00", "EST5EDT,M3"]
        {
            assert!(Zone::parse(name).is_none(), "{name}");
        }
    }

    #[test]
    fn the_period_before_follows_the_calendar() {
        let berlin = zone("Europe/Berlin");
        let before = |interval: Option<Interval>, first, last| {
            let range = range(&berlin, first, last);
            let edges =
                interval.map_or(vec![range.start, range.end], |i| berlin.edges(i, &range, 99).unwrap());
            let before = berlin.before(interval, &edges);
            assert_eq!(before.len(), edges.len());
            [before[0], before[before.len() - 1]].map(|ms| berlin.format(ms)[5..16].to_owned()).join(" ")
        };
        assert_eq!(before(None, "2024-03-01", "2024-03-31"), "02-01T00:00 03-01T00:00");
        assert_eq!(before(None, "2024-04-01", "2024-04-02"), "03-30T00:00 04-01T00:00");
        assert_eq!(before(None, "2024-04-02T10:00", "2024-04-02T10:29:59.999"), "04-02T09:30 04-02T10:00");
        assert_eq!(before(Some(Day), "2024-04-01", "2024-04-07"), "03-25T00:00 04-01T00:00");
        assert_eq!(before(Some(Hour), "2024-10-28", "2024-10-29"), "10-26T00:00 10-28T00:00");
        assert_eq!(before(Some(Hour), "2024-10-27", "2024-10-27"), "10-26T00:00 10-27T00:00");
        assert_eq!(before(Some(Week), "2024-04-01", "2024-04-03"), "03-25T00:00 03-28T00:00");
        assert_eq!(before(Some(Month), "2024-03-01", "2024-03-10"), "02-01T00:00 02-11T00:00");
        assert_eq!(before(Some(Month), "2024-03-01", "2024-03-30"), "02-01T00:00 03-01T00:00");
        assert_eq!(
            before(Some(Hour), "2024-05-02T10:20", "2024-05-03T10:19:59.999"),
            "05-01T10:20 05-02T10:20"
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn edges_rise_in_every_zone_and_year(
            name in proptest::sample::select(vec![
                "UTC", "-23:59", "America/St_Johns", "Australia/Lord_Howe", "Pacific/Apia", "America/Havana",
            ]),
            interval in proptest::sample::select(Interval::ALL.to_vec()),
            start in prop_oneof![-62_135_596_800_000i64..253_402_300_000_000, 0i64..1_800_000_000_000],
            length in prop_oneof![1i64..9_000_000, 1i64..400_000_000, 1i64..40_000_000_000],
        ) {
            let zone = zone(name);
            let end = (start + length).min(253_402_300_800_000);
            prop_assert!(zone.start_of(interval, start) <= start && start < zone.end_of(interval, start));
            if let Some(edges) = zone.edges(interval, &(start..end), 500) {
                let before = zone.before(Some(interval), &edges);
                prop_assert_eq!((edges[0], edges[edges.len() - 1], edges.len()), (start, end, before.len()));
                prop_assert!(edges.is_sorted_by(|a, b| a < b) && before.is_sorted_by(|a, b| a < b));
                prop_assert!(before[before.len() - 1] <= start);
            }
        }
    }
}
