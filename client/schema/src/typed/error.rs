//! The reader's error, and the log of all errors of one read.
//!
//! A flattened `Option` and an untagged enum discard errors. Each error is therefore logged when it is created.

use std::cell::RefCell;
use std::fmt;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use serde::de::{self, Expected, Unexpected};

use super::Value;
use super::plan::{Address, Blank};

thread_local! {
    /// serde creates errors without access to the deserializer.
    static LOG: RefCell<Vec<Rejection>> = const { RefCell::new(Vec::new()) };
}

/// Calls `read`, and returns its result with the errors that it has created, in order.
pub(super) fn logged<T>(read: impl FnOnce() -> T) -> (T, Vec<Rejection>) {
    // A type may decode another record while it is being read.
    let outer = LOG.take();
    let result = read();
    (result, LOG.replace(outer))
}

/// The subject of an error, as serde passes it to the error's constructor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rejection {
    Null,
    Bool(bool),
    Integer(i128),
    /// The bits of a floating-point number.
    Float(u64),
    /// The address of a string or of a member's name.
    Text(usize),
    List,
    Map,
    Blank(Blank),
    MissingField(&'static str),
    DuplicateField(&'static str),
    UnknownField,
    /// The error has only a message. Its hash tells whether two reads have met the same error.
    Unspecified(u64),
}

impl Rejection {
    pub(super) fn of_text(text: &str) -> Rejection {
        Rejection::Text(text.as_ptr().addr())
    }

    fn of(found: Unexpected<'_>) -> Rejection {
        match found {
            Unexpected::Unit => Rejection::Null,
            Unexpected::Bool(value) => Rejection::Bool(value),
            Unexpected::Unsigned(number) => Rejection::Integer(number.into()),
            Unexpected::Signed(number) => Rejection::Integer(number.into()),
            Unexpected::Float(number) => Rejection::Float(number.to_bits()),
            Unexpected::Str(text) => Rejection::of_text(text),
            Unexpected::Seq => Rejection::List,
            Unexpected::Map => Rejection::Map,
            Unexpected::NewtypeStruct => Rejection::Blank(Blank::Newtype),
            Unexpected::Option => Rejection::Blank(Blank::Option),
            _ => Rejection::Unspecified(0),
        }
    }

    /// Whether the error says which value was rejected.
    pub(super) fn is_of_value(self) -> bool {
        !matches!(
            self.kind(),
            Rejection::UnknownField | Rejection::DuplicateField(_) | Rejection::Unspecified(_)
        )
    }

    /// Returns the rejection without the details that identify no value. Missing and unknown fields are one kind.
    pub(super) fn kind(self) -> Rejection {
        match self {
            Rejection::MissingField(_) => Rejection::UnknownField,
            Rejection::Unspecified(_) => Rejection::Unspecified(0),
            other => other,
        }
    }
}

/// Why a value does not fit a type.
#[derive(Debug)]
pub(super) struct Error(Box<Mismatch>);

#[derive(Debug)]
struct Mismatch {
    /// Steps such as `.name` and `[3]`, innermost first.
    path: Vec<String>,
    /// The value to which the path leads, unless that is the whole record.
    origin: Option<Address>,
    cause: String,
}

impl Error {
    fn new(rejection: Rejection, cause: String) -> Error {
        LOG.with_borrow_mut(|log| log.push(rejection));
        Error(Box::new(Mismatch { path: Vec::new(), origin: None, cause }))
    }

    /// Notes that the error arose while `value` was read.
    pub(super) fn within(mut self, value: &Value, step: fmt::Arguments<'_>) -> Error {
        self.0.origin.get_or_insert(Address::of(value));
        self.0.path.push(step.to_string());
        self
    }

    pub(super) fn origin(&self) -> Option<Address> {
        self.0.origin
    }

    pub(super) fn cause(&self) -> &str {
        &self.0.cause
    }
}

impl de::Error for Error {
    fn custom<T: fmt::Display>(cause: T) -> Error {
        let cause = cause.to_string();
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(&cause);
        Error::new(Rejection::Unspecified(hash), cause)
    }

    fn invalid_type(found: Unexpected<'_>, expected: &dyn Expected) -> Error {
        let cause = format!("invalid type: {:.200}, expected {expected}", found.to_string());
        Error::new(Rejection::of(found), cause)
    }

    fn invalid_value(found: Unexpected<'_>, expected: &dyn Expected) -> Error {
        let cause = format!("invalid value: {:.200}, expected {expected}", found.to_string());
        Error::new(Rejection::of(found), cause)
    }

    fn unknown_variant(variant: &str, expected: &'static [&'static str]) -> Error {
        let cause = de::value::Error::unknown_variant(variant, expected);
        Error::new(Rejection::of_text(variant), cause.to_string())
    }

    fn unknown_field(field: &str, expected: &'static [&'static str]) -> Error {
        Error::new(Rejection::UnknownField, de::value::Error::unknown_field(field, expected).to_string())
    }

    fn missing_field(field: &'static str) -> Error {
        Error::new(Rejection::MissingField(field), format!("missing field `{field}`"))
    }

    fn duplicate_field(field: &'static str) -> Error {
        Error::new(Rejection::DuplicateField(field), format!("duplicate field `{field}`"))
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
