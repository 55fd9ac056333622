//! Turns a record into a [`Value`]. It accepts what [`super::decode`] accepts, and has the same members.

use std::collections::BTreeMap;

use prost_reflect::{Cardinality, DynamicMessage, Kind, MessageDescriptor, ReflectMessage, Value as Field};

use super::clashes::written;
use super::cost::Budget;
use super::decode::{ANY_BYTES, Form, MAX_JSON_BYTES, check, is_null_type, key_text, packed_type, parse};
use crate::typed::{Float, Member, NumberKind, Value};

const NANOS_PER_SECOND: i32 = 1_000_000_000;

pub(super) fn record(descriptor: &MessageDescriptor, bytes: &[u8]) -> Result<Value<'static>, String> {
    let mut builder = Builder { size: 0, budget: Budget::new(bytes.len()) };
    let message = parse(descriptor, bytes, &mut builder.budget)?;
    builder.message(&message, 1)
}

struct Builder {
    /// A lower bound of the size of the record's JSON, with the work that the JSON does not show.
    size: usize,
    budget: Budget,
}

impl Builder {
    fn message(&mut self, message: &DynamicMessage, depth: usize) -> Result<Value<'static>, String> {
        let descriptor = message.descriptor();
        let name = descriptor.full_name();
        check(message, depth)?;
        match Form::of(&descriptor) {
            Form::Object => Ok(Value::Record(self.members(message, depth)?)),
            Form::Text => {
                let json =
                    serde_json::to_value(message).map_err(|error| format!("invalid {name}: {error}"))?;
                let text = json.as_str().unwrap_or_default().to_owned();
                Ok(if descriptor.name() == "Duration" {
                    duration(message, text)
                } else {
                    Value::Text(text.into())
                })
            }
            Form::FirstField => {
                let field = descriptor.get_field(1).ok_or_else(|| format!("{name} has no field 1"))?;
                self.value(&message.get_field(&field), &field.kind(), depth)
            }
            Form::Dynamic => match message.fields().next() {
                Some((_, Field::F64(number))) if !number.is_finite() => Err(format!("a {name} is {number}")),
                // A string would have been written as another field.
                Some((_, Field::F64(number))) => Ok(float(*number, NumberKind::Plain)),
                Some((field, value)) => self.value(value, &field.kind(), depth),
                None => Ok(Value::Null),
            },
            Form::Any => Ok(Value::Record(self.any(message, depth)?)),
        }
    }

    fn members(&mut self, message: &DynamicMessage, depth: usize) -> Result<Vec<Member<'static>>, String> {
        let mut members = Vec::new();
        for field in message.descriptor().fields() {
            self.size += 1;
            if message.has_field(&field) || !field.supports_presence() {
                let name = written(field.name());
                self.size += name.len();
                let value = self.value(&message.get_field(&field), &field.kind(), depth)?;
                let json_name =
                    Some(field.json_name()).filter(|json_name| *json_name != name).map(str::to_owned);
                members.push(Member { name: name.to_owned().into(), json_name, value });
            } else if field.cardinality() == Cardinality::Required {
                return Err(format!("the record lacks the required field {}", field.full_name()));
            }
        }
        for (extension, value) in message.extensions() {
            self.size += extension.json_name().len();
            let value = self.value(value, &extension.kind(), depth)?;
            members.push(Member::new(extension.json_name().to_owned(), value));
        }
        Ok(members)
    }

    fn any(&mut self, any: &DynamicMessage, depth: usize) -> Result<Vec<Member<'static>>, String> {
        let url = any.get_field_by_number(1);
        let bytes = any.get_field_by_number(2);
        let url = url.as_deref().and_then(Field::as_str).unwrap_or_default();
        let bytes = bytes.as_deref().and_then(Field::as_bytes).map_or(&[][..], |bytes| bytes);
        if url.is_empty() && bytes.is_empty() {
            return Ok(Vec::new());
        }
        self.size += bytes.len();
        let mut members = vec![Member::new("@type", Value::Text(url.to_owned().into()))];
        let Ok(packed) = packed_type(&any.descriptor(), url) else {
            members.push(Member::new(ANY_BYTES, Value::bytes(bytes.to_vec())));
            return Ok(members);
        };
        let content = parse(&packed, bytes, &mut self.budget)?;
        if Form::of(&packed) == Form::Object {
            check(&content, depth + 1)?;
            members.extend(self.members(&content, depth + 1)?);
        } else {
            members.push(Member::new("value", self.message(&content, depth + 1)?));
        }
        Ok(members)
    }

    fn value(&mut self, value: &Field, kind: &Kind, depth: usize) -> Result<Value<'static>, String> {
        self.size += 2;
        if self.size > MAX_JSON_BYTES {
            return Err(format!("the decoded record is larger than {} MiB", MAX_JSON_BYTES >> 20));
        }
        Ok(match value {
            Field::Bool(value) => Value::Bool(*value),
            Field::I32(number) => Value::Number(number.to_string(), NumberKind::Quotable),
            Field::I64(number) => Value::Number(number.to_string(), NumberKind::Quotable),
            Field::U32(number) => Value::Number(number.to_string(), NumberKind::Quotable),
            Field::U64(number) => Value::Number(number.to_string(), NumberKind::Quotable),
            Field::F32(number) => float(*number, NumberKind::Quotable),
            Field::F64(number) => float(*number, NumberKind::Quotable),
            Field::String(text) => Value::Text(text.clone().into()),
            Field::Bytes(bytes) => Value::bytes(bytes.to_vec()),
            Field::EnumNumber(0) if is_null_type(kind) => Value::Null,
            Field::EnumNumber(number) => match kind.as_enum().and_then(|values| values.get_value(*number)) {
                Some(known) => {
                    let text = written(known.name()).to_owned();
                    self.size += text.len();
                    Value::Named { text, number: i64::from(*number) }
                }
                None => Value::Number(number.to_string(), NumberKind::Plain),
            },
            Field::Message(message) => self.message(message, depth + 1)?,
            Field::List(items) => {
                Value::List(items.iter().map(|item| self.value(item, kind, depth)).collect::<Result<_, _>>()?)
            }
            Field::Map(entries) => {
                let kind =
                    kind.as_message().map_or(Kind::Bytes, |entry| entry.map_entry_value_field().kind());
                let mut members = Vec::with_capacity(entries.len());
                for (key, value) in entries.iter().collect::<BTreeMap<_, _>>() {
                    members.push(Member::new(key_text(key), self.value(value, &kind, depth)?));
                }
                Value::Map(members)
            }
        })
    }
}

fn float(number: impl Float, kind: NumberKind) -> Value<'static> {
    Value::float(number, kind, |number| format!("{number:?}"))
}

fn duration(message: &DynamicMessage, text: String) -> Value<'static> {
    let seconds = message.get_field_by_number(1).and_then(|field| field.as_i64()).unwrap_or_default();
    let nanos = message.get_field_by_number(2).and_then(|field| field.as_i32()).unwrap_or_default();
    let seconds = seconds.saturating_add(nanos.div_euclid(NANOS_PER_SECOND).into());
    Value::Duration { text, seconds, nanos: nanos.rem_euclid(NANOS_PER_SECOND) }
}
