//! Records as Rust types.
//!
//! One value of a schema has several forms in Rust: a timestamp is a `DateTime` or an `i64`, and bytes are a `Vec<u8>`
//! or a `String` in base64. The encoders accept all of them ([`Spelling::Typed`]). The decoders produce a [`Value`],
//! which keeps all of them, and [`reader`] gives a type the form that it asks for.
//!
//! Some types do not ask. For `#[serde(flatten)]` and for enums with `tag` or `untagged`, serde first copies the values
//! into a buffer. [`attempt`] finds their forms by reading the record more than once.

mod attempt;
mod error;
mod exact;
mod excerpt;
mod forms;
mod key;
mod observer;
mod outline;
mod plan;
mod reader;

use std::borrow::Cow;
use std::cell::OnceCell;
use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bigdecimal::BigDecimal;
use uuid::Uuid;

use crate::json::Json;

pub(crate) use attempt::deserialize;

/// Options of [`Schema::encode_typed`](crate::Schema::encode_typed).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TypedOptions {
    /// Whether a time that is more precise than its Avro type loses the further digits, instead of being refused.
    pub truncate_times: bool,
    /// Whether an integer or a decimal that a `float` or a `double` may alter is refused, instead of being rounded.
    pub exact_numbers: bool,
}

/// The origin of the JSON that an encoder is given.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Spelling {
    /// A person or a program wrote it for the schema.
    Plain,
    /// serde wrote it for a Rust type.
    Typed(TypedOptions),
}

impl Spelling {
    pub(crate) fn is_typed(self) -> bool {
        self != Spelling::Plain
    }

    /// Whether [`TypedOptions::exact_numbers`] forbids to store `json` as `stored`.
    pub(crate) fn refuses_rounding(self, json: &Json, stored: impl Float) -> bool {
        if !matches!(self, Spelling::Typed(options) if options.exact_numbers) {
            return false;
        }
        // serde writes a decimal as a string, and a floating-point number with a point or an exponent.
        match json {
            Json::String(text) => stored.into().is_finite() && !is_same_number(text, &format!("{stored:e}")),
            Json::Number(text) => !text.contains(['.', 'e', 'E']) && stored.is_coarse(),
            _ => false,
        }
    }

    /// Returns the bytes that serde writes as an array of numbers, or as the text of a UUID.
    pub(crate) fn bytes(self, json: &Json) -> Option<Vec<u8>> {
        match json {
            _ if !self.is_typed() => None,
            Json::Array(items) => items.iter().map(|item| item.as_number()?.parse().ok()).collect(),
            Json::String(text) if text.len() == uuid::fmt::Hyphenated::LENGTH => {
                Some(Uuid::try_parse(text).ok()?.as_bytes().to_vec())
            }
            _ => None,
        }
    }
}

/// `f32` or `f64`.
pub(crate) trait Float: Into<f64> + fmt::Debug + fmt::LowerExp + Copy {
    const MANTISSA_BITS: u32;

    /// Whether the number is so large that several integers are rounded to it.
    fn is_coarse(self) -> bool {
        self.into().abs() >= (1_u64 << Self::MANTISSA_BITS) as f64
    }
}

impl Float for f32 {
    const MANTISSA_BITS: u32 = f32::MANTISSA_DIGITS;
}

impl Float for f64 {
    const MANTISSA_BITS: u32 = f64::MANTISSA_DIGITS;
}

/// Whether two texts are the same number.
fn is_same_number(a: &str, b: &str) -> bool {
    /// Longer texts would take quadratic time, and no floating-point number needs that many digits.
    const LENGTH_MAX: usize = 2048;
    let parse = |text: &str| {
        let number: BigDecimal = Some(text).filter(|text| text.len() <= LENGTH_MAX)?.parse().ok()?;
        // Comparing the numbers themselves would expand their exponents.
        Some(number.normalized().into_bigint_and_exponent())
    };
    a == b || parse(a).is_some_and(|a| Some(a) == parse(b))
}

/// A decoded record, or a part of one.
pub(crate) enum Value<'a> {
    Null,
    Bool(bool),
    /// A finite number as JSON spells it.
    Number(String, NumberKind),
    /// A [coarse](Float::is_coarse) number. An integer type must not read it: the writer may have had another integer.
    Coarse(String, NumberKind),
    /// NaN or an infinity.
    NonFinite(f64),
    Text(Cow<'a, str>),
    /// A date, a time, or a symbol of a Protobuf enum.
    Named {
        text: String,
        number: i64,
    },
    Bytes(Bytes<'a>),
    /// Protobuf's `Duration`. `nanos` is not negative, as in Rust.
    Duration {
        text: String,
        seconds: i64,
        nanos: i32,
    },
    List(Vec<Value<'a>>),
    Map(Vec<Member<'a>>),
    Record(Vec<Member<'a>>),
    /// The value of an Avro union, unless it is null.
    Branch(Box<Branch<'a>>),
    /// Bytes as a list of numbers. Like the following variants, it comes from [`attempt`], and not from a decoder.
    Octets(&'a [u8]),
    /// A text as bytes.
    Utf8(&'a str),
    /// A number that is never offered as text.
    Float(f64),
    Blank(plan::Blank),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum NumberKind {
    /// The encoder accepts it only as a number.
    Plain,
    /// The encoder accepts it as a string, too.
    Quotable,
    /// An Avro decimal, which may have more digits than a floating-point number.
    Decimal,
}

pub(crate) struct Bytes<'a> {
    bytes: Cow<'a, [u8]>,
    base64: OnceCell<String>,
}

impl Bytes<'_> {
    fn base64(&self) -> &str {
        self.base64.get_or_init(|| STANDARD.encode(&self.bytes))
    }
}

pub(crate) struct Member<'a> {
    pub name: Cow<'a, str>,
    /// The name of a Protobuf field in JSON, if it is another one.
    pub json_name: Option<String>,
    pub value: Value<'a>,
}

impl<'a> Member<'a> {
    pub(crate) fn new(name: impl Into<Cow<'a, str>>, value: Value<'a>) -> Self {
        Member { name: name.into(), json_name: None, value }
    }
}

pub(crate) struct Branch<'a> {
    /// The name of the branch's type, and the value.
    pub member: Member<'a>,
    /// Whether the JSON form names the branch.
    pub is_tagged: bool,
    /// The name of another branch that is not null, if the union has one.
    pub other: Option<&'a str>,
}

/// Whether a variant of a Rust enum stands for the branch of a union: `Long` for `long`, and `Order` for `shop.Order`.
pub(crate) fn names_branch(variant: &str, branch: &str) -> bool {
    variant == branch || branch.rsplit('.').next().is_some_and(|simple| simple.eq_ignore_ascii_case(variant))
}

impl<'a> Value<'a> {
    pub(crate) fn bytes(bytes: impl Into<Cow<'a, [u8]>>) -> Self {
        Value::Bytes(Bytes { bytes: bytes.into(), base64: OnceCell::new() })
    }

    /// Returns the value of a floating-point number. `spell` returns the text of a finite one.
    pub(crate) fn float<F: Float>(number: F, kind: NumberKind, spell: fn(F) -> String) -> Self {
        let wide: f64 = number.into();
        if !wide.is_finite() {
            Value::NonFinite(wide)
        } else if number.is_coarse() {
            Value::Coarse(spell(number), kind)
        } else {
            Value::Number(spell(number), kind)
        }
    }

    pub(crate) fn from_json(json: Json) -> Self {
        match json {
            Json::Null => Value::Null,
            Json::Bool(value) => Value::Bool(value),
            Json::Number(text) => Value::Number(text, NumberKind::Plain),
            Json::String(text) => Value::Text(text.into()),
            Json::Array(items) => Value::List(items.into_iter().map(Value::from_json).collect()),
            Json::Object(members) => Value::Record(
                members.into_iter().map(|(name, value)| Member::new(name, Value::from_json(value))).collect(),
            ),
        }
    }

    /// Returns the string that stands for this value in JSON, if that is a string.
    fn text(&self) -> Option<&str> {
        match self {
            Value::Text(text) => Some(text),
            Value::Named { text, .. } | Value::Duration { text, .. } => Some(text),
            Value::Bytes(bytes) => Some(bytes.base64()),
            Value::NonFinite(number) if number.is_nan() => Some("NaN"),
            Value::NonFinite(number) => Some(if *number > 0.0 { "Infinity" } else { "-Infinity" }),
            _ => None,
        }
    }

    pub(crate) fn is_text(&self) -> bool {
        matches!(self, Value::Bytes(_)) || self.text().is_some()
    }

    /// Returns what [`Schema::decode`](crate::Schema::decode) returns for the same bytes.
    fn to_json(&self) -> Json {
        let member = |member: &Member| (member.name.to_string(), member.value.to_json());
        match self {
            Value::Null => Json::Null,
            Value::Bool(value) => Json::Bool(*value),
            Value::Number(text, _) | Value::Coarse(text, _) => Json::Number(text.clone()),
            Value::List(items) => Json::Array(items.iter().map(Value::to_json).collect()),
            Value::Map(members) | Value::Record(members) => {
                Json::Object(members.iter().map(member).collect())
            }
            Value::Branch(branch) if branch.is_tagged => Json::Object(vec![member(&branch.member)]),
            Value::Branch(branch) => branch.member.value.to_json(),
            _ => Json::String(self.text().unwrap_or_default().to_owned()),
        }
    }
}
