//! JSON Schema: texts, references, records, and compatibility.

mod compatibility;
mod limits;
mod texts;

use strandline_schema::{Import, Policy, Schema, SchemaType};

fn try_parse(text: &str, imports: &[(&str, &str)]) -> Result<Schema, String> {
    let imports: Vec<_> = imports
        .iter()
        .map(|(name, text)| Import { name: (*name).to_owned(), text: (*text).to_owned() })
        .collect();
    Schema::parse(SchemaType::Json, text, &imports).map_err(|error| error.to_string())
}

fn parse(text: &str) -> Schema {
    try_parse(text, &[]).unwrap_or_else(|error| panic!("{text}: {error}"))
}

/// Returns why `record` does not match, or an empty text.
fn mismatch(schema: &Schema, record: &str) -> String {
    schema.encode(record, None).err().map(|error| error.to_string()).unwrap_or_default()
}

fn problems(writer: &str, reader: &str) -> Vec<String> {
    parse(reader).problems_reading(&parse(writer), Policy::Strict)
}

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "'{part}' is not in '{text}'");
}
