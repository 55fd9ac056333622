//! The `config` of a topic or a group.

use super::document::{Fields, Node, Value};
use super::notation;
use crate::exit::Failure;
use std::collections::BTreeMap;
use std::sync::Arc;
pub use strandline_backup::SettingsChange;
use strandline_metadata::Rejection;
use strandline_operations::preview::meaning;

/// Keys with their values in the form that the cluster stores.
pub type Settings = BTreeMap<String, String>;

/// Checks the value of a key, and returns its stored form.
type Normalize = fn(&str, &str) -> Result<String, Rejection>;

/// Reads the member `config`.
pub fn read(fields: &Fields, normalize: Normalize) -> Result<Settings, Failure> {
    fields.get("config").map_or(Ok(Settings::new()), |config| read_table(config, normalize))
}

/// Reads a table of settings.
pub fn read_table(table: &Node, normalize: Normalize) -> Result<Settings, Failure> {
    let mut settings = Settings::new();
    add_members(&mut settings, "", table, normalize)?;
    Ok(settings)
}

fn add_members(
    settings: &mut Settings,
    prefix: &str,
    table: &Node,
    normalize: Normalize,
) -> Result<(), Failure> {
    for (name, node) in table.members()? {
        let key = format!("{prefix}{name}");
        let text = match &node.value {
            // TOML reads `retention.ms` without quotes as a table `retention`.
            Value::Table(members) if !members.is_empty() => {
                add_members(settings, &format!("{key}."), node, normalize)?;
                continue;
            }
            Value::List(items) => items.iter().map(Node::text).collect::<Result<Vec<_>, _>>()?.join(","),
            Value::Null => return Err(node.location.mistake(format_args!("`{key}` has no value"))),
            _ => node.text()?.to_owned(),
        };
        let value = notation::read(&text, |text| normalize(&key, text));
        let value = value.map_err(|error| node.location.mistake(error))?;
        if settings.insert(key.clone(), value).is_some() {
            return Err(node.location.mistake(format_args!("`{key}` is declared twice")));
        }
    }
    Ok(())
}

/// Converts settings for the checks of the metadata.
pub fn shared(settings: &Settings) -> BTreeMap<Arc<str>, Arc<str>> {
    settings.iter().map(|(key, value)| (key.as_str().into(), value.as_str().into())).collect()
}

/// Returns a line for each key that differs.
pub fn describe(current: &Settings, wanted: &Settings) -> Vec<String> {
    let change = SettingsChange::between(current, wanted);
    let mut lines = Vec::new();
    for (key, value) in &change.set {
        let value = with_unit(key, value);
        lines.push(match current.get(key) {
            Some(before) => format!("{key}: {before} → {value}"),
            None => format!("{key}: {value}"),
        });
    }
    for key in &change.unset {
        lines.push(format!("{key}: {} → the default", current[key]));
    }
    lines
}

/// Adds the meaning of a time or a size, because a plain number may have been meant as days or gigabytes.
fn with_unit(key: &str, value: &str) -> String {
    let number = value.parse::<i64>().ok().filter(|number| *number > 0);
    match number.and_then(|number| meaning(key, number)) {
        Some(text) => format!("{value} ({text})"),
        None => value.to_owned(),
    }
}
