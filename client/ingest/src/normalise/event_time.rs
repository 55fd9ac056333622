//! The time of an event: its zone, its time of day in a second field, and the plausible range.

use super::time::{is_local_time, parse, strptime, with_format};
use super::{RulesVersion, format_time};
use crate::analytics::Zone;
use jiff::Timestamp;
use jiff::civil::Time;
use jiff::fmt::strtime::BrokenDownTime;
use std::ops::Range;

const DAY_MS: i64 = 86_400_000;
/// The years 1900 to 2199. Programs write the years 1, 1601, 1899 or 9999 for a time that is not set.
const PLAUSIBLE_MS: Range<i64> = -25_567 * DAY_MS..84_006 * DAY_MS;
/// Up to March 1973. In a field called `time`, such a number is a duration or a time of day.
pub(super) const SMALL_MS: Range<i64> = 1..100_000_000_000;

/// The rules for times.
#[derive(Clone, Debug)]
pub(super) struct TimeRules {
    /// The configured formats, and the variants that they imply.
    pub(super) formats: Vec<String>,
    pub(super) zone: Option<Zone>,
    pub(super) version: RulesVersion,
}

impl TimeRules {
    /// Reads a time. `time_of_day_ms` completes it if it is a day. The error follows the name of the field.
    pub(super) fn read(&self, text: &str, time_of_day_ms: Option<i64>) -> Result<i64, String> {
        let mut ms = parse(text, &self.formats)?.ms;
        let is_strict = self.version >= RulesVersion::V3;
        let parsed = self.by_format(text);
        let named = parsed.as_ref().filter(|parsed| is_strict && parsed.offset().is_none());
        let named = named.and_then(|parsed| parsed.iana_time_zone());
        let named = named.map(|name| Zone::parse(name).ok_or("has an unknown time zone")).transpose()?;
        let zone = named.as_ref().or(self.zone.as_ref());
        if zone.is_some() || time_of_day_ms.is_some() {
            let is_local = is_local(text, parsed.as_ref());
            ms += time_of_day_ms.filter(|_| ms % DAY_MS == 0).unwrap_or(0);
            ms = zone.filter(|_| is_local).map_or(ms, |zone| zone.localise(ms));
        }
        // Under earlier versions too, because a zone must not move a time out of the calendar.
        if (is_strict || zone.is_some()) && !PLAUSIBLE_MS.contains(&ms) {
            return Err(format!(
                "is {}, outside the years 1900 to 2199; leave out a time that is not set",
                format_time(ms)
            ));
        }
        Ok(ms)
    }

    /// Whether a time is read in the zone of the rules, because it has none of its own.
    pub(super) fn lacks_zone(&self, text: &str) -> bool {
        let parsed = self.by_format(text);
        is_local(text, parsed.as_ref()) && parsed.is_none_or(|parsed| parsed.iana_time_zone().is_none())
    }

    /// Parses a time to which a configured format applies.
    fn by_format(&self, text: &str) -> Option<BrokenDownTime> {
        let format = self.formats.iter().find(|format| with_format(format, text).is_some())?;
        strptime(format, text).filter(|_| text.parse::<Timestamp>().is_err())
    }
}

/// Whether a time has no offset.
fn is_local(text: &str, by_format: Option<&BrokenDownTime>) -> bool {
    by_format.map_or_else(|| is_local_time(text), |parsed| parsed.to_timestamp().is_err())
}

/// Reads `14:30`, `9:05:00.250`, `2:30 PM` or `143000` as milliseconds since midnight.
pub(super) fn time_of_day(text: &str) -> Option<i64> {
    let time = if matches!(text.len(), 5 | 6) && text.bytes().all(|byte| byte.is_ascii_digit()) {
        Time::strptime("%H%M%S", format!("{text:0>6}")).ok()?
    } else {
        text.bytes().take(3).find(|byte| *byte == b':')?;
        let text = text.replace(['\u{a0}', '\u{202f}'], " ");
        let formats = ["%H:%M", "%H:%M:%S%.f", "%I:%M %p", "%I:%M:%S%.f %p"];
        formats.into_iter().find_map(|format| Time::strptime(format, &text).ok())?
    };
    i64::try_from(time.duration_since(Time::midnight()).as_millis()).ok()
}
