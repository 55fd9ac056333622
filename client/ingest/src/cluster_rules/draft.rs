//! Rules as people write them: a whole document, some of its keys, or the file of a gateway.

use super::ClusterRules;
use super::document::{FileRules, MAX_DOCUMENT_BYTES, too_large};
use crate::config::{IngestConfig, without_values};
use crate::webhooks::WebhookRule;
use serde_json::{Map, Value, json};

/// Rules that are not a revision yet.
#[derive(Clone, Debug)]
pub struct Draft(Content);

#[derive(Clone, Debug)]
enum Content {
    /// Replaces the current rules.
    Whole(Box<ClusterRules>),
    /// Replaces the parts that a gateway's file can have.
    File(Box<FileRules>),
    /// Replaces some keys.
    Patch {
        keys: Value,
        /// The changes of single webhooks, by name.
        webhooks: Map<String, Value>,
    },
}

impl From<ClusterRules> for Draft {
    fn from(document: ClusterRules) -> Self {
        Draft(Content::Whole(Box::new(document)))
    }
}

impl Draft {
    /// Reads TOML or JSON. With `merge`, keys that the text lacks stay as they are, and `null` removes one; otherwise
    /// they get their defaults. The file of a gateway (`[ingest]`) replaces `rules` and `schemas`, with or without it.
    /// With `merge`, `webhooks` may be a table by name instead of a list. The other webhooks then stay.
    ///
    /// # Errors
    /// What is wrong with the text, with its line.
    pub fn parse(text: &str, merge: bool) -> Result<Draft, String> {
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        // Comments and indentation do not count for the limit of the document.
        if text.len() > 4 * MAX_DOCUMENT_BYTES {
            return Err(too_large(text.len()));
        }
        let is_json = text.trim_start().starts_with('{');
        let mut keys: Map<String, Value> = read(text, is_json)?;
        if keys.is_empty() {
            // More likely a pipe whose first command has failed than the wish to drop every rule.
            return Err("the rules are empty; write [rules] to get the defaults".into());
        }
        if !is_json && keys.contains_key("ingest") {
            if keys.len() > 1 {
                return Err(
                    "the text has the table [ingest] of a gateway's file and other tables; write [rules] \
                            and [[schemas]] instead"
                        .into(),
                );
            }
            let document = ClusterRules::of_file(&IngestConfig::from_toml(text)?);
            return Ok(Draft(Content::File(Box::new(FileRules::of(&document)))));
        }
        if let Some(Value::Object(webhooks)) = keys.get("webhooks").cloned() {
            if !merge {
                return Err("[webhooks.NAME] changes one webhook, and needs --merge; the whole rules have \
                            [[webhooks]] with a name"
                    .into());
            }
            keys.remove("webhooks");
            return Ok(Draft(Content::Patch { keys: Value::Object(keys), webhooks }));
        }
        if !merge {
            return read::<ClusterRules>(text, is_json).map(Draft::from);
        }
        if !is_json {
            // TOML has no null, so the patch is a document too. Its errors have a line only here.
            read::<ClusterRules>(text, is_json)?;
        }
        Ok(Draft(Content::Patch { keys: Value::Object(keys), webhooks: Map::new() }))
    }

    /// Returns the valid document that follows `current`.
    ///
    /// # Errors
    /// The first invalid key, and why it is invalid.
    pub fn apply(&self, current: &ClusterRules) -> Result<ClusterRules, String> {
        let mut document = match &self.0 {
            Content::Whole(document) => (**document).clone(),
            Content::File(file) => {
                ClusterRules { rules: file.rules.clone(), schemas: file.schemas.clone(), ..current.clone() }
            }
            Content::Patch { keys, webhooks } => {
                let mut merged = current.to_json();
                merge(&mut merged, keys);
                let mut document: ClusterRules =
                    serde_json::from_value(merged).map_err(|error| error.to_string())?;
                for (name, patch) in webhooks {
                    merge_webhook(&mut document.webhooks, name, patch)
                        .map_err(|why| format!("webhooks.{name:.64}: {why}"))?;
                }
                document
            }
        };
        // Both spellings reject events without the field, but only "" can be written in TOML.
        let rules = &mut document.rules;
        for default in [&mut rules.default_client, &mut rules.default_metric, &mut rules.default_amount] {
            default.get_or_insert_default();
        }
        document.check().map(|()| document)
    }
}

fn read<T: serde::de::DeserializeOwned>(text: &str, is_json: bool) -> Result<T, String> {
    match is_json {
        true => serde_json::from_str(text).map_err(|error| error.to_string()),
        // The file of a gateway has secrets.
        false if text.contains("ingest") => {
            toml::from_str(text).map_err(|error| without_values(text, &error))
        }
        false => toml::from_str(text).map_err(|error| error.to_string()),
    }
}

/// Adds or changes the webhook with this name, or removes it if the patch is `null`.
fn merge_webhook(webhooks: &mut Vec<WebhookRule>, name: &str, patch: &Value) -> Result<(), String> {
    if patch.is_null() {
        webhooks.retain(|rule| rule.name != name);
        return Ok(());
    }
    if !patch.is_object() {
        return Err("the settings of a webhook belong in a table [webhooks.NAME]".into());
    }
    let position = webhooks.iter().position(|rule| rule.name == name);
    let mut merged = match position {
        Some(at) => json!(webhooks[at]),
        None => json!({ "name": name }),
    };
    merge(&mut merged, patch);
    let rule: WebhookRule = serde_json::from_value(merged).map_err(|error| error.to_string())?;
    if rule.name != name {
        return Err("name differs from the name of the table".into());
    }
    match position {
        Some(at) => webhooks[at] = rule,
        None => webhooks.push(rule),
    }
    Ok(())
}

/// Applies a JSON merge patch (RFC 7396). The parsers limit its depth.
fn merge(target: &mut Value, patch: &Value) {
    let Value::Object(keys) = patch else {
        *target = patch.clone();
        return;
    };
    let mut table = match target.take() {
        Value::Object(table) => table,
        _ => Map::new(),
    };
    for (key, value) in keys {
        match value {
            Value::Null => drop(table.remove(key)),
            _ => merge(table.entry(key).or_insert(Value::Null), value),
        }
    }
    *target = Value::Object(table);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn applied(text: &str, merge: bool, current: &ClusterRules) -> Result<ClusterRules, String> {
        Draft::parse(text, merge)?.apply(current)
    }

    #[test]
    fn a_draft_replaces_the_whole_document_or_its_own_keys() {
        let text =
            "[rules]\ndecimal_comma = true\n[retention]\ndetails = \"9d\"\n[[schemas]]\nsubject = \"s\"";
        let current = applied(text, false, &ClusterRules::default()).unwrap();
        let kept = |text, merge| {
            let new = applied(text, merge, &current).unwrap();
            [new.rules == current.rules, new.schemas == current.schemas, new.retention == current.retention]
        };
        assert_eq!(kept("[rules]", false), [false, false, false]);
        assert_eq!(kept("rules.decimal_comma = false", true), [false, true, true]);
        assert_eq!(kept("rules.max_name_bytes = 256", true), [true, true, true]);
        assert_eq!(kept("schemas = []", true), [true, false, true]);
        assert_eq!(kept(r#"{"retention": null}"#, true), [true, true, false]);
        assert_eq!(
            kept("[ingest]\nattempts = 3\n[ingest.rules]\ndecimal_comma = true", false),
            [true, false, true]
        );
    }

    #[test]
    fn a_table_of_webhooks_is_merged_by_name_and_a_list_replaces_all() {
        let settings = "url = 'https://a.example'\nsecret = 's'\non = ['failed']";
        let table = |name: &str| format!("[webhooks.{name}]\n{settings}");
        let one = applied(&table("b"), true, &ClusterRules::default()).unwrap();
        let two = applied(&table("a"), true, &one).unwrap();
        assert_eq!(two.webhooks.len(), 2);
        assert_eq!(applied(&table("b"), true, &two).unwrap(), two);

        let changed = applied("webhooks.a.secret = 'new'", true, &two).unwrap();
        assert_eq!(changed.webhooks[0], one.webhooks[0]);
        assert_eq!(changed.webhooks[1].secret, "new");

        assert_eq!(applied(r#"{"webhooks": {"a": null}}"#, true, &two).unwrap(), one);
        assert_eq!(applied(&format!("[[webhooks]]\nname = 'b'\n{settings}"), true, &two).unwrap(), one);
        assert!(applied(&table("a"), false, &two).unwrap_err().contains("needs --merge"));
        assert!(applied("webhooks.a.name = 'c'", true, &two).unwrap_err().contains("name differs"));
    }

    #[test]
    fn the_text_of_a_document_is_read_as_the_same_document() {
        for text in [
            "[rules]",
            r#"{"rules": {"default_client": null, "id_fields": []}, "tenants": {"named": {"a.b": {}}}}"#,
            "[[webhooks]]\nname = \"a\"\nurl = \"https://a.example\"\nsecret = \"s\"\non = [\"threshold\"]\n\
             threshold.percent = 0.1",
        ] {
            let document = applied(text, false, &ClusterRules::default()).unwrap();
            assert_eq!(applied(&document.to_text(), false, &ClusterRules::default()), Ok(document));
        }
    }

    #[test]
    fn mistakes_are_named() {
        let large = format!("[rules]\npayload_fields = [\"{}\"]", "x".repeat(MAX_DOCUMENT_BYTES));
        let long = format!("[rules]\npayload_fields = [{}]", "'x',".repeat(1_001));
        for (text, says) in [
            ("", "the rules are empty"),
            ("{}", "the rules are empty"),
            ("[rules]\n\ndecimal = true", "line 3"),
            ("{\"rule\": {}}", "unknown field `rule`"),
            ("[rules]\nclient_fields = []", "client_fields must contain"),
            ("[ingest.rules]\n[tenants]", "other tables"),
            (&large, "the maximum is 262144"),
            (&long, "rules.payload_fields has 1001 entries"),
        ] {
            let error = applied(text, false, &ClusterRules::default()).unwrap_err();
            assert!(error.contains(says), "{error}");
        }
    }
}
