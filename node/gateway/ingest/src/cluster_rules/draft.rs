//! Rules as people write them: a whole document, some of its parts, or the file of a gateway.

use super::ClusterRules;
use crate::config::IngestConfig;
use serde::de::IgnoredAny;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum size of a document as JSON, in bytes.
pub(super) const MAX_DOCUMENT_BYTES: usize = 256 << 10;

/// Rules that are not a revision yet.
#[derive(Clone, Debug)]
pub struct Draft {
    document: ClusterRules,
    /// The top-level keys that replace those of the current rules; `None` for all.
    parts: Option<BTreeSet<String>>,
}

impl From<ClusterRules> for Draft {
    fn from(document: ClusterRules) -> Self {
        Draft { document, parts: None }
    }
}

impl Draft {
    /// Reads TOML or JSON. With `merge`, parts that the text lacks stay as they are; otherwise they get their defaults.
    /// The file of a gateway (`[ingest]`) replaces `rules` and `schemas`, the only parts that it can have.
    ///
    /// # Errors
    /// What is wrong with the text, with its line.
    pub fn parse(text: &str, merge: bool) -> Result<Draft, String> {
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        // Comments and indentation do not count for the limit of the document.
        if text.len() > 4 * MAX_DOCUMENT_BYTES {
            return Err(too_large(text.len()));
        }
        let (document, keys): (ClusterRules, BTreeMap<String, IgnoredAny>) =
            if text.trim_start().starts_with('{') {
                let describe = |error: serde_json::Error| error.to_string();
                (serde_json::from_str(text).map_err(describe)?, serde_json::from_str(text).map_err(describe)?)
            } else {
                let describe = |error: toml::de::Error| error.to_string();
                let keys: BTreeMap<String, IgnoredAny> = toml::from_str(text).map_err(describe)?;
                if keys.contains_key("ingest") {
                    if keys.len() > 1 {
                        return Err("the text has the table [ingest] of a gateway's file and other tables; \
                                write [rules] and [[schemas]] instead"
                            .into());
                    }
                    let document = ClusterRules::of_file(&IngestConfig::from_toml(text)?);
                    return Ok(Draft { document, parts: Some(["rules".into(), "schemas".into()].into()) });
                }
                (toml::from_str(text).map_err(describe)?, keys)
            };
        if keys.is_empty() {
            // More likely a pipe whose first command has failed than the wish to drop every rule.
            return Err("the rules are empty; write [rules] to get the defaults".into());
        }
        Ok(Draft { document, parts: merge.then(|| keys.into_keys().collect()) })
    }

    /// Returns the valid document that follows `current`.
    ///
    /// # Errors
    /// The first invalid key, and why it is invalid.
    pub fn apply(&self, current: &ClusterRules) -> Result<ClusterRules, String> {
        let mut document = self.document.clone();
        if let Some(parts) = &self.parts {
            let (mut merged, mut new) = (current.to_json(), document.to_json());
            for part in parts {
                match new.get_mut(part) {
                    Some(value) => merged[part] = value.take(),
                    None => drop(merged.as_object_mut().and_then(|merged| merged.remove(part))),
                }
            }
            document = serde_json::from_value(merged).map_err(|error| error.to_string())?;
        }
        // Both spellings reject events without the field, but only "" can be written in TOML.
        let rules = &mut document.rules;
        for default in [&mut rules.default_client, &mut rules.default_metric, &mut rules.default_amount] {
            default.get_or_insert_default();
        }
        match document.to_json().to_string().len() {
            bytes if bytes > MAX_DOCUMENT_BYTES => Err(too_large(bytes)),
            _ => document.compile().map(|_| document),
        }
    }
}

fn too_large(bytes: usize) -> String {
    format!(
        "the rules have {bytes} bytes, the maximum is {MAX_DOCUMENT_BYTES}; keep large schemas in the registry"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn applied(text: &str, merge: bool, current: &ClusterRules) -> Result<ClusterRules, String> {
        Draft::parse(text, merge)?.apply(current)
    }

    #[test]
    fn a_draft_replaces_the_whole_document_or_its_own_parts() {
        let text =
            "[rules]\ndecimal_comma = true\n[retention]\ndetails = \"9d\"\n[[schemas]]\nsubject = \"s\"";
        let current = applied(text, false, &ClusterRules::default()).unwrap();
        let kept = |text, merge| {
            let new = applied(text, merge, &current).unwrap();
            [new.rules == current.rules, new.schemas == current.schemas, new.retention == current.retention]
        };
        assert_eq!(kept("[rules]", false), [false, false, false]);
        assert_eq!(kept("[rules]", true), [false, true, true]);
        assert_eq!(kept("schemas = []", true), [true, false, true]);
        assert_eq!(kept(r#"{"retention": {}}"#, true), [true, true, false]);
        assert_eq!(
            kept("[ingest]\nattempts = 3\n[ingest.rules]\ndecimal_comma = true", false),
            [true, false, true]
        );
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
        for (text, says) in [
            ("", "the rules are empty"),
            ("{}", "the rules are empty"),
            ("[rules]\n\ndecimal = true", "line 3"),
            ("{\"rule\": {}}", "unknown field `rule`"),
            ("[rules]\nclient_fields = []", "client_fields must contain"),
            ("[ingest.rules]\n[tenants]", "other tables"),
            (&large, "the maximum is 262144"),
        ] {
            let error = applied(text, false, &ClusterRules::default()).unwrap_err();
            assert!(error.contains(says), "{error}");
        }
    }
}
