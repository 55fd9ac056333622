//! The differences between two documents, key by key.

use super::ClusterRules;
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeSet;
use utoipa::ToSchema;

/// A key whose value differs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[schema(as = IngestRulesDifference)]
pub struct Change {
    /// Path of the key, such as `rules.decimal_comma`. A list is one value.
    pub key: String,
    /// The former value; `null` if the key was not set.
    pub before: Value,
    /// The new value; `null` if the key is no longer set.
    pub after: Value,
}

/// Returns the keys that differ, in the order of their paths.
pub fn changes(before: &ClusterRules, after: &ClusterRules) -> Vec<Change> {
    let mut found = Vec::new();
    compare("", &before.to_json(), &after.to_json(), &mut found);
    found
}

fn compare(path: &str, before: &Value, after: &Value, found: &mut Vec<Change>) {
    let is_table = |value: &Value| value.is_object() || value.is_null();
    let keys = [before, after].into_iter().filter_map(Value::as_object).flat_map(|table| table.keys());
    let keys: BTreeSet<&String> = keys.collect();
    if is_table(before) && is_table(after) && !keys.is_empty() {
        for key in keys {
            let path = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
            compare(&path, &before[key], &after[key], found);
        }
    } else if before != after {
        found.push(Change { key: path.to_owned(), before: before.clone(), after: after.clone() });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_keys_that_differ_are_listed_with_both_values() {
        let before = ClusterRules::default();
        let text = "[rules]\ndecimal_comma = true\nid_fields = []\n[tenants.named.acme]\nusers = [\"ann\"]";
        let after: ClusterRules = toml::from_str(text).unwrap();
        assert_eq!(changes(&after, &after), []);
        assert_eq!(
            json!(changes(&before, &after)),
            json!([
                {"key": "rules.decimal_comma", "before": false, "after": true},
                {"key": "rules.id_fields", "before": null, "after": []},
                {"key": "tenants.named.acme.users", "before": null, "after": ["ann"]},
            ])
        );
    }
}
