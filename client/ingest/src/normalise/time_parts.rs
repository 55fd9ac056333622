//! Recognises parts of a time that have fields of their own, which the rules do not read: its zone, its time of day,
//! or `PM`.
//!
//! They get a hint, and are not joined to the time. Such a field may describe something else, such as the zone of a
//! user, and another time would give an event that is sent again a new identity.

use super::event_time::time_of_day;
use super::fields::{Scalar, letters};
use super::rules::ChosenFields;
use super::unread::has_word;
use super::{Rules, excerpt};
use crate::analytics::Zone;

/// Parts of names that can only mean a time zone.
const ZONE_NAMES: [&str; 4] = ["timezone", "zeitzone", "utcoffset", "gmtoffset"];
/// Words in the name of a time of day.
const CLOCK_WORDS: [&str; 6] = ["time", "hour", "uhrzeit", "zeit", "heure", "hora"];

/// A quick test that the name of every field with a zone passes.
pub(super) fn may_name_zone(name: &[u8]) -> bool {
    ["zone", "offset", "tz"]
        .iter()
        .any(|part| name.windows(part.len()).any(|own| own.eq_ignore_ascii_case(part.as_bytes())))
}

fn is_zone(field: &Scalar) -> bool {
    let Scalar { name, text, .. } = field;
    if text.is_empty() || !may_name_zone(name.as_bytes()) {
        return false;
    }
    let joined: String = letters(name).collect();
    if ZONE_NAMES.iter().any(|known| joined.contains(known)) || has_word(name, &["tz"]) {
        return true;
    }
    // A zone may also be one of a tariff, and an offset a position.
    let is_abbreviation =
        matches!(text.as_bytes(), [b'A'..=b'Z', b'S' | b'D', b'T'] | b"CEST" | b"EEST" | b"AEST" | b"AEDT");
    let is_known =
        field.is_text && !text.starts_with(|c: char| c.is_ascii_digit()) && Zone::parse(text).is_some();
    has_word(name, &["zone", "offset"]) && (is_abbreviation || is_known)
}

/// Whether `text` names the zone, or its offset at that time.
fn agrees_with(text: &str, zone: &Zone, time_ms: i64) -> bool {
    let is_utc = ["Z", "0", "UTC", "GMT", "Etc/UTC"].iter().any(|name| name.eq_ignore_ascii_case(text));
    let text = if is_utc { "+00:00" } else { text.trim_start_matches("UTC").trim_start_matches("GMT") };
    Zone::parse(text)
        .is_some_and(|named| named.name() == zone.name() || named.name() == zone.offset_text(time_ms))
}

impl Rules {
    /// Names a field with another zone than that in which the event's time was read.
    pub(super) fn unread_zone(
        &self,
        fields: &[Scalar],
        chosen: &ChosenFields,
        time_ms: i64,
    ) -> Option<String> {
        let time = chosen.time.as_ref()?;
        let zone = self.zone().cloned().unwrap_or_default();
        let field =
            fields.iter().find(|field| is_zone(field) && !agrees_with(&field.text, &zone, time_ms))?;
        if !self.times.lacks_zone(&time.text) {
            return None;
        }
        Some(format!(
            "has the time zone {:?} in {:?}, but its time is read in {}; if that is wrong, set rules.time_zone, or \
             write the time with its offset",
            excerpt(&field.text),
            field.path,
            zone.name()
        ))
    }

    /// Names a field with the time of day of an event at midnight, or with the `PM` of an event before noon.
    pub(super) fn unread_clock(
        &self,
        fields: &[Scalar],
        chosen: &ChosenFields,
        time_ms: i64,
    ) -> Option<String> {
        let time = chosen.time.as_ref()?;
        let has_clock = chosen.is_joined || time.text.contains(':');
        let local = self.zone().cloned().unwrap_or_default().local(time_ms);
        let field = fields.iter().find(|Scalar { name, text, .. }| {
            if has_clock {
                (text == "PM" && local.hour() < 12) || (text == "AM" && local.hour() == 12)
            } else {
                text.contains(':') && has_word(name, &CLOCK_WORDS) && time_of_day(text).is_some()
            }
        })?;
        if !self.times.lacks_zone(&time.text) {
            return None;
        }
        Some(format!(
            "has {:?} in {:?}, which is not read as a part of its time; if it is one, write the time in one field",
            excerpt(&field.text),
            field.path
        ))
    }
}
