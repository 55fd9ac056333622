//! Protobuf schemas.

mod compatibility;
mod limits;
mod names;
mod properties;
mod records;
mod texts;

use strandline_schema::{Import, Schema, SchemaError, SchemaType};

fn try_parse(text: &str, imports: &[(&str, &str)]) -> Result<Schema, SchemaError> {
    let imports: Vec<_> = imports
        .iter()
        .map(|(name, text)| Import { name: name.to_string(), text: text.to_string() })
        .collect();
    Schema::parse(SchemaType::Protobuf, text, &imports)
}

#[track_caller]
fn parse_with(text: &str, imports: &[(&str, &str)]) -> Schema {
    try_parse(text, imports).unwrap_or_else(|error| panic!("{error}\n{text}"))
}

#[track_caller]
fn parse(text: &str) -> Schema {
    parse_with(text, &[])
}

/// Puts the syntax in front of a text that has none.
fn proto3(text: &str) -> String {
    if text.starts_with("syntax") { text.to_owned() } else { format!("syntax = 'proto3'; {text}") }
}

#[track_caller]
fn assert_refused(text: &str, imports: &[(&str, &str)], says: &str) {
    let error = try_parse(text, imports).expect_err(says).to_string();
    assert!(error.contains(says), "{error:?} does not say {says:?}");
}

/// Checks that every text of a schema leads back to it.
#[track_caller]
fn assert_stable(schema: &Schema, imports: &[(&str, &str)]) {
    let canonical = schema.canonical_text();
    let normalized = schema.normalized_text();
    assert_eq!(parse_with(canonical, imports).canonical_text(), canonical);
    let again = parse_with(&normalized, imports);
    assert_eq!((again.canonical_text(), again.normalized_text().as_str()), (&*normalized, &*normalized));
    let from_descriptor = parse_with(&schema.formatted("serialized").unwrap(), imports);
    assert_eq!(from_descriptor.normalized_text(), normalized);
}
