//! How one read departs from the record's JSON form.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use serde::de::{Deserializer, Visitor};
use serde::forward_to_deserialize_any;

use super::error::Error;
use super::{Branch, Member, Value};

/// The identity of a value of a decoded record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Address(usize);

impl Address {
    pub(super) fn of(value: &Value) -> Address {
        Address(std::ptr::from_ref(value).addr())
    }
}

/// The forms and names that a read offers. The default is the record's JSON form.
#[derive(Default)]
pub(super) struct Plan<'a> {
    /// Values that are offered in another form.
    pub forms: BTreeMap<Address, Value<'a>>,
    /// Unions that name their branch although JSON does not, or the reverse.
    pub retagged: BTreeSet<Address>,
    /// Whether Protobuf's fields have their JSON names, if the type does not list its fields.
    pub has_json_names: bool,
    /// The values of the fields that are exceptions to `has_json_names`.
    pub renamed: BTreeSet<Address>,
    /// A read with a question serves only to observe the type. Its result is never returned.
    pub question: Option<Question>,
    /// The runs of entries that an [excerpt](super::excerpt) hides: the first value and the length of each.
    pub hidden: BTreeMap<Address, usize>,
    /// Runs that replace or add to those of `hidden`.
    pub revealed: Vec<(Address, usize)>,
    /// The work of all reads, as a number of offered values.
    pub visits: Cell<usize>,
    /// The reader's notes of choices that the type has left open.
    pub open: RefCell<Vec<Open>>,
}

/// A change of the record whose effect on the errors shows how the type treats a value.
pub(super) enum Question {
    /// Does the type look at these values?
    Blanks(Vec<(Address, Blank)>),
    /// Does it matter that these fields are present?
    Omitted(BTreeSet<Address>),
    /// Does the type look at this value if all fields that are null are absent?
    BlankWithoutNulls(Address),
    /// Does the type know the other name of any field? Each field follows a blank with that name.
    OtherNames,
    /// Is this a field of a struct, and not an entry of a map? The field is offered twice.
    Repeated(Address),
}

/// A choice that the reader has made for a type which would not object to a wrong one.
#[derive(Clone, Copy)]
pub(super) enum Open {
    /// The form of bytes, of a number with a fraction, or of a union of records.
    Form(Address),
    /// The name of the Protobuf field with this value.
    Name(Address),
}

/// An empty wrapper in the place of a value. Each type that looks at it reports an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Blank {
    Newtype,
    /// A second kind, to tell which of two values the type looks at first.
    Option,
}

impl<'a> Plan<'a> {
    pub(super) fn is_json_form(&self) -> bool {
        self.forms.is_empty() && self.retagged.is_empty() && !self.has_json_names && self.renamed.is_empty()
    }

    /// Returns the value to offer in the place of `value`.
    #[inline]
    pub(super) fn offered<'v>(&'v self, value: &'v Value<'v>) -> &'v Value<'v> {
        self.visits.set(self.visits.get() + weight(value));
        if let Some(question) = &self.question
            && let Some(blank) = question.blank_for(Address::of(value))
        {
            return blank.value();
        }
        if self.forms.is_empty() {
            return value;
        }
        self.forms.get(&Address::of(value)).unwrap_or(value)
    }

    /// Returns the number of hidden entries that begin with this value.
    #[inline]
    pub(super) fn hidden_from(&self, value: &Value) -> usize {
        if self.hidden.is_empty() {
            return 0;
        }
        let address = Address::of(value);
        match self.revealed.iter().find(|(start, _)| *start == address) {
            Some((_, length)) => *length,
            None => self.hidden.get(&address).copied().unwrap_or(0),
        }
    }

    /// Whether the value of a union is offered as an object whose only member has the name of the branch.
    pub(super) fn shows_tag(&self, value: &Value, branch: &Branch) -> bool {
        branch.is_tagged != self.retagged.contains(&Address::of(value))
    }

    /// Returns the name under which a field is offered and its other name, if it has two.
    pub(super) fn names<'m>(&self, member: &'m Member) -> Option<(&'m str, &'m str)> {
        let json_name = member.json_name.as_deref()?;
        if self.has_json_names == self.renamed.contains(&Address::of(&member.value)) {
            Some((&member.name, json_name))
        } else {
            Some((json_name, &member.name))
        }
    }

    pub(super) fn note(&self, open: Open) {
        self.open.borrow_mut().push(open);
    }
}

/// Returns the cost of reading a value without its parts. A long text counts as several values.
#[inline]
fn weight(value: &Value) -> usize {
    const BYTES_PER_VISIT: usize = 256;
    let length = match value {
        Value::Text(text) => text.len(),
        Value::Bytes(bytes) => bytes.bytes.len(),
        _ => 0,
    };
    1 + length / BYTES_PER_VISIT
}

impl Question {
    fn blank_for(&self, address: Address) -> Option<Blank> {
        match self {
            Question::Blanks(blanks) => blanks.iter().find(|(of, _)| *of == address).map(|(_, blank)| *blank),
            Question::BlankWithoutNulls(of) if *of == address => Some(Blank::Newtype),
            _ => None,
        }
    }

    pub(super) fn omits(&self, member: &Member) -> bool {
        match self {
            Question::Omitted(addresses) => addresses.contains(&Address::of(&member.value)),
            Question::BlankWithoutNulls(_) => matches!(member.value, Value::Null),
            _ => false,
        }
    }
}

impl Blank {
    /// The depth of the wrapper. Each newtype or `Option` around a field's type removes one layer.
    const LAYERS: u8 = 6;

    pub(super) fn value<'v>(self) -> &'v Value<'v> {
        match self {
            Blank::Newtype => &Value::Blank(Blank::Newtype),
            Blank::Option => &Value::Blank(Blank::Option),
        }
    }

    pub(super) fn visit<'de, V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        Layers { blank: self, count: Blank::LAYERS }.deserialize_any(visitor)
    }
}

struct Layers {
    blank: Blank,
    count: u8,
}

impl<'de> Deserializer<'de> for Layers {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let Some(count) = self.count.checked_sub(1) else { return visitor.visit_unit() };
        let inner = Layers { count, ..self };
        match self.blank {
            Blank::Newtype => visitor.visit_newtype_struct(inner),
            Blank::Option => visitor.visit_some(inner),
        }
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }
}
