//! Types of configuration values, with their text notation and description.
//!
//! Invariant, tested for every key: `parse(render(v)) == v`.

use super::address::{FormCluster, HostPort, list};
use super::units;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::Duration;
use strandline_core::group::consumer::assignor::Assignor;
use strandline_record::BrokerId;
use uuid::Uuid;

pub use strandline_record::{FlushMode, TimestampType};

/// Layout of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum LogFormat {
    #[default]
    Text,
    /// One JSON object a line.
    Json,
}

/// Unit of a key's value, derived from the end of its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unit {
    None,
    Milliseconds,
    Seconds,
    Bytes,
}

impl Unit {
    pub(super) fn of(key: &str) -> Unit {
        if key.ends_with(".ms") {
            Unit::Milliseconds
        } else if key.ends_with(".seconds") {
            Unit::Seconds
        } else if key.split('.').any(|word| word == "bytes") || key.ends_with(".buffer.size") {
            Unit::Bytes
        } else {
            Unit::None
        }
    }
}

/// Conversion of a value from and to text.
pub(super) trait ConfigValue: Sized {
    /// Name of the type: `integer`, `bytes`, `milliseconds`, `text`, …
    fn kind(unit: Unit) -> &'static str;
    /// Description of the allowed values, for help and errors.
    fn allowed(unit: Unit) -> &'static str;
    fn parse(text: &str, unit: Unit) -> Result<Self, String>;
    fn render(&self, unit: Unit) -> String;
    /// The value as a number in the key's unit, for range checks.
    fn number(&self, _unit: Unit) -> Option<u64> {
        None
    }
}

/// Writes a time or a size as a plain number in the unit of its key. `None` if the text is no such value.
pub fn plain_number(key: &str, text: &str) -> Option<String> {
    match Unit::of(key) {
        unit @ (Unit::Milliseconds | Unit::Seconds) => Some(Duration::parse(text, unit).ok()?.render(unit)),
        unit => Some(u64::parse(text, unit).ok()?.render(unit)),
    }
}

impl ConfigValue for u64 {
    fn kind(unit: Unit) -> &'static str {
        if unit == Unit::Bytes { "bytes" } else { "integer" }
    }
    fn allowed(unit: Unit) -> &'static str {
        match unit {
            Unit::Bytes => "a number of bytes, or a size such as 512KiB, 64MiB, 10GiB",
            _ => "a whole number",
        }
    }
    fn parse(text: &str, unit: Unit) -> Result<Self, String> {
        if !units::unit_of_setting(text)?.is_empty() && unit != Unit::Bytes {
            return Err(format!("`{}` is not a number", text.trim()));
        }
        units::parse_size(text)
    }
    fn render(&self, _unit: Unit) -> String {
        self.to_string()
    }
    fn number(&self, _unit: Unit) -> Option<u64> {
        Some(*self)
    }
}

/// Smaller integers, implemented with `u64`.
macro_rules! integer {
    ($($ty:ty),+) => {$(
        impl ConfigValue for $ty {
            fn kind(unit: Unit) -> &'static str {
                u64::kind(unit)
            }
            fn allowed(unit: Unit) -> &'static str {
                u64::allowed(unit)
            }
            fn parse(text: &str, unit: Unit) -> Result<Self, String> {
                let wide = u64::parse(text, unit)?;
                <$ty>::try_from(wide).map_err(|_| format!("`{text}` is too large (at most {})", <$ty>::MAX))
            }
            fn render(&self, _unit: Unit) -> String {
                self.to_string()
            }
            fn number(&self, _unit: Unit) -> Option<u64> {
                u64::try_from(*self).ok()
            }
        }
    )+};
}
integer!(u32, i32, usize);

impl ConfigValue for Duration {
    fn kind(unit: Unit) -> &'static str {
        if unit == Unit::Seconds { "seconds" } else { "milliseconds" }
    }
    fn allowed(unit: Unit) -> &'static str {
        match unit {
            Unit::Seconds => "a number of seconds, or a time such as 90s, 5min, 2h",
            _ => "a number of milliseconds, or a time such as 500ms, 3s, 5min, 2h, 7d",
        }
    }
    fn parse(text: &str, unit: Unit) -> Result<Self, String> {
        let bare = if unit == Unit::Seconds { 1000 } else { 1 };
        units::unit_of_setting(text)?;
        let time = units::parse_time(text, Duration::from_millis(bare))?;
        if !time.subsec_nanos().is_multiple_of(1_000_000) {
            return Err(format!("`{text}` is not a whole number of milliseconds"));
        }
        let ms = time.as_millis();
        if i64::try_from(ms).is_err() {
            return Err(format!("`{text}` is too large"));
        }
        if unit == Unit::Seconds && !ms.is_multiple_of(1000) {
            return Err(format!("`{text}` is not a whole number of seconds"));
        }
        Ok(time)
    }
    fn render(&self, unit: Unit) -> String {
        self.number(unit).unwrap_or(u64::MAX).to_string()
    }
    fn number(&self, unit: Unit) -> Option<u64> {
        u64::try_from(self.as_millis()).ok().map(|ms| if unit == Unit::Seconds { ms / 1000 } else { ms })
    }
}

/// Limits, where a negative number means "no limit" as in Kafka, and is `None` here.
macro_rules! limit {
    ($($ty:ty => $seconds:literal, $other:literal);+) => {$(
        impl ConfigValue for Option<$ty> {
            fn kind(unit: Unit) -> &'static str {
                <$ty>::kind(unit)
            }
            fn allowed(unit: Unit) -> &'static str {
                if unit == Unit::Seconds { $seconds } else { $other }
            }
            fn parse(text: &str, unit: Unit) -> Result<Self, String> {
                if text.trim().parse::<i64>().is_ok_and(i64::is_negative) {
                    return Ok(None);
                }
                let value = <$ty>::parse(text, unit)?;
                // Topics and Kafka's clients hold the number with a sign.
                if value.number(unit).is_none_or(|number| i64::try_from(number).is_err()) {
                    return Err(format!("`{text}` is too large"));
                }
                Ok(Some(value))
            }
            fn render(&self, unit: Unit) -> String {
                self.as_ref().map_or_else(|| "-1".to_owned(), |v| v.render(unit))
            }
            fn number(&self, unit: Unit) -> Option<u64> {
                self.as_ref().and_then(|v| v.number(unit))
            }
        }
    )+};
}
limit!(
    u64 => "a number of bytes; -1 for no limit", "a number of bytes, or a size such as 64MiB, 10GiB; -1 for no limit";
    Duration => "a number of seconds; -1 for no limit", "a number of milliseconds, or a time such as 5min, 2h, 7d; -1 for no limit"
);

impl ConfigValue for bool {
    fn kind(_: Unit) -> &'static str {
        "boolean"
    }
    fn allowed(_: Unit) -> &'static str {
        "true or false"
    }
    fn parse(text: &str, _: Unit) -> Result<Self, String> {
        text.trim().to_ascii_lowercase().parse().map_err(|_| format!("`{text}` is neither true nor false"))
    }
    fn render(&self, _: Unit) -> String {
        self.to_string()
    }
}

impl ConfigValue for String {
    fn kind(_: Unit) -> &'static str {
        "text"
    }
    fn allowed(_: Unit) -> &'static str {
        "any text, but not empty"
    }
    fn parse(text: &str, _: Unit) -> Result<Self, String> {
        if text.trim().is_empty() {
            return Err("the value is empty".to_owned());
        }
        Ok(text.trim().to_owned())
    }
    fn render(&self, _: Unit) -> String {
        self.clone()
    }
}

impl ConfigValue for PathBuf {
    fn kind(_: Unit) -> &'static str {
        "path"
    }
    fn allowed(_: Unit) -> &'static str {
        "a directory, absolute or relative to the working directory"
    }
    fn parse(text: &str, _: Unit) -> Result<Self, String> {
        if text.is_empty() {
            return Err("the value is empty".to_owned());
        }
        Ok(PathBuf::from(text))
    }
    fn render(&self, _: Unit) -> String {
        self.display().to_string()
    }
}

impl ConfigValue for BrokerId {
    fn kind(_: Unit) -> &'static str {
        "integer"
    }
    fn allowed(_: Unit) -> &'static str {
        "a whole number, at least 1"
    }
    fn parse(text: &str, _: Unit) -> Result<Self, String> {
        match text.trim().parse::<u64>() {
            Ok(id) if id >= 1 => Ok(BrokerId(id)),
            Ok(_) => Err("node ids begin at 1; give Kafka's broker 0 another number".to_owned()),
            Err(_) => Err(format!("`{text}` is not a node id")),
        }
    }
    fn render(&self, _: Unit) -> String {
        self.to_string()
    }
    fn number(&self, _: Unit) -> Option<u64> {
        Some(self.get())
    }
}

impl ConfigValue for HostPort {
    fn kind(_: Unit) -> &'static str {
        "address"
    }
    fn allowed(_: Unit) -> &'static str {
        "HOST:PORT, such as 127.0.0.1:7070, 0.0.0.0:7070 or [::]:7070"
    }
    fn parse(text: &str, _: Unit) -> Result<Self, String> {
        text.trim().parse()
    }
    fn render(&self, _: Unit) -> String {
        self.to_string()
    }
}

impl ConfigValue for Vec<HostPort> {
    fn kind(_: Unit) -> &'static str {
        "list of addresses"
    }
    fn allowed(_: Unit) -> &'static str {
        "HOST:PORT, or a comma-separated list"
    }
    fn parse(text: &str, _: Unit) -> Result<Self, String> {
        list(text).map(str::parse).collect()
    }
    fn render(&self, _: Unit) -> String {
        self.iter().map(HostPort::to_string).collect::<Vec<_>>().join(",")
    }
}

impl ConfigValue for Vec<Assignor> {
    fn kind(_: Unit) -> &'static str {
        "list of assignors"
    }
    fn allowed(_: Unit) -> &'static str {
        "uniform, range, or both separated by a comma"
    }
    fn parse(text: &str, _: Unit) -> Result<Self, String> {
        let mut assignors = Vec::new();
        for name in list(text) {
            let assignor = Assignor::by_name(name).ok_or_else(|| format!("`{name}` is not an assignor"))?;
            if assignors.contains(&assignor) {
                return Err(format!("`{name}` is named twice"));
            }
            assignors.push(assignor);
        }
        if assignors.is_empty() { Err("at least one assignor is needed".to_owned()) } else { Ok(assignors) }
    }
    fn render(&self, _: Unit) -> String {
        self.iter().map(|assignor| assignor.name()).collect::<Vec<_>>().join(",")
    }
}

/// Empty text is `None`. `what` names the kind of value in an error.
fn parse_optional<T: std::str::FromStr<Err: ToString>>(text: &str, what: &str) -> Result<Option<T>, String> {
    let text = text.trim();
    if text.is_empty() {
        return Ok(None);
    }
    text.parse().map(Some).map_err(|error: T::Err| {
        let why = error.to_string();
        if why.contains('`') { why } else { format!("`{text}` is not {what}: {why}") }
    })
}

/// Optional values.
macro_rules! optional {
    ($($ty:ty, $kind:literal, $allowed:literal, $what:literal);+ $(;)?) => {$(
        impl ConfigValue for Option<$ty> {
            fn kind(_: Unit) -> &'static str {
                $kind
            }
            fn allowed(_: Unit) -> &'static str {
                $allowed
            }
            fn parse(text: &str, _: Unit) -> Result<Self, String> {
                parse_optional(text, $what)
            }
            fn render(&self, _: Unit) -> String {
                self.as_ref().map(ToString::to_string).unwrap_or_default()
            }
        }
    )+};
}
optional! {
    HostPort, "address", "HOST:PORT", "an address";
    Uuid, "uuid", "the id that `strandline cluster status` shows", "a cluster id";
    String, "text", "any text", "text";
    bool, "boolean", "true or false", "true or false";
    NonZeroU32, "integer", "a whole number, at least 1", "a number of minutes";
    FormCluster, "list of nodes", "1=HOST:PORT,2=HOST:PORT,… with node ids and peer addresses",
        "a list of nodes";
}

/// Values that are one of a few words.
macro_rules! words {
    ($($ty:ident, $allowed:literal { $($word:literal => $value:ident),+ });+ $(;)?) => {$(
        impl ConfigValue for $ty {
            fn kind(_: Unit) -> &'static str {
                "choice"
            }
            fn allowed(_: Unit) -> &'static str {
                $allowed
            }
            fn parse(text: &str, _: Unit) -> Result<Self, String> {
                match text.trim() {
                    $($word => Ok($ty::$value),)+
                    _ => Err(format!("`{text}` is not a known value")),
                }
            }
            fn render(&self, _: Unit) -> String {
                match self {
                    $($ty::$value => $word,)+
                }
                .to_owned()
            }
        }
    )+};
}
pub(super) use words;
words! {
    FlushMode, "ack, interval or os" { "ack" => Ack, "interval" => Interval, "os" => Os };
    TimestampType, "CreateTime or LogAppendTime" { "CreateTime" => CreateTime, "LogAppendTime" => LogAppendTime };
    LogFormat, "text or json" { "text" => Text, "json" => Json };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_times_take_suffixes_and_digit_groups() {
        assert_eq!(u64::parse("64MiB", Unit::Bytes), Ok(64 << 20));
        assert_eq!(u64::parse("1_048_576", Unit::Bytes), Ok(1 << 20));
        assert_eq!(u64::parse("2 gib", Unit::Bytes), Ok(2 << 30));
        assert_eq!(Duration::parse("7d", Unit::Milliseconds), Ok(Duration::from_secs(7 * 86_400)));
        assert_eq!(Duration::parse("30", Unit::Seconds), Ok(Duration::from_secs(30)));
        assert_eq!(Duration::parse("2min", Unit::Seconds), Ok(Duration::from_secs(120)));
        assert_eq!(Option::<u64>::parse("-1", Unit::Bytes), Ok(None));
    }

    #[test]
    fn invalid_and_oversized_numbers_are_refused() {
        for text in ["", "ten", "-5", "1.5", "5 apples", "99999999999999999999", "18446744073709551615TiB"] {
            assert!(u64::parse(text, Unit::Bytes).is_err(), "{text}");
        }
        assert!(u32::parse("5000000000", Unit::None).is_err());
        assert!(u64::parse("5MiB", Unit::None).is_err(), "a count has no byte suffix");
        assert!(Duration::parse("1500ms", Unit::Seconds).is_err());
    }
}
