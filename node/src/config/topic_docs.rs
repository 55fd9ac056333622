//! The page of topic keys, written from their table.

use std::fmt::Write;
use strandline_metadata::MetadataVersion;
use strandline_metadata::configs::{ConfigKey, ConfigKind, STORED_CONFIGS, TOPIC_CONFIGS};

/// Content of `ops/docs/reference/topic-configuration.md`. A test compares the file with it; `cargo xtask fix` rewrites the file.
pub fn topic_markdown() -> String {
    let mut page = String::from(
        "# Topic configuration\n\n\
         <!-- Written by `cargo xtask fix` from the table in raft/metadata/src/configs/table.rs. Change it there. -->\n\n\
         Each topic can have its own values:\n\n\
         ```console skip=needs a topic `orders`\n\
         $ strandline topic create orders --config retention.ms=7d --config cleanup.policy=compact,delete\n\
         $ strandline topic alter orders --config retention.ms=30d\n\
         $ strandline topic describe orders\n\
         ```\n\n\
         `topic describe --defaults` shows the value in force and where it comes from: the topic or a default. A\n\
         [default of the cluster](../operate/operating.md#change-the-defaults-of-topics) counts first, then the node's\n\
         [configuration](configuration.md), then the default below. Sizes take a suffix (`KiB`, `MiB`, `GiB`, `TiB`), and\n\
         so do times (`ms`, `s`, `min`, `h`, `d`). Kafka's tools set the same keys with plain numbers.\n",
    );
    for key in TOPIC_CONFIGS {
        write!(page, "\n## `{}`\n\n{}\n\n{}\n", key.name, key.documentation, facts(key))
            .expect("writing to a string");
    }
    page.push_str(
        "\n## Keys without effect\n\n\
         Tools set these keys of Kafka together with others, so they are accepted and stored.\n\n\
         | Key | Type | Default |\n|---|---|---|\n",
    );
    for key in STORED_CONFIGS {
        let default = if key.default.is_empty() { String::new() } else { format!("`{}`", key.default) };
        writeln!(page, "| `{}` | {} | {default} |", key.name, kind(key)).expect("writing to a string");
    }
    page
}

/// Type, default and the node's key in one line.
fn facts(key: &ConfigKey) -> String {
    let mut facts = format!("{} · default `{}`", kind(key), key.default);
    if key.node_default.is_some() {
        write!(facts, ", or [`{}`](configuration.md) of the node", key.broker_key)
            .expect("writing to a string");
    }
    if key.name == "remote.storage.enable" {
        // Earlier versions accept only `false`.
        write!(facts, " · `true` needs metadata version {}", MetadataVersion::V11)
            .expect("writing to a string");
    } else if key.since > MetadataVersion::V1 {
        write!(facts, " · needs metadata version {}", key.since).expect("writing to a string");
    }
    facts
}

fn kind(key: &ConfigKey) -> String {
    match key.kind {
        ConfigKind::Number { min, max: i64::MAX } => format!("number, at least {min}"),
        ConfigKind::Number { min, max } => format!("number, {min} to {max}"),
        ConfigKind::Choice(words) => {
            words.iter().map(|word| format!("`{word}`")).collect::<Vec<_>>().join(", ")
        }
        ConfigKind::DedupKey => "`none`, `key`, `header:NAME`".to_owned(),
        ConfigKind::Ratio => "ratio, 0 to 1".to_owned(),
        ConfigKind::Boolean | ConfigKind::Text => key.kind.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_of_topic_keys_is_up_to_date() {
        let page = include_str!("../../../ops/docs/reference/topic-configuration.md");
        assert!(
            page == topic_markdown(),
            "ops/docs/reference/topic-configuration.md is out of date: run `cargo xtask fix`"
        );
    }
}
