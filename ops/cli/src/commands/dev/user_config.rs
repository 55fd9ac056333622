//! The configuration that the user gives to the nodes, which `dev` must follow or refuse: the file of `--config` or
//! `STRANDLINE_CONFIG`, variables, and the flags after `--`. The nodes read all three themselves.

use crate::exit::Failure;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::PathBuf;

const DEFAULT_DATA_DIR: &str = "./strandline-data";
/// `data.dir` with its names in Kafka.
const DATA_DIR: [&str; 3] = ["data.dir", "log.dir", "log.dirs"];
const NODE_ID: [&str; 2] = ["node.id", "broker.id"];
/// Keys by which a node finds its cluster.
const MEMBERSHIP: [&str; 4] =
    ["form.cluster", "join", "controller.quorum.voters", "controller.quorum.bootstrap.servers"];

/// A configured value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    pub text: String,
    /// Where it was set, for messages.
    origin: String,
}

impl Value {
    /// Returns an error that names the place of this value.
    pub fn refuse(&self, why: impl Display) -> Failure {
        Failure::usage(format_args!("{}: {why}", self.origin))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserConfig {
    /// The value that wins, by the flag of its key.
    values: BTreeMap<String, Value>,
    /// The arguments after `--`.
    arguments: Vec<String>,
}

impl UserConfig {
    pub fn of_this_process(arguments: &[String]) -> UserConfig {
        let variables =
            std::env::vars_os().filter_map(|(k, v)| Some((k.into_string().ok()?, v.into_string().ok()?)));
        UserConfig::new(variables, arguments)
    }

    pub fn new(variables: impl IntoIterator<Item = (String, String)>, arguments: &[String]) -> UserConfig {
        let mut user_config = UserConfig { values: BTreeMap::new(), arguments: arguments.to_vec() };
        for (variable, text) in variables {
            if let Some(key) = variable.strip_prefix("STRANDLINE_") {
                // Docker and Compose keep the quotes of an environment file.
                user_config.set(
                    key,
                    text.trim().trim_matches(['"', '\'']),
                    format!("environment variable {variable}"),
                );
            }
        }
        for (flag, words) in flags(arguments) {
            let text = words.get(1).map(String::as_str).or(words[0].split_once('=').map(|(_, text)| text));
            user_config.set(flag, text.unwrap_or_default(), format!("flag {flag} after --"));
        }
        // The first node reports a file that cannot be used.
        if let Some(path) = user_config.get("config").map(|value| value.text.clone())
            && let Ok(bytes) = std::fs::read(&path)
            && let Ok(text) = strandline_input::decode(&bytes.into(), None)
            && let Ok(table) = String::from_utf8_lossy(&text).parse::<toml::Table>()
        {
            let stronger = std::mem::take(&mut user_config.values);
            user_config.set_table("", &table, &path);
            user_config.values.extend(stronger);
        }
        user_config
    }

    fn set(&mut self, key: &str, text: &str, origin: String) {
        self.values.insert(flag_of(key), Value { text: text.trim().to_owned(), origin });
    }

    fn set_table(&mut self, prefix: &str, table: &toml::Table, path: &str) {
        for (name, value) in table {
            let key = format!("{prefix}{name}");
            self.set(&key, &text_of(value), path.to_owned());
            if let Some(inner) = value.as_table() {
                self.set_table(&format!("{key}."), inner, path);
            }
        }
    }

    /// Returns the value of a key, which may also be written as its flag.
    pub fn get(&self, key: &str) -> Option<&Value> {
        self.values.get(&flag_of(key))
    }

    /// The arguments after `--`, without the flags that `is_replaced` accepts.
    pub fn arguments_without(&self, is_replaced: impl Fn(&str) -> bool) -> Vec<String> {
        let kept = flags(&self.arguments).into_iter().filter(|(flag, _)| !is_replaced(flag));
        kept.flat_map(|(_, words)| words.iter().cloned()).collect()
    }

    /// The directory of the cluster if the flags of `dev` name none.
    pub fn data_dir(&self) -> Result<PathBuf, Failure> {
        let Some(value) =
            DATA_DIR.iter().find_map(|key| self.get(key)).filter(|value| !value.text.is_empty())
        else {
            return Ok(DEFAULT_DATA_DIR.into());
        };
        let path = PathBuf::from(&value.text);
        if path.join("meta").exists() || path.join("meta.copy").exists() {
            let why = format!("{} is the data directory of a node of `strandline serve`", path.display());
            return Err(value
                .refuse(why)
                .hint("nothing was started; choose another directory with --data-dir"));
        }
        Ok(path)
    }

    /// Refuses the keys that only `dev` can set.
    pub fn check(&self, nodes: u16) -> Result<(), Failure> {
        let is_data_dir = |flag: &str| DATA_DIR.iter().any(|key| flag_of(key) == flag);
        if let Some((flag, _)) = flags(&self.arguments).into_iter().find(|(flag, _)| is_data_dir(flag)) {
            return Err(Failure::usage(format_args!(
                "flag {flag} after --: each node needs its own directory"
            ))
            .hint("nothing was started; give --data-dir before --, and the nodes use DIR/node-ID"));
        }
        for key in NODE_ID.into_iter().chain(MEMBERSHIP) {
            let Some(value) = self.get(key).filter(|value| !value.text.is_empty()) else { continue };
            if !(NODE_ID.contains(&key) && nodes == 1 && value.text == "1") {
                let why = format!(
                    "{key} cannot be set: `strandline dev` numbers its nodes and forms their cluster"
                );
                return Err(value
                    .refuse(why)
                    .hint("nothing was started; remove it, or use `strandline serve`"));
            }
        }
        Ok(())
    }
}

/// Turns a key, a flag or the end of a variable into a flag.
fn flag_of(key: &str) -> String {
    format!("--{}", key.trim_start_matches('-').to_lowercase().replace(['.', '_'], "-"))
}

/// Splits arguments into flags, each with its words: `--flag value`, `--flag=value` or a word that stands alone.
fn flags(arguments: &[String]) -> Vec<(&str, &[String])> {
    let mut found = Vec::new();
    let mut rest = arguments;
    while let Some(first) = rest.first() {
        let has_value = first.starts_with("--")
            && !first.contains('=')
            && rest.get(1).is_some_and(|next| !next.starts_with("--"));
        let (words, after) = rest.split_at(1 + usize::from(has_value));
        found.push((first.split_once('=').map_or(first.as_str(), |(flag, _)| flag), words));
        rest = after;
    }
    found
}

fn text_of(value: &toml::Value) -> String {
    match value {
        toml::Value::String(text) => text.clone(),
        toml::Value::Array(items) => items.iter().map(text_of).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}
