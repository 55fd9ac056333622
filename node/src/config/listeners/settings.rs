//! Keys that have another value for one listener: `listener.name.NAME.KEY`.

use super::values::parse_name;
use crate::config::keys::{NodeConfig, key};
use crate::config::value::{ConfigValue, Unit};
use std::collections::BTreeMap;

const PREFIX: &str = "listener.name.";
const VARIABLE_PREFIX: &str = "STRANDLINE_LISTENER_NAME_";
/// The row of the table that holds all these keys.
const ROW: &str = "listener.settings";

/// The keys that a listener may set, each as it is written and as the table has it.
const KEYS: [(&str, &str); 8] = [
    ("tls.certificate.file", "tls.certificate.file"),
    ("tls.key.file", "tls.key.file"),
    ("tls.ca.file", "tls.ca.file"),
    ("tls.client.auth", "tls.client.auth"),
    ("ssl.client.auth", "tls.client.auth"),
    ("client.authentication", "client.authentication"),
    ("sasl.enabled.mechanisms", "sasl.enabled.mechanisms"),
    ("max.connections", "max.connections"),
];

/// Valid values of keys, by the [`folded`] name of their listener and the key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListenerSettings(BTreeMap<(String, &'static str), String>);

/// Returns a listener's name as an environment variable can hold it.
pub(super) fn folded(name: &str) -> String {
    name.replace('-', "_")
}

impl ListenerSettings {
    /// Sets a value. `path` is `NAME.KEY`.
    fn set(&mut self, path: &str, value: &str) -> Result<(), String> {
        let (name, written) =
            path.trim().split_once('.').ok_or_else(|| format!("`{path}` is not NAME.KEY"))?;
        let known = KEYS.iter().find(|(known, _)| *known == written).and_then(|(_, row)| key(row));
        let row = known.ok_or_else(|| {
            let all: Vec<&str> = KEYS.iter().map(|(written, _)| *written).collect();
            format!("a listener cannot set `{written}`; it can set {}", all.join(", "))
        })?;
        let checked = row.set(&mut NodeConfig::default(), value);
        checked.map_err(|why| format!("{why}; allowed for {written}: {}", row.allowed()))?;
        self.0.insert((folded(&parse_name(name)?), row.name), value.trim().to_owned());
        Ok(())
    }

    /// Sets the values of a list.
    fn set_all(&mut self, text: &str) -> Result<(), String> {
        for entry in text.split(';').map(str::trim).filter(|entry| !entry.is_empty()) {
            let (path, value) =
                entry.split_once('=').ok_or_else(|| format!("`{entry}` is not NAME.KEY=VALUE"))?;
            self.set(path.strip_prefix(PREFIX).unwrap_or(path), value)?;
        }
        Ok(())
    }

    /// Replaces the values in `config` by those of a listener.
    pub(super) fn apply(&self, name: &str, config: &mut NodeConfig) {
        let name = folded(name);
        for ((_, row), value) in self.0.iter().filter(|((listener, _), _)| *listener == name) {
            let set = key(row).map(|row| row.set(config, value));
            assert!(matches!(set, Some(Ok(()))), "`set` has checked {row}");
        }
    }

    /// Whether a listener sets this key.
    pub(super) fn has(&self, name: &str, row: &'static str) -> bool {
        self.0.contains_key(&(folded(name), row))
    }

    /// Returns the folded name and the key of each value.
    pub(super) fn keys(&self) -> impl Iterator<Item = (&str, &'static str)> {
        self.0.keys().map(|(name, row)| (name.as_str(), *row))
    }
}

impl ConfigValue for ListenerSettings {
    fn kind(_: Unit) -> &'static str {
        "list of settings"
    }
    fn allowed(_: Unit) -> &'static str {
        "NAME.KEY=VALUE, or a list separated by semicolons"
    }
    fn parse(text: &str, _: Unit) -> Result<Self, String> {
        let mut settings = Self::default();
        settings.set_all(text).map(|()| settings)
    }
    fn render(&self, _: Unit) -> String {
        let entry = |((name, row), value): (&(String, &str), &String)| {
            format!("{}.{row}={value}", name.to_ascii_lowercase())
        };
        self.0.iter().map(entry).collect::<Vec<_>>().join(";")
    }
}

impl NodeConfig {
    /// Sets `listener.name.NAME.KEY`, or the values in `listener.settings`, and keeps those of other keys and listeners.
    /// Returns the row of the table that has changed, or `None` if `name` is another key.
    pub(in crate::config) fn set_for_listener(
        &mut self,
        name: &str,
        value: &str,
    ) -> Option<Result<&'static str, String>> {
        let set = match name.strip_prefix(PREFIX) {
            Some(path) => self.listener_settings.set(path, value),
            None if name == ROW => self.listener_settings.set_all(value),
            None => return None,
        };
        Some(set.map(|()| ROW))
    }
}

/// Returns the key for a variable such as `STRANDLINE_LISTENER_NAME_OUTSIDE_TLS_KEY_FILE`, or `None` if the variable
/// has another prefix.
pub(in crate::config) fn key_of_variable(variable: &str) -> Option<String> {
    let path = variable.strip_prefix(VARIABLE_PREFIX)?.to_ascii_lowercase();
    let known = KEYS.iter().find_map(|(written, _)| {
        let name = path.strip_suffix(&format!("_{}", written.replace('.', "_")))?;
        Some(format!("{name}.{written}"))
    });
    Some(format!("{PREFIX}{}", known.unwrap_or_else(|| path.replace('_', "."))))
}
