//! The page of topic keys, written from their table.

use std::fmt::Write;
use strandline_metadata::configs::{ConfigKey, ConfigKind, STORED_CONFIGS, TOPIC_CONFIGS};

/// Content of `ops/docs/reference/topic-configuration.md`. A test compares the file with it; `cargo xtask fix` rewrites the file.
pub fn topic_markdown() -> String {
    let mut page = String::from(
        "# Topic configuration\n\n\
         <!-- Written by `cargo xtask fix` from the table in raft/metadata/src/configs/table.rs. Change it there. -->\n\n\
         This page lists the settings of a topic. Set them when you create the topic, or change them later:\n\n\
         ```console skip=needs the topic orders\n\
         $ strandline topic create orders --config retention.ms=7d --config cleanup.policy=compact,delete\n\
         $ strandline topic alter orders --config retention.ms=30d\n\
         $ strandline topic describe orders\n\
         ```\n\n\
         A topic's own value overrides the [cluster's default](../operate/operating.md#change-the-defaults-of-topics),\n\
         which overrides the node's [configuration](configuration.md), which overrides the default on this page.\n\
         `topic describe --defaults` shows the value in effect, and whether it comes from the topic or from a default.\n\n\
         Sizes accept a suffix (`KiB`, `MiB`, `GiB`, `TiB`), and so do times (`ms`, `s`, `min`, `h`, `d`). Kafka's tools\n\
         change the same settings, but with plain numbers.\n\n\
         A number that Kafka accepts is valid here, and reads back as it was set. Some take effect only within narrower limits:\n\
         `max.message.bytes=100MiB` acts as 60 MiB, and `topic describe` shows both numbers. A cluster with a metadata\n\
         version before 15 stores the number in effect instead; set yours again after `cluster upgrade`.\n",
    );
    for key in TOPIC_CONFIGS {
        write!(page, "\n## `{}`\n\n{}\n\n{}\n", key.name, key.documentation, facts(key))
            .expect("writing to a string");
    }
    page.push_str(
        "\n## Settings without effect\n\n\
         Tools send these Kafka settings together with others, so a topic accepts and stores them.\n\n\
         | Setting | Type | Default |\n|---|---|---|\n",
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
    match key.limits {
        Some((min, i64::MAX)) => facts += &format!(" · in effect at least {min}"),
        Some((min, max)) => facts += &format!(" · in effect {min} to {max}"),
        None => {}
    }
    facts
}

fn kind(key: &ConfigKey) -> String {
    match key.kind {
        ConfigKind::Number { min: i64::MIN, max: i64::MAX } => "number".to_owned(),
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
