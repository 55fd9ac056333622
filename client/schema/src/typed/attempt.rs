//! Finds the forms of values for types that do not ask for one.
//!
//! The first attempt offers each value in its JSON form. If the type rejects one, the error identifies that value and
//! says what was expected, and the next attempt offers that at the same place of the schema. An untagged enum hides
//! such errors; the last attempts therefore change the forms of all values at once ([`Style`]).
//!
//! Decimal types accept an `f64` and byte buffers accept base64, each without an error and with a wrong result. So the
//! first attempt offers a *probe* for decimals and bytes in serde's buffer: a value that such types reject. The
//! rejection of a probe is noted when its error is created, so that an untagged enum cannot hide it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt;

use serde::de::{self, DeserializeOwned, Expected, Unexpected};

use super::reader::Reader;
use super::{Bytes, Value};
use crate::DataError;

/// Most attempts that each learn the form of one place.
const LESSONS_MAX: usize = 256;

thread_local! {
    /// The first probe that the running attempt has seen rejected, and the form that was wanted. serde
    /// creates errors without access to the deserializer.
    static REJECTED_PROBE: Cell<Option<(Token, Form)>> = const { Cell::new(None) };
}

/// Notes a rejected probe. Several variants of an enum may reject it, and the most exact of their forms counts.
fn note_rejected_probe(token: Token, form: Form) {
    let (first, earlier) = REJECTED_PROBE.get().unwrap_or((token, form));
    if first == token {
        let mut preferred = [Form::Decimal, Form::Native, Form::Integer].into_iter();
        let best = preferred.find(|preferred| [earlier, form].contains(preferred));
        REJECTED_PROBE.set(Some((token, best.unwrap_or(earlier))));
    }
}

/// A place in the schema, as a hash of the names of the fields that lead to it.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Site(u64);

impl Site {
    /// Returns the place of a field (FNV-1a).
    pub(super) fn field(self, name: &str) -> Site {
        let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        Site(name.bytes().chain([b'.']).fold(self.0, step))
    }
}

/// The form that a visitor wants, judged by its description of what it expects. serde has no other way to ask.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// serde's buffer, behind which any type may be.
    Buffered,
    Decimal,
    Uuid,
    Text,
    Integer,
    /// Anything but text: a floating-point number, bytes or a sequence, whichever the value has.
    Native,
    Unknown,
}

impl Form {
    pub(super) fn of(visitor: &dyn Expected) -> Form {
        let expected = visitor.to_string().to_ascii_lowercase();
        let mentions = |words: &[&str]| words.iter().any(|word| expected.contains(word));
        let width = expected.strip_prefix(['i', 'u']);
        if expected == "any value" {
            Form::Buffered
        } else if mentions(&["decimal"]) {
            Form::Decimal
        } else if mentions(&["uuid"]) {
            Form::Uuid
        } else if matches!(width, Some("8" | "16" | "32" | "64" | "128" | "size"))
            || mentions(&["integer", "unix"])
        {
            Form::Integer
        } else if mentions(&["f32", "f64", "byte", "sequence", "array", "tuple", "struct"]) {
            Form::Native
        } else if mentions(&["string"]) {
            Form::Text
        } else {
            Form::Unknown
        }
    }
}

/// A set of changes to the forms of all values whose form was not asked for.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Style(u8);

impl Style {
    /// Times are integers, bytes are sequences, and so on.
    pub(super) const NATIVE: Style = Style(1);
    /// No union names its branch.
    pub(super) const BARE: Style = Style(2);
    /// Each union with several types names its branch.
    pub(super) const TAGGED: Style = Style(4);
    /// Protobuf's fields have their names in JSON.
    pub(super) const JSON_NAMES: Style = Style(8);
    /// Avro's decimals are numbers, and Protobuf's numbers are strings.
    pub(super) const OTHER_NUMBERS: Style = Style(16);
    /// Errors that an untagged enum has hidden are ignored. They may stem from a variant that does not fit anyway.
    const VISIBLE_ERRORS: Style = Style(32);
    /// Floating-point numbers without a fraction are integers.
    pub(super) const INTEGERS: Style = Style(64);
}

/// Identifies an offered value in an error: the address of a text, or the bits of a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Token(pub u64);

impl Token {
    /// The probes for bytes are numbers from this one on, which records hardly ever have.
    const BYTES_PROBE_MIN: u64 = 0xff << 56;

    pub(super) fn of_bytes_probe(bytes: &Bytes) -> Token {
        Token(Token::BYTES_PROBE_MIN | std::ptr::from_ref(bytes).addr() as u64)
    }

    pub(super) fn of_text(text: &[u8]) -> Token {
        Token(text.as_ptr().addr() as u64)
    }
}

/// The settings of one attempt, and what it has met.
#[derive(Default)]
pub(super) struct Attempt {
    forms: BTreeMap<Site, Form>,
    style: Style,
    is_probing: bool,
    offered: RefCell<Vec<(Token, Site)>>,
    has_probed: Cell<bool>,
    /// The changes of style that would have made a difference.
    met: Cell<u8>,
}

impl Attempt {
    /// Returns the form that an earlier attempt has found for a place.
    pub(super) fn learned(&self, site: Site) -> Option<Form> {
        self.forms.get(&site).copied()
    }

    /// Returns whether this attempt makes the change, and notes that it matters.
    pub(super) fn has(&self, change: Style) -> bool {
        self.met.set(self.met.get() | change.0);
        self.style.0 & change.0 != 0
    }

    pub(super) fn offer(&self, token: Token, site: Site) {
        self.offered.borrow_mut().push((token, site));
    }

    /// Returns whether to offer a probe, after which the result of this attempt is void.
    pub(super) fn probes(&self) -> bool {
        self.has_probed.set(self.is_probing);
        self.is_probing
    }

    fn run<T: DeserializeOwned>(&mut self, value: &Value) -> Result<T, Error> {
        self.offered.get_mut().clear();
        self.has_probed.set(false);
        REJECTED_PROBE.set(None);
        T::deserialize(Reader::new(value, self))
    }

    /// Takes the form of a place from a rejection. Returns whether that is news.
    fn learn(&mut self, rejected: Option<(Token, Form)>) -> bool {
        let Some((token, form)) = rejected.filter(|_| self.forms.len() < LESSONS_MAX) else {
            return false;
        };
        let mut offered = self.offered.get_mut().iter();
        let found = offered.find(|(offered, site)| *offered == token && !self.forms.contains_key(site));
        let Some(&(_, site)) = found else { return false };
        self.forms.insert(site, form);
        true
    }

    /// Reads the value in one style, for as long as errors show better forms.
    fn settle<T: DeserializeOwned>(&mut self, value: &Value, style: Style) -> Result<T, Error> {
        self.style = style;
        self.is_probing = true;
        self.forms.clear();
        loop {
            let result = self.run(value);
            if result.as_ref().is_err_and(|error| self.learn(error.0.rejected)) {
                continue;
            }
            let hidden = REJECTED_PROBE.take().filter(|_| !self.has(Style::VISIBLE_ERRORS));
            if self.learn(hidden) {
                continue;
            }
            if !self.has_probed.get() {
                return result;
            }
            self.is_probing = false;
        }
    }
}

pub(crate) fn deserialize<T: DeserializeOwned>(value: &Value) -> Result<T, DataError> {
    let mut attempt = Attempt::default();
    let error = match attempt.settle(value, Style::default()) {
        Ok(read) => return Ok(read),
        Err(error) => error,
    };
    for style in 1..2 * Style::INTEGERS.0 {
        if style & !attempt.met.get() == 0
            && let Ok(read) = attempt.settle(value, Style(style))
        {
            return Ok(read);
        }
    }
    Err(DataError::Invalid(format!("the value does not fit {}: {error}", std::any::type_name::<T>())))
}

/// Why a value does not fit a type.
#[derive(Debug)]
pub(super) struct Error(Box<Mismatch>);

struct Mismatch {
    /// Steps such as `.name` and `[3]`, innermost first.
    path: Vec<String>,
    cause: String,
    /// The value that the type has rejected, and the form that it wants.
    rejected: Option<(Token, Form)>,
}

impl fmt::Debug for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.cause)
    }
}

impl Error {
    pub(super) fn within(mut self, step: fmt::Arguments<'_>) -> Error {
        self.0.path.push(step.to_string());
        self
    }

    fn rejection(what: &str, found: Unexpected<'_>, expected: &dyn Expected) -> Error {
        let form = Form::of(expected);
        match found {
            Unexpected::Bytes(probe) => note_rejected_probe(Token::of_text(probe), form),
            Unexpected::Unsigned(probe @ Token::BYTES_PROBE_MIN..) => note_rejected_probe(Token(probe), form),
            _ => {}
        }
        let rejected = match found {
            Unexpected::Str(text) if form == Form::Integer => Some((Token::of_text(text.as_bytes()), form)),
            Unexpected::Str(text) => Some((Token::of_text(text.as_bytes()), Form::Native)),
            Unexpected::Bytes(bytes) => Some((Token::of_text(bytes), form)),
            Unexpected::Unsigned(number) => Some((Token(number), form)),
            Unexpected::Signed(number) => Some((Token(number.cast_unsigned()), form)),
            Unexpected::Float(number) => Some((Token(number.to_bits()), form)),
            _ => None,
        };
        let cause = format!("invalid {what}: {:.200}, expected {expected}", found.to_string());
        Error(Box::new(Mismatch { path: Vec::new(), cause, rejected }))
    }
}

impl de::Error for Error {
    fn custom<T: fmt::Display>(cause: T) -> Error {
        Error(Box::new(Mismatch { path: Vec::new(), cause: cause.to_string(), rejected: None }))
    }

    fn invalid_type(found: Unexpected<'_>, expected: &dyn Expected) -> Error {
        Error::rejection("type", found, expected)
    }

    fn invalid_value(found: Unexpected<'_>, expected: &dyn Expected) -> Error {
        Error::rejection("value", found, expected)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("at $")?;
        self.0.path.iter().rev().try_for_each(|step| f.write_str(step))?;
        write!(f, ": {}", self.0.cause)
    }
}

impl std::error::Error for Error {}
