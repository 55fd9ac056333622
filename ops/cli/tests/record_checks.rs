//! Compares the gateway's list of topic keys that refuse records with the table of topic keys. The gateway is a client
//! of the cluster, and cannot depend on that table.

use std::collections::BTreeMap;
use strandline_gateway::checks_records;
use strandline_metadata::configs::{ConfigKey, ConfigKind, RecordCheck, STORED_CONFIGS, TOPIC_CONFIGS};

/// Returns a valid value that differs from the key's default.
fn other_value(key: &ConfigKey) -> String {
    let candidates = match key.kind {
        ConfigKind::Number { min, max } => vec![min.to_string(), max.to_string()],
        ConfigKind::Ratio => vec!["0".to_owned(), "1".to_owned()],
        ConfigKind::Boolean => vec!["true".to_owned(), "false".to_owned()],
        ConfigKind::Choice(words) => words.iter().map(ToString::to_string).collect(),
        ConfigKind::DedupKey | ConfigKind::Text => vec!["key".to_owned()],
    };
    candidates.into_iter().find(|value| value != key.default).expect("a key has more than one value")
}

fn is_checked(key: &ConfigKey, value: &str) -> bool {
    checks_records(&BTreeMap::from([(key.name.to_owned(), value.to_owned())]))
}

#[test]
fn the_gateway_keeps_callers_apart_for_the_keys_that_refuse_records() {
    for key in TOPIC_CONFIGS.iter().chain(STORED_CONFIGS) {
        // Known limitation: the callers of a compacted topic share batches, although it refuses records without a key.
        let is_expected = key.refuses.is_some_and(|check| check != RecordCheck::MissingKey);
        let value = other_value(key);
        assert_eq!(
            is_checked(key, &value),
            is_expected,
            "{}={value}: node/gateway/src/private_producers.rs disagrees with `refuses` in TOPIC_CONFIGS",
            key.name
        );
    }
}

#[test]
fn callers_share_batches_if_a_key_has_its_default() {
    for key in TOPIC_CONFIGS.iter().chain(STORED_CONFIGS) {
        assert!(!is_checked(key, key.default), "{}={}", key.name, key.default);
    }
}
