//! The fields of a JSON object. Values keep their original text, so numbers keep all their digits.

use super::{Reason, Rejection, excerpt};
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::fmt;
use strandline_input::trimmed;

/// Levels of nested objects that [`Scalar::all_in`] enters.
const MAX_DEPTH: usize = 4;

/// Names and values, sorted by name.
#[derive(Debug, Default)]
pub(super) struct Fields<'a>(Vec<(Cow<'a, str>, &'a RawValue)>);

/// The value of a field.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Value<'a> {
    Null,
    Number(&'a str),
    Text(Cow<'a, str>),
    /// A boolean, array or object, described for an error message.
    Other(&'static str),
}

impl<'a> Fields<'a> {
    /// Parses an event.
    ///
    /// # Errors
    /// If the text is not one JSON object, or has a field twice.
    pub(super) fn parse(text: &'a str) -> Result<Self, Rejection> {
        let what = || {
            Rejection::new(
                Reason::NotAnObject,
                format!("an event must be a JSON object, not {}", excerpt(text)),
            )
        };
        if !text.trim_start().starts_with('{') {
            return Err(what());
        }
        let mut fields: Fields<'a> = serde_json::from_str(text).map_err(|error| {
            Rejection::new(Reason::NotAnObject, format!("the event is not well-formed JSON: {error}"))
        })?;
        fields.0.sort_by(|a, b| a.0.cmp(&b.0));
        match fields.0.windows(2).find(|pair| pair[0].0 == pair[1].0) {
            Some(pair) => Err(Rejection::new(
                Reason::RepeatedField,
                format!("the field {:?} occurs more than once", excerpt(&pair[0].0)),
            )),
            None => Ok(fields),
        }
    }

    /// The original text of a value.
    pub(super) fn text(&self, name: &str) -> Option<&'a str> {
        let at = self.0.binary_search_by(|(n, _)| n.as_ref().cmp(name)).ok()?;
        Some(self.0[at].1.get())
    }

    /// Names and values, sorted by name.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &'a str)> {
        self.0.iter().map(|(name, value)| (&**name, value.get()))
    }

    pub(super) fn value(&self, name: &str) -> Option<Value<'a>> {
        self.text(name).map(Value::of)
    }

    /// Fields whose names differ from `name` at most in letter case, spaces and punctuation, with their
    /// original names.
    pub(super) fn alike(&self, name: &str) -> impl Iterator<Item = (&str, &'a str)> {
        self.iter().filter(move |(field, _)| is_alike(field, name))
    }
}

/// Compares names without letter case, spaces and punctuation: `Created At`, `created_at` and `createdAt` are
/// the same.
pub(super) fn is_alike(one: &str, other: &str) -> bool {
    match (one.as_bytes(), other.as_bytes()) {
        // Most names differ in their first letter.
        ([a, ..], [b, ..])
            if a.is_ascii_alphanumeric() && b.is_ascii_alphanumeric() && !a.eq_ignore_ascii_case(b) =>
        {
            false
        }
        _ => letters(one).eq(letters(other)),
    }
}

/// The letters and digits of a name, in lower case.
pub(super) fn letters(name: &str) -> impl Iterator<Item = char> {
    name.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase)
}

impl<'a> Value<'a> {
    pub(super) fn of(text: &'a str) -> Self {
        match text.as_bytes().first() {
            Some(b'n') => Value::Null,
            Some(b'"') => match serde_json::from_str::<Text<'a>>(text) {
                Ok(Text(text)) => Value::Text(text),
                // The string contains an unpaired surrogate.
                Err(_) => Value::Other("text that is not Unicode"),
            },
            Some(b'{') => Value::Other("an object"),
            Some(b'[') => Value::Other("an array"),
            Some(b't' | b'f') => Value::Other("true or false"),
            _ => Value::Number(text),
        }
    }
}

/// A field with a number or text. `null` counts as empty text.
#[derive(Debug)]
pub(super) struct Scalar {
    pub(super) name: String,
    /// The name after those of the objects around it, as in `order.net`. It is shortened for messages.
    pub(super) path: String,
    pub(super) text: String,
    /// Whether the value is a JSON string.
    pub(super) is_text: bool,
}

impl Scalar {
    /// Returns `None` for a value of any other type.
    pub(super) fn new(name: &str, value: Value<'_>) -> Option<Self> {
        let (text, is_text) = match &value {
            Value::Number(digits) => (*digits, false),
            Value::Text(text) => (trimmed(text), true),
            Value::Null => ("", false),
            Value::Other(_) => return None,
        };
        Some(Scalar { name: name.to_owned(), path: excerpt(name), text: text.to_owned(), is_text })
    }

    /// The fields of an event and of its nested objects.
    pub(super) fn all_in(event: &str) -> Vec<Self> {
        Self::down_to(event, MAX_DEPTH)
    }

    fn down_to(object: &str, depth: usize) -> Vec<Self> {
        let mut all = Vec::new();
        for (name, text) in Fields::parse(object).unwrap_or_default().iter() {
            let nested = match Value::of(text) {
                Value::Other(_) if text.starts_with('{') => Cow::from(text),
                // The rules also read a payload that is written as text.
                Value::Text(text) if text.starts_with('{') => text,
                value => {
                    all.extend(Scalar::new(name, value));
                    continue;
                }
            };
            if depth > 1 {
                for field in Self::down_to(&nested, depth - 1) {
                    all.push(Scalar { path: format!("{}.{}", excerpt(name), field.path), ..field });
                }
            }
        }
        all
    }
}

/// A string that borrows from the input unless it contains escapes.
#[derive(serde::Deserialize)]
#[serde(transparent)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'de> serde::Deserialize<'de> for Fields<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct FieldsVisitor;
        impl<'de> Visitor<'de> for FieldsVisitor {
            type Value = Fields<'de>;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }
            fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<Fields<'de>, M::Error> {
                let mut fields = Vec::new();
                while let Some((Text(name), value)) = map.next_entry()? {
                    fields.push((name, value));
                }
                Ok(Fields(fields))
            }
        }
        deserializer.deserialize_map(FieldsVisitor)
    }
}
