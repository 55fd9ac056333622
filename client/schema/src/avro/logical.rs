//! Logical types and their forms in JSON: decimals as exact numbers, dates and times as in RFC 3339.

use bigdecimal::num_bigint::{BigInt, Sign};
use jiff::SignedDuration;
use jiff::civil::{self, Date, DateTime};

use super::model::{Kind, Primitive};
use super::number;
use crate::json::Json;

/// Decimals with more digits count as plain bytes. Converting them takes quadratic time.
const MAX_PRECISION: usize = 1000;
/// The bytes that are enough for [`MAX_PRECISION`] digits.
const MAX_DECIMAL_BYTES: usize = 416;

const EPOCH: DateTime = civil::datetime(1970, 1, 1, 0, 0, 0, 0);
const SECONDS_PER_DAY: i64 = 86_400;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Logical {
    Decimal {
        precision: usize,
        scale: usize,
    },
    Uuid,
    Temporal(Temporal),
    /// `duration` and `big-decimal`, which appear as their bytes.
    Opaque,
}

/// A date or time that Avro stores as an integer. `digits` is the number of decimal places of a second in its unit.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Temporal {
    Date,
    Time { digits: u32 },
    Timestamp { digits: u32, utc: bool },
}

impl Logical {
    /// Returns the logical type that `attributes` declare. The specification says to ignore an invalid one.
    pub fn of(kind: &Kind, attributes: &Json) -> Option<Logical> {
        let size = if let Kind::Fixed(fixed) = kind { Some(fixed.size) } else { None };
        let primitive = if let Kind::Primitive(primitive) = kind { Some(*primitive) } else { None };
        let temporal = match (attributes.get("logicalType")?.as_str()?, primitive, size) {
            ("decimal", Some(Primitive::Bytes), _) | ("decimal", _, Some(_)) => {
                return decimal(attributes, size);
            }
            ("uuid", Some(Primitive::String), _) | ("uuid", _, Some(16)) => return Some(Logical::Uuid),
            ("big-decimal", Some(Primitive::Bytes), _) | ("duration", _, Some(12)) => {
                return Some(Logical::Opaque);
            }
            ("date", Some(Primitive::Int), _) => Temporal::Date,
            ("time-millis", Some(Primitive::Int), _) => Temporal::Time { digits: 3 },
            ("time-micros", Some(Primitive::Long), _) => Temporal::Time { digits: 6 },
            (name, Some(Primitive::Long), _) => {
                let local = name.strip_prefix("local-");
                let digits = match local.unwrap_or(name) {
                    "timestamp-millis" => 3,
                    "timestamp-micros" => 6,
                    "timestamp-nanos" => 9,
                    _ => return None,
                };
                Temporal::Timestamp { digits, utc: local.is_none() }
            }
            _ => return None,
        };
        Some(Logical::Temporal(temporal))
    }
}

fn decimal(attributes: &Json, size: Option<usize>) -> Option<Logical> {
    let integer = |value: &Json| value.as_number()?.parse::<usize>().ok();
    let precision = integer(attributes.get("precision")?)?;
    let scale = attributes.get("scale").map_or(Some(0), integer)?;
    let fits = |size: usize| {
        size <= MAX_DECIMAL_BYTES && precision as f64 <= (8.0 * size as f64 - 1.0) * std::f64::consts::LOG10_2
    };
    let valid = (1..=MAX_PRECISION).contains(&precision) && scale <= precision && size.is_none_or(fits);
    valid.then_some(Logical::Decimal { precision, scale })
}

/// Returns the JSON number for a decimal's bytes, or `None` if there are too many.
pub(super) fn decimal_text(bytes: &[u8], scale: usize) -> Option<String> {
    if bytes.len() > MAX_DECIMAL_BYTES {
        return None;
    }
    let unscaled = BigInt::from_signed_bytes_be(bytes);
    let mut text = format!("{:0>width$}", unscaled.magnitude().to_string(), width = scale + 1);
    if scale > 0 {
        text.insert(text.len() - scale, '.');
    }
    if unscaled.sign() == Sign::Minus {
        text.insert(0, '-');
    }
    Some(text)
}

/// Returns the bytes for a JSON number, extended to `size` if given, or `None` if that would change the value.
pub(super) fn decimal_bytes(
    text: &str,
    precision: usize,
    scale: usize,
    size: Option<usize>,
) -> Option<Vec<u8>> {
    let unscaled: BigInt = number::scaled_integer(text, scale, precision)?.parse().ok()?;
    let bytes = unscaled.to_signed_bytes_be();
    let padding = size.map_or(Some(0), |size| size.checked_sub(bytes.len()))?;
    let fill = if unscaled.sign() == Sign::Minus { 0xff } else { 0 };
    Some([vec![fill; padding], bytes].concat())
}

impl Temporal {
    /// Returns the text for a value, or `None` if it is outside the years 0 to 9999 or outside a day.
    pub fn format(self, value: i64) -> Option<String> {
        let (seconds, fraction) = match self {
            Temporal::Date => (value.checked_mul(SECONDS_PER_DAY)?, String::new()),
            Temporal::Time { digits } | Temporal::Timestamp { digits, .. } => {
                let (unit, width) = (10_i64.pow(digits), digits as usize);
                (value.div_euclid(unit), format!("{:0width$}", value.rem_euclid(unit)))
            }
        };
        let at = EPOCH.checked_add(SignedDuration::from_secs(seconds)).ok().filter(|at| at.year() >= 0)?;
        let time = || format!("{:02}:{:02}:{:02}.{fraction}", at.hour(), at.minute(), at.second());
        match self {
            Temporal::Date => Some(at.date().to_string()),
            Temporal::Time { .. } => (0..SECONDS_PER_DAY).contains(&seconds).then(time),
            Temporal::Timestamp { utc, .. } => {
                Some(format!("{}T{}{}", at.date(), time(), if utc { "Z" } else { "" }))
            }
        }
    }

    /// Returns the value of a text, or `None` if the text has another form or is more precise than the unit.
    pub fn parse(self, text: &str) -> Option<i64> {
        match self {
            Temporal::Date => Some(parse_date(text)? / SECONDS_PER_DAY),
            Temporal::Time { digits } => parse_time(text, digits),
            Temporal::Timestamp { digits, utc } => {
                let (date, time) = text.split_once(['T', 't', ' '])?;
                let (time, offset) = if utc { split_offset(time)? } else { (time, 0) };
                let start = i128::from(parse_date(date)? - offset) * 10_i128.pow(digits);
                (start + i128::from(parse_time(time, digits)?)).try_into().ok()
            }
        }
    }

    /// Describes the accepted values for a message.
    pub fn expectation(self) -> String {
        let (what, example, digits) = match self {
            Temporal::Date => return "a date such as \"2026-01-31\"".into(),
            Temporal::Time { digits } => ("a time", "08:30:00", digits),
            Temporal::Timestamp { digits, utc: true } => ("a timestamp", "2026-01-31T08:30:00Z", digits),
            Temporal::Timestamp { digits, utc: false } => {
                ("a local timestamp", "2026-01-31T08:30:00", digits)
            }
        };
        format!("{what} such as \"{example}\" with at most {digits} decimal places")
    }
}

/// Returns the seconds from the epoch to the start of `YYYY-MM-DD`.
fn parse_date(text: &str) -> Option<i64> {
    let [year, month, day] = parts(text, '-', [4, 2, 2])?;
    let date = Date::new(year.try_into().ok()?, month.try_into().ok()?, day.try_into().ok()?).ok()?;
    Some(date.duration_since(EPOCH.date()).as_secs())
}

/// Returns the units from midnight to `HH:MM:SS` with an optional fraction.
fn parse_time(text: &str, digits: u32) -> Option<i64> {
    let (clock, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let [hour @ 0..24, minute @ 0..60, second @ 0..60] = parts(clock, ':', [2, 2, 2])? else { return None };
    let width = digits as usize;
    let padded = format!("{:0<width$}", fraction.trim_end_matches('0'));
    let [units] = parts(&padded, '.', [width]).filter(|_| !fraction.is_empty())?;
    Some(((hour * 60 + minute) * 60 + second) * 10_i64.pow(digits) + units)
}

/// Splits `Z` or `+HH:MM` from a time and returns it in seconds.
fn split_offset(text: &str) -> Option<(&str, i64)> {
    if let Some(time) = text.strip_suffix(['Z', 'z']) {
        return Some((time, 0));
    }
    let (time, offset) = text.split_once(['+', '-'])?;
    let [hours @ 0..24, minutes @ 0..60] = parts(offset, ':', [2, 2])? else { return None };
    let sign = if text.contains('-') { -1 } else { 1 };
    Some((time, sign * (hours * 60 + minutes) * 60))
}

/// Parses groups of digits that have exactly the given widths.
fn parts<const N: usize>(text: &str, separator: char, widths: [usize; N]) -> Option<[i64; N]> {
    let mut groups = text.split(separator);
    let mut values = [0; N];
    for (value, width) in values.iter_mut().zip(widths) {
        let group = groups
            .next()
            .filter(|group| group.len() == width && group.bytes().all(|b| b.is_ascii_digit()))?;
        *value = group.parse().ok()?;
    }
    groups.next().is_none().then_some(values)
}
