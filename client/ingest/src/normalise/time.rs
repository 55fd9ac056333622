//! Parses times in the formats that people and programs use, to milliseconds since the Unix epoch.
//!
//! Digits are read as a Unix time only if nobody would read them as a date: `20240115103000` is a morning in
//! 2024, not a millisecond in the year 2611. `45306`, which is how a spreadsheet stores a day, is refused.

use jiff::civil::{Date, DateTime};
use jiff::fmt::strtime::BrokenDownTime;
use jiff::tz::{Offset, TimeZone};
use jiff::{Timestamp, ToSpan};
use std::borrow::Cow;
use strandline_input::{Amount, digits_before_exponent, is_number};

/// Numbers below this are seconds (up to the year 5138), others are milliseconds (from March 1973 on).
const FIRST_MILLISECONDS: i128 = 100_000_000_000;

const DAY_MS: i64 = 86_400_000;
/// 0001-01-01T00:00:00Z and 9999-12-31T23:59:59.999Z.
const RANGE_MS: std::ops::RangeInclusive<i64> = -62_135_596_800_000..=253_402_300_799_999;

/// Days from 1970 to 2099 as spreadsheets count them, starting at 1899-12-30.
const SPREADSHEET_DAYS: std::ops::RangeInclusive<i64> = 25_569..=73_050;

const EXPECTED: &str =
    "is not a time (expected ISO 8601, such as 2024-01-15T10:30:00Z, or Unix seconds or milliseconds)";

/// Dates with an English month, and the times of day that may follow.
const DATES: &[&str] = &[
    "%d %b %Y",
    "%d %B %Y",
    "%d-%b-%Y",
    "%b %d, %Y",
    "%B %d, %Y",
    "%b %d %Y",
    "%a %b %d %Y",
    "%a, %d %b %Y",
];
const TIMES_OF_DAY: &[&str] = &["", " %H:%M", " %H:%M:%S%.f"];
/// Formats of C's `ctime` and of web server logs.
const WHOLE: &[&str] = &["%a %b %d %H:%M:%S %Y", "%d/%b/%Y:%H:%M:%S"];

/// A point in time, or a day.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Moment {
    /// First millisecond.
    pub(super) ms: i64,
    is_day: bool,
}

/// Parses a Unix time, ISO 8601 (UTC if there is no offset), `2024/01/01 10:30`, `2024.01.01`, RFC 2822,
/// dates with an English month, or one of `formats` (in the notation of strftime), which take precedence over
/// guesses.
///
/// # Errors
/// A predicate that follows the name of the field: what is wrong with the value.
pub(super) fn parse(text: &str, formats: &[String]) -> Result<Moment, String> {
    // The common case, which includes canonical forms.
    if let Ok(timestamp) = text.parse::<Timestamp>() {
        return within(timestamp.as_millisecond().into(), false);
    }
    if let Some(timestamp) = formats.iter().find_map(|format| with_format(format, text)) {
        return within(timestamp.as_millisecond().into(), false);
    }
    if digits_before_exponent(text).is_some() {
        return Err(
            "has lost its last digits (spreadsheets shorten long numbers so); export the column as text"
                .into(),
        );
    }
    if is_number(text) { number(text) } else { words(text) }
}

fn within(ms: i128, is_day: bool) -> Result<Moment, String> {
    match i64::try_from(ms) {
        Ok(ms) if RANGE_MS.contains(&ms) => Ok(Moment { ms, is_day }),
        _ => Err("is out of range (the years 1 to 9999)".into()),
    }
}

/// Parses a Unix time in seconds, milliseconds, microseconds or nanoseconds, depending on its magnitude.
/// Fractions of a millisecond are truncated.
fn number(text: &str) -> Result<Moment, String> {
    let plain = match text.contains(['e', 'E']) {
        true => Amount::from_event(text).map_err(|_| EXPECTED)?.to_string(),
        false => text.to_owned(),
    };
    let (sign, digits) = match plain.strip_prefix('-') {
        Some(rest) => (-1, rest),
        None => (1, plain.strip_prefix('+').unwrap_or(&plain)),
    };
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    if sign > 0
        && let Some(found) = calendar(whole, fraction.trim_end_matches('0'))
    {
        return found;
    }
    if whole.len() > 24 {
        return Err(EXPECTED.into());
    }
    let value: i128 = if whole.is_empty() { 0 } else { whole.parse().map_err(|_| EXPECTED)? };
    let last_ms = i128::from(*RANGE_MS.end());
    let ms = match value {
        _ if value < FIRST_MILLISECONDS => {
            let thousandths: i128 = format!("{fraction:0<3}")[..3].parse().map_err(|_| EXPECTED)?;
            value * 1000 + thousandths
        }
        _ if value <= last_ms => value,
        _ if value <= last_ms * 1000 => value / 1000,
        _ => value / 1_000_000,
    };
    within(sign * ms, false)
}

/// Interprets digits that look like a date; `None` if they do not.
fn calendar(whole: &str, fraction: &str) -> Option<Result<Moment, String>> {
    let looks_like = |what: &str| {
        Some(Err(format!("looks like {what}, not like a Unix time (write it as 2024-01-15T10:30:00Z)")))
    };
    let part = |from: usize, to: usize| whole[from..to].parse::<i16>().unwrap_or(0);
    let is_date = |year: i16, month: i16, day: i16| {
        let month = i8::try_from(month).unwrap_or(0);
        let day = i8::try_from(day).unwrap_or(0);
        Date::new(year, month, day).is_ok()
    };
    // 2000 stands for any two-digit year, because it is a leap year.
    let begins_with_year = matches!(whole.get(..2), Some("19" | "20" | "21"));
    match whole.len() {
        4 if (1900..=2100).contains(&part(0, 4)) => looks_like("a year"),
        5 if SPREADSHEET_DAYS.contains(&i64::from(whole.parse::<i32>().unwrap_or(0))) => {
            let days = whole.parse::<i32>().unwrap_or(0);
            let date = Date::constant(1899, 12, 30).saturating_add(days.days());
            looks_like(&format!("an Excel date ({date} as a number of days)"))
        }
        6 if begins_with_year && (1..=12).contains(&part(4, 6)) => looks_like("a month"),
        6 if is_date(2000, part(2, 4), part(4, 6))
            || is_date(2000, part(2, 4), part(0, 2))
            || is_date(2000, part(0, 2), part(2, 4)) =>
        {
            looks_like("a date with a year of two digits")
        }
        8 | 12 | 14 | 17 if begins_with_year => Some(match compact(whole, fraction) {
            Some(datetime) => at_offset(datetime, Offset::UTC, whole.len() == 8),
            None => Err("looks like a date, but there is no such date".into()),
        }),
        8 if is_date(part(4, 8), part(2, 4), part(0, 2)) || is_date(part(4, 8), part(0, 2), part(2, 4)) => {
            looks_like("a date with the year at its end")
        }
        _ => None,
    }
}

/// Parses `20240115`, `202401151030`, `20240115103000` (with an optional fraction) or `20240115103000123`.
fn compact(digits: &str, fraction: &str) -> Option<DateTime> {
    let part = |from: usize, to: usize| match digits.get(from..to) {
        Some(part) => part.parse::<i16>().ok(),
        None => Some(0),
    };
    let small = |from: usize| i8::try_from(part(from, from + 2)?).ok();
    let thousandths = match (digits.len(), fraction) {
        (17, "") => part(14, 17)?,
        (14, _) => format!("{fraction:0<3}").get(..3)?.parse().ok()?,
        (8 | 12, "") => 0,
        _ => return None,
    };
    let nanoseconds = i32::from(thousandths) * 1_000_000;
    DateTime::new(part(0, 4)?, small(4)?, small(6)?, small(8)?, small(10)?, small(12)?, nanoseconds).ok()
}

fn at_offset(datetime: DateTime, offset: Offset, is_day: bool) -> Result<Moment, String> {
    let timestamp = offset.to_timestamp(datetime).map_err(|_| EXPECTED)?;
    within(timestamp.as_millisecond().into(), is_day)
}

/// Parses a time that does not consist of digits only.
fn words(text: &str) -> Result<Moment, String> {
    // Reduces white space to single spaces, and reads 2024年1月15日 as 2024-1-15.
    let text = text.replace(['年', '月'], "-").replace('日', " ");
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    if text.contains('[') {
        return Err(no_offset(&text));
    }
    if let Ok(timestamp) = jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(&text) {
        // The parser treats unknown zone names as UTC.
        let before_comment = text.split('(').next().unwrap_or_default().trim_end();
        let zone = before_comment.rsplit(' ').next().unwrap_or_default();
        if zone.starts_with(|c: char| c.is_ascii_alphabetic()) && !is_rfc2822_zone(zone) {
            return Err(no_offset(zone));
        }
        return within(timestamp.as_millisecond().into(), false);
    }
    let (civil, offset) = split_offset(&text)?;
    let iso = dashed(civil);
    if let Ok(datetime) = iso.parse::<DateTime>() {
        return at_offset(datetime, offset, iso.len() <= "2024-01-01".len());
    }
    if civil.len() >= 8
        && civil.bytes().all(|byte| byte.is_ascii_digit())
        && let Some(datetime) = compact(civil, "")
    {
        return at_offset(datetime, offset, civil.len() == 8);
    }
    if civil.contains(|c: char| c.is_ascii_alphabetic()) {
        let civil = with_century(civil);
        let read = |format: &str| strptime(format, &civil)?.to_datetime().ok();
        for (date, time) in DATES.iter().flat_map(|date| TIMES_OF_DAY.iter().map(move |time| (date, time))) {
            if let Some(datetime) = read(&format!("{date}{time}")) {
                return at_offset(datetime, offset, time.is_empty());
            }
        }
        if let Some(datetime) = WHOLE.iter().find_map(|format| read(format)) {
            return at_offset(datetime, offset, false);
        }
    }
    let day = civil.split(' ').next().unwrap_or_default();
    let parts: Vec<&str> = day.split(['/', '.', '-']).collect();
    let is_number = |part: &str, digits| part.len() <= digits && part.parse::<u16>().is_ok();
    if let [first, second, year] = parts[..]
        && is_number(first, 2)
        && is_number(second, 2)
        && is_number(year, 4)
    {
        let separator = day.chars().find(|c| "/.-".contains(*c)).unwrap_or('.');
        let is_month_first = second.parse::<u16>().is_ok_and(|number| number > 12);
        let order = if is_month_first { format!("%m{separator}%d") } else { format!("%d{separator}%m") };
        let (doubt, year) = if year.len() == 2 {
            ("has a year of two digits, so it may have the year, the day or the month first", "%y")
        } else {
            ("may have the day or the month first", "%Y")
        };
        return Err(format!(
            "{doubt}; write it as 2024-01-15, or name the order in ingest.rules.time_formats, such as \
             \"{order}{separator}{year}\""
        ));
    }
    Err(EXPECTED.into())
}

/// Completes the year of `15-Jan-24`, the short date of Excel and Oracle. As in RFC 2822, 00 to 49 are the
/// years 2000 to 2049.
fn with_century(text: &str) -> Cow<'_, str> {
    let parts: Vec<&str> = text.splitn(3, ['-', ' ']).collect();
    let [day, month, rest] = parts[..] else { return text.into() };
    let year = rest.split(' ').next().unwrap_or_default();
    let is_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    if !is_digits(day) || is_digits(month) || !is_digits(year) || year.len() != 2 {
        return text.into();
    }
    let century = if year < "50" { "20" } else { "19" };
    format!("{}{century}{rest}", &text[..text.len() - rest.len()]).into()
}

/// Parses text by a format. `%Y` accepts fewer than four digits, but `24` is not the year 24.
pub(super) fn strptime(format: &str, text: &str) -> Option<BrokenDownTime> {
    let parsed = jiff::fmt::strtime::parse(format, text).ok()?;
    parsed.year().is_none_or(|year| year >= 1000).then_some(parsed)
}

fn no_offset(zone: &str) -> String {
    format!("has a time zone without an offset ({zone:?}); write the offset, as in 2024-01-15T10:30:00+01:00")
}

/// Whether RFC 2822 defines the offset of a zone name.
fn is_rfc2822_zone(name: &str) -> bool {
    const KNOWN: [&str; 12] =
        ["UT", "GMT", "Z", "UTC", "EST", "EDT", "CST", "CDT", "MST", "MDT", "PST", "PDT"];
    KNOWN.iter().any(|known| known.eq_ignore_ascii_case(name))
}

/// Splits off the offset: `… +0100`, `… +01:00 CET` (as Go writes it), `… GMT+0100 (CET)` (as browsers do),
/// `… UTC`, `…Z`. The default is UTC.
fn split_offset(text: &str) -> Result<(&str, Offset), String> {
    let utc = |text: &str| ["UTC", "GMT", "UT", "Z"].iter().any(|name| name.eq_ignore_ascii_case(text));
    // Signs before the time of day belong to the date.
    let sign = text.find(':').and_then(|colon| Some(colon + text[colon..].find(['+', '-'])?));
    let (civil, offset) = match sign {
        None => (text, Offset::UTC),
        Some(sign) => {
            let mut tail = text[sign..].splitn(2, ' ');
            let offset = tail.next().and_then(offset).ok_or(EXPECTED)?;
            // The name of the zone adds nothing to the offset.
            let name = tail.next().unwrap_or_default();
            if !name.chars().all(|c| c.is_alphabetic() || " ()".contains(c)) {
                return Err(EXPECTED.into());
            }
            (text[..sign].trim_end(), offset)
        }
    };
    match civil.rsplit_once(' ') {
        Some((before, name)) if utc(name) => Ok((before, offset)),
        // A zone name without an offset could only be resolved with a time zone database.
        Some((before, name))
            if before.contains(':')
                && name.len() >= 3
                && name.bytes().all(|byte| byte.is_ascii_uppercase()) =>
        {
            Err(no_offset(name))
        }
        _ => match civil.strip_suffix(['Z', 'z']) {
            Some(before) if before.ends_with(|c: char| c.is_ascii_digit()) => Ok((before, offset)),
            _ => Ok((civil, offset)),
        },
    }
}

/// Parses `+01`, `+0100` or `+01:00`.
fn offset(text: &str) -> Option<Offset> {
    let (sign, digits) = match text.as_bytes().first()? {
        b'-' => (-1, &text[1..]),
        _ => (1, &text[1..]),
    };
    let digits = digits.replacen(':', "", 1);
    if !matches!(digits.len(), 2 | 4) || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let (hours, minutes) = digits.split_at(2);
    let minutes: i32 = if minutes.is_empty() { 0 } else { minutes.parse().ok()? };
    let seconds = hours.parse::<i32>().ok()? * 3600 + minutes * 60;
    (minutes < 60).then(|| Offset::from_seconds(sign * seconds).ok()).flatten()
}

pub(super) fn with_format(format: &str, text: &str) -> Option<Timestamp> {
    let parsed = strptime(format, text)?;
    // A fraction after `%s` does not count. The time is part of an event's id, which must stay as it is.
    if let Some(unix_time) = parsed.timestamp() {
        let seconds = unix_time.as_nanosecond().div_euclid(1_000_000_000);
        return Timestamp::from_second(i64::try_from(seconds).ok()?).ok();
    }
    if let Ok(timestamp) = parsed.to_timestamp() {
        return Some(timestamp);
    }
    let datetime = parsed.to_datetime().or_else(|_| parsed.to_date().map(|date| date.at(0, 0, 0, 0))).ok()?;
    // Directives accept fewer digits than they write, so a Unix time could be taken for a date. Digits must
    // therefore format back to the same text.
    let is_whole = !text.bytes().all(|byte| byte.is_ascii_digit())
        || jiff::fmt::strtime::format(format, datetime).is_ok_and(|written| written == text);
    is_whole.then(|| TimeZone::UTC.to_timestamp(datetime).ok()).flatten()
}

/// Checks a configured format and returns it with its variants: a date may be followed by a time of day.
///
/// # Errors
/// Why the format would never match.
pub(super) fn compile_format(format: &str) -> Result<Vec<String>, String> {
    if !format.contains('%') {
        let mut meant = format.to_owned();
        for (letters, directive) in [
            ("YYYY", "%Y"),
            ("yyyy", "%Y"),
            ("MM", "%m"),
            ("DD", "%d"),
            ("dd", "%d"),
            ("HH", "%H"),
            ("hh", "%H"),
            ("mm", "%M"),
            ("SS", "%S"),
            ("ss", "%S"),
        ] {
            meant = meant.replace(letters, directive);
        }
        return Err(match meant.contains('%') {
            true => format!("it has no directive such as %Y; write {meant:?}"),
            false => "it has no directive such as %Y; write \"%d.%m.%Y\" for 15.01.2024".into(),
        });
    }
    // 2024-01-15T10:30:00Z.
    let sample = Timestamp::constant(1_705_314_600, 0).to_zoned_datetime(TimeZone::UTC);
    let written = jiff::fmt::strtime::format(format, &sample).map_err(|error| error.to_string())?;
    if with_format(format, &written).is_none() {
        return Err(format!(
            "it cannot read back the time {written:?} that it wrote; it needs year, month and day"
        ));
    }
    let is_date = jiff::fmt::strtime::parse(format, &written).is_ok_and(|parsed| parsed.hour().is_none());
    let times = if is_date { TIMES_OF_DAY } else { &TIMES_OF_DAY[..1] };
    Ok(times.iter().map(|time| format!("{format}{time}")).collect())
}

/// Converts `2024/1/5 9:30` and `2024.1.5 9:30` to `2024-01-05 09:30`. Other text is unchanged.
fn dashed(text: &str) -> String {
    let end = text.find(|c: char| !c.is_ascii_digit() && !"/.-".contains(c)).unwrap_or(text.len());
    let (date, rest) = text.split_at(end);
    let parts: Vec<&str> = date.split(['/', '.', '-']).collect();
    match parts[..] {
        [year, month, day]
            if year.len() == 4 && (1..=2).contains(&month.len()) && (1..=2).contains(&day.len()) =>
        {
            let (space, time) = match rest.find(':') {
                Some(2) if rest.is_char_boundary(1) => rest.split_at(1),
                _ => ("", rest),
            };
            let zero = if space.is_empty() { "" } else { "0" };
            format!("{year}-{month:0>2}-{day:0>2}{space}{zero}{time}")
        }
        _ => text.to_owned(),
    }
}

/// Formats a time as in responses and canonical forms: `2024-01-15T10:30:00.000Z`.
pub fn format_time(ms: i64) -> String {
    match Timestamp::from_millisecond(ms) {
        Ok(time) => format!("{time:.3}"),
        Err(_) => ms.to_string(),
    }
}

/// Parses one end of a time range: returns the first millisecond that it covers and the first one after it. A
/// date without a time of day covers the whole day (UTC).
///
/// # Errors
/// A predicate that follows the name of the parameter: what is wrong with the value.
pub fn bound(text: &str) -> Result<(i64, i64), String> {
    let text = text.trim();
    let Moment { ms, is_day } = match parse(text, &[]) {
        // The last supported day, which people write for "forever", is beyond the range of `Timestamp`.
        Err(_) if dashed(text) == "9999-12-31" => Moment { ms: RANGE_MS.end() + 1 - DAY_MS, is_day: true },
        found => found?,
    };
    Ok((ms, ms + if is_day { DAY_MS } else { 1 }))
}

/// Whether a time that [`bound`] accepts has no offset and is no Unix time, so that it was read as UTC by default.
pub fn is_local_time(text: &str) -> bool {
    let text = text.trim();
    if is_number(text) {
        return text
            .split('.')
            .next()
            .is_some_and(|whole| whole.parse::<u64>().is_ok() && calendar(whole, "").is_some());
    }
    text.parse::<Timestamp>().is_err() && split_offset(text).is_ok_and(|(civil, _)| civil == text)
}

/// Like [`bound`], without the reason of a failure.
pub fn parse_bound(text: &str) -> Option<(i64, i64)> {
    bound(text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn time(text: &str) -> Result<String, String> {
        parse(text, &[]).map(|moment| format_time(moment.ms))
    }

    #[test]
    fn a_fraction_after_unix_seconds_does_not_change_the_time() {
        for (text, seconds) in [("1735300000.5", 1_735_300_000), ("-7.5", -7)] {
            assert_eq!(with_format("%s%.f", text), Timestamp::from_second(seconds).ok(), "{text}");
        }
    }

    #[test]
    fn one_point_in_time_is_read_from_many_spellings() {
        for spelling in [
            "2024-01-15T10:30:00Z",
            "2024-01-15T10:30:00.000Z",
            "2024-01-15t10:30:00z",
            "2024-01-15T11:30:00+01:00",
            "2024-01-15T11:30:00+01:00[Europe/Berlin]",
            "2024-01-15T05:30:00-0500",
            "2024-01-15T10:30:00",
            "2024-01-15 10:30:00",
            "2024-01-15  10:30:00",
            "2024-01-15 10:30",
            "2024-01-15 10:30:00 UTC",
            "2024-01-15 10:30 Z",
            "2024-01-15 11:30:00 +0100",
            "2024-01-15 11:30:00 +0100 CET",
            "2024-01-15 10:30:00 +0000 UTC",
            "2024/01/15 10:30:00",
            "2024/01/15 11:30:00+01:00",
            "2024/1/15 10:30",
            "2024.01.15 10:30",
            "20240115T103000Z",
            "202401151030",
            "20240115103000",
            "20240115103000Z",
            "Mon, 15 Jan 2024 10:30:00 GMT",
            "Mon, 15 Jan 2024 05:30:00 EST",
            "Mon, 15 Jan 2024 11:30:00 +0100 (CET)",
            "Mon Jan 15 2024 11:30:00 GMT+0100 (Central European Standard Time)",
            "Mon Jan 15 10:30:00 2024",
            "15/Jan/2024:10:30:00 +0000",
            "15 Jan 2024 10:30",
            "15-Jan-24 10:30",
            "15-JAN-24 11:30 +0100",
            "January 15, 2024 10:30:00",
            "2024年1月15日 10:30",
            "1705314600",
            "1705314600000",
            "1705314600000000",
            "1705314600000000000",
            "1.7053146E9",
        ] {
            assert_eq!(time(spelling).as_deref(), Ok("2024-01-15T10:30:00.000Z"), "{spelling}");
        }
        assert_eq!(time("2024-1-5 9:05").as_deref(), Ok("2024-01-05T09:05:00.000Z"));
        assert_eq!(time("20240115103000123").as_deref(), Ok("2024-01-15T10:30:00.123Z"));
        for spelling in [
            "20240101",
            "2024-01-01",
            "2024/01/01",
            "2024/1/1",
            "1 Jan 2024",
            "1-Jan-24",
            "Jan 1, 2024",
            "2024年1月1日",
        ] {
            assert_eq!(time(spelling).as_deref(), Ok("2024-01-01T00:00:00.000Z"), "{spelling}");
        }
        assert_eq!(time("31 Dec 99").as_deref(), Ok("1999-12-31T00:00:00.000Z"));
    }

    #[test]
    fn invalid_and_ambiguous_times_are_refused_with_the_reason() {
        for (spelling, why) in [
            ("", "is not a time"),
            ("yesterday", "is not a time"),
            ("01/02/2024", "the day or the month first"),
            ("15.01.2024", "the day or the month first"),
            ("2024-13-01", "is not a time"),
            ("2024-02-30", "is not a time"),
            ("10:30", "is not a time"),
            ("2024-01", "is not a time"),
            ("Jan 2024", "is not a time"),
            ("Jan 15, 24", "is not a time"),
            ("15-Jan-5", "is not a time"),
            ("-1-1-1", "is not a time"),
            ("2024-01-15 10:30 PM", "is not a time"),
            ("2024-01-15T10:30:00[Europe/Berlin]", "write the offset"),
            ("2024-01-15 10:30:00 CET", "\"CET\""),
            ("Mon, 15 Jan 2024 10:30:00 CET", "\"CET\""),
            ("Mon, 15 Jan 2024 10:30:00 JST", "\"JST\""),
            ("2024", "a year"),
            ("2024.01", "a year"),
            ("202401", "a month"),
            ("240115", "two digits"),
            ("15012024", "year at its end"),
            ("20240230", "no such date"),
            ("20240230103000", "no such date"),
            ("45306", "an Excel date (2024-01-15"),
            ("45306.4375", "an Excel date (2024-01-15"),
            ("1.70531E+12", "lost its last digits"),
            ("1,70531E+12", "lost its last digits"),
            ("99999999999999999999999", "out of range"),
        ] {
            let found = time(spelling).expect_err(spelling);
            assert!(found.contains(why), "{spelling}: {found}");
        }
    }

    #[test]
    fn the_unit_of_a_unix_time_follows_from_its_magnitude() {
        for (number, expected) in [
            ("1705314600.1239", "2024-01-15T10:30:00.123Z"),
            ("1705314600123", "2024-01-15T10:30:00.123Z"),
            ("1705314600123456", "2024-01-15T10:30:00.123Z"),
            ("1705314600123456789", "2024-01-15T10:30:00.123Z"),
            ("0", "1970-01-01T00:00:00.000Z"),
            ("60", "1970-01-01T00:01:00.000Z"),
            ("-1.5", "1969-12-31T23:59:58.500Z"),
        ] {
            assert_eq!(time(number).as_deref(), Ok(expected), "{number}");
        }
    }

    #[test]
    fn configured_formats_take_precedence_but_do_not_match_unix_times() {
        let formats: Vec<String> = ["%Y%m%d%H%M%S", "%d%m%Y", "%d.%m.%Y"]
            .iter()
            .flat_map(|format| compile_format(format).unwrap())
            .collect();
        for (text, expected) in [
            ("20240115103000", "2024-01-15T10:30:00.000Z"),
            ("15012024", "2024-01-15T00:00:00.000Z"),
            ("15.01.2024", "2024-01-15T00:00:00.000Z"),
            ("15.01.2024 10:30", "2024-01-15T10:30:00.000Z"),
            // It would be 1711-12-13 if each directive took as many digits as it can.
            ("1711121314155", "2024-03-22T15:28:34.155Z"),
        ] {
            assert_eq!(
                parse(text, &formats).map(|moment| format_time(moment.ms)).as_deref(),
                Ok(expected),
                "{text}"
            );
        }
        assert!(parse("15.01.24", &formats).is_err(), "%Y has four digits");
        for (format, why) in [
            ("DD.MM.YYYY", "write \"%d.%m.%Y\""),
            ("yyyy-MM-dd HH:mm:ss", "write \"%Y-%m-%d %H:%M:%S\""),
            ("%H:%M", "needs year, month and day"),
            ("%Q!%", ""),
        ] {
            let found = compile_format(format).expect_err(format);
            assert!(found.contains(why), "{format}: {found}");
        }
    }

    #[test]
    fn a_date_bounds_its_whole_day_and_a_time_its_millisecond() {
        let day = parse("2024-01-15", &[]).unwrap().ms;
        assert_eq!(parse_bound("2024/1/15"), Some((day, day + 86_400_000)));
        assert_eq!(parse_bound("20240115"), Some((day, day + 86_400_000)));
        assert_eq!(parse_bound("15 Jan 2024"), Some((day, day + 86_400_000)));
        assert_eq!(parse_bound("20240115000000"), Some((day, day + 1)));
        assert_eq!(parse_bound("9999-12-31").map(|(_, next)| next), Some(253_402_300_800_000));
        assert_eq!(parse_bound("253402300799999").map(|(first, _)| first), Some(253_402_300_799_999));
        assert_eq!(parse_bound("2024"), None, "a year alone is not a time");
        assert_eq!(parse_bound("2024-01-15T00:00:00Z"), Some((day, day + 1)));
        assert_eq!(parse_bound("1705276800"), Some((day, day + 1)));
        assert_eq!(parse_bound("soon"), None);
    }
}
