//! The filter of a search, for `POST /v1/topics/{topic}/search` and `strandline consume --filter`.
//!
//! ```text
//! acme "two words" key:user- header.source=web value.total>=12.5 value.lines.sku~^A\d+$
//! ```
//!
//! A record matches if all terms do. A key or value that names a schema or has a chosen decoder is compared as its
//! decoded JSON.
//!
//! Invariant: a record is rejected without parsing only if parsing would reject it too. JSON can write every character
//! as an escape, so the absence of a text from the bytes proves nothing by itself.

mod json;
mod member;
mod syntax;

use crate::decoder::PartDecoders;
use bigdecimal::BigDecimal;
use member::Member;
use memchr::memchr;
use memchr::memmem::Finder;
use regex::bytes::Regex;
use std::borrow::Cow;
use std::cmp::Ordering;
use std::str::FromStr;
use strandline_client::ConsumerRecord;
use strandline_client::schemas::codec::{Codec, CodecError, Part};
use strandline_schema::payload;

/// Longest number that is compared exactly, in characters. Longer ones are compared as 64-bit floats.
const MAX_EXACT_NUMBER: usize = 100;

/// A parsed filter. The default one matches every record.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    terms: Vec<Term>,
}

/// The reason why a text is not a filter.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct InvalidFilter(String);

/// The result of [`Filter::check`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// All terms match.
    Match,
    /// A term does not match.
    NoMatch,
    /// The stored bytes do not match. They could not be decoded, so their content may match.
    Undecoded,
}

#[derive(Clone, Debug)]
struct Term {
    subject: Subject,
    test: Test,
    negated: bool,
}

/// The part of a record that a term looks at.
#[derive(Clone, Debug)]
enum Subject {
    /// Key, value, and the names and values of headers.
    Anywhere,
    Header(String),
    Whole(Part),
    Field(Part, Box<Field>),
}

/// A place in the JSON of a key or value.
#[derive(Clone, Debug)]
struct Field {
    path: Vec<String>,
    /// The last name of the path that cannot be the index of an array.
    member: Option<Member>,
    /// A text that JSON without escapes contains if it matches.
    needle: Option<Finder<'static>>,
}

#[derive(Clone, Debug)]
enum Test {
    Contains(Regex),
    Pattern(Regex),
    Equals(Operand),
    /// Passes if the comparison with the operand has a result that the function accepts.
    Order(Operand, fn(Ordering) -> bool),
}

#[derive(Clone, Debug)]
struct Operand {
    text: String,
    number: Option<f64>,
}

/// The key and the value as terms see them.
struct Contents<'a> {
    key: Option<Cow<'a, [u8]>>,
    value: Option<Cow<'a, [u8]>>,
}

impl FromStr for Filter {
    type Err = InvalidFilter;

    fn from_str(text: &str) -> Result<Filter, InvalidFilter> {
        syntax::terms(text).map(|terms| Filter { terms }).map_err(InvalidFilter)
    }
}

impl Filter {
    /// Whether the filter has no term, and so matches every record.
    pub fn is_empty(&self) -> bool {
        self.terms.is_empty()
    }

    /// Compares a record with the filter. The parts that a term looks at are decoded first: by their chosen decoder, or
    /// else by `codec` if they name a schema.
    ///
    /// # Errors
    /// [`CodecError::Registry`] if the cluster cannot be asked for a schema.
    pub async fn check(
        &self,
        record: &ConsumerRecord,
        codec: &Codec,
        decoders: PartDecoders,
    ) -> Result<Verdict, CodecError> {
        let mut contents = Contents::stored(record);
        let mut mismatch = Verdict::NoMatch;
        for (part, content) in [(Part::Key, &mut contents.key), (Part::Value, &mut contents.value)] {
            let Some(bytes) = content.as_deref() else { continue };
            if !self.terms.iter().any(|term| term.looks_at(part)) {
                continue;
            }
            if let Some(decoder) = decoders.of(part) {
                match decoder.decode(bytes) {
                    Ok(json) => *content = Some(Cow::Owned(json.into_bytes())),
                    Err(_) => mismatch = Verdict::Undecoded,
                }
                continue;
            }
            if !names_schema(record, part, bytes) {
                continue;
            }
            // Boxed, because most records do not need the large state of this call.
            let decoded = Box::pin(codec.decode(part, bytes, &record.headers)).await;
            match decoded {
                Ok(decoded) => *content = Some(Cow::Owned(decoded.json.into_bytes())),
                Err(error @ CodecError::Registry(_)) => return Err(error),
                Err(_) => mismatch = Verdict::Undecoded,
            }
        }
        Ok(if self.matches(record, &contents) { Verdict::Match } else { mismatch })
    }

    fn matches(&self, record: &ConsumerRecord, contents: &Contents<'_>) -> bool {
        self.terms.iter().all(|term| term.finds(record, contents) != term.negated)
    }
}

fn names_schema(record: &ConsumerRecord, part: Part, bytes: &[u8]) -> bool {
    let name = if part == Part::Key { payload::KEY_HEADER } else { payload::VALUE_HEADER };
    // No schema has the id 0, with which small numbers of eight bytes begin.
    matches!(payload::split(bytes), Some((1.., _)))
        || record.headers.iter().any(|header| header.key == name.as_bytes() && header.value.is_some())
}

impl<'a> Contents<'a> {
    fn stored(record: &'a ConsumerRecord) -> Contents<'a> {
        let key = record.key.as_deref();
        let value = record.value.as_deref();
        Contents { key: key.map(Cow::Borrowed), value: value.map(Cow::Borrowed) }
    }

    fn of(&self, part: Part) -> Option<&[u8]> {
        if part == Part::Key { self.key.as_deref() } else { self.value.as_deref() }
    }
}

impl Term {
    fn looks_at(&self, wanted: Part) -> bool {
        match &self.subject {
            Subject::Anywhere => true,
            Subject::Header(_) => false,
            Subject::Whole(part) | Subject::Field(part, _) => *part == wanted,
        }
    }

    fn finds(&self, record: &ConsumerRecord, contents: &Contents<'_>) -> bool {
        let test = &self.test;
        let mut headers = record.headers.iter();
        match &self.subject {
            Subject::Anywhere => {
                test.whole(contents.of(Part::Key))
                    || test.whole(contents.of(Part::Value))
                    || headers.any(|header| test.text(&header.key) || test.whole(header.value.as_deref()))
            }
            Subject::Header(name) => headers.any(|header| {
                header.key.eq_ignore_ascii_case(name.as_bytes()) && test.whole(header.value.as_deref())
            }),
            Subject::Whole(part) => test.whole(contents.of(*part)),
            Subject::Field(part, field) => contents.of(*part).is_some_and(|bytes| field.passes(bytes, test)),
        }
    }
}

impl Field {
    fn passes(&self, bytes: &[u8], test: &Test) -> bool {
        let lacks_text = self.needle.as_ref().is_some_and(|needle| needle.find(bytes).is_none())
            || matches!(test, Test::Contains(text) if !text.is_match(bytes));
        if lacks_text && memchr(b'\\', bytes).is_none() {
            return false;
        }
        let test = |json: &str| test.field(json);
        self.member.as_ref().is_none_or(|member| member.may_pass(bytes, &test))
            && json::any_field(bytes, &self.path, &test)
    }
}

impl Test {
    /// Tests a key, a value or the value of a header. An absent one equals `null`.
    fn whole(&self, bytes: Option<&[u8]>) -> bool {
        let Some(bytes) = bytes else {
            return matches!(self, Test::Equals(operand) if operand.text == "null");
        };
        self.text(bytes) || json::unescaped(bytes).is_some_and(|plain| self.text(&plain))
    }

    /// Tests the JSON of a field.
    fn field(&self, json: &str) -> bool {
        match self {
            Test::Equals(operand) if operand.number.is_some() && !json.starts_with('"') => {
                operand.compare(json.as_bytes()) == Some(Ordering::Equal)
            }
            Test::Order(..) if json.starts_with(['{', 'n', 't', 'f']) => false,
            _ => self.text(json::unescaped(json.as_bytes()).as_deref().unwrap_or(json.as_bytes())),
        }
    }

    fn text(&self, text: &[u8]) -> bool {
        match self {
            Test::Contains(regex) | Test::Pattern(regex) => regex.is_match(text),
            Test::Equals(operand) => operand.text.as_bytes() == text,
            Test::Order(operand, accepts) => operand.compare(text).is_some_and(accepts),
        }
    }
}

impl Operand {
    fn new(text: String) -> Operand {
        Operand { number: number(&text), text }
    }

    /// Compares a text with the operand: by value if the operand is a number, otherwise by bytes.
    fn compare(&self, text: &[u8]) -> Option<Ordering> {
        let Some(own) = self.number else { return Some(text.cmp(self.text.as_bytes())) };
        let text = std::str::from_utf8(text).ok()?;
        let rough = number(text)?.partial_cmp(&own)?;
        // Zero is left out, because its exponent has no bound.
        if rough.is_ne() || own == 0.0 || text.len().max(self.text.len()) > MAX_EXACT_NUMBER {
            return Some(rough);
        }
        // Ids of 64 bits have more digits than a float.
        Some(BigDecimal::from_str(text).ok()?.cmp(&BigDecimal::from_str(&self.text).ok()?))
    }
}

fn number(text: &str) -> Option<f64> {
    text.parse::<f64>().ok().filter(|number| number.is_finite())
}

#[cfg(test)]
mod tests;
