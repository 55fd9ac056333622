//! A serde `Deserializer` over a [`Value`]. A type that reads the record's JSON with `serde_json` gets the same result
//! here, unless that result is wrong.

use std::any::type_name;
use std::slice;
use std::sync::LazyLock;

use serde::de::value::{BorrowedStrDeserializer, SeqDeserializer};
use serde::de::{
    Deserialize, DeserializeSeed, Deserializer, EnumAccess, Error as _, Expected, IntoDeserializer,
    MapAccess, SeqAccess, VariantAccess, Visitor,
};
use serde::forward_to_deserialize_any;
use uuid::Uuid;

use super::error::Error;
use super::key::Key;
use super::plan::{Address, Blank, Open, Plan, Question};
use super::{Branch, Member, NumberKind, Value, is_same_number, names_branch};
use crate::avro::scaled_integer;

/// The name under which `serde_json::value::RawValue` asks for the text of a value.
const RAW_VALUE: &str = "$serde_json::private::RawValue";
/// Most digits of an integer of 128 bits.
pub(super) const INTEGER_DIGITS_MAX: usize = 39;
/// Integers with fewer digits fit into 64 bits.
const SHORT_INTEGER_DIGITS: usize = 19;
/// Most digits that `rust_decimal` always holds.
const SHORT_DECIMAL_DIGITS: usize = 28;

/// Whether a visitor builds a `serde_json::Value`, which needs no checks. `TypeId` would need a `'static` type.
fn builds_json<'de, V: Visitor<'de>>() -> bool {
    type_name::<V::Value>() == type_name::<serde_json::Value>()
}

/// Whether a visitor describes itself as a decimal. Nothing else tells an application's decimal type from a type that
/// keeps numbers and strings apart, and programs rely on this rule.
fn expects_decimal(visitor: &dyn Expected) -> bool {
    visitor.to_string().to_ascii_lowercase().contains("decimal")
}

#[derive(Clone, Copy)]
pub(super) struct Reader<'de> {
    value: &'de Value<'de>,
    plan: &'de Plan<'de>,
}

impl<'de> Reader<'de> {
    #[inline]
    pub(super) fn new(value: &'de Value<'de>, plan: &'de Plan<'de>) -> Self {
        Reader { value: plan.offered(value), plan }
    }

    fn field(self, member: &'de Member<'de>) -> Self {
        Reader::new(&member.value, self.plan)
    }

    /// Returns the reader for the value of a union, whichever branch it has.
    fn bare(self) -> Self {
        match self.value {
            Value::Branch(branch) => self.field(&branch.member),
            _ => self,
        }
    }

    /// Notes that the type has not asked for the form which it gets.
    fn note_open_form(self, is_json: bool) {
        if !is_json {
            self.plan.note(Open::Form(Address::of(self.value)));
        }
    }

    /// Returns the text of a number for a type that does not ask for a form, if the type is to get text.
    fn number_as_text(
        self,
        text: &'de str,
        kind: NumberKind,
        visitor: &dyn Expected,
        is_json: bool,
    ) -> Option<&'de str> {
        let is_short_integer = text.len() < SHORT_INTEGER_DIGITS && !text.contains(['.', 'e', 'E']);
        if is_short_integer && kind != NumberKind::Decimal {
            return None;
        }
        if is_json {
            return (kind == NumberKind::Decimal && !survives_as_number(text)).then_some(text);
        }
        if expects_decimal(visitor) {
            return Some(without_excess_zeros(text));
        }
        if text.parse::<i64>().is_err() && text.parse::<u64>().is_err() {
            self.note_open_form(is_json);
        }
        None
    }

    /// Returns the name of a member: its name in JSON if the type knows only that, and otherwise the schema's.
    fn name_of(self, member: &'de Member<'de>, known: Option<&[&str]>) -> &'de str {
        let Some(json_name) = member.json_name.as_deref() else { return &member.name };
        let Some(known) = known else {
            self.plan.note(Open::Name(Address::of(&member.value)));
            return self.plan.names(member).map_or(&member.name, |(name, _)| name);
        };
        if known.contains(&json_name) && !known.contains(&&*member.name) { json_name } else { &member.name }
    }

    fn visit_members<V: Visitor<'de>>(
        self,
        members: &'de [Member<'de>],
        fields: Option<&'static [&'static str]>,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let mut access =
            Members { parent: self, rest: members.iter(), current: None, has_preceded: false, fields };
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
pub(super) fn survives_as_number(text: &str) -> bool {
    text.parse::<serde_json::Number>().is_ok_and(|number| is_same_number(text, &number.to_string()))
}

/// Removes the zeros with which a large scale pads a decimal beyond what a decimal type may hold.
pub(super) fn without_excess_zeros(text: &str) -> &str {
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
            Value::Number(text, kind) | Value::Coarse(text, kind) => {
                match self.number_as_text(text, *kind, &visitor, builds_json::<V>()) {
                    Some(text) => visitor.visit_borrowed_str(text),
                    None => visit_number(text, visitor),
                }
            }
            Value::Bytes(bytes) => {
                self.note_open_form(builds_json::<V>());
                visitor.visit_borrowed_str(bytes.base64())
            }
            Value::NonFinite(_) | Value::Named { .. } | Value::Duration { .. } => {
                visitor.visit_borrowed_str(self.value.text().unwrap_or_default())
            }
            Value::List(items) => self.visit_items(items, visitor),
            Value::Map(members) | Value::Record(members) => {
                self.visit_members(members, if builds_json::<V>() { Some(&[]) } else { None }, visitor)
            }
            Value::Branch(branch) if self.plan.shows_tag(self.value, branch) => {
                if matches!(branch.member.value, Value::Record(_)) && branch.is_tagged {
                    self.note_open_form(builds_json::<V>());
                }
                self.visit_members(slice::from_ref(&branch.member), None, visitor)
            }
            Value::Branch(_) => self.bare().deserialize_any(visitor),
            Value::Octets(bytes) => visit_all(bytes.iter().copied(), visitor),
            Value::Utf8(text) => visitor.visit_borrowed_bytes(text.as_bytes()),
            Value::Float(number) => visitor.visit_f64(*number),
            Value::Blank(blank) => blank.visit(visitor),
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
            Value::Bytes(bytes) => match Uuid::from_slice(&bytes.bytes) {
                Ok(uuid) if type_name::<V::Value>() == type_name::<Uuid>() => {
                    visitor.visit_string(uuid.to_string())
                }
                _ => visitor.visit_borrowed_str(bytes.base64()),
            },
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
                None if !self.bare().selects_variant(variants) && self.plan.shows_tag(self.value, branch) => {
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

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    forward_to_deserialize_any!(unit unit_struct map identifier);
}

struct Items<'de> {
    parent: Reader<'de>,
    items: &'de [Value<'de>],
    taken: usize,
}

impl<'de> SeqAccess<'de> for Items<'de> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        if let Some(next) = self.items.get(self.taken) {
            self.taken += self.parent.plan.hidden_from(next);
        }
        let index = self.taken;
        let Some(value) = self.items.get(index) else { return Ok(None) };
        self.taken += 1;
        let read = seed.deserialize(Reader::new(value, self.parent.plan));
        read.map(Some).map_err(|error| error.within(value, format_args!("[{index}]")))
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.items.len() - self.taken)
    }
}

struct Members<'de> {
    parent: Reader<'de>,
    rest: slice::Iter<'de, Member<'de>>,
    /// The member whose key was read last, and the value to offer for it.
    current: Option<(&'de Member<'de>, &'de Value<'de>)>,
    /// Whether a question's additional entry for the next member has been offered.
    has_preceded: bool,
    /// The fields of the struct that is read, if it has named them.
    fields: Option<&'static [&'static str]>,
}

impl<'de> Members<'de> {
    /// Moves to the next entry, and returns its key.
    fn advance(&mut self) -> Option<&'de str> {
        let rest = self.rest.as_slice();
        self.rest = rest[self.parent.plan.hidden_from(&rest.first()?.value)..].iter();
        if let Some(question) = &self.parent.plan.question
            && let Some(name) = self.advance_for(question)
        {
            return Some(name);
        }
        let member = self.rest.next()?;
        self.current = Some((member, &member.value));
        Some(self.parent.name_of(member, self.fields))
    }

    /// Skips the members that a question omits. If it adds an entry before the next one, this returns the entry's key.
    fn advance_for(&mut self, question: &Question) -> Option<&'de str> {
        while question.omits(self.rest.as_slice().first()?) {
            self.rest.next();
        }
        if std::mem::take(&mut self.has_preceded) || self.fields.is_some() {
            return None;
        }
        let member = self.rest.as_slice().first()?;
        let (name, other_name) = self.parent.plan.names(member)?;
        let (key, value) = match question {
            Question::OtherNames => (other_name, Blank::Newtype.value()),
            Question::Repeated(address) if *address == Address::of(&member.value) => (name, &member.value),
            _ => return None,
        };
        self.has_preceded = true;
        self.current = Some((member, value));
        Some(key)
    }
}

impl<'de> MapAccess<'de> for Members<'de> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        let Some(name) = self.advance() else { return Ok(None) };
        seed.deserialize(Key(name)).map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        let (member, value) =
            self.current.take().ok_or_else(|| Error::custom("a value was asked for before its key"))?;
        let read = seed.deserialize(Reader::new(value, self.parent.plan));
        read.map_err(|error| error.within(value, format_args!(".{:.60}", member.name)))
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
