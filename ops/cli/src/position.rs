//! Positions in a partition: `earliest`, `latest`, an offset, an age, or a point in time.

use crate::cli::parse_time;
use std::str::FromStr;
use strandline_client::OffsetSpec;

/// The value of `--from` or `--to`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position(pub OffsetSpec);

/// The allowed values, for help texts and errors.
pub const HELP: &str = "`earliest`, `latest`, an offset, an age such as 1h, or a time: 2026-01-31T12:00:00Z or \
                        2026-01-31 (in UTC without a time zone), @1767182400000 (milliseconds since 1970)";

impl FromStr for Position {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let spec = match text {
            "earliest" | "beginning" => OffsetSpec::Earliest,
            "latest" | "end" => OffsetSpec::Latest,
            _ if text.starts_with('@') => {
                OffsetSpec::Timestamp(natural(&text[1..]).ok_or_else(|| wrong(text))?)
            }
            _ => match natural(text) {
                Some(offset) => OffsetSpec::Offset(offset),
                None => OffsetSpec::Timestamp(
                    milliseconds(text).or_else(|| ago(text)).ok_or_else(|| wrong(text))?,
                ),
            },
        };
        Ok(Position(spec))
    }
}

/// The value of `--to` in a reset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResetTarget {
    At(OffsetSpec),
    /// So many records after or before the committed offset, as with `--by`. A number with a sign in `--to` has
    /// this meaning too, because scripts use it.
    Shift(i64),
}

impl FromStr for ResetTarget {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.parse::<i64>() {
            Ok(records) if text.starts_with(['+', '-']) => Ok(ResetTarget::Shift(records)),
            _ => text.parse().map(|Position(spec)| ResetTarget::At(spec)),
        }
    }
}

fn wrong(text: &str) -> String {
    format!("`{text}` is not a position; use {HELP}")
}

fn natural(text: &str) -> Option<i64> {
    text.parse().ok().filter(|number| *number >= 0)
}

/// The time at which a record of this age was written. An age needs a unit.
fn ago(text: &str) -> Option<i64> {
    let age = parse_time(text).ok().filter(|_| text.ends_with(char::is_alphabetic))?;
    let age = i64::try_from(age.as_millis()).unwrap_or(i64::MAX);
    Some(jiff::Timestamp::now().as_millisecond().saturating_sub(age).max(0))
}

fn milliseconds(text: &str) -> Option<i64> {
    let time = match text.parse::<jiff::Timestamp>() {
        Ok(time) => time,
        // Times without a time zone are in UTC. A date alone means its midnight.
        Err(_) => {
            let civil: jiff::civil::DateTime = text.parse().ok()?;
            civil.to_zoned_datetime(jiff::tz::TimeZone::UTC).ok()?.timestamp()
        }
    };
    Some(time.as_millisecond()).filter(|ms| *ms >= 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signed_number_is_relative_only_in_a_reset() {
        assert_eq!("+1".parse(), Ok(ResetTarget::Shift(1)));
        assert_eq!("-10".parse(), Ok(ResetTarget::Shift(-10)));
        assert_eq!("1".parse(), Ok(ResetTarget::At(OffsetSpec::Offset(1))));
        for text in ["+1h", "-1h", "+", "+99999999999999999999"] {
            assert!(text.parse::<ResetTarget>().is_err(), "{text}");
        }
        assert_eq!("+5".parse(), Ok(Position(OffsetSpec::Offset(5))));
        assert_eq!("@+5".parse(), Ok(Position(OffsetSpec::Timestamp(5))));
    }

    #[test]
    fn positions_are_words_offsets_and_times() {
        let read = |text: &str| text.parse::<Position>().map(|position| position.0);
        assert_eq!(read("earliest"), Ok(OffsetSpec::Earliest));
        assert_eq!(read("latest"), Ok(OffsetSpec::Latest));
        assert_eq!(read("2026"), Ok(OffsetSpec::Offset(2026)));
        assert_eq!(read("@1700000000123"), Ok(OffsetSpec::Timestamp(1_700_000_000_123)));
        assert_eq!(read("2023-11-14T22:13:20Z"), Ok(OffsetSpec::Timestamp(1_700_000_000_000)));
        assert_eq!(read("2023-11-14T22:13:20"), Ok(OffsetSpec::Timestamp(1_700_000_000_000)));
        assert_eq!(read("2023-11-15T00:13:20+02:00"), Ok(OffsetSpec::Timestamp(1_700_000_000_000)));
        assert_eq!(read("2023-11-14"), Ok(OffsetSpec::Timestamp(1_699_920_000_000)));
        for text in ["", "-5", "soon", "@", "@-1", "2023-13-01", "1.5", "99999999999999999999"] {
            assert!(read(text).unwrap_err().contains("is not a position"), "{text}");
        }
    }
}
