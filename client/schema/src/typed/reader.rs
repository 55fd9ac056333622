//! A serde `Deserializer` over a [`Value`]. A type that reads the record's JSON with `serde_json` gets the same result
//! here, unless that result is wrong.

use std::slice;
use std::sync::LazyLock;

use serde::de::value::{BorrowedStrDeserializer, SeqDeserializer};
use serde::de::{
    Deserialize, DeserializeSeed, Deserializer, EnumAccess, Error as _, Expected, IntoDeserializer,
    MapAccess, SeqAccess, VariantAccess, Visitor,
};
use serde::forward_to_deserialize_any;
use uuid::Uuid;

use super::attempt::{Attempt, Error, Form, Site, Style, Token};
use super::key::Key;
use super::{Branch, Bytes, Member, NumberKind, Value, is_same_number, names_branch};
use crate::avro::scaled_integer;

/// The name under which `serde_json::value::RawValue` asks for the text of a value.
const RAW_VALUE: &str = "$serde_json::private::RawValue";
/// Most digits of an integer of 128 bits.
const INTEGER_DIGITS_MAX: usize = 39;
/// Most digits that `rust_decimal` always holds.
const SHORT_DECIMAL_DIGITS: usize = 28;

#[derive(Clone, Copy)]
pub(super) struct Reader<'de> {
    value: &'de Value<'de>,
    site: Site,
    attempt: &'de Attempt,
}

impl<'de> Reader<'de> {
    pub(super) fn new(value: &'de Value<'de>, attempt: &'de Attempt) -> Self {
        Reader { value, site: Site::default(), attempt }
    }

    fn field(self, member: &'de Member<'de>) -> Self {
        Reader { value: &member.value, site: self.site.field(&member.name), ..self }
    }

    /// Returns the reader for the value of a union, whichever branch it has.
    fn bare(self) -> Self {
        match self.value {
            Value::Branch(branch) => self.field(&branch.member),
            _ => self,
        }
    }

    fn form(self, visitor: &dyn Expected) -> Form {
        self.attempt.learned(self.site).unwrap_or_else(|| Form::of(visitor))
    }

    fn offer_text<V: Visitor<'de>>(self, text: &'de str, visitor: V) -> Result<V::Value, Error> {
        self.attempt.offer(Token::of_text(text.as_bytes()), self.site);
        visitor.visit_borrowed_str(text)
    }

    /// Whether a value that is text in JSON is wanted in its other form.
    fn wants_native(self) -> bool {
        match self.attempt.learned(self.site) {
            Some(form) => matches!(form, Form::Integer | Form::Native),
            None => self.attempt.has(Style::NATIVE),
        }
    }

    /// Whether the value is spelled with a point, and stands for exactly one integer.
    fn is_whole_float(self) -> bool {
        let Value::Number(text, _) = self.value else { return false };
        text.contains('.') && text.parse::<f64>().is_ok_and(|number| number.fract() == 0.0)
    }

    fn any_number<V: Visitor<'de>>(
        self,
        text: &'de str,
        kind: NumberKind,
        visitor: V,
    ) -> Result<V::Value, Error> {
        if kind == NumberKind::Plain && !text.contains(['.', 'e', 'E']) {
            return visit_number(text, visitor);
        }
        let is_learned = self.attempt.learned(self.site).is_some();
        match (self.form(&visitor), kind) {
            (Form::Decimal, _) => self.offer_text(without_excess_zeros(text), visitor),
            (Form::Integer, _) if is_learned => visit_integer(text, visitor),
            (Form::Native, _) => visit_number(text, visitor),
            (Form::Text, NumberKind::Decimal | NumberKind::Quotable) if is_learned => {
                visitor.visit_borrowed_str(text)
            }
            (Form::Buffered, NumberKind::Decimal) if self.attempt.probes() => {
                self.attempt.offer(Token::of_text(text.as_bytes()), self.site);
                visitor.visit_borrowed_bytes(text.as_bytes())
            }
            (Form::Buffered, NumberKind::Decimal) if !self.attempt.has(Style::OTHER_NUMBERS) => {
                self.offer_text(text, visitor)
            }
            (Form::Buffered, NumberKind::Quotable) if self.attempt.has(Style::OTHER_NUMBERS) => {
                self.offer_text(text, visitor)
            }
            (Form::Buffered, _) if self.is_whole_float() && self.attempt.has(Style::INTEGERS) => {
                visit_integer(text, visitor)
            }
            (Form::Text | Form::Unknown, NumberKind::Decimal) if !survives_as_number(text) => {
                self.offer_text(text, visitor)
            }
            _ => {
                let integer = text.parse().ok().or_else(|| text.parse().ok().map(i64::cast_unsigned));
                let token = integer.or_else(|| text.parse().ok().map(f64::to_bits));
                self.attempt.offer(Token(token.unwrap_or_default()), self.site);
                visit_number(text, visitor)
            }
        }
    }

    fn any_bytes<V: Visitor<'de>>(self, bytes: &'de Bytes<'de>, visitor: V) -> Result<V::Value, Error> {
        let form = self.form(&visitor);
        if form == Form::Buffered && self.attempt.probes() {
            // Strings and byte buffers accept each other, and both reject a number.
            let probe = Token::of_bytes_probe(bytes);
            self.attempt.offer(probe, self.site);
            return visitor.visit_u64(probe.0);
        }
        if self.wants_native() {
            return visit_all(bytes.bytes.iter().copied(), visitor);
        }
        match Uuid::from_slice(&bytes.bytes) {
            Ok(uuid) if form == Form::Uuid => visitor.visit_string(uuid.to_string()),
            _ => self.offer_text(bytes.base64(), visitor),
        }
    }

    /// Whether the value of a union is offered as an object whose only member has the name of the branch.
    fn shows_tag(self, branch: &Branch) -> bool {
        if branch.is_tagged {
            return !self.attempt.has(Style::BARE);
        }
        branch.other.is_some() && self.attempt.has(Style::TAGGED)
    }

    /// Returns the name of a member: its name in JSON if the type knows only that, and otherwise the schema's.
    fn name_of(self, member: &'de Member<'de>, known: Option<&[&str]>) -> &'de str {
        let Some(json_name) = member.json_name.as_deref() else { return &member.name };
        let uses_json_name = match known {
            Some(known) => known.contains(&json_name) && !known.contains(&&*member.name),
            None => self.attempt.has(Style::JSON_NAMES),
        };
        if uses_json_name { json_name } else { &member.name }
    }

    fn visit_members<V: Visitor<'de>>(
        self,
        members: &'de [Member<'de>],
        fields: Option<&'static [&'static str]>,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let mut access = Members { parent: self, rest: members.iter(), current: None, fields };
        let read = visitor.visit_map(&mut access)?;
        if access.rest.len() > 0 {
            return Err(Error::invalid_length(members.len(), &"fewer members"));
        }
        Ok(read)
    }

    fn visit_items<V: Visitor<'de>>(self, items: &'de [Value<'de>], visitor: V) -> Result<V::Value, Error> {
        let mut access = Items { parent: self, items, taken: 0 };
        let read = visitor.visit_seq(&mut access)?;
        if access.taken < items.len() {
            return Err(Error::invalid_length(items.len(), &"fewer items"));
        }
        Ok(read)
    }

    fn integer<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.bare().value {
            Value::Number(text, _) => visit_integer(text, visitor),
            Value::Coarse(text, _) => Err(Error::custom(format_args!(
                "the floating-point number {text} may be a rounded integer; read it as an f64, or give the field an \
                 integer type in the schema"
            ))),
            Value::Named { number, .. } => visit_i64(*number, visitor),
            _ => self.bare().deserialize_any(visitor),
        }
    }

    /// Whether the JSON form of this value selects one of these variants.
    fn selects_variant(self, variants: &[&str]) -> bool {
        match self.value {
            Value::Map(members) | Value::Record(members) => {
                matches!(&members[..], [only] if variants.contains(&&*only.name))
            }
            Value::Bytes(_) => false,
            other => other.text().is_some_and(|text| variants.contains(&text)),
        }
    }

    /// Returns the variant that stands for the branch, if the enum mirrors the union.
    fn variant_of(self, branch: &Branch, variants: &[&'static str]) -> Option<&'static str> {
        let name = &*branch.member.name;
        let exact = variants.iter().find(|variant| **variant == name);
        let variant = exact.or_else(|| variants.iter().find(|variant| names_branch(variant, name)))?;
        // The symbol `string` of an enum in `["null", "string"]` is no tag.
        let mirrors =
            branch.other.is_some_and(|other| variants.iter().any(|variant| names_branch(variant, other)));
        let is_tag = mirrors || branch.is_tagged && exact.is_some() || !self.bare().selects_variant(variants);
        is_tag.then_some(variant)
    }
}

/// Offers a number as `serde_json` does, whose features decide how it offers fractions.
fn visit_number<'de, V: Visitor<'de>>(text: &str, visitor: V) -> Result<V::Value, Error> {
    if let Ok(number) = text.parse() {
        return visitor.visit_u64(number);
    }
    if let Ok(number @ ..0) = text.parse::<i64>() {
        return visitor.visit_i64(number);
    }
    let number: serde_json::Number = text.parse().map_err(Error::custom)?;
    match number.as_f64() {
        Some(float) if !keeps_all_digits() => visitor.visit_f64(float),
        _ => number.deserialize_any(visitor).map_err(Error::custom),
    }
}

/// Whether the application has enabled the feature `arbitrary_precision` of `serde_json`.
fn keeps_all_digits() -> bool {
    static KEEPS: LazyLock<bool> = LazyLock::new(|| survives_as_number("0.10000000000000000001"));
    *KEEPS
}

fn visit_i64<'de, V: Visitor<'de>>(number: i64, visitor: V) -> Result<V::Value, Error> {
    match u64::try_from(number) {
        Ok(number) => visitor.visit_u64(number),
        Err(_) => visitor.visit_i64(number),
    }
}

/// Offers a number as an integer if it is one, such as `5.00`.
fn visit_integer<'de, V: Visitor<'de>>(text: &str, visitor: V) -> Result<V::Value, Error> {
    if let Ok(number) = text.parse() {
        return visit_i64(number, visitor);
    }
    let digits = scaled_integer(text, 0, INTEGER_DIGITS_MAX).unwrap_or_default();
    if let Ok(number) = digits.parse() {
        visit_i64(number, visitor)
    } else if let Ok(number) = digits.parse() {
        visitor.visit_u64(number)
    } else if let Ok(number) = digits.parse() {
        visitor.visit_i128(number)
    } else if let Ok(number) = digits.parse() {
        visitor.visit_u128(number)
    } else {
        visit_number(text, visitor)
    }
}

fn visit_all<'de, T: IntoDeserializer<'de, Error>, V: Visitor<'de>>(
    items: impl IntoIterator<Item = T>,
    visitor: V,
) -> Result<V::Value, Error> {
    SeqDeserializer::new(items.into_iter()).deserialize_any(visitor)
}

/// Whether a `serde_json::Number` holds this number exactly.
fn survives_as_number(text: &str) -> bool {
    text.parse::<serde_json::Number>().is_ok_and(|number| is_same_number(text, &number.to_string()))
}

/// Removes the zeros with which a large scale pads a decimal beyond what a decimal type may hold.
fn without_excess_zeros(text: &str) -> &str {
    if text.len() <= SHORT_DECIMAL_DIGITS || !text.contains('.') || text.contains(['e', 'E']) {
        return text;
    }
    let trimmed = text.trim_end_matches('0');
    trimmed.strip_suffix('.').unwrap_or(trimmed)
}

macro_rules! integers {
    ($($method:ident)+) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            self.integer(visitor)
        })+
    };
}

impl<'de> Deserializer<'de> for Reader<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.value {
            Value::Null => visitor.visit_unit(),
            Value::Bool(value) => visitor.visit_bool(*value),
            Value::Text(text) => visitor.visit_borrowed_str(text),
            Value::Coarse(..) if self.attempt.learned(self.site) == Some(Form::Integer) => {
                self.integer(visitor)
            }
            Value::Number(text, kind) | Value::Coarse(text, kind) => self.any_number(text, *kind, visitor),
            Value::Bytes(bytes) => self.any_bytes(bytes, visitor),
            Value::NonFinite(number) if self.wants_native() => visitor.visit_f64(*number),
            Value::Named { number, .. } if self.wants_native() => visit_i64(*number, visitor),
            Value::Duration { seconds, nanos, .. } if self.wants_native() => {
                visit_all([*seconds, i64::from(*nanos)], visitor)
            }
            Value::NonFinite(_) | Value::Named { .. } | Value::Duration { .. } => {
                self.offer_text(self.value.text().unwrap_or_default(), visitor)
            }
            Value::List(items) => self.visit_items(items, visitor),
            Value::Map(members) | Value::Record(members) => self.visit_members(members, None, visitor),
            Value::Branch(branch) if self.shows_tag(branch) => {
                self.visit_members(slice::from_ref(&branch.member), None, visitor)
            }
            Value::Branch(_) => self.bare().deserialize_any(visitor),
        }
    }

    integers!(deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128);
    integers!(deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128);

    fn deserialize_f32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        // By way of an `f64`, it would be rounded twice.
        let (Value::Number(text, _) | Value::Coarse(text, _)) = self.bare().value else {
            return self.deserialize_f64(visitor);
        };
        match text.parse::<f32>() {
            Ok(number) if number.is_finite() => visitor.visit_f64(number.into()),
            _ => Err(Error::custom(format_args!("{text:.60} is out of the range of f32"))),
        }
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.bare().value {
            Value::Number(text, _) | Value::Coarse(text, _) => match text.parse::<f64>() {
                Ok(number) if number.is_finite() => visitor.visit_f64(number),
                _ => Err(Error::custom(format_args!("{text:.60} is out of the range of f64"))),
            },
            Value::NonFinite(number) => visitor.visit_f64(*number),
            _ => self.integer(visitor),
        }
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.bare().deserialize_any(visitor)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.bare().value {
            Value::Number(text, NumberKind::Decimal | NumberKind::Quotable)
            | Value::Coarse(text, NumberKind::Quotable) => visitor.visit_borrowed_str(text),
            _ => self.bare().deserialize_any(visitor),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }

    fn deserialize_char<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let value = self.bare().value;
        if let Value::Bytes(bytes) = value {
            return visitor.visit_borrowed_bytes(&bytes.bytes);
        }
        match value.text() {
            Some(text) => visitor.visit_borrowed_bytes(text.as_bytes()),
            None => self.bare().deserialize_any(visitor),
        }
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_bytes(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.value {
            Value::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        if name != RAW_VALUE {
            return visitor.visit_newtype_struct(self);
        }
        let text = self.value.to_json().compact();
        let mut json = serde_json::Deserializer::from_reader(text.as_bytes());
        json.deserialize_newtype_struct(name, visitor).map_err(Error::custom)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.bare().value {
            Value::Bytes(bytes) => visit_all(bytes.bytes.iter().copied(), visitor),
            Value::Duration { seconds, nanos, .. } => visit_all([*seconds, i64::from(*nanos)], visitor),
            _ => self.bare().deserialize_any(visitor),
        }
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self.value {
            Value::Branch(branch) if branch.is_tagged && fields.contains(&&*branch.member.name) => {
                self.deserialize_any(visitor)
            }
            Value::Branch(_) => self.bare().deserialize_struct(name, fields, visitor),
            Value::Map(members) | Value::Record(members) => {
                self.visit_members(members, Some(fields), visitor)
            }
            Value::Duration { .. } if fields == ["secs", "nanos"] => self.deserialize_seq(visitor),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self.value {
            Value::Branch(branch) => match self.variant_of(branch, variants) {
                Some(variant) => visitor.visit_enum(Variant { name: variant, content: self.bare() }),
                // The enum may have a variant for all other tags.
                None if !self.bare().selects_variant(variants) && self.shows_tag(branch) => {
                    visitor.visit_enum(Variant { name: &branch.member.name, content: self.bare() })
                }
                None => self.bare().deserialize_enum(name, variants, visitor),
            },
            Value::Map(members) | Value::Record(members) if members.len() == 1 => {
                let name = self.name_of(&members[0], Some(variants));
                visitor.visit_enum(Variant { name, content: self.field(&members[0]) })
            }
            other => match other.text() {
                Some(text) => visitor.visit_enum(BorrowedStrDeserializer::new(text)),
                None => self.deserialize_any(visitor),
            },
        }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        // A struct with a flattened field would take the tag for an unknown member.
        let is_struct = matches!(self.value, Value::Branch(branch) if branch.is_tagged)
            && (&visitor as &dyn Expected).to_string().starts_with("struct ");
        if is_struct && !self.attempt.has(Style::TAGGED) {
            self.bare().deserialize_any(visitor)
        } else {
            self.deserialize_any(visitor)
        }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    forward_to_deserialize_any!(unit unit_struct identifier);
}

struct Items<'de> {
    parent: Reader<'de>,
    items: &'de [Value<'de>],
    taken: usize,
}

impl<'de> SeqAccess<'de> for Items<'de> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        let index = self.taken;
        let Some(value) = self.items.get(index) else { return Ok(None) };
        self.taken += 1;
        let read = seed.deserialize(Reader { value, ..self.parent });
        read.map(Some).map_err(|error| error.within(format_args!("[{index}]")))
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.items.len() - self.taken)
    }
}

struct Members<'de> {
    parent: Reader<'de>,
    rest: slice::Iter<'de, Member<'de>>,
    current: Option<&'de Member<'de>>,
    /// The fields of the struct that is read, if it has named them.
    fields: Option<&'static [&'static str]>,
}

impl<'de> MapAccess<'de> for Members<'de> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        self.current = self.rest.next();
        let Some(member) = self.current else { return Ok(None) };
        seed.deserialize(Key(self.parent.name_of(member, self.fields))).map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        let member =
            self.current.take().ok_or_else(|| Error::custom("a value was asked for before its key"))?;
        let reader = match self.parent.value {
            Value::Map(_) => Reader { value: &member.value, ..self.parent },
            _ => self.parent.field(member),
        };
        seed.deserialize(reader).map_err(|error| error.within(format_args!(".{:.60}", member.name)))
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.rest.len())
    }
}

struct Variant<'de> {
    name: &'de str,
    content: Reader<'de>,
}

impl<'de> EnumAccess<'de> for Variant<'de> {
    type Error = Error;
    type Variant = Reader<'de>;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Reader<'de>), Error> {
        Ok((seed.deserialize(Key(self.name))?, self.content))
    }
}

impl<'de> VariantAccess<'de> for Reader<'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        <()>::deserialize(self)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_seq(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_struct("", fields, visitor)
    }
}
