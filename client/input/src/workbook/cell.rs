//! The text of a cell.
//!
//! A number has the 15 digits that a spreadsheet keeps, without an exponent, and the zeros that its format adds.
//! It is not rounded to its format, which would change sums; only the errors of binary fractions are dropped.
//!
//! These errors begin at the ninth decimal place: 12.499999999 becomes 12.5, unless the format shows those digits.
//! The formats `0.00` and `00000` give `12.50` and `00123`. Percentages and currencies give the number alone.
//!
//! A date, in the system of 1900 or 1904, becomes `2024-01-15` or `2024-01-15T10:30:00`. A time of day or a duration
//! becomes `10:30:00` or `36:00:00`, and a boolean `TRUE` or `FALSE`.

use calamine::{DataRef, ExcelDateTime};
use std::borrow::Cow;

/// Precedes a number with a fraction. Its point is a decimal point, whichever sign the text cells of the table have.
/// Unicode keeps this code free for such uses.
pub(crate) const NUMBER_MARK: char = '\u{fffe}';

/// Significant digits that a spreadsheet keeps.
const DIGITS: usize = 15;
/// Up to here, a cell holds every whole number exactly.
const EXACT: f64 = (1_u64 << 53) as f64;
/// A difference from a number with six decimals that is an error of calculation. It is in the ninth decimal.
const NOISE: f64 = 5e-9;
const NOISE_DECIMALS: usize = 9;
/// Most zeros that a format adds on one side.
const MAX_ZEROS: usize = 30;
/// The day after 9999-12-31, in the system of 1904, which ends first.
const LAST_DAY: f64 = 2_957_004.0;

/// The parts of a number format that matter here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Format {
    /// Digits that are always shown after the point; `None` if the format is not that of a plain number.
    decimals: Option<usize>,
    /// Digits that are always shown before the point, as in `00000` for a postal code.
    width: usize,
    has_hours: bool,
}

impl Format {
    /// Reads a format code such as `#,##0.00 "€";[Red]-#,##0.00 "€"`. Its first section counts.
    pub(super) fn of(code: &str) -> Format {
        let mut plain = String::new();
        let mut chars = code.chars();
        while let Some(c) = chars.next() {
            match c {
                ';' => break,
                '"' => _ = chars.find(|c| *c == '"'),
                '[' => _ = chars.find(|c| *c == ']'),
                '\\' | '_' | '*' => _ = chars.next(),
                c => plain.push(c.to_ascii_lowercase()),
            }
        }
        let zeros = |text: &str| text.matches('0').count().min(MAX_ZEROS);
        let is_plain = plain.contains('0') && !plain.contains(['%', 'e', '/']);
        Format {
            decimals: is_plain.then(|| plain.split_once('.').map_or(0, |(_, fraction)| zeros(fraction))),
            width: if plain.bytes().all(|byte| byte == b'0') { zeros(&plain) } else { 0 },
            has_hours: plain.contains('h'),
        }
    }
}

/// Returns the text of a cell.
///
/// # Errors
/// The end of a sentence about the cell.
pub(super) fn text<'a>(value: &'a DataRef<'_>, format: Format) -> Result<Cow<'a, str>, String> {
    Ok(match value {
        DataRef::Empty => "".into(),
        DataRef::String(text) | DataRef::DateTimeIso(text) | DataRef::DurationIso(text) => {
            text.as_str().into()
        }
        DataRef::SharedString(text) => (*text).into(),
        DataRef::Bool(true) => "TRUE".into(),
        DataRef::Bool(false) => "FALSE".into(),
        DataRef::Int(number) => number.to_string().into(),
        DataRef::Float(value) => number(*value, format)?.into(),
        DataRef::DateTime(moment) => time(moment, format)?.into(),
        DataRef::Error(error) => {
            let error = crate::header::excerpt(error.to_string().as_bytes());
            return Err(format!("has the error {error}; correct its formula, or clear it"));
        }
    })
}

fn number(value: f64, format: Format) -> Result<String, String> {
    if !value.is_finite() {
        return Err("is not a number; correct or clear it".into());
    }
    let size = value.abs();
    let kept: f64 = format!("{size:.*e}", DIGITS - 1).parse().unwrap_or(size);
    let size = if size.fract() != 0.0 {
        let near: f64 = format!("{size:.6}").parse().unwrap_or(size);
        let is_hidden = match format.decimals {
            Some(decimals) => decimals < NOISE_DECIMALS,
            // The general format shows ten digits, however small the number is.
            None => (size - near).abs() < size * 1e-10,
        };
        if is_hidden && (size - near).abs() < NOISE && size < 1e8 { near } else { kept }
    } else if size > EXACT && kept != size {
        // Two such ids could become one.
        return Err(format!("has more digits than a number can keep ({DIGITS}); store the column as text"));
    } else {
        size
    };
    let digits = size.to_string();
    let (whole, fraction) = digits.split_once('.').unwrap_or((&digits, ""));
    let sign = if value < 0.0 && size != 0.0 { "-" } else { "" };
    let width = format.width;
    let decimals = format.decimals.unwrap_or(0);
    Ok(match fraction.len().max(decimals) {
        0 => format!("{sign}{whole:0>width$}"),
        _ => format!("{NUMBER_MARK}{sign}{whole}.{fraction:0<decimals$}"),
    })
}

/// A date, a time of day or both as in ISO 8601, or a duration in hours. A workbook has no time zone.
fn time(moment: &ExcelDateTime, format: Format) -> Result<String, String> {
    let days = moment.as_f64();
    let clock = |hours: u64, minutes: u64, seconds: u64, ms: u64| match ms {
        0 => format!("{hours:02}:{minutes:02}:{seconds:02}"),
        _ => format!("{hours:02}:{minutes:02}:{seconds:02}.{ms:03}"),
    };
    if moment.is_duration() && days.abs() < LAST_DAY || (0.0..1.0).contains(&days) {
        let sign = if days < 0.0 { "-" } else { "" };
        let ms = (days.abs() * 86_400_000.0).round() as u64;
        return Ok(format!("{sign}{}", clock(ms / 3_600_000, ms / 60_000 % 60, ms / 1_000 % 60, ms % 1_000)));
    }
    // The system of 1900 has 1462 days more, and its last day often stands for "never".
    let is_1900 = *moment == ExcelDateTime::new(days, calamine::ExcelDateTimeType::DateTime, false);
    if !(0.0..LAST_DAY + if is_1900 { 1_462.0 } else { 0.0 }).contains(&days) {
        return Err(format!("is formatted as a date, but {days:.0} is no day; format it as a number"));
    }
    let (year, month, day, hour, minute, second, ms) = moment.to_ymd_hms_milli();
    let date = format!("{year:04}-{month:02}-{day:02}");
    Ok(match (hour, minute, second, ms) {
        (0, 0, 0, 0) if !format.has_hours => date,
        _ => format!("{date}T{}", clock(hour.into(), minute.into(), second.into(), ms.into())),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use calamine::ExcelDateTimeType::{DateTime, TimeDelta};

    #[test]
    fn a_number_has_the_digits_that_were_typed() {
        for (value, code, shown) in [
            (12.499_999_999_999_998, "General", "12.5"),
            (12.499_999_999, "General", "12.5"),
            (100_000.1 - 99_987.6, "0.00", "12.50"),
            (0.3 - 0.1 - 0.2, "#,##0.00 \"EUR\";[Red]-#,##0.00", "0.00"),
            (12.000_000_001, "0.000000000", "12.000000001"),
            (12.345, "0.0", "12.345"),
            (-1_200.0, "_(\"$\"* #,##0_)", "-1200"),
            (0.15, "0.00%", "0.15"),
            (1e-9, "General", "0.000000001"),
            (100.0 / 3.0, "General", "33.3333333333333"),
            (1_705_314_600.123, "0", "1705314600.123"),
            (1_234_567_890.1, "General", "1234567890.1"),
            (123.0, "00000", "00123"),
            (1_705_314_600_123.0, "0.00E+00", "1705314600123"),
            (4_111_111_111_111_111.0, "General", "4111111111111111"),
            (1.234_567_890_123_45e17, "General", "123456789012345000"),
        ] {
            assert_eq!(number(value, Format::of(code)).unwrap().trim_start_matches(NUMBER_MARK), shown);
        }
        assert!(
            number(123_456_789_012_345_678_u64 as f64, Format::default()).unwrap_err().contains("as text")
        );
        assert!(number(f64::NAN, Format::default()).is_err());
    }

    #[test]
    fn dates_of_both_systems_become_iso_times() {
        let shown =
            |days, kind, is_1904, code| time(&ExcelDateTime::new(days, kind, is_1904), Format::of(code));
        for (days, kind, is_1904, code, text) in [
            (45_306.0, DateTime, false, "mm-dd-yy", "2024-01-15"),
            (43_844.0, DateTime, true, "mm-dd-yy", "2024-01-15"),
            (45_306.0, DateTime, false, "m/d/yy h:mm", "2024-01-15T00:00:00"),
            (45_306.437_499_999_99, DateTime, false, "d.m.yy", "2024-01-15T10:30:00"),
            (45_306.437_501_423_6, DateTime, false, "d.m.yy", "2024-01-15T10:30:00.123"),
            (2_958_465.0, DateTime, false, "d.m.yy", "9999-12-31"),
            (0.437_5, DateTime, true, "h:mm", "10:30:00"),
            (1.5, TimeDelta, false, "[h]:mm", "36:00:00"),
        ] {
            assert_eq!(shown(days, kind, is_1904, code).as_deref(), Ok(text));
        }
        for days in [-1.0, 1_705_314_600.0, f64::NAN] {
            assert!(shown(days, DateTime, false, "d.m.yy").unwrap_err().contains("is no day"));
        }
    }
}
