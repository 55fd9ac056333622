//! Names that Confluent's parser accepts and protox does not: those with a hyphen, and parts after a dot that begin
//! with a digit. Kafka Connect makes them of topics and columns, as in `package shop-db.2024.orders`.
//!
//! protox gets the text with placeholders, which are then taken out of its result.

use prost_reflect::prost_types::FileDescriptorProto;
use prost_reflect::{DynamicMessage, ReflectMessage, Value};

use super::limits::string_length;

// Without underscores and capitals, which protox changes when it derives the names of map entries and groups.
const HYPHEN: &str = "0hyphen0";
const BEFORE_DIGIT: &str = "before0digit";

/// Puts placeholders into a text without comments. Returns `None` if it needs none, or has one already.
pub(super) fn escape(text: &str) -> Option<String> {
    if text.contains(HYPHEN) || text.contains(BEFORE_DIGIT) {
        return None;
    }
    let is_of_word = |letter: char| letter.is_ascii_alphanumeric() || "_-.".contains(letter);
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let length = match first {
            '"' | '\'' => string_length(rest.as_bytes())?,
            _ if first != '.' && is_of_word(first) => {
                rest.find(|letter| !is_of_word(letter)).unwrap_or(rest.len())
            }
            _ => first.len_utf8(),
        };
        let (token, after) = rest.split_at(length);
        if first.is_ascii_alphabetic() || first == '_' {
            for part in token.split_inclusive('.') {
                if part.starts_with(|letter: char| letter.is_ascii_digit()) {
                    out += BEFORE_DIGIT;
                }
                out += &part.replace('-', HYPHEN);
            }
        } else {
            out += token;
        }
        rest = after;
    }
    (out.len() > text.len()).then_some(out)
}

/// Takes the placeholders of [`escape`] out of a parsed file.
pub(super) fn restore(mut proto: FileDescriptorProto) -> Result<FileDescriptorProto, String> {
    let source_code_info = proto.source_code_info.take();
    let mut file = proto.transcode_to_dynamic();
    restore_message(&mut file);
    Ok(FileDescriptorProto { source_code_info, ..file.transcode_to().map_err(|error| error.to_string())? })
}

fn restore_message(message: &mut DynamicMessage) {
    message.fields_mut().for_each(|(_, value)| restore_value(value));
}

fn restore_value(value: &mut Value) {
    match value {
        Value::String(text) => *text = text.replace(BEFORE_DIGIT, "").replace(HYPHEN, "-"),
        Value::List(items) => items.iter_mut().for_each(restore_value),
        Value::Message(message) => restore_message(message),
        _ => {}
    }
}
