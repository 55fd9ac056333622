//! Spellings that break the meta-schema but have one meaning, and that Confluent's registry accepts. They are corrected
//! in the copy of a document that is compared and compiled. The stored text keeps them.

use std::collections::BTreeSet;

use jsonschema::{Draft, uri};
use serde_json::{Map, Value};

use super::patterns;

type Keywords = Map<String, Value>;

/// Keywords whose value is a subschema or a list of them.
const WITH_SCHEMAS: [&str; 16] = [
    "additionalItems",
    "additionalProperties",
    "allOf",
    "anyOf",
    "contains",
    "contentSchema",
    "else",
    "if",
    "items",
    "not",
    "oneOf",
    "prefixItems",
    "propertyNames",
    "then",
    "unevaluatedItems",
    "unevaluatedProperties",
];
/// Keywords whose value has subschemas by name.
const WITH_NAMED_SCHEMAS: [&str; 6] =
    ["$defs", "definitions", "dependencies", "dependentSchemas", "patternProperties", "properties"];
/// Keywords whose value is data, even if it looks like a schema.
const WITH_DATA: [&str; 4] = ["const", "default", "enum", "examples"];

/// Corrects a document without changing the records that it accepts.
pub(super) fn document(document: &mut Value, draft: Draft) {
    visit(document, draft, &|keywords, draft| {
        keywords.retain(|keyword, value| !is_void(keyword, value, draft));
        for (keyword, value) in keywords.iter_mut() {
            match (keyword.as_str(), value) {
                ("$ref" | "$dynamicRef" | "$id" | "id", Value::String(text)) => *text = address(text),
                ("pattern", Value::String(pattern)) => *pattern = patterns::respelled(pattern),
                ("required" | "enum" | "type", list) => deduplicate(list),
                ("dependencies" | "dependentRequired", Value::Object(lists)) => {
                    lists.values_mut().for_each(deduplicate)
                }
                (known, _)
                    if [&WITH_SCHEMAS[..], &WITH_NAMED_SCHEMAS, &WITH_DATA]
                        .iter()
                        .any(|all| all.contains(&known)) => {}
                (_, other) => escape_references(other),
            }
        }
        if draft >= Draft::Draft201909 {
            remove_fragment_of_id(keywords);
        }
    });
}

/// Removes what keeps only the validator from using a document: patterns of other dialects, and empty lists.
pub(super) fn remove_obstacles(document: &mut Value, draft: Draft) {
    visit(document, draft, &|keywords, _| {
        keywords.retain(|keyword, value| match (keyword.as_str(), value) {
            ("pattern", Value::String(_)) => false,
            ("enum" | "allOf" | "anyOf" | "oneOf" | "items" | "prefixItems", Value::Array(items)) => {
                !items.is_empty()
            }
            ("patternProperties", Value::Object(members)) => {
                members.retain(|pattern, _| jsonschema_regex::is_valid_ecma_regex(pattern));
                true
            }
            ("dependencies", Value::Object(members)) => {
                members.retain(|_, names| !is_empty_list(names));
                true
            }
            _ => true,
        });
    });
}

/// Returns an address with the characters escaped that a URI must not have, as in `#/definitions/Page[Größe]`.
pub(super) fn address(text: &str) -> String {
    if uri::from_str(text).is_ok() {
        return text.to_owned();
    }
    let bytes = text.as_bytes();
    let fragment = text.find('#');
    let mut escaped = String::with_capacity(text.len());
    for (at, &byte) in bytes.iter().enumerate() {
        let is_allowed = match byte {
            b'#' => Some(at) == fragment,
            b'%' => bytes.get(at + 1..at + 3).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit)),
            _ => byte.is_ascii_alphanumeric() || b"-._~:/?@!$&'()*+,;=".contains(&byte),
        };
        if is_allowed {
            escaped.push(byte.into());
        } else {
            escaped += &format!("%{byte:02X}");
        }
    }
    escaped
}

/// Calls `change` for each subschema, outermost first. The parser of JSON limits the depth.
fn visit(value: &mut Value, outer: Draft, change: &dyn Fn(&mut Keywords, Draft)) {
    let draft = Some(outer.detect(value)).filter(|draft| *draft <= Draft::Draft202012).unwrap_or(outer);
    match value {
        Value::Array(schemas) => schemas.iter_mut().for_each(|schema| visit(schema, draft, change)),
        Value::Object(keywords) => {
            change(keywords, draft);
            for (keyword, inner) in keywords {
                match inner {
                    Value::Object(named) if WITH_NAMED_SCHEMAS.contains(&keyword.as_str()) => {
                        named.values_mut().for_each(|schema| visit(schema, draft, change));
                    }
                    _ if WITH_SCHEMAS.contains(&keyword.as_str()) => visit(inner, draft, change),
                    _ => {}
                }
            }
        }
        _ => {}
    }
}

/// Whether the meta-schema refuses this value of a keyword, although it says nothing about records.
fn is_void(keyword: &str, value: &Value, draft: Draft) -> bool {
    match keyword {
        // An object may be a subschema of that name, at which a `$ref` points.
        "title" | "description" | "$comment" => !value.is_string() && !value.is_object(),
        "deprecated" | "readOnly" | "writeOnly" => !value.is_boolean() && !value.is_object(),
        "examples" => draft > Draft::Draft4 && !value.is_array(),
        "required" => draft == Draft::Draft4 && is_empty_list(value),
        _ => false,
    }
}

fn is_empty_list(value: &Value) -> bool {
    value.as_array().is_some_and(Vec::is_empty)
}

fn deduplicate(list: &mut Value) {
    if let Value::Array(items) = list {
        let mut seen = BTreeSet::new();
        items.retain(|item| seen.insert(item.to_string()));
    }
}

/// Escapes each `$ref` below an unknown keyword, such as OpenAPI's `components`.
fn escape_references(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(escape_references),
        Value::Object(members) => {
            for (name, member) in members {
                match member {
                    Value::String(text) if name == "$ref" => *text = address(text),
                    _ if WITH_DATA.contains(&name.as_str()) => {}
                    _ => escape_references(member),
                }
            }
        }
        _ => {}
    }
}

/// Translates an `$id` of the older drafts: a name becomes an `$anchor`, and a pointer only repeats the place.
fn remove_fragment_of_id(keywords: &mut Keywords) {
    let id = keywords.get("$id").and_then(Value::as_str).unwrap_or_default().to_owned();
    let Some((base, fragment)) = id.split_once('#').filter(|(_, fragment)| !fragment.is_empty()) else {
        return;
    };
    keywords.remove("$id");
    let is_name = fragment.starts_with(|first: char| first.is_ascii_alphabetic())
        && fragment.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    if is_name {
        keywords.entry("$anchor").or_insert(fragment.into());
        keywords.extend((!base.is_empty()).then(|| ("$id".to_owned(), base.into())));
    }
}
