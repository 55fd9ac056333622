//! The forms of a value besides its JSON form. Each of them is the same value.

use uuid::Uuid;

use super::reader::{INTEGER_DIGITS_MAX, survives_as_number, without_excess_zeros};
use super::{Member, NumberKind, Value};
use crate::avro::scaled_integer;

/// The name under which `serde_json` passes all digits of a number to a decimal type.
const EXACT_NUMBER: &str = "$serde_json::private::Number";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Json,
    /// The stored number of a time or a symbol, the parts of a duration, the octets of bytes, or a number like `5.00`
    /// as an integer.
    Native,
    /// A number as an `f64`, even for a type that describes itself as a decimal.
    Float,
    /// A number as a string if the encoder accepts that, or 16 bytes as a UUID.
    Text,
    /// Any number as a string for a decimal type.
    Digits,
    /// A number as `serde_json` offers it with `arbitrary_precision`.
    ExactNumber,
    /// A list whose only item is the value as text. Only a type that accepts any value accepts it beside the JSON form.
    Listed,
    /// The digits of a number as bytes. A `String` accepts them, and a decimal type does not.
    Utf8,
}

impl Form {
    /// The forms to offer in turn while a type rejects a value.
    pub(super) const OFFERS: [Form; 4] = [Form::Json, Form::Native, Form::Text, Form::Float];

    /// Returns the value in this form, unless it has no such form or this is the JSON form.
    pub(super) fn of<'a>(self, value: &'a Value<'a>) -> Option<Value<'a>> {
        match (self, value) {
            (Form::Native, Value::Named { number, .. }) => Some(integer(number)),
            (Form::Native, Value::NonFinite(number)) => Some(Value::Float(*number)),
            (Form::Native, Value::Bytes(bytes)) => Some(Value::Octets(&bytes.bytes)),
            (Form::Native, Value::Duration { seconds, nanos, .. }) => {
                Some(Value::List(vec![integer(seconds), integer(nanos)]))
            }
            (Form::Native, Value::Number(text, _)) if text.contains(['.', 'e', 'E']) => {
                scaled_integer(text, 0, INTEGER_DIGITS_MAX).map(integer)
            }
            (Form::Text, Value::Bytes(bytes)) => {
                Uuid::from_slice(&bytes.bytes).ok().map(|uuid| Value::Text(uuid.to_string().into()))
            }
            (Form::Listed, Value::Bytes(bytes)) => Some(Value::List(vec![text(bytes.base64())])),
            (_, Value::Number(digits, kind) | Value::Coarse(digits, kind)) => match self {
                Form::Text if *kind != NumberKind::Plain => Some(text(digits)),
                Form::Digits => Some(text(without_excess_zeros(digits))),
                Form::ExactNumber => Some(Value::Record(vec![Member::new(EXACT_NUMBER, text(digits))])),
                Form::Listed => Some(Value::List(vec![text(digits)])),
                Form::Utf8 => Some(Value::Utf8(digits)),
                Form::Float if digits.contains(['.', 'e', 'E']) && survives_as_number(digits) => {
                    digits.parse().ok().map(Value::Float)
                }
                _ => None,
            },
            _ => None,
        }
    }
}

fn integer(number: impl ToString) -> Value<'static> {
    Value::Number(number.to_string(), NumberKind::Plain)
}

fn text(text: &str) -> Value<'_> {
    Value::Text(text.into())
}
