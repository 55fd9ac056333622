//! Finds the nested object that has the fields of an event.

use super::excerpt;
use super::fields::{Fields, Value};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::value::RawValue;
use std::borrow::Cow;
use strandline_input::trimmed;

/// Binary data of a CloudEvent.
const BASE64_FIELD: &str = "data_base64";
/// Names under which CloudEvents and webhooks have their details.
pub(super) const DATA_FIELDS: [&str; 2] = ["data", BASE64_FIELD];

/// The nested object of an event.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Nested<'a> {
    None,
    Object(Cow<'a, str>),
    /// There is one that cannot be read. The text says why, and follows the name of the field.
    Unread(String),
}

/// Finds the first of these fields that is an object.
pub(super) fn object<'a>(outer: &Fields<'a>, names: &[String]) -> Nested<'a> {
    let found = texts(outer, names).find(|(_, text)| text.starts_with('{'));
    found.map_or(Nested::None, |(_, text)| Nested::Object(text.into()))
}

/// Like [`object`], but also finds an object that is written as text, or is the only one in a list.
pub(super) fn find<'a>(outer: &Fields<'a>, names: &[impl AsRef<str>]) -> Nested<'a> {
    for (name, text) in texts(outer, names) {
        match read(name, text) {
            Nested::None => {}
            Nested::Unread(why) => return Nested::Unread(format!("{name} {why}")),
            found @ Nested::Object(_) => return found,
        }
    }
    Nested::None
}

/// The fields with these names, exact matches first.
fn texts<'f, 'a, N: AsRef<str>>(
    outer: &'f Fields<'a>,
    names: &'f [N],
) -> impl Iterator<Item = (&'f str, &'a str)> + use<'f, 'a, N> {
    let names = names.iter().map(N::as_ref);
    let exact = names.clone().filter_map(move |name| outer.text(name).map(|text| (name, text)));
    exact.chain(names.flat_map(move |name| outer.alike(name)))
}

fn read<'a>(name: &str, text: &'a str) -> Nested<'a> {
    match text.as_bytes().first() {
        Some(b'{') => Nested::Object(text.into()),
        Some(b'[') => {
            let all: Vec<&RawValue> = serde_json::from_str(text).unwrap_or_default();
            let objects: Vec<&str> =
                all.into_iter().map(RawValue::get).filter(|value| value.starts_with('{')).collect();
            match objects[..] {
                [] => Nested::None,
                [one] => Nested::Object(one.into()),
                _ => {
                    Nested::Unread(format!("is a list of {} objects; send an event for each", objects.len()))
                }
            }
        }
        Some(b'"') => match Value::of(text) {
            Value::Text(text) if name == BASE64_FIELD => {
                let bytes = BASE64.decode(trimmed(&text)).unwrap_or_default();
                in_text(&String::from_utf8(bytes).unwrap_or_default())
            }
            Value::Text(text) => in_text(&text),
            _ => Nested::None,
        },
        _ => Nested::None,
    }
}

/// Reads JSON that is written as text.
fn in_text(text: &str) -> Nested<'static> {
    let text = trimmed(text);
    let begins_like_an_object =
        text.strip_prefix('{').is_some_and(|rest| rest.trim_start().starts_with(['"', '}']));
    match serde_json::from_str::<&RawValue>(text) {
        Ok(json) if json.get().starts_with(['{', '[']) => match read("", json.get()) {
            Nested::None => Nested::None,
            Nested::Object(object) => Nested::Object(object.into_owned().into()),
            Nested::Unread(why) => Nested::Unread(why),
        },
        Err(error) if begins_like_an_object => {
            Nested::Unread(format!("= {:?} is not well-formed JSON: {error}", excerpt(text)))
        }
        // Any other text says nothing about the event's fields.
        _ => Nested::None,
    }
}
