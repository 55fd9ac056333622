//! The configuration page and a commented sample file, written from the table of keys.

use super::aliases::{ALIASES, UNLIMITED};
use super::keys::{KEYS, NodeConfig};
use super::row::Key;
use super::units::{BYTE_SUFFIXES, TIME_SUFFIXES};
use std::fmt::Write;

/// Content of `ops/docs/reference/configuration.md`. A test compares the file with it; `cargo xtask fix` rewrites the file.
pub fn markdown() -> String {
    let mut page = String::from(
        "# Configuration\n\n\
         <!-- Written by `cargo xtask fix` from the table in node/src/config/keys.rs. Change it there. -->\n\n\
         A node reads its configuration from a TOML file (`strandline serve --config node.toml`), environment\n\
         variables and flags. Flags override variables, variables override the file, and the file overrides the\n\
         defaults. An unknown key is an error.\n\n\
         | source | example |\n|---|---|\n\
         | file | `broker.session.timeout.ms = 3000`, or `session.timeout.ms = 3000` in the table `[broker]` |\n\
         | environment | `STRANDLINE_BROKER_SESSION_TIMEOUT_MS=3000` |\n\
         | flag | `--broker-session-timeout-ms 3000` |\n\n\
         Sizes take a suffix (`KiB`, `MiB`, `GiB`, `TiB`), and so do times (`ms`, `s`, `min`, `h`, `d`). In the file\n\
         such a value is a string: `journal.file.bytes = \"64MiB\"`. A plain number has the unit of the key's name.\n\
         A repeated flag has its last value. Keys that exist in Kafka have Kafka's name, or\n\
         [accept it](#kafkas-names).\n\n\
         | command | prints |\n|---|---|\n\
         | `strandline config list` | every key with its type, default and meaning |\n\
         | `strandline config check --config node.toml` | the resulting configuration, with the source of each value |\n\
         | `strandline config sample` | a file with every key, defaults commented out |\n\
         | `strandline config import server.properties` | what became of each line of a Kafka broker's file; it writes `node.toml` |\n",
    );
    let mut section = "";
    for key in KEYS {
        if key.section != section {
            section = key.section;
            write!(page, "\n## {section}\n").expect("writing to a string");
        }
        write!(page, "\n### `{}`\n\n{}\n\n{}\n", key.name, key.documentation, facts(key))
            .expect("writing to a string");
    }
    page + &kafka_names()
}

/// The section about aliases.
fn kafka_names() -> String {
    let mut section = String::from(
        "\n## Kafka's names\n\n\
         These names work in the file, as variables and as flags, with the units and notations that they have in Kafka.\n\
         Within one source, `log.retention.ms` counts before `log.retention.minutes`, and that before\n\
         `log.retention.hours`; `log.roll.ms` counts before `log.roll.hours`, and `log.dirs` before `log.dir`. A flag\n\
         overrides a variable and the file whichever name it has.\n\n\
         | Kafka's name | sets |\n|---|---|\n",
    );
    for alias in ALIASES {
        writeln!(section, "| `{}` | `{}` |", alias.name, alias.key().name).expect("writing to a string");
    }
    section.push_str(
        "\nSome keys always have a bound here. Kafka's value for no limit selects a high one:\n\n\
         | key | Kafka's value | stands for |\n|---|---|---|\n",
    );
    for (key, kafka, bound) in UNLIMITED {
        writeln!(section, "| `{key}` | `{kafka}` | `{bound}` |").expect("writing to a string");
    }
    section
}

/// Type and default of a key in one line, with the example if it differs from the default.
fn facts(key: &Key) -> String {
    let default = match key.default() {
        Some(text) => format!("default `{}`", with_unit(key, text)),
        None if key.required => "required".to_owned(),
        None => "no default".to_owned(),
    };
    let mut line = format!("{} ({}) · {default}", key.kind(), key.allowed());
    let mut example = NodeConfig::default();
    if key.set(&mut example, key.example).is_err() || key.default() != Some(key.get(&example)) {
        write!(line, " · example `{}`", key.example).expect("writing to a string");
    }
    line
}

/// Writes a size or a time in the largest unit that divides it.
fn with_unit(key: &Key, value: String) -> String {
    let suffixes = match key.kind() {
        "bytes" => BYTE_SUFFIXES,
        "milliseconds" => TIME_SUFFIXES,
        _ => return value,
    };
    let Ok(number @ 1..) = value.parse::<u64>() else { return value };
    let largest = suffixes.iter().rfind(|(_, factor)| *factor > 1 && number.is_multiple_of(*factor));
    largest.map_or(value, |(suffix, factor)| format!("{}{suffix}", number / factor))
}

/// A TOML file with every key: required ones to fill in, the others commented out with their defaults.
pub fn sample_toml() -> String {
    let mut file = String::from("# Configuration of a Strandline node. Commented lines show the defaults.\n");
    let mut section = "";
    for key in KEYS {
        if key.section != section {
            section = key.section;
            write!(file, "\n# ---- {section} ----\n").expect("writing to a string");
        }
        let comment = if key.required { "" } else { "# " };
        let value = key.default().unwrap_or_else(|| key.example.to_owned());
        let bare = matches!(key.kind(), "integer" | "bytes" | "milliseconds" | "seconds" | "boolean")
            && value.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
            && (value.parse::<i64>().is_ok() || value.parse::<bool>().is_ok());
        let value = if bare { value } else { format!("\"{value}\"") };
        write!(file, "\n# {}\n{comment}{} = {value}\n", key.documentation, key.name)
            .expect("writing to a string");
    }
    file
}

#[cfg(test)]
mod tests {
    use super::super::{ConfigFile, KEYS, NodeConfig, Sources, load};
    use super::*;

    #[test]
    fn no_key_is_a_dotted_prefix_of_another_and_no_name_comes_twice() {
        for a in KEYS {
            for b in KEYS {
                assert!(!b.name.starts_with(&format!("{}.", a.name)), "{} hides {}", a.name, b.name);
            }
            assert_eq!(
                KEYS.iter().filter(|b| b.env() == a.env() || b.flag() == a.flag()).count(),
                1,
                "{}",
                a.name
            );
        }
    }

    #[test]
    fn defaults_and_examples_survive_a_round_trip() {
        for key in KEYS {
            let default = NodeConfig::default();
            let mut config = NodeConfig::default();
            if let Some(text) = key.default() {
                key.set(&mut config, &text).unwrap_or_else(|e| panic!("default of {}: {e}", key.name));
                assert_eq!(config, default, "{}", key.name);
            }
            key.set(&mut config, key.example).unwrap_or_else(|e| panic!("example of {}: {e}", key.name));
            let mut again = NodeConfig::default();
            key.set(&mut again, &key.get(&config)).unwrap();
            assert_eq!(again, config, "{}", key.name);
        }
    }

    #[test]
    fn defaults_are_shown_with_a_unit_and_examples_only_if_they_differ() {
        let of = |name: &str| facts(KEYS.iter().find(|key| key.name == name).unwrap());
        assert!(of("disk.reserved.bytes").ends_with("default `256MiB`"));
        assert!(of("log.retention.ms").ends_with("default `7d` · example `30d`"));
        assert!(of("message.max.bytes").ends_with("default `1048588`"));
        for key in KEYS {
            let Some(text) = key.default() else { continue };
            let mut config = NodeConfig::default();
            key.set(&mut config, &with_unit(key, text)).unwrap_or_else(|e| panic!("{}: {e}", key.name));
            assert_eq!(config, NodeConfig::default(), "{}", key.name);
        }
    }

    #[test]
    fn every_key_has_a_short_first_sentence() {
        for key in KEYS {
            assert!(key.documentation.ends_with(['.', ')']), "{}: {}", key.name, key.documentation);
            assert!(key.documentation.len() > 20, "{}", key.name);
            assert!(!key.documentation.contains("  "), "{}: {}", key.name, key.documentation);
            let first = key.documentation.split_inclusive(". ").next().unwrap_or_default().trim();
            assert!(first.len() <= 80, "{}: {} characters, lists show 80", key.name, first.len());
        }
    }

    #[test]
    fn the_sample_file_is_valid_with_keys_commented_and_uncommented() {
        let sample = sample_toml();
        let load_text = |text: &str| {
            load(&Sources { file: Some(ConfigFile { name: "sample.toml", text }), ..Sources::default() })
        };
        assert_eq!(load_text(&sample).unwrap().config.node_id.get(), 1);
        let is_setting = |line: &str| {
            KEYS.iter().any(|k| line.starts_with(&format!("# {} = ", k.name)))
                // A node does not form a cluster and join one.
                && !line.starts_with("# join = ")
                // The example's addresses are another machine's.
                && !line.starts_with("# advertise.")
        };
        let all: String = sample
            .lines()
            .map(|line| if is_setting(line) { line.trim_start_matches("# ") } else { line })
            .flat_map(|line| [line, "\n"])
            .collect();
        // The examples turn single sign-on on, which needs the authorizer.
        let all = all.replace("\nauthorizer.enable = false", "\nauthorizer.enable = true");
        let loaded = load_text(&all).unwrap();
        assert!(loaded.config.form_cluster.is_some(), "uncommenting had no effect");
    }

    #[test]
    fn the_kubernetes_manifest_uses_existing_flags_and_lets_nodes_find_each_other() {
        let manifest = include_str!("../../../ops/deploy/kubernetes/strandline.yaml");
        let flags = manifest
            .split_whitespace()
            .filter(|word| word.starts_with("--") && !word.trim_matches('-').is_empty());
        for flag in flags {
            assert!(KEYS.iter().any(|key| format!("--{}", key.flag()) == flag), "{flag}");
        }
        for needed in ["podManagementPolicy: Parallel", "publishNotReadyAddresses: true"] {
            assert!(manifest.lines().any(|line| line.trim() == needed), "{needed}");
        }
    }

    #[test]
    fn the_configuration_page_is_up_to_date() {
        let page = include_str!("../../../ops/docs/reference/configuration.md");
        assert!(
            page == markdown(),
            "ops/docs/reference/configuration.md is out of date: run `cargo xtask fix`"
        );
    }
}
