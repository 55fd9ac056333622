//! The lines of a properties file, and what becomes of each.

use std::collections::BTreeMap;
use strandline_kafka::properties;
use strandline_node::config::{Notation, translate, unquoted, without_equivalent};

/// The outcome of importing a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// Written with the same key and value.
    Taken,
    /// Written in another form that means the same.
    Converted,
    NotNeeded,
    /// The node behaves differently, even if something was written.
    NotSupported,
    /// Nothing is written while a line has this outcome.
    Invalid,
    /// A setting for which the file has no line.
    Added,
}

impl Outcome {
    pub(super) fn name(self) -> &'static str {
        match self {
            Outcome::Taken => "taken",
            Outcome::Converted => "converted",
            Outcome::NotNeeded => "not needed",
            Outcome::NotSupported => "not supported",
            Outcome::Invalid => "invalid",
            Outcome::Added => "added",
        }
    }
}

/// A key with its value. Has no `Debug`, because the value may be a secret.
#[derive(Default)]
pub(super) struct Line {
    /// `None` for an override and for an added setting.
    pub number: Option<usize>,
    pub key: String,
    pub value: String,
    /// `None` until a step has decided.
    pub outcome: Option<Outcome>,
    /// Keys and values of the node that stand for the line.
    pub settings: Vec<(String, String)>,
    pub note: String,
    /// Whether the line is removed, or a later one has the same key.
    is_void: bool,
}

impl Line {
    fn new(number: Option<usize>, key: &str, value: &str) -> Self {
        // In a shell script, a Dockerfile or a list of Compose, the first word of a line is not its key.
        let is_prefix = ["export", "ENV", "-"].contains(&key);
        let variable =
            unquoted(value).split_once('=').filter(|(name, _)| is_prefix && name.starts_with("KAFKA_"));
        let (key, value) = variable.unwrap_or((key, value));
        // The images of Apache, Confluent and Bitnami take keys as variables.
        let key = match key.strip_prefix("KAFKA_CFG_").or_else(|| key.strip_prefix("KAFKA_")) {
            Some(name) => {
                let words = name.to_lowercase().replace("___", "-");
                words.split("__").map(|part| part.replace('_', ".")).collect::<Vec<_>>().join("_")
            }
            None => key.to_owned(),
        };
        Line { number, key, value: unquoted(value).to_owned(), ..Line::default() }
    }

    /// Whether Kafka or Strandline has the key.
    pub(super) fn is_known(&self) -> bool {
        translate(&self.key, "").is_some() || without_equivalent(&self.key, "").is_some()
    }

    /// The key, unless it could be a piece of a password or of a private key whose line has lost its backslash.
    pub(super) fn shown_key(&self) -> &str {
        let is_plain = self.key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
        let is_setting =
            self.key.contains('.') && (!self.value.is_empty() || self.key.starts_with("listener.name."));
        if is_plain && (is_setting || self.is_known() || self.key == "port") { &self.key } else { "(hidden)" }
    }

    pub(super) fn place(&self) -> String {
        self.number.map_or_else(|| "--override".to_owned(), |number| format!("line {number}"))
    }

    pub(super) fn decide(&mut self, outcome: Outcome, note: impl Into<String>) {
        (self.outcome, self.note) = (Some(outcome), note.into().replace(char::is_control, " "));
    }

    pub(super) fn toml_lines(&self) -> impl Iterator<Item = String> {
        self.settings.iter().map(|(key, value)| Notation::File.line(key, value))
    }

    /// Whether the value may be written and quoted in messages. A stray backslash joins the next line to it.
    pub(super) fn may_be_shown(&self) -> bool {
        let value = self.value.to_lowercase().replace(' ', "");
        let has_login = value.split_once("://").is_some_and(|(_, rest)| rest.contains('@'));
        !has_login
            && !["password=", "password:", "secret=", "secret.key", "jaas.config", "-----begin"]
                .iter()
                .any(|it| value.contains(it))
    }
}

/// The state of an import.
pub(super) struct Conversion {
    pub lines: Vec<Line>,
    /// Settings for which the file has no line.
    pub added: Vec<Line>,
    /// Tasks for the user that belong to no single line.
    pub to_do: Vec<String>,
}

impl Conversion {
    /// Reads a file, and decides about repeated keys and about values that cannot be used.
    pub(super) fn new(file: &[u8], overrides: &[(String, String)]) -> Self {
        let entries =
            properties::entries(file).into_iter().map(|it| Line::new(Some(it.line), &it.key, &it.value));
        let mut lines: Vec<Line> =
            entries.chain(overrides.iter().map(|(key, value)| Line::new(None, key, value))).collect();
        let mut last = BTreeMap::<String, String>::new();
        for line in lines.iter_mut().rev() {
            let is_written = translate(&line.key, "").is_some() || line.key.ends_with("host.name");
            if let Some(place) = last.get(&line.key) {
                line.is_void = true;
                line.decide(Outcome::NotNeeded, format!("{place} has the same key, and the last one counts"));
                continue;
            }
            last.insert(line.key.clone(), line.place());
            if line.number.is_none() && line.value.is_empty() {
                line.is_void = true;
                line.decide(Outcome::NotNeeded, "it removes the key");
            } else if is_written && line.value.contains("${") {
                line.decide(Outcome::Invalid, "the value has a placeholder, which is not resolved here");
            } else if is_written && !line.may_be_shown() {
                line.decide(
                    Outcome::Invalid,
                    "the value seems to have a secret; look for a backslash at the line's end",
                );
            }
        }
        Conversion { lines, added: Vec::new(), to_do: Vec::new() }
    }

    fn position(&self, key: &str) -> Option<usize> {
        self.lines
            .iter()
            .position(|line| line.key == key && !line.is_void && line.outcome != Some(Outcome::Invalid))
    }

    /// Returns the line of a key that counts, if its value is not empty.
    pub(super) fn line(&mut self, key: &str) -> Option<&mut Line> {
        let position = self.position(key)?;
        Some(&mut self.lines[position]).filter(|line| !line.value.is_empty())
    }

    /// Returns the value of a key, if it is not empty.
    pub(super) fn value(&self, key: &str) -> Option<String> {
        Some(self.lines[self.position(key)?].value.clone()).filter(|value| !value.is_empty())
    }

    /// Returns the lines about which no step has decided.
    pub(super) fn undecided(&mut self) -> impl Iterator<Item = &mut Line> {
        self.lines.iter_mut().filter(|line| line.outcome.is_none())
    }

    /// Decides about the line of a key, if there is one.
    pub(super) fn decide(&mut self, key: &str, outcome: Outcome, note: impl Into<String>) {
        if let Some(line) = self.line(key) {
            line.decide(outcome, note);
        }
    }

    /// Writes a setting for the line of `key`, and adds it with the reason `why` if there is no such line. Does nothing
    /// if the user has given the setting under its own name.
    pub(super) fn write(&mut self, key: &str, setting: &str, value: &str, why: &str) {
        if key != setting && self.value(setting).is_some() {
            return self.decide(key, Outcome::NotNeeded, format!("{setting} is given"));
        }
        let settings = vec![(setting.to_owned(), value.to_owned())];
        let Some(line) = self.line(key) else {
            let key = setting.to_owned();
            let outcome = Some(Outcome::Added);
            return self.added.push(Line { key, outcome, settings, note: why.to_owned(), ..Line::default() });
        };
        line.settings.extend(settings);
        let is_same = line.settings == [(line.key.clone(), line.value.clone())];
        line.outcome = Some(if is_same { Outcome::Taken } else { Outcome::Converted });
    }

    /// Adds a setting, unless the user has given it.
    pub(super) fn add(&mut self, setting: &str, value: &str, why: &str) {
        if self.value(setting).is_none() {
            self.write(setting, setting, value, why);
        }
    }

    /// Returns everything that the user has to do or to know before the node replaces the broker.
    pub(super) fn open_points(&self) -> impl Iterator<Item = String> {
        let lines = self.lines.iter().filter(|line| line.outcome == Some(Outcome::NotSupported));
        let lines = lines
            .map(|line| format!("{} ({}) is not supported: {}", line.shown_key(), line.place(), line.note));
        lines.chain(self.to_do.iter().cloned())
    }

    /// Returns the node's configuration, with the open points as comments.
    pub(super) fn toml(&self) -> String {
        let comment = |point: String| format!("# To do: {}", point.replace(char::is_control, " "));
        let mut lines =
            vec!["# Configuration of a Strandline node, converted from that of a Kafka broker.".to_owned()];
        lines.extend(self.open_points().map(comment));
        lines.push(String::new());
        lines.extend(self.lines.iter().chain(&self.added).flat_map(Line::toml_lines));
        lines.join("\n") + "\n"
    }
}

/// Splits a comma-separated list.
pub(super) fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|part| !part.is_empty())
}
