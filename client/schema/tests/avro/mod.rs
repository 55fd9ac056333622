//! Avro schemas and records.

mod compatibility;
mod properties;
mod records;
mod texts;

use strandline_schema::{Import, Schema, SchemaType};

fn parse_with(text: &str, imports: &[&str]) -> Result<Schema, String> {
    let import =
        |(index, text): (usize, &&str)| Import { name: format!("import{index}"), text: (*text).to_owned() };
    let imports: Vec<_> = imports.iter().enumerate().map(import).collect();
    Schema::parse(SchemaType::Avro, text, &imports).map_err(|error| error.to_string())
}

#[track_caller]
fn avro(text: &str) -> Schema {
    parse_with(text, &[]).unwrap()
}

/// Returns the text of a record with the given fields.
fn record(name: &str, fields: &str) -> String {
    format!(r#"{{"type":"record","name":"{name}","fields":[{fields}]}}"#)
}

/// Returns the text of a field without a default.
fn field(name: &str, type_text: &str) -> String {
    format!(r#"{{"name":"{name}","type":{type_text}}}"#)
}

/// Joins the texts for the numbers below `count` with commas.
fn repeated(count: usize, text: impl Fn(usize) -> String) -> String {
    (0..count).map(text).collect::<Vec<_>>().join(",")
}

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{text:?} does not contain {part:?}");
}
