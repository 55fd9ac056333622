//! A JSON tree that keeps the order of members and the spelling of numbers.

mod parse;

use std::cmp::Ordering;
use std::fmt::{self, Write};

pub use parse::{JsonError, MAX_DEPTH, Options};

/// A JSON value. Two values are equal if they have the same compact text.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Json {
    /// `null`.
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// A number, as it was written.
    Number(String),
    /// A string, with its escapes resolved.
    String(String),
    /// An array.
    Array(Vec<Json>),
    /// An object's members in order. The parser returns each name once.
    Object(Vec<(String, Json)>),
}

impl Json {
    /// Parses one value with the default [`Options`].
    ///
    /// # Errors
    ///
    /// If `text` is not exactly one JSON value, or is nested deeper than [`MAX_DEPTH`].
    pub fn parse(text: &str) -> Result<Json, JsonError> {
        Self::parse_with(text, Options::default())
    }

    /// Parses one value.
    ///
    /// # Errors
    ///
    /// If `text` is not exactly one JSON value, or `options` forbid it.
    pub fn parse_with(text: &str, options: Options) -> Result<Json, JsonError> {
        parse::parse(text, options)
    }

    /// Returns the text without white space, with strings escaped as Java's Jackson escapes them.
    pub fn compact(&self) -> String {
        let mut text = String::new();
        self.write(&mut text);
        text
    }

    /// Appends the compact text to `out`.
    pub fn write(&self, out: &mut String) {
        match self {
            Json::Null => out.push_str("null"),
            Json::Bool(value) => out.push_str(if *value { "true" } else { "false" }),
            Json::Number(number) => out.push_str(number),
            Json::String(text) => write_string(text, out),
            Json::Array(items) => {
                out.push('[');
                for (index, item) in items.iter().enumerate() {
                    if index > 0 {
                        out.push(',');
                    }
                    item.write(out);
                }
                out.push(']');
            }
            Json::Object(members) => {
                out.push('{');
                for (index, (name, value)) in members.iter().enumerate() {
                    if index > 0 {
                        out.push(',');
                    }
                    write_string(name, out);
                    out.push(':');
                    value.write(out);
                }
                out.push('}');
            }
        }
    }

    /// Returns a copy in which the members of every object are in [`java_order`].
    pub fn sorted(&self) -> Json {
        match self {
            Json::Array(items) => Json::Array(items.iter().map(Json::sorted).collect()),
            Json::Object(members) => {
                let mut members: Vec<_> =
                    members.iter().map(|(name, value)| (name.clone(), value.sorted())).collect();
                members.sort_by(|a, b| java_order(&a.0, &b.0));
                Json::Object(members)
            }
            scalar => scalar.clone(),
        }
    }

    /// Returns the member `name` of an object. The search is linear.
    pub fn get(&self, name: &str) -> Option<&Json> {
        self.as_object()?.iter().find(|member| member.0 == name).map(|member| &member.1)
    }

    /// Returns the value of a boolean.
    pub fn as_bool(&self) -> Option<bool> {
        if let Json::Bool(value) = self { Some(*value) } else { None }
    }

    /// Returns the spelling of a number.
    pub fn as_number(&self) -> Option<&str> {
        if let Json::Number(number) = self { Some(number) } else { None }
    }

    /// Returns the content of a string.
    pub fn as_str(&self) -> Option<&str> {
        if let Json::String(text) = self { Some(text) } else { None }
    }

    /// Returns the items of an array.
    pub fn as_array(&self) -> Option<&[Json]> {
        if let Json::Array(items) = self { Some(items) } else { None }
    }

    /// Returns the members of an object.
    pub fn as_object(&self) -> Option<&[(String, Json)]> {
        if let Json::Object(members) = self { Some(members) } else { None }
    }
}

impl fmt::Display for Json {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.compact())
    }
}

/// Compares strings by UTF-16 code units, as Java does. Sorted texts and guids depend on this order.
pub fn java_order(a: &str, b: &str) -> Ordering {
    if a.is_ascii() || b.is_ascii() { a.cmp(b) } else { a.encode_utf16().cmp(b.encode_utf16()) }
}

/// Appends `text` to `out` as a JSON string.
pub fn write_string(text: &str, out: &mut String) {
    out.push('"');
    let mut written = 0;
    for (index, byte) in text.bytes().enumerate() {
        if byte >= b' ' && byte != b'"' && byte != b'\\' {
            continue;
        }
        out.push_str(&text[written..index]);
        written = index + 1;
        match byte {
            b'"' => out.push_str("\\\""),
            b'\\' => out.push_str("\\\\"),
            b'\n' => out.push_str("\\n"),
            b'\r' => out.push_str("\\r"),
            b'\t' => out.push_str("\\t"),
            0x08 => out.push_str("\\b"),
            0x0c => out.push_str("\\f"),
            _ => write!(out, "\\u{byte:04X}").expect("a string accepts all text"),
        }
    }
    out.push_str(&text[written..]);
    out.push('"');
}
