//! Merges file, environment and flags into a configuration. Every error names the key, the place where it was
//! set, and the allowed values.

use super::advice::{Notation, advice};
use super::aliases::{ALIASES, Alias, TranslatedKey, translate};
use super::keys::{KEYS, NodeConfig, key};
use std::collections::BTreeMap;
use std::fmt;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// Prefix of the environment variables.
const PREFIX: &str = "STRANDLINE_";

/// Variables with this prefix that are not keys of a node but belong to the command line.
const NOT_KEYS: &[&str] =
    &["STRANDLINE_BOOTSTRAP", "STRANDLINE_CONFIG", "STRANDLINE_DEV_DEMO_URL", "STRANDLINE_TIMEOUT"];

const SEE_LIST: &str = "`strandline config list` shows every key";

/// Sources of a configuration, from lowest to highest priority.
#[derive(Clone, Debug, Default)]
pub struct Sources<'a> {
    pub file: Option<ConfigFile<'a>>,
    /// The whole environment. Only variables with the prefix `STRANDLINE_` are used.
    pub env: BTreeMap<String, String>,
    /// Keys or aliases (not flags) and values in the order given. The last value of a key wins.
    pub flags: Vec<(String, String)>,
}

/// Content of a TOML file.
#[derive(Clone, Copy, Debug)]
pub struct ConfigFile<'a> {
    /// Name of the file in messages.
    pub name: &'a str,
    pub text: &'a str,
}

/// Source of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    Default,
    File { name: String, line: usize },
    Env(String),
    Flag(String),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Default => f.write_str("default"),
            Origin::File { name, line } => write!(f, "{name}:{line}"),
            Origin::Env(variable) => write!(f, "environment variable {variable}"),
            Origin::Flag(flag) => write!(f, "flag --{flag}"),
        }
    }
}

/// A valid configuration, with the source of each value that is not a default.
#[derive(Clone, Debug)]
pub struct LoadedConfig {
    pub config: NodeConfig,
    origins: BTreeMap<&'static str, Origin>,
}

impl LoadedConfig {
    pub fn origin(&self, key: &str) -> &Origin {
        self.origins.get(key).unwrap_or(&Origin::Default)
    }
}

/// An error in the configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Where the value was set; `Default` if it was not set.
    pub origin: Origin,
    pub message: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.origin {
            Origin::Default => f.write_str(&self.message),
            origin => write!(f, "{origin}: {}", self.message),
        }
    }
}

/// All errors of a configuration; never empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigError(pub Vec<Problem>);

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, problem) in self.0.iter().enumerate() {
            let newline = if i == 0 { "" } else { "\n" };
            write!(f, "{newline}{problem}")?;
        }
        Ok(())
    }
}

impl std::error::Error for ConfigError {}

/// Merges the sources over the defaults and validates the result.
pub fn load(sources: &Sources<'_>) -> Result<LoadedConfig, ConfigError> {
    let mut merge = Merge::default();
    if let Some(file) = sources.file {
        merge.file(file);
    }
    merge.given.clear();
    merge.environment(&sources.env);
    merge.given.clear();
    for (name, value) in &sources.flags {
        merge.set(name, value, Origin::Flag(name.replace('.', "-")));
    }
    // Rules between keys are checked only if every single key is valid, because a refused value could have
    // broken or satisfied them.
    if merge.problems.is_empty()
        && let Err(violations) = merge.config.validate()
    {
        for violation in violations {
            let origin = merge.origins.get(violation.key).cloned().unwrap_or(Origin::Default);
            merge.problems.push(Problem { origin, message: violation.to_string() });
        }
    }
    if merge.problems.is_empty() {
        Ok(LoadedConfig { config: merge.config, origins: merge.origins })
    } else {
        Err(ConfigError(merge.problems))
    }
}

#[derive(Default)]
struct Merge {
    config: NodeConfig,
    origins: BTreeMap<&'static str, Origin>,
    /// The name and the rank with which the current source has set each key.
    given: BTreeMap<&'static str, (String, u8)>,
    problems: Vec<Problem>,
}

impl Merge {
    fn set(&mut self, name: &str, value: &str, origin: Origin) {
        if let Some(set) = self.config.set_for_listener(name, value) {
            return match set {
                Ok(row) => drop(self.origins.insert(row, origin)),
                Err(why) => self.problem(origin, format!("{name}: {why}")),
            };
        }
        let TranslatedKey { key, value, rank } = match translate(name, value) {
            None => return self.unknown(name, value, origin),
            Some(Err(why)) => return self.problem(origin, format!("{name}: {why}")),
            Some(Ok(translated)) => translated,
        };
        let Some(value) = value else { return };
        let mut next = self.config.clone();
        if let Err(why) = key.set(&mut next, &value) {
            let why = if value.trim().is_empty() { "the value is empty".to_owned() } else { why };
            let of = if name == key.name { String::new() } else { format!(" for {}", key.name) };
            return self.problem(origin, format!("{name}: {why}; allowed{of}: {}", key.allowed()));
        }
        // Only flags have an order.
        let differs = next != self.config && !matches!(origin, Origin::Flag(_));
        match self.given.get(key.name) {
            // `log.dir` yields only to `log.dirs`. A container image sets `data.dir`, which must not hide it.
            Some((other, its_rank))
                if differs && (*its_rank == rank || name == "data.dir" || other == "data.dir") =>
            {
                let message =
                    format!("{name} and {other} are the same key, but have different values; remove one");
                self.problem(origin, message);
            }
            Some((_, stronger)) if *stronger < rank => {}
            _ => {
                self.config = next;
                self.origins.insert(key.name, origin);
                self.given.insert(key.name, (name.to_owned(), rank));
            }
        }
    }

    fn problem(&mut self, origin: Origin, message: String) {
        self.problems.push(Problem { origin, message });
    }

    fn unknown(&mut self, name: &str, value: &str, origin: Origin) {
        let notation = if matches!(origin, Origin::Flag(_)) { Notation::Flag } else { Notation::File };
        let advice = advice(name, value, notation).unwrap_or_else(|| SEE_LIST.to_owned());
        self.problem(origin, format!("unknown key `{name}`; {advice}"));
    }

    fn environment(&mut self, env: &BTreeMap<String, String>) {
        let names = || KEYS.iter().map(|key| key.name).chain(ALIASES.iter().map(|alias| alias.name));
        for (variable, value) in env.iter().filter(|(variable, _)| variable.starts_with(PREFIX)) {
            let origin = Origin::Env(variable.clone());
            let value = unquoted(value);
            if let Some(name) = names().find(|name| Notation::Variable.name(name) == *variable) {
                self.set(name, value, origin);
            } else if let Some(name) = super::listeners::key_of_variable(variable) {
                self.set(&name, value, origin);
            } else if !NOT_KEYS.contains(&variable.as_str()) && !set_by_kubernetes(variable) {
                let name = variable[PREFIX.len()..].to_lowercase().replace('_', ".");
                let advice = advice(&name, value, Notation::Variable).unwrap_or_else(|| SEE_LIST.to_owned());
                let stop = if advice.ends_with('?') { "" } else { "." };
                self.problem(
                    origin,
                    format!(
                        "unknown key; {advice}{stop} Variables that begin with {PREFIX} configure the node: \
                         unset this one, or rename it if another program needs it"
                    ),
                );
            }
        }
    }

    fn file(&mut self, file: ConfigFile<'_>) {
        let parsed = DeTable::parse(file.text);
        match &parsed {
            Ok(table) => self.table(file, "", table.get_ref()),
            Err(error) => {
                let line = line_of(file.text, error.span().map_or(0, |span| span.start));
                let origin = Origin::File { name: file.name.to_owned(), line };
                let name = file
                    .text
                    .lines()
                    .nth(line - 1)
                    .and_then(|text| text.split('=').next())
                    .unwrap_or_default()
                    .trim();
                let is_nested =
                    |alias: &Alias| alias.name == name && KEYS.iter().any(|key| is_below(name, key.name));
                let advice = if begins_an_alias(name) && key(name).is_some() || ALIASES.iter().any(is_nested)
                {
                    format!("; TOML needs quotes if one key begins with another: write `\"{name}\"`")
                } else {
                    String::new()
                };
                self.problem(origin, format!("invalid TOML: {}{advice}", error.message()));
            }
        }
        let is_of_kafka =
            file.name.ends_with(".properties") || parsed.is_err() && looks_like_properties(file.text);
        if is_of_kafka && !self.problems.is_empty() {
            self.problem(Origin::Default, import_advice(file.name));
        }
    }

    /// Reads a table. Tables only group keys: `[log] segment.bytes`, `log.segment.bytes` and
    /// `"log.segment.bytes"` are the same key.
    fn table(&mut self, file: ConfigFile<'_>, prefix: &str, table: &DeTable<'_>) {
        // Reports problems in the order of the file.
        let mut entries: Vec<_> = table.iter().collect();
        entries.sort_by_key(|(name, _)| name.span().start);
        for (name, value) in entries {
            let path = match prefix {
                "" => name.get_ref().to_string(),
                _ => format!("{prefix}.{}", name.get_ref()),
            };
            let line = line_of(file.text, name.span().start);
            let origin = Origin::File { name: file.name.to_owned(), line };
            match value.get_ref() {
                DeValue::Table(inner) if key(&path).is_none() || begins_an_alias(&path) => {
                    self.table(file, &path, inner)
                }
                _ => match text_of(value) {
                    Some(text) => self.set(&path, &text, origin),
                    None => self.problem(
                        origin,
                        format!("{path}: a value cannot be a {}", value.get_ref().type_str()),
                    ),
                },
            }
        }
    }
}

/// Whether an alias continues this name, as `max.connections.per.ip` does `max.connections`.
fn begins_an_alias(name: &str) -> bool {
    ALIASES.iter().any(|alias| is_below(alias.name, name))
}

fn is_below(name: &str, table: &str) -> bool {
    name.strip_prefix(table).is_some_and(|rest| rest.starts_with('.'))
}

/// Removes what an environment file leaves around a value: Docker and Compose lists keep quotes, and a CR.
pub fn unquoted(value: &str) -> &str {
    let value = value.trim();
    let inside =
        |quote: char| value.strip_prefix(quote)?.strip_suffix(quote).filter(|text| !text.contains(quote));
    inside('"').or_else(|| inside('\'')).unwrap_or(value)
}

/// Says what to do with a file of Kafka that was given as a node's configuration.
pub fn import_advice(file: &str) -> String {
    format!(
        "a node reads TOML, and {file} looks like a properties file of Kafka; convert it with `strandline config import \
         {file}`"
    )
}

/// Whether a text sets a key without quotes that nearly every broker of Kafka has.
fn looks_like_properties(text: &str) -> bool {
    const USUAL: [&str; 5] = ["log.dirs", "log.dir", "listeners", "zookeeper.connect", "process.roles"];
    let entries = strandline_kafka::properties::entries(text.as_bytes());
    entries.iter().any(|entry| USUAL.contains(&&*entry.key) && !entry.value.starts_with(['"', '\'', '[']))
}

/// Converts a TOML value to the text that a flag or variable would have. Arrays become comma-separated lists,
/// and tables lists of `name=value`.
fn text_of(value: &Spanned<DeValue<'_>>) -> Option<String> {
    match value.get_ref() {
        DeValue::String(text) => Some(text.to_string()),
        DeValue::Integer(number) => {
            let sign_and_digits = i128::from_str_radix(number.as_str(), number.radix()).ok()?;
            Some(sign_and_digits.to_string())
        }
        DeValue::Float(number) => Some(number.as_str().to_owned()),
        DeValue::Boolean(truth) => Some(truth.to_string()),
        DeValue::Datetime(_) => None,
        DeValue::Array(items) => {
            let items: Option<Vec<String>> = items.iter().map(text_of).collect();
            items.map(|items| items.join(","))
        }
        DeValue::Table(entries) => {
            let entries: Option<Vec<String>> = entries
                .iter()
                .map(|(name, v)| text_of(v).map(|v| format!("{}={v}", name.get_ref())))
                .collect();
            entries.map(|entries| entries.join(","))
        }
    }
}

/// Returns the line, counted from 1, of a byte position.
fn line_of(text: &str, at: usize) -> usize {
    1 + text.as_bytes()[..at.min(text.len())].iter().filter(|b| **b == b'\n').count()
}

/// Whether Kubernetes has set this variable. It adds the addresses of every service in a namespace to the
/// environment; a service called `strandline` causes `STRANDLINE_SERVICE_HOST`,
/// `STRANDLINE_PORT_7070_TCP_ADDR` and so on.
fn set_by_kubernetes(variable: &str) -> bool {
    ["_SERVICE_HOST", "_SERVICE_PORT", "_PORT"].iter().any(|end| variable.ends_with(end))
        || variable.contains("_SERVICE_PORT_")
        || (variable.contains("_PORT_") && (variable.contains("_TCP") || variable.contains("_UDP")))
}

/// Returns the candidate most similar to `name`, if it is similar enough to have been meant.
pub fn suggest<S: AsRef<str>>(name: &str, candidates: impl IntoIterator<Item = S>) -> Option<S> {
    let name = name.to_lowercase();
    candidates
        .into_iter()
        .map(|candidate| {
            let score = strsim::jaro_winkler(&name, &candidate.as_ref().to_lowercase());
            let distance = strsim::damerau_levenshtein(&name, &candidate.as_ref().to_lowercase());
            (distance, score, candidate)
        })
        .filter(|(distance, score, _)| *distance <= 2 || *distance * 4 <= name.len() || *score >= 0.93)
        .min_by(|a, b| a.0.cmp(&b.0).then(b.1.total_cmp(&a.1)))
        .map(|(_, _, candidate)| candidate)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use strandline_record::BrokerId;

    fn env(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(k, v)| (k.to_string(), v.to_string())).collect()
    }

    fn flags(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
        pairs.iter().map(|(k, v)| (k.to_string(), v.to_string())).collect()
    }

    fn file(text: &str) -> Option<ConfigFile<'_>> {
        Some(ConfigFile { name: "node.toml", text })
    }

    fn problems(sources: Sources<'_>) -> Vec<String> {
        load(&sources).unwrap_err().0.iter().map(Problem::to_string).collect()
    }

    #[test]
    fn flags_override_variables_which_override_the_file_and_defaults() {
        let text = "node.id = 3\ndata.dir = \"d\"\nnum.partitions = 2\nmin.insync.replicas = 1\nworker.threads = 4\n";
        let loaded = load(&Sources {
            file: file(text),
            env: env(&[("STRANDLINE_NUM_PARTITIONS", "5"), ("STRANDLINE_WORKER_THREADS", "6")]),
            flags: flags(&[("worker.threads", "7"), ("worker.threads", "8")]),
        })
        .unwrap();
        let config = &loaded.config;
        assert_eq!((config.node_id, config.num_partitions), (BrokerId(3), 5));
        assert_eq!((config.min_insync_replicas, config.worker_threads), (1, 8));
        assert_eq!(config.broker_session_timeout, Duration::from_secs(3));
        assert_eq!(
            loaded.origin("num.partitions").to_string(),
            "environment variable STRANDLINE_NUM_PARTITIONS"
        );
        assert_eq!(loaded.origin("min.insync.replicas").to_string(), "node.toml:4");
        assert_eq!(loaded.origin("worker.threads").to_string(), "flag --worker-threads");
        assert_eq!(loaded.origin("fetch.max.bytes"), &Origin::Default);
    }

    #[test]
    fn a_second_data_directory_is_not_ignored() {
        let env = env(&[("STRANDLINE_DATA_DIR", "a"), ("STRANDLINE_LOG_DIR", "b")]);
        let found = problems(Sources { file: file("node.id = 1"), env, ..Sources::default() });
        assert!(found[0].contains("log.dir and data.dir are the same key"), "{found:?}");
    }

    #[test]
    fn tables_dotted_keys_and_quoted_keys_are_equivalent() {
        let text = r#"
            "node.id" = 1
            data.dir = "d"
            [log]
            segment.bytes = 1_048_588
            retention.ms = -1
            [form.cluster]
            1 = "127.0.0.1:7170"
            2 = "b:7170"
        "#;
        let config = load(&Sources { file: file(text), ..Sources::default() }).unwrap().config;
        assert_eq!((config.log_segment_bytes, config.log_retention), (1_048_588, None));
        assert_eq!(config.form_cluster.unwrap().to_string(), "1=127.0.0.1:7170,2=b:7170");
        let text = "node.id = 0x1\ndata.dir = \"d\"\njoin = [\"a:1\", \"b:2\"]";
        let config = load(&Sources { file: file(text), ..Sources::default() }).unwrap().config;
        assert_eq!(config.join.len(), 2);
    }

    #[test]
    fn an_unknown_key_is_reported_with_its_place_and_the_most_similar_key() {
        let text =
            "node.id = 1\ndata.dir = \"d\"\n\nnum.partition = 3\nnum.io.threads = 8\nzzz.qqq.xxx = 1\n";
        assert_eq!(
            problems(Sources {
                file: file(text),
                env: env(&[
                    ("STRANDLINE_WORKER_THREAD", "2"),
                    ("STRANDLINE_BOOTSTRAP", "x:1"),
                    ("HOME", "/")
                ]),
                flags: flags(&[("data.dri", "x")]),
            }),
            [
                "node.toml:4: unknown key `num.partition`; did you mean `num.partitions`?",
                "node.toml:5: unknown key `num.io.threads`; this key of Kafka is not needed: a node has no such thread \
                 pool; worker.threads serve all requests",
                "node.toml:6: unknown key `zzz.qqq.xxx`; `strandline config list` shows every key",
                "environment variable STRANDLINE_WORKER_THREAD: unknown key; did you mean STRANDLINE_WORKER_THREADS? \
                 Variables that begin with STRANDLINE_ configure the node: unset this one, or rename it if another program \
                 needs it",
                "flag --data-dri: unknown key `data.dri`; did you mean `--data-dir`?",
            ]
        );
    }

    #[test]
    fn an_invalid_value_is_reported_with_key_place_and_allowed_values() {
        let text = "node.id = 1\ndata.dir = \"d\"\nlog.flush.mode = \"never\"\nworker.threads = 1.5\n";
        assert_eq!(
            problems(Sources {
                file: file(text),
                env: env(&[("STRANDLINE_NUM_PARTITIONS", "many")]),
                flags: flags(&[("worker.threads", "0")]),
            }),
            [
                "node.toml:3: log.flush.mode: `never` is not a known value; allowed: ack, interval or os",
                "node.toml:4: worker.threads: `1.5` is not a whole number; allowed: a whole number; 1 to 1024",
                "environment variable STRANDLINE_NUM_PARTITIONS: num.partitions: `many` is not a number; \
                 allowed: a whole number; 1 to 10000",
                "flag --worker-threads: worker.threads: 0 is too small; allowed: a whole number; 1 to 1024",
            ]
        );
    }

    #[test]
    fn a_violated_rule_between_keys_is_reported_with_the_source_of_the_value() {
        let text = "node.id = 1\ndata.dir = \"d\"\nbroker.session.timeout.ms = 900\n";
        let found = problems(Sources { file: file(text), ..Sources::default() });
        assert_eq!(found.len(), 1);
        assert!(
            found[0].starts_with("node.toml:3: broker.session.timeout.ms is 900, which is less than 1000"),
            "{found:?}"
        );
    }

    #[test]
    fn invalid_toml_is_reported_with_its_line() {
        let found = problems(Sources { file: file("node.id = 1\ndata.dir = \n"), ..Sources::default() });
        assert!(found[0].starts_with("node.toml:2: invalid TOML"), "{found:?}");
    }

    #[test]
    fn variables_that_kubernetes_sets_for_a_service_are_ignored() {
        let loaded = load(&Sources {
            env: env(&[
                ("STRANDLINE_SERVICE_HOST", "10.0.0.1"),
                ("STRANDLINE_PORT", "tcp://10.0.0.1:7070"),
                ("STRANDLINE_PORT_7070_TCP_ADDR", "10.0.0.1"),
                ("STRANDLINE_NODE_ID", "4"),
                ("STRANDLINE_DATA_DIR", "d"),
            ]),
            ..Sources::default()
        });
        assert_eq!(loaded.unwrap().config.node_id, BrokerId(4));
    }
}
