//! Looks into JSON without building a tree, and without changing its numbers. Pure.

use memchr::memchr;
use serde::Deserialize;
use serde::de::{Deserializer as _, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use std::borrow::Cow;

/// Levels of objects and arrays that a path may pass. Each level parses its part of the text again.
pub(super) const MAX_DEPTH: usize = 32;

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Whether `test` accepts the JSON of a field at `path`. An array stands for each of its elements, and a number in the
/// path also selects one. False if the bytes are not JSON.
pub(super) fn any_field(bytes: &[u8], path: &[String], test: &dyn Fn(&str) -> bool) -> bool {
    let text = std::str::from_utf8(without_preamble(bytes));
    text.is_ok_and(|json| Walk { path, test, depth: 0 }.finds(json))
}

fn without_preamble(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix(BYTE_ORDER_MARK).unwrap_or(bytes).trim_ascii()
}

#[derive(Clone, Copy)]
struct Walk<'a> {
    path: &'a [String],
    test: &'a dyn Fn(&str) -> bool,
    depth: usize,
}

/// The name of a member, borrowed unless it has escapes.
#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

impl Walk<'_> {
    fn finds(self, json: &str) -> bool {
        if self.path.is_empty() && !json.starts_with('[') {
            return (self.test)(json);
        }
        let inner = Walk { depth: self.depth + 1, ..self };
        self.depth < MAX_DEPTH
            && json.starts_with(['{', '['])
            && (&mut serde_json::Deserializer::from_str(json)).deserialize_any(inner).unwrap_or(false)
    }

    /// The walk behind the first name of the path.
    fn rest(self) -> Self {
        Walk { path: self.path.get(1..).unwrap_or_default(), ..self }
    }
}

impl<'de> Visitor<'de> for Walk<'_> {
    type Value = bool;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("an object or an array")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<bool, A::Error> {
        let mut found = false;
        while let Some(Name(name)) = members.next_key::<Name<'de>>()? {
            if !found && self.path.first().is_some_and(|wanted| *wanted == name) {
                found = self.rest().finds(members.next_value::<&'de RawValue>()?.get());
            } else {
                members.next_value::<IgnoredAny>()?;
            }
        }
        Ok(found)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<bool, A::Error> {
        let selected = self.path.first().and_then(|name| name.parse::<usize>().ok());
        let mut found = false;
        let mut index = 0;
        while let Some(element) = elements.next_element::<&'de RawValue>()? {
            found = found
                || self.finds(element.get())
                || selected == Some(index) && self.rest().finds(element.get());
            index += 1;
        }
        Ok(found)
    }
}

/// Returns JSON with its escapes replaced, and a single string without its quotes. `None` if that changes nothing, or
/// if the bytes do not begin as JSON does.
pub(super) fn unescaped(bytes: &[u8]) -> Option<Cow<'_, [u8]>> {
    let (mut rest, is_string) = match without_preamble(bytes) {
        [b'"', inner @ .., b'"'] => (inner, true),
        json @ [b'{' | b'[', ..] => (json, false),
        _ => return None,
    };
    if memchr(b'\\', rest).is_none() {
        return is_string.then_some(Cow::Borrowed(rest));
    }
    let mut plain = Vec::with_capacity(rest.len());
    while let Some(at) = memchr(b'\\', rest) {
        plain.extend_from_slice(&rest[..at]);
        let (character, length) = escape(&rest[at..]).unwrap_or(('\\', 1));
        plain.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        rest = &rest[at + length..];
    }
    plain.extend_from_slice(rest);
    Some(Cow::Owned(plain))
}

/// The character of the escape with which `text` begins, and the length of that escape (RFC 8259, section 7).
pub(super) fn escape(text: &[u8]) -> Option<(char, usize)> {
    let character = match *text.get(1)? {
        b'b' => '\u{8}',
        b'f' => '\u{c}',
        b'n' => '\n',
        b'r' => '\r',
        b't' => '\t',
        same @ (b'"' | b'\\' | b'/') => char::from(same),
        _ => {
            let units = text.as_chunks::<6>().0.iter().map_while(|unit| {
                u16::from_str_radix(std::str::from_utf8(unit.strip_prefix(b"\\u")?).ok()?, 16).ok()
            });
            let character = char::decode_utf16(units).next()?.ok()?;
            return Some((character, 6 * character.len_utf16()));
        }
    };
    Some((character, 2))
}
