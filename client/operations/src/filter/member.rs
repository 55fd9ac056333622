//! Rejects JSON without parsing it, by the values that follow a member's name anywhere in the text. Pure.
//!
//! Parsing a record takes as long as all other work of a search for it, and most records do not match.
//!
//! Invariant: the time is linear in the length of any text. Each look at a value ends at a quote, with which the next
//! occurrence of the name begins.

use super::json::escape;
use memchr::memmem::Finder;
use memchr::{memchr, memchr2};

/// The name of a member of an object.
#[derive(Clone, Debug)]
pub(super) struct Member {
    name: String,
    quoted: Finder<'static>,
}

impl Member {
    pub(super) fn new(name: &str) -> Member {
        Member { name: name.to_owned(), quoted: Finder::new(&format!("\"{name}\"")).into_owned() }
    }

    /// False only if each member of this name, at any depth, is a scalar whose JSON `test` rejects.
    pub(super) fn may_pass(&self, json: &[u8], test: &dyn Fn(&str) -> bool) -> bool {
        let mut rest = json;
        while let Some(at) = self.quoted.find(rest) {
            // The closing quote may begin the next occurrence, as that of `","` does in `"a",",":1`.
            rest = &rest[at + 1 + self.name.len()..];
            let value = rest[1..].trim_ascii_start().strip_prefix(b":").map(<[u8]>::trim_ascii_start);
            if value.is_some_and(|value| plain_scalar(value).is_none_or(test)) {
                return true;
            }
        }
        self.may_be_escaped(json)
    }

    /// Whether an escape in the text stands for a character of the name.
    fn may_be_escaped(&self, mut json: &[u8]) -> bool {
        while let Some(at) = memchr(b'\\', json) {
            let (character, length) = escape(&json[at..]).unwrap_or(('\\', 1));
            if self.name.contains(character) {
                return true;
            }
            json = &json[at + length..];
        }
        false
    }
}

/// The number, literal or string without escapes with which the text begins.
fn plain_scalar(json: &[u8]) -> Option<&str> {
    let length = match json {
        [b'{' | b'[', ..] => return None,
        [b'"', inner @ ..] => memchr2(b'"', b'\\', inner).filter(|end| inner[*end] == b'"')? + 2,
        _ => json.iter().position(|byte| b",}\"".contains(byte) || byte.is_ascii_whitespace())?,
    };
    std::str::from_utf8(&json[..length]).ok()
}
