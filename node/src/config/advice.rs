//! Advice for a name that is not a key. Following it never changes what the value means: a similar key is suggested only
//! if it has the same unit, and otherwise the whole line is given.

use super::aliases::ALIASES;
use super::kafka_keys::without_equivalent;
use super::keys::{KEYS, NodeConfig, key};
use super::row::Key;
use super::source::suggest;
use strandline_metadata::configs::TOPIC_CONFIGS;

/// Units in the names of keys.
const UNITS: [&str; 5] = ["ms", "seconds", "minutes", "hours", "bytes"];
/// Other units that look like a typing error of those.
const OTHER_UNITS: [&str; 10] = ["s", "m", "ns", "us", "kb", "mb", "gb", "kbytes", "mbytes", "gbytes"];

/// The way in which a source writes a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Notation {
    /// `log.level = "info"`
    File,
    /// `STRANDLINE_LOG_LEVEL=info`
    Variable,
    /// `--log-level info`
    Flag,
    /// `log.level=info`, in a properties file or in a change at run time.
    Setting,
}

impl Notation {
    /// Writes the name of a key or an alias.
    pub fn name(self, name: &str) -> String {
        match self {
            Notation::File | Notation::Setting => name.to_owned(),
            Notation::Variable => format!("STRANDLINE_{}", name.to_uppercase().replace(['.', '-'], "_")),
            Notation::Flag => format!("--{}", name.replace('.', "-")),
        }
    }

    /// Writes a key with its value. Only the file's value is quoted.
    pub fn line(self, name: &str, value: &str) -> String {
        let name = self.name(name);
        match self {
            Notation::File if is_bare(value) => format!("{name} = {value}"),
            Notation::File => format!("{name} = {}", quoted(value)),
            Notation::Variable | Notation::Setting => format!("{name}={value}"),
            Notation::Flag => format!("{name} {value}"),
        }
    }
}

/// Whether TOML reads the text as a number or a boolean that has the same text.
fn is_bare(value: &str) -> bool {
    value.parse::<i64>().is_ok_and(|number| number.to_string() == value) || value.parse::<bool>().is_ok()
}

/// Writes a TOML string on one line. JSON has the same escapes, but leaves out that of DEL.
fn quoted(value: &str) -> String {
    serde_json::Value::from(value).to_string().replace('\x7f', "\\u007f")
}

/// Returns the replacement for an unknown name, if the replacement is certain. A value is quoted only if a key accepts
/// it.
pub fn advice(name: &str, value: &str, notation: Notation) -> Option<String> {
    /// No key is nearly as long, and comparing a name takes time for each of its bytes.
    const MAX_NAME_BYTES: usize = 200;
    if name.len() > MAX_NAME_BYTES {
        return None;
    }
    let write = |key: &Key, value: &str| {
        let is_valid = key.set(&mut NodeConfig::default(), value).is_ok();
        is_valid.then(|| format!("write `{}`", notation.line(key.name, value)))
    };
    let name = name.to_lowercase();
    let value = value.trim();
    if let Some(row) = TOPIC_CONFIGS.iter().find(|row| row.name == name && row.node_default.is_some()) {
        return Some(format!(
            "it is a key of topics; for their default, {}",
            write(key(row.broker_key)?, value)?
        ));
    }
    if let Some(known) = without_equivalent(&name, value) {
        return Some(format!("this key of Kafka is {known}"));
    }
    if let Some((key, value)) = in_milliseconds(&name, value) {
        return write(key, &value);
    }
    let names = KEYS.iter().map(|key| key.name).chain(ALIASES.iter().map(|alias| alias.name));
    let near = suggest(&name, names.filter(|known| keeps_unit(&name, known)))?;
    let quote = if notation == Notation::Variable { "" } else { "`" };
    Some(format!("did you mean {quote}{}{quote}?", notation.name(near)))
}

/// Whether a value for `typed` means the same for `known`, as far as the names tell.
fn keeps_unit(typed: &str, known: &str) -> bool {
    let Some(unit) = known.split('.').find(|word| UNITS.contains(word)) else { return true };
    let words = || typed.split(['.', '_', '-']);
    strsim::damerau_levenshtein(&typed.replace(['_', '-'], "."), known) <= 2
        && words().any(|word| strsim::damerau_levenshtein(word, unit) <= 1)
        && !words().any(|word| OTHER_UNITS.contains(&word))
}

/// Translates a duration whose unit is in its name, such as `log.retention.days`.
fn in_milliseconds(name: &str, value: &str) -> Option<(&'static Key, String)> {
    let (stem, unit) = name.rsplit_once('.')?;
    let unit = match unit.trim_end_matches('s') {
        "day" => "d",
        "hour" | "hr" => "h",
        "minute" | "min" => "min",
        "second" | "sec" => "s",
        _ => return None,
    };
    let value = value.trim_start_matches('+');
    // -1 has no unit, and other values have their own.
    let unit = if value.bytes().all(|byte| byte.is_ascii_digit() || byte == b'_') { unit } else { "" };
    Some((key(&format!("{stem}.ms"))?, format!("{value}{unit}")))
}
