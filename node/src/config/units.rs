//! The notation of times and sizes, for flags and for the settings of nodes, topics and groups.

use std::time::Duration;

/// Units of sizes in the spelling that output uses, in bytes.
pub(super) const BYTE_SUFFIXES: &[(&str, u64)] =
    &[("B", 1), ("KiB", 1 << 10), ("MiB", 1 << 20), ("GiB", 1 << 30), ("TiB", 1 << 40)];
const OTHER_BYTE_SUFFIXES: &[(&str, u64)] = &[
    ("k", 1 << 10),
    ("m", 1 << 20),
    ("g", 1 << 30),
    ("kB", 1_000),
    ("MB", 1_000_000),
    ("GB", 1_000_000_000),
    ("TB", 1_000_000_000_000),
];
/// Units of times in the spelling that output uses, in milliseconds.
pub(super) const TIME_SUFFIXES: &[(&str, u64)] =
    &[("ms", 1), ("s", 1000), ("min", 60_000), ("h", 3_600_000), ("d", 86_400_000)];
/// Later digits of a fraction are worth less than a nanosecond or a byte.
const FRACTION_DIGITS: usize = 18;

/// Parses a time such as `500ms`, `30m` or `1.5h`. `bare` is the unit of a number that has none.
pub fn parse_time(text: &str, bare: Duration) -> Result<Duration, String> {
    let (number, unit) = split(text)?;
    let factor = match unit {
        "" => Some(bare),
        // Not `M`, which often means months.
        "m" => Some(Duration::from_secs(60)),
        unit => find(TIME_SUFFIXES, unit).map(Duration::from_millis),
    };
    let factor = factor.ok_or_else(|| format!("`{text}` has an unknown unit (use ms, s, min, h or d)"))?;
    let time = multiply(&number, factor.as_nanos()).and_then(|nanos| {
        Some(Duration::new((nanos / 1_000_000_000).try_into().ok()?, (nanos % 1_000_000_000) as u32))
    });
    time.ok_or_else(|| format!("`{text}` is too large"))
}

/// Parses a size in bytes. `KiB` to `TiB`, `k`, `m` and `g` are powers of 1024, `kB` to `TB` powers of 1000.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let (number, unit) = split(text)?;
    let factor = match unit {
        "" => Some(1),
        unit => find(BYTE_SUFFIXES, unit).or_else(|| find(OTHER_BYTE_SUFFIXES, unit)),
    };
    let factor =
        factor.ok_or_else(|| format!("`{text}` has an unknown unit (use KiB to TiB, or kB to TB)"))?;
    let bytes = multiply(&number, factor.into()).and_then(|bytes| bytes.try_into().ok());
    bytes.ok_or_else(|| format!("`{text}` is too large"))
}

/// Returns the unit of a setting's value. A fraction needs one, because `60.000` may mean sixty thousand.
pub(super) fn unit_of_setting(text: &str) -> Result<&str, String> {
    let (number, unit) = split(text)?;
    let is_smallest = ["", "ms", "B"].iter().any(|smallest| unit.eq_ignore_ascii_case(smallest));
    match number.contains('.') && is_smallest {
        true => Err(format!("`{text}` is not a whole number")),
        false => Ok(unit),
    }
}

/// Whether earlier releases fail to read this time or size in a setting.
pub(crate) fn is_new_notation(text: &str) -> bool {
    split(text).is_ok_and(|(number, unit)| number.contains('.') || find(OTHER_BYTE_SUFFIXES, unit).is_some())
}

/// Separates a decimal number from its unit. `_` may group digits.
fn split(text: &str) -> Result<(String, &str), String> {
    let text = text.trim();
    if text.parse::<i64>().is_ok_and(i64::is_negative) {
        return Err(format!("{text} is negative"));
    }
    let (number, unit) =
        text.split_at(text.bytes().take_while(|b| matches!(b, b'0'..=b'9' | b'_' | b'.')).count());
    if !number.contains(|c: char| c.is_ascii_digit()) {
        return Err(format!("`{text}` is not a number"));
    }
    if number.matches('.').count() > 1 || unit.starts_with(',') {
        return Err(format!("`{text}` is not a whole number"));
    }
    Ok((number.replace('_', ""), unit.trim()))
}

fn find(units: &[(&str, u64)], unit: &str) -> Option<u64> {
    units.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit)).map(|(_, factor)| *factor)
}

/// Multiplies without a float, which would change large numbers, and rounds down.
fn multiply(number: &str, factor: u128) -> Option<u128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let fraction = &fraction[..fraction.len().min(FRACTION_DIGITS)];
    let times = |digits: &str| format!("0{digits}").parse::<u128>().ok()?.checked_mul(factor);
    times(whole)?.checked_add(times(fraction)? / 10u128.pow(fraction.len() as u32))
}

#[cfg(test)]
mod tests {
    use crate::config::plain_number;

    #[test]
    fn settings_take_the_units_of_flags_and_nothing_ambiguous() {
        for (key, text, plain) in [
            ("a.ms", "30m", Some("1800000")),
            ("a.ms", "1.5 h", Some("5400000")),
            ("a.ms", "9223372036854775807", Some("9223372036854775807")),
            ("a.bytes", "1GB", Some("1000000000")),
            ("a.bytes", "1_0m", Some("10485760")),
            ("a.bytes", ".5KiB", Some("512")),
            ("a.ms", "6M", None),
            ("a.ms", "60.000", None),
            ("a.ms", "60.000ms", None),
            ("a.ms", "0.0001s", None),
            ("a.ms", "1,5h", None),
            ("a.ms", "1h30m", None),
            ("a.bytes", "99999999TiB", None),
            ("a.count", "1k", None),
        ] {
            assert_eq!(plain_number(key, text).as_deref(), plain, "{text}");
        }
    }
}
